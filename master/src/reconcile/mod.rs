//! The leader's background work: what the committed state asks for and is not done yet. Every step is idempotent and
//! derived from the state, so a new leader simply continues. What a leader remembers besides may get lost.

mod backup;
mod catalog;
mod create;
mod digests;
mod growth;
mod heal;
mod leaders;
mod ledger;
mod leftovers;
mod level;
mod moves;
mod orders;
mod point;
mod recover;
mod remove;
mod seed;
mod sessions;
mod sweep;
mod trash;

use crate::core::{Core, Leading};
use fusefs_cluster_state::ClusterState;
use fusefs_types::{
    FsError, NodeId, PartitionId, SessionId, VolumeId,
    cluster::{Member, NodeCall, NodeReply},
    ops::Refusal,
};
use futures::future::{BoxFuture, join, join_all};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

/// Least rest between two rounds of a pass for each 1,000 partitions. Most passes look at all of them, and every commit
/// would start the next round.
const REST_PER_THOUSAND: Duration = Duration::from_millis(10);

/// Whether another replica may answer what this one refused: it does not lead, is away, or is gone.
fn elsewhere(e: FsError) -> bool {
    matches!(e, FsError::NotLeader | FsError::Unavailable | FsError::TimedOut | FsError::NotFound)
}

/// Kinds of work, each with its own loop, so that a slow sweep delays no creation.
type Pass = for<'a> fn(&'a Leading<'a>) -> BoxFuture<'a, ()>;

const PASSES: [Pass; 16] = [
    |l| Box::pin(l.lead_pass()),
    |l| Box::pin(l.create_pass()),
    |l| Box::pin(l.expiry_pass()),
    |l| Box::pin(l.session_pass()),
    |l| Box::pin(l.delete_pass()),
    |l| Box::pin(l.doomed_pass()),
    |l| Box::pin(l.sweep_pass()),
    |l| Box::pin(l.leftovers_pass()),
    |l| Box::pin(l.digest_pass()),
    |l| Box::pin(l.level_pass()),
    |l| Box::pin(l.moves_pass()),
    |l| Box::pin(l.leaders_pass()),
    |l| Box::pin(l.trash_pass()),
    |l| Box::pin(l.backup_pass()),
    |l| Box::pin(async { l.rating_pass() }),
    |l| Box::pin(l.growth_pass()),
];

impl Core {
    /// Runs the background work until the returned future is dropped. Call it once.
    pub async fn reconcile(self: Arc<Core>) {
        let passes = join_all(PASSES.iter().map(|pass| self.repeat(*pass)));
        join(passes, self.stores.follow_role()).await;
    }

    /// Runs each kind of background work once, one after the other (`examples/scale.rs`).
    #[doc(hidden)]
    pub async fn reconcile_once(&self, mut after_each: impl FnMut()) {
        for pass in PASSES {
            if let Some(leading) = self.leading(&self.leadership()) {
                pass(&leading).await;
            }
            after_each();
        }
    }

    async fn repeat(&self, pass: Pass) {
        let rest = Duration::from_millis(self.settings.background_ms);
        loop {
            let kicked = self.kick.notified();
            if let Some(leading) = self.leading(&self.leadership()) {
                pass(&leading).await;
            }
            let least = REST_PER_THOUSAND * self.view(|s| s.partition_count() / 1000) as u32;
            if !least.is_zero() {
                sleep_until(Instant::now() + least).await;
            }
            let _ = timeout(rest.saturating_sub(least), kicked).await;
        }
    }
}

impl Leading<'_> {
    /// What a leader does in every pass: names the cluster, and forgets ended sessions, deleted partitions and removed
    /// metanodes.
    async fn lead_pass(&self) {
        if self.named().await.is_err() {
            return;
        }
        self.note_history();
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        // A session that is being opened has no record yet, but is not silent.
        let silent = |id: SessionId| memory.idle_ms(id, now) > self.settings.lease_ms;
        let ended = |s: &ClusterState, id: SessionId| s.session(id).is_none() && silent(id);
        let gone: Vec<_> = self.view(|s| memory.renewed.keys().copied().filter(|id| ended(s, *id)).collect());
        gone.iter().for_each(|id| {
            memory.renewed.remove(id);
        });
        self.view(|s| {
            let known: Vec<PartitionId> = s.partitions().map(|p| p.id).collect();
            memory.leaders.retain(|id, _| known.binary_search(id).is_ok());
            memory.nodes.retain(|id, _| s.node(*id).is_some());
            memory.shown.retain(|id, _| s.node(*id).is_some());
            memory.without_limits.retain(|id| s.node(*id).is_some());
            memory.heal.foreign.retain(|id, _| s.partition(*id).is_some());
            memory.follow_only(|partition, replica| s.knows_replica(partition, replica));
        });
    }

    /// Sends an order to the leader of a partition: to the reported leader first, then to the addresses that refusals
    /// name, then to the other members.
    pub(crate) async fn order_leader(&self, partition: PartitionId, call: &NodeCall) -> Result<NodeReply, Refusal> {
        let Some((volume, members, hint)) = self.leader_hint(partition) else {
            return Err(FsError::NotFound.into());
        };
        let mut queue: Vec<String> = members.iter().map(|m| m.addr.clone()).collect();
        queue.sort_by_key(|addr| !members.iter().any(|m| m.addr == *addr && Some(m.node) == hint));
        let mut tried: Vec<String> = Vec::new();
        let mut last = Refusal::from(FsError::Unavailable);
        while let Some(addr) = queue.iter().find(|a| !tried.contains(a)).cloned() {
            tried.push(addr.clone());
            match self.order(&addr, volume, call.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(r) if elsewhere(r.error) => {
                    if let Some(next) = r.leader.clone().filter(|l| !tried.contains(l)) {
                        queue.insert(0, next);
                    }
                    last = r;
                }
                Err(r) => return Err(r),
            }
        }
        Err(last)
    }

    fn leader_hint(&self, partition: PartitionId) -> Option<(VolumeId, Vec<Member>, Option<NodeId>)> {
        let hint = self.memory.lock().leaders.get(&partition).map(|l| l.node);
        self.view(|s| s.partition(partition).map(|p| (p.volume, s.members_now(p), hint)))
    }
}
