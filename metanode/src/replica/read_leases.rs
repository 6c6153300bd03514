//! Grants read leases (PROTOCOL 99, 100). [`PartitionLeases`] and [`NarrowLeases`] decide; here are the clock and the
//! group. Commands wait for them together with the name leases.
//!
//! Order of locks: the leases, then the state.
//!
//! A change can wait 0.3 s, at most once in 10 s, for a mount that keeps looking up absent names in that directory.

use super::{Replica, ReplicaCounters, machine::PartitionMachine};
use crate::settings::Injected;
use fusefs_meta_state::{
    ChangeAuthor, CommandTicket, Footprint, NarrowLeases, Partition, PartitionLeases, READ_LEASE_QUIET_MS,
    UnclaimedFiles,
};
use fusefs_types::{
    FsError, Hlc, Ino, SessionId, Token,
    command::Body,
    hooks,
    read_lease::{COVERED_MAX, ChangePosition, InodeChange, NarrowScope},
};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// What a replica remembers of its read leases.
pub(super) struct GrantedLeases {
    full: Mutex<PartitionLeases>,
    narrow: Mutex<NarrowLeases>,
    /// A term, and its epoch. The term alone may repeat after a recovery from a lost majority.
    epoch: Mutex<(u64, u64)>,
}

impl GrantedLeases {
    pub fn new(injected: &Injected) -> GrantedLeases {
        let quiet_ms = |is_eager: bool| if is_eager { 0 } else { READ_LEASE_QUIET_MS };
        let full = PartitionLeases::new(quiet_ms(injected.eager_leases || hooks::injected("eager-leases")));
        let narrow =
            NarrowLeases::new(quiet_ms(injected.eager_narrow_leases || hooks::injected("eager-narrow-leases")));
        let narrow = narrow.for_tests(injected.narrow_entries_max, injected.narrow_bug);
        GrantedLeases { full: Mutex::new(full), narrow: Mutex::new(narrow), epoch: Mutex::default() }
    }
}

impl Replica {
    fn may_lease_to(&self, session: SessionId) -> bool {
        session.0 != 0 && self.open_files.lock().has_room_for_kept()
    }

    fn has_ended(&self, session: SessionId) -> bool {
        self.group.read(|m| m.partition()?.session_token(session)) == Err(FsError::Stale)
    }

    /// Grants a full lease, to be called before the state is read. Returns for how many ms it holds from when the
    /// session sent its request, and the present state. No round trip.
    pub(crate) fn lease_reads(&self, session: SessionId, token: Token) -> Option<(u32, ChangePosition)> {
        if !self.may_lease_to(session) {
            return None;
        }
        let has_ended = |writer| self.has_ended(writer);
        let mut leases = self.read_leases.full.lock();
        let is_open = leases.is_open(session, self.boot_ms(), || self.group.is_settled(), has_ended);
        if !is_open && !self.injected.leases_amid_changes {
            return None;
        }
        // First this: then the state is not that of a deposed leader.
        let until_ns = self.group.promise_to_lead()?;
        if !self.group.read(|m| m.partition().is_ok_and(|p| p.may_lease_reads(session))) {
            return None;
        }
        leases.grant(session, token, until_ns.div_ceil(1_000_000));
        drop(leases);
        ReplicaCounters::add(&self.counters.read_leases);
        Some((self.told_lease_ms(until_ns), self.change_position()?))
    }

    /// The present state, if the session could have a narrow lease on it. To be called before the state is read.
    pub(crate) fn offer_narrow_lease(&self, session: SessionId) -> Option<ChangePosition> {
        if !self.may_lease_to(session) {
            return None;
        }
        self.open_narrow_position(&mut self.read_leases.narrow.lock(), session)
    }

    /// Brings the table up to the present state, and returns that if a narrow lease may be granted.
    fn open_narrow_position(&self, leases: &mut NarrowLeases, session: SessionId) -> Option<ChangePosition> {
        let position = self.change_position()?;
        leases.sync(position.count, |from| self.shared.changes.lock().between(from, position.count));
        let is_open = leases.is_open(session, self.boot_ms(), || self.group.is_settled(), |id| self.has_ended(id));
        // A command in doubt may have been applied since the count was read.
        let is_unchanged = |m: &PartitionMachine| {
            m.change_count == position.count && m.partition().is_ok_and(Partition::may_lease_narrowly)
        };
        (is_open && self.group.read(is_unchanged)).then_some(position)
    }

