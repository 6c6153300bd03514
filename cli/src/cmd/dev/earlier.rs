//! Mounts that outlived a killed `fusefs dev` and wait for its cluster. The same command resumes such a mount. Another
//! command ends it if it is in the way; its journal stays for the next mount of its volume.
//!
//! Nothing here touches a mount: the request would wait for the servers of this very process.

use super::{arguments, processes::is_locked};
use crate::args::{DevArgs, MountArgs};
use anyhow::{Context, Result, ensure};
use fusefs_local_cluster::ClusterDir;
use fusefs_mount_host::{
    control,
    dirs::{self, places},
    items::{ClientRecord, Phase, names},
    keeper::{Channel, KeptItem},
    point::{self, FoundMount, Unmounter},
    sys,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    collections::BTreeSet,
    os::fd::AsFd,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, interval};

/// How long killed processes may take to end, and a restarted client to serve.
const PATIENCE: Duration = Duration::from_secs(60);
/// Between two looks at them.
const LOOK: Duration = Duration::from_millis(50);

/// A mount that a `fusefs dev` has made.
struct EarlierMount {
    runtime: PathBuf,
    spec: MountArgs,
    data_dir: PathBuf,
    /// It lies at its mount point: it was neither unmounted nor detached.
    attached: bool,
}

/// The mount point of the fusefs at a path, dead or alive.
pub fn mounted_at(path: &Path) -> Option<PathBuf> {
    match point::find_mount(path) {
        Ok(FoundMount::Ours(point)) => Some(point),
        _ => None,
    }
}

/// Ends the mounts that this command cannot resume, and that have its data directory or its mount point.
pub async fn clear(a: &DevArgs, dir: &ClusterDir) -> Result<()> {
    let point = point_of(a);
    for mount in all(&point) {
        let abandoned_here = || mount.spec.mountpoint == point && !is_locked(&mount.data_dir.join("lock"));
        if !mount.fits(a, dir) && (mount.data_dir == dir.root() || abandoned_here()) {
            mount.end().await?;
        }
    }
    Ok(())
}

/// Waits until the mount of the same command serves again. False = there is none, or it could not continue and is gone.
pub async fn resume(a: &DevArgs, dir: &ClusterDir) -> Result<bool> {
    let Some(mount) = all(&point_of(a)).into_iter().find(|mount| mount.fits(a, dir)) else { return Ok(false) };
    let (deadline, mut every) = (Instant::now() + PATIENCE, interval(LOOK));
    loop {
        let client = item(&mount.runtime, names::CLIENT).and_then(|item| ClientRecord::decode(&item.bytes));
        match client.filter(ClientRecord::alive).map(|client| client.phase) {
            Some(Phase::Serving) => return Ok(true),
            Some(Phase::Starting) | None if mount.responds() && Instant::now() < deadline => every.tick().await,
            _ => return mount.end().await.map(|()| false),
        };
    }
}

/// Whether there is a mount that this command would resume.
pub fn waits(a: &DevArgs, dir: &ClusterDir) -> bool {
    all(&point_of(a)).iter().any(|mount| mount.fits(a, dir))
}

fn point_of(a: &DevArgs) -> PathBuf {
    let path = &a.mountpoint;
    mounted_at(path).or_else(|| path.canonicalize().ok()).unwrap_or_else(|| point::untouched_point(path))
}

/// Those of this user that are mounted anywhere, and those that were detached from `here`.
fn all(here: &Path) -> Vec<EarlierMount> {
    let mounted: BTreeSet<PathBuf> = point::own_points().into_iter().collect();
    let mut found = Vec::new();
    for point in mounted.iter().map(PathBuf::as_path).chain([here]).collect::<BTreeSet<_>>() {
        let newest_first = dirs::find(point).into_iter().rev().enumerate();
        found.extend(newest_first.filter_map(|(n, at)| EarlierMount::read(at, n == 0 && mounted.contains(point))));
    }
    found
}

fn item(runtime: &Path, name: &str) -> Option<KeptItem> {
    let ask = |socket: PathBuf| Channel::connect(&socket).and_then(|holder| holder.get(name)).ok().flatten();
    ask(dirs::keeper_socket(runtime)).or_else(|| ask(dirs::supervisor_socket(runtime)))
}

impl EarlierMount {
    fn read(runtime: PathBuf, on_top: bool) -> Option<EarlierMount> {
        let spec: MountArgs = serde_json::from_slice(&item(&runtime, names::SPEC)?.bytes).ok()?;
        let data_dir = arguments::data_dir_of(&spec)?.to_owned();
        let connected = item(&runtime, names::FUSE)?.fd.is_some_and(|fd| !sys::connection_gone(fd.as_fd()));
        Some(EarlierMount { runtime, spec, data_dir, attached: on_top && connected })
    }

    /// Whether this command would make the same mount. Without the journal, the data directory is a new one under the
    /// old name.
    fn fits(&self, a: &DevArgs, dir: &ClusterDir) -> bool {
        self.attached
            && self.data_dir == dir.root()
            && self.spec.volume == a.volume
            && self.spec.mountpoint == point_of(a)
            && arguments::flags(&self.spec.options).ok() == arguments::flags(&a.options).ok()
            && places::owner(&arguments::state_dir(dir.root(), &a.volume)).is_some()
    }

    fn responds(&self) -> bool {
        dirs::find(&self.spec.mountpoint).contains(&self.runtime)
    }

    /// Kills its processes and detaches it. An unmount would not do: its cluster may never return.
    async fn end(&self) -> Result<()> {
        let point = &self.spec.mountpoint;
        eprintln!("a mount of an earlier run lies at {} and cannot be resumed: ending it", point.display());
        let (deadline, mut every) = (Instant::now() + PATIENCE, interval(LOOK));
        while self.responds() {
            ensure!(Instant::now() < deadline, "the processes of the mount at {} do not end", point.display());
            let found = control::processes(&self.runtime);
            let pids = [found.keeper, found.supervisor, found.client].into_iter().flatten();
            // 0 stands for a process in another namespace, and to kill(2) for this process group.
            let pids: Vec<i32> = pids.filter_map(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0).collect();
            // They restart each other, so all are stopped first.
            for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
                for pid in &pids {
                    let _ = kill(Pid::from_raw(*pid), signal); // it may have ended
                }
            }
            every.tick().await;
        }
        if self.attached && mounted_at(point).is_some() {
            Unmounter::new(point).detach().with_context(|| format!("detaching {}", point.display()))?;
        }
        Ok(())
    }
}
