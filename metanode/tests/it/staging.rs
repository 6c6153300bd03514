//! Staged commits, their packing, and defragmenting. Time is simulated.

use crate::{
    background::usage,
    local::commit,
    packs::{content, sleep, stored},
    world::{Client, World, eventually, store},
};
use fusefs_data_path::{
    layout,
    object::{self, PutMode},
};
use fusefs_meta_state::LEVEL;
use fusefs_types::{
    Extent, FsError, Ino, ObjectId, PartitionId, Source,
    cluster::{NodeCall, StoreCredentials},
    ops::{Append, Commit, CommitFile, NewNode, Piece, Read, ReadReply, Write},
    txn::Internal,
};

const PARTITION: PartitionId = PartitionId(1);
const SIZE: usize = 100_000;

async fn raise(world: &World, level: u32) {
    let command = NodeCall::Command(PARTITION, Internal::SetLevel { level });
    world.command(world.leader(PARTITION).await, command).await.unwrap();
}

async fn file(client: &Client<'_>, n: usize) -> Ino {
    client.create(Ino::ROOT, &format!("f{n}"), NewNode::File).await.unwrap().ino
}

async fn all_are_packed(world: &World) {
    eventually("all are packed", || async { usage(world, 1).await.inline_bytes == 0 }).await;
}

/// Checks: PROTOCOL 94.
#[tokio::test(start_paused = true)]
async fn staged_files_are_packed_soon_also_by_the_next_leader() {
    let world = World::new(3, 1).await;
    let client = Client::new(&world, 1);
    let mut files = vec![file(&client, 0).await];
    raise(&world, LEVEL).await;
    for n in 1..100 {
        files.push(file(&client, n).await);
    }
    for (n, ino) in files.iter().enumerate() {
        client.write(commit(*ino, 0, &[n as u8; SIZE])).await.unwrap();
        if n == 49 {
            assert_eq!(content(&client, *ino).await, [49; SIZE]);
            all_are_packed(&world).await;
        }
    }
    assert!(usage(&world, 1).await.inline_bytes > 0);
    let old = world.leader(PARTITION).await;
    world.stop(old).await;
    all_are_packed(&world).await;
    world.start(old).await;
    assert!(usage(&world, 1).await.objects <= 6);
    for (n, ino) in files.iter().enumerate() {
        assert!(content(&client, *ino).await == [n as u8; SIZE], "file {n}");
    }
    assert_eq!(world.fsck().await, Vec::<String>::new());
}

/// Checks: PROTOCOL 29.
#[tokio::test(start_paused = true)]
async fn a_checkpoint_waits_until_staged_data_is_packed() {
    const FILES: usize = 360; // twice as many are just over the log between two checkpoints
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let mut files = vec![file(&client, 0).await];
    raise(&world, LEVEL).await;
    for n in 1..2 * FILES {
        files.push(file(&client, n).await);
    }
    let written = || world.node(0).host().group(PARTITION).unwrap().stats().checkpoint_written;
    for (half, files) in files.chunks(FILES).enumerate() {
        for ino in files {
            client.write(commit(*ino, 0, &[ino.0 as u8; SIZE])).await.unwrap();
        }
        all_are_packed(&world).await;
        assert!(half == 1 || written() == 0);
    }
    eventually("a checkpoint is written", || async { written() > 0 }).await;
    assert!(written() < 2 << 20, "{} bytes", written());
    world.stop(0).await;
    world.start(0).await;
    for ino in files.into_iter().step_by(7) {
        assert!(content(&client, ino).await == [ino.0 as u8; SIZE], "{ino}");
    }
}

/// Checks: PROTOCOL 94.
#[tokio::test(start_paused = true)]
async fn a_full_partition_refuses_staging_for_good_under_that_operation_and_makes_room() {
    const MOST: u64 = 2 << 20;
    let world = World::new(1, 1).await;
    world.injected.lock().staged_max = Some(MOST);
    world.stop(0).await;
    world.start(0).await;
    let client = Client::new(&world, 1);
    let ino = file(&client, 0).await;
    raise(&world, LEVEL).await;
    let pieces = vec![Piece::Inline { offset: 0, bytes: vec![7; SIZE].into() }];
    let append =
        Write::Append(Append { acknowledged: true, trunc_seq: u64::MAX, ..Append::new(ino, pieces, SIZE as u64) });
    let (mut op, mut taken) = (client.op(), 0);
    while client.write_as(op, append.clone()).await.is_ok() {
        (op, taken) = (client.op(), taken + SIZE as u64);
        assert!(usage(&world, 1).await.inline_bytes <= MOST && taken < 100 * MOST);
    }
    assert!(taken > MOST / 2);
    all_are_packed(&world).await;
    // Its client has uploaded these bytes, and appends them under another operation.
    assert_eq!(client.write_as(op, append.clone()).await, Err(FsError::UseObject), "a late copy of the request");
    assert_eq!(client.getattr(ino).await.unwrap().size, taken);
    client.write(append).await.unwrap();
}

/// As a client without staging writes a page: in an object of its own.
async fn upload_page(client: &Client<'_>, ino: Ino, page: u64, bytes: &[u8]) {
    let id = ObjectId { session: client.session, incarnation: client.token.incarnation, counter: page + 1 };
    let (len, source) = (bytes.len() as u64, Source::Object { id, home: ino, skip: 0 });
    let body = layout::encode(&id, ino, len, [bytes].into_iter());
    object::open(&store(), &StoreCredentials::default()).unwrap().put(&id.key(), body, PutMode::Any).await.unwrap();
    let pieces = vec![Piece::Extent(Extent { offset: page * len, len, codec: 0, source })];
    let file = CommitFile { ino, trunc_seq: 0, pieces, mtime: None, grow_to: 0, kill_priv: false, set: None };
    client.write(Write::Commit(Commit { files: vec![file] })).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_fragmented_file_of_an_earlier_leader_is_rewritten_after_it_was_read() {
    const PAGES: u64 = 200;
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let ino = file(&client, 0).await;
    for page in 0..PAGES {
        upload_page(&client, ino, page, &[page as u8; 4096]).await;
    }
    world.stop(0).await;
    world.start(0).await;
    raise(&world, LEVEL).await;
    sleep(30).await;
    assert_eq!(usage(&world, 1).await.objects, PAGES, "nothing tells this leader of the file");
    let extents = async || match client.read(Read::Extents { ino, offset: 0, len: 1 << 30, data: true }).await {
        Ok(ReadReply::Extents { extents, attr, .. }) => (extents, attr),
        other => panic!("{other:?}"),
    };
    let (_, before) = extents().await;
    eventually("one object is left", || async { usage(&world, 1).await.objects == 1 }).await;
    let (extents, after) = extents().await;
    assert_eq!((extents.len(), after), (1, before));
    assert!(stored(&extents[0]).await == (0..PAGES).flat_map(|page| [page as u8; 4096]).collect::<Vec<_>>());
    assert_eq!(world.fsck().await, Vec::<String>::new());
}
