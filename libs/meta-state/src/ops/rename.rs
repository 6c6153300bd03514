//! renameat2(2).
//!
//! - Source missing: NotFound. A name onto itself, or onto another name of the same inode: nothing happens (NoReplace:
//!   Exists). A directory replaces only an empty directory (NotDirectory, NotEmpty), anything else only a non-directory
//!   (IsDirectory). NoReplace: Exists. Exchange: both must exist (NotFound).
//! - Whiteout: as Replace or NoReplace, and the old name gets a new character device 0, 0 (NoSpace as for a create).
//! - NotPermitted if directories or inodes are immutable or only grow; a directory that only grows takes a new name.
//! - A directory never moves below itself: Invalid (Exchange: neither side).
//! - Directories in different trees with a quota: CrossDevice.
//! - Both parents: mtime, ctime, links of moved and replaced subdirectories. Moved inode: ctime. Replaced inode: as
//!   unlink.
//! - Local only if the target directory, the moved and the replaced inode are here, and, when a directory gets another
//!   parent, the whole way from the new parent up to the root is here, too, and no transaction holds the topology or a
//!   link on that way. Otherwise a transaction. Exchange over partitions is Invalid below feature level 4.

use crate::{
    Behaviour, Cx, Partition, WritePlan, locks,
    ops::{create::whiteout, unlink::removable},
    record::{Dentry, DentryKey},
};
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, limits,
    ops::{Rename, RenameMode, WriteReply},
};

/// A rename that passed the checks.
enum RenameVerdict {
    /// Source and target are the same inode.
    Nothing(Ino),
    /// Needs other partitions.
    Transaction,
    /// May be done here.
    Local { from: (DentryKey, Dentry), to: DentryKey, target: Option<Dentry> },
}

/// Whether `ino` lies on the way from `start` up to the root; None when the way leaves this partition.
fn is_above(p: &Partition, ino: Ino, start: Ino) -> FsResult<Option<bool>> {
    let mut at = start;
    // The bound only matters for damaged trees: a path of 4096 bytes has at most 2048 directories, and moves can make a
    // tree deeper.
    for _ in 0..limits::PATH_MAX * 16 {
        if at == ino {
            return Ok(Some(true));
        }
        if !p.owns(at) {
            return Ok(None);
        }
        locks::link_free(p, at)?;
        if at == Ino::ROOT {
            return Ok(Some(false));
        }
        at = p.inode(at)?.parent;
    }
    Err(FsError::Loop)
}

/// A directory gets another parent: Ok(true) = allowed here, Ok(false) = needs a transaction.
fn may_move(p: &Partition, dir: Ino, new_parent: Ino) -> FsResult<bool> {
    match is_above(p, dir, new_parent)? {
        Some(true) => Err(FsError::Invalid),
        Some(false) => locks::topology_free(p).map(|()| true),
        None => Ok(false),
    }
}

/// Other partitions take part. Metanodes of earlier versions refuse to exchange names then. So all replicas do until
/// the group's level says that each of them knows how.
fn elsewhere(p: &Partition, x: &Rename) -> FsResult<RenameVerdict> {
    if may_span(p, x.mode) { Ok(RenameVerdict::Transaction) } else { Err(FsError::Invalid) }
}

/// Whether a rename with these flags may take several partitions.
pub(crate) fn may_span(p: &Partition, mode: RenameMode) -> bool {
    mode != RenameMode::Exchange || p.has(Behaviour::ExchangesAcrossPartitions)
}

fn check(p: &Partition, x: &Rename) -> FsResult<RenameVerdict> {
    let dir = p.dir(x.parent)?;
    locks::name_free(p, x.parent, &x.name)?;
    let from = p.find(x.parent, &x.name).ok_or(FsError::NotFound)?;
    dir.may_change()?;
    let exchange = x.mode == RenameMode::Exchange;
    if !p.owns(x.new_parent) {
        return elsewhere(p, x);
    }
    let new_dir = p.dir(x.new_parent)?;
    locks::name_free(p, x.new_parent, &x.new_name)?;
    locks::entries_shared(p, x.new_parent)?;
    let target = p.find(x.new_parent, &x.new_name);
    match &target {
        Some(_) if x.mode.keeps_target() => return Err(FsError::Exists),
        None if exchange => return Err(FsError::NotFound),
        Some((_, t)) if t.ino == from.1.ino => return Ok(RenameVerdict::Nothing(t.ino)),
        _ if new_dir.project != dir.project => return Err(FsError::CrossDevice),
        Some(_) => new_dir.may_change()?,
        None => new_dir.may_grow()?,
    }
    let source_dir = from.1.kind == FileKind::Directory;
    if let (Some((_, t)), false) = (&target, exchange) {
        match (source_dir, t.kind == FileKind::Directory) {
            (true, false) => return Err(FsError::NotDirectory),
            (false, true) => return Err(FsError::IsDirectory),
            _ => {}
        }
    }
    let remote = !p.owns(from.1.ino) || target.as_ref().is_some_and(|(_, t)| !p.owns(t.ino));
    if remote { elsewhere(p, x) } else { check_inodes(p, x, from, target) }
}

