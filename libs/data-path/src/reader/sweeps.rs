//! Decides which directories and large files get a [`Sweep`], and shares the memory among them. Pure.
//!
//! Known limits:
//!
//! - A random sample of a directory looks like the start of a full read, so a mount's first one can fetch 17 times its
//!   bytes. So can samples of several directories that are read side by side.
//! - Waste is judged per mount, not per program. After a wasteful program, the next full read of a directory in random
//!   order can take almost three times as long.
//! - A program that moves forward and skips most files at irregular distances waits for the store for many of them.
//! - Nothing is fetched ahead of the jumps in a file that exceeds 16 GiB, or while its unread part exceeds both 3.5
//!   times the cache and the machine's available memory. With a memory limit or a set cache size, only the cache
//!   counts.

use super::sweep::{FilePart, Sweep, SweepMemory};
use crate::metadata::ListedFile;
use fusefs_types::{Ino, credit::Credit};
use lru::LruCache;
use std::{
    ops::{Range, RangeInclusive},
    time::Duration,
};
use tokio::time::Instant;

/// Names of a directory that a sweep knows.
pub(super) const NAMES_MAX: usize = 16 << 10;
/// Sets that are watched or swept, and the parts of all sweeps together: about 60 bytes each.
const SETS_MAX: usize = 64;
const PARTS_MAX: usize = 2 * NAMES_MAX;
/// A set that has not been read for so long is forgotten.
const IDLE: Duration = Duration::from_secs(10);
/// The credit starts over when no sweep has been read for so long.
const CREDIT_KEPT: Duration = Duration::from_secs(600);
/// Sets are read side by side if so many of the last 16 files were a return to one of them.
const RETURNS_MIN: u32 = 4;
/// A set of so many bytes fills most of its packs by itself.
const OWN_PACKS_BYTES: u64 = 16 << 20;
/// Misses in a set that begin its sweep: at first, and after many sweeps that did not pay. After one that did, one is
/// enough, because a program that walks a tree does the same in the next directory.
const MISSES_FIRST: usize = 2;
const MISSES_MAX: usize = 64;
/// So many misses of parts that were read before, with nothing new between them, mean another pass over the set. Fewer
/// may be pages that the kernel has reclaimed. A sweep with a loan has more to lose by that mistake.
const REREADS_MAX: u32 = 4;
const LOAN_REREADS_MAX: u32 = 64;
/// Windows, in times what was read. Most programs that read a directory read all of it; fewer do so with a large file.
const FILES_BOLDNESS: u64 = 16;
const PIECES_BOLDNESS: u64 = 4;
/// Parts that are located again behind one that has moved.
const MOVED_PARTS: usize = 64;
/// Bytes of a piece of a large file.
const PIECE: u64 = 1 << 20;

/// A set of parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum SetKey {
    Directory(Ino),
    File(Ino),
}

enum SetStage {
    /// The reads so far that needed the store.
    Watched(Vec<FilePart>),
    /// The same, while the parts are being listed.
    Listing(Vec<FilePart>),
    Swept {
        sweep: Sweep,
        rereads: u32,
        /// When the program last read something new.
        progressed: Instant,
    },
}

/// What follows from a read.
#[derive(Default)]
pub(super) struct SweepStep {
    pub fetch: Vec<FilePart>,
    /// The read belongs to a set that is larger than the memory, so what it has read should make room.
    pub is_crowded: bool,
    /// It has read bytes of the set for the first time.
    pub is_new: bool,
    /// The program is expected to skip most of its neighbors in a pack.
    pub is_selective: bool,
}

/// The sets of one mount.
pub(super) struct Sweeps {
    sets: LruCache<SetKey, (Instant, SetStage)>,
    misses_needed: usize,
    /// The credit that the ended sweeps have left, and when the last of them was read.
    settled: Option<(Credit, Instant)>,
    /// The file that was read last. One bit for it and each file before: the program returned from another set.
    last_file: Option<Ino>,
    returns: u16,
}

impl Default for Sweeps {
    fn default() -> Sweeps {
        Sweeps { sets: LruCache::unbounded(), misses_needed: MISSES_FIRST, settled: None, last_file: None, returns: 0 }
    }
}

/// A sweep over the files of a directory that have one of these sizes.
pub(super) fn of_files(mut files: Vec<ListedFile>, sizes: &RangeInclusive<u64>) -> Sweep {
    files.retain(|file| sizes.contains(&file.size));
    let inos = |files: &[ListedFile]| files.iter().map(|file| file.ino).collect::<Vec<_>>();
    let as_listed = inos(&files);
    files.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let parts = files.iter().map(|file| FilePart { ino: file.ino, range: 0..file.size }).collect();
    Sweep::new(parts, &[as_listed, inos(&files)], FILES_BOLDNESS)
}

