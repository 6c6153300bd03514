//! Calls that wait for application locks, first come, first served: what a partition's leader remembers in its term
//! (`docs/design/metadata.md`). It is not replicated, and grants nothing: it says whose turn it is, and `apply`
//! decides. Pure: the tests of the client run the same code.
//!
//! - A call waits for the locks in its way, and for earlier calls whose locks exclude its own.
//! - When a lock goes, only calls that can have theirs now are notified. A place expires when its client stops asking.
//! - An earlier call keeps others back only for a while if one lock does not get out of its way: the owner of that lock
//!   may need a call that is kept back. For the same reason no owner waits behind a call that waits for its own lock.
//! - A call for a lock of a process is refused when it surely waits for itself ([`LockQueue::ask`]). Cycles over
//!   several partitions are found by clients, which query all leaders ([`LockQueue::waits_of`]).
//!   As in Linux, a process counts as waiting when one of its threads is.

use crate::Partition;
use fusefs_types::{
    FsError, FsResult, Ino, SessionId, limits,
    lock::{HeldLock, LockHolder, LockOp, LockOwner, LockSpace, WaitingCall},
    ops::Write,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A place expires when its client has not asked for this long. Clients ask every second.
pub const PLACE_MS: u64 = 3_000;
/// How long one lock may be in the way of a call before later calls pass that call.
pub const PATIENCE_MS: u64 = 10_000;
/// Calls that the search for a deadlock looks at.
const CYCLE_MAX: usize = 64;

/// The lock that a call waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedLock {
    /// Inode.
    pub ino: Ino,
    pub session: SessionId,
    /// Owner within the session.
    pub owner: LockOwner,
    /// First byte.
    pub start: u64,
    /// Last byte, inclusive.
    pub end: u64,
    /// Exclusive.
    pub write: bool,
}

impl WantedLock {
    /// What a mutation waits for. None: it does not wait for a lock.
    pub fn of(session: SessionId, write: &Write) -> Option<WantedLock> {
        let Write::SetLock(x) = write else { return None };
        let write = x.op == LockOp::Write;
        let wanted = WantedLock { ino: x.ino, session, owner: x.owner, start: x.start, end: x.end, write };
        (x.wait && x.op != LockOp::Unlock).then_some(wanted)
    }
    /// The reply to a call that is kept back needs a lock that is in the way: the wanted one stands for it.
    pub fn as_held(&self) -> HeldLock {
        let WantedLock { session, owner, start, end, write, .. } = *self;
        HeldLock { session, owner, start, end, write, pid: 0 }
    }
    fn excludes(&self, other: &WantedLock) -> bool {
        (self.session, self.owner) != (other.session, other.owner)
            && (self.write || other.write)
            && self.start <= other.end
            && self.end >= other.start
    }
    /// Locks that are held and that the call has to wait for.
    fn in_the_way(&self, p: &Partition) -> impl Iterator<Item = HeldLock> {
        p.all_in_the_way(self.ino, self.session, self.owner, (self.start, self.end), self.write)
    }
    /// Other sessions that hold such locks, or use the file as shared memory.
    pub fn blockers(&self, p: &Partition) -> Vec<SessionId> {
        let locks = self.in_the_way(p).chain(p.memory_holder(self.ino));
        locks.map(|held| held.session).filter(|holder| *holder != self.session).collect()
    }
    fn is_free(&self, p: &Partition) -> bool {
        self.in_the_way(p).next().is_none()
    }
}

/// For how long a call has surely waited. All numbers are from [`LockQueue::number`], which counts like a clock.
#[derive(Clone, Copy, Debug)]
struct Waited {
    /// Ticket of the first reply that it got here.
    first: u64,
    /// Newest ticket that its client has shown: the call still waited when the reply with it arrived. 0 = none.
    shown: u64,
    /// Newest ticket that it was given.
    ticket: u64,
}

/// A cycle of calls that wait for each other, as the leader saw it.
#[derive(Debug)]
struct Cycle {
    /// Numbers before and after the look.
    seen: (u64, u64),
    calls: Vec<u64>,
}

/// A call that waits.
#[derive(Debug)]
struct LockWaiter {
    wanted: WantedLock,
    /// When its client asked last.
    heard_ms: u64,
    /// It is its turn, and its client knows.
    told: bool,
    /// Owner of a lock in its way, and since when that owner has had one there.
    behind: Option<((SessionId, LockOwner), u64)>,
    /// Only of calls that can be refused with Deadlock.
    waited: Option<Waited>,
    cycle: Option<Cycle>,
}

