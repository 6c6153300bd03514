//! Options of the node service of `fusefs csi`.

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
    /// A pod per volume, made by the controller (Kubernetes).
    Pod,
}

/// Options of the node service.
#[derive(Debug, Args)]
#[command(next_help_heading = "Node service")]
pub struct NodeArgs {
    /// Name of this node in the cluster: the name that Kubernetes gives it. Default: the host name.
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    pub node_name: Option<String>,
    /// Directory for records and journals, on a disk that survives reboots.
    #[arg(long, default_value = "/var/lib/fusefs-csi", value_name = "DIR")]
    pub state_dir: PathBuf,
    /// Most volumes on this node; 0 = with --runtime pod by its memory and its pods, else as many as the orchestrator
    /// likes.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub max_volumes: u32,
    /// Topology of this node: KEY=VALUE,...
    #[arg(long, value_delimiter = ',', value_parser = segment, value_name = "KEY=VALUE")]
    pub topology: Vec<(String, String)>,
    /// How long NodeUnstageVolume waits for the object store; then what is left stays in the journal.
    #[arg(long, default_value_t = 90, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub unstage_timeout: u64,
    /// Which processes serve the mounts.
    #[arg(long, value_enum, default_value = "process")]
    pub runtime: RuntimeArg,
    /// Directory of kubelet, at the same path as on the node; with --runtime pod.
    #[arg(long, default_value = "/var/lib/kubelet", value_name = "DIR")]
    pub kubelet_dir: PathBuf,
    /// Socket of the node keeper (`fusefs node-keeper`), which holds copies of all mounts. For --runtime mountd and
    /// pod.
    #[arg(long, value_name = "PATH")]
    pub keeper_socket: Option<PathBuf>,
    /// Directory that tells `fusefs mountd` what to serve. Default: hosts in the state directory.
    #[arg(long, value_name = "DIR")]
    pub hosts_dir: Option<PathBuf>,
    /// User and group of `fusefs mountd` and of the node keeper: their directories are given to them.
    #[arg(long, default_value = "65532:65532", value_parser = user, value_name = "UID:GID")]
    pub host_user: (u32, u32),
    /// Size of each mount's journal in MiB. Default: that of `fusefs mount`.
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=65536))]
    pub journal_mib: Option<u64>,
    /// Seconds between two looks whether every promised mount is there.
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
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
