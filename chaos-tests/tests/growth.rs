//! Volumes grow onto metanodes that join: real processes with little memory, filled with long symbolic links.

use crate::backup::{run, start_far};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::nemesis::pause,
    stack::{Stack, eventually},
};
use fusefs_local_cluster::{Child, ClusterDir, Shape, free_ports, send_signal};
use fusefs_types::limits::RANGE_INOS;
use nix::{errno::Errno, sys::signal::Signal, unistd::Pid};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt, symlink},
    path::{Path, PathBuf},
    time::Duration,
};

/// The resident code of a debug build takes 50 MiB of it; that of a release takes 25.
pub const MEMORY: u64 = 160 << 20;
const SOON: Duration = Duration::from_secs(120);
/// A cluster that has no room for so long is full.
const FULL_FOR: Duration = Duration::from_secs(8);
const TARGET_BYTES: usize = 4_000;
const THREADS: u64 = 4;
/// Links that each thread makes at a time.
const BATCH: u64 = 125;
const TOP: &str = "data/set/v1";

/// Where the files are below [`TOP`].
#[derive(Clone, Copy, PartialEq)]
enum Layout {
    /// Each batch has a new directory.
    Deep,
    /// In directories that are all made first.
    Hashed,
    Flat,
}

struct Filling {
    stack: Stack,
    layout: Layout,
    /// Numbers of the links that were acknowledged.
    made: Vec<u64>,
    batches: u64,
}

pub fn target(number: u64) -> String {
    format!("{number:x<TARGET_BYTES$}")
}

fn start(metanodes: usize, env: &[(&str, &str)]) -> Result<Stack> {
    let quick = [("FUSEFS_HEAL_GRACE_MS", "5000"), ("FUSEFS_LEVEL_AFTER_MS", "1000")];
    Stack::start_with(Shape { masters: 1, metanodes }, &[&quick, env].concat())
}

/// The `n`-th metanode of a cluster. It is not started, and lacks the masters' addresses and the token.
pub fn new_metanode(dir: &ClusterDir, program: &Path, n: usize, memory: u64) -> Result<Child> {
    let addr = format!("127.0.0.1:{}", free_ports(1)?[0]);
    let (name, data) = (format!("metanode-{n}"), dir.metanode_dir(n).display().to_string());
    let args = ["metanode", "--listen", &addr, "--data-dir", &data, "--exit-with-parent"].map(String::from).to_vec();
    let log = dir.root().join(format!("log/{name}.log"));
    Ok(Child::new(&name, program, args, Some(&addr), &log)?.env("FUSEFS_MEMORY", &memory.to_string()))
}

fn add_metanode(stack: &mut Stack, memory: u64) -> Result<()> {
    let child = new_metanode(&stack.dir, stack.program(), stack.servers.metanodes.len(), memory)?;
    let mut child = stack.env().iter().fold(child, |child, (key, value)| child.env(key, value));
    child.start()?;
    child.wait_http("/readyz")?;
    stack.servers.metanodes.push(child);
    Ok(())
}

fn partitions(stack: &Stack) -> Result<Vec<Value>> {
    Ok(serde_json::from_str(&stack.fusefs(&["partition", "list", "work", "--json"])?)?)
}

/// The most memory that a running process has had.
pub fn peak_memory(server: &mut Child) -> Result<u64> {
    ensure!(server.exited().is_none(), "{} has died: {}", server.name(), server.log_tail());
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid().context("it does not run")?))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next());
    Ok(kib.context("no VmHWM")?.parse::<u64>()? << 10)
}

impl Filling {
    fn new(layout: Layout) -> Result<Filling> {
        Filling::on(start(3, &[("FUSEFS_MEMORY", &MEMORY.to_string())])?, layout)
    }

    fn on(mut stack: Stack, layout: Layout) -> Result<Filling> {
        stack.fusefs(&["volume", "create", "work"])?;
        stack.mount_supervised("work", &["--no-protect"], &[])?;
        fs::create_dir_all(stack.at(0).join(TOP))?;
        let filling = Filling { stack, layout, made: Vec::new(), batches: 0 };
        if layout == Layout::Hashed {
            (0..256).try_for_each(|n| fs::create_dir_all(filling.directory(filling.stack.at(0), n)))?;
        }
        Ok(filling)
    }

