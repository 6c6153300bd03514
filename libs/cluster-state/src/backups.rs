//! The masters' records of restore points: all families, and what ties volumes to them.

use crate::{
    ClusterState,
    codec::pack_struct,
    command::{Reject, reject},
    family::{Branch, BranchId, Family, LAST_POINT, ObjectPlace},
    record::Volume,
    valid,
};
use fusefs_types::{
    FamilyId, FsError, PartitionId, SessionId, VolumeId,
    backup::{CloneSource, DeletePermit, PointNeeds},
};
use std::collections::{BTreeMap, BTreeSet};

/// The masters' records of restore points.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Backups {
    pub families: BTreeMap<FamilyId, Family>,
    /// A volume gets its branch with its first point or backup setting.
    pub branches: BTreeMap<VolumeId, BranchId>,
    /// Of clones and restored volumes, as long as they or their sweeps exist.
    pub places: BTreeMap<VolumeId, ObjectPlace>,
    /// Sessions whose objects a restore point may need although a recovered partition has lost their records.
    pub spared: BTreeSet<SessionId>,
    /// The first bytes of a catalog that is being restored. A whole one may not fit into a command.
    pub staged: Vec<u8>,
}

pack_struct!(Backups { families, branches, places, spared, staged });

/// What a clone starts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloneOrigin {
    /// A point that exists.
    Point(FamilyId, u64),
    /// The next point of this volume.
    Next(VolumeId),
}

impl ClusterState {
    /// All families.
    pub fn families(&self) -> impl Iterator<Item = &Family> {
        self.backups.families.values()
    }

    /// One family.
    pub fn family(&self, id: FamilyId) -> Option<&Family> {
        self.backups.families.get(&id)
    }

    /// The family and the branch of a volume.
    pub fn branch_of(&self, volume: VolumeId) -> Option<(&Family, &Branch)> {
        let (family, number) = self.backups.branches.get(&volume)?;
        let family = self.family(*family)?;
        Some((family, family.branches.get(number)?))
    }

    /// Whether a snapshot, a clone or a deletion waits for the volume's next point.
    pub fn awaits_point(&self, volume: VolumeId) -> bool {
        self.branch_of(volume).is_some_and(|(_, branch)| !branch.wanted.is_empty()) || self.is_being_cloned(volume)
    }

    pub(crate) fn is_being_cloned(&self, volume: VolumeId) -> bool {
        self.backups.branches.get(&volume).is_some_and(|(family, number)| {
            let mut branches = self.family(*family).into_iter().flat_map(|family| family.branches.values());
            branches.any(|branch| branch.awaits.is_some_and(|(source, _)| source == *number))
        })
    }

    /// Where a snapshot is: its branch, and its point unless it is still being made.
    pub fn snapshot(&self, name: &str) -> Option<(BranchId, Option<u64>)> {
        self.families().filter(|_| name != LAST_POINT).find_map(|family| {
            family.branches.iter().find_map(|(number, branch)| {
                let point = branch.kept().find(|(_, point)| point.names.contains(name)).map(|(point, _)| point);
                (point.is_some() || branch.wanted.contains_key(name)).then_some(((family.id, *number), point))
            })
        })
    }

    /// What a partition may delete; None = there is no such partition.
    pub fn permit(&self, partition: PartitionId) -> Option<DeletePermit> {
        let volume = self.volume(self.partition(partition)?.volume)?;
        let position = volume.partitions.iter().position(|p| *p == partition)?;
        Some(self.branch_of(volume.id).map(|(family, branch)| family.permit(branch, position)).unwrap_or_default())
    }

    /// What must stay of the objects of a volume's partition.
    pub fn needs(&self, volume: VolumeId, position: usize) -> PointNeeds {
        self.branch_of(volume).map(|(family, branch)| family.needs(branch, position)).unwrap_or_default()
    }

    /// Whether objects of the session must stay although no partition has a record of them (PROTOCOL 93).
    pub fn is_spared(&self, session: SessionId) -> bool {
        self.backups.spared.contains(&session)
    }

