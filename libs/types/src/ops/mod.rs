//! The operations of a partition, on one page: the table `operations!` lists them all. `proto` converts them;
//! `meta-state` executes them; `vfs` issues them. CONTRIBUTING.md names each place that a new one touches, and
//! `xtask tidy` compares its list with the code.
//!
//! Who checks permissions: the client's kernel (`default_permissions`). A partition trusts uid and gid inside a session
//! and checks structure only.

mod attrs;
mod data;
mod imports;
mod names;
mod properties;
pub mod read_lease;
mod replies;

pub use crate::{
    envelope::*,
    lock::{HeldLock, LockAsk, LockHolder, LockOp, LockOwner, LockSpace, MemoryUse, SetLock, WaitingCall},
    space::PartitionUsage,
};
pub use attrs::*;
pub use data::*;
pub use imports::*;
pub use names::*;
pub use properties::*;
pub use replies::*;

use crate::{Hlc, Ino, Name, RangeKey, quota::FileOwner};
use bytes::Bytes;
use read_lease::ReadLeaseRequest;

/// The table of all operations, handed to the macro `$make`. The enums `Write` and `Read` are made of it here, the
/// stored form of a `Write` in `meta-state`.
///
/// A `Write` begins with the tag under which partitions store it: never change one, never give it again. Then come:
/// - `name` for logs and metrics;
/// - `key`, whose owner executes (or coordinates) a `Write` and serves a `Read`. Where it is missing, the client names
///   the partition;
/// - `creates_file`: when it makes a file that its caller then has open. Missing = never;
/// - `fields` of a `Read`. A `Write` has a struct of its own name, with its contract.
///
/// The other properties of a `Write`, its feature level among them, are in `properties.rs`.
#[macro_export]
macro_rules! operations {
    ($make:ident) => {
        $make! {
            Write {
                /// create, mknod, mkdir, symlink
                0 Create { name: "create", key: |x| x.parent, creates_file: |x| x.node == NewNode::File }
                /// link
                1 Link { name: "link", key: |x| x.parent }
                /// unlink, rmdir
                2 Unlink { name: "unlink", key: |x| x.parent }
                /// rename
                3 Rename { name: "rename", key: |x| x.parent }
                /// chmod, chown, truncate, utimens
                4 SetAttr { name: "setattr", key: |x| x.ino }
                /// data
                5 Commit { name: "commit", key: |x| x.files.first().map_or(Ino(0), |f| f.ino) }
                /// O_APPEND data
                6 Append { name: "append", key: |x| x.ino }
                /// setxattr
                7 SetXattr { name: "setxattr", key: |x| x.ino }
                /// removexattr
                8 RemoveXattr { name: "removexattr", key: |x| x.ino }
                /// flock, fcntl locks
                9 SetLock { name: "setlock", key: |x| x.ino }
                /// open with O_TMPFILE
                10 Tmpfile { name: "tmpfile", key: |x| x.parent, creates_file: |_| true }
                /// copy_file_range
                16 CopyRange { name: "copyrange", key: |x| x.ino }
                /// fallocate
                17 Reserve { name: "reserve", key: |x| x.ino }
                /// give a removed name back, or up
                23 Untrash { name: "recall", key: |x| x.to.as_ref().map_or(x.id.ino, |(dir, _)| *dir) }
                /// access times that reading has changed
                35 SetAtimes { name: "setatimes", key: |x| x.times.first().map_or(Ino(0), |t| t.ino) }
                /// have the names in a directory for oneself
                50 Delegate { name: "delegate", key: |x| x.dir }
                /// the same for several directories, as far as they are empty
                51 DelegateEmpty { name: "delegateempty", key: |x| x.dirs.first().copied().unwrap_or(Ino(0)) }
                /// refresh of an imported file
                60 Supersede { name: "supersede", key: |x| x.ino }
                /// copy imported files into the store
                61 QueueCopy { name: "queuecopy", key: |x| x.inos.first().copied().unwrap_or(Ino(0)) }
            }
            Read {
                /// Name in a directory. NotFound is a cacheable negative reply; it still carries the directory's
                /// attributes.
                Lookup { name: "lookup", key: parent, fields: {
                    /// Directory.
                    parent: Ino,
                    /// Name.
                    name: Name,
                    /// The session wants a lease on the names of the directory (PROTOCOL 53).
                    lease: bool,
                } }
                /// Takes or renews leases on entries of directories and symbolic links (PROTOCOL 57).
                LeaseEntries { name: "leaseentries", key: ino, fields: {
                    /// An inode of the partition that has their parents.
                    ino: Ino,
                    /// Parent, name and inode of each, at most LEASED_ENTRIES_PER_MOUNT.
                    entries: Vec<(Ino, Name, Ino)>,
                } }
                /// Attributes.
                GetAttr { name: "getattr", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                } }
                /// Attributes of an inode, and of others that it asks for ahead of need.
                GetAttrs { name: "getattrs", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                    /// Others, 1 to GETATTR_ALSO_MAX. Those that are not here or not decided are left out.
                    also: Vec<Ino>,
                } }
                /// Open: returns attributes, and the leader notes in memory that the session has the inode open
                /// (PROTOCOL 22).
                Open { name: "open", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                    /// For writing.
                    write: bool,
                    /// Directory and name by which the client found the inode. NotFound if the directory is here and
                    /// the name is gone or names another inode. If the directory is `ino` itself, this opens the inode
                    /// that has the name now, in whatever partition; earlier versions reply NotFound.
                    name: Option<(Ino, Name)>,
                    /// The client will read: the reply for a file has its first extents ([`ReadReply::Extents`]) unless
                    /// the file is still of this version, whose extents the client has. Hlc(0) = it has none.
                    beyond: Option<Hlc>,
                } }
                /// Files whose last handle this session has closed, reported now and then: the leader forgets that the
                /// session has them open. `Envelope::acks` may go along.
                Close { name: "close", fields: {
                    /// Inodes.
                    inos: Vec<Ino>,
                    /// As [`Envelope::order`], taken before the client looked at its handles: an open with a higher
                    /// number counts.
                    order: u64,
                } }
                /// Target of a symbolic link.
                ReadLink { name: "readlink", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                } }
                /// Entries with a cookie above `after`, in cookie order, without `.` and `..`.
                ReadDir { name: "readdir", key: ino, fields: {
                    /// Directory.
                    ino: Ino,
                    /// Cookie of the last entry seen, 0 or 2 at the start.
                    after: u64,
                    /// Most entries wanted, at most READDIR_ENTRIES_MAX.
                    limit: u32,
                    /// Attributes of children that live in this partition, too.
                    plus: bool,
                } }
                /// One extended attribute.
                GetXattr { name: "getxattr", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                    /// Full name.
                    name: Bytes,
                } }
                /// Names of all extended attributes.
                ListXattr { name: "listxattr", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                } }
                /// Extents overlapping `[offset, offset + len)`, as far as one reply holds them.
                Extents { name: "extents", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                    /// First byte.
                    offset: u64,
                    /// Bytes.
                    len: u64,
                    /// Inline ones come with their bytes.
                    data: bool,
                } }
                /// F_GETLK: a lock that `owner` of this session would have to wait for. A waiting call also learns of
                /// calls that come before it. Deadlock: it waits for itself.
                GetLock { name: "getlock", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                    /// Who asks.
                    owner: LockOwner,
                    /// First byte.
                    start: u64,
                    /// Last byte, inclusive.
                    end: u64,
                    /// Exclusive.
                    write: bool,
                    /// Whether a call waits for the lock.
                    ask: LockAsk,
                } }
                /// All locks on an inode, of all sessions.
                ListLocks { name: "listlocks", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                } }
                /// Calls of these owners that wait for locks, and for whom. Only a leader knows them.
                LockWaits { name: "lockwaits", fields: {
                    /// Owners, at most LOCK_WAITS_MAX.
                    owners: Vec<LockHolder>,
                } }
                /// Removed names that the trash keeps, from this one on in the order of their inodes. With `limit` 1
                /// only the partition of this inode is asked, otherwise all.
                ListTrash { name: "listtrash", key: ino, fields: {
                    /// Inode of the first one.
                    ino: Ino,
                    /// Stamp of its removal.
                    removed: Hlc,
                    /// Only names of this user's inodes; 0 = all.
                    uid: u32,
                    /// Most names wanted, at most TRASH_NAMES_MAX.
                    limit: u32,
                } }
                /// The object of a pristine file: one with a single name, whose content is a whole external object.
                Pristine { name: "pristine", key: ino, fields: {
                    /// Inode.
                    ino: Ino,
                } }
                /// External data of a partition's files, in their order.
                Externals { name: "externals", key: ino, fields: {
                    /// First file.
                    ino: Ino,
                    /// First byte in that.
                    offset: u64,
                } }
                /// Usage of this partition.
                StatFs { name: "statfs" }
                /// Limits and use of directory trees, as far as this partition knows them.
                Quotas { name: "quotas", fields: {
                    /// Number of the tree; 0 = all.
                    project: u32,
                } }
                /// The same of users and groups.
                Owners { name: "owners", fields: {
                    /// Who, at most QUOTAS_MAX. Empty = all with a limit, for the partition of the volume's root.
                    owners: Vec<FileOwner>,
                } }
                /// The URL for a request to the volume's store or to a source (PROTOCOL 108). Any metanode with a
                /// replica of the volume replies. AccessDenied or ReadOnly: the session may not make that request.
                Sign { name: "sign", fields: {
                    /// The request.
                    asked: Box<$crate::signing::SignRequest>,
                } }
                /// Another read, which also asks for a read lease. The reply is [`ReadReply::Leased`] if that is
                /// granted, and otherwise the plain one. Earlier versions see only the other read.
                Leased { name: "leased", key: ino, fields: {
                    /// The key of `read`.
                    ino: Ino,
                    /// One that [is leasable](Read::is_leasable).
                    read: Box<Read>,
                    /// What the client has and wants.
                    request: Box<ReadLeaseRequest>,
                } }
            }
        }
    };
}

