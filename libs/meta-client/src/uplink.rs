//! Bounds the file data that is on its way to metanodes by what the link carries in a second. More would wait in
//! buffers until its attempt times out, and be sent again.

use fusefs_types::PartitionId;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// A mutation with no more data needs no turn.
pub(crate) const UNPACED_BYTES: usize = 4 << 10;
/// The window holds what arrives in this time, which leaves most of an attempt for the commit.
const TARGET: Duration = Duration::from_secs(1);
/// The window while nothing is known of the link, and its bounds.
const FIRST_BYTES: usize = 1 << 20;
const LEAST_BYTES: usize = 256 << 10;
const MOST_BYTES: usize = 64 << 20;
/// The window is at most so many times what has arrived in one round trip: a shaped link lets a short burst through.
const GAIN: f64 = 4.0;
/// After so long without data the link may be another one.
const STALE: Duration = Duration::from_secs(10);
/// Partitions share so many lanes. Each takes one request whatever the window says, so that a partition that hangs
/// does not stop the others.
const LANES: usize = 4;

/// The way from one mount to all its metanodes.
pub(crate) struct Uplink {
    lanes: [Semaphore; LANES],
    /// Free bytes of the window.
    room: Semaphore,
    flow: Mutex<UplinkFlow>,
}

struct UplinkFlow {
    window: usize,
    /// Bytes in the lanes. They take their part of the window.
    in_lanes: usize,
    /// Permits of `room`, free or held.
    issued: usize,
    /// Bytes of all requests that got a reply.
    arrived: u64,
    /// When the last turn ended.
    used: Instant,
}

/// The right to make one attempt, until it is dropped.
pub(crate) struct UplinkTurn<'a> {
    link: &'a Uplink,
    lane: Option<SemaphorePermit<'a>>,
    bytes: usize,
    begun: Instant,
    arrived_before: u64,
}

impl Uplink {
    pub fn new() -> Uplink {
        let flow =
            UplinkFlow { window: FIRST_BYTES, in_lanes: 0, issued: FIRST_BYTES, arrived: 0, used: Instant::now() };
        let lanes = std::array::from_fn(|_| Semaphore::new(1));
        Uplink { lanes, room: Semaphore::new(FIRST_BYTES), flow: Mutex::new(flow) }
    }

    /// Waits, in order, until so many bytes may leave.
    pub async fn turn(&self, partition: PartitionId, bytes: usize) -> UplinkTurn<'_> {
        let bytes = bytes.min(MOST_BYTES);
        // The semaphores are never closed.
        let lane = tokio::select! {
            biased;
            lane = self.lanes[partition.0 as usize % LANES].acquire() => lane.ok(),
            Ok(room) = self.room.acquire_many(bytes as u32) => {
                room.forget();
                None
            }
        };
        let mut flow = self.flow.lock();
        if lane.is_some() {
            flow.in_lanes += bytes;
        }
        if flow.used.elapsed() >= STALE {
            flow.window = flow.window.min(FIRST_BYTES);
        }
        self.issue(&mut flow);
        UplinkTurn { link: self, lane, bytes, begun: Instant::now(), arrived_before: flow.arrived }
    }

    /// Makes the permits follow the window. Those that are held go when their turns end.
    fn issue(&self, flow: &mut UplinkFlow) {
        let wanted = flow.window.saturating_sub(flow.in_lanes);
        if wanted > flow.issued {
            self.room.add_permits(wanted - flow.issued);
            flow.issued = wanted;
        } else {
            flow.issued -= self.room.forget_permits(flow.issued - wanted);
        }
    }
}

impl UplinkTurn<'_> {
    /// The attempt is over. What has arrived meanwhile tells the rate of the link.
    pub fn end(self, has_reply: bool) {
        let (mut flow, took) = (self.link.flow.lock(), self.begun.elapsed());
        if has_reply {
            flow.arrived += self.bytes as u64;
        }
        let carried = (flow.arrived - self.arrived_before) as f64 * TARGET.div_duration_f64(took).min(GAIN);
        let carried = (carried as usize).clamp(LEAST_BYTES, MOST_BYTES);
        // A quick attempt may have had the link to itself, so it shows no upper bound.
        flow.window = if took < TARGET { flow.window.max(carried) } else { carried };
    }
}

