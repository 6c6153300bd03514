//! Backoff and panics, separately for each item of a job: one broken store must not delay the volumes of another.

use crate::{
    JobKind, JobResult, Setback,
    board::{JobBoard, JobRecord},
};
use fusefs_types::{
    Failure, hooks,
    panics::{self, Contained},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// An item is reported when it has failed for longer than a failover takes.
const REPORT_AFTER_NS: u64 = 5_000_000_000;
/// Injected by tests: every step fails, or panics.
const INJECTED: [&str; 2] = ["jobs-fail", "jobs-panic"];

/// An item that has not succeeded since it failed. Times are boot ns.
struct FailedItem {
    why: Failure,
    since: u64,
    retry: u64,
    backoff: Duration,
    /// The job has asked for it since [`Attempts::forget_unwanted`].
    is_wanted: bool,
}

/// The failures of one instance of a job. They are withdrawn when this is dropped.
pub struct Attempts {
    record: Arc<JobRecord>,
    /// The item that stands for a whole step.
    place: Arc<str>,
    failed: Mutex<BTreeMap<String, FailedItem>>,
    is_injected: bool,
}

impl Attempts {
    /// `place` tells the instances on one server apart, and is empty if there is only one.
    pub fn new(board: &JobBoard, kind: JobKind, place: Arc<str>) -> Attempts {
        let is_injected = hooks::HOOKS && INJECTED.into_iter().any(hooks::injected);
        Attempts { record: board.record(kind), place, failed: Mutex::default(), is_injected }
    }

    /// [`Attempts::run`] for a whole step. After a complete one, the items that it has not asked for are forgotten.
    pub async fn step(&self, work: impl Future<Output = JobResult>) {
        let work = async {
            if hooks::HOOKS && self.is_injected {
                panics::if_injected(INJECTED[1]);
                return Err("injected by a test".into());
            }
            work.await
        };
        if self.run(&self.place, work).await.is_ok() {
            self.forget_unwanted();
            if self.failed.lock().is_empty() {
                self.record.succeeded.store(self.record.clock.wall_ns(), Relaxed);
            }
        }
    }

    /// Does the work for one item, such as `volume home`. During its backoff this returns its last error instead.
    pub async fn run<T>(&self, item: &str, work: impl Future<Output = JobResult<T>>) -> JobResult<T> {
        if let Some(why) = self.backs_off(item) {
            return Err(Setback::Failed(why));
        }
        let began = self.record.clock.boot_ns();
        let result = Contained(pin!(work)).await.unwrap_or_else(|panic| {
            self.record.panics.fetch_add(1, Relaxed);
            Err(Setback::Failed(panic.to_string().into()))
        });
        self.note(item, began, result.as_ref().err());
        result
    }

    /// [`Attempts::run`] for a job that has no use for the outcome.
    pub async fn tend(&self, item: String, work: impl Future<Output = JobResult>) {
        let _ = self.run(&item, work).await; // it is recorded
    }

    /// The last error of an item, while it must not be retried.
    pub fn backs_off(&self, item: &str) -> Option<Failure> {
        let mut all = self.failed.lock();
        let failed = all.get_mut(item)?;
        failed.is_wanted = true;
        (self.record.clock.boot_ns() < failed.retry).then(|| failed.why.clone())
    }

    /// Forgets the items that the job has not asked for since the last call. A step that may never end calls it.
    pub fn forget_unwanted(&self) {
        self.failed.lock().retain(|item, failed| {
            if !failed.is_wanted {
                self.record.report(item, None);
            }
            std::mem::take(&mut failed.is_wanted)
        });
    }

    fn note(&self, item: &str, began: u64, setback: Option<&Setback>) {
        let (mut all, JobKind { name, backoff_max, .. }) = (self.failed.lock(), self.record.kind);
        let Some(setback) = setback else {
            if all.remove(item).is_some() {
                tracing::info!(name, item, "a job has recovered");
                self.record.report(item, None);
            }
            return;
        };
        let now = self.record.clock.boot_ns();
        match setback {
            Setback::Waits(why) => tracing::debug!(name, item, why, "a job waits"),
            Setback::Failed(why) => {
                let (since, backoff) =
                    all.get(item).map_or((began, BACKOFF_MIN), |last| (last.since, backoff_max.min(2 * last.backoff)));
                let retry = now.saturating_add(backoff.as_nanos() as u64);
                all.insert(item.to_owned(), FailedItem { why: why.clone(), since, retry, backoff, is_wanted: true });
                self.record.failures.fetch_add(1, Relaxed);
                tracing::warn!(name, item, why = why.text, retry_in = ?backoff, "a job has failed");
            }
        }
        if let Some(failed) = all.get(item).filter(|failed| now.saturating_sub(failed.since) >= REPORT_AFTER_NS) {
            self.record.report(item, Some(&failed.why));
        }
    }
}

impl Drop for Attempts {
    fn drop(&mut self) {
        self.failed.get_mut().keys().for_each(|item| self.record.report(item, None));
    }
}
