//! Copies of a mount that its unmount does not reach: a container that was started meanwhile has one in its own mount
//! namespace, and a bind mount is one, too. The kernel connection ends with the last of them.

use super::mountinfo;
use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    poll::{PollFd, PollFlags, PollTimeout, poll},
};
use std::{
    collections::BTreeSet,
    fmt, fs, io,
    os::fd::AsFd,
    path::{Path, PathBuf},
    time::Duration,
};

/// How long the kernel connection may take to end after an unmount.
const PATIENCE: Duration = Duration::from_secs(1);

/// A process that sees a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The first process of its mount namespace that was found.
    pub pid: u32,
    /// Its command.
    pub name: String,
    /// Where it sees the mount.
    pub point: PathBuf,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} ({}) at {}", self.pid, self.name, self.point.display())
    }
}

/// Number of the file system (`major:minor`) that is mounted at a path. Never touches the mount.
pub fn device(point: &Path) -> Option<String> {
    Some(mountinfo::at(&mountinfo::read().ok()?, point)?.device.clone())
}

/// Processes that see a copy of a mount, one for each mount namespace, as far as this process may look.
pub fn holders(device: &str) -> Vec<Holder> {
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    for process in processes {
        let Some(pid) = process.file_name().to_str().and_then(|n| n.parse().ok()) else { continue };
        let at = process.path();
        let Ok(namespace) = fs::read_link(at.join("ns/mnt")) else { continue };
        if seen.contains(&namespace) {
            continue;
        }
        let lines = fs::read(at.join("mountinfo")).map(|text| mountinfo::parse(&text)).unwrap_or_default();
        if lines.is_empty() {
            continue; // a thread of the kernel: newer ones see no mounts, and others in their namespace do
        }
        seen.insert(namespace);
        if let Some(line) = lines.into_iter().find(|l| l.device == device) {
            let name = fs::read_to_string(at.join("comm")).unwrap_or_default().trim().to_owned();
            found.push(Holder { pid, name, point: line.point });
        }
    }
    found
}

/// Blocks until the mount has gone from `point`.
pub fn wait_unmounted(point: &Path, device: &str) -> io::Result<()> {
    let table = fs::File::open("/proc/self/mountinfo")?;
    // Another mount may lie on top of it.
    while mountinfo::read()?.iter().any(|line| line.point == point && line.device == device) {
        // The kernel reports every change of the table.
        match poll(&mut [PollFd::new(table.as_fd(), PollFlags::POLLPRI)], PollTimeout::NONE) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(e) => return Err(e.into()),
        }
    }
    Ok(())
}

/// Where the kernel shows its FUSE connections.
const CONNECTIONS: &str = "/sys/fs/fuse/connections";

/// Ends the kernel connection of a mount: processes that still use a copy get errors from now on.
pub fn abort(device: &str) -> io::Result<()> {
    let number = device.split(':').nth(1).ok_or(io::ErrorKind::InvalidInput)?;
    let file = Path::new(CONNECTIONS).join(number).join("abort");
    match fs::write(&file, "1") {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }
    // An init process mounts this file system; a container may have none.
    mount(Some("none"), CONNECTIONS, Some("fusectl"), MsFlags::empty(), None::<&str>)?;
    let written = fs::write(&file, "1");
    umount2(CONNECTIONS, MntFlags::MNT_DETACH)?;
    written
}

/// Watches over a mount that this process serves by itself.
pub struct Watch {
    point: PathBuf,
    device: String,
}

impl Watch {
    /// Of the mount at `point`.
    pub fn new(point: &Path) -> Watch {
        Watch { point: point.into(), device: device(point).unwrap_or_default() }
    }

    /// Returns when the mount has gone from its mount point, no matter which process unmounted it.
    pub async fn unmounted(&self) {
        let (tx, rx) = tokio::sync::oneshot::channel();
        let (point, device) = (self.point.clone(), self.device.clone());
        // A thread, not a blocking task: the runtime would wait for such a task when it shuts down.
        let started = std::thread::Builder::new().name("unmounted".into()).spawn(move || {
            if wait_unmounted(&point, &device).is_ok() {
                let _ = tx.send(()); // the mount may have ended
            }
        });
        if started.is_err() || rx.await.is_err() {
            std::future::pending().await // without copies the kernel connection ends, and the caller notices that
        }
    }

    /// Ends the kernel connection, even while processes use it.
    pub fn cut(&self) {
        if let Err(error) = abort(&self.device) {
            tracing::warn!(%error, "the kernel connection cannot be ended; it stays open until its last user ends");
        }
    }

    /// After the unmount: looks for processes that see a copy, and then ends the kernel connection and returns. Without
    /// copies it does not return: a detached mount works until its last file is closed.
    pub async fn end(&self) {
        let mut every = tokio::time::interval(PATIENCE);
        every.tick().await;
        loop {
            every.tick().await;
            let found = holders(&self.device);
            if found.is_empty() {
                continue;
            }
            let names: Vec<String> = found.iter().map(ToString::to_string).collect();
            eprintln!("fusefs: unmounted; a copy of the mount ends now, too: {}", names.join(", "));
            match abort(&self.device) {
                Ok(()) => return,
                Err(error) => tracing::warn!(%error, "the copy cannot be ended; it is served until its last user ends"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_sees_its_own_mounts() {
        let proc = device(Path::new("/proc")).unwrap(); // in a chroot, / is no mount point
        let own = fs::read_link("/proc/self/ns/mnt").unwrap();
        let found = holders(&proc);
        let namespace = |h: &Holder| fs::read_link(format!("/proc/{}/ns/mnt", h.pid)).ok();
        assert_eq!(found.iter().filter(|h| namespace(h).as_ref() == Some(&own)).count(), 1, "{found:?}");
        assert!(holders("0:0").is_empty());
        wait_unmounted(Path::new("/proc"), "0:0").unwrap();
    }
}
