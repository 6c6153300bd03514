//! Grants read leases (PROTOCOL 99, 100). [`PartitionLeases`] decides; here are the clock and the group. Commands wait
//! for them together with the name leases.
//!
//! Order of locks: the leases, then the state.

use super::{Replica, ReplicaCounters};
use crate::settings::Planted;
use fusefs_meta_state::{PartitionLeases, READ_LEASE_QUIET_MS, UnclaimedFiles};
use fusefs_types::{
    FsError, SessionId, Token, hooks,
    read_lease::{ChangePosition, InodeChange},
};
use parking_lot::Mutex;

/// What a replica remembers of its read leases.
pub(super) struct GrantedLeases {
    pub table: Mutex<PartitionLeases>,
    /// A term, and its epoch. The term alone may repeat after a recovery from a lost majority.
    epoch: Mutex<(u64, u64)>,
}

impl GrantedLeases {
    pub fn new(planted: &Planted) -> GrantedLeases {
        let quiet_ms = if planted.eager_leases || hooks::planted("eager-leases") { 0 } else { READ_LEASE_QUIET_MS };
        GrantedLeases { table: Mutex::new(PartitionLeases::new(quiet_ms)), epoch: Mutex::default() }
    }
}

impl Replica {
    /// Grants a read lease, to be called before the state is read. Returns for how many ms it holds from when the
    /// session sent its request, and the present state. No round trip.
    pub(crate) fn lease_reads(&self, session: SessionId, token: Token) -> Option<(u32, ChangePosition)> {
        if session.0 == 0 || !self.holders.lock().has_room_for_kept() {
            return None;
        }
        let has_ended = |writer| self.group.read(|m| m.partition()?.session_token(writer)) == Err(FsError::Stale);
        let mut leases = self.read_leases.table.lock();
        let is_open = leases.is_open(session, self.boot_ms(), || self.group.is_settled(), has_ended);
        if !is_open && !self.planted.leases_amid_changes {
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
            let mut holders = self.holders.lock();
            self.group.read(|m| _ = m.partition().map(|p| deduct(holders.unclaimed(p))));
        }
    }

    /// What has changed between two states. None: not all of it is known.
    pub(crate) fn changes_between(&self, from: ChangePosition, to: ChangePosition) -> Option<Vec<InodeChange>> {
        self.shared.changes.lock().between((from.epoch == to.epoch).then_some(from.count), to.count)
    }
}
