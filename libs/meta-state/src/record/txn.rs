//! Transactions (owned by `crate::txn`): the coordinator's record under its number, a participant's row under
//! (coordinator, number, part).

use super::{Record, RecordHome, wire::Wire};
use crate::codec::{Get, Put};
use bytes::Bytes;
use fusefs_types::{
    FsError, FsResult, PartitionId, RangeKey, SessionId, Token,
    ids::OpId,
    ops::Write,
    txn::{PartReply, TxnId, TxnPart},
};

const VERSION: u8 = 1;
/// Of a [`TxnRecord`] that ends with the default access control list of a new directory.
const VERSION_WITH_ACL: u8 = 2;

/// How far a transaction is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnState {
    /// Asking participants.
    Preparing,
    /// All prepared; the ancestry of a directory move is being checked.
    Ancestry,
    /// Decided: every part commits.
    Committed,
    /// Decided: every part aborts, for this error. None = the request changes nothing, and succeeds.
    Aborted(Option<FsError>),
}

/// A tag byte, then the error. A state without one has its place, too.
impl Wire for TxnState {
    fn put(&self, out: &mut Vec<u8>) {
        let (tag, error) = match *self {
            TxnState::Preparing => (0, None),
            TxnState::Ancestry => (1, None),
            TxnState::Committed => (2, None),
            TxnState::Aborted(error) => (3, error),
        };
        out.u8(tag);
        error.put(out);
    }
    fn get(g: &mut Get<'_>) -> FsResult<TxnState> {
        match (g.u8()?, Option::<FsError>::get(g)?) {
            (0, None) => Ok(TxnState::Preparing),
            (1, None) => Ok(TxnState::Ancestry),
            (2, None) => Ok(TxnState::Committed),
            (3, error) => Ok(TxnState::Aborted(error)),
            _ => Err(FsError::Corrupt),
        }
    }
}

/// How far a part of a transaction is, with the participant's latest reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartState {
    /// Not asked yet.
    Held,
    /// Prepare may have been sent.
    Asked,
    /// Execute may have been sent: the participant decides.
    Delegated,
    /// Prepared by another partition.
    Ready(PartReply),
    /// Prepared here.
    Local(PartReply),
    /// Nothing more to do. None = it was never prepared.
    Closed(Option<PartReply>),
}

impl PartState {
    /// Latest reply.
    pub fn reply(&self) -> Option<&PartReply> {
        match self {
            PartState::Held | PartState::Asked | PartState::Delegated => None,
            PartState::Ready(reply) | PartState::Local(reply) => Some(reply),
            PartState::Closed(reply) => reply.as_ref(),
        }
    }
    /// Closes the part, which keeps its latest reply.
    pub(crate) fn close(&mut self) {
        *self = PartState::Closed(self.reply().cloned());
    }
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self, PartState::Closed(_))
    }
}

/// A tag byte, then the reply. A state without a reply has a place for one, too.
impl Wire for PartState {
    fn put(&self, out: &mut Vec<u8>) {
        out.u8(match self {
            PartState::Held => 0,
            PartState::Asked => 1,
            PartState::Delegated => 2,
            PartState::Ready(_) => 3,
            PartState::Local(_) => 4,
            PartState::Closed(_) => 5,
        });
        out.bool(self.reply().is_some());
        if let Some(reply) = self.reply() {
            reply.put(out);
        }
    }
    fn get(g: &mut Get<'_>) -> FsResult<PartState> {
        match (g.u8()?, Option::<PartReply>::get(g)?) {
            (0, None) => Ok(PartState::Held),
            (1, None) => Ok(PartState::Asked),
            (2, None) => Ok(PartState::Delegated),
            (3, Some(reply)) => Ok(PartState::Ready(reply)),
            (4, Some(reply)) => Ok(PartState::Local(reply)),
            (5, reply) => Ok(PartState::Closed(reply)),
            _ => Err(FsError::Corrupt),
        }
    }
}

/// Coordinator's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnRecord {
    /// Session that asked.
    pub session: SessionId,
    /// Its token then.
    pub token: Token,
    /// Operation id.
    pub op: OpId,
    /// Request.
    pub write: Write,
    /// Recorded choice of a spilled mkdir.
    pub spill_to: Option<RangeKey>,
    /// How far it is.
    pub state: TxnState,
    /// Its parts, and how far each one is.
    pub parts: Vec<(TxnPart, PartState)>,
}

