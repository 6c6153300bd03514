use super::{
    super::{PodSettings, fuse_pod},
    *,
};
use fusefs_types::{
    StoreId, VolumeId,
    cluster::{AccessMode, VolumeState},
    ops::PartitionUsage,
};
use serde_json::{Value, json};
use std::sync::Arc;

const NEW: &str = "image:2";

fn seat(node: &str, number: u64) -> Seat {
    Seat { node: node.into(), volume: format!("vol-{number}"), number, memory: None, disk_cache: None, claim: None }
}

/// A pod with a status; `extra` is merged into it one level deep.
fn pod(seat: &Seat, image: &str, status: Value) -> Pod {
    let mut v = serde_json::to_value(fuse_pod(&PodSettings::new("fuse", image), seat)).unwrap();
    v["metadata"]["uid"] = json!(format!("uid-of-{}", seat.pod()));
    v["status"] = status;
    serde_json::from_value(v).unwrap()
}

fn state(state: Value, restarts: i32) -> Value {
    json!({ "phase": "Running",
        "conditions": [{ "type": "Ready", "status": if state["running"].is_object() { "True" } else { "False" } }],
        "containerStatuses": [{ "name": "fuse", "image": "", "imageID": "", "ready": true,
            "restartCount": restarts, "state": state }] })
}

fn fine() -> Value {
    state(json!({ "running": {} }), 0)
}

fn waiting(reason: &str) -> Value {
    state(json!({ "waiting": { "reason": reason } }), 3)
}

#[derive(Default)]
struct Scene {
    known: KnownPublications,
    pods: PodsByName,
    busy: BTreeSet<String>,
    making: BTreeSet<String>,
    starts: PodStarts,
    now: Option<Instant>,
    orphans: BTreeSet<String>,
    settling: bool,
}

impl Scene {
    fn live(mut self, seat: &Seat) -> Scene {
        self.known.live.insert(seat.pod(), seat.clone());
        self
    }
    fn with(mut self, seat: &Seat, image: &str, status: Value) -> Scene {
        self.pods.insert(seat.pod(), Arc::new(pod(seat, image, status)));
        self
    }
    fn change(mut self, seat: &Seat, change: impl FnOnce(&mut Pod)) -> Scene {
        let mut pod = (*self.pods[&seat.pod()]).clone();
        change(&mut pod);
        self.pods.insert(seat.pod(), Arc::new(pod));
        self
    }
    fn plan(&self) -> Vec<Action> {
        let Scene { known, pods, busy, making, starts, now, orphans, settling } = self;
        let (now, settling) = (now.unwrap_or_else(Instant::now), *settling);
        plan(PodsView { known, pods, busy, making, starts, now, orphans, image: NEW, generation: 7, settling })
    }
    /// What the reconciler does at that moment.
    fn look(&mut self, now: Instant) -> Vec<Action> {
        self.starts.note(&self.known, &self.pods, now);
        self.now = Some(now);
        self.plan()
    }
}

fn kinds(actions: &[Action]) -> Vec<(&'static str, String)> {
    let kind = |a: &Action| match a {
        Action::Create(_) => "create",
        Action::Replace { .. } => "replace",
        Action::Remove { .. } => "remove",
        Action::SetImage { .. } => "image",
    };
    actions.iter().map(|a| (kind(a), a.name())).collect()
}

#[test]
fn missing_pods_are_made_unless_somebody_does_it() {
    let (a, b) = (seat("n", 1), seat("n", 2));
    let mut scene = Scene::default().live(&a).live(&b).with(&b, NEW, fine());
    assert_eq!(scene.plan(), [Action::Create(a.clone())]);
    scene.busy.insert(a.pod());
    assert_eq!(scene.plan(), []);
}

/// Publications of a node whose pods are pending, but for the last one, which has none.
fn starting_but_one(seats: &[Seat]) -> Scene {
    let all = seats.iter().fold(Scene::default(), |scene, seat| scene.live(seat));
    let pending = &seats[..seats.len() - 1];
    pending.iter().fold(all, |scene, seat| scene.with(seat, NEW, json!({ "phase": "Pending" })))
}

fn seats(count: u64) -> Vec<Seat> {
    (1..=count).map(|number| seat("a", number)).collect()
}

