//! How and where to mount, and why a mount failed.

use super::options::MountFlags;
use fusefs_types::users::MountUsers;
use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

/// Subtype of our mounts: the kernel shows their type as `fuse.` and this.
pub const SUBTYPE: &str = "fusefs";

/// Largest read and write request of a mount, in bytes.
pub const IO_BYTES: u32 = 1 << 20;

/// Threads that read requests, unless configured otherwise. They also send the answers from memory, so each puts a CPU
/// to use. With one CPU there are two all the same: one may wait for the journal's disk.
pub const READERS: RangeInclusive<usize> = 2..=4;

/// As many of [`READERS`] as this process has CPUs.
pub fn default_readers() -> usize {
    std::thread::available_parallelism().map_or(0, usize::from).clamp(*READERS.start(), *READERS.end())
}

/// How and where to mount.
#[derive(Clone, Debug)]
pub struct MountSettings {
    /// Existing directory.
    pub mountpoint: PathBuf,
    /// Shown as the source, e.g. `fusefs#volume`.
    pub source: String,
    /// Read-only.
    pub read_only: bool,
    /// Other restrictions.
    pub flags: MountFlags,
    /// Each read changes the access time, and not only the first one after a change or a day. Only the client keeps
    /// this.
    pub strictatime: bool,
    /// Reading directories changes no access times. Only the client keeps this.
    pub nodiratime: bool,
    /// Applications see inode numbers below 2^32. Only the client keeps this.
    pub inode32: bool,
    /// Whom the client shows as owners, and whom it takes for another user.
    pub users: MountUsers,
    /// Other users may use it; None = exactly when root mounts.
    pub allow_other: Option<bool>,
    /// Threads that read requests.
    pub readers: usize,
    /// One device fd per reader (FUSE_DEV_IOC_CLONE).
    pub clone_fd: bool,
    /// Operations that wait fail with EIO after this long; None waits as long as it takes.
    pub io_timeout: Option<Duration>,
    /// Serve through fuser on Linux, too: only for comparing the two.
    pub fuser: bool,
    /// Ask for directories that this mount makes, and answer changes in them without their partition. Only the client
    /// keeps this.
    pub delegations: bool,
    /// Memory for replies that are cached under read leases. 0 = the mount asks for none.
    pub read_lease_bytes: u64,
    /// The kernel trusts no name, not even under a lease. Only the client keeps this.
    pub exact_names: bool,
    /// The kernel keeps file locks, so they hold within this mount only. Settled at INIT, for all its clients.
    pub local_locks: bool,
    /// close(2) returns when the journal has the file's bytes, and does not wait for their commit. Only the client
    /// keeps this.
    pub quick_close: bool,
    /// The NFS server keeps `._` files in extended attributes, and finds names in either Unicode form.
    pub mac_names: bool,
    /// The NFS server listens at a TCP port also where the system's client could use a Unix socket.
    pub nfs_tcp: bool,
}

impl MountSettings {
    /// Defaults for a mount point.
    pub fn new(mountpoint: impl Into<PathBuf>, source: impl Into<String>) -> MountSettings {
        MountSettings {
            mountpoint: mountpoint.into(),
            source: source.into(),
            read_only: false,
            flags: MountFlags::default(),
            strictatime: false,
            nodiratime: false,
            inode32: false,
            users: MountUsers::default(),
            allow_other: None,
            readers: default_readers(),
            clone_fd: false,
            io_timeout: None,
            fuser: false,
            read_lease_bytes: 0,
            delegations: true,
            exact_names: false,
            local_locks: false,
            quick_close: false,
            mac_names: cfg!(target_os = "macos"),
            nfs_tcp: false,
        }
    }
}

/// Why a mount failed, in words that name the next step.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// No such path.
    #[error("mount point {0} does not exist; create the directory first")]
    Missing(PathBuf),
    /// Not a directory.
    #[error("mount point {0} is not a directory")]
    NotADirectory(PathBuf),
    /// Something is mounted there.
    #[error("mount point {point} is busy: {kind} ({source_name}) is mounted there; unmount it first (umount {point})")]
    Busy {
        /// Path.
        point: PathBuf,
        /// Its type.
        kind: String,
        /// Its source.
        source_name: String,
    },
    /// A dead mount could not be detached.
    #[error("a dead mount lies at {0} and cannot be detached: {1}; try: umount -l {0}")]
    Dead(PathBuf, std::io::Error),
    /// A directory above it is closed to this user.
    #[error("mount point {0} lies in a directory that is closed to this user; choose one of your own")]
    Closed(PathBuf),
    /// /dev/fuse is missing, or the kernel has no FUSE.
    #[error("FUSE is not available: {0}; load the fuse module and make /dev/fuse accessible (or install fuse3)")]
    NoFuse(std::io::Error),
    /// Anything else.
    #[error("cannot mount at {0}: {1}")]
    Other(PathBuf, std::io::Error),
}

/// The error of a mount at `point`.
pub fn explain(point: &Path, e: std::io::Error) -> MountError {
    let no_device = !Path::new("/dev/fuse").exists() && cfg!(target_os = "linux");
    if no_device || matches!(e.raw_os_error(), Some(libc::ENODEV | libc::ENXIO)) {
        return MountError::NoFuse(e);
    }
    MountError::Other(point.into(), e)
}
