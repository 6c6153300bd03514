//! The trash (`docs/design/metadata.md`): partitions are told for how long they keep what is removed, and to keep
//! less when their volume is nearly full.

use super::context::JobContext;
use crate::memory::Memory;
use async_trait::async_trait;
use fusefs_cluster_state::record::Volume;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{
    PartitionId, VolumeId,
    cluster::VolumeState,
    trash::{TRASH_LEVEL, kept_seconds},
    txn::Internal,
};

/// Part of a volume's capacity in percent that its files and the trash may take together.
const FULL: u128 = 95;

/// See the module.
pub(super) struct TrashSettingsJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for TrashSettingsJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        for (partition, seconds, generation) in untold(&self.cx, all_know) {
            let keep = Internal::SetTrash { keep_ms: seconds.saturating_mul(1000), generation };
            if attempts
                .run(&format!("retention of partition {partition}"), self.cx.orders.command(partition, keep))
                .await
                .is_ok()
            {
                self.cx.memory.lock().trash.insert(partition, seconds);
            }
        }
        for (partition, bytes) in self.overfull() {
            let shrink = self.cx.orders.command(partition, Internal::ShrinkTrash { names: u64::MAX, bytes });
            attempts.tend(format!("size of partition {partition}"), shrink).await;
        }
        Ok(())
    }
}

impl TrashSettingsJob<'_> {
    /// Partitions of volumes that are nearly full, and how many bytes their trash may keep.
    fn overfull(&self) -> Vec<(PartitionId, u64)> {
        let memory = self.cx.memory.lock();
        self.cx
            .view(|s| s.volumes().filter(|v| v.state == VolumeState::Ready).flat_map(|v| shares(v, &memory)).collect())
    }
}

/// Whether partitions of the volume do not know yet for how long they keep what is removed.
pub(super) fn trash_waits(cx: &JobContext<'_>, volume: VolumeId) -> bool {
    !untold(cx, |v, _| v.id == volume).is_empty()
}

/// Such partitions, the time in seconds, and the map generation of their volume.
fn untold(cx: &JobContext<'_>, wanted: impl Fn(&Volume, &Memory) -> bool) -> Vec<(PartitionId, u64, u64)> {
    let memory = cx.memory.lock();
    cx.view(|s| {
        let mut untold = Vec::new();
        for v in s.volumes().filter(|v| v.state == VolumeState::Ready && wanted(v, &memory)) {
            let Some(seconds) = kept_seconds(&v.spec.labels) else { continue };
            let new = v.partitions.iter().filter(|p| memory.trash.get(*p) != Some(&seconds));
            untold.extend(new.map(|p| (*p, seconds, v.generation)));
        }
        untold
    })
}

/// Whether all partitions of a volume know the trash. One that does not would refuse the steps of transactions that put
/// names there, and removals would wait until it is upgraded.
fn all_know(v: &Volume, memory: &Memory) -> bool {
    v.partitions.iter().all(|p| memory.leaders.get(p).is_some_and(|l| l.level >= TRASH_LEVEL))
}

/// Each partition's part of what the trash of a volume may keep; nothing if there is room.
fn shares(v: &Volume, memory: &Memory) -> Vec<(PartitionId, u64)> {
    let sum = memory.usage(&v.partitions);
    let room = (u128::from(v.capacity) * FULL / 100).saturating_sub(u128::from(sum.space()));
    let trash = u128::from(sum.trash_bytes);
    if v.capacity == 0 || trash <= room {
        return Vec::new();
    }
    let bytes = |p: &PartitionId| memory.leaders.get(p).map(|l| l.usage.trash_bytes).filter(|bytes| *bytes > 0);
    // Less than the bytes that it has: `room` is less than `trash`.
    let share = |p: &PartitionId| Some((*p, (u128::from(bytes(p)?) * room / trash) as u64));
    v.partitions.iter().filter_map(share).collect()
}
