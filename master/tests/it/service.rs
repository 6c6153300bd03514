//! The service on real ports: three masters with raft, metanodes behind gRPC, HTTP for users.

use crate::fake::*;
use fusefs_master::{MasterSettings, Outside, Server, ServerComponents, StartError};
use fusefs_proto::{
    convert,
    master::v1::{MasterRequest, MasterResponse, master_client::MasterClient},
    metanode::v1::{self as pb, metanode_server},
    raft::v1::{PeerFrame, peer_client::PeerClient},
};
use fusefs_types::{
    FsError, NodeId, PartitionId, SessionId, Token, VolumeId,
    auth::{ClusterToken, MountClaim},
    cluster::*,
    ops,
    problems::NO_QUORUM,
};
use std::{
    path::Path,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    runtime::{Builder, Runtime},
    sync::oneshot,
    task::JoinHandle,
    time::Instant,
};
use tokio_stream::{Stream, wrappers::TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

/// Seeds of the masters' entropy: no two disks have the same number.
static STARTS: AtomicU64 = AtomicU64::new(1000);

pub const TOKEN: &str = "the-long-token-of-the-test-cluster";

/// A master in its own runtime; dropping the runtime is its death.
pub struct Master {
    runtime: Option<Runtime>,
    addr: String,
    /// What stops it in order, and its end.
    serving: Option<(oneshot::Sender<()>, JoinHandle<Result<(), StartError>>)>,
}

impl Master {
    pub fn start(peers: &[String], i: usize, dir: &Path) -> Master {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let token = dir.join("token");
        std::fs::write(&token, TOKEN).unwrap();
        let settings = MasterSettings {
            listen: peers[i].clone(),
            peers: peers.to_vec(),
            cluster_token_file: Some(token),
            metrics_token_file: Some(dir.join("metrics")),
            background_ms: 100,
            ..MasterSettings::new(dir.join(format!("m{i}")))
        };
        let end = Instant::now() + Duration::from_secs(20);
        let server = loop {
            let components =
                ServerComponents { clock: TestClock::new(), rng: TestRng::new(STARTS.fetch_add(1, Ordering::Relaxed)) };
            match runtime.block_on(Server::bind(settings.clone(), components)) {
                Ok(server) => break server,
                // The port and the directory of a killed predecessor are free when its last task is gone.
                Err(e) if Instant::now() < end => {
                    eprintln!("master {i} waits: {e}");
                    let again = Instant::now() + Duration::from_millis(100);
                    runtime.block_on(async { tokio::time::sleep_until(again).await });
                }
                Err(e) => panic!("master {i}: {e}"),
            }
        };
        let (stop, stopped) = oneshot::channel();
        let serving = runtime.spawn(server.run(async move {
            if stopped.await.is_err() {
                std::future::pending::<()>().await;
            }
        }));
        Master { runtime: Some(runtime), addr: peers[i].clone(), serving: Some((stop, serving)) }
    }
    fn stop(&mut self) {
        let (stop, serving) = self.serving.take().unwrap();
        stop.send(()).unwrap();
        self.runtime.as_ref().unwrap().block_on(serving).unwrap().unwrap();
        self.kill();
    }
    fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        self.kill();
    }
}

pub fn free_ports(n: usize) -> Vec<String> {
    let bound: Vec<_> = (0..n).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    bound.iter().map(|l| l.local_addr().unwrap().to_string()).collect()
}

/// One call to one master; a lost connection is a failure of the test unless `None` is expected.
async fn ask(addr: &str, call: MasterCall) -> Option<Result<MasterReply, MasterRefusal>> {
    let mut client = MasterClient::connect(format!("http://{addr}")).await.ok()?;
    let token = ClusterToken::new(TOKEN.as_bytes()).unwrap();
    let envelope = ops::Envelope { deadline_ms: 15_000, ..envelope(Some(&token)) };
    let reply = client.call(convert::master::request(&envelope, &call, 0)).await.ok()?.into_inner();
    Some(convert::master::from_response(reply).unwrap())
}

