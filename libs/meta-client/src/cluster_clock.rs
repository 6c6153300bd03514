//! The cluster's time on a client (PROTOCOL 3).
//!
//! A leader reads its clock for a reply between the moments at which the request left and the reply arrived. That
//! bounds its time from both sides, against this machine's boot time. The machine's own time of day is used while it
//! lies within these bounds, so that files here compare rightly with those of a local disk even if the servers are far
//! away. Otherwise the lower bound is, which is never ahead of the leader.

use crate::sender::SenderIdentity;
use fusefs_types::{Clock, Hlc, PartitionId, limits::CLOCK_SKEW_MAX_NS};
use parking_lot::RwLock;
use std::{collections::BTreeMap, sync::Arc};

/// Bounds widen by one part in this many, which is as fast as NTP slews a clock.
const DRIFT_PART: u64 = 2_000;
/// A timestamp that is further ahead of a leader's time comes from a wrong clock.
const AHEAD_MAX_NS: u64 = CLOCK_SKEW_MAX_NS / 2;

/// A leader's clock showed a time between `low` and `high` at the boot time `at`.
#[derive(Clone, Copy, Debug)]
struct TimeBounds {
    low: u64,
    high: u64,
    at: u64,
}

impl TimeBounds {
    fn advanced_to(self, now: u64) -> TimeBounds {
        let elapsed = now.saturating_sub(self.at);
        let drift = elapsed / DRIFT_PART;
        let (low, high) = (self.low.saturating_add(elapsed - drift), self.high.saturating_add(elapsed + drift));
        TimeBounds { low, high, at: now.max(self.at) }
    }

    /// What both bounds allow. If they contradict each other, a clock has jumped or another node leads.
    fn narrowed(self, fresh: TimeBounds) -> TimeBounds {
        let old = self.advanced_to(fresh.at);
        let fresh = fresh.advanced_to(old.at);
        let (low, high) = (old.low.max(fresh.low), old.high.min(fresh.high));
        if low <= high { TimeBounds { low, high, at: fresh.at } } else { fresh }
    }
}

#[derive(Default)]
struct LeaderTimes {
    by_partition: BTreeMap<PartitionId, TimeBounds>,
    /// Those of the partition that has replied last.
    latest: Option<TimeBounds>,
}

/// As a [`Clock`], it shows the cluster's time and never goes backwards. Every request carries its last timestamp, so
/// what any partition does afterwards has a later one.
pub struct ClusterClock {
    own: Arc<dyn Clock>,
    identity: Arc<SenderIdentity>,
    leaders: RwLock<LeaderTimes>,
}

impl ClusterClock {
    pub(crate) fn new(own: Arc<dyn Clock>, identity: Arc<SenderIdentity>) -> ClusterClock {
        ClusterClock { own, identity, leaders: RwLock::default() }
    }

    /// A partition's leader has put this time into its reply to a request that left at the boot time `sent_ns`.
    pub(crate) fn note_reply(&self, partition: PartitionId, time_ns: u64, sent_ns: u64) {
        let at = self.own.boot_ns();
        let fresh = TimeBounds { low: time_ns, high: time_ns.saturating_add(at.saturating_sub(sent_ns)), at };
        let mut leaders = self.leaders.write();
        let bounds =
            *leaders.by_partition.entry(partition).and_modify(|old| *old = old.narrowed(fresh)).or_insert(fresh);
        leaders.latest = Some(bounds);
    }

    /// A timestamp after all that this client has issued or seen. None until a leader has sent its time.
    pub fn stamp(&self) -> Option<Hlc> {
        let latest = self.leaders.read().latest?;
        // In this order, a pause of the thread does not make a right clock look as if it were behind.
        let low = latest.advanced_to(self.own.boot_ns()).low;
        let own = self.own.wall_ns();
        let now = latest.advanced_to(self.own.boot_ns());
        let is_right = (low..=now.high.min(now.low.saturating_add(AHEAD_MAX_NS))).contains(&own);
        Some(self.identity.advance(if is_right { own } else { now.low }))
    }

    /// Later timestamps follow this one, which the client has given to an operation.
    pub fn observe(&self, stamp: Hlc) {
        self.identity.observe(stamp);
    }

