//! Servers that lose their volumes, come, go and move while applications work. At the end of each step all replicas are
//! there again, and `fusefs status` names no problem.

use super::{
    drain::drained,
    suite::{PATIENCE, Run, volume_of},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::kube::{
    App, AppJob, KubeCluster, MovingSet, Release, Use,
    apps::{claim, of_step},
    cluster::{RELEASE, name, text, until},
};
use serde_json::Value;
use std::time::{Duration, Instant};

/// Replicas of each partition.
const REPLICAS: usize = 3;
/// Metanodes before and after one of the steps, and meanwhile.
const METANODES: (usize, usize) = (3, 5);
/// The masters wait for a minute before they give up a metanode that has another one at its address.
const REPAIRED: Duration = Duration::from_secs(300);

/// Each needs a cluster in order, and leaves one.
pub fn run<'a>(run: &mut Run<'a>, release: &mut Release<'a>, a: &App<'a>, b: &App<'a>) -> Result<()> {
    let apps = [a, b];
    run.fault("a metanode loses its volume", &apps, |r| metanode_lost(r.cluster, release))?;
    run.fault("the leading master loses its volume", &apps, |r| master_lost(r.cluster, release))?;
    run.fault("from 3 metanodes to 5 and back", &apps, |r| r.tidy("five", |r| five(r, release)))?;
    // The last one: then all servers are on one node.
    run.fault("a node drained for good", &apps, |r| r.tidy("retired", |r| retired(r.cluster, release, &b.node)))
}

/// What the masters know of the metanodes at an address: the present one, and those that it has replaced.
fn known(release: &Release<'_>, address: &str) -> Result<Vec<Value>> {
    let nodes = release.ask(&["node", "list"])?;
    let nodes = nodes.as_array().context("metanodes")?;
    Ok(nodes.iter().filter(|n| n["addr"] == address).cloned().collect())
}

/// Gives a metanode an empty volume, and waits until it is back as a new one. Returns the id of the lost one.
fn replaced(release: &mut Release<'_>, i: usize, node: &str) -> Result<String> {
    let address = release.address("metanode", i);
    let before = known(release, &address)?;
    ensure!(before.len() == 1, "metanodes at {address}: {before:?}");
    let lost = text(&before[0]["id"]);
    release.new_volume("metanode", i, node)?;
    until(&format!("a new metanode at {address}"), PATIENCE * 2, || {
        Ok(known(release, &address)?.iter().any(|n| n["alive"] == true && n["id"] != lost.as_str()))
    })?;
    Ok(lost)
}

/// Waits until each partition has all its replicas, and none on the lost metanode.
fn whole(release: &Release<'_>, lost: &str) -> Result<Duration> {
    let mut lacking = vec![];
    let took = until("all replicas", REPAIRED, || {
        let partitions = release.ask(&["partition", "list"])?;
        let partitions = partitions.as_array().context("partitions")?;
        lacking = partitions.iter().filter(|p| !is_whole(p, lost)).cloned().collect();
        Ok(!partitions.is_empty() && lacking.is_empty())
    });
    took.with_context(|| format!("partitions that lack replicas: {}", Value::Array(lacking)))
}

fn is_whole(partition: &Value, lost: &str) -> bool {
    let members = partition["members"].as_array().cloned().unwrap_or_default();
    let well = |m: &Value| m["trouble"] == "" && m["node"] != lost;
    let led = members.iter().any(|m| m["leads"] == true);
    led && members.len() == REPLICAS && members.iter().all(well) && partition["moving"].is_null()
}

/// Waits until the status names no problem.
fn sound(release: &Release<'_>) -> Result<()> {
    let mut problems = Value::Null;
    let took = until("a status without problems", PATIENCE * 2, || {
        problems = release.ask(&["status"])?["problems"].clone();
        Ok(problems.as_array().is_some_and(Vec::is_empty))
    });
    took.map(drop).with_context(|| problems.to_string())
}

/// Has the masters forget a metanode that will not return.
fn forget(release: &Release<'_>, lost: &str) -> Result<()> {
    release.ask(&["node", "remove", lost]).map(drop)
}

/// No command is given before the replicas are there again.
fn metanode_lost(c: &KubeCluster, release: &mut Release<'_>) -> Result<String> {
    let (i, began) = (0, Instant::now());
    let lost = replaced(release, i, &c.nodes[0])?;
    let back = began.elapsed().as_secs_f64();
    whole(release, &lost)?;
    let repaired = began.elapsed().as_secs_f64();
    forget(release, &lost)?;
    sound(release)?;
    Ok(format!("a new one in its place after {back:.0} s, all replicas there again after {repaired:.0} s unattended"))
}

