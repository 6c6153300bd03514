//! The server's side.

use super::protocol::{LOOK, NfsRole, SERVER_LOCK, export_at, is_mounted, lock_file};
use anyhow::{Result, ensure};
use nix::unistd::{Pid, setpgid};
use std::{
    fs::File,
    io::{Read, Write},
    os::{
        fd::AsFd,
        unix::{net::UnixStream, process::CommandExt},
    },
    path::{Path, PathBuf},
    process::Stdio,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::{Instant, interval};
use tokio_util::sync::CancellationToken;

/// How long an earlier server may take to make way.
const TURN_MAX: Duration = Duration::from_secs(30);

/// This process, as the only server of its mount.
pub struct SupervisedServer {
    supervisor: UnixStream,
    point: PathBuf,
    /// Known from the start to a restarted server, else once it serves.
    export: Arc<OnceLock<String>>,
    ended: CancellationToken,
    turn: File,
}

impl SupervisedServer {
    /// None: the mount that it was to resume is gone.
    pub(super) async fn begin(point: &Path, state: &Path, export: Option<String>) -> Result<Option<SupervisedServer>> {
        let server = SupervisedServer {
            supervisor: std::io::stdin().as_fd().try_clone_to_owned()?.into(),
            point: point.to_owned(),
            export: Arc::new(export.map(OnceLock::from).unwrap_or_default()),
            ended: CancellationToken::new(),
            turn: lock_file(state, SERVER_LOCK)?,
        };
        server.watch_supervisor()?;
        let (deadline, mut every) = (Instant::now() + TURN_MAX, interval(LOOK));
        while server.turn.try_lock().is_err() {
            ensure!(every.tick().await < deadline, "{}: another process serves this mount", state.display());
        }
        Ok(server.export.get().is_none_or(|export| is_mounted(export)).then_some(server))
    }

    /// False: it was restarted, and must not make a new mount.
    pub fn may_mount(&self) -> bool {
        self.export.get().is_none()
    }

    /// Tells the supervisor that the mount is served. The result waits until that asks for the unmount.
    pub fn serves(&self) -> impl Future<Output = ()> + use<> {
        if let Some(export) = export_at(&self.point) {
            self.export.get_or_init(|| export);
        }
        // Ctrl-Z, or a kill of the command's process group, must not reach it. An automounter needed it there so far.
        let _ = setpgid(Pid::this(), Pid::this());
        let _ = (&self.supervisor).write_all(&[1]); // the thread notices if the supervisor is gone
        self.ended.clone().cancelled_owned()
    }

    /// Replacing this process is no more than a kill of it, which the mount survives.
    fn watch_supervisor(&self) -> Result<()> {
        let (mut supervisor, program) = (self.supervisor.try_clone()?, std::env::current_exe()?);
        let (export, ended) = (self.export.clone(), self.ended.clone());
        std::thread::Builder::new().spawn(move || {
            while supervisor.read_exact(&mut [0]).is_ok() {
                ended.cancel();
            }
            let Some(export) = export.get() else { std::process::exit(1) };
            if !ended.is_cancelled() && is_mounted(export) {
                let error = NfsRole::Heir(export.clone()).command(&program).stdout(Stdio::null()).exec();
                tracing::error!(%error, "the supervisor is gone, and nothing will restart this NFS server");
            }
        })?;
        Ok(())
    }
}
