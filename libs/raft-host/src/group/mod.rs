//! One replica of one group: proposals, reads, status.

mod elect;
mod handle;
mod hibernation;
mod members;
mod propose;
mod read;
mod refill;
mod resign;
mod save;
mod sleep;
mod transfer;

use crate::{
    api::{GroupSpec, GroupStats, GroupStatus, HostSettings, Machine, ProposeError},
    disk::Disk,
    fitness::Fitness,
    hard_state::ReplicaKey,
    hibernation_table::HibernationTable,
    log::Log,
    machine::Cell,
    net::group_links::GroupLinks,
    raft::{PeerNode, Raft},
};
use fusefs_types::cluster::Member;
pub(crate) use hibernation::WORD;
use openraft::{ServerState, metrics::RaftServerMetrics};
use parking_lot::Mutex;
use propose::Queue;
use read::ReadQueue;
pub(crate) use save::Share;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// A caller waits so long for a checkpoint, and looks for it this often.
const CHECKPOINT_MAX: Duration = Duration::from_secs(60);
const CHECKPOINT_LOOK: Duration = Duration::from_millis(10);

type ServerMetrics = RaftServerMetrics<u64, PeerNode>;

/// Handle of one replica. Clones share it.
pub struct Group<M: Machine>(pub(crate) Arc<GroupShared<M>>);

impl<M: Machine> Clone for Group<M> {
    fn clone(&self) -> Self {
        Group(Arc::clone(&self.0))
    }
}

/// Counters, see [`GroupStats`].
#[derive(Default)]
pub(crate) struct GroupCounters {
    proposals: AtomicU64,
    entries: AtomicU64,
    reads: AtomicU64,
    read_rounds: AtomicU64,
    lease_reads: AtomicU64,
    checkpoints: AtomicU64,
}

pub(crate) struct GroupShared<M: Machine> {
    pub spec: GroupSpec,
    pub key: ReplicaKey,
    pub raft: Raft,
    pub cell: Arc<Cell<M>>,
    pub log: Log,
    pub disk: Arc<dyn Disk>,
    pub links: Arc<GroupLinks>,
    pub settings: HostSettings,
    /// Shared by all replicas of the node.
    pub fitness: Arc<Fitness>,
    /// Bytes of the largest checkpoint on the disk, whatever replica it is of.
    largest: Arc<AtomicU64>,
    /// No quorum of the voters reaches this replica.
    inbound_blocked: AtomicBool,
    resigning: Mutex<resign::Resigning>,
    transfer: transfer::Transfer,
    metrics: watch::Receiver<ServerMetrics>,
    status: watch::Sender<GroupStatus>,
    queue: Mutex<Queue<M::Reply>>,
    reads: Mutex<ReadQueue>,
    election: Mutex<elect::Election>,
    sleep: sleep::Sleep,
    campaigning: AtomicBool,
    /// This replica has lost its disk and is not refilled yet: it neither votes nor acknowledges.
    pub unborn: AtomicBool,
    /// It joined a group that existed: it never bootstraps one, and begins with a checkpoint.
    joined: bool,
    changing: members::Changing,
    /// Bytes of a checkpoint that arrives: those that are here, and all of them.
    incoming: (AtomicU64, AtomicU64),
    /// When a checkpoint was last refused, and why.
    refused: Mutex<Option<(Instant, String)>>,
    /// A lost member is being refilled by this replica.
    refilling: tokio::sync::Mutex<()>,
    /// Highest term in which this replica voted for another one: leases of its own earlier terms are void.
    voted_away: AtomicU64,
    /// Until then (boot ns) this replica has promised that no other leader is elected.
    promised: AtomicU64,
    /// Last read that asked for the lease (boot ns); 0 = never.
    read_at: AtomicU64,
    /// Since it was started it has had all that its group had committed at some moment.
    caught_up: AtomicBool,
    /// Appends that are being served: a leader sends them again while the disk hangs, and they must not pile up.
    appending: tokio::sync::Semaphore,
    receiving: tokio::sync::Mutex<Option<handle::Receiving>>,
    saved: Mutex<save::Saved>,
    /// The log is too long to wait for a copy: the next checkpoint and its purge go first.
    outgrown: AtomicBool,
    counters: GroupCounters,
}

