//! Through which open file an owner of fcntl locks locked.
//!
//! The kernel tells of the end of a process' locks with FLUSH, and of flock locks with RELEASE, by their owners. Of the
//! locks of an open file (F_OFD_SETLK) it says nothing: their RELEASE names no owner, and no SETLK says of which kind
//! it is. But a process that locked through a handle flushes it before the handle goes. So an owner that locked through
//! a handle and has not flushed the inode since is the open file itself, and ends with it. The next client process has
//! to know that, too, and finds it beside the open handles.

use crate::vfs::handle::OpenTable;
use fusefs_types::Ino;
use std::{collections::HashMap, sync::Arc};

/// Owners that have locked through one handle, and where that is noted for the next client process.
type Owners = HashMap<u64, Option<u32>>;

/// Owners by handle, by inode. Empty tables are not kept.
pub(super) struct HandleOwners {
    inodes: HashMap<Ino, HashMap<u64, Owners>>,
    open: Arc<OpenTable>,
}

impl HandleOwners {
    /// Begins with what an earlier process has noted.
    pub(crate) fn new(open: Arc<OpenTable>) -> HandleOwners {
        let mut inodes: HashMap<Ino, HashMap<u64, Owners>> = HashMap::new();
        for l in open.take_lockers() {
            inodes.entry(l.ino).or_default().entry(l.fh).or_default().insert(l.owner, Some(l.slot));
        }
        HandleOwners { inodes, open }
    }

    /// `owner` asks for a lock through the handle.
    pub(crate) fn locks(&mut self, ino: Ino, fh: u64, owner: u64) {
        let owners = self.inodes.entry(ino).or_default().entry(fh).or_default();
        owners.entry(owner).or_insert_with(|| self.open.note_locker(ino, fh, owner));
    }

    /// A process closed a descriptor of the inode: all its locks there go.
    pub(crate) fn flushed(&mut self, ino: Ino, owner: u64) {
        let Some(handles) = self.inodes.get_mut(&ino) else { return };
        let mut noted = Vec::new();
        handles.retain(|_, owners| {
            noted.extend(owners.remove(&owner).flatten());
            !owners.is_empty()
        });
        if handles.is_empty() {
            self.inodes.remove(&ino);
        }
        self.open.forget_lockers(&noted);
    }

    /// The handle is gone: returns the owners that end with it, and what the caller gives to
    /// [`OpenTable::forget_lockers`] when their locks are released. The kernel may have given the number of this open
    /// file to the next one, which has locked already. Then the number keeps its locks, so that the next file does not
    /// lose its own.
    pub(crate) fn released(&mut self, ino: Ino, fh: u64) -> (Vec<u64>, Vec<u32>) {
        let Some(handles) = self.inodes.get_mut(&ino) else { return Default::default() };
        let gone = handles.remove(&fh).unwrap_or_default();
        let elsewhere = |owner: &u64| handles.values().any(|owners| owners.contains_key(owner));
        let ended = gone.keys().copied().filter(|owner| !elsewhere(owner)).collect();
        if handles.is_empty() {
            self.inodes.remove(&ino);
        }
        (ended, gone.into_values().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_never_flushes_ends_with_its_handle() {
        let (mut t, ino) = (HandleOwners::new(Arc::default()), Ino(5));
        let (process, file) = (1, 2);
        t.locks(ino, 10, process);
        t.locks(ino, 10, file);
        t.locks(ino, 11, process);
        t.flushed(ino, process);
        t.locks(ino, 11, process);
        assert_eq!(t.released(ino, 10).0, [file], "the process goes on with its other handle");
        assert!(t.released(ino, 10).0.is_empty());
        t.flushed(ino, process);
        assert!(t.released(ino, 11).0.is_empty() && t.inodes.is_empty());
        t.locks(ino, 12, file);
        t.locks(ino, 13, file);
        assert!(t.released(ino, 12).0.is_empty(), "the next file of that number");
        assert_eq!(t.released(ino, 13).0, [file]);
        assert!(t.inodes.is_empty());
    }

    /// Checks: SEMANTICS lock-release.
    #[test]
    fn the_next_process_knows_who_locked_through_which_handle() {
        let table = tempfile::tempfile().unwrap();
        let open = || Arc::new(OpenTable::restore(table.try_clone().unwrap()).unwrap());
        let (ino, process, file, other) = (Ino(5), 1, u64::MAX, 3);
        let first = open();
        let handles = [2, 4].map(|request| first.opened(ino, libc::O_RDWR, request, false));
        let mut t = HandleOwners::new(first);
        t.locks(ino, handles[0], process);
        t.locks(ino, handles[0], file);
        t.locks(ino, handles[1], other);
        t.flushed(ino, process);
        drop(t);
        let second = open();
        assert_eq!(second.len(), 1, "an owner is no open file");
        let mut t = HandleOwners::new(second);
        assert_eq!(t.released(ino, handles[0]).0, [file]);
        drop(t);
        // The second process was killed before it had released the locks.
        let third = open();
        let mut t = HandleOwners::new(third.clone());
        let (ended, noted) = t.released(ino, handles[0]);
        assert_eq!(ended, [file]);
        third.forget_lockers(&noted);
        drop((t, third));
        let mut t = HandleOwners::new(open());
        assert!(t.released(ino, handles[0]).0.is_empty());
        assert_eq!(t.released(ino, handles[1]).0, [other]);
    }
}
