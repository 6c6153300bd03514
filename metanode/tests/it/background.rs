//! Orphans, the open-file table and dead objects.

use crate::{
    local::{commit, content},
    world::{Client, World, eventually, name, store},
};
use bytes::Bytes;
use fusefs_data_path::object::{self, MemoryStore, PutMode};
use fusefs_types::{
    Extent, FsError, Ino, ObjectId, PartitionId, ReplicaId, Source, Time,
    cluster::{NodeCall, NodeReply, StoreCredentials},
    ids::{AckRange, MountId, Origin},
    ops::{Commit, CommitFile, Envelope, NewNode, PartitionUsage, Piece, Read, ReadReply, Unlink, Write},
    stream::{ClientBody, ServerBody},
    txn::Internal,
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

fn unlink(text: &str) -> Write {
    Write::Unlink(Unlink { parent: Ino::ROOT, name: name(text), directory: false })
}

pub async fn usage(world: &World, partition: u64) -> PartitionUsage {
    let leader = world.leader(PartitionId(partition)).await;
    match world.node(leader).read(world.envelope(), PartitionId(partition), Read::StatFs).await.unwrap() {
        ReadReply::StatFs(usage) => usage,
        other => panic!("{other:?}"),
    }
}

/// A client's listener that knows what is open.
struct Listener {
    stream: fusefs_metanode::EventStream,
    open: Vec<Ino>,
    /// Inodes that it was asked about, and queries for everything.
    asked: Vec<Ino>,
    lists: usize,
}

impl Listener {
    fn new(world: &World, client: &Client<'_>, open: &[Ino]) -> Listener {
        let stream = world.node(0).open_stream(&client.envelope(None)).ok().unwrap();
        Listener { stream, open: open.to_vec(), asked: Vec::new(), lists: 0 }
    }
    /// Replies to what comes within some seconds.
    async fn reply(&mut self, client: &Client<'_>) {
        let until = Instant::now() + Duration::from_secs(4);
        while let Ok(Some(event)) = tokio::time::timeout_at(until, self.stream.events.recv()).await {
            let order = client.envelope(None).order;
            let reply = match event.body {
                ServerBody::HeldInodesQuery { group, term, inos } => {
                    self.asked.extend(&inos);
                    let held = inos.iter().copied().filter(|ino| self.open.contains(ino)).collect();
                    ClientBody::HeldInodes { group, term, asked: inos, held, order }
                }
                ServerBody::OpenFilesAsked { group, term, .. } => {
                    self.lists += 1;
                    ClientBody::OpenFiles { group, term, order, inos: self.open.clone(), doubt: 0 }
                }
                _ => continue,
            };
            self.stream.replies().take(reply);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_unlinked_file_lives_until_its_last_close() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let ino = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    client.write(commit(ino, 0, b"still here")).await.unwrap();
    let mut listener = Listener::new(&world, &client, &[ino]);
    client.read(Read::Open { ino, write: false, name: None, beyond: None }).await.unwrap();
    client.write(unlink("f")).await.unwrap();
    // The leader knows that the session holds it, and asks whether that is still so.
    listener.reply(&client).await;
    assert_eq!((listener.asked, listener.lists), (vec![ino], 0));
    assert_eq!(content(&client, ino).await, b"still here");
    assert_eq!(usage(&world, 1).await.orphans, 1);
    client.close(ino).await;
    eventually("the orphan is freed", || async { usage(&world, 1).await.orphans == 0 }).await;
    assert_eq!(client.getattr(ino).await, Err(FsError::NotFound));
    assert_eq!(usage(&world, 1).await.inline_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn a_former_leader_reports_no_orphan_age() {
    let (world, partition) = (World::new(3, 1).await, PartitionId(1));
    let client = Client::new(&world, 1);
    let ino = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    client.read(Read::Open { ino, write: false, name: None, beyond: None }).await.unwrap();
    client.write(unlink("f")).await.unwrap();
    let leader = world.leader(partition).await;
    let has_age = || {
        let metrics = world.node(leader).metrics();
        metrics.lines().any(|line| line.starts_with("fusefs_oldest_orphan_seconds") && !line.ends_with(" 0"))
    };
    eventually("the open file has an age", || async { has_age() }).await;
    world.command(leader, NodeCall::TransferLeader(partition, ReplicaId(0))).await.unwrap();
    assert!(!has_age());
}

#[tokio::test(start_paused = true)]
async fn files_that_were_closed_are_freed_without_asking() {
    let world = World::new(1, 1).await;
    let (client, other) = (Client::new(&world, 1), Client::new(&world, 2));
    other.create(Ino::ROOT, "other", NewNode::File).await.unwrap();
    let mut listener = Listener::new(&world, &client, &[]);
    for i in 0..50 {
        client.create(Ino::ROOT, &format!("f{i}"), NewNode::File).await.unwrap();
    }
    for i in 0..50 {
        client.write(unlink(&format!("f{i}"))).await.unwrap();
    }
    eventually("all are freed", || async { usage(&world, 1).await.orphans == 0 }).await;
    assert_eq!(usage(&world, 1).await.inodes, 2);
    listener.reply(&client).await;
    assert_eq!((listener.asked, listener.lists), (vec![], 0), "it made, closed and removed them itself");
    let metrics = world.node(0).metrics();
    let open = metrics.lines().find(|l| l.starts_with("fusefs_open_files")).unwrap();
    assert!(open.ends_with(" 0"), "the table of open files keeps {open}");
    assert_eq!(world.fsck().await, Vec::<String>::new());
}

/// Two clients have written in the same directories when everything dies. One of them comes back and makes and removes
/// files; the other one never sends anything again, and its session is not ended.
/// Checks: PROTOCOL 22; SEMANTICS open-files.
#[tokio::test(start_paused = true)]
async fn a_silent_session_keeps_nothing_that_was_born_after_its_last_word() {
    let world = World::new(1, 1).await;
    let (client, silent) = (Client::new(&world, 1), Client::new(&world, 2));
    let mut dirs = Vec::new();
    for d in 0..8 {
        let dir = client.create(Ino::ROOT, &format!("d{d}"), NewNode::Directory).await.unwrap().ino;
        for (who, text) in [(&client, "a"), (&silent, "b")] {
            who.create(dir, text, NewNode::File).await.unwrap();
        }
        dirs.push(dir);
    }
    world.stop(0).await;
    world.start(0).await;
    for i in 0..400 {
        let (dir, text) = (dirs[i % 8], format!("f{i}"));
        client.create(dir, &text, NewNode::File).await.unwrap();
        client.write(Write::Unlink(Unlink { parent: dir, name: name(&text), directory: false })).await.unwrap();
    }
    eventually("the orphans are freed", || async { usage(&world, 1).await.orphans == 0 }).await;
    assert_eq!(usage(&world, 1).await.inodes, 25, "for 25 names");
}

/// Checks: SEMANTICS open-files.
#[tokio::test(start_paused = true)]
async fn a_new_leader_asks_and_a_silent_session_keeps_its_orphans_until_its_end() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let kept = client.create(Ino::ROOT, "kept", NewNode::File).await.unwrap().ino;
    client.create(Ino::ROOT, "gone", NewNode::File).await.unwrap();
    client.read(Read::Open { ino: kept, write: false, name: None, beyond: None }).await.unwrap();
    world.stop(0).await;
    world.start(0).await;
    client.write(unlink("kept")).await.unwrap();
    client.write(unlink("gone")).await.unwrap();
    // No session replies: both stay.
    sleep(3).await;
    assert_eq!(usage(&world, 1).await.orphans, 2);
    let mut listener = Listener::new(&world, &client, &[kept]);
    listener.reply(&client).await;
    assert_eq!(listener.lists, 1, "one question for everything");
    eventually("the closed one is freed", || async { usage(&world, 1).await.orphans == 1 }).await;
    assert!(client.getattr(kept).await.is_ok());
    let end = Internal::EndSession { session: client.session, revoked: true };
    world.command(0, NodeCall::Command(PartitionId(1), end)).await.unwrap();
    eventually("the held one goes with its session", || async { usage(&world, 1).await.orphans == 0 }).await;
    assert_eq!(client.create(Ino::ROOT, "late", NewNode::File).await.unwrap_err(), FsError::Stale);
}

/// Checks: SEMANTICS open-files.
#[tokio::test(start_paused = true)]
async fn a_new_leader_knows_what_a_resting_session_holds() {
    let world = World::new(1, 1).await;
    let (client, resting) = (Client::new(&world, 1), Client::new(&world, 2));
    let kept = client.create(Ino::ROOT, "kept", NewNode::File).await.unwrap().ino;
    client.create(Ino::ROOT, "gone", NewNode::File).await.unwrap();
    resting.read(Read::Open { ino: kept, write: false, name: None, beyond: None }).await.unwrap();
    sleep(30).await;
    world.stop(0).await;
    world.start(0).await;
    client.write(unlink("kept")).await.unwrap();
    client.write(unlink("gone")).await.unwrap();
    eventually("what nobody holds is freed", || async { usage(&world, 1).await.orphans == 1 }).await;
    sleep(10).await;
    assert!(client.getattr(kept).await.is_ok());
    // The session opens a file again: the next leader does not believe the older record.
    let late = client.create(Ino::ROOT, "late", NewNode::File).await.unwrap().ino;
    resting.read(Read::Open { ino: late, write: false, name: None, beyond: None }).await.unwrap();
    world.stop(0).await;
    world.start(0).await;
    client.write(unlink("late")).await.unwrap();
    sleep(10).await;
    assert_eq!(usage(&world, 1).await.orphans, 2);
    assert!(client.getattr(late).await.is_ok());
}

/// Checks: SEMANTICS client-kills.
#[tokio::test(start_paused = true)]
async fn a_new_process_of_a_session_is_asked_again_what_it_holds() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let mut inos = Vec::new();
    for text in ["kept", "gone"] {
        inos.push(client.create(Ino::ROOT, text, NewNode::File).await.unwrap().ino);
        client.read(Read::Open { ino: inos[inos.len() - 1], write: false, name: None, beyond: None }).await.unwrap();
    }
    let mut first = Listener::new(&world, &client, &inos);
    for text in ["kept", "gone"] {
        client.write(unlink(text)).await.unwrap();
    }
    first.reply(&client).await;
    assert_eq!((first.asked.clone(), usage(&world, 1).await.orphans), (inos.clone(), 2));
    drop(first);
    // The next process has only one of them open.
    let mut second = Listener::new(&world, &client, &inos[..1]);
    second.reply(&client).await;
    assert_eq!(second.asked, inos);
    eventually("the other is freed", || async { usage(&world, 1).await.orphans == 1 }).await;
    assert!(client.getattr(inos[0]).await.is_ok());
    client.close(inos[0]).await;
    eventually("and the last", || async { usage(&world, 1).await.orphans == 0 }).await;
}

/// The session is idle after its last write: no later request would carry the acknowledgements.
#[tokio::test(start_paused = true)]
async fn acknowledgements_come_along_with_closes() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let replies = || world.node(0).host().group(PartitionId(1)).unwrap().read(|m| m.partition().unwrap().replies());
    for i in 0..2_000 {
        client.create(Ino::ROOT, &format!("d{i}"), NewNode::Directory).await.unwrap();
    }
    assert_eq!(replies(), 2_000);
    let acks = vec![AckRange { mount: MountId(1), origin: Origin::Fuse, first: 1, last: 2_000 }];
    let envelope = Envelope { acks, ..client.envelope(None) };
    let read = Read::Close { inos: Vec::new(), order: 0 };
    world.node(0).read(envelope, PartitionId(1), read).await.unwrap();
    assert_eq!(replies(), 0);
}

async fn sleep(secs: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(secs)).await;
}

/// Makes a file whose four bytes are in an object.
async fn stored(client: &Client<'_>, text: &str, id: ObjectId) {
    let bucket = object::open(&store(), &StoreCredentials::default()).unwrap();
    let ino = client.create(Ino::ROOT, text, NewNode::File).await.unwrap().ino;
    bucket.put(&id.key(), Bytes::from_static(b"body"), PutMode::Any).await.unwrap();
    let source = Source::Object { id, home: ino, skip: 0 };
    let pieces = vec![Piece::Extent(Extent { offset: 0, len: 4, codec: 0, source })];
    let file = CommitFile { ino, trunc_seq: 0, pieces, mtime: Some(Time(1)), grow_to: 4, kill_priv: false, set: None };
    client.write(Write::Commit(Commit { files: vec![file] })).await.unwrap();
}

/// Checks: PROTOCOL 32.
#[tokio::test(start_paused = true)]
async fn bodies_of_dead_objects_are_deleted_after_the_grace() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let bucket = object::open(&store(), &StoreCredentials::default()).unwrap();
    let id = ObjectId { session: client.session, incarnation: client.token.incarnation, counter: 1 };
    stored(&client, "f", id).await;
    let listed = world.command(0, NodeCall::ListObjects(PartitionId(1), None, 10)).await.unwrap();
    assert_eq!(listed, NodeReply::Objects(vec![id]));
    let living = || async { world.command(0, NodeCall::LivingObjects(PartitionId(1), None, 10)).await.unwrap() };
    assert_eq!(living().await, listed);
    client.write(unlink("f")).await.unwrap();
    eventually("the orphan is freed", || async { usage(&world, 1).await.orphans == 0 }).await;
    eventually("nothing uses it", || async { living().await == NodeReply::Objects(Vec::new()) }).await;
    assert_eq!(bucket.get(&id.key(), None).await.unwrap(), "body", "within the grace");
    // After a restart the secrets come from the master.
    world.stop(0).await;
    world.start(0).await;
    eventually("the body goes", || async { bucket.get(&id.key(), None).await.is_err() }).await;
    eventually("the record goes", || async { usage(&world, 1).await.objects == 0 }).await;
}

