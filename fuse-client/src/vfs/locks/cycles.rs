//! Calls in several partitions that wait for each other's locks (`docs/design/metadata.md`). No leader sees such a
//! cycle as a whole, so the clients of the calls look for it. The module is pure: the caller queries the partitions,
//! and this code judges the replies.
//!
//! The replies to one look are of different moments, and may show a cycle that never existed. So a call is refused only
//! after several consecutive looks have found the same calls:
//! - From the first look on, all of them wait, and their owners give up no lock. (A client begins with new tickets when
//!   one of its owners does.)
//! - The second look sees the locks for which they wait. So at its end the cycle is closed, if all still wait then.
//! - The third look notes which tickets are given, and later ones prove that they still waited.

use fusefs_types::{
    Ino, PartitionId,
    lock::{LockHolder, WaitingCall},
};
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};
use tokio::time::Instant;

/// A call has waited for so long before its client looks for the first time. Most get their lock before.
const FIRST_LOOK: Duration = Duration::from_secs(2);
/// Shortest and longest pause after a look that has found no cycle for this call to end. Otherwise the client looks
/// with each query for the call's turn.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];

/// Partition of a call, and its first ticket there.
type CallName = (PartitionId, u64);

/// A call that looks.
#[derive(Clone, Copy, Debug)]
pub struct LookingCall {
    /// Inode of the lock.
    pub ino: Ino,
    /// Who waits for it.
    pub waiter: LockHolder,
    /// The ticket that it has shown last, in its last query before the look.
    pub shown: u64,
}

/// What the client of a waiting call knows of its cycle.
#[derive(Debug)]
pub struct CycleSearch {
    /// The cycle that the last look has found. Empty: there is none, or its leader sees it as a whole.
    cycle: Vec<CallName>,
    /// Looks that have found it, one behind the other.
    looks: u32,
    /// Newest tickets of the leaders at the third of these looks.
    given: Vec<u64>,
    due: Instant,
    pause: Duration,
}

impl CycleSearch {
    /// For a call that begins to wait.
    pub fn new(now: Instant) -> CycleSearch {
        CycleSearch { cycle: Vec::new(), looks: 0, given: Vec::new(), due: now + FIRST_LOOK, pause: PAUSES[0] }
    }

    /// Whether it is time for a look.
    pub fn is_due(&self, now: Instant) -> bool {
        self.due <= now
    }

    /// Judges a look. `calls`: what the partitions report about the waiter, and about all for whom it waits, directly
    /// or not. True: the call surely waits for itself, and is the one of its cycle that is refused.
    pub fn look(&mut self, now: Instant, own: LookingCall, calls: &[WaitingCall]) -> bool {
        let cycle = cycle(own, calls);
        let names: Vec<CallName> = cycle.iter().map(|call| name(call)).collect();
        // All who look find the same one.
        let refused = cycle.iter().max_by_key(|call| (call.waiter, name(call))).map(|call| name(call));
        let is_mine = refused.is_some() && refused == names.first().copied();
        if !is_mine {
            self.due = now + self.pause;
            self.pause = (self.pause * 2).min(PAUSES[1]);
        }
        if names != self.cycle {
            (self.cycle, self.looks) = (names, 0);
        }
        self.looks = self.looks.saturating_add(1);
        if self.looks <= 3 {
            self.given = cycle.iter().map(|call| call.given).collect();
            return false;
        }
        is_mine && cycle.iter().zip(&self.given).all(|(call, given)| call.shown > *given)
    }
}

fn name(call: &WaitingCall) -> CallName {
    (call.partition, call.first)
}

/// A shortest cycle through several partitions, from this call on: its owner has a lock for which the last one waits.
/// Empty: there is none, or a shorter one in a single partition, whose leader ends that.
fn cycle(own: LookingCall, calls: &[WaitingCall]) -> Vec<&WaitingCall> {
    let is_own = |call: &WaitingCall| (call.ino, call.waiter, call.shown) == (own.ino, own.waiter, own.shown);
    let Some(first) = calls.iter().position(is_own) else { return Vec::new() };
    // Each call that was reached, and the one that waits for its owner.
    let mut reached = BTreeMap::from([(first, first)]);
    let mut due = VecDeque::from([first]);
    while let Some((at, call)) = due.pop_front().and_then(|at| Some((at, calls.get(at)?))) {
        if call.behind.contains(&own.waiter) {
            let before = |n: &usize| reached.get(n).copied().filter(|before| before != n);
            let numbers = std::iter::successors(Some(at), before);
            let mut cycle: Vec<&WaitingCall> = numbers.filter_map(|n| calls.get(n)).collect();
            cycle.reverse();
            let is_wide = cycle.iter().any(|other| other.partition != call.partition);
            return if is_wide { cycle } else { Vec::new() };
        }
        for (next, other) in calls.iter().enumerate() {
            if call.behind.contains(&other.waiter) && !reached.contains_key(&next) {
                reached.insert(next, at);
                due.push_back(next);
            }
        }
    }
    Vec::new()
}
