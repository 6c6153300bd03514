//! What a dead machine costs the other mounts, and what becomes of its mount when it returns.

#![cfg(target_os = "linux")]

mod exposure;
mod returns;

use crate::{
    backup::{json, run, start_far},
    delegations::{burst, is_delegated, judge, total},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{nemesis::pause, now_ns, proxy::TcpGate},
    stack::{MountedClient, Stack, eventually},
};
use fusefs_local_cluster::{Shape, send_signal};
use fusefs_types::problems::lasting;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

/// Against hangs: far below the time for which a living machine is spared, and the life of a session.
const SOON: Duration = Duration::from_secs(120);
const SHARED: &str = "a/b/shared";
pub const TAKE_LOCK: &str = "lock = open('lock', O_RDWR | O_CREAT); flock(lock, LOCK_EX)";

/// A Python process that runs statements. Children of the test would inherit its own descriptors, and wait for a frozen
/// mount when they close them.
pub struct Application(Child);

impl Application {
    pub fn start(dir: &Path) -> Result<Application> {
        let script = "from os import *\nfrom fcntl import *\nimport errno, mmap, sys\nfor line in sys.stdin:
            try: exec(line); print('ok')
            except OSError as e: print(errno.errorcode[e.errno])";
        let mut python = Command::new("python3");
        python.args(["-Iuc", script]).current_dir(dir).stdin(Stdio::piped()).stdout(Stdio::piped());
        Ok(Application(python.spawn()?))
    }

    /// `ok`, the name of an errno, or nothing if the process has died.
    pub fn tries(&mut self, statement: &str) -> Result<String> {
        writeln!(self.0.stdin.as_mut().context("no input")?, "{statement}")?;
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().context("no output")?).read_line(&mut line)?;
        Ok(line.trim().to_owned())
    }

    pub fn does(&mut self, statement: &str) -> Result<()> {
        let said = self.tries(statement)?;
        ensure!(said == "ok", "{statement}: {said}");
        Ok(())
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        let _ = self.0.kill(); // not waited for: its mount may be frozen
    }
}

/// Two default mounts on a slow store. `options`: of the volume, and of the first mount.
fn two_mounts(servers: usize, env: &[(&str, &str)], options: (&str, &[&str])) -> Result<(Stack, TcpGate)> {
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: servers }, env)?;
    run(&stack, format!("volume create home {}", options.0).trim())?;
    stack.mount_supervised("home", &[&["--no-protect"], options.1].concat(), &[])?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    fs::create_dir_all(stack.at(1).join(SHARED))?;
    Ok((stack, gate))
}

/// The first mount gets the shared directory, and has nothing pending.
fn delegate(stack: &Stack) -> Result<()> {
    let dir = stack.at(0).join(SHARED);
    eventually(SOON, || Ok(burst(&dir).is_ok() && is_delegated(stack, &dir)?))?;
    burst(&dir)?;
    Ok(fs::File::open(dir)?.sync_all()?)
}

fn sessions(stack: &Stack) -> Result<usize> {
    json(stack, "session list")?.as_array().map(Vec::len).context("no list")
}

pub fn signal_all(pids: &[Option<u32>], signal: Signal) -> Result<()> {
    pids.iter().flatten().try_for_each(|pid| send_signal(Pid::from_raw(*pid as i32), signal))
}

pub fn is_stale(path: &Path) -> bool {
    fs::read_dir(path).is_err_and(|e| e.raw_os_error() == Some(libc::ESTALE))
}

