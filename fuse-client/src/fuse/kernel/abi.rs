//! Numbers of the kernel's FUSE interface, up to 7.45 (Linux 6.18), and bounds-checked access to its little structs.
//!
//! The kernel writes native-endian words at fixed offsets. Nothing here casts memory: [`Fields`] walks a slice and
//! [`Out`] fills one.

use fusefs_mount_host::point::IO_BYTES;

/// Interface version that this code speaks.
pub(crate) const MAJOR: u32 = 7;
/// See [`MAJOR`].
pub(crate) const MINOR: u32 = 45;
/// Older kernels (before Linux 5.4) lack layouts that are taken for granted here.
pub(crate) const MINOR_MIN: u32 = 31;
/// The version that defines [`init::HAS_SYNCFS`].
pub(crate) const MINOR_SYNCFS: u32 = 47;

/// [`IO_BYTES`] in pages, as INIT wants it.
pub(crate) const IO_PAGES: u16 = 256;
/// Buffer of one request: header, arguments and a whole write. The kernel refuses to read into less than
/// `IO_BYTES + 80`.
pub(crate) const REQUEST_BYTES: usize = IO_BYTES as usize + 4096;

/// Bytes of `fuse_in_header`.
pub(crate) const IN_HEADER: usize = 40;
/// Bytes of `fuse_out_header`.
pub(crate) const OUT_HEADER: usize = 16;
/// Bytes of `fuse_attr`.
pub(crate) const ATTR: usize = 88;
/// Bytes of `fuse_entry_out`.
pub(crate) const ENTRY: usize = 40 + ATTR;
/// Bytes of `fuse_dirent` without its name.
pub(crate) const DIRENT: usize = 24;

/// Set in `unique` of a request that is sent again.
pub(crate) const UNIQUE_RESEND: u64 = 1 << 63;
/// nodeid of the root.
pub(crate) const ROOT_NODE: u64 = 1;

/// Opcodes.
pub(crate) mod op {
    pub(crate) const LOOKUP: u32 = 1;
    pub(crate) const FORGET: u32 = 2;
    pub(crate) const GETATTR: u32 = 3;
    pub(crate) const SETATTR: u32 = 4;
    pub(crate) const READLINK: u32 = 5;
    pub(crate) const SYMLINK: u32 = 6;
    pub(crate) const MKNOD: u32 = 8;
    pub(crate) const MKDIR: u32 = 9;
    pub(crate) const UNLINK: u32 = 10;
    pub(crate) const RMDIR: u32 = 11;
    pub(crate) const RENAME: u32 = 12;
    pub(crate) const LINK: u32 = 13;
    pub(crate) const OPEN: u32 = 14;
    pub(crate) const READ: u32 = 15;
    pub(crate) const WRITE: u32 = 16;
    pub(crate) const STATFS: u32 = 17;
    pub(crate) const RELEASE: u32 = 18;
    pub(crate) const FSYNC: u32 = 20;
    pub(crate) const SETXATTR: u32 = 21;
    pub(crate) const GETXATTR: u32 = 22;
    pub(crate) const LISTXATTR: u32 = 23;
    pub(crate) const REMOVEXATTR: u32 = 24;
    pub(crate) const FLUSH: u32 = 25;
    pub(crate) const INIT: u32 = 26;
    pub(crate) const OPENDIR: u32 = 27;
    pub(crate) const READDIR: u32 = 28;
    pub(crate) const RELEASEDIR: u32 = 29;
    pub(crate) const FSYNCDIR: u32 = 30;
    pub(crate) const GETLK: u32 = 31;
    pub(crate) const SETLK: u32 = 32;
    pub(crate) const SETLKW: u32 = 33;
    pub(crate) const ACCESS: u32 = 34;
    pub(crate) const CREATE: u32 = 35;
    pub(crate) const INTERRUPT: u32 = 36;
    pub(crate) const BMAP: u32 = 37;
    pub(crate) const DESTROY: u32 = 38;
    pub(crate) const IOCTL: u32 = 39;
    pub(crate) const POLL: u32 = 40;
    pub(crate) const NOTIFY_REPLY: u32 = 41;
    pub(crate) const BATCH_FORGET: u32 = 42;
    pub(crate) const FALLOCATE: u32 = 43;
    pub(crate) const READDIRPLUS: u32 = 44;
    pub(crate) const RENAME2: u32 = 45;
    pub(crate) const LSEEK: u32 = 46;
    pub(crate) const COPY_FILE_RANGE: u32 = 47;
    pub(crate) const SETUPMAPPING: u32 = 48;
    pub(crate) const REMOVEMAPPING: u32 = 49;
    pub(crate) const SYNCFS: u32 = 50;
    pub(crate) const TMPFILE: u32 = 51;
    pub(crate) const STATX: u32 = 52;
    pub(crate) const COPY_FILE_RANGE_64: u32 = 53;
}

