//! External objects that files use, and files whose external data is to be copied.

use super::{Record, RecordHome};
use crate::codec::{Get, Put};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino,
    external::{ExternalId, ExternalObject},
};

const VERSION: u8 = 1;
/// No hash has this bit.
const EMPTY: u128 = 1 << 127;

/// Key = the object's ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct External {
    pub object: ExternalObject,
    /// Bytes referenced by extents.
    pub live: u64,
}

impl External {
    /// An empty file has no extent that could name its object, so that has a key of the file's own.
    pub(crate) fn key_of_empty(ino: Ino) -> ExternalId {
        ExternalId(EMPTY | u128::from(ino.0))
    }

    /// Inverse of [`External::key_of_empty`].
    pub(crate) fn empty_file(key: ExternalId) -> Option<Ino> {
        (key.0 & EMPTY != 0).then_some(Ino(key.0 as u64))
    }
}

impl Record for External {
    const TREE: u8 = 60;
    type Key = ExternalId;
    fn home(&self, key: &ExternalId) -> RecordHome {
        External::empty_file(*key).map_or(RecordHome::Group, |ino| RecordHome::Key(ino.into()))
    }
    fn encode_key(key: &ExternalId, out: &mut Vec<u8>) {
        out.key128(key.0);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<ExternalId> {
        let mut g = Get(bytes);
        let id = ExternalId(g.key128()?);
        g.end().map(|()| id)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.live).rest(&self.object.encode());
    }
    fn decode(bytes: &[u8]) -> FsResult<External> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        Ok(External { live: g.u64()?, object: ExternalObject::decode(g.rest()).map_err(|_| FsError::Corrupt)? })
    }
}

/// Key = the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueuedCopy {
    /// When it was queued last.
    pub since: Hlc,
    /// An operator waits for it. Otherwise the file was written, and more of it may be overwritten soon.
    pub is_asked: bool,
}

impl Record for QueuedCopy {
    const TREE: u8 = 61;
    type Key = Ino;
    fn home(&self, key: &Ino) -> RecordHome {
        RecordHome::Key((*key).into())
    }
    fn encode_key(key: &Ino, out: &mut Vec<u8>) {
        super::Inode::encode_key(key, out);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<Ino> {
        super::Inode::decode_key(bytes)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.since.0).bool(self.is_asked);
    }
    fn decode(bytes: &[u8]) -> FsResult<QueuedCopy> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let row = QueuedCopy { since: Hlc(g.u64()?), is_asked: g.bool()? };
        g.end().map(|()| row)
    }
}
