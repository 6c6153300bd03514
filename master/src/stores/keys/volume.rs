//! Keys for mounts that open only the objects of their volume: of each volume those that write, and those that read.
//! Masters and metanodes use the masters' own identity, so it needs access to the bucket as well.

use crate::stores::keys::role::RoleKeys;
use fusefs_cluster_state::store_place;
use fusefs_data_path::{StoreError, object};
use fusefs_types::{
    Clock, StoreId,
    cluster::{StoreCredentials, StoreRecord, StoreSts},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::timeout};

/// Concurrent requests to the STS of a store. After a restart of all mounts each volume sends one, and an STS refuses
/// callers that send too many.
const AT_ONCE: usize = 16;
/// Longest wait for a turn: requests must not pile up behind an STS that does not respond. Mounts retry.
const TURN_MAX: Duration = Duration::from_secs(10);

/// Store, prefix, reading only, STS, and the access key that makes the request: when operators replace a user, the keys
/// that the user had obtained end, too.
type KeysFor = (StoreId, String, bool, StoreSts, String);

/// See the module. There are at most as many entries as volumes with mounts, for each right.
pub(crate) struct VolumeKeys {
    clock: Arc<dyn Clock>,
    all: Mutex<BTreeMap<KeysFor, Arc<RoleKeys>>>,
    /// Of each store its own: one whose STS is away holds up no mount of another.
    turns: Mutex<BTreeMap<StoreId, Arc<Semaphore>>>,
}

impl VolumeKeys {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> VolumeKeys {
        VolumeKeys { clock, all: Mutex::default(), turns: Mutex::default() }
    }

    /// How long the keys that end first are still good, of those for which the STS gives no newer ones now.
    pub(crate) fn ending(&self) -> Option<Duration> {
        self.all.lock().values().filter_map(|keys| keys.ending()).min()
    }

    /// Keys for `part` of a store. `own` are the store's own, with which the STS is asked.
    pub(crate) async fn get(
        &self,
        part: &StoreRecord,
        own: StoreCredentials,
        sts: StoreSts,
        reads: bool,
    ) -> Result<StoreCredentials, StoreError> {
        // Restored volumes keep the number that their store had, so two buckets may share one.
        let place = format!("{}/{}/{}", part.endpoint, part.bucket, part.prefix);
        let keys = self.keys_for((part.id, place, reads, sts.clone(), own.access_key.clone()));
        let turns = self.turns.lock().entry(part.id).or_insert_with(|| Arc::new(Semaphore::new(AT_ONCE))).clone();
        let part = part.clone();
        let asked = keys.get(async move {
            let late = |_| StoreError::Busy("many volumes wait for the answer of its STS".into());
            let _turn = timeout(TURN_MAX, turns.acquire()).await.map_err(late)?;
            object::part_keys(&part, &own, &sts, reads).await.map(Some)
        });
        asked.await?.ok_or_else(|| StoreError::Broken("the STS answers without keys".into()))
    }

    /// Read-only keys for a source.
    pub(crate) async fn of_source(
        &self,
        place: StoreRecord,
        own: StoreCredentials,
        sts: StoreSts,
    ) -> Result<StoreCredentials, StoreError> {
        let keys = self.keys_for((StoreId(0), store_place(&place), true, sts.clone(), own.access_key.clone()));
        let asked = keys.get(async move { object::source_keys(&place, &own, &sts).await.map(Some) });
        asked.await?.ok_or_else(|| StoreError::Broken("the STS answers without keys".into()))
    }

    fn keys_for(&self, whom: KeysFor) -> Arc<RoleKeys> {
        let mut all = self.all.lock();
        if !all.contains_key(&whom) {
            all.retain(|_, keys| Arc::strong_count(keys) > 1 || keys.has_keys());
        }
        all.entry(whom).or_insert_with(|| Arc::new(RoleKeys::new(self.clock.clone()))).clone()
    }
}
