//! The time of day as the nodes agree on it. With each ping, a node queries the peer's clock. A node whose own clock is
//! off keeps the time of the others, reports the fault, and does not lead (`fitness.rs`).
//!
//! A clock is known by its *epoch*: what it shows, less this node's boot time. An epoch stays the same while clocks
//! run, so old replies still give the current time, and a jump of the local clock shows at once.

use fusefs_types::{Clock, NodeId};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A clock that is further than this from the middle of all is wrong.
const OFF_NS: i128 = 250_000_000;
/// It is right again when it is nearer than this.
const RIGHT_NS: i128 = 200_000_000;
/// A clock must have been wrong, or right again, for this long before that counts: one late reply decides nothing.
const LASTING_NS: u64 = 1_000_000_000;
/// A reply grows less exact by one part in this, because clocks drift.
const DRIFT_PART: u64 = 1_000;

/// A peer's clock.
#[derive(Clone, Copy)]
struct PeerClock {
    epoch: i128,
    /// How far the epoch may have been off when the reply came: half the round trip.
    error: u64,
    /// When it came (boot ns).
    at: u64,
}

impl PeerClock {
    fn error(&self, now: u64) -> i128 {
        i128::from(self.error) + i128::from(now.saturating_sub(self.at) / DRIFT_PART)
    }
}

/// What the own clock is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClockVerdict {
    /// As right as any.
    Right,
    /// So many nanoseconds ahead of most others (negative: behind).
    Wrong(i128),
    /// There is one other clock, and this one is so far ahead of it: either may be wrong.
    Unlike(i128),
}

#[derive(Default)]
struct PeerClocks {
    peers: BTreeMap<NodeId, PeerClock>,
    /// The own clock counts as wrong.
    off: bool,
    /// Since when the clocks say the opposite of `off` (boot ns).
    doubt: Option<u64>,
    /// Nanoseconds by which the own clock was ahead at the last look.
    ahead: i128,
}

/// The own clock and those of the peers. As a [`Clock`] it shows what most nodes take for the time.
pub(crate) struct Clocks {
    own: Arc<dyn Clock>,
    inner: Mutex<PeerClocks>,
    /// Epochs between which the middle clock lies; None when fewer than three clocks are known.
    middle: RwLock<Option<(i128, i128)>>,
}

/// How far `x` is outside of a span; 0 = inside.
fn outside(x: i128, (low, high): (i128, i128)) -> i128 {
    (x - x.clamp(low, high.max(low))).clamp(i128::from(i64::MIN), i128::from(i64::MAX))
}

impl Clocks {
    pub(crate) fn new(own: Arc<dyn Clock>) -> Clocks {
        Clocks { own, inner: Mutex::default(), middle: RwLock::new(None) }
    }

    /// What the local clock shows, right or wrong: peers that query it get this time.
    pub(crate) fn own_ns(&self) -> u64 {
        self.own.wall_ns()
    }

    /// Seconds by which the own clock is ahead of the middle one, beyond what round trips explain; negative: behind.
    pub(crate) fn offset_s(&self) -> f64 {
        self.inner.lock().ahead as f64 / 1e9
    }

    fn epoch(&self) -> i128 {
        i128::from(self.own.wall_ns()) - i128::from(self.own.boot_ns())
    }

    /// A peer's clock showed `wall` at some time between `sent` and now (boot ns).
    pub(crate) fn heard(&self, node: NodeId, wall: u64, sent: u64) {
        let now = self.own.boot_ns();
        let error = now.saturating_sub(sent) / 2;
        let fresh = PeerClock { epoch: i128::from(wall) - i128::from(sent + error), error, at: now };
        let mut inner = self.inner.lock();
        let better = inner.peers.get(&node).is_none_or(|old| {
            let moved = (fresh.epoch - old.epoch).abs() > old.error(now) + i128::from(error);
            moved || i128::from(error) <= old.error(now)
        });
        if better {
            inner.peers.insert(node, fresh);
        }
    }

