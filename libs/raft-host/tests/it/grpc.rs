//! Real sockets, real disks, real time: three nodes in this process.

use crate::{
    cluster::{GROUP, member},
    support::{Journal, TestClock, TestRng},
};
use bytes::Bytes;
use fusefs_listener::{Admission, CallServices, admit_peer, connections};
use fusefs_raft_host::{
    Disk, Group, GroupSpec, GrpcNet, GrpcServer, GrpcSettings, Host, HostComponents, HostError, HostSettings,
    PeerHandler, PeerService, RealDisk, SimDisk, TOKEN_FAULT,
};
use fusefs_types::{
    ClusterId, NodeId, ReplicaId,
    auth::{self, ClusterToken, ClusterTokens},
    cluster::Member,
};
use fusefs_wire::{Networking, framed::CallCounts};
use std::{path::Path, sync::Arc, time::Duration};
use tokio::{net::TcpListener, task::JoinHandle, time::Instant};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::{Routes, interceptor::InterceptedService};

const CLUSTER: ClusterId = ClusterId(5);
/// Each node comes with it.
const TOKEN: &[u8] = b"the-token-of-each-node";

struct Running {
    host: Arc<Host<Journal>>,
    server: JoinHandle<()>,
}

async fn open(dir: &Path, i: usize) -> Result<Arc<Host<Journal>>, HostError> {
    open_at(dir, i, String::new()).await
}

async fn open_at(dir: &Path, i: usize, address: String) -> Result<Arc<Host<Journal>>, HostError> {
    open_on(RealDisk::open(dir.join(format!("n{i}")))?, i, address).await
}

async fn open_on(disk: Arc<dyn Disk>, i: usize, address: String) -> Result<Arc<Host<Journal>>, HostError> {
    let node = NodeId(i as u128 + 1);
    let tokens = ClusterTokens::from(Some(ClusterToken::new(TOKEN).unwrap()));
    let net = GrpcNet::new(GrpcSettings { cluster: CLUSTER, node, address, tokens, networking: Default::default() });
    let mut settings = HostSettings::new(CLUSTER, node);
    settings.segment_bytes = 4 << 20;
    let components =
        HostComponents { disk, net, clock: Arc::new(TestClock::new()), rng: Arc::new(TestRng::new(i as u64)) };
    Host::open(settings, components, Arc::new(|_| Journal::default())).await
}

/// A node as this version runs it. Those of [`start`] speak gRPC alone, like earlier ones.
async fn start_without_http(dir: &Path, i: usize, listener: TcpListener) -> Running {
    let address = listener.local_addr().unwrap().to_string();
    serve_without_http(open_at(dir, i, address).await.unwrap(), &listener)
}

fn serve_without_http(host: Arc<Host<Journal>>, listener: &TcpListener) -> Running {
    let services = CallServices::default();
    assert!(services.peers.set(Box::new(PeerService::new(CLUSTER, host.clone()))).is_ok());
    let routes = Routes::new(GrpcServer::service(CLUSTER, host.clone()));
    let tokens = ClusterTokens::from(Some(ClusterToken::new(TOKEN).unwrap()));
    let incoming = connections(listener, Networking::default()).unwrap();
    let serving = Admission::new(tokens).serve(incoming, routes, services, std::future::pending());
    Running { host, server: tokio::spawn(async move { drop(serving.await) }) }
}

async fn start(dir: &Path, i: usize, listener: TcpListener) -> Running {
    let address = listener.local_addr().unwrap().to_string();
    let host = open_at(dir, i, address).await.unwrap();
    let handler: Arc<dyn PeerHandler> = host.clone();
    let service = GrpcServer::service(CLUSTER, handler);
    let server = tokio::spawn(async move {
        let incoming = TcpListenerStream::new(listener);
        let _ = tonic::transport::Server::builder()
            .tcp_nodelay(true)
            .add_service(service)
            .serve_with_incoming(incoming)
            .await;
    });
    Running { host, server }
}

