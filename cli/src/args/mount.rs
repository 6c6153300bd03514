//! Arguments of the commands around mounts.

use super::{ClusterArgs, Output, quantity};
use clap::{Args, FromArgMatches, Subcommand, ValueEnum};
use fusefs_mount_host::point::default_readers;
use fusefs_types::{limits::DISK_CACHE_BYTES_MIN, units};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Largest size in MiB that a mount option takes.
const MIB_MAX: u64 = 1 << 20;

/// Options of a mount.
// A mount's record has all that release b7cace5d has, so the upgrade of an older mount fails and switches back. A later
// option needs `#[serde(default)]`.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
#[command(next_help_heading = "Mount options")]
pub struct MountOptions {
    /// Mount read-only.
    #[arg(long)]
    pub read_only: bool,
    /// Ignore setuid and setgid bits (default).
    #[arg(long, overrides_with = "suid")]
    pub nosuid: bool,
    /// Do not allow opening device files (default).
    #[arg(long, overrides_with = "dev")]
    pub nodev: bool,
    /// Honor setuid and setgid bits (root only).
    ///
    /// Any client of the volume can set these bits, so use this only if you trust all of them.
    #[arg(long, overrides_with = "nosuid")]
    pub suid: bool,
    /// Allow opening device files (root only).
    ///
    /// Any client of the volume can create device files, so use this only if you trust all of them.
    #[arg(long, overrides_with = "nodev")]
    pub dev: bool,
    /// Do not allow executing files.
    #[arg(long)]
    pub noexec: bool,
    /// Do not update access times.
    ///
    /// The default is relatime: a read updates the access time after the file has changed, and once a day.
    #[arg(long, conflicts_with = "strictatime")]
    pub noatime: bool,
    /// Do not update access times of directories.
    #[arg(long)]
    pub nodiratime: bool,
    /// Update the access time on every read.
    ///
    /// The kernel then rereads a file each time it is opened.
    #[arg(long)]
    pub strictatime: bool,
    /// Report 32-bit inode numbers.
    ///
    /// For programs that cannot handle larger ones. Numbers can then collide: with three partitions, after one of them
    /// has created a billion inodes.
    #[arg(long)]
    pub inode32: bool,
    /// Make writes synchronous, as with O_SYNC.
    ///
    /// Each write returns only after it is committed.
    #[arg(long)]
    pub sync: bool,
    /// Map these users to --uid and --gid.
    ///
    /// The IDs default to 65534. With `root`, root has the permissions of that user. With `all`, everything created
    /// through this mount belongs to that user.
    #[arg(long, value_enum, value_name = "WHO")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub squash: Option<SquashArg>,
    /// Report this user as the owner of all files.
    ///
    /// The stored owner does not change.
    #[arg(long, value_name = "UID", value_parser = quantity::uid, required_if_eq("squash", "all"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// Report this group as the group of all files.
    ///
    /// The stored group does not change.
    #[arg(long, value_name = "GID", value_parser = quantity::gid, required_if_eq("squash", "all"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gid: Option<u32>,
    /// Hide these permission bits on all files, in octal.
    #[arg(long, value_name = "MODE", value_parser = super::parse_mode)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub umask: Option<u16>,
    /// Attribute cache timeout.
    ///
    /// Other clients' changes of attributes become visible after at most this many milliseconds.
    #[arg(long, default_value_t = 1000, value_name = "MS", value_parser = quantity::millis)]
    pub attr_validity: u64,
    /// Inode cache size (default: 200000).
    ///
    /// The defaults of --cache-inodes, --cache-mib and --write-buffer-mib are lower under a small cgroup memory limit.
    /// Values that do not fit within the limit are rejected.
    #[arg(long, value_name = "COUNT", value_parser = quantity::count)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_inodes: Option<u64>,
    /// Read cache size in memory (default: 256).
    ///
    /// Without this option and without a memory limit, read-ahead may borrow up to a quarter of the available memory
    /// while a program reads a larger set of data in random order.
    #[arg(long, value_name = "MIB", value_parser = quantity::mib::<0, MIB_MAX>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_mib: Option<u64>,
    /// Cache file data in this local directory.
    ///
    /// Cached data is read without the object store, also after a restart. Only one mount can use a directory at a
    /// time.
    #[arg(long, value_name = "DIR")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_dir: Option<PathBuf>,
    /// Disk cache size (default: 10GiB).
    ///
    /// At least 64MiB. One sixth of the disk is always left free.
    #[arg(long, value_name = "SIZE", value_parser = cache_size, requires = "cache_dir")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_size: Option<u64>,
    /// Write buffer size (default: 128).
    ///
    /// Holds data that is not yet in the object store. Writers block when it is full.
    #[arg(long, value_name = "MIB", value_parser = quantity::mib::<0, MIB_MAX>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_buffer_mib: Option<u64>,
    /// FUSE request threads (default: one per CPU, 2 to 4).
    #[arg(long, default_value_t = default_readers(), hide_default_value = true, value_name = "N")]
    pub threads: usize,
    /// Fail requests with EIO after this time.
    ///
    /// Applies to metadata and data requests. 0 waits indefinitely for the cluster to recover.
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    #[arg(value_parser = quantity::seconds::<u64, 0, { quantity::ANY }>)]
    pub io_timeout: u64,
    /// Time that close(2) waits for the object store.
    ///
    /// It counts from the last progress of an upload. After it, close fails with EIO; the data is kept and retried.
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    #[arg(value_parser = quantity::seconds::<u64, 0, { quantity::ANY }>)]
    pub close_timeout: u64,
    /// Allow access by other users (default for root).
    #[arg(long)]
    pub allow_other: bool,
    /// Disable write-behind of metadata operations.
    ///
    /// Each operation then returns only when it is durable in the cluster. By default, a mount with a journal gets a
    /// delegation for directories that only it modifies, and acknowledges operations there immediately. A machine crash
    /// can then lose the latest operations, unless they were fsynced.
    #[arg(long)]
    pub no_delegations: bool,
    /// Ask a metanode at every open and listing.
    ///
    /// By default a mount that reads much takes read leases, and repeats such calls without a round trip. Another
    /// mount's changes then occasionally wait up to 0.3 s.
    #[arg(long)]
    pub no_read_leases: bool,
    /// Let the kernel cache no directory name.
    ///
    /// Names then stay exact even if the kernel stalls a lookup, but each path component costs a FUSE request.
    #[arg(long)]
    pub exact_names: bool,
    /// Keep file locks within this mount.
    ///
    /// The kernel handles flock(2) and fcntl(2) locks, without a request to the cluster. They do not exclude programs
    /// on other mounts, so use this only if no other mount uses the locked files.
    #[arg(long)]
    pub local_locks: bool,
    /// When close(2) returns.
    ///
    /// `journal` is for files of a single mount. A machine crash can then lose closed files that were not fsynced.
    #[arg(long, value_enum, default_value_t = CloseArg::Commit, value_name = "WHEN")]
    pub close: CloseArg,
    /// Mount through a local NFS server (default on macOS).
    ///
    /// For a machine without FUSE. File locks hold on this machine only. A killed server is restarted.
    #[arg(long)]
    pub nfs: bool,
    /// On macOS, reach the NFS server through TCP.
    ///
    /// For a Mac that cannot mount through a Unix socket. Every user and program of the machine can then reach the
    /// server, and may read and change the volume's files.
    #[arg(long)]
    pub nfs_tcp: bool,
    /// With --nfs, treat names as on macOS (default there).
    ///
    /// `._` files are kept in extended attributes, and a name is found in either Unicode form.
    #[arg(long)]
    pub mac_names: bool,
    /// Attach generation (set by the CSI driver).
    #[arg(long, default_value_t = 0, value_name = "N", hide = true)]
    pub attach_generation: u64,
}

