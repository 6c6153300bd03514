//! Carries plans out: records first, then the effect, then the record that it is done.

use super::{
    contract::{MountSpec, Runtime, Unstaged},
    health::MountProblem,
    helper::{Bind, Helpers, Space},
    io_fault,
    model::{PublishRequest, StageRequest, VolumeId},
    mounts::{self, Mounts},
    options::MountOptions,
    paths::hashed,
    plan::{self, BindPlan, MountHealth, PublishPlan, StagePlan, UnstagePlan, VolumeView},
    records::{Phase, Records, StageRecord, TargetRecord, VolumeRecords},
    room::{self, RoomWatch},
};
use crate::{
    CsiResult, Fault,
    inflight::{Busy, Inflight},
    step::step,
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// Settings of the node half.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// Name of the node.
    pub node: String,
    /// Directory of the records; survives reboots.
    pub records: PathBuf,
    /// Most volumes on this node; 0 = the orchestrator decides.
    pub max_volumes: i64,
    /// Most pods on this node, as soon as that is known: volumes leave room for others among them. Closed without a
    /// number = pods do not count.
    pub most_pods: watch::Receiver<Option<u64>>,
    /// Topology segments.
    pub topology: HashMap<String, String>,
    /// How long a probe of a mount may take in calls that need its result.
    pub look_timeout: Duration,
    /// The same for statistics, which are asked for often.
    pub stats_timeout: Duration,
    /// How long a bind mount may take (a subdirectory needs the server).
    pub bind_timeout: Duration,
    /// After this, NodeUnstageVolume parks what could not be flushed.
    pub unstage_timeout: Duration,
}

impl NodeSettings {
    /// Defaults.
    pub fn new(node: impl Into<String>, records: impl Into<PathBuf>) -> NodeSettings {
        NodeSettings {
            node: node.into(),
            records: records.into(),
            max_volumes: 0,
            most_pods: watch::channel(None).1,
            topology: HashMap::new(),
            look_timeout: Duration::from_secs(5),
            stats_timeout: Duration::from_millis(900),
            bind_timeout: Duration::from_secs(20),
            unstage_timeout: Duration::from_secs(90),
        }
    }

    /// Most volumes on this node, as far as it is known now; 0 = the orchestrator decides.
    pub fn most_volumes(&self) -> i64 {
        let is_asked_for = self.most_pods.has_changed().is_ok();
        let pods = self.most_pods.borrow().or(is_asked_for.then_some(room::USUAL_PODS));
        room::among_pods(self.max_volumes, pods)
    }
}

/// Something that users should know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A mount ended before everything was in the object store.
    Parked(VolumeId, String),
    /// All processes that held a mount were gone; it was made again.
    Remounted(VolumeId),
    /// A mount returned only errors, because its session had ended; it was made again.
    Renewed(VolumeId),
    /// The node lost the volume while it was away; what was left of its mount was removed.
    Retired(VolumeId),
    /// A mount was there without its records; they were written again.
    Found(VolumeId),
    /// A pod's bind mount was replaced.
    Rebound(VolumeId, PathBuf),
    /// A repair failed; it is tried again.
    Failed(VolumeId, String),
    /// The node has room for few more volumes: how many it has, and how many it takes.
    NearlyFull(usize, i64),
    /// The volume was mounted without the data in this parked journal.
    JournalParked(VolumeId, PathBuf),
    /// A volume that several nodes may mount has `close: journal`.
    SharedDeferredClose(VolumeId),
    /// A pod has left, and files that it closed may be only in the journal.
    NotFlushed(VolumeId, String),
}

/// Where events go.
pub trait Events: Send + Sync + 'static {
    /// Must not block.
    fn tell(&self, event: Event);
}

/// Writes events into the log.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogEvents;

