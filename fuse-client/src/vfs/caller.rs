//! What /proc says about the thread behind a request. It says nothing of other PID namespaces, so these are hints.

use std::path::Path;

/// Whether a thread belongs to a process. None: one of them is not visible.
pub(super) fn belongs_to(thread: u32, process: u32) -> Option<bool> {
    let threads = Path::new("/proc").join(process.to_string()).join("task");
    (thread != 0 && threads.exists()).then(|| threads.join(thread.to_string()).exists())
}
