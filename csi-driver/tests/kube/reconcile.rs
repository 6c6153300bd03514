//! The reconciler and each single thing that can happen.

use crate::{
    double::{Double, Fault, Served},
    events::Ticks,
    masters::{Crimes, Eyes, Guarded, Truth, pod_of, volume_name},
    watches::{PACE, until, until_within},
};
use fusefs_csi_driver::{
    Masters, Source,
    controller::PodMaker,
    kube::{Election, FusePods, KubePods, PodSettings, election::Terms, reconcile::Rhythm},
};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// Fast.
pub const RHYTHM: Rhythm = Rhythm {
    look: Duration::from_millis(100),
    again: Duration::from_millis(20),
    settle: Duration::from_millis(200),
    pace: PACE,
    replace: (Duration::from_millis(20), Duration::from_millis(80), Duration::from_secs(1)),
    upgrade: Duration::ZERO,
};

/// DaemonSet of the node plugins. The double has none unless a test puts it there.
const PLUGINS: &str = "fusefs-csi-node";

/// A reconciler, what it sees, and what it must not do.
pub struct Rig {
    /// API server.
    pub served: Served,
    /// Masters.
    pub truth: Arc<Truth>,
    /// What went wrong.
    pub crimes: Arc<Crimes>,
}

impl Rig {
    /// Nothing there yet.
    pub async fn new() -> Rig {
        Rig { served: Double::start().await, truth: Arc::default(), crimes: Arc::default() }
    }

    /// A reconciler that knows of no other.
    pub fn reconciler(&self, image: &str, rhythm: Rhythm) -> FusePods {
        self.start(PodSettings::new("fuse", image), rhythm, None)
    }

    /// One that changes pods only while it holds the lease, as `me`.
    pub fn elected(&self, me: &str, settings: PodSettings, rhythm: Rhythm, terms: Terms) -> FusePods {
        let election = Election::start(self.served.client(), "fuse", me, Arc::new(Ticks::default()), terms);
        self.start(settings, rhythm, Some(election))
    }

    /// The same for one that reaches no master.
    pub fn blind(&self, me: &str, settings: PodSettings, rhythm: Rhythm, terms: Terms) -> FusePods {
        let election = Election::start(self.served.client(), "fuse", me, Arc::new(Ticks::default()), terms);
        let masters = Truth::default();
        masters.down.store(true, Ordering::SeqCst);
        self.start_with(Arc::new(masters).eyes(), settings, rhythm, Some(election))
    }

    fn start(&self, settings: PodSettings, rhythm: Rhythm, election: Option<Election>) -> FusePods {
        self.start_with(self.truth.eyes(), settings, rhythm, election)
    }

    fn start_with(
        &self,
        eyes: Arc<Eyes>,
        settings: PodSettings,
        rhythm: Rhythm,
        election: Option<Election>,
    ) -> FusePods {
        let pods = KubePods::new(self.served.client(), "fuse").patience(Duration::from_millis(300));
        let pods = pods.with_plugins(self.served.client(), "fusefs", PLUGINS);
        let double = self.served.double.clone();
        let broken = move |uid: &str| double.was_broken(uid);
        let guarded = Guarded::new(pods, eyes.clone(), self.crimes.clone(), broken);
        FusePods::start(Masters::new(eyes), Arc::new(guarded), settings, rhythm, election)
    }

    /// As the controller does it.
    pub fn publish(&self, pods: &FusePods, node: &str, volume: u64) {
        let claim = pods.claim(&volume_name(volume), node);
        self.truth.publish(node, volume);
        drop(claim);
    }

    /// As the controller does it.
    pub fn unpublish(&self, pods: &FusePods, node: &str, volume: u64) {
        self.truth.unpublish(node, volume);
        pods.changed();
    }

    /// Pods and publications are the same.
    pub fn same(&self) -> bool {
        self.served.all("pods").into_keys().collect::<BTreeSet<_>>() == self.truth.pods()
    }

    /// Waits for that.
    pub async fn settled(&self) {
        until(&self.served, "pods as published", || self.same()).await;
    }

    /// Uid of the pod of that name; empty = there is none.
    pub fn uid(&self, name: &str) -> String {
        let all = self.served.all("pods");
        all.get(name).map(|p| p["metadata"]["uid"].as_str().expect("a uid").to_owned()).unwrap_or_default()
    }
}

