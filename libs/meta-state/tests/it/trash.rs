//! The trash: random histories against a list of removed names, and what a transaction gives back.

use crate::{snapshot::round_trip, util::*};
use fusefs_meta_state::{CommandOutcome, Faults, InternalReply, LogPos, Partition, Work, WritePlan};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, KeyRange, PartitionId, RangeKey,
    attr::inode_flags::{IMMUTABLE, change},
    command::{Body, Command},
    ids::{MountId, OpId, Origin},
    ops::*,
    quota::{Amount, QuotaStep},
    trash::{RemovedId, RemovedName},
    txn::{Internal, TxnStep},
};
use proptest::{collection::vec, prelude::*};
use std::collections::{BTreeMap, BTreeSet};

const KEEP_MS: u64 = 60_000;
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

fn listed(p: &Partition, uid: u32) -> Vec<RemovedName> {
    let all = Read::ListTrash { ino: Ino(0), removed: Hlc(0), uid, limit: 128 };
    match p.read(SESSION, &all) {
        Ok(ReadReply::Trash { names, next: None }) => names,
        other => panic!("{other:?}"),
    }
}

fn untrash(id: RemovedId, uid: u32, to: Option<(Ino, &str)>) -> Write {
    Write::Untrash(Untrash { id, uid, to: to.map(|(dir, s)| (dir, name(s))) })
}

/// An inode as it must be.
struct Node {
    dir: bool,
    /// Something was in the directory.
    used: bool,
    born: Hlc,
    bytes: Vec<u8>,
    names: BTreeSet<(Ino, String)>,
    /// It was in the trash when it lost its last name, and may be in it no more.
    trashed: bool,
}

/// A partition, and what is known of it from outside.
struct History {
    rig: Rig,
    nodes: BTreeMap<Ino, Node>,
    /// Removed names, when that was (true time), and how often the leader had told the time.
    kept: BTreeMap<RemovedId, (Ino, String, u64, u32)>,
    /// True time in ms, and up to when the leader has told it.
    now: u64,
    told: u64,
    ticks: u32,
    /// Stamp of the command that told it.
    ticked: Hlc,
}

