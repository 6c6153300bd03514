//! Default mounts that pause with acknowledged changes that no metanode has received, while another mount works in the
//! same directory.

#![cfg(target_os = "linux")]

use crate::delegations::{burst, is_delegated, judge, total};
use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{MountedClient, Stack, eventually},
};
use fusefs_local_cluster::Shape;
use fusefs_mount_host::control::Processes;
use nix::sys::signal::Signal;
use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind},
    os::{
        fd::AsRawFd,
        unix::fs::{PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);
const RECALLS: &str = "fusefs_call_backs_total";

/// One metanode, and a volume.
fn cluster() -> Result<Stack> {
    let stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home"])?;
    Ok(stack)
}

fn two_mounts(mut stack: Stack) -> Result<Stack> {
    for _ in 0..2 {
        stack.mount_supervised("home", &["--no-protect"], &[])?;
    }
    Ok(stack)
}

fn signal_metanode(stack: &Stack, signal: Signal) -> Result<()> {
    stack.servers.metanodes[0].signal(signal)
}

fn joined<T>(worker: JoinHandle<T>) -> Result<T> {
    eventually(SOON, || Ok(worker.is_finished())).context("an application hangs")?;
    worker.join().map_err(|_| anyhow::anyhow!("an application panicked"))
}

/// Mount 0, frozen.
pub struct Paused<T> {
    pub processes: Processes,
    /// Its directory, and the same in mount 1.
    here: PathBuf,
    pub there: PathBuf,
    /// What its application has returned.
    kept: T,
}

/// Has mount 0 acknowledge `work` while the metanode is stopped, and freezes it. `prepare` is durable before that.
/// The metanode stays stopped. A busy machine may miss the half second in which a mount acknowledges changes locally,
/// and tries again.
pub fn pause<T: Send + 'static>(
    stack: &Stack,
    prepare: fn(&Path) -> io::Result<()>,
    work: fn(&Path) -> io::Result<T>,
) -> Result<Paused<T>> {
    let processes = stack.clients[0].serving()?;
    for attempt in 0..10 {
        let [here, there] = [0, 1].map(|n| stack.at(n).join(format!("a/b/{attempt}")));
        fs::create_dir_all(&here)?;
        let dir = File::open(&here)?;
        // The way to the directory must need no RPC.
        let short = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
        burst(&short)?;
        prepare(&short)?;
        dir.sync_all()?;
        signal_metanode(stack, Signal::SIGSTOP)?;
        let worker = thread::spawn(move || work(&short).map(|kept| (kept, dir)));
        if eventually(Duration::from_secs(2), || Ok(worker.is_finished())).is_ok() {
            let (kept, _) = joined(worker)??;
            MountedClient::signal(&processes, Signal::SIGSTOP)?;
            return Ok(Paused { processes, here, there, kept });
        }
        signal_metanode(stack, Signal::SIGCONT)?;
        joined(worker)??;
    }
    bail!("the mount has acknowledged nothing without its metanode")
}

/// The batch in the stopped metanode's socket is lost with it.
pub fn replace_metanode(stack: &mut Stack) -> Result<()> {
    let metanode = &mut stack.servers.metanodes[0];
    ensure!(metanode.kill(), "the metanode was not running");
    metanode.start()?;
    metanode.wait_http("/readyz")
}

/// Four locks that are made of names, and the claim of a job.
fn take_locks(dir: &Path) -> [Result<(), ErrorKind>; 5] {
    let all = [
        fs::create_dir(dir.join("by-mkdir")),
        File::create_new(dir.join("by-create")).map(drop),
        fs::hard_link(dir.join("ticket"), dir.join("by-link")),
        symlink("owner", dir.join("by-symlink")),
        fs::rename(dir.join("job"), dir.join("claimed")),
    ];
    all.map(|taken| taken.map_err(|e| e.kind()))
}

