//! The only retry loop between fusefs and a store: exponential back-off with full jitter, and a budget so that many
//! clients do not drown a store that is in trouble.

use super::{Kept, ObjectBody, ObjectStore, PutMode, Reporting, StoreError};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::problems::Problems;
use parking_lot::Mutex;
use std::{
    future::Future,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Retries that each successful request pays for.
const SHARE: f64 = 0.2;
/// The shortest back-off is the first step divided by this: chance alone must not make a busy loop.
const SHORTEST: u32 = 8;

/// How patient a [`Retrying`] store is.
#[derive(Clone, Copy, Debug)]
pub struct RetryPolicy {
    /// Longest first back-off; doubles up to `backoff_max`. Each wait is any time up to that.
    pub backoff_min: Duration,
    /// Longest back-off.
    pub backoff_max: Duration,
    /// No new attempt after this long; the last error is returned.
    pub patience: Duration,
    /// Retries that may be spent at once.
    pub burst: u32,
    /// Retries per second that are allowed besides those that successful requests pay for.
    pub per_second: u32,
}

impl Default for RetryPolicy {
    fn default() -> Self {
        RetryPolicy {
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(2),
            patience: Duration::from_secs(8),
            burst: 64,
            per_second: 16,
        }
    }
}

impl RetryPolicy {
    /// Back-off before retry `n` (0 = first), jittered by `salt`.
    pub fn backoff(&self, n: u32, salt: u64) -> Duration {
        let step = self.backoff_min.saturating_mul(1 << n.min(16)).min(self.backoff_max);
        let random = mix((salt ^ u64::from(n) << 32).wrapping_add(0x9e37_79b9_7f4a_7c15));
        step.mul_f64((random % 1001) as f64 / 1000.0).max(self.backoff_min / SHORTEST)
    }
}

/// SplitMix64 (Steele et al. 2014): enough randomness for scripts and jitter.
pub(crate) fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Tokens for retries: a share of what succeeds, and a few by time, so that it slows retries down and never stops them.
struct Bucket {
    policy: RetryPolicy,
    state: Mutex<(f64, Option<Instant>)>,
}

impl Bucket {
    fn new(policy: RetryPolicy) -> Bucket {
        Bucket { policy, state: Mutex::new((f64::from(policy.burst), None)) }
    }
    /// A request succeeded.
    fn earn(&self) {
        let mut s = self.state.lock();
        s.0 = (s.0 + SHARE).min(f64::from(self.policy.burst));
    }
    /// Takes a token; returns how long to wait for it. None = that would take `patience` or longer, so none was taken.
    fn take(&self, patience: Duration) -> Option<Duration> {
        let now = Instant::now();
        let rate = f64::from(self.policy.per_second.max(1));
        let mut s = self.state.lock();
        let passed = s.1.map_or(0.0, |at| now.duration_since(at).as_secs_f64());
        s.0 = (s.0 + passed * rate).min(f64::from(self.policy.burst));
        s.1 = Some(now);
        let wait = Duration::from_secs_f64((1.0 - s.0).max(0.0) / rate);
        if wait >= patience {
            return None;
        }
        s.0 -= 1.0;
        Some(wait)
    }
}

/// Retries transient failures of another store.
pub struct Retrying {
    inner: Arc<dyn ObjectStore>,
    bucket: Bucket,
    salt: u64,
    /// Requests so far: each has a jitter of its own.
    requests: AtomicU64,
    retries: AtomicU64,
}

impl Retrying {
    /// Wraps a store.
    pub fn new(inner: Arc<dyn ObjectStore>, policy: RetryPolicy) -> Retrying {
        let (requests, retries) = (AtomicU64::new(0), AtomicU64::new(0));
        Retrying { inner, bucket: Bucket::new(policy), salt: 0, requests, retries }
    }
    /// Jitter that differs from that of other clients, who have another `salt`.
    pub fn salted(self, salt: u64) -> Retrying {
        Retrying { salt, ..self }
    }
    /// Requests sent again so far.
    pub fn retries(&self) -> u64 {
        self.retries.load(Ordering::Relaxed)
    }

    async fn run<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        what: &str,
        key: &str,
        mut attempt: impl FnMut(u32) -> F,
    ) -> Result<T, StoreError> {
        let policy = self.bucket.policy;
        let deadline = Instant::now() + policy.patience;
        let request = self.requests.fetch_add(1, Ordering::Relaxed);
        let salt = mix(self.salt ^ u64::from(crc32c::crc32c(key.as_bytes()))).wrapping_add(request);
        let mut n = 0;
        loop {
            let error = match attempt(n).await {
                Err(e) if e.is_transient() => e,
                done => {
                    if done.is_ok() {
                        self.bucket.earn();
                    }
                    return done;
                }
            };
            let next = Instant::now() + policy.backoff(n, salt);
            let Some(wait) = self.bucket.take(deadline.saturating_duration_since(next)) else { return Err(error) };
            self.retries.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(what, key, attempt = n, %error, "object store: retrying");
            tokio::time::sleep_until(next + wait).await;
            n += 1;
        }
    }
}

#[async_trait]
impl ObjectStore for Retrying {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.put_parts(key, body.into(), mode).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        let (inner, body) = (&self.inner, &body);
        self.run("put", key, |n| async move {
            match inner.put_parts(key, body.clone(), mode).await {
                // An earlier attempt may have got through with its response lost: the same bytes mean that it has.
                Err(StoreError::Exists) if n > 0 => {
                    if body.is(&inner.get(key, None).await?) {
                        Ok(())
                    } else {
                        Err(StoreError::Exists)
                    }
                }
                other => other,
            }
        })
        .await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.run("get", key, |_| self.inner.get(key, range.clone())).await
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        self.run("get", key, |_| self.inner.get_parts(key, range.clone(), part)).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.run("delete", keys.first().map_or("", String::as_str), |_| self.inner.delete_each(keys)).await
    }
    fn deletes_singly(&self) -> Option<String> {
        self.inner.deletes_singly()
    }
    fn report(&self, problems: &Problems) -> Option<Reporting> {
        self.inner.report(problems)
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.run("list", prefix, |_| self.inner.list(prefix, after, limit)).await
    }
}
