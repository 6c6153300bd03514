//! setxattr(2), removexattr(2), and their reads.
//!
//! - Name: 1..=255 bytes without NUL (Range otherwise); `system.*` is NotSupported, but for access control lists from
//!   feature level 5 on. Value above 64 KiB: TooBig. All names of an inode together above 64 KiB: NoSpace.
//! - Create on a present one: Exists; Replace or remove of an absent one: NoData. An absent access control list may be
//!   removed, and an absent access list reads as the permission bits.
//! - NotPermitted for inodes that are immutable or only grow.
//! - ctime and version change, mtime does not.

use super::acl;
use crate::{
    Cx, Partition,
    codec::Put,
    record::{Inode, Xattr, XattrKey},
};
use bytes::Bytes;
use fusefs_types::{
    FsError, FsResult, Ino,
    acl::{Acl, AclKind},
    limits,
    ops::{ACL_LEVEL, RemoveXattr, SetXattr, WriteReply, XattrMode},
};

/// Names of attributes that cost a command about as much as a record that it removes.
const LOOKS_PER_CUT: usize = 16;

impl Partition {
    /// All attributes of an inode in name order.
    pub(crate) fn xattrs_of(&self, ino: Ino) -> impl Iterator<Item = (XattrKey, Xattr)> {
        let mut prefix = Vec::with_capacity(8);
        prefix.key64(ino.0);
        self.t.xattrs.prefix(prefix)
    }
}

fn check_name(p: &Partition, name: &Bytes) -> FsResult<()> {
    if name.is_empty() || name.len() > limits::XATTR_NAME_MAX || name.contains(&0) {
        return Err(FsError::Range);
    }
    let is_list = p.level() >= ACL_LEVEL && AclKind::of(name).is_some();
    if name.starts_with(b"system.") && !is_list { Err(FsError::NotSupported) } else { Ok(()) }
}

pub(super) fn set(p: &mut Partition, cx: &mut Cx, x: &SetXattr) -> FsResult<WriteReply> {
    check_name(p, &x.name)?;
    if x.value.len() > limits::XATTR_VALUE_MAX {
        return Err(FsError::TooBig);
    }
    let mut inode = p.inode_to_change(x.ino)?;
    inode.may_change()?;
    if let Some(kind) = AclKind::of(&x.name)
        && !acl::take(&mut inode, kind, x)?
    {
        return Ok(forget(p, cx, inode, XattrKey { ino: x.ino, name: x.name.clone() }));
    }
    let key = XattrKey { ino: x.ino, name: x.name.clone() };
    match (p.t.xattrs.contains(&key), x.mode) {
        (true, XattrMode::Create) => return Err(FsError::Exists),
        (false, XattrMode::Replace) => return Err(FsError::NoData),
        (true, _) => {}
        (false, _) => {
            let names: usize = p.xattrs_of(x.ino).map(|(k, _)| k.name.len() + 1).sum();
            // An inode can have thousands of names, and one command many such operations: see `crate::answered`.
            cx.cuts = cx.cuts.saturating_sub(inode.xattrs as usize / LOOKS_PER_CUT);
            if names + x.name.len() + 1 > limits::XATTR_LIST_MAX {
                return Err(FsError::NoSpace);
            }
            inode.xattrs += 1;
        }
    }
    p.t.xattrs.put(&key, &Xattr { value: x.value.clone() });
    inode.touch(cx.stamp_after(inode.change));
    p.put_inode(x.ino, &inode);
    Ok(WriteReply::Attr(inode.attr(x.ino)))
}

pub(super) fn remove(p: &mut Partition, cx: &mut Cx, x: &RemoveXattr) -> FsResult<WriteReply> {
    check_name(p, &x.name)?;
    let mut inode = p.inode_to_change(x.ino)?;
    inode.may_change()?;
    let key = XattrKey { ino: x.ino, name: x.name.clone() };
    match AclKind::of(&x.name) {
        Some(kind) => inode.flags &= !kind.flag(),
        None if p.t.xattrs.contains(&key) => {}
        None => return Err(FsError::NoData),
    }
    Ok(forget(p, cx, inode, key))
}

/// Removes an attribute if it is there, and stores the inode if anything of it changes.
fn forget(p: &mut Partition, cx: &Cx, mut inode: Inode, key: XattrKey) -> WriteReply {
    let had = p.t.xattrs.remove(&key);
    inode.xattrs = inode.xattrs.saturating_sub(u32::from(had));
    if had || p.t.inodes.get(&key.ino).as_ref() != Some(&inode) {
        inode.touch(cx.stamp_after(inode.change));
        p.put_inode(key.ino, &inode);
    }
    WriteReply::Attr(inode.attr(key.ino))
}

/// A write makes the file another program: it loses the capabilities that the old one was given.
pub(super) fn drop_capability(p: &mut Partition, ino: Ino, inode: &mut Inode) {
    let name = Bytes::from_static(limits::XATTR_CAPABILITY.as_bytes());
    if inode.xattrs > 0 && p.t.xattrs.remove(&XattrKey { ino, name }) {
        inode.xattrs -= 1;
    }
}

pub(super) fn get(p: &Partition, ino: Ino, name: &Bytes) -> FsResult<Bytes> {
    check_name(p, name)?;
    let inode = p.inode(ino)?;
    let value = p.t.xattrs.get(&XattrKey { ino, name: name.clone() }).map(|x| x.value);
    match (AclKind::of(name), value) {
        (Some(AclKind::Access), Some(list)) => Ok(Acl::parse(&list)?.ok_or(FsError::Corrupt)?.value(inode.mode)),
        // Clients ask when they have seen a list. In the mode that they know its mask stands for the group's rights.
        (Some(AclKind::Access), None) => Ok(Acl::of_mode(inode.mode).value(inode.mode)),
        (_, value) => value.ok_or(FsError::NoData),
    }
}

pub(super) fn list(p: &Partition, ino: Ino) -> FsResult<Vec<Bytes>> {
    p.inode(ino)?;
    Ok(p.xattrs_of(ino).map(|(k, _)| k.name).collect())
}
