//! Linearizable reads (PROTOCOL 26): under the leader's lease where it holds, else by batched ReadIndex, where one
//! round confirms the leadership for every read that waited when it began.
//!
//! The lease. A voter that accepts an append votes for no candidate, itself included, for `Timers::lease` from then on
//! (openraft's vote lease, kept over a restart; `elect.rs` for its own campaigns). An append is sent before it is
//! accepted, so for a quorum of voters that accepted appends sent after `now - lease` no other replica can lead. The
//! leader counts 3/5 of that time, on CLOCK_BOOTTIME: room for clocks that run at different speeds. The lease ends when
//! this replica votes for another one, and before it asks another one to campaign (`transfer.rs`). What this leader
//! acknowledged is applied here, and so is everything older once an entry of its own term is.
//!
//! A leader may promise others that it leads to the end of the lease that it has now (PROTOCOL 55). It can still give
//! the lease up, but before that time no candidate learns of its vote, no successor gets its command, and it does not
//! campaign. Each quorum has this replica or a voter whose own promise lasts longer.

use super::{Group, GroupShared};
use crate::{
    api::{Machine, ProposeError, Timers},
    raft::forwarded,
};
use fusefs_types::limits;
use openraft::{
    ServerState,
    error::{CheckIsLeaderError, RaftError},
};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{sync::oneshot, time::Instant};

type ReadSender = oneshot::Sender<Result<(), ProposeError>>;

/// Reads that wait for the next round.
#[derive(Default)]
pub(crate) struct ReadQueue {
    waiting: Vec<ReadSender>,
    running: bool,
}

/// Part of the voters' promise that a leader relies on.
const LEASE_PART: (u32, u32) = (3, 5);
/// openraft's own heartbeats may come after the end of the lease, and more of them would cost every idle group. So a
/// leader renews the lease ahead of its end only for a group that was read within this time.
const READ_LATELY: Duration = Duration::from_secs(5);
/// It does so this long ahead: the time between two looks, and a slow round trip.
const AHEAD: Duration = Duration::from_millis(125);

impl<M: Machine> Group<M> {
    /// A linearizable read without a round trip, if the leader's lease holds; None = use [`Group::read_barrier`].
    pub fn read_leased<T>(&self, f: impl FnOnce(&M) -> T) -> Option<T> {
        let now = self.0.links.clock.boot_ns();
        self.0.read_at.store(now, Ordering::Relaxed);
        if !self.0.leased_at(now) {
            self.0.wake(); // the leader of a hibernating group does not renew its lease
            return None;
        }
        let value = self.read(f);
        // Looked at again: this thread may have slept since. The state was read before now, hence inside the lease.
        self.0.leased_at(self.0.links.clock.boot_ns()).then(|| {
            self.0.counters.lease_reads.fetch_add(1, Ordering::Relaxed);
            value
        })
    }

    /// Whether a quorum has lately replied to this leader, even if it has given its lease up. Wakes the group.
    pub fn has_quorum(&self) -> bool {
        self.0.wake();
        self.0.quorum_fresh()
    }

    /// Promises that no leader of a later term is elected before the returned time (boot ns), at most 0.3 s from now,
    /// also if this process dies. Needs [`Machine::PROMISES`]. None: this replica has no lease now. No round trip; a
    /// leadership transfer waits for that time.
    pub fn promise_to_lead(&self) -> Option<u64> {
        let now = self.0.links.clock.boot_ns();
        self.0.read_at.store(now, Ordering::Relaxed);
        let (term, end) = self.0.lease().filter(|(_, end)| M::PROMISES && now < *end)?;
        let end = end.min(now.saturating_add(lease_ns(&self.0.settings.timers)));
        self.0.promised.fetch_max(end, Ordering::SeqCst);
        // A vote and a leadership transfer first set the mark, then check the promise: one side sees the other.
        (self.0.voted_away.load(Ordering::SeqCst) <= term).then_some(end)
    }

    /// When this returns, [`Group::read`] sees everything that was acknowledged before this call.
    ///
    /// # Errors
    /// NotLeader, Busy, Unavailable (no quorum in time), Stopped. Reads change nothing: all may be retried.
    pub async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.0.check_leader()?;
        self.0.wake();
        self.0.counters.reads.fetch_add(1, Ordering::Relaxed);
        let (tx, rx) = oneshot::channel();
        let start = {
            let mut reads = self.0.reads.lock();
            if reads.waiting.len() >= limits::READ_QUEUE_MAX {
                return Err(ProposeError::Busy);
            }
            reads.waiting.push(tx);
            !std::mem::replace(&mut reads.running, true)
        };
        if start {
            tokio::spawn(rounds(Arc::clone(&self.0)));
        }
        match tokio::time::timeout(self.0.settings.timers.propose, rx).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) | Err(_) => Err(self.0.stopped().map_or(ProposeError::Unavailable, ProposeError::Stopped)),
        }
    }
}

