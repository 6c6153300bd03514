//! A mount's time of day decides neither about its data nor about the order of its files' times.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    distance::{Distance, FAR_GROUP},
    shell::sh,
    stack::{Stack, eventually},
    wires::Network,
};
use fusefs_local_cluster::{Shape, send_signal, system::INJECTED_CLOCKS};
use nix::{sys::signal::Signal, unistd::Pid};
use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// Two mounts. The first one's clock can be set.
fn skewable_mounts() -> Result<(Stack, PathBuf, PathBuf)> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "3"])?;
    let clocks = stack.tmp().display().to_string();
    stack.mount_supervised("home", &["--no-protect"], &[(INJECTED_CLOCKS, &clocks)])?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    let (a, b) = (stack.at(0).to_owned(), stack.at(1).to_owned());
    Ok((stack, a, b))
}

fn set_clock(stack: &Stack, ahead_ms: i64) -> Result<()> {
    Ok(fs::write(stack.tmp().join(stack.clients[0].client()?.to_string()), ahead_ms.to_string())?)
}

fn kill_client(stack: &Stack) -> Result<()> {
    let client = stack.clients[0].client()?;
    send_signal(Pid::from_raw(client as i32), Signal::SIGKILL)?;
    eventually(super::SOON, || Ok(stack.clients[0].serving()?.client != Some(client)))
}

/// Touches, overwrites or appends to a file, by turns. Returns its time before it is closed.
pub fn change(path: &Path, step: usize) -> Result<SystemTime> {
    let mut file = File::options().create(true).write(true).append(step % 3 == 2).open(path)?;
    if step.is_multiple_of(3) {
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        futimens(&file, &Timestamps { last_access: now, last_modification: now })?;
    } else {
        file.write_all(b"x")?;
    }
    Ok(file.metadata()?.modified()?)
}

/// Checks: PROTOCOL 3; SEMANTICS order-of-times.
#[test]
fn later_changes_have_later_times_whatever_the_mounts_clock_says() -> Result<()> {
    let (stack, a, b) = skewable_mounts()?;
    let dirs: Vec<String> = (0..4).map(|n| format!("{n}/deep/down")).collect();
    dirs.iter().try_for_each(|dir| fs::create_dir_all(a.join(dir)))?;
    let mut changes: Vec<(String, SystemTime)> = Vec::new();
    for ahead_ms in [-2_000, 600_000, -100, 0] {
        kill_client(&stack)?;
        set_clock(&stack, ahead_ms)?;
        for step in 0..60 {
            let name = format!("{}/{ahead_ms}-{step}", dirs[step / 2 % dirs.len()]);
            let time = change(&a.join(&name), step)?;
            ensure!(changes.last().is_none_or(|(_, last)| *last < time), "{name} is older than {:?}", changes.last());
            changes.push((name, time));
        }
    }
    for (name, time) in changes {
        let stored = fs::metadata(b.join(&name))?.modified()?;
        ensure!(stored == time, "{name} was written at {time:?}, and is stored with {stored:?}");
    }
    Ok(())
}

/// Checks: PROTOCOL 36; SEMANTICS truncations.
#[test]
fn a_write_after_a_truncation_is_kept_whatever_the_mounts_clock_says() -> Result<()> {
    let (stack, a, b) = skewable_mounts()?;
    for (ahead_ms, is_killed) in [(-150, false), (-2_000, false), (-2_000, true), (-600_000, false), (2_000, true)] {
        set_clock(&stack, ahead_ms)?;
        fs::write(b.join("f"), "old contents")?;
        let writer = File::options().write(true).open(a.join("f"))?;
        File::options().write(true).open(b.join("f"))?.set_len(0)?;
        writer.write_all_at(b"new", 0)?;
        if is_killed {
            kill_client(&stack)?;
        }
        writer.sync_all()?;
        let found = fs::read(b.join("f"))?;
        ensure!(found == b"new", "with a clock {ahead_ms} ms ahead, the file has {found:?}");
    }
    Ok(())
}

/// Edits a source again and again. `make` must build each edit, and then have nothing to do.
fn make_follows_edits(sources: &Path, build: &Path, rounds: usize) -> Result<()> {
    let source = sources.join("source");
    let rules = format!("out: stamp\n\tcat {0} >out\nstamp: {0}\n\ttouch stamp\n", source.display());
    fs::write(build.join("Makefile"), rules)?;
    for round in 0..rounds {
        fs::write(&source, round.to_string())?;
        sh(build, "make", &[])?;
        ensure!(fs::read_to_string(build.join("out"))? == round.to_string(), "make has skipped edit {round}");
        sh(build, "make", &["-q"]).context("make takes a new result for outdated")?;
    }
    Ok(())
}

/// Checks: SEMANTICS order-of-times.
#[test]
fn make_builds_each_edit_once_on_a_mount_whose_clock_is_wrong() -> Result<()> {
    let (stack, a, b) = skewable_mounts()?;
    for ahead_ms in [-2_000, 2_000] {
        set_clock(&stack, ahead_ms)?;
        let dir = ahead_ms.to_string();
        fs::create_dir(a.join(&dir))?;
        make_follows_edits(&a.join(&dir), &a.join(&dir), 10)?;
        sh(&b.join(&dir), "make", &["-q"]).context("on the other mount")?;
    }
    Ok(())
}

/// The cluster's time arrives 25 ms late here, and must not replace a clock that is right.
/// Checks: SEMANTICS order-of-times.
#[test]
fn make_builds_each_edit_of_a_local_source_once_on_a_distant_mount() -> Result<()> {
    let network = Network::enter()?.context("a network of its own needs root")?;
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home"])?;
    let distance = Distance::to(network, &stack.dir.metanode_addrs(), Duration::from_millis(50))?;
    stack.mount_group = Some(FAR_GROUP);
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    make_follows_edits(stack.tmp(), stack.at(0), 4)?;
    let (source, mut result) = (stack.tmp().join("source"), File::create(stack.at(0).join("result"))?);
    for _ in 0..20 {
        fs::write(&source, "edit")?;
        result.write_all(b"built")?;
        ensure!(result.metadata()?.modified()? >= fs::metadata(&source)?.modified()?, "the result is older");
    }
    ensure!(distance.delayed() > 0, "the mount is not distant");
    Ok(())
}
