//! Notices a forced restore while clients write to this node, since small writes involve neither the masters nor the
//! store (PROTOCOL 90). While the masters are away, it also shows a restore that the cluster still runs.
//!
//! The marker is read after a write, not before it, so the first writes after a pause are confirmed unchecked.

use crate::node::{Metanode, stores::JobStore};
use fusefs_data_path::{
    ObjectStore, StoreError,
    object::{PutMode, open_prefix, probe::read_ownership},
};
use fusefs_types::{
    ClusterId, VolumeId,
    cluster::{OWNER_NOTE, StoreCredentials, StoreKind, StoreRecord},
};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// Pause between two rounds.
const ROUND: Duration = Duration::from_secs(1);
/// The marker is read at this interval, while clients write or the masters have been away for as long.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// The owner's note is renewed at this interval. Without masters no keys can be fetched, so the same goes for those.
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// Key of the fault.
const TAKEN_OVER: &str = "taken-over";

/// A store in which a volume of this node is.
struct WatchedStore {
    record: StoreRecord,
    credentials: StoreCredentials,
    fetched: Instant,
    checked: Option<Instant>,
    renewed: Option<Instant>,
    /// The cluster that has restored from it.
    successor: Option<ClusterId>,
}

struct StoreWatcher {
    node: Arc<Metanode>,
    /// The name of each volume's store.
    volumes: BTreeMap<VolumeId, String>,
    stores: BTreeMap<String, WatchedStore>,
    /// By store, the mutations that the leaders here had counted in the last round.
    writes: BTreeMap<String, u64>,
    /// When the masters last failed to give a volume's store.
    refused: BTreeMap<VolumeId, Instant>,
}

pub(super) async fn watch_stores(node: Arc<Metanode>) {
    let mut stopping = node.stopping();
    let (volumes, stores, writes, refused) = Default::default();
    let mut watcher = StoreWatcher { node, volumes, stores, writes, refused };
    let rounds = async {
        loop {
            sleep_until(Instant::now() + ROUND).await;
            watcher.round().await;
        }
    };
    tokio::select! {
        biased;
        _ = stopping.wait_for(|s| *s) => {}
        () = rounds => {}
    }
}

impl StoreWatcher {
    async fn round(&mut self) {
        let (node, replicas) = (self.node.clone(), self.node.all());
        let here: BTreeSet<VolumeId> = replicas.iter().map(|replica| replica.volume).collect();
        let mut leading = BTreeMap::<String, u64>::new();
        for replica in replicas.iter().filter(|replica| replica.leads()) {
            if let Some(name) = self.volumes.get(&replica.volume) {
                let sum = leading.entry(name.clone()).or_default();
                *sum = sum.wrapping_add(replica.counters.writes.load(Ordering::Relaxed));
            }
        }
        drop(replicas);
        let before = std::mem::replace(&mut self.writes, leading.clone());
        self.volumes.retain(|volume, _| here.contains(volume));
        node.buckets.keep(&here);
        self.refused.retain(|_, at| at.elapsed() < CHECK_EVERY);
        self.stores.retain(|name, _| {
            let is_used = self.volumes.values().any(|used| used == name);
            if !is_used {
                node.problems.clear(TAKEN_OVER, name);
            }
            is_used
        });
        let is_alone = || node.takeovers.masters_unheard() >= CHECK_EVERY;
        for volume in here.into_iter().take_while(|_| !is_alone()) {
            self.fetch(volume).await;
        }
        let due = self.stores.iter_mut().filter(|(name, store)| {
            let has_changed = leading.get(*name).is_some_and(|writes| writes != before.get(*name).unwrap_or(&0));
            (has_changed || is_alone() || store.successor.is_some())
                && store.checked.is_none_or(|at| at.elapsed() >= CHECK_EVERY)
        });
        let (node, volumes, leading, is_alone) = (&node, &self.volumes, &leading, is_alone());
        join_all(due.map(|(name, store)| async move {
            if let Err(error) = store.check(node.identity.cluster, is_alone && leading.contains_key(name)).await {
                tracing::warn!(store = name, %error, "cannot check whether another cluster has taken the store over");
            }
            let text = |owner| format!("cluster {owner} has restored from this store, so its volumes take no changes");
            node.problems.note(TAKEN_OVER, name, store.successor.map(text));
        }))
        .await;
        let is_taken = |name: &String| self.stores.get(name).is_some_and(|store| store.successor.is_some());
        node.takeovers.set(volumes.iter().filter(|(_, name)| is_taken(name)).map(|(volume, _)| *volume).collect());
    }

    /// Gets the store of a volume from the masters, unless it is known and recent.
    async fn fetch(&mut self, volume: VolumeId) {
        let known = self.volumes.get(&volume).and_then(|name| self.stores.get(name));
        if known.is_some_and(|store| store.fetched.elapsed() < RENEW_EVERY) || self.refused.contains_key(&volume) {
            return;
        }
        let asked = Instant::now();
        let Ok(access) = JobStore::new(&self.node, volume).access().await else {
            self.refused.insert(volume, Instant::now()); // the jobs that need the store report why
            return;
        };
        self.node.note_store(volume, &access, asked);
        let (part, credentials) = access;
        let (record, fetched) = (part.whole(part.part().unwrap_or(volume)), Instant::now());
        let successor = self.stores.get(&record.name).and_then(|store| store.successor);
        self.volumes.insert(volume, record.name.clone());
        let store = WatchedStore { record, credentials, fetched, checked: None, renewed: None, successor };
        self.stores.insert(part.name, store);
    }
}

impl WatchedStore {
    /// Reads the marker. A node that can take changes without masters `stands_in` for them, and renews their note.
    async fn check(&mut self, cluster: ClusterId, stands_in: bool) -> Result<(), StoreError> {
        self.checked = Some(Instant::now());
        if self.record.kind == StoreKind::Memory {
            return Ok(());
        }
        let objects = open_prefix(&self.record, &self.credentials)?;
        let Some((owner, generation)) = read_ownership(&*objects).await? else { return Ok(()) };
        // Without a generation it is no restore: this machine sees another store than the mounts do.
        self.successor = (owner != cluster && generation > 0).then_some(owner);
        if owner == cluster && stands_in && self.renewed.is_none_or(|at| at.elapsed() >= RENEW_EVERY) {
            renew_note(&*objects).await?;
            self.renewed = Some(Instant::now());
        }
        Ok(())
    }
}

/// A restore goes by the time at which the store took the note, so the same bytes will do.
async fn renew_note(objects: &dyn ObjectStore) -> Result<(), StoreError> {
    match objects.get(OWNER_NOTE, None).await {
        Err(StoreError::NotFound) => Ok(()), // the store has nothing to restore
        note => objects.put(OWNER_NOTE, note?, PutMode::Any).await,
    }
}
