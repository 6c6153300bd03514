//! Partitions, their replicas and their moves, as users see them.

use crate::{
    convert::common::{id128, list, node, text},
    master::v1 as pb,
};
use fusefs_types::{
    FsResult, PartitionId, ReplicaId,
    cluster::{DelegationCounts, Duty, LogEnd, MoveStatus, PartitionStatus, ReplicaStatus},
};

/// Most replicas of one partition, far above real use.
const MEMBERS_MAX: usize = 64;

/// What becomes of a metanode, to the wire.
pub(super) fn duty(d: Option<Duty>) -> u32 {
    match d {
        None => 0,
        Some(Duty::Drained) => 1,
        Some(Duty::Leaving) => 2,
    }
}

/// What becomes of a metanode, from the wire. A duty of a later version takes a metanode out of service, too.
pub(super) fn from_duty(d: u32) -> Option<Duty> {
    match d {
        0 => None,
        2 => Some(Duty::Leaving),
        _ => Some(Duty::Drained),
    }
}

/// Move to the wire.
pub fn move_status(m: &MoveStatus) -> pb::MoveStatus {
    pb::MoveStatus {
        partition: m.partition.0,
        volume: m.volume.clone(),
        from: m.from.clone(),
        to: m.to.clone(),
        why: m.why.clone(),
        step: m.step.clone(),
        received: m.received,
        expected: m.expected,
        left_s: m.left_s,
    }
}

/// Move from the wire.
pub fn from_move_status(m: pb::MoveStatus) -> FsResult<MoveStatus> {
    Ok(MoveStatus {
        partition: PartitionId(m.partition),
        volume: text(m.volume)?,
        from: text(m.from)?,
        to: text(m.to)?,
        why: text(m.why)?,
        step: text(m.step)?,
        received: m.received,
        expected: m.expected,
        left_s: m.left_s,
    })
}

fn replica_status(r: &ReplicaStatus) -> pb::ReplicaStatus {
    pb::ReplicaStatus {
        replica: r.replica.0,
        node: id128(r.node.0),
        addr: r.addr.clone(),
        leads: r.leads,
        applied: r.applied,
        bytes: r.bytes,
        state_bytes: r.state_bytes,
        trouble: r.trouble.clone(),
        log_term: r.log.term,
        log_index: r.log.index,
    }
}

fn from_replica_status(r: pb::ReplicaStatus) -> FsResult<ReplicaStatus> {
    Ok(ReplicaStatus {
        replica: ReplicaId(r.replica),
        node: node(r.node),
        addr: text(r.addr)?,
        leads: r.leads,
        applied: r.applied,
        bytes: r.bytes,
        state_bytes: r.state_bytes,
        trouble: text(r.trouble)?,
        log: LogEnd { term: r.log_term, index: r.log_index },
    })
}

/// Partition to the wire.
pub fn partition_status(p: &PartitionStatus) -> pb::PartitionStatus {
    pb::PartitionStatus {
        id: p.id.0,
        volume: p.volume.clone(),
        members: p.members.iter().map(replica_status).collect(),
        moving: p.moving.as_ref().map(move_status),
        executed: p.executed,
        delegations: delegations(p.delegations),
    }
}

/// Partition from the wire.
pub fn from_partition_status(p: pb::PartitionStatus) -> FsResult<PartitionStatus> {
    Ok(PartitionStatus {
        id: PartitionId(p.id),
        volume: text(p.volume)?,
        members: list(p.members, MEMBERS_MAX, from_replica_status)?,
        moving: p.moving.map(from_move_status).transpose()?,
        executed: p.executed,
        delegations: from_delegations(p.delegations),
    })
}

/// Most partitions have none, and a heartbeat reports thousands.
pub(super) fn delegations(d: DelegationCounts) -> Option<pb::DelegationCounts> {
    let DelegationCounts { living, awaited, recalls, revoked } = d;
    (d != DelegationCounts::default()).then_some(pb::DelegationCounts { living, awaited, recalls, revoked })
}

pub(super) fn from_delegations(d: Option<pb::DelegationCounts>) -> DelegationCounts {
    let pb::DelegationCounts { living, awaited, recalls, revoked } = d.unwrap_or_default();
    DelegationCounts { living, awaited, recalls, revoked }
}
