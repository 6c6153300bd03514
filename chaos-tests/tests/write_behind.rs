//! Default mounts that pause with acknowledged changes of which no metanode has heard, while another mount works in the
//! same directory.

#![cfg(target_os = "linux")]

mod across;

use crate::delegations::{burst, is_delegated, judge, total};
use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{MountedClient, Stack, eventually},
};
use fusefs_local_cluster::Shape;
use fusefs_mount_host::control::Processes;
use fusefs_types::limits::REVOKE_AFTER_MS;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File, Permissions},
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::AsRawFd,
        unix::fs::{MetadataExt, PermissionsExt, symlink},
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread::{self, JoinHandle},
    time::{Duration, SystemTime},
};

const SOON: Duration = Duration::from_secs(60);
const RECALLS: &str = "fusefs_call_backs_total";
const REVOKED: &str = "fusefs_delegations_revoked_total";

/// One metanode, and a volume. `timeout_ms`: of delegations, None = the default.
fn cluster(timeout_ms: Option<u64>) -> Result<Stack> {
    let timeout = timeout_ms.map(|ms| ms.to_string());
    let env: Vec<(&str, &str)> = timeout.iter().map(|ms| ("FUSEFS_DELEGATION_TIMEOUT_MS", ms.as_str())).collect();
    let stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &env)?;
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
/// The metanode stays stopped. A busy machine may miss the half second in which a mount answers alone, and tries again.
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
    let mut stack = two_mounts(cluster(None)?)?;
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

/// Checks: SEMANTICS late-changes.
#[test]
fn after_the_timeout_late_changes_merge_and_a_conflict_keeps_both_files() -> Result<()> {
    let mut stack = two_mounts(cluster(Some(REVOKE_AFTER_MS))?)?;
    let prepare = |dir: &Path| {
        fs::create_dir(dir.join("private"))?;
        ["private/state", "private/new", "secret"].iter().try_for_each(|name| fs::write(dir.join(name), name))
    };
    let work = |dir: &Path| {
        // In a process of its own: a child of the test would close an inherited copy, and wait for the frozen mount.
        let script = "open(my $f, '>', 'log') or die $!; syswrite($f, ' ' x 50000) or die $!; print STDERR '.';
            <STDIN>; syswrite($f, ' ' x 2**20) or die $! for 1..40; $f->sync or die $!";
        let mut writer = Command::new("perl");
        writer.args(["-MIO::Handle", "-e", script]).current_dir(dir).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut writer = writer.spawn()?;
        writer.stderr.as_mut().ok_or(ErrorKind::BrokenPipe)?.read_exact(&mut [0])?;
        File::create_new(dir.join("of-a"))?;
        fs::rename(dir.join("private/new"), dir.join("private/state"))?;
        fs::set_permissions(dir.join("secret"), Permissions::from_mode(0o666))?;
        File::open(dir.join("secret"))?.set_modified(SystemTime::UNIX_EPOCH)?;
        Ok((writer, fs::metadata(dir.join("log"))?.ino()))
    };
    let Paused { processes, here, there, kept: (mut writer, ino) } = pause(&stack, prepare, work)?;
    replace_metanode(&mut stack)?;
    fs::write(there.join("log"), "of b")?;
    fs::set_permissions(there.join("secret"), Permissions::from_mode(0o600))?;
    fs::write(there.join("secret"), "newer")?;
    ensure!(total(&stack, REVOKED)? == 1, "the delegation was not revoked");
    MountedClient::signal(&processes, Signal::SIGCONT)?;

    // It goes on with more than the journal holds.
    writer.stdin.take().context("no pipe")?.write_all(b"\n")?;
    let ended = writer.wait_with_output()?;
    ensure!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    fs::write(here.join("private/next"), "no error")?;
    ensure!(fs::metadata(there.join(format!("log.conflict-{ino}")))?.len() == 50_000 + (40 << 20));
    ensure!(fs::read_to_string(there.join("log"))? == "of b" && there.join("of-a").exists());
    ensure!(fs::read_to_string(there.join("private/state"))? == "private/new");
    let secret = File::open(there.join("secret"))?.metadata()?;
    ensure!(secret.mode() & 0o777 == 0o600 && secret.mtime() > 0, "{secret:?}");
    eventually(SOON, || Ok(stack.status()?.contains(".conflict-")))?;
    judge(&stack)
}

