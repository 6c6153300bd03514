//! Which inodes the last commands have changed, so a single reply revalidates a client's whole cache (PROTOCOL 100).

use crate::Partition;
use fusefs_types::{
    command::Body,
    ops::Write,
    read_lease::{CHANGES_MAX, InodeChange},
};
use std::collections::VecDeque;

impl Partition {
    /// The tables note changes themselves, so no operation can bypass this.
    pub(crate) fn watch_changes(&mut self) {
        self.t.inodes.watch();
        self.t.dentries.watch();
    }

    /// What this command has changed. A name counts as its directory.
    pub(crate) fn take_changes(&mut self, body: &Body) -> Vec<InodeChange> {
        let mut inos = self.t.inodes.take_watched();
        inos.append(&mut self.t.dentries.take_watched());
        inos.sort_unstable();
        inos.dedup();
        let sets_atimes = matches!(body, Body::Client(_, Write::SetAtimes(_)));
        let atime = |ino| if sets_atimes { self.t.inodes.get(&ino).map(|inode| inode.atime) } else { None };
        inos.into_iter().map(|ino| InodeChange { ino, atime: atime(ino) }).collect()
    }
}

/// The last changes of a replica, at most [`CHANGES_MAX`]. It takes no memory while no reader could use them.
#[derive(Debug, Default)]
pub struct ChangeRing {
    recent: VecDeque<InodeChange>,
    /// All changes so far.
    count: u64,
    /// The count when a reader last asked.
    asked: Option<u64>,
}

impl ChangeRing {
    /// Adds the changes of a command. Returns the count after them.
    pub fn push(&mut self, changes: &[InodeChange]) -> u64 {
        self.count += changes.len() as u64;
        if self.asked.is_some_and(|asked| self.count - asked <= CHANGES_MAX as u64) {
            self.recent.drain(..(self.recent.len() + changes.len()).saturating_sub(CHANGES_MAX));
            self.recent.extend(changes);
        } else {
            self.recent = VecDeque::new();
        }
        self.count
    }

    /// Anything may have changed. Returns the count after that.
    pub fn push_unknown(&mut self) -> u64 {
        *self = ChangeRing { count: self.count + 1, ..ChangeRing::default() };
        self.count
    }

    /// The changes between two counts, if they are all here. Later ones are kept for this reader.
    pub fn between(&mut self, from: Option<u64>, to: u64) -> Option<Vec<InodeChange>> {
        self.asked = Some(self.count);
        let first = self.count - self.recent.len() as u64;
        let from = from.filter(|from| first <= *from && *from <= to && to <= self.count)?;
        Some(self.recent.range((from - first) as usize..(to - first) as usize).copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::Ino;

    fn changes(inos: std::ops::Range<u64>) -> Vec<InodeChange> {
        inos.map(|ino| InodeChange { ino: Ino(ino), atime: None }).collect()
    }

    /// Checks: PROTOCOL 100.
    #[test]
    fn a_reader_gets_all_changes_since_its_count_or_no_list() {
        let (mut ring, most) = (ChangeRing::default(), CHANGES_MAX as u64);
        assert_eq!((ring.push(&changes(0..5)), ring.between(Some(4), 5)), (5, None));
        ring.push(&changes(5..9));
        assert_eq!(ring.between(Some(6), 8), Some(changes(6..8)));
        assert_eq!([ring.between(Some(8), 7), ring.between(Some(8), 10)], [None, None]);
        let end = ring.push(&changes(9..9 + most));
        assert_eq!([ring.between(Some(8), end), ring.between(Some(9), end)], [None, Some(changes(9..end))]);
        let end = ring.push(&changes(0..most + 1));
        assert_eq!(ring.recent.capacity(), 0, "no reader can catch up");
        let restored = ring.push_unknown();
        assert_eq!(ring.between(Some(end), restored), None);
    }
}
