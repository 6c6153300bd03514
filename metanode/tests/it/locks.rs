//! Locks of applications: calls that wait are told when their turn has come, and no others.

use crate::world::{Client, World};
use fusefs_meta_state::PLACE_MS;
use fusefs_metanode::EventStream;
use fusefs_types::{
    FsError, Ino, PartitionId,
    cluster::NodeCall,
    lock::{LOCK_END, LockTurn},
    ops::{LockAsk, LockOp, LockOwner, LockSpace, NewNode, Read, ReadReply, SetLock, Write, WriteReply},
    stream::ServerBody,
    txn::Internal,
};
use std::time::Duration;
use tokio::time::Instant;

const OWNER: LockOwner = LockOwner { space: LockSpace::Flock, id: 7 };
const WAITS: LockAsk = LockAsk::Waits { ticket: None };

fn whole(ino: Ino, op: LockOp, wait: bool) -> Write {
    Write::SetLock(SetLock { ino, owner: OWNER, start: 0, end: LOCK_END, op, pid: 1, wait, memory: Default::default() })
}

fn granted(reply: Result<WriteReply, impl std::fmt::Debug>) -> bool {
    match reply {
        Ok(WriteReply::Locked { .. }) => true,
        Ok(WriteReply::LockBlocked(_)) => false,
        other => panic!("{other:?}"),
    }
}

async fn lock(client: &Client<'_>, ino: Ino, op: LockOp, wait: bool) -> bool {
    granted(client.write(whole(ino, op, wait)).await)
}

/// Whether it is the client's turn.
async fn asks(client: &Client<'_>, ino: Ino, write: bool, ask: LockAsk) -> bool {
    match client.read(Read::GetLock { ino, owner: OWNER, start: 0, end: LOCK_END, write, ask }).await {
        Ok(ReadReply::Lock { held, .. }) => held.is_none(),
        other => panic!("{other:?}"),
    }
}

/// The next turns on the stream; None when none come for a while. That is short enough for all callers of a test to be
/// looked at in turn before the place of one of them expires.
async fn told(stream: &mut EventStream) -> Option<Vec<LockTurn>> {
    loop {
        match tokio::time::timeout(Duration::from_millis(100), stream.events.recv()).await {
            Ok(event) => {
                if let ServerBody::LocksFreed { group: PartitionId(1), turns } = event.expect("the stream lives").body {
                    return Some(turns);
                }
            }
            Err(_) => return None,
        }
    }
}

fn turn(ino: Ino) -> Option<Vec<LockTurn>> {
    Some(vec![LockTurn { ino, owner: OWNER }])
}

/// Checks: SEMANTICS data-under-a-lock.
#[tokio::test(start_paused = true)]
async fn a_grant_says_how_long_ago_another_session_gave_up_a_lock() {
    let world = World::new(1, 1).await;
    let (a, b) = (Client::new(&world, 100), Client::new(&world, 101));
    let ino = a.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(5)).await;
    let mut quiet = Vec::new();
    for client in [&a, &a, &b] {
        match client.write(whole(ino, LockOp::Write, false)).await {
            Ok(WriteReply::Locked { quiet_ms, .. }) => quiet.push(quiet_ms / 1_000),
            other => panic!("{other:?}"),
        }
        assert!(lock(client, ino, LockOp::Unlock, false).await);
    }
    assert!(matches!(quiet[..], [(4..), (4..), 0]), "{quiet:?} s");
}