/// The kubelet has started the pod.
pub fn run(double: &Double, name: &str) {
    started(double, name, 0);
}

/// The same after so many new starts of its container.
pub fn started(double: &Double, name: &str, restarts: i32) {
    double.change("pods", name, |p| {
        p["status"] = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }],
            "containerStatuses": [{ "name": "fuse", "image": "", "imageID": "", "ready": true,
                "restartCount": restarts, "state": { "running": {} } }] });
    });
}

/// It waits in a back-off.
pub fn crash(double: &Double, name: &str) {
    double.change("pods", name, |p| {
        p["status"] = json!({ "phase": "Running", "containerStatuses": [{ "name": "fuse", "image": "", "imageID": "",
            "ready": false, "restartCount": 2, "state": { "waiting": { "reason": "CrashLoopBackOff" } } }] });
    });
}

/// What `kubectl drain` wants to see: the pod has a controller.
fn owners(node: &str) -> Value {
    json!([{ "apiVersion": "v1", "kind": "Node", "name": node, "uid": format!("uid-of-{node}"), "controller": true }])
}

/// Checks: SEMANTICS fuse-pods.
#[tokio::test]
async fn pods_come_and_go_with_publications() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    assert_eq!(pods.pod("vol-1", "node-a"), format!("fuse/{}", pod_of("node-a", 1)));
    rig.publish(&pods, "node-a", 1);
    rig.publish(&pods, "node-b", 1);
    rig.publish(&pods, "node-a", 2);
    rig.settled().await;
    let pod = &rig.served.all("pods")[&pod_of("node-a", 2)];
    assert_eq!(
        (&pod["metadata"]["annotations"]["fusefs.io/volume"], &pod["spec"]["nodeName"]),
        (&json!("vol-2"), &json!("node-a"))
    );
    assert_eq!(pod["metadata"]["ownerReferences"], owners("node-a"));
    rig.unpublish(&pods, "node-a", 1);
    // With grace: the pod says when it is gone; but not with the grace of one that has something to flush.
    let name = pod_of("node-a", 1);
    let ending = || rig.served.all("pods")[&name]["metadata"]["deletionGracePeriodSeconds"].as_i64();
    until(&rig.served, "deleted", || ending().is_some()).await;
    assert_eq!(ending(), Some(30));
    rig.served.delete_now("pods", &name);
    rig.settled().await;
    rig.crimes.none("");
}

/// Checks: SEMANTICS fuse-pods.
#[tokio::test]
async fn a_deleted_pod_is_back_in_a_fraction_of_a_second() {
    let rig = Rig::new().await;
    // Nothing but the watch can be the reason.
    let hour = Duration::from_secs(3600);
    let pods = rig.reconciler("image:1", Rhythm { look: hour, settle: hour, ..Rhythm::default() });
    rig.publish(&pods, "node-a", 1);
    rig.settled().await;
    let name = pod_of("node-a", 1);
    for _ in 0..10 {
        let before = rig.uid(&name);
        rig.served.delete_now("pods", &name);
        until_within(&rig.served, "back", Duration::from_secs(2), || {
            ![String::new(), before.clone()].contains(&rig.uid(&name))
        })
        .await;
    }
    // One that ends first.
    let before = rig.uid(&name);
    rig.served.delete_gracefully("pods", &name);
    let all = rig.served.all("pods");
    assert!(all[&name]["metadata"]["deletionTimestamp"].is_string());
    rig.served.delete_now("pods", &name);
    until_within(&rig.served, "back", Duration::from_secs(2), || {
        ![String::new(), before.clone()].contains(&rig.uid(&name))
    })
    .await;
    rig.crimes.none("");
}

/// Checks: SEMANTICS fuse-pods.
#[tokio::test]
async fn the_next_pod_of_a_node_is_made_as_soon_as_one_is_ready() {
    let rig = Rig::new().await;
    // Nothing but the watch can be the reason.
    let hour = Duration::from_secs(3600);
    let pods = rig.reconciler("image:1", Rhythm { look: hour, settle: hour, ..Rhythm::default() });
    for volume in 1..=6 {
        rig.publish(&pods, "node-a", volume);
    }
    let all = || rig.served.all("pods");
    for made in 4..=6 {
        until(&rig.served, "the next", || all().len() == made).await;
        let mut ticks = 0;
        until(&rig.served, "time", || {
            ticks += 1;
            ticks > 30
        })
        .await;
        assert_eq!(all().len(), made, "the others wait");
        let pending = all().into_iter().find(|(_, pod)| pod["status"]["phase"] == "Pending");
        run(&rig.served, &pending.expect("a pod that starts").0);
    }
    rig.crimes.none("");
}

