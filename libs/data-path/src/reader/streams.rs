//! Which reads are sequential, and how far ahead to fetch. Pure.
//!
//! The window of a stream is what has been asked for and not been read. It doubles with the first mebibytes, until it
//! holds two whole objects. From then on it doubles when the application had to wait for bytes that were asked for
//! after it had doubled last. So it ends where the store sends as much in a round trip as the application reads (the
//! bandwidth-delay product). Long streams that are read at the same time share the memory for it.
//!
//! A stream that skips more than it reads fetches nothing ahead; `strides` may predict its records. A stream that
//! begins after two long ones is taken to be as long. A file with scattered misses is fetched whole, once, when they
//! have cost as much time as that does.
//!
//! All of this needs [`Credit`]. Without it, a file's first read fetches nothing ahead, and later ones little.
//!
//! Costs of a long sequential read: 1 GET per object, 0 copies here.

use super::strides::{Stride, Strides};
use crate::layout::FRAME;
use fusefs_types::credit::{Credit, cautious_window};
use fusefs_types::{Ino, limits};
use lru::LruCache;
use std::{num::NonZeroUsize, ops::Range, time::Duration};
use tokio::time::Instant;

/// Files whose read pattern is remembered.
const FILES: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");
/// Streams that share the memory are counted up to this number.
const BUSY_STREAMS: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");
/// A stream that was not fetched ahead for so long is not being read.
const BUSY: Duration = Duration::from_secs(2);
/// Streams followed per file.
const STREAMS_MAX: usize = 8;
/// The kernel's parallel reads arrive out of order by about this much.
const SLACK: u64 = 1 << 20;
/// First read-ahead.
const FIRST: u64 = 512 << 10;
/// A file of at most this size is fetched as a whole when its first bytes are read: one round of parallel requests,
/// however slow each is.
const WHOLE: u64 = 4 << 20;
/// The kernel's read-ahead asks for so much when an application reads on.
const SERIOUS: u64 = 128 << 10;
/// Plain bytes of a full object. Files that were written in order have one behind each multiple of it.
const OBJECT: u64 = limits::OBJECT_BYTES_MAX as u64;
/// From this window on whole objects are fetched: one is read while the next one is on its way.
const STEADY: u64 = 2 * OBJECT;
/// A stream of at least this length is a run.
const RUN_MIN: u64 = 1 << 20;
/// The density of a stream is that of about so many of its last bytes.
const DENSITY_SPAN: u64 = 16 << 20;
/// So many misses in one window show that it was evicted, or never fetched.
const WINDOW_MISSES_MAX: u32 = 4;
/// A store sends about so much in the time of one round trip.
const MISS_COST: u64 = 2 << 20;
/// A file of up to [`WHOLE`] bytes is fetched at this read: the first two may be for its head and its tail.
const WHOLE_AT_READ: u32 = 3;

/// One read of an application.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileRead {
    pub offset: u64,
    pub len: u64,
    /// Size of the file, if that is known.
    pub size: Option<u64>,
    /// Not all of it was in memory.
    pub waited: bool,
    /// Some of it had not even been asked for.
    pub missed: bool,
}

impl FileRead {
    fn end(&self) -> u64 {
        self.offset.saturating_add(self.len)
    }
    /// Whether the file is known to end there or before.
    fn is_end(&self, at: u64) -> bool {
        self.size.is_some_and(|size| at >= size)
    }
}

/// What to fetch ahead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FetchAhead {
    pub range: Range<u64>,
    /// With one request per object, where the range has whole ones.
    pub whole_objects: bool,
    pub pattern: Pattern,
}

/// Why something is fetched ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    Sequential,
    /// The file is read in long runs at scattered places, and one has begun.
    Run,
    /// Only these records of the range are wanted.
    Strided(Stride),
}

impl FetchAhead {
    fn in_parts(range: Range<u64>, pattern: Pattern) -> FetchAhead {
        FetchAhead { range, whole_objects: false, pattern }
    }

