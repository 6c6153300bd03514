//! Which frames are in which cache file. In memory, and without I/O.

use crate::layout;
use fusefs_types::{ObjectId, limits};
use std::{
    collections::{BTreeMap, VecDeque},
    fs::File,
    ops::Range,
    sync::Arc,
};

/// Frames of the largest object.
pub(super) const FRAMES_MAX: u32 = (limits::OBJECT_BYTES_MAX / limits::FRAME_BYTES) as u32;
/// Encoded bytes of that many frames.
pub(super) const RUN_BYTES_MAX: u64 = FRAMES_MAX as u64 * layout::STRIDE;
/// Memory charged for a run: its place in the tree, and the part of the tree that is empty.
pub(super) const RUN_COST: u64 = 128;

/// An object, and the first of its frames that a run has.
pub(super) type RunKey = (ObjectId, u32);

/// Frames of an object that follow one another, as they lie in a cache file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    /// First byte in the file.
    pub at: u64,
    /// Encoded bytes.
    pub bytes: u32,
    /// Number of frames.
    pub frames: u32,
    /// Read since it was written.
    pub used: bool,
}

impl Run {
    /// Whether an object can have such frames from `first` on: all but the last one are full.
    pub fn is_sound(&self, first: u32) -> bool {
        let (whole, bytes) = (u64::from(self.frames) * layout::STRIDE, u64::from(self.bytes));
        let fits = first.checked_add(self.frames).is_some_and(|end| end <= FRAMES_MAX);
        fits && self.frames > 0 && bytes <= whole && bytes + layout::FRAME > whole
    }
}

/// Frames that can be read at once.
#[derive(Clone, Debug)]
pub(super) struct Piece {
    /// Number of the cache file.
    pub file: u64,
    pub data: Arc<File>,
    /// The run that it is a part of.
    pub key: RunKey,
    /// Where the frames of that run end.
    pub run_end: u64,
    pub at: u64,
    pub bytes: u64,
    pub frames: Range<u32>,
}

/// A cache file. When it goes, all of it goes.
#[derive(Debug)]
pub(super) struct CacheFile {
    pub number: u64,
    pub data: Arc<File>,
    /// Of frames and entries.
    pub bytes: u64,
    /// They do not overlap.
    pub runs: BTreeMap<RunKey, Run>,
}

impl CacheFile {
    /// Frames from the start of `wanted` on, as far as one run has them.
    fn piece(&mut self, id: ObjectId, wanted: &Range<u32>) -> Option<Piece> {
        let (&key, run) = self.runs.range_mut(..=(id, wanted.start)).next_back()?;
        let end = key.1 + run.frames;
        if key.0 != id || end <= wanted.start {
            return None;
        }
        run.used = true;
        let frames = wanted.start..end.min(wanted.end);
        let skipped = u64::from(frames.start - key.1) * layout::STRIDE;
        let to = (u64::from(frames.end - key.1) * layout::STRIDE).min(run.bytes.into());
        let (at, bytes, run_end) = (run.at + skipped, to - skipped, run.at + u64::from(run.bytes));
        Some(Piece { file: self.number, data: self.data.clone(), key, run_end, at, bytes, frames })
    }
}

/// All cache files, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub files: VecDeque<CacheFile>,
}

impl Index {
    /// Bytes on the disk.
    pub fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Number of runs.
    pub fn runs(&self) -> usize {
        self.files.iter().map(|file| file.runs.len()).sum()
    }

    /// Where the frames of an object are, from the first wanted one up to the first that is not here.
    pub fn find(&mut self, id: ObjectId, frames: &Range<u32>) -> Vec<Piece> {
        let (mut out, mut wanted) = (Vec::new(), frames.clone());
        while !wanted.is_empty() {
            let Some(piece) = self.files.iter_mut().rev().find_map(|file| file.piece(id, &wanted)) else { break };
            wanted.start = piece.frames.end;
            out.push(piece);
        }
        out
    }