macro_rules! enums {
    (
        Write { $(
            $(#[$doc:meta])*
            $tag:literal $op:ident {
                name: $name:literal, key: |$x:ident| $key:expr $(, creates_file: |$new:pat_param| $file:expr)?
            }
        )* }
        Read { $(
            $(#[$about:meta])*
            $query:ident {
                name: $asked:literal $(, key: $by:ident)?
                $(, fields: { $($(#[$what:meta])* $field:ident: $type:ty,)* })?
            }
        )* }
    ) => {
        /// A client's mutation.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Write {
            $($(#[$doc])* $op($op),)*
        }

        impl Write {
            /// Key whose owner executes (or coordinates) the operation.
            pub fn route(&self) -> RangeKey {
                match self {
                    $(Write::$op($x) => $key,)*
                }
                .into()
            }
            /// Name for logs and metrics.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Write::$op(_) => $name,)*
                }
            }
            /// Whether it makes a file that its caller then has open, without ever asking to open it.
            pub fn creates_file(&self) -> bool {
                match self {
                    $($(Write::$op($new) => $file,)?)*
                    _ => false,
                }
            }
        }

        /// A query to a partition's leader: linearizable (ReadIndex), never in the log.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Read {
            $($(#[$about])* $query $({ $($(#[$what])* $field: $type,)* })?,)*
        }

        impl Read {
            /// Key whose owner serves the read; inode 0 where the client names the partition.
            pub fn route(&self) -> RangeKey {
                match self {
                    $($(Read::$query { $by, .. } => *$by,)?)*
                    _ => Ino(0),
                }
                .into()
            }
            /// Name for logs and metrics.
            pub fn name(&self) -> &'static str {
                match self {
                    $(Read::$query { .. } => $asked,)*
                }
            }
        }
    };
}
operations!(enums);
