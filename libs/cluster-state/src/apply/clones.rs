//! Volumes that start from a restore point: clones, and those of a restored family.

use super::{points::FULL, volume::no_number};
use crate::{
    ClusterState,
    backups::CloneOrigin,
    command::backup::ReviveVolume,
    command::{Applied, ClusterOutcome, CreateVolume, Reject, reject},
    family::{Branch, BranchId, Family, catalog},
    history::Behaviour::LastingClones,
    valid,
};
use fusefs_types::{
    FsError, StoreId, VolumeId,
    backup::source_of,
    cluster::{VolumeSpec, VolumeState},
    trash::{TRASH_SET_LABEL, kept_seconds},
    units,
};

/// Volumes of a restored cluster get numbers so far above those in its catalogs. The old cluster may have had more
/// volumes than its catalogs name, and a number is part of a prefix.
const NUMBERS_SKIPPED: u64 = 1 << 20;

/// What a clone takes from its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CloneShape {
    /// Its store.
    pub store: StoreId,
    /// Number of partitions.
    pub partitions: usize,
    capacity: u64,
    inodes: u64,
    bytes: u64,
}

impl ClusterState {
    /// What a clone of this origin looks like.
    pub fn clone_shape(&self, origin: CloneOrigin) -> Option<CloneShape> {
        Some(match origin {
            CloneOrigin::Point(family, number) => {
                let family = self.family(family)?;
                let (store, p) = (family.store, family.point(number)?);
                CloneShape { store, partitions: p.images.len(), capacity: p.capacity, inodes: p.inodes, bytes: p.bytes }
            }
            CloneOrigin::Next(volume) => {
                let v = self.volume(volume)?;
                let partitions = v.partitions.len();
                CloneShape { store: v.store, partitions, capacity: v.capacity, inodes: v.inodes, bytes: 0 }
            }
        })
    }

    /// Refuses a clone that cannot be made of this origin.
    fn check_clone(&self, c: &CreateVolume, origin: CloneOrigin) -> Result<CloneShape, Reject> {
        let shape = self.clone_shape(origin).filter(|shape| shape.partitions == c.placement.len());
        let Some(shape) = shape else { return reject(FsError::Conflict, "the source changed meanwhile; try again") };
        if self.store_by_name(&c.spec.store).map(|store| store.id) != Some(shape.store) {
            return reject(FsError::Invalid, "a clone shares the objects of its source, so it needs the same store");
        }
        // Mounts may have exceeded the capacity.
        let is_as_large = LastingClones.holds_at(self.level) && (1..=c.spec.capacity).contains(&shape.capacity);
        if c.spec.capacity != 0 && c.spec.capacity < shape.bytes && !is_as_large {
            let (asked, needed) = (units::exact(c.spec.capacity), shape.bytes.div_ceil(1 << 20));
            let text = format!("a capacity of {asked} is too small for the source's files; give at least {needed}MiB");
            return reject(FsError::TooBig, text);
        }
        let family = match origin {
            CloneOrigin::Point(family, _) => self.family(family),
            CloneOrigin::Next(volume) => self.branch_of(volume).map(|(family, _)| family),
        };
        if family.is_some_and(|family| !family.has_room(shape.partitions)) {
            return reject(FsError::NoSpace, FULL);
        }
        self.check_placement(&c.placement).map(|()| shape)
    }

    pub(super) fn clone_volume(&mut self, c: &CreateVolume) -> Applied {
        valid::spec(&c.spec)?;
        if let Some(id) = self.existing_volume(&c.spec)? {
            return Ok(ClusterOutcome::Volume(id));
        }
        let origin = self.origin(source_of(&c.spec.labels).unwrap_or_default())?;
        let shape = self.check_clone(c, origin)?;
        let (family, base, source) = match origin {
            CloneOrigin::Point(family, point) => (family, Some(point), None),
            CloneOrigin::Next(volume) => {
                let (family, source) = self.enrol(&self.volume(volume).cloned().ok_or_else(|| no_number(volume))?);
                (family, None, Some(source))
            }
        };
        let Some(f) = self.backups.families.get_mut(&family) else { return Err(no_number(VolumeId(0))) };
        let or = |asked: u64, inherited: u64| if asked == 0 { inherited } else { asked };
        let mut branch = Branch::new(VolumeId(0), with_own_trash(&c.spec));
        (branch.capacity, branch.inodes) = (or(c.spec.capacity, shape.capacity), or(c.spec.inodes, shape.inodes));
        (branch.base, branch.seed, branch.awaits) = (base, base, source.map(|source| (source, f.next_point)));
        let id = (family, f.next_branch);
        f.next_branch += 1;
        f.branches.insert(id.1, branch);
        self.place_branch(id, c)
    }

    /// Creates the volume of a branch that has none. Only the placement and the time of `c` count.
    pub(super) fn place_branch(&mut self, id: BranchId, c: &CreateVolume) -> Applied {
        let found = self.family(id.0).and_then(|f| Some((f, f.branches.get(&id.1)?.clone(), self.store(f.store)?)));
        let Some((family, branch, store)) = found else { return Err(no_number(VolumeId(0))) };
        let (place, spec) = (family.place, VolumeSpec { store: store.name.clone(), ..branch.spec });
        let volume = self.add_volume(&CreateVolume { spec, hash_key: family.hash_key, ..c.clone() }, family.store);
        self.volumes.entry(volume).and_modify(|v| (v.capacity, v.inodes) = (branch.capacity, branch.inodes));
        self.wishes.extend(branch.replicas.map(|replicas| (volume, replicas)));
        self.backups.places.insert(volume, place);
        self.backups.branches.insert(volume, id);
        self.change_branch(id, |branch| branch.volume = volume);
        self.shape_like_seed(volume);
        Ok(ClusterOutcome::Volume(volume))
    }