async fn ok(addr: &str, call: MasterCall) -> MasterReply {
    let text = format!("{call:?}");
    match ask(addr, call).await {
        Some(Ok(reply)) => reply,
        other => panic!("{addr}: {text}: {other:?}"),
    }
}

/// A fake metanode behind gRPC.
struct Rpc(Arc<FakeNodes>, String);

#[tonic::async_trait]
impl metanode_server::Metanode for Rpc {
    async fn write(&self, _: Request<pb::WriteRequest>) -> Result<Response<pb::WriteResponse>, Status> {
        Err(Status::unimplemented("write"))
    }
    async fn read(&self, _: Request<pb::ReadRequest>) -> Result<Response<pb::ReadResponse>, Status> {
        Err(Status::unimplemented("read"))
    }
    async fn answered(&self, _: Request<pb::WriteBehindRequest>) -> Result<Response<pb::WriteBehindResponse>, Status> {
        Err(Status::unimplemented("answered"))
    }
    async fn node(&self, request: Request<pb::NodeRequest>) -> Result<Response<pb::NodeResponse>, Status> {
        let (envelope, call) = convert::node::from_node_request(request.into_inner()).unwrap();
        assert_eq!(envelope.credential, TOKEN.as_bytes());
        let result = self.0.node(&self.1, envelope, call).await.map_err(|e| Status::unavailable(e.0))?;
        let reply = ops::Reply { head: ops::ReplyHead::default(), result };
        Ok(Response::new(convert::node::node_response(&reply)))
    }
    async fn peer(&self, _: Request<pb::PeerRequest>) -> Result<Response<pb::PeerResponse>, Status> {
        Err(Status::unimplemented("peer"))
    }
    type StreamStream = Pin<Box<dyn Stream<Item = Result<pb::ServerEvent, Status>> + Send>>;
    async fn stream(&self, _: Request<Streaming<pb::ClientEvent>>) -> Result<Response<Self::StreamStream>, Status> {
        Err(Status::unimplemented("stream"))
    }
    type PassStreamStream = Self::StreamStream;
    async fn pass_stream(
        &self,
        _: Request<Streaming<pb::ClientEvent>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        Err(Status::unimplemented("pass_stream"))
    }
    type MasterStream = Pin<Box<dyn Stream<Item = Result<MasterResponse, Status>> + Send>>;
    async fn master(&self, _: Request<MasterRequest>) -> Result<Response<Self::MasterStream>, Status> {
        Err(Status::unimplemented("master"))
    }
}

/// Three metanodes that register and send heartbeats to whichever master responds.
async fn metanodes(masters: Vec<String>) -> Arc<FakeNodes> {
    let nodes = Arc::new(FakeNodes::default());
    nodes.0.lock().inos_left = 1 << 40;
    for id in 1..=3u128 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        nodes.0.lock().nodes.insert(addr.clone(), FakeNode { id, ..FakeNode::default() });
        let service = metanode_server::MetanodeServer::new(Rpc(nodes.clone(), addr.clone()));
        let serving = tonic::transport::Server::builder().accept_http1(true).add_service(service);
        tokio::spawn(serving.serve_with_incoming(TcpListenerStream::new(listener)));
        let host = format!("host{id}");
        let record = NodeRecord {
            id: NodeId(id),
            addr,
            host,
            capacity: 0,
            memory: 0,
            feature_level: fusefs_types::ops::FLOOR_LEVEL,
        };
        ok(&masters[id as usize - 1], MasterCall::Register(record)).await;
    }
    let all = nodes.clone();
    tokio::spawn(async move {
        let mut tick = tokio::time::interval(Duration::from_millis(200));
        loop {
            tick.tick().await;
            for h in heartbeats(&all) {
                for m in &masters {
                    if matches!(ask(m, MasterCall::Heartbeat(h.clone())).await, Some(Ok(_))) {
                        break;
                    }
                }
            }
        }
    });
    nodes
}