impl Events for LogEvents {
    fn tell(&self, event: Event) {
        match event {
            Event::Parked(volume, why) => tracing::warn!(%volume, why, "unstaged with data left in the journal"),
            Event::Remounted(volume) => tracing::warn!(%volume, "every holder of the mount was gone; mounted again"),
            Event::Renewed(volume) => tracing::warn!(%volume, "the mount's session had ended; mounted again"),
            Event::Retired(volume) => {
                tracing::warn!(%volume, "not attached to this node any more; what was left of its mount is removed");
            }
            Event::Found(volume) => {
                tracing::warn!(%volume, "records were lost; written again from the masters' and kubelet's")
            }
            Event::Rebound(volume, target) => {
                tracing::warn!(
                    %volume,
                    target = %target.display(),
                    "bound again; programs with open files need a restart"
                );
            }
            Event::Failed(volume, why) => tracing::warn!(%volume, why, "the volume could not be repaired yet"),
            Event::JournalParked(volume, dir) => {
                tracing::warn!(%volume, dir = %dir.display(), "mounted without the data in a parked journal");
            }
            Event::SharedDeferredClose(volume) => {
                tracing::warn!(%volume, "close: journal gives up close-to-open consistency between nodes");
            }
            Event::NotFlushed(volume, why) => tracing::warn!(%volume, why, "closed files may not be committed yet"),
            Event::NearlyFull(volumes, most) => {
                tracing::warn!(volumes, most, "this node is close to its volume limit");
            }
        }
    }
}

/// Usage and condition of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stats {
    /// The last known space.
    pub space: Option<Space>,
    /// None = healthy.
    pub abnormal: Option<MountProblem>,
}

/// The node half.
pub struct NodeEngine {
    pub(super) settings: NodeSettings,
    pub(super) records: Records,
    pub(super) runtime: Arc<dyn Runtime>,
    pub(super) helpers: Helpers,
    pub(super) events: Arc<dyn Events>,
    busy: Inflight,
    pub(super) spaces: Mutex<HashMap<VolumeId, Space>>,
    pub(super) room: Mutex<RoomWatch>,
}

impl NodeEngine {
    /// Opens the records.
    pub fn open(
        settings: NodeSettings,
        runtime: Arc<dyn Runtime>,
        helpers: Helpers,
        events: Arc<dyn Events>,
    ) -> io::Result<Arc<NodeEngine>> {
        let records = Records::open(&settings.records)?;
        let (busy, spaces, room) = (Inflight::default(), Mutex::default(), Mutex::default());
        Ok(Arc::new(NodeEngine { settings, records, runtime, helpers, events, busy, spaces, room }))
    }

    /// Settings.
    pub fn settings(&self) -> &NodeSettings {
        &self.settings
    }

    /// Excludes other calls for the volume; waits a little for upkeep.
    pub async fn enter(&self, volume: &VolumeId) -> CsiResult<Busy> {
        self.busy.enter_after_upkeep(volume.as_str()).await
    }

    /// Excludes calls for the volume, which wait meanwhile.
    pub fn upkeep(&self, volume: &VolumeId) -> CsiResult<Busy> {
        self.busy.upkeep(volume.as_str())
    }

    pub(super) fn load(&self, volume: &VolumeId) -> CsiResult<VolumeRecords> {
        self.records.load(volume).map_err(|e| io_fault("reading the node's records", &e))
    }

    pub(super) fn mounts(&self) -> CsiResult<Mounts> {
        Mounts::read().map_err(|e| io_fault("reading mountinfo", &e))
    }

    /// How the mount on top of `path` responds; it is not probed when there is none of ours.
    pub(super) async fn health(&self, mounts: &Mounts, path: &Path) -> MountHealth {
        match mounts.top(path).filter(|m| plan::ours(m)) {
            Some(_) => self.helpers.look(path, self.settings.look_timeout).await.0,
            None => MountHealth::Silent,
        }
    }

