use super::*;
use fusefs_proto::{convert::common, framed, raft::v1::Hello};
use fusefs_types::{
    SessionId, VolumeId,
    auth::{AccessClaim, AccessRole, ClusterToken, proof},
};
use fusefs_wire::{
    Networking, WireStream,
    framed::{CallFault, CallRefusal, Caller, MAGIC, Message, OpenFault},
};
use futures::stream::FuturesUnordered;
use http_body_util::Full;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};
use tonic::{metadata::MetadataValue, transport::server::TcpConnectInfo};

fn token() -> ClusterToken {
    ClusterToken::new(b"0123456789abcdef").unwrap()
}

fn admission() -> Admission {
    Admission::new(Some(token()).into())
}

/// What a mount shows.
fn envelope() -> Envelope {
    let (session, volume) = (SessionId(7), VolumeId(3));
    let credential = Bytes::copy_from_slice(&token().session_secret(session, volume));
    Envelope { credential, session, volume, ..Envelope::default() }
}

/// Replies with how many bytes it could read.
#[derive(Clone)]
struct Reads;

impl Service<Request<Body>> for Reads {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(async move {
            let read = request.into_body().collect().await.map_or(0, |body| body.to_bytes().len());
            Ok(Response::new(Body::new(Full::new(Bytes::from(read.to_string())))))
        })
    }
}

/// Sends a request of so many bytes on a connection. Returns how many the server read.
async fn send(connection: &Arc<Connection>, head: Option<&Envelope>, bytes: usize) -> usize {
    let mut request = Request::new(Body::new(Full::new(Bytes::from(vec![1u8; bytes]))));
    if let Some(envelope) = head {
        request.headers_mut().insert(PROOF_HEADER, proof(envelope).parse().unwrap());
    }
    let tcp = TcpConnectInfo { local_addr: None, remote_addr: None };
    request.extensions_mut().insert(ConnectionInfo { tcp, connection: connection.clone() });
    let reply = Guarded(Reads).call(request).await.unwrap();
    let text = reply.into_body().collect().await.unwrap().to_bytes();
    std::str::from_utf8(&text).unwrap().parse().unwrap()
}

/// Checks: PROTOCOL 50.
#[tokio::test]
async fn a_long_body_is_read_only_for_a_caller_that_has_shown_a_credential() {
    let (admission, long) = (admission(), 8 << 20);
    let wrong = Envelope { session: SessionId(8), ..envelope() };
    let (anonymous, _) = admission.connection(None);
    assert_eq!(send(&anonymous, None, 1000).await, 1000, "a probe");
    assert_eq!(send(&anonymous, None, long).await, 0);
    assert_eq!(send(&anonymous, Some(&wrong), long).await, 0);
    assert_eq!(send(&anonymous, Some(&envelope()), long).await, long);
    assert_eq!(send(&anonymous, None, long).await, long, "the connection is known");

    let (open, _) = Admission::new(ClusterTokens::default()).connection(None);
    assert_eq!(send(&open, None, long).await, long, "a cluster without a token is on loopback");
}

/// Replies at once with this many bytes, or never.
#[derive(Clone)]
struct CallHandler(Option<usize>);

impl Service<Request<Body>> for CallHandler {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Request<Body>) -> Self::Future {
        let Some(bytes) = self.0 else { return std::future::pending().boxed() };
        ready(Ok(Response::new(Body::new(Full::new(Bytes::from(vec![1u8; bytes])))))).boxed()
    }
}

