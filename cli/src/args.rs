//! Command line of `fusefs`: parsed here, resolved once in `resolve.rs`, executed in `cmd/`.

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
mod look;
mod masters;
#[cfg(all(test, target_os = "linux", feature = "csi"))]
mod messages_tests;
mod mount;
mod nodes;
mod quota;
mod read;
mod session;
mod store;
mod tls;
mod token;
mod trash;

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
pub use store::StoreCommand;
pub use tls::TlsCommand;
pub use token::TokenCommand;
pub use trash::{TrashArgs, TrashCommand};

use clap::{Args, Parser, Subcommand};
use fusefs_types::{FsError, Mode, hooks::HOOKS, units};
use std::{ffi::OsString, path::PathBuf};

/// Says whether tests can change this build from outside: no release may be one.
const VERSION: &str =
    if HOOKS { concat!(env!("CARGO_PKG_VERSION"), " with test hooks") } else { env!("CARGO_PKG_VERSION") };

/// In `fusefs --help` and in the manual.
const EXIT_CODES: &str = "Exit codes:
  0   Done. Of `fusefs status`: there are no problems. Of `fusefs fsck`: the volume is clean. Of `fusefs doctor`: no
      check failed, though some may warn.
  1   Failed; one line on standard error says why.
  2   `fusefs status`: the cluster answers, and has problems.
  4   `fusefs fsck`: metadata or data is damaged, and not all of it was repaired.
  64  The command cannot be executed as it was typed, or a setting is missing.";

