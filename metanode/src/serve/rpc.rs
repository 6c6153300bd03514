//! The one port: operations of mounts with HTTP and without, gRPC for everything else that our processes ask, and
//! /healthz, /readyz, /metrics. Only conversions here.

use super::{audit, stream::EventStream};
use crate::node::{Metanode, relay::may_ask_masters};
use axum::{
    Router,
    extract::State,
    http::{HeaderMap, StatusCode, header::AUTHORIZATION},
    routing::{any, get},
};
use bytes::Bytes;
use fusefs_listener::{Audit, Operations, admit_peer, is_token_of, may_log_refusal};
use fusefs_proto::{
    convert::{master, node, ops, stream, txn, write_behind},
    framed,
    master::v1::{MasterRequest, MasterResponse},
    metanode::v1::{self as pb, metanode_server},
    raft::v1::peer_server::PeerServer,
};
use fusefs_raft_host::GrpcServer;
use fusefs_types::{
    FsError, FsResult, VolumeId,
    auth::{self, AccessRole, ClusterTokens, Principal},
    cluster::{MasterCall, MasterRefusal, MasterReply, USAGE_FOR},
    limits,
    ops::{Envelope, Read, Refusal, Reply, ReplyHead},
};
use fusefs_wire::framed::{CallRefusal, Message};
use futures::{Stream, StreamExt};
use std::{
    path::PathBuf,
    pin::Pin,
    sync::{Arc, OnceLock},
};
use tonic::{
    Request, Response, Status, Streaming,
    service::{Interceptor, interceptor::InterceptedService},
};

/// How long the masters may take to confirm the token of a reader of metrics. Prometheus waits for 10 s.
const READER_DEADLINE_MS: u32 = 4000;

/// The node behind the port, once its data directory is open.
#[derive(Clone)]
pub(crate) struct NodeSlot {
    pub(crate) node: Arc<OnceLock<Arc<Metanode>>>,
    /// The raft service, which needs the open host.
    pub(crate) peers: Arc<OnceLock<Peers>>,
    pub(crate) tokens: ClusterTokens,
    /// Has the token of monitoring.
    pub(crate) metrics_token_file: Option<PathBuf>,
    /// None: there is no audit log.
    pub(crate) audit: Option<Arc<Audit>>,
}

/// Raft between nodes, behind the check of the cluster token.
pub(crate) type Peers = InterceptedService<PeerServer<GrpcServer>, PeerAuth>;

/// Lets only holders of the cluster token talk raft.
#[derive(Clone)]
pub(crate) struct PeerAuth(pub(crate) ClusterTokens);

impl Interceptor for PeerAuth {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        admit_peer(&self.0, &request).map(|()| request)
    }
}

impl NodeSlot {
    /// The node. A caller without a credential learns nothing, not even that the node is starting.
    fn node(&self, envelope: &Envelope) -> Result<Arc<Metanode>, Refusal> {
        self.tokens.authenticate(envelope).inspect_err(|_| self.refused(envelope))?;
        self.node.get().cloned().ok_or_else(starting)
    }

    /// The node, also for requests from holders of an access token with one of these roles. Returns the envelope in
    /// which the node takes the request.
    async fn node_for(&self, envelope: Envelope, roles: &[AccessRole]) -> Result<(Arc<Metanode>, Envelope), Refusal> {
        match self.node.get() {
            Some(node) => {
                if let Some(vouched) = node.vouch(&envelope, roles).await? {
                    return Ok((node.clone(), vouched));
                }
            }
            // The masters will say whether the token is good. A refusal would be final.
            None => {
                let claim = self.tokens.access_claim(&envelope.credential, 0);
                if claim.is_some_and(|claim| roles.contains(&claim.role)) {
                    return Err(starting());
                }
            }
        }
        Ok((self.node(&envelope)?, envelope))
    }

