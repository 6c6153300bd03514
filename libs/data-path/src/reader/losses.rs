//! Reports reads that have failed because the store has lost or damaged their data.

use fusefs_types::{Ino, problems::Problems};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

/// Key of the fault.
const DATA_LOST: &str = "data-lost";
/// The fault lasts so long after the last such read, since nothing tells a mount of a repair.
const SHOWN_FOR: Duration = Duration::from_secs(600);

/// When the fault ends; None = there is no fault.
#[derive(Default)]
pub(super) struct LossReport(Arc<Mutex<Option<Instant>>>);

impl LossReport {
    pub(super) fn note(&self, problems: &Problems, runtime: &Handle, ino: Ino) {
        let text = format!("the store has lost data of inode {ino}; `fusefs fsck --read-data` names the files");
        self.show(problems, runtime, (DATA_LOST, SHOWN_FOR), text);
    }

    /// Sets a fault for so long. One report is for one key.
    pub(super) fn show(
        &self,
        problems: &Problems,
        runtime: &Handle,
        (key, time): (&'static str, Duration),
        text: String,
    ) {
        let mut end = self.0.lock();
        problems.set(key, "", text);
        if end.replace(Instant::now() + time).is_none() {
            runtime.spawn(clear_at(self.0.clone(), problems.clone(), key));
        }
    }
}

async fn clear_at(end: Arc<Mutex<Option<Instant>>>, problems: Problems, key: &'static str) {
    loop {
        let at = {
            let mut end = end.lock();
            end.take_if(|at| *at <= Instant::now());
            let Some(at) = *end else { return problems.clear(key, "") };
            at
        };
        sleep_until(at).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Stopped;

    impl fusefs_types::Clock for Stopped {
        fn wall_ns(&self) -> u64 {
            0
        }
        fn boot_ns(&self) -> u64 {
            0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_fault_outlasts_the_last_failed_read_and_then_ends() {
        let (report, problems, begun) = (LossReport::default(), Problems::new(Arc::new(Stopped)), Instant::now());
        for (second, fails, faults) in
            [(0, true, 1), (500, true, 1), (1099, false, 1), (1101, false, 0), (1200, true, 1)]
        {
            sleep_until(begun + Duration::from_secs(second)).await;
            if fails {
                report.note(&problems, &Handle::current(), Ino(7));
            }
            assert_eq!(problems.list().len(), faults, "after {second} s");
        }
    }
}