/// Bytes of a disk cache whose size is not given.
const CACHE_SIZE: u64 = 10 << 30;

impl MountOptions {
    /// Whether the system's NFS client mounts, and not FUSE.
    pub fn uses_nfs(&self) -> bool {
        self.nfs || !cfg!(any(target_os = "linux", feature = "macfuse"))
    }

    /// Whether the mount can have a supervisor, a keeper and a journal.
    pub fn can_be_supervised(&self) -> bool {
        cfg!(target_os = "linux") && !self.nfs
    }

    /// Directory and size of the disk cache.
    pub fn disk_cache(&self) -> Option<(&Path, u64)> {
        Some((self.cache_dir.as_deref()?, self.cache_size.unwrap_or(CACHE_SIZE)))
    }
}

impl Default for MountOptions {
    /// What the command line says when nothing is given: a client of a newer version fills in its own options with it.
    fn default() -> MountOptions {
        let nothing = MountOptions::augment_args(clap::Command::new("mount")).no_binary_name(true);
        let parsed = nothing.try_get_matches_from(std::iter::empty::<&str>());
        match parsed.and_then(|m| MountOptions::from_arg_matches(&m)) {
            Ok(options) => options,
            Err(e) => e.exit(), // an option without a default: every start would end here
        }
    }
}

