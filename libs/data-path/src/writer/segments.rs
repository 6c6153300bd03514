//! Dirty bytes of one batch: an ordered map of non-overlapping segments, newest bytes win.

use crate::sums::BlockSums;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Writes up to this size are copied together; larger ones are kept as they came.
pub(super) const COPY_MAX: usize = 64 << 10;
/// A copied segment grows to this.
const OWN_MAX: usize = 1 << 20;
/// Bookkeeping charged per segment.
pub(super) const SEGMENT_COST: u64 = 128;

enum DirtySegment {
    Own(Vec<u8>),
    /// Bytes as they came, the length of the allocation that they keep alive, and what is known of their checksums.
    Shared(Bytes, usize, BlockSums),
}

impl DirtySegment {
    fn bytes(&self) -> &[u8] {
        match self {
            DirtySegment::Own(v) => v,
            DirtySegment::Shared(b, ..) => b,
        }
    }
    /// Memory that it keeps alive.
    fn held(&self) -> u64 {
        match self {
            DirtySegment::Own(v) => v.capacity() as u64,
            DirtySegment::Shared(_, pinned, _) => *pinned as u64,
        }
    }
    /// Frees memory of which the segment uses no more than half. Of two parts of one allocation at most one keeps it.
    fn fit(&mut self) {
        match self {
            DirtySegment::Own(v) if v.len() <= v.capacity() / 2 => v.shrink_to_fit(),
            DirtySegment::Shared(b, pinned, _) if b.len() <= *pinned / 2 => *self = DirtySegment::Own(b.to_vec()),
            _ => {}
        }
    }
    fn len(&self) -> u64 {
        self.bytes().len() as u64
    }
    /// Keeps the first `n` bytes and returns the rest.
    fn split_off(&mut self, n: u64) -> DirtySegment {
        match self {
            DirtySegment::Own(v) => DirtySegment::Own(v.split_off(n as usize)),
            // The rest begins elsewhere, and has other blocks.
            DirtySegment::Shared(b, pinned, _) => {
                DirtySegment::Shared(b.split_off(n as usize), *pinned, BlockSums::default())
            }
        }
    }
    fn freeze(self) -> (Bytes, BlockSums) {
        match self {
            DirtySegment::Own(v) => (v.into_boxed_slice().into(), BlockSums::default()), // gives spare capacity back
            DirtySegment::Shared(b, _, sums) => (b, sums),
        }
    }
}

/// Open batch.
#[derive(Default)]
pub(super) struct Segments {
    map: BTreeMap<u64, DirtySegment>,
    bytes: u64,
    /// Memory that the segments keep alive.
    held: u64,
    /// Upper bound of the number of contiguous runs.
    runs: usize,
}

impl Segments {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
    /// Memory charged for it.
    pub fn cost(&self) -> u64 {
        self.held + self.map.len() as u64 * SEGMENT_COST
    }
    /// First byte behind the last segment.
    pub fn end(&self) -> u64 {
        self.map.last_key_value().map_or(0, |(o, s)| o + s.len())
    }
    /// First dirty byte.
    pub fn start(&self) -> u64 {
        self.map.first_key_value().map_or(u64::MAX, |(o, _)| *o)
    }
    /// True when the batch has `limit` contiguous runs.
    pub fn is_ragged(&mut self, limit: usize) -> bool {
        if self.runs >= limit {
            let (mut runs, mut end) = (0, None);
            for (o, s) in &self.map {
                runs += usize::from(end != Some(*o));
                end = Some(o + s.len());
            }
            self.runs = runs;
        }
        self.runs >= limit
    }

    /// Adds bytes on top.
    pub fn write(&mut self, offset: u64, data: &Bytes) {
        self.write_summed(offset, data, BlockSums::default());
    }

    /// As [`Segments::write`], for bytes with these checksums.
    pub fn write_summed(&mut self, offset: u64, data: &Bytes, sums: BlockSums) {
        let end = offset + data.len() as u64;
        if self.in_place(offset, end, data) {
            return;
        }
        self.carve(offset, end);
        let segment = match data.len() {
            n if n <= COPY_MAX => DirtySegment::Own(data.to_vec()),
            n => DirtySegment::Shared(data.clone(), n, sums),
        };
        self.held += segment.held();
        self.map.insert(offset, segment);
        self.bytes += end - offset;
        self.runs += 1;
    }