impl LockWaiter {
    /// Notes whose lock is in its way, and since when.
    fn look(&mut self, p: &Partition, now_ms: u64) {
        let (wanted, behind) = (self.wanted, self.behind);
        let owners = || wanted.in_the_way(p).map(|lock| (lock.session, lock.owner));
        self.behind = match behind {
            Some((owner, since)) if owners().any(|other| other == owner) => Some((owner, since)),
            _ => owners().next().map(|owner| (owner, now_ms)),
        };
    }
    /// Whether it still keeps later calls back ([`PATIENCE_MS`]).
    fn keeps_back(&mut self, p: &Partition, now_ms: u64) -> bool {
        self.look(p, now_ms);
        self.behind.is_none_or(|(_, since_ms)| now_ms < since_ms.saturating_add(PATIENCE_MS))
    }
}

/// All calls that wait for locks of one partition.
#[derive(Debug, Default)]
pub struct LockQueue {
    term: u64,
    /// By number: lower ones came earlier.
    places: BTreeMap<u64, LockWaiter>,
    by_lock: BTreeSet<(Ino, LockSpace, u64)>,
    by_owner: BTreeSet<(SessionId, LockOwner, u64)>,
    /// Given last, to a place or as a ticket.
    number: u64,
}

impl LockQueue {
    /// Enters a term and returns the number that was given last. Places of earlier terms are dropped: their calls come
    /// again. Numbers of different terms differ, so a ticket of another leader means nothing here.
    pub fn enter(&mut self, term: u64) -> u64 {
        if self.term < term {
            *self = LockQueue { term, number: term << 32, ..LockQueue::default() };
        }
        self.number
    }

    /// Before an attempt: whether the call may try, as far as earlier ones are concerned. It takes a place if it has
    /// none.
    pub fn may_try(&mut self, p: &Partition, wanted: &WantedLock, now_ms: u64) -> bool {
        let (number, earlier) = self.place(p, wanted, now_ms);
        let kept_back = self.kept_back(p, &earlier, wanted, now_ms);
        if let Some(place) = self.places.get_mut(&number) {
            // If a held lock refuses the attempt, the call has to be notified of that lock's end.
            place.told = false;
        }
        !kept_back
    }

    /// A waiting call asks for its turn. Returns what it waits for (None = it should try), and the ticket for its next
    /// query.
    ///
    /// `ticket` is set for a call that may be refused because it waits for itself: what the client shows
    /// ([`fusefs_types::lock::LockAsk::Waits`]). `begun` = what [`LockQueue::enter`] returned before `p` was looked at.
    /// The first query that finds a cycle only notes it. A later one believes it when each call in the cycle has shown
    /// that it waited from before that look until after it. So there was a moment at which each of them waited for a
    /// lock that the next one had. Errors: Deadlock; then the call has no place any more.
    pub fn ask(
        &mut self,
        p: &Partition,
        wanted: &WantedLock,
        ticket: Option<u64>,
        (begun, now_ms): (u64, u64),
    ) -> FsResult<(Option<HeldLock>, u64)> {
        let (number, earlier) = self.place(p, wanted, now_ms);
        let held = wanted.in_the_way(p).next();
        let in_the_way = match held {
            None => self.kept_back(p, &earlier, wanted, now_ms).then(|| wanted.as_held()),
            held => held,
        };
        let next = self.number + 1;
        let Some(place) = self.places.get_mut(&number) else { return Ok((in_the_way, 0)) };
        place.told = in_the_way.is_none();
        let Some(shown) = ticket else {
            place.waited = None;
            return Ok((in_the_way, 0));
        };
        let before = place.waited.filter(|w| w.ticket == shown);
        place.waited = Some(match before {
            Some(w) => Waited { shown, ticket: next, ..w },
            None => Waited { first: next, shown: 0, ticket: next },
        });
        self.number = next;
        if self.deadlocked(p, number, (begun, now_ms)) {
            self.remove(number);
            return Err(FsError::Deadlock);
        }
        Ok((in_the_way, next))
    }

