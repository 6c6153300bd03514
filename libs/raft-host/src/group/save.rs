//! Checkpoints of one replica, and how much of its log stays behind them (`docs/design/replication.md`).
//! `schedule.rs` says whose turn it is.

use super::GroupShared;
use crate::{
    api::{Machine, ProposeError},
    disk::blocking,
    schedule::Backlog,
};
use openraft::ServerState;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// While a checkpoint is copied to another replica, the log behind it may grow to so many times its usual length, if
/// the disk has room.
const COPY_LOG: u64 = 8;
/// The copy of a large state takes long: the log may also grow to so many times its size.
const COPY_SIZES: u64 = 2;
/// A leader keeps log for a voter that has been silent for up to this time: its node may be restarting.
const AWAY_MAX: Duration = Duration::from_secs(60);
/// Least time from a checkpoint, or from the start, to one that only frees disk space.
const SHRINK_PAUSE: Duration = Duration::from_secs(5);
/// The same for one that only shortens a restart.
const RESTART_PAUSE: Duration = Duration::from_secs(60);

/// Where a replica was when it began its last checkpoint.
#[derive(Clone, Copy)]
pub(super) struct Saved {
    /// When that was, or when the replica started.
    pub at: Instant,
    /// Bytes appended to its log.
    pub appended: u64,
    /// Time spent in `apply`.
    pub apply_ns: u64,
    /// Index of the checkpoint whose log is purged.
    pub purged: u64,
}

impl Saved {
    /// Of a replica that starts with a checkpoint that covers so many bytes of its log.
    pub fn at_start(appended: u64) -> Saved {
        Saved { at: Instant::now(), appended, apply_ns: 0, purged: 0 }
    }
}

/// What one replica may have of what the replicas of a disk share.
#[derive(Clone, Copy)]
pub(crate) struct Share {
    /// Entries whose places are in memory.
    pub entries: usize,
    /// Bytes of log that stay behind a checkpoint, so that a follower that lags a little needs no copy of it.
    pub kept: u64,
    /// The disk is short of room.
    pub is_short: bool,
}

impl<M: Machine> GroupShared<M> {
    /// What this replica has behind its last checkpoint.
    pub(crate) fn backlog(&self, share: Share) -> Backlog {
        let (saved, (appended, held)) = (*self.saved.lock(), self.log.length(self.key));
        if self.cell.stopped.borrow().is_some() || !self.cell.applied.borrow().any {
            return Backlog::default();
        }
        Backlog {
            log: appended.saturating_sub(saved.appended),
            replay: Duration::from_nanos(self.cell.apply_ns.load(Ordering::Relaxed).saturating_sub(saved.apply_ns)),
            state: self.cell.state_bytes(),
            transient: self.cell.transient.load(Ordering::Relaxed),
            obsolete: self.obsolete_bytes(&saved),
            // Many small entries: the log is short in bytes, and the memory that knows where they are is not.
            is_pressed: held > share.entries,
            is_short: share.is_short,
            is_writing: self.cell.writing.load(Ordering::Relaxed),
            is_copied: self.links.copying(),
        }
    }

    /// See [`Backlog::obsolete`]. Entries that are not applied yet do not count, because the state lacks their data.
    fn obsolete_bytes(&self, saved: &Saved) -> u64 {
        let present = self.cell.present.load(Ordering::Relaxed);
        if present == u64::MAX || saved.at.elapsed() < SHRINK_PAUSE {
            return 0;
        }
        let applied = self.cell.applied.borrow().index;
        let log = self.log.appended_upto(self.key, applied).saturating_sub(saved.appended);
        let stored = self.cell.checkpoint_bytes().saturating_add(log);
        // A start reads both twice: it verifies the checkpoint before it loads it, and defers entries (`replay.rs`).
        let read = if saved.at.elapsed() < RESTART_PAUSE { 0 } else { stored.saturating_mul(2) };
        stored.saturating_sub(present.saturating_mul(2)).max(read.saturating_sub(present.saturating_mul(3)))
    }

    /// Cuts a checkpoint if this replica `has_turn`, or cannot wait for one, and purges what the last one covers.
    pub(crate) async fn tend_checkpoint(&self, backlog: &Backlog, has_turn: bool, share: Share) {
        self.drop_first_entry().await;
        let (pressed, copying) = (backlog.is_pressed, backlog.is_copied);
        let crowded = copying && (pressed || self.log.health().full || !self.may_grow(backlog.log).await);
        if copying && !crowded && !self.outgrown.load(Ordering::Relaxed) {
            return;
        }
        let due = has_turn || (copying && backlog.is_due(self.settings.checkpoint_bytes));
        let again = self.cell.retry.lock().take();
        if (due || again) && self.cell.applied.borrow().any {
            let _ = self.start_checkpoint().await;
        }
        let keep = if pressed { 0 } else { share.kept };
        // More log than the state has bytes would take longer to send than the state.
        let most =
            if pressed || copying || share.is_short { 0 } else { backlog.state.min(self.settings.checkpoint_bytes) };
        let purged = self.purge_covered(keep, most).await;
        let unpurged = self.outgrown.load(Ordering::Relaxed) && !purged;
        self.outgrown.store(copying && (crowded || unpurged), Ordering::Relaxed);
    }

