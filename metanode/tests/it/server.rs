//! The process around the core: one real port on loopback, a scripted master over gRPC, clear refusals.

use crate::world::{LISTED_TOKEN, Net, SimRng, VOLUME, create, name, store};
use bytes::Bytes;
use fusefs_meta_client::{GrpcTransport, Transport};
use fusefs_metanode::{MetanodeSettings, Server, ServerComponents, StartError};
use fusefs_proto::{
    convert::master as convert,
    master::v1::{self as pb, master_server},
};
use fusefs_types::{
    Clock, ClusterId, FsError, Incarnation, Ino, KeyRange, MountId, NodeId, PartitionId, ReplicaId, SessionId, Token,
    VolumeId,
    auth::{self, AccessClaim, AccessRole, ClusterToken},
    check::Mend,
    cluster::{
        MasterCall, MasterRefusal, MasterReply, Member, NodeCall, NodeReply, ReplicaSpec, SessionStatus,
        StoreCredentials,
    },
    ids::{OpId, Origin},
    ops::{Envelope, NewNode, Read, ReadReply, WriteReply},
    stream::{ClientBody, ClientEvent, ServerBody},
    txn::Internal,
};
use fusefs_wire::framed::CallCounts;
use futures::StreamExt;
use std::{path::Path, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::oneshot,
    task::JoinHandle,
};
use tonic::{Request, Response, Status};

pub const TOKEN: &[u8] = b"0123456789abcdef0123";

struct Wall;

impl Clock for Wall {
    #[allow(clippy::disallowed_methods)] // the servers of this test run in real time
    fn wall_ns(&self) -> u64 {
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_nanos() as u64
    }
    fn boot_ns(&self) -> u64 {
        self.wall_ns()
    }
}

/// The replies of [`Net`] over gRPC, in the name of one cluster.
struct Scripted(Net, ClusterId);

#[tonic::async_trait]
impl master_server::Master for Scripted {
    async fn call(&self, request: Request<pb::MasterRequest>) -> Result<Response<pb::MasterResponse>, Status> {
        let (envelope, call, _) = convert::from_request(request.into_inner()).unwrap();
        if matches!(call, MasterCall::Register(_)) && envelope.credential != TOKEN {
            let message = auth::refusal("the master", &envelope.credential);
            let refused = MasterRefusal { error: FsError::Unauthenticated, message, leader: None, cause: None };
            return Ok(Response::new(convert::response(&Err(refused))));
        }
        let mut reply = self.0.master("", envelope, &call).await.unwrap();
        if let Ok(MasterReply::Registered(_)) = reply {
            reply = Ok(MasterReply::Registered(self.1));
        }
        Ok(Response::new(convert::response(&reply)))
    }
    type CallLongStream = futures::stream::Iter<std::vec::IntoIter<Result<pb::MasterResponse, Status>>>;
    async fn call_long(&self, request: Request<pb::MasterRequest>) -> Result<Response<Self::CallLongStream>, Status> {
        let (envelope, call, _) = convert::from_request(request.into_inner()).unwrap();
        let reply = self.0.master("", envelope, &call).await.unwrap();
        let parts: Vec<_> = convert::responses(&reply).into_iter().map(Ok).collect();
        Ok(Response::new(futures::stream::iter(parts)))
    }
    type WatchMapStream = futures::stream::Pending<Result<pb::WatchMapResponse, Status>>;
    async fn watch_map(&self, _: Request<pb::WatchMapRequest>) -> Result<Response<Self::WatchMapStream>, Status> {
        Err(Status::unimplemented("not here"))
    }
}

pub async fn master(cluster: ClusterId) -> String {
    master_that_knows(cluster, Vec::new()).await
}

async fn master_that_knows(cluster: ClusterId, sessions: Vec<SessionStatus>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let net = Net::default();
    *net.sessions.lock() = sessions;
    let service = master_server::MasterServer::new(Scripted(net, cluster));
    let incoming = tonic::transport::server::TcpIncoming::from(listener);
    tokio::spawn(
        tonic::transport::Server::builder().accept_http1(true).add_service(service).serve_with_incoming(incoming),
    );
    addr
}

pub fn settings(dir: &Path, master: &str) -> MetanodeSettings {
    let token = dir.join("token");
    std::fs::write(&token, TOKEN).unwrap();
    MetanodeSettings {
        listen: "127.0.0.1:0".into(),
        masters: vec![master.into()],
        cluster_token_file: Some(token),
        log_segment_bytes: 1 << 20,
        ..MetanodeSettings::new(dir.join("data"))
    }
}

