//! Names the cluster, samples its history, and forgets ended sessions, deleted partitions and removed metanodes.

use super::context::JobContext;
use crate::memory::{LISTED_WITHIN_NS, Memory};
use async_trait::async_trait;
use fusefs_cluster_state::ClusterState;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{PartitionId, SessionId, cluster::VolumeState};

/// See the module.
pub(super) struct UpkeepJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for UpkeepJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        self.cx.name_cluster().await?;
        self.note_history();
        let (mut memory, now) = (self.cx.memory.lock(), self.cx.clock.boot_ns());
        // A session that is being opened has no record yet, but is not silent.
        let silent = |id: SessionId| memory.idle_ms(id, now) > self.cx.settings.lease_ms;
        let ended = |s: &ClusterState, id: SessionId| s.session(id).is_none() && silent(id);
        let gone: Vec<_> = self.cx.view(|s| memory.renewed.keys().copied().filter(|id| ended(s, *id)).collect());
        gone.iter().for_each(|id| {
            memory.renewed.remove(id);
        });
        self.cx.view(|s| {
            let known: Vec<PartitionId> = s.partitions().map(|p| p.id).collect();
            memory.leaders.retain(|id, _| known.binary_search(id).is_ok());
            memory.nodes.retain(|id, _| s.node(*id).is_some());
            memory.shown.retain(|id, _| s.node(*id).is_some());
            memory.builds.prune(s);
            memory.at_old_address.retain(|id| s.session(*id).is_some());
            memory.heal.foreign.retain(|id, _| s.partition(*id).is_some());
            memory.follow_only(|partition, replica| s.knows_replica(partition, replica));
        });
        Ok(())
    }
}

impl UpkeepJob<'_> {
    /// Adds a point to the history when it is time. A new leading master first waits for all heartbeats.
    fn note_history(&self) {
        let (mut memory, now) = (self.cx.memory.lock(), self.cx.clock.boot_ns());
        let Memory { history, leaders, since, .. } = &mut *memory;
        if now.saturating_sub(*since) < LISTED_WITHIN_NS || !history.is_due(now) {
            return;
        }
        self.cx.view(|s| {
            let ready = s.volumes().filter(|v| v.state == VolumeState::Ready);
            let volumes = ready.map(|v| (v.id, v.partitions.as_slice()));
            history.add(volumes, |partition| leaders.get(&partition).map(|leader| leader.usage), now);
        });
    }
}
