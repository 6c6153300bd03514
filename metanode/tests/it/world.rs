//! A small cluster of metanode cores around a scripted master.

use async_trait::async_trait;
use bytes::Bytes;
use fusefs_meta_client::{CallError, EventStream, MapStream, MasterClient, Strict, Transport};
use fusefs_meta_state::fsck::{CheckReport, CheckStep, VolumeCheck};
use fusefs_metanode::{Injected, Metanode, MetanodeComponents, MetanodeSettings, NodeIdentity};
use fusefs_raft_host::{MemNet, MemNetSettings, PeerHandler, SimDisk, Timers};
use fusefs_types::{
    Attr, Clock, ClusterId, FsError, FsResult, Hlc, Incarnation, Ino, KeyRange, MountId, Name, NodeId, PartitionId,
    ReplicaId, Rng, SessionId, StoreId, Token, VolumeId,
    auth::{ClusterToken, ClusterTokens, access_words},
    cluster::{
        MasterCall, MasterRefusal, MasterReply, Member, NodeCall, NodeReply, PartitionInfo, ReplicaSpec, SessionStatus,
        StoreCredentials, StoreKind, StoreRecord, VolumeMap,
    },
    ids::{AckRange, OpId, Origin},
    ops::{Create, Envelope, NewNode, Read, ReadReply, Refusal, Reply, ReplyHead, Write, WriteReply},
    stream::ClientEvent,
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::mpsc, time::Instant};

pub const CLUSTER: ClusterId = ClusterId(77);
pub const VOLUME: VolumeId = VolumeId(5);
/// Id of the only access token that the masters know.
pub const LISTED_TOKEN: u64 = 7;
/// Inodes of one partition.
pub const SPAN: u64 = 1 << 40;

/// Its start, and the nanoseconds that it is ahead.
pub struct SimClock(Instant, pub AtomicU64);

impl Clock for SimClock {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000 + self.boot_ns() + self.1.load(Ordering::Relaxed)
    }
    fn boot_ns(&self) -> u64 {
        self.0.elapsed().as_nanos() as u64
    }
}

pub struct SimRng(AtomicU64);

impl SimRng {
    pub fn new(seed: u64) -> Arc<SimRng> {
        Arc::new(SimRng(AtomicU64::new(seed)))
    }
}

impl Rng for SimRng {
    fn next_u64(&self) -> u64 {
        let mut z = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z ^ (z >> 27)
    }
}

/// Nodes by address and what the master knows.
#[derive(Default)]
pub struct Net {
    pub nodes: Mutex<BTreeMap<String, Arc<Metanode>>>,
    pub map: Mutex<VolumeMap>,
    pub attaches: Mutex<Vec<(SessionId, PartitionId)>>,
    /// The reply to a heartbeat.
    pub addresses: Mutex<Vec<(NodeId, String)>>,
    /// Peers execute what they are sent, and their reply cannot be read, so many times.
    pub garble: AtomicU64,
    /// So many steps of transactions do not arrive, and their senders receive nothing.
    pub lost: AtomicU64,
    /// What AttachSession returns instead of the token.
    pub attach_error: Mutex<Option<FsError>>,
    /// No master responds.
    pub masterless: AtomicBool,
    /// The masters refuse [`LISTED_TOKEN`], too.
    pub revoked: AtomicBool,
    /// The last report of sessions that others wait for.
    pub blockers: Mutex<fusefs_types::cluster::eviction::BlockerReport>,
    /// What ListSessions returns.
    pub sessions: Mutex<Vec<SessionStatus>>,
    /// Envelopes in which the masters were asked for the map.
    pub map_askers: Mutex<Vec<Envelope>>,
    /// Every step of a transaction goes through a node that has no part in it, and then arrives directly as well.
    pub twice: AtomicBool,
    /// A node that no step reaches unless another node passes it on.
    pub cut: Mutex<Option<String>>,
    /// Steps that were passed on.
    pub relayed: AtomicU64,
    /// How long each step of a transaction is on its way.
    pub step_ms: AtomicU64,
    /// Traces of the steps that go through another node.
    detours: Mutex<BTreeSet<u64>>,
}

impl Net {
    fn node(&self, addr: &str) -> Result<Arc<Metanode>, CallError> {
        self.nodes.lock().get(addr).cloned().ok_or_else(|| CallError::unsent("no such node"))
    }

