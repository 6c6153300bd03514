//! Finds file data that a store has lost, by comparing a listing with the object records of a volume's partitions.

mod name_ranges;

use super::{
    catalog::{check_marker, failed, taken_over},
    context::{JobContext, volume_item},
    objects::{PAGE, lives_of},
};
use crate::{memory::LostData, stores::WholeStore};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterState, record::Volume};
use fusefs_data_path::{ObjectStore, StoreError, layout::encoded_len};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_types::{
    ObjectId, PartitionId, StoreId, VolumeId,
    backup::{ObjectLife, PointNeeds},
    cluster::{StoreRecord, VolumeState},
    hooks,
};
use name_ranges::{NameRange, RECORDS, RangeSampler};
use std::{collections::BTreeMap, hash::BuildHasher, ops::RangeInclusive, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Least time between two checks of a volume.
const EVERY: Duration = Duration::from_secs(600);
/// Most time between two checks of an idle volume.
const IDLE_EVERY: Duration = Duration::from_secs(7 * 24 * 3600);
/// Between two looks at the partitions' reports.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// After a partition has not responded.
const RETRY: Duration = Duration::from_secs(20);
/// The same while the replacement of a snapshot waits.
const AWAITED_RETRY: Duration = Duration::from_secs(1);
/// A replacement that no call has waited for so long is given up, and its check is too old for the next one.
const ABANDONED_NS: u64 = 60_000_000_000;
/// Pages of keys or records that a volume may cost in [`EVERY`]. Larger volumes are checked less often.
const PAGES_PER_TURN: u32 = 60;
/// Keys in memory at a time, beyond those with the last prefix: 96 MB. A master spools nothing to its disk, which its
/// log needs.
const SLICE_KEYS: usize = 8_000_000;
/// Objects of a volume that are compared at a time. Such a range is one slice, unless the store has many other keys.
const RANGE_OBJECTS: u64 = 6_000_000;

/// When a volume is checked.
#[derive(Clone, Copy, Debug)]
struct CheckPace {
    /// A number that changes with its objects.
    activity: u64,
    changed: Instant,
    /// None: only an earlier leader may have checked it, and what that has found is forgotten.
    checked: Option<Instant>,
    /// What the last check took.
    pages: u32,
}

impl CheckPace {
    /// A loss can come to light after the write, as when a store returns from a wrong disk. So checks go on after the
    /// last change, at intervals that double.
    fn is_due(&self, now: Instant, every: Duration) -> bool {
        let Some(checked) = self.checked else { return true };
        let idle = checked.saturating_duration_since(self.changed).min(IDLE_EVERY);
        now.saturating_duration_since(checked) >= idle.max(every).max(every / PAGES_PER_TURN * self.pages)
    }
}

/// See the module.
pub(super) struct FileDataJob<'a> {
    cx: JobContext<'a>,
    every: Duration,
    paces: BTreeMap<VolumeId, CheckPace>,
    /// Volumes that wait for their check, and from when it may be tried.
    due: BTreeMap<VolumeId, Instant>,
    looked: Option<Instant>,
}