/// Checks: PROTOCOL 50.
#[test]
fn a_caller_with_too_much_under_way_is_refused_while_others_are_served() {
    const ASKED: usize = 5000;
    let admission = admission();
    let known = |session| {
        let (connection, _) = admission.connection(None);
        connection.shows(CredentialOwner::Session(SessionId(session)));
        connection
    };
    let (greedy, modest) = (known(1), known(2));
    let ask = |connection: &Arc<Connection>, replies| {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = "/fusefs.metanode.v1.Metanode/Read".parse().unwrap();
        let tcp = TcpConnectInfo { local_addr: None, remote_addr: None };
        request.extensions_mut().insert(ConnectionInfo { tcp, connection: connection.clone() });
        let mut reply = Box::pin(Guarded(CallHandler(replies)).call(request));
        let now = reply.as_mut().now_or_never().map(|reply| reply.unwrap());
        let refused = now.as_ref().is_some_and(|reply| reply.headers().contains_key("grpc-status"));
        (refused, now, reply)
    };
    // Requests that wait, then replies that are not fetched.
    for (replies, most) in [(None, 4096), (Some(1000), 4096), (Some(1 << 20), 124)] {
        let under_way: Vec<_> = (0..ASKED).map(|_| ask(&greedy, replies)).collect();
        assert_eq!(under_way.iter().filter(|(refused, ..)| !refused).count(), most);
        assert!(!ask(&modest, replies).0);
        drop(under_way);
        assert!(!ask(&greedy, replies).0, "there is room again");
    }
}

#[test]
fn what_a_metanode_passes_on_first_does_not_limit_what_it_asks_itself() {
    let (connection, _) = admission().connection(None);
    connection.shows(CredentialOwner::Session(SessionId(7)));
    let sender = |head: Option<Envelope>| {
        let mut request = Request::new(Body::empty());
        *request.uri_mut() = "/fusefs.metanode.v1.Metanode/Peer".parse().unwrap();
        if let Some(envelope) = head {
            request.headers_mut().insert(PROOF_HEADER, proof(&envelope).parse().unwrap());
        }
        connection.limited(&request)
    };
    let (session, volume) = (SessionId(8), VolumeId(3));
    let credential = Bytes::copy_from_slice(&token().session_secret(session, volume));
    let own = Envelope { credential: token().credential(), ..Envelope::default() };
    let [first, other] = [7, 8].map(|n| Some(CredentialOwner::Session(SessionId(n))));
    for _ in 0..2 {
        assert_eq!(sender(Some(envelope())), first);
        assert_eq!(sender(Some(own.clone())), None);
        assert_eq!(
            sender(Some(Envelope { credential: credential.clone(), session, volume, ..Envelope::default() })),
            other
        );
        assert_eq!(sender(Some(Envelope { session, ..envelope() })), first, "it has no proof of that");
        assert_eq!(sender(None), first);
    }
}

#[test]
fn each_of_our_processes_shows_its_credential_in_the_head() {
    let tokens = ClusterTokens::from(Some(token()));
    let with = |name: &'static str, value: &str| {
        let mut head = HeaderMap::new();
        head.insert(name, value.parse().unwrap());
        shown(&tokens, &head)
    };
    let peer = {
        let mut metadata = MetadataMap::new();
        metadata.insert_bin(CREDENTIAL_METADATA, MetadataValue::from_bytes(&token().credential()));
        shown(&tokens, &metadata.into_headers())
    };
    assert_eq!(peer, Some(CredentialOwner::Cluster));
    assert_eq!(with("authorization", "Bearer 0123456789abcdef"), Some(CredentialOwner::Cluster));
    let (role, volume, node) = (AccessRole::Node, VolumeId(0), "node-a".to_owned());
    let access = token().access_token(&AccessClaim { id: 0, role, volume, read_only: false, node, expires_s: 9 });
    let shows = with("authorization", &format!("Bearer {}", std::str::from_utf8(&access).unwrap()));
    assert_eq!(shows, access.last_chunk().copied().map(CredentialOwner::Access));
    assert_eq!(with(PROOF_HEADER, &proof(&envelope())), Some(CredentialOwner::Session(SessionId(7))));
    for (name, value) in [("authorization", "Bearer x"), (PROOF_HEADER, "00"), (CREDENTIAL_METADATA, "x"), ("x", "y")] {
        assert_eq!(with(name, value), None, "{name}");
    }
}

