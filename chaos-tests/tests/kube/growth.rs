//! A cluster that gets another version and more servers while applications work.

use super::{
    full::delete_pod,
    smoke::CLAIM,
    suite::{PATIENCE, Run, volume_of},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::kube::{
    App, AppJob, KubeCluster, Release, Use,
    apps::{claim, of_step},
    cluster::{APPS, FUSE, RELEASE, back_seconds, name, text, until},
};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// Volumes beside the shared one during an upgrade, so that each node has several fuse pods.
const VOLUMES: usize = 2;
/// For all fuse pods to get a new image: the new controller waits for a minute first.
const FOLLOWED: Duration = Duration::from_secs(900);

/// What is told of a fuse pod in an upgrade.
struct Version {
    uid: String,
    node: String,
    image: String,
    restarts: u64,
    ready: bool,
    /// When its container was started, in seconds as text.
    started: String,
}

type Versions = BTreeMap<String, Version>;

/// To the next version: if the environment says for how long that can be taken back, first there and back, and then
/// until its features are in use.
pub fn run<'a>(run: &mut Run<'a>, release: &mut Release<'a>, a: &App<'a>, b: &App<'a>) -> Result<()> {
    let (apps, next) = ([a, b], run.cluster.settings.image_next.clone());
    let back = back_seconds().map(Duration::from_secs);
    if let Some(most) = back {
        run.fault("an upgrade of the servers, taken back", &apps, |r| there_and_back(r, release, &next, most))?;
    }
    run.fault("rolling upgrade of everything", &apps, |r| upgrade(r, release, &next))?;
    if let Some(most) = back {
        run.fault("features that only the next version has", &apps, |r| features(r.cluster, release, most))?;
    }
    Ok(())
}

/// Age of the claim of both applications.
fn age(r: &Run<'_>) -> Result<Duration> {
    let claim = r.cluster.get("persistentvolumeclaim", APPS, CLAIM)?.context("claim")?;
    let made = text(&claim["metadata"]["creationTimestamp"]);
    let seconds = r.agent.sh(&r.cluster.nodes[0], &format!("echo $(($(date +%s) - $(date -d {made} +%s)))"))?;
    Ok(Duration::from_secs(seconds.trim().parse()?))
}

/// Servers of both versions work side by side, twice. After `most` the earlier ones would not start any more.
fn there_and_back(r: &mut Run<'_>, release: &mut Release<'_>, next: &str, most: Duration) -> Result<String> {
    let c = r.cluster;
    // A younger cluster counts as new: it has hardly run with the earlier version, and uses the next one's features at
    // once.
    until("a cluster that is old enough", most + PATIENCE, || Ok(age(r)? > most + PATIENCE / 10))?;
    let (began, before) = (Instant::now(), versions(c)?);
    release.upgrade_servers(next)?;
    servers_have(c, next)?;
    let there = began.elapsed();
    release.go_back()?;
    servers_have(c, &c.settings.image)?;
    let back = began.elapsed() - there;
    release.ready(PATIENCE * 2)?;
    let now = versions(c)?;
    let same = |(pod, old): (&String, &Version)| {
        now.get(pod).is_some_and(|new| new.uid == old.uid && new.restarts == old.restarts)
    };
    ensure!(before.iter().all(same), "fuse pods were touched");
    Ok(format!(
        "all of the next version after {:.0} s, and of the earlier one {:.0} s later",
        there.as_secs_f64(),
        back.as_secs_f64()
    ))
}

/// Waits until all masters and metanodes are ready with an image.
fn servers_have(c: &KubeCluster, image: &str) -> Result<()> {
    for role in ["master", "metanode"] {
        c.rolled_out(RELEASE, &format!("statefulset/fs-{role}"), PATIENCE * 3)?;
        let pods = c.list("pods", Some(RELEASE), &format!("app.kubernetes.io/component={role}"))?;
        let others: Vec<String> =
            pods.iter().filter(|p| p["spec"]["containers"][0]["image"] != image).map(name).collect();
        ensure!(others.is_empty(), "still of another image than {image}: {others:?}");
    }
    Ok(())
}

