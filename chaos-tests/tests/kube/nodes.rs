//! Nodes that are lost, forgotten and found again, one or all of them.

use super::{
    smoke::CLAIM,
    suite::{PATIENCE, Run, volume_of},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::kube::{
    App, AppJob, KubeCluster, MovingSet, NodePart, OutsideCommand, Release, Use,
    agent::{processes_outside, signal_outside},
    apps::{claim, of_step},
    cluster::{APPS, FUSE, amount, condition, only_on, text, until},
};
use serde_json::Value;
use std::time::{Duration, Instant};

/// By this taint an administrator says that a node's pods do not run any more.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// A node keeps what it had not written when it was fenced, until its administrator removes that
/// (docs/kubernetes/troubleshooting.md). Prints a line for each journal.
const REMOVE_PARKED: &str =
    "find /proc/1/root/var/lib/fusefs-csi/mounts -maxdepth 2 -name 'parked-*' -print -exec rm -r {} +";
/// Files of one loop of the task `churn`.
const CHURN_FILES: u64 = 100;
/// Deleted files that may be left some time after the last one was deleted.
const INODES_SPARE: u64 = 200;

/// The node of the second application is lost and returns.
pub fn run<'a>(run: &mut Run<'a>, release: &Release<'a>, a: &App<'a>, b: &App<'a>) -> Result<()> {
    use OutsideCommand::{Blackout, Off, On, Reboot, Shell};
    run.fault("SIGKILL kubelet while a pod starts", &[a, b], |r| r.tidy("starts", |r| starts(r, &b.node)))?;
    let off = "out-of-service: the machine is off, and returns";
    if run.able(off, &[Off, On]) {
        let (lose, find) = (|| Off.run(&b.node, ""), || On.run(&b.node, ""));
        run.fault(off, &[a], |r| r.tidy("off", |r| out_of_service(r, release, b, "off", lose, find)))?;
    }
    let silent = "out-of-service: only kubelet is silent, and returns";
    if run.able(silent, &[Shell]) {
        let kubelet = run.agent.processes(&b.node, &[NodePart::Kubelet])?;
        let signal = |name| signal_outside(&b.node, name, &kubelet).map(|()| String::new());
        let (lose, find) = (|| signal("STOP"), || signal("CONT"));
        run.fault(silent, &[a], |r| r.tidy("silent", |r| out_of_service(r, release, b, "silent", lose, find)))?;
    }
    let forgotten = "a Node object deleted under live fuse pods, and registered again";
    if run.able(forgotten, &[Shell]) {
        run.fault(forgotten, &[a], |r| forget(r, release, a, b))?;
    }
    let dark = "power cut of the whole cluster, then create and unlink";
    if Blackout.given() || run.able(dark, &[Reboot]) {
        run.fault(dark, &[], |r| blackout(r, release, a, b))?;
    }
    Ok(())
}

/// Waits until the node is registered and its kubelet and agent respond.
fn back(r: &mut Run<'_>, node: &str) -> Result<()> {
    until(&format!("return of {node}"), PATIENCE * 2, || ready(r.cluster, node))?;
    until(&format!("agent of {node}"), PATIENCE * 2, || {
        r.agent.find()?;
        r.agent.sh(node, "true").map(|_| true)
    })
    .map(drop)
}

fn ready(c: &KubeCluster, node: &str) -> Result<bool> {
    Ok(c.get("node", "", node)?.is_some_and(|n| condition(&n, "Ready")))
}

/// A volume for one node leaves a lost node for another one, and comes back to it unattended.
fn out_of_service(
    r: &mut Run<'_>,
    release: &Release<'_>,
    b: &App<'_>,
    step: &str,
    lose: impl FnOnce() -> Result<String>,
    find: impl FnOnce() -> Result<String>,
) -> Result<String> {
    let c = r.cluster;
    let node = &b.node;
    let set = MovingSet::start(c, step, 1, node)?;
    let (synced, mark) = (set.synced()?, b.mark()?);
    lose()?;
    let moved = tainted(c, &set, &synced, node);
    // Whatever came of it, the node returns.
    find()?;
    let returned = back(r, node);
    let freed = c.run(&["taint", "node", node, &format!("{OUT_OF_SERVICE}-")]);
    let moved = moved?;
    returned?;
    freed?;
    release.ready(PATIENCE * 2)?;
    let synced = set.synced()?;
    let began = Instant::now();
    only_on(c, node, || {
        set.restart(0)?;
        set.works(node, &synced)
    })
    .context("the volume on the node that has returned")?;
    let again = began.elapsed().as_secs_f64();
    b.progress(&mark, 5, PATIENCE * 2).with_context(|| b.trouble(&mark))?;
    let parked = r.agent.sh(node, REMOVE_PARKED)?.lines().count();
    Ok(format!(
        "its volume works on the other node {:.0} s after the taint, all synced data there; and on this one again \
         {again:.0} s after its pod was sent back; {parked} parked journals removed by hand",
        moved.as_secs_f64()
    ))
}

