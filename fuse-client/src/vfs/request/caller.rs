//! What /proc says about the thread behind a request. It says nothing of other PID namespaces, so these are hints.

use crate::vfs::kernel_cache::NameChange;
use std::path::Path;

/// Whether a thread belongs to a process. None: one of them is not visible.
pub(crate) fn belongs_to(thread: u32, process: u32) -> Option<bool> {
    let threads = Path::new("/proc").join(process.to_string()).join("task");
    (thread != 0 && threads.exists()).then(|| threads.join(thread.to_string()).exists())
}

/// The call of a thread that waits for a request, if it is known to change names.
#[cfg(target_os = "linux")]
pub(crate) async fn changes_names(thread: u32) -> Option<NameChange> {
    use tokio::time::{Duration, Instant, sleep_until};
    /// The thread may not have gone to sleep yet.
    const LOOKS: usize = 5;
    for _ in 0..LOOKS {
        let text = std::fs::read_to_string(format!("/proc/{thread}/syscall")).ok()?;
        match text.split_whitespace().next()?.parse::<libc::c_long>() {
            Ok(libc::SYS_renameat2) => return Some(NameChange::Rename),
            Ok(libc::SYS_linkat | libc::SYS_mkdirat | libc::SYS_mknodat | libc::SYS_symlinkat | libc::SYS_unlinkat) => {
                return Some(NameChange::Other);
            }
            #[cfg(target_arch = "x86_64")]
            Ok(libc::SYS_rename | libc::SYS_renameat) => return Some(NameChange::Rename),
            #[cfg(target_arch = "x86_64")]
            Ok(libc::SYS_link | libc::SYS_mkdir | libc::SYS_mknod | libc::SYS_symlink | libc::SYS_unlink) => {
                return Some(NameChange::Other);
            }
            #[cfg(target_arch = "aarch64")]
            Ok(38) => return Some(NameChange::Rename), // renameat, which libc does not name for every target
            Ok(_) => return None,
            Err(_) => sleep_until(Instant::now() + Duration::from_millis(1)).await,
        }
    }
    None
}

/// Other systems have no /proc.
#[cfg(not(target_os = "linux"))]
pub(crate) async fn changes_names(_thread: u32) -> Option<NameChange> {
    None
}
