//! Announces that the locks of an open file may be about to end (PROTOCOL 38).
//!
//! `flock` and `F_OFD_SETLK` locks end with RELEASE, for which `close` does not wait. It waits for FLUSH, which does not
//! say whether the descriptor is the last one.

use super::{Locks, all_of, question};
use fusefs_types::{
    Ino,
    lock::{LockAsk, LockOwner},
};
use std::{sync::atomic::Ordering, time::Duration};

/// How long a close waits for the partition to hear of it.
const ANNOUNCE_MAX: Duration = Duration::from_secs(1);

impl Locks {
    /// A descriptor of this handle is being closed. 1 round trip if locks are held through it, else none.
    pub(in crate::vfs) async fn announce_close(&self, ino: Ino, fh: u64) {
        let is_held_through = |key: &LockOwner| {
            let state = self.state.lock();
            let owner = state.owners.get(&(ino, *key));
            owner.is_some_and(|owner| owner.holds() && [0, fh].contains(&owner.handle.load(Ordering::Acquire)))
        };
        let owners = self.all_owners(ino).into_iter().filter(is_held_through);
        let calls: Vec<_> =
            owners.map(|owner| self.meta.read(question(&all_of(ino, owner), LockAsk::Closes))).collect();
        if !calls.is_empty() {
            // Without it the locks look held until their release arrives.
            let _ = tokio::time::timeout(ANNOUNCE_MAX, futures::future::join_all(calls)).await;
        }
    }

    /// The owner was granted a lock through this handle.
    pub(super) fn note_handle(&self, ino: Ino, owner: LockOwner, fh: u64) {
        if let Some(owner) = self.state.lock().owners.get(&(ino, owner)) {
            owner.handle.store(fh, Ordering::Release);
        }
    }
}