/// Checks: SEMANTICS eviction.
#[test]
#[ignore = "full: waits out --evict-after"]
fn a_standby_gets_lock_and_directory_of_a_dead_machine_across_a_failover() -> Result<()> {
    let (mut stack, _gate) = two_mounts(3, &[], ("--partitions 3", &[]))?;
    let (mut holder, mut standby) = (Application::start(stack.at(0))?, Application::start(stack.at(1))?);
    holder.does(TAKE_LOCK)?;
    delegate(&stack)?;
    ensure!(stack.clients[0].kill());
    let (died, made) = (now_ns(), stack.at(1).join(SHARED).join("new"));
    let waiters = [thread::spawn(move || standby.does(TAKE_LOCK)), thread::spawn(|| Ok(fs::create_dir(made)?))];
    eventually(SOON, || Ok(stack.status()?.contains("--evict-after ends its session")))?;
    for metanode in &mut stack.servers.metanodes {
        ensure!(metanode.kill());
        metanode.start()?;
        metanode.wait_http("/readyz")?;
    }
    ensure!(waiters.iter().all(|waiter| !waiter.is_finished()), "the dead mount held nothing");
    eventually(SOON, || Ok(waiters.iter().all(|waiter| waiter.is_finished())))?;
    println!("the others went on after {} s", (now_ns() - died) / 1_000_000_000);
    waiters.into_iter().try_for_each(|waiter| waiter.join().ok().context("a panic")?)?;
    judge(&stack)
}

/// Checks: SEMANTICS eviction.
#[test]
#[ignore = "full: waits out --evict-after"]
fn a_stopped_client_keeps_its_lock_while_its_supervisor_lives() -> Result<()> {
    let (mut stack, _gate) = start_far(Shape { masters: 3, metanodes: 1 }, &[])?;
    run(&stack, "volume create home --evict-after off")?;
    // It must vouch at a master that it was not given.
    let given = stack.dir.master_addrs().remove(0);
    stack.mount_supervised("home", &["--no-protect", "--no-watchdog", "--master", &given], &[])?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    stack.clients.iter().try_for_each(|mount| mount.serving().map(drop))?;
    ensure!(stack.servers.masters[0].kill());
    let (mut holder, mut standby) = (Application::start(stack.at(0))?, Application::start(stack.at(1))?);
    holder.does(TAKE_LOCK)?;
    standby.does("lock = open('lock', O_RDWR)")?;
    let client = Pid::from_raw(stack.clients[0].client()? as i32);
    send_signal(client, Signal::SIGSTOP)?;
    let mut is_refused = || anyhow::Ok(standby.tries("flock(lock, LOCK_EX | LOCK_NB)")? == "EAGAIN");
    eventually(SOON, || Ok(is_refused()? && stack.status()?.contains("volume set home --evict-after")))?;
    run(&stack, "volume set home --evict-after 30s")?;
    for _ in 0..30 {
        pause(Duration::from_secs(1));
        ensure!(is_refused()?, "the stopped client was evicted");
    }
    ensure!(stack.status()?.contains("its machine is alive"));
    kill(client, Signal::SIGCONT)?;
    holder.does("write(lock, b'mine'); fsync(lock)")
}

/// Checks: SEMANTICS eviction.
#[test]
#[ignore = "full: waits out --evict-after"]
fn the_waiters_for_a_dead_machine_go_on_after_the_masters_return() -> Result<()> {
    let (mut stack, _gate) = two_mounts(1, &[], ("", &[]))?;
    let (mut holder, mut standby) = (Application::start(stack.at(0))?, Application::start(stack.at(1))?);
    holder.does(TAKE_LOCK)?;
    delegate(&stack)?;
    ensure!(stack.clients[0].kill() && stack.servers.masters[0].kill());
    let made = stack.at(1).join(SHARED).join("new");
    let waiters = [thread::spawn(move || standby.does(TAKE_LOCK)), thread::spawn(|| Ok(fs::create_dir(made)?))];
    pause(Duration::from_secs(25));
    ensure!(waiters.iter().all(|waiter| !waiter.is_finished()), "the dead mount held nothing");
    stack.servers.masters[0].start()?;
    let returned = now_ns();
    eventually(SOON, || Ok(waiters.iter().all(|waiter| waiter.is_finished())))?;
    println!("the others went on {} s after the master's start", (now_ns() - returned) / 1_000_000_000);
    waiters.into_iter().try_for_each(|waiter| waiter.join().ok().context("a panic")?)?;
    judge(&stack)
}

