//! Ended session that has left something behind (owned by `crate::session`): key = session id.

use super::{Record, RecordHome};
use crate::codec::{Get, Put};
use fusefs_types::{FsResult, SessionId};

const VERSION: u8 = 1;

/// How far the clearing up has come.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Leaving {
    /// Table that is walked; the meaning of the numbers is `crate::session::leave`'s.
    pub step: u8,
    /// Encoded key of the next record to look at; empty = the first.
    pub from: Vec<u8>,
}

impl Record for Leaving {
    const TREE: u8 = 19;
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
        out.u8(VERSION).u8(self.step).rest(&self.from);
    }
    fn decode(bytes: &[u8]) -> FsResult<Leaving> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        Ok(Leaving { step: g.u8()?, from: g.rest().to_vec() })
    }
}
