//! The closer look at inodes whose names did not add up. They are read twice, and all their names in between. If an
//! inode has not changed from one time to the other, no name of it came or went meanwhile, because every such change
//! leaves its stamp on the inode. Then what was read is true at one moment.

use super::{climb::cycles, contradiction::Contradiction};
use fusefs_types::{
    FileKind, Ino,
    check::{CheckedInode, CheckedName},
};
use std::collections::BTreeMap;

/// Names that are kept of one inode. The others are counted.
const NAMES_KEPT: usize = 16;

#[derive(Default)]
struct NamesOf {
    count: u32,
    /// Where the last one is.
    directory: Ino,
    kept: Vec<CheckedName>,
}

/// A closer look at some inodes.
#[derive(Default)]
pub(super) struct CloserLook {
    /// True: the inode itself was seen before, and not only a name of it.
    inodes: BTreeMap<Ino, bool>,
    /// They are directories that seem to be inside each other, and names do not matter.
    pub cycle: bool,
    before: BTreeMap<Ino, CheckedInode>,
    names: BTreeMap<Ino, NamesOf>,
}

/// What a closer look found.
#[derive(Default)]
pub(super) struct CloserVerdict {
    pub found: Vec<Contradiction>,
    /// Inodes that changed meanwhile, and do not fit their names.
    pub again: Vec<Ino>,
}

impl CloserLook {
    pub fn new(inodes: BTreeMap<Ino, bool>, cycle: bool) -> CloserLook {
        CloserLook { inodes, cycle, ..CloserLook::default() }
    }
    /// The inodes, in ascending order.
    pub fn inodes(&self) -> Vec<Ino> {
        self.inodes.keys().copied().collect()
    }
    /// The inodes before their names are read. Those that have been deleted since they were seen are left out.
    pub fn before(&mut self, inodes: BTreeMap<Ino, CheckedInode>) {
        self.inodes.retain(|ino, seen| !*seen || inodes.contains_key(ino));
        self.before = inodes;
    }
    pub fn name(&mut self, name: CheckedName) {
        if self.inodes.contains_key(&name.child) {
            let names = self.names.entry(name.child).or_default();
            names.count += 1;
            names.directory = name.place.directory;
            if names.kept.len() < NAMES_KEPT {
                names.kept.push(name);
            }
        }
    }
    /// Compares the inodes as they were before and after their names were read.
    pub fn judge(&self, after: &BTreeMap<Ino, CheckedInode>) -> CloserVerdict {
        if self.cycle {
            return self.judge_cycles(after);
        }
        let (mut verdict, none) = (CloserVerdict::default(), NamesOf::default());
        for ino in self.inodes.keys() {
            let names = self.names.get(ino).unwrap_or(&none);
            match (self.before.get(ino), after.get(ino)) {
                // Names led here, so the number was given out before, and no inode gets it again.
                (None, None) => {
                    verdict.found.extend(names.kept.iter().cloned().map(Contradiction::NameOfNothing));
                }
                (Some(before), Some(after)) => judge(before, after, names, &mut verdict),
                (Some(_), None) => {} // deleted meanwhile
                (None, Some(_)) => verdict.again.push(*ino),
            }
        }
        verdict
    }
    fn judge_cycles(&self, after: &BTreeMap<Ino, CheckedInode>) -> CloserVerdict {
        let parents = |wanted: &dyn Fn(&CheckedInode, &CheckedInode) -> bool| {
            let both = self.inodes.keys().filter_map(|ino| Some((self.before.get(ino)?, after.get(ino)?)));
            cycles(&both.filter(|(a, b)| wanted(a, b)).map(|(_, i)| (i.ino, i.parent)).collect())
        };
        let found: Vec<Contradiction> = parents(&is_settled).into_iter().map(Contradiction::Cycle).collect();
        // A cycle among directories that change all the time may not be real.
        let again = if found.is_empty() { parents(&|_, _| true).concat() } else { Vec::new() };
        CloserVerdict { found, again }
    }
}

/// Whether the inode has not changed between two looks, and no transaction is about to change it.
fn is_settled(before: &CheckedInode, after: &CheckedInode) -> bool {
    before.change == after.change && !after.locked
}

/// Link count and parent that follow from the names; None = a directory has more of them than it may.
fn by_names(i: &CheckedInode, names: &NamesOf) -> Option<(u32, Ino)> {
    match (i.kind, names.count) {
        (FileKind::Directory, 0) if i.ino == Ino::ROOT => Some((2 + i.subdirs, i.parent)),
        (FileKind::Directory, 0) => Some((0, i.parent)),
        (FileKind::Directory, 1) if i.ino != Ino::ROOT => Some((2 + i.subdirs, names.directory)),
        (FileKind::Directory, _) => None,
        (_, count) => Some((count, i.parent)),
    }
}

fn judge(before: &CheckedInode, after: &CheckedInode, names: &NamesOf, verdict: &mut CloserVerdict) {
    let i = *after;
    if let Some(name) = names.kept.iter().find(|name| name.kind != i.kind) {
        verdict.found.push(Contradiction::OtherType(i, name.clone())); // an inode never changes its type
        return;
    }
    let wanted = by_names(&i, names);
    let names_fit = wanted.is_some_and(|(links, parent)| match i.kind {
        FileKind::Directory => (links > 0, parent) == (i.links > 0, i.parent),
        _ => links == i.links,
    });
    // Subdirectories and the list of orphans were read together with the inode.
    if !names_fit && !is_settled(before, after) {
        verdict.again.push(i.ino);
        return;
    }
    match wanted {
        Some((links, parent)) if (i.links, i.parent, i.orphan) == (links, parent, links == 0) => {}
        Some((0, _)) if i.links > 0 => verdict.found.push(Contradiction::Nameless(i)),
        Some((links, parent)) => verdict.found.push(Contradiction::Links { inode: i, links, parent }),
        None => verdict.found.push(Contradiction::ManyNames(i, names.count)),
    }
}
