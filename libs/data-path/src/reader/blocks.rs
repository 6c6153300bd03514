//! Frames of objects: verified, cached by bytes, and fetched once for all readers that want them at the same time. What
//! this mount writes is cached, too, so that reading it back costs no request.

use super::external::{Externals, WindowError, is_window};
use crate::{
    disk_cache::DiskCache,
    layout::{self, Damage},
    memory::{COPIES, Room},
    object::{ObjectBody, ObjectStore, Reporting, StoreError},
    settings::DataSettings,
};
use bytes::Bytes;
use fusefs_types::{ObjectId, limits};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use lru::LruCache;
use parking_lot::{Condvar, Mutex};
use std::{
    collections::HashMap,
    ops::Range,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, SemaphorePermit},
};

/// Charge of a cached frame besides its bytes: its places in the table and in the heap.
const FRAME_COST: u64 = 192;
/// Frames of a full object.
pub(super) const OBJECT_FRAMES: u32 = (limits::OBJECT_BYTES_MAX / limits::FRAME_BYTES) as u32;
/// Objects that are fetched for the disk cache alone at the same time. Fewer than there are permits: reads need some.
const WARMED_AT_ONCE: usize = 16;

/// Why frames cannot be had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FetchError {
    /// No such object.
    Missing,
    /// The object ends before these frames.
    Short,
    /// Wrong bytes, twice.
    Corrupt(Damage),
    /// The store failed.
    Store(StoreError),
    /// They are in a source.
    External(WindowError),
}

/// Frames `start..` of one object.
type Run = Arc<(u32, Vec<Bytes>)>;
type Flight = Shared<BoxFuture<'static, Result<Run, FetchError>>>;
type FrameKey = (ObjectId, u32);

struct FrameCache {
    /// Each frame owns its bytes and pins nothing else.
    frames: LruCache<FrameKey, Bytes>,
    /// Memory charged for them.
    bytes: u64,
    flights: HashMap<FrameKey, Flight>,
}

/// Counters of the read path.
#[derive(Debug, Default)]
pub struct ReadStats {
    /// Frames served from memory.
    pub hits: AtomicU64,
    /// Frames that had to be fetched or waited for.
    pub misses: AtomicU64,
    /// Range reads sent.
    pub gets: AtomicU64,
    /// Bytes received.
    pub get_bytes: AtomicU64,
    /// Range reads whose bytes failed verification.
    pub corrupt: AtomicU64,
    /// Reads that failed because what the store has is missing or wrong.
    pub lost: AtomicU64,
    /// Extent maps fetched.
    pub maps: AtomicU64,
    /// Frames evicted.
    pub evicted: AtomicU64,
}

pub(crate) struct Blocks {
    store: Arc<dyn ObjectStore>,
    /// Is notified of responses with wrong bytes, while the data path reports faults of the store.
    reporting: Weak<Reporting>,
    disk: Option<Arc<DiskCache>>,
    /// Each for a part of all objects: many small files share one, and its frames are fetched once.
    warming: [tokio::sync::Mutex<()>; WARMED_AT_ONCE],
    inner: Mutex<FrameCache>,
    budget: u64,
    /// Memory that waiting writes have taken from the budget.
    lent: AtomicU64,
    /// Memory that sweeps have added to it.
    borrowed: AtomicU64,
    /// Wakes threads that wait for lent memory.
    returned: Condvar,
    run_max: u32,
    permits: Semaphore,
    bodies: Arc<Room>,
    runtime: Handle,
    pub stats: ReadStats,
    pub externals: Externals,
}

impl Blocks {
    pub fn new(
        store: Arc<dyn ObjectStore>,
        reporting: Weak<Reporting>,
        disk: Option<Arc<DiskCache>>,
        settings: &DataSettings,
        bodies: Arc<Room>,
        runtime: Handle,
    ) -> Arc<Blocks> {
        let (budget, fetches, fetch_bytes) = (settings.cache_bytes, settings.fetches_max, settings.fetch_bytes);
        let inner = FrameCache { frames: LruCache::unbounded(), bytes: 0, flights: HashMap::new() };
        Arc::new(Blocks {
            store,
            reporting,
            disk,
            warming: std::array::from_fn(|_| tokio::sync::Mutex::default()),
            inner: Mutex::new(inner),
            budget,
            lent: AtomicU64::new(0),
            borrowed: AtomicU64::new(0),
            returned: Condvar::new(),
            run_max: (fetch_bytes / layout::FRAME).clamp(1, 64) as u32,
            permits: Semaphore::new(fetches.max(1)),
            bodies,
            runtime,
            stats: ReadStats::default(),
            externals: Externals::new(settings),
        })
    }

