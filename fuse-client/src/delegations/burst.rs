//! Whether a mount changes names so fast that a delegation pays. Pure: times are milliseconds since the mount began.

use std::collections::VecDeque;

/// Mean interval between the changes of a burst, at most, if the metanodes are near.
const INTERVAL_MS: u64 = 100;
/// With far metanodes it may be this many latencies: such a program is slow because it waits.
const LATENCIES: u64 = 5;
/// A longer pause ends a burst.
const PAUSE_MS: u64 = 1_000;
/// A mount that goes on slowly after a burst returns its directories after so long.
const AFTERMATH_MS: u64 = 10_000;

/// See the module.
pub(super) struct BurstMeter {
    /// Intervals that make a burst; 0 = every change is one.
    needed: usize,
    /// Times of the last changes.
    changes: VecDeque<u64>,
    /// Close to the lowest recent latency of a change that a partition made.
    latency_ms: Option<u64>,
    last_burst_ms: u64,
}

impl BurstMeter {
    pub(super) fn new(needed: u32) -> BurstMeter {
        BurstMeter { needed: needed as usize, changes: VecDeque::new(), latency_ms: None, last_burst_ms: 0 }
    }

    pub(super) fn note_change(&mut self, now_ms: u64) {
        if !self.goes_on(now_ms) {
            self.changes.clear();
        }
        if self.changes.len() > self.needed {
            self.changes.pop_front();
        }
        self.changes.push_back(now_ms);
        if self.is_burst(now_ms) {
            self.last_burst_ms = now_ms;
        }
    }

    /// A change of the last burst has waited until now, so that burst is not over.
    pub(super) fn prolong(&mut self, now_ms: u64) {
        self.last_burst_ms = self.last_burst_ms.max(now_ms);
    }

    pub(super) fn note_latency(&mut self, ms: u64) {
        self.latency_ms = Some(self.latency_ms.map_or(ms, |low| ms.min(low + low / 8 + 1)));
    }

    fn goes_on(&self, now_ms: u64) -> bool {
        self.changes.back().is_some_and(|last| now_ms < last + PAUSE_MS)
    }

    pub(super) fn is_burst(&self, now_ms: u64) -> bool {
        let span_ms =
            self.changes.back().zip(self.changes.front()).map_or(0, |(last, first)| last.saturating_sub(*first));
        let interval_ms = INTERVAL_MS.max(LATENCIES * self.latency_ms.unwrap_or(0));
        let is_fast = self.changes.len() > self.needed && span_ms <= self.needed as u64 * interval_ms;
        self.needed == 0 || (is_fast && self.goes_on(now_ms))
    }

    /// Whether the last burst is so long ago that its delegations only put others at risk.
    pub(super) fn is_over(&self, now_ms: u64) -> bool {
        now_ms > self.last_burst_ms + AFTERMATH_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bursts(meter: &mut BurstMeter, from_ms: u64, every_ms: u64, latency_ms: u64) -> usize {
        let is_burst = |n: &u64| {
            meter.note_change(from_ms + n * every_ms);
            meter.note_latency(latency_ms);
            meter.is_burst(from_ms + n * every_ms)
        };
        (0..100).filter(is_burst).count()
    }

    #[test]
    fn a_few_changes_a_second_are_a_burst_only_if_the_program_waits_for_them() {
        for (every_ms, latency_ms, wanted) in [(500, 2, 0), (125, 2, 0), (50, 2, 84), (600, 200, 84)] {
            assert_eq!(bursts(&mut BurstMeter::new(16), 0, every_ms, latency_ms), wanted, "every {every_ms} ms");
        }
    }

    #[test]
    fn a_trickle_does_not_prolong_a_burst() {
        let mut meter = BurstMeter::new(16);
        bursts(&mut meter, 20_000, 1, 1);
        assert!(!meter.is_over(25_000));
        bursts(&mut meter, 20_100, 200, 1);
        assert!(meter.is_over(40_000));
    }
}
