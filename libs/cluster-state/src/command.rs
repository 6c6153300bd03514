//! Commands of the masters' raft group, and their outcomes. What is random, read from a clock or measured is in the
//! command: the leading master puts it there, and `apply` decides with it.

pub mod backup;
pub mod growth;
pub mod sources;

use crate::codec::{self, MalformedPack, pack_enum, pack_struct};
use crate::{
    level::{self, LEVEL},
    record::{AccessRecord, Grant, Move, MoveReason, SweepRound},
};
use backup::BackupCommand;
use fusefs_types::{
    ClusterId, FsError, KeyRange, MountId, NodeId, PartitionId, ReplicaId, SessionId, StoreId, Token, VolumeId,
    cluster::{Duty, NodeRecord, ProbeCheck, Publication, PublishSpec, StoreRecord, StoreSts, VolumeSpec},
};
use growth::GrowthCommand;

/// Version byte in front of every packed command.
pub const COMMAND_VERSION: u8 = 1;

/// Removes a store that no volume uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoveStore {
    pub store: StoreId,
    /// Also while objects of ended sessions may be in it, which are not swept then.
    pub force: bool,
}

/// Creates a volume in state Creating, with its partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreateVolume {
    /// Parameters as requested, `store` resolved.
    pub spec: VolumeSpec,
    /// Nodes of each partition's replicas, by the placement function.
    pub placement: Vec<Vec<NodeId>>,
    /// What it survives, in words.
    pub redundancy: String,
    /// Random key of the name hash.
    pub hash_key: [u8; 16],
    /// Now (Unix ns).
    pub at_ns: u64,
}

/// Places a volume that is still being created anew (a node of the first choice did not come back).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplaceVolume {
    pub volume: VolumeId,
    /// Generation of the map that the new choice replaces. If the volume has another one by now, this command is too
    /// late.
    pub generation: u64,
    /// Nodes of each partition's replicas.
    pub placement: Vec<Vec<NodeId>>,
    /// What it survives, in words.
    pub redundancy: String,
}

/// Raises a volume's limits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpandVolume {
    pub name: String,
    /// Bytes; 0 = unlimited.
    pub capacity: u64,
    /// Inodes; 0 = unlimited.
    pub inodes: u64,
}

/// Starts a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteVolume {
    pub name: String,
    /// Also with open sessions, which are revoked.
    pub force: bool,
    /// Now (Unix ns).
    pub at_ns: u64,
}

/// Opens a session, or resumes it with the same or a newer token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenSession {
    /// Volume by name.
    pub volume: String,
    /// Session; a new one is random, chosen by the leader.
    pub session: SessionId,
    /// It must exist already.
    pub resume: bool,
    /// Kernel connection; a repeated open of the same connection gets the same session.
    pub mount: MountId,
    pub token: Token,
    /// Host name and pid, for operators.
    pub client: String,
    /// Read-only mount.
    pub read_only: bool,
    /// Now (Unix ns).
    pub at_ns: u64,
}

/// A session, a partition and the token the caller knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attach {
    pub session: SessionId,
    pub partition: PartitionId,
    pub token: Token,
}

/// Raises a session's token: older ones are fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    pub session: SessionId,
    /// Lowest token still accepted.
    pub token: Token,
}

/// Starts the end of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndSession {
    pub session: SessionId,
    /// The client's own end carries its token (an older one is fenced); force and expiry carry none.
    pub token: Option<Token>,
    /// Objects that may be unreferenced.
    pub leftovers: u64,
    /// Now (Unix ns).
    pub at_ns: u64,
}

/// Partitions have ended a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionEnded {
    pub session: SessionId,
    pub partitions: Vec<PartitionId>,
    /// Now (Unix ns).
    pub at_ns: u64,
}

/// Withdraws the right to mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unpublish {
    /// Volume name.
    pub volume: String,
    /// Part of the volume, empty = all of it as one.
    pub part: String,
    /// Node, empty = every node.
    pub node: String,
    /// Now (Unix ns).
    pub at_ns: u64,
}

/// Starts a move of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StartMove {
    pub partition: PartitionId,
    /// Replica that goes; 0 = no replica goes.
    pub old: ReplicaId,
    /// Metanode that gets a new one; 0 = no replica comes.
    pub to: NodeId,
    pub why: MoveReason,
    /// Now (Unix ns).
    pub at_ns: u64,
}

/// Ends a move: the partition's group has its new voters, and no learners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishMove {
    pub partition: PartitionId,
    /// Replica that went; 0 = no replica went.
    pub old: ReplicaId,
    /// Replica that came; 0 = no replica came.
    pub new: ReplicaId,
    /// What the volume survives then, in words.
    pub redundancy: String,
}

