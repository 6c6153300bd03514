//! Inline file bytes of one partition: a set of segment files with live counts (PROTOCOL 34).
//!
//! The files are a cache of what raft already keeps: a checkpoint or snapshot carries every live blob, and the log
//! behind it is replayed. So nothing here is synced, and opening starts empty; a torn or lost write cannot hurt.
//!
//! A command that is committed must be applied, also when the disk is full: then its bytes stay in memory, at most
//! [`OVERFLOW_BYTES_MAX`], and move to the disk when it has room again. The log is on the same disk and waits for room,
//! too, so little can come.

mod stream;

pub use stream::FrozenBlobs;

use bytes::Bytes;
use fusefs_meta_state::BlobPut;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Name of one put: (log index, position in the entry).
pub type BlobKey = (u64, u32);

/// index u64, n u32, len u32 in front of the bytes; lets compaction walk a segment without an index of its own.
const HEADER: u64 = 16;

/// Most bytes kept in memory because the disk is full; with more, the replica stops and is started again later.
const OVERFLOW_BYTES_MAX: u64 = 256 << 20;
/// After a refusal of a full disk so many blobs go to memory before the next one tries the disk.
const ASK_AGAIN: u32 = 64;

/// Compaction begins when all segments together take more than so many percent of their live bytes. With a checkpoint
/// of at most 150 percent, the files of a replica stay within three times its state.
const USED_PERCENT: u64 = 140;
/// The same for staged bytes. They will be packed soon, which frees them without a copy.
const STAGED_PERCENT: u64 = 800;
/// A segment is sealed at this part of the live bytes, so that packing frees whole segments and need not move blobs,
const LIVE_PART: u64 = 16;
/// but not before this part of the largest size.
const LEAST_PART: u64 = 8;
/// A put moves at most so many blobs. It stops earlier at twice its own size, or at this size if that is more.
const STEP_BLOBS: usize = 8;
const STEP_BYTES: u64 = 128 << 10;
/// A command that frees blobs may move so many times their bytes, which keeps pace with [`USED_PERCENT`].
const FREED_TIMES: u64 = 4;
/// A sparse current segment is sealed when this part of a whole segment is dead in it.
const SEAL_PART: u64 = 64;

/// Makes file names unique in the process: a store may be opened while an older one of the same replica still lives.
static STORES: AtomicU64 = AtomicU64::new(0);

/// Where segments live.
#[derive(Clone, Debug)]
pub enum Medium {
    /// Files in this directory, which is emptied at start.
    Dir(PathBuf),
    /// Memory (simulation, tests).
    Memory,
}

#[derive(Clone, Copy, Debug)]
struct BlobPlace {
    segment: u64,
    /// Offset of the bytes, behind the header.
    offset: u64,
    len: u32,
    crc: u32,
}

enum Body {
    File(File, PathBuf),
    Memory(Mutex<Vec<u8>>),
}

/// One segment. The file goes with the last reference, so a frozen view keeps reading what was freed since.
struct BlobSegment {
    body: Body,
}

impl BlobSegment {
    /// In memory because the disk was full.
    fn overflowed(&self, medium: &Medium) -> bool {
        matches!((&self.body, medium), (Body::Memory(_), Medium::Dir(_)))
    }

    fn create(medium: &Medium, store: u64, id: u64) -> io::Result<BlobSegment> {
        let body = match medium {
            Medium::Memory => Body::Memory(Mutex::new(Vec::new())),
            Medium::Dir(dir) => {
                let path = dir.join(format!("{store}-{id:08}.blob"));
                let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&path)?;
                Body::File(file, path)
            }
        };
        Ok(BlobSegment { body })
    }

    fn write_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        match &self.body {
            Body::File(f, _) => f.write_all_at(bytes, at),
            Body::Memory(m) => {
                let mut m = m.lock();
                let end = at as usize + bytes.len();
                if m.len() < end {
                    m.resize(end, 0);
                }
                m[at as usize..end].copy_from_slice(bytes);
                Ok(())
            }
        }
    }

    fn read_at(&self, len: usize, at: u64) -> io::Result<Vec<u8>> {
        match &self.body {
            Body::File(f, _) => {
                let mut out = vec![0; len];
                f.read_exact_at(&mut out, at)?;
                Ok(out)
            }
            Body::Memory(m) => {
                let m = m.lock();
                let at = at as usize;
                m.get(at..at + len).map(<[u8]>::to_vec).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
            }
        }
    }
}

