//! A mount that no client serves yet, and its device.

use super::{
    fusermount,
    immutable::set_immutable,
    mountinfo,
    options::MountFlags,
    prepare::prepare,
    settings::{IO_BYTES, MountError, MountSettings, SUBTYPE, explain},
};
use std::{
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};

/// A fresh mount whose INIT no client has replied to yet.
#[derive(Debug)]
pub struct Attached {
    /// Path as the kernel names it.
    pub point: PathBuf,
    /// Device; the mount lives while any copy of it does.
    pub device: OwnedFd,
    /// This process made the directory underneath unwritable; it was writable before.
    pub protected: bool,
}

/// Detaches a dead FUSE mount, protects the directory underneath (when `protect`), and mounts: as root with mount(2),
/// else through fusermount3.
pub fn attach(settings: &MountSettings, protect: bool) -> Result<Attached, MountError> {
    let point = prepare(&settings.mountpoint)?;
    let protected = protect && set_immutable(&point, true).unwrap_or(false);
    let root = nix::unistd::geteuid().is_root();
    let mounted = if root { mount_directly(settings, &point) } else { fusermount::mount(settings, &point) };
    match mounted {
        Ok(device) => {
            raise_read_ahead(&point);
            Ok(Attached { point, device, protected })
        }
        Err(e) => {
            if protected {
                let _ = set_immutable(&point, false); // as it was
            }
            Err(explain(&point, e))
        }
    }
}

/// mount(2) by root; the kernel's INIT waits in the returned device.
pub fn mount_directly(settings: &MountSettings, point: &Path) -> io::Result<OwnedFd> {
    use nix::mount::MsFlags;
    let device = std::fs::OpenOptions::new().read(true).write(true).open("/dev/fuse")?;
    let fd = device.as_raw_fd();
    let mut options = format!("fd={fd},rootmode=40000,user_id=0,group_id=0,default_permissions");
    if settings.allow_other.unwrap_or(true) {
        options.push_str(",allow_other");
    }
    let mut flags = settings.flags.bits();
    flags.set(MsFlags::MS_RDONLY, settings.read_only);
    let kind = format!("fuse.{SUBTYPE}");
    nix::mount::mount(Some(settings.source.as_str()), point, Some(kind.as_str()), flags, Some(options.as_str()))?;
    Ok(device.into())
}

/// Replaces the restrictions of a mount. Its copies keep theirs. EBUSY: `read_only`, and a file is open for writing.
pub fn restrict(point: &Path, read_only: bool, flags: MountFlags) -> io::Result<()> {
    use nix::mount::MsFlags;
    let mut flags = flags.bits() | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
    flags.set(MsFlags::MS_RDONLY, read_only);
    Ok(nix::mount::mount(None::<&str>, point, None::<&str>, flags, None::<&str>)?)
}

/// Raises the kernel's read-ahead, which is 128 KiB by default (measured: 8 times as many READs). Needs root; mounts of
/// other users have only the client's own read-ahead.
pub fn raise_read_ahead(point: &Path) {
    let device = mountinfo::read().ok().and_then(|l| Some(mountinfo::at(&l, point)?.device.clone()));
    let Some(device) = device else { return };
    let kib = IO_BYTES / 1024;
    if let Err(error) = std::fs::write(format!("/sys/class/bdi/{device}/read_ahead_kb"), kib.to_string()) {
        tracing::debug!(%error, "read_ahead_kb stays as it is");
    }
}