/// Checks: SEMANTICS paused-mounts.
#[test]
#[ignore = "full: waits out pauses or deaths of delegates"]
fn a_pause_of_the_metanode_is_no_silence_of_the_delegate() -> Result<()> {
    let stack = two_mounts(cluster(Some(REVOKE_AFTER_MS))?)?;
    let Paused { processes, there, .. } = pause(&stack, |_| Ok(()), |dir| fs::create_dir(dir.join("lock")))?;
    let other = thread::spawn(move || fs::create_dir(there.join("lock")).map_err(|e| e.kind()));
    fusefs_chaos_tests::replay::nemesis::pause(Duration::from_millis(REVOKE_AFTER_MS + 2_000));
    signal_metanode(&stack, Signal::SIGCONT)?;
    eventually(SOON, || Ok(other.is_finished() || total(&stack, RECALLS)? > 0))?;
    MountedClient::signal(&processes, Signal::SIGCONT)?;
    ensure!(joined(other)? == Err(ErrorKind::AlreadyExists) && total(&stack, REVOKED)? == 0);
    judge(&stack)
}

/// No batch waits in the metanode's socket here, so the request of the other mount is the first that it hears.
#[test]
#[ignore = "full: waits out pauses or deaths of delegates"]
fn a_pause_of_the_metanode_revokes_no_delegate_that_was_never_recalled() -> Result<()> {
    let stack = two_mounts(cluster(Some(REVOKE_AFTER_MS))?)?;
    let [here, there] = [0, 1].map(|n| stack.at(n).join("a/b/c"));
    let processes = stack.clients[0].serving()?;
    fs::create_dir_all(&here)?;
    eventually(SOON, || burst(&here).map_err(Into::into).and_then(|()| is_delegated(&stack, &here)))?;
    burst(&here)?;
    File::open(&here)?.sync_all()?;
    MountedClient::signal(&processes, Signal::SIGSTOP)?;
    signal_metanode(&stack, Signal::SIGSTOP)?;
    let other = thread::spawn(move || fs::create_dir(there.join("d")));
    fusefs_chaos_tests::replay::nemesis::pause(Duration::from_millis(REVOKE_AFTER_MS + 2_000));
    signal_metanode(&stack, Signal::SIGCONT)?;
    eventually(SOON, || Ok(other.is_finished() || total(&stack, RECALLS)? > 0))?;
    MountedClient::signal(&processes, Signal::SIGCONT)?;
    joined(other)??;
    ensure!(total(&stack, REVOKED)? == 0, "the metanode took its own pause for the delegate's silence");
    ensure!(total(&stack, RECALLS)? > 0, "the frozen mount held no directory");
    judge(&stack)
}

