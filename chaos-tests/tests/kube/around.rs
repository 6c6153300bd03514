//! What volumes need around them: object store, its keys, the API server.

use super::suite::{PATIENCE, Run};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::kube::{
    App, AppJob, KubeCluster, NodePart, OutsideCommand, Release, Use,
    agent::{processes_outside, signal_outside},
    apps::{claim, of_step},
    cluster::{APPS, text, until},
    deploy::{SPARE, s3_server},
};
use serde_json::Value;
use std::time::{Duration, Instant};

/// How long the object store is away.
const STORE_AWAY: Duration = Duration::from_secs(120);
/// Size of the blocks that a pod writes meanwhile: too large for the metanodes.
const BLOCK_MIB: u64 = 4;
/// kubelet gives a changed Secret to a running pod within a minute or two. The provisioner's pauses grow to minutes.
const SLOW: Duration = Duration::from_secs(360);

/// Each of them goes away, or wrong, once.
pub fn run<'a>(run: &mut Run<'a>, release: &Release<'a>, a: &App<'a>, b: &App<'a>) -> Result<()> {
    let apps = [a, b];
    run.fault("object store away for two minutes", &apps, |r| {
        r.tidy("store", |r| store_away(r.cluster, release, &b.node))
    })?;
    run.fault("a store with wrong keys", &apps, |r| r.tidy(SPARE, |r| wrong_keys(r.cluster, release)))?;
    let fault = "API server away while node plugin, keeper and fuse pod die";
    if run.able(fault, &[OutsideCommand::ApiOff, OutsideCommand::ApiOn, OutsideCommand::Shell]) {
        run.fault(fault, &apps, |r| api_away(r.cluster, &b.node))?;
    }
    Ok(())
}

fn store_away(c: &KubeCluster, release: &Release<'_>, node: &str) -> Result<String> {
    c.apply_json(&of_step(claim("store", "fusefs", "ReadWriteOnce", "1Gi"), "store"))?;
    let volume = Use { claim: "store".into(), ..Use::default() };
    let job = AppJob { task: "blocks", amounts: &[("MIB", BLOCK_MIB)], step: "store", ..AppJob::default() };
    let blocks = App::with(c, "blocks", node, &volume, &job)?;
    blocks.works(PATIENCE)?;
    let mark = blocks.mark()?;
    c.run(&["delete", "pod", "s3", "-n", APPS])?;
    let began = Instant::now();
    let told = until("word of the missing store in the status", STORE_AWAY, || {
        let status = release.ask(&["status"])?;
        Ok(status["faults"].as_array().is_some_and(|all| all.iter().any(|fault| fault["key"] == "store")))
    });
    std::thread::sleep(STORE_AWAY.saturating_sub(began.elapsed()));
    s3_server(c)?;
    let told = told?;
    blocks.progress(&mark, 5, PATIENCE).with_context(|| blocks.trouble(&mark))?;
    let said = blocks.since(&mark)?;
    ensure!(said.errors.is_empty(), "{:?}", said.errors);
    let waited = said.longest.0;
    ensure!(waited > STORE_AWAY / 2, "a pod wrote {BLOCK_MIB} MiB within {waited:?}: the store was not away");
    Ok(format!(
        "a pod with blocks of {BLOCK_MIB} MiB waited {:.0} s without an error; status names the store after {:.0} s",
        waited.as_secs_f64(),
        told.as_secs_f64()
    ))
}

/// A new volume is refused while the masters have wrong keys, and made as soon as they have the right ones.
fn wrong_keys(c: &KubeCluster, release: &Release<'_>) -> Result<String> {
    release.spare_key(Some("wrong"))?;
    let refused = refused(c, release);
    release.spare_key(None)?;
    let said = refused?;
    until("a probe with the right keys", SLOW, || usable(release))?;
    let made = until("the volume that had waited for the keys", SLOW, || {
        Ok(c.get("persistentvolumeclaim", APPS, SPARE)?.context("claim")?["status"]["phase"] == "Bound")
    })?;
    Ok(format!("event of the claim: \"{said}\"; with the right keys it is bound after {:.0} s", made.as_secs_f64()))
}

fn refused(c: &KubeCluster, release: &Release<'_>) -> Result<String> {
    until("a probe with the wrong keys", SLOW, || usable(release).map(|usable| !usable))?;
    c.apply_json(&of_step(claim(SPARE, SPARE, "ReadWriteOnce", "1Gi"), SPARE))?;
    let mut said = None;
    until("an event that names the store", PATIENCE, || {
        let events = c.list("events", Some(APPS), "")?;
        let about = |e: &&Value| e["involvedObject"]["name"] == SPARE && e["type"] == "Warning";
        // What comes before is the provisioner's own, and what follows names each check that failed.
        let reason = |e: &Value| Some(text(&e["message"]).split_once("cannot be used: ")?.1.replace(['|', '\n'], " "));
        said = events.iter().filter(about).find_map(reason);
        Ok(said.is_some())
    })?;
    said.context("an event")
}

/// Whether the masters can use the spare store.
fn usable(release: &Release<'_>) -> Result<bool> {
    let store = release.ask(&["store", "probe", SPARE])?;
    let checks = store["probe"].as_array().context("checks")?;
    Ok(checks.iter().all(|check| check["ok"] == true || check["required"] == false))
}

/// Three parts of a node die one after the other, and kubelet alone starts them again.
fn api_away(c: &KubeCluster, node: &str) -> Result<String> {
    let last = if c.settings.runtime == "pod" { NodePart::Supervisor } else { NodePart::Mountd };
    let with_etcd = OutsideCommand::EtcdOff.given() && OutsideCommand::EtcdOn.given();
    let etcd = |command: OutsideCommand| if with_etcd { command.run("", "").map(drop) } else { Ok(()) };
    OutsideCommand::ApiOff.run("", "")?;
    let parts = [NodePart::Plugin, NodePart::Keeper, last];
    let killed = etcd(OutsideCommand::EtcdOff).and_then(|()| parts.iter().try_for_each(|part| kill(c, node, *part)));
    let started = etcd(OutsideCommand::EtcdOn);
    OutsideCommand::ApiOn.run("", "")?;
    killed.and(started)?;
    let took = until("API server", PATIENCE, || c.run(&["get", "--raw", "/readyz"]).map(|_| true))?;
    let away = if with_etcd { "etcd and API server" } else { "API server (etcd ran on)" };
    Ok(format!("each was back before the next one died; {away} back after {:.0} s", took.as_secs_f64()))
}

fn kill(c: &KubeCluster, node: &str, part: NodePart) -> Result<()> {
    let old = processes_outside(node, part)?;
    signal_outside(node, "KILL", &old)?;
    until(&format!("another {} on {node}", part.describe()), PATIENCE, || {
        let now = processes_outside(node, part)?;
        Ok(now.iter().any(|p| old.iter().all(|o| o.pid != p.pid)))
    })?;
    ensure!(c.run(&["get", "--raw", "/readyz"]).is_err(), "the API server answers");
    Ok(())
}
