//! What a partition's leader remembers of its term about delegations (`docs/design/delegations.md`): who has been
//! heard of, and which directories others want ([`CallBacks`]). Only requests that a delegation is in the way of come
//! here, and those of delegates.
//!
//! A delegate trusts its shadow for a time after it has sent a request that was answered. So the leader notes that it
//! has heard of the delegation before it answers. Once it has decided to revoke it, it answers when the log has that.
//!
//! Order of locks: this memory, then the state.

use super::{Replica, ReplicaCounters};
use fusefs_meta_state::{CallBacks, Lent, Partition};
use fusefs_types::{
    FsError, Hlc, Ino, PartitionId, SessionId,
    cluster::DelegationCounts,
    limits,
    ops::{Delegated, Refusal, WriteReply},
    stream::CallBack,
    txn::Internal,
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
/// While delegations live, the leader checks this often that it can hear them.
pub(crate) const ATTEND_EVERY_MS: u64 = 250;
/// A longer gap between two checks is a pause of this process.
const PAUSE_MS: u64 = 2_000;

/// A directory that others want.
#[derive(Clone, Copy)]
struct Wanted {
    session: SessionId,
    since_ms: u64,
    /// When a request last looked whether it was returned.
    last_ms: u64,
}

/// Memory of one term.
struct TermMemory {
    term: u64,
    table: CallBacks,
    /// When the leader last checked that it can hear delegates.
    attended_ms: u64,
    /// Delegations that this leader takes away. To the table they are doomed.
    doomed: BTreeMap<u64, SessionId>,
    /// Delegations whose session had no event stream when it was to be asked.
    unasked: BTreeSet<u64>,
    /// By delegation and directory.
    wanted: BTreeMap<(u64, Ino), Wanted>,
}

/// The present term's memory. Term 0: no request about a delegation has come yet.
pub(super) struct Delegates(Mutex<TermMemory>);

impl Delegates {
    pub(super) fn new(group: PartitionId, timeout_ms: u64) -> Delegates {
        let table = CallBacks::with_timeout(group, timeout_ms);
        let (doomed, unasked, wanted) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::new());
        Delegates(Mutex::new(TermMemory { term: 0, table, attended_ms: 0, doomed, unasked, wanted }))
    }

    /// Enters a term. The memory of a newer one stays: this request has looked who leads before that began.
    fn enter(&self, term: u64, now_ms: u64) -> MutexGuard<'_, TermMemory> {
        let mut s = self.0.lock();
        if term > s.term {
            s.table.enter(term, now_ms);
            (s.term, s.attended_ms) = (term, now_ms);
            s.doomed.clear();
            s.unasked.clear();
            s.wanted.clear();
        }
        s
    }
}

impl TermMemory {
    /// Counts the time since the last check as silence of the delegates, unless the leader could not hear them.
    fn attend(&mut self, has_quorum: bool, now_ms: u64) {
        let gap_ms = now_ms.saturating_sub(std::mem::replace(&mut self.attended_ms, now_ms));
        if !has_quorum || gap_ms > PAUSE_MS {
            self.table.excuse(gap_ms, now_ms);
        }
    }

    /// Notes that requests wait for these directories.
    fn want(&mut self, lent: &[Lent], now_ms: u64) {
        if self.wanted.len() + lent.len() > limits::CALL_BACKS_MAX {
            self.wanted.clear(); // only the fault comes later
        }
        for Lent { dir, delegation, session } in lent {
            let fresh = Wanted { session: *session, since_ms: now_ms, last_ms: now_ms };
            let wanted = self.wanted.entry((*delegation, *dir)).or_insert(fresh);
            if now_ms.saturating_sub(wanted.last_ms) > WANTED_MS {
                *wanted = fresh;
            }
            wanted.last_ms = now_ms;
        }
    }

    /// The delegation has ended.
    fn over(&mut self, delegation: u64) {
        self.table.over(delegation);
        self.doomed.remove(&delegation);
        self.unasked.remove(&delegation);
    }
}

/// What to do about delegations that are in the way.
pub(crate) struct Questions {
    /// Whom to ask, now.
    pub(crate) ask: Vec<(SessionId, CallBack)>,
    /// There is something new in [`Replica::doomed`]. Not each time, or the driver, which asks, too, would wake itself
    /// until the log has it.
    pub(crate) revoke: bool,
}

impl Replica {
    /// Counts the silence of all delegates, whether or not a request waits. True: there are some, and this is due again
    /// after [`ATTEND_EVERY_MS`].
    pub(crate) fn attend_delegates(&self) -> bool {
        let Ok(term) = self.lead() else { return false };
        let mut s = self.delegates.enter(term, self.boot_ms());
        let living = self.group.read(|m| m.partition().map(|p| p.living_delegations().collect::<Vec<u64>>()));
        let Some(living) = living.ok().filter(|living| !living.is_empty()) else { return false };
        let now_ms = self.boot_ms();
        s.attend(self.group.has_quorum(), now_ms);
        s.table.notice(&living, now_ms);
        true
    }

