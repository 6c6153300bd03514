//! Reports a store that accepts requests and does not respond. The jobs that wait for it fail only after minutes, since
//! they cannot tell it from a slow one. An idle store gets no request.

use super::context::JobContext;
use async_trait::async_trait;
use fusefs_data_path::object::read_marker;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{Failure, StoreFault};
use futures::future::join_all;
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, timeout};

/// A store is checked when it has been in use for so long, then at this interval, and has this time to respond.
const PATIENCE: Duration = Duration::from_secs(10);

/// See the module.
pub(super) struct StalledStoresJob<'a> {
    cx: JobContext<'a>,
    checked: Option<Instant>,
    /// These are checked until they respond.
    stalled: BTreeSet<String>,
}

#[async_trait]
impl BackgroundJob for StalledStoresJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let mut due = std::mem::take(&mut self.stalled);
        if self.checked.is_none_or(|at| at.elapsed() >= PATIENCE) {
            let lasting = self.cx.stores.uses.lasting(PATIENCE);
            self.checked = (!lasting.is_empty()).then(Instant::now);
            due.extend(lasting);
        }
        self.stalled =
            join_all(due.into_iter().map(|name| self.check(name, attempts))).await.into_iter().flatten().collect();
        Ok(())
    }
}

impl<'a> StalledStoresJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, checked: None, stalled: BTreeSet::new() }
    }

    /// Returns the name if the store is stalled. Other jobs report its errors.
    async fn check(&self, name: String, attempts: &Attempts) -> Option<String> {
        let record = self.cx.view(|s| s.store_by_name(&name).cloned())?;
        let id = record.id;
        let work = async {
            let Ok(store) = self.cx.stores.open_whole(record).await else { return Ok(()) };
            let response = timeout(PATIENCE, read_marker(&*store.objects)).await;
            let text = format!("no response within {PATIENCE:?}; backups and deletions wait");
            response.map(drop).map_err(|_| Failure::of_store(id, StoreFault::TimedOut, text).into())
        };
        attempts.run(&format!("store {name}"), work).await.is_err().then_some(name)
    }
}
