//! The network between real nodes: one connection per ordered pair of nodes carries all groups. Mostly it does without
//! HTTP (`peers`). Through a proxy that passes only HTTP it is a bidirectional stream of gRPC, which is here. A node
//! sends requests on the connection that it opened; the other node sends its requests on its own connection.

use super::{
    NetError, PeerBody, PeerHandler, PeerNet, PeerReply, PeerReplyBody, PeerRequest, codec,
    peers::{self, PeerService, Unopened, WIRE_VERSION, net_error},
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_listener::{CONNECTION_WINDOW, CREDENTIAL_METADATA, STREAM_WINDOW};
use fusefs_proto::raft::v1::{
    Call, Hello, PeerFrame,
    peer_client::PeerClient,
    peer_frame::Body,
    peer_server::{Peer, PeerServer},
};
use fusefs_types::{ClusterId, FsError, NodeId, auth::ClusterTokens, cluster::Member, limits};
use fusefs_wire::{Networking, framed::Caller};
use futures::{StreamExt, stream::FuturesUnordered};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code, Request, Response, Status, Streaming,
    metadata::MetadataValue,
    transport::{Channel, Endpoint},
};

/// Frames waiting for one connection.
const QUEUE: usize = 4096;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection that responds to no HTTP/2 ping is given up.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// The calling node.
#[derive(Clone)]
pub struct GrpcSettings {
    /// Cluster; a peer of another one refuses.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// Where peers reach this node; those that remember another address learn it. Empty = not sent.
    pub address: String,
    /// The newest is sent in the handshake, or in [`CREDENTIAL_METADATA`], where the receiver's own layer checks it
    /// ([`fusefs_listener::admit_peer`]).
    pub tokens: ClusterTokens,
    /// Plain text, or TLS.
    pub networking: Networking,
}

impl GrpcSettings {
    fn refusal(&self, addr: &str) -> String {
        let own = self.tokens.name();
        format!("{addr} refuses this server, which presents {own}: give both the same token file")
    }
}

/// The sending side.
pub struct GrpcNet {
    settings: Arc<GrpcSettings>,
    peers: RwLock<HashMap<String, Arc<Connection>>>,
}

struct Connection {
    addr: String,
    active: RwLock<Option<Active>>,
    /// Locked while a task connects; holds the last failure.
    connecting: tokio::sync::Mutex<Option<(Instant, NetError)>>,
    /// The peer refused this node's cluster token at the last try.
    refused: AtomicBool,
    /// A handshake without HTTP got no reply at the last try.
    silent: AtomicBool,
}

/// An open way to a peer.
#[derive(Clone)]
enum Active {
    /// Without HTTP.
    Calls(Arc<Caller>),
    /// Only HTTP reaches its peer.
    Stream(Arc<PeerStream>),
}

impl Active {
    fn is_open(&self) -> bool {
        match self {
            Active::Calls(caller) => caller.is_open(),
            Active::Stream(stream) => stream.waiting.lock().is_some(),
        }
    }
}

type PendingCalls = HashMap<u64, oneshot::Sender<Bytes>>;

/// One open stream.
struct PeerStream {
    frames: mpsc::Sender<PeerFrame>,
    next: AtomicU64,
    /// `None` once the stream ended.
    waiting: Mutex<Option<PendingCalls>>,
}

/// Removes a call when its caller stops waiting.
struct Forget<'a> {
    stream: &'a PeerStream,
    id: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.stream.waiting.lock().as_mut() {
            waiting.remove(&self.id);
        }
    }
}

impl GrpcNet {
    /// A network that connects on first use.
    #[must_use]
    pub fn new(settings: GrpcSettings) -> Arc<GrpcNet> {
        Arc::new(GrpcNet { settings: Arc::new(settings), peers: RwLock::new(HashMap::new()) })
    }