impl History {
    fn new() -> History {
        let mut rig = Rig::new();
        rig.internal(Internal::SetTrash { keep_ms: KEEP_MS, generation: 1 }).unwrap();
        let root = Node {
            dir: true,
            used: true,
            born: Hlc(0),
            bytes: vec![],
            names: BTreeSet::from([(ROOT, String::new())]),
            trashed: false,
        };
        let (nodes, ticked) = (BTreeMap::from([(ROOT, root)]), rig.stamp());
        History { rig, nodes, kept: BTreeMap::new(), now: 0, told: 0, ticks: 0, ticked }
    }
    fn at(&self, dir: Ino, s: &str) -> Option<Ino> {
        let key = (dir, s.to_owned());
        self.nodes.iter().find(|(_, n)| n.names.contains(&key)).map(|(ino, _)| *ino)
    }
    fn lives(&self, dir: Ino) -> bool {
        !self.nodes[&dir].names.is_empty()
    }
    fn is_empty(&self, dir: Ino) -> bool {
        !self.nodes.iter().any(|(ino, n)| *ino != ROOT && n.names.iter().any(|(at, _)| *at == dir))
    }
    /// A name went with the last command.
    fn removed(&mut self, ino: Ino, dir: Ino, s: &str) {
        let (stamp, ticked) = (self.rig.stamp(), self.ticked);
        let Some(node) = self.nodes.get_mut(&ino) else { panic!("{ino} is not known") };
        node.names.remove(&(dir, s.to_owned()));
        let temporary = !node.used && node.born > ticked && stamp.0 - node.born.0 < 10_000_000_000;
        if !temporary {
            let id = RemovedId { ino, removed: stamp };
            self.kept.insert(id, (dir, s.to_owned(), self.now, self.ticks));
        }
        node.trashed |= !temporary;
    }
    fn named(&mut self, ino: Ino, dir: Ino, s: &str) {
        self.nodes.get_mut(&ino).unwrap().names.insert((dir, s.to_owned()));
        self.nodes.get_mut(&dir).unwrap().used = true;
    }
    fn make(&mut self, dir: Ino, s: &str, directory: bool) {
        let free = self.lives(dir) && self.at(dir, s).is_none();
        let node = if directory { NewNode::Directory } else { NewNode::File };
        let made = self.rig.create(dir, s, node);
        assert_eq!(made.is_ok(), free, "{made:?}");
        let Ok(attr) = made else { return };
        let (born, mut bytes) = (self.rig.stamp(), vec![]);
        if !directory {
            bytes = vec![attr.ino.0 as u8; 1 + attr.ino.0 as usize % 50];
            self.rig.commit(attr.ino, 0, vec![inline(0, &bytes)]).unwrap();
        }
        let node = Node { dir: directory, used: false, born, bytes, names: BTreeSet::new(), trashed: false };
        self.nodes.insert(attr.ino, node);
        self.named(attr.ino, dir, s);
    }
    fn remove(&mut self, dir: Ino, s: &str) {
        let found = self.at(dir, s);
        let directory = found.is_some_and(|ino| self.nodes[&ino].dir);
        let possible = found.is_some_and(|ino| !directory || self.is_empty(ino));
        let done = if directory { self.rig.rmdir(dir, s) } else { self.rig.unlink(dir, s) };
        assert_eq!(done.is_ok(), possible, "{done:?}");
        if let (Some(ino), Ok(_)) = (found, done) {
            self.removed(ino, dir, s);
        }
    }
    /// Renames a file over whatever has the other name.
    fn replace(&mut self, from: (Ino, &str), to: (Ino, &str)) {
        let Some(ino) = self.at(from.0, from.1).filter(|ino| !self.nodes[ino].dir) else { return };
        let old = self.at(to.0, to.1);
        let possible = self.lives(to.0) && old.is_none_or(|old| !self.nodes[&old].dir);
        let done = self.rig.rename(from, to, RenameMode::Replace);
        assert_eq!(done.is_ok(), possible, "{done:?}");
        if done.is_err() || old == Some(ino) {
            return;
        }
        if let Some(old) = old {
            self.removed(old, to.0, to.1);
        }
        let Some(node) = self.nodes.get_mut(&ino) else { panic!("{ino} is not known") };
        node.names.remove(&(from.0, from.1.to_owned()));
        self.named(ino, to.0, to.1);
    }
    fn link(&mut self, n: usize, dir: Ino, s: &str) {
        let files: Vec<Ino> = self.nodes.iter().filter(|(_, node)| !node.dir).map(|(ino, _)| *ino).collect();
        let Some(ino) = files.get(n % files.len().max(1)) else { return };
        let (ino, free) = (*ino, self.lives(dir) && self.at(dir, s).is_none());
        let possible = free && self.lives(ino);
        let done = self.rig.link(ino, dir, s);
        assert_eq!(done.is_ok(), possible, "a removed file gets no name by link: {done:?}");
        if possible {
            self.named(ino, dir, s);
        }
    }
    /// Gives a removed name back, also one that was given up before.
    fn restore(&mut self, id: RemovedId, dir: Ino, s: &str) {
        let possible = self.kept.contains_key(&id) && self.lives(dir) && self.at(dir, s).is_none();
        assert!(self.rig.write(untrash(id, 11, Some((dir, s)))).is_err(), "another user's");
        let done = self.rig.write(untrash(id, 10, Some((dir, s))));
        assert_eq!(done.is_ok(), possible, "{done:?}");
        if possible {
            self.named(id.ino, dir, s);
            self.kept.remove(&id);
        }
    }
    /// The leader tells the time, or has the trash make room. Names that go are the oldest, and old enough.
    fn shrinks(&mut self, command: Internal) {
        let expires = matches!(command, Internal::AgeTrash { .. });
        if expires {
            self.ticks += u32::from(self.now > self.told);
            self.told = self.now;
        }
        self.rig.internal(command).unwrap();
        self.ticked = if expires { self.rig.stamp() } else { self.ticked };
        let left: BTreeSet<RemovedId> = listed(&self.rig.p, 0).iter().map(|n| n.id).collect();
        let gone: Vec<RemovedId> = self.kept.keys().filter(|id| !left.contains(id)).copied().collect();
        let youngest = gone.iter().map(|id| self.kept[id].3).max().unwrap_or(0);
        assert!(left.iter().all(|id| self.kept[id].3 >= youngest), "the oldest go first");
        for id in gone {
            let (_, _, since, _) = self.kept.remove(&id).unwrap();
            assert!(!expires || self.now - since >= KEEP_MS, "{id} was kept for {} ms", self.now - since);
        }
    }
    /// A leader that is wrong about everything frees what no session holds.
    fn free(&mut self) {
        let inos: Vec<Ino> = self.nodes.keys().copied().collect();
        self.rig.internal(Internal::FreeUnheld { inos, term: 1 }).unwrap();
        let kept: BTreeSet<Ino> = self.kept.keys().map(|id| id.ino).collect();
        self.nodes.retain(|ino, node| !node.names.is_empty() || kept.contains(ino));
    }
    fn step(&mut self, (op, x): (u8, [u8; 5])) {
        let dirs: Vec<Ino> = self.nodes.iter().filter(|(_, n)| n.dir).map(|(ino, _)| *ino).collect();
        let dir = |n: u8| dirs[n as usize % dirs.len()];
        let (from, to) = ((dir(x[0]), NAMES[x[1] as usize % 4]), (dir(x[2]), NAMES[x[3] as usize % 4]));
        match op % 14 {
            0..=2 => self.make(to.0, to.1, op % 14 == 0),
            3 | 4 => self.remove(from.0, from.1),
            5 => self.replace(from, to),
            6 => self.link(x[4] as usize, to.0, to.1),
            7 | 8 => {
                let id = self.kept.keys().nth(x[4] as usize % self.kept.len().max(1)).copied();
                let other = RemovedId { ino: dir(x[0]), removed: Hlc(u64::from(x[4])) };
                self.restore(id.unwrap_or(other), to.0, to.1);
            }
            9 => {
                let Some(id) = self.kept.keys().nth(x[4] as usize).copied() else { return };
                self.rig.write(untrash(id, 0, None)).unwrap();
                self.kept.remove(&id);
            }
            10 => self.now += [100, 1_000, 30_000, 100_000][x[4] as usize % 4],
            11 => self.shrinks(Internal::AgeTrash { term: 1, ms: self.now - self.told }),
            12 => match x[4] % 4 {
                0 => self.shrinks(Internal::ShrinkTrash { names: 2, bytes: u64::MAX }),
                1 => self.shrinks(Internal::ShrinkTrash { names: u64::MAX, bytes: 60 }),
                // A wall clock that jumps by a year.
                2 => self.rig.clock += 31_536_000_000_000_000,
                _ => self.rig.p = round_trip(&self.rig.p),
            },
            _ => self.free(),
        }
        self.check();
    }
    fn check(&self) {
        let mut trash = (0, 0);
        for (ino, node) in &self.nodes {
            if !node.dir {
                assert_eq!(self.rig.content(*ino), node.bytes, "{ino}");
            }
            if node.names.is_empty() && node.trashed {
                trash = (trash.0 + 1, trash.1 + node.bytes.len() as u64);
            }
        }
        let usage = self.rig.p.usage();
        assert_eq!((usage.trash_inodes, usage.trash_bytes), trash);
        assert_eq!(usage.live_inodes(), usage.inodes - trash.0);
        let all = listed(&self.rig.p, 0);
        let places: Vec<_> = all.iter().map(|n| (n.id, n.parent, n.name.to_string())).collect();
        let known: Vec<_> = self.kept.iter().map(|(id, (dir, s, ..))| (*id, *dir, s.clone())).collect();
        assert_eq!(places, known);
        assert_eq!((listed(&self.rig.p, 10), listed(&self.rig.p, 11)), (all, vec![]), "each user sees the own ones");
    }
    /// When the time of all removed names is over, nothing is left of them.
    fn end(mut self) {
        let mut steps = 0;
        while let Some(tick) = self.rig.p.trash_tick_ms() {
            self.now += tick;
            self.shrinks(Internal::AgeTrash { term: 1, ms: self.now - self.told });
            steps += 1;
            assert!(steps < 1_000, "it never comes to rest");
        }
        assert_eq!(listed(&self.rig.p, 0), []);
        self.free();
        let usage = self.rig.p.usage();
        assert_eq!((usage.inodes, usage.trash_inodes, usage.trash_bytes), (self.nodes.len() as u64, 0, 0));
        self.check();
        self.rig.clean();
        round_trip(&self.rig.p);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Checks: PROTOCOL 86; SEMANTICS trash.
    #[test]
    fn what_lives_or_is_kept_is_never_freed_and_all_the_rest_is(steps in vec(any::<(u8, [u8; 5])>(), 0..80)) {
        let mut history = History::new();
        steps.into_iter().for_each(|step| history.step(step));
        history.end();
    }
}

/// The histories above would notice it.
#[test]
fn a_kept_file_that_is_freed_nevertheless_is_missed() {
    let is_well = |faults| {
        let mut history = History::new();
        history.rig.p.inject(faults);
        history.make(ROOT, "a", false);
        history.rig.clock += 11_000_000_000;
        history.remove(ROOT, "a");
        history.free();
        std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| history.check())).is_ok()
    };
    assert!(is_well(Faults::default()));
    assert!(!is_well(Faults { free_kept: true, ..Faults::default() }));
}

