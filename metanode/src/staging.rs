//! Admission of staged commits (PROTOCOL 94). A commit that is not admitted is uploaded by its client instead.

mod bystanders;

use bystanders::Bystanders;
use fusefs_types::{SessionId, limits};
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// Staged bytes that this node proposes at a time. All its groups share one log, so every metadata operation may have
/// to wait for these.
const IN_FLIGHT_BYTES: usize = 512 << 10;
/// A commit that would wait longer for its turn gains nothing over an upload.
const TURN_WAIT: Duration = Duration::from_millis(20);

/// What a partition holds, in bytes.
#[derive(Clone, Copy)]
pub(crate) struct StagedLoad {
    pub staged: u64,
    /// All inline bytes, the staged ones included.
    pub inline: u64,
}

/// The bounds of one node.
pub(crate) struct Staging {
    in_flight: Semaphore,
    /// Staged bytes of all replicas here, as of the last second.
    on_node: AtomicU64,
    /// Most staged bytes of a partition.
    pub per_partition: u64,
    bystanders: Mutex<Bystanders>,
}

impl Staging {
    /// `per_partition`: instead of the usual bound.
    pub(crate) fn new(per_partition: Option<u64>) -> Staging {
        let per_partition = per_partition.unwrap_or(limits::STAGED_PER_PARTITION_BYTES);
        let bystanders = Mutex::new(Bystanders::new(Instant::now()));
        Staging { in_flight: Semaphore::new(IN_FLIGHT_BYTES), on_node: AtomicU64::new(0), per_partition, bystanders }
    }

    /// Takes a new total of all replicas.
    pub(crate) fn measure(&self, staged: u64) {
        self.on_node.store(staged, Ordering::Relaxed);
        self.bystanders.lock().measure(staged);
    }

    /// Whether other sessions can bear it if this one stages now.
    pub(crate) fn is_bearable(&self, session: SessionId) -> bool {
        self.bystanders.lock().allow(session, Instant::now())
    }

    /// Takes note of a mutation that was proposed at `begun`, and is applied now.
    pub(crate) fn committed(&self, session: SessionId, begun: Instant) {
        self.bystanders.lock().committed(session, begun, Instant::now());
    }

    /// The turn of a commit with so many bytes, to be held until it is applied. None: there is no room for it.
    pub(crate) async fn admit(&self, bytes: usize, load: StagedLoad) -> Option<SemaphorePermit<'_>> {
        // Commits in flight are not in `load` yet.
        let fits = |held: u64, most: u64| held.saturating_add((bytes + IN_FLIGHT_BYTES) as u64) <= most;
        let has_room = fits(load.staged, self.per_partition)
            && fits(load.inline, limits::INLINE_BUDGET_BYTES)
            && fits(self.on_node.load(Ordering::Relaxed), limits::STAGED_PER_NODE_BYTES);
        if !has_room {
            return None;
        }
        let turn = self.in_flight.acquire_many(bytes.min(IN_FLIGHT_BYTES) as u32);
        let turn = tokio::time::timeout(TURN_WAIT, turn).await.ok()?.ok()?;
        self.on_node.fetch_add(bytes as u64, Ordering::Relaxed);
        Some(turn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EMPTY: StagedLoad = StagedLoad { staged: 0, inline: 0 };
    const HALF: usize = IN_FLIGHT_BYTES / 2;

    /// Checks: PROTOCOL 94.
    #[tokio::test(start_paused = true)]
    async fn each_bound_refuses_by_itself() {
        let staging = Staging::new(None);
        assert!(
            staging.admit(HALF, StagedLoad { staged: limits::STAGED_PER_PARTITION_BYTES, ..EMPTY }).await.is_none()
        );
        assert!(staging.admit(HALF, StagedLoad { inline: limits::INLINE_BUDGET_BYTES, ..EMPTY }).await.is_none());

        let turns = [staging.admit(HALF, EMPTY).await, staging.admit(HALF, EMPTY).await];
        assert!(turns.iter().all(Option::is_some));
        assert!(staging.admit(1, EMPTY).await.is_none(), "too much is in flight");
        drop(turns);

        staging.measure(limits::STAGED_PER_NODE_BYTES - (IN_FLIGHT_BYTES + HALF) as u64);
        assert!(staging.admit(HALF, EMPTY).await.is_some());
        assert!(staging.admit(HALF, EMPTY).await.is_none(), "the node is full before the next measurement");
    }
}
