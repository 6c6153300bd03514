//! Runtime `mountd`: the mount hosts are children of one unprivileged daemon on the node (bare hosts, Nomad, a
//! DaemonSet in Kubernetes) instead of a pod each. Everything else is as in the runtime `pod`.
//!
//! The two sides agree through a directory: the node plugin makes `VOLUME-HASH/`, and the daemon runs `fusefs fuse-pod`
//! in it as long as it exists. So neither has to repeat anything after a restart.

use super::pod::{HostFinder, dial::SOCKET};
use crate::node::paths::hashed;
use async_trait::async_trait;
use nix::unistd::{Gid, Uid};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashSet},
    ffi::OsString,
    fs::{DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// Between two looks of the daemon at the directory. A new mount waits up to this long for its host.
const LOOK: Duration = Duration::from_millis(20);
/// A process that ends this soon after its start is started again only after [`AGAIN`].
const STEADY: Duration = Duration::from_secs(1);
/// See [`STEADY`].
const AGAIN: Duration = Duration::from_millis(500);

/// The plugin's side. The name of a volume's directory is the volume's [`super::MountSpec::key`].
#[derive(Clone, Debug)]
pub struct HostDirs {
    root: PathBuf,
    owner: (Uid, Gid),
    /// Directories that were not wanted at the last [`HostFinder::collect`].
    unwanted: Arc<Mutex<HashSet<String>>>,
}

impl HostDirs {
    /// Makes the directory (0755: the daemon lists it). The directories in it will belong to `owner`, the daemon's
    /// user.
    pub fn new(root: &Path, owner: (u32, u32)) -> io::Result<HostDirs> {
        DirBuilder::new().recursive(true).mode(0o755).create(root)?;
        Ok(HostDirs {
            root: root.to_owned(),
            owner: (Uid::from_raw(owner.0), Gid::from_raw(owner.1)),
            unwanted: Arc::default(),
        })
    }
}

#[async_trait]
impl HostFinder for HostDirs {
    async fn find(&self, volume: &str) -> Result<Option<PathBuf>, String> {
        let name = hashed(volume.as_bytes());
        let dir = self.root.join(&name);
        let made = match DirBuilder::new().mode(0o700).create(&dir) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
            // Also one that exists: the plugin that made it may have been killed before it gave it away.
            _ => lchown(&dir, Some(self.owner.0.as_raw()), Some(self.owner.1.as_raw())),
        };
        made.map_err(|e| format!("{}: {e}", dir.display()))?;
        Ok(Some(Path::new(&name).join(SOCKET)))
    }

    async fn release(&self, volume: &str) {
        self.remove(&hashed(volume.as_bytes()));
    }

    async fn collect(&self, wanted: &HashSet<String>) {
        let there = names(&self.root).unwrap_or_default(); // the next call looks again
        let there = there.into_iter().filter_map(|n| n.into_string().ok());
        let unwanted: HashSet<String> = there.filter(|n| !wanted.contains(n)).collect();
        let before = std::mem::replace(&mut *self.unwanted.lock(), unwanted.clone());
        unwanted.intersection(&before).for_each(|name| self.remove(name));
    }
}

impl HostDirs {
    fn remove(&self, name: &str) {
        let dir = self.root.join(name);
        if let Err(error) = std::fs::remove_dir_all(&dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, dir = %dir.display(), "the process that served a volume stays");
        }
    }
}

/// One process of the daemon.
struct Host {
    child: Child,
    since: Instant,
    /// Its directory. Another one may have the name by now: while the daemon waits for the end of a process, it does
    /// not look.
    dir: File,
}

impl Host {
    /// Whether its directory was removed.
    fn is_left(&self) -> bool {
        self.dir.metadata().is_ok_and(|dir| dir.nlink() == 0)
    }
}

