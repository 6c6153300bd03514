//! The records of a family of volumes.

use crate::codec::pack_struct;
use fusefs_types::{
    FamilyId, KeyRange, StoreId, VolumeId,
    backup::{BackupSchedule, ChainId, PartitionImage, PointNeeds},
    cluster::{SourceRecord, StoreRecord, VolumeSpec, point_call::UNDELETED_LABEL},
};
use std::collections::{BTreeMap, BTreeSet};

/// In [`Branch::wanted`], the last backup of a deleted volume. No snapshot can have this name.
pub(crate) const LAST_POINT: &str = "";

/// A branch: its family, and its number there.
pub type BranchId = (FamilyId, u64);

/// Where the objects of a family are, below the prefix of its store. A restore keeps it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectPlace {
    /// Volume whose part of the store has them; 0 = they are in no part.
    pub part: VolumeId,
    /// Number of the store in their keys.
    pub store: StoreId,
}

/// A volume and all clones that descend from it, with their restore points.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Family {
    /// Its name in the store.
    pub id: FamilyId,
    /// Its store in this cluster.
    pub store: StoreId,
    /// Where the objects of all its volumes are.
    pub place: ObjectPlace,
    /// Key of the readdir name hash.
    pub hash_key: [u8; 16],
    /// Raised by each restore, so that catalogs of the old cluster rank below those of the new one.
    pub generation: u64,
    /// Raised by each change of the catalog.
    pub sequence: u64,
    /// Highest sequence whose catalog is in the store.
    pub published: u64,
    /// Time that leading masters have measured. Backups age by it, not by a wall clock.
    /// A failover or a restore can set it back, but not behind the newest point.
    pub clock_ms: u64,
    /// Next number of a point.
    pub next_point: u64,
    /// Next number of a branch.
    pub next_branch: u64,
    /// Its volumes, living and deleted.
    pub branches: BTreeMap<u64, Branch>,
    /// The sources that its files may use, by name.
    pub sources: BTreeMap<String, SourceRecord>,
}

/// One volume of a family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Branch {
    /// The volume; 0 once its replicas are gone, and until a restore has placed it.
    pub volume: VolumeId,
    /// Its parameters as they were requested.
    pub spec: VolumeSpec,
    /// Its capacity now.
    pub capacity: u64,
    /// Its inode limit now.
    pub inodes: u64,
    /// Replicas that an operator has set.
    pub replicas: Option<u32>,
    /// Backup interval, if it is not the masters' default.
    pub every_ms: Option<u64>,
    /// Backup retention, if it is not the masters' default.
    pub keep_ms: Option<u64>,
    /// The volume is deleted.
    pub deleted: bool,
    /// A clone's base: the point of another branch that it started from.
    pub base: Option<u64>,
    /// A clone that waits for its base: the source's branch, and the lowest number that the point may have.
    pub awaits: Option<(u64, u64)>,
    /// The point from which its replicas are being loaded.
    pub seed: Option<u64>,
    /// Its points by number.
    pub points: BTreeMap<u64, RestorePoint>,
    /// Number of the point, or of the ledger, that is being written.
    pub open: Option<u64>,
    /// Snapshots that wait for a point, with the lowest number that it may have.
    pub wanted: BTreeMap<String, u64>,
    /// The object records of a deleted volume.
    pub ledger: Option<Ledger>,
}

/// The state of all partitions of a volume at one instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// Wall clock of the leading master (Unix ns), for display.
    pub at_ns: u64,
    /// [`Family::clock_ms`] then.
    pub made_ms: u64,
    /// Name of the volume.
    pub volume: String,
    /// Its capacity.
    pub capacity: u64,
    /// Its inode limit.
    pub inodes: u64,
    /// Bytes that its files took.
    pub bytes: u64,
    /// The image of each partition, in the order of the volume's map.
    pub images: Vec<PartitionImage>,
    /// The ranges of each partition.
    pub ranges: Vec<Vec<KeyRange>>,
    /// Number of the volume's next range.
    pub next_range: u64,
    /// Generation of its map.
    pub generation: u64,
    /// Its names as a snapshot.
    pub names: BTreeSet<String>,
    /// It is kept as a backup.
    pub is_backup: bool,
    /// The volume may lack commands that the point has: it was recovered, or restored to an earlier point.
    pub diverged: bool,
    /// Sequence of the first catalog that has it.
    pub made_in: u64,
    /// Sequence of the first catalog that lacks it. Its objects stay until this catalog is stored (PROTOCOL 89).
    pub dropped_in: Option<u64>,
}

