//! The zeroes that reads have put into the kernel's pages of a file, as far as no write has replaced them.
//!
//! A mapping writes whole pages back. If two mounts fill parts of a new file that meet inside a page, each would
//! overwrite the other's part with the zeroes that it has read. So a writeback leaves those out: no process has changed
//! them. Only its first and last page are trimmed, or data with many zeroes would fall into countless extents. Other
//! bytes than zeroes would need a copy of every page.

use super::PAGE;
use std::ops::Range;

/// Shorter runs of zeroes are common in any binary data, and are not noted.
const RUN_MIN: u64 = 64;
/// Runs that are kept for a file that may be mapped for writing. The shortest go first.
const RUNS_MAX: usize = 1024;
/// The same for other files, whose pages a later mapping may find in the cache.
const RUNS_UNMAPPED_MAX: usize = 2;

/// Disjoint ranges of bytes, in order.
#[derive(Default)]
pub(crate) struct ServedZeroes(Vec<Range<u64>>);

/// The runs of zeroes at the starts and ends of the pages in a read at `offset`. A page of other data costs two looks.
pub(crate) fn zero_runs<'a>(offset: u64, parts: impl Iterator<Item = &'a [u8]>) -> Vec<Range<u64>> {
    let (mut runs, mut at) = (Vec::<Range<u64>>::new(), offset);
    for mut part in parts {
        while let Some((page, rest)) = split_page(part, at) {
            for run in zero_ends(page, at) {
                match runs.last_mut() {
                    Some(last) if last.end == run.start => last.end = run.end,
                    _ => runs.push(run),
                }
            }
            (part, at) = (rest, at + page.len() as u64);
        }
    }
    runs.retain(|run| run.end - run.start >= RUN_MIN.min(at - offset));
    runs
}

/// The bytes at `offset` that lie in their first page, and the others. None if there are no bytes.
fn split_page(bytes: &[u8], offset: u64) -> Option<(&[u8], &[u8])> {
    (!bytes.is_empty()).then(|| bytes.split_at(bytes.len().min((PAGE - offset % PAGE) as usize)))
}

/// The zeroes with which the bytes at `offset` begin and end.
fn zero_ends(bytes: &[u8], offset: u64) -> impl Iterator<Item = Range<u64>> + use<> {
    const BLOCK: usize = 64;
    let blocks = bytes.chunks_exact(BLOCK).take_while(|block| **block == [0; BLOCK]).count();
    let head = blocks * BLOCK + bytes.iter().skip(blocks * BLOCK).take_while(|byte| **byte == 0).count();
    let tail = bytes.iter().skip(head).rev().take_while(|byte| **byte == 0).count();
    let end = offset + bytes.len() as u64;
    [offset..offset + head as u64, end - tail as u64..end].into_iter().filter(|run| !run.is_empty())
}

impl ServedZeroes {
    /// The pages of `asked` are filled with data that has these runs.
    pub(crate) fn served(&mut self, asked: &Range<u64>, runs: Vec<Range<u64>>, may_be_mapped: bool) {
        self.remove(asked);
        if runs.is_empty() {
            return;
        }
        let at = self.0.partition_point(|run| run.start < asked.start);
        self.0.splice(at..at, runs);
        self.0.dedup_by(|next, run| {
            let touches = run.end == next.start;
            run.end = if touches { next.end } else { run.end };
            touches
        });
        self.limit(if may_be_mapped { RUNS_MAX } else { RUNS_UNMAPPED_MAX });
    }

    /// This mount writes a range.
    pub(crate) fn written(&mut self, range: &Range<u64>) {
        self.remove(range);
        self.limit(RUNS_MAX);
    }

