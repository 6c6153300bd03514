//! Arguments of the commands around mounts.

use super::{ClusterArgs, Output};
use clap::{Args, FromArgMatches, Subcommand, ValueEnum};
use fusefs_mount_host::point::default_readers;
use fusefs_types::{limits::DISK_CACHE_BYTES_MIN, units};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// Largest size in MiB that a mount option takes.
const MIB_MAX: u64 = 1 << 20;

/// Options of a mount.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
#[serde(default)]
#[command(next_help_heading = "Mount options")]
pub struct MountOptions {
    /// Mount read-only.
    #[arg(long)]
    pub read_only: bool,
    /// Programs in the volume get no other user or group by their set-id bits. So it is without this option, too.
    #[arg(long, overrides_with = "suid")]
    pub nosuid: bool,
    /// Device files in the volume cannot be opened. So it is without this option, too.
    #[arg(long, overrides_with = "dev")]
    pub nodev: bool,
    /// Set-id bits of programs in the volume count. Only for mounts of root: each client of the volume can set them.
    #[arg(long, overrides_with = "nosuid")]
    pub suid: bool,
    /// Device files in the volume can be opened. Only for mounts of root: each client of the volume can make them.
    #[arg(long, overrides_with = "nodev")]
    pub dev: bool,
    /// Files in the volume cannot be executed.
    #[arg(long)]
    pub noexec: bool,
    /// Reading changes no access times. Without this it does after a change of the file, and once a day.
    #[arg(long, conflicts_with = "strictatime")]
    pub noatime: bool,
    /// Reading directories changes no access times.
    #[arg(long)]
    pub nodiratime: bool,
    /// Reading always changes access times. The kernel then reads a file anew each time that it is opened.
    #[arg(long)]
    pub strictatime: bool,
    /// Show inode numbers below 2^32, for programs that have no room for larger ones. Two files may then have the same:
    /// with three partitions after one of them has made a billion.
    #[arg(long)]
    pub inode32: bool,
    /// Answer each write when it is committed, as if every file were opened with O_SYNC.
    #[arg(long)]
    pub sync: bool,
    /// Take users for another one, which is --uid and --gid, or else 65534: `root` has the rights of that user, and
    /// with `all` whatever is made here belongs to it.
    #[arg(long, value_enum, value_name = "WHO")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub squash: Option<SquashArg>,
    /// Show all files as those of this user, by number. What is stored stays.
    #[arg(long, value_name = "UID", required_if_eq("squash", "all"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
    /// Show all files as those of this group, by number. What is stored stays.
    #[arg(long, value_name = "GID", required_if_eq("squash", "all"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gid: Option<u32>,
    /// Show all files without these permission bits, octal.
    #[arg(long, value_name = "MODE", value_parser = super::parse_mode)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub umask: Option<u16>,
    /// How long attributes and names may be served from cache, in milliseconds (other clients' changes show up at most
    /// this much later).
    #[arg(long, default_value_t = 1000, value_name = "MS")]
    pub attr_validity: u64,
    /// Inodes kept in the client's cache. Default: 200000; this and the next two are less where the cgroup's memory
    /// limit is small. What does not fit below the limit is refused.
    #[arg(long, value_name = "COUNT")]
    #[serde(skip_serializing_if = "Option::is_none")] // earlier versions want numbers
    pub cache_inodes: Option<u64>,
    /// Memory for file data read from the store, in MiB. Default: 256.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(..=MIB_MAX))]
    #[serde(skip_serializing_if = "Option::is_none")] // earlier versions want numbers
    pub cache_mib: Option<u64>,
    /// Keep file data in this directory of a local disk, too: it is read again without the object store, also after a
    /// restart. One mount uses a directory at a time.
    #[arg(long, value_name = "DIR")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_dir: Option<PathBuf>,
    /// Most room for that data, e.g. 10GiB, at least 64MiB. A sixth of the disk stays free in any case. Default: 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = cache_size, requires = "cache_dir")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache_size: Option<u64>,
    /// Memory for written data that is not yet in the store, in MiB; writers wait beyond it. Default: 128.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(..=MIB_MAX))]
    #[serde(skip_serializing_if = "Option::is_none")] // earlier versions want numbers
    pub write_buffer_mib: Option<u64>,
    /// Threads that read requests from the kernel. Default: one for each CPU, from 2 to 4.
    #[arg(long, default_value_t = default_readers(), hide_default_value = true, value_name = "N")]
    pub threads: usize,
    /// Give up on metadata and data requests after this many seconds with EIO; 0 waits for the cluster to come back.
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    pub io_timeout: u64,
    /// How long close(2) waits for the object store before EIO (the data is kept and retried).
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    pub close_timeout: u64,
    /// Let other users use the mount (default for root).
    #[arg(long)]
    pub allow_other: bool,
    /// Answer each change when the cluster has it on its disks. Without this, a mount with a journal answers at once in
    /// directories that it changes alone: a crash of the machine may then lose the last changes, and fsync keeps them.
    #[arg(long, overrides_with = "delegations")]
    #[serde(default = "as_mounted_earlier")]
    pub no_delegations: bool,
    /// So it is without this option, too. Earlier versions needed it.
    #[arg(long, overrides_with = "no_delegations", hide = true)]
    pub delegations: bool,
    /// Show at once what other mounts do to names: create, remove, rename. Each step of a path then costs a question to
    /// the client, and a change by another mount may wait 0.3 s for this one.
    #[arg(long)]
    pub exact_names: bool,
    /// When close(2) returns: `commit` when the cluster has the file, `journal` when the mount's journal has it. With
    /// `journal` a crash of the machine may lose files that were closed and not fsynced. Experimental.
    #[arg(long, value_enum, default_value_t = CloseArg::Commit, value_name = "WHEN")]
    pub close: CloseArg,
    /// The right to mount that the CSI controller gave this node (given by the CSI driver).
    #[arg(long, default_value_t = 0, value_name = "N", hide = true)]
    pub attach_generation: u64,
}

