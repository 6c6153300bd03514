//! openraft's log storage on top of [`crate::log`].
//!
//! `append` returns before the entries are durable, so that a leader replicates while it syncs. They count only when
//! they are: a follower's reply waits in [`crate::group`]'s handler, a leader's own copy counts only together with a
//! follower's reply, which waits in [`crate::net::group_links`] until the leader's disk or a quorum without it has
//! them. A voter that may commit alone waits here. Votes wait here too, and the log is written in order, so a vote
//! covers all entries before it.

use crate::{
    api::Injected,
    hard_state::{HardState, ReplicaKey},
    log::{Log, LogStopped},
    raft::{LogEntry, LogId, Membership, StorageError, Types, Vote},
    replay::Deferrals,
};
use fusefs_types::hooks::ForTests;
use openraft::{
    AnyError, EntryPayload, LogState, OptionalSend, RaftLogReader, StorageIOError,
    storage::{LogFlushed, RaftLogStorage},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::Arc,
};
use tokio::sync::Notify;

/// Entries of one append call are at most about this large, besides the first.
const APPEND_BYTES_MAX: usize = 512 << 10;

/// Log of one replica.
#[derive(Clone)]
pub(crate) struct LogStore {
    pub log: Log,
    pub key: ReplicaKey,
    /// Notified after each append.
    pub appended: Arc<Notify>,
    voters: Voters,
    deferrals: Deferrals,
    resume_leader: ForTests<bool>,
}

/// The voters as this replica's log has them, in all configurations that hold at once. Known before it leads.
#[derive(Clone)]
pub(crate) struct Voters(Arc<Mutex<KnownVoters>>);

struct KnownVoters {
    configs: Option<Vec<BTreeSet<u64>>>,
    /// How many there were when this replica was started.
    first: usize,
    /// See [`Injected::first_voters`].
    only_first: ForTests<bool>,
}

impl Voters {
    /// Follows a membership that is appended, or that a campaign begins with.
    pub(crate) fn set(&self, membership: &Membership) {
        let mut known = self.0.lock();
        if !*known.only_first {
            known.configs = Some(membership.get_joint_config().clone());
        }
    }

    /// One voter may commit alone: then no other disk is ever waited for, and this one must be.
    fn alone(&self) -> bool {
        let known = self.0.lock();
        known.configs.as_ref().map_or(known.first < 2, |configs| configs.iter().any(|c| c.len() < 2))
    }

    /// Does this replica vote? Where no membership is known, it counts as one that does.
    pub(crate) fn votes(&self, replica: u64) -> bool {
        self.0.lock().configs.as_ref().is_none_or(|configs| configs.iter().any(|c| c.contains(&replica)))
    }

    /// Whether this is so for a voter other than `me`. Also where no other is known.
    pub(crate) fn any_other(&self, me: u64, is: impl Fn(u64) -> bool) -> bool {
        let known = self.0.lock();
        let mut others = known.configs.iter().flatten().flatten().copied().filter(|id| *id != me).peekable();
        others.peek().is_none() || others.any(is)
    }

    /// Are those that `has` names a majority of every configuration?
    pub(crate) fn quorum(&self, has: impl Fn(u64) -> bool) -> bool {
        let known = self.0.lock();
        let majority = |c: &BTreeSet<u64>| c.iter().filter(|id| has(**id)).count() * 2 > c.len();
        known.configs.as_ref().is_some_and(|configs| configs.iter().all(majority))
    }
}

impl LogStore {
    /// `voters` as the disk has them at the start: they count as long as no membership is known.
    pub(crate) fn new(log: Log, key: ReplicaKey, voters: usize) -> Self {
        let known = KnownVoters { configs: None, first: voters, only_first: ForTests::default() };
        let voters = Voters(Arc::new(Mutex::new(known)));
        LogStore {
            log,
            key,
            appended: Arc::default(),
            voters,
            deferrals: Deferrals::default(),
            resume_leader: ForTests::default(),
        }
    }

    /// The voters, as they are from now on.
    pub(crate) fn voters(&self) -> Voters {
        self.voters.clone()
    }

    /// See [`Injected`].
    pub(crate) fn inject(mut self, injected: &Injected) -> Self {
        self.resume_leader = injected.resume_leader.into();
        self.voters.0.lock().only_first = injected.first_voters.into();
        self
    }
}

pub(crate) fn read_error(e: &io::Error) -> StorageError {
    StorageIOError::read_logs(AnyError::new(e)).into()
}

fn write_error(e: &LogStopped) -> StorageError {
    StorageIOError::write_logs(AnyError::new(e)).into()
}

impl RaftLogReader<Types> for LogStore {
    /// Only for the state machine and for finding ids and memberships: entries may come without their commands.
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let lo = match range.start_bound() {
            Bound::Included(n) => *n,
            Bound::Excluded(n) => n.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let hi = match range.end_bound() {
            Bound::Included(n) => n.saturating_add(1),
            Bound::Excluded(n) => *n,
            Bound::Unbounded => u64::MAX,
        };
        self.deferrals.read(&self.log, self.key, lo, hi).map_err(|e| read_error(&e))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<LogEntry>, StorageError> {
        let entries = self.log.entries(self.key, start, end, APPEND_BYTES_MAX).map_err(|e| read_error(&e))?;
        // Never send a run that begins later than the entry it claims to follow (purged meanwhile).
        let whole = entries.first().is_some_and(|e| e.log_id.index == start);
        Ok(if whole { entries } else { Vec::new() })
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        let (purged, last) = self.log.ends(self.key);
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        let lsn = self.log.update(self.key, |s| s.vote = Some(*vote)).map_err(|e| write_error(&e))?;
        self.log.flushed(lsn).await.map_err(|e| StorageIOError::write_vote(AnyError::new(&e)).into())
    }

    /// Called once, at start. A vote for this node is demoted (PROTOCOL 23): a restarted leader's state machine is
    /// behind its log and must not serve before a new term's entry was applied. Votes for others stay committed: they
    /// carry the lease that this replica granted.
    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.log.vote(self.key).map(|mut vote| {
            if vote.leader_id.voted_for == Some(self.key.replica.0) && !*self.resume_leader {
                vote.committed = false;
            }
            vote
        }))
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();
        for entry in &entries {
            if let EntryPayload::Membership(m) = &entry.payload {
                self.voters.set(m);
            }
        }
        let lsn = self.log.append(self.key, entries).map_err(|e| write_error(&e))?;
        self.appended.notify_waiters();
        let result = if self.voters.alone() { self.log.flushed(lsn).await.map_err(io::Error::other) } else { Ok(()) };
        callback.log_io_completed(result);
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId) -> Result<(), StorageError> {
        // The membership may go back with the entries; the next campaign sets it again.
        self.voters.0.lock().configs = None;
        self.log.truncate(self.key, log_id.index).map_err(|e| write_error(&e))?;
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), StorageError> {
        self.deferrals.released(log_id.index).await;
        let purge = |s: &mut HardState| s.purged = s.purged.max(Some(log_id));
        self.log.update(self.key, purge).map_err(|e| write_error(&e))?;
        Ok(())
    }
}
