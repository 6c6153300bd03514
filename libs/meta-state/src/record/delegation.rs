//! Delegation (owned by `crate::delegate`): key = its number, the stamp of the command that began it. No stamp comes
//! twice, also not after a recovery that lost commands.

use super::{Record, RecordHome, wire::Wire};
use crate::codec::{Get, Put};
use fusefs_types::{FsError, FsResult, Hlc, SessionId, Token, write_behind::DelegationEnd};

const VERSION: u8 = 1;

/// A session's delegation. The directories themselves say which belong to it ([`super::Inode::delegation`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegation {
    /// The delegate.
    pub session: SessionId,
    /// Token of the client process that began it.
    pub token: Token,
    /// The session's delegation before this one, 0 = none. It has ended. Its record stays until the next one begins, so
    /// that a late batch learns what became of it.
    pub before: u64,
    /// Highest sequence number of a write-behind operation that was applied, 0 = none was.
    pub watermark: u64,
    /// Feature level at which the client executes write-behind operations.
    pub level: u32,
    /// None while it lives.
    pub over: Option<DelegationEnd>,
    /// Numbers that only its new inodes get, `[next, end)`.
    pub numbers: Vec<(u64, u64)>,
    /// Stored only if it is not the default, which takes feature level 10.
    pub late: LateChanges,
}

/// How the merge of a revoked delegate's operations stands (`crate::history`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LateChanges {
    /// When the delegation was revoked or, while it lives, became outdated by a recovery; 0 = neither.
    pub revoked: Hlc,
    /// Operations that met a change of another session.
    pub conflicts: u32,
    /// A name or data was left out. A later removal may have relied on it, so no file is removed any more.
    pub spares: bool,
}

impl Delegation {
    /// This delegation after its end. Numbers that are left then are never given out, but a revoked delegate may still
    /// send its write-behind operations.
    pub(crate) fn ended(self, end: DelegationEnd) -> Delegation {
        let numbers = if end == DelegationEnd::Revoked { self.numbers } else { Vec::new() };
        Delegation { over: Some(end), numbers, ..self }
    }
}

impl Record for Delegation {
    const TREE: u8 = 50;
    type Key = u64;
    fn home(&self, _: &u64) -> RecordHome {
        RecordHome::Session
    }
    fn encode_key(key: &u64, out: &mut Vec<u8>) {
        out.key64(*key);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<u64> {
        let mut g = Get(bytes);
        let number = g.key64()?;
        g.end().map(|()| number)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u128(self.session.0);
        self.token.put(out);
        out.u64(self.before).u64(self.watermark).u32(self.level).u8(self.over.map_or(0, |end| end as u8));
        self.numbers.put(out);
        if self.late != LateChanges::default() {
            out.u64(self.late.revoked.0).u32(self.late.conflicts).bool(self.late.spares);
        }
    }
    fn decode(bytes: &[u8]) -> FsResult<Delegation> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let (session, token) = (SessionId(g.u128()?), Wire::get(&mut g)?);
        let (before, watermark, level) = (g.u64()?, g.u64()?, g.u32()?);
        let over = match g.u8()? {
            0 => None,
            code => Some(DelegationEnd::from_code(code).ok_or(FsError::Corrupt)?),
        };
        let numbers = Wire::get(&mut g)?;
        let late = match g.0.is_empty() {
            true => LateChanges::default(),
            false => LateChanges { revoked: Hlc(g.u64()?), conflicts: g.u32()?, spares: g.bool()? },
        };
        g.end().map(|()| Delegation { session, token, before, watermark, level, over, numbers, late })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::{Inode, Session};
    use fusefs_types::{FileKind, ids::Incarnation};

    fn stored<R: Record>(record: &R) -> Vec<u8> {
        let mut out = Vec::new();
        record.encode(&mut out);
        out
    }

    #[test]
    fn a_delegation_keeps_its_bytes() {
        let token = Token { attach: 2, incarnation: Incarnation(3) };
        let over = Some(DelegationEnd::Revoked);
        let (numbers, late) = (vec![(8, 9)], LateChanges::default());
        let d = Delegation { session: SessionId(1), token, before: 4, watermark: 5, level: 7, over, numbers, late };
        let mut wanted = vec![1u8];
        wanted.u128(1).u64(2).u32(3).u64(4).u64(5).u32(7).u8(2).u32(1).u64(8).u64(9);
        assert_eq!(stored(&d), wanted);
        let merging = Delegation { late: LateChanges { revoked: Hlc(6), conflicts: 2, spares: true }, ..d.clone() };
        assert_eq!(stored(&merging), [&wanted[..], &6u64.to_le_bytes(), &2u32.to_le_bytes(), &[1]].concat());
        assert_eq!(Delegation::decode(&stored(&merging)), Ok(merging));
        assert_eq!(Delegation::decode(&wanted), Ok(d));
        wanted[1 + 16 + 12 + 20] = 4;
        assert_eq!(Delegation::decode(&wanted), Err(FsError::Corrupt), "no such end");
    }

    /// Replicas of earlier versions read whatever has nothing to do with delegations.
    #[test]
    fn only_what_names_a_delegation_has_the_new_version() {
        let dir = Inode::new(FileKind::Directory, 0o755, 1, 1, Hlc(5));
        let delegated = Inode { delegation: 6, xattrs: 1, ..dir.clone() };
        let session = Session { replies: 3, ..Session::default() };
        let delegate = Session { delegation: 6, ..session.clone() };
        let versions = [stored(&dir), stored(&delegated), stored(&session), stored(&delegate)].map(|bytes| bytes[0]);
        assert_eq!(versions, [1, 2, 1, 2]);
        assert_eq!(
            [Inode::decode(&stored(&dir)), Inode::decode(&stored(&delegated))],
            [Ok(dir), Ok(delegated.clone())]
        );
        assert_eq!(Session::decode(&stored(&session)), Ok(session));
        assert_eq!(Session::decode(&stored(&delegate)), Ok(delegate));
        let mut odd = stored(&delegated);
        odd[0] = 1;
        assert_eq!(Inode::decode(&odd), Err(FsError::Corrupt), "each record has one encoding");
    }
}
