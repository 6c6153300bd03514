//! Hybrid logical clock (PROTOCOL 3): u64 nanoseconds since the epoch, monotone and causally consistent.
//! Source: Kulkarni et al., "Logical Physical Clocks", 2014, folded into one word.

use crate::limits;

/// One stamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct Hlc(pub u64);

/// Issues stamps: `max(clock, last + 1, seen)`. Stamps order what happens in one partition whatever its leaders' clocks
/// show: after a clock that was ahead, they grow by one nanosecond each until time has caught up, and nothing waits.
#[derive(Clone, Debug, Default)]
pub struct HlcClock {
    last: u64,
}

impl HlcClock {
    /// A clock that starts above `last`.
    pub fn new(last: Hlc) -> Self {
        HlcClock { last: last.0 }
    }
    /// Next stamp at wall time `now_ns`.
    pub fn stamp(&mut self, now_ns: u64) -> Hlc {
        self.last = now_ns.max(self.last.saturating_add(1));
        Hlc(self.last)
    }
    /// Takes note of another process' stamp, up to [`limits::CLOCK_SKEW_MAX_NS`] ahead of our own time: a wrong clock
    /// elsewhere costs the order of stamps between partitions, which only times of files show, and never an operation.
    pub fn observe(&mut self, seen: Hlc, now_ns: u64) {
        self.last = self.last.max(seen.0.min(now_ns.saturating_add(limits::CLOCK_SKEW_MAX_NS)));
    }
    /// Highest stamp issued or seen.
    pub fn last(&self) -> Hlc {
        Hlc(self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000_000_000;
    const HOUR: u64 = 3_600_000_000_000;

    /// Checks: PROTOCOL 3; SEMANTICS clocks.
    #[test]
    fn a_stamp_from_the_future_is_taken_for_half_a_second_and_never_refused() {
        let mut clock = HlcClock::default();
        clock.observe(Hlc(NOW + 1000), NOW);
        assert_eq!(clock.stamp(NOW), Hlc(NOW + 1001), "after what was seen");
        for seen in [NOW + HOUR, u64::MAX] {
            clock.observe(Hlc(seen), NOW);
            assert!(clock.stamp(NOW).0 <= NOW + limits::CLOCK_SKEW_MAX_NS + 2);
        }
    }

    /// Checks: PROTOCOL 3.
    #[test]
    fn a_partition_whose_last_stamp_is_ahead_goes_on_in_single_steps() {
        let mut clock = HlcClock::new(Hlc(NOW + HOUR));
        assert_eq!([0, 1, 2].map(|s| clock.stamp(NOW + s).0), [1, 2, 3].map(|n| NOW + HOUR + n));
        assert_eq!(clock.stamp(NOW + 2 * HOUR), Hlc(NOW + 2 * HOUR), "time has caught up");
        assert_eq!(HlcClock::new(Hlc(u64::MAX)).stamp(NOW), Hlc(u64::MAX));
    }
}
