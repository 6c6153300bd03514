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
#[derive(Debug, Args)]
pub struct CsiArgs {
    /// Unix socket to serve on.
    ///
    /// A stale socket is replaced; one that is in use is not.
    #[arg(long, env = "CSI_ENDPOINT", value_name = "unix:///PATH")]
    pub endpoint: String,
    /// Services to run.
    #[arg(long, value_enum, default_value = "all")]
    pub mode: CsiMode,
    /// Let the socket's group connect (mode 0660, not 0600).
    #[arg(long)]
    pub group_socket: bool,
    /// Total capacity for all volumes, e.g. 100TiB.
    ///
    /// If set, free capacity is reported to the scheduler. Otherwise, the object store counts as unlimited.
    #[arg(long, value_parser = parse_size, value_name = "SIZE")]
    pub capacity_pool: Option<u64>,
    /// Default replica count of volumes.
    ///
    /// Applies if the StorageClass sets none. Provisioning waits for this many metanodes, unless the class sets
    /// minReplicas.
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=7))]
    pub replicas: u32,
    /// Port for /metrics (default: none).
    ///
    /// It needs no authentication, and speaks both TLS and plain text.
    #[arg(long, value_name = "PORT")]
    pub metrics_port: Option<u16>,
    /// ConfigMap in which to publish the cluster token's CA.
    ///
    /// For a controller whose masters run outside of Kubernetes.
    #[arg(long, value_name = "NAME")]
    pub ca_config_map: Option<String>,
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
