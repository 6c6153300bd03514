//! A keeper vouches for its mounts while their supervisor or node plugin, which normally does, has stopped
//! (`docs/design/eviction.md`). That process keeps postponing a timer that the keeper polls, so neither wakes or blocks
//! the other. The keeper leaves the network to a child process.

use super::{Channel, KeptItem};
use crate::sys::{self, now_ms};
use nix::{
    poll::PollFlags,
    sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags},
};
use std::{
    io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::Duration,
};

/// The name under which a keeper gets the timer. Earlier keepers store it like any item.
pub(super) const HEARTBEAT: &str = "heartbeat";
/// Longer than a restart takes, and far below the shortest `--evict-after`.
const MISSED: Duration = Duration::from_secs(8);
/// Between two looks at a timer that has expired.
const LOOK_MS: u64 = 2_000;

/// The side of the supervisor or node plugin.
#[derive(Debug)]
pub struct Heartbeat(TimerFd);

impl Heartbeat {
    /// One that has just beaten.
    pub fn new() -> io::Result<Heartbeat> {
        let heartbeat = Heartbeat(TimerFd::new(ClockId::CLOCK_MONOTONIC, TimerFlags::TFD_CLOEXEC)?);
        heartbeat.beat();
        Ok(heartbeat)
    }

    /// Has this keeper watch it, in place of any earlier one.
    pub fn give(&self, keeper: &Channel) -> io::Result<()> {
        keeper.put(HEARTBEAT, &KeptItem { bytes: Vec::new(), fd: Some(sys::duplicate(&self.0)?) })
    }

    /// This process runs.
    pub fn beat(&self) {
        // After a failure the keeper vouches without need, which is harmless.
        let _ = self.0.set(Expiration::OneShot(MISSED.into()), TimerSetTimeFlags::empty());
    }
}

/// The keeper's side.
pub(super) struct HeartbeatWatch {
    socket: PathBuf,
    timer: Option<OwnedFd>,
    /// `fusefs keeper-vouch`, and its pidfd. It ends with the keeper's socket.
    voucher: Option<(Child, OwnedFd)>,
    /// When to look again; None while the timer has not expired.
    pub look_at_ms: Option<u64>,
}

impl HeartbeatWatch {
    pub fn new(socket: &Path) -> HeartbeatWatch {
        HeartbeatWatch { socket: socket.to_owned(), timer: None, voucher: None, look_at_ms: None }
    }

    pub fn watch(&mut self, timer: Option<OwnedFd>) {
        self.timer = timer;
    }

    /// What to poll. An expired timer stays readable, so it is left out.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.timer.as_ref().filter(|_| self.look_at_ms.is_none()).map(AsFd::as_fd)
    }

    /// Starts or ends the voucher.
    pub fn look(&mut self) {
        if self.look_at_ms.is_some_and(|at| at > now_ms()) {
            return;
        }
        let has_expired = |timer: &OwnedFd| sys::readiness(timer.as_fd(), PollFlags::POLLIN, 0).is_some();
        let is_needed = self.timer.as_ref().is_some_and(has_expired);
        self.look_at_ms = is_needed.then(|| now_ms() + LOOK_MS);
        if let Some((mut child, pidfd)) = self.voucher.take_if(|(_, pidfd)| !is_needed || sys::ended(pidfd.as_fd())) {
            // Both fail if it has ended, and was collected together with a supervisor.
            let _ = sys::kill(pidfd.as_fd()).and_then(|()| child.wait());
        }
        if is_needed && self.voucher.is_none() {
            self.voucher = self.start().inspect_err(|e| eprintln!("fusefs keeper: cannot vouch: {e}")).ok();
        }
    }

    fn start(&self) -> io::Result<(Child, OwnedFd)> {
        let exe = sys::executable(Path::new("/proc/self/exe"))?;
        let mut command = sys::command(exe.as_fd());
        command.arg("keeper-vouch").arg("--socket").arg(&self.socket);
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
        let pidfd = sys::pidfd(child.id())?;
        Ok((child, pidfd))
    }
}
