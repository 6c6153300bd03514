//! Arguments of `fusefs snapshot` and `fusefs backup`.

use super::{ClusterArgs, Output, store::VolumeKeysArgs};
use clap::{Args, Subcommand};
use fusefs_types::{
    FamilyId,
    backup::{CloneSource, SCHEDULE_S},
    units,
};
use std::ffi::OsString;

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
        /// Replace a snapshot of this name.
        ///
        /// The old one stays until the new one is stored.
        #[arg(long)]
        replace: bool,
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
        /// Do not ask for confirmation on a terminal.
        #[arg(long)]
        yes: bool,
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

/// How a bucket that is named by its URL is read.
#[derive(Debug, Args)]
pub struct BucketArgs {
    /// Region; corrected if the store names another.
    #[arg(long, default_value = "us-east-1", env = "AWS_REGION")]
    pub region: String,
    /// Use virtual-hosted addressing instead of path style.
    #[arg(long)]
    pub virtual_hosted: bool,
    /// History to use if two clusters have continued a volume.
    #[arg(long)]
    pub generation: Option<u64>,
    /// Master key of an encrypted store that a URL names.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<std::path::PathBuf>,
}

impl BucketArgs {
    /// A key file that is not used must not seem to be the right one.
    pub fn check(&self, has_url: bool) -> anyhow::Result<()> {
        let why = "--key-file needs the bucket's URL; through the cluster, the masters' key is used";
        if has_url || self.key_file.is_none() { Ok(()) } else { Err(crate::misuse::Misuse::error(why)) }
    }
}

/// `fusefs backup mount` and `export`.
#[derive(Debug, Args)]
pub struct PointArgs {
    /// The bucket's URL (optional), the point, and a directory.
    ///
    /// A point is VOLUME for its newest, VOLUME@NUMBER or SNAPSHOT; /PATH may follow. Without a URL, the cluster names
    /// the bucket and its keys, and keeps the point while it is read.
    #[arg(required = true, value_name = "ARG")]
    pub words: Vec<OsString>,
    /// Family, if several volumes have had the name.
    #[arg(long, value_parser = family)]
    pub family: Option<FamilyId>,
    /// Addressing.
    #[command(flatten)]
    pub bucket: BucketArgs,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// `fusefs backup copy`.
#[derive(Debug, Args)]
pub struct CopyArgs {
    /// The source (default: all stores), and the destination.
    ///
    /// Each is a bucket's URL or an absolute path. Keys come from the standard AWS credential chain; for the
    /// destination, DESTINATION_ACCESS_KEY_ID and DESTINATION_SECRET_ACCESS_KEY override it.
    #[arg(required = true, value_name = "URL")]
    pub urls: Vec<String>,
    /// Copy a volume although its newest point lacks file data.
    #[arg(long)]
    pub skip_damaged: bool,
    /// Only this volume, with its source and clones.
    #[arg(long)]
    pub volume: Vec<String>,
    /// Encryption of the destination.
    #[command(flatten)]
    pub sse: super::SseArgs,
    /// Addressing.
    #[command(flatten)]
    pub bucket: BucketArgs,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

/// `fusefs volume undelete`.
#[derive(Debug, Args)]
pub struct UndeleteArgs {
    /// Name or NAMESPACE/CLAIM; with @POINT, an earlier backup.
    pub name: String,
    /// New name, if the old one is taken.
    #[arg(long = "as", value_name = "NAME")]
    pub new_name: Option<String>,
    /// Family, if several deleted volumes have the name.
    #[arg(long, value_parser = family)]
    pub family: Option<FamilyId>,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}

fn family(text: &str) -> Result<FamilyId, String> {
    text.parse().map_err(|_| format!("`{text}` is not 16 hexadecimal digits; see `fusefs backup list --json`"))
}

/// Where `backup list` and `backup verify` look.
#[derive(Debug, Args)]
pub struct BackupSourceArgs {
    /// Bucket URL or directory; default: ask the cluster.
    ///
    /// As for `fusefs store add`. It is read with the standard AWS credential chain, and needs no cluster.
    pub url: Option<String>,
    /// Addressing.
    #[command(flatten)]
    pub bucket: BucketArgs,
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
    /// Region; corrected if the store names another.
    #[arg(long, default_value = "us-east-1", env = "AWS_REGION")]
    pub region: String,
    /// Name of the credential on the masters.
    ///
    /// Empty means the masters' standard AWS credential chain.
    #[arg(long, default_value = "")]
    pub credential: String,
    /// Use virtual-hosted addressing instead of path style.
    #[arg(long)]
    pub virtual_hosted: bool,
    /// Encryption.
    #[command(flatten)]
    pub sse: super::SseArgs,
    /// Name of an encrypted store's key on the masters.
    #[arg(long, value_name = "NAME")]
    pub encrypt: Option<String>,
    /// Keys of mounts.
    #[command(flatten)]
    pub keys: VolumeKeysArgs,
    /// Restore this point instead of a volume's newest.
    #[arg(long, value_parser = point, value_name = "VOLUME@POINT")]
    pub point: Vec<(String, u64)>,
    /// Only this volume, with its source and clones.
    #[arg(long)]
    pub volume: Vec<String>,
    /// History to use if two clusters have continued a volume.
    #[arg(long)]
    pub generation: Option<u64>,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Restore although the old cluster may still run.
    ///
    /// Needed if that cluster was active within 5 minutes.
    #[arg(long)]
    pub force: bool,
    /// Fall back to the previous catalog if one is damaged.
    ///
    /// Volumes without a readable catalog are left out. A point that lacks file data is restored all the same.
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
    /// Mount a restore point read-only, from the bucket alone.
    ///
    /// Runs until Ctrl-C or an unmount.
    #[command(override_usage = "fusefs backup mount [OPTIONS] [URL] <POINT[/PATH]> <DIR>")]
    Mount(PointArgs),
    /// Write a restore point's files to a directory or tar stream.
    ///
    /// The directory must be empty, unless PATH is a single file; - writes a tar stream to standard output. After an
    /// interruption, the same command continues. Exits with 4 if files are damaged.
    #[command(override_usage = "fusefs backup export [OPTIONS] [URL] <POINT[/PATH]> <DIR|->")]
    Export(PointArgs),
    /// Copy restore points to a second bucket.
    ///
    /// Sends only what the destination lacks, and deletes there what has expired. The destination can be restored at
    /// every moment. Exits with 4 if a volume was not copied completely.
    #[command(override_usage = "fusefs backup copy [OPTIONS] [SOURCE] <DESTINATION>")]
    Copy(CopyArgs),
}

impl BackupCommand {
    /// How the command reaches its cluster; None = it reads a bucket.
    pub fn cluster(&mut self) -> Option<&mut ClusterArgs> {
        match self {
            Self::List(a) | Self::Verify(a) => a.url.is_none().then_some(&mut a.cluster),
            Self::Restore(a) => Some(&mut a.cluster),
            Self::Mount(a) | Self::Export(a) => (a.words.len() == 2).then_some(&mut a.cluster),
            Self::Copy(a) => (a.urls.len() == 1).then_some(&mut a.cluster),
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
    seconds.ok_or_else(|| format!("invalid duration; give {least}s to {}d, for example 5m or 24h", most / 86_400))
}

/// Seconds of a backup interval; 0 = off.
pub(super) fn interval(text: &str) -> Result<u64, String> {
    if matches!(text, "off" | "0") { Ok(0) } else { retention(text).map_err(|why| format!("{why}, or off")) }
}
