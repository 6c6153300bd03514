//! Ends of a mount with write-behind changes pending: umount(8) with its helper, and SIGTERM of a fuse pod.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::{
    csi::{
        driver::{Driver, Staged},
        process::{Rig, Runtime},
    },
    shell::sh,
    stack::{MountedClient, Stack, eventually, is_mounted, program, scratch},
    users::{UserMachine, text},
};
use fusefs_local_cluster::{Shape, send_signal};
use fusefs_mount_host::{control::Processes, sys};
use fusefs_proto::csi::volume_capability::access_mode::Mode;
use nix::{
    errno::Errno,
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::signal::Signal,
    unistd::Pid,
};
use serde_json::Value;
use std::{
    fs::{self, File},
    os::{
        fd::{AsFd, AsRawFd},
        unix::fs::symlink,
    },
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::mpsc,
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);
/// While no metanode responds, the path to a directory must need no RPC.
const OPTIONS: &[&str] = &["--no-protect", "--attr-validity", "60000"];
/// Changes in a row, well beyond those that earn a delegation.
const BURST: usize = 64;
/// A rename that takes this long waits for a partition.
const UNDELEGATED: Duration = Duration::from_secs(2);

fn stack() -> Result<Stack> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home"])?;
    stack.mount_supervised("home", OPTIONS, &[])?;
    Ok(stack)
}

/// Returns a name below `root` that the mount has acknowledged while the metanode was stopped, which it still is. The
/// metanode must be killed if it is not to find the change in its socket.
fn pending_rename(stack: &Stack, root: &Path) -> Result<PathBuf> {
    let metanode = &stack.servers.metanodes[0];
    let state = format!("/proc/{}/stat", metanode.pid().context("no metanode")?);
    // In their first moments partitions delegate nothing, and a slow machine may interrupt the burst.
    for round in 0..20 {
        let dir = PathBuf::from(format!("a/b/burst{round}"));
        fs::create_dir_all(root.join(&dir))?;
        (0..BURST).try_for_each(|n| File::create_new(root.join(&dir).join(n.to_string())).map(drop))?;
        metanode.signal(Signal::SIGSTOP)?;
        eventually(SOON, || Ok(fs::read_to_string(&state)?.contains(") T ")))?;
        let (from, to) = (root.join(&dir).join((BURST - 1).to_string()), root.join(&dir).join("renamed"));
        let (tx, rx) = mpsc::channel();
        std::thread::spawn(move || tx.send(fs::rename(from, to)));
        if let Ok(renamed) = rx.recv_timeout(UNDELEGATED) {
            renamed?;
            return Ok(dir.join("renamed"));
        }
        metanode.signal(Signal::SIGCONT)?;
        rx.recv_timeout(SOON)??;
    }
    bail!("no rename was acknowledged without a partition")
}

/// Checks: SEMANTICS bursts.
#[test]
fn a_file_server_s_change_is_committed_before_it_is_confirmed() -> Result<()> {
    let stack = stack()?;
    let pending = stack.at(0).join(pending_rename(&stack, stack.at(0))?);
    let (tx, rx) = mpsc::channel();
    let rename = move || tx.send(fs::rename(&pending, pending.with_extension("served")));
    std::thread::Builder::new().name("nfsd".into()).spawn(rename)?;
    let early = rx.recv_timeout(UNDELEGATED);
    stack.servers.metanodes[0].signal(Signal::SIGCONT)?;
    ensure!(early.is_err(), "the rename has returned while the metanode was stopped: {early:?}");
    Ok(rx.recv_timeout(SOON)??)
}

/// A script that makes `/sbin` a directory with the links of the manual. For a mount namespace of the test only.
fn install_helper(dir: &Path, program: &Path) -> Result<String> {
    let sbin = dir.join("sbin");
    fs::create_dir(&sbin)?;
    symlink(program, sbin.join("umount.fuse.fusefs"))?;
    Ok(format!("mount --bind '{}' /sbin", sbin.display()))
}

