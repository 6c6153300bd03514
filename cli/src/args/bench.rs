//! Arguments of `fusefs bench`.

use super::{Output, quantity};
use clap::Args;
use std::path::PathBuf;

/// In `fusefs bench --help` and in the manual.
pub const HELP: &str = "\
Columns for each workload, thread count and file system, as the median of all rounds:
  RATE           throughput: operations, MiB or files per second
  P50, P99, MAX  latency of single operations; MAX is the maximum of all rounds
  CPU            CPU time of all processes that serve the file system, per operation, MiB or file
  FUSEFS/THIS    speed of fusefs relative to this file system

CPU covers the mount's processes and their descendants, which includes the servers of `fusefs dev`. Add others, such \
as the S3 server or servers that run as services, with --processes:
  fusefs bench ~/fusefs --processes 'versitygw,fusefs master,fusefs metanode'

File systems take turns in each workload, so that drift of the machine affects all equally. List them for --peers:
  [[peer]]
  name = \"moosefs\"
  mountpoint = \"/mnt/moosefs\"
  processes = [\"mfsmount\", \"mfsmaster\", \"mfschunkserver\"]

A process is matched by its program name: NAME, or NAME* for a prefix. Any further words must be among its \
arguments, as in `redis-server 127.0.0.1:6380`. A workload that cannot run on a file system says why.";

/// `fusefs bench`.
#[derive(Debug, Clone, Args)]
pub struct BenchArgs {
    /// Directory to benchmark.
    ///
    /// A temporary subdirectory is created and removed.
    pub dir: PathBuf,
    /// Local directory used as the baseline.
    #[arg(long, default_value = "/tmp", value_name = "DIR")]
    pub local: PathBuf,
    /// TOML file of other file systems to compare.
    ///
    /// It lists their names, mount points and processes.
    #[arg(long, value_name = "FILE")]
    pub peers: Option<PathBuf>,
    /// Processes whose CPU time counts, besides the mount's.
    #[arg(long, value_delimiter = ',', value_name = "NAME,...")]
    pub processes: Vec<String>,
    /// Rounds per workload; medians are reported.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    /// Time limit per workload and round.
    ///
    /// A slower file system does fewer operations in that time.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = quantity::seconds::<u32, 1, 3600>)]
    pub seconds: u32,
    /// Files per metadata workload.
    #[arg(long, default_value_t = 2000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub files: u32,
    /// Size of the large file.
    #[arg(long, default_value_t = 256, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=1 << 24))]
    pub big_mib: u64,
    /// Files in the tar workload.
    #[arg(long, default_value_t = 5000, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub tar_files: u32,
    /// Thread counts of the metadata workloads.
    #[arg(long, default_value = "1,8", value_delimiter = ',', value_name = "N,...",
        value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub threads: Vec<u32>,
    /// Run only workloads whose name contains this.
    ///
    /// Only the data that they need is prepared.
    #[arg(long, default_value = "", value_name = "TEXT")]
    pub only: String,
    /// Also measure FUSE overhead with a passthrough mount.
    ///
    /// The built-in passthrough file system uses the same FUSE adapter.
    #[arg(long)]
    pub floor: bool,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}
