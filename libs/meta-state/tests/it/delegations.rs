//! Delegated directories: compares the client's local replies there with those of the partition.

use crate::{acl, tentative::try_and_take_back, util::*};
use bytes::Bytes;
use fusefs_meta_state::{CommandOutcome, LEVEL, LogPos, Partition, Shadow};
use fusefs_types::{
    FileKind, FsError, FsResult, Hlc, Ino, Time,
    acl::AclKind,
    attr::inode_flags,
    command::{Body, Command},
    ids::{MountId, OpId, Origin},
    name::{cookie, name_hash},
    ops::*,
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};
use proptest::prelude::*;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const XATTRS: [&str; 4] = ["user.a", "user.b", "security.capability", "system.posix_acl_access"];

fn delegate(r: &mut Rig, dir: Ino, known: u64) -> Delegated {
    match r.write(Write::Delegate(Delegate { dir, known })) {
        Ok(WriteReply::Delegated(given)) => given,
        other => panic!("{other:?}"),
    }
}

fn create(parent: Ino, s: &str, node: NewNode, exclusive: bool) -> Write {
    Write::Create(Create { parent, name: name(s), node, mode: 0o644, masked: 0, uid: 10, gid: 20, exclusive })
}

fn unlink(parent: Ino, s: &str, directory: bool) -> Write {
    Write::Unlink(Unlink { parent, name: name(s), directory })
}

fn rename(from: (Ino, &str), to: (Ino, &str), mode: RenameMode) -> Write {
    Write::Rename(Rename { parent: from.0, name: name(from.1), new_parent: to.0, new_name: name(to.1), mode })
}

fn write_at(ino: Ino, offset: u64, bytes: &[u8]) -> Write {
    let pieces = vec![inline(offset, bytes)];
    let file = CommitFile { ino, trunc_seq: 0, pieces, mtime: Some(Time(77)), grow_to: 0, kill_priv: false, set: None };
    Write::Commit(Commit { files: vec![file] })
}

/// The client reads all names in a directory that is now delegated to it, a few at a time.
fn read_names(r: &Rig, shadow: &mut Shadow, given: &Delegated) {
    let (ino, mut after, mut is_end) = (given.attr.ino, 0, false);
    while !is_end {
        let page = r.read(Read::ReadDir { ino, after, limit: 2, plus: true });
        let Ok(ReadReply::Entries { entries, end, dir }) = page else { panic!("{page:?}") };
        assert_eq!((dir.change, dir.entry_version()), (given.attr.change, given.attr.entry_version()));
        assert!(shadow.read(SESSION, &Read::GetAttr { ino }).is_none(), "not before all names are there");
        shadow.list(ino, &entries);
        (after, is_end) = (entries.last().map_or(after, |entry| entry.cookie), end);
    }
    let default = match r.read(Read::GetXattr { ino, name: AclKind::Default.name().into() }) {
        Ok(ReadReply::Xattr(list)) => list,
        _ => Bytes::new(),
    };
    shadow.numbers(&given.numbers);
    assert!(shadow.adopt(&given.attr, given.depth, &default));
}

/// user::rwx, user:5:rw-, group::r-x, mask::rwx, other::---
const DEFAULT: [(u16, u16, u32); 5] =
    [(0x01, 7, u32::MAX), (0x02, 6, 5), (0x04, 5, u32::MAX), (0x10, 7, u32::MAX), (0x20, 0, u32::MAX)];

fn set_default(r: &mut Rig, ino: Ino) {
    let value = acl::value(&DEFAULT);
    let (name, mode) = (AclKind::Default.name().into(), XattrMode::Any);
    let _ = r.write(Write::SetXattr(SetXattr { ino, name, value, mode, kill_set_gid: false })); // it may be immutable
}

/// A partition, and a client to which some of its directories are delegated.
struct Pair {
    r: Rig,
    shadow: Shadow,
    delegation: u64,
    /// Sequence number of the first operation that the partition has not received.
    first: u64,
    pending: Vec<WriteBehindOp>,
    /// All that were ever there. The first one is nobody's at first.
    dirs: Vec<Ino>,
    files: Vec<Ino>,
    objects: u64,
    /// The group's level has not risen since the delegation began.
    one_level: bool,
    /// Files that others have changed, with the last version that was seen.
    changed: BTreeMap<Ino, Hlc>,
    /// Some of them keep their names, and the client does not know.
    flagged: bool,
}