    /// Grants a narrow lease on the inodes of a reply that was read after the `offer`, if the state is still the same.
    /// Returns for how many ms it holds from when the session sent its request. No round trip.
    pub(crate) fn lease_narrowly(
        &self,
        (session, token): (SessionId, Token),
        offer: ChangePosition,
        inos: &[Ino],
    ) -> Option<(u32, NarrowScope)> {
        let stable = Hlc(self.read_leases.narrow.lock().stable_before_ns(self.clock.wall_ns()));
        let coverable = |p: &Partition| {
            inos.iter()
                .copied()
                .filter(|ino| p.may_lease_inode(*ino, stable))
                .take(COVERED_MAX)
                .collect::<BTreeSet<_>>()
        };
        // Without the lock, for which commands wait.
        let candidates = self.group.read(|m| m.partition().map(coverable)).ok()?;
        let mut leases = self.read_leases.narrow.lock();
        // First this: then the state is not that of a deposed leader.
        let until_ns = self.group.promise_to_lead()?;
        self.open_narrow_position(&mut leases, session).filter(|position| *position == offer)?;
        let times = (self.boot_ms(), until_ns.div_ceil(1_000_000));
        let (table, covered) = leases.grant((session, token), times, candidates);
        drop(leases);
        ReplicaCounters::add(&self.counters.read_leases);
        ReplicaCounters::add(&self.counters.narrow_read_leases);
        Some((self.told_lease_ms(until_ns), NarrowScope { table, covered }))
    }

    /// Frees the table of narrow leases if it is not in use.
    pub(crate) fn expire_narrow_leases(&self) {
        self.read_leases.narrow.lock().expire(self.boot_ms());
    }

    /// A command is about to be proposed. Returns from when on it may be. [`Replica::end_for_readers`] must follow.
    pub(super) fn begin_for_readers(&self, author: ChangeAuthor, body: &Body, now_ms: u64) -> (CommandTicket, u64) {
        let full_ms = self.read_leases.full.lock().begin(author, now_ms);
        let footprint = || self.group.read(|m| m.partition().map_or(Footprint::Unbounded, |p| p.footprint(body)));
        let narrow = self.read_leases.narrow.lock().begin(author, now_ms, footprint);
        let free_ms = full_ms.max(narrow.free_ms);
        if free_ms > now_ms {
            ReplicaCounters::add(&self.counters.read_lease_waits);
        } else if narrow.bypasses_lease {
            ReplicaCounters::add(&self.counters.read_lease_bypasses);
        }
        (narrow.ticket, free_ms)
    }

    /// The command was applied or was not proposed, unless it `is_in_doubt`.
    pub(super) fn end_for_readers(&self, ticket: CommandTicket, is_in_doubt: bool) {
        self.read_leases.full.lock().end(is_in_doubt);
        self.read_leases.narrow.lock().end(ticket, is_in_doubt);
    }

    /// The state that readers see now. None: this replica does not lead.
    pub(crate) fn change_position(&self) -> Option<ChangePosition> {
        let (term, count) = (self.lead().ok()?, self.group.read(|m| m.change_count));
        let mut epoch = self.read_leases.epoch.lock();
        if epoch.0 != term {
            *epoch = (term, (self.clock.wall_ns() ^ term).max(1));
        }
        Some(ChangePosition { epoch: epoch.1, count })
    }

    /// Passes the removed files that count towards no limit, if this replica leads.
    pub(crate) fn with_unclaimed(&self, deduct: impl FnOnce(&UnclaimedFiles)) {
        if self.lead().is_ok() {
            let mut open_files = self.open_files.lock();
            self.group.read(|m| _ = m.partition().map(|p| deduct(open_files.unclaimed(p))));
        }
    }

    /// What has changed between two states. None: not all of it is known.
    pub(crate) fn changes_between(&self, from: ChangePosition, to: ChangePosition) -> Option<Vec<InodeChange>> {
        self.shared.changes.lock().between((from.epoch == to.epoch).then_some(from.count), to.count)
    }
}
