//! Objects that a killed or replaced client had uploaded and not committed, while its session lives on (PROTOCOL 33).
//! Once every attached partition refuses the tokens of earlier incarnations, no commit can name their objects any more.
//!
//! The progress is memory of the leading master: a new leader begins again, which costs listings and nothing else.

use super::sweep::list_session;
use crate::{core::Leading, memory::Leftovers};
use fusefs_cluster_state::record::Session;
use fusefs_types::{Incarnation, ObjectId, cluster::NodeCall, txn::Internal};
use futures::future::join_all;
use std::collections::BTreeSet;

/// Looks after a takeover: after the grace, and later again for uploads that were under way.
const LOOKS: u8 = 2;

impl Leading<'_> {
    pub(super) async fn leftovers_pass(&self) {
        let resumed = |s: &&Session| s.ending.is_none() && s.token.incarnation > Incarnation(1);
        let sessions: Vec<Session> = self.view(|s| s.sessions().filter(resumed).cloned().collect());
        let living: BTreeSet<_> = sessions.iter().map(|s| s.id).collect();
        self.memory.lock().leftovers.retain(|id, _| living.contains(id));
        for session in sessions {
            let known = self.memory.lock().leftovers.get(&session.id).copied();
            match known {
                // The looks after an earlier takeover are finished first: a client that dies again and again causes no
                // more of them.
                Some(l) if l.looks < LOOKS => self.look(&session, l).await,
                Some(l) if l.below >= session.token.incarnation => {}
                _ => self.fence_earlier(&session).await,
            }
        }
    }

    /// Raises the token in every attached partition; the grace counts from the moment when all have it.
    async fn fence_earlier(&self, s: &Session) {
        let fence = Internal::Fence { session: s.id, token: s.token };
        let told = join_all(s.attached.iter().map(|p| {
            let call = NodeCall::Command(*p, fence.clone());
            async move { self.told(*p, &call).await }
        }))
        .await;
        if told.into_iter().all(|t| t) {
            let started = Leftovers { below: s.token.incarnation, since_ns: self.clock.boot_ns(), looks: 0 };
            self.memory.lock().leftovers.insert(s.id, started);
        }
    }

    async fn look(&self, s: &Session, mut l: Leftovers) {
        let grace = self.settings.sweep_grace_ms;
        let after = if l.looks == 0 { grace } else { self.settings.second_sweep_ms.max(grace) };
        if self.clock.boot_ns() < l.since_ns.saturating_add(after.saturating_mul(1_000_000)) {
            return;
        }
        match self.delete_below(s, l.below).await {
            Ok(deleted) => {
                if deleted > 0 {
                    tracing::info!(session = %s.id, deleted, "unreferenced objects of earlier clients deleted");
                }
                l.looks += 1;
                let mut memory = self.memory.lock();
                memory.sweeping.remove(&s.id);
                memory.leftovers.insert(s.id, l);
            }
            Err(why) => {
                tracing::warn!(session = %s.id, why,
                    "the look for objects of earlier clients failed; it will be repeated");
                self.memory.lock().sweeping.insert(s.id, why);
            }
        }
    }

    /// Deletes unreferenced objects of a session's incarnations below this one; returns how many.
    async fn delete_below(&self, s: &Session, below: Incarnation) -> Result<usize, String> {
        let found = self.view(|state| {
            let volume = state.volume(s.volume)?;
            Some((state.store_of(s.volume, volume.store)?, volume.partitions.clone()))
        });
        let (store, partitions) = found.ok_or("its volume or store is unknown")?;
        let store = self.stores.open(&store).await.map_err(|r| r.message)?;
        let mut found = list_session(&store, s.id).await?;
        found.retain(|id| id.incarnation < below);
        if found.is_empty() {
            return Ok(0);
        }
        let mut referenced = BTreeSet::new();
        for p in partitions {
            self.referenced(p, s.id, &mut referenced).await?;
        }
        if self.view(|state| state.is_spared(s.id) || state.session(s.id).is_none()) {
            return Ok(0); // PROTOCOL 93; a session that has ended meanwhile may have lost that mark
        }
        let keys: Vec<String> = found.iter().filter(|id| !referenced.contains(*id)).map(ObjectId::key).collect();
        for page in keys.chunks(super::remove::PAGE as usize) {
            store.delete(page).await.map_err(|e| format!("deleting objects: {e}"))?;
        }
        Ok(keys.len())
    }
}
