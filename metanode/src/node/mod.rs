//! The core of a metanode: replicas, maps, stores, and the way from a key to the replica that owns it, here or
//! elsewhere. Knows no gRPC, so that the simulation drives it.

mod buckets;
mod fences;
pub(crate) mod packing;
mod partitions;
mod parts;
pub(crate) mod relay;
mod sessions;
pub(crate) mod stores;
mod takeovers;
mod token_cache;
pub(crate) mod transfers;

use crate::{
    advice::Advice,
    events::Events,
    outside::{
        calls::{LOST_AFTER, Outside},
        health::PartitionHealth,
        map_files,
        maps::Maps,
    },
    problems::Problems,
    replica::{
        Replica,
        blob::Medium,
        machine::{Label, PartitionMachine, ReplicaShared},
        marks::AllMarks,
    },
    room::Room,
    settings::MetanodeSettings,
    staging::Staging,
};
use fusefs_data_path::object::ObjectStore;
use fusefs_jobs::JobBoard;
use fusefs_meta_client::{MasterClient, Transport};
use fusefs_meta_state::LEVEL;
use fusefs_raft_host::{GroupSpec, Host, HostError, HostSettings, MakeMachine, Timers};
use fusefs_types::{
    Clock, ClusterId, FsError, FsResult, Hlc, NodeId, PartitionId, RangeKey, ReplicaId, Rng, SessionId, VolumeId,
    auth::{ClusterTokens, Principal},
    cluster::{MasterCall, MasterRefusal, MasterReply},
    ops::{Envelope, Refusal},
};
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

/// Trees that are counted at the same time: clients need the other cores.
const COUNTING_MAX: usize = 1;
/// How long a node that starts waits for all its replicas. Then it serves each as soon as it is loaded.
const LOAD_PATIENCE: Duration = Duration::from_secs(1);
/// How long background tasks have to end with the node.
const TASKS_END: Duration = Duration::from_secs(5);

/// Who this node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Cluster.
    pub cluster: ClusterId,
    /// Node.
    pub node: NodeId,
}

/// The outside world of a metanode.
pub struct MetanodeComponents {
    /// Disk, raft network, clock and entropy of the raft host.
    pub raft: fusefs_raft_host::HostComponents,
    /// Raft timers.
    pub timers: Timers,
    /// Calls to other metanodes.
    pub transport: Arc<dyn Transport>,
    /// Calls to the masters; knows its own credential.
    pub masters: MasterClient,
    /// Directory for inline bytes; None = memory (simulation).
    pub blob_dir: Option<PathBuf>,
    /// Object store of all volumes (simulation); None = those that the masters name.
    pub store: Option<Arc<dyn ObjectStore>>,
    /// Cluster tokens; without any the node is open (loopback only).
    pub tokens: ClusterTokens,
    /// That of its port.
    pub transition: fusefs_wire::Transition,
}

/// What is read of each replica without its lock, by group and replica. Made before its state machine, which shares it.
type Views = Arc<Mutex<BTreeMap<(PartitionId, ReplicaId), Arc<ReplicaShared>>>>;

/// A running metanode without its port.
pub struct Metanode {
    pub(crate) settings: MetanodeSettings,
    pub(crate) identity: NodeIdentity,
    pub(crate) host: Arc<Host<PartitionMachine>>,
    pub(crate) outside: Arc<Outside>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) rng: Arc<dyn Rng>,
    pub(crate) tokens: ClusterTokens,
    pub(crate) transition: fusefs_wire::Transition,
    pub(crate) groups: RwLock<BTreeMap<PartitionId, Arc<Replica>>>,
    /// Where to look first for the owner of a key, by the start of its range.
    owners: RwLock<BTreeMap<(VolumeId, RangeKey), PartitionId>>,
    pub(crate) maps: Maps,
    pub(crate) health: PartitionHealth,
    /// Whether this node takes what makes its replicas larger.
    pub(crate) room: Room,
    pub(crate) staging: Staging,
    pub(crate) advice: Advice,
    pub(crate) stores: stores::VolumeStores,
    pub(crate) buckets: buckets::Buckets,
    pub(crate) takeovers: takeovers::Takeovers,
    pub(crate) packing: packing::NodePacking,
    /// Images that are being uploaded or loaded.
    pub(crate) images: transfers::ImageTransfers,
    pub(crate) events: Events,
    /// Those of clients that have arrived here.
    pub(crate) rpcs: fusefs_meta_client::RpcCounters,
    pub(crate) sessions: sessions::NodeSessions,
    /// Permits for queries that count trees.
    pub(crate) counting: tokio::sync::Semaphore,
    /// Directories to which sessions are confined.
    parts: parts::Parts,
    token_cache: token_cache::TokenCache,
    /// What is wrong with this node, as far as it knows: the same list as its raft host's.
    pub(crate) problems: Problems,
    pub(crate) jobs: JobBoard,
    pub(crate) tasks: TaskTracker,
    pub(crate) blob_dir: Option<PathBuf>,
    /// Serialises creating and destroying replicas.
    pub(crate) changing: tokio::sync::Mutex<()>,
    views: Views,
    marks: Arc<AllMarks>,
    /// When its replicas were loaded, and whether its replicas have caught up since.
    pub(crate) opened: (Mutex<Instant>, AtomicBool),
    stopping: tokio::sync::watch::Sender<bool>,
}

