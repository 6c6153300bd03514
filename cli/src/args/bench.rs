//! Arguments of `fusefs bench`.

use super::Output;
use clap::Args;
use std::path::PathBuf;

/// In `fusefs bench --help` and in the manual.
pub const HELP: &str = "\
What is printed for each row, number of threads and file system, as the median of all rounds:
  RATE           operations, MiB or files in a second
  P50, P99, MAX  how long single operations took; MAX is the longest one of all rounds
  CPU            what all processes that serve the file system have used for one operation, MiB or file
  FUSEFS/THIS    how many times as fast fusefs is

The CPU is that of the mount's processes and of what these have started. So the servers of `fusefs dev` count. Name \
others with --processes, for example the S3 server, and servers that run as services:
  fusefs bench ~/fusefs --processes 'versitygw,fusefs master,fusefs metanode'

Other file systems take their turn in each row, so that drift of the machine hits all alike. A file names them:
  [[peer]]
  name = \"moosefs\"
  mountpoint = \"/mnt/moosefs\"
  processes = [\"mfsmount\", \"mfsmaster\", \"mfschunkserver\"]

Processes are named by their program: NAME, or NAME* for all that begin so. Words behind it must be among the \
arguments, as in `redis-server 127.0.0.1:6380`. A row that cannot run in a file system says why.";

/// `fusefs bench`.
#[derive(Debug, Clone, Args)]
pub struct BenchArgs {
    /// Directory on the file system to measure; a fresh subdirectory is used and removed.
    pub dir: PathBuf,
    /// Local directory measured in the same run for the ratios.
    #[arg(long, default_value = "/tmp", value_name = "DIR")]
    pub local: PathBuf,
    /// Other file systems to measure in the same run: a TOML file with their names, mount points and processes.
    #[arg(long, value_name = "FILE")]
    pub peers: Option<PathBuf>,
    /// Processes whose CPU counts for the measured directory, beside those of its mount.
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub processes: Vec<String>,
    /// How often each row runs. The medians count.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    /// Longest time of a row in a round. What is slower does less in it.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub seconds: u32,
    /// Files per metadata row.
    #[arg(long, default_value_t = 2000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub files: u32,
    /// MiB of the big file.
    #[arg(long, default_value_t = 256, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=1 << 24))]
    pub big_mib: u64,
    /// Files in the tar row.
    #[arg(long, default_value_t = 5000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub tar_files: u32,
    /// Thread counts of the metadata rows.
    #[arg(long, default_value = "1,8", value_delimiter = ',', value_name = "N,...",
        value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub threads: Vec<u32>,
    /// Only rows whose name contains this. What they need is prepared, and nothing else.
    #[arg(long, default_value = "", value_name = "TEXT")]
    pub only: String,
    /// Also mount a built-in passthrough through the same FUSE adapter and measure it: what FUSE alone costs.
    #[arg(long)]
    pub floor: bool,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}