/// What `Host` builds a group from.
pub(crate) struct GroupParts<M: Machine> {
    pub spec: GroupSpec,
    pub raft: Raft,
    pub cell: Arc<Cell<M>>,
    pub log: Log,
    pub disk: Arc<dyn Disk>,
    pub links: Arc<GroupLinks>,
    pub settings: HostSettings,
    pub fitness: Arc<Fitness>,
    pub largest: Arc<AtomicU64>,
    /// openraft's timers follow it.
    pub hibernating: watch::Sender<bool>,
    pub hibernation_table: Arc<HibernationTable>,
    pub seed: u64,
    pub unborn: bool,
    pub joined: bool,
}

impl<M: Machine> GroupShared<M> {
    /// Whether this replica should lead rather than others.
    fn fit(&self) -> bool {
        self.fitness.fit() && !self.is_inbound_blocked()
    }

    /// Whether no quorum of the voters reaches this replica, although it reaches them.
    pub(crate) fn is_inbound_blocked(&self) -> bool {
        self.inbound_blocked.load(Ordering::Relaxed)
    }
}

impl<M: Machine> Group<M> {
    pub(crate) fn new(parts: GroupParts<M>) -> Self {
        let key = ReplicaKey { group: parts.spec.group, replica: parts.spec.replica };
        let metrics = parts.raft.server_metrics();
        // Another node's leadership, as stored: its lease may still run. openraft's metrics are not filled yet.
        let me = Some(parts.spec.replica.0);
        let led = parts.log.vote(key).is_some_and(|v| v.committed && v.leader_id.voted_for != me);
        // A replica that bootstrapped the group has voted for itself in the first term, and has never led.
        let may_have_promised = M::PROMISES && parts.log.vote(key).is_some_and(|v| v.committed || v.leader_id.term > 1);
        let promised = parts.links.clock.boot_ns().saturating_add(read::lease_ns(&parts.settings.timers));
        let covered = parts.cell.checkpointed().map_or(0, |id| parts.log.appended_upto(key, id.index));
        let group = Group(Arc::new(GroupShared {
            key,
            joined: parts.joined,
            changing: members::Changing::new(&parts.spec),
            incoming: Default::default(),
            refused: Mutex::default(),
            spec: parts.spec,
            raft: parts.raft,
            cell: parts.cell,
            log: parts.log,
            disk: parts.disk,
            links: parts.links,
            metrics,
            status: watch::Sender::new(GroupStatus::default()),
            queue: Mutex::new(Queue::default()),
            reads: Mutex::new(ReadQueue::default()),
            election: Mutex::new(elect::Election::new(parts.seed, led)),
            sleep: sleep::Sleep::new(parts.hibernating, parts.hibernation_table),
            settings: parts.settings,
            fitness: parts.fitness,
            largest: parts.largest,
            inbound_blocked: AtomicBool::new(false),
            resigning: Mutex::default(),
            transfer: transfer::Transfer::default(),
            campaigning: AtomicBool::new(false),
            unborn: AtomicBool::new(parts.unborn),
            refilling: tokio::sync::Mutex::new(()),
            voted_away: AtomicU64::new(0),
            promised: AtomicU64::new(if may_have_promised { promised } else { 0 }),
            read_at: AtomicU64::new(0),
            caught_up: AtomicBool::new(false),
            appending: tokio::sync::Semaphore::new(handle::APPENDS_MAX),
            receiving: tokio::sync::Mutex::new(None),
            saved: Mutex::new(save::Saved::at_start(covered)),
            outgrown: AtomicBool::new(false),
            counters: GroupCounters::default(),
        }));
        group.0.refresh_status();
        let weak = Arc::downgrade(&group.0);
        tokio::spawn(follow_status(weak.clone(), group.0.metrics.clone()));
        group.0.links.traffic.when_free(move || {
            if let Some(inner) = weak.upgrade() {
                inner.dispatch();
            }
        });
        group
    }

    /// As it was started; [`Group::members`] has the present members.
    #[must_use]
    pub fn spec(&self) -> &GroupSpec {
        &self.0.spec
    }

    /// Reads the state, with the effects of all commands that this replica has replied to. Does not wait for long
    /// applies if the machine has views ([`Machine::view`]). Not linearizable by itself: see [`Group::read_barrier`].
    pub fn read<T>(&self, f: impl FnOnce(&M) -> T) -> T {
        self.0.cell.read(f)
    }

