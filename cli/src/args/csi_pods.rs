//! Options of fuse pods, which the CSI controller makes with `--runtime pod`.

use super::{mount::cache_size, parse_size, quantity};
use clap::{Args, ValueEnum};
use fusefs_csi_driver::kube::PodUser;

/// When the image of fuse pods is pulled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "PascalCase")]
pub enum PullPolicyArg {
    /// Each time a container starts.
    Always,
    /// When the node does not have it.
    IfNotPresent,
    /// Never: the nodes have it.
    Never,
}

/// Options of fuse pods.
#[derive(Debug, Args)]
#[command(next_help_heading = "Fuse pods (Kubernetes, --runtime pod)")]
pub struct CsiPodArgs {
    /// Namespace for fuse pods.
    ///
    /// It should contain nothing else, and only the driver should write to it.
    #[arg(long, value_name = "NAMESPACE")]
    pub fuse_namespace: Option<String>,
    /// Image of fuse pods.
    ///
    /// It must contain this program. Changing it starts a rolling update of running pods.
    #[arg(long, value_name = "IMAGE")]
    pub fuse_image: Option<String>,
    /// Generation of the image.
    ///
    /// A number that increases whenever the image changes, such as the Helm release revision. Pods updated by a
    /// controller with a higher generation keep their image.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub fuse_generation: u64,
    /// DaemonSet of the node plugins.
    ///
    /// Running fuse pods get a new image after it has rolled out, or after an hour, so that a node's plugin and fuse
    /// pods are not replaced at the same time.
    #[arg(long, value_parser = object, value_name = "NAMESPACE/NAME")]
    pub node_plugins: Option<(String, String)>,
    /// Image pull policy.
    ///
    /// Always, IfNotPresent or Never.
    #[arg(long, value_enum, default_value = "IfNotPresent", value_name = "POLICY", hide_possible_values = true)]
    pub fuse_image_pull_policy: PullPolicyArg,
    /// Image pull secrets in the fuse pods' namespace.
    #[arg(long, value_delimiter = ',', value_name = "SECRET,...")]
    pub fuse_image_pull_secrets: Vec<String>,
    /// Priority class of fuse pods.
    ///
    /// It must be lower than that of masters and metanodes. Empty means the cluster's default.
    #[arg(long, default_value = "", value_name = "CLASS")]
    pub fuse_priority_class: String,
    /// Default memory limit.
    ///
    /// The StorageClass parameter `memory` overrides it.
    #[arg(long, value_parser = parse_size, default_value = "1GiB", value_name = "SIZE")]
    pub fuse_memory: u64,
    /// Memory request.
    ///
    /// The scheduler counts it, and the node service derives --max-volumes from it.
    #[arg(long, value_parser = parse_size, default_value = "64MiB", value_name = "SIZE")]
    pub fuse_memory_request: u64,
    /// Default disk cache size; 0 = none.
    ///
    /// The StorageClass parameter `diskCache` overrides it. The cache is stored on the node and deleted with the pod.
    #[arg(long, value_parser = pod_cache, default_value = "0", value_name = "SIZE")]
    pub fuse_disk_cache: u64,
    /// CPU request; there is no limit.
    #[arg(long, default_value = "10m", value_parser = cpu, value_name = "QUANTITY")]
    pub fuse_cpu_request: String,
    /// Environment variable of new fuse pods.
    ///
    /// For example HTTPS_PROXY=http://proxy:3128. Repeat the option for each variable.
    #[arg(long, value_parser = variable, value_name = "NAME=VALUE")]
    pub fuse_env: Vec<(String, String)>,
    /// Termination grace period.
    ///
    /// Fuse pods normally exit immediately; this allows for overloaded nodes.
    #[arg(long, default_value_t = 600, value_name = "SECONDS", value_parser = quantity::seconds::<u32, 1, 86400>)]
    pub fuse_grace: u32,
    /// User ID of new fuse pods (default: 65532).
    ///
    /// With `auto` the pods name none, so that the cluster assigns one.
    #[arg(long, value_parser = pod_user, value_name = "UID")]
    pub fuse_user: Option<PodUser>,
    /// SELinux type of new fuse pods, such as spc_t.
    #[arg(long, value_name = "TYPE")]
    pub fuse_selinux_type: Option<String>,
    /// Give each fuse pod its own user namespace.
    ///
    /// The cluster must support user namespaces.
    #[arg(long)]
    pub fuse_user_namespace: bool,
    /// Service account of fuse pods.
    ///
    /// It needs no permissions, and its token is never mounted. Default: the namespace's default account.
    #[arg(long, value_name = "NAME")]
    pub fuse_service_account: Option<String>,
    /// Leader election namespace without fuse pods.
    ///
    /// The controller that holds the lease in this namespace reports missing replicas on claims and looks for orphaned
    /// volumes.
    #[arg(long, conflicts_with = "fuse_namespace", value_name = "NAMESPACE")]
    pub lease_namespace: Option<String>,
    /// Delete orphaned volumes that were never written.
    ///
    /// Applies to volumes that this driver created and whose claims have been gone for --forgotten-after. By default,
    /// they are only reported in the log and by an event.
    #[arg(long)]
    pub remove_forgotten: bool,
    /// Time until a volume is orphaned.
    ///
    /// Counted from when its claim is gone.
    #[arg(long, default_value_t = 24, value_name = "HOURS", value_parser = clap::value_parser!(u64).range(1..=8760))]
    pub forgotten_after: u64,
    /// Use no dedicated service account (default).
    #[arg(long, conflicts_with = "fuse_service_account")]
    pub fuse_service_account_none: bool,
}

