//! Deleting -> gone: after the sessions have ended, the volume's objects are deleted, then its replicas are destroyed.

use super::{
    catalog::open_checked,
    context::{JobContext, volume_item},
    ledger::retire,
    lost::{abandon, is_lost},
    objects::{PAGE, lives_of, objects_of},
};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterCommand, record::Volume};
use fusefs_data_path::{ObjectStore, object::Kept};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_types::{Failure, Hlc, ObjectId, PartitionId, VolumeId, cluster::VolumeState};
use std::{collections::BTreeMap, sync::Arc};

/// Objects that could not be deleted are tried again after this.
const LOCKED_NS: u64 = 600_000_000_000;
/// Most of them that are remembered for the message.
const KEPT_MAX: usize = 1000;

/// See the module.
pub(super) struct DeletionJob<'a> {
    cx: JobContext<'a>,
    /// Volumes with objects that could not be deleted: when to try again (boot ns), and why.
    locked: BTreeMap<VolumeId, (u64, String)>,
}

impl<'a> DeletionJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, locked: BTreeMap::new() }
    }
}

#[async_trait]
impl BackgroundJob for DeletionJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let deleting: Vec<Volume> =
            self.cx.view(|s| s.volumes().filter(|v| v.state == VolumeState::Deleting).cloned().collect());
        {
            let mut memory = self.cx.memory.lock();
            memory.deleting.retain(|id, _| deleting.iter().any(|v| v.id == *id));
            self.locked.retain(|id, _| deleting.iter().any(|v| v.id == *id));
            memory.removed.retain(|id, _| deleting.iter().any(|v| v.id == *id));
        }
        for v in deleting {
            match attempts.run(&volume_item(&v), self.delete_volume_step(&v)).await {
                Ok(()) => self.cx.memory.lock().deleting.remove(&v.id),
                Err(why) => self.cx.memory.lock().deleting.insert(v.id, why.to_string()),
            };
        }
        Ok(())
    }
}

impl DeletionJob<'_> {
    async fn delete_volume_step(&mut self, v: &Volume) -> JobResult {
        if let Some((_, why)) = self.locked.get(&v.id).filter(|(until, _)| *until > self.cx.clock.boot_ns()) {
            return Err(Setback::Waits(why.clone()));
        }
        if is_lost(&self.cx, v) {
            return abandon(&self.cx, v).await;
        }
        let sessions = self.cx.view(|s| s.sessions().filter(|x| x.volume == v.id).count());
        if sessions > 0 {
            return Err(Setback::Waits(format!("{sessions} sessions are being ended")));
        }
        // Its objects stay until the catalog has dropped its backups, and as long as its other points need them.
        let points = self.cx.view(|s| {
            let (family, branch) = s.branch_of(v.id)?;
            let is_saving = branch.is_saving();
            Some((family.id, is_saving || !family.is_published(), is_saving || !branch.points.is_empty()))
        });
        match points {
            Some((_, true, true)) => {
                let memory = self.cx.memory.lock();
                let why = self.cx.view(|s| memory.backup.obstacle(s, v.id).map(str::to_owned));
                return Err(Setback::Waits(why.unwrap_or_else(|| "its restore points are being updated".into())));
            }
            Some((_, false, true)) => return Ok(retire(&self.cx, v).await?),
            Some((family, ..)) => drop(open_checked(&self.cx, family).await?),
            None => {}
        }
        // A volume that was never ready has no objects, and perhaps not even partitions that could be asked.
        if v.served {
            let store = self.cx.view(|s| s.store_of(v.id, v.store)).ok_or("its store is unknown")?;
            let store = self.cx.stores.open(&store).await?;
            let mut kept = Vec::new();
            self.cx.memory.lock().removed.remove(&v.id); // each try begins with the first object
            for (position, p) in v.partitions.iter().enumerate() {
                let floor = self.cx.view(|s| s.needs(v.id, position).floor);
                self.delete_objects(v, (*p, floor), &store, &mut kept).await?;
            }
            if let Some((key, error)) = kept.first() {
                let until = self.cx.clock.boot_ns().saturating_add(LOCKED_NS);
                let many = if kept.len() < KEPT_MAX { "" } else { " or more" };
                let why = format!("{}{many} of its objects cannot be deleted, for example {key}: {error}", kept.len());
                self.locked.insert(v.id, (until, why.clone()));
                return Err(why.into());
            }
        }
        self.cx.commit(ClusterCommand::VolumeGone(v.id)).await?;
        tracing::info!(volume = v.spec.name, "volume deleted");
        Ok(())
    }

    /// Deletes every object that can be deleted, except those born up to `floor`, which are the source's of a clone.
    /// `kept` gets some of the others.
    async fn delete_objects(
        &self,
        volume: &Volume,
        (partition, floor): (PartitionId, Hlc),
        store: &Arc<dyn ObjectStore>,
        kept: &mut Vec<Kept>,
    ) -> Result<(), Failure> {
        let mut after = None;
        loop {
            let (page, keys): (Vec<ObjectId>, Vec<String>) = if floor == Hlc(0) {
                objects_of(&self.cx, partition, after).await?.into_iter().map(|id| (id, id.key())).unzip()
            } else {
                let lives = lives_of(&self.cx, partition, after, PAGE).await?;
                let own = lives.iter().filter(|o| o.birth > floor).map(|o| o.id.key());
                (lives.iter().map(|o| o.id).collect(), own.collect())
            };
            let stay = if keys.is_empty() { Ok(Vec::new()) } else { store.delete_each(&keys).await };
            let stay = stay.map_err(|e| e.of(volume.store).within("deleting objects"))?;
            let gone = page.len().saturating_sub(stay.len()) as u64;
            *self.cx.memory.lock().removed.entry(volume.id).or_default() += gone;
            kept.extend(stay);
            kept.truncate(KEPT_MAX);
            if page.len() < PAGE as usize {
                return Ok(());
            }
            after = page.last().copied();
        }
    }
}
