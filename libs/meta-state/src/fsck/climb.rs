//! Finds directories that are inside each other. Every cycle has a directory with a lower number than all others in it,
//! so its parent has a higher one. Such directories come from moves, and occur near the root, where new directories go
//! to any partition. From each of them a walk follows the parents until it reaches a directory with a lower number.

use fusefs_types::{FileKind, Ino, check::CheckedInode};
use std::collections::{BTreeMap, BTreeSet};

/// Ways that are followed at the same time.
const WAYS_MAX: usize = 1024;
/// Directories that a walk remembers. It continues beyond them, but cannot name a longer cycle.
const STEPS_MAX: usize = 4096;
/// Directories that wait for their turn before no more inodes are read.
const WAITING_MAX: usize = 64 << 10;
/// Parents that are remembered.
const PARENTS_MAX: usize = 64 << 10;

/// The way up from one directory. Its memory does not grow with the depth of the tree.
struct UpwardWay {
    first: Ino,
    last: Ino,
    /// Its first [`STEPS_MAX`] directories, and the number of all.
    start: Vec<Ino>,
    len: usize,
    /// Where the walk was when its length was last a power of two. A walk in a cycle returns there (Brent).
    mark: Ino,
}

impl UpwardWay {
    fn at(first: Ino) -> UpwardWay {
        UpwardWay { first, last: first, start: vec![first], len: 1, mark: first }
    }

    fn push(&mut self, parent: Ino) {
        (self.last, self.len) = (parent, self.len + 1);
        if self.len <= STEPS_MAX {
            self.start.push(parent);
        }
        if self.len.is_power_of_two() {
            self.mark = parent;
        }
    }
}

/// Ways up.
#[derive(Default)]
pub(super) struct Climb {
    /// Where ways begin that are not followed yet.
    waiting: Vec<Ino>,
    ways: Vec<UpwardWay>,
    /// Parents that were queried in this climb. Many walks lead through the same large directory, whose entries its
    /// partition counts for each reply.
    parents: BTreeMap<Ino, Ino>,
    /// Cycles that have too many directories for a closer look.
    pub too_long: u64,
}

impl Climb {
    /// Takes note of a directory whose parent has a higher number.
    pub fn add(&mut self, i: &CheckedInode) {
        if i.kind == FileKind::Directory && i.ino != Ino::ROOT && i.links > 0 && i.parent >= i.ino {
            self.waiting.push(i.ino);
        }
    }
    pub fn is_full(&self) -> bool {
        self.waiting.len() >= WAITING_MAX
    }
    /// The directories whose parents have to be known to go on, in ascending order; none = all ways have ended.
    pub fn directories(&mut self) -> Vec<Ino> {
        while self.ways.len() < WAYS_MAX
            && let Some(first) = self.waiting.pop()
        {
            self.ways.push(UpwardWay::at(first));
        }
        let last: BTreeSet<Ino> = self.ways.iter().map(|way| way.last).collect();
        if last.is_empty() {
            self.parents.clear(); // the next climb may be an hour later
        }
        last.into_iter().collect()
    }
    /// Goes on as far as parents are known, with the `replies` about [`Climb::directories`]. Returns directories that
    /// seem to be inside each other: they were read at different times.
    pub fn step(&mut self, replies: &BTreeMap<Ino, CheckedInode>) -> Vec<Ino> {
        if self.parents.len() > PARENTS_MAX {
            self.parents.clear();
        }
        self.parents.extend(replies.values().map(|i| (i.ino, i.parent)));
        let (parents, mut cycles, mut too_long) = (&self.parents, Vec::new(), 0);
        self.ways.retain_mut(|way| {
            let mut gone = true; // unless there is a reply about the last directory
            while let Some(parent) = parents.get(&way.last).copied() {
                gone = false;
                if parent == way.first && way.len <= STEPS_MAX {
                    cycles.append(&mut way.start);
                } else if parent == way.first {
                    too_long += 1;
                }
                // A cycle without the first directory is found from another one.
                if parent <= way.first || parent == way.mark {
                    return false;
                }
                way.push(parent);
            }
            !gone
        });
        self.too_long += too_long;
        cycles
    }
}

