//! Batching for a follower that commits do not need.
//!
//! With three voters a commit waits for one follower. The other one would spend a message, a write and a sync on each
//! entry all the same. If its reply is *surplus*, because a quorum had the entries before, the leader holds it for a
//! moment, and that follower's next append has all entries of that time. This only delays a reply, so it is safe. If
//! the needed follower stalls, a command waits for the rest of the hold.

use std::time::Duration;

/// How long a surplus reply is held.
pub(super) const HOLD: Duration = Duration::from_millis(3);
/// With a longer round trip the hold would join too few appends to pay.
const TRIP_MAX: Duration = Duration::from_millis(2);
/// The cost of a larger append is mostly that of its bytes.
const BYTES_MAX: usize = 64 << 10;
/// A follower that lacks more entries is catching up.
const LACKS_MAX: u64 = 16;

/// An append whose reply is surplus.
pub(super) struct SurplusAppend {
    pub trip: Duration,
    pub bytes: usize,
    /// Entries of the leader behind it.
    pub lacks: u64,
}

impl SurplusAppend {
    /// Whether holding the reply pays.
    pub(super) fn is_held(&self) -> bool {
        self.trip <= TRIP_MAX && self.bytes <= BYTES_MAX && self.lacks <= LACKS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_appends_to_a_near_follower_that_keeps_up_are_held() {
        let is_held = |us, bytes, lacks| SurplusAppend { trip: Duration::from_micros(us), bytes, lacks }.is_held();
        assert!(is_held(300, 1100, 0) && is_held(2000, 65_536, 16));
        assert!(!is_held(2001, 1100, 0), "far away");
        assert!(!is_held(300, 65_537, 0), "staged data");
        assert!(!is_held(300, 1100, 17), "catching up");
    }
}
