//! Messages between hosts and the two networks that carry them.

pub(crate) mod codec;
pub(crate) mod group_links;
mod grpc;
#[cfg(any(test, feature = "test-hooks"))]
mod mem;
pub(crate) mod notices;
mod overdue;
mod peers;
mod pipeline;
pub(crate) mod raft_net;
mod surplus;
pub(crate) mod traffic;
pub(crate) mod window;

pub use grpc::{GrpcNet, GrpcServer, GrpcSettings};
#[cfg(any(test, feature = "test-hooks"))]
pub use mem::{MemNet, MemNetSettings};
pub use peers::PeerService;

use crate::{
    census::Census,
    raft::{AppendReply, AppendRequest, LogId, SnapshotMeta, Vote, VoteReply, VoteRequest},
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::{NodeId, PartitionId, ReplicaId, cluster::Member};

/// A message to one replica. Opaque outside this crate: networks carry it as bytes.
#[derive(Clone, Debug)]
pub struct PeerRequest {
    /// Group.
    pub group: PartitionId,
    /// Receiving replica; 0 = the node itself.
    pub to: ReplicaId,
    pub(crate) body: PeerBody,
}

/// The body of a request.
#[derive(Clone, Debug)]
pub(crate) enum PeerBody {
    /// Node heartbeat: what does your clock show, and do your heartbeats reach me? It also stands in for the leaders of
    /// hibernating groups (PROTOCOL 25), as long as the receiver's replicas have all that these leaders have.
    Time(Vec<HibernatingGroup>),
    /// Log entries.
    Append(AppendRequest),
    /// Vote.
    Vote(VoteRequest),
    /// Would you vote for me? Changes nothing.
    PreVote(PreVote),
    /// Would you lead in my place? Only a leader sends this.
    Succeed(Succeed),
    /// Do you reach a quorum without this replica? Only a leader that reaches none itself sends this. Changes nothing.
    Without(ReplicaId),
    /// Campaign at once, and get my vote. Only a leader sends this (`group/transfer.rs`).
    Lead(Lead),
    /// Part of a checkpoint file.
    Snapshot(SnapshotChunk),
    /// What does your disk hold of this replica? Changes nothing.
    Census,
    /// Send your whole state to this replica, which has lost its disk.
    Refill(ReplicaId),
    /// Part of the reply to [`PeerBody::Refill`].
    Restore(SnapshotChunk),
}

/// A group whose leader lives and has nothing to do, as the leader's node says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HibernatingGroup {
    pub group: PartitionId,
    /// Receiving replica.
    pub to: ReplicaId,
    /// The leader's term.
    pub term: u64,
    /// Index of its last entry, which is committed and of that term.
    pub index: u64,
}

/// The query before an election (PROTOCOL 24).
#[derive(Clone, Debug)]
pub(crate) struct PreVote {
    /// Term the candidate would use.
    pub term: u64,
    /// End of its log.
    pub last_log: Option<LogId>,
}

/// The query of a leader that should no longer lead.
#[derive(Clone, Debug)]
pub(crate) struct Succeed {
    /// Its term.
    pub term: u64,
    /// Term and index of the last entry that is surely committed: a successor has it.
    pub committed: (u64, u64),
    /// Voters asked before the receiver: they may campaign first.
    pub place: u32,
}

/// The request of a leader that transfers leadership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lead {
    /// Its term.
    pub term: u64,
    /// End of its log, and thus of the receiver's.
    pub last: LogId,
}

/// Part of a checkpoint on its way to a follower.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotChunk {
    /// Vote of the sending leader.
    pub vote: Vote,
    /// Which snapshot.
    pub meta: SnapshotMeta,
    /// Bytes of the whole file.
    pub total: u64,
    /// Position of `data`. An empty `data` with `offset` 0 queries where to start.
    pub offset: u64,
    /// CRC32C of `data`.
    pub crc: u32,
    /// Bytes.
    pub data: Bytes,
}

/// The reply to a [`PeerRequest`].
#[derive(Debug)]
pub struct PeerReply(pub(crate) PeerReplyBody);

/// The body of a reply.
#[derive(Debug)]
pub(crate) enum PeerReplyBody {
    /// Nanoseconds since 1970 by the receiver's own clock, and for how many milliseconds its own heartbeats to the
    /// sender have got no reply or it could open no connection to the sender. And the indices of those
    /// [`HibernatingGroup`]s that must stay awake: the receiver's replica lacks something, or follows no such leader.
    Time(u64, u32, Vec<u32>),
    Append(AppendReply),
    Vote(VoteReply),
    /// Granted, and the receiver's term.
    PreVote(bool, u64),
    /// See [`PeerBody::Succeed`] and [`PeerBody::Without`].
    Succeed(bool),
    /// See [`PeerBody::Lead`]: whether the receiver campaigns.
    Lead(bool),
    /// Next offset the receiver wants.
    SnapshotNext(u64),
    /// The snapshot is installed, or the sender is outdated: the receiver's vote.
    SnapshotDone(Vote),
    /// See [`PeerBody::Census`].
    Census(Census),
    /// The state up to this index has arrived.
    Refilled(u64),
    /// The request was not served; the reason is for operators.
    Refused(String),
}

/// Why a call got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NetError(pub String);

/// Sends a message to the node of a member and waits for its reply.
#[async_trait]
pub trait PeerNet: Send + Sync + 'static {
    /// One call. The future may be dropped at any time (the caller's timeout).
    ///
    /// # Errors
    /// Unreachable, or the connection broke before the reply.
    async fn call(&self, to: &Member, request: PeerRequest) -> Result<PeerReply, NetError>;
    /// Whether the member's node accepts a new connection now.
    async fn opens(&self, _to: &Member) -> bool {
        true
    }
    /// Says so if the member's node refuses this one's cluster token.
    fn refusal(&self, _to: &Member) -> Option<String> {
        None
    }
}

/// The receiving side: implemented by [`crate::Host`].
#[async_trait]
pub trait PeerHandler: Send + Sync + 'static {
    /// Serves one message of another node.
    async fn handle(&self, from: NodeId, request: PeerRequest) -> PeerReply;
    /// A node opened a stream; it says that it is reached at `address`.
    fn met(&self, _from: NodeId, _address: &str) {}
    /// Shut down: its streams end, so that callers look for its successor.
    fn closed(&self) -> bool {
        false
    }
}