/// Checks: SEMANTICS paused-mounts.
#[test]
#[ignore = "full: waits out pauses or deaths of delegates"]
fn locks_that_are_made_of_names_are_granted_once() -> Result<()> {
    let mut stack = two_mounts(cluster()?)?;
    let prepare = |dir: &Path| ["ticket", "job"].iter().try_for_each(|name| fs::write(dir.join(name), ""));
    let Paused { processes, there, kept, .. } = pause(&stack, prepare, |dir| Ok(take_locks(dir)))?;
    ensure!(kept == [Ok(()); 5], "{kept:?}");
    replace_metanode(&mut stack)?;
    let other = thread::spawn(move || take_locks(&there));
    eventually(SOON, || Ok(other.is_finished() || stack.status()?.contains("has not returned directory")))?;
    MountedClient::signal(&processes, Signal::SIGCONT)?;
    let (second, taken) = (joined(other)?, Err(ErrorKind::AlreadyExists));
    ensure!(second == [taken, taken, taken, taken, Err(ErrorKind::NotFound)], "{second:?}");
    judge(&stack)
}

/// Checks: PROTOCOL 65; SEMANTICS paused-mounts, eviction.
#[test]
fn a_mount_whose_name_locks_went_to_another_commits_nothing_more_and_says_why() -> Result<()> {
    let env = [("FUSEFS_DELEGATION_TIMEOUT_MS", "10000"), ("FUSEFS_LEASE_MS", "4000")];
    let stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &env)?;
    stack.fusefs(&["volume", "create", "home", "--evict-after", "30s"])?;
    let mut stack = two_mounts(stack)?;
    let prepare = |dir: &Path| ["ticket", "job"].iter().try_for_each(|name| fs::write(dir.join(name), name));
    let Paused { processes, here, there, kept } = pause(&stack, prepare, |dir| Ok(take_locks(dir)))?;
    replace_metanode(&mut stack)?;
    let dir = there.clone();
    let second = joined(thread::spawn(move || take_locks(&dir)))?;
    ensure!(kept == [Ok(()); 5] && second == kept, "the locks were not pending: {kept:?}, {second:?}");
    fs::write(there.join("result"), "of b")?;

    MountedClient::signal(&processes, Signal::SIGCONT)?;
    let point = stack.at(0).display().to_string();
    let says_why = || {
        let _ = fs::write(here.join("result"), "of a"); // judged by what the other mount reads
        let report = stack.fusefs_raw(&["doctor"])?.stdout;
        let is_reason = |line: &str| line.contains(&point) && line.contains("names or closed files may be lost");
        Ok(String::from_utf8_lossy(&report).lines().any(is_reason))
    };
    let said = eventually(SOON / 2, says_why);
    ensure!(fs::read_to_string(there.join("result"))? == "of b", "both mounts have committed under one lock");
    said.context("the mount does not say why it is stale")?;
    ensure!(crate::eviction::is_stale(&here) && fs::read(there.join("claimed"))? == b"job");
    let names = sh(&there, "ls", &[])?;
    ensure!(!names.contains("conflict"), "{names}");
    Ok(())
}

/// Checks: SEMANTICS paused-mounts, eviction.
#[test]
#[ignore = "full: waits out the shortest --evict-after"]
fn a_silent_machine_that_blocks_no_other_loses_nothing() -> Result<()> {
    let mut stack = two_mounts(cluster()?)?;
    stack.fusefs(&["volume", "set", "home", "--evict-after", "30s"])?;
    let mut holder = crate::eviction::Application::start(stack.at(0))?;
    holder.does(crate::eviction::TAKE_LOCK)?;
    let Paused { processes, here, there, .. } = pause(&stack, |_| Ok(()), |dir| fs::create_dir(dir.join("pending")))?;
    replace_metanode(&mut stack)?;
    for n in 0..45 {
        fs::write(stack.at(1).join(format!("elsewhere-{n}")), "unrelated")?;
        fusefs_chaos_tests::replay::nemesis::pause(Duration::from_secs(1));
    }
    MountedClient::signal(&processes, Signal::SIGCONT)?;
    holder.does("write(lock, b'mine'); fsync(lock)")?;
    File::open(here)?.sync_all()?;
    ensure!(there.join("pending").is_dir());
    judge(&stack)
}

