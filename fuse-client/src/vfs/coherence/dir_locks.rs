//! Keeps the kernel's directory locks free while a lookup moves the dentry of a directory that another mount has moved.
//!
//! Linux only tries the old parent's lock and the rename lock, and gives ESTALE if a call that changes names holds one.
//! Such a call invalidates its directory's attributes, so the next one sends a GETATTR before it locks. That request is
//! held back until the dentry has moved. This fails if several threads queue for the lock: they send theirs
//! while they hold it.

use super::Coherence;
use crate::vfs::{left, ns};
use fusefs_types::Ino;
use std::time::Duration;
use tokio::time::timeout;

/// How long a thread that changes names may take to send its next request, or the caller of the lookup to wake up.
const STEP: Duration = Duration::from_millis(250);
/// The former for thread 0, whose last change may have been the caller's own.
const HIDDEN_STEP: Duration = Duration::from_millis(25);
/// The longest wait of a lookup.
const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct DirLockUse {
    /// Changes of names that have no reply yet.
    changes: usize,
    /// The thread of the last one, and when that began or ended.
    last: Option<(u32, u64)>,
    /// That thread's next GETATTR is being held back.
    is_held: bool,
    /// The directories for which they are.
    moving: Vec<Ino>,
}

/// See [`Coherence::locking_directories`].
pub(crate) struct LockedChange<'a>(&'a Coherence, u32);

impl Drop for LockedChange<'_> {
    fn drop(&mut self) {
        let last = Some((self.1, self.0.cache.now()));
        self.0.dir_locks.send_modify(|locks| (locks.changes, locks.last) = (locks.changes - 1, last));
    }
}

impl Coherence {
    /// A thread holds directory locks for a change of names until the result is dropped.
    pub(crate) fn locking_directories(&self, thread: u32) -> LockedChange<'_> {
        let last = Some((thread, self.cache.now()));
        self.dir_locks
            .send_modify(|locks| (locks.changes, locks.last, locks.is_held) = (locks.changes + 1, last, false));
        LockedChange(self, thread)
    }

    /// A request has come for this directory, so its dentry has moved if it had to.
    pub(crate) fn reached(&self, dir: Ino) {
        if self.dir_locks.borrow().moving.contains(&dir) {
            self.dir_locks.send_modify(|locks| locks.moving.retain(|moving| *moving != dir));
        }
    }

    /// Holds back the GETATTR of a directory.
    pub(crate) async fn await_moves(&self, thread: u32, dir: Ino) {
        self.reached(dir);
        if !self.dir_locks.borrow().moving.is_empty() {
            self.dir_locks.send_modify(|locks| locks.is_held |= locks.last.is_some_and(|last| last.0 == thread));
            let mut locks = self.dir_locks.subscribe();
            let _ = timeout(WAIT_MAX + STEP, locks.wait_for(|locks| locks.moving.is_empty())).await; // more may follow
        }
    }

    /// Returns when the kernel can probably move the dentry of a directory for this thread.
    pub(super) async fn free_directory_locks(&self, thread: u32, dir: Ino) {
        let (clock, locks, step) =
            (self.cache.clock.clone(), self.dir_locks.clone(), if thread == 0 { HIDDEN_STEP } else { STEP });
        let wait = move |locks: &DirLockUse| match locks.last {
            _ if locks.changes > 0 => WAIT_MAX,
            Some((last, at)) if !locks.is_held && (last != thread || thread == 0) => {
                left(at + ns(step), clock.boot_ns())
            }
            _ => Duration::ZERO,
        };
        locks.send_modify(|locks| locks.is_held &= !locks.moving.is_empty());
        if wait(&locks.borrow()).is_zero() {
            return;
        }
        locks.send_modify(|locks| locks.moving.push(dir));
        let (free, is_free) = tokio::sync::oneshot::channel();
        self.channel.runtime.spawn(async move {
            let mut seen = locks.subscribe();
            let quiet = async {
                loop {
                    let rest = wait(&seen.borrow_and_update());
                    if timeout(rest, seen.changed()).await.is_err() {
                        return;
                    }
                }
            };
            let _ = free.send(timeout(WAIT_MAX, quiet).await); // the lookup may have been interrupted
            let _ = timeout(step, seen.wait_for(|locks| !locks.moving.contains(&dir))).await; // none follows a stat
            locks.send_modify(|locks| locks.moving.retain(|moving| *moving != dir));
        });
        let _ = is_free.await; // it replies in any case
    }
}
