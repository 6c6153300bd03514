//! Claims whose volumes lack replicas: what is reported on them, and how often.

use crate::{
    double::{Double, Fault, Served},
    events::Ticks,
    watches::until,
};
use async_trait::async_trait;
use fusefs_csi_driver::{
    Cluster, Masters, Source,
    kube::{
        ShortageWatch,
        election::Standing,
        shortage::{REDUNDANT, ShortageRules, ShortageTools},
    },
};
use fusefs_types::{StoreId, VolumeId, cluster::*, ops::PartitionUsage};
use serde_json::{Value, json};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

const RULES: ShortageRules = ShortageRules {
    replicas: 3,
    look: Duration::from_millis(5),
    lasting: Duration::from_millis(20),
    claims: 1,
    relist: Duration::from_millis(50),
};

fn uid(n: u64) -> String {
    format!("0f1e2d3c-4b5a-6978-8796-{n:012x}")
}

/// Masters with volumes of three replicas each.
struct Replicated {
    volumes: u64,
    /// Replicas of each volume that are not up.
    missing: AtomicU32,
    looks: AtomicUsize,
}

#[async_trait]
impl Cluster for Replicated {
    async fn call(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        assert!(matches!(call, MasterCall::ListVolumes), "not for this watch: {call:?}");
        self.looks.fetch_add(1, SeqCst);
        let missing = self.missing.load(SeqCst);
        let volume = |n| VolumeRecord {
            id: VolumeId(n),
            name: format!("pvc-{}", uid(n)),
            state: VolumeState::Ready,
            store: StoreId(1),
            capacity: 0,
            inodes: 0,
            replicas: 3,
            missing,
            backup: Default::default(),
            hash_key: [0; 16],
            redundancy: format!("{} of 3 replicas up", 3 - missing),
            labels: vec![
                ("csi.fusefs.io/name".into(), format!("pvc-{}", uid(n))),
                ("csi.fusefs.io/parameters".into(), "store= inodes=0 partitions=0 replicas=0".into()),
                ("csi.fusefs.io/claim".into(), format!("claim-{n}")),
                ("csi.fusefs.io/namespace".into(), "team".into()),
            ],
            usage: PartitionUsage::default(),
        };
        Ok(MasterReply::Volumes((1..=self.volumes).map(volume).collect()))
    }
}

struct Bench {
    served: Served,
    masters: Arc<Replicated>,
}

impl Bench {
    /// With a claim for each volume.
    async fn new(volumes: u64) -> Bench {
        let served = Double::start().await;
        for n in 1..=volumes {
            let name = format!("claim-{n}");
            let resizing = json!({ "type": "Resizing", "status": "True" });
            served.put(
                "persistentvolumeclaims",
                "team",
                json!({
                    "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name },
                    "status": { "conditions": [resizing] },
                }),
            );
            served.change("persistentvolumeclaims", &name, |c| c["metadata"]["uid"] = json!(uid(n)));
        }
        let masters = Replicated { volumes, missing: AtomicU32::new(0), looks: AtomicUsize::new(0) };
        Bench { served, masters: Arc::new(masters) }
    }

    fn start(&self, standing: Option<Arc<Standing>>) -> ShortageWatch {
        let tools = ShortageTools {
            masters: Masters::new(self.masters.clone()),
            client: self.served.client(),
            standing,
            clock: Arc::new(Ticks::default()),
        };
        ShortageWatch::start(tools, RULES)
    }

    /// Status and message of a claim's condition.
    fn says(&self, n: u64) -> Option<(String, String)> {
        let claim = self.served.all("persistentvolumeclaims").remove(&format!("claim-{n}"))?;
        let conditions = claim["status"]["conditions"].as_array()?.clone();
        assert!(conditions.iter().any(|c| c["type"] == "Resizing"), "the conditions of others stay: {claim}");
        let ours = conditions.into_iter().find(|c| c["type"] == REDUNDANT)?;
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        Some((text(&ours["status"]), text(&ours["message"])))
    }

    fn has(&self, n: u64, status: &str) -> bool {
        self.says(n).is_some_and(|(said, _)| said == status)
    }

    /// Type, reason and claim of every event.
    fn events(&self) -> Vec<[String; 3]> {
        let text = |v: &Value| v.as_str().unwrap_or_default().to_owned();
        let all = self.served.all("events").into_values();
        let mut all: Vec<_> =
            all.map(|e| [text(&e["type"]), text(&e["reason"]), text(&e["involvedObject"]["name"])]).collect();
        all.sort();
        all
    }

