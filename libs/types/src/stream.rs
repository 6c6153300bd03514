//! Events between a metanode and a client session: one stream per (session, metanode), multiplexing one logical stream
//! per partition (PROTOCOL 7, 45). When the stream breaks, the client drops what it learned from it.

use crate::{Ino, PartitionId, lock::LockTurn, ops::Envelope};

/// `doubt` of a client that has too many files open for a list, or that knows of no lists.
pub const NO_LIST: u64 = u64::MAX;

/// An event that a metanode sends to a client. Ids grow by one within a stream, from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerEvent {
    /// Number, acknowledged by [`ClientEvent::ack`].
    pub id: u64,
    /// What.
    pub body: ServerBody,
}

/// Body of a [`ServerEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerBody {
    /// First event: the stream is registered.
    Hello,
    /// The leader of a group asks which of these inodes the session holds open (PROTOCOL 22).
    HeldInodesQuery {
        /// Group.
        group: PartitionId,
        /// Term of the querying leader; the reply repeats it.
        term: u64,
        /// Inodes.
        inos: Vec<Ino>,
    },
    /// The leader of a group, which has not seen all opens of the session, asks for everything that it holds open
    /// there.
    OpenFilesAsked {
        /// Group.
        group: PartitionId,
        /// Term of the querying leader; the reply repeats it.
        term: u64,
        /// 0 at first, then `doubt` of the previous reply.
        after: u64,
    },
    /// The partition map changed; refresh at least to this generation.
    MapChanged {
        /// Generation.
        generation: u64,
    },
    /// The turn of calls that wait for locks has come: they should try again. The leader says it once. A lost event
    /// costs only time, because waiting clients also ask by themselves.
    LocksFreed {
        /// Group.
        group: PartitionId,
        /// Whose turn it is.
        turns: Vec<LockTurn>,
    },
    /// Other sessions wait for directories that this one has for itself. The leader says it again while they wait.
    Recall(Recall),
}

/// The leader of a group asks a session to return directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recall {
    /// Group.
    pub group: PartitionId,
    /// Number of the delegation.
    pub delegation: u64,
    /// Directories, at most [`crate::limits::RECALL_DIRS_MAX`].
    pub dirs: Vec<Ino>,
    /// All directories of the delegation, not only these.
    pub all: bool,
}

/// An event that a client sends to a metanode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientEvent {
    /// First event of a stream: who speaks.
    pub envelope: Option<Envelope>,
    /// Highest server event handled, 0 = none.
    pub ack: u64,
    /// What.
    pub body: ClientBody,
}

/// Body of a [`ClientEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientBody {
    /// Only the acknowledgement (and, first, the envelope).
    Nothing,
    /// Reply to [`ServerBody::HeldInodesQuery`]: `held` is a subset of `asked`.
    HeldInodes {
        /// Group.
        group: PartitionId,
        /// Term of the query.
        term: u64,
        /// Inodes asked about.
        asked: Vec<Ino>,
        /// Those held open.
        held: Vec<Ino>,
        /// As in [`crate::ops::Read::Close`].
        order: u64,
    },
    /// Reply to [`ServerBody::OpenFilesAsked`].
    OpenFiles {
        /// Group.
        group: PartitionId,
        /// Term of the query.
        term: u64,
        /// As in [`crate::ops::Read::Close`].
        order: u64,
        /// Inodes of the group that are open, all of them unless there is a doubt.
        inos: Vec<Ino>,
        /// Not 0: the client is making files whose inodes it does not know yet; ask again with this. [`NO_LIST`]: it
        /// has no list.
        doubt: u64,
    },
}
