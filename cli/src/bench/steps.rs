//! How far a measurement is, also while one step of it takes long.

use crate::progress::{Progress, rate};
use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        mpsc::{self, RecvTimeoutError, Sender},
    },
    thread::{Builder, JoinHandle},
    time::Duration,
};

/// How often the thread looks whether there is something to tell. It takes its time from what is measured.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
struct Step {
    done: u64,
    total: u64,
    /// What goes on.
    now: String,
}

/// Tells it on standard error. It ends when this is dropped.
pub struct Steps {
    step: Arc<Mutex<Step>>,
    end: Option<Sender<()>>,
    teller: Option<JoinHandle<()>>,
}

fn lock(step: &Mutex<Step>) -> MutexGuard<'_, Step> {
    step.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Steps {
    /// Begins. `total`: so many measurements will be made.
    pub fn begin(total: u64) -> Steps {
        let step = Arc::new(Mutex::new(Step { total, ..Step::default() }));
        let (shown, (end, ended)) = (step.clone(), mpsc::channel::<()>());
        let teller = Builder::new().name("progress".into()).spawn(move || {
            let mut progress = Progress::begin(("made", "measurements"), 0);
            while ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                progress.tell(|elapsed| line(&lock(&shown), elapsed));
            }
        });
        Steps { step, end: Some(end), teller: teller.ok() } // without the thread all is measured as well
    }

    /// What goes on from now on.
    pub fn now(&self, what: impl Into<String>) {
        lock(&self.step).now = what.into();
    }

    /// A measurement has been made, or is left out.
    pub fn done(&self) {
        lock(&self.step).done += 1;
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        drop(self.end.take());
        if let Some(teller) = self.teller.take() {
            let _ = teller.join(); // it only prints
        }
    }
}

fn line(step: &Step, elapsed: Duration) -> String {
    let Step { done, total, now } = step;
    let left = rate(*done, total.saturating_sub(*done), elapsed).map(|(_, left)| format!(", {left} left"));
    format!("{done} of {total} measurements made{}: {now}", left.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_what_goes_on_and_how_long_it_may_take() {
        let mut step = Step { done: 0, total: 40, now: "preparing chmod".into() };
        assert_eq!(line(&step, Duration::from_secs(9)), "0 of 40 measurements made: preparing chmod");
        step.done = 10;
        let text = "10 of 40 measurements made, 30 s left: preparing chmod";
        assert_eq!(line(&step, Duration::from_secs(10)), text);
    }
}
