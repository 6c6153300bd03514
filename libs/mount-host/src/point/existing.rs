//! What is mounted at a place already, found out without waiting for its server.

use super::{
    LINKS_MAX, fusermount,
    mountinfo::{self, MountLine},
    options::MountFlags,
    settings::{MountError, MountSettings, SUBTYPE},
};
use std::{
    path::{Path, PathBuf},
    sync::mpsc,
    time::Duration,
};

/// Type of the automounter's triggers. A volume is mounted on top of one, or on a directory in one.
const AUTOFS: &str = "autofs";

/// Whether a mount point belongs to the automounter. Until the volume is mounted there, the kernel blocks each process
/// that looks at it, except those in the automounter's process group.
pub fn is_automounted(path: &Path) -> bool {
    let (point, lines) = (untouched_point(path), mountinfo::read().unwrap_or_default());
    point.ancestors().find_map(|dir| mountinfo::at(&lines, dir)).is_some_and(|line| line.kind == AUTOFS)
}

/// Whether the mount that `settings` ask for is there already: the same volume at the same place with the same
/// restrictions, and its kernel connection lives. mount(8) with -a asks for each line of fstab, every time.
pub fn is_present(settings: &MountSettings) -> bool {
    let point = untouched_point(&settings.mountpoint);
    let lines = mountinfo::read().unwrap_or_default();
    let Some(line) = mountinfo::at(&lines, &point) else { return false };
    let ours = is_ours(line) && line.source == settings.source;
    ours && fits(settings.read_only, settings.flags, &line.options) && !is_dead(&point)
}

/// Whether a mount with these options of mountinfo is as strict as it was asked for, and no less writable.
pub(super) fn fits(read_only: bool, flags: MountFlags, options: &str) -> bool {
    let has = |name: &str| options.split(',').any(|o| o == name);
    has("ro") == read_only && flags.names().all(has)
}

/// What lies at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FoundMount {
    /// A mount of fusefs, dead or alive, with this mount point.
    Ours(PathBuf),
    /// Another file system.
    Foreign {
        /// Its mount point.
        point: PathBuf,
        /// Its type.
        kind: String,
        /// Its source.
        source: String,
    },
    /// No mount has this path for its mount point.
    Nothing,
}

/// What is mounted at a path, which may be a symbolic link to a mount point. Never touches the mount itself.
pub fn find_mount(path: &Path) -> std::io::Result<FoundMount> {
    Ok(find_in(&mountinfo::read()?, path))
}

fn find_in(lines: &[MountLine], path: &Path) -> FoundMount {
    let mut point = untouched_point(path);
    for _ in 0..LINKS_MAX {
        match mountinfo::at(lines, &point) {
            Some(line) if is_ours(line) => return FoundMount::Ours(point),
            Some(MountLine { kind, source, .. }) => {
                return FoundMount::Foreign { point, kind: kind.clone(), source: source.clone() };
            }
            None => {}
        }
        let Ok(target) = std::fs::read_link(&point) else { break };
        point = untouched_point(&point.parent().unwrap_or(Path::new("/")).join(target));
    }
    FoundMount::Nothing
}

/// Mount points of fusefs that this process sees.
pub fn own_points() -> Vec<PathBuf> {
    let lines = mountinfo::read().unwrap_or_default();
    lines.into_iter().filter(is_ours).map(|line| line.point).collect()
}

fn is_ours(line: &MountLine) -> bool {
    line.kind == format!("fuse.{SUBTYPE}")
}

/// A mount point's path without a look at the mount itself, which may wait: only the parent is resolved.
pub fn untouched_point(path: &Path) -> PathBuf {
    absolute(path).unwrap_or_else(|| path.into())
}

