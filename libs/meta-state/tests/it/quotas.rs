//! Trees with a quota in one partition: what counts for them, and how a directory with content gets and loses one.
//! Random histories are in `model`, and over several partitions in `cluster`.

use crate::{snapshot::round_trip, util::*};
use fusefs_meta_state::{Faults, InternalReply, Work};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, PartitionId, SessionId,
    ops::*,
    quota::{Amount, QuotaStep, TreeQuota},
    txn::{Internal, TxnId, TxnMessage, TxnStep},
};

const LIMIT: Amount = Amount { bytes: 1000, inodes: 50 };

impl Rig {
    pub fn quota(&mut self, step: QuotaStep) -> FsResult<InternalReply> {
        self.internal(Internal::Quota(step))
    }
    pub fn trees(&self, project: u32) -> Vec<TreeQuota> {
        match self.read(Read::Quotas { project }) {
            Ok(ReadReply::Quotas(all)) => all,
            other => panic!("{other:?}"),
        }
    }
    /// Gives a directory a quota, as `fusefs quota set` does; returns the number of its tree.
    pub fn set_quota(&mut self, root_dir: Ino) -> u32 {
        self.quota(QuotaStep::Limit { root_dir, limit: Some(LIMIT) }).unwrap();
        let project = self.trees(0).iter().find(|tree| tree.root_dir == root_dir).unwrap().project;
        self.quota(QuotaStep::RootDir { root_dir, project }).unwrap();
        project
    }
    /// Takes it away, as `fusefs quota remove` does.
    pub fn remove_quota(&mut self, root_dir: Ino) {
        self.quota(QuotaStep::RootDir { root_dir, project: 0 }).unwrap();
        let dir = self.attr(root_dir).parent;
        self.quota(QuotaStep::Unsort { dir }).unwrap();
        self.quota(QuotaStep::Limit { root_dir, limit: None }).unwrap();
    }
    /// One batch of the leader's work; false when there is none.
    pub fn sort(&mut self) -> bool {
        self.p.txn_work().contains(&Work::Sort) && self.quota(QuotaStep::Sort { sorted: None }).is_ok()
    }
    fn used(&self, project: u32) -> (u64, u64) {
        let used = self.trees(project)[0].used;
        (used.bytes, used.inodes)
    }
}

#[test]
fn a_tree_uses_what_is_in_it() {
    let mut r = Rig::new();
    let (d, outside) = (r.mkdir(ROOT, "d"), r.file(ROOT, "outside"));
    let (f, s) = (r.file(d, "f"), r.mkdir(d, "s"));
    r.commit(f, 0, vec![piece(0, 100, 1, 0)]).unwrap();
    r.commit(outside, 0, vec![piece(0, 7, 2, 0)]).unwrap();
    let project = r.set_quota(d);
    while r.sort() {}
    assert_eq!(
        r.trees(0),
        [TreeQuota { project, root_dir: d, limit: LIMIT, used: r.trees(project)[0].used, unsorted: 0 }]
    );
    assert_eq!(r.used(project), (100, 3));
    let g = r.file(s, "g");
    r.commit(g, 0, vec![piece(0, 50, 3, 0)]).unwrap();
    assert_eq!(r.used(project), (150, 4), "what is made in the tree belongs to it");
    r.truncate(f, 30).unwrap();
    assert_eq!(r.used(project), (80, 4));
    r.unlink(s, "g").unwrap();
    assert_eq!(r.used(project), (80, 4), "it may still be open");
    r.internal(Internal::FreeUnheld { inos: vec![g], term: 1 }).unwrap();
    assert_eq!(r.used(project), (30, 3));
    r.clean();
    round_trip(&r.p);
}

#[test]
fn names_and_links_stay_in_their_tree() {
    let mut r = Rig::new();
    let (d, e) = (r.mkdir(ROOT, "d"), r.mkdir(ROOT, "e"));
    let (f, s, o) = (r.file(d, "f"), r.mkdir(d, "s"), r.file(e, "o"));
    r.set_quota(d);
    while r.sort() {}
    for mode in [RenameMode::Replace, RenameMode::NoReplace] {
        assert_eq!(err(r.rename((d, "f"), (e, "f"), mode)), FsError::CrossDevice, "out of the tree");
        assert_eq!(err(r.rename((e, "o"), (s, "o"), mode)), FsError::CrossDevice, "into it");
    }
    assert_eq!(err(r.rename((d, "f"), (e, "o"), RenameMode::Exchange)), FsError::CrossDevice);
    assert_eq!(err(r.link(f, e, "l")), FsError::CrossDevice);
    assert_eq!(err(r.link(o, d, "l")), FsError::CrossDevice);
    assert_eq!((r.lookup(d, "f"), r.lookup(e, "o")), (Some(f), Some(o)), "nothing has changed");
    r.rename((d, "f"), (s, "g"), RenameMode::Replace).unwrap();
    r.link(f, d, "l").unwrap();
    r.rename((ROOT, "d"), (e, "d"), RenameMode::Replace).unwrap();
    assert_eq!(r.attr(f).project, r.attr(d).project, "the whole tree moves with its top");
    r.remove_quota(d);
    while r.sort() {}
    r.rename((s, "g"), (ROOT, "f"), RenameMode::Replace).unwrap();
    assert_eq!((r.trees(0).iter().filter(|tree| tree.root_dir.0 != 0).count(), r.attr(s).project), (0, 0));
    r.clean();
}

