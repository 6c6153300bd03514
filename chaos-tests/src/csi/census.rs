//! Counts what is there: mounts, processes, sockets, files and objects.

use super::{
    daemon::Daemon,
    holders::{RUNTIME, entries},
    mounts::of_node,
    namespace::Namespace,
    process::Rig,
};
use crate::{replay::nemesis::pause, stack::eventually};
use anyhow::{Result, ensure};
use std::{collections::BTreeSet, fs, path::Path, time::Duration};

/// How long the last flush, the end of processes and the collection of objects may take.
const PATIENCE: Duration = Duration::from_secs(60);
/// How often open files are counted; the smallest number is taken.
const LOOKS: usize = 20;

/// Checks that nothing is mounted twice on a node; returns the number of its mounts.
pub fn nothing_stacked(node: &Namespace) -> Result<usize> {
    let lines = node.mounts()?;
    let points: BTreeSet<_> = lines.iter().map(|l| &l.point).collect();
    ensure!(points.len() == lines.len(), "stacked mounts: {lines:#?}");
    Ok(lines.len())
}

/// Open files of plugins, node keepers and mountds at rest: the fewest that were seen within a while, because a daemon
/// holds the connection of a completed call for a moment more.
pub fn fds(rig: &Rig) -> Result<Vec<usize>> {
    let look = || -> Result<Vec<usize>> { rig.daemons().into_iter().map(Daemon::fds).collect() };
    let mut fewest = look()?;
    for _ in 0..LOOKS {
        pause(Duration::from_millis(50));
        let now = look()?;
        fewest.iter_mut().zip(now).for_each(|(least, n)| *least = n.min(*least));
    }
    Ok(fewest)
}

/// Checks that nothing is left after the last volume was deleted; returns the counts in words.
pub fn nothing_left(rig: &Rig, fds_before: &[usize]) -> Result<String> {
    for node in &rig.nodes {
        let mounts = node.namespace.mounts()?;
        ensure!(mounts.is_empty(), "left on {}: {mounts:#?}", node.name);
        eventually(PATIENCE, || {
            let left = of_node(&node.namespace, &node.state.join("mounts"));
            ensure!(
                left.is_empty(),
                "processes left on {}: {:?}",
                node.name,
                left.iter().map(describe).collect::<Vec<_>>()
            );
            let sockets = entries(&node.namespace.path(Path::new(RUNTIME)));
            ensure!(sockets.is_empty(), "left in {RUNTIME}: {sockets:?}");
            let records = entries(&node.state.join("records"));
            ensure!(records.is_empty(), "records left: {records:?}");
            let journals: Vec<_> = entries(&node.state.join("mounts"));
            ensure!(journals.is_empty(), "state of mounts left: {journals:?}");
            if let Some(handed) = &node.handed {
                let (served, kept) = (handed.served(), handed.kept()?);
                ensure!(served.is_empty() && kept.is_empty(), "left on {}: {served:?} {kept:?}", node.name);
            }
            for dir in ["pods", "plugins/kubernetes.io/csi/csi.fusefs.io"] {
                let left = entries(&node.kubelet.join(dir));
                ensure!(left.is_empty(), "left below kubelet's directory: {left:?}");
            }
            Ok(true)
        })?;
    }
    let own = fs::read_to_string("/proc/self/mountinfo")?;
    let root = rig.stack.tmp().display().to_string();
    ensure!(!own.lines().any(|l| l.contains(&root) && l.contains(" fusefs\\043")), "mounts came out of the namespaces");
    eventually(PATIENCE, || {
        let now = fds(rig)?;
        ensure!(
            now.iter().zip(fds_before).all(|(n, b)| n <= b),
            "open files of the daemons: {fds_before:?} before, {now:?} now"
        );
        Ok(true)
    })?;
    eventually(PATIENCE, || {
        let objects = rig.stack.objects()?;
        ensure!(objects.is_empty(), "{} objects left: {:?}", objects.len(), &objects[..objects.len().min(5)]);
        Ok(true)
    })?;
    let pid1: usize = rig.nodes.iter().map(|n| of_node(&n.namespace, &n.state.join("mounts")).len()).sum();
    Ok(format!(
        "0 mounts, {pid1} processes, 0 sockets, 0 records, 0 journals, 0 objects; open files not above {fds_before:?}"
    ))
}

fn describe(pid: &u32) -> String {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    format!("{pid} {}", String::from_utf8_lossy(&line).replace('\0', " "))
}
