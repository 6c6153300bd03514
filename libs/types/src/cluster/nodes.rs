//! Metanodes: their reports, and the masters' commands to them.

use super::{
    members::{DelegationCounts, Duty, GroupMembers, LogEnd, MemberChange, MembersAt},
    sessions::SessionLoad,
    stores::{StoreCredentials, StoreRecord},
    volumes::Member,
};
use crate::{
    Hlc, Ino, KeyRange, NodeId, ObjectId, PartitionId, ReplicaId, SessionId, Token, VolumeId,
    backup::{ObjectLife, PartitionImage, PointStep, ReplicaSeed},
    check::{CheckQuery, CheckReply},
    problems::Fault,
    space::PartitionUsage,
    tree::{TreePage, TreeQuery},
    txn::Internal,
};

/// Metanode as it registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// Node.
    pub id: NodeId,
    /// `host:port`.
    pub addr: String,
    /// Failure domain for anti-affinity (default: the host part of `addr`).
    pub host: String,
    /// Disk bytes.
    pub capacity: u64,
    /// Memory bytes it may use.
    pub memory: u64,
    /// Highest feature level its binary supports.
    pub feature_level: u32,
}

/// One replica's report in a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaReport {
    /// Group.
    pub partition: PartitionId,
    /// Replica.
    pub replica: ReplicaId,
    /// This replica leads.
    pub leader: bool,
    /// Raft term.
    pub term: u64,
    /// Applied index.
    pub applied: u64,
    /// Counters.
    pub usage: PartitionUsage,
    /// Inode numbers left in the allocation range.
    pub inos_left: u64,
    /// The replica stopped (disk error, damage, upgrade needed): why.
    pub failed: String,
    /// Of a leader: how long the oldest file without a name has waited for sessions that may hold it.
    pub orphan_ms: u64,
    /// Bytes of its last checkpoint.
    pub bytes: u64,
    /// Bytes that have arrived of the checkpoint that another replica sends; 0 = no copy is on its way.
    pub received: u64,
    /// All bytes of that checkpoint; 0 = not known yet.
    pub expected: u64,
    /// Feature level of the group.
    pub level: u32,
    /// Where its log ends.
    pub log: LogEnd,
    /// Of a leader.
    pub delegations: DelegationCounts,
    /// Digest of what users can see. A volume needs a backup when it differs from that of the newest restore point.
    pub content: u64,
    /// Bytes of dead objects that are still in the store.
    pub dead_bytes: u64,
    /// About how much memory its state takes; 0 = its metanode does not say.
    pub memory: u64,
}

/// Space on the disk of a metanode's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that are free.
    pub free: u64,
    /// Free bytes that the log and the next checkpoint may need. With fewer, the metanode refuses growth.
    pub needed: u64,
}

/// Metanode heartbeat, every second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Node.
    pub node: NodeId,
    /// Resident memory, without what the allocator keeps for the next growth.
    pub memory_used: u64,
    /// Disk bytes used.
    pub disk_used: u64,
    /// What is left of its disk; None = it does not say.
    pub disk: Option<DiskSpace>,
    /// All replicas.
    pub replicas: Vec<ReplicaReport>,
    /// What the node reports about itself.
    pub faults: Vec<Fault>,
    /// Digest of the nodes' addresses that the masters sent last; 1 = none yet, 0 = send none.
    pub addresses: u64,
    /// Living sessions that this node's partitions have seen since the last heartbeat, with their tokens. They count as
    /// renewed, because their clients may not reach the masters.
    pub sessions: Vec<(SessionId, Token)>,
    /// Always 3. Masters of release b7cace5d move no replica of a metanode that sends less, and give it no advice.
    pub orders: u32,
    /// Zone that it is in; empty = none. The masters remember it.
    pub zone: String,
    /// [`super::suspension_digest`] of the sessions that it refuses; 0 = it does not know suspension.
    pub suspended: u64,
    /// Whether it accepts plain text from other machines. None: the masters have no say in that.
    pub takes_plain_text: Option<bool>,
}

/// A metanode as users see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Record.
    pub record: NodeRecord,
    /// The masters have had contact with it lately (3 s by default).
    pub alive: bool,
    /// Milliseconds since the last heartbeat.
    pub silent_ms: u64,
    /// Replicas on it.
    pub replicas: u32,
    /// Leaders on it.
    pub leaders: u32,
    /// Memory used.
    pub memory_used: u64,
    /// Disk used.
    pub disk_used: u64,
    /// What is left of its disk; None = the servers do not report it.
    pub disk: Option<DiskSpace>,
    /// What is meant to become of it; None = it serves.
    pub duty: Option<Duty>,
    /// Zone that it is in; empty = none.
    pub zone: String,
    /// Metadata of its replicas: bytes of their last checkpoints.
    pub bytes: u64,
    /// Present size of their states in memory; 0 = the servers do not report it.
    pub state_bytes: u64,
}

