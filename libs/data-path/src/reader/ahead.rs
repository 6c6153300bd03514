//! Read-ahead: shows each read to the planners (`streams`, `sweeps`, `pack_reads`), and fetches what they ask for.
//! Best effort: errors are met again, and reported, by the read that needs the bytes.

use super::{
    DataReader, ReadPlan,
    blocks::OBJECT_FRAMES,
    external::is_external,
    loan::{self, Loan},
    pack_reads::PackReads,
    streams::{FetchAhead, FileRead, Pattern, ReadAhead},
    sweep::{FilePart, Sweep, SweepMemory},
    sweeps::{self, SetKey, SweepStep, Sweeps},
    wanted::WantedBytes,
};
use crate::{Deadline, layout, memory::COPIES, settings::DataSettings};
use fusefs_types::{Extent, FsResult, Ino, ObjectId, Source, limits};
use parking_lot::Mutex;
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// How long read-ahead waits for metadata.
const METADATA_WAIT: Duration = Duration::from_secs(30);
/// Larger files are left to their own read-ahead.
const SIBLING_BYTES_MAX: u64 = 16 << 20;
/// Parts of a sweep whose extents are asked for at a time.
const LOCATED_AT_ONCE: usize = 32;
/// Unwanted frames between two wanted ones that cost less than another request.
const GAP_FRAMES: u32 = 2;

/// Frames that may be on their way.
struct FrameTurns {
    frames: Arc<Semaphore>,
    /// What the smallest request counts.
    least: u32,
}

impl FrameTurns {
    /// One object always may be on its way.
    fn new(frames: u64, requests: usize) -> FrameTurns {
        let frames = frames.clamp(u64::from(OBJECT_FRAMES), u64::from(u16::MAX)) as usize;
        FrameTurns { frames: Arc::new(Semaphore::new(frames)), least: (frames / requests.clamp(1, frames)) as u32 }
    }

    async fn take(&self, frames: u32) -> Option<OwnedSemaphorePermit> {
        self.frames.clone().acquire_many_owned(frames.max(self.least)).await.ok()
    }

    /// If there is no turn here at once, one that `spare` has at once will do.
    async fn take_or(&self, spare: Option<&FrameTurns>, frames: u32) -> Option<OwnedSemaphorePermit> {
        let at_once = |turns: &FrameTurns| turns.frames.clone().try_acquire_many_owned(frames.max(turns.least)).ok();
        match spare.and_then(|spare| at_once(self).or_else(|| at_once(spare))) {
            Some(turn) => Some(turn),
            None => self.take(frames).await,
        }
    }
}

/// Where a request takes its turn, and where it may take a spare one.
type Bound<'a> = (&'a FrameTurns, Option<&'a FrameTurns>);

/// The planners of one mount, and the bounds of their requests.
pub(super) struct Planners {
    streams: Mutex<ReadAhead>,
    sweeps: Mutex<Sweeps>,
    packs: Mutex<PackReads>,
    wanted: Mutex<WantedBytes>,
    loan: Loan,
    /// Of all read-ahead but runs. Memory and requests for as much are left to those and to reads that wait.
    turns: FrameTurns,
    /// The part of that for sweeps, which must not hold up the file that is being read.
    sweep_turns: FrameTurns,
    /// For a run that has begun. The program waits for it next, so all of its requests should leave at once. Long
    /// streams take what is free here when `turns` has none.
    run_turns: FrameTurns,
    /// Uploads keep their room although streams do so.
    has_spare_turns: bool,
}

impl Planners {
    pub fn new(settings: &DataSettings) -> Planners {
        let (frames, requests) = (settings.bodies_bytes / 2 / COPIES / layout::FRAME, settings.fetches_max / 2);
        Planners {
            streams: Mutex::new(ReadAhead::new(settings.readahead_bytes)),
            sweeps: Mutex::default(),
            packs: Mutex::default(),
            wanted: Mutex::new(WantedBytes::new()),
            loan: Loan::new(settings.available_memory),
            turns: FrameTurns::new(frames, requests),
            sweep_turns: FrameTurns::new(frames * 3 / 4, requests * 3 / 4),
            run_turns: FrameTurns::new(frames / 2, requests / 2),
            has_spare_turns: frames / 2 >= u64::from(OBJECT_FRAMES),
        }
    }
}

