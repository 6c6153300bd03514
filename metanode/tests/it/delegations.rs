//! Directories that are delegated to a client, and other clients that want them.

use crate::{
    background::usage,
    transactions::raise_to,
    world::{Client, SPAN, World, addr, create, eventually, name},
};
use fusefs_metanode::EventStream;
use fusefs_types::{
    FsError, FsResult, Ino, PartitionId,
    cluster::{NodeCall, NodeReply, eviction::Contended},
    ops::{Delegate, Delegated, Envelope, NewNode, Refusal, Rename, RenameMode, Unlink, Write, WriteReply},
    problems::NOT_RETURNED,
    quota::{Amount, QuotaStep},
    stream::{Recall, ServerBody},
    txn::Internal,
    write_behind::{DelegationEnd, WriteBehindBatch, WriteBehindBody, WriteBehindOp, WriteBehindReply},
};
use std::{pin::pin, sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep_until};

const ONE: PartitionId = PartitionId(1);

async fn world(nodes: usize, partitions: u64) -> World {
    let world = World::new(nodes, partitions).await;
    raise_to(&world, fusefs_meta_state::LEVEL).await;
    world
}

/// One node that sends heartbeats, and with them its reports of blockers.
async fn reporting_world() -> World {
    let world = world(1, 1).await;
    tokio::spawn(world.node(0).report(addr(0)));
    world
}

async fn pause(ms: u64) {
    sleep_until(Instant::now() + Duration::from_millis(ms)).await;
}

/// Asks for a directory; it joins the delegation that the client has.
async fn ask(client: &Client<'_>, dir: Ino, known: u64) -> FsResult<Delegated> {
    match client.write(Write::Delegate(Delegate { dir, known })).await? {
        WriteReply::Delegated(given) => Ok(given),
        other => panic!("{other:?}"),
    }
}

/// A new directory that is delegated to the client.
async fn delegated(client: &Client<'_>, text: &str) -> (Ino, Delegated) {
    let dir = client.create(Ino::ROOT, text, NewNode::Directory).await.unwrap().ino;
    (dir, ask(client, dir, 0).await.unwrap())
}

#[tokio::test(start_paused = true)]
async fn no_directory_is_given_while_the_stamps_of_its_partition_are_ahead() {
    let world = world(1, 1).await;
    let client = Client::new(&world, 1);
    world.clock.1.store(5_000_000_000, Ordering::Relaxed);
    let dir = client.create(Ino::ROOT, "d", NewNode::Directory).await.unwrap().ino;
    world.clock.1.store(0, Ordering::Relaxed);
    assert_eq!(ask(&client, dir, 0).await, Err(FsError::NoSpace));
    pause(5_000).await;
    ask(&client, dir, 0).await.expect("time has caught up");
}

fn batch(given: &Delegated, first: u64, ops: Vec<WriteBehindOp>) -> WriteBehindBatch {
    // The metanode puts in what the sender has proved.
    let (session, token) = Default::default();
    WriteBehindBatch { session, token, delegation: given.delegation, first, ops, ends: false }
}

fn op(given: &Delegated, makes: u64, write: Write) -> WriteBehindOp {
    WriteBehindOp {
        told: given.attr.change,
        makes: Ino(makes),
        print: 0,
        found: Vec::new(),
        body: WriteBehindBody::Write(write),
    }
}

/// Makes a file with the nth number of the delegation.
fn made(given: &Delegated, n: u64, dir: Ino, text: &str) -> WriteBehindOp {
    op(given, given.numbers[0].0 + n, create(dir, text, NewNode::File))
}

fn returned(given: &Delegated, dir: Ino) -> WriteBehindOp {
    WriteBehindOp {
        told: given.attr.change,
        makes: Ino(0),
        print: 0,
        found: Vec::new(),
        body: WriteBehindBody::Return(dir),
    }
}