    /// The parts of a mapping's writeback that processes may have changed. They count as written.
    pub(crate) fn take_changed(&mut self, offset: u64, pages: &[u8]) -> Vec<Range<u64>> {
        let end = offset.saturating_add(pages.len() as u64);
        let is_at_edge =
            |cut: &Range<u64>| cut.start / PAGE == offset / PAGE || (cut.end - 1) / PAGE == (end - 1) / PAGE;
        let (mut changed, mut at) = (Vec::new(), offset);
        for run in self.0.get(self.overlapping(&(offset..end))).unwrap_or_default() {
            let (from, to) = (run.start.max(offset), run.end.min(end));
            let bytes = pages.get((from - offset) as usize..(to - offset) as usize).unwrap_or_default();
            for cut in zero_ends(bytes, from).filter(is_at_edge) {
                changed.push(at..cut.start);
                at = cut.end;
            }
        }
        changed.push(at..end);
        changed.retain(|part| !part.is_empty());
        changed.iter().for_each(|part| self.written(part));
        changed
    }

    /// The positions of the runs that meet a range.
    fn overlapping(&self, range: &Range<u64>) -> Range<usize> {
        let first = self.0.partition_point(|run| run.end <= range.start);
        first..if range.is_empty() { first } else { self.0.partition_point(|run| run.start < range.end) }
    }

    fn remove(&mut self, range: &Range<u64>) {
        let met = self.overlapping(range);
        let runs = self.0.get(met.clone()).unwrap_or_default();
        let (Some(first), Some(last)) = (runs.first(), runs.last()) else { return };
        let left = [first.start..range.start, range.end..last.end];
        self.0.splice(met, left.into_iter().filter(|run| !run.is_empty()));
    }

    fn limit(&mut self, most: usize) {
        if self.0.len() > most {
            // Half of them go, so that this is rare.
            self.0.sort_unstable_by_key(|run| std::cmp::Reverse(run.end - run.start));
            self.0.truncate(most.div_ceil(2));
            self.0.sort_unstable_by_key(|run| run.start);
            self.0.shrink_to(most);
        }
    }
}

#[cfg(test)]
#[allow(clippy::single_range_in_vec_init)] // these are lists of ranges
mod tests {
    use super::*;

    fn served(content: &[u8]) -> ServedZeroes {
        let mut zeroes = ServedZeroes::default();
        read(&mut zeroes, content);
        zeroes
    }

    fn read(zeroes: &mut ServedZeroes, content: &[u8]) {
        zeroes.served(&(0..content.len() as u64), zero_runs(0, content.chunks(1000)), true);
    }

    fn with(mut content: Vec<u8>, range: Range<usize>) -> Vec<u8> {
        content[range].fill(7);
        content
    }

    #[test]
    fn only_the_part_of_a_new_file_that_was_stored_into_is_written() {
        let new = with(vec![0; 3000], 0..128);
        assert_eq!(served(&new).take_changed(0, &with(new.clone(), 128..1500)), [0..1500]);
        assert_eq!(served(&new).take_changed(0, &with(new.clone(), 1500..3000)), [0..128, 1500..3000]);
        let sparse = with(with(vec![0; 20_000], 1..2), 19_998..19_999);
        assert_eq!(served(&[0; 20_000]).take_changed(0, &sparse), [1..19_999]);
        assert!(served(&[0; 10]).take_changed(0, &[0; 10]).is_empty());
    }

    #[test]
    fn zeroes_that_replace_other_bytes_are_written() {
        let (empty, filled) = (vec![0; 4096], with(vec![0; 4096], 100..200));
        let mut zeroes = served(&empty);
        assert_eq!(zeroes.take_changed(0, &filled), [100..200]);
        assert_eq!(zeroes.take_changed(0, &empty), [100..200], "an earlier store");
        zeroes.written(&(300..310));
        assert_eq!(zeroes.take_changed(0, &empty), [100..200, 300..310], "a write");
        read(&mut zeroes, &with(empty.clone(), 4000..4096));
        assert_eq!(zeroes.take_changed(0, &empty), [4000..4096], "another mount's bytes");
    }

    #[test]
    fn runs_are_bounded() {
        let mut zeroes = served(&vec![0; 1 << 16]);
        (0..1 << 15).for_each(|n| zeroes.written(&(2 * n..2 * n + 1)));
        assert!((1..=RUNS_MAX).contains(&zeroes.0.len()));
    }
}
