//! The leader's slow background work: orphans without a holder. Dead objects are in `bodies`, bytes that move into
//! other objects in `packs`, and removed names that are still kept in `trash` (PROTOCOL 22, 32, 34, 86).

use super::{
    ages::Ages, bodies::Removal, defragment::Defragmenting, next_round, orphans::Rounds, packs::Packing,
    staged::StagedPasses, trash::TrashClock,
};
use crate::{
    node::Metanode,
    replica::{Replica, ReplicaCounters},
};
use fusefs_meta_state::Work;
use fusefs_types::{FsResult, Hlc, SessionId, lock::LockTurn, stream::ServerBody, txn::Internal};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Clears up one batch, and asks for the next one. After an error the tick does: a refusal may take no time at all.
async fn clear(replica: &Replica, batch: Internal) -> FsResult<()> {
    let done = replica.internal(batch, Hlc(0)).await;
    if done.is_ok() {
        replica.slow_wake.notify_one();
    }
    done.map(|_| ()).map_err(|r| r.error)
}

impl Metanode {
    /// Runs until the replica or the node stops.
    pub(crate) async fn tend(self: Arc<Self>, replica: Arc<Replica>) {
        let mut stopping = self.stopping();
        let tick = Duration::from_millis(self.settings.background_ms.max(10));
        let mut rounds = Rounds::default();
        let mut ages = Ages::new(self.settings.object_grace_ms);
        let (mut removal, mut packing) = (Removal::default(), Packing::default());
        let (mut staged, mut defragmenting) = (StagedPasses::default(), Defragmenting::default());
        let mut clock = TrashClock::default();
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => return,
                () = replica.stop.cancelled() => return self.forget_dead(&replica),
                () = replica.slow_wake.notified() => {}
                () = next_round(&replica, tick) => {}
            }
            // Followers too: a new leader knows at once what is old.
            ages.mark(self.clock.boot_ns(), replica.shared.last());
            let Ok(term) = replica.lead() else {
                self.forget_dead(&replica);
                staged.follow();
                self.packing.forget(replica.id, &self.problems);
                continue;
            };
            rounds.enter(term);
            clock.enter(term);
            tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => return,
                () = replica.stop.cancelled() => return self.forget_dead(&replica),
                () = async {
                    self.round(&replica, &mut rounds, &ages, &mut removal).await;
                    self.tend_trash(&replica, &mut clock).await;
                } => {}
            }
            self.pack(&replica, &ages, &mut packing);
            self.pack_staged(&replica, &ages, &mut staged);
            self.defragment(&replica, &mut defragmenting);
        }
    }

    /// Tells calls that wait for locks when their turn has come, and no others; runs until the replica or the node
    /// stops. A session without a stream finds out by asking.
    pub(crate) async fn tell_unlocked(self: Arc<Self>, replica: Arc<Replica>) {
        let mut stopping = self.stopping();
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => return,
                () = replica.stop.cancelled() => return,
                () = replica.shared.lock_waiters.wake.notified() => {}
            }
            let mut due: BTreeMap<SessionId, Vec<LockTurn>> = BTreeMap::new();
            for ino in replica.shared.lock_waiters.take() {
                let turns = replica.lock_queue(|queue, p, (_, now_ms)| queue.turns(p, ino, now_ms));
                // A replica that does not lead has no calls to tell: they are with the leader.
                for wanted in turns.unwrap_or_default() {
                    due.entry(wanted.session).or_default().push(LockTurn { ino, owner: Some(wanted.owner) });
                }
            }
            for (session, turns) in due {
                let event = ServerBody::LocksFreed { group: replica.id, turns };
                if self.events.send(session, event).is_some() {
                    ReplicaCounters::add(&replica.counters.lock_events);
                }
            }
        }
    }

    async fn round(&self, replica: &Replica, rounds: &mut Rounds, ages: &Ages, removal: &mut Removal) {
        match self.tend_orphans(replica, rounds).await {
            Ok(true) => replica.slow_wake.notify_one(),
            Ok(false) => {}
            Err(r) => tracing::debug!(partition = %replica.id, error = %r.error, "orphans wait"),
        }
        if let Err(r) = self.note_resting(replica, rounds).await {
            tracing::debug!(partition = %replica.id, error = %r.error, "what resting sessions hold is not logged");
        }
        let work = replica.group.read(|m| m.partition().map(|p| p.gc_work()).unwrap_or_default());
        if !work.iter().any(|item| matches!(item, Work::DeleteObjects(_))) {
            self.forget_dead(replica);
        }
        for item in work {
            let result = match item {
                Work::ClearCovers(inos) => clear(replica, Internal::ClearCovers { inos }).await,
                Work::DeleteObjects(_) => self.delete_dead(replica, ages, removal).await,
                Work::SendTxn(_) | Work::CheckAncestry { .. } | Work::Sort | Work::Enlist(_) | Work::CallBack(_) => {
                    Ok(())
                }
            };
            if let Err(error) = result {
                tracing::debug!(partition = %replica.id, %error, "background work waits");
            }
        }
    }
}
