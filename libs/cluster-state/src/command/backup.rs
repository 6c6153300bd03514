//! Commands about restore points.

use super::{CreateVolume, DeleteVolume};
use crate::{
    codec::{pack_enum, pack_struct},
    family::BranchId,
};
use bytes::Bytes;
use fusefs_types::{
    FamilyId, NodeId, StoreId, VolumeId,
    backup::{BackupSchedule, ChainId, PartitionImage, PointNeeds},
    cluster::point_call::PointPin,
};

/// The time of a family, as the leading master has measured it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FamilyTime {
    /// [`crate::family::Family::clock_ms`] now.
    pub clock_ms: u64,
    /// The schedule of volumes that have none of their own.
    pub default: BackupSchedule,
}

/// Records a point whose images are in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FinishPoint {
    /// Volume.
    pub volume: VolumeId,
    /// The number that `Begin` gave it.
    pub point: u64,
    /// In the order of the volume's map.
    pub images: Vec<PartitionImage>,
    /// Bytes that the volume's files take.
    pub bytes: u64,
    /// When the partitions were held (Unix ns).
    pub at_ns: u64,
    /// Now.
    pub time: FamilyTime,
}

/// Removes a deleted volume whose points are still needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetireVolume {
    /// Volume.
    pub volume: VolumeId,
    /// Its ledger, with the pages for each partition; None for a volume that never served.
    pub ledger: Option<(ChainId, Vec<u32>)>,
}

/// Records a complete pass over a ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reaped {
    /// The retired branch.
    pub branch: BranchId,
    /// [`needs_digest`] of what the pass kept.
    pub needs: u32,
    /// Bytes that it kept for the branch's points.
    pub held_bytes: u64,
}

/// Stands for what a pass over a ledger kept, which may not fit into a command.
pub fn needs_digest(needs: &[PointNeeds]) -> u32 {
    crc32c::crc32c(&crate::codec::pack(&needs.to_vec()))
}

/// Starts a volume of a restored family from a point, or from another one than before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReviveVolume {
    /// Its branch.
    pub branch: BranchId,
    /// The point.
    pub point: u64,
    /// Nodes of each partition's replicas.
    pub placement: Vec<Vec<NodeId>>,
    /// What it survives, in words.
    pub redundancy: String,
    /// Now (Unix ns).
    pub at_ns: u64,
}

/// One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupCommand {
    /// Opens a point of a ready volume, or the ledger of a deleted one. It replaces the one that was open.
    Begin(VolumeId),
    /// Gives up what is open under this number.
    Abort((VolumeId, u64)),
    /// Point, last step but for the catalog.
    Finish(FinishPoint),
    /// The catalog of this sequence is in the store, and the marker was ours afterwards.
    Published((FamilyId, u64)),
    /// Advances a family's clock, and expires its backups.
    Age((FamilyId, FamilyTime)),
    /// Sets a volume's interval and retention in milliseconds; None = unchanged.
    SetSchedule((VolumeId, (Option<u64>, Option<u64>))),
    /// Gives the volume's next point this name.
    WantSnapshot((VolumeId, String)),
    /// Removes a name.
    DeleteSnapshot(String),
    /// Creates a volume whose label names its source. The family's hash key replaces that of the command.
    Clone(CreateVolume),
    /// Volume, last step of its deletion if it has points.
    Retire(RetireVolume),
    /// Ledger, end of a pass.
    Reaped(Reaped),
    /// Bytes of a catalog, and their offset in it.
    Stage((u64, Bytes)),
    /// Takes the staged catalog in, on this store and under this generation.
    Adopt((StoreId, u64)),
    /// Volume of a restored family, first step.
    Revive(ReviveVolume),
    /// Deletes a volume like [`super::ClusterCommand::DeleteDetached`], or by force. A ready one keeps its backups, and
    /// gets a last one.
    DeleteRetaining(DeleteVolume),
    /// Drops the backups of a deleted volume.
    Purge(BranchId),
    /// Clones a point of a deleted volume under this name, with that volume's settings.
    Undelete((ReviveVolume, String)),
    /// Moves a snapshot's name to the volume's next point, if it is still at this one.
    WantReplacement((VolumeId, (String, u64))),
    /// Sets or ends a pin.
    Pin((u64, Option<PointPin>)),
    /// `Finish`, with the memory that each partition takes.
    FinishSized((FinishPoint, Vec<u64>)),
}

pack_struct!(FamilyTime { clock_ms, default });
pack_struct!(FinishPoint { volume, point, images, bytes, at_ns, time });
pack_struct!(RetireVolume { volume, ledger });
pack_struct!(Reaped { branch, needs, held_bytes });
pack_struct!(ReviveVolume { branch, point, placement, redundancy, at_ns });
pack_enum!(BackupCommand {
    ;
    1 => Begin(VolumeId),
    2 => Abort((VolumeId, u64)),
    3 => Finish(FinishPoint),
    4 => Published((FamilyId, u64)),
    5 => Age((FamilyId, FamilyTime)),
    6 => SetSchedule((VolumeId, (Option<u64>, Option<u64>))),
    7 => WantSnapshot((VolumeId, String)),
    8 => DeleteSnapshot(String),
    9 => Clone(CreateVolume),
    10 => Retire(RetireVolume),
    11 => Reaped(Reaped),
    12 => Stage((u64, Bytes)),
    13 => Adopt((StoreId, u64)),
    14 => Revive(ReviveVolume),
    15 => DeleteRetaining(DeleteVolume),
    16 => Purge(BranchId),
    17 => Undelete((ReviveVolume, String)),
    18 => WantReplacement((VolumeId, (String, u64))),
    19 => Pin((u64, Option<PointPin>)),
    20 => FinishSized((FinishPoint, Vec<u64>)),
});
