//! Which followers have entries under way. A follower that is near gets the next entries when it has replied to those
//! before, and one that is far gets some appends in each round trip (`pipeline.rs`). Commands that gather until a
//! follower can take more lose no time, and share one entry (`group/propose.rs`). This is about speed only: a wrong
//! result here makes an entry or an append more or less.

use parking_lot::Mutex;
use std::{collections::BTreeMap, future::pending, sync::OnceLock, time::Duration};
use tokio::time::Instant;

/// Appends with entries that are under way to a follower that is far.
pub(crate) const APPENDS_IN_FLIGHT: usize = 4;
/// A round trip of this length is spent in a network or a disk. In a shorter one, more appends cost more CPU than they
/// save time.
const FAR_TRIP: Duration = Duration::from_millis(3);
/// A follower is far after so many long round trips in a row. A busy machine has short ones in between.
const FAR_TRIPS: u32 = 16;

/// The entries that a leader's followers have not replied to yet.
#[derive(Default)]
pub(crate) struct Traffic {
    under_way: Mutex<UnderWay>,
    /// Called when a follower can take more.
    free: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct UnderWay {
    to: BTreeMap<u64, Lane>,
    /// openraft has got a batch that no append has begun to carry: it leaves for each follower that is free.
    next: bool,
    pipelined: u64,
}

/// The appends to one follower.
struct Lane {
    unanswered: usize,
    /// Index of the last entry that has left, and when.
    sent: u64,
    sent_at: Instant,
    /// The last round trip, and how many up to it were long.
    trip: Duration,
    long_trips: u32,
}

impl Lane {
    fn is_far(&self) -> bool {
        self.long_trips >= FAR_TRIPS
    }

    /// When the next append may leave without a reply. Spread over the round trip, none waits for more than its part.
    fn turn(&self) -> Option<Instant> {
        let has_room = self.is_far() && self.unanswered < APPENDS_IN_FLIGHT;
        has_room.then(|| self.sent_at + self.trip / APPENDS_IN_FLIGHT as u32)
    }
}

impl Traffic {
    /// Has `tell` called whenever a follower can take more. Only the first one is.
    pub(crate) fn when_free(&self, tell: impl Fn() + Send + Sync + 'static) {
        let _ = self.free.set(Box::new(tell)); // a group has one queue
    }

    fn tell(&self) {
        if let Some(tell) = self.free.get() {
            tell();
        }
    }

    /// openraft gets a batch.
    pub(crate) fn expect(&self) {
        self.under_way.lock().next = true;
    }

    /// Whether entries that are appended now, behind the index `last`, would leave for this follower at once. One that
    /// lacks some gets these first, and a batch that just misses that append waits for the next one.
    pub(super) fn is_free(&self, follower: u64, last: u64) -> bool {
        let under_way = self.under_way.lock();
        let takes = |lane: &Lane| lane.unanswered == 0 || lane.turn().is_some_and(|at| at <= Instant::now());
        !under_way.next && under_way.to.get(&follower).is_some_and(|lane| lane.sent >= last && takes(lane))
    }

    /// Whether a pipeline to this follower pays.
    pub(super) fn is_far(&self, follower: u64) -> bool {
        self.under_way.lock().to.get(&follower).is_some_and(Lane::is_far)
    }

    /// The followers to which one does.
    pub(super) fn far(&self) -> Vec<u64> {
        self.under_way.lock().to.iter().filter(|(_, lane)| lane.is_far()).map(|(id, _)| *id).collect()
    }

    /// Waits until the follower may get an append beside those under way, and has the commands sent that wait for that.
    /// Never ends if a reply has to come first.
    pub(super) async fn turn(&self, follower: u64) {
        let turn = self.under_way.lock().to.get(&follower).and_then(Lane::turn);
        let Some(at) = turn else { return pending().await };
        if at > Instant::now() {
            tokio::time::sleep_until(at).await;
        }
        self.tell();
    }

