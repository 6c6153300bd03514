//! Starts keeper and client, and ends them.

use crate::{
    dirs::Dirs,
    items::ClientRecord,
    keeper::{Channel, Heartbeat, Store},
    sys::{self, now_ms},
};
use std::{
    ffi::OsString,
    io,
    os::{
        fd::{AsFd, BorrowedFd, OwnedFd},
        unix::process::CommandExt,
    },
    process::{Child, ExitStatus, Stdio},
};

/// A process that is watched; `child` only if this process started it.
pub(super) struct WatchedProcess {
    pub pid: u32,
    pub pidfd: OwnedFd,
    child: Option<Child>,
}

impl WatchedProcess {
    fn of(child: Child) -> io::Result<WatchedProcess> {
        Ok(WatchedProcess { pid: child.id(), pidfd: sys::pidfd(child.id())?, child: Some(child) })
    }

    /// A process that another supervisor started; None when it is gone.
    pub fn adopt(record: &ClientRecord) -> Option<WatchedProcess> {
        let pidfd = sys::pidfd(record.pid).ok()?;
        // The fd first: if the record still fits now, the fd is that process.
        record.alive().then_some(WatchedProcess { pid: record.pid, pidfd, child: None })
    }

    /// Exit status of a process that has ended; None for adopted ones.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut().and_then(|c| c.wait().ok())
    }

    pub fn kill(&self) {
        if let Err(error) = sys::kill(self.pidfd.as_fd()) {
            tracing::debug!(pid = self.pid, %error, "kill");
        }
    }

    /// SIGKILL and reap.
    pub fn end(mut self) {
        self.kill();
        let _ = self.status();
    }
}

/// The keeper and the connection over which it was started.
pub(super) struct KeeperProcess {
    pub pidfd: OwnedFd,
    pub since_ms: u64,
    pub channel: Channel,
    pub heartbeat: Heartbeat,
    child: Option<Child>,
}

impl KeeperProcess {
    /// Starts a keeper. It replies on the connection that it inherits, so the supervisor need not wait for its socket.
    pub fn start(exe: BorrowedFd<'_>, dirs: &Dirs, common: &[OsString]) -> io::Result<KeeperProcess> {
        let ((ours, theirs), heartbeat) = (sys::pair()?, Heartbeat::new()?);
        let mut command = sys::command(exe);
        command.arg("keeper").arg("--socket").arg(dirs.keeper_socket()).args(common);
        let child =
            command.stdin(Stdio::from(theirs)).stdout(Stdio::null()).process_group(0).current_dir("/").spawn()?;
        let pidfd = sys::pidfd(child.id())?;
        Ok(KeeperProcess { pidfd, since_ms: now_ms(), channel: Channel::new(ours), heartbeat, child: Some(child) })
    }

    /// Takes over the keeper that is there already.
    pub fn adopt(channel: Channel) -> io::Result<KeeperProcess> {
        let (pid, _) = sys::peer(channel.as_fd())?;
        Ok(KeeperProcess {
            pidfd: sys::pidfd(pid)?,
            since_ms: now_ms(),
            channel,
            heartbeat: Heartbeat::new()?,
            child: None,
        })
    }

    /// Hands everything over and asks to be watched; with the last reply the keeper has it all.
    pub fn entrust(
        &self,
        store: &Store,
        exe: BorrowedFd<'_>,
        stdin: Option<BorrowedFd<'_>>,
        args: &[OsString],
    ) -> io::Result<()> {
        for (name, item) in store.iter() {
            self.channel.put(name, item)?;
        }
        self.heartbeat.give(&self.channel)?;
        let own = sys::pidfd(std::process::id())?;
        self.channel.watch(own.as_fd(), exe, stdin, args)
    }

    /// Kills a keeper that does not respond: it must not start another supervisor.
    pub fn kill(mut self) {
        if let Err(error) = sys::kill(self.pidfd.as_fd()) {
            tracing::debug!(%error, "killing the keeper");
        }
        self.reap();
    }

    /// Ends the keeper; its copies are closed when this returns.
    pub fn end(mut self) {
        if let Err(error) = self.channel.end() {
            tracing::debug!(%error, "the keeper is gone already");
        }
        match &mut self.child {
            Some(child) => drop(child.wait()),
            None => drop(sys::readiness(self.pidfd.as_fd(), nix::poll::PollFlags::POLLIN, 2_000)),
        }
    }

    /// Collects a keeper that has died.
    pub fn reap(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.wait();
        }
    }
}

/// What the command line of each client ends with.
#[derive(Clone, Copy)]
pub(super) struct ClientArgs<'a> {
    /// Arguments for every process of the mount (logging).
    pub common: &'a [OsString],
    /// Words for users who look at ps.
    pub labels: &'a [OsString],
}

/// Starts a client from an executable. `candidate`: it ends when it cannot go on with the mount, because the old
/// executable may be able to.
pub(super) fn start_client(
    exe: BorrowedFd<'_>,
    dirs: &Dirs,
    args: ClientArgs<'_>,
    candidate: bool,
) -> io::Result<WatchedProcess> {
    let mut command = sys::command(exe);
    command.arg("client").arg("--runtime").arg(&dirs.runtime).args(candidate.then_some("--candidate"));
    command.args(args.common).arg("--").args(args.labels);
    let child = command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).current_dir("/").spawn()?;
    WatchedProcess::of(child)
}

/// Starts `fusefs vouch`, which ends when the supervisor's socket does.
pub(super) fn start_voucher(exe: BorrowedFd<'_>, dirs: &Dirs, common: &[OsString]) -> io::Result<WatchedProcess> {
    let mut command = sys::command(exe);
    command.arg("vouch").arg("--runtime").arg(&dirs.runtime).args(common);
    WatchedProcess::of(command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).current_dir("/").spawn()?)
}