    /// What is known now.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        self.0.status_now()
    }

    /// Follows changes of leader, readiness and stop. `applied` and `last_log` are as of the last such change.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<GroupStatus> {
        self.0.status.subscribe()
    }

    /// Counters of this replica.
    #[must_use]
    pub fn stats(&self) -> GroupStats {
        let (c, cell) = (&self.0.counters, &self.0.cell);
        let time = |ns: &AtomicU64| Duration::from_nanos(ns.load(Ordering::Relaxed));
        GroupStats {
            proposals: c.proposals.load(Ordering::Relaxed),
            entries: c.entries.load(Ordering::Relaxed),
            pipelined: self.0.links.traffic.pipelined(),
            reads: c.reads.load(Ordering::Relaxed),
            read_rounds: c.read_rounds.load(Ordering::Relaxed),
            lease_reads: c.lease_reads.load(Ordering::Relaxed),
            checkpoints: c.checkpoints.load(Ordering::Relaxed),
            checkpoints_failed: cell.failures.load(Ordering::Relaxed),
            checkpoint_time: time(&cell.checkpoint_ns),
            checkpoint_written: cell.checkpoint_written.load(Ordering::Relaxed),
            apply_time: time(&cell.apply_ns),
        }
    }

    /// Writes a checkpoint of everything applied so far and waits until it is durable.
    ///
    /// # Errors
    /// Stopped: the replica or its disk stopped. Unavailable: the disk refused, or not done within a minute.
    pub async fn checkpoint(&self) -> Result<(), ProposeError> {
        let applied = *self.0.cell.applied.borrow();
        if !applied.any {
            return Ok(());
        }
        let failures = self.0.cell.failures.load(Ordering::Relaxed);
        self.0.wake(); // the log behind it is purged soon
        self.0.start_checkpoint().await?;
        let deadline = Instant::now() + CHECKPOINT_MAX;
        let mut tick = tokio::time::interval(CHECKPOINT_LOOK);
        while self.0.cell.checkpointed().is_none_or(|id| id.index < applied.index) {
            if let Some(why) = self.0.stopped() {
                return Err(ProposeError::Stopped(why));
            }
            if Instant::now() > deadline || self.0.cell.failures.load(Ordering::Relaxed) != failures {
                return Err(ProposeError::Unavailable);
            }
            tick.tick().await;
            // While openraft writes an older one, it ignores the request.
            if self.0.cell.begun.load(Ordering::Relaxed) <= applied.index {
                self.0.request_checkpoint().await?;
            }
        }
        Ok(())
    }

    /// Whether both are handles of the same run of the replica: a replica that was started again has a new one.
    #[must_use]
    pub fn same(&self, other: &Group<M>) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether this replica has caught up with its group since it was started. Before that a commit may wait for it,
    /// should another one stop.
    #[must_use]
    pub fn caught_up(&self) -> bool {
        self.0.caught_up.load(Ordering::Relaxed) || self.status().ready
    }

    /// False while a replica that has lost its data is being refilled.
    #[must_use]
    pub fn is_member(&self) -> bool {
        !self.0.unborn.load(Ordering::Acquire)
    }
}

impl<M: Machine> GroupShared<M> {
    /// Why this replica serves nothing any more.
    pub(crate) fn stopped(&self) -> Option<String> {
        self.cell.stopped.borrow().clone()
    }

    fn member(&self, replica: u64, metrics: &ServerMetrics) -> Option<Member> {
        let node = metrics.membership_config.membership().get_node(&replica)?;
        Some(self.links.addresses.resolve(&node.member(replica)))
    }

    fn status_now(&self) -> GroupStatus {
        let applied = *self.cell.applied.borrow();
        let (_, last) = self.log.ends(self.key);
        let metrics = self.metrics.borrow();
        let stopped = self.stopped();
        let is_leader = metrics.state == ServerState::Leader && stopped.is_none();
        let term = metrics.vote.leader_id.term;
        GroupStatus {
            leader: metrics.current_leader.and_then(|id| self.member(id, &metrics)),
            is_leader,
            ready: is_leader && applied.any && applied.term == term && !self.links.silent(),
            term,
            applied: applied.index,
            last_log: last.map_or(0, |id| id.index),
            stopped,
        }
    }