impl<'a> FileDataJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        let injected = hooks::variable("FUSEFS_PLANT_DATA_CHECK_MS").and_then(|ms| ms.to_str()?.parse().ok());
        let every = injected.map_or(EVERY, Duration::from_millis);
        Self { cx, every, paces: BTreeMap::new(), due: BTreeMap::new(), looked: None }
    }

    fn find_due(&mut self) {
        let (mut memory, now) = (self.cx.memory.lock(), Instant::now());
        let boot_ns = self.cx.clock.boot_ns();
        memory.backup.replacements.retain(|_, check| boot_ns.saturating_sub(check.awaited) < ABANDONED_NS);
        let asked = std::mem::take(&mut memory.backup.data_checks);
        if asked.is_empty() && self.looked.is_some_and(|at| now < at + LOOK_EVERY.min(self.every)) {
            return;
        }
        let mut follow = |v: &Volume| {
            let usages = Vec::from_iter(v.partitions.iter().filter_map(|p| Some(memory.leaders.get(p)?.usage)));
            let activity = usages.iter().fold(0, |sum, u| u.operations.wrapping_add(u.stored_bytes).wrapping_add(sum));
            let new = CheckPace { activity, changed: now, checked: self.looked.map(|_| now), pages: 0 };
            let mut pace = self.paces.get(&v.id).copied().unwrap_or(new);
            let has_loss = memory.backup.lost_data.contains_key(&v.id);
            if pace.activity != activity || has_loss {
                (pace.activity, pace.changed) = (activity, now);
            }
            let has_data = has_loss || usages.iter().any(|usage| usage.objects > 0);
            if asked.contains(&v.id) {
                self.due.insert(v.id, now);
            } else if has_data && pace.is_due(now, self.every) {
                self.due.entry(v.id).or_insert(now);
            } else if !has_data && usages.len() == v.partitions.len() {
                pace.checked = Some(now);
            }
            (v.id, pace)
        };
        let paces = self.cx.view(|s| s.volumes().filter(|v| v.state == VolumeState::Ready).map(&mut follow).collect());
        (self.paces, self.looked) = (paces, Some(now));
        memory.backup.lost_data.retain(|id, _| self.paces.contains_key(id));
        self.due.retain(|id, _| self.paces.contains_key(id));
    }

    async fn check(&mut self, store: Option<&WholeStore>, v: &Volume) -> JobResult {
        let (began, began_ns, mut pages) = (Instant::now(), self.cx.clock.boot_ns(), 0);
        let found = match store {
            Some(store) => search(&self.cx, store, v, &mut pages).await,
            None => Ok(None),
        };
        let done = found.map(|lost| report(&self.cx, v, lost));
        let outcome = done.as_ref().map(|_| ()).map_err(Setback::to_string);
        self.cx.memory.lock().backup.checked_data(v.id, began_ns, &outcome);
        // `status` reports a partition that does not respond. A retry in each round would burden the store.
        if let Err(Setback::Waits(why)) = done {
            tracing::debug!(volume = v.spec.name, why, "its file data is checked later");
            let is_awaited = self.cx.memory.lock().backup.replacements_of(v.id).next().is_some();
            self.due.insert(v.id, Instant::now() + if is_awaited { AWAITED_RETRY } else { RETRY });
            return Ok(());
        }
        done?;
        self.due.remove(&v.id);
        self.paces.entry(v.id).and_modify(|pace| (pace.checked, pace.pages) = (Some(began), pages));
        Ok(())
    }
}

#[async_trait]
impl BackgroundJob for FileDataJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        self.find_due();
        let (cx, mut by_store) = (self.cx, BTreeMap::<StoreId, Vec<Volume>>::new());
        cx.view(|s| {
            let due = self.due.iter().filter(|(_, from)| **from <= Instant::now()).filter_map(|(id, _)| ready(s, *id));
            let due = due.filter(|v| attempts.backs_off(&volume_item(v)).is_none());
            due.for_each(|v| by_store.entry(v.store).or_default().push(v.clone()));
        });
        for (id, volumes) in by_store {
            let Some(record) = cx.view(|s| s.store(id).cloned()) else { continue };
            let item = format!("store {}", record.name);
            let store = match attempts.run(&item, open_own(&cx, record)).await {
                Ok(store) => store,
                Err(why) => {
                    let (failed, now) = (Err(why.to_string()), cx.clock.boot_ns());
                    volumes.iter().for_each(|v| cx.memory.lock().backup.checked_data(v.id, now, &failed));
                    continue;
                }
            };
            for v in volumes {
                attempts.tend(volume_item(&v), self.check(store.as_ref(), &v)).await;
            }
        }
        Ok(())
    }
}

/// None: another cluster has taken the store over, and deletes what it does not need.
async fn open_own(cx: &JobContext<'_>, record: StoreRecord) -> JobResult<Option<WholeStore>> {
    if taken_over(cx, record.id).is_some() {
        return Ok(None);
    }
    let store = cx.stores.open_whole(record).await?;
    check_marker(cx, &store).await?;
    Ok(Some(store))
}

fn ready(s: &ClusterState, id: VolumeId) -> Option<&Volume> {
    s.volume(id).filter(|v| v.state == VolumeState::Ready)
}

fn report(cx: &JobContext<'_>, v: &Volume, lost: Option<LostData>) {
    let all = &mut cx.memory.lock().backup.lost_data;
    let Some(lost) = lost else {
        all.remove(&v.id);
        return;
    };
    if all.insert(v.id, lost).is_none() {
        tracing::error!(volume = v.spec.name, object = lost.object.key(), "the store has lost file data");
    }
}

/// The first lost object that a file uses, or else the first that a restore point needs.
async fn search(cx: &JobContext<'_>, store: &WholeStore, v: &Volume, pages: &mut u32) -> JobResult<Option<LostData>> {
    for partition in &v.partitions {
        lives_of(cx, *partition, None, 1).await.map_err(Setback::Waits)?; // or the listing would be in vain
    }
    let own = cx.view(|s| s.store_of(v.id, v.store)).ok_or("its store is unknown")?;
    let objects = cx.stores.open(&own).await?;
    let mut search = LossSearch { cx, volume: v.id, store, objects, pages, lost: None };
    for range in divide(cx, v, search.pages).await? {
        let mut first = Some(0);
        while let Some(shard) = first.filter(|_| !search.is_over()) {
            let slice = ListedSlice::list(&*search.objects, &range, shard, SLICE_KEYS).await;
            let slice = slice.map_err(|e| failed(store, "list objects", &e))?;
            *search.pages += slice.pages;
            for (position, partition) in v.partitions.iter().enumerate() {
                search.compare((&range, &slice), position, *partition).await?;
            }
            first = slice.shards.end().checked_add(1);
        }
    }
    Ok(search.lost)
}

