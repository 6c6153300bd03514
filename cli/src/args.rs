//! Command line of `fusefs`: parsed here, resolved once in `resolve.rs`, executed in `cmd/`.

mod backup;
mod bench;
mod cluster;
mod context;
#[cfg(feature = "csi")]
mod csi;
#[cfg(all(target_os = "linux", feature = "csi"))]
mod csi_node;
#[cfg(all(target_os = "linux", feature = "csi"))]
mod csi_pods;
mod dev;
mod doctor;
mod fsck;
mod groups;
mod import;
mod key;
mod look;
mod masters;
#[cfg(all(test, target_os = "linux", feature = "csi"))]
mod messages_tests;
mod mount;
mod nodes;
mod quantity;
mod quota;
mod read;
mod session;
mod settled;
mod store;
mod tls;
mod token;
mod trash;
mod volume;

pub use backup::{
    BackupCommand, BackupSourceArgs, BucketArgs, CopyArgs, PointArgs, RestoreArgs, SnapshotCommand, UndeleteArgs,
};
pub use bench::BenchArgs;
pub use cluster::ClusterArgs;
pub use context::ContextCommand;
#[cfg(feature = "csi")]
pub use csi::{CsiArgs, CsiMode};
#[cfg(all(target_os = "linux", feature = "csi"))]
pub use csi_node::{NodeArgs, RuntimeArg, host_name};
#[cfg(all(target_os = "linux", feature = "csi"))]
pub use csi_pods::{CsiPodArgs, PullPolicyArg};
pub use dev::DevArgs;
pub use doctor::DoctorArgs;
pub use fsck::FsckArgs;
pub use import::{ImportArgs, NewSourceArgs, SourceArgs, SourceCommand};
pub use key::KeyCommand;
pub use look::{PathArgs, StatsArgs, TopArgs, TraceArgs, WarmArgs};
pub use masters::MasterCommand;
pub use mount::{
    CloseArg, JournalCommand, KeeperArgs, MountArgs, MountOptions, PartArgs, RecoveryArg, SquashArg, UmountArgs,
    UpgradeArgs,
};
#[cfg(feature = "csi")]
pub use mount::{FusePodArgs, MountdArgs};
pub use nodes::{NodeCommand, PartitionCommand};
pub use quota::QuotaCommand;
pub use read::read;
pub use session::SessionCommand;
pub use settled::SettledArgs;
pub use store::{SseArgs, StoreCommand};
pub use tls::TlsCommand;
pub use token::TokenCommand;
pub use trash::{TrashArgs, TrashCommand};
pub use volume::VolumeCommand;

use clap::{Args, Parser, Subcommand};
use fusefs_types::{FsError, Mode, hooks::HOOKS, units};
use std::{ffi::OsString, path::PathBuf};

/// Names a release's commit, and says whether tests can change this build from outside: no release may be one.
const VERSION: &str = match HOOKS {
    true => concat!(env!("CARGO_PKG_VERSION"), env!("FUSEFS_BUILD"), " with test hooks"),
    false => concat!(env!("CARGO_PKG_VERSION"), env!("FUSEFS_BUILD")),
};

/// In `fusefs --help` and in the manual.
const EXIT_CODES: &str = "Exit codes:
  0   Success. `fusefs status`: no problems. `fusefs fsck`: the volume is clean.
      `fusefs doctor`: no check failed, though some may warn.
  1   Failure; one line on standard error says why.
  2   `fusefs status`: the cluster is reachable but has problems.
      `fusefs import`: keys were skipped.
  4   `fusefs fsck`: metadata or data is damaged, and not all of it was repaired.
      `fusefs backup`: a restore point is damaged.
  64  Usage error: the command line is invalid, or a setting is missing.";

/// fusefs: a distributed POSIX file system with metadata in Raft groups and data in S3.
///
/// Volumes are mounted through FUSE, and any S3-compatible object store can hold their data.
#[derive(Debug, Parser)]
#[command(
    name = "fusefs",
    version = VERSION,
    propagate_version = true,
    after_long_help = EXIT_CODES,
    subcommand_required = true,
    arg_required_else_help = true
)]
pub struct Cli {
    /// Log filter.
    ///
    /// A level (error, warn, info, debug), or a filter such as `fusefs_metanode=debug`.
    #[arg(long, global = true, env = "FUSEFS_LOG", default_value = "warn,openraft=error", value_name = "FILTER")]
    pub log: String,
    /// Log as JSON lines.
    #[arg(long, global = true, env = "FUSEFS_LOG_JSON")]
    pub log_json: bool,
    /// Command.
    #[command(subcommand)]
    pub command: CliCommand,
}

