//! Processes that lock bytes in several partitions, with the real leaders' queues and the clients' search for cycles. A
//! process that is refused would have waited for ever.

use fusefs_fuse_client::vfs::lock_cycles::{CycleSearch, LookingCall};
use fusefs_meta_state::{CommandOutcome, LockQueue, LogPos, Partition, PartitionConfig, WantedLock};
use fusefs_types::{
    FsError, Hlc, Ino, KeyRange, PartitionId, SessionId, Token, VolumeId,
    command::{Body, Command},
    ids::{Incarnation, MountId, OpId, Origin},
    lock::{LockHolder, LockOp, LockOwner, LockSpace, SetLock, WaitingCall},
    ops::{Caller, Read, ReadReply, Write, WriteReply},
    txn::Internal,
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

const PARTS: usize = 3;
const PROCESSES: usize = 4;
/// Bytes that are locked in each partition.
const BYTES: u64 = 2;
const STEP_MS: u64 = 5;
const TOKEN: Token = Token { attach: 0, incarnation: Incarnation(1) };

/// Each process is on a machine of its own.
fn holder(process: usize) -> LockHolder {
    (SessionId(process as u128 + 1), LockOwner { space: LockSpace::Posix, id: 7 })
}

/// A partition with its leader. The locks are those of its root: each partition here has one.
struct Part {
    p: Partition,
    queue: LockQueue,
    term: u64,
    index: u64,
}

impl Part {
    fn new(number: u64) -> Part {
        let (partition, ranges) = (PartitionId(number), vec![KeyRange::inos(1, 1 << 20)]);
        let p = Partition::new(PartitionConfig { volume: VolumeId(1), partition, ranges, hash_key: [0; 16] }).unwrap();
        let mut part = Part { p, queue: LockQueue::default(), term: number, index: 0 };
        for process in 0..PROCESSES {
            part.apply(Body::Internal(Internal::Attach { session: holder(process).0, token: TOKEN }));
        }
        part
    }
    fn apply(&mut self, body: Body) -> CommandOutcome {
        self.index += 1;
        let command = Command { stamp: Hlc(self.index), level: 1, body };
        self.p.apply(LogPos { term: 1, index: self.index, n: 0 }, &command).outcome
    }
    fn set(&mut self, w: &WantedLock, op: LockOp, wait: bool) -> bool {
        let op_id = OpId { mount: MountId(w.session.0), origin: Origin::Internal, number: self.index + 1, step: 0 };
        let caller = Caller { session: w.session, token: TOKEN, op: op_id, acks: vec![] };
        let x = SetLock {
            ino: w.ino,
            owner: w.owner,
            start: w.start,
            end: w.end,
            op,
            pid: 1,
            wait,
            memory: Default::default(),
        };
        let outcome = self.apply(Body::Client(caller, Write::SetLock(x)));
        matches!(outcome, CommandOutcome::Client(Ok(WriteReply::Locked { .. })))
    }
    fn attempt(&mut self, w: &WantedLock, now_ms: u64) -> bool {
        self.queue.enter(self.term);
        let granted = self.queue.may_try(&self.p, w, now_ms) && self.set(w, LockOp::Write, true);
        if granted {
            self.queue.leave(w);
        }
        granted
    }
    fn unlock(&mut self, process: usize) {
        self.set(&wanted(process, (0, BYTES)), LockOp::Unlock, false);
    }
}

fn wanted(process: usize, (start, end): (u64, u64)) -> WantedLock {
    let (session, owner) = holder(process);
    WantedLock { ino: Ino::ROOT, session, owner, start, end, write: true }
}

/// A look that has asked some of the partitions.
struct Look {
    known: BTreeSet<LockHolder>,
    due: Vec<LockHolder>,
    asked: usize,
    found: Vec<WaitingCall>,
    calls: Vec<WaitingCall>,
}

/// A call that waits.
struct Wait {
    part: usize,
    wanted: WantedLock,
    ticket: u64,
    shown: u64,
    /// Another thread of the process has given locks up since the last query.
    gave: bool,
    search: CycleSearch,
    look: Option<Look>,
    /// There was a moment at which it would have waited for ever.
    stuck: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Refused {
    /// By the leader of a partition.
    Here,
    /// By its own client.
    Over,
}

struct World {
    parts: Vec<Part>,
    waits: Vec<Option<Wait>>,
    now_ms: u64,
}

impl World {
    fn new() -> World {
        let parts = (1..=PARTS as u64).map(Part::new).collect();
        World { parts, waits: (0..PROCESSES).map(|_| None).collect(), now_ms: 0 }
    }

    /// A process locks a byte, or begins to wait for it.
    fn lock(&mut self, process: usize, part: usize, byte: u64) {
        let wanted = wanted(process, (byte, byte));
        if !self.parts[part].attempt(&wanted, self.now_ms) {
            let search = CycleSearch::new(Instant::now());
            let (ticket, shown, gave, look, stuck) = (0, 0, false, None, false);
            self.waits[process] = Some(Wait { part, wanted, ticket, shown, gave, search, look, stuck });
        }
    }

    fn unlock(&mut self, process: usize, part: usize) {
        self.parts[part].unlock(process);
        if let Some(wait) = &mut self.waits[process] {
            wait.gave = true;
        }
    }

    /// The call's client asks for its turn.
    fn ask(&mut self, process: usize) -> Option<Refused> {
        let wait = self.waits[process].as_mut()?;
        let part = &mut self.parts[wait.part];
        wait.shown = if std::mem::take(&mut wait.gave) { 0 } else { wait.ticket };
        let begun = (part.queue.enter(part.term), self.now_ms);
        match part.queue.ask(&part.p, &wait.wanted, Some(wait.shown), begun) {
            Ok((held, next)) => {
                wait.ticket = next;
                if held.is_none() && part.attempt(&wait.wanted, self.now_ms) {
                    self.waits[process] = None;
                }
            }
            Err(e) => {
                assert_eq!(e, FsError::Deadlock);
                return Some(Refused::Here);
            }
        }
        None
    }

    /// Queries one more partition for calls that wait, and judges the replies when no partition is left.
    fn look(&mut self, process: usize) -> Option<Refused> {
        let wait = self.waits[process].as_mut()?;
        let own = LookingCall { ino: Ino::ROOT, waiter: holder(process), shown: wait.shown };
        if wait.shown == 0 {
            return None;
        }
        let begin = || Look {
            known: BTreeSet::from([own.waiter]),
            due: vec![own.waiter],
            asked: 0,
            found: Vec::new(),
            calls: Vec::new(),
        };
        let look = wait.look.get_or_insert_with(begin);
        let part = &self.parts[look.asked];
        look.found.extend(part.queue.waits_of(&part.p, &look.due, self.now_ms));
        look.asked += 1;
        if look.asked < PARTS {
            return None;
        }
        (look.asked, look.due) = (0, Vec::new());
        let found = std::mem::take(&mut look.found);
        if !found.iter().any(|call| call.behind.contains(&own.waiter)) {
            let next = found.iter().flat_map(|call| &call.behind).copied();
            look.due = next.filter(|owner| look.known.insert(*owner)).collect();
        }
        look.calls.extend(found);
        if !look.due.is_empty() {
            return None;
        }
        let calls = wait.look.take()?.calls;
        wait.search.look(Instant::now(), own, &calls).then_some(Refused::Over)
    }

    /// Notes which processes would wait for ever now: each waits for a lock of one of them.
    fn note_stuck(&mut self) {
        let mut waits_for: BTreeMap<LockHolder, BTreeSet<LockHolder>> = BTreeMap::new();
        for (process, wait) in self.waits.iter().enumerate() {
            let Some(wait) = wait else { continue };
            let all = Read::ListLocks { ino: Ino::ROOT };
            let Ok(ReadReply::Locks(held)) = self.parts[wait.part].p.read(SessionId(0), &all) else {
                panic!("no list of locks")
            };
            let (me, w) = (holder(process), &wait.wanted);
            let in_the_way = held.iter().filter(|l| l.start <= w.end && l.end >= w.start);
            let owners = in_the_way.map(|l| (l.session, l.owner)).filter(|owner| *owner != me);
            waits_for.insert(me, owners.collect());
        }
        for (process, wait) in self.waits.iter_mut().enumerate() {
            let Some(wait) = wait else { continue };
            let (mut seen, mut due) = (BTreeSet::new(), vec![holder(process)]);
            while let Some(at) = due.pop() {
                let next = waits_for.get(&at).into_iter().flatten();
                due.extend(next.filter(|owner| seen.insert(**owner)).copied());
            }
            wait.stuck |= seen.contains(&holder(process));
        }
    }
}

/// Random steps of processes with several threads. Returns how many calls were refused over several partitions.
fn run(steps: &[[u8; 4]]) -> usize {
    let (mut world, mut refused) = (World::new(), 0);
    for (i, [who, kind, byte, part]) in steps.iter().enumerate() {
        world.now_ms += STEP_MS;
        let (process, part) = (usize::from(*who) % PROCESSES, usize::from(*part) % PARTS);
        let byte = u64::from(*byte) % BYTES;
        let mut end = None;
        let looks = world.waits[process].as_ref().map(|wait| wait.look.is_some());
        match (looks, kind % 128) {
            (None, 0..=99) => world.lock(process, part, byte),
            (None, _) => world.unlock(process, part),
            // A signal ends the call, and its client is cut off.
            (Some(_), 0) => world.waits[process] = None,
            // What other threads of the process do.
            (Some(_), 1) => world.unlock(process, part),
            (Some(_), 2) => _ = world.parts[part].set(&wanted(process, (byte, byte)), LockOp::Write, false),
            (Some(false), 3..=80) => end = world.ask(process),
            (Some(_), _) => end = world.look(process),
        }
        world.note_stuck();
        if let Some(by) = end {
            let wait = world.waits[process].take().expect("a call that waits was refused");
            assert!(wait.stuck, "step {i} of {steps:?}: process {process} would not have waited for ever ({by:?})");
            world.parts[wait.part].queue.leave(&wait.wanted);
            refused += usize::from(by == Refused::Over);
        }
    }
    refused
}

proptest! {
    // A failing case prints its steps, shrunk; replay: paste them into a call of `run`.
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]
    /// Checks: PROTOCOL 77; SEMANTICS deadlocks.
    #[test]
    fn no_call_is_refused_over_partitions_that_would_not_wait_for_ever(
        steps in prop::collection::vec(any::<[u8; 4]>(), 1..800),
    ) {
        run(&steps);
    }
}

#[test]
fn the_processes_of_the_random_test_do_meet_deadlocks_over_partitions() {
    let mut state = 1u64;
    let steps: Vec<[u8; 4]> = (0..40_000)
        .map(|_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            ((state >> 32) as u32).to_le_bytes()
        })
        .collect();
    assert!(run(&steps) > 10);
}