fn components() -> ServerComponents {
    ServerComponents { clock: Arc::new(Wall), rng: SimRng::new(std::process::id().into()) }
}

pub struct Running {
    pub addr: String,
    node: NodeId,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<Result<(), StartError>>,
}

pub async fn run(settings: MetanodeSettings) -> Running {
    let server = Server::bind(settings, components()).await.unwrap();
    let addr = server.address().to_string();
    let node = server.node();
    let (stop, stopped) = oneshot::channel::<()>();
    let task = tokio::spawn(server.run(async move { drop(stopped.await) }));
    while node.get().is_none() && !task.is_finished() {
        tokio::task::yield_now().await;
    }
    let node = node.get().map_or(NodeId(0), |n| n.identity().node);
    Running { addr, node, stop: Some(stop), task }
}

impl Running {
    pub async fn end(mut self) -> Result<(), StartError> {
        drop(self.stop.take());
        self.task.await.unwrap()
    }
}

fn cluster_envelope() -> Envelope {
    Envelope { volume: VOLUME, credential: Bytes::from_static(TOKEN), deadline_ms: 5_000, ..Envelope::default() }
}

pub fn session_envelope(session: SessionId, op: u64) -> Envelope {
    let secret = ClusterToken::new(TOKEN).unwrap().session_secret(session, VOLUME);
    Envelope {
        session,
        token: Token { attach: 0, incarnation: Incarnation(1) },
        op: Some(OpId { mount: MountId(1), origin: Origin::Fuse, number: op, step: 0 }),
        credential: Bytes::copy_from_slice(&secret),
        ..cluster_envelope()
    }
}

pub fn replica(running: &Running) -> ReplicaSpec {
    ReplicaSpec {
        partition: PartitionId(1),
        replica: ReplicaId(1),
        volume: VOLUME,
        members: vec![Member { replica: ReplicaId(1), node: running.node, addr: running.addr.clone() }],
        ranges: vec![KeyRange::inos(0, 1 << 20)],
        hash_key: [3; 16],
        store: store(),
        credentials: StoreCredentials::default(),
    }
}

/// Sends until the reply is not about waiting.
async fn write(t: &GrpcTransport, addr: &str, envelope: &Envelope, text: &str) -> Result<WriteReply, FsError> {
    loop {
        let reply = t.write(addr, envelope.clone(), &create(Ino::ROOT, text, NewNode::File)).await.unwrap();
        match reply.result {
            Err(r) if r.error.is_retryable() => tokio::task::yield_now().await,
            other => {
                assert!(other.is_err() || reply.head.hlc.0 > 0);
                return other.map_err(|r| r.error);
            }
        }
    }
}

pub async fn http(addr: &str, path: &str, token: &[u8]) -> String {
    let mut stream = TcpStream::connect(addr).await.unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\nauthorization: Bearer ");
    stream.write_all(&[head.as_bytes(), token, b"\r\n\r\n"].concat()).await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    reply
}