/// Sends a batch to the partition of the directory until that replies.
async fn send(client: &Client<'_>, dir: Ino, batch: WriteBehindBatch, opened: &[Ino]) -> FsResult<WriteBehindReply> {
    let partition = PartitionId(dir.0 / SPAN + 1);
    for _ in 0..200 {
        let (to, transport) = (addr(client.world.leader(partition).await), client.world.transport());
        let sent = transport.write_behind(&to, client.envelope(None), partition, &batch, opened).await;
        match sent.map_err(|e| Refusal::from(e.error)).and_then(|reply| reply.result) {
            Err(r) if r.error.is_retryable() => pause(20).await,
            other => return other.map_err(|r| r.error),
        }
    }
    panic!("no answer to {batch:?}");
}

/// The next recall of directories on the stream.
async fn recalled(stream: &mut EventStream) -> Recall {
    loop {
        if let ServerBody::Recall(asked) = stream.events.recv().await.expect("the stream lives").body {
            return asked;
        }
    }
}

/// Checks: PROTOCOL 62.
#[tokio::test(start_paused = true)]
async fn a_delegate_of_an_idle_partition_hears_the_present_time() {
    let world = world(1, 1).await;
    let client = Client::new(&world, 1);
    let (dir, given) = delegated(&client, "d").await;
    pause(30_000).await;
    let stamp = send(&client, dir, batch(&given, 1, Vec::new()), &[]).await.unwrap().stamp;
    let next = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().change;
    assert!(stamp < next && next.0 - stamp.0 < 1_000_000_000, "{stamp:?}, then {next:?}");
}

/// Checks: PROTOCOL 64.
#[tokio::test(start_paused = true)]
async fn others_see_what_was_acknowledged_as_soon_as_the_directory_is_returned() {
    let world = world(3, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, given) = delegated(&a, "d").await;
    let leader = world.leader(ONE).await;
    let mut stream = world.node(leader).open_stream(&a.envelope(None)).ok().unwrap();
    let returning = async {
        let asked = recalled(&mut stream).await;
        assert_eq!((asked.group, asked.delegation, asked.dirs), (ONE, given.delegation, vec![dir]));
        send(&a, dir, batch(&given, 1, vec![made(&given, 0, dir, "f"), returned(&given, dir)]), &[]).await
    };
    let begun = Instant::now();
    let (found, reply) = tokio::join!(b.lookup(dir, "f"), returning);
    assert_eq!((found, reply.unwrap().watermark), (Ok(Some(Ino(given.numbers[0].0))), 2));
    assert!(begun.elapsed() < Duration::from_millis(200), "it was not woken: {:?}", begun.elapsed());
    b.create(dir, "g", NewNode::File).await.unwrap();
    assert_eq!(world.fsck().await, Vec::<String>::new());
}

async fn end_session(client: &Client<'_>) {
    let end = Internal::EndSession { session: client.session, revoked: true };
    client.world.command(0, NodeCall::Command(ONE, end)).await.unwrap();
}

/// Has the log revoke a delegation, as a leader of an earlier release did.
async fn revoke(world: &World, given: &Delegated) {
    let term = world.node(0).host().group(ONE).unwrap().status().term;
    let revoke = Internal::Revoke { delegation: given.delegation, term };
    world.command(0, NodeCall::Command(ONE, revoke)).await.unwrap();
}

