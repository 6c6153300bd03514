//! The queue of calls that wait for application locks ([`LockQueue`]) beside the state that it looks at: memory of one
//! replica, filled while it leads. Calls that a leader forgets, or that it does not reach, ask by themselves after at
//! most a second.

use super::Replica;
use fusefs_meta_state::{LockQueue, Partition, WantedLock};
use fusefs_types::{
    FsError, Ino, SessionId,
    cluster::eviction::BLOCKERS_MAX,
    ops::{LockOp, Refusal, Write, WriteReply},
};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::sync::Notify;

#[derive(Default)]
struct Waiting {
    queue: LockQueue,
    /// Inodes on which it may be the turn of other calls now.
    changed: BTreeSet<Ino>,
    /// Sessions whose locks were in the way of others since the last report to the masters.
    blockers: BTreeSet<SessionId>,
}

/// Calls that wait for locks of one partition.
#[derive(Default)]
pub(crate) struct LockWaiters {
    waiting: Mutex<Waiting>,
    /// There are inodes to look at.
    pub(crate) wake: Notify,
    /// Locks have gone, on whatever inode.
    pub(super) released: Notify,
}

impl LockWaiters {
    /// Locks on these inodes went, or calls that waited for one.
    pub(crate) fn unlocked(&self, inos: &[Ino]) {
        self.released.notify_waiters();
        let mut s = self.waiting.lock();
        let Waiting { queue, changed, .. } = &mut *s;
        changed.extend(inos.iter().filter(|ino| queue.waits_on(**ino)));
        if !changed.is_empty() {
            self.wake.notify_one();
        }
    }
    /// Takes the inodes to look at; the caller tells the calls whose turn it is.
    pub(crate) fn take(&self) -> BTreeSet<Ino> {
        std::mem::take(&mut self.waiting.lock().changed)
    }
    /// The call has given up: it may be the turn of those behind it.
    pub(crate) fn leave(&self, wanted: &WantedLock) {
        self.waiting.lock().queue.leave(wanted);
        self.unlocked(&[wanted.ino]);
    }
}

impl Replica {
    /// Looks at the queue and at the state, as their leader: the closure also gets what [`LockQueue::ask`] calls
    /// `begun`, and the time in ms. Always the state first, then the queue: commands are applied in this order.
    pub(crate) fn lock_queue<T>(
        &self,
        look: impl FnOnce(&mut LockQueue, &Partition, (u64, u64)) -> T,
    ) -> Result<T, Refusal> {
        let (term, waiting) = (self.lead()?, &self.shared.lock_waiters.waiting);
        let begun = waiting.lock().queue.enter(term);
        self.group.read(|m| {
            let partition = m.partition()?;
            let mut s = waiting.lock();
            s.queue.enter(term);
            Ok(look(&mut s.queue, partition, (begun, self.boot_ms())))
        })
    }

    /// An attempt has ended: only a call that is still refused keeps its place.
    pub(crate) fn lock_tried(&self, wanted: &WantedLock, result: &Result<WriteReply, Refusal>) {
        let waiters = &self.shared.lock_waiters;
        match result {
            Ok(WriteReply::LockBlocked(_)) => {}
            Ok(_) => waiters.waiting.lock().queue.leave(wanted),
            // The client sends it again.
            Err(refusal) if refusal.error.is_retryable() || refusal.error == FsError::FingerprintMismatch => {}
            Err(_) => waiters.leave(wanted),
        }
    }

    /// To be called before a mutation is proposed: the next grant must know of a release.
    pub(crate) fn note_release(&self, session: SessionId, write: &Write) {
        // A shared lock may be a downgrade.
        if let Write::SetLock(x) = write
            && x.op != LockOp::Write
        {
            let mut releases = self.lock_releases.lock();
            releases.note(x.ino, session, self.boot_ms());
        }
    }

    /// For how long no other session has given up a lock on the inode; 0 if this replica does not lead any more.
    pub(crate) fn locks_quiet_ms(&self, session: SessionId, ino: Ino) -> u32 {
        if self.leads() { self.lock_releases.lock().quiet_ms(ino, session, self.boot_ms()) } else { 0 }
    }

    /// A call has not got this lock.
    pub(crate) fn note_refused(&self, wanted: &WantedLock) {
        let holders = self.group.read(|m| m.partition().map(|p| wanted.blockers(p))).unwrap_or_default();
        self.note_blockers(holders);
    }

    /// These sessions are in the way of another one, as the holders of a lock are.
    pub(crate) fn note_blockers(&self, holders: impl IntoIterator<Item = SessionId>) {
        let mut s = self.shared.lock_waiters.waiting.lock();
        if s.blockers.len() < BLOCKERS_MAX {
            s.blockers.extend(holders);
        }
    }

    /// Sessions whose locks were in the way of others since the last call.
    pub(crate) fn take_lock_blockers(&self) -> BTreeSet<SessionId> {
        std::mem::take(&mut self.shared.lock_waiters.waiting.lock().blockers)
    }

    /// Calls that wait for locks.
    pub(crate) fn lock_waiters(&self) -> usize {
        self.shared.lock_waiters.waiting.lock().queue.len(self.boot_ms())
    }

    pub(crate) fn boot_ms(&self) -> u64 {
        self.clock.boot_ns() / 1_000_000
    }
}
