//! What /proc says about the thread behind a request. It says nothing of other PID namespaces, so these are hints.

use super::Request;
use crate::vfs::kernel_cache::NameChange;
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

/// Whether a system call makes a new name without opening it.
#[cfg(target_os = "linux")]
fn makes_name(call: libc::c_long) -> bool {
    #[cfg(target_arch = "x86_64")]
    if [libc::SYS_link, libc::SYS_mkdir, libc::SYS_mknod, libc::SYS_symlink].contains(&call) {
        return true;
    }
    [libc::SYS_linkat, libc::SYS_mkdirat, libc::SYS_mknodat, libc::SYS_symlinkat].contains(&call)
}

/// The call of a thread that waits for a request, if it is known to change names.
#[cfg(target_os = "linux")]
pub(crate) async fn changes_names(rq: &Request) -> Option<NameChange> {
    match system_call(rq).await? {
        libc::SYS_renameat2 => Some(NameChange::Rename),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_rename | libc::SYS_renameat => Some(NameChange::Rename),
        #[cfg(target_arch = "aarch64")]
        38 => Some(NameChange::Rename), // renameat, which libc does not name for every target
        libc::SYS_unlinkat => Some(NameChange::Other),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_unlink => Some(NameChange::Other),
        call => makes_name(call).then_some(NameChange::Other),
    }
}

/// Whether Linux repeats this thread's call if any of its lookups gets ESTALE. None: the call is not known.
#[cfg(target_os = "linux")]
pub(crate) async fn retries_lookups(rq: &Request) -> Option<bool> {
    system_call(rq).await.map(|call| !makes_name(call) && call != libc::SYS_bind)
}

/// Other systems have no /proc.
#[cfg(not(target_os = "linux"))]
pub(crate) async fn changes_names(_rq: &Request) -> Option<NameChange> {
    None
}

#[cfg(not(target_os = "linux"))]
pub(crate) async fn retries_lookups(_rq: &Request) -> Option<bool> {
    Some(false)
}
