//! Applies a long run of committed entries in bounded memory.
//!
//! openraft reads all entries that are committed and not applied in one call: after a restart, the whole log behind the
//! checkpoint. It needs only their ids and memberships. So all but the first are deferred: they come without their
//! commands, and the state machine reads these from the log when it gets there.

use crate::{
    hard_state::ReplicaKey,
    log::Log,
    raft::{LogEntry, LogPin},
};
use openraft::EntryPayload;
use parking_lot::Mutex;
use std::{collections::VecDeque, io, sync::Arc};
use tokio::sync::watch;

/// About how many bytes of commands are read at a time.
const READ_BYTES: usize = 512 << 10;

/// The deferred entries of one read.
#[derive(Clone)]
struct PinnedRun {
    first: u64,
    pins: watch::Sender<()>,
}

/// The deferred entries of one replica.
#[derive(Clone, Default)]
pub(crate) struct Deferrals(Arc<Mutex<Vec<PinnedRun>>>);

impl Deferrals {
    /// The entries `lo..hi` that exist. Those beyond [`READ_BYTES`] are deferred.
    pub(crate) fn read(&self, log: &Log, key: ReplicaKey, lo: u64, hi: u64) -> io::Result<Vec<LogEntry>> {
        let mut all = log.entries(key, lo, hi, READ_BYTES)?;
        let mut pin = None;
        while let Some(next) = all.last().map(|entry| entry.log_id.index + 1).filter(|next| *next < hi) {
            let mut more = log.entries(key, next, hi, READ_BYTES)?;
            match more.first().map(|entry| entry.log_id.index) {
                None => break,
                Some(first) if first != next => return Err(missing(next)),
                Some(_) => {}
            }
            for entry in &mut more {
                // An entry with proposers is in the log's cache until it is applied.
                if let EntryPayload::Normal(batch) = &mut entry.payload
                    && batch.waiters.is_none()
                {
                    batch.payloads = Arc::default();
                    batch.deferred = Some(pin.get_or_insert_with(|| self.pin(next)).clone());
                }
            }
            all.append(&mut more);
        }
        Ok(all)
    }

    fn pin(&self, first: u64) -> LogPin {
        let (pins, held) = watch::channel(());
        let mut runs = self.0.lock();
        runs.retain(|run| !run.pins.is_closed());
        runs.push(PinnedRun { first, pins });
        held
    }

    /// Waits until no entry up to `index` is deferred. openraft purges the log as soon as it has queued a received
    /// snapshot, although the state machine may still be applying earlier entries.
    pub(crate) async fn released(&self, index: u64) {
        let runs: Vec<PinnedRun> = self.0.lock().iter().filter(|run| run.first <= index).cloned().collect();
        for run in runs {
            run.pins.closed().await;
        }
    }
}

/// Whether the commands of this entry are still in the log.
pub(crate) fn is_deferred(entry: &LogEntry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(batch) if batch.deferred.is_some())
}

/// If the first of these consecutive entries is deferred, reads its commands and those of the next few.
pub(crate) fn load_front(log: &Log, key: ReplicaKey, entries: &mut VecDeque<LogEntry>) -> io::Result<()> {
    let Some(first) = entries.front().filter(|entry| is_deferred(entry)).map(|entry| entry.log_id.index) else {
        return Ok(());
    };
    let read = log.entries(key, first, first + entries.len() as u64, READ_BYTES)?;
    if read.is_empty() {
        return Err(missing(first));
    }
    for (entry, whole) in entries.iter_mut().zip(read) {
        if entry.log_id != whole.log_id {
            return Err(missing(entry.log_id.index));
        }
        if is_deferred(entry) {
            *entry = whole;
        }
    }
    Ok(())
}

fn missing(index: u64) -> io::Error {
    io::Error::other(format!("the log no longer has entry {index}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        codec,
        disk::SimDisk,
        raft::{Batch, Membership},
        store::LogStore,
    };
    use bytes::Bytes;
    use fusefs_types::{PartitionId, ReplicaId};
    use futures::FutureExt;
    use openraft::{RaftLogReader, storage::RaftLogStorage};
    use std::{collections::BTreeSet, time::Duration};

    const KEY: ReplicaKey = ReplicaKey { group: PartitionId(1), replica: ReplicaId(1) };
    const ENTRIES: u64 = 100;
    const MEMBERSHIP: u64 = 70;

    fn entry(index: u64) -> LogEntry {
        let payloads = [Bytes::from(vec![index as u8; 50_000])].into();
        let payload = match index {
            MEMBERSHIP => EntryPayload::Membership(Membership::new(vec![BTreeSet::from([1])], None)),
            _ => EntryPayload::Normal(Batch { payloads, ..Batch::default() }),
        };
        LogEntry { log_id: codec::log_id(1, index), payload }
    }

    fn commands(entry: &LogEntry) -> &[Bytes] {
        if let EntryPayload::Normal(batch) = &entry.payload { &batch.payloads } else { &[] }
    }

    /// A long log, and all its entries as openraft gets them.
    async fn long_run() -> (LogStore, VecDeque<LogEntry>) {
        let log = Log::open(Arc::new(SimDisk::new(Duration::ZERO)), 1, 1 << 20, true).unwrap();
        log.flushed(log.append(KEY, (0..ENTRIES).map(entry)).unwrap()).await.unwrap();
        let mut store = LogStore::new(log, KEY, 1);
        let entries = store.try_get_log_entries(0..ENTRIES).await.unwrap();
        (store, entries.into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_run_is_read_in_bounded_memory() {
        let (store, mut entries) = long_run().await;
        assert!(matches!(entries[MEMBERSHIP as usize].payload, EntryPayload::Membership(_)));
        for index in 0..ENTRIES {
            load_front(&store.log, KEY, &mut entries).unwrap();
            assert!(entries.iter().flat_map(commands).map(Bytes::len).sum::<usize>() <= READ_BYTES);
            let first = entries.pop_front().unwrap();
            assert_eq!((first.log_id.index, commands(&first)), (index, commands(&entry(index))));
        }
        assert!(entries.is_empty());
    }

    /// Checks: PROTOCOL 29.
    #[tokio::test(start_paused = true)]
    async fn a_purge_waits_for_deferred_entries() {
        let (mut store, entries) = long_run().await;
        assert!(store.purge(codec::log_id(1, 3)).now_or_never().is_some(), "these have their commands");
        let log = store.log.clone();
        let mut purge = std::pin::pin!(store.purge(codec::log_id(1, 200)));
        assert!(purge.as_mut().now_or_never().is_none());
        assert_eq!(log.length(KEY).1, 96);
        drop(entries);
        purge.await.unwrap();
        assert_eq!(log.length(KEY).1, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_deferred_entry_that_is_gone_is_an_error() {
        let (store, mut entries) = long_run().await;
        entries.drain(..50);
        store.log.update(KEY, |state| state.purged = Some(codec::log_id(1, 50))).unwrap();
        assert!(load_front(&store.log, KEY, &mut entries).is_err());
        store.log.update(KEY, |state| state.tombstone = true).unwrap();
        assert!(load_front(&store.log, KEY, &mut entries).is_err());
    }
}
