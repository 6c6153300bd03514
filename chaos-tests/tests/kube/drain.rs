//! Nodes that an administrator empties: drain, cordon, uncordon.

use super::suite::{PATIENCE, Run};
use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::kube::{
    App, AppJob, MovingSet, Release, Use,
    apps::{claim, of_step},
    autoscaler::holds_up,
    cluster::{FUSE, KubeCluster, RELEASE, name, until},
};

/// Pods of the StatefulSet.
const REPLICAS: usize = 2;

/// The node of the second application is drained and cordoned. That pod belongs to no controller, so the drain leaves
/// it out, as it does with those of a DaemonSet.
pub fn run<'a>(run: &mut Run<'a>, release: &Release<'a>, a: &App<'a>, b: &App<'a>) -> Result<()> {
    let apps = [a, b];
    run.fault("drain without --force under a StatefulSet, uncordon", &apps, |r| {
        r.tidy("drained", |r| drain(r.cluster, release, &b.node))
    })?;
    run.fault("a new volume on a cordoned node", &apps, |r| r.tidy("cordoned", |r| cordoned(r.cluster, &b.node)))
}

fn drain(c: &KubeCluster, release: &Release<'_>, node: &str) -> Result<String> {
    let set = MovingSet::start(c, "drained", REPLICAS, node)?;
    let synced = set.synced()?;
    let judged = removable(c, node)?;
    let drained = drained(c, &set, &synced, node);
    c.run(&["uncordon", node])?;
    let note = drained?;
    // One master and one metanode have their disks on this node: they waited for it.
    release.ready(PATIENCE * 2)?;
    Ok(format!("none of the {judged} pods of fusefs there holds up an autoscaler; {note}"))
}

/// Waits until no pod of fusefs would keep the cluster autoscaler from removing a node: a budget may be spent for a
/// moment. Returns how many of them run there.
fn removable(c: &KubeCluster, node: &str) -> Result<usize> {
    let mut judged = 0;
    until(&format!("{node} as an autoscaler wants it"), PATIENCE, || {
        judged = 0;
        for namespace in [RELEASE, FUSE] {
            let budgets = c.list("poddisruptionbudgets", Some(namespace), "")?;
            for pod in c.list("pods", Some(namespace), "")?.iter().filter(|p| p["spec"]["nodeName"] == node) {
                if let Some(why) = holds_up(pod, &budgets) {
                    bail!("{}: {why}", name(pod));
                }
                judged += 1;
            }
        }
        Ok(judged > 0)
    })?;
    Ok(judged)
}

/// Drains a node, and waits until the set works on the other one.
pub fn drained(c: &KubeCluster, set: &MovingSet<'_>, synced: &[u64], node: &str) -> Result<String> {
    let command =
        ["drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--pod-selector=app!=load", "--timeout=100s"];
    let emptied = until(&format!("drain of {node}"), PATIENCE * 3, || c.run(&command).map(|_| true))?;
    let other = c.nodes.iter().find(|n| *n != node).context("another node")?;
    let moved = set.works(other, synced)?;
    // One volume stays in use on the node, that of the pod that was left out.
    let mut left = 0;
    until("end of the fuse pods whose volumes have moved", PATIENCE, || {
        left = c.list("pods", Some(FUSE), "")?.iter().filter(|p| p["spec"]["nodeName"] == node).count();
        Ok(left <= 1)
    })
    .with_context(|| format!("{left} fuse pods on {node}"))?;
    Ok(format!(
        "drained after {:.0} s; {} of its pods work on the other node {:.0} s later, all synced data there",
        emptied.as_secs_f64(),
        synced.len(),
        moved.as_secs_f64()
    ))
}

fn cordoned(c: &KubeCluster, node: &str) -> Result<String> {
    c.run(&["cordon", node])?;
    let worked = new_volume(c, node);
    c.run(&["uncordon", node])?;
    worked
}

fn new_volume(c: &KubeCluster, node: &str) -> Result<String> {
    c.apply_json(&of_step(claim("cordoned", "fusefs", "ReadWriteOnce", "1Gi"), "cordoned"))?;
    let volume = Use { claim: "cordoned".into(), ..Use::default() };
    let app = App::with(c, "cordoned", node, &volume, &AppJob { step: "cordoned", ..AppJob::default() })?;
    let took = app.works(PATIENCE)?;
    let object = c.get("node", "", node)?.context("node")?;
    ensure!(object["spec"]["unschedulable"] == true, "{node} was not cordoned");
    Ok(format!("first I/O {:.1} s after the claim", took.as_secs_f64()))
}
