//! What a resting session holds open here (owned by `crate::gc`): key = session id.

use super::{Record, RecordHome, wire::Wire};
use crate::codec::{Get, Put};
use fusefs_types::{FsResult, Ino, SessionId};

const VERSION: u8 = 1;

/// What a leader said last about a session.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Resting {
    /// As in [`fusefs_types::txn::Rest::number`].
    pub number: u64,
    /// Inodes open there, all of them; None = it may open any.
    pub held: Option<Vec<Ino>>,
    /// As in [`fusefs_types::txn::Rest::order`].
    pub order: u64,
}

impl Record for Resting {
    const TREE: u8 = 20;
    type Key = SessionId;
    fn home(&self, _: &SessionId) -> RecordHome {
        RecordHome::Session
    }
    fn encode_key(key: &SessionId, out: &mut Vec<u8>) {
        out.key128(key.0);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<SessionId> {
        let mut g = Get(bytes);
        let id = SessionId(g.key128()?);
        g.end().map(|()| id)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.number).u64(self.order);
        self.held.as_ref().map(|inos| inos.iter().map(|i| i.0).collect::<Vec<u64>>()).put(out);
    }
    fn decode(bytes: &[u8]) -> FsResult<Resting> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let (number, order, held) = (g.u64()?, g.u64()?, Option::<Vec<u64>>::get(&mut g)?);
        g.end().map(|()| Resting { number, held: held.map(|inos| inos.into_iter().map(Ino).collect()), order })
    }
}
