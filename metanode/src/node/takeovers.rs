//! What a metanode knows about restores of its volumes onto another cluster (PROTOCOL 90). `work/ownership.rs` finds
//! them.

use fusefs_types::{FsError, FsResult, VolumeId};
use parking_lot::{Mutex, RwLock};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

/// See the module.
pub(crate) struct Takeovers {
    /// When a master last accepted a heartbeat, or else when this node started.
    masters_heard: Mutex<Instant>,
    volumes: RwLock<BTreeSet<VolumeId>>,
}

impl Default for Takeovers {
    fn default() -> Takeovers {
        Takeovers { masters_heard: Mutex::new(Instant::now()), volumes: RwLock::default() }
    }
}

impl Takeovers {
    pub(crate) fn note_masters(&self) {
        *self.masters_heard.lock() = Instant::now();
    }

    pub(crate) fn masters_unheard(&self) -> Duration {
        self.masters_heard.lock().elapsed()
    }

    pub(crate) fn set(&self, volumes: BTreeSet<VolumeId>) {
        *self.volumes.write() = volumes;
    }

    /// Errors: Stale, since no change of this volume would reach the restored one.
    pub(crate) fn check(&self, volume: VolumeId) -> FsResult<()> {
        if self.volumes.read().contains(&volume) { Err(FsError::Stale) } else { Ok(()) }
    }
}