/// Checks: SEMANTICS bursts.
#[test]
#[ignore = "full: waits out pauses or deaths of delegates"]
fn a_mount_that_dies_between_bursts_is_not_waited_for() -> Result<()> {
    let mut stack = two_mounts(cluster()?)?;
    let [here, there] = [0, 1].map(|n| stack.at(n).join("a/b/c"));
    fs::create_dir_all(&here)?;
    eventually(SOON, || burst(&here).map_err(Into::into).and_then(|()| is_delegated(&stack, &here)))?;
    eventually(SOON / 2, || Ok(!is_delegated(&stack, &here)?)).context("an idle mount keeps its directory")?;
    ensure!(stack.clients[0].kill(), "the mount was not there");
    joined(thread::spawn(move || fs::create_dir(there.join("d"))))??;
    ensure!(total(&stack, RECALLS)? == 0, "the dead mount was asked");
    Ok(())
}

/// A file system of its own, which can be frozen.
struct Disk(String);

impl Disk {
    fn new(at: &Path) -> Result<Disk> {
        let image = at.with_extension("ext4");
        File::create_new(&image)?.set_len(256 << 20)?;
        fs::create_dir_all(at)?;
        let (image, disk) = (image.display().to_string(), Disk(at.display().to_string()));
        sh(Path::new("/"), "mkfs.ext4", &["-q", &image])?;
        sh(Path::new("/"), "mount", &["-o", "loop", &image, &disk.0])?;
        fs::set_permissions(at, Permissions::from_mode(0o700))?;
        Ok(disk)
    }

    fn fsfreeze(&self, option: &str) -> Result<String> {
        sh(Path::new("/"), "fsfreeze", &[option, &self.0])
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = self.fsfreeze("--unfreeze");
        let _ = sh(Path::new("/"), "umount", &["--lazy", &self.0]);
    }
}

/// Checks: SEMANTICS journal-disks.
#[test]
#[ignore = "full: waits out pauses or deaths of delegates"]
fn a_stalled_journal_disk_holds_up_changes_and_no_reader() -> Result<()> {
    let stack = cluster()?;
    let disk = Disk::new(&stack.state_dir(0))?;
    let stack = two_mounts(stack)?;
    let disk = disk; // thaws before the mounts are killed
    let [here, there] = [0, 1].map(|n| stack.at(n).join("a/b"));
    fs::create_dir_all(here.join("busy"))?;
    fs::create_dir(here.join("quiet"))?;
    fs::write(there.join("quiet/f"), "unrelated")?;
    eventually(SOON, || Ok(here.join("quiet/f").try_exists()?))?;
    let (busy, stop) = (here.join("busy"), std::sync::mpsc::channel::<()>());
    let writer = thread::spawn(move || -> io::Result<u64> {
        let mut made = 0;
        while stop.1.try_recv().is_err() {
            fs::create_dir(busy.join(made.to_string()))?;
            made += 1;
        }
        Ok(made)
    });
    let write_behind = || total(&stack, "fusefs_answered_total");
    eventually(SOON, || Ok(write_behind()? > 100))?;
    disk.fsfreeze("--freeze")?;
    let mut last = 0;
    eventually(SOON, || write_behind().map(|now| std::mem::replace(&mut last, now) == now))?;
    let read = joined(thread::spawn(move || fs::read_to_string(here.join("quiet/f"))))??;
    ensure!(read == "unrelated" && !writer.is_finished());
    disk.fsfreeze("--unfreeze")?;
    stop.0.send(())?;
    let made = joined(writer)??;
    ensure!(fs::read_dir(there.join("busy"))?.count() as u64 == made, "of {made} directories some are lost");
    judge(&stack)
}
