//! Waits between tries of work that must go on for as long as the mount lives.

use crate::{
    Deadline,
    object::{RetryPolicy, StoreError},
};
use fusefs_types::{FsError, FsResult};
use std::{future::Future, time::Duration};
use tokio::time::Instant;

/// For tries that begin after the store's own quick retries ([`Retrying`](crate::object::Retrying)) have failed.
pub(crate) const PACE: RetryPolicy = RetryPolicy {
    backoff_min: Duration::from_millis(100),
    backoff_max: Duration::from_secs(5),
    patience: Duration::MAX,
    burst: u32::MAX,
    per_second: u32::MAX,
};

/// Waits for `f` at most until a timer is due. A timeout that ends in an error needs a [`Deadline`].
pub(crate) async fn until<T>(due: Option<Instant>, f: impl Future<Output = T>) -> Option<T> {
    match due {
        Some(at) => tokio::time::timeout_at(at, f).await.ok(),
        None => Some(f.await),
    }
}

/// A metadata call, repeated while its outcome is unknown; `Io` at the deadline.
pub(crate) async fn meta<T, F>(deadline: &Deadline, mut call: impl FnMut() -> F) -> FsResult<T>
where
    F: Future<Output = FsResult<T>>,
{
    let mut tries = 0;
    loop {
        match deadline.wait(call()).await {
            Some(Err(e)) if e.is_retryable() => {}
            Some(Err(FsError::Fenced)) => return Err(FsError::Stale),
            Some(done) => return done,
            None => return Err(FsError::Io),
        }
        if !deadline.back_off(PACE.backoff(tries, 0)).await {
            return Err(FsError::Io);
        }
        tries += 1;
    }
}

/// A store call, repeated while failures are transient; `TimedOut` at the deadline.
pub(crate) async fn store<T, F>(deadline: &Deadline, mut call: impl FnMut() -> F) -> Result<T, StoreError>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let mut tries = 0;
    loop {
        match deadline.wait(call()).await {
            Some(Err(e)) if e.is_transient() => {}
            Some(done) => return done,
            None => return Err(StoreError::TimedOut("io_timeout".into())),
        }
        if !deadline.back_off(PACE.backoff(tries, 1)).await {
            return Err(StoreError::TimedOut("io_timeout".into()));
        }
        tries += 1;
    }
}