    async fn looks(&self, more: usize) {
        let end = self.masters.looks.load(SeqCst) + more;
        until(&self.served, "looks", || self.masters.looks.load(SeqCst) >= end).await;
    }
}

fn event(kind: &str, reason: &str, claim: &str) -> [String; 3] {
    [kind, reason, claim].map(str::to_owned)
}

/// Checks: SEMANTICS provisioning.
#[tokio::test]
async fn a_claim_is_told_once_that_replicas_are_missing_and_once_that_they_are_back() {
    let b = Bench::new(1).await;
    let watch = b.start(None);
    b.looks(20).await;
    assert_eq!((b.says(1), b.events()), (None, vec![]), "nothing was ever wrong");

    b.masters.missing.store(1, SeqCst);
    until(&b.served, "the claim knows", || b.has(1, "False") && b.events().len() == 1).await;
    let (_, message) = b.says(1).expect("a condition");
    assert!(message.contains("2 of 3 replicas up") && message.contains("`fusefs status`"), "{message}");
    let mut metrics = String::new();
    watch.metrics(&mut metrics);
    assert!(metrics.ends_with("\nfusefs_volumes_short_of_replicas 1\n"), "{metrics}");

    // More of the same is no change, but the words follow.
    b.masters.missing.store(2, SeqCst);
    until(&b.served, "other words", || b.says(1).is_some_and(|(_, words)| words.contains("1 of 3"))).await;
    // The resizer drops conditions that it does not know.
    b.served.change("persistentvolumeclaims", "claim-1", |c| {
        c["status"]["conditions"] = json!([{ "type": "Resizing", "status": "True" }]);
    });
    until(&b.served, "it is there again", || b.has(1, "False")).await;
    // Another controller goes on.
    drop(watch);
    let _watch = b.start(None);
    b.looks(20).await;
    let missing = event("Warning", "VolumeNotRedundant", "claim-1");
    assert_eq!(b.events(), std::slice::from_ref(&missing));

    b.masters.missing.store(0, SeqCst);
    until(&b.served, "the claim knows", || b.has(1, "True") && b.events().len() == 2).await;
    b.looks(20).await;
    assert_eq!(b.events(), [event("Normal", "VolumeRedundant", "claim-1"), missing]);
}

#[tokio::test]
async fn a_lost_answer_costs_no_event_and_makes_no_second_one() {
    let b = Bench::new(1).await;
    b.masters.missing.store(1, SeqCst);
    let mut patches = 0;
    b.served.faults(move |method, _, _| {
        patches += u32::from(method == "PATCH");
        if method == "PATCH" && patches == 1 { Fault::Lost } else { Fault::None }
    });
    let _watch = b.start(None);
    until(&b.served, "the event", || !b.events().is_empty()).await;
    b.looks(20).await;
    assert_eq!(b.events(), [event("Warning", "VolumeNotRedundant", "claim-1")]);
}

/// The claim says that replicas are missing, and the controller does not know that it does.
#[tokio::test]
async fn a_claim_whose_answer_was_lost_hears_that_replicas_are_back() {
    let b = Bench::new(1).await;
    b.masters.missing.store(1, SeqCst);
    let (masters, mut patches) = (b.masters.clone(), 0);
    b.served.faults(move |method, _, _| {
        patches += u32::from(method == "PATCH");
        if method != "PATCH" || patches > 1 {
            return Fault::None;
        }
        masters.missing.store(0, SeqCst);
        Fault::Lost
    });
    let _watch = b.start(None);
    until(&b.served, "the claim knows", || b.has(1, "True")).await;
}

/// Checks: SEMANTICS provisioning.
#[tokio::test]
async fn only_the_elected_controller_tells_and_only_the_right_claims() {
    let b = Bench::new(3).await;
    b.masters.missing.store(1, SeqCst);
    // A claim of the same name that was made later has another volume.
    b.served.change("persistentvolumeclaims", "claim-2", |c| c["metadata"]["uid"] = json!(uid(99)));
    let idle = b.start(Some(Arc::default()));
    let _watch = b.start(None);
    until(&b.served, "both, one in each look", || b.has(1, "False") && b.has(3, "False")).await;
    b.looks(20).await;
    let mut metrics = String::new();
    idle.metrics(&mut metrics);
    let told = ["claim-1", "claim-3"].map(|claim| event("Warning", "VolumeNotRedundant", claim));
    assert_eq!((b.events(), b.says(2), metrics), (told.to_vec(), None, String::new()));
}
