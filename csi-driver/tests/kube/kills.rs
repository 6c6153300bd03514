//! Fuse pods whose container exits: kubelet's back-off is avoided, and crash loops are paced.

use crate::{
    masters::pod_of,
    reconcile::{RHYTHM, Rig},
    watches::until,
};
use fusefs_csi_driver::kube::{FusePods, pacing::UNDELAYED_MAX, reconcile::Rhythm};
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use std::time::Duration;

/// When each container starts.
const STARTED: i64 = 1_800_000_000;

fn time(seconds: i64) -> String {
    Timestamp::from_second(seconds).expect("a time").to_string()
}

/// State of a container that ran for so many seconds.
fn exit(code: i32, reason: &str, seconds: i64) -> Value {
    json!({ "terminated": { "containerID": "containerd://1", "exitCode": code, "reason": reason,
        "startedAt": time(STARTED), "finishedAt": time(STARTED + seconds) } })
}

fn killed(seconds: i64) -> Value {
    exit(137, "Error", seconds)
}

/// The runtime could not execute the program.
fn start_error() -> Value {
    let mut state = exit(128, "StartError", 0);
    state["terminated"]["startedAt"] = json!(time(0));
    state
}

/// One volume on one node, and its kubelet. A paced replacement does not happen within a test.
struct Kubelet {
    rig: Rig,
    reconciler: FusePods,
    name: String,
}

impl Kubelet {
    async fn new() -> Kubelet {
        let (rig, hour) = (Rig::new().await, Duration::from_secs(3600));
        let reconciler = rig.reconciler("image:1", Rhythm { replace: (hour, hour, hour), ..RHYTHM });
        rig.publish(&reconciler, "node-a", 1);
        rig.settled().await;
        Kubelet { rig, reconciler, name: pod_of("node-a", 1) }
    }

    /// Reports the status of the pod, which has no probes: it is ready while its container runs.
    fn report(&self, name: &str, restarts: i32, state: &Value, last: &Value) {
        let runs = state["running"].is_object();
        let status = json!({ "phase": "Running",
            "conditions": [{ "type": "Ready", "status": if runs { "True" } else { "False" } }],
            "containerStatuses": [{ "name": "fuse", "image": "image:1", "imageID": "", "ready": runs, "started": runs,
                "restartCount": restarts, "state": state, "lastState": last }] });
        assert!(self.rig.served.change("pods", name, |pod| pod["status"] = status));
    }

    /// A new pod's container exits, is restarted at once, and exits again. Kubelet says nothing more until its back-off
    /// ends. Returns the uid of the pod.
    fn exits_twice(&self, name: &str, exit: &Value) -> String {
        let (uid, running) = (self.rig.uid(name), json!({ "running": { "startedAt": time(STARTED) } }));
        let starts = exit["terminated"]["reason"] != "StartError";
        for (restarts, last) in [(0, &json!({})), (1, exit)] {
            if starts {
                self.report(name, restarts, &running, last);
            }
            self.report(name, restarts, exit, last);
        }
        uid
    }

    async fn is_replaced(&self, name: &str, uid: &str) {
        until(&self.rig.served, "replaced", || !["", uid].contains(&self.rig.uid(name).as_str())).await;
    }

    async fn is_replaced_after(&self, name: &str, exit: &Value) {
        let uid = self.exits_twice(name, exit);
        self.is_replaced(name, &uid).await;
    }

    /// The pod stays while the reconciler replaces another one that broke later.
    async fn stays(&self, uid: &str, why: &str) {
        let other = pod_of("node-b", 2);
        self.rig.publish(&self.reconciler, "node-b", 2);
        until(&self.rig.served, "the other pod", || !self.rig.uid(&other).is_empty()).await;
        self.is_replaced_after(&other, &killed(60)).await;
        assert_eq!(self.rig.uid(&self.name), uid, "{why}");
        self.rig.crimes.none(why);
    }
}

#[tokio::test]
async fn no_kill_of_a_series_waits_for_a_back_off() {
    for exit in [killed(0), killed(3), exit(137, "OOMKilled", 3), exit(0, "Completed", 3)] {
        let kubelet = Kubelet::new().await;
        for _ in 0..UNDELAYED_MAX {
            kubelet.is_replaced_after(&kubelet.name, &exit).await;
        }
        kubelet.rig.crimes.none("");
    }
}

#[tokio::test]
async fn a_pod_that_never_serves_is_paced() {
    for exit in [start_error(), exit(1, "Error", 0), exit(137, "OOMKilled", 1)] {
        let kubelet = Kubelet::new().await;
        kubelet.is_replaced_after(&kubelet.name, &exit).await;
        let uid = kubelet.exits_twice(&kubelet.name, &exit);
        kubelet.stays(&uid, &exit.to_string()).await;
        kubelet.report(&kubelet.name, 1, &json!({ "waiting": { "reason": "CrashLoopBackOff" } }), &exit);
        kubelet.stays(&uid, &exit.to_string()).await;
    }
}

#[tokio::test]
async fn endless_kills_are_paced_until_a_container_runs_steadily() {
    let kubelet = Kubelet::new().await;
    for _ in 0..UNDELAYED_MAX {
        kubelet.is_replaced_after(&kubelet.name, &killed(3)).await;
    }
    let uid = kubelet.exits_twice(&kubelet.name, &killed(3));
    kubelet.stays(&uid, "too many in a row").await;
    kubelet.report(&kubelet.name, 2, &killed(30), &killed(3));
    kubelet.is_replaced(&kubelet.name, &uid).await;
    kubelet.is_replaced_after(&kubelet.name, &killed(3)).await;
    kubelet.rig.crimes.none("");
}

/// The pod has the disk cache, and a restart is faster than a replacement.
#[tokio::test]
async fn a_pod_that_kubelet_restarts_at_once_is_kept() {
    let kubelet = Kubelet::new().await;
    let (name, uid) = (&kubelet.name, kubelet.rig.uid(&kubelet.name));
    kubelet.report(name, 0, &killed(3), &json!({}));
    kubelet.stays(&uid, "the first exit").await;
    kubelet.report(name, 1, &killed(3600), &killed(3));
    kubelet.stays(&uid, "kubelet has forgotten the exit before").await;
    kubelet.rig.served.change("pods", name, |pod| {
        pod["metadata"]["annotations"]["fusefs.io/restarts-before-update"] = json!("2");
    });
    kubelet.report(name, 2, &exit(0, "Completed", 30), &killed(3600));
    kubelet.stays(&uid, "stopped for a new image").await;
    kubelet.report(name, 3, &killed(3), &exit(0, "Completed", 30));
    kubelet.is_replaced(name, &uid).await;
}
