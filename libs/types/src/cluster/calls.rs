//! All gRPC requests to masters, and their replies, on one page. HTTP/JSON is a façade over the same calls.
//! CONTRIBUTING.md names each place that a new call touches, and `xtask tidy` compares its list with the code.

use super::{
    eviction::BlockerReport,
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
    backup::{DeletePermit, VolumeBackups},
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
    /// The receiving master serves the call itself. The leader serves all other calls, which masters forward to it.
    Local,
    /// The reply grows with the cluster, and travels in parts.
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
        /// A request to a master.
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
    /// Renews the lease, and reports what the mount waits for and which servers it cannot reach. Reply: Lease. Stale
    /// when the session was ended.
    RenewSession(SessionId, Token, Vec<Fault>) { name: "renew_session", may: (own, ..) => Session(*own) }
    /// A partition leader asks whether this session may mutate there. The attachment is recorded before the reply.
    AttachSession(SessionId, PartitionId, Token) { name: "attach_session" }
    /// Clean unmount: everything flushed, `leftovers` = objects that may be unreferenced (0 skips the sweep).
    CloseSession(SessionId, Token, u64) { name: "close_session", may: (own, ..) => Session(*own), is: Slow }
    /// Ends a session by force. Returns when every partition that knows it has ended it.
    RevokeSession(SessionId) { name: "revoke_session", is: Slow Removal }
    /// Ends a session by force, at a user's request. InUse: the client is alive, and `force` is not set.
    EndSession(SessionId, bool) { name: "end_session", is: Slow Removal }
    /// Sessions attached to a partition (orphan queries, fsck).
    SessionsOf(PartitionId) { name: "sessions_of", is: Long }
    /// All sessions of a volume.
    ListSessions(VolumeId) { name: "list_sessions", is: Long }
    /// Store of a volume with its present secrets, for metanodes and for the volume's living sessions. Reply:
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
    /// What the receiving master reports about itself. Each master replies, not only the leader. Reply: Faults.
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
    TransferLeader(PartitionId, String) { name: "hand_over", is: Slow }
    /// Replicas that each partition of a volume should have.
    SetReplicas(String, u32) { name: "set_replicas" }
    /// Lists the masters. Reply: Masters.
    ListMasters { name: "list_masters" }
    /// Adds a master, by address, and removes another one, by address or id (each may be empty). Returns when that is
    /// done. Reply: Masters.
    ChangeMasters(String, String) { name: "change_masters", is: Slow }
    /// Makes a new master, which receives the call, join these. Reply: Masters, with only the receiving one.
    JoinMasters(Vec<Member>) { name: "join_masters", is: Local }
    /// Makes an access token. Reply: Token.
    CreateToken(AccessSpec) { name: "create_token" }
    /// Access tokens that have not expired, or that sessions still use. Reply: Tokens.
    ListTokens { name: "list_tokens" }
    /// Revokes an access token by its ID, and returns when the living metanodes refuse its sessions. Reply: Ok, or
    /// Sessions with these and with all whose token is unknown and may be this one.
    RevokeToken(u64) { name: "revoke_token", is: Slow Removal }
    /// A node plugin presents the token of its ServiceAccount, and gets a short-lived access token of its node. Any
    /// sender may make this call, because the proof is in it. Reply: Token.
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
    /// some seconds to flush. Reply: Backups, with the volume alone.
    CreateSnapshot(String, String, bool) { name: "create_snapshot", is: Slow Long }
    /// Deletes a snapshot. Its clones are not affected.
    DeleteSnapshot(String) { name: "delete_snapshot", is: Slow Removal }
    /// Restore points of all volumes. Reply: Backups.
    ListBackups { name: "list_backups", is: Long }
    /// A volume's backup interval (0 = off) and retention, in seconds; None = unchanged.
    SetBackup(String, Option<u64>, Option<u64>) { name: "set_backup" }
    /// As CreateVolume, for a volume with [`crate::backup::FROM_LABEL`]. Masters without clones refuse this call; they
    /// would ignore the label.
    CloneVolume(VolumeSpec) { name: "clone_volume", is: Slow }
    /// A partition's leader asks which dead objects it may delete. Reply: Permit.
    PermitDeletion(PartitionId) { name: "permit_deletion" }
    /// Partitions that a volume is to have at least. The masters add them in the background.
    SetPartitions(String, u32) { name: "set_partitions" }
    /// See [`PointCall`].
    Points(PointCall) { name: "points", is: Slow Long }
    /// After how many seconds a volume evicts a silent session that others wait for; 0 = never.
    SetEvictAfter(String, u64) { name: "set_evict_after" }
    /// A metanode reports the sessions that others wait for. Reply: Ok.
    ReportBlockers(BlockerReport) { name: "report_blockers", is: Long }
    /// The machine of this mount, with this attach generation, is alive although its client does not respond.
    Vouch(MountId, u64) { name: "vouch", may: (_, attach) => Mount(*attach) }
    /// Whether the mount of this ended session may open a new one. Stale: no. Conflict: its end is not complete yet.
    MayReturn(SessionRequest) { name: "may_return", may: (request) => Mount(request.token.attach) }
    /// The receiving master tries its own keys of a store. Reply: Store, with the results as its probe.
    CheckStore(StoreRecord, CheckDepth) { name: "check_store", is: Local Slow }
    /// Wraps a store's key with the master key of this name. Reply: Store.
    RekeyStore(String, String) { name: "rekey_store", is: Slow }
    /// See [`SourceCall`].
    Sources(SourceCall) { name: "sources", is: Slow }
    /// As StoreAccess, for a source that is linked to the volume. An anonymous one has empty credentials.
    SourceAccess(VolumeId, String) { name: "source_access", may: (volume, _) => SessionsOf(*volume) }
    /// Whether the client of this session is dead, for a caller that has its journal and has watched it for so many
    /// milliseconds. Ok: it has been silent for a whole lease, or the session has ended. InUse: it was alive while the
    /// caller watched. Conflict: neither is known yet.
    ConfirmDead(SessionRequest, u64) { name: "confirm_dead", may: (request, _) => Mount(request.token.attach) }
    /// Makes the servers refuse plain text from other machines for good, and returns when the living ones do. InUse:
    /// callers still use it, and the flag is not set. Conflict: a server has `--insecure`.
    RequireTls(bool) { name: "require_tls", is: Slow }
}

