//! Plans the read-ahead for a set of parts that a program reads once each: the files of a directory, or the pieces of a
//! large file. Pure.
//!
//! What is fetched and unread never exceeds a multiple of what was read, so a sweep stops by itself when its parts go
//! unused. It follows the program's order if that is a known one. Otherwise any unread part is as good as another.
//!
//! Only a program that jumps back and forth needs a large multiple, and gets it only on [`Credit`]. If a program leaves
//! most of each file unread, only the heads of the others are fetched.

use crate::layout::FRAME;
use fusefs_types::Ino;
use fusefs_types::credit::{Credit, cautious_window};
use std::ops::Range;

/// Smallest window of unread bytes, on credit.
const WINDOW_MIN: u64 = 2 << 20;
/// The window is refilled when a quarter of it is free, or so much: neighbors then share their requests.
const REFILL: u64 = 4 << 20;
/// Reads of several threads stray from their order by so many parts.
const ORDER_SLACK: i64 = 8;
/// Without an order, a fetched part waits for its read until most others have had theirs. That pays only if the unread
/// parts are at most so many times the memory.
const UNORDERED_TIMES: u64 = 4;
/// A program moves forward in an order until it has fallen back so often, by more than so many parts.
const RETREATS_MAX: u32 = 2;
const RETREAT_PARTS: u32 = 16;
/// So many parts ahead of it keep the store busy.
const LEAD_PARTS: u64 = 64;
/// A stride fits into its set at least so many times. Longer steps repeat by chance.
const STRIDES_MIN: i64 = 8;
/// So many files that were begun and not finished may show that a program reads only heads. One is still being read.
const UNFINISHED_MIN: usize = 3;

/// A sweep borrows memory when the program has read this part of the set, and has jumped back so often: one that only
/// moves forward will not come back for what it has skipped.
const LOAN_AFTER_PARTS: u64 = 32;
const LOAN_AFTER_JUMPS: u32 = 4;
/// A borrowed window is so many times what was read.
const LOAN_BOLDNESS: u64 = 4;
/// One refill of it has about so many bytes at most, so that their extents are located before the program reads them.
const LOAN_REFILL_MAX: u64 = 32 << 20;

/// Bytes that a sweep may have fetched and unread.
#[derive(Clone, Copy)]
pub(super) struct SweepMemory {
    pub cache: u64,
    /// Instead of that, if it borrows.
    pub loan: u64,
}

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

