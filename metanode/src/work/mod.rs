//! Background work: of the leader of each partition, and of the node.

mod ages;
mod bodies;
mod disk;
mod garbage;
pub(crate) mod heartbeat;
mod maps;
mod orphans;
mod packs;
mod transactions;
mod trash;

use crate::replica::Replica;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Ticks between two rounds for a partition that sleeps.
const ASLEEP_TICKS: u32 = 8;

/// Waits for the next round of background work, which nothing has asked for. A partition that sleeps needs few: only
/// what waits for time to pass can be due. The round after its sleep begins at once.
async fn next_round(replica: &Replica, tick: Duration) {
    if replica.group.is_asleep() {
        let _ = timeout(ASLEEP_TICKS * tick, replica.group.awake()).await; // after either it is time
    } else {
        sleep_until(Instant::now() + tick).await;
    }
}