fn created(seats: &[Seat]) -> Vec<Action> {
    seats.iter().cloned().map(Action::Create).collect()
}

/// Checks: SEMANTICS fuse-pods.
#[test]
fn new_pods_start_a_few_at_a_time_on_each_node_for_the_longest_waiting_first() {
    let mut seats = seats(7);
    seats.reverse();
    let (mut scene, mut now) = (Scene::default(), Instant::now());
    for seat in &seats {
        now += Duration::from_secs(1);
        scene = scene.live(seat);
        scene.look(now);
    }
    assert_eq!(scene.look(now), created(&seats[..STARTING_MAX]));
    let pending = json!({ "phase": "Pending" });
    let first = seats[..STARTING_MAX].iter();
    let mut scene = first.fold(scene, |scene, seat| scene.with(seat, NEW, pending.clone()));
    assert_eq!(scene.look(now), []);
    let other = seat("b", 8);
    let mut scene = scene.live(&other);
    assert_eq!(scene.look(now), [Action::Create(other.clone())], "another node has its own turns");
    let mut scene = scene.with(&other, NEW, pending).with(&seats[2], NEW, fine());
    assert_eq!(scene.look(now), [Action::Create(seats[STARTING_MAX].clone())], "one is ready");
}

#[test]
fn of_publications_that_came_together_the_oldest_volume_is_first() {
    let seats = seats(20);
    let mut scene = seats.iter().fold(Scene::default(), |scene, seat| scene.live(seat));
    assert_eq!(scene.look(Instant::now()), created(&seats[..STARTING_MAX]));
}

/// Checks: SEMANTICS fuse-pods.
#[test]
fn a_pod_that_does_not_get_ready_holds_up_others_for_a_minute_at_most() {
    let (now, seats) = (Instant::now(), seats(STARTING_MAX as u64 + 1));
    let mut scene = starting_but_one(&seats);
    assert_eq!(scene.look(now), []);
    assert_eq!(scene.look(now + STARTING_TIME - Duration::from_secs(1)), []);
    assert_eq!(scene.look(now + STARTING_TIME), created(&seats[STARTING_MAX..]));
    let again = |scene: Scene, seat: &Seat| scene.change(seat, |p| p.metadata.uid = Some(seat.volume.clone()));
    let mut scene = seats[..STARTING_MAX].iter().fold(scene, again);
    assert_eq!(scene.look(now + STARTING_TIME), [], "these are other pods, and new");
}

#[test]
fn pods_that_wait_for_more_than_their_start_hold_up_no_others() {
    let seats = seats(STARTING_MAX as u64 + 1);
    let unplaced = json!({ "phase": "Pending",
        "conditions": [{ "type": "PodScheduled", "status": "False", "reason": "Unschedulable" }] });
    for (status, free) in [
        (waiting("ContainerCreating"), false),
        (waiting("ImagePullBackOff"), true),
        (waiting("CrashLoopBackOff"), true),
        (json!({ "phase": "Failed" }), true),
        (unplaced, true),
    ] {
        let mut scene = starting_but_one(&seats).with(&seats[0], NEW, status.clone());
        let made = scene.look(Instant::now()).contains(&Action::Create(seats[STARTING_MAX].clone()));
        assert_eq!(made, free, "{status}");
    }
}

/// Checks: SEMANTICS fuse-pods.
#[test]
fn a_pod_that_served_is_made_again_at_once() {
    let (now, old, seats) = (Instant::now(), seat("a", 99), seats(STARTING_MAX as u64 + 1));
    let mut scene = starting_but_one(&seats).live(&old).with(&old, NEW, fine());
    assert_eq!(scene.look(now), []);
    scene.pods.remove(&old.pod());
    assert_eq!(scene.look(now), [Action::Create(old.clone())]);
    scene.known.live.remove(&old.pod());
    assert_eq!(scene.look(now), []);
    assert_eq!(scene.live(&old).look(now), [], "its volume was detached in between: no application waits");
}

