//! Background work: of the leader of each partition, and of the node.

mod ages;
mod bodies;
mod defragment;
mod disk;
mod garbage;
pub(crate) mod heartbeat;
mod maps;
mod orphans;
mod pack_sources;
mod packs;
mod permits;
mod staged;
mod transactions;
mod trash;

use crate::replica::Replica;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Ticks between two rounds for a partition that sleeps.
const ASLEEP_TICKS: u32 = 8;
/// The same for its followers, which only take note of the time.
const FOLLOWER_TICKS: u32 = 40;

/// Waits for the next round of background work, which nothing has asked for. A partition that sleeps needs few: only
/// what waits for time to pass can be due. The round after its sleep begins at once.
async fn next_round(replica: &Replica, tick: Duration) {
    if replica.group.is_asleep() {
        // All that sleep have their rounds together: to wake a thread for each costs more than the round.
        let ticks = if replica.leads() { ASLEEP_TICKS } else { FOLLOWER_TICKS };
        let every_ms = u64::try_from((ticks * tick).as_millis()).unwrap_or(u64::MAX).max(1);
        let pause = Duration::from_millis(every_ms - replica.boot_ms() % every_ms);
        let _ = timeout(pause, replica.group.awake()).await; // after either it is time
    } else {
        sleep_until(Instant::now() + tick).await;
    }
}
