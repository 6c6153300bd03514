//! Reports a store that refuses the keys of any master, also while nothing else uses it, and keeps its keyring.
//! Reports a source whose credential any master lacks, and stops handing out keys where signed URLs work.

use super::{catalog::taken_over, context::JobContext, signing::SigningSwitch};
use crate::{core::key_survey::KeySurvey, stores::marker};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterCommand, ClusterState};
use fusefs_data_path::object::probe::verdict;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_types::{
    Cause, Failure, StoreFault, StoreId,
    cluster::{CheckDepth, ProbeCheck, StoreKind, StoreRecord},
};
use futures::future::join_all;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Between two comparisons of the masters' keys, which cost the store no request.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// Unchanged keys are tested so often: 12 requests a day for each master.
const TEST_EVERY: Duration = Duration::from_secs(2 * 3600);
/// Keys that differ are being rotated, and the old ones may be deleted at any time.
const TEST_UNEVEN_EVERY: Duration = Duration::from_secs(600);
/// Between two checks of a keyring's copies, which cost six requests.
const KEYRING_EVERY: Duration = Duration::from_secs(1800);

#[derive(Default)]
struct WatchedStore {
    /// None while it fails.
    compared: Option<Instant>,
    /// The keys that passed last, and when.
    passed: Option<(KeySurvey, Instant)>,
    /// A probe has failed, and only a probe clears that.
    needs_probe: bool,
    /// The store's recorded probe, as last seen.
    recorded: Vec<ProbeCheck>,
    /// Keys whose probe could not delete its objects, when, and why. Each repetition would leave more.
    littering: Option<(KeySurvey, Instant, Failure)>,
    /// The keyring that the bucket was last seen to have, and when.
    keyring: Option<(Vec<u8>, Instant)>,
}

/// See the module.
pub(super) struct StoreKeysJob<'a> {
    cx: JobContext<'a>,
    stores: BTreeMap<StoreId, WatchedStore>,
    /// When all masters last had the credential of a source.
    sources: BTreeMap<String, Instant>,
    signing: SigningSwitch,
}

impl<'a> StoreKeysJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, stores: BTreeMap::new(), sources: BTreeMap::new(), signing: SigningSwitch::default() }
    }

    async fn check_sources(&mut self, attempts: &Attempts) {
        let cx = self.cx;
        self.sources.retain(|_, at| at.elapsed() < COMPARE_EVERY);
        let mut due = cx.view(ClusterState::source_list);
        due.retain(|source| !source.record.is_anonymous && !self.sources.contains_key(&source.record.place.name));
        let checks = due.into_iter().map(|source| async move {
            let (place, mut passed) = (source.record.place, None);
            let check = async {
                cx.survey_keys(&place, CheckDepth::Load).await.failure().map_or(Ok(()), Err)?;
                passed = Some((place.name.clone(), Instant::now()));
                Ok(())
            };
            attempts.tend(format!("source {}", place.name), check).await;
            passed
        });
        self.sources.extend(join_all(checks).await.into_iter().flatten());
    }
}

#[async_trait]
impl BackgroundJob for StoreKeysJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let (cx, mut checks) = (self.cx, Vec::new());
        let suspects = std::mem::take(&mut *cx.stores.suspects.lock());
        let has_keys = |store: &&StoreRecord| store.kind == StoreKind::S3 || !store.coding().is_plain();
        let ids: Vec<_> = cx.view(|s| s.stores().filter(has_keys).map(|x| x.id).collect());
        self.stores = ids.into_iter().map(|id| (id, self.stores.remove(&id).unwrap_or_default())).collect();
        cx.memory.lock().uneven_keys.retain(|id, _| self.stores.contains_key(id));
        for (id, watched) in &mut self.stores {
            watched.needs_probe |= suspects.contains(id);
            if (watched.needs_probe || watched.compared.is_none_or(|at| at.elapsed() >= COMPARE_EVERY))
                && let Some(store) = cx.view(|s| s.store(*id).cloned())
            {
                checks.push(attempts.tend(format!("store {}", store.name), watched.check(cx, store)));
            }
        }
        join_all(checks).await;
        self.check_sources(attempts).await;
        self.signing.step(cx).await;
        Ok(())
    }
}

impl WatchedStore {
    async fn check(&mut self, cx: JobContext<'_>, store: StoreRecord) -> JobResult {
        self.compared = None;
        let tended = self.tend_keyring(cx, &store).await;
        match (self.check_keys(cx, store).await, tended) {
            // Its remedy also cures a lost key, and a report has no room for both.
            (_, Err(Setback::Failed(why))) if why.cause == Some(Cause::UnfinishedRekey) => return Err(why.into()),
            (keys, keyring) => keys.and(keyring)?,
        }
        self.compared = Some(Instant::now());
        Ok(())
    }

