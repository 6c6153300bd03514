//! Operations on file data.

use crate::{Extent, Ino, Mode, Time};
use bytes::Bytes;

/// Bytes or references that a commit adds to a file. They are in the client's journal, too, whose format is in
/// `libs/data-path/src/journal/format.rs`.
/// Moving extents or shrinking a file needs an operation, not a piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// Bytes already in an object (or allocated zeroes).
    Extent(Extent),
    /// Bytes that ride through raft into the partition's blob file.
    Inline {
        /// File offset.
        offset: u64,
        /// The bytes, at most [`crate::limits::STAGED_COMMIT_BYTES_MAX`] over the whole commit.
        bytes: Bytes,
    },
    /// Punch a hole: `[offset, offset + len)` becomes unallocated.
    Hole {
        /// File offset.
        offset: u64,
        /// Bytes.
        len: u64,
    },
}

/// A value that an application has set, and the one that its client knew the partition to have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replaced<T> {
    /// The old one.
    pub from: T,
    /// The new one.
    pub to: T,
}

impl<T: PartialEq> Replaced<T> {
    /// The value after the partition has received this. `newer`: the inode has changed since. If another client has
    /// set the value meanwhile, its value stays.
    pub fn over(self, present: T, newer: bool) -> T {
        if newer && present != self.from { present } else { self.to }
    }
}

/// Attributes that an application has set behind uncommitted bytes. They take effect with the commit of these bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetOnCommit {
    /// When, by the clock that stamps writes. It is the new ctime, unless that is later already.
    pub told: Time,
    /// Permission bits.
    pub mode: Option<Replaced<Mode>>,
    /// Owner.
    pub uid: Option<Replaced<u32>>,
    /// Group.
    pub gid: Option<Replaced<u32>>,
    /// New access time, never clamped.
    pub atime: Option<Time>,
    /// New modification time, never clamped.
    pub mtime: Option<Time>,
}

impl SetOnCommit {
    /// Both, where the others were set later.
    pub fn then(self, later: SetOnCommit) -> SetOnCommit {
        SetOnCommit {
            told: self.told.max(later.told),
            mode: later.mode.or(self.mode),
            uid: later.uid.or(self.uid),
            gid: later.gid.or(self.gid),
            atime: later.atime.or(self.atime),
            mtime: later.mtime.or(self.mtime),
        }
    }
}

/// Pieces of one file in journal order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitFile {
    /// Inode.
    pub ino: Ino,
    /// `trunc_seq` seen when the bytes were written; pieces older than the inode's are clipped to the smallest size
    /// since (PROTOCOL 36). It may also be the time at which they were written.
    pub trunc_seq: u64,
    /// Pieces, later ones on top.
    pub pieces: Vec<Piece>,
    /// Client-stamped mtime, None after an explicit utimens (PROTOCOL 37). Clamped to the leader's now.
    pub mtime: Option<Time>,
    /// Size may grow to this (fallocate without KEEP_SIZE, or the end of the last write).
    pub grow_to: u64,
    /// Clear set-uid/set-gid (a write by a non-owner without privilege).
    pub kill_priv: bool,
    /// What was set behind these bytes.
    pub set: Option<SetOnCommit>,
}

/// Data of one or several files of one partition becomes visible. Reply: attributes in the same order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commit {
    /// Files; all route to the same partition.
    pub files: Vec<CommitFile>,
}

/// O_APPEND write: the partition assigns the offset (PROTOCOL 38). Pieces are relative to the assigned offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// Inode.
    pub ino: Ino,
    /// Pieces with offsets relative to the old end of file.
    pub pieces: Vec<Piece>,
    /// Bytes appended.
    pub len: u64,
    /// The write was acknowledged to the application when the bytes were in the client's journal. So they are treated
    /// as those of a commit: they are not refused for lack of room or because the file is immutable by now, and the
    /// next fields count, from feature level 5 on.
    pub acknowledged: bool,
    /// As in [`CommitFile`].
    pub mtime: Option<Time>,
    /// Nothing is appended if the file was truncated to nothing after this `trunc_seq`: that came after the bytes.
    pub trunc_seq: u64,
    /// As in [`CommitFile`].
    pub kill_priv: bool,
}

impl Append {
    /// An append whose application waits for the partition.
    pub fn new(ino: Ino, pieces: Vec<Piece>, len: u64) -> Append {
        Append { ino, pieces, len, acknowledged: false, mtime: None, trunc_seq: 0, kill_priv: false }
    }
}

/// copy_file_range inside one partition: the file gets references to bytes that another file has, holes included, and
/// no byte moves. Reply: how many bytes were copied; fewer than asked at the end of the source, and when that has more
/// than [`crate::limits::COMMIT_ITEMS_MAX`] extents there. CrossDevice: the source is in another partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyRange {
    /// File that is written.
    pub ino: Ino,
    /// First byte written.
    pub offset: u64,
    /// File that is read. It may be the same; then the ranges must not overlap.
    pub from: Ino,
    /// First byte read.
    pub skip: u64,
    /// Most bytes.
    pub len: u64,
}

/// fallocate: the holes in a range become allocated zeroes, which count for every limit. No byte changes. Reply: how
/// much of the range is done; less than asked when it has more than [`crate::limits::COMMIT_ITEMS_MAX`] extents. It
/// sets no storage aside, because object stores cannot reserve space and metadata grows with the writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reserve {
    /// File.
    pub ino: Ino,
    /// First byte.
    pub offset: u64,
    /// Bytes.
    pub len: u64,
    /// The file gets no longer, also when the range ends behind it.
    pub keep_size: bool,
}
