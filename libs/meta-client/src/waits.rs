//! Operations that wait for the cluster for long: a fault of the mount while they do. However many there are, the log
//! has one line when that begins and one when it is over.

use fusefs_types::{PartitionId, problems::Problems};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// An operation that has waited for so long is a fault of the mount.
pub(crate) const WAITS: Duration = Duration::from_secs(5);
/// One that has waited for so long is worth a line in the log.
const LONG: Duration = Duration::from_secs(10);
/// Key of the fault; its subject is the partition.
const KEY: &str = fusefs_types::problems::OPERATIONS_WAIT;

/// Why an operation waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Why {
    /// What is missing.
    pub what: &'static str,
    /// What users can do.
    pub remedy: &'static str,
}

/// Operations that wait for one partition.
#[derive(Debug, PartialEq, Eq)]
struct Waiters {
    count: usize,
    /// When the first of them began.
    since: Instant,
    /// As the last attempt of any of them found out.
    why: Why,
    /// The log says so.
    logged: bool,
}

/// All operations that wait for long.
#[derive(Clone)]
pub(crate) struct Waits {
    all: Arc<Mutex<BTreeMap<PartitionId, Waiters>>>,
    problems: Problems,
}

/// One operation that waits for long.
pub(crate) struct LongWait {
    waits: Waits,
    partition: PartitionId,
    since: Instant,
}

fn subject(partition: PartitionId) -> String {
    if partition.0 == 0 { "partition map".into() } else { format!("partition {partition}") }
}

impl Waits {
    /// Faults are written to `problems`.
    pub(crate) fn new(problems: Problems) -> Waits {
        Waits { all: Arc::default(), problems }
    }

    /// An operation has waited since then for a partition (0 = for the partition map).
    pub(crate) fn begin(&self, partition: PartitionId, since: Instant, why: Why) -> LongWait {
        let mut all = self.all.lock();
        let waiters = all.entry(partition).or_insert(Waiters { count: 0, since, why, logged: false });
        waiters.count += 1;
        waiters.why = why;
        self.tell(partition, waiters);
        LongWait { waits: self.clone(), partition, since }
    }

    fn tell(&self, partition: PartitionId, waiters: &Waiters) {
        let Why { what, remedy } = waiters.why;
        let text = format!("operations wait ({}): {what}; {remedy}", waiters.count);
        self.problems.set(KEY, subject(partition), text);
    }
}

impl LongWait {
    /// Another attempt brought no result. That is noted each time: a list of faults that was full may have room now.
    pub(crate) fn goes_on(&self, why: Why) {
        let (partition, mut all) = (self.partition, self.waits.all.lock());
        let Some(waiters) = all.get_mut(&partition) else { return };
        waiters.why = why;
        self.waits.tell(partition, waiters);
        if !waiters.logged && self.since.elapsed() >= LONG {
            waiters.logged = true;
            let seconds = waiters.since.elapsed().as_secs();
            tracing::warn!(%partition, "operations have waited for {seconds} s: {}; they keep waiting", why.what);
        }
    }
}

impl Drop for LongWait {
    fn drop(&mut self) {
        let (partition, mut all) = (self.partition, self.waits.all.lock());
        let Some(waiters) = all.get_mut(&partition) else { return };
        waiters.count -= 1;
        if waiters.count > 0 {
            return self.waits.tell(partition, waiters);
        }
        if waiters.logged {
            let seconds = waiters.since.elapsed().as_secs();
            tracing::warn!(%partition, "no operation waits any more, after {seconds} s");
        }
        all.remove(&partition);
        self.waits.problems.clear(KEY, &subject(partition));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Clock, problems::FAULTS_MAX};

    struct Still;

    impl Clock for Still {
        fn wall_ns(&self) -> u64 {
            0
        }
        fn boot_ns(&self) -> u64 {
            0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_that_wait_for_one_partition_are_one_matter() {
        let problems = Problems::new(Arc::new(Still));
        let (waits, since) = (Waits::new(problems.clone()), Instant::now());
        let why = Why { what: "nobody leads it", remedy: "start its metanodes" };
        let mut waiting: Vec<LongWait> = (0..3).map(|_| waits.begin(PartitionId(1), since, why)).collect();
        let told = || problems.list().into_iter().map(|f| (f.subject, f.text)).collect::<Vec<_>>();
        let text = |text: &str| vec![("partition 1".to_owned(), text.to_owned())];
        assert_eq!(told(), text("operations wait (3): nobody leads it; start its metanodes"));
        waiting.pop();
        waiting[0].goes_on(Why { what: "it is busy", ..why });
        assert_eq!(told(), text("operations wait (2): it is busy; start its metanodes"));
        drop(waiting);
        assert!(waits.all.lock().is_empty() && told().is_empty(), "nothing is kept of what is over");
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_list_takes_it_as_soon_as_there_is_room() {
        let (problems, why) = (Problems::new(Arc::new(Still)), Why { what: "nobody leads it", remedy: "" });
        (0..FAULTS_MAX).for_each(|n| problems.set("other", n.to_string(), "lasts"));
        let waiting = Waits::new(problems.clone()).begin(PartitionId(1), Instant::now(), why);
        let told = || problems.counts().contains_key(KEY);
        assert!(!told());
        problems.clear("other", "0");
        waiting.goes_on(why);
        assert!(told());
    }
}
