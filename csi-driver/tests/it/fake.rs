//! The masters' state machine without raft, metanodes and clients.

use async_trait::async_trait;
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState, LEVEL, Reject,
    command::{self, CreateVolume, OpenSession},
};
use fusefs_csi_driver::Cluster;
use fusefs_types::{cluster::*, ops::PartitionUsage, *};
use std::sync::{
    Arc, Mutex,
    atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
};
use tokio::sync::{RwLock, RwLockWriteGuard};

/// Metanodes that have registered.
const METANODES: u32 = 3;

/// See the module.
pub struct Fake {
    state: Mutex<ClusterState>,
    /// No master responds.
    pub down: AtomicBool,
    /// Metanodes that are alive, of [`METANODES`].
    pub alive: AtomicU32,
    /// Calls so far.
    pub calls: AtomicU64,
    gate: RwLock<()>,
    sizes: RwLock<()>,
}

fn metanode(n: u32) -> NodeRecord {
    let (id, addr) = (NodeId(n.into()), format!("h:{n}"));
    NodeRecord { id, addr, host: String::new(), capacity: 0, memory: 0, feature_level: 1 }
}

/// What makes a volume without the driver.
pub fn by_hand(name: &str, capacity: u64) -> VolumeSpec {
    let (name, store) = (name.into(), "st".into());
    VolumeSpec { name, store, capacity, inodes: 0, partitions: 1, replicas: 1, labels: vec![] }
}

fn refusal(r: Reject) -> MasterRefusal {
    MasterRefusal { error: r.error, message: r.message, leader: None, cause: None }
}

impl Fake {
    /// Three metanodes, one store, two nodes that can mount: `node-a` and `node-b`.
    pub fn new() -> Arc<Fake> {
        let mut s = ClusterState::new();
        let metanodes = (1..=METANODES).map(|n| ClusterCommand::RegisterNode(metanode(n)));
        let store = StoreRecord {
            id: StoreId(1),
            name: "st".into(),
            kind: StoreKind::Memory,
            endpoint: String::new(),
            region: String::new(),
            bucket: String::new(),
            prefix: String::new(),
            path_style: false,
            credential: String::new(),
            probe: vec![],
        };
        let nodes = ["node-a", "node-b"].map(|n| ClusterCommand::AddMounter((n.to_owned(), 1)));
        let begin = [ClusterCommand::Init(ClusterId(7)), ClusterCommand::ReserveStore, ClusterCommand::AddStore(store)];
        for c in begin.into_iter().chain(metanodes).chain(nodes) {
            s.apply(&c).expect("a cluster");
        }
        Arc::new(Fake {
            state: Mutex::new(s),
            down: AtomicBool::new(false),
            alive: AtomicU32::new(METANODES),
            calls: AtomicU64::new(0),
            gate: RwLock::new(()),
            sizes: RwLock::new(()),
        })
    }

    /// Every call waits until this is dropped.
    pub async fn hold(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().await
    }