/// Ranges whose keys fit into memory. For a volume that needs several, this reads all its records.
async fn divide(cx: &JobContext<'_>, v: &Volume, pages: &mut u32) -> JobResult<Vec<NameRange>> {
    let injected = hooks::variable("FUSEFS_PLANT_DATA_CHECK_OBJECTS").and_then(|count| count.to_str()?.parse().ok());
    let most = injected.unwrap_or(RANGE_OBJECTS);
    let objects = |partition: &PartitionId| Some(cx.memory.lock().leaders.get(partition)?.usage.objects);
    if v.partitions.iter().filter_map(objects).sum::<u64>() <= most {
        return Ok(vec![NameRange::default()]);
    }
    let mut sampler = RangeSampler::new(most);
    for partition in &v.partitions {
        let mut next = Some(None);
        while let Some(after) = next {
            let page = lives_of(cx, *partition, after, RECORDS).await.map_err(Setback::Waits)?;
            *pages += 1;
            page.iter().for_each(|object| sampler.add(object.id));
            next = page.get(RECORDS as usize - 1).map(|last| Some(last.id));
        }
    }
    Ok(sampler.ranges())
}

/// A hash of an object's ID. With a size it takes 12 bytes, a quarter of what the ID would.
type Fingerprint = [u8; 8];

fn fingerprint(id: ObjectId) -> Fingerprint {
    foldhash::quality::FixedState::default().hash_one(id).to_le_bytes()
}

/// What a store has of a range, under some of the 256 prefixes of keys.
struct ListedSlice {
    shards: RangeInclusive<u8>,
    /// For each prefix, the fingerprints of its objects with their sizes, sorted.
    sizes: Vec<Vec<(Fingerprint, u32)>>,
    /// LISTs that it took.
    pages: u32,
}

impl ListedSlice {
    /// Lists whole prefixes from `first` on, until it has about `most` objects.
    async fn list(objects: &dyn ObjectStore, range: &NameRange, first: u8, most: usize) -> Result<Self, StoreError> {
        let mut after = range.key_before(first);
        let mut sizes = vec![Vec::<(Fingerprint, u32)>::new(); 256];
        let (mut open, mut last, mut count, mut pages) = (first, u8::MAX, 0, 0);
        loop {
            let page = objects.list("", after.as_deref(), PAGE as usize).await?;
            pages += 1;
            let listed = page.iter().filter_map(|(key, size)| Some((ObjectId::parse(key)?, *size)));
            for (id, size) in listed.filter(|(id, _)| range.contains(*id)) {
                (open, count) = (id.shard(), count + 1);
                sizes[usize::from(open)].push((fingerprint(id), u32::try_from(size).unwrap_or(u32::MAX)));
            }
            if page.len() < PAGE as usize {
                break;
            }
            if open > first && count >= most {
                last = open - 1;
                break;
            }
            after = page.into_iter().next_back().and_then(|(key, _)| range.next_key(key));
            if after.is_none() {
                break;
            }
        }
        for of_prefix in &mut sizes {
            of_prefix.shrink_to_fit();
            of_prefix.sort_unstable();
            if of_prefix.len() > PAGE as usize {
                tokio::task::yield_now().await;
            }
        }
        Ok(ListedSlice { shards: first..=last, sizes, pages })
    }

    fn size_of(&self, id: ObjectId) -> Option<u64> {
        let sizes = self.sizes.get(usize::from(id.shard()))?;
        let found = sizes.binary_search_by_key(&fingerprint(id), |(print, _)| *print).ok()?;
        sizes.get(found).map(|(_, size)| u64::from(*size))
    }
}

/// One check of one volume.
struct LossSearch<'a> {
    cx: &'a JobContext<'a>,
    volume: VolumeId,
    store: &'a WholeStore,
    objects: Arc<dyn ObjectStore>,
    pages: &'a mut u32,
    lost: Option<LostData>,
}