#[tokio::test]
async fn a_connection_makes_room_only_while_its_caller_is_an_unauthenticated_caller() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let admission = admission();
    for known in [false, true] {
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (connection, end) = admission.connection(None);
        if known {
            connection.shows(CredentialOwner::Cluster);
        }
        let mut stream = ConnectionStream::new(WireStream::Plain(tcp), Bytes::new(), (connection, end.clone()));
        end.cancel();
        assert_eq!(stream.write_all(b"x").await.is_ok(), known);
        assert!(known || stream.read(&mut [0]).await.is_err());
    }
}

#[test]
fn unauthenticated_callers_take_their_turns_one_after_the_other_and_none_waits_for_long() {
    let (mut pace, now) = (UnauthenticatedPace::default(), Instant::now());
    let waits: Vec<_> = (0..2000).map(|_| pace.next_turn(stream::TURN_BYTES, now) - now).collect();
    assert_eq!([waits[0], waits[100], waits[1999]], [Duration::ZERO, Duration::from_millis(100), stream::PAUSE_MAX]);
    let later = now + 2 * stream::PAUSE_MAX;
    assert_eq!(pace.next_turn(3 * stream::TURN_BYTES, later), later);
    assert_eq!(pace.next_turn(stream::TURN_BYTES, later), later + Duration::from_millis(3));
}

#[tokio::test]
async fn an_unauthenticated_caller_in_a_crowd_waits_between_its_turns() {
    let (listener, admission) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), admission());
    let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (mut sender, _) = listener.accept().await.unwrap();
    tokio::spawn(async move { sender.write_all(&vec![0; 2 * stream::TURN_BYTES]).await });
    let mut stream = ConnectionStream::new(WireStream::Plain(tcp), Bytes::new(), admission.connection(None));
    let (begun, mut turn) = (Instant::now(), vec![0; stream::TURN_BYTES]);
    admission.0.pace.lock().next_turn(usize::MAX, begun);
    for _ in 0..2 {
        stream.read_exact(&mut turn).await.unwrap();
    }
    assert!(begun.elapsed() >= stream::PAUSE_MAX); // no machine makes a timer end early
}

/// Sends a request with the cluster token, and reads the head of its reply, which has no body.
async fn ask_over_http(stream: &mut TcpStream) {
    stream.write_all(b"GET /x HTTP/1.1\r\nhost: x\r\nauthorization: Bearer 0123456789abcdef\r\n\r\n").await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("the connection has ended"));
    }
}

/// Checks: PROTOCOL 50.
#[tokio::test]
async fn an_unauthenticated_caller_that_does_not_finish_its_handshake_or_head_is_sent_away() {
    let (listener, admission) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), admission());
    let connections = crate::connections(&listener, Networking::default()).unwrap();
    tokio::spawn(admission.clone().serve(
        connections,
        Routes::default(),
        CallServices::default(),
        std::future::pending(),
    ));
    let connect = async || TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let mut known = connect().await;
    ask_over_http(&mut known).await;
    let mut unauthenticated = Vec::new();
    for begun in [&MAGIC[..1], &MAGIC[..], b"GET /metrics HTTP/1.1\r\nhost: ", b"PRI * HTTP/2.0\r\n"] {
        let mut stream = connect().await;
        stream.write_all(begun).await.unwrap();
        unauthenticated.push(stream);
    }
    while admission.0.book.lock().unauthenticated() < unauthenticated.len() {
        tokio::task::yield_now().await; // the port has a thread of its own, whose time is not paused
    }
    tokio::time::pause();
    sleep_until(Instant::now() + TICK * (book::PATIENCE_TICKS as u32 + 2)).await;
    tokio::time::resume();
    assert_eq!(admission.0.book.lock().unauthenticated(), 0);
    for mut stream in unauthenticated {
        // The server closes or resets it.
        let _ = tokio::time::timeout(Duration::from_secs(60), stream.read_to_end(&mut Vec::new())).await.unwrap();
    }
    ask_over_http(&mut known).await;
}