    /// Lets those read the metrics that may read those of the masters.
    async fn admit_metrics(&self, credential: Bytes) -> FsResult<()> {
        let asker = Envelope { credential, deadline_ms: READER_DEADLINE_MS, ..Envelope::default() };
        if self.tokens.authenticate(&asker) == Ok(Principal::Cluster)
            || is_token_of(self.metrics_token_file.as_deref(), &asker.credential).await
        {
            return Ok(());
        }
        match self.node.get() {
            Some(node) => node.admit_reader(&asker).await,
            None if self.tokens.access_claim(&asker.credential, 0).is_some() => Err(FsError::Unavailable),
            None => Err(FsError::Unauthenticated),
        }
    }

    /// The caller learns only that it was refused; the log says with what it came.
    fn refused(&self, envelope: &Envelope) {
        if !may_log_refusal() {
            return;
        }
        let (theirs, own) = (auth::describe(&envelope.credential), self.tokens.name());
        tracing::warn!(client = theirs, session = %envelope.session, "refused; this server has {own}");
    }

    /// Passes a call on to the masters. Refuses a call that was passed on before, because it would loop.
    async fn pass_master(&self, asker: &Envelope, call: MasterCall, hops: u32) -> Result<MasterReply, MasterRefusal> {
        may_ask_masters(&self.tokens, asker)?;
        match self.node.get() {
            Some(node) if hops == 0 => node.pass_master(asker, call).await,
            Some(_) => Err(refused(FsError::Invalid, "the call was passed on already")),
            None => Err(refused(FsError::Unavailable, "this metanode is starting")),
        }
    }

    /// The node, and who opens an event stream: its first event says that.
    async fn opens(&self, from: &mut Streaming<pb::ClientEvent>) -> Result<(Arc<Metanode>, Envelope), Status> {
        let first = from.message().await?.ok_or_else(|| Status::invalid_argument("empty stream"))?;
        let first = invalid(stream::from_client_event(first))?;
        let envelope = first.envelope.ok_or_else(|| Status::invalid_argument("the first event names the session"))?;
        Ok((self.node(&envelope).map_err(|r| status(&r))?, envelope))
    }

    fn reply<T>(&self, volume: VolumeId, result: Result<T, Refusal>) -> Reply<T> {
        let refused = matches!(&result, Err(r) if r.error == FsError::Unauthenticated);
        let head = match self.node.get() {
            Some(node) if !refused => node.head(volume),
            _ => ReplyHead::default(),
        };
        Reply { head, result }
    }

    async fn reply_to_write(&self, request: pb::WriteRequest) -> pb::WriteResponse {
        let (envelope, write) = match ops::from_write_request(request) {
            Ok(parsed) => parsed,
            // A request beyond a limit gets its errno, not a transport error.
            Err(e) => return ops::write_response(&self.reply(VolumeId(0), Err(e.into()))),
        };
        let reply = match self.node(&envelope) {
            Ok(node) => node.serve_write(envelope, write).await,
            Err(r) => self.reply(envelope.volume, Err(r)),
        };
        ops::write_response(&reply)
    }

    async fn reply_to_read(&self, request: pb::ReadRequest) -> pb::ReadResponse {
        let (envelope, partition, read) = match ops::from_read_request(request) {
            Ok(parsed) => parsed,
            Err(e) => return ops::read_response(&self.reply(VolumeId(0), Err(e.into()))),
        };
        let (volume, roles) = (envelope.volume, if read == Read::StatFs { USAGE_FOR } else { &[] });
        let reply = match self.node_for(envelope, roles).await {
            Ok((node, envelope)) => node.serve_read(envelope, partition, read).await,
            Err(r) => self.reply(volume, Err(r)),
        };
        ops::read_response(&reply)
    }

    async fn reply_to_batch(&self, request: pb::WriteBehindRequest) -> pb::WriteBehindResponse {
        let (envelope, partition, batch, opened) = match write_behind::from_request(request) {
            Ok(parsed) => parsed,
            Err(e) => return write_behind::response(&self.reply(VolumeId(0), Err(e.into()))),
        };
        let reply = match self.node(&envelope) {
            Ok(node) => node.serve_write_behind(envelope, partition, batch, opened).await,
            Err(r) => self.reply(envelope.volume, Err(r)),
        };
        write_behind::response(&reply)
    }
}

