//! Read leases as a leader keeps them (PROTOCOL 99, `docs/design/read-leases.md`): a full lease is a name lease
//! that covers the whole partition. Pure: time comes in as milliseconds of a clock that never goes back.

mod footprint;
mod narrow;

pub use footprint::Footprint;
pub use narrow::{CommandAdmission, CommandTicket, NarrowLeaseBug, NarrowLeases};

use crate::{Partition, leases::LeasedDir};
use fusefs_types::{SessionId, Token, command::Body, ops::Write, txn::Internal};

/// A grant needs so long without a change by another living session. Each wait of a writer doubles that.
pub const READ_LEASE_QUIET_MS: u64 = 10_000;
const DOUBLINGS_MAX: u32 = 5;
/// After so long without a wait, the doublings start over.
const DOUBLINGS_KEPT_MS: u64 = 3_600_000;
/// The shortest time without grants after a wait.
const PAUSE_MIN_MS: u64 = 700;
/// With more records of delegations a partition grants no lease: it would have to read them all.
const DELEGATIONS_MAX: u64 = 1024;

/// The sender of a command that may change what lease holders have cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeAuthor {
    /// 0 = the cluster.
    session: SessionId,
    /// None: the command does not say.
    token: Option<Token>,
}

impl ChangeAuthor {
    /// None: the command waits for no lease. It changes nothing of an inode with a name but its access time, or it
    /// continues a transaction of this coordinator, beside which no lease is granted.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    pub fn of(body: &Body) -> Option<ChangeAuthor> {
        let (session, token) = match body {
            Body::Client(_, Write::SetLock(_) | Write::SetAtimes(_)) => return None,
            Body::Client(caller, _) => (caller.session, Some(caller.token)),
            Body::WriteBehind(batch) => (batch.session, Some(batch.token)),
            Body::Internal(internal) => match internal {
                Internal::TxnBegin { caller, .. } => (caller.session, Some(caller.token)),
                Internal::Txn(message) => (message.session, None),
                // A revocation changes no inode, but turns the batches in flight into merges.
                Internal::Revoke { .. }
                | Internal::GiveRoot(_)
                | Internal::Mend(_)
                | Internal::Quota(_)
                | Internal::ClearCovers { .. } => (SessionId(0), None),
                Internal::TxnPrepared { .. }
                | Internal::TxnAncestry { .. }
                | Internal::TxnFinished { .. }
                | Internal::TermStart
                | Internal::Attach { .. }
                | Internal::Fence { .. }
                | Internal::EndSession { .. }
                | Internal::Rest { .. }
                | Internal::Acknowledge { .. }
                | Internal::Pin { .. }
                | Internal::FreeOrphans { .. }
                | Internal::FreeUnheld { .. }
                | Internal::ObjectsDeleted { .. }
                | Internal::OutboxDone { .. }
                | Internal::BeginPack
                | Internal::CopiesEnded { .. }
                | Internal::Pack { .. }
                | Internal::SetTrash { .. }
                | Internal::AgeTrash { .. }
                | Internal::ShrinkTrash { .. }
                | Internal::GrantRange { .. }
                | Internal::Credit { .. }
                | Internal::SetLevel { .. }
                | Internal::Digest { .. } => return None,
            },
        };
        Some(ChangeAuthor { session, token })
    }
}

impl Partition {
    /// Whether only a command that waits for leases can change something behind the session's back: no transaction is
    /// unfinished, and no other session has a delegation.
    pub fn may_lease_reads(&self, session: SessionId) -> bool {
        self.t.txns.is_empty()
            && self.t.locks.is_empty()
            && self.t.delegations.len() <= DELEGATIONS_MAX
            && self.t.delegations.iter().all(|(_, d)| d.over.is_some() || d.session == session)
    }
}

/// The last two sessions that have changed something, and when. Newest first.
#[derive(Debug, Default)]
struct RecentWriters([Option<(SessionId, u64)>; 2]);

impl RecentWriters {
    fn note(&mut self, session: SessionId, now_ms: u64) {
        if session.0 != 0 {
            let other = self.0.into_iter().flatten().find(|(writer, _)| *writer != session);
            self.0 = [Some((session, now_ms)), other];
        }
    }

    /// Whether another living session has changed something within `quiet_ms`.
    fn has_other(&self, session: SessionId, now_ms: u64, quiet_ms: u64, has_ended: impl Fn(SessionId) -> bool) -> bool {
        let is_busy = |&(writer, at_ms): &(SessionId, u64)| {
            writer != session && now_ms < at_ms.saturating_add(quiet_ms) && !has_ended(writer)
        };
        self.0.iter().flatten().any(is_busy)
    }
}