async fn members(n: usize) -> (Vec<Member>, Vec<TcpListener>) {
    let (mut members, mut listeners) = (Vec::new(), Vec::new());
    for i in 0..n {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        members.push(Member { addr: listener.local_addr().unwrap().to_string(), ..member(i) });
        listeners.push(listener);
    }
    (members, listeners)
}

async fn leader(nodes: &[Running]) -> (usize, Group<Journal>) {
    let until = Instant::now() + Duration::from_secs(10);
    let mut tick = tokio::time::interval(Duration::from_millis(10));
    loop {
        for (i, node) in nodes.iter().enumerate() {
            if let Some(group) = node.host.group(GROUP).filter(|g| g.status().ready) {
                return (i, group);
            }
        }
        assert!(Instant::now() < until, "no leader");
        tick.tick().await;
    }
}

async fn create(node: &Running, i: usize, members: &[Member]) {
    let label = Bytes::new();
    let spec = GroupSpec { group: GROUP, replica: ReplicaId(i as u64 + 1), members: members.to_vec(), label };
    node.host.create_group(spec).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_over_grpc() {
    let dir = tempfile::tempdir().unwrap();
    let (members, listeners) = members(3).await;
    let mut nodes = Vec::new();
    for (i, listener) in listeners.into_iter().enumerate() {
        nodes.push(start(dir.path(), i, listener).await);
    }
    for (i, node) in nodes.iter().enumerate() {
        create(node, i, &members).await;
    }
    let (l, group) = leader(&nodes).await;
    let before = nodes[l].host.log_stats();
    let begun = Instant::now();
    for n in 0..100 {
        group.propose(Bytes::from(format!("{n}"))).await.unwrap();
    }
    println!("lone propose: {:?}", begun.elapsed() / 100);
    println!("leader log: {:?} -> {:?}", before, nodes[l].host.log_stats());
    let begun = Instant::now();
    for _ in 0..100 {
        group.read_barrier().await.unwrap();
    }
    println!("lone read barrier: {:?}", begun.elapsed() / 100);
    let before = nodes[l].host.log_stats();
    let begun = Instant::now();
    let tasks: Vec<_> = (0..8)
        .map(|t| {
            let group = group.clone();
            tokio::spawn(async move {
                for n in 0..100 {
                    group.propose(Bytes::from(format!("{t}.{n}"))).await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let after = nodes[l].host.log_stats();
    println!("8 x 100 proposals: {:?}, fsyncs {}", begun.elapsed(), after.fsyncs - before.fsyncs);
    assert!(after.fsyncs - before.fsyncs < 600, "parallel proposals share fsyncs");
    assert_eq!(group.read(|j| j.entries.len()), 900);
    // Kill the leader; the others go on; it comes back with everything.
    let Running { host, server } = nodes.remove(l);
    server.abort();
    let _ = server.await;
    host.shutdown().await;
    drop(host);
    let begun = Instant::now();
    let (_, next) = leader(&nodes).await;
    next.propose(Bytes::from_static(b"after")).await.unwrap();
    println!("healed after {:?}", begun.elapsed());
    assert_eq!(next.read(|j| j.entries.len()), 901, "the new leader has all that was acknowledged");
    drop(group);
    let listener = TcpListener::bind(&members[l].addr).await.unwrap();
    let back = start(dir.path(), l, listener).await;
    let until = Instant::now() + Duration::from_secs(10);
    let mut tick = tokio::time::interval(Duration::from_millis(20));
    while back.host.group(GROUP).unwrap().read(|j| j.entries.len()) < 901 {
        assert!(Instant::now() < until, "the returning node does not catch up");
        tick.tick().await;
    }
    nodes.push(back);
    for node in &nodes {
        node.host.shutdown().await;
        node.server.abort();
    }
}

/// Checks: PROTOCOL 1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_has_one_owner() {
    let dir = tempfile::tempdir().unwrap();
    let host = open(dir.path(), 0).await.unwrap();
    assert!(matches!(open(dir.path(), 0).await, Err(HostError::Io(e)) if e.kind() == std::io::ErrorKind::WouldBlock));
    host.shutdown().await;
    drop(host);
    std::fs::rename(dir.path().join("n0"), dir.path().join("n1")).unwrap();
    let until = Instant::now() + Duration::from_secs(5);
    loop {
        match open(dir.path(), 1).await {
            Err(HostError::Foreign(_)) => return,
            Err(HostError::Io(e)) if e.kind() == std::io::ErrorKind::WouldBlock => {
                assert!(Instant::now() < until, "the lock outlives the host");
                tokio::task::yield_now().await;
            }
            Ok(_) => panic!("opened somebody else's disk"),
            Err(e) => panic!("{e}"),
        }
    }
}

/// A server that was started with another token than its peers is told who refuses it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_token_is_a_fault_that_names_server_and_token() {
    let dir = tempfile::tempdir().unwrap();
    let (members, mut listeners) = members(3).await;
    let refusing: Arc<dyn PeerHandler> = open(dir.path(), 0).await.unwrap();
    let other = ClusterTokens::from(Some(ClusterToken::new(b"the-token-of-all-others").unwrap()));
    let check = {
        let other = other.clone();
        move |request: tonic::Request<()>| admit_peer(&other, &request).map(|()| request)
    };
    let service = InterceptedService::new(GrpcServer::service(CLUSTER, refusing), check);
    let incoming = TcpListenerStream::new(listeners.remove(0));
    let server = tokio::spawn(tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming));
    let node = start(dir.path(), 1, listeners.remove(0)).await;
    create(&node, 1, &members).await;
    let (until, mut tick) =
        (Instant::now() + Duration::from_secs(10), tokio::time::interval(Duration::from_millis(20)));
    let fault = loop {
        if let Some(fault) = node.host.problems().list().into_iter().find(|f| f.key == TOKEN_FAULT) {
            break fault;
        }
        assert!(Instant::now() < until, "{:?}", node.host.problems());
        tick.tick().await;
    };
    assert_eq!(fault.subject, members[0].node.to_string());
    assert!(fault.text.contains(&members[0].addr) && fault.text.contains(&auth::describe(TOKEN)), "{fault:?}");

    // The refusing server gets a new token file, and takes the token of the others as the one before.
    let new = ClusterToken::new(b"the-newest-token-of-all").unwrap();
    assert!(other.learn(vec![new, ClusterToken::new(TOKEN).unwrap()]));
    while node.host.problems().list().iter().any(|f| f.key == TOKEN_FAULT) {
        assert!(Instant::now() < until + Duration::from_secs(10), "{:?}", node.host.problems());
        tick.tick().await;
    }
    server.abort();
    node.end().await;
}

impl Running {
    async fn end(self) {
        self.server.abort();
        let _ = self.server.await;
        self.host.shutdown().await;
    }
}

/// A node comes back on another port: its peers remember the old one, also after they were restarted themselves.
/// Checks: SEMANTICS network-failures.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_moved_is_found_by_its_peers() {
    let dir = tempfile::tempdir().unwrap();
    let (members, listeners) = members(3).await;
    let mut nodes = Vec::new();
    for (i, listener) in listeners.into_iter().enumerate() {
        nodes.push(Some(start(dir.path(), i, listener).await));
    }
    for (i, node) in nodes.iter().enumerate() {
        create(node.as_ref().unwrap(), i, &members).await;
    }
    let running = |nodes: &[Option<Running>]| -> Vec<Group<Journal>> {
        nodes.iter().flatten().filter_map(|n| n.host.group(GROUP)).collect()
    };
    let put = async |nodes: &[Option<Running>], text: &'static str| {
        let until = Instant::now() + Duration::from_secs(20);
        let mut tick = tokio::time::interval(Duration::from_millis(20));
        loop {
            for group in running(nodes) {
                if group.status().ready && group.propose(Bytes::from_static(text.as_bytes())).await.is_ok() {
                    return;
                }
            }
            assert!(Instant::now() < until, "{text}: no quorum");
            tick.tick().await;
        }
    };
    put(&nodes, "together").await;
    nodes[1].take().unwrap().end().await;
    let elsewhere = TcpListener::bind("127.0.0.1:0").await.unwrap();
    assert_ne!(elsewhere.local_addr().unwrap().to_string(), members[1].addr);
    nodes[1] = Some(start(dir.path(), 1, elsewhere).await);
    nodes[2].take().unwrap().end().await;
    put(&nodes, "with the moved one").await;
    nodes[0].take().unwrap().end().await;
    nodes[0] = Some(start(dir.path(), 0, TcpListener::bind(&members[0].addr).await.unwrap()).await);
    put(&nodes, "after a restart of the other").await;
    for node in nodes.into_iter().flatten() {
        node.end().await;
    }
}

/// One node after the other is upgraded, and the group goes on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_do_without_http_as_soon_as_both_can() {
    let dir = tempfile::tempdir().unwrap();
    let (members, listeners) = members(3).await;
    let mut nodes = Vec::new();
    for (i, listener) in listeners.into_iter().enumerate() {
        nodes.push(start(dir.path(), i, listener).await);
    }
    for (i, node) in nodes.iter().enumerate() {
        create(node, i, &members).await;
    }
    let mut proposed = 0;
    for upgraded in 0..=nodes.len() {
        if let Some(i) = upgraded.checked_sub(1) {
            nodes.remove(i).end().await;
            let listener = TcpListener::bind(&members[i].addr).await.unwrap();
            nodes.insert(i, start_without_http(dir.path(), i, listener).await);
        }
        let before = CallCounts::now();
        for _ in 0..20 {
            while leader(&nodes).await.1.propose(Bytes::from_static(b"x")).await.is_err() {}
            proposed += 1;
        }
        println!("{upgraded} upgraded: {:?}", CallCounts::now().since(before));
    }
    let (until, mut tick) =
        (Instant::now() + Duration::from_secs(10), tokio::time::interval(Duration::from_millis(10)));
    for node in &nodes {
        while node.host.group(GROUP).unwrap().read(|j| j.entries.len()) < proposed {
            assert!(Instant::now() < until, "a node does not catch up");
            tick.tick().await;
        }
    }
    // Other tests of this process have nodes of the earlier version alone. How many entries go in one call is a matter
    // of time, and so is which node leads meanwhile.
    let (before, until) = (CallCounts::now(), Instant::now() + Duration::from_secs(10));
    while CallCounts::now().since(before).calls < 40 || CallCounts::now().connections < 6 {
        assert!(Instant::now() < until, "upgraded nodes go on with HTTP: {:?}", CallCounts::now().since(before));
        let _ = leader(&nodes).await.1.propose(Bytes::from_static(b"x")).await; // without a leader it fails
    }
    for node in nodes {
        node.end().await;
    }
}

/// The disks are simulated: a sync has to be slow.
#[tokio::test]
async fn appends_to_followers_with_slow_disks_share_a_connection() {
    let (members, listeners) = members(3).await;
    let mut nodes = Vec::new();
    for (i, listener) in listeners.iter().enumerate() {
        let disk = Arc::new(SimDisk::new(Duration::from_millis(10)));
        nodes.push(serve_without_http(open_on(disk, i, members[i].addr.clone()).await.unwrap(), listener));
    }
    for (i, node) in nodes.iter().enumerate() {
        create(node, i, &members).await;
    }
    let (_, group) = leader(&nodes).await;
    let (mut commands, mut tick) = (Vec::new(), tokio::time::interval(Duration::from_millis(2)));
    while group.stats().pipelined < 100 {
        assert!(commands.len() < 10_000, "{:?}", group.stats());
        let (group, command) = (group.clone(), Bytes::from(commands.len().to_string()));
        commands.push(tokio::spawn(async move { group.propose(command).await }));
        tick.tick().await;
    }
    for (n, command) in commands.into_iter().enumerate() {
        assert_eq!(command.await.unwrap(), Ok(n as u64 + 1), "each is executed once, and in its order");
    }
}