/// The part of the checks that looks at inodes, all of which are in this partition.
fn check_inodes(
    p: &Partition,
    x: &Rename,
    from: (DentryKey, Dentry),
    target: Option<(DentryKey, Dentry)>,
) -> FsResult<RenameVerdict> {
    let exchange = x.mode == RenameMode::Exchange;
    if x.parent != x.new_parent {
        if from.1.kind == FileKind::Directory && !may_move(p, from.1.ino, x.new_parent)? {
            return elsewhere(p, x);
        }
        if let (Some((_, t)), true) = (&target, exchange)
            && t.kind == FileKind::Directory
            && !may_move(p, t.ino, x.parent)?
        {
            return elsewhere(p, x);
        }
    }
    if matches!(x.mode, RenameMode::Whiteout { .. }) {
        p.can_alloc()?;
    }
    p.may_lose_name(&p.inode_to_change(from.1.ino)?)?;
    locks::link_free(p, from.1.ino)?;
    if let Some((_, t)) = &target {
        p.may_lose_name(&p.inode_to_change(t.ino)?)?;
        locks::link_free(p, t.ino)?;
        if t.kind == FileKind::Directory && !exchange {
            removable(p, t.ino)?;
        }
    }
    let (to, target) = match target {
        Some((key, t)) => (key, Some(t)),
        None => (p.free_cookie(x.new_parent, &x.new_name)?, None),
    };
    Ok(RenameVerdict::Local { from, to, target })
}

pub(super) fn plan(p: &Partition, x: &Rename) -> WritePlan {
    if matches!(check(p, x), Ok(RenameVerdict::Transaction)) { WritePlan::Transaction } else { WritePlan::Local }
}

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &Rename) -> FsResult<WriteReply> {
    let (from_key, from, to, target) = match check(p, x)? {
        RenameVerdict::Nothing(ino) => return Ok(WriteReply::Renamed { ino, replaced: None }),
        RenameVerdict::Transaction => return Err(FsError::Conflict),
        RenameVerdict::Local { from: (key, from), to, target } => (key, from, to, target),
    };
    p.sort_leaving(cx, x.parent, &x.name)?;
    if x.mode == RenameMode::Exchange {
        p.sort_leaving(cx, x.new_parent, &x.new_name)?;
    }
    let dir = |d: &Dentry| i32::from(d.kind == FileKind::Directory);
    let came = dir(&from);
    let left = target.as_ref().map_or(0, dir);
    let (ino, replaced) = (from.ino, target.as_ref().map(|t| t.ino));
    let mut reply = WriteReply::Renamed { ino, replaced };
    if x.mode == RenameMode::Exchange {
        let Some(other) = &target else { return Err(FsError::NotFound) };
        p.add_name(from_key, &x.name, other.ino, other.kind);
        p.add_name(to, &x.new_name, from.ino, from.kind);
        settle(p, cx, other.ino, x.parent)?;
        links(p, cx, x, left - came, came - left)?;
    } else {
        if let RenameMode::Whiteout { uid, gid, .. } = x.mode {
            let inode = whiteout(cx, &p.dir(x.parent)?, uid, gid);
            let whiteout = p.new_inode(&inode)?;
            p.add_name(from_key, &x.name, whiteout, inode.kind);
            reply = WriteReply::WhitedOut { ino, replaced, whiteout };
        } else {
            p.t.dentries.remove(&from_key);
        }
        p.add_name(to, &x.new_name, from.ino, from.kind);
        if let Some(t) = &target {
            p.drop_link(cx, t.ino, Some((x.new_parent, &x.new_name)))?;
        }
        links(p, cx, x, -came, came - left)?;
    }
    settle(p, cx, from.ino, x.new_parent)?;
    Ok(reply)
}

/// Both directories: times and links.
fn links(p: &mut Partition, cx: &Cx, x: &Rename, old: i32, new: i32) -> FsResult<()> {
    if x.parent == x.new_parent {
        p.touch_dir(cx, x.parent, old + new)?;
    } else {
        p.touch_dir(cx, x.parent, old)?;
        p.touch_dir(cx, x.new_parent, new)?;
    }
    Ok(())
}

/// The moved inode: ctime, parent, depth hint.
fn settle(p: &mut Partition, cx: &Cx, ino: Ino, parent: Ino) -> FsResult<()> {
    p.moved(cx, ino, parent)?;
    let mut inode = p.inode(ino)?;
    if inode.is_dir() {
        inode.depth = p.inode(parent)?.depth.saturating_add(1);
        p.put_inode(ino, &inode);
    }
    Ok(())
}