/// Checks: SEMANTICS rejected-changes.
#[test]
#[ignore = "full: waits out pauses or deaths of delegates"]
fn a_refused_change_is_an_error_once_however_often_the_client_is_killed() -> Result<()> {
    let mut stack = two_mounts(cluster(Some(REVOKE_AFTER_MS))?)?;
    let Paused { processes, here, there, .. } = pause(&stack, |_| Ok(()), |dir| fs::create_dir(dir.join("late")))?;
    replace_metanode(&mut stack)?;
    // An immutable directory takes no name, not even a conflict name.
    sh(stack.tmp(), "chattr", &["+i", &there.display().to_string()])?;
    MountedClient::signal(&processes, Signal::SIGCONT)?;
    ensure!(File::open(&here)?.sync_all().is_err(), "fsync has not reported the loss");
    sh(stack.tmp(), "chattr", &["-i", &there.display().to_string()])?;
    eventually(SOON, || Ok(File::create_new(here.join("next")).is_ok()))?;
    let open = |n: u32| File::open(stack.state_dir(0).join(format!("journal.{n}"))).ok();
    let journal: Vec<File> = (0..).map_while(open).collect();
    // The lost operation, and a note for each of the two errors.
    eventually(SOON, || Ok(fusefs_data_path::journal::inspect(&journal)?.answers.len() >= 3))?;
    for round in 0..3 {
        kill(Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?;
        File::create_new(here.join(round.to_string()))?;
        File::open(&here)?.sync_all()?;
    }
    Ok(())
}

/// Checks: SEMANTICS bursts.
#[test]
#[ignore = "full: waits out pauses or deaths of delegates"]
fn a_mount_that_dies_between_bursts_is_not_waited_for() -> Result<()> {
    let mut stack = two_mounts(cluster(None)?)?;
    let [here, there] = [0, 1].map(|n| stack.at(n).join("a/b/c"));
    fs::create_dir_all(&here)?;
    eventually(SOON, || burst(&here).map_err(Into::into).and_then(|()| is_delegated(&stack, &here)))?;
    eventually(SOON / 2, || Ok(!is_delegated(&stack, &here)?)).context("an idle mount keeps its directory")?;
    ensure!(stack.clients[0].kill(), "the mount was not there");
    joined(thread::spawn(move || fs::create_dir(there.join("d"))))??;
    ensure!(total(&stack, RECALLS)? == 0, "the dead mount was asked");
    Ok(())
}

#[test]
#[ignore = "full: waits out pauses or deaths of delegates"]
fn a_dead_mount_is_not_waited_for_again_in_each_partition() -> Result<()> {
    let timeout = REVOKE_AFTER_MS.to_string();
    let stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_DELEGATION_TIMEOUT_MS", &timeout)])?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "6"])?;
    let mut stack = two_mounts(stack)?;
    let dirs: Vec<String> = (0..18).map(|n| format!("{n}/b/c")).collect();
    dirs.iter().try_for_each(|dir| fs::create_dir_all(stack.at(0).join(dir)))?;
    let bursts = || dirs.iter().try_for_each(|dir| burst(&stack.at(0).join(dir)));
    eventually(SOON, || Ok(bursts().is_ok() && total(&stack, "fusefs_delegated_total")? >= dirs.len() as u64))?;
    bursts()?;
    ensure!(stack.clients[0].kill(), "the mount was not there");
    replace_metanode(&mut stack)?;
    fusefs_chaos_tests::replay::nemesis::pause(Duration::from_millis(REVOKE_AFTER_MS + 5_000));

    dirs.iter().try_for_each(|dir| fs::read_dir(stack.at(1).join(dir)).map(|names| _ = names.count()))?;
    let (revoked, waited_ms) = (total(&stack, REVOKED)?, total(&stack, "fusefs_return_wait_ms_total")?);
    ensure!(revoked >= 3, "the dead mount held directories in only {revoked} partitions");
    ensure!(waited_ms < REVOKE_AFTER_MS, "{revoked} revocations took {waited_ms} ms");
    judge(&stack)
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
    let stack = cluster(None)?;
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
    let answered = || total(&stack, "fusefs_answered_total");
    eventually(SOON, || Ok(answered()? > 100))?;
    disk.fsfreeze("--freeze")?;
    let mut last = 0;
    eventually(SOON, || answered().map(|now| std::mem::replace(&mut last, now) == now))?;
    let read = joined(thread::spawn(move || fs::read_to_string(here.join("quiet/f"))))??;
    ensure!(read == "unrelated" && !writer.is_finished());
    disk.fsfreeze("--unfreeze")?;
    stop.0.send(())?;
    let made = joined(writer)??;
    ensure!(fs::read_dir(there.join("busy"))?.count() as u64 == made, "of {made} directories some are lost");
    judge(&stack)
}
