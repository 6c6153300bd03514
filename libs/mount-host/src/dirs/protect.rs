//! The protected directory underneath a mount: made unwritable before the mount, and writable again as soon as nothing
//! is mounted there. A file in the state directory tells which directory that is, also after a crash.

use super::paths;
use crate::point::{copies, mountinfo, set_immutable};
use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// File in a state directory: path of the mount point that is unwritable because of a mount of ours.
const PROTECTED: &str = "protected";

/// Notes that the mount which works in `state` is responsible for its protected mount point.
pub(crate) fn note(state: &Path, point: &Path) {
    let _ = std::fs::write(state.join(PROTECTED), point.as_os_str().as_bytes()); // cleared by hand then
}

/// Whether an earlier mount has protected a mount point: one that was killed, or that was detached and is still in use.
/// The next mount there finds the directory unwritable already, and is responsible for it, too.
pub(crate) fn is_noted(point: &Path) -> bool {
    !notes(point).is_empty()
}

/// State directories of this user with a note about a mount point.
fn notes(point: &Path) -> Vec<PathBuf> {
    let entries = paths::state_root().and_then(std::fs::read_dir);
    let states = entries.into_iter().flatten().flatten().map(|e| e.path());
    states.filter(|state| noted(state).is_some_and(|p| p == point)).collect()
}

fn noted(state: &Path) -> Option<PathBuf> {
    std::fs::read(state.join(PROTECTED)).ok().map(|path| PathBuf::from(OsStr::from_bytes(&path)))
}

/// If a mount that worked in `state` made the directory underneath unwritable, makes it writable again, unless
/// something is mounted there.
pub(crate) fn release(state: &Path) {
    let Some(point) = noted(state) else { return };
    let mounted = mountinfo::read().map_or(true, |l| mountinfo::at(&l, &point).is_some());
    if mounted {
        return; // another mount lies there now, and has a note of its own
    }
    let marker = state.join(PROTECTED);
    match set_immutable(&point, false) {
        Ok(_) => drop(std::fs::remove_file(marker)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => drop(std::fs::remove_file(marker)), // gone with the directory
        Err(error) => tracing::warn!(%error, point = %point.display(), "stays unwritable; see: chattr -i"),
    }
}

/// Makes a mount point writable again on which nothing is mounted, when no process of its last mount is left to do it.
/// True if that was necessary.
pub fn release_point(point: &Path) -> bool {
    let states = notes(point);
    states.iter().for_each(|state| release(state));
    !states.is_empty() && !is_noted(point)
}

/// Releases the mount point as soon as it is unmounted. The mount's processes may live on much longer: for its last
/// data, for files that are still open in a detached mount, or for a copy in a container.
pub(crate) fn release_when_unmounted(state: &Path, point: &Path) {
    if noted(state).is_none() {
        return;
    }
    let Some(device) = copies::device(point) else { return release(state) };
    let (state, point) = (state.to_owned(), point.to_owned());
    let watch = move || match copies::wait_unmounted(&point, &device) {
        Ok(()) => release(&state),
        Err(error) => tracing::debug!(%error, "the mount point is released when the mount has ended"),
    };
    // Without a thread the end of the mount releases it.
    let _ = std::thread::Builder::new().name("unmounted".into()).spawn(watch);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_stays_while_something_is_mounted_and_goes_with_the_directory() {
        let state = tempfile::tempdir().unwrap();
        note(state.path(), Path::new("/proc"));
        release(state.path());
        assert_eq!(noted(state.path()), Some("/proc".into()));
        note(state.path(), Path::new("/no/such/directory"));
        release(state.path());
        assert_eq!(noted(state.path()), None);
    }
}
