//! Which parts of a file are worth rewriting in order (`docs/design/client.md`).
//!
//! A file is judged in aligned windows of one object's size. The thresholds bound the write amplification: a window is
//! rewritten only after some dozens of writes to it.

use fusefs_types::{Extent, Source, limits};
use std::collections::BTreeSet;

/// Bytes of a window. An extent belongs to the window of its first byte.
pub const WINDOW_BYTES: u64 = limits::OBJECT_BYTES_MAX as u64;
/// A window with data in more objects than this is fragmented,
pub const OBJECTS_MAX: usize = 32;
/// and so is one whose data jumps this often within or between its sources.
const JUMPS_MAX: usize = 128;
/// A longer extent is a request of its own in any case, and stays where it is.
const MOVED_BYTES_MAX: u64 = 1 << 20;

/// Of the data extents of one window, in file order, those to rewrite; none unless the window is fragmented.
pub fn to_rewrite(window: &[Extent]) -> Vec<Extent> {
    let moved: Vec<Extent> = window.iter().copied().filter(|e| e.len <= MOVED_BYTES_MAX).collect();
    let object = |e: &Extent| if let Source::Object { id, .. } = e.source { Some(id) } else { None };
    let objects: BTreeSet<_> = moved.iter().filter_map(object).collect();
    let jumps = moved.iter().zip(moved.iter().skip(1)).filter(|(before, next)| !is_behind(before, next)).count();
    if objects.len() > OBJECTS_MAX || jumps >= JUMPS_MAX { moved } else { Vec::new() }
}

/// Whether `next` lies right behind `before` in the same object. Holes between them in the file do not matter.
fn is_behind(before: &Extent, next: &Extent) -> bool {
    match (before.source, next.source) {
        (Source::Object { id, skip, .. }, Source::Object { id: next_id, skip: next_skip, .. }) => {
            id == next_id && skip.saturating_add(before.len) == next_skip
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Incarnation, Ino, ObjectId, SessionId};

    fn extent(offset: u64, len: u64, counter: u64, skip: u64) -> Extent {
        let id = ObjectId { session: SessionId(1), incarnation: Incarnation(1), counter };
        Extent { offset, len, codec: 0, source: Source::Object { id, home: Ino::ROOT, skip } }
    }

    #[test]
    fn a_window_is_rewritten_for_many_objects_or_many_jumps() {
        let scattered =
            |count: u64, objects: u64| (0..count).map(|n| extent(n * 10, 10, n % objects, n * 10)).collect();
        let rewritten = |window: Vec<Extent>| to_rewrite(&window).len();
        assert_eq!([scattered(32, 32), scattered(33, 33)].map(rewritten), [0, 33]);
        assert_eq!([scattered(128, 2), scattered(129, 2)].map(rewritten), [0, 129]);
        let with_long = [scattered(40, 40), vec![extent(400, MOVED_BYTES_MAX + 1, 99, 0)]].concat();
        assert_eq!(rewritten(with_long), 40);
    }

    #[test]
    fn a_sparse_window_that_was_rewritten_is_not_rewritten_again() {
        let packed: Vec<Extent> = (0..500).map(|n| extent(n * 8192, 4096, 1, n * 4096)).collect();
        assert_eq!(to_rewrite(&packed), []);
    }
}
