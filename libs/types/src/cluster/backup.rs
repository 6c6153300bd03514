//! Restore points: the state of all partitions of a volume at one instant, kept in the object store
//! (`docs/design/backup.md`). A backup is a point that expires, a snapshot is one with a name, and a clone is a
//! volume that starts from one.

use super::stores::{META_DIR, StoreCredentials, StoreRecord};
use crate::{FamilyId, Hlc, KeyRange, ObjectId, PartitionId, StoreId, VolumeId};

/// Label with the source of a clone, in the form that [`CloneSource::parse`] reads.
pub const FROM_LABEL: &str = "fusefs.io/from";
/// Longest time for which a partition delays mutations for a restore point.
pub const HOLD_MS: u64 = 200;
/// Shortest and longest backup interval and retention, in seconds.
pub const SCHEDULE_S: (u64, u64) = (1, 3650 * 86_400);

/// What a clone is made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloneSource<'a> {
    /// `NAME`: the snapshot or the volume of this name.
    Either(&'a str),
    /// `@NAME`.
    Snapshot(&'a str),
    /// `VOLUME@now`: a new restore point of the volume.
    Volume(&'a str),
    /// `VOLUME@NUMBER`.
    Point(&'a str, u64),
}

impl CloneSource<'_> {
    /// None: the text has none of the four forms.
    pub fn parse(text: &str) -> Option<CloneSource<'_>> {
        match text.split_once('@') {
            None if text.is_empty() => None,
            None => Some(CloneSource::Either(text)),
            Some((_, "")) => None,
            Some(("", name)) => Some(CloneSource::Snapshot(name)),
            Some((volume, "now")) => Some(CloneSource::Volume(volume)),
            Some((volume, number)) => number.parse().ok().map(|number| CloneSource::Point(volume, number)),
        }
    }
}

/// The value of [`FROM_LABEL`]; None for a volume that starts empty.
pub fn source_of(labels: &[(String, String)]) -> Option<&str> {
    labels.iter().find(|(key, _)| key == FROM_LABEL).map(|(_, source)| source.as_str())
}

/// A directory of image parts: a whole state and the changes after it. Chains sort by age.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainId {
    /// Generation of the cluster that began it; each restore raises it.
    pub generation: u64,
    /// Number of the point that began it.
    pub point: u64,
    /// Random, so that two writers never share a name.
    pub nonce: u64,
}

impl ChainId {
    /// Key prefix of all chains of a family.
    pub fn all_of(family: FamilyId) -> String {
        format!("{META_DIR}/images/{family}/")
    }

    /// Key prefix of this chain.
    pub fn dir(&self, family: FamilyId) -> String {
        format!("{}{}-{}-{:016x}/", ChainId::all_of(family), self.generation, self.point, self.nonce)
    }

    /// The chain that a key belongs to.
    pub fn of_key(family: FamilyId, key: &str) -> Option<ChainId> {
        let (dir, _) = key.strip_prefix(&ChainId::all_of(family))?.split_once('/')?;
        let (generation, rest) = dir.split_once('-')?;
        let (point, nonce) = rest.split_once('-')?;
        let nonce = u64::from_str_radix(nonce, 16).ok()?;
        Some(ChainId { generation: generation.parse().ok()?, point: point.parse().ok()?, nonce })
    }
}

/// One partition's state in a restore point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionImage {
    /// The partition that it was taken from.
    pub partition: PartitionId,
    /// Stamp of the last command.
    pub stamp: Hlc,
    /// Raft term of the leader that captured it.
    pub term: u64,
    /// Log index of the last command.
    pub index: u64,
    /// Feature level.
    pub level: u32,
    /// Digest of the whole state.
    pub digest: u64,
    /// Digest of what users can see.
    pub content: u64,
    /// Where its parts are.
    pub chain: ChainId,
    /// Its last part, a random number.
    pub part: u64,
    /// Number of its parts.
    pub parts: u32,
    /// Bytes of all its parts.
    pub bytes: u64,
}

/// When an object was in use in its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectLife {
    /// The object.
    pub id: ObjectId,
    /// Stamp of the first commit that named it.
    pub birth: Hlc,
    /// Stamp at which its last reference went.
    pub death: Option<Hlc>,
    /// Its bytes.
    pub size: u64,
}

/// Which objects of one partition must stay in the store although the volume no longer uses them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PointNeeds {
    /// In a clone, the stamp of the point that it started from. Objects born up to it belong to the source.
    pub floor: Hlc,
    /// Stamps of the kept points, ascending.
    pub stamps: Vec<Hlc>,
}

impl PointNeeds {
    /// Whether the object belongs to the source, or was in use at one of the points (PROTOCOL 88).
    pub fn keeps(&self, object: &ObjectLife) -> bool {
        let first = self.stamps.get(self.stamps.partition_point(|stamp| *stamp < object.birth));
        object.birth <= self.floor || first.is_some_and(|stamp| object.death.is_none_or(|death| *stamp < death))
    }
}

/// The masters' permission for a partition to delete dead objects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletePermit {
    /// What must stay.
    pub needs: PointNeeds,
    /// While a point is being made, objects that died after this stamp must stay too.
    pub until: Option<Hlc>,
}

/// Where the images of a family are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageStore {
    /// The whole store, not a volume's part of it.
    pub store: StoreRecord,
    /// Its credentials.
    pub credentials: StoreCredentials,
    /// The family.
    pub family: FamilyId,
}

/// An image to upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageRequest {
    /// Destination.
    pub at: ImageStore,
    /// Generation of the family.
    pub generation: u64,
    /// Number of the point.
    pub point: u64,
    /// Stamp that [`PointStep::Release`] confirmed.
    pub stamp: Hlc,
    /// The partition's newest image, which the new one may extend.
    pub previous: Option<PartitionImage>,
}

