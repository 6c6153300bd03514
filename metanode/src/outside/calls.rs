//! Calls of a metanode to the masters and to other metanodes, for itself or for a client or server that does not reach
//! them. The transport is gRPC or the simulation's memory.

use fusefs_meta_client::{CallError, EventStream, MasterClient, Transport};
use fusefs_types::{
    Cause, FsError, Hlc, Ino, PartitionId,
    auth::ClusterTokens,
    cluster::{MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply},
    limits,
    ops::{Envelope, Read, ReadReply, Refusal, Reply, ReplyHead, Write, WriteReply},
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use futures::StreamExt;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::Semaphore;

/// Longest wait for one reply of a metanode.
const PEER_TIMEOUT: Duration = Duration::from_secs(6);
/// A transaction step or a query without a reply for this long counts as lost, and is sent again: until then
/// the transaction holds its locks. Clients wait as long for a commit. With less, slow disks would stop transactions
/// while everything else goes on.
pub(crate) const LOST_AFTER: Duration = Duration::from_secs(4);
/// Clients' requests that are passed on at the same time; more are refused, and their clients come again.
const PASSING_MAX: usize = 256;
/// Steps, queries and commands between servers that are passed on at the same time. They have their own slots, since
/// clients' requests wait for them.
const ERRANDS_MAX: usize = 256;
/// Write-behind batches that are passed on at the same time. Requests of others wait in their slots until a delegated
/// directory is returned with such a batch.
const BATCHES_MAX: usize = 256;
/// Calls for the masters that are passed on at the same time.
const CALLS_MAX: usize = 256;
/// Event streams that are passed on.
const STREAMS_MAX: usize = 1024;
/// Longest wait for the masters, elections included.
const MASTER_TIMEOUT: Duration = Duration::from_secs(6);

/// Calls to the outside. Every call ends by itself in a few seconds.
pub(crate) struct Outside {
    transport: Arc<dyn Transport>,
    masters: MasterClient,
    tokens: ClusterTokens,
    passing: Semaphore,
    errands: Semaphore,
    batches: Semaphore,
    calls: Semaphore,
    streams: Arc<Semaphore>,
    passed: AtomicU64,
}

fn refuse(error: FsError, message: &str) -> MasterRefusal {
    MasterRefusal { error, message: message.into(), leader: None, cause: None }
}

impl Outside {
    pub(crate) fn new(transport: Arc<dyn Transport>, masters: MasterClient, tokens: ClusterTokens) -> Outside {
        Outside {
            transport,
            masters,
            tokens,
            passing: Semaphore::new(PASSING_MAX),
            errands: Semaphore::new(ERRANDS_MAX),
            batches: Semaphore::new(BATCHES_MAX),
            calls: Semaphore::new(CALLS_MAX),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            passed: AtomicU64::new(0),
        }
    }

    /// Takes the addresses of the other metanodes, in order: they pass our own calls on while we reach no master.
    pub(crate) fn know(&self, metanodes: Vec<String>) {
        self.masters.know(metanodes);
    }

    /// The masters as they have told last.
    pub(crate) fn known_masters(&self) -> Vec<String> {
        self.transport.masters()
    }

    /// Asks the leading master.
    pub(crate) async fn master(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        match tokio::time::timeout(MASTER_TIMEOUT, self.masters.call(call)).await {
            Ok(result) => result,
            Err(_) => Err(refuse(FsError::Unavailable, "no master answered in time")),
        }
    }

    /// Passes a call on to the masters in its sender's envelope, and so with no other credential than the sender's.
    pub(crate) async fn pass_master(&self, asker: &Envelope, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        let Ok(_place) = self.calls.try_acquire() else {
            return Err(refuse(FsError::Overloaded, "this metanode passes on as many calls as it may"));
        };
        self.passed.fetch_add(1, Ordering::Relaxed);
        let most = Duration::from_millis(limits::CLI_TIMEOUT_MS);
        let wait = Duration::from_millis(u64::from(asker.deadline_ms));
        let wait = if wait.is_zero() { most } else { wait.min(most) };
        // Leave time for the sentence to reach the sender before it gives up itself.
        self.masters.pass(asker, call, wait.mul_f32(0.9)).await
    }

    /// Opens another metanode's event stream for a client, with the client's envelope. Only the transport's queues hold
    /// events, in each direction.
    pub(crate) async fn pass_stream(&self, node: &str, envelope: Envelope) -> Result<EventStream, Refusal> {
        let place = self.streams.clone().try_acquire_owned().map_err(|_| FsError::Overloaded)?;
        let EventStream { send, receive } =
            match tokio::time::timeout(PEER_TIMEOUT, self.transport.events(node, envelope)).await {
                Ok(Ok(stream)) => stream,
                Ok(Err(e)) if e.error == FsError::Unauthenticated => return Err(e.error.into()),
                Ok(Err(_)) | Err(_) => return Err(FsError::Unavailable.into()),
            };
        self.passed.fetch_add(1, Ordering::Relaxed);
        let counted = receive.map(move |event| {
            let _place = &place;
            event
        });
        Ok(EventStream { send, receive: counted.boxed() })
    }

    /// Whether a metanode could not be reached last time, also one that shares no group with this node.
    pub(crate) fn is_cut(&self, metanode: &str) -> bool {
        self.masters.is_cut(metanode)
    }

    /// Sends a request of this node. A metanode that refuses its cluster token may not have read its new token file
    /// yet: then it takes the token before.
    async fn showing<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        envelope: Envelope,
        send: impl Fn(Envelope) -> F,
    ) -> Result<T, Refusal> {
        let Some(credential) = self.tokens.instead_of(&envelope.credential) else { return send(envelope).await };
        match send(envelope.clone()).await {
            Err(refusal) if refusal.error == FsError::Unauthenticated => {
                send(Envelope { credential, ..envelope }).await
            }
            reply => reply,
        }
    }

    /// Sends a transaction step to a metanode.
    pub(crate) async fn peer(
        &self,
        addr: &str,
        envelope: Envelope,
        message: &TxnMessage,
    ) -> Result<(PartReply, Hlc), Refusal> {
        let send = |envelope| {
            write_behind(self.masters.patient(addr, LOST_AFTER, self.transport.peer(addr, envelope, message)))
        };
        self.showing(envelope, send).await
    }

    /// Passes a client's mutation on to the leader, as it came.
    pub(crate) async fn pass_write(&self, leader: &str, envelope: Envelope, write: &Write) -> Reply<WriteReply> {
        let limit = patience(&envelope);
        self.pass(&self.passing, limit, self.transport.write(leader, envelope, write)).await
    }

    /// Passes on a query of a client or of another metanode.
    pub(crate) async fn pass_read(
        &self,
        leader: &str,
        envelope: Envelope,
        partition: PartitionId,
        read: &Read,
    ) -> Reply<ReadReply> {
        let limit = patience(&envelope);
        let places = if envelope.session.0 == 0 { &self.errands } else { &self.passing };
        self.pass(places, limit, self.transport.read(leader, envelope, partition, read)).await
    }

    /// Passes on a client's write-behind operations.
    pub(crate) async fn pass_write_behind(
        &self,
        leader: &str,
        envelope: Envelope,
        partition: PartitionId,
        (batch, opened): (&WriteBehindBatch, &[Ino]),
    ) -> Reply<WriteBehindReply> {
        let limit = patience(&envelope);
        let call = self.transport.write_behind(leader, envelope, partition, batch, opened);
        self.pass(&self.batches, limit, call).await
    }

    /// The same for a step of a transaction.
    pub(crate) async fn pass_step(&self, leader: &str, envelope: Envelope, message: &TxnMessage) -> Reply<PartReply> {
        let limit = patience(&envelope);
        self.pass(&self.errands, limit, self.transport.peer(leader, envelope, message)).await
    }

    /// The same for an order of the masters.
    pub(crate) async fn pass_command(&self, node: &str, envelope: Envelope, call: &NodeCall) -> Reply<NodeReply> {
        let limit = patience(&envelope);
        self.pass(&self.errands, limit, self.transport.node(node, envelope, call)).await
    }

    async fn pass<T>(
        &self,
        places: &Semaphore,
        limit: Duration,
        call: impl Future<Output = Result<Reply<T>, CallError>>,
    ) -> Reply<T> {
        let refused = |error: FsError| Reply { head: ReplyHead::default(), result: Err(error.into()) };
        let Ok(_place) = places.try_acquire() else { return refused(FsError::Overloaded) };
        self.passed.fetch_add(1, Ordering::Relaxed);
        match tokio::time::timeout(limit, call).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(lost)) if lost.cause == Some(Cause::UnknownRequest) => refused(FsError::UpgradeNeeded),
            // Executed or not: the client asks again, under the same number.
            Ok(Err(_)) | Err(_) => refused(FsError::Unavailable),
        }
    }

    /// Requests passed on so far.
    pub(crate) fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }

    /// Sends a linearizable query to a metanode.
    pub(crate) async fn read(&self, addr: &str, envelope: Envelope, read: &Read) -> Result<ReadReply, Refusal> {
        let send = |envelope| {
            let call = self.transport.read(addr, envelope, PartitionId(0), read);
            write_behind(self.masters.patient(addr, LOST_AFTER, call))
        };
        self.showing(envelope, send).await.map(|(reply, _)| reply)
    }
}

/// How long the sender waits for what is passed on.
fn patience(envelope: &Envelope) -> Duration {
    let wait = Duration::from_millis(u64::from(envelope.deadline_ms));
    if wait.is_zero() { PEER_TIMEOUT } else { wait.min(PEER_TIMEOUT) }
}

async fn write_behind<T>(call: impl Future<Output = Result<Reply<T>, CallError>>) -> Result<(T, Hlc), Refusal> {
    match tokio::time::timeout(PEER_TIMEOUT, call).await {
        Ok(Ok(reply)) => reply.result.map(|r| (r, reply.head.hlc)),
        // Only a decoded refusal is confirmed by the other side. A reply that this binary cannot read, or a transport
        // that gave up, leaves open whether the call was executed.
        Ok(Err(lost)) if lost.error == FsError::Unauthenticated => Err(lost.error.into()),
        Ok(Err(lost)) if lost.cause == Some(Cause::UnknownRequest) => Err(FsError::UpgradeNeeded.into()),
        Ok(Err(lost)) => {
            tracing::debug!(error = %lost.error, reason = lost.reason, "no answer of a metanode");
            Err(FsError::Unavailable.into())
        }
        Err(_) => Err(FsError::Unavailable.into()),
    }
}