/// INIT flags; bits 32 and up travel in `flags2` and need [`init::INIT_EXT`].
pub(crate) mod init {
    pub(crate) const ASYNC_READ: u64 = 1 << 0;
    pub(crate) const POSIX_LOCKS: u64 = 1 << 1;
    pub(crate) const EXPORT_SUPPORT: u64 = 1 << 4;
    pub(crate) const BIG_WRITES: u64 = 1 << 5;
    pub(crate) const DONT_MASK: u64 = 1 << 6;
    pub(crate) const FLOCK_LOCKS: u64 = 1 << 10;
    pub(crate) const AUTO_INVAL_DATA: u64 = 1 << 12;
    pub(crate) const DO_READDIRPLUS: u64 = 1 << 13;
    pub(crate) const READDIRPLUS_AUTO: u64 = 1 << 14;
    pub(crate) const ASYNC_DIO: u64 = 1 << 15;
    pub(crate) const PARALLEL_DIROPS: u64 = 1 << 18;
    pub(crate) const POSIX_ACL: u64 = 1 << 20;
    pub(crate) const MAX_PAGES: u64 = 1 << 22;
    pub(crate) const CACHE_SYMLINKS: u64 = 1 << 23;
    pub(crate) const HANDLE_KILLPRIV_V2: u64 = 1 << 28;
    pub(crate) const SETXATTR_EXT: u64 = 1 << 29;
    pub(crate) const INIT_EXT: u64 = 1 << 30;
    pub(crate) const CREATE_SUPP_GROUP: u64 = 1 << 34;
    pub(crate) const DIRECT_IO_ALLOW_MMAP: u64 = 1 << 36;
    pub(crate) const PASSTHROUGH: u64 = 1 << 37;
    pub(crate) const HAS_RESEND: u64 = 1 << 39;
    pub(crate) const ALLOW_IDMAP: u64 = 1 << 40;
    /// From [`super::MINOR_SYNCFS`] on, for a device that was opened with CAP_SYS_ADMIN.
    pub(crate) const HAS_SYNCFS: u64 = 1 << 44;
}

/// Bits of `fuse_setattr_in.valid`.
pub(crate) mod fattr {
    pub(crate) const MODE: u32 = 1 << 0;
    pub(crate) const UID: u32 = 1 << 1;
    pub(crate) const GID: u32 = 1 << 2;
    pub(crate) const SIZE: u32 = 1 << 3;
    pub(crate) const ATIME: u32 = 1 << 4;
    pub(crate) const MTIME: u32 = 1 << 5;
    pub(crate) const FH: u32 = 1 << 6;
    pub(crate) const ATIME_NOW: u32 = 1 << 7;
    pub(crate) const MTIME_NOW: u32 = 1 << 8;
    pub(crate) const KILL_SUIDGID: u32 = 1 << 11;
}

/// Flags of an OPEN reply.
pub(crate) mod fopen {
    pub(crate) const DIRECT_IO: u32 = 1 << 0;
    pub(crate) const KEEP_CACHE: u32 = 1 << 1;
}

/// FUSE_READ_LOCKOWNER, which only direct reads have.
pub(crate) const READ_LOCKOWNER: u32 = 1 << 1;
/// FUSE_WRITE_CACHE
pub(crate) const WRITE_CACHE: u32 = 1 << 0;
/// FUSE_WRITE_KILL_SUIDGID
pub(crate) const WRITE_KILL_SUIDGID: u32 = 1 << 2;
/// FUSE_SETXATTR_ACL_KILL_SGID
pub(crate) const SETXATTR_ACL_KILL_SGID: u32 = 1 << 0;
/// FUSE_RELEASE_FLOCK_UNLOCK
pub(crate) const RELEASE_FLOCK_UNLOCK: u32 = 1 << 1;
/// FUSE_LK_FLOCK
pub(crate) const LK_FLOCK: u32 = 1 << 0;
/// Extension type of supplementary groups; smaller ones are security contexts.
pub(crate) const EXT_GROUPS: u32 = 32;