    /// Volumes are neither made nor expanded until this is dropped. Every other call is served.
    pub async fn hold_sizes(&self) -> RwLockWriteGuard<'_, ()> {
        self.sizes.write().await
    }

    /// Applies a command.
    pub fn apply(&self, c: &ClusterCommand) -> Result<ClusterOutcome, Reject> {
        self.state.lock().expect("state").apply(c)
    }

    /// Ready volumes.
    pub fn volumes(&self) -> Vec<VolumeRecord> {
        let s = self.state.lock().expect("state");
        s.volumes().filter(|v| v.state == VolumeState::Ready).map(|v| v.record(PartitionUsage::default())).collect()
    }

    /// Replicas that a volume should have: the masters make those that are missing.
    pub fn wish(&self, volume: &str) -> Option<u32> {
        let s = self.state.lock().expect("state");
        s.live_volume(volume).map(|v| s.wish(v))
    }

    /// A client of `volume` that has written to its first partition.
    pub fn mount(&self, volume: &str, session: u128, attach: u64) -> Result<PartitionId, FsError> {
        let token = Token { attach, incarnation: Incarnation(1) };
        let open = OpenSession {
            volume: volume.into(),
            session: SessionId(session),
            resume: false,
            mount: ids::MountId(session),
            token,
            client: "pod".into(),
            read_only: false,
            at_ns: 1,
        };
        self.apply(&ClusterCommand::OpenSession(open)).map_err(|r| r.error)?;
        let partition = {
            let s = self.state.lock().expect("state");
            s.live_volume(volume).expect("mounted").partitions[0]
        };
        let attach = command::Attach { session: SessionId(session), partition, token };
        self.apply(&ClusterCommand::AttachSession(attach)).map_err(|r| r.error)?;
        Ok(partition)
    }

    /// A volume made by hand.
    pub fn make(&self, name: &str) {
        self.create(&by_hand(name, 0)).expect("made");
    }

    fn create(&self, spec: &VolumeSpec) -> Result<VolumeId, Reject> {
        let id = self.begin(spec)?;
        self.apply(&ClusterCommand::VolumeReady(id))?;
        Ok(id)
    }

    /// A volume that is not ready yet.
    pub fn begin(&self, spec: &VolumeSpec) -> Result<VolumeId, Reject> {
        let alive = self.alive.load(Ordering::Relaxed);
        if spec.replicas > alive {
            return Err(Reject { error: FsError::Invalid, message: format!("only {alive} metanode(s) are alive") });
        }
        let store = if spec.store.is_empty() { "st".to_owned() } else { spec.store.clone() };
        let create = CreateVolume {
            spec: VolumeSpec { store, ..spec.clone() },
            placement: vec![(1..=spec.replicas).map(|n| NodeId(n.into())).collect()],
            redundancy: String::new(),
            hash_key: [0; 16],
            at_ns: 1,
        };
        let ClusterOutcome::Volume(id) = self.apply(&ClusterCommand::CreateVolume(create))? else {
            panic!("no volume")
        };
        Ok(id)
    }

    fn info(&self) -> ClusterInfo {
        let alive = self.alive.load(Ordering::Relaxed);
        let node = |n| NodeStatus {
            record: metanode(n),
            alive: n <= alive,
            silent_ms: 0,
            replicas: 0,
            leaders: 0,
            memory_used: 0,
            disk_used: 0,
            disk: None,
            duty: None,
            zone: String::new(),
            bytes: 0,
            state_bytes: 0,
        };
        ClusterInfo {
            cluster: ClusterId(7),
            masters: vec![],
            nodes: (1..=METANODES).map(node).collect(),
            volumes: vec![],
            problems: vec![],
            faults: vec![],
            removals: vec![],
            moves: vec![],
        }
    }

    fn record(&self, wanted: impl Fn(&VolumeRecord) -> bool) -> Result<MasterReply, Reject> {
        let found = self.volumes().into_iter().find(wanted);
        found.map(MasterReply::Volume).ok_or(Reject { error: FsError::NotFound, message: "no such volume".into() })
    }

    fn reply(&self, call: MasterCall) -> Result<MasterReply, Reject> {
        let done = |_| MasterReply::Ok;
        match call {
            MasterCall::Info => Ok(MasterReply::Info(self.info())),
            MasterCall::CreateVolume(spec) => {
                let id = self.create(&spec)?;
                self.record(|v| v.id == id)
            }
            MasterCall::GetVolume(name) => self.record(|v| v.name == name),
            MasterCall::ListVolumes => {
                let mut volumes = self.volumes();
                volumes.sort_by(|a, b| a.name.cmp(&b.name));
                Ok(MasterReply::Volumes(volumes))
            }
            MasterCall::ExpandVolume(name, capacity, inodes) => {
                self.apply(&ClusterCommand::ExpandVolume(command::ExpandVolume {
                    name: name.clone(),
                    capacity,
                    inodes,
                }))?;
                self.record(|v| v.name == name)
            }
            MasterCall::SetReplicas(name, replicas) => {
                let volume = self.state.lock().expect("state").live_volume(&name).map(|v| v.id);
                let gone = || Reject { error: FsError::NotFound, message: "no such volume".into() };
                self.apply(&ClusterCommand::SetLevel(LEVEL))?;
                self.apply(&ClusterCommand::SetReplicas((volume.ok_or_else(gone)?, replicas))).map(done)
            }
            MasterCall::DeleteVolume(name, force) => {
                self.apply(&ClusterCommand::DeleteVolume(command::DeleteVolume { name, force, at_ns: 2 })).map(done)
            }
            MasterCall::AddMounter(node) => self.apply(&ClusterCommand::AddMounter((node, 2))).map(done),
            MasterCall::PublishVolume(spec) => match self.apply(&ClusterCommand::Publish(spec))? {
                ClusterOutcome::Publication(p) => Ok(MasterReply::Published(p)),
                other => panic!("{other:?}"),
            },
            MasterCall::UnpublishVolume(volume, part, node) => {
                let c = command::Unpublish { volume, part, node, at_ns: 3 };
                // The real call waits for the fence for some seconds.
                self.apply(&ClusterCommand::Unpublish(c)).map(done)
            }
            MasterCall::ListPublications(volume) => {
                let s = self.state.lock().expect("state");
                let wanted = |p: &&Publication| volume.0 == 0 || p.volume == volume;
                Ok(MasterReply::Publications(s.publications().filter(wanted).cloned().collect()))
            }
            other => panic!("not for the driver: {other:?}"),
        }
    }
}

#[async_trait]
impl Cluster for Fake {
    async fn call(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let _open = self.gate.read().await;
        if self.down.load(Ordering::Relaxed) {
            let message = "no master could answer".to_owned();
            return Err(MasterRefusal { error: FsError::Unavailable, message, leader: None, cause: None });
        }
        if matches!(call, MasterCall::CreateVolume(_) | MasterCall::ExpandVolume(..)) {
            let _may = self.sizes.read().await;
        }
        self.reply(call).map_err(refusal)
    }
}