/// Checks: SEMANTICS eviction.
#[test]
fn the_keeper_vouches_while_client_and_supervisor_are_down() -> Result<()> {
    let (stack, _gate) = two_mounts(1, &[("FUSEFS_DELEGATION_TIMEOUT_MS", "300000")], ("", &[]))?;
    let (mut holder, mut standby) = (Application::start(stack.at(0))?, Application::start(stack.at(1))?);
    holder.does(TAKE_LOCK)?;
    standby.does("lock = open('lock', O_RDWR)")?;
    let down = stack.clients[0].serving().map(|all| [all.client, all.supervisor])?;
    signal_all(&down, Signal::SIGSTOP)?;
    let spared = format!("its machine is alive, which delays --evict-after to {}", lasting(300_000));
    let vouched = eventually(SOON / 3, || {
        Ok(standby.tries("flock(lock, LOCK_EX | LOCK_NB)")? == "EAGAIN" && stack.status()?.contains(&spared))
    });
    signal_all(&down, Signal::SIGCONT)?;
    vouched.context("the masters take the machine for dead")?;
    holder.does("write(lock, b'mine'); fsync(lock)")
}

/// Checks: SEMANTICS eviction.
#[test]
fn a_volume_evicts_by_default_and_a_clone_inherits_its_setting() -> Result<()> {
    let (stack, _gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
    let seconds = |name: &str| json(&stack, &format!("volume show {name}"))?["evict_after_s"].as_u64().context("none");
    for (name, options, expected) in [
        ("plain", "", 60),
        ("off", "--evict-after off", 0),
        ("slow", "--evict-after 5m", 300),
        ("of-off", "--from off", 0),
        ("of-slow", "--from slow", 300),
        ("own", "--from off --evict-after 40s", 40),
    ] {
        (0..2).try_for_each(|_| run(&stack, format!("volume create {name} {options}").trim()).map(drop))?;
        ensure!(seconds(name)? == expected, "volume {name} has {} s", seconds(name)?);
    }
    run(&stack, "snapshot create slow point --now")?;
    run(&stack, "volume create of-point --from point")?;
    ensure!(seconds("of-point")? == 300);
    ensure!(run(&stack, "volume create plain --evict-after off").is_err(), "it reports a setting that it has not made");
    Ok(())
}

/// Checks: SEMANTICS eviction.
#[test]
#[ignore = "full: waits out the shortest --evict-after"]
fn a_holder_that_reaches_only_the_masters_is_evicted() -> Result<()> {
    use fusefs_chaos_tests::wires::{End, Network, Wires};
    let network = Network::enter()?.context("a network of its own needs root")?;
    let (mut stack, _gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
    run(&stack, "volume create home --evict-after 30s")?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    stack.mount_group = Some(fusefs_chaos_tests::distance::FAR_GROUP); // which the cut spares
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    let (mut holder, mut standby) = (Application::start(stack.at(0))?, Application::start(stack.at(1))?);
    holder.does(&format!("{TAKE_LOCK}; fsync(lock)"))?;
    standby.does("lock = open('lock', O_RDWR)")?;
    let cut = Wires::new(network, &stack.dir, &stack.store)?.cut(&[(End::Clients, End::Metanode(0))])?;
    let mut takes_lock = || anyhow::Ok(standby.tries("flock(lock, LOCK_EX | LOCK_NB)")? == "ok");
    ensure!(!takes_lock()?);
    eventually(SOON, takes_lock).context("the holder is not evicted")?;
    ensure!(cut.lost()? > 0, "no packet was dropped");
    drop(cut);
    ensure!(holder.tries("write(lock, b'late')")? == "ESTALE", "the holder goes on");
    Ok(())
}
