//! The vfs' locks and page invalidation, joined to a kernel connection.

use super::locks::{KernelLock, Locks};
use super::notify::{Notification, Notifier};
use crate::vfs::{KernelCaches, Request, Vfs, VfsLock};
use async_trait::async_trait;
use fusefs_types::{FsError, FsResult, Ino, Name, lock::LockOp};
use std::num::NonZeroU64;

/// Offset and length of "the whole file" in an invalidation.
const WHOLE: (i64, i64) = (0, 0);
/// The same for "attributes only".
const NO_PAGES: (i64, i64) = (-1, 0);

#[async_trait]
impl Locks for Vfs {
    async fn getlk(&self, rq: &Request, ino: Ino, lock: KernelLock) -> FsResult<KernelLock> {
        let in_the_way = Vfs::getlk(self, rq, ino, 0, asked(rq, lock)?).await?;
        Ok(match in_the_way {
            None => KernelLock { kind: libc::F_UNLCK, ..lock },
            Some(held) => KernelLock { start: held.start, end: held.end, kind: kind(held.op), pid: held.pid, ..lock },
        })
    }
    async fn setlk(&self, rq: &Request, ino: Ino, lock: KernelLock, wait: bool) -> FsResult<()> {
        Vfs::setlk(self, rq, ino, lock.fh, asked(rq, lock)?, rq.lock.flock, wait).await
    }
    async fn closed(&self, rq: &Request, ino: Ino) -> FsResult<()> {
        // fcntl locks went with the flush, which knows whether the data was committed.
        if rq.lock.flock {
            self.release_flock(rq, ino, rq.lock.owner).await;
        }
        Ok(())
    }
}

fn asked(rq: &Request, lock: KernelLock) -> FsResult<VfsLock> {
    let op = match lock.kind {
        libc::F_RDLCK => LockOp::Read,
        libc::F_WRLCK => LockOp::Write,
        libc::F_UNLCK => LockOp::Unlock,
        _ => return Err(FsError::Invalid),
    };
    Ok(VfsLock { owner: rq.lock.owner, start: lock.start, end: lock.end, op, pid: lock.pid })
}

fn kind(op: LockOp) -> i32 {
    match op {
        LockOp::Read => libc::F_RDLCK,
        LockOp::Write => libc::F_WRLCK,
        LockOp::Unlock => libc::F_UNLCK,
    }
}

#[async_trait]
impl KernelCaches for Notifier {
    async fn inval_inode(&self, ino: Ino) {
        inval(self, ino, WHOLE).await;
    }
    async fn inval_attr(&self, ino: Ino) {
        inval(self, ino, NO_PAGES).await;
    }
    async fn inval_pages(&self, ino: Ino, range: std::ops::Range<u64>) {
        inval(self, ino, (range.start as i64, (range.end - range.start) as i64)).await;
    }
    async fn raise_size(&self, ino: Ino, size: NonZeroU64) {
        let this = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.send(&Notification::Grown { ino, size })).await
        {
            tracing::warn!(%ino, %error, "the kernel could not be told the size of a file that has grown");
        }
    }
    async fn drop_name(&self, parent: Ino, name: Name) {
        // Without a dropper, a client that is killed while it waits for the directory's lock would never exit.
        if self.dropper.is_none() {
            return;
        }
        let (this, n) = (self.clone(), Notification::InvalEntry { parent, name: name.bytes().clone() });
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || this.send(&n)).await {
            tracing::debug!(%parent, %error, "the kernel keeps the old name of a moved directory");
        }
    }
}

async fn inval(notifier: &Notifier, ino: Ino, (offset, len): (i64, i64)) {
    let this = notifier.clone();
    let n = Notification::InvalInode { ino, offset, len };
    let sent = match notifier.try_invalidate(ino, offset, len).await {
        Some(sent) => Ok(sent),
        None => tokio::task::spawn_blocking(move || this.send(&n)).await,
    };
    if let Ok(Err(error)) = sent {
        tracing::warn!(%ino, %error, "what the kernel has of a changed file could not be dropped");
    }
}