/// What happens, and numbers that choose among what exists.
type Raw = (u8, u8, [u8; 5]);

impl Pair {
    /// `levels`: those of the group when the delegation begins, and afterwards. `is_old`: the directory has names then.
    fn new(levels: (u32, u32), is_old: bool) -> Pair {
        let mut r = Rig::new();
        r.internal(Internal::SetLevel { level: levels.0 }).unwrap();
        let root_dir = r.mkdir(ROOT, "top");
        let above = r.mkdir(root_dir, "above");
        let dir = r.mkdir(above, "dir");
        let (mut dirs, mut files) = (vec![above, dir], Vec::new());
        if is_old {
            files.extend([r.file(dir, NAMES[0]), r.file(dir, NAMES[1])]);
            r.link(files[1], root_dir, "elsewhere").unwrap();
            dirs.push(r.mkdir(dir, NAMES[2]));
        }
        let given = delegate(&mut r, dir, 0);
        r.internal(Internal::SetLevel { level: levels.1 }).unwrap();
        let mut shadow = Shadow::new(config(), SESSION, &given);
        read_names(&r, &mut shadow, &given);
        let Delegated { delegation, watermark, .. } = given;
        let (pending, changed) = Default::default();
        let (first, objects, one_level, flagged) = (watermark + 1, 0, levels.0 == levels.1, false);
        Pair { r, shadow, delegation, first, pending, dirs, files, objects, one_level, changed, flagged }
    }
    /// The client gets a directory that is there.
    fn take(&mut self, dir: Ino) {
        self.flush(); // it may have removed the directory
        if self.r.p.any_dir(dir).is_err() {
            return;
        }
        let given = delegate(&mut self.r, dir, self.delegation);
        assert_eq!(given.delegation, self.delegation);
        read_names(&self.r, &mut self.shadow, &given);
    }
    /// Stamps are so far apart that each operation of a batch has its own place in between.
    fn now(&mut self) -> Hlc {
        self.r.clock += 1000;
        Hlc(self.r.clock)
    }
    fn batch(&self, ends: bool) -> WriteBehindBatch {
        let (delegation, first, ops) = (self.delegation, self.first, self.pending.clone());
        WriteBehindBatch { session: SESSION, token: token(), delegation, first, ops, ends }
    }
    /// The partition receives everything that is pending.
    fn flush(&mut self) {
        let batch = self.batch(false);
        let CommandOutcome::WriteBehind(Ok(reply)) = self.r.apply(Body::WriteBehind(batch)) else { panic!("refused") };
        self.first += self.pending.len() as u64;
        let seen = (reply.watermark + 1, reply.over, reply.refused, reply.waits, reply.differs);
        assert_eq!(seen, (self.first, None, None, false, 0), "{:?}", self.pending);
        self.pending.clear();
        self.shadow.numbers(&reply.numbers);
        for (ino, version) in &mut self.changed {
            if let Ok(inode) = self.r.p.inode(*ino) {
                assert!(inode.change >= *version, "the versions of {ino} go back");
                *version = inode.change;
            }
        }
    }
    /// The partition as it would be then, and without the delegation.
    fn later(&self) -> Partition {
        let mut p = self.r.p.clone();
        let stamp = self.pending.last().map_or(p.last(), |op| op.told);
        let command = Command { stamp, level: 1, body: Body::WriteBehind(self.batch(true)) };
        let outcome = p.apply(LogPos { term: 1, index: self.r.index + 1, n: 3 }, &command).outcome;
        let CommandOutcome::WriteBehind(Ok(reply)) = outcome else { panic!("{outcome:?}") };
        let heard = (reply.watermark + 1, reply.refused, reply.differs);
        assert_eq!(heard, (self.first + self.pending.len() as u64, None, 0), "{:?}", self.pending);
        p
    }
    /// What the partition would reply if the directories were not delegated.
    fn ordinary(&self, stamp: Hlc, write: &Write) -> FsResult<WriteReply> {
        let op = OpId { mount: MountId(2), origin: Origin::Fuse, number: 1, step: 0 };
        let caller = Caller { session: SESSION, token: token(), op, acks: vec![] };
        let command = Command { stamp, level: 1, body: Body::Client(caller, write.clone()) };
        match self.later().apply(LogPos { term: 1, index: self.r.index + 2, n: 3 }, &command).outcome {
            CommandOutcome::Client(result) => result,
            other => panic!("{other:?}"),
        }
    }
    /// The client gets a mutation. False: it asks the partition.
    fn write(&mut self, write: &Write) -> bool {
        let told = self.now();
        try_and_take_back(&mut self.shadow, told, write, &self.dirs, &NAMES);
        let Some(reply) = self.shadow.reply(told, write) else { return false };
        if self.one_level {
            let wanted = self.ordinary(told, write);
            // What others have forbidden a moment ago comes too late.
            if !self.flagged || wanted != Err(FsError::NotPermitted) {
                assert_eq!(numberless(&reply.result), numberless(&wanted), "{write:?}");
            }
        }
        if let Ok(WriteReply::Created { attr, .. }) = &reply.result {
            let known = if attr.kind == FileKind::Directory { &mut self.dirs } else { &mut self.files };
            known.push(attr.ino);
        }
        self.pending.extend(reply.op);
        self.shadow = reply.after;
        if self.pending.len() > 12 {
            self.flush();
        }
        true
    }
    fn read(&self, read: &Read) {
        if let Some(reply) = self.shadow.read(SESSION, read) {
            let mut wanted = self.later().read(SESSION, read);
            if matches!(reply, Ok(ReadReply::Entry { attr: None, .. }))
                && let Ok(ReadReply::Entry { attr, .. }) = &mut wanted
            {
                *attr = None; // the client asks for it by number
            }
            assert_eq!(reply, wanted, "{read:?}");
        }
    }
    /// Whether the shadow has the inode.
    fn knows(&self, ino: Ino) -> bool {
        self.shadow.read(SESSION, &Read::GetAttr { ino }).is_some()
    }
    /// The partition changes a file, as it does for other clients, and this one learns of it.
    fn change_there(&mut self, ino: Ino, x: u8) {
        self.flush();
        self.objects += 1;
        let result = match x % 4 {
            0 => self.r.truncate(ino, u64::from(x)),
            1 => {
                let flags = Some(inode_flags::change(0, inode_flags::IMMUTABLE));
                self.r.setattr(SetAttr { ino, flags, ..SetAttr::default() })
            }
            _ => self.r.commit(ino, u64::MAX, vec![piece(u64::from(x), 10, self.objects, 0)]),
        };
        result.iter().for_each(|attr| self.shadow.learn(attr));
    }
    /// Others change a file that they can find, and the client does not learn of it.
    fn others_change(&mut self, ino: Ino, x: u8) {
        let Ok(inode) = self.r.p.inode(ino) else { return };
        // Nor do they find a file of the client's that it has changed and removed, while both are pending.
        let is_pending =
            |op: &WriteBehindOp| matches!(&op.body, WriteBehindBody::Write(w) if w.inodes().contains(&ino));
        if inode.is_dir() || self.knows(ino) || self.pending.iter().any(is_pending) {
            return;
        }
        self.objects += 1;
        let _ = match x % 5 {
            0 => self.r.truncate(ino, u64::from(x)).map(drop),
            1 => self.r.commit(ino, u64::MAX, vec![piece(0, 10, self.objects, 0)]).map(drop),
            2 => self.r.link(ino, ROOT, &format!("link{}", self.objects)).map(drop),
            3 => {
                self.flagged = true;
                let flags = Some(inode_flags::change(0, inode_flags::APPEND));
                self.r.setattr(SetAttr { ino, flags, ..SetAttr::default() }).map(drop)
            }
            _ => self.r.setattr(SetAttr { ino, mode: Some(u16::from(x)), ..SetAttr::default() }).map(drop),
        };
        self.changed.insert(ino, self.r.attr(ino).change);
    }
    /// The client returns a directory, in which something happens then. Perhaps it gets the directory again.
    fn return_dir(&mut self, dir: Ino, x: u8) {
        if !self.knows(dir) {
            return self.take(dir);
        }
        let told = self.now();
        self.pending.push(WriteBehindOp {
            told,
            makes: Ino(0),
            print: 0,
            found: Vec::new(),
            body: WriteBehindBody::Return(dir),
        });
        self.shadow.forget(dir);
        self.flush();
        assert!(!self.knows(dir));
        let made = self.r.create(dir, NAMES[x as usize % 4], NewNode::File);
        self.files.extend(made.iter().map(|attr| attr.ino));
        if x % 8 == 1 {
            set_default(&mut self.r, dir);
        }
        if !x.is_multiple_of(3) {
            self.take(dir);
        }
    }