/// Checks: PROTOCOL 48.
#[tokio::test]
async fn broken_pods_are_replaced() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    rig.publish(&pods, "node-a", 1);
    rig.settled().await;
    let name = pod_of("node-a", 1);
    for how in 0..4 {
        run(&rig.served, &name);
        let before = rig.uid(&name);
        match how {
            0 => crash(&rig.served, &name),
            1 => drop(
                rig.served.change("pods", &name, |p| p["status"] = json!({ "phase": "Failed", "reason": "Evicted" })),
            ),
            2 => drop(rig.served.change("pods", &name, |p| p["status"] = json!({ "phase": "Succeeded" }))),
            _ => {
                // Its container runs still: it is asked to end.
                rig.served.change("pods", &name, |p| p["status"]["phase"] = json!("Failed"));
                until(&rig.served, "deleted", || {
                    rig.served.all("pods")[&name]["metadata"]["deletionTimestamp"].is_string()
                })
                .await;
                rig.served.delete_now("pods", &name);
            }
        }
        until(&rig.served, "replaced", || ![String::new(), before.clone()].contains(&rig.uid(&name))).await;
    }
    rig.crimes.none("");
}

#[tokio::test]
async fn a_pod_without_room_on_its_node_is_made_again_without_requests() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    rig.publish(&pods, "node-a", 1);
    rig.settled().await;
    let name = pod_of("node-a", 1);
    let requests =
        || rig.served.all("pods").get(&name).map(|p| p["spec"]["containers"][0]["resources"]["requests"].clone());
    assert_eq!(requests(), Some(json!({ "cpu": "10m", "memory": "64Mi" })));
    rig.served.change("pods", &name, |p| {
        p["status"]["conditions"] = json!([{ "type": "PodScheduled", "status": "False", "reason": "Unschedulable" }]);
    });
    let nothing = Some(json!({ "cpu": "0", "memory": "0" }));
    until(&rig.served, "made again", || requests() == nothing).await;
    rig.crimes.none("");
}

/// Checks: SEMANTICS fuse-pods.
#[tokio::test]
async fn nothing_is_removed_on_doubt() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    rig.publish(&pods, "node-a", 1);
    rig.publish(&pods, "node-a", 2);
    rig.settled().await;
    let deletions = || rig.served.calls("DELETE", "/pods");
    // Many looks later.
    let looked = || {
        let (truth, served) = (rig.truth.clone(), rig.served.double.clone());
        async move {
            let lists = served.clone();
            let _ = truth;
            until(&lists, "time", {
                let mut n = 0;
                move || {
                    n += 1;
                    n > 40
                }
            })
            .await;
        }
    };
    rig.truth.nameless.store(true, Ordering::SeqCst);
    looked().await;
    rig.truth.nameless.store(false, Ordering::SeqCst);
    rig.truth.down.store(true, Ordering::SeqCst);
    rig.truth.unpublish("node-a", 2);
    pods.changed();
    looked().await;
    assert_eq!(deletions(), 0);
    rig.truth.down.store(false, Ordering::SeqCst);
    until(&rig.served, "removed", || deletions() > 0).await;
    rig.crimes.none("");
}

/// The fence may wait for metanodes, and these for the memory of this pod.
/// Checks: SEMANTICS detaching.
#[tokio::test]
async fn a_pod_goes_while_its_node_is_being_fenced() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    rig.publish(&pods, "node-a", 1);
    rig.publish(&pods, "node-a", 2);
    rig.settled().await;
    rig.truth.ending("node-a", 1);
    pods.changed();
    let grace = |volume| {
        let pod = &rig.served.all("pods")[&pod_of("node-a", volume)];
        pod["metadata"]["deletionGracePeriodSeconds"].as_i64()
    };
    until(&rig.served, "deleted", || grace(1).is_some()).await;
    assert_eq!(grace(2), None);
    rig.crimes.none("");
}

