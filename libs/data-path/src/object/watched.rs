//! Reports what is wrong with a store while it lasts.

use super::{
    Kept, ObjectBody, ObjectStore, PutMode, StoreError,
    health::{LOOK_EVERY, RequestKind, RequestOutcome, SUBJECTS, StoreHealth},
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::problems::Problems;
use parking_lot::Mutex;
use std::{future::Future, ops::Range, sync::Arc, time::Duration};
use tokio::{runtime::Handle, task::AbortHandle, time::Instant};

/// Key of all faults of an object store.
const FAULT: &str = "store";
/// A store that has not responded for so long is worth a line in the log.
const LONG: Duration = Duration::from_secs(10);

/// Follows the reads and writes of another store. Below the retries, so that each failure counts, and above the hedges,
/// so that only requests with a waiting caller do. Lists and deletions do not count: no application waits for them, and
/// how long they take depends on how much they are asked for.
pub struct Watched {
    inner: Arc<dyn ObjectStore>,
    shared: Arc<StoreWatch>,
}

#[derive(Default)]
struct StoreWatch {
    state: Mutex<WatchState>,
}

#[derive(Default)]
struct WatchState {
    health: StoreHealth,
    report: Option<FaultReport>,
    reports: u64,
    outage: Outage,
}

/// Time in which the store gets requests and gives no good response. However many requests wait, the log has one line
/// when it is long, and one when it is over.
#[derive(Default)]
struct Outage {
    since: Option<Instant>,
    logged: bool,
}

impl Outage {
    /// `fault`: what is wrong with the store now. Without one the time has passed while this process was stopped.
    fn lasts(&mut self, fault: Option<&String>) {
        let waited = self.since.map(|since| since.elapsed()).filter(|waited| *waited >= LONG && !self.logged);
        if let (Some(waited), Some(fault)) = (waited, fault) {
            self.logged = true;
            tracing::warn!("operations have waited for the object store for {} s: {fault}", waited.as_secs());
        }
    }

    fn end(&mut self) {
        if let Outage { since: Some(since), logged: true } = std::mem::take(self) {
            tracing::warn!("no operation waits for the object store any more, after {} s", since.elapsed().as_secs());
        }
    }
}

/// Where faults go.
struct FaultReport {
    number: u64,
    problems: Problems,
    runtime: Handle,
    /// Runs while requests are under way or a fault lasts.
    task: Option<AbortHandle>,
}

impl Drop for FaultReport {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
        SUBJECTS.iter().for_each(|subject| self.problems.clear(FAULT, subject));
    }
}

/// While it lives, the faults of a store are reported; see [`ObjectStore::report`].
pub struct Reporting {
    shared: Arc<StoreWatch>,
    number: u64,
}

impl Reporting {
    /// A response has turned out to have wrong or too few bytes: only its reader can tell.
    pub(crate) fn wrong_reply(&self) {
        let mut state = self.shared.state.lock();
        state.health.fail(Instant::now(), "an answer had other bytes than were stored".into());
    }
}

impl Drop for Reporting {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        if state.report.as_ref().is_some_and(|r| r.number == self.number) {
            state.report = None;
        }
    }
}

/// Notes the end of a request when it is dropped, also when the caller gave up.
struct Request<'a> {
    shared: &'a StoreWatch,
    number: u64,
    outcome: RequestOutcome,
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        let outcome = std::mem::take(&mut self.outcome);
        let mut state = self.shared.state.lock();
        if matches!(outcome, RequestOutcome::Replied) {
            state.outage.end();
        }
        state.health.end(Instant::now(), self.number, outcome);
    }
}

impl StoreWatch {
    fn begin(self: &Arc<Self>, kind: RequestKind, bytes: u64) -> Request<'_> {
        let mut state = self.state.lock();
        let number = state.health.begin(Instant::now(), kind, bytes);
        state.outage.since.get_or_insert_with(Instant::now);
        self.look_on(&mut state);
        Request { shared: self, number, outcome: RequestOutcome::Dropped }
    }

    /// Starts the task that judges the requests under way, if there is a report to write and no task yet.
    fn look_on(self: &Arc<Self>, state: &mut WatchState) {
        if let Some(report) = state.report.as_mut().filter(|r| r.task.is_none() && state.health.is_busy()) {
            report.task = Some(report.runtime.spawn(watch(self.clone())).abort_handle());
        }
    }

    /// Judges and reports. Returns false when there is nothing to look at until the next request.
    fn look(&self) -> bool {
        let mut state = self.state.lock();
        let WatchState { health, report, outage, .. } = &mut *state;
        let Some(report) = report else { return false };
        let faults = health.faults(Instant::now());
        let on = health.is_busy() || faults.iter().any(Option::is_some);
        if health.is_busy() {
            outage.since.get_or_insert_with(Instant::now); // these requests were in flight at the last response
        }
        outage.lasts(faults.iter().flatten().next());
        for (subject, text) in SUBJECTS.iter().zip(faults) {
            report.problems.note(FAULT, subject, text);
        }
        if !on {
            report.task = None;
            outage.end();
        }
        on
    }
}

async fn watch(shared: Arc<StoreWatch>) {
    loop {
        tokio::time::sleep_until(Instant::now() + LOOK_EVERY).await;
        if !shared.look() {
            return;
        }
    }
}

impl Watched {
    /// Wraps a store.
    pub fn new(inner: Arc<dyn ObjectStore>) -> Watched {
        Watched { inner, shared: Arc::default() }
    }

    async fn run<T>(
        &self,
        kind: RequestKind,
        bytes: u64,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let mut request = self.shared.begin(kind, bytes);
        let done = work.await;
        request.outcome = match &done {
            Ok(_) | Err(StoreError::NotFound | StoreError::Exists) => RequestOutcome::Replied,
            Err(e @ StoreError::TimedOut(_)) => RequestOutcome::TimedOut(e.to_string()),
            Err(e @ StoreError::Unmarked(_)) => RequestOutcome::Blocked(e.to_string()),
            Err(e) => RequestOutcome::Failed(e.to_string()),
        };
        done
    }
}

#[async_trait]
impl ObjectStore for Watched {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.run(RequestKind::Write, body.len() as u64, self.inner.put(key, body, mode)).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        self.run(RequestKind::Write, body.len(), self.inner.put_parts(key, body, mode)).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let bytes = range.as_ref().map_or(0, |r| r.end.saturating_sub(r.start));
        self.run(RequestKind::Read, bytes, self.inner.get(key, range)).await
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        let bytes = range.end.saturating_sub(range.start);
        self.run(RequestKind::Read, bytes, self.inner.get_parts(key, range, part)).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.inner.delete_each(keys).await
    }
    fn deletes_singly(&self) -> Option<String> {
        self.inner.deletes_singly()
    }
    fn report(&self, problems: &Problems) -> Option<Reporting> {
        let runtime = Handle::current();
        let mut state = self.shared.state.lock();
        state.reports += 1;
        let number = state.reports;
        // The old report goes first: its drop clears what it has written.
        state.report = None;
        state.report = Some(FaultReport { number, problems: problems.clone(), runtime, task: None });
        self.shared.look_on(&mut state);
        Some(Reporting { shared: self.shared.clone(), number })
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.inner.list(prefix, after, limit).await
    }
}
