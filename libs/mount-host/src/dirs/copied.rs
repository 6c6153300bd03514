//! Marks a journal that was written on another machine, so that no mount replays it or ends its session.

use fusefs_types::MountId;
use std::{
    io,
    path::{Path, PathBuf},
};

/// It names the journal's mount, so it says nothing about the next journal there. Parking moves it by its prefix.
pub(super) fn path(dir: &Path) -> PathBuf {
    dir.join("journal.copied")
}

/// Marks the journal of this mount.
pub fn mark(dir: &Path, mount: MountId) -> io::Result<()> {
    if is_marked(dir, mount) { Ok(()) } else { std::fs::write(path(dir), mount.to_string()) }
}

/// Whether the journal of this mount is marked.
pub fn is_marked(dir: &Path, mount: MountId) -> bool {
    std::fs::read_to_string(path(dir)).is_ok_and(|marked| marked == mount.to_string())
}