/// Checks: PROTOCOL 65.
#[tokio::test(start_paused = true)]
async fn late_operations_are_not_merged_and_their_session_is_reported_for_eviction() {
    let world = reporting_world().await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, given) = delegated(&a, "d").await;
    revoke(&world, &given).await;
    let late = batch(&given, 1, vec![made(&given, 0, dir, "lock")]);
    let refusal = world.node(0).write_behind(a.envelope(None), ONE, late, Vec::new()).await.unwrap_err();
    assert_eq!(refusal.error, FsError::Unavailable);
    eventually("it is reported", || async { world.net.blockers.lock().outdated == [a.session] }).await;
    assert_eq!(b.lookup(dir, "lock").await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn an_outdated_delegation_without_pending_changes_merely_ends() {
    let world = world(1, 1).await;
    let client = Client::new(&world, 1);
    let (dir, given) = delegated(&client, "d").await;
    revoke(&world, &given).await;
    let reply = send(&client, dir, batch(&given, 7, vec![returned(&given, dir)]), &[]).await.unwrap();
    assert_eq!(reply.over, Some(DelegationEnd::GivenBack));
}

/// Creates a file, and retries without a limit, as a mount does.
async fn create_patiently(client: &Client<'_>, dir: Ino, text: &str) -> FsResult<WriteReply> {
    let op = client.op();
    loop {
        match client.try_write(op, create(dir, text, NewNode::File)).await {
            Err(r) if r.error.is_retryable() => pause(250).await,
            other => return other.map_err(|r| r.error),
        }
    }
}

/// Checks: PROTOCOL 65; SEMANTICS paused-mounts.
#[tokio::test(start_paused = true)]
async fn a_delegate_that_pauses_for_five_minutes_loses_nothing_and_no_name_is_created_twice() {
    let world = world(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, given) = delegated(&a, "d").await;
    let mut wanting = pin!(create_patiently(&b, dir, "lock"));
    tokio::select! {
        biased;
        made = &mut wanting => panic!("the directory was taken from a delegate with pending changes: {made:?}"),
        () = pause(300_000) => {}
    }
    assert!(world.node(0).problems().counts().contains_key(NOT_RETURNED));
    let pending = vec![made(&given, 0, dir, "lock"), made(&given, 1, dir, "f"), returned(&given, dir)];
    let reply = send(&a, dir, batch(&given, 1, pending), &[]).await.unwrap();
    assert_eq!((reply.watermark, reply.over, reply.refused), (3, None, None));
    assert_eq!(wanting.await, Err(FsError::Exists));
    assert_eq!(b.lookup(dir, "f").await, Ok(Some(Ino(given.numbers[0].0 + 1))));
}

/// Checks: PROTOCOL 65; SEMANTICS paused-mounts.
#[tokio::test(start_paused = true)]
async fn the_wait_for_a_silent_delegate_ends_only_with_its_session() {
    let world = reporting_world().await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, _) = delegated(&a, "d").await;
    let mut wanting = pin!(create_patiently(&b, dir, "b"));
    tokio::select! {
        biased;
        made = &mut wanting => panic!("the directory was taken from a living session: {made:?}"),
        () = pause(700_000) => {}
    }
    let report = world.net.blockers.lock().clone();
    assert_eq!((report.blockers, report.spared_ms), (vec![(a.session, Contended::Directory)], 600_000));
    end_session(&a).await;
    wanting.await.unwrap();
}

/// Checks: PROTOCOL 65.
#[tokio::test(start_paused = true)]
async fn a_recalled_delegate_is_reported_as_unreachable_unless_it_sends_something_itself() {
    let world = reporting_world().await;
    let (a, b, other) = (Client::new(&world, 1), Client::new(&world, 2), Client::new(&world, 3));
    let (dir, given) = delegated(&a, "d").await;
    let renewing = async {
        for (sender, unreachable) in [(&other, vec![a.session]), (&a, vec![])] {
            for _ in 0..20 {
                pause(500).await;
                let sent = send(sender, dir, batch(&given, 1, Vec::new()), &[]).await;
                assert_eq!(sent.is_ok(), sender.session == a.session);
            }
            assert_eq!(world.net.blockers.lock().unreachable, unreachable);
        }
    };
    tokio::select! {
        biased;
        made = create_patiently(&b, dir, "b") => panic!("two owners of one directory: {made:?}"),
        () = renewing => {}
    }
}

/// No client waits here, but the leader itself.
#[tokio::test(start_paused = true)]
async fn a_quota_has_a_silent_delegate_reported_and_gets_its_directory() {
    let world = reporting_world().await;
    let client = Client::new(&world, 1);
    let root_dir = client.create(Ino::ROOT, "top", NewNode::Directory).await.unwrap().ino;
    let dir = client.create(root_dir, "d", NewNode::Directory).await.unwrap().ino;
    ask(&client, dir, 0).await.unwrap();
    let limit = Some(Amount { bytes: 1 << 30, inodes: 0 });
    for step in [QuotaStep::Limit { root_dir, limit }, QuotaStep::RootDir { root_dir, project: 1 }] {
        world.command(0, NodeCall::Command(ONE, Internal::Quota(step))).await.unwrap();
    }
    pause(5_000).await;
    let other = Client::new(&world, 2);
    assert_eq!(other.getattr(dir).await.unwrap().project, 0);
    assert_eq!(world.net.blockers.lock().blockers, [(client.session, Contended::Directory)]);
    end_session(&client).await;
    eventually("it counts", || async { other.getattr(dir).await.unwrap().project == 1 }).await;
}

