//! The replies of a partition.

use super::read_lease::{ChangePosition, InodeChange, NarrowScope};
use crate::{
    Attr, Extent, FileKind, Ino, Name,
    external::ExternalUse,
    lock::{HeldLock, WaitingCall},
    quota::{OwnerQuota, TreeQuota},
    space::PartitionUsage,
    trash::{RemovedId, RemovedName},
};
use bytes::Bytes;

/// Link count of a file in [`WriteReply::Unlinked`] if the reply comes from a client that knows only the file's name.
pub const NLINK_UNKNOWN: u32 = u32::MAX;

/// The reply to a mutation, as it is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteReply {
    /// create: the inode; `existed` when a non-exclusive create found it. `parent` = attributes of the directory after
    /// the operation, when its inode is in the same partition (it is: dentries live with their parent).
    Created {
        /// New or found inode.
        attr: Attr,
        /// Found.
        existed: bool,
        /// Directory afterwards.
        parent: Attr,
    },
    /// link
    Linked {
        /// Inode afterwards.
        attr: Attr,
        /// Directory afterwards.
        parent: Attr,
    },
    /// unlink, rmdir
    Unlinked {
        /// Inode that lost the name.
        ino: Ino,
        /// Its link count afterwards, or [`NLINK_UNKNOWN`].
        nlink: u32,
        /// Directory afterwards.
        parent: Attr,
    },
    /// rename
    Renamed {
        /// Moved inode.
        ino: Ino,
        /// Replaced inode (or the exchanged one), if any.
        replaced: Option<Ino>,
    },
    /// rename that left a whiteout
    WhitedOut {
        /// Moved inode.
        ino: Ino,
        /// Replaced inode, if any.
        replaced: Option<Ino>,
        /// New inode under the old name.
        whiteout: Ino,
    },
    /// setattr, xattrs
    Attr(Attr),
    /// commit
    Committed(Vec<Attr>),
    /// append
    Appended {
        /// Offset the bytes got.
        offset: u64,
        /// Inode afterwards.
        attr: Attr,
    },
    /// copyrange
    Copied {
        /// Bytes copied; 0 at the end of the source.
        len: u64,
        /// Inode afterwards.
        attr: Attr,
    },
    /// reserve
    Reserved {
        /// Bytes from the start of the range on that are allocated now.
        len: u64,
        /// Inode afterwards.
        attr: Attr,
    },
    /// setlock: granted or removed.
    Locked {
        /// The inode. What a client cached of another version is void.
        attr: Attr,
        /// For this long no other session has given up a lock on the inode; 0 = not known. The leader adds it to each
        /// reply, and it is not stored.
        quiet_ms: u32,
    },
    /// setlock: not granted, this lock is in the way.
    LockBlocked(HeldLock),
    /// delegate
    Delegated(Delegated),
    /// delegateempty: those that were given, perhaps none. They come without inode numbers.
    DelegatedEmpty(Vec<Delegated>),
}

impl WriteReply {
    /// All attributes in it.
    pub fn attrs_mut(&mut self) -> Vec<&mut Attr> {
        match self {
            WriteReply::Created { attr, parent, .. } | WriteReply::Linked { attr, parent } => vec![attr, parent],
            WriteReply::Unlinked { parent, .. } => vec![parent],
            WriteReply::Attr(attr)
            | WriteReply::Locked { attr, .. }
            | WriteReply::Appended { attr, .. }
            | WriteReply::Copied { attr, .. }
            | WriteReply::Reserved { attr, .. }
            | WriteReply::Delegated(Delegated { attr, .. }) => vec![attr],
            WriteReply::Committed(all) => all.iter_mut().collect(),
            WriteReply::DelegatedEmpty(all) => all.iter_mut().map(|given| &mut given.attr).collect(),
            WriteReply::Renamed { .. } | WriteReply::WhitedOut { .. } | WriteReply::LockBlocked(_) => Vec::new(),
        }
    }
}

/// A directory that the session has for itself from now on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegated {
    /// The directory.
    pub attr: Attr,
    /// Its depth below the root, as far as it is counted.
    pub depth: u8,
    /// Number of the delegation, never 0.
    pub delegation: u64,
    /// Highest sequence number of a write-behind operation that the partition has applied.
    pub watermark: u64,
    /// Feature level at which the client executes write-behind operations, as long as the delegation lives.
    /// It makes the results equal across versions.
    pub level: u32,
    /// Inode numbers that only this delegation gives to new inodes, `[next, end)`.
    pub numbers: Vec<(u64, u64)>,
}

