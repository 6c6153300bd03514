//! Encrypted and compressed stores: their admission, their keyrings and key changes (`docs/design/coding.md`).

use super::stores::named;
use crate::{
    core::{Halt, HaltResult, Leading, key_survey::KeySurvey, refuse},
    keyrings,
    stores::{keys::master::EXPOSURE_CHECK, marker},
};
use fusefs_cluster_state::{ClusterCommand, store_place, valid};
use fusefs_data_path::{
    ObjectStore, StoreError,
    coding::Keyring,
    object::{
        list_all,
        probe::{read_marker, with_own_region},
    },
};
use fusefs_types::{
    Cause, FamilyId, FsError, StoreId,
    backup::ChainId,
    cluster::MasterRefusal,
    cluster::{CheckDepth, MasterReply, StoreRecord},
    hooks,
};
use std::{collections::BTreeSet, fmt::Display, path::Path, time::Duration};

/// How long a store that does not respond may hold up its removal.
const LEAVE_MAX: Duration = Duration::from_secs(10);

/// A refusal that waiting does not cure.
fn unusable(store: &StoreRecord, why: impl Display) -> Halt {
    unusable_for(store, None, why)
}

fn unusable_for(store: &StoreRecord, cause: Option<Cause>, why: impl Display) -> Halt {
    let text = format!("store {} ({}): {why}", store.name, store_place(store));
    MasterRefusal { cause, ..refuse(FsError::Invalid, text) }.into()
}

fn passed(store: &StoreRecord, survey: &KeySurvey) -> HaltResult<()> {
    survey.failure().map_or(Ok(()), |why| Err(unusable(store, why)))
}

/// Ends the process once, if a test has made a file for this step.
fn reach(step: &str) {
    if hooks::variable("FUSEFS_PLANT_REKEY").is_some_and(|dir| std::fs::remove_file(Path::new(&dir).join(step)).is_ok())
    {
        std::process::exit(1);
    }
}

