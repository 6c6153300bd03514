//! The word by which the kernel names an open file or directory.

/// Bits of a handle's number.
pub(super) const NUMBER_MASK: u32 = 0xff_ffff;

/// In the flags of a handle: as to the kernel's page cache it is not like others of its kind ([`Handle::is_direct`]).
const UNUSUAL: i32 = i32::MIN;

/// In the flags of a handle: it writes to a file that had no set-id bits when it was opened.
const WRITES_PLAIN: i32 = 1 << 29;

/// What a handle was made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandleKind {
    /// open, create
    File,
    /// opendir
    Directory,
}

/// A packed handle: bits 0..32 open flags, 32..34 kind (1 file, 2 directory), 40..64 a number that tells soft state of
/// different opens apart (read-ahead of directory listings); losing that state costs only a repeated query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Handle {
    /// Open flags as given by the kernel, which leaves bit 31 to [`Handle::is_direct`] and bit 29 to the client.
    pub flags: i32,
    /// Kind.
    pub kind: HandleKind,
    /// 24-bit number.
    pub number: u32,
}

impl Handle {
    /// The word that the kernel keeps.
    pub fn pack(self) -> u64 {
        let kind = match self.kind {
            HandleKind::File => 1u64,
            HandleKind::Directory => 2,
        };
        u64::from(self.flags as u32) | (kind << 32) | (u64::from(self.number & NUMBER_MASK) << 40)
    }
    /// From a word; None if no client of ours made it.
    pub fn unpack(fh: u64) -> Option<Handle> {
        let kind = match (fh >> 32) & 0xff {
            1 => HandleKind::File,
            2 => HandleKind::Directory,
            _ => return None,
        };
        Some(Handle { flags: fh as u32 as i32, kind, number: (fh >> 40) as u32 })
    }
    /// Opened for writing.
    pub fn writes(self) -> bool {
        self.flags & libc::O_ACCMODE != libc::O_RDONLY
    }
    /// Opened for reading.
    pub fn reads(self) -> bool {
        self.flags & libc::O_ACCMODE != libc::O_WRONLY
    }
    /// Opened for appending.
    pub fn appends(self) -> bool {
        self.writes() && self.flags & libc::O_APPEND != 0
    }
    /// It bypasses the kernel's page cache. Appenders usually do, and others do not.
    pub fn is_direct(self) -> bool {
        self.appends() != (self.flags & UNUSUAL != 0)
    }
    /// Decides that.
    pub(super) fn set_direct(&mut self, direct: bool) {
        let unusual = if direct == self.appends() { 0 } else { UNUSUAL };
        self.flags = (self.flags & !UNUSUAL) | unusual;
    }
    /// The flags for a new handle of a file that has set-id bits or not.
    pub(crate) fn flags_for(flags: i32, is_set_id: bool) -> i32 {
        let writes_plain = !is_set_id && flags & libc::O_ACCMODE != libc::O_RDONLY;
        (flags & !WRITES_PLAIN) | if writes_plain { WRITES_PLAIN } else { 0 }
    }
    /// It writes to a file that had no set-id bits when it was opened.
    pub(super) fn writes_plain(self) -> bool {
        self.flags & WRITES_PLAIN != 0
    }
}