    /// Overwrites or extends the segment in front, if that needs no new one.
    fn in_place(&mut self, offset: u64, end: u64, data: &[u8]) -> bool {
        let free_to = self.map.range(offset + 1..).next().map_or(u64::MAX, |(o, _)| *o);
        let Some((start, DirtySegment::Own(v))) = self.map.range_mut(..=offset).next_back() else { return false };
        let at = (offset - start) as usize;
        if end <= start + v.len() as u64 {
            v[at..at + data.len()].copy_from_slice(data);
            return true;
        }
        if at == v.len() && end <= free_to && data.len() <= COPY_MAX && at + data.len() <= OWN_MAX {
            let before = v.capacity();
            v.extend_from_slice(data);
            self.held += (v.capacity() - before) as u64;
            self.bytes += data.len() as u64;
            return true;
        }
        false
    }

    /// Removes `[from, to)`.
    fn carve(&mut self, from: u64, to: u64) {
        if let Some((start, s)) = self.map.range_mut(..from).next_back() {
            let seg_end = start + s.len();
            if seg_end > from {
                self.held -= s.held();
                let mut cut = s.split_off(from - start);
                s.fit();
                self.held += s.held();
                self.bytes -= seg_end.min(to) - from;
                if seg_end > to {
                    let rest = cut.split_off(to - from);
                    self.keep(to, rest);
                }
            }
        }
        while let Some((&start, s)) = self.map.range_mut(from..to).next() {
            let len = s.len();
            self.held -= s.held();
            let rest = (start + len > to).then(|| s.split_off(to - start));
            self.bytes -= len.min(to - start);
            self.map.remove(&start);
            if let Some(rest) = rest {
                self.keep(to, rest);
            }
        }
    }

    /// Puts back the end of a segment that was split.
    fn keep(&mut self, offset: u64, mut rest: DirtySegment) {
        rest.fit();
        self.held += rest.held();
        self.map.insert(offset, rest);
    }

    /// Copies of the pieces inside `[from, to)`.
    pub fn overlay(&self, from: u64, to: u64, out: &mut Vec<(u64, Bytes)>) {
        let before = self.map.range(..from).next_back();
        for (start, s) in before.into_iter().chain(self.map.range(from..to)) {
            let (a, b) = (from.max(*start), to.min(start + s.len()));
            if a < b {
                let range = (a - start) as usize..(b - start) as usize;
                out.push((
                    a,
                    match s {
                        DirtySegment::Own(v) => Bytes::copy_from_slice(&v[range]),
                        DirtySegment::Shared(d, ..) => d.slice(range),
                    },
                ));
            }
        }
    }

    /// Moves all bytes, so that the first one is at `start`.
    pub fn move_to(&mut self, start: u64) {
        let before = self.start();
        let segments = std::mem::take(&mut self.map).into_iter();
        self.map = segments.map(|(offset, s)| (offset - before + start, s)).collect();
    }

    /// Closes the batch.
    pub fn freeze(self) -> Frozen {
        let (mut held, mut sums) = (0, Vec::with_capacity(self.map.len()));
        let segments = self.map.into_iter().map(|(offset, s)| {
            held += if matches!(s, DirtySegment::Own(_)) { s.len() } else { s.held() };
            let (bytes, known) = s.freeze();
            sums.push(known);
            (offset, bytes)
        });
        let segments = segments.collect();
        Frozen { segments, sums, bytes: self.bytes, held }
    }
}

/// Closed batch: (offset, bytes) in file order.
pub(super) struct Frozen {
    pub segments: Vec<(u64, Bytes)>,
    /// What is known of their checksums, in the same order.
    sums: Vec<BlockSums>,
    pub bytes: u64,
    /// Memory that the segments keep alive.
    held: u64,
}