    /// Its bytes in a file of this size.
    fn bytes(&self, size: u64) -> u64 {
        let span = self.range.end.min(size).saturating_sub(self.range.start);
        match self.pattern {
            Pattern::Strided(stride) => span.div_ceil(stride.step) * stride.len,
            Pattern::Sequential | Pattern::Run => span,
        }
    }
}

/// Streams of all files.
pub(super) struct ReadAhead {
    files: LruCache<Ino, Streams>,
    /// When long streams were fetched ahead last. They are known by their file and the first byte that they read.
    busy: LruCache<(Ino, u64), Instant>,
    /// Number of streams in `busy` that are being read.
    readers: u64,
    /// Largest window of a stream in bytes.
    most: u64,
    credit: Credit,
}

impl ReadAhead {
    /// `most`: largest window of a stream, 0 turns read-ahead off.
    pub fn new(most: u64) -> ReadAhead {
        ReadAhead {
            files: LruCache::new(FILES),
            busy: LruCache::new(BUSY_STREAMS),
            readers: 1,
            most,
            credit: Credit::default(),
        }
    }

    /// Takes note of a read; returns what to fetch ahead. `memory`: bytes that the windows of all streams may have now.
    pub fn on_read(&mut self, ino: Ino, read: &FileRead, memory: u64, now: Instant) -> Option<FetchAhead> {
        // The first window is small, and for a short file it is the only one: it is not cut.
        let share = if read.offset == 0 { memory } else { memory / self.readers };
        let streams = self.files.get_or_insert_mut(ino, Streams::default);
        let last_begun = streams.list.last().map(|stream| stream.begun);
        let (begun, ahead) = streams.on_credit(read, self.most.min(share), &mut self.credit);
        let changed = if read.is_end(read.end()) {
            self.busy.pop(&(ino, begun)).is_some()
        } else if ahead.as_ref().is_some_and(|ahead| ahead.pattern == Pattern::Run) {
            // One reader that jumps is not many. If the last run does go on, it is counted again.
            last_begun.is_some_and(|last| self.busy.pop(&(ino, last)).is_some())
        } else if ahead.is_some() && read.end().saturating_sub(begun) > WHOLE {
            self.busy.put((ino, begun), now);
            true
        } else {
            false
        };
        if changed {
            self.readers = self.busy.iter().filter(|(_, at)| now.duration_since(**at) < BUSY).count().max(1) as u64;
        }
        ahead
    }
}

#[derive(Clone, Debug)]
struct Stream {
    /// First byte that was read.
    begun: u64,
    /// Where the next read is expected.
    next: u64,
    /// Fetched (or being fetched) up to here.
    ahead: u64,
    window: u64,
    /// What `ahead` was when the window doubled last: a wait for bytes before it says nothing about the new window.
    judged: u64,
    /// Misses since `ahead` was at `counted`. The count starts over when the window has moved by half.
    misses: u32,
    counted: u64,
    /// Bytes that it has read lately, and that it has skipped between them.
    bytes: u64,
    skipped: u64,
}

impl Stream {
    fn weigh(&mut self, read: &FileRead) {
        match read.offset.checked_sub(self.next) {
            Some(gap) if gap >= FRAME => self.skipped += gap,
            Some(gap) => self.bytes += gap,
            None => self.skipped = self.skipped.saturating_sub(read.len), // it came out of order
        }
        self.bytes += read.len;
        if self.bytes + self.skipped > DENSITY_SPAN {
            (self.bytes, self.skipped) = (self.bytes / 2, self.skipped / 2);
        }
    }

    fn is_sparse(&self) -> bool {
        self.skipped > self.bytes
    }

    /// Its length, if it is a run.
    fn run(&self) -> Option<u64> {
        Some(self.next - self.begun).filter(|len| *len >= RUN_MIN && !self.is_sparse())
    }

