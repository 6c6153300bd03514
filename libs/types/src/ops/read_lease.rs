//! What a read and its reply carry for a read lease (`docs/design/read-leases.md`).

use crate::{Hlc, Ino, Time, ops::Read};

/// Changes that a leader remembers for its readers. A client that has missed more empties its cache.
pub const CHANGES_MAX: usize = 16 << 10;
/// Closed files that a mount keeps open at their partitions.
pub const KEPT_FILES_MAX: usize = 16 << 10;
/// Further files that an open may name.
pub const SIBLINGS_MAX: usize = 64;
/// Inodes that a narrow grant may cover: a page of a listing and its directory.
pub const COVERED_MAX: usize = crate::limits::READDIR_ENTRIES_MAX + 1;
/// An [`order`](crate::ops::Envelope::order) has the client's incarnation above so many bits.
pub const ORDER_BITS: u32 = 40;

/// A state of a partition. The default is no state at all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangePosition {
    /// Names one term of one leader. Counts of different epochs do not compare.
    pub epoch: u64,
    /// Changes that this leader has applied.
    pub count: u64,
}

/// An inode has changed, or a name in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InodeChange {
    /// The inode.
    pub ino: Ino,
    /// Its new access time, if nothing else has changed.
    /// Without the value, a reader would evict its own cache whenever it reports access times.
    pub atime: Option<Time>,
}

/// A file that is opened for reading ahead of need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sibling {
    /// The file.
    pub ino: Ino,
    /// Its first extents are wanted.
    pub with_extents: bool,
}

impl Sibling {
    /// The open that it stands for.
    pub fn open(self) -> Read {
        Read::Open { ino: self.ino, write: false, name: None, beyond: self.with_extents.then_some(Hlc(0)) }
    }
}

/// A client asks for a read lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadLeaseRequest {
    /// The state that its cache shows.
    pub since: ChangePosition,
    /// With an open: up to [`SIBLINGS_MAX`] files to open too, if the lease is granted.
    pub siblings: Vec<Sibling>,
    /// Inline bytes that their replies may have together.
    pub sibling_bytes: u64,
    /// The client accepts a narrow lease if it cannot have a full one.
    pub accepts_narrow: bool,
}

/// Limits a lease to the inodes that the leader has covered for this client since it began its present table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NarrowScope {
    /// Numbers the leader's table within the epoch. Nothing that was cached under another table, or under a full lease,
    /// is covered.
    pub table: u64,
    /// The inodes of this reply that the client may cache. Names count as their directory.
    pub covered: Vec<Ino>,
}

impl Read {
    /// Whether a client may serve it from its cache under a read lease.
    pub fn is_leasable(&self) -> bool {
        match self {
            Read::Open { ino, write, name, .. } => !write && name.as_ref().is_none_or(|(dir, _)| dir != ino),
            Read::Lookup { .. }
            | Read::GetAttr { .. }
            | Read::GetAttrs { .. }
            | Read::ReadDir { .. }
            | Read::ReadLink { .. } => true,
            _ => false,
        }
    }

    /// The same read with a request for a lease.
    pub fn with_lease(self, request: ReadLeaseRequest) -> Read {
        Read::Leased { ino: self.route().ino, read: Box::new(self), request: Box::new(request) }
    }

    /// The same read without one.
    pub fn without_lease(&self) -> &Read {
        if let Read::Leased { read, .. } = self { read } else { self }
    }
}