/// fusefs: a distributed POSIX file system. Metadata in raft groups, data in any S3 store, mounted through FUSE.
///
/// First steps:  `fusefs dev ~/fusefs` runs and mounts a complete system on this machine.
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
    /// What to log: error, warn, info, debug, or a filter such as `fusefs_metanode=debug`.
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
    /// Run a complete fusefs on this machine and mount it, in the foreground. Ctrl-C unmounts.
    Dev(Box<DevArgs>),
    /// Run a master; or list, add, remove and replace those that run.
    Master(Box<MasterArgs>),
    /// Run a metanode.
    Metanode(MetanodeArgs),
    /// Mount a volume.
    Mount(Box<MountArgs>),
    /// Unmount a fusefs mount point, also a dead one.
    Umount(UmountArgs),
    /// Replace the client of a mount by another version while applications use it.
    Upgrade(UpgradeArgs),
    /// Journals of mounts: list, export, replay or discard what did not get into the object store.
    #[command(subcommand)]
    Journal(JournalCommand),
    /// Hold a mount's files so that its other processes may die (started by `fusefs mount`).
    #[command(hide = true)]
    Keeper(KeeperArgs),
    /// Hold duplicates of every mount of a node, so that the CSI node plugin and its fuse pods may die (a DaemonSet).
    #[cfg(feature = "csi")]
    #[command(hide = true)]
    NodeKeeper(KeeperArgs),
    /// Serve a mount that the CSI node plugin makes and hands over (the process of a fuse pod).
    #[cfg(feature = "csi")]
    #[command(hide = true)]
    FusePod(FusePodArgs),
    /// Serve all mounts of the CSI node plugin on this node from one daemon.
    #[cfg(feature = "csi")]
    #[command(hide = true)]
    Mountd(MountdArgs),
    /// Take a living mount over from its keeper (started by the keeper).
    #[command(hide = true)]
    Adopt(PartArgs),
    /// Serve a mount (started by `fusefs mount`).
    #[command(hide = true)]
    Client(PartArgs),
    /// Run the CSI driver: volumes for orchestrators such as Kubernetes.
    #[cfg(feature = "csi")]
    Csi(Box<CsiArgs>),
    /// Object stores: add, list, show, probe, keys, remove, set-default.
    #[command(subcommand)]
    Store(StoreCommand),
    /// Volumes: create, list, show, expand, set, chown, delete.
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Metanodes: list them, take the replicas from one, remove one for good.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Partitions of volumes: where their replicas are, which one leads, and moves by hand.
    #[command(subcommand)]
    Partition(PartitionCommand),
    /// Sessions, one for each mount: list them, end that of a client which is gone for good.
    #[command(subcommand)]
    Session(SessionCommand),
    /// Tokens for people and programs that are not to have the cluster token: create, list, revoke.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Clusters by name, so that commands need no addresses: add, use, list, remove.
    #[command(subcommand)]
    Context(ContextCommand),
    /// Encrypt the connections of a cluster: make certificates for it, and renew them.
    #[command(subcommand)]
    Tls(TlsCommand),
    /// Is everything running, and is the data safe? One screen.
    Status(StatusArgs),
    /// What is wrong with this machine, its mounts and the cluster, and what to do about it.
    Doctor(DoctorArgs),
    /// What is a mount doing, and how fast? Or, without a mount point: who keeps the cluster busy?
    Top(TopArgs),
    /// Show each call that applications make in a mount: process, path, size, time and result.
    Trace(TraceArgs),
    /// Print what a mount has counted until now, for scripts and in the text format of Prometheus.
    Stats(StatsArgs),
    /// Say what a file or directory is: its partition, where its bytes are, and who has it open.
    Info(PathArgs),
    /// Count files, directories and bytes below a directory. The metanodes count, and no access goes through the mount.
    Du(PathArgs),
    /// Fetch files and directories into the mount's disk cache. What is there already is skipped.
    Warm(WarmArgs),
    /// Quotas of directories: limit what one may have with everything in it.
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// What was removed and is still kept: list it, restore it, or free it now.
    #[command(subcommand)]
    Trash(TrashCommand),
    /// Print what your mounts on this machine have counted, in the text format of Prometheus.
    Metrics,
    /// Check a volume's metadata and objects against each other, online, and repair what is safe.
    Fsck(FsckArgs),
    /// Measure a directory on fusefs (or any file system) beside a local one and other file systems.
    #[command(after_long_help = bench::HELP)]
    Bench(Box<BenchArgs>),
    /// Print a shell completion script. It knows volumes, stores, contexts and mounts, too.
    Completions {
        /// Shell.
        shell: clap_complete::Shell,
    },
    /// Print what can follow on a command line (asked by the scripts of `fusefs completions`).
    #[command(hide = true)]
    Complete {
        /// The words without the program's name; the last one is being typed.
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
    /// Settings as TOML; flags and environment win over it.
    #[arg(long, env = "FUSEFS_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Address to listen on (gRPC, HTTP/JSON, raft: one port).
    #[arg(long, env = "FUSEFS_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Data directory.
    #[arg(long, env = "FUSEFS_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address that others dial (default: that of --listen).
    #[arg(long, env = "FUSEFS_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Masters: host:port,... At the first start of a cluster all of them, this one included, in the same order
    /// everywhere. Later any that live.
    #[arg(long, env = "FUSEFS_PEERS", value_delimiter = ',', value_name = "ADDR,...")]
    pub peers: Vec<String>,
    /// File with the cluster token; required when --listen is not loopback.
    #[arg(long, env = "FUSEFS_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Plain text is wanted, also beside TLS; required off loopback without certificates.
    #[arg(long, env = "FUSEFS_INSECURE")]
    pub insecure: bool,
    /// Directory of credential files for object stores: NAME.toml with access_key and secret_key.
    #[arg(long, env = "FUSEFS_CREDENTIALS_DIR", value_name = "DIR")]
    pub credentials_dir: Option<PathBuf>,
    /// This master's disk was lost: have its empty data directory refilled by the others' leader. Loses nothing; the
    /// lost disk must never come back. The same as a file `rejoin` in the data directory.
    #[arg(long)]
    pub rejoin: bool,
    /// A majority of the masters' disks is lost for good: take part with an empty data directory although no leader can
    /// refill it. What only the lost disks held is lost. The same as a file `bootstrap` in the data directory.
    #[arg(long, conflicts_with = "rejoin")]
    pub bootstrap: bool,
    /// Be one more master of a cluster that exists: with an empty data directory, wait until `fusefs master add` or
    /// `fusefs master replace` names this one. The same as a file `join` in the data directory.
    #[arg(long, conflicts_with_all = ["rejoin", "bootstrap"])]
    pub join: bool,
    /// End when standard input closes (used by `fusefs dev --processes`).
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
    /// What to do with the masters that run; without it this process becomes one.
    #[command(subcommand)]
    pub command: Option<MasterCommand>,
}

/// `fusefs metanode`.
#[derive(Debug, Args)]
pub struct MetanodeArgs {
    /// Settings as TOML; flags and environment win over it.
    #[arg(long, env = "FUSEFS_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Address to listen on (clients, raft, metrics: one port).
    #[arg(long, env = "FUSEFS_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Data directory.
    #[arg(long, env = "FUSEFS_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address that others dial (default: the one that it listens on).
    #[arg(long, env = "FUSEFS_ADVERTISE", value_name = "HOST:PORT")]
    pub advertise: Option<String>,
    /// Masters.
    #[arg(long, env = "FUSEFS_MASTER", value_delimiter = ',', value_name = "ADDR,...")]
    pub master: Vec<String>,
    /// File with the cluster token; required when --listen is not loopback.
    #[arg(long, env = "FUSEFS_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Plain text is wanted, also beside TLS; required off loopback without certificates.
    #[arg(long, env = "FUSEFS_INSECURE")]
    pub insecure: bool,
    /// Failure domain for placement (default: the host of --listen).
    #[arg(long, env = "FUSEFS_HOST", value_name = "NAME")]
    pub host: Option<String>,
    /// Zone for placement.
    #[arg(long, env = "FUSEFS_ZONE", value_name = "NAME")]
    pub zone: Option<String>,
    /// End when standard input closes (used by `fusefs dev --processes`).
    #[arg(long, hide = true)]
    pub exit_with_parent: bool,
}

