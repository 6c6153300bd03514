//! What masters are asked over gRPC, and what they answer, on one page. HTTP/JSON is a façade over the same calls.
//! CONTRIBUTING.md names each place that a new call touches, and `xtask tidy` compares its list with the code.

use super::{
    eviction::Blocker,
    members::{MasterMember, MoveStatus, PartitionStatus},
    nodes::{Heartbeat, NodeRecord, NodeStatus},
    overview::Overview,
    point_call::PointCall,
    sessions::{SessionGrant, SessionRequest, SessionStatus},
    sources::{SourceCall, SourceStatus},
    stores::{CheckDepth, StoreCredentials, StoreRecord, StoreSts},
    tokens::{AccessSpec, AccessStatus},
    volumes::{Member, VolumeMap, VolumeRecord, VolumeRemoval, VolumeSpec},
};
use crate::{
    ClusterId, FsError, MountId, NodeId, PartitionId, SessionId, StoreId, Token, VolumeId,
    backup::{DeletePermit, RestoreOrder, VolumeBackups},
    problems::{Fault, NodeFault},
    publish::{Publication, PublishSpec},
    space::LeaseGrant,
};
use bytes::Bytes;

/// Who may make a call. Holders of the cluster token may make every call; for those of access tokens see
/// [`MasterCall::is_for`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MayCall {
    /// Only these holders.
    Cluster,
    /// This session, with its own secret.
    Session(SessionId),
    /// Each session of this volume.
    SessionsOf(VolumeId),
    /// A mount token of this attach generation; the leader checks the rest of its claim.
    Mount(u64),
}

/// What is special about a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// The asked master answers for itself. All other calls are answered by the leader, to which masters forward them.
    Local,
    /// The answer grows with the cluster, and travels in parts.
    Long,
    /// The leader works on it for long: it probes stores, or waits for replicas.
    Slow,
    /// It removes something: NotFound to a repetition means that an earlier attempt did it.
    Removal,
}

/// Makes [`MasterCall`] of the table below. `name` is for logs and metrics. Without `may`, only holders of the cluster
/// token make the call; `is` lists its [`CallKind`]s.
macro_rules! master_calls {
    ($(
        $(#[$doc:meta])*
        $call:ident $(($($part:ty),*))? {
            name: $name:literal
            $(, may: ($($arg:tt)*) => $who:ident($id:expr))?
            $(, is: $($kind:ident)+)?
        }
    )*) => {
        /// What a master is asked.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum MasterCall {
            $($(#[$doc])* $call $(($($part),*))?,)*
        }

        impl MasterCall {
            /// The names of all calls.
            pub const NAMES: &'static [&'static str] = &[$($name),*];

            /// Name for logs and metrics.
            pub fn name(&self) -> &'static str {
                match self {
                    $(MasterCall::$call { .. } => $name,)*
                }
            }
            /// Who may make it.
            pub fn may(&self) -> MayCall {
                match self {
                    $($(MasterCall::$call($($arg)*) => MayCall::$who($id),)?)*
                    _ => MayCall::Cluster,
                }
            }
            /// Whether it is of this kind.
            pub fn is(&self, kind: CallKind) -> bool {
                let kinds: &[CallKind] = match self {
                    $($(MasterCall::$call { .. } => &[$(CallKind::$kind),+],)?)*
                    _ => &[],
                };
                kinds.contains(&kind)
            }
        }
    };
}

