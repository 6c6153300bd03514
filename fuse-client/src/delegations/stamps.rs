//! Stamps of write-behind operations. The partition adopts them, so they must not be ahead of its leader's clock: they
//! are its last known stamp plus the time since then.

use fusefs_types::{Hlc, limits::CLOCK_SKEW_MAX_NS};

/// How far what was seen elsewhere moves a stamp ahead of the partition's time. Its leader follows up to
/// [`CLOCK_SKEW_MAX_NS`].
const AHEAD_MAX_NS: u64 = CLOCK_SKEW_MAX_NS / 2;

/// This clock is behind by the time that the partition's last reply took. What is further ahead has a wrong clock.
const BEHIND_MAX_NS: u64 = 20_000_000;
/// After so long without a message from the partition the two clocks may differ too much.
const HEARD_NS_MAX: u64 = 60_000_000_000;

/// Times are CLOCK_BOOTTIME nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteBehindClock {
    /// A stamp of the partition, and when it arrived.
    heard: Hlc,
    heard_ns: u64,
    /// Stamp of the last write-behind operation.
    last: Hlc,
}

impl WriteBehindClock {
    fn at(&self, now_ns: u64) -> u64 {
        self.heard.0.saturating_add(now_ns.saturating_sub(self.heard_ns))
    }

    /// Whether the partition has to be asked for its time before this one is used.
    pub(super) fn is_unsure(&self, now_ns: u64) -> bool {
        self.heard == Hlc(0) || now_ns.saturating_sub(self.heard_ns) > HEARD_NS_MAX
    }

    /// The partition has said its present stamp.
    pub(super) fn heard(&mut self, stamp: Hlc, now_ns: u64) {
        if stamp != Hlc(0) {
            (self.heard, self.heard_ns) = (stamp, now_ns);
        }
    }

    /// A reply of the partition had this stamp, which may be old.
    pub(super) fn seen(&mut self, stamp: Hlc, now_ns: u64) {
        if stamp.0 > self.at(now_ns) {
            self.heard(stamp, now_ns);
        }
    }

    /// A time of this machine, if the next stamp should follow it; else Hlc(0). A partition cuts the time of a write
    /// down to the stamp of its commit, and applications would see it go back.
    pub(super) fn plausible(&self, shown: Hlc, now_ns: u64) -> Hlc {
        if shown.0 <= self.at(now_ns).saturating_add(BEHIND_MAX_NS) { shown } else { Hlc(0) }
    }

    /// Stamp of the next operation. `seen`: the highest one that this mount has seen anywhere.
    pub(super) fn next(&mut self, seen: Hlc, now_ns: u64) -> Hlc {
        let time = self.at(now_ns);
        let after = seen.0.saturating_add(1).min(time.saturating_add(AHEAD_MAX_NS));
        self.last = Hlc(time.max(after).max(self.last.0.saturating_add(1)));
        self.last
    }

    /// Stamp of the last one.
    pub(super) fn last(&self) -> Hlc {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks: PROTOCOL 62.
    #[test]
    fn stamps_follow_the_partition_and_never_go_back() {
        let (mut clock, second) = (WriteBehindClock::default(), 1_000_000_000);
        clock.seen(Hlc(100 * second), 5 * second);
        clock.seen(Hlc(90 * second), 5 * second);
        assert_eq!(clock.next(Hlc(0), 7 * second), Hlc(102 * second));
        assert_eq!(clock.next(Hlc(0), 7 * second), Hlc(102 * second + 1));
        assert_eq!(clock.next(Hlc(102 * second + 50), 7 * second), Hlc(102 * second + 51), "after what was seen");
        let far = clock.next(Hlc(999 * second), 7 * second);
        assert_eq!(far, Hlc(102 * second + AHEAD_MAX_NS), "not if a clock elsewhere is wrong");
        clock.heard(Hlc(101 * second), 8 * second);
        assert_eq!(clock.next(Hlc(0), 8 * second), Hlc(far.0 + 1), "the leader has another clock now");
    }

    #[test]
    fn a_stamp_follows_the_time_of_a_write_unless_this_machine_has_a_wrong_clock() {
        let mut clock = WriteBehindClock::default();
        assert!(clock.is_unsure(0));
        clock.heard(Hlc(1_000), 0);
        assert!(!clock.is_unsure(HEARD_NS_MAX) && clock.is_unsure(HEARD_NS_MAX + 1));
        let (near, far) = (Hlc(1_000 + BEHIND_MAX_NS), Hlc(1_001 + BEHIND_MAX_NS));
        assert_eq!(clock.next(clock.plausible(far, 0), 0), Hlc(1_000));
        assert!(clock.next(clock.plausible(near, 0), 0) > near);
    }
}