    /// A directory, a name, and an inode.
    fn pick(&self, [a, b, c, ..]: [u8; 5]) -> (Ino, &'static str, Ino) {
        let dir = |n: u8| self.dirs[n as usize % self.dirs.len()];
        let file = self.files.get(c as usize % self.files.len().max(1)).copied();
        let ino = file.filter(|_| c % 4 != 0).unwrap_or(dir(c / 4));
        (dir(a), NAMES[b as usize % 4], ino)
    }
    fn mutation(&self, kind: u8, x: [u8; 5]) -> Write {
        let (parent, s, ino) = self.pick(x);
        let [.., c, d, e] = x;
        match kind {
            0..=79 => self.creation(parent, s, [c, d, e]),
            80..=109 => unlink(parent, s, d % 2 == 0),
            110..=144 => {
                let to = (self.dirs[d as usize % self.dirs.len()], NAMES[c as usize % 4]);
                let mode = match e % 8 {
                    0..=3 => RenameMode::Replace,
                    4 => RenameMode::NoReplace,
                    5 => RenameMode::Exchange,
                    n => RenameMode::Whiteout { uid: 30, gid: 40, no_replace: n == 6 },
                };
                rename((parent, s), if e < 128 { (parent, to.1) } else { to }, mode)
            }
            145..=159 => Write::Link(Link { ino, parent, name: name(s) }),
            160..=189 => {
                let bit = |i: u8| d >> i & 1 == 1;
                let (mode, uid) = (bit(0).then_some(u16::from(e) << 4), bit(1).then_some(u32::from(e)));
                let (atime, mtime) = (bit(2).then_some(SetTime::At(Time(e.into()))), bit(3).then_some(SetTime::Now));
                Write::SetAttr(SetAttr { ino, mode, uid, atime, mtime, kill_priv: bit(4), ..SetAttr::default() })
            }
            190..=224 => self.data(ino, d, e),
            _ => {
                let (name, value) = (Bytes::from(XATTRS[d as usize % 4]), Bytes::from(vec![e; usize::from(e) * 3]));
                let mode = [XattrMode::Any, XattrMode::Create, XattrMode::Replace][e as usize % 3];
                if d.is_multiple_of(3) {
                    return Write::RemoveXattr(RemoveXattr { ino, name });
                }
                Write::SetXattr(SetXattr { ino, name, value, mode, kill_set_gid: false })
            }
        }
    }
    fn creation(&self, parent: Ino, s: &str, [c, d, e]: [u8; 3]) -> Write {
        let node = match c % 8 {
            0..=3 => NewNode::File,
            4 | 5 => NewNode::Directory,
            6 => NewNode::Symlink(Bytes::from(vec![b't'; d as usize * 3])),
            _ => NewNode::Special(FileKind::Fifo, 9),
        };
        let (mode, exclusive) = (u16::from(d) << 4, e % 2 == 0);
        Write::Create(Create { parent, name: name(s), node, mode, masked: 0, uid: 10, gid: 20, exclusive })
    }
    /// Bytes behind the end, over others, or behind a gap.
    fn data(&self, ino: Ino, d: u8, e: u8) -> Write {
        let size = match self.shadow.read(SESSION, &Read::GetAttr { ino }) {
            Some(Ok(ReadReply::Attr(attr))) => attr.size,
            _ => 0,
        };
        let bytes = vec![d; 1 + e as usize];
        match d % 8 {
            0..=2 => Write::Append(Append::new(ino, vec![inline(0, &bytes)], bytes.len() as u64)),
            3 => write_at(ino, size + 3, &bytes),
            4 => write_at(ino, size / 2, &bytes),
            _ => write_at(ino, size, &bytes),
        }
    }
    fn query(&self, kind: u8, x: [u8; 5]) -> Read {
        let (dir, s, ino) = self.pick(x);
        let (named, write) = (Some((dir, name(s))), x[3].is_multiple_of(2));
        match kind % 8 {
            0 => Read::Lookup { parent: dir, name: name(s), lease: false },
            1 => Read::GetAttr { ino },
            2 => Read::ReadDir { ino: dir, after: 0, limit: 3, plus: write },
            3 => Read::ReadLink { ino },
            4 => Read::GetXattr { ino, name: XATTRS[x[3] as usize % 4].into() },
            5 => Read::ListXattr { ino },
            6 => Read::Open { ino, write, name: named, beyond: None },
            _ => Read::Open { ino, write, name: None, beyond: None },
        }
    }
    fn step(&mut self, (what, kind, x): Raw) {
        let (dir, _, ino) = self.pick(x);
        match what % 16 {
            0 => self.flush(),
            1 => self.return_dir(dir, x[4]),
            2 => self.change_there(ino, x[4]),
            3 => self.others_change(ino, x[4]),
            4..=6 => self.read(&self.query(kind, x)),
            _ => _ = self.write(&self.mutation(kind, x)),
        }
    }
}