/// The daemon: runs one `fusefs fuse-pod` for each directory below `root`, until `stop` returns true. The mounts
/// outlive it: the node plugin holds them.
/// It kills its hosts at once, so unlike fuse pods they do not first commit changes or return delegations.
pub fn serve(root: &Path, program: &Path, common: &[OsString], stop: impl Fn() -> bool) -> io::Result<()> {
    let (mut hosts, mut wait) = (BTreeMap::<OsString, Host>::new(), BTreeMap::<OsString, Instant>::new());
    while !stop() {
        let wanted = names(root)?;
        for (name, mut host) in hosts.extract_if(.., |name, host| !wanted.contains(name) || host.is_left()) {
            let _ = host.child.kill(); // it may have ended
            let _ = host.child.wait();
            tracing::info!(?name, "let go");
        }
        for (name, host) in hosts.extract_if(.., |_, host| !matches!(host.child.try_wait(), Ok(None))) {
            let pause = if host.since.elapsed() < STEADY { AGAIN } else { Duration::ZERO };
            tracing::warn!(?name, "the process ended; it is started again");
            wait.insert(name, Instant::now() + pause);
        }
        wait.retain(|name, at| wanted.contains(name) && *at > Instant::now());
        let mut failed = Vec::new();
        for name in wanted.into_iter().filter(|n| !wait.contains_key(n)) {
            if let std::collections::btree_map::Entry::Vacant(free) = hosts.entry(name) {
                let path = root.join(free.key());
                // Without a right to read: it may not belong to this user yet.
                let dir = match File::options().read(true).custom_flags(libc::O_PATH).open(&path) {
                    Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
                    other => other?,
                };
                match start(&path, program, common) {
                    Ok(child) => _ = free.insert(Host { child, since: Instant::now(), dir }),
                    // The node may have no process left. The other volumes keep theirs.
                    Err(error) => {
                        tracing::warn!(%error, dir = %path.display(), "no process can be started; it is tried again");
                        failed.push((free.into_key(), Instant::now() + AGAIN));
                    }
                }
            }
        }
        wait.extend(failed);
        super::pause(LOOK);
    }
    for mut host in hosts.into_values() {
        let _ = host.child.kill();
        let _ = host.child.wait();
    }
    Ok(())
}

fn names(root: &Path) -> io::Result<Vec<OsString>> {
    match std::fs::read_dir(root) {
        Ok(entries) => Ok(entries.filter_map(|e| e.ok()).map(|e| e.file_name()).collect()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()), // the plugin has not made it yet
        Err(e) => Err(e),
    }
}

fn start(runtime: &Path, program: &Path, common: &[OsString]) -> io::Result<Child> {
    // The host ends when its input does, so with the daemon. Without a daemon nothing would restart it, and it would
    // keep the next host out of its directory.
    Command::new(program).arg("fuse-pod").arg("--runtime").arg(runtime).args(common).stdin(Stdio::piped()).spawn()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_cannot_be_started_does_not_end_the_daemon() {
        let (dir, looks) = (tempfile::tempdir().unwrap(), std::cell::Cell::new(0));
        std::fs::create_dir(dir.path().join("volume")).unwrap();
        let stop = || looks.replace(looks.get() + 1) > 2;
        serve(dir.path(), &dir.path().join("no-program"), &[], stop).unwrap();
    }

    #[test]
    fn a_directory_that_has_the_name_of_a_removed_one_gets_a_process_of_its_own() {
        use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
        let dir = tempfile::tempdir().unwrap();
        let (root, program) = (dir.path().join("hosts"), dir.path().join("host"));
        // A shell writes the program: a file that this process has open for writing cannot be started.
        let script = "#!/bin/sh\n: >\"$3/here\"\nread end\n";
        let write = r#"printf %s "$1" >"$0" && chmod 755 "$0""#;
        assert!(Command::new("sh").arg("-c").arg(write).arg(&program).arg(script).status().unwrap().success());
        let (stop, volume) = (AtomicBool::new(false), root.join("volume"));
        let served = || {
            (0..1000).any(|_| {
                crate::runtime::pause(LOOK);
                volume.join("here").exists()
            })
        };
        std::thread::scope(|threads| {
            let daemon = threads.spawn(|| serve(&root, &program, &[], || stop.load(SeqCst)));
            let (make, remove) = (|| std::fs::create_dir_all(&volume), || std::fs::remove_dir_all(&volume));
            let all = (0..3).all(|_| make().is_ok() && served() && remove().is_ok());
            stop.store(true, SeqCst); // before a failure, or the test would never end
            assert!(all);
            daemon.join().unwrap().unwrap();
        });
    }
}
