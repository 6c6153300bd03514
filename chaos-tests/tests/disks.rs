//! Degraded disks under real processes: the data directories of the servers are small file systems of their own.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::mounted::http_get,
    shell::sh,
    stack::{Stack, eventually},
};
use fusefs_local_cluster::{Child, Shape};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

/// Room for a log segment, what must stay free, and some data.
const SIZE: u64 = 420 << 20;
const LIMIT: Duration = Duration::from_secs(30);
/// What `fusefs status` says of a server that has too little free space.
pub const DISK_IS_FULL: &str = "MiB are free for its data directory";

/// Small file systems, unmounted when dropped.
#[derive(Default)]
pub struct Small(Vec<PathBuf>);

impl Drop for Small {
    fn drop(&mut self) {
        for dir in &self.0 {
            let _ = umount2(dir, MntFlags::MNT_DETACH);
        }
    }
}

impl Small {
    /// Whether this directory is one of them.
    pub fn has(&self, dir: &Path) -> bool {
        self.0.iter().any(|own| own == dir)
    }

    /// Restarts a server with its data on a file system of its own.
    pub fn move_server(&mut self, server: &mut Child, dir: &Path) -> Result<()> {
        server.stop();
        self.replace(dir)?;
        server.start()?;
        server.wait_http("/readyz")
    }

    /// Moves the data of a stopped server to a file system of its own.
    pub fn replace(&mut self, dir: &Path) -> Result<()> {
        self.replace_sized(dir, SIZE)
    }

    /// As [`Small::replace`], with a file system of so many bytes.
    pub fn replace_sized(&mut self, dir: &Path, bytes: u64) -> Result<()> {
        let old = dir.with_extension("old");
        fs::rename(dir, &old)?;
        fs::create_dir(dir)?;
        mount(Some("none"), dir, Some("tmpfs"), MsFlags::empty(), Some(format!("size={bytes}").as_str()))
            .context("mounting a tmpfs (needs root)")?;
        self.0.push(dir.to_owned());
        sh(&old, "cp", &["-a", ".", &dir.display().to_string()])?;
        Ok(fs::remove_dir_all(old)?)
    }

    /// Moves the data of a stopped server back to the large disk.
    pub fn give_back(&mut self, dir: &Path) -> Result<()> {
        let copy = dir.with_extension("old");
        sh(dir, "cp", &["-a", ".", &copy.display().to_string()])?;
        umount2(dir, MntFlags::MNT_DETACH)?;
        self.0.retain(|own| own != dir);
        Ok(fs::rename(copy, dir)?)
    }
}

/// Bytes of the files below a directory whose names end like this.
pub fn bytes_below(dir: &Path, ending: &str) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path(), ending),
        Ok(found) if entry.file_name().to_string_lossy().ends_with(ending) => found.len(),
        _ => 0,
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

/// Leaves no room. Returns the file that takes it.
pub fn fill(dir: &Path) -> Result<PathBuf> {
    let filler = dir.join("filler");
    // In pieces, because a request for more than is free gets nothing.
    let file = fs::File::create(&filler)?;
    let piece = vec![1; 1 << 20];
    for at in 0.. {
        if file.write_all_at(&piece, at << 20).is_err() {
            break;
        }
    }
    Ok(filler)
}

fn full(result: &std::io::Result<()>) -> bool {
    matches!(result, Err(e) if e.kind() == std::io::ErrorKind::StorageFull)
}

fn replicas_run(stack: &Stack) -> Result<bool> {
    let status = stack.status()?;
    Ok(status.contains("no problems"))
}

