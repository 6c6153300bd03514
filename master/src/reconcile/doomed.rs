//! Replicas that have moved, or whose volume is gone.

use super::context::JobContext;
use async_trait::async_trait;
use fusefs_cluster_state::ClusterCommand;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{ReplicaId, VolumeId, cluster::NodeCall};
use futures::future::join_all;

/// See the module.
pub(super) struct DoomedReplicasJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for DoomedReplicasJob<'_> {
    /// Destroys doomed replicas on nodes that respond; the others stay doomed until they come back.
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let doomed: Vec<_> = {
            let memory = self.cx.memory.lock();
            self.cx.view(|s| {
                // A replica that differed is the only trace of a fault of the program. A drain does not wait for it.
                let goes =
                    s.doomed().filter(|(r, d)| !memory.heal.is_lone(d.partition, *r) || s.duty(d.node).is_some());
                goes.filter_map(|(r, d)| Some((r, d, s.node(d.node)?.addr.clone()))).collect()
            })
        };
        if doomed.is_empty() {
            return Ok(());
        }
        let silent =
            |node| self.cx.memory.lock().silent_ms(node, self.cx.clock.boot_ns()) > self.cx.settings.node_silent_ms;
        let commands = self.cx.commands;
        let sent = doomed.into_iter().filter(|(_, d, _)| !silent(d.node)).map(|(replica, d, addr)| async move {
            let call = NodeCall::DestroyReplica(d.partition, replica, d.node);
            // Another metanode may have the address now: the tombstone stays until its own metanode confirms it.
            let work = async { Ok(commands.send_to(&addr, VolumeId(0), call).await?) };
            attempts.run(&format!("replica {replica} on {addr}"), work).await.ok().map(|_| replica)
        });
        let done: Vec<ReplicaId> = join_all(sent).await.into_iter().flatten().collect();
        if !done.is_empty() {
            // If the commit fails, the next round destroys them again, which is idempotent.
            self.cx.memory.lock().destroyed(&done);
            self.cx.commit(ClusterCommand::ReplicasDestroyed(done)).await?;
        }
        Ok(())
    }
}
