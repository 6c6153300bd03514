//! The thread that writes to the cache, and removes from it. No read and no write of an application waits for it: while
//! the disk is slow or full, it takes less.

use super::{
    DiskCacheSettings, Shared,
    files::{self, RECORD},
    index::{CacheFile, Run, RunKey},
};
use bytes::Bytes;
use fusefs_types::ObjectId;
use nix::{
    errno::Errno,
    fcntl::{Flock, FlockArg},
};
use std::{
    fs::{DirBuilder, File},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, FileExt},
    path::Path,
    sync::{
        Arc,
        atomic::Ordering,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::Instant,
};

/// Between two looks at the directory and at the free space of its disk, which others use, too.
const LOOK: Duration = Duration::from_secs(10);
/// Most cache files: each takes a descriptor, and a search looks at all.
const FILES_MAX: usize = 160;
/// Between two tries to lock the directory, and how many there are: a mount that has just ended still has it.
const LOCK_PAUSE_MS: u8 = 100;
const LOCK_TRIES: u32 = 20;

/// What the thread is asked for.
pub(super) enum Job {
    /// To write these frames, if they are not here.
    Store(NewRun),
    /// To say when everything before it is written or given up.
    Tell(oneshot::Sender<()>),
    /// To say the same, to leave the directory to the next mount, and to end.
    End(oneshot::Sender<()>),
}

/// Frames for the cache.
pub(super) struct NewRun {
    pub id: ObjectId,
    pub first: u32,
    /// Each as it lies in the object.
    pub frames: Vec<Bytes>,
    /// Memory for them.
    pub _room: OwnedSemaphorePermit,
}

/// The state of the thread.
pub(super) struct CacheWriter {
    shared: Arc<Shared>,
    /// None = the directory cannot be used now.
    place: Option<CacheDir>,
    looked: Option<Instant>,
}

impl CacheWriter {
    pub fn new(shared: Arc<Shared>) -> CacheWriter {
        CacheWriter { shared, place: None, looked: None }
    }

