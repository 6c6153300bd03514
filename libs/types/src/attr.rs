//! Inode attributes as they travel.

use crate::{Ino, hlc::Hlc};

/// Nanoseconds since 1970-01-01 UTC; negative before. Covers 1677..2262.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Time(pub i64);

impl Time {
    /// Seconds (rounded down) and nanoseconds 0..1e9.
    pub fn split(self) -> (i64, u32) {
        (self.0.div_euclid(1_000_000_000), self.0.rem_euclid(1_000_000_000) as u32)
    }
    /// From seconds and nanoseconds, saturating.
    pub fn join(sec: i64, nsec: u32) -> Time {
        Time(sec.saturating_mul(1_000_000_000).saturating_add(i64::from(nsec)))
    }
}

impl From<Hlc> for Time {
    fn from(h: Hlc) -> Time {
        Time(i64::try_from(h.0).unwrap_or(i64::MAX))
    }
}

/// File type; the discriminant is the `d_type` of readdir.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum FileKind {
    /// FIFO
    Fifo = 1,
    /// Character device
    CharDevice = 2,
    /// Directory
    Directory = 4,
    /// Block device
    BlockDevice = 6,
    /// Regular file
    Regular = 8,
    /// Symbolic link
    Symlink = 10,
    /// Unix socket
    Socket = 12,
}

impl FileKind {
    /// From a `d_type`.
    pub fn from_dtype(t: u8) -> Option<FileKind> {
        Some(match t {
            1 => FileKind::Fifo,
            2 => FileKind::CharDevice,
            4 => FileKind::Directory,
            6 => FileKind::BlockDevice,
            8 => FileKind::Regular,
            10 => FileKind::Symlink,
            12 => FileKind::Socket,
            _ => return None,
        })
    }
    /// The `S_IFMT` bits.
    pub fn mode_bits(self) -> u32 {
        (self as u32) << 12
    }
    /// From the `S_IFMT` bits of a mode; 0 means regular, as in mknod(2).
    pub fn from_mode(mode: u32) -> Option<FileKind> {
        match (mode >> 12) & 0xf {
            0 => Some(FileKind::Regular),
            t => FileKind::from_dtype(t as u8),
        }
    }
}

/// Permission bits with set-uid, set-gid and sticky: 0..=0o7777.
pub type Mode = u16;

/// Flags of chattr(1), numbered as Linux does (FS_IOC_GETFLAGS).
pub mod inode_flags {
    /// `i`: the inode stays as it is, and so do the names in a directory.
    pub const IMMUTABLE: u32 = 0x10;
    /// `a`: a file gets only longer, a directory only more names.
    pub const APPEND: u32 = 0x20;
    /// `d`: for dump(8).
    pub const NODUMP: u32 = 0x40;
    /// `A`: reading changes no atime.
    pub const NOATIME: u32 = 0x80;
    /// Those with which an inode loses no name, and a name is moved nowhere.
    pub const KEEP_NAMES: u32 = IMMUTABLE | APPEND;
    /// All that a program can set.
    pub const ALL: u32 = IMMUTABLE | APPEND | NODUMP | NOATIME;
    /// Only on the wire, to clients of feature level 14: another session holds this directory's delegation.
    pub const DELEGATED_ELSEWHERE: u32 = 1 << 15;

    /// What a request says that turns `old` into `new`: new values, and in the upper half which flags they are for.
    /// Another client may have set others since `old` was read. These stay.
    pub fn change(old: u32, new: u32) -> u32 {
        ((old ^ new) & ALL) << 16 | new & ALL
    }
    /// `flags` after such a change.
    pub fn changed(flags: u32, change: u32) -> u32 {
        let which = change >> 16 & ALL;
        flags & !which | change & which
    }
}

/// Attributes of one inode. `change` grows with every change of the inode (PROTOCOL 3, 45).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Attr {
    /// Inode number.
    pub ino: Ino,
    /// File type.
    pub kind: FileKind,
    /// Permission bits 0..=0o7777.
    pub mode: Mode,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Link count; directories: 2 + number of subdirectories.
    pub nlink: u32,
    /// Device number of device nodes.
    pub rdev: u32,
    /// Size in bytes.
    pub size: u64,
    /// Bytes allocated by extents (st_blocks = ceil / 512).
    pub allocated: u64,
    /// Access time.
    pub atime: Time,
    /// Modification time.
    pub mtime: Time,
    /// Status change time.
    pub ctime: Time,
    /// Birth time.
    pub btime: Time,
    /// Version: HLC stamp of the last change.
    pub change: Hlc,
    /// Files: number of truncations that shrank the file; a commit carries the number that its client saw. Directories:
    /// see [`Attr::entry_version`].
    pub trunc_seq: u64,
    /// [`inode_flags`], and which access control lists the inode has ([`crate::acl::AclKind::flag`]).
    pub flags: u32,
    /// Project (directory quota) id, inherited.
    pub project: u32,
    /// Parent of a directory; `Ino(0)` for other kinds.
    pub parent: Ino,
    /// Whether the inode has extended attributes other than access control lists (saves a getxattr).
    pub has_xattr: bool,
}

impl Attr {
    /// Of a directory: the number of commands that changed its entries (each counts once), with which a client proves
    /// that it missed nothing. It has the place that the number of truncations has in files.
    pub fn entry_version(&self) -> u64 {
        self.trunc_seq
    }
}
