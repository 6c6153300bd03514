//! Three metanodes with simulated disks, one volume of three partitions, and the ways to kill them.

use crate::sim::{
    SimPlan,
    counts::SimCounts,
    env::{SimClock, SimRng, pause_ms},
    lock,
    net::Net,
    nodes::{Live, Who},
    sabotage,
    store::{GRACE, SimStore, packing_early},
    volume::{CLUSTER, NODES, PARTITIONS, VOLUME, home, info, node_id, replica},
    work::Workplace,
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_meta_client::{Components as ClientParts, MasterClient, MetaClient, SessionListener};
use fusefs_meta_state::{LEVEL, Partition};
use fusefs_metanode::{Injected, Metanode, MetanodeComponents, MetanodeSettings, NodeIdentity};
use fusefs_raft_host::{
    Disk, MemNet, MemNetSettings, NetError, PeerHandler, PeerNet, PeerReply, PeerRequest, SimDisk, Timers,
};
use fusefs_types::{
    Incarnation, Ino, MountId, NodeId, PartitionId, Rng, SessionId, Token,
    cluster::{MasterCall, Member, NodeCall, NodeReply, SessionRequest, VolumeMap},
    limits,
    ops::Envelope,
    txn::Internal,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A disk whose syncs take longer hangs.
pub(super) const HANGS: Duration = Duration::from_secs(60);
/// Time that a sync of a replaced disk takes.
const SYNC_OF_A_NEW_DISK: Duration = Duration::from_millis(1);
/// Right clocks differ by less than this; no node reports so small an error.
const SKEW_NS: u64 = 180_000_000;

/// Longest time that an operation may take when no fault is left: an election, and the pauses of a client that has
/// tried in vain for long.
const PATIENCE: Duration = Duration::from_secs(5);

/// Raft's way into and out of a process: nothing passes after the process has died.
pub(super) struct LifeGate<T: ?Sized> {
    pub(super) inner: Arc<T>,
    pub(super) life: CancellationToken,
}

#[async_trait]
impl PeerNet for LifeGate<dyn PeerNet> {
    async fn call(&self, to: &Member, request: PeerRequest) -> Result<PeerReply, NetError> {
        if self.life.is_cancelled() {
            return std::future::pending().await;
        }
        self.inner.call(to, request).await
    }
}

#[async_trait]
impl PeerHandler for LifeGate<dyn PeerHandler> {
    async fn handle(&self, from: NodeId, request: PeerRequest) -> PeerReply {
        let reply = self.inner.handle(from, request).await;
        if self.life.is_cancelled() {
            return std::future::pending().await;
        }
        reply
    }
    fn closed(&self) -> bool {
        self.inner.closed()
    }
}

struct SimNode {
    /// Id of the node. A new disk comes with a new id.
    id: NodeId,
    /// Whether its first disk was lost: then each partition has one replica less for good.
    bereft: bool,
    disk: SimDisk,
    handler: Option<Arc<dyn PeerHandler>>,
    clock: Arc<SimClock>,
    starts: u64,
}

/// Log bytes between two checkpoints: so few that there are many checkpoints, but more for a large state.
const CHECKPOINT_BYTES: u64 = 6 << 10;
const GROWN_CHECKPOINT_BYTES: u64 = 1 << 20;
/// Most records that a command may touch, whatever the state holds: a full batch, with what belongs to each of its
/// records.
const COMMAND_RECORDS_MAX: u64 = 32 * limits::CUT_BATCH as u64;

/// The cluster.
pub struct World {
    /// Calls.
    pub net: Arc<Net>,
    /// Raft.
    pub raft: MemNet,
    /// Objects.
    pub store: Arc<SimStore>,
    seed: u64,
    injected: Injected,
    checkpoint_bytes: u64,
    machines: Mutex<BTreeMap<usize, SimNode>>,
    start: Instant,
    healed: Mutex<Option<Instant>>,
}

/// A mount that never keeps a file open for longer than it takes to create it.
pub(super) struct NothingOpen;

impl SessionListener for NothingOpen {
    fn holds(&self, _: Ino) -> bool {
        false
    }
    fn open_files(&self, _: u64) -> Result<Vec<Ino>, u64> {
        Ok(Vec::new())
    }
}

impl World {
    /// Starts the nodes and creates the volume, without any fault.
    pub async fn new(plan: &SimPlan) -> Result<Arc<World>, String> {
        let (seed, injected) = (plan.seed, plan.injected);
        let (start, rng) = (Instant::now(), SimRng::new(seed ^ 0x0c10_c000));
        let machine = |n: usize| {
            let clock = SimClock::new(start, rng.below(SKEW_NS));
            // From a fast SSD to a slow one.
            let disk = SimDisk::new(Duration::from_micros(200 + rng.below(4_000)));
            (n, SimNode { id: node_id(n), bereft: false, disk, handler: None, clock, starts: 0 })
        };
        let net = Net::new(seed ^ 0x0e7, plan.sabotage);
        let world = Arc::new(World {
            store: SimStore::new(seed, &net),
            net,
            raft: MemNet::new(seed ^ 0x4af7, MemNetSettings::default()),
            seed,
            injected,
            checkpoint_bytes: if plan.grown { GROWN_CHECKPOINT_BYTES } else { CHECKPOINT_BYTES },
            machines: Mutex::new((0..NODES).map(machine).collect()),
            start,
            healed: Mutex::new(None),
        });
        for node in 0..NODES {
            world.boot(node).await?;
        }
        let partitions = (1..=PARTITIONS).map(info).collect();
        world.net.master.publish(VolumeMap { volume: VOLUME, generation: 1, partitions });
        for p in 1..=PARTITIONS {
            for n in 0..NODES {
                world.command(n, NodeCall::CreateReplica(replica(p, n))).await?;
            }
        }
        for p in 1..=PARTITIONS {
            world.leader(PartitionId(p)).await?;
        }
        Ok(world)
    }

    /// Starts a node from its disk.
    pub async fn boot(&self, node: usize) -> Result<(), String> {
        let life = CancellationToken::new();
        let (id, disk, clock, starts) = {
            let mut machines = lock(&self.machines);
            let machine = machines.get_mut(&node).ok_or("no such machine")?;
            machine.starts += 1;
            if machine.disk.simulated() >= Some(HANGS) {
                machine.disk.heal(); // no process starts from a disk that does not respond
            }
            (machine.id, machine.disk.clone(), machine.clock.clone(), machine.starts)
        };
        let rng = SimRng::new(self.seed ^ (starts << 32) ^ ((node as u64) << 56));
        let settings = MetanodeSettings {
            masters: vec!["master:1".into()],
            background_ms: 100,
            log_segment_bytes: 256 << 10,
            checkpoint_bytes: self.checkpoint_bytes,
            object_grace_ms: GRACE.as_millis() as u64,
            injected: packing_early(self.injected).into(),
            ..MetanodeSettings::new("")
        };
        let transport = self.net.endpoint(Who::Node(node), life.clone());
        let masters = fusefs_meta_client::MetaSettings::new(settings.masters.clone(), Bytes::new());
        let inner = sabotage::raft(self.net.sabotage, self.raft.endpoint(id));
        let inner: Arc<dyn PeerNet> = self.net.paused.gate(node, inner);
        let net: Arc<dyn PeerNet> = Arc::new(LifeGate { inner, life: life.clone() });
        let components = MetanodeComponents {
            transition: Default::default(),
            raft: fusefs_raft_host::HostComponents { disk: Arc::new(disk), net, clock, rng: rng.clone() },
            timers: Timers { propose: Duration::from_secs(2), ..Timers::default() },
            transport: transport.clone(),
            masters: MasterClient::new(masters, transport, rng),
            blob_dir: None,
            store: Some(self.store.endpoint(Who::Node(node), life.clone())),
            tokens: Default::default(),
        };
        let identity = NodeIdentity { cluster: CLUSTER, node: id };
        let core = Metanode::open(settings, identity, components)
            .await
            .map_err(|e| format!("node {node} does not open its disk again: {e}"))?;
        let inner: Arc<dyn PeerHandler> = core.host().clone();
        let inner: Arc<dyn PeerHandler> = self.net.paused.gate(node, inner);
        let handler: Arc<dyn PeerHandler> = Arc::new(LifeGate { inner, life: life.clone() });
        self.raft.register(id, &handler);
        if let Some(machine) = lock(&self.machines).get_mut(&node) {
            machine.handler = Some(handler);
        }
        self.net.nodes.join(node, Live { core, life });
        Ok(())
    }

    /// Disk of a machine, as its present or next process sees it.
    pub fn disk(&self, node: usize) -> Option<SimDisk> {
        lock(&self.machines).get(&node).map(|m| m.disk.clone())
    }

    /// Clock of a machine; it goes on while the machine's process is dead.
    pub fn clock(&self, node: usize) -> Option<Arc<SimClock>> {
        lock(&self.machines).get(&node).map(|m| m.clock.clone())
    }

    /// Ends a node's process. With `power` its machine loses data that was not synced; the seed decides which.
    pub fn kill(&self, node: usize, power: Option<u64>) {
        let Some(live) = self.net.nodes.leave(node) else { return };
        self.count_delegations(&live.core);
        for group in live.core.host().groups() {
            self.net.counts.more("checkpoints", group.stats().checkpoints);
            let largest = group.read(|m| m.partition().map_or(0, Partition::largest_command));
            if largest > COMMAND_RECORDS_MAX {
                let partition = group.spec().group;
                self.net
                    .violation(format!("node {node}, partition {partition}: one command touched {largest} records"));
            }
        }
        live.life.cancel();
        if let Some(machine) = lock(&self.machines).get_mut(&node) {
            self.raft.unregister(machine.id);
            machine.disk = power.map_or_else(|| machine.disk.kill(), |seed| machine.disk.crash(seed));
            machine.handler = None;
        }
        live.core.abort();
    }

    /// Counts what a process has done with delegations.
    fn count_delegations(&self, core: &Metanode) {
        let metrics = core.metrics();
        for (metric, what) in [
            ("fusefs_delegated_total{", "directories delegated"),
            ("fusefs_answered_total{", "changes answered by clients"),
            ("fusefs_lease_wait_ms_total{", "ms for which changes waited for leases"),
            ("fusefs_read_lease_waits_total{", "changes that waited for a read lease"),
            ("fusefs_narrow_read_leases_total{", "narrow read leases"),
            ("fusefs_read_lease_bypasses_total{", "changes that bypassed a read lease"),
            ("fusefs_opened_ahead_total{", "files opened ahead"),
            ("fusefs_call_backs_total{", "directories called back"),
        ] {
            let lines = metrics.lines().filter(|line| line.starts_with(metric));
            self.net.counts.more(what, lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum());
        }
    }

    /// Loses a node's disk and the power of its machine. Another, empty node starts at the same address. With
    /// `amnesia`, an injected bug, the same node starts again, and votes without memory.
    pub async fn lose(&self, node: usize, amnesia: bool) -> Result<(), String> {
        self.kill(node, Some(0));
        if let Some(machine) = lock(&self.machines).get_mut(&node) {
            machine.disk = SimDisk::new(SYNC_OF_A_NEW_DISK);
            (machine.id, machine.bereft) =
                if amnesia { (machine.id, false) } else { (NodeId(machine.id.0 + 1000), true) };
        }
        self.boot(node).await?;
        for p in (1..=PARTITIONS).filter(|_| amnesia) {
            self.command(node, NodeCall::CreateReplica(replica(p, node))).await?;
        }
        Ok(())
    }

    /// Nodes that have not lost their replicas.
    pub fn whole(&self) -> Vec<usize> {
        lock(&self.machines).iter().filter(|(_, m)| !m.bereft).map(|(n, _)| *n).collect()
    }

    /// Sends a node an order of the masters.
    pub async fn command(&self, node: usize, call: NodeCall) -> Result<NodeReply, String> {
        let live = self.net.nodes.live(node).ok_or("the node is down")?;
        let envelope = Envelope { cluster: CLUSTER, volume: VOLUME, deadline_ms: 5_000, ..Envelope::default() };
        live.core.call(envelope, call).await.map_err(|r| format!("node {node}: {:?}", r.error))
    }

    /// Raises all partitions to the newest feature level, as the masters do when all metanodes know it.
    pub async fn raise(&self) -> Result<(), String> {
        for p in (1..=PARTITIONS).map(PartitionId) {
            let raise = NodeCall::Command(p, Internal::SetLevel { level: LEVEL });
            // A new leader serves nothing until it has raised its partition to the floor.
            let mut tries = 0..100;
            while let Err(why) = self.command(self.leader(p).await?, raise.clone()).await {
                tries.next().ok_or(why)?;
                pause_ms(20).await;
            }
        }
        Ok(())
    }

    /// Node that leads a partition and is ready now.
    pub fn leads(&self, partition: PartitionId) -> Option<usize> {
        (0..NODES).find(|n| {
            let live = self.net.nodes.live(*n);
            live.is_some_and(|l| l.core.host().group(partition).is_some_and(|g| g.status().ready))
        })
    }

    /// Waits for a leader.
    pub async fn leader(&self, partition: PartitionId) -> Result<usize, String> {
        for _ in 0..6_000 {
            if let Some(node) = self.leads(partition) {
                return Ok(node);
            }
            pause_ms(5).await;
        }
        Err(format!("partition {partition} has no leader for 30 s"))
    }

    /// Opens a session of a client that never has a file open.
    pub async fn mount(&self, n: usize) -> Result<Arc<MetaClient>, String> {
        self.mount_with(n, Arc::new(NothingOpen)).await
    }

    /// Opens a session.
    pub async fn mount_with(&self, n: usize, listener: Arc<dyn SessionListener>) -> Result<Arc<MetaClient>, String> {
        let (client, _) = self.connect(n).await?;
        client.set_listener(listener);
        Ok(client)
    }

    /// Opens a session that has no event streams yet. Returns the clock of its machine, too.
    pub async fn connect(&self, n: usize) -> Result<(Arc<MetaClient>, Arc<SimClock>), String> {
        let rng = SimRng::new(self.seed ^ (0xc11e << 32) ^ n as u64);
        let clock = SimClock::new(self.start, rng.below(SKEW_NS));
        let mount = MountId(0x1000 + n as u128);
        let components = ClientParts {
            transport: self.net.endpoint(Who::Client(n), CancellationToken::new()),
            clock: clock.clone(),
            rng: rng.clone(),
        };
        let request = SessionRequest {
            volume: "sim".into(),
            mount,
            session: SessionId(0),
            token: Token { attach: 0, incarnation: Incarnation(1) },
            client: format!("client {n}"),
            read_only: false,
        };
        let settings = fusefs_meta_client::MetaSettings::new(vec!["master:1".into()], Bytes::new());
        let _ = rng.next_u64();
        let client = MetaClient::connect(settings, components, request).await.map_err(|e| e.message)?;
        Ok((client, clock))
    }

    /// The masters fence a session. When this returns, they have notified every partition that knows it.
    pub async fn fence(&self, session: SessionId) -> Result<(), String> {
        let fenced = self.net.ask_masters(&MasterCall::RevokeSession(session)).await;
        fenced.map(drop).map_err(|r| format!("a session cannot be ended: {}", r.message))
    }

    /// Notes that no fault is left.
    pub fn healed(&self) {
        *lock(&self.healed) = Some(Instant::now());
    }

    /// Ends all nodes, so that nothing of them stays in memory.
    pub fn end(&self) {
        for node in 0..NODES {
            self.kill(node, None);
        }
    }
}

impl Workplace for World {
    fn counts(&self) -> &SimCounts {
        &self.net.counts
    }
    fn home(&self, ino: Ino) -> u64 {
        home(ino)
    }
    /// An operation may go on for [`PATIENCE`] after the last fault, and no longer.
    fn ended(&self, began: Instant, what: &dyn std::fmt::Debug) {
        let Some(healed) = *lock(&self.healed) else { return };
        let waited = began.max(healed).elapsed();
        if waited > PATIENCE {
            self.net
                .violation(format!("{waited:?} after the last fault had ended, an operation still waited: {what:?}"));
        }
    }
}