    /// NodeStageVolume.
    pub async fn stage(&self, request: &StageRequest) -> CsiResult<()> {
        step("node.stage.entered");
        let mut records = self.load(&request.volume)?;
        if records.stage.as_ref().is_some_and(|s| plan::outlived(s, request)) {
            self.retire(&records).await?;
            records.stage = None;
        }
        if let Some(stage) = &records.stage {
            self.runtime.adopt(&spec(stage)).await?;
        }
        let mut mounts = self.mounts()?;
        let mut health = self.health(&mounts, &request.staging).await;
        let view = VolumeView { records: &records, mounts: &mounts, health };
        // A mount that the volume has elsewhere may serve pods. Then the request is refused below.
        if health == MountHealth::Poisoned && !plan::elsewhere(view, request) {
            let record = StageRecord::new(request, Phase::Made);
            let recorded = records.stage.as_ref().filter(|s| s.staging == request.staging);
            self.take_off(&records, &spec(recorded.unwrap_or(&record))).await?;
            (mounts, health) = (self.mounts()?, MountHealth::Silent);
        }
        let view = VolumeView { records: &records, mounts: &mounts, health };
        let request = &plan::inherited(view, request);
        let mut record = StageRecord::new(request, Phase::Made);
        match plan::stage(view, request)? {
            StagePlan::Adopt if records.stage.as_ref() == Some(&record) => return Ok(()),
            StagePlan::Adopt => {}
            StagePlan::Mount { detach } => {
                record.phase = Phase::Making;
                self.put_stage(&record)?;
                step("node.stage.recorded");
                self.mount(&record, detach).await?;
                step("node.stage.mounted");
                record.phase = Phase::Made;
            }
        }
        self.put_stage(&record)?;
        step("node.stage.promised");
        if records.targets.is_empty() { Ok(()) } else { self.rebind(&request.volume).await }
    }

    /// Takes dead layers off and mounts. Returns Ok only when a client responds at the root.
    pub(super) async fn mount(&self, record: &StageRecord, detach: usize) -> CsiResult<()> {
        let path = &record.staging;
        mounts::detach(path, detach).map_err(|e| io_fault(format_args!("detaching {}", path.display()), &e))?;
        if detach == 0 || self.mounts()?.top(path).is_none() {
            mounts::make_target(path).map_err(|e| io_fault(format_args!("making {}", path.display()), &e))?;
        }
        step("node.mount.ready");
        self.runtime.stage(&spec(record)).await?;
        step("node.mount.made");
        let mounts = self.mounts()?;
        let served = mounts.top(path).is_some_and(|m| m.source == plan::source(&record.name))
            && self.health(&mounts, path).await == MountHealth::Alive;
        if served {
            self.warn_of_journals(record).await;
            Ok(())
        } else {
            Err(Fault::unavailable(format!("the mount at {} does not answer", path.display())))
        }
    }

    fn put_stage(&self, record: &StageRecord) -> CsiResult<()> {
        self.records.put_stage(record).map_err(|e| io_fault("writing the node's records", &e))
    }

    /// NodeUnstageVolume.
    pub async fn unstage(&self, volume: &VolumeId, path: &Path) -> CsiResult<()> {
        step("node.unstage.entered");
        let records = self.load(volume)?;
        let mounts = self.mounts()?;
        let health = self.health(&mounts, path).await;
        let decided = plan::unstage(VolumeView { records: &records, mounts: &mounts, health }, path)?;
        let found =
            mounts.top(path).and_then(|m| m.source.strip_prefix(super::model::SOURCE_PREFIX)).unwrap_or_default();
        let record = records.stage.filter(|r| r.staging == path);
        match decided {
            // The directory may be protected all the same: the record of its mount was lost.
            UnstagePlan::Nothing => return unprotect(path),
            UnstagePlan::Detach(n) => {
                mounts::detach(path, n).map_err(|e| io_fault(format_args!("detaching {}", path.display()), &e))?;
                let why = "every holder of the mount was gone; what is not in the object store is in its journal";
                self.events.tell(Event::Parked(volume.clone(), why.into()));
            }
            UnstagePlan::Forget | UnstagePlan::Unmount => {
                if let Some(record) = &record {
                    self.put_stage(&StageRecord { phase: Phase::Ending, ..record.clone() })?;
                    step("node.unstage.recorded");
                }
                let spec = record.as_ref().map_or_else(|| unrecorded(volume, found, path), spec);
                if let Unstaged::Parked(why) = self.runtime.unstage(&spec, self.settings.unstage_timeout).await? {
                    self.events.tell(Event::Parked(volume.clone(), why));
                }
            }
        }
        step("node.unstage.unmounted");
        // The directory under a mount that died is still protected, and the orchestrator wants to remove it.
        if self.mounts()?.top(path).is_some() {
            return Err(Fault::unavailable(format!("something is still mounted at {}", path.display())));
        }
        unprotect(path)?;
        step("node.unstage.unprotected");
        self.forget(volume, &records.targets)?;
        step("node.unstage.forgotten");
        Ok(())
    }

