//! Random sequences of operations against a tree of plain Rust values, written from the manual pages and not from the
//! code. After every sequence: the whole tree, attributes, contents and xattrs are equal, fsck is clean, a snapshot
//! reads back equal. Seed: FUSEFS_SEED (default 1), sequences: FUSEFS_SEQUENCES (default 2000, 500 for commands that
//! cut little); both are printed on failure beside the shrunk sequence.

use crate::{acl::value, snapshot::round_trip, util::*};
use bytes::Bytes;
use fusefs_meta_state::{Faults, LEVEL};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Hlc, Ino, Time,
    ops::*,
    quota::{Amount, QUOTA_ROOT},
    trash::RemovedId,
    txn::Internal,
};
use proptest::{
    prelude::*,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use std::collections::BTreeMap;

/// An access control list, as acl(5) has it: tag, rights, number of the user or group.
type List = Vec<(u16, u16, u32)>;
/// For the access, and for new inodes.
const LISTS: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

/// The rights in a list that a class of the mode has, too: 6 = owner, 3 = group, 0 = others.
fn class(list: &mut [(u16, u16, u32)], shift: u16) -> &mut u16 {
    let masked = list.iter().any(|e| e.0 == 0x10);
    let tag = match shift {
        6 => 0x01,
        3 if masked => 0x10,
        3 => 0x04,
        _ => 0x20,
    };
    &mut list.iter_mut().find(|e| e.0 == tag).unwrap().1
}

/// An inode of the model.
#[derive(Clone, Debug)]
struct Node {
    ino: Ino,
    kind: FileKind,
    mode: u16,
    ids: (u32, u32),
    nlink: u32,
    /// Made without a name, and never got one.
    nameless: bool,
    times: [Time; 4],
    change: Hlc,
    parent: Ino,
    names: BTreeMap<String, usize>,
    data: Vec<u8>,
    backed: Vec<bool>,
    /// The stamp of each, and the size that it left.
    truncations: Vec<(u64, u64)>,
    /// Directories: commands that changed the entries.
    entries_version: u64,
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    lists: [Option<List>; 2],
    target: Bytes,
    /// Number of the tree with a quota; 0 = none. `root_dir`: the quota is that of this directory.
    tree: u32,
    root_dir: bool,
}

const ATIME: usize = 0;
const MTIME: usize = 1;
const CTIME: usize = 2;

struct Model {
    nodes: Vec<Node>,
    next_ino: u64,
    stamp: Hlc,
    objects: u64,
    /// The volume has a trash, and these names are in it.
    trash: bool,
    removed: BTreeMap<RemovedId, usize>,
}

/// One raw step; its numbers choose among what exists.
type Raw = (u8, [u8; 6]);

impl Model {
    fn new(root: &Attr) -> Model {
        let (nodes, removed) = Default::default();
        let mut m = Model { nodes, next_ino: 2, stamp: root.change, objects: 0, trash: false, removed };
        m.node(FileKind::Directory, 0o755, (0, 0));
        (m.nodes[0].ino, m.nodes[0].parent, m.next_ino) = (ROOT, ROOT, 2);
        m
    }
    fn node(&mut self, kind: FileKind, mode: u16, ids: (u32, u32)) -> usize {
        let ino = Ino(self.next_ino);
        self.next_ino += 1;
        self.nodes.push(Node {
            ino,
            kind,
            mode,
            ids,
            nlink: if kind == FileKind::Directory { 2 } else { 1 },
            nameless: false,
            times: [self.stamp.into(); 4],
            change: self.stamp,
            parent: Ino(0),
            names: BTreeMap::new(),
            data: vec![],
            backed: vec![],
            truncations: vec![],
            entries_version: 0,
            xattrs: BTreeMap::new(),
            lists: [None, None],
            target: Bytes::new(),
            tree: 0,
            root_dir: false,
        });
        self.nodes.len() - 1
    }
    fn touch(&mut self, n: usize) {
        self.nodes[n].times[CTIME] = self.stamp.into();
        self.nodes[n].change = self.stamp;
    }
    fn touch_dir(&mut self, n: usize) {
        self.nodes[n].times[MTIME] = self.stamp.into();
        self.nodes[n].entries_version += u64::from(self.nodes[n].kind == FileKind::Directory);
        self.touch(n);
    }
    fn live_dir(&self, d: usize) -> FsResult<()> {
        match &self.nodes[d] {
            n if n.kind != FileKind::Directory => Err(FsError::NotDirectory),
            n if n.nlink == 0 => Err(FsError::NotFound),
            _ => Ok(()),
        }
    }
    /// A new inode `n` in `d`, which was asked for with this mode before any umask.
    fn inherit(&mut self, d: usize, n: usize, asked: u16) {
        let Some(default) = self.nodes[d].lists[1].clone() else { return };
        let (mut access, node) = (default.clone(), &mut self.nodes[n]);
        node.mode &= 0o7000;
        for shift in [6, 3, 0] {
            let rights = class(&mut access, shift);
            *rights &= asked >> shift & 7;
            node.mode |= *rights << shift;
        }
        node.lists[0] = Some(access).filter(|list| list.len() > 3);
        node.lists[1] = Some(default).filter(|_| node.kind == FileKind::Directory);
    }
    fn create(
        &mut self,
        d: usize,
        name: &str,
        node: &NewNode,
        (mode, masked): (u16, u16),
        exclusive: bool,
    ) -> FsResult<usize> {
        self.live_dir(d)?;
        if let Some(n) = self.nodes[d].names.get(name) {
            return match self.nodes[*n].kind {
                FileKind::Regular if !exclusive && *node == NewNode::File => Ok(*n),
                FileKind::Directory if !exclusive && *node == NewNode::File => Err(FsError::IsDirectory),
                _ => Err(FsError::Exists),
            };
        }
        let kind = match node {
            NewNode::File | NewNode::External(_) => FileKind::Regular,
            NewNode::Directory => FileKind::Directory,
            NewNode::Symlink(_) => FileKind::Symlink,
            NewNode::Special(k, _) => *k,
        };
        let sgid = self.nodes[d].mode & 0o2000;
        let gid = if sgid != 0 { self.nodes[d].ids.1 } else { 20 };
        let n = self.node(kind, mode, (10, gid));
        if kind != FileKind::Symlink {
            self.inherit(d, n, mode | masked);
        }
        self.nodes[n].tree = self.nodes[d].tree;
        match node {
            NewNode::Directory => {
                self.nodes[n].parent = self.nodes[d].ino;
                self.nodes[n].mode |= sgid;
                self.nodes[d].nlink += 1;
            }
            NewNode::Symlink(t) => (self.nodes[n].mode, self.nodes[n].target) = (0o777, t.clone()),
            _ => {}
        }
        self.nodes[d].names.insert(name.into(), n);
        self.touch_dir(d);
        Ok(n)
    }
    fn tmpfile(&mut self, d: usize, mode: u16, masked: u16) -> FsResult<usize> {
        self.live_dir(d)?;
        let gid = if self.nodes[d].mode & 0o2000 != 0 { self.nodes[d].ids.1 } else { 20 };
        let n = self.node(FileKind::Regular, mode, (10, gid));
        self.inherit(d, n, mode | masked);
        (self.nodes[n].nlink, self.nodes[n].nameless) = (0, true);
        self.nodes[n].tree = self.nodes[d].tree;
        Ok(n)
    }
    fn link(&mut self, n: usize, d: usize, name: &str) -> FsResult<()> {
        self.live_dir(d)?;
        if self.nodes[d].names.contains_key(name) {
            return Err(FsError::Exists);
        }
        if self.nodes[n].kind == FileKind::Directory {
            return Err(FsError::NotPermitted);
        }
        if self.nodes[n].nlink == 0 && !self.nodes[n].nameless {
            return Err(FsError::NotFound);
        }
        if self.nodes[n].tree != self.nodes[d].tree {
            return Err(FsError::CrossDevice);
        }
        self.nodes[n].nameless = false;
        self.nodes[n].nlink += 1;
        self.touch(n);
        self.nodes[d].names.insert(name.into(), n);
        self.touch_dir(d);
        Ok(())
    }
    fn drop_name(&mut self, d: usize, n: usize) {
        if self.nodes[n].kind == FileKind::Directory {
            self.nodes[n].nlink = 0;
            self.nodes[d].nlink -= 1;
        } else {
            self.nodes[n].nlink -= 1;
        }
        self.touch(n);
        if self.trash {
            self.removed.insert(RemovedId { ino: self.nodes[n].ino, removed: self.stamp }, n);
        }
    }
    /// A removed name comes back as this one.
    fn untrash(&mut self, id: RemovedId, d: usize, name: &str) -> FsResult<()> {
        self.live_dir(d)?;
        if self.nodes[d].names.contains_key(name) {
            return Err(FsError::Exists);
        }
        let (n, tree) = (*self.removed.get(&id).ok_or(FsError::NotFound)?, self.nodes[d].tree);
        match &mut self.nodes[n] {
            node if node.nlink > 0 && node.tree != tree => return Err(FsError::CrossDevice),
            node if node.root_dir => {}
            node => node.tree = tree,
        }
        self.removed.remove(&id);
        if self.nodes[n].kind == FileKind::Directory {
            (self.nodes[n].nlink, self.nodes[n].parent) = (2, self.nodes[d].ino);
            self.nodes[d].nlink += 1;
        } else {
            self.nodes[n].nlink += 1;
        }
        self.touch(n);
        self.nodes[d].names.insert(name.into(), n);
        self.touch_dir(d);
        Ok(())
    }
    fn unlink(&mut self, d: usize, name: &str, directory: bool) -> FsResult<usize> {
        self.live_dir(d)?;
        let n = *self.nodes[d].names.get(name).ok_or(FsError::NotFound)?;
        match (self.nodes[n].kind == FileKind::Directory, directory) {
            (true, false) => return Err(FsError::IsDirectory),
            (false, true) => return Err(FsError::NotDirectory),
            (true, true) if !self.nodes[n].names.is_empty() => return Err(FsError::NotEmpty),
            _ => {}
        }
        self.nodes[d].names.remove(name);
        self.drop_name(d, n);
        self.touch_dir(d);
        Ok(n)
    }
    /// Whether `n` is `d` or above it.
    fn above(&self, n: usize, d: usize) -> bool {
        let mut at = d;
        loop {
            if at == n {
                return true;
            }
            if at == 0 {
                return false;
            }
            at = self.nodes.iter().position(|x| x.ino == self.nodes[at].parent).unwrap();
        }
    }
    fn rename(&mut self, d: usize, a: &str, e: usize, b: &str, mode: RenameMode) -> FsResult<()> {
        self.live_dir(d)?;
        let n = *self.nodes[d].names.get(a).ok_or(FsError::NotFound)?;
        self.live_dir(e)?;
        let target = self.nodes[e].names.get(b).copied();
        let is_dir = |m: &Model, n: usize| m.nodes[n].kind == FileKind::Directory;
        // renameat2(2): a whiteout replaces as a plain rename does, unless NOREPLACE is given, too.
        let replaces = matches!(mode, RenameMode::Replace | RenameMode::Whiteout { no_replace: false, .. });
        match (target, mode) {
            (None, RenameMode::Exchange) => return Err(FsError::NotFound),
            (Some(_), _) if !replaces && mode != RenameMode::Exchange => return Err(FsError::Exists),
            (Some(t), _) if t == n => return Ok(()),
            _ if self.nodes[d].tree != self.nodes[e].tree => return Err(FsError::CrossDevice),
            (None, _) => {}
            (Some(t), _) if replaces && is_dir(self, n) && !is_dir(self, t) => return Err(FsError::NotDirectory),
            (Some(t), _) if replaces && !is_dir(self, n) && is_dir(self, t) => return Err(FsError::IsDirectory),
            (Some(_), _) => {}
        }
        if d != e && is_dir(self, n) && self.above(n, e) {
            return Err(FsError::Invalid);
        }
        if let Some(t) = target {
            if mode == RenameMode::Exchange && d != e && is_dir(self, t) && self.above(t, d) {
                return Err(FsError::Invalid);
            }
            if replaces && is_dir(self, t) && !self.nodes[t].names.is_empty() {
                return Err(FsError::NotEmpty);
            }
        }
        if mode == RenameMode::Exchange {
            let t = target.unwrap();
            self.nodes[d].names.insert(a.into(), t);
            self.arrive(t, d, e);
        } else {
            self.nodes[d].names.remove(a);
            if let Some(t) = target {
                self.drop_name(e, t);
            }
        }
        if let RenameMode::Whiteout { uid, gid, .. } = mode {
            let gid = if self.nodes[d].mode & 0o2000 != 0 { self.nodes[d].ids.1 } else { gid };
            let whiteout = self.node(FileKind::CharDevice, 0, (uid, gid));
            self.nodes[whiteout].tree = self.nodes[d].tree;
            self.nodes[d].names.insert(a.into(), whiteout);
        }
        self.nodes[e].names.insert(b.into(), n);
        self.arrive(n, e, d);
        self.touch_dir(d);
        if d != e {
            self.touch_dir(e);
        }
        Ok(())
    }
    /// `n` now has its name in `e`, no more in `d`.
    fn arrive(&mut self, n: usize, e: usize, d: usize) {
        self.touch(n);
        if self.nodes[n].kind == FileKind::Directory {
            self.nodes[n].parent = self.nodes[e].ino;
            self.nodes[e].nlink += 1;
            self.nodes[d].nlink -= 1;
        }
    }
    /// What is in a directory comes into its tree. Trees inside of it stay as they are.
    fn sort(&mut self, d: usize) {
        let tree = self.nodes[d].tree;
        for n in self.nodes[d].names.values().copied().collect::<Vec<_>>() {
            if !self.nodes[n].root_dir && self.nodes[n].tree != tree {
                self.nodes[n].tree = tree;
                self.sort(n);
            }
        }
    }
    fn truncate(&mut self, n: usize, size: usize) -> FsResult<()> {
        match self.nodes[n].kind {
            FileKind::Regular => {}
            FileKind::Directory => return Err(FsError::IsDirectory),
            _ => return Err(FsError::Invalid),
        }
        let node = &mut self.nodes[n];
        if size < node.data.len() {
            node.truncations.push((self.stamp.0, size as u64));
        }
        node.data.resize(size, 0);
        node.backed.truncate(size.min(node.backed.len()));
        node.backed.resize(size, false);
        self.touch_dir(n);
        Ok(())
    }
    fn lay(&mut self, n: usize, offset: usize, bytes: &[u8], limit: usize, backed: bool) {
        let node = &mut self.nodes[n];
        let end = (offset + bytes.len()).min(limit);
        if offset >= end {
            return;
        }
        if backed && end > node.data.len() {
            node.data.resize(end, 0);
            node.backed.resize(end, false);
        }
        for i in offset..end.min(node.data.len()) {
            (node.data[i], node.backed[i]) = (bytes[i - offset], backed);
        }
    }
}

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

struct Run {
    rig: Rig,
    m: Model,
}

impl Run {
    fn new() -> Run {
        let mut rig = Rig::new();
        rig.internal(Internal::SetLevel { level: LEVEL }).unwrap();
        let m = Model::new(&rig.attr(ROOT));
        let mut run = Run { rig, m };
        let root = run.rig.attr(ROOT);
        run.m.nodes[0].times = [root.atime, root.mtime, root.ctime, root.btime];
        run.m.nodes[0].change = root.change;
        run
    }
    /// Executes on both sides; equal results, and the stamp is the larger of the leader's and the last one + 1.
    fn both<T>(&mut self, write: Write, model: impl FnOnce(&mut Model) -> FsResult<T>) -> Option<(WriteReply, T)> {
        let before = self.rig.stamp();
        if self.rig.number % 5 == 4 {
            self.rig.clock = self.rig.clock.saturating_sub(500); // a new leader with a slow clock
        }
        let text = format!("{write:?}");
        let real = self.rig.write(write);
        self.m.stamp = Hlc(self.rig.clock.max(before.0 + 1));
        assert_eq!(self.rig.stamp(), self.m.stamp);
        match (real, model(&mut self.m)) {
            (Ok(r), Ok(t)) => Some((r, t)),
            (Err(a), Err(b)) => {
                assert_eq!(a, b, "{text}");
                None
            }
            (real, model) => panic!("{text}: {real:?}, model {:?}", model.map(|_| ())),
        }
    }
    fn step(&mut self, (op, x): Raw) {
        let dirs: Vec<usize> =
            (0..self.m.nodes.len()).filter(|i| self.m.nodes[*i].kind == FileKind::Directory).collect();
        let (d, e) = (dirs[x[0] as usize % dirs.len()], dirs[x[1] as usize % dirs.len()]);
        let n = x[2] as usize % self.m.nodes.len();
        let (a, b) = (NAMES[x[3] as usize % 6], NAMES[x[4] as usize % 6]);
        match op {
            0..=20 => self.create(d, a, x),
            21..=24 => self.tmpfile(d, x),
            25..=32 => {
                let (ino, parent) = (self.m.nodes[n].ino, self.m.nodes[d].ino);
                self.both(Write::Link(Link { ino, parent, name: name(a) }), |m| m.link(n, d, a));
            }
            33..=44 => {
                let u = Unlink { parent: self.m.nodes[d].ino, name: name(a), directory: x[5] % 2 == 0 };
                let reply = self.both(Write::Unlink(u), |m| m.unlink(d, a, x[5] % 2 == 0));
                if let Some((WriteReply::Unlinked { ino, nlink, .. }, t)) = reply {
                    assert_eq!((ino, nlink), (self.m.nodes[t].ino, self.m.nodes[t].nlink));
                }
            }
            45..=64 => {
                let mode = match x[5] % 6 {
                    0 | 1 => RenameMode::Replace,
                    2 => RenameMode::NoReplace,
                    3 => RenameMode::Exchange,
                    n => RenameMode::Whiteout { uid: 30, gid: 40, no_replace: n == 4 },
                };
                let (parent, new_parent) = (self.m.nodes[d].ino, self.m.nodes[e].ino);
                let r = Rename { parent, name: name(a), new_parent, new_name: name(b), mode };
                self.both(Write::Rename(r), |m| m.rename(d, a, e, b, mode));
            }
            65..=72 => self.setattr(n, x),
            73..=78 => self.truncate(n, x),
            79 | 80 => self.reserve(n, x),
            81..=92 => self.commit(n, x),
            93..=95 => self.append(n, x),
            96 => self.copy(n, x),
            97 if x[3] % 2 == 0 => self.read_at(n, x),
            97 => self.tree(d),
            _ => self.xattr(n, x),
        }
    }
    /// A directory gets a quota, or loses it, and the leader does its work.
    fn tree(&mut self, d: usize) {
        let ino = self.m.nodes[d].ino;
        if d == 0 || self.m.nodes[d].nlink == 0 {
            return;
        }
        let before: Vec<u32> = self.m.nodes.iter().map(|node| node.tree).collect();
        if self.m.nodes[d].root_dir {
            self.rig.remove_quota(ino);
            self.m.nodes[d].root_dir = false;
            let parent = self.m.nodes.iter().position(|node| node.ino == self.m.nodes[d].parent).unwrap();
            self.m.sort(parent);
        } else {
            (self.m.nodes[d].root_dir, self.m.nodes[d].tree) = (true, self.rig.set_quota(ino));
            self.m.sort(d);
        }
        while self.rig.sort() {}
        for (n, node) in self.m.nodes.iter_mut().enumerate() {
            if n == d || node.tree != before[n] {
                let attr = self.rig.attr(node.ino);
                (node.times[CTIME], node.change) = (attr.ctime, attr.change);
            }
        }
    }
    fn tmpfile(&mut self, d: usize, x: [u8; 6]) {
        let (parent, mode, masked) = (self.m.nodes[d].ino, u16::from(x[1]) << 2, u16::from(x[4]) & 0o77);
        let t = Tmpfile { parent, mode, masked, uid: 10, gid: 20 };
        let reply = self.both(Write::Tmpfile(t), |m| m.tmpfile(d, mode, masked));
        if let Some((WriteReply::Created { attr, parent: dir, .. }, n)) = reply {
            assert_eq!((attr.ino, attr.nlink), (self.m.nodes[n].ino, 0));
            assert_eq!((dir.ino, dir.change), (parent, self.m.nodes[d].change), "the directory stays as it is");
        }
    }
    fn create(&mut self, d: usize, a: &str, x: [u8; 6]) {
        let node = match x[5] % 8 {
            0..=3 => NewNode::File,
            4 | 5 => NewNode::Directory,
            6 => NewNode::Symlink(Bytes::from(vec![b't'; 1 + x[1] as usize])),
            _ => NewNode::Special(FileKind::Fifo, 9),
        };
        let (mode, masked, exclusive) = (u16::from(x[1]) << 2, u16::from(x[4]) & 0o77, x[2].is_multiple_of(2));
        let parent = self.m.nodes[d].ino;
        let c = Create { parent, name: name(a), node: node.clone(), mode, masked, uid: 10, gid: 20, exclusive };
        if let Some((WriteReply::Created { attr, .. }, n)) =
            self.both(Write::Create(c), |m| m.create(d, a, &node, (mode, masked), exclusive))
        {
            assert_eq!(attr.ino, self.m.nodes[n].ino);
        }
    }
    fn setattr(&mut self, n: usize, x: [u8; 6]) {
        let bit = |i: u8| x[0] >> i & 1 == 1;
        let mode = bit(0).then_some(u16::from_le_bytes([x[1], x[3]]) & 0o7777);
        let (uid, gid) = (bit(1).then_some(u32::from(x[1])), bit(2).then_some(u32::from(x[4])));
        let (atime, mtime) = (bit(3).then_some(SetTime::At(Time(x[5].into()))), bit(4).then_some(SetTime::Now));
        let kill_priv = bit(5);
        let s = SetAttr { ino: self.m.nodes[n].ino, mode, uid, gid, atime, mtime, kill_priv, ..SetAttr::default() };
        self.both(Write::SetAttr(s), |m| {
            m.touch(n);
            let now = m.stamp.into();
            let node = &mut m.nodes[n];
            node.mode = mode.unwrap_or(node.mode);
            node.ids = (uid.unwrap_or(node.ids.0), gid.unwrap_or(node.ids.1));
            if kill_priv && node.kind != FileKind::Directory {
                node.mode &= if node.mode & 0o10 != 0 { !0o6000 } else { !0o4000 };
            }
            if let Some(list) = &mut node.lists[0] {
                for shift in [6, 3, 0] {
                    *class(list, shift) = node.mode >> shift & 7;
                }
            }
            if atime.is_some() {
                node.times[ATIME] = Time(x[5].into());
            }
            if mtime.is_some() {
                node.times[MTIME] = now;
            }
            Ok(())
        });
    }
    fn truncate(&mut self, n: usize, x: [u8; 6]) {
        let size = usize::from(x[5]) * 2;
        let s = SetAttr { ino: self.m.nodes[n].ino, size: Some(size as u64), ..SetAttr::default() };
        self.both(Write::SetAttr(s), |m| m.truncate(n, size));
    }
    /// A piece: on the real side, and as (offset, bytes, backed) for the model.
    fn piece(&mut self, offset: usize, x: [u8; 6], i: u8) -> (Piece, (usize, Vec<u8>, bool)) {
        let len = 1 + usize::from(x[5] ^ i) % 120;
        match (x[4] ^ i) % 5 {
            0 | 1 => {
                let bytes = vec![x[3].wrapping_add(i); len];
                (inline(offset as u64, &bytes), (offset, bytes, true))
            }
            2 | 3 => {
                self.m.objects += 1;
                let (counter, skip) = (self.m.objects, u64::from(x[3]));
                let bytes = (0..len as u64).map(|j| object_byte(&object(counter), skip + j)).collect();
                (piece(offset as u64, len as u64, counter, skip), (offset, bytes, true))
            }
            _ => (Piece::Hole { offset: offset as u64, len: len as u64 }, (offset, vec![0; len], false)),
        }
    }
    fn commit(&mut self, n: usize, x: [u8; 6]) {
        let pieces: Vec<_> = (0..x[0] % 3 + 1).map(|i| self.piece(usize::from(x[i as usize + 1]), x, i)).collect();
        let seen = self.m.nodes[n].truncations.len().saturating_sub(usize::from(x[2] % 3));
        // The writer names the last truncation that it saw, or the last instant before the next one.
        let (before, after) = self.m.nodes[n].truncations.split_at(seen);
        let next = after.first().filter(|_| x[5].is_multiple_of(2)).map(|(stamp, _)| stamp - 1);
        let trunc_seq = next.unwrap_or(before.last().map_or(0, |(stamp, _)| *stamp));
        let mtime = x[1].is_multiple_of(2).then_some(if x[1].is_multiple_of(4) { Time(77) } else { Time(i64::MAX) });
        let grow_to = u64::from(x[2]) * u64::from(x[1] % 2);
        let (real, model): (Vec<_>, Vec<_>) = pieces.into_iter().unzip();
        let ino = self.m.nodes[n].ino;
        // An application has set attributes behind the bytes: before all that others have done, or after it.
        let told = if x[4].is_multiple_of(2) { Time(1) } else { Time(i64::MAX) };
        let (mode, uid) = (u16::from(x[4]) << 1, u32::from(x[5]));
        let set = x[3].is_multiple_of(3).then_some(SetOnCommit {
            told,
            mode: Some(Replaced { from: 0o644, to: mode }),
            uid: Some(Replaced { from: 10, to: uid }),
            mtime: Some(Time(5)),
            ..SetOnCommit::default()
        });
        let file = CommitFile { ino, trunc_seq, pieces: real, mtime, grow_to, kill_priv: false, set };
        self.both(Write::Commit(Commit { files: vec![file] }), |m| {
            match m.nodes[n].kind {
                FileKind::Regular => {}
                FileKind::Directory => return Err(FsError::IsDirectory),
                _ => return Err(FsError::Invalid),
            }
            let limit =
                m.nodes[n].truncations[seen..].iter().map(|(_, size)| *size as usize).min().unwrap_or(usize::MAX);
            for (offset, bytes, backed) in &model {
                m.lay(n, *offset, bytes, limit, *backed);
            }
            let size = m.nodes[n].data.len().max((grow_to as usize).min(limit));
            m.nodes[n].data.resize(size, 0);
            m.nodes[n].backed.resize(size, false);
            let (written, ctime) = (m.nodes[n].times[MTIME], m.nodes[n].times[CTIME]);
            m.touch(n);
            m.nodes[n].times[CTIME] = ctime;
            if let Some(t) = mtime {
                m.nodes[n].times[MTIME] = t.min(m.stamp.into());
                m.nodes[n].times[CTIME] = ctime.max(t.min(m.stamp.into()));
            }
            if set.is_some() {
                let node = &mut m.nodes[n];
                let last = node.times[CTIME] <= told;
                if last || node.mode == 0o644 {
                    node.mode = mode;
                }
                if last || node.ids.0 == 10 {
                    node.ids.0 = uid;
                }
                for shift in [6, 3, 0] {
                    node.lists[0].iter_mut().for_each(|list| *class(list, shift) = node.mode >> shift & 7);
                }
                let later = written > told && written <= Time::from(m.stamp);
                node.times[MTIME] = if later { written } else { Time(5) };
                node.times[CTIME] = node.times[CTIME].max(told.min(m.stamp.into()));
            }
            Ok(())
        });
    }
    fn append(&mut self, n: usize, x: [u8; 6]) {
        let (real, (_, bytes, backed)) = self.piece(0, x, 0);
        let len = bytes.len() as u64 + u64::from(x[0] % 4);
        let a = Append::new(self.m.nodes[n].ino, vec![real], len);
        let reply = self.both(Write::Append(a), |m| {
            match m.nodes[n].kind {
                FileKind::Regular => {}
                FileKind::Directory => return Err(FsError::IsDirectory),
                _ => return Err(FsError::Invalid),
            }
            let base = m.nodes[n].data.len();
            m.lay(n, base, &bytes, usize::MAX, backed);
            m.nodes[n].data.resize(base + len as usize, 0);
            m.nodes[n].backed.resize(base + len as usize, false);
            m.touch_dir(n);
            Ok(base)
        });
        if let Some((WriteReply::Appended { offset, .. }, base)) = reply {
            assert_eq!(offset, base as u64);
        }
    }
    fn copy(&mut self, n: usize, x: [u8; 6]) {
        let from = usize::from(x[1]) % self.m.nodes.len();
        let (offset, skip, len) = (usize::from(x[3]), usize::from(x[4]), 1 + usize::from(x[5]));
        let (ino, source) = (self.m.nodes[n].ino, self.m.nodes[from].ino);
        let c = CopyRange { ino, offset: offset as u64, from: source, skip: skip as u64, len: len as u64 };
        let reply = self.both(Write::CopyRange(c), |m| {
            for file in [from, n] {
                match m.nodes[file].kind {
                    FileKind::Regular => {}
                    FileKind::Directory => return Err(FsError::IsDirectory),
                    _ => return Err(FsError::Invalid),
                }
            }
            if from == n && offset < skip + len && skip < offset + len {
                return Err(FsError::Invalid);
            }
            let node = m.nodes[from].clone();
            let end = node.data.len().min(skip + len);
            for i in skip..end {
                m.lay(n, offset + i - skip, &node.data[i..=i], usize::MAX, true);
                m.nodes[n].backed[offset + i - skip] = node.backed[i];
            }
            if skip < end {
                m.touch_dir(n);
            }
            Ok(end.saturating_sub(skip))
        });
        if let Some((WriteReply::Copied { len, .. }, copied)) = reply {
            assert_eq!(len, copied as u64);
        }
    }
    fn reserve(&mut self, n: usize, x: [u8; 6]) {
        let (offset, end) = (usize::from(x[3]), usize::from(x[3]) + 1 + usize::from(x[5]));
        let (ino, keep_size) = (self.m.nodes[n].ino, end <= self.m.nodes[n].data.len());
        let r = Reserve { ino, offset: offset as u64, len: (end - offset) as u64, keep_size };
        self.both(Write::Reserve(r), |m| {
            m.truncate(n, end.max(m.nodes[n].data.len()))?;
            m.nodes[n].backed[offset..end].fill(true);
            Ok(())
        });
    }
    fn acl(&mut self, n: usize, x: [u8; 6]) {
        let (ino, which) = (self.m.nodes[n].ino, usize::from(x[0] % 2));
        let name = Bytes::from(LISTS[which]);
        if x[0].is_multiple_of(5) {
            self.both(Write::RemoveXattr(RemoveXattr { ino, name }), |m| {
                if m.nodes[n].lists[which].take().is_some() {
                    m.touch(n);
                }
                Ok(())
            });
            return;
        }
        let rights = |bits: u8| u16::from(bits) & 7;
        let mut list = vec![(0x01, rights(x[4]), u32::MAX)];
        list.extend((x[1] & 1 != 0).then_some((0x02, rights(x[4] >> 3), 5)));
        list.push((0x04, rights(x[5]), u32::MAX));
        list.extend((x[1] & 2 != 0).then_some((0x08, rights(x[5] >> 3), 6)));
        list.extend((x[1] & 7 != 0).then_some((0x10, rights(x[1] >> 3), u32::MAX)));
        list.push((0x20, rights(x[5] >> 4), u32::MAX));
        let (kill_set_gid, mode) = (x[1] & 64 != 0, XattrMode::Any);
        let w = Write::SetXattr(SetXattr { ino, name, value: value(&list), mode, kill_set_gid });
        self.both(w, |m| {
            let node = &mut m.nodes[n];
            match node.kind {
                FileKind::Symlink => return Err(FsError::NotSupported),
                FileKind::Directory => {}
                _ if which == 1 => return Err(FsError::AccessDenied),
                _ => {}
            }
            let before = (node.mode, node.lists[which].is_some());
            if which == 0 {
                node.mode &= if kill_set_gid { 0o5000 } else { 0o7000 };
                node.mode |= [6, 3, 0].map(|shift| *class(&mut list, shift) << shift).iter().sum::<u16>();
            }
            node.lists[which] = Some(list).filter(|list| which == 1 || list.len() > 3);
            if node.lists[which].is_some() || before != (node.mode, false) {
                m.touch(n);
            }
            Ok(())
        });
    }
    fn xattr(&mut self, n: usize, x: [u8; 6]) {
        if x[3] > 127 {
            return self.acl(n, x);
        }
        let key = format!("user.{}", x[3] % 3).into_bytes();
        let (ino, value) = (self.m.nodes[n].ino, vec![x[4]; usize::from(x[5])]);
        if x[0].is_multiple_of(3) {
            let w = Write::RemoveXattr(RemoveXattr { ino, name: key.clone().into() });
            self.both(w, |m| {
                m.nodes[n].xattrs.remove(&key).ok_or(FsError::NoData)?;
                m.touch(n);
                Ok(())
            });
            return;
        }
        let mode = [XattrMode::Any, XattrMode::Create, XattrMode::Replace][usize::from(x[1] % 3)];
        let stored = value.clone().into();
        let w = Write::SetXattr(SetXattr { ino, name: key.clone().into(), value: stored, mode, kill_set_gid: false });
        self.both(w, |m| {
            match (m.nodes[n].xattrs.contains_key(&key), mode) {
                (true, XattrMode::Create) => return Err(FsError::Exists),
                (false, XattrMode::Replace) => return Err(FsError::NoData),
                _ => {}
            }
            m.nodes[n].xattrs.insert(key, value);
            m.touch(n);
            Ok(())
        });
    }
    /// A client has read the inode, as it is or as it was.
    fn read_at(&mut self, n: usize, x: [u8; 6]) {
        let (ino, change) = (self.m.nodes[n].ino, Hlc(self.m.nodes[n].change.0 - u64::from(x[0] % 2)));
        let atime = if x[1].is_multiple_of(2) { Time(i64::MAX) } else { Time(i64::from(x[5]) * 20) };
        self.both(Write::SetAtimes(SetAtimes { times: vec![ReadTime { ino, change, atime }] }), |m| {
            let now = m.stamp.into();
            let node = &mut m.nodes[n];
            if change == node.change {
                node.times[ATIME] = node.times[ATIME].max(atime.min(now));
            }
            Ok(())
        });
    }
    /// A removed name comes back, or is given up, if it is still in the trash.
    fn untrash(&mut self, x: [u8; 6]) {
        let known = self.m.removed.keys().nth(usize::from(x[2]) % self.m.removed.len().max(1)).copied();
        let id = known.unwrap_or(RemovedId { ino: ROOT, removed: Hlc(1) });
        if x[5].is_multiple_of(8) {
            let gone = |m: &mut Model| m.removed.remove(&id).map(|_| ()).ok_or(FsError::NotFound);
            self.both(Write::Untrash(Untrash { id, uid: 0, to: None }), gone);
            return;
        }
        let (d, a) = (usize::from(x[0]) % self.m.nodes.len(), NAMES[usize::from(x[3]) % 6]);
        let to = Some((self.m.nodes[d].ino, name(a)));
        self.both(Write::Untrash(Untrash { id, uid: 0, to }), |m| m.untrash(id, d, a));
    }
    /// Each tree uses what is in it. What only the trash has is in none.
    fn compare_trees(&self) {
        let mut used: BTreeMap<u32, Amount> = BTreeMap::new();
        let counts = |node: &&Node| node.tree != 0 && (node.nlink > 0 || node.nameless || !self.m.trash);
        for node in self.m.nodes.iter().filter(counts) {
            let sum = used.entry(node.tree).or_default();
            let xattrs: usize = node.xattrs.iter().map(|(name, value)| name.len() + value.len()).sum();
            let bytes = self.rig.attr(node.ino).allocated + xattrs as u64;
            *sum = Amount { bytes: sum.bytes + bytes, inodes: sum.inodes + 1 };
        }
        for tree in self.rig.trees(0) {
            assert_eq!(tree.used, used.remove(&tree.project).unwrap_or_default(), "{tree:?}");
        }
        assert!(used.is_empty(), "{used:?}");
    }
    /// Everything a client can see.
    fn compare(&self) {
        self.compare_trees();
        for node in &self.m.nodes {
            let a = self.rig.attr(node.ino);
            let size = match node.kind {
                FileKind::Symlink => node.target.len() as u64,
                _ => node.data.len() as u64,
            };
            assert_eq!((a.kind, a.mode, (a.uid, a.gid)), (node.kind, node.mode, node.ids), "{node:?}");
            assert_eq!((a.nlink, a.size, a.parent), (node.nlink, size, node.parent), "{node:?}");
            assert_eq!((a.project, a.flags & QUOTA_ROOT != 0), (node.tree, node.root_dir), "{node:?}");
            assert_eq!(([a.atime, a.mtime, a.ctime, a.btime], a.change), (node.times, node.change), "{node:?}");
            assert_eq!(
                (a.has_xattr, a.trunc_seq),
                (
                    !node.xattrs.is_empty(),
                    node.truncations.last().map_or(0, |(stamp, _)| *stamp) + node.entries_version
                ),
                "{node:?}"
            );
            match node.kind {
                FileKind::Regular => {
                    assert_eq!(self.rig.content(node.ino), node.data, "{node:?}");
                    let backed = node.backed.iter().filter(|b| **b).count() as u64;
                    let loose = self.rig.filled || self.rig.covered(node.ino);
                    let most = if loose { node.data.len() as u64 } else { backed };
                    assert!((backed..=most).contains(&a.allocated), "{} allocated of {node:?}", a.allocated);
                }
                FileKind::Directory => self.compare_dir(node),
                FileKind::Symlink => {
                    let target = self.rig.read(Read::ReadLink { ino: node.ino });
                    assert_eq!(target, Ok(ReadReply::Target(node.target.clone())));
                }
                _ => {}
            }
            let lists: Vec<_> =
                LISTS.into_iter().zip(&node.lists).filter_map(|(k, l)| Some((k, l.as_ref()?))).collect();
            let others = node.xattrs.keys().map(|k| Bytes::from(k.clone()));
            let names = lists.iter().map(|(k, _)| Bytes::from(*k)).chain(others).collect();
            assert_eq!(self.rig.read(Read::ListXattr { ino: node.ino }), Ok(ReadReply::XattrNames(names)));
            for (k, list) in lists {
                let got = self.rig.read(Read::GetXattr { ino: node.ino, name: k.into() });
                assert_eq!(got, Ok(ReadReply::Xattr(value(list))), "{node:?}");
            }
            for (k, v) in &node.xattrs {
                let got = self.rig.read(Read::GetXattr { ino: node.ino, name: k.clone().into() });
                assert_eq!(got, Ok(ReadReply::Xattr(v.clone().into())));
            }
        }
    }
    fn compare_dir(&self, node: &Node) {
        let mut got = BTreeMap::new();
        let mut after = 0;
        while let Ok(ReadReply::Entries { entries, end, .. }) =
            self.rig.read(Read::ReadDir { ino: node.ino, after, limit: 2, plus: true })
        {
            for e in entries {
                after = e.cookie;
                assert_eq!(e.attr.map(|a| (a.ino, a.kind)), Some((e.ino, e.kind)));
                assert!(got.insert(e.name.to_string(), e.ino).is_none());
            }
            if end {
                break;
            }
        }
        let want = node.names.iter().map(|(k, n)| (k.clone(), self.m.nodes[*n].ino)).collect::<BTreeMap<_, _>>();
        assert_eq!(got, want, "{node:?}");
        if node.nlink > 0 {
            for s in NAMES {
                assert_eq!(self.rig.lookup(node.ino, s), want.get(s).copied());
            }
        }
    }
}

/// A leader's background work and a restart from a checkpoint, at any time.
fn meanwhile(run: &mut Run, x: u8, faults: Faults) {
    if x.is_multiple_of(3) {
        run.rig.p = round_trip(&run.rig.p);
        run.rig.p.inject(faults);
    } else {
        run.rig.clear_covers();
    }
}

/// Data only: many commits and truncations of three files.
fn data_steps(run: &mut Run, steps: &[Raw], cut_batch: usize) -> u64 {
    let faults = Faults { cut_batch: Some(cut_batch), ..Faults::default() };
    run.rig.p.inject(faults);
    for a in 0..3 {
        run.step((0, [0, 0, 0, a, 0, 0]));
    }
    let mut covered = 0;
    for (op, x) in steps {
        match op {
            0..=19 => meanwhile(run, x[0], faults),
            20..=39 => run.step((73, *x)),
            40..=44 => run.step((93, *x)),
            45..=49 => run.step((96, *x)),
            _ => run.step((81, *x)),
        }
        covered += u64::from(run.m.nodes.iter().any(|n| run.rig.covered(n.ino)));
        run.compare();
        run.rig.clean();
    }
    while run.rig.clear_covers() {}
    run.compare();
    run.rig.clean();
    covered
}

fn env(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|v| v.parse().ok()).unwrap_or(default)
}

