//! The pod of one volume on one node. It has no rights. The node plugin dials in through the pod's own directory on the
//! node, and gives it mount, session and credentials.

use super::names::{self, pod_name};
use k8s_openapi::{
    api::core::v1::{
        Affinity, Capabilities, Container, EmptyDirVolumeSource, EnvVar, LocalObjectReference, NodeAffinity,
        NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSecurityContext, PodSpec,
        ResourceRequirements, SELinuxOptions, SeccompProfile, SecurityContext, Toleration, Volume, VolumeMount,
    },
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{ObjectMeta, OwnerReference},
    },
};
use std::collections::BTreeMap;

/// Name of the container.
pub const CONTAINER: &str = "fuse";
/// Name of the volume with the supervisor's socket; a part of its path on the node.
pub const SOCKET_VOLUME: &str = "comm";
/// User and group of the process.
pub const USER: i64 = 65532;
/// Room for sockets.
const SOCKET_VOLUME_SIZE: &str = "1Mi";
/// Room for temporary files.
const TEMPORARY_SIZE: &str = "256Mi";
/// Volume of the disk cache. The client finds it in this directory, under its size as name.
const CACHE_VOLUME: &str = "cache";
const CACHES: &str = "/cache";
const MIB: u64 = 1 << 20;

/// As whom fuse pods run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodUser {
    /// [`USER`], whom the image knows.
    Image,
    /// The cluster's admission assigns the IDs.
    Assigned,
    /// This ID, in the group 0 as on OpenShift.
    Id(u32),
}

/// What fuse pods are like.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodSettings {
    /// Namespace, which only the driver writes to.
    pub namespace: String,
    /// Image with the `fusefs` program.
    pub image: String,
    /// `IfNotPresent`, `Always` or `Never`.
    pub pull_policy: String,
    /// Secrets for pulling, of that namespace.
    pub pull_secrets: Vec<String>,
    /// Empty = the cluster's default.
    pub priority_class: String,
    /// Most memory in bytes, unless the volume has its own limit.
    pub memory: u64,
    /// Memory in bytes that the scheduler counts: little, because most volumes are quiet, and a pod that finds no room
    /// serves no volume.
    pub memory_request: u64,
    /// Bytes of the disk cache, unless the volume has its own size; 0 = there is none.
    pub disk_cache: u64,
    /// Share of a processor that is requested; there is no limit.
    pub cpu: String,
    /// Seconds that a pod may take to end. Usually it ends at once; a busy node may need them.
    pub grace_seconds: i64,
    /// A user namespace of its own, where the cluster has them.
    pub user_namespace: bool,
    /// Service account without rights; empty = the namespace's default. Its token is never mounted.
    pub service_account: String,
    /// Grows with each change of the image. A controller leaves pods of a higher generation as they are.
    pub generation: u64,
    /// Names and values of environment variables, such as those of a proxy.
    pub env: Vec<(String, String)>,
    /// User of the process.
    pub user: PodUser,
    /// SELinux type of the process; None = that of the container runtime.
    pub selinux_type: Option<String>,
}

impl PodSettings {
    /// Defaults.
    pub fn new(namespace: impl Into<String>, image: impl Into<String>) -> PodSettings {
        PodSettings {
            namespace: namespace.into(),
            image: image.into(),
            pull_policy: "IfNotPresent".into(),
            pull_secrets: vec![],
            priority_class: String::new(),
            memory: 1024 * MIB,
            memory_request: 64 * MIB,
            disk_cache: 0,
            cpu: "10m".into(),
            grace_seconds: 600,
            user_namespace: false,
            service_account: String::new(),
            generation: 0,
            env: Vec::new(),
            user: PodUser::Image,
            selinux_type: None,
        }
    }

    /// The same for a node without room for what is requested.
    pub fn without_requests(&self) -> PodSettings {
        PodSettings { memory_request: 0, cpu: "0".into(), ..self.clone() }
    }
}