fn overlap(one: &Range<u64>, other: &Range<u64>) -> Option<Range<u64>> {
    Some(one.start.max(other.start)..one.end.min(other.end)).filter(|both| !both.is_empty())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PartState {
    Waiting,
    /// Waiting, but so many bytes at its start are fetched and unread.
    Head(u32),
    Fetched,
    /// The program got there first.
    Passed,
}

struct SweptPart {
    part: FilePart,
    /// Its range without the head and the tail that were read.
    rest: Range<u64>,
    unread: u64,
    state: PartState,
}

impl SweptPart {
    /// Makes a [`PartState::Head`] wait like any other part. Returns the bytes of that head.
    fn take_head(&mut self) -> u64 {
        let PartState::Head(bytes) = self.state else { return 0 };
        self.state = PartState::Waiting;
        u64::from(bytes)
    }

    /// Cuts off what a read has taken of its head or tail. False: it has taken all of it, or a middle.
    fn shorten(&mut self, read: &Range<u64>) -> bool {
        let own = &mut self.rest;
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
    /// The program's last step in this order.
    step: i64,
    /// How often it has fallen back, and its highest rank since.
    retreats: u32,
    furthest: u32,
}

impl PartOrder {
    fn new(parts: Vec<u32>, count: usize) -> PartOrder {
        let mut ranks = vec![0; count];
        (0..).zip(&parts).for_each(|(rank, part)| ranks[*part as usize] = rank);
        PartOrder { parts, ranks, step: 0, retreats: 0, furthest: 0 }
    }

    fn is_forward(&self) -> bool {
        self.retreats < RETREATS_MAX
    }

    /// Takes note of a step between two parts. True: it continues a stride.
    fn on_step(&mut self, from: usize, to: usize) -> bool {
        let (from, to) = (self.ranks[from], self.ranks[to]);
        self.furthest = self.furthest.max(from);
        if to + RETREAT_PARTS < self.furthest {
            (self.retreats, self.furthest) = (self.retreats.saturating_add(1), to);
        }
        let step = i64::from(to) - i64::from(from);
        let repeats = std::mem::replace(&mut self.step, step) == step;
        repeats && self.is_forward() && (1..=self.parts.len() as i64 / STRIDES_MIN).contains(&step)
    }
}

/// The state of one set.
pub(super) struct Sweep {
    /// By inode and offset, which is the first of `orders`.
    parts: Vec<SweptPart>,
    orders: Vec<PartOrder>,
    /// The order that is followed, and the place in it at which the next refill begins.
    cursor: (usize, usize),
    /// Places by which the cursor advances.
    stride: usize,
    /// Whether the cursor moves to where the program reads.
    follows: bool,
    /// The part that was read last, and how many steps up to it kept to that order.
    last: Option<usize>,
    streak: u32,
    /// Reads that went back by more than [`ORDER_SLACK`] parts.
    jumps_back: u32,
    borrows: bool,
    /// The window is so many times what was read.
    boldness: u64,
    has_credit: bool,
    waiting: usize,
    /// Parts that were begun and not finished, and their unread bytes.
    unfinished: usize,
    unfinished_bytes: u64,
    /// Bytes that were read at the start of the last part that the program left unfinished.
    head: u32,
    /// Bytes of all [`PartState::Head`]s, and whether no part is left to become one.
    heads: u64,
    has_all_heads: bool,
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
            stride: 1,
            follows: true,
            last: None,
            streak: 0,
            jumps_back: 0,
            borrows: false,
            boldness,
            has_credit: true,
            waiting: parts.len(),
            unfinished: 0,
            unfinished_bytes: 0,
            head: 0,
            heads: 0,
            has_all_heads: false,
            total: parts.iter().map(FilePart::len).sum(),
            read: 0,
            fetched: 0,
            used: 0,
            parts: parts
                .into_iter()
                .map(|part| SweptPart { rest: part.range.clone(), unread: part.len(), part, state: PartState::Waiting })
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

    /// Bytes of them that were read.
    pub fn read(&self) -> u64 {
        self.read
    }

    /// Bytes that were fetched and not read.
    pub fn ahead(&self) -> u64 {
        self.fetched - self.used + self.heads
    }

    /// Adds its result to a credit. `is_left`: what is unread counts as wasted.
    pub fn settle(&self, credit: &mut Credit, is_left: bool) {
        credit.record(self.used + if is_left { self.ahead() } else { 0 }, self.used);
    }

    /// Sets the credit for the next refills.
    pub fn grant(&mut self, credit: Credit) {
        self.has_credit = credit.covers(0);
    }

    /// Whether the program is expected to skip most of the set.
    pub fn is_selective(&self) -> bool {
        !self.has_credit || self.stride > 1 || self.wants_heads()
    }

    /// Whether the program has used less than half of the files that it has moved on from.
    fn wants_heads(&self) -> bool {
        let current = self.last.map_or(0, |last| self.parts[last].unread);
        self.follows && self.unfinished >= UNFINISHED_MIN && self.unfinished_bytes > self.read + current
    }

    /// Whether that is held in borrowed memory.
    pub fn borrows(&self) -> bool {
        self.borrows
    }

    /// The parts that overlap a range.
    fn hit_by(&self, at: &FilePart) -> Range<usize> {
        let first = self.parts.partition_point(|p| (p.part.ino, p.part.range.end) <= (at.ino, at.range.start));
        let is_hit = |p: &&SweptPart| p.part.ino == at.ino && p.part.range.start < at.range.end;
        first..first + self.parts[first..].iter().take_while(is_hit).count()
    }

    /// What the program has not read of a range. Only for a sweep over the pieces of one file.
    pub fn unread_in(&self, of: &FilePart) -> Vec<Range<u64>> {
        let unread = self.parts[self.hit_by(of)].iter().filter(|p| p.unread > 0).map(|p| p.rest.clone());
        let grown = std::iter::once(self.total..u64::MAX);
        let mut ranges: Vec<_> = unread.chain(grown).filter_map(|range| overlap(&range, &of.range)).collect();
        ranges.dedup_by(|next, range| {
            let joins = next.start == range.end;
            range.end = if joins { next.end } else { range.end };
            joins
        });
        ranges
    }

    /// If this part counts as fetched: those of the next `count` parts that do so too, and are unread.
    pub fn fetched_behind(&self, of: &FilePart, count: usize) -> Vec<FilePart> {
        let is_fetched = |at: &usize| self.parts[*at].state == PartState::Fetched;
        let Some(part) = self.hit_by(of).find(is_fetched) else { return Vec::new() };
        let order = &self.orders[self.cursor.0];
        let next = order.parts.iter().skip(order.ranks[part] as usize + 1).take(count).map(|at| *at as usize);
        let fetched = next.filter(is_fetched).map(|at| &self.parts[at]);
        fetched.filter(|p| p.unread == p.part.len()).map(|p| p.part.clone()).collect()
    }

    /// Whether enough of what was fetched has been read. None: nothing was fetched.
    pub fn pays(&self) -> Option<bool> {
        (self.fetched > 0).then_some(self.used >= self.fetched / 4)
    }

    /// Takes note of a read. True: all that it has of the parts had been read before.
    pub fn on_read(&mut self, read: &FilePart) -> bool {
        let (hit, before) = (self.hit_by(read), self.read);
        for p in &mut self.parts[hit.clone()] {
            let Some(new) = overlap(&p.rest, &read.range) else { continue };
            let bytes = p.unread.min(new.end - new.start);
            if p.unread == p.part.len() {
                (self.unfinished, self.unfinished_bytes) = (self.unfinished + 1, self.unfinished_bytes + p.unread);
            }
            (p.unread, self.read) = (p.unread - bytes, self.read + bytes);
            self.unfinished -= usize::from(bytes > 0 && p.unread == 0);
            self.unfinished_bytes -= bytes;
            self.heads -= p.take_head();
            // The kernel reads around a page fault, into pieces that the program has yet to touch.
            let has_rest = p.shorten(&read.range);
            match p.state {
                PartState::Waiting if has_rest => {}
                PartState::Waiting => (p.state, self.waiting) = (PartState::Passed, self.waiting - 1),
                PartState::Fetched => self.used += bytes,
                PartState::Head(_) | PartState::Passed => {}
            }
        }
        if !hit.is_empty() {
            self.step_to(hit.start);
        }
        !hit.is_empty() && self.read == before
    }

    /// Follows the order in which this part continues a stride, or else is nearest behind the last one, if it is near.
    fn step_to(&mut self, part: usize) {
        let Some(last) = self.last.replace(part).filter(|last| *last != part) else { return };
        self.jumps_back = self.jumps_back.saturating_add(u32::from(last as i64 - part as i64 > ORDER_SLACK));
        let orders = self.orders.iter_mut().enumerate();
        let strided = orders.filter_map(|(at, order)| order.on_step(last, part).then_some((order.step, at))).min();
        if !self.follows {
            return;
        }
        if self.parts[last].unread > 0 {
            self.head = u32::try_from(self.parts[last].rest.start).unwrap_or(0);
        }
        self.stride = strided.map_or(1, |(step, _)| step as usize);
        if let Some((2.., order)) = strided {
            (self.streak, self.cursor) = (2, (order, self.orders[order].ranks[part] as usize));
            return;
        }
        let steps = self.orders.iter().map(|order| order.step);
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

    /// Bytes that are to be fetched and unread.
    fn window(&self, boldness: u64, memory: u64) -> u64 {
        let is_hopeless = self.streak < 2 && self.total - self.read > memory.saturating_mul(UNORDERED_TIMES);
        let mut guess = self.read.saturating_mul(boldness);
        if self.orders.iter().any(PartOrder::is_forward) {
            guess = guess.min(LEAD_PARTS * self.total / self.parts.len().max(1) as u64);
        }
        let guess = if self.has_credit && !self.wants_heads() { guess.max(WINDOW_MIN) } else { 0 };
        if is_hopeless { 0 } else { guess.max(cautious_window(self.read)).min(self.capacity(memory)) }
    }

    /// Whether the program seems to read all of the set in no known order, and the rest exceeds the cache.
    fn needs_loan(&self, cache: u64) -> bool {
        let is_unordered = self.streak < 2 && self.jumps_back >= LOAN_AFTER_JUMPS;
        is_unordered && self.read >= self.total / LOAN_AFTER_PARTS && self.total - self.read > cache
    }

    /// The parts to fetch now.
    pub fn refill(&mut self, memory: SweepMemory) -> Vec<FilePart> {
        let mut window = self.window(self.boldness, memory.cache);
        if self.wants_heads() {
            return self.refill_heads(window.min(memory.cache.saturating_sub(self.fetched - self.used)));
        }
        let borrowed = self.window(LOAN_BOLDNESS, memory.loan);
        self.borrows |= borrowed > window && memory.loan > memory.cache && self.needs_loan(memory.cache);
        if self.borrows {
            window = window.max(borrowed).min(self.ahead() + LOAN_REFILL_MAX);
        }
        let mut due = Vec::new();
        if window == 0 || self.fetched - self.used + (window / 4).min(REFILL) > window {
            return due;
        }
        for _ in 0..self.orders[self.cursor.0].parts.len() {
            if self.waiting == 0 || self.fetched - self.used >= window {
                break;
            }
            let Some(next) = self.advance() else { break };
            let p = &mut self.parts[next];
            self.heads -= p.take_head();
            if p.state == PartState::Waiting {
                (p.state, self.waiting, self.fetched) = (PartState::Fetched, self.waiting - 1, self.fetched + p.unread);
                due.push(FilePart { ino: p.part.ino, range: p.rest.clone() });
            }
        }
        due
    }

    /// The heads to fetch now.
    fn refill_heads(&mut self, window: u64) -> Vec<FilePart> {
        let mut due = Vec::new();
        if self.head == 0 || self.has_all_heads || self.heads + (window / 4).min(REFILL) > window {
            return due;
        }
        for _ in 0..self.orders[self.cursor.0].parts.len() {
            if self.heads >= window {
                return due;
            }
            let Some(next) = self.advance() else { return due };
            let p = &mut self.parts[next];
            if p.state == PartState::Waiting && p.unread == p.part.len() {
                let bytes = p.unread.min(u64::from(self.head));
                (p.state, self.heads) = (PartState::Head(bytes as u32), self.heads + bytes);
                due.push(FilePart { ino: p.part.ino, range: 0..bytes });
            }
        }
        self.has_all_heads = true;
        due
    }

    /// Moves the cursor on, and returns its part. A stride ends with the set; single steps start over.
    fn advance(&mut self) -> Option<usize> {
        let (order, next) = (&self.orders[self.cursor.0].parts, self.cursor.1 + self.stride);
        let next = if self.stride == 1 { next.checked_rem(order.len())? } else { next };
        let part = *order.get(next)?;
        self.cursor.1 = next;
        Some(part as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const SIZE: u64 = 100_000;
    const MEMORY: SweepMemory = SweepMemory { cache: 64 << 20, loan: 0 };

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
            assert!(sweep.ahead() == ahead.len() as u64 * SIZE && sweep.ahead() < MEMORY.cache + SIZE);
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
        assert!(!sweep.on_read(&piece(0..2)) && sweep.on_read(&piece(0..2)), "a second pass is noticed at its start");
        assert_eq!(sweep.unread_in(&piece(0..40)), [2..6, 23..40], "the file has grown");
    }

    #[test]
    fn only_a_program_that_reads_much_of_a_large_set_in_no_order_gets_a_loan() {
        let borrows = |files: u64, reads: &[u64]| {
            let mut sweep = Sweep::new((0..files).map(file).collect(), &[], 16);
            for ino in reads {
                sweep.on_read(&file(*ino));
                sweep.refill(SweepMemory { loan: 1 << 30, ..MEMORY });
            }
            sweep.borrows()
        };
        let shuffled = scattered(10_000, 3571);
        assert!(borrows(10_000, &shuffled[..350]));
        assert!(!borrows(10_000, &shuffled[..300]), "a sample");
        assert!(!borrows(10_000, &scattered(10_000, 1)), "in order");
        assert!(!borrows(10_000, &scattered(10_000, 10)[..1000]), "only forward");
        assert!(!borrows(400, &scattered(400, 157)), "it fits the cache");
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
