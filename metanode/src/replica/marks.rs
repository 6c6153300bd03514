//! What each reply says about its volume, kept ready: a node may have a thousand replicas to look at.

use fusefs_types::{Hlc, VolumeId};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Shared by the replicas of one volume on this node.
#[derive(Default)]
pub(crate) struct VolumeMarks {
    /// Highest stamp that any of them has applied.
    seen: AtomicU64,
    /// Their lowest feature level. None: it has to be looked for.
    level: Mutex<Option<u32>>,
}

impl VolumeMarks {
    pub(crate) fn seen(&self) -> Hlc {
        Hlc(self.seen.load(Ordering::Acquire))
    }

    /// A replica has applied this stamp.
    pub(super) fn see(&self, stamp: Hlc) {
        self.seen.fetch_max(stamp.0, Ordering::AcqRel);
    }

    /// The lowest level. `look` finds it, under a lock that [`VolumeMarks::level_changed`] takes, too.
    pub(crate) fn level(&self, look: impl FnOnce() -> u32) -> u32 {
        *self.level.lock().get_or_insert_with(look)
    }

    /// A replica has another level, has come or has gone.
    pub(crate) fn level_changed(&self) {
        *self.level.lock() = None;
    }
}

/// Those of all volumes.
#[derive(Default)]
pub(crate) struct AllMarks(RwLock<BTreeMap<VolumeId, Arc<VolumeMarks>>>);

impl AllMarks {
    /// For a new replica. Forgets the volumes that have none any more.
    pub(crate) fn join(&self, volume: VolumeId) -> Arc<VolumeMarks> {
        let mut all = self.0.write();
        all.retain(|_, marks| Arc::strong_count(marks) > 1);
        all.entry(volume).or_default().clone()
    }

    pub(crate) fn get(&self, volume: VolumeId) -> Option<Arc<VolumeMarks>> {
        self.0.read().get(&volume).cloned()
    }
}
