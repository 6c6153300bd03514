//! A StatefulSet whose pods have a volume each, for one node at a time. On the next one they verify what they synced.

use super::{
    apps::{Use, field, number, pod, script},
    cluster::{APPS, KubeCluster, only_on, text, until},
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;

/// Time for volumes, pods and the first I/O.
const PATIENCE: Duration = Duration::from_secs(180);

/// The set.
pub struct MovingSet<'a> {
    cluster: &'a KubeCluster,
    /// Its name, which is that of the step.
    name: String,
    replicas: usize,
}

/// What a pod has done.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MovingPod {
    node: String,
    /// Lines that it found whole at its start; None = it has not begun.
    verified: Option<u64>,
    /// Lines that it has synced since.
    synced: u64,
}

impl<'a> MovingSet<'a> {
    /// Starts the set on `node`, and waits until all pods work.
    pub fn start(cluster: &'a KubeCluster, step: &str, replicas: usize, node: &str) -> Result<MovingSet<'a>> {
        let set = MovingSet { cluster, name: step.into(), replicas };
        only_on(cluster, node, || {
            cluster.apply_json(&set.object())?;
            set.works(node, &vec![0; replicas])
        })?;
        Ok(set)
    }

    fn object(&self) -> Value {
        let mut pod = pod(self.cluster, &self.name, "", &Use::default(), &["bash", "-c", &script("moving")]);
        pod["spec"]["containers"][0]["env"] =
            json!([{"name": "ME", "value": "me"}, {"name": "TASK", "value": "moving"}]);
        pod["spec"]["volumes"] = json!([{"name": "state", "emptyDir": {}}]);
        // As users have it: any node, and away from one that is cordoned or lost.
        if let Some(spec) = pod["spec"].as_object_mut() {
            spec.remove("nodeSelector");
            spec.remove("tolerations");
        }
        let here = json!([{"key": "kubernetes.io/hostname", "operator": "In", "values": self.cluster.nodes}]);
        let terms = json!({"nodeSelectorTerms": [{"matchExpressions": here}]});
        pod["spec"]["affinity"] = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}});
        let labels = json!({"step": self.name});
        json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet",
            "metadata": {"name": self.name, "namespace": APPS, "labels": labels},
            "spec": {
                "serviceName": self.name, "replicas": self.replicas, "podManagementPolicy": "Parallel",
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": pod["spec"]},
                "volumeClaimTemplates": [{
                    "metadata": {"name": "data"},
                    "spec": {
                        "accessModes": ["ReadWriteOnce"], "storageClassName": "fusefs",
                        "resources": {"requests": {"storage": "1Gi"}},
                    },
                }],
            },
        })
    }

    fn seen(&self, i: usize) -> Result<MovingPod> {
        let name = format!("{}-{i}", self.name);
        let pod = self.cluster.get("pod", APPS, &name)?.with_context(|| format!("there is no pod {name}"))?;
        let restarts = pod["status"]["containerStatuses"][0]["restartCount"].as_u64().unwrap_or(0);
        // A kubelet that was stopped does not respond.
        let logs = self.cluster.run(&["logs", "-n", APPS, &name, "--request-timeout=10s"])?;
        let error = logs.lines().find(|l| l.starts_with("ERROR") || l.starts_with("BEFORE"));
        ensure!(error.is_none() && restarts == 0, "{name} ended {restarts} times: {}", error.unwrap_or_default());
        let begin = logs.lines().find(|l| l.starts_with("BEGIN"));
        let last = logs.lines().rfind(|l| field(l, "synced").is_some());
        Ok(MovingPod {
            node: text(&pod["spec"]["nodeName"]),
            verified: begin.map(|l| number(l, "verified")),
            synced: last.map_or(0, |l| number(l, "synced")),
        })
    }

    /// Lines that each pod has synced so far.
    pub fn synced(&self) -> Result<Vec<u64>> {
        (0..self.replicas).map(|i| Ok(self.seen(i)?.synced)).collect()
    }

    /// Waits until all pods work on `node`, and have found at least so many lines there.
    pub fn works(&self, node: &str, lines: &[u64]) -> Result<Duration> {
        until(&format!("work of {} on {node}", self.name), PATIENCE, || {
            for (i, least) in lines.iter().enumerate() {
                let seen = self.seen(i)?;
                let Some(verified) = seen.verified.filter(|_| seen.node == node) else { return Ok(false) };
                ensure!(verified >= *least, "{}-{i} had synced {least} lines, and found {verified}", self.name);
                if seen.synced == 0 {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// Deletes a pod. The controller of the set makes it again.
    pub fn restart(&self, i: usize) -> Result<()> {
        self.cluster.run(&["delete", "pod", &format!("{}-{i}", self.name), "-n", APPS]).map(drop)
    }
}
