//! Returns free heap pages to the kernel. glibc keeps them, each arena for its own threads, so without this the buffers
//! of a backup or a replay would count against the node's memory for as long as it runs.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A trim locks each arena in turn, so the next one waits this many times as long as the last one took.
const REST_TIMES: u32 = 100;
/// But no longer than this: the process may have been paused during the last one.
const REST_MAX: Duration = Duration::from_secs(30);

/// The allocator of this process.
#[derive(Default)]
pub(crate) struct Heap {
    next_trim: Mutex<Option<Instant>>,
}

impl Heap {
    /// Returns free pages to the kernel, unless that was done a moment ago.
    pub(crate) fn trim(&self) {
        let (mut next, begun) = (self.next_trim.lock(), Instant::now());
        if next.is_none_or(|next| next <= begun) {
            release_free_pages();
            *next = Some(Instant::now() + REST_MAX.min(begun.elapsed() * REST_TIMES));
        }
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[allow(unsafe_code)]
fn release_free_pages() {
    // SAFETY: it takes no pointer, is thread-safe, and touches only memory that is free.
    unsafe { libc::malloc_trim(0) };
}

/// Other allocators return free pages by themselves.
#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn release_free_pages() {}