    /// Looks at the clocks of `peers` and forgets all others. Called several times per second.
    pub(crate) fn judge(&self, peers: &BTreeSet<NodeId>) -> ClockVerdict {
        let (now, own) = (self.own.boot_ns(), self.epoch());
        let mut inner = self.inner.lock();
        inner.peers.retain(|node, _| peers.contains(node));
        let spans = inner.peers.values().map(|s| (s.epoch - s.error(now), s.epoch + s.error(now)));
        let (mut low, mut high): (Vec<i128>, Vec<i128>) = spans.unzip();
        let only = (low.len() == 1).then(|| (low[0], high[0]));
        low.push(own);
        high.push(own);
        low.sort_unstable();
        high.sort_unstable();
        // Of an even number the two in the middle: where halves contradict each other, no clock counts as wrong.
        let middle = (low.len() > 2).then(|| (low[(low.len() - 1) / 2], high[high.len() / 2]));
        *self.middle.write() = middle;
        let by = middle.or(only).map_or(0, |span| outside(own, span));
        inner.ahead = by;
        let off = by.abs() > if inner.off { RIGHT_NS } else { OFF_NS };
        if off == inner.off {
            inner.doubt = None;
        } else if now.saturating_sub(*inner.doubt.get_or_insert(now)) >= LASTING_NS {
            (inner.off, inner.doubt) = (off, None);
        }
        match (inner.off, middle) {
            (false, _) => ClockVerdict::Right,
            (true, Some(_)) => ClockVerdict::Wrong(by),
            (true, None) => ClockVerdict::Unlike(by),
        }
    }
}

impl Clock for Clocks {
    fn wall_ns(&self) -> u64 {
        let (wall, boot) = (self.own.wall_ns(), self.own.boot_ns());
        let Some((low, high)) = *self.middle.read() else { return wall };
        if outside(i128::from(wall) - i128::from(boot), (low, high)).abs() <= OFF_NS {
            return wall;
        }
        u64::try_from(i128::from(boot) + (low + high) / 2).unwrap_or(wall)
    }
    fn boot_ns(&self) -> u64 {
        self.own.boot_ns()
    }
}