    fn connection(&self, addr: &str) -> Arc<Connection> {
        if let Some(found) = self.peers.read().get(addr) {
            return Arc::clone(found);
        }
        let mut peers = self.peers.write();
        if !peers.contains_key(addr) {
            // Nodes move: what is neither open nor in use may be the old address of one.
            peers.retain(|_, c| Arc::strong_count(c) > 1 || c.open().is_some());
        }
        let fresh = || {
            let (active, connecting) = (RwLock::new(None), tokio::sync::Mutex::new(None));
            let (refused, silent) = (AtomicBool::new(false), AtomicBool::new(false));
            Arc::new(Connection { addr: addr.to_owned(), active, connecting, refused, silent })
        };
        Arc::clone(peers.entry(addr.to_owned()).or_insert_with(fresh))
    }
}

/// Opens a way to a peer, once for all callers that ask meanwhile. Runs as a task of its own: callers give up after a
/// quarter of a second, connecting to a distant node may take longer.
async fn connect(settings: Arc<GrpcSettings>, connection: Arc<Connection>) -> Result<Active, NetError> {
    let asked = Instant::now();
    let mut last_failure = connection.connecting.lock().await;
    if let Some(active) = connection.open() {
        return Ok(active);
    }
    if let Some((_, e)) = last_failure.as_ref().filter(|(at, _)| *at >= asked) {
        return Err(e.clone());
    }
    match tokio::time::timeout(2 * CONNECT_TIMEOUT, open(&settings, &connection)).await {
        Ok(Ok(active)) => {
            *connection.active.write() = Some(active.clone());
            Ok(active)
        }
        failed => {
            let e = match failed {
                Ok(Err(e)) => e,
                _ => net_error("connecting timed out"),
            };
            *last_failure = Some((Instant::now(), e.clone()));
            Err(e)
        }
    }
}

async fn open(settings: &GrpcSettings, connection: &Connection) -> Result<Active, NetError> {
    let (networking, addr, shown) = (&settings.networking, connection.addr.as_str(), settings.tokens.credential());
    let mut opened = peers::open(networking, addr, hello(settings, shown.clone()), CONNECT_TIMEOUT).await;
    // The peer may not have read its new token file yet.
    if matches!(opened, Err(Unopened::Refused))
        && let Some(other) = settings.tokens.instead_of(&shown)
    {
        opened = peers::open(networking, addr, hello(settings, other), CONNECT_TIMEOUT).await;
    }
    match opened {
        Ok(caller) => {
            connection.judged(settings, false);
            connection.silent.store(false, Ordering::Relaxed);
            return Ok(Active::Calls(Arc::new(caller)));
        }
        Err(Unopened::Refused) => {
            connection.judged(settings, true);
            return Err(net_error(FsError::Unauthenticated.text()));
        }
        Err(Unopened::Away(e)) => {
            connection.silent.store(false, Ordering::Relaxed);
            connection.refused.store(false, Ordering::Relaxed); // it is away, which says more
            return Err(e);
        }
        Err(Unopened::Denied(e)) => return Err(e),
        // A peer that is busy, or that was restarted just now, responds next time.
        Err(Unopened::Silent) if !connection.silent.swap(true, Ordering::Relaxed) => {
            return Err(net_error("the peer does not answer"));
        }
        Err(Unopened::Silent | Unopened::OnlyHttp) => {}
    }
    let (frames, replies) = open_stream(settings, connection).await?;
    let stream = Arc::new(PeerStream { frames, next: AtomicU64::new(1), waiting: Mutex::new(Some(HashMap::new())) });
    tokio::spawn(receive(Arc::clone(&stream), replies));
    Ok(Active::Stream(stream))
}

type FrameStream = (mpsc::Sender<PeerFrame>, Streaming<PeerFrame>);

async fn open_stream(settings: &GrpcSettings, connection: &Connection) -> Result<FrameStream, NetError> {
    let endpoint = Endpoint::from_shared(format!("http://{}", connection.addr))
        .map_err(net_error)?
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let connector = settings.networking.connector(CONNECT_TIMEOUT);
    let channel = endpoint.connect_with_connector(connector).await.map_err(|e| {
        connection.refused.store(false, Ordering::Relaxed); // it is away, which says more
        net_error(e)
    })?;
    let mut client = PeerClient::new(channel)
        .max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX);
    let refused = |talked: &Result<FrameStream, Status>| {
        talked.as_ref().is_err_and(|status| status.code() == Code::Unauthenticated)
    };
    let shown = settings.tokens.credential();
    let mut talked = talk(&mut client, settings, &shown).await;
    // The peer may not have read its new token file yet.
    if refused(&talked)
        && let Some(other) = settings.tokens.instead_of(&shown)
    {
        talked = talk(&mut client, settings, &other).await;
    }
    connection.judged(settings, refused(&talked));
    talked.map_err(net_error)
}