/// The frames of these extents as few ranges, in the order of their first use.
pub(super) fn coalesce<'a>(extents: impl Iterator<Item = &'a Extent>) -> Vec<(ObjectId, Range<u32>)> {
    let frames = extents.enumerate().filter_map(|(place, x)| match x.source {
        Source::Object { id, skip, .. } => Some((id, layout::frames_of(skip, x.len), place)),
        Source::Inline { .. } | Source::Zero | Source::External { .. } => None,
    });
    let mut runs: Vec<_> = frames.collect();
    runs.sort_unstable_by_key(|(id, frames, _)| (*id, frames.start));
    runs.dedup_by(|next, run| {
        let joins = next.0 == run.0 && next.1.start <= run.1.end.saturating_add(GAP_FRAMES);
        if joins {
            (run.1.end, run.2) = (run.1.end.max(next.1.end), run.2.min(next.2));
        }
        joins
    });
    runs.sort_unstable_by_key(|(.., place)| *place);
    runs.into_iter().map(|(id, frames, _)| (id, frames)).collect()
}

impl DataReader {
    /// Follows a read, and fetches ahead in the background. `plan`: None if uncommitted bytes were enough. Returns
    /// whether the bytes of this read should be the first to leave the cache.
    pub(super) fn follow(self: &Arc<Self>, ino: Ino, read: &FileRead, plan: Option<&ReadPlan>) -> bool {
        if self.settings.readahead_bytes == 0 || read.len == 0 {
            return false;
        }
        // What is fetched ahead must not drive out what was fetched ahead before it.
        let (memory, now) = (self.blocks.room() / 2, Instant::now());
        let ahead = self.planners.streams.lock().on_read(ino, read, memory, now);
        let is_run = ahead.as_ref().is_some_and(|ahead| ahead.pattern == Pattern::Run);
        let part = FilePart { ino, range: read.offset..read.offset + read.len };
        let step = plan.and_then(|plan| self.follow_sweep(&part, plan, read.missed, now));
        let SweepStep { is_crowded, is_new, is_selective, .. } = step.unwrap_or_default();
        if let Some(ahead) = ahead {
            self.begin_ahead(ino, ahead, is_crowded && is_new);
        }
        let Some(plan) = plan else { return false };
        if read.missed {
            self.watch_set(&part, plan.size, is_run, now);
        }
        // A sweep that needs the whole cache knows better which neighbors are unread.
        if !is_crowded && !is_selective && memory >= 4 * limits::OBJECT_BYTES_MAX as u64 {
            self.follow_packs(ino, plan, read.missed);
        }
        is_crowded
    }

    /// `only_unread`: this is the first pass over a file that exceeds the cache. What was read of it may have left the
    /// cache, but the kernel has that and will not ask again.
    fn begin_ahead(self: &Arc<Self>, ino: Ino, ahead: FetchAhead, only_unread: bool) {
        let is_dense = !matches!(ahead.pattern, Pattern::Strided(_));
        let asked = FilePart { ino, range: ahead.range.clone() };
        let unread = (only_unread && is_dense).then(|| self.planners.sweeps.lock().unread_in(&asked)).flatten();
        self.in_background(move |this| async move {
            for range in unread.unwrap_or_else(|| vec![asked.range]) {
                this.fetch_ahead(ino, FetchAhead { range, ..ahead }).await;
            }
        });
    }

    /// These plain bytes of an object were read in a set that exceeds the cache. Their frames are the first to go,
    /// unless a sweep wants more of them, or the file goes on (`has_more`) in the last one.
    pub(super) fn consumed_in_sweep(&self, id: ObjectId, bytes: &Range<u64>, has_more: bool) {
        let mut spent = self.planners.wanted.lock().take(id, bytes);
        spent.retain(|frame| !has_more || (u64::from(*frame) + 1) * layout::FRAME <= bytes.end);
        if self.blocks.borrows() {
            self.blocks.forget(id, spent.extract_if(.., |frame| u64::from(*frame) * layout::FRAME >= bytes.start));
        }
        self.blocks.demote(id, spent.into_iter());
    }

    /// Bytes that sweeps may have fetched and unread.
    fn sweep_memory(&self) -> SweepMemory {
        SweepMemory { cache: self.blocks.room() / 8 * 7, loan: self.planners.loan.limit() }
    }

    /// Lets the cache have what these sweeps have borrowed. The caller's lock keeps the updates in order.
    fn account_loan(&self, sweeps: &Sweeps) {
        self.blocks.borrow(sweeps.borrowed().min(self.planners.loan.limit()));
    }

    /// Adapts the loan to the available memory and to the sweeps that are left. Returns the bytes that the cache has
    /// beyond its size; None: the loan is closed.
    fn review_loan(&self) -> Option<u64> {
        let held = || self.blocks.cached_bytes().saturating_sub(self.settings.cache_bytes);
        self.planners.loan.review(held());
        let mut sweeps = self.planners.sweeps.lock();
        sweeps.forget_old(Instant::now());
        self.account_loan(&sweeps);
        if sweeps.is_empty() {
            self.planners.loan.close();
        }
        (!sweeps.is_empty()).then(held)
    }