    /// Removes the records of a volume whose mount is gone.
    fn forget(&self, volume: &VolumeId, targets: &[TargetRecord]) -> CsiResult<()> {
        self.spaces.lock().remove(volume);
        let removed = targets.iter().try_for_each(|t| self.records.remove_target(volume, &t.target));
        let removed = removed.and_then(|()| self.records.remove_stage(volume));
        removed.map_err(|e| io_fault("removing the node's records", &e))
    }

    /// NodePublishVolume.
    pub async fn publish(&self, request: &PublishRequest) -> CsiResult<()> {
        step("node.publish.entered");
        let mut repaired = false;
        loop {
            let records = self.load(&request.volume)?;
            let mounts = self.mounts()?;
            let health = self.health(&mounts, &request.staging).await;
            match plan::publish(VolumeView { records: &records, mounts: &mounts, health }, request)? {
                PublishPlan::Target(decided) => return self.bind_recorded(request, decided).await,
                PublishPlan::Repair if repaired => {
                    return Err(Fault::unavailable(format!("volume {} cannot be mounted again", request.volume)));
                }
                PublishPlan::Repair => self.repair(&request.volume).await?,
            }
            repaired = true;
        }
    }

    async fn bind_recorded(&self, request: &PublishRequest, decided: BindPlan) -> CsiResult<()> {
        let record = |phase| {
            let record = TargetRecord::new(request, phase);
            self.records.put_target(&record).map_err(|e| io_fault("writing the node's records", &e))
        };
        if decided != BindPlan::Keep {
            record(Phase::Making)?;
            step("node.publish.recorded");
            self.bind(request, decided).await?;
        }
        record(Phase::Made)?;
        step("node.publish.promised");
        Ok(())
    }

    /// Carries out what was decided about a target.
    pub(super) async fn bind(&self, request: &PublishRequest, decided: BindPlan) -> CsiResult<()> {
        let target = &request.target;
        let at = |what: &str| format!("{what} {}", target.display());
        let detach = match decided {
            BindPlan::Keep => return Ok(()),
            // Flags of the copies in other mount namespaces cannot be changed from here, so the mount is replaced.
            BindPlan::Flags => 1,
            BindPlan::Bind { detach } => detach,
        };
        mounts::detach(target, detach).map_err(|e| io_fault(at("detaching"), &e))?;
        if self.mounts()?.top(target).is_some() {
            return Err(Fault::unavailable(at("something was mounted meanwhile at")));
        }
        mounts::make_target(target).map_err(|e| io_fault(at("making"), &e))?;
        if let Err(error) = mounts::protect(target, true) {
            tracing::debug!(%error, "the directory underneath stays writable");
        }
        step("node.bind.ready");
        let subdir = request.subdir.as_str();
        let bind = Bind {
            from: request.staging.clone(),
            subdir: subdir.to_owned(),
            target: target.clone(),
            group: request.capability.group.filter(|_| !request.bind_read_only()),
            flags: plan::flags(request),
        };
        let bound = self.helpers.bind(bind, self.settings.bind_timeout).await;
        bound.map_err(|e| match e.kind() {
            io::ErrorKind::NotFound => Fault::not_found(format!("the volume has no directory {subdir}")),
            _ => io_fault(at("binding"), &e),
        })?;
        step("node.bind.bound");
        mounts::set_flags(target, plan::flags(request)).map_err(|e| io_fault(at("setting flags of"), &e))?;
        step("node.bind.flagged");
        Ok(())
    }

    /// NodeUnpublishVolume.
    pub async fn unpublish(&self, volume: &VolumeId, target: &Path) -> CsiResult<()> {
        step("node.unpublish.entered");
        let records = self.load(volume)?;
        let mounts = self.mounts()?;
        let view = VolumeView { records: &records, mounts: &mounts, health: MountHealth::Silent };
        let layers = plan::unpublish(view, target)?;
        if let Some(stage) = &records.stage {
            self.flush_closed(stage, &mounts, target).await;
        }
        if let Some(record) = records.targets.iter().find(|t| t.target == target) {
            let ending = TargetRecord { phase: Phase::Ending, ..record.clone() };
            self.records.put_target(&ending).map_err(|e| io_fault("writing the node's records", &e))?;
            step("node.unpublish.recorded");
        }
        let at = |what: &str| format!("{what} {}", target.display());
        mounts::detach(target, layers).map_err(|e| io_fault(at("detaching"), &e))?;
        if self.mounts()?.top(target).is_some() {
            return Err(Fault::unavailable(at("something is still mounted at")));
        }
        step("node.unpublish.detached");
        mounts::remove_target(target).map_err(|e| io_fault(at("removing"), &e))?;
        step("node.unpublish.removed");
        self.records.remove_target(volume, target).map_err(|e| io_fault("removing the node's records", &e))?;
        step("node.unpublish.forgotten");
        Ok(())
    }

