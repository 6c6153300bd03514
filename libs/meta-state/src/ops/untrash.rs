//! A removed name comes back from the trash, in the same place or in another one, or is given up.
//!
//! - NotFound: the trash does not keep it any more. NotPermitted: the inode belongs to another user, or has other names
//!   and is immutable or only grows.
//! - The new name is made as by link(2), also for a directory, which is empty. It never replaces anything: Exists.
//! - The inode comes into the tree with a quota of its directory. If it has other names in another one: CrossDevice.
//! - Inode: nlink, ctime. Parent: mtime, ctime; a directory adds a link to it.
//! - An inode of another partition needs a transaction.

use super::{link, quota};
use crate::{Cx, Partition, WritePlan, locks};
use fusefs_types::{
    FsError, FsResult,
    ops::{Link, Untrash, WriteReply},
};

/// The new name as a link; None = the name is given up.
fn new_name(x: &Untrash) -> Option<Link> {
    x.to.as_ref().map(|(parent, name)| Link { ino: x.id.ino, parent: *parent, name: name.clone() })
}

pub(super) fn plan(p: &Partition, x: &Untrash) -> WritePlan {
    new_name(x).map_or(WritePlan::Local, |link| link::plan(p, &link))
}

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &Untrash) -> FsResult<WriteReply> {
    let Some(new) = new_name(x) else {
        let inode = p.can_untrash(x.id, x.uid)?;
        locks::link_free(p, x.id.ino)?;
        p.give_up(cx, x.id);
        return Ok(WriteReply::Attr(inode.attr(x.id.ino)));
    };
    let key = link::check(p, &new)?;
    if !p.owns(x.id.ino) {
        return Err(FsError::Conflict);
    }
    let project = p.dir(new.parent)?.project;
    let inode = quota::untrashed(p, cx, x.id, x.uid, project)?;
    let attr = p.untrash(cx, x.id, new.parent)?;
    p.add_name(key, &new.name, x.id.ino, inode.kind);
    let parent = p.touch_dir(cx, new.parent, i32::from(inode.is_dir()))?;
    Ok(WriteReply::Linked { attr, parent })
}