/// The steps by which the leading master has a partition take part in a restore point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PointStep {
    /// Confirms the leader, so that no partition waits for one that is down. Reply: Ok.
    Wake,
    /// Delays mutations for at most [`HOLD_MS`]. Reply: Held.
    Hold,
    /// Ends the delay, and captures the state if this is still its stamp. Conflict: it is not.
    Release(Hlc),
    /// Uploads the captured state. Reply: Image; Ok while it runs; Problems if it failed.
    Upload(Box<ImageRequest>),
}

/// The state with which a replica of a clone or a restored volume starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSeed {
    /// Where the image is.
    pub at: ImageStore,
    /// The image.
    pub image: PartitionImage,
    /// How it becomes a partition of the new volume.
    pub rebirth: Rebirth,
}

/// What differs between a partition in an image and the one that starts from it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebirth {
    /// The new volume.
    pub volume: VolumeId,
    /// Old and new number of each partition.
    pub partitions: Vec<(PartitionId, PartitionId)>,
    /// The partition's ranges, including those granted after the image was taken.
    pub ranges: Vec<KeyRange>,
    /// Generation of the map that has them.
    /// It continues above the point's, or the partition would ignore later grants of ranges.
    pub generation: u64,
    /// Stamps continue above this one.
    pub after: Hlc,
}

/// How often a volume is backed up, and how long backups are kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupSchedule {
    /// Interval; 0 = no backups.
    pub every_ms: u64,
    /// Retention.
    pub keep_ms: u64,
}

/// A volume's backup, as status shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupState {
    /// Its schedule.
    pub schedule: BackupSchedule,
    /// Age of the newest restore point in the store; None = there is none.
    pub age_ms: Option<u64>,
    /// How long the oldest change has waited for a backup.
    pub unsaved_ms: u64,
    /// Bytes of objects that the volume no longer uses and that are still in the store.
    pub held_bytes: u64,
}

/// A restore point, as lists show it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PointStatus {
    /// Number within its family.
    pub number: u64,
    /// When it was taken (Unix ns).
    pub at_ns: u64,
    /// Name of the volume that it was taken from.
    pub volume: String,
    /// Its names as a snapshot.
    pub snapshots: Vec<String>,
    /// Whether it is kept as a backup.
    pub is_backup: bool,
    /// Capacity of the volume then; 0 = unlimited.
    pub capacity: u64,
    /// Bytes that its files took.
    pub bytes: u64,
}

/// What has become of a volume that has restore points.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackedVolume {
    /// It is in use, or was when the catalog was written.
    #[default]
    Live,
    /// Its replicas are being loaded from a point.
    Loading,
    /// It is deleted; its backups, snapshots or clones remain.
    Deleted,
    /// Its catalog cannot be read, or a restore leaves it out.
    Unreadable,
}

/// The restore points of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeBackups {
    /// Name of the volume.
    pub name: String,
    /// The family: a volume and all clones that descend from it.
    pub family: FamilyId,
    /// Its store in this cluster; 0 if it is read from a bucket.
    pub store: StoreId,
    /// State.
    pub state: BackedVolume,
    /// What is wrong; empty = nothing.
    pub trouble: String,
    /// As [`BackupState::held_bytes`].
    pub held_bytes: u64,
    /// Points that are in the store, oldest first. A clone without its own has the one that it started from.
    pub points: Vec<PointStatus>,
    /// Snapshots that are being made.
    pub pending: Vec<String>,
}

/// A request to restore all volumes of a store onto this cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreRequest {
    /// The store, as for adding it.
    pub store: StoreRecord,
    /// Only lists what would be restored.
    pub dry_run: bool,
    /// Proceeds although another cluster has written a restore point in the last minutes.
    pub force: bool,
    /// Uses the previous catalog where the newest cannot be read, and leaves out families that have none.
    pub skip_damaged: bool,
    /// Volumes that start from another point than their newest.
    pub points: Vec<(String, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Incarnation, SessionId};

    /// Checks: PROTOCOL 88.
    #[test]
    fn a_point_needs_the_objects_that_were_in_use_at_its_stamp() {
        let needs = PointNeeds { floor: Hlc(5), stamps: vec![Hlc(10), Hlc(20)] };
        let id = ObjectId { session: SessionId(1), incarnation: Incarnation(1), counter: 1 };
        for birth in 1..25 {
            for death in (birth..26).map(Some).chain([None]) {
                let in_use = |stamp| birth <= stamp && death.is_none_or(|death| stamp < death);
                let object = ObjectLife { id, birth: Hlc(birth), death: death.map(Hlc), size: 1 };
                assert_eq!(needs.keeps(&object), birth <= 5 || in_use(10) || in_use(20), "{object:?}");
            }
        }
    }

    #[test]
    fn a_source_has_one_of_four_forms() {
        use CloneSource::*;
        let read = ["db", "@db", "db@now", "db@17"].map(CloneSource::parse);
        assert_eq!(read, [Either("db"), Snapshot("db"), Volume("db"), Point("db", 17)].map(Some));
        assert_eq!(["", "@", "db@", "db@x", "db@-1", "db@1@2"].map(CloneSource::parse), [None; 6]);
    }

    #[test]
    fn a_key_names_its_chain_only_in_its_family() {
        let chain = ChainId { generation: 2, point: 17, nonce: 0xabc };
        let key = format!("{}part.0", chain.dir(FamilyId(9)));
        assert_eq!(key, "fusefs-meta/images/0000000000000009/2-17-0000000000000abc/part.0");
        assert_eq!([9, 8].map(|family| ChainId::of_key(FamilyId(family), &key)), [Some(chain), None]);
    }
}
