//! Compares the images and catalogs in a store with the masters' state, by a listing. The backup job replaces what is
//! missing or truncated.

use super::{
    catalog::{failed, taken_over},
    context::JobContext,
};
use crate::stores::WholeStore;
use async_trait::async_trait;
use fusefs_cluster_state::family::{Branch, Family};
use fusefs_data_path::{coding::SIZE_MODULUS, object::list_all};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{
    Failure, FamilyId, StoreId,
    backup::{ChainId, PartitionImage},
    cluster::{META_DIR, StoreRecord},
};
use futures::future::join_all;
use std::collections::BTreeMap;

/// Between two checks of a store: 50 minutes. A new leader checks at once.
const EVERY_NS: u64 = 3_000_000_000_000;
/// The same while catalogs change: new backups would build on a lost image.
const BUSY_EVERY_NS: u64 = 600_000_000_000;
/// Header and checksum of each object of an image (docs/reference/FORMATS.md).
const FRAMING_BYTES: u64 = 10;

/// Sizes by key.
type Listing = BTreeMap<String, u64>;

/// See the module.
pub(super) struct AuditJob<'a> {
    cx: JobContext<'a>,
    /// When each store was checked (boot ns), and its [`changes`] until then.
    checked: BTreeMap<StoreId, (u64, u64)>,
}

impl<'a> AuditJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, checked: BTreeMap::new() }
    }
}

#[async_trait]
impl BackgroundJob for AuditJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let (cx, now) = (self.cx, self.cx.clock.boot_ns());
        let doubted = std::mem::take(&mut cx.memory.lock().backup.doubted);
        self.checked.retain(|id, (at, seen)| {
            let age = now.saturating_sub(*at);
            !doubted.contains(id) && (age < BUSY_EVERY_NS || (age < EVERY_NS && changes(&cx, *id) == *seen))
        });
        let due: Vec<_> = cx.view(|s| s.stores().filter(|s| !self.checked.contains_key(&s.id)).cloned().collect());
        let checks = due.into_iter().map(|store| async move {
            let done = (store.id, (now, changes(&cx, store.id)));
            attempts.run(&format!("store {}", store.name), check_store(&cx, &store)).await.map(|()| done)
        });
        self.checked.extend(join_all(checks).await.into_iter().flatten());
        Ok(())
    }
}

/// A number that changes with each catalog of a store.
fn changes(cx: &JobContext<'_>, store: StoreId) -> u64 {
    cx.view(|s| s.families().filter(|f| f.store == store).fold(0, |sum, f| f.sequence.wrapping_add(sum)))
}

async fn check_store(cx: &JobContext<'_>, record: &StoreRecord) -> JobResult {
    let families: Vec<Family> =
        cx.view(|s| s.families().filter(|f| f.store == record.id && !f.is_pointless()).cloned().collect());
    if families.is_empty() || taken_over(cx, record.id).is_some() {
        return Ok(());
    }
    let store = cx.stores.open_whole(record.clone()).await?;
    let listing = list(&store, &format!("{META_DIR}/")).await?;
    for family in &families {
        note_images(cx, family, &listing);
        let is_current = cx.view(|s| s.family(family.id).is_some_and(|now| now.sequence == family.sequence));
        let size = listing.get(&family.catalog_name().key()).copied();
        let is_lost = is_current && family.is_published() && size != Some(family.encode_catalog().len() as u64);
        let mut memory = cx.memory.lock();
        let damage = memory.backup.damage.entry(family.id).or_default();
        (damage.lost_catalog, damage.needs_catalog) = (is_lost, is_lost || damage.needs_catalog);
    }
    Ok(())
}

/// Checks the images of one family, on which a point that must last is about to build.
pub(super) async fn check_images(cx: &JobContext<'_>, store: &WholeStore, id: FamilyId) -> Result<(), Failure> {
    if let Some(family) = cx.view(|s| s.family(id).filter(|family| !family.is_pointless()).cloned()) {
        note_images(cx, &family, &list(store, &ChainId::all_of(id)).await?);
    }
    Ok(())
}

async fn list(store: &WholeStore, prefix: &str) -> Result<Listing, Failure> {
    let keys = list_all(&*store.objects, prefix).await.map_err(|e| failed(store, "list images", &e))?;
    Ok(keys.into_iter().collect())
}

/// `family` is older than the listing. Points that have been dropped since do not count.
fn note_images(cx: &JobContext<'_>, family: &Family, listing: &Listing) {
    let (prefix, mut parts) = (ChainId::all_of(family.id), BTreeMap::new());
    for (key, size) in listing.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix)) {
        if let Some((chain, (part, before))) = ChainId::of_key(family.id, key).zip(part_of(key)) {
            parts.entry((chain, part)).or_insert((before, 0)).1 += size.saturating_sub(FRAMING_BYTES);
        }
    }
    let is_compressed = cx.view(|s| s.store(family.store).is_some_and(|store| store.coding().is_compressed));
    let known = |bytes: u64| if is_compressed { bytes % SIZE_MODULUS } else { bytes };
    let is_whole = |image: &PartitionImage| {
        let next = |(part, sum), _| parts.get(&(image.chain, part)).map(|(before, bytes)| (*before, sum + bytes));
        let end = (0..image.parts).try_fold((image.part, 0_u64), next);
        end.is_some_and(|(before, sum)| before == 0 && known(sum) == known(image.bytes))
    };
    let points = family.branches.values().flat_map(Branch::kept);
    let damaged: Vec<u64> = points.filter(|(_, p)| !p.images.iter().all(is_whole)).map(|(n, _)| n).collect();
    let mut memory = cx.memory.lock();
    cx.view(|s| s.family(family.id).map(|now| memory.backup.damage.entry(now.id).or_default().note(now, damaged)));
}

/// The part that an object of an image belongs to, and the part before.
fn part_of(key: &str) -> Option<(u64, u64)> {
    let (part, before) = key.rsplit_once('/')?.1.split_once('.')?.0.split_once('-')?;
    u64::from_str_radix(part, 16).ok().zip(u64::from_str_radix(before, 16).ok())
}
