//! Keeps large files from stalling the log on the same disk.

use super::DiskFile;
use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::time::Instant;

/// Bytes of a checkpoint that a modest disk takes in a second, beside the log.
pub(crate) const WRITTEN_PER_SECOND: u64 = 200 << 20;
/// The least that is written between two syncs. Steps are multiples of it.
const STEP_BYTES: u64 = 256 << 10;
/// Freeing a removed file takes about 1 ms per MiB. From this size on, that is worth a thread.
const SLOW_TO_FREE_BYTES: u64 = 4 << 20;

/// Syncs a file while it is written. A single sync at its end would hold up the log for as long as the disk takes for
/// the whole file, and on all replicas of a group at once, because they write their checkpoints at the same index.
#[derive(Default)]
pub(crate) struct Trickle {
    unsynced: u64,
    shortest_sync: Option<Duration>,
    has_failed: bool,
}

impl Trickle {
    /// Writes, and syncs when a step is complete. After a failed sync every call fails (PROTOCOL 28).
    pub(crate) fn write_at(&mut self, file: &dyn DiskFile, offset: u64, data: &[u8]) -> io::Result<()> {
        if self.has_failed {
            return Err(io::Error::other("a sync of this file has failed"));
        }
        file.write_at(offset, data)?;
        self.unsynced += data.len() as u64;
        if self.unsynced >= step_bytes(self.shortest_sync.unwrap_or_default()) {
            let begun = Instant::now();
            file.sync().inspect_err(|_| self.has_failed = true)?;
            self.shortest_sync = Some(begun.elapsed().min(self.shortest_sync.unwrap_or(Duration::MAX)));
            self.unsynced = 0;
        }
        Ok(())
    }
}

/// Where syncs are slow, steps are so long that the syncs take no more time than the bytes do.
fn step_bytes(sync: Duration) -> u64 {
    let bytes = (sync.as_secs_f64() * WRITTEN_PER_SECOND as f64) as u64;
    (bytes - bytes % STEP_BYTES).max(STEP_BYTES)
}

/// Closes a file. A large one that was removed is closed on a thread of its own, which is returned.
pub fn close_aside(file: File) -> Option<JoinHandle<()>> {
    let is_slow = file.metadata().is_ok_and(|found| found.nlink() == 0 && found.len() >= SLOW_TO_FREE_BYTES);
    // If no thread can be started, the file is closed here.
    is_slow.then(|| thread::Builder::new().name("close".into()).spawn(move || drop(file)).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, SimDisk, SimFault};

    #[test]
    fn steps_grow_with_the_time_of_a_sync() {
        assert_eq!([0, 2, 5, 20].map(|ms| step_bytes(Duration::from_millis(ms)) >> 10), [256, 256, 1024, 4096]);
    }

    #[test]
    fn nothing_is_written_after_a_failed_sync() {
        let disk = SimDisk::new(Duration::ZERO);
        let (file, mut trickle) = (disk.create("f").unwrap(), Trickle::default());
        disk.fault(SimFault::SyncFails);
        assert!(trickle.write_at(file.as_ref(), 0, &vec![1; STEP_BYTES as usize]).is_err());
        let other = SimDisk::new(Duration::ZERO).create("f").unwrap();
        assert!(trickle.write_at(other.as_ref(), 0, b"x").is_err());
    }

    #[test]
    fn only_a_large_removed_file_is_closed_on_a_thread() {
        let dir = tempfile::tempdir().unwrap();
        for (len, is_removed, has_thread) in [(64 << 20, true, true), (64 << 20, false, false), (4096, true, false)] {
            let file = File::create(dir.path().join("f")).unwrap();
            file.set_len(len).unwrap();
            if is_removed {
                std::fs::remove_file(dir.path().join("f")).unwrap();
            }
            assert_eq!(close_aside(file).map(|thread| thread.join().unwrap()).is_some(), has_thread, "{len} bytes");
        }
    }
}
