//! What a partition's leader remembers of its term about delegations (`docs/design/delegations.md`): which directories
//! others want ([`Recalls`]), and which delegates must be reported to the masters. Only requests that a delegation
//! blocks come here, and those of delegates.

use super::{Replica, ReplicaCounters};
use fusefs_meta_state::{DelegatedDir, Partition, Recalls};
use fusefs_types::{
    FsError, Ino, PartitionId, SessionId,
    cluster::{DelegationCounts, eviction::BLOCKERS_MAX},
    limits,
    ops::{Delegated, Refusal, WriteReply},
    stream::Recall,
};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
};

/// A request that waits looks again within this time, and so does its client.
const WANTED_MS: u64 = 2_000;
/// A directory that was not returned for so long is a fault: longer than a client restart or a failover takes.
const NOT_RETURNED_MS: u64 = 15_000;
/// A delegate that sends nothing for so long after a recall does not reach this leader.
const UNREACHABLE_MS: u64 = 2 * limits::DELEGATION_RENEW_MS;

/// A directory that others want.
#[derive(Clone, Copy)]
struct Wanted {
    session: SessionId,
    since_ms: u64,
    /// When a request last looked whether it was returned.
    last_ms: u64,
    /// When the delegate last sent something, or else `since_ms`.
    heard_ms: u64,
}

/// Memory of one term.
struct TermMemory {
    term: u64,
    table: Recalls,
    /// Sessions that have sent outdated operations since the last report to the masters.
    outdated: BTreeSet<SessionId>,
    /// Delegations whose session had no event stream when it was to be asked.
    unasked: BTreeSet<u64>,
    /// By delegation and directory.
    wanted: BTreeMap<(u64, Ino), Wanted>,
}

/// The present term's memory. Term 0: no request about a delegation has come yet.
pub(super) struct Delegates {
    group: PartitionId,
    memory: Mutex<TermMemory>,
}

impl Delegates {
    pub(super) fn new(group: PartitionId) -> Delegates {
        Delegates { group, memory: Mutex::new(TermMemory::new(group, 0)) }
    }

    /// Enters a term. The memory of a newer one stays: this request has looked who leads before that began.
    fn enter(&self, term: u64) -> MutexGuard<'_, TermMemory> {
        let mut s = self.memory.lock();
        if term > s.term {
            *s = TermMemory::new(self.group, term);
        }
        s
    }
}

impl TermMemory {
    fn new(group: PartitionId, term: u64) -> TermMemory {
        let (outdated, unasked, wanted) = Default::default();
        TermMemory { term, table: Recalls::new(group), outdated, unasked, wanted }
    }

    /// Notes that requests wait for these directories.
    fn want(&mut self, delegated: &[DelegatedDir], now_ms: u64) {
        if self.wanted.len() + delegated.len() > limits::RECALLS_MAX {
            self.wanted.clear(); // only the fault comes later
        }
        for DelegatedDir { dir, delegation, session } in delegated {
            let fresh = Wanted { session: *session, since_ms: now_ms, last_ms: now_ms, heard_ms: now_ms };
            let wanted = self.wanted.entry((*delegation, *dir)).or_insert(fresh);
            if now_ms.saturating_sub(wanted.last_ms) > WANTED_MS {
                *wanted = fresh;
            }
            wanted.last_ms = now_ms;
        }
    }
}

impl Replica {
    /// A request waits for the delegated directories that `in_the_way` finds. Returns whom to ask now. None: there are
    /// no such directories.
    pub(crate) fn want(
        &self,
        in_the_way: impl Fn(&Partition) -> Vec<DelegatedDir>,
    ) -> Result<Option<Vec<(SessionId, Recall)>>, Refusal> {
        let delegated = self.group.read(|m| m.partition().map(&in_the_way))?;
        if delegated.is_empty() {
            return Ok(None);
        }
        let (mut s, now_ms) = (self.delegates.enter(self.lead()?), self.boot_ms());
        s.want(&delegated, now_ms);
        Ok(Some(s.table.wait(&delegated, now_ms)))
    }

    /// Notes that a recall was sent to a delegate. If it could not be `sent`, it goes with the next reply.
    pub(crate) fn asked(&self, delegation: u64, sent: bool) {
        let mut s = self.delegates.memory.lock();
        if sent {
            s.unasked.remove(&delegation);
        } else if s.unasked.len() < limits::RECALLS_MAX {
            s.unasked.insert(delegation);
        }
    }