/// A new inode has another number if the partition itself makes it.
fn numberless(result: &FsResult<WriteReply>) -> FsResult<WriteReply> {
    let mut result = result.clone();
    match &mut result {
        Ok(WriteReply::Created { attr, existed: false, .. }) => attr.ino = Ino(0),
        Ok(WriteReply::WhitedOut { whiteout, .. }) => *whiteout = Ino(0),
        Ok(WriteReply::Unlinked { nlink, .. }) => *nlink = 0, // a client may know the file by name only
        _ => {}
    }
    result
}

/// Levels that releases have had when a delegation begins, and later.
fn levels() -> Vec<(u32, u32)> {
    let all = || [9, 13, 15].into_iter().chain(FLOOR_LEVEL..=LEVEL);
    all().flat_map(|given| all().filter(move |later| *later >= given).map(move |later| (given, later))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, failure_persistence: None, ..ProptestConfig::default() })]
    /// Checks: PROTOCOL 59.
    #[test]
    fn a_client_answers_as_the_partition_would(steps in prop::collection::vec(any::<Raw>(), 1..80)) {
        let levels = levels();
        assert!(!levels.is_empty(), "this version gives no delegations");
        for levels in levels {
            let mut pair = Pair::new(levels, true);
            steps.iter().for_each(|step| pair.step(*step));
            pair.flush();
            pair.r.clean();
        }
    }
}

