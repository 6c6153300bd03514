//! Made-up volumes with each kind of damage: it is found, and corrected if that is safe.

use super::*;
use crate::{
    CommandOutcome, LEVEL, LogPos, Partition, PartitionConfig, level_of,
    record::{Inode, Lock, LockKey, Orphan},
};
use fusefs_types::{
    FileKind::{self, Directory, Regular, Symlink},
    FsError, FsResult, Hlc, Ino, KeyRange, Name, PartitionId, VolumeId,
    check::{CheckQuery, CheckReply, Mend, NamePlace},
    cluster::{PartitionInfo, VolumeMap},
    command::{Body, Command},
    limits,
    txn::Internal,
};

/// Inode numbers of one partition. Those from 900 on are free.
const SPAN: u64 = 1000;

struct MadeUp {
    parts: Vec<Partition>,
    index: u64,
    /// The masters do not know the ranges of this partition.
    unmapped: Option<PartitionId>,
    /// Records that a partition looks at for one reply.
    looks: u64,
    /// Injected bug: the check always gets this map.
    old_map: Option<VolumeMap>,
}

fn empty_partition(n: u64) -> Partition {
    let ranges = vec![KeyRange::inos(n * SPAN, (n + 1) * SPAN)];
    let config = PartitionConfig { volume: VolumeId(1), partition: PartitionId(n + 1), ranges, hash_key: [3; 16] };
    let mut p = Partition::new(config).unwrap();
    (p.meta.free, p.meta.level) = (vec![(n * SPAN + 900, (n + 1) * SPAN)], LEVEL);
    p
}

impl MadeUp {
    /// The root and these directories and files, over three partitions:
    /// ```text
    /// /a (10)    /a/file (11)    /a/both -> 1011
    /// /b (1010)  /b/both (1011)  /b/c (2010)
    /// /far (2011)
    /// ```
    fn new() -> MadeUp {
        let parts = (0..3).map(empty_partition).collect();
        let mut v = MadeUp { parts, index: 1, unmapped: None, looks: limits::CHECK_LOOKS_MAX, old_map: None };
        v.inode(1, Directory, 4, 1);
        for (ino, links, directory, name) in [(10, 2, 1, "a"), (1010, 3, 1, "b"), (2010, 2, 1010, "c")] {
            v.inode(ino, Directory, links, directory);
            v.name(directory, name, ino, Directory);
        }
        for (ino, links) in [(11, 1), (1011, 2), (2011, 1)] {
            v.inode(ino, Regular, links, 0);
        }
        for (directory, name, ino) in [(10, "file", 11), (10, "both", 1011), (1010, "both", 1011), (1, "far", 2011)] {
            v.name(directory, name, ino, Regular);
        }
        v
    }
    fn part(&mut self, ino: u64) -> &mut Partition {
        &mut self.parts[(ino / SPAN) as usize]
    }
    fn inode(&mut self, ino: u64, kind: FileKind, links: u32, parent: u64) {
        let mut inode = Inode::new(kind, 0o755, 7, 7, Hlc(ino));
        (inode.nlink, inode.parent) = (links, Ino(parent));
        self.part(ino).put_inode(Ino(ino), &inode);
    }
    fn change(&mut self, ino: u64, f: impl Fn(&mut Inode)) {
        let p = self.part(ino);
        let mut inode = p.inode(Ino(ino)).unwrap();
        f(&mut inode);
        p.put_inode(Ino(ino), &inode);
    }
    fn name(&mut self, directory: u64, text: &str, child: u64, kind: FileKind) {
        let (p, name) = (self.part(directory), name(text));
        let key = p.free_cookie(Ino(directory), &name).unwrap();
        p.add_name(key, &name, Ino(child), kind);
    }
    fn unname(&mut self, directory: u64, text: &str) {
        let p = self.part(directory);
        let (key, _) = p.find(Ino(directory), &name(text)).unwrap();
        p.t.dentries.remove(&key);
    }
    fn map(&self) -> VolumeMap {
        let info = |p: &Partition| PartitionInfo {
            id: p.id(),
            volume: VolumeId(1),
            ranges: p.ranges().iter().copied().filter(|_| self.unmapped != Some(p.id())).collect(),
            members: Vec::new(),
            leader: None,
        };
        VolumeMap { volume: VolumeId(1), generation: 1, partitions: self.parts.iter().map(info).collect() }
    }
    /// Checks the volume, with room for so many inodes at a time. `between` runs before each query.
    fn check(&mut self, room: usize, between: impl Fn(&mut MadeUp)) -> CheckReport {
        let mut check = VolumeCheck::with_room(room);
        for _ in 0..10_000 {
            match check.step() {
                CheckStep::Map => check.take_map(&self.old_map.clone().unwrap_or_else(|| self.map())),
                CheckStep::Pause => {}
                CheckStep::Ask(partition, query) => {
                    between(self);
                    let p = self.parts.iter().find(|p| p.id() == partition).unwrap();
                    check.take(p.check_within(&query, self.looks)).unwrap();
                }
                CheckStep::Done => return check.report(),
            }
        }
        panic!("it does not end");
    }
    /// What is found, whatever room there is, and however small the pages are.
    fn found(&mut self) -> Vec<Contradiction> {
        let report = self.check(100, |_| {});
        assert_eq!((report.more, report.unchecked), (0, 0));
        for room in 1..4 {
            self.looks = room as u64 + 1;
            assert_eq!(self.check(room, |_| {}), report, "room for {room} inodes");
        }
        self.looks = limits::CHECK_LOOKS_MAX;
        report.found
    }
    fn mend(&mut self, mend: &Mend) -> FsResult<()> {
        self.index += 1;
        let (at, stamp) = (LogPos { term: 1, index: self.index, n: 0 }, Hlc(1_000_000 + self.index));
        let body = Body::Internal(Internal::Mend(mend.clone()));
        let command = Command { stamp, level: level_of(&body), body };
        match self.part(mend.route().0).apply(at, &command).outcome {
            CommandOutcome::Internal(result) => result.map(drop),
            other => panic!("{other:?}"),
        }
    }
    /// Makes corrections as the command does: each only if the one before it was made.
    fn repair(&mut self, mends: &[Mend]) -> FsResult<()> {
        mends.iter().try_for_each(|mend| self.mend(mend))
    }
    /// A user gives a file another name.
    fn hard_link(&mut self, ino: u64) {
        self.name(1010, "new link", ino, Regular);
        self.change(ino, |i| (i.nlink, i.change) = (i.nlink + 1, Hlc(i.change.0 + 1)));
    }
    /// By the check that has everything in memory.
    fn is_clean(&self) -> bool {
        let reports: Vec<FsckReport> = self.parts.iter().map(Partition::fsck).collect();
        fsck_volume(&reports).is_empty()
    }
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).unwrap()
}