async fn talk(
    client: &mut PeerClient<Channel>,
    settings: &GrpcSettings,
    credential: &[u8],
) -> Result<FrameStream, Status> {
    let (frames, rx) = mpsc::channel(QUEUE);
    let hello = PeerFrame { id: 0, body: Some(Body::Hello(hello(settings, Bytes::new()))) };
    frames.try_send(hello).map_err(|e| Status::internal(e.to_string()))?;
    let mut request = Request::new(ReceiverStream::new(rx));
    if !credential.is_empty() {
        request.metadata_mut().insert_bin(CREDENTIAL_METADATA, MetadataValue::from_bytes(credential));
    }
    Ok((frames, client.talk(request).await?.into_inner()))
}

fn hello(settings: &GrpcSettings, credential: Bytes) -> Hello {
    Hello {
        cluster: Bytes::copy_from_slice(&settings.cluster.0.to_be_bytes()),
        node: Bytes::copy_from_slice(&settings.node.0.to_be_bytes()),
        version: WIRE_VERSION,
        address: settings.address.clone(),
        credential,
    }
}

impl Connection {
    fn open(&self) -> Option<Active> {
        self.active.read().clone().filter(Active::is_open)
    }

    /// The peer has looked at this node's cluster token.
    fn judged(&self, settings: &GrpcSettings, refused: bool) {
        if !self.refused.swap(refused, Ordering::Relaxed) && refused {
            tracing::warn!("{}", settings.refusal(&self.addr));
        }
    }
}

/// Hands replies to their callers until the stream ends.
async fn receive(stream: Arc<PeerStream>, mut replies: Streaming<PeerFrame>) {
    while let Ok(Some(frame)) = replies.message().await {
        let Some(Body::Call(call)) = frame.body else { continue };
        let tx = stream.waiting.lock().as_mut().and_then(|w| w.remove(&frame.id));
        if let Some(tx) = tx {
            let _ = tx.send(call.payload);
        }
    }
    *stream.waiting.lock() = None;
}

impl PeerStream {
    async fn ask(&self, request: &PeerRequest) -> Result<PeerReply, NetError> {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (tx, rx) = oneshot::channel();
        match self.waiting.lock().as_mut() {
            Some(waiting) => waiting.insert(id, tx),
            None => return Err(net_error("the connection broke")),
        };
        let _forget = Forget { stream: self, id };
        let payload = codec::encode_request(request);
        let call = Call { group: request.group.0, to: request.to.0, payload };
        self.frames.try_send(PeerFrame { id, body: Some(Body::Call(call)) }).map_err(net_error)?;
        let payload = rx.await.map_err(|_| net_error("the connection broke"))?;
        codec::decode_reply(payload).map_err(net_error)
    }
}

#[async_trait]
impl PeerNet for GrpcNet {
    async fn opens(&self, to: &Member) -> bool {
        // A name service that is away says nothing about the way to the peer.
        let named = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::lookup_host(&to.addr)).await;
        let Ok(Ok(addresses)) = named else { return true };
        tokio::net::TcpStream::connect(&addresses.collect::<Vec<_>>()[..]).await.is_ok()
    }

    fn refusal(&self, to: &Member) -> Option<String> {
        let refused = self.peers.read().get(&to.addr).is_some_and(|c| c.refused.load(Ordering::Relaxed));
        refused.then(|| self.settings.refusal(&to.addr))
    }

    async fn call(&self, to: &Member, request: PeerRequest) -> Result<PeerReply, NetError> {
        let connection = self.connection(&to.addr);
        let active = match connection.open() {
            Some(active) => active,
            None => {
                let opening = connect(Arc::clone(&self.settings), Arc::clone(&connection));
                tokio::spawn(opening).await.map_err(net_error)??
            }
        };
        match active {
            Active::Calls(caller) => peers::ask(&caller, &request).await,
            Active::Stream(stream) => stream.ask(&request).await,
        }
    }
}