/// Bytes of a disk cache.
pub fn cache_size(text: &str) -> Result<u64, String> {
    match super::parse_size(text)? {
        bytes if bytes < DISK_CACHE_BYTES_MIN => {
            Err(format!("a disk cache has at least {}", units::exact(DISK_CACHE_BYTES_MIN)))
        }
        bytes => Ok(bytes),
    }
}

/// Whose requests count as those of another user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SquashArg {
    /// Map root only.
    Root,
    /// Map all users.
    All,
}

/// When close(2) returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CloseArg {
    /// When the file is committed to the cluster.
    Commit,
    /// When the file is in the mount's journal.
    Journal,
}

/// `fusefs mount`.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default)]
pub struct MountArgs {
    /// Volume name, or VOLUME/DIRECTORY for a subdirectory.
    pub volume: String,
    /// Mount point.
    pub mountpoint: PathBuf,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Mount token file (set by the CSI driver).
    ///
    /// Replaces the cluster token. It can only open sessions of one volume for one attach generation.
    #[arg(long, value_name = "FILE", hide = true)]
    pub mount_token_file: Option<PathBuf>,
    /// Mount options.
    #[command(flatten)]
    pub options: MountOptions,
    /// How the processes of the mount look after each other.
    #[command(flatten)]
    pub supervision: SupervisionArgs,
    /// Succeed if the volume is already mounted there.
    ///
    /// The existing mount must have the requested restrictions. This is for `mount -a`, which runs every line of fstab
    /// each time.
    #[arg(long, help_heading = None)]
    #[serde(skip)]
    pub unless_mounted: bool,
    /// Output.
    #[command(flatten)]
    #[serde(skip)]
    pub output: Output,
    /// Run in the background once mounted.
    ///
    /// Logs go to `mount.log` in the state directory.
    #[arg(long, short = 'b', help_heading = None)]
    #[serde(skip)]
    pub background: bool,
    /// Exit when standard input closes.
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
    /// Also report a successful mount on standard output.
    #[arg(long, hide = true)]
    #[serde(skip)]
    pub announce: bool,
}

impl MountArgs {
    /// What proves to the cluster that this mount is allowed.
    pub fn credential_file(&self) -> Option<&Path> {
        self.mount_token_file.as_deref().or(self.cluster.token_file.as_deref())
    }

    /// Size of a new journal. That of a read-only mount only names its session for a restarted client.
    pub fn journal_bytes(&self) -> u64 {
        let mib = if self.options.read_only { 1 } else { self.supervision.journal_mib };
        mib << 20
    }
}

/// The crash-proof mount. `fusefs mount` runs three processes: itself (the supervisor), a keeper of a few MiB, and the
/// client that does the work. Any one of them may be killed: applications see a pause.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
#[serde(default)]
#[command(next_help_heading = "Crash-proof mount")]
pub struct SupervisionArgs {
    /// Run as one process, without journal or crash recovery.
    ///
    /// If the process is killed, the mount and all unsynced writes are lost.
    #[arg(long)]
    pub no_keeper: bool,
    /// Directory for the journal.
    ///
    /// It must be on a local disk that survives reboots. Default: /var/lib/fusefs/mounts/<mount point> for root,
    /// $XDG_STATE_HOME/fusefs/mounts/<mount point> (~/.local/state) for other users.
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Journal size.
    ///
    /// Allocated at the first mount. When it is full, writers wait for the object store. A read-only mount takes 1 MiB.
    #[arg(long, default_value_t = 256, value_name = "MIB", value_parser = quantity::mib::<1, 65536>)]
    pub journal_mib: u64,
    /// Retention of parked journals; 0 = forever.
    ///
    /// A parked journal holds the only copy of its data; its deletion is logged. Only days on which this user had a
    /// running mount count.
    #[arg(long, default_value_t = 0, value_name = "DAYS", value_parser = quantity::days)]
    pub keep_parked: u32,
    /// Request recovery method.
    ///
    /// Selects how in-flight FUSE requests survive a client crash.
    #[arg(long, value_enum, default_value_t = RecoveryArg::Auto, value_name = "MODE")]
    pub recovery: RecoveryArg,
    /// Do not restart an unresponsive client.
    ///
    /// By default, a client process that is stopped or stuck for 5 s is replaced. Requests that are merely waiting do
    /// not count.
    #[arg(long)]
    pub no_watchdog: bool,
    /// Leave the underlying directory writable.
    ///
    /// By default it is made immutable (as root, if its file system supports that), so that applications cannot fill
    /// the local disk while the volume is not mounted. See chattr(1), flag i.
    #[arg(long)]
    pub no_protect: bool,
}

