//! A node that runs out of memory.

use crate::local::commit;
use crate::world::*;
use fusefs_types::{
    FsError, Ino,
    ops::{Link, NewNode, Rename, RenameMode, Unlink, Write},
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

fn is_full(world: &World, node: usize) -> bool {
    world.node(node).measure();
    world.node(node).problems().list().iter().any(|f| f.key == fusefs_metanode::room::MEMORY)
}

/// Whether a rename ends that needs two other partitions, of which one is on a full node.
async fn a_transaction_ends_on_a_full_node(commits_need_room: bool) -> bool {
    let world = World::three_apart().await;
    let client = Client::new(&world, 1);
    let (on_full, on_third) = (client.directory_in(2, "full").await, client.directory_in(3, "third").await);
    world.memory.store(1 << 20, Ordering::Relaxed);
    world.injected.lock().commits_need_room = commits_need_room;
    world.stop(1).await;
    world.start(1).await;
    client.create(Ino::ROOT, "new", NewNode::File).await.unwrap();
    let replaced = client.create(on_third, "old", NewNode::File).await.unwrap().ino;
    client.write(Write::Link(Link { ino: replaced, parent: on_full, name: name("f") })).await.unwrap();
    let mut files = 0;
    while !is_full(&world, 1) {
        client.create(on_full, &files.to_string(), NewNode::File).await.unwrap();
        files += 1;
    }
    let (parent, mode) = (Ino::ROOT, RenameMode::Replace);
    let rename = Write::Rename(Rename { parent, name: name("new"), new_parent: on_full, new_name: name("f"), mode });
    let renamed = timeout(Duration::from_secs(60), client.try_write(client.op(), rename)).await;
    sleep_until(Instant::now() + Duration::from_secs(60)).await;
    let group = world.node(1).host().group(fusefs_types::PartitionId(2)).unwrap();
    let holds_no_lock = group.read(|m| m.partition().unwrap().txn_counts()) == (0, 0);
    matches!(renamed, Ok(Ok(_))) && holds_no_lock
}

#[tokio::test(start_paused = true)]
async fn a_full_node_takes_the_commit_steps_of_transactions() {
    assert!(a_transaction_ends_on_a_full_node(false).await);
    assert!(!a_transaction_ends_on_a_full_node(true).await, "the injected bug is not noticed");
}

/// Checks: SEMANTICS full-servers.
#[tokio::test(start_paused = true)]
async fn a_full_node_refuses_growth_and_takes_what_frees() {
    let world = World::new(1, 1).await;
    world.memory.store(1 << 20, Ordering::Relaxed);
    world.stop(0).await;
    world.start(0).await;
    let mut client = Client::new(&world, 1);
    client.acknowledges = true;
    let full = || is_full(&world, 0);
    let file = |text: &str| create(Ino::ROOT, text, NewNode::File);
    // Its client has lost the reply.
    let other = Client::new(&world, 2);
    let lost = other.op();
    let made = other.write_as(lost, file("made")).await;
    let oldest = client.op();
    client.write_as(oldest, file("oldest")).await.unwrap();
    let mut files = 0;
    while !full() {
        client.create(Ino::ROOT, &format!("f{files}"), NewNode::File).await.unwrap();
        files += 1;
        assert!(files < 20_000, "it is never full");
    }
    assert!(files > 1_000, "{files} files in 1 MiB");
    assert_eq!(client.write(file("more")).await, Err(FsError::NoSpace));
    assert_eq!(client.lookup(Ino::ROOT, "more").await, Ok(None));
    assert_eq!(other.write_as(lost, file("made")).await, made, "what was executed has its answer");
    let again = client.write_as(oldest, file("oldest")).await;
    assert_eq!(again, Err(FsError::TooOld), "it was executed, and nothing else may be said of it");
    let first = client.lookup(Ino::ROOT, "f0").await.unwrap().unwrap();
    client.write(commit(first, 0, b"acknowledged before")).await.expect("what applications were told is taken");
    for i in 0..files {
        let unlink = Unlink { parent: Ino::ROOT, name: name(&format!("f{i}")), directory: false };
        client.write(Write::Unlink(unlink)).await.expect("what frees passes");
        if !full() {
            break;
        }
    }
    client.write(file("more")).await.expect("there is room again");
}