    fn is_cut(&self, addr: &str) -> bool {
        self.cut.lock().as_deref() == Some(addr)
    }

    /// A node that neither sends this step nor is meant by it.
    fn bystander(&self, addr: &str, message: &TxnMessage) -> Option<Arc<Metanode>> {
        let group = message.txn.coordinator;
        let sends = |node: &Metanode| node.host().group(group).is_some_and(|g| g.status().is_leader);
        self.nodes.lock().iter().find(|(other, node)| *other != addr && !sends(node)).map(|(_, node)| node.clone())
    }
}

fn reply<T>(result: Result<T, Refusal>) -> Result<Reply<T>, CallError> {
    Ok(Reply { head: ReplyHead::default(), result })
}

#[async_trait]
impl Transport for Net {
    async fn write(&self, addr: &str, envelope: Envelope, write: &Write) -> Result<Reply<WriteReply>, CallError> {
        reply(self.node(addr)?.write(envelope, write.clone()).await)
    }
    async fn read(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        read: &Read,
    ) -> Result<Reply<ReadReply>, CallError> {
        reply(self.node(addr)?.serve_read(envelope, partition, read.clone()).await.result)
    }
    async fn write_behind(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> Result<Reply<WriteBehindReply>, CallError> {
        Ok(self.node(addr)?.serve_write_behind(envelope, partition, batch.clone(), opened.to_vec()).await)
    }
    async fn node(&self, addr: &str, envelope: Envelope, call: &NodeCall) -> Result<Reply<NodeReply>, CallError> {
        reply(self.node(addr)?.call(envelope, call.clone()).await)
    }
    async fn peer(&self, addr: &str, envelope: Envelope, message: &TxnMessage) -> Result<Reply<PartReply>, CallError> {
        let delay = Duration::from_millis(self.step_ms.load(Ordering::Relaxed));
        tokio::time::sleep_until(Instant::now() + delay).await;
        if self.lost.load(Ordering::Relaxed) > 0 {
            self.lost.fetch_sub(1, Ordering::Relaxed);
            return std::future::pending().await;
        }
        let direct = envelope.relay.is_empty();
        if !direct {
            self.detours.lock().insert(envelope.trace);
        } else if self.is_cut(addr) && !self.detours.lock().contains(&envelope.trace) {
            return Err(CallError::unsent("no route"));
        }
        let again = direct && self.twice.load(Ordering::Relaxed) && self.detours.lock().insert(envelope.trace);
        self.relayed.fetch_add(u64::from(again || !direct), Ordering::Relaxed);
        let other = if again { self.bystander(addr, message) } else { None };
        if let Some(other) = other {
            let relayed = Envelope { relay: addr.into(), ..envelope.clone() };
            let response = other.serve_peer(relayed, message.clone()).await;
            let _ = self.node(addr)?.serve_peer(envelope, message.clone()).await;
            return Ok(response);
        }
        let response = self.node(addr)?.serve_peer(envelope, message.clone()).await.result;
        if response.is_ok() && self.garble.load(Ordering::Relaxed) > 0 {
            self.garble.fetch_sub(1, Ordering::Relaxed);
            let reason = "unusable answer".into();
            return Err(CallError { error: FsError::Invalid, unsent: false, reason, cause: None });
        }
        reply(response)
    }
    async fn master(
        &self,
        _addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        if self.masterless.load(Ordering::Relaxed) {
            return Err(CallError::unsent("no master"));
        }
        if matches!(call, MasterCall::GetMap(_)) {
            self.map_askers.lock().push(envelope.clone());
        }
        let refuse = |error| MasterRefusal { error, message: "scripted".into(), leader: None, cause: None };
        Ok(match call {
            MasterCall::Register(_) => Ok(MasterReply::Registered(CLUSTER)),
            MasterCall::Heartbeat(h) if h.addresses == 1 => {
                Ok(MasterReply::Addresses(self.addresses.lock().clone(), 5))
            }
            MasterCall::Heartbeat(_) => Ok(MasterReply::Ok),
            MasterCall::GetMap(_) => Ok(MasterReply::Map(self.map.lock().clone())),
            MasterCall::AttachSession(session, partition, token) => {
                // Long enough that all requests that want the same attach arrive meanwhile.
                tokio::time::sleep_until(Instant::now() + Duration::from_millis(20)).await;
                self.attaches.lock().push((*session, *partition));
                match *self.attach_error.lock() {
                    Some(e) => Err(refuse(e)),
                    None => Ok(MasterReply::Attached(*token)),
                }
            }
            MasterCall::ReportBlockers(report) => {
                *self.blockers.lock() = report.clone();
                Ok(MasterReply::Ok)
            }
            MasterCall::PermitDeletion(_) => Ok(MasterReply::Permit(Default::default())),
            MasterCall::StoreAccess(_) => Ok(MasterReply::StoreAccess(store(), StoreCredentials::default())),
            MasterCall::ListSessions(_) => Ok(MasterReply::Sessions(self.sessions.lock().clone())),
            MasterCall::ListMasters => {
                let id = access_words(&envelope.credential).map(|token| token.id);
                if id == Some(LISTED_TOKEN) && !self.revoked.load(Ordering::Relaxed) {
                    Ok(MasterReply::Masters(vec![]))
                } else {
                    Err(refuse(FsError::Unauthenticated))
                }
            }
            _ => Err(refuse(FsError::NotSupported)),
        })
    }
    async fn reaches(&self, addr: &str) -> bool {
        !self.is_cut(addr) && (!self.masterless.load(Ordering::Relaxed) || !addr.starts_with("master"))
    }
    async fn events(&self, addr: &str, envelope: Envelope) -> Result<EventStream, CallError> {
        let (node, refused) = (self.node(addr)?, |r: Refusal| CallError::lost(r.error.text()));
        if !envelope.relay.is_empty() {
            return node.pass_stream(envelope).await.map_err(refused);
        }
        let opened = node.open_stream(&envelope).map_err(refused)?;
        let (replies, (send, mut said)) = (opened.replies(), mpsc::channel::<ClientEvent>(16));
        tokio::spawn(async move {
            while let Some(event) = said.recv().await {
                replies.take(event.body);
            }
        });
        let receive = stream::unfold(opened, |mut opened| async move {
            let event = opened.events.recv().await?;
            Some((Ok(event), opened))
        });
        Ok(EventStream { send, receive: receive.boxed() })
    }
    async fn watch_map(&self, _: &str, _: Envelope, _: VolumeId) -> Result<MapStream, CallError> {
        Err(CallError::unsent("not here"))
    }
}

pub fn store() -> StoreRecord {
    StoreRecord {
        id: StoreId(1),
        name: "mem".into(),
        kind: StoreKind::Memory,
        endpoint: format!("metanode-it-{:?}", std::thread::current().id()),
        region: String::new(),
        bucket: String::new(),
        prefix: "t".into(),
        path_style: true,
        credential: String::new(),
        probe: Vec::new(),
    }
}

pub struct World {
    pub net: Arc<Net>,
    pub raft_net: MemNet,
    pub disks: Vec<SimDisk>,
    pub token: Option<ClusterToken>,
    pub rng: Arc<SimRng>,
    /// Memory limit of nodes that start, in bytes; 0 = none.
    pub memory: AtomicU64,
    /// Bugs of nodes that start.
    pub injected: Mutex<Injected>,
    /// Data directory of the node that starts next; None = all in memory.
    pub data: Mutex<Option<PathBuf>>,
    /// The cluster tokens that each node takes.
    pub tokens: Mutex<BTreeMap<usize, ClusterTokens>>,
    handlers: Mutex<BTreeMap<NodeId, Arc<dyn PeerHandler>>>,
    pub clock: Arc<SimClock>,
}

pub fn addr(node: usize) -> String {
    format!("node{node}:1")
}

pub fn node_id(node: usize) -> NodeId {
    NodeId(100 + node as u128)
}

impl World {
    /// `nodes` metanodes, `partitions` groups with a replica on each of them.
    pub async fn new(nodes: usize, partitions: u64) -> World {
        World::with_token(nodes, partitions, None).await
    }