#[test]
fn a_client_answers_by_itself_what_tar_and_rm_do() {
    let mut p = Pair::new((LEVEL, LEVEL), false);
    let dir = p.dirs[1];
    let mut alone = |write: &Write| {
        assert!(p.write(write), "{write:?}");
        p.dirs.last().copied().zip(p.files.last().copied())
    };
    alone(&create(dir, "f", NewNode::File, true));
    let Some((sub, _)) = alone(&create(dir, "sub", NewNode::Directory, true)) else { panic!("no directory") };
    let Some((_, file)) = alone(&create(sub, "new", NewNode::File, false)) else { panic!("no file") };
    let (mode, mtime) = (Some(0o600), Some(SetTime::At(Time(5))));
    for write in [
        write_at(file, 0, b"some bytes"),
        Write::SetAttr(SetAttr { ino: file, mode, uid: Some(7), mtime, ..SetAttr::default() }),
        Write::Link(Link { ino: file, parent: sub, name: name("link") }),
        create(sub, "symlink", NewNode::Symlink("new".into()), true),
        rename((sub, "new"), (sub, "file"), RenameMode::Replace),
        Write::SetAttr(SetAttr { ino: sub, mode, mtime, ..SetAttr::default() }),
        rename((dir, "f"), (sub, "f"), RenameMode::Replace),
        unlink(dir, "sub", true), // not empty
        unlink(sub, "f", false),
        unlink(sub, "symlink", false),
        unlink(sub, "link", false),
        unlink(sub, "file", false),
        unlink(dir, "sub", true),
        create(dir, "f", NewNode::File, true),
    ] {
        alone(&write);
    }
    assert!(!p.knows(file) && !p.knows(sub), "the trash may give them to others");
    p.flush();
    assert_eq!((p.r.lookup(dir, "sub"), p.r.lookup(dir, "f")), (None, p.files.last().copied()));
    p.r.clean();
}

