//! Many claims at once, on nodes that have little memory. Each pod runs, or waits for a reason that Kubernetes reports.

use super::{
    full::WRITE,
    suite::{PATIENCE, Run},
};
use anyhow::{Result, bail, ensure};
use fusefs_chaos_tests::kube::{
    App, Use,
    apps::{claim, of_step, pod},
    cluster::{APPS, KubeCluster, LOOK_AT_MANY, RELEASE, amount, condition, name, text, until_every},
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

const STEP: &str = "crowd";
/// Claims at once, unless the environment says another number.
const CLAIMS: u64 = 40;
/// Pods wait when no other one has got a node or has started for so long.
const QUIET: Duration = Duration::from_secs(120);
/// The same when the scheduler says that their nodes are full.
const FULL_QUIET: Duration = Duration::from_secs(15);
/// For all pods that find room at the same time.
const ROUND: Duration = Duration::from_secs(1800);
/// What the scheduler and kubelet say of every pod that is not ready yet. It is no reason to wait.
const NO_REASON: [&str; 3] = ["unbound immediate PersistentVolumeClaims", "timed out waiting", "deadline exceeded"];
/// What the scheduler says of pods that wait until others have gone.
const NO_ROOM: [&str; 3] = ["exceed max volume count", "Too many pods", "Insufficient memory"];
/// Characters of a reason in the table.
const REASON_CHARS: usize = 100;
/// What a pod does when it has used its volume.
const STAY: &str = "trap exit TERM; while :; do sleep 3600 & wait; done";

/// For the smoke.
pub fn run<'a>(run: &mut Run<'a>, apps: &[&App<'a>]) -> Result<()> {
    at_once(run, apps, amount("FUSEFS_KUBE_CLAIMS", CLAIMS))
}

/// Again with a larger number, if the environment has one.
pub fn more<'a>(run: &mut Run<'a>, apps: &[&App<'a>]) -> Result<()> {
    match amount("FUSEFS_KUBE_MORE_CLAIMS", 0) {
        0 => Ok(()),
        claims => at_once(run, apps, claims),
    }
}

fn at_once<'a>(run: &mut Run<'a>, apps: &[&App<'a>], claims: u64) -> Result<()> {
    let fault = format!("{claims} claims at once");
    run.fault_within(&fault, PATIENCE, apps, |r| r.tidy(STEP, |r| crowd(r.cluster, claims)))
}

/// A claim, and a pod that is Running only after it has written to the volume and read from it.
fn user(c: &KubeCluster, i: u64, claims: u64, node: &str) -> [Value; 2] {
    let name = format!("{STEP}-{i}-of-{claims}"); // events outlive the pods of the step before
    let volume = Use { claim: name.clone(), ..Use::default() };
    let mut pod = pod(c, &name, node, &volume, &["bash", "-c", STAY]);
    let mut first = pod["spec"]["containers"][0].clone();
    first["name"] = json!("first");
    first["command"] = json!(["bash", "-c", WRITE]);
    pod["spec"]["initContainers"] = json!([first]);
    [claim(&name, "fusefs", "ReadWriteOnce", "1Gi"), pod].map(|object| of_step(object, STEP))
}

/// All pods get their turn: those that ran make room for those that wait.
fn crowd(c: &KubeCluster, claims: u64) -> Result<String> {
    let preempted = preemptions(c)?;
    let began = Instant::now();
    let nodes = c.nodes.iter().cycle();
    let objects: Vec<Value> = (0..claims).zip(nodes).flat_map(|(i, node)| user(c, i, claims, node)).collect();
    c.apply_json(&json!({"apiVersion": "v1", "kind": "List", "items": objects}))?;
    let (running, waiting) = settled(c)?;
    let mut note = format!("{} pods run after {:.0} s", running.len(), began.elapsed().as_secs_f64());
    if !waiting.is_empty() {
        note += &format!(", {} wait: {}; ", waiting.len(), summary(&waiting));
        let (mut done, mut left) = (running, waiting);
        while !left.is_empty() {
            ensure!(!done.is_empty(), "no pod runs, and {} wait: {}", left.len(), summary(&left));
            remove(c, &done)?;
            (done, left) = settled(c)?;
        }
        note += &format!("each had its turn after {:.0} s", began.elapsed().as_secs_f64());
    }
    ensure!(preemptions(c)? <= preempted, "the scheduler removed servers to make room for volumes");
    Ok(note)
}

/// How often the scheduler has removed a server to make room for another pod.
fn preemptions(c: &KubeCluster) -> Result<usize> {
    let events = ["get", "events", "-n", RELEASE, "--field-selector", "reason=Preempted", "-o", "name"];
    Ok(c.run(&events)?.lines().count())
}

fn pods_of_step(c: &KubeCluster) -> Result<Vec<Value>> {
    c.list("pods", Some(APPS), &format!("step={STEP}"))
}

/// Removes pods with their claims, and waits until the pods are gone.
fn remove(c: &KubeCluster, pods: &[String]) -> Result<()> {
    let objects: Vec<String> =
        pods.iter().flat_map(|p| ["pod", "persistentvolumeclaim"].map(|k| format!("{k}/{p}"))).collect();
    let mut command = vec!["delete", "-n", APPS, "--wait=false"];
    command.extend(objects.iter().map(String::as_str));
    c.run(&command)?;
    until_every(LOOK_AT_MANY, "end of pods that have run", PATIENCE * 3, || {
        Ok(!pods_of_step(c)?.iter().any(|pod| pods.contains(&name(pod))))
    })
    .map(drop)
}

/// Waits until all pods run, or no other one starts. Returns those that run, and those that wait with the reason.
fn settled(c: &KubeCluster) -> Result<(Vec<String>, BTreeMap<String, String>)> {
    let (mut running, mut others, mut failed): (Vec<String>, Vec<String>, Vec<String>) = (vec![], vec![], vec![]);
    let (mut most, mut since, mut no_room) = (0, Instant::now(), BTreeMap::new());
    until_every(LOOK_AT_MANY, "pods of the claims", ROUND, || {
        let pods = pods_of_step(c)?;
        let (run, wait): (Vec<&Value>, Vec<&Value>) = pods.iter().partition(|p| p["status"]["phase"] == "Running");
        (running, others) = (run.into_iter().map(name).collect(), wait.iter().map(|pod| name(pod)).collect());
        let again = |p: &&Value| p["status"]["initContainerStatuses"][0]["restartCount"].as_u64() > Some(0);
        failed = pods.iter().filter(again).map(name).collect();
        let progress = running.len() + pods.iter().filter(|pod| condition(pod, "PodScheduled")).count();
        if progress > most {
            (most, since) = (progress, Instant::now());
        }
        no_room = wait.iter().filter_map(|pod| Some((name(pod), crowded_out(pod)?))).collect();
        let full = !running.is_empty() && no_room.len() == wait.len();
        let quiet = if full { FULL_QUIET } else { QUIET };
        Ok(!failed.is_empty() || others.is_empty() || since.elapsed() > quiet)
    })?;
    ensure!(failed.is_empty(), "the first I/O of these pods failed: {failed:?}");
    let mut reasons = if others.is_empty() { BTreeMap::new() } else { reasons(c)? };
    // The scheduler counts a new reason as a repetition of its event before. The pod itself has the newest one.
    reasons.append(&mut no_room);
    let silent: Vec<&String> = others.iter().filter(|pod| !reasons.contains_key(*pod)).collect();
    if let Some(first) = silent.first() {
        let details = c.run(&["describe", "-n", APPS, &format!("pod/{first}"), &format!("pvc/{first}")])?;
        bail!("nothing says why these pods wait: {silent:?}\n{details}");
    }
    Ok((running, reasons.into_iter().filter(|(pod, _)| others.contains(pod)).collect()))
}

/// What the scheduler says of a pod whose node is full.
fn crowded_out(pod: &Value) -> Option<String> {
    let scheduled = pod["status"]["conditions"].as_array()?.iter().find(|c| c["type"] == "PodScheduled")?;
    Some(text(&scheduled["message"])).filter(|said| NO_ROOM.iter().any(|no| said.contains(no)))
}

/// The last failure of each pod or its claim, which has the same name.
fn reasons(c: &KubeCluster) -> Result<BTreeMap<String, String>> {
    let time = |e: &Value| {
        let times = ["lastTimestamp", "eventTime"].map(|key| text(&e[key]));
        times.into_iter().max().unwrap_or_default()
    };
    let mut events = c.list("events", Some(APPS), "")?;
    events.sort_by_key(time);
    // FailedScheduling, FailedAttachVolume, FailedMount, ProvisioningFailed: the other warnings hold no pod up.
    let failed = |e: &Value| text(&e["reason"]).contains("Failed");
    let tells = |e: &&Value| failed(e) && !NO_REASON.iter().any(|no| text(&e["message"]).contains(no));
    Ok(events.iter().filter(tells).map(|e| (text(&e["involvedObject"]["name"]), text(&e["message"]))).collect())
}

/// Different reasons, and how many pods have each.
fn summary(waiting: &BTreeMap<String, String>) -> String {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for reason in waiting.values() {
        // A bar would end the cell of the table.
        *counts.entry(reason.replace(['|', '\n'], " ").chars().take(REASON_CHARS).collect()).or_default() += 1;
    }
    counts.iter().map(|(reason, n)| format!("{n} \"{reason}\"")).collect::<Vec<_>>().join(", ")
}
