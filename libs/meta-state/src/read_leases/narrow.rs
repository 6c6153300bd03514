//! Narrow read leases as a leader keeps them (PROTOCOL 99). Pure: time comes in as milliseconds of a monotonic clock.
//!
//! A narrow lease covers only the inodes in the leader's *table*, which are those that it has returned under such
//! leases. A command waits only if its [`Footprint`] meets another session's entries. This is safe because:
//!
//! 1. Clients cache only what a grant has covered, and empty their cache when the table has another number. A table is
//!    replaced only when all its leases have expired.
//! 2. Nothing is covered that an unapplied command may change. While one with a resolved footprint is unapplied, that
//!    is any inode: a rename could move it under the name. An inode that was covered earlier is safe, because that
//!    rename has it in its own footprint.
//! 3. A command that meets the table stops all grants until it is applied, so it waits for one lease at most.
//! 4. An entry expires only after its inode is in the list of changes, which every later grant delivers, and after all
//!    earlier leases have expired.
//! 5. An unbounded command meets the whole table. It may also have voided the footprints of the commands that overlap
//!    it, as a revocation does for a batch, so grants resume only after those.

use super::{ChangeAuthor, DOUBLINGS_KEPT_MS, DOUBLINGS_MAX, Footprint, PAUSE_MIN_MS, RecentWriters};
use fusefs_types::{Ino, SessionId, Token, hooks::HOOKS, read_lease::InodeChange};
use std::collections::{BTreeMap, BTreeSet};

/// A table with so many entries, about 16 MiB, is replaced.
const ENTRIES_MAX: usize = 256 << 10;
/// The table is dropped when no narrow lease was requested for so long. Commands then need no footprints.
const IDLE_MS: u64 = 60_000;
/// An inode for which a command has waited is not covered again for so long. So many of them are remembered.
const CONTENDED_MS: u64 = 3_600_000;
const CONTENDED_MAX: usize = 4096;
/// Stands for the readers of an inode that more than one session has read.
const SEVERAL: SessionId = SessionId(0);

/// Bugs that tests inject, one for each invariant of the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NarrowLeaseBug {
    /// A full table is replaced while its leases hold.
    ReplacesTableEarly,
    /// Inodes in the footprint of an unapplied command are covered.
    CoversPending,
    /// Inodes are covered while a rename or unlink is unapplied.
    CoversAmidRenames,
    /// Leases are renewed while a command that meets the table is unapplied.
    RenewsAmidChanges,
    /// The entry of a listed inode expires at once.
    ExpiresEntriesEarly,
    /// Unbounded commands wait for no lease.
    IgnoresUnbounded,
    /// Footprints are ignored, so no other command waits.
    IgnoresFootprints,
}

#[derive(Clone, Copy, Debug)]
struct TableEntry {
    reader: SessionId,
    /// From then on, no valid lease covers the inode. `u64::MAX` until it is in the list of changes.
    until_ms: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct SessionLease {
    /// Of the newest client process that has had one.
    token: Token,
    until_ms: u64,
}

#[derive(Debug)]
struct PendingCommand {
    footprint: Footprint,
    meets_table: bool,
}

/// Identifies a command between [`NarrowLeases::begin`] and [`NarrowLeases::end`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandTicket(u64);

/// What [`NarrowLeases::begin`] has decided.
#[derive(Clone, Copy, Debug)]
pub struct CommandAdmission {
    /// For [`NarrowLeases::end`].
    pub ticket: CommandTicket,
    /// The command may be proposed from then on.
    pub free_ms: u64,
    /// Another session holds a lease, and the command need not wait for it.
    pub bypasses_lease: bool,
}

/// The narrow leases on one partition.
#[derive(Debug)]
pub struct NarrowLeases {
    table: BTreeMap<Ino, TableEntry>,
    table_number: u64,
    entries_max: usize,
    /// The count of changes up to which the table has seen them.
    synced: Option<u64>,
    /// Expired ones are removed when another session is added.
    leases: BTreeMap<SessionId, SessionLease>,
    /// When a lease was last requested. None: there is no table.
    requested_ms: Option<u64>,
    /// By ticket.
    pending: BTreeMap<u64, PendingCommand>,
    next_ticket: u64,
    /// Commands with lower tickets have overlapped an unbounded one.
    trusted_from: u64,
    /// A command has ended without an outcome, and may still be applied.
    is_in_doubt: bool,
    /// Sessions whose unbounded commands would wait for every lease.
    unbounded_writers: RecentWriters,
    /// Inodes that have caused a wait, and when they may be covered again.
    contended: BTreeMap<Ino, u64>,
    quiet_ms: u64,
    paused_ms: u64,
    doublings: u32,
    injected: Option<NarrowLeaseBug>,
}

impl NarrowLeases {
    /// `quiet_ms` is [`READ_LEASE_QUIET_MS`](super::READ_LEASE_QUIET_MS). Tests pass 0 to get every safe lease.
    pub fn new(quiet_ms: u64) -> NarrowLeases {
        NarrowLeases {
            table: BTreeMap::new(),
            table_number: 1,
            entries_max: ENTRIES_MAX,
            synced: None,
            leases: BTreeMap::new(),
            requested_ms: None,
            pending: BTreeMap::new(),
            next_ticket: 0,
            trusted_from: 0,
            is_in_doubt: false,
            unbounded_writers: RecentWriters::default(),
            contended: BTreeMap::new(),
            quiet_ms,
            paused_ms: 0,
            doublings: 0,
            injected: None,
        }
    }