fn tainted(c: &KubeCluster, set: &MovingSet<'_>, synced: &[u64], node: &str) -> Result<Duration> {
    until(&format!("{node} is missed"), PATIENCE, || Ok(!ready(c, node)?))?;
    c.run(&["taint", "node", node, &format!("{OUT_OF_SERVICE}=nodeshutdown:NoExecute"), "--overwrite"])?;
    let other = c.nodes.iter().find(|n| *n != node).context("another node")?;
    let moved = set.works(other, synced)?;
    ensure!(!ready(c, node)?, "{node} was back before its volume had moved");
    Ok(moved)
}

/// kubelet dies at three moments of a pod's start.
fn starts(r: &mut Run<'_>, node: &str) -> Result<String> {
    let c = r.cluster;
    let moments: [fn(&KubeCluster, &str) -> Result<bool>; 3] = [placed, attached, served];
    let mut early = 0;
    for (i, moment) in moments.into_iter().enumerate() {
        let name = format!("starts-{i}");
        c.apply_json(&of_step(claim(&name, "fusefs", "ReadWriteOnce", "1Gi"), "starts"))?;
        let volume = Use { claim: name.clone(), ..Use::default() };
        let app = App::with(c, &name, node, &volume, &AppJob { step: "starts", ..AppJob::default() })?;
        until(&format!("moment {i} in the start of {name}"), PATIENCE, || moment(c, &name))?;
        let killed = r.agent.kill(node, &[NodePart::Kubelet])?;
        early += usize::from(c.get("pod", APPS, &name)?.context("pod")?["status"]["phase"] == "Pending");
        r.agent.back(node, &[NodePart::Kubelet], &killed, PATIENCE)?;
        app.works(PATIENCE * 2)?;
    }
    ensure!(early > 0, "each pod ran already when kubelet was killed");
    Ok(format!("when the pod is placed, attached, served: {early} of 3 did not run yet, and all work"))
}

fn placed(c: &KubeCluster, pod: &str) -> Result<bool> {
    Ok(c.get("pod", APPS, pod)?.is_some_and(|p| p["spec"]["nodeName"].is_string()))
}

fn attached(c: &KubeCluster, claim: &str) -> Result<bool> {
    let claim = c.get("persistentvolumeclaim", APPS, claim)?.context("claim")?;
    let volume = text(&claim["spec"]["volumeName"]);
    let of = |a: &Value| a["spec"]["source"]["persistentVolumeName"] == volume && a["status"]["attached"] == true;
    Ok(c.list("volumeattachments", None, "")?.iter().any(of))
}

/// Whether the fuse pod of the claim runs; without fuse pods, whether the volume is attached.
fn served(c: &KubeCluster, claim: &str) -> Result<bool> {
    if c.settings.runtime != "pod" {
        return attached(c, claim);
    }
    let pods = c.list("pods", Some(FUSE), &format!("fusefs.io/claim={claim}"))?;
    Ok(pods.iter().any(|p| p["status"]["phase"] == "Running"))
}

/// The node has no other pods with volumes meanwhile, so what is found there later was left behind.
fn forget<'a>(r: &mut Run<'a>, release: &Release<'_>, a: &App<'a>, b: &App<'a>) -> Result<String> {
    let (c, node) = (r.cluster, &b.node);
    b.delete()?;
    until("end of the volumes of the node", PATIENCE, || {
        Ok(c.get("pod", APPS, &b.name)?.is_none() && r.agent.mounts(node)?.is_empty())
    })?;
    let note = r.tidy("forgotten", |r| forgotten(r, release, node));
    let shared = Use { claim: CLAIM.into(), ..Use::default() };
    App::start(c, &b.name, node, &shared, &a.name)?.works(PATIENCE * 2)?;
    note
}