/// Runs `test` on random sequences of steps.
fn random(length: usize, sequences: u64, test: impl Fn(Vec<Raw>)) {
    let (seed, cases) = (env("FUSEFS_SEED", 1), env("FUSEFS_SEQUENCES", sequences) as u32);
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&seed.to_le_bytes());
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
    let steps = prop::collection::vec((0u8..100, any::<[u8; 6]>()), 1..length);
    let result = runner.run(&steps, |steps| {
        test(steps);
        Ok(())
    });
    if let Err(e) = result {
        panic!("replay with FUSEFS_SEED={seed} FUSEFS_SEQUENCES={cases}: {e}");
    }
}

/// Checks: SEMANTICS permissions.
#[test]
fn sequences_behave_like_the_model() {
    random(80, 2000, |steps| {
        let mut run = Run::new();
        for s in steps {
            run.step(s);
        }
        run.compare();
        run.rig.clean();
        round_trip(&run.rig.p);
    });
}

/// Many directories with quotas. What is counted for each tree is compared with its inodes by fsck.
/// Checks: SEMANTICS quotas.
#[test]
fn trees_with_quotas_behave_like_the_model() {
    random(80, 1000, |steps| {
        let mut run = Run::new();
        for (op, x) in steps {
            run.step((if op % 8 == 0 { 97 } else { op }, x));
        }
        run.compare();
        run.rig.clean();
        round_trip(&run.rig.p);
    });
}

/// The same with a trash: names come back, also into another tree.
/// Checks: SEMANTICS quotas.
#[test]
fn removed_names_come_back_as_in_the_model() {
    random(80, 1000, |steps| {
        let mut run = Run::new();
        run.rig.internal(Internal::SetTrash { keep_ms: 86_400_000, generation: 1 }).unwrap();
        run.m.trash = true;
        for (op, x) in steps {
            run.rig.clock += 11_000_000_000; // what is removed is not temporary
            match op % 8 {
                0 => run.step((97, x)),
                1 | 2 => run.untrash(x),
                _ => run.step((op, x)),
            }
        }
        run.compare();
        run.rig.clean();
        round_trip(&run.rig.p);
    });
}

/// With commands that cut next to nothing, what they leave to later ones is never seen: compared after every step, with
/// background work and restarts in between.
/// Checks: SEMANTICS file-sizes.
#[test]
fn what_a_command_leaves_to_cut_is_never_seen() {
    let covered = std::cell::Cell::new(0);
    random(60, 500, |steps| {
        let cut_batch = 2 + steps.len() % 4;
        covered.set(covered.get() + data_steps(&mut Run::new(), &steps, cut_batch));
    });
    assert!(covered.get() > 0, "no command ever left something");
}