/// Commands.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Run a local cluster and mount it.
    ///
    /// Runs in the foreground. Ctrl-C unmounts.
    Dev(Box<DevArgs>),
    /// Run a master, or list, add, remove and replace masters.
    Master(Box<MasterArgs>),
    /// Run a metanode.
    Metanode(MetanodeArgs),
    /// Mount a volume.
    Mount(Box<MountArgs>),
    /// Unmount a volume, even if its client is dead.
    Umount(UmountArgs),
    /// Upgrade the client of a mount without unmounting.
    Upgrade(UpgradeArgs),
    /// List, export, replay or discard writes left in journals.
    ///
    /// A mount's journal holds the writes that have not reached the object store yet.
    #[command(subcommand)]
    Journal(JournalCommand),
    /// Hold a mount's file descriptors across process crashes.
    ///
    /// Started by `fusefs mount`.
    #[command(hide = true)]
    Keeper(KeeperArgs),
    /// Hold the file descriptors of every mount on a node.
    ///
    /// Runs as a DaemonSet, so that mounts survive crashes of the CSI node plugin and its fuse pods.
    #[cfg(feature = "csi")]
    #[command(hide = true)]
    NodeKeeper(KeeperArgs),
    /// Serve a mount passed in by the CSI node plugin.
    ///
    /// This is the process of a fuse pod.
    #[cfg(feature = "csi")]
    #[command(hide = true)]
    FusePod(FusePodArgs),
    /// Serve all CSI mounts of this node from one daemon.
    #[cfg(feature = "csi")]
    #[command(hide = true)]
    Mountd(MountdArgs),
    /// Take over a live mount (started by the keeper).
    #[command(hide = true)]
    Adopt(PartArgs),
    /// Serve a mount (started by `fusefs mount`).
    #[command(hide = true)]
    Client(PartArgs),
    /// Vouch for a mount's machine (started by `fusefs mount`).
    #[command(hide = true)]
    Vouch(PartArgs),
    /// Vouch for a keeper's mounts (started by it).
    #[command(hide = true)]
    KeeperVouch(KeeperArgs),
    /// Run the CSI driver for Kubernetes and other orchestrators.
    ///
    /// The driver serves the Container Storage Interface 1.12 as csi.fusefs.io. StorageClass parameters: store, inodes,
    /// partitions, replicas, minReplicas, owner, mode, memory, diskCache, trash, close, localLocks, import. A volume ID
    /// is a volume name, or VOLUME/DIRECTORY for a subdirectory.
    #[cfg(feature = "csi")]
    Csi(Box<CsiArgs>),
    /// Add, probe and remove object stores.
    #[command(subcommand)]
    Store(StoreCommand),
    /// Add, list and remove buckets to import from.
    #[command(subcommand)]
    Source(SourceCommand),
    /// Make a bucket's objects files, without copying them.
    ///
    /// Repeat the command to resume it, or to refresh: missing files are created, and unedited ones follow their
    /// objects.
    Import(ImportArgs),
    /// Create, inspect, change and delete volumes.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Take, list and delete snapshots of volumes.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// List, verify, read, copy and restore backups.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// List, drain, remove and replace metanodes.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Inspect, move and recover metadata partitions.
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// List and end client sessions (one per mount).
    #[command(subcommand)]
    Session(SessionCommand),
    /// Create, list and revoke access tokens.
    ///
    /// Access tokens authenticate operators and programs that should not have the cluster token.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Save cluster addresses under a name.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Print the CA, end plain text, or manage certificate files.
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Create master keys for encrypted stores.
    #[command(subcommand)]
    Key(KeyCommand),
    /// Show cluster health and data redundancy.
    Status(StatusArgs),
    /// Diagnose this machine, its mounts and the cluster.
    ///
    /// Each problem comes with its remedy.
    Doctor(DoctorArgs),
    /// Watch a mount's throughput and latency, or cluster load.
    Top(TopArgs),
    /// Trace the file system calls of a mount.
    ///
    /// Shows the process, path, size, latency and result of each call.
    Trace(TraceArgs),
    /// Print the counters of one mount.
    ///
    /// The output is in the Prometheus text format, or JSON with --json.
    Stats(StatsArgs),
    /// Show a file's partition, data location and open sessions.
    ///
    /// Also works for directories.
    Info(PathArgs),
    /// Count files, directories and bytes in a directory tree.
    ///
    /// The metanodes do the counting; the tree is not walked through the mount.
    Du(PathArgs),
    /// Prefetch files and directories into the disk cache.
    ///
    /// Data that is already cached is skipped.
    Warm(WarmArgs),
    /// Manage directory, user and group quotas.
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// List, restore or purge deleted files.
    #[command(subcommand)]
    Trash(TrashCommand),
    /// Print Prometheus metrics of your mounts on this machine.
    Metrics,
    /// Check a volume's consistency online, and repair it.
    ///
    /// Compares metadata and objects. With --repair, applies the repairs that are safe.
    Fsck(FsckArgs),
    /// Benchmark fusefs against local and other file systems.
    #[command(after_long_help = bench::HELP)]
    Bench(Box<BenchArgs>),
    /// Print a shell completion script.
    ///
    /// It also completes volumes, stores, contexts and mount points.
    Completions {
        /// Shell.
        shell: clap_complete::Shell,
    },
    /// Print completions for a command line.
    ///
    /// Called by the scripts of `fusefs completions`.
    #[command(hide = true)]
    Complete {
        /// Words after the program name; the last is being typed.
        #[arg(last = true)]
        words: Vec<OsString>,
    },
    /// Write man pages into a directory.
    Man {
        /// Directory, created if missing.
        dir: PathBuf,
    },
}

