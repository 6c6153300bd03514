//! One mount over a memory store with faults and a model partition.

use bytes::Bytes;
use fusefs_data_path::{
    DataParts, DataPath, DataSettings, WriteContext,
    object::{FaultPlan, Faulty, MemoryStore, ObjectStore, RetryPolicy, Retrying, Watched},
    testing::{ModelMetadata, OtherClient},
};
use fusefs_types::{
    Clock, FsResult, Ino, SessionId,
    ids::{Incarnation, OpId},
};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

pub const F: Ino = Ino(100);

/// Operation of a kernel request that never came before.
pub fn fresh_op() -> OpId {
    static NEXT: AtomicU64 = AtomicU64::new(2);
    OpId { number: NEXT.fetch_add(2, Ordering::Relaxed), ..OpId::default() }
}

#[derive(Default)]
pub struct TestClock(AtomicU64);

impl Clock for TestClock {
    fn wall_ns(&self) -> u64 {
        1_000_000 + self.0.fetch_add(1, Ordering::Relaxed)
    }
    fn boot_ns(&self) -> u64 {
        self.wall_ns()
    }
}

pub struct Rig {
    pub store: Arc<MemoryStore>,
    pub faulty: Arc<Faulty>,
    pub metadata: Arc<ModelMetadata>,
    pub clock: Arc<TestClock>,
    pub path: Arc<DataPath>,
}

impl Rig {
    /// A mount that stages nothing, so that little data reaches the store.
    pub fn new(settings: DataSettings) -> Rig {
        Rig::seeded(DataSettings { staged_bytes: 0, ..settings }, 1)
    }
    pub fn seeded(settings: DataSettings, seed: u64) -> Rig {
        let store = MemoryStore::new();
        let faulty = Faulty::new(store.clone(), FaultPlan { seed, ..FaultPlan::default() });
        let metadata = ModelMetadata::new(seed);
        let clock = Arc::new(TestClock::default());
        metadata.create(F);
        let watched = Arc::new(Watched::new(faulty.clone()));
        let retrying = Arc::new(Retrying::new(watched, RetryPolicy::default()));
        let parts = DataParts::new(retrying, metadata.clone(), clock.clone(), SessionId(0xfeed), Incarnation(1));
        let path = DataPath::open(DataParts { settings, ..parts });
        Rig { store, faulty, metadata, clock, path }
    }
    pub fn cx(&self) -> WriteContext {
        WriteContext { trunc_seq: self.metadata.attr(F).map_or(0, |a| a.trunc_seq), ..WriteContext::default() }
    }
    pub async fn write(&self, offset: u64, data: impl Into<Vec<u8>>) -> FsResult<()> {
        self.path.write(F, offset, data.into().into(), self.cx()).await.map(drop)
    }
    /// Appends as the vfs does. Returns whether it had to wait for its offset.
    pub async fn append(&self, data: Vec<u8>) -> bool {
        let at = self.metadata.attr(F).map_or(0, |a| a.size).max(self.path.dirty_attr(F).map_or(0, |d| d.size));
        append(&self.path, F, at, data, self.cx(), fresh_op()).await.expect("append")
    }
    pub async fn truncate(&self, size: u64) -> FsResult<()> {
        let barrier = self.path.truncate_barrier(F, size).await?;
        self.metadata.set_size(F, size).map(|a| barrier.truncated(a.trunc_seq))
    }
    /// Drives out what is cached, so that reads need the store.
    pub fn forget(&self) {
        drop(self.path.charge_waiting(u64::MAX / 2));
    }
    pub fn committed(&self) -> Vec<u8> {
        self.metadata.content(F, &self.store)
    }
    /// A second data path over the same cluster: an empty cache.
    pub fn cold(&self) -> Arc<DataPath> {
        self.cold_over(self.store.clone())
    }
    pub fn cold_over(&self, store: Arc<dyn ObjectStore>) -> Arc<DataPath> {
        DataPath::open(self.cold_parts(store))
    }
    pub fn cold_with(&self, settings: DataSettings) -> Arc<DataPath> {
        DataPath::open(DataParts { settings, ..self.cold_parts(self.store.clone()) })
    }
    fn cold_parts(&self, store: Arc<dyn ObjectStore>) -> DataParts {
        let metadata = OtherClient::new(self.metadata.clone(), 1);
        DataParts::new(store, metadata, self.clock.clone(), SessionId(0xc01d), Incarnation(1))
    }
}

/// Appends as the vfs does, to a file that is taken to end at `at`. Returns whether it had to wait for its offset.
pub async fn append(path: &DataPath, ino: Ino, at: u64, data: Vec<u8>, cx: WriteContext, op: OpId) -> FsResult<bool> {
    let (data, cx) = (Bytes::from(data), WriteContext { append: true, ..cx });
    let queued = match path.try_write(ino, at, &data, cx) {
        Some(done) => done.map(|()| true)?,
        None => path.queue_append(ino, || at, &data, cx).await?,
    };
    if !queued {
        path.append(ino, data, op).await?;
    }
    Ok(!queued)
}

pub fn body(n: usize, seed: u8) -> Vec<u8> {
    (0..n).map(|i| (i as u8).wrapping_mul(167) ^ (i >> 8) as u8 ^ (i >> 16) as u8 ^ seed).collect()
}
