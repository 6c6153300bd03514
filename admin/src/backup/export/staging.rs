//! The private directory in which an export makes its files. It marks the target as unfinished, and names the point.

use anyhow::{Context, Result, bail, ensure};
use fusefs_types::{FamilyId, Ino};
use rustix::{
    fs::{Mode, OFlags, mkdirat, openat},
    io::Errno,
};
use std::{
    fs::{self, File, TryLockError},
    path::{Path, PathBuf},
};

const PREFIX: &str = ".fusefs-export-";

/// What is exported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ExportId {
    pub family: FamilyId,
    pub point: u64,
    pub top: Ino,
}

impl ExportId {
    fn name(self) -> String {
        format!("{PREFIX}{}-{}-{}", self.family, self.point, self.top.0)
    }

    fn parse(name: &str) -> Option<ExportId> {
        let (family, rest) = name.strip_prefix(PREFIX)?.split_once('-')?;
        let (point, top) = rest.split_once('-')?;
        Some(ExportId { family: family.parse().ok()?, point: point.parse().ok()?, top: Ino(top.parse().ok()?) })
    }

    /// The export that has begun in a directory.
    pub fn unfinished(target: &Path) -> Option<ExportId> {
        fs::read_dir(target).ok()?.flatten().find_map(|entry| ExportId::parse(entry.file_name().to_str()?))
    }
}

/// Makes a directory unless it exists, and opens it. Follows no symbolic link.
pub(super) fn enter(parent: &File, name: &[u8]) -> Result<File, Errno> {
    mkdirat(parent, name, Mode::RWXU).or_else(|e| if e == Errno::EXIST { Ok(()) } else { Err(e) })?;
    openat(parent, name, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty()).map(File::from)
}

/// See the module.
pub(super) struct ExportStaging {
    pub dir: File,
    path: PathBuf,
    pub is_resumed: bool,
}

impl ExportStaging {
    /// Also returns the target. Unless it gets a single file, it must be empty or have this export.
    pub fn open(target: &Path, id: ExportId, is_single: bool) -> Result<(ExportStaging, File)> {
        fs::create_dir_all(target)?;
        // A single file is never resumed, so its mark must name no export.
        let name = format!("{}{}", id.name(), if is_single { ".file" } else { "" });
        let path = target.join(&name);
        let is_resumed = !is_single && path.exists();
        if !is_resumed && !is_single {
            if let Some(other) = ExportId::unfinished(target) {
                bail!("it has an unfinished export of another point or path (point {}); empty it", other.point);
            }
            let is_empty = fs::read_dir(target)?.flatten().all(|entry| entry.file_name() == "lost+found");
            ensure!(is_empty, "the directory is not empty");
        }
        let target = File::open(target)?;
        let dir = enter(&target, name.as_bytes()).context("cannot write there")?;
        ensure!(!matches!(dir.try_lock(), Err(TryLockError::WouldBlock)), "another export is writing there");
        // Files must not inherit the target's ACL. Usually there is none.
        let _ = rustix::fs::fremovexattr(&dir, "system.posix_acl_default");
        Ok((ExportStaging { dir, path, is_resumed }, target))
    }

    /// Waits until the export is on the disk, and removes the mark.
    pub fn finish(&self) -> Result<()> {
        #[cfg(target_os = "linux")]
        rustix::fs::syncfs(&self.dir)?;
        #[cfg(not(target_os = "linux"))]
        rustix::fs::sync();
        Ok(fs::remove_dir_all(&self.path)?)
    }
}
