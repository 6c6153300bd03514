//! Object stores of the volumes: for deleting dead objects, and for packs. Their secrets come from the masters
//! (PROTOCOL 50).

use super::Metanode;
use crate::{outside::calls::Outside, replica::Replica};
use async_trait::async_trait;
use fusefs_data_path::object::{
    self, Kept, KeySource, NoKeys, ObjectStore, StoreError, StoreKeys, open_prefix, read_marker,
};
use fusefs_jobs::{JobResult, Setback};
use fusefs_types::{
    Clock, FsError, ObjectId, VolumeId,
    cluster::{MasterCall, MasterReply, StoreCredentials, StoreKind, StoreRecord, StoreSse},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// While a question is under way, and after one without an answer, the masters are not asked again for so long. Each
/// partition of a volume would ask.
const UNHEARD_NS: u64 = 5_000_000_000;
/// How long such a question may take.
pub(crate) const WORD_MAX: Duration = Duration::from_secs(1);

/// The stores of the volumes that have a replica here.
pub(crate) struct VolumeStores {
    open: Mutex<BTreeMap<VolumeId, Arc<dyn ObjectStore>>>,
    /// See [`super::MetanodeComponents::store`].
    only: Option<Arc<dyn ObjectStore>>,
    /// When the masters were asked last whether this node's replicas may delete objects (boot ns), and their answer.
    counted: Mutex<BTreeMap<VolumeId, (u64, bool)>>,
    /// Endpoint, addressing style and encryption with which the marker was checked last.
    checked: Mutex<BTreeMap<VolumeId, (String, bool, StoreSse)>>,
}

impl VolumeStores {
    pub(crate) fn new(only: Option<Arc<dyn ObjectStore>>) -> VolumeStores {
        VolumeStores { open: Mutex::default(), only, counted: Mutex::default(), checked: Mutex::default() }
    }

    fn get(&self, volume: VolumeId) -> Option<Arc<dyn ObjectStore>> {
        self.open.lock().get(&volume).cloned()
    }

    pub(crate) fn put(&self, volume: VolumeId, store: Arc<dyn ObjectStore>) {
        self.open.lock().insert(volume, store);
    }

    /// The next use asks the masters for the store again.
    pub(crate) fn close(&self, volume: VolumeId) {
        self.open.lock().remove(&volume);
    }

    /// Closes a store whose address may have changed: what is written must go where the marker was checked.
    fn follow(&self, volume: VolumeId, record: &StoreRecord) {
        let address = (record.endpoint.clone(), record.path_style, record.sse());
        if self.checked.lock().insert(volume, address.clone()) != Some(address) {
            self.close(volume);
        }
    }

    /// Forgets all other volumes.
    pub(crate) fn keep(&self, volumes: &BTreeSet<VolumeId>) {
        self.open.lock().retain(|volume, _| volumes.contains(volume));
        self.counted.lock().retain(|volume, _| volumes.contains(volume));
        self.checked.lock().retain(|volume, _| volumes.contains(volume));
    }
}

/// Gets newer keys of a volume's store.
struct MasterKeys {
    outside: Arc<Outside>,
    clock: Arc<dyn Clock>,
    volume: VolumeId,
}

#[async_trait]
impl KeySource for MasterKeys {
    async fn keys(&self) -> Result<StoreKeys, NoKeys> {
        Ok(self.keys_and_sse().await?.0)
    }

    async fn keys_and_sse(&self) -> Result<(StoreKeys, Option<StoreSse>), NoKeys> {
        match self.outside.master(MasterCall::StoreAccess(self.volume)).await? {
            MasterReply::StoreAccess(store, secrets) => {
                Ok((StoreKeys::new(secrets, self.clock.wall_ns()), Some(store.sse())))
            }
            _ => Err(NoKeys { unknown: false, text: "the masters answered something else than was asked".into() }),
        }
    }
}

impl Metanode {
    /// Opens the store of a volume.
    pub(crate) fn open_store(
        &self,
        volume: VolumeId,
        record: &StoreRecord,
        secrets: &StoreCredentials,
    ) -> Result<Arc<dyn ObjectStore>, StoreError> {
        if let Some(store) = &self.stores.only {
            return Ok(store.clone());
        }
        let keys = StoreKeys::new(secrets.clone(), self.clock.wall_ns());
        let source = Arc::new(MasterKeys { outside: self.outside.clone(), clock: self.clock.clone(), volume });
        object::open_renewed(record, keys, self.identity.node.0 as u64, source)
    }
}

/// The store of one volume, as the jobs of its partitions use it.
#[derive(Clone, Copy)]
pub(crate) struct JobStore<'a> {
    node: &'a Metanode,
    volume: VolumeId,
}