/// Gives this thread and its children a mount namespace in which the helper is installed.
fn with_helper() -> Result<tempfile::TempDir> {
    #[allow(unsafe_code)]
    // SAFETY: the call takes no pointer, and this flag leaves descriptors and memory as they are.
    Errno::result(unsafe { libc::unshare(libc::CLONE_NEWNS) })?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    let dir = scratch()?;
    sh(dir.path(), "sh", &["-c", &install_helper(dir.path(), &program()?.canonicalize()?)?])?;
    Ok(dir)
}

/// Runs umount(8); returns its exit code and output.
fn umount(options: &[&str], point: &Path) -> Result<(Option<i32>, String)> {
    let out = Command::new("umount").args(options).arg(point).output()?;
    Ok((out.status.code(), text(&out)))
}

/// Checks: SEMANTICS unmounting.
#[test]
fn umount_returns_when_pending_changes_are_in_the_volume() -> Result<()> {
    let _helper = with_helper()?;
    let mut stack = stack()?;
    // Without an option umount(8) finds the helper only through its table of mount options. systemd gives -c.
    for (n, options) in [&[][..], &["-c"]].into_iter().enumerate() {
        let point = stack.at(n).to_owned();
        fs::create_dir(point.join(n.to_string()))?;
        let name = Path::new(&n.to_string()).join(pending_rename(&stack, &point.join(n.to_string()))?);
        ensure!(stack.servers.metanodes[0].kill(), "no metanode");
        let mut umount = Command::new("umount").args(options).arg(&point).stderr(Stdio::piped()).spawn()?;
        eventually(SOON, || Ok(!is_mounted(&point) || umount.try_wait()?.is_some()))?;
        stack.status()?; // time for a command that does not wait to end
        let early = umount.try_wait()?.is_some();
        stack.servers.metanodes[0].start()?;
        let out = umount.wait_with_output()?;
        ensure!(!early, "umount {options:?} ended with {} while a rename was pending: {}", out.status, text(&out));
        ensure!(out.status.success(), "umount {options:?}: {}", text(&out));
        ensure!(stack.clients[n].processes() == Processes::default(), "the mount has not ended");
        ensure!(!stack.state_dir(n).join("journal.0").exists(), "a journal is left");
        let next = stack.mount_supervised("home", OPTIONS, &[])?;
        ensure!(stack.at(next).join(&name).exists(), "{} is not in the volume", name.display());
    }
    Ok(())
}

/// Checks: SEMANTICS unmounting.
#[test]
fn umount_of_a_dead_mount_fails_if_its_journal_has_changes() -> Result<()> {
    let _helper = with_helper()?;
    let stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home"])?;
    for (name, is_own_command) in [("plain", false), ("own", true)] {
        let point = stack.tmp().join(name);
        let path = point.display().to_string();
        fs::create_dir(&point)?;
        stack.fusefs(&[&["mount", "--background", "home", &path], OPTIONS].concat())?;
        let runtime = fusefs_mount_host::dirs::find(&point).pop().context("no mount")?;
        let processes = fusefs_mount_host::control::processes(&runtime);
        fs::create_dir(point.join(name))?;
        pending_rename(&stack, &point.join(name))?;
        for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
            MountedClient::signal(&processes, signal)?;
        }
        eventually(SOON, || Ok(!fusefs_mount_host::dirs::left_journals(&point, None).is_empty()))?;
        eventually(SOON, || Ok(fusefs_mount_host::dirs::find(&point).is_empty()))?;
        stack.servers.metanodes[0].signal(Signal::SIGCONT)?;
        let out = if is_own_command {
            stack.fusefs_raw(&["umount", &path])?
        } else {
            Command::new("umount").arg(&point).output()?
        };
        ensure!(!out.status.success() && text(&out).contains("fusefs journal list /"), "{name}: {}", text(&out));
        ensure!(!is_mounted(&point), "{name}: it is still mounted");
    }
    Ok(())
}

