//! Recognizes reads of records at equal distances, and predicts the next ones. Pure.

use crate::layout::FRAME;
use std::ops::Range;

/// Most records that are fetched ahead: one request each.
const DEPTH_MAX: u64 = 16;

/// The first `len` bytes of every `step` bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stride {
    pub step: u64,
    pub len: u64,
}

impl Stride {
    /// The records that begin in a range, the first one at its start.
    pub fn records(self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let starts = std::iter::successors(Some(range.start), move |at| at.checked_add(self.step));
        starts.take_while(move |at| *at < range.end).map(move |at| at..at.saturating_add(self.len))
    }
}

/// What the reads of one file have shown.
#[derive(Clone, Debug, Default)]
pub(super) struct Strides {
    /// The record that is being read.
    record: Range<u64>,
    /// Its distance from the one before.
    step: u64,
    /// Records to be ahead by. It doubles with each prediction that was right.
    depth: u64,
    /// Start of the first record that is not fetched.
    ahead: u64,
}

impl Strides {
    /// Takes note of a read. Returns where the records to fetch begin, of at most `most` bytes together.
    pub fn on_read(&mut self, read: Range<u64>, most: u64) -> Option<(Range<u64>, Stride)> {
        // A gap within a frame saves nothing.
        if (self.record.start..self.record.end.saturating_add(FRAME)).contains(&read.start) {
            self.record.end = self.record.end.max(read.end);
            return None;
        }
        let (len, step) = (self.record.end - self.record.start, read.start.saturating_sub(self.record.start));
        let repeats = std::mem::replace(&mut self.step, step) == step && len > 0 && len < step / 2;
        self.record = read.clone();
        if !repeats {
            (self.depth, self.ahead) = (0, 0);
            return None;
        }
        self.depth = (2 * self.depth).clamp(2, DEPTH_MAX).min(most / len.max(FRAME));
        let from = self.ahead.max(read.start.saturating_add(step));
        self.ahead = from.max(read.start.saturating_add(step.saturating_mul(self.depth + 1)));
        (from < self.ahead).then_some((from..self.ahead, Stride { step, len }))
    }
}
