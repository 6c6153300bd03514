//! All replicas of one node on one disk.

use crate::{
    api::{GroupSpec, HostError, HostSettings, LogStats, Machine, MakeMachine},
    checkpoint,
    clocks::{ClockVerdict, Clocks},
    disk::{Disk, blocking},
    erased,
    fitness::{Fitness, Unfit},
    group::{Group, GroupParts},
    hard_state::{HardState, ReplicaKey},
    hibernation_table::HibernationTable,
    log::Log,
    machine::{Cell, Sm},
    net::{
        PeerBody, PeerHandler, PeerNet, PeerReply, PeerReplyBody, PeerRequest,
        group_links::{Addresses, GroupLinks},
        notices::Notices,
        raft_net::Factory,
        traffic::Traffic,
        window::SendWindows,
    },
    pace::Pace,
    raft::PeerNode,
    reach::{Reach, StrayCalls},
    retry::Retry,
    roster,
    store::LogStore,
    superblock::Superblock,
};
use async_trait::async_trait;
use fusefs_types::{Clock, DiskId, NodeId, PartitionId, ReplicaId, Rng, problems::Problems};
use openraft::{Config, SnapshotPolicy};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, task::JoinHandle, time::Instant};

/// Key of the fault that the node's clock is wrong.
const CLOCK_FAULT: &str = "clock";
/// Why a replica does not respond yet.
pub(crate) const LOADING: &str = "it is being loaded";
/// How long the groups have to stop in order.
const STOP: Duration = Duration::from_secs(5);
/// How long the log then has to write what is queued.
const CLOSE: Duration = Duration::from_secs(4);

/// What a host is built from.
#[derive(Clone)]
pub struct HostComponents {
    /// Disk: [`crate::RealDisk`] or [`crate::SimDisk`].
    pub disk: Arc<dyn Disk>,
    /// Network: [`crate::GrpcNet`] or a node of [`crate::MemNet`].
    pub net: Arc<dyn PeerNet>,
    /// Clock.
    pub clock: Arc<dyn Clock>,
    /// Entropy.
    pub rng: Arc<dyn Rng>,
}

/// All replicas of one node on one disk. See the crate documentation.
pub struct Host<M: Machine> {
    pub(crate) settings: HostSettings,
    pub(crate) components: HostComponents,
    pub(crate) make: MakeMachine<M>,
    pub(crate) log: Log,
    superblock: Superblock,
    pub(crate) groups: RwLock<BTreeMap<PartitionId, Group<M>>>,
    /// Serialises create, destroy and starts.
    pub(crate) changing: tokio::sync::Mutex<()>,
    pub(crate) addresses: Arc<Addresses>,
    pace: Arc<Pace>,
    windows: Arc<SendWindows>,
    /// Bytes of the largest checkpoint here.
    pub(crate) largest: Arc<AtomicU64>,
    /// The disk had little room at the last look ([`Host::room`]).
    pub(crate) is_short: AtomicBool,
    /// When each peer was last in contact.
    pub(crate) seen: Mutex<BTreeMap<NodeId, Instant>>,
    pub(crate) reach: Reach,
    pub(crate) hibernation_table: Arc<HibernationTable>,
    problems: Problems,
    /// Replicas that do not run, and why.
    pub(crate) failed: RwLock<BTreeMap<PartitionId, (GroupSpec, String)>>,
    /// When those and the stopped ones are started again.
    pub(crate) retries: Mutex<BTreeMap<PartitionId, Retry>>,
    /// A replica is being rebuilt.
    pub(crate) rebuilding: AtomicBool,
    pub(crate) restarts: watch::Sender<u64>,
    /// Replicas on the disk that do not run yet since the host was opened.
    pub(crate) loading: RwLock<BTreeMap<PartitionId, GroupSpec>>,
    pub(crate) fitness: Arc<Fitness>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) stray_calls: Mutex<StrayCalls>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    closed: AtomicBool,
}

