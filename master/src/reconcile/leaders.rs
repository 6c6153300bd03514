//! Leaders are spread over metanodes. One that was restarted leads nothing, and the others lead what it had. Which
//! leader transfers its leadership is decided by `cluster-state::heal::transfer_leader`.

use super::{context::JobContext, heal::heal_facts};
use crate::memory::healing::Asked;
use async_trait::async_trait;
use fusefs_cluster_state::heal::{self, LeaderMove};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};

/// All replicas must have been well for so long. Between two steps of a rolling restart no leader returns: it would
/// have to go again.
const CALM_MS: u64 = 60_000;

/// See the module.
pub(super) struct LeadersJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for LeadersJob<'_> {
    /// Requests one leadership transfer, if that spreads leaders. For the partition's clients it is a short pause.
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let Some(m) = self.next_leader() else { return Ok(()) };
        // A partitioned master does not know who leads by now.
        self.cx.barrier().await?;
        match self.cx.commands.request_transfer(m.partition, m.from, m.to).await {
            Ok(_) => tracing::info!(partition = %m.partition, from = %m.from, to = %m.to, "leadership was transferred"),
            Err(refusal) => tracing::debug!(partition = %m.partition, error = %refusal.error, "a leader leads on"),
        }
        Ok(())
    }
}

impl LeadersJob<'_> {
    fn next_leader(&self) -> Option<LeaderMove> {
        let (mut memory, now) = (self.cx.memory.lock(), self.cx.clock.boot_ns());
        let calm = self.cx.settings.balance_leaders && memory.heal.is_calm(now, CALM_MS);
        if !calm || !memory.may_transfer(now) {
            return None;
        }
        let m = self.cx.view(|s| heal::transfer_leader(s, &heal_facts(&self.cx, &memory, now)))?;
        memory.heal.asked = Some(Asked { partition: m.partition, from: m.from, at: now });
        memory.heal.leads_on.insert(m.partition, now);
        Some(m)
    }
}
