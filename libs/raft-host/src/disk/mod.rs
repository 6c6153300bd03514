//! The disk as this crate uses it: a flat set of named files below one directory. Names are relative, `/` separated.

mod bulk;
mod real;
#[cfg(any(test, feature = "test-hooks"))]
mod sim;

pub use bulk::close_aside;
pub(crate) use bulk::{Trickle, WRITTEN_PER_SECOND};
pub use real::{INJECTED_DISKS, RealDisk};
#[cfg(any(test, feature = "test-hooks"))]
pub use sim::{SimDisk, SimFault};

use std::{io, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Attempts to read a piece of the disk.
const ATTEMPTS: usize = 3;

/// Whether an error says that the disk has lost what was there. Others (no memory, descriptors or permission) may pass.
pub(crate) fn lost(e: &io::Error) -> bool {
    let kind = matches!(e.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof);
    kind || e.raw_os_error() == Some(nix::libc::EIO)
}

/// Reads a few times what the disk does not give back, and then takes it for lost.
pub(crate) fn insist<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..ATTEMPTS {
        match read() {
            Err(e) if lost(&e) => {}
            other => return other,
        }
    }
    read()
}

/// A slow simulated disk is looked at again this often.
const STEP: Duration = Duration::from_millis(20);
/// Background work on a simulated disk takes no time, unless a sync takes this long.
const HANGS: Duration = Duration::from_secs(1);

/// A directory on one disk. Every call blocks; callers on a runtime use a thread, except in the simulation.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// NotFound, or what the disk says.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates an empty file, truncating an old one. Directories on the way are created.
    ///
    /// # Errors
    /// What the disk says.
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file, replacing the target. Durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// What the disk says.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file; a missing one is fine.
    ///
    /// # Errors
    /// What the disk says.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Names of the files in a directory, sorted; a missing directory is empty.
    ///
    /// # Errors
    /// What the disk says.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;
    /// Makes creations, renames and removals in a directory durable ("" = the root).
    ///
    /// # Errors
    /// What the disk says.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;
    /// Bytes that can still be written; `None` = unknown.
    ///
    /// # Errors
    /// What the disk says.
    fn free(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
    /// Size of the file system in bytes; `None` = unknown.
    fn size(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
    /// Gives up the exclusive lock, where there is one. The disk must not be used afterwards.
    fn release(&self) {}
    /// `None`: a real disk, the committer is a thread. `Some(latency of one sync now)`: the committer and all
    /// background work run as tasks on the caller's runtime, so that a seed replays. A sync under way ends as soon as
    /// it has taken as long as the disk says at that moment.
    fn simulated(&self) -> Option<Duration> {
        None
    }
}

/// The disk has no room: waiting helps, and nothing else is wrong with it.
pub(crate) fn full(e: &io::Error) -> bool {
    matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Waits as long as one sync of a simulated disk takes.
pub(crate) async fn simulated_sync(disk: &dyn Disk) {
    let start = Instant::now();
    while let Some(left) = disk.simulated().and_then(|l| l.checked_sub(start.elapsed())).filter(|l| !l.is_zero()) {
        tokio::time::sleep_until(Instant::now() + left.min(STEP)).await;
    }
}

/// Runs blocking work on a thread, or in place in the simulation.
pub(crate) async fn blocking<T: Send + 'static>(
    disk: &Arc<dyn Disk>,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if disk.simulated().is_some() {
        if disk.simulated() >= Some(HANGS) {
            simulated_sync(disk.as_ref()).await;
        }
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)
}

/// An open file.
#[allow(clippy::len_without_is_empty)] // a file of the log is never asked whether it is empty
pub trait DiskFile: Send + Sync + 'static {
    /// Writes all of `data` at `offset`.
    ///
    /// # Errors
    /// What the disk says; how much was written is then unknown.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;
    /// Reads exactly `buf.len()` bytes.
    ///
    /// # Errors
    /// UnexpectedEof, or what the disk says.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;
    /// fdatasync. After an error the file must not be used again (PROTOCOL 28).
    ///
    /// # Errors
    /// What the disk says.
    fn sync(&self) -> io::Result<()>;
    /// Reserves space up to `len` and sets the length.
    ///
    /// # Errors
    /// What the disk says.
    fn allocate(&self, len: u64) -> io::Result<()>;
    /// Gives back what lies behind `len`.
    ///
    /// # Errors
    /// What the disk says.
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Length in bytes.
    ///
    /// # Errors
    /// What the disk says.
    fn len(&self) -> io::Result<u64>;
}
