//! The trash (`docs/design/metadata.md`): partitions are told for how long they keep what is removed, and to keep
//! less when writes need the room.

use super::context::JobContext;
use crate::memory::Memory;
use async_trait::async_trait;
use fusefs_cluster_state::record::Volume;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{PartitionId, VolumeId, cluster::VolumeState, trash::kept_seconds, txn::Internal};
use std::collections::BTreeMap;

/// See the module.
pub(super) struct TrashSettingsJob<'a> {
    cx: JobContext<'a>,
    /// The bytes that files and trash of a volume may take together. That is its capacity, or more if it was beyond its
    /// capacity before the removals: only a later write costs the trash anything.
    allowed: BTreeMap<VolumeId, u64>,
}

#[async_trait]
impl BackgroundJob for TrashSettingsJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        for (partition, seconds, generation) in untold(&self.cx, is_reported) {
            let keep = Internal::SetTrash { keep_ms: seconds.saturating_mul(1000), generation };
            if attempts
                .run(&format!("retention of partition {partition}"), self.cx.commands.command(partition, keep))
                .await
                .is_ok()
            {
                self.cx.memory.lock().trash.insert(partition, seconds);
            }
        }
        for (partition, bytes) in self.overfull() {
            let shrink = self.cx.commands.command(partition, Internal::ShrinkTrash { names: u64::MAX, bytes });
            attempts.tend(format!("size of partition {partition}"), shrink).await;
        }
        Ok(())
    }
}

impl<'a> TrashSettingsJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, allowed: BTreeMap::new() }
    }

    /// Partitions of volumes whose writes need room, and how many bytes their trash may keep.
    fn overfull(&mut self) -> Vec<(PartitionId, u64)> {
        let (memory, before, mut all) = (self.cx.memory.lock(), std::mem::take(&mut self.allowed), Vec::new());
        self.cx.view(|s| {
            for v in s.volumes().filter(|v| v.state == VolumeState::Ready && v.capacity > 0 && is_reported(v, &memory))
            {
                let usage = memory.usage(&v.partitions);
                let earlier = before.get(&v.id).filter(|_| usage.trash_bytes > 0);
                let allowed = earlier.map_or(usage.bytes, |earlier| usage.bytes.min(*earlier)).max(v.capacity);
                self.allowed.insert(v.id, allowed);
                all.extend(shares(v, &memory, allowed));
            }
        });
        all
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

fn is_reported(v: &Volume, memory: &Memory) -> bool {
    v.partitions.iter().all(|p| memory.leaders.contains_key(p))
}

/// Each partition's part of what the trash of a volume may keep; nothing if there is room.
fn shares(v: &Volume, memory: &Memory, allowed: u64) -> Vec<(PartitionId, u64)> {
    let sum = memory.usage(&v.partitions);
    let room = u128::from(allowed.saturating_sub(sum.space()));
    let trash = u128::from(sum.trash_bytes);
    if trash <= room {
        return Vec::new();
    }
    let bytes = |p: &PartitionId| memory.leaders.get(p).map(|l| l.usage.trash_bytes).filter(|bytes| *bytes > 0);
    // Less than the bytes that it has: `room` is less than `trash`.
    let share = |p: &PartitionId| Some((*p, (u128::from(bytes(p)?) * room / trash) as u64));
    v.partitions.iter().filter_map(share).collect()
}