#[test]
fn without_a_trash_removed_files_are_orphans_at_once() {
    let mut r = Rig::new();
    r.internal(Internal::SetTrash { keep_ms: 0, generation: 1 }).unwrap();
    r.file(ROOT, "f");
    r.clock += 11_000_000_000;
    r.unlink(ROOT, "f").unwrap();
    assert_eq!((r.p.usage().orphans, r.p.usage().trash_inodes, r.p.trash_tick_ms()), (1, 0, None));
    assert_eq!(listed(&r.p, 0), []);

    // Switched off, it gives up what it has.
    r.internal(Internal::SetTrash { keep_ms: KEEP_MS, generation: 1 }).unwrap();
    r.file(ROOT, "f");
    r.clock += 11_000_000_000;
    r.unlink(ROOT, "f").unwrap();
    assert_eq!((r.p.usage().orphans, r.p.usage().trash_inodes), (1, 1));
    r.internal(Internal::SetTrash { keep_ms: 0, generation: 1 }).unwrap();
    assert_eq!(r.p.trash_tick_ms(), Some(0));
    r.internal(Internal::AgeTrash { term: 9, ms: 0 }).unwrap();
    assert_eq!(r.p.usage().orphans, 1, "a leader of another term has said so");
    r.internal(Internal::AgeTrash { term: 1, ms: 0 }).unwrap();
    assert_eq!((r.p.usage().orphans, r.p.names_in_trash()), (2, 0));
}

