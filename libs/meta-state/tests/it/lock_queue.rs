//! Whose turn it is to lock: by example, against a model with one cell per byte, and with processes that really wait.

use crate::util::*;
use fusefs_meta_state::{LockQueue, PATIENCE_MS, PLACE_MS, WantedLock};
use fusefs_types::{FsError, FsResult, Ino, lock::LOCK_END, ops::*};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn process(id: u64) -> LockOwner {
    LockOwner { space: LockSpace::Posix, id }
}

/// A partition with one file, and its leader's queue.
struct Line {
    r: Rig,
    f: Ino,
    queue: LockQueue,
    now: u64,
}

impl Line {
    fn new() -> Line {
        let mut r = Rig::new();
        let f = r.file(ROOT, "f");
        Line { r, f, queue: LockQueue::default(), now: 0 }
    }
    fn wanted(&self, id: u64, (start, end): (u64, u64), write: bool) -> WantedLock {
        WantedLock { ino: self.f, session: SESSION, owner: process(id), start, end, write }
    }
    fn set(&mut self, w: &WantedLock, op: LockOp, wait: bool) -> bool {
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
        matches!(self.r.write(Write::SetLock(x)), Ok(WriteReply::Locked { .. }))
    }
    /// A waiting attempt, as a leader serves it. None: an earlier call comes first.
    fn attempt(&mut self, w: &WantedLock) -> Option<bool> {
        if !self.queue.may_try(&self.r.p, w, self.now) {
            return None;
        }
        let granted = self.set(w, if w.write { LockOp::Write } else { LockOp::Read }, true);
        if granted {
            self.queue.leave(w);
        }
        Some(granted)
    }
    fn unlock(&mut self, id: u64) {
        self.set(&self.wanted(id, (0, LOCK_END), false), LockOp::Unlock, false);
    }
    /// Owners whose turn has come.
    fn turns(&mut self) -> Vec<u64> {
        self.queue.turns(&self.r.p, self.f, self.now).iter().map(|w| w.owner.id).collect()
    }
    fn ask(&mut self, w: &WantedLock, ticket: Option<u64>) -> FsResult<(bool, u64)> {
        let look = (self.queue.enter(0), self.now);
        self.queue.ask(&self.r.p, w, ticket, look).map(|(held, ticket)| (held.is_none(), ticket))
    }
    fn held(&self) -> Vec<HeldLock> {
        match self.r.read(Read::ListLocks { ino: self.f }) {
            Ok(ReadReply::Locks(all)) => all,
            other => panic!("{other:?}"),
        }
    }
}

/// Checks: SEMANTICS lock-order.
#[test]
fn waiters_are_served_in_order_and_readers_together() {
    let mut l = Line::new();
    let whole = |l: &Line, id, write| l.wanted(id, (0, LOCK_END), write);
    assert_eq!(l.attempt(&whole(&l, 1, true)), Some(true));
    for (id, write) in [(2, false), (3, false), (4, true), (5, false), (6, true)] {
        assert_ne!(l.attempt(&whole(&l, id, write)), Some(true));
    }
    assert_eq!(l.turns(), [0; 0]);
    l.unlock(1);
    assert_eq!((l.turns(), l.turns()), (vec![2, 3], vec![]), "a writer is between them and the third reader");
    for id in [2, 3] {
        assert_eq!(l.attempt(&whole(&l, id, false)), Some(true));
    }
    assert_eq!(l.attempt(&whole(&l, 7, false)), None, "a reader that comes later does not starve the writer");
    l.unlock(2);
    assert_eq!(l.turns(), [0; 0]);
    l.unlock(3);
    assert_eq!(l.turns(), [4]);
    assert!(l.set(&whole(&l, 8, true), LockOp::Write, false), "a call that does not wait takes what is free");
    assert_eq!(l.attempt(&whole(&l, 4, true)), Some(false));
    l.unlock(8);
    assert_eq!(l.turns(), [4], "it has kept its place");
    l.queue.leave(&whole(&l, 4, true));
    assert_eq!(l.turns(), [5], "it gave up");
}

#[test]
fn ranges_that_do_not_meet_do_not_wait_for_each_other() {
    let mut l = Line::new();
    let (a, b) = (l.wanted(1, (0, 9), true), l.wanted(2, (5, 14), true));
    assert_eq!(l.attempt(&a), Some(true));
    assert_eq!(l.attempt(&b), Some(false));
    assert_eq!(l.attempt(&l.wanted(3, (15, 20), true)), Some(true));
    assert_eq!(l.attempt(&l.wanted(4, (12, 13), true)), None);
    // Whom others wait for does not wait for them.
    assert_eq!(l.attempt(&l.wanted(1, (10, 14), true)), Some(true));
}