/// Between distant nodes each round trip would hold up the whole group.
#[tokio::test]
async fn an_append_of_raft_fits_into_the_window_of_a_new_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connections = crate::connections(&listener, Networking::default()).unwrap();
    let (routes, services) = (Routes::default(), CallServices::default());
    let serving = tokio::spawn(admission().serve(connections, routes, services, std::future::pending()));
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    // How HTTP/2 begins, and a frame with no settings.
    client.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    let mut head = [0u8; 9];
    client.read_exact(&mut head).await.unwrap();
    assert_eq!(head[3], 4, "the server begins with its settings");
    let mut settings = vec![0u8; head[2].into()];
    client.read_exact(&mut settings).await.unwrap();
    let window = settings.chunks_exact(6).find(|s| s.starts_with(&[0, 4])).map(|s| [s[2], s[3], s[4], s[5]]);
    let window = window.map(u32::from_be_bytes);
    assert!(window.is_some_and(|bytes| bytes >= 2 << 20), "{window:?}");
    serving.abort();
}

/// A request that meets a mistake of the server.
const MISTAKE: u8 = 77;

/// Replies to a query with its kind, and never replies to a change.
struct Kinds;

#[async_trait::async_trait]
impl Operations for Kinds {
    async fn reply(&self, kind: u8, _: Bytes) -> Message {
        assert_ne!(kind, MISTAKE);
        if kind == framed::WRITE {
            std::future::pending::<()>().await;
        }
        Message::reply(1, |out| out.push(kind))
    }
}

/// A port with operations, and without raft so far.
async fn port() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let connections = crate::connections(&listener, Networking::default()).unwrap();
    let services = CallServices { operations: Some(Arc::new(Kinds)), ..CallServices::default() };
    tokio::spawn(admission().serve(connections, Routes::default(), services, std::future::pending()));
    listener.local_addr().unwrap().to_string()
}

async fn shake_hands(addr: &str, kind: u8, who: &impl prost::Message) -> Result<Caller, OpenFault> {
    let stream = Networking::default().connect(addr, Duration::from_secs(5)).await.unwrap();
    let handshake = Message::new(kind, who.encoded_len(), |out| framed::put(who, out));
    Caller::open(stream, handshake, limits::GRPC_MESSAGE_BYTES_MAX).await
}

async fn ask(caller: &Caller, kind: u8) -> Result<Bytes, CallFault> {
    caller.call(Message::new(kind, 0, |_| ())).await
}

/// Checks: PROTOCOL 50.
#[tokio::test]
async fn only_mounts_and_servers_are_served_without_http() {
    let addr = port().await;
    let refused = async |kind, who: &Envelope| match shake_hands(&addr, kind, &common::envelope(who)).await {
        Err(OpenFault::Refused(why, _)) => Some(why),
        other => other.err().map(|fault| panic!("{fault:?}")),
    };
    let person = AccessClaim {
        id: 1,
        role: AccessRole::Admin,
        volume: VolumeId(0),
        read_only: false,
        node: String::new(),
        expires_s: 9,
    };
    let person = Envelope { credential: token().access_token(&person), ..Envelope::default() };
    for anonymous in [Envelope::default(), Envelope { session: SessionId(8), ..envelope() }, person] {
        assert_eq!(refused(framed::CLIENT, &anonymous).await, Some(CallRefusal::Unauthenticated), "{anonymous:?}");
    }
    assert_eq!(refused(99, &envelope()).await, Some(CallRefusal::Unknown));
    assert_eq!(refused(framed::CLIENT, &envelope()).await, None);
    for (credential, why) in [(Bytes::new(), CallRefusal::Unauthenticated), (token().credential(), CallRefusal::Ending)]
    {
        let opened = shake_hands(&addr, framed::PEER, &Hello { credential, ..Hello::default() }).await;
        assert!(matches!(opened.err(), Some(OpenFault::Refused(said, _)) if said == why), "{why:?}");
    }
    // Nothing is kept for what is no handshake, or for a long one.
    for garbage in [&[255; 40][..], &[0, 1, 0, 0], b"\0\0\0\x0a\0\0\0\0\0\0\0\x01\x01x"] {
        let mut stream = TcpStream::connect(&addr).await.unwrap();
        stream.write_all(&MAGIC).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        // The server may have reset the connection by now.
        let (_, mut reply) = (stream.shutdown().await, Vec::new());
        let _ = stream.read_to_end(&mut reply).await;
        assert!(reply.is_empty(), "{reply:?}");
    }
}