/// A volume on a node: what a pod is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seat {
    /// Node.
    pub node: String,
    /// Id of the volume, with the directory if it is a part of one.
    pub volume: String,
    /// Number of the volume.
    pub number: u64,
    /// Memory limit in bytes that the volume was made with.
    pub memory: Option<u64>,
    /// Bytes of the disk cache that the volume was made with.
    pub disk_cache: Option<u64>,
    /// Namespace and name of the claim that the volume was made for.
    pub claim: Option<(String, String)>,
}

impl Seat {
    /// Name of the pod.
    pub fn pod(&self) -> String {
        pod_name(&self.node, &self.volume)
    }

    /// Labels for users, who look for the pod of a volume, claim, namespace or node. Invalid label values are left out.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let volume = self.volume.split('/').next().unwrap_or_default();
        let claim = self.claim.iter();
        let claim = claim.flat_map(|(namespace, name)| [(names::CLAIM_NAMESPACE, namespace), (names::CLAIM, name)]);
        let claim = claim.map(|(key, value)| (key, value.as_str()));
        let all = [(names::VOLUME, volume), (names::NODE, self.node.as_str())].into_iter().chain(claim);
        all.filter(|(_, value)| names::is_label_value(value)).map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
    }
}

/// A fuse pod: everything that is made in the cluster for a seat.
pub fn fuse_pod(settings: &PodSettings, seat: &Seat) -> Pod {
    let labels = [("app.kubernetes.io/name", "fusefs"), names::LABEL_COMPONENT, names::LABEL_MANAGER];
    let labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into_iter().chain(seat.labels());
    let annotations = [
        (names::VOLUME, seat.volume.clone()),
        (names::VOLUME_NUMBER, seat.number.to_string()),
        (names::NODE, seat.node.clone()),
        (names::GENERATION, settings.generation.to_string()),
    ];
    let annotations = annotations.into_iter().chain(names::AUTOSCALER.map(|(k, v)| (k, v.to_owned())));
    Pod {
        metadata: ObjectMeta {
            name: Some(seat.pod()),
            namespace: Some(settings.namespace.clone()),
            labels: Some(labels.collect()),
            annotations: Some(annotations.map(|(k, v)| (k.to_owned(), v)).collect()),
            ..ObjectMeta::default()
        },
        spec: Some(spec(settings, seat)),
        status: None,
    }
}

/// A node as the controller of its fuse pods: `kubectl drain` refuses pods without one, and they end with the node.
/// `uid` is that of the Node object.
pub fn owner(node: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: node.to_owned(),
        uid: uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: None,
    }
}

fn spec(settings: &PodSettings, seat: &Seat) -> PodSpec {
    let given = |s: &String| (!s.is_empty()).then(|| s.clone());
    let mut volumes =
        vec![directory(SOCKET_VOLUME, Some("Memory"), SOCKET_VOLUME_SIZE), directory("tmp", None, TEMPORARY_SIZE)];
    volumes.extend(disk_cache(settings, seat).map(|bytes| {
        // kubelet removes a pod whose directory exceeds its limit, and counts whole blocks.
        let limit = (bytes + bytes / 16).next_multiple_of(MIB) + 16 * MIB;
        directory(CACHE_VOLUME, None, &memory(limit).0)
    }));
    let secrets = settings.pull_secrets.iter().map(|name| LocalObjectReference { name: name.clone() }).collect();
    PodSpec {
        affinity: Some(on_node(&seat.node)),
        automount_service_account_token: Some(false),
        containers: vec![container(settings, seat)],
        enable_service_links: Some(false),
        host_users: settings.user_namespace.then_some(false),
        image_pull_secrets: (!settings.pull_secrets.is_empty()).then_some(secrets),
        priority_class_name: given(&settings.priority_class),
        restart_policy: Some("Always".into()),
        security_context: Some(pod_security(settings)),
        service_account_name: given(&settings.service_account),
        termination_grace_period_seconds: Some(settings.grace_seconds),
        tolerations: Some(vec![Toleration { operator: Some("Exists".into()), ..Toleration::default() }]),
        volumes: Some(volumes),
        ..PodSpec::default()
    }
}

