//! Stored reply (owned by `crate::session`): key = (session, op id) in the order of acknowledgements.

use super::{Record, RecordHome, wire::Wire};
use crate::codec::{Get, Put};
use fusefs_types::{
    FsError, FsResult, SessionId,
    ids::{MountId, OpId, Origin},
    ops::WriteReply,
};

const VERSION: u8 = 1;

/// Whose reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplyKey {
    pub session: SessionId,
    /// Operation.
    pub op: OpId,
}

/// What became of the operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredOutcome {
    /// Finished.
    Done(Result<WriteReply, FsError>),
    /// Transaction `seq` of this partition is working on it.
    Running(u64),
}

/// The stored reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredReply {
    /// Fingerprint of the request.
    pub fingerprint: u64,
    /// The reply.
    pub outcome: StoredOutcome,
}

impl Record for StoredReply {
    const TREE: u8 = 9;
    type Key = ReplyKey;
    fn home(&self, _: &ReplyKey) -> RecordHome {
        RecordHome::Session
    }
    fn encode_key(key: &ReplyKey, out: &mut Vec<u8>) {
        let op = &key.op;
        out.key128(key.session.0).key128(op.mount.0).u8(op.origin as u8).key64(op.number).key32(op.step);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<ReplyKey> {
        let mut g = Get(bytes);
        let (session, mount) = (SessionId(g.key128()?), MountId(g.key128()?));
        let op = OpId { mount, origin: Origin::get(&mut g)?, number: g.key64()?, step: g.key32()? };
        g.end().map(|()| ReplyKey { session, op })
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.fingerprint);
        match &self.outcome {
            StoredOutcome::Done(result) => {
                out.u8(0);
                result.put(out);
            }
            StoredOutcome::Running(seq) => _ = out.u8(1).u64(*seq),
        }
    }
    fn decode(bytes: &[u8]) -> FsResult<StoredReply> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let fingerprint = g.u64()?;
        let outcome = match g.u8()? {
            0 => StoredOutcome::Done(Wire::get(&mut g)?),
            1 => StoredOutcome::Running(g.u64()?),
            _ => return Err(FsError::Corrupt),
        };
        g.end().map(|()| StoredReply { fingerprint, outcome })
    }
}
