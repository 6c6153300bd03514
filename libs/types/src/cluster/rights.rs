//! Which calls the holder of an access token may make: the only table of that. What sessions and mount tokens allow is
//! in the table of the calls ([`MasterCall::may`]); holders of the cluster token may do everything.

use super::{MasterCall, NodeCall};
use crate::{
    VolumeId,
    auth::{
        AccessClaim,
        AccessRole::{self, Admin, Metrics, Node, Operator},
    },
    txn::Internal,
};

/// Roles that may read the metrics of masters and metanodes.
pub const METRICS_FOR: &[AccessRole] = &[Admin, Operator, Metrics];
/// Roles that may ask a partition how full it is.
pub const USAGE_FOR: &[AccessRole] = OPERATORS;

/// Only masters, metanodes and the CSI controller.
const SERVERS: &[AccessRole] = &[];
const ADMIN: &[AccessRole] = &[Admin];
const MOUNTS: &[AccessRole] = &[Admin, AccessRole::Volume];
const OPERATORS: &[AccessRole] = &[Admin, Operator];
/// The reply to a node has only what is published there.
const WITH_NODES: &[AccessRole] = &[Admin, Operator, Node];

impl MasterCall {
    /// Roles that may make the call. A new call has to be put into one of the rows.
    pub fn roles(&self) -> &'static [AccessRole] {
        match self {
            // What is there, and how it is.
            MasterCall::Info
            | MasterCall::ListStores
            | MasterCall::GetVolume(_)
            | MasterCall::GetMap(_)
            | MasterCall::OwnFaults
            | MasterCall::ListPartitions(_)
            | MasterCall::ListBackups
            | MasterCall::Overview => OPERATORS,
            // Metanodes make it with a token that they are shown, to learn whether the masters take that.
            MasterCall::ListMasters => METRICS_FOR,
            MasterCall::ListVolumes | MasterCall::ListSessions(_) | MasterCall::ListPublications(_) => WITH_NODES,
            // Keeps servers running, and loses no data.
            MasterCall::ProbeStore(_)
            | MasterCall::ExpandVolume(..)
            | MasterCall::EndSession(..)
            | MasterCall::DrainNode(..)
            | MasterCall::RemoveNode(_)
            | MasterCall::MoveReplica(..)
            | MasterCall::TransferLeader(..)
            | MasterCall::RestartReplica(..)
            | MasterCall::SetReplicas(..) => OPERATORS,
            // Makes and deletes, may lose data, gives rights, or has masters connect to a new address and show it the
            // cluster token.
            MasterCall::AddStore(_)
            | MasterCall::RemoveStore(..)
            | MasterCall::SetDefaultStore(_)
            | MasterCall::SetStoreSts(..)
            | MasterCall::SetStoreAddress(_)
            | MasterCall::RekeyStore(..)
            | MasterCall::Sources(_)
            | MasterCall::CreateVolume(_)
            | MasterCall::DeleteVolume(..)
            | MasterCall::SetTrash(..)
            | MasterCall::SetEvictAfter(..)
            | MasterCall::SetPartitions(..)
            | MasterCall::CreateSnapshot(..)
            | MasterCall::DeleteSnapshot(_)
            | MasterCall::SetBackup(..)
            | MasterCall::CloneVolume(_)
            | MasterCall::Points(_)
            | MasterCall::RecoverPartition(..)
            | MasterCall::ChangeMasters(..)
            | MasterCall::CreateToken(_)
            | MasterCall::ListTokens
            | MasterCall::RequireTls(_)
            | MasterCall::RevokeToken(_) => ADMIN,
            // `fusefs fsck` looks at objects, and corrects what partitions know of sessions.
            MasterCall::StoreAccess(_) | MasterCall::SourceAccess(..) | MasterCall::AttachSession(..) => ADMIN,
            MasterCall::OpenSession(_) | MasterCall::MayReturn(_) | MasterCall::ConfirmDead(..) => MOUNTS,
            // The random ID of the mount is the proof: no call lists it.
            MasterCall::Vouch(..) => &[Admin, AccessRole::Volume, Node],
            MasterCall::AddMounter(_) | MasterCall::MountToken(..) => &[Node],
            MasterCall::Register(_)
            | MasterCall::Heartbeat(_)
            | MasterCall::ReportBlockers(_)
            | MasterCall::RenewSession(..)
            | MasterCall::CloseSession(..)
            | MasterCall::RevokeSession(_)
            | MasterCall::SessionsOf(_)
            | MasterCall::PublishVolume(_)
            | MasterCall::UnpublishVolume(..)
            | MasterCall::JoinMasters(_)
            | MasterCall::PermitDeletion(_)
            | MasterCall::CheckStore(..)
            | MasterCall::ProveNode(_) => SERVERS,
        }
    }

    /// Whether this holder may make this call: a node speaks only for itself. Which volume a session is opened for is
    /// checked by the leading master, which knows the volumes by name.
    pub fn is_for(&self, holder: &AccessClaim) -> bool {
        let own = match self {
            MasterCall::AddMounter(node) | MasterCall::MountToken(_, node, _) => *node == holder.node,
            MasterCall::OpenSession(r) => holder.role == Admin || (r.token.attach == 0 && holder.volume != VolumeId(0)),
            _ => true,
        };
        own && self.roles().contains(&holder.role)
    }

    /// Whether the masters write the call into their audit log: it changes something, and users or orchestrators make
    /// it.
    pub fn is_audited(&self) -> bool {
        match self {
            // Mounts and metanodes make the latter two, all the time.
            MasterCall::ListTokens | MasterCall::StoreAccess(_) | MasterCall::AttachSession(..) => false,
            MasterCall::Points(super::point_call::PointCall::Pin(..)) => false,
            MasterCall::SourceAccess(..) | MasterCall::Sources(super::sources::SourceCall::List) => false,
            MasterCall::PublishVolume(_)
            | MasterCall::UnpublishVolume(..)
            | MasterCall::RevokeSession(_)
            | MasterCall::ExpandVolume(..)
            | MasterCall::EndSession(..)
            | MasterCall::DrainNode(..)
            | MasterCall::RemoveNode(_)
            | MasterCall::MoveReplica(..)
            | MasterCall::TransferLeader(..)
            | MasterCall::RestartReplica(..)
            | MasterCall::SetReplicas(..) => true,
            other => other.roles() == ADMIN,
        }
    }
}

