//! The pods that the driver makes, word for word, and the rules of the `restricted` pod security standard.
//! `UPDATE_GOLDEN=1 cargo test -p fusefs-csi-driver --test kube golden` writes the files anew.

use fusefs_csi_driver::kube::{PodSettings, PodUser, Seat, fuse_pod};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use std::path::Path;

fn seat() -> Seat {
    Seat {
        node: "node-1.example.org".into(),
        volume: "home/users/jane doe".into(),
        number: 7,
        memory: None,
        disk_cache: None,
        claim: Some(("team".into(), "data".into())),
    }
}

fn plain() -> PodSettings {
    PodSettings::new("fusefs-fuse", "registry.example.org/fusefs:1.0")
}

fn everything() -> PodSettings {
    PodSettings {
        pull_policy: "Always".into(),
        pull_secrets: vec!["registry".into()],
        priority_class: "fuse".into(),
        memory: 1_000_000_001,
        memory_request: 1 << 20,
        disk_cache: 10 << 30,
        cpu: "100m".into(),
        grace_seconds: 30,
        user_namespace: true,
        service_account: "fusefs-fuse".into(),
        generation: 12,
        env: vec![("HTTPS_PROXY".into(), "http://me:a$(b)@proxy:3128".into())],
        ..plain()
    }
}

fn golden(name: &str, pod: &Pod) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    let text = serde_json::to_string_pretty(pod).expect("json") + "\n";
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).expect("written");
    }
    let wanted = std::fs::read_to_string(&path).expect("the golden file");
    assert!(text == wanted, "{} differs; look at it and set UPDATE_GOLDEN=1:\n{text}", path.display());
}

#[test]
fn pods_are_as_in_the_golden_files() {
    golden("fuse-pod.json", &fuse_pod(&plain(), &seat()));
    golden("fuse-pod-everything.json", &fuse_pod(&everything(), &seat()));
}

/// Checks: SEMANTICS fuse-pods.
#[test]
fn nothing_is_dropped_on_the_way_through_the_api_types() {
    for settings in [plain(), everything()] {
        let pod = fuse_pod(&settings, &seat());
        let value = serde_json::to_value(&pod).expect("json");
        assert_eq!(value["kind"], "Pod");
        let back: Pod = serde_json::from_value(value.clone()).expect("a pod");
        assert_eq!(back, pod);
        assert_eq!(serde_json::to_value(&back).expect("json"), value);
    }
}

#[test]
fn a_volume_has_its_own_memory_limit_and_never_requests_more() {
    let resources = |settings: &PodSettings, memory: u64| {
        let pod = fuse_pod(settings, &Seat { memory: Some(memory), ..seat() });
        serde_json::to_value(pod).expect("json")["spec"]["containers"][0]["resources"].clone()
    };
    let own = resources(&plain(), 512 << 20);
    assert_eq!(own, json!({ "limits": { "memory": "512Mi" }, "requests": { "cpu": "10m", "memory": "64Mi" } }));
    let small = resources(&plain(), 32 << 20);
    assert_eq!(small, json!({ "limits": { "memory": "32Mi" }, "requests": { "cpu": "10m", "memory": "32Mi" } }));
    let crowded = resources(&plain().without_requests(), 512 << 20);
    assert_eq!(crowded, json!({ "limits": { "memory": "512Mi" }, "requests": { "cpu": "0", "memory": "0" } }));
}

#[test]
fn a_disk_cache_is_a_directory_of_the_pod_with_a_limit_above_its_size() {
    let caches = |settings: &PodSettings, disk_cache: Option<u64>| {
        let pod = serde_json::to_value(fuse_pod(settings, &Seat { disk_cache, ..seat() })).expect("json");
        let spec = &pod["spec"];
        let [volumes, mounts] = [&spec["volumes"], &spec["containers"][0]["volumeMounts"]].map(|list| {
            let all = list.as_array().expect("a list").iter();
            all.filter(|item| item["name"] == "cache").cloned().collect::<Vec<_>>()
        });
        (volumes, mounts)
    };
    assert_eq!(caches(&plain(), None), (vec![], vec![]));
    let (volumes, mounts) = caches(&plain(), Some(1 << 30));
    assert_eq!(volumes, [json!({ "name": "cache", "emptyDir": { "sizeLimit": "1104Mi" } })]);
    assert_eq!(mounts, [json!({ "name": "cache", "mountPath": "/cache/1073741824" })]);
    assert_eq!(caches(&everything(), None).1[0]["mountPath"], "/cache/10737418240");
}

