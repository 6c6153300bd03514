//! The disk cache of real mounts: clients that are killed while they fill it, disks that are full, `fusefs warm`. What
//! it saves is counted in `costs.rs`.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::mounted::metric,
    stack::{Stack, cache_space, drop_caches, eventually, scratch},
};
use fusefs_local_cluster::Shape;
use nix::{
    mount::{MntFlags, MsFlags, mount, umount2},
    sys::{
        signal::{Signal, kill},
        statvfs::statvfs,
    },
    unistd::Pid,
};
use serde_json::Value;
use std::{fs, io::ErrorKind, path::Path, time::Duration};

const LIMIT: Duration = Duration::from_secs(30);
const FILES: u64 = 8;
const FILE: u64 = 6 << 20;

/// A file system of its own, which is gone when dropped.
struct Disk(tempfile::TempDir);

impl Disk {
    fn new(size: &str) -> Result<Disk> {
        let disk = Disk(scratch()?);
        mount(Some("none"), disk.0.path(), Some("tmpfs"), MsFlags::empty(), Some(size))
            .context("mounting a tmpfs (needs root)")?;
        Ok(disk)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(self.0.path(), MntFlags::MNT_DETACH);
    }
}

fn content(file: u64) -> Vec<u8> {
    (0..FILE).map(|i| (i * 31 + (i >> 8) * 7 + (i >> 16) * 13 + file * 101) as u8).collect()
}

fn check(at: &Path) -> Result<()> {
    drop_caches(); // else the kernel serves the reads
    (0..FILES).try_for_each(|n| {
        ensure!(fs::read(at.join(n.to_string()))? == content(n), "file {n} has wrong bytes");
        Ok(())
    })
}

/// Bytes of all files in a directory.
fn used(dir: &Path) -> u64 {
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

/// A volume with files that mount 0 has written, and mount 1 with a cache in this directory.
fn stack(cache: &Path, size: &str) -> Result<Stack> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "cached"])?;
    stack.mount("cached", &[])?;
    (0..FILES).try_for_each(|n| fs::write(stack.at(0).join(n.to_string()), content(n)))?;
    let cache = cache.display().to_string();
    stack.mount_supervised("cached", &["--cache-dir", &cache, "--cache-size", size, "--cache-mib", "8"], &[])?;
    Ok(stack)
}

/// Checks: SEMANTICS caches.
#[test]
#[ignore = "full: fills a cache or its disk repeatedly"]
fn clients_that_are_killed_while_they_fill_their_disk_cache_read_no_wrong_byte() -> Result<()> {
    fusefs_chaos_tests::needs::root("small file systems")?;
    let disk = Disk::new("size=400m")?;
    let cache = disk.0.path().join("cache");
    let stack = stack(&cache, "256MiB")?;
    let at = stack.at(1);
    for round in 0..4 {
        let before = used(&cache);
        let client = stack.clients[1].client()?;
        std::thread::scope(|scope| -> Result<()> {
            let reading = scope.spawn(|| check(at));
            // The first client is killed in the middle, and later ones when most is there.
            eventually(LIMIT, || Ok(used(&cache) > before || round > 0))?;
            kill(Pid::from_raw(client as i32), Signal::SIGKILL)?;
            reading.join().expect("the reader panicked")
        })?;
        eventually(LIMIT, || Ok(stack.clients[1].processes().client.is_some_and(|next| next != client)))?;
    }
    let warm = || stack.fusefs(&["warm", &at.display().to_string()]);
    print!("{}", warm()?);
    let again = warm()?;
    ensure!(again.starts_with("8 files with ") && again.ends_with("; 0 B were fetched\n"), "{again}");
    check(at)?;
    // A person makes room.
    fs::remove_dir_all(&cache)?;
    check(at)
}

/// The oldest go first, and some of the files that are wanted are the oldest.
#[test]
fn warmed_files_are_all_there_although_something_had_to_go_for_them() -> Result<()> {
    fusefs_chaos_tests::needs::root("small file systems")?;
    let disk = Disk::new("size=400m")?;
    let stack = stack(&disk.0.path().join("cache"), "64MiB")?;
    fs::write(stack.at(0).join("other"), vec![1_u8; 30 << 20])?;
    let warm = |names: &[&str]| {
        let paths: Vec<String> = names.iter().map(|name| stack.at(1).join(name).display().to_string()).collect();
        let args: Vec<&str> = ["warm"].into_iter().chain(paths.iter().map(String::as_str)).collect();
        stack.fusefs(&args)
    };
    warm(&["0", "1", "2", "3"])?;
    warm(&["other"])?;
    let all = ["0", "1", "2", "3", "4", "5", "6", "7"];
    print!("{}", warm(&all)?);
    let again = warm(&all)?;
    ensure!(again.ends_with("; 0 B were fetched\n"), "{again}");
    Ok(())
}

