//! Operations over two partitions, on one node and across nodes.

use crate::world::{Client, SPAN, World, eventually, name};
use fusefs_meta_state::LEVEL;
use fusefs_types::{
    FileKind, FsError, Ino, PartitionId,
    cluster::NodeCall,
    ops::{Link, NewNode, Read, Rename, RenameMode, Tmpfile, Unlink, Write, WriteReply},
    quota::{Amount, QuotaStep},
    txn::Internal,
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

fn rename(parent: Ino, a: &str, new_parent: Ino, b: &str) -> Write {
    rename_with(RenameMode::Replace, (parent, a), (new_parent, b))
}

fn rename_with(mode: RenameMode, (parent, a): (Ino, &str), (new_parent, b): (Ino, &str)) -> Write {
    Write::Rename(Rename { parent, name: name(a), new_parent, new_name: name(b), mode })
}

const WHITEOUT: RenameMode = RenameMode::Whiteout { uid: 1, gid: 2, no_replace: false };

/// What the masters do when all metanodes of the volume know the newest features.
async fn raise(world: &World) {
    raise_to(world, LEVEL).await;
}

pub async fn raise_to(world: &World, level: u32) {
    let ids: Vec<PartitionId> = world.net.map.lock().partitions.iter().map(|p| p.id).collect();
    for id in ids {
        let command = NodeCall::Command(id, Internal::SetLevel { level });
        world.command(world.leader(id).await, command).await.unwrap();
    }
}

fn unlink(parent: Ino, text: &str, directory: bool) -> Write {
    Write::Unlink(Unlink { parent, name: name(text), directory })
}

/// Nothing is left running or locked.
async fn at_rest(world: &World) {
    eventually("all transactions end", || async {
        let metrics = world.fsck().await;
        metrics.is_empty()
    })
    .await;
}

async fn all_kinds(world: &World) {
    let client = Client::new(world, 1);
    let one = client.directory_in(1, "one").await;
    let two = client.directory_in(2, "two").await;
    let file = client.create(one, "f", NewNode::File).await.unwrap();
    assert_eq!(file.ino.0 / SPAN, 0);

    // rename to another partition, and back over an existing file there
    let moved = client.write(rename(one, "f", two, "g")).await.unwrap();
    assert_eq!(moved, WriteReply::Renamed { ino: file.ino, replaced: None });
    assert_eq!(client.lookup(one, "f").await, Ok(None));
    assert_eq!(client.lookup(two, "g").await, Ok(Some(file.ino)));
    let victim = client.create(one, "f", NewNode::File).await.unwrap();
    let back = client.write(rename(two, "g", one, "f")).await.unwrap();
    assert_eq!(back, WriteReply::Renamed { ino: file.ino, replaced: Some(victim.ino) });

    // link and unlink of an inode that lives elsewhere
    let linked = client.write(Write::Link(Link { ino: file.ino, parent: two, name: name("l") })).await.unwrap();
    assert!(matches!(linked, WriteReply::Linked { attr, .. } if attr.nlink == 2), "{linked:?}");
    assert_eq!(client.getattr(file.ino).await.unwrap().nlink, 2);
    client.write(unlink(two, "l", false)).await.unwrap();
    assert_eq!(client.getattr(file.ino).await.unwrap().nlink, 1);

    // the first name of a file that was made without one
    let unnamed = Write::Tmpfile(Tmpfile { parent: one, mode: 0o600, masked: 0, uid: 1, gid: 2 });
    let WriteReply::Created { attr, .. } = client.write(unnamed).await.unwrap() else { panic!("not created") };
    assert_eq!((attr.nlink, attr.ino.0 / SPAN), (0, 0));
    let named = client.write(Write::Link(Link { ino: attr.ino, parent: two, name: name("named") })).await.unwrap();
    assert!(matches!(named, WriteReply::Linked { attr, .. } if attr.nlink == 1), "{named:?}");
    assert_eq!(client.lookup(two, "named").await, Ok(Some(attr.ino)));
    client.write(unlink(two, "named", false)).await.unwrap();

    // directories: moved across partitions, never below themselves
    let inner = client.create(one, "inner", NewNode::Directory).await.unwrap();
    client.write(rename(one, "inner", two, "inner")).await.unwrap();
    assert_eq!(client.getattr(inner.ino).await.unwrap().parent, two);
    let root_name = {
        let fusefs_types::ops::ReadReply::Entries { entries, .. } = client
            .read(fusefs_types::ops::Read::ReadDir { ino: Ino::ROOT, after: 0, limit: 1000, plus: false })
            .await
            .unwrap()
        else {
            panic!("not entries")
        };
        entries.into_iter().find(|e| e.ino == two).unwrap().name
    };
    let cycle = Write::Rename(Rename {
        parent: Ino::ROOT,
        name: root_name.clone(),
        new_parent: inner.ino,
        new_name: name("loop"),
        mode: RenameMode::Replace,
    });
    assert_eq!(client.write(cycle).await, Err(FsError::Invalid));

    // rmdir of a directory elsewhere
    let text = String::from_utf8(root_name.as_bytes().to_vec()).unwrap();
    assert_eq!(client.write(unlink(Ino::ROOT, &text, true)).await, Err(FsError::NotEmpty));
    client.write(unlink(two, "inner", true)).await.unwrap();
    client.write(unlink(Ino::ROOT, &text, true)).await.unwrap();
    assert_eq!(client.lookup(Ino::ROOT, &text).await, Ok(None));
    at_rest(world).await;
}

#[tokio::test(start_paused = true)]
async fn every_kind_on_one_node() {
    let world = World::new(1, 2).await;
    all_kinds(&world).await;
    let metrics = world.node(0).metrics();
    let line = metrics.lines().find(|l| l.contains("partition_transactions") && l.contains("partition=\"1\"")).unwrap();
    assert!(!line.ends_with(" 0"), "{line}");
}

/// The way through a third node, and the direct one as well, late: a step is executed once.
/// Checks: PROTOCOL 18.
#[tokio::test(start_paused = true)]
async fn every_kind_with_each_step_passed_on_and_sent_again() {
    let world = World::apart_beside_a_third().await;
    world.net.twice.store(true, Ordering::Relaxed);
    all_kinds(&world).await;
    assert!(world.net.relayed.load(Ordering::Relaxed) > 0);
}

/// Checks: PROTOCOL 20.
#[tokio::test(start_paused = true)]
async fn every_kind_across_three_nodes() {
    let world = World::new(3, 3).await;
    all_kinds(&world).await;
}

/// A coordinator that dies in the middle: the next leader finishes the transaction, and the client's retry gets its
/// reply.
/// Checks: PROTOCOL 7.
#[tokio::test(start_paused = true)]
async fn a_transaction_survives_its_coordinator() {
    let world = World::new(3, 2).await;
    let client = Client::new(&world, 1);
    let two = client.directory_in(2, "two").await;
    for round in 0..6u64 {
        let file = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
        let op = client.op();
        let write = rename(Ino::ROOT, "f", two, &format!("g{round}"));
        let leader = world.leader(PartitionId(1)).await;
        let patience = Duration::from_micros(500 + 2_500 * round);
        let _ = tokio::time::timeout(patience, client.try_write(op, write.clone())).await;
        world.stop(leader).await;
        let reply = client.write_as(op, write).await;
        assert_eq!(reply, Ok(WriteReply::Renamed { ino: file, replaced: None }), "round {round}");
        assert_eq!(client.lookup(Ino::ROOT, "f").await, Ok(None));
        assert_eq!(client.lookup(two, &format!("g{round}")).await, Ok(Some(file)));
        world.start(leader).await;
    }
    at_rest(&world).await;
}

/// Checks: PROTOCOL 19.
#[tokio::test(start_paused = true)]
async fn colliding_renames_end_without_locks() {
    let world = World::new(1, 2).await;
    let client = Client::new(&world, 1);
    let one = client.directory_in(1, "one").await;
    let two = client.directory_in(2, "two").await;
    client.create(one, "x", NewNode::File).await.unwrap();
    client.create(two, "y", NewNode::File).await.unwrap();
    let results = futures::future::join_all((0..12).map(|i| {
        let client = &client;
        async move {
            let write = if i % 2 == 0 { rename(one, "x", two, "y") } else { rename(two, "y", one, "x") };
            client.write(write).await
        }
    }))
    .await;
    assert!(results.iter().any(Result::is_ok), "{results:?}");
    assert!(results.iter().all(|r| r.is_ok() || *r == Err(FsError::NotFound)), "{results:?}");
    let left = [client.lookup(one, "x").await.unwrap(), client.lookup(two, "y").await.unwrap()];
    assert_eq!(left.iter().flatten().count(), 1, "{left:?}");
    at_rest(&world).await;
}

/// Files, directories, links and pipes; in one directory, in two of one partition, and in two partitions. The second
/// exchange of a pair finds each inode in another partition than its name.
/// Checks: SEMANTICS special-renames.
#[tokio::test(start_paused = true)]
async fn every_pair_of_names_changes_places() {
    let world = World::new(3, 3).await;
    raise(&world).await;
    let client = Client::new(&world, 1);
    let (one, beside) = (client.directory_in(1, "one").await, client.directory_in(1, "beside").await);
    let two = client.directory_in(2, "two").await;
    let pipe = NewNode::Special(FileKind::Fifo, 0);
    let kinds = [NewNode::File, NewNode::Directory, NewNode::Symlink("target".into()), pipe];
    let pairs: Vec<_> = kinds.iter().flat_map(|a| kinds.iter().map(move |b| (a, b))).collect();
    let places = [(one, one), (one, beside), (one, two), (two, one)];
    for ((a, b), (dir, other)) in places.iter().flat_map(|at| pairs.iter().map(move |pair| (*pair, *at))) {
        let x = client.create(dir, "x", a.clone()).await.unwrap();
        let y = client.create(other, "y", b.clone()).await.unwrap();
        let exchange = rename_with(RenameMode::Exchange, (dir, "x"), (other, "y"));
        for (x, y) in [(x, y), (y, x)] {
            let reply = client.write(exchange.clone()).await;
            assert_eq!(reply, Ok(WriteReply::Renamed { ino: x.ino, replaced: Some(y.ino) }), "{a:?} {b:?}");
            let names = (client.lookup(dir, "x").await, client.lookup(other, "y").await);
            assert_eq!(names, (Ok(Some(y.ino)), Ok(Some(x.ino))), "{a:?} {b:?}");
        }
        for (at, text, attr) in [(dir, "x", x), (other, "y", y)] {
            let directory = attr.kind == FileKind::Directory;
            assert!(!directory || client.getattr(attr.ino).await.unwrap().parent == at, "{a:?} {b:?}");
            client.write(unlink(at, text, directory)).await.unwrap();
        }
    }
    at_rest(&world).await;
}

/// Checks: SEMANTICS special-renames.
#[tokio::test(start_paused = true)]
async fn impossible_exchanges_are_refused() {
    let world = World::new(1, 3).await;
    raise(&world).await;
    let client = Client::new(&world, 1);
    let (one, two) = (client.directory_in(1, "one").await, client.directory_in(2, "two").await);
    let root_dir = client.create(one, "top", NewNode::Directory).await.unwrap().ino;
    let low = client.create(root_dir, "low", NewNode::Directory).await.unwrap().ino;
    client.create(low, "file", NewNode::File).await.unwrap();
    let exchange = |from, to| client.write(rename_with(RenameMode::Exchange, from, to));
    for below in [(root_dir, "low"), (low, "file")] {
        assert_eq!(exchange((one, "top"), below).await, Err(FsError::Invalid), "below itself");
        assert_eq!(exchange(below, (one, "top")).await, Err(FsError::Invalid), "the other way round");
    }
    assert_eq!(exchange((one, "top"), (two, "none")).await, Err(FsError::NotFound));
    assert_eq!(exchange((two, "none"), (one, "top")).await, Err(FsError::NotFound));
    let file = client.lookup(low, "file").await.unwrap().unwrap();
    client.write(Write::Link(Link { ino: file, parent: two, name: name("l") })).await.unwrap();
    let reply = exchange((two, "l"), (low, "file")).await;
    assert!(matches!(reply, Ok(WriteReply::Renamed { replaced: None, .. })), "two names of one file: {reply:?}");
    at_rest(&world).await;
}

/// Checks: SEMANTICS special-renames.
#[tokio::test(start_paused = true)]
async fn a_rename_leaves_a_whiteout_within_and_across_partitions() {
    let world = World::new(3, 2).await;
    let client = Client::new(&world, 1);
    let two = client.directory_in(2, "two").await;
    let file = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    for (from, to) in [((Ino::ROOT, "f"), (Ino::ROOT, "g")), ((Ino::ROOT, "g"), (two, "h"))] {
        let reply = client.write(rename_with(WHITEOUT, from, to)).await;
        let Ok(WriteReply::WhitedOut { ino, replaced: None, whiteout }) = reply else { panic!("{reply:?}") };
        assert_eq!((ino, client.lookup(to.0, to.1).await), (file, Ok(Some(file))));
        assert_eq!(client.lookup(from.0, from.1).await, Ok(Some(whiteout)));
        assert_eq!(client.getattr(whiteout).await.unwrap().kind, FileKind::CharDevice);
    }
    at_rest(&world).await;
}

/// `fusefs quota set` says which directory it is. The leaders do the rest.
#[tokio::test(start_paused = true)]
async fn what_other_partitions_have_of_a_directory_counts_for_its_quota() {
    let world = World::apart().await;
    let client = Client::new(&world, 1);
    let root_dir = client.directory_in(1, "top").await;
    let mut below = Vec::new();
    for i in 0..20 {
        let sub = client.create(root_dir, &format!("s{i}"), NewNode::Directory).await.unwrap().ino;
        below.extend([sub, client.create(sub, "f", NewNode::File).await.unwrap().ino]);
    }
    assert!(below.iter().any(|ino| ino.0 / SPAN == 1), "none is in the other partition");
    let leader = world.leader(PartitionId(1)).await;
    let ask =
        || async { world.node(leader).read(client.envelope(None), PartitionId(1), Read::Quotas { project: 0 }).await };
    raise(&world).await;
    ask().await.unwrap();
    let limit = Some(Amount { bytes: 1 << 30, inodes: 0 });
    for step in [QuotaStep::Limit { root_dir, limit }, QuotaStep::RootDir { root_dir, project: 1 }] {
        world.command(leader, NodeCall::Command(PartitionId(1), Internal::Quota(step))).await.unwrap();
    }
    for ino in below {
        eventually("it counts", || async { client.getattr(ino).await.unwrap().project == 1 }).await;
    }
}

/// Wherever its inode is: in the partition of the old name, in that of the new one, or in a third one.
/// Checks: SEMANTICS atomic-operations.
#[tokio::test(start_paused = true)]
async fn a_file_moves_to_another_partition_in_one_round_of_steps() {
    const ROUND_MS: u64 = 1_000;
    let world = World::three_apart().await;
    let client = Client::new(&world, 1);
    let mut dirs = Vec::new();
    for partition in 1..=3 {
        dirs.push(client.directory_in(partition, &format!("in{partition}-")).await);
    }
    let file = client.create(dirs[0], "f", NewNode::File).await.unwrap().ino;
    for dir in &dirs[1..] {
        client.create(*dir, "first", NewNode::File).await.unwrap(); // introduces the session
    }
    world.net.step_ms.store(ROUND_MS, Ordering::Relaxed);
    for (from, to) in [(0, 1), (1, 0), (0, 1), (1, 2), (2, 1)] {
        let (before, begin) = (client.getattr(file).await.unwrap().ctime, Instant::now());
        let moved = client.write(rename(dirs[from], "f", dirs[to], "f")).await;
        let took = begin.elapsed();
        assert_eq!(moved, Ok(WriteReply::Renamed { ino: file, replaced: None }));
        let is_quick = took < Duration::from_millis(2 * ROUND_MS);
        assert!(is_quick, "from {from} to {to}: {took:?}");
        assert!(client.getattr(file).await.unwrap().ctime > before, "from {from} to {to}");
    }
    at_rest(&world).await;
}

/// A partition has 256 steps under way at most. Those that have found no room begin when others end.
#[tokio::test(start_paused = true)]
async fn more_transactions_than_steps_may_be_under_way_all_end() {
    const ROUND: Duration = Duration::from_secs(1);
    let world = World::apart().await;
    let client = &Client::new(&world, 1);
    let (one, two) = (client.directory_in(1, "one").await, client.directory_in(2, "two").await);
    client.create(two, "first", NewNode::File).await.unwrap(); // introduces the session
    let names: Vec<String> = (0..300).map(|n| format!("f{n}")).collect();
    for name in &names {
        client.create(one, name, NewNode::File).await.unwrap();
    }
    world.net.step_ms.store(ROUND.as_millis() as u64, Ordering::Relaxed);
    let begun = Instant::now();
    let moves = names.iter().map(|name| async move {
        client.write(rename(one, name, two, name)).await.unwrap();
        (begun.elapsed().as_millis() / ROUND.as_millis(), name)
    });
    let rounds = futures::future::join_all(moves).await;
    let ended_in = |round| rounds.iter().filter(|(ended, _)| *ended == round).count();
    assert_eq!([ended_in(1), ended_in(2)], [256, 44], "{rounds:?}");
    at_rest(&world).await;
}

/// The ctime of a file elsewhere is noted while another partition refuses its new name.
/// Checks: SEMANTICS atomic-operations.
#[tokio::test(start_paused = true)]
async fn a_refused_move_of_a_file_that_lives_elsewhere_leaves_nothing_locked() {
    let world = World::three_apart().await;
    raise(&world).await;
    let client = Client::new(&world, 1);
    let (one, two) = (client.directory_in(1, "one").await, client.directory_in(2, "two").await);
    let three = client.directory_in(3, "three").await;
    let file = client.create(one, "f", NewNode::File).await.unwrap().ino;
    client.write(rename(one, "f", two, "f")).await.unwrap();
    client.create(three, "taken", NewNode::File).await.unwrap();
    for _ in 0..5 {
        let refused = client.write(rename_with(RenameMode::NoReplace, (two, "f"), (three, "taken"))).await;
        assert_eq!(refused, Err(FsError::Exists));
    }
    client.write(unlink(two, "f", false)).await.unwrap();
    eventually("the file is freed", || async { client.getattr(file).await == Err(FsError::NotFound) }).await;
    at_rest(&world).await;
}
