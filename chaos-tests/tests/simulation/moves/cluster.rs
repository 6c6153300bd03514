//! Five metanodes on simulated disks. Real masters place and move their replicas.

use crate::sim::{
    counts::SimCounts,
    env::{SimClock, SimRng, pause_ms},
    lock,
    moves::masters::{MASTERS, MasterPair},
    net::Net,
    nodes::{Live, Who, addr},
    sabotage::Sabotage,
    store::{GRACE, SimStore, packing_early},
    volume::{CLUSTER, PARTITIONS, store},
    work::Workplace,
    world::{HANGS, LifeGate, NothingOpen},
};
use bytes::Bytes;
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState, LEVEL, command::CreateVolume, record::Partition,
};
use fusefs_data_path::object::MemoryStore;
use fusefs_meta_client::{Components as ClientParts, MasterClient, MetaClient, MetaSettings};
use fusefs_metanode::{Injected, Metanode, MetanodeComponents, MetanodeSettings, NodeIdentity};
use fusefs_raft_host::{Disk, HostComponents, MemNet, MemNetSettings, PeerHandler, PeerNet, SimDisk, Timers};
use fusefs_types::{
    ClusterId, FsError, Incarnation, Ino, MountId, NodeId, SessionId, Token, VolumeId,
    cluster::{MasterCall, NodeCall, NodeRecord, NodeReply, SessionRequest, StoreRecord, VolumeSpec, VolumeState},
    ops::{Envelope, Refusal},
};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Metanodes.
pub const NODES: usize = 5;
/// Replicas of each partition at first.
pub const REPLICAS: u32 = 3;
/// The volume.
pub const VOLUME: &str = "sim";
/// Log bytes between two checkpoints: few, so that new replicas get a checkpoint and a log behind it.
const CHECKPOINT_BYTES: u64 = 6 << 10;
/// Longest time that an operation may take when no fault is left, while replicas still move.
const PATIENCE: Duration = Duration::from_secs(15);
/// Time for a new metanode to register, and for a new volume to get ready.
const READY_MS: u64 = 60_000;
/// Between two looks.
const LOOK_MS: u64 = 100;
/// A disk that replaces a lost one has an id that is larger by this.
const NEXT_ID: u128 = 1_000;

/// The cluster that foreign disks are of.
const OTHER_CLUSTER: ClusterId = ClusterId(78);
/// How long the metanode of such a disk serves before it gets to the masters.
const UNNOTICED_MS: u64 = 3_000;

/// A disk, and whose it is.
pub struct NodeDisk {
    /// Its metanode.
    pub id: NodeId,
    cluster: ClusterId,
    data: SimDisk,
    /// The masters of its cluster have known it.
    registered: bool,
}

impl NodeDisk {
    /// An empty one for a machine that has had so many.
    fn new(machine: usize, before: u128, sync: Duration) -> NodeDisk {
        let id = NodeId(100 + machine as u128 + before * NEXT_ID);
        NodeDisk { id, cluster: CLUSTER, data: SimDisk::new(sync), registered: false }
    }
}

struct Machine {
    disk: NodeDisk,
    /// Disks that it has had, this one included.
    disks: u128,
    clock: Arc<SimClock>,
    /// The raft network keeps only a weak reference.
    handler: Option<Arc<dyn PeerHandler>>,
    starts: u64,
}

/// The cluster.
pub struct MoveCluster {
    /// Calls.
    pub net: Arc<Net>,
    /// Raft.
    pub raft: MemNet,
    /// Objects.
    pub store: Arc<SimStore>,
    /// The masters.
    pub masters: Arc<MasterPair>,
    /// The store as the masters know it: for catalogs and images. Its name is unique in the process.
    pub record: StoreRecord,
    machines: Mutex<Vec<Machine>>,
    injected: Injected,
    seed: u64,
    start: Instant,
    healed: Mutex<Option<Instant>>,
}