impl Leading<'_> {
    /// Checks that this cluster can use a coded store, before anything is written to it.
    pub(super) async fn admit_coding(&self, store: &StoreRecord) -> HaltResult<()> {
        if store.coding().is_plain() {
            return Ok(());
        }
        passed(store, &self.survey_key(store).await)
    }

    /// Fails unless this master's key file opens the store.
    pub(super) fn check_key_file(&self, store: &StoreRecord) -> HaltResult<()> {
        let failed = self.stores.master_keys.check(store).filter(|check| !check.ok);
        failed.map_or(Ok(()), |check| Err(unusable(store, check.detail)))
    }

    async fn survey_key(&self, store: &StoreRecord) -> KeySurvey {
        KeySurvey::take(self, store, CheckDepth::Load, CheckDepth::Load).await
    }

    /// A new store with a provisional keyring, by which all masters compare their key files.
    pub(super) async fn begin_coding(&self, store: &StoreRecord) -> HaltResult<StoreRecord> {
        let coding = self.stores.master_keys.wrap(&store.coding(), None, 0).map_err(|e| unusable(store, e))?;
        let store = store.with_coding(&coding);
        self.admit_coding(&store).await.map(|()| store)
    }

    /// The same after its probe, with the keyring that its bucket has from now on.
    pub(super) async fn finish_coding(&self, store: &StoreRecord) -> HaltResult<StoreRecord> {
        if store.coding().is_plain() {
            return Ok(store.clone());
        }
        let store = store.with_coding(&self.stores.plan_coding(store).await.map_err(|e| unusable(store, e))?);
        self.store_keyring(&store).await.map(|()| store)
    }

    /// A store that a caller names, with its keyring: from this cluster's record, or else from the bucket.
    pub(super) async fn with_keyring(&self, asked: &StoreRecord) -> HaltResult<StoreRecord> {
        valid::store(asked)?;
        if let Some(coding) = self.view(|s| s.store(asked.id).map(StoreRecord::coding)) {
            return Ok(asked.with_coding(&coding));
        }
        let keys = self.stores.bucket_credentials(asked).await.map_err(|r| refuse(FsError::Invalid, r.message))?;
        let (store, coding) = (with_own_region(asked.clone(), &keys).await, asked.coding());
        let master = self.stores.master_keys.read(&coding).map_err(|e| unusable(asked, e))?;
        let rings = keyrings::sound(&*self.stores.open_raw(&store).await.map_err(|e| unusable(asked, e))?).await;
        let rings = rings.map_err(|e| refuse(FsError::Io, format!("{}: {e}", store_place(asked))))?;
        let found = keyrings::unlock(&rings, master.as_ref(), "--encrypt").map_err(|e| unusable(asked, e))?;
        let name = coding.key_name.unwrap_or_default();
        Ok(store.with_coding(&found.map(|(ring, _)| ring.coding(&name)).unwrap_or_default()))
    }

    /// Refuses restore points that were copied into a store of this cluster with another store key.
    pub(super) fn check_same_key(&self, found: &StoreRecord) -> HaltResult<()> {
        let identity =
            |store: &StoreRecord| Keyring::decode(&store.coding().keyring).map(|r| (r.is_compressed, r.store));
        match self.view(|s| s.store_at(found).or(s.store_by_name(&found.name)).cloned()) {
            Some(known) if identity(&known) != identity(found) => Err(unusable(
                &known,
                "it has another keyring than these restore points; run `fusefs store remove` first",
            )),
            _ => Ok(()),
        }
    }

    async fn store_keyring(&self, store: &StoreRecord) -> HaltResult<()> {
        let cluster = self.named().await?;
        let objects = self.stores.open_raw(store).await.map_err(|e| unusable(store, e))?;
        let stored = async {
            marker::confirm(&*objects, store, cluster).await?;
            let ring = Keyring::decode(&store.coding().keyring).map_err(|e| e.of(store.id))?;
            keyrings::store(&*objects, &ring).await.map_err(|e| e.of(store.id))
        };
        stored.await.map_err(|e| unusable_for(store, e.cause, format!("cannot write its keyring: {e}")))
    }

    /// Whether a restore point of the store has a chain of images of which no object is there.
    async fn lacks_images(&self, store: StoreId, objects: &dyn ObjectStore) -> Result<bool, StoreError> {
        let needed = || -> BTreeSet<(FamilyId, ChainId)> {
            self.view(|s| {
                let families = s.families().filter(|family| family.store == store);
                let mut all = BTreeSet::new();
                for family in families {
                    // The ledger of a volume without objects has no page.
                    let chains = &family.chains() - &BTreeSet::from_iter(family.ledger_chains());
                    all.extend(chains.into_iter().map(|chain| (family.id, chain)));
                }
                all
            })
        };
        let mut missing = needed();
        for family in BTreeSet::from_iter(missing.iter().map(|(family, _)| *family)) {
            for (key, _) in list_all(objects, &ChainId::all_of(family)).await? {
                if let Some(chain) = ChainId::of_key(family, &key) {
                    missing.remove(&(family, chain));
                }
            }
        }
        Ok(!missing.is_disjoint(&needed())) // points may have expired meanwhile
    }

    /// Replaces a lost keyring before the store's record goes, which is then its last copy.
    pub(super) async fn leave_keyring(&self, store: &StoreRecord) -> HaltResult<()> {
        if store.coding().is_plain() {
            return Ok(());
        }
        let replace = async {
            let objects = self.stores.open_raw(store).await.map_err(|e| unusable(store, e))?;
            // A probe writes marker, keyring and catalogs again, also to a wrong disk. It cannot write the images.
            if self.lacks_images(store.id, &*objects).await.map_err(|e| unusable(store, e))? {
                return Err(unusable(store, "it lacks some of its restore points, as if it is on another disk"));
            }
            match keyrings::is_missed(&*objects, &store.coding().keyring).await {
                Ok(true) => self.store_keyring(store).await,
                Ok(false) => match keyrings::list(&*objects).await {
                    Ok(copies) if copies.is_empty() && matches!(read_marker(&*objects).await, Ok(None)) => {
                        Err(unusable(store, "it has neither its marker nor a keyring, as if it is on another disk"))
                    }
                    _ => Ok(()),
                },
                Err(error) => Err(unusable(store, format!("cannot look for its keyring: {error}"))),
            }
        };
        let silent = |_| Err(unusable(store, "cannot look for its keyring: it does not respond"));
        tokio::time::timeout(LEAVE_MAX, replace).await.unwrap_or_else(silent)
    }

    /// Leaves the logged keyring in the bucket, and no older one.
    pub(crate) async fn tend_keyring(&self, id: StoreId) -> HaltResult<()> {
        let Some(store) = self.view(|s| s.store(id).cloned()).filter(|store| !store.coding().is_plain()) else {
            return Ok(());
        };
        let objects = self.stores.open_raw(&store).await.map_err(|e| unusable(&store, e))?;
        // Listed ahead of the lock, so that a key change under way does not pass for an interrupted one.
        let copies = keyrings::list(&*objects).await.map_err(|e| unusable(&store, e))?;
        drop(self.adding.lock().await);
        self.barrier().await?;
        let Some(store) = self.view(|s| s.store(id).cloned()) else { return Ok(()) };
        self.store_keyring(&store).await?;
        let ring = Keyring::decode(&store.coding().keyring).map_err(|e| unusable(&store, e))?;
        let is_rival = |other: &&Keyring| other.is_like(&ring) && other.sequence >= ring.sequence && **other != ring;
        if let Some(rival) = copies.iter().flat_map(|(_, other)| other).find(is_rival) {
            let remedy = "repeat `fusefs store rekey`, and keep both keys until then";
            return Err(unusable_for(
                &store,
                Some(Cause::UnfinishedRekey),
                format!("a change to the key {} is unfinished; {remedy}", rival.master),
            ));
        }
        for key in keyrings::replaced(&copies, &ring) {
            // An older one may be the last whose key exists.
            self.check_key_file(&store)?;
            let deleted = objects.delete(&[key]).await;
            deleted.map_err(|e| unusable(&store, format!("the keyring of an earlier key cannot be deleted: {e}")))?;
            reach("deleting");
        }
        Ok(())
    }

    pub(super) async fn rekey_store(&self, name: &str, key_name: &str) -> HaltResult<MasterReply> {
        let id = self.log_keyring(name, key_name).await?;
        reach("logged");
        self.tend_keyring(id).await?;
        self.store_reply(id)
    }

    async fn log_keyring(&self, name: &str, key_name: &str) -> HaltResult<StoreId> {
        let _one = self.adding.lock().await;
        self.barrier().await?;
        let (old, keys) = (self.view(|s| named(s, name))?, &self.stores.master_keys);
        if !old.coding().is_encrypted() {
            return Err(unusable(&old, "it is not encrypted; add a store with --encrypt, and copy the files"));
        }
        let objects = self.stores.open_raw(&old).await.map_err(|e| unusable(&old, e))?;
        let new = old.with_coding(&keys.rewrap(&*objects, &old, key_name).await.map_err(|e| unusable(&old, e))?);
        let key_of =
            |s: &StoreRecord| (s.coding().key_name, Keyring::decode(&s.coding().keyring).map(|ring| ring.master));
        // Dropping --insecure takes a restart, which a lost key would not survive.
        let survey = self.survey_key(&new).await.without(EXPOSURE_CHECK);
        passed(&new, &survey)?;
        // A repetition after a failover must not refuse the change that has taken effect.
        if let Some(addr) = survey.unheard().first().filter(|_| key_of(&new) != key_of(&old)) {
            return Err(unusable(&old, format!("master {addr} does not respond, and may lack the key {key_name}")));
        }
        if !hooks::injected("keyring-after-log") {
            self.store_keyring(&new).await?;
        }
        reach("stored");
        self.commit(ClusterCommand::Rekey(new.clone())).await?;
        self.commit(ClusterCommand::SetProbe((new.id, keys.checked(new).probe))).await.map(|_| old.id)
    }
}
