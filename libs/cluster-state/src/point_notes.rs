//! What the masters record about restore points besides the catalogs.

use crate::{
    ClusterState,
    codec::pack_struct,
    command::{Reject, reject},
    family::Family,
};
use fusefs_types::{FamilyId, FsError, backup::BackupSchedule, cluster::point_call::PointPin};
use std::collections::BTreeMap;

/// Pins in a cluster, at most.
const PINS_MAX: usize = 4096;

/// What the masters record about restore points besides the catalogs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PointNotes {
    pub pins: BTreeMap<u64, PointPin>,
    /// Metanode memory that each partition of a point took.
    pub memory: BTreeMap<FamilyId, BTreeMap<u64, Vec<u64>>>,
}

pack_struct!(PointPin { family, first, last });
pack_struct!(PointNotes { pins, memory });

impl PointNotes {
    pub fn pins_of(&self, family: FamilyId) -> Vec<PointPin> {
        self.pins.values().filter(|pin| pin.family == family).copied().collect()
    }
}

impl ClusterState {
    /// All pins, by their numbers.
    pub fn pins(&self) -> &BTreeMap<u64, PointPin> {
        &self.point_notes.pins
    }

    /// Metanode memory that each partition of a point took; None for a point of an earlier level or cluster.
    pub fn point_memory(&self, family: FamilyId, point: u64) -> Option<&Vec<u64>> {
        self.point_notes.memory.get(&family)?.get(&point)
    }

    /// Whether a backup without a pin has expired at this time of the family's clock.
    pub fn has_expired_backups(&self, family: &Family, default: BackupSchedule, now_ms: u64) -> bool {
        !family.expired(self.level, default, now_ms, &self.point_notes.pins_of(family.id)).is_empty()
    }

    pub(crate) fn set_pin(&mut self, id: u64, pin: Option<PointPin>) -> Result<(), Reject> {
        let Some(pin) = pin else {
            self.point_notes.pins.remove(&id);
            return Ok(());
        };
        let branches = self.family(pin.family).into_iter().flat_map(|f| f.branches.values());
        if !branches.flat_map(|b| b.kept()).any(|(number, _)| (pin.first..=pin.last).contains(&number)) {
            return reject(FsError::NotFound, "the restore point has expired, or is not this cluster's");
        }
        if self.pins().len() >= PINS_MAX && !self.pins().contains_key(&id) {
            return reject(FsError::NoSpace, format!("{PINS_MAX} programs are reading backups; try again later"));
        }
        self.point_notes.pins.insert(id, pin);
        Ok(())
    }

    /// Forgets the sizes of a family's points that are gone.
    pub(crate) fn prune_point_notes(&mut self, id: FamilyId) {
        match (self.backups.families.get(&id), self.point_notes.memory.get_mut(&id)) {
            (Some(family), Some(sizes)) => sizes.retain(|number, _| family.point(*number).is_some()),
            _ => drop(self.point_notes.memory.remove(&id)),
        }
    }
}
