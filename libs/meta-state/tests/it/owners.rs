//! What users and groups have in a partition: kept by the commands that change it, and compared with a recount.

use crate::{snapshot::round_trip, util::*};
use fusefs_meta_state::{Behaviour, CommandOutcome, Faults, LEVEL};
use fusefs_types::{
    Attr, FsError, Hlc, Ino,
    command::Body,
    ops::*,
    quota::{Amount, FileOwner, OwnerQuota, QuotaStep},
    trash::RemovedId,
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// Commands count next to nothing at a time.
fn slow() -> Faults {
    Faults { cut_batch: Some(3), ..Faults::default() }
}

impl Rig {
    fn owners(&self, owners: &[FileOwner]) -> Vec<OwnerQuota> {
        match self.read(Read::Owners { owners: owners.to_vec() }) {
            Ok(ReadReply::Owners(all)) => all,
            other => panic!("{other:?}"),
        }
    }
    fn owned(&self, owner: FileOwner) -> (u64, u64) {
        let used = self.owners(&[owner])[0].used;
        (used.bytes, used.inodes)
    }
    fn raise(&mut self) {
        self.internal(Internal::SetLevel { level: LEVEL }).unwrap();
        self.internal(Internal::Quota(QuotaStep::Sort { sorted: None })).unwrap();
    }
}

fn chown(ino: Ino, uid: u32, gid: u32) -> SetAttr {
    SetAttr { ino, uid: Some(uid), gid: Some(gid), ..SetAttr::default() }
}

const USER: FileOwner = FileOwner::User(10);
const GROUP: FileOwner = FileOwner::Group(20);

#[test]
fn an_inode_counts_for_its_user_and_its_group() {
    let mut r = Rig::new();
    r.raise();
    let (d, f) = (r.mkdir(ROOT, "d"), r.file(ROOT, "f"));
    r.commit(f, 0, vec![piece(0, 100, 1, 0)]).unwrap();
    assert_eq!([USER, GROUP].map(|owner| r.owned(owner)), [(100, 2); 2]);
    r.setattr(chown(f, 11, 20)).unwrap();
    let all = [USER, FileOwner::User(11), GROUP];
    assert_eq!(all.map(|owner| r.owned(owner)), [(0, 1), (100, 1), (100, 2)], "chown takes along what is there");
    r.truncate(f, 30).unwrap();
    r.rmdir(ROOT, "d").unwrap();
    r.unlink(ROOT, "f").unwrap();
    assert_eq!(all.map(|owner| r.owned(owner)), [(0, 1), (30, 1), (30, 2)], "they may still be open");
    r.internal(Internal::FreeUnheld { inos: vec![d, f], term: 1 }).unwrap();
    assert_eq!(all.map(|owner| r.owned(owner)), [(0, 0); 3]);
    r.clean();
    round_trip(&r.p);
}

#[test]
fn limits_of_users_and_groups_are_where_the_root_is() {
    let mut r = Rig::new();
    r.raise();
    let step =
        |owner, bytes: Option<u64>| QuotaStep::Owner { owner, limit: bytes.map(|bytes| Amount { bytes, inodes: 0 }) };
    for root in [FileOwner::User(0), FileOwner::Group(0)] {
        assert_eq!(err(r.quota(step(root, Some(5)))), FsError::Invalid);
    }
    r.file(ROOT, "f");
    for (owner, bytes) in [(GROUP, 7), (USER, 5), (USER, 6)] {
        r.quota(step(owner, Some(bytes))).unwrap();
    }
    let about = |owner, bytes| {
        let (limit, used) = (Some(Amount { bytes, inodes: 0 }), Amount { bytes: 0, inodes: 1 });
        OwnerQuota { owner, limit, used, counting: false }
    };
    assert_eq!(r.owners(&[]), [about(USER, 6), about(GROUP, 7)]);
    r.quota(step(USER, None)).unwrap();
    r.p = round_trip(&r.p);
    assert_eq!(r.owners(&[]), [about(GROUP, 7)]);
    assert_eq!(r.owners(&[USER])[0].limit, None);
    r.clean();
}

/// The volume is older than the level. Its inodes change while they are counted.
/// Checks: SEMANTICS quotas.
#[test]
fn inodes_that_were_there_before_are_counted_a_batch_at_a_time() {
    let mut r = Rig::new();
    r.p.inject(slow());
    let old: Vec<Ino> = (0..30).map(|i| r.file(ROOT, &format!("old{i}"))).collect();
    r.raise();
    assert!(r.owners(&[USER])[0].counting);
    let mut batches = 0;
    while r.sort() {
        // One that is counted, one that is not, and a new one.
        for ino in [old[batches], old[29 - batches]] {
            r.commit(ino, 0, vec![piece(0, 10, 1 + ino.0, 0)]).unwrap();
            r.setattr(chown(ino, 11, 20)).unwrap();
        }
        r.file(ROOT, &format!("new{batches}"));
        r.clean();
        r.p = round_trip(&r.p);
        r.p.inject(slow());
        batches += 1;
    }
    assert!((8..15).contains(&batches), "{batches} batches");
    let new = batches as u64;
    let (moved, all) = (2 * new, 30 + new);
    assert_eq!([USER, FileOwner::User(11)].map(|owner| r.owned(owner)), [(0, all - moved), (10 * moved, moved)]);
    assert!(!r.owners(&[USER])[0].counting);
    r.clean();
}

/// A delegation has the level that the group had when it began.
/// Checks: SEMANTICS quotas.
#[test]
fn what_a_client_has_acknowledged_at_an_earlier_level_counts_too() {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: Behaviour::OwnerQuotas.level() - 1 }).unwrap();
    let dir = r.mkdir(ROOT, "d");
    let Ok(WriteReply::Delegated(given)) = r.write(Write::Delegate(Delegate { dir, known: 0 })) else {
        panic!("no delegation")
    };
    r.raise();
    let f = Ino(given.numbers[0].0);
    let (uid, gid, node) = (11, 20, NewNode::File);
    let make = Create { parent: dir, name: name("f"), node, mode: 0o644, masked: 0, uid, gid, exclusive: true };
    let write_behind = [(f, Write::Create(make)), (Ino(0), Write::SetAttr(chown(f, 12, 20)))];
    let op = |(makes, write)| WriteBehindOp {
        told: r.stamp(),
        makes,
        print: 0,
        found: Vec::new(),
        body: WriteBehindBody::Write(write),
    };
    let (delegation, ops) = (given.delegation, Vec::from(write_behind.map(op)));
    let batch = WriteBehindBatch { session: SESSION, token: token(), delegation, first: 1, ops, ends: false };
    let CommandOutcome::WriteBehind(Ok(reply)) = r.apply(Body::WriteBehind(batch)) else { panic!("refused") };
    assert_eq!(reply.watermark, 2);
    let all = [USER, FileOwner::User(11), FileOwner::User(12), GROUP];
    assert_eq!(all.map(|owner| r.owned(owner)), [(0, 1), (0, 0), (0, 1), (0, 2)]);
    r.clean();
}

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const IDS: u32 = 3;