fn pod_security(settings: &PodSettings) -> PodSecurityContext {
    let (user, group) = match settings.user {
        PodUser::Image => (Some(USER), Some(USER)),
        PodUser::Assigned => (None, None),
        PodUser::Id(id) => (Some(id.into()), Some(0)),
    };
    let label = |name: String| SELinuxOptions { type_: Some(name), ..SELinuxOptions::default() };
    PodSecurityContext {
        fs_group: user,
        run_as_group: group,
        run_as_non_root: Some(true),
        run_as_user: user,
        se_linux_options: settings.selinux_type.clone().map(label),
        seccomp_profile: Some(SeccompProfile { type_: "RuntimeDefault".into(), ..SeccompProfile::default() }),
        ..PodSecurityContext::default()
    }
}

/// Bytes of the disk cache of a seat; None = it has none.
fn disk_cache(settings: &PodSettings, seat: &Seat) -> Option<u64> {
    seat.disk_cache.or(Some(settings.disk_cache)).filter(|bytes| *bytes > 0)
}

/// The scheduler places the pod, so that the node's resources are counted. It has only this node to choose.
fn on_node(node: &str) -> Affinity {
    let is_node = NodeSelectorRequirement {
        key: "metadata.name".into(),
        operator: "In".into(),
        values: Some(vec![node.to_owned()]),
    };
    let term = NodeSelectorTerm { match_fields: Some(vec![is_node]), ..NodeSelectorTerm::default() };
    Affinity {
        node_affinity: Some(NodeAffinity {
            required_during_scheduling_ignored_during_execution: Some(NodeSelector { node_selector_terms: vec![term] }),
            ..NodeAffinity::default()
        }),
        ..Affinity::default()
    }
}

fn container(settings: &PodSettings, seat: &Seat) -> Container {
    let limit = seat.memory.unwrap_or(settings.memory);
    let mount = |name: &str, path: &str| VolumeMount {
        name: name.to_owned(),
        mount_path: path.to_owned(),
        ..VolumeMount::default()
    };
    let cache = disk_cache(settings, seat).map(|bytes| mount(CACHE_VOLUME, &format!("{CACHES}/{bytes}")));
    let mounts = [mount(SOCKET_VOLUME, "/comm"), mount("tmp", "/tmp")].into_iter().chain(cache);
    Container {
        name: CONTAINER.into(),
        image: Some(settings.image.clone()),
        image_pull_policy: Some(settings.pull_policy.clone()),
        command: Some(vec!["fusefs".into()]),
        args: Some(["fuse-pod", "--runtime", "/comm"].map(str::to_owned).into()),
        env: (!settings.env.is_empty()).then(|| settings.env.iter().map(variable).collect()),
        resources: Some(ResourceRequirements {
            limits: Some(BTreeMap::from([("memory".to_owned(), memory(limit))])),
            requests: Some(BTreeMap::from([
                ("cpu".to_owned(), Quantity(settings.cpu.clone())),
                ("memory".to_owned(), memory(settings.memory_request.min(limit))),
            ])),
            ..ResourceRequirements::default()
        }),
        security_context: Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            capabilities: Some(Capabilities { drop: Some(vec!["ALL".into()]), ..Capabilities::default() }),
            privileged: Some(false),
            read_only_root_filesystem: Some(true),
            run_as_non_root: Some(true),
            ..SecurityContext::default()
        }),
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        volume_mounts: Some(mounts.collect()),
        ..Container::default()
    }
}

/// kubelet expands `$(NAME)` in a value, and reads `$$` as `$`.
fn variable((name, value): &(String, String)) -> EnvVar {
    EnvVar { name: name.clone(), value: Some(value.replace('$', "$$")), value_from: None }
}

fn memory(bytes: u64) -> Quantity {
    let whole = bytes > 0 && bytes.is_multiple_of(MIB);
    Quantity(if whole { format!("{}Mi", bytes / MIB) } else { bytes.to_string() })
}

fn directory(name: &str, medium: Option<&str>, size: &str) -> Volume {
    Volume {
        name: name.to_owned(),
        empty_dir: Some(EmptyDirVolumeSource {
            medium: medium.map(str::to_owned),
            size_limit: Some(Quantity(size.to_owned())),
        }),
        ..Volume::default()
    }
}
