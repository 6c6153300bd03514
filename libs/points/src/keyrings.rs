//! The keyrings in a bucket (`docs/design/coding.md`). `store` is opened at its prefix.

use fusefs_cluster_state::family::catalog::CatalogName;
use fusefs_data_path::{
    ObjectStore, PutMode, StoreError,
    coding::{ENVELOPE_HEAD_BYTES, Fingerprint, KEYRINGS, Keyring, MasterKey, store_of_envelope},
};
use fusefs_types::cluster::SecretKey;
use std::collections::BTreeSet;

/// Name of the check that a master's key file opens a store.
pub const KEY_CHECK: &str = "master-key";
/// Copies that are read. There are two, and two more for each key change that was interrupted.
const COPIES_MAX: usize = 256;
/// Catalogs that tell which store key is in use.
const SAMPLES: usize = 8;

/// Each copy by its object's key. None: it is damaged, or unreadable while another one is sound.
pub async fn list(store: &dyn ObjectStore) -> Result<Vec<(String, Option<Keyring>)>, StoreError> {
    let (mut all, mut refusal) = (Vec::new(), None);
    for (key, size) in store.list(KEYRINGS, None, COPIES_MAX).await? {
        let ring = store.get(&key, None).await.and_then(|bytes| Keyring::decode(&bytes));
        match &ring {
            Err(error) if error.is_transient() => return Err(error.clone()),
            Err(error) if size > 0 && !matches!(error, StoreError::Damaged | StoreError::NotFound) => {
                refusal = Some(error.clone());
            }
            _ => {}
        }
        all.push((key, ring.ok()));
    }
    refusal.filter(|_| all.iter().all(|(_, ring)| ring.is_none())).map_or(Ok(all), Err)
}

/// The store keys of some catalogs. None stands for a plain or damaged catalog.
pub async fn in_use(store: &dyn ObjectStore) -> Result<Vec<Option<Fingerprint>>, StoreError> {
    let mut all = Vec::new();
    for (key, _) in store.list(&CatalogName::prefix(None), None, SAMPLES).await? {
        match store.get(&key, Some(0..ENVELOPE_HEAD_BYTES as u64)).await {
            Err(StoreError::NotFound) => {}
            Err(error) if error.is_transient() => return Err(error),
            head => all.push(head.ok().and_then(|head| store_of_envelope(&head))),
        }
    }
    Ok(all)
}

/// Whether catalogs need the logged keyring, and the store has neither it nor a later one.
pub async fn is_missed(store: &dyn ObjectStore, logged: &[u8]) -> Result<bool, StoreError> {
    let (ring, copies) = (Keyring::decode(logged)?, list(store).await?);
    let mut others = copies.iter().flat_map(|(_, other)| other);
    let is_there = others.any(|other| other.is_like(&ring) && other.sequence >= ring.sequence);
    Ok(!is_there && in_use(store).await?.contains(&Some(ring.store)))
}

/// The sequence of a keyring that replaces all of these.
pub fn next_sequence<'a>(rings: impl IntoIterator<Item = &'a Keyring>) -> u32 {
    rings.into_iter().map(|ring| ring.sequence).max().unwrap_or(0).saturating_add(1)
}

/// The sound keyrings of the store, newest first; none if it is plain. `store` must not decode objects.
pub async fn sound(store: &dyn ObjectStore) -> Result<Vec<Keyring>, StoreError> {
    let mut copies = list(store).await?;
    if copies.iter().any(|(_, ring)| ring.is_none()) {
        copies = list(store).await?; // a key change may have replaced them
    }
    let mut rings: Vec<Keyring> = copies.iter().filter_map(|(_, ring)| ring.clone()).collect();
    // A deposed leader may have left the keyring of a store that it could not add.
    if !rings.windows(2).all(|pair| pair[0].is_like(&pair[1])) {
        let used = in_use(store).await?;
        rings.retain(|ring| used.is_empty() || used.contains(&Some(ring.store)));
    }
    rings.sort_by_key(|ring| std::cmp::Reverse(ring.sequence));
    if rings.is_empty() && !copies.is_empty() {
        return Err(lost());
    }
    Ok(rings)
}

/// The error of a coded store without a sound keyring.
pub fn lost() -> StoreError {
    StoreError::Config(format!(
        "the store is encrypted or compressed, and has no sound keyring in {KEYRINGS}; `fusefs store probe` on its \
         cluster writes it again, or take it from a copy of the bucket"
    ))
}

/// A keyring with its store key.
pub type OpenKeyring = (Keyring, Option<SecretKey>);

/// The keyring that a master key opens. None: the store is plain. `option` is what names the key.
pub fn unlock(rings: &[Keyring], master: Option<&MasterKey>, option: &str) -> Result<Option<OpenKeyring>, StoreError> {
    let fitting = rings.iter().find(|ring| master.is_some_and(|master| ring.master == master.fingerprint));
    match (fitting.or(rings.first()), master) {
        (Some(ring), Some(master)) => Ok(Some((ring.clone(), Some(ring.open(master)?)))),
        (Some(ring), None) if ring.is_encrypted() => {
            let wanted =
                Vec::from_iter(BTreeSet::from_iter(rings.iter().map(|ring| ring.master.to_string()))).join(" or ");
            Err(StoreError::Config(format!(
                "the store is encrypted; give {option} for the key with fingerprint {wanted}"
            )))
        }
        (ring, None) => Ok(ring.map(|ring| (ring.clone(), None))),
        (None, Some(_)) => Err(StoreError::Config(format!(
            "{option} is given, but the store is not encrypted, or has lost {KEYRINGS}"
        ))),
    }
}

/// Writes the copies that are missing or damaged, and reads them back.
pub async fn store(store: &dyn ObjectStore, ring: &Keyring) -> Result<(), StoreError> {
    let bytes = ring.encode();
    for key in ring.object_keys() {
        if store.get(&key, None).await.is_ok_and(|found| found == bytes) {
            continue;
        }
        store.put(&key, bytes.clone().into(), PutMode::Any).await?;
        if store.get(&key, None).await? != bytes {
            return Err(StoreError::Broken(format!("{key} does not read back as it was written")));
        }
    }
    Ok(())
}

/// The keys of those `copies` that `ring` replaces: older ones of its store, each with its twin.
pub fn replaced(copies: &[(String, Option<Keyring>)], ring: &Keyring) -> Vec<String> {
    let all = copies.iter().flat_map(|(_, other)| other);
    let older = all.filter(|other| other.is_like(ring) && other.sequence < ring.sequence);
    let keys = BTreeSet::from_iter(older.flat_map(Keyring::object_keys));
    copies.iter().map(|(key, _)| key.clone()).filter(|key| keys.contains(key)).collect()
}