    /// Frames from memory only.
    pub fn cached(&self, id: &ObjectId, frames: Range<u32>) -> Option<Vec<Bytes>> {
        let mut inner = self.inner.lock();
        frames.map(|f| inner.frames.get(&(*id, f)).cloned()).collect()
    }

    /// Whether one of these frames needs a request to the store that has not begun.
    pub fn lacks(&self, id: ObjectId, frames: &Range<u32>) -> bool {
        let inner = self.inner.lock();
        let is_near = frames.clone().all(|f| inner.frames.contains(&(id, f)) || inner.flights.contains_key(&(id, f)));
        drop(inner);
        !is_near && self.disk.as_ref().is_none_or(|disk| !disk.missing(id, frames).is_empty())
    }

    /// Whether all these frames are in memory or on their way there. If so, they are the last to be evicted.
    pub fn keep_if_near(&self, id: ObjectId, frames: &Range<u32>) -> bool {
        let mut inner = self.inner.lock();
        frames.clone().all(|f| inner.frames.get(&(id, f)).is_some() || inner.flights.contains_key(&(id, f)))
    }

    /// Frames of the longest request that is not for a whole object.
    pub fn run_max(&self) -> u32 {
        self.run_max
    }

    /// Begins to fetch those of these frames that are not in memory.
    pub fn begin(self: &Arc<Self>, id: ObjectId, frames: &Range<u32>) {
        self.take_off(id, frames, self.run_max, &mut vec![None; frames.len()], &ReadStats::default());
    }

    /// Fetches an object of unknown length. That takes one request from its start: a later one might begin behind its
    /// end. Errors are left to the reads that need its frames.
    pub async fn fetch_whole(self: &Arc<Self>, id: ObjectId) {
        let flight = self.launch_from(&mut self.inner.lock(), id, 0..OBJECT_FRAMES, false);
        let _ = flight.await;
    }

    /// Frames of an object. Fewer than asked for when the object ends before.
    pub async fn frames(self: &Arc<Self>, id: ObjectId, frames: Range<u32>) -> Result<Vec<Bytes>, FetchError> {
        self.frames_by(id, frames, self.run_max).await
    }

    /// As [`Blocks::frames`], with requests of up to `run_max` frames.
    pub async fn frames_by(
        self: &Arc<Self>,
        id: ObjectId,
        frames: Range<u32>,
        run_max: u32,
    ) -> Result<Vec<Bytes>, FetchError> {
        let mut got: Vec<Option<Bytes>> = vec![None; frames.len()];
        let wanted = &frames;
        let flights = self.take_off(id, wanted, run_max, &mut got, &self.stats).into_iter().map(|flight| async move {
            // Others may still be on their way, and until then a whole object would be held for one frame.
            let run = flight.await?;
            let landed = (run.0..).zip(&run.1).filter(|(frame, _)| wanted.contains(frame));
            Ok::<Vec<_>, FetchError>(landed.map(|(frame, b)| (frame - wanted.start, b.clone())).collect())
        });
        for landed in futures::future::join_all(flights).await {
            for (at, b) in landed? {
                got[at as usize] = Some(b);
            }
        }
        Ok(got.into_iter().map_while(|b| b).collect())
    }