/// Checks: PROTOCOL 86.
#[test]
fn an_order_that_comes_late_does_not_empty_the_trash() {
    let mut r = Rig::new();
    r.internal(Internal::SetTrash { keep_ms: KEEP_MS, generation: 7 }).unwrap();
    assert_eq!(r.internal(Internal::SetTrash { keep_ms: 0, generation: 6 }).unwrap_err(), FsError::TooOld);
    r.file(ROOT, "f");
    r.clock += 11_000_000_000;
    r.unlink(ROOT, "f").unwrap();
    r.internal(Internal::AgeTrash { term: 1, ms: 1 }).unwrap();
    assert_eq!((r.p.usage().orphans, r.p.names_in_trash()), (0, 1));
    r.internal(Internal::SetTrash { keep_ms: 0, generation: 8 }).unwrap();
    assert_eq!(r.p.trash_tick_ms(), Some(0));
}

/// A large file is freed in many commands, and cannot come back after the first one.
/// Checks: PROTOCOL 86; SEMANTICS trash.
#[test]
fn a_marked_name_never_comes_back() {
    let mut r = Rig::new();
    r.internal(Internal::SetTrash { keep_ms: KEEP_MS, generation: 1 }).unwrap();
    let f = r.file(ROOT, "f");
    for n in 0..30 {
        r.commit(f, 0, (n * 100..n * 100 + 100).map(|i| piece(i * 200, 100, i + 1, 0)).collect()).unwrap();
    }
    r.clock += 11_000_000_000;
    r.unlink(ROOT, "f").unwrap();
    let id = listed(&r.p, 0)[0].id;
    r.write(untrash(id, 10, None)).unwrap();
    let mut commands = 0;
    while r.p.inode(f).is_ok() {
        commands += 1;
        assert_eq!(err(r.write(untrash(id, 0, Some((ROOT, "f"))))), FsError::NotFound);
        assert_eq!((r.p.usage().trash_inodes, listed(&r.p, 0)), (1, vec![]), "it counts until it is gone");
        r.internal(Internal::FreeUnheld { inos: vec![f], term: 1 }).unwrap();
    }
    assert!(commands > 1, "{commands}");
    assert_eq!((r.p.usage().trash_inodes, r.p.usage().trash_bytes, r.p.usage().bytes), (0, 0, 0));
    r.clean();
}

