//! Where the sockets of this user's mounts are. Root's are always in `/run/fusefs`.
//!
//! A mount outlives the logout of its user, and `$XDG_RUNTIME_DIR` does not: logind removes it, and then no command
//! would find the mount's processes. So the sockets are beside the journals, in the user's state directory.

use super::paths;
use crate::sys;
use nix::unistd::{User, geteuid};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Where sockets of this user's mounts may be.
pub(crate) fn runtime_roots() -> Vec<PathBuf> {
    if geteuid().is_root() { vec![runtime_root()] } else { roots() }
}

/// Where sockets of new mounts are. Root's place never depends on the environment.
pub(super) fn runtime_root() -> PathBuf {
    let uid = geteuid();
    if uid.is_root() {
        return "/run/fusefs".into();
    }
    root_for_new()
}

/// Directories in which an ordinary user's mount may have its sockets, those for new mounts first.
fn roots() -> Vec<PathBuf> {
    for_new().into_iter().chain(in_account_home()).collect()
}

/// The place in the home directory of the user's account, if `$HOME` is not set: umount(8) removes it for its helpers.
fn in_account_home() -> Option<PathBuf> {
    if std::env::var_os("HOME").is_some() {
        return None;
    }
    Some(User::from_uid(geteuid()).ok()??.dir.join(".local/state/fusefs/run"))
}

/// The state directory; without a home, or when it takes no sockets, a directory in /tmp.
fn for_new() -> Vec<PathBuf> {
    let state = paths::state_root().ok().map(|mounts| mounts.with_file_name("run"));
    state.into_iter().chain([PathBuf::from(format!("/tmp/fusefs-{}", geteuid()))]).collect()
}

/// Directory for the sockets of an ordinary user's new mount.
fn root_for_new() -> PathBuf {
    let mut all = for_new();
    let last = all.pop().unwrap_or_default();
    all.into_iter().find(|root| takes_sockets(root)).unwrap_or(last)
}

/// Whether the file system of `root` has sockets (some network file systems do not).
fn takes_sockets(root: &Path) -> bool {
    if paths::make(root).is_err() {
        return false;
    }
    let trial = root.join(format!("trial-{}", std::process::id()));
    let taken = sys::listener(&trial).is_ok();
    let _ = fs::remove_file(&trial); // there is none when it was refused
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_where_a_directory_can_be_however_long_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("run");
        assert!(takes_sockets(&root));
        assert_eq!(fs::read_dir(&root).unwrap().count(), 0, "the trial leaves nothing");
        let long = dir.path().join("x".repeat(200));
        assert!(takes_sockets(&long));
        let listener = sys::listener(&long.join("socket")).unwrap();
        assert!(sys::connect_to(&long.join("socket")).is_ok());
        drop(listener);
        fs::write(dir.path().join("file"), b"").unwrap();
        assert!(!takes_sockets(&dir.path().join("file")));
    }
}