#[tokio::test]
async fn one_port_serves_clients_masters_and_people_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let master = master(ClusterId(8)).await;
    let running = run(settings(dir.path(), &master)).await;
    let t = GrpcTransport::new();
    let spec = replica(&running);
    let made = t.node(&running.addr, cluster_envelope(), &NodeCall::CreateReplica(spec)).await.unwrap().result;
    assert_eq!(made, Ok(NodeReply::Ok));
    let session = SessionId(7);
    let first = write(&t, &running.addr, &session_envelope(session, 1), "a").await.unwrap();

    let stranger = Envelope { credential: Bytes::new(), ..session_envelope(session, 2) };
    assert_eq!(write(&t, &running.addr, &stranger, "b").await, Err(FsError::Unauthenticated));
    let command = NodeCall::Fsck(PartitionId(1));
    let refused = t.node(&running.addr, session_envelope(session, 3), &command).await.unwrap();
    assert_eq!(refused.result, Err(FsError::Unauthenticated.into()));
    assert_eq!(refused.head.hlc.0, 0, "a stranger learns nothing, not even the time");

    let map = MasterCall::GetMap(VOLUME);
    let passed = t.pass_master(&running.addr, session_envelope(session, 4), &map).await.unwrap();
    assert!(matches!(passed, Ok(MasterReply::Map(_))), "{passed:?}");
    let refused = t.pass_master(&running.addr, stranger, &map).await.unwrap().unwrap_err();
    assert_eq!(refused.error, FsError::Unauthenticated);

    let mut events = t.events(&running.addr, session_envelope(session, 4)).await.unwrap();
    let nothing = ClientEvent { envelope: None, ack: 0, body: ClientBody::Nothing };
    events.send.send(nothing).await.unwrap();
    let hello = events.receive.next().await.unwrap().unwrap();
    assert_eq!((hello.id, hello.body), (1, ServerBody::Hello));
    let foreign = Envelope { relay: "elsewhere:1".into(), ..session_envelope(session, 4) };
    assert_eq!(t.events(&running.addr, foreign).await.err().unwrap().error, FsError::Unavailable, "not its own stream");

    assert!(http(&running.addr, "/healthz", b"").await.contains("200 OK"));
    assert!(http(&running.addr, "/readyz", b"").await.contains("200 OK"));
    let metrics = http(&running.addr, "/metrics", TOKEN).await;
    assert!(metrics.contains("fusefs_partition_operations{volume=\"5\",partition=\"1\"} 1"), "{metrics}");

    let addr = running.addr.clone();
    tokio::time::timeout(Duration::from_secs(8), running.end()).await.expect("ends in order").unwrap();
    let mut again = settings(dir.path(), &master);
    again.listen = addr;
    let running = run(again).await;
    let retried = write(&t, &running.addr, &session_envelope(session, 1), "a").await.unwrap();
    assert_eq!(retried, first, "the stored reply survived the process");
    let lookup = Read::Lookup { parent: Ino::ROOT, name: name("a"), lease: false };
    let found = t.read(&running.addr, session_envelope(session, 5), PartitionId(0), &lookup).await.unwrap();
    assert!(matches!(found.result, Ok(ReadReply::Entry { entry: Some(_), .. })), "{found:?}");
    running.end().await.unwrap();
}

/// The first ones go over gRPC, until a connection without HTTP is there.
/// Checks: PROTOCOL 50.
#[tokio::test]
async fn operations_of_a_mount_do_without_http_and_mean_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let running = run(settings(dir.path(), &master(ClusterId(8)).await)).await;
    let (t, spec, session) = (GrpcTransport::new(), replica(&running), SessionId(7));
    t.node(&running.addr, cluster_envelope(), &NodeCall::CreateReplica(spec)).await.unwrap().result.unwrap();
    let first = write(&t, &running.addr, &session_envelope(session, 1), "first").await.unwrap();
    let (before, mut number) = (CallCounts::now().calls, 1);
    let begun = async {
        while CallCounts::now().calls == before {
            number += 1;
            let text = format!("f{number}");
            write(&t, &running.addr, &session_envelope(session, number), &text).await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_secs(30), begun).await.expect("gRPC carries everything");

    let again = write(&t, &running.addr, &session_envelope(session, 1), "first").await;
    assert_eq!(again, Ok(first), "executed once, whichever way it came");
    let lookup = Read::Lookup { parent: Ino::ROOT, name: name("first"), lease: false };
    let read = async |envelope| t.read(&running.addr, envelope, PartitionId(0), &lookup).await.unwrap().result;
    let found = read(session_envelope(session, 0)).await;
    assert!(matches!(found, Ok(ReadReply::Entry { entry: Some(_), .. })), "{found:?}");
    // The connection's handshake had a good credential. Each request needs one of its own.
    let stranger = Envelope { credential: Bytes::new(), ..session_envelope(session, 0) };
    assert_eq!(read(stranger).await.map_err(|r| r.error), Err(FsError::Unauthenticated));
    let other = Envelope { session: SessionId(8), ..session_envelope(session, 0) };
    assert_eq!(read(other).await.map_err(|r| r.error), Err(FsError::Unauthenticated));
    running.end().await.unwrap();
}