/// As link(2) and unlink(2) have it. But what has no other name comes back, since no chattr could take its flag away.
#[test]
fn an_immutable_file_with_other_names_gets_none_back() {
    let mut r = Rig::new();
    r.internal(Internal::SetTrash { keep_ms: KEEP_MS, generation: 1 }).unwrap();
    let f = r.file(ROOT, "f");
    r.link(f, ROOT, "g").unwrap();
    r.clock += 11_000_000_000;
    r.unlink(ROOT, "f").unwrap();
    let flag = |r: &mut Rig, flags| r.setattr(SetAttr { ino: f, flags: Some(flags), ..SetAttr::default() }).unwrap();
    flag(&mut r, change(0, IMMUTABLE));
    let id = listed(&r.p, 0)[0].id;
    for to in [Some((ROOT, "f")), None] {
        assert_eq!(err(r.write(untrash(id, 0, to))), FsError::NotPermitted);
    }
    flag(&mut r, change(IMMUTABLE, 0));
    r.unlink(ROOT, "g").unwrap();
    flag(&mut r, change(0, IMMUTABLE)); // by a process that has it open
    r.write(untrash(id, 10, Some((ROOT, "f")))).unwrap();
    assert_eq!((r.attr(f).nlink, r.attr(f).flags, err(r.unlink(ROOT, "f"))), (1, IMMUTABLE, FsError::NotPermitted));
    r.clean();
}

/// Two partitions, and leaders that pass their messages on at once.
struct Pair {
    p: [Partition; 2],
    index: u64,
}