/// All calls ask and look in turn. Returns who was refused in so many rounds.
fn refused_in(world: &mut World, rounds: usize) -> Vec<usize> {
    let mut refused = Vec::new();
    for _ in 0..rounds {
        world.now_ms += 1_000;
        for process in 0..PROCESSES {
            let mut end = world.ask(process);
            while end.is_none() && world.waits[process].as_ref().is_some_and(|wait| wait.shown > 0) {
                end = world.look(process);
                if world.waits[process].as_ref().is_none_or(|wait| wait.look.is_none()) {
                    break;
                }
            }
            if end.is_some() {
                refused.push(process);
                let wait = world.waits[process].take().expect("it waits");
                world.parts[wait.part].queue.leave(&wait.wanted);
            }
        }
    }
    refused
}

/// Checks: SEMANTICS deadlocks.
#[test]
fn one_of_the_processes_in_a_cycle_over_partitions_is_refused() {
    for processes in 2..=PARTS {
        let mut world = World::new();
        for process in 0..processes {
            world.lock(process, process, 0);
        }
        for process in 0..processes {
            world.lock(process, (process + 1) % processes, 0);
        }
        let refused = refused_in(&mut world, 20);
        assert_eq!(refused.len(), 1, "{processes} processes: {refused:?}");
        // It gives up what it has, and the others go on one after the other.
        for n in 0..processes - 1 {
            let free = (refused[0] + processes - n) % processes;
            world.unlock(free, free);
            assert_eq!(refused_in(&mut world, 1), [0; 0]);
        }
        assert!(world.waits.iter().all(Option::is_none), "{processes} processes");
    }
}

/// Checks: SEMANTICS deadlocks.
#[test]
fn processes_that_wait_in_nearly_a_cycle_wait_on() {
    let mut world = World::new();
    for process in 0..PARTS {
        world.lock(process, process, 0);
    }
    for process in 1..PARTS {
        world.lock(process, process - 1, 0);
    }
    // The first one does not wait, and what it has elsewhere is in no call's way.
    world.lock(0, PARTS - 1, 1);
    assert_eq!(refused_in(&mut world, 30), [0; 0]);
    assert_eq!(world.waits.iter().flatten().count(), PARTS - 1);
}
