//! What the partitions of a node share when they pack: turns, and the budget for inline data.

use crate::inline_budget::InlineLimits;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Partitions of a node that pack at the same time: bytes that it holds, and bytes from other objects. After an
/// upgrade all begin at once.
const PACKING_MAX: [usize; 2] = [4, 1];
/// Partitions of a node that copy imported data at the same time. A source that hangs holds up no other packing.
const COPYING_MAX: usize = 4;

/// See the module.
pub(crate) struct NodePacking {
    turns: [Semaphore; 2],
    pub(crate) copying: Semaphore,
    /// As of the last second.
    limits: Mutex<InlineLimits>,
}

impl Default for NodePacking {
    fn default() -> NodePacking {
        NodePacking {
            turns: PACKING_MAX.map(Semaphore::new),
            copying: Semaphore::new(COPYING_MAX),
            limits: Mutex::default(),
        }
    }
}

impl NodePacking {
    /// Waits until one more partition may pack.
    pub(crate) async fn turn(&self, reads_objects: bool) -> Option<SemaphorePermit<'_>> {
        self.turns[usize::from(reads_objects)].acquire().await.ok() // it is never closed
    }

    pub(crate) fn limits(&self) -> InlineLimits {
        *self.limits.lock()
    }

    pub(crate) fn set_limits(&self, limits: InlineLimits) {
        *self.limits.lock() = limits;
    }
}
