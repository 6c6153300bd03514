//! All partitions of a volume at rest, in memory: for tests and simulations. [`super::VolumeCheck`] does the same while
//! clients work, and tests compare the two.

use crate::{
    Partition,
    record::{Dentry, DentryKey, Inode},
};
use fusefs_types::{FileKind, Ino, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// What one partition found, and what only its neighbours can judge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FsckReport {
    pub partition: PartitionId,
    /// Contradictions inside the partition; empty = clean.
    pub problems: Vec<String>,
    /// Names here, as (inode, directory, type), of inodes of other partitions.
    pub names_of_others: Vec<(Ino, Ino, FileKind)>,
    /// Inodes here that have fewer names here than their link count says: (missing names, type, parent).
    pub names_elsewhere: BTreeMap<Ino, (u32, FileKind, Ino)>,
    /// Directories here and their parents, for the search for cycles.
    pub parents: BTreeMap<Ino, Ino>,
}

#[derive(Default)]
struct Names {
    /// Names per inode: (count, last directory).
    of: BTreeMap<Ino, (u32, Ino)>,
    /// Subdirectories per directory.
    subdirs: BTreeMap<Ino, u32>,
}

impl Partition {
    /// Checks all records. A partition without running transactions has no problems if it is clean. [`fsck_volume`]
    /// joins the reports of all partitions.
    pub fn fsck(&self) -> FsckReport {
        let problems = self.fsck_alone();
        let mut report = FsckReport { partition: self.id, problems, ..FsckReport::default() };
        let mut names = Names::default();
        for (key, d) in self.t.dentries.iter() {
            self.fsck_dentry(&key, &d, &mut report);
            let n = names.of.entry(d.ino).or_insert((0, key.parent));
            *n = (n.0 + 1, key.parent);
            if d.kind == FileKind::Directory {
                *names.subdirs.entry(key.parent).or_default() += 1;
            }
        }
        self.fsck_links(&names, &mut report);
        report
    }
    fn fsck_dentry(&self, key: &DentryKey, d: &Dentry, report: &mut FsckReport) {
        let place = format!("entry {:?} in {}", d.name, key.parent);
        match self.t.inodes.get(&d.ino) {
            Some(inode) if inode.kind != d.kind => {
                report.problems.push(format!("{place}: type differs from inode {}", d.ino))
            }
            Some(_) => {}
            None if self.owns(d.ino) => report.problems.push(format!("{place}: inode {} does not exist", d.ino)),
            None => report.names_of_others.push((d.ino, key.parent, d.kind)),
        }
    }
    fn fsck_links(&self, names: &Names, report: &mut FsckReport) {
        for (ino, inode) in self.t.inodes.iter() {
            let say = |what: String| format!("inode {ino}: {what}");
            let problems = &mut report.problems;
            if (inode.nlink == 0) != self.is_orphaned(ino) {
                problems.push(say(format!("nlink {} and orphan row disagree", inode.nlink)));
            }
            let (found, parent) = names.of.get(&ino).copied().unwrap_or((0, Ino(0)));
            let wanted = match &inode {
                _ if ino == Ino::ROOT => 0,
                i if i.is_dir() => i.nlink.min(1),
                i => i.nlink,
            };
            if found > wanted {
                problems.push(say(format!("{found} names, link count {}", inode.nlink)));
            } else if found < wanted {
                report.names_elsewhere.insert(ino, (wanted - found, inode.kind, inode.parent));
            }
            if inode.is_dir() {
                fsck_directory(ino, &inode, (found, parent), names, problems);
                if inode.nlink > 0 {
                    report.parents.insert(ino, inode.parent);
                }
            }
        }
    }
}

fn fsck_directory(ino: Ino, dir: &Inode, name: (u32, Ino), names: &Names, problems: &mut Vec<String>) {
    let wanted = if dir.nlink == 0 { 0 } else { 2 + names.subdirs.get(&ino).copied().unwrap_or(0) };
    if dir.nlink != wanted {
        problems.push(format!("inode {ino}: directory with link count {}, entries say {wanted}", dir.nlink));
    }
    let (found, parent) = name;
    if found > 0 && ino != Ino::ROOT && dir.parent != parent {
        problems.push(format!("inode {ino}: parent {}, but its name is in {parent}", dir.parent));
    }
}

/// Joins the reports of all partitions of a volume, taken while no transaction runs: every name has its inode, every
/// link its name, and every directory is below the root.
pub fn fsck_volume(reports: &[FsckReport]) -> Vec<String> {
    let mut problems: Vec<String> =
        reports.iter().flat_map(|r| r.problems.iter().map(|p| format!("partition {}: {p}", r.partition))).collect();
    let mut wanted: BTreeMap<Ino, (u32, FileKind, Ino)> = BTreeMap::new();
    let mut parents: BTreeMap<Ino, Ino> = BTreeMap::new();
    for r in reports {
        wanted.extend(&r.names_elsewhere);
        parents.extend(&r.parents);
    }
    for (ino, dir, kind) in reports.iter().flat_map(|r| &r.names_of_others) {
        match wanted.get_mut(ino) {
            Some((missing, ..)) if *missing == 0 => problems.push(format!("inode {ino}: more names than links")),
            None => problems.push(format!("inode {ino}: a name in {dir}, but no such link")),
            Some((missing, is, parent)) => {
                *missing -= 1;
                if is != kind {
                    problems.push(format!("inode {ino}: type differs from its entry in {dir}"));
                }
                if *is == FileKind::Directory && parent != dir {
                    problems.push(format!("inode {ino}: parent {parent}, but its name is in {dir}"));
                }
            }
        }
    }
    for (ino, (missing, ..)) in wanted.iter().filter(|(_, w)| w.0 > 0) {
        problems.push(format!("inode {ino}: {missing} links without a name"));
    }
    problems.extend(unreachable(&parents));
    problems
}

/// Directories that do not reach the root.
fn unreachable(parents: &BTreeMap<Ino, Ino>) -> Vec<String> {
    let mut good: BTreeSet<Ino> = BTreeSet::from([Ino::ROOT]);
    let mut problems = Vec::new();
    for start in parents.keys() {
        let (mut path, mut at) = (Vec::new(), *start);
        while !good.contains(&at) && !path.contains(&at) {
            path.push(at);
            match parents.get(&at) {
                Some(up) => at = *up,
                None => break,
            }
        }
        if good.contains(&at) {
            good.extend(path);
        } else {
            problems.push(format!("directory {start} is not below the root"));
        }
    }
    problems
}
