//! Unmounting, of any path.

#[cfg(target_os = "linux")]
use super::refusals;
use std::path::{Path, PathBuf};

/// Unmounts from another thread.
#[derive(Clone, Debug)]
pub struct Unmounter {
    point: PathBuf,
}

impl Unmounter {
    /// For any path, also one that another process mounted.
    pub fn new(point: impl Into<PathBuf>) -> Unmounter {
        Unmounter { point: point.into() }
    }

    /// Regular unmount: EBUSY while the mount is in use.
    pub fn unmount(&self) -> std::io::Result<()> {
        #[cfg(target_os = "linux")]
        match nix::mount::umount2(&self.point, nix::mount::MntFlags::UMOUNT_NOFOLLOW) {
            Err(nix::errno::Errno::EPERM) => run("fusermount3", &["-u", "--"], &self.point),
            other => other.map_err(Into::into),
        }
        #[cfg(not(target_os = "linux"))]
        run("umount", &[], &self.point)
    }

    /// Lazy unmount: the mount disappears from the tree now and ends with its last user. macOS has none: there
    /// it is forced, and discards what the kernel has not written.
    pub fn detach(&self) -> std::io::Result<()> {
        #[cfg(target_os = "linux")]
        match nix::mount::umount2(&self.point, nix::mount::MntFlags::MNT_DETACH) {
            Err(nix::errno::Errno::EPERM) => run("fusermount3", &["-uz", "--"], &self.point),
            other => other.map_err(Into::into),
        }
        #[cfg(not(target_os = "linux"))]
        run("umount", &["-f"], &self.point)
    }
}

fn run(program: &str, args: &[&str], point: &Path) -> std::io::Result<()> {
    let output = std::process::Command::new(program).args(args).arg(point).output();
    #[cfg(target_os = "linux")]
    let output = output.map_err(|e| refusals::not_started(&e));
    let output = output?;
    if output.status.success() {
        return Ok(());
    }
    Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}