/// `fusefs master`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct MasterArgs {
    /// TOML settings file.
    ///
    /// Flags and environment variables override it.
    #[arg(long, env = "FUSEFS_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Address to listen on.
    ///
    /// One port serves gRPC, HTTP/JSON and Raft.
    #[arg(long, env = "FUSEFS_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Data directory.
    #[arg(long, env = "FUSEFS_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address that others connect to.
    ///
    /// Default: the address of --listen.
    #[arg(long, env = "FUSEFS_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Addresses of the masters.
    ///
    /// To bootstrap a cluster, list all masters, including this one, in the same order everywhere. Later, any live
    /// masters are enough.
    #[arg(long, env = "FUSEFS_PEERS", value_delimiter = ',', value_name = "ADDR,...")]
    pub peers: Vec<String>,
    /// Cluster token file.
    ///
    /// Required unless --listen is a loopback address.
    #[arg(long, env = "FUSEFS_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Allow plaintext connections.
    ///
    /// They are accepted alongside TLS. Without certificate files, this server also makes them.
    #[arg(long, env = "FUSEFS_INSECURE")]
    pub insecure: bool,
    /// Object store credentials.
    ///
    /// A directory of NAME.toml files, each with access_key and secret_key.
    #[arg(long, env = "FUSEFS_CREDENTIALS_DIR", value_name = "DIR")]
    pub credentials_dir: Option<PathBuf>,
    /// Rebuild this master from the leader after disk loss.
    ///
    /// Start it with an empty data directory. No data is lost, but the old disk must never be used again. Equivalent to
    /// a file named `rejoin` in the data directory.
    #[arg(long)]
    pub rejoin: bool,
    /// Start empty after losing a majority of masters (unsafe).
    ///
    /// Use this when a majority of the masters' disks is permanently lost. The master takes part with an empty data
    /// directory although no leader can rebuild it. State that only the lost disks held is lost. Equivalent to a file
    /// named `bootstrap` in the data directory.
    #[arg(long, conflicts_with = "rejoin")]
    pub bootstrap: bool,
    /// Join an existing cluster as a new master.
    ///
    /// Start it with an empty data directory. It waits until `fusefs master add` or `fusefs master replace` names it.
    /// Equivalent to a file named `join` in the data directory.
    #[arg(long, conflicts_with_all = ["rejoin", "bootstrap"])]
    pub join: bool,
    /// Exit when standard input closes.
    ///
    /// Used by `fusefs dev --processes`.
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
    /// What to do with the masters that run; without it this process becomes one.
    #[command(subcommand)]
    pub command: Option<MasterCommand>,
}

/// `fusefs metanode`.
#[derive(Debug, Args)]
pub struct MetanodeArgs {
    /// TOML settings file.
    ///
    /// Flags and environment variables override it.
    #[arg(long, env = "FUSEFS_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Address to listen on.
    ///
    /// One port serves clients, Raft and metrics.
    #[arg(long, env = "FUSEFS_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Data directory.
    #[arg(long, env = "FUSEFS_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address that others connect to.
    ///
    /// Default: the address of --listen.
    #[arg(long, env = "FUSEFS_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Addresses of the masters.
    #[arg(long, env = "FUSEFS_MASTER", value_delimiter = ',', value_name = "ADDR,...")]
    pub master: Vec<String>,
    /// Cluster token file.
    ///
    /// Required unless --listen is a loopback address.
    #[arg(long, env = "FUSEFS_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Allow plaintext connections.
    ///
    /// They are accepted alongside TLS. Without certificate files, this server also makes them.
    #[arg(long, env = "FUSEFS_INSECURE")]
    pub insecure: bool,
    /// Failure domain for replica placement.
    ///
    /// Default: the host of --listen.
    #[arg(long, env = "FUSEFS_HOST", value_name = "NAME")]
    pub host: Option<String>,
    /// Zone for replica placement.
    #[arg(long, env = "FUSEFS_ZONE", value_name = "NAME")]
    pub zone: Option<String>,
    /// Exit when standard input closes.
    ///
    /// Used by `fusefs dev --processes`.
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
}