#[tokio::test]
async fn an_operation_that_fails_by_a_mistake_of_the_server_takes_no_other_along() {
    let caller = shake_hands(&port().await, framed::CLIENT, &common::envelope(&envelope())).await.unwrap();
    let mut waits = Box::pin(ask(&caller, framed::WRITE));
    assert!(futures::poll!(waits.as_mut()).is_pending());
    assert_eq!(ask(&caller, MISTAKE).await, Err(CallFault::Refused(CallRefusal::Failed)));
    assert_eq!(ask(&caller, framed::READ).await, Ok(Bytes::from_static(&[framed::READ])));
    assert!(futures::poll!(waits.as_mut()).is_pending());
}

#[tokio::test]
async fn a_mount_with_too_much_under_way_is_refused_without_http_too() {
    let addr = port().await;
    let open = async |session| {
        let credential = Bytes::copy_from_slice(&token().session_secret(SessionId(session), VolumeId(3)));
        let who = Envelope { credential, session: SessionId(session), volume: VolumeId(3), ..Envelope::default() };
        shake_hands(&addr, framed::CLIENT, &common::envelope(&who)).await.unwrap()
    };
    let (greedy, modest) = (open(1).await, open(2).await);
    let mut under_way: FuturesUnordered<_> = (0..5000).map(|_| ask(&greedy, framed::WRITE)).collect();
    for _ in 4096..5000 {
        assert_eq!(under_way.next().await, Some(Err(CallFault::Refused(CallRefusal::Busy))));
    }
    assert_eq!(ask(&modest, framed::READ).await, Ok(Bytes::from_static(&[framed::READ])));
    assert_eq!(ask(&greedy, framed::READ).await, Err(CallFault::Refused(CallRefusal::Busy)));
}

/// Notes the kinds of the operations that begin.
#[derive(Default)]
struct Begun(Mutex<Vec<u8>>);

#[async_trait::async_trait]
impl Operations for Begun {
    async fn reply(&self, kind: u8, _: Bytes) -> Message {
        self.0.lock().push(kind);
        Message::reply(0, |_| ())
    }
}

#[tokio::test]
async fn the_operations_of_a_busy_mount_do_not_queue_behind_a_flood_of_another_one() {
    use fusefs_wire::framed::CallHandler as _;
    const FLOOD: usize = 4000;
    let (admission, begun) = (admission(), Arc::new(Begun::default()));
    let mut under_way = Vec::new();
    for (mount, count) in [(1, FLOOD), (2, 200)] {
        let owner = CredentialOwner::Session(SessionId(mount.into()));
        let calls = callers::ClientCalls::new(admission.0.clone(), Some(owner), begun.clone());
        let ask = |_| tokio::spawn(calls.reply(mount, Bytes::new(), calls.admit(0).unwrap()));
        under_way.extend((0..count).map(ask).collect::<Vec<_>>());
    }
    futures::future::try_join_all(under_way).await.unwrap();
    let last = begun.0.lock().iter().rposition(|mount| *mount == 2).unwrap();
    assert!(last < FLOOD / 2, "{last} have begun before it");
}
