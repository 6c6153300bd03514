//! Arguments of `fusefs fsck`.

use super::{ClusterArgs, Output};
use clap::Args;

/// `fusefs fsck`.
#[derive(Debug, Args)]
pub struct FsckArgs {
    /// Volume.
    pub volume: String,
    /// Apply the repairs that are safe.
    ///
    /// By default nothing is changed, and each problem is listed with its remedy.
    #[arg(long)]
    pub repair: bool,
    /// Read every object and verify its checksums.
    ///
    /// This is slow and costs GET requests.
    #[arg(long)]
    pub read_data: bool,
    /// Start --read-data over instead of resuming.
    ///
    /// By default, objects that an interrupted check has read in the last few days are skipped.
    #[arg(long, requires = "read_data")]
    pub restart: bool,
    /// Scan rate limit; 0 = unlimited.
    ///
    /// The number of names and inodes that metanodes scan per second.
    #[arg(long, default_value_t = 1_000_000, value_name = "N")]
    pub rate: u64,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}
