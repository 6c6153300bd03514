//! File data on a local disk, below the memory of the client: what was read or written here is read again without the
//! object store, also by the next client and after a reboot (docs/mounting/cache.md). A read from it is CPU-bound and
//! slower than its disk, because the kernel fills two page caches and copies each byte three times.
//!
//! - The cache is a row of files that are only appended to. When there is no room, the oldest one goes as a whole, and
//!   what was read from it moves to the newest one.
//! - Frames lie there as in their objects, with their checksums. A wrong one is forgotten, and comes from the store.
//! - It is only a cache: no error of its disk reaches an application, nothing is synced, and no application waits for a
//!   write to it. A read that takes too long is given up for one of the store.

mod files;
mod index;
mod seals;
#[cfg(test)]
mod tests;
mod writer;

use crate::layout;
use bytes::Bytes;
use fusefs_types::{ClusterId, ObjectId, StoreId, VolumeId, cluster::SecretKey, limits};
use index::{Index, Piece, RUN_BYTES_MAX, RUN_COST};
use parking_lot::Mutex;
use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, Sender},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};
use writer::{CacheWriter, Job, NewRun};

/// The cache consists of about so many files.
const FILES: u64 = 64;
/// Most memory for frames that wait to be written.
const QUEUE_BYTES_MAX: u64 = 16 << 20;
/// An index that needs one part of so many of its memory lends the others to the queue. Large files need little of
/// it, and their read-ahead arrives in bursts.
const INDEX_PARTS: u64 = 8;
/// Bytes of one permit of the queue.
const UNIT: u64 = 4096;
/// Reads that wait for the disk at a time. More than there are fetches, so only a disk that hangs has them all.
const READS_MAX: usize = 64;
/// How long a read may take before the store is asked.
const PATIENCE: Duration = Duration::from_secs(1);
/// A sixth of the disk stays free: kubelet removes pods when 10 or 15 % are left.
const FREE_PARTS: u64 = 6;
/// A disk that has completed no read within [`PATIENCE`] is left alone for this long.
const REST: Duration = Duration::from_secs(30);
/// How long a caller that wants its frames on the disk waits for it.
const WRITTEN_MAX: Duration = Duration::from_secs(30);

/// Whose objects they are: clusters may have objects of the same name, also one after the other in the same bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheOwner {
    pub cluster: ClusterId,
    pub volume: VolumeId,
    pub store: StoreId,
}

/// Settings of a [`DiskCache`].
#[derive(Clone, Debug)]
pub struct DiskCacheSettings {
    /// Its directory, which is made if it is missing. One mount uses it at a time.
    pub dir: PathBuf,
    /// Bytes that its files may have.
    pub bytes: u64,
    /// Bytes of memory for its index, and for what waits to be written.
    pub memory: u64,
    /// The session's grant has it.
    pub owner: CacheOwner,
    /// The data key of an encrypted store.
    pub key: Option<SecretKey>,
    /// How long a read may take before the store is asked.
    pub patience: Duration,
    /// One part of so many of its disk stays free.
    pub free_parts: u64,
}

impl DiskCacheSettings {
    /// Of a directory. The rest is as usual.
    pub fn new(dir: impl Into<PathBuf>, bytes: u64, memory: u64) -> DiskCacheSettings {
        let (dir, bytes, owner) = (dir.into(), bytes.max(limits::DISK_CACHE_BYTES_MIN), CacheOwner::default());
        DiskCacheSettings { dir, bytes, memory, owner, key: None, patience: PATIENCE, free_parts: FREE_PARTS }
    }

    /// What follows a run of so many frames.
    fn seal_bytes(&self, frames: u32) -> u64 {
        self.key.as_ref().map_or(0, |_| u64::from(frames) * crate::coding::SEAL_BYTES as u64)
    }

    fn queue_bytes(&self) -> u64 {
        (self.memory / 2).clamp(UNIT, QUEUE_BYTES_MAX)
    }
}

