//! Inline bytes: key = (log index, n) names one put into the partition's blob file; the bytes themselves are never in a
//! tree (PROTOCOL 34).

use super::{Record, RecordHome};
use crate::codec::{Get, Put};
use fusefs_types::{FsResult, Source};

const VERSION: u8 = 1;

/// Name of one put.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BlobKey {
    /// Log index of the command.
    pub index: u64,
    /// Position of the command in its entry << 16 | item of the command, and [`BlobKey::STAGED`].
    pub n: u32,
}

impl BlobKey {
    /// Set in `n` for the puts of a staged command.
    pub const STAGED: u32 = Source::STAGED;

    /// Whether these bytes wait for a pack.
    pub fn is_staged(source: Source) -> bool {
        source.is_staged()
    }
}

/// Its length and what is still referenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blob {
    /// Bytes put.
    pub len: u32,
    /// Bytes referenced by extents, at least 1.
    pub live: u32,
}

impl Record for Blob {
    const TREE: u8 = 7;
    type Key = BlobKey;
    fn home(&self, _: &BlobKey) -> RecordHome {
        RecordHome::Group
    }
    fn encode_key(key: &BlobKey, out: &mut Vec<u8>) {
        out.key64(key.index).key32(key.n);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<BlobKey> {
        let mut g = Get(bytes);
        let key = BlobKey { index: g.key64()?, n: g.key32()? };
        g.end().map(|()| key)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u32(self.len).u32(self.live);
    }
    fn decode(bytes: &[u8]) -> FsResult<Blob> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let blob = Blob { len: g.u32()?, live: g.u32()? };
        g.end().map(|()| blob)
    }
}
