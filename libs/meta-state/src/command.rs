//! A command while it executes, and what it has done: what `apply` and all operations share.

use crate::record::BlobKey;
use bytes::Bytes;
use fusefs_types::{
    FsResult, Hlc, Ino, ObjectId,
    envelope::Caller,
    external::ExternalId,
    limits,
    ops::WriteReply,
    read_lease::InodeChange,
    txn::{PartReply, TxnId},
    write_behind::WriteBehindReply,
};
use std::collections::BTreeSet;

/// Position of a command in the log; `n` = place inside a batched entry (below 32,768).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPos {
    /// Raft term.
    pub term: u64,
    /// Log index.
    pub index: u64,
    /// Place in the entry.
    pub n: u32,
}

/// Bytes that the metanode writes into the partition's blob file, under their name, before it replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlobPut {
    /// Name: (log index, n), as in `Source::Inline`.
    pub key: BlobKey,
    /// What it consists of, in order. Together at most 32 KiB, unless it is staged.
    pub parts: Vec<BlobPart>,
}

/// Part of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BlobPart {
    /// Bytes that the command brought.
    New(Bytes),
    /// Bytes of an older put, which stays until the metanode frees this command's `freed`: name, first byte, length.
    Old(BlobKey, u32, u32),
    /// So many zeroes.
    Zeroes(u32),
}

impl BlobPut {
    /// The bytes to write; `old` reads from an older put.
    ///
    /// # Errors
    /// Those of `old`.
    pub fn content<E>(&self, mut old: impl FnMut(BlobKey, u32, u32) -> Result<Bytes, E>) -> Result<Bytes, E> {
        if let [BlobPart::New(bytes)] = &self.parts[..] {
            return Ok(bytes.clone());
        }
        let mut all = Vec::new();
        for part in &self.parts {
            match part {
                BlobPart::New(bytes) => all.extend_from_slice(bytes),
                BlobPart::Old(key, skip, len) => all.extend_from_slice(&old(*key, *skip, *len)?),
                BlobPart::Zeroes(len) => all.resize(all.len() + *len as usize, 0),
            }
        }
        Ok(all.into())
    }
}

/// A put that nothing references any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlobRef {
    /// Name.
    pub key: BlobKey,
    /// Its length.
    pub len: u32,
}

/// Reply to an internal command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InternalReply {
    /// Done (or was already).
    Done,
    /// TxnBegin: the transaction runs, perhaps since an earlier TxnBegin. The command that finishes it has its reply.
    Begun(TxnId),
    /// The client's reply: from a TxnBegin that needs no more steps, or from the command that finished the transaction.
    Reply {
        /// The transaction that ended; None if the reply was stored before, or the operation needed none.
        op: Option<TxnId>,
        result: FsResult<WriteReply>,
    },
    /// Participant's reply.
    Part(PartReply),
    /// Digest at this index.
    Digest(u128),
    /// BeginPack: the name of the pack.
    Pack(ObjectId),
}

/// What a command did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandOutcome {
    /// A client's mutation: its reply, fresh or stored.
    Client(FsResult<WriteReply>),
    /// An internal command.
    Internal(FsResult<InternalReply>),
    /// Write-behind operations, which a client has acknowledged locally.
    WriteBehind(FsResult<WriteBehindReply>),
    /// The command needs a newer binary: this replica must stop, nothing was changed (PROTOCOL 4).
    UpgradeNeeded,
}

/// Result of [`crate::Partition::apply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Effective stamp.
    pub stamp: Hlc,
    /// Reply.
    pub outcome: CommandOutcome,
    /// Bytes for the blob file, in order: later ones may be made of earlier ones.
    pub blobs: Vec<BlobPut>,
    /// Puts to free, after all of `blobs` are written.
    pub freed: Vec<BlobRef>,
    /// Inodes on which a lock went or shrank: clients that wait for one should try again.
    pub unlocked: Vec<Ino>,
    /// Numbers of transactions that may need other steps now ([`crate::Partition::steps_of`]), some of them twice.
    pub advanced: Vec<u64>,
    /// Inodes whose record or names have changed, each once.
    pub changed: Vec<InodeChange>,
}

/// Context of one command while it executes.
#[derive(Clone, Debug)]
pub struct Cx {
    /// The time that is shown: ctime, version. For a write-behind operation it is the time of the client's local reply.
    pub stamp: Hlc,
    /// Position in the history of the partition. It grows with each operation, and records use it to say what came
    /// before what. It equals `stamp`, except for write-behind operations.
    pub now: Hlc,
    /// Position.
    pub at: LogPos,
    /// The client's call; None for internal commands.
    pub caller: Option<Caller>,
    /// Blob puts so far.
    pub blobs: Vec<BlobPut>,
    /// Freed puts so far.
    pub freed: Vec<BlobRef>,
    /// Inodes on which a lock went or shrank.
    pub(crate) unlocked: BTreeSet<Ino>,
    /// Objects whose references changed: those without any die at the end of the command.
    pub(crate) touched: BTreeSet<ObjectId>,
    /// Inline puts whose references changed.
    pub(crate) touched_blobs: BTreeSet<BlobKey>,
    /// External objects that have lost references.
    pub(crate) touched_externals: BTreeSet<ExternalId>,
    /// Stored records that the command may still remove on top of what it names (`limits::CUT_BATCH`).
    pub(crate) cuts: usize,
    /// The mutation's inline bytes are staged.
    pub(crate) stages: bool,
}

impl Cx {
    /// Context of a command.
    pub fn new(stamp: Hlc, at: LogPos) -> Cx {
        Cx {
            stamp,
            now: stamp,
            at,
            caller: None,
            blobs: Vec::new(),
            freed: Vec::new(),
            unlocked: BTreeSet::new(),
            touched: BTreeSet::new(),
            touched_blobs: BTreeSet::new(),
            touched_externals: BTreeSet::new(),
            cuts: limits::CUT_BATCH,
            stages: false,
        }
    }
    /// Stamp for an inode whose last one is `change`. Versions never go back, although the client of a write-behind
    /// operation may not know that others have changed the inode since. It equals `stamp` for all other commands.
    pub(crate) fn stamp_after(&self, change: Hlc) -> Hlc {
        if change < self.stamp { self.stamp } else { self.now }
    }
}

/// How the leader must execute a client's mutation. Advisory: `apply` checks again, and returns Conflict when the
/// advice was wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WritePlan {
    /// One command here: `Body::Client`.
    Local,
    /// Several partitions: `Internal::TxnBegin` with `spill_to: None`.
    Transaction,
    /// A new directory near the root (PROTOCOL 21): the leader may choose another partition and begin a transaction
    /// with `spill_to`, or execute it here.
    MaySpill {
        /// Depth the directory will have.
        depth: u8,
    },
}