    /// Gives the partitions of a volume the ranges of the point that they start from. Range numbers and the map's
    /// generation continue above that point's (PROTOCOL 91).
    pub(super) fn shape_like_seed(&mut self, volume: VolumeId) {
        let seed = self.branch_of(volume).and_then(|(family, branch)| family.point(branch.seed?)).cloned();
        let (Some(seed), Some(v)) = (seed, self.volumes.get_mut(&volume)) else { return };
        (v.next_range, v.generation) = (seed.next_range, v.generation.max(seed.generation) + 1);
        for (partition, ranges) in v.partitions.iter().zip(seed.ranges) {
            self.partitions.entry(*partition).and_modify(|p| p.ranges = ranges);
        }
    }

    /// The replicas of a volume run, so its seed need not stay.
    pub(super) fn note_ready(&mut self, volume: VolumeId) {
        let is_seeded = self.branch_of(volume).is_some_and(|(_, branch)| branch.seed.is_some());
        if let Some(id) = self.backups.branches.get(&volume).copied().filter(|_| is_seeded) {
            self.change_branch(id, |branch| branch.seed = None);
        }
    }

    pub(super) fn stage_catalog(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Reject> {
        let staged = &mut self.backups.staged;
        if offset != 0 && (offset != staged.len() as u64 || staged.len() + bytes.len() > catalog::BYTES_MAX) {
            return reject(FsError::Conflict, "another restore is running; try again when it has ended");
        }
        staged.truncate(offset as usize);
        staged.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn adopt_family(&mut self, store: StoreId, generation: u64) -> Result<(), Reject> {
        let read = Family::decode_catalog(&self.backups.staged).ok();
        let Some(mut family) = read.filter(|f| f.generation < generation && self.store(store).is_some()) else {
            return reject(FsError::Conflict, "the restore was interrupted; try again");
        };
        self.admit_sources(&family)?;
        self.backups.staged = Vec::new();
        if self.family(family.id).is_some() {
            return Ok(());
        }

        let volumes = family.branches.values().map(|branch| branch.volume).chain([family.place.part]);
        let highest = volumes.max().unwrap_or_default().0.min(1 << 62);
        self.next_volume = self.next_volume.max(highest + NUMBERS_SKIPPED);
        let points = family.branches.values().flat_map(|branch| branch.points.values());
        let highest = points.flat_map(|point| &point.images).map(|image| image.partition.0).max().unwrap_or(0);
        self.next_partition = self.next_partition.max(highest.min(1 << 62) + 1);
        family.branches.values_mut().for_each(|branch| branch.volume = VolumeId(0));
        (family.store, family.generation) = (store, generation);
        family.changed();
        family.fold(self.level);
        for (name, source) in &mut family.sources {
            *source = self.sources.entry(name.clone()).or_insert_with(|| source.clone()).clone();
        }
        self.backups.families.insert(family.id, family);
        Ok(())
    }

    pub(super) fn revive_volume(&mut self, c: &ReviveVolume) -> Applied {
        let found = self.family(c.branch.0).and_then(|f| Some((f, f.branches.get(&c.branch.1)?)));
        let Some((family, branch)) = found.filter(|(_, b)| !b.deleted) else { return Err(no_number(VolumeId(0))) };
        let (name, volume) = (&branch.spec.name, branch.volume);
        let is_own = branch.base == Some(c.point) || branch.kept().any(|(number, _)| number == c.point);
        if family.point(c.point).filter(|_| is_own).is_none_or(|point| point.images.len() != c.placement.len()) {
            return reject(FsError::NotFound, format!("volume {name} has no restore point {}", c.point));
        }
        self.check_placement(&c.placement)?;
        if branch.seed == Some(c.point) {
            return Ok(ClusterOutcome::Volume(volume));
        }
        if self.live_volume(name).is_some_and(|v| v.id != volume || v.state != VolumeState::Creating) {
            return reject(FsError::Exists, format!("this cluster already has a volume named {name}"));
        }
        let spec = branch.spec.clone();
        self.change_branch(c.branch, |branch| {
            branch.seed = Some(c.point);
            // The volume lacks the commands of its later points (PROTOCOL 93).
            branch.points.iter_mut().filter(|(number, _)| **number > c.point).for_each(|(_, p)| p.diverged = true);
        });
        if volume != VolumeId(0) {
            self.place_again(volume, &c.placement, &c.redundancy);
            return Ok(ClusterOutcome::Volume(volume));
        }
        let (placement, redundancy) = (c.placement.clone(), c.redundancy.clone());
        self.place_branch(c.branch, &CreateVolume { spec, placement, redundancy, hash_key: [0; 16], at_ns: c.at_ns })
    }
}

/// The partitions of a clone start with the trash retention of its source. This label has the masters replace it.
pub(super) fn with_own_trash(spec: &VolumeSpec) -> VolumeSpec {
    let (mut spec, seconds) = (spec.clone(), kept_seconds(&spec.labels).unwrap_or(0));
    spec.labels.retain(|(key, _)| key != TRASH_SET_LABEL);
    spec.labels.push((TRASH_SET_LABEL.to_owned(), seconds.to_string()));
    spec
}
