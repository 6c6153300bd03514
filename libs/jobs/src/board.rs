//! What a server reports about its jobs: metrics, and a fault for each cause for which a job keeps failing.

use crate::JobKind;
use fusefs_types::{
    Cause, Clock, Failure,
    cluster::JobStatus,
    metrics::{Metric, MetricRow, write_table},
    problems::{FailedJob, Problems},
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

/// Ends the subject of each fault of a job. The last one also counts the items of further causes.
const CAUSES: [&str; 3] = ["", " (second cause)", " (third cause)"];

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
    failing: Mutex<BTreeMap<String, (Failure, Likeness)>>,
}

/// What the errors of different items have in common if one thing causes them.
#[derive(PartialEq, Eq)]
enum Likeness {
    Cause(Cause),
    /// Without a known cause, only repetitions of a message are left out. These are its words, without the item's name
    /// and without numbers.
    Words(String),
}

impl Likeness {
    fn of(item: &str, why: &Failure) -> Likeness {
        let is_common =
            |word: &&str| !word.contains(|c: char| c.is_ascii_digit()) && !item.ends_with(&format!(" {word}"));
        why.cause
            .map_or_else(|| Likeness::Words(why.text.split([' ', ':']).filter(is_common).collect()), Likeness::Cause)
    }
}

impl JobRecord {
    /// Sets or clears the error of an item. Each cause is a fault, which shows its first item's error.
    pub fn report(&self, item: &str, why: Option<&Failure>) {
        let mut failing = self.failing.lock();
        match why {
            Some(why) => failing.insert(item.to_owned(), (why.clone(), Likeness::of(item, why))),
            None => failing.remove(item),
        };
        let mut shown: Vec<(&String, &(Failure, Likeness), usize)> = Vec::new();
        for (item, error) in failing.iter() {
            let place = shown.iter().position(|(_, first, _)| first.1 == error.1).unwrap_or(shown.len());
            match shown.get_mut(place.min(CAUSES.len() - 1)) {
                Some((.., more)) => *more += 1,
                None => shown.push((item, error, 0)),
            }
        }
        for (place, mark) in CAUSES.iter().enumerate() {
            let subject = format!("job {} fails{mark}", self.kind.name);
            let Some((item, (why, _), more)) = shown.get(place) else {
                self.problems.clear(self.kind.fault, &subject);
                continue;
            };
            let text = match more {
                _ if item.is_empty() => why.to_string(),
                0 => format!("{item}: {why}"),
                more => format!("{item} and {more} more: {why}"),
            };
            let job = FailedJob { name: self.kind.name.to_owned(), cause: why.cause };
            self.problems.set_for_job(self.kind.fault, subject, text.replace('\n', " "), Some(job));
        }
    }
}