/// What the masters refuse works when no server can go back any more.
fn features(c: &KubeCluster, release: &Release<'_>, most: Duration) -> Result<String> {
    let volume = volume_of(c, CLAIM)?;
    let keep = |time: &str| release.ask(&["volume", "set", &volume, "--trash", time]);
    let took = until("a volume that keeps what is removed", most + PATIENCE, || keep("1h").map(|_| true))?;
    keep("0")?;
    Ok(format!("the trash works {:.0} s after the end of the upgrade", took.as_secs_f64()))
}

/// Everything gets the next image, and the next chart if the environment names one. Servers, controllers, plugins and
/// fuse pods follow by themselves; keepers and mountds are replaced as the documents say.
fn upgrade(r: &mut Run<'_>, release: &mut Release<'_>, image: &str) -> Result<String> {
    r.tidy("upgrade", |r| {
        let c = r.cluster;
        let apps = more_volumes(c)?;
        let marks = apps.iter().map(App::mark).collect::<Result<Vec<_>>>()?;
        let before = versions(c)?;
        let began = Instant::now();
        release.upgrade(image)?;
        let fuse_pods = c.settings.runtime == "pod";
        let followed = if fuse_pods { follow(c, image, &before)? } else { String::new() };
        release.ready(PATIENCE * 3)?;
        for node in &c.nodes {
            delete_pod(c, "keeper", node)?;
            if !fuse_pods {
                delete_pod(c, "mountd", node)?;
            }
        }
        // Nothing may have set an image back meanwhile.
        gentle(&before, &versions(c)?)?;
        for (app, mark) in apps.iter().zip(&marks) {
            app.progress(mark, 5, PATIENCE).with_context(|| app.trouble(mark))?;
            let errors = app.since(mark)?.errors;
            ensure!(errors.is_empty(), "{}: {errors:?}", app.name);
        }
        let all = c.list("pods", Some(RELEASE), "app.kubernetes.io/part-of=fusefs")?;
        // Jobs are over, and pods that were replaced may still be ending.
        let stays = |p: &&Value| {
            let job = p["metadata"]["labels"]["app.kubernetes.io/component"] == "store";
            !job && p["metadata"]["deletionTimestamp"].is_null()
        };
        let old: Vec<String> = all.iter().filter(stays).filter(|p| !p.to_string().contains(image)).map(name).collect();
        ensure!(old.is_empty(), "still of the old image: {old:?}");
        Ok(format!("{} workloads in {:.0} s{followed}", release.workloads()?.len(), began.elapsed().as_secs_f64()))
    })
}

/// More volumes, each in use on both nodes.
fn more_volumes(c: &KubeCluster) -> Result<Vec<App<'_>>> {
    let mut apps = vec![];
    for i in 0..VOLUMES {
        let claim_name = format!("upgrade-{i}");
        c.apply_json(&of_step(claim(&claim_name, "fusefs", "ReadWriteMany", "1Gi"), "upgrade"))?;
        let volume = Use { claim: claim_name, ..Use::default() };
        for (on, node) in c.nodes.iter().enumerate() {
            let job = AppJob { step: "upgrade", ..AppJob::default() };
            apps.push(App::with(c, &format!("upgrade-{i}-{on}"), node, &volume, &job)?);
        }
    }
    apps.iter().try_for_each(|app| app.works(PATIENCE).map(drop))?;
    Ok(apps)
}

fn versions(c: &KubeCluster) -> Result<Versions> {
    let version = |p: &Value| {
        let container = &p["status"]["containerStatuses"][0];
        Version {
            uid: text(&p["metadata"]["uid"]),
            node: text(&p["spec"]["nodeName"]),
            image: text(&p["spec"]["containers"][0]["image"]),
            restarts: container["restartCount"].as_u64().unwrap_or(0),
            ready: container["ready"] == true,
            started: text(&container["state"]["running"]["startedAt"]),
        }
    };
    Ok(c.list("pods", Some(FUSE), "")?.iter().map(|p| (name(p), version(p))).collect())
}