    /// By how much a timestamp that a partition has issued until now can exceed this clock.
    pub(crate) fn uncertainty_ns(&self, partition: PartitionId) -> u64 {
        let Some(bounds) = self.leaders.read().by_partition.get(&partition).copied() else { return 0 };
        let (now, high) = (self.wall_ns(), bounds.advanced_to(self.own.boot_ns()).high);
        // After a clock that was ahead, timestamps count commands and say nothing about the time between them.
        if now > high.saturating_add(AHEAD_MAX_NS) { CLOCK_SKEW_MAX_NS } else { high.saturating_sub(now) }
    }
}

impl Clock for ClusterClock {
    fn wall_ns(&self) -> u64 {
        // An unconfirmed time of day must not hold later timestamps in the future.
        self.stamp().map_or_else(|| self.own.wall_ns().max(self.identity.last().0), |stamp| stamp.0)
    }
    fn boot_ns(&self) -> u64 {
        self.own.boot_ns()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::Rng;
    use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

    const MS: u64 = 1_000_000;
    const HOUR: u64 = 3_600_000 * MS;
    /// The true time at boot.
    const EPOCH: u64 = 1_700_000_000_000 * MS;

    #[derive(Default)]
    struct Machine {
        boot: AtomicU64,
        error: AtomicI64,
    }

    impl Clock for Machine {
        fn wall_ns(&self) -> u64 {
            self.true_ns().saturating_add_signed(self.error.load(Relaxed))
        }
        fn boot_ns(&self) -> u64 {
            self.boot.load(Relaxed)
        }
    }

    impl Rng for Machine {
        fn next_u64(&self) -> u64 {
            1
        }
    }

    impl Machine {
        fn with_error(ms: i64) -> (Arc<Machine>, ClusterClock) {
            let machine = Arc::new(Machine { error: AtomicI64::new(ms * MS as i64), ..Machine::default() });
            let identity = Arc::new(SenderIdentity::new(Default::default(), &*machine));
            (machine.clone(), ClusterClock::new(machine, identity))
        }
        fn true_ns(&self) -> u64 {
            EPOCH + self.boot_ns()
        }
        /// An RPC that takes so long each way, to a leader whose clock is so far ahead.
        fn call(&self, clock: &ClusterClock, partition: u64, way_ns: u64, ahead_ns: u64) {
            let sent = self.boot.fetch_add(2 * way_ns, Relaxed);
            clock.note_reply(PartitionId(partition), EPOCH + sent + way_ns + ahead_ns, sent);
        }
    }

    /// Checks: PROTOCOL 3.
    #[test]
    fn a_right_clock_is_used_and_a_wrong_one_is_not() {
        for (error_ms, behind) in [(0, 0), (-2_000, 25 * MS), (3_600_000, 25 * MS)] {
            let (machine, clock) = Machine::with_error(error_ms);
            assert_eq!(clock.wall_ns(), machine.wall_ns());
            machine.call(&clock, 1, 25 * MS, 0);
            assert_eq!(clock.wall_ns(), machine.true_ns() - behind);
            assert!(clock.wall_ns() + clock.uncertainty_ns(PartitionId(1)) >= machine.true_ns());
        }
    }

    #[test]
    fn a_slow_reply_does_not_loosen_the_bounds() {
        let (machine, clock) = Machine::with_error(100);
        machine.call(&clock, 1, MS, 0);
        machine.call(&clock, 1, 1_000 * MS, 0);
        assert_eq!(machine.true_ns() - clock.wall_ns(), 2 * MS);
    }

    /// Checks: PROTOCOL 3.
    #[test]
    fn timestamps_never_go_backwards_between_partitions() {
        let (machine, clock) = Machine::with_error(0);
        machine.call(&clock, 1, MS, 200 * MS);
        let first = clock.wall_ns();
        machine.call(&clock, 2, MS, 0);
        assert_eq!(clock.wall_ns(), first + 1);
        assert!(clock.wall_ns() + clock.uncertainty_ns(PartitionId(1)) >= machine.true_ns() + 200 * MS);
        clock.observe(Hlc(EPOCH + HOUR));
        assert_eq!(clock.wall_ns(), EPOCH + HOUR + 1);
        assert_eq!(clock.uncertainty_ns(PartitionId(2)), CLOCK_SKEW_MAX_NS);
    }
}