#[test]
fn a_pod_that_is_being_made_has_its_turn_and_a_refused_one_loses_it() {
    let seats = seats(STARTING_MAX as u64 + 1);
    let mut scene = seats.iter().fold(Scene::default(), |scene, seat| scene.live(seat));
    scene.busy = seats[..STARTING_MAX].iter().map(Seat::pod).collect();
    scene.making = scene.busy.clone();
    assert_eq!(scene.look(Instant::now()), []);
    scene.making.pop_first();
    assert_eq!(scene.look(Instant::now()), created(&seats[STARTING_MAX..]));
}

#[test]
fn broken_pods_are_replaced_and_others_are_left() {
    let a = seat("n", 1);
    for (status, replaced) in [
        (json!({}), false),
        (json!({ "phase": "Pending" }), false),
        (fine(), false),
        (waiting("ContainerCreating"), false),
        (waiting("ImagePullBackOff"), false),
        (waiting("CrashLoopBackOff"), true),
        (json!({ "phase": "Failed", "reason": "Evicted" }), true),
        (json!({ "phase": "Failed", "reason": "OutOfcpu" }), true),
        (json!({ "phase": "Succeeded" }), true),
        (json!({ "phase": "Unknown" }), false),
    ] {
        let scene = Scene::default().live(&a).with(&a, NEW, status.clone());
        let wanted = if replaced { vec![("replace", a.pod())] } else { vec![] };
        assert_eq!(kinds(&scene.plan()), wanted, "{status}");
        // A pod that is ending is gone soon. A pod without a publication is not replaced.
        let leaving = scene.change(&a, |p| {
            p.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        });
        assert_eq!(leaving.plan(), [], "{status}");
        assert_eq!(Scene::default().with(&a, NEW, status).plan(), []);
    }
}

#[test]
fn needless_pods_go_only_when_that_is_sure() {
    let a = seat("n", 1);
    let name = a.pod();
    let scene =
        || Scene { orphans: BTreeSet::from([format!("uid-of-{name}")]), ..Scene::default() }.with(&a, NEW, fine());
    assert_eq!(kinds(&scene().plan()), [("remove", name.clone())]);
    assert_eq!(Scene { orphans: BTreeSet::from(["another".into()]), ..scene() }.plan(), [], "not looked at twice");
    assert_eq!(Scene { busy: BTreeSet::from([name.clone()]), ..scene() }.plan(), []);
    assert_eq!(scene().live(&a).plan(), [], "there is a publication again");
    let mut unnamed = scene();
    unnamed.known.unnamed.insert((1, "n".into()));
    assert_eq!(unnamed.plan(), [], "its volume is not listed");
    let foreign = scene().change(&a, |p| p.metadata.annotations = None);
    assert_eq!(foreign.plan(), [], "not made by the driver");
}

fn patched(p: &mut Pod, before: i32) {
    let annotations = p.metadata.annotations.as_mut().unwrap();
    annotations.insert(names::RESTARTS.into(), before.to_string());
}

#[test]
fn images_change_one_after_another() {
    let mut seats = [seat("b", 1), seat("a", 2), seat("a", 3)];
    seats.sort_by_key(|s| (s.node.clone(), s.pod()));
    let [first, second, third] = seats.clone();
    let all = |images: [&str; 3]| {
        seats.iter().zip(images).fold(Scene::default(), |s, (seat, image)| s.live(seat).with(seat, image, fine()))
    };
    let old = "image:1";
    assert_eq!(kinds(&all([old; 3]).plan()), [("image", first.pod())]);
    assert_eq!(all([NEW; 3]).plan(), []);
    assert_eq!(Scene { settling: true, ..all([old; 3]) }.plan(), []);
    // The change of one is under way, or failed a moment ago.
    for seat in &seats {
        assert_eq!(Scene { busy: BTreeSet::from([seat.pod()]), ..all([old; 3]) }.plan(), []);
    }
    // Patched, not started again yet.
    let patching = all([NEW, old, old]).change(&first, |p| patched(p, 0));
    assert_eq!(patching.plan(), []);
    // Started again and ready.
    let done =
        all([NEW, old, old]).with(&first, NEW, state(json!({ "running": {} }), 1)).change(&first, |p| patched(p, 0));
    assert_eq!(kinds(&done.plan()), [("image", second.pod())]);
    // The new image does not start: no other running pod gets it, but a pod that does not run anyway does.
    for status in [waiting("ImagePullBackOff"), waiting("RunContainerError")] {
        assert_eq!(all([NEW, old, old]).with(&first, NEW, status.clone()).plan(), [], "{status}");
        let scene = all([NEW, old, old]).with(&first, NEW, status).with(&third, old, waiting("ErrImagePull"));
        assert_eq!(kinds(&scene.plan()), [("image", third.pod())]);
    }
    let crashing = all([NEW, old, old]).with(&first, NEW, waiting("CrashLoopBackOff"));
    assert_eq!(kinds(&crashing.plan()), [("replace", first.pod())]);
}