    /// Gives tests a smaller table, or a bug.
    #[doc(hidden)]
    pub fn for_tests(self, entries_max: Option<usize>, injected: Option<NarrowLeaseBug>) -> NarrowLeases {
        NarrowLeases { entries_max: entries_max.unwrap_or(ENTRIES_MAX), injected, ..self }
    }

    fn has_bug(&self, bug: NarrowLeaseBug) -> bool {
        HOOKS && self.injected == Some(bug)
    }

    /// The latest stamp that an inode may have in order to be covered. What has just changed is likely to change again.
    pub fn stable_before_ns(&self, wall_ns: u64) -> u64 {
        if self.quiet_ms == 0 { u64::MAX } else { wall_ns.saturating_sub(self.quiet_ms * 1_000_000) }
    }

    /// When all leases that were granted so far have expired.
    fn last_expiry_ms(&self) -> u64 {
        self.leases.values().map(|lease| lease.until_ms).max().unwrap_or(0)
    }

    fn replace_table(&mut self) {
        (self.table, self.table_number) = (BTreeMap::new(), self.table_number + 1);
    }

    /// Frees the memory of a table that is not in use.
    pub fn expire(&mut self, now_ms: u64) {
        if self.requested_ms.take_if(|at_ms| now_ms >= at_ms.saturating_add(IDLE_MS)).is_some() {
            self.replace_table();
            self.leases.clear();
        }
        self.contended.retain(|_, until_ms| now_ms < *until_ms);
    }

    /// Expires the entries of changed inodes. `count` is that of the present state, and `changes_since` lists the
    /// changes up to it. If it cannot, the entries stay, which only costs needless waits.
    pub fn sync(&mut self, count: u64, changes_since: impl FnOnce(Option<u64>) -> Option<Vec<InodeChange>>) {
        let is_early = self.has_bug(NarrowLeaseBug::ExpiresEntriesEarly);
        let until_ms = if is_early { 0 } else { self.last_expiry_ms() };
        let changes = changes_since(self.synced.replace(count)).unwrap_or_default();
        for change in changes.iter().filter(|change| change.atime.is_none()) {
            if let Some(entry) = self.table.get_mut(&change.ino) {
                entry.until_ms = entry.until_ms.min(until_ms);
            }
        }
    }

    /// Notes a request, and returns whether the session may get a lease now. `is_settled`: all that this leader has
    /// proposed is applied.
    pub fn is_open(
        &mut self,
        session: SessionId,
        now_ms: u64,
        is_settled: impl FnOnce() -> bool,
        has_ended: impl Fn(SessionId) -> bool,
    ) -> bool {
        self.requested_ms = Some(now_ms);
        if self.is_in_doubt && is_settled() {
            (self.is_in_doubt, self.trusted_from) = (false, self.next_ticket);
        }
        if self.table.len() >= self.entries_max {
            if now_ms < self.last_expiry_ms() && !self.has_bug(NarrowLeaseBug::ReplacesTableEarly) {
                return false;
            }
            self.replace_table();
        }
        let stops_grants =
            |(ticket, command): (&u64, &PendingCommand)| command.meets_table || *ticket < self.trusted_from;
        let is_stopped = self.is_in_doubt || now_ms < self.paused_ms || self.pending.iter().any(stops_grants);
        (!is_stopped || self.has_bug(NarrowLeaseBug::RenewsAmidChanges))
            && !self.unbounded_writers.has_other(session, now_ms, self.quiet_ms, has_ended)
    }