    async fn tend_keyring(&mut self, cx: JobContext<'_>, store: &StoreRecord) -> JobResult {
        let logged = store.coding().keyring;
        self.keyring.take_if(|(seen, at)| *seen != logged || at.elapsed() >= KEYRING_EVERY);
        if self.keyring.is_none() && taken_over(&cx, store.id).is_none() {
            cx.tend_keyring(store).await?;
            self.keyring = Some((logged, Instant::now()));
        }
        Ok(())
    }

    async fn check_keys(&mut self, cx: JobContext<'_>, store: StoreRecord) -> JobResult {
        self.passed.take_if(|_| is_doubted_by_a_metanode(&cx, &store));
        let keys = cx.survey_keys(&store, CheckDepth::Load).await;
        let every = if keys.difference().is_some() { TEST_UNEVEN_EVERY } else { TEST_EVERY };
        match keys.difference() {
            Some(text) => cx.memory.lock().uneven_keys.insert(store.id, text),
            None => cx.memory.lock().uneven_keys.remove(&store.id),
        };
        if std::mem::replace(&mut self.recorded, store.probe.clone()) != store.probe {
            (self.needs_probe, self.littering) = (self.needs_probe || has_failed(&store), None);
        }
        self.littering.take_if(|(tried, at, _)| keys.has_changed_since(tried) || at.elapsed() >= TEST_EVERY);
        self.littering.as_ref().map_or(Ok(()), |(.., why)| Err(why.clone()))?;
        self.needs_probe |= self.passed.as_ref().is_some_and(|(passed, _)| keys.has_changed_since(passed));
        self.passed.take_if(|(passed, at)| self.needs_probe || *passed != keys || at.elapsed() >= every);
        if self.passed.is_none() {
            let depth = if self.needs_probe { CheckDepth::Probe } else { CheckDepth::Read };
            let survey = cx.survey_keys(&store, depth).await;
            // A report has room for few stores, and must keep some for a lost key.
            let is_first = cx.view(|s| s.stores().find(|x| x.coding().is_encrypted()).map(|x| x.id)) == Some(store.id);
            let survey = if is_first { survey } else { survey.without(crate::stores::keys::master::EXPOSURE_CHECK) };
            if let Some(why) = survey.failure() {
                let is_unmarked = survey.failed_checks().any(|check| check.fault == Some(StoreFault::MarkerMissing));
                if is_unmarked && cx.view(|s| marker::is_used(s, store.id)) {
                    cx.memory.lock().backup.unmarked.insert(store.id);
                }
                let why = Failure::of_store(store.id, survey.fault(), why);
                let litters = survey.failed_checks().any(|check| check.name == "delete");
                self.littering = litters.then(|| (keys, Instant::now(), why.clone()));
                return Err(why.into());
            }
            if has_failed(&store) && keys.difference().is_none() && taken_over(&cx, store.id).is_none() {
                Box::pin(record_probe(cx, &store)).await?;
            }
            (self.passed, self.needs_probe) = (Some((keys, Instant::now())), false);
        }
        Ok(())
    }
}

/// Whether a metanode does not find the cluster's marker in it.
fn is_doubted_by_a_metanode(cx: &JobContext<'_>, store: &StoreRecord) -> bool {
    let (doubt, memory) = (Some(Cause::Store(store.id, StoreFault::NotOurs)), cx.memory.lock());
    let mut jobs = memory.nodes.values().flat_map(|seen| &seen.heartbeat.faults).flat_map(|fault| &fault.job);
    let is_named = jobs.any(|job| job.cause == doubt);
    is_named && !memory.backup.foreign.contains_key(&store.id)
}

/// Whether its recorded probe has failed. Another cluster's marker says nothing about keys.
fn has_failed(store: &StoreRecord) -> bool {
    store.probe.iter().any(|check| check.required && !check.ok && check.name != "marker")
}

/// Replaces a failed probe, which `doctor` and `store list` show.
async fn record_probe(cx: JobContext<'_>, store: &StoreRecord) -> JobResult {
    let (sts, cluster) = (cx.view(|s| s.sts(store.id).cloned()), cx.view(ClusterState::cluster));
    let probe = cx.stores.probe_alone(store, sts.as_ref(), cluster, cx.rng.next_u64()).await;
    if verdict(&probe).is_ok() && cx.view(|s| s.store(store.id) == Some(store)) {
        cx.commit(ClusterCommand::SetProbe((store.id, probe))).await?;
    }
    Ok(())
}
