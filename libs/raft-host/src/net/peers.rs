//! Raft between nodes as calls without HTTP (`fusefs_wire::framed`). A node calls on the connection that it has opened;
//! the other node calls on its own connection.

use super::{NetError, PeerBody, PeerHandler, PeerReply, PeerReplyBody, PeerRequest, codec};
use crate::codec::{Bad, VERSION};
use bytes::{Buf, BufMut, Bytes};
use fusefs_listener::Peers;
use fusefs_proto::{framed, raft::v1::Hello};
use fusefs_types::{ClusterId, NodeId, limits};
use fusefs_wire::{
    Networking, OtherToken,
    framed::{CallHandler, CallRefusal, Caller, Message, OpenFault, PendingReply},
};
use prost::Message as _;
use std::{future::ready, sync::Arc, time::Duration};
use tokio::time::timeout;

/// Version of the payloads, as nodes report it to each other.
pub(super) const WIRE_VERSION: u32 = VERSION as u32;
/// Longest address that a peer may send.
const ADDRESS_BYTES_MAX: usize = 300;
/// Most messages are shorter, without the entries that they carry.
const ROOM: usize = 256;

pub(super) fn net_error(what: impl std::fmt::Display) -> NetError {
    NetError(what.to_string())
}

/// Why there is no connection to a peer.
pub(super) enum Unopened {
    /// It cannot be reached.
    Away(NetError),
    /// It refuses the cluster token.
    Refused,
    /// It takes no calls of this node, or not yet.
    Denied(NetError),
    /// Only HTTP reaches it, so it needs gRPC.
    OnlyHttp,
    /// It did not respond: it is busy or ending, or something in between waits for HTTP.
    Silent,
}

/// Opens a connection, and shows the cluster token in `hello`. `patience`: limit of a TCP connect, and of the reply.
pub(super) async fn open(
    networking: &Networking,
    addr: &str,
    hello: Hello,
    patience: Duration,
) -> Result<Caller, Unopened> {
    let stream = networking.connect(addr, patience).await.map_err(|e| {
        let is_refused = e.get_ref().is_some_and(|inner| inner.is::<OtherToken>());
        if is_refused { Unopened::Refused } else { Unopened::Away(net_error(e)) }
    })?;
    let handshake = Message::new(framed::PEER, hello.encoded_len(), |out| framed::put(&hello, out));
    let opening = Caller::open(stream, handshake, limits::GRPC_MESSAGE_BYTES_MAX);
    let Ok(opened) = timeout(patience, opening).await else { return Err(Unopened::Silent) };
    match opened {
        Ok(caller) => Ok(caller),
        Err(OpenFault::OtherSpeech) => Err(Unopened::OnlyHttp),
        Err(OpenFault::Broken) => Err(Unopened::Silent),
        Err(OpenFault::Refused(CallRefusal::Unauthenticated, _)) => Err(Unopened::Refused),
        Err(OpenFault::Refused(_, text)) => Err(Unopened::Denied(NetError(text))),
    }
}

/// Sends a message, and waits for its reply.
pub(super) async fn ask(caller: &Caller, request: &PeerRequest) -> Result<PeerReply, NetError> {
    let message = Message::new(framed::RAFT, ROOM + codec::room_for(request), |out| {
        out.put_u64_le(request.group.0);
        out.put_u64_le(request.to.0);
        codec::put_request(out, request);
    });
    let reply = caller.call(message).await.map_err(net_error)?;
    codec::decode_reply(reply).map_err(net_error)
}

/// What a node's port serves to its peers.
#[derive(Clone)]
pub struct PeerService {
    cluster: ClusterId,
    pub(super) handler: Arc<dyn PeerHandler>,
}

fn id_of(bytes: &[u8]) -> Option<u128> {
    bytes.try_into().ok().map(u128::from_be_bytes)
}

impl PeerService {
    /// For nodes of this cluster. Whether they hold its token is looked at before.
    #[must_use]
    pub fn new(cluster: ClusterId, handler: Arc<dyn PeerHandler>) -> PeerService {
        PeerService { cluster, handler }
    }

    /// Takes note of a node that opens a connection.
    pub(super) fn meet(&self, hello: &Hello) -> Result<NodeId, &'static str> {
        if id_of(&hello.cluster) != Some(self.cluster.0) {
            return Err("this node belongs to another cluster");
        }
        if hello.version < WIRE_VERSION {
            return Err("the peer's version is too old");
        }
        let node = id_of(&hello.node).map(NodeId).ok_or("node id must be 16 bytes")?;
        if (1..=ADDRESS_BYTES_MAX).contains(&hello.address.len()) {
            self.handler.met(node, &hello.address);
        }
        Ok(node)
    }

    /// The handler for the calls of a node that has completed the handshake.
    fn calls_of(&self, from: NodeId) -> PeerCalls {
        PeerCalls { from, handler: Arc::clone(&self.handler) }
    }
}