impl Drop for BlobSegment {
    fn drop(&mut self) {
        if let Body::File(file, path) = std::mem::replace(&mut self.body, Body::Memory(Mutex::default())) {
            let _ = std::fs::remove_file(path);
            fusefs_raft_host::close_aside(file); // `apply` must not wait for that
        }
    }
}

#[derive(Clone)]
struct SegmentSlot {
    segment: Arc<BlobSegment>,
    /// Bytes written including headers.
    end: u64,
    /// Bytes of blobs that are still named, including headers.
    live: u64,
    /// Those of them that are staged.
    staged: u64,
}

impl SegmentSlot {
    /// Bytes of disk that its live blobs may take.
    fn allowance(&self) -> u64 {
        (self.live.saturating_sub(self.staged) * USED_PERCENT + self.staged * STAGED_PERCENT) / 100
    }

    fn is_sparse(&self) -> bool {
        self.allowance() < self.end
    }
}

/// Bytes of a blob that are still to be read: found under the state's lock, read without it. What is freed, moved or
/// replaced meanwhile changes nothing: written bytes never change, and the segment lives as long as this.
pub(crate) struct BlobRead {
    segment: Arc<BlobSegment>,
    place: BlobPlace,
    skip: u32,
    len: u32,
}

impl BlobRead {
    /// The bytes, the blob's checksum verified. Blocking. InvalidData for damage.
    pub(crate) fn load(&self) -> io::Result<Vec<u8>> {
        let mut whole = read_place(&self.segment, &self.place)?;
        let end = u64::from(self.skip) + u64::from(self.len);
        if end > whole.len() as u64 {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        whole.truncate(end as usize);
        Ok(whole.split_off(self.skip as usize))
    }

    /// Loads many, and each blob once: overwrites may have cut a staged one into hundreds of extents.
    pub(crate) fn load_all<K>(mut reads: Vec<(K, BlobRead)>) -> Vec<(K, io::Result<Vec<u8>>)> {
        let blob_of = |read: &BlobRead| (read.place.segment, read.place.offset);
        reads.sort_by_key(|(_, read)| blob_of(read));
        let (mut reads, mut loaded) = (reads.into_iter().peekable(), Vec::new());
        while let Some((key, first)) = reads.next() {
            let same = std::iter::from_fn(|| reads.next_if(|(_, read)| blob_of(read) == blob_of(&first)));
            let others: Vec<(K, BlobRead)> = same.collect();
            if others.is_empty() {
                loaded.push((key, first.load()));
                continue;
            }
            let whole = read_place(&first.segment, &first.place).map_err(|error| error.kind());
            let cut = |read: &BlobRead| {
                let part = whole.as_ref().map_err(|kind| *kind)?.get(read.skip as usize..);
                Ok(part.and_then(|rest| rest.get(..read.len as usize)).ok_or(io::ErrorKind::InvalidInput)?.to_vec())
            };
            loaded.extend(std::iter::once((key, first)).chain(others).map(|(key, read)| (key, cut(&read))));
        }
        loaded
    }
}

/// Blob store of one replica. Owned by the state machine: `put` and `free` happen in `apply`, [`BlobStore::find`] under
/// its shared lock. A clone is for reading only; it costs what the list of segments does.
#[derive(Clone)]
pub struct BlobStore {
    medium: Medium,
    number: u64,
    segment_bytes: u64,
    index: imbl::OrdMap<BlobKey, BlobPlace>,
    slots: BTreeMap<u64, SegmentSlot>,
    current: u64,
    /// Segment being emptied and how far.
    victim: Option<(u64, u64)>,
    bytes: u64,
    /// Those of them that are staged.
    staged: u64,
    /// Blobs that go to memory before the full disk is asked again.
    overflow: u32,
}

impl BlobStore {
    /// An empty store; what an earlier run left in the directory is removed (see the module's comment).
    pub fn open(medium: Medium, segment_bytes: u64) -> io::Result<BlobStore> {
        if let Medium::Dir(dir) = &medium {
            std::fs::create_dir_all(dir)?;
            remove_segments(dir)?;
        }
        let segment_bytes = segment_bytes.max(1);
        Ok(BlobStore {
            medium,
            number: STORES.fetch_add(1, Ordering::Relaxed),
            segment_bytes,
            index: imbl::OrdMap::new(),
            slots: BTreeMap::new(),
            current: 0,
            victim: None,
            bytes: 0,
            staged: 0,
            overflow: 0,
        })
    }

