//! setxattr(2), removexattr(2), and their reads.
//!
//! - Name: 1..=255 bytes without NUL (Range otherwise); `system.*` is NotSupported, but for access control lists from
//!   feature level 5 on. Value above 64 KiB: TooBig. All names of an inode together above 64 KiB: NoSpace.
//! - From [`XATTR_CHARGE_LEVEL`] on, names and values count as used space, and growth beyond 1 MiB for one inode is
//!   NoSpace. The attributes that an inode had before are counted when one of its attributes is set.
//! - Create on a present one: Exists; Replace or remove of an absent one: NoData. An absent access control list may be
//!   removed, and an absent access list reads as the permission bits.
//! - NotPermitted for inodes that are immutable or only grow.
//! - ctime and version change, mtime does not.

use super::acl;
use crate::{
    Behaviour, Cx, Partition,
    codec::Put,
    record::{Inode, Xattr, XattrKey},
};
use bytes::Bytes;
use fusefs_types::{
    FsError, FsResult, Ino,
    acl::{Acl, AclKind},
    limits,
    ops::{RemoveXattr, SetXattr, WriteReply, XATTR_CHARGE_LEVEL, XattrMode, xattr_charge},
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
    /// Their keys and charges. This copies no value.
    pub(crate) fn xattr_charges(&self, ino: Ino) -> impl Iterator<Item = (XattrKey, u64)> {
        let mut prefix = Vec::with_capacity(8);
        prefix.key64(ino.0);
        self.t.xattrs.prefix_lengths(prefix).map(|(key, len)| {
            let charge = key.charge(len);
            (key, charge)
        })
    }
    /// The sum of these charges.
    pub(crate) fn count_xattr_bytes(&self, ino: Ino) -> u64 {
        self.xattr_charges(ino).map(|(_, charge)| charge).sum()
    }
    /// Changes what an inode is charged for its attributes. The caller stores the inode.
    pub(crate) fn set_xattr_bytes(&mut self, inode: &mut Inode, bytes: u64) {
        self.meta.bytes = self.meta.bytes.saturating_add(bytes).saturating_sub(inode.xattr_bytes);
        inode.xattr_bytes = bytes;
    }
    /// Removes an attribute, and returns whether it was there. The caller stores the inode.
    fn remove_xattr(&mut self, inode: &mut Inode, key: &XattrKey) -> bool {
        if inode.xattr_bytes > 0 {
            let left = inode.xattr_bytes.saturating_sub(self.t.xattrs.length(key).map_or(0, |len| key.charge(len)));
            self.set_xattr_bytes(inode, left);
        }
        let had = self.t.xattrs.remove(key);
        inode.xattrs = inode.xattrs.saturating_sub(u32::from(had));
        had
    }
}

fn check_name(p: &Partition, name: &Bytes) -> FsResult<()> {
    if name.is_empty() || name.len() > limits::XATTR_NAME_MAX || name.contains(&0) {
        return Err(FsError::Range);
    }
    let is_list = p.has(Behaviour::Acls) && AclKind::of(name).is_some();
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
    let replaced = p.t.xattrs.length(&key).map(|len| key.charge(len));
    match (replaced.is_some(), x.mode) {
        (true, XattrMode::Create) => return Err(FsError::Exists),
        (false, XattrMode::Replace) => return Err(FsError::NoData),
        (true, _) => {}
        (false, _) => {
            let names: usize = p.xattr_charges(x.ino).map(|(k, _)| k.name.len() + 1).sum();
            // An inode can have thousands of names, and one command many such operations: see `crate::write_behind`.
            cx.cuts = cx.cuts.saturating_sub(inode.xattrs as usize / LOOKS_PER_CUT);
            if names + x.name.len() + 1 > limits::XATTR_LIST_MAX {
                return Err(FsError::NoSpace);
            }
            inode.xattrs += 1;
        }
    }
    charge(p, &mut inode, x, replaced.unwrap_or(0))?;
    p.t.xattrs.put(&key, &Xattr { value: x.value.clone() });
    inode.touch(cx.stamp_after(inode.change));
    p.put_inode(x.ino, &inode);
    Ok(WriteReply::Attr(inode.attr(x.ino)))
}

/// Charges the inode for an attribute that is about to replace one with the charge `replaced`. Errors: NoSpace.
fn charge(p: &mut Partition, inode: &mut Inode, x: &SetXattr, replaced: u64) -> FsResult<()> {
    // A delegate's operations have the level of their delegation, which may be older than the inode's charge.
    let before = match inode.xattr_bytes {
        0 if p.level() < XATTR_CHARGE_LEVEL => return Ok(()),
        0 => p.count_xattr_bytes(x.ino),
        counted => counted,
    };
    let after = before.saturating_sub(replaced).saturating_add(xattr_charge(&x.name, x.value.len()));
    // What a delegate has acknowledged must not be refused.
    let is_acknowledged = p.acting != 0 && !p.partial;
    if after > before.max(limits::XATTR_BYTES_MAX) && !is_acknowledged {
        return Err(FsError::NoSpace);
    }
    p.set_xattr_bytes(inode, after);
    Ok(())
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
    let had = p.remove_xattr(&mut inode, &key);
    if had || p.t.inodes.get(&key.ino).as_ref() != Some(&inode) {
        inode.touch(cx.stamp_after(inode.change));
        p.put_inode(key.ino, &inode);
    }
    WriteReply::Attr(inode.attr(key.ino))
}

/// A write makes the file another program: it loses the capabilities that the old one was given.
pub(super) fn drop_capability(p: &mut Partition, ino: Ino, inode: &mut Inode) {
    let name = Bytes::from_static(limits::XATTR_CAPABILITY.as_bytes());
    if inode.xattrs > 0 {
        p.remove_xattr(inode, &XattrKey { ino, name });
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
    Ok(p.xattr_charges(ino).map(|(k, _)| k.name).collect())
}