    /// The origin that the source of a clone names.
    pub fn origin(&self, source: &str) -> Result<CloneOrigin, Reject> {
        let shown = valid::clip(source);
        let missing = || reject(FsError::NotFound, format!("no snapshot, volume or restore point is named {shown}"));
        let of_snapshot = |name: &str| match self.snapshot(name) {
            Some(((family, _), Some(point))) => Ok(CloneOrigin::Point(family, point)),
            Some(_) => reject(FsError::Unavailable, format!("snapshot {name} is still being made; try again")),
            None => missing(),
        };
        let of_volume = |name: &str| self.ready_volume(name).map_or_else(missing, |v| Ok(CloneOrigin::Next(v.id)));
        match CloneSource::parse(source) {
            None => reject(FsError::Invalid, format!("{shown:?} is no source: use SNAPSHOT, VOLUME or VOLUME@POINT")),
            Some(CloneSource::Either(name)) => match (self.snapshot(name), self.ready_volume(name)) {
                (Some(_), Some(_)) => {
                    reject(FsError::Invalid, format!("{name} names a snapshot and a volume: use @{name} or {name}@now"))
                }
                (Some(_), None) => of_snapshot(name),
                (None, _) => of_volume(name),
            },
            Some(CloneSource::Snapshot(name)) => of_snapshot(name),
            Some(CloneSource::Volume(name)) => of_volume(name),
            Some(CloneSource::Point(name, number)) => {
                let has = |b: &Branch| (b.base == Some(number) && !b.deleted) || b.kept().any(|(n, _)| n == number);
                let all = self.families().flat_map(|family| family.branches.values().map(move |b| (family.id, b)));
                let mut found: Vec<_> = all.filter(|(_, b)| b.spec.name == name && has(b)).collect();
                found.sort_by_key(|(_, branch)| branch.deleted);
                match found[..] {
                    [] => missing(),
                    [(_, first), _, ..] if first.deleted => {
                        reject(FsError::Invalid, format!("several deleted volumes have {shown}: use a snapshot's name"))
                    }
                    [(family, _), ..] => Ok(CloneOrigin::Point(family, number)),
                }
            }
        }
    }

    /// Where the objects of a volume are. The volume may be gone.
    pub(crate) fn place_of(&self, volume: VolumeId, store: fusefs_types::StoreId) -> ObjectPlace {
        let has_part = self.prefixes_from != VolumeId(0) && volume >= self.prefixes_from;
        // Other kinds have no keys that could be for one volume alone.
        let keyed = self.store(store).is_some_and(|store| store.kind == fusefs_types::cluster::StoreKind::S3);
        let own = ObjectPlace { part: if keyed && has_part { volume } else { VolumeId(0) }, store };
        self.backups.places.get(&volume).copied().unwrap_or(own)
    }

    /// The branch of a volume; one without gets a family of its own.
    pub(crate) fn enrol(&mut self, v: &Volume) -> BranchId {
        if let Some(id) = self.backups.branches.get(&v.id) {
            return *id;
        }
        let mut id = FamilyId(u128::from_le_bytes(v.hash_key) as u64);
        while self.backups.families.contains_key(&id) {
            id.0 = id.0.wrapping_add(1);
        }
        let family = Family {
            id,
            store: v.store,
            place: self.place_of(v.id, v.store),
            hash_key: v.hash_key,
            generation: 0,
            sequence: 0,
            published: 0,
            clock_ms: 0,
            next_point: 1,
            next_branch: 2,
            branches: BTreeMap::from([(1, self.new_branch(v))]),
            sources: BTreeMap::new(),
        };
        self.backups.families.insert(id, family);
        self.backups.branches.insert(v.id, (id, 1));
        (id, 1)
    }

    pub(crate) fn new_branch(&self, v: &Volume) -> Branch {
        let replicas = self.wishes.get(&v.id).copied();
        Branch { capacity: v.capacity, inodes: v.inodes, replicas, ..Branch::new(v.id, v.spec.clone()) }
    }

    pub(crate) fn branch_mut(&mut self, (family, number): BranchId) -> Option<&mut Branch> {
        self.backups.families.get_mut(&family)?.branches.get_mut(&number)
    }

    /// Changes a branch in a way that its catalog shows.
    pub(crate) fn change_branch(&mut self, id: BranchId, change: impl FnOnce(&mut Branch)) {
        let Some(family) = self.backups.families.get_mut(&id.0) else { return };
        if let Some(branch) = family.branches.get_mut(&id.1) {
            change(branch);
            family.changed();
            family.fold(self.level);
        }
    }

    /// Copies the settings of a volume into its catalog.
    pub(crate) fn note_settings(&mut self, volume: VolumeId) {
        let (Some(id), Some(v)) = (self.backups.branches.get(&volume).copied(), self.volume(volume)) else { return };
        let now = self.new_branch(v);
        self.change_branch(id, |branch| {
            (branch.spec, branch.replicas) = (now.spec, now.replicas);
            (branch.capacity, branch.inodes) = (now.capacity, now.inodes);
        });
    }

    /// Forgets what only sessions and sweeps that are gone needed.
    pub(crate) fn prune_backups(&mut self) {
        let (volumes, sessions, sweeps) = (&self.volumes, &self.sessions, &self.sweeps);
        let is_swept = |volume: &VolumeId| sweeps.values().any(|sweep| sweep.volume == *volume);
        self.backups.places.retain(|volume, _| volumes.contains_key(volume) || is_swept(volume));
        self.point_notes.memory.retain(|family, _| self.backups.families.contains_key(family));
        self.backups.spared.retain(|session| sessions.contains_key(session) || sweeps.contains_key(session));
    }
}
