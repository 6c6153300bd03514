//! What the chart renders, for several value sets: every object is one that Kubernetes knows, field by field, and asks
//! for no more rights than it should. Alerts and dashboard use metrics that exist, and each alert has a remedy.

use k8s_openapi::api::{
    apps::v1::{DaemonSet, Deployment, StatefulSet},
    batch::v1::Job,
    core::v1::{
        ConfigMap, Container, Namespace, PersistentVolume, PodSpec, ResourceQuota, Secret, Service, ServiceAccount,
    },
    networking::v1::NetworkPolicy,
    policy::v1::PodDisruptionBudget,
    rbac::v1::{ClusterRole, ClusterRoleBinding, PolicyRule, Role, RoleBinding},
    scheduling::v1::PriorityClass,
    storage::v1::{CSIDriver, StorageClass},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// One object of a file.
struct Object {
    file: PathBuf,
    value: Value,
}

impl Object {
    fn kind(&self) -> &str {
        self.value["kind"].as_str().unwrap_or_default()
    }
    fn name(&self) -> &str {
        self.value["metadata"]["name"].as_str().unwrap_or_default()
    }
    fn place(&self) -> String {
        format!("{}: {} {}", self.file.display(), self.kind(), self.name())
    }
    fn typed<T: DeserializeOwned>(&self) -> T {
        serde_json::from_value(self.value.clone()).unwrap_or_else(|e| panic!("{}: {e}", self.place()))
    }
    /// The pods it makes.
    fn pod(&self) -> Option<PodSpec> {
        let template = match self.kind() {
            "Deployment" => self.typed::<Deployment>().spec?.template,
            "DaemonSet" => self.typed::<DaemonSet>().spec?.template,
            "StatefulSet" => self.typed::<StatefulSet>().spec?.template,
            "Job" => self.typed::<Job>().spec?.template,
            _ => return None,
        };
        template.spec
    }
    fn rules(&self) -> Vec<PolicyRule> {
        match self.kind() {
            "ClusterRole" => self.typed::<ClusterRole>().rules.unwrap_or_default(),
            "Role" => self.typed::<Role>().rules.unwrap_or_default(),
            _ => Vec::new(),
        }
    }
}

/// Every rendered object: manifests and goldens.
fn objects() -> Vec<Object> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut out = Vec::new();
    for dir in ["deploy/manifests", "deploy/helm/fusefs/golden"] {
        let mut files: Vec<PathBuf> =
            fs::read_dir(root.join(dir)).expect(dir).map(|e| e.expect("entry").path()).collect();
        files.sort();
        let rendered = |f: &PathBuf| {
            let name = f.file_name().unwrap_or_default().to_string_lossy();
            name.ends_with(".yaml") && !name.ends_with("values.yaml")
        };
        for file in files.into_iter().filter(rendered) {
            let text = fs::read_to_string(&file).expect("a file");
            let values: Vec<Value> = serde_saphyr::from_multiple(&text).expect("YAML");
            let file = file.strip_prefix(&root).expect("below the root").to_owned();
            out.extend(values.into_iter().map(|value| Object { file: file.clone(), value }));
        }
    }
    assert!(out.len() > 200, "only {} objects: are the manifests rendered?", out.len());
    out
}

fn round_trip<T: DeserializeOwned + Serialize>(o: &Object) {
    let again = serde_json::to_value(o.typed::<T>()).expect("JSON");
    let mut dropped = Vec::new();
    compare("", &o.value, &again, &mut dropped);
    assert!(dropped.is_empty(), "{}: dropped or changed: {}", o.place(), dropped.join(", "));
}

