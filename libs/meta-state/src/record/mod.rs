//! Stored records, one file per key kind: big-endian keys (byte order = numeric order), hand-packed little-endian
//! values that start with a version byte (PROTOCOL 4).

pub mod blob;
pub mod cover;
pub mod delegation;
pub mod dentry;
pub mod extent;
pub mod external;
pub mod flock;
pub mod inode;
pub mod leaving;
pub mod lock;
pub mod object;
pub mod orphan;
pub mod outbox;
pub mod owner;
pub mod quota;
pub mod reply;
pub mod resting;
pub mod session;
pub mod shared_memory;
pub mod trash;
pub mod txn;
pub mod wire;
pub mod xattr;

use fusefs_types::{FsResult, RangeKey};

pub use blob::{Blob, BlobKey};
pub use cover::{Cover, Covered};
pub use delegation::{Delegation, LateChanges};
pub use dentry::{Dentry, DentryKey};
pub use extent::{ExtentKey, StoredExtent};
pub use external::{External, QueuedCopy};
pub use flock::{FileLock, FileLockKey};
pub use inode::Inode;
pub use leaving::Leaving;
pub use lock::{Lock, LockKey};
pub use object::{Dead, DeadKey, Object, Stored};
pub use orphan::{Orphan, Pin, PinKey};
pub use outbox::OutboxItem;
pub use owner::{Counted, Owned, OwnerLimit, OwnerUse};
pub use quota::{Charge, Quota, Unsorted};
pub use reply::{ReplyKey, StoredOutcome, StoredReply};
pub use resting::Resting;
pub use session::Session;
pub use shared_memory::SharedMemory;
pub use trash::{Aged, AgedKey, KeptInode, KeptInodes, Removed, Trash};
pub use txn::{PartState, Participant, ParticipantKey, TxnRecord, TxnState};
pub use xattr::{Xattr, XattrKey};

/// What a record belongs to, and so which partition may have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordHome {
    /// An inode or a directory: only the partition whose ranges have this key has the record.
    Key(RangeKey),
    /// A session: each partition to which the session is attached has records of its own.
    Session,
    /// The raft group: its work lists, sums and settings, and what is named by a place in its log.
    Group,
}

/// One kind of record.
pub trait Record: Sized {
    /// Number of its tree in snapshots and digests; never reused.
    const TREE: u8;
    /// The first feature level at which its tree can have records. Below it, the last release reads our snapshots and
    /// refuses a tree that it does not know. Trees of that release need no level.
    const LEVEL: u32 = 1;
    /// Key.
    type Key;
    /// What the record with this key belongs to.
    fn home(&self, key: &Self::Key) -> RecordHome;
    /// Appends the key's bytes.
    fn encode_key(key: &Self::Key, out: &mut Vec<u8>);
    /// Reads a key; Corrupt unless the bytes are exactly one key.
    fn decode_key(bytes: &[u8]) -> FsResult<Self::Key>;
    /// Appends the value's bytes, version byte first.
    fn encode(&self, out: &mut Vec<u8>);
    /// Reads a value: Corrupt, or UpgradeNeeded for a newer version.
    fn decode(bytes: &[u8]) -> FsResult<Self>;
}