/// Output choice.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Output {
    /// Print JSON for scripts.
    #[arg(long, help_heading = None)]
    pub json: bool,
}

/// `fusefs status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Refresh until Ctrl-C.
    ///
    /// On a terminal, redraws everything every 2 s. Otherwise, prints the first line every 10 s.
    #[arg(long, conflicts_with = "json")]
    pub watch: bool,
    /// Show one volume's partition leaders and delegations.
    ///
    /// A delegation gives one client exclusive use of a directory. It is recalled when another client accesses the
    /// directory; the number of recalls is shown too.
    #[arg(long, value_name = "NAME", conflicts_with = "watch")]
    pub volume: Option<String>,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// Bytes of `10GiB`, `10GB`, `4096`: see [`units::parse`].
pub fn parse_size(text: &str) -> Result<u64, String> {
    units::parse(text).map_err(|e| match e {
        FsError::TooBig => format!("`{text}` is too large"),
        _ => format!("`{text}` is no size; try 10GiB (10 x 2^30 bytes) or 10GB (10 x 10^9 bytes)"),
    })
}

/// Numbers of `USER` or `USER:GROUP`, each a name known to this machine or a number.
pub fn parse_owner(text: &str) -> Result<(u32, u32), String> {
    use nix::unistd::{Group, Uid, User};
    let (user, group) = text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
    // 4294967295 means "leave it as it is" to chown(2).
    let number = |text: &str| text.parse::<u32>().ok().filter(|id| *id != u32::MAX);
    let (uid, own_group) = match number(user) {
        Some(uid) => (uid, User::from_uid(Uid::from_raw(uid)).ok().flatten().map_or(uid, |u| u.gid.as_raw())),
        None => match User::from_name(user).ok().flatten() {
            Some(found) => (found.uid.as_raw(), found.gid.as_raw()),
            None => return Err(format!("this machine knows no user `{user}`; give the number, as in 1000:1000")),
        },
    };
    let Some(group) = group else { return Ok((uid, own_group)) };
    let known = || Group::from_name(group).ok().flatten().map(|g| g.gid.as_raw());
    let gid = number(group).or_else(known);
    gid.map(|gid| (uid, gid))
        .ok_or_else(|| format!("this machine knows no group `{group}`; give the number, as in 1000:1000"))
}

/// Octal permission bits.
pub fn parse_mode(text: &str) -> Result<Mode, String> {
    fusefs_types::root::parse_mode(text).map_err(|_| format!("`{text}` is no octal mode; try 0755, 0770 or 1777"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn owners_have_names_or_numbers() {
        assert_eq!(parse_owner("root"), Ok((0, 0)));
        assert_eq!(parse_owner("4000000001"), Ok((4_000_000_001, 4_000_000_001)));
        assert_eq!(parse_owner("1000:root"), Ok((1000, 0)));
        for (text, says) in
            [("", "no user ``"), ("no such user", "no user"), ("0:no such", "no group"), ("0:", "no group")]
        {
            assert!(parse_owner(text).unwrap_err().contains(says), "{text}");
        }
        assert!(parse_mode("u+x").unwrap_err().contains("0755"));
    }

    #[test]
    fn the_command_line_is_consistent_and_every_flag_is_documented() {
        Cli::command().debug_assert();
        fn walk(c: &clap::Command) {
            for a in c.get_arguments().filter(|a| !a.is_hide_set() && a.get_id() != "help" && a.get_id() != "version") {
                assert!(a.get_help().is_some() || a.get_long_help().is_some(), "{} {}", c.get_name(), a.get_id());
            }
            c.get_subcommands().filter(|s| s.get_name() != "help").for_each(walk);
        }
        walk(&Cli::command());
    }

    #[test]
    fn refused_sizes_say_how_one_looks() {
        assert_eq!((parse_size("100GB"), parse_size("100GiB")), (Ok(100_000_000_000), Ok(100 << 30)));
        assert!(parse_size("1GiBB").unwrap_err().contains("`1GiBB` is no size; try 10GiB"));
        assert!(parse_size("9999999999T").unwrap_err().contains("too large"));
    }
}