/// One directory entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// Name.
    pub name: Name,
    /// Inode.
    pub ino: Ino,
    /// Type.
    pub kind: FileKind,
    /// Position; pass it as `after` to continue.
    pub cookie: u64,
    /// Attributes when asked for and the inode lives in this partition.
    pub attr: Option<Attr>,
}

/// Reply to a [`Read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadReply {
    /// lookup: `ino` None = no such name. `attr` is None when the inode lives in another partition (ask there).
    Entry {
        /// Inode and type of the name.
        entry: Option<(Ino, FileKind)>,
        /// Attributes of the inode if local.
        attr: Option<Attr>,
        /// Attributes of the directory.
        parent: Attr,
        /// For so many milliseconds from when the query was sent, no other session changes a name in the directory.
        /// 0 = no lease was granted.
        lease_ms: u32,
    },
    /// leaseentries
    EntryLeases {
        /// For each entry: it exists, and no other session changes it during the lease.
        granted: Vec<bool>,
        /// The length of the lease, from when the request was sent.
        lease_ms: u32,
    },
    /// getattr, open ([`Read::Open`](super::Read::Open) may ask for more)
    Attr(Attr),
    /// getattrs; metanodes of earlier versions reply with [`ReadReply::Attr`].
    Attrs {
        /// Attributes of the inode.
        attr: Attr,
        /// Those of others.
        others: Vec<Attr>,
    },
    /// close
    Closed,
    /// readlink
    Target(Bytes),
    /// readdir; `end` when nothing follows. `parent` = the directory.
    Entries {
        /// Entries in cookie order.
        entries: Vec<DirEntry>,
        /// No more entries.
        end: bool,
        /// Directory attributes.
        dir: Attr,
    },
    /// getxattr
    Xattr(Bytes),
    /// listxattr
    XattrNames(Vec<Bytes>),
    /// extents in file order; inline bytes by position in `extents` (empty for others). `end` = offset up to which the
    /// reply is complete: at most EXTENTS_REPLY_MAX extents and INLINE_REPLY_BYTES_MAX inline bytes go into one. Holes
    /// are what no extent covers.
    Extents {
        /// Attributes at the same instant.
        attr: Attr,
        /// Extents, sliced to the asked range.
        extents: Vec<Extent>,
        /// Bytes of inline extents: (index into `extents`, bytes). An external extent has its encoded object here.
        inline: Vec<(u32, Bytes)>,
        /// Complete up to here.
        end: u64,
    },
    /// getlock
    Lock {
        /// None = nothing is in the way.
        held: Option<HeldLock>,
        /// For the next query of the same call ([`LockAsk::Waits`](crate::lock::LockAsk::Waits)), else 0.
        ticket: u64,
    },
    /// listlocks, by owner and offset
    Locks(Vec<HeldLock>),
    /// lockwaits
    LockWaits(Vec<WaitingCall>),
    /// listtrash
    Trash {
        /// Removed names, by inode and time.
        names: Vec<RemovedName>,
        /// Where to go on; None = there are no more.
        next: Option<RemovedId>,
    },
    /// pristine, externals
    Externals {
        /// What was found.
        uses: Vec<ExternalUse>,
        /// File and offset with which to go on; None = there is no more.
        next: Option<(Ino, u64)>,
    },
    /// statfs
    StatFs(PartitionUsage),
    /// quotas, by number. One that was asked for is always there.
    Quotas(Vec<TreeQuota>),
    /// owners
    Owners(Vec<OwnerQuota>),
    /// sign
    SignedUrl(String),
    /// sign, with an upload
    Relayed(crate::signing::RelayOutcome),
    /// Another reply, with a read lease.
    Leased(Box<ReadReply>, ReadLeaseGrant),
}

/// A leader has granted a read lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadLeaseGrant {
    /// For so long from when the request was sent, no other session changes what the lease covers.
    pub lease_ms: u32,
    /// The state from which all replies come.
    pub position: ChangePosition,
    /// What has changed since the position of the request. None: anything may have.
    pub changes: Option<Vec<InodeChange>>,
    /// The replies for those siblings that are open now.
    pub opened: Vec<ReadReply>,
    /// None: the lease is full, and covers the whole partition.
    pub narrow: Option<NarrowScope>,
}

impl ReadReply {
    /// The attributes of the directories that a lookup or getattr has found.
    pub fn directories_mut(&mut self) -> impl Iterator<Item = &mut Attr> {
        let (first, others) = match self {
            ReadReply::Attr(attr) | ReadReply::Entry { attr: Some(attr), .. } => (Some(attr), None),
            ReadReply::Attrs { attr, others } => (Some(attr), Some(others)),
            _ => (None, None),
        };
        first.into_iter().chain(others.into_iter().flatten()).filter(|attr| attr.kind == FileKind::Directory)
    }
}
