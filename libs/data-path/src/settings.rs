//! Settings of the data path, chosen once, when it starts.

use crate::{disk_cache::DiskCacheSettings, object::sources::Sources};
use fusefs_types::{limits, problems::Problems};
use std::{sync::Arc, time::Duration};

/// Settings of one [`crate::DataPath`].
#[derive(Clone, Debug)]
pub struct DataSettings {
    /// Dirty bytes (with bookkeeping) held in memory before writers wait.
    pub dirty_bytes_max: u64,
    /// Objects uploaded at the same time.
    pub uploads_max: usize,
    /// Range reads in flight at the same time, demand and read-ahead together.
    pub fetches_max: usize,
    /// Bytes of the block cache. Writes that wait take their memory from it.
    pub cache_bytes: u64,
    /// Tells how many bytes of the machine's memory are available. Read-ahead borrows up to a quarter of them while a
    /// program reads more than the cache holds in no known order. None = it stays within the cache.
    pub available_memory: Option<fn() -> u64>,
    /// File data on a local disk, below the block cache; None = only memory.
    pub disk: Option<DiskCacheSettings>,
    /// Bytes of bodies on their way from and to the store, copies included: range reads and uploads wait for room.
    pub bodies_bytes: u64,
    /// Bytes of reads that wait for the store: further ones wait before they hold anything.
    pub reads_bytes: u64,
    /// Bytes of cached extent maps (with their inline bytes).
    pub map_bytes: u64,
    /// Furthest read-ahead of one stream in bytes; 0 turns it off. Streams that are read at the same time share half of
    /// the block cache.
    pub readahead_bytes: u64,
    /// Plain bytes of one range read. Read-ahead that has become steady fetches whole objects.
    pub fetch_bytes: u64,
    /// Dirty data of up to this many bytes per commit goes inline; 0 turns that off.
    pub inline_bytes: usize,
    /// Dirty data of up to this many bytes is staged in the partition instead of being uploaded; 0 turns that off.
    pub staged_bytes: usize,
    /// Dirty data is sealed for commit at this age, so that it is committed before `limits::DIRTY_AGE_MAX_MS`.
    pub dirty_age: Duration,
    /// Longest wait of a FLUSH (close) before EIO; the data stays and is retried (PROTOCOL 39).
    pub close_timeout: Duration,
    /// Longest wait of reads, writes and fsync; None waits as long as it takes.
    pub io_timeout: Option<Duration>,
    /// Objects are created with If-None-Match (only where the probe found it working).
    pub conditional_put: bool,
    /// Where faults of the object store are reported while they last (key `store`); None = nowhere. See
    /// [`ObjectStore::report`](crate::ObjectStore::report).
    pub problems: Option<Problems>,
    /// Where imported files are read; None = they cannot be.
    pub sources: Option<Arc<Sources>>,
}

impl Default for DataSettings {
    fn default() -> Self {
        DataSettings {
            dirty_bytes_max: 256 << 20,
            uploads_max: 16,
            fetches_max: 32,
            cache_bytes: 256 << 20,
            available_memory: None,
            disk: None,
            bodies_bytes: 128 << 20,
            reads_bytes: 64 << 20,
            map_bytes: 32 << 20,
            readahead_bytes: 64 << 20,
            fetch_bytes: 1 << 20,
            inline_bytes: limits::INLINE_COMMIT_BYTES_MAX,
            staged_bytes: limits::STAGE_UP_TO_BYTES,
            dirty_age: Duration::from_millis(limits::DIRTY_AGE_MAX_MS * 3 / 5),
            close_timeout: Duration::from_millis(limits::CLOSE_TIMEOUT_MS),
            io_timeout: None,
            conditional_put: false,
            problems: None,
            sources: None,
        }
    }
}
