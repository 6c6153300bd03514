//! Objects that a killed or replaced client had uploaded and not committed, while its session lives on (PROTOCOL 33).
//! Once every attached partition refuses the tokens of earlier incarnations, no commit can name their objects any more.
//!
//! The progress is memory of the leading master: a new leader begins again, which costs listings and nothing else.

use super::{
    context::JobContext,
    objects::PAGE,
    sessions::tell_of_session,
    sweep::{add_referenced, list_session},
};
use async_trait::async_trait;
use fusefs_cluster_state::record::Session;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{Failure, Incarnation, ObjectId, SessionId, txn::Internal};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// Looks after a takeover: after the grace, and later again for uploads that were under way.
const LOOKS: u8 = 2;

/// Progress of the search for objects of a session's earlier clients.
#[derive(Clone, Copy, Debug)]
struct Leftovers {
    /// Every attached partition refuses earlier incarnations than this one.
    below: Incarnation,
    /// Since when (boot ns).
    since_ns: u64,
    /// Looks at the store so far.
    looks: u8,
}

/// See the module.
pub(super) struct LeftoversJob<'a> {
    cx: JobContext<'a>,
    /// Living sessions whose earlier clients may have left objects.
    searches: BTreeMap<SessionId, Leftovers>,
}

impl<'a> LeftoversJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, searches: BTreeMap::new() }
    }
}

#[async_trait]
impl BackgroundJob for LeftoversJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let resumed = |s: &&Session| s.ending.is_none() && s.token.incarnation > Incarnation(1);
        let sessions: Vec<Session> = self.cx.view(|s| s.sessions().filter(resumed).cloned().collect());
        let living: BTreeSet<_> = sessions.iter().map(|s| s.id).collect();
        self.searches.retain(|id, _| living.contains(id));
        for session in sessions {
            let item = || format!("session {}", session.id);
            match self.searches.get(&session.id).copied() {
                // The looks after an earlier takeover are finished first: a client that dies again and again causes no
                // more of them.
                Some(l) if l.looks < LOOKS => attempts.tend(item(), self.look(&session, l)).await,
                Some(l) if l.below >= session.token.incarnation => {}
                _ => attempts.tend(item(), self.fence_earlier(&session)).await,
            }
        }
        Ok(())
    }
}

impl LeftoversJob<'_> {
    /// Raises the token in every attached partition; the grace counts from the moment when all have it.
    async fn fence_earlier(&mut self, s: &Session) -> JobResult {
        let fence = Internal::Fence { session: s.id, token: s.token };
        let told = join_all(s.attached.iter().map(|p| tell_of_session(&self.cx, *p, fence.clone()))).await;
        told.into_iter().collect::<JobResult>()?;
        self.searches
            .insert(s.id, Leftovers { below: s.token.incarnation, since_ns: self.cx.clock.boot_ns(), looks: 0 });
        Ok(())
    }

    async fn look(&mut self, s: &Session, l: Leftovers) -> JobResult {
        let grace = self.cx.settings.sweep_grace_ms;
        let after = if l.looks == 0 { grace } else { self.cx.settings.second_sweep_ms.max(grace) };
        if self.cx.clock.boot_ns() < l.since_ns.saturating_add(after.saturating_mul(1_000_000)) {
            return Ok(());
        }
        let deleted = self.delete_below(s, l.below).await?;
        if deleted > 0 {
            tracing::info!(session = %s.id, deleted, "unreferenced objects of earlier clients deleted");
        }
        self.searches.insert(s.id, Leftovers { looks: l.looks + 1, ..l });
        Ok(())
    }

    /// Deletes unreferenced objects of a session's incarnations below this one; returns how many.
    async fn delete_below(&self, s: &Session, below: Incarnation) -> Result<usize, Failure> {
        let found = self.cx.view(|state| {
            let volume = state.volume(s.volume)?;
            Some((state.store_of(s.volume, volume.store)?, volume.partitions.clone()))
        });
        let (store, partitions) = found.ok_or("its volume or store is unknown")?;
        let (id, store) = (store.id, self.cx.stores.open(&store).await?);
        let mut found = list_session(&store, s.id).await.map_err(|e| e.of(id).within("listing objects"))?;
        found.retain(|id| id.incarnation < below);
        if found.is_empty() {
            return Ok(0);
        }
        let mut referenced = BTreeSet::new();
        for p in partitions {
            add_referenced(&self.cx, p, s.id, &mut referenced).await?;
        }
        if self.cx.view(|state| state.is_spared(s.id) || state.session(s.id).is_none()) {
            return Ok(0); // PROTOCOL 93; a session that has ended meanwhile may have lost that mark
        }
        let keys: Vec<String> = found.iter().filter(|id| !referenced.contains(*id)).map(ObjectId::key).collect();
        for page in keys.chunks(PAGE as usize) {
            store.delete(page).await.map_err(|e| e.of(id).within("deleting objects"))?;
        }
        Ok(keys.len())
    }
}
