//! Notifies partitions that sessions have ended.

use super::{commands::refused, context::JobContext};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterCommand, command::SessionEnded, record::Session};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{FsError, PartitionId, SessionId, Token, cluster::NodeCall, txn::Internal};
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// See the module.
pub(super) struct SessionEndJob<'a> {
    cx: JobContext<'a>,
    /// Fences that partitions have confirmed. A new leading master asks for them again.
    fenced: Mutex<BTreeSet<(SessionId, PartitionId)>>,
}

impl<'a> SessionEndJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, fenced: Mutex::default() }
    }
}

#[async_trait]
impl BackgroundJob for SessionEndJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let ending: Vec<Session> = self.cx.view(|s| s.sessions().filter(|x| x.ending.is_some()).cloned().collect());
        self.cx.view(|s| self.fenced.lock().retain(|(session, _)| s.session(*session).is_some()));
        join_all(ending.iter().map(|s| self.tell_partitions(s, attempts))).await;
        Ok(())
    }
}

impl SessionEndJob<'_> {
    /// Whether nothing of the session can take effect in the partition any more.
    async fn fence(&self, session: SessionId, partition: PartitionId, attempts: &Attempts) -> bool {
        if self.fenced.lock().contains(&(session, partition)) {
            return true;
        }
        let work = tell_of_session(&self.cx, partition, Internal::Fence { session, token: Token::FINAL });
        let is_fenced = attempts.run(&format!("session {session} in partition {partition}"), work).await.is_ok();
        self.fenced.lock().extend(is_fenced.then_some((session, partition)));
        is_fenced
    }

    async fn tell_partitions(&self, s: &Session, attempts: &Attempts) {
        let Some(ending) = &s.ending else { return };
        if self.cx.view(|state| state.is_fenced_first(s))
            && join_all(ending.pending.iter().map(|p| self.fence(s.id, *p, attempts))).await.contains(&false)
        {
            return;
        }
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
            // If the commit fails, the next round notifies them again, which is idempotent.
            let _ =
                self.cx.commit(ClusterCommand::SessionEnded(SessionEnded { session: s.id, partitions, at_ns })).await;
        }
    }
}

/// Has a partition commit a command about a session. One that has forgotten the session knew already.
pub(super) async fn tell_of_session(cx: &JobContext<'_>, partition: PartitionId, command: Internal) -> JobResult {
    match cx.commands.command_leader(partition, &NodeCall::Command(partition, command)).await {
        Err(r) if !matches!(r.error, FsError::Stale | FsError::NotAttached) => Err(refused(partition, r.error)),
        _ => Ok(()),
    }
}
