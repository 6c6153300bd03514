//! What all rows have in common, and how they are timed.
#![allow(clippy::disallowed_methods)] // a benchmark is where the raw clock is read

use super::histogram::Histogram;
use anyhow::Result;
use std::time::{Duration, Instant};

/// A row of the table.
pub struct Row<A> {
    /// Name, for users and `--only`.
    pub name: &'static str,
    /// What is counted: `ops/s`, `MiB/s` or `files/s`.
    pub unit: &'static str,
    /// What it does.
    pub action: A,
}

/// A directory where rows work that build on each other's files.
pub trait Site {
    /// What a row does there.
    type Action: 'static;

    /// Makes what the row needs and no earlier row has left. This does not count.
    fn prepare(&mut self, action: &Self::Action) -> Result<()>;

    /// Does what is measured.
    fn measure(&mut self, action: &Self::Action) -> Result<Sample>;
}

/// What one round of a row measured.
#[derive(Debug)]
pub struct Sample {
    /// How much was done, in the row's unit.
    pub amount: f64,
    /// How long all of it took.
    pub wall: Duration,
    /// How long each operation took; empty where a row has no single ones.
    pub latencies: Histogram,
}

impl Sample {
    /// Of work that began at this moment and has ended.
    pub fn whole(amount: f64, begun: Instant) -> Sample {
        Sample { amount, wall: begun.elapsed(), latencies: Histogram::default() }
    }

    /// Of the operations of all threads.
    pub fn of(threads: &[Laps]) -> Sample {
        let mut latencies = Histogram::default();
        threads.iter().for_each(|laps| latencies.merge(&laps.latencies));
        let begun = threads.iter().map(|laps| laps.begun).min();
        let wall = threads.iter().map(|laps| laps.last).max().zip(begun).map(|(end, begun)| end - begun);
        Sample { amount: latencies.count() as f64, wall: wall.unwrap_or_default(), latencies }
    }
}

/// The clock of a thread that does one operation after the other.
#[derive(Debug)]
pub struct Laps {
    begun: Instant,
    last: Instant,
    latencies: Histogram,
}

impl Laps {
    /// The first operation begins.
    pub fn begin() -> Laps {
        let latencies = Histogram::default();
        let begun = Instant::now();
        Laps { begun, last: begun, latencies }
    }

    /// One has ended, and the next begins. Returns how long all of them have taken.
    pub fn lap(&mut self) -> Duration {
        let now = Instant::now();
        self.latencies.add(now - self.last);
        self.last = now;
        now - self.begun
    }

    /// Operations that have ended.
    pub fn count(&self) -> usize {
        self.latencies.count() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_together_took_from_the_first_beginning_to_the_last_end() {
        let begun = Instant::now();
        let ms = Duration::from_millis;
        let thread = |from: u64, laps: &[u64]| {
            let mut latencies = Histogram::default();
            laps.iter().for_each(|lap| latencies.add(ms(*lap)));
            Laps { begun: begun + ms(from), last: begun + ms(from + laps.iter().sum::<u64>()), latencies }
        };
        let sample = Sample::of(&[thread(1, &[10, 10]), thread(0, &[5]), thread(3, &[1, 1, 30])]);
        assert_eq!((sample.amount, sample.wall, sample.latencies.max()), (6.0, ms(35), ms(30)));
        assert_eq!(Sample::of(&[]).wall, Duration::ZERO);
    }
}
