//! This master's key files, and the store keys that it has unwrapped with them.

use crate::{
    MasterSettings,
    keyrings::{self, KEY_CHECK},
    stores::probes::result,
};
use fusefs_data_path::{
    ObjectStore, StoreError,
    coding::{Fingerprint, Keyring, MasterKey, check_build, random_key},
};
use fusefs_types::{
    cluster::{ProbeCheck, SecretKey, StoreCoding, StoreRecord},
    hooks,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf};

/// See [`exposure`].
pub(crate) const EXPOSURE_CHECK: &str = "tls";
const NO_RESTART: &str = "if that key is lost, restart no master: run `fusefs store rekey` with a new one";
const RESCUE: &str = "if that key is lost, restart only the leading master, until one leads that has it in memory";

/// Further stores need their key file for each use.
const KEPT_MAX: usize = 4096;

/// See the module.
pub(crate) struct MasterKeys {
    dir: Option<PathBuf>,
    /// With these a running master outlasts the loss of a file, and can change to a new one.
    kept: Mutex<BTreeMap<Fingerprint, SecretKey>>,
}

impl MasterKeys {
    pub fn new(dir: Option<PathBuf>) -> MasterKeys {
        MasterKeys { dir, kept: Mutex::default() }
    }

    /// The key that the settings name.
    pub fn read(&self, coding: &StoreCoding) -> Result<Option<MasterKey>, StoreError> {
        let Some(name) = &coding.key_name else { return Ok(None) };
        StoreCoding::given(None, Some(name)).map_err(StoreError::Config)?;
        let no_dir = || format!("key {name} is asked for, but this master was started without --credentials-dir");
        let dir = self.dir.as_ref().ok_or_else(|| StoreError::Config(no_dir()))?;
        let file = Some(dir.join(name).join("key")).filter(|file| file.exists());
        MasterKey::read(&file.unwrap_or_else(|| dir.join(format!("{name}.key")))).map(Some)
    }

    /// Unwraps the store key with the file as it is now.
    fn load(&self, store: &StoreRecord) -> Result<Option<(Keyring, SecretKey)>, StoreError> {
        let coding = store.coding();
        let Some(master) = self.read(&coding)? else { return Ok(None) };
        let ring = Keyring::decode(&coding.keyring)?;
        let (key, mut kept) = (ring.open(&master)?, self.kept.lock());
        if hooks::injected("key-in-log") {
            tracing::error!(key = ?key.0);
        }
        if store.id.0 != 0 && kept.len() < KEPT_MAX {
            kept.insert(ring.store, key.clone());
        }
        Ok(Some((ring, key)))
    }

    /// None: it is not encrypted.
    pub fn store_key(&self, store: &StoreRecord) -> Result<Option<SecretKey>, StoreError> {
        let ring = Keyring::decode(&store.coding().keyring).ok();
        match ring.and_then(|ring| self.kept.lock().get(&ring.store).cloned()) {
            None => Ok(self.load(store)?.map(|(_, key)| key)),
            kept => Ok(kept),
        }
    }

    /// Whether the store would still open after a restart. None: it is not encrypted.
    pub fn check(&self, store: &StoreRecord) -> Option<ProbeCheck> {
        let found = self.load(store).transpose()?;
        let is_kept =
            || Keyring::decode(&store.coding().keyring).is_ok_and(|ring| self.kept.lock().contains_key(&ring.store));
        let explain = |error: StoreError| if is_kept() { format!("{error} ({NO_RESTART})") } else { error.to_string() };
        Some(result(KEY_CHECK, found.map(|(ring, _)| format!("fingerprint {}", ring.master)).map_err(explain)))
    }

    /// The record with the present result of [`MasterKeys::check`].
    pub fn checked(&self, mut store: StoreRecord) -> StoreRecord {
        store.probe.retain(|check| check.name != KEY_CHECK);
        store.probe.extend(self.check(&store));
        store
    }

    /// The settings of a request with a new keyring: for this store key, or for a new one.
    pub fn wrap(&self, asked: &StoreCoding, key: Option<SecretKey>, sequence: u32) -> Result<StoreCoding, StoreError> {
        if asked.is_compressed {
            check_build()?;
        }
        let ring = match self.read(asked)? {
            Some(master) => Keyring::wrap(&key.map_or_else(random_key, Ok)?, &master, asked.is_compressed, sequence)?,
            None if asked.is_compressed => Keyring::keyless(),
            None => return Ok(StoreCoding::default()),
        };
        Ok(StoreCoding { keyring: ring.encode(), ..asked.clone() })
    }

    /// The settings of an encrypted store after a key change. If the old key is lost, a keyring that an unfinished
    /// change has left will do.
    pub async fn rewrap(
        &self,
        place: &dyn ObjectStore,
        store: &StoreRecord,
        name: &str,
    ) -> Result<StoreCoding, StoreError> {
        let asked = StoreCoding { key_name: Some(name.to_owned()), ..store.coding() };
        let (master, logged) = (self.read(&asked)?, Keyring::decode(&asked.keyring)?);
        let stored = keyrings::list(place).await?.into_iter().flat_map(|(_, ring)| ring);
        let rings: Vec<_> = stored.filter(|ring| ring.is_like(&logged)).chain([logged.clone()]).collect();
        let key = match rings.iter().find_map(|ring| ring.open(master.as_ref()?).ok()) {
            None => self.store_key(store).map_err(|error| StoreError::Config(format!("{error}; {RESCUE}")))?,
            found => found,
        };
        self.wrap(&asked, key, keyrings::next_sequence(&rings))
    }

    /// The settings of a store that is added at this place. It takes up the key of an earlier store there.
    pub async fn plan(&self, place: &dyn ObjectStore, asked: &StoreCoding) -> Result<StoreCoding, StoreError> {
        let rings = keyrings::sound(place).await?;
        let refused = |what: &str| Err(StoreError::Config(format!("{what}; choose another prefix")));
        if rings.is_empty() {
            if keyrings::in_use(place).await?.iter().any(|key| key.is_some() || !asked.is_plain()) {
                return refused("it has restore points without a keyring");
            }
            return self.wrap(asked, None, 1);
        }
        match keyrings::unlock(&rings, self.read(asked)?.as_ref(), "--encrypt")? {
            Some((ring, key)) if ring.is_compressed == asked.is_compressed => {
                self.wrap(asked, key, keyrings::next_sequence(&rings))
            }
            _ => refused("it has the keyring of a store that differs in --compress"),
        }
    }
}

/// The failed check of a master that would send an encrypted store's keys in plain text.
pub(crate) fn exposure(settings: &MasterSettings, is_in_transition: bool, store: &StoreRecord) -> Option<ProbeCheck> {
    let is_local = settings.listen.parse::<SocketAddr>().is_ok_and(|addr| addr.ip().is_loopback());
    let why = "the keys of an encrypted store could cross the network in plain text; require TLS: drop --insecure, and \
               run `fusefs tls require`";
    let takes_plain_text = is_in_transition || (settings.insecure && !is_local);
    (takes_plain_text && store.coding().is_encrypted()).then(|| result(EXPOSURE_CHECK, Err(why.into())))
}
