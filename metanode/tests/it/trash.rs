//! The trash: its time is what leaders measure, and a full node makes room.

use crate::{
    background::usage,
    local::{commit, content},
    world::*,
};
use fusefs_meta_state::LEVEL;
use fusefs_types::{
    Hlc, Ino, PartitionId,
    cluster::NodeCall,
    ops::{NewNode, Read, ReadReply, Unlink, Untrash, Write},
    txn::Internal,
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

async fn seconds(n: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(n)).await;
}

async fn keep_removed(world: &World, keep_ms: u64) {
    let leader = world.leader(PartitionId(1)).await;
    for internal in [Internal::SetLevel { level: LEVEL }, Internal::SetTrash { keep_ms, generation: 1 }] {
        world.command(leader, NodeCall::Command(PartitionId(1), internal)).await.unwrap();
    }
}

async fn unlink(client: &Client<'_>, text: &str) {
    let unlink = Unlink { parent: Ino::ROOT, name: name(text), directory: false };
    client.write(Write::Unlink(unlink)).await.unwrap();
}

/// Checks: SEMANTICS trash.
#[tokio::test(start_paused = true)]
async fn removed_files_are_kept_for_their_time_whoever_leads() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    world.leader(PartitionId(1)).await;
    let untrash = |id, to: &str| Write::Untrash(Untrash { id, uid: 0, to: Some((Ino::ROOT, name(to))) });
    keep_removed(&world, 60_000).await;
    let ino = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    client.write(commit(ino, 0, b"kept")).await.unwrap();
    seconds(11).await;
    unlink(&client, "f").await;
    seconds(30).await;
    world.stop(0).await;
    world.start(0).await;
    seconds(29).await;
    assert_eq!((usage(&world, 1).await.trash_inodes, content(&client, ino).await), (1, b"kept".to_vec()));
    let list = Read::ListTrash { ino: Ino::ROOT, removed: Hlc(0), uid: 0, limit: 1 };
    let ReadReply::Trash { names, .. } = client.read(list).await.unwrap() else { panic!("no list") };
    client.write(untrash(names[0].id, "again")).await.unwrap();
    assert_eq!(client.lookup(Ino::ROOT, "again").await, Ok(Some(ino)));

    unlink(&client, "again").await;
    seconds(59).await;
    assert_eq!(usage(&world, 1).await.trash_inodes, 1, "its time has begun anew");
    seconds(30).await;
    eventually("it is freed", || async { usage(&world, 1).await.inodes == 1 }).await;
    assert_eq!(usage(&world, 1).await.trash_inodes, 0);
    assert_eq!(world.fsck().await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_node_short_of_memory_gives_up_what_was_removed_first() {
    let world = World::new(1, 1).await;
    world.memory.store(1 << 20, Ordering::Relaxed);
    world.stop(0).await;
    world.start(0).await;
    keep_removed(&world, 86_400_000).await;
    let mut client = Client::new(&world, 1);
    client.acknowledges = true;
    let mut files = 0;
    while client.create(Ino::ROOT, &format!("f{files}"), NewNode::File).await.is_ok() {
        files += 1;
        world.node(0).measure();
        assert!(files < 20_000, "it is never full");
    }
    seconds(11).await;
    for n in 0..files {
        unlink(&client, &format!("f{n}")).await;
    }
    for _ in 0..60 {
        world.node(0).measure();
        seconds(1).await;
    }
    let kept = usage(&world, 1).await.trash_inodes;
    assert!(kept > 0 && kept < files, "{kept} of {files} are kept");
    client.create(Ino::ROOT, "more", NewNode::File).await.expect("there is room again");
}
