//! Metanodes in memory, and a core around them.

use crate::group::{FakeGroup, FakeRaft};
use async_trait::async_trait;
use fusefs_cluster_state::ClusterState;
use fusefs_master::{
    Core, MasterSettings, Outside, Unreachable,
    replication::log::{Log, Solo, view},
};
use fusefs_types::{
    Clock, FsError, NodeId, ObjectId, PartitionId, ReplicaId, Rng, SessionId,
    auth::ClusterToken,
    cluster::*,
    ops::{Envelope, PartitionUsage, Refusal},
    txn::Internal,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::time::Instant;

/// Follows tokio's (paused) time.
pub struct TestClock(Instant);

impl TestClock {
    pub fn new() -> Arc<TestClock> {
        Arc::new(TestClock(Instant::now()))
    }
}

impl Clock for TestClock {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000 + self.boot_ns()
    }
    fn boot_ns(&self) -> u64 {
        5_000_000_000 + self.0.elapsed().as_nanos() as u64
    }
}

/// splitmix64.
pub struct TestRng(AtomicU64);

impl TestRng {
    pub fn new(seed: u64) -> Arc<TestRng> {
        Arc::new(TestRng(AtomicU64::new(seed)))
    }
}

impl Rng for TestRng {
    fn next_u64(&self) -> u64 {
        let mut z = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// One fake metanode.
#[derive(Default)]
pub struct FakeNode {
    pub id: u128,
    pub down: bool,
    /// Only the other metanodes reach it.
    pub cut: bool,
    /// Its replicas know of so many later terms.
    pub later_terms: u64,
    /// Log entries that its replicas lack.
    pub behind: u64,
    /// Its replicas have another state than the others.
    pub differs: bool,
    /// Files without a name in each partition, and milliseconds that the oldest has waited.
    pub orphans: (u64, u64),
    pub replicas: BTreeMap<ReplicaId, ReplicaSpec>,
    pub faults: Vec<Fault>,
    /// It refuses replicas that join.
    pub full: bool,
    pub zone: String,
}

/// Something that happens instead of a reply.
type Event = Arc<dyn Fn() + Send + Sync>;

/// All fake metanodes.
#[derive(Default)]
pub struct Fake {
    pub nodes: BTreeMap<String, FakeNode>,
    pub groups: BTreeMap<PartitionId, FakeGroup>,
    pub raft: FakeRaft,
    /// Replicas from which their group's leader receives nothing, although their metanodes are alive.
    pub unheard: BTreeSet<ReplicaId>,
    /// Commands to change members, as they were sent.
    pub sent: Vec<(String, NodeCall)>,
    /// Such commands stay in flight forever, except for those to make a replica.
    pub holds_orders: bool,
    /// What happens when so many more of these commands have been sent or executed. The reply is lost then.
    pub event: Option<(u32, Event)>,
    /// Level that each other master knows, by address.
    pub masters: BTreeMap<String, u32>,
    /// The replies of masters that are to join, by address.
    pub joining: BTreeMap<String, MasterMember>,
    pub objects: BTreeMap<PartitionId, BTreeSet<ObjectId>>,
    pub ended: Vec<(PartitionId, SessionId)>,
    pub fenced: Vec<(PartitionId, SessionId, fusefs_types::Token)>,
    pub destroyed: Vec<ReplicaId>,
    /// Replicas that were started anew.
    pub restarted: usize,
    pub granted: Vec<(PartitionId, fusefs_types::KeyRange)>,
    /// Commands about the root: partition, owner. The first `refuse_roots` are refused.
    pub roots: Vec<(PartitionId, fusefs_types::RootDir)>,
    pub refuse_roots: usize,
    /// Commands about the trash fail.
    pub refuses_trash: bool,
    /// No partition has a leader.
    pub leaderless: bool,
    pub inos_left: u64,
    pub credentials: Vec<bytes::Bytes>,
    /// The only cluster token that metanodes take and show; None = they take each, and show that of the rig.
    pub token: Option<ClusterToken>,
    /// Feature levels that partitions were raised to. The others have the first one.
    pub levels: BTreeMap<PartitionId, u32>,
    /// For how many milliseconds partitions keep what is removed, and how many bytes of it they were left last.
    pub trash: BTreeMap<PartitionId, (u64, u64)>,
    /// Bytes of each partition, and those of them in the trash.
    pub bytes: (u64, u64),
    /// Memory that each replica of a partition takes.
    pub memory: BTreeMap<PartitionId, u64>,
    /// Memory that each metanode uses at least.
    pub least_memory: u64,
}

#[derive(Default)]
pub struct FakeNodes(pub Mutex<Fake>);

impl Fake {
    fn is_up(&self, replica: ReplicaId) -> bool {
        self.nodes.values().any(|n| !n.down && n.replicas.contains_key(&replica))
    }

    fn leader(&self, p: PartitionId) -> Option<ReplicaId> {
        self.groups.get(&p)?.led_by(&|r| self.is_up(r))
    }

    fn leads(&self, addr: &str, p: PartitionId) -> Option<bool> {
        let spec = self.nodes[addr].replicas.values().find(|r| r.partition == p)?;
        Some(self.leader(p) == Some(spec.replica))
    }

    /// A heartbeat later: copies get on.
    fn beat(&mut self) {
        let copying: Vec<_> = self.groups.iter().flat_map(|(p, g)| g.learners.keys().map(|r| (*p, *r))).collect();
        for (p, r) in copying {
            if self.is_up(r) && self.leader(p).is_some() {
                let left = self.groups.get_mut(&p).unwrap().learners.get_mut(&r).unwrap();
                *left = left.saturating_sub(1);
            }
        }
    }

    fn join(&mut self, addr: &str, spec: ReplicaSpec) -> Result<NodeReply, Refusal> {
        let node = self.nodes.get_mut(addr).unwrap();
        let own = spec.members.last().unwrap();
        assert_eq!(own.replica, spec.replica, "the new one is the last of the members");
        let other = node.replicas.values().any(|r| r.partition == spec.partition && r.replica != spec.replica);
        if own.node.0 != node.id || other || self.destroyed.contains(&spec.replica) {
            return Err(FsError::Exists.into());
        }
        if node.full {
            return Err(FsError::NoSpace.into());
        }
        node.replicas.insert(spec.replica, spec);
        Ok(NodeReply::Ok)
    }

    fn change(&mut self, p: PartitionId, at: MembersAt, change: MemberChange) -> Result<NodeReply, Refusal> {
        let mut group = self.groups[&p].clone();
        group.change(at, change, self.raft, &|r| self.is_up(r))?;
        self.groups.insert(p, group);
        Ok(NodeReply::Ok)
    }

    fn transfer_leader(&mut self, p: PartitionId, to: ReplicaId) -> Result<NodeReply, Refusal> {
        let old = self.leader(p);
        let voters: Vec<ReplicaId> = self.groups[&p].voters.iter().flatten().copied().collect();
        let fit = |r: &ReplicaId| Some(*r) != old && self.is_up(*r) && (to.0 == 0 || *r == to);
        let next = voters.into_iter().find(fit).ok_or(FsError::Unavailable)?;
        self.groups.get_mut(&p).unwrap().leader = next;
        Ok(NodeReply::Ok)
    }

    fn recover(
        &mut self,
        addr: &str,
        p: PartitionId,
        (old, new): (ReplicaId, ReplicaId),
        end: LogEnd,
    ) -> Result<NodeReply, Refusal> {
        let goes_on = self.leader(p).is_some_and(|leader| leader != new);
        let node = self.nodes.get_mut(addr).unwrap();
        if node.replicas.contains_key(&new) {
            return Ok(NodeReply::Ok);
        }
        if goes_on || end.index != 100 - node.behind || self.destroyed.contains(&new) {
            return Err(FsError::Conflict.into());
        }
        let spec = node.replicas.remove(&old).ok_or(FsError::Conflict)?;
        node.replicas.insert(new, ReplicaSpec { replica: new, ..spec });
        self.groups.insert(p, FakeGroup { voters: vec![vec![new]], ..FakeGroup::default() });
        Ok(NodeReply::Ok)
    }

    /// Executes a command, also one that comes late.
    pub fn serve(&mut self, addr: &str, call: NodeCall) -> Result<NodeReply, Refusal> {
        let group = match &call {
            NodeCall::Command(p, _)
            | NodeCall::ListObjects(p, ..)
            | NodeCall::Members(p)
            | NodeCall::ChangeMembers(p, ..)
            | NodeCall::TransferLeader(p, _) => Some(*p),
            _ => None,
        };
        match group.map(|p| self.leads(addr, p)) {
            Some(None) => return Err(FsError::NotFound.into()),
            Some(Some(false)) => return Err(FsError::NotLeader.into()),
            Some(Some(true)) | None => {}
        }
        match call {
            NodeCall::CreateReplica(spec) => {
                self.groups.entry(spec.partition).or_insert_with(|| FakeGroup::founded_by(&spec.members));
                self.nodes.get_mut(addr).unwrap().replicas.insert(spec.replica, spec);
            }
            NodeCall::JoinReplica(spec) => return self.join(addr, spec),
            NodeCall::Members(p) => {
                let leader = self.leader(p).unwrap();
                let heard = |r| self.is_up(r) && !self.unheard.contains(&r);
                return Ok(NodeReply::Members(self.groups[&p].members(leader, &heard)));
            }
            NodeCall::ChangeMembers(p, at, change) => return self.change(p, at, change),
            NodeCall::TransferLeader(p, to) => return self.transfer_leader(p, to),
            NodeCall::RecoverReplica(p, old, new, end) => return self.recover(addr, p, (old, new), end),
            NodeCall::RestartReplica(..) => self.restarted += 1,
            NodeCall::DestroyReplica(_, r, node) => {
                if self.nodes[addr].id != node.0 {
                    return Err(FsError::NotFound.into());
                }
                self.destroyed.push(r);
                self.nodes.get_mut(addr).unwrap().replicas.remove(&r);
            }
            NodeCall::Digest(p) => {
                let node = &self.nodes[addr];
                return Ok(NodeReply::Digest(100 + node.behind, p.0 + if node.differs { node.id as u64 } else { 0 }));
            }
            NodeCall::Command(p, Internal::EndSession { session, .. }) => self.ended.push((p, session)),
            NodeCall::Command(p, Internal::Fence { session, token }) => self.fenced.push((p, session, token)),
            NodeCall::Command(p, Internal::GrantRange { range, .. }) => self.granted.push((p, range)),
            NodeCall::Command(p, Internal::GiveRoot(root)) => {
                self.roots.push((p, root));
                if self.roots.len() <= self.refuse_roots {
                    return Err(FsError::Unavailable.into());
                }
            }
            NodeCall::Command(p, Internal::SetLevel { level }) => _ = self.levels.insert(p, level),
            NodeCall::Command(_, Internal::SetTrash { .. }) if self.refuses_trash => {
                return Err(FsError::Overloaded.into());
            }
            NodeCall::Command(p, Internal::SetTrash { keep_ms, .. }) => _ = self.trash.insert(p, (keep_ms, u64::MAX)),
            NodeCall::Command(p, Internal::ShrinkTrash { bytes, .. }) => self.trash.entry(p).or_default().1 = bytes,
            NodeCall::ListObjects(p, after, limit) => {
                let all = self.objects.entry(p).or_default().iter().copied();
                let page = all.filter(|o| after.is_none_or(|a| *o > a)).take(limit as usize).collect();
                return Ok(NodeReply::Objects(page));
            }
            other => panic!("unexpected {other:?}"),
        }
        Ok(NodeReply::Ok)
    }
}

impl FakeNodes {
    /// Whether an event happens now, in place of what would have followed.
    fn happens(&self) -> bool {
        let mut fake = self.0.lock();
        let Some((left, event)) = &mut fake.event else { return false };
        *left -= 1;
        if *left > 0 {
            return false;
        }
        let event = event.clone();
        fake.event = None;
        drop(fake);
        event();
        true
    }

    fn deliver(
        &self,
        addr: &str,
        envelope: Envelope,
        call: NodeCall,
    ) -> Result<Result<NodeReply, Refusal>, Unreachable> {
        let mut fake = self.0.lock();
        if fake.token.as_ref().is_some_and(|token| !token.matches(&envelope.credential)) {
            return Ok(Err(FsError::Unauthenticated.into()));
        }
        fake.credentials.push(envelope.credential);
        let up = |addr: &str| fake.nodes.get(addr).is_some_and(|n| !n.down);
        let to = if envelope.relay.is_empty() { addr } else { envelope.relay.as_str() };
        if up(addr) && !fake.nodes[addr].cut && up(to) {
            Ok(fake.serve(to, call))
        } else {
            Err(Unreachable(format!("{addr}: refused")))
        }
    }
}

#[async_trait]
impl Outside for FakeNodes {
    async fn node(
        &self,
        addr: &str,
        envelope: Envelope,
        call: NodeCall,
    ) -> Result<Result<NodeReply, Refusal>, Unreachable> {
        let changes = matches!(call, NodeCall::ChangeMembers(..));
        if !changes && !matches!(call, NodeCall::JoinReplica(_) | NodeCall::TransferLeader(..)) {
            return self.deliver(addr, envelope, call);
        }
        let lost = || Err(Unreachable(format!("{addr}: the answer is lost")));
        let held = {
            let mut fake = self.0.lock();
            fake.sent.push((addr.to_owned(), call.clone()));
            fake.holds_orders && changes
        };
        if held || self.happens() {
            return lost();
        }
        let reply = self.deliver(addr, envelope, call);
        if self.happens() { lost() } else { reply }
    }
    async fn reaches(&self, addr: &str) -> bool {
        self.0.lock().nodes.get(addr).is_some_and(|n| !n.down && !n.cut)
    }
    async fn master(
        &self,
        addr: &str,
        _: Envelope,
        call: MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, Unreachable> {
        let fake = self.0.lock();
        match (fake.masters.get(addr), call) {
            (Some(level), MasterCall::OwnFaults) => Ok(Ok(MasterReply::Faults(Vec::new(), *level))),
            (_, MasterCall::JoinMasters(_)) if fake.joining.contains_key(addr) => {
                Ok(Ok(MasterReply::Masters(vec![fake.joining[addr].clone()])))
            }
            _ => Err(Unreachable(format!("{addr}: no such master"))),
        }
    }
}

/// A core, its log, and metanodes that send a heartbeat every 500 ms.
pub struct Rig {
    pub core: Arc<Core>,
    pub log: Arc<Solo>,
    pub nodes: Arc<FakeNodes>,
    pub token: Option<ClusterToken>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

impl Drop for Rig {
    fn drop(&mut self) {
        self.tasks.iter().for_each(|t| t.abort());
    }
}

pub fn quick_settings() -> MasterSettings {
    MasterSettings {
        sweep_grace_ms: 2_000,
        second_sweep_ms: 6_000,
        session_ttl_ms: 60_000,
        backup_ms: 0, // these metanodes have no state to save
        ..MasterSettings::new("/nowhere")
    }
}

impl Rig {
    /// `hosts[i]` is the host of metanode i.
    pub async fn start(hosts: &[&str], settings: MasterSettings, token: Option<ClusterToken>) -> Rig {
        let log = Solo::new(settings.address());
        Rig::start_on(log.clone(), log, hosts, settings, token).await
    }

    /// The same with another view of the log.
    pub async fn start_on(
        log: Arc<Solo>,
        seen: Arc<dyn Log>,
        hosts: &[&str],
        settings: MasterSettings,
        token: Option<ClusterToken>,
    ) -> Rig {
        let nodes = Arc::new(FakeNodes::default());
        nodes.0.lock().inos_left = 1 << 40;
        let tokens = token.clone().into();
        let core = Core::new(settings, tokens, seen, nodes.clone(), TestClock::new(), TestRng::new(42));
        let mut rig = Rig { core, log, nodes, token, tasks: Vec::new() };
        for (host, id) in hosts.iter().zip(1u128..) {
            rig.add_node(host, id).await;
        }
        rig.tasks.push(tokio::spawn(rig.core.clone().reconcile()));
        let (core, nodes, token) = (rig.core.clone(), rig.nodes.clone(), rig.token.clone());
        rig.tasks.push(tokio::spawn(async move {
            let mut tick = tokio::time::interval(std::time::Duration::from_millis(500));
            tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay); // a test may skip a day
            loop {
                tick.tick().await;
                nodes.0.lock().beat();
                let token = nodes.0.lock().token.clone().or_else(|| token.clone());
                for h in heartbeats(&nodes) {
                    let _ = core.call(envelope(token.as_ref()), MasterCall::Heartbeat(h), 0).await;
                }
            }
        }));
        rig
    }

    /// A new metanode; returns its address.
    pub async fn add_node(&self, host: &str, id: u128) -> String {
        let addr = format!("{host}:{}", 7400 + id);
        self.nodes.0.lock().nodes.insert(addr.clone(), FakeNode { id, ..FakeNode::default() });
        let record = NodeRecord {
            id: NodeId(id),
            addr: addr.clone(),
            host: String::new(),
            capacity: 0,
            memory: 1 << 30,
            feature_level: fusefs_types::ops::FLOOR_LEVEL,
        };
        self.ok(MasterCall::Register(record)).await;
        addr
    }

    pub async fn call(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        self.core.call(envelope(self.token.as_ref()), call, 0).await
    }

    pub async fn ok(&self, call: MasterCall) -> MasterReply {
        let text = format!("{call:?}");
        self.call(call).await.unwrap_or_else(|e| panic!("{text}: {e:?}"))
    }

    pub async fn refused(&self, call: MasterCall) -> MasterRefusal {
        let text = format!("{call:?}");
        match self.call(call).await {
            Err(e) => e,
            Ok(reply) => panic!("{text}: {reply:?}"),
        }
    }

    pub fn view<R>(&self, f: impl FnOnce(&ClusterState) -> R) -> R {
        view(self.log.as_ref() as &dyn Log, f)
    }

    pub async fn store(&self, name: &str) -> StoreRecord {
        match self.ok(MasterCall::AddStore(memory_store(name))).await {
            MasterReply::Store(s) => s,
            other => panic!("{other:?}"),
        }
    }

    pub async fn volume(&self, name: &str) -> VolumeRecord {
        match self.ok(MasterCall::CreateVolume(spec(name))).await {
            MasterReply::Volume(v) => v,
            other => panic!("{other:?}"),
        }
    }

    pub async fn session(&self, volume: &str, mount: u128) -> SessionGrant {
        match self.ok(MasterCall::OpenSession(session_request(volume, mount))).await {
            MasterReply::Session(g) => *g,
            other => panic!("{other:?}"),
        }
    }

    /// Waits (paused time) until the condition holds.
    pub async fn until(&self, what: &str, mut f: impl FnMut(&Rig) -> bool) {
        let end = Instant::now() + std::time::Duration::from_secs(600);
        while !f(self) {
            assert!(Instant::now() < end, "still waiting for: {what}");
            tokio::time::sleep_until(Instant::now() + std::time::Duration::from_millis(50)).await;
        }
    }
}

pub fn heartbeats(nodes: &FakeNodes) -> Vec<Heartbeat> {
    let fake = nodes.0.lock();
    let up = fake.nodes.iter().filter(|(_, n)| !n.down);
    // Heartbeats that the copy to a replica still takes.
    let missing = |r: &ReplicaSpec| fake.groups.get(&r.partition)?.learners.get(&r.replica).copied();
    let mib = |beats: u32| u64::from(beats) << 20;
    up.map(|(addr, n)| Heartbeat {
        node: NodeId(n.id),
        memory_used: n
            .replicas
            .values()
            .filter_map(|r| fake.memory.get(&r.partition))
            .sum::<u64>()
            .max(fake.least_memory),
        disk_used: 0,
        disk: None,
        addresses: 0,
        sessions: vec![],
        orders: 3,
        zone: n.zone.clone(),
        suspended: 0,
        takes_plain_text: None,
        replicas: n
            .replicas
            .values()
            .map(|r| ReplicaReport {
                partition: r.partition,
                replica: r.replica,
                leader: !fake.leaderless && fake.leads(addr, r.partition) == Some(true),
                term: 1 + n.later_terms,
                applied: if missing(r).is_some_and(|beats| beats > 0) { 0 } else { 100 - n.behind },
                usage: PartitionUsage {
                    inodes: 1,
                    orphans: n.orphans.0,
                    bytes: fake.bytes.0,
                    trash_bytes: fake.bytes.1,
                    ..PartitionUsage::default()
                },
                inos_left: fake.inos_left,
                failed: String::new(),
                orphan_ms: n.orphans.1,
                delegations: Default::default(),
                bytes: 1 << 20,
                received: missing(r).map_or(0, |beats| mib(fake.raft.copy_beats.saturating_sub(beats))),
                expected: missing(r).map_or(0, |_| mib(fake.raft.copy_beats)),
                level: fake.levels.get(&r.partition).copied().unwrap_or(fusefs_types::ops::FLOOR_LEVEL),
                log: LogEnd { term: 1, index: 100 - n.behind },
                content: 0,
                dead_bytes: 0,
                memory: fake.memory.get(&r.partition).copied().unwrap_or(0),
            })
            .collect(),
        faults: n.faults.clone(),
    })
    .collect()
}

pub fn envelope(token: Option<&ClusterToken>) -> Envelope {
    let credential = token.map(ClusterToken::credential).unwrap_or_default();
    Envelope { credential, feature_level: fusefs_types::ops::FEATURE_LEVEL, ..Envelope::default() }
}

pub fn memory_store(name: &str) -> StoreRecord {
    StoreRecord {
        id: fusefs_types::StoreId(0),
        name: name.into(),
        kind: StoreKind::Memory,
        endpoint: format!("{name}-{:?}", std::thread::current().id()),
        region: String::new(),
        bucket: String::new(),
        prefix: "pre".into(),
        path_style: false,
        credential: String::new(),
        probe: Vec::new(),
    }
}

pub fn spec(name: &str) -> VolumeSpec {
    VolumeSpec {
        name: name.into(),
        store: String::new(),
        capacity: 0,
        inodes: 0,
        partitions: 0,
        replicas: 0,
        labels: Vec::new(),
    }
}

pub fn session_request(volume: &str, mount: u128) -> SessionRequest {
    SessionRequest {
        volume: volume.into(),
        mount: fusefs_types::MountId(mount),
        session: SessionId(0),
        token: fusefs_types::Token::default(),
        client: "test".into(),
        read_only: false,
    }
}
