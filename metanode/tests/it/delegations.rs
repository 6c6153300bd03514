//! Directories that a client has for itself, and others that want them.

use crate::{
    background::usage,
    transactions::raise_to,
    world::{Client, SPAN, World, addr, create, eventually, name},
};
use fusefs_metanode::{EventStream, MetanodeSettings};
use fusefs_types::{
    FsError, FsResult, Ino, PartitionId,
    answered::{AnsweredBatch, AnsweredBody, AnsweredOp, BatchAnswer, DelegationEnd},
    cluster::{NodeCall, NodeReply},
    limits::REVOKE_AFTER_MS,
    ops::{
        DELEGATION_LEVEL, Delegate, Delegated, Envelope, NewNode, Refusal, Rename, RenameMode, Unlink, Write,
        WriteReply,
    },
    problems::NOT_RETURNED,
    quota::{Amount, QuotaStep},
    stream::{CallBack, ServerBody},
    txn::Internal,
};
use std::{pin::pin, sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep_until};

const ONE: PartitionId = PartitionId(1);

async fn world(nodes: usize, partitions: u64) -> World {
    let world = World::new(nodes, partitions).await;
    raise_to(&world, DELEGATION_LEVEL).await;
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

/// A new directory that the client has for itself.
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

fn batch(given: &Delegated, first: u64, ops: Vec<AnsweredOp>) -> AnsweredBatch {
    // The metanode puts in what the sender has proved.
    let (session, token) = Default::default();
    AnsweredBatch { session, token, delegation: given.delegation, first, ops, ends: false }
}

fn op(given: &Delegated, makes: u64, write: Write) -> AnsweredOp {
    AnsweredOp {
        told: given.attr.change,
        makes: Ino(makes),
        print: 0,
        found: Vec::new(),
        body: AnsweredBody::Write(write),
    }
}

/// Makes a file with the nth number of the delegation.
fn made(given: &Delegated, n: u64, dir: Ino, text: &str) -> AnsweredOp {
    op(given, given.numbers[0].0 + n, create(dir, text, NewNode::File))
}

fn returned(given: &Delegated, dir: Ino) -> AnsweredOp {
    AnsweredOp { told: given.attr.change, makes: Ino(0), print: 0, found: Vec::new(), body: AnsweredBody::Return(dir) }
}

/// Sends a batch to the partition of the directory until that answers.
async fn send(client: &Client<'_>, dir: Ino, batch: AnsweredBatch, opened: &[Ino]) -> FsResult<BatchAnswer> {
    let partition = PartitionId(dir.0 / SPAN + 1);
    for _ in 0..200 {
        let (to, transport) = (addr(client.world.leader(partition).await), client.world.transport());
        let sent = transport.answered(&to, client.envelope(None), partition, &batch, opened).await;
        match sent.map_err(|e| Refusal::from(e.error)).and_then(|reply| reply.result) {
            Err(r) if r.error.is_retryable() => pause(20).await,
            other => return other.map_err(|r| r.error),
        }
    }
    panic!("no answer to {batch:?}");
}

/// The next question for directories on the stream.
async fn called_back(stream: &mut EventStream) -> CallBack {
    loop {
        if let ServerBody::CallBack(asked) = stream.events.recv().await.expect("the stream lives").body {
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
async fn others_see_what_was_answered_as_soon_as_the_directory_is_returned() {
    let world = world(3, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, given) = delegated(&a, "d").await;
    let leader = world.leader(ONE).await;
    let mut stream = world.node(leader).open_stream(&a.envelope(None)).ok().unwrap();
    let returning = async {
        let asked = called_back(&mut stream).await;
        assert_eq!((asked.group, asked.delegation, asked.dirs), (ONE, given.delegation, vec![dir]));
        send(&a, dir, batch(&given, 1, vec![made(&given, 0, dir, "f"), returned(&given, dir)]), &[]).await
    };
    let begun = Instant::now();
    let (found, answer) = tokio::join!(b.lookup(dir, "f"), returning);
    assert_eq!((found, answer.unwrap().mark), (Ok(Some(Ino(given.numbers[0].0))), 2));
    assert!(begun.elapsed() < Duration::from_millis(200), "it was not woken: {:?}", begun.elapsed());
    b.create(dir, "g", NewNode::File).await.unwrap();
    assert_eq!(world.fsck().await, Vec::<String>::new());
}

/// Checks: PROTOCOL 65.
#[tokio::test(start_paused = true)]
async fn a_silent_delegate_is_waited_for_once_and_loses_only_what_others_have_changed() {
    let world = world(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (one, given) = delegated(&a, "one").await;
    let mut others = Vec::new();
    for text in ["two", "three"] {
        let dir = a.create(Ino::ROOT, text, NewNode::Directory).await.unwrap().ino;
        assert_eq!(ask(&a, dir, given.delegation).await.unwrap().delegation, given.delegation);
        others.push(dir);
    }
    let begun = Instant::now();
    b.create(one, "b", NewNode::File).await.unwrap();
    let waited = begun.elapsed().as_millis() as u64;
    assert!((REVOKE_AFTER_MS - 100..REVOKE_AFTER_MS + 1_000).contains(&waited), "{waited} ms");
    let begun = Instant::now();
    b.create(others[0], "b", NewNode::File).await.unwrap();
    assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());

    let late = vec![made(&given, 0, others[1], "a"), made(&given, 1, one, "a"), made(&given, 2, others[1], "lost")];
    let answer = send(&a, one, batch(&given, 1, late), &[]).await.unwrap();
    let refused = (answer.mark, answer.over, answer.refused);
    assert_eq!(refused, (1, Some(DelegationEnd::Refused), Some(FsError::DelegationLost)));
    assert_eq!(b.lookup(others[1], "a").await, Ok(Some(Ino(given.numbers[0].0))));
    assert_eq!(b.lookup(others[1], "lost").await, Ok(None));
}

/// Checks: PROTOCOL 65.
#[tokio::test(start_paused = true)]
async fn a_new_leader_counts_the_silence_of_a_delegate_before_any_request_waits() {
    let world = world(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, _) = delegated(&a, "d").await;
    world.stop(0).await;
    world.start(0).await;
    pause(REVOKE_AFTER_MS + 5_000).await;
    let begun = Instant::now();
    b.create(dir, "b", NewNode::File).await.unwrap();
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
}

/// Checks: PROTOCOL 65.
#[tokio::test(start_paused = true)]
async fn a_late_batch_recalls_the_directory_from_its_next_delegate() {
    let world = World::new(1, 1).await;
    raise_to(&world, fusefs_types::ops::MERGE_LEVEL).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, given) = delegated(&a, "d").await;
    let next = ask(&b, dir, 0).await.unwrap();
    let mut stream = world.node(0).open_stream(&b.envelope(None)).ok().unwrap();
    let returning = async {
        assert_eq!(called_back(&mut stream).await.dirs, [dir]);
        send(&b, dir, batch(&next, 1, vec![made(&next, 0, dir, "f"), returned(&next, dir)]), &[]).await.unwrap();
    };
    let (answer, ()) = tokio::join!(send(&a, dir, batch(&given, 1, vec![made(&given, 0, dir, "f")]), &[]), returning);
    assert_eq!(answer.map(|answer| (answer.mark, answer.conflicts)), Ok((1, 1)));
    assert_eq!(b.lookup(dir, "f").await, Ok(Some(Ino(next.numbers[0].0))));
}

/// One node with the default delegation timeout.
async fn patient_world() -> World {
    let world = world(1, 1).await;
    world.delegation_timeout_ms.store(MetanodeSettings::new("").delegation_timeout_ms, Ordering::Relaxed);
    world.stop(0).await;
    world.start(0).await;
    world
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
    let world = patient_world().await;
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
    let answer = send(&a, dir, batch(&given, 1, pending), &[]).await.unwrap();
    assert_eq!((answer.mark, answer.over, answer.refused), (3, None, None));
    assert_eq!(wanting.await, Err(FsError::Exists));
    assert_eq!(b.lookup(dir, "f").await, Ok(Some(Ino(given.numbers[0].0 + 1))));
}

/// Checks: SEMANTICS paused-mounts.
#[tokio::test(start_paused = true)]
async fn the_wait_for_a_silent_delegate_ends_with_its_session_or_after_ten_minutes() {
    for (ended_after_s, waited_s) in [(30, 30), (3_600, 600)] {
        let world = patient_world().await;
        let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
        let (dir, _) = delegated(&a, "d").await;
        let begun = Instant::now();
        let ending = async {
            pause(ended_after_s * 1_000).await;
            let end = Internal::EndSession { session: a.session, revoked: true };
            world.order(0, NodeCall::Command(ONE, end)).await.unwrap();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            made = create_patiently(&b, dir, "b") => assert!(made.is_ok(), "{made:?}"),
            () = ending => {}
        }
        assert!(begun.elapsed().as_secs().abs_diff(waited_s) <= 1, "{:?} instead of {waited_s} s", begun.elapsed());
    }
}

/// Others would wait for as long as it likes.
/// Checks: PROTOCOL 65.
#[tokio::test(start_paused = true)]
async fn only_its_delegate_keeps_a_delegation_alive() {
    let world = world(1, 1).await;
    let (a, b, other) = (Client::new(&world, 1), Client::new(&world, 2), Client::new(&world, 3));
    let (dir, given) = delegated(&a, "d").await;
    let renewing = async {
        for _ in 0..30 {
            pause(500).await;
            let refused = send(&other, dir, batch(&given, 1, Vec::new()), &[]).await;
            assert_eq!(refused, Err(FsError::DelegationLost));
        }
    };
    tokio::select! {
        biased;
        made = b.create(dir, "b", NewNode::File) => assert!(made.is_ok(), "{made:?}"),
        () = renewing => panic!("another session keeps it alive"),
    }
}

/// No client waits here, but the leader itself.
#[tokio::test(start_paused = true)]
async fn a_quota_gets_a_directory_from_a_silent_delegate() {
    let world = world(1, 1).await;
    let client = Client::new(&world, 1);
    let top = client.create(Ino::ROOT, "top", NewNode::Directory).await.unwrap().ino;
    let dir = client.create(top, "d", NewNode::Directory).await.unwrap().ino;
    ask(&client, dir, 0).await.unwrap();
    let limit = Some(Amount { bytes: 1 << 30, inodes: 0 });
    for step in [QuotaStep::Limit { top, limit }, QuotaStep::Top { top, project: 1 }] {
        world.order(0, NodeCall::Command(ONE, Internal::Quota(step))).await.unwrap();
    }
    pause(REVOKE_AFTER_MS / 2).await;
    assert_eq!(client.getattr(dir).await.unwrap().project, 0);
    pause(REVOKE_AFTER_MS / 2).await;
    eventually("it counts", || async { client.getattr(dir).await.unwrap().project == 1 }).await;
}

/// The reply to the first question is stored. Since then the directory belongs to all again.
#[tokio::test(start_paused = true)]
async fn a_repeated_question_does_not_give_a_directory_back_that_was_taken_away() {
    let world = world(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let dir = a.create(Ino::ROOT, "d", NewNode::Directory).await.unwrap().ino;
    let (op, question) = (a.op(), Write::Delegate(Delegate { dir, known: 0 }));
    let first = a.write_as(op, question.clone()).await;
    assert!(matches!(first, Ok(WriteReply::Delegated(_))), "{first:?}");
    assert_eq!(a.write_as(op, question.clone()).await, first);
    b.create(dir, "b", NewNode::File).await.unwrap();
    assert_eq!(a.write_as(op, question).await, Err(FsError::DelegationLost));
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
            let answer = send(&a, dir, batch(&given, 1, Vec::new()), &[]).await.unwrap();
            assert_eq!((answer.mark, answer.over), (0, None));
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
    let answer = send(&client, dir, batch(&given, 2, Vec::new()), &[]).await.unwrap();
    assert_eq!((answer.mark, answer.over, proposed()), (1, None, before));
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
        // Not at once: before its first question the other session is attached, which takes a master.
        eventually("the leader asks", || async { has_asked() }).await;
        send(&a, dir, batch(&given, 1, Vec::new()), &[]).await
    };
    let answer = tokio::select! {
        biased;
        found = &mut wanting => panic!("an old answer: {found:?}"),
        answer = renewing => answer.unwrap(),
    };
    assert!(answer.tight);
    let answer = send(&a, dir, batch(&given, 1, vec![returned(&given, dir)]), &[]).await.unwrap();
    assert!(!answer.tight, "once is enough");
    assert_eq!(wanting.await, Ok(None));
}

/// Its answer is lost with the leader. The next one gets it again, by another way.
/// Checks: PROTOCOL 61.
#[tokio::test(start_paused = true)]
async fn a_batch_that_comes_again_counts_once() {
    let world = world(3, 1).await;
    let client = Client::new(&world, 1);
    let (dir, given) = delegated(&client, "d").await;
    let makes = batch(&given, 1, vec![made(&given, 0, dir, "f"), made(&given, 1, dir, "g")]);
    let removes = Write::Unlink(Unlink { parent: dir, name: name("f"), directory: false });
    let removes = batch(&given, 3, vec![op(&given, 0, removes)]);
    assert_eq!(send(&client, dir, makes.clone(), &[]).await.unwrap().mark, 2);
    assert_eq!(send(&client, dir, removes, &[]).await.unwrap().mark, 3);
    let old = world.leader(ONE).await;
    world.stop(old).await;
    let leader = world.leader(ONE).await;
    pause(200).await; // the follower hears who leads
    let follower = world.node((0..3).find(|node| ![old, leader].contains(node)).unwrap());
    let around = |relay: String| Envelope { relay, ..client.envelope(None) };
    let refused = follower.serve_answered(around("elsewhere:1".into()), ONE, makes.clone(), Vec::new()).await;
    assert_eq!(refused.result.unwrap_err().error, FsError::NotLeader);
    let passed = follower.serve_answered(around(addr(leader)), ONE, makes, Vec::new()).await;
    assert_eq!(passed.result.unwrap().mark, 3);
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

/// It may have opened the file by itself before it fell silent. The next leader has only the log.
/// Checks: PROTOCOL 65; SEMANTICS late-changes.
#[tokio::test(start_paused = true)]
async fn a_file_that_others_remove_from_the_directory_of_a_silent_delegate_waits_for_its_word() {
    let world = world(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let (dir, given) = delegated(&a, "d").await;
    send(&a, dir, batch(&given, 1, vec![made(&given, 0, dir, "f")]), &[]).await.unwrap();
    pause(30_000).await; // now the log says that it holds nothing
    b.write(Write::Unlink(Unlink { parent: dir, name: name("f"), directory: false })).await.unwrap();
    pause(30_000).await;
    assert_eq!(usage(&world, 1).await.orphans, 1);
    let end = async |client: &Client<'_>| {
        let end = Internal::EndSession { session: client.envelope(None).session, revoked: true };
        world.order(0, NodeCall::Command(ONE, end)).await.unwrap();
    };
    end(&b).await;
    world.stop(0).await;
    world.start(0).await;
    pause(30_000).await;
    assert_eq!(usage(&world, 1).await.orphans, 1, "after a restart");
    end(&a).await;
    eventually("it is freed", || async { usage(&world, 1).await.orphans == 0 }).await;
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
        assert_eq!(called_back(&mut stream).await.dirs, [dir]);
        send(&a, dir, batch(&given, 1, vec![made(&given, 0, dir, "a"), returned(&given, dir)]), &[]).await
    };
    let (parent, new_parent, mode) = (Ino::ROOT, dir, RenameMode::Replace);
    let rename = Write::Rename(Rename { parent, name: name("f"), new_parent, new_name: name("a"), mode });
    let begun = Instant::now();
    let (renamed, answer) = tokio::join!(b.write(rename), returning);
    let replaced = Some(Ino(given.numbers[0].0));
    assert_eq!((renamed, answer.unwrap().mark), (Ok(WriteReply::Renamed { ino: file, replaced }), 2));
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn people_see_which_client_has_a_directory_for_itself() {
    let world = world(1, 1).await;
    let client = Client::new(&world, 1);
    let (dir, given) = delegated(&client, "d").await;
    let delegates = || async { world.order(0, NodeCall::Holders(ONE, dir)).await.unwrap() };
    assert_eq!(delegates().await, NodeReply::Sessions(vec![client.session]));
    send(&client, dir, batch(&given, 1, vec![returned(&given, dir)]), &[]).await.unwrap();
    assert_eq!(delegates().await, NodeReply::Sessions(Vec::new()));
}
