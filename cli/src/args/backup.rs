//! Arguments of `fusefs snapshot` and `fusefs backup`.

use super::{ClusterArgs, Output, store::VolumeKeysArgs};
use clap::{Args, Subcommand};
use fusefs_types::{
    backup::{CloneSource, SCHEDULE_S},
    units,
};

/// `fusefs snapshot`.
#[derive(Debug, Subcommand)]
pub enum SnapshotCommand {
    /// Take a snapshot of a volume.
    ///
    /// It has everything that was fsynced, and stays until it is deleted, even if its volume is. To read it, create a
    /// volume from it: `fusefs volume create NEW --from NAME`.
    Create {
        /// Volume.
        volume: String,
        /// Name: a-z, 0-9 and -, 2 to 63 characters.
        name: String,
        /// Do not wait 5 s for mounts to flush.
        #[arg(long)]
        now: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// List snapshots.
    List {
        /// Only those of this volume.
        #[arg(long)]
        volume: Option<String>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Delete a snapshot.
    ///
    /// Volumes that were created from it are not affected.
    Delete {
        /// Name.
        name: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

impl SnapshotCommand {
    /// How the command reaches its cluster.
    pub fn cluster(&mut self) -> &mut ClusterArgs {
        let (Self::Create { cluster, .. } | Self::List { cluster, .. } | Self::Delete { cluster, .. }) = self;
        cluster
    }
}

/// Where `backup list` and `backup verify` look.
#[derive(Debug, Args)]
pub struct BackupSourceArgs {
    /// Bucket URL or directory; default: ask the cluster.
    ///
    /// As for `fusefs store add`. It is read with the standard AWS credential chain, and needs no cluster.
    pub url: Option<String>,
    /// Region.
    #[arg(long, default_value = "us-east-1")]
    pub region: String,
    /// Use virtual-hosted addressing instead of path style.
    #[arg(long)]
    pub virtual_hosted: bool,
    /// Only this volume.
    #[arg(long)]
    pub volume: Option<String>,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs backup restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Name that the store gets in this cluster.
    pub name: String,
    /// Bucket URL, or absolute path of a directory.
    pub url: String,
    /// Region.
    #[arg(long, default_value = "us-east-1")]
    pub region: String,
    /// Name of the credential on the masters.
    ///
    /// Empty means the masters' standard AWS credential chain.
    #[arg(long, default_value = "")]
    pub credential: String,
    /// Use virtual-hosted addressing instead of path style.
    #[arg(long)]
    pub virtual_hosted: bool,
    /// Keys of mounts.
    #[command(flatten)]
    pub keys: VolumeKeysArgs,
    /// Restore this point instead of a volume's newest.
    #[arg(long, value_parser = point, value_name = "VOLUME@POINT")]
    pub point: Vec<(String, u64)>,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Restore although the old cluster may still run.
    ///
    /// Needed if a restore point is younger than 5 minutes.
    #[arg(long)]
    pub force: bool,
    /// Fall back to the previous catalog if one is damaged.
    ///
    /// Volumes without a readable catalog are left out.
    #[arg(long)]
    pub skip_damaged: bool,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// List the restore points of all volumes.
    List(BackupSourceArgs),
    /// Check that restore points are complete.
    ///
    /// Loads the metadata of each point, and looks for every object that it needs. Exits with 4 if one is damaged.
    Verify(BackupSourceArgs),
    /// Restore all volumes of a store onto a new cluster.
    ///
    /// Adds the store, takes it over from the lost cluster, and restores its volumes and snapshots under their names.
    /// After an interruption, the same command continues.
    Restore(RestoreArgs),
}

impl BackupCommand {
    /// How the command reaches its cluster; None = it reads a bucket.
    pub fn cluster(&mut self) -> Option<&mut ClusterArgs> {
        match self {
            Self::List(a) | Self::Verify(a) => a.url.is_none().then_some(&mut a.cluster),
            Self::Restore(a) => Some(&mut a.cluster),
        }
    }
}

fn point(text: &str) -> Result<(String, u64), String> {
    match CloneSource::parse(text) {
        Some(CloneSource::Point(volume, number)) => Ok((volume.to_owned(), number)),
        _ => Err(format!("`{text}` is not VOLUME@POINT; `fusefs backup list` shows the numbers")),
    }
}

/// Seconds of a backup retention.
pub(super) fn retention(text: &str) -> Result<u64, String> {
    let (least, most) = SCHEDULE_S;
    let seconds = units::seconds(text).filter(|s| (least..=most).contains(s));
    seconds.ok_or_else(|| format!("`{text}` is no time from {least}s to {}d; for example 5m or 24h", most / 86_400))
}

/// Seconds of a backup interval; 0 = off.
pub(super) fn interval(text: &str) -> Result<u64, String> {
    if matches!(text, "off" | "0") { Ok(0) } else { retention(text).map_err(|why| format!("{why}, or off")) }
}
