//! The segmented log: one per disk, shared by all groups of the node, one committer, one fdatasync per batch.
//!
//! Appending only copies into memory and returns a sequence number; [`Log::flushed`] waits until that number is on the
//! platter. Nothing is acknowledged to another node or a caller before that wait; see `store.rs` for who waits where.
//! The committer computes all checksums, outside of the lock.

mod commit;
pub(crate) mod format;
mod recover;
mod salvage;
mod segments;
mod slots;
#[cfg(test)]
mod tests;

use crate::{
    api::{CACHE_BYTES, DiskHealth, HostError, LogStats},
    disk::{Disk, lost},
    hard_state::{HardState, ReplicaKey},
    raft::{LogEntry, LogId, Vote},
};
use commit::{Pending, Users};
use format::RecordKind;
use parking_lot::{Condvar, Mutex, MutexGuard};
use segments::Segments;
use slots::GroupLog;
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, oneshot, watch},
    time::Instant,
};

/// Applied entries that a replica keeps in memory for followers that lag; older ones are read back from their segment.
const CACHE_BYTES_MAX: usize = 4 << 20;

/// After so long without a sync nothing is known about the disk's speed.
const SYNC_COUNTS: Duration = Duration::from_secs(5);

/// Most bytes that wait for a slow disk while a quorum of others goes on.
const LAG_BYTES_MAX: usize = 32 << 20;

/// The log stopped; why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct LogStopped(pub String);

/// Handle of one disk's log. Clones share it.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Users>,
}

pub(crate) struct LogShared {
    inner: Mutex<LogCore>,
    /// Wakes the committer thread.
    condvar: Condvar,
    /// Wakes the committer task of the simulation.
    notify: Notify,
    /// `Some` once the disk failed (PROTOCOL 28) or the log was closed.
    failed: watch::Sender<Option<String>>,
    disk: Arc<dyn Disk>,
    seed: u32,
    segment_bytes: u64,
}

pub(crate) struct LogCore {
    groups: BTreeMap<ReplicaKey, GroupLog>,
    pending: Pending,
    /// The buffers of the last batch, empty, for the one after the next.
    unused: Pending,
    /// What [`LogShared::failed`] says, for those that have the lock anyway.
    stopped: Option<String>,
    next_lsn: u64,
    flushed_lsn: u64,
    waiters: Vec<(u64, oneshot::Sender<()>)>,
    closing: bool,
    /// Stop without the closing mark.
    aborted: bool,
    segments: Segments,
    cached_bytes: usize,
    /// When the replicas keep more than this together, each keeps only its equal share of it. Idle replicas keep what
    /// they have, so all have at most twice as much.
    cache_limit: usize,
    stats: LogStats,
    /// When the batch that is being written was taken.
    busy: Option<Instant>,
    /// The disk has no room for it.
    full: bool,
    /// Time of one sync, averaged, and that of the last one.
    sync: Duration,
    last_sync: Duration,
    /// When the last one ended.
    synced: Option<Instant>,
    /// Damage found at start. [`Log::mend`] overwrites it when the host has noted what it means.
    repairs: Vec<salvage::Repair>,
    /// Where the committer goes on copying what is live in the oldest segment: that segment, a replica, an index.
    rewritten: Option<(u64, ReplicaKey, u64)>,
}

impl LogCore {
    fn check(&self) -> Result<(), LogStopped> {
        self.stopped.clone().map_or(Ok(()), |why| Err(LogStopped(why)))
    }
}

impl Log {
    /// Reads the log back and starts the committer. Blocking; on a simulated disk call it inside the runtime.
    /// `fresh`: the disk has no superblock, whatever is there was never used.
    ///
    /// # Errors
    /// Damaged: a file is missing or too short, or a record has an unknown version. Io: what the disk says.
    pub(crate) fn open(disk: Arc<dyn Disk>, disk_id: u128, segment_bytes: u64, fresh: bool) -> Result<Log, HostError> {
        let seed = format::seed_of(disk_id);
        if fresh {
            recover::wipe(disk.as_ref())?;
        }
        let recover::Recovered { groups, segments, repairs } = recover::recover(disk.as_ref(), seed, fresh)?;
        let (failed, _) = watch::channel(None);
        let stats = LogStats { segments: segments.count(), ..LogStats::default() };
        let inner = LogCore {
            groups,
            pending: Pending::default(),
            unused: Pending::default(),
            stopped: None,
            next_lsn: 1,
            flushed_lsn: 0,
            waiters: Vec::new(),
            closing: false,
            aborted: false,
            segments,
            cached_bytes: 0,
            cache_limit: CACHE_BYTES,
            stats,
            busy: None,
            full: false,
            sync: Duration::ZERO,
            last_sync: Duration::ZERO,
            synced: None,
            repairs,
            rewritten: None,
        };
        let shared = Arc::new(LogShared {
            inner: Mutex::new(inner),
            condvar: Condvar::new(),
            notify: Notify::new(),
            failed,
            disk,
            seed,
            segment_bytes,
        });
        if fresh {
            shared.roll(0)?;
        }
        commit::start(&shared)?;
        Ok(Log { shared: Arc::new(Users(shared)) })
    }