/// Names where `again` is not what was written. Fields that a type adds by itself do not count.
fn compare(at: &str, written: &Value, again: &Value, out: &mut Vec<String>) {
    match (written, again) {
        (Value::Object(a), Value::Object(b)) => {
            for (key, value) in a {
                compare(&format!("{at}.{key}"), value, b.get(key).unwrap_or(&Value::Null), out);
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            a.iter().zip(b).enumerate().for_each(|(i, (a, b))| compare(&format!("{at}[{i}]"), a, b, out));
        }
        // A number is a fine quantity; types keep quantities as text.
        (Value::Number(a), Value::String(b)) if a.to_string() == *b => {}
        (a, b) if a == b => {}
        (a, b) => out.push(format!("{at} ({a} -> {b})")),
    }
}

#[test]
fn every_object_is_known_to_kubernetes_with_all_its_fields() {
    let mut seen = BTreeSet::new();
    for o in objects() {
        let version = o.value["apiVersion"].as_str().unwrap_or_default().to_owned();
        match (version.as_str(), o.kind()) {
            ("v1", "ConfigMap") => round_trip::<ConfigMap>(&o),
            ("v1", "Namespace") => round_trip::<Namespace>(&o),
            ("v1", "PersistentVolume") => round_trip::<PersistentVolume>(&o),
            ("v1", "ResourceQuota") => round_trip::<ResourceQuota>(&o),
            ("v1", "Secret") => round_trip::<Secret>(&o),
            ("v1", "Service") => round_trip::<Service>(&o),
            ("v1", "ServiceAccount") => round_trip::<ServiceAccount>(&o),
            ("apps/v1", "DaemonSet") => round_trip::<DaemonSet>(&o),
            ("apps/v1", "Deployment") => round_trip::<Deployment>(&o),
            ("apps/v1", "StatefulSet") => round_trip::<StatefulSet>(&o),
            ("batch/v1", "Job") => round_trip::<Job>(&o),
            ("networking.k8s.io/v1", "NetworkPolicy") => round_trip::<NetworkPolicy>(&o),
            ("policy/v1", "PodDisruptionBudget") => round_trip::<PodDisruptionBudget>(&o),
            ("rbac.authorization.k8s.io/v1", "ClusterRole") => round_trip::<ClusterRole>(&o),
            ("rbac.authorization.k8s.io/v1", "ClusterRoleBinding") => round_trip::<ClusterRoleBinding>(&o),
            ("rbac.authorization.k8s.io/v1", "Role") => round_trip::<Role>(&o),
            ("rbac.authorization.k8s.io/v1", "RoleBinding") => round_trip::<RoleBinding>(&o),
            ("scheduling.k8s.io/v1", "PriorityClass") => round_trip::<PriorityClass>(&o),
            ("storage.k8s.io/v1", "CSIDriver") => round_trip::<CSIDriver>(&o),
            ("storage.k8s.io/v1", "StorageClass") => round_trip::<StorageClass>(&o),
            // The types that are not part of Kubernetes.
            ("monitoring.coreos.com/v1", "PodMonitor" | "PrometheusRule") => {}
            ("cert-manager.io/v1", "Certificate" | "Issuer") => {}
            (version, _) => panic!("{}: {version} is not expected", o.place()),
        }
        seen.insert(o.kind().to_owned());
    }
    assert_eq!(seen.len(), 24, "{seen:?}");
}

#[test]
fn a_misspelt_field_is_noticed() {
    let good =
        json!({"kind": "Service", "metadata": {"name": "s"}, "spec": {"clusterIP": "None", "ports": [{"port": 1}]}});
    let check = |value: Value| {
        let o = Object { file: "test".into(), value };
        std::panic::catch_unwind(|| round_trip::<Service>(&o)).is_ok()
    };
    let mut bad = good.clone();
    assert!(check(json!({"apiVersion": "v1", "kind": "Service", "metadata": good["metadata"], "spec": good["spec"]})));
    bad["apiVersion"] = json!("v1");
    bad["spec"]["ports"][0]["tagretPort"] = json!("grpc");
    assert!(!check(bad));
}

/// Init containers and containers.
fn containers(pod: &PodSpec) -> impl Iterator<Item = &Container> {
    pod.init_containers.iter().flatten().chain(&pod.containers)
}

#[test]
fn only_the_mounting_containers_are_privileged() {
    for o in objects() {
        let Some(pod) = o.pod() else { continue };
        assert_eq!(pod.automount_service_account_token, Some(false), "{}", o.place());
        assert_eq!(pod.host_network, None, "{}", o.place());
        for c in containers(&pod) {
            let at = format!("{}, container {}", o.place(), c.name);
            let s = c.security_context.as_ref().unwrap_or_else(|| panic!("{at}: no security context"));
            let mounts = o.name().ends_with("-csi-node") && c.name == "driver";
            assert_eq!(s.privileged.unwrap_or(false), mounts, "{at}");
            assert_eq!(s.read_only_root_filesystem, Some(true), "{at}");
            if !mounts {
                let capabilities = s.capabilities.clone().unwrap_or_default();
                assert_eq!(capabilities.drop, Some(vec!["ALL".to_owned()]), "{at}");
                let chown = c.name.starts_with("own-").then(|| vec!["CHOWN".to_owned()]);
                assert_eq!(capabilities.add, chown, "{at}");
                assert_eq!(s.allow_privilege_escalation, Some(false), "{at}");
            }
            let propagated = c.volume_mounts.iter().flatten().any(|m| m.mount_propagation.is_some());
            assert_eq!(propagated, mounts, "{at}");
            assert!(c.resources.as_ref().is_some_and(|r| r.requests.is_some()) || c.name.starts_with("own-"), "{at}");
        }
    }
}

#[test]
fn the_keeper_has_no_token_and_can_reach_the_masters() {
    let keepers: Vec<Object> = objects().into_iter().filter(|o| o.name().ends_with("-keeper")).collect();
    assert!(!keepers.is_empty());
    for o in keepers {
        if o.kind() == "NetworkPolicy" {
            let spec = o.typed::<NetworkPolicy>().spec.expect("a spec");
            assert_eq!(spec.policy_types, Some(vec!["Ingress".to_owned()]));
            assert!(spec.ingress.is_none() && spec.egress.is_none());
            continue;
        }
        let set: DaemonSet = o.typed();
        assert_eq!(set.spec.and_then(|s| s.update_strategy).and_then(|u| u.type_).as_deref(), Some("OnDelete"));
        let pod = o.pod().expect("pods");
        assert_eq!(pod.dns_policy, None, "it must resolve the masters' names");
        let user = pod.security_context.expect("a security context");
        assert_eq!(user.run_as_non_root, Some(true));
        assert_ne!(user.run_as_user, Some(0));
        let volumes: Vec<String> = pod.volumes.unwrap_or_default().into_iter().map(|v| v.name).collect();
        assert_eq!(volumes, ["socket"], "{}", o.file.display());
        let mut env = pod.containers.iter().flat_map(|c| c.env.iter().flatten());
        assert!(env.all(|e| e.name.starts_with("FUSEFS_LOG")));
    }
}

/// What is given for an argument, `--name=`.
fn argument(pod: &PodSpec, name: &str) -> Option<String> {
    let mut all = pod.containers.iter().flat_map(|c| c.args.iter().flatten());
    all.find_map(|a| a.strip_prefix(name).map(str::to_owned))
}

/// Rules as `group/resource verb`.
fn grants(o: &Object) -> BTreeSet<String> {
    let mut out = BTreeSet::new();
    for rule in o.rules() {
        for group in rule.api_groups.iter().flatten() {
            for resource in rule.resources.iter().flatten() {
                out.extend(rule.verbs.iter().map(|verb| format!("{group}/{resource} {verb}")));
            }
        }
    }
    out
}

#[test]
fn nobody_reads_secrets_and_nodes_change_no_pods() {
    let (mut of_nodes, mut of_controllers) = (0, 0);
    for o in objects() {
        let grants = grants(&o);
        let has = |what: &str| grants.iter().any(|g| g.contains(what));
        assert!(!has("*") && !has("/secrets"), "{}", o.place());
        let cluster = o.kind() == "ClusterRole";
        assert!(!(cluster && has("/pods")), "pods of all namespaces: {}", o.place());
        if grants.is_empty() {
            continue;
        }
        if o.name().ends_with("-csi-node") {
            of_nodes += 1;
            let expected: &[&str] = if cluster {
                &[
                    "storage.k8s.io/volumeattachments get",
                    "storage.k8s.io/volumeattachments list",
                    "storage.k8s.io/volumeattachments watch",
                    "/persistentvolumes get",
                    "/persistentvolumes list",
                    "/nodes get",
                    "/events create",
                    "/events patch",
                ]
            } else {
                &["/pods get", "/pods list", "/pods watch"]
            };
            assert_eq!(grants, expected.iter().map(|g| (*g).to_owned()).collect(), "{}", o.place());
        } else if o.name().ends_with("-master") {
            let reviews = "authentication.k8s.io/tokenreviews create".to_owned();
            assert_eq!(grants, BTreeSet::from([reviews]), "{}", o.place());
        } else {
            of_controllers += 1;
            let makes_pods = has("/pods create");
            assert_eq!(makes_pods, !cluster && has("/pods delete"), "{}", o.place());
            // It tells claims that replicas of their volumes are missing.
            let needed = ["claims get", "claims list", "claims/status patch", "/events create"];
            assert!(!cluster || needed.into_iter().all(has), "{}", o.place());
        }
    }
    assert!(of_nodes >= 10 && of_controllers >= 15, "{of_nodes} {of_controllers}");
}

#[test]
fn controllers_of_each_runtime_have_a_token_and_may_hold_their_lease() {
    let (all, mut flags) = (objects(), BTreeSet::new());
    for o in all.iter().filter(|o| o.name().ends_with("-csi-controller") && o.kind() == "Deployment") {
        let pod = o.pod().expect("pods");
        let mut mounts = pod.containers[0].volume_mounts.iter().flatten();
        assert!(mounts.any(|m| m.mount_path.ends_with("/serviceaccount")), "{}", o.place());
        let given = |flag| Some((flag, argument(&pod, flag)?));
        let (flag, namespace) = given("--fuse-namespace=").or(given("--lease-namespace=")).expect("a lease");
        let there = |role: &&Object| role.file == o.file && role.value["metadata"]["namespace"] == namespace;
        let mut rules = all.iter().filter(there).filter(|role| role.name() == o.name()).flat_map(Object::rules);
        let lease = Some(vec!["fusefs-controller".to_owned()]);
        let holds =
            |rule: PolicyRule| rule.resource_names == lease && rule.verbs == ["get", "watch", "update", "patch"];
        assert!(rules.any(holds), "{}", o.place());
        flags.insert(flag);
    }
    assert_eq!(flags.len(), 2, "{flags:?}");
}

#[test]
fn fuse_pods_live_under_the_restricted_policy() {
    let mut seen = 0;
    for o in objects().iter().filter(|o| o.kind() == "Namespace") {
        let labels = o.typed::<Namespace>().metadata.labels.unwrap_or_default();
        let fuse = labels.get("app.kubernetes.io/component").is_some_and(|c| c == "fuse");
        let level = if fuse { "restricted" } else { "privileged" };
        for mode in ["enforce", "audit", "warn"] {
            assert_eq!(labels.get(&format!("pod-security.kubernetes.io/{mode}")).map(String::as_str), Some(level));
        }
        seen += usize::from(fuse);
    }
    assert!(seen >= 4);
}

/// What the policy `restricted` would not allow a pod, besides directories of the node.
fn beyond_restricted(pod: &PodSpec) -> Vec<String> {
    let mut found = Vec::new();
    let user = pod.security_context.clone().unwrap_or_default();
    if [pod.host_network, pod.host_pid, pod.host_ipc].contains(&Some(true)) {
        found.push("a namespace of the node".to_owned());
    }
    for c in pod.containers.iter().chain(pod.init_containers.iter().flatten()) {
        let own = c.security_context.clone().unwrap_or_default();
        let drops = own.capabilities.clone().is_some_and(|c| {
            c.add.unwrap_or_default().is_empty() && c.drop.unwrap_or_default().contains(&"ALL".to_owned())
        });
        let profile = own.seccomp_profile.or(user.seccomp_profile.clone());
        let quiet = own.privileged != Some(true) && own.allow_privilege_escalation == Some(false);
        let modest = own.run_as_non_root.or(user.run_as_non_root) == Some(true);
        if !drops || !quiet || !modest || profile.is_none_or(|p| p.type_ != "RuntimeDefault") {
            found.push(c.name.clone());
        }
    }
    found
}

/// The namespace of the servers is `privileged` because of the node plugin, which lives there, too. No other pod uses
/// that, but for a step that gives a directory of the node to a server's user.
#[test]
fn only_the_node_plugin_has_more_rights_than_the_restricted_policy_allows() {
    let mut plugins = 0;
    for o in objects() {
        let Some(pod) = o.pod() else { continue };
        let mut found = beyond_restricted(&pod);
        found.retain(|name| name != "own-data");
        let plugin = o.name().ends_with("-csi-node");
        assert_eq!(!found.is_empty(), plugin, "{}: {found:?}", o.place());
        plugins += usize::from(plugin);
    }
    assert!(plugins >= 4);
}

/// Priority of a class: Kubernetes' own, or one that the same file makes, with its preemption policy.
fn priority(all: &[Object], file: &Path, class: &str) -> (i32, Option<String>) {
    match class {
        "system-node-critical" => (2_000_001_000, None),
        "system-cluster-critical" => (2_000_000_000, None),
        _ => {
            let mut classes = all.iter().filter(|o| o.kind() == "PriorityClass" && o.file == file);
            let class = classes.find(|o| o.name() == class).unwrap_or_else(|| panic!("{}: {class}", file.display()));
            let class: PriorityClass = class.typed();
            (class.value.expect("a value"), class.preemption_policy)
        }
    }
}

#[test]
fn fuse_pods_come_after_every_server_and_preempt_nobody() {
    let all = objects();
    let mut files = BTreeSet::new();
    for o in all.iter().filter(|o| o.name().ends_with("-csi-controller") && o.kind() == "Deployment") {
        let Some(class) = argument(&o.pod().expect("pods"), "--fuse-priority-class=") else { continue };
        let (fuse, preemption) = priority(&all, &o.file, &class);
        assert_eq!(preemption.as_deref(), Some("Never"), "{}", o.place());
        assert!(fuse > 0, "{}: no more than ordinary pods", o.place());
        // From the least to the most important: fuse pods, what runs on nodes, masters and metanodes.
        let least = |part: &dyn Fn(&Object) -> bool| {
            let pods = all.iter().filter(|other| other.file == o.file && part(other)).filter_map(|other| {
                let class = other.pod()?.priority_class_name;
                Some(class.map_or(0, |class| priority(&all, &o.file, &class).0))
            });
            pods.min()
        };
        let nodes = least(&|o| o.kind() == "DaemonSet").expect("a node plugin");
        let servers = least(&|o| o.kind() == "StatefulSet").unwrap_or(nodes); // they may run elsewhere
        let controller = least(&|o| o.kind() == "Deployment").expect("a controller");
        assert!(fuse < nodes && nodes <= servers && fuse < controller, "{}: {fuse} {nodes} {servers}", o.place());
        files.insert(o.file.clone());
    }
    assert!(files.len() >= 5, "{files:?}");
}

#[test]
fn quotas_name_every_priority_class_of_their_namespace() {
    let all = objects();
    let (mut servers, mut fuse_pods) = (0, 0);
    for o in all.iter().filter(|o| o.kind() == "ResourceQuota") {
        let namespace = o.value["metadata"]["namespace"].as_str().expect("a namespace");
        let named = &o.value["spec"]["scopeSelector"]["matchExpressions"][0]["values"];
        let named: BTreeSet<&str> = named.as_array().expect("classes").iter().filter_map(Value::as_str).collect();
        for maker in all.iter().filter(|maker| maker.file == o.file) {
            let Some(pod) = maker.pod() else { continue };
            if argument(&pod, "--fuse-namespace=").as_deref() == Some(namespace)
                && let Some(class) = argument(&pod, "--fuse-priority-class=")
            {
                assert!(named.contains(class.as_str()), "{}: {class}", o.place());
                fuse_pods += 1;
            }
            if maker.value["metadata"]["namespace"] == namespace
                && let Some(class) = pod.priority_class_name
            {
                assert!(named.contains(class.as_str()), "{}: {class}", o.place());
                servers += 1;
            }
        }
    }
    assert!(servers >= 20 && fuse_pods >= 4, "{servers} {fuse_pods}");
}

#[test]
fn autoscalers_evict_nobody_who_holds_mounts() {
    let mut seen = 0;
    for o in objects().iter().filter(|o| o.kind() == "DaemonSet") {
        let annotations = &o.value["spec"]["template"]["metadata"]["annotations"];
        let evict = &annotations["cluster-autoscaler.kubernetes.io/enable-ds-eviction"];
        assert_eq!(evict, "false", "{}", o.place());
        seen += 1;
    }
    assert!(seen >= 10, "{seen}");
}

#[test]
fn replicas_of_a_server_are_spread_and_go_one_by_one() {
    let all = objects();
    let mut seen = 0;
    for o in all.iter().filter(|o| o.kind() == "StatefulSet") {
        let affinity = &o.value["spec"]["template"]["spec"]["affinity"];
        // Unless the values say something else: nodes and zones of their own, where there are any.
        let apart = &affinity["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"];
        let keys = ["kubernetes.io/hostname", "topology.kubernetes.io/zone"];
        let spread = (0..keys.len()).all(|i| apart[i]["podAffinityTerm"]["topologyKey"] == keys[i]);
        assert!(spread || !affinity["nodeAffinity"].is_null(), "{}: {affinity}", o.place());
        let replicas = o.typed::<StatefulSet>().spec.and_then(|s| s.replicas);
        let budget = |b: &&Object| b.kind() == "PodDisruptionBudget" && b.name() == o.name() && b.file == o.file;
        assert!(replicas == Some(1) || all.iter().any(|b| budget(&b)), "{}", o.place());
        seen += 1;
    }
    assert!(seen >= 10, "{seen}");
}

#[test]
fn monitors_read_ports_that_their_pods_have() {
    let all = objects();
    let mut seen = BTreeSet::new();
    for monitor in all.iter().filter(|o| o.kind() == "PodMonitor") {
        let component = "/selector/matchLabels/app.kubernetes.io~1component";
        let component = monitor.value["spec"].pointer(component).expect("a component");
        let made_by = |o: &&Object| {
            let labels = &o.value["spec"]["template"]["metadata"]["labels"];
            o.file == monitor.file && labels["app.kubernetes.io/component"] == *component
        };
        let pod = all.iter().find(made_by).and_then(Object::pod).unwrap_or_else(|| panic!("{}", monitor.place()));
        let mut ports = pod.containers.iter().flat_map(|c| c.ports.iter().flatten());
        let wanted = monitor.value["spec"]["podMetricsEndpoints"][0]["port"].as_str();
        assert!(ports.any(|port| port.name.as_deref() == wanted), "{}: no port {wanted:?}", monitor.place());
        // Servers want a token, and have the one that Prometheus shows.
        let shown = monitor.value["spec"]["podMetricsEndpoints"][0]["authorization"]["credentials"]["name"].as_str();
        let volumes = serde_json::to_string(&pod.volumes).expect("JSON");
        let known = shown.map(|secret| volumes.contains(&format!("\"{secret}\"")));
        assert_eq!(known, (wanted == Some("grpc")).then_some(true), "{}", monitor.place());
        seen.insert(component.to_string());
    }
    assert_eq!(seen.len(), 4, "{seen:?}");
}

/// A file of the repository.
fn text(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{file}: {e}"))
}

/// Metrics in an expression that are not in docs/reference/METRICS.md.
fn unknown_metrics(expression: &str) -> Vec<&str> {
    let document = text("docs/reference/METRICS.md");
    let mut known = BTreeSet::new();
    for (metric, kind) in document.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | ")) {
        let name = metric.split('{').next().unwrap_or_default();
        let ends: &[&str] = if kind.starts_with("histogram") { &["_bucket", "_sum", "_count"] } else { &[""] };
        known.extend(ends.iter().map(|end| format!("{name}{end}")));
    }
    let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let named: Vec<&str> = words.filter(|word| word.starts_with("fusefs_")).collect();
    assert!(!named.is_empty(), "no metric in {expression}");
    named.into_iter().filter(|name| !known.contains(*name)).collect()
}