/// Commands of ioctl(2) that ask for the flags of an inode and set them, with the numbers of x86 and ARM.
pub(crate) mod ioctl {
    /// FS_IOC_GETFLAGS, with the size of a long and of an int.
    pub(crate) const GET_FLAGS: [u32; 2] = [0x8008_6601, 0x8004_6601];
    /// FS_IOC_SETFLAGS
    pub(crate) const SET_FLAGS: [u32; 2] = [0x4008_6602, 0x4004_6602];
    /// FS_IOC_FSGETXATTR: the flags with other numbers, and the project.
    pub(crate) const GET_FSXATTR: u32 = 0x801c_581f;
    /// FS_IOC_FSSETXATTR
    pub(crate) const SET_FSXATTR: u32 = 0x401c_5820;
}

/// Codes of notifications, which travel as the `error` of a reply to request 0.
pub(crate) mod notify {
    pub(crate) const INVAL_INODE: i32 = 2;
    pub(crate) const INVAL_ENTRY: i32 = 3;
    pub(crate) const STORE: i32 = 4;
    pub(crate) const DELETE: i32 = 6;
    pub(crate) const RESEND: i32 = 7;
}

/// The message ended before its struct did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Short;

/// Walks a message from its front.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    /// The next `n` bytes.
    pub(crate) fn take(&mut self, n: usize) -> Result<&'a [u8], Short> {
        let (head, rest) = self.0.split_at_checked(n).ok_or(Short)?;
        self.0 = rest;
        Ok(head)
    }
    /// The next word of 16 bits.
    pub(crate) fn u16(&mut self) -> Result<u16, Short> {
        Ok(u16::from_ne_bytes(self.take(2)?.try_into().map_err(|_| Short)?))
    }
    /// The next word of 32 bits.
    pub(crate) fn u32(&mut self) -> Result<u32, Short> {
        Ok(u32::from_ne_bytes(self.take(4)?.try_into().map_err(|_| Short)?))
    }
    /// The next word of 64 bits.
    pub(crate) fn u64(&mut self) -> Result<u64, Short> {
        Ok(u64::from_ne_bytes(self.take(8)?.try_into().map_err(|_| Short)?))
    }
    /// Leaves `n` bytes out.
    pub(crate) fn skip(&mut self, n: usize) -> Result<(), Short> {
        self.take(n).map(|_| ())
    }
    /// Bytes up to the next NUL, which is passed over.
    pub(crate) fn name(&mut self) -> Result<&'a [u8], Short> {
        let end = self.0.iter().position(|b| *b == 0).ok_or(Short)?;
        let name = self.take(end)?;
        self.skip(1)?;
        Ok(name)
    }
    /// What is left.
    pub(crate) fn rest(self) -> &'a [u8] {
        self.0
    }
}

/// Room of [`Out`]: the largest fixed reply is STATX with 288 bytes and the header.
const OUT_BYTES: usize = 320;

/// A fixed-size reply under construction, on the stack; the first 16 bytes are left for the header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Out {
    bytes: [u8; OUT_BYTES],
    len: usize,
}

impl Default for Out {
    fn default() -> Out {
        Out { bytes: [0; OUT_BYTES], len: OUT_HEADER }
    }
}

impl Out {
    /// Appends bytes. The structs that are built fit by their definition; what would not is cut, and the kernel then
    /// refuses the reply by its length.
    pub(crate) fn put(&mut self, b: &[u8]) -> &mut Out {
        let n = b.len().min(OUT_BYTES - self.len);
        self.bytes[self.len..self.len + n].copy_from_slice(&b[..n]);
        self.len += n;
        self
    }
    /// Appends a word.
    pub(crate) fn u16(&mut self, v: u16) -> &mut Out {
        self.put(&v.to_ne_bytes())
    }
    /// Appends a word.
    pub(crate) fn u32(&mut self, v: u32) -> &mut Out {
        self.put(&v.to_ne_bytes())
    }
    /// Appends a word.
    pub(crate) fn u64(&mut self, v: u64) -> &mut Out {
        self.put(&v.to_ne_bytes())
    }
    /// Appends `n` zero bytes.
    pub(crate) fn zeros(&mut self, n: usize) -> &mut Out {
        self.len = (self.len + n).min(OUT_BYTES);
        self
    }
    /// The reply's body so far.
    pub(crate) fn body(&self) -> &[u8] {
        &self.bytes[OUT_HEADER..self.len]
    }
    /// Header and body of a message whose whole length is `extra` bytes more.
    pub(crate) fn finish(&mut self, error: i32, unique: u64, extra: usize) -> &[u8] {
        let len = u32::try_from(self.len + extra).unwrap_or(u32::MAX);
        self.bytes[..4].copy_from_slice(&len.to_ne_bytes());
        self.bytes[4..8].copy_from_slice(&error.to_ne_bytes());
        self.bytes[8..16].copy_from_slice(&unique.to_ne_bytes());
        &self.bytes[..self.len]
    }
}