impl Frozen {
    pub fn end(&self) -> u64 {
        self.segments.last().map_or(0, |(o, b)| o + b.len() as u64)
    }
    pub fn start(&self) -> u64 {
        self.segments.first().map_or(u64::MAX, |(o, _)| *o)
    }
    pub fn cost(&self) -> u64 {
        self.held + self.segments.len() as u64 * SEGMENT_COST
    }
    /// The same bytes elsewhere: the first one is at `start`.
    pub fn moved_to(&self, start: u64) -> Frozen {
        let before = self.start();
        let segments = self.segments.iter().map(|(offset, bytes)| (offset - before + start, bytes.clone()));
        Frozen { segments: segments.collect(), sums: self.sums.clone(), bytes: self.bytes, held: self.held }
    }
    /// The bytes of each segment, with what is known of their checksums.
    pub fn pieces(&self) -> impl Iterator<Item = (&[u8], &BlockSums)> {
        self.segments.iter().map(|(_, b)| &b[..]).zip(&self.sums)
    }
    /// Contiguous runs: (offset, length, index of the first segment, segments).
    pub fn runs(&self) -> Vec<(u64, u64, std::ops::Range<usize>)> {
        let mut runs: Vec<(u64, u64, std::ops::Range<usize>)> = Vec::new();
        for (i, (o, b)) in self.segments.iter().enumerate() {
            match runs.last_mut() {
                Some(r) if r.0 + r.1 == *o => {
                    r.1 += b.len() as u64;
                    r.2.end = i + 1;
                }
                _ => runs.push((*o, b.len() as u64, i..i + 1)),
            }
        }
        runs
    }
    /// Bytes of a run.
    pub fn join(&self, segments: std::ops::Range<usize>) -> Bytes {
        match &self.segments[segments] {
            [(_, one)] => one.clone(),
            many => many.iter().map(|(_, b)| &b[..]).collect::<Vec<_>>().concat().into(),
        }
    }
    /// Pieces inside `[from, to)`.
    pub fn overlay(&self, from: u64, to: u64, out: &mut Vec<(u64, Bytes)>) {
        let first = self.segments.partition_point(|(o, b)| o + b.len() as u64 <= from);
        for (start, s) in &self.segments[first..] {
            let (a, b) = (from.max(*start), to.min(start + s.len() as u64));
            if a >= b {
                break;
            }
            out.push((a, s.slice((a - start) as usize..(b - start) as usize)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Allocations that a batch keeps alive, as the segments themselves show them.
    fn pinned(s: &Segments) -> u64 {
        s.map.values().map(DirtySegment::held).sum()
    }

    #[test]
    fn what_is_left_of_an_overwritten_request_does_not_keep_all_of_it() {
        const MIB: u64 = 1 << 20;
        let mut s = Segments::default();
        // Of each request of 1 MiB the next one leaves 4 KiB.
        for i in 0..64 {
            s.write(i * 4096, &Bytes::from(vec![1; MIB as usize]));
        }
        assert_eq!(s.bytes(), MIB + 63 * 4096);
        assert!(s.cost() < s.bytes() + 64 * SEGMENT_COST + 4096, "charged: {}", s.cost());
        assert_eq!(pinned(&s), s.held);
        // A hole in the middle: one half is copied, the other one may keep the request.
        let mut s = Segments::default();
        s.write(0, &Bytes::from(vec![1; MIB as usize]));
        s.write(MIB / 2, &Bytes::from(vec![2; 4096]));
        assert!(pinned(&s) <= 2 * MIB && pinned(&s) == s.held);
        // Small writes in a row grow one buffer, whose spare room counts until the batch is closed.
        let mut s = Segments::default();
        (0..200).for_each(|i| s.write(i * 4096, &Bytes::from(vec![3; 4096])));
        assert!(s.cost() >= s.bytes() && pinned(&s) == s.held);
        let (bytes, frozen) = (s.bytes(), s.freeze());
        assert_eq!(frozen.cost(), bytes + SEGMENT_COST);
    }

    proptest! {
        #[test]
        fn segments_equal_a_byte_map(writes in prop::collection::vec((0u64..400, 1usize..90, any::<u8>()), 1..60)) {
            let mut s = Segments::default();
            let mut model: BTreeMap<u64, u8> = BTreeMap::new();
            for (offset, len, fill) in writes {
                s.write(offset, &Bytes::from(vec![fill; len]));
                model.extend((offset..offset + len as u64).map(|o| (o, fill)));
                prop_assert_eq!(s.bytes(), model.len() as u64);
                prop_assert_eq!(s.held, pinned(&s));
                let mut seen = BTreeMap::new();
                let mut pieces = Vec::new();
                s.overlay(100, 300, &mut pieces);
                for (o, b) in pieces {
                    seen.extend(b.iter().enumerate().map(|(i, x)| (o + i as u64, *x)));
                }
                let want: BTreeMap<u64, u8> = model.range(100..300).map(|(o, b)| (*o, *b)).collect();
                prop_assert_eq!(seen, want);
            }
            prop_assert_eq!(s.end(), model.last_key_value().map_or(0, |(o, _)| o + 1));
            let frozen = s.freeze();
            let mut flat = BTreeMap::new();
            for (o, len, range) in frozen.runs() {
                let b = frozen.join(range);
                prop_assert_eq!(b.len() as u64, len);
                prop_assert!(!model.contains_key(&(o + len)), "runs are maximal");
                flat.extend(b.iter().enumerate().map(|(i, x)| (o + i as u64, *x)));
            }
            prop_assert_eq!(flat, model);
        }
    }
}