/// A reply that is sent without HTTP.
fn message(reply: &impl prost::Message) -> Message {
    Message::reply(reply.encoded_len(), |out| framed::put(reply, out))
}

#[tonic::async_trait]
impl Operations for NodeSlot {
    async fn reply(&self, kind: u8, request: Bytes) -> Message {
        match kind {
            framed::WRITE => match framed::read(request) {
                Ok(request) => message(&self.reply_to_write(request).await),
                Err(_) => Message::refusal(CallRefusal::Unreadable),
            },
            framed::READ => match framed::read(request) {
                Ok(request) => message(&self.reply_to_read(request).await),
                Err(_) => Message::refusal(CallRefusal::Unreadable),
            },
            framed::WRITE_BEHIND => match framed::read(request) {
                Ok(request) => message(&self.reply_to_batch(request).await),
                Err(_) => Message::refusal(CallRefusal::Unreadable),
            },
            _ => Message::refusal(CallRefusal::Unknown),
        }
    }
}

/// The node has no open data directory yet: the caller asks again soon.
/// It asks for no pause: in a rolling restart another metanode leads by now, and the caller is to go there.
fn starting() -> Refusal {
    FsError::Unavailable.into()
}

fn refused(error: FsError, message: &str) -> MasterRefusal {
    MasterRefusal { error, message: message.into(), leader: None, cause: None }
}

fn invalid<T>(parsed: FsResult<T>) -> Result<T, Status> {
    parsed.map_err(|e| Status::invalid_argument(fusefs_proto::convert::cause::undecodable(e)))
}

type Events = Pin<Box<dyn Stream<Item = Result<pb::ServerEvent, Status>> + Send>>;

#[tonic::async_trait]
impl metanode_server::Metanode for NodeSlot {
    async fn write(&self, request: Request<pb::WriteRequest>) -> Result<Response<pb::WriteResponse>, Status> {
        Ok(Response::new(self.reply_to_write(request.into_inner()).await))
    }

    async fn read(&self, request: Request<pb::ReadRequest>) -> Result<Response<pb::ReadResponse>, Status> {
        Ok(Response::new(self.reply_to_read(request.into_inner()).await))
    }

    async fn answered(
        &self,
        request: Request<pb::WriteBehindRequest>,
    ) -> Result<Response<pb::WriteBehindResponse>, Status> {
        Ok(Response::new(self.reply_to_batch(request.into_inner()).await))
    }

    async fn node(&self, request: Request<pb::NodeRequest>) -> Result<Response<pb::NodeResponse>, Status> {
        let from = request.remote_addr();
        let (asker, call) = invalid(node::from_node_request(request.into_inner()))?;
        let admitted = self.node_for(asker.clone(), call.roles()).await;
        let may = admitted.as_ref().is_ok_and(|(node, envelope)| node.admit_cluster(envelope).is_ok());
        let noting = self.audit.as_ref().zip(self.node.get());
        let entry = noting.and_then(|(log, node)| audit::begin(log, node, (from, &asker), &call, may));
        let result = match admitted {
            Ok((node, envelope)) => node.call(envelope, call).await,
            Err(r) => Err(r),
        };
        if let Some(entry) = entry {
            entry.end(result.as_ref().err().map(|refusal| format!("{:?}: {}", refusal.error, refusal.error.text())));
        }
        Ok(Response::new(node::node_response(&self.reply(asker.volume, result))))
    }

    async fn peer(&self, request: Request<pb::PeerRequest>) -> Result<Response<pb::PeerResponse>, Status> {
        let (envelope, message) = invalid(txn::from_peer_request(request.into_inner()))?;
        let reply = match self.node(&envelope) {
            Ok(node) => node.serve_peer(envelope, message).await,
            Err(r) => self.reply(envelope.volume, Err(r)),
        };
        Ok(Response::new(txn::peer_response(&reply)))
    }

