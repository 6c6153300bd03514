//! Covers (owned by `crate::ops::covers`): ranges of a file whose stored extents no reader sees any more, because there
//! were too many for the command that replaced them to cut. Covers of one file never overlap, and no stored extent lies
//! across an end of a cover.

use super::{ExtentKey, Record, RecordHome, StoredExtent};
use crate::codec::{Get, Put};
use fusefs_types::{Extent, FsResult, Ino};

const VERSION: u8 = 1;

/// What readers see in the range `[key.offset, to)`, instead of the extents stored there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cover {
    /// End of the range.
    pub to: u64,
    /// Data of the whole range; its length is that of the range. None: a hole.
    pub data: Option<StoredExtent>,
}

impl Record for Cover {
    const TREE: u8 = 17;
    type Key = ExtentKey;
    fn home(&self, key: &ExtentKey) -> RecordHome {
        RecordHome::Key(key.ino.into())
    }
    fn encode_key(key: &ExtentKey, out: &mut Vec<u8>) {
        StoredExtent::encode_key(key, out);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<ExtentKey> {
        StoredExtent::decode_key(bytes)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.to).bool(self.data.is_some());
        if let Some(data) = &self.data {
            data.encode(out);
        }
    }
    fn decode(bytes: &[u8]) -> FsResult<Cover> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let to = g.u64()?;
        let data = if g.bool()? { Some(StoredExtent::decode(g.rest())?) } else { None };
        g.end().map(|()| Cover { to, data })
    }
}

/// A file that has covers: key = inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Covered {
    /// Bytes under all its extents: stored ones, seen or not, and data of covers.
    pub bytes: u64,
    /// Number of its covers, at least 1.
    pub covers: u32,
}

impl Record for Covered {
    const TREE: u8 = 18;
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
        out.u8(VERSION).u64(self.bytes).u32(self.covers);
    }
    fn decode(bytes: &[u8]) -> FsResult<Covered> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let covered = Covered { bytes: g.u64()?, covers: g.u32()? };
        g.end().map(|()| covered)
    }
}

impl Cover {
    /// Data as an extent, when there is any.
    pub fn extent(&self, offset: u64) -> Option<Extent> {
        self.data.map(|d| d.at(offset))
    }
    /// Whether it hides everything in its range and shows nothing.
    pub fn is_hole(&self) -> bool {
        self.data.is_none()
    }
}
