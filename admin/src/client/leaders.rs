//! The leaders of a volume's partitions while a check runs. That may take hours: leaders change, and replicas move.

use super::{AdminClient, LeaderError};
use anyhow::Result;
use fusefs_types::{
    Ino, KeyRange, PartitionId, VolumeId,
    cluster::{NodeCall, NodeReply, VolumeMap},
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How often a partition without a leader is asked.
const TRIES: u32 = 10;
/// Between two of these tries.
const TRY_PAUSE: Duration = Duration::from_secs(1);
/// A try that took so long is the last one.
const LONG_TRY: Duration = Duration::from_secs(600);
/// How long a leader may work on a page, or on a correction.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The leaders of one volume's partitions.
pub struct VolumeLeaders<'a> {
    pub cluster: &'a AdminClient,
    map: VolumeMap,
}

impl VolumeLeaders<'_> {
    /// Those of a volume.
    pub async fn of(cluster: &AdminClient, volume: VolumeId) -> Result<VolumeLeaders<'_>> {
        Ok(VolumeLeaders { cluster, map: cluster.map(volume).await? })
    }

    /// The newest map.
    pub async fn refresh(&mut self) -> Result<&VolumeMap> {
        self.map = self.cluster.map(self.map.volume).await?;
        Ok(&self.map)
    }

    /// All partitions.
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.map.partitions.iter().map(|p| p.id).collect()
    }

    /// The partition that has an inode.
    pub fn owner(&self, ino: Ino) -> Option<PartitionId> {
        let owns = |ranges: &[KeyRange]| ranges.iter().any(|range| range.contains(ino.into()));
        self.map.partitions.iter().find(|p| owns(&p.ranges)).map(|p| p.id)
    }

    /// Asks the leader of a partition. Waits a while for one.
    pub async fn ask(&mut self, partition: PartitionId, call: &NodeCall) -> Result<NodeReply, LeaderError> {
        self.ask_within(partition, call, REPLY_TIMEOUT).await
    }

    /// The same with another limit for the leader's work.
    pub async fn ask_within(
        &mut self,
        partition: PartitionId,
        call: &NodeCall,
        limit: Duration,
    ) -> Result<NodeReply, LeaderError> {
        let mut tries = 1;
        loop {
            let asked = Instant::now();
            match self.cluster.command_leader(&self.map, partition, call, limit).await {
                Err(e) if e.refused.is_none() && tries < TRIES && asked.elapsed() < LONG_TRY => {
                    tries += 1;
                    sleep_until(Instant::now() + TRY_PAUSE).await;
                    let _ = self.refresh().await; // then the old map has to do
                }
                reply => return reply,
            }
        }
    }

    /// The ID of their volume.
    pub fn volume(&self) -> VolumeId {
        self.map.volume
    }
}