async fn info(addr: &str) -> ClusterInfo {
    match ok(addr, MasterCall::Info).await {
        MasterReply::Info(i) => i,
        other => panic!("{other:?}"),
    }
}

async fn leader(addr: &str) -> String {
    let end = Instant::now() + Duration::from_secs(15);
    loop {
        if let Some((leader, ..)) = info(addr).await.masters.into_iter().find(|m| m.1) {
            return leader;
        }
        assert!(Instant::now() < end, "no leader is shown");
    }
}

/// Sends a request with these lines in its head, and returns the whole response.
pub async fn exchange(addr: &str, method: &str, path: &str, lines: &str, body: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(addr).await.unwrap();
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{lines}Content-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    reply
}

pub async fn http(addr: &str, method: &str, path: &str, token: Option<&str>, body: &str) -> (u16, String) {
    let auth = token.map(|t| format!("Authorization: Bearer {t}\r\n")).unwrap_or_default();
    let reply = exchange(addr, method, path, &auth, body).await;
    let status = reply.split(' ').nth(1).unwrap().parse().unwrap();
    (status, reply.split_once("\r\n\r\n").map(|(_, b)| b.to_owned()).unwrap_or_default())
}

#[test]
fn losing_a_master_is_invisible_to_callers() {
    let dir = tempfile::tempdir().unwrap();
    let peers = free_ports(3);
    let mut masters: Vec<Master> = (0..3).map(|i| Master::start(&peers, i, dir.path())).collect();
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let nodes = runtime.block_on(metanodes(peers.clone()));
    let attached = runtime.block_on(async {
        ok(&peers[0], MasterCall::AddStore(memory_store("service"))).await;
        for addr in &peers {
            // The same request at every master: two of them forward.
            let MasterReply::Volume(v) = ok(addr, MasterCall::CreateVolume(spec("vol"))).await else { panic!() };
            assert_eq!(v.redundancy, "3 replicas on 3 hosts: survives 1 node");
        }
        let MasterReply::Session(g) = ok(&peers[1], MasterCall::OpenSession(session_request("vol", 1))).await else {
            panic!()
        };
        ok(&peers[2], MasterCall::AttachSession(g.session, g.map.partitions[0].id, g.token)).await;
        g
    });
    for round in 0..2 {
        let first = masters.iter().position(|m| m.runtime.is_some()).unwrap();
        let old = runtime.block_on(leader(&peers[first]));
        let dead = masters.iter().position(|m| m.addr == old).unwrap();
        let others: Vec<String> = peers.iter().filter(|p| **p != old).cloned().collect();
        masters[dead].kill();
        let began = Instant::now();
        runtime.block_on(async {
            for addr in &others {
                ok(addr, MasterCall::GetVolume("vol".into())).await;
                ok(addr, MasterCall::RenewSession(attached.session, attached.token, vec![])).await;
                ok(addr, MasterCall::CreateVolume(spec(&format!("vol-{round}")))).await;
            }
            assert_ne!(leader(&others[0]).await, old);
        });
        println!("round {round}: calls without an error for {:?} around the death of {old}", began.elapsed());
        masters[dead] = Master::start(&peers, dead, dir.path());
        let end = Instant::now() + Duration::from_secs(20);
        while !runtime.block_on(info(&others[0])).masters.iter().all(|m| m.2) {
            assert!(Instant::now() < end, "the restarted master is not seen");
        }
    }
    runtime.block_on(async {
        let MasterReply::Volumes(v) = ok(&peers[0], MasterCall::ListVolumes).await else { panic!() };
        assert_eq!(v.iter().map(|v| v.name.as_str()).collect::<Vec<_>>(), ["vol", "vol-0", "vol-1"]);
        ok(&peers[1], MasterCall::RevokeSession(attached.session)).await;
    });
    assert!(nodes.0.lock().ended.iter().any(|(_, s)| *s == attached.session));
}

