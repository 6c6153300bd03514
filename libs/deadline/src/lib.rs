//! Timeouts that count only the time in which this process runs.

use parking_lot::Mutex;
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// A wait checks its deadline at least this often.
const TICK: Duration = Duration::from_secs(1);
/// A longer gap between two checks is a pause of the process, as by SIGSTOP or a frozen container.
const PAUSE: Duration = Duration::from_secs(2);

/// The end of a timeout. A pause of the process postpones it, so that the pause causes no error.
///
/// Only [`Deadline::wait`] and [`Deadline::count`] are sure to use it up: any other long wait looks like a pause.
#[derive(Debug)]
pub struct Deadline(Option<Mutex<Countdown>>);

#[derive(Debug)]
struct Countdown {
    left: Duration,
    checked: Instant,
    renewal: Option<Renewal>,
}

/// Counts the steps of slow work, so that a [`Deadline`] can tell it from work that hangs. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Headway(Arc<AtomicU64>);

impl Headway {
    /// The work has got further.
    pub fn step(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn steps(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
struct Renewal {
    headway: Headway,
    seen: u64,
    limit: Duration,
    /// What is left of the time beyond which no step renews it.
    in_all: Duration,
}

impl Deadline {
    /// Starts now. None: no limit.
    pub fn after(limit: impl Into<Option<Duration>>) -> Deadline {
        Deadline(limit.into().map(|left| Mutex::new(Countdown { left, checked: Instant::now(), renewal: None })))
    }

    /// Starts now, and anew whenever the work has got further.
    pub fn since_step(limit: Duration, headway: &Headway) -> Deadline {
        Deadline::since_step_within(limit, headway, Duration::MAX)
    }

    /// The same, but it ends after `in_all` in any case.
    pub fn since_step_within(limit: Duration, headway: &Headway, in_all: Duration) -> Deadline {
        let renewal = Some(Renewal { headway: headway.clone(), seen: headway.steps(), limit, in_all });
        Deadline(Some(Mutex::new(Countdown { left: limit.min(in_all), checked: Instant::now(), renewal })))
    }

    /// No limit.
    pub fn never() -> Deadline {
        Deadline(None)
    }

    /// The time that is left. None: no limit.
    pub fn left(&self) -> Option<Duration> {
        let mut countdown = self.0.as_ref()?.lock();
        let now = Instant::now();
        let gap = now.saturating_duration_since(std::mem::replace(&mut countdown.checked, now));
        let ran = if gap <= PAUSE { gap } else { Duration::ZERO };
        countdown.left = countdown.left.saturating_sub(ran);
        if let Some(Renewal { headway, seen, limit, in_all }) = &mut countdown.renewal {
            *in_all = in_all.saturating_sub(ran);
            if std::mem::replace(seen, headway.steps()) != *seen {
                countdown.left = (*limit).min(*in_all);
            }
        }
        Some(countdown.left)
    }

    /// Whether the time is up.
    pub fn is_over(&self) -> bool {
        self.left() == Some(Duration::ZERO)
    }

    /// Waits for `work`. None: the time was up first.
    pub async fn wait<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        while let Some(left) = self.left() {
            match timeout(left.min(TICK), &mut work).await {
                Ok(done) => return Some(done),
                Err(_) if self.is_over() => return None,
                Err(_) => {}
            }
        }
        Some(work.await)
    }

    /// Waits for `work` however long it takes, and counts that time.
    pub async fn count<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            if self.left().is_none_or(|left| left.is_zero()) {
                return work.await;
            }
            if let Ok(done) = timeout(TICK, &mut work).await {
                return done;
            }
        }
    }

    /// Sleeps before a retry. False, at once, if the time would be up by then.
    pub async fn back_off(&self, pause: Duration) -> bool {
        let fits = self.left().is_none_or(|left| pause < left);
        if fits {
            self.count(tokio::time::sleep_until(Instant::now() + pause)).await;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;

    const LIMIT: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn all_waits_together_get_the_limit() {
        let (begun, deadline) = (Instant::now(), Deadline::after(LIMIT));
        assert!(deadline.back_off(Duration::from_secs(20)).await);
        assert!(!deadline.back_off(Duration::from_secs(20)).await);
        assert_eq!(tokio::join!(deadline.wait(pending::<()>()), deadline.wait(pending::<()>())), (None, None));
        assert_eq!(begun.elapsed(), LIMIT);
        assert_eq!(deadline.wait(async { 7 }).await, Some(7), "work that is ready counts");
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_counts_from_the_last_step() {
        let (begun, headway) = (Instant::now(), Headway::default());
        let work = async {
            for step in 1..=5 {
                tokio::time::sleep_until(begun + step * LIMIT / 2).await;
                headway.step();
            }
            pending::<()>().await;
        };
        assert_eq!(Deadline::since_step(LIMIT, &headway).wait(work).await, None);
        assert_eq!(begun.elapsed(), 5 * LIMIT / 2 + LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn steps_do_not_prolong_the_limit_for_all() {
        let (begun, headway) = (Instant::now(), Headway::default());
        let work = async {
            for step in 1..=50 {
                tokio::time::sleep_until(begun + step * LIMIT / 2).await;
                headway.step();
            }
        };
        assert_eq!(Deadline::since_step_within(LIMIT, &headway, 3 * LIMIT).wait(work).await, None);
        assert_eq!(begun.elapsed(), 3 * LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_the_process_does_not_count() {
        let (begun, deadline) = (Instant::now(), Deadline::after(LIMIT));
        let pause = 10 * LIMIT;
        assert_eq!(tokio::join!(deadline.wait(pending::<()>()), tokio::time::advance(pause)).0, None);
        assert_eq!(begun.elapsed(), pause + LIMIT);
    }
}
