//! Levels: which commands of the masters' log all masters know, and which features all metanodes of a volume know. A
//! server of an earlier version stops at what it does not know. So the leading master raises a level only when all have
//! known the next one for a while. Until then each of them may go back to the earlier version.

use crate::{core::Leading, memory::Memory};
use fusefs_cluster_state::{ClusterCommand, ClusterState, LEVEL, record::Volume};
use fusefs_types::{
    NodeId, PartitionId, VolumeId,
    cluster::{NodeCall, NodeRecord},
    txn::Internal,
};
use futures::future::join_all;
use std::collections::BTreeMap;

/// Longest pause between two questions to the masters.
const EVERY_MS: u64 = 10_000;
/// The same while the cluster is new: not all of its masters may run yet.
const NEW_EVERY_MS: u64 = 1_000;

impl Leading<'_> {
    pub(super) async fn level_pass(&self) {
        let (level, new) = self.view(|s| (s.level(), self.is_new(s)));
        let every = if new && level < LEVEL { NEW_EVERY_MS } else { EVERY_MS.min(self.settings.level_after_ms) };
        {
            let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
            if memory.levels.asked.is_some_and(|at| now < at.saturating_add(every.saturating_mul(1_000_000))) {
                return;
            }
            memory.levels.asked = Some(now);
        }
        if level < LEVEL {
            self.raise_masters(new).await;
        }
        self.raise_partitions().await;
        self.note_addresses().await;
    }

    /// Raises the level of a new cluster now, if all its masters run: what is made in it is of the newest kind from the
    /// start.
    pub(crate) async fn raise_if_new(&self) {
        let (level, new) = self.view(|s| (s.level(), self.is_new(s)));
        if new && level < LEVEL {
            self.raise_masters(new).await;
        }
    }

    /// Whether all volumes are younger than the time in which masters may go back to the earlier version. The cluster
    /// has hardly run with one.
    fn is_new(&self, s: &ClusterState) -> bool {
        let now = self.now_ns();
        let since = now.saturating_sub(self.settings.level_after_ms.saturating_mul(1_000_000));
        // A volume from the future is an old one that was made before a clock was set right.
        s.volumes().all(|v| (since..=now).contains(&v.created_ns))
    }

    /// Raises the level of the masters' log once all masters know the next one: at once in a `new` cluster.
    async fn raise_masters(&self, new: bool) {
        let all_know = self.known_levels().await.into_iter().all(|known| known >= LEVEL);
        let since = {
            let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
            if !all_know {
                memory.levels.masters = None;
                return;
            }
            *memory.levels.masters.get_or_insert(now)
        };
        if (new || self.waited(since)) && self.commit(ClusterCommand::SetLevel(LEVEL)).await.is_ok() {
            tracing::info!(level = LEVEL, "all masters know this level of log commands; earlier versions stop at it");
        }
    }

    fn waited(&self, since: u64) -> bool {
        self.clock.boot_ns().saturating_sub(since) / 1_000_000 >= self.settings.level_after_ms
    }

    /// Newest level that each other master knows; 0 = it does not answer, or is of an earlier version.
    async fn known_levels(&self) -> Vec<u32> {
        let own = self.settings.address();
        let others = self.masters().into_iter().filter(|(addr, ..)| addr != own);
        let asked = others.map(|(addr, ..)| async move { self.ask_master(&addr).await.map_or(0, |(_, level)| level) });
        join_all(asked).await
    }

    /// The feature level of each metanode below which it will not go back. That is the one that it knows, if it has for
    /// a while or the cluster is new. Otherwise it is the highest of its groups: an earlier version stops there.
    fn lasting_levels(&self, s: &ClusterState, memory: &mut Memory) -> BTreeMap<NodeId, u32> {
        let (now, new) = (self.clock.boot_ns(), self.is_new(s));
        let before = std::mem::take(&mut memory.levels.metanodes);
        let since = |n: &NodeRecord| match before.get(&n.id) {
            Some((level, since)) if *level == n.feature_level => *since,
            _ => now,
        };
        memory.levels.metanodes = s.nodes().map(|n| (n.id, (n.feature_level, since(n)))).collect();
        let mut lasting: BTreeMap<NodeId, u32> = BTreeMap::new();
        for partition in s.partitions() {
            let level = memory.leaders.get(&partition.id).map_or(0, |leader| leader.level);
            for (_, node) in &partition.members {
                let highest = lasting.entry(*node).or_default();
                *highest = level.max(*highest);
            }
        }
        let stay = memory.levels.metanodes.iter().filter(|(_, (_, since))| new || self.waited(*since));
        lasting.extend(stay.map(|(node, (level, _))| (*node, *level)));
        lasting
    }

    /// Partitions of these volumes that lack a feature level, and which. All partitions of a volume get the one that
    /// each of its metanodes knows: a transaction has steps in several partitions, and an earlier version cannot read
    /// new ones.
    fn missing_levels(&self, wanted: impl Fn(&Volume) -> bool) -> Vec<(PartitionId, u32)> {
        let mut memory = self.memory.lock();
        self.view(|s| {
            let lasting = self.lasting_levels(s, &mut memory);
            let mut missing = Vec::new();
            // Metanodes that do not say the level of their groups (0) are of an earlier version.
            let has = |p: &PartitionId| memory.leaders.get(p).map(|l| l.level).filter(|level| *level > 0);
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

    pub(super) async fn raise(&self, (partition, level): (PartitionId, u32)) -> Result<(), String> {
        let order = NodeCall::Command(partition, Internal::SetLevel { level });
        match self.order_leader(partition, &order).await {
            Ok(_) => {
                tracing::info!(%partition, level, "feature level raised");
                Ok(())
            }
            Err(r) => Err(format!("partition {partition} stays at its feature level: {}", r.error)),
        }
    }

    async fn raise_partitions(&self) {
        for missing in self.missing_levels(|_| true) {
            if let Err(why) = self.raise(missing).await {
                tracing::debug!("{why}");
            }
        }
    }

    /// Raises the partitions of a new volume before a client can see it, so that it can do from the start what the
    /// cluster can.
    pub(super) async fn raise_volume(&self, volume: VolumeId) -> Result<(), String> {
        let missing = self.missing_levels(|v| v.id == volume);
        join_all(missing.into_iter().map(|p| self.raise(p))).await.into_iter().collect()
    }
}
