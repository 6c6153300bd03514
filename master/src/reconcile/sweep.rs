//! Objects that an ended session uploaded and no partition references (PROTOCOL 33). When this runs, every partition
//! has acknowledged the end, so no commit can name an object of the session any more.

use super::{
    context::JobContext,
    objects::{PAGE, objects_of},
};
use crate::core::Halt;
use async_trait::async_trait;
use fusefs_cluster_state::{
    ClusterCommand,
    record::{Sweep, SweepRound},
};
use fusefs_data_path::ObjectStore;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{Failure, Incarnation, ObjectId, PartitionId, SessionId, VolumeId};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// No request to a store takes longer: what a dead client was uploading has arrived by then, or never will.
const LATE_UPLOAD_MS: u64 = 600_000;
/// Prefixes listed at once.
const PARALLEL: usize = 16;

/// See the module.
pub(super) struct SweepJob<'a> {
    cx: JobContext<'a>,
    /// Since when a sweep is known to wait for its round (boot ns).
    waiting: BTreeMap<(SessionId, SweepRound), u64>,
}

impl<'a> SweepJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, waiting: BTreeMap::new() }
    }
}

#[async_trait]
impl BackgroundJob for SweepJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        for due in self.due_sweeps() {
            let work = async {
                let deleted = sweep(&self.cx, &due).await?;
                if deleted > 0 {
                    tracing::info!(session = %due.session, deleted, "unreferenced objects deleted");
                }
                self.cx.commit(ClusterCommand::SweepDone((due.session, due.round))).await.map_err(Halt::into_text)?;
                Ok(())
            };
            attempts.tend(format!("session {}", due.session), work).await;
        }
        Ok(())
    }
}

impl SweepJob<'_> {
    /// Sweeps whose time has come. The wall clock may be wrong, so this master must have waited for a while itself.
    fn due_sweeps(&mut self) -> Vec<Sweep> {
        let (now, wall) = (self.cx.clock.boot_ns(), self.cx.now_ns());
        let ns = |ms: u64| ms.saturating_mul(1_000_000);
        let mut waiting = BTreeMap::new();
        let due = self.cx.view(|s| {
            let due = s.sweeps().filter(|x| {
                let after = match x.round {
                    SweepRound::First => self.cx.settings.sweep_grace_ms,
                    SweepRound::Second => self.cx.settings.second_sweep_ms.max(self.cx.settings.sweep_grace_ms),
                };
                let since = self.waiting.get(&(x.session, x.round)).copied().unwrap_or(now);
                waiting.insert((x.session, x.round), since);
                let waited = now.saturating_sub(since);
                let late = wall >= x.since_ns.saturating_add(ns(after));
                waited >= ns(after) || (late && waited >= ns(after.min(LATE_UPLOAD_MS)))
            });
            due.cloned().collect()
        });
        self.waiting = waiting;
        due
    }
}

/// Runs the sweeps of a deleted volume without waiting: they end with its partitions.
pub(super) async fn sweep_now(cx: &JobContext<'_>, volume: VolumeId) -> Result<(), Failure> {
    for due in cx.view(|s| s.sweeps().filter(|x| x.volume == volume).cloned().collect::<Vec<_>>()) {
        sweep(cx, &due).await?;
    }
    Ok(())
}

/// Deletes the unreferenced objects of a session. Returns their number, or why it could not finish.
async fn sweep(cx: &JobContext<'_>, sweep: &Sweep) -> Result<usize, Failure> {
    let store = cx.view(|s| s.store_of(sweep.volume, sweep.store)).ok_or("its store is unknown")?;
    let store = cx.stores.open(&store).await?;
    let found = list_session(&store, sweep.session).await.map_err(|e| e.of(sweep.store).within("listing objects"))?;
    if found.is_empty() {
        return Ok(0);
    }
    // A volume that is gone references nothing; one that is being deleted takes its objects along anyway.
    let partitions = cx.view(|s| s.volume(sweep.volume).map(|v| v.partitions.clone())).unwrap_or_default();
    let mut referenced = BTreeSet::new();
    for p in partitions {
        add_referenced(cx, p, sweep.session, &mut referenced).await?;
    }
    // After the partitions were read: the volume may have been retired or recovered meanwhile (PROTOCOL 92, 93).
    if cx.view(|s| s.is_spared(sweep.session) || s.sweeps().all(|x| x.session != sweep.session)) {
        return Ok(0);
    }
    let keys: Vec<String> = found.iter().filter(|id| !referenced.contains(*id)).map(ObjectId::key).collect();
    let mut locked = 0;
    for page in keys.chunks(PAGE as usize) {
        let kept = store.delete_each(page).await.map_err(|e| e.of(sweep.store).within("deleting objects"))?;
        if let Some((key, error)) = kept.iter().find(|(_, e)| e.is_transient()) {
            return Err(error.of(sweep.store).within(format!("deleting {key}")));
        }
        if let Some((key, error)) = kept.first() {
            // The second round tries again. Then they stay until the operator who locked them deletes them.
            tracing::warn!(session = %sweep.session, kept = kept.len(), key, %error,
                "unreferenced objects cannot be deleted");
        }
        locked += kept.len();
    }
    Ok(keys.len() - locked)
}

/// Objects of the session that a partition has a record of. Pages start just below the session's first object.
pub(super) async fn add_referenced(
    cx: &JobContext<'_>,
    partition: PartitionId,
    session: SessionId,
    into: &mut BTreeSet<ObjectId>,
) -> Result<(), Failure> {
    let last_before = ObjectId {
        session: SessionId(session.0.saturating_sub(1)),
        incarnation: Incarnation(u32::MAX),
        counter: u64::MAX,
    };
    let mut after = Some(last_before);
    loop {
        let page = objects_of(cx, partition, after).await?;
        after = page.last().copied();
        let own = page.iter().filter(|id| id.session == session).copied();
        into.extend(own);
        let past = page.last().is_none_or(|id| id.session > session);
        if past || page.len() < PAGE as usize {
            return Ok(());
        }
    }
}

/// All objects of a session that the store has: 256 short listings, because keys are spread over prefixes.
pub(super) async fn list_session(
    store: &Arc<dyn ObjectStore>,
    session: SessionId,
) -> Result<Vec<ObjectId>, fusefs_data_path::StoreError> {
    let pages: Vec<Vec<ObjectId>> = stream::iter(0u16..256)
        .map(|shard| list_shard(store.clone(), format!("{shard:02x}/{session}.")))
        .buffer_unordered(PARALLEL)
        .try_collect()
        .await?;
    Ok(pages.into_iter().flatten().collect())
}

async fn list_shard(
    store: Arc<dyn ObjectStore>,
    prefix: String,
) -> Result<Vec<ObjectId>, fusefs_data_path::StoreError> {
    let mut found = Vec::new();
    let mut after: Option<String> = None;
    loop {
        let page = store.list(&prefix, after.as_deref(), PAGE as usize).await?;
        found.extend(page.iter().filter_map(|(key, _)| ObjectId::parse(key)));
        if page.len() < PAGE as usize {
            return Ok(found);
        }
        after = page.into_iter().next_back().map(|(key, _)| key);
    }
}