/// Cycles among directories, by their parents. Each begins with its lowest number.
pub(super) fn cycles(parents: &BTreeMap<Ino, Ino>) -> Vec<Vec<Ino>> {
    let (mut done, mut out) = (BTreeSet::new(), Vec::new());
    for start in parents.keys() {
        let (mut way, mut at) = (Vec::new(), *start);
        while at != Ino::ROOT
            && let Some(parent) = parents.get(&at)
            && done.insert(at)
        {
            way.push(at);
            at = *parent;
        }
        // Back on this way: else it ends, or meets an earlier one.
        if let Some(i) = way.iter().position(|ino| *ino == at) {
            let mut cycle = way.split_off(i);
            let lowest = (0..cycle.len()).min_by_key(|n| cycle[*n]).unwrap_or(0);
            cycle.rotate_left(lowest);
            out.push(cycle);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::Hlc;

    fn directory(ino: u64, parent: u64) -> CheckedInode {
        let (kind, change) = (FileKind::Directory, Hlc(1));
        let (size, subdirs, orphan, locked) = (0, 0, false, false);
        CheckedInode { ino: Ino(ino), kind, links: 2, parent: Ino(parent), size, subdirs, change, orphan, locked }
    }

    /// Directories that the way up shows to be inside each other, and those that were asked for their parents.
    fn climbed(tree: &[(u64, u64)]) -> (Vec<u64>, Vec<u64>) {
        let known: BTreeMap<Ino, CheckedInode> = tree.iter().map(|(i, p)| (Ino(*i), directory(*i, *p))).collect();
        let (mut climb, mut found, mut all) = (Climb::default(), Vec::new(), Vec::new());
        known.values().for_each(|i| climb.add(i));
        loop {
            let asked = climb.directories();
            if asked.is_empty() {
                break;
            }
            let replies: BTreeMap<Ino, CheckedInode> =
                asked.iter().filter_map(|ino| Some((*ino, *known.get(ino)?))).collect();
            found.extend(climb.step(&replies).iter().map(|ino| ino.0));
            all.extend(asked.iter().map(|ino| ino.0));
        }
        assert_eq!((climb.too_long, climb.parents.len()), (0, 0));
        (found, all)
    }

    #[test]
    fn every_cycle_is_found_from_its_lowest_directory() {
        assert_eq!(climbed(&[(1, 1), (2, 1), (3, 2), (4, 3)]), (vec![], vec![]), "nothing points upwards");
        // 5 was moved into 9, which is below 2.
        assert_eq!(climbed(&[(1, 1), (2, 1), (5, 9), (9, 2)]), (vec![], vec![5, 9]));
        assert_eq!(climbed(&[(1, 1), (5, 9)]), (vec![], vec![5, 9]), "9 was deleted meanwhile");
        let cycle = [(1, 1), (2, 1), (7, 5), (5, 9), (9, 7), (3, 9), (6, 6)];
        assert_eq!(climbed(&cycle).0, [6, 5, 9, 7], "3 is below a circle, and not in one");
        let parents = cycle.iter().map(|(i, p)| (Ino(*i), Ino(*p))).collect();
        assert_eq!(cycles(&parents), [vec![Ino(5), Ino(9), Ino(7)], vec![Ino(6)]]);
    }

    #[test]
    fn a_tree_of_any_depth_is_followed_to_its_root() {
        let deepest = 10 + 3 * STEPS_MAX as u64;
        let chain = (11..=deepest).map(|ino| (ino, ino - 1));
        let (found, asked) = climbed(&chain.chain([(1, 1), (10, 1), (2, deepest)]).collect::<Vec<_>>());
        assert_eq!((found.len(), asked.len()), (0, 3 * STEPS_MAX + 2));
    }

    #[test]
    fn a_cycle_that_is_too_long_to_name_does_not_pass() {
        let last = 2 + STEPS_MAX as u64;
        let cycle = (3..=last).map(|ino| (ino, ino - 1)).chain([(2, last)]);
        let known = BTreeMap::from_iter(cycle.map(|(ino, parent)| (Ino(ino), directory(ino, parent))));
        let mut climb = Climb::default();
        known.values().for_each(|i| climb.add(i));
        assert_eq!(climb.directories(), [Ino(2)]);
        assert_eq!((climb.step(&known), climb.too_long), (vec![], 1));
    }

    #[test]
    fn a_directory_is_asked_for_once_however_many_ways_lead_through_it() {
        let above = 1_000_000;
        let below = (2..3 * WAYS_MAX as u64).map(|ino| (ino, above));
        let (found, asked) = climbed(&below.chain([(1, 1), (above, 1)]).collect::<Vec<_>>());
        assert_eq!((found.len(), asked.iter().filter(|ino| **ino == above).count()), (0, 1));
    }
}