    type MasterStream = futures::stream::Iter<std::vec::IntoIter<Result<MasterResponse, Status>>>;

    async fn master(&self, request: Request<MasterRequest>) -> Result<Response<Self::MasterStream>, Status> {
        let result = match master::from_request(request.into_inner()) {
            Ok((asker, call, hops)) => self.pass_master(&asker, call, hops).await,
            Err(e) => Err(refused(e, "the request is malformed or of a newer version")),
        };
        let mut parts = master::responses(&result);
        if let (Ok(_), Some(node), Some(first)) = (&result, self.node.get(), parts.first_mut()) {
            *first = master::naming(std::mem::take(first), &node.known_masters());
        }
        let parts: Vec<_> = parts.into_iter().map(Ok).collect();
        Ok(Response::new(futures::stream::iter(parts)))
    }

    type StreamStream = Events;

    async fn stream(&self, request: Request<Streaming<pb::ClientEvent>>) -> Result<Response<Events>, Status> {
        let mut from = request.into_inner();
        let (node, envelope) = self.opens(&mut from).await?;
        let opened = node.open_stream(&envelope).map_err(|r| status(&r))?;
        let replies = opened.replies();
        let mut stop = node.stopping();
        tokio::spawn(async move {
            loop {
                let event = tokio::select! {
                    biased;
                    _ = stop.wait_for(|s| *s) => return,
                    event = from.message() => event,
                };
                let Ok(Some(event)) = event else { return };
                match stream::from_client_event(event) {
                    Ok(event) => replies.take(event.body),
                    Err(_) => return,
                }
            }
        });
        let out = Outgoing { opened, stopping: Box::pin(stopped(node)) };
        Ok(Response::new(Box::pin(out.map(|e| Ok(stream::server_event(&e))))))
    }

    type PassStreamStream = Events;

    async fn pass_stream(&self, request: Request<Streaming<pb::ClientEvent>>) -> Result<Response<Events>, Status> {
        let mut from = request.into_inner();
        let (node, envelope) = self.opens(&mut from).await?;
        pass_stream(node, envelope, from).await
    }
}

/// Copies both directions of a stream that is passed on, until one of them ends.
async fn pass_stream(
    node: Arc<Metanode>,
    envelope: Envelope,
    mut from: Streaming<pb::ClientEvent>,
) -> Result<Response<Events>, Status> {
    let passed = node.pass_stream(envelope).await.map_err(|r| status(&r))?;
    let (send, mut stop) = (passed.send, node.stopping());
    tokio::spawn(async move {
        loop {
            let event = tokio::select! {
                biased;
                _ = stop.wait_for(|s| *s) => return,
                () = send.closed() => return,
                event = from.message() => event,
            };
            let Ok(Some(Ok(event))) = event.map(|e| e.map(stream::from_client_event)) else { return };
            if send.send(event).await.is_err() {
                return;
            }
        }
    });
    let events = passed.receive.take_until(stopped(node));
    let failed = |e: fusefs_meta_client::CallError| Status::unavailable(e.reason);
    Ok(Response::new(Box::pin(events.map(move |e| e.map(|e| stream::server_event(&e)).map_err(failed)))))
}

fn status(refusal: &Refusal) -> Status {
    match refusal.error {
        FsError::Unauthenticated => Status::unauthenticated(refusal.error.text()),
        FsError::Unavailable => Status::unavailable(refusal.error.text()),
        e => Status::failed_precondition(e.text()),
    }
}

async fn stopped(node: Arc<Metanode>) {
    let mut stopping = node.stopping();
    drop(node);
    let _ = stopping.wait_for(|s| *s).await;
}