/// Checks: SEMANTICS unmounting.
#[test]
fn umount_fails_and_names_the_journal_when_the_flush_fails() -> Result<()> {
    let _helper = with_helper()?;
    let mut stack = stack()?;
    let processes = stack.clients[0].serving()?;
    let sessions: Value = serde_json::from_str(&stack.fusefs(&["session", "list", "--json"])?)?;
    let session = sessions[0]["session"].as_str().with_context(|| format!("no session in {sessions}"))?;
    pending_rename(&stack, stack.at(0))?;
    MountedClient::signal(&processes, Signal::SIGSTOP)?;
    ensure!(stack.servers.metanodes[0].kill(), "no metanode");
    stack.servers.metanodes[0].start()?;
    stack.servers.metanodes[0].wait_http("/readyz")?;
    stack.fusefs(&["session", "end", session, "--force", "--yes"])?;
    // Another mount gets into the directory when the partition has learned of that.
    let other = stack.mount_supervised("home", OPTIONS, &[])?;
    for dir in fs::read_dir(stack.at(other).join("a/b"))? {
        fs::create_dir(dir?.path().join("other"))?;
    }
    MountedClient::signal(&processes, Signal::SIGCONT)?;

    let (code, said) = umount(&[], stack.at(0))?;
    let remedy = format!("fusefs journal list {}", stack.state_dir(0).display());
    ensure!(code == Some(32) && said.contains(&remedy), "{code:?}: {said}");
    ensure!(!is_mounted(stack.at(0)), "still mounted");
    Ok(())
}

#[test]
fn the_umount_helper_keeps_the_options_and_errors_of_umount() -> Result<()> {
    let _helper = with_helper()?;
    let stack = stack()?;
    let (point, copy) = (stack.at(0), stack.tmp().join("copy"));
    fs::create_dir(&copy)?;
    mount(Some(point), &copy, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    ensure!(umount(&[], &copy.join(""))? == (Some(0), String::new()) && !is_mounted(&copy), "a bind mount");

    let open = File::open(point)?;
    let (code, said) = umount(&[], point)?;
    ensure!(code == Some(32) && said.contains("busy") && is_mounted(point), "{code:?}: {said}");
    ensure!(umount(&["-r"], point)?.0 == Some(0) && is_mounted(point), "-r");
    ensure!(File::create(point.join("file")).is_err_and(|e| e.raw_os_error() == Some(libc::EROFS)), "-r");
    ensure!(umount(&["-l"], point)? == (Some(0), String::new()) && !is_mounted(point), "-l");
    drop(open);

    // The FUSE mount of another program, whose server never replies.
    let device = File::options().read(true).write(true).open("/dev/fuse")?;
    let data = format!("fd={},rootmode=40755,user_id=0,group_id=0", device.as_raw_fd());
    mount(Some("other"), &copy, Some("fuse.other"), MsFlags::empty(), Some(data.as_str()))?;
    let ended = umount(&["-c"], &copy)?;
    let left = umount2(&copy, MntFlags::MNT_DETACH).is_ok();
    ensure!(ended == (Some(0), String::new()) && !left, "another file system: {ended:?}");
    Ok(())
}

#[test]
fn umount_of_an_ordinary_user_waits_for_the_end_of_the_mount() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    let machine = UserMachine::new(&["ann"])?;
    let (ann, program) = (machine.user(0), machine.program()?);
    machine.root(&install_helper(machine.tmp(), &program)?)?;
    stack.fusefs(&["volume", "create", "home", "--mode", "0777"])?;
    fs::write(ann.home.join("token"), fs::read(stack.dir.token_file())?)?;
    let cluster = format!("--master {} --token-file token", stack.dir.master_addrs().join(","));
    ann.sh(&format!("mkdir m && {} mount -b {cluster} --journal-mib 32 home m", program.display()))?;
    // A mount removes its journal after the flush.
    let journals = "find .local/state -name 'journal.*'";
    ensure!(!ann.sh(journals)?.is_empty(), "the mount has no journal");
    let left = ann.sh(&format!("mkdir -p m/a/b/c && touch $(seq -f m/a/b/c/%g {BURST}) && umount m && {journals}"))?;
    ensure!(left.is_empty(), "umount has not waited: {left}");
    let other = stack.mount_supervised("home", OPTIONS, &[])?;
    ensure!(fs::read_dir(stack.at(other).join("a/b/c"))?.count() == BURST, "names are missing");
    Ok(())
}

