//! Copies one family: images, file data, then the catalog. Only then does it delete what earlier catalogs alone needed
//! (`docs/design/backup.md`).

use super::{
    super::{
        needs::{ObjectSizes, lacking, listed, needed, shortage},
        pin::PinLease,
        source::BackupBucket,
    },
    CopyReport, CopyRequest,
    receipt::Receipt,
};
use crate::{AdminClient, store_place};
use anyhow::{Context, Result, anyhow, bail, ensure};
use fusefs_data_path::{
    ObjectStore, PutMode, StoreError,
    coding::SIZE_MODULUS,
    object::{MemoryStore, list_all, read_marker},
};
use fusefs_points::catalogs::{self, CatalogName, Family};
use fusefs_types::{
    FamilyId, ObjectId,
    backup::{ChainId, PartitionImage},
    cluster::point_call::PointPin,
};
use futures::stream::{self, StreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// Objects in flight.
const PARALLEL: usize = 16;

/// See the module.
pub(super) struct FamilyCopy<'a> {
    pub from: &'a BackupBucket,
    pub to: &'a BackupBucket,
    pub id: FamilyId,
    pub request: &'a CopyRequest,
    pub report: &'a mut CopyReport,
}

/// A copy gets no marker at its prefix, so one that is there is a cluster's.
pub(super) async fn ensure_unowned(to: &BackupBucket) -> Result<()> {
    let place = store_place(&to.record);
    match read_marker(&*to.whole).await.context(place.clone())? {
        Some(owner) => {
            bail!("{place} belongs to cluster {owner}, which uses it or has restored from it; choose another")
        }
        None => Ok(()),
    }
}

fn images(family: &Family) -> BTreeMap<(ChainId, u64), PartitionImage> {
    let points = family.branches.values().flat_map(|branch| branch.points.values());
    points.flat_map(|point| &point.images).map(|image| ((image.chain, image.part), *image)).collect()
}

/// The objects of an expired image; none if it is damaged, or if an earlier run has deleted it after its objects. A
/// store that fails is an error, because the objects would stay for ever once the image is deleted.
async fn needed_by_expired(store: &dyn ObjectStore, family: FamilyId, image: PartitionImage) -> Result<ObjectSizes> {
    if let Ok(all) = needed(store, family, image).await {
        return Ok(all);
    }
    let fetched = MemoryStore::new();
    for (key, _) in list_all(store, &image.chain.dir(family)).await? {
        match store.get(&key, None).await {
            Err(StoreError::NotFound | StoreError::Damaged | StoreError::Archived) => {}
            body => fetched.put(&key, body?, PutMode::Any).await?,
        }
    }
    Ok(needed(&*fetched, family, image).await.unwrap_or_default())
}