/// The reply to the first request is stored. Since then the directory belongs to all again.
#[tokio::test(start_paused = true)]
async fn a_repeated_query_does_not_give_a_directory_back_that_was_returned() {
    let world = world(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let dir = a.create(Ino::ROOT, "d", NewNode::Directory).await.unwrap().ino;
    let (op, query) = (a.op(), Write::Delegate(Delegate { dir, known: 0 }));
    let first = a.write_as(op, query.clone()).await;
    let Ok(WriteReply::Delegated(given)) = first.clone() else { panic!("{first:?}") };
    assert_eq!(a.write_as(op, query.clone()).await, first);
    send(&a, dir, batch(&given, 1, vec![returned(&given, dir)]), &[]).await.unwrap();
    b.create(dir, "b", NewNode::File).await.unwrap();
    assert_eq!(a.write_as(op, query).await, Err(FsError::DelegationLost));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_lives_and_keeps_a_directory_is_told_to_people() {
    let world = world(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, given) = delegated(&a, "d").await;
    let is_told = || world.node(0).problems().counts().contains_key(NOT_RETURNED);
    let mut wanting = pin!(b.create(dir, "b", NewNode::File));
    let renewing = async {
        for _ in 0..10 {
            pause(2_000).await;
            let reply = send(&a, dir, batch(&given, 1, Vec::new()), &[]).await.unwrap();
            assert_eq!((reply.watermark, reply.over), (0, None));
        }
    };
    tokio::select! {
        biased;
        made = &mut wanting => panic!("two owners of one directory: {made:?}"),
        () = renewing => {}
    }
    assert!(is_told());
    send(&a, dir, batch(&given, 1, vec![returned(&given, dir)]), &[]).await.unwrap();
    wanting.await.unwrap();
    eventually("the fault is over", || async { !is_told() }).await;
}

#[tokio::test(start_paused = true)]
async fn to_say_that_it_lives_costs_a_delegate_no_commit() {
    let world = world(1, 1).await;
    let client = Client::new(&world, 1);
    let (dir, given) = delegated(&client, "d").await;
    send(&client, dir, batch(&given, 1, vec![made(&given, 0, dir, "f")]), &[]).await.unwrap();
    let proposed = || world.node(0).host().group(ONE).unwrap().stats().proposals;
    let before = proposed();
    let reply = send(&client, dir, batch(&given, 2, Vec::new()), &[]).await.unwrap();
    assert_eq!((reply.watermark, reply.over, proposed()), (1, None, before));
}

/// Checks: PROTOCOL 64.
#[tokio::test(start_paused = true)]
async fn a_delegate_without_an_event_stream_hears_with_the_next_answer_that_others_wait() {
    let world = world(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, given) = delegated(&a, "d").await;
    let mut wanting = pin!(b.lookup(dir, "f"));
    let has_asked = || {
        let metrics = world.node(0).metrics();
        metrics.lines().any(|line| line.starts_with("fusefs_call_backs_total{") && !line.ends_with(" 0"))
    };
    let renewing = async {
        // Not at once: before its first query the other session is attached, which takes a master.
        eventually("the leader asks", || async { has_asked() }).await;
        send(&a, dir, batch(&given, 1, Vec::new()), &[]).await
    };
    let reply = tokio::select! {
        biased;
        found = &mut wanting => panic!("an old answer: {found:?}"),
        reply = renewing => reply.unwrap(),
    };
    assert!(reply.tight);
    let reply = send(&a, dir, batch(&given, 1, vec![returned(&given, dir)]), &[]).await.unwrap();
    assert!(!reply.tight, "once is enough");
    assert_eq!(wanting.await, Ok(None));
}

/// Its reply is lost with the leader. The next one gets it again, by another route.
/// Checks: PROTOCOL 61.
#[tokio::test(start_paused = true)]
async fn a_batch_that_comes_again_counts_once() {
    let world = world(3, 1).await;
    let client = Client::new(&world, 1);
    let (dir, given) = delegated(&client, "d").await;
    let makes = batch(&given, 1, vec![made(&given, 0, dir, "f"), made(&given, 1, dir, "g")]);
    let removes = Write::Unlink(Unlink { parent: dir, name: name("f"), directory: false });
    let removes = batch(&given, 3, vec![op(&given, 0, removes)]);
    assert_eq!(send(&client, dir, makes.clone(), &[]).await.unwrap().watermark, 2);
    assert_eq!(send(&client, dir, removes, &[]).await.unwrap().watermark, 3);
    let old = world.leader(ONE).await;
    world.stop(old).await;
    let leader = world.leader(ONE).await;
    pause(200).await; // the follower learns who leads
    let follower = world.node((0..3).find(|node| ![old, leader].contains(node)).unwrap());
    let around = |relay: String| Envelope { relay, ..client.envelope(None) };
    let refused = follower.serve_write_behind(around("elsewhere:1".into()), ONE, makes.clone(), Vec::new()).await;
    assert_eq!(refused.result.unwrap_err().error, FsError::NotLeader);
    let passed = follower.serve_write_behind(around(addr(leader)), ONE, makes, Vec::new()).await;
    assert_eq!(passed.result.unwrap().watermark, 3);
    let found = (client.lookup(dir, "f").await, client.lookup(dir, "g").await);
    assert_eq!(found, (Ok(None), Ok(Some(Ino(given.numbers[0].0 + 1)))), "a removed name is back");
}

/// The batch makes the file, opens it and removes its name. All that is known of it elsewhere comes with the batch.
/// Checks: PROTOCOL 67.
#[tokio::test(start_paused = true)]
async fn a_file_that_a_batch_opens_and_removes_stays_until_it_is_closed() {
    for held in [true, false] {
        let world = world(1, 1).await;
        let client = Client::new(&world, 1);
        let (dir, given) = delegated(&client, "d").await;
        let ino = Ino(given.numbers[0].0);
        let removes = Write::Unlink(Unlink { parent: dir, name: name("f"), directory: false });
        let ops = vec![made(&given, 0, dir, "f"), op(&given, 0, removes)];
        let opened = if held { vec![ino] } else { Vec::new() };
        send(&client, dir, batch(&given, 1, ops), &opened).await.unwrap();
        pause(3_000).await;
        assert_eq!(usage(&world, 1).await.orphans, u64::from(held));
        if held {
            client.close(ino).await;
            eventually("it is freed", || async { usage(&world, 1).await.orphans == 0 }).await;
        }
    }
}

/// Checks: PROTOCOL 64.
#[tokio::test(start_paused = true)]
async fn a_rename_from_another_partition_has_the_directory_returned() {
    let world = world(1, 2).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let dir = a.directory_in(2, "two").await;
    let given = ask(&a, dir, 0).await.unwrap();
    let file = b.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    let mut stream = world.node(0).open_stream(&a.envelope(None)).ok().unwrap();
    let returning = async {
        assert_eq!(recalled(&mut stream).await.dirs, [dir]);
        send(&a, dir, batch(&given, 1, vec![made(&given, 0, dir, "a"), returned(&given, dir)]), &[]).await
    };
    let (parent, new_parent, mode) = (Ino::ROOT, dir, RenameMode::Replace);
    let rename = Write::Rename(Rename { parent, name: name("f"), new_parent, new_name: name("a"), mode });
    let begun = Instant::now();
    let (renamed, reply) = tokio::join!(b.write(rename), returning);
    let replaced = Some(Ino(given.numbers[0].0));
    assert_eq!((renamed, reply.unwrap().watermark), (Ok(WriteReply::Renamed { ino: file, replaced }), 2));
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn people_see_which_client_has_a_directory_for_itself() {
    let world = world(1, 1).await;
    let client = Client::new(&world, 1);
    let (dir, given) = delegated(&client, "d").await;
    let delegates = || async { world.command(0, NodeCall::Openers(ONE, dir)).await.unwrap() };
    assert_eq!(delegates().await, NodeReply::Sessions(vec![client.session]));
    send(&client, dir, batch(&given, 1, vec![returned(&given, dir)]), &[]).await.unwrap();
    assert_eq!(delegates().await, NodeReply::Sessions(Vec::new()));
}