/// Events of one stream until the client goes or the node stops.
struct Outgoing {
    opened: EventStream,
    stopping: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Stream for Outgoing {
    type Item = fusefs_types::stream::ServerEvent;
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> std::task::Poll<Option<Self::Item>> {
        if self.stopping.as_mut().poll(cx).is_ready() {
            return std::task::Poll::Ready(None);
        }
        self.opened.events.poll_recv(cx)
    }
}

/// The gRPC service.
pub(crate) fn service(slot: NodeSlot) -> metanode_server::MetanodeServer<NodeSlot> {
    metanode_server::MetanodeServer::new(slot)
        .max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
}

/// What probes and monitoring ask, and raft over HTTP.
pub(crate) fn http(slot: NodeSlot) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .route("/fusefs.raft.v1.Peer/{method}", any(raft))
        .with_state(slot)
}

/// Whether the process responds. It needs no token.
async fn healthz() -> &'static str {
    "ok\n"
}

/// Whether this metanode serves. It does not while it waits for the masters or loads its replicas, nor for up to 10 s
/// while they catch up. Without a token.
async fn ready(State(slot): State<NodeSlot>) -> (StatusCode, String) {
    let why = slot.node.get().map_or_else(|| "starting: waiting for the masters".into(), |n| n.not_ready());
    if why.is_empty() { (StatusCode::OK, "ready\n".into()) } else { (StatusCode::SERVICE_UNAVAILABLE, why + "\n") }
}

async fn raft(State(slot): State<NodeSlot>, request: axum::extract::Request) -> axum::response::Response {
    use tonic::codegen::Service;
    let Some(mut peers) = slot.peers.get().cloned() else {
        return Status::unavailable("starting").into_http::<axum::body::Body>().map(axum::body::Body::new);
    };
    match peers.call(request.map(tonic::body::Body::new)).await {
        Ok(response) => response.map(axum::body::Body::new),
        Err(never) => match never {},
    }
}

/// Metrics of this metanode and its replicas.
async fn metrics(State(slot): State<NodeSlot>, head: HeaderMap) -> (StatusCode, String) {
    let bearer = head.get(AUTHORIZATION).and_then(|text| text.as_bytes().strip_prefix(b"Bearer "));
    match slot.admit_metrics(Bytes::copy_from_slice(bearer.unwrap_or_default().trim_ascii())).await {
        Ok(()) => (StatusCode::OK, slot.node.get().map(|n| n.metrics()).unwrap_or_default()),
        Err(FsError::Unauthenticated) => {
            (StatusCode::UNAUTHORIZED, "metrics need an access token with the role metrics\n".into())
        }
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "no master has said yet whether this token is good\n".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::auth::{AccessClaim, ClusterToken};

    #[tokio::test]
    async fn who_may_ask_hears_that_the_node_is_starting_and_others_hear_nothing() {
        let token = |text: &[u8]| ClusterToken::new(text).unwrap();
        let (own, other) = (token(b"0123456789abcdef"), token(b"0123456789abcdeX"));
        let claim = AccessClaim {
            id: 1,
            role: AccessRole::Admin,
            volume: VolumeId(0),
            read_only: false,
            node: String::new(),
            expires_s: 1000,
        };
        let (node, peers) = (Arc::default(), Arc::default());
        let slot = NodeSlot { node, peers, tokens: Some(own.clone()).into(), metrics_token_file: None, audit: None };
        for (credential, roles, reply) in [
            (own.credential(), vec![], FsError::Unavailable),
            (own.access_token(&claim), vec![AccessRole::Admin], FsError::Unavailable),
            (own.access_token(&claim), vec![AccessRole::Metrics], FsError::Unauthenticated),
            (own.access_token(&claim), vec![], FsError::Unauthenticated),
            (other.access_token(&claim), vec![AccessRole::Admin], FsError::Unauthenticated),
        ] {
            let envelope = Envelope { credential, ..Envelope::default() };
            let refusal = slot.node_for(envelope, &roles).await.err().unwrap();
            assert_eq!(refusal.error, reply, "{roles:?}");
        }
    }
}