    /// The application has read on.
    fn advance(&mut self, read: &FileRead, most: u64) -> Option<FetchAhead> {
        let end = read.end();
        self.weigh(read);
        if end <= self.next {
            return None;
        }
        self.next = end;
        if self.is_sparse() {
            self.window = 0;
            return None;
        }
        self.misses = self.misses.saturating_add(u32::from(read.missed));
        if self.misses >= WINDOW_MISSES_MAX && self.ahead > end {
            (self.ahead, self.window) = (end, 0);
        }
        if read.is_end(self.ahead.max(end)) {
            return None; // the whole rest was asked for
        }
        // A large window is refilled object by object, so that all of it is under way or unread.
        let low = self.window == 0 || self.ahead < end + self.window - (self.window / 2).min(OBJECT);
        let grow = if self.window < STEADY { low } else { read.waited && end > self.judged };
        if grow {
            self.window = (self.window * 2).max(FIRST);
            self.judged = self.ahead;
        }
        self.window = self.window.min(most);
        if !low && !grow {
            return None;
        }
        let whole_objects = self.window >= STEADY;
        let from = self.ahead.max(end);
        let mut to = end + self.window;
        if whole_objects {
            to -= to % OBJECT;
        }
        if to <= from {
            return None;
        }
        self.ahead = to;
        if self.window < STEADY || to >= self.counted + self.window / 2 {
            (self.counted, self.misses) = (to, 0);
        }
        Some(FetchAhead { range: from..to, whole_objects, pattern: Pattern::Sequential })
    }
}

/// Streams of one file, most recently used last.
#[derive(Clone, Debug, Default)]
struct Streams {
    list: Vec<Stream>,
    strides: Strides,
    reads: u32,
    misses: u32,
    was_fetched_whole: bool,
    /// Bytes since the first read, or the last one at the start of the file: read, and fetched ahead.
    used: u64,
    fetched: u64,
}

impl Streams {
    /// As [`Streams::on_read`], within the credit. A read that follows the first one earns credit even if it missed: a
    /// guess would have been right.
    fn on_credit(&mut self, read: &FileRead, most: u64, credit: &mut Credit) -> (u64, Option<FetchAhead>) {
        if read.offset == 0 || self.reads == 0 {
            (self.used, self.fetched) = (0, 0);
        } else {
            let used = read.len.max(FRAME); // a miss fetches no less
            self.used = self.used.saturating_add(used);
            credit.record(0, used);
        }
        let size = read.size.unwrap_or(u64::MAX);
        let most = if credit.covers(size.min(WHOLE)) { most } else { most.min(cautious_window(self.used)) };
        let (begun, ahead) = self.on_read(read, most);
        // Ranges may overlap, but the store sends their bytes once.
        let fetched = ahead.as_ref().map_or(0, |ahead| ahead.bytes(size)).min(size.saturating_sub(self.fetched));
        self.fetched += fetched;
        credit.record(fetched, 0);
        (begun, ahead)
    }

    /// Returns where the stream of this read began, and what to fetch ahead.
    fn on_read(&mut self, read: &FileRead, most: u64) -> (u64, Option<FetchAhead>) {
        let (begun, ahead) = self.follow(read, most);
        let strided = self.strides.on_read(read.offset..read.end(), most);
        let strided = strided.map(|(range, stride)| FetchAhead::in_parts(range, Pattern::Strided(stride)));
        (begun, self.whole(read, most).or(strided).or(ahead))
    }

    /// The whole file, if it is time for that.
    fn whole(&mut self, read: &FileRead, most: u64) -> Option<FetchAhead> {
        (self.reads, self.misses) = (self.reads.saturating_add(1), self.misses.saturating_add(u32::from(read.missed)));
        let size = read.size.filter(|size| *size <= most && self.misses > 0 && !self.was_fetched_whole)?;
        let is_asked_for = self.list.iter().any(|s| s.begun == 0 && s.ahead >= size);
        let is_due =
            if size <= WHOLE { self.reads >= WHOLE_AT_READ } else { u64::from(self.misses) * MISS_COST >= size };
        self.was_fetched_whole = is_due;
        (is_due && !is_asked_for).then(|| FetchAhead::in_parts(0..size, Pattern::Sequential))
    }