/// The cache of the log takes at most this part of the memory.
const LOG_CACHE_PART: u64 = 128;

fn host_settings(settings: &MetanodeSettings, identity: &NodeIdentity, timers: Timers) -> HostSettings {
    let mut raft = HostSettings::new(identity.cluster, identity.node);
    raft.timers = timers;
    raft.injected = settings.injected.raft.into();
    raft.segment_bytes = settings.log_segment_bytes;
    if let Ok(part @ 1..) = usize::try_from(settings.memory / LOG_CACHE_PART) {
        raft.cache_bytes = raft.cache_bytes.min(part);
    }
    raft.checkpoint_bytes = settings.checkpoint_bytes;
    raft.move_bytes_per_s = settings.move_bytes_per_s;
    raft.load_patience = (!settings.data_dir.as_os_str().is_empty()).then_some(LOAD_PATIENCE);
    raft
}

impl Metanode {
    /// Opens the data directory: every replica comes back from its checkpoint and the log, and its background work
    /// starts. Registering and reporting is [`Metanode::report`].
    ///
    /// The future is boxed so that it is compiled once, in this crate, and not in each one that awaits it.
    pub fn open(
        settings: MetanodeSettings,
        identity: NodeIdentity,
        components: MetanodeComponents,
    ) -> BoxFuture<'static, Result<Arc<Metanode>, HostError>> {
        Box::pin(async move {
            let (views, marks): (Views, Arc<AllMarks>) = Default::default();
            let make = machine_maker(&settings, components.blob_dir.clone(), views.clone(), marks.clone());
            let raft = host_settings(&settings, &identity, components.timers);
            let rng = components.raft.rng.clone();
            let host = Host::open(raft, components.raft, make).await?;
            let clock = host.clock();
            let problems = host.problems().clone();
            let kept = components.blob_dir.as_ref().map(|blobs| blobs.with_file_name("maps"));
            let (maps, written) = match kept.clone() {
                Some(dir) => tokio::task::spawn_blocking(move || map_files::load(&dir)).await.unwrap_or_default(),
                None => Default::default(),
            };
            let node = Arc::new(Metanode {
                jobs: JobBoard::new(clock.clone(), problems.clone()),
                staging: Staging::new(settings.injected.staged_max),
                settings,
                identity,
                host,
                outside: Arc::new(Outside::new(
                    components.transport,
                    components.masters.noting_detours(problems.clone()),
                    components.tokens.clone(),
                )),
                clock,
                rng,
                tokens: components.tokens,
                transition: components.transition,
                groups: RwLock::default(),
                owners: RwLock::default(),
                maps: Maps::stored(maps),
                health: PartitionHealth::default(),
                room: Room::default(),
                advice: Advice::default(),
                stores: stores::VolumeStores::new(components.store),
                buckets: Default::default(),
                takeovers: Default::default(),
                packing: packing::NodePacking::default(),
                images: Default::default(),
                events: Events::default(),
                rpcs: Default::default(),
                sessions: sessions::NodeSessions::default(),
                counting: tokio::sync::Semaphore::new(COUNTING_MAX),
                parts: parts::Parts::default(),
                token_cache: token_cache::TokenCache::default(),
                problems,
                tasks: TaskTracker::new(),
                blob_dir: components.blob_dir,
                changing: tokio::sync::Mutex::new(()),
                views,
                marks,
                opened: (Mutex::new(Instant::now()), AtomicBool::new(false)),
                stopping: tokio::sync::watch::Sender::new(false),
            });
            for group in node.host.groups().into_iter().filter(|group| !node.host.is_loading(group.spec().group)) {
                node.adopt(group);
            }
            node.meet();
            node.start_node_work(kept.map(|dir| (dir, written)));
            Ok(node)
        })
    }

    /// Takes a group of the host into service and starts its background work.
    pub(crate) fn adopt(self: &Arc<Self>, group: fusefs_raft_host::Group<PartitionMachine>) {
        self.adopt_fenced(group, &[]);
    }

    /// The same, and it refuses these sessions from the start.
    fn adopt_fenced(self: &Arc<Self>, group: fusefs_raft_host::Group<PartitionMachine>, ended: &[SessionId]) {
        let spec = group.spec().clone();
        let Some(label) = Label::decode(&spec.label) else {
            tracing::error!(group = %spec.group, "replica with an unknown label: upgrade needed");
            return;
        };
        let shared = self.views.lock().get(&(spec.group, spec.replica)).cloned();
        let Some(shared) = shared else { return };
        let binary = fusefs_meta_state::LEVEL + self.settings.injected.newer;
        let replica = Arc::new(Replica::new(group, label.volume(), shared, self.clock.clone(), binary, &self.settings));
        ended.iter().for_each(|session| replica.fence(*session));
        self.groups.write().insert(spec.group, replica.clone());
        replica.shared.volume.level_changed();
        self.start_replica_work(replica);
    }

    /// Drops a replica from service.
    pub(crate) fn abandon(&self, group: PartitionId, replica: ReplicaId) {
        let gone = {
            let mut groups = self.groups.write();
            let is_here = groups.get(&group).is_some_and(|r| r.group.spec().replica == replica);
            is_here.then(|| groups.remove(&group)).flatten()
        };
        if let Some(gone) = gone {
            gone.stop.cancel();
            gone.shared.volume.level_changed();
            self.owners.write().retain(|_, owner| *owner != group);
        }
        self.views.lock().remove(&(group, replica));
    }

    /// Stops background work, then the replicas.
    pub async fn shutdown(&self) {
        self.stopping.send_replace(true);
        self.tasks.close();
        let all: Vec<_> = self.groups.read().values().cloned().collect();
        for replica in all {
            replica.stop.cancel();
        }
        if tokio::time::timeout(TASKS_END, self.tasks.wait()).await.is_err() {
            let left = self.tasks.len();
            tracing::warn!("{left} background tasks have not ended after {TASKS_END:?}; this node ends all the same");
        }
        self.host.shutdown().await;
    }

    /// Ends as a killed process would: nothing more is written or sent.
    pub fn abort(&self) {
        self.stopping.send_replace(true);
        self.tasks.close();
        self.all().iter().for_each(|r| r.stop.cancel());
        self.host.abort();
    }

    pub(crate) fn stopping(&self) -> tokio::sync::watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// Background tasks that run.
    pub fn background_tasks(&self) -> usize {
        self.tasks.len()
    }

    /// Who this node is.
    pub fn identity(&self) -> NodeIdentity {
        self.identity
    }

    /// What is wrong with this node, as far as it knows.
    pub fn problems(&self) -> &Problems {
        &self.problems
    }

    /// The raft host (peer service, tests).
    pub fn host(&self) -> &Arc<Host<PartitionMachine>> {
        &self.host
    }

    pub(crate) fn all(&self) -> Vec<Arc<Replica>> {
        self.groups.read().values().cloned().collect()
    }

    pub(crate) fn replica(&self, group: PartitionId) -> Option<Arc<Replica>> {
        self.groups.read().get(&group).cloned()
    }

    /// A replica of this volume.
    pub(crate) fn one_of(&self, volume: VolumeId) -> Option<Arc<Replica>> {
        self.groups.read().values().rev().find(|r| r.volume == volume).cloned()
    }

    /// Replica on this node that owns a key. Looks at all replicas for the first key of a range, and if none owns it.
    pub(crate) fn local(&self, volume: VolumeId, key: RangeKey) -> Option<Arc<Replica>> {
        let before = self.owners.read().range(..=(volume, key)).next_back().map(|(_, group)| *group);
        let known = before.and_then(|group| self.replica(group)).filter(|r| r.volume == volume && r.shared.owns(key));
        known.or_else(|| {
            let groups = self.groups.read();
            let mut of_volume = groups.values().filter(|r| r.volume == volume);
            let (replica, range) = of_volume.find_map(|r| Some((r, r.shared.range_of(key)?)))?;
            self.owners.write().insert((volume, range.start), replica.id);
            Some(replica.clone())
        })
    }

    /// The same, or WrongRange with the newest map generation known here.
    pub(crate) fn owner(&self, volume: VolumeId, key: RangeKey) -> Result<Arc<Replica>, Refusal> {
        self.local(volume, key).ok_or_else(|| self.wrong_range(volume))
    }

    pub(crate) fn wrong_range(&self, volume: VolumeId) -> Refusal {
        Refusal { map_generation: self.maps.generation(volume), ..FsError::WrongRange.into() }
    }

    /// Checks credential and cluster of a request: nothing else of it is looked at before.
    pub(crate) fn admit(&self, envelope: &Envelope) -> FsResult<Principal> {
        let principal = self.tokens.authenticate(envelope)?;
        if envelope.cluster.0 != 0 && envelope.cluster != self.identity.cluster {
            return Err(FsError::WrongCluster);
        }
        if matches!(principal, Principal::Session(session, _) if self.sessions.is_suspended(session)) {
            return Err(FsError::Unauthenticated);
        }
        if envelope.feature_level > LEVEL {
            tracing::debug!(level = envelope.feature_level, "request of a newer binary");
        }
        Ok(principal)
    }

    /// The same for requests that only masters and metanodes make.
    pub(crate) fn admit_cluster(&self, envelope: &Envelope) -> FsResult<()> {
        match self.admit(envelope)? {
            Principal::Cluster => Ok(()),
            Principal::Session(..) => Err(FsError::Unauthenticated),
        }
    }

    /// Envelope of our own requests.
    pub(crate) fn envelope(&self, volume: VolumeId, seen: Hlc) -> Envelope {
        Envelope {
            cluster: self.identity.cluster,
            volume,
            hlc: seen,
            map_generation: self.maps.generation(volume),
            feature_level: LEVEL,
            build: fusefs_types::build::Build::own(),
            credential: self.tokens.credential(),
            deadline_ms: LOST_AFTER.as_millis() as u32,
            trace: self.rng.next_u64(),
            ..Envelope::default()
        }
    }

    /// Highest stamp that replies should carry: of the replicas of a volume.
    pub fn seen(&self, volume: VolumeId) -> Hlc {
        self.marks.get(volume).map_or(Hlc(0), |marks| marks.seen())
    }

    /// Feature level that each partition of a volume has at least when it serves here, 0 = there is none.
    pub fn level(&self, volume: VolumeId) -> u32 {
        let lowest = || self.groups.read().values().filter(|r| r.volume == volume).map(|r| r.shared.level()).min();
        self.marks
            .get(volume)
            .map_or(0, |marks| marks.level(|| lowest().map_or(0, |level| level.max(fusefs_types::ops::FLOOR_LEVEL))))
    }

    /// Generation of the newest partition map known here.
    pub fn map_generation(&self, volume: VolumeId) -> u64 {
        self.maps.generation(volume)
    }

    pub(crate) async fn master(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        self.outside.master(call).await
    }

    /// Fetches the map of a volume.
    pub(crate) async fn refresh_map(&self, volume: VolumeId) -> FsResult<()> {
        let asked = Instant::now();
        match self.master(MasterCall::GetMap(volume)).await {
            Ok(MasterReply::Map(map)) => {
                self.maps.put(map, asked);
                Ok(())
            }
            Ok(_) => Err(FsError::Io),
            Err(e) => Err(e.error),
        }
    }

    /// Whether this node runs in the simulation, without a disk and without threads.
    pub(crate) fn is_simulated(&self) -> bool {
        self.settings.data_dir.as_os_str().is_empty()
    }

    /// Runs something long beside the runtime; in the simulation on it, so that a seed replays.
    pub(crate) async fn aside<T: Send + 'static>(&self, f: impl FnOnce() -> T + Send + 'static) -> FsResult<T> {
        if self.is_simulated() {
            return Ok(f());
        }
        tokio::task::spawn_blocking(f).await.map_err(|_| FsError::Io)
    }

    /// Waits `ms`, give or take half, so that colliding requests part.
    pub(crate) async fn jitter(&self, ms: u64) {
        let us = ms * 500 + self.rng.next_u64() % (ms * 1000).max(1);
        tokio::time::sleep_until(Instant::now() + Duration::from_micros(us)).await;
    }
}

/// Directory of a replica's inline bytes.
pub(crate) fn blob_path(dir: &Path, group: PartitionId, replica: ReplicaId) -> PathBuf {
    dir.join(format!("{group}-{replica}"))
}

/// Makes the state machine of each replica that the host starts, and notes it in `views` and `marks`.
fn machine_maker(
    settings: &MetanodeSettings,
    blob_dir: Option<PathBuf>,
    views: Views,
    marks: Arc<AllMarks>,
) -> MakeMachine<PartitionMachine> {
    let (bytes, faults) = (settings.blob_segment_bytes, settings.injected.state);
    Arc::new(move |spec: &GroupSpec| {
        let volume = Label::decode(&spec.label).map(|label| marks.join(label.volume())).unwrap_or_default();
        let new = || Arc::new(ReplicaShared::new(volume));
        let shared = views.lock().entry((spec.group, spec.replica)).or_insert_with(new).clone();
        PartitionMachine::new(spec, medium(blob_dir.as_ref(), spec), bytes, shared).inject(faults)
    })
}

pub(crate) fn medium(dir: Option<&PathBuf>, spec: &GroupSpec) -> Medium {
    dir.map_or(Medium::Memory, |d| Medium::Dir(blob_path(d, spec.group, spec.replica)))
}