impl Workplace for MoveCluster {
    fn counts(&self) -> &SimCounts {
        &self.net.counts
    }
    fn home(&self, ino: Ino) -> u64 {
        let owns = |p: &&Partition| p.ranges.iter().any(|r| r.contains(ino.into()));
        self.masters.view(|s| s.partitions().find(owns).map_or(0, |p| p.id.0))
    }
    fn ended(&self, began: Instant, what: &dyn std::fmt::Debug) {
        let Some(healed) = *lock(&self.healed) else { return };
        let waited = began.max(healed).elapsed();
        if waited > PATIENCE {
            self.net.violation(format!("{waited:?} without a fault, an operation still waited: {what:?}"));
        }
    }
}

impl MoveCluster {
    /// Starts the masters and the metanodes, and creates the volume.
    pub async fn new(seed: u64, injected: Injected) -> Result<Arc<MoveCluster>, String> {
        let (start, rng) = (Instant::now(), SimRng::new(seed ^ 0x30e5));
        let machine = |n: usize| Machine {
            disk: NodeDisk::new(n, 0, Duration::from_micros(200 + rng.below(4_000))),
            disks: 1,
            clock: SimClock::new(start, 0),
            handler: None,
            starts: 0,
        };
        let net = Net::new(seed ^ 0x0e8, Sabotage::Nothing);
        static CLUSTERS: AtomicU64 = AtomicU64::new(0);
        let endpoint = format!("moves-{:016x}", CLUSTERS.fetch_add(1, Ordering::Relaxed));
        let cluster = Arc::new(MoveCluster {
            record: StoreRecord { endpoint, ..store() },
            masters: MasterPair::start(seed, &net),
            store: SimStore::new(seed, &net),
            net,
            raft: MemNet::new(seed ^ 0x4af8, MemNetSettings::default()),
            machines: Mutex::new((0..NODES).map(machine).collect()),
            injected,
            seed,
            start,
            healed: Mutex::default(),
        });
        for n in 0..NODES {
            cluster.boot(n).await?;
        }
        cluster.create_volume().await?;
        Ok(cluster)
    }

    /// Creates the volume in the masters' state; they order its replicas.
    async fn create_volume(&self) -> Result<(), String> {
        let commit = |command: ClusterCommand| self.masters.commit(&command).map_err(|r| r.message);
        let ClusterOutcome::Store(id) = commit(ClusterCommand::ReserveStore)? else { return Err("no store".into()) };
        commit(ClusterCommand::AddStore(StoreRecord { id, ..self.record.clone() }))?;
        let spec = VolumeSpec {
            name: VOLUME.into(),
            store: store().name,
            capacity: 0,
            inodes: 0,
            partitions: PARTITIONS as u32,
            replicas: REPLICAS,
            labels: Vec::new(),
        };
        let places = |p: usize| (0..REPLICAS as usize).map(|r| self.id((p + r) % NODES)).collect::<Vec<_>>();
        let placement = (0..PARTITIONS as usize).map(places).collect();
        let create = CreateVolume { spec, placement, redundancy: String::new(), hash_key: [7; 16], at_ns: 1 };
        let ClusterOutcome::Volume(id) = commit(ClusterCommand::CreateVolume(create))? else {
            return Err("no volume".into());
        };
        for _ in 0..READY_MS / LOOK_MS {
            let ready = |s: &ClusterState| s.volume(id).is_some_and(|v| v.state == VolumeState::Ready);
            // Below that level there are no moves.
            if self.masters.view(|s| ready(s) && s.level() == LEVEL) {
                return Ok(());
            }
            pause_ms(LOOK_MS).await;
        }
        Err("the volume does not get ready".into())
    }

    /// Id of the disk of a machine.
    pub fn id(&self, n: usize) -> NodeId {
        lock(&self.machines)[n].disk.id
    }

    /// That disk, as the present or next process sees it.
    pub fn disk(&self, n: usize) -> SimDisk {
        lock(&self.machines)[n].disk.data.clone()
    }

