//! Files that serve as shared memory, or have done so (owned by `crate::ops::shared_memory`): key = inode.

use super::{Record, RecordHome, wire::Wire};
use crate::codec::{Get, Put};
use fusefs_types::{FsResult, Ino, SessionId, ops::SHARED_MEMORY_LEVEL};

const VERSION: u8 = 1;

/// Both sessions hold a lock on the file. The default value is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SharedMemory {
    /// The only session that gets locks on the file.
    pub holder: Option<SessionId>,
    /// A session that has stored into the file under an exclusive marker lock.
    pub initializer: Option<SessionId>,
    /// The file has had a holder.
    pub has_served: bool,
}

impl Record for SharedMemory {
    const TREE: u8 = 62;
    const LEVEL: u32 = SHARED_MEMORY_LEVEL;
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
        out.u8(VERSION).bool(self.has_served);
        (self.holder, self.initializer).put(out);
    }
    fn decode(bytes: &[u8]) -> FsResult<SharedMemory> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let (has_served, (holder, initializer)) = (g.bool()?, Wire::get(&mut g)?);
        g.end().map(|()| SharedMemory { holder, initializer, has_served })
    }
}
