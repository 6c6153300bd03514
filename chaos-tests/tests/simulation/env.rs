//! Clocks and entropy of the simulation.

use crate::sim::lock;
use fusefs_types::{Clock, Rng};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// How a clock is wrong.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wrong {
    /// Nanoseconds ahead when it went wrong.
    pub by_ns: i64,
    /// Milliseconds that it gains per second since.
    pub gains_ms: i64,
}

/// A clock that follows the runtime's (paused) time, off by a constant, and wrong on demand. Boot time is always right.
pub struct SimClock {
    start: Instant,
    skew_ns: u64,
    /// How it is wrong, and since when (boot ns).
    wrong: Mutex<(Wrong, u64)>,
}

impl SimClock {
    /// A clock of a machine that is `skew_ns` ahead of the slowest one.
    pub fn new(start: Instant, skew_ns: u64) -> Arc<SimClock> {
        Arc::new(SimClock { start, skew_ns, wrong: Mutex::default() })
    }

    /// Makes the clock wrong, or right with the default.
    pub fn set(&self, wrong: Wrong) {
        *lock(&self.wrong) = (wrong, self.boot_ns());
    }

    /// How far it is ahead of true time, in nanoseconds.
    pub fn error_ns(&self) -> i64 {
        let (wrong, since) = *lock(&self.wrong);
        let gained = self.boot_ns().saturating_sub(since) as i64 / 1000 * wrong.gains_ms;
        self.skew_ns as i64 + wrong.by_ns + gained
    }
}

impl Clock for SimClock {
    fn wall_ns(&self) -> u64 {
        (1_700_000_000_000_000_000 + self.boot_ns()).saturating_add_signed(self.error_ns())
    }
    fn boot_ns(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// splitmix64.
pub struct SimRng(AtomicU64);

impl SimRng {
    /// A stream of numbers that the seed decides.
    pub fn new(seed: u64) -> Arc<SimRng> {
        Arc::new(SimRng(AtomicU64::new(seed)))
    }

    /// A number below `n`.
    pub fn below(&self, n: u64) -> u64 {
        self.next_u64() % n.max(1)
    }

    /// One of a list; None when it is empty.
    pub fn pick<T: Clone>(&self, all: &[T]) -> Option<T> {
        all.get(self.below(all.len() as u64) as usize).cloned()
    }
}

impl Rng for SimRng {
    fn next_u64(&self) -> u64 {
        let mut z = self.0.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed).wrapping_add(0x9e37_79b9_7f4a_7c15);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// Waits in virtual time.
pub async fn pause_us(us: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_micros(us)).await;
}

/// Waits in virtual time.
pub async fn pause_ms(ms: u64) {
    pause_us(ms * 1000).await;
}