/// Forgets a move whose new replica does not vote and will not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbandonMove {
    pub partition: PartitionId,
    /// Replica that was to go, and stays; 0 = the move had only one that comes.
    pub old: ReplicaId,
    /// Replica that does not come; 0 = the move had only one that goes.
    pub new: ReplicaId,
}

/// One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    /// Names the cluster; the first one wins.
    Init(ClusterId),
    /// A metanode joins. At the first level also: it comes back, perhaps at another address.
    RegisterNode(NodeRecord),
    /// Takes the next store number (never reused), before the store is probed under it.
    ReserveStore,
    /// Adds a probed store under its reserved number.
    AddStore(StoreRecord),
    /// Result of a later probe.
    SetProbe((StoreId, Vec<ProbeCheck>)),
    /// Store, removal. Its number is not given again.
    RemoveStore(RemoveStore),
    /// Store for new volumes that name none.
    SetDefaultStore(StoreId),
    /// Volume, deletion although nodes that have lost it are still being fenced. `force` does not count: no client may
    /// have mounted it, and no other node may have it.
    DeleteDetached(DeleteVolume),
    /// Volume, first step.
    CreateVolume(CreateVolume),
    /// Volume, another choice of nodes while it is being created.
    ReplaceVolume(ReplaceVolume),
    /// Volume, last step: every partition has a leader.
    VolumeReady(VolumeId),
    /// Volume, larger limits.
    ExpandVolume(ExpandVolume),
    /// Volume, first step of the deletion.
    DeleteVolume(DeleteVolume),
    /// Volume, last step: sessions have ended and objects are deleted. Its replicas are doomed.
    VolumeGone(VolumeId),
    /// Replicas that were destroyed on their nodes.
    ReplicasDestroyed(Vec<ReplicaId>),
    /// A metanode has replicas with numbers that this state has not given out: the next ones are at least these.
    RaiseNumbers((PartitionId, ReplicaId)),
    /// Gives a partition another range of inode numbers.
    GrantRange(PartitionId),
    /// A partition's leader has taken a range.
    RangeDelivered((PartitionId, Grant)),
    /// Session, open or resume.
    OpenSession(OpenSession),
    /// Session, attach to a partition.
    AttachSession(Attach),
    /// Session, fence.
    Fence(Fence),
    /// Session, begin of the end.
    EndSession(EndSession),
    /// Session, partitions that have ended it.
    SessionEnded(SessionEnded),
    /// A sweep for unreferenced objects is done.
    SweepDone((SessionId, SweepRound)),
    /// Next attach generation of (volume, node name), for orchestrators that force-detach.
    BumpAttach((VolumeId, String)),
    /// A node has said at this time (Unix ns) that it can mount volumes.
    AddMounter((String, u64)),
    /// A node may mount a volume.
    Publish(PublishSpec),
    /// A node may not mount a volume any more: its sessions are ended.
    Unpublish(Unpublish),
    /// All masters know the commands of this level.
    SetLevel(u32),
    /// Move, first step.
    StartMove(StartMove),
    /// Move, last step: a new partition map. The old replica is doomed.
    FinishMove(FinishMove),
    /// Move, given up. The new replica is doomed.
    AbandonMove(AbandonMove),
    /// What is meant to become of a metanode; None = it serves.
    SetDuty((NodeId, Option<Duty>)),
    /// Forgets a metanode without replicas. It cannot register again.
    RemoveNode(NodeId),
    /// A metanode comes back, perhaps at another address. It is refused if it was removed meanwhile.
    UpdateNode(NodeRecord),
    /// Replicas that each partition of a volume should have.
    SetReplicas((VolumeId, u32)),
    /// Zone that a metanode is in; empty = none.
    SetZone((NodeId, String)),
    /// A new access token.
    AddToken(AccessRecord),
    /// Access token, taken back.
    RevokeToken(u64),
    /// For how many seconds a volume keeps what is removed.
    SetTrash((VolumeId, u64)),
    /// Where mounts of a store get keys for their volume alone; None = they get the store's own. It may come before the
    /// store, which then has it from the start.
    SetSts((StoreId, Option<StoreSts>)),
    /// Restore points, clones and restores.
    Backup(BackupCommand),
    /// Partitions that a volume gains.
    Growth(GrowthCommand),
    /// A store has this record's endpoint, addressing style and probe.
    SetStoreAddress(StoreRecord),
    /// Seconds after which a volume evicts; 0 = never.
    SetEvictAfter((VolumeId, u64)),
    /// Ends a session for its silence, at this Unix time in ns. Its mount may return.
    ExpireSession((SessionId, u64)),
    /// The server-side encryption of a store's later uploads, as `StoreSse` writes it.
    SetSse((StoreId, String)),
    /// An encrypted store has this record's key name and keyring.
    Rekey(StoreRecord),
    /// See there.
    Source(sources::SourceCommand),
    /// As `OpenSession`, with the ID of the access token that the client presents; 0 = another credential.
    OpenSessionWith((OpenSession, u64)),
    /// See there.
    ChangeMarkers(crate::markers::MarkerChanges),
    /// What the mounts of a store without an STS get.
    SetSigning((StoreId, fusefs_types::cluster::MountAccess)),
    /// Whether servers accept plain text from other machines. A refusal is final.
    AllowPlainText(bool),
}

