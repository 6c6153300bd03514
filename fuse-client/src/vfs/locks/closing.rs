//! Announces that the locks of an open file may be about to end (PROTOCOL 38).
//!
//! `flock` and `F_OFD_SETLK` locks end with RELEASE, for which `close` does not wait. It waits for FLUSH, which does
//! not say whether the descriptor is the last one. A false announcement delays others, and each child of a holder
//! closes a copy of its descriptor. Only [`GUESSES_MAX`] such closes are announced. In Kubernetes the client cannot
//! identify the holder, so every close counts toward that limit.

use super::{Locks, all_of, waits::query};
use crate::vfs::request::caller;
use fusefs_types::{
    Ino,
    lock::{LockAsk, LockOwner},
};
use std::time::Duration;

/// How long a close waits for the partition to learn of it.
const ANNOUNCE_MAX: Duration = Duration::from_secs(1);
/// Closes by other or unknown processes that are announced while an owner holds locks.
const GUESSES_MAX: u8 = 3;

/// How an owner took its last lock. All zero after a restart of the client.
#[derive(Default)]
pub(super) struct LockOrigin {
    handle: u64,
    process: u32,
    /// That process has closed a descriptor of the handle.
    has_closed: bool,
    guesses: u8,
}

impl LockOrigin {
    /// Whether this close may end the owner's locks, and is worth an announcement.
    fn may_end(&mut self, fh: u64, thread: u32) -> bool {
        if ![0, fh].contains(&self.handle) {
            return false;
        }
        match caller::belongs_to(thread, self.process) {
            Some(true) => {
                self.has_closed = true;
                true
            }
            Some(false) if !self.has_closed => false,
            _ => {
                self.guesses = self.guesses.saturating_add(1);
                self.guesses <= GUESSES_MAX
            }
        }
    }
}

impl Locks {
    /// A thread closes a descriptor of this handle. 1 round trip if locks may end with it, else none.
    pub(in crate::vfs) async fn announce_close(&self, ino: Ino, fh: u64, thread: u32) {
        let may_end = |key: &LockOwner| {
            let state = self.state.lock();
            state.owners.get(&(ino, *key)).is_some_and(|owner| owner.holds() && owner.origin.lock().may_end(fh, thread))
        };
        let owners = self.all_owners(ino).into_iter().filter(may_end);
        let calls: Vec<_> = owners.map(|owner| self.meta.read(query(&all_of(ino, owner), LockAsk::Closes))).collect();
        if !calls.is_empty() {
            // Without it the locks look held until their release arrives.
            let _ = tokio::time::timeout(ANNOUNCE_MAX, futures::future::join_all(calls)).await;
        }
    }

    /// A process got a lock for this owner through this handle.
    pub(super) fn note_origin(&self, ino: Ino, owner: LockOwner, handle: u64, process: u32) {
        if let Some(owner) = self.state.lock().owners.get(&(ino, owner)) {
            let mut origin = owner.origin.lock();
            if (origin.handle, origin.process) != (handle, process) {
                *origin = LockOrigin { handle, process, ..LockOrigin::default() };
            }
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Checks: SEMANTICS lock-release.
    #[test]
    fn the_children_of_a_holder_announce_few_closes() {
        let (process, other) = (std::process::id(), std::os::unix::process::parent_id());
        let announced = |origin: &mut LockOrigin, fh, thread| (0..100).filter(|_| origin.may_end(fh, thread)).count();
        let origin = &mut LockOrigin { handle: 7, process, ..LockOrigin::default() };
        assert_eq!(announced(origin, 7, other), 0, "the holder still has its descriptor");
        assert_eq!(announced(origin, 8, process), 0);
        assert_eq!(announced(origin, 7, process), 100);
        assert_eq!(announced(origin, 7, other), usize::from(GUESSES_MAX));
        assert_eq!(announced(&mut LockOrigin::default(), 7, 0), usize::from(GUESSES_MAX));
    }
}
