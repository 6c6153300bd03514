//! Volumes whose claims are gone: what is reported, what is removed, and above all what is not.

use crate::{
    double::{Double, Fault, Served},
    events::Ticks,
    watches::until,
};
use async_trait::async_trait;
use fusefs_csi_driver::{
    Cluster, Inflight, Masters, Source,
    controller::Installation,
    kube::{
        Collector, Inventory, KubeInstallation, Origin,
        collect::{Partitions, Rules, Tools},
    },
};
use fusefs_types::{FsError, StoreId, VolumeId, cluster::*, ops::PartitionUsage};
use serde_json::json;
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// The grace in these tests; looks are ten times as frequent.
const GRACE: Duration = Duration::from_millis(200);

fn uid(n: u64) -> String {
    format!("0f1e2d3c-4b5a-6978-8796-{n:012x}")
}

fn name(n: u64) -> String {
    format!("pvc-{}", uid(n))
}

fn publication(volume: u64) -> Publication {
    Publication {
        volume: VolumeId(volume),
        part: String::new(),
        node: "node-a".into(),
        mode: AccessMode::MultiNodeMultiWriter,
        read_only: false,
        writer: true,
        generation: 1,
        ending: false,
    }
}

/// Masters and partitions of a few volumes.
#[derive(Default)]
struct World {
    volumes: Mutex<Vec<VolumeRecord>>,
    publications: Mutex<Vec<Publication>>,
    /// Volume that a client has written to.
    used: Mutex<Option<VolumeId>>,
    /// Whole looks so far.
    looks: AtomicUsize,
}

impl World {
    /// A volume that the driver has made for claim `n` of a cluster.
    fn make(&self, n: u64, installation: &str) {
        let labels = [
            ("csi.fusefs.io/name", name(n)),
            ("csi.fusefs.io/installation", installation.to_owned()),
            ("csi.fusefs.io/claim", format!("claim-{n}")),
            ("csi.fusefs.io/namespace", "team".to_owned()),
        ];
        self.add(n, labels.into_iter().filter(|(_, value)| !value.is_empty()).collect());
    }

    fn add(&self, n: u64, labels: Vec<(&str, String)>) {
        self.volumes.lock().expect("volumes").push(VolumeRecord {
            id: VolumeId(n),
            name: name(n),
            state: VolumeState::Ready,
            store: StoreId(1),
            capacity: 0,
            inodes: 0,
            replicas: 3,
            missing: 0,
            backup: Default::default(),
            hash_key: [0; 16],
            redundancy: String::new(),
            labels: labels.into_iter().map(|(k, v)| (k.to_owned(), v)).collect(),
            usage: PartitionUsage::default(),
        });
    }

    fn left(&self) -> Vec<u64> {
        self.volumes.lock().expect("volumes").iter().map(|v| v.id.0).collect()
    }
}

#[async_trait]
impl Cluster for World {
    async fn call(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        let refused =
            |error, message: &str| Err(MasterRefusal { error, message: message.into(), leader: None, cause: None });
        let mut volumes = self.volumes.lock().expect("volumes");
        match call {
            MasterCall::ListVolumes => {
                self.looks.fetch_add(1, Ordering::SeqCst);
                Ok(MasterReply::Volumes(volumes.clone()))
            }
            MasterCall::ListPublications(_) => {
                Ok(MasterReply::Publications(self.publications.lock().expect("publications").clone()))
            }
            MasterCall::GetVolume(name) => match volumes.iter().find(|v| v.name == name) {
                Some(v) => Ok(MasterReply::Volume(v.clone())),
                None => refused(FsError::NotFound, "no such volume"),
            },
            MasterCall::DeleteVolume(_, true) => panic!("by force"),
            MasterCall::DeleteVolume(name, false) => {
                volumes.retain(|v| v.name != name);
                Ok(MasterReply::Ok)
            }
            other => panic!("not for the collector: {other:?}"),
        }
    }
}

#[async_trait]
impl Partitions for World {
    async fn usage(&self, volume: VolumeId) -> Result<Vec<PartitionUsage>, String> {
        let used = *self.used.lock().expect("used") == Some(volume);
        // A file that was made and removed leaves only this trace.
        let root = PartitionUsage { inodes: 1, operations: if used { 2 } else { 0 }, ..PartitionUsage::default() };
        Ok(vec![root, PartitionUsage::default()])
    }
}

struct Bench {
    served: Served,
    world: Arc<World>,
    inflight: Inflight,
    /// Id of the Kubernetes cluster.
    here: String,
}

impl Bench {
    async fn new() -> Bench {
        let served = Double::start().await;
        served.put("namespaces", "", json!({ "metadata": { "name": "kube-system" } }));
        let here = KubeInstallation::new(served.client()).id().await.expect("an id");
        Bench { served, world: Arc::default(), inflight: Inflight::default(), here }
    }

    fn start(&self, remove: bool) -> Collector {
        let tools = Tools {
            masters: Masters::new(self.world.clone()),
            client: self.served.client(),
            partitions: self.world.clone(),
            standing: None,
            inflight: self.inflight.clone(),
            clock: Arc::new(Ticks::default()),
        };
        Collector::start(tools, Rules { remove, grace: GRACE, look: GRACE / 10, gap: Duration::from_secs(60) })
    }

