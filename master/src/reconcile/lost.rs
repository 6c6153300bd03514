//! Ends the deletion of a volume whose replicas are lost. Its restore points stay. No record of its objects is left, so
//! they are not deleted.

use super::{
    context::JobContext,
    family::{log_backup, time_of},
};
use fusefs_cluster_state::{
    ClusterCommand,
    command::{
        SessionEnded,
        backup::{BackupCommand, RetireVolume},
    },
    record::Volume,
};
use fusefs_jobs::JobResult;
use fusefs_types::{NodeId, cluster::Duty};

/// Whether a partition has no majority without metanodes that are down, and that an operator has removed.
pub(super) fn is_lost(cx: &JobContext<'_>, v: &Volume) -> bool {
    let (memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    cx.view(|s| {
        let is_gone = |node: NodeId| {
            s.duty(node) == Some(Duty::Leaving) && memory.silent_ms(node, now) > cx.settings.node_silent_ms
        };
        let mut partitions = v.partitions.iter().filter_map(|p| s.partition(*p));
        partitions.any(|p| 2 * p.members.iter().filter(|(_, node)| is_gone(*node)).count() >= p.members.len())
    })
}

pub(super) async fn abandon(cx: &JobContext<'_>, v: &Volume) -> JobResult {
    for session in cx.view(|s| s.sessions().filter(|x| x.volume == v.id).map(|x| x.id).collect::<Vec<_>>()) {
        let ended = SessionEnded { session, partitions: v.partitions.clone(), at_ns: cx.now_ns() };
        cx.commit(ClusterCommand::SessionEnded(ended)).await?;
    }
    match cx.view(|s| s.branch_of(v.id).map(|(family, _)| family.id)) {
        Some(family) => {
            log_backup(cx, BackupCommand::Age((family, time_of(cx, family)))).await?;
            log_backup(cx, BackupCommand::Retire(RetireVolume { volume: v.id, ledger: None })).await?;
        }
        None => drop(cx.commit(ClusterCommand::VolumeGone(v.id)).await?),
    }
    tracing::warn!(volume = v.spec.name, "volume deleted without its replicas; its objects stay in the store");
    Ok(())
}
