//! unlink(2), and rmdir(2) with `directory`.
//!
//! - NotFound; unlink of a directory IsDirectory (as Linux), rmdir of anything else NotDirectory, rmdir of a directory
//!   with entries NotEmpty.
//! - NotPermitted if directory or inode are immutable or only grow.
//! - Inode: nlink (a directory: 0), ctime; without a name it becomes an orphan, unless the trash keeps it. Parent:
//!   mtime, ctime; rmdir takes a link.
//! - An inode of another partition needs a transaction.

use crate::{
    Cx, Partition, WritePlan, locks,
    record::{Dentry, DentryKey},
};
use fusefs_types::{
    FileKind, FsError, FsResult, Ino,
    ops::{Unlink, WriteReply},
};

/// Checks everything but the inode itself. Returns the dentry that goes.
fn check(p: &Partition, x: &Unlink) -> FsResult<(DentryKey, Dentry)> {
    let dir = p.dir(x.parent)?;
    locks::name_free(p, x.parent, &x.name)?;
    let found = p.find(x.parent, &x.name).ok_or(FsError::NotFound)?;
    dir.may_change()?;
    match (found.1.kind == FileKind::Directory, x.directory) {
        (true, false) => Err(FsError::IsDirectory),
        (false, true) => Err(FsError::NotDirectory),
        _ => Ok(found),
    }
}

/// Whether a directory of this partition may go: empty, and no transaction works in it.
pub(crate) fn removable(p: &Partition, ino: Ino) -> FsResult<()> {
    p.dir(ino)?;
    locks::entries_exclusive(p, ino)?;
    if p.is_empty_dir(ino) { Ok(()) } else { Err(FsError::NotEmpty) }
}

pub(super) fn plan(p: &Partition, x: &Unlink) -> WritePlan {
    match check(p, x) {
        Ok((_, found)) if !p.owns(found.ino) => WritePlan::Transaction,
        _ => WritePlan::Local,
    }
}

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &Unlink) -> FsResult<WriteReply> {
    let (key, found) = check(p, x)?;
    if !p.owns(found.ino) {
        return Err(FsError::Conflict);
    }
    p.may_lose_name(&p.inode(found.ino)?)?;
    if x.directory {
        removable(p, found.ino)?;
    }
    locks::link_free(p, found.ino)?;
    let attr = p.drop_link(cx, found.ino, Some((x.parent, &x.name)))?;
    p.t.dentries.remove(&key);
    let parent = p.touch_dir(cx, x.parent, -i32::from(x.directory))?;
    Ok(WriteReply::Unlinked { ino: found.ino, nlink: attr.nlink, parent })
}
