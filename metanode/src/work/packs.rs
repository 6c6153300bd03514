//! Packs (`docs/design/client.md`): when a partition has more bytes of small files than its share of the node's
//! budget ([`crate::inline_budget`]), or they are read very often ([`super::hot_data`]), its leader puts the older
//! ones into shared objects. When much of its objects is dead, it copies what is left of them.

use super::{context::ReplicaContext, hot_data::HotData, pack_sources::read_extents};
use crate::{
    inline_budget::LEVEL_MIN,
    node::stores::WORD_MAX,
    replica::{Replica, ReplicaCounters, refusal},
    settings::MetanodeSettings,
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::{layout, object::PutMode};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_meta_state::{
    InternalReply,
    gc::packs::{ExtentPlace, Packable, Wanted},
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, ObjectId, ReplicaId, Source,
    cluster::{Fill, MasterCall},
    limits,
    ops::PartitionUsage,
    txn::{Internal, PackedExtent},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// Inline bytes that a partition keeps once it is not open: a volume may have hundreds of these.
const CLOSED_INLINE_BYTES: u64 = 16 << 20;
/// Dead bytes that are worth looking for: so many,
const WASTE_MIN: u64 = 64 << 20;
/// and more than this part of the living ones.
const WASTE_PART: u64 = 2;
/// When the dead bytes have grown by this part of the living ones, the next walk through all objects comes soon.
const GROWTH_PART: u64 = 4;
/// Shortest pause between two walks: half the grace, after which more is old enough, but within these bounds.
pub(super) const PAUSE_MIN_MS: (u64, u64) = (1_000, 10_000);
/// Longest pause between two walks through all objects.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(600);
/// Objects that are emptied in one walk over the extents.
const EMPTIED: usize = 1024;
/// Extents in these objects that are remembered; the walk goes on when they have moved.
const REMEMBERED: usize = 64 << 10;
/// An upload that takes longer is given up. What arrives later than the grace of dead objects would stay.
const UPLOAD_MAX: Duration = Duration::from_secs(10);
/// No data is younger.
const ANY_AGE: Hlc = Hlc(u64::MAX);

/// What is worth packing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Aim {
    /// Inline bytes: there are more of them than this.
    Inline(u64),
    /// What is left of mostly dead objects.
    Sparse,
}

/// From when on packing is worth it.
struct PackRules {
    inline_most: u64,
    waste_min: u64,
    pause_min: Duration,
}

impl PackRules {
    /// `share`: the inline bytes that the node's budget allows this partition, staged ones included.
    fn of(settings: &MetanodeSettings, fill: Fill, share: u64) -> PackRules {
        let inline_most = if fill == Fill::Open { limits::PACK_ABOVE_BYTES } else { CLOSED_INLINE_BYTES };
        PackRules {
            inline_most: settings.injected.pack_above.unwrap_or(inline_most).min(share),
            waste_min: settings.injected.waste_min.unwrap_or(WASTE_MIN),
            pause_min: pause_min(settings),
        }
    }
}

/// See [`PAUSE_MIN_MS`].
pub(super) fn pause_min(settings: &MetanodeSettings) -> Duration {
    Duration::from_millis((settings.object_grace_ms / 2).clamp(PAUSE_MIN_MS.0, PAUSE_MIN_MS.1))
}

/// When walks begin. A partition may have much waste for good, in objects that are more than half alive. So the pause
/// between two walks through all objects doubles, until there is clearly more waste.
#[derive(Default)]
struct Walks {
    /// Beginning of the last one through all small files,
    inline: Option<Instant>,
    /// and through all objects.
    sparse: Option<Instant>,
    /// Pause behind that, unless the shortest one is longer.
    pause: Duration,
    /// Least waste since the pause has begun to grow.
    waste: u64,
}

impl Walks {
    /// The walk that begins now, if one is due. Small files come first: writers need their room.
    fn begin(&mut self, usage: &PartitionUsage, rules: &PackRules, now: Instant) -> Option<Aim> {
        let waste = usage.stored_bytes.saturating_sub(usage.live_bytes);
        self.waste = self.waste.min(waste);
        if waste - self.waste >= rules.waste_min.max(usage.live_bytes / GROWTH_PART) {
            (self.waste, self.pause) = (waste, Duration::ZERO);
        }
        let is_due = |last: Option<Instant>, pause| last.is_none_or(|at| now >= at + rules.pause_min.max(pause));
        if usage.inline_bytes > rules.inline_most && is_due(self.inline, Duration::ZERO) {
            self.inline = Some(now);
            return Some(Aim::Inline(rules.inline_most));
        }
        if waste >= rules.waste_min && waste > usage.live_bytes / WASTE_PART && is_due(self.sparse, self.pause) {
            (self.sparse, self.pause) = (Some(now), (2 * self.pause).clamp(rules.pause_min, PAUSE_MAX));
            return Some(Aim::Sparse);
        }
        None
    }
}

/// One walk through all extents that begins where the last one has stopped. New files lie behind those that are packed
/// already, and these may be millions.
struct Circle {
    start: ExtentPlace,
    has_turned: bool,
}

impl Circle {
    /// Where the walk goes on after a look that has ended before `next`, or with the last extent. None: it is complete.
    fn after(&mut self, next: Option<ExtentPlace>) -> Option<ExtentPlace> {
        let turns = next.is_none() && !std::mem::replace(&mut self.has_turned, true);
        next.or(turns.then(ExtentPlace::default)).filter(|place| !self.has_turned || *place < self.start)
    }
}

/// See the module.
pub(super) struct PackingJob<'a> {
    cx: ReplicaContext<'a>,
    walks: Walks,
    /// The last small file that was packed.
    stopped: ExtentPlace,
    /// The last walk took data of any age, and found none that can be packed.
    is_stuck: bool,
    hot: HotData,
}