    /// Starts (or joins) the fetches of what is not cached.
    fn take_off(
        self: &Arc<Self>,
        id: ObjectId,
        frames: &Range<u32>,
        run_max: u32,
        got: &mut [Option<Bytes>],
        stats: &ReadStats,
    ) -> Vec<Flight> {
        let mut flights: Vec<Flight> = Vec::new();
        let mut inner = self.inner.lock();
        let mut missing: Option<Range<u32>> = None;
        for (slot, f) in got.iter_mut().zip(frames.clone()) {
            if let Some(b) = inner.frames.get(&(id, f)) {
                *slot = Some(b.clone());
                stats.hits.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            stats.misses.fetch_add(1, Ordering::Relaxed);
            if let Some(flight) = inner.flights.get(&(id, f)) {
                if !flights.last().is_some_and(|l| l.ptr_eq(flight)) {
                    flights.push(flight.clone());
                }
                continue;
            }
            match &mut missing {
                Some(r) if r.end == f && r.end - r.start < run_max => r.end = f + 1,
                _ => {
                    if let Some(r) = missing.replace(f..f + 1) {
                        flights.push(self.launch(&mut inner, id, r));
                    }
                }
            }
        }
        if let Some(r) = missing {
            flights.push(self.launch(&mut inner, id, r));
        }
        flights
    }

    fn launch(self: &Arc<Self>, inner: &mut FrameCache, id: ObjectId, run: Range<u32>) -> Flight {
        self.launch_from(inner, id, run, true)
    }

    fn launch_from(
        self: &Arc<Self>,
        inner: &mut FrameCache,
        id: ObjectId,
        run: Range<u32>,
        tries_disk: bool,
    ) -> Flight {
        let (this, frames) = (self.clone(), run.clone());
        let flight = async move {
            let done = this.fetch(id, &frames, tries_disk).await;
            this.land(id, &frames, done)
        };
        let flight = flight.boxed().shared();
        for f in run {
            inner.flights.insert((id, f), flight.clone());
        }
        self.runtime.spawn(flight.clone()); // goes on even when the reader gives up
        flight
    }

    /// Frames from the disk, and from the store those behind them.
    async fn fetch(&self, id: ObjectId, run: &Range<u32>, tries_disk: bool) -> Result<Vec<Bytes>, FetchError> {
        let _room = self.room_for(id, run).await;
        let mut found = match &self.disk {
            Some(disk) if tries_disk => disk.read(id, run).await,
            _ => Vec::new(),
        };
        let rest = run.start + found.len() as u32..run.end;
        if !rest.is_empty() {
            let (body, frames) = self.get(id, &rest).await?;
            found.extend(frames);
            if let Some(disk) = &self.disk {
                disk.keep(id, rest.start, body.parts().to_vec());
            }
        }
        Ok(found)
    }

    /// The turn of a request, and memory for a body with these frames. No semaphore is ever closed.
    async fn room_for(&self, id: ObjectId, run: &Range<u32>) -> [Option<SemaphorePermit<'_>>; 3] {
        let range = layout::byte_range(run);
        let bytes = (range.end - range.start) * COPIES;
        [self.externals.turn(id, bytes).await, self.permits.acquire().await.ok(), self.bodies.take(bytes).await]
    }

    /// As [`Blocks::get`], from a source. Only a disk cache needs the body.
    async fn get_window(&self, id: ObjectId, run: &Range<u32>) -> Result<(ObjectBody, Vec<Bytes>), FetchError> {
        self.stats.gets.fetch_add(1, Ordering::Relaxed);
        let frames = self.externals.frames(id, run).await.map_err(FetchError::External)?;
        self.stats.get_bytes.fetch_add(frames.iter().map(|frame| frame.len() as u64).sum(), Ordering::Relaxed);
        let kept = run.clone().zip(&frames).filter(|_| self.disk.is_some());
        let body = ObjectBody::new(kept.map(|(number, data)| layout::framed(&id, number, data)).collect());
        if frames.is_empty() { Err(FetchError::Short) } else { Ok((body, frames)) }
    }

    /// Frames from the store: the body, and the verified frames in it. Each is a part of its own: a slice of a joined
    /// body would pin all of it while a single frame is in use.
    async fn get(&self, id: ObjectId, run: &Range<u32>) -> Result<(ObjectBody, Vec<Bytes>), FetchError> {
        if is_window(id) {
            return Box::pin(self.get_window(id, run)).await;
        }
        let range = layout::byte_range(run);
        let mut wrong = FetchError::Short;
        for _ in 0..2 {
            self.stats.gets.fetch_add(1, Ordering::Relaxed);
            wrong = match self.store.get_parts(&id.key(), range.clone(), layout::STRIDE as usize).await {
                Ok(body) => {
                    self.stats.get_bytes.fetch_add(body.len(), Ordering::Relaxed);
                    match layout::decode_parts(&id, run, body.parts()) {
                        Ok(f) if !f.is_empty() => return Ok((body, f)),
                        Ok(_) => FetchError::Short,
                        Err(_) => FetchError::Corrupt(layout::damage(&id, run, &body.join())),
                    }
                }
                Err(StoreError::Damaged) => FetchError::Corrupt(Damage { bytes: range.clone(), expected: 0, found: 0 }),
                Err(StoreError::NotFound) => return Err(FetchError::Missing),
                Err(e) => return Err(FetchError::Store(e)),
            };
            // If this repeats, the read fails, and the reader reports it.
            self.stats.corrupt.fetch_add(1, Ordering::Relaxed);
            if let Some(reporting) = self.reporting.upgrade() {
                reporting.wrong_reply();
            }
        }
        Err(wrong)
    }

    /// Fetches frames into the disk cache, past the memory. Returns the bytes that the store sent.
    pub async fn warm(&self, id: ObjectId, frames: &Range<u32>) -> Result<u64, FetchError> {
        let Some(disk) = &self.disk else { return Ok(0) };
        let _turn = self.warming[(id.counter % WARMED_AT_ONCE as u64) as usize].lock().await;
        let mut fetched = 0;
        for run in disk.missing(id, frames) {
            let range = layout::byte_range(&run);
            // First the disk, so that its slowness holds nothing that reads need.
            let Some(room) = disk.room_for(range.end - range.start).await else { break };

            let _room = self.room_for(id, &run).await;
            let (body, _) = self.get(id, &run).await?;
            fetched += body.len();
            disk.keep_in(room, id, run.start, body.parts().to_vec());
        }
        if fetched > 0 {
            disk.settled().await; // the next file in this object finds it on the disk
        }
        Ok(fetched)
    }

    /// The cache on a local disk.
    pub fn disk(&self) -> Option<&Arc<DiskCache>> {
        self.disk.as_ref()
    }

    fn land(&self, id: ObjectId, run: &Range<u32>, done: Result<Vec<Bytes>, FetchError>) -> Result<Run, FetchError> {
        let mut inner = self.inner.lock();
        for f in run.clone() {
            inner.flights.remove(&(id, f));
        }
        let frames = done?;
        for (frame, b) in (run.start..).zip(&frames) {
            inner.put((id, frame), b.clone());
        }
        self.shrink(&mut inner);
        Ok(Arc::new((run.start, frames)))
    }

    /// Takes the frames of an object that this mount has just stored: 0 copies, 0 requests. Nothing when the object is
    /// larger than the whole cache.
    pub fn keep(&self, id: ObjectId, body: &ObjectBody) {
        if let Some(disk) = &self.disk {
            disk.keep(id, 0, body.parts().iter().skip(1).cloned().collect()); // the first part is the header
        }
        if body.len() > self.room() {
            return;
        }
        let mut inner = self.inner.lock();
        for (frame, b) in (0..).zip(layout::plain_frames(body.parts())) {
            inner.put((id, frame), b);
        }
        self.shrink(&mut inner);
    }

    /// Bytes that the cache may have now, without borrowed ones.
    pub fn room(&self) -> u64 {
        self.budget.saturating_sub(self.lent.load(Ordering::Acquire))
    }

    fn shrink(&self, inner: &mut FrameCache) {
        let room = self.room().saturating_add(self.borrowed.load(Ordering::Relaxed));
        while inner.bytes > room {
            let Some((_, b)) = inner.frames.pop_lru() else { break };
            inner.bytes -= cost(&b);
            self.stats.evicted.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Lets the cache have so many bytes beyond its room.
    pub fn borrow(&self, bytes: u64) {
        if self.borrowed.swap(bytes, Ordering::Relaxed) > bytes {
            self.shrink(&mut self.inner.lock());
        }
    }

    /// Whether it may exceed its room.
    pub fn borrows(&self) -> bool {
        self.borrowed.load(Ordering::Relaxed) > 0
    }

    /// Makes room for bytes that are held elsewhere, until [`Blocks::give_back`].
    pub fn lend(&self, bytes: u64) {
        self.lent.fetch_add(bytes, Ordering::AcqRel);
        self.shrink(&mut self.inner.lock());
    }

    /// Ends a [`Blocks::lend`].
    pub fn give_back(&self, bytes: u64) {
        let _inner = self.inner.lock(); // a thread in `wait_to_lend` sees it or is woken
        self.lent.fetch_sub(bytes, Ordering::AcqRel);
        self.returned.notify_all();
    }

    /// Waits until so many bytes more can be lent; when none are lent, any number can. False: not within `patience`.
    pub fn wait_to_lend(&self, bytes: u64, patience: Duration) -> bool {
        let fits = || {
            let lent = self.lent.load(Ordering::Acquire);
            lent == 0 || lent + bytes <= self.budget
        };
        fits() || {
            let mut inner = self.inner.lock();
            !self.returned.wait_while_for(&mut inner, |_| !fits(), patience).timed_out()
        }
    }

    /// Whether a whole file of so many bytes fits into the cache.
    pub fn holds(&self, bytes: u64) -> bool {
        bytes.saturating_add(bytes.div_ceil(layout::FRAME) * FRAME_COST) <= self.budget
    }

    /// These frames are the first to go when there is no room, the last of them first.
    pub fn demote(&self, id: ObjectId, frames: impl ExactSizeIterator<Item = u32>) {
        if frames.len() == 0 {
            return; // small reads
        }
        let mut inner = self.inner.lock();
        for f in frames {
            inner.frames.demote(&(id, f));
        }
    }

    /// Memory charged for cached frames, in bytes.
    pub fn cached_bytes(&self) -> u64 {
        self.inner.lock().bytes
    }

    /// Forgets cached frames of an object (they turned out useless).
    pub fn forget(&self, id: ObjectId, frames: impl IntoIterator<Item = u32>) {
        let mut inner = self.inner.lock();
        for f in frames {
            if let Some(b) = inner.frames.pop(&(id, f)) {
                inner.bytes -= cost(&b);
            }
        }
    }
}

impl FrameCache {
    fn put(&mut self, key: FrameKey, frame: Bytes) {
        self.bytes += cost(&frame);
        if let Some(old) = self.frames.put(key, frame) {
            self.bytes -= cost(&old);
        }
    }
}

fn cost(frame: &Bytes) -> u64 {
    frame.len() as u64 + FRAME_COST
}