    fn directory(&self, mount: &Path, number: u64) -> PathBuf {
        mount.join(TOP).join(match self.layout {
            Layout::Deep => format!("{}/{}", number / BATCH / 10, number / BATCH),
            Layout::Hashed => format!("{:x}/{:x}", number % 16, number / 16 % 16),
            Layout::Flat => String::new(),
        })
    }

    /// Makes links until the first error.
    fn batch(&self, batch: u64, made: &mut Vec<u64>) -> io::Result<()> {
        fs::create_dir_all(self.directory(self.stack.at(0), batch * BATCH))?;
        (batch * BATCH..(batch + 1) * BATCH).try_for_each(|n| {
            symlink(target(n), self.directory(self.stack.at(0), n).join(n.to_string())).map(|()| made.push(n))
        })
    }

    /// One batch in each thread. False: there was ENOSPC.
    fn more(&mut self) -> Result<bool> {
        let work = |batch: u64| {
            let mut made = Vec::new();
            (self.batch(batch, &mut made), made)
        };
        let ends: Vec<_> = std::thread::scope(|threads| {
            let batches = self.batches..self.batches + THREADS;
            let all: Vec<_> = batches.map(|batch| threads.spawn(move || work(batch))).collect();
            all.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        self.batches += THREADS;
        let mut has_room = true;
        for (end, made) in ends {
            self.made.extend(made);
            match end {
                Err(e) if e.raw_os_error() == Some(Errno::ENOSPC as i32) => has_room = false,
                end => end.with_context(|| format!("after {} links", self.made.len()))?,
            }
        }
        ensure!(self.made.len() * TARGET_BYTES < 3 * MEMORY as usize, "the metanodes are never full");
        Ok(has_room)
    }

    /// Returns how many links the volume has when it stays full.
    fn fill(&mut self) -> Result<usize> {
        loop {
            while self.more()? {}
            let mut outcome = Ok(false);
            let ended = eventually(FULL_FOR, || {
                outcome = self.more();
                Ok(!matches!(outcome, Ok(false)))
            });
            if !outcome? || ended.is_err() {
                return Ok(self.made.len());
            }
        }
    }

    fn join_three(&mut self) -> Result<()> {
        (0..3).try_for_each(|_| add_metanode(&mut self.stack, MEMORY))
    }

    /// A second mount sees the links, the volume is sound, and no running metanode has had more than its memory.
    fn check(&mut self) -> Result<()> {
        self.stack.clients[0].stop()?;
        let other = self.stack.mount("work", &[])?;
        for n in self.made.iter().copied().step_by(23) {
            let path = self.directory(self.stack.at(other), n).join(n.to_string());
            ensure!(fs::read_link(&path).with_context(|| path.display().to_string())? == Path::new(&target(n)));
        }
        let mut names = 0;
        for dir in self.made.iter().map(|n| self.directory(self.stack.at(other), *n)).collect::<BTreeSet<_>>() {
            names += fs::read_dir(dir)?.count();
        }
        ensure!(names == self.made.len(), "{names} names of {}", self.made.len());
        self.stack.fusefs(&["fsck", "work"])?;
        for node in self.stack.servers.metanodes.iter_mut().filter(|node| node.pid().is_some()) {
            let peak = peak_memory(node)?;
            ensure!(peak <= MEMORY, "{} has had {} MiB", node.name(), peak >> 20);
        }
        Ok(())
    }
}

/// Checks: SEMANTICS full-servers.
#[test]
#[ignore = "full: fills the memory of metanodes"]
fn a_full_cluster_takes_nearly_as_much_again_when_three_metanodes_join() -> Result<()> {
    let mut f = Filling::new(Layout::Deep)?;
    // Buffers that are freed at the last moment make room again.
    let (mut three, mut status) = (0, String::new());
    for _ in 0..3 {
        (three, status) = (f.fill()?, f.stack.status()?);
        if status.contains("for about 0 more files") || !f.more()? {
            break;
        }
    }
    ensure!(status.contains("add metanodes") && status.contains("for about 0 more files"), "{status}");
    f.join_three()?;
    eventually(SOON, || f.more()).with_context(|| f.stack.status().unwrap_or_default())?;
    let six = f.fill()?;
    println!("three metanodes hold {three} links, six hold {six}\n{}", f.stack.status()?);
    ensure!(six * 10 >= three * 17, "three metanodes hold {three} links, six hold {six}");
    f.check()
}

/// Fills three metanodes until `status` asks for more, starts three, and doubles the files without an error.
fn doubled(layout: Layout) -> Result<Filling> {
    let mut f = Filling::new(layout)?;
    while !f.stack.status()?.contains("add metanodes") {
        ensure!(f.more()?, "ENOSPC came before the warning, after {} links", f.made.len());
    }
    let first = f.made.len();
    f.join_three()?;
    while f.made.len() < 2 * first {
        ensure!(f.more()?, "ENOSPC after {first} and {} links: {}", f.made.len(), f.stack.status()?);
    }
    println!("{first} links, then {}\n{}", f.made.len(), f.stack.status()?);
    Ok(f)
}

/// Checks: PROTOCOL 96; SEMANTICS full-servers.
#[test]
#[ignore = "full: fills the memory of metanodes"]
fn files_double_in_one_directory() -> Result<()> {
    doubled(Layout::Flat)?.check()
}

#[test]
#[ignore = "full: fills the memory of metanodes"]
fn files_double_in_a_tree_of_hashed_names() -> Result<()> {
    doubled(Layout::Hashed)?.check()
}

#[test]
#[ignore = "full: fills the memory of metanodes"]
fn files_double_in_a_deep_tree_and_a_lost_metanode_is_rebuilt() -> Result<()> {
    let mut f = doubled(Layout::Deep)?;
    let lost = f.stack.dir.metanode_addrs().remove(0);
    let is_there =
        |stack: &Stack| Ok::<_, anyhow::Error>(partitions(stack)?.iter().any(|p| p.to_string().contains(&lost)));
    ensure!(is_there(&f.stack)? && f.stack.servers.metanodes[0].kill(), "it had no replica, or did not run");
    add_metanode(&mut f.stack, MEMORY)?;
    eventually(SOON, || Ok(!is_there(&f.stack)?)).with_context(|| f.stack.status().unwrap_or_default())?;
    f.check()
}

/// Checks: SEMANTICS full-servers.
#[test]
#[ignore = "full: fills the memory of metanodes"]
fn a_follower_with_less_memory_than_its_leader_stays_within_it() -> Result<()> {
    let mut stack = start(2, &[("FUSEFS_MEMORY", &(4 * MEMORY).to_string()), ("FUSEFS_BALANCE_LEADERS", "false")])?;
    add_metanode(&mut stack, MEMORY)?;
    let mut f = Filling::on(stack, Layout::Flat)?;
    let leader = f.stack.dir.metanode_addrs().remove(0);
    for p in partitions(&f.stack)? {
        f.stack.fusefs(&["partition", "transfer-leader", &p["id"].to_string(), "--to", &leader])?;
    }
    let made = f.fill()?;
    let leads =
        |p: &Value| p["members"].as_array().into_iter().flatten().any(|m| m["leads"] == true && m["addr"] == leader);
    ensure!(partitions(&f.stack)?.iter().all(leads), "the small one was no follower");
    let peak = peak_memory(&mut f.stack.servers.metanodes[2])?;
    ensure!(peak <= MEMORY, "it has had {} MiB for {made} links", peak >> 20);
    for n in f.made.split_off(made / 2) {
        fs::remove_file(f.stack.at(0).join(TOP).join(n.to_string()))?;
    }
    eventually(SOON, || f.more()).with_context(|| f.stack.status().unwrap_or_default())
}

#[test]
#[ignore = "full: fills the memory of metanodes"]
fn a_change_of_all_inodes_makes_no_second_state() -> Result<()> {
    let mut f = Filling::on(start(1, &[("FUSEFS_MEMORY", &MEMORY.to_string())])?, Layout::Deep)?;
    while f.made.len() < 13_000 {
        ensure!(f.more()?, "ENOSPC after {} links", f.made.len());
    }
    let readers = [f.stack.mount("work", &[])?, f.stack.mount("work", &[])?, f.stack.mount("work", &[])?];
    let paths = |mount: usize| -> Vec<PathBuf> {
        f.made.iter().map(|n| f.directory(f.stack.at(mount), *n).join(n.to_string())).collect()
    };
    for (n, reader) in readers.into_iter().enumerate() {
        paths(reader).iter().skip(n).step_by(readers.len()).try_for_each(|path| fs::read_link(path).map(drop))?;
    }
    let written = paths(0);
    // Each unmount sends its access times at once.
    std::thread::scope(|threads| {
        let stops: Vec<_> = f.stack.clients[1..].iter_mut().map(|reader| threads.spawn(|| reader.stop())).collect();
        stops.into_iter().try_for_each(|stop| stop.join().expect("no panic"))
    })?;
    let is_read =
        |path: &PathBuf| path.symlink_metadata().is_ok_and(|link| link.accessed().ok() > link.modified().ok());
    let peak = peak_memory(&mut f.stack.servers.metanodes[0])?;
    println!("it has had {} MiB", peak >> 20);
    ensure!(peak <= MEMORY, "it has had {} MiB", peak >> 20);
    eventually(SOON, || Ok(written.iter().step_by(101).all(is_read))).context("access times are lost")
}

/// Two mounts write directories with a file each below a quota, until some are in a partition that the volume gained.
struct FarGrowth {
    stack: Stack,
    /// By the mount that wrote each.
    files: Vec<(usize, String)>,
}

impl FarGrowth {
    fn contents(name: &str) -> Vec<u8> {
        name.repeat(if name.ends_with("00/file") { 100_000 } else { 10 }).into_bytes()
    }

    /// Returns the inode range of the last file.
    fn write_more(&mut self) -> Result<u64> {
        let mut range = 0;
        for mount in [0, 1].repeat(20) {
            let dir = format!("top/{}", self.files.len());
            fs::create_dir(self.stack.at(mount).join(&dir)).with_context(|| dir.clone())?;
            let name = format!("{dir}/file");
            let path = self.stack.at(mount).join(&name);
            fs::write(&path, FarGrowth::contents(&name)).with_context(|| name.clone())?;
            range = range.max(path.metadata()?.ino() / RANGE_INOS);
            self.files.push((mount, name));
        }
        Ok(range)
    }

    /// Stops processes for so long, while the mounts write.
    fn pause(&mut self, pids: &[u32], length: Duration) -> Result<()> {
        let send = |signal| pids.iter().try_for_each(|pid| send_signal(Pid::from_raw(*pid as i32), signal));
        send(Signal::SIGSTOP)?;
        std::thread::scope(|threads| {
            let resumes = threads.spawn(|| {
                pause(length);
                send(Signal::SIGCONT)
            });
            let written = self.write_more();
            resumes.join().expect("no panic")?;
            written.map(drop)
        })
    }
}

#[test]
#[ignore = "full: fills the memory of metanodes"]
fn two_mounts_grow_a_volume_on_a_far_store_through_long_pauses() -> Result<()> {
    let env = [("FUSEFS_PARTITION_BYTES", "16384"), ("FUSEFS_LEVEL_AFTER_MS", "1000")];
    let (mut stack, _gate) = start_far(Shape { masters: 1, metanodes: 3 }, &env)?;
    run(&stack, "volume create work --partitions 1")?;
    eventually(SOON, || run(&stack, "volume set work --trash 1h").map(|_| true))?;
    (0..2).try_for_each(|_| stack.mount_supervised("work", &["--no-protect"], &[]).map(drop))?;
    let top = stack.at(0).join("top").display().to_string();
    fs::create_dir(&top)?;
    eventually(SOON, || run(&stack, &format!("quota set {top} --inodes 1000000")).map(|_| true))?;
    let mut g = FarGrowth { stack, files: Vec::new() };
    eventually(SOON, || Ok(g.write_more()? > 0))?;
    // Longer than a session's lease, and than the time for which metanodes believe a rating.
    let pids = |all: &[Child]| all.iter().filter_map(Child::pid).collect::<Vec<u32>>();
    g.pause(&pids(&g.stack.servers.masters), Duration::from_secs(35))?;
    g.pause(&pids(&g.stack.servers.metanodes), Duration::from_secs(35))?;
    eventually(SOON, || Ok(g.write_more()? > 0))?;
    for (mount, name) in &g.files {
        ensure!(fs::read(g.stack.at(1 - mount).join(name))? == FarGrowth::contents(name), "{name} has wrong bytes");
    }
    let quota: Value = serde_json::from_str(&run(&g.stack, &format!("quota get {top} --json"))?)?;
    ensure!(quota["used_inodes"] == 2 * g.files.len() + 1, "{} files: {quota}", g.files.len());
    let is_spilled = |name: &&String| g.stack.at(0).join(name).metadata().is_ok_and(|file| file.ino() >= RANGE_INOS);
    // The trash skips young files.
    let spilled = g.files.iter().map(|(_, name)| name).find(is_spilled).context("no file has spilled")?;
    fs::remove_file(g.stack.at(0).join(spilled))?;
    run(&g.stack, &format!("trash restore {} file", g.stack.at(0).join(spilled.trim_end_matches("/file")).display()))?;
    ensure!(fs::read(g.stack.at(0).join(spilled))? == FarGrowth::contents(spilled));
    run(&g.stack, "fsck work").map(drop)
}

/// Creates a file in the root of a volume, again and again until `files-apart` puts it into another partition. That
/// needs the root's feature level, and another partition that replies in time.
pub fn create_spilled(path: &Path) -> Result<File> {
    let mut spilled = None;
    eventually(SOON, || {
        let file = File::create_new(path)?;
        if file.metadata()?.ino() < RANGE_INOS {
            fs::remove_file(path)?;
        } else {
            spilled = Some(file);
        }
        Ok(spilled.is_some())
    })?;
    spilled.context("it is in the partition of the root")
}

/// One mount creates a file whose inode is not in the partition of its name, and another one removes it. Returns
/// whether the creator can still use it when the partition has freed what nobody holds, also after a pause of all
/// metanodes.
fn a_removed_spilled_file_stays_open(inject: &str) -> Result<bool> {
    let mut stack = start(3, &[("FUSEFS_PLANT", inject)])?;
    stack.fusefs(&["volume", "create", "work"])?;
    let (a, b) = (stack.mount_supervised("work", &["--no-protect"], &[])?, stack.mount("work", &[])?);
    let mut file = create_spilled(&stack.at(a).join("f"))?;
    let home = file.metadata()?.ino() / RANGE_INOS;
    let inodes = || -> Result<u64> {
        let volume: Value = serde_json::from_str(&stack.fusefs(&["volume", "show", "work", "--json"])?)?;
        volume["partitions"][home as usize]["inodes"].as_u64().context("no count of inodes")
    };
    // When these are freed, the first one would be gone too.
    let others: Vec<PathBuf> = (0..20).map(|n| stack.at(b).join(n.to_string())).collect();
    others.iter().try_for_each(|path| fs::write(path, ""))?;
    eventually(SOON, || Ok(inodes()? > 1))?;
    [stack.at(b).join("f")].iter().chain(&others).try_for_each(fs::remove_file)?;
    eventually(SOON, || Ok(inodes()? <= 1))?;
    for signal in [Signal::SIGSTOP, Signal::SIGCONT] {
        stack.servers.metanodes.iter().try_for_each(|node| node.signal(signal))?;
        pause(Duration::from_secs(3));
    }
    let mut read = [0; 4];
    let used = file.write_all(b"kept").and_then(|()| file.sync_all()).and_then(|()| file.read_exact_at(&mut read, 0));
    Ok(used.is_ok() && read == *b"kept")
}

/// Checks: PROTOCOL 96.
#[test]
fn a_spilled_file_stays_while_its_creator_has_it_open() -> Result<()> {
    ensure!(a_removed_spilled_file_stays_open("files-apart")?);
    ensure!(!a_removed_spilled_file_stays_open("files-apart,opens-no-spilled")?, "the planted bug is not noticed");
    Ok(())
}