#[test]
fn each_alert_has_its_remedy_and_uses_metrics_that_exist() {
    let files: Vec<Value> =
        serde_saphyr::from_multiple(&text("deploy/helm/fusefs/monitoring/alerts.yaml")).expect("YAML");
    let rules = files[0]["groups"][0]["rules"].as_array().expect("rules");
    let names: Vec<&str> = rules.iter().filter_map(|rule| rule["alert"].as_str()).collect();
    let runbooks = text("docs/troubleshooting.md");
    let (_, remedies) = runbooks.split_once("\n## Alerts\n").expect("a section about alerts");
    let remedies = remedies.split("\n## ").next().unwrap_or_default();
    let headings: Vec<&str> = remedies.lines().filter_map(|line| line.strip_prefix("### ")).collect();
    assert!(names.len() == rules.len() && names == headings, "{names:?}, docs/troubleshooting.md has {headings:?}");
    for (rule, name) in rules.iter().zip(names) {
        assert_eq!(rule["annotations"]["runbook"], format!("docs/troubleshooting.md#{}", name.to_lowercase()));
        assert!(["critical", "warning"].iter().any(|severity| rule["labels"]["severity"] == *severity), "{name}");
        assert_eq!(unknown_metrics(rule["expr"].as_str().expect("an expression")), [""; 0], "{name}");
    }
    assert_eq!(unknown_metrics("rate(fusefs_log_sync_seconds[5m]) > fusefs_masters"), ["fusefs_log_sync_seconds"]);
}

