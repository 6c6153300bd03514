//! What the supervisor and the server of an NFS mount agree on. The server's standard input is a socket between them:
//! a byte from the server says that it serves, and one from the supervisor asks for the unmount.

use crate::point::nfs;
use anyhow::{Context, Result};
use std::{
    env,
    fs::{DirBuilder, File},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
    process::Command,
    time::Duration,
};

/// Between two looks at a lock.
pub(super) const LOOK: Duration = Duration::from_millis(100);
/// Locked by the supervisor that a user has started. It is empty until its server has served.
pub(super) const COMMAND_LOCK: &str = "nfs-command";
/// Locked by the server, from before its cluster starts.
pub(super) const SERVER_LOCK: &str = "nfs-server";
const ROLE: &str = "FUSEFS_NFS_ROLE";

/// Why the program was started again with the same arguments.
pub(super) enum NfsRole {
    /// To serve. With an export it only resumes that mount.
    Server(Option<String>),
    /// To supervise the mount of this export in the place of a killed command.
    Heir(String),
}

impl NfsRole {
    pub(super) fn of_this_process() -> Option<NfsRole> {
        Some(match env::var(ROLE).ok()?.split_once(':')? {
            ("server", "") => NfsRole::Server(None),
            ("server", export) => NfsRole::Server(Some(export.into())),
            (_, export) => NfsRole::Heir(export.into()),
        })
    }

    pub(super) fn command(&self, program: &Path) -> Command {
        let role = match self {
            NfsRole::Server(export) => format!("server:{}", export.as_deref().unwrap_or_default()),
            NfsRole::Heir(export) => format!("heir:{export}"),
        };
        // The file may have been removed or replaced since, and Linux still has the one that runs.
        let running = Path::new("/proc/self/exe");
        let mut command = Command::new(if program.exists() { program } else { running });
        command.args(env::args_os().skip(1)).env(ROLE, role);
        command
    }
}

/// Opens a lock file in the state directory.
pub(super) fn lock_file(state: &Path, name: &str) -> Result<File> {
    let open = |()| File::options().write(true).create(true).truncate(false).mode(0o600).open(state.join(name));
    let file = DirBuilder::new().recursive(true).mode(0o700).create(state).and_then(open);
    file.with_context(|| format!("opening {}", state.join(name).display()))
}

/// The export that is mounted there.
pub(super) fn export_at(point: &Path) -> Option<String> {
    Some(nfs::find(point).ok()??.1)
}

/// Whether the kernel still has it, also detached or moved. An unreadable mount table is no reason to abandon it.
pub(super) fn is_mounted(export: &str) -> bool {
    nfs::is_in_use(export).unwrap_or(true)
}