    /// Two metanodes with one partition each.
    pub async fn apart() -> World {
        World::build(2, 2, None, true).await
    }

    /// The same in a cluster with a token.
    pub async fn apart_with_token(token: ClusterToken) -> World {
        World::build(2, 2, Some(token), true).await
    }

    /// As [`World::apart`] with a third node, which has none.
    pub async fn apart_beside_a_third() -> World {
        World::build(3, 2, None, true).await
    }

    /// Three metanodes with one partition each.
    pub async fn three_apart() -> World {
        World::build(3, 3, None, true).await
    }

    pub async fn with_token(nodes: usize, partitions: u64, token: Option<ClusterToken>) -> World {
        World::build(nodes, partitions, token, false).await
    }

    async fn build(nodes: usize, partitions: u64, token: Option<ClusterToken>, apart: bool) -> World {
        let seed = 0x5eed;
        let world = World {
            net: Arc::default(),
            raft_net: MemNet::new(seed, MemNetSettings::default()),
            disks: (0..nodes).map(|_| SimDisk::new(Duration::from_millis(1))).collect(),
            token,
            rng: SimRng::new(seed),
            memory: AtomicU64::new(0),
            injected: Mutex::new(Injected { newer: 1, ..Injected::default() }),
            data: Mutex::default(),
            tokens: Mutex::default(),
            handlers: Mutex::default(),
            clock: Arc::new(SimClock(Instant::now(), AtomicU64::new(0))),
        };
        for node in 0..nodes {
            world.start(node).await;
        }
        let members = |p: u64| -> Vec<Member> {
            (0..nodes)
                .filter(|n| !apart || *n as u64 + 1 == p)
                .map(|n| Member { replica: ReplicaId(p * 10 + n as u64 + 1), node: node_id(n), addr: addr(n) })
                .collect()
        };
        let info = |p: u64| PartitionInfo {
            id: PartitionId(p),
            volume: VOLUME,
            ranges: vec![KeyRange::inos((p - 1) * SPAN, p * SPAN)],
            members: members(p),
            leader: None,
        };
        *world.net.map.lock() =
            VolumeMap { volume: VOLUME, generation: 3, partitions: (1..=partitions).map(info).collect() };
        for p in 1..=partitions {
            for m in members(p) {
                let spec = ReplicaSpec {
                    partition: PartitionId(p),
                    replica: m.replica,
                    volume: VOLUME,
                    members: members(p),
                    ranges: info(p).ranges,
                    hash_key: [9; 16],
                    store: store(),
                    credentials: StoreCredentials::default(),
                };
                let n = (m.node.0 - node_id(0).0) as usize;
                world.command(n, NodeCall::CreateReplica(spec)).await.unwrap();
            }
        }
        for p in 1..=partitions {
            world.leader(PartitionId(p)).await;
        }
        world
    }

