//! Gives the destination of a copy the keyring of its source.

use super::super::source::BackupBucket;
use anyhow::{Context, Result, bail, ensure};
use fusefs_data_path::{
    ObjectStore,
    coding::{ENVELOPE_HEAD_BYTES, Keyring, store_of_envelope},
};
use fusefs_master::keyrings;
use fusefs_types::cluster::META_DIR;

const OTHER_STORE: &str = "the destination has objects with other encryption or compression; give each store its own \
                           prefix, and choose its volumes with --volume";

/// Whether images there, which a copy writes first, are coded with this keyring.
async fn has_only(to: &dyn ObjectStore, ring: &Keyring) -> Result<bool> {
    let Some((key, _)) = to.list(&format!("{META_DIR}/images/"), None, 1).await?.pop() else { return Ok(true) };
    Ok(store_of_envelope(&to.get(&key, Some(0..ENVELOPE_HEAD_BYTES as u64)).await?) == Some(ring.store))
}

/// Stores the keyring ahead of all that needs it, and returns the copies that it replaces. `to` decodes nothing.
pub(super) async fn send(from: &BackupBucket, to: &BackupBucket) -> Result<Vec<String>> {
    let (coding, copies) = (from.record.coding(), keyrings::list(&*to.whole).await?);
    if coding.is_plain() {
        ensure!(copies.is_empty(), OTHER_STORE);
        return Ok(Vec::new());
    }
    let ring = Keyring::decode(&coding.keyring)?;
    let sound: Vec<_> = copies.iter().flat_map(|(_, other)| other).collect();
    let fits =
        if sound.is_empty() { has_only(&*to.whole, &ring).await? } else { sound.iter().any(|r| r.is_like(&ring)) };
    ensure!(fits, OTHER_STORE);
    if let Some(newer) =
        sound.iter().find(|r| r.is_like(&ring) && r.sequence > ring.sequence && r.master != ring.master)
    {
        bail!("the destination has the later key {}; copy from the store that has changed its key", newer.master);
    }
    let stored = keyrings::store(&*to.whole, &ring).await;
    stored.context("cannot write the keyring (a strict bucket needs --sse or --sse-key)")?;
    if sound.is_empty() && keyrings::list(&*to.whole).await?.iter().flat_map(|(_, r)| r).any(|r| !r.is_like(&ring)) {
        to.whole.delete(&ring.object_keys()).await?; // another store's first copy has come between
        bail!(OTHER_STORE);
    }
    Ok(keyrings::replaced(&copies, &ring))
}

/// Called once the source is known to continue the destination.
pub(super) async fn retire(to: &BackupBucket, replaced: &[String]) -> Result<()> {
    if replaced.is_empty() {
        return Ok(());
    }
    super::ensure_unowned(to).await?;
    to.whole.delete(replaced).await.context("the keyring of an earlier key stays at the destination")
}
