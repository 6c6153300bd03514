//! How long things take: a few counters, to which every thread adds without a lock.

use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::{
    ObjectStore, StoreError,
    object::{Kept, ObjectBody, PutMode, Reporting},
};
use fusefs_mount_host::counts::{ENDS, TimeCounts};
use fusefs_types::problems::Problems;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Counts by duration since the process began.
#[derive(Debug, Default)]
pub struct Times {
    buckets: [AtomicU64; ENDS.len() + 1],
    total_ns: AtomicU64,
}

impl Times {
    /// Counts one.
    pub fn add(&self, took: Duration) {
        let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let bucket = ENDS.iter().take_while(|(_, end)| ns > *end).count();
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.total_ns.fetch_add(ns, Ordering::Relaxed);
    }

    /// The counts as of now.
    pub fn read(&self) -> TimeCounts {
        let buckets = self.buckets.each_ref().map(|count| count.load(Ordering::Relaxed));
        TimeCounts { buckets, total_ns: self.total_ns.load(Ordering::Relaxed) }
    }
}

/// How long a mount's object store takes, retries included: so long reads, fsync and close wait for it.
#[derive(Debug, Default)]
pub struct StoreTimes {
    /// Reads of objects.
    pub reads: Times,
    /// Writes of objects.
    pub writes: Times,
    /// How many of both failed.
    pub failures: AtomicU64,
}

impl StoreTimes {
    /// Counts a request that failed. That an object is missing, or is there already, is a normal reply.
    fn judge<T>(&self, done: &Result<T, StoreError>) {
        if done.as_ref().is_err_and(|e| !matches!(e, StoreError::NotFound | StoreError::Exists)) {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A store whose reads and writes are timed. Requests whose caller gave up do not count.
pub(crate) struct TimedStore {
    inner: Arc<dyn ObjectStore>,
    times: Arc<StoreTimes>,
}

impl TimedStore {
    /// Wraps a store, and returns its times, too.
    pub(crate) fn over(inner: Arc<dyn ObjectStore>) -> (Arc<dyn ObjectStore>, Arc<StoreTimes>) {
        let times = Arc::<StoreTimes>::default();
        (Arc::new(TimedStore { inner, times: times.clone() }), times)
    }
}

#[async_trait]
impl ObjectStore for TimedStore {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        let begun = Instant::now();
        let done = self.inner.put(key, body, mode).await;
        self.times.writes.add(begun.elapsed());
        self.times.judge(&done);
        done
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        let begun = Instant::now();
        let done = self.inner.put_parts(key, body, mode).await;
        self.times.writes.add(begun.elapsed());
        self.times.judge(&done);
        done
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let begun = Instant::now();
        let done = self.inner.get(key, range).await;
        self.times.reads.add(begun.elapsed());
        self.times.judge(&done);
        done
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        let begun = Instant::now();
        let done = self.inner.get_parts(key, range, part).await;
        self.times.reads.add(begun.elapsed());
        self.times.judge(&done);
        done
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.inner.delete_each(keys).await
    }
    fn deletes_singly(&self) -> Option<String> {
        self.inner.deletes_singly()
    }
    fn report(&self, problems: &Problems) -> Option<Reporting> {
        self.inner.report(problems)
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.inner.list(prefix, after, limit).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_data_path::object::MemoryStore;

    #[test]
    fn each_duration_has_one_bucket() {
        let times = Times::default();
        for ns in [0, 100_000, 100_001, 1_000_000_000, 1_000_000_001, 60_000_000_000] {
            times.add(Duration::from_nanos(ns));
        }
        let counts = times.read();
        assert_eq!(counts.buckets, [2, 1, 0, 0, 1, 1, 1]);
        assert_eq!((counts.count(), counts.total_ns), (6, 62_000_200_002));
    }

    #[tokio::test]
    async fn reads_and_writes_of_objects_are_counted_also_those_that_fail() {
        let (store, times) = TimedStore::over(MemoryStore::new());
        store.put("a", Bytes::from_static(b"x"), PutMode::Any).await.unwrap();
        assert_eq!(store.get("a", None).await.unwrap(), "x");
        assert!(store.get("b", None).await.is_err());
        assert_eq!((times.writes.read().count(), times.reads.read().count()), (1, 2));
        assert_eq!(times.failures.load(Ordering::Relaxed), 0, "a missing object is an answer");
        times.judge(&Err::<(), _>(StoreError::TimedOut("6 s".into())));
        assert_eq!(times.failures.load(Ordering::Relaxed), 1);
    }
}
