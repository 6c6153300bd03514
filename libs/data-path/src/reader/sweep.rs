//! Plans the read-ahead for a set of parts that a program reads once each: the files of a directory, or the pieces of a
//! large file. Pure.
//!
//! What is fetched and unread never exceeds a multiple of what was read, so a sweep stops by itself when its parts go
//! unused. It follows the program's order if that is a known one. Otherwise any unread part is as good as another.

use crate::layout::FRAME;
use fusefs_types::Ino;
use std::ops::Range;

/// Smallest window of unread bytes.
const WINDOW_MIN: u64 = 2 << 20;
/// The window is refilled when a quarter of it is free, or so much: neighbors then share their requests.
const REFILL: u64 = 4 << 20;
/// Reads of several threads stray from their order by so many parts.
const ORDER_SLACK: i64 = 8;
/// Without an order, a fetched part waits for its read until most others have had theirs. That pays only if the unread
/// parts are at most so many times the memory.
const UNORDERED_TIMES: u64 = 4;

/// A range of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FilePart {
    pub ino: Ino,
    pub range: Range<u64>,
}

impl FilePart {
    fn len(&self) -> u64 {
        self.range.end - self.range.start
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PartState {
    Waiting,
    Fetched,
    /// The program got there first.
    Passed,
}

struct SweptPart {
    part: FilePart,
    unread: u64,
    state: PartState,
}

impl SweptPart {
    /// Cuts off what a read has taken of its head or tail. False: it has taken all of it, or a middle.
    fn shorten(&mut self, read: &Range<u64>) -> bool {
        let own = &mut self.part.range;
        match (read.start <= own.start, read.end >= own.end) {
            (true, false) => own.start = read.end,
            (false, true) => own.end = read.start,
            _ => return false,
        }
        true
    }
}

/// One order of the parts, and its inverse.
struct PartOrder {
    parts: Vec<u32>,
    ranks: Vec<u32>,
}

impl PartOrder {
    fn new(parts: Vec<u32>, count: usize) -> PartOrder {
        let mut ranks = vec![0; count];
        (0..).zip(&parts).for_each(|(rank, part)| ranks[*part as usize] = rank);
        PartOrder { parts, ranks }
    }
}

/// The state of one set.
pub(super) struct Sweep {
    /// By inode and offset, which is the first of `orders`.
    parts: Vec<SweptPart>,
    orders: Vec<PartOrder>,
    /// The order that is followed, and the place in it at which the next refill begins.
    cursor: (usize, usize),
    /// Whether the cursor moves to where the program reads.
    follows: bool,
    /// The part that was read last, and how many steps up to it kept to that order.
    last: Option<usize>,
    streak: u32,
    /// The window is so many times what was read.
    boldness: u64,
    waiting: usize,
    /// Bytes: of all parts, read, fetched ahead, and read of these.
    total: u64,
    read: u64,
    fetched: u64,
    used: u64,
}

impl Sweep {
    /// `orders`: further orders in which programs read these files. Each must have all of them.
    pub fn new(mut parts: Vec<FilePart>, orders: &[Vec<Ino>], boldness: u64) -> Sweep {
        parts.sort_by_key(|part| (part.ino, part.range.start));
        parts.dedup_by_key(|part| (part.ino, part.range.start)); // hard links
        let index = |ino: &Ino| parts.binary_search_by_key(ino, |part| part.ino).ok().map(|at| at as u32);
        let others = orders.iter().map(|order| order.iter().filter_map(index).collect());
        let orders = std::iter::once((0..parts.len() as u32).collect()).chain(others);
        Sweep {
            orders: orders.map(|order| PartOrder::new(order, parts.len())).collect(),
            cursor: (0, 0),
            follows: true,
            last: None,
            streak: 0,
            boldness,
            waiting: parts.len(),
            total: parts.iter().map(FilePart::len).sum(),
            read: 0,
            fetched: 0,
            used: 0,
            parts: parts
                .into_iter()
                .map(|part| SweptPart { unread: part.len(), part, state: PartState::Waiting })
                .collect(),
        }
    }

    /// Ignores the order of the reads. Within a run of a large file that is always ascending, and the file's own
    /// read-ahead gets those pieces sooner, in small requests.
    pub fn unordered(self) -> Sweep {
        Sweep { follows: false, ..self }
    }

    pub fn parts(&self) -> usize {
        self.parts.len()
    }

    /// Bytes of all parts.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Bytes that were fetched and not read.
    pub fn ahead(&self) -> u64 {
        self.fetched - self.used
    }

    /// Whether enough of what was fetched has been read. None: nothing was fetched.
    pub fn pays(&self) -> Option<bool> {
        (self.fetched > 0).then_some(self.used >= self.fetched / 4)
    }

    /// Takes note of a read. True: it is one of parts that had been read whole.
    pub fn on_read(&mut self, read: &FilePart) -> bool {
        let first = self.parts.partition_point(|p| (p.part.ino, p.part.range.end) <= (read.ino, read.range.start));
        let is_hit = |p: &&SweptPart| p.part.ino == read.ino && p.part.range.start < read.range.end;
        let (hit, before) = (self.parts[first..].iter().take_while(is_hit).count(), self.read);
        for p in &mut self.parts[first..first + hit] {
            let overlap = p.part.range.end.min(read.range.end) - p.part.range.start.max(read.range.start);
            let bytes = overlap.min(p.unread);
            (p.unread, self.read) = (p.unread - bytes, self.read + bytes);
            let state = p.state;
            match state {
                // The kernel reads around a page fault, into pieces that the program has yet to touch.
                PartState::Waiting if p.shorten(&read.range) => {}
                PartState::Waiting => (p.state, self.waiting) = (PartState::Passed, self.waiting - 1),
                PartState::Fetched => self.used += bytes,
                PartState::Passed => {}
            }
        }
        if hit > 0 && self.follows {
            self.step_to(first);
        }
        hit > 0 && self.read == before
    }

    /// Follows the order in which this part is nearest behind the last one, if it is near in any.
    fn step_to(&mut self, part: usize) {
        let Some(last) = self.last.replace(part).filter(|last| *last != part) else { return };
        let steps = self.orders.iter().map(|order| i64::from(order.ranks[part]) - i64::from(order.ranks[last]));
        let near = steps.enumerate().filter(|(_, step)| step.abs() <= ORDER_SLACK);
        match near.min_by_key(|(order, step)| (*step != 1, *order != self.cursor.0, step.abs())) {
            Some((order, _)) => {
                self.streak = if order == self.cursor.0 { self.streak.saturating_add(1) } else { 1 };
                self.cursor = (order, self.orders[order].ranks[part] as usize);
            }
            None if self.cursor.0 == 0 => self.streak = 0,
            None => (self.streak, self.cursor) = (0, (0, 0)),
        }
    }

    /// Unread bytes that fit into the memory. Without an order they lie between parts that were read, and each such
    /// neighbor in a pack leaves half a frame behind. More would evict single frames of many parts.
    fn capacity(&self, memory: u64) -> u64 {
        if self.streak >= 2 || self.read == 0 {
            return memory;
        }
        let left_behind = FRAME as f64 * self.parts.len() as f64 * self.read as f64 / self.total as f64;
        (memory as f64 / (1.0 + left_behind / self.total as f64)) as u64
    }

    /// The parts to fetch now. `memory`: bytes that may be fetched and unread.
    pub fn refill(&mut self, memory: u64) -> Vec<FilePart> {
        let window = self.read.saturating_mul(self.boldness).max(WINDOW_MIN).min(self.capacity(memory));
        let is_hopeless = self.streak < 2 && self.total - self.read > memory.saturating_mul(UNORDERED_TIMES);
        let mut due = Vec::new();
        if is_hopeless || self.ahead() + (window / 4).min(REFILL) > window {
            return due;
        }
        let order = &self.orders[self.cursor.0].parts;
        for _ in 0..order.len() {
            if self.waiting == 0 || self.fetched - self.used >= window {
                break;
            }
            self.cursor.1 = (self.cursor.1 + 1) % order.len();
            let p = &mut self.parts[order[self.cursor.1] as usize];
            if p.state == PartState::Waiting {
                (p.state, self.waiting, self.fetched) = (PartState::Fetched, self.waiting - 1, self.fetched + p.unread);
                due.push(p.part.clone());
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const SIZE: u64 = 100_000;
    const MEMORY: u64 = 64 << 20;

    fn file(ino: u64) -> FilePart {
        FilePart { ino: Ino(ino), range: 0..SIZE }
    }

    fn scattered(files: u64, step: u64) -> Vec<u64> {
        (0..files).map(|n| n * step % files).collect()
    }

    /// Reads files in this order. Returns how many of them were not fetched ahead, and how many were fetched in vain.
    fn follow(files: u64, known: &[u64], reads: &[u64]) -> (usize, usize) {
        let known = [known.iter().copied().map(Ino).collect()];
        let (mut sweep, mut ahead) = (Sweep::new((0..files).map(file).collect(), &known, 16), BTreeSet::new());
        let mut misses = 0;
        for ino in reads {
            misses += usize::from(!ahead.remove(ino));
            assert!(!sweep.on_read(&file(*ino)));
            ahead.extend(sweep.refill(MEMORY).iter().map(|part| part.ino.0));
            assert!(sweep.ahead() == ahead.len() as u64 * SIZE && sweep.ahead() < MEMORY + SIZE);
        }
        (misses, ahead.len())
    }

    #[test]
    fn a_known_order_is_followed_through_a_set_of_any_size() {
        let by_name = scattered(10_000, 3571);
        assert_eq!(follow(10_000, &by_name, &by_name), (3, 0));
        assert_eq!(follow(10_000, &by_name, &scattered(10_000, 1)), (3, 0));
    }

    #[test]
    fn without_an_order_only_a_set_of_about_the_size_of_the_memory_is_fetched() {
        let (misses, in_vain) = follow(400, &scattered(400, 1), &scattered(400, 157));
        assert!(misses < 30 && in_vain == 0, "{misses} misses, {in_vain} in vain");
        assert_eq!(follow(10_000, &scattered(10_000, 1), &scattered(10_000, 3571)[..1000]), (1000, 0));
    }

    #[test]
    fn the_rest_of_a_part_is_fetched_if_a_read_has_taken_its_head_or_tail() {
        let piece = |range| FilePart { ino: Ino(1), range };
        let mut sweep = Sweep::new(vec![piece(0..10), piece(10..20), piece(20..30)], &[], 16);
        sweep.on_read(&piece(6..23));
        assert_eq!(sweep.refill(MEMORY), [piece(23..30), piece(0..6)]);
    }

    #[test]
    fn the_window_is_a_multiple_of_what_was_read() {
        let all = scattered(1000, 1);
        assert!(follow(1000, &all, &all[..5]).1 <= 5 * 16);
        let mut sweep = Sweep::new((0..1000).map(file).collect(), &[], 16);
        for ino in all {
            sweep.on_read(&FilePart { ino: Ino(ino), range: 0..100 });
            sweep.refill(MEMORY);
        }
        assert!(sweep.fetched <= WINDOW_MIN + SIZE && sweep.pays() == Some(false), "only the heads were read");
    }
}