/// Each fuse pod is still the same one, and was started again at most once.
fn gentle(before: &Versions, now: &Versions) -> Result<()> {
    for (pod, old) in before {
        let new = now.get(pod).with_context(|| format!("the fuse pod {pod} is gone"))?;
        ensure!(new.uid == old.uid, "the fuse pod {pod} was replaced");
        ensure!(new.restarts <= old.restarts + 1, "{pod} was started again {} times", new.restarts - old.restarts);
    }
    Ok(())
}

/// Waits until all fuse pods have the image, and looks on: one node after the other, one start each.
fn follow(c: &KubeCluster, image: &str, before: &Versions) -> Result<String> {
    // Kubelet starts a container again some moments after its image was changed.
    let again = |pod: &String, v: &Version| before.get(pod).is_none_or(|old| v.restarts > old.restarts);
    let wanted = |v: &Version| v.image == image || v.image == format!("{image}:latest");
    let mut rough = None;
    let took = until("fuse pods with the new image", FOLLOWED, || {
        let now = versions(c)?;
        let away: BTreeSet<&str> = now.values().filter(|v| !v.ready).map(|v| v.node.as_str()).collect();
        let watched = gentle(before, &now).and_then(|()| {
            ensure!(away.len() < 2, "fuse pods of {away:?} are away at the same time");
            Ok(())
        });
        rough = rough.take().or(watched.err());
        Ok(rough.is_some() || now.iter().all(|(pod, v)| v.ready && wanted(v) && again(pod, v)))
    })?;
    if let Some(error) = rough {
        return Err(error);
    }
    let now = versions(c)?;
    let mut order: Vec<(&str, &str)> = now.values().map(|v| (v.started.as_str(), v.node.as_str())).collect();
    order.sort_unstable();
    let changes = order.windows(2).filter(|pair| pair[0].1 != pair[1].1).count();
    ensure!(changes < c.nodes.len(), "fuse pods did not follow node by node: {order:?}");
    Ok(format!(
        "; {} fuse pods followed within {:.0} s, each started again once, node by node",
        now.len(),
        took.as_secs_f64()
    ))
}

/// New volumes use a metanode that was added.
pub fn fourth_metanode(c: &KubeCluster, release: &mut Release<'_>) -> Result<String> {
    let began = Instant::now();
    release.scale_metanodes(4)?;
    c.rolled_out(RELEASE, "statefulset/fs-metanode", PATIENCE * 2)?;
    until("four living metanodes", PATIENCE, || {
        let status = release.ask(&["status"])?;
        let metanodes = status["metanodes"].as_array().context("metanodes")?;
        Ok(metanodes.iter().filter(|m| m["alive"] == true).count() == 4)
    })?;
    let joined = began.elapsed().as_secs_f64();
    c.apply_json(&of_step(claim("fourth", "fusefs", "ReadWriteOnce", "1Gi"), "fourth"))?;
    let volume = Use { claim: "fourth".into(), ..Use::default() };
    let app = App::with(c, "fourth", &c.nodes[0], &volume, &AppJob { step: "fourth", ..AppJob::default() })?;
    app.works(PATIENCE)?;
    let service = c.get("service", RELEASE, "fs-metanode-3")?.context("service of the fourth metanode")?;
    let address = format!("{}:", text(&service["spec"]["clusterIP"]));
    let shown = release.ask(&["volume", "show", &volume_of(c, "fourth")?])?;
    let members = |p: &Value| p["members"].as_array().cloned().unwrap_or_default();
    let partitions = shown["partitions"].as_array().context("partitions")?;
    let there = |p: &&Value| members(p).iter().any(|m| text(&m["addr"]).starts_with(&address));
    let used = partitions.iter().filter(there).count();
    ensure!(used > 0, "no partition of a new volume is on the fourth metanode");
    Ok(format!("joined after {joined:.0} s; {used} of {} partitions of a new volume are there", partitions.len()))
}