/// A mount that an earlier version has made keeps its promises through an upgrade: no delegations unless it asked.
fn as_mounted_earlier() -> bool {
    true
}

/// Bytes of a disk cache whose size is not given.
const CACHE_SIZE: u64 = 10 << 30;

impl MountOptions {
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
    /// Those of root.
    Root,
    /// Those of all users.
    All,
}

/// When close(2) returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CloseArg {
    /// When the cluster has the file.
    Commit,
    /// When the mount's journal has it.
    Journal,
}

/// `fusefs mount`.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
#[serde(default)]
pub struct MountArgs {
    /// Volume name.
    pub volume: String,
    /// Directory to mount at.
    pub mountpoint: PathBuf,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// File with a mount token, in place of the cluster token: it opens sessions of one volume for one attach
    /// generation and nothing else (given by the CSI driver).
    #[arg(long, value_name = "FILE", hide = true)]
    pub mount_token_file: Option<PathBuf>,
    /// Mount options.
    #[command(flatten)]
    pub options: MountOptions,
    /// How the processes of the mount look after each other.
    #[command(flatten)]
    pub supervision: SupervisionArgs,
    /// Succeed if the volume is mounted there already, with these restrictions (`mount -a` asks for each line of fstab
    /// every time).
    #[arg(long)]
    #[serde(skip)]
    pub unless_mounted: bool,
    /// Output.
    #[command(flatten)]
    #[serde(skip)]
    pub output: Output,
    /// Return to the shell once mounted and serve in the background; messages go to `mount.log` in the state directory.
    #[arg(long, short = 'b')]
    #[serde(skip)]
    pub background: bool,
    /// End when standard input closes.
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
    /// Say on standard output, too, that it is mounted.
    #[arg(long, hide = true)]
    #[serde(skip)]
    pub announce: bool,
}

impl MountArgs {
    /// What proves to the cluster that this mount is allowed.
    pub fn credential_file(&self) -> Option<&Path> {
        self.mount_token_file.as_deref().or(self.cluster.token_file.as_deref())
    }
}

