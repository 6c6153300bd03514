//! Arguments of `fusefs dev`.

use super::{MountOptions, Output, SseArgs};
use clap::Args;
use std::path::PathBuf;

/// `fusefs dev`.
#[derive(Debug, Args)]
pub struct DevArgs {
    /// Mount point, created if missing.
    pub mountpoint: PathBuf,
    /// Data directory (default: ~/.local/share/fusefs/dev).
    ///
    /// Holds the state of masters and metanodes and, without --s3, file data. Reuse the directory to restart the same
    /// cluster.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Number of masters; odd, such as 1 or 3.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7))]
    pub masters: u32,
    /// Number of metanodes.
    ///
    /// With 3 or more, every partition has 3 replicas.
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64))]
    pub metanodes: u32,
    /// Run each server as a separate process.
    #[arg(long)]
    pub processes: bool,
    /// Store file data in this S3 bucket.
    ///
    /// The URL is http(s)://HOST[:PORT]/BUCKET[/PREFIX]. Credentials come from the standard AWS chain
    /// (AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, profiles).
    #[arg(long, value_name = "URL")]
    pub s3: Option<String>,
    /// Bucket region.
    #[arg(long, default_value = "us-east-1", env = "AWS_REGION", value_name = "REGION")]
    pub s3_region: String,
    /// Encryption.
    #[command(flatten)]
    pub sse: SseArgs,
    /// Encrypt the store with the master key in this file.
    ///
    /// `fusefs key create` makes one. The data directory keeps a link to it. Names and small files in that directory
    /// are not encrypted.
    #[arg(long, value_name = "FILE")]
    pub encrypt: Option<PathBuf>,
    /// Compress the store's objects.
    #[arg(long, value_name = "METHOD", value_parser = ["zstd"])]
    pub compress: Option<String>,
    /// Show the objects of this bucket as files.
    ///
    /// The URL is as for --s3, or s3://BUCKET[/PREFIX]. The bucket is never written to. Without credentials it is read
    /// as a public one. Once complete, the import is not repeated; `fusefs import` refreshes it.
    #[arg(long, value_name = "URL")]
    pub import: Option<String>,
    /// Volume to create and mount.
    #[arg(long, default_value = "dev", value_name = "NAME")]
    pub volume: String,
    /// Output.
    #[command(flatten)]
    pub output: Output,
    /// Mount options.
    #[command(flatten)]
    pub options: MountOptions,
}
