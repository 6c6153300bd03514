//! A master that was removed ends. Raft does not need that: what it remembers is too old to win an election. But it
//! would reply to callers that no master leads.

use crate::{calls::ASK_MASTER, core::Core};
use fusefs_cluster_state::ClusterState;
use fusefs_types::{
    ReplicaId, VolumeId,
    cluster::{MasterCall, MasterReply},
    ops::Envelope,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, timeout};

/// The others are asked this often.
const EVERY: Duration = Duration::from_secs(2);
/// Addresses that are asked in one round: those that this master knows, and the leaders that they name.
const ASKED_MAX: usize = 128;
/// Masters refuse a query with the id of another cluster. A master that has just started may not know its own yet, and
/// an old address may be another cluster's by now. So it waits this long before it sends a query without the id.
const NAMELESS: Duration = Duration::from_secs(30);

impl Core {
    /// Resolves when the leading master says that this one is no member any more, with a sentence.
    pub(crate) async fn removed(&self) -> String {
        let began = Instant::now();
        loop {
            if !self.leads()
                && (self.view(ClusterState::cluster).0 != 0 || began.elapsed() >= NAMELESS)
                && let Some(own) = self.voter()
                && self.is_removed(own).await
            {
                return format!(
                    "master {} was removed from its cluster: delete its data directory. To have it back, start it with \
                     --join and an empty one",
                    self.settings.address()
                );
            }
            tokio::time::sleep_until(Instant::now() + EVERY).await;
        }
    }

    /// Whether the leading master does not list this replica. Only a leader that the others confirm returns the list.
    async fn is_removed(&self, own: ReplicaId) -> bool {
        let mut next: Vec<String> = self.masters().into_iter().map(|(addr, ..)| addr).collect();
        next.extend(self.settings.peers.iter().cloned());
        let mut asked = BTreeSet::from([self.settings.address().to_owned()]);
        while let Some(addr) = next.pop().filter(|_| asked.len() <= ASKED_MAX) {
            if !asked.insert(addr.clone()) {
                continue;
            }
            let envelope = Envelope { deadline_ms: ASK_MASTER.as_millis() as u32, ..self.own_envelope(VolumeId(0)) };
            match timeout(ASK_MASTER, self.outside.master(&addr, envelope, MasterCall::ListMasters)).await {
                Ok(Ok(Ok(MasterReply::Masters(all)))) => return !all.iter().any(|m| m.replica == own),
                Ok(Ok(Err(refusal))) => next.extend(refusal.leader),
                _ => {}
            }
        }
        false
    }
}
