//! The simulated cluster on paper: one volume of three partitions, with a replica of each on every metanode.

use crate::sim::nodes::addr;
use fusefs_types::{
    ClusterId, Ino, KeyRange, NodeId, PartitionId, ReplicaId, StoreId, VolumeId,
    cluster::{
        Member, PartitionInfo, ReplicaSpec, StoreCredentials, StoreKind, StoreRecord, VolumeRecord, VolumeState,
    },
    ops::PartitionUsage,
};

/// The cluster.
pub const CLUSTER: ClusterId = ClusterId(77);
/// Its volume.
pub const VOLUME: VolumeId = VolumeId(5);
/// Metanodes; each has a replica of every partition.
pub const NODES: usize = 3;
/// Partitions.
pub const PARTITIONS: u64 = 3;
/// Inodes of one partition.
pub const SPAN: u64 = 1 << 20;

/// Id of a metanode.
pub fn node_id(node: usize) -> NodeId {
    NodeId(100 + node as u128)
}

/// Record of the volume.
pub fn volume() -> VolumeRecord {
    VolumeRecord {
        id: VOLUME,
        name: "sim".into(),
        state: VolumeState::Ready,
        store: StoreId(1),
        capacity: 0,
        inodes: 0,
        replicas: NODES as u32,
        missing: 0,
        backup: Default::default(),
        hash_key: [9; 16],
        redundancy: String::new(),
        labels: Vec::new(),
        usage: PartitionUsage::default(),
    }
}

fn members(p: u64) -> Vec<Member> {
    let member = |n| Member { replica: ReplicaId(p * 10 + n as u64 + 1), node: node_id(n), addr: addr(n) };
    (0..NODES).map(member).collect()
}

/// What the map says of a partition.
pub fn info(p: u64) -> PartitionInfo {
    let ranges = vec![KeyRange::inos((p - 1) * SPAN, p * SPAN)];
    PartitionInfo { id: PartitionId(p), volume: VOLUME, ranges, members: members(p), leader: None }
}

/// What the masters send a node about its replica of a partition.
pub fn replica(p: u64, node: usize) -> ReplicaSpec {
    ReplicaSpec {
        partition: PartitionId(p),
        replica: members(p)[node].replica,
        volume: VOLUME,
        members: members(p),
        ranges: info(p).ranges,
        hash_key: volume().hash_key,
        store: store(),
        credentials: StoreCredentials::default(),
    }
}

/// Partition of an inode.
pub fn home(ino: Ino) -> u64 {
    ino.0 / SPAN + 1
}

/// Record of the volume's object store. Metanodes and clients use the seed's own one in its place.
pub fn store() -> StoreRecord {
    StoreRecord {
        id: StoreId(1),
        name: "mem".into(),
        kind: StoreKind::Memory,
        endpoint: "simulation".into(),
        region: String::new(),
        bucket: String::new(),
        prefix: "s".into(),
        path_style: true,
        credential: String::new(),
        probe: Vec::new(),
    }
}