#[tokio::test]
async fn pods_are_kept_through_detaching_and_attaching() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    rig.publish(&pods, "node-a", 1);
    rig.settled().await;
    let claim = pods.claim("vol-1", "node-a");
    rig.truth.unpublish("node-a", 1);
    let mut n = 0;
    until(&rig.served, "time", || {
        n += 1;
        n > 40
    })
    .await;
    assert_eq!(rig.served.calls("DELETE", "/pods"), 0, "claimed");
    rig.truth.publish("node-a", 1);
    drop(claim);
    assert!(rig.same());
    rig.crimes.none("");
}

/// Checks: PROTOCOL 48.
#[tokio::test]
async fn images_change_one_pod_at_a_time() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    for (node, volume) in [("node-a", 1), ("node-a", 2), ("node-b", 1), ("node-b", 2)] {
        rig.publish(&pods, node, volume);
    }
    rig.settled().await;
    for name in rig.truth.pods() {
        run(&rig.served, &name);
        rig.served.change("pods", &name, |p| p["metadata"]["ownerReferences"] = Value::Null);
    }
    drop(pods);
    let pods = rig.reconciler("image:2", RHYTHM);
    let changed = || {
        let all = rig.served.all("pods");
        all.into_iter()
            .filter(|(_, p)| p["spec"]["containers"][0]["image"] == "image:2")
            .map(|(n, _)| n)
            .collect::<BTreeSet<_>>()
    };
    let mut done = BTreeSet::new();
    let mut nodes = vec![];
    for n in 1..=4 {
        until(&rig.served, "the next", || changed().len() == n).await;
        let new: Vec<_> = changed().difference(&done).cloned().collect();
        let pod = &rig.served.all("pods")[&new[0]];
        nodes.push(pod["spec"]["nodeName"].as_str().expect("a node").to_owned());
        // Nothing happens until it runs again.
        let mut ticks = 0;
        until(&rig.served, "time", || {
            ticks += 1;
            ticks > 30
        })
        .await;
        assert_eq!(changed().len(), n);
        let node = nodes.last().expect("a node");
        let metadata = rig.served.all("pods")[&new[0]]["metadata"].clone();
        assert_eq!(metadata["ownerReferences"], owners(node));
        assert_eq!(metadata["labels"]["fusefs.io/node"], *node);
        started(&rig.served, &new[0], 1);
        done = changed();
    }
    assert_eq!(nodes, ["node-a", "node-a", "node-b", "node-b"]);
    until(&rig.served, "all are counted as ready", || {
        let mut metrics = String::new();
        pods.metrics(&mut metrics);
        let has = |state: &str, count: u8| metrics.contains(&format!("{{state=\"{state}\"}} {count}\n"));
        has("wanted", 4) && has("ready", 4) && has("outdated", 0) && has("needless", 0)
    })
    .await;
    rig.crimes.none("");
}

#[tokio::test]
async fn no_second_image_changes_while_the_first_change_is_under_way() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    rig.publish(&pods, "node-a", 1);
    rig.publish(&pods, "node-b", 1);
    rig.settled().await;
    rig.truth.pods().iter().for_each(|name| run(&rig.served, name));
    drop(pods);
    // Each change hangs, while looks at the publications go on and wake the reconciler.
    let asked = Arc::new(std::sync::Mutex::new(Vec::new()));
    let noted = asked.clone();
    rig.served.faults(move |method, path, _| {
        if method != "PATCH" {
            return Fault::None;
        }
        noted.lock().expect("paths").push(path.to_owned());
        Fault::Slow(3_000_000)
    });
    let _pods = rig.reconciler("image:2", RHYTHM);
    until(&rig.served, "three tries", || asked.lock().expect("paths").len() >= 3).await;
    let asked = asked.lock().expect("paths");
    assert!(asked.iter().all(|path| path.ends_with(&pod_of("node-a", 1))), "{asked:?}");
}