/// The object records of a deleted volume, in the store: they say which objects go when one of its points does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ledger {
    /// Its directory.
    pub chain: ChainId,
    /// Number of pages for each partition.
    pub pages: Vec<u32>,
    /// What the last complete pass kept in each partition; empty = there was none.
    pub reaped: Vec<PointNeeds>,
    /// Bytes that this pass kept for the volume's points.
    pub held_bytes: u64,
}

pack_struct!(ObjectPlace { part, store });
pack_struct!(ChainId { generation, point, nonce });
pack_struct!(PointNeeds { floor, stamps });
pack_struct!(BackupSchedule { every_ms, keep_ms });
pack_struct!(PartitionImage { partition, stamp, term, index, level, digest, content, chain, part, parts, bytes });
pack_struct!(Ledger { chain, pages, reaped, held_bytes });
pack_struct!(Family {
    id,
    store,
    place,
    hash_key,
    generation,
    sequence,
    published,
    clock_ms,
    next_point,
    next_branch,
    branches,
} without sources);
pack_struct!(Branch {
    volume,
    spec,
    capacity,
    inodes,
    replicas,
    every_ms,
    keep_ms,
    deleted,
    base,
    awaits,
    seed,
    points,
    open,
    wanted,
    ledger,
});
pack_struct!(RestorePoint {
    at_ns,
    made_ms,
    volume,
    capacity,
    inodes,
    bytes,
    images,
    ranges,
    next_range,
    generation,
    names,
    is_backup,
    diverged,
    made_in,
    dropped_in,
});

impl ObjectPlace {
    /// The record with which these objects are opened in a store.
    pub fn within(&self, whole: &StoreRecord) -> StoreRecord {
        let part = if self.part == VolumeId(0) { whole.clone() } else { whole.part_of(self.part) };
        StoreRecord { id: self.store, ..part }
    }

    /// The directory of these objects, below the prefix of a store.
    pub fn directory(&self, whole: &StoreRecord) -> String {
        let part = self.within(&StoreRecord { prefix: String::new(), ..whole.clone() });
        format!("{}/{}", part.prefix, part.id).trim_start_matches('/').to_owned()
    }
}

impl Branch {
    /// A branch without points.
    pub(crate) fn new(volume: VolumeId, spec: VolumeSpec) -> Branch {
        Branch {
            volume,
            capacity: spec.capacity,
            inodes: spec.inodes,
            spec,
            replicas: None,
            every_ms: None,
            keep_ms: None,
            deleted: false,
            base: None,
            awaits: None,
            seed: None,
            points: BTreeMap::new(),
            open: None,
            wanted: BTreeMap::new(),
            ledger: None,
        }
    }

    /// The volume serves clients.
    pub fn is_ready(&self) -> bool {
        self.volume != VolumeId(0) && !self.deleted && self.seed.is_none() && self.awaits.is_none()
    }

    /// Its replicas are being loaded, and it has points of its own.
    pub fn is_being_restored(&self) -> bool {
        self.seed.is_some() && !self.points.is_empty()
    }

    /// The volume and its replicas are gone.
    pub fn is_retired(&self) -> bool {
        self.deleted && self.volume == VolumeId(0)
    }

    /// The volume is deleted, and waits for its last backup.
    pub fn is_saving(&self) -> bool {
        self.wanted.contains_key(LAST_POINT)
    }

    /// The volume is deleted, and can come back.
    pub fn is_retained(&self) -> bool {
        self.deleted && (self.is_saving() || self.backups().next().is_some())
    }

    /// The name of the deleted volume that this one continues.
    pub fn undeleted_from(&self) -> Option<&str> {
        self.spec.labels.iter().find(|(key, _)| key == UNDELETED_LABEL).map(|(_, name)| name.as_str())
    }

    /// Its backups, oldest first.
    pub fn backups(&self) -> impl DoubleEndedIterator<Item = (u64, &RestorePoint)> {
        self.kept().filter(|(_, point)| point.is_backup)
    }

    /// A restore has yet to place the volume.
    pub fn is_unplaced(&self) -> bool {
        !self.deleted && self.volume == VolumeId(0)
    }

    /// Its own schedule, completed by the masters' default.
    pub fn schedule(&self, default: BackupSchedule) -> BackupSchedule {
        let (every_ms, keep_ms) = (self.every_ms.unwrap_or(default.every_ms), self.keep_ms.unwrap_or(default.keep_ms));
        BackupSchedule { every_ms, keep_ms }
    }

    /// Points that are not being dropped, oldest first.
    pub fn kept(&self) -> impl DoubleEndedIterator<Item = (u64, &RestorePoint)> {
        self.points.iter().filter(|(_, point)| point.dropped_in.is_none()).map(|(number, point)| (*number, point))
    }
}
