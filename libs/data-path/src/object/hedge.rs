//! Sends a late read a second time, so that a stuck connection, or a slow disk behind the store, holds up no reader.

use super::{Kept, ObjectBody, ObjectStore, PutMode, StoreError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{
    FutureExt,
    future::{BoxFuture, OptionFuture},
};
use parking_lot::Mutex;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// No read is late before this.
const LATE_MIN: Duration = Duration::from_millis(50);
/// Longest time until a repetition is late, too.
const LATE_MAX: Duration = Duration::from_secs(60);
/// Responses that must be known before any read is called late: one in a hundred is.
const SAMPLES_MIN: u32 = 100;
/// At so many responses all counts are halved, so that old ones fade.
const SAMPLES_MAX: u32 = 4000;
/// Reads that pay for one repetition: at most 5 % are sent again.
const PRICE: u32 = 20;
/// Reads that are saved up for that: at most 8 are sent again at once.
const SAVED_MAX: u32 = 8 * PRICE;
/// No read is sent again for so long after the store said that it is busy.
const BUSY_PAUSE: Duration = Duration::from_secs(10);
/// Largest reads of the first two kinds in bytes; the third one is everything above.
const SIZES: [u64; 2] = [256 << 10, 2 << 20];
/// Buckets of times: two for each doubling, from 16 ms to 67 s. The outer ones hold what lies beyond.
const BUCKETS: usize = 24;
/// Number of the first bucket, counted from 1 µs.
const BUCKET_FIRST: u32 = 28;

/// How long responses took, roughly.
#[derive(Clone, Copy, Default)]
struct ReplyTimes {
    buckets: [u32; BUCKETS],
    total: u32,
}

impl ReplyTimes {
    fn add(&mut self, took: Duration) {
        let us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX).max(2);
        let log = us.ilog2();
        let number = 2 * log + (us >> (log - 1) & 1) as u32;
        self.buckets[(number.saturating_sub(BUCKET_FIRST) as usize).min(BUCKETS - 1)] += 1;
        self.total += 1;
        if self.total >= SAMPLES_MAX {
            self.buckets.iter_mut().for_each(|n| *n /= 2);
            self.total = self.buckets.iter().sum();
        }
    }

    /// 99 % were faster than this. None = too few are known.
    fn late(&self) -> Option<Duration> {
        if self.total < SAMPLES_MIN {
            return None;
        }
        let mut slower = 0;
        let at = self.buckets.iter().rposition(|n| {
            slower += n;
            slower > self.total / 100
        })?;
        let end = at as u32 + 1 + BUCKET_FIRST;
        Some(Duration::from_micros(u64::from(2 + end % 2) << (end / 2 - 1)).max(LATE_MIN))
    }
}

#[derive(Default)]
struct HedgeState {
    times: [ReplyTimes; SIZES.len() + 1],
    /// Reads that have not paid for anything yet.
    saved: u32,
    /// When the store last said that it is busy.
    busy: Option<Instant>,
}

type Get<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// Sends late range reads of another store again. The second request can only help: its response counts if it is good
/// and comes first. Objects are immutable, so both responses are the same. Writes and deletions are sent once, and so
/// are reads of whole objects: their callers have no room for two bodies.
pub struct Hedged {
    inner: Arc<dyn ObjectStore>,
    state: Mutex<HedgeState>,
    repeated: AtomicU64,
    won: AtomicU64,
}

impl Hedged {
    /// Wraps a store.
    pub fn new(inner: Arc<dyn ObjectStore>) -> Hedged {
        Hedged { inner, state: Mutex::default(), repeated: AtomicU64::new(0), won: AtomicU64::new(0) }
    }
    /// Reads sent again so far.
    pub fn repeated(&self) -> u64 {
        self.repeated.load(Ordering::Relaxed)
    }
    /// Reads that were served by such a repeated request.
    pub fn won(&self) -> u64 {
        self.won.load(Ordering::Relaxed)
    }

