//! Keeps other local users out of a server's data directory, whose logs and blobs hold the data of private files.

use std::{
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::PermissionsExt,
    path::Path,
};

/// The mode bit of directories that users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Whether no server has run in this data directory.
#[must_use]
pub fn is_unused(dir: &Path) -> bool {
    fs::read_dir(dir.join("raft")).map_or(true, |mut entries| entries.next().is_none())
}

/// Creates the directory if it is missing, and takes all rights from its group and from others.
///
/// A directory that is shared, or that belongs to another user as the root of a Kubernetes volume does, keeps its mode.
/// Then the subdirectories `inner` are closed to others instead; the group is the owner's way to grant access.
///
/// # Errors
/// A directory cannot be created or closed.
pub fn make_private(dir: &Path, inner: &[&str]) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    if fs::metadata(dir)?.permissions().mode() & STICKY == 0 {
        match remove_rights(dir, 0o077) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            done => return done,
        }
    }
    inner.iter().map(|name| dir.join(name)).try_for_each(|dir| {
        fs::create_dir_all(&dir)?;
        remove_rights(&dir, 0o007)
    })
}

fn remove_rights(dir: &Path, rights: u32) -> io::Result<()> {
    let mode = fs::metadata(dir)?.permissions().mode();
    if mode & rights == 0 { Ok(()) } else { fs::set_permissions(dir, Permissions::from_mode(mode & !rights)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_directory_keeps_its_mode_and_gets_closed_subdirectories() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        fs::set_permissions(dir.path(), Permissions::from_mode(0o1777)).unwrap();
        make_private(dir.path(), &["raft"]).unwrap();
        assert_eq!((mode(dir.path()), mode(&dir.path().join("raft")) & 0o007), (0o1777, 0));
    }
}
