//! Tells partitions that sessions have ended.

use super::{context::JobContext, orders::refused};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterCommand, command::SessionEnded, record::Session};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{FsError, PartitionId, cluster::NodeCall, txn::Internal};
use futures::future::join_all;

/// See the module.
pub(super) struct SessionEndJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for SessionEndJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let ending: Vec<Session> = self.cx.view(|s| s.sessions().filter(|x| x.ending.is_some()).cloned().collect());
        join_all(ending.iter().map(|s| self.tell_partitions(s, attempts))).await;
        Ok(())
    }
}

impl SessionEndJob<'_> {
    async fn tell_partitions(&self, s: &Session, attempts: &Attempts) {
        let Some(ending) = &s.ending else { return };
        let end = Internal::EndSession { session: s.id, revoked: ending.revoked };
        let told = join_all(ending.pending.iter().map(|p| {
            let (item, work) =
                (format!("session {} in partition {p}", s.id), tell_of_session(&self.cx, *p, end.clone()));
            async move { attempts.run(&item, work).await.ok().map(|()| *p) }
        }))
        .await;
        let partitions: Vec<PartitionId> = told.into_iter().flatten().collect();
        if !partitions.is_empty() {
            let at_ns = self.cx.now_ns();
            // If the commit fails, the next round tells them again, which is idempotent.
            let _ =
                self.cx.commit(ClusterCommand::SessionEnded(SessionEnded { session: s.id, partitions, at_ns })).await;
        }
    }
}

/// Has a partition commit a command about a session. One that has forgotten the session knew already.
pub(super) async fn tell_of_session(cx: &JobContext<'_>, partition: PartitionId, command: Internal) -> JobResult {
    match cx.orders.order_leader(partition, &NodeCall::Command(partition, command)).await {
        Err(r) if !matches!(r.error, FsError::Stale | FsError::NotAttached) => Err(refused(partition, r.error)),
        _ => Ok(()),
    }
}
