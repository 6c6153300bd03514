//! The RPCs of real mounts that check or remove many files.

#![cfg(target_os = "linux")]

use crate::delegations::judge;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{
        mounted::Mounted,
        nemesis::{Mount, Role},
    },
    shell::sh,
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use fusefs_types::limits::RANGE_INOS;
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    time::Duration,
};

fn stack(metanodes: usize) -> Result<Stack> {
    let stack = Stack::start(Shape { masters: 1, metanodes })?;
    stack.fusefs(&["volume", "create", "home"])?;
    Ok(stack)
}

fn mount(stack: &Stack, name: &str, env: &[(&str, &str)]) -> Result<Mounted> {
    let mut mount = Mounted::new(stack, "home", name, &["--no-protect"], env)?;
    mount.start()?;
    Ok(mount)
}

/// The mount's RPCs so far, once it has reported all of them.
fn rpcs(mount: &Mounted) -> Result<u64> {
    let (mut last, mut repeats) = (0, 0);
    eventually(Duration::from_secs(60), || {
        let now = mount.counters()?.rpcs;
        (last, repeats) = (now, if now == last { repeats + 1 } else { 0 });
        Ok(repeats == 5)
    })?;
    Ok(last)
}

/// Two directories in different partitions: those near the root are spread over all of them.
fn directories_apart(root: &Path) -> Result<[PathBuf; 2]> {
    let make = |name: &Path| -> Result<u64> {
        fs::create_dir(root.join(name))?;
        Ok(fs::metadata(root.join(name))?.ino() / RANGE_INOS)
    };
    let first = PathBuf::from("first");
    let partition = make(&first)?;
    for other in (0..100).map(|n| PathBuf::from(n.to_string())) {
        if make(&other)? != partition {
            return Ok([first, other]);
        }
    }
    anyhow::bail!("100 directories are in one partition")
}

fn lock_session(mount: &Mounted) -> Result<File> {
    let session = File::options().write(true).open(mount.point.join("session"))?;
    rustix::fs::flock(&session, rustix::fs::FlockOperation::LockExclusive)?;
    Ok(session)
}

/// A page locks its session file after the other mount, and checks 300 scattered files.
/// Checks: PROTOCOL 38.
#[test]
fn a_page_in_two_partitions_costs_few_rpcs_after_a_handover() -> Result<()> {
    const FILES: usize = 900;
    const PAGES: usize = 5;
    let stack = stack(3)?;
    let other = mount(&stack, "other", &[])?;
    let dirs = directories_apart(&other.point)?;
    let file = |n: usize| dirs[n % 2].join(n.to_string());
    (0..FILES).try_for_each(|n| File::create_new(other.point.join(file(n))).map(drop))?;
    fs::write(other.point.join("session"), "s")?;
    let here = mount(&stack, "here", &[])?;
    let checked: Vec<PathBuf> = (0..300).map(|n| file(n * 7_919 % FILES)).collect();
    let page = |changed: usize| -> Result<()> {
        let session = lock_session(&other)?;
        fs::set_permissions(other.point.join(&checked[changed]), Permissions::from_mode(0o700))?;
        drop(session);
        let _session = lock_session(&here)?;
        for (n, path) in checked.iter().enumerate() {
            let is_changed = fs::metadata(here.point.join(path))?.mode() & 0o777 == 0o700;
            ensure!(is_changed == (n % 40 == 39 && n <= changed), "file {n} after the change of file {changed}");
        }
        Ok(())
    };
    (0..2).try_for_each(|n| page(n * 40 + 39))?;
    let before = rpcs(&here)?;
    (2..2 + PAGES).try_for_each(|n| page(n * 40 + 39))?;
    let each = (rpcs(&here)? - before) as f64 / PAGES as f64;
    println!("{each} RPCs a page");
    ensure!((2.0..=20.0).contains(&each), "{each} RPCs a page");
    Ok(())
}

fn peak_resident_bytes(mount: &Mounted) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", mount.pid(Role::Client).context("no client")?))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    Ok(kib.context("no peak in the status")?.trim().parse::<u64>()? << 10)
}

/// Checks: PROTOCOL 68; SEMANTICS memory.
#[test]
#[ignore = "full: fills a large directory"]
fn a_large_directory_is_removed_in_few_rpcs_and_within_the_memory_limit() -> Result<()> {
    /// That of a fuse pod.
    const LIMIT: u64 = 1 << 30;
    let files: u64 = std::env::var("FUSEFS_LARGE_DIRECTORY").map_or(Ok(300_000), |n| n.parse())?;
    let stack = stack(1)?;
    let mut mount = mount(&stack, "mnt", &[("FUSEFS_MOUNT_MEMORY", &LIMIT.to_string())])?;
    let dir = mount.point.join("home/user/large");
    fs::create_dir_all(&dir)?;
    (0..files).try_for_each(|n| File::create_new(dir.join(format!("session-{n:032x}"))).map(drop))?;
    mount.again()?;
    let before = rpcs(&mount)?;
    sh(&mount.point, "rm", &["-rf", "home/user/large"])?;
    let (spent, peak) = (rpcs(&mount)? - before, peak_resident_bytes(&mount)?);
    println!("rm -rf of {files} files: {spent} RPCs, {} MiB resident at most", peak >> 20);
    ensure!(!dir.exists(), "the directory is still there");
    ensure!((files / 1_000..=files / 10).contains(&spent), "{spent} RPCs for {files} files");
    ensure!(peak < LIMIT, "{} MiB resident", peak >> 20);
    mount.stop()?;
    judge(&stack)
}
