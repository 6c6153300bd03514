//! Access control lists: what they do to an inode that gets one, and what new inodes get from their directory.
//!
//! - A list sets the permission bits. An access list that says no more than these is not stored.
//! - The bits count, and the list follows them when it is read ([`Acl::value`]): so chmod touches no list.
//! - A new inode in a directory with a default list gets what this list and the asked mode both allow, whatever the
//!   umask. A directory gets the default list, too. Symbolic links and whiteouts get nothing.
//! - Errors: those of [`Acl::parse`]; AccessDenied for a default list of anything but a directory, NotSupported for a
//!   symbolic link.

use crate::{
    Partition,
    record::{Inode, Xattr, XattrKey},
};
use bytes::Bytes;
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, Mode,
    acl::{Acl, AclKind},
    ops::SetXattr,
};

fn key(ino: Ino, kind: AclKind) -> XattrKey {
    XattrKey { ino, name: Bytes::from_static(kind.name().as_bytes()) }
}

/// Gives a list to `inode`, which the caller stores. False: there is nothing to store of the list itself.
pub(super) fn take(inode: &mut Inode, kind: AclKind, x: &SetXattr) -> FsResult<bool> {
    let list = Acl::parse(&x.value)?;
    if inode.kind == FileKind::Symlink {
        return Err(FsError::NotSupported);
    }
    let stored = match (&list, kind) {
        (None, _) => false,
        (Some(_), AclKind::Default) if !inode.is_dir() => return Err(FsError::AccessDenied),
        (Some(_), AclKind::Default) => true,
        (Some(list), AclKind::Access) => {
            let kept = if x.kill_set_gid { 0o5000 } else { 0o7000 };
            inode.mode = inode.mode & kept | list.mode();
            !list.is_mode()
        }
    };
    inode.flags = if stored { inode.flags | kind.flag() } else { inode.flags & !kind.flag() };
    Ok(stored)
}

/// The default list of a directory, empty = none.
pub(crate) fn default_of(p: &Partition, ino: Ino, dir: &Inode) -> Bytes {
    if dir.flags & AclKind::Default.flag() == 0 {
        return Bytes::new();
    }
    p.t.xattrs.get(&key(ino, AclKind::Default)).map(|x| x.value).unwrap_or_default()
}

/// Keeps the default list of a directory whose other attributes a client does not know.
pub(crate) fn keep_default(p: &mut Partition, ino: Ino, list: Bytes) {
    p.t.xattrs.put(&key(ino, AclKind::Default), &Xattr { value: list });
}

/// Gives a new inode what it gets from its directory's default list. `masked`: bits that a umask took from its mode.
/// The caller stores the inode, then its lists.
pub(crate) fn inherit(default: &Bytes, inode: &mut Inode, masked: Mode) -> FsResult<()> {
    if default.is_empty() || inode.kind == FileKind::Symlink {
        return Ok(());
    }
    let list = Acl::parse(default)?.ok_or(FsError::Corrupt)?;
    inode.mode = inode.mode & 0o7000 | (inode.mode | masked) & list.mode();
    let kinds = [(AclKind::Access, !list.is_mode()), (AclKind::Default, inode.is_dir())];
    for (kind, _) in kinds.into_iter().filter(|(_, gets)| *gets) {
        inode.flags |= kind.flag();
        inode.xattrs += 1;
    }
    Ok(())
}

/// Stores the lists of a new inode. Both have the entries of the default list: permission bits make the difference.
pub(crate) fn store_inherited(p: &mut Partition, default: &Bytes, ino: Ino, inode: &Inode) {
    for kind in [AclKind::Access, AclKind::Default] {
        if inode.flags & kind.flag() != 0 {
            p.t.xattrs.put(&key(ino, kind), &Xattr { value: default.clone() });
        }
    }
}