fn master_lost(c: &KubeCluster, release: &mut Release<'_>) -> Result<String> {
    let masters = release.ask(&["master", "list"])?;
    let all = masters.as_array().context("masters")?;
    let leader = text(&all.iter().find(|m| m["leader"] == true).context("a leading master")?["addr"]);
    let i = (0..all.len()).find(|i| release.address("master", *i) == leader).context("its number")?;
    let node = c.nodes.iter().find(|n| release.servers_on(n, "master").contains(&i)).context("its node")?;
    let began = Instant::now();
    refill(c, release, i, node)?;
    sound(release)?;
    Ok(format!("master {i}, refilled by the others; all in order after {:.0} s", began.elapsed().as_secs_f64()))
}

/// Gives a master an empty volume. It joins the others when it is told that its disk is lost.
fn refill(c: &KubeCluster, release: &mut Release<'_>, i: usize, node: &str) -> Result<()> {
    release.new_volume("master", i, node)?;
    let pod = format!("fs-master-{i}");
    until(&format!("{pod} with an empty volume"), PATIENCE * 2, || {
        c.exec(RELEASE, &pod, "master", &["touch", "/data/rejoin"]).map(|_| true)
    })?;
    c.rolled_out(RELEASE, "statefulset/fs-master", PATIENCE * 2)
}

/// New metanodes get replicas of a new volume. These move while the volume is in use, and the metanodes go again.
fn five(r: &mut Run<'_>, release: &mut Release<'_>) -> Result<String> {
    let (c, began) = (r.cluster, Instant::now());
    let (few, many) = METANODES;
    release.scale_metanodes(many as u64)?;
    c.rolled_out(RELEASE, "statefulset/fs-metanode", PATIENCE * 2)?;
    let new: Vec<String> = (few..many).map(|i| release.address("metanode", i)).collect();
    let lives = |address: &String| Ok::<_, anyhow::Error>(known(release, address)?.iter().any(|n| n["alive"] == true));
    until("living new metanodes", PATIENCE, || new.iter().try_fold(true, |all, one| Ok(all && lives(one)?)))?;
    let joined = began.elapsed().as_secs_f64();

    c.apply_json(&of_step(claim("five", "fusefs", "ReadWriteOnce", "1Gi"), "five"))?;
    let volume = Use { claim: "five".into(), ..Use::default() };
    let app = App::with(c, "five", &c.nodes[0], &volume, &AppJob { step: "five", ..AppJob::default() })?;
    app.works(PATIENCE)?;
    let mark = app.mark()?;
    let shown = release.ask(&["volume", "show", &volume_of(c, "five")?])?;
    let partitions = shown["partitions"].as_array().context("partitions")?;
    let members = partitions.iter().flat_map(|p| p["members"].as_array().cloned().unwrap_or_default());
    let moved = members.filter(|m| new.contains(&text(&m["addr"]))).count();
    ensure!(moved > 0, "no partition of a new volume is on a new metanode");

    let leaving = Instant::now();
    for address in new.iter().rev() {
        release.ask(&["node", "remove", address])?;
        until(&format!("end of the metanode {address}"), REPAIRED, || Ok(known(release, address)?.is_empty()))?;
        release.end_last_metanode(&r.agent)?;
    }
    whole(release, "")?;
    sound(release)?;
    let left = leaving.elapsed().as_secs_f64();
    app.progress(&mark, 5, PATIENCE).with_context(|| app.trouble(&mark))?;
    let errors = app.since(&mark)?.errors;
    ensure!(errors.is_empty(), "{errors:?}");
    Ok(format!("joined after {joined:.0} s; {moved} replicas of a volume in use moved away, gone after {left:.0} s"))
}

/// The machine does not come back: its servers get empty volumes on the other node.
fn retired(c: &KubeCluster, release: &mut Release<'_>, node: &str) -> Result<String> {
    let set = MovingSet::start(c, "retired", 1, node)?;
    let synced = set.synced()?;
    let moved = move_servers(c, release, (&set, &synced), node);
    // What comes after this step needs the node.
    c.run(&["uncordon", node])?;
    moved
}

fn move_servers(
    c: &KubeCluster,
    release: &mut Release<'_>,
    (set, synced): (&MovingSet<'_>, &[u64]),
    node: &str,
) -> Result<String> {
    let note = drained(c, set, synced, node)?;
    let other = c.nodes.iter().find(|n| *n != node).context("another node")?;
    let began = Instant::now();
    let (metanodes, masters) = (release.servers_on(node, "metanode"), release.servers_on(node, "master"));
    ensure!(!metanodes.is_empty() && !masters.is_empty(), "no metanode or no master was on {node}");
    for i in metanodes {
        let lost = replaced(release, i, other)?;
        forget(release, &lost)?;
        whole(release, &lost)?;
    }
    for i in masters {
        refill(c, release, i, other)?;
    }
    sound(release)?;
    let servers = c.list("pods", Some(RELEASE), "app.kubernetes.io/component in (master,metanode)")?;
    let left: Vec<String> = servers.iter().filter(|p| p["spec"]["nodeName"] == node).map(name).collect();
    ensure!(left.is_empty(), "still on {node}: {left:?}");
    Ok(format!("{note}; its servers work there after {:.0} s, all replicas there", began.elapsed().as_secs_f64()))
}