pack_struct!(RemoveStore { store, force });
pack_struct!(CreateVolume { spec, placement, redundancy, hash_key, at_ns });
pack_struct!(ReplaceVolume { volume, generation, placement, redundancy });
pack_struct!(ExpandVolume { name, capacity, inodes });
pack_struct!(DeleteVolume { name, force, at_ns });
pack_struct!(OpenSession { volume, session, resume, mount, token, client, read_only, at_ns });
pack_struct!(Attach { session, partition, token });
pack_struct!(Fence { session, token });
pack_struct!(EndSession { session, token, leftovers, at_ns });
pack_struct!(Unpublish { volume, part, node, at_ns });
pack_struct!(SessionEnded { session, partitions, at_ns });
pack_struct!(StartMove { partition, old, to, why, at_ns });
pack_struct!(FinishMove { partition, old, new, redundancy });
pack_struct!(AbandonMove { partition, old, new });
pack_enum!(ClusterCommand {
    3 => ReserveStore ;
    1 => Init(ClusterId),
    2 => RegisterNode(NodeRecord),
    4 => AddStore(StoreRecord),
    5 => SetProbe((StoreId, Vec<ProbeCheck>)),
    6 => CreateVolume(CreateVolume),
    7 => ReplaceVolume(ReplaceVolume),
    8 => VolumeReady(VolumeId),
    9 => ExpandVolume(ExpandVolume),
    10 => DeleteVolume(DeleteVolume),
    11 => VolumeGone(VolumeId),
    12 => ReplicasDestroyed(Vec<ReplicaId>),
    40 => RaiseNumbers((PartitionId, ReplicaId)),
    13 => GrantRange(PartitionId),
    14 => RangeDelivered((PartitionId, Grant)),
    15 => OpenSession(OpenSession),
    16 => AttachSession(Attach),
    17 => Fence(Fence),
    18 => EndSession(EndSession),
    19 => SessionEnded(SessionEnded),
    20 => SweepDone((SessionId, SweepRound)),
    21 => BumpAttach((VolumeId, String)),
    22 => AddMounter((String, u64)),
    23 => Publish(PublishSpec),
    24 => Unpublish(Unpublish),
    50 => RemoveStore(RemoveStore),
    51 => SetDefaultStore(StoreId),
    52 => DeleteDetached(DeleteVolume),
    60 => SetLevel(u32),
    61 => StartMove(StartMove),
    62 => FinishMove(FinishMove),
    63 => AbandonMove(AbandonMove),
    64 => SetDuty((NodeId, Option<Duty>)),
    65 => RemoveNode(NodeId),
    66 => SetReplicas((VolumeId, u32)),
    67 => UpdateNode(NodeRecord),
    68 => SetZone((NodeId, String)),
    80 => AddToken(AccessRecord),
    81 => RevokeToken(u64),
    94 => SetTrash((VolumeId, u64)),
    102 => SetSts((StoreId, Option<StoreSts>)),
    110 => Backup(BackupCommand),
    120 => Growth(GrowthCommand),
    121 => SetStoreAddress(StoreRecord),
    122 => SetEvictAfter((VolumeId, u64)),
    123 => ExpireSession((SessionId, u64)),
    124 => SetSse((StoreId, String)),
    125 => Rekey(StoreRecord),
    126 => Source(sources::SourceCommand),
    127 => OpenSessionWith((OpenSession, u64)),
    137 => ChangeMarkers(crate::markers::MarkerChanges),
    138 => SetSigning((StoreId, fusefs_types::cluster::MountAccess)),
    139 => AllowPlainText(bool),
});

