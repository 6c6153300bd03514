//! Session in this partition (owned by `crate::session`): key = session id.

use super::{Record, RecordHome, wire::Wire};
use crate::codec::{Get, Put};
use fusefs_types::{
    FsResult, Hlc, SessionId, Token,
    ids::{AckRange, MountId, Origin},
};

/// Of sessions that have had a delegation.
const VERSION: u8 = 2;
/// Of all others: earlier binaries read them.
const VERSION_PLAIN: u8 = 1;

/// A session that was attached here.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Session {
    /// Highest token seen.
    pub token: Token,
    /// Stamp of the attachment.
    pub since: Hlc,
    /// None while it lives; then when it ended and whether it was revoked.
    pub ended: Option<(Hlc, bool)>,
    /// Stored replies.
    pub replies: u32,
    /// Acknowledged number ranges, sorted and merged per (mount, origin).
    pub acked: Vec<AckRange>,
    /// Its newest delegation, 0 = it never had one.
    pub delegation: u64,
}

impl Record for Session {
    const TREE: u8 = 8;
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
        out.u8(if self.delegation == 0 { VERSION_PLAIN } else { VERSION });
        self.token.put(out);
        self.since.put(out);
        self.ended.put(out);
        out.u32(self.replies).u32(self.acked.len() as u32);
        for a in &self.acked {
            a.mount.put(out);
            a.origin.put(out);
            out.u64(a.first).u64(a.last);
        }
        if self.delegation != 0 {
            out.u64(self.delegation);
        }
    }
    fn decode(bytes: &[u8]) -> FsResult<Session> {
        let mut g = Get(bytes);
        let version = g.version(VERSION)?;
        let (token, since, ended, replies) = (Wire::get(&mut g)?, Wire::get(&mut g)?, Wire::get(&mut g)?, g.u32()?);
        let mut acked = Vec::new();
        for _ in 0..g.count(33)? {
            let (mount, origin) = (MountId::get(&mut g)?, Origin::get(&mut g)?);
            acked.push(AckRange { mount, origin, first: g.u64()?, last: g.u64()? });
        }
        let delegation = if version == VERSION { g.u64()? } else { 0 };
        g.end().map(|()| Session { token, since, ended, replies, acked, delegation })
    }
}