    /// The call has its lock, or does not want it any more.
    pub fn leave(&mut self, wanted: &WantedLock) {
        let calls = self.calls_of(wanted.session, wanted.owner);
        if let Some(number) = calls.into_iter().find(|n| self.places.get(n).is_some_and(|c| c.wanted == *wanted)) {
            self.remove(number);
        }
    }

    /// Calls on this inode whose turn has come and that were not told so yet. The caller tells them.
    pub fn turns(&mut self, p: &Partition, ino: Ino, now_ms: u64) -> Vec<WantedLock> {
        let mut turns = Vec::new();
        for space in [LockSpace::Posix, LockSpace::Flock] {
            let line = self.line(ino, space, now_ms);
            for (i, number) in line.iter().enumerate() {
                let Some(wanted) = self.places.get(number).filter(|c| !c.told).map(|c| c.wanted) else { continue };
                if wanted.is_free(p) && !self.kept_back(p, line.get(..i).unwrap_or_default(), &wanted, now_ms) {
                    turns.push(wanted);
                    if let Some(place) = self.places.get_mut(number) {
                        place.told = true;
                    }
                }
            }
        }
        turns
    }

    /// Whether calls wait for locks on the inode.
    pub fn waits_on(&self, ino: Ino) -> bool {
        self.by_lock.range((ino, LockSpace::Posix, 0)..=(ino, LockSpace::Flock, u64::MAX)).next().is_some()
    }

    /// Calls of these owners that can be refused with Deadlock, and the owners of the locks in their way: at most
    /// [`limits::LOCK_WAITS_MAX`] of both.
    pub fn waits_of(&self, p: &Partition, owners: &[LockHolder], now_ms: u64) -> Vec<WaitingCall> {
        let calls = owners.iter().flat_map(|(session, owner)| self.calls_of(*session, *owner));
        let calls = calls.filter(|number| self.lives(*number, now_ms)).filter_map(|number| {
            let LockWaiter { wanted, waited, .. } = self.places.get(&number)?;
            let Waited { first, shown, .. } = (*waited)?;
            // Locks come in the order of their owners.
            let mut behind: Vec<LockHolder> = Vec::new();
            for owner in wanted.in_the_way(p).map(|lock| (lock.session, lock.owner)) {
                if behind.len() < limits::LOCK_WAITS_MAX && behind.last() != Some(&owner) {
                    behind.push(owner);
                }
            }
            let waiter = (wanted.session, wanted.owner);
            let (partition, ino, given) = (p.id(), wanted.ino, self.number);
            Some(WaitingCall { partition, ino, waiter, first, shown, given, behind })
        });
        calls.take(limits::LOCK_WAITS_MAX).collect()
    }

    /// Calls that wait.
    pub fn len(&self, now_ms: u64) -> usize {
        self.places.values().filter(|place| place.heard_ms.saturating_add(PLACE_MS) > now_ms).count()
    }

    /// The call's place, and the calls before it. 0 = the line is full, and it comes after all of them.
    fn place(&mut self, p: &Partition, wanted: &WantedLock, now_ms: u64) -> (u64, Vec<u64>) {
        let mut line = self.line(wanted.ino, wanted.owner.space, now_ms);
        let known = line.iter().copied().find(|n| self.places.get(n).is_some_and(|c| c.wanted == *wanted));
        let number = match known {
            Some(number) => number,
            None if line.len() >= limits::LOCK_WAITERS_PER_INODE_MAX => return (0, line),
            None => self.insert(*wanted),
        };
        if let Some(place) = self.places.get_mut(&number) {
            place.heard_ms = now_ms;
            // Not only when a later call looks, which stops at the first one that keeps it back: the patience of all
            // would end one after the other.
            place.look(p, now_ms);
        }
        line.retain(|n| *n < number);
        (number, line)
    }

    fn insert(&mut self, wanted: WantedLock) -> u64 {
        if self.places.len() >= limits::LOCK_WAITERS_MAX {
            *self = LockQueue { term: self.term, number: self.number, ..LockQueue::default() };
        }
        self.number += 1;
        let place = LockWaiter { wanted, heard_ms: 0, told: false, behind: None, waited: None, cycle: None };
        self.places.insert(self.number, place);
        self.by_lock.insert((wanted.ino, wanted.owner.space, self.number));
        self.by_owner.insert((wanted.session, wanted.owner, self.number));
        self.number
    }

