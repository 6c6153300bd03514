//! Bytes of frames that sweeps have fetched and that are still unread. Pure.
//!
//! Packed files share their first and last frames with their neighbors. Such a frame can leave the cache when the files
//! for which it was fetched have been read, whatever else is in it.

use crate::layout::{self, FRAME};
use fusefs_types::ObjectId;
use lru::LruCache;
use std::ops::Range;

/// See the module.
pub(super) struct WantedBytes {
    frames: LruCache<(ObjectId, u32), u64>,
}

/// Each frame of these plain bytes of an object, and how many of them it holds.
fn by_frame(bytes: &Range<u64>) -> impl Iterator<Item = (u32, u64)> {
    layout::frames_of(bytes.start, bytes.end - bytes.start).map(|frame| {
        let start = u64::from(frame) * FRAME;
        (frame, bytes.end.min(start + FRAME).saturating_sub(bytes.start.max(start)))
    })
}

impl WantedBytes {
    pub fn new() -> WantedBytes {
        WantedBytes { frames: LruCache::unbounded() }
    }

    /// These plain bytes of an object are being fetched ahead. Beyond twice as many frames as `memory` holds, the
    /// oldest are forgotten: their sweep has ended.
    pub fn add(&mut self, id: ObjectId, bytes: &Range<u64>, memory: u64) {
        for (frame, len) in by_frame(bytes) {
            let wanted = self.frames.get_or_insert_mut((id, frame), || 0);
            *wanted = FRAME.min(*wanted + len);
        }
        while self.frames.len() as u64 > memory / FRAME * 2 {
            self.frames.pop_lru();
        }
    }

    /// These frames without those at both ends that are not wanted any more.
    pub fn narrow(&self, id: ObjectId, frames: Range<u32>) -> Option<Range<u32>> {
        let mut wanted = frames.filter(|frame| self.frames.contains(&(id, *frame)));
        let first = wanted.next()?;
        Some(first..wanted.next_back().unwrap_or(first) + 1)
    }

    /// They were read. Returns those of their frames in which nothing is wanted any more.
    pub fn take(&mut self, id: ObjectId, bytes: &Range<u64>) -> Vec<u32> {
        let mut spent = Vec::new();
        for (frame, len) in by_frame(bytes) {
            match self.frames.peek_mut(&(id, frame)) {
                Some(wanted) if *wanted > len => *wanted -= len,
                _ => {
                    self.frames.pop(&(id, frame));
                    spent.push(frame);
                }
            }
        }
        spent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Incarnation, SessionId};

    const MEMORY: u64 = 1 << 20;
    const PACK: ObjectId = ObjectId { session: SessionId(1), incarnation: Incarnation(1), counter: 1 };

    #[test]
    fn a_shared_frame_stays_only_for_a_neighbor_that_was_fetched() {
        let [first, second, third] = [0..100_000, 100_000..200_000, 200_000..300_000];
        let mut wanted = WantedBytes::new();
        wanted.add(PACK, &first, MEMORY);
        wanted.add(PACK, &second, MEMORY);
        assert_eq!(wanted.take(PACK, &second), [2, 3]);
        assert_eq!((wanted.narrow(PACK, 0..5), wanted.narrow(PACK, 2..5)), (Some(0..2), None));
        assert_eq!(wanted.take(PACK, &first), [0, 1]);
        assert_eq!(wanted.take(PACK, &third), [3, 4]);
        wanted.add(PACK, &(0..100 * FRAME), MEMORY);
        assert_eq!(wanted.frames.len(), 32);
    }
}