/// Checks: SEMANTICS server-failures.
#[test]
fn a_master_that_is_stopped_in_order_has_another_one_lead_first() {
    let dir = tempfile::tempdir().unwrap();
    let peers = free_ports(3);
    let mut masters: Vec<Master> = (0..3).map(|i| Master::start(&peers, i, dir.path())).collect();
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let mut shortest = Duration::MAX;
    for _ in 0..4 {
        let old = runtime.block_on(leader(&peers[0]));
        let leading = peers.iter().position(|p| *p == old).unwrap();
        masters[leading].stop();
        let began = Instant::now();
        assert_ne!(runtime.block_on(leader(&peers[(leading + 1) % 3])), old);
        shortest = shortest.min(began.elapsed());
        masters[leading] = Master::start(&peers, leading, dir.path());
    }
    // The others miss a master that dies only after 600 ms. One quick reply is proof, whatever else the machine does.
    assert!(shortest < Duration::from_millis(400), "no master led before the old one had ended: {shortest:?}");
}

#[test]
fn two_of_three_masters_gone_is_said_within_the_deadline() {
    let dir = tempfile::tempdir().unwrap();
    let peers = free_ports(3);
    let mut masters: Vec<Master> = (0..3).map(|i| Master::start(&peers, i, dir.path())).collect();
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(ok(&peers[0], MasterCall::ListVolumes));
    masters[1].kill();
    masters[2].kill();
    let began = Instant::now();
    let reply = runtime.block_on(ask(&peers[0], MasterCall::CreateVolume(spec("vol"))));
    let refusal = reply.expect("the living master answers").unwrap_err();
    assert!(began.elapsed() < Duration::from_secs(15));
    assert_eq!(refusal.error, FsError::Unavailable);
    assert!(refusal.message.contains("no quorum") && refusal.message.contains(&peers[2]), "{refusal:?}");
    // Clients that wait for a reply receive it at once.
    let MasterReply::Faults(own, _) = runtime.block_on(ok(&peers[0], MasterCall::OwnFaults)) else { panic!() };
    let told = own.iter().find(|fault| fault.key == NO_QUORUM);
    assert!(told.is_some_and(|fault| peers[1..].iter().all(|peer| fault.text.contains(peer))), "{own:?}");
}