master_calls! {
    /// A metanode joins (idempotent).
    Register(NodeRecord) { name: "register" }
    /// A metanode lives.
    Heartbeat(Heartbeat) { name: "heartbeat" }
    /// Cluster info.
    Info { name: "info", is: Long }
    /// Adds an object store (probed by the leader first; `id` is ignored).
    AddStore(StoreRecord) { name: "add_store", is: Slow }
    /// Lists stores.
    ListStores { name: "list_stores", is: Long }
    /// Probes a store again.
    ProbeStore(String) { name: "probe_store", is: Slow }
    /// Forgets a store by name. InUse: a volume uses it; or (without `force`) objects of ended sessions may be in it.
    RemoveStore(String, bool) { name: "remove_store", is: Slow Removal }
    /// New volumes that name no store get this one.
    SetDefaultStore(String) { name: "set_default_store" }
    /// Creates a volume and waits until it is ready.
    CreateVolume(VolumeSpec) { name: "create_volume", is: Slow }
    /// By name.
    GetVolume(String) { name: "get_volume" }
    /// All, in name order.
    ListVolumes { name: "list_volumes", is: Long }
    /// New capacity in bytes and inodes; never below the old one.
    ExpandVolume(String, u64, u64) { name: "expand_volume" }
    /// Refused with InUse while sessions are open unless `force`. Returns when the volume is gone for users; the
    /// masters take a last backup, and remove its replicas and unneeded objects in the background.
    DeleteVolume(String, bool) { name: "delete_volume", is: Slow Removal }
    /// Partition map.
    GetMap(VolumeId) { name: "get_map", may: (volume) => SessionsOf(*volume) }
    /// Opens or resumes a session.
    OpenSession(SessionRequest) { name: "open_session", may: (request) => Mount(request.token.attach) }
    /// Renews the lease, and reports what the mount waits for and which servers it cannot reach. Answer: Lease. Stale
    /// when the session was ended.
    RenewSession(SessionId, Token, Vec<Fault>) { name: "renew_session", may: (own, ..) => Session(*own) }
    /// A partition leader: may this session mutate here? The attachment is recorded before the answer.
    AttachSession(SessionId, PartitionId, Token) { name: "attach_session" }
    /// Clean unmount: everything flushed, `leftovers` = objects that may be unreferenced (0 skips the sweep).
    CloseSession(SessionId, Token, u64) { name: "close_session", may: (own, ..) => Session(*own), is: Slow }
    /// Ends a session by force. Returns when every partition that knows it has ended it.
    RevokeSession(SessionId) { name: "revoke_session", is: Slow Removal }
    /// The same for people. InUse: the client is alive, and `force` is not set.
    EndSession(SessionId, bool) { name: "end_session", is: Slow Removal }
    /// Sessions attached to a partition (orphan questions, fsck).
    SessionsOf(PartitionId) { name: "sessions_of", is: Long }
    /// All sessions of a volume.
    ListSessions(VolumeId) { name: "list_sessions", is: Long }
    /// Store of a volume with its present secrets, for metanodes and for the volume's living sessions. Answer:
    /// StoreAccess.
    StoreAccess(VolumeId) { name: "store_access", may: (volume) => SessionsOf(*volume) }
    /// A node that can mount volumes announces itself (idempotent). Volumes are published to announced nodes only.
    AddMounter(String) { name: "add_mounter" }
    /// Gives a node the right to mount a volume, or returns the right that it has. NotFound: no such volume or node.
    /// Exists: the node has it in another mode. InUse: the volume is for one node, and another one has it. Conflict:
    /// the masters are still fencing an earlier right.
    PublishVolume(PublishSpec) { name: "publish_volume" }
    /// Withdraws that right: volume, part, node (empty = all). Returns when every partition has ended its sessions, or
    /// after some seconds when partitions are away: they end the sessions when they return. Until then
    /// [`MasterCall::PublishVolume`] refuses a volume for one node.
    UnpublishVolume(String, String, String) { name: "unpublish_volume", is: Slow }
    /// Rights to mount, of one volume or (0) of all.
    ListPublications(VolumeId) { name: "list_publications", is: Long }
    /// A mount token ([`crate::auth::MountClaim`]): volume, node, attach generation. Fenced when there is no such
    /// right.
    MountToken(String, String, u64) { name: "mount_token" }
    /// What the asked master reports about itself: each master answers, not only the leader. Answer: Faults.
    OwnFaults { name: "own_faults", is: Local }
    /// Takes all replicas from a metanode (address or id), or ends that. It gets no new ones meanwhile.
    DrainNode(String, bool) { name: "drain_node" }
    /// Drains a metanode, and forgets it then. A silent one is not waited for. InUse: it has the last replica of a
    /// partition.
    RemoveNode(String) { name: "remove_node", is: Removal }
    /// Partitions of a volume, or (0) of all.
    ListPartitions(VolumeId) { name: "list_partitions", is: Long }
    /// Moves a partition's replica from one metanode to another. Empty `from`: the worst one; empty `to`: the best
    /// place.
    MoveReplica(PartitionId, String, String) { name: "move_replica" }
    /// Has another replica lead, on this metanode (empty = any).
    HandOver(PartitionId, String) { name: "hand_over", is: Slow }
    /// Replicas that each partition of a volume should have.
    SetReplicas(String, u32) { name: "set_replicas" }
    /// The masters. Answer: Masters.
    ListMasters { name: "list_masters" }
    /// Takes a master in, by address, and another one out, by address or id (each may be empty). Returns when that is
    /// done. Answer: Masters.
    ChangeMasters(String, String) { name: "change_masters", is: Slow }
    /// To a new master, which joins these. Answer: Masters, with the asked one alone.
    JoinMasters(Vec<Member>) { name: "join_masters", is: Local }
    /// Makes an access token. Answer: Token.
    CreateToken(AccessSpec) { name: "create_token" }
    /// Access tokens that have not expired. Answer: Tokens.
    ListTokens { name: "list_tokens" }
    /// Takes an access token back, by its id.
    RevokeToken(u64) { name: "revoke_token", is: Removal }
    /// A node plugin shows the token of its ServiceAccount, and gets an access token of its node for a short time. Each
    /// sender may ask: the proof is in the call. Answer: Token.
    ProveNode(String) { name: "prove_node", is: Local }
    /// Unsafe. A partition that has lost most of its replicas for good goes on with the one on this metanode (empty =
    /// that with the longest log). What only the others had is lost.
    RecoverPartition(PartitionId, String) { name: "recover_partition", is: Slow }
    /// Starts a partition's replica on this metanode anew from its disk.
    RestartReplica(PartitionId, String) { name: "restart_replica", is: Slow }
    /// Mounts with what they wait for, and the last hour: what the masters' page shows besides [`MasterCall::Info`].
    Overview { name: "overview" }
    /// Says where mounts of a store get keys that open only their volume; None = they get the store's own. Invalid: no
    /// such keys can be had there.
    SetStoreSts(String, Option<StoreSts>) { name: "set_store_sts", is: Slow }
    /// Gives the store of that name the record's endpoint and addressing style. Invalid: bucket or prefix differ, or
    /// the store is not found there.
    SetStoreAddress(StoreRecord) { name: "set_store_address", is: Slow }
    /// For how many seconds a volume keeps what is removed; 0 = it gives up what it has kept.
    SetTrash(String, u64) { name: "set_trash", is: Slow }
    /// Takes a snapshot (volume, name), and waits until it is in the store. Unless the flag is set, mounts first get
    /// some seconds to flush. Answer: Backups, with the volume alone.
    CreateSnapshot(String, String, bool) { name: "create_snapshot", is: Slow Long }
    /// Deletes a snapshot. Its clones are not affected.
    DeleteSnapshot(String) { name: "delete_snapshot", is: Slow Removal }
    /// Restore points of all volumes. Answer: Backups.
    ListBackups { name: "list_backups", is: Long }
    /// A volume's backup interval (0 = off) and retention, in seconds; None = unchanged.
    SetBackup(String, Option<u64>, Option<u64>) { name: "set_backup" }
    /// As CreateVolume, for a volume with [`crate::backup::FROM_LABEL`]. Masters without clones refuse this call; they
    /// would ignore the label.
    CloneVolume(VolumeSpec) { name: "clone_volume", is: Slow }
    /// Takes a store over, and starts to restore its volumes. Answer: Backups.
    Restore(RestoreOrder) { name: "restore", is: Slow Long }
    /// A partition's leader asks which dead objects it may delete. Answer: Permit.
    PermitDeletion(PartitionId) { name: "permit_deletion" }
    /// Partitions that a volume is to have at least. The masters add them in the background.
    SetPartitions(String, u32) { name: "set_partitions" }
    /// See [`PointCall`].
    Points(PointCall) { name: "points", is: Slow Long }
    /// After how many seconds a volume evicts a silent session that others wait for; 0 = never.
    SetEvictAfter(String, u64) { name: "set_evict_after" }
    /// A metanode names the sessions that others wait for. Answer: Sessions, the silent ones among them, each with the
    /// time for which it has surely been silent while the masters could hear.
    ReportBlockers(Vec<Blocker>) { name: "report_blockers", is: Long }
    /// The machine of this mount, with this attach generation, is alive although its client does not respond.
    Vouch(MountId, u64) { name: "vouch", may: (_, attach) => Mount(*attach) }
    /// Whether the mount of this ended session may open a new one. Stale: no. Conflict: its end is not complete yet.
    MayReturn(SessionRequest) { name: "may_return", may: (request) => Mount(request.token.attach) }
    /// The asked master tries its own keys of a store. Answer: Store, with the results as its probe.
    CheckStore(StoreRecord, CheckDepth) { name: "check_store", is: Local Slow }
    /// Wraps a store's key with the master key of this name. Answer: Store.
    RekeyStore(String, String) { name: "rekey_store", is: Slow }
    /// See [`SourceCall`].
    Sources(SourceCall) { name: "sources", is: Slow }
    /// As StoreAccess, for a source that is linked to the volume. An anonymous one has empty credentials.
    SourceAccess(VolumeId, String) { name: "source_access", may: (volume, _) => SessionsOf(*volume) }
}

