//! Advice about room.

use super::LIST_MAX;
use crate::{
    convert::common::{from_range_key, list, range_key},
    master::v1 as pb,
};
use fusefs_types::{
    FsError, FsResult, PartitionId, VolumeId,
    cluster::{Fill, RoomAdvice, SpillTarget},
};

pub(super) fn advice(a: &RoomAdvice) -> pb::RoomAdvice {
    let fill =
        |(partition, fill): &(PartitionId, Fill)| pb::PartitionFill { partition: partition.0, fill: *fill as u32 };
    let target = |t: &SpillTarget| pb::SpillTarget {
        volume: t.volume.0,
        partition: t.partition.0,
        key: Some(range_key(t.key)),
        fill: t.fill as u32,
        level: t.level,
    };
    pb::RoomAdvice { fills: a.fills.iter().map(fill).collect(), targets: a.targets.iter().map(target).collect() }
}

fn from_fill(number: u32) -> FsResult<Fill> {
    Fill::ALL.get(number as usize).copied().ok_or(FsError::UpgradeNeeded)
}

pub(super) fn from_advice(a: pb::RoomAdvice) -> FsResult<RoomAdvice> {
    let target = |t: pb::SpillTarget| {
        let (volume, partition) = (VolumeId(t.volume), PartitionId(t.partition));
        Ok(SpillTarget { volume, partition, key: from_range_key(t.key)?, fill: from_fill(t.fill)?, level: t.level })
    };
    Ok(RoomAdvice {
        fills: list(a.fills, LIST_MAX, |f| Ok((PartitionId(f.partition), from_fill(f.fill)?)))?,
        targets: list(a.targets, LIST_MAX, target)?,
    })
}
