//! The rules by which the cluster autoscaler, with its default flags, refuses to remove a node. Whether the pods have
//! room elsewhere is another question: the drain answers it.

use super::cluster::text;
use serde_json::Value;

/// Controllers whose pods the autoscaler expects to come back elsewhere.
const REPLICATED: [&str; 4] = ["ReplicationController", "ReplicaSet", "StatefulSet", "Job"];

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// Why a pod keeps its node from being removed; None = it does not. `budgets`: the PodDisruptionBudgets of its
/// namespace.
pub fn holds_up(pod: &Value, budgets: &[Value]) -> Option<String> {
    let meta = &pod["metadata"];
    let note = |name: &str| text(&meta["annotations"][format!("cluster-autoscaler.kubernetes.io/{name}")]);
    let controller = items(&meta["ownerReferences"]).iter().find(|owner| owner["controller"] == true);
    let kind = controller.map(|owner| text(&owner["kind"])).unwrap_or_default();
    let ended = pod["status"]["phase"] == "Succeeded" || pod["status"]["phase"] == "Failed";
    if kind == "DaemonSet" || note("daemonset-pod") == "true" || note("safe-to-evict") == "true" || ended {
        return None;
    }
    let covers = |budget: &&Value| {
        let wanted = budget["spec"]["selector"]["matchLabels"].as_object();
        wanted.into_iter().flatten().all(|(key, value)| meta["labels"][key] == *value)
    };
    let budgets: Vec<&Value> = budgets.iter().filter(covers).collect();
    let spared = note("safe-to-evict-local-volumes");
    let local = |volume: &&Value| {
        let on_disk = volume["emptyDir"].is_object() && volume["emptyDir"]["medium"] != "Memory";
        (on_disk || volume["hostPath"].is_object()) && !spared.split(',').any(|name| volume["name"] == name)
    };
    if !REPLICATED.contains(&kind.as_str()) {
        Some("it has no controller that the autoscaler knows".into())
    } else if meta["namespace"] == "kube-system" && budgets.is_empty() {
        Some("it is in kube-system, and has no budget".into())
    } else if note("safe-to-evict") == "false" {
        Some("it is marked as not safe to evict".into())
    } else if let Some(volume) = items(&pod["spec"]["volumes"]).iter().find(local) {
        Some(format!("its volume {} is on the node", text(&volume["name"])))
    } else {
        let spent = budgets.iter().find(|budget| budget["status"]["disruptionsAllowed"].as_u64().unwrap_or(0) == 0);
        spent.map(|budget| format!("its budget {} allows no disruption", text(&budget["metadata"]["name"])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_fuse_pod_holds_up_no_node_because_of_its_annotations() {
        let golden = include_str!("../../../csi-driver/tests/golden/fuse-pod.json");
        let mut pod: Value = serde_json::from_str(golden).unwrap();
        pod["metadata"]["ownerReferences"] = json!([{"kind": "Node", "controller": true}]);
        assert_eq!(holds_up(&pod, &[]), None);
        pod["metadata"]["annotations"] = json!({});
        assert!(holds_up(&pod, &[]).unwrap().contains("no controller"));
    }

    #[test]
    fn each_rule_holds_up_a_node() {
        let said = |change: &dyn Fn(&mut Value), allowed: Option<u64>| {
            let mut pod = json!({
                "metadata": {"labels": {"app": "a"}, "ownerReferences": [{"kind": "StatefulSet", "controller": true}]},
                "spec": {"volumes": [{"name": "v", "emptyDir": {"medium": "Memory"}}]},
            });
            change(&mut pod);
            let budget = |app: &str, n: u64| {
                let selector = json!({"matchLabels": {"app": app}});
                json!({"spec": {"selector": selector}, "status": {"disruptionsAllowed": n}})
            };
            let budgets: Vec<Value> = [budget("b", 0)].into_iter().chain(allowed.map(|n| budget("a", n))).collect();
            holds_up(&pod, &budgets).unwrap_or_default()
        };
        let system = |pod: &mut Value| pod["metadata"]["namespace"] = json!("kube-system");
        let local = |pod: &mut Value| pod["spec"]["volumes"][0]["emptyDir"] = json!({});
        let stays = json!({"cluster-autoscaler.kubernetes.io/safe-to-evict": "false"});
        assert_eq!([said(&|_| {}, None), said(&system, Some(1))], ["", ""]);
        assert!(said(&|_| {}, Some(0)).contains("allows no disruption"));
        assert!(said(&system, None).contains("kube-system") && said(&local, None).contains("on the node"));
        assert!(said(&|pod| pod["metadata"]["annotations"] = stays.clone(), None).contains("not safe"));
    }
}