    /// Works until the cache is dropped.
    pub fn run(mut self, jobs: &Receiver<Job>) {
        self.look();
        self.shared.is_loaded.send_replace(true);
        loop {
            self.look();
            let job = jobs.recv_timeout(LOOK);
            self.forget_evicted();
            match job {
                Ok(Job::Store(new)) => self.store(&new),
                Ok(Job::Tell(done)) => _ = done.send(()), // the asker may have given up
                Ok(Job::End(done)) => {
                    self.place = None;
                    let _ = done.send(()); // as above
                    return;
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn look(&mut self) {
        if self.looked.is_none_or(|at| at.elapsed() >= LOOK) {
            self.look_now();
            self.looked = Some(Instant::now());
        }
    }

    /// Forgets the oldest cache files if they are gone: the node plugin removes them to make room for other volumes.
    pub(super) fn forget_evicted(&mut self) {
        let Some(place) = &mut self.place else { return };
        let oldest = || self.shared.index.lock().files.front().map(|file| file.data.clone());
        while oldest().is_some_and(|data| files::is_removed(&data)) {
            let Some(gone) = self.shared.index.lock().files.pop_front() else { break };
            place.current.take_if(|file| file.number == gone.number);
            self.shared.stats.evicted.fetch_add(gone.bytes, Ordering::Relaxed);
        }
    }

    /// Opens the directory, or sees whether it is still as this thread left it, and whether the disk has room.
    pub(super) fn look_now(&mut self) {
        if self.place.as_ref().is_some_and(|place| place.has_lost_files(&self.shared)) {
            // Their room comes back when they are closed.
            self.place = None;
            let lost = std::mem::take(&mut *self.shared.index.lock());
            drop(lost);
        }
        if self.place.is_none() {
            match CacheDir::open(&self.shared) {
                Ok(place) => self.place = Some(place),
                Err(e) => return self.shared.note(Err(e)),
            }
        }
        let room = self.place.as_mut().map_or(Ok(()), |place| place.make_room(&self.shared, 0));
        self.shared.note(room);
    }

    pub(super) fn store(&mut self, new: &NewRun) {
        let idle = !self.shared.trouble.lock().is_empty(); // until the next look
        let Some(place) = self.place.as_mut().filter(|_| !idle) else { return self.shared.skip(&new.frames) };
        let end = new.first.saturating_add(new.frames.len() as u32);
        let missing = self.shared.index.lock().missing(new.id, &(new.first..end));
        for part in missing {
            let frames = &new.frames[(part.start - new.first) as usize..(part.end - new.first) as usize];
            if let Err(e) = place.write(&self.shared, (new.id, part.start), frames) {
                place.current = None;
                self.shared.skip(frames);
                return self.shared.note(Err(e));
            }
        }
    }
}

/// The directory of the cache, locked.
struct CacheDir {
    lock: Flock<File>,
    /// Number of the next cache file.
    next: u64,
    /// The one that is being written.
    current: Option<OpenFile>,
}

/// A cache file that gets more.
struct OpenFile {
    number: u64,
    data: Arc<File>,
    index: File,
    seed: u32,
    /// Where the next frames go, and their entry.
    at: u64,
    index_at: u64,
}

impl CacheDir {
    /// Reads what is there, the newest first: it can be used from then on.
    fn open(shared: &Shared) -> io::Result<CacheDir> {
        let dir = &shared.settings.dir;
        let mut place = CacheDir { lock: lock(dir)?, next: 1, current: None };
        let numbers = files::numbers(dir)?;
        place.next += numbers.last().copied().unwrap_or(0);
        for number in numbers.iter().rev() {
            let (files, runs) = {
                let index = shared.index.lock();
                (index.files.len(), shared.runs_max().saturating_sub(index.runs()))
            };
            let found = files::load(dir, *number, &shared.settings.owner, runs);
            let Some(found) = found.ok().filter(|_| runs > 0 && files < FILES_MAX) else {
                files::remove(dir, *number);
                continue;
            };
            if files == 0 {
                place.current = found.seed.map(|seed| OpenFile::again(&found.file, found.index, seed)).transpose()?;
            }
            shared.index.lock().files.push_front(found.file);
        }
        Ok(place)
    }

    /// Whether others have removed or truncated files, or removed the whole directory.
    fn has_lost_files(&self, shared: &Shared) -> bool {
        let files: Vec<_> = shared.index.lock().files.iter().map(|f| (f.data.clone(), f.number, f.bytes)).collect();
        let is_lost = |(data, number, bytes): (Arc<File>, u64, u64)| {
            files::is_removed(&data) || files::is_truncated(&shared.settings.dir, number, bytes)
        };
        files::is_removed(&self.lock) || files.into_iter().any(is_lost)
    }

    fn write(&mut self, shared: &Shared, key: RunKey, frames: &[Bytes]) -> io::Result<()> {
        let parts = match &shared.settings.key {
            Some(secret) => &super::seals::encrypt(secret, key, frames).map_err(io::Error::other)?,
            None => frames,
        };
        let bytes = parts.iter().map(|part| part.len() as u64).sum::<u64>();
        self.make_room(shared, bytes + RECORD as u64)?;
        self.append(shared, key, frames.len() as u32, parts)
    }

    /// Writes frames behind the others, without a look at the room for them.
    fn append(&mut self, shared: &Shared, key: RunKey, frames: u32, parts: &[Bytes]) -> io::Result<()> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum::<u64>();
        let kept = self.current.take().filter(|file| file.at == 0 || file.at + bytes <= shared.file_bytes());
        let file = match kept {
            Some(file) => file,
            None => {
                let new = OpenFile::create(shared, self.next)?;
                self.next += 1;
                new
            }
        };
        let file = self.current.insert(file);
        let frame_bytes = bytes.saturating_sub(shared.settings.seal_bytes(frames));
        let run = Run { at: file.at, bytes: u32::try_from(frame_bytes).unwrap_or(u32::MAX), frames, used: false };
        if !run.is_sound(key.1) {
            return Ok(());
        }
        let mut at = file.at;
        for part in parts {
            file.data.write_all_at(part, at)?;
            at += part.len() as u64;
        }
        // The entry last: a client that is killed before it has only lost room.
        file.index.write_all_at(&files::entry(file.seed, &key, &run), file.index_at)?;
        (file.at, file.index_at) = (at, file.index_at + RECORD as u64);
        shared.index.lock().add(file.number, key, run, bytes + RECORD as u64);
        Ok(())
    }

    /// Removes the oldest cache files until there is room for so many bytes more.
    fn make_room(&mut self, shared: &Shared, bytes: u64) -> io::Result<()> {
        let (mut free, least) = free_space(&shared.settings)?;
        let mut spare = shared.file_bytes();
        loop {
            let (used, many) = {
                let index = shared.index.lock();
                let many = index.runs() >= shared.runs_max() || index.files.len() >= FILES_MAX;
                (index.bytes(), many && bytes > 0)
            };
            let most = shared.most().min(used.saturating_add(free).saturating_sub(least));
            shared.capacity.store(most, Ordering::Relaxed);
            let is_low = free < least.saturating_add(bytes);
            if !many && !is_low && used + bytes <= shared.most() {
                return Ok(());
            }
            let oldest = shared.index.lock().files.pop_front();
            let Some(oldest) = oldest else {
                return Err(io::Error::new(ErrorKind::StorageFull, "too little of its disk is free"));
            };
            if self.current.as_ref().is_some_and(|file| file.number == oldest.number) {
                self.current = None;
            }
            files::remove(&shared.settings.dir, oldest.number);
            free = free.saturating_add(oldest.bytes);
            let gone = oldest.bytes;
            let kept = if is_low { 0 } else { self.keep_used(shared, oldest, &mut spare)? };
            shared.stats.evicted.fetch_add(gone.saturating_sub(kept), Ordering::Relaxed);
        }
    }

    /// Writes those frames of a removed cache file again that were read since they were written last, as far as `spare`
    /// goes: some room has to be made. Returns their bytes.
    fn keep_used(&mut self, shared: &Shared, old: CacheFile, spare: &mut u64) -> io::Result<u64> {
        let mut kept = 0;
        for (key, run) in old.runs.iter().filter(|(_, run)| run.used) {
            let stored = u64::from(run.bytes) + shared.settings.seal_bytes(run.frames);
            let bytes = stored + RECORD as u64;
            let Some(rest) = spare.checked_sub(bytes) else { break };
            let mut body = vec![0; stored as usize];
            if old.data.read_exact_at(&mut body, run.at).is_ok() {
                self.append(shared, *key, run.frames, &[body.into()])?;
                (*spare, kept) = (rest, kept + bytes);
            }
        }
        Ok(kept)
    }
}

impl OpenFile {
    fn create(shared: &Shared, number: u64) -> io::Result<OpenFile> {
        let (data, index) = files::create(&shared.settings.dir, number)?;
        let header = files::header(&shared.settings.owner, number);
        index.write_all_at(&header, 0)?;
        let (data, bytes) = (Arc::new(data), RECORD as u64);
        let file = CacheFile { number, data: data.clone(), bytes, runs: Default::default() };
        shared.index.lock().files.push_back(file);
        Ok(OpenFile { number, data, index, seed: files::seed(&header), at: 0, index_at: bytes })
    }

    /// Goes on with a file of an earlier client process. Behind its last whole entry may be a part of one.
    fn again(file: &CacheFile, index: File, seed: u32) -> io::Result<OpenFile> {
        let (at, end) = (file.data.metadata()?.len(), index.metadata()?.len());
        let index_at = end - end % RECORD as u64;
        Ok(OpenFile { number: file.number, data: file.data.clone(), index, seed, at, index_at })
    }
}

/// Makes the directory if it is missing, and locks it: two mounts would remove each other's files.
pub(super) fn lock(dir: &Path) -> io::Result<Flock<File>> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut file = files::open(&dir.join(files::LOCK), true)?;
    for _ in 0..LOCK_TRIES {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((same, Errno::EAGAIN)) => file = same,
            Err((_, e)) => return Err(e.into()),
        }
        let _ = nix::poll::poll(&mut [], LOCK_PAUSE_MS); // a pause: nothing tells that a lock is free
    }
    let text = "another mount uses it; give each mount a directory of its own";
    Err(io::Error::new(ErrorKind::ResourceBusy, text))
}

/// Free bytes of the disk, and how many of them must stay free.
fn free_space(settings: &DiskCacheSettings) -> io::Result<(u64, u64)> {
    let disk = nix::sys::statvfs::statvfs(&settings.dir)?;
    #[allow(clippy::useless_conversion)] // the numbers of blocks have 32 bits on macOS
    let (all, free) = (u64::from(disk.blocks()), u64::from(disk.blocks_available()));
    #[allow(clippy::useless_conversion)]
    let size = u64::from(disk.fragment_size());
    Ok((free.saturating_mul(size), all.saturating_mul(size) / settings.free_parts.max(1)))
}