    /// Clock of a machine.
    pub fn clock(&self, n: usize) -> Arc<SimClock> {
        lock(&self.machines)[n].clock.clone()
    }

    /// The machine that has this disk.
    pub fn machine(&self, id: NodeId) -> Option<usize> {
        lock(&self.machines).iter().position(|m| m.disk.id == id)
    }

    fn settings(&self) -> MetanodeSettings {
        MetanodeSettings {
            masters: MASTERS.map(str::to_owned).to_vec(),
            log_segment_bytes: 256 << 10,
            checkpoint_bytes: CHECKPOINT_BYTES,
            move_bytes_per_s: 0,
            object_grace_ms: GRACE.as_millis() as u64,
            injected: packing_early(self.injected).into(),
            ..MetanodeSettings::new("")
        }
    }

    /// Starts a metanode from its disk.
    pub async fn boot(self: &Arc<Self>, n: usize) -> Result<(), String> {
        if self.net.nodes.live(n).is_some() {
            return Ok(());
        }
        let life = CancellationToken::new();
        let (disk, clock) = (self.disk(n), self.clock(n));
        let (id, of, starts, registered) = {
            let machine = &mut lock(&self.machines)[n];
            machine.starts += 1;
            (machine.disk.id, machine.disk.cluster, machine.starts, machine.disk.registered)
        };
        if disk.simulated() >= Some(HANGS) {
            disk.heal(); // no process starts from a disk that does not respond
        }
        let rng = SimRng::new(self.seed ^ (starts << 32) ^ ((n as u64) << 56));
        let settings = self.settings();
        let transport = self.net.endpoint(Who::Node(n), life.clone());
        let known = MetaSettings::new(settings.masters.clone(), Bytes::new());
        let masters = MasterClient::new(known, transport.clone(), rng.clone());
        if !registered {
            register(&masters, n, id).await?;
            lock(&self.machines)[n].disk.registered = true;
        }
        masters.identify(of, VolumeId(0));
        let net: Arc<dyn PeerNet> = Arc::new(LifeGate { inner: self.raft.endpoint(id), life: life.clone() });
        let components = MetanodeComponents {
            transition: Default::default(),
            raft: HostComponents { disk: Arc::new(disk), net, clock, rng },
            timers: Timers { propose: Duration::from_secs(2), ..Timers::default() },
            transport,
            masters,
            blob_dir: None,
            store: Some(self.store.endpoint(Who::Node(n), life.clone())),
            tokens: Default::default(),
        };
        let core = Metanode::open(settings, NodeIdentity { cluster: of, node: id }, components).await;
        let core = core.map_err(|e| format!("node {n} does not open its disk again: {e}"))?;
        let inner: Arc<dyn PeerHandler> = core.host().clone();
        let handler: Arc<dyn PeerHandler> = Arc::new(LifeGate { inner, life: life.clone() });
        self.raft.register(id, &handler);
        lock(&self.machines)[n].handler = Some(handler);
        self.net.nodes.join(n, Live { core: core.clone(), life: life.clone() });
        let cluster = self.clone();
        tokio::spawn(async move {
            if of != CLUSTER {
                pause_ms(UNNOTICED_MS).await;
            }
            // A metanode that the masters refuse ends.
            if core.report(addr(n)).await.is_err() && !life.is_cancelled() {
                cluster.net.counts.add("metanodes that the masters refused");
                cluster.kill(n, None);
            }
        });
        Ok(())
    }

    /// Ends a metanode's process. With `power` its machine loses data that was not synced; the seed decides which.
    pub fn kill(&self, n: usize, power: Option<u64>) {
        let Some(live) = self.net.nodes.leave(n) else { return };
        live.life.cancel();
        {
            let machine = &mut lock(&self.machines)[n];
            let disk = &mut machine.disk;
            self.raft.unregister(disk.id);
            disk.data = power.map_or_else(|| disk.data.kill(), |seed| disk.data.crash(seed));
            machine.handler = None;
        }
        live.core.abort();
    }

