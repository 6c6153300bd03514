//! Levels: which commands of the masters' log all masters know, and which features all metanodes of a volume know. A
//! server of an earlier version stops at what it does not know. So the leading master raises a level only when all have
//! known the next one for a while. Until then each of them may go back to the earlier version.

use super::context::JobContext;
use crate::memory::Memory;
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterCommand, ClusterState, LEVEL, record::Volume};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_types::{
    NodeId, PartitionId, VolumeId,
    cluster::{NodeCall, NodeRecord},
    ops::FLOOR_LEVEL,
    txn::Internal,
};
use futures::future::join_all;
use std::collections::BTreeMap;

/// Longest pause between two queries to the masters.
const EVERY_MS: u64 = 10_000;
/// The same while the cluster is new: not all of its masters may run yet.
const NEW_EVERY_MS: u64 = 1_000;

/// See the module.
pub(super) struct LevelJob<'a> {
    cx: JobContext<'a>,
    /// When the masters were asked last (boot ns).
    asked: Option<u64>,
}

impl<'a> LevelJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, asked: None }
    }
}

#[async_trait]
impl BackgroundJob for LevelJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let (level, new) = self.cx.view(|s| (s.level(), is_new(&self.cx, s)));
        let every = if new && level < LEVEL { NEW_EVERY_MS } else { EVERY_MS.min(self.cx.settings.level_after_ms) };
        let now = self.cx.clock.boot_ns();
        if self.asked.is_some_and(|at| now < at.saturating_add(every.saturating_mul(1_000_000))) {
            return Ok(());
        }
        if level < LEVEL {
            raise_masters(&self.cx, new).await;
        }
        let mut outcome = Ok(());
        for missing in missing_levels(&self.cx, |_| true) {
            if let failed @ Err(Setback::Failed(_)) = raise(&self.cx, missing).await {
                outcome = failed;
            }
        }
        self.cx.note_addresses().await;
        self.cx.advance_transition().await?;
        self.asked = outcome.is_ok().then_some(now);
        outcome
    }
}

/// Raises the level of a new cluster now, if all its masters run: what is made in it is of the newest kind from the
/// start.
pub(super) async fn raise_if_new(cx: &JobContext<'_>) {
    let (level, new) = cx.view(|s| (s.level(), is_new(cx, s)));
    if new && level < LEVEL {
        raise_masters(cx, new).await;
    }
}

/// Whether all volumes are younger than the time in which masters may go back to the earlier version. The cluster
/// has hardly run with one.
fn is_new(cx: &JobContext<'_>, s: &ClusterState) -> bool {
    let now = cx.now_ns();
    let since = now.saturating_sub(cx.settings.level_after_ms.saturating_mul(1_000_000));
    // A volume from the future is an old one that was made before a clock was set right.
    s.volumes().all(|v| (since..=now).contains(&v.created_ns))
}

/// Raises the level of the masters' log once all masters know the next one: at once in a `new` cluster.
async fn raise_masters(cx: &JobContext<'_>, new: bool) {
    let all_know = cx.known_levels().await.into_iter().all(|known| known >= LEVEL);
    let since = {
        let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
        if !all_know {
            memory.levels.masters = None;
            return;
        }
        *memory.levels.masters.get_or_insert(now)
    };
    if (new || waited(cx, since)) && cx.commit(ClusterCommand::SetLevel(LEVEL)).await.is_ok() {
        tracing::info!(level = LEVEL, "all masters know this level of log commands; earlier versions stop at it");
    }
}

fn waited(cx: &JobContext<'_>, since: u64) -> bool {
    cx.clock.boot_ns().saturating_sub(since) / 1_000_000 >= cx.settings.level_after_ms
}

/// The feature level of each metanode below which it will not go back. That is the one that it knows, if it has for
/// a while or the cluster is new. Otherwise it is the highest of its groups, where an earlier version stops, or the
/// floor.
fn lasting_levels(cx: &JobContext<'_>, s: &ClusterState, memory: &mut Memory) -> BTreeMap<NodeId, u32> {
    let (now, new) = (cx.clock.boot_ns(), is_new(cx, s));
    let before = std::mem::take(&mut memory.levels.metanodes);
    let since = |n: &NodeRecord| match before.get(&n.id) {
        Some((level, since)) if *level == n.feature_level => *since,
        _ => now,
    };
    memory.levels.metanodes = s.nodes().map(|n| (n.id, (n.feature_level, since(n)))).collect();
    let mut lasting: BTreeMap<NodeId, u32> = s.nodes().map(|n| (n.id, n.feature_level.min(FLOOR_LEVEL))).collect();
    for partition in s.partitions() {
        let level = memory.leaders.get(&partition.id).map_or(0, |leader| leader.level);
        for (_, node) in &partition.members {
            let highest = lasting.entry(*node).or_default();
            *highest = level.max(*highest);
        }
    }
    let stay = memory.levels.metanodes.iter().filter(|(_, (_, since))| new || waited(cx, *since));
    lasting.extend(stay.map(|(node, (level, _))| (*node, *level)));
    lasting
}

/// Partitions of these volumes that lack a feature level, and which. All partitions of a volume get the one that
/// each of its metanodes knows: a transaction has steps in several partitions, and an earlier version cannot read
/// new ones.
fn missing_levels(cx: &JobContext<'_>, wanted: impl Fn(&Volume) -> bool) -> Vec<(PartitionId, u32)> {
    let mut memory = cx.memory.lock();
    cx.view(|s| {
        let lasting = lasting_levels(cx, s, &mut memory);
        let mut missing = Vec::new();
        let has = |p: &PartitionId| memory.leaders.get(p).map(|l| l.level);
        let highest = lasting.values().copied().max().unwrap_or(0);
        let may_rise = |v: &Volume| v.partitions.iter().filter_map(has).any(|level| level < highest);
        for volume in s.volumes().filter(|v| wanted(v) && may_rise(v)) {
            let partitions: Vec<_> = volume.partitions.iter().filter_map(|p| s.partition(*p)).collect();
            let members =
                partitions.iter().copied().chain(s.pending_partition(volume.id)).flat_map(|p| s.members_now(p));
            let level = members.map(|m| lasting.get(&m.node).copied().unwrap_or(0)).min().unwrap_or(0);
            let lacks = partitions.iter().map(|p| p.id).filter(|p| has(p).is_some_and(|has| has < level));
            missing.extend(lacks.map(|p| (p, level)));
        }
        missing
    })
}

pub(super) async fn raise(cx: &JobContext<'_>, (partition, level): (PartitionId, u32)) -> JobResult {
    let command = NodeCall::Command(partition, Internal::SetLevel { level });
    match cx.commands.command_leader(partition, &command).await {
        Ok(_) => {
            tracing::info!(%partition, level, "feature level raised");
            Ok(())
        }
        Err(r) => Err(Setback::of(r.error, format!("partition {partition} stays at its feature level: {}", r.error))),
    }
}

/// Raises the partitions of a new volume before a client can see it, so that it can do from the start what the
/// cluster can.
pub(super) async fn raise_volume(cx: &JobContext<'_>, volume: VolumeId) -> JobResult {
    let missing = missing_levels(cx, |v| v.id == volume);
    join_all(missing.into_iter().map(|p| raise(cx, p))).await.into_iter().collect()
}