#[test]
fn the_dashboard_uses_metrics_that_exist() {
    let board: Value = serde_json::from_str(&text("deploy/helm/fusefs/monitoring/dashboard.json")).expect("JSON");
    let panels = board["panels"].as_array().expect("panels");
    let ids: BTreeSet<_> = panels.iter().filter_map(|panel| panel["id"].as_u64()).collect();
    assert!(panels.len() > 10 && ids.len() == panels.len(), "{ids:?}");
    for target in panels.iter().flat_map(|panel| panel["targets"].as_array().expect("targets")) {
        assert_eq!(unknown_metrics(target["expr"].as_str().expect("an expression")), [""; 0]);
    }
}

#[test]
fn node_plugins_with_their_own_credential_have_no_secret() {
    let (all, mut seen) = (objects(), 0);
    let variables = |o: &Object| serde_json::to_string(&o.pod()).expect("JSON");
    for plugin in all.iter().filter(|o| o.kind() == "DaemonSet" && o.name().ends_with("-csi-node")) {
        let master = all.iter().find(|o| o.file == plugin.file && o.name().ends_with("-master") && o.pod().is_some());
        let account = format!("fusefs:{}", plugin.name());
        let proves = master.is_some_and(|o| variables(o).contains(&account));
        let volumes = serde_json::to_value(plugin.pod().expect("pods").volumes).expect("JSON").to_string();
        assert_eq!(volumes.contains("\"audience\":\"csi.fusefs.io\""), proves, "{}", plugin.place());
        let keys = volumes.replace("\"key\":\"ca.crt\"", ""); // which is no secret
        assert_eq!(!keys.contains("\"key\""), proves, "{}", plugin.place());
        let name = plugin.file.file_stem().unwrap_or_default().to_string_lossy();
        // Only where the masters run elsewhere, or the values ask for it.
        assert_eq!(!proves, ["external", "mountd"].contains(&&*name), "{}", plugin.place());
        seen += usize::from(proves);
    }
    assert!(seen > 0);
}