    /// Grants a lease, right after [`sync`](Self::sync) and [`is_open`](Self::is_open). `candidates` are the inodes of
    /// a reply from the present state. Returns the number of the table, and those of them that the lease covers.
    pub fn grant(
        &mut self,
        (session, token): (SessionId, Token),
        (now_ms, until_ms): (u64, u64),
        mut candidates: BTreeSet<Ino>,
    ) -> (u64, Vec<Ino>) {
        if !self.leases.contains_key(&session) {
            self.leases.retain(|_, lease| now_ms < lease.until_ms);
        }
        let lease = self.leases.entry(session).or_default();
        *lease = SessionLease { token: lease.token.max(token), until_ms: lease.until_ms.max(until_ms) };
        for command in self.pending.values().filter(|_| !self.has_bug(NarrowLeaseBug::CoversPending)) {
            match &command.footprint {
                Footprint::Resolved(_) if !self.has_bug(NarrowLeaseBug::CoversAmidRenames) => candidates.clear(),
                Footprint::Exact(inos) | Footprint::Resolved(inos) => {
                    inos.iter().for_each(|ino| _ = candidates.remove(ino));
                }
                Footprint::Unbounded => candidates.clear(),
            }
        }
        candidates.retain(|ino| self.contended.get(ino).is_none_or(|until_ms| now_ms >= *until_ms));
        for ino in &candidates {
            let is_shared = self.table.get(ino).is_some_and(|old| now_ms < old.until_ms && old.reader != session);
            let reader = if is_shared { SEVERAL } else { session };
            self.table.insert(*ino, TableEntry { reader, until_ms: u64::MAX });
        }
        (self.table_number, candidates.into_iter().collect())
    }

    /// A command is about to be proposed. `footprint` must read the applied state during this call.
    pub fn begin(
        &mut self,
        author: ChangeAuthor,
        now_ms: u64,
        footprint: impl FnOnce() -> Footprint,
    ) -> CommandAdmission {
        let footprint = self.requested_ms.map(|_| footprint());
        if footprint == Some(Footprint::Unbounded) {
            self.unbounded_writers.note(author.session, now_ms);
        }
        let footprint = footprint.unwrap_or(Footprint::Unbounded);
        // A client ends its leases when it sends a mutation, but does not know those of its predecessor.
        let expiry_of = |(session, lease): (&SessionId, &SessionLease)| {
            let is_own = *session == author.session && author.token.is_none_or(|token| token >= lease.token);
            if is_own { 0 } else { lease.until_ms }
        };
        let others_ms = self.leases.iter().map(expiry_of).max().unwrap_or(0);
        let (mut free_ms, mut meets_table) = (now_ms, footprint == Footprint::Unbounded);
        if meets_table && !self.has_bug(NarrowLeaseBug::IgnoresUnbounded) {
            free_ms = free_ms.max(others_ms);
        }
        let inos = footprint.inodes().filter(|_| !self.has_bug(NarrowLeaseBug::IgnoresFootprints));
        for ino in inos.unwrap_or_default() {
            let Some(entry) = self.table.get(ino).filter(|entry| now_ms < entry.until_ms) else { continue };
            let readers_ms = match entry.reader {
                SEVERAL => others_ms,
                reader => self.leases.get_key_value(&reader).map_or(0, expiry_of),
            };
            let covered_ms = readers_ms.min(entry.until_ms);
            if covered_ms > now_ms && self.quiet_ms > 0 && self.contended.len() < CONTENDED_MAX {
                self.contended.insert(*ino, now_ms.saturating_add(CONTENDED_MS));
            }
            (free_ms, meets_table) = (free_ms.max(covered_ms), true);
        }
        if free_ms > now_ms {
            self.pause(now_ms);
        }
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.pending.insert(ticket, PendingCommand { footprint, meets_table });
        let bypasses_lease = free_ms == now_ms && others_ms > now_ms;
        CommandAdmission { ticket: CommandTicket(ticket), free_ms, bypasses_lease }
    }

    /// A command has to wait. No lease is granted for a time that doubles with each such pause.
    fn pause(&mut self, now_ms: u64) {
        if now_ms < self.paused_ms {
            return;
        }
        if now_ms >= self.paused_ms.saturating_add(DOUBLINGS_KEPT_MS) {
            self.doublings = 0;
        }
        self.paused_ms = now_ms.saturating_add((self.quiet_ms << self.doublings).max(PAUSE_MIN_MS));
        self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
    }

