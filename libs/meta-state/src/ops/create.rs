//! create, mknod, mkdir, symlink: a new inode and its first name.
//!
//! - Parent: NotDirectory, NotFound when removed. Name taken: Exists; a non-exclusive create of a file finds an
//!   existing regular file instead (IsDirectory for a directory, Exists for other kinds and for a file whose inode
//!   another partition has: the leader then looks it up there).
//! - Group: the parent's if the parent has set-gid, and a directory inherits the bit.
//! - Access control lists: [`super::acl`]. The umask has been applied, and counts where the directory has no default
//!   list.
//! - O_TMPFILE: an inode without a name, an orphan from birth that its maker holds; link gives it the first name. The
//!   directory stays as it is.
//! - Symlink target: empty NotFound, above 4095 bytes NameTooLong; mode 0777. Device numbers only on devices.
//! - Parent: mtime, ctime; mkdir adds a link to it.
//! - NotPermitted in an immutable directory.
//! - NoSpace: no inode numbers, no inode credit, or the 17th collision of a name hash.

use super::acl;
use crate::{
    Cx, Partition, WritePlan, locks,
    record::{Inode, Orphan, Pin, PinKey},
};
use bytes::Bytes;
use fusefs_types::{
    FileKind, FsError, FsResult, Mode, limits,
    ops::{Create, NewNode, Tmpfile, WriteReply},
};

/// set-gid bit.
pub(crate) const SET_GID: Mode = 0o2000;

/// A directory near the root may go to another partition (PROTOCOL 21).
pub(super) fn plan(p: &Partition, x: &Create) -> WritePlan {
    let Ok(parent) = p.dir(x.parent) else { return WritePlan::Local };
    let depth = parent.depth.saturating_add(1);
    let spills = x.node == NewNode::Directory && depth <= limits::SPILL_DEPTH_MAX;
    if spills && p.find(x.parent, &x.name).is_none() { WritePlan::MaySpill { depth } } else { WritePlan::Local }
}

/// Bits and group of a new inode below `parent`: (mode, gid).
pub(crate) fn inherit(parent: &Inode, directory: bool, mode: Mode, gid: u32) -> (Mode, u32) {
    let mode = mode & 0o7777;
    match (parent.mode & SET_GID != 0, directory) {
        (true, true) => (mode | SET_GID, parent.gid),
        (true, false) => (mode, parent.gid),
        (false, _) => (mode, gid),
    }
}

/// What RENAME_WHITEOUT leaves under the old name: a character device 0, 0 that gives no rights.
pub(crate) fn whiteout(cx: &Cx, parent: &Inode, uid: u32, gid: u32) -> Inode {
    let (mode, gid) = inherit(parent, false, 0, gid);
    let mut inode = Inode::new(FileKind::CharDevice, mode, uid, gid, cx.stamp);
    inode.project = parent.project;
    inode
}

/// A new inode, without what it gets from its directory.
pub(crate) fn blank(cx: &Cx, node: &NewNode, mode: Mode, (uid, gid): (u32, u32)) -> FsResult<Inode> {
    let kind = match node {
        NewNode::External(file) if !file.object.is_valid() => return Err(FsError::Invalid),
        NewNode::File | NewNode::External(_) => FileKind::Regular,
        NewNode::Directory => FileKind::Directory,
        NewNode::Symlink(target) if target.is_empty() => return Err(FsError::NotFound),
        NewNode::Symlink(target) if target.len() > limits::SYMLINK_MAX => return Err(FsError::NameTooLong),
        NewNode::Symlink(target) if target.contains(&0) => return Err(FsError::Invalid),
        NewNode::Symlink(_) => FileKind::Symlink,
        NewNode::Special(FileKind::Directory | FileKind::Symlink, _) => return Err(FsError::Invalid),
        NewNode::Special(kind, _) => *kind,
    };
    let mut inode = Inode::new(kind, mode, uid, gid, cx.stamp);
    match node {
        NewNode::Symlink(target) => {
            inode.mode = 0o777;
            inode.size = target.len() as u64;
            inode.target = target.clone();
        }
        NewNode::Special(FileKind::CharDevice | FileKind::BlockDevice, rdev) => inode.rdev = *rdev,
        NewNode::File | NewNode::Directory | NewNode::Special(..) | NewNode::External(_) => {}
    }
    Ok(inode)
}

/// The new inode; `default`: access control list of its directory.
fn build(cx: &Cx, x: &Create, parent: &Inode, default: &Bytes) -> FsResult<Inode> {
    let (mode, gid) = inherit(parent, x.node == NewNode::Directory, x.mode, x.gid);
    let mut inode = blank(cx, &x.node, mode, (x.uid, gid))?;
    inode.project = parent.project;
    if inode.is_dir() {
        (inode.parent, inode.depth) = (x.parent, parent.depth.saturating_add(1));
    }
    acl::inherit(default, &mut inode, x.masked)?;
    Ok(inode)
}

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &Create) -> FsResult<WriteReply> {
    let parent = p.dir(x.parent)?;
    locks::name_free(p, x.parent, &x.name)?;
    if let Some((_, found)) = p.find(x.parent, &x.name) {
        if x.exclusive || x.node != NewNode::File {
            return Err(FsError::Exists);
        }
        return match found.kind {
            FileKind::Regular if p.owns(found.ino) => Ok(WriteReply::Created {
                attr: p.inode(found.ino)?.attr(found.ino),
                existed: true,
                parent: parent.attr(x.parent),
            }),
            FileKind::Directory => Err(FsError::IsDirectory),
            _ => Err(FsError::Exists),
        };
    }
    parent.may_grow()?;
    locks::entries_shared(p, x.parent)?;
    let default = acl::default_of(p, x.parent, &parent);
    let mut inode = build(cx, x, &parent, &default)?;
    if inode.is_dir() {
        inode.delegation = p.acting; // its delegate knows that it is empty
    }
    let key = p.free_cookie(x.parent, &x.name)?;
    p.can_alloc()?;
    let ino = p.new_inode(&inode)?;
    acl::store_inherited(p, &default, ino, &inode);
    if let NewNode::External(file) = &x.node {
        p.fill_external(cx, ino, &mut inode, file);
    }
    p.add_name(key, &x.name, ino, inode.kind);
    let parent = p.touch_dir(cx, x.parent, i32::from(inode.is_dir()))?;
    Ok(WriteReply::Created { attr: inode.attr(ino), existed: false, parent })
}

pub(super) fn unnamed(p: &mut Partition, cx: &mut Cx, x: &Tmpfile) -> FsResult<WriteReply> {
    let session = cx.caller.as_ref().map(|c| c.session).ok_or(FsError::Invalid)?;
    let parent = p.any_dir(x.parent)?; // which gets no name
    parent.may_grow()?;
    let (mode, gid) = inherit(&parent, false, x.mode, x.gid);
    let mut inode = Inode::new(FileKind::Regular, mode, x.uid, gid, cx.stamp);
    (inode.project, inode.nlink) = (parent.project, 0);
    let default = acl::default_of(p, x.parent, &parent);
    acl::inherit(&default, &mut inode, x.masked)?;
    p.can_alloc()?;
    let ino = p.new_inode(&inode)?;
    acl::store_inherited(p, &default, ino, &inode);
    p.t.orphans.put(&ino, &Orphan { since: cx.now, maker: Some(session) });
    // While this pin is here, link may give the inode its first name (`may_be_named`).
    p.t.pins.put(&PinKey { ino, session }, &Pin { held: true });
    Ok(WriteReply::Created { attr: inode.attr(ino), existed: false, parent: parent.attr(x.parent) })
}