/// Checks: SEMANTICS authentication.
#[test]
fn people_use_http_and_unauthenticated_callers_get_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let peers = free_ports(1);
    let _master = Master::start(&peers, 0, dir.path());
    let addr = peers[0].as_str();
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let nodes = metanodes(vec![addr.into(); 3]).await;
        let claim = MountClaim { volume: VolumeId(1), generation: 1, node: "a".into(), expires_s: u64::MAX };
        let of_a_mount = ClusterToken::new(TOKEN.as_bytes()).unwrap().mount_token(&claim);
        let of_a_mount = std::str::from_utf8(&of_a_mount).unwrap();
        for (method, path) in [
            ("GET", "/v1/cluster"),
            ("GET", "/v1/stores"),
            ("POST", "/v1/stores"),
            ("POST", "/v1/stores/st/probe"),
            ("POST", "/v1/stores/st/default"),
            ("DELETE", "/v1/stores/st"),
            ("GET", "/v1/volumes"),
            ("POST", "/v1/volumes"),
            ("GET", "/v1/volumes/vol"),
            ("DELETE", "/v1/volumes/vol"),
            ("POST", "/v1/volumes/vol/expand"),
            ("GET", "/v1/volumes/vol/map"),
            ("GET", "/v1/volumes/vol/partitions"),
            ("POST", "/v1/volumes/vol/replicas?replicas=1"),
            ("GET", "/v1/partitions"),
            ("GET", "/v1/partitions/x"),
            ("GET", "/v1/nodes"),
            ("POST", "/v1/nodes/a/replace"),
            ("POST", "/v1/partitions/x/move"),
            ("POST", "/v1/partitions/x/leader"),
            ("POST", "/v1/nodes/a/drain"),
            ("POST", "/v1/nodes/a/undrain"),
            ("DELETE", "/v1/nodes/a"),
            ("GET", "/v1/sessions"),
            ("DELETE", "/v1/sessions/00"),
            ("GET", "/metrics"),
        ] {
            for token in [None, Some("token-of-the-test-clusteR"), Some(of_a_mount)] {
                let (status, body) = http(addr, method, path, token, "{}").await;
                assert_eq!(status, 401, "{method} {path}: {body}");
                assert!(body.contains("\"error\":\"Unauthenticated\"") && !body.contains("host1"), "{body}");
            }
        }
        assert_eq!(http(addr, "GET", "/healthz", None, "").await, (200, "ok\n".into()));
        assert_eq!(http(addr, "GET", "/readyz", None, "").await, (200, "ready\n".into()));
        let t = Some(TOKEN);
        let dir_store = dir.path().join("objects");
        std::fs::create_dir(&dir_store).unwrap();
        let store = format!("{{\"name\":\"st\",\"kind\":\"dir\",\"endpoint\":\"{}\"}}", dir_store.display());
        let (status, body) = http(addr, "POST", "/v1/stores", t, &store).await;
        assert!(status == 200 && body.contains("\"name\":\"marker\""), "{status} {body}");
        let volume = "{\"name\":\"vol\",\"capacity\":10000000,\"labels\":{\"a\":\"b\"}}";
        let (status, body) = http(addr, "POST", "/v1/volumes", t, volume).await;
        assert!(status == 200 && body.contains("survives 1 node"), "{status} {body}");
        assert!(!body.contains("hash_key"));
        assert!(body.contains("\"owner\":\"0:0\"") && body.contains("\"mode\":\"0755\""), "{body}");
        let janes = "{\"name\":\"janes\",\"owner\":\"1000:100\",\"mode\":\"0750\"}";
        let (status, body) = http(addr, "POST", "/v1/volumes", t, janes).await;
        assert!(
            status == 200 && body.contains("\"owner\":\"1000:100\"") && body.contains("\"mode\":\"0750\""),
            "{body}"
        );
        for (body, code, text) in [
            ("{\"name\":\"odd\",\"owner\":\"jane\"}", 400, "1000:1000"),
            ("{\"name\":\"odd\",\"mode\":\"u+x\"}", 400, "octal"),
            ("{\"name\":\"vol\",\"capacity\":2000}", 409, "Exists"),
            ("{\"name\":\"V\"}", 400, "2 to 63 characters"),
            ("{\"name\":\"vol2\",\"replicas\":5}", 400, "only 3 metanode(s)"),
            ("{\"nam\":\"vol\"}", 400, "unknown field"),
            ("nonsense", 400, "request body"),
        ] {
            let (status, reply) = http(addr, "POST", "/v1/volumes", t, body).await;
            assert!(status == code && reply.contains(text), "{body}: {status} {reply}");
        }
        let (status, body) = http(addr, "POST", "/v1/volumes/vol/expand", t, "{\"capacity\":50000000}").await;
        assert!(status == 200 && body.contains("\"capacity\":50000000"), "{status} {body}");
        let (_, body) = http(addr, "GET", "/v1/volumes/vol/map", t, "").await;
        assert!(body.contains("\"ranges\":[{\"end\":1099511627776,\"start\":1}]"), "{body}");
        let (_, body) = http(addr, "GET", "/v1/volumes/vol/partitions", t, "").await;
        assert!(body.contains("\"leads\":true") && body.contains("\"moving\":null"), "{body}");
        let node = format!("/v1/nodes/{}", info(addr).await.nodes[0].record.addr);
        let (undrain, replace) = (format!("{node}/undrain"), format!("{node}/replace"));
        for (path, begin) in [
            ("/v1/partitions", "[{\"executed\":"),
            ("/v1/partitions/1", "{\"executed\":"),
            ("/v1/nodes", "[{\"addr\":"),
        ] {
            let (status, body) = http(addr, "GET", path, t, "").await;
            assert!(status == 200 && body.starts_with(begin), "{path}: {status} {body}");
        }
        for (method, path, code) in [
            ("POST", "/v1/partitions/x/move", 400),
            ("POST", "/v1/partitions/99/leader", 404),
            ("POST", "/v1/nodes/none/drain", 404),
            ("POST", undrain.as_str(), 204),
            ("DELETE", node.as_str(), 409),
            ("DELETE", "/v1/nodes/none", 404),
            ("POST", replace.as_str(), 204),
            ("POST", "/v1/nodes/none/replace", 404),
            ("GET", "/v1/partitions/99", 404),
        ] {
            let (status, body) = http(addr, method, path, t, "").await;
            assert_eq!(status, code, "{method} {path}: {body}");
        }
        let MasterReply::Session(g) = ok(addr, MasterCall::OpenSession(session_request("vol", 1))).await else {
            panic!()
        };
        let (status, body) = http(addr, "GET", "/v1/sessions?volume=vol", t, "").await;
        assert!(status == 200 && body.contains(&g.session.to_string()), "{status} {body}");
        let waits =
            Fault { key: "waits".into(), subject: "partition 3".into(), text: "it waits".into(), for_ms: 0, job: None };
        ok(addr, MasterCall::RenewSession(g.session, g.token, vec![waits])).await;
        let (_, metrics) = http(addr, "GET", "/metrics", t, "").await;
        assert!(metrics.contains("fusefs_client_problems{key=\"waits\"} 1"), "{metrics}");
        assert!(metrics.contains("fusefs_volume_capacity_bytes{volume=\"vol\"} 50000000"), "{metrics}");
        assert_eq!(http(addr, "DELETE", "/v1/volumes/vol", t, "").await.0, 409);
        let session = format!("/v1/sessions/{}", g.session);
        assert_eq!(http(addr, "DELETE", &session, t, "").await.0, 409, "its client is alive");
        assert_eq!(http(addr, "DELETE", &format!("{session}?force=true"), t, "").await.0, 204);
        let (status, body) = http(addr, "POST", "/v1/stores/st/default", t, "").await;
        assert!(status == 200 && body.contains("\"name\":\"st\""), "{status} {body}");
        let (_, body) = http(addr, "GET", "/v1/stores", t, "").await;
        assert!(body.contains("\"default\":true"), "{body}");
        assert_eq!(http(addr, "DELETE", "/v1/stores/st", t, "").await.0, 409, "volumes use it");
        let (_, metrics) = http(addr, "GET", "/metrics", t, "").await;
        assert!(
            metrics.contains("fusefs_master_leader 1") && metrics.contains("error=\"Unauthenticated\""),
            "{metrics}"
        );
        let (_, body) = http(addr, "GET", "/v1/cluster", t, "").await;
        assert!(body.contains("host1") && body.contains("\"name\":\"vol\""), "{body}");
        assert_eq!(http(addr, "DELETE", "/v1/volumes/vol", t, "").await.0, 204);
        assert_eq!(http(addr, "GET", "/v1/volumes/vol", t, "").await.0, 404);
        drop(nodes);
    });
    runtime.block_on(strangers_on_grpc(addr));
}

