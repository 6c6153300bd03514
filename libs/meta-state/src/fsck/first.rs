//! The first look at many inodes: a sum for each, to which its links add and from which its names take away. What is
//! not 0 in the end is looked at closer. 12 bytes for each inode.

use super::sums::mix;
use fusefs_types::{
    FileKind, Ino,
    check::{CheckedInode, CheckedName},
};
use std::collections::BTreeMap;

/// Inodes in one look. A volume with more needs several, and each of them reads all names.
pub(super) const INODES_MAX: usize = 16 << 20;
/// Inodes that wait for a closer look.
const SUSPECTS_MAX: usize = 1 << 20;

/// Inodes to be looked at closer.
#[derive(Default)]
pub(super) struct Suspects {
    /// True: the inode itself was seen, and not only a name of it.
    pub inodes: BTreeMap<Ino, bool>,
    /// So many more there was no room for.
    pub left_out: u64,
}

impl Suspects {
    pub fn add(&mut self, ino: Ino, seen: bool) {
        if self.inodes.len() < SUSPECTS_MAX || self.inodes.contains_key(&ino) {
            *self.inodes.entry(ino).or_default() |= seen;
        } else {
            self.left_out += 1;
        }
    }
    /// Takes the first ones, at most `max`.
    pub fn take(&mut self, max: usize) -> BTreeMap<Ino, bool> {
        let rest = self.inodes.keys().nth(max).copied();
        let rest = rest.map(|first| self.inodes.split_off(&first)).unwrap_or_default();
        std::mem::replace(&mut self.inodes, rest)
    }
}

/// What a name adds up to. That of a directory tells where it is.
fn weight(kind: FileKind, directory: Ino) -> u32 {
    match kind {
        FileKind::Directory => mix(directory.0, 0) as u32 | 1,
        kind => 2 * kind as u32 + 1,
    }
}

/// The inodes of one look, in ascending order.
#[derive(Default)]
pub(super) struct FirstLook {
    /// Most inodes.
    max: usize,
    /// The look is about inodes from this one on.
    pub from: Ino,
    /// The next look begins here; None = there is none.
    pub next: Option<Ino>,
    /// Numbers that no inode had when the look began, in ascending order. Names and inodes with these are new.
    free: Vec<(u64, u64)>,
    inos: Vec<u64>,
    sums: Vec<u32>,
}

impl FirstLook {
    pub fn new(from: Ino, max: usize) -> FirstLook {
        FirstLook { max, from, ..FirstLook::default() }
    }
    /// Takes note of free numbers.
    pub fn free(&mut self, numbers: &[(u64, u64)]) {
        self.free.extend(numbers);
        self.free.sort_unstable();
    }
    fn is_new(&self, ino: Ino) -> bool {
        // Each delegation has some, so there can be many.
        let behind = self.free.partition_point(|(from, _)| *from <= ino.0);
        behind.checked_sub(1).is_some_and(|i| ino.0 < self.free[i].1)
    }
    /// Adds an inode. False: there is no room, and the next look begins with it.
    pub fn inode(&mut self, i: &CheckedInode, suspects: &mut Suspects) -> bool {
        if self.is_new(i.ino) {
            return true;
        }
        if self.inos.len() >= self.max {
            self.next = Some(i.ino);
            return false;
        }
        let directory = i.kind == FileKind::Directory;
        // These are records of one partition, which agree at any moment.
        if (i.links == 0) != i.orphan || (directory && i.links > 0 && i.links != 2 + i.subdirs) {
            suspects.add(i.ino, true);
        }
        let names = match i.kind {
            _ if i.ino == Ino::ROOT => 0,
            FileKind::Directory => i.links.min(1),
            _ => i.links,
        };
        self.inos.push(i.ino.0);
        self.sums.push(names.wrapping_mul(weight(i.kind, i.parent)));
        true
    }
    /// Takes a name away from its inode.
    pub fn name(&mut self, name: &CheckedName, suspects: &mut Suspects) {
        let child = name.child;
        if child < self.from || self.next.is_some_and(|next| child >= next) || self.is_new(child) {
            return;
        }
        match self.inos.binary_search(&child.0) {
            Ok(i) => self.sums[i] = self.sums[i].wrapping_sub(weight(name.kind, name.place.directory)),
            Err(_) => suspects.add(child, false),
        }
    }
    /// The look is over: names the inodes whose sums are not 0.
    pub fn end(&mut self, suspects: &mut Suspects) {
        let inodes = std::mem::take(&mut self.inos).into_iter().zip(std::mem::take(&mut self.sums));
        inodes.filter(|(_, sum)| *sum != 0).for_each(|(ino, _)| suspects.add(Ino(ino), true));
    }
}