/// The masters may have had the partition go on without this replica, which lives behind a broken link. What is dead to
/// it may be in use there.
/// Checks: PROTOCOL 32.
#[tokio::test(start_paused = true)]
async fn a_leader_without_the_masters_word_deletes_no_object() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let bucket = object::open(&store(), &StoreCredentials::default()).unwrap();
    let id = |counter| ObjectId { session: client.session, incarnation: client.token.incarnation, counter };
    stored(&client, "early", id(1)).await;
    stored(&client, "late", id(2)).await;
    client.write(unlink("early")).await.unwrap();
    eventually("the masters answer, and it goes", || async { bucket.get(&id(1).key(), None).await.is_err() }).await;
    world.net.masterless.store(true, Ordering::Relaxed);
    client.write(unlink("late")).await.unwrap();
    sleep(60).await;
    assert_eq!(bucket.get(&id(2).key(), None).await.unwrap(), "body", "no master answers");
    world.net.map.lock().partitions[0].members[0].replica = ReplicaId(99);
    world.net.masterless.store(false, Ordering::Relaxed);
    sleep(60).await;
    assert_eq!(bucket.get(&id(2).key(), None).await.unwrap(), "body", "the partition was recovered without it");
}

/// An object lock in the bucket: all other objects go, the fault is told while it lasts, and then this object goes.
/// Checks: SEMANTICS garbage-collection.
#[tokio::test(start_paused = true)]
async fn an_object_that_cannot_be_deleted_holds_back_no_other() {
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let id = |counter| ObjectId { session: client.session, incarnation: client.token.incarnation, counter };
    for counter in 1..=5 {
        let name = format!("f{counter}");
        stored(&client, &name, id(counter)).await;
        client.write(unlink(&name)).await.unwrap();
    }
    let before = usage(&world, 1).await;
    assert_eq!((before.objects, before.stored_bytes), (5, 20));
    let raw = MemoryStore::named(&store().endpoint);
    let locked = raw.keys().into_iter().find(|k| k.ends_with(&id(1).key())).expect("the oldest one");
    raw.lock(&locked, true);
    eventually("the others go", || async { usage(&world, 1).await.objects == 1 }).await;
    let left = usage(&world, 1).await;
    assert_eq!((left.stored_bytes, left.live_bytes), (4, 0));
    let told =
        || async { world.node(0).problems().list().into_iter().any(|f| f.text.contains("the object is locked")) };
    let pass = |minutes: u64| tokio::time::sleep_until(Instant::now() + Duration::from_secs(60 * minutes));
    pass(11).await;
    eventually("the fault is told", told).await;
    assert!(world.node(0).metrics().contains("fusefs_partition_dead_object_age_seconds"));
    raw.lock(&locked, false);
    pass(11).await;
    eventually("it goes when it may", || async { usage(&world, 1).await.objects == 0 }).await;
    eventually("the fault is over", || async { !told().await }).await;
}