#[test]
fn a_place_lapses_when_its_client_asks_no_more() {
    let mut l = Line::new();
    let all: Vec<WantedLock> = (1..=3).map(|id| l.wanted(id, (0, 0), true)).collect();
    assert_eq!([0, 1, 2].map(|i| l.attempt(&all[i])), [Some(true), Some(false), None]);
    l.unlock(1);
    assert_eq!(l.turns(), [2]);
    l.now = PLACE_MS - 1;
    assert_eq!(l.ask(&all[2], None), Ok((false, 0)));
    assert_eq!(l.queue.len(l.now), 2);
    l.now += 1;
    assert_eq!((l.queue.len(l.now), l.turns()), (1, vec![3]));
    // A new leader knows nothing of the calls before they come again.
    assert_eq!(l.attempt(&all[1]), None);
    l.queue.enter(1);
    assert_eq!(l.attempt(&all[1]), Some(true));
}

/// A job has a shared lock, and waits for a part of itself that takes the same lock.
/// Checks: SEMANTICS lock-order.
#[test]
fn a_writer_steps_aside_when_one_lock_does_not_go() {
    let mut l = Line::new();
    let whole = |l: &Line, id, write| l.wanted(id, (0, LOCK_END), write);
    let (writers, part) = ([2, 6].map(|id| whole(&l, id, true)), whole(&l, 3, false));
    assert_eq!(l.attempt(&whole(&l, 1, false)), Some(true));
    assert_eq!((writers.map(|w| l.attempt(&w)), l.attempt(&part)), ([Some(false), None], None));
    while l.now < PATIENCE_MS - 1_000 {
        l.now += 1_000;
        assert_eq!((writers.map(|w| l.ask(&w, None)), l.ask(&part, None)), ([Ok((false, 0)); 2], Ok((false, 0))));
    }
    l.now += 1_000;
    assert_eq!(writers.map(|w| l.ask(&w, None)), [Ok((false, 0)); 2]);
    assert_eq!(l.ask(&part, None), Ok((true, 0)), "all writers step aside at once");
    assert_eq!(l.attempt(&part), Some(true));
    assert_eq!(l.attempt(&whole(&l, 4, false)), Some(true), "and does not hold up the next part");
    l.unlock(1);
    assert_eq!(l.attempt(&whole(&l, 5, false)), None, "another lock is in its way now: it has patience again");
}

/// Checks: SEMANTICS deadlocks.
#[test]
fn a_cycle_of_processes_ends_for_one_of_them() {
    let mut l = Line::new();
    const N: u64 = 3;
    for id in 0..N {
        assert_eq!(l.attempt(&l.wanted(id, (id, id), true)), Some(true));
    }
    let mut calls: Vec<(WantedLock, u64)> =
        (0..N).map(|id| (l.wanted(id, ((id + 1) % N, (id + 1) % N), true), 0)).collect();
    let mut refused = Vec::new();
    for _ in 0..20 {
        for (wanted, ticket) in &mut calls {
            match l.ask(wanted, Some(*ticket)) {
                Ok((false, next)) => *ticket = next,
                Err(FsError::Deadlock) => refused.push(wanted.owner.id),
                other => panic!("{other:?}"),
            }
        }
        calls.retain(|(wanted, _)| !refused.contains(&wanted.owner.id));
    }
    assert_eq!(refused.len(), 1);
    // Locks of open files: their calls have no tickets, and wait for ever.
    let mut l = Line::new();
    for id in 0..2 {
        assert_eq!(l.attempt(&l.wanted(id, (id, id), true)), Some(true));
    }
    for _ in 0..20 {
        assert_eq!([0, 1].map(|id| l.ask(&l.wanted(id, (1 - id, 1 - id), true), None)), [Ok((false, 0)); 2]);
    }
}

