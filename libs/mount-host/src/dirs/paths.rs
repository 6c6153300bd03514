//! Where a mount keeps its journal (survives reboots) and its sockets (do not).

pub(super) use crate::point::state_key as key;
use nix::{
    fcntl::{Flock, FlockArg},
    unistd::geteuid,
};
use std::{
    fs::{DirBuilder, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// A process locks this file while it works in a state directory.
pub const LOCK: &str = "lock";

/// Directories of one mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dirs {
    /// Journal files.
    pub state: PathBuf,
    /// Sockets of keeper and supervisor.
    pub runtime: PathBuf,
}

impl Dirs {
    /// Socket of the keeper.
    pub fn keeper_socket(&self) -> PathBuf {
        keeper_socket(&self.runtime)
    }
    /// Socket of the supervisor.
    pub fn supervisor_socket(&self) -> PathBuf {
        supervisor_socket(&self.runtime)
    }
}

/// Socket of the keeper in a runtime directory.
pub fn keeper_socket(runtime: &Path) -> PathBuf {
    runtime.join("keeper.sock")
}

/// Socket of the supervisor in a runtime directory.
pub fn supervisor_socket(runtime: &Path) -> PathBuf {
    runtime.join("supervisor.sock")
}

/// Socket of the client in a runtime directory.
pub fn client_socket(runtime: &Path) -> PathBuf {
    runtime.join("client.sock")
}

/// Lock of a state directory, held while a process works there.
pub type Claim = Flock<File>;

/// Locks a state directory; None when another process has the lock.
pub fn lock(state: &Path) -> io::Result<Option<Claim>> {
    let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(state.join(LOCK))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(claim) => Ok(Some(claim)),
        Err((_, nix::errno::Errno::EAGAIN)) => Ok(None),
        Err((_, e)) => Err(e.into()),
    }
}

/// State directory that a mount at `point` uses unless told otherwise.
pub fn default_state(point: &Path) -> io::Result<PathBuf> {
    Ok(state_root()?.join(key(point, 0)))
}

/// Where this user's mounts keep their state unless told otherwise.
pub fn state_root() -> io::Result<PathBuf> {
    if geteuid().is_root() {
        return Ok("/var/lib/fusefs/mounts".into());
    }
    let var = |name| std::env::var_os(name).map(PathBuf::from).filter(|p| p.is_absolute());
    var("XDG_STATE_HOME")
        .or_else(|| Some(var("HOME")?.join(".local/state")))
        .map(|p| p.join("fusefs/mounts"))
        .ok_or_else(|| io::Error::other("neither XDG_STATE_HOME nor HOME is set; give --state-dir"))
}

/// Makes a directory that only this user can enter, parents included; an error when another user owns it.
pub(crate) fn make(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let found = std::fs::symlink_metadata(path)?;
    if !found.is_dir() || found.uid() != geteuid().as_raw() {
        return Err(io::Error::other(format!("{} is not a directory of this user", path.display())));
    }
    std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o700))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_stable_and_fit_into_a_socket_address() {
        assert_eq!(key(Path::new("/mnt/home"), 0), "home-7809156d81d58d63".to_owned());
        let long = PathBuf::from("/").join("x".repeat(255));
        let socket = supervisor_socket(&PathBuf::from("/run/user/4294967295/fusefs").join(key(&long, 7)));
        assert!(socket.as_os_str().len() < 108, "{}", socket.display());
    }

    #[test]
    fn a_state_directory_has_one_supervisor() {
        let dir = tempfile::tempdir().unwrap();
        let first = lock(dir.path()).unwrap().unwrap();
        assert!(lock(dir.path()).unwrap().is_none());
        drop(first);
        assert!(lock(dir.path()).unwrap().is_some());
    }
}
