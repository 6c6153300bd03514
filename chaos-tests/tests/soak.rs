//! Nothing grows with time: tables, logs and memory of servers and client are compared early and late in one run, while
//! the applications' files stay the same number. `FUSEFS_SOAK_SECONDS=3600` is the long form.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::mounted::{http_get, metric},
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

/// Length of the everyday run.
const SECONDS: u64 = 20;
const THREADS: usize = 4;
/// Names that each thread uses again and again.
const NAMES: u64 = 32;
/// An appended file starts over at this length.
const APPENDED_MAX: u64 = 256 << 10;
/// How long background work may take after the applications have stopped.
const SETTLE: Duration = Duration::from_secs(60);
/// Gauges of metanodes that must not grow, with what may come and go at any time.
const GAUGES: [(&str, u64); 6] = [
    ("fusefs_open_files", 200),
    ("fusefs_partition_orphans", 200),
    ("fusefs_partition_inodes", 200),
    ("fusefs_partition_objects", 200),
    ("fusefs_blob_segments", 6),
    ("fusefs_lock_waiters", 10),
];
/// Resident memory may differ by this much between two samples of equal state: allocators, logs up to their next
/// checkpoint.
const MEMORY_SLACK: u64 = 96 << 20;

/// Create, append, fsync, rename, unlink: the same names for ever.
fn work(dir: &Path, stop: &AtomicBool, rounds: &AtomicU64) -> Result<()> {
    fs::create_dir_all(dir)?;
    let log = dir.join("log");
    let mut n = 0u64;
    while !stop.load(Ordering::Relaxed) {
        let (a, b) = (dir.join(format!("a{}", n % NAMES)), dir.join(format!("b{}", n % NAMES)));
        let mut f = File::create(&a)?;
        f.write_all(&vec![n as u8; 1 + (n as usize * 997) % 20_000])?;
        f.sync_all()?;
        drop(f);
        fs::rename(&a, &b)?;
        if n.is_multiple_of(3) {
            fs::remove_file(&b)?;
        }
        let mut log = File::options().append(true).create(true).open(&log)?;
        writeln!(log, "line {n}")?;
        if log.metadata()?.len() > APPENDED_MAX {
            log.set_len(0)?;
        }
        n += 1;
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Resident bytes of a process.
fn resident(pid: u32) -> u64 {
    let text = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = text.lines().find_map(|l| l.strip_prefix("VmRSS:"));
    line.and_then(|l| l.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or_default() << 10
}

/// What is measured, by name.
type Sample = BTreeMap<String, u64>;

fn sample(stack: &mut Stack) -> Result<Sample> {
    let mut out = Sample::new();
    let master = http_get(&stack.dir.master_addrs()[0], "/metrics")?;
    let sessions = master.lines().find_map(|l| l.strip_prefix("fusefs_sessions ")).context("fusefs_sessions")?;
    out.insert("sessions".into(), sessions.trim().parse()?);
    for addr in stack.dir.metanode_addrs() {
        for (name, _) in GAUGES {
            *out.entry(name.into()).or_default() += metric(&addr, name)?;
        }
    }
    let client = stack.clients[0].processes().client.or(stack.clients[0].child.pid());
    out.insert("memory of the client".into(), resident(client.context("the client does not run")?));
    for child in stack.servers.all() {
        let name = format!("memory of {}", child.name());
        out.insert(name, resident(child.pid().context("a server does not run")?));
    }
    Ok(out)
}

/// What has grown by more than may come and go at any time.
fn grown(early: &Sample, late: &Sample) -> Vec<String> {
    let allowed = |name: &str| match GAUGES.iter().find(|g| g.0 == name) {
        Some((_, slack)) => *slack,
        None if name == "sessions" => 2,
        None => MEMORY_SLACK,
    };
    let grew = |(name, late): (&String, &u64)| {
        let early = early.get(name).copied().unwrap_or_default();
        (*late > early + early / 4 + allowed(name)).then(|| format!("{name}: {early} -> {late}"))
    };
    late.iter().filter_map(grew).collect()
}

/// Mounts and unmounts until `end`; returns the number of sessions.
fn short_sessions(stack: &mut Stack, end: std::time::Duration, since: &dyn Fn() -> Duration) -> Result<u64> {
    let mut sessions = 0;
    while since() < end {
        let i = stack.mount("soak", &[])?;
        fs::write(stack.at(i).join(format!("visitor{}", sessions % NAMES)), b"was here")?;
        let mut client = stack.clients.pop().context("the client just mounted")?;
        client.stop()?;
        sessions += 1;
    }
    Ok(sessions)
}

#[test]
#[ignore = "full: watches memory and tables over time"]
#[allow(clippy::disallowed_methods)] // real processes live in real time
fn nothing_grows_with_time() -> Result<()> {
    let seconds = std::env::var("FUSEFS_SOAK_SECONDS").ok().and_then(|s| s.parse().ok()).unwrap_or(SECONDS);
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", "soak"])?;
    stack.mount_supervised("soak", &["--no-protect"], &[])?;
    let at = stack.at(0).to_path_buf();
    let (stop, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let begin = std::time::Instant::now();
    let since = || begin.elapsed();
    let samples = std::thread::scope(|s| -> Result<[Sample; 2]> {
        let workers: Vec<_> = (0..THREADS)
            .map(|i| {
                let (dir, stop, rounds) = (at.join(format!("t{i}")), &stop, &rounds);
                s.spawn(move || work(&dir, stop, rounds))
            })
            .collect();
        let measured = (|| {
            let mut sessions = short_sessions(&mut stack, Duration::from_secs(seconds / 4), &since)?;
            let early = sample(&mut stack)?;
            sessions += short_sessions(&mut stack, Duration::from_secs(seconds), &since)?;
            println!("{sessions} short sessions, {} rounds", rounds.load(Ordering::Relaxed));
            ensure!(sessions > 1, "too few sessions to show anything");
            Ok((early, sessions))
        })();
        stop.store(true, Ordering::Relaxed);
        for worker in workers {
            worker.join().map_err(|_| anyhow::anyhow!("a worker panicked"))??;
        }
        let (early, _) = measured?;
        let mut late = Sample::new();
        eventually(SETTLE, || {
            late = sample(&mut stack)?;
            Ok(grown(&early, &late).is_empty())
        })
        .with_context(|| format!("grown: {:#?}", grown(&early, &late)))?;
        Ok([early, late])
    })?;
    for (name, late) in &samples[1] {
        println!("{name:<32} {:>12} {late:>12}", samples[0].get(name).copied().unwrap_or_default());
    }
    Ok(())
}
