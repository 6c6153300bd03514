//! What a server reports about its jobs: metrics, and one fault for each job that keeps failing.

use crate::JobKind;
use fusefs_types::{
    Clock,
    cluster::JobStatus,
    metrics::{Metric, MetricRow, write_table},
    problems::Problems,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// Prometheus uses the label `job` itself.
const OF: &[&str] = &["name"];

const METRICS: &[MetricRow<Arc<JobRecord>>] = &[
    (
        Metric::gauge("fusefs_job_failing", OF, "Items, such as volumes, for which a background job keeps failing"),
        |job| job.failing.lock().len() as u64,
    ),
    (Metric::counter("fusefs_job_failures_total", OF, "Its attempts that have failed"), |job| {
        job.failures.load(Relaxed)
    }),
    (Metric::counter("fusefs_job_panics_total", OF, "Those of them that have panicked"), |job| {
        job.panics.load(Relaxed)
    }),
    (
        Metric::gauge(
            "fusefs_job_last_success_timestamp_seconds",
            OF,
            "When it last ran on this server without a failed item, 0 = never",
        ),
        |job| job.succeeded.load(Relaxed) / 1_000_000_000,
    ),
];

/// The jobs of one server.
pub struct JobBoard {
    clock: Arc<dyn Clock>,
    problems: Problems,
    jobs: Mutex<BTreeMap<&'static str, Arc<JobRecord>>>,
}

impl JobBoard {
    /// A board that reports to this list of faults.
    pub fn new(clock: Arc<dyn Clock>, problems: Problems) -> JobBoard {
        JobBoard { clock, problems, jobs: Mutex::default() }
    }

    pub(crate) fn record(&self, kind: JobKind) -> Arc<JobRecord> {
        let new = || {
            let (clock, problems) = (self.clock.clone(), self.problems.clone());
            let (failures, panics, succeeded, failing) = Default::default();
            Arc::new(JobRecord { kind, clock, failures, panics, succeeded, problems, failing })
        };
        self.jobs.lock().entry(kind.name).or_insert_with(new).clone()
    }

    /// The metrics that [`JobBoard::write_metrics`] writes.
    pub fn metric_list() -> impl Iterator<Item = Metric> {
        METRICS.iter().map(|row| row.0)
    }

    /// All jobs, by name.
    pub fn list(&self) -> Vec<JobStatus> {
        let ago = |at: u64| (at > 0).then(|| self.clock.wall_ns().saturating_sub(at) / 1_000_000);
        let status = |job: &Arc<JobRecord>| JobStatus {
            name: job.kind.name.to_owned(),
            failures: job.failures.load(Relaxed),
            success_ms: ago(job.succeeded.load(Relaxed)),
        };
        self.jobs.lock().values().map(status).collect()
    }

    /// Appends Prometheus text.
    pub fn write_metrics(&self, out: &mut String) {
        let jobs: Vec<_> = self.jobs.lock().values().map(|job| (vec![job.kind.name.to_owned()], job.clone())).collect();
        write_table(out, METRICS, &jobs);
    }
}

/// All instances of one job. A metanode has one for each partition that it leads.
pub(crate) struct JobRecord {
    pub kind: JobKind,
    pub clock: Arc<dyn Clock>,
    pub failures: AtomicU64,
    pub panics: AtomicU64,
    /// Unix ns.
    pub succeeded: AtomicU64,
    problems: Problems,
    /// The last error of each item that keeps failing.
    failing: Mutex<BTreeMap<String, String>>,
}

impl JobRecord {
    /// Sets or clears the error of an item. The fault shows the first item's.
    pub fn report(&self, item: &str, why: Option<&str>) {
        let mut failing = self.failing.lock();
        match why {
            Some(why) => failing.insert(item.to_owned(), why.replace('\n', " ")),
            None => failing.remove(item),
        };
        let text = failing.first_key_value().map(|(item, why)| match failing.len() {
            _ if item.is_empty() => why.clone(),
            1 => format!("{item}: {why}"),
            all => format!("{item} and {} more: {why}", all - 1),
        });
        self.problems.note(self.kind.fault, &format!("job {} fails", self.kind.name), text);
    }
}
