//! What callers pass to the write path, and what it reports to them.

use crate::object::ObjectBody;
use bytes::Bytes;
use fusefs_types::{Attr, FsResult, Hlc, Ino, ObjectId, Time, ops::SetOnCommit};
use std::sync::atomic::{AtomicU64, Ordering};

/// What the caller knew when it wrote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteContext {
    /// `trunc_seq` of the newest attributes seen.
    pub trunc_seq: u64,
    /// Clear set-uid/set-gid at commit (a write by a non-owner without privilege).
    pub kill_priv: bool,
    /// Number of the kernel's request without the resend bit; 0 for a write that is not one whole request.
    pub unique: u64,
    /// The kernel sent the request again to this client process: a write that the journal has is not buffered again.
    pub resent: bool,
    /// Newest version of the inode seen, 0 = not known. After a crash of the machine a write is replayed only onto the
    /// version it was made on.
    pub change: Hlc,
    /// The file's fingerprint at that version, if it is known.
    pub fingerprint: crate::journal::Fingerprint,
    /// O_APPEND: the bytes go to the end of the file when they are committed, wherever that is then. The offset of the
    /// write is where the caller takes it to be.
    pub append: bool,
    /// O_SYNC: the caller waits for the commit before it replies.
    pub sync: bool,
    /// The bytes are a mapped page, so some of them may be much older than this write.
    pub is_mapped: bool,
    /// A truncation that has preceded this write can have a timestamp so much later than the write's.
    pub clock_uncertainty_ns: u64,
}

/// What an append is of the application's write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendPart {
    /// All of it.
    Whole,
    /// Perhaps only its beginning. The number names the writer for [`crate::DataPath::write_ended`].
    First(u64),
    /// Perhaps what follows such a beginning.
    Rest,
}

/// What attribute replies must overlay while a file has uncommitted bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirtyAttr {
    /// End of the furthest uncommitted byte: the size is at least this.
    pub size: u64,
    /// Time of the last write, None after an explicit utimens.
    pub mtime: Option<Time>,
    /// Uncommitted bytes; what was overwritten in a later batch counts twice.
    pub bytes: u64,
    /// The commit will clear set-uid and set-gid.
    pub kill_priv: bool,
    /// Some of the bytes were appended: the partition will remove the file's capabilities.
    pub appends: bool,
    /// Attributes that were set behind uncommitted bytes. Their mtime comes behind the one above.
    pub set: Option<SetOnCommit>,
}

/// Space delegated to this session (PROTOCOL 35). Called with plain byte counts.
pub trait Credits: Send + Sync + 'static {
    /// Bytes are about to be acknowledged. An error (NoSpace, Quota) refuses the write; nothing was buffered.
    fn take(&self, bytes: u64) -> FsResult<()>;
    /// Bytes were committed, overwritten before their commit, or cancelled.
    fn settle(&self, bytes: u64);
}

/// Lends without limit and counts (PROTOCOL 35: accounted from the first version).
#[derive(Debug, Default)]
pub struct Unlimited {
    /// Acknowledged bytes that are not committed yet.
    pub lent: AtomicU64,
}

impl Credits for Unlimited {
    fn take(&self, bytes: u64) -> FsResult<()> {
        self.lent.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
    fn settle(&self, bytes: u64) {
        self.lent.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Uncommitted bytes of a range.
#[derive(Clone, Debug, Default)]
pub struct Overlay {
    /// Pieces in write order, later ones on top: (file offset, bytes), clipped to the asked range.
    pub pieces: Vec<(u64, Bytes)>,
    /// End of the furthest uncommitted byte of the file, 0 = the file is clean. Appends beyond the range do not count:
    /// if another client has cut the file, they are not preceded by zeroes.
    pub end: u64,
    /// Uncommitted bytes were appended behind so many committed ones, 0 = not known: extents of a smaller file are
    /// older, and lack the newest bytes.
    pub behind: u64,
    /// The range reaches uncommitted appends, which move if another client has changed the size of the file.
    pub has_appends: bool,
}

/// Learns when the extents of a file changed, before the bytes leave the overlay.
pub trait CommitListener: Send + Sync + 'static {
    /// An object with this body, in the parts that `layout` makes, is in the store. Its commit follows, or never comes.
    fn stored(&self, id: ObjectId, body: &ObjectBody);
    /// Attributes after the commit; None when they are not known, or the inode is gone.
    fn committed(&self, ino: Ino, attr: Option<&Attr>);
    /// A commit leaves whose inline bytes may be all that the file has then. Returns a number for
    /// [`CommitListener::replaced`], which follows in any case.
    fn replacing(&self, ino: Ino) -> u64;
    /// That commit has its reply. `file`: the attributes after it, and all bytes of that version; None when unknown.
    fn replaced(&self, ino: Ino, turn: u64, file: Option<(&Attr, &Bytes)>);
}

/// Counters of the write path.
#[derive(Debug, Default)]
pub struct WriteStats {
    /// Commit calls sent.
    pub commits: AtomicU64,
    /// Objects stored.
    pub puts: AtomicU64,
    /// Plain bytes stored in objects.
    pub put_bytes: AtomicU64,
    /// Plain bytes committed inline.
    pub inline_bytes: AtomicU64,
    /// Waits after failed attempts.
    pub retries: AtomicU64,
}
