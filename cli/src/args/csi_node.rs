//! Options of the node service of `fusefs csi`.

use super::{mount::cache_size, quantity};
use anyhow::{Context, Result, anyhow};
use clap::{Args, ValueEnum};
use fusefs_csi_driver::valid::NodeName;
use std::path::PathBuf;

/// Which processes serve the mounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RuntimeArg {
    /// Supervised processes of this machine that outlive the driver.
    Process,
    /// Children of one unprivileged daemon, `fusefs mountd`; the driver mounts for them.
    Mountd,
    /// One pod per volume, created by the controller (Kubernetes).
    Pod,
}

/// Options of the node service.
#[derive(Debug, Args)]
#[command(next_help_heading = "Node service")]
pub struct NodeArgs {
    /// Kubernetes name of this node.
    ///
    /// Default: the host name.
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    pub node_name: Option<String>,
    /// State directory.
    ///
    /// Holds records and journals. It must be on a disk that survives reboots.
    #[arg(long, default_value = "/var/lib/fusefs-csi", value_name = "DIR")]
    pub state_dir: PathBuf,
    /// Volume limit of this node; 0 = automatic.
    ///
    /// With --runtime pod, 0 derives the limit from the node's memory and pod limit. With other runtimes, 0 means
    /// unlimited.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub max_volumes: u32,
    /// Topology of this node: KEY=VALUE,...
    #[arg(long, value_delimiter = ',', value_parser = segment, value_name = "KEY=VALUE")]
    pub topology: Vec<(String, String)>,
    /// Flush timeout of NodeUnstageVolume.
    ///
    /// Data that has not reached the object store by then stays in the journal.
    #[arg(long, default_value_t = 90, value_name = "SECONDS", value_parser = quantity::seconds::<u64, 1, 3600>)]
    pub unstage_timeout: u64,
    /// Mount runtime.
    #[arg(long, value_enum, default_value = "process")]
    pub runtime: RuntimeArg,
    /// Kubelet directory.
    ///
    /// For --runtime pod. It must have the same path as on the node.
    #[arg(long, default_value = "/var/lib/kubelet", value_name = "DIR")]
    pub kubelet_dir: PathBuf,
    /// Node keeper socket, for --runtime mountd and pod.
    ///
    /// The node keeper (`fusefs node-keeper`) holds the file descriptors of all mounts.
    #[arg(long, value_name = "PATH")]
    pub keeper_socket: Option<PathBuf>,
    /// Directory that tells `fusefs mountd` what to serve.
    ///
    /// Default: `hosts` in the state directory.
    #[arg(long, value_name = "DIR")]
    pub hosts_dir: Option<PathBuf>,
    /// User of mountd and node keeper.
    ///
    /// This user and group own the directories of `fusefs mountd` and of the node keeper.
    #[arg(long, default_value = "65532:65532", value_parser = user, value_name = "UID:GID")]
    pub host_user: (u32, u32),
    /// Journal size per mount (default: as `fusefs mount`).
    #[arg(long, value_name = "MIB", value_parser = quantity::mib::<1, 65536>)]
    pub journal_mib: Option<u64>,
    /// Size of the node's disk cache (default: none).
    ///
    /// For --runtime mountd and pod. All volumes share this size, and their cached data outlives their pods.
    #[arg(long, value_name = "SIZE", value_parser = cache_size)]
    pub node_cache: Option<u64>,
    /// Directory for the node's disk cache.
    ///
    /// The cache is its subdirectory `volume-caches`. Default: the state directory.
    #[arg(long, value_name = "DIR")]
    pub node_cache_dir: Option<PathBuf>,
    /// Interval between mount health checks.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = quantity::seconds::<u64, 1, 3600>)]
    pub repair_interval: u64,
}

fn segment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() && !value.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(format!("`{text}` is not KEY=VALUE")),
    }
}

fn user(text: &str) -> Result<(u32, u32), String> {
    let pair = text.split_once(':').and_then(|(u, g)| Some((u.parse().ok()?, g.parse().ok()?)));
    pair.ok_or_else(|| format!("`{text}` is not UID:GID"))
}

/// The host name, with the line's end.
pub fn host_name() -> Result<String> {
    std::fs::read_to_string("/proc/sys/kernel/hostname").context("reading the host name")
}

impl NodeArgs {
    /// Name of this node.
    pub fn name(&self) -> Result<NodeName> {
        let name = match &self.node_name {
            Some(name) => name.clone(),
            None => host_name()?,
        };
        NodeName::parse(name.trim()).map_err(|f| anyhow!("--node-name: {}", f.message))
    }
}

#[cfg(test)]
mod tests {
    use super::segment;

    #[test]
    fn topology_segments() {
        assert_eq!(segment("a/b=c=d"), Ok(("a/b".into(), "c=d".into())));
        for bad in ["", "a", "=b", "a="] {
            assert!(segment(bad).is_err(), "{bad}");
        }
    }
}
