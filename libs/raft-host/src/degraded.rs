//! What a host notices about its disk while it works.

use crate::{
    api::{DiskHealth, DiskRoom, HostError, Machine},
    disk::blocking,
    fitness::Unfit,
    host::Host,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// Fault: the log waits for the disk.
const DISK: &str = "disk";
/// A disk whose syncs take longer than this on average is reported.
const SLOW: Duration = Duration::from_millis(250);
/// A disk on which the log has waited for so long is as good as none.
pub(crate) const HUNG: Duration = Duration::from_secs(1);

impl<M: Machine> Host<M> {
    /// How the disk keeps up with the log.
    #[must_use]
    pub fn disk_health(&self) -> DiskHealth {
        self.log.health()
    }

    /// Free space, and what must stay free; `None` = the disk does not say.
    ///
    /// # Errors
    /// What the disk says.
    pub async fn room(&self) -> Result<Option<DiskRoom>, HostError> {
        let disk = Arc::clone(&self.components.disk);
        let measure = move || std::io::Result::Ok((disk.free()?, disk.size()?));
        let (free, size) = blocking(&self.components.disk, measure).await??;
        let needed = self.settings.reserve(self.note_largest(false));
        // Long logs go before growth is refused. Checkpoints that wait for transient bytes must then take them all.
        let transient: u64 = self.groups.read().values().map(|g| g.0.cell.transient.load(Ordering::Relaxed)).sum();
        self.is_short.store(free.is_some_and(|free| free.saturating_sub(transient) / 2 < needed), Ordering::Relaxed);
        Ok(free.map(|free| DiskRoom { free, needed, size }))
    }

    /// Bytes of the largest checkpoint here. All replicas are notified. Only a look at `all` finds that it has shrunk.
    pub(crate) fn note_largest(&self, all: bool) -> u64 {
        let known = if all { 0 } else { self.largest.load(Ordering::Relaxed) };
        let largest = self.to_tend(all).iter().map(|g| g.0.cell.checkpoint_bytes()).fold(known, u64::max);
        self.largest.store(largest, Ordering::Relaxed);
        largest
    }

    /// Log entries whose places are in memory.
    #[must_use]
    pub fn log_entries_held(&self) -> usize {
        self.log.held()
    }

    /// Says in the list of problems what is wrong with the disk.
    pub(crate) fn report_disk(&self) {
        let health = self.log.health();
        // Groups commit without this disk, but a leader on it is slow to read and to reply.
        self.unfit(Unfit::Disk, health.waiting >= HUNG);
        let text = if let Some(why) = self.disk_failure().filter(|_| !self.is_closed()) {
            Some(format!("its disk has failed ({why}): replace the disk, or restart the server if the disk is well"))
        } else if health.full && health.waiting >= HUNG {
            Some("the disk of its data directory is full, its replicas wait: free space".into())
        } else if health.waiting >= HUNG {
            let text = "the disk of its data directory does not answer, its replicas wait: check the disk";
            Some(text.into())
        } else if health.sync >= SLOW {
            let ms = health.sync.as_millis();
            Some(format!("the disk of its data directory is slow: {ms} ms for one sync; check or replace it"))
        } else {
            None
        };
        let injected = self.settings.injected;
        if !injected.silent_disk && (text.is_some() || !injected.disk_fault_stays) {
            self.problems().note(DISK, "", text);
        }
    }
}