impl Peers for PeerService {
    fn accept(&self, hello: &Hello) -> Result<Box<dyn CallHandler<Load = ()>>, &'static str> {
        Ok(Box::new(self.calls_of(self.meet(hello)?)))
    }
}

/// Calls of one node.
struct PeerCalls {
    from: NodeId,
    handler: Arc<dyn PeerHandler>,
}

fn addressed(mut request: Bytes) -> Result<PeerRequest, Bad> {
    if request.remaining() < 2 * size_of::<u64>() {
        return Err(Bad);
    }
    let (group, to) = (request.get_u64_le(), request.get_u64_le());
    codec::decode_request(group, to, request)
}

impl CallHandler for PeerCalls {
    type Load = ();

    /// A node that is shut down ends its connections, so that callers look for its successor.
    fn admit(&self, _: usize) -> Result<(), CallRefusal> {
        if self.handler.closed() { Err(CallRefusal::Ending) } else { Ok(()) }
    }

    /// Appends, the only frequent calls, are served by the task that reads them: they wait for others and do little
    /// themselves. When the caller is gone, they end in the middle, like a reply that is lost. All others must not.
    fn reply(&self, kind: u8, request: Bytes, (): ()) -> PendingReply<()> {
        if kind != framed::RAFT {
            return Box::pin(ready((Message::refusal(CallRefusal::Unknown), ())));
        }
        let (from, handler, request) = (self.from, Arc::clone(&self.handler), addressed(request));
        let append = matches!(&request, Ok(PeerRequest { body: PeerBody::Append(_), .. }));
        let served = async move {
            let reply = match request {
                Ok(request) => handler.handle(from, request).await,
                Err(e) => PeerReply(PeerReplyBody::Refused(e.to_string())),
            };
            (Message::reply(ROOM, |out| codec::put_reply(out, &reply)), ())
        };
        if append {
            return Box::pin(served);
        }
        let served = tokio::spawn(served);
        Box::pin(async move { served.await.unwrap_or_else(|_| (Message::refusal(CallRefusal::Failed), ())) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{PartitionId, ReplicaId};
    use tokio::sync::{Notify, Semaphore};

    /// Replies when the test allows it.
    struct Slow {
        allowed: Semaphore,
        done: Notify,
    }

    #[async_trait::async_trait]
    impl PeerHandler for Slow {
        async fn handle(&self, _: NodeId, _: PeerRequest) -> PeerReply {
            self.allowed.acquire().await.unwrap().forget();
            self.done.notify_one();
            PeerReply(PeerReplyBody::Time(0, 0, Vec::new()))
        }
    }

    /// A vote counts in this node from then on, whether its candidate learns of it or not.
    #[tokio::test]
    async fn what_is_no_append_goes_on_when_its_caller_is_gone() {
        let slow = Arc::new(Slow { allowed: Semaphore::new(0), done: Notify::new() });
        let mut bytes = [0; 2 * size_of::<u64>()].to_vec();
        let request = PeerRequest { group: PartitionId(0), to: ReplicaId(0), body: PeerBody::Time(Vec::new()) };
        codec::put_request(&mut bytes, &request);
        let peer = PeerService::new(ClusterId(1), slow.clone()).calls_of(NodeId(2));
        drop(peer.reply(framed::RAFT, bytes.into(), ()));
        slow.allowed.add_permits(1);
        timeout(Duration::from_secs(10), slow.done.notified()).await.unwrap();
    }

    #[test]
    fn a_request_names_its_group_and_replica() {
        let request = PeerRequest { group: PartitionId(1), to: ReplicaId(2), body: PeerBody::Time(Vec::new()) };
        let mut bytes = [1u64.to_le_bytes(), 2u64.to_le_bytes()].concat();
        codec::put_request(&mut bytes, &request);
        assert_eq!(bytes[16..], [1, 14], "version and kind");
        let read = addressed(bytes.clone().into()).unwrap();
        assert!(read.group == request.group && read.to == request.to && matches!(read.body, PeerBody::Time(_)));
        for cut in 0..bytes.len() {
            assert!(addressed(Bytes::copy_from_slice(&bytes[..cut])).is_err(), "{cut}");
        }
    }
}
