//! Arguments of the commands that show what goes on, in a mount, in the cluster, and in a file, and of `fusefs warm`.

use super::{ClusterArgs, Output, quantity};
use clap::{ArgMatches, Args, builder::PossibleValuesParser};
use fusefs_mount_host::counts::CALLS;
use std::path::PathBuf;

/// `fusefs top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// Mount point; omit it to show the cluster.
    ///
    /// The cluster view lists the busiest partitions, sessions and metanodes.
    pub mountpoint: Option<PathBuf>,
    /// Refresh interval.
    #[arg(long, default_value_t = 1, value_name = "SECONDS", value_parser = quantity::seconds::<u64, 1, 3600>)]
    pub every: u64,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs trace`.
#[derive(Debug, Args)]
pub struct TraceArgs {
    /// Mount point.
    pub mountpoint: PathBuf,
    /// Only calls of this process.
    #[arg(long, value_name = "PID")]
    pub pid: Option<u32>,
    /// Only these calls.
    #[arg(long, value_delimiter = ',', value_name = "CALL,...", value_parser = PossibleValuesParser::new(CALLS))]
    pub op: Vec<String>,
    /// Only calls slower than this.
    #[arg(long, default_value_t = 0, value_name = "MS", value_parser = quantity::millis)]
    pub slower: u64,
    /// Only calls that failed.
    #[arg(long)]
    pub failed: bool,
    /// Exit after N calls; 0 = run until Ctrl-C.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub count: u64,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs stats`.
#[derive(Debug, Args)]
pub struct StatsArgs {
    /// Mount point.
    pub mountpoint: PathBuf,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs warm`.
#[derive(Debug, Args)]
pub struct WarmArgs {
    /// Files and directories to prefetch.
    ///
    /// They must be in one mount that has a disk cache (`fusefs mount --cache-dir`).
    #[arg(required = true)]
    pub paths: Vec<PathBuf>,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs info`, `fusefs du`, `fusefs quota`.
#[derive(Debug, Args)]
pub struct PathArgs {
    /// File or directory in a mounted volume.
    pub path: PathBuf,
    /// Cluster. Default: that of the mount.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

impl PathArgs {
    /// Settles which cluster is meant: that of the mount, unless the command line names another one.
    pub fn settle(&mut self, matches: &ArgMatches) -> anyhow::Result<()> {
        let of_mount = self.of_mount();
        self.cluster.settle_or(matches, of_mount)
    }

    /// The mount's keeper knows with which options it was made.
    #[cfg(target_os = "linux")]
    fn of_mount(&self) -> Option<ClusterArgs> {
        let point = fusefs_admin::files::place::find(&self.path).ok()?.point;
        let spec = fusefs_mount_host::condition::local_mount(&point)?.spec;
        serde_json::from_slice::<super::MountArgs>(&spec).ok().map(|options| options.cluster)
    }

    /// Mounts of other systems have no keeper.
    #[cfg(not(target_os = "linux"))]
    fn of_mount(&self) -> Option<ClusterArgs> {
        None
    }
}