#[test]
fn people_find_a_pod_by_volume_claim_and_node() {
    let labels = |seat: &Seat| fuse_pod(&plain(), seat).metadata.labels.expect("labels");
    let selected = |labels: &std::collections::BTreeMap<String, String>| {
        ["volume", "namespace", "claim", "node"].map(|key| labels.get(&format!("fusefs.io/{key}")).cloned())
    };
    let all = ["home", "team", "data", "node-1.example.org"].map(|value| Some(value.to_owned()));
    assert_eq!(selected(&labels(&seat())), all);
    let long = Seat { node: "n".repeat(64), claim: Some(("team".into(), "c".repeat(253))), ..seat() };
    assert_eq!(selected(&labels(&long)), [all[0].clone(), all[1].clone(), None, None], "no label takes them");
    assert_eq!(selected(&labels(&Seat { claim: None, ..seat() }))[1..3], [None::<String>, None], "made by hand");
}

/// The rules of the pod security standard `restricted`, version 1.36.
/// Checks: SEMANTICS fuse-pods.
#[test]
fn pods_are_restricted() {
    for settings in [plain(), everything()] {
        let pod = serde_json::to_value(fuse_pod(&settings, &seat())).expect("json");
        let spec = &pod["spec"];
        for absent in ["hostNetwork", "hostPID", "hostIPC", "initContainers", "ephemeralContainers", "hostAliases"] {
            assert!(spec[absent].is_null(), "{absent}");
        }
        assert!([Value::Null, json!(false)].contains(&spec["hostUsers"]), "never the host's users by name");
        for volume in spec["volumes"].as_array().expect("volumes") {
            let kinds: Vec<_> = volume.as_object().expect("a volume").keys().filter(|k| *k != "name").collect();
            assert_eq!(kinds, ["emptyDir"]);
            assert!(volume["emptyDir"]["sizeLimit"].is_string(), "every volume has a limit");
        }
        let security = &spec["securityContext"];
        assert_eq!(security["runAsNonRoot"], true);
        assert_eq!((&security["runAsUser"], &security["runAsGroup"]), (&json!(65532), &json!(65532)));
        assert_eq!(security["seccompProfile"], json!({ "type": "RuntimeDefault" }));
        assert!(security["sysctls"].is_null() && security["seLinuxOptions"].is_null());
        let containers = spec["containers"].as_array().expect("containers");
        assert_eq!(containers.len(), 1);
        for c in containers {
            let security = &c["securityContext"];
            assert_eq!(security["allowPrivilegeEscalation"], false);
            assert_eq!(security["privileged"], false);
            assert_eq!(security["capabilities"], json!({ "drop": ["ALL"] }));
            assert_eq!(security["readOnlyRootFilesystem"], true);
            assert!(
                security["procMount"].is_null()
                    && security["runAsUser"].is_null()
                    && security["seccompProfile"].is_null()
            );
            assert!(c["ports"].is_null() && c["volumeDevices"].is_null());
            // No secrets, not even by reference: only the variables that an administrator has spelled out.
            let env = c["env"].as_array().map_or(&[][..], Vec::as_slice);
            assert_eq!(env.len(), settings.env.len());
            assert!(env.iter().all(|variable| variable["valueFrom"].is_null()) && c["envFrom"].is_null());
            assert!(c["resources"]["limits"]["memory"].is_string() && c["resources"]["requests"]["memory"].is_string());
        }
        assert_eq!(spec["automountServiceAccountToken"], false);
        assert_eq!(spec["enableServiceLinks"], false);
    }
}

#[test]
fn a_pod_has_the_user_and_the_selinux_type_that_a_strict_cluster_wants() {
    let seat = Seat { node: "n".into(), volume: "v".into(), number: 1, memory: None, disk_cache: None, claim: None };
    let security = |user, label: Option<&str>| {
        let settings = PodSettings { user, selinux_type: label.map(String::from), ..plain() };
        let pod = fuse_pod(&settings, &seat).spec.unwrap().security_context.unwrap();
        assert_eq!(pod.run_as_non_root, Some(true));
        ([pod.run_as_user, pod.run_as_group, pod.fs_group], pod.se_linux_options.and_then(|label| label.type_))
    };
    assert_eq!(security(PodUser::Assigned, Some("spc_t")), ([None; 3], Some("spc_t".into())));
    assert_eq!(security(PodUser::Id(7), None), ([7, 0, 7].map(Some), None));
}
