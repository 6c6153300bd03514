//! Volumes and the maps of their partitions.

use crate::{
    FsResult, KeyRange, NodeId, PartitionId, ReplicaId, RootDir, StoreId, VolumeId,
    backup::BackupState,
    space::{PartitionUsage, VolumeSpace},
};

/// Label with the number of replicas that the partitions of a volume should have, when it may be made with fewer.
/// Masters of every version keep labels.
pub const REPLICAS_LABEL: &str = "fusefs.io/replicas";

/// Label that masters add to the record of a volume whose objects have a prefix of their own in the store.
pub const PREFIX_LABEL: &str = "fusefs.io/prefix";

/// One replica of a partition and where it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Replica id = raft node id.
    pub replica: ReplicaId,
    /// Node.
    pub node: NodeId,
    /// `host:port` of the node's one port.
    pub addr: String,
}

/// One partition in a volume's map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionInfo {
    /// Raft group.
    pub id: PartitionId,
    /// Volume.
    pub volume: VolumeId,
    /// Ranges it owns; the last one is where it allocates inode numbers.
    pub ranges: Vec<KeyRange>,
    /// Replicas.
    pub members: Vec<Member>,
    /// Last known leader (a hint).
    pub leader: Option<ReplicaId>,
}

/// Partition map of one volume. A larger generation replaces a smaller one; the groups' own ranges win over it.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct VolumeMap {
    /// Volume.
    pub volume: VolumeId,
    /// Generation.
    pub generation: u64,
    /// Partitions in order of their first range.
    pub partitions: Vec<PartitionInfo>,
}

/// State of a volume (a persisted state machine: no half-created volume is visible or leaked).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeState {
    /// Replicas are being created.
    Creating,
    /// Usable.
    Ready,
    /// Replicas, then objects are being removed.
    Deleting,
}

/// Volume record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeRecord {
    /// Number, never reused.
    pub id: VolumeId,
    /// Name `[a-z0-9][a-z0-9-]{1,62}`.
    pub name: String,
    /// State.
    pub state: VolumeState,
    /// Store.
    pub store: StoreId,
    /// Capacity in bytes, 0 = unlimited.
    pub capacity: u64,
    /// Inodes, 0 = unlimited.
    pub inodes: u64,
    /// Replicas asked per partition.
    pub replicas: u32,
    /// Of these: how many are not up, in the partition that lacks most. Masters of earlier versions say 0.
    pub missing: u32,
    /// Key of the readdir name hash.
    pub hash_key: [u8; 16],
    /// What redundancy the placement gives, in words.
    pub redundancy: String,
    /// Free labels (CSI stores its parameters here).
    pub labels: Vec<(String, String)>,
    /// Sum over partitions, from heartbeats (0 until the first).
    pub usage: PartitionUsage,
    /// Its backup. Masters without restore points report the default.
    pub backup: BackupState,
}

impl VolumeRecord {
    /// Its space.
    pub fn space(&self) -> VolumeSpace {
        let (used, used_inodes) = (self.usage.space(), self.usage.live_inodes());
        VolumeSpace { capacity: self.capacity, inodes: self.inodes, used, used_inodes }
    }
    /// Whether its objects have a prefix of their own in the store.
    pub fn has_own_prefix(&self) -> bool {
        self.labels.iter().any(|(key, _)| key == PREFIX_LABEL)
    }
    /// The root as the volume was made; chmod and chown do not change it.
    pub fn root(&self) -> RootDir {
        RootDir::of(&self.labels).unwrap_or_default()
    }
}

/// A deleted volume whose objects are being removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeRemoval {
    /// Volume.
    pub volume: VolumeId,
    /// Its name, which another volume may have by now.
    pub name: String,
    /// Objects that its partitions know.
    pub objects: u64,
    /// So many of them are gone. A new leading master begins at 0.
    pub removed: u64,
}

/// Parameters of create volume. The same name with the same parameters is the same request (idempotent); different
/// parameters are Exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSpec {
    /// Name.
    pub name: String,
    /// Store name; empty = the only one.
    pub store: String,
    /// Bytes, 0 = unlimited.
    pub capacity: u64,
    /// Inodes, 0 = unlimited.
    pub inodes: u64,
    /// Partitions, 0 = default 3.
    pub partitions: u32,
    /// Replicas, 0 = as many as there are metanodes, at most 3.
    pub replicas: u32,
    /// Labels.
    pub labels: Vec<(String, String)>,
}

impl VolumeSpec {
    /// The root that the request asks for. Invalid: its label cannot be read.
    pub fn root(&self) -> FsResult<RootDir> {
        RootDir::of(&self.labels)
    }
}
