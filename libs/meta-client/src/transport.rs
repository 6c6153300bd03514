//! The network as the client sees it: plain types in, plain types out.

use async_trait::async_trait;
use fusefs_types::{
    FsError, Ino, PartitionId, VolumeId,
    cluster::{MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply, VolumeMap},
    ops::{Envelope, Read, ReadReply, Reply, Write, WriteReply},
    stream::{ClientEvent, ServerEvent},
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use futures::stream::BoxStream;
use tokio::sync::mpsc;

/// A call that got no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallError {
    /// Unavailable = try elsewhere or again, Overloaded = the same server after a pause. The outcome is unknown then.
    /// Anything else is final.
    pub error: FsError,
    /// The request certainly did not reach a server (no connection).
    pub unsent: bool,
    /// Human-readable text.
    pub reason: String,
    /// For code.
    pub cause: Option<fusefs_types::Cause>,
}

impl CallError {
    /// No reply; the request may have been executed.
    pub fn lost(reason: impl Into<String>) -> CallError {
        CallError { error: FsError::Unavailable, unsent: false, reason: reason.into(), cause: None }
    }
    /// The server was not reached.
    pub fn unsent(reason: impl Into<String>) -> CallError {
        CallError { error: FsError::Unavailable, unsent: true, reason: reason.into(), cause: None }
    }
}

impl std::fmt::Display for CallError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for CallError {}

/// Versions of a partition map as they come; a refusal or an error ends the stream.
pub type MapStream = BoxStream<'static, Result<Result<VolumeMap, MasterRefusal>, CallError>>;

/// Events of one metanode; an error ends the stream.
pub type ServerEvents = BoxStream<'static, Result<ServerEvent, CallError>>;

/// Both directions of the stream with one metanode.
pub struct EventStream {
    /// To the server.
    pub send: mpsc::Sender<ClientEvent>,
    /// From the server.
    pub receive: ServerEvents,
}

/// Calls to masters and metanodes by `host:port`. Implementations do not retry; callers bound the time. Dropping a
/// call's future gives the call up.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// A client's mutation.
    async fn write(&self, addr: &str, envelope: Envelope, write: &Write) -> Result<Reply<WriteReply>, CallError>;
    /// A linearizable query. `partition` 0 = the owner of the query's key (StatFs needs one).
    async fn read(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        read: &Read,
    ) -> Result<Reply<ReadReply>, CallError>;
    /// A client's write-behind operations for this partition. `opened`: files that its session has opened
    /// since the last ones, in the order that the envelope has.
    async fn write_behind(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> Result<Reply<WriteBehindReply>, CallError>;
    /// The master's command to a metanode.
    async fn node(&self, addr: &str, envelope: Envelope, call: &NodeCall) -> Result<Reply<NodeReply>, CallError>;
    /// A transaction step between metanodes.
    async fn peer(&self, addr: &str, envelope: Envelope, message: &TxnMessage) -> Result<Reply<PartReply>, CallError>;
    /// A call to a master.
    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError>;
    /// A call for the masters through a metanode, which passes it on as it is. Metanodes of older versions cannot.
    async fn pass_master(
        &self,
        _addr: &str,
        _envelope: Envelope,
        _call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        Err(CallError::unsent("this transport knows no way through metanodes"))
    }
    /// The present addresses of the masters, as a master has reported them last; empty = none has.
    fn masters(&self) -> Vec<String> {
        Vec::new()
    }
    /// Whether a server shows itself at this address now, on a connection of its own.
    async fn reaches(&self, _addr: &str) -> bool {
        true
    }
    /// The event stream with a metanode. `envelope` names the session. With `relay` it also names another metanode,
    /// whose stream this one passes on; metanodes of older versions cannot.
    async fn events(&self, addr: &str, envelope: Envelope) -> Result<EventStream, CallError>;
    /// The partition map of a volume, now and whenever it changes.
    async fn watch_map(&self, addr: &str, envelope: Envelope, volume: VolumeId) -> Result<MapStream, CallError>;
}