impl NodeCall {
    /// Roles that may make the call to a metanode: `fusefs fsck` makes those of admins, `fusefs top` that of users.
    /// `fusefs info` and `du` also read as clients do, which no role may. The masters make all others.
    pub fn roles(&self) -> &'static [AccessRole] {
        match self {
            NodeCall::ListObjects(..)
            | NodeCall::LivingObjects(..)
            | NodeCall::ObjectLives(..)
            | NodeCall::FilesOf(..)
            | NodeCall::Fsck(_)
            | NodeCall::Check(..)
            | NodeCall::Command(_, Internal::Mend(_) | Internal::EndSession { .. }) => ADMIN,
            NodeCall::Loads => OPERATORS,
            NodeCall::CountTree(..)
            | NodeCall::Openers(..)
            | NodeCall::CreateReplica(_)
            | NodeCall::DestroyReplica(..)
            | NodeCall::Command(..)
            | NodeCall::Digest(_)
            | NodeCall::JoinReplica(_)
            | NodeCall::Members(_)
            | NodeCall::ChangeMembers(..)
            | NodeCall::TransferLeader(..)
            | NodeCall::RecoverReplica(..)
            | NodeCall::Point(..)
            | NodeCall::SeedReplica(..)
            | NodeCall::RestartReplica(..) => SERVERS,
        }
    }
}