/// Damage, what is found, and whether it can be corrected.
type Case = (fn(&mut MadeUp), &'static [&'static str], bool);

const CASES: &[Case] = &[
    (|v| v.name(1010, "ghost", 2500, Regular), &["name \"ghost\" in directory 1010: inode 2500 does not exist"], true),
    (|v| v.name(10, "ghost", 500, Regular), &["name \"ghost\" in directory 10: inode 500 does not exist"], true),
    (|v| v.change(1011, |i| i.nlink = 5), &["file 1011: link count 5, which should be 2"], true),
    (|v| v.change(1011, |i| i.nlink = 1), &["file 1011: link count 1, which should be 2"], true),
    (|v| v.change(10, |i| i.nlink = 7), &["directory 10: link count 7, which should be 2"], true),
    (|v| v.change(2010, |i| i.parent = Ino(10)), &["directory 2010: its parent is 10, and its name is in 1010"], true),
    (|v| v.unname(1, "far"), &["file 2011 of 0 B has no name"], true),
    (
        |v| {
            v.unname(1, "far");
            v.change(2011, |i| i.size = 5);
        },
        &["file 2011 of 5 B has no name"],
        true,
    ),
    (
        |v| {
            v.unname(1, "b");
            v.change(1, |i| i.nlink = 3);
        },
        &["directory 1010 with 2 entries has no name"],
        true,
    ),
    (|v| v.inode(12, Regular, 0, 0), &["file 12: it has no name, and is not in the list of such inodes"], true),
    (
        |v| {
            v.change(11, |i| i.nlink = 0);
            v.part(11).t.orphans.put(&Ino(11), &Orphan { since: Hlc(5), maker: None });
        },
        &["file 11: link count 0, which should be 1"],
        true,
    ),
    (
        |v| {
            v.name(1, "twin", 2010, Directory);
            v.change(1, |i| i.nlink = 5);
        },
        &["directory 2010 has 2 names"],
        false,
    ),
    (
        |v| {
            v.unname(10, "file");
            v.name(10, "file", 11, Symlink);
        },
        &["name \"file\" in directory 10: inode 11 is a file, not a symbolic link"],
        false,
    ),
    (
        |v| {
            v.unname(1010, "c");
            v.change(1010, |i| i.nlink = 2);
            v.inode(1030, Directory, 3, 2010);
            v.change(2010, |i| (i.parent, i.nlink) = (Ino(1030), 3));
            v.name(2010, "in", 1030, Directory);
            v.name(1030, "in", 2010, Directory);
        },
        &["directories inside each other, without a way from the root: 1030, 2010"],
        false,
    ),
];