    /// Takes a machine's disk out. The next start there is that of a new metanode.
    pub fn lose(&self, n: usize) -> NodeDisk {
        self.kill(n, Some(0));
        let machine = &mut lock(&self.machines)[n];
        let new = NodeDisk::new(n, machine.disks, Duration::from_millis(1));
        machine.disks += 1;
        std::mem::replace(&mut machine.disk, new)
    }

    /// Starts a machine from a disk that it had before. The one that it has now is lost.
    pub async fn put_back(self: &Arc<Self>, n: usize, old: NodeDisk) -> Result<(), String> {
        self.kill(n, Some(0));
        lock(&self.machines)[n].disk = old;
        self.boot(n).await
    }

    /// Starts a machine from a disk of another cluster, and returns its id. The one that it has now is lost.
    pub async fn boot_foreign(self: &Arc<Self>, n: usize) -> Result<NodeId, String> {
        self.lose(n);
        {
            let disk = &mut lock(&self.machines)[n].disk;
            (disk.cluster, disk.registered) = (OTHER_CLUSTER, true);
        }
        self.boot(n).await.map(|()| self.id(n))
    }

    /// Sends a metanode a command or a query from the masters.
    pub async fn command(&self, n: usize, call: NodeCall) -> Result<NodeReply, Refusal> {
        let live = self.net.nodes.live(n).ok_or(FsError::Unavailable)?;
        let volume = self.masters.view(|s| s.live_volume(VOLUME).map_or(VolumeId(0), |v| v.id));
        let envelope = Envelope { cluster: CLUSTER, volume, deadline_ms: 5_000, ..Envelope::default() };
        live.core.call(envelope, call).await
    }

    /// Opens a session of a client that never has a file open.
    pub async fn mount(&self, n: usize) -> Result<Arc<MetaClient>, String> {
        let rng = SimRng::new(self.seed ^ (0xc11f << 32) ^ n as u64);
        let components = ClientParts {
            transport: self.net.endpoint(Who::Client(n), CancellationToken::new()),
            clock: SimClock::new(self.start, 0),
            rng,
        };
        let request = SessionRequest {
            volume: VOLUME.into(),
            mount: MountId(0x1000 + n as u128),
            session: SessionId(0),
            token: Token { attach: 0, incarnation: Incarnation(1) },
            client: format!("client {n}"),
            read_only: false,
        };
        let settings = MetaSettings::new(MASTERS.map(str::to_owned).to_vec(), Bytes::new());
        let client = MetaClient::connect(settings, components, request).await.map_err(|e| e.message)?;
        client.set_listener(Arc::new(NothingOpen));
        Ok(client)
    }

    /// Notes that no fault is left.
    pub fn healed(&self) {
        *lock(&self.healed) = Some(Instant::now());
    }

    /// Ends everything, so that nothing stays in memory.
    pub fn end(&self) {
        (0..NODES).for_each(|n| self.kill(n, None));
        self.masters.end();
        let images = MemoryStore::named(&self.record.endpoint);
        images.keys().iter().for_each(|key| images.tamper(key, None));
    }
}

/// A new disk is known to the masters before its metanode serves.
async fn register(masters: &MasterClient, n: usize, id: NodeId) -> Result<(), String> {
    let record = NodeRecord {
        id,
        addr: addr(n),
        host: format!("node{n}"),
        capacity: 0,
        memory: 0,
        feature_level: fusefs_meta_state::LEVEL,
    };
    let end = Instant::now() + Duration::from_millis(READY_MS);
    loop {
        match masters.call(MasterCall::Register(record.clone())).await {
            Ok(_) => return Ok(()),
            Err(e) if e.error.is_retryable() && Instant::now() < end => pause_ms(LOOK_MS).await,
            Err(e) => return Err(format!("node {n} cannot register: {}", e.message)),
        }
    }
}
