//! What the partitions of a node share when they pack: turns, and the report that it keeps failing.

use crate::problems::Problems;
use fusefs_types::{FsResult, PartitionId, problems::NOT_PACKED};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// Partitions of a node that pack at the same time: bytes that it holds, and bytes from other objects. After an
/// upgrade all begin at once.
const PACKING_MAX: [usize; 2] = [4, 1];
/// Packing that has failed for so long is reported.
const FAILING_FOR: Duration = Duration::from_secs(60);

/// See the module.
pub(crate) struct NodePacking {
    turns: [Semaphore; 2],
    /// Since when each partition has failed.
    failing: Mutex<BTreeMap<PartitionId, Instant>>,
}

impl Default for NodePacking {
    fn default() -> NodePacking {
        NodePacking { turns: PACKING_MAX.map(Semaphore::new), failing: Mutex::default() }
    }
}

impl NodePacking {
    /// Waits until one more partition may pack.
    pub(crate) async fn turn(&self, reads_objects: bool) -> Option<SemaphorePermit<'_>> {
        self.turns[usize::from(reads_objects)].acquire().await.ok() // it is never closed
    }

    /// Takes note of how a pass over a partition's staged data has ended.
    pub(crate) fn ended(&self, partition: PartitionId, outcome: FsResult<()>, problems: &Problems) {
        let Err(error) = outcome else { return self.forget(partition, problems) };
        let since = *self.failing.lock().entry(partition).or_insert_with(Instant::now);
        if since.elapsed() >= FAILING_FOR {
            let text =
                format!("staged data cannot be packed ({error}); check this metanode's access to the object store");
            problems.note(NOT_PACKED, &format!("partition {partition}"), Some(text));
        }
    }

    /// Nothing of a partition waits to be packed by this node.
    pub(crate) fn forget(&self, partition: PartitionId, problems: &Problems) {
        if self.failing.lock().remove(&partition).is_some() {
            problems.note(NOT_PACKED, &format!("partition {partition}"), None);
        }
    }
}
