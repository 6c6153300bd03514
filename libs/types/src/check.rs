//! The queries with which `fusefs fsck` compares the partitions of a volume, and the corrections for what it finds
//! (`docs/design/metadata.md`). `meta-state` serves the queries, compares and corrects.

use crate::{FileKind, Hlc, Ino, Name, SessionId};

/// Place of a name in the order in which a partition has its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct NamePlace {
    /// Directory.
    pub directory: Ino,
    /// Readdir cookie.
    pub cookie: u64,
}

/// Place of an inode in the order in which a partition has its inodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct InodePlace {
    /// Inode.
    pub ino: Ino,
    /// What earlier replies have counted of it: a large directory takes several.
    pub counted: CountedEntries,
}

impl From<Ino> for InodePlace {
    fn from(ino: Ino) -> InodePlace {
        InodePlace { ino, counted: CountedEntries::default() }
    }
}

/// The first entries of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct CountedEntries {
    /// Number of them.
    pub entries: u64,
    /// So many are directories.
    pub subdirs: u32,
    /// Readdir cookie of the next entry, 0 before the first page.
    pub next: u64,
    /// Version of the directory's entries ([`crate::Attr::entry_version`]).
    pub version: u64,
}

/// A query to the leader of a partition. The content of a reply was true at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckQuery {
    /// Running transactions, and free inode numbers.
    Marks,
    /// Inodes from this place on. With a list, which ascends: only those in it.
    Inodes(InodePlace, Vec<Ino>),
    /// Names from this place on. With a list, which ascends: only names of these inodes.
    Names(NamePlace, Vec<Ino>),
    /// Sessions whose changes the partition takes, from this one on.
    Sessions(SessionId),
}

/// A page of a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckPage<T, P> {
    /// What was asked for.
    pub rows: Vec<T>,
    /// Records that the partition has looked at.
    pub looked: u64,
    /// Where the next page begins; None = this is the last one.
    pub next: Option<P>,
}

/// What tells old from new in a partition.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct CheckMarks {
    /// Of all transactions that the partition coordinates, those below this number have ended everywhere.
    pub ended: u64,
    /// Number of its next transaction.
    pub next: u64,
    /// Numbers that no inode has had yet: from, to (exclusive).
    pub free: Vec<(u64, u64)>,
    /// Corrections there that are counted ([`Mend::is_counted`]).
    pub mended: u64,
}

/// An inode as its partition has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedInode {
    /// Number.
    pub ino: Ino,
    /// Type.
    pub kind: FileKind,
    /// Link count.
    pub links: u32,
    /// Directories: parent. Others `Ino(0)`.
    pub parent: Ino,
    /// Bytes. Directories: entries.
    pub size: u64,
    /// Directories: entries that are directories. Of a large one that changes while it is counted: as many as its link
    /// count says.
    pub subdirs: u32,
    /// Stamp of its last change.
    pub change: Hlc,
    /// It is in the partition's list of inodes without a name.
    pub orphan: bool,
    /// A transaction is changing its link count or parent.
    pub locked: bool,
}

/// A name as its partition has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedName {
    /// Where it is.
    pub place: NamePlace,
    /// The name itself, if the query had a list.
    pub name: Option<Name>,
    /// Inode that it names.
    pub child: Ino,
    /// Type of that inode, as the name has it.
    pub kind: FileKind,
}

/// Reply to a [`CheckQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckReply {
    /// Marks.
    Marks(CheckMarks),
    /// Inodes, in order.
    Inodes(CheckPage<CheckedInode, InodePlace>),
    /// Names, in order.
    Names(CheckPage<CheckedName, NamePlace>),
    /// Sessions, in order.
    Sessions(CheckPage<SessionId, SessionId>),
}

impl CheckReply {
    /// Records that the partition has looked at.
    pub fn looked(&self) -> u64 {
        match self {
            CheckReply::Marks(_) => 1,
            CheckReply::Inodes(page) => page.looked,
            CheckReply::Names(page) => page.looked,
            CheckReply::Sessions(page) => page.looked,
        }
    }
}

/// A correction of one partition. It names what it was made from. If that has changed since, or a transaction is
/// changing it, the partition refuses it (Conflict). A repetition changes nothing: it succeeds where the partition can
/// tell that it is one, and is refused otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mend {
    /// Removes a name of an inode that does not exist.
    DropName {
        /// Where the name is.
        place: NamePlace,
        /// What it names.
        child: Ino,
    },
    /// Gives an inode the link count and the parent that follow from its names.
    SetLinks {
        /// Inode.
        ino: Ino,
        /// Stamp of its last change.
        change: Hlc,
        /// Link count. 0: it has none already, and joins the inodes without a name, which are freed when no session has
        /// them open.
        links: u32,
        /// Directories: parent. Others `Ino(0)`.
        parent: Ino,
        /// Takes all rights from group and others: the directory that kept them out is not known any more.
        private: bool,
    },
    /// Gives an inode that has lost its names a new one.
    AddName {
        /// Directory.
        directory: Ino,
        /// Name.
        name: Name,
        /// Inode.
        child: Ino,
        /// Its type.
        kind: FileKind,
        /// [`CheckMarks::mended`] when the check began, and one more for each counted correction that its repair has
        /// made since. The partition cannot see whether the inode still needs the name. If the number is another one, a
        /// second repair may have named the inode, and a user may have moved or removed it since.
        mended: u64,
    },
    /// Has the root's partition refuse the names that earlier repairs may still want to add. It comes before the link
    /// count of a file is set: that does not include such names.
    FenceNames {
        /// As with [`Mend::AddName`]. If it is another one, the file may have got a name since it was counted.
        mended: u64,
    },
}

impl Mend {
    /// Inode whose partition executes it.
    pub fn route(&self) -> Ino {
        match self {
            Mend::DropName { place, .. } => place.directory,
            Mend::SetLinks { ino, .. } => *ino,
            Mend::AddName { directory, .. } => *directory,
            Mend::FenceNames { .. } => Ino::ROOT,
        }
    }
    /// Whether the partition counts it, so that it can tell repairs from each other.
    pub fn is_counted(&self) -> bool {
        matches!(self, Mend::AddName { .. } | Mend::FenceNames { .. })
    }
}