/// A file in many small pieces gets one of them. What it has allocated must not differ then.
#[test]
fn small_writes_are_joined_at_the_client_and_in_the_partition() {
    let mut p = Pair::new((LEVEL, LEVEL), false);
    assert!(p.write(&create(p.dirs[1], "f", NewNode::File, true)));
    let (ino, bytes) = (p.files[0], b"0123456789");
    for n in 0..20 {
        assert!(p.write(&write_at(ino, 10 * n, bytes)), "{n}");
    }
    p.flush();
    assert_eq!(p.r.content(ino), bytes.repeat(20));
    p.r.clean();
}

/// Each of these has a wrong errno behind it: half a state looks like a whole one.
/// Checks: PROTOCOL 59.
#[test]
fn what_a_client_does_not_know_is_no_error() {
    let mut r = Rig::new();
    let dir = r.mkdir(ROOT, "d");
    let entry = |s: &str, ino: u64, kind: FileKind| {
        let cookie = cookie(name_hash(&config().hash_key, s.as_bytes()), 0);
        DirEntry { name: name(s), ino: Ino(ino), kind, cookie, attr: None }
    };
    let numbers = vec![(900, 901)];
    let given = Delegated { attr: r.attr(dir), depth: 3, delegation: 5, watermark: 0, level: LEVEL, numbers };
    let mut shadow = Shadow::new(config(), SESSION, &given);
    let reply = |shadow: &Shadow, write: Write| shadow.reply(Hlc(1 << 40), &write).map(|a| a.result.err());
    let file = |s: &str, exclusive: bool| create(dir, s, NewNode::File, exclusive);
    assert_eq!(reply(&shadow, file("a", true)), None, "no directory");
    assert!(shadow.read(SESSION, &Read::GetAttr { ino: ROOT }).is_none(), "no root");
    shadow.list(dir, &[entry("a", 800, FileKind::Regular), entry("s", 801, FileKind::Directory)]);
    assert!(shadow.read(SESSION, &Read::GetAttr { ino: dir }).is_none(), "there may be more names");
    assert!(shadow.adopt(&given.attr, 3, &Bytes::new()));

    assert_eq!(reply(&shadow, file("a", true)), Some(Some(FsError::Exists)));
    assert_eq!(reply(&shadow, file("a", false)), None, "the partition opens it");
    assert_eq!(reply(&shadow, file("s", false)), Some(Some(FsError::IsDirectory)));
    assert_eq!(reply(&shadow, unlink(dir, "a", false)), None, "its other names and its flags are not known");
    assert_eq!(reply(&shadow, unlink(dir, "s", true)), None, "it may be empty");
    assert_eq!(reply(&shadow, unlink(dir, "b", false)), Some(Some(FsError::NotFound)));
    assert_eq!(reply(&shadow, rename((dir, "a"), (dir, "b"), RenameMode::Replace)), None);
    assert_eq!(reply(&shadow, rename((dir, "s"), (ROOT, "s"), RenameMode::Replace)), None);
    assert_eq!(reply(&shadow, Write::Link(Link { ino: Ino(800), parent: dir, name: name("b") })), None);
    let asked = |s: &str| match shadow.read(SESSION, &Read::Lookup { parent: dir, name: name(s), lease: false }) {
        Some(Ok(ReadReply::Entry { entry, attr: None, .. })) => entry.map(|(ino, _)| ino),
        other => panic!("{other:?}"),
    };
    assert_eq!((asked("a"), asked("b")), (Some(Ino(800)), None), "its attributes are the partition's");

    let made = shadow.reply(Hlc(1 << 40), &file("b", true)).unwrap();
    assert_eq!(made.op.unwrap().makes, Ino(900));
    let mut shadow = made.after;
    assert_eq!(reply(&shadow, file("c", true)), None, "other numbers are left at the partition");
    shadow.numbers(&[(900, 902)]);
    let made = shadow.reply(Hlc(0), &file("c", true)).unwrap().op.unwrap();
    assert_eq!((made.makes, made.told), (Ino(901), Hlc((1 << 40) + 1)), "no number and no stamp comes twice");
    let open = Read::Open { ino: Ino(900), write: true, name: Some((dir, name("b"))), beyond: Some(Hlc(0)) };
    assert!(matches!(shadow.read(SESSION, &open), Some(Ok(ReadReply::Attr(_)))));
}