    /// See [`crate::HostSettings::cache_bytes`].
    pub(crate) fn with_cache(self, bytes: usize) -> Log {
        self.shared.inner.lock().cache_limit = bytes;
        self
    }

    /// All replicas ever hosted here.
    pub(crate) fn replicas(&self) -> Vec<(ReplicaKey, HardState)> {
        self.shared.inner.lock().groups.iter().map(|(k, g)| (*k, g.state.clone())).collect()
    }

    /// Hard state of a replica.
    pub(crate) fn state(&self, key: ReplicaKey) -> HardState {
        self.shared.inner.lock().groups.get(&key).map(|g| g.state.clone()).unwrap_or_default()
    }

    /// Replicas of which a record cannot be read or may be missing, and whether one is missing for certain.
    pub(crate) fn damaged(&self) -> Vec<(ReplicaKey, bool)> {
        let inner = self.shared.inner.lock();
        inner.groups.iter().filter(|(_, g)| g.damaged).map(|(key, g)| (*key, g.gap)).collect()
    }

    /// The damage to this replica is dealt with.
    pub(crate) fn forgive(&self, key: ReplicaKey) {
        if let Some(group) = self.shared.inner.lock().groups.get_mut(&key) {
            (group.damaged, group.gap) = (false, false);
        }
    }

    /// Overwrites the damage found at start, once the host has noted durably which replicas it hit. Blocking.
    pub(crate) fn mend(&self) -> io::Result<()> {
        let repairs = std::mem::take(&mut self.shared.inner.lock().repairs);
        repairs.iter().try_for_each(salvage::Repair::write)
    }

    /// There is damage that [`Log::mend`] would overwrite.
    pub(crate) fn to_mend(&self) -> bool {
        !self.shared.inner.lock().repairs.is_empty()
    }

