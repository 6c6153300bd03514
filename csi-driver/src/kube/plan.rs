//! Decides what has to happen so that there is one good pod per publication. Pure functions.

use super::{
    cache::PodsByName,
    exits::{self, LastRun},
    names,
    pod::Seat,
};
use crate::controller::{claim_of, disk_cache_of, memory_of};
use fusefs_types::cluster::{Publication, VolumeRecord};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    time::Duration,
};
use tokio::time::Instant;

/// Pods of a node that start at the same time, but for those that served before: each start takes processor time from
/// the volumes that the node serves already.
const STARTING_MAX: usize = 4;
/// A pod that is not ready after this holds up no others. The next look at the publications notices it.
const STARTING_TIME: Duration = Duration::from_secs(60);

/// What the masters say.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownPublications {
    /// Publications by the name of their pod.
    pub live: BTreeMap<String, Seat>,
    /// Publications, by volume number and node, of volumes that are not listed (any more): no pod is made or removed
    /// for them.
    pub unnamed: BTreeSet<(u64, String)>,
}

impl KnownPublications {
    /// From what the masters list. The caller must list the publications before the volumes.
    ///
    /// A publication that is being withdrawn needs no pod: the cluster takes nothing from its node any more. Metanodes
    /// that do not know that yet may be away because such pods have the memory that they need.
    pub fn new(publications: &[Publication], volumes: &[VolumeRecord]) -> KnownPublications {
        let volumes: HashMap<_, _> = volumes.iter().map(|v| (v.id, v)).collect();
        let mut known = KnownPublications::default();
        for p in publications.iter().filter(|p| !p.ending) {
            let Some(v) = volumes.get(&p.volume) else {
                known.unnamed.insert((p.volume.0, p.node.clone()));
                continue;
            };
            let volume = if p.part.is_empty() { v.name.clone() } else { format!("{}/{}", v.name, p.part) };
            let (memory, disk_cache, claim) = (memory_of(v), disk_cache_of(v), claim_of(v));
            let seat = Seat { node: p.node.clone(), volume, number: p.volume.0, memory, disk_cache, claim };
            known.live.insert(seat.pod(), seat);
        }
        known
    }

    /// Whether the driver made this pod and no publication needs it.
    pub fn orphaned(&self, name: &str, pod: &Pod) -> bool {
        let Some((number, node)) = made_for(pod) else { return false };
        !(self.live.contains_key(name) || self.unnamed.contains(&(number, node)))
    }
}

/// Volume number and node in the annotations; None = this driver did not make it, and it is left alone.
fn made_for(pod: &Pod) -> Option<(u64, String)> {
    let annotations = pod.metadata.annotations.as_ref()?;
    let number = annotations.get(names::VOLUME_NUMBER)?.parse().ok()?;
    Some((number, annotations.get(names::NODE)?.clone()))
}

/// An annotation that is a number.
fn noted<T: std::str::FromStr>(pod: &Pod, key: &str) -> Option<T> {
    pod.metadata.annotations.as_ref()?.get(key)?.parse().ok()
}

/// Generation of the controller that gave the pod its image.
pub fn generation(pod: &Pod) -> u64 {
    noted(pod, names::GENERATION).unwrap_or(0)
}

/// Whether the pod has a controller, in the sense of owner references.
fn controlled(pod: &Pod) -> bool {
    pod.metadata.owner_references.iter().flatten().any(|o| o.controller == Some(true))
}

/// Uid of a pod.
pub fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

/// Whether the pod was deleted and is ending.
pub fn leaving(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

fn container(pod: &Pod) -> Option<&ContainerStatus> {
    let all = pod.status.as_ref()?.container_statuses.as_ref()?;
    all.iter().find(|c| c.name == super::pod::CONTAINER)
}

/// Whether its container runs.
pub fn running(pod: &Pod) -> bool {
    container(pod).and_then(|c| c.state.as_ref()).is_some_and(|s| s.running.is_some())
}

/// Whether it serves, or could.
pub fn ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_ref());
    running(pod) && conditions.is_some_and(|c| c.iter().any(|c| c.type_ == "Ready" && c.status == "True"))
}