impl ClockVerdict {
    /// The text for operators; None = there is nothing to report.
    pub(crate) fn text(self) -> Option<String> {
        let span = |ns: i128| {
            let ms = ns.unsigned_abs() / 1_000_000;
            if ms < 120_000 { format!("{}.{} s", ms / 1000, ms % 1000 / 100) } else { format!("{} min", ms / 60_000) }
        };
        match self {
            ClockVerdict::Right => None,
            ClockVerdict::Wrong(by) => {
                let way = if by < 0 { "behind" } else { "ahead of" };
                let what = "set it right (NTP); it leads only while no other node can";
                Some(format!("its clock is {} {way} those of the other nodes: {what}", span(by)))
            }
            ClockVerdict::Unlike(by) => {
                Some(format!("its clock and the other node's differ by {}: one is wrong, set it right (NTP)", span(by)))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

    const S: i64 = 1_000_000_000;
    const BASE: i64 = 1_700_000_000 * S;

    /// Boot time, and how far the wall clock is ahead.
    struct Own(AtomicU64, AtomicI64);

    impl Clock for Own {
        fn wall_ns(&self) -> u64 {
            (BASE + self.0.load(Relaxed) as i64 + self.1.load(Relaxed)) as u64
        }
        fn boot_ns(&self) -> u64 {
            self.0.load(Relaxed)
        }
    }

    struct Rig {
        own: Arc<Own>,
        clocks: Clocks,
        peers: BTreeSet<NodeId>,
    }

    impl Rig {
        fn new() -> Rig {
            let own = Arc::new(Own(AtomicU64::new(S as u64), AtomicI64::new(0)));
            Rig { clocks: Clocks::new(own.clone()), own, peers: BTreeSet::new() }
        }
        /// Ten pings in two seconds to peers whose clocks are so far ahead, each with this round trip.
        fn run(&mut self, ahead: &[i64], trip: i64) -> ClockVerdict {
            self.peers = (0..ahead.len() as u128).map(NodeId).collect();
            for _ in 0..10 {
                let sent = self.own.0.fetch_add(trip as u64, Relaxed);
                for (i, ahead) in ahead.iter().enumerate() {
                    // The reply was written as late as possible, which is the worst case.
                    let wall = BASE + sent as i64 + trip + ahead;
                    self.clocks.heard(NodeId(i as u128), wall as u64, sent);
                }
                self.clocks.judge(&self.peers);
                self.own.0.fetch_add(200_000_000, Relaxed);
            }
            self.clocks.judge(&self.peers)
        }
        /// What the node takes for the time, less the true time.
        fn error(&self) -> i64 {
            self.clocks.wall_ns() as i64 - BASE - self.own.0.load(Relaxed) as i64
        }
    }

    #[test]
    fn a_wrong_clock_is_known_by_its_owner_and_by_nobody_else() {
        let mut rig = Rig::new();
        assert_eq!(rig.run(&[0, 3600 * S], S / 1000), ClockVerdict::Right, "another's clock is wrong");
        for wrong in [5 * S, -5 * S, 3600 * S, -3600 * S, 400_000_000] {
            rig.own.1.store(wrong, Relaxed);
            assert!(rig.error().abs() <= 1_000_000, "a jump is never believed, not for a moment");
            let ClockVerdict::Wrong(by) = rig.run(&[0, 0], S / 1000) else { panic!("{wrong} was not noticed") };
            assert!((by - i128::from(wrong)).abs() < 2_000_000);
            assert!((rig.clocks.offset_s() - wrong as f64 / 1e9).abs() < 0.002);
            assert!(rig.error().abs() <= 1_000_000);
            rig.own.1.store(0, Relaxed);
            assert_eq!(rig.run(&[0, 0], S / 1000), ClockVerdict::Right);
        }
        rig.own.1.store(200_000_000, Relaxed);
        assert_eq!(rig.run(&[0, 0], S / 1000), ClockVerdict::Right, "below the limit");
        assert_eq!(rig.error(), 200_000_000, "a right clock is followed as it is");
    }

    #[test]
    fn slow_answers_and_short_jumps_accuse_nobody() {
        let mut rig = Rig::new();
        assert_eq!(rig.run(&[0, 0], 900_000_000), ClockVerdict::Right, "half a round trip is no offset");
        rig.run(&[0, 0], S / 1000);
        rig.own.1.store(S, Relaxed);
        assert_eq!(rig.clocks.judge(&rig.peers.clone()), ClockVerdict::Right, "it may be over at once");
    }

    #[test]
    fn two_clocks_differ_and_halves_do_not_judge_each_other() {
        let mut rig = Rig::new();
        rig.own.1.store(5 * S, Relaxed);
        assert!(matches!(rig.run(&[0], S / 1000), ClockVerdict::Unlike(_)));
        assert_eq!(rig.error(), 5 * S, "there is no better time");
        assert_eq!(rig.run(&[], 0), ClockVerdict::Right, "alone");
        assert_eq!(rig.run(&[5 * S, 0, 0], S / 1000), ClockVerdict::Right);
        assert!(matches!(rig.run(&[0, 0, 0], S / 1000), ClockVerdict::Wrong(_)));
        assert_eq!(rig.run(&[5 * S, 5 * S], S / 1000), ClockVerdict::Right);
    }

    #[test]
    fn clocks_beyond_all_reason_break_nothing() {
        let mut rig = Rig::new();
        rig.run(&[0, 0], S / 1000);
        for wall in [0, u64::MAX] {
            (0..2).for_each(|n| rig.clocks.heard(NodeId(n), wall, 0));
            rig.clocks.judge(&rig.peers.clone());
            let _ = (rig.clocks.wall_ns(), ClockVerdict::Wrong(i128::from(i64::MIN)).text());
        }
    }
}
