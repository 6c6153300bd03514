//! The map of a sparse file in a tar stream, in GNU's format 1.0. GNU tar, bsdtar and Python read it. Go does
//! so only up to a map of 1 MiB, but a shorter map would turn the holes of a fragmented file into data.

use std::ops::Range;

/// Bytes of a tar block.
pub(super) const BLOCK: u64 = 512;
/// A file with fewer bytes in holes is written whole, which every reader understands.
pub(super) const HOLES_MIN: u64 = 64 << 10;

/// The ranges of a file that the stream has. They are no more than its extents, which are in memory anyway.
pub(super) struct SparseMap {
    size: u64,
    pub ranges: Vec<Range<u64>>,
}

impl SparseMap {
    pub fn new(size: u64) -> SparseMap {
        SparseMap { size, ranges: Vec::new() }
    }

    /// Adds data behind all earlier data. Readers disagree about the padding of a range, so each has whole blocks.
    pub fn add(&mut self, data: Range<u64>) {
        let range = data.start / BLOCK * BLOCK..data.end.next_multiple_of(BLOCK).min(self.size);
        match self.ranges.last_mut() {
            Some(last) if range.start <= last.end => last.end = range.end,
            _ => self.ranges.push(range),
        }
    }

    pub fn data_bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.end - range.start).sum()
    }

    /// What precedes the data. An empty range at the end gives the file its size.
    pub fn encode(&self) -> Vec<u8> {
        let lines = self.ranges.iter().map(|range| format!("{}\n{}\n", range.start, range.end - range.start));
        let mut bytes =
            format!("{}\n{}{}\n0\n", self.ranges.len() + 1, String::from_iter(lines), self.size).into_bytes();
        bytes.resize(bytes.len().next_multiple_of(BLOCK as usize), 0);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_covers_all_data_and_keeps_every_hole() {
        let data = Vec::from_iter((0..60_000_u64).map(|n| n / 4 * 1_048_576 + n % 4 * 4096 + 7).map(|at| at..at + 1));
        let mut map = SparseMap::new(1 << 40);
        data.iter().for_each(|range| map.add(range.clone()));
        assert_eq!((map.ranges.len(), map.data_bytes()), (60_000, 60_000 * BLOCK));
        assert!(map.ranges.iter().all(|range| (range.start | range.end).is_multiple_of(BLOCK)));
        for range in data {
            let at = map.ranges.partition_point(|found| found.end < range.end);
            assert!(map.ranges[at].start <= range.start, "{range:?}");
        }
    }
}
