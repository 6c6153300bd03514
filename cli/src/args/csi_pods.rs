//! Options of fuse pods, which the CSI controller makes with `--runtime pod`.

use super::{mount::cache_size, parse_size};
use clap::{Args, ValueEnum};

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
    /// Namespace for fuse pods. Nothing else should be in it, and only the driver should write to it.
    #[arg(long, value_name = "NAMESPACE")]
    pub fuse_namespace: Option<String>,
    /// Image of fuse pods: one with this program. Changing it changes running pods, one after another.
    #[arg(long, value_name = "IMAGE")]
    pub fuse_image: Option<String>,
    /// Number that grows whenever the image changes, such as the revision of a Helm release. Pods that a controller
    /// with a higher number has changed keep their image.
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub fuse_generation: u64,
    /// DaemonSet of the node plugins. Running fuse pods get a new image when it has rolled out, or after an hour:
    /// plugin and fuse pod of a node should not be replaced together.
    #[arg(long, value_parser = object, value_name = "NAMESPACE/NAME")]
    pub node_plugins: Option<(String, String)>,
    /// When the image is pulled.
    #[arg(long, value_enum, default_value = "IfNotPresent", value_name = "POLICY")]
    pub fuse_image_pull_policy: PullPolicyArg,
    /// Secrets of that namespace for pulling the image.
    #[arg(long, value_delimiter = ',', value_name = "SECRET,...")]
    pub fuse_image_pull_secrets: Vec<String>,
    /// Priority class of fuse pods. It must be below that of masters and metanodes. Empty: the cluster's default.
    #[arg(long, default_value = "", value_name = "CLASS")]
    pub fuse_priority_class: String,
    /// Most memory of a fuse pod whose volume has no limit of its own (StorageClass parameter `memory`).
    #[arg(long, value_parser = parse_size, default_value = "1GiB", value_name = "SIZE")]
    pub fuse_memory: u64,
    /// Memory that a fuse pod requests: the scheduler counts it, and the node service derives --max-volumes from it.
    #[arg(long, value_parser = parse_size, default_value = "64MiB", value_name = "SIZE")]
    pub fuse_memory_request: u64,
    /// Size of the disk cache of a fuse pod whose volume has none of its own (StorageClass parameter `diskCache`). It
    /// lies on the node and ends with the pod. 0 = no cache.
    #[arg(long, value_parser = pod_cache, default_value = "0", value_name = "SIZE")]
    pub fuse_disk_cache: u64,
    /// Processor share that a fuse pod requests. There is no limit.
    #[arg(long, default_value = "10m", value_parser = cpu, value_name = "QUANTITY")]
    pub fuse_cpu_request: String,
    /// Grace period of fuse pods. They end at once when asked to; this is for nodes that are very busy.
    #[arg(long, default_value_t = 600, value_name = "SECONDS",
        value_parser = clap::value_parser!(u32).range(1..=86400))]
    pub fuse_grace: u32,
    /// Give each fuse pod a user namespace of its own (needs a cluster that has them).
    #[arg(long)]
    pub fuse_user_namespace: bool,
    /// Service account of fuse pods. It needs no rights, and its token is never mounted. Default: the namespace's.
    #[arg(long, value_name = "NAME")]
    pub fuse_service_account: Option<String>,
    /// Without fuse pods: tell claims of missing replicas and look for forgotten volumes all the same. One controller
    /// at a time does, chosen by a lease in this namespace.
    #[arg(long, conflicts_with = "fuse_namespace", value_name = "NAMESPACE")]
    pub lease_namespace: Option<String>,
    /// Remove volumes that this driver made, that no client has ever written to, and whose claims have been gone for
    /// the time below. Without it they are only told, in the log and by an event.
    #[arg(long)]
    pub remove_forgotten: bool,
    /// Hours until a volume whose claim is gone counts as forgotten.
    #[arg(long, default_value_t = 24, value_name = "HOURS", value_parser = clap::value_parser!(u64).range(1..=8760))]
    pub forgotten_after: u64,
    /// No service account of their own for fuse pods (the default).
    #[arg(long, conflicts_with = "fuse_service_account")]
    pub fuse_service_account_none: bool,
}

/// Namespace and name of an object.
fn object(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('/').filter(|(namespace, name)| !namespace.is_empty() && !name.is_empty());
    let parts = parts.filter(|(_, name)| !name.contains('/'));
    parts.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())).ok_or_else(|| "try NAMESPACE/NAME".into())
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
        _ => Err(format!("`{text}` is not a processor quantity; try 10m or 0.5")),
    }
}

#[cfg(test)]
mod tests {
    use super::{cpu, object};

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