fn forgotten(r: &mut Run<'_>, release: &Release<'_>, node: &str) -> Result<String> {
    let c = r.cluster;
    let mut apps = vec![];
    for name in ["forgotten-0", "forgotten-1"] {
        c.apply_json(&of_step(claim(name, "fusefs", "ReadWriteMany", "1Gi"), "forgotten"))?;
        let volume = Use { claim: name.into(), ..Use::default() };
        // It only appends. Other writes may wait in a journal when the node loses the volume, and stay there.
        let job = AppJob { task: "moving", step: "forgotten", ..AppJob::default() };
        apps.push(App::with(c, name, node, &volume, &job)?);
    }
    apps.iter().try_for_each(|app| app.works(PATIENCE).map(drop))?;
    let uid =
        |c: &KubeCluster| Ok::<_, anyhow::Error>(text(&c.get("node", "", node)?.context("node")?["metadata"]["uid"]));
    let old = uid(c)?;
    c.run(&["delete", "node", node])?;
    // Kubernetes waits for the node for 40 s, and deletes its pods then.
    let gone = until("end of the pods of a node that does not exist", PATIENCE * 3, || {
        Ok(c.list("pods", Some(APPS), "step=forgotten")?.is_empty())
    });
    // kubelet registers its node when it starts, and its service manager starts it.
    signal_outside(node, "KILL", &processes_outside(node, NodePart::Kubelet)?)?;
    back(r, node)?;
    let gone = gone?;
    ensure!(uid(c)? != old, "{node} was not registered anew");
    release.ready(PATIENCE * 2)?;
    Ok(format!("2 volumes in use; their pods were gone from the API after {:.0} s", gone.as_secs_f64()))
}

/// Everything goes off at once. Then the applications go on with what they had synced, and deleted files are freed
/// although the sessions from before the cut have no client any more.
fn blackout<'a>(r: &mut Run<'a>, release: &Release<'_>, a: &App<'a>, b: &App<'a>) -> Result<String> {
    let c = r.cluster;
    let marks = [(a, a.mark()?), (b, b.mark()?)];
    let began = Instant::now();
    cut(c)?;
    for node in &c.nodes {
        back(r, node)?;
    }
    for (app, mark) in &marks {
        app.progress(mark, 5, PATIENCE * 3).with_context(|| app.trouble(mark))?;
        let said = app.since(mark)?;
        ensure!(said.restarted, "{} ran on, so its node was not off", app.name);
        let lost = said.errors.iter().find(|e| e.starts_with("ERROR synced-data"));
        ensure!(lost.is_none(), "{}: {lost:?}", app.name);
    }
    let works = began.elapsed().as_secs_f64();
    release.ready(PATIENCE * 2)?;
    let freed = r.tidy("churn", |r| churn(r.cluster, release, &a.node))?;
    Ok(format!("both pods write again after {works:.0} s unattended, synced data intact; {freed}"))
}

/// Cuts the power of everything, or at least of both nodes, which have all of fusefs.
fn cut(c: &KubeCluster) -> Result<()> {
    if OutsideCommand::Blackout.given() {
        return OutsideCommand::Blackout.run("", "").map(drop);
    }
    std::thread::scope(|scope| {
        let cuts: Vec<_> =
            c.nodes.iter().map(|node| scope.spawn(move || OutsideCommand::Reboot.run(node, ""))).collect();
        cuts.into_iter().try_for_each(|cut| cut.join().expect("no panic").map(drop))
    })
}

fn churn(c: &KubeCluster, release: &Release<'_>, node: &str) -> Result<String> {
    let seconds = amount("FUSEFS_KUBE_CHURN_SECONDS", 600);
    let volume = volume_of(c, CLAIM)?;
    let before = inodes(release, &volume)?;
    let shared = Use { claim: CLAIM.into(), ..Use::default() };
    let job = AppJob { task: "churn", amounts: &[("ENDS_AFTER", seconds)], step: "churn", ..AppJob::default() };
    let app = App::with(c, "churn", node, &shared, &job)?;
    let mut most = before;
    app.finish(Duration::from_secs(seconds) + PATIENCE * 2, || {
        most = most.max(inodes(release, &volume)?);
        Ok(())
    })?;
    let made = app.since(&app.mark()?)?.loops * CHURN_FILES;
    ensure!(made > 10 * INODES_SPARE, "{made} files are too few to see whether they are freed");
    let mut left = 0;
    let freed = until("end of deleted files", PATIENCE, || {
        left = inodes(release, &volume)?;
        Ok(left <= before + INODES_SPARE)
    });
    freed.with_context(|| format!("{before} inodes before, {left} after {made} files were made and deleted"))?;
    Ok(format!("{made} files made and deleted in {seconds} s: at most {most} inodes at a time, {left} in the end"))
}

/// Inodes of a volume, with those that have no name any more.
fn inodes(release: &Release<'_>, volume: &str) -> Result<u64> {
    let shown = release.ask(&["volume", "show", volume])?;
    let partitions = shown["partitions"].as_array().context("partitions")?;
    let count = |p: &Value| p["inodes"].as_u64().with_context(|| format!("partition {} does not answer", p["id"]));
    partitions.iter().map(count).sum()
}
