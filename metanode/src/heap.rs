//! Keeps free memory from counting against the node's limit. glibc holds on to it, each arena for its own threads.

use fusefs_data_path::release_free_pages;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A trim locks the heap, so the next one waits this many times as long as the last one took.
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
            #[cfg(target_os = "linux")]
            mimalloc::collect(true); // it has the small objects
            *next = Some(Instant::now() + REST_MAX.min(begun.elapsed() * REST_TIMES));
        }
    }
}

/// Makes all threads that start from now on allocate from one arena. A changed block is a copy that any thread may
/// make. With an arena for each, a change of all files would move the state to another one and double the memory.
#[cfg_attr(all(target_os = "linux", target_env = "gnu"), allow(unsafe_code))]
pub fn use_one_arena() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        // SAFETY: it takes no pointer, and sets a limit that glibc reads when a thread first allocates.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    }
}
