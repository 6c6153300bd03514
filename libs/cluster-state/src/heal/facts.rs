//! What the leading master knows besides the state. Nothing of it is replicated.

use fusefs_types::{NodeId, PartitionId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

/// Silence after which a metanode counts as away.
pub const SILENT_MS: u64 = 3_000;

/// A metanode, by its last heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeFacts {
    /// Time since the last heartbeat, or since this master leads.
    pub silent_ms: u64,
    /// It refuses growth, or has refused a new replica lately.
    pub full: bool,
    pub memory_used: u64,
    /// Replicas on it that lead.
    pub leaders: u32,
}

/// What the plan is made from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealFacts {
    /// Metanodes that have sent a heartbeat to this master. The others count as silent: they get no replica, and no
    /// operator is asked to upgrade them.
    pub nodes: BTreeMap<NodeId, NodeFacts>,
    /// Replicas that do not do what they should, and for how long (ms). Those of a silent metanode are among them.
    pub unwell: BTreeMap<ReplicaId, u64>,
    /// By partition: bytes of its checkpoint and its feature level. Absent: partitions without a leader, and `foreign`
    /// ones.
    pub led: BTreeMap<PartitionId, (u64, u32)>,
    /// Memory that the states of these take, if their leaders say it.
    pub memory: BTreeMap<PartitionId, u64>,
    /// Replicas may leave metanodes that are short of memory.
    pub relieves: bool,
    /// Partitions whose groups have other members than the masters know. They are left alone.
    pub foreign: BTreeSet<PartitionId>,
    /// Partitions whose replicas differ. None of these is taken away before it is known which one is right.
    pub differ: BTreeSet<PartitionId>,
    /// Of those, the ones where a single replica differs from all others, which agree: that replica. It is made anew.
    pub lone: BTreeMap<PartitionId, ReplicaId>,
    /// Partitions that could not do with fewer replicas a few minutes ago. For now they keep what they have.
    pub kept: BTreeSet<PartitionId>,
    /// All has been in order for so long that replicas may also move to be spread.
    pub calm: bool,
    /// Counts the looks for replicas to spread: each one sees a part of a large cluster.
    pub turn: usize,
    /// The replicas that lead, by partition.
    pub leaders: BTreeMap<PartitionId, ReplicaId>,
    /// Partitions whose leader was asked to transfer leadership a few minutes ago. For now the present leader stays.
    pub leads_on: BTreeSet<PartitionId>,
}

/// What operators set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealSettings {
    /// A replica that is unwell for so long is replaced; 0 = never by itself.
    pub grace_ms: u64,
    /// Most moves at a time.
    pub moves_max: u32,
}
