//! The kernel drops pages of a file, and waits for requests that have locked them.

use super::{SOON, ends_cleanly, sigkill, stack, wait_complete};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::eventually;
use fusefs_local_cluster::send_signal;
use nix::{
    fcntl::{PosixFadviseAdvice, posix_fadvise},
    mount::{MntFlags, umount2},
    sys::signal::{Signal, kill},
    unistd::{Pid, gettid},
};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    path::Path,
    sync::OnceLock,
    time::{Duration, SystemTime},
};

/// Whether the thread with this directory in /proc waits in the kernel, where no signal ends it.
fn is_stuck(thread: &Path) -> bool {
    let stat = fs::read_to_string(thread.join("stat")).unwrap_or_default();
    stat.rsplit(')').next().is_some_and(|rest| rest.trim().starts_with('D'))
}

/// Whether this thread of the test waits so inside of `pread`. Any thread may wait for the machine's disk for a moment.
fn waits_for_a_page(thread: Pid) -> Result<bool> {
    let thread = Path::new("/proc/self/task").join(thread.to_string());
    let call = fs::read_to_string(thread.join("syscall"))?;
    Ok(call.starts_with(&format!("{} ", nix::libc::SYS_pread64)) && is_stuck(&thread))
}

/// Whether a thread of a process with this name is stuck. Suites that run beside this one have other mount namespaces.
fn hangs(name: &str) -> Result<bool> {
    let own = fs::read_link("/proc/self/ns/mnt")?;
    for process in fs::read_dir("/proc")? {
        let process = process?.path();
        let is_here = fs::read_link(process.join("ns/mnt")).is_ok_and(|namespace| namespace == own);
        if !is_here || !fs::read_to_string(process.join("comm")).is_ok_and(|comm| comm.trim() == name) {
            continue;
        }
        if fs::read_dir(process.join("task")).into_iter().flatten().flatten().any(|thread| is_stuck(&thread.path())) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// An application reads a page that the store does not deliver. Another one sets the file's times, for which the client
/// has the kernel write and drop its pages: the process that waits there for the page cannot be killed.
/// Checks: PROTOCOL 45.
#[test]
fn a_client_that_is_killed_while_the_kernel_drops_pages_has_a_successor() -> Result<()> {
    const SIZE: usize = 1 << 20;
    let stack = stack("pages", &[], &[])?;
    let path = stack.at(0).join("f");
    fs::write(&path, vec![7; SIZE])?;
    let file = File::options().read(true).write(true).open(&path)?;
    file.sync_all()?;
    // Nothing of it stays in memory: neither in the kernel nor in the client.
    sigkill(wait_complete(&stack.clients[0])?.client)?;
    file.metadata()?;
    posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    let before = wait_complete(&stack.clients[0])?.client;
    let store = Pid::from_raw(i32::try_from(stack.s3.child.id())?);
    send_signal(store, Signal::SIGSTOP)?;
    let thread = OnceLock::new();
    std::thread::scope(|s| -> Result<()> {
        let reader = s.spawn(|| -> Result<u8> {
            thread.get_or_init(gettid);
            let mut byte = [0];
            file.read_exact_at(&mut byte, 0)?;
            Ok(byte[0])
        });
        let reads =
            eventually(SOON, || waits_for_a_page(*thread.wait())).context("the read does not wait for the store");
        let setter = s.spawn(|| file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(5)));
        let replaced = reads.and_then(|()| {
            let waits = || Ok(hangs("fusefs-pages")? || hangs("fusefs-client")?);
            eventually(SOON, waits).context("no process waits for the page")?;
            sigkill(before)?;
            eventually(SOON, || Ok(wait_complete(&stack.clients[0])?.client != before)).context("no successor")
        });
        kill(store, Signal::SIGCONT)?;
        if replaced.is_err() {
            // Else the threads below, and with them this process, would wait for ever.
            let _ = umount2(stack.at(0), MntFlags::MNT_FORCE);
        }
        replaced?;
        ensure!(reader.join().map_err(|_| anyhow::anyhow!("the reader panicked"))?? == 7);
        setter.join().map_err(|_| anyhow::anyhow!("the setter panicked"))??;
        Ok(())
    })?;
    ensure!(fs::metadata(&path)?.modified()? == SystemTime::UNIX_EPOCH + Duration::from_secs(5));
    drop(file);
    ends_cleanly(&stack, 0)
}
