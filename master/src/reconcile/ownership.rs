//! Tells a restore that this cluster still runs, and notices a takeover while no volume changes (PROTOCOL 90). The
//! same job tends the volumes' markers.

use super::{
    catalog::{check_marker, failed, taken_over},
    context::JobContext,
    volume_markers,
};
use crate::stores::owner_note::{KEY, OwnerNote};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterState, record::Volume};
use fusefs_data_path::object::PutMode;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{
    StoreId,
    cluster::{StoreRecord, VolumeState},
};
use futures::future::{join, join_all};
use std::collections::BTreeMap;

/// Less than the five minutes after which a restore takes a cluster for lost. It costs 823 requests a day. These
/// requests also reveal deleted keys of an idle store that has restore points.
const EVERY_NS: u64 = 210_000_000_000;

/// See the module.
pub(super) struct OwnershipJob<'a> {
    cx: JobContext<'a>,
    /// When each note was written (boot ns), and its volumes.
    written: BTreeMap<StoreId, (u64, Vec<String>)>,
}

/// The volumes of a store that have no point. None: it has nothing to restore, and needs no note.
fn unsaved(s: &ClusterState, store: StoreId) -> Option<Vec<String>> {
    s.families().find(|family| family.store == store && !family.is_pointless())?;
    let has_none = |v: &&Volume| s.branch_of(v.id).and_then(|(family, branch)| family.newest(branch)).is_none();
    let ready = s.volumes().filter(|v| v.store == store && v.state == VolumeState::Ready);
    Some(ready.filter(has_none).map(|v| v.spec.name.clone()).collect())
}

#[async_trait]
impl BackgroundJob for OwnershipJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let (cx, now) = (self.cx, self.cx.clock.boot_ns());
        let mut due: Vec<_> = cx.view(|s| s.stores().map(|store| (store.clone(), unsaved(s, store.id))).collect());
        self.written.retain(|id, _| due.iter().any(|(store, _)| store.id == *id));
        due.retain(|(store, names)| match self.written.get(&store.id) {
            _ if taken_over(&cx, store.id).is_some() => false,
            Some((at, before)) => names.as_ref() != Some(before) || now.saturating_sub(*at) >= EVERY_NS,
            None => names.is_some(),
        });
        let renewals = due.into_iter().map(|(store, names)| async move {
            let done = attempts.run(&format!("store {}", store.name), renew(&cx, store.clone(), names.clone())).await;
            done.map(|()| (store.id, names))
        });
        let (renewed, ()) = join(join_all(renewals), volume_markers::tend(&cx, attempts)).await;
        for (id, names) in renewed.into_iter().flatten() {
            self.written.remove(&id);
            self.written.extend(names.map(|names| (id, (now, names))));
        }
        Ok(())
    }
}

impl<'a> OwnershipJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, written: BTreeMap::new() }
    }
}

async fn renew(cx: &JobContext<'_>, record: StoreRecord, unsaved: Option<Vec<String>>) -> JobResult {
    let store = match cx.stores.open_whole(record.clone()).await {
        Ok(store) => store,
        Err(refusal) => {
            // A leader that lacks the master key must still notice a takeover.
            if let Ok(raw) = cx.stores.open_whole(record.with_coding(&Default::default())).await {
                check_marker(cx, &raw).await?;
            }
            return Err(refusal.into());
        }
    };
    check_marker(cx, &store).await?;
    let done = match unsaved {
        Some(unsaved) => {
            let note = serde_json::to_vec(&OwnerNote { at_ns: cx.now_ns(), unsaved }).map_err(|e| e.to_string())?;
            store.objects.put(KEY, note.into(), PutMode::Any).await
        }
        None => store.objects.delete(&[KEY.to_owned()]).await,
    };
    Ok(done.map_err(|e| failed(&store, &format!("update {KEY}"), &e))?)
}