/// The full read leases on one partition, in constant space.
#[derive(Debug, Default)]
pub struct PartitionLeases {
    leases: LeasedDir,
    /// The newest token of the session whose lease ends last.
    token: Token,
    /// Commands between [`PartitionLeases::begin`] and [`PartitionLeases::end`].
    changing: u32,
    /// One of them has ended without an outcome, and may still be applied.
    is_in_doubt: bool,
    writers: RecentWriters,
    quiet_ms: u64,
    doublings: u32,
}

impl PartitionLeases {
    /// `quiet_ms` is [`READ_LEASE_QUIET_MS`], except in tests.
    pub fn new(quiet_ms: u64) -> PartitionLeases {
        PartitionLeases { quiet_ms, ..PartitionLeases::default() }
    }

    /// Whether the session may get a lease now. `is_settled`: all that this leader has proposed is applied.
    pub fn is_open(
        &mut self,
        session: SessionId,
        now_ms: u64,
        is_settled: impl FnOnce() -> bool,
        has_ended: impl Fn(SessionId) -> bool,
    ) -> bool {
        if self.changing > 0 || now_ms < self.leases.paused_ms {
            return false;
        }
        if now_ms >= self.leases.paused_ms.saturating_add(DOUBLINGS_KEPT_MS) {
            self.doublings = 0;
        }
        self.is_in_doubt = self.is_in_doubt && !is_settled();
        !self.is_in_doubt && !self.writers.has_other(session, now_ms, self.quiet_ms << self.doublings, has_ended)
    }

    /// Notes a lease, before the state is read for its reply.
    pub fn grant(&mut self, session: SessionId, token: Token, until_ms: u64) {
        let before = self.leases.last.0;
        self.leases.grant(session, until_ms);
        if self.leases.last.0 == session {
            self.token = if before == session { self.token.max(token) } else { token };
        }
    }

    /// A command is about to be proposed. Returns from when on it may be.
    pub fn begin(&mut self, ChangeAuthor { session, token }: ChangeAuthor, now_ms: u64) -> u64 {
        self.changing += 1;
        self.writers.note(session, now_ms);
        // A client ends its leases when it sends a mutation, but does not know those of its predecessor.
        let is_outdated = token.is_some_and(|token| token < self.token);
        let free_ms = self.leases.end_without(if is_outdated { SessionId(0) } else { session });
        if free_ms > now_ms && now_ms >= self.leases.paused_ms {
            self.leases.paused_ms = now_ms.saturating_add(self.quiet_ms.max(PAUSE_MIN_MS));
            self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
        }
        free_ms.max(now_ms)
    }

    /// The leader has applied the command or has not proposed it, unless it `is_in_doubt`.
    pub fn end(&mut self, is_in_doubt: bool) {
        self.changing = self.changing.saturating_sub(1);
        self.is_in_doubt |= is_in_doubt;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::Incarnation;

    const READER: SessionId = SessionId(1);
    const WRITER: SessionId = SessionId(2);

    fn token(incarnation: u32) -> Token {
        Token { attach: 0, incarnation: Incarnation(incarnation) }
    }

    fn by(session: SessionId, incarnation: u32) -> ChangeAuthor {
        ChangeAuthor { session, token: Some(token(incarnation)) }
    }

    /// Checks: PROTOCOL 99.
    #[test]
    fn other_sessions_and_earlier_clients_wait_for_a_read_lease() {
        let mut leases = PartitionLeases::new(READ_LEASE_QUIET_MS);
        leases.grant(READER, token(2), 300);
        let authors = [by(READER, 2), by(READER, 3), by(READER, 1), by(WRITER, 2)];
        assert_eq!(authors.map(|author| leases.begin(author, 10)), [10, 10, 300, 300]);
    }

    /// Checks: PROTOCOL 99.
    #[test]
    fn no_read_lease_is_granted_while_a_command_may_be_unapplied() {
        let mut leases = PartitionLeases::new(0);
        leases.begin(by(READER, 1), 0);
        assert!(!leases.is_open(READER, 1, || true, |_| false));
        leases.end(true);
        assert!(!leases.is_open(READER, u64::MAX, || false, |_| false));
        assert!(leases.is_open(READER, u64::MAX, || true, |_| false));
    }

    /// Checks: SEMANTICS read-leases.
    #[test]
    fn a_periodic_writer_waits_for_a_busy_reader_a_few_times_in_an_hour() {
        for (period_s, right) in [(1, 1), (15, 1), (60, 3), (300, 5), (400, 9)] {
            let (mut leases, mut waits) = (PartitionLeases::new(READ_LEASE_QUIET_MS), 0);
            for now_ms in (0..3_600_000).step_by(200) {
                if leases.is_open(READER, now_ms, || true, |_| false) {
                    leases.grant(READER, token(1), now_ms + 300);
                }
                if now_ms % (period_s * 1000) == 0 {
                    waits += u32::from(leases.begin(by(WRITER, 1), now_ms) > now_ms);
                    leases.end(false);
                }
            }
            assert_eq!(waits, right, "a change every {period_s} s");
        }
    }
}