/// A sweep over the pieces of a file. None: it has too many.
pub(super) fn of_pieces(ino: Ino, size: u64) -> Option<Sweep> {
    let piece = |n: u64| FilePart { ino, range: n * PIECE..size.min((n + 1) * PIECE) };
    let pieces = size.div_ceil(PIECE);
    (pieces <= NAMES_MAX as u64).then(|| Sweep::new((0..pieces).map(piece).collect(), &[], PIECES_BOLDNESS).unordered())
}

impl Sweeps {
    pub fn is_empty(&self) -> bool {
        self.sets.is_empty()
    }

    pub fn has(&self, key: SetKey) -> bool {
        self.sets.contains(&key)
    }

    /// Takes note of a read that needed the store. True: the caller is to list the set and call [`Sweeps::begin`].
    pub fn missed(&mut self, key: SetKey, read: &FilePart, now: Instant) -> bool {
        self.forget_old(now);
        let (last, stage) = self.sets.get_or_insert_mut(key, || (now, SetStage::Watched(Vec::new())));
        *last = now;
        let SetStage::Watched(reads) = stage else { return false };
        if matches!(key, SetKey::Directory(_)) && reads.iter().any(|known| known.ino == read.ino) {
            return false;
        }
        reads.push(read.clone());
        let begins = reads.len() >= self.misses_needed;
        if begins {
            *stage = SetStage::Listing(std::mem::take(reads));
        }
        begins
    }

    /// Begins the sweep of a set that was listed. Returns what to fetch.
    pub fn begin(&mut self, key: SetKey, mut sweep: Sweep, memory: SweepMemory) -> Vec<FilePart> {
        sweep.grant(self.credit_for(key));
        let free = self.memory_for(key, memory);
        let Some((last, stage)) = self.sets.get_mut(&key) else { return Vec::new() };
        let SetStage::Listing(reads) = stage else { return Vec::new() };
        reads.iter().for_each(|read| _ = sweep.on_read(read));
        let fetch = sweep.refill(free);
        *stage = SetStage::Swept { sweep, rereads: 0, progressed: *last };
        while self.sweeps().map(|(_, sweep)| sweep.parts()).sum::<usize>() > PARTS_MAX {
            self.forget_oldest();
        }
        fetch
    }

    /// Takes note of any read in a set. `memory`: bytes that all sweeps together may have fetched and unread.
    pub fn on_read(
        &mut self,
        key: SetKey,
        read: &FilePart,
        missed: bool,
        memory: SweepMemory,
        now: Instant,
    ) -> SweepStep {
        self.forget_old(now);
        if self.last_file.replace(read.ino) != Some(read.ino) {
            let is_return = self.has(key) && self.sets.iter().next().is_some_and(|(newest, _)| *newest != key);
            self.returns = (self.returns << 1) | u16::from(is_return);
        }
        let (free, credit) = (self.memory_for(key, memory), self.credit_for(key));
        let Some((last, stage)) = self.sets.get_mut(&key) else { return SweepStep::default() };
        *last = now;
        match stage {
            SetStage::Listing(reads) if reads.len() < 2 * MISSES_MAX => reads.push(read.clone()),
            SetStage::Listing(_) | SetStage::Watched(_) => {}
            SetStage::Swept { sweep, rereads: REREADS_MAX.., .. } if !sweep.borrows() => {
                *stage = SetStage::Watched(Vec::new());
            }
            SetStage::Swept { rereads: LOAN_REREADS_MAX.., .. } => *stage = SetStage::Watched(Vec::new()),
            // Reads of other files, or of the same again, must not keep a loan.
            SetStage::Swept { sweep, progressed, .. } if sweep.borrows() && now >= *progressed + IDLE => {
                *stage = SetStage::Watched(Vec::new());
            }
            SetStage::Swept { sweep, rereads, progressed } => {
                let before = sweep.read();
                *rereads += u32::from(sweep.on_read(read) && missed);
                let is_new = sweep.read() > before;
                if is_new {
                    (*progressed, *rereads) = (now, 0);
                }
                if sweep.pays() == Some(true) {
                    self.misses_needed = 1;
                }
                sweep.grant(credit);
                let is_crowded = sweep.total() > memory.cache;
                let is_selective = sweep.is_selective() && sweep.total() >= OWN_PACKS_BYTES;
                return SweepStep { fetch: sweep.refill(free), is_crowded, is_new, is_selective };
            }
        }
        SweepStep::default()
    }

    fn sweeps(&self) -> impl DoubleEndedIterator<Item = (&SetKey, &Sweep)> {
        self.sets.iter().filter_map(|(key, (_, stage))| match stage {
            SetStage::Swept { sweep, .. } => Some((key, sweep)),
            SetStage::Watched(_) | SetStage::Listing(_) => None,
        })
    }