    fn refresh_status(&self) {
        renew(&self.status, || self.status_now());
    }

    /// Stops the replica for good: no caller gets an OK after this.
    pub(crate) async fn stop(&self, why: &str) {
        self.cell.stopped.send_if_modified(|s| {
            let first = s.is_none();
            s.get_or_insert_with(|| why.to_owned());
            first
        });
        self.fail_queue(&ProposeError::Stopped(why.to_owned()));
        self.wake();
        let _ = self.raft.shutdown().await;
        self.refresh_status();
    }

    /// Whether a quorum has replied to this leader lately. A partitioned leader must not keep callers waiting.
    pub(crate) fn quorum_fresh(&self) -> bool {
        self.receive_replies();
        let metrics = self.metrics.borrow();
        let limit = self.settings.timers.lease * 3;
        let now = Instant::now();
        let acked = self.links.acked.lock();
        let fresh = |id: &u64| *id == self.key.replica.0 || acked.get(id).is_some_and(|(at, _)| now - *at < limit);
        let configs = metrics.membership_config.membership().get_joint_config();
        let replied = configs.iter().all(|c| c.iter().filter(|id| fresh(id)).count() * 2 > c.len());
        replied || self.election.lock().changed_within(limit)
    }
}

/// Notes the present status. It is looked at under the lock of the watch: of two callers, the later one to look is the
/// later one to store. So no code may hold a lock that `look` takes when it asks for the lock of the watch.
fn renew(status: &watch::Sender<GroupStatus>, look: impl FnOnce() -> GroupStatus) {
    status.send_if_modified(|old| {
        let now = look();
        let same = old.leader == now.leader
            && old.is_leader == now.is_leader
            && old.ready == now.ready
            && old.term == now.term
            && old.stopped == now.stopped;
        *old = now;
        !same
    });
}

/// Keeps the status watch current for as long as the group lives.
async fn follow_status<M: Machine>(weak: std::sync::Weak<GroupShared<M>>, mut metrics: watch::Receiver<ServerMetrics>) {
    let Some(inner) = weak.upgrade() else { return };
    let mut applied = inner.cell.applied.subscribe();
    let mut stopped = inner.cell.stopped.subscribe();
    let mut all = inner.raft.metrics();
    drop(inner);
    loop {
        let Some(inner) = weak.upgrade() else { return };
        inner.sleep.hibernation_table.other_members.store(true, Ordering::Release);
        let before = inner.status.borrow().clone();
        inner.refresh_status();
        let now = inner.status.borrow().clone();
        if now.is_leader != before.is_leader || now.term != before.term {
            inner.election.lock().changed();
            inner.wake();
            if inner.links.speak() {
                inner.refresh_status();
            }
            if before.is_leader {
                inner.fail_sent();
            }
        }
        let waiting_ready = now.is_leader && !now.ready;
        drop(inner);
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() {
                break;
            },
            _ = stopped.changed() => {}
            _ = applied.changed(), if waiting_ready => {}
        }
    }
    // RaftCore ended: by shutdown, or by an error that must be shown.
    let why = match &all.borrow_and_update().running_state {
        Err(e) => e.to_string(),
        Ok(()) => "raft ended".to_owned(),
    };
    if let Some(inner) = weak.upgrade() {
        inner.stop(&why).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    /// Otherwise a replica that has just become ready could look leaderless for ever.
    #[test]
    fn an_older_look_at_the_status_never_replaces_a_newer_one() {
        let status = Arc::new(watch::Sender::new(GroupStatus::default()));
        let (tell, told) = mpsc::channel();
        let mut newer = None;
        renew(&status, || {
            let status = Arc::clone(&status);
            newer = Some(std::thread::spawn(move || {
                renew(&status, || GroupStatus { term: 2, ..GroupStatus::default() });
                let _ = tell.send(());
            }));
            // The newer look must wait for this one. If it does not, this one is stored after it.
            let _ = told.recv_timeout(Duration::from_millis(200));
            GroupStatus { term: 1, ..GroupStatus::default() }
        });
        newer.unwrap().join().unwrap();
        assert_eq!(status.borrow().term, 2);
    }
}
