//! Locks whose open file may just have been closed (PROTOCOL 38).
//!
//! Linux tells a client of the last close of an open file only after `close` has returned. So the client announces each
//! close of a descriptor, and a call that such a lock would refuse first waits a moment for its release.

use super::Replica;
use fusefs_types::{
    Ino, SessionId,
    lock::{LockAsk, LockHolder},
    ops::{LockOp, Read, ReadReply, Write},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout_at};

/// How long after its announcement a release is expected.
const RELEASE_WITHIN: Duration = Duration::from_millis(500);
/// Announcements that a leader remembers; it ignores further ones.
const CLOSING_MAX: usize = 4096;

/// Until when the release of each owner's locks on an inode is expected.
#[derive(Default)]
pub(crate) struct ClosingLocks(Mutex<BTreeMap<(Ino, LockHolder), Instant>>);

impl ClosingLocks {
    /// A descriptor of this owner is being closed.
    pub(crate) fn note(&self, ino: Ino, holder: LockHolder) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        if all.len() >= CLOSING_MAX {
            all.retain(|_, until| now < *until);
        }
        if all.len() < CLOSING_MAX {
            all.insert((ino, holder), now + RELEASE_WITHIN);
        }
    }
}

impl Replica {
    /// Waits while the lock that this [`Read::GetLock`] finds is expected to go, at most [`RELEASE_WITHIN`].
    pub(crate) async fn await_closing(&self, session: SessionId, query: &Read) {
        let end = Instant::now() + RELEASE_WITHIN;
        while !self.closing_locks.0.lock().is_empty() {
            let released = self.shared.lock_waiters.released.notified();
            let found = self.group.read(|m| m.partition()?.read(session, query));
            let Ok(ReadReply::Lock { held: Some(held), .. }) = found else { return };
            let key = (query.route().ino, (held.session, held.owner));
            let until = self.closing_locks.0.lock().get(&key).map(|until| end.min(*until));
            let Some(until) = until.filter(|until| Instant::now() < *until) else { return };
            let _ = timeout_at(until, released).await; // the next round looks at the time
        }
    }

    /// The same before a mutation, if it is an attempt at a lock that does not wait.
    pub(crate) async fn await_closing_before(&self, session: SessionId, write: &Write) {
        let Write::SetLock(x) = write else { return };
        if x.op == LockOp::Unlock {
            return;
        }
        // Linux gives the number of a closed file to the next one.
        self.closing_locks.0.lock().remove(&(x.ino, (session, x.owner)));
        if !x.wait {
            let (write, ask) = (x.op == LockOp::Write, LockAsk::Once);
            let query = Read::GetLock { ino: x.ino, owner: x.owner, start: x.start, end: x.end, write, ask };
            self.await_closing(session, &query).await;
        }
    }
}
