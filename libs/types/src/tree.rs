//! The queries of `fusefs du` to the partitions of a volume. Each partition counts what it has of a directory tree, and
//! names what others have of it. `meta-state` serves the queries, and the command combines the replies.

use crate::Ino;

/// A query to the leader of a partition for what is in these directories and below them.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct TreeQuery {
    /// Directories of this partition. The last one is counted first.
    pub dirs: Vec<Ino>,
    /// Readdir cookie from which on the last directory is counted, 0 = it was not begun.
    pub from: u64,
    /// Files of this partition that have their names in others.
    pub files: Vec<Ino>,
}

/// Sums over a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct TreeSum {
    /// Everything that is no directory.
    pub files: u64,
    /// Directories.
    pub dirs: u64,
    /// Sizes of the files, holes included.
    pub bytes: u64,
    /// Bytes that are stored for them.
    pub stored: u64,
}

impl TreeSum {
    /// Adds another part of the tree.
    pub fn add(&mut self, other: &TreeSum) {
        self.files = self.files.saturating_add(other.files);
        self.dirs = self.dirs.saturating_add(other.dirs);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.stored = self.stored.saturating_add(other.stored);
    }
}

/// A file with several names. It counts once, and only the asker sees all names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkedFile {
    /// Inode.
    pub ino: Ino,
    /// Size.
    pub bytes: u64,
    /// Bytes that are stored for it.
    pub stored: u64,
}

/// Reply to a [`TreeQuery`]: as much as one reply counts.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct TreePage {
    /// What was counted.
    pub sum: TreeSum,
    /// Directories of this partition that are left, in the order that a query uses.
    pub dirs: Vec<Ino>,
    /// As in the query.
    pub from: u64,
    /// Directories that other partitions have.
    pub dirs_elsewhere: Vec<Ino>,
    /// Files that other partitions have.
    pub files_elsewhere: Vec<Ino>,
    /// Files with several names, which are not in the sum.
    pub linked: Vec<LinkedFile>,
}