/// As `fusefs fsck` does. What the masters do is not for holders of access tokens, whatever their role is.
/// Checks: PROTOCOL 50.
#[tokio::test]
async fn admins_check_partitions_with_access_tokens_that_the_masters_know() {
    let dir = tempfile::tempdir().unwrap();
    let running = run(settings(dir.path(), &master(ClusterId(8)).await)).await;
    let (t, spec, partition) = (GrpcTransport::new(), replica(&running), PartitionId(1));
    t.node(&running.addr, cluster_envelope(), &NodeCall::CreateReplica(spec)).await.unwrap().result.unwrap();
    let envelope = |id, role| {
        let (volume, node, expires_s) = (VolumeId(0), String::new(), u64::MAX);
        let claim = AccessClaim { id, role, volume, read_only: false, node, expires_s };
        Envelope { credential: ClusterToken::new(TOKEN).unwrap().access_token(&claim), ..cluster_envelope() }
    };
    let ask = async |id, role, call: NodeCall| loop {
        let reply = t.node(&running.addr, envelope(id, role), &call).await.unwrap().result;
        match reply.map_err(|r| r.error) {
            Err(e) if e.is_retryable() => tokio::task::yield_now().await, // no replica leads yet
            reply => return reply,
        }
    };
    let (fsck, denied) = (NodeCall::Fsck(partition), Err(FsError::Unauthenticated));
    assert_eq!(ask(LISTED_TOKEN, AccessRole::Admin, fsck.clone()).await, Ok(NodeReply::Problems(vec![], None)));
    assert_eq!(ask(LISTED_TOKEN + 1, AccessRole::Admin, fsck.clone()).await, denied, "it was revoked");
    assert_eq!(ask(LISTED_TOKEN, AccessRole::Operator, fsck).await, denied);
    let destroy = NodeCall::DestroyReplica(partition, ReplicaId(1), running.node);
    assert_eq!(ask(LISTED_TOKEN, AccessRole::Admin, destroy).await, denied);
    for (read, allowed) in [(Read::StatFs, true), (Read::GetAttr { ino: Ino::ROOT }, false)] {
        let envelope = envelope(LISTED_TOKEN, AccessRole::Operator);
        let reply = t.read(&running.addr, envelope, partition, &read).await.unwrap().result;
        assert_eq!(reply.is_ok(), allowed, "{reply:?}");
    }
    // The request would go on with the cluster token.
    let stranger = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    stranger.set_nonblocking(true).unwrap();
    let relay = stranger.local_addr().unwrap().to_string();
    let envelope = Envelope { relay, ..envelope(LISTED_TOKEN, AccessRole::Admin) };
    let reply = t.node(&running.addr, envelope, &NodeCall::Fsck(partition)).await.unwrap().result;
    assert_eq!(reply.map_err(|r| r.error), Err(FsError::Unavailable));
    assert!(stranger.accept().is_err(), "this node has connected to it");
    running.end().await.unwrap();
}

/// Checks: SEMANTICS audit-log.
#[tokio::test]
async fn corrections_of_fsck_and_quotas_are_in_the_audit_log_and_orders_of_the_masters_are_not() {
    let dir = tempfile::tempdir().unwrap();
    let running = run(settings(dir.path(), &master(ClusterId(8)).await)).await;
    let (t, spec, partition) = (GrpcTransport::new(), replica(&running), PartitionId(1));
    t.node(&running.addr, cluster_envelope(), &NodeCall::CreateReplica(spec)).await.unwrap().result.unwrap();
    write(&t, &running.addr, &session_envelope(SessionId(7), 1), "it leads").await.unwrap();
    let of_master = Envelope { cluster: ClusterId(8), ..cluster_envelope() };
    let (role, volume, node) = (AccessRole::Admin, VolumeId(0), String::new());
    let claim = AccessClaim { id: LISTED_TOKEN, role, volume, read_only: false, node, expires_s: u64::MAX };
    let admin = Envelope { credential: ClusterToken::new(TOKEN).unwrap().access_token(&claim), ..of_master.clone() };
    let end =
        |session| NodeCall::Command(partition, Internal::EndSession { session: SessionId(session), revoked: true });
    let mend = NodeCall::Command(partition, Internal::Mend(Mend::FenceNames { mended: 0 }));
    let limit = fusefs_types::quota::QuotaStep::Limit { root_dir: fusefs_types::Ino::ROOT, limit: None };
    for (envelope, call) in [
        (of_master, end(20)),
        (cluster_envelope(), NodeCall::Command(partition, Internal::Quota(limit))),
        (cluster_envelope(), NodeCall::Fsck(partition)),
        (cluster_envelope(), end(21)),
        (admin, end(22)),
        (session_envelope(SessionId(7), 2), mend.clone()),
        (cluster_envelope(), mend),
    ] {
        t.node(&running.addr, envelope, &call).await.unwrap();
    }
    let written = async {
        loop {
            match std::fs::read_to_string(dir.path().join("data/audit.log")) {
                Ok(text) if text.matches("mend\"").count() == 2 && text.ends_with('\n') => return text,
                _ => tokio::task::yield_now().await, // a thread writes it
            }
        }
    };
    let text = tokio::time::timeout(Duration::from_secs(60), written).await.expect("lines are missing");
    let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let wanted = [
        ("set_quota", "cluster token ", ""),
        ("end_session", "cluster token ", "ok"),
        ("end_session", "admin 0000000000000007", "ok"),
        ("mend", "session secret ", "Unauthenticated: "),
        ("mend", "cluster token ", ""),
    ];
    assert_eq!(lines.len(), wanted.len(), "{text}");
    for (line, (call, who, result)) in lines.iter().zip(wanted) {
        for (key, begins) in
            [("call", call), ("who", who), ("result", result), ("from", "127.0.0.1:"), ("what", "Command(")]
        {
            assert!(line[key].as_str().unwrap().starts_with(begins), "{key} in {line}");
        }
    }
    running.end().await.unwrap();
}