impl Pair {
    fn new() -> Pair {
        let part = |n: u64| {
            let ranges = vec![KeyRange::inos((n * 1000).max(1), (n + 1) * 1000)];
            let config = fusefs_meta_state::PartitionConfig { partition: PartitionId(n + 1), ranges, ..config() };
            Partition::new(config).unwrap()
        };
        let mut pair = Pair { p: [part(0), part(1)], index: 0 };
        for i in 0..2 {
            pair.internal(i, Internal::Attach { session: SESSION, token: token() }).unwrap();
            pair.internal(i, Internal::SetTrash { keep_ms: KEEP_MS, generation: 1 }).unwrap();
        }
        pair
    }
    fn owner(&self, key: RangeKey) -> usize {
        usize::from(self.p[1].owns(key))
    }
    /// Each command takes 11 s, so that no file is a temporary one.
    fn apply(&mut self, i: usize, body: Body) -> CommandOutcome {
        self.index += 1;
        let command = Command { stamp: Hlc(self.index * 11_000_000_000), level: 1, body };
        self.p[i].apply(LogPos { term: 1, index: self.index, n: 0 }, &command).outcome
    }
    fn internal(&mut self, i: usize, internal: Internal) -> FsResult<InternalReply> {
        match self.apply(i, Body::Internal(internal)) {
            CommandOutcome::Internal(reply) => reply,
            other => panic!("{other:?}"),
        }
    }
    fn write(&mut self, write: Write, spill_to: Option<RangeKey>) -> FsResult<WriteReply> {
        let at = self.owner(write.route());
        let op = OpId { mount: MountId(1), origin: Origin::Fuse, number: self.index, step: 0 };
        let caller = Caller { session: SESSION, token: token(), op, acks: vec![] };
        if spill_to.is_none() && self.p[at].plan(&write) == WritePlan::Local {
            return match self.apply(at, Body::Client(caller, write)) {
                CommandOutcome::Client(reply) => reply,
                other => panic!("{other:?}"),
            };
        }
        let mut response = self.internal(at, Internal::TxnBegin { caller, write, spill_to })?;
        loop {
            if let InternalReply::Reply { result, .. } = response {
                return result;
            }
            let Some(Work::SendTxn(msg)) = self.p[at].txn_work().into_iter().next() else { panic!("nothing to do") };
            let (to, txn, part) = (self.owner(msg.route()), msg.txn, msg.part);
            let asks = matches!(msg.step, TxnStep::Prepare(_) | TxnStep::Execute(_));
            let result = self.internal(to, Internal::Txn(msg)).map(|reply| match reply {
                InternalReply::Part(reply) => reply,
                other => panic!("{other:?}"),
            });
            let next = match result {
                Ok(reply) if !asks => Internal::TxnFinished { txn, part, reply },
                result => Internal::TxnPrepared { txn, part, result },
            };
            response = self.internal(at, next).unwrap();
        }
    }
    fn unlink(&mut self, s: &str, directory: bool) -> RemovedId {
        self.write(Write::Unlink(Unlink { parent: ROOT, name: name(s), directory }), None).unwrap();
        let all = listed(&self.p[1], 0);
        let found = all.iter().find(|n| n.name == name(s) && n.parent == ROOT);
        found.unwrap_or_else(|| panic!("{s} is not in {all:?}")).id
    }
    fn links(&self, ino: Ino) -> u32 {
        self.p[self.owner(ino.into())].inode(ino).unwrap().nlink
    }
}