/// Checks: SEMANTICS audit-log.
#[test]
fn administrative_calls_are_in_the_audit_log_and_monitoring_has_a_token_of_its_own() {
    let (dir, peers) = (tempfile::tempdir().unwrap(), free_ports(1));
    std::fs::write(dir.path().join("metrics"), "a-token-for-monitoring\n").unwrap();
    let _master = Master::start(&peers, 0, dir.path());
    let (addr, audit) = (peers[0].as_str(), dir.path().join("m0/audit.log"));
    Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let monitoring = Some("a-token-for-monitoring");
        assert_eq!(http(addr, "GET", "/metrics", monitoring, "").await.0, 200);
        assert_eq!(http(addr, "GET", "/v1/cluster", monitoring, "").await.0, 401);
        // It waits until the master leads. A deletion that waits counts as repeated, and NotFound as its success.
        assert_eq!(http(addr, "GET", "/v1/volumes", Some(TOKEN), "").await.0, 200);
        assert_eq!(http(addr, "DELETE", "/v1/volumes/none", Some(TOKEN), "").await.0, 404);
        // As `fusefs fsck --repair` does.
        ask(addr, MasterCall::AttachSession(SessionId(1), PartitionId(1), Token::default()))
            .await
            .unwrap()
            .unwrap_err();
        let end = Instant::now() + Duration::from_secs(20);
        let text = loop {
            match std::fs::read_to_string(&audit) {
                Ok(text) if text.contains("attach_session") && text.ends_with('\n') => break text,
                _ => assert!(Instant::now() < end, "a line is missing"),
            }
            tokio::time::sleep_until(Instant::now() + Duration::from_millis(20)).await;
        };
        let lines: Vec<serde_json::Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let [line, _] = &lines[..] else { panic!("reading is not administrative: {text}") };
        assert!(line["who"].as_str().unwrap().starts_with("cluster token "), "{line}");
        assert!(line["from"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
        assert!(line["result"].as_str().unwrap().starts_with("NotFound: "), "{line}");
        assert_eq!((&line["call"], &line["what"]), (&"delete_volume".into(), &"DeleteVolume(\"none\", false)".into()));
        assert!(!text.contains(TOKEN));
    });
}