/// The masters ended a session while its partition's metanode was away.
/// Checks: PROTOCOL 14.
#[tokio::test]
async fn a_metanode_that_returns_serves_no_session_that_ended_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let running = run(settings(dir.path(), &master(ClusterId(8)).await)).await;
    let (t, spec) = (GrpcTransport::new(), replica(&running));
    t.node(&running.addr, cluster_envelope(), &NodeCall::CreateReplica(spec)).await.unwrap().result.unwrap();
    let (ended, living) = (SessionId(7), SessionId(8));
    for session in [ended, living] {
        write(&t, &running.addr, &session_envelope(session, 1), &format!("of-{session}")).await.unwrap();
    }
    running.end().await.unwrap();
    let known = |session: SessionId, ending: bool| SessionStatus {
        session,
        volume: VOLUME,
        token: Token { attach: 0, incarnation: Incarnation(1) },
        client: "test".into(),
        leased: !ending,
        silent_ms: 0,
        attached: vec![PartitionId(1)],
        ending,
        access: None,
    };
    let master = master_that_knows(ClusterId(8), vec![known(ended, true), known(living, false)]).await;
    let running = run(settings(dir.path(), &master)).await;
    let late = async |session| write(&t, &running.addr, &session_envelope(session, 2), "late").await;
    assert_eq!(late(ended).await.unwrap_err(), FsError::Stale);
    late(living).await.unwrap();
    running.end().await.unwrap();
}

/// What a metanode says that starts and ends by itself.
async fn last_words(settings: MetanodeSettings) -> String {
    let server = Server::bind(settings, components()).await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(30), server.run(std::future::pending())).await.unwrap();
    ended.unwrap_err().to_string()
}

/// Checks: SEMANTICS authentication.
#[tokio::test]
async fn what_cannot_work_says_why() {
    let dir = tempfile::tempdir().unwrap();
    let first = master(ClusterId(8)).await;
    let running = run(settings(dir.path(), &first)).await;

    let busy = Server::bind(settings(dir.path(), &first), components()).await.err().unwrap();
    assert!(busy.to_string().contains("in use by another process"), "{busy}");
    let elsewhere = tempfile::tempdir().unwrap();
    let mut taken = settings(elsewhere.path(), &first);
    taken.listen.clone_from(&running.addr);
    let taken = Server::bind(taken, components()).await.err().unwrap();
    assert!(taken.to_string().contains("cannot bind"), "{taken}");
    let mut open = settings(elsewhere.path(), &first);
    (open.listen, open.cluster_token_file) = ("0.0.0.0:0".into(), None);
    let open = Server::bind(open, components()).await.err().unwrap();
    assert!(open.to_string().contains("cluster token is required"), "{open}");
    let mut nobody = settings(elsewhere.path(), &first);
    nobody.masters.clear();
    assert!(Server::bind(nobody, components()).await.err().unwrap().to_string().contains("--master"));
    running.end().await.unwrap();

    let other = master(ClusterId(9)).await;
    let text = last_words(settings(dir.path(), &other)).await;
    assert!(text.contains("belongs to cluster") && text.contains("--data-dir"), "{text}");

    let stranger = settings(elsewhere.path(), &first);
    let token = b"a-token-of-another-cluster";
    std::fs::write(elsewhere.path().join("token"), token).unwrap();
    let text = last_words(stranger).await;
    let named = ClusterToken::new(token).unwrap().name();
    assert!(text.contains("masters refuse this metanode") && text.contains(&named), "{text}");
}
