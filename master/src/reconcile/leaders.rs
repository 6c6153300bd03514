//! Leaders are spread over metanodes. One that was restarted leads nothing, and the others lead what it had. Which
//! leader hands over is decided by `cluster-state::heal::hand_over`.

use crate::{core::Leading, healing::Asked};
use fusefs_cluster_state::heal::{self, LeaderMove};

/// All replicas must have been well for so long. Between two steps of a rolling restart no leader returns: it would
/// have to go again.
const CALM_MS: u64 = 60_000;

impl Leading<'_> {
    /// Has one leader hand over, if that spreads leaders. For the partition's clients it is a short pause.
    pub(super) async fn leaders_pass(&self) {
        let Some(m) = self.next_leader() else { return };
        // A master that was cut off does not know who leads by now.
        if self.barrier().await.is_err() {
            return;
        }
        match self.have_hand_over(m.partition, m.from, m.to).await {
            Ok(_) => tracing::info!(partition = %m.partition, from = %m.from, to = %m.to, "leadership was transferred"),
            Err(refusal) => tracing::debug!(partition = %m.partition, error = %refusal.error, "a leader leads on"),
        }
    }

    fn next_leader(&self) -> Option<LeaderMove> {
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let calm = self.settings.balance_leaders && memory.heal.is_calm(now, CALM_MS);
        if !calm || !memory.may_hand_over(now) {
            return None;
        }
        let m = self.view(|s| heal::hand_over(s, &self.heal_facts(&memory, now)))?;
        memory.heal.asked = Some(Asked { partition: m.partition, from: m.from, at: now });
        memory.heal.leads_on.insert(m.partition, now);
        Some(m)
    }
}
