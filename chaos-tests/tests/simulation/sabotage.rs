//! Bugs injected around the processes, to see that the oracles notice them: a transport that gets something wrong, raft
//! messages that come again, masters that believe too much. The processes themselves know nothing of them.

use crate::sim::{env::pause_ms, nodes::Who};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_meta_client::{CallError, EventStream, MapStream, Transport};
use fusefs_raft_host::{NetError, PeerNet, PeerReply, PeerRequest};
use fusefs_types::{
    Ino, PartitionId, VolumeId,
    cluster::{MasterCall, MasterRefusal, MasterReply, Member, NodeCall, NodeReply},
    ids::OpId,
    limits,
    ops::{Envelope, PartitionUsage, Read, ReadReply, Reply, ReplyHead, Write, WriteReply},
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use std::{sync::Arc, time::Duration};

/// One injected bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sabotage {
    /// None.
    #[default]
    Nothing,
    /// A client takes every reply as proof that its session lives, even a refusal or a deposed leader's confirmation.
    AnyAnswerProves,
    /// The masters report a session as ended when only one of its partitions has ended it.
    OneEndIsEnough,
    /// A metanode that relays a request sends it once more, under an id of its own.
    RelayCountsAnew,
    /// A metanode relays a request with its own credential, without the session's secret.
    RelaySpeaksForItself,
    /// A close takes effect when it arrives, even if the file was opened again after the close was sent.
    CloseIsAlwaysNewest,
    /// Followers go on receiving messages of a leader that has fallen silent, so no other replica takes over.
    SilentLeaderIsHeard,
    /// Metanodes report sessions with the newest token, not with that of the client whose request they received.
    FencedClientIsReported,
}

/// The transport of a participant: `inner`, or one around it that has the bug.
pub fn transport(bug: Sabotage, me: Who, inner: Arc<dyn Transport>) -> Arc<dyn Transport> {
    if bug == Sabotage::Nothing {
        return inner;
    }
    Arc::new(Saboteur { bug, relays: matches!(me, Who::Node(_)), inner })
}

/// The same for raft.
pub fn raft(bug: Sabotage, inner: Arc<dyn PeerNet>) -> Arc<dyn PeerNet> {
    if bug == Sabotage::SilentLeaderIsHeard { Arc::new(Echo(inner)) } else { inner }
}

struct Saboteur {
    bug: Sabotage,
    /// It belongs to a metanode, which relays each request that names a session.
    relays: bool,
    inner: Arc<dyn Transport>,
}

impl Saboteur {
    fn passes_on(&self, bug: Sabotage, envelope: &Envelope) -> bool {
        self.bug == bug && self.relays && envelope.session.0 != 0
    }

    fn signed(&self, envelope: Envelope) -> Envelope {
        // Metanodes have no credential of their own here.
        let own = self.passes_on(Sabotage::RelaySpeaksForItself, &envelope);
        if own { Envelope { credential: Bytes::new(), ..envelope } } else { envelope }
    }
}

#[async_trait]
impl Transport for Saboteur {
    async fn write(&self, addr: &str, envelope: Envelope, write: &Write) -> Result<Reply<WriteReply>, CallError> {
        let envelope = self.signed(envelope);
        if !self.passes_on(Sabotage::RelayCountsAnew, &envelope) {
            return self.inner.write(addr, envelope, write).await;
        }
        let op = envelope.op.map(|op| OpId { step: op.step + 1, ..op });
        let again = Envelope { op, ..envelope.clone() };
        self.inner.write(addr, envelope, write).await?;
        self.inner.write(addr, again, write).await
    }

    async fn read(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        read: &Read,
    ) -> Result<Reply<ReadReply>, CallError> {
        let asks = envelope.prove && matches!(read, Read::StatFs);
        let envelope = self.signed(envelope);
        if let (Sabotage::CloseIsAlwaysNewest, Read::Close { inos, .. }) = (self.bug, read) {
            let close = Read::Close { inos: inos.clone(), order: u64::MAX };
            return self.inner.read(addr, envelope, partition, &close).await;
        }
        let reply = self.inner.read(addr, envelope, partition, read).await?;
        if self.bug == Sabotage::AnyAnswerProves && asks && reply.result.is_err() {
            let head = ReplyHead { lease_ms: limits::LEASE_MS as u32, ..reply.head };
            return Ok(Reply { head, result: Ok(ReadReply::StatFs(PartitionUsage::default())) });
        }
        Ok(reply)
    }

    async fn write_behind(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> Result<Reply<WriteBehindReply>, CallError> {
        self.inner.write_behind(addr, self.signed(envelope), partition, batch, opened).await
    }

    async fn node(&self, addr: &str, envelope: Envelope, call: &NodeCall) -> Result<Reply<NodeReply>, CallError> {
        self.inner.node(addr, envelope, call).await
    }

    async fn peer(&self, addr: &str, envelope: Envelope, message: &TxnMessage) -> Result<Reply<PartReply>, CallError> {
        self.inner.peer(addr, envelope, message).await
    }

    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        self.inner.master(addr, self.signed(envelope), call).await
    }

    async fn pass_master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        self.inner.pass_master(addr, envelope, call).await
    }

    async fn reaches(&self, addr: &str) -> bool {
        self.inner.reaches(addr).await
    }

    async fn events(&self, addr: &str, envelope: Envelope) -> Result<EventStream, CallError> {
        self.inner.events(addr, self.signed(envelope)).await
    }

    async fn watch_map(&self, addr: &str, envelope: Envelope, volume: VolumeId) -> Result<MapStream, CallError> {
        self.inner.watch_map(addr, envelope, volume).await
    }
}

/// Time between two arrivals of a message; followers wait longer for their leader.
const ECHO_MS: u64 = 300;
/// Arrivals after the first. Together they take longer than followers need to replace a silent leader.
const ECHOES: usize = 16;
/// Time after which a reply counts as lost.
const ECHO_LOST: Duration = Duration::from_secs(1);

/// A node's way out, which sends each message to another replica again and again.
struct Echo(Arc<dyn PeerNet>);

#[async_trait]
impl PeerNet for Echo {
    async fn call(&self, to: &Member, request: PeerRequest) -> Result<PeerReply, NetError> {
        // 0 is no replica, but the node: its heartbeat is not repeated.
        if request.to.0 != 0 {
            let (net, to, again) = (self.0.clone(), to.clone(), request.clone());
            tokio::spawn(async move {
                for _ in 0..ECHOES {
                    pause_ms(ECHO_MS).await;
                    let _ = tokio::time::timeout(ECHO_LOST, net.call(&to, again.clone())).await;
                }
            });
        }
        self.0.call(to, request).await
    }

    async fn opens(&self, to: &Member) -> bool {
        self.0.opens(to).await
    }
}
