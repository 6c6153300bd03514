//! Keeps large files from stalling the log on the same disk.

use super::DiskFile;
use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    sync::{
        LazyLock,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
    time::Duration,
};
use tokio::time::Instant;

/// Bytes of a checkpoint that a modest disk takes in a second, beside the log.
pub(crate) const WRITTEN_PER_SECOND: u64 = 200 << 20;
/// The least that is written between two syncs. Steps are multiples of it.
const STEP_BYTES: u64 = 256 << 10;
/// Longer steps in a row.
const LONG_STEPS: u32 = 4;
/// Freeing a removed file takes about 1 ms per MiB. From this size on, that is worth a thread.
const SLOW_TO_FREE_BYTES: u64 = 4 << 20;
/// Files that wait for that thread.
const CLOSING_MAX: usize = 256;

/// Syncs a file while it is written. A single sync at its end would hold up the log for as long as the disk takes for
/// the whole file, and on all replicas of a group at once, because they write their checkpoints at the same index.
#[derive(Default)]
pub(crate) struct Trickle {
    unsynced: u64,
    steps: SyncSteps,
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
        if self.unsynced >= self.steps.next_bytes() {
            let begun = Instant::now();
            file.sync().inspect_err(|_| self.has_failed = true)?;
            self.steps.synced(begun.elapsed());
            self.unsynced = 0;
        }
        Ok(())
    }
}

/// How much is written between two syncs. Where syncs are slow, steps are so long that the syncs take about as much
/// time as the bytes do. Only the shortest steps tell how slow they are: a long one takes long on any disk.
#[derive(Default)]
struct SyncSteps {
    /// The syncs of the last two shortest steps. The faster one counts, so that a single delay changes nothing.
    probes: [Duration; 2],
    /// Long steps before the next shortest one.
    long_left: u32,
}

impl SyncSteps {
    fn next_bytes(&self) -> u64 {
        if self.long_left == 0 { STEP_BYTES } else { self.long_bytes() }
    }

    fn long_bytes(&self) -> u64 {
        let bytes = (self.probes[0].min(self.probes[1]).as_secs_f64() * WRITTEN_PER_SECOND as f64) as u64;
        bytes - bytes % STEP_BYTES
    }

    fn synced(&mut self, took: Duration) {
        if self.long_left > 0 {
            self.long_left -= 1;
            return;
        }
        self.probes = [took, self.probes[0]];
        self.long_left = if self.long_bytes() > STEP_BYTES { LONG_STEPS } else { 0 };
    }
}

/// Closes a file. A large one that was removed is closed on another thread.
pub fn close_aside(file: File) {
    static QUEUE: LazyLock<SyncSender<File>> = LazyLock::new(|| {
        let (queue, files) = sync_channel(CLOSING_MAX);
        // Without the thread, the queue takes nothing.
        let _ = thread::Builder::new().name("close".into()).spawn(move || files.into_iter().for_each(drop));
        queue
    });
    if is_slow_to_close(&file) {
        let _ = QUEUE.try_send(file); // if it is refused, it is closed here
    }
}

fn is_slow_to_close(file: &File) -> bool {
    file.metadata().is_ok_and(|found| found.nlink() == 0 && found.len() >= SLOW_TO_FREE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, SimDisk, SimFault};

    /// The sync times for 1 GiB on a disk that writes 200 MiB/s, and whose nth sync takes `delay_ms(n)` more.
    fn syncs_ms(delay_ms: impl Fn(usize) -> u64) -> Vec<u128> {
        let (mut steps, mut written, mut syncs) = (SyncSteps::default(), 0, Vec::new());
        while written < 1 << 30 {
            let bytes = steps.next_bytes();
            let took = Duration::from_micros(bytes * 1_000_000 / WRITTEN_PER_SECOND + 1000 * delay_ms(syncs.len()));
            steps.synced(took);
            syncs.push(took.as_millis());
            written += bytes;
        }
        syncs
    }

    #[test]
    fn steps_are_short_while_syncs_are_fast_and_cost_little_while_they_are_slow() {
        let one_delay = syncs_ms(|n| if n == 10 { 500 } else { 0 });
        assert_eq!(one_delay.iter().filter(|ms| **ms > 2).count(), 1);
        let recovers = syncs_ms(|n| if n < 10 { 50 } else { 0 });
        assert!(recovers[20..].iter().all(|ms| *ms <= 2));
        for delay_ms in [5, 50, 300] {
            let turns_slow: u128 = syncs_ms(|n| if n < 10 { 0 } else { delay_ms }).iter().sum();
            assert!(turns_slow < 3 * 5120, "{turns_slow} ms with syncs of {delay_ms} ms");
        }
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
    fn only_a_large_removed_file_is_slow_to_close() {
        let dir = tempfile::tempdir().unwrap();
        for (len, is_removed, is_slow) in [(64 << 20, true, true), (64 << 20, false, false), (4096, true, false)] {
            let file = File::create(dir.path().join("f")).unwrap();
            file.set_len(len).unwrap();
            if is_removed {
                std::fs::remove_file(dir.path().join("f")).unwrap();
            }
            assert_eq!(is_slow_to_close(&file), is_slow, "{len} bytes");
        }
    }

    #[test]
    fn a_file_that_is_closed_aside_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let (file, other) = (File::create(&path).unwrap(), File::open(&path).unwrap());
        file.set_len(SLOW_TO_FREE_BYTES).unwrap();
        file.lock().unwrap();
        std::fs::remove_file(path).unwrap();
        assert!(other.try_lock().is_err());
        close_aside(file);
        let (locked, reply) = sync_channel(1);
        thread::spawn(move || locked.send(other.lock().is_ok()));
        assert_eq!(reply.recv_timeout(Duration::from_secs(60)), Ok(true));
    }
}