/// Counters of a [`DiskCache`].
#[derive(Debug, Default)]
pub struct DiskStats {
    /// Frames that were read from it.
    pub hits: AtomicU64,
    /// Frames that it did not have.
    pub misses: AtomicU64,
    /// Bytes that went because there was no room.
    pub evicted: AtomicU64,
    /// Bytes that were not written, because the disk was too slow or could not be used.
    pub skipped: AtomicU64,
    /// Frames with a wrong checksum.
    pub damaged: AtomicU64,
}

/// What readers and the writing thread share.
struct Shared {
    settings: DiskCacheSettings,
    /// Never locked while a thread waits for the disk.
    index: Mutex<Index>,
    stats: DiskStats,
    /// Reads that have ended, whatever they found.
    ended: AtomicU64,
    /// See [`DiskCache::capacity`].
    capacity: AtomicU64,
    /// Why nothing can be written now; empty = it can.
    trouble: Mutex<String>,
    /// The first attempt to read the directory has ended.
    is_loaded: watch::Sender<bool>,
}

impl Shared {
    fn new(settings: DiskCacheSettings) -> Arc<Shared> {
        let (index, stats, trouble) = (Mutex::default(), DiskStats::default(), Mutex::default());
        let (ended, capacity) = (AtomicU64::new(0), AtomicU64::new(0));
        Arc::new(Shared { settings, index, stats, ended, capacity, trouble, is_loaded: watch::Sender::new(false) })
    }

    /// Size at which the next cache file begins. The largest object fits.
    fn file_bytes(&self) -> u64 {
        (self.settings.bytes / FILES).max(RUN_BYTES_MAX + self.settings.seal_bytes(index::FRAMES_MAX))
    }

    /// Bytes that are used. The rest is for what moves on from the oldest file.
    fn most(&self) -> u64 {
        self.settings.bytes.saturating_sub(self.file_bytes())
    }

    /// Runs of frames for which there is memory.
    fn runs_max(&self) -> usize {
        let memory = self.settings.memory.saturating_sub(self.settings.queue_bytes());
        usize::try_from(memory / RUN_COST).unwrap_or(usize::MAX).max(1)
    }