    /// Frames that are not here. Those that no object has are left out.
    pub fn missing(&self, id: ObjectId, frames: &Range<u32>) -> Vec<Range<u32>> {
        let mut here = 0_u128; // a bit for each frame
        for file in &self.files {
            for ((_, first), run) in file.runs.range((id, 0)..(id, FRAMES_MAX)) {
                here |= (1_u128 << (*first + run.frames)) - (1_u128 << *first);
            }
        }
        let mut out: Vec<Range<u32>> = Vec::new();
        for frame in (frames.start..frames.end.min(FRAMES_MAX)).filter(|frame| here >> frame & 1 == 0) {
            match out.last_mut() {
                Some(run) if run.end == frame => run.end = frame + 1,
                _ => out.push(frame..frame + 1),
            }
        }
        out
    }

    /// Takes a run in that was written to this file.
    pub fn add(&mut self, file: u64, key: RunKey, run: Run, bytes: u64) {
        if let Some(file) = self.files.iter_mut().rev().find(|f| f.number == file) {
            file.bytes += bytes;
            file.runs.insert(key, run);
        }
    }

    /// Forgets a run. Its room comes back with that of its file.
    pub fn forget(&mut self, file: u64, key: &RunKey) {
        if let Some(file) = self.files.iter_mut().find(|f| f.number == file) {
            file.runs.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Incarnation, SessionId};
    use proptest::prelude::*;

    fn object(counter: u64) -> ObjectId {
        ObjectId { session: SessionId(5), incarnation: Incarnation(2), counter }
    }

    fn run(at: u64, frames: u32) -> Run {
        Run { at, bytes: (u64::from(frames) * layout::STRIDE) as u32, frames, used: false }
    }

    #[test]
    fn only_what_an_object_can_have_is_sound() {
        assert!(run(0, 1).is_sound(0) && run(0, 1).is_sound(FRAMES_MAX - 1) && run(0, FRAMES_MAX).is_sound(0));
        assert!(!run(0, 1).is_sound(FRAMES_MAX) && !run(0, 2).is_sound(u32::MAX) && !run(0, 0).is_sound(0));
        let of = |bytes: u64| Run { bytes: bytes as u32, ..run(0, 2) };
        assert!(of(layout::STRIDE + layout::FRAME_HEAD + 1).is_sound(0), "the last frame has one byte");
        assert!(!of(layout::STRIDE + layout::FRAME_HEAD).is_sound(0) && !of(2 * layout::STRIDE + 1).is_sound(0));
    }

    proptest! {
        /// Against a map of frames. Files come, and the oldest goes.
        #[test]
        fn the_index_knows_what_a_map_of_frames_knows(
            steps in prop::collection::vec((0u64..4, 0u32..FRAMES_MAX, 1u32..20, 0u32..10), 1..80),
        ) {
            let data = Arc::new(tempfile::tempfile().expect("a file"));
            let (mut index, mut map) = (Index::default(), BTreeMap::new());
            let mut last = 0;
            for (counter, first, frames, dice) in steps {
                if dice == 0 || index.files.is_empty() {
                    last += 1;
                    let (data, runs) = (data.clone(), BTreeMap::new());
                    index.files.push_back(CacheFile { number: last, data, bytes: 0, runs });
                }
                if dice == 1 && index.files.len() > 1 {
                    let gone = index.files.pop_front().expect("a file").number;
                    map.retain(|_, (file, _)| *file != gone);
                }
                let (id, wanted) = (object(counter), first..(first + frames).min(FRAMES_MAX));
                for part in index.missing(id, &wanted) {
                    let at = index.bytes();
                    let new = run(at, part.len() as u32);
                    index.add(last, (id, part.start), new, new.bytes.into());
                    for (n, frame) in (0..).zip(part) {
                        prop_assert!(map.insert((counter, frame), (last, at + n * layout::STRIDE)).is_none());
                    }
                }
                let pieces = index.find(id, &wanted);
                prop_assert_eq!(pieces.last().map(|piece| piece.frames.end), Some(wanted.end));
                for piece in pieces {
                    for (n, frame) in (0..).zip(piece.frames) {
                        let place = (piece.file, piece.at + n * layout::STRIDE);
                        prop_assert_eq!(map.get(&(counter, frame)), Some(&place));
                    }
                }
                for counter in 0..4 {
                    let here = (0..FRAMES_MAX).take_while(|frame| map.contains_key(&(counter, *frame))).count();
                    let found = index.find(object(counter), &(0..FRAMES_MAX));
                    prop_assert_eq!(found.iter().map(|piece| piece.frames.len()).sum::<usize>(), here);
                }
            }
        }
    }
}