/// A partition, and all inodes that were ever made in it.
struct Run {
    r: Rig,
    all: Vec<Ino>,
}

impl Run {
    fn new() -> Run {
        let mut r = Rig::new();
        r.p.inject(slow());
        Run { r, all: vec![ROOT] }
    }
    fn attr(&self, ino: Ino) -> Option<Attr> {
        match self.r.read(Read::GetAttr { ino }) {
            Ok(ReadReply::Attr(attr)) => Some(attr),
            _ => None,
        }
    }
    fn removed(&self) -> Vec<RemovedId> {
        match self.r.read(Read::ListTrash { ino: Ino(0), removed: Hlc(0), uid: 0, limit: 128 }) {
            Ok(ReadReply::Trash { names, next: None }) => names.iter().map(|name| name.id).collect(),
            other => panic!("{other:?}"),
        }
    }
    /// By looking at each inode: what only the trash keeps counts for no owner.
    fn recount(&self) -> BTreeMap<FileOwner, Amount> {
        let kept: BTreeSet<Ino> = self.removed().iter().map(|id| id.ino).collect();
        let mut sums: BTreeMap<FileOwner, Amount> = BTreeMap::new();
        let living = self.all.iter().filter_map(|ino| self.attr(*ino));
        for attr in living.filter(|attr| attr.nlink > 0 || !kept.contains(&attr.ino)) {
            for owner in [FileOwner::User(attr.uid), FileOwner::Group(attr.gid)] {
                let sum = sums.entry(owner).or_default();
                *sum = Amount { bytes: sum.bytes + attr.allocated, inodes: sum.inodes + 1 };
            }
        }
        sums
    }
    fn compare(&self) {
        let ids = 0..IDS;
        let owners: Vec<FileOwner> = ids.flat_map(|id| [FileOwner::User(id), FileOwner::Group(id)]).collect();
        let known = self.r.owners(&owners);
        if self.r.p.has(Behaviour::OwnerQuotas) && !known[0].counting {
            let known: BTreeMap<FileOwner, Amount> = known.iter().map(|quota| (quota.owner, quota.used)).collect();
            let mut found = self.recount();
            owners.iter().for_each(|owner| _ = found.entry(*owner).or_default());
            assert_eq!(known, found);
        }
        assert_eq!(self.r.p.fsck_alone(), [""; 0]);
    }
    /// What one cannot do is refused, and changes nothing.
    fn step(&mut self, (op, [a, b, c, d]): (u8, [u8; 4])) {
        let (dir, ino) = (self.all[a as usize % self.all.len()], self.all[b as usize % self.all.len()]);
        let (old, new) = (NAMES[c as usize % 6], NAMES[d as usize % 6]);
        let (uid, gid) = (u32::from(c) % IDS, u32::from(d) % IDS);
        match op {
            0..=34 => {
                let node = if b % 3 == 0 { NewNode::Directory } else { NewNode::File };
                let make =
                    Create { parent: dir, name: name(new), node, mode: 0o755, masked: 0, uid, gid, exclusive: true };
                if let Ok(WriteReply::Created { attr, .. }) = self.r.write(Write::Create(make)) {
                    self.all.push(attr.ino);
                }
            }
            35..=54 => {
                let trunc_seq = self.attr(ino).map_or(0, |attr| attr.trunc_seq);
                let counter = 1 + self.r.number;
                _ = self.r.commit(ino, trunc_seq, vec![piece(100 * u64::from(c), 1 + u64::from(d), counter, 0)]);
            }
            55..=62 => _ = self.r.truncate(ino, 100 * u64::from(c)),
            63..=74 => _ = self.r.setattr(chown(ino, uid, gid)),
            75..=80 => _ = self.r.unlink(dir, old),
            81..=83 => _ = self.r.rmdir(dir, old),
            84..=87 => _ = self.r.rename((dir, old), (ino, new), RenameMode::Replace),
            88..=89 => _ = self.r.link(ino, dir, new),
            90..=92 => _ = self.r.internal(Internal::FreeUnheld { inos: self.all.clone(), term: 1 }),
            93 => self.r.raise(),
            94 => {
                self.r.p = round_trip(&self.r.p);
                self.r.p.inject(slow());
            }
            95 => _ = self.r.internal(Internal::SetTrash { keep_ms: 86_400_000, generation: 1 }),
            96 => {
                if let Some(id) = self.removed().first() {
                    _ = self.r.write(Write::Untrash(Untrash { id: *id, uid: 0, to: Some((dir, name(new))) }));
                }
            }
            97 => _ = self.r.clear_covers(),
            _ => _ = self.r.sort(),
        }
        // So that what is removed is not temporary.
        self.r.clock += 11_000_000_000;
    }
}

proptest! {
    // A failing case prints its steps, shrunk.
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
    /// Checks: SEMANTICS quotas.
    #[test]
    fn users_and_groups_have_what_a_recount_finds(
        steps in prop::collection::vec((0u8..100, any::<[u8; 4]>()), 1..100),
    ) {
        let mut run = Run::new();
        for step in steps {
            run.step(step);
            run.compare();
        }
        run.r.raise();
        while run.r.sort() {}
        run.compare();
        prop_assert!(!run.r.owners(&[FileOwner::User(0)])[0].counting);
    }
}