impl Drop for UplinkTurn<'_> {
    fn drop(&mut self) {
        let mut flow = self.link.flow.lock();
        flow.used = Instant::now();
        if self.lane.is_some() {
            // In this order, or the window would hand out the bytes that the lane's next request takes over.
            self.link.issue(&mut flow);
            flow.in_lanes -= self.bytes;
        } else {
            flow.issued = flow.issued.saturating_sub(self.bytes);
            self.link.issue(&mut flow);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backoff::ATTEMPT;
    use futures::future::join_all;
    use std::cell::Cell;
    use tokio::time::{sleep_until, timeout};

    const FILE: usize = 250_000;
    const ROUND_TRIP: Duration = Duration::from_millis(25);

    /// Each thread commits files over a link with one queue, which also carries abandoned requests. Returns the time
    /// and the requests for each file; None = they did not finish.
    async fn copy(link: Option<&Uplink>, mbit: u64, threads: u64, partitions: u64) -> Option<(Duration, f64)> {
        const FILES: u64 = 8;
        let begun = Instant::now();
        let (free, sent) = (&Cell::new(begun), &Cell::new(0.0));
        let thread = |n: u64| async move {
            let mut left = FILES;
            while left > 0 {
                let turn = link.map(|link| link.turn(PartitionId(n % partitions), FILE));
                let turn = futures::future::OptionFuture::from(turn).await;
                sent.set(sent.get() + 1.0);
                free.set(free.get().max(Instant::now()) + Duration::from_micros(FILE as u64 * 8 / mbit));
                let has_reply = timeout(ATTEMPT, sleep_until(free.get() + ROUND_TRIP)).await.is_ok();
                if let Some(turn) = turn {
                    turn.end(has_reply);
                }
                left -= u64::from(has_reply);
            }
        };
        timeout(Duration::from_secs(1000), join_all((0..threads).map(thread))).await.ok()?;
        Some((begun.elapsed(), sent.get() / (threads * FILES) as f64))
    }

    #[tokio::test(start_paused = true)]
    async fn a_narrow_link_carries_each_commit_once_and_stays_busy() {
        assert_eq!(copy(None, 5, 32, 1).await, None, "without turns the link is flooded");
        for (mbit, threads, partitions) in [(5, 32, 1), (5, 64, 3), (5, 64, 64), (10, 64, 3), (3, 64, 3), (50, 500, 3)]
        {
            let (took, requests) = copy(Some(&Uplink::new()), mbit, threads, partitions).await.unwrap();
            let busy = Duration::from_secs(16 * threads).div_duration_f64(took) / mbit as f64;
            assert!(requests <= 1.0 && busy > 0.98, "{mbit} Mbit/s, {threads}, {partitions}: {requests}, {busy}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_link_is_at_full_speed_after_two_round_trips() {
        for mbit in [100, 1000, 25_000] {
            let (link, unpaced) = (Uplink::new(), copy(None, mbit, 64, 3).await.unwrap().0);
            for most in [unpaced + ROUND_TRIP * 5 / 2, unpaced] {
                let took = copy(Some(&link), mbit, 64, 3).await.unwrap().0;
                assert!(took <= most, "{mbit} Mbit/s: {took:?} against {unpaced:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_follows_a_link_that_gets_narrow() {
        for (pause, most) in [(STALE, 1.0), (Duration::ZERO, 1.3)] {
            let link = Uplink::new();
            copy(Some(&link), 1000, 64, 3).await.unwrap();
            tokio::time::advance(pause).await;
            let requests = copy(Some(&link), 5, 64, 3).await.unwrap().1;
            assert!(requests <= most, "after {pause:?}: {requests}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_partition_that_hangs_does_not_stop_the_others() {
        let link = Uplink::new();
        let hanging = join_all((0..64).map(|_| link.turn(PartitionId(1), FILE)));
        tokio::select! {
            biased;
            done = async { tokio::task::yield_now().await; copy(Some(&link), 1000, 1, 1).await } => {
                assert!(done.unwrap().0 < TARGET);
            }
            _ = hanging => panic!("the window was not full"),
        }
        assert_eq!(link.room.available_permits(), link.flow.lock().issued, "a cancelled turn has kept its room");
    }
}