/// Output choice.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct Output {
    /// Print JSON for scripts.
    #[arg(long)]
    pub json: bool,
}

/// `fusefs volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// Create a volume and wait until it is ready.
    Create {
        /// Name: a-z, 0-9 and -, 2 to 63 characters.
        name: String,
        /// Object store; may be left out when there is only one, or a default one (`fusefs store set-default`).
        #[arg(long, default_value = "")]
        store: String,
        /// Capacity, e.g. 100GiB (units of 1024) or 100GB (units of 1000), at least 1MiB; 0 = unlimited.
        #[arg(long, default_value = "0", value_parser = parse_size)]
        capacity: u64,
        /// Most inodes; 0 = unlimited.
        #[arg(long, default_value_t = 0)]
        inodes: u64,
        /// Metadata partitions; 0 = 3.
        #[arg(long, default_value_t = 0)]
        partitions: u32,
        /// Replicas of each partition; 0 = 3, or as many as there are metanodes.
        #[arg(long, default_value_t = 0)]
        replicas: u32,
        /// Owner of the root directory: names of this machine or numbers. Without GROUP the user's own.
        #[arg(long, default_value = "0:0", value_parser = parse_owner, value_name = "USER[:GROUP]")]
        owner: (u32, u32),
        /// Permission bits of the root directory, octal.
        #[arg(long, default_value = "0755", value_parser = parse_mode)]
        mode: Mode,
        /// Keep what is removed for this time, so that `fusefs trash restore` gives it back; 0 = not at all.
        #[arg(long, default_value = "0", value_parser = trash::keep, value_name = "TIME")]
        trash: u64,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// List volumes.
    List {
        /// Only volumes that no persistent volume of a Kubernetes cluster names, with the reason for each. Asks the API
        /// server that KUBECONFIG names, or inside of a pod its own.
        #[cfg(all(target_os = "linux", feature = "csi"))]
        #[arg(long)]
        orphans: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Show a volume: state, redundancy, partitions, sessions, probe of its store.
    Show {
        /// Name.
        name: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Raise a volume's capacity.
    Expand {
        /// Name.
        name: String,
        /// New capacity, e.g. 200GiB (units of 1024) or 200GB (units of 1000); 0 = unlimited.
        #[arg(value_parser = parse_size)]
        capacity: u64,
        /// New inode limit, 0 = unlimited. Default: as it is.
        #[arg(long)]
        inodes: Option<u64>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Change how many replicas each partition of a volume has, or for how long it keeps what is removed.
    Set {
        /// Name.
        name: String,
        /// Replicas of each partition. 3 survive the loss of one metanode, 5 that of two. The masters make or remove
        /// them in the background.
        #[arg(long, value_name = "N")]
        replicas: Option<u32>,
        /// Keep what is removed for this time, for example 24h. Also what was removed before. 0 = free all of it now.
        #[arg(long, value_parser = trash::keep, value_name = "TIME")]
        trash: Option<u64>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Change owner and permissions of a volume's root directory, without a mount and without being root.
    Chown {
        /// Name.
        name: String,
        /// New owner: names of this machine or numbers. Without GROUP the user's own.
        #[arg(value_parser = parse_owner, value_name = "USER[:GROUP]")]
        owner: (u32, u32),
        /// New permission bits, octal; default: as they are.
        #[arg(long, value_parser = parse_mode)]
        mode: Option<Mode>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Delete a volume with everything in it. The masters remove its objects in the background.
    Delete {
        /// Name.
        name: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
        /// Even while it is mounted somewhere.
        #[arg(long)]
        force: bool,
        /// Return when the last object is removed, and show how far that is (always so on a terminal). Ctrl-C ends only
        /// the wait; the same command goes on with it.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

/// `fusefs status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Go on until Ctrl-C: on a terminal show all of it every 2 s, elsewhere print the first line every 10 s.
    #[arg(long, conflicts_with = "json")]
    pub watch: bool,
    /// Only this volume: who leads its partitions, how many clients have directories for themselves (delegations), and
    /// how often others have asked for them (call backs).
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