    pub fn transport(&self) -> Arc<dyn Transport> {
        Arc::new(Strict(self.net.clone()))
    }

    pub async fn start(&self, node: usize) {
        let settings = MetanodeSettings {
            masters: vec!["master:1".into()],
            object_grace_ms: 2_000,
            background_ms: 50,
            blob_segment_bytes: 64 << 10,
            memory: self.memory.load(Ordering::Relaxed),
            log_segment_bytes: 1 << 20,
            injected: (*self.injected.lock()).into(),
            ..MetanodeSettings::new("")
        };
        let masters = fusefs_meta_client::MetaSettings::new(settings.masters.clone(), Bytes::new());
        let tokens = ClusterTokens::from(self.token.clone());
        self.tokens.lock().insert(node, tokens.clone());
        let components = MetanodeComponents {
            transition: Default::default(),
            raft: fusefs_raft_host::HostComponents {
                disk: Arc::new(self.disks[node].clone()),
                net: self.raft_net.endpoint(node_id(node)),
                clock: self.clock.clone(),
                rng: self.rng.clone(),
            },
            timers: Timers::default(),
            transport: self.transport(),
            masters: MasterClient::new(masters, self.transport(), self.rng.clone()),
            blob_dir: self.data.lock().as_ref().map(|dir| dir.join("blobs")),
            store: None,
            tokens,
        };
        let identity = NodeIdentity { cluster: CLUSTER, node: node_id(node) };
        let started = Metanode::open(settings, identity, components).await.unwrap();
        let handler: Arc<dyn PeerHandler> = started.host().clone();
        self.raft_net.register(node_id(node), &handler);
        self.handlers.lock().insert(node_id(node), handler);
        self.net.nodes.lock().insert(addr(node), started);
    }

    pub async fn stop(&self, node: usize) {
        let running = self.net.nodes.lock().remove(&addr(node)).unwrap();
        self.raft_net.unregister(node_id(node));
        running.shutdown().await;
        self.handlers.lock().remove(&node_id(node));
    }

    pub fn node(&self, node: usize) -> Arc<Metanode> {
        self.net.nodes.lock()[&addr(node)].clone()
    }

