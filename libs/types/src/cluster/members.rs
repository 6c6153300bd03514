//! Members of a raft group, and moves of replicas, as masters and metanodes speak of them.

use super::volumes::Member;
use crate::{NodeId, PartitionId, ReplicaId};

/// Position in a group's log of the entry that names its members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MembersAt {
    /// Term of the entry.
    pub term: u64,
    /// Index of the entry.
    pub index: u64,
}

/// Last entry of a replica's log. Of two, the greater one is that of the longer log. The default is an empty log, or
/// one that a metanode of an earlier version does not report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogEnd {
    /// Term of the entry.
    pub term: u64,
    /// Index of the entry.
    pub index: u64,
}

/// A replica without a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Learner {
    /// Replica.
    pub replica: ReplicaId,
    /// Log entries that it lacks. `u64::MAX`: nothing has arrived there yet.
    pub behind: u64,
}

/// Members of a group, as its leader knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupMembers {
    /// Where the log names them.
    pub at: MembersAt,
    /// A quorum has that entry.
    pub settled: bool,
    /// The voters; two sets while they change: the present ones, then the next ones.
    pub voters: Vec<Vec<ReplicaId>>,
    /// Those that get the log and have no vote.
    pub learners: Vec<Learner>,
    /// The replica that replies.
    pub leader: ReplicaId,
    /// Members that responded to the leader lately, itself included.
    pub heard: Vec<ReplicaId>,
}

/// How the members of a group change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// A replica gets the log, and has no vote.
    AddLearner(Member),
    /// These vote from now on. Earlier voters that are not among them are no members any more.
    Voters(Vec<ReplicaId>),
    /// The same voters again, at their present addresses and without learners. Commands that were issued before are
    /// then too late.
    Settle,
}

/// A master as users see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MasterMember {
    /// Its replica of the masters' log. No other disk ever has this number.
    pub replica: ReplicaId,
    /// Its node id.
    pub node: NodeId,
    /// Its address.
    pub addr: String,
    /// It has a vote. A new master gets the log first.
    pub votes: bool,
    /// It leads.
    pub leads: bool,
    /// It has responded to the leading master lately.
    pub up: bool,
    /// Log entries that it lacks. `u64::MAX`: nothing has arrived there since the leading master leads.
    pub behind: u64,
}

/// What is meant to become of a metanode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty {
    /// It gets no replicas, and loses those that it has.
    Drained,
    /// The same; it is forgotten when it has none.
    Leaving,
}

/// A move as users see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MoveStatus {
    /// Partition that gets a replica, loses one, or both.
    pub partition: PartitionId,
    /// Name of its volume.
    pub volume: String,
    /// Address of the metanode that loses its replica; empty = no replica goes.
    pub from: String,
    /// Address of the metanode that gets one; empty = none comes.
    pub to: String,
    /// Reason, in words.
    pub why: String,
    /// Step, in words.
    pub step: String,
    /// Bytes of the checkpoint on its way that have arrived.
    pub received: u64,
    /// All bytes of that checkpoint; 0 = not known yet.
    pub expected: u64,
    /// Seconds that the copy will take at the present speed; 0 = not known.
    pub left_s: u64,
}

/// A replica as users see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Replica.
    pub replica: ReplicaId,
    /// Its metanode.
    pub node: NodeId,
    /// Address of the metanode.
    pub addr: String,
    /// It leads.
    pub leads: bool,
    /// Applied index.
    pub applied: u64,
    /// Bytes of its last checkpoint.
    pub bytes: u64,
    /// Present size of its state in memory; 0 = the servers do not report it.
    pub state_bytes: u64,
    /// What is wrong with it, in words; empty = nothing.
    pub trouble: String,
    /// Where its log ends. The default: it does not run, or its metanode is silent or does not say it.
    pub log: LogEnd,
}

/// A partition as users see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionStatus {
    /// Partition.
    pub id: PartitionId,
    /// Name of its volume.
    pub volume: String,
    /// Replicas in the partition map.
    pub members: Vec<ReplicaStatus>,
    /// The move that is under way.
    pub moving: Option<MoveStatus>,
    /// The last entry that a leader has reported as executed; 0 = the leading master has received no such report.
    pub executed: u64,
    /// As its leader has reported them last.
    pub delegations: DelegationCounts,
}

/// What a partition's leader knows of directories that clients have for themselves (PROTOCOL 58).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DelegationCounts {
    /// Sessions that have some.
    pub living: u64,
    /// Directories for whose return requests wait, or have waited in the last 2 s.
    pub awaited: u64,
    /// Recalls sent to delegates since the replica was started.
    pub recalls: u64,
    /// Silent delegates that have lost their directories since then.
    pub revoked: u64,
}