    /// Whether the log behind a checkpoint that is copied, `since` bytes by now, may grow on.
    async fn may_grow(&self, since: u64) -> bool {
        let usual = self.settings.checkpoint_bytes;
        if since < usual {
            return true;
        }
        if since >= COPY_LOG.saturating_mul(usual).max(COPY_SIZES.saturating_mul(self.cell.checkpoint_bytes())) {
            return false;
        }
        let disk = Arc::clone(&self.disk);
        let free = blocking(&self.disk, move || disk.free()).await;
        let needed = self.settings.reserve(self.largest.load(Ordering::Relaxed));
        matches!(free, Ok(Ok(Some(free))) if free >= needed)
    }

    /// A replica that joins begins with a checkpoint, never with the first entry of the log: earlier versions may have
    /// executed some commands otherwise, and a checkpoint has what they did. openraft sends one to a replica that needs
    /// an entry which is gone.
    ///
    /// A leader of the earlier version does not do this. It offers its first entry again and again, and the new replica
    /// waits until that leader's log is long enough for a checkpoint, or until another leader does this. The voters go
    /// on meanwhile. It is rare: the masters begin no move of a partition that has such a member, so one went back.
    async fn drop_first_entry(&self) {
        let joining = {
            let metrics = self.metrics.borrow();
            let learners = metrics.membership_config.membership().learner_ids().count();
            metrics.state == ServerState::Leader && learners > 0
        };
        if !joining || self.log.ends(self.key).0.is_some() {
            return;
        }
        if self.cell.checkpointed().is_some() {
            let _ = self.raft.trigger().purge_log(0).await;
        } else if self.cell.applied.borrow().any && !self.cell.retry.lock().pending() {
            let _ = self.start_checkpoint().await;
        }
    }

    pub(super) async fn start_checkpoint(&self) -> Result<(), ProposeError> {
        if let Some(why) = self.stopped() {
            return Err(ProposeError::Stopped(why));
        }
        let (appended, apply_ns) = (self.log.length(self.key).0, self.cell.apply_ns.load(Ordering::Relaxed));
        {
            let mut saved = self.saved.lock();
            (saved.at, saved.appended, saved.apply_ns) = (Instant::now(), appended, apply_ns);
        }
        self.counters.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.request_checkpoint().await
    }

    pub(super) async fn request_checkpoint(&self) -> Result<(), ProposeError> {
        self.raft.trigger().snapshot().await.map_err(|e| ProposeError::Stopped(e.to_string()))
    }

    /// Purges what the last checkpoint covers, except the last `keep` bytes of it, or up to `most` while a voter lacks
    /// them. False: that was done before.
    async fn purge_covered(&self, keep: u64, most: u64) -> bool {
        // As RaftCore knows it: it refuses to purge what it does not know to be covered.
        let Some(covered) = self.raft.data_metrics().borrow().snapshot else { return false };
        if self.saved.lock().purged == covered.index {
            return false;
        }
        let usual = self.log.purge_point(self.key, covered.index, keep);
        let upto = match self.all_have().filter(|have| most > keep && Some(*have) < usual) {
            // The entry that the voter has last stays, too: the next append names it.
            Some(have) => match self.log.purge_point(self.key, covered.index, most) {
                Some(least) if least > have && have > 0 => usual,
                least => least.max(have.checked_sub(1)),
            },
            None => usual,
        };
        if upto == usual {
            self.saved.lock().purged = covered.index;
        }
        if let Some(upto) = upto {
            let _ = self.raft.trigger().purge_log(upto).await;
        }
        true
    }

    /// Index up to which all voters have this leader's log, as far as they may come back soon. 0: this replica has just
    /// begun to lead, and one of them has not said. None: it does not lead.
    fn all_have(&self) -> Option<u64> {
        let (term, members) = {
            let metrics = self.metrics.borrow();
            let leads = metrics.state == ServerState::Leader;
            leads.then(|| (metrics.vote.leader_id.term, Arc::clone(&metrics.membership_config)))?
        };
        let is_new = self.election.lock().changed_within(AWAY_MAX);
        let has = |voter: u64| {
            let is_near = self.links.acked.lock().get(&voter).is_some_and(|(at, _)| at.elapsed() < AWAY_MAX);
            match self.links.stored.borrow().get(&voter).filter(|(of, _)| *of == term) {
                Some((_, index)) => is_near.then_some(*index),
                None => is_new.then_some(0),
            }
        };
        members.membership().voter_ids().filter(|voter| *voter != self.key.replica.0).filter_map(has).min()
    }
}
