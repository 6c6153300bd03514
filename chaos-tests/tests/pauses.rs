//! Calls that wait on a real mount: a freeze is no error, and a kill ends the wait.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::{
    replay::nemesis::pause,
    stack::{MountedClient, Stack, eventually},
};
use fusefs_local_cluster::{Shape, send_signal};
use nix::{sys::signal::Signal, unistd::Pid};
use std::{
    fs::{self, File},
    io::Write,
    process::Command,
    time::Duration,
};

const SOON: Duration = Duration::from_secs(30);
/// Too many bytes to travel inline.
const OBJECT: &[u8] = &[7; 1 << 20];

fn stack() -> Result<Stack> {
    let stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home"])?;
    Ok(stack)
}

fn signal_store(stack: &Stack, signal: Signal) -> Result<()> {
    send_signal(Pid::from_raw(stack.s3.child.id().try_into()?), signal)
}

/// Whether a process or thread is in the system call with this number.
fn is_in(task: impl std::fmt::Display, call: libc::c_long) -> Result<bool> {
    Ok(fs::read_to_string(format!("/proc/{task}/syscall"))?.starts_with(&format!("{call} ")))
}

/// Checks: SEMANTICS suspended-machines.
#[test]
fn a_close_outlasts_a_freeze_that_is_longer_than_its_timeouts() -> Result<()> {
    const TIMEOUT: u64 = 8;
    let (mut stack, timeout) = (stack()?, TIMEOUT.to_string());
    stack.mount_supervised("home", &["--no-protect", "--close-timeout", &timeout, "--io-timeout", &timeout], &[])?;
    let mut file = File::create(stack.at(0).join("f"))?;
    let frozen = stack.clients[0].serving()?;
    signal_store(&stack, Signal::SIGSTOP)?;
    file.write_all(OBJECT)?;
    let (tell, thread) = std::sync::mpsc::channel();
    let closing = std::thread::spawn(move || {
        tell.send(nix::unistd::gettid())?;
        nix::unistd::close(file).context("close")
    });
    let thread = thread.recv()?;
    eventually(SOON, || is_in(thread, libc::SYS_close))?;
    pause(Duration::from_millis(200)); // the client reads the request

    MountedClient::signal(&frozen, Signal::SIGSTOP)?;
    pause(Duration::from_secs(TIMEOUT + 1));
    let was_waiting = !closing.is_finished();
    MountedClient::signal(&frozen, Signal::SIGCONT)?;
    pause(Duration::from_millis(200)); // the client's timers come before the store's reply
    signal_store(&stack, Signal::SIGCONT)?;
    closing.join().map_err(|_| anyhow!("a panic"))??;
    ensure!(was_waiting, "the close had ended before the freeze");
    let other = stack.mount("home", &[])?;
    ensure!(fs::read(stack.at(other).join("f"))? == OBJECT);
    Ok(())
}

/// Linux sends no INTERRUPT for direct I/O.
/// Checks: SEMANTICS signals.
#[test]
fn sigkill_ends_a_direct_reader_while_the_store_hangs() -> Result<()> {
    let mut stack = stack()?;
    let (writer, other) = (stack.mount("home", &[])?, stack.mount_supervised("home", &["--no-protect"], &[])?);
    fs::write(stack.at(writer).join("f"), OBJECT)?;
    let path = stack.at(other).join("f");
    signal_store(&stack, Signal::SIGSTOP)?;
    let from = format!("if={}", path.display());
    let mut reader = Command::new("dd").args([&from, "of=/dev/null", "iflag=direct", "bs=1M"]).spawn()?;
    let status = format!("/proc/{}/status", reader.id());
    eventually(SOON, || Ok(is_in(reader.id(), libc::SYS_read)? && fs::read_to_string(&status)?.contains("State:\tD")))?;
    reader.kill()?;
    let ended = eventually(SOON, || Ok(reader.try_wait()?.is_some()));
    signal_store(&stack, Signal::SIGCONT)?;
    ended.context("the killed reader is still there")?;
    ensure!(fs::read(path)? == OBJECT);
    Ok(())
}