/// What clients query to find cycles over several partitions.
#[test]
fn the_leader_tells_for_whom_an_owner_waits() {
    let mut l = Line::new();
    for id in [1, 2] {
        assert_eq!(l.attempt(&l.wanted(id, (id, id), true)), Some(true));
    }
    let (of_process, of_file) = (l.wanted(3, (0, 9), true), l.wanted(4, (1, 1), true));
    assert_eq!(l.ask(&of_file, None), Ok((false, 0)), "it waits for a lock of an open file: others may free it");
    let Ok((false, first)) = l.ask(&of_process, Some(0)) else { panic!("nothing is in the way") };
    let Ok((false, second)) = l.ask(&of_process, Some(first)) else { panic!("nothing is in the way") };
    let who = |id| (SESSION, process(id));
    let owners: Vec<LockHolder> = (1..=4).map(who).collect();
    let known = l.queue.waits_of(&l.r.p, &owners, l.now);
    let [call] = &known[..] else { panic!("{known:?}") };
    assert_eq!((call.waiter, &call.behind), (who(3), &vec![who(1), who(2)]));
    assert_eq!((call.first, call.shown, call.given, call.ino), (first, first, second, l.f));
    l.now += PLACE_MS;
    assert!(l.queue.waits_of(&l.r.p, &owners, l.now).is_empty());
    // Without the leader's queue the reply is empty.
    assert_eq!(l.r.read(Read::LockWaits { owners }), Ok(ReadReply::LockWaits(Vec::new())));
}

const BYTES: u64 = 6;
const OWNERS: u64 = 5;
/// So that no run is as long as the patience of a call.
const STEP_MS: u64 = 100;
const STEPS: usize = 90;

/// A call in the model: what it wants, when it asked last, whether it was told.
struct Waiting(WantedLock, u64, bool);

fn excludes(a: &WantedLock, b: &WantedLock) -> bool {
    a.owner != b.owner && (a.write || b.write) && (a.start..=a.end).any(|at| (b.start..=b.end).contains(&at))
}

/// Whether an earlier call comes first.
fn kept_back(held: &[HeldLock], line: &[Waiting], w: &WantedLock) -> bool {
    let as_wanted =
        |l: &HeldLock| WantedLock { owner: l.owner, start: l.start, end: l.end.min(BYTES), write: l.write, ..*w };
    let earlier: Vec<&WantedLock> = line.iter().map(|c| &c.0).take_while(|other| *other != w).collect();
    let awaited =
        held.iter().filter(|l| l.owner == w.owner).any(|l| earlier.iter().any(|e| excludes(e, &as_wanted(l))));
    !awaited && earlier.iter().any(|e| excludes(e, w))
}

fn is_free(held: &[HeldLock], w: &WantedLock) -> bool {
    held.iter().all(|l| l.owner == w.owner || !(w.write || l.write) || l.start > w.end || l.end < w.start)
}

fn run(steps: &[[u8; 5]]) {
    let mut l = Line::new();
    let mut line: Vec<Waiting> = Vec::new();
    for (i, [who, kind, a, b, ms]) in steps.iter().enumerate() {
        let what = || format!("step {i} of {steps:?}");
        l.now += u64::from(*ms) % STEP_MS;
        line.retain(|c| c.1 + PLACE_MS > l.now);
        let (a, b) = (u64::from(*a) % BYTES, u64::from(*b) % BYTES);
        let mut w = l.wanted(u64::from(*who) % OWNERS, (a.min(b), a.max(b)), kind % 2 == 0);
        match kind % 8 {
            0..=3 => {
                let at = line.iter().position(|c| c.0 == w).unwrap_or_else(|| {
                    line.push(Waiting(w, 0, false));
                    line.len() - 1
                });
                (line[at].1, line[at].2) = (l.now, false);
                let held = l.held();
                let want = (!kept_back(&held, &line, &w)).then(|| is_free(&held, &w));
                assert_eq!(l.attempt(&w), want, "{}", what());
                if want == Some(true) {
                    line.remove(at);
                }
            }
            4 => l.unlock(w.owner.id),
            5 => _ = l.set(&w, LockOp::Read, false),
            _ if line.is_empty() => {}
            6 => {
                let at = usize::from(*who) % line.len();
                w = line[at].0;
                let held = l.held();
                let turn = is_free(&held, &w) && !kept_back(&held, &line, &w);
                (line[at].1, line[at].2) = (l.now, turn);
                assert_eq!(l.ask(&w, None), Ok((turn, 0)), "{}", what());
            }
            _ => {
                let gone = line.remove(usize::from(*who) % line.len());
                l.queue.leave(&gone.0);
            }
        }
        let held = l.held();
        let due: Vec<usize> = (0..line.len())
            .filter(|at| !line[*at].2 && is_free(&held, &line[*at].0) && !kept_back(&held, &line, &line[*at].0))
            .collect();
        let told = l.queue.turns(&l.r.p, l.f, l.now);
        assert_eq!(told, due.iter().map(|at| line[*at].0).collect::<Vec<_>>(), "{}", what());
        due.iter().for_each(|at| line[*at].2 = true);
        assert_eq!(l.queue.len(l.now), line.len(), "{}", what());
    }
}

