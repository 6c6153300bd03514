//! Calls about restore points that outlive their volume or are read outside the cluster.

use super::stores::StoreRecord;
use crate::{FamilyId, backup::RestoreRequest};

/// Label of a volume whose backups are dropped with it.
pub const PURGE_LABEL: &str = "fusefs.io/purge";
/// Label of an undeleted volume, with the name that it had.
pub const UNDELETED_LABEL: &str = "fusefs.io/undeleted";
/// Labels with the namespace and the name of the Kubernetes claim that a volume was made for.
pub const CLAIM_LABELS: [&str; 2] = ["csi.fusefs.io/namespace", "csi.fusefs.io/claim"];
/// A pin ends if the leading master has not seen it renewed for so long.
pub const PIN_LEASE_MS: u64 = 3_600_000;

/// Backups that do not expire while a program reads them.
/// A pin does not protect them from deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PointPin {
    /// Their family.
    pub family: FamilyId,
    /// Number of the first.
    pub first: u64,
    /// Number of the last.
    pub last: u64,
}

/// Which deleted volume comes back.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Undeletion {
    /// The name that it had, or `NAMESPACE/CLAIM`.
    pub volume: String,
    /// The name that it gets.
    pub name: String,
    /// Tells volumes of one name apart.
    pub family: Option<FamilyId>,
    /// None = its last point.
    pub point: Option<u64>,
}

/// Narrows a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreChoice {
    /// Only the families of these volumes; empty = all.
    pub volumes: Vec<String>,
    /// Not these families.
    pub except: Vec<FamilyId>,
    /// The history to use where two clusters have continued a family.
    pub generation: Option<u64>,
}

/// See the module. Masters below feature level 11 refuse these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PointCall {
    /// As [`super::MasterCall::DeleteVolume`], and drops the volume's backups.
    DeleteAndPurge(String, bool),
    /// Drops the backups of all deleted volumes of this name.
    Purge(String),
    /// Reply: Volume, when it is ready.
    Undelete(Undeletion),
    /// As [`super::MasterCall::CreateSnapshot`], in place of the snapshot at this point.
    ReplaceSnapshot(String, String, bool, u64),
    /// Sets, renews or ends the pin with this random number.
    Pin(u64, Option<PointPin>),
    /// The masters' credentials for a whole store. Reply: StoreAccess.
    Access(StoreRecord),
    /// All points of a family whose images cannot be loaded, and whether its catalog is damaged.
    Report(FamilyId, Vec<u64>, bool),
    /// Takes a store over, and starts to restore its volumes. Reply: Backups.
    /// A family that cannot be restored is left out, and listed as Unreadable.
    Restore(RestoreRequest, RestoreChoice),
}