    /// The leader has applied the command or has not proposed it, unless it `is_in_doubt`.
    pub fn end(&mut self, ticket: CommandTicket, is_in_doubt: bool) {
        if self.pending.remove(&ticket.0).is_some_and(|command| command.footprint == Footprint::Unbounded) {
            self.trusted_from = self.next_ticket;
        }
        self.is_in_doubt |= is_in_doubt;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::READ_LEASE_QUIET_MS;
    use fusefs_types::Incarnation;

    const READER: SessionId = SessionId(1);
    const WRITER: SessionId = SessionId(2);

    fn token(incarnation: u32) -> Token {
        Token { attach: 0, incarnation: Incarnation(incarnation) }
    }

    fn by(session: SessionId, incarnation: u32) -> ChangeAuthor {
        ChangeAuthor { session, token: Some(token(incarnation)) }
    }

    fn exact(ino: u64) -> Footprint {
        Footprint::Exact(vec![Ino(ino)])
    }

    /// Requests a lease on these inodes, and returns the number of the table and how many are covered.
    fn read(leases: &mut NarrowLeases, session: SessionId, now_ms: u64, inos: &[u64]) -> Option<(u64, usize)> {
        leases.is_open(session, now_ms, || true, |_| false).then(|| {
            let candidates = inos.iter().copied().map(Ino).collect();
            let (table, covered) = leases.grant((session, token(2)), (now_ms, now_ms + 300), candidates);
            (table, covered.len())
        })
    }

    /// Checks: PROTOCOL 99.
    #[test]
    fn a_command_waits_only_for_the_narrow_leases_of_those_that_read_its_inodes() {
        let mut leases = NarrowLeases::new(READ_LEASE_QUIET_MS);
        read(&mut leases, READER, 0, &[1, 3]);
        read(&mut leases, WRITER, 5, &[2, 3]);
        for (author, footprint, right) in [
            (by(WRITER, 2), exact(9), 10),
            (by(WRITER, 2), exact(2), 10),
            (by(WRITER, 1), exact(2), 305),
            (by(WRITER, 2), exact(1), 300),
            (by(WRITER, 2), exact(3), 300),
            (by(READER, 2), exact(3), 305),
            (by(WRITER, 2), Footprint::Unbounded, 300),
        ] {
            assert_eq!(leases.begin(author, 10, || footprint.clone()).free_ms, right, "{author:?}: {footprint:?}");
        }
    }

    /// Checks: PROTOCOL 99.
    #[test]
    fn no_narrow_lease_is_granted_beside_a_batch_that_has_overlapped_a_revocation() {
        for is_in_doubt in [false, true] {
            let mut leases = NarrowLeases::new(0);
            read(&mut leases, READER, 0, &[]);
            let revocation = leases.begin(by(SessionId(0), 0), 1_000, || Footprint::Unbounded);
            if is_in_doubt {
                leases.end(revocation.ticket, true);
            }
            let batch = leases.begin(by(WRITER, 1), 1_000, || exact(2));
            leases.end(revocation.ticket, false);
            assert_eq!(read(&mut leases, READER, 1_001, &[1]), None);
            leases.end(batch.ticket, false);
            assert_eq!(read(&mut leases, READER, 1_002, &[1]), Some((1, 1)));
        }
    }

    #[test]
    fn a_narrow_table_is_replaced_when_it_is_full_or_idle() {
        let mut leases = NarrowLeases::new(0).for_tests(Some(2), None);
        assert_eq!(read(&mut leases, READER, 0, &[1, 2]), Some((1, 2)));
        assert_eq!(read(&mut leases, READER, 299, &[3]), None);
        assert_eq!(read(&mut leases, READER, 300, &[3]), Some((2, 1)));
        leases.expire(299 + IDLE_MS);
        assert_eq!(leases.table.len(), 1);
        leases.expire(300 + IDLE_MS);
        assert!(leases.table.is_empty());
        let command = leases.begin(by(WRITER, 1), 300 + IDLE_MS, || panic!("no footprint is needed"));
        leases.end(command.ticket, false);
        assert_eq!(read(&mut leases, READER, 301 + IDLE_MS, &[3]), Some((3, 1)));
    }

    /// Checks: SEMANTICS read-leases.
    #[test]
    fn a_steady_writer_rarely_waits_for_narrow_leases() {
        type FootprintAt = fn(u64) -> Footprint;
        let cases: [(FootprintAt, u32); 4] = [
            (|_| exact(9_999), 0),
            (|_| exact(0), 1),
            (|_| Footprint::Unbounded, 1),
            // Always another file that the reader has cached: 10 + 20 + 40 + 80 + 160 s, and then every 320 s.
            (|now_ms| exact(now_ms / 2_000), 16),
        ];
        for (footprint, right) in cases {
            let (mut leases, mut waits) = (NarrowLeases::new(READ_LEASE_QUIET_MS), 0);
            for now_ms in (0..3_600_000).step_by(200) {
                read(&mut leases, READER, now_ms, &[0, now_ms / 2_000]);
                if now_ms % 2_000 == 0 {
                    let command = leases.begin(by(WRITER, 1), now_ms, || footprint(now_ms));
                    waits += u32::from(command.free_ms > now_ms);
                    leases.end(command.ticket, false);
                    let changed = footprint(now_ms).inodes().unwrap_or_default().to_vec();
                    leases
                        .sync(now_ms, |_| Some(changed.iter().map(|&ino| InodeChange { ino, atime: None }).collect()));
                }
            }
            assert_eq!(waits, right, "{:?}", footprint(2_000));
        }
    }
}
