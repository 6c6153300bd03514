//! The heaviest load on a mount with little memory: the mount is slow, but the kernel never kills it for its size.

use crate::backup::coded::{BOTH, KeyDir};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    limited::{Limited, resident},
    replay::proxy::{GateMode, TcpGate},
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

const MIB: u64 = 1 << 20;
/// A quarter of what a fuse pod has.
const LIMIT: u64 = 256 * MIB;
/// Files that are read: together more than any cache holds here.
const READ_FILES: u64 = 4;
const READ_FILE: u64 = 48 * MIB;
const SCANS: u64 = 2;
/// Threads that write; each has a file of its own, so that all of them can wait at once.
const WRITERS: u64 = 96;
const WRITTEN: u64 = 3 * MIB;
/// The slow store takes this long for every 64 KiB of each connection.
const SLOW: Duration = Duration::from_millis(5);

/// Aligned memory for direct I/O.
#[repr(align(4096))]
struct Page([u8; 4096]);

/// Reads a file past the kernel's cache: whole MiBs in a row, and after each of them one page of every MiB before.
fn scan(path: &Path) -> Result<()> {
    let file = fs::File::options().read(true).custom_flags(libc::O_DIRECT).open(path)?;
    let mut big: Vec<Page> = (0..256).map(|_| Page([0; 4096])).collect();
    let mut page = [Page([0; 4096])];
    for at in 0..READ_FILE / MIB {
        read(&file, at * MIB, &mut big)?;
        for hot in 0..at {
            read(&file, hot * MIB + 8 * 4096, &mut page)?;
        }
    }
    Ok(())
}

fn read(file: &fs::File, at: u64, pages: &mut [Page]) -> Result<()> {
    let mut parts: Vec<std::io::IoSliceMut<'_>> =
        pages.iter_mut().map(|p| std::io::IoSliceMut::new(&mut p.0)).collect();
    let want = parts.len() * 4096;
    let got = nix::sys::uio::preadv(file, &mut parts, at as i64)?;
    ensure!(got == want, "{got} of {want} bytes at {at}");
    Ok(())
}

/// Checks: SEMANTICS memory.
#[test]
#[ignore = "full: sustains the heaviest load"]
fn a_mount_under_the_heaviest_load_stays_below_its_memory_limit() -> Result<()> {
    stays_below_the_limit(None)
}

#[test]
#[ignore = "full: sustains the heaviest load"]
fn so_does_a_mount_that_encrypts_and_compresses() -> Result<()> {
    stays_below_the_limit(Some(BOTH))
}

fn stays_below_the_limit(coding: Option<&str>) -> Result<()> {
    let group = Limited::new(&format!("fusefs-test-{}", std::process::id()), LIMIT);
    let (mut gate, keys, mut random) = (None, KeyDir::new()?, fusefs_chaos_tests::replay::Rng::new(1, 1));
    // It is compressed, and stays large.
    let data = &Vec::from_iter((0..WRITTEN).map(|_| random.below(80) as u8));
    let mut stack = Stack::start_behind(Shape { masters: 1, metanodes: 1 }, &[keys.variable()], |endpoint| {
        let g = TcpGate::start(endpoint.trim_start_matches("http://"))?;
        let front = format!("http://{}", g.addr);
        gate = Some(g);
        Ok(front)
    })?;
    let gate = gate.context("no gate")?;
    coding.map(|options| keys.replace_store(&stack, options)).transpose()?;
    stack.fusefs(&["volume", "create", "small"])?;
    let limit = LIMIT.to_string();
    let env: &[(&str, &str)] = if group.is_ok() { &[] } else { &[("FUSEFS_MOUNT_MEMORY", &limit)] };
    stack.mount_supervised("small", &["--no-protect"], env)?;
    let client = limited(&stack, group.as_ref().ok())?;
    if let Err(e) = &group {
        println!("no cgroup of our own here ({e:#}): the resident size is looked at instead");
    }

    let at = stack.at(0).to_owned();
    for i in 0..READ_FILES {
        let mut file = fs::File::create(at.join(format!("read{i}")))?;
        (0..READ_FILE / MIB).try_for_each(|_| file.write_all(&data[..MIB as usize]))?;
        file.sync_all()?;
    }
    gate.set(GateMode::Slow(SLOW));
    let (peak, done) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|s| -> Result<()> {
        let sampler = s.spawn(|| {
            while !done.load(Ordering::Acquire) {
                peak.fetch_max(resident(client), Ordering::AcqRel);
                let _ = nix::poll::poll(&mut [], 20u8); // another process has no event for this
            }
        });
        let scans = (0..READ_FILES).map(|i| {
            let path = at.join(format!("read{i}"));
            s.spawn(move || (0..SCANS).try_for_each(|_| scan(&path)))
        });
        let writers = (0..WRITERS).map(|i| {
            let path = at.join(format!("written{i}"));
            s.spawn(move || -> Result<()> { Ok(fs::File::create(path)?.write_all(data)?) })
        });
        let all: Vec<_> = scans.chain(writers).collect();
        let results: Vec<_> = all.into_iter().map(|t| t.join().expect("a thread panicked")).collect();
        done.store(true, Ordering::Release);
        sampler.join().expect("the sampler panicked");
        results.into_iter().collect::<Result<()>>().with_context(|| stack.clients[0].child.log_tail())
    })?;
    gate.set(GateMode::Open);
    let peak = peak.load(Ordering::Acquire);
    println!("limit {} MiB, peak resident size {} MiB", LIMIT / MIB, peak / MIB);
    if let Ok(group) = &group {
        println!("peak of the cgroup, pages of files included: {} MiB", group.peak() / MIB);
        ensure!(group.killed()? == 0, "killed for want of memory: {}", stack.clients[0].child.log_tail());
    }
    ensure!(peak < LIMIT, "{} MiB resident", peak / MIB);
    ensure!(stack.clients[0].processes().client == Some(client), "the client was started again");
    drop(stack);
    Ok(())
}

/// Puts the mount's processes into the group; the client starts again there, as it would in a fuse pod. Returns its
/// pid.
fn limited(stack: &Stack, group: Option<&Limited>) -> Result<u32> {
    let mut found = stack.clients[0].processes();
    let complete = |stack: &Stack, old: Option<u32>| {
        let mut found = stack.clients[0].processes();
        eventually(Duration::from_secs(20), || {
            found = stack.clients[0].processes();
            Ok(found.keeper.is_some() && found.supervisor.is_some() && found.client.is_some_and(|c| Some(c) != old))
        })?;
        anyhow::Ok(found)
    };
    if let Some(group) = group {
        found = complete(stack, None)?;
        [found.keeper, found.supervisor].into_iter().flatten().try_for_each(|pid| group.take(pid))?;
        kill(Pid::from_raw(found.client.context("no client")? as i32), Signal::SIGKILL)?;
        fs::metadata(stack.at(0))?; // the next client replies
    }
    complete(stack, found.client.filter(|_| group.is_some()))?.client.context("no client")
}