fn open_disk(
    disk: &Arc<dyn Disk>,
    settings: &HostSettings,
    rng: &Arc<dyn Rng>,
) -> Result<(Superblock, Log), HostError> {
    match Superblock::read(disk.as_ref()) {
        Err(e) if e.kind() == std::io::ErrorKind::InvalidData => Err(HostError::Damaged(e.to_string())),
        Err(e) => Err(e.into()),
        Ok(Some(found)) => {
            if found.cluster != settings.cluster || found.node != settings.node {
                let owner = format!("node {} of cluster {}", found.node, found.cluster);
                return Err(HostError::Foreign(owner));
            }
            disk.sync_dir("")?;
            let log = Log::open(Arc::clone(disk), found.disk.0, settings.segment_bytes, false)?;
            Ok((found, log.with_cache(settings.cache_bytes)))
        }
        Ok(None) => {
            let disk_id = DiskId(rng.next_u128());
            let made = Superblock { cluster: settings.cluster, node: settings.node, disk: disk_id };
            // The log first: a disk with a superblock always has a log.
            let log = Log::open(Arc::clone(disk), disk_id.0, settings.segment_bytes, true)?;
            made.write(disk.as_ref())?;
            Ok((made, log.with_cache(settings.cache_bytes)))
        }
    }
}

fn raft_config(settings: &HostSettings) -> Result<Arc<Config>, HostError> {
    let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let timers = &settings.timers;
    let config = Config {
        cluster_name: settings.cluster.to_string(),
        heartbeat_interval: millis(timers.heartbeat),
        election_timeout_min: millis(timers.lease) * 4 / 5,
        election_timeout_max: millis(timers.lease),
        max_payload_entries: 1024,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX / 2,
        enable_elect: false,
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|e| HostError::Invalid(e.to_string()))
}

impl<M: Machine> Host<M> {
    /// Opens the disk and restarts every group found on it. A group that cannot start is listed by
    /// [`Host::failed_groups`]; the others serve.
    ///
    /// # Errors
    /// Foreign, Damaged (the log as a whole), Io.
    pub async fn open(
        settings: HostSettings,
        components: HostComponents,
        make: MakeMachine<M>,
    ) -> Result<Arc<Host<M>>, HostError> {
        let (disk, rng, s) = (Arc::clone(&components.disk), Arc::clone(&components.rng), settings.clone());
        let (superblock, log) = blocking(&components.disk, move || open_disk(&disk, &s, &rng)).await??;
        let problems = Problems::new(Arc::clone(&components.clock));
        let clocks = Arc::new(Clocks::new(Arc::clone(&components.clock)));
        let host = Arc::new(Host {
            pace: Arc::new(Pace::new(settings.move_bytes_per_s)),
            windows: Arc::default(),
            largest: Arc::default(),
            is_short: AtomicBool::new(false),
            settings,
            components,
            problems,
            fitness: Arc::default(),
            clocks,
            make,
            superblock,
            groups: RwLock::new(BTreeMap::new()),
            changing: tokio::sync::Mutex::new(()),
            addresses: Arc::new(Addresses::default()),
            seen: Mutex::new(BTreeMap::new()),
            reach: Reach::default(),
            hibernation_table: Arc::default(),
            failed: RwLock::new(BTreeMap::new()),
            retries: Mutex::new(BTreeMap::new()),
            rebuilding: AtomicBool::new(false),
            restarts: watch::Sender::new(0),
            loading: RwLock::default(),
            stray_calls: Mutex::new(StrayCalls::none()),
            tasks: Mutex::new(Vec::new()),
            closed: AtomicBool::new(false),
            log,
        });
        host.judge_damage().await?;
        host.bury_outlived().await?;
        let destroyed: Vec<ReplicaKey> =
            host.log.replicas().into_iter().filter_map(|(key, state)| state.tombstone.then_some(key)).collect();
        let disk = Arc::clone(&host.components.disk);
        blocking(&host.components.disk, move || checkpoint::sweep(disk.as_ref(), &destroyed)).await??;
        host.load().await?;
        Ok(host)
    }

    /// What is wrong with this node, as far as it knows: the program that runs the host reports in the same list.
    #[must_use]
    pub fn problems(&self) -> &Problems {
        &self.problems
    }