/// How often its container was started again.
pub fn restarts(pod: &Pod) -> i32 {
    container(pod).map_or(0, |c| c.restart_count)
}

/// Its phase: Pending, Running, Succeeded, Failed, Unknown.
pub fn phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|s| s.phase.as_deref()).unwrap_or_default()
}

/// Whether the scheduler finds no room for it on its node.
fn unplaced(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|s| s.conditions.as_ref());
    let says_so = |c: &PodCondition| {
        c.type_ == "PodScheduled" && c.status == "False" && c.reason.as_deref() == Some("Unschedulable")
    };
    conditions.is_some_and(|c| c.iter().any(says_so))
}

/// Whether its node has no room for what it requests. The pod never preempts another one, so it might wait for ever. A
/// pod that requests nothing fits wherever one more pod is allowed.
pub fn crowded(pod: &Pod) -> bool {
    let containers = pod.spec.iter().flat_map(|s| &s.containers);
    let mut requests = containers.filter_map(|c| c.resources.as_ref()?.requests.as_ref()).flat_map(|r| r.values());
    unplaced(pod) && requests.any(|quantity| quantity.0 != "0")
}

/// Why this pod will not serve (again) soon: over, without room, or waiting in a back-off that a new pod does not have.
pub fn broken(pod: &Pod) -> Option<String> {
    if crowded(pod) {
        return Some("its node lacks the resources that it requests".into());
    }
    if matches!(phase(pod), "Failed" | "Succeeded") {
        let reason = pod.status.as_ref().and_then(|s| s.reason.as_deref()).unwrap_or("over");
        return Some(format!("{} ({reason})", phase(pod)));
    }
    // A new image has no back-off yet, whatever became of the containers with the old one.
    let old_image = noted::<i32>(pod, names::RESTARTS).is_some_and(|before| restarts(pod) <= before);
    if container(pod).is_some_and(exits::restart_is_delayed) && !old_image {
        return Some("its container has exited again, and kubelet delays the restart".into());
    }
    let waiting = container(pod).and_then(|c| c.state.as_ref()).and_then(|s| s.waiting.as_ref());
    waiting.and_then(|w| w.reason.clone()).filter(|r| r == "CrashLoopBackOff")
}

/// How the container of a broken pod ran. A pod that kubelet has evicted or refused counts as failed.
fn last_run(pod: &Pod) -> LastRun {
    container(pod).filter(|_| phase(pod) == "Running").map_or(LastRun::Failed, LastRun::of)
}

/// Image that it should run.
pub fn image(pod: &Pod) -> Option<&str> {
    let spec = pod.spec.as_ref()?;
    spec.containers.iter().find(|c| c.name == super::pod::CONTAINER)?.image.as_deref()
}

/// Whether its image was changed and it does not run with the new one yet.
fn updating(pod: &Pod) -> bool {
    noted::<i32>(pod, names::RESTARTS).is_some_and(|before| restarts(pod) <= before || !ready(pod))
}

/// Whether its container waits for something else than its start, such as an image that cannot be pulled.
fn stuck(pod: &Pod) -> bool {
    let waiting = container(pod).and_then(|c| c.state.as_ref()).and_then(|s| s.waiting.as_ref());
    let starts = |reason: &String| matches!(reason.as_str(), "ContainerCreating" | "PodInitializing");
    waiting.and_then(|w| w.reason.as_ref()).is_some_and(|reason| !starts(reason))
}

/// Whether it has the new image and cannot run with it. Then no other running pod gets that image.
fn failing(pod: &Pod, wanted: &str) -> bool {
    image(pod) == Some(wanted) && !leaving(pod) && (stuck(pod) || broken(pod).is_some())
}