    /// A claim that exists, with the uid that it has in these tests.
    fn claim(&self, n: u64) {
        let name = format!("claim-{n}");
        self.served.put("persistentvolumeclaims", "team", json!({ "metadata": { "name": name } }));
        self.served.change("persistentvolumeclaims", &name, |c| c["metadata"]["uid"] = json!(uid(n)));
    }

    fn persistent_volume(&self, handle: &str) {
        let csi = json!({ "driver": "csi.fusefs.io", "volumeHandle": handle });
        let metadata = json!({ "name": format!("pv-{}", handle.len()) });
        self.served.put("persistentvolumes", "", json!({ "metadata": metadata, "spec": { "csi": csi } }));
    }

    async fn looks(&self, more: usize) {
        let end = self.world.looks.load(Ordering::SeqCst) + more;
        until(&self.served, "looks", || self.world.looks.load(Ordering::SeqCst) >= end).await;
    }

    fn reasons(&self) -> Vec<(String, String)> {
        let text = |v: &serde_json::Value| v.as_str().unwrap_or_default().to_owned();
        let all = self.served.all("events").into_values();
        let mut all: Vec<_> = all.map(|e| (text(&e["reason"]), text(&e["involvedObject"]["name"]))).collect();
        all.sort();
        all
    }
}

/// Checks: SEMANTICS provisioning.
#[tokio::test]
async fn only_what_nobody_needs_or_has_used_is_removed() {
    let b = Bench::new().await;
    for n in 1..=8 {
        b.world.make(n, if n == 3 { "another cluster" } else { &b.here });
    }
    b.world.make(9, ""); // made by a version that did not note for which cluster
    b.world.add(10, vec![]); // made by hand
    b.claim(4);
    b.persistent_volume(&name(5));
    b.persistent_volume(&format!("{}/a/directory", name(6)));
    b.world.publications.lock().expect("publications").push(publication(7));
    *b.world.used.lock().expect("used") = Some(VolumeId(8));
    let collector = b.start(true);
    until(&b.served, "the two forgotten ones are gone", || b.world.left().len() == 8).await;
    b.looks(30).await;
    assert_eq!(b.world.left(), [3, 4, 5, 6, 7, 8, 9, 10]);
    until(&b.served, "both are told", || b.reasons().len() == 2).await;
    let told = [("VolumeRemoved", "claim-1"), ("VolumeRemoved", "claim-2")];
    assert_eq!(b.reasons(), told.map(|(reason, claim)| (reason.to_owned(), claim.to_owned())));
    let mut metrics = String::new();
    collector.metrics(&mut metrics);
    assert!(metrics.ends_with("\nfusefs_forgotten_volumes 1\n"), "the used one: {metrics}");
}

/// Checks: SEMANTICS provisioning.
#[tokio::test]
async fn nothing_is_removed_unless_asked_for() {
    let b = Bench::new().await;
    b.world.make(1, &b.here);
    let _collector = b.start(false);
    until(&b.served, "it is told", || !b.reasons().is_empty()).await;
    b.looks(15).await;
    assert_eq!(b.reasons()[0], ("VolumeForgotten".to_owned(), "claim-1".to_owned()));
    assert_eq!(b.world.left(), [1]);
}

/// A list that cannot be read to its end counts for nothing, however long that lasts.
/// Checks: SEMANTICS provisioning.
#[tokio::test]
async fn a_part_of_the_truth_removes_nothing() {
    for kind in ["namespaces", "persistentvolumes", "persistentvolumeclaims"] {
        let b = Bench::new().await;
        b.world.make(1, &b.here);
        b.served.faults(move |_, path, _| if path.contains(kind) { Fault::Error } else { Fault::None });
        let _collector = b.start(true);
        b.looks(30).await;
        assert_eq!(b.world.left(), [1], "without {kind}");
        b.served.heal();
        until(&b.served, "the server answers again", || b.world.left().is_empty()).await;
    }
}

/// Checks: SEMANTICS provisioning.
#[tokio::test]
async fn a_claim_and_a_call_under_way_keep_a_volume() {
    let b = Bench::new().await;
    b.world.make(1, &b.here);
    b.world.make(2, &b.here);
    b.claim(1);
    let busy = b.inflight.enter(&name(2)).expect("free");
    let _collector = b.start(true);
    b.looks(30).await;
    assert_eq!(b.world.left(), [1, 2]);
    drop(busy);
    until(&b.served, "the call has ended", || b.world.left() == [1]).await;
    b.served.delete_now("persistentvolumeclaims", "claim-1");
    let begin = tokio::time::Instant::now();
    until(&b.served, "the claim is gone", || b.world.left().is_empty()).await;
    assert!(begin.elapsed() >= GRACE - GRACE / 10, "not without a grace: {:?}", begin.elapsed());
}

#[tokio::test]
async fn an_inventory_says_why_a_volume_is_there() {
    let b = Bench::new().await;
    (1..=3).for_each(|n| b.world.make(n, &b.here));
    b.world.add(4, vec![]);
    b.claim(1);
    b.persistent_volume(&name(2));
    let inventory = Inventory::read(&b.served.client()).await.expect("read");
    let volumes = b.world.volumes.lock().expect("volumes").clone();
    let origins =
        |publications: &[Publication]| volumes.iter().map(|v| inventory.origin(v, publications)).collect::<Vec<_>>();
    let expected = [Some(Origin::Claimed), None, Some(Origin::Forgotten), Some(Origin::ByHand)];
    assert_eq!(origins(&[]), expected);
    assert_eq!(origins(&[publication(3)])[2], Some(Origin::Attached));
}