    fn skip(&self, frames: &[Bytes]) {
        let bytes: u64 = frames.iter().map(|frame| frame.len() as u64).sum();
        self.stats.skipped.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Notes whether the directory can be used, and says so once.
    fn note(&self, found: io::Result<()>) {
        let text = found.err().map_or_else(String::new, |e| e.to_string());
        let mut trouble = self.trouble.lock();
        if !text.is_empty() && *trouble != text {
            let dir = self.settings.dir.display();
            tracing::warn!(%dir, reason = text, "the disk cache accepts no data; the mount continues with the store");
        }
        *trouble = text;
    }

    /// Reads pieces that follow one another, up to the first that is not what was written.
    fn read(&self, id: ObjectId, pieces: Vec<Piece>) -> Vec<Bytes> {
        let mut out: Vec<Bytes> = Vec::new();
        for piece in pieces {
            let Some(frames) = verified(&id, &piece, self.settings.key.as_ref()) else {
                self.index.lock().forget(piece.file, &piece.key);
                if files::is_removed(&piece.data) {
                    break; // the node plugin empties the files that it evicts
                }
                self.stats.damaged.fetch_add(piece.frames.len() as u64, Ordering::Relaxed);
                let dir = self.settings.dir.display();
                tracing::warn!(%dir, object = id.key(), "the disk cache has damaged bytes; they come from the store");
                break;
            };
            out.extend(frames);
            if out.last().is_some_and(|last| (last.len() as u64) < layout::FRAME) {
                break; // the object ends here
            }
        }
        out
    }
}

/// Reads each frame into the memory that it keeps, since a slice of one buffer would pin the others, and checks it
/// while it is in the processor's cache. The kernel's read-ahead makes large requests of these reads.
fn verified(id: &ObjectId, piece: &Piece, key: Option<&SecretKey>) -> Option<Vec<Bytes>> {
    use std::os::unix::fs::FileExt;
    let seals = match key {
        Some(key) => Some(seals::RunSeals::read(key, piece)?),
        None => None,
    };
    let read = |frame: u32| {
        let skipped = u64::from(frame - piece.frames.start) * layout::STRIDE;
        let mut part = vec![0; piece.bytes.checked_sub(skipped)?.min(layout::STRIDE) as usize];
        piece.data.read_exact_at(&mut part, piece.at + skipped).ok()?;
        if let Some(seals) = &seals {
            seals.decrypt(frame, &mut part)?;
        }
        layout::decode_frames(id, &(frame..frame + 1), &part.into()).ok()?.pop()
    };
    piece.frames.clone().map(read).collect()
}

/// A cache of frames on a local disk.
pub struct DiskCache {
    shared: Arc<Shared>,
    jobs: Sender<Job>,
    /// Memory for frames that wait to be written.
    room: Arc<Semaphore>,
    units: u32,
    /// More of it, which the index lends while it is small.
    lent: Arc<Semaphore>,
    opened: Instant,
    reads: Arc<Semaphore>,
    rests_until: Mutex<Option<Instant>>,
    runtime: Handle,
}

impl DiskCache {
    /// Starts to scan the directory, and serves reads from the part scanned so far. None = no thread can be made.
    pub(crate) fn open(settings: DiskCacheSettings, runtime: Handle) -> Option<Arc<DiskCache>> {
        let units = u32::try_from(settings.queue_bytes() / UNIT).unwrap_or(u32::MAX);
        let lent = settings.memory.saturating_sub(settings.queue_bytes()) / INDEX_PARTS * (INDEX_PARTS - 1);
        let lent = Arc::new(Semaphore::new(u32::try_from(lent / UNIT).unwrap_or(u32::MAX) as usize));
        let (shared, opened) = (Shared::new(settings), Instant::now());
        let (jobs, queue) = mpsc::channel();
        let writer = CacheWriter::new(shared.clone());
        let started = std::thread::Builder::new().name("disk-cache".into()).spawn(move || writer.run(&queue));
        if let Err(error) = started {
            tracing::warn!(%error, "there is no disk cache");
            return None;
        }
        let (room, reads) = (Arc::new(Semaphore::new(units as usize)), Arc::new(Semaphore::new(READS_MAX)));
        Some(Arc::new(DiskCache {
            shared,
            jobs,
            room,
            units,
            lent,
            opened,
            reads,
            rests_until: Mutex::new(None),
            runtime,
        }))
    }

    /// Whether a mount could use the directory now. An error says why not: for example, another mount uses it.
    pub fn check(dir: &Path) -> io::Result<()> {
        writer::lock(dir).map(drop)
    }

    /// Counters.
    pub fn stats(&self) -> &DiskStats {
        &self.shared.stats
    }

    /// Bytes of its files.
    pub fn bytes(&self) -> u64 {
        self.shared.index.lock().bytes()
    }

    /// Bytes that it can have now: less than it may where the disk is full.
    pub fn capacity(&self) -> u64 {
        self.shared.capacity.load(Ordering::Relaxed)
    }

    /// Why it takes nothing now; None = it does.
    pub fn trouble(&self) -> Option<String> {
        let text = self.shared.trouble.lock().clone();
        if text.is_empty() { self.rests().then(|| "its disk takes too long".into()) } else { Some(text) }
    }

    /// Waits until everything that it was given is written or given up, and what is in the directory is known. False:
    /// the disk takes too long.
    pub async fn settled(&self) -> bool {
        self.waited(Job::Tell).await
    }

    /// The same, and leaves the directory to the next mount. Nothing is written any more.
    pub(crate) async fn end(&self) {
        self.waited(Job::End).await;
    }

    async fn waited(&self, job: fn(oneshot::Sender<()>) -> Job) -> bool {
        let (done, reply) = oneshot::channel();
        let asked = self.jobs.send(job(done)).is_ok();
        let found = timeout(WRITTEN_MAX, reply).await;
        if found.is_err() {
            self.rest();
        }
        asked && matches!(found, Ok(Ok(())))
    }

