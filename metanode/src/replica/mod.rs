//! One replica as the service sees it: stamping, proposing, attaching, and the memory of a leader's term.

pub(crate) mod blob;
mod candidates;
pub(crate) mod capture;
mod closing_locks;
mod fences;
mod floor;
mod hold;
mod leases;
mod lock_waiters;
pub(crate) mod machine;
pub(crate) mod marks;
mod news;
mod read_leases;
mod recalls;
pub(crate) mod turns;

use crate::settings::{Injected, MetanodeSettings};
use fusefs_meta_state::{CommandOutcome, InternalReply, LockReleases, NameLeases, OpenFileTable, level_of};
use fusefs_raft_host::{Group, GroupStatus, ProposeError};
use fusefs_types::{
    Clock, FsError, Hlc, HlcClock, PartitionId, SessionId, VolumeId,
    cluster::Member,
    command::{Body, Command},
    hooks::ForTests,
    limits,
    ops::{Caller, FLOOR_LEVEL, Refusal, Write, WriteReply},
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use machine::{PartitionMachine, ReplicaShared, encode_command};
use parking_lot::Mutex;
use recalls::Delegates;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// Counters of one replica since the process started.
#[derive(Default)]
pub(crate) struct ReplicaCounters {
    pub(crate) writes: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    pub(crate) reads: AtomicU64,
    pub(crate) proposals: AtomicU64,
    pub(crate) transactions: AtomicU64,
    pub(crate) messages: AtomicU64,
    pub(crate) conflicts: AtomicU64,
    pub(crate) attaches: AtomicU64,
    pub(crate) objects_deleted: AtomicU64,
    pub(crate) objects_kept: AtomicU64,
    pub(crate) packs: AtomicU64,
    pub(crate) staging_refusals: AtomicU64,
    pub(crate) defragmented_bytes: AtomicU64,
    pub(crate) lock_events: AtomicU64,
    pub(crate) delegated: AtomicU64,
    pub(crate) write_behind: AtomicU64,
    pub(crate) batches: AtomicU64,
    pub(crate) return_wait_ms: AtomicU64,
    pub(crate) leases: AtomicU64,
    pub(crate) read_leases: AtomicU64,
    pub(crate) narrow_read_leases: AtomicU64,
    pub(crate) read_lease_waits: AtomicU64,
    pub(crate) read_lease_bypasses: AtomicU64,
    pub(crate) opened_ahead: AtomicU64,
    pub(crate) lease_wait_ms: AtomicU64,
    pub(crate) recalls: AtomicU64,
}

impl ReplicaCounters {
    pub(crate) fn add(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// A replica of a partition on this node.
pub(crate) struct Replica {
    pub(crate) group: Group<PartitionMachine>,
    pub(crate) id: PartitionId,
    pub(crate) volume: VolumeId,
    pub(crate) shared: Arc<ReplicaShared>,
    status: watch::Receiver<GroupStatus>,
    clock: Arc<dyn Clock>,
    injected: ForTests<Injected>,
    hlc: Mutex<HlcClock>,
    /// Newest feature level that this binary knows.
    binary: u32,
    pub(crate) open_files: Mutex<OpenFileTable>,
    /// Delegated directories that others want.
    delegates: Delegates,
    /// Names that sessions believe.
    leases: Mutex<NameLeases>,
    read_leases: read_leases::GrantedLeases,
    /// Locks that may be about to go.
    pub(crate) closing_locks: closing_locks::ClosingLocks,
    /// When sessions gave up locks.
    lock_releases: Mutex<LockReleases>,
    /// One attach per session at a time; the session's other requests wait for it.
    pub(crate) attaching: Mutex<BTreeMap<SessionId, Arc<tokio::sync::Mutex<()>>>>,
    /// When the last name of the oldest orphan went, in ns since the epoch; 0 = there is none. As of the last walk.
    pub(crate) oldest_orphan: AtomicU64,
    /// Wakes the slow rounds (orphans, dead objects).
    pub(crate) slow_wake: Notify,
    /// Ends this replica's tasks.
    pub(crate) stop: CancellationToken,
    pub(crate) counters: ReplicaCounters,
    /// Of the sessions whose commands wait for the log.
    pub(crate) turns: turns::Turns,
    gate: hold::ProposalGate,
    pub(crate) candidates: Mutex<candidates::Candidates>,
    /// Held while a pack is made: to begin one abandons the one before.
    pub(crate) pack_turn: tokio::sync::Mutex<()>,
}

impl Replica {
    pub(crate) fn new(
        group: Group<PartitionMachine>,
        volume: VolumeId,
        shared: Arc<ReplicaShared>,
        clock: Arc<dyn Clock>,
        binary: u32,
        settings: &MetanodeSettings,
    ) -> Replica {
        Replica {
            delegates: Delegates::new(group.spec().group),
            id: group.spec().group,
            status: group.watch(),
            group,
            volume,
            shared,
            clock,
            injected: settings.injected,
            hlc: Mutex::default(),
            binary,
            open_files: Mutex::default(),
            closing_locks: Default::default(),
            leases: Mutex::default(),
            read_leases: read_leases::GrantedLeases::new(&settings.injected),
            lock_releases: Mutex::default(),
            attaching: Mutex::default(),
            oldest_orphan: AtomicU64::new(0),
            slow_wake: Notify::new(),
            stop: CancellationToken::new(),
            counters: ReplicaCounters::default(),
            turns: turns::Turns::default(),
            gate: hold::ProposalGate::default(),
            candidates: Mutex::default(),
            pack_turn: tokio::sync::Mutex::default(),
        }
    }

    /// Ok(term) when commands may be prepared here, otherwise where to go. As of a moment ago, which is cheap enough
    /// for every request: proposals and reads meet the real leadership later.
    pub(crate) fn lead(&self) -> Result<u64, Refusal> {
        self.judge(&self.status.borrow())
    }

    fn judge(&self, status: &GroupStatus) -> Result<u64, Refusal> {
        if status.stopped.is_some() {
            return Err(not_leader(None));
        }
        if !status.is_leader {
            return Err(not_leader(status.leader.as_ref()));
        }
        if !status.ready || self.shared.level() < FLOOR_LEVEL {
            return Err(Refusal { backoff_ms: 20, ..FsError::Unavailable.into() });
        }
        self.open_files.lock().enter(status.term, self.shared.last());
        self.lock_releases.lock().enter(status.term, || self.boot_ms());
        Ok(status.term)
    }

    pub(crate) fn leads(&self) -> bool {
        self.lead().is_ok()
    }

    /// Whether the group's stamps are ahead of the time, after a clock that was wrong. Then they hardly grow.
    pub(crate) fn is_ahead(&self) -> bool {
        self.shared.last().0 > self.clock.wall_ns().saturating_add(fusefs_types::limits::CLOCK_SKEW_MAX_NS)
    }

    /// Whether the partition has all the inline bytes that it should. It refuses none of a write-behind operation.
    pub(crate) fn is_inline_full(&self) -> bool {
        self.group.read(|m| m.partition().is_ok_and(|p| p.usage().inline_bytes >= limits::INLINE_BUDGET_BYTES))
    }

    /// A stamp above everything this group and the sender have seen (PROTOCOL 3).
    pub(crate) fn stamp(&self, seen: Hlc) -> Hlc {
        let now = self.clock.wall_ns();
        let mut hlc = self.hlc.lock();
        let applied = self.shared.last();
        if applied > hlc.last() {
            *hlc = HlcClock::new(applied);
        }
        hlc.observe(seen, now);
        hlc.stamp(now)
    }

    /// Proposes one command and waits until it is applied here.
    async fn propose(&self, body: Body, seen: Hlc) -> Result<CommandOutcome, Refusal> {
        let term = self.lead()?;
        if self.injected.refuse_ahead && seen.0 > self.clock.wall_ns() + limits::CLOCK_SKEW_MAX_NS {
            return Err(FsError::ClockSkew.into());
        }
        // The group's level, not ours: an older follower stops at what it does not know.
        let level = self.shared.level();
        let wanted = match &body {
            Body::Internal(Internal::SetLevel { level }) => *level,
            _ => 0,
        };
        if level_of(&body) > level || wanted > self.binary {
            return Err(FsError::UpgradeNeeded.into());
        }
        let mut changing = self.outwait_leases(&body, term).await?;
        let _passed = self.gate.pass().await;
        if self.lead()? != term {
            return Err(FsError::Unavailable.into()); // what was prepared for the command belongs to the old term
        }
        let command = Command { stamp: self.stamp(seen), level, body };
        ReplicaCounters::add(&self.counters.proposals);
        changing.iter_mut().for_each(|changing| changing.in_doubt = true); // the caller may go away
        let outcome = self.group.propose(encode_command(&command)).await;
        let in_doubt = matches!(outcome, Err(ProposeError::Unavailable | ProposeError::Stopped(_)));
        changing.iter_mut().for_each(|changing| changing.in_doubt = in_doubt);
        outcome.map_err(|e| refusal(&e))
    }

    /// A client's mutation.
    pub(crate) async fn client(&self, caller: Caller, write: Write, seen: Hlc) -> Result<WriteReply, Refusal> {
        let turn = self.turns.take(caller.session, write.memory_bytes()).await?;
        let truncates = matches!(&write, Write::SetAttr(set) if set.size.is_some());
        match self.propose(Body::Client(caller, write), seen).await? {
            CommandOutcome::Client(Ok(WriteReply::Attr(attr))) if truncates => {
                drop(turn);
                self.await_time(attr.trunc_seq).await;
                Ok(WriteReply::Attr(attr))
            }
            CommandOutcome::Client(result) => Ok(result?),
            CommandOutcome::Internal(_) | CommandOutcome::WriteBehind(_) | CommandOutcome::UpgradeNeeded => {
                Err(FsError::Io.into())
            }
        }
    }

    /// Waits until this node's clock has reached the timestamp of a truncation, which another node's clock may have
    /// pushed ahead. Writes that follow the reply are dated by this one, and must not look older (PROTOCOL 36). Clients
    /// allow for a larger lead themselves.
    async fn await_time(&self, stamp_ns: u64) {
        let lead = stamp_ns.saturating_sub(self.clock.wall_ns());
        if (1..=limits::CLOCK_SKEW_MAX_NS / 2).contains(&lead) {
            tokio::time::sleep_until(tokio::time::Instant::now() + std::time::Duration::from_nanos(lead)).await;
        }
    }

    /// A command that no client sent.
    pub(crate) async fn internal(&self, internal: Internal, seen: Hlc) -> Result<InternalReply, Refusal> {
        match self.propose(Body::Internal(internal), seen).await? {
            CommandOutcome::Internal(result) => Ok(result?),
            CommandOutcome::Client(_) | CommandOutcome::WriteBehind(_) | CommandOutcome::UpgradeNeeded => {
                Err(FsError::Io.into())
            }
        }
    }

    /// Proposes a client's write-behind operations. None: they are not in the log, because another term than this one
    /// has begun. Its open-file table is empty, and the batch may open files.
    pub(crate) async fn write_behind(
        &self,
        batch: WriteBehindBatch,
        seen: Hlc,
        term: u64,
    ) -> Result<Option<WriteBehindReply>, Refusal> {
        let _turn = self.turns.take(batch.session, turns::bytes_in_batch(&batch)).await?;
        if self.lead()? != term {
            return Ok(None);
        }
        match self.propose(Body::WriteBehind(batch), seen).await? {
            CommandOutcome::WriteBehind(reply) => Ok(Some(reply?)),
            CommandOutcome::Client(_) | CommandOutcome::Internal(_) | CommandOutcome::UpgradeNeeded => {
                Err(FsError::Io.into())
            }
        }
    }

    /// Waits until reads here are linearizable.
    pub(crate) async fn barrier(&self) -> Result<(), Refusal> {
        self.lead()?;
        self.group.read_barrier().await.map_err(|e| refusal(&e))
    }

    pub(crate) fn attach_lock(&self, session: SessionId) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.attaching.lock();
        if all.len() > 256 {
            all.retain(|_, lock| Arc::strong_count(lock) > 1);
        }
        all.entry(session).or_default().clone()
    }
}

/// A refusal that sends the caller to the leader.
pub(crate) fn not_leader(leader: Option<&Member>) -> Refusal {
    Refusal { leader: leader.map(|m| m.addr.clone()), ..FsError::NotLeader.into() }
}

/// The refusal that the caller of a group receives when it fails.
pub(crate) fn refusal(e: &ProposeError) -> Refusal {
    match e {
        ProposeError::NotLeader(leader) => not_leader(leader.as_ref()),
        ProposeError::Unavailable | ProposeError::Stopped(_) => FsError::Unavailable.into(),
        ProposeError::Busy => Refusal { backoff_ms: 10, ..FsError::Overloaded.into() },
        ProposeError::TooLarge => FsError::TooBig.into(),
    }
}