/// Checks: PROTOCOL 77.
#[tokio::test(start_paused = true)]
async fn each_lock_that_goes_is_told_to_the_next_caller_only() {
    const CALLERS: u128 = 8;
    let world = World::new(1, 1).await;
    let holder = Client::new(&world, 100);
    let ino = holder.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    assert!(lock(&holder, ino, LockOp::Write, false).await);
    let mut waiting = Vec::new();
    for n in 1..=CALLERS {
        let caller = Client::new(&world, n);
        let stream = world.node(0).open_stream(&caller.envelope(None)).ok().unwrap();
        assert!(!lock(&caller, ino, LockOp::Write, true).await);
        waiting.push((caller, stream));
    }
    assert!(lock(&holder, ino, LockOp::Unlock, false).await);
    let late = Client::new(&world, 101);
    while !waiting.is_empty() {
        assert!(!lock(&late, ino, LockOp::Write, true).await, "it came last, though the lock is free");
        let (caller, mut stream) = waiting.remove(0);
        assert_eq!(told(&mut stream).await, turn(ino));
        for (other, to_other) in &mut waiting {
            assert_eq!(told(to_other).await, None);
            assert!(!asks(other, ino, true, WAITS).await);
        }
        assert!(lock(&caller, ino, LockOp::Write, true).await);
        assert!(lock(&caller, ino, LockOp::Unlock, false).await);
    }
    assert!(lock(&late, ino, LockOp::Write, true).await);
    assert_eq!(world.fsck().await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_session_lets_all_readers_in() {
    let world = World::new(1, 1).await;
    let (a, b, c) = (Client::new(&world, 1), Client::new(&world, 2), Client::new(&world, 3));
    let ino = a.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    let open = |client: &Client<'_>| world.node(0).open_stream(&client.envelope(None)).ok().unwrap();
    let (mut to_b, mut to_c) = (open(&b), open(&c));
    assert!(lock(&a, ino, LockOp::Write, false).await);
    assert!(!lock(&b, ino, LockOp::Read, true).await);
    assert!(!asks(&c, ino, false, WAITS).await, "a call that only asks has a place, too");
    let end = Internal::EndSession { session: a.session, revoked: true };
    world.command(0, NodeCall::Command(PartitionId(1), end)).await.unwrap();
    assert_eq!((told(&mut to_b).await, told(&mut to_c).await), (turn(ino), turn(ino)));
    assert!(lock(&b, ino, LockOp::Read, true).await && lock(&c, ino, LockOp::Read, true).await);
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_never_comes_back_loses_its_turn() {
    let world = World::new(1, 1).await;
    let (a, b, c, d) = (Client::new(&world, 1), Client::new(&world, 2), Client::new(&world, 3), Client::new(&world, 4));
    let ino = a.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    assert!(lock(&a, ino, LockOp::Write, false).await);
    for caller in [&b, &c, &d] {
        assert!(!lock(caller, ino, LockOp::Write, true).await);
    }
    // The second one says that it has given up; the first one was killed.
    asks(&c, ino, true, LockAsk::Leaves).await;
    let since = Instant::now();
    assert!(lock(&a, ino, LockOp::Unlock, false).await);
    while !asks(&d, ino, true, WAITS).await {
        tokio::time::sleep_until(Instant::now() + Duration::from_secs(1)).await;
    }
    let took = since.elapsed().as_millis() as u64;
    assert!((PLACE_MS - 1_000..=PLACE_MS + 1_000).contains(&took), "{took} ms");
    assert!(lock(&d, ino, LockOp::Write, true).await);
}

/// An attempt that is kept back is refused for good: its copy may arrive when the lock is free, and the caller gone.
/// Checks: PROTOCOL 77.
#[tokio::test(start_paused = true)]
async fn a_late_copy_of_an_attempt_that_was_kept_back_gets_no_lock() {
    let world = World::new(1, 1).await;
    let (a, b, c) = (Client::new(&world, 1), Client::new(&world, 2), Client::new(&world, 3));
    let ino = a.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    assert!(lock(&a, ino, LockOp::Write, false).await);
    assert!(!lock(&b, ino, LockOp::Write, true).await);
    assert!(lock(&a, ino, LockOp::Unlock, false).await);
    let attempt = c.envelope(Some(c.op()));
    let node = world.node(0);
    assert!(!granted(node.write(attempt.clone(), whole(ino, LockOp::Write, true)).await), "it is b's turn");
    assert!(lock(&b, ino, LockOp::Write, true).await && lock(&b, ino, LockOp::Unlock, false).await);
    asks(&c, ino, true, LockAsk::Leaves).await;
    assert!(!granted(node.write(attempt, whole(ino, LockOp::Write, true)).await));
    assert!(lock(&a, ino, LockOp::Write, false).await, "the lock is free");
}

/// Checks: PROTOCOL 77.
#[tokio::test(start_paused = true)]
async fn a_new_leader_knows_the_locks_and_hears_of_the_waiters_from_themselves() {
    let world = World::new(1, 1).await;
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let ino = a.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    assert!(lock(&a, ino, LockOp::Write, false).await);
    assert!(!lock(&b, ino, LockOp::Write, true).await);
    world.stop(0).await;
    world.start(0).await;
    assert!(!asks(&b, ino, true, WAITS).await);
    let mut to_b = world.node(0).open_stream(&b.envelope(None)).ok().unwrap();
    assert!(lock(&a, ino, LockOp::Unlock, false).await);
    assert_eq!(told(&mut to_b).await, turn(ino));
    assert!(lock(&b, ino, LockOp::Write, true).await);
}

/// Two processes, each with a lock that the other one waits for: one of them learns it, after some queries of both.
#[tokio::test(start_paused = true)]
async fn processes_that_wait_for_each_other_are_told_apart() {
    let world = World::new(1, 1).await;
    let process = LockOwner { space: LockSpace::Posix, id: 1 };
    let callers = [Client::new(&world, 1), Client::new(&world, 2)];
    let mut files = Vec::new();
    for (name, caller) in ["f", "g"].into_iter().zip(&callers) {
        let ino = caller.create(Ino::ROOT, name, NewNode::File).await.unwrap().ino;
        let x = SetLock {
            ino,
            owner: process,
            start: 0,
            end: 9,
            op: LockOp::Write,
            pid: 1,
            wait: false,
            memory: Default::default(),
        };
        assert!(granted(caller.write(Write::SetLock(x)).await));
        files.push(ino);
    }
    files.reverse();
    let mut tickets = [0, 0];
    for round in 0.. {
        for (i, caller) in callers.iter().enumerate() {
            let ask = LockAsk::Waits { ticket: Some(tickets[i]) };
            let read = Read::GetLock { ino: files[i], owner: process, start: 5, end: 5, write: false, ask };
            match caller.read(read).await {
                Ok(ReadReply::Lock { held: Some(_), ticket }) => tickets[i] = ticket,
                Err(FsError::Deadlock) => {
                    assert!((2..6).contains(&round), "{round}");
                    return;
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

/// Clients find cycles over several partitions by querying all leaders.
#[tokio::test(start_paused = true)]
async fn a_leader_says_for_whom_a_process_waits_in_its_partition() {
    let world = World::new(1, 1).await;
    let process = LockOwner { space: LockSpace::Posix, id: 1 };
    let (a, b) = (Client::new(&world, 1), Client::new(&world, 2));
    let ino = a.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    let x = SetLock {
        ino,
        owner: process,
        start: 0,
        end: 9,
        op: LockOp::Write,
        pid: 1,
        wait: false,
        memory: Default::default(),
    };
    assert!(granted(a.write(Write::SetLock(x)).await));
    let mut ticket = 0;
    for _ in 0..2 {
        let ask = LockAsk::Waits { ticket: Some(ticket) };
        let read = Read::GetLock { ino, owner: process, start: 5, end: 5, write: false, ask };
        let Ok(ReadReply::Lock { held: Some(_), ticket: next }) = b.read(read).await else { panic!("it is free") };
        ticket = next;
    }
    let owners = vec![(a.session, process), (b.session, process)];
    let reply = world.node(0).read(a.envelope(None), PartitionId(1), Read::LockWaits { owners }).await;
    let Ok(ReadReply::LockWaits(calls)) = reply else { panic!("no answer") };
    let [call] = &calls[..] else { panic!("{calls:?}") };
    assert_eq!((call.partition, call.ino, call.waiter), (PartitionId(1), ino, (b.session, process)));
    assert_eq!((&call.behind, call.given), (&vec![(a.session, process)], ticket));
    assert!(call.first == call.shown && call.shown < ticket);
}