#[test]
fn only_ready_pods_are_changed_while_they_run() {
    let a = seat("n", 1);
    let mut unready = fine();
    unready["conditions"][0]["status"] = json!("False");
    assert_eq!(Scene::default().live(&a).with(&a, "image:1", unready).plan(), []);
    let fresh = Scene::default().live(&a).with(&a, "image:1", json!({ "phase": "Pending" }));
    assert_eq!(kinds(&fresh.plan()), [("image", a.pod())]);
}

#[test]
fn pods_of_a_newer_controller_keep_their_image() {
    let a = seat("n", 1);
    let old = |generation: Option<u64>| {
        Scene::default().live(&a).with(&a, "image:1", fine()).change(&a, |p| {
            let annotations = p.metadata.annotations.as_mut().unwrap();
            match generation {
                Some(n) => annotations.insert(names::GENERATION.into(), n.to_string()),
                None => annotations.remove(names::GENERATION),
            };
        })
    };
    for generation in [None, Some(0), Some(7)] {
        assert_eq!(kinds(&old(generation).plan()), [("image", a.pod())], "{generation:?}");
    }
    assert_eq!(old(Some(8)).plan(), []);
    let scene = old(Some(8)).change(&a, |p| p.status = serde_json::from_value(waiting("CrashLoopBackOff")).unwrap());
    assert_eq!(kinds(&scene.plan()), [("replace", a.pod())], "it serves nobody");
}

#[test]
fn a_pod_without_room_is_made_again_without_requests() {
    let a = seat("n", 1);
    let unplaced = json!({ "phase": "Pending", "conditions": [
        { "type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "Insufficient memory" }] });
    let scene = || Scene::default().live(&a).with(&a, NEW, unplaced.clone());
    assert_eq!(kinds(&scene().plan()), [("replace", a.pod())]);
    let mut modest = fuse_pod(&PodSettings::new("fuse", NEW).without_requests(), &a);
    modest.status = serde_json::from_value(unplaced.clone()).unwrap();
    let waits = scene().change(&a, |p| *p = modest);
    assert_eq!(waits.plan(), [], "another one would not fit either");
}

fn publication(volume: u64, part: &str, ending: bool) -> Publication {
    Publication {
        volume: VolumeId(volume),
        part: part.into(),
        node: "n".into(),
        mode: AccessMode::MultiNodeMultiWriter,
        read_only: false,
        writer: true,
        generation: 1,
        ending,
    }
}

#[test]
fn publications_become_seats() {
    let volume = VolumeRecord {
        id: VolumeId(1),
        name: "home".into(),
        state: VolumeState::Ready,
        store: StoreId(1),
        capacity: 0,
        inodes: 0,
        replicas: 1,
        missing: 0,
        backup: Default::default(),
        hash_key: [0; 16],
        redundancy: String::new(),
        labels: vec![("csi.fusefs.io/memory".into(), "536870912".into())],
        usage: PartitionUsage::default(),
    };
    let all = [
        publication(1, "", false),
        publication(1, "a/b", false),
        publication(1, "c", true),
        publication(2, "", false),
        publication(3, "", true),
    ];
    let known = KnownPublications::new(&all, &[volume]);
    let ids: BTreeSet<_> = known.live.values().map(|s| s.volume.as_str()).collect();
    assert_eq!(ids, BTreeSet::from(["home", "home/a/b"]));
    assert!(known.live.values().all(|s| s.memory == Some(512 << 20)));
    assert_eq!(known.unnamed, BTreeSet::from([(2, "n".to_owned())]), "3 is being deleted");
    assert!(known.live.contains_key(&names::pod_name("n", "home/a/b")));
}