/// Neither raft nor a map watch is open to unauthenticated clients.
async fn strangers_on_grpc(addr: &str) {
    let mut raft = PeerClient::connect(format!("http://{addr}")).await.unwrap();
    let refused = raft.talk(tokio_stream::iter(vec![PeerFrame { id: 0, body: None }])).await;
    assert_eq!(refused.unwrap_err().code(), tonic::Code::Unauthenticated);
    let mut client = MasterClient::connect(format!("http://{addr}")).await.unwrap();
    let request = convert::master::watch_request(&ops::Envelope::default(), fusefs_types::VolumeId(1));
    let item = client.watch_map(request).await.unwrap().into_inner().message().await.unwrap().unwrap();
    let refusal = convert::master::from_watch_response(item).unwrap().unwrap_err();
    assert_eq!(refusal.error, FsError::Unauthenticated);
}

#[test]
fn a_map_watch_follows_the_leader_and_every_change() {
    let dir = tempfile::tempdir().unwrap();
    let peers = free_ports(3);
    let _masters: Vec<Master> = (0..3).map(|i| Master::start(&peers, i, dir.path())).collect();
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let nodes = metanodes(peers.clone()).await;
        ok(&peers[0], MasterCall::AddStore(memory_store("watch"))).await;
        let MasterReply::Volume(v) = ok(&peers[0], MasterCall::CreateVolume(spec("vol"))).await else { panic!() };
        let led = leader(&peers[0]).await;
        let follower = peers.iter().find(|p| **p != led).unwrap();
        let token = ClusterToken::new(TOKEN.as_bytes()).unwrap();
        let request = convert::master::watch_request(&envelope(Some(&token)), v.id);
        let mut at_follower = MasterClient::connect(format!("http://{follower}")).await.unwrap();
        let item = at_follower.watch_map(request.clone()).await.unwrap().into_inner().message().await.unwrap().unwrap();
        let refusal = convert::master::from_watch_response(item).unwrap().unwrap_err();
        assert_eq!((refusal.error, refusal.leader), (FsError::NotLeader, Some(led.clone())));
        let mut at_leader = MasterClient::connect(format!("http://{led}")).await.unwrap();
        let mut items = at_leader.watch_map(request).await.unwrap().into_inner();
        let mut next = async || {
            let item = tokio::time::timeout(Duration::from_secs(20), items.message()).await;
            convert::master::from_watch_response(item.expect("no news").unwrap().unwrap()).unwrap().unwrap()
        };
        let first = next().await;
        assert_eq!(first.partitions.len(), 3);
        let old = first.partitions[0].leader.unwrap();
        let addr = first.partitions[0].members.iter().find(|m| m.replica == old).unwrap().addr.clone();
        nodes.0.lock().nodes.get_mut(&addr).unwrap().down = true; // another member leads now
        while next().await.partitions[0].leader == Some(old) {}
    });
}