#[test]
fn a_sound_volume_has_no_contradictions() {
    let mut v = MadeUp::new();
    assert!(v.is_clean());
    assert_eq!(v.found(), []);
}

/// Checks: SEMANTICS fsck.
#[test]
fn each_kind_of_damage_is_found_and_corrected_if_that_is_safe() {
    for (damage, texts, corrected) in CASES {
        let mut v = MadeUp::new();
        damage(&mut v);
        assert!(!v.is_clean(), "no damage: {texts:?}");
        let found = v.found();
        assert_eq!(found.iter().map(ToString::to_string).collect::<Vec<_>>(), *texts);
        for one in &found {
            assert_eq!(one.remedy().is_some(), *corrected, "{one}");
            let mends = one.mends(0);
            assert_eq!(mends.is_empty(), !corrected, "{one}");
            for mend in &mends {
                assert_eq!(v.mend(mend), Ok(()), "{one}: {mend:?}");
            }
            if let Some(last) = mends.last() {
                let known = !matches!(last, Mend::SetLinks { .. });
                assert_eq!(v.mend(last), if known { Ok(()) } else { Err(FsError::Conflict) }, "{one}: {last:?} again");
            }
        }
        if *corrected {
            assert_eq!(v.found(), [], "after the correction of {texts:?}");
            assert!(v.is_clean(), "{texts:?}");
        }
    }
}

#[test]
fn the_name_of_a_lost_directory_stays() {
    let mut v = MadeUp::new();
    v.name(10, "ghost", 500, Directory);
    let found = v.found();
    let lost = found.iter().find(|one| matches!(one, Contradiction::NameOfNothing(_))).unwrap();
    assert!(lost.mends(0).is_empty() && lost.remedy().is_none(), "{lost}");
}

/// An empty file comes back, too: what was written to it may still be in the journal of a client.
/// Checks: SEMANTICS fsck.
#[test]
fn what_comes_back_is_for_its_owner_alone() {
    for size in [0, 5] {
        let mut v = MadeUp::new();
        v.unname(1, "far");
        v.change(2011, |i| i.size = size);
        let found = v.found();
        found[0].mends(0).iter().for_each(|mend| v.mend(mend).unwrap());
        let inode = v.part(2011).inode(Ino(2011)).unwrap();
        assert_eq!((inode.mode, inode.uid, inode.nlink), (0o700, 7, 1), "{size} bytes");
        assert_eq!(v.part(1).find(Ino::ROOT, &name("lost-2011")).unwrap().1.ino, Ino(2011));
    }
}

/// Two repairs have found the same file without a name, and a user removes it as soon as it is back.
/// Checks: PROTOCOL 72.
#[test]
fn only_one_of_two_repairs_names_a_lost_file() {
    let mut v = MadeUp::new();
    v.unname(1, "far");
    let mends = v.found()[0].mends(0);
    mends.iter().for_each(|mend| v.mend(mend).unwrap());
    v.unname(1, "lost-2011");
    v.part(2011).t.inodes.remove(&Ino(2011));
    assert_eq!(v.mend(&mends[1]), Err(FsError::Conflict), "it would be a name of nothing");
    assert_eq!(v.found(), []);

    let mut bytes = Vec::new();
    v.parts[0].write_to(&mut bytes).unwrap();
    v.parts[0] = Partition::read_from(&mut &bytes[..]).unwrap();
    v.unname(10, "file");
    let report = v.check(100, |_| {});
    assert_eq!((report.found.len(), report.mended), (1, 1), "the next repair knows of the first one");
    report.found[0].mends(report.mended).iter().for_each(|mend| v.mend(mend).unwrap());
    assert_eq!(v.found(), []);
}

/// Otherwise the names of all its files would be removed.
/// Checks: PROTOCOL 72.
#[test]
fn a_partition_whose_ranges_the_masters_do_not_know_is_not_lost() {
    let mut v = MadeUp::new();
    v.unmapped = Some(PartitionId(3));
    assert_eq!(v.found(), []);
    v.name(1, "ghost", 2500, Regular);
    assert_eq!(v.found().len(), 1);
}

