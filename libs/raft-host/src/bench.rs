//! The log by itself, for `examples/log.rs`. No part of the crate's interface.

use crate::{
    api::{HostError, LogStats},
    codec,
    disk::Disk,
    hard_state::ReplicaKey,
    log::Log,
    raft::{Batch, LogEntry},
};
use bytes::Bytes;
use fusefs_types::{PartitionId, ReplicaId};
use openraft::EntryPayload;
use std::sync::Arc;

/// A group purges its log after so many entries, and keeps a quarter of them.
const PURGE_EVERY: u64 = 2048;

/// One disk's log without raft around it.
pub struct BenchLog(Log);

fn key(group: u64) -> ReplicaKey {
    ReplicaKey { group: PartitionId(group), replica: ReplicaId(1) }
}

impl BenchLog {
    /// A fresh log of segments of `segment_bytes`; what was in the directory's `log` is removed. Blocking.
    ///
    /// # Errors
    /// What the disk says.
    pub fn open(disk: Arc<dyn Disk>, segment_bytes: u64) -> Result<BenchLog, HostError> {
        Ok(BenchLog(Log::open(disk, 1, segment_bytes, true)?))
    }

    /// Appends one entry as raft does, waits until it is on the platter, then lets it leave memory, and purges now and
    /// then. Indexes of one group follow each other.
    ///
    /// # Errors
    /// Stopped.
    pub async fn append(&self, group: u64, index: u64, payload: Bytes) -> Result<(), HostError> {
        let batch = Batch { payloads: [payload].into(), ..Default::default() };
        let entry = LogEntry { log_id: codec::log_id(1, index), payload: EntryPayload::Normal(batch) };
        let lsn = self.0.append(key(group), [entry])?;
        self.0.flushed(lsn).await?;
        self.0.applied(key(group), index);
        if index > 0 && index.is_multiple_of(PURGE_EVERY) {
            self.0.update(key(group), |state| state.purged = Some(codec::log_id(1, index - PURGE_EVERY / 4)))?;
        }
        Ok(())
    }

    /// Counters.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        self.0.stats()
    }

    /// Writes the closing mark and stops the committer.
    pub async fn close(&self) {
        self.0.close().await;
    }
}