/// Checks: SEMANTICS full-servers.
#[test]
fn full_disks_refuse_growth_and_heal() -> Result<()> {
    fusefs_chaos_tests::needs::root("small file systems")?;
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", "vol"])?;
    for node in &mut stack.servers.metanodes {
        node.stop();
    }
    let mut small = Small::default();
    let dirs: Vec<PathBuf> = (0..3).map(|i| stack.dir.metanode_dir(i)).collect();
    dirs.iter().try_for_each(|dir| small.replace(dir))?;
    for node in &mut stack.servers.metanodes {
        node.start()?;
        node.wait_http("/readyz")?;
    }
    let client = stack.mount("vol", &[])?;
    let at = stack.at(client).to_owned();
    for i in 0..50 {
        fs::write(at.join(format!("f{i}")), format!("content {i}"))?;
    }
    let pids: Vec<_> = stack.servers.metanodes.iter().map(Child::pid).collect();

    let fillers = dirs.iter().map(|dir| fill(dir)).collect::<Result<Vec<_>>>()?;
    let mut n = 0;
    eventually(LIMIT, || {
        n += 1;
        let made = fs::File::create(at.join(format!("new{n}"))).map(drop);
        ensure!(made.is_ok() || full(&made), "a full cluster answers {made:?}");
        Ok(full(&made))
    })?;
    fs::remove_file(at.join("f0")).context("deleting on a full cluster")?;
    eventually(LIMIT, || Ok(stack.status()?.contains(DISK_IS_FULL)))?;
    fillers.iter().try_for_each(fs::remove_file)?;
    eventually(LIMIT, || Ok(fs::write(at.join("after"), b"room again").is_ok()))?;
    eventually(LIMIT, || replicas_run(&stack))?;
    let now: Vec<_> = stack.servers.metanodes.iter().map(Child::pid).collect();
    ensure!(pids == now, "a metanode had to be restarted");

    flip_a_record(&mut stack, 1)?;
    eventually(LIMIT, || replicas_run(&stack))?;
    for i in 1..50 {
        ensure!(fs::read_to_string(at.join(format!("f{i}")))? == format!("content {i}"), "f{i} has changed");
    }
    ensure!(fs::read(at.join("after"))? == b"room again");
    stack.clients.clear();
    stack.servers.stop();
    Ok(())
}

#[test]
fn a_master_with_a_full_disk_is_named_until_there_is_room_again() -> Result<()> {
    fusefs_chaos_tests::needs::root("small file systems")?;
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    let (mut small, dir, addr) = (Small::default(), stack.dir.master_dir(0), stack.dir.master_addrs().remove(0));
    small.move_server(&mut stack.servers.masters[0], &dir)?;
    let free = || -> Result<u64> {
        let text = http_get(&addr, "/metrics")?;
        Ok(text.lines().find_map(|l| l.strip_prefix("fusefs_disk_free_bytes ")).context("no gauge")?.parse()?)
    };
    eventually(LIMIT, || Ok(replicas_run(&stack)? && free()? > 100 << 20))?;
    let filler = fill(&dir)?;
    let line = format!("master {addr}: 0 MiB are free for its data directory");
    eventually(LIMIT, || Ok(stack.status()?.contains(&line) && free()? < 1 << 20))?;
    fs::remove_file(filler)?;
    eventually(LIMIT, || replicas_run(&stack))
}

/// Flips a bit in the middle of the oldest log segment of a metanode, while it is down.
pub fn flip_a_record(stack: &mut Stack, number: usize) -> Result<()> {
    let log = stack.dir.metanode_dir(number).join("raft/log");
    let node = &mut stack.servers.metanodes[number];
    node.kill();
    let segments = fs::read_dir(&log)?.flatten().map(|e| e.path());
    let segment = segments.filter(|p| p.extension().is_some_and(|e| e == "seg")).min().context("no log segment")?;
    let data = fs::read(&segment)?;
    let used = data.iter().rposition(|b| *b != 0).context("an empty log")?;
    let file = fs::OpenOptions::new().write(true).open(&segment)?;
    // No checksum covers the zeroes between two batches.
    let at = (used / 2..=used).find(|at| data[*at] != 0).unwrap_or(used);
    file.write_all_at(&[data[at] ^ 0x10], at as u64)?;
    node.start()?;
    node.wait_http("/readyz")?;
    let said = fs::read_to_string(node.log())?;
    ensure!(said.contains("the log is damaged"), "the metanode has noticed nothing: {}", node.log_tail());
    Ok(())
}