    pub fn envelope(&self) -> Envelope {
        Envelope {
            cluster: CLUSTER,
            volume: VOLUME,
            credential: self.token.as_ref().map(ClusterToken::credential).unwrap_or_default(),
            deadline_ms: 5_000,
            ..Envelope::default()
        }
    }

    pub async fn command(&self, node: usize, call: NodeCall) -> Result<NodeReply, Refusal> {
        self.node(node).call(self.envelope(), call).await
    }

    /// Node that leads a partition and is ready.
    pub async fn leader(&self, partition: PartitionId) -> usize {
        for _ in 0..2_000 {
            let nodes: Vec<(String, Arc<Metanode>)> =
                self.net.nodes.lock().iter().map(|(a, n)| (a.clone(), n.clone())).collect();
            for (address, node) in nodes {
                let is_at_floor = |m: &fusefs_metanode::PartitionMachine| {
                    m.partition().is_ok_and(|p| p.level() >= fusefs_types::ops::FLOOR_LEVEL)
                };
                let ready = node.host().group(partition).is_some_and(|g| g.status().ready && g.read(is_at_floor));
                if ready {
                    return address.trim_start_matches("node").trim_end_matches(":1").parse().unwrap();
                }
            }
            tokio::time::sleep_until(Instant::now() + Duration::from_millis(5)).await;
        }
        panic!("partition {partition} has no leader");
    }

    /// Problems found by the partitions' own checks, and by the one across them.
    pub async fn fsck(&self) -> Vec<String> {
        let ids: Vec<PartitionId> = self.net.map.lock().partitions.iter().map(|p| p.id).collect();
        let mut all = Vec::new();
        for id in ids {
            let leader = self.leader(id).await;
            match self.command(leader, NodeCall::Fsck(id)).await.unwrap() {
                NodeReply::Problems(problems, _) => all.extend(problems),
                other => panic!("{other:?}"),
            }
        }
        match self.compare().await {
            Ok(report) => all.extend(report.found.iter().map(ToString::to_string)),
            Err(e) => all.push(e.to_string()),
        }
        all
    }

    /// Compares the partitions, as `fusefs fsck` does.
    pub async fn compare(&self) -> FsResult<CheckReport> {
        let mut check = VolumeCheck::default();
        loop {
            match check.step() {
                CheckStep::Map => {
                    let map = self.net.map.lock().clone();
                    check.take_map(&map);
                }
                CheckStep::Pause => tokio::time::sleep_until(Instant::now() + Duration::from_millis(20)).await,
                CheckStep::Ask(partition, query) => {
                    let leader = self.leader(partition).await;
                    match self.command(leader, NodeCall::Check(partition, query)).await.unwrap() {
                        NodeReply::Checked(reply) => check.take(reply)?,
                        other => panic!("{other:?}"),
                    }
                }
                CheckStep::Done => return Ok(check.report()),
            }
        }
    }
}

/// A client that finds the leader by itself.
pub struct Client<'a> {
    pub world: &'a World,
    pub session: SessionId,
    pub token: Token,
    /// Every request acknowledges the replies to all earlier ones.
    pub acknowledges: bool,
    next: AtomicU64,
    /// Number of the last open or close.
    order: AtomicU64,
}