/// A volume that a fuse pod serves on node 0. No other pod comes until mountd gets SIGCONT.
struct Hosted {
    staged: Staged,
    root: PathBuf,
    host: u32,
    mountd: u32,
}

impl Hosted {
    fn start(rig: &Rig) -> Result<Hosted> {
        let mut volume = rig.create("shared", Mode::MultiNodeMultiWriter)?;
        volume.flags.push("attr_validity=60000".into());
        let staged = rig.stage(&volume, 0)?;
        eventually(SOON, || Ok(rig.whole(&staged).is_some()))?;
        let host = rig.whole(&staged).context("the mount is not whole")?.supervisor;
        let mountd = rig.nodes[0].handed.as_ref().and_then(|handed| handed.mountd.pid()).context("no mountd")?;
        signal(mountd, Signal::SIGSTOP)?;
        Ok(Hosted { root: rig.nodes[0].namespace.path(&staged.staging), staged, host, mountd })
    }

    /// Sends SIGTERM to the fuse pod, does `meanwhile`, and waits for the pod's end.
    fn terminate(&self, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
        let pidfd = sys::pidfd(self.host)?;
        signal(self.host, Signal::SIGTERM)?;
        meanwhile()?;
        eventually(SOON / 3, || Ok(sys::ended(pidfd.as_fd()))).context("the fuse pod does not end")
    }
}

fn signal(pid: u32, signal: Signal) -> Result<()> {
    send_signal(Pid::from_raw(pid as i32), signal)
}

#[test]
fn other_mounts_do_not_wait_for_a_fuse_pod_that_was_terminated() -> Result<()> {
    let rig = Rig::start(2, Runtime::Mountd)?;
    let pod = Hosted::start(&rig)?;
    let other = rig.nodes[1].namespace.path(&rig.stage(&pod.staged.volume, 1)?.staging);
    let name = pending_rename(&rig.stack, &pod.root)?;
    pod.terminate(|| rig.stack.servers.metanodes[0].signal(Signal::SIGCONT))?;

    let (tx, rx) = mpsc::channel();
    std::thread::spawn(move || tx.send(fs::remove_file(other.join(name))));
    let removed = rx.recv_timeout(SOON);
    signal(pod.mountd, Signal::SIGCONT)?;
    removed.context("the other mount waits for the pod")?.context("the rename was not committed")?;
    Ok(())
}

#[test]
fn a_terminated_fuse_pod_ends_without_its_cluster_and_the_next_one_commits() -> Result<()> {
    let mut rig = Rig::start(2, Runtime::Mountd)?;
    let pod = Hosted::start(&rig)?;
    let name = pending_rename(&rig.stack, &pod.root)?;
    ensure!(rig.stack.servers.metanodes[0].kill(), "no metanode");
    pod.terminate(|| Ok(()))?;

    rig.stack.servers.metanodes[0].start()?;
    signal(pod.mountd, Signal::SIGCONT)?;
    let other = rig.nodes[1].namespace.path(&rig.stage(&pod.staged.volume, 1)?.staging);
    fs::metadata(other.join(name)).context("the rename is lost")?;
    Ok(())
}