    /// Counts an append that a pipeline has made.
    pub(super) fn count_pipelined(&self) {
        self.under_way.lock().pipelined += 1;
    }

    /// How many there were.
    pub(crate) fn pipelined(&self) -> u64 {
        self.under_way.lock().pipelined
    }

    /// Forgets replicas that are no members any more.
    pub(super) fn keep_only(&self, member: impl Fn(u64) -> bool) {
        self.under_way.lock().to.retain(|id, _| member(*id));
    }

    /// Entries up to this index leave for a follower. They are under way until the result is dropped.
    pub(super) fn begin(&self, follower: u64, upto: u64) -> Carrying<'_> {
        let (mut under_way, now) = (self.under_way.lock(), Instant::now());
        under_way.next = false;
        let new = Lane { unanswered: 0, sent: upto, sent_at: now, trip: Duration::ZERO, long_trips: 0 };
        let lane = under_way.to.entry(follower).or_insert(new);
        (lane.unanswered, lane.sent, lane.sent_at) = (lane.unanswered + 1, upto, now);
        Carrying { traffic: self, follower, since: now }
    }
}

/// An append with entries.
pub(super) struct Carrying<'a> {
    traffic: &'a Traffic,
    follower: u64,
    since: Instant,
}

impl Carrying<'_> {
    /// Notes that the reply has come. Appends that are given up say nothing about a round trip.
    pub(super) fn replied(self) {
        if let Some(lane) = self.traffic.under_way.lock().to.get_mut(&self.follower) {
            lane.trip = self.since.elapsed();
            lane.long_trips = if lane.trip < FAR_TRIP { 0 } else { lane.long_trips.saturating_add(1) };
        }
    }
}

impl Drop for Carrying<'_> {
    fn drop(&mut self) {
        if let Some(lane) = self.traffic.under_way.lock().to.get_mut(&self.follower) {
            lane.unanswered = lane.unanswered.saturating_sub(1);
        }
        self.traffic.tell();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    };

    #[test]
    fn a_follower_is_free_when_it_has_answered_and_no_batch_is_about_to_leave() {
        let (traffic, told) = (Traffic::default(), Arc::new(AtomicU32::new(0)));
        let count = Arc::clone(&told);
        traffic.when_free(move || {
            count.fetch_add(1, Relaxed);
        });
        let free = |last| [2, 3].map(|follower| traffic.is_free(follower, last));
        let (second, third) = (traffic.begin(2, 7), traffic.begin(3, 7));
        assert_eq!(free(7), [false, false]);
        drop(second);
        assert_eq!((free(7), told.load(Relaxed)), ([true, false], 1));
        traffic.expect();
        assert_eq!(free(7), [false, false], "a batch is about to leave");
        let second = traffic.begin(2, 8);
        drop(third);
        assert_eq!((free(8), told.load(Relaxed)), ([false, false], 2), "the third replica gets entry 8 first");
        drop((second, traffic.begin(3, 8)));
        assert_eq!(free(8), [true, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_is_far_takes_an_append_in_each_quarter_of_a_round_trip() {
        const TRIP: Duration = Duration::from_millis(20);
        let traffic = Traffic::default();
        for _ in 0..FAR_TRIPS {
            assert!(!traffic.is_far(2));
            let (replied, _given_up) = (traffic.begin(2, 7), traffic.begin(3, 7));
            tokio::time::advance(TRIP).await;
            replied.replied();
        }
        assert!(!traffic.is_far(3));
        let mut appends = vec![traffic.begin(2, 7)];
        while appends.len() < APPENDS_IN_FLIGHT {
            assert!(!traffic.is_free(2, 7));
            tokio::time::advance(TRIP / 4).await;
            assert!(traffic.is_free(2, 7));
            appends.push(traffic.begin(2, 7));
        }
        tokio::time::advance(TRIP).await;
        assert!(!traffic.is_free(2, 7), "an answer has to come first");
        traffic.begin(2, 7).replied();
        assert!(!traffic.is_far(2), "one short round trip");
    }
}
