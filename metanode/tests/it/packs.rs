//! Packs: bytes of many small files become one object, and so does what is left of mostly dead ones.

use crate::{
    background::usage,
    local::commit,
    world::{Client, World, eventually, name, store},
};
use fusefs_data_path::{
    layout,
    object::{self, MemoryStore, PutMode},
};
use fusefs_meta_state::LEVEL;
use fusefs_types::{
    Extent, Ino, ObjectId, PartitionId, Source, Time,
    cluster::{NodeCall, StoreCredentials},
    limits,
    ops::{Commit, CommitFile, NewNode, Piece, Read, ReadReply, Unlink, Write},
    txn::Internal,
};
use std::time::Duration;
use tokio::time::Instant;

const FILES: usize = 100;

/// The bytes of an extent in an object.
pub async fn stored(e: &Extent) -> Vec<u8> {
    let Source::Object { id, skip, .. } = e.source else { panic!("{e:?}") };
    let bucket = object::open(&store(), &StoreCredentials::default()).unwrap();
    let body = bucket.get(&id.key(), None).await.unwrap();
    let frames = layout::decode_frames(&id, &(0..64), &body.slice(layout::HEADER as usize..)).unwrap();
    frames.concat()[skip as usize..(skip + e.len) as usize].to_vec()
}

/// The bytes of a file that consists of one extent, inline or in an object.
pub async fn content(client: &Client<'_>, ino: Ino) -> Vec<u8> {
    let read = Read::Extents { ino, offset: 0, len: u64::MAX >> 1, data: true };
    let ReadReply::Extents { extents, inline, .. } = client.read(read).await.unwrap() else { panic!("not extents") };
    match (&extents[..], &inline[..]) {
        ([_], [(0, bytes)]) => bytes.to_vec(),
        ([e], []) => stored(e).await,
        other => panic!("{other:?}"),
    }
}

async fn raise(world: &World, level: u32) {
    world.command(0, NodeCall::Command(PartitionId(1), Internal::SetLevel { level })).await.unwrap();
}

pub async fn sleep(secs: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(secs)).await;
}

/// Checks: PROTOCOL 34; SEMANTICS file-sizes.
#[tokio::test(start_paused = true)]
async fn a_hundred_small_files_cost_one_upload_and_their_object_goes_with_the_last() {
    let world = World::new(1, 1).await;
    world.injected.lock().pack_above = Some(1_000);
    world.stop(0).await;
    world.start(0).await;
    let client = Client::new(&world, 1);
    let mut files = Vec::new();
    for i in 0..FILES {
        let ino = client.create(Ino::ROOT, &format!("f{i}"), NewNode::File).await.unwrap().ino;
        client.write(commit(ino, 0, &[i as u8 + 1; 200])).await.unwrap();
        files.push(ino);
    }
    let raw = MemoryStore::named(&store().endpoint);
    let change = client.getattr(files[7]).await.unwrap().change;
    raise(&world, LEVEL).await;
    eventually("all are packed", || async { usage(&world, 1).await.inline_bytes == 0 }).await;
    let now = usage(&world, 1).await;
    assert_eq!((now.objects, now.live_bytes, raw.keys().len()), (1, 20_000, 1));
    assert!(world.node(0).metrics().contains("fusefs_packs_total"));
    sleep(30).await; // by then the log says that the session holds nothing, and the restarted node believes it
    // From the log and the bucket.
    world.stop(0).await;
    world.start(0).await;
    for (i, ino) in files.iter().enumerate() {
        assert_eq!(content(&client, *ino).await, [i as u8 + 1; 200], "file {i}");
    }
    assert_eq!(client.getattr(files[7]).await.unwrap().change, change, "for clients nothing has changed");
    assert_eq!(world.fsck().await, Vec::<String>::new());
    for i in 0..FILES {
        let unlink = Unlink { parent: Ino::ROOT, name: name(&format!("f{i}")), directory: false };
        client.write(Write::Unlink(unlink)).await.unwrap();
    }
    eventually("the object goes", || async { usage(&world, 1).await.objects == 0 }).await;
    assert_eq!(raw.keys().len(), 0);
}

/// Checks: PROTOCOL 32.
#[tokio::test(start_paused = true)]
async fn what_is_left_of_mostly_dead_objects_moves_and_they_go() {
    const OBJECTS: u64 = 17; // together they waste 64 MiB
    const SIZE: u64 = limits::OBJECT_BYTES_MAX as u64;
    const LEFT: u64 = 100_000;
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let ino = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    raise(&world, LEVEL).await;
    let commit = |pieces| {
        let grow_to = OBJECTS * SIZE;
        let file = CommitFile { ino, trunc_seq: 0, pieces, mtime: Some(Time(1)), grow_to, kill_priv: false, set: None };
        client.write(Write::Commit(Commit { files: vec![file] }))
    };
    let bucket = object::open(&store(), &StoreCredentials::default()).unwrap();
    let mut pieces = Vec::new();
    for n in 0..OBJECTS {
        let id = ObjectId { session: client.session, incarnation: client.token.incarnation, counter: n + 1 };
        let plain = vec![n as u8 + 1; SIZE as usize];
        bucket.put(&id.key(), layout::encode(&id, ino, SIZE, [&plain[..]].into_iter()), PutMode::Any).await.unwrap();
        let source = Source::Object { id, home: ino, skip: 0 };
        pieces.push(Piece::Extent(Extent { offset: n * SIZE, len: SIZE, codec: 0, source }));
    }
    commit(pieces).await.unwrap();
    sleep(5).await; // what is younger stays where it is
    commit((0..OBJECTS).map(|n| Piece::Hole { offset: n * SIZE, len: SIZE - LEFT }).collect()).await.unwrap();
    eventually("one object is left", || async { usage(&world, 1).await.objects == 1 }).await;
    assert_eq!(usage(&world, 1).await.live_bytes, OBJECTS * LEFT);
    let read = Read::Extents { ino, offset: 0, len: u64::MAX >> 1, data: true };
    let ReadReply::Extents { extents, .. } = client.read(read).await.unwrap() else { panic!("not extents") };
    assert_eq!(extents.len() as u64, OBJECTS);
    for (n, e) in (0..).zip(&extents) {
        assert_eq!((e.offset, e.len), ((n + 1) * SIZE - LEFT, LEFT));
        assert!(stored(e).await == vec![n as u8 + 1; LEFT as usize], "object {n}");
    }
    assert_eq!(world.fsck().await, Vec::<String>::new());
}