    /// This node's clock. Its time of day is that of most nodes where at least three are known: a wrong clock of this
    /// machine does not move it.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(&self.clocks) as Arc<dyn Clock>
    }

    /// Seconds by which this machine's clock is ahead of the middle one of the nodes; negative: behind.
    #[must_use]
    pub fn clock_offset_s(&self) -> f64 {
        self.clocks.offset_s()
    }

    /// This node should lead no group for this reason, or the reason is gone. While one holds, groups of three voters
    /// and more that it leads go to another caught-up voter within about a second, and it campaigns only when no other
    /// voter does. Repeating it is free.
    pub fn unfit(&self, why: Unfit, holds: bool) {
        self.fitness.note(why, holds);
    }

    /// Owner of the disk.
    #[must_use]
    pub fn superblock(&self) -> Superblock {
        self.superblock
    }

    /// Starts a replica for its refill: before [`Host::born`] it is no member, neither here nor on the disk.
    pub(crate) async fn start_unborn(&self, spec: GroupSpec) -> Result<Group<M>, HostError> {
        match self.group(spec.group) {
            Some(group) if group.0.stopped().is_none() => return Ok(group),
            _ => self.drop_unborn(spec.group).await,
        }
        let _changing = self.changing.lock().await;
        self.start(spec, true).await
    }

    /// Makes a refilled replica a member, durably.
    pub(crate) async fn born(&self, group: &Group<M>) -> Result<(), HostError> {
        let _changing = self.changing.lock().await;
        let spec = group.spec().clone();
        if self.log.state(group.0.key).tombstone {
            return Err(HostError::Destroyed(spec.group, spec.replica));
        }
        self.enroll(&spec).await?;
        let lsn = self.log.update(group.0.key, move |s| (s.spec, s.lost) = (Some(spec), false))?;
        self.log.flushed(lsn).await?;
        group.0.unborn.store(false, Ordering::Release);
        Ok(())
    }

    /// Keeps a second copy of who the members are.
    async fn enroll(&self, spec: &GroupSpec) -> Result<(), HostError> {
        let (disk, spec) = (Arc::clone(&self.components.disk), spec.clone());
        Ok(blocking(&self.components.disk, move || roster::keep(disk.as_ref(), &spec)).await??)
    }

    /// Keeps a task that ends with the host.
    pub(crate) fn keep_task(&self, task: JoinHandle<()>) {
        let mut tasks = self.tasks.lock();
        tasks.retain(|t| !t.is_finished());
        tasks.push(task);
    }

    /// Ends a replica that is not refilled yet.
    pub(crate) async fn drop_unborn(&self, group: PartitionId) {
        let _changing = self.changing.lock().await;
        if let Some(found) = self.group(group).filter(|g| g.0.unborn.load(Ordering::Acquire)) {
            self.groups.write().remove(&group);
            found.0.stop("its refill restarts").await;
        }
    }

    pub(crate) async fn start(&self, spec: GroupSpec, unborn: bool) -> Result<Group<M>, HostError> {
        let key = ReplicaKey { group: spec.group, replica: spec.replica };
        if !unborn {
            self.enroll(&spec).await?;
        }
        let disk = Arc::clone(&self.components.disk);
        let (s, make, d, log) = (spec.clone(), Arc::clone(&self.make), Arc::clone(&disk), self.log.clone());
        let problems = self.problems.clone();
        let cell = blocking(&disk, move || Cell::load(s, make, d, log, problems)).await??;
        let injected = self.settings.injected;
        let store = LogStore::new(self.log.clone(), key, spec.members.len()).inject(&injected);
        let links = Arc::new(GroupLinks {
            net: Arc::clone(&self.components.net),
            addresses: Arc::clone(&self.addresses),
            log: self.log.clone(),
            key,
            disk: Arc::clone(&disk),
            acked: Mutex::new(BTreeMap::new()),
            silent_until: Mutex::new(None),
            clock: Arc::clone(&self.components.clock),
            voters: store.voters(),
            pace: Arc::clone(&self.pace),
            windows: Arc::clone(&self.windows),
            heartbeat: self.settings.timers.heartbeat,
            copies: Mutex::new(BTreeMap::new()),
            stored: watch::Sender::default(),
            notices: Notices::default(),
            traffic: Traffic::default(),
            appended: Arc::clone(&store.appended),
            ack_before_sync: injected.ack_before_sync.into(),
        });
        let config = raft_config(&self.settings)?;
        let hibernating = watch::Sender::new(false);
        let (network, machine) = (Factory(Arc::clone(&links)), Box::new(Sm(Arc::clone(&cell))));
        let raft = erased::start_raft(key.replica.0, config, network, store, machine, hibernating.subscribe()).await?;
        let joined = self.log.state(key).joined;
        let first = spec.members.first().is_some_and(|m| m.replica == spec.replica);
        let founds = if joined { injected.joiner_bootstraps } else { first };
        if founds && !unborn && !raft.is_initialized().await.unwrap_or(true) {
            let nodes: BTreeMap<u64, PeerNode> =
                spec.members.iter().map(|m| (m.replica.0, PeerNode::from(m))).collect();
            // openraft refuses unless the replica is fresh; the check above only spares an error in the log.
            let _ = raft.initialize(nodes).await;
        }
        let group = Group::new(GroupParts {
            spec,
            raft,
            cell,
            log: self.log.clone(),
            disk,
            links,
            settings: self.settings.clone(),
            fitness: Arc::clone(&self.fitness),
            largest: Arc::clone(&self.largest),
            hibernating,
            hibernation_table: Arc::clone(&self.hibernation_table),
            seed: self.components.rng.next_u64(),
            unborn,
            joined,
        });
        self.groups.write().insert(key.group, group.clone());
        Ok(group)
    }

    /// Destroys a replica: its data goes, a tombstone stays. A replica that never was here only gets the tombstone.
    ///
    /// # Errors
    /// Stopped, Io.
    pub async fn destroy_group(&self, group: PartitionId, replica: ReplicaId) -> Result<(), HostError> {
        let _changing = self.changing.lock().await;
        self.check_loaded(group)?;
        let key = ReplicaKey { group, replica };
        let found = self.group(group).filter(|g| g.spec().replica == replica);
        if let Some(found) = found {
            self.groups.write().remove(&group);
            found.0.stop("the replica was destroyed").await;
        }
        self.failed.write().retain(|_, (spec, _)| spec.group != group || spec.replica != replica);
        // The replica that went on in its place may be waiting for its next start.
        let other = self.failed.read().contains_key(&group);
        if !other {
            self.retries.lock().remove(&group);
        }
        self.bury(key).await
    }

    /// Removes the data of a replica that does not run, and leaves a tombstone.
    pub(crate) async fn bury(&self, key: ReplicaKey) -> Result<(), HostError> {
        let tombstone = !self.settings.injected.forgets_tombstones;
        let lsn = self.log.update(key, |s| *s = HardState { tombstone, ..HardState::default() })?;
        self.log.flushed(lsn).await?;
        let disk = Arc::clone(&self.components.disk);
        let remove = move || {
            roster::forget(disk.as_ref(), key)?;
            checkpoint::remove_all(disk.as_ref(), key)
        };
        Ok(blocking(&self.components.disk, remove).await??)
    }

    /// This node's replica of a group.
    #[must_use]
    pub fn group(&self, group: PartitionId) -> Option<Group<M>> {
        self.groups.read().get(&group).cloned()
    }

    /// All running replicas, by group.
    #[must_use]
    pub fn groups(&self) -> Vec<Group<M>> {
        self.groups.read().values().cloned().collect()
    }

    /// Replicas that could not be started, with the reason.
    #[must_use]
    pub fn failed_groups(&self) -> Vec<(GroupSpec, String)> {
        self.failed.read().values().cloned().collect()
    }

    /// Whether this node responded lately. Nodes that share no group with this one count as alive.
    #[must_use]
    pub fn node_alive(&self, node: NodeId) -> bool {
        let dead = self.settings.timers.node_dead;
        node == self.settings.node || self.seen.lock().get(&node).is_none_or(|at| at.elapsed() < dead)
    }

    /// Whether a node has members of this node's groups, as of the last heartbeat.
    #[must_use]
    pub fn is_peer(&self, node: NodeId) -> bool {
        self.seen.lock().contains_key(&node)
    }

    /// Where a node is reached, as set by [`Host::set_address`] or reported by the node itself.
    #[must_use]
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.0.lock().get(&node).cloned()
    }

    /// All addresses that [`Host::address`] knows.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.addresses.0.lock().values().cloned().collect()
    }

    /// A node's address changed since memberships named it.
    pub fn set_address(&self, node: NodeId, addr: String) {
        self.addresses.0.lock().insert(node, addr);
    }

    /// Counters of the log.
    #[must_use]
    pub fn log_stats(&self) -> LogStats {
        self.log.stats()
    }

    /// Why the disk failed, if it did.
    #[must_use]
    pub fn disk_failure(&self) -> Option<String> {
        self.log.failure().borrow().clone()
    }

    /// Stops all groups, writes out the log and releases the disk's threads. Proposals under way get Stopped. It waits
    /// some seconds for a disk that does not respond. Then the disk stays locked until the process ends.
    pub async fn shutdown(&self) {
        self.abort_tasks();
        // A replica that waits for a full disk ends when the log does.
        let groups = self.groups();
        let stops = groups.iter().map(|group| group.0.stop("the host is shut down"));
        if tokio::time::timeout(STOP, futures::future::join_all(stops)).await.is_err() {
            tracing::warn!("not all replicas have stopped after {STOP:?}; this node ends all the same");
        }
        if tokio::time::timeout(CLOSE, self.log.close()).await.is_err() {
            // What was acknowledged is on the disks of a quorum. This one may still write, so it stays locked.
            tracing::warn!(
                "the disk of the log does not answer for {CLOSE:?}; this node ends without its last entries"
            );
            return;
        }
        // The thread that loads a replica cannot be stopped, and may still remove files.
        if self.loading.read().is_empty() {
            self.components.disk.release();
        }
    }

    /// Stops at once, as a killed process would: nothing more is written or sent.
    pub fn abort(&self) {
        self.abort_tasks();
        self.log.abort();
        for group in self.groups() {
            tokio::spawn(async move { group.0.stop("aborted").await });
        }
        self.groups.write().clear();
        self.components.disk.release();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    fn abort_tasks(&self) {
        self.closed.store(true, Ordering::Release);
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
    }

    /// Reports a wrong clock, and leads nothing with it.
    pub(crate) fn look_at_clock(&self, peers: &BTreeSet<NodeId>) {
        let injected = self.settings.injected;
        if injected.lone_clock {
            return;
        }
        let verdict = self.clocks.judge(peers);
        if injected.clock_fault_stays && verdict == ClockVerdict::Right {
            return;
        }
        self.fitness.note(Unfit::Clock, matches!(verdict, ClockVerdict::Wrong(_)));
        self.problems.note(CLOCK_FAULT, "", verdict.text());
    }
}