/// Checks: PROTOCOL 86.
#[test]
fn names_come_back_over_partitions() {
    let mut pair = Pair::new();
    let create = |parent, s: &str, node| {
        Write::Create(Create { parent, name: name(s), node, mode: 0o755, masked: 0, uid: 10, gid: 10, exclusive: true })
    };
    let made = pair.write(create(ROOT, "d", NewNode::Directory), Some(RangeKey::from(Ino(1000))));
    let Ok(WriteReply::Created { attr: dir, .. }) = made else { panic!("{made:?}") };
    let made = pair.write(create(dir.ino, "f", NewNode::File), None);
    let Ok(WriteReply::Created { attr: file, .. }) = made else { panic!("{made:?}") };
    assert!(dir.ino.0 >= 1000 && file.ino.0 >= 1000, "both are in the second partition");
    let rename =
        Rename { parent: dir.ino, name: name("f"), new_parent: ROOT, new_name: name("f"), mode: RenameMode::Replace };
    pair.write(Write::Rename(rename), None).unwrap();

    let [f, d] = [("f", false), ("d", true)].map(|(s, directory)| pair.unlink(s, directory));
    assert_eq!((pair.links(file.ino), pair.links(dir.ino), pair.links(ROOT)), (0, 0, 2));
    let back = |pair: &mut Pair, id, uid, s: &str| pair.write(untrash(id, uid, Some((ROOT, s))), None);
    assert_eq!(back(&mut pair, f, 11, "f"), Err(FsError::NotPermitted));
    for (id, s, links) in [(f, "f", 1), (d, "d", 2)] {
        let Ok(WriteReply::Linked { attr, parent }) = back(&mut pair, id, 10, s) else { panic!("{s}") };
        assert_eq!((attr.ino, attr.nlink, parent.ino), (id.ino, links, ROOT));
        assert_eq!(back(&mut pair, id, 10, "again"), Err(FsError::NotFound), "once");
    }
    assert_eq!((pair.links(file.ino), pair.links(dir.ino), pair.links(ROOT)), (1, 2, 3));
    let reports = pair.p.each_ref().map(Partition::fsck);
    assert_eq!(fusefs_meta_state::fsck_volume(&reports), Vec::<String>::new());
    assert_eq!(pair.p.each_ref().map(|p| p.txn_counts()), [(0, 0); 2]);

    // What a rename replaces is kept, too.
    pair.write(create(dir.ino, "g", NewNode::File), None).unwrap();
    let over =
        Rename { parent: dir.ino, name: name("g"), new_parent: ROOT, new_name: name("f"), mode: RenameMode::Replace };
    pair.write(Write::Rename(over), None).unwrap();
    let kept: Vec<_> = listed(&pair.p[1], 0).iter().map(|n| (n.id.ino, n.parent, n.name.clone())).collect();
    assert_eq!(kept, [(file.ino, ROOT, name("f"))]);
}

/// What only the trash has counts for no quota. It comes into the tree of the directory in which it gets a name.
#[test]
fn names_come_back_into_another_tree_over_partitions() {
    let mut pair = Pair::new();
    let create = |parent, s: &str, node| {
        Write::Create(Create { parent, name: name(s), node, mode: 0o755, masked: 0, uid: 10, gid: 10, exclusive: true })
    };
    let made = |reply: FsResult<WriteReply>| match reply {
        Ok(WriteReply::Created { attr, .. }) => attr.ino,
        other => panic!("{other:?}"),
    };
    let root_dir = made(pair.write(create(ROOT, "q", NewNode::Directory), Some(RangeKey::from(ROOT))));
    let dir = made(pair.write(create(ROOT, "d", NewNode::Directory), Some(RangeKey::from(Ino(1000)))));
    let file = made(pair.write(create(dir, "f", NewNode::File), None));
    let limit = Some(Amount { bytes: 0, inodes: 9 });
    pair.internal(0, Internal::Quota(QuotaStep::Limit { root_dir, limit })).unwrap();
    pair.internal(0, Internal::Quota(QuotaStep::RootDir { root_dir, project: 1 })).unwrap();
    let used = |pair: &Pair| match pair.p[1].read(SESSION, &Read::Quotas { project: 1 }) {
        Ok(ReadReply::Quotas(trees)) => trees[0].used.inodes,
        other => panic!("{other:?}"),
    };
    let unlink = |pair: &mut Pair, parent, s: &str| {
        pair.write(Write::Unlink(Unlink { parent, name: name(s), directory: false }), None).unwrap();
        listed(&pair.p[1], 0).into_iter().find(|n| n.name == name(s)).unwrap().id
    };
    let back = |pair: &mut Pair, id, to| pair.write(untrash(id, 10, Some((to, "f"))), None).map(drop);

    let id = unlink(&mut pair, dir, "f");
    back(&mut pair, id, root_dir).unwrap();
    assert_eq!((pair.p[1].inode(file).unwrap().project, used(&pair)), (1, 1));
    let id = unlink(&mut pair, root_dir, "f");
    assert_eq!(used(&pair), 0);
    back(&mut pair, id, dir).unwrap();
    assert_eq!((pair.p[1].inode(file).unwrap().project, used(&pair)), (0, 0));

    // Its other name stays outside.
    pair.write(Write::Link(Link { ino: file, parent: dir, name: name("g") }), None).unwrap();
    let id = unlink(&mut pair, dir, "f");
    assert_eq!(back(&mut pair, id, root_dir), Err(FsError::CrossDevice));
    back(&mut pair, id, dir).unwrap();
    assert_eq!(pair.links(file), 2);
    let reports = pair.p.each_ref().map(Partition::fsck);
    assert_eq!(fusefs_meta_state::fsck_volume(&reports), Vec::<String>::new());
    assert_eq!(pair.p.each_ref().map(|p| p.txn_counts()), [(0, 0); 2]);
}

