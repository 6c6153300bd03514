//! What operators order for replicas that do not work: one goes on without the others, or is started anew.

use super::moves::no_partition;
use crate::core::{HaltResult, Leading, halt};
use fusefs_cluster_state::{
    ClusterCommand,
    heal::{self, Remains},
    record::{Move, MoveReason, Partition},
};
use fusefs_types::{
    FsError, PartitionId, ReplicaId,
    cluster::{LogEnd, MasterReply, NodeCall},
};
use std::collections::BTreeMap;

impl Leading<'_> {
    /// Logs that a partition is to go on with one replica. The background work has its metanode do it.
    pub(super) async fn recover_partition(&self, partition: PartitionId, on: &str) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let on = self.node_if_named(on, true)?;
        let found = self.view(|s| s.partition(partition).map(|p| (p.clone(), s.move_of(partition).copied())));
        let Some((p, running)) = found else { return halt(FsError::NotFound, no_partition(partition)) };
        // Without a name another replica may be chosen when the first one is lost, too.
        let lives = |node| self.memory.lock().silent_ms(node, self.clock.boot_ns()) <= self.settings.node_silent_ms;
        let chosen = |m: Move| on.map_or_else(|| lives(m.to), |on| on == m.to);
        if running.is_some_and(|m| m.why == MoveReason::Recovery && chosen(m)) {
            return Ok(MasterReply::Ok);
        }
        if self.still_listening() {
            return halt(FsError::Unavailable, "this master has just begun to lead; try again in some seconds");
        }
        let led = self.commands().group_members(partition).await.is_ok_and(|now| heal::is_led(&now));
        let one = matches!(p.members[..], [(_, node)] if on.is_none_or(|on| on == node));
        if led && one {
            return Ok(MasterReply::Ok); // by an earlier attempt, whose reply was lost
        }
        let left = Remains { led, logs: self.logs_of(&p, running) };
        let start = self.view(|s| heal::recover(s, partition, on, &left, self.now_ns()))?;
        self.commit(ClusterCommand::StartMove(start)).await?;
        self.memory.lock().trash.remove(&partition); // its log may have lost what it was told
        tracing::warn!(%partition, replica = %start.old, "recovery: a partition continues with this replica alone");
        Ok(MasterReply::Ok)
    }

    /// Where the logs of those replicas end that run, the new one of a move included.
    fn logs_of(&self, p: &Partition, running: Option<Move>) -> BTreeMap<ReplicaId, LogEnd> {
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let all = p.members.iter().copied().chain(running.map(|m| (m.new, m.to)));
        let runs = all.filter_map(|(replica, node)| {
            let lives = memory.silent_ms(node, now) <= self.settings.node_silent_ms;
            let report = memory.report_of(node, replica).filter(|r| lives && r.failed.is_empty())?;
            Some((replica, report.log)).filter(|(_, log)| *log != LogEnd::default())
        });
        runs.collect()
    }

    /// Has a metanode start its replica of a partition anew.
    pub(super) async fn restart_replica(&self, partition: PartitionId, on: &str) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let Some(p) = self.view(|s| s.partition(partition).cloned()) else {
            return halt(FsError::NotFound, no_partition(partition));
        };
        let Some(node) = self.node_if_named(on, true)? else {
            return halt(FsError::Invalid, "a replica is named by its metanode");
        };
        let member = self.view(|s| s.members(&p)).into_iter().find(|m| m.node == node);
        let Some(member) = member else {
            return halt(FsError::NotFound, format!("{on} has no replica of partition {partition}"));
        };
        let command = NodeCall::RestartReplica(partition, member.replica);
        match self.commands().send_to(&member.addr, p.volume, command).await {
            Ok(_) => Ok(MasterReply::Ok),
            Err(r) => halt(
                r.error,
                format!(
                    "{} has not started its replica of partition {partition}: {}. `fusefs partition show {partition}` \
                     says how it is",
                    member.addr, r.error
                ),
            ),
        }
    }
}
