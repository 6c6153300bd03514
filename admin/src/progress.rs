//! How an engine reports warnings and progress while it works.

use fusefs_types::problems::lasting;
use std::time::Duration;

/// A rate that was measured for less says nothing about the time left.
const RATE_AFTER: Duration = Duration::from_secs(1);
/// Longest time left that is reported.
const LEFT_SECONDS_MAX: f64 = 30.0 * 24.0 * 3600.0;

/// Receives what an engine has to say before it returns. Texts may hold any character, so a terminal must escape them.
pub trait Observer: Send + Sync {
    /// One line, such as a warning.
    fn notice(&self, text: &str);
    /// Starts to count. `words`: for example `("read", "objects")`. `before`: done by an interrupted run.
    fn begin(&self, words: (&'static str, &'static str), before: u64) -> Box<dyn Meter>;
}

/// The progress of one piece of work, which ends when this is dropped.
pub trait Meter: Send {
    /// So many are done now, of so many.
    fn at(&mut self, done: u64, total: u64);
    /// Describes the progress in other words. `text` gets the time since the start, and is called only when it is due.
    fn tell(&mut self, text: &dyn Fn(Duration) -> String);
    /// As [`Observer::notice`], while the work goes on. An empty text is left out.
    fn say(&self, text: &str);
}

/// How much is done in a second, and how long the rest takes. None = that cannot be said yet.
pub fn rate(done: u64, rest: u64, elapsed: Duration) -> Option<(f64, String)> {
    let rate = Some(done as f64 / elapsed.as_secs_f64()).filter(|_| done > 0 && elapsed >= RATE_AFTER)?;
    let left = Duration::from_secs_f64((rest as f64 / rate).min(LEFT_SECONDS_MAX));
    Some((rate, lasting(left.as_millis() as u64)))
}

/// Drops everything.
#[cfg(test)]
pub(crate) struct Unobserved;

#[cfg(test)]
impl Observer for Unobserved {
    fn notice(&self, _: &str) {}
    fn begin(&self, _: (&'static str, &'static str), _: u64) -> Box<dyn Meter> {
        Box::new(Unobserved)
    }
}

#[cfg(test)]
impl Meter for Unobserved {
    fn at(&mut self, _: u64, _: u64) {}
    fn tell(&mut self, _: &dyn Fn(Duration) -> String) {}
    fn say(&self, _: &str) {}
}