    fn follow(&mut self, read: &FileRead, most: u64) -> (u64, Option<FetchAhead>) {
        // The newest that fits: streams that have met would otherwise take turns, and each would look sparse.
        let hit = self.list.iter().rposition(|s| read.offset <= s.next + SLACK && read.end() + SLACK >= s.next);
        let Some(i) = hit else { return (read.offset, self.begin(read, most)) };
        let mut stream = self.list.remove(i);
        let (begun, ahead) = (stream.begun, stream.advance(read, most));
        self.list.push(stream);
        (begun, ahead)
    }

    /// A first read at the start of a file is taken for the start of a sequential one. An application that asks for
    /// less than [`SERIOUS`] may well want the head alone.
    fn begin(&mut self, read: &FileRead, most: u64) -> Option<FetchAhead> {
        if self.list.len() == STREAMS_MAX {
            self.list.remove(0);
        }
        let whole = read.len >= SERIOUS && read.size.is_some_and(|size| size <= WHOLE);
        let first = if whole { WHOLE } else { FIRST };
        let run = match &self.list[..] {
            [.., before, last] => before.run().zip(last.run()).map(|(a, b)| a.max(b)),
            _ => None,
        };
        let end = read.end();
        let (window, ahead, pattern) = match run {
            _ if read.offset == 0 => (first.min(most), end + first.min(most), Pattern::Sequential),
            // Without a window, little is fetched behind the expected end.
            Some(run) if run <= STEADY => (0, end.max(read.offset + run.min(most)), Pattern::Run),
            Some(_) => (STEADY.min(most), end + STEADY.min(most), Pattern::Run),
            None => (0, end, Pattern::Sequential),
        };
        let (begun, judged, counted, bytes) = (read.offset, ahead, ahead, read.len);
        self.list.push(Stream { begun, next: end, ahead, window, judged, misses: 0, counted, bytes, skipped: 0 });
        (ahead > end && !read.is_end(end)).then(|| FetchAhead::in_parts(end..ahead, pattern))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;

    fn read(offset: u64, len: u64, waited: bool) -> FileRead {
        FileRead { offset, len, size: None, waited, missed: false }
    }

    #[test]
    fn sequential_reads_are_fetched_ahead_once_and_boundedly() {
        for (waited, most) in [(false, 8 * MIB), (true, 64 * MIB), (true, 3 * MIB)] {
            let (mut s, mut fetched, mut far) = (Streams::default(), 0, 0);
            for i in 0..1024u64 {
                let end = (i + 1) * 128 * KIB;
                if let (_, Some(a)) = s.on_read(&read(i * 128 * KIB, 128 * KIB, waited), most) {
                    let r = a.range;
                    assert!(fetched == 0 || r.start == fetched, "no gap, no overlap: {r:?} after {fetched}");
                    fetched = r.end;
                    assert!(r.end <= end + most, "{r:?}");
                    assert!(!a.whole_objects || r.end.is_multiple_of(OBJECT), "{r:?} cuts an object");
                    far = far.max(r.end - end);
                }
                assert!(i < 4 || fetched >= end, "stays ahead");
            }
            assert!(far > most / 2, "{far} of {most} at most");
        }
    }

    /// A store that keeps up needs two objects, also in the longest file.
    #[test]
    fn the_window_grows_beyond_two_objects_only_for_who_waits() {
        let furthest = |waits: u64| {
            let (mut s, mut far) = (Streams::default(), 0);
            for i in 0..512 {
                let (_, ahead) = s.on_read(&read(i * MIB, MIB, i < waits), 64 * MIB);
                far = far.max(ahead.map_or(0, |a| a.range.end - (i + 1) * MIB));
            }
            far
        };
        assert!(furthest(0) <= STEADY, "{}", furthest(0));
        assert!(furthest(512) > 60 * MIB, "{}", furthest(512));
        let some = furthest(24);
        assert!(some > STEADY && some <= 32 * MIB, "it stops when the waiting does: {some}");
    }

    #[test]
    fn a_window_that_is_not_there_is_fetched_again() {
        let mut s = Streams::default();
        (0..64).for_each(|i| _ = s.on_read(&read(i * MIB, MIB, true), 64 * MIB));
        let miss = |i: u64| FileRead { missed: true, ..read(64 * MIB + i * FRAME, FRAME, false) };
        let again = (0..8).find_map(|i| s.on_read(&miss(i), 64 * MIB).1.filter(|a| a.range.start == miss(i).end()));
        assert!(again.is_some_and(|ahead| ahead.range.start <= 64 * MIB + 5 * FRAME));
    }

    #[test]
    fn a_window_with_many_holes_is_fetched_again() {
        let mut s = Streams::default();
        (0..256).for_each(|i| _ = s.on_read(&read(i * MIB, MIB, true), 64 * MIB));
        let holes = (256..280).map(|i| FileRead { missed: i % 2 == 0, ..read(i * MIB, MIB, false) });
        let mut asked = holes.filter_map(|read| Some((s.on_read(&read, 64 * MIB).1?, read.end())));
        assert!(asked.any(|(ahead, end)| ahead.range.start == end));
    }

    #[test]
    fn random_reads_fetch_nothing_ahead() {
        let mut s = Streams::default();
        for i in 1..200u64 {
            assert_eq!(s.on_read(&read((i * 7919 % 199 + 1) << 24, 4096, true), 8 * MIB).1, None);
        }
    }

    #[test]
    fn files_that_are_read_at_the_same_time_share_the_memory() {
        let (mut all, now) = (ReadAhead::new(64 * MIB), Instant::now());
        let mut furthest = |files: u64, now: Instant| {
            let mut far = 0;
            for i in 0..256 {
                for ino in 0..files {
                    let ahead = all.on_read(Ino(files * 100 + ino), &read(i * MIB, MIB, true), 128 * MIB, now);
                    let window = ahead.map_or(0, |a| a.range.end - (i + 1) * MIB);
                    far = if i > 128 { far.max(window) } else { 0 };
                }
            }
            far
        };
        assert!(furthest(16, now) <= 8 * MIB);
        assert!(furthest(1, now + 2 * BUSY) > 32 * MIB, "the others have ended");
        assert_eq!(all.on_read(Ino(1), &read(0, MIB, true), 0, now), None, "there is no memory for it");
    }

    /// A directory that is copied file by file leaves the next long file its window. Parts of one file that are read at
    /// the same time share it, too.
    #[test]
    fn streams_share_the_memory_until_the_end_of_their_file() {
        let (mut all, now) = (ReadAhead::new(64 * MIB), Instant::now());
        for (ino, size) in (0..200).map(|ino| (Ino(ino), Some((1 + ino % 40) * MIB))) {
            for i in 0..1 + ino.0 % 40 {
                let ahead = all.on_read(ino, &FileRead { size, ..read(i * MIB, MIB, true) }, 128 * MIB, now);
                assert!(i < ino.0 % 40 || ahead.is_none(), "nothing lies behind the end");
            }
            assert_eq!(all.readers, 1, "{ino:?}");
        }
        for (i, part) in (0..64).flat_map(|i| (0..8).map(move |part| (i, part))) {
            all.on_read(Ino(1000), &read((part * 1000 + i) * MIB, MIB, true), 128 * MIB, now);
        }
        assert_eq!(all.readers, 8);
    }
}