/// How requests survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecoveryArg {
    /// The kernel resends requests (Linux 6.9 and later); older kernels use slots.
    Auto,
    /// Requests are kept in shared memory that the keeper holds.
    Slots,
}

impl Default for SupervisionArgs {
    fn default() -> SupervisionArgs {
        let nothing = SupervisionArgs::augment_args(clap::Command::new("mount")).no_binary_name(true);
        let parsed = nothing.try_get_matches_from(std::iter::empty::<&str>());
        match parsed.and_then(|m| SupervisionArgs::from_arg_matches(&m)) {
            Ok(options) => options,
            Err(e) => e.exit(), // an option without a default: every start would end here
        }
    }
}

/// `fusefs upgrade`.
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// Mount point.
    pub mountpoint: PathBuf,
    /// New executable (default: the one running this command).
    #[arg(long, value_name = "PATH")]
    pub binary: Option<PathBuf>,
    /// Roll back unless the new client serves in time.
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    #[arg(value_parser = quantity::seconds::<u32, 0, { quantity::ANY }>)]
    pub timeout: u32,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs journal`. A journal is a directory with `journal.*` files: the state directory of a mount that is not
/// mounted, or a `parked-*` directory in it.
#[derive(Debug, Subcommand)]
pub enum JournalCommand {
    /// List the contents of journals.
    ///
    /// Lists one directory, or all mounts of this user on this machine.
    List {
        /// Directory with the journal files.
        dir: Option<PathBuf>,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Export pending writes to a directory for manual recovery.
    Export {
        /// Directory with the journal files.
        dir: PathBuf,
        /// Target directory, created if missing.
        target: PathBuf,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Replay pending writes to the volume.
    ///
    /// The journal's byte ranges overwrite what other clients have written there since. After a reboot or the end of
    /// its session, data of files that have changed stays in the journal instead. Data of deleted files is dropped.
    Replay {
        /// Directory with the journal files.
        dir: PathBuf,
        /// Volume.
        volume: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Discard pending writes.
    Discard {
        /// Directory with the journal files.
        dir: PathBuf,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

/// `fusefs keeper`.
#[derive(Debug, Args)]
pub struct KeeperArgs {
    /// Socket to listen on.
    #[arg(long)]
    pub socket: PathBuf,
}

/// `fusefs fuse-pod`.
#[cfg(feature = "csi")]
#[derive(Debug, Args)]
pub struct FusePodArgs {
    /// Directory for this mount's sockets.
    ///
    /// The node plugin connects to them.
    #[arg(long, value_name = "DIR")]
    pub runtime: PathBuf,
}

/// `fusefs mountd`.
#[cfg(feature = "csi")]
#[derive(Debug, Args)]
pub struct MountdArgs {
    /// Directory of the volumes to serve.
    ///
    /// The node plugin creates one subdirectory per volume.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/fusefs-csi/hosts")]
    pub hosts: PathBuf,
}

/// `fusefs adopt` and `fusefs client`.
#[derive(Debug, Args)]
pub struct PartArgs {
    /// Runtime directory of the mount.
    #[arg(long)]
    pub runtime: PathBuf,
    /// Exit if this version cannot resume the mount.
    ///
    /// Client only. Otherwise, it would fail every request.
    #[arg(long)]
    pub candidate: bool,
    /// Volume and mount point, shown by ps.
    #[arg(last = true)]
    pub labels: Vec<String>,
}

/// `fusefs umount`.
#[derive(Debug, Args)]
pub struct UmountArgs {
    /// Mount point.
    pub mountpoint: PathBuf,
    /// Detach even if files are open.
    ///
    /// Open files keep working until they are closed. Linux only.
    #[arg(long, short = 'l')]
    pub lazy: bool,
    /// On macOS, unmount even if files are open.
    ///
    /// Open files fail from then on, and what was written to them since their last fsync may be lost.
    #[arg(long, conflicts_with = "lazy")]
    pub force: bool,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}