/// Checks: PROTOCOL 59.
#[test]
fn what_others_have_a_part_in_is_left_to_the_partition() {
    let mut p = Pair::new((LEVEL, LEVEL), false);
    let (above, dir) = (p.dirs[0], p.dirs[1]);
    for write in [
        create(dir, "f", NewNode::File, true),
        create(dir, "s", NewNode::Directory, true),
        create(dir, "t", NewNode::Directory, true),
    ] {
        assert!(p.write(&write));
    }
    let (ino, s, t) = (p.files[0], p.dirs[2], p.dirs[3]);
    let acl = Bytes::from(XATTRS[3]);
    let object = CommitFile {
        ino,
        trunc_seq: 0,
        pieces: vec![piece(0, 10, 1, 0)],
        mtime: None,
        grow_to: 0,
        kill_priv: false,
        set: None,
    };
    for write in [
        create(above, "x", NewNode::File, true),
        rename((dir, "s"), (t, "s"), RenameMode::Replace),
        rename((dir, "f"), (above, "f"), RenameMode::Replace),
        Write::Link(Link { ino, parent: s, name: name("f") }),
        Write::SetAttr(SetAttr { ino, size: Some(0), ..SetAttr::default() }),
        Write::Commit(Commit { files: vec![object] }),
        write_at(ino, 5, b"behind a hole"),
        Write::RemoveXattr(RemoveXattr { ino, name: acl }),
        Write::Tmpfile(Tmpfile { parent: dir, mode: 0o600, masked: 0, uid: 0, gid: 0 }),
        Write::SetAtimes(SetAtimes { times: vec![] }),
        Write::Delegate(Delegate { dir, known: 0 }),
    ] {
        assert!(!p.write(&write), "{write:?}");
    }
    assert!(p.shadow.read(SESSION, &Read::Extents { ino, offset: 0, len: 9, data: true }).is_none());
}

/// `cargo test -p fusefs-meta-state --test it a_create_among -- --nocapture` prints the time, the copy of the shadow
/// included.
#[test]
#[allow(clippy::disallowed_methods)] // a measurement reads the clock
fn a_create_among_ten_thousand_names_copies_little() {
    let mut r = Rig::new();
    let dir = r.mkdir(ROOT, "d");
    let numbers = vec![(1000, 1 << 20)];
    let given = Delegated { attr: r.attr(dir), depth: 3, delegation: 5, watermark: 0, level: LEVEL, numbers };
    let mut shadow = Shadow::new(config(), SESSION, &given);
    assert!(shadow.adopt(&given.attr, given.depth, &Bytes::new()));
    let mut took = Vec::new();
    for n in 0..11_000 {
        let write = create(dir, &format!("file-{n}"), NewNode::File, true);
        let begun = Instant::now();
        let reply = shadow.reply(Hlc(1 << 40), &write).unwrap();
        shadow = reply.after; // and the one before goes
        took.push(begun.elapsed());
    }
    let median = |times: &mut [Duration]| {
        times.sort_unstable();
        times[times.len() / 2]
    };
    let (few, many) = (median(&mut took[..1000]), median(&mut took[10_000..]));
    println!("a create among 1,000 names: {few:?}, among 10,000: {many:?}, {} bytes", shadow.memory());
    assert!(many < 5 * few + Duration::from_micros(100), "it grows with the directory");
}

