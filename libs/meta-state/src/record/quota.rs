//! Trees with a quota (owned by `crate::ops::quota`): key = number of the tree. And directories with entries that may
//! belong to another tree: key = inode.

use super::{Inode, Record, RecordHome};
use crate::codec::{Get, Put};
use fusefs_types::{FsResult, Hlc, Ino, quota::Amount};

const VERSION: u8 = 1;

/// A tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// Its quota root and its limit, in the partition of the volume's root. `Ino(0)` elsewhere, and without a limit.
    pub root_dir: Ino,
    pub limit: Amount,
    /// What its inodes use here.
    pub used: Amount,
}

impl Record for Quota {
    const TREE: u8 = 29;
    type Key = u32;
    fn home(&self, _: &u32) -> RecordHome {
        RecordHome::Group
    }
    fn encode_key(key: &u32, out: &mut Vec<u8>) {
        out.key32(*key);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<u32> {
        let mut g = Get(bytes);
        let project = g.key32()?;
        g.end().map(|()| project)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.root_dir.0);
        for amount in [self.limit, self.used] {
            out.u64(amount.bytes).u64(amount.inodes);
        }
    }
    fn decode(bytes: &[u8]) -> FsResult<Quota> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let root_dir = Ino(g.u64()?);
        let limit = Amount { bytes: g.u64()?, inodes: g.u64()? };
        let used = Amount { bytes: g.u64()?, inodes: g.u64()? };
        g.end().map(|()| Quota { root_dir, limit, used })
    }
}

/// What an inode counts for its tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Charge {
    /// Number of the tree.
    pub project: u32,
    /// See [`Inode::charged_bytes`].
    pub bytes: u64,
}

impl Charge {
    /// None: it is in no tree.
    pub fn of(inode: &Inode) -> Option<Charge> {
        (inode.project != 0).then_some(Charge { project: inode.project, bytes: inode.charged_bytes() })
    }
}

/// A directory that got into another tree with its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unsorted {
    /// Entries from this readdir cookie on may still belong to another tree.
    pub from: u64,
    /// Stamp of the command that made the row.
    pub since: Hlc,
}

impl Record for Unsorted {
    const TREE: u8 = 30;
    type Key = Ino;
    fn home(&self, key: &Ino) -> RecordHome {
        RecordHome::Key((*key).into())
    }
    fn encode_key(key: &Ino, out: &mut Vec<u8>) {
        out.key64(key.0);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<Ino> {
        let mut g = Get(bytes);
        let ino = Ino(g.key64()?);
        g.end().map(|()| ino)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.from).u64(self.since.0);
    }
    fn decode(bytes: &[u8]) -> FsResult<Unsorted> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let row = Unsorted { from: g.u64()?, since: Hlc(g.u64()?) };
        g.end().map(|()| row)
    }
}
