//! Gives exported entries their owners, modes, times and extended attributes. Reports what the target refuses.

use super::tree::{PointTree, TreeEntry};
use fusefs_types::{Attr, FileKind, Time};
use rustix::fs::{self, AtFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use std::{fs::File, os::unix::fs::MetadataExt};

const SET_ID: u16 = 0o6000;

fn times(attr: &Attr) -> Timestamps {
    let spec = |time: Time| Timespec { tv_sec: time.split().0, tv_nsec: time.split().1.into() };
    Timestamps { last_access: spec(attr.atime), last_modification: spec(attr.mtime) }
}

/// Only root gives files away.
fn owner(attr: &Attr) -> Option<(Option<Uid>, Option<Gid>)> {
    let id = |raw: u32| Some(raw).filter(|raw| *raw != u32::MAX);
    nix::unistd::geteuid().is_root().then(|| (id(attr.uid).map(Uid::from_raw), id(attr.gid).map(Gid::from_raw)))
}

fn mode(bits: u16) -> Mode {
    Mode::from_raw_mode(fs::RawMode::from(bits))
}

fn check<T, E: std::fmt::Display>(
    tree: &PointTree<'_>,
    entry: &TreeEntry,
    what: &str,
    done: Result<T, E>,
) -> Option<T> {
    done.map_err(|error| tree.lessened(entry, format_args!("{what}: {error}"))).ok()
}

/// For a file or a directory. The owner comes first, since changing it clears privileges.
pub(super) fn set_on_open(tree: &PointTree<'_>, entry: &TreeEntry, file: &File) {
    let attr = &entry.attr;
    if let Some((uid, gid)) = owner(attr) {
        check(tree, entry, "owner", fs::fchown(file, uid, gid));
    }
    if attr.kind == FileKind::Directory {
        for inherited in ["system.posix_acl_access", "system.posix_acl_default"] {
            let _ = fs::fremovexattr(file, inherited); // usually there is none
        }
    }
    let mut xattrs = check(tree, entry, "extended attributes", tree.xattrs(attr.ino)).unwrap_or_default();
    xattrs.sort_by_key(|(name, _)| name.starts_with(b"system.")); // an ACL may take the right to write
    for (name, value) in xattrs {
        check(
            tree,
            entry,
            &String::from_utf8_lossy(&name),
            fs::fsetxattr(file, &name[..], &value, XattrFlags::empty()),
        );
    }
    let is_set_id = attr.mode & SET_ID != 0 && attr.kind == FileKind::Regular;
    let is_unsafe = is_set_id && !file.metadata().is_ok_and(|now| (now.uid(), now.gid()) == (attr.uid, attr.gid));
    if is_unsafe {
        tree.lessened(entry, "set-id bits, since it has another owner");
    }
    check(tree, entry, "mode", fs::fchmod(file, mode(if is_unsafe { attr.mode & !SET_ID } else { attr.mode })));
    check(tree, entry, "times", fs::futimens(file, &times(attr)));
}

/// For what cannot be opened, in a private directory.
pub(super) fn set_by_name(tree: &PointTree<'_>, entry: &TreeEntry, dir: &File, name: &str) {
    let attr = &entry.attr;
    if let Some((uid, gid)) = owner(attr) {
        check(tree, entry, "owner", fs::chownat(dir, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW));
    }
    if attr.kind != FileKind::Symlink {
        check(tree, entry, "mode", fs::chmodat(dir, name, mode(attr.mode), AtFlags::empty()));
    }
    for (name, _) in check(tree, entry, "extended attributes", tree.xattrs(attr.ino)).unwrap_or_default() {
        tree.lessened(entry, String::from_utf8_lossy(&name));
    }
    check(tree, entry, "times", fs::utimensat(dir, name, &times(attr), AtFlags::SYMLINK_NOFOLLOW));
}
