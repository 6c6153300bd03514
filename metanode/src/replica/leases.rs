//! Leases on names (PROTOCOL 53 to 57): the leader grants them with lookups, and holds back commands that they
//! contradict. [`NameLeases`] decides; here are the clock and the group.
//!
//! A lease ends within the leader's own lease, so the next leader need not know it.
//!
//! Order of locks: the leases, then the state.

use super::{Replica, ReplicaCounters};
use fusefs_meta_state::{ChangeAuthor, CommandTicket, NameChange};
use fusefs_types::{FsError, Ino, Name, SessionId, command::Body, ops::Refusal};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Part of a lease that its holder is told of: room for clocks that run at different speeds.
const TOLD_PART: (u64, u64) = (9, 10);

/// A command that changes what sessions may have cached, from before it is proposed until it is applied. The partition
/// gets no full read lease, and the directories whose names it changes get no name lease.
pub(super) struct Changing<'a> {
    replica: &'a Replica,
    change: Option<NameChange>,
    ticket: CommandTicket,
    /// The log may have the command, and this replica has not applied it.
    pub(super) in_doubt: bool,
}

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        self.replica.end_for_readers(self.ticket, self.in_doubt);
        let Some(change) = &self.change else { return };
        let mut leases = self.replica.leases.lock();
        if self.in_doubt { leases.abandon(change, self.replica.boot_ms()) } else { leases.end(change) }
    }
}

impl Replica {
    /// Grants a lease on the names of a directory, to be called before they are read. Returns for how many ms it holds
    /// from when the session sent its query; 0 = there is none. No round trip.
    pub(crate) fn lease_names(&self, session: SessionId, dir: Ino) -> u32 {
        let mut leases = self.leases.lock();
        if session.0 == 0 || !leases.is_open(dir, self.boot_ms()) {
            return 0;
        }
        // First this: then the state is not that of a deposed leader.
        let Some(until_ns) = self.group.promise_to_lead() else { return 0 };
        if !self.group.read(|m| m.partition().is_ok_and(|p| p.may_lease(session, dir))) {
            return 0;
        }
        leases.grant(dir, session, until_ns.div_ceil(1_000_000));
        ReplicaCounters::add(&self.counters.leases);
        self.told_lease_ms(until_ns)
    }

    /// The same for single entries. Also returns which of them have a lease, if the state confirms them afterwards.
    pub(crate) fn lease_entries(&self, session: SessionId, entries: &[(Ino, Name, Ino)]) -> (u32, Vec<bool>) {
        let Some(until_ns) = self.group.promise_to_lead().filter(|_| session.0 != 0) else { return (0, Vec::new()) };
        let (mut leases, now_ms, until_ms) = (self.leases.lock(), self.boot_ms(), until_ns.div_ceil(1_000_000));
        let granted = entries.iter().map(|(dir, name, _)| leases.grant_entry((*dir, name), session, now_ms, until_ms));
        let granted = granted.collect();
        ReplicaCounters::add(&self.counters.leases);
        (self.told_lease_ms(until_ns), granted)
    }

    /// The length that the holder is told of a lease that ends then.
    pub(super) fn told_lease_ms(&self, until_ns: u64) -> u32 {
        let left_ms = until_ns.saturating_sub(self.clock.boot_ns()) / 1_000_000;
        u32::try_from(left_ms * TOLD_PART.0 / TOLD_PART.1).unwrap_or(0)
    }

    /// Waits until no other session has a lease that the command contradicts: at most the 0.3 s of one. None: it
    /// contradicts none. Errors: those of [`Replica::lead`]; Unavailable: another term has begun meanwhile.
    pub(super) async fn outwait_leases(&self, body: &Body, term: u64) -> Result<Option<Changing<'_>>, Refusal> {
        let Some(author) = ChangeAuthor::of(body).filter(|_| !self.injected.ignores_leases) else { return Ok(None) };
        let (change, now_ms) = (NameChange::of(body), self.boot_ms());
        let names_ms = change.as_ref().map_or(now_ms, |change| self.leases.lock().begin(change, now_ms));
        let (ticket, reads_ms) = self.begin_for_readers(author, body, now_ms);
        let wait_ms = names_ms.max(reads_ms).saturating_sub(now_ms);
        let changing = Changing { replica: self, change, ticket, in_doubt: false };
        if wait_ms > 0 {
            self.counters.lease_wait_ms.fetch_add(wait_ms, Ordering::Relaxed);
            sleep_until(Instant::now() + Duration::from_millis(wait_ms)).await;
            if self.lead()? != term {
                return Err(FsError::Unavailable.into()); // the caller has prepared the command for its term
            }
        }
        Ok(Some(changing))
    }
}
