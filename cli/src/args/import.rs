//! Arguments of `fusefs source` and `fusefs import`.

use super::{ClusterArgs, Output, parse_mode, parse_owner};
use clap::{Args, Subcommand};
use fusefs_types::Mode;

/// `fusefs source`.
#[derive(Debug, Subcommand)]
pub enum SourceCommand {
    /// Add a bucket to import from; it is never written to.
    ///
    /// For a source that exists, this changes its address and credentials.
    Add(NewSourceArgs),
    /// List sources.
    List {
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Show the volumes and restore points that need a source.
    Show(SourceArgs),
    /// Remove a source that nothing needs.
    Remove(SourceArgs),
}

impl SourceCommand {
    /// How it reaches the cluster.
    pub fn cluster(&mut self) -> &mut ClusterArgs {
        match self {
            SourceCommand::Add(NewSourceArgs { source: a, .. }) | SourceCommand::Show(a) | SourceCommand::Remove(a) => {
                &mut a.cluster
            }
            SourceCommand::List { cluster, .. } => cluster,
        }
    }
}

/// A source of a cluster.
#[derive(Debug, Args)]
pub struct SourceArgs {
    /// Name of the source.
    pub name: String,
    /// Output.
    #[command(flatten)]
    pub output: Output,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// `fusefs source add`.
#[derive(Debug, Args)]
pub struct NewSourceArgs {
    /// Region; corrected if the bucket names another.
    #[arg(long, default_value = "us-east-1", env = "AWS_REGION")]
    pub region: String,
    /// Name of the credential on the masters.
    ///
    /// Empty means their standard AWS credential chain. Without --role or --sts, mounts of importing volumes get these
    /// credentials, so use read-only ones.
    #[arg(long, default_value = "")]
    pub credential: String,
    /// Role that gives mounts read-only credentials.
    #[arg(long, value_name = "ARN")]
    pub role: Option<String>,
    /// STS endpoint for those; MinIO needs no role.
    #[arg(long, value_name = "URL")]
    pub sts: Option<String>,
    /// The bucket is public.
    #[arg(long, conflicts_with_all = ["credential", "role", "sts"])]
    pub anonymous: bool,
    /// Use virtual-hosted addressing instead of path style.
    #[arg(long)]
    pub virtual_hosted: bool,
    /// Source.
    #[command(flatten)]
    pub source: SourceArgs,
    /// http(s)://HOST/BUCKET[/PREFIX], or s3://BUCKET[/PREFIX].
    #[arg(help_heading = None)]
    pub url: String,
}

/// `fusefs import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// SOURCE or SOURCE/PREFIX.
    pub source: String,
    /// VOLUME or VOLUME/DIRECTORY.
    pub volume: String,
    /// Owner of new files (default: their directory's).
    #[arg(long, value_name = "USER[:GROUP]", value_parser = parse_owner)]
    pub owner: Option<(u32, u32)>,
    /// Permission bits of new files.
    ///
    /// New directories also get an x for each r.
    #[arg(long, default_value = "0644", value_parser = parse_mode)]
    pub mode: Mode,
    /// Apply the modes, owners, times and links that s3fs stored.
    ///
    /// This costs a HEAD request for each object, and also corrects unedited files of an earlier import. Objects
    /// without such metadata get --owner and --mode.
    #[arg(long)]
    pub s3fs_metadata: bool,
    /// Only count files, bytes and metanode memory.
    #[arg(long, conflicts_with = "copy")]
    pub dry_run: bool,
    /// Delete unedited files whose objects are gone.
    #[arg(long)]
    pub delete: bool,
    /// Then copy the data into the volume's store.
    ///
    /// This covers the files below VOLUME/DIRECTORY that have data from SOURCE/PREFIX. They stay in use meanwhile,
    /// and are not refreshed afterwards.
    #[arg(long)]
    pub copy: bool,
    /// As --copy, but import nothing first.
    ///
    /// Files that were deleted or renamed in the volume do not come back.
    #[arg(long, conflicts_with_all = ["copy", "dry_run", "delete", "owner", "mode", "s3fs_metadata"])]
    pub copy_only: bool,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}
