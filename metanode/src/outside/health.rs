//! Which partitions of other metanodes can be reached, as far as this one has noticed: it begins nothing there that it
//! could not finish.

use fusefs_types::PartitionId;
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// A partition that replied counts as alive for this long without another query.
const ALIVE_FOR: Duration = Duration::from_secs(5);
/// A partition that did not reply is not queried again for this long.
const DOWN_FOR: Duration = Duration::from_secs(2);
/// Partitions remembered; beyond it the memory starts over.
const REMEMBERED_MAX: usize = 4096;

/// When each partition was last queried, and whether it replied.
#[derive(Default)]
pub(crate) struct PartitionHealth(Mutex<BTreeMap<PartitionId, (Instant, bool)>>);

impl PartitionHealth {
    /// Notes whether a partition replied.
    pub(crate) fn note(&self, partition: PartitionId, alive: bool) {
        let mut all = self.0.lock();
        if all.len() >= REMEMBERED_MAX {
            all.clear();
        }
        all.insert(partition, (Instant::now(), alive));
    }

    /// What is known and recent enough.
    pub(crate) fn known(&self, partition: PartitionId) -> Option<bool> {
        let (at, alive) = self.0.lock().get(&partition).copied()?;
        (at.elapsed() < if alive { ALIVE_FOR } else { DOWN_FOR }).then_some(alive)
    }
}
