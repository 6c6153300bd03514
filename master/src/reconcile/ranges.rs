//! Ranges of inode numbers.

use super::context::JobContext;
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterCommand, record::Grant};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{PartitionId, cluster::VolumeState, txn::Internal};

/// Grants them, and delivers them.
pub(super) struct RangesJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for RangesJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        self.grant_ranges().await;
        let undelivered: Vec<(PartitionId, Grant)> =
            self.cx.view(|s| s.partitions().flat_map(|p| p.undelivered.iter().map(|g| (p.id, *g))).collect());
        for (partition, grant) in undelivered {
            attempts.tend(format!("partition {partition}"), self.deliver(partition, grant)).await;
        }
        Ok(())
    }
}

impl RangesJob<'_> {
    /// Brings a committed grant to its partition.
    async fn deliver(&self, partition: PartitionId, grant: Grant) -> JobResult {
        self.cx
            .commands
            .command(partition, Internal::GrantRange { range: grant.range, generation: grant.generation })
            .await?;
        self.cx.commit(ClusterCommand::RangeDelivered((partition, grant))).await?;
        Ok(())
    }

    /// The next range is granted ahead of need (PROTOCOL 2).
    async fn grant_ranges(&self) {
        let low: Vec<PartitionId> = {
            let memory = self.cx.memory.lock();
            let low =
                |p: &PartitionId| memory.leaders.get(p).is_some_and(|l| l.inos_left < self.cx.settings.range_low_water);
            self.cx.view(|s| {
                let ready = s.volumes().filter(|v| v.state == VolumeState::Ready);
                let all = ready.flat_map(|v| v.partitions.iter().copied()).filter(low);
                all.filter(|p| s.partition(*p).is_some_and(|p| p.undelivered.is_empty())).collect()
            })
        };
        for partition in low {
            if self.cx.commit(ClusterCommand::GrantRange(partition)).await.is_ok() {
                // Until the next report the number is not known; without this the next round would grant again.
                if let Some(l) = self.cx.memory.lock().leaders.get_mut(&partition) {
                    l.inos_left = u64::MAX;
                }
            }
        }
    }
}