impl Record for TxnRecord {
    const TREE: u8 = 14;
    type Key = u64;
    fn home(&self, _: &u64) -> RecordHome {
        RecordHome::Group
    }
    fn encode_key(key: &u64, out: &mut Vec<u8>) {
        out.key64(*key);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<u64> {
        let mut g = Get(bytes);
        let key = g.key64()?;
        g.end().map(|()| key)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        let list = self.parts.iter().find_map(|(part, _)| match part {
            TxnPart::MakeDirectory { default_acl, .. } if !default_acl.is_empty() => Some(default_acl),
            _ => None,
        });
        out.u8(if list.is_some() { VERSION_WITH_ACL } else { VERSION });
        self.session.put(out);
        self.token.put(out);
        self.op.put(out);
        self.write.put(out);
        self.spill_to.put(out);
        self.state.put(out);
        self.parts.put(out);
        if let Some(list) = list {
            list.put(out);
        }
    }
    fn decode(bytes: &[u8]) -> FsResult<TxnRecord> {
        let mut g = Get(bytes);
        let version = g.version(VERSION_WITH_ACL)?;
        let mut record = TxnRecord {
            session: Wire::get(&mut g)?,
            token: Wire::get(&mut g)?,
            op: Wire::get(&mut g)?,
            write: Wire::get(&mut g)?,
            spill_to: Wire::get(&mut g)?,
            state: Wire::get(&mut g)?,
            parts: Wire::get(&mut g)?,
        };
        if version == VERSION_WITH_ACL {
            let list = Bytes::get(&mut g)?;
            for (part, _) in &mut record.parts {
                if let TxnPart::MakeDirectory { default_acl, .. } = part {
                    default_acl.clone_from(&list);
                }
            }
        }
        g.end().map(|()| record)
    }
}

/// Whose part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ParticipantKey {
    /// Transaction.
    pub txn: TxnId,
    pub part: u32,
}

/// Participant's row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Participant {
    /// Checked and locked.
    Prepared(TxnPart, PartReply),
    /// Done with this reply.
    Done(PartReply),
    /// Refused or aborted, for ever.
    Refused(FsError),
    /// Under number 0 of a coordinator: its acknowledgement floor.
    Floor(u64),
}

impl Record for Participant {
    const TREE: u8 = 15;
    type Key = ParticipantKey;
    fn home(&self, _: &ParticipantKey) -> RecordHome {
        RecordHome::Group
    }
    fn encode_key(key: &ParticipantKey, out: &mut Vec<u8>) {
        out.key64(key.txn.coordinator.0).key64(key.txn.seq).key32(key.part);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<ParticipantKey> {
        let mut g = Get(bytes);
        let txn = TxnId { coordinator: PartitionId(g.key64()?), seq: g.key64()? };
        let key = ParticipantKey { txn, part: g.key32()? };
        g.end().map(|()| key)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION);
        match self {
            Participant::Prepared(part, reply) => {
                out.u8(0);
                part.put(out);
                reply.put(out);
            }
            Participant::Done(reply) => {
                out.u8(1);
                reply.put(out);
            }
            Participant::Refused(e) => {
                out.u8(2);
                e.put(out);
            }
            Participant::Floor(floor) => _ = out.u8(3).u64(*floor),
        }
    }
    fn decode(bytes: &[u8]) -> FsResult<Participant> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let row = match g.u8()? {
            0 => Participant::Prepared(Wire::get(&mut g)?, Wire::get(&mut g)?),
            1 => Participant::Done(Wire::get(&mut g)?),
            2 => Participant::Refused(Wire::get(&mut g)?),
            3 => Participant::Floor(g.u64()?),
            _ => return Err(FsError::Corrupt),
        };
        g.end().map(|()| row)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(value: &impl Wire) -> Vec<u8> {
        let mut out = Vec::new();
        value.put(&mut out);
        out
    }

    /// Each state has one encoding, which older and newer metanodes read.
    #[test]
    fn states_of_transactions_keep_their_bytes() {
        let refused = FsError::Exists;
        let [low, high] = refused.code().to_le_bytes();
        let states: [(TxnState, &[u8]); 5] = [
            (TxnState::Preparing, &[0, 0]),
            (TxnState::Ancestry, &[1, 0]),
            (TxnState::Committed, &[2, 0]),
            (TxnState::Aborted(None), &[3, 0]),
            (TxnState::Aborted(Some(refused)), &[3, 1, low, high]),
        ];
        for (state, stored) in states {
            assert_eq!(bytes(&state), stored, "{state:?}");
            assert_eq!(TxnState::get(&mut Get(stored)), Ok(state));
        }
        assert_eq!(TxnState::get(&mut Get(&[4, 0])), Err(FsError::Corrupt));
        assert_eq!(TxnState::get(&mut Get(&[0, 1, low, high])), Err(FsError::Corrupt), "it cannot have failed yet");
    }

    #[test]
    fn states_of_parts_keep_their_bytes() {
        let reply = PartReply { done: true, existing: None, attr: None };
        let states: [(PartState, &[u8]); 7] = [
            (PartState::Held, &[0, 0]),
            (PartState::Asked, &[1, 0]),
            (PartState::Delegated, &[2, 0]),
            (PartState::Ready(reply.clone()), &[3, 1, 1, 0, 0]),
            (PartState::Local(reply.clone()), &[4, 1, 1, 0, 0]),
            (PartState::Closed(None), &[5, 0]),
            (PartState::Closed(Some(reply)), &[5, 1, 1, 0, 0]),
        ];
        for (state, stored) in states {
            assert_eq!(bytes(&state), stored, "{state:?}");
            assert_eq!(PartState::get(&mut Get(stored)), Ok(state));
        }
        assert_eq!(PartState::get(&mut Get(&[6, 0])), Err(FsError::Corrupt));
        assert_eq!(PartState::get(&mut Get(&[3, 0])), Err(FsError::Corrupt), "prepared without an answer");
    }
}
