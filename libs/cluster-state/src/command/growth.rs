//! Commands with which a volume gains partitions (`docs/design/growth.md`).

use crate::codec::{pack_enum, pack_struct};
use fusefs_types::{NodeId, PartitionId, VolumeId};

/// Begins to add a partition. It gets a new range, and is not in the volume's map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddPartition {
    pub volume: VolumeId,
    /// Partitions that the volume had when this was planned. If it has gained one since, the command is too late.
    pub had: u32,
    /// Metanodes of its replicas.
    pub nodes: Vec<NodeId>,
}

/// Puts a partition that was added into its volume's map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionReady {
    pub partition: PartitionId,
    /// Generation of the map whose settings it has been given. With another one, the command is too late.
    pub generation: u64,
}

/// One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GrowthCommand {
    /// First step.
    Add(AddPartition),
    /// Last step.
    Ready(PartitionReady),
    /// Gives up a partition that is not in the map. Its replicas are doomed, and its range is never given again.
    Abandon(PartitionId),
    /// Partitions that an operator wants a volume to have.
    Wish((VolumeId, u32)),
}

pack_struct!(AddPartition { volume, had, nodes });
pack_struct!(PartitionReady { partition, generation });
pack_enum!(GrowthCommand {
    ;
    1 => Add(AddPartition),
    2 => Ready(PartitionReady),
    3 => Abandon(PartitionId),
    4 => Wish((VolumeId, u32)),
});