    /// The lock of a log that has not stopped.
    fn running(&self) -> Result<MutexGuard<'_, LogCore>, LogStopped> {
        let inner = self.shared.inner.lock();
        inner.check()?;
        Ok(inner)
    }

    fn wake(&self) {
        self.shared.condvar.notify_one();
        self.shared.notify.notify_one();
    }

    /// Appends consecutive entries; returns the sequence number to wait for.
    pub(crate) fn append(
        &self,
        key: ReplicaKey,
        entries: impl IntoIterator<Item = LogEntry>,
    ) -> Result<u64, LogStopped> {
        let mut inner = self.running()?;
        // The committer takes all that waits, so the first record of a batch has woken it for all.
        let is_first = inner.pending.bytes() == 0;
        let appended = inner.append(key, entries.into_iter());
        drop(inner);
        if is_first {
            self.wake();
        }
        appended
    }

    /// Removes entries from `from` on.
    pub(crate) fn truncate(&self, key: ReplicaKey, from: u64) -> Result<u64, LogStopped> {
        let mut inner = self.running()?;
        let lsn = inner.record(RecordKind::Truncate, key, None, |out| out.extend(from.to_le_bytes()));
        inner.drop_slots(key, |group| group.cut_from(from));
        drop(inner);
        self.wake();
        Ok(lsn)
    }

    /// Changes vote, purge point, spec or tombstone; purged and destroyed entries are dropped.
    pub(crate) fn update(&self, key: ReplicaKey, change: impl FnOnce(&mut HardState)) -> Result<u64, LogStopped> {
        let mut inner = self.running()?;
        let group = inner.groups.entry(key).or_default();
        change(&mut group.state);
        let lsn = inner.record_state(key);
        inner.drop_slots(key, GroupLog::cut_purged);
        drop(inner);
        self.wake();
        Ok(lsn)
    }

    /// Waits until everything up to `lsn` is durable.
    pub(crate) async fn flushed(&self, lsn: u64) -> Result<(), LogStopped> {
        let rx = {
            let mut inner = self.shared.inner.lock();
            if inner.flushed_lsn >= lsn {
                return Ok(());
            }
            inner.check()?;
            let (tx, rx) = oneshot::channel();
            inner.waiters.push((lsn, tx));
            rx
        };
        match rx.await {
            Ok(()) => Ok(()),
            Err(_) => Err(self.running().err().unwrap_or_else(|| LogStopped("the log was closed".into()))),
        }
    }

    /// The sequence number to wait for before this replica may say that its log holds entries up to `index`.
    pub(crate) fn gate(&self, key: ReplicaKey, index: u64) -> u64 {
        let mut inner = self.shared.inner.lock();
        let flushed = inner.flushed_lsn;
        let Some(group) = inner.groups.get_mut(&key) else { return 0 };
        group.forget_flushed(flushed);
        group.unflushed.iter().filter(|(_, first)| *first <= index).map(|(lsn, _)| *lsn).max().unwrap_or(0)
    }

    /// Last purged and last log id.
    pub(crate) fn ends(&self, key: ReplicaKey) -> (Option<LogId>, Option<LogId>) {
        let inner = self.shared.inner.lock();
        let Some(group) = inner.groups.get(&key) else { return (None, None) };
        (group.state.purged, group.last().or(group.state.purged))
    }

    /// Stored vote.
    pub(crate) fn vote(&self, key: ReplicaKey) -> Option<Vote> {
        self.shared.inner.lock().groups.get(&key).and_then(|g| g.state.vote)
    }

    /// Entries `lo..hi` that exist, at least one and then at most about `max_bytes`. Reads the disk for old ones.
    pub(crate) fn entries(&self, key: ReplicaKey, lo: u64, hi: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let wanted = {
            let inner = self.shared.inner.lock();
            let Some(group) = inner.groups.get(&key) else { return Ok(Vec::new()) };
            group.collect(lo, hi, max_bytes, &inner.segments)
        };
        let load = |item: slots::Fetch| item.load(self.shared.seed, key);
        wanted.into_iter().map(load).collect::<io::Result<_>>().inspect_err(|e| {
            if lost(e) {
                self.spoilt(key);
            }
        })
    }

    /// A record of this replica could not be read back.
    pub(crate) fn spoilt(&self, key: ReplicaKey) {
        if let Some(group) = self.shared.inner.lock().groups.get_mut(&key) {
            group.damaged = true;
        }
    }

    /// Entries up to here are applied: they may leave memory.
    pub(crate) fn applied(&self, key: ReplicaKey, index: u64) {
        self.shared.inner.lock().evict(key, index);
    }

    /// Bytes of entries ever appended to a replica's log by this process, plus those found at start; and entries of it
    /// whose places are in memory.
    pub(crate) fn length(&self, key: ReplicaKey) -> (u64, usize) {
        self.shared.inner.lock().groups.get(&key).map_or((0, 0), |g| (g.appended_bytes, g.slots.len()))
    }

    /// These bytes without those of the entries behind `index`.
    pub(crate) fn appended_upto(&self, key: ReplicaKey, index: u64) -> u64 {
        let inner = self.shared.inner.lock();
        inner.groups.get(&key).map_or(0, |g| g.appended_bytes.saturating_sub(g.bytes_behind(index)))
    }

    /// Entries whose places are in memory.
    pub(crate) fn held(&self) -> usize {
        self.shared.inner.lock().groups.values().map(|g| g.slots.len()).sum()
    }

    /// The largest index up to `upto` such that about `keep` bytes of entries up to `upto` remain after a purge.
    pub(crate) fn purge_point(&self, key: ReplicaKey, upto: u64, keep: u64) -> Option<u64> {
        self.shared.inner.lock().groups.get(&key).and_then(|g| g.purge_point(upto, keep))
    }

    /// Counters.
    pub(crate) fn stats(&self) -> LogStats {
        self.shared.inner.lock().stats
    }

    /// So much waits for the disk that nothing may go on without it.
    pub(crate) fn lags(&self) -> bool {
        self.shared.inner.lock().pending.bytes() > LAG_BYTES_MAX
    }

    /// How the disk keeps up.
    pub(crate) fn health(&self) -> DiskHealth {
        let inner = self.shared.inner.lock();
        let waiting = inner.busy.map_or(Duration::ZERO, |since| since.elapsed());
        let recent = inner.synced.is_some_and(|at| at.elapsed() < SYNC_COUNTS);
        DiskHealth { waiting, full: inner.full, sync: if recent { inner.sync } else { Duration::ZERO } }
    }

    /// `Some(why)` after the disk failed.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.shared.failed.subscribe()
    }

    /// Stops at once: nothing more is written, no caller gets an OK.
    pub(crate) fn abort(&self) {
        self.shared.stop("aborted".into());
        let mut inner = self.shared.inner.lock();
        inner.pending = Pending::default();
        inner.aborted = true;
        inner.closing = true;
        drop(inner);
        self.wake();
    }

    /// Writes what is queued plus a mark, then stops the committer. Later calls fail.
    pub(crate) async fn close(&self) {
        let lsn = {
            let mut inner = self.shared.inner.lock();
            inner.closing = true;
            inner.next_lsn - 1
        };
        self.wake();
        let _ = self.flushed(lsn).await;
        let mut failed = self.shared.failed.subscribe();
        self.wake();
        let _ = failed.wait_for(Option::is_some).await;
    }
}
