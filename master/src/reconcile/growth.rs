//! Adds partitions to the volumes that need them (`docs/design/growth.md`).

use super::{
    context::{JobContext, volume_item},
    create::create_partition,
    level::raise,
    rating::rate,
};
use crate::{core::Halt, memory::Memory};
use async_trait::async_trait;
use fusefs_cluster_state::{
    ClusterCommand, GrowthBugs,
    command::growth::{AddPartition, GrowthCommand, PartitionReady},
    growth::place_next,
    record::Volume,
};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_types::{PartitionId, VolumeId, cluster::VolumeState, problems::SPACE, trash::kept_seconds, txn::Internal};
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Partitions that are being added in the cluster at a time.
const PENDING_MAX: usize = 16;
/// One that does not run after so many times `replace_after_ms` is placed anew.
const PATIENCE_TIMES: u64 = 2;

/// See the module.
pub(super) struct GrowthJob<'a> {
    cx: JobContext<'a>,
    /// Since when this master has been making each pending partition (boot ns).
    begun: Mutex<BTreeMap<PartitionId, u64>>,
}

impl<'a> GrowthJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, begun: Mutex::default() }
    }
}

#[async_trait]
impl BackgroundJob for GrowthJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let pending: Vec<(Volume, PartitionId)> = self
            .cx
            .view(|s| s.volumes().filter_map(|v| s.pending_partition(v.id).map(|p| (v.clone(), p.id))).collect());
        self.begun.lock().retain(|id, _| pending.iter().any(|(_, p)| p == id));
        for add in self.next_additions(PENDING_MAX.saturating_sub(pending.len())) {
            // If the commit fails, the next round plans again.
            let _ = self.log_growth(GrowthCommand::Add(add)).await;
        }
        join_all(pending.iter().map(|(v, partition)| attempts.tend(volume_item(v), self.tend_pending(v, *partition))))
            .await;
        Ok(())
    }
}

impl GrowthJob<'_> {
    async fn log_growth(&self, command: GrowthCommand) -> Result<(), String> {
        self.cx.commit(ClusterCommand::Growth(command)).await.map(drop).map_err(Halt::into_text)
    }

    /// Volumes that need another partition, and are not gaining one.
    fn wanting(&self, memory: &Memory) -> Vec<VolumeId> {
        let Some(ratings) = &memory.growth.ratings else { return Vec::new() };
        self.cx.view(|s| {
            let ready = s.volumes().filter(|v| v.state == VolumeState::Ready).map(|v| v.id);
            let wants = |id: &VolumeId| ratings.is_cramped(*id) || s.wished_partitions(*id).is_some();
            ready.filter(wants).filter(|id| s.pending_partition(*id).is_none()).collect()
        })
    }

    /// At most so many partitions to add now.
    fn next_additions(&self, most: usize) -> Vec<AddPartition> {
        let wanting = self.wanting(&self.cx.memory.lock());
        let mut living = if wanting.is_empty() { Vec::new() } else { self.cx.candidates() };
        let (mut memory, mut additions, mut unmet) = (self.cx.memory.lock(), Vec::new(), BTreeMap::new());
        let lacks_disk =
            |node| memory.nodes.get(&node).is_some_and(|n| n.heartbeat.faults.iter().any(|f| f.key == SPACE));
        living.retain(|c| !lacks_disk(c.node));
        self.cx.view(|s| {
            for v in wanting.iter().filter_map(|id| s.volume(*id)) {
                if additions.len() >= most {
                    break;
                }
                let below = memory.growth.ratings.as_ref().map_or(0, |ratings| ratings.takes_percent(v));
                match place_next(s, v, &living, below) {
                    Ok(nodes) => {
                        living.iter_mut().filter(|c| nodes.contains(&c.node)).for_each(|c| c.replicas += 1);
                        additions.push(AddPartition { volume: v.id, had: v.partitions.len() as u32, nodes });
                    }
                    Err(why) => unmet.extend(s.wished_partitions(v.id).map(|_| (v.id, why))),
                }
            }
        });
        memory.growth.unmet = unmet;
        additions
    }

    async fn tend_pending(&self, v: &Volume, partition: PartitionId) -> JobResult {
        let now = self.cx.clock.boot_ns();
        let begun = *self.begun.lock().entry(partition).or_insert(now);
        if let Err(why) = self.prepare_pending(v, partition).await {
            let waited_ms = self.cx.clock.boot_ns().saturating_sub(begun) / 1_000_000;
            if waited_ms >= self.cx.settings.replace_after_ms.saturating_mul(PATIENCE_TIMES)
                && self.log_growth(GrowthCommand::Abandon(partition)).await.is_ok()
            {
                tracing::warn!(volume = v.spec.name, %partition, %why, "a new partition is given up");
            }
            return Err(why);
        }
        // It runs. What it may still wait for is no reason to give it up.
        self.begun.lock().insert(partition, now);
        if self.log_growth(GrowthCommand::Ready(PartitionReady { partition, generation: v.generation })).await.is_ok() {
            tracing::info!(volume = v.spec.name, %partition, "the volume has gained a partition");
            let mut memory = self.cx.memory.lock();
            memory.is_ready(v.id, self.cx.clock.boot_ns());
            memory.growth.rated = 0;
            drop(memory);
            rate(&self.cx); // the next round must count this one
        }
        Ok(())
    }

    /// Gives a pending partition its replicas, level and trash retention. The error says what it lacks.
    async fn prepare_pending(&self, v: &Volume, partition: PartitionId) -> JobResult {
        let waits = |why: &str| Setback::Waits(why.to_owned());
        let store = self.cx.view(|s| s.store_of(v.id, v.store)).ok_or("its store is unknown")?;
        let credentials = self.cx.stores.credentials(&store).await.map_err(|r| r.message)?;
        if let Some(unready) = create_partition(&self.cx, v, (partition, None), &store, &credentials).await.pop() {
            return Err(waits(&format!("{unready:?}")));
        }
        let (own, level) = {
            let memory = self.cx.memory.lock();
            let level_of = |p: &PartitionId| memory.leaders.get(p).map(|leader| leader.level);
            (level_of(&partition), v.partitions.iter().filter_map(level_of).max())
        };
        let (own, level) = own.zip(level).ok_or_else(|| waits("it or its volume has no leader"))?;
        if own < level {
            raise(&self.cx, (partition, level)).await?;
            return Err(waits("its leader has not reported the volume's level"));
        }
        let is_told = self.cx.view(|s| *s.injected != GrowthBugs::SkipsTrash);
        let Some(seconds) = kept_seconds(&v.spec.labels).filter(|_| is_told) else { return Ok(()) };
        let keep = Internal::SetTrash { keep_ms: seconds.saturating_mul(1000), generation: v.generation };
        self.cx.commands.command(partition, keep).await
    }
}