/// A rig whose trash has a directory, a subdirectory, and three files of 100 bytes that were in that.
fn removed_tree() -> Rig {
    let mut rig = Rig::new();
    rig.internal(Internal::SetLevel { level: FEATURE_LEVEL }).unwrap();
    let root_dir = rig.mkdir(ROOT, "top");
    let below = rig.mkdir(root_dir, "below");
    for file in &NAMES[..3] {
        let ino = rig.file(below, file);
        rig.commit(ino, 0, vec![inline(0, &[7; 100])]).unwrap();
    }
    rig.internal(Internal::SetTrash { keep_ms: KEEP_MS, generation: 1 }).unwrap();
    NAMES[..3].iter().for_each(|file| _ = rig.unlink(below, file).unwrap());
    rig.rmdir(root_dir, "below").unwrap();
    rig.rmdir(ROOT, "top").unwrap();
    rig
}

fn names_after(rig: &mut Rig, command: Internal) -> Vec<String> {
    rig.internal(command).unwrap();
    rig.clean();
    listed(&rig.p, 0).iter().map(|n| String::from_utf8_lossy(n.name.as_bytes()).into()).collect()
}

/// Checks: SEMANTICS trash.
#[test]
fn an_early_purge_keeps_the_directories_of_what_it_keeps() {
    let mut rig = removed_tree();
    let bytes = |bytes| Internal::ShrinkTrash { names: u64::MAX, bytes };
    let left = rig.p.usage().trash_bytes * 2 / 3;
    assert_eq!(names_after(&mut rig, bytes(left)), ["top", "below", "b", "c"]);
    assert_eq!(names_after(&mut rig, Internal::ShrinkTrash { names: 3, bytes: u64::MAX }), ["top", "below", "c"]);
    let kept = listed(&rig.p, 0);
    assert!(kept.iter().all(|n| n.left_ms == KEEP_MS), "{kept:?}");
    for n in kept {
        rig.write(Write::Untrash(Untrash { id: n.id, uid: 0, to: Some((n.parent, n.name)) })).unwrap();
    }
    let below = rig.lookup(rig.lookup(ROOT, "top").unwrap(), "below").unwrap();
    assert_eq!(rig.content(rig.lookup(below, "c").unwrap()), [7; 100]);
    rig.clean();
}

#[test]
fn spared_directories_expire_and_go_when_nothing_else_is_left() {
    let everything = || Internal::ShrinkTrash { names: 0, bytes: u64::MAX };
    let mut rig = removed_tree();
    assert_eq!(names_after(&mut rig, everything()), ["top", "below"]);
    assert_eq!(names_after(&mut rig, Internal::ShrinkTrash { names: u64::MAX, bytes: 0 }), ["top", "below"]);
    assert!(names_after(&mut rig, everything()).is_empty());

    let mut rig = removed_tree();
    assert_eq!(names_after(&mut rig, everything()), ["top", "below"]);
    let expired = (1..100).find(|_| names_after(&mut rig, Internal::AgeTrash { term: 1, ms: 1_000 }).is_empty());
    assert!(expired.is_some_and(|seconds| seconds >= KEEP_MS / 1_000), "{expired:?}");
}