    /// A request waits for the delegated directories that `in_the_way` finds. None: there are none.
    pub(crate) fn want(&self, in_the_way: impl Fn(&Partition) -> Vec<Lent>) -> Result<Option<Questions>, Refusal> {
        let look = || self.group.read(|m| m.partition().map(&in_the_way));
        // Without the lock, for requests that wait for a transaction.
        if look()?.is_empty() {
            return Ok(None);
        }
        let mut s = self.delegates.enter(self.lead()?, self.boot_ms());
        // Again: the table has forgotten a delegation that ended meanwhile, and would take it for a silent one.
        let lent = look()?;
        if lent.is_empty() {
            return Ok(None);
        }
        let now_ms = self.boot_ms();
        if now_ms.saturating_sub(s.attended_ms) > PAUSE_MS {
            s.attend(false, now_ms); // after a pause this request may run before the next check
        }
        let (ask, revoke) = s.table.wait(&lent, now_ms);
        s.want(&lent, now_ms);
        let questions = Questions { ask, revoke: !revoke.is_empty() };
        s.doomed.extend(lent.iter().filter(|l| revoke.contains(&l.delegation)).map(|l| (l.delegation, l.session)));
        Ok(Some(questions))
    }

    /// A question has gone out to a delegate, or could not (not `sent`): then it hears with the next answer.
    pub(crate) fn asked(&self, delegation: u64, sent: bool) {
        let mut s = self.delegates.0.lock();
        if sent {
            s.unasked.remove(&delegation);
        } else if s.unasked.len() < limits::CALL_BACKS_MAX {
            s.unasked.insert(delegation);
        }
    }

    /// Whether the delegate has yet to hear that others wait. It hears now.
    pub(crate) fn ask_with_answer(&self, delegation: u64) -> bool {
        self.delegates.0.lock().unasked.remove(&delegation)
    }

    /// A delegate has sent something. False: this leader is taking the delegation away. Until the log has that, no
    /// answer may let the delegate believe that it lives.
    pub(crate) fn heard(&self, delegation: u64) -> Result<bool, Refusal> {
        let mut s = self.delegates.enter(self.lead()?, self.boot_ms());
        let now_ms = self.boot_ms();
        Ok(s.table.heard(delegation, now_ms))
    }

    /// The log says that a delegation has ended.
    pub(crate) fn delegation_over(&self, delegation: u64) {
        self.delegates.0.lock().over(delegation);
    }

    /// The term in which this leader has decided to take delegations away, and these with their sessions.
    pub(crate) fn doomed(&self) -> (u64, BTreeMap<u64, SessionId>) {
        let s = self.delegates.0.lock();
        (s.term, s.doomed.clone())
    }

    /// Takes a delegation from a silent session. False: the outcome is not known.
    pub(crate) async fn revoke(&self, delegation: u64, session: SessionId, term: u64) -> bool {
        // First this, also for the next leader: then others may remove files that the session has opened by itself.
        let now = self.stamp(Hlc(0)).max(self.shared.last());
        let stir = self.holders.lock().unheard_since(session, now);
        let revoked = async {
            self.stir(session, stir).await?;
            self.internal(Internal::Revoke { delegation, term }, Hlc(0)).await
        };
        if let Err(refusal) = revoked.await {
            tracing::debug!(partition = %self.id, delegation, error = %refusal.error, "not revoked yet");
            return false;
        }
        tracing::info!(partition = %self.id, delegation, "revoked the delegation of an unresponsive client");
        ReplicaCounters::add(&self.counters.revokes);
        let mut s = self.delegates.0.lock();
        // In another term the command had no effect.
        if s.term == term {
            s.over(delegation);
        }
        drop(s);
        // Batches of the delegate wait for that, too.
        self.shared.tell_returned();
        true
    }

    /// The answer to a session that gets a directory for itself. Its time as a delegate begins here. Errors:
    /// DelegationLost: others wanted the directory, and the log has revoked the delegation meanwhile, or will.
    pub(crate) fn lend(&self, given: Delegated) -> Result<WriteReply, Refusal> {
        // First this: then the delegation cannot end behind the look at the state.
        let lives = self.heard(given.delegation)?;
        let lent = self.group.read(|m| m.partition().map(|p| p.lent(given.attr.ino)))?;
        if !lives || lent.is_none_or(|lent| lent.delegation != given.delegation) {
            return Err(FsError::DelegationLost.into());
        }
        ReplicaCounters::add(&self.counters.delegated);
        Ok(WriteReply::Delegated(given))
    }

    /// For people.
    pub(crate) fn delegation_counts(&self) -> DelegationCounts {
        let now_ms = self.boot_ms();
        let is_wanted = |wanted: &&Wanted| now_ms.saturating_sub(wanted.last_ms) <= WANTED_MS;
        let awaited = self.delegates.0.lock().wanted.values().filter(is_wanted).count() as u64;
        DelegationCounts {
            living: self.group.read(|m| m.partition().map_or(0, Partition::delegations)) as u64,
            awaited,
            call_backs: self.counters.call_backs.load(Ordering::Relaxed),
            revoked: self.counters.revokes.load(Ordering::Relaxed),
        }
    }

    /// Delegations that requests wait for, with their sessions.
    pub(crate) fn awaited_delegations(&self) -> BTreeMap<u64, SessionId> {
        let (s, now_ms) = (self.delegates.0.lock(), self.boot_ms());
        let present = s.wanted.iter().filter(|(_, wanted)| now_ms.saturating_sub(wanted.last_ms) <= WANTED_MS);
        present.map(|((delegation, _), wanted)| (*delegation, wanted.session)).collect()
    }

    /// See [`CallBacks::confirm_silence`].
    pub(crate) fn confirm_silence(&self, delegation: u64, silent_ms: u64) {
        self.delegates.0.lock().table.confirm_silence(delegation, silent_ms);
    }

    /// A directory for which others have waited for long: the session, the directory, and for how many seconds.
    pub(crate) fn not_returned(&self) -> Option<(SessionId, Ino, u64)> {
        let mut s = self.delegates.0.lock();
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
