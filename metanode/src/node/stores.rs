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
    Clock, Failure, FsError, ObjectId, StoreFault, StoreId, VolumeId,
    cluster::{MasterCall, MasterReply, StoreCredentials, StoreKind, StoreRecord, StoreSse},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// While a query is in flight, and after one without a reply, the masters are not asked again for this long. Each
/// partition of a volume would ask.
const UNHEARD_NS: u64 = 5_000_000_000;
/// How long such a query may take.
pub(crate) const WORD_MAX: Duration = Duration::from_secs(1);

/// The stores of the volumes that have a replica here.
pub(crate) struct VolumeStores {
    open: Mutex<BTreeMap<VolumeId, Arc<dyn ObjectStore>>>,
    /// Which store each volume is on, for reports.
    ids: Mutex<BTreeMap<VolumeId, StoreId>>,
    /// See [`super::MetanodeComponents::store`].
    only: Option<Arc<dyn ObjectStore>>,
    /// When the masters were last asked whether this node's replicas may delete objects (boot ns), and their reply.
    counted: Mutex<BTreeMap<VolumeId, (u64, bool)>>,
    /// Upload tag and encryption with which the marker was checked last.
    checked: Mutex<BTreeMap<VolumeId, (String, StoreSse)>>,
}

impl VolumeStores {
    pub(crate) fn new(only: Option<Arc<dyn ObjectStore>>) -> VolumeStores {
        let (open, ids, counted, checked) = Default::default();
        VolumeStores { open, ids, only, counted, checked }
    }

    /// Whether all volumes use one store that no master has named.
    pub(crate) fn is_simulated(&self) -> bool {
        self.only.is_some()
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
        let address = (record.upload_tag(), record.sse());
        if self.checked.lock().insert(volume, address.clone()) != Some(address) {
            self.close(volume);
        }
    }

    /// Forgets all other volumes.
    pub(crate) fn keep(&self, volumes: &BTreeSet<VolumeId>) {
        self.open.lock().retain(|volume, _| volumes.contains(volume));
        self.ids.lock().retain(|volume, _| volumes.contains(volume));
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
        Ok(self.keys_and_record().await?.0)
    }

    async fn keys_and_record(&self) -> Result<(StoreKeys, Option<StoreRecord>), NoKeys> {
        match self.outside.master(MasterCall::StoreAccess(self.volume)).await? {
            MasterReply::StoreAccess(store, secrets) => {
                Ok((StoreKeys::new(secrets, self.clock.wall_ns()), Some(store)))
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
        self.stores.ids.lock().insert(volume, record.id);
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

    pub(crate) async fn access(&self) -> JobResult<(StoreRecord, StoreCredentials)> {
        match self.node.master(MasterCall::StoreAccess(self.volume)).await {
            Ok(MasterReply::StoreAccess(record, secrets)) => Ok((record, secrets)),
            Ok(_) => Err("the masters answered something else than was asked".into()),
            Err(e) if e.error == FsError::NotFound => Err(Setback::Waits("the volume is being deleted".into())),
            Err(e) => Err(Failure::from(e).within("the masters give no access to the store").into()),
        }
    }

    /// The ID of the store, once it has been opened.
    pub(crate) fn id(&self) -> StoreId {
        self.node.stores.ids.lock().get(&self.volume).copied().unwrap_or(StoreId(0))
    }

    /// Asks the master when the store is not known (after a restart, or after the store refused us).
    pub(crate) async fn open(&self) -> JobResult<Arc<dyn ObjectStore>> {
        let JobStore { node, volume } = *self;
        if let Some(store) = node.stores.get(volume) {
            return Ok(store);
        }
        let (record, secrets) = self.access().await?;
        let store =
            node.open_store(volume, &record, &secrets).map_err(|e| e.of(record.id).within("cannot open the store"))?;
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
            Ok(_) => {
                let text = format!("as this metanode sees store {name}, it is not this cluster's");
                Err(Failure::of_store(record.id, StoreFault::NotOurs, text).into())
            }
            Err(error) => Err(error.of(record.id).within(format!("cannot read the marker in store {name}")).into()),
        }
    }

    /// Whether this node's replicas of a volume may delete objects. A partition may have been recovered while most of
    /// its replicas live behind broken links: what is dead to these may be in use. So they need the masters'
    /// confirmation, renewed twice in each grace. Then only objects go that had died before the masters were asked.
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
        // The reply is as old as the query.
        let at = if counted { now } else { node.clock.boot_ns() };
        node.stores.counted.lock().insert(volume, (at, counted));
        counted
    }

    /// Deletes the bodies of dead objects; missing ones are fine. Returns those that are still there.
    pub(crate) async fn delete_bodies(&self, replica: &Replica, objects: &[ObjectId]) -> JobResult<Vec<Kept>> {
        // No access counts as a failure in any case: the next round would ask the masters again.
        let failed = |why| if let Setback::Waits(why) = why { why.into() } else { why };
        let (store, volume) = (self.open().await.map_err(failed)?, self.volume);
        if replica.stop.is_cancelled() {
            return Err(Setback::Waits("the replica is out of service".into()));
        }
        let keys: Vec<String> = objects.iter().map(ObjectId::key).collect();
        let deleted = store.delete_each(&keys).await;
        if deleted.as_ref().map_or(true, |kept| kept.len() == keys.len()) {
            // The store may have been added anew: ask again next time.
            self.node.stores.close(volume);
        }
        let kept = deleted.map_err(|error| error.of(self.id()).within("cannot delete dead objects"))?;
        if let Some((key, error)) = kept.first() {
            tracing::warn!(%volume, %error, key, kept = kept.len(), "some dead objects cannot be deleted");
        }
        Ok(kept)
    }
}