    /// Whether a read needs frames of a pack that no sweep has asked for.
    fn has_unwanted_pack(&self, plan: &ReadPlan) -> bool {
        let wanted = self.planners.wanted.lock();
        plan.parts.iter().any(|(x, _)| match x.source {
            Source::Object { id, skip, .. } => {
                id.is_pack() && wanted.narrow(id, layout::frames_of(skip, x.len)).is_none()
            }
            Source::Inline { .. } | Source::Zero | Source::External { .. } => false,
        })
    }

    fn follow_sweep(
        self: &Arc<Self>,
        read: &FilePart,
        plan: &ReadPlan,
        missed: bool,
        now: Instant,
    ) -> Option<SweepStep> {
        let may_have_moved = missed && self.has_unwanted_pack(plan);
        let mut step = {
            let mut sweeps = self.planners.sweeps.lock();
            sweeps.forget_old(now);
            if sweeps.is_empty() {
                return None;
            }
            let own = Some(SetKey::File(read.ino)).filter(|key| sweeps.has(*key));
            let key = own.or_else(|| self.metadata.directory_of(read.ino).map(SetKey::Directory))?;
            let mut step = sweeps.on_read(key, read, missed, self.sweep_memory(), now);
            // In a set that fits the cache, `follow_packs` fetches the neighbors.
            if may_have_moved && step.is_crowded && step.is_new {
                step.fetch.splice(..0, sweeps.moved_with(key, read));
            }
            self.account_loan(&sweeps);
            step
        };
        if step.is_crowded && self.planners.loan.open() {
            let reader = Arc::downgrade(self);
            self.runtime.spawn(loan::tend(move || reader.upgrade()?.review_loan()));
        }
        if !step.fetch.is_empty() {
            let parts = std::mem::take(&mut step.fetch);
            self.in_background(move |this| async move { this.fetch_parts(parts).await });
        }
        Some(step)
    }

    /// Counts a miss towards a sweep of the file's directory, or of the file itself if it is read in long runs.
    fn watch_set(self: &Arc<Self>, read: &FilePart, size: u64, is_run: bool, now: Instant) {
        let largest = SIBLING_BYTES_MAX.min(self.sweep_memory().cache / 4);
        let key = if size <= largest {
            self.metadata.directory_of(read.ino).map(SetKey::Directory)
        } else {
            is_run.then_some(SetKey::File(read.ino))
        };
        let Some(key) = key.filter(|key| self.planners.sweeps.lock().missed(*key, read, now)) else { return };
        // Most small files are inline, unless this one shows that they are packed.
        let inline = limits::INLINE_COMMIT_BYTES_MAX as u64;
        let sizes = if size <= inline { 1 } else { inline + 1 }..=largest;
        self.in_background(move |this| async move {
            let sweep = match key {
                SetKey::File(ino) => sweeps::of_pieces(ino, size),
                SetKey::Directory(dir) => {
                    let files =
                        Deadline::after(METADATA_WAIT).wait(this.metadata.files_in(dir, sweeps::NAMES_MAX)).await;
                    files.and_then(Result::ok).map(|files| sweeps::of_files(files, &sizes))
                }
            };
            let sweep = sweep.unwrap_or_else(|| Sweep::new(Vec::new(), &[], 0));
            let first = this.planners.sweeps.lock().begin(key, sweep, this.sweep_memory());
            this.fetch_parts(first).await;
        });
    }

    fn follow_packs(self: &Arc<Self>, ino: Ino, plan: &ReadPlan, missed: bool) {
        for (x, _) in &plan.parts {
            let Source::Object { id, skip, .. } = x.source else { continue };
            let missed = missed && id.is_pack() && self.blocks.lacks(id, &layout::frames_of(skip, x.len));
            if id.is_pack() && self.planners.packs.lock().on_read(id, ino, x.len, missed) {
                self.in_background(move |this| async move {
                    let _turn = this.planners.turns.take(OBJECT_FRAMES).await;
                    this.blocks.fetch_whole(id).await;
                });
            }
        }
    }