pub(super) fn refuse_busy(point: &Path) -> Result<(), MountError> {
    let lines = mountinfo::read().map_err(|e| MountError::Other(point.into(), e))?;
    match mountinfo::at(&lines, point).filter(|line| line.kind != AUTOFS) {
        None => Ok(()),
        Some(line) => {
            Err(MountError::Busy { point: point.into(), kind: line.kind.clone(), source_name: line.source.clone() })
        }
    }
}

/// Absolute path with a resolved parent; None when the parent cannot be resolved.
pub(super) fn absolute(path: &Path) -> Option<PathBuf> {
    let full = std::path::absolute(path).ok()?;
    match (full.parent(), full.file_name()) {
        (Some(parent), Some(name)) => Some(parent.canonicalize().ok()?.join(name)),
        _ => Some(full),
    }
}

/// Detaches FUSE mounts at `point` whose connection is gone. A live mount stays, however slow its server is: only the
/// kernel's ENOTCONN counts (PROTOCOL 51).
pub(super) fn detach_dead(point: &Path) -> Result<(), MountError> {
    for _ in 0..16 {
        let lines = mountinfo::read().map_err(|e| MountError::Other(point.into(), e))?;
        let Some(line) = mountinfo::at(&lines, point) else { return Ok(()) };
        if !line.kind.starts_with("fuse") || !is_dead(point) {
            return Ok(());
        }
        tracing::warn!(point = %point.display(), "detaching a dead mount");
        nix::mount::umount2(point, nix::mount::MntFlags::MNT_DETACH)
            .or_else(|e| if e == nix::errno::Errno::EPERM { fusermount::detach(point) } else { Err(e) })
            .map_err(|e| MountError::Dead(point.into(), e.into()))?;
    }
    Ok(())
}

/// Whether the kernel returns ENOTCONN, which it does at once for a dead connection. A live one may wait for a busy
/// server, so a thread of its own looks, and may stay behind.
fn is_dead(point: &Path) -> bool {
    const PATIENCE: Duration = Duration::from_secs(2);
    let (tx, rx) = mpsc::channel();
    let path = point.to_path_buf();
    let looked = std::thread::Builder::new().name("mount-check".into()).spawn(move || {
        let error = std::fs::symlink_metadata(&path).err().and_then(|e| e.raw_os_error());
        let _ = tx.send(error == Some(libc::ENOTCONN)); // `is_dead` may have stopped waiting
    });
    looked.is_ok() && rx.recv_timeout(PATIENCE).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_of_others_are_told_apart_also_behind_links() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        let text = format!(
            "1 1 0:1 / {0}/ours rw - fuse.fusefs fusefs#v rw\n2 1 0:2 / {0}/foreign rw - tmpfs none rw\n",
            dir.display()
        );
        let lines = mountinfo::parse(text.as_bytes());
        std::os::unix::fs::symlink("ours", dir.join("link")).unwrap();
        std::os::unix::fs::symlink("loop", dir.join("loop")).unwrap();
        let ours = FoundMount::Ours(dir.join("ours"));
        assert_eq!((find_in(&lines, &dir.join("ours")), find_in(&lines, &dir.join("link"))), (ours.clone(), ours));
        let foreign = FoundMount::Foreign { point: dir.join("foreign"), kind: "tmpfs".into(), source: "none".into() };
        assert_eq!(find_in(&lines, &dir.join("foreign")), foreign);
        for nothing in ["loop", "missing", "ours/below"] {
            assert_eq!(find_in(&lines, &dir.join(nothing)), FoundMount::Nothing, "{nothing}");
        }
    }

    #[test]
    fn a_mount_that_is_less_strict_is_another_one() {
        let noexec = MountFlags { noexec: true, ..MountFlags::default() };
        assert!(fits(false, noexec, "rw,nosuid,noexec,relatime,rw,user_id=0"));
        assert!(!fits(false, noexec, "rw,nosuid,relatime,rw,user_id=0"));
        assert!(!fits(true, noexec, "rw,noexec,rw") && !fits(false, noexec, "ro,noexec,ro"));
    }
}
