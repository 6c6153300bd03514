//! What /proc says about the thread behind a request. It says nothing of other PID namespaces, so these are hints.

use super::Request;
use std::path::Path;

/// Whether a thread belongs to a process. None: one of them is not visible.
pub(crate) fn belongs_to(thread: u32, process: u32) -> Option<bool> {
    let threads = Path::new("/proc").join(process.to_string()).join("task");
    (thread != 0 && threads.exists()).then(|| threads.join(thread.to_string()).exists())
}

/// The number of the system call in which a thread waits for a request.
#[cfg(target_os = "linux")]
async fn system_call(rq: &Request) -> Option<libc::c_long> {
    use tokio::time::{Duration, Instant, sleep_until};
    /// The thread may not have gone to sleep yet.
    const LOOKS: usize = 5;
    if rq.system_call.number.is_some() || rq.thread == 0 {
        return rq.system_call.number;
    }
    for _ in 0..LOOKS {
        let text = std::fs::read_to_string(format!("/proc/{}/syscall", rq.thread)).ok()?;
        match text.split_whitespace().next()?.parse::<libc::c_long>() {
            Ok(call) => return (call >= 0).then_some(call),
            Err(_) => sleep_until(Instant::now() + Duration::from_millis(1)).await,
        }
    }
    None
}

/// Whether the thread of a request waits in a rename. None: its call is not known.
#[cfg(target_os = "linux")]
pub(crate) async fn is_rename(rq: &Request) -> Option<bool> {
    Some(match system_call(rq).await? {
        libc::SYS_renameat2 => true,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_rename | libc::SYS_renameat => true,
        #[cfg(target_arch = "aarch64")]
        38 => true, // renameat, which libc does not name for every target
        _ => false,
    })
}

/// Other systems have no /proc.
#[cfg(not(target_os = "linux"))]
pub(crate) async fn is_rename(_rq: &Request) -> Option<bool> {
    None
}