impl ClusterCommand {
    /// Packed form: version byte, then the command.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![COMMAND_VERSION];
        codec::Pack::put(self, &mut out);
        out
    }
    /// Reads the packed form. An unknown version or command must stop the replica ("upgrade needed"): skipping it would
    /// make replicas differ.
    pub fn decode(bytes: &[u8]) -> Result<ClusterCommand, MalformedPack> {
        match bytes.split_first() {
            Some((&COMMAND_VERSION, rest)) => match codec::unpack::<ClusterCommand>(rest)? {
                // Commands that this binary does not know may follow it.
                ClusterCommand::SetLevel(level) if level > LEVEL => Err(MalformedPack),
                command => Ok(command),
            },
            _ => Err(MalformedPack),
        }
    }
    /// Level of the state from which on the masters may log it. `SetLevel` has the first one: the leading master logs
    /// it when all of them know it.
    // A wildcard would give a new command the first level, and older masters would stop at it during an upgrade.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn level(&self) -> u32 {
        match self {
            ClusterCommand::OpenSessionWith(_) => level::TOKEN_USES,
            ClusterCommand::ChangeMarkers(_) => level::VOLUME_MARKERS,
            ClusterCommand::SetSigning(_) => level::SIGNED_URLS,
            ClusterCommand::AllowPlainText(_) => level::PLAIN_TEXT,
            ClusterCommand::SetEvictAfter(_)
            | ClusterCommand::ExpireSession(_)
            | ClusterCommand::Source(_)
            | ClusterCommand::Rekey(_)
            | ClusterCommand::SetSse(_)
            | ClusterCommand::Growth(_)
            | ClusterCommand::SetStoreAddress(_)
            | ClusterCommand::Backup(_)
            | ClusterCommand::SetTrash(_)
            | ClusterCommand::SetSts(_)
            | ClusterCommand::AddToken(_)
            | ClusterCommand::RevokeToken(_)
            | ClusterCommand::SetZone(_)
            | ClusterCommand::StartMove(_)
            | ClusterCommand::DeleteDetached(_)
            | ClusterCommand::FinishMove(_)
            | ClusterCommand::AbandonMove(_)
            | ClusterCommand::SetDuty(_)
            | ClusterCommand::RemoveNode(_)
            | ClusterCommand::UpdateNode(_)
            | ClusterCommand::SetReplicas(_)
            | ClusterCommand::ReserveStore
            | ClusterCommand::Init(_)
            | ClusterCommand::RegisterNode(_)
            | ClusterCommand::AddStore(_)
            | ClusterCommand::SetProbe(_)
            | ClusterCommand::CreateVolume(_)
            | ClusterCommand::ReplaceVolume(_)
            | ClusterCommand::VolumeReady(_)
            | ClusterCommand::ExpandVolume(_)
            | ClusterCommand::DeleteVolume(_)
            | ClusterCommand::VolumeGone(_)
            | ClusterCommand::ReplicasDestroyed(_)
            | ClusterCommand::RaiseNumbers(_)
            | ClusterCommand::GrantRange(_)
            | ClusterCommand::RangeDelivered(_)
            | ClusterCommand::OpenSession(_)
            | ClusterCommand::AttachSession(_)
            | ClusterCommand::Fence(_)
            | ClusterCommand::EndSession(_)
            | ClusterCommand::SessionEnded(_)
            | ClusterCommand::SweepDone(_)
            | ClusterCommand::BumpAttach(_)
            | ClusterCommand::AddMounter(_)
            | ClusterCommand::Publish(_)
            | ClusterCommand::Unpublish(_)
            | ClusterCommand::RemoveStore(_)
            | ClusterCommand::SetDefaultStore(_)
            | ClusterCommand::SetLevel(_) => level::FIRST,
        }
    }
}

/// What a command did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterOutcome {
    /// Done, or it was done already.
    Ok,
    /// Init: the cluster's name, which may be an older one.
    Cluster(ClusterId),
    /// ReserveStore, AddStore.
    Store(StoreId),
    /// CreateVolume, DeleteVolume.
    Volume(VolumeId),
    /// OpenSession.
    Session(SessionId, Token),
    /// AttachSession, Fence: the highest token.
    Token(Token),
    /// GrantRange.
    Range(KeyRange, u64),
    /// BumpAttach; the number of a restore point that was begun.
    Generation(u64),
    /// Publish.
    Publication(Publication),
    /// StartMove: the move that is under way.
    Move(Move),
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reject {
    /// Code.
    pub error: FsError,
    /// A sentence for users that says what to do next.
    pub message: String,
}

/// The result of `apply`.
pub type Applied = Result<ClusterOutcome, Reject>;

/// A rejection.
pub(crate) fn reject<T>(error: FsError, message: impl Into<String>) -> Result<T, Reject> {
    Err(Reject { error, message: message.into() })
}