    /// The task must not keep the reader alive: it would never be dropped while a store hangs.
    fn in_background<F: Future<Output = ()> + Send>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Self>) -> F + Send + 'static,
    ) {
        let (weak, cancel) = (Arc::downgrade(self), self.cancel.clone());
        self.runtime.spawn(async move {
            let Some(this) = weak.upgrade() else { return };
            tokio::select! { biased; () = cancel.cancelled() => {}, () = work(this) => {} }
        });
    }

    async fn fetch_ahead(&self, ino: Ino, FetchAhead { range, whole_objects, pattern }: FetchAhead) {
        let turns = if pattern == Pattern::Run { &self.planners.run_turns } else { &self.planners.turns };
        let bound = (turns, (whole_objects && self.planners.has_spare_turns).then_some(&self.planners.run_turns));
        let Pattern::Strided(stride) = pattern else { return self.fetch_range(ino, range, whole_objects, bound).await };
        for record in stride.records(range) {
            self.fetch_range(ino, record, whole_objects, bound).await;
        }
    }

    /// Begins the requests for a range of a file. `whole_objects`: one for each object, also for one that ends behind
    /// the range. The next range then finds its beginning on the way.
    async fn fetch_range(&self, ino: Ino, range: Range<u64>, whole_objects: bool, bound: Bound<'_>) {
        let (deadline, mut at) = (&Deadline::after(METADATA_WAIT), range.start);
        let (run, beyond) =
            if whole_objects { (OBJECT_FRAMES, limits::OBJECT_BYTES_MAX as u64) } else { (self.blocks.run_max(), 0) };
        while at < range.end.min(limits::FILE_SIZE_MAX) {
            let len = (range.end - at).saturating_add(beyond);
            let view = match self.maps.view(ino, at, len) {
                Some(v) => v,
                None => match self.fetch_map(ino, at, len, deadline).await {
                    Ok(v) => v,
                    Err(_) => return,
                },
            };
            let mut frames = coalesce(view.parts.iter().map(|(x, _)| x).filter(|x| x.offset < range.end));
            // Joining a request would hold a turn until that ends.
            frames.retain(|(id, frames)| !whole_objects || !self.blocks.keep_if_near(*id, frames));
            self.fetch_frames(frames, run, &[bound], |_, all| Some(all)).await;
            if view.end <= at || view.end >= view.size {
                return;
            }
            at = view.end;
        }
    }

    /// External extents need their records, which only a whole map has.
    async fn locate(&self, FilePart { ino, range }: &FilePart) -> FsResult<Vec<Extent>> {
        let extents = self.metadata.locate(*ino, range.start, range.end - range.start).await?;
        if !extents.iter().any(is_external) {
            return Ok(extents);
        }
        let map = self.metadata.extents(*ino, range.start, range.end - range.start).await?;
        Ok(self.blocks.externals.present(map)?.extents)
    }

    /// Begins the requests for the parts of a sweep. Their extents are not cached: each open brings them anyway.
    async fn fetch_parts(&self, mut parts: Vec<FilePart>) {
        parts.dedup_by(|next, part| {
            let joins = next.ino == part.ino && next.range.start == part.range.end;
            part.range.end = if joins { next.range.end } else { part.range.end };
            joins
        });
        for some in parts.chunks(LOCATED_AT_ONCE) {
            let asked = some.iter().map(|part| self.locate(part));
            let Some(found) = Deadline::after(METADATA_WAIT).wait(futures::future::join_all(asked)).await else {
                return;
            };
            let (wanted, memory) = (&self.planners.wanted, self.settings.cache_bytes + self.planners.loan.limit());
            for x in found.iter().flatten().flatten() {
                if let Source::Object { id, skip, .. } = x.source {
                    wanted.lock().add(id, &(skip..skip.saturating_add(x.len)), memory);
                }
            }
            let frames = coalesce(found.iter().flatten().flatten());
            let is_one_file = some.windows(2).all(|pair| pair[0].ino == pair[1].ino);
            let run = if is_one_file { OBJECT_FRAMES } else { self.blocks.run_max() };
            let bounds = [(&self.planners.sweep_turns, None), (&self.planners.turns, None)];
            self.fetch_frames(frames, run, &bounds, |id, frames| wanted.lock().narrow(id, frames)).await;
        }
    }

    /// Each request takes its turn from all `bounds`, in their order. `still_wanted` says what is left of it by then.
    async fn fetch_frames(
        &self,
        frames: Vec<(ObjectId, Range<u32>)>,
        run: u32,
        bounds: &[Bound<'_>],
        still_wanted: impl Fn(ObjectId, Range<u32>) -> Option<Range<u32>>,
    ) {
        for (id, frames) in frames {
            for from in frames.clone().step_by(run as usize) {
                let (blocks, to) = (self.blocks.clone(), frames.end.min(from.saturating_add(run)));
                let mut turns = Vec::with_capacity(bounds.len());
                for (own, spare) in bounds {
                    turns.push(own.take_or(*spare, to - from).await);
                }
                let Some(frames) = still_wanted(id, from..to) else { continue };
                self.runtime.spawn(async move {
                    let _ = blocks.frames_by(id, frames, run).await;
                    drop(turns);
                });
            }
        }
    }
}
