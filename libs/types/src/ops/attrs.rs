//! Operations on attributes and extended attributes.

use crate::{Hlc, Ino, Mode, Time};
use bytes::Bytes;

/// How a timestamp is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetTime {
    /// UTIME_NOW: the stamp of the command.
    Now,
    /// An explicit value, never clamped.
    At(Time),
}

/// chmod, chown, truncate, utimens in one command; `None` leaves a field alone.
///
/// A size below the current one cuts extents and bumps `trunc_seq`; a larger one makes a hole. Changing the owner or
/// the size clears set-uid and set-gid as Linux does when `kill_priv` is set.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct SetAttr {
    /// Inode.
    pub ino: Ino,
    /// New permission bits.
    pub mode: Option<Mode>,
    /// New owner.
    pub uid: Option<u32>,
    /// New group.
    pub gid: Option<u32>,
    /// New size.
    pub size: Option<u64>,
    /// New access time.
    pub atime: Option<SetTime>,
    /// New modification time.
    pub mtime: Option<SetTime>,
    /// Explicit ctime (fuser passes FATTR_CTIME from writeback mounts only); normally None.
    pub ctime: Option<Time>,
    /// Clear set-uid/set-gid.
    pub kill_priv: bool,
    /// Flags of chattr(1), see [`crate::attr::inode_flags::change`]. From feature level 5 on.
    pub flags: Option<u32>,
}

/// When a client has read an inode last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadTime {
    /// File, directory or link.
    pub ino: Ino,
    /// Its version then. What has been changed since keeps the access time that it got with the change or before.
    pub change: Hlc,
    /// Access time, clamped to the leader's now.
    pub atime: Time,
}

/// Access times that reading has changed, of inodes of one partition. Neither ctime nor version follow, so nothing that
/// clients have cached becomes void. Access times only grow by this. An inode that is gone, has been changed since, or
/// belongs to another partition is passed over.
///
/// Errors: Invalid for more than [`crate::limits::ATIMES_MAX`]. Reply: `Committed` without attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAtimes {
    /// One for each inode.
    pub times: Vec<ReadTime>,
}

/// XATTR_CREATE / XATTR_REPLACE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum XattrMode {
    /// Create or replace.
    #[default]
    Any,
    /// Exists if present.
    Create,
    /// NoData if absent.
    Replace,
}

/// setxattr(2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetXattr {
    /// Inode.
    pub ino: Ino,
    /// Full name, e.g. `user.a`.
    pub name: Bytes,
    /// Value, at most 64 KiB.
    pub value: Bytes,
    /// Flags.
    pub mode: XattrMode,
    /// Clear set-gid: an access control list comes from a user who is not in the inode's group.
    pub kill_set_gid: bool,
}

/// removexattr(2). NoData when absent, unless it is an access control list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoveXattr {
    /// Inode.
    pub ino: Ino,
    /// Full name.
    pub name: Bytes,
}

/// Bytes that an extended attribute counts against quotas. Access control lists are short and are inherited by new
/// inodes, so they count as a part of the inode.
pub fn xattr_charge(name: &[u8], value_len: usize) -> u64 {
    if crate::acl::AclKind::of(name).is_some() { 0 } else { (name.len() + value_len) as u64 }
}