#[test]
fn warming_waits_for_staged_files_and_names_what_stays_inline() -> Result<()> {
    const STAGED: usize = 100_000;
    let space = cache_space()?;
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_OBJECT_GRACE_MS", "4000")])?;
    stack.fusefs(&["volume", "create", "cached"])?;
    let cache = space.path().join("cache").display().to_string();
    stack.mount_supervised("cached", &["--no-delegations"], &[])?;
    stack.mount_supervised("cached", &["--cache-dir", &cache], &[])?;
    let metanode = stack.dir.metanode_addrs().remove(0);
    let staged = || metric(&metanode, "fusefs_partition_staged_bytes");
    let small = "small".repeat(1000);
    fs::write(stack.at(0).join("small"), &small)?;
    // A new partition stages once it has its feature level.
    let mut files = 0_usize;
    eventually(LIMIT, || {
        fs::write(stack.at(0).join(files.to_string()), vec![files as u8; STAGED])?;
        files += 1;
        Ok(staged()? >= 5 * STAGED as u64)
    })?;
    let warmed: Value =
        serde_json::from_str(&stack.fusefs(&["warm", "--json", &stack.at(1).display().to_string()])?)?;
    ensure!(warmed["fetched_bytes"].as_u64() >= Some((files * STAGED) as u64), "{files} files: {warmed}");
    ensure!(warmed["inline_bytes"] == small.len() && warmed["staged_bytes"] == 0, "{warmed}");

    // Only the cache has the objects now.
    fs::rename(stack.bucket_dir(), stack.tmp().join("hidden"))?;
    for n in 0..files {
        ensure!(fs::read(stack.at(1).join(n.to_string()))? == vec![n as u8; STAGED], "file {n} has wrong bytes");
    }
    Ok(fs::rename(stack.tmp().join("hidden"), stack.bucket_dir())?)
}

/// Checks: SEMANTICS caches.
#[test]
#[ignore = "full: fills a cache or its disk repeatedly"]
fn a_disk_cache_leaves_a_part_of_its_disk_free() -> Result<()> {
    fusefs_chaos_tests::needs::root("small file systems")?;
    let disk = Disk::new("size=36m")?;
    let stack = stack(&disk.0.path().join("cache"), "256MiB")?;
    for _ in 0..3 {
        check(stack.at(1))?;
        // A file that has gone takes room until the last read of it has ended.
        eventually(LIMIT, || {
            let found = statvfs(disk.0.path())?;
            Ok(found.blocks_available() * 7 > found.blocks())
        })?;
    }
    ensure!(used(&disk.0.path().join("cache")) > 10 << 20, "the rest is used");
    let refused = stack.fusefs_raw(&["warm", &stack.at(1).display().to_string()])?;
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(!refused.status.success() && text.contains("do not fit into the disk cache"), "{text}");
    Ok(())
}

/// Others take all of the disk: its blocks, and then its inodes, of which a look at the free space tells nothing.
#[test]
#[ignore = "full: fills a cache or its disk repeatedly"]
fn a_disk_that_others_fill_costs_readers_no_error_and_is_used_again_later() -> Result<()> {
    fusefs_chaos_tests::needs::root("small file systems")?;
    let disk = Disk::new("size=36m,nr_inodes=200")?;
    let (cache, others) = (disk.0.path().join("cache"), disk.0.path().join("others"));
    let stack = stack(&cache, "256MiB")?;
    let client = &stack.clients[1];
    let reads_until = |text: &str| {
        eventually(LIMIT, || {
            check(stack.at(1)).expect("a reader has noticed the full disk");
            Ok(fs::read_to_string(client.child.log())?.contains(text))
        })
        .with_context(|| format!("the log does not say {text:?}: {}", client.child.log_tail()))
    };
    let is_full = |tried: std::io::Result<()>| tried.is_err_and(|e| e.kind() == ErrorKind::StorageFull);

    ensure!(is_full(fs::write(&others, vec![1; 40 << 20])), "the disk is not full");
    reads_until("too little of its disk is free")?;

    // One inode is left, and each file of the cache needs two.
    let small = |n: u32| disk.0.path().join(format!("other{n}"));
    let made = (0..200).find(|n| is_full(fs::write(small(*n), ""))).context("the disk has inodes left")?;
    fs::remove_file(&others)?;
    // Its successor tries the disk at once.
    kill(Pid::from_raw(client.client()? as i32), Signal::SIGKILL)?;
    reads_until("No space left on device")?;

    (0..made).try_for_each(|n| fs::remove_file(small(n)))?;
    eventually(LIMIT, || {
        fs::read(stack.at(1).join("0"))?;
        fs::read(stack.at(1).join("1"))?;
        drop_caches();
        Ok(used(&cache) > FILE)
    })
    .context("the cache is not used again")?;
    check(stack.at(1))
}