/// A command from the master to a metanode (credential: the cluster token).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeCall {
    /// Creates a replica of a new group (idempotent by replica id).
    CreateReplica(ReplicaSpec),
    /// Destroys a replica on this node and leaves a tombstone (idempotent). Another node at the same address refuses;
    /// node 0 = any node (from masters of the first version).
    DestroyReplica(PartitionId, ReplicaId, NodeId),
    /// Proposes an internal command in a group this node leads.
    Command(PartitionId, Internal),
    /// All object ids with a record in a group (fsck, sweeps): after this id, at most `limit`.
    ListObjects(PartitionId, Option<ObjectId>, u32),
    /// Of the objects that [`NodeCall::ListObjects`] names, those that are in use. The body of a dead one may be gone.
    LivingObjects(PartitionId, Option<ObjectId>, u32),
    /// Checks the records of a group that no other group has a part in. The reply has the problems as text.
    Fsck(PartitionId),
    /// Asks the leader of a group for what all partitions of its volume are compared by.
    Check(PartitionId, CheckQuery),
    /// Digest of a replica: (applied index, digest).
    Digest(PartitionId),
    /// Makes a blank replica that joins an existing group (idempotent). The spec names the present members, and itself
    /// last.
    JoinReplica(ReplicaSpec),
    /// Members of a group; only its leader replies.
    Members(PartitionId),
    /// Changes the members if they are still those of that log position. Reply: Ok once the change has begun. Conflict:
    /// they have changed.
    ChangeMembers(PartitionId, MembersAt, MemberChange),
    /// Transfers leadership to this replica (0 = any that is fit). Ok if another replica leads afterwards.
    TransferLeader(PartitionId, ReplicaId),
    /// Unsafe. This replica, whose log ends there, goes on without the others of its group, under this new number
    /// (idempotent). Conflict: its log ends elsewhere by now, or its group has a leader.
    RecoverReplica(PartitionId, ReplicaId, ReplicaId, LogEnd),
    /// Starts a replica anew from its disk.
    RestartReplica(PartitionId, ReplicaId),
    /// Asks the leader of a group to count what it has of a directory tree.
    CountTree(PartitionId, TreeQuery),
    /// Asks the leader of a group which sessions have an inode open, as far as it knows. Reply: Sessions.
    Openers(PartitionId, Ino),
    /// What sessions have had this metanode do since it started; those that were busy last.
    Loads,
    /// A step of a restore point.
    Point(PartitionId, PointStep),
    /// Creates a replica of a new group from an image (idempotent). Reply: Image when the replica runs, Ok while it
    /// loads, Problems if that failed.
    SeedReplica(ReplicaSpec, Box<ReplicaSeed>),
    /// As [`NodeCall::ListObjects`], with the stamps of each object. Reply: Lives.
    ObjectLives(PartitionId, Option<ObjectId>, u32),
    /// Which files use these objects. Reply: Files.
    FilesOf(PartitionId, Vec<ObjectId>),
}

/// Reply to a [`NodeCall`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeReply {
    /// Done.
    Ok,
    /// ListObjects: sorted; fewer than `limit` = end. LivingObjects: sorted.
    Objects(Vec<ObjectId>),
    /// Fsck.
    Problems(Vec<String>, Option<crate::Cause>),
    /// Check.
    Checked(CheckReply),
    /// Digest.
    Digest(u64, u64),
    /// Members.
    Members(GroupMembers),
    /// CountTree.
    Tree(TreePage),
    /// Openers.
    Sessions(Vec<SessionId>),
    /// Loads.
    Loads(Vec<SessionLoad>),
    /// Hold: the stamp of the last command.
    Held(Hlc),
    /// Upload, SeedReplica.
    Image(PartitionImage),
    /// ObjectLives: sorted; fewer than `limit` = end.
    Lives(Vec<ObjectLife>),
    /// FilesOf: at most [`crate::limits::FILES_OF_OBJECTS_MAX`].
    Files(Vec<(ObjectId, Ino)>),
}

/// A replica to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSpec {
    /// Group.
    pub partition: PartitionId,
    /// Replica on this node.
    pub replica: ReplicaId,
    /// Volume.
    pub volume: VolumeId,
    /// All initial members, in the same order everywhere.
    pub members: Vec<Member>,
    /// Ranges; the one that contains [`crate::Ino::ROOT`] makes the root directory.
    pub ranges: Vec<KeyRange>,
    /// Key of the name hash.
    pub hash_key: [u8; 16],
    /// Store of the volume and its secrets: the leader deletes dead objects.
    pub store: StoreRecord,
    /// Secrets, kept in memory only: after a restart the metanode asks the masters for them (StoreAccess).
    pub credentials: StoreCredentials,
}
