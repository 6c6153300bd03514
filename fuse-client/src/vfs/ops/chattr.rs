//! Flags of chattr(1). Partitions refuse what the flags of an inode forbid, except for writes: these are refused when
//! a file is opened for them, and on an immutable file also later. What was acknowledged before is committed all the
//! same.

use super::{Request, Vfs, unexpected};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Ino,
    attr::inode_flags::{self, APPEND, IMMUTABLE},
    ops::{SetAttr, Write, WriteReply},
};

/// Refuses writes to an immutable file and, if they may lie over bytes, to one that only grows. Those that may be older
/// than the flag pass: bytes from a mapping, which the kernel would drop, and what is sent again, which an earlier
/// process may have done.
pub(super) fn check_write(rq: &Request, attr: &Attr, over_bytes: bool) -> FsResult<()> {
    let forbidden = if over_bytes { IMMUTABLE | APPEND } else { IMMUTABLE };
    let late = rq.is_mapped() || rq.resent;
    if attr.flags & forbidden == 0 || late { Ok(()) } else { Err(FsError::NotPermitted) }
}

/// Refuses to open a file that only grows for writes that might be anywhere.
pub(super) fn check_open(attr: &Attr, flags: i32) -> FsResult<()> {
    let anywhere = flags & libc::O_ACCMODE != libc::O_RDONLY && flags & libc::O_APPEND == 0;
    if anywhere && attr.flags & APPEND != 0 { Err(FsError::NotPermitted) } else { Ok(()) }
}

impl Vfs {
    /// The flags of an inode, and its project. Always 1 RPC: chattr(1) sets what it reads here again.
    pub async fn inode_flags(&self, _rq: &Request, ino: Ino) -> FsResult<(u32, u32)> {
        self.check_lease().await?;
        self.cache.expire(ino);
        let (attr, _) = self.cache.attr(ino).await?;
        Ok((attr.flags & inode_flags::ALL, attr.project))
    }

    /// Sets the flags of an inode. NotSupported for flags that no inode has here, and for another `project`. 1 RPC,
    /// after the dirty bytes of a file that shall not change any more.
    pub async fn set_inode_flags(&self, rq: &Request, ino: Ino, flags: u32, project: Option<u32>) -> FsResult<()> {
        self.check_lease_for_change().await?;
        let attr = self.cache.shown_attr(ino).await?;
        if flags & !inode_flags::ALL != 0 || project.is_some_and(|project| project != attr.project) {
            return Err(FsError::NotSupported);
        }
        self.permit_flags(rq, &attr, flags)?;
        if attr.kind == FileKind::Regular && flags & !attr.flags & (IMMUTABLE | APPEND) != 0 {
            self.coherence.write_mapped_back(ino).await;
            self.data.fsync(ino).await?;
        }
        let sent = self.sent(rq);
        let change = inode_flags::change(attr.flags, flags);
        let write = Write::SetAttr(SetAttr { ino, flags: Some(change), ..SetAttr::default() });
        let WriteReply::Attr(attr) = self.mutate(rq, write).await? else { return Err(unexpected("setattr")) };
        self.cache.learn_own_attr(&attr, sent);
        // The kernel has asked for nothing but the flags, and shows the ctime that it knows.
        self.coherence.invalidate_attr(ino).await;
        Ok(())
    }

    /// As Linux has it: the owner sets flags, and only root those that forbid something. Kernels before 5.13 leave the
    /// check to the client.
    fn permit_flags(&self, rq: &Request, attr: &Attr, flags: u32) -> FsResult<()> {
        let uid = self.settings.users.root(rq.uid).map_or(rq.uid, |acting| acting.uid);
        let forbids = (attr.flags ^ flags) & (IMMUTABLE | APPEND) != 0;
        if self.is_privileged(rq) || attr.uid == uid && !forbids { Ok(()) } else { Err(FsError::NotPermitted) }
    }
}