impl<'a> Client<'a> {
    pub fn new(world: &'a World, session: u128) -> Client<'a> {
        let token = Token { attach: 0, incarnation: Incarnation(1) };
        let (next, order) = (AtomicU64::new(1), AtomicU64::new(1));
        Client { world, session: SessionId(session), token, acknowledges: false, next, order }
    }

    pub fn op(&self) -> OpId {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        OpId { mount: MountId(self.session.0), origin: Origin::Fuse, number, step: 0 }
    }

    pub fn envelope(&self, op: Option<OpId>) -> Envelope {
        let credential =
            self.world.token.as_ref().map(|t| Bytes::copy_from_slice(&t.session_secret(self.session, VOLUME)));
        let write_behind = op.filter(|op| self.acknowledges && op.number > 1);
        let acks =
            write_behind.map(|op| AckRange { mount: op.mount, origin: op.origin, first: 1, last: op.number - 1 });
        Envelope {
            session: self.session,
            token: self.token,
            op,
            acks: acks.into_iter().collect(),
            hlc: Hlc(0),
            credential: credential.unwrap_or_default(),
            order: self.order.fetch_add(1, Ordering::Relaxed),
            ..self.world.envelope()
        }
    }

    fn owner(&self, key: fusefs_types::RangeKey) -> PartitionId {
        let map = self.world.net.map.lock();
        map.partitions.iter().find(|p| p.ranges[0].contains(key)).unwrap().id
    }

    async fn route(&self, key: fusefs_types::RangeKey) -> usize {
        self.world.leader(self.owner(key)).await
    }

    pub async fn try_write(&self, op: OpId, write: Write) -> Result<WriteReply, Refusal> {
        let node = self.route(write.route()).await;
        let reply = self.world.transport().write(&addr(node), self.envelope(Some(op)), &write).await;
        reply.map_err(|e| e.error)?.result
    }

    pub async fn write_as(&self, op: OpId, write: Write) -> FsResult<WriteReply> {
        for _ in 0..200 {
            match self.try_write(op, write.clone()).await {
                Err(r) if r.error.is_retryable() => {
                    tokio::time::sleep_until(Instant::now() + Duration::from_millis(20)).await;
                }
                other => return other.map_err(|r| r.error),
            }
        }
        panic!("no answer to {write:?}");
    }

    pub async fn write(&self, write: Write) -> FsResult<WriteReply> {
        self.write_as(self.op(), write).await
    }

    pub async fn read(&self, read: Read) -> FsResult<ReadReply> {
        for _ in 0..200 {
            let (key, named) = match &read {
                Read::Close { inos, .. } => (inos[0].into(), true),
                _ => (read.route(), false),
            };
            let partition = if named { self.owner(key) } else { PartitionId(0) };
            let node = self.route(key).await;
            let reply = self.world.transport().read(&addr(node), self.envelope(None), partition, &read).await;
            match reply.map_err(|e| e.error.into()).and_then(|r| r.result) {
                Err(r) if r.error.is_retryable() => {
                    tokio::time::sleep_until(Instant::now() + Duration::from_millis(20)).await;
                }
                other => return other.map_err(|r| r.error),
            }
        }
        panic!("no answer to {read:?}");
    }

    pub async fn create(&self, parent: Ino, name: &str, node: NewNode) -> FsResult<Attr> {
        let is_file = node == NewNode::File;
        let attr = match self.write(create(parent, name, node)).await? {
            WriteReply::Created { attr, .. } => attr,
            other => panic!("{other:?}"),
        };
        if is_file {
            // A file is born open.
            self.close(attr.ino).await;
        }
        Ok(attr)
    }

    /// Tells the leader of a file's last close.
    pub async fn close(&self, ino: Ino) {
        let read = Read::Close { inos: vec![ino], order: self.order.fetch_add(1, Ordering::Relaxed) };
        self.read(read).await.unwrap();
    }

    pub async fn lookup(&self, parent: Ino, text: &str) -> FsResult<Option<Ino>> {
        match self.read(Read::Lookup { parent, name: name(text), lease: false }).await? {
            ReadReply::Entry { entry, .. } => Ok(entry.map(|(ino, _)| ino)),
            other => panic!("{other:?}"),
        }
    }

    pub async fn getattr(&self, ino: Ino) -> FsResult<Attr> {
        match self.read(Read::GetAttr { ino }).await? {
            ReadReply::Attr(attr) => Ok(attr),
            other => panic!("{other:?}"),
        }
    }

    /// A directory below the root that lives in the wanted partition.
    pub async fn directory_in(&self, partition: u64, prefix: &str) -> Ino {
        for i in 0..200 {
            let attr = self.create(Ino::ROOT, &format!("{prefix}{i}"), NewNode::Directory).await.unwrap();
            if attr.ino.0 / SPAN + 1 == partition {
                return attr.ino;
            }
        }
        panic!("no directory spilled to partition {partition}");
    }
}

pub fn name(text: &str) -> Name {
    Name::new(Bytes::copy_from_slice(text.as_bytes())).unwrap()
}

pub fn create(parent: Ino, text: &str, node: NewNode) -> Write {
    Write::Create(Create { parent, name: name(text), node, mode: 0o755, masked: 0, uid: 1, gid: 2, exclusive: true })
}

/// Waits until `f` holds; simulated time makes it cheap.
pub async fn eventually<F: Future<Output = bool>>(what: &str, f: impl Fn() -> F) {
    for _ in 0..400 {
        if f().await {
            return;
        }
        tokio::time::sleep_until(Instant::now() + Duration::from_millis(25)).await;
    }
    panic!("never: {what}");
}
