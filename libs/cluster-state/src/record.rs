//! What the masters remember. Everything here is replicated and survives. Heartbeats, leases and usage do not belong
//! here: the leading master keeps them in memory.

use crate::codec::{pack_enum, pack_struct};
use fusefs_types::{
    KeyRange, MountId, NodeId, PartitionId, ReplicaId, SessionId, StoreId, Token, VolumeId,
    auth::AccessClaim,
    cluster::{VolumeSpec, VolumeState},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// A volume and the steps of its life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    /// Number.
    pub id: VolumeId,
    /// Parameters as requested, `store` resolved to a name. The same name with the same parameters is the same request,
    /// even after the volume was expanded.
    pub spec: VolumeSpec,
    pub store: StoreId,
    pub state: VolumeState,
    /// Capacity in bytes now, 0 = unlimited.
    pub capacity: u64,
    /// Inodes now, 0 = unlimited.
    pub inodes: u64,
    /// Replicas of each partition as placed.
    pub replicas: u32,
    /// Key of the readdir name hash.
    pub hash_key: [u8; 16],
    /// What the placement survives, in words.
    pub redundancy: String,
    /// Partitions in order of their first range.
    pub partitions: Vec<PartitionId>,
    /// Number of the next range of inode numbers; never reused.
    pub next_range: u64,
    /// Generation of the partition map.
    pub generation: u64,
    /// When it was requested (Unix ns).
    pub created_ns: u64,
    /// It was ready once, so that there may be objects.
    pub served: bool,
}

/// A range of inode numbers that a partition was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub range: KeyRange,
    /// Map generation that contains it.
    pub generation: u64,
}

/// A raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Group.
    pub id: PartitionId,
    pub volume: VolumeId,
    /// Replicas and their nodes, in the same order everywhere.
    pub members: Vec<(ReplicaId, NodeId)>,
    /// Ranges it owns; the last one is where it allocates.
    pub ranges: Vec<KeyRange>,
    /// Grants that its leader has not confirmed yet.
    pub undelivered: Vec<Grant>,
}

/// Partitions that volumes are to gain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Additions {
    /// The one whose replicas are being made. It is not in its volume's map yet.
    pub pending: BTreeMap<VolumeId, PartitionId>,
    /// How many an operator wants the volume to have, until it has them.
    pub wished: BTreeMap<VolumeId, u32>,
}

/// How far the end of a session is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// By force or expiry, rather than by a clean unmount.
    pub revoked: bool,
    /// Objects that may be unreferenced.
    pub leftovers: u64,
    /// Partitions that have not ended it yet.
    pub pending: BTreeSet<PartitionId>,
}

/// A mount's state in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub id: SessionId,
    pub volume: VolumeId,
    /// Kernel connection.
    pub mount: MountId,
    /// Highest token seen.
    pub token: Token,
    /// Host name and pid, for operators.
    pub client: String,
    /// Read-only mount.
    pub read_only: bool,
    /// When it was opened (Unix ns).
    pub opened_ns: u64,
    /// Partitions that may take its mutations.
    pub attached: BTreeSet<PartitionId>,
    /// Set once it is being ended; nothing undoes that.
    pub ending: Option<Ending>,
}

/// Which sweep for unreferenced objects comes next (PROTOCOL 33).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SweepRound {
    /// After the grace.
    First,
    /// Later again, for uploads that were under way.
    Second,
}

/// An ended session whose unreferenced objects are to be deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sweep {
    pub session: SessionId,
    /// Its volume; when that is gone, every object of the session is unreferenced.
    pub volume: VolumeId,
    /// Store that may hold the objects.
    pub store: StoreId,
    /// When all partitions had acknowledged the end (Unix ns); due times count from here.
    pub since_ns: u64,
    /// Next sweep.
    pub round: SweepRound,
}

/// Key of a publication: volume, node and part of the volume.
pub type PublicationKey = (VolumeId, (String, String));

/// The keys of all publications of a volume.
pub(crate) fn publications_of(volume: VolumeId) -> Range<PublicationKey> {
    let first = |v| (VolumeId(v), (String::new(), String::new()));
    first(volume.0)..first(volume.0.saturating_add(1))
}

/// Why a replica moves. The order is that in which the plan repairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveReason {
    /// Its metanode has been away for too long, or the replica does not do what it should.
    Lost,
    /// Its metanode is to lose all replicas.
    Drain,
    /// The partition has fewer replicas than it should.
    Raise,
    /// It has more.
    Lower,
    /// An operator asked for it.
    Asked,
    /// The partition has replicas in one zone, or on one host, of which one could be elsewhere.
    Apart,
    /// Its metanode has clearly more than another one.
    Balance,
    /// Most replicas are lost for good, and this one goes on alone, in place and under a new number.
    Recovery,
}

impl MoveReason {
    /// Whether the move only spreads replicas: nothing is repaired by it, and no operator asked for it.
    pub fn spreads(self) -> bool {
        matches!(self, MoveReason::Apart | MoveReason::Balance)
    }
}

/// A partition gets a new replica, loses one, or both. How far that is follows from the members of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    pub partition: PartitionId,
    /// Replica that goes; 0 = no replica goes.
    pub old: ReplicaId,
    /// Replica that comes, with a number that was never given out; 0 = no replica comes.
    pub new: ReplicaId,
    /// Metanode of the new one; 0 = no replica comes.
    pub to: NodeId,
    pub why: MoveReason,
    /// When it began (Unix ns).
    pub since_ns: u64,
}

/// An access token that was given out. The token itself is not here: its holder has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessRecord {
    pub claim: AccessClaim,
    /// Whom it is for, as a note for operators.
    pub note: String,
    /// Names the cluster token that it was made with.
    pub signer: String,
    /// When it was made, in seconds since 1970.
    pub made_s: u64,
    /// It was taken back.
    pub revoked: bool,
}

/// A replica that must be destroyed on its node, however long the node stays away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doomed {
    /// Group.
    pub partition: PartitionId,
    pub node: NodeId,
}

pack_struct!(Volume {
    id,
    spec,
    store,
    state,
    capacity,
    inodes,
    replicas,
    hash_key,
    redundancy,
    partitions,
    next_range,
    generation,
    created_ns,
    served,
});
pack_struct!(Additions { pending, wished });
pack_struct!(Grant { range, generation });
pack_struct!(Partition { id, volume, members, ranges, undelivered });
pack_struct!(Ending { revoked, leftovers, pending });
pack_struct!(Session { id, volume, mount, token, client, read_only, opened_ns, attached, ending });
pack_enum!(SweepRound { 1 => First, 2 => Second ; });
pack_struct!(Sweep { session, volume, store, since_ns, round });
pack_struct!(Doomed { partition, node });
pack_enum!(MoveReason {
    1 => Lost, 2 => Drain, 3 => Raise, 4 => Lower, 5 => Asked, 6 => Apart, 7 => Balance, 8 => Recovery ;
});
pack_struct!(Move { partition, old, new, to, why, since_ns });
pack_struct!(AccessRecord { claim, note, signer, made_s, revoked });