impl<'a> PackingJob<'a> {
    pub(super) fn new(cx: ReplicaContext<'a>) -> Self {
        Self { cx, walks: Walks::default(), stopped: ExtentPlace::default(), is_stuck: false, hot: HotData::default() }
    }
}

#[async_trait]
impl BackgroundJob for PackingJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let replica = self.cx.replica;
        let budget = self.cx.packing().limits();
        let (sent, held) = (replica.shared.unstaged_sent(), replica.shared.unstaged());
        let is_urgent = budget.is_urgent && held > budget.level;
        let is_hot = self.hot.is_hot(sent, held, self.cx.settings().inline_bytes, Instant::now());
        // What is younger may still change, and would be packed for nothing.
        let Some(old) = self.cx.old().or(is_urgent.then_some(Hlc(0))) else { return Ok(()) };
        // Dead objects that restore points hold are no waste that packing could free.
        let living = |p: &fusefs_meta_state::Partition| PartitionUsage {
            stored_bytes: p.usage().stored_bytes.saturating_sub(p.dead_bytes()),
            ..p.usage()
        };
        let usage = replica.group.read(|m| m.partition().map(living))?;
        let level = if is_hot { LEVEL_MIN } else { budget.level };
        let mut rules = PackRules::of(self.cx.settings(), self.cx.fill(), level + replica.shared.staged());
        if is_urgent && !self.is_stuck {
            rules.pause_min = Duration::from_millis(PAUSE_MIN_MS.0);
        }
        let Some(aim) = self.walks.begin(&usage, &rules, Instant::now()) else { return Ok(()) };
        let until = if is_urgent && aim != Aim::Sparse { ANY_AGE } else { old };
        let done = self.walk(aim, until).await;
        if matches!(done, Err(Setback::Failed(_))) {
            self.walks = Walks::default(); // the backoff is the pause
        }
        if is_hot && done.is_ok() && aim != Aim::Sparse {
            self.hot.reset();
        }
        done
    }
}