#[async_trait]
impl<M: Machine> PeerHandler for Host<M> {
    async fn handle(&self, from: NodeId, request: PeerRequest) -> PeerReply {
        if let Some(at) = self.seen.lock().get_mut(&from) {
            *at = Instant::now();
        }
        match &request.body {
            PeerBody::Time(hibernating_groups) => return PeerReply(self.reply_to_heartbeat(from, hibernating_groups)),
            _ if self.is_loading(request.group) => return PeerReply(PeerReplyBody::Refused(LOADING.into())),
            PeerBody::Census => return PeerReply(self.told_census(request.group, request.to)),
            _ => {}
        }
        let Some(group) = self.group(request.group) else {
            self.stray_calls.lock().note(request.to);
            return PeerReply(PeerReplyBody::Refused(format!("no replica of group {} here", request.group)));
        };
        if group.spec().replica != request.to {
            let here = group.spec().replica;
            return PeerReply(PeerReplyBody::Refused(format!("replica {} is not here, {here} is", request.to)));
        }
        if let PeerBody::Refill(to) = request.body {
            return PeerReply(group.refill(to).await);
        }
        PeerReply(group.0.serve(request.body).await)
    }

    fn met(&self, from: NodeId, address: &str) {
        let known = self.addresses.0.lock().get(&from).cloned();
        let before = known.or_else(|| self.peers().get(&from).map(|m| m.addr.clone()));
        if before.is_some_and(|before| before != address) {
            tracing::info!("node {from} is at {address} now");
            self.set_address(from, address.to_owned());
        }
    }

    fn closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }
}

/// A failed disk stops every group on it (PROTOCOL 28).
pub(crate) async fn disk_failure<M: Machine>(
    weak: Weak<Host<M>>,
    mut failed: tokio::sync::watch::Receiver<Option<String>>,
) {
    let Ok(why) = failed.wait_for(Option::is_some).await.map(|why| why.clone().unwrap_or_default()) else { return };
    let Some(host) = weak.upgrade() else { return };
    for group in host.groups() {
        group.0.stop(&why).await;
    }
}