/// Namespace and name of an object.
fn object(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('/').filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty());
    let parts = parts.filter(|(_, name)| !name.contains('/'));
    parts.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())).ok_or_else(|| "try NAMESPACE/NAME".into())
}

/// Name and value of an environment variable.
fn variable(text: &str) -> Result<(String, String), String> {
    let is_name = |name: &str| {
        name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let parts = text.split_once('=').filter(|(name, _)| is_name(name));
    parts.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or_else(|| "try NAME=VALUE".into())
}

/// `auto`, or an ID that Kubernetes takes for a user other than root.
fn pod_user(text: &str) -> Result<PodUser, String> {
    match text.parse::<i32>() {
        _ if text == "auto" => Ok(PodUser::Assigned),
        Ok(id @ 1..) => Ok(PodUser::Id(id.unsigned_abs())),
        _ => Err(format!("try auto, or a number from 1 to {}", i32::MAX)),
    }
}

/// Size of a disk cache, or 0.
fn pod_cache(text: &str) -> Result<u64, String> {
    if parse_size(text) == Ok(0) { Ok(0) } else { cache_size(text) }
}

/// A quantity such as `100m` or `0.5`.
fn cpu(text: &str) -> Result<String, String> {
    let number = text.strip_suffix('m').unwrap_or(text);
    match number.parse::<f64>() {
        Ok(n) if n >= 0.0 && number.bytes().all(|b| b.is_ascii_digit() || b == b'.') => Ok(text.to_owned()),
        _ => Err(format!("`{text}` is not a CPU quantity; try 10m or 0.5")),
    }
}

#[cfg(test)]
mod tests {
    use super::{cpu, object, variable};

    #[test]
    fn the_value_of_a_variable_is_any_text() {
        assert_eq!(variable("no_proxy=a,b=c d"), Ok(("no_proxy".into(), "a,b=c d".into())));
        for bad in ["", "A", "=a", "1A=a", "A B=c"] {
            assert!(variable(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn objects_have_a_namespace() {
        assert_eq!(object("fusefs/fusefs-csi-node"), Ok(("fusefs".into(), "fusefs-csi-node".into())));
        for bad in ["", "/", "a", "a/", "/b", "a/b/c"] {
            assert!(object(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn processor_quantities() {
        for good in ["10m", "1", "0.5", "0"] {
            assert_eq!(cpu(good).as_deref(), Ok(good));
        }
        for bad in ["", "m", "-1", "1e3", "inf", "1 m", "10mm", "x"] {
            assert!(cpu(bad).is_err(), "{bad}");
        }
    }
}
