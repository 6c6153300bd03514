//! flock(2) and fcntl(2) locks.

use super::{Request, Vfs};
use crate::vfs::VfsLock;
use fusefs_types::{FsResult, Ino};

impl Vfs {
    /// F_GETLK: a lock that would be in the way of `lock`, None if it would be granted. 1 RPC.
    pub async fn getlk(&self, rq: &Request, ino: Ino, _fh: u64, lock: VfsLock) -> FsResult<Option<VfsLock>> {
        self.locks.getlk(rq, ino, lock).await
    }

    /// flock(2), F_SETLK (`wait`: F_SETLKW): sets, converts or removes. 1 RPC when granted at once; removing what is
    /// not held 0.
    ///
    /// Removing and downgrading commit the inode's dirty data first, stores into mappings included. When the file
    /// changed since this mount last looked, its cached attributes, extents and kernel pages are dropped before the
    /// lock is granted (PROTOCOL 38). Errors: WouldBlock (without `wait`), Interrupted (nothing was granted), Deadlock,
    /// NoLocks, Stale, those of fsync.
    pub async fn setlk(&self, rq: &Request, ino: Ino, fh: u64, lock: VfsLock, flock: bool, wait: bool) -> FsResult<()> {
        self.data.write_ended(ino, Some(fh));
        self.withdraw(rq);
        self.locks.setlk(rq, ino, fh, lock, flock, wait).await
    }

    /// RELEASE with FUSE_RELEASE_FLOCK_UNLOCK: the last descriptor of an open file is gone, and its flock with it.
    pub async fn release_flock(&self, _rq: &Request, ino: Ino, owner: u64) {
        self.locks.release_flock(ino, owner).await;
    }

    /// Number of owners that hold or may hold locks here, each inode counted by itself.
    pub fn lock_owners(&self) -> usize {
        self.locks.lock_owners()
    }
}