fn ns(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// How long a leader relies on a voter's reply, from when it sent the append.
pub(super) fn lease_ns(timers: &Timers) -> u64 {
    ns(timers.lease * LEASE_PART.0 / LEASE_PART.1)
}

/// Runs rounds until no read waits.
async fn rounds<M: Machine>(inner: Arc<GroupShared<M>>) {
    loop {
        let waiting = {
            let mut reads = inner.reads.lock();
            if reads.waiting.is_empty() {
                reads.running = false;
                return;
            }
            std::mem::take(&mut reads.waiting)
        };
        inner.counters.read_rounds.fetch_add(1, Ordering::Relaxed);
        let limit = inner.settings.timers.propose;
        let reply = match tokio::time::timeout(limit, round(&inner)).await {
            Ok(reply) => reply,
            Err(_) => Err(ProposeError::Unavailable),
        };
        for tx in waiting {
            let _ = tx.send(reply.clone());
        }
    }
}

async fn round<M: Machine>(inner: &GroupShared<M>) -> Result<(), ProposeError> {
    let (read, _) = match inner.raft.get_read_log_id().await {
        Ok(ids) => ids,
        Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(to))) => return Err(forwarded(to)),
        Err(RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_))) => return Err(ProposeError::Unavailable),
        Err(RaftError::Fatal(e)) => return Err(ProposeError::Stopped(e.to_string())),
    };
    let Some(read) = read else { return Ok(()) };
    let mut applied = inner.cell.applied.subscribe();
    let reached = applied.wait_for(|a| a.any && a.index >= read.index).await;
    reached.map(|_| ()).map_err(|_| ProposeError::Unavailable)
}

impl<M: Machine> GroupShared<M> {
    /// This replica voted for another leader of `term`, or is about to.
    pub(crate) fn voted_away(&self, term: u64) {
        self.voted_away.fetch_max(term, Ordering::SeqCst);
    }

    /// Waits for the end of what [`Group::promise_to_lead`] has promised. The lease must be over, or given up.
    pub(super) async fn keep_promise(&self) {
        let left = self.promised.load(Ordering::SeqCst).saturating_sub(self.links.clock.boot_ns());
        if left > 0 && !self.settings.injected.breaks_promise {
            tokio::time::sleep_until(Instant::now() + Duration::from_nanos(left)).await;
        }
    }

    /// Keeps the lease of a group that is being read. Called several times per second while this replica leads.
    pub(crate) fn tend_lease(self: &Arc<Self>) {
        let ends = self.links.clock.boot_ns().saturating_add(ns(AHEAD));
        let wanted = self.read_lately() && !self.lease_is_void() && !self.links.silent();
        if wanted && !self.leased_at(ends) {
            let inner = Arc::clone(self);
            tokio::spawn(async move { inner.raft.trigger().heartbeat().await });
        }
    }

    /// Whether a read has lately asked for the lease.
    pub(super) fn read_lately(&self) -> bool {
        let (now, read) = (self.links.clock.boot_ns(), self.read_at.load(Ordering::Relaxed));
        read > 0 && now.saturating_sub(read) < ns(READ_LATELY)
    }

    /// The lease was given up for the rest of this term: heartbeats would not bring it back.
    fn lease_is_void(&self) -> bool {
        self.voted_away.load(Ordering::SeqCst) > self.metrics.borrow().vote.leader_id.term
    }

    /// Whether no other replica can lead at `now` (boot ns), and everything acknowledged so far is applied here.
    fn leased_at(&self, now: u64) -> bool {
        self.lease().is_some_and(|(_, end)| now < end)
    }

    /// The term in which this replica leads, and until when (boot ns) no other one can. None: it does not lead, has not
    /// applied all that is older, or has given the lease up.
    fn lease(&self) -> Option<(u64, u64)> {
        let metrics = self.metrics.borrow();
        let term = metrics.vote.leader_id.term;
        let applied = *self.cell.applied.borrow();
        if metrics.state != ServerState::Leader || !applied.any || applied.term != term || self.stopped().is_some() {
            return None;
        }
        if self.voted_away.load(Ordering::SeqCst) > term {
            return None;
        }
        let limit = lease_ns(&self.settings.timers);
        let acked = self.links.acked.lock();
        let until = |id: u64| match acked.get(&id) {
            _ if id == self.key.replica.0 => u64::MAX,
            Some((_, sent)) => sent.saturating_add(limit),
            None => 0,
        };
        let members = metrics.membership_config.membership();
        let learners = || members.learner_ids().filter(|_| self.settings.injected.learner_votes);
        // The latest time for which a majority of the voters has promised.
        let of_majority = |voters: &BTreeSet<u64>| {
            let mut ends: Vec<u64> = voters.iter().copied().chain(learners()).map(until).collect();
            ends.sort_unstable_by(|a, b| b.cmp(a));
            ends.get(voters.len() / 2).copied().unwrap_or(0)
        };
        Some((term, members.get_joint_config().iter().map(of_majority).min().unwrap_or(u64::MAX)))
    }
}
