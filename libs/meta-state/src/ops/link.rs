//! link(2): one more name for an inode.
//!
//! - Parent: NotDirectory, NotFound when removed. Name taken: Exists. Directory: NotPermitted. Inode gone or without
//!   any name: NotFound, unless it never had one (O_TMPFILE) and the session that made it lives. At `LINK_MAX` names:
//!   TooManyLinks.
//! - NotPermitted in an immutable directory, and for an inode that is immutable or only grows.
//! - Inode and directory in different trees with a quota: CrossDevice.
//! - Inode: nlink, ctime. Parent: mtime, ctime.
//! - An inode of another partition needs a transaction.

use crate::{Cx, Partition, WritePlan, locks, record::DentryKey};
use fusefs_types::{
    FsError, FsResult,
    ops::{Link, WriteReply},
};

/// Checks everything but the inode itself, which may be in another partition. Returns where the name goes.
pub(super) fn check(p: &Partition, x: &Link) -> FsResult<DentryKey> {
    let dir = p.dir(x.parent)?;
    locks::name_free(p, x.parent, &x.name)?;
    if p.find(x.parent, &x.name).is_some() {
        return Err(FsError::Exists);
    }
    dir.may_grow()?;
    locks::entries_shared(p, x.parent)?;
    p.free_cookie(x.parent, &x.name)
}

pub(super) fn plan(p: &Partition, x: &Link) -> WritePlan {
    if check(p, x).is_ok() && !p.owns(x.ino) { WritePlan::Transaction } else { WritePlan::Local }
}

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &Link) -> FsResult<WriteReply> {
    let key = check(p, x)?;
    if !p.owns(x.ino) {
        return Err(FsError::Conflict);
    }
    let inode = p.inode(x.ino)?;
    p.can_link(x.ino, &inode)?;
    if p.dir(x.parent)?.project != inode.project {
        return Err(FsError::CrossDevice);
    }
    locks::link_free(p, x.ino)?;
    let attr = p.add_link(cx, x.ino)?;
    p.add_name(key, &x.name, x.ino, inode.kind);
    let parent = p.touch_dir(cx, x.parent, 0)?;
    Ok(WriteReply::Linked { attr, parent })
}