/// Checks: PROTOCOL 72.
#[test]
fn a_correction_is_refused_when_its_reason_has_changed() {
    let mut v = MadeUp::new();
    v.change(1011, |i| i.nlink = 5);
    v.name(10, "ghost", 2500, Regular);
    let mends: Vec<Mend> = v.found().iter().flat_map(|found| found.mends(0)).collect();
    v.change(1011, |i| i.change = Hlc(5_000));
    v.unname(10, "ghost");
    v.name(10, "ghost", 11, Regular);
    assert!(matches!(mends[..], [Mend::FenceNames { .. }, Mend::SetLinks { .. }, Mend::DropName { .. }]), "{mends:?}");
    for mend in &mends[1..] {
        assert_eq!(v.mend(mend), Err(FsError::Conflict), "{mend:?}");
    }
    let free = Mend::SetLinks { ino: Ino(1010), change: Hlc(1010), links: 0, parent: Ino(1), private: false };
    assert_eq!(v.mend(&free), Err(FsError::Invalid), "it has links");
    v.change(1010, |i| i.nlink = 0);
    assert_eq!(v.mend(&free), Err(FsError::NotEmpty));
    let living = v.part(10).find(Ino(10), &name("file")).unwrap().0;
    let place = NamePlace { directory: Ino(10), cookie: living.cookie };
    assert_eq!(v.mend(&Mend::DropName { place, child: Ino(11) }), Err(FsError::Conflict), "it exists");
}

/// The new link makes the link count the one that the correction wants, and it is still one too low.
/// Checks: PROTOCOL 72.
#[test]
fn a_correction_that_meets_a_new_hard_link_is_refused() {
    let mut v = MadeUp::new();
    v.change(1011, |i| i.nlink = 1);
    let mends = v.found()[0].mends(0);
    v.hard_link(1011);
    assert_eq!(v.repair(&mends), Err(FsError::Conflict));
    let report = v.check(100, |_| {});
    assert_eq!(report.found.len(), 1, "{report:?}");
    assert_eq!(v.repair(&report.found[0].mends(report.mended)), Ok(()));
    assert_eq!(v.part(1011).inode(Ino(1011)).unwrap().nlink, 3);
    assert_eq!(v.found(), []);
}

/// A repair has given a lost file the link for its new name, and the name is still on its way. A user makes a hard
/// link, and a second repair finds one name and two links. If both went on, the file would go with one of two names.
/// Checks: PROTOCOL 72.
#[test]
fn a_lowered_link_count_meets_no_late_name() {
    for name_first in [true, false] {
        let mut v = MadeUp::new();
        v.unname(1, "far");
        let first = v.found()[0].mends(0);
        assert_eq!(v.repair(&first[..1]), Ok(()));
        v.hard_link(2011);
        let found = v.found();
        assert_eq!(found[0].to_string(), "file 2011: link count 2, which should be 1");
        let (name, second) = (&first[1..], found[0].mends(0));
        let (one, other) = if name_first { (name, &second[..]) } else { (&second[..], name) };
        assert_eq!((v.repair(one), v.repair(other)), (Ok(()), Err(FsError::Conflict)), "{name_first}");
        assert_eq!(v.found(), [], "{name_first}");
        assert!(v.is_clean(), "{name_first}");
    }
}

/// An inode that changes between any two queries may have gained and lost names meanwhile.
/// Checks: PROTOCOL 72.
#[test]
fn nothing_is_said_about_an_inode_that_changes_all_the_time() {
    let mut v = MadeUp::new();
    v.change(1011, |i| i.nlink = 5);
    v.name(10, "ghost", 2500, Regular);
    let report = v.check(100, |v| v.change(1011, |i| i.change.0 += 1));
    assert_eq!((report.found.len(), report.unchecked), (1, 1), "{report:?}");
    assert!(matches!(report.found[0], Contradiction::NameOfNothing(_)));
}

