//! Gives the destination of a copy the keyring of its source.

use super::super::source::BackupBucket;
use anyhow::{Context, Result, bail, ensure};
use fusefs_data_path::{
    ObjectStore,
    coding::{ENVELOPE_HEAD_BYTES, Keyring, store_of_envelope},
};
use fusefs_points::keyrings;
use fusefs_types::cluster::META_DIR;

const OTHER_STORE: &str = "the destination has objects with other encryption or compression; give each store its own \
                           prefix, and choose its volumes with --volume";

/// Whether images there, which a copy writes first, are coded with this keyring, or are plain without one.
async fn has_only(to: &dyn ObjectStore, ring: Option<&Keyring>) -> Result<bool> {
    let Some((key, _)) = to.list(&format!("{META_DIR}/images/"), None, 1).await?.pop() else { return Ok(true) };
    Ok(store_of_envelope(&to.get(&key, Some(0..ENVELOPE_HEAD_BYTES as u64)).await?) == ring.map(|ring| ring.store))
}

async fn store(to: &BackupBucket, ring: &Keyring) -> Result<()> {
    keyrings::store(&*to.whole, ring)
        .await
        .context("cannot write the keyring (a strict bucket needs --sse or --sse-key)")
}

/// Makes sure that some keyring there opens what is about to be copied. `to` decodes nothing.
pub(super) async fn prepare(from: &BackupBucket, to: &BackupBucket) -> Result<()> {
    let (coding, copies) = (from.record.coding(), keyrings::list(&*to.whole).await?);
    if coding.is_plain() {
        // An image that cannot be read must not stop the copy that repairs it.
        ensure!(copies.is_empty() && has_only(&*to.whole, None).await.unwrap_or(true), OTHER_STORE);
        return Ok(());
    }
    let ring = Keyring::decode(&coding.keyring)?;
    let sound: Vec<_> = copies.iter().flat_map(|(_, other)| other).collect();
    if sound.iter().any(|r| r.is_like(&ring)) {
        return Ok(());
    }
    ensure!(sound.is_empty() && has_only(&*to.whole, Some(&ring)).await?, OTHER_STORE);
    store(to, &ring).await?;
    if keyrings::list(&*to.whole).await?.iter().flat_map(|(_, r)| r).any(|r| !r.is_like(&ring)) {
        to.whole.delete(&ring.object_keys()).await?; // another store's first copy has come between
        bail!(OTHER_STORE);
    }
    Ok(())
}

/// Stores the present keyring, and returns the copies that it replaces. Called once the source is known to continue
/// the destination.
pub(super) async fn send(from: &BackupBucket, to: &BackupBucket) -> Result<Vec<String>> {
    let coding = from.record.coding();
    if coding.is_plain() {
        return Ok(Vec::new());
    }
    let (ring, copies) = (Keyring::decode(&coding.keyring)?, keyrings::list(&*to.whole).await?);
    let is_later = |r: &&Keyring| r.is_like(&ring) && r.sequence >= ring.sequence && r.master != ring.master;
    if let Some(later) = copies.iter().flat_map(|(_, other)| other).find(is_later) {
        let (key, times) = (later.master, u64::from(later.sequence - ring.sequence) + 1);
        bail!("the destination has the later key {key}; to replace it, run `fusefs store rekey` {times} time(s)");
    }
    store(to, &ring).await.map(|()| keyrings::replaced(&copies, &ring))
}

/// Deletes those.
pub(super) async fn retire(to: &BackupBucket, replaced: &[String]) -> Result<()> {
    if replaced.is_empty() {
        return Ok(());
    }
    super::ensure_unowned(to).await?;
    to.whole.delete(replaced).await.context("the keyring of an earlier key stays at the destination")
}