impl LossSearch<'_> {
    fn is_over(&self) -> bool {
        self.lost.is_some_and(|lost| lost.is_in_use)
    }

    /// The stamps of the kept points in the partition at this position; None = the volume is being deleted.
    fn needs(&self, position: usize) -> Option<PointNeeds> {
        self.cx.view(|s| {
            ready(s, self.volume)?;
            let points = s.branch_of(self.volume).into_iter().flat_map(|(_, branch)| branch.kept());
            let mut stamps = Vec::from_iter(points.filter_map(|(_, point)| Some(point.images.get(position)?.stamp)));
            stamps.sort_unstable();
            Some(PointNeeds { stamps, ..PointNeeds::default() })
        })
    }

    /// Whether the loss of the object would be news. A pack that is on its way has no size yet.
    fn matters(&self, object: &ObjectLife, needs: &PointNeeds) -> bool {
        object.size > 0 && !self.is_over() && (object.death.is_none() || (self.lost.is_none() && needs.keeps(object)))
    }

    async fn compare(
        &mut self,
        (range, slice): (&NameRange, &ListedSlice),
        position: usize,
        partition: PartitionId,
    ) -> JobResult {
        let mut next = Some(range.first_page());
        while let Some((asked, needs)) = next.and_then(|asked| Some((asked, self.needs(position)?))) {
            if self.is_over() {
                break;
            }
            let mut after = asked.after;
            let page = lives_of(self.cx, partition, after, asked.limit).await.map_err(Setback::Waits)?;
            *self.pages += u32::from(after.is_some() && asked.limit == RECORDS);
            for object in &page {
                let before = after.replace(object.id);
                let is_in_slice = slice.shards.contains(&object.id.shard()) && range.contains(object.id);
                if !is_in_slice || !self.matters(object, &needs) {
                    continue;
                }
                if self.is_whole(object, slice.size_of(object.id)).await? {
                    continue;
                }
                // It may have died and been deleted since its record was read. An unneeded object stays unneeded.
                let again = lives_of(self.cx, partition, before, RECORDS).await.map_err(Setback::Waits)?;
                if let Some((now, needs)) = again.iter().find(|o| o.id == object.id).zip(self.needs(position))
                    && self.matters(now, &needs)
                {
                    self.lost = Some(LostData { object: now.id, is_in_use: now.death.is_none() });
                }
            }
            next = page.get(asked.limit as usize - 1).and_then(|last| range.next_page(asked, last.id));
        }
        Ok(())
    }

    /// An object that the listing lacks may be newer, so its last byte is read.
    async fn is_whole(&self, object: &ObjectLife, listed: Option<u64>) -> JobResult<bool> {
        let least = encoded_len(object.size);
        if let Some(size) = listed {
            return Ok(size >= least);
        }
        match self.objects.get(&object.id.key(), Some(least - 1..least)).await {
            Ok(byte) => Ok(!byte.is_empty()),
            Err(StoreError::NotFound | StoreError::Damaged) => Ok(false),
            Err(e) => Err(failed(self.store, "read an object", &e).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_data_path::object::{MemoryStore, PutMode};
    use fusefs_types::{Incarnation, SessionId};

    #[tokio::test]
    async fn each_object_is_in_the_one_slice_that_has_its_prefix() {
        let (store, mut slices, mut first) = (MemoryStore::new(), Vec::new(), Some(0));
        let ids = (0..5000).map(|counter| ObjectId { session: SessionId(1), incarnation: Incarnation(1), counter });
        for id in ids.clone() {
            store.put(&id.key(), vec![0; id.counter as usize].into(), PutMode::Any).await.unwrap();
        }
        while let Some(shard) = first {
            let slice = ListedSlice::list(&*store, &NameRange::default(), shard, 1500).await.unwrap();
            first = slice.shards.end().checked_add(1);
            slices.push(slice);
        }
        assert_eq!(Vec::from_iter(slices.iter().map(|slice| slice.pages)), [2, 2, 2]);
        for id in ids {
            let own = slices.iter().filter(|slice| slice.shards.contains(&id.shard()));
            assert_eq!(Vec::from_iter(own.map(|slice| slice.size_of(id))), [Some(id.counter)]);
        }
    }

    /// The minutes of the checks in so many days after a change.
    fn checks(days: u64, pages: u32) -> Vec<u64> {
        let changed = Instant::now();
        let mut pace = CheckPace { activity: 1, changed, checked: Some(changed), pages };
        let is_checked = |minute: &u64| {
            let now = changed + Duration::from_secs(minute * 60);
            pace.is_due(now, EVERY).then(|| pace.checked = Some(now)).is_some()
        };
        (0..days * 24 * 60).filter(is_checked).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_volume_is_checked_ever_less_often_but_each_week() {
        let all = checks(60, 1);
        assert_eq!(all[..4], [10, 20, 40, 80]);
        assert_eq!(all.windows(2).map(|pair| pair[1] - pair[0]).max(), Some(7 * 24 * 60));
        assert_eq!(checks(1, 3600), [600, 1200]);
    }
}