/// One rename makes a file suspect. The next one takes its name to a partition that the check's map lacks.
fn found_while_a_name_moves_to_a_new_partition(keeps_map: bool) -> Vec<Contradiction> {
    let mut found = Vec::new();
    let rename = |v: &mut MadeUp, from: u64, to: u64| {
        v.unname(from, "file");
        v.name(to, "file", 11, Regular);
        v.change(11, |i| i.change.0 += 1);
    };
    for (first, second) in (0..40).flat_map(|second| (0..second).map(move |first| (first, second))) {
        let (mut v, asked) = (MadeUp::new(), std::cell::Cell::new(0));
        v.old_map = keeps_map.then(|| v.map());
        rename(&mut v, 10, 2010);
        let report = v.check(100, |v| {
            if asked.get() == first {
                rename(v, 2010, 10);
            } else if asked.get() == second {
                v.parts.push(empty_partition(3));
                v.inode(3010, Directory, 2, 1);
                v.name(1, "new", 3010, Directory);
                v.change(1, |i| (i.nlink, i.change.0) = (i.nlink + 1, i.change.0 + 1));
                rename(v, 10, 3010);
            }
            asked.set(asked.get() + 1);
        });
        found.extend(report.found);
    }
    found
}

/// Checks: PROTOCOL 95.
#[test]
fn a_name_that_moves_to_a_new_partition_is_no_damage() {
    assert_eq!(found_while_a_name_moves_to_a_new_partition(false), []);
    assert_ne!(found_while_a_name_moves_to_a_new_partition(true), [], "a check with an old map is not noticed");
}

/// Files that come and go while the check reads inodes and names at different times.
/// Checks: SEMANTICS fsck.
#[test]
fn new_and_deleted_files_are_no_damage() {
    let mut v = MadeUp::new();
    let report = v.check(100, |v| {
        let p = v.part(1);
        let new = p.alloc_ino().unwrap();
        p.put_inode(new, &Inode::new(Regular, 0o644, 0, 0, Hlc(new.0)));
        v.name(1, &format!("new{new}"), new.0, Regular);
        let old = new.0 - 5;
        if old >= 900 {
            v.unname(1, &format!("new{old}"));
            v.part(1).t.inodes.remove(&Ino(old));
        }
    });
    assert_eq!(report, CheckReport::default());
}

/// The root has more entries than one reply counts, and gets another subdirectory before each query.
#[test]
fn a_large_directory_that_changes_while_it_is_counted_is_no_damage() {
    let mut v = MadeUp::new();
    v.looks = 4;
    let report = v.check(100, |v| {
        let p = v.part(1);
        let new = p.alloc_ino().unwrap();
        v.inode(new.0, Directory, 2, 1);
        v.name(1, &format!("new{new}"), new.0, Directory);
        v.change(1, |root| (root.nlink, root.trunc_seq) = (root.nlink + 1, root.trunc_seq + 1));
    });
    assert_eq!(report, CheckReport::default());
}

#[test]
#[ignore = "full: fills a large table"]
fn answers_come_in_pages() {
    let mut v = MadeUp::new();
    let files = limits::CHECK_ROWS_MAX as u64 + 10;
    let ranges = vec![KeyRange::inos(0, 1 << 20)];
    let config = PartitionConfig { volume: VolumeId(1), partition: PartitionId(1), ranges, hash_key: [3; 16] };
    v.parts = vec![Partition::new(config).unwrap()];
    let p = &mut v.parts[0];
    for _ in 0..files {
        let ino = p.alloc_ino().unwrap();
        p.put_inode(ino, &Inode::new(Regular, 0o644, 0, 0, Hlc(1)));
        let name = name(&ino.to_string());
        let key = p.free_cookie(Ino::ROOT, &name).unwrap();
        p.add_name(key, &name, ino, Regular);
    }
    let CheckReply::Inodes(page) = p.check(&CheckQuery::Inodes(Ino(0).into(), Vec::new())) else { panic!() };
    assert_eq!((page.rows.len(), page.looked), (limits::CHECK_ROWS_MAX, files + limits::CHECK_ROWS_MAX as u64));
    let CheckReply::Names(page) = p.check(&CheckQuery::Names(NamePlace::default(), Vec::new())) else { panic!() };
    assert_eq!((page.rows.len(), page.next.is_some()), (limits::CHECK_ROWS_MAX, true));
    assert_eq!(v.check(usize::MAX, |_| {}), CheckReport::default());
}

#[test]
fn records_of_inodes_that_another_partition_has_are_found() {
    let mut p = MadeUp::new().parts.swap_remove(0);
    let (own, foreign) = (Ino::ROOT, Ino(SPAN + 5));
    for key in [LockKey::Topology, LockKey::Link(own), LockKey::Link(foreign)] {
        p.t.locks.put(&key, &Lock::default());
    }
    p.put_inode(foreign, &Inode::new(Regular, 0o644, 0, 0, Hlc(1)));
    let found = |table| format!("inode {foreign}: outside our ranges, but in the table of {table}");
    assert_eq!(p.fsck_alone(), ["inodes", "locks"].map(found));
}