    /// Stores what a command puts. Older puts that it is made of are read from here.
    pub(crate) fn write(&mut self, put: &BlobPut) -> io::Result<()> {
        let bytes = put.content(|key, skip, len| self.read((key.index, key.n), skip, len).map(Bytes::from))?;
        self.put((put.key.index, put.key.n), &bytes)
    }

    /// Stores a blob; a second put under the same key replaces the first.
    pub fn put(&mut self, key: BlobKey, bytes: &[u8]) -> io::Result<()> {
        self.free(key);
        let place = self.append(key, bytes, crc32c::crc32c(bytes))?;
        self.index.insert(key, place);
        self.bytes += bytes.len() as u64;
        self.staged += staged_part(key, place);
        self.compact_step(STEP_BLOBS, STEP_BYTES.max(2 * bytes.len() as u64))
    }

    /// Writes a blob to the disk, or to memory while that is full.
    fn append(&mut self, key: BlobKey, bytes: &[u8], crc: u32) -> io::Result<BlobPlace> {
        let files = matches!(self.medium, Medium::Dir(_));
        if files && self.overflow == 0 {
            match self.append_to(&self.medium.clone(), key, bytes, crc) {
                Err(e) if is_full(&e) => self.overflow = ASK_AGAIN,
                other => return other,
            }
        }
        self.overflow = self.overflow.saturating_sub(1);
        let held = || self.slots.values().filter(|s| s.segment.overflowed(&self.medium)).map(|s| s.end).sum::<u64>();
        if files && held() >= OVERFLOW_BYTES_MAX {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.append_to(&Medium::Memory, key, bytes, crc)
    }

    fn append_to(&mut self, medium: &Medium, key: BlobKey, bytes: &[u8], crc: u32) -> io::Result<BlobPlace> {
        let in_memory = matches!(medium, Medium::Memory);
        let most = (self.bytes / LIVE_PART).clamp(self.segment_bytes / LEAST_PART, self.segment_bytes);
        let fits = |s: &SegmentSlot| s.end < most && matches!(s.segment.body, Body::Memory(_)) == in_memory;
        if !self.slots.get(&self.current).is_some_and(fits) {
            let id = self.current + 1;
            let segment = Arc::new(BlobSegment::create(medium, self.number, id)?);
            self.slots.insert(id, SegmentSlot { segment, end: 0, live: 0, staged: 0 });
            let sealed = std::mem::replace(&mut self.current, id);
            self.drop_if_empty(sealed);
        }
        let segment = self.current;
        let slot = self.slots.get_mut(&segment).ok_or_else(|| io::Error::other("current blob segment vanished"))?;
        let mut record = Vec::with_capacity(HEADER as usize + bytes.len());
        record.extend_from_slice(&key.0.to_le_bytes());
        record.extend_from_slice(&key.1.to_le_bytes());
        record.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        record.extend_from_slice(bytes);
        slot.segment.write_at(&record, slot.end)?;
        let place = BlobPlace { segment, offset: slot.end + HEADER, len: bytes.len() as u32, crc };
        slot.end += record.len() as u64;
        slot.live += record.len() as u64;
        slot.staged += staged_part(key, place);
        Ok(place)
    }

    /// Forgets a blob; unknown keys are ignored (replay).
    pub fn free(&mut self, key: BlobKey) {
        let Some(place) = self.index.remove(&key) else { return };
        self.bytes = self.bytes.saturating_sub(u64::from(place.len));
        self.staged = self.staged.saturating_sub(staged_part(key, place));
        self.unlive(key, place);
    }

    /// Forgets the blobs that a command has freed, and compacts in proportion. Packing frees many blobs and puts none.
    pub(crate) fn reclaim(&mut self, keys: impl ExactSizeIterator<Item = BlobKey>) -> io::Result<()> {
        let (count, before) = (keys.len(), self.bytes);
        if count == 0 {
            return Ok(());
        }
        keys.for_each(|key| self.free(key));
        let sealed = self.current;
        let is_worth_it = |s: &SegmentSlot| s.is_sparse() && s.end - s.live > self.segment_bytes / SEAL_PART;
        if self.slots.get(&sealed).is_some_and(is_worth_it) && self.is_sparse() {
            self.current += 1;
            self.drop_if_empty(sealed);
        }
        self.overflow = 0; // the disk may have room again
        match self.compact_step(2 * STEP_BLOBS * count, STEP_BYTES.max(FREED_TIMES * (before - self.bytes))) {
            Err(e) if is_full(&e) => Ok(()),
            other => other,
        }
    }

    fn unlive(&mut self, key: BlobKey, place: BlobPlace) {
        let Some(slot) = self.slots.get_mut(&place.segment) else { return };
        slot.live = slot.live.saturating_sub(HEADER + u64::from(place.len));
        slot.staged = slot.staged.saturating_sub(staged_part(key, place));
        if place.segment != self.current {
            self.drop_if_empty(place.segment);
        }
    }

    fn drop_if_empty(&mut self, id: u64) -> bool {
        let empty = self.slots.get(&id).is_some_and(|s| s.live == 0);
        if empty {
            self.slots.remove(&id);
            if self.victim.is_some_and(|(v, _)| v == id) {
                self.victim = None;
            }
        }
        empty
    }

    /// Moves a few blobs out of the victim: a bounded pause per command instead of one long one.
    fn compact_step(&mut self, blobs: usize, mut bytes_left: u64) -> io::Result<()> {
        for _ in 0..blobs {
            if self.overflow > 0 || bytes_left == 0 {
                return Ok(());
            }
            let Some((id, at)) = self.victim.or_else(|| self.pick_victim()) else { return Ok(()) };
            let Some(slot) = self.slots.get(&id).cloned() else {
                self.victim = None;
                return Ok(());
            };
            if at + HEADER > slot.end {
                self.victim = None;
                return Ok(());
            }
            let header = slot.segment.read_at(HEADER as usize, at)?;
            let (key, len) = parse_header(&header);
            self.victim = Some((id, at + HEADER + u64::from(len)));
            let Some(place) = self.index.get(&key).copied() else { continue };
            if place.segment != id || place.offset != at + HEADER {
                continue;
            }
            let bytes = slot.segment.read_at(len as usize, at + HEADER)?;
            let moved = self.append(key, &bytes, place.crc)?;
            self.index.insert(key, moved);
            self.unlive(key, place);
            bytes_left = bytes_left.saturating_sub(u64::from(len));
        }
        Ok(())
    }

    fn is_sparse(&self) -> bool {
        self.slots.values().map(SegmentSlot::allowance).sum::<u64>() < self.slots.values().map(|s| s.end).sum::<u64>()
    }

    /// A segment that is in memory for lack of room, or else the sparsest one if the whole store is too sparse.
    fn pick_victim(&self) -> Option<(u64, u64)> {
        // Without room on the disk, moving would only go from memory to memory.
        let sealed = || self.slots.iter().filter(|(id, _)| **id != self.current && self.overflow == 0);
        let sparsest = sealed().filter(|(_, s)| s.is_sparse()).min_by_key(|(_, s)| s.allowance() * 100 / s.end);
        let overflowed = sealed().find(|(_, s)| s.segment.overflowed(&self.medium));
        overflowed.or(sparsest.filter(|_| self.is_sparse())).map(|(id, _)| (*id, 0))
    }

    /// Where the bytes `[skip, skip + len)` of a blob are; None for an unknown key.
    pub(crate) fn find(&self, key: BlobKey, skip: u32, len: u32) -> Option<BlobRead> {
        let place = *self.index.get(&key)?;
        let segment = self.slots.get(&place.segment)?.segment.clone();
        Some(BlobRead { segment, place, skip, len })
    }

    /// Bytes `[skip, skip + len)` of a blob, its checksum verified. NotFound: unknown key. InvalidData: damage.
    pub fn read(&self, key: BlobKey, skip: u32, len: u32) -> io::Result<Vec<u8>> {
        self.find(key, skip, len).ok_or(io::ErrorKind::NotFound)?.load()
    }

    /// Frees all blobs but these, which ascend. False: one of them is missing.
    pub(super) fn keep_only(&mut self, wanted: impl Iterator<Item = BlobKey>) -> bool {
        let mut wanted = wanted.peekable();
        let gone: Vec<BlobKey> = self.index.keys().copied().filter(|key| wanted.next_if_eq(key).is_none()).collect();
        gone.into_iter().for_each(|key| self.free(key));
        wanted.next().is_none()
    }

    /// Forgets everything (before a restore).
    pub fn clear(&mut self) {
        self.index = imbl::OrdMap::new();
        self.slots.clear();
        self.victim = None;
        (self.bytes, self.staged) = (0, 0);
    }

    /// Live bytes.
    pub fn live_bytes(&self) -> u64 {
        self.bytes
    }

    /// Live bytes that are staged.
    pub fn staged_bytes(&self) -> u64 {
        self.staged
    }

    /// Segments on disk.
    pub fn segments(&self) -> usize {
        self.slots.len()
    }
}

fn staged_part((_, n): BlobKey, place: BlobPlace) -> u64 {
    if n & fusefs_meta_state::record::BlobKey::STAGED == 0 { 0 } else { u64::from(place.len) }
}

fn is_full(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn parse_header(h: &[u8]) -> (BlobKey, u32) {
    let word = |at: usize| u32::from_le_bytes([h[at], h[at + 1], h[at + 2], h[at + 3]]);
    let index = u64::from(word(0)) | (u64::from(word(4)) << 32);
    ((index, word(8)), word(12))
}

fn read_place(segment: &BlobSegment, place: &BlobPlace) -> io::Result<Vec<u8>> {
    let bytes = segment.read_at(place.len as usize, place.offset)?;
    if crc32c::crc32c(&bytes) != place.crc {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "blob checksum"));
    }
    Ok(bytes)
}

fn remove_segments(dir: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|e| e == "blob") {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(i: u64) -> Vec<u8> {
        vec![i as u8; 100 + (i as usize * 37) % 400]
    }

    fn churn(medium: Medium) {
        let mut store = BlobStore::open(medium, 4096).unwrap();
        for i in 0..500u64 {
            store.put((i, 1), &body(i)).unwrap();
        }
        let frozen = store.freeze();
        for i in (0..500).filter(|i| i % 5 != 0) {
            store.free((i, 1));
        }
        for i in 1000..1200u64 {
            store.put((i, 0), &body(i)).unwrap();
        }
        for i in (0..500).step_by(5) {
            assert_eq!(store.read((i, 1), 3, 20).unwrap(), &body(i)[3..23]);
        }
        assert_eq!(store.read((1, 1), 0, 1).unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_eq!(store.read((1000, 0), 90, 1000).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        let parts =
            [(1001, 7), (1000, 3), (1001, 0)].map(|(i, skip)| ((i, skip), store.find((i, 0), skip, 9).unwrap()));
        let loaded = BlobRead::load_all(parts.into());
        assert_eq!(loaded.len(), 3);
        loaded.into_iter().for_each(|((i, skip), got)| assert_eq!(got.unwrap(), body(i)[skip as usize..][..9]));
        let used: u64 = store.slots.values().map(|s| s.end).sum();
        assert!(used < 2 * store.live_bytes() + 6 * 4096, "{used} used for {} live", store.live_bytes());

        let mut stream = Vec::new();
        frozen.write_to(&mut stream).unwrap();
        let mut again = BlobStore::open(Medium::Memory, 4096).unwrap();
        again.read_from(&mut &stream[..]).unwrap();
        for i in 0..500 {
            assert_eq!(again.read((i, 1), 0, body(i).len() as u32).unwrap(), body(i));
        }
        let mut changes = Vec::new();
        store.freeze().write_changes(499, &mut changes).unwrap();
        assert_eq!(store.freeze().snapshot_bytes(499).0 + 16, changes.len() as u64);
        again.read_changes(&mut &changes[..]).unwrap();
        assert!(again.index.keys().eq(store.index.keys()) && again.live_bytes() == store.live_bytes());
        assert_eq!(again.read((1199, 0), 0, 100).unwrap(), &body(1199)[..100]);
        again.free((5, 1));
        assert!(again.read_changes(&mut &changes[..]).is_err());
        stream[40] ^= 1;
        assert!(again.read_from(&mut &stream[..]).is_err());
        for i in (0..500).step_by(5).chain(1000..1200) {
            store.free((i, u32::from(i < 1000)));
        }
        assert_eq!(store.live_bytes(), 0);
        assert!(store.segments() <= 1);
    }

    const STAGED: u32 = fusefs_meta_state::record::BlobKey::STAGED;

    /// Puts a small blob. Returns how many others that has moved.
    fn moved_by_put(store: &mut BlobStore, index: u64) -> usize {
        let before = store.index.clone();
        store.put((index, 0), b"small").unwrap();
        before.iter().filter(|(key, place)| store.index[*key].segment != place.segment).count()
    }

    #[test]
    fn staged_blobs_that_are_being_packed_are_seldom_moved_and_few_at_a_time() {
        let mut store = BlobStore::open(Medium::Memory, LEAST_PART * 64 * 100_000).unwrap();
        (0..65).for_each(|i| store.put((i, STAGED), &vec![1; 100_000]).unwrap());
        let mut moved = Vec::new();
        for i in 0..65 {
            store.free((i, STAGED));
            if i % 16 == 9 {
                moved.extend((0..16).map(|n| moved_by_put(&mut store, 100 + i + n)));
            }
        }
        assert!((1..=8).contains(&moved.iter().sum::<usize>()) && moved.iter().all(|blobs| *blobs <= 2), "{moved:?}");
    }

    #[test]
    fn staged_blobs_that_are_never_packed_keep_a_bounded_part_of_the_disk() {
        let mut store = BlobStore::open(Medium::Memory, 64 * 1000).unwrap();
        for i in 0..10_000 {
            store.put((i, STAGED), &[1; 1000]).unwrap();
            if i % 20 != 0 {
                store.free((i, STAGED));
            }
        }
        let used: u64 = store.slots.values().map(|s| s.end).sum();
        assert!(used < 9 * store.live_bytes(), "{used} used for {} live", store.live_bytes());
        assert_eq!(store.slots.values().map(|s| s.staged).sum::<u64>(), store.staged_bytes());
    }

    #[test]
    fn freeing_alone_shrinks_the_segments() {
        const BLOBS: u64 = 4000;
        // In the order of their creation, as packing does, and scattered.
        for (segment_bytes, stride) in [(1 << 20, 1), (1 << 20, 1009), (64 << 20, 1), (64 << 20, 1009)] {
            let mut store = BlobStore::open(Medium::Memory, segment_bytes).unwrap();
            (0..BLOBS).for_each(|i| store.put((i, 0), &[i as u8; 1000]).unwrap());
            let keys: Vec<BlobKey> = (0..BLOBS).map(|i| (i * stride % BLOBS, 0)).collect();
            let (freed, kept) = keys.split_at(3900);
            for some in freed.chunks(100) {
                store.reclaim(some.iter().copied()).unwrap();
                let (used, live) = (store.slots.values().map(|s| s.end).sum::<u64>(), store.live_bytes());
                // A segment that is being emptied is there twice, which shows if it is the only one.
                let most = if segment_bytes == 1 << 20 { live * 3 / 2 + segment_bytes / LEAST_PART } else { 4 * live };
                let most = most + segment_bytes / SEAL_PART;
                assert!(used <= most, "{used} used for {live} live, stride {stride}");
            }
            kept.iter().for_each(|key| assert_eq!(store.read(*key, 0, 1000).unwrap(), [key.0 as u8; 1000]));
        }
    }

    #[test]
    fn packing_in_the_order_of_creation_moves_no_blob() {
        let mut store = BlobStore::open(Medium::Memory, 1 << 20).unwrap();
        (0..4000).for_each(|i| store.put((i, 0), &[1; 1000]).unwrap());
        let before = store.index.clone();
        for first in (0..3000_u32).step_by(100) {
            store.reclaim((first..first + 100).map(|i| (u64::from(i), 0))).unwrap();
            assert!(store.index.iter().all(|(key, place)| before[key].segment == place.segment), "at {first}");
        }
    }

    #[test]
    fn churn_in_memory() {
        churn(Medium::Memory);
    }

    #[test]
    fn churn_in_files_leaves_no_file_behind() {
        let dir = tempfile::tempdir().unwrap();
        churn(Medium::Dir(dir.path().into()));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
