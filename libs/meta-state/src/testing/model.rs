//! The reference: one tree, one operation at a time. Errors are sets, because an operation that fails for two reasons
//! may name either. A link count of [`NLINK_UNKNOWN`] in a reply says nothing: a client has removed a name locally, and
//! the partition that counts the links had not learned of it.

use fusefs_types::{
    FsError, FsResult, Ino, Name,
    ops::{NLINK_UNKNOWN, NewNode, RenameMode, Write, WriteReply},
};
use std::collections::BTreeMap;

/// An inode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Node {
    /// Whether it is a directory.
    pub dir: bool,
    /// Link count.
    pub nlink: u32,
    /// Number of the directory that has it; 0 for a file.
    pub parent: u64,
    /// Names of a directory, and the inodes behind them.
    pub entries: BTreeMap<Vec<u8>, u64>,
}

/// Inodes with at least one name (and the root), by number.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Model(pub BTreeMap<u64, Node>);

fn key(name: &Name) -> Vec<u8> {
    name.as_bytes().to_vec()
}

impl Default for Model {
    fn default() -> Model {
        Model::new()
    }
}

impl Model {
    /// A tree with nothing but the root.
    pub fn new() -> Model {
        let root = Node { dir: true, nlink: 2, parent: 1, entries: BTreeMap::new() };
        Model(BTreeMap::from([(1, root)]))
    }
    fn dir(&self, ino: Ino, errors: &mut Vec<FsError>) -> bool {
        match self.0.get(&ino.0) {
            Some(n) if n.dir => true,
            Some(_) => {
                errors.push(FsError::NotDirectory);
                false
            }
            None => {
                errors.push(FsError::NotFound);
                false
            }
        }
    }
    /// The inode behind a name.
    pub fn lookup(&self, parent: Ino, name: &Name) -> Option<u64> {
        self.0.get(&parent.0)?.entries.get(&key(name)).copied()
    }
    /// Link count; 0 = gone.
    pub fn nlink(&self, ino: Ino) -> u32 {
        self.0.get(&ino.0).map_or(0, |n| n.nlink)
    }
    fn below(&self, top: u64, mut at: u64) -> bool {
        for _ in 0..1000 {
            if at == top {
                return true;
            }
            if at == 1 {
                return false;
            }
            match self.0.get(&at) {
                Some(n) => at = n.parent,
                None => return false,
            }
        }
        true
    }
    fn add(&mut self, parent: Ino, name: &Name, ino: u64) {
        let dir = self.0[&ino].dir;
        if let Some(p) = self.0.get_mut(&parent.0) {
            p.entries.insert(key(name), ino);
            p.nlink += u32::from(dir);
        }
        if let (true, Some(n)) = (dir, self.0.get_mut(&ino)) {
            n.parent = parent.0;
        }
    }
    fn cut(&mut self, parent: Ino, name: &Name, drop: bool) -> u32 {
        let Some(ino) = self.0.get_mut(&parent.0).and_then(|p| p.entries.remove(&key(name))) else { return 0 };
        let dir = self.0[&ino].dir;
        if dir && let Some(p) = self.0.get_mut(&parent.0) {
            p.nlink -= 1;
        }
        if !drop {
            return 0;
        }
        let left = if dir { 0 } else { self.0[&ino].nlink - 1 };
        if left == 0 {
            self.0.remove(&ino);
        } else if let Some(n) = self.0.get_mut(&ino) {
            n.nlink = left;
        }
        left
    }
    /// Executes `write` if `seen` is a possible reply here; false if it is not.
    pub fn step(&mut self, write: &Write, seen: &FsResult<WriteReply>) -> bool {
        let mut e = Vec::new();
        match write {
            Write::Create(x) => {
                if self.dir(x.parent, &mut e) && self.lookup(x.parent, &x.name).is_some() {
                    e.push(FsError::Exists);
                }
                let Ok(WriteReply::Created { attr, .. }) = seen else { return failed(&e, seen) };
                if !e.is_empty() || self.0.contains_key(&attr.ino.0) {
                    return false;
                }
                let dir = x.node == NewNode::Directory;
                let nlink = if dir { 2 } else { 1 };
                self.0.insert(attr.ino.0, Node { dir, nlink, parent: 0, entries: BTreeMap::new() });
                self.add(x.parent, &x.name, attr.ino.0);
                attr.nlink == nlink
            }
            Write::Link(x) => {
                if self.dir(x.parent, &mut e) && self.lookup(x.parent, &x.name).is_some() {
                    e.push(FsError::Exists);
                }
                let is_late = matches!(seen, Ok(WriteReply::Linked { attr, .. }) if attr.nlink == NLINK_UNKNOWN);
                match self.0.get(&x.ino.0) {
                    // It got this name before the partition learned that its last one was gone.
                    None if is_late => _ = self.0.insert(x.ino.0, Node::default()),
                    None => e.extend([FsError::NotFound, FsError::NotPermitted]), // it may have been a directory
                    Some(n) if n.dir => e.push(FsError::NotPermitted),
                    _ => {}
                }
                let Ok(WriteReply::Linked { attr, .. }) = seen else { return failed(&e, seen) };
                if !e.is_empty() {
                    return false;
                }
                if let Some(n) = self.0.get_mut(&x.ino.0) {
                    n.nlink += 1;
                }
                self.add(x.parent, &x.name, x.ino.0);
                attr.ino == x.ino && (is_late || attr.nlink == self.nlink(x.ino))
            }
            Write::Unlink(x) => {
                let found = if self.dir(x.parent, &mut e) { self.lookup(x.parent, &x.name) } else { None };
                match found.and_then(|i| self.0.get(&i)) {
                    None => e.push(FsError::NotFound),
                    Some(n) if n.dir && !x.directory => e.push(FsError::IsDirectory),
                    Some(n) if !n.dir && x.directory => e.push(FsError::NotDirectory),
                    Some(n) if n.dir && !n.entries.is_empty() => e.push(FsError::NotEmpty),
                    _ => {}
                }
                let Ok(WriteReply::Unlinked { ino, nlink, .. }) = seen else { return failed(&e, seen) };
                let fits = |left| left == *nlink || *nlink == NLINK_UNKNOWN;
                e.is_empty() && found == Some(ino.0) && fits(self.cut(x.parent, &x.name, true))
            }
            Write::Rename(x) => self.rename(x, seen),
            _ => false,
        }
    }
    fn rename(&mut self, x: &fusefs_types::ops::Rename, seen: &FsResult<WriteReply>) -> bool {
        let mut e = Vec::new();
        let from = if self.dir(x.parent, &mut e) { self.lookup(x.parent, &x.name) } else { None };
        let to = if self.dir(x.new_parent, &mut e) { self.lookup(x.new_parent, &x.new_name) } else { None };
        let Some(moved) = from else {
            e.push(FsError::NotFound);
            return failed(&e, seen);
        };
        let (no_replace, exchange) = (x.mode.keeps_target(), x.mode == RenameMode::Exchange);
        if to == Some(moved) && !no_replace {
            return e.is_empty() && *seen == Ok(WriteReply::Renamed { ino: Ino(moved), replaced: None });
        }
        let dir = self.0[&moved].dir;
        if dir && self.below(moved, x.new_parent.0) {
            e.push(FsError::Invalid);
        }
        if let (true, Some(other)) = (exchange, to) {
            if self.0[&other].dir && self.below(other, x.parent.0) {
                e.push(FsError::Invalid);
            }
        } else if exchange {
            e.push(FsError::NotFound);
        } else if let Some(n) = to.map(|t| &self.0[&t]) {
            if no_replace {
                e.push(FsError::Exists);
            }
            match (dir, n.dir) {
                (true, false) => e.push(FsError::NotDirectory),
                (false, true) => e.push(FsError::IsDirectory),
                (true, true) if !n.entries.is_empty() => e.push(FsError::NotEmpty),
                _ => {}
            }
        }
        let (ino, replaced, whiteout) = match seen {
            Ok(WriteReply::Renamed { ino, replaced }) => (ino, replaced, None),
            Ok(WriteReply::WhitedOut { ino, replaced, whiteout }) => (ino, replaced, Some(whiteout.0)),
            _ => return failed(&e, seen),
        };
        let leaves = matches!(x.mode, RenameMode::Whiteout { .. });
        let known = whiteout.is_some_and(|w| self.0.contains_key(&w));
        if !e.is_empty() || ino.0 != moved || replaced.map(|i| i.0) != to || leaves != whiteout.is_some() || known {
            return false;
        }
        if to.is_some() {
            self.cut(x.new_parent, &x.new_name, !exchange);
        }
        self.cut(x.parent, &x.name, false);
        self.add(x.new_parent, &x.new_name, moved);
        if let (true, Some(other)) = (exchange, to) {
            self.add(x.parent, &x.name, other);
        }
        if let Some(whiteout) = whiteout {
            self.0.insert(whiteout, Node { dir: false, nlink: 1, parent: 0, entries: BTreeMap::new() });
            self.add(x.parent, &x.name, whiteout);
        }
        true
    }
}

fn failed(possible: &[FsError], seen: &FsResult<WriteReply>) -> bool {
    matches!(seen, Err(e) if possible.contains(e))
}
