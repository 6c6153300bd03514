//! openraft's types as this crate instantiates them. Nothing outside this crate names openraft.

use crate::{api::ProposeError, disk::DiskFile, runtime::RestingRuntime};
use bytes::Bytes;
use fusefs_types::{NodeId, ReplicaId, cluster::Member};
use std::{any::Any, fmt, io, sync::Arc};

openraft::declare_raft_types!(
    /// One configuration for all groups; replies travel in [`Batch::waiters`], not through openraft. The responder is
    /// openraft's own: only with that it changes members.
    pub(crate) Types:
        D = Batch,
        R = (),
        NodeId = u64,
        Node = PeerNode,
        Entry = openraft::Entry<Types>,
        SnapshotData = SnapshotFile,
        AsyncRuntime = RestingRuntime,
);

pub(crate) type Raft = openraft::Raft<Types>;
pub(crate) type LogEntry = openraft::Entry<Types>;
pub(crate) type LogId = openraft::LogId<u64>;
pub(crate) type Vote = openraft::Vote<u64>;
pub(crate) type Membership = openraft::Membership<u64, PeerNode>;
pub(crate) type StoredMembership = openraft::StoredMembership<u64, PeerNode>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<u64, PeerNode>;
pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<Types>;
pub(crate) type AppendReply = openraft::raft::AppendEntriesResponse<u64>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<u64>;
pub(crate) type VoteReply = openraft::raft::VoteResponse<u64>;
pub(crate) type StorageError = openraft::StorageError<u64>;
/// openraft's reply to an entry that was proposed.
pub(crate) type WriteResult =
    Result<openraft::raft::ClientWriteResponse<Types>, openraft::error::ClientWriteError<u64, PeerNode>>;

/// Why a replica that does not lead took nothing.
pub(crate) fn forwarded(to: openraft::error::ForwardToLeader<u64, PeerNode>) -> ProposeError {
    ProposeError::NotLeader(to.leader_id.zip(to.leader_node).map(|(id, node)| node.member(id)))
}

/// Where a replica runs; openraft carries it in the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerNode {
    pub(crate) node: NodeId,
    pub(crate) addr: String,
}

impl PeerNode {
    pub(crate) fn member(&self, replica: u64) -> Member {
        Member { replica: ReplicaId(replica), node: self.node, addr: self.addr.clone() }
    }
}

impl From<&Member> for PeerNode {
    fn from(m: &Member) -> Self {
        PeerNode { node: m.node, addr: m.addr.clone() }
    }
}

/// A complete, verified checkpoint. Holds the file open: it stays readable after a newer one replaced it.
#[derive(Clone)]
pub struct SnapshotFile {
    pub(crate) file: Arc<dyn DiskFile>,
    /// Bytes of the file.
    pub(crate) len: u64,
}

impl fmt::Debug for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SnapshotFile({} bytes)", self.len)
    }
}

impl SnapshotFile {
    /// Stands for a checkpoint that could not be written where there was none before.
    pub(crate) fn none() -> SnapshotFile {
        SnapshotFile { file: Arc::new(NoFile), len: 0 }
    }
}

struct NoFile;

impl DiskFile for NoFile {
    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }
    fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }
    fn sync(&self) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }
    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }
    fn truncate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::NotFound.into())
    }
    fn len(&self) -> io::Result<u64> {
        Ok(0)
    }
}

/// Held by a deferred entry. The log keeps its commands until this is dropped.
pub(crate) type LogPin = tokio::sync::watch::Receiver<()>;

/// Commands of one raft entry. openraft copies it for each follower and for the state machine, so a copy is cheap.
#[derive(Clone, Default)]
pub struct Batch {
    pub(crate) payloads: Arc<[Bytes]>,
    /// The proposers, which wait for the replies; only on the node that proposed, only in memory.
    pub(crate) waiters: Option<Arc<dyn Waiters>>,
    /// Set while `payloads` is empty because the commands are still in the log ([`crate::replay`]).
    pub(crate) deferred: Option<LogPin>,
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} commands)", self.payloads.len())
    }
}

/// The proposers of one batch, whatever their reply type.
pub(crate) trait Waiters: Send + Sync + 'static {
    /// Reports the error to all that still wait.
    fn fail(&self, error: ProposeError);
    /// For the downcast in `apply`.
    fn as_any(&self) -> &dyn Any;
}