/// Checks: PROTOCOL 48.
#[tokio::test]
async fn a_new_leader_leaves_running_pods_alone_for_a_while() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    rig.publish(&pods, "node-a", 1);
    rig.publish(&pods, "node-b", 2);
    rig.settled().await;
    let (runs, waits) = (pod_of("node-a", 1), pod_of("node-b", 2));
    run(&rig.served, &runs);
    drop(pods);
    let hour = Duration::from_secs(3600);
    let patient = rig.reconciler("image:2", Rhythm { upgrade: hour, ..RHYTHM });
    until(&rig.served, "changed", || rig.served.images(&waits).len() == 2).await;
    started(&rig.served, &waits, 1);
    let mut ticks = 0;
    until(&rig.served, "time", || {
        ticks += 1;
        ticks > 60
    })
    .await;
    assert_eq!(rig.served.images(&runs), ["image:1"]);
    drop(patient);
    // Nothing but the end of the while can be the reason.
    let _pods = rig.reconciler("image:2", Rhythm { upgrade: Duration::from_millis(50), look: hour, ..RHYTHM });
    until(&rig.served, "changed", || rig.served.images(&runs).len() == 2).await;
    rig.crimes.none("");
}

/// Plugin and fuse pod of a node must not be replaced together.
#[tokio::test]
async fn running_pods_get_a_new_image_after_the_node_plugins() {
    let rig = Rig::new().await;
    let pods = rig.reconciler("image:1", RHYTHM);
    rig.publish(&pods, "node-a", 1);
    rig.publish(&pods, "node-b", 2);
    rig.settled().await;
    let (runs, waits) = (pod_of("node-a", 1), pod_of("node-b", 2));
    run(&rig.served, &runs);
    drop(pods);
    let status = |updated: i32| {
        json!({ "currentNumberScheduled": 2, "desiredNumberScheduled": 2, "numberMisscheduled": 0, "numberReady": 2,
            "numberAvailable": 2, "updatedNumberScheduled": updated, "observedGeneration": 5 })
    };
    let metadata = json!({ "name": PLUGINS, "generation": 5 });
    let set = json!({ "apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": metadata, "status": status(1) });
    rig.served.put("daemonsets", "fusefs", set);
    let _pods = rig.reconciler("image:2", RHYTHM);
    until(&rig.served, "changed", || rig.served.images(&waits).len() == 2).await;
    started(&rig.served, &waits, 1);
    until(&rig.served, "asked again", || rig.served.calls("GET", "/daemonsets/") > 2).await;
    assert_eq!(rig.served.images(&runs), ["image:1"], "one plugin is missing");
    rig.served.change("daemonsets", PLUGINS, |set| set["status"] = status(2));
    until(&rig.served, "changed", || rig.served.images(&runs).len() == 2).await;
    rig.crimes.none("");
}

/// Checks: SEMANTICS fuse-pods.
#[tokio::test]
async fn two_controllers_do_no_harm() {
    let rig = Rig::new().await;
    let (a, b) = (rig.reconciler("image:1", RHYTHM), rig.reconciler("image:1", RHYTHM));
    for n in 1..=20 {
        rig.publish(if n % 2 == 0 { &a } else { &b }, &format!("node-{n}"), n);
    }
    rig.settled().await;
    let uids: Vec<_> = rig.truth.pods().iter().map(|n| rig.uid(n)).collect();
    let mut ticks = 0;
    until(&rig.served, "time", || {
        ticks += 1;
        ticks > 40
    })
    .await;
    assert_eq!(uids, rig.truth.pods().iter().map(|n| rig.uid(n)).collect::<Vec<_>>(), "made once");
    rig.crimes.none("");
}

#[tokio::test]
async fn a_slow_or_refusing_server_delays_only_what_it_hits() {
    let rig = Rig::new().await;
    let slow = pod_of("node-a", 1);
    let pods = rig.reconciler("image:1", RHYTHM);
    until(&rig.served, "watching", || rig.served.watching() == 1).await;
    let mut first = true;
    rig.served.faults(move |method, _, _| {
        let hit = method == "POST" && std::mem::take(&mut first);
        if hit { Fault::Slow(3_000_000) } else { Fault::None }
    });
    rig.publish(&pods, "node-a", 1);
    until(&rig.served, "hanging", || rig.served.calls("POST", "/pods") == 1).await;
    rig.publish(&pods, "node-a", 2);
    until_within(&rig.served, "the other", Duration::from_secs(2), || {
        rig.served.all("pods").contains_key(&pod_of("node-a", 2))
    })
    .await;
    rig.settled().await;
    assert!(rig.served.all("pods").contains_key(&slow));
    rig.crimes.none("");
}