    /// Reads a range by calling `send`, a second time if the response is late.
    async fn read<'a, T>(&self, key: &str, range: &Range<u64>, send: impl Fn() -> Get<'a, T>) -> Result<T, StoreError> {
        let ask = || send().map(|done| self.heed(done));
        let bytes = range.end.saturating_sub(range.start);
        let kind = SIZES.iter().filter(|most| bytes > **most).count();
        let late = {
            let mut state = self.state.lock();
            state.saved = (state.saved + 1).min(SAVED_MAX);
            state.times[kind].late()
        };
        let begin = Instant::now();
        let done = match late {
            Some(late) => self.race(late, key, range, ask).await,
            None => ask().await,
        };
        if done.is_ok() {
            self.state.lock().times[kind].add(begin.elapsed());
        }
        done
    }

    /// Takes note of a store that is busy.
    fn heed<T>(&self, done: Result<T, StoreError>) -> Result<T, StoreError> {
        if matches!(done, Err(StoreError::Busy(_))) {
            self.state.lock().busy = Some(Instant::now());
        }
        done
    }

    /// Whether one more repetition may be sent now. If so, it is paid for.
    fn may_repeat(&self) -> bool {
        let mut state = self.state.lock();
        if state.saved < PRICE || state.busy.is_some_and(|at| at.elapsed() < BUSY_PAUSE) {
            return false;
        }
        state.saved -= PRICE;
        self.repeated.fetch_add(1, Ordering::Relaxed);
        true
    }

    /// When the second request is late, too, a third one takes its place, and so on: no more than two bodies are on
    /// their way, and the reader has made room for two ([`COPIES`](crate::memory::COPIES)).
    async fn race<T, F: Future<Output = Result<T, StoreError>> + Unpin>(
        &self,
        mut late: Duration,
        key: &str,
        range: &Range<u64>,
        ask: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let (mut first, mut second): (F, Option<F>) = (ask(), None);
        let mut next = Instant::now() + late;
        loop {
            tokio::select! {
                biased;
                done = &mut first => return done,
                Some(done) = OptionFuture::from(second.as_mut()) => {
                    second = None;
                    if done.is_ok() {
                        self.won.fetch_add(1, Ordering::Relaxed);
                        return done;
                    }
                }
                () = tokio::time::sleep_until(next) => {
                    if self.may_repeat() {
                        tracing::debug!(key, ?range, ?late, "object store: a late read is sent again");
                        second = Some(ask());
                    }
                    late = late.saturating_mul(2).min(LATE_MAX);
                    next += late;
                }
            }
        }
    }
}

#[async_trait]
impl ObjectStore for Hedged {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.heed(self.inner.put(key, body, mode).await)
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        self.heed(self.inner.put_parts(key, body, mode).await)
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let Some(range) = range else { return self.heed(self.inner.get(key, None).await) };
        self.read(key, &range, || self.inner.get(key, Some(range.clone()))).await
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        self.read(key, &range, || self.inner.get_parts(key, range.clone(), part)).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.heed(self.inner.delete_each(keys).await)
    }
    fn deletes_singly(&self) -> Option<String> {
        self.inner.deletes_singly()
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.heed(self.inner.list(prefix, after, limit).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_in_a_hundred_is_late() {
        let mut times = ReplyTimes::default();
        let ms = Duration::from_millis;
        (0..SAMPLES_MIN - 1).for_each(|_| times.add(ms(200)));
        assert_eq!(times.late(), None, "too few");
        times.add(ms(30_000));
        let late = times.late().expect("enough");
        assert!(late > ms(200) && late < ms(300), "one slow one does not count: {late:?}");
        (0..10).for_each(|_| times.add(Duration::MAX));
        assert!(times.late().expect("enough") > ms(30_000), "ten do");
        (0..3 * SAMPLES_MAX).for_each(|_| times.add(Duration::ZERO));
        assert_eq!(times.late(), Some(LATE_MIN), "they fade");
        assert!(times.total < SAMPLES_MAX);
    }
}