/// The leader sorts four entries at a time. Meanwhile names change within the directory, and the replica restarts.
/// Checks: SEMANTICS quotas.
#[test]
fn what_leaves_a_directory_before_its_turn_comes_into_the_tree_first() {
    let faults = Faults { cut_batch: Some(4), ..Faults::default() };
    let mut r = Rig::new();
    r.p.inject(faults);
    let d = r.mkdir(ROOT, "d");
    for i in 0..30 {
        let sub = r.mkdir(d, &format!("s{i}"));
        r.file(sub, "f");
    }
    let project = r.set_quota(d);
    let (mut batches, mut names) = (0, (0..30).map(|i| format!("s{i}")).collect::<Vec<_>>());
    while r.sort() {
        // To and fro between the part that is sorted and the one that is not.
        for name in names.iter_mut().skip(batches % 5).step_by(5) {
            let next = format!("{name}-{batches}");
            r.rename((d, name.as_str()), (d, next.as_str()), RenameMode::Replace).unwrap();
            *name = next;
        }
        r.p = round_trip(&r.p);
        r.p.inject(faults);
        batches += 1;
        assert!(batches < 1000, "it comes to an end");
    }
    assert!(batches > 5, "{batches} batches");
    for name in &names {
        let sub = r.lookup(d, name).unwrap();
        let f = r.lookup(sub, "f").unwrap();
        assert_eq!((r.attr(sub).project, r.attr(f).project), (project, project), "{name}");
    }
    assert_eq!((r.used(project), r.trees(project)[0].unsorted), ((0, 61), 0));
    r.clean();
}

/// The quota goes while a directory below is half sorted.
#[test]
fn a_directory_that_changes_its_tree_is_sorted_from_its_beginning() {
    let mut r = Rig::new();
    r.p.inject(Faults { cut_batch: Some(4), ..Faults::default() });
    let d = r.mkdir(ROOT, "d");
    let s = r.mkdir(d, "s");
    for i in 0..20 {
        r.file(s, &format!("f{i}"));
    }
    let project = r.set_quota(d);
    assert!((0..3).all(|_| r.sort()));
    assert_eq!(r.trees(project)[0].unsorted, 1);
    r.remove_quota(d);
    while r.sort() {}
    assert_eq!((r.attr(s).project, r.used(project)), (0, (0, 0)));
    r.clean();
}

#[test]
fn a_top_inside_of_a_tree_has_a_tree_of_its_own() {
    let mut r = Rig::new();
    let d = r.mkdir(ROOT, "d");
    let s = r.mkdir(d, "s");
    r.file(s, "f");
    let inner = r.set_quota(s);
    let outer = r.set_quota(d);
    while r.sort() {}
    assert_eq!((r.used(outer), r.used(inner)), ((0, 1), (0, 2)));
    r.remove_quota(s);
    while r.sort() {}
    assert_eq!((r.used(outer), r.used(inner)), ((0, 3), (0, 0)));
    r.clean();
}

#[test]
fn the_number_of_a_tree_is_never_given_to_another_one() {
    let mut r = Rig::new();
    let mut before = 0;
    for i in 0..5 {
        let d = r.mkdir(ROOT, &format!("d{i}"));
        let project = r.set_quota(d);
        assert!(project > before);
        assert_eq!(r.set_quota(d), project, "a second limit is for the same tree");
        before = project;
        r.remove_quota(d);
        while r.sort() {}
        assert_eq!(r.trees(0).len(), 1, "rows that say nothing go, but for the last number");
        r.p = round_trip(&r.p);
    }
    assert_eq!(err(r.quota(QuotaStep::Limit { root_dir: ROOT, limit: Some(LIMIT) })), FsError::Invalid);
    r.clean();
}

/// Other partitions may have inodes in trees that the one with the root has lost.
#[test]
fn a_partition_that_goes_on_from_an_older_state_gives_no_number_again() {
    let mut r = Rig::new();
    let (d, e) = (r.mkdir(ROOT, "d"), r.mkdir(ROOT, "e"));
    r.p.skip_lost();
    assert!(r.trees(0).is_empty(), "earlier versions could not read the record");
    r.internal(Internal::SetLevel { level: 5 }).unwrap();
    r.p.skip_lost();
    let first = r.set_quota(d);
    assert!(first > 1000);
    r.p.skip_lost();
    assert!(r.set_quota(e) > first + 1000);
    r.clean();
}

/// A message to another partition is repeated, or comes late.
#[test]
fn an_inode_is_enlisted_only_as_it_was_seen() {
    let mut r = Rig::new();
    let f = r.file(ROOT, "f");
    let change = r.attr(f).change;
    let enlist = |project, change| {
        let txn = TxnId { coordinator: PartitionId(2), seq: u64::MAX };
        let step = TxnStep::Enlist(f, change);
        Internal::Txn(TxnMessage { txn, part: 0, floor: 0, session: SessionId(0), project, step })
    };
    r.internal(enlist(5, change)).unwrap();
    assert_eq!(r.attr(f).project, 5);
    assert_eq!(err(r.internal(enlist(5, change))), FsError::Conflict);
    let change = r.attr(f).change;
    r.internal(enlist(5, change)).unwrap();
    assert!(r.attr(f).change > change, "a copy that says another tree must have no effect any more");
    assert_eq!(err(r.internal(enlist(4, change))), FsError::Conflict);
    assert_eq!(err(r.internal(enlist(4, Hlc(0)))), FsError::Conflict);
    r.clean();
}