/// Answer of cluster info.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterInfo {
    /// Cluster.
    pub cluster: ClusterId,
    /// Masters: (address, is leader, reachable).
    pub masters: Vec<(String, bool, bool)>,
    /// Metanodes.
    pub nodes: Vec<NodeStatus>,
    /// Volumes.
    pub volumes: Vec<VolumeRecord>,
    /// Partitions without a leader or with failed replicas, in words; empty = all data safe.
    pub problems: Vec<String>,
    /// What servers report about themselves. Each has its line in `problems`, too.
    pub faults: Vec<NodeFault>,
    /// Deleted volumes that still have objects or replicas.
    pub removals: Vec<VolumeRemoval>,
    /// Moves of replicas that are under way.
    pub moves: Vec<MoveStatus>,
}

/// Answer to a [`MasterCall`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MasterReply {
    /// Done.
    Ok,
    /// Heartbeat, when an address changed: the present addresses of all metanodes, and their digest.
    Addresses(Vec<(NodeId, String)>, u64),
    /// Heartbeat, otherwise: how full the metanode's partitions are.
    Advice(super::RoomAdvice),
    /// Register: the cluster.
    Registered(ClusterId),
    /// Info.
    Info(ClusterInfo),
    /// AddStore, ProbeStore, SetStoreSts, SetStoreAddress, RekeyStore.
    Store(StoreRecord),
    /// ListStores: all of them, and the one for new volumes that name none (0 = there is none).
    Stores(Vec<StoreRecord>, StoreId),
    /// CreateVolume, GetVolume, ExpandVolume.
    Volume(VolumeRecord),
    /// ListVolumes.
    Volumes(Vec<VolumeRecord>),
    /// GetMap.
    Map(VolumeMap),
    /// OpenSession.
    Session(Box<SessionGrant>),
    /// RenewSession.
    Lease(LeaseGrant),
    /// AttachSession: highest token of the session.
    Attached(Token),
    /// SessionsOf, ListSessions.
    Sessions(Vec<SessionStatus>),
    /// StoreAccess.
    StoreAccess(StoreRecord, StoreCredentials),
    /// PublishVolume.
    Published(Publication),
    /// ListPublications.
    Publications(Vec<Publication>),
    /// MountToken: a credential for OpenSession; empty when the cluster has no token.
    MountToken(Bytes),
    /// OwnFaults, and the newest level of log commands that the master knows; 0 from masters of earlier versions.
    Faults(Vec<Fault>, u32),
    /// ListPartitions.
    Partitions(Vec<PartitionStatus>),
    /// ListMasters, ChangeMasters, JoinMasters.
    Masters(Vec<MasterMember>),
    /// CreateToken, ProveNode.
    Token(Bytes),
    /// ListTokens.
    Tokens(Vec<AccessStatus>),
    /// Overview.
    Overview(Overview),
    /// CreateSnapshot, ListBackups, Restore.
    Backups(Vec<VolumeBackups>),
    /// PermitDeletion.
    Permit(DeletePermit),
    /// [`SourceCall::List`].
    Sources(Vec<SourceStatus>),
}

/// A refused master call: errno-shaped code and a sentence that says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterRefusal {
    /// Code.
    pub error: FsError,
    /// Sentence for people; never parsed.
    pub message: String,
    /// NotLeader: address of the leader.
    pub leader: Option<String>,
}