    fn remove(&mut self, number: u64) {
        if let Some(LockWaiter { wanted, .. }) = self.places.remove(&number) {
            self.by_lock.remove(&(wanted.ino, wanted.owner.space, number));
            self.by_owner.remove(&(wanted.session, wanted.owner, number));
        }
    }

    fn lives(&self, number: u64, now_ms: u64) -> bool {
        self.places.get(&number).is_some_and(|place| place.heard_ms.saturating_add(PLACE_MS) > now_ms)
    }

    /// Calls that wait for locks of one family on an inode, in order. Expired places are removed.
    fn line(&mut self, ino: Ino, space: LockSpace, now_ms: u64) -> Vec<u64> {
        let all: Vec<u64> = self.by_lock.range((ino, space, 0)..=(ino, space, u64::MAX)).map(|key| key.2).collect();
        let (line, lapsed): (Vec<u64>, Vec<u64>) = all.into_iter().partition(|n| self.lives(*n, now_ms));
        lapsed.into_iter().for_each(|n| self.remove(n));
        line
    }

    fn calls_of(&self, session: SessionId, owner: LockOwner) -> Vec<u64> {
        self.by_owner.range((session, owner, 0)..=(session, owner, u64::MAX)).map(|key| key.2).collect()
    }

    /// Whether one of these earlier calls comes before this one.
    fn kept_back(&mut self, p: &Partition, earlier: &[u64], wanted: &WantedLock, now_ms: u64) -> bool {
        if p.locks_of(wanted.ino, wanted.session, wanted.owner).next().is_some() {
            let own = |lock: HeldLock| (lock.session, lock.owner) == (wanted.session, wanted.owner);
            let mut waits = earlier.iter().filter_map(|n| self.places.get(n)).map(|c| c.wanted);
            // A flock that is being converted is given up by the attempt, not here.
            if wanted.owner.space == LockSpace::Flock || waits.any(|other| other.in_the_way(p).any(own)) {
                return false;
            }
        }
        earlier.iter().any(|n| {
            self.places.get_mut(n).is_some_and(|other| other.wanted.excludes(wanted) && other.keeps_back(p, now_ms))
        })
    }

    /// Whether the call surely waits for itself: see [`LockQueue::ask`].
    fn deadlocked(&mut self, p: &Partition, number: u64, (begun, now_ms): (u64, u64)) -> bool {
        let calls = self.cycle(p, number, now_ms);
        let waited: Vec<Waited> = calls.iter().filter_map(|n| self.places.get(n)?.waited).collect();
        let from = |look: u64| waited.iter().all(|w| w.first <= look);
        let Some(place) = self.places.get_mut(&number) else { return false };
        if let Some(cycle) = &place.cycle
            && cycle.calls == calls
            && from(cycle.seen.0)
        {
            return waited.iter().all(|w| w.shown >= cycle.seen.1);
        }
        let provable = !calls.is_empty() && from(begun);
        place.cycle = provable.then_some(Cycle { seen: (begun, self.number), calls });
        false
    }

    /// A cycle of calls with this one at its end: the owner of each has a lock that the next one waits for, and this
    /// one's owner has a lock that the first one waits for. Empty = there is none, or it is too large.
    fn cycle(&self, p: &Partition, number: u64, now_ms: u64) -> Vec<u64> {
        let Some(first) = self.places.get(&number).map(|c| c.wanted) else { return Vec::new() };
        // Each call that was reached, and the one that waits for its owner.
        let mut reached = BTreeMap::from([(number, number)]);
        let mut due = VecDeque::from([number]);
        while let Some(at) = due.pop_front() {
            let Some(wanted) = self.places.get(&at).map(|c| c.wanted) else { continue };
            for lock in wanted.in_the_way(p) {
                if (lock.session, lock.owner) == (first.session, first.owner) {
                    let before = |n: &u64| reached.get(n).copied().filter(|before| before != n);
                    return std::iter::successors(Some(at), before).collect();
                }
                for next in self.calls_of(lock.session, lock.owner) {
                    let waits = self.places.get(&next).is_some_and(|c| c.waited.is_some()) && self.lives(next, now_ms);
                    if waits && reached.len() < CYCLE_MAX && !reached.contains_key(&next) {
                        reached.insert(next, at);
                        due.push_back(next);
                    }
                }
            }
        }
        Vec::new()
    }
}
