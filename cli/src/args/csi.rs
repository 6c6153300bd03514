//! Arguments of `fusefs csi`.

use super::{ClusterArgs, parse_size};
use clap::{Args, ValueEnum};

/// Which services a socket has besides Identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CsiMode {
    /// The controller service: one or more anywhere in the cluster.
    Controller,
    /// The node service: one on every node (Linux).
    Node,
    /// Both.
    All,
}

/// `fusefs csi`.
///
/// The driver serves the Container Storage Interface 1.12 as csi.fusefs.io. StorageClass parameters: store, inodes,
/// partitions, replicas, minReplicas, owner, mode, memory, diskCache, trash, close. Volume ids are volume names, or
/// VOLUME/DIRECTORY for a part of one.
#[derive(Debug, Args)]
pub struct CsiArgs {
    /// Unix socket to serve on. A stale one is replaced, a living one is not.
    #[arg(long, env = "CSI_ENDPOINT", value_name = "unix:///PATH")]
    pub endpoint: String,
    /// Services on it.
    #[arg(long, value_enum, default_value = "all")]
    pub mode: CsiMode,
    /// Let the socket's group connect, too (mode 0660 instead of 0600).
    #[arg(long)]
    pub group_socket: bool,
    /// Space that all volumes together may be promised, for example 100TiB. With it free capacity is reported to the
    /// scheduler; without it the object store counts as unlimited.
    #[arg(long, value_parser = parse_size, value_name = "SIZE")]
    pub capacity_pool: Option<u64>,
    /// Replicas of volumes whose StorageClass does not say how many. A volume waits for so many metanodes, unless its
    /// class has minReplicas.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7))]
    pub replicas: u32,
    /// Port for /metrics, without a token. It speaks TLS where the cluster does. Default: none.
    #[arg(long, value_name = "PORT")]
    pub metrics_port: Option<u16>,
    /// The node service.
    #[cfg(target_os = "linux")]
    #[command(flatten)]
    pub node: super::NodeArgs,
    /// Fuse pods.
    #[cfg(target_os = "linux")]
    #[command(flatten)]
    pub pods: super::CsiPodArgs,
    /// Cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
}
