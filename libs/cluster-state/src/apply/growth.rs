//! A volume gains partitions, one at a time (PROTOCOL 95).

use super::volume::{RANGES_MAX, ino_range, no_number};
use crate::{
    ClusterState,
    codec::{MalformedPack, Pack},
    command::growth::{AddPartition, GrowthCommand, PartitionReady},
    command::{Applied, ClusterOutcome, Reject, reject},
    record::{Partition, Volume},
};
use fusefs_types::{
    FsError, PartitionId, VolumeId,
    cluster::VolumeState,
    hooks::{ForTests, Injection},
    limits::PARTITIONS_MAX,
};

/// Bugs that tests inject, to see that their oracles notice them.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GrowthBugs {
    None,
    /// The next partition gets the same inode range.
    RangeTwice,
    /// A partition enters the map before it knows the trash retention.
    SkipsTrash,
    /// A partition in the map can be given up.
    AbandonsReady,
}

impl Injection for GrowthBugs {
    const NONE: &'static GrowthBugs = &GrowthBugs::None;
}

impl Pack for ForTests<GrowthBugs> {
    fn put(&self, _: &mut Vec<u8>) {}
    fn take(_: &mut &[u8]) -> Result<Self, MalformedPack> {
        Ok(ForTests::default())
    }
}

impl ClusterState {
    /// The partition that a volume is gaining. It is not in the volume's map.
    pub fn pending_partition(&self, volume: VolumeId) -> Option<&Partition> {
        self.partition(*self.additions.pending.get(&volume)?)
    }

    /// Whether a partition is not in its volume's map yet.
    pub fn is_pending(&self, partition: PartitionId) -> bool {
        self.partition(partition).is_some_and(|p| self.additions.pending.get(&p.volume) == Some(&partition))
    }

    /// Partitions that an operator wants a volume to have, if it has fewer.
    pub fn wished_partitions(&self, volume: VolumeId) -> Option<u32> {
        self.additions.wished.get(&volume).copied()
    }

    pub(super) fn grow(&mut self, command: &GrowthCommand) -> Applied {
        match command {
            GrowthCommand::Add(c) => self.add_partition(c)?,
            GrowthCommand::Ready(c) => self.partition_ready(*c)?,
            GrowthCommand::Abandon(partition) => self.abandon_partition(*partition),
            GrowthCommand::Wish((volume, partitions)) => self.wish_partitions(*volume, *partitions)?,
        }
        Ok(ClusterOutcome::Ok)
    }

    fn growing(&self, volume: VolumeId) -> Result<&Volume, Reject> {
        self.volume(volume).filter(|v| v.state == VolumeState::Ready).ok_or_else(|| no_number(volume))
    }

    fn add_partition(&mut self, c: &AddPartition) -> Result<(), Reject> {
        let v = self.growing(c.volume)?;
        if v.partitions.len() != c.had as usize || self.additions.pending.contains_key(&v.id) {
            return reject(FsError::Conflict, "the volume gains another partition");
        }
        if c.had >= PARTITIONS_MAX || v.next_range >= RANGES_MAX {
            return reject(FsError::NoSpace, "the volume has as many partitions as it can");
        }
        self.check_placement(std::slice::from_ref(&c.nodes))?;
        let (id, ranges) = (PartitionId(self.next_partition), vec![ino_range(v.next_range)]);
        self.next_partition += 1;
        if *self.injected != GrowthBugs::RangeTwice {
            self.volumes.entry(c.volume).and_modify(|v| v.next_range += 1);
        }
        let members = c.nodes.iter().map(|node| (self.number_replica(), *node)).collect();
        self.partitions.insert(id, Partition { id, volume: c.volume, members, ranges, undelivered: Vec::new() });
        self.additions.pending.insert(c.volume, id);
        Ok(())
    }

    fn partition_ready(&mut self, c: PartitionReady) -> Result<(), Reject> {
        let Some(p) = self.partition(c.partition) else {
            return reject(FsError::NotFound, format!("no partition {}", c.partition));
        };
        if !self.is_pending(p.id) {
            return Ok(());
        }
        let (volume, replicas) = (p.volume, p.members.len() as u32);
        // A clone that waits for its base has as many partitions as its source had.
        if self.growing(volume)?.generation != c.generation || self.is_being_cloned(volume) {
            return reject(FsError::Conflict, "the volume has changed, or is being cloned");
        }
        self.additions.pending.remove(&volume);
        let Some(v) = self.volumes.get_mut(&volume) else { return Ok(()) };
        v.partitions.push(c.partition);
        (v.replicas, v.generation) = (v.replicas.min(replicas), v.generation + 1);
        self.additions.wished.retain(|of, wished| *of != volume || *wished as usize > v.partitions.len());
        Ok(())
    }

    fn abandon_partition(&mut self, partition: PartitionId) {
        if self.is_pending(partition) || *self.injected == GrowthBugs::AbandonsReady {
            self.additions.pending.retain(|_, pending| *pending != partition);
            self.doom_partitions(&[partition]);
        }
    }

    fn wish_partitions(&mut self, volume: VolumeId, partitions: u32) -> Result<(), Reject> {
        let has = self.growing(volume)?.partitions.len() as u32;
        if !(has..=PARTITIONS_MAX).contains(&partitions) {
            let text = format!("the volume has {has} partitions; it cannot lose any, and can have {PARTITIONS_MAX}");
            return reject(FsError::Invalid, text);
        }
        if partitions > has {
            self.additions.wished.insert(volume, partitions);
        } else {
            self.additions.wished.remove(&volume);
        }
        Ok(())
    }

    /// A volume that goes gains nothing any more.
    pub(super) fn stop_growth(&mut self, volume: VolumeId) {
        self.additions.wished.remove(&volume);
        if let Some(pending) = self.additions.pending.remove(&volume) {
            self.doom_partitions(&[pending]);
        }
    }
}
