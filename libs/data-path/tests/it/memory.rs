//! Memory: what caches and bodies in flight really hold.

use crate::rig::{F, Rig, TestClock, body};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::{
    DataParts, DataPath, DataSettings, ObjectStore, PutMode, StoreError,
    object::{Kept, MemoryStore, ObjectBody},
    testing::{ModelMetadata, OtherClient},
};
use fusefs_types::{SessionId, ids::Incarnation};
use parking_lot::Mutex;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

const MIB: u64 = 1 << 20;

/// A store that knows which of its responses are still alive, and how many bytes are in flight.
struct Watched {
    store: Arc<MemoryStore>,
    alive: Arc<AtomicU64>,
    moving: AtomicU64,
    most_moving: AtomicU64,
}

/// The body of a response, counted until the last slice of it is gone.
struct Body(Bytes, Arc<AtomicU64>);

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len() as u64, SeqCst);
    }
}

impl Watched {
    async fn on_its_way(&self, bytes: u64) {
        let now = self.moving.fetch_add(bytes, SeqCst) + bytes;
        self.most_moving.fetch_max(now, SeqCst);
        tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(10)).await;
        self.moving.fetch_sub(bytes, SeqCst);
    }
}

#[async_trait]
impl ObjectStore for Watched {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.on_its_way(body.len() as u64).await;
        self.store.put(key, body, mode).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let body = self.store.get(key, range).await?;
        self.on_its_way(body.len() as u64).await;
        self.alive.fetch_add(body.len() as u64, SeqCst);
        Ok(Bytes::from_owner(Body(body, self.alive.clone())))
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.store.delete_each(keys).await
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.store.list(prefix, after, limit).await
    }
}

/// A file of so many MiB in the store, and a second client with these settings.
async fn client(mib: u64, settings: DataSettings) -> (Rig, Arc<Watched>, Arc<DataPath>) {
    let r = Rig::new(DataSettings::default());
    r.write(0, body((mib * MIB) as usize, 3)).await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    let watched = Arc::new(Watched {
        store: r.store.clone(),
        alive: Arc::default(),
        moving: AtomicU64::new(0),
        most_moving: AtomicU64::new(0),
    });
    let (metadata, clock) = (OtherClient::new(r.metadata.clone(), 1), Arc::new(TestClock::default()));
    let parts = DataParts::new(watched.clone(), metadata, clock, SessionId(0xc01d), Incarnation(1));
    let path = DataPath::open(DataParts { settings, ..parts });
    (r, watched, path)
}

/// Scans evict all but one page of each body; that page must not keep the body.
#[tokio::test(start_paused = true)]
async fn a_cached_page_does_not_pin_the_body_that_it_came_in() {
    let settings = DataSettings { cache_bytes: 4 * MIB, readahead_bytes: 0, ..DataSettings::default() };
    let (_r, store, path) = client(32, settings).await;
    for scanned in 0..32 {
        path.read(F, scanned * MIB, MIB as usize).await.expect("scan");
        for hot in 0..=scanned {
            path.read(F, hot * MIB + 8192, 4096).await.expect("hot page");
        }
    }
    let held = path.cached_bytes() + store.alive.load(SeqCst);
    assert!(held <= 4 * MIB, "a cache of 4 MiB holds {} KiB", held >> 10);
    assert!(path.try_read(F, 8192, 4096).is_some(), "the hot pages are cached");
}

#[tokio::test(start_paused = true)]
async fn bodies_on_their_way_have_one_budget() {
    let settings =
        DataSettings { bodies_bytes: 20 * MIB, readahead_bytes: 0, cache_bytes: 0, ..DataSettings::default() };
    let (r, store, path) = client(32, settings).await;
    let reads = (0..32).map(|i| path.read(F, i * MIB, MIB as usize));
    let writes = (0..8).map(|i| {
        let (path, ino) = (&path, fusefs_types::Ino(200 + i));
        r.metadata.create(ino);
        async move {
            path.write(ino, 0, body(4 << 20, i as u8).into(), r_context()).await?;
            path.fsync(ino).await
        }
    });
    let (read, written) = futures::join!(futures::future::join_all(reads), futures::future::join_all(writes));
    assert!(read.into_iter().all(|r| r.is_ok_and(|b| b.len() as u64 == MIB)));
    assert!(written.into_iter().all(|w| w.is_ok()));
    let most = store.most_moving.load(SeqCst);
    assert!(most <= 10 * MIB + 4096, "with a copy of each: {} KiB", most >> 10);
    assert!(most > 8 * MIB, "and the budget is used: {} KiB", most >> 10);
}

fn r_context() -> fusefs_data_path::WriteContext {
    fusefs_data_path::WriteContext::default()
}

#[tokio::test(start_paused = true)]
async fn writes_that_wait_take_their_memory_from_the_cache() {
    let settings = DataSettings { cache_bytes: 4 * MIB, readahead_bytes: 0, ..DataSettings::default() };
    let (_r, _store, path) = client(8, settings).await;
    path.read(F, 0, 8 << 20).await.expect("read");
    assert!(path.cached_bytes() > 3 * MIB);
    let waiting: Vec<_> = (0..3).map(|_| path.charge_waiting(MIB)).collect();
    assert!(path.cached_bytes() <= MIB);
    path.read(F, 0, 8 << 20).await.expect("read");
    assert!(path.cached_bytes() <= MIB, "also what is read meanwhile");
    let fits = |mib| path.wait_for_memory(mib * MIB, Duration::ZERO);
    assert!(fits(1) && !fits(2));
    drop(waiting);
    path.read(F, 0, 8 << 20).await.expect("read");
    assert!(path.cached_bytes() > 3 * MIB && path.wait_for_memory(64 * MIB, Duration::ZERO), "one always may");
}

/// A store that remembers the parts of the bodies that it got.
struct Remembering(Arc<MemoryStore>, Mutex<Vec<ObjectBody>>);

#[async_trait]
impl ObjectStore for Remembering {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.0.put(key, body, mode).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        self.1.lock().push(body.clone());
        self.0.put_parts(key, body, mode).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.0.get(key, range).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.0.delete_each(keys).await
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.0.list(prefix, after, limit).await
    }
}

#[tokio::test(start_paused = true)]
async fn what_is_uploaded_and_then_read_is_the_same_memory() {
    let store = Arc::new(Remembering(MemoryStore::new(), Mutex::default()));
    let (metadata, clock) = (ModelMetadata::new(1), Arc::new(TestClock::default()));
    metadata.create(F);
    let path = DataPath::open(DataParts::new(store.clone(), metadata, clock, SessionId(1), Incarnation(1)));
    path.write(F, 0, body(1 << 20, 1).into(), r_context()).await.expect("write");
    path.fsync(F).await.expect("fsync");
    let sent = store.1.lock().clone();
    assert_eq!((sent.len(), sent[0].parts().len()), (1, 17), "a header and 16 frames");
    let read = path.read_parts(F, 0, 1 << 20).await.expect("read");
    let is_sent = |part: &[u8]| sent[0].parts().iter().any(|frame| frame.as_ptr_range().contains(&part.as_ptr()));
    assert!(read.parts().all(|part| is_sent(part)));
    assert_eq!(path.read_stats().gets.load(SeqCst), 0);
}
