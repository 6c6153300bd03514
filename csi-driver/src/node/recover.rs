//! Recovery: the node plugin makes true again what it has promised, at its start and now and then while it runs.

use super::{
    attachments::Attachments,
    engine::{Event, NodeEngine, spec},
    model::VolumeId,
    paths::hashed,
    plan::{self, MountHealth, RepairPlan, VolumeView},
    records::{Phase, StageRecord, VolumeRecords},
};
use crate::{CsiResult, Fault, step::step};
use futures::{StreamExt, stream};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, timeout},
};

/// Volumes that are repaired at once.
const PARALLEL: usize = 16;
/// How long the search for lost records may take, and the query for what is attached to this node.
const FIND_TIMEOUT: Duration = Duration::from_secs(15);
/// Pause between two replies to that query for volumes that do not serve: all nodes send it while metanodes are away.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// A client whose session has ended shows within this time whether it gets a new one.
const RETURN_TIME: Duration = Duration::from_secs(2);

/// What a pass did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pass {
    /// Volumes with records.
    pub volumes: usize,
    /// Volumes that a call works on now.
    pub busy: usize,
    /// Volumes that could not be repaired.
    pub failed: usize,
}

/// What came of one volume: whether it serves; None = a call works on it.
type Repaired = (VolumeId, Option<CsiResult<bool>>);

/// A pass, and the volumes that do not serve after it.
#[derive(Default)]
struct Tally {
    pass: Pass,
    doubtful: Vec<VolumeId>,
}

impl Tally {
    fn count(&mut self, done: Option<Result<Repaired, JoinError>>) {
        match done {
            None | Some(Ok((_, Some(Ok(true))))) => {}
            Some(Ok((_, None))) => self.pass.busy += 1,
            Some(Ok((volume, Some(Ok(false))))) => self.doubtful.push(volume),
            Some(Ok((volume, Some(Err(_))))) => {
                self.pass.failed += 1;
                self.doubtful.push(volume);
            }
            Some(Err(_)) => self.pass.failed += 1,
        }
    }
}

impl NodeEngine {
    /// Looks at every recorded volume once. Volumes with a call in flight are left to that call.
    pub async fn reconcile(self: &Arc<NodeEngine>) -> std::io::Result<Pass> {
        let tally = self.repair_all().await?;
        self.collect().await?;
        Ok(tally.pass)
    }

    async fn repair_all(self: &Arc<NodeEngine>) -> std::io::Result<Tally> {
        let all = self.records.load_all()?;
        let (staged, most) = (all.iter().filter(|v| v.stage.is_some()).count(), self.settings.most_volumes());
        if self.room.lock().must_tell(staged, most) {
            self.events.tell(Event::NearlyFull(staged, most));
        }
        let mut tally = Tally { pass: Pass { volumes: all.len(), ..Pass::default() }, ..Tally::default() };
        let mut running = JoinSet::new();
        for volume in all.iter().filter_map(volume_of) {
            if running.len() >= PARALLEL {
                tally.count(running.join_next().await);
            }
            let (node, volume) = (self.clone(), volume.clone());
            running.spawn(async move {
                let Ok(_busy) = node.upkeep(&volume) else { return (volume, None) };
                let repaired = node.look_after(&volume).await;
                if let Err(fault) = &repaired {
                    node.events.tell(Event::Failed(volume.clone(), fault.message.clone()));
                }
                (volume, Some(repaired))
            });
        }
        while let Some(done) = running.join_next().await {
            tally.count(Some(done));
        }
        Ok(tally)
    }

    /// Ends what is left of volumes that do not serve and are not attached to this node any more, or anew. While that
    /// cannot be found out, they are left alone.
    pub async fn retire_detached(&self, doubtful: &[VolumeId], masters: &dyn Attachments) -> CsiResult<()> {
        // The records are read before the query: the reply may be older than what is recorded later.
        let recorded = doubtful.iter().filter_map(|v| self.load(v).ok()?.stage);
        let suspects: Vec<StageRecord> = recorded.filter(|s| s.generation != 0).collect();
        if suspects.is_empty() {
            return Ok(());
        }
        let attached = timeout(FIND_TIMEOUT, masters.of_node(&self.settings().node)).await;
        let attached = attached.map_err(|_| Fault::unavailable("no master answers"))??;
        let held = |s: &StageRecord| attached.iter().any(|a| a.name == s.name && a.generation == s.generation);
        let over: Vec<StageRecord> = suspects.into_iter().filter(|s| !held(s)).collect();
        let retired = |stage: StageRecord| async move { self.retire_recorded(&stage).await };
        stream::iter(over).for_each_concurrent(PARALLEL, retired).await;
        Ok(())
    }

    /// Makes the runtime remove what no record names.
    async fn collect(&self) -> std::io::Result<()> {
        // Read again: what was staged meanwhile is wanted, too.
        let all = self.records.load_all()?;
        let wanted = all.iter().filter_map(volume_of).map(|v| hashed(v.as_str().as_bytes())).collect();
        self.runtime.collect(&wanted).await;
        Ok(())
    }