/// Masters a, b, c; c is away while a volume is created; a and b die, and b's disk is replaced by an empty one.
/// Checks: SEMANTICS server-disks.
#[test]
fn a_master_with_an_empty_disk_forgets_nothing_for_the_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let peers = free_ports(3);
    let mut masters: Vec<Master> = (0..3).map(|i| Master::start(&peers, i, dir.path())).collect();
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let nodes = runtime.block_on(metanodes(peers.clone()));
    runtime.block_on(ok(&peers[0], MasterCall::AddStore(memory_store("lost"))));
    masters[2].kill();
    runtime.block_on(ok(&peers[0], MasterCall::CreateVolume(spec("vol"))));
    masters[0].kill();
    masters[1].kill();
    std::fs::remove_dir_all(dir.path().join("m1")).unwrap();
    masters[1] = Master::start(&peers, 1, dir.path());
    masters[2] = Master::start(&peers, 2, dir.path());
    let list = |addr: &str| {
        let token = ClusterToken::new(TOKEN.as_bytes()).unwrap();
        let quick = ops::Envelope { deadline_ms: 4_000, ..envelope(Some(&token)) };
        let request = convert::master::request(&quick, &MasterCall::ListVolumes, 0);
        runtime.block_on(async {
            let mut client = MasterClient::connect(format!("http://{addr}")).await.unwrap();
            convert::master::from_response(client.call(request).await.unwrap().into_inner()).unwrap()
        })
    };
    let refusal = list(&peers[1]).unwrap_err();
    assert!(refusal.message.contains("does not take part") && refusal.message.contains("--rejoin"), "{refusal:?}");
    assert!(refusal.message.contains(&peers[2]) && refusal.message.contains(&peers[0]), "{refusal:?}");
    assert_eq!(runtime.block_on(http(&peers[1], "GET", "/readyz", None, "")).0, 503);
    assert_eq!(list(&peers[2]).unwrap_err().error, FsError::Unavailable, "elected without memory");
    // The master that knows the volume comes back: the cluster works, and the empty master sends callers to the leader.
    masters[0] = Master::start(&peers, 0, dir.path());
    runtime.block_on(ok(&peers[2], MasterCall::GetVolume("vol".into())));
    runtime.block_on(ok(&peers[1], MasterCall::GetVolume("vol".into())));
    assert_eq!(runtime.block_on(http(&peers[1], "GET", "/readyz", None, "")).0, 503, "joined without an order");
    // By order the leader refills it. Then it and the stale master know everything without the leader.
    let order = dir.path().join("m1/rejoin");
    std::fs::write(&order, "").unwrap();
    let end = Instant::now() + Duration::from_secs(20);
    while order.exists() {
        assert!(Instant::now() < end, "not refilled");
        runtime.block_on(async { tokio::time::sleep_until(Instant::now() + Duration::from_millis(50)).await });
    }
    masters[0].kill();
    runtime.block_on(ok(&peers[1], MasterCall::GetVolume("vol".into())));
    assert_eq!(nodes.0.lock().destroyed, [], "a replica was destroyed");
}
