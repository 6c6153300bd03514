//! A fuse pod's container is killed again and again, as by the OOM killer. No kill waits for kubelet's back-off.

use super::suite::{PATIENCE, Run};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::kube::{
    App, KubeCluster, NodePart,
    cluster::{FUSE, text},
    deploy::ask_masters,
};
use serde_json::Value;
use std::collections::BTreeSet;

const KILLS: usize = 10;
/// Kubelet restarts a container once without a back-off, so a pod is replaced at its second kill. On a busy machine the
/// shortest back-off may end before the controller acts.
const KILLS_OF_A_POD_MAX: usize = 3;
/// Loops of the application between two kills.
const LOOPS_BETWEEN: u64 = 6;

/// On the node of the second application.
pub fn run<'a>(run: &mut Run<'a>, a: &App<'a>, b: &App<'a>) -> Result<()> {
    run.fault_within(&format!("{KILLS} kills of a fuse pod's container in a row"), PATIENCE, &[a, b], |r| {
        kills(r, a, b)
    })
}

fn kills(r: &Run<'_>, a: &App<'_>, b: &App<'_>) -> Result<String> {
    let recalls_before = recalls(r.cluster)?;
    let (mut here, mut there, mut pods) = (vec![], vec![], BTreeSet::new());
    for _ in 0..KILLS {
        let (mark_a, mark_b) = (a.mark()?, b.mark()?);
        // It is process 1, so the client dies with it.
        r.agent.kill(&b.node, &[NodePart::Supervisor])?;
        b.progress(&mark_b, LOOPS_BETWEEN, PATIENCE).with_context(|| b.trouble(&mark_b))?;
        a.progress(&mark_a, 1, PATIENCE).with_context(|| a.trouble(&mark_a))?;
        here.push(format!("{:.1}", b.since(&mark_b)?.longest.0.as_secs_f64()));
        there.push(format!("{:.1}", a.since(&mark_a)?.longest.0.as_secs_f64()));
        let all = r.cluster.list("pods", Some(FUSE), &format!("fusefs.io/node={}", b.node))?;
        pods.extend(all.iter().map(|pod| text(&pod["metadata"]["uid"])));
    }
    ensure!(pods.len() * KILLS_OF_A_POD_MAX >= KILLS, "kills waited for kubelet's back-off: only {} pods", pods.len());
    let recalled = recalls(r.cluster)?.saturating_sub(recalls_before);
    ensure!(recalled > 0, "no delegation was recalled");
    Ok(format!(
        "pauses of {} s; on the other node {} s; {} pods, {recalled} delegations recalled",
        here.join(", "),
        there.join(", "),
        pods.len()
    ))
}

/// Recalls of delegations that the leaders of all partitions have counted.
fn recalls(c: &KubeCluster) -> Result<u64> {
    let partitions = ask_masters(c, &["partition", "list"])?;
    let count = |partition: &Value| partition["delegations"]["call_backs"].as_u64();
    Ok(partitions.as_array().context("partitions")?.iter().filter_map(count).sum())
}
