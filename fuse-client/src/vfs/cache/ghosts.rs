//! Directories that were removed while processes here still use them: as an open or working directory, or a bind mount.
//!
//! The cluster keeps a removed file while a session has it open, but no directory: an empty one has nothing to keep.
//! This mount remembers what is left of it: stat shows it without links, listing it shows nothing, and names cannot be
//! made in it. The kernel says when it does not need it any more (FORGET). Until then the next client process finds it
//! in the table of open handles.
//! It knows only the removals that its predecessor had noticed.

use super::MetaCache;
use crate::vfs::{
    Change,
    handle::{OpenTable, RemovedDir},
};
use fusefs_types::{Attr, FileKind, FsError, FsResult, Hlc, Ino, Time, ops::SetTime};
use lru::LruCache;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Removed directories remembered at most, the ones used longest ago go first. They are ESTALE then.
const GHOSTS_MAX: usize = 1 << 16;

/// See the module.
pub(crate) struct Ghosts {
    cache: Arc<MetaCache>,
    open: Arc<OpenTable>,
    /// Spares requests the lock while there are none.
    some: AtomicBool,
    gone: Mutex<LruCache<Ino, Attr>>,
    /// Handles of the directories that were opened through this client process, removed or not.
    handles: Mutex<HashMap<Ino, u32>>,
}

/// What a later client process knows of a removed directory. Its times are gone.
fn remembered(dir: RemovedDir, now: Time) -> Attr {
    Attr {
        ino: dir.ino,
        kind: FileKind::Directory,
        mode: dir.mode,
        uid: dir.uid,
        gid: dir.gid,
        nlink: 0,
        rdev: 0,
        size: 0,
        allocated: 0,
        atime: now,
        mtime: now,
        ctime: now,
        btime: now,
        change: Hlc(0),
        trunc_seq: 0,
        flags: 0,
        project: 0,
        parent: Ino(0),
        has_xattr: false,
    }
}

impl Ghosts {
    /// Those that an earlier process has left in the table.
    pub(crate) fn restore(cache: Arc<MetaCache>, open: Arc<OpenTable>) -> Ghosts {
        let (now, removed) = (Time::from(Hlc(cache.clock.wall_ns())), open.take_removed());
        let gone = Mutex::new(LruCache::unbounded());
        let ghosts = Ghosts { cache, open, some: AtomicBool::new(false), gone, handles: Mutex::default() };
        removed.into_iter().for_each(|dir| _ = ghosts.put(remembered(dir, now)));
        ghosts
    }
    /// A directory was opened.
    pub(crate) fn opened(&self, ino: Ino) {
        *self.handles.lock().entry(ino).or_default() += 1;
    }
    /// The directories that have a handle.
    pub(crate) fn open_directories(&self) -> Vec<Ino> {
        self.handles.lock().keys().copied().collect()
    }
    /// One of its handles was closed.
    pub(crate) fn closed(&self, ino: Ino) {
        let mut handles = self.handles.lock();
        if let Some(count @ 2..) = handles.remove(&ino) {
            handles.insert(ino, count - 1);
        }
    }
    /// Returns the one that had to make room.
    fn put(&self, attr: Attr) -> Option<Ino> {
        let mut gone = self.gone.lock();
        gone.put(attr.ino, Attr { nlink: 0, size: 0, ..attr });
        self.some.store(true, Ordering::Release);
        if gone.len() > GHOSTS_MAX { gone.pop_lru().map(|(ino, _)| ino) } else { None }
    }
    /// Inode numbers are never used again, so a directory that is gone stays so, unless the trash gives it back.
    pub(crate) fn get(&self, ino: Ino) -> Option<Attr> {
        if self.some.load(Ordering::Acquire) { self.gone.lock().get(&ino).copied() } else { None }
    }
    /// Whether this directory, which was found by a name, was here. It has been restored from the trash, unless the
    /// reply is from before its removal.
    fn is_back(&self, attr: &Attr) -> bool {
        self.get(attr.ino).is_some_and(|gone| attr.change > gone.change)
    }
    /// Returns whether it was here.
    fn forget(&self, ino: Ino) -> bool {
        if !self.some.load(Ordering::Acquire) {
            return false;
        }
        let mut gone = self.gone.lock();
        let was = gone.pop(&ino).is_some();
        self.some.store(!gone.is_empty(), Ordering::Release);
        was
    }

    /// The inode was removed: if it is a directory, processes here may still use it.
    pub(crate) fn leave_ghost(&self, ino: Ino) {
        // What is left may have been changed here since.
        let is_news = |attr: &Attr| self.get(ino).is_none_or(|gone| attr.change > gone.change);
        if let Some(attr) = self.cache.inodes.newest(ino).filter(|a| a.kind == FileKind::Directory && is_news(a)) {
            self.open.keep_removed(RemovedDir { ino, mode: attr.mode, uid: attr.uid, gid: attr.gid });
            if let Some(other) = self.put(attr) {
                self.open.forget_removed(other);
            }
        }
    }

    /// The kernel does not know the inode any more, or it has a name again. The next client process must not take it
    /// for a removed one.
    pub(crate) fn forget_ghost(&self, ino: Ino) {
        if self.forget(ino) {
            self.open.forget_removed(ino);
        }
    }

    /// A directory was found by a name.
    pub(crate) fn has_name(&self, attr: &Attr) {
        if self.is_back(attr) {
            self.forget_ghost(attr.ino);
        }
    }

    /// The cluster does not know the inode: what is left of it, if it was a directory.
    pub(crate) fn ghost(&self, ino: Ino, error: FsError) -> FsResult<Attr> {
        if error != FsError::NotFound {
            return Err(error);
        }
        self.leave_ghost(ino);
        self.get(ino).ok_or(error)
    }

    /// The cluster does not know an inode that was to be changed. Only an open directory is left then: any other call
    /// came by a name, which may be another directory's by now.
    pub(crate) fn change_open_ghost(&self, ino: Ino, change: &Change) -> Option<(Attr, Duration)> {
        let is_open = self.handles.lock().contains_key(&ino);
        if is_open {
            self.leave_ghost(ino);
        }
        self.change_ghost(ino, change)
    }

    /// Sets mode, owner and times of a removed directory, on this mount only. None: it is no removed directory.
    pub(crate) fn change_ghost(&self, ino: Ino, change: &Change) -> Option<(Attr, Duration)> {
        let old = self.get(ino)?;
        let now = Time::from(Hlc(self.cache.clock.wall_ns()));
        let time = |set: Option<SetTime>, old: Time| match set {
            None => old,
            Some(SetTime::Now) => now,
            Some(SetTime::At(time)) => time,
        };
        let mode = change.mode.map_or(old.mode, |mode| mode & 0o7777);
        let (uid, gid) = (change.uid.unwrap_or(old.uid), change.gid.unwrap_or(old.gid));
        let (atime, mtime) = (time(change.atime, old.atime), time(change.mtime, old.mtime));
        self.put(Attr { mode, uid, gid, atime, mtime, ctime: now, ..old });
        self.open.forget_removed(ino);
        self.open.keep_removed(RemovedDir { ino, mode, uid, gid });
        self.ghost_attr(ino)
    }

    /// Attributes of what is left, and their validity.
    pub(crate) fn ghost_attr(&self, ino: Ino) -> Option<(Attr, Duration)> {
        self.get(ino).map(|attr| (attr, self.cache.settings.attr_validity))
    }
}