    /// NodeGetVolumeStats.
    pub async fn stats(&self, volume: &VolumeId, path: &Path) -> CsiResult<Stats> {
        let records = self.load(volume)?;
        let stage = self.of_volume(&records, path)?;
        let mounts = self.mounts()?;
        let known = self.spaces.lock().get(volume).copied();
        let abnormal = |problem| Ok(Stats { space: known, abnormal: Some(problem) });
        match (mounts.top(path), mounts.top(&stage.staging)) {
            (None, _) | (_, None) => return abnormal(MountProblem::NotMounted),
            (Some(m), Some(s)) if m.device != s.device => return abnormal(MountProblem::StaleMount),
            _ => {}
        }
        match self.helpers.look(&stage.staging, self.settings.stats_timeout).await {
            (MountHealth::Alive, Some(space)) => {
                self.spaces.lock().insert(volume.clone(), space);
                Ok(Stats { space: Some(space), abnormal: None })
            }
            (MountHealth::Dead, _) => abnormal(MountProblem::NotServed),
            (MountHealth::Poisoned, _) => abnormal(MountProblem::SessionEnded),
            _ => abnormal(MountProblem::Unresponsive),
        }
    }

    /// NodeGetVolumeHealth. A `target` whose publication has not succeeded is judged by the volume's staging mount.
    pub async fn problem(&self, volume: &VolumeId, target: Option<&Path>) -> CsiResult<Option<MountProblem>> {
        let records = self.load(volume)?;
        let stage = records.stage.as_ref().ok_or_else(|| Fault::not_found("the volume is not staged on this node"))?;
        let published = target.filter(|path| records.targets.iter().any(|t| t.target == *path));
        Ok(self.stats(volume, published.unwrap_or(&stage.staging)).await?.abnormal)
    }

    /// NodeExpandVolume: the masters have raised the quota. Returns the size in bytes as far as it is known.
    pub async fn expand(&self, volume: &VolumeId, path: &Path) -> CsiResult<Option<u64>> {
        Ok(self.stats(volume, path).await?.space.map(|s| s.bytes))
    }

    fn of_volume(&self, records: &VolumeRecords, path: &Path) -> CsiResult<StageRecord> {
        let known = |s: &&StageRecord| s.staging == path || records.targets.iter().any(|t| t.target == path);
        let stage = records.stage.as_ref().filter(known).cloned();
        stage.ok_or_else(|| Fault::not_found(format!("the volume is not at {} on this node", path.display())))
    }
}

/// Lets the orchestrator remove the directory of a mount that is gone.
pub(super) fn unprotect(path: &Path) -> CsiResult<()> {
    mounts::protect(path, false).map_err(|e| io_fault(format_args!("unprotecting {}", path.display()), &e))
}

/// What the runtime needs of a record.
pub(super) fn spec(record: &StageRecord) -> MountSpec {
    MountSpec {
        key: hashed(record.volume.as_str().as_bytes()),
        volume: record.volume.as_str().to_owned(),
        name: record.name.clone(),
        staging: record.staging.clone(),
        read_only: record.capability.read_only(),
        options: record.capability.options.clone(),
        generation: record.generation,
    }
}

/// The same for a mount that is there without a record.
fn unrecorded(volume: &VolumeId, name: &str, path: &Path) -> MountSpec {
    MountSpec {
        key: hashed(volume.as_str().as_bytes()),
        volume: volume.as_str().to_owned(),
        name: name.to_owned(),
        staging: path.to_owned(),
        read_only: false,
        options: MountOptions::default(),
        generation: 0,
    }
}