/// The crash-proof mount. `fusefs mount` runs three processes: itself (the supervisor), a keeper of a few MiB, and the
/// client that does the work. Any one of them may be killed: applications see a pause.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
#[serde(default)]
#[command(next_help_heading = "Crash-proof mount")]
pub struct SupervisionArgs {
    /// One process, no journal: simpler, but when it is killed its mount and unsynced writes are gone.
    #[arg(long)]
    pub no_keeper: bool,
    /// Directory of the journal, on a local disk that survives reboots. Default: /var/lib/fusefs/mounts/<mount point>
    /// for root, $XDG_STATE_HOME/fusefs/mounts/<mount point> (~/.local/state) for others.
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Size of the journal in MiB, allocated at the first mount. Writers wait for the object store beyond it.
    #[arg(long, default_value_t = 256, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=65536))]
    pub journal_mib: u64,
    /// Remove journals that were put aside after this many days (their data is nowhere else; the log tells); 0 keeps
    /// them for ever. Only days on which some mount of this user was served count.
    #[arg(long, default_value_t = 30, value_name = "DAYS")]
    pub keep_parked: u32,
    /// How requests survive the death of a client: `auto` lets the kernel send them again (Linux 6.9 and later),
    /// `slots` keeps them in memory that the keeper holds (what `auto` does on older kernels).
    #[arg(long, value_enum, default_value_t = RecoveryArg::Auto, value_name = "MODE")]
    pub recovery: RecoveryArg,
    /// Do not replace a client that gives no sign of life for 5 s (waiting requests are no reason; a stopped or stuck
    /// process is).
    #[arg(long)]
    pub no_watchdog: bool,
    /// Leave the directory underneath writable. Otherwise (as root, where the file system can) it is made immutable, so
    /// that applications cannot fill the local disk while the volume is not mounted; see chattr(1), flag i.
    #[arg(long)]
    pub no_protect: bool,
}

/// How requests survive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RecoveryArg {
    /// By kernel version.
    Auto,
    /// In slots.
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
    /// The new `fusefs` executable; default: the one that runs this command.
    #[arg(long, value_name = "PATH")]
    pub binary: Option<PathBuf>,
    /// How long the new client may take until it serves, in seconds; then the old version comes back.
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    pub timeout: u32,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs journal`. A journal is a directory with `journal.*` files: the state directory of a mount that is not
/// mounted, or a `parked-*` directory in it.
#[derive(Debug, Subcommand)]
pub enum JournalCommand {
    /// What is in journals: of one directory, or of every mount of this user on this machine.
    List {
        /// Directory with the journal files.
        dir: Option<PathBuf>,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Write the pending bytes of every file into a directory, for rescue by hand.
    Export {
        /// Directory with the journal files.
        dir: PathBuf,
        /// Where to; made if missing.
        target: PathBuf,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Write the pending bytes to the volume through a new session. Files that others changed meanwhile are overwritten
    /// where the journal has bytes.
    Replay {
        /// Directory with the journal files.
        dir: PathBuf,
        /// Volume.
        volume: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Forget what is pending.
    Discard {
        /// Directory with the journal files.
        dir: PathBuf,
        /// Do not ask.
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
    /// Socket to listen at.
    #[arg(long)]
    pub socket: PathBuf,
}

/// `fusefs fuse-pod`.
#[cfg(feature = "csi")]
#[derive(Debug, Args)]
pub struct FusePodArgs {
    /// Directory for the sockets of this mount's processes; the node plugin dials in there.
    #[arg(long, value_name = "DIR")]
    pub runtime: PathBuf,
}

/// `fusefs mountd`.
#[cfg(feature = "csi")]
#[derive(Debug, Args)]
pub struct MountdArgs {
    /// Directory that the node plugin fills: one directory per volume to be served.
    #[arg(long, value_name = "DIR", default_value = "/var/lib/fusefs-csi/hosts")]
    pub hosts: PathBuf,
}

/// `fusefs adopt` and `fusefs client`.
#[derive(Debug, Args)]
pub struct PartArgs {
    /// Runtime directory of the mount.
    #[arg(long)]
    pub runtime: PathBuf,
    /// End instead of answering with errors when this version cannot go on with the mount (client only).
    #[arg(long)]
    pub candidate: bool,
    /// Volume and mount point, for people who look at ps.
    #[arg(last = true)]
    pub labels: Vec<String>,
}

/// `fusefs umount`.
#[derive(Debug, Args)]
pub struct UmountArgs {
    /// Mount point.
    pub mountpoint: PathBuf,
    /// Detach even while files are open; they keep working until closed.
    #[arg(long, short = 'l')]
    pub lazy: bool,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}