/// Whether its start keeps the node busy. One that only waits for room or an image does not.
fn starting(pod: &Pod) -> bool {
    !(ready(pod) || leaving(pod) || unplaced(pod) || stuck(pod) || broken(pod).is_some())
}

/// What the reconciler remembers of a publication.
#[derive(Clone, Debug)]
struct PodStart {
    /// When it was seen first.
    since: Instant,
    /// It had a pod that was ready, so applications may use the volume.
    served: bool,
    /// Uid of its pod, and when that was seen first.
    pod: Option<(String, Instant)>,
}

/// Which publication's pod has its turn: what is remembered of each, by the name of its pod. After a restart of the
/// controller all have waited equally long; then older volumes come first.
#[derive(Clone, Debug, Default)]
pub struct PodStarts(BTreeMap<String, PodStart>);

impl PodStarts {
    /// Takes note of what there is now.
    pub fn note(&mut self, known: &KnownPublications, pods: &PodsByName, now: Instant) {
        self.0.retain(|name, _| known.live.contains_key(name));
        for name in known.live.keys() {
            let new = PodStart { since: now, served: false, pod: None };
            let start = self.0.entry(name.clone()).or_insert(new);
            let Some(pod) = pods.get(name) else { continue };
            start.served |= ready(pod);
            if start.pod.as_ref().is_none_or(|(seen, _)| seen != uid(pod)) {
                start.pod = Some((uid(pod).to_owned(), now));
            }
        }
    }

    fn served(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|start| start.served)
    }

    fn since(&self, name: &str) -> Option<Instant> {
        self.0.get(name).map(|start| start.since)
    }

    /// Whether the pod has been there for longer than a start takes.
    fn late(&self, name: &str, now: Instant) -> bool {
        let pod = self.0.get(name).and_then(|start| start.pod.as_ref());
        pod.is_some_and(|(_, seen)| *seen + STARTING_TIME <= now)
    }
}

/// One step. All but creations name the pod's uid, so that two controllers cannot hit each other's new pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// There is no pod: create it.
    Create(Seat),
    /// The pod is broken: delete it. The next one is created when it is gone.
    Replace {
        /// Name.
        name: String,
        /// Uid.
        uid: String,
        /// Why.
        why: String,
        /// How its container ran, which decides whether the replacement may be delayed.
        run: LastRun,
    },
    /// No publication needs the pod: delete it.
    Remove {
        /// Name.
        name: String,
        /// Uid.
        uid: String,
    },
    /// The pod has an old image: give it the new one.
    SetImage {
        /// Name.
        name: String,
        /// Uid.
        uid: String,
        /// Its version, for which this was decided.
        version: String,
        /// How often its container was started again so far.
        restarts: i32,
        /// Its container runs. Then the node plugins get their version first.
        running: bool,
        /// Its node, when it has no controller yet.
        orphan_of: Option<String>,
    },
}

impl Action {
    /// Name of the pod.
    pub fn name(&self) -> String {
        match self {
            Action::Create(seat) => seat.pod(),
            Action::Replace { name, .. } | Action::Remove { name, .. } | Action::SetImage { name, .. } => name.clone(),
        }
    }
}

/// What a plan is made of.
#[derive(Clone, Copy, Debug)]
pub struct PodsView<'a> {
    /// Publications.
    pub known: &'a KnownPublications,
    /// Pods.
    pub pods: &'a PodsByName,
    /// Names of pods that the reconciler works on, or that have to wait.
    pub busy: &'a BTreeSet<String>,
    /// Those of them whose last step is under way or was done: a pod that is not seen yet may be starting.
    pub making: &'a BTreeSet<String>,
    /// Whose turn it is.
    pub starts: &'a PodStarts,
    /// When this is planned.
    pub now: Instant,
    /// Uids of pods that no publication has needed for long enough.
    pub orphans: &'a BTreeSet<String>,
    /// Image that pods should have.
    pub image: &'a str,
    /// Generation of that image: pods of a higher one keep theirs.
    pub generation: u64,
    /// An image was changed, a pod replaced, or this controller chosen a moment ago, and the effect is not known yet.
    pub settling: bool,
}

