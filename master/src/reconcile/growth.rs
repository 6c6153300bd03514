//! Rates partitions, and adds some to the volumes that need them (`docs/internals/growth.md`).

use crate::{
    core::{Halt, Leading},
    memory::{LeaderReport, Memory},
};
use fusefs_cluster_state::{
    ClusterCommand, GrowthBugs,
    command::growth::{AddPartition, GrowthCommand, PartitionReady},
    growth::{PartitionLoad, RoomFacts, place_next},
    level,
    record::Volume,
};
use fusefs_types::{
    PartitionId, VolumeId,
    cluster::VolumeState,
    problems::SPACE,
    trash::{TRASH_LEVEL, kept_seconds},
    txn::Internal,
};
use futures::future::join_all;
use std::collections::BTreeMap;

/// Least time between two ratings. Heartbeats bring news once a second.
const RATE_EVERY_NS: u64 = 100_000_000;
/// A partition counts as active for so long after an operation.
const ACTIVE_NS: u64 = 600_000_000_000;
/// Partitions that are being added in the cluster at a time.
const PENDING_MAX: usize = 16;
/// One that does not run after so many times `replace_after_ms` is placed anew.
const PATIENCE_TIMES: u64 = 2;

impl Leading<'_> {
    pub(super) fn rating_pass(&self) {
        if self.view(|s| s.level()) < level::GROWTH || self.still_listening() {
            return;
        }
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        if memory.growth.ratings.is_some() && now < memory.growth.rated.saturating_add(RATE_EVERY_NS) {
            return;
        }
        let before = memory.growth.ratings.take().unwrap_or_default();
        let lives = |node| memory.silent_ms(node, now) <= self.settings.node_silent_ms;
        let load = |l: &LeaderReport| PartitionLoad {
            memory: if l.memory > 0 { l.memory } else { l.bytes },
            level: l.level,
            is_active: l.active.is_some_and(|at| now.saturating_sub(at) < ACTIVE_NS),
        };
        let living = memory.nodes.iter().filter(|(node, _)| lives(**node));
        let facts = RoomFacts {
            used: living.map(|(node, seen)| (*node, seen.heartbeat.memory_used)).collect(),
            load: &|partition| memory.leaders.get(&partition).filter(|l| lives(l.node)).map(load),
            closed_bytes: self.settings.partition_bytes.max(1),
        };
        let next = self.view(|s| before.next(s, &facts));
        (memory.growth.ratings, memory.growth.rated) = (Some(next), now);
    }

    pub(super) async fn growth_pass(&self) {
        let pending: Vec<(Volume, PartitionId)> =
            self.view(|s| s.volumes().filter_map(|v| s.pending_partition(v.id).map(|p| (v.clone(), p.id))).collect());
        self.memory.lock().growth.begun.retain(|id, _| pending.iter().any(|(_, p)| p == id));
        for add in self.next_additions(PENDING_MAX.saturating_sub(pending.len())) {
            // If the commit fails, the next round plans again.
            let _ = self.log_growth(GrowthCommand::Add(add)).await;
        }
        join_all(pending.iter().map(|(v, partition)| self.tend_pending(v, *partition))).await;
    }

    async fn log_growth(&self, command: GrowthCommand) -> Result<(), String> {
        self.commit(ClusterCommand::Growth(command)).await.map(drop).map_err(Halt::into_text)
    }

    /// Volumes that need another partition, and are not gaining one.
    fn wanting(&self, memory: &Memory) -> Vec<VolumeId> {
        let Some(ratings) = &memory.growth.ratings else { return Vec::new() };
        self.view(|s| {
            let ready = s.volumes().filter(|v| v.state == VolumeState::Ready).map(|v| v.id);
            let wants = |id: &VolumeId| ratings.is_cramped(*id) || s.wished_partitions(*id).is_some();
            ready.filter(wants).filter(|id| s.pending_partition(*id).is_none()).collect()
        })
    }

    /// At most so many partitions to add now.
    fn next_additions(&self, most: usize) -> Vec<AddPartition> {
        let wanting = self.wanting(&self.memory.lock());
        let mut living = if wanting.is_empty() { Vec::new() } else { self.candidates() };
        let (mut memory, mut additions, mut unmet) = (self.memory.lock(), Vec::new(), BTreeMap::new());
        let lacks_disk =
            |node| memory.nodes.get(&node).is_some_and(|n| n.heartbeat.faults.iter().any(|f| f.key == SPACE));
        living.retain(|c| !lacks_disk(c.node));
        self.view(|s| {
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

    async fn tend_pending(&self, v: &Volume, partition: PartitionId) {
        let now = self.clock.boot_ns();
        let begun = *self.memory.lock().growth.begun.entry(partition).or_insert(now);
        if let Err(why) = self.prepare_pending(v, partition).await {
            let waited_ms = self.clock.boot_ns().saturating_sub(begun) / 1_000_000;
            if waited_ms >= self.settings.replace_after_ms.saturating_mul(PATIENCE_TIMES)
                && self.log_growth(GrowthCommand::Abandon(partition)).await.is_ok()
            {
                tracing::warn!(volume = v.spec.name, %partition, why, "a new partition is given up");
            }
            return;
        }
        // It runs. What it may still wait for is no reason to give it up.
        self.memory.lock().growth.begun.insert(partition, now);
        if self.log_growth(GrowthCommand::Ready(PartitionReady { partition, generation: v.generation })).await.is_ok() {
            tracing::info!(volume = v.spec.name, %partition, "the volume has gained a partition");
            let mut memory = self.memory.lock();
            memory.is_ready(v.id, self.clock.boot_ns());
            memory.growth.rated = 0;
            drop(memory);
            self.rating_pass(); // the next round must count this one
        }
    }

    /// Gives a pending partition its replicas, level and trash retention. The error says what it lacks.
    async fn prepare_pending(&self, v: &Volume, partition: PartitionId) -> Result<(), String> {
        let store = self.view(|s| s.store_of(v.id, v.store)).ok_or("its store is unknown")?;
        let credentials = self.stores.credentials(&store).await.map_err(|r| r.message)?;
        if let Some(unready) = self.create_partition(v, (partition, None), &store, &credentials).await.pop() {
            return Err(format!("{unready:?}"));
        }
        let (own, level) = {
            let memory = self.memory.lock();
            let level_of = |p: &PartitionId| memory.leaders.get(p).map(|leader| leader.level);
            (level_of(&partition), v.partitions.iter().filter_map(level_of).max())
        };
        let (own, level) = (own.ok_or("it has no leader")?, level.ok_or("no partition of its volume has a leader")?);
        if own < level {
            self.raise((partition, level)).await?;
            return Err("its leader has not reported the volume's level".into());
        }
        let is_told = level >= TRASH_LEVEL && self.view(|s| *s.planted != GrowthBugs::SkipsTrash);
        let Some(seconds) = kept_seconds(&v.spec.labels).filter(|_| is_told) else { return Ok(()) };
        let keep = Internal::SetTrash { keep_ms: seconds.saturating_mul(1000), generation: v.generation };
        if self.tell(partition, keep).await { Ok(()) } else { Err("it has not taken the trash retention".into()) }
    }
}
