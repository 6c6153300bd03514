//! Slow disks. Writes to the page cache are quick until the kernel makes their callers wait: for a slow or throttled
//! disk, for a commit of the file system, for memory. The writer holds the ring's lock meanwhile, because place and
//! write are one critical section. Two things must not stand still then: the threads that read the kernel's requests,
//! and the asynchronous runtime.

use super::{Journal, ring::Ring};
use parking_lot::MutexGuard;
use std::{
    io,
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::Duration,
};
use tokio::runtime::{Handle, RuntimeFlavor};

/// A thread that waits longer than this for a lock that writers hold waits for the disk: otherwise a write takes some
/// microseconds.
pub(crate) const QUICK: Duration = Duration::from_millis(2);
/// So many writes after such a wait are made with [`outside`].
const CAUTION: u32 = 64;

/// System calls of a journal.
#[derive(Debug, Default)]
pub(super) struct Calls {
    /// Calls begun plus calls ended: odd while one lasts.
    number: AtomicU64,
    /// Writes that are still to be made with [`outside`].
    caution: AtomicU32,
}

impl Journal {
    /// The ring. A long wait for it does not hold up the runtime.
    pub(super) fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring_quickly().unwrap_or_else(|| outside(|| self.ring.lock()))
    }

    /// The ring, unless another thread waits for the disk.
    pub(super) fn ring_quickly(&self) -> Option<MutexGuard<'_, Ring>> {
        let ring = self.ring.try_lock_for(QUICK);
        if ring.is_none() {
            self.beware();
        }
        ring
    }

    /// Returns when no other thread waits for the disk.
    pub(super) fn wait_for_disk(&self) {
        drop(self.ring());
    }

    /// Notes that a thread had to wait for the disk.
    pub(crate) fn beware(&self) {
        self.calls.caution.store(CAUTION, Ordering::Relaxed);
    }

    /// Writes to a file. The caller has locked the ring.
    pub(super) fn write(&self, file: usize, parts: &[&[u8]], at: u64) -> io::Result<()> {
        let write = || {
            self.calls.number.fetch_add(1, Ordering::Relaxed);
            let done = self.files[file].write_at(parts, at);
            self.calls.number.fetch_add(1, Ordering::Relaxed);
            done
        };
        match self.calls.caution.load(Ordering::Relaxed) {
            0 => write(),
            left => {
                self.calls.caution.store(left - 1, Ordering::Relaxed);
                outside(write)
            }
        }
    }

    /// Whether the disk was slow a moment ago. A thread that must not wait for it leaves its write to the runtime.
    pub(crate) fn is_slow(&self) -> bool {
        self.calls.caution.load(Ordering::Relaxed) > 0
    }

    /// Whether the caller must leave a write to a task of the runtime: the disk was slow a moment ago, and this thread
    /// may be one that reads the kernel's requests. Each refusal counts as a write, so that a caller gets on that has
    /// no task to leave it to.
    pub(super) fn refuses_reader(&self) -> bool {
        if tokio::task::try_id().is_some() {
            return false;
        }
        let left = self.calls.caution.load(Ordering::Relaxed);
        self.calls.caution.store(left.saturating_sub(1), Ordering::Relaxed);
        left > 0
    }

    /// As [`Journal::is_slow`], and looks whether another thread waits for the disk now.
    pub(crate) fn may_hang(&self) -> bool {
        self.is_slow() || self.ring_quickly().is_none()
    }

    /// Number of the system call that is under way, None = there is none. When it is still the same later, the process
    /// waits for the journal's disk, and its successor would, too.
    pub fn system_call(&self) -> Option<u64> {
        Some(self.calls.number.load(Ordering::Relaxed)).filter(|n| n % 2 == 1)
    }
}

/// Runs work that may take long. If this thread works for a runtime, the runtime goes on in another one.
pub(crate) fn outside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|h| h.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}