/// All that can be done now.
pub fn plan(view: PodsView<'_>) -> Vec<Action> {
    let mut actions = creations(view);
    for name in view.known.live.keys().filter(|name| !view.busy.contains(*name)) {
        let Some(pod) = view.pods.get(name).filter(|pod| !leaving(pod)) else { continue };
        let replace = |why| Action::Replace { name: name.clone(), uid: uid(pod).to_owned(), why, run: last_run(pod) };
        actions.extend(broken(pod).map(replace));
    }
    for (name, pod) in view.pods.iter().filter(|(name, _)| !view.busy.contains(*name)) {
        if view.orphans.contains(uid(pod)) && view.known.orphaned(name, pod) && !leaving(pod) {
            actions.push(Action::Remove { name: name.clone(), uid: uid(pod).to_owned() });
        }
    }
    actions.extend(updates(view));
    actions
}

/// Missing pods whose turn it is. Those that served before are made at once, because applications wait for them in the
/// middle of their work; the others a few at a time on each node, for the longest waiting publication first.
fn creations(view: PodsView<'_>) -> Vec<Action> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (name, seat) in &view.known.live {
        let counted = match view.pods.get(name) {
            Some(pod) => starting(pod) && !view.starts.late(name, view.now),
            None => view.making.contains(name),
        };
        *counts.entry(seat.node.as_str()).or_default() += usize::from(counted);
    }
    let missing = |(name, _): &(&String, &Seat)| !view.pods.contains_key(*name) && !view.busy.contains(*name);
    let mut missing: Vec<_> = view.known.live.iter().filter(missing).collect();
    missing.sort_by_key(|(name, seat)| (!view.starts.served(name), view.starts.since(name), seat.number, *name));
    let mut actions = vec![];
    for (name, seat) in missing {
        let count = counts.entry(seat.node.as_str()).or_default();
        if *count < STARTING_MAX || view.starts.served(name) {
            *count += 1;
            actions.push(Action::Create(seat.clone()));
        }
    }
    actions
}

/// Pods that do not run get the new image at once; the others one after another, node by node, each only when the one
/// before is ready again.
fn updates(view: PodsView<'_>) -> Vec<Action> {
    let wanted: Vec<_> =
        view.known.live.iter().filter_map(|(name, seat)| Some((name, seat, view.pods.get(name)?))).collect();
    let calm = !view.settling && !wanted.iter().any(|(_, _, pod)| updating(pod) || failing(pod, view.image));
    let outdated = wanted.into_iter().filter(|(.., pod)| {
        !leaving(pod)
            && broken(pod).is_none()
            && image(pod).is_some_and(|i| i != view.image)
            && generation(pod) <= view.generation
    });
    let (busy, outdated): (Vec<_>, Vec<_>) = outdated.partition(|(name, ..)| view.busy.contains(*name));
    // Such a pod may be getting the image, which shows only later.
    let calm = calm && !busy.iter().any(|(.., pod)| running(pod));
    let set = |name: &String, seat: &Seat, pod: &Pod| Action::SetImage {
        name: name.clone(),
        uid: uid(pod).to_owned(),
        version: pod.metadata.resource_version.clone().unwrap_or_default(),
        restarts: restarts(pod),
        running: running(pod),
        orphan_of: (!controlled(pod)).then(|| seat.node.clone()),
    };
    let (running, idle): (Vec<_>, Vec<_>) = outdated.into_iter().partition(|(_, _, pod)| running(pod));
    let next =
        running.iter().filter(|(_, _, pod)| calm && ready(pod)).min_by_key(|(name, seat, _)| (&seat.node, *name));
    idle.iter().chain(next).map(|(name, seat, pod)| set(name, seat, pod)).collect()
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