impl<'a> JobStore<'a> {
    pub(crate) fn new(node: &'a Metanode, volume: VolumeId) -> JobStore<'a> {
        JobStore { node, volume }
    }

    async fn access(&self) -> JobResult<(StoreRecord, StoreCredentials)> {
        match self.node.master(MasterCall::StoreAccess(self.volume)).await {
            Ok(MasterReply::StoreAccess(record, secrets)) => Ok((record, secrets)),
            Ok(_) => Err("the masters answered something else than was asked".into()),
            Err(e) if e.error == FsError::NotFound => Err(Setback::Waits("the volume is being deleted".into())),
            Err(e) => Err(format!("the masters give no access to the store: {}", e.message).into()),
        }
    }

    /// Asks the master when the store is not known (after a restart, or after the store refused us).
    pub(crate) async fn open(&self) -> JobResult<Arc<dyn ObjectStore>> {
        let JobStore { node, volume } = *self;
        if let Some(store) = node.stores.get(volume) {
            return Ok(store);
        }
        let (record, secrets) = self.access().await?;
        let store = node.open_store(volume, &record, &secrets).map_err(|e| format!("cannot open the store: {e}"))?;
        node.stores.put(volume, store.clone());
        Ok(store)
    }

    /// Fails unless the store that this node sees has the cluster's marker. A directory or an address of this
    /// machine may be another one than that of the mounts, and what is written there would be lost to them.
    pub(crate) async fn check_marker(&self) -> JobResult {
        let (JobStore { node, volume }, (record, secrets)) = (*self, self.access().await?);
        if record.kind == StoreKind::Memory {
            return Ok(());
        }
        node.stores.follow(volume, &record);
        let (whole, name) = (record.whole(record.part().unwrap_or(volume)), &record.name);
        let owner = async { read_marker(&*open_prefix(&whole, &secrets)?).await };
        match owner.await {
            Ok(Some(owner)) if owner == node.identity.cluster => Ok(()),
            Ok(_) => Err(format!("as this metanode sees store {name}, it is not this cluster's").into()),
            Err(error) => Err(format!("cannot read the marker in store {name}: {error}").into()),
        }
    }

    /// Whether this node's replicas of a volume may delete objects. A partition may have been recovered while most of
    /// its replicas live behind cut wires: what is dead to these may be in use. So they need the masters' word, and a
    /// new one twice in each grace. Then only objects go that had died before the masters were asked.
    pub(crate) async fn is_counted(&self) -> bool {
        let JobStore { node, volume } = *self;
        let now = node.clock.boot_ns();
        let lasts_ns =
            |counted| if counted { node.settings.object_grace_ms.saturating_mul(500_000) } else { UNHEARD_NS };
        {
            let mut all = node.stores.counted.lock();
            if let Some((at, counted)) = all.get(&volume).copied()
                && now.saturating_sub(at) < lasts_ns(counted)
            {
                return counted;
            }
            all.insert(volume, (now, false));
        }
        let counted = tokio::time::timeout(WORD_MAX, node.drop_outlived(volume)).await.unwrap_or(false);
        // The answer is as old as the question.
        let at = if counted { now } else { node.clock.boot_ns() };
        node.stores.counted.lock().insert(volume, (at, counted));
        counted
    }

    /// Deletes the bodies of dead objects; missing ones are fine. Returns those that are still there.
    pub(crate) async fn delete_bodies(&self, replica: &Replica, objects: &[ObjectId]) -> JobResult<Vec<Kept>> {
        // No access counts as a failure in any case: the next round would ask the masters again.
        let (store, volume) = (self.open().await.map_err(|why| why.to_string())?, self.volume);
        if replica.stop.is_cancelled() {
            return Err(Setback::Waits("the replica is out of service".into()));
        }
        let keys: Vec<String> = objects.iter().map(ObjectId::key).collect();
        let deleted = store.delete_each(&keys).await;
        if deleted.as_ref().map_or(true, |kept| kept.len() == keys.len()) {
            // The store may have been added anew: ask again next time.
            self.node.stores.close(volume);
        }
        let kept = deleted.map_err(|error| format!("cannot delete dead objects: {error}"))?;
        if let Some((key, error)) = kept.first() {
            tracing::warn!(%volume, %error, key, kept = kept.len(), "some dead objects cannot be deleted");
        }
        Ok(kept)
    }
}