/// `rm -r`, `mv` and `git checkout` in a tree that was there before.
/// Checks: PROTOCOL 67.
#[test]
fn files_that_others_have_made_are_removed_and_moved_by_name() {
    let mut p = Pair::new((LEVEL, LEVEL), true);
    let (above, dir, sub, [a, b]) = (p.dirs[0], p.dirs[1], p.dirs[2], [p.files[0], p.files[1]]);
    assert!(!p.knows(a) && p.shadow.knows(a), "others may change its attributes");
    for write in [unlink(dir, "c", true), rename((dir, "c"), (dir, "d"), RenameMode::Replace)] {
        assert!(!p.write(&write), "another session may have made a name in it: {write:?}");
    }
    for write in [
        rename((dir, "a"), (dir, "d"), RenameMode::Replace),
        rename((dir, "b"), (dir, "d"), RenameMode::Exchange),
        unlink(dir, "d", false),
        create(dir, "d", NewNode::File, true),
        rename((dir, "d"), (dir, "b"), RenameMode::Replace),
    ] {
        assert!(p.write(&write), "{write:?}");
    }
    assert!(!p.shadow.knows(a) && !p.shadow.knows(b), "nothing here leads to them");
    p.take(sub);
    p.take(above);
    for write in [unlink(dir, "b", false), unlink(dir, "c", true), unlink(above, "dir", true)] {
        assert!(p.write(&write), "{write:?}");
    }
    p.flush();
    assert_eq!((p.r.lookup(above, "dir"), p.r.attr(b).nlink, p.r.attr(a).nlink), (None, 1, 0), "one has another name");
    p.r.clean();
}

/// Checks: PROTOCOL 67.
#[test]
fn a_name_that_a_flag_keeps_is_left_to_the_partition() {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: LEVEL }).unwrap();
    let dir = r.mkdir(ROOT, "d");
    let files = NAMES.map(|s| r.file(dir, s));
    let set = |r: &mut Rig, ino| {
        let flags = Some(inode_flags::change(0, inode_flags::IMMUTABLE));
        r.setattr(SetAttr { ino, flags, ..SetAttr::default() }).unwrap()
    };
    set(&mut r, files[0]);
    let given = delegate(&mut r, dir, 0);
    let mut shadow = Shadow::new(config(), SESSION, &given);
    read_names(&r, &mut shadow, &given);
    shadow.learn(&set(&mut r, files[1]));
    assert!(shadow.try_reply(Hlc(1 << 40), &unlink(dir, NAMES[2], false)).is_some());
    shadow.heed(&set(&mut r, files[2]));
    shadow.take_back(); // the flag outlasts an operation that the journal refuses
    let alone = NAMES.map(|s| shadow.reply(Hlc(1 << 40), &unlink(dir, s, false)).is_some());
    assert_eq!(alone, [false, false, false, true], "it was there, this client has set it, another one has");

    let other = r.mkdir(ROOT, "e");
    r.link(files[3], other, "link").unwrap();
    set(&mut r, files[3]);
    let given = delegate(&mut r, other, given.delegation);
    read_names(&r, &mut shadow, &given);
    let alone = shadow.reply(Hlc(1 << 40), &unlink(dir, NAMES[3], false)).is_some();
    assert!(!alone, "the client has seen the flag under another name");
}

/// What is in a directory with a long default list gets it from the partition.
#[test]
fn a_shadow_takes_no_directory_whose_default_list_it_does_not_have() {
    let mut r = Rig::new();
    r.internal(Internal::SetLevel { level: LEVEL }).unwrap();
    let dir = r.mkdir(ROOT, "d");
    set_default(&mut r, dir);
    let given = delegate(&mut r, dir, 0);
    let mut shadow = Shadow::new(config(), SESSION, &given);
    for list in [Bytes::new(), Bytes::from(vec![0; 1000])] {
        assert!(!shadow.adopt(&given.attr, given.depth, &list));
        assert!(shadow.reply(Hlc(1 << 40), &create(dir, "f", NewNode::File, true)).is_none());
    }
    read_names(&r, &mut shadow, &given);
    assert!(shadow.reply(Hlc(1 << 40), &create(dir, "f", NewNode::File, true)).is_some());
}
