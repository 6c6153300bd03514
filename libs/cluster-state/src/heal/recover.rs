//! Which replica goes on alone when most of a partition's replicas are lost for good. An operator requests that: what
//! only the lost ones had is lost with them.

use crate::{
    ClusterState,
    command::{Reject, StartMove, reject},
    record::MoveReason,
};
use fusefs_types::{FsError, NodeId, PartitionId, ReplicaId, cluster::LogEnd};
use std::collections::BTreeMap;

/// What the leading master knows of a partition that may have lost most of its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remains {
    /// A replica leads it, and reaches most of the others.
    pub led: bool,
    /// Replicas that run, by what their metanodes said lately, and where their logs end.
    pub logs: BTreeMap<ReplicaId, LogEnd>,
}

/// The command to go on with one replica: that on the metanode `on`, or else the one with the longest log. Refused
/// while the others may still go on without a command.
pub fn recover(
    state: &ClusterState,
    partition: PartitionId,
    on: Option<NodeId>,
    left: &Remains,
    at_ns: u64,
) -> Result<StartMove, Reject> {
    let Some(p) = state.partition(partition) else {
        return reject(FsError::NotFound, format!("no partition {partition}; `fusefs partition list` shows them all"));
    };
    // The new replica of a move may have got a vote, and the whole log, before the others were lost.
    let comes = state.move_of(partition).filter(|m| m.why != MoveReason::Recovery && m.new != ReplicaId(0));
    let all: Vec<(ReplicaId, NodeId)> = p.members.iter().copied().chain(comes.map(|m| (m.new, m.to))).collect();
    let running = all.iter().filter_map(|(replica, node)| Some((*left.logs.get(replica)?, *replica, *node)));
    let running: Vec<(LogEnd, ReplicaId, NodeId)> = running.collect();
    if left.led || running.len() * 2 > all.len() {
        let text = format!(
            "partition {partition} needs no recovery: most of its replicas run. `fusefs partition show {partition}` \
             says how they are"
        );
        return reject(FsError::Conflict, text);
    }
    let chosen = running.iter().filter(|(_, _, node)| on.is_none_or(|on| on == *node)).max();
    let Some((_, old, to)) = chosen else {
        let text = format!(
            "no replica of partition {partition} runs there. Start the metanodes that still have their disks, with \
             this version; `fusefs partition show {partition}` names them"
        );
        return reject(FsError::Unavailable, text);
    };
    Ok(StartMove { partition, old: *old, to: *to, why: MoveReason::Recovery, at_ns })
}