    /// Frames of an object from the first of these on, as far as the disk has them and gives them in time.
    pub(crate) async fn read(&self, id: ObjectId, frames: &Range<u32>) -> Vec<Bytes> {
        let until = self.opened + self.shared.settings.patience;
        if Instant::now() < until {
            // Afterwards the part of the index that is there has to do.
            let _ = timeout_at(until, self.shared.is_loaded.subscribe().wait_for(|is| *is)).await;
        }
        let pieces = self.shared.index.lock().find(id, frames);
        let mut found = Vec::new();
        if !pieces.is_empty() {
            let shared = self.shared.clone();
            found = self.attempt(move || shared.read(id, pieces)).await.unwrap_or_default();
        }
        let (hits, all) = (found.len() as u64, frames.len() as u64);
        self.shared.stats.hits.fetch_add(hits, Ordering::Relaxed);
        self.shared.stats.misses.fetch_add(all.saturating_sub(hits), Ordering::Relaxed);
        found
    }

    /// Reads from the disk, unless it hung a moment ago. None = that takes too long, and the thread is left behind.
    async fn attempt<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = self.reads.clone().try_acquire_owned().ok().filter(|_| !self.rests())?;
        let (shared, before) = (self.shared.clone(), self.shared.ended.load(Ordering::Relaxed));
        let reading = self.runtime.spawn_blocking(move || {
            let _turn = turn;
            let found = read();
            shared.ended.fetch_add(1, Ordering::Relaxed);
            found
        });
        let done = timeout(self.shared.settings.patience, reading).await;
        // While other reads complete, the disk is busy and does not hang.
        if done.is_err() && self.shared.ended.load(Ordering::Relaxed) == before {
            self.rest();
        }
        done.ok()?.ok()
    }

    fn rests(&self) -> bool {
        self.rests_until.lock().is_some_and(|end| Instant::now() < end)
    }

    fn rest(&self) {
        let before = self.rests_until.lock().replace(Instant::now() + REST);
        if before.is_none_or(|end| end < Instant::now()) {
            let dir = self.shared.settings.dir.display();
            tracing::warn!(%dir, "the disk cache takes too long; for a while all reads go to the store");
        }
    }

    /// Writes frames in the background, each as it lies in the object. Nothing when the disk is behind.
    pub(crate) fn keep(&self, id: ObjectId, first: u32, frames: Vec<Bytes>) {
        let bytes = frames.iter().map(|frame| frame.len() as u64).sum();
        let borrow = || {
            let is_small = self.shared.index.lock().runs() < self.shared.runs_max() / INDEX_PARTS as usize;
            let units = u32::try_from(u64::div_ceil(bytes, UNIT)).ok().filter(|_| is_small)?;
            self.lent.clone().try_acquire_many_owned(units).ok()
        };
        match self.room.clone().try_acquire_many_owned(self.units_of(bytes)).ok().or_else(borrow) {
            Some(room) => self.keep_in(room, id, first, frames),
            None => self.shared.skip(&frames),
        }
    }

    /// Waits until so many bytes can be written. None = the disk takes too long.
    pub(crate) async fn room_for(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let room = self.room.clone().acquire_many_owned(self.units_of(bytes));
        let found = timeout(WRITTEN_MAX, room).await;
        if found.is_err() {
            self.rest();
        }
        found.ok()?.ok()
    }

    /// As [`DiskCache::keep`], with the room for it.
    pub(crate) fn keep_in(&self, room: OwnedSemaphorePermit, id: ObjectId, first: u32, frames: Vec<Bytes>) {
        let new = NewRun { id, first, frames, _room: room };
        let _ = self.jobs.send(Job::Store(new)); // the thread ends after this cache
    }

    /// What does not fit into the queue at all goes alone.
    fn units_of(&self, bytes: u64) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX).clamp(1, self.units)
    }

    /// Frames of an object that are not on the disk.
    pub(crate) fn missing(&self, id: ObjectId, frames: &Range<u32>) -> Vec<Range<u32>> {
        self.shared.index.lock().missing(id, frames)
    }
}