/// The receiving side for nodes behind an HTTP proxy, for tonic's router.
pub struct GrpcServer(PeerService);

impl GrpcServer {
    /// The service to mount. Authentication is the mounting server's layer; this checks the cluster.
    #[must_use]
    pub fn service(cluster: ClusterId, handler: Arc<dyn PeerHandler>) -> PeerServer<GrpcServer> {
        PeerServer::new(GrpcServer(PeerService::new(cluster, handler)))
            .max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
    }
}

#[async_trait]
impl Peer for GrpcServer {
    type TalkStream = ReceiverStream<Result<PeerFrame, Status>>;

    async fn talk(&self, request: Request<Streaming<PeerFrame>>) -> Result<Response<Self::TalkStream>, Status> {
        let calls = request.into_inner();
        let (tx, rx) = mpsc::channel(QUEUE);
        tokio::spawn(serve(self.0.clone(), calls, tx));
        Ok(Response::new(ReceiverStream::new(rx)))
    }
}

type Replies = mpsc::Sender<Result<PeerFrame, Status>>;

/// Serves one stream until the caller goes away.
async fn serve(peers: PeerService, mut calls: Streaming<PeerFrame>, replies: Replies) {
    let handler = Arc::clone(&peers.handler);
    let from = match calls.message().await {
        Ok(Some(PeerFrame { body: Some(Body::Hello(hello)), .. })) => match peers.meet(&hello) {
            Ok(node) => node,
            Err(why) => {
                let _ = replies.send(Err(Status::failed_precondition(why))).await;
                return;
            }
        },
        _ => {
            let _ = replies.send(Err(Status::invalid_argument("the first frame must be a hello"))).await;
            return;
        }
    };
    // Appends, the only frequent calls, are served by this task: they wait for others and do little themselves. When
    // the caller is gone, they end in the middle, like a reply that is lost.
    let mut appends = FuturesUnordered::new();
    loop {
        let frame = tokio::select! {
            biased;
            _ = appends.next(), if !appends.is_empty() => continue,
            frame = calls.message() => frame,
        };
        let Ok(Some(PeerFrame { id, body })) = frame else { return };
        let Some(Body::Call(call)) = body else { continue };
        if handler.closed() {
            let _ = replies.send(Err(Status::unavailable("this node is shut down"))).await;
            return;
        }
        let (handler, replies) = (Arc::clone(&handler), replies.clone());
        let (group, to) = (call.group, call.to);
        let request = codec::decode_request(group, to, call.payload);
        let append = matches!(&request, Ok(PeerRequest { body: PeerBody::Append(_), .. }));
        let served = async move {
            let reply = match request {
                Ok(request) => handler.handle(from, request).await,
                Err(e) => PeerReply(PeerReplyBody::Refused(e.to_string())),
            };
            let call = Call { group, to, payload: codec::encode_reply(&reply) };
            let _ = replies.send(Ok(PeerFrame { id, body: Some(Body::Call(call)) })).await;
        };
        if append {
            appends.push(served);
        } else {
            tokio::spawn(served);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_are_not_in_use_are_forgotten() {
        let (cluster, node, address) = (ClusterId(1), NodeId(1), String::new());
        let (tokens, networking) = (ClusterTokens::default(), Networking::default());
        let net = GrpcNet::new(GrpcSettings { cluster, node, address, tokens, networking });
        let (frames, _rx) = mpsc::channel(1);
        let stream = PeerStream { frames, next: AtomicU64::new(1), waiting: Mutex::new(Some(HashMap::new())) };
        *net.connection("open:1").active.write() = Some(Active::Stream(Arc::new(stream)));
        let used = net.connection("used:1");
        for n in 0..100 {
            net.connection(&format!("moved-{n}:1"));
        }
        let left: Vec<String> = net.peers.read().keys().cloned().collect();
        assert!(left.len() == 3 && left.contains(&"open:1".to_owned()), "{left:?}");
        assert!(Arc::ptr_eq(&used, &net.connection("used:1")));
    }
}