    /// [`NodeEngine::reconcile`] and [`NodeEngine::find_lost`] at once and then every `period`, until dropped. Only
    /// `masters` say that an attachment is over: the API server lets go of it before they have fenced the node, and
    /// until then the mount may still write what it has acknowledged.
    pub async fn keep_reconciled(
        self: Arc<NodeEngine>,
        masters: Arc<dyn Attachments>,
        attachments: Arc<dyn Attachments>,
        period: Duration,
    ) {
        let mut ticks = tokio::time::interval(period);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut asked = None;
        loop {
            ticks.tick().await;
            if let Err(error) = self.reconcile_with(&*masters, &*attachments, &mut asked).await {
                tracing::error!(%error, "the node's records cannot be read");
            }
        }
    }

    /// Repairs recorded volumes first, so that they do not wait for masters that are away. While records may be
    /// missing, the runtime removes nothing. `asked`: when the last reply came to [`NodeEngine::retire_detached`].
    async fn reconcile_with(
        self: &Arc<NodeEngine>,
        masters: &dyn Attachments,
        attachments: &dyn Attachments,
        asked: &mut Option<Instant>,
    ) -> std::io::Result<()> {
        let doubtful = self.repair_all().await?.doubtful;
        if !doubtful.is_empty() && asked.is_none_or(|at| at.elapsed() >= ASK_AGAIN) {
            match self.retire_detached(&doubtful, masters).await {
                Ok(()) => *asked = Some(Instant::now()),
                Err(fault) => tracing::warn!(%fault, "volumes that do not serve are left alone for now"),
            }
        }
        match timeout(FIND_TIMEOUT, self.find_lost(attachments)).await {
            Ok(Ok(0)) => {}
            Ok(Ok(_)) => _ = self.repair_all().await?,
            Ok(Err(fault)) => {
                tracing::warn!(%fault, "mounts without records are left alone for now");
                return Ok(());
            }
            Err(_) => {
                tracing::warn!("mounts without records are left alone: no master answers");
                return Ok(());
            }
        }
        self.collect().await
    }

    /// Repairs one volume; the caller has entered it.
    pub(super) async fn repair(&self, volume: &VolumeId) -> CsiResult<()> {
        self.look_after(volume).await.map(|_| ())
    }

    /// The same. False: the volume does not serve, perhaps because its attachment is over.
    async fn look_after(&self, volume: &VolumeId) -> CsiResult<bool> {
        let records = self.load(volume)?;
        self.drop_dead_targets(&records)?;
        let Some(stage) = &records.stage else { return Ok(true) };
        self.runtime.adopt(&spec(stage)).await?;
        let mounts = self.mounts()?;
        let health = self.health(&mounts, &stage.staging).await;
        match plan::repair(VolumeView { records: &records, mounts: &mounts, health }) {
            RepairPlan::Leave => return Ok(false),
            RepairPlan::Clear => return self.take_off(&records, &spec(stage)).await.map(|()| false),
            RepairPlan::Adopt => {
                self.runtime.refresh(&spec(stage)).await;
                return self.rebind(volume).await.map(|()| health == MountHealth::Alive);
            }
            RepairPlan::Foreign => return Err(plan::foreign(&stage.staging)),
            RepairPlan::Renew => {
                // Running containers keep a mount that gets a new session by itself, and would lose a replaced one.
                tokio::time::sleep_until(Instant::now() + RETURN_TIME).await;
                if self.runtime.is_starting(&spec(stage)) || self.health(&mounts, &stage.staging).await != health {
                    return Ok(false);
                }
                self.take_off(&records, &spec(stage)).await?;
                self.mount(stage, 0).await?;
                self.events.tell(Event::Renewed(volume.clone()));
            }
            RepairPlan::Remount { detach } => {
                step("node.repair.entered");
                self.mount(stage, detach).await?;
                step("node.repair.remounted");
                self.events.tell(Event::Remounted(volume.clone()));
            }
        }
        self.rebind(volume).await.map(|()| true)
    }

    /// Forgets targets whose pod directory is gone with the pod.
    fn drop_dead_targets(&self, records: &VolumeRecords) -> CsiResult<()> {
        for t in &records.targets {
            if t.target.parent().is_some_and(|p| matches!(p.try_exists(), Ok(false))) {
                let removed = self.records.remove_target(&t.volume, &t.target);
                removed.map_err(|e| super::io_fault("removing the node's records", &e))?;
            }
        }
        Ok(())
    }

    /// Replaces every promised target that does not show the mount; tries all before it returns.
    pub(super) async fn rebind(&self, volume: &VolumeId) -> CsiResult<()> {
        let records = self.load(volume)?;
        let mut result = Ok(());
        for (target, decided) in plan::rebinds(&records, &self.mounts()?) {
            let Some(record) = records.targets.iter().find(|t| t.target == target && t.phase == Phase::Made) else {
                continue;
            };
            let bound = match decided {
                Ok(decided) => self.bind(&record.request(), decided).await,
                Err(fault) => Err(fault),
            };
            match bound {
                Ok(()) => {
                    step("node.repair.rebound");
                    self.events.tell(Event::Rebound(volume.clone(), target));
                }
                Err(fault) => result = Err(fault),
            }
        }
        result
    }
}

fn volume_of(records: &VolumeRecords) -> Option<&VolumeId> {
    let of_target = || records.targets.first().map(|t| &t.volume);
    records.stage.as_ref().map(|s| &s.volume).or_else(of_target)
}
