//! Renames by a cached name that another mount had given to another inode.
//!
//! The partition moves the inode that has the name, but the kernel moves the one that it knows, to a name that this
//! never had. That entry can expire only after the rename has returned. Until then the caller's next question about
//! the wrong inode gets ESTALE, and Linux resolves its path again.

use super::{Request, Vfs};
use fusefs_types::{FileKind, FsError, FsResult, Ino, Name};
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::task::JoinHandle;

/// Threads that are remembered, at most.
const THREADS_MAX: usize = 1024;

struct MisplacedEntry {
    /// The wrong inode, if it is a directory. A file is known by still having the old name here.
    directory: Option<Ino>,
    from: (Ino, Name),
    /// None: the entry stays for its validity.
    expiry: Option<JoinHandle<bool>>,
    /// The end of that, as boot time in ns.
    until: u64,
}

/// The last such rename of each thread.
#[derive(Default)]
pub(super) struct MisplacedEntries(Mutex<HashMap<u32, MisplacedEntry>>);

impl MisplacedEntries {
    /// A thread looks a name up, so it is not in a call that has resolved its path before an expiry.
    pub(super) fn looked_up(&self, thread: u32) {
        let mut all = self.0.lock();
        if all.get(&thread).and_then(|entry| entry.expiry.as_ref()).is_some_and(JoinHandle::is_finished) {
            all.remove(&thread);
        }
    }
}

impl Vfs {
    /// The partition has renamed `ino`, and the caches do not know yet. 0 RPCs.
    pub(super) async fn check_renamed(&self, rq: &Request, ino: Ino, from: (Ino, Name), to: (Ino, Name)) {
        let directory = self.moved.directories.at(from.0, &from.1);
        let is_right = match self.inodes.newest(ino) {
            Some(attr) if attr.kind == FileKind::Directory => directory.is_none_or(|known| known == ino),
            // Of these no name is known.
            Some(attr) if attr.kind != FileKind::Regular => true,
            _ => self.inodes.name(ino).as_ref() == Some(&from),
        };
        let is_cached = !rq.by_handle && !self.settings.entry_validity.is_zero();
        let Some(kernel) = self.locks.kernel_now().filter(|_| is_cached && !is_right) else { return };
        let directory = directory.filter(|known| *known != ino);
        if let Some(wrong) = directory {
            kernel.inval_attr(wrong).await; // a path through it asks then
        }
        let expiry =
            kernel.expires_names().then(|| self.moved.notify(async move { kernel.expire_name(to.0, to.1).await }));
        let (mut all, now) = (self.misplaced.0.lock(), self.now());
        all.retain(|_, entry| now < entry.until);
        if all.len() < THREADS_MAX {
            all.insert(rq.pid, MisplacedEntry { directory, from, expiry, until: self.entry_until(now) });
        }
    }

    /// Stale, once, if this thread's rename has put the inode under a wrong name. Not for an inode that is open: the
    /// question may come by a descriptor, and would not be repeated.
    pub(super) fn refuse_if_misplaced(&self, rq: &Request, ino: Ino) -> FsResult<()> {
        let mut all = self.misplaced.0.lock();
        let Some(entry) = all.get(&rq.pid).filter(|entry| self.now() < entry.until) else { return Ok(()) };
        let is_wrong = entry.directory == Some(ino) || self.inodes.was_named_before(ino, &entry.from, entry.until);
        if !is_wrong || self.open.has_handle(ino) || self.ghosts.is_open(ino) || self.second_tries.has(rq.pid) {
            return Ok(());
        }
        all.remove(&rq.pid);
        Err(FsError::Stale)
    }
}
