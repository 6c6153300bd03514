//! Object stores.

use crate::{ClusterState, command::*, markers::MarkerChanges, valid};
use fusefs_types::{
    FsError, StoreId,
    cluster::{ProbeCheck, StoreRecord, StoreSse, StoreSts, VolumeState},
};

/// Whether two records describe the same store; number and probe do not count.
fn same(a: &StoreRecord, b: &StoreRecord) -> bool {
    let plain = |s: &StoreRecord| StoreRecord { id: StoreId(0), probe: Vec::new(), ..s.clone() };
    plain(a) == plain(b)
}

impl ClusterState {
    pub(super) fn reserve_store(&mut self) -> Applied {
        let Some(next) = self.next_store.checked_add(1) else {
            return reject(FsError::NoSpace, "all store numbers are used up");
        };
        let id = StoreId(self.next_store);
        self.next_store = next;
        Ok(ClusterOutcome::Store(id))
    }

    /// The store of that name if it has the same parameters; a rejection if it has others; None if the name is free.
    pub fn existing_store(&self, store: &StoreRecord) -> Result<Option<StoreId>, Reject> {
        match self.store_by_name(&store.name) {
            None => Ok(None),
            Some(old) if same(old, store) && !old.coding().has_options_of(&store.coding()) => {
                let remedy = "`fusefs store rekey` changes its key; other settings need a new store";
                reject(FsError::Exists, format!("store {} exists with {}; {remedy}", old.name, old.coding()))
            }
            Some(old) if same(old, store) => Ok(Some(old.id)),
            Some(old) => reject(
                FsError::Exists,
                format!(
                    "a store named {} exists with other parameters ({}); choose another name",
                    old.name,
                    crate::view::store_place(old)
                ),
            ),
        }
    }

    pub(super) fn add_store(&mut self, store: &StoreRecord) -> Applied {
        valid::store(store)?;
        if let Some(id) = self.existing_store(store)? {
            return Ok(ClusterOutcome::Store(id));
        }
        if store.id.0 == 0 || store.id.0 >= self.next_store || self.stores.contains_key(&store.id) {
            return reject(FsError::Invalid, "the store's number was not reserved");
        }
        self.stores.insert(store.id, store.clone());
        Ok(ClusterOutcome::Store(store.id))
    }

    /// Refuses as long as the masters need the store to delete objects in it.
    pub(super) fn remove_store(&mut self, c: &RemoveStore) -> Applied {
        let Some(name) = self.stores.get(&c.store).map(|s| s.name.clone()) else { return Ok(ClusterOutcome::Ok) };
        if let Some(v) = self.volumes.values().find(|v| v.store == c.store) {
            let what = if v.state == VolumeState::Deleting { "is still being deleted from" } else { "uses" };
            return reject(FsError::InUse, format!("volume {} {what} the store {name}", v.spec.name));
        }
        self.check_no_families(c, &name)?;
        let sweeps = self.sweeps.values().filter(|s| s.store == c.store).count();
        if sweeps > 0 && !c.force {
            return reject(
                FsError::InUse,
                format!(
                    "{sweeps} ended mount(s) may have left objects in the store {name}, which are looked for until a \
                     day after their end; try again then, or --force leaves them in the bucket"
                ),
            );
        }
        self.sweeps.retain(|_, s| s.store != c.store);
        self.backups.families.retain(|_, family| family.store != c.store);
        self.prune_backups();
        self.stores.remove(&c.store);
        self.sts.remove(&c.store);
        self.markers.retain(|(store, _)| *store != c.store);
        if self.default_store == c.store {
            self.default_store = StoreId(0);
        }
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn set_default_store(&mut self, store: StoreId) -> Applied {
        if !self.stores.contains_key(&store) {
            return reject(FsError::NotFound, format!("no store number {store}"));
        }
        self.default_store = store;
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn set_probe(&mut self, store: StoreId, probe: &[ProbeCheck]) -> Applied {
        match self.stores.get_mut(&store) {
            Some(s) => {
                s.probe = s.settings_in(probe); // the settings may have changed while the probe ran
                Ok(ClusterOutcome::Ok)
            }
            None => reject(FsError::NotFound, format!("no store number {store}")),
        }
    }

    pub(super) fn set_sse(&mut self, store: StoreId, sse: &str) -> Applied {
        let sse = StoreSse::parse(sse).or_else(|why| reject(FsError::Invalid, why))?;
        let Some(record) = self.stores.get_mut(&store) else {
            return reject(FsError::NotFound, format!("no store number {store}"));
        };
        record.probe = sse.in_probe(&record.probe);
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn set_signing(&mut self, store: StoreId, access: fusefs_types::cluster::MountAccess) -> Applied {
        let Some(record) = self.stores.get_mut(&store) else {
            return reject(FsError::NotFound, format!("no store number {store}"));
        };
        record.probe = fusefs_types::cluster::with_signing(record.probe.clone(), Some(access));
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn rekey(&mut self, new: &StoreRecord) -> Applied {
        let (Some(store), coding) = (self.stores.get_mut(&new.id), new.coding()) else {
            return reject(FsError::NotFound, format!("no store number {}", new.id));
        };
        let old = store.coding();
        if !old.is_encrypted() || !coding.is_encrypted() || old.is_compressed != coding.is_compressed {
            return reject(FsError::Invalid, "a store's encryption and compression cannot change");
        }
        *store = store.with_coding(&coding);
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn set_store_address(&mut self, new: &StoreRecord) -> Applied {
        valid::store(new)?;
        let Some(store) = self.stores.get_mut(&new.id) else {
            return reject(FsError::NotFound, format!("no store number {}", new.id));
        };
        let probe = new.with_coding(&store.coding()).probe;
        (store.endpoint, store.path_style, store.probe) = (new.endpoint.clone(), new.path_style, probe);
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn set_sts(&mut self, store: StoreId, sts: Option<&StoreSts>) -> Applied {
        if store.0 == 0 || store.0 >= self.next_store {
            return reject(FsError::NotFound, format!("no store number {store}"));
        }
        match sts {
            Some(sts) => {
                valid::sts(sts)?;
                self.sts.insert(store, sts.clone());
            }
            None => {
                self.sts.remove(&store);
            }
        }
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn change_markers(&mut self, c: &MarkerChanges) -> Applied {
        if self.store(c.store).is_none() {
            return reject(FsError::NotFound, format!("no store number {}", c.store));
        }
        self.markers.extend(c.written.iter().map(|place| (c.store, *place)));
        for place in &c.deleted {
            self.markers.remove(&(c.store, *place));
        }
        Ok(ClusterOutcome::Ok)
    }
}