impl PackingJob<'_> {
    async fn walk(&mut self, aim: Aim, until: Hlc) -> JobResult {
        let _turn = self.cx.packing().turn(aim == Aim::Sparse).await;
        self.cx.store().check_marker().await?;
        match aim {
            Aim::Inline(most) => self.pack_inline(until, most).await,
            Aim::Sparse => self.pack_sparse(until).await,
        }
    }

    /// Packs inline bytes until there are clearly fewer than `most`.
    async fn pack_inline(&mut self, until: Hlc, most: u64) -> JobResult {
        let (objects, start) = (BTreeSet::new(), self.stopped);
        let (mut circle, mut place, mut extents) = (Circle { start, has_turned: false }, Some(start), Vec::new());
        self.is_stuck = until == ANY_AGE;
        while let Some(from) = place {
            let room = (limits::PACK_EXTENTS_MAX - extents.len(), limits::OBJECT_BYTES_MAX as u64 - bytes_of(&extents));
            let wanted = Wanted { until, objects: &objects, extents: room.0, bytes: room.1 };
            let found = look(self.cx.replica, from, &wanted).await?;
            extents.extend(found.extents);
            place = circle.after(found.next);
            // Also where the walk turns: its last look may go beyond its start, and must not find these again.
            let is_due = found.is_full || found.next.is_none() || place.is_none();
            if let Some(last) = extents.last().filter(|_| is_due) {
                (self.stopped, self.is_stuck) = ((last.ino, last.extent.offset), false);
                write_pack(&self.cx, std::mem::take(&mut extents)).await?;
                let left = self.cx.replica.group.read(|m| m.partition().map(|p| p.usage().inline_bytes))?;
                if left <= most - most / 4 {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Goes through all objects of the partition once, and copies what is left of those that are mostly dead.
    async fn pack_sparse(&self, until: Hlc) -> JobResult {
        let (mut after, mut sparse) = (None, BTreeSet::new());
        loop {
            let (begun, room) = (Instant::now(), EMPTIED - sparse.len());
            let (found, next) =
                self.cx.replica.group.read(|m| m.partition().map(|p| p.sparse_objects(after, until, room)))?;
            rest(begun).await;
            sparse.extend(found);
            after = next;
            if sparse.len() >= EMPTIED || (next.is_none() && !sparse.is_empty()) {
                self.empty_objects(until, &std::mem::take(&mut sparse)).await?;
            }
            if next.is_none() {
                return Ok(());
            }
        }
    }

    /// Moves what files use of these objects into packs. Each object is read once, or again for the next pack.
    async fn empty_objects(&self, until: Hlc, objects: &BTreeSet<ObjectId>) -> JobResult {
        all_follow(self.cx.replica).await?;
        let (mut place, mut extents) = (Some(ExtentPlace::default()), Vec::new());
        while let Some(from) = place {
            let wanted = Wanted { until, objects, extents: REMEMBERED - extents.len(), bytes: u64::MAX };
            let found = look(self.cx.replica, from, &wanted).await?;
            extents.extend(found.extents);
            place = found.next;
            if extents.len() >= REMEMBERED || place.is_none() {
                self.move_extents(std::mem::take(&mut extents)).await?;
            }
        }
        Ok(())
    }

    /// Moves extents of objects into packs, object by object.
    async fn move_extents(&self, mut extents: Vec<PackedExtent>) -> JobResult {
        extents.sort_by_key(|x: &PackedExtent| match x.extent.source {
            Source::Object { id, skip, .. } => Some((id, skip)),
            _ => None,
        });
        let mut pack = OpenPack::after_check(self.cx);
        for x in extents {
            pack.add(x).await?;
        }
        pack.finish().await
    }
}

/// Makes one pack, and rests as long as that took: at most half of the time goes into packing.
async fn write_pack(cx: &ReplicaContext<'_>, extents: Vec<PackedExtent>) -> JobResult {
    let begun = Instant::now();
    let (extents, plain) = read_extents(cx, &extents).await?;
    store_pack(cx, extents, plain).await?;
    rest(begun).await;
    Ok(())
}

/// Makes a pack of bytes that were read for these extents.
pub(super) async fn store_pack(cx: &ReplicaContext<'_>, extents: Vec<PackedExtent>, plain: Vec<Vec<u8>>) -> JobResult {
    if extents.is_empty() {
        return Ok(());
    }
    let turn = cx.replica.pack_turn.lock().await;
    let InternalReply::Pack(object) = command(cx.replica, Internal::BeginPack).await? else {
        return Err(FsError::Io.into());
    };
    let upload = tokio::time::timeout(UPLOAD_MAX, upload_pack(cx, object, &extents, plain));
    match upload.await.unwrap_or_else(|_| too_slow()) {
        Ok(()) => {
            command(cx.replica, Internal::Pack { object, extents }).await?;
            ReplicaCounters::add(&cx.replica.counters.packs);
        }
        Err(error) => {
            // The pack is given up, and what may have arrived is deleted.
            command(cx.replica, Internal::Pack { object, extents: Vec::new() }).await?;
            return Err(error);
        }
    }
    drop(turn);
    cx.replica.slow_wake.notify_one(); // there may be a dead object
    Ok(())
}

async fn upload_pack(
    cx: &ReplicaContext<'_>,
    object: ObjectId,
    extents: &[PackedExtent],
    plain: Vec<Vec<u8>>,
) -> JobResult {
    let home = cx.replica.group.read(|m| m.partition().map(|p| p.pack_home()))?;
    let len = bytes_of(extents);
    let body = cx.aside(move || layout::encode(&object, home, len, plain.iter().map(|bytes| &bytes[..]))).await?;
    put_pack(cx, object, body).await?;
    // Each replica has inline bytes until it knows the pack.
    let empties_objects = extents.iter().any(|x| matches!(x.extent.source, Source::Object { .. }));
    if empties_objects { all_follow(cx.replica).await } else { Ok(()) }
}

/// Stores a pack, and deletes it again if its volume is being deleted: the masters may have passed its name.
/// This runs in a task of its own, because the deletion also stops the replica.
async fn put_pack(cx: &ReplicaContext<'_>, object: ObjectId, body: Bytes) -> JobResult {
    let (store, outside) = (cx.store().open().await?, cx.outside().clone());
    let (volume, key, id) = (cx.replica.volume, object.key(), cx.store().id());
    let put = async move {
        store.put(&key, body, PutMode::Any).await.map_err(|error| error.of(id).within("cannot upload a pack"))?;
        let asked = tokio::time::timeout(WORD_MAX, outside.master(MasterCall::StoreAccess(volume))).await;
        if matches!(asked, Ok(Err(refusal)) if refusal.error == FsError::NotFound) {
            let _ = store.delete(&[key]).await; // nothing is left that could try again
            return Err(FsError::NotFound.into());
        }
        Ok(())
    };
    cx.uncancelled(async { tokio::time::timeout(UPLOAD_MAX, put).await.unwrap_or_else(|_| too_slow()) }).await
}

fn too_slow() -> JobResult {
    Err(format!("the store has not taken a pack within {UPLOAD_MAX:?}").into())
}

/// Collects extents in the order in which they are to lie, and makes a pack whenever one is full.
pub(super) struct OpenPack<'a> {
    cx: ReplicaContext<'a>,
    extents: Vec<PackedExtent>,
    bytes: u64,
    /// This node was found to see the same store as the mounts.
    is_checked: bool,
}

impl<'a> OpenPack<'a> {
    /// Sends no request to the store unless there is something to pack.
    pub(super) fn new(cx: ReplicaContext<'a>) -> OpenPack<'a> {
        OpenPack { cx, extents: Vec::new(), bytes: 0, is_checked: false }
    }

    fn after_check(cx: ReplicaContext<'a>) -> OpenPack<'a> {
        OpenPack { is_checked: true, ..OpenPack::new(cx) }
    }

    pub(super) async fn add(&mut self, x: PackedExtent) -> JobResult {
        if self.extents.len() == limits::PACK_EXTENTS_MAX || self.bytes + x.extent.len > limits::OBJECT_BYTES_MAX as u64
        {
            self.finish().await?;
        }
        self.bytes += x.extent.len;
        self.extents.push(x);
        Ok(())
    }

    /// Makes a pack of what is collected. Further extents begin the next one.
    pub(super) async fn finish(&mut self) -> JobResult {
        if self.extents.is_empty() {
            return Ok(());
        }
        if !self.is_checked {
            self.cx.store().check_marker().await?;
            self.is_checked = true;
        }
        self.bytes = 0;
        write_pack(&self.cx, std::mem::take(&mut self.extents)).await
    }
}

/// Some data extents of the files up to `last`, with the stamps at which they were laid. Moves `place` behind them.
pub(super) async fn next_extents(
    replica: &Replica,
    place: &mut Option<ExtentPlace>,
    last: Ino,
) -> FsResult<Option<Vec<(PackedExtent, Hlc)>>> {
    let (Some(from), begun) = (*place, Instant::now()) else { return Ok(None) };
    let (found, next) = replica.group.read(|m| m.partition().map(|p| p.data_extents(from, last)))?;
    *place = next;
    // A timer would cost a millisecond for each small file.
    if next.is_some() {
        rest(begun).await
    } else {
        tokio::task::yield_now().await
    }
    Ok(Some(found))
}

async fn command(replica: &Replica, command: Internal) -> FsResult<InternalReply> {
    replica.internal(command, Hlc(0)).await.map_err(|r| r.error)
}

async fn look(replica: &Replica, from: ExtentPlace, wanted: &Wanted<'_>) -> FsResult<Packable> {
    let begun = Instant::now();
    let found = replica.group.read(|m| m.partition().map(|p| p.packable(from, wanted)));
    rest(begun).await;
    found
}

/// Rests as long as something took: at most half of the time goes into packing.
async fn rest(begun: Instant) {
    tokio::time::sleep_until(Instant::now() + begun.elapsed()).await;
}

/// Waits unless all replicas have what this one has, or will have it at once. One that is behind still names the
/// objects that packs empty. Should the partition go on from it alone one day, it needs their bodies.
pub(super) async fn all_follow(replica: &Replica) -> JobResult {
    let now = replica.group.membership().await.map_err(|e| refusal(&e).error)?;
    let behind = replica.group.behind();
    let is_near = |r: &ReplicaId| behind.get(r).is_none_or(|entries| *entries <= limits::LEARNER_BEHIND_MAX);
    let all = now.voters.iter().flatten().all(|r| now.heard.contains(r) && is_near(r));
    if all { Ok(()) } else { Err(Setback::Waits("a replica is behind".into())) }
}

fn bytes_of(extents: &[PackedExtent]) -> u64 {
    extents.iter().map(|x| x.extent.len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: PackRules = PackRules { inline_most: 1000, waste_min: WASTE_MIN, pause_min: Duration::from_secs(10) };

    fn usage(inline_bytes: u64, stored_bytes: u64, live_bytes: u64) -> PartitionUsage {
        PartitionUsage { inline_bytes, stored_bytes, live_bytes, ..PartitionUsage::default() }
    }

    /// The seconds in which walks with this aim begin.
    fn begun(aim: Aim, seconds: u64, usage_at: impl Fn(u64) -> PartitionUsage) -> Vec<u64> {
        let (mut walks, start) = (Walks::default(), Instant::now());
        let begins = |s: &u64| walks.begin(&usage_at(*s), &RULES, start + Duration::from_secs(*s)) == Some(aim);
        (0..seconds).filter(begins).collect()
    }

    #[test]
    fn a_partition_that_is_not_open_is_packed_down_to_16_mib() {
        let aim = |fill, mib: u64| {
            let rules = PackRules::of(&MetanodeSettings::new(""), fill, u64::MAX);
            Walks::default().begin(&usage(mib << 20, 0, 0), &rules, Instant::now())
        };
        assert_eq!(aim(Fill::Open, 17), None);
        for fill in Fill::ALL.into_iter().filter(|fill| *fill != Fill::Open) {
            assert_eq!([aim(fill, 16), aim(fill, 17)], [None, Some(Aim::Inline(16 << 20))], "{fill:?}");
        }
    }

    #[test]
    fn walks_through_objects_become_rare_until_there_is_more_waste() {
        let waste = |s| if s < 1500 { 5 * WASTE_MIN } else { 7 * WASTE_MIN };
        let walks = begun(Aim::Sparse, 1600, |s| usage(0, 8 * WASTE_MIN + waste(s), 8 * WASTE_MIN));
        assert_eq!(walks, [0, 10, 30, 70, 150, 310, 630, 1230, 1500, 1510, 1530, 1570]);
    }

    #[test]
    fn the_pause_of_one_kind_of_walk_holds_up_no_other() {
        let late = |s| usage(if s < 100 { 0 } else { 1001 }, 2 * WASTE_MIN, WASTE_MIN);
        assert_eq!(begun(Aim::Inline(1000), 125, late), [100, 110, 120]);
        assert_eq!(begun(Aim::Sparse, 200, late), [0, 10, 30, 70, 151]);
    }

    #[test]
    fn a_walk_through_small_files_begins_where_the_last_has_stopped_and_goes_round_once() {
        // Each look passes three of ten files.
        let looks = |start: u64| {
            let (start, mut all) = ((Ino(start), 0), Vec::new());
            let (mut circle, mut place) = (Circle { start, has_turned: false }, Some(start));
            while let Some((Ino(from), _)) = place {
                all.push(from);
                place = circle.after((from + 3 < 10).then_some((Ino(from + 3), 0)));
            }
            all
        };
        assert_eq!(looks(0), [0, 3, 6, 9]);
        assert_eq!(looks(5), [5, 8, 0, 3]);
        assert_eq!(looks(99), [99, 0, 3, 6, 9], "the files there were removed");
    }

    #[test]
    fn packing_begins_with_many_small_files_or_much_waste() {
        let aim = |usage| Walks::default().begin(&usage, &RULES, Instant::now());
        assert_eq!(aim(usage(1000, 0, 0)), None);
        assert_eq!(aim(usage(1001, 10 * WASTE_MIN, 0)), Some(Aim::Inline(1000)), "writers need the room");
        assert_eq!(aim(usage(0, WASTE_MIN, 0)), Some(Aim::Sparse));
        assert_eq!(aim(usage(0, WASTE_MIN - 1, 0)), None);
        assert_eq!(aim(usage(0, 3 * WASTE_MIN, 2 * WASTE_MIN)), None, "a third of it is dead");
        assert_eq!(aim(usage(0, 3 * WASTE_MIN, 2 * WASTE_MIN - 2)), Some(Aim::Sparse));
    }
}
