//! Signals for tests that pause a process.

use anyhow::{Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs, thread,
    time::{Duration, Instant},
};

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a signal, and for SIGSTOP waits until it has taken effect. Linux wakes only one thread for the signal, and the
/// others keep serving requests until that thread gets a CPU. Without `/proc`, this function does not wait.
#[allow(clippy::disallowed_methods)] // a process that need not be a child has no event to wait for
pub fn send_signal(pid: Pid, signal: Signal) -> Result<()> {
    kill(pid, signal)?;
    let deadline = Instant::now() + STOP_TIMEOUT;
    while signal == Signal::SIGSTOP && !is_stopped(&thread_states(pid)) {
        ensure!(Instant::now() < deadline, "process {pid} has not stopped after {STOP_TIMEOUT:?}");
        thread::sleep(Duration::from_micros(200));
    }
    Ok(())
}

/// The first thread that stops marks all others, so none of them returns to user space. A process whose threads are all
/// blocked in the kernel, or have exited, runs no more code either.
fn is_stopped(states: &[char]) -> bool {
    states.iter().any(|state| matches!(state, 'T' | 't')) || states.iter().all(|state| matches!(state, 'D' | 'Z' | 'X'))
}

/// Returns the state of each thread, as `ps` shows it.
fn thread_states(pid: Pid) -> Vec<char> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    stats.filter_map(|stat| stat.rsplit_once(") ")?.1.chars().next()).collect()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use anyhow::Context;
    use std::{
        io::{Read, Write},
        process::{Command, Stdio},
    };

    #[test]
    fn a_process_has_stopped_when_sigstop_returns() -> Result<()> {
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        // After its first reply, `cat` no longer waits for the disk.
        child.stdin.as_mut().context("no input")?.write_all(b"x")?;
        child.stdout.as_mut().context("no output")?.read_exact(&mut [0])?;
        let pid = Pid::from_raw(child.id().try_into()?);
        let result = (0..200).try_for_each(|_| {
            send_signal(pid, Signal::SIGSTOP)?;
            let states = thread_states(pid);
            ensure!(states == ['T'], "the states are {states:?}");
            send_signal(pid, Signal::SIGCONT)
        });
        child.kill()?;
        child.wait()?;
        result
    }
}
