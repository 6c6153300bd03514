//! Object stores of the volumes: for deleting dead objects, and for packs. Their secrets come from the masters
//! (PROTOCOL 50).

use super::Metanode;
use crate::{outside::calls::Outside, replica::Replica};
use async_trait::async_trait;
use fusefs_data_path::object::{
    self, Kept, KeySource, NoKeys, ObjectStore, StoreError, StoreKeys, open_prefix, read_marker,
};
use fusefs_types::{
    Clock, FsError, FsResult, ObjectId, VolumeId,
    cluster::{MasterCall, MasterReply, StoreCredentials, StoreKind, StoreRecord},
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
/// How long such a question may take. The partition's other background work waits meanwhile.
pub(crate) const WORD_MAX: Duration = Duration::from_secs(1);

/// The stores of the volumes that have a replica here.
pub(crate) struct VolumeStores {
    open: Mutex<BTreeMap<VolumeId, Arc<dyn ObjectStore>>>,
    /// See [`super::MetanodeComponents::store`].
    only: Option<Arc<dyn ObjectStore>>,
    /// When the masters were asked last whether this node's replicas may delete objects (boot ns), and their answer.
    counted: Mutex<BTreeMap<VolumeId, (u64, bool)>>,
    /// Endpoint and addressing style at which the marker was checked last.
    checked: Mutex<BTreeMap<VolumeId, (String, bool)>>,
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
        let address = (record.endpoint.clone(), record.path_style);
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
        match self.outside.master(MasterCall::StoreAccess(self.volume)).await? {
            MasterReply::StoreAccess(_, secrets) => Ok(StoreKeys::new(secrets, self.clock.wall_ns())),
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

    /// Store of a volume; asks the master when it is not known (after a restart, or after the store refused us).
    pub(crate) async fn store(&self, volume: VolumeId) -> FsResult<Arc<dyn ObjectStore>> {
        if let Some(store) = self.stores.get(volume) {
            return Ok(store);
        }
        match self.master(MasterCall::StoreAccess(volume)).await {
            Ok(MasterReply::StoreAccess(record, secrets)) => {
                let store = self.open_store(volume, &record, &secrets).map_err(|error| {
                    tracing::warn!(%volume, %error, "object store cannot be opened");
                    FsError::Io
                })?;
                self.stores.put(volume, store.clone());
                Ok(store)
            }
            Ok(_) => Err(FsError::Io),
            Err(e) => Err(e.error),
        }
    }

    /// Unavailable unless the store that this node sees has the cluster's marker. A directory or an address of this
    /// machine may be another one than that of the mounts, and what is written there would be lost to them.
    pub(crate) async fn shares_store(&self, volume: VolumeId) -> FsResult<()> {
        let Ok(MasterReply::StoreAccess(record, secrets)) = self.master(MasterCall::StoreAccess(volume)).await else {
            return Err(FsError::Unavailable);
        };
        if record.kind == StoreKind::Memory {
            return Ok(());
        }
        self.stores.follow(volume, &record);
        let whole = record.whole(record.part().unwrap_or(volume));
        let owner = async { read_marker(&*open_prefix(&whole, &secrets)?).await };
        match owner.await {
            Ok(Some(owner)) if owner == self.identity.cluster => Ok(()),
            Ok(owner) => {
                tracing::warn!(%volume, ?owner, "nothing is packed: seen from here, the store is not this cluster's");
                Err(FsError::Unavailable)
            }
            Err(error) => {
                tracing::warn!(%volume, %error, "nothing is packed while the object store cannot be read");
                Err(FsError::Unavailable)
            }
        }
    }

    /// Whether this node's replicas of a volume may delete objects. A partition may have been recovered while most of
    /// its replicas live behind cut wires: what is dead to these may be in use. So they need the masters' word, and a
    /// new one twice in each grace. Then only objects go that had died before the masters were asked.
    pub(crate) async fn is_counted(&self, volume: VolumeId) -> bool {
        let now = self.clock.boot_ns();
        let lasts_ns =
            |counted| if counted { self.settings.object_grace_ms.saturating_mul(500_000) } else { UNHEARD_NS };
        {
            let mut all = self.stores.counted.lock();
            if let Some((at, counted)) = all.get(&volume).copied()
                && now.saturating_sub(at) < lasts_ns(counted)
            {
                return counted;
            }
            all.insert(volume, (now, false));
        }
        let counted = tokio::time::timeout(WORD_MAX, self.drop_outlived(volume)).await.unwrap_or(false);
        // The answer is as old as the question.
        let at = if counted { now } else { self.clock.boot_ns() };
        self.stores.counted.lock().insert(volume, (at, counted));
        counted
    }

    /// Deletes the bodies of dead objects; missing ones are fine. Returns those that are still there. The error comes
    /// with its reason in words.
    pub(crate) async fn delete_bodies(
        &self,
        replica: &Replica,
        objects: &[ObjectId],
    ) -> Result<Vec<Kept>, (FsError, String)> {
        let volume = replica.volume;
        let store = self.store(volume).await.map_err(|e| (e, format!("the store cannot be opened: {e}")))?;
        if replica.stop.is_cancelled() {
            return Err((FsError::Unavailable, "the replica is out of service".into()));
        }
        let keys: Vec<String> = objects.iter().map(ObjectId::key).collect();
        let deleted = store.delete_each(&keys).await;
        if deleted.as_ref().map_or(true, |kept| kept.len() == keys.len()) {
            // The store may have been added anew: ask again next time.
            self.stores.close(volume);
        }
        match &deleted {
            Err(error) => tracing::warn!(%volume, %error, objects = keys.len(), "dead objects cannot be deleted yet"),
            Ok(kept) => {
                if let Some((key, error)) = kept.first() {
                    tracing::warn!(%volume, %error, key, kept = kept.len(), "some dead objects cannot be deleted");
                }
            }
        }
        deleted.map_err(|e| (FsError::Unavailable, e.to_string()))
    }
}