/// Reply to a request for cluster info.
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
    /// What is wrong; empty = all data safe.
    pub problems: Vec<crate::problems::Problem>,
    /// What servers report about themselves. Each has its line in `problems`, too.
    pub faults: Vec<NodeFault>,
    /// Deleted volumes that still have objects or replicas.
    pub removals: Vec<VolumeRemoval>,
    /// Moves of replicas that are under way.
    pub moves: Vec<MoveStatus>,
}

impl From<MasterRefusal> for crate::Failure {
    fn from(refusal: MasterRefusal) -> crate::Failure {
        crate::Failure { text: refusal.message, cause: refusal.cause }
    }
}

impl ClusterInfo {
    /// The problems in words.
    pub fn problem_lines(&self) -> Vec<String> {
        self.problems.iter().map(|problem| problem.text.clone()).collect()
    }
}

/// Reply to a [`MasterCall`].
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
    /// CreateSnapshot, ListBackups, Points.
    Backups(Vec<VolumeBackups>),
    /// PermitDeletion.
    Permit(DeletePermit),
    /// [`SourceCall::List`].
    Sources(Vec<SourceStatus>),
    /// Heartbeat, when [`Heartbeat::suspended`] is outdated: all suspended sessions.
    Suspended(Vec<SessionId>),
    /// ReportBlockers: those that have ended everywhere, unless a recovery has lost that.
    Ended(Vec<SessionId>),
    /// Heartbeat, when [`Heartbeat::takes_plain_text`] differs from this.
    PlainText(bool),
}

/// A refused master call: errno-shaped code and a sentence that says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterRefusal {
    /// Code.
    pub error: FsError,
    /// A human-readable sentence; never parsed.
    pub message: String,
    /// NotLeader: address of the leader.
    pub leader: Option<String>,
    /// What is behind the code, if a caller may need to know.
    pub cause: Option<crate::Cause>,
}