/// Whether labels have all that a selector asks for.
fn selects(selector: &Value, labels: &Value) -> bool {
    selector["matchLabels"].as_object().is_some_and(|all| all.iter().all(|(key, value)| labels[key] == *value))
}

#[test]
fn by_default_servers_are_reached_by_all_pods_that_need_them_and_by_no_others() {
    let (all, mut seen) = (objects(), BTreeSet::new());
    let servers = all.iter().filter(|o| o.kind() == "StatefulSet");
    for server in servers.filter(|o| !o.file.ends_with("minimal.yaml")) {
        let of_file = || all.iter().filter(|o| o.file == server.file);
        let labels = |o: &Object| o.value["spec"]["template"]["metadata"]["labels"].clone();
        let guards =
            |o: &&Object| o.kind() == "NetworkPolicy" && selects(&o.value["spec"]["podSelector"], &labels(server));
        let policy = of_file().find(guards).unwrap_or_else(|| panic!("{}: no policy", server.place()));
        let rule = &policy.value["spec"]["ingress"][0];
        let port = &server.value["spec"]["template"]["spec"]["containers"][0]["ports"][0]["containerPort"];
        assert_eq!(rule["ports"][0]["port"], *port, "{}", policy.place());
        let peers = rule["from"].as_array().expect("peers");
        let admits = |kind: &str, labels: Value| peers.iter().any(|peer| selects(&peer[kind], &labels));
        let admits_namespace = |name: &str| admits("namespaceSelector", json!({"kubernetes.io/metadata.name": name}));
        for (maker, pod) in of_file().filter_map(|o| Some((o, o.pod()?))) {
            assert!(admits("podSelector", labels(maker)), "{} is kept from {}", maker.place(), server.name());
            let fuse = argument(&pod, "--fuse-namespace=");
            assert!(fuse.as_deref().is_none_or(admits_namespace), "{}: fuse pods are kept out", policy.place());
            seen.insert(maker.kind().to_owned());
        }
        assert!(!admits("podSelector", json!({"app": "other"})) && !admits_namespace("default"), "{}", policy.place());
    }
    assert_eq!(seen.len(), 4, "{seen:?}");
}

#[test]
fn no_pod_allows_plain_text_by_default_and_node_plugins_with_a_service_account_have_a_ca() {
    let mut plugins = 0;
    for o in objects() {
        let pod = serde_json::to_string(&o.pod()).expect("JSON");
        assert!(!pod.contains("\"FUSEFS_INSECURE\""), "{}", o.place());
        if pod.contains("\"audience\":\"csi.fusefs.io\"") {
            assert!(pod.contains("-ca\"") || pod.contains("-tls\""), "{}", o.place());
            plugins += 1;
        }
    }
    assert!(plugins > 0);
}

/// Checks: PROTOCOL 50.
#[test]
fn secrets_are_in_no_argument_and_no_variable() {
    for o in objects() {
        let Some(pod) = o.pod() else { continue };
        let text = serde_json::to_string(&pod).expect("JSON");
        for secret in ["not-a-secret-not-a-secret", "rootsecret", "rootkey"] {
            assert!(!text.contains(secret), "{}", o.place());
        }
        assert!(!text.contains("secretKeyRef"), "{}", o.place());
    }
}
