//! What surrounds every request and reply between our processes.

use crate::{
    FsError, Hlc, Token,
    build::Build,
    ids::{AckRange, OpId, SessionId, VolumeId},
};
use bytes::Bytes;

/// Envelope of every RPC (PROTOCOL 4).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Envelope {
    /// Cluster; 0 = not known yet (first contact).
    pub cluster: crate::ClusterId,
    /// Volume, 0 where none applies.
    pub volume: VolumeId,
    /// Session, 0 where none applies.
    pub session: SessionId,
    /// Fencing token.
    pub token: Token,
    /// Mutation id.
    pub op: Option<OpId>,
    /// Highest stamp the sender has seen.
    pub hlc: Hlc,
    /// Generation of the sender's partition map.
    pub map_generation: u64,
    /// Feature level of the sender's binary.
    pub feature_level: u32,
    /// Cluster token or session secret; empty on loopback without a token.
    pub credential: Bytes,
    /// Milliseconds the sender will wait.
    pub deadline_ms: u32,
    /// Trace id.
    pub trace: u64,
    /// Stored replies that may be dropped.
    pub acks: Vec<AckRange>,
    /// Opens and creates: number of the call among those that open and close files in this session, growing over all
    /// its client processes. It tells the leader whether a close is the end of an open or came before it.
    pub order: u64,
    /// `host:port` of the metanode that the sender cannot reach; empty = none. Another metanode passes the request on
    /// to it, one hop. A replica passes it on only to the leader that it follows, and otherwise names that leader.
    pub relay: String,
    /// The sender reaches no master, so the reply should prove that the session lives ([`ReplyHead::lease_ms`]).
    pub prove: bool,
    /// The sender's build.
    pub build: Build,
}

/// Who sends the request, and under which fence. Part of every client command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// Session.
    pub session: SessionId,
    /// Fencing token; `apply` compares it with the highest it has seen.
    pub token: Token,
    /// Name of the mutation.
    pub op: OpId,
    /// Stored replies that may be dropped.
    pub acks: Vec<AckRange>,
}

/// A refused request, with what the retry loop needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Why.
    pub error: FsError,
    /// NotLeader: where the leader probably is (`host:port`).
    pub leader: Option<String>,
    /// WrongRange: generation of the newest map the server knows; refresh at least to it.
    pub map_generation: u64,
    /// Wait at least this long before the retry.
    pub backoff_ms: u32,
}

impl From<FsError> for Refusal {
    fn from(error: FsError) -> Self {
        Refusal { error, leader: None, map_generation: 0, backoff_ms: 0 }
    }
}

/// What every reply carries beside its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ReplyHead {
    /// Highest stamp of the server.
    pub hlc: Hlc,
    /// Generation of the newest partition map of the volume that the server knows, 0 = none.
    pub map_generation: u64,
    /// The session lives, unfenced: its lease lasts so many milliseconds from the moment at which the request was sent
    /// (PROTOCOL 13). 0 = the reply says nothing about the session; it does only when the sender requests it
    /// ([`Envelope::prove`]).
    pub lease_ms: u32,
    /// Feature level that each of the volume's partitions on the replying metanode has at least, 0 = not reported.
    pub level: u32,
    /// The metanode's time of day when it replied, 0 = not said.
    pub time_ns: u64,
}

/// A reply of a metanode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply<T> {
    /// Clock and map.
    pub head: ReplyHead,
    /// Reply or refusal.
    pub result: Result<T, Refusal>,
}