/// A process that locks bytes and waits for one at a time.
#[derive(Clone, Default)]
struct Process {
    waits: Option<WantedLock>,
    /// From the last reply; each query shows it.
    ticket: u64,
    /// Number of the query that has no reply yet.
    asked: Option<usize>,
    /// Since it waits, there was a moment at which it would have waited for ever.
    stuck: bool,
}

/// Processes that would wait for ever: each waits for a lock of one of them.
fn stuck(held: &[HeldLock], all: &[Process]) -> BTreeSet<u64> {
    let waits_for: BTreeMap<u64, BTreeSet<u64>> = (0..)
        .zip(all)
        .filter_map(|(id, p)| Some((id, p.waits?)))
        .map(|(id, w)| {
            let meets = |l: &&HeldLock| l.owner.id != id && l.start <= w.end && l.end >= w.start;
            (id, held.iter().filter(meets).map(|l| l.owner.id).collect())
        })
        .collect();
    let reaches_itself = |id: &u64| {
        let mut seen = waits_for[id].clone();
        loop {
            let next: BTreeSet<u64> = seen.iter().filter_map(|n| waits_for.get(n)).flatten().copied().collect();
            let before = seen.len();
            seen.extend(next);
            if seen.len() == before {
                return seen.contains(id);
            }
        }
    };
    waits_for.keys().copied().filter(reaches_itself).collect()
}

/// Queries that are in flight at a time; older ones are lost.
const ON_THE_WAY: usize = 3;

/// Queries may arrive late and twice, and calls end without notice. Returns how many calls were refused.
fn run_processes(steps: &[[u8; 4]]) -> usize {
    let mut l = Line::new();
    let mut all = vec![Process::default(); 4];
    let mut on_the_way: Vec<(usize, WantedLock, u64, usize)> = Vec::new();
    let mut refused = 0;
    for (i, [who, kind, byte, late]) in steps.iter().enumerate() {
        let (who, byte) = (usize::from(*who) % all.len(), u64::from(*byte) % 4);
        let wanted = l.wanted(who as u64, (byte, byte), true);
        match (all[who].waits, kind % 8) {
            (None, 0..=5) => {
                if l.attempt(&wanted) != Some(true) {
                    all[who] = Process { waits: Some(wanted), ..Process::default() };
                }
            }
            (None, _) => l.unlock(who as u64),
            (Some(_), _) if kind % 32 == 0 => all[who] = Process::default(),
            (Some(w), _) => {
                let number = *all[who].asked.get_or_insert(i);
                on_the_way.push((who, w, all[who].ticket, number));
                if on_the_way.len() > ON_THE_WAY {
                    on_the_way.remove(0);
                }
            }
        }
        for id in stuck(&l.held(), &all) {
            all[id as usize].stuck = true;
        }
        if on_the_way.is_empty() || late % 4 == 0 {
            continue;
        }
        let at = usize::from(*late) % on_the_way.len();
        let (who, w, ticket, number) = if late % 32 == 1 { on_the_way[at] } else { on_the_way.remove(at) };
        let reply = l.ask(&w, Some(ticket));
        if all[who].asked != Some(number) {
            continue; // the call has ended, or has received the reply to another copy
        }
        all[who].asked = None;
        match reply {
            Ok((true, _)) if l.attempt(&w) == Some(true) => all[who] = Process::default(),
            Ok((_, next)) => all[who].ticket = next,
            Err(e) => {
                assert_eq!(e, FsError::Deadlock);
                assert!(all[who].stuck, "step {i} of {steps:?}: process {who} would not have waited for ever");
                all[who] = Process::default();
                refused += 1;
            }
        }
    }
    refused
}

proptest! {
    // A failing case prints its steps, shrunk; replay: paste them into a call of `run` or `run_processes`.
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn turns_are_those_of_a_line_of_people(steps in prop::collection::vec(any::<[u8; 5]>(), 1..STEPS)) {
        run(&steps);
    }
    /// Checks: PROTOCOL 77; SEMANTICS deadlocks.
    #[test]
    fn no_call_is_refused_that_would_not_wait_for_ever(steps in prop::collection::vec(any::<[u8; 4]>(), 1..400)) {
        run_processes(&steps);
    }
}

#[test]
fn the_processes_of_the_random_test_do_meet_deadlocks() {
    let mut state = 1u64;
    let steps: Vec<[u8; 4]> = (0..20_000)
        .map(|_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            ((state >> 32) as u32).to_le_bytes()
        })
        .collect();
    assert!(run_processes(&steps) > 10);
}
