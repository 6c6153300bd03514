//! Where a path is: in which volume, and which inode it has there.

use crate::Observer;
use anyhow::{Context, Result, anyhow, bail};
use fusefs_mount_host::{
    control,
    items::names,
    point::{FoundMount, SUBTYPE, find_mount, mountinfo},
    sys,
};
use fusefs_types::Ino;
use std::{
    fs::{File, Metadata},
    io::ErrorKind,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// A file or directory in a mounted volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Place {
    /// Where the volume is mounted.
    pub point: PathBuf,
    /// Name of the volume.
    pub volume: String,
    /// Directory of the volume that is mounted; empty = all of it.
    pub part: String,
    /// Inode. [`Ino::ROOT`] is the mounted directory, where only `part` tells which that is.
    pub ino: Ino,
}

/// Looks at the path, which may wait as each access does. A symbolic link is not followed.
pub fn find(path: &Path) -> Result<Place> {
    let found = std::fs::symlink_metadata(path).with_context(|| path.display().to_string())?;
    let device = format!("{}:{}", nix::sys::stat::major(found.dev()), nix::sys::stat::minor(found.dev()));
    let lines = mountinfo::read().context("reading what is mounted")?;
    let kind = format!("fuse.{SUBTYPE}");
    let Some(line) = lines.iter().find(|line| line.kind == kind && line.device == device) else {
        bail!("{} is not in a volume of fusefs", path.display())
    };
    let source = line.source.trim_start_matches("fusefs#");
    let (volume, part) = source.split_once('/').unwrap_or((source, ""));
    let mut ino = inode(path, &found);
    // The mounted directory may have been renamed.
    if ino == Ino::ROOT
        && !part.is_empty()
        && let Some(Ok(root)) = control::item(&line.point, names::ROOT).map(<[u8; 8]>::try_from)
    {
        ino = Ino(u64::from_le_bytes(root));
    }
    Ok(Place { point: line.point.clone(), volume: volume.into(), part: part.into(), ino })
}

/// Like [`find`], for commands that query the servers about the path: first the mount sends its write-behind operations
/// to the path's partition, as far as this user may have it do so.
pub fn find_settled(observer: &dyn Observer, path: &Path) -> Result<Place> {
    let place = find(path)?;
    let dir = if path.is_dir() { path } else { path.parent().filter(|dir| dir.is_dir()).unwrap_or(Path::new(".")) };
    // Without it the reply may be 20 ms old. The mount reports a loss once, so no program would learn of it any more.
    if let Ok(Err(error)) = File::open(dir).map(|dir| dir.sync_all()) {
        let dir = dir.display();
        observer.notice(&format!("warning: changes in {dir} may be lost (fsync: {error}); `fusefs status` says more"));
    }
    Ok(place)
}

/// The inode of a path in a volume. `found`: what lstat says, which is another number on a mount with `inode32`.
pub fn inode(path: &Path, found: &Metadata) -> Ino {
    // Where the call is forbidden, such another number is that of no inode, until numbers are shown twice.
    Ino(sys::fuse_node(path).unwrap_or(found.ino()))
}

/// Mount point and volume of the mount at a path, which may be a symbolic link to the mount point.
pub fn mount_at(path: &Path) -> Result<(PathBuf, String)> {
    let found = find_mount(path).context("reading what is mounted")?;
    let lines = mountinfo::read().context("reading what is mounted")?;
    if let FoundMount::Ours(point) = found
        && let Some(volume) = mountinfo::at(&lines, &point).and_then(|line| line.source.strip_prefix("fusefs#"))
    {
        return Ok((point, volume.to_owned()));
    }
    bail!("no volume is mounted at {}", path.display())
}

/// Why a mount does not report what it does.
pub fn unheard(point: &Path, error: std::io::Error) -> anyhow::Error {
    if error.kind() == ErrorKind::NotFound {
        return anyhow!(
            "the client of {} cannot be asked: only the user who has mounted may ask (root with: sudo -H -u USER), and \
             one of an earlier version does not listen; see: fusefs upgrade",
            point.display()
        );
    }
    anyhow::Error::from(error).context(format!("asking the client of {}", point.display()))
}

#[cfg(test)]
mod tests {
    use super::find;
    use std::path::Path;

    #[test]
    fn what_is_elsewhere_is_refused_by_name() {
        let refused = |path: &str| format!("{:#}", find(Path::new(path)).unwrap_err());
        assert_eq!(refused("/proc/self"), "/proc/self is not in a volume of fusefs");
        assert!(refused("/no/such/file").starts_with("/no/such/file: No such file"));
    }
}