impl FamilyCopy<'_> {
    pub async fn run(mut self, cluster: Option<&AdminClient>) -> Result<()> {
        // Every point is pinned until it is known which the catalog has.
        let every = PointPin { family: self.id, first: 0, last: u64::MAX };
        let wide = PinLease::take(cluster, every).await?;
        let found = async {
            let stored = self.from.families(Some(self.id)).await?.pop().context("its catalog is missing")?;
            stored.damage.or(stored.fork).map_or(Ok(()), |why| Err(anyhow!(why)))?;
            let family = stored.family.context("its catalog cannot be read")?;
            anyhow::Ok((
                PinLease::take(cluster, PointPin { last: family.next_point.saturating_sub(1), ..every }).await?,
                family,
            ))
        };
        let found = found.await;
        PinLease::end(wide).await;
        let (pin, family) = found?;
        let copied = self.copy(cluster, family).await;
        PinLease::end(pin).await;
        copied
    }

    async fn copy(&mut self, cluster: Option<&AdminClient>, mut family: Family) -> Result<()> {
        let (name, before) = (family.catalog_name(), catalogs::list(&*self.to.whole, Some(self.id)).await?);
        let receipt = Receipt { from: &*self.from.whole, to: &*self.to.whole, family: self.id };
        if let Some(last) = before.keys().next_back() {
            super::history::check((self.to, *last), &family, &receipt, self.request.generation).await?;
        }
        // Before the data, so that a revert during this run loses it.
        let token = if before.contains_key(&name) { None } else { receipt.issue(&self.from.env).await };
        let filled = async {
            super::history::recheck(self.from, &family, &receipt).await?;
            let filled = self.fill(&mut family).await?;
            if !self.request.skip_damaged {
                super::super::succession::check_copy(cluster, self.to, &family).await?;
            }
            anyhow::Ok(filled)
        };
        let filled = filled.await;
        match token {
            Some(token) if filled.is_ok() => receipt.adopt(token, &family).await?,
            Some(token) => receipt.withdraw(token).await,
            None => {}
        }
        let (sound, unneeded) = filled?;
        let catalog = family.encode_catalog();
        if catalogs::get(&*self.to.whole, name, before.get(&name).copied().unwrap_or(0)).await? != catalog {
            self.to.whole.put(&name.key(), catalog.into(), PutMode::Any).await?;
        }
        let points: usize = family.branches.values().map(|branch| branch.points.len()).sum();
        (self.report.points, self.report.incomplete_points) = (sound, (points as u64).saturating_sub(sound));
        self.report.external_bytes = super::super::imported::warn_of_newest(self.to, &family).await?;
        // A restore that has begun meanwhile may have read an earlier catalog.
        ensure_unowned(self.to).await?;
        self.prune(&family, &before, unneeded).await.context("expired objects stay at the destination")
    }

    /// Sends all but the catalog. Returns the number of sound points, and the objects there that none of them needs.
    async fn fill(&mut self, family: &mut Family) -> Result<(u64, ObjectSizes)> {
        self.copy_images(family, &family.chains(), false).await?;
        let (source, target) = (self.from.data(family)?, self.to.data(family)?);
        let (mut present, mut kept, mut faults) = (listed(&*target).await?, BTreeSet::new(), BTreeMap::new());
        for (key, image) in images(family) {
            let fault = match self.needs_of(family, image).await? {
                Ok(objects) => {
                    let wanted = lacking(&objects, &present).into_iter().map(|(id, least)| (id.key(), least));
                    let sent = self.send(&*source, &*target, wanted.collect()).await?;
                    present.extend(sent.into_iter().filter_map(|(key, size)| Some((ObjectId::parse(&key)?, size))));
                    kept.extend(objects.keys().copied());
                    shortage(&objects, &present)
                }
                Err(why) => {
                    let starts = family.branches.values().filter_map(|branch| family.point(family.newest(branch)?));
                    let is_vital = starts.flat_map(|point| &point.images).any(|other| *other == image);
                    ensure!(!is_vital, "{why}; the destination keeps its earlier points. Run `fusefs backup verify`");
                    Some(why)
                }
            };
            faults.extend(fault.map(|why| (key, why)));
        }
        let sound = self.judge(family, &faults).await?;
        ensure_unowned(self.to).await?;
        let last = catalogs::list(&*self.to.whole, Some(self.id)).await?.into_keys().next_back();
        ensure!(last <= Some(family.catalog_name()), "a concurrent run has copied newer points");
        present.retain(|id, _| !kept.contains(id));
        Ok((sound, present))
    }

    /// Loads the copy of an image, which checks it. A damaged one is sent again if the source's is sound.
    async fn needs_of(&mut self, family: &Family, image: PartitionImage) -> Result<Result<ObjectSizes, String>> {
        let copied = needed(&*self.to.whole, self.id, image).await;
        if copied.is_ok() || needed(&*self.from.whole, self.id, image).await.is_err() {
            return Ok(copied);
        }
        self.copy_images(family, &[image.chain].into(), true).await?;
        Ok(needed(&*self.to.whole, self.id, image).await)
    }

    async fn copy_images(&mut self, family: &Family, chains: &BTreeSet<ChainId>, again: bool) -> Result<()> {
        let (prefix, from, to) = (ChainId::all_of(family.id), self.from, self.to);
        let present: BTreeMap<String, u64> = list_all(&*to.whole, &prefix).await?.into_iter().collect();
        let mut keys = list_all(&*from.whole, &prefix).await?;
        keys.retain(|(key, _)| ChainId::of_key(family.id, key).is_some_and(|chain| chains.contains(&chain)));
        // Versions of zstd differ in their sizes.
        let is_compressed = from.record.coding().is_compressed;
        let is_due = |there: u64, size: u64| match is_compressed {
            true => again || there == 0 || there % SIZE_MODULUS != size % SIZE_MODULUS,
            false => there < size || (again && there == size),
        };
        keys.retain(|(key, size)| present.get(key).is_none_or(|there| is_due(*there, *size)));
        self.send(&*from.whole, &*to.whole, keys).await.map(drop)
    }

    /// Sends the objects that the source has, sound and with at least these sizes. Returns those.
    async fn send(
        &mut self,
        from: &dyn ObjectStore,
        to: &dyn ObjectStore,
        keys: Vec<(String, u64)>,
    ) -> Result<Vec<(String, u64)>> {
        let env = &self.to.env;
        let one = |(key, least): (String, u64)| async move {
            let body = match from.get(&key, None).await {
                Ok(body) if body.len() as u64 >= least => body,
                Ok(_) | Err(StoreError::NotFound) => return Ok(None),
                Err(error @ StoreError::Damaged) => {
                    env.notice(&format!("warning: {key} is not copied: {error}"));
                    return Ok(None);
                }
                Err(error) => bail!("cannot read {key}: {error}"),
            };
            if let Some(Err(error)) = ObjectId::parse(&key).map(|id| crate::fsck::verify(&id, &body)) {
                env.notice(&format!("warning: {key} is not copied: {error}"));
                return Ok(None);
            }
            let size = body.len() as u64;
            match to.put(&key, body, PutMode::Any).await {
                Err(error @ StoreError::Denied(_)) => {
                    bail!("cannot write {key}: {error}; if the bucket demands encryption, give --sse or --sse-key")
                }
                sent => sent.with_context(|| format!("cannot write {key}"))?,
            }
            Ok(Some((key, size)))
        };
        let (total, mut progress, mut sent) = (keys.len() as u64, env.begin(("copied", "objects"), 0), Vec::new());
        let mut all = stream::iter(keys).map(one).buffer_unordered(PARALLEL);
        while let Some(done) = all.next().await {
            let Some((key, size)) = done? else { continue };
            (self.report.objects, self.report.bytes) = (self.report.objects + 1, self.report.bytes + size);
            sent.push((key, size));
            progress.at(sent.len() as u64, total);
        }
        Ok(sent)
    }

    /// Reports the incomplete points, and leaves out those that have expired meanwhile. Fails if a restore would start
    /// from one of them. Returns the number of the others.
    async fn judge(&mut self, family: &mut Family, faults: &BTreeMap<(ChainId, u64), String>) -> Result<u64> {
        let now = if faults.is_empty() { None } else { self.from.family(self.id).await? };
        let starts: BTreeSet<u64> = family.branches.values().filter_map(|branch| family.newest(branch)).collect();
        let bases: BTreeSet<u64> = family.branches.values().filter_map(|branch| branch.base).collect();
        let mut points_now = now.iter().flat_map(|now| now.branches.values()).flat_map(|branch| &branch.points);
        let has_new_snapshot = points_now.any(|(n, point)| !point.names.is_empty() && family.point(*n).is_none());
        let mut sound = 0;
        for branch in family.branches.values_mut() {
            for (number, point) in branch.points.clone() {
                let Some(why) = point.images.iter().find_map(|image| faults.get(&(image.chain, image.part))) else {
                    sound += 1;
                    continue;
                };
                let has_expired = now.as_ref().is_none_or(|now| now.point(number).is_none());
                if let Some(name) = point.names.first().filter(|_| has_expired && has_new_snapshot) {
                    bail!("snapshot {name} was replaced meanwhile; the destination keeps its earlier points. Repeat");
                }
                let problem =
                    format!("{}@{number}: {}", branch.spec.name, if has_expired { "it has expired" } else { why });
                ensure!(
                    !starts.contains(&number) || (self.request.skip_damaged && !has_expired),
                    "{problem}; the destination keeps its earlier points. `fusefs fsck --read-data` names damaged \
                     files, and --skip-damaged copies the point without them"
                );
                if has_expired && !bases.contains(&number) {
                    branch.points.remove(&number);
                } else {
                    self.report.problems.push(problem);
                }
            }
        }
        Ok(sound)
    }

    /// Deletes those of the `unneeded` objects that an earlier catalog needed: others may be a concurrent run's, or
    /// another family's. The catalogs go last, so that the next run can continue.
    async fn prune(
        &mut self,
        family: &Family,
        before: &BTreeMap<CatalogName, u64>,
        unneeded: ObjectSizes,
    ) -> Result<()> {
        if !self.report.problems.is_empty() {
            return Ok(());
        }
        let (to, current) = (&*self.to.whole, images(family));
        let older = before.range(..family.catalog_name());
        let (mut expired, mut chains) = (BTreeMap::new(), BTreeSet::new());
        for (name, size) in older.clone() {
            let read = catalogs::get(to, *name, *size)
                .await
                .or_else(|e| if e == StoreError::NotFound { Ok(Vec::new().into()) } else { Err(e) });
            let Ok(old) = Family::decode_catalog(&read?) else { continue };
            expired.extend(images(&old).into_iter().filter(|(key, _)| !current.contains_key(key)));
            chains.extend(&old.chains() - &family.chains());
        }
        let mut objects = BTreeSet::new();
        for image in expired.into_values().filter(|_| !unneeded.is_empty()) {
            let all = needed_by_expired(to, self.id, image).await?;
            objects.extend(all.keys().filter(|id| unneeded.contains_key(id)).map(ObjectId::key));
        }
        let mut parts: Vec<String> =
            list_all(to, &ChainId::all_of(self.id)).await?.into_iter().map(|(key, _)| key).collect();
        parts.retain(|key| ChainId::of_key(self.id, key).is_some_and(|chain| chains.contains(&chain)));
        // One stays, in case the newest gets damaged. One of another generation could pass for a fork.
        let spare = older.clone().map(|(name, _)| *name).rfind(|name| name.generation == family.generation);
        let names = older.filter(|(name, _)| Some(**name) != spare).map(|(name, _)| name.key()).collect();
        for (store, keys) in [(&*self.to.data(family)?, Vec::from_iter(objects)), (to, parts), (to, names)] {
            for page in keys.chunks(1000) {
                store.delete(page).await?;
                self.report.deleted += page.len() as u64;
            }
        }
        Ok(())
    }
}
