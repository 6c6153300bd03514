//! The supervisor's side.

use super::protocol::{COMMAND_LOCK, LOOK, NfsRole, export_at, is_mounted, lock_file};
use crate::end_signals::EndSignals;
use anyhow::{Context, Result, bail, ensure};
use futures::{
    FutureExt,
    future::{BoxFuture, Fuse},
};
use nix::unistd::{Pid, setpgid};
use std::{
    fs::File,
    os::{
        fd::OwnedFd,
        unix::{fs::MetadataExt, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
    process::{Child, Command},
    time::{Instant, interval, sleep_until},
};

/// How long the command of a mount that was just unmounted may take to end.
const TURN_MAX: Duration = Duration::from_secs(5);
/// Longest pause before the next try of a server that fails to start.
const PAUSE_MAX: Duration = Duration::from_secs(5);

struct NfsSupervisor<'a> {
    point: &'a Path,
    program: PathBuf,
    settled: (&'a str, String),
    /// See [`COMMAND_LOCK`]. An heir does not hold it, and makes way for a command that does.
    command: File,
    is_heir: bool,
    /// The mount, once it has been served.
    export: Option<String>,
    signals: EndSignals,
    parent: Fuse<BoxFuture<'static, ()>>,
    /// The unmount was asked for.
    is_ending: bool,
    /// Before the next restart.
    pause: Duration,
}

/// Runs servers until the unmount. `inherited`: the export of an heir.
pub(super) async fn run(
    point: &Path,
    state: &Path,
    settled: (&str, String),
    inherited: Option<String>,
    parent: Option<BoxFuture<'static, ()>>,
) -> Result<()> {
    let (command, is_heir) = (lock_file(state, COMMAND_LOCK)?, inherited.is_some());
    if !is_heir {
        let (deadline, mut every) = (Instant::now() + TURN_MAX, interval(LOOK));
        while command.try_lock().is_err() {
            ensure!(every.tick().await < deadline, "{}: another process serves this mount", state.display());
        }
        command.set_len(0)?;
    }
    let supervisor = NfsSupervisor {
        point,
        program: std::env::current_exe()?,
        settled,
        command,
        is_heir,
        export: inherited,
        signals: EndSignals::new()?,
        parent: parent.map_or_else(Fuse::terminated, FutureExt::fuse),
        is_ending: false,
        pause: Duration::ZERO,
    };
    supervisor.supervise().await
}

impl NfsSupervisor<'_> {
    async fn supervise(mut self) -> Result<()> {
        let earlier = export_at(self.point);
        while self.has_turn().await {
            let status = match self.start() {
                Ok((server, socket)) => self.watch(server, socket).await?,
                Err(error) if self.export.is_none() => return Err(error),
                Err(error) => {
                    tracing::error!("{error:#}");
                    None
                }
            };
            // The first server may have mounted and not said so.
            self.export = self.export.take().or_else(|| export_at(self.point).filter(|_| earlier.is_none()));
            if !self.export.as_deref().is_some_and(is_mounted) {
                return status.map_or(Ok(()), pass_on);
            }
            let is_removed = self.command.metadata().is_ok_and(|file| file.nlink() == 0);
            ensure!(!is_removed, "the state directory is gone, so {} can only be unmounted", self.point.display());
            status.inspect(|status| tracing::warn!("the NFS server has ended ({status}); restarting it"));
            sleep_until(Instant::now() + self.pause).await;
            self.pause = (2 * self.pause).clamp(LOOK, PAUSE_MAX);
        }
        Ok(())
    }

    /// Whether a user has run the command again.
    fn is_displaced(&self) -> bool {
        self.is_heir && self.command.try_lock_shared().map(|()| self.command.unlock()).is_err()
    }

    /// An heir stands by while a new command starts, as that may fail. False: the new one serves.
    async fn has_turn(&self) -> bool {
        while self.is_displaced() {
            sleep_until(Instant::now() + LOOK).await;
            if self.command.metadata().is_ok_and(|file| file.len() > 0) && self.is_displaced() {
                return false;
            }
        }
        true
    }

    fn start(&self) -> Result<(Child, UnixStream)> {
        let (own, servers) = std::os::unix::net::UnixStream::pair()?;
        own.set_nonblocking(true)?;
        let mut command = NfsRole::Server(self.export.clone()).command(&self.program);
        command.stdin(OwnedFd::from(servers)).env(self.settled.0, &self.settled.1);
        if self.export.is_some() {
            command.stdout(Stdio::null()).process_group(0); // a script has read the announcement already
        }
        Ok((Command::from(command).spawn().context("starting the NFS server")?, UnixStream::from_std(own)?))
    }

    /// Waits for the end of a server. None: it was ended for that of a new command.
    async fn watch(&mut self, mut server: Child, mut socket: UnixStream) -> Result<Option<ExitStatus>> {
        let (mut is_starting, mut is_told) = (true, false);
        loop {
            if self.is_ending && !std::mem::replace(&mut is_told, true) {
                let _ = socket.write_u8(1).await; // if the server is gone, the next one is told
            }
            tokio::select! {
                biased;
                said = socket.read_u8(), if is_starting => {
                    is_starting = false;
                    if said.is_ok() {
                        self.note_served();
                    }
                }
                () = self.signals.next() => {
                    if is_starting && (self.is_ending || export_at(self.point).is_none()) {
                        server.kill().await?;
                        bail!("interrupted; a mount left at {} waits for the same command", self.point.display());
                    }
                    self.is_ending = true;
                }
                () = &mut self.parent => self.is_ending = true,
                status = server.wait() => return Ok(Some(status?)),
                () = sleep_until(Instant::now() + 5 * LOOK), if self.is_heir => {
                    if self.is_displaced() {
                        server.kill().await?;
                        return Ok(None);
                    }
                }
            }
        }
    }

    fn note_served(&mut self) {
        (self.export, self.pause) = (self.export.take().or_else(|| export_at(self.point)), LOOK);
        if !self.is_heir {
            let _ = self.command.set_len(1); // else an heir goes on standing by
        }
        // A mount in the background leaves the automounter's group, as its server does.
        if std::env::args_os().any(|word| word == "--announce") {
            let _ = setpgid(Pid::this(), Pid::this());
        }
    }
}

/// A server that has failed has said why.
fn pass_on(status: ExitStatus) -> Result<()> {
    match status.code() {
        Some(0) => Ok(()),
        Some(code) => std::process::exit(code),
        None => bail!("the NFS server has ended ({status})"),
    }
}
