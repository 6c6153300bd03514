//! Arguments of `fusefs doctor`.

use super::{ClusterArgs, Output};
use clap::Args;

/// `fusefs doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Also check the prerequisites of `mount --allow-other`.
    ///
    /// These apply to users other than root.
    #[cfg(target_os = "linux")]
    #[arg(long)]
    pub allow_other: bool,
    /// CSI state directory.
    ///
    /// On a Kubernetes node, the --state-dir of the node plugin (`fusefs csi`).
    #[cfg(all(target_os = "linux", feature = "csi"))]
    #[arg(long, default_value = "/var/lib/fusefs-csi", value_name = "DIR")]
    pub csi_state_dir: std::path::PathBuf,
    /// Cluster. Without one only this machine is looked at.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Output.
    #[command(flatten)]
    pub output: Output,
}