    /// The credit of a sweep. What the others have not used is waste, unless the program keeps returning to them. Its
    /// own unread parts say nothing yet: in random order most of them wait long, even if all are read.
    fn credit_for(&self, own: SetKey) -> Credit {
        let mut credit = self.settled.map(|(credit, _)| credit).unwrap_or_default();
        let has_moved_on = self.returns.count_ones() < RETURNS_MIN;
        for (key, sweep) in self.sweeps().rev() {
            sweep.settle(&mut credit, has_moved_on && *key != own);
        }
        credit
    }

    /// What the other sweeps leave of the memory.
    fn memory_for(&self, own: SetKey, mut memory: SweepMemory) -> SweepMemory {
        for (_, other) in self.sweeps().filter(|(key, _)| **key != own) {
            let taken_from = if other.borrows() { &mut memory.loan } else { &mut memory.cache };
            *taken_from = taken_from.saturating_sub(other.ahead());
        }
        memory
    }

    /// Bytes that are fetched and unread in borrowed memory.
    pub fn borrowed(&self) -> u64 {
        self.sweeps().filter(|(_, sweep)| sweep.borrows()).map(|(_, sweep)| sweep.ahead()).sum()
    }

    /// What the program has not read of a range of a large file. None: no sweep knows.
    pub fn unread_in(&self, of: &FilePart) -> Option<Vec<Range<u64>>> {
        match self.sets.peek(&SetKey::File(of.ino))? {
            (_, SetStage::Swept { sweep, .. }) => Some(sweep.unread_in(of)),
            _ => None,
        }
    }

    /// A read has found its bytes in a pack that the sweep has not asked for. If the sweep took them for fetched, they
    /// were still staged then, as were their neighbors. Returns those.
    pub fn moved_with(&self, key: SetKey, read: &FilePart) -> Vec<FilePart> {
        match self.sets.peek(&key) {
            Some((_, SetStage::Swept { sweep, .. })) => sweep.fetched_behind(read, MOVED_PARTS),
            _ => Vec::new(),
        }
    }

    /// Makes room for one more set, and ends the idle ones.
    pub fn forget_old(&mut self, now: Instant) {
        while self.sets.len() >= SETS_MAX || self.sets.peek_lru().is_some_and(|(_, (last, _))| now >= *last + IDLE) {
            self.forget_oldest();
        }
        self.settled.take_if(|(_, last)| now >= *last + CREDIT_KEPT);
        if self.sets.is_empty() {
            self.misses_needed = MISSES_FIRST;
        }
    }

    fn forget_oldest(&mut self) {
        let Some((_, (last, SetStage::Swept { sweep, .. }))) = self.sets.pop_lru() else { return };
        let mut credit = self.settled.map(|(credit, _)| credit).unwrap_or_default();
        sweep.settle(&mut credit, true);
        self.settled = Some((credit, last));
        if sweep.pays() == Some(false) {
            self.misses_needed = (2 * self.misses_needed).min(MISSES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: SweepMemory = SweepMemory { cache: 192 << 20, loan: 0 };

    /// Reads the first files of a directory of a hundred. Returns how many files were fetched ahead.
    fn visit(sweeps: &mut Sweeps, dir: u64, reads: u64, now: Instant) -> usize {
        let (key, mut fetched) = (SetKey::Directory(Ino(dir)), Vec::new());
        let file = |n: u64| FilePart { ino: Ino(dir * 1000 + n), range: 0..100_000 };
        for read in (0..reads).map(file) {
            let missed = !fetched.contains(&read);
            fetched.extend(sweeps.on_read(key, &read, missed, MEMORY, now).fetch);
            if missed && sweeps.missed(key, &read, now) {
                fetched.extend(sweeps.begin(
                    key,
                    Sweep::new((0..100).map(file).collect(), &[], FILES_BOLDNESS),
                    MEMORY,
                ));
            }
        }
        fetched.len()
    }

    #[test]
    fn sweeps_that_go_unused_become_rare_and_one_that_pays_makes_the_next_begin_at_once() {
        let (mut sweeps, now) = (Sweeps::default(), Instant::now());
        assert_eq!(visit(&mut sweeps, 1, 1, now), 0);
        let fetched: Vec<usize> = (2..300).map(|dir| visit(&mut sweeps, dir, 2, now)).collect();
        assert!(fetched[0] > 0 && fetched[SETS_MAX + 1..].iter().all(|files| *files == 0), "{fetched:?}");

        let later = now + IDLE;
        assert_eq!(visit(&mut sweeps, 300, 100, later), 98);
        assert_eq!(visit(&mut sweeps, 301, 100, later), 99);
    }
}