    /// Whether the delegate has yet to be notified that others wait. It is notified now.
    pub(crate) fn recall_with_reply(&self, delegation: u64) -> bool {
        self.delegates.memory.lock().unasked.remove(&delegation)
    }

    /// A delegate has sent something.
    pub(crate) fn heard(&self, delegation: u64) {
        let (mut s, now_ms) = (self.delegates.memory.lock(), self.boot_ms());
        for (_, wanted) in s.wanted.range_mut((delegation, Ino(0))..=(delegation, Ino(u64::MAX))) {
            wanted.heard_ms = now_ms;
        }
    }

    /// The log says that a delegation has ended.
    pub(crate) fn delegation_over(&self, delegation: u64) {
        let mut s = self.delegates.memory.lock();
        s.table.over(delegation);
        s.unasked.remove(&delegation);
    }

    /// A session has sent operations that must not be applied ([`Partition::is_outdated`]). It sends them again until
    /// the masters have evicted it.
    pub(crate) fn note_outdated(&self, session: SessionId) -> Result<(), Refusal> {
        let mut s = self.delegates.enter(self.lead()?);
        if s.outdated.len() < BLOCKERS_MAX {
            s.outdated.insert(session);
        }
        Ok(())
    }

    /// Those since the last call.
    pub(crate) fn take_outdated(&self) -> BTreeSet<SessionId> {
        std::mem::take(&mut self.delegates.memory.lock().outdated)
    }

    /// The reply to a session that is granted a directory. Errors: DelegationLost: the delegation has ended
    /// meanwhile, or is outdated.
    pub(crate) fn grant(&self, given: Delegated) -> Result<WriteReply, Refusal> {
        let usable = |p: &Partition| {
            p.delegated_dir(given.attr.ino).filter(|delegated| !p.is_outdated(delegated.delegation, &[]))
        };
        let delegated = self.group.read(|m| m.partition().map(usable))?;
        if delegated.is_none_or(|delegated| delegated.delegation != given.delegation) {
            return Err(FsError::DelegationLost.into());
        }
        ReplicaCounters::add(&self.counters.delegated);
        Ok(WriteReply::Delegated(given))
    }

    /// Counts for operators.
    pub(crate) fn delegation_counts(&self) -> DelegationCounts {
        let now_ms = self.boot_ms();
        let is_wanted = |wanted: &&Wanted| now_ms.saturating_sub(wanted.last_ms) <= WANTED_MS;
        let awaited = self.delegates.memory.lock().wanted.values().filter(is_wanted).count() as u64;
        DelegationCounts {
            living: self.group.read(|m| m.partition().map_or(0, Partition::delegations)) as u64,
            awaited,
            recalls: self.counters.recalls.load(Ordering::Relaxed),
            revoked: 0,
        }
    }

    /// Delegates that requests wait for, each with whether it fails to reach this leader.
    pub(crate) fn awaited_delegates(&self) -> BTreeSet<(SessionId, bool)> {
        let (s, now_ms) = (self.delegates.memory.lock(), self.boot_ms());
        let present = s.wanted.values().filter(|wanted| now_ms.saturating_sub(wanted.last_ms) <= WANTED_MS);
        present.map(|wanted| (wanted.session, now_ms.saturating_sub(wanted.heard_ms) > UNREACHABLE_MS)).collect()
    }

    /// A directory for which others have waited for long: the session, the directory, and for how many seconds.
    pub(crate) fn not_returned(&self) -> Option<(SessionId, Ino, u64)> {
        let mut s = self.delegates.memory.lock();
        if s.wanted.is_empty() {
            return None;
        }
        let now_ms = self.boot_ms();
        s.wanted.retain(|_, wanted| now_ms.saturating_sub(wanted.last_ms) <= WANTED_MS);
        let ((_, dir), first) = s.wanted.iter().min_by_key(|(_, wanted)| wanted.since_ms)?;
        let waited_ms = now_ms.saturating_sub(first.since_ms);
        (waited_ms >= NOT_RETURNED_MS).then_some((first.session, *dir, waited_ms / 1000))
    }
}
