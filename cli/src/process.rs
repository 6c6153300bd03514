//! What processes of the program begin with.

use anyhow::Result;
use std::{ffi::OsString, time::Duration};

/// How long threads may still wait for a disk when all else of a process has ended.
pub const THREADS_MAX: Duration = Duration::from_secs(2);

/// Unoptimised code, as the masters are outside a release build, needs more than the usual 2 MiB. Pages of a stack that
/// are never touched cost no memory.
const STACK_BYTES: usize = 8 << 20;

/// What the asynchronous part of a process runs on.
pub fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_multi_thread().thread_stack_size(STACK_BYTES).enable_all().build()?)
}

/// Runs the client of a mount. Threads that still wait for the disk of its cache at the end are left behind: an unmount
/// must not wait for them.
pub fn run_client<T>(client: impl Future<Output = T>) -> Result<T> {
    let runtime = runtime()?;
    let ended = runtime.block_on(client);
    runtime.shutdown_timeout(THREADS_MAX);
    Ok(ended)
}

/// Takes all descriptors that the administrator allows: the usual soft limit of 1,024 is for programs that use
/// select(2). A server holds a connection per client and peer, and files of its log and of its blobs. The processes of
/// a node of Kubernetes hold a dozen for each mount.
pub fn raise_descriptors() {
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        // macOS reports no hard limit, and refuses more than OPEN_MAX.
        && let hard = if cfg!(target_os = "macos") { hard.min(10_240) } else { hard }
        && soft < hard
        && let Err(e) = setrlimit(Resource::RLIMIT_NOFILE, hard, hard)
    {
        tracing::warn!("the limit of open files stays {soft}: {e}");
    }
}

/// Makes the memory of this process private: it may hold tokens, keys and other users' data. Other processes of its
/// user cannot read it any more, and it leaves no core dump. What it starts has to do the same.
#[cfg(target_os = "linux")]
pub fn keep_secrets() {
    let mounts = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    if nix::unistd::geteuid().is_root() || !hides_processes(&String::from_utf8_lossy(&mounts)) {
        let _ = nix::sys::prctl::set_dumpable(false); // where it is forbidden, the program works as well
    }
}

/// Whether `/proc` hides from ordinary users the processes whose memory is private (option `hidepid`). A new supervisor
/// would not see the client that serves its mount, and start a second one.
#[cfg(target_os = "linux")]
fn hides_processes(mounts: &str) -> bool {
    mounts.lines().any(|line| line.split(' ').nth(4) == Some("/proc") && line.contains("hidepid="))
}

/// What every process of a mount gets, so that all log alike.
pub fn common_args(log: &str, json: bool) -> Vec<OsString> {
    let mut args = vec!["--log".into(), log.into()];
    if json {
        args.push("--log-json".into());
    }
    args
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #[test]
    fn a_client_ends_although_a_thread_hangs_in_a_disk() {
        let (end, disk) = std::sync::mpsc::channel::<()>();
        let ended = super::run_client(async move {
            let (begun, started) = tokio::sync::oneshot::channel();
            tokio::task::spawn_blocking(move || begun.send(()).is_ok() && disk.recv().is_ok());
            started.await.is_ok()
        });
        assert!(ended.unwrap());
        drop(end);
    }

    #[test]
    fn a_process_with_secrets_cannot_be_read() {
        super::keep_secrets();
        assert_eq!(nix::sys::prctl::get_dumpable(), Ok(false));
    }

    #[test]
    fn processes_of_a_mount_see_each_other_where_proc_hides_processes() {
        let proc = "22 28 0:21 / /proc rw,nosuid shared:12 - proc proc rw";
        assert!(!super::hides_processes(proc));
        assert!(super::hides_processes(&format!("21 28 0:20 / /sys rw - sysfs sysfs rw\n{proc},hidepid=invisible")));
    }

    #[test]
    fn a_server_takes_all_descriptors_that_it_is_allowed() {
        use nix::sys::resource::{Resource, getrlimit, setrlimit};
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        setrlimit(Resource::RLIMIT_NOFILE, hard.min(1000), hard).unwrap();
        super::raise_descriptors();
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap(), (hard, hard));
    }
}
