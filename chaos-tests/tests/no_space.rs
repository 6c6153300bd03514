//! When the object store or a metanode's disk is full, deleting files is a way out.

#![cfg(target_os = "linux")]

use crate::{
    backup::run,
    disks::{DISK_IS_FULL, Small, bytes_below, fill},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::mounted::http_get,
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use fusefs_mount_host::dirs::places;
use nix::errno::Errno;
use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    path::{Path, PathBuf},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);
const MIB: usize = 1 << 20;
const ONE_OF_EACH: Shape = Shape { masters: 1, metanodes: 1 };

/// A store of 24 MiB whose garbage goes soon, and two mounts that cannot see each other's journals.
fn small_store() -> Result<(Stack, Small, [PathBuf; 2])> {
    // What a killed client has uploaded but not committed is left to the sweep.
    let env = [("FUSEFS_OBJECT_GRACE_MS", "1000"), ("FUSEFS_SWEEP_GRACE_MS", "1000"), ("FUSEFS_BACKUP_MS", "0")];
    let mut stack = Stack::start_with(ONE_OF_EACH, &env)?;
    let mut small = Small::default();
    small.replace_sized(&stack.bucket_dir(), 24 << 20)?;
    run(&stack, "volume create work")?;
    for i in 0..2 {
        places::mark_private(&stack.state_dir(i))?;
        stack.mount_supervised("work", &["--no-protect"], &[])?;
    }
    let mounts = [0, 1].map(|i| stack.at(i).to_owned());
    Ok((stack, small, mounts))
}

fn write_durably(path: &Path, len: usize) -> Result<File> {
    let mut file = File::create(path)?;
    file.write_all(&vec![7; len])?;
    file.sync_all()?;
    Ok(file)
}

/// Writes more than the store takes.
fn overfill(path: &Path) -> Result<()> {
    let mut file = write_durably(path, 12 * MIB).context("writing what fits")?;
    // Uploads begin during the write, so the write itself can be the first to find the store full.
    match file.write_all(&vec![7; 24 * MIB]) {
        Err(e) if e.kind() == ErrorKind::StorageFull => println!("the write was refused"),
        written => written?,
    }
    ensure!(nix::unistd::close(file).is_err(), "the store has taken everything");
    Ok(())
}

fn expect_room(stack: &Stack, mount: &Path) -> Result<()> {
    eventually(SOON, || Ok(bytes_below(&stack.bucket_dir(), "") < 12 << 20)).context("the objects stay")?;
    write_durably(&mount.join("next"), 4 * MIB).map(drop)
}

/// Starts the killed first mount again. Returns the journal that it has parked.
fn mount_again(stack: &mut Stack) -> Result<Option<PathBuf>> {
    stack.clients[0].start()?;
    stack.clients[0].serving()?;
    Ok(places::parked_in(&stack.state_dir(0)).into_iter().next())
}

/// Checks: SEMANTICS full-stores.
#[test]
fn removing_the_file_that_has_filled_the_store_frees_it() -> Result<()> {
    let (stack, _small, mounts) = small_store()?;
    for remover in &mounts {
        overfill(&mounts[0].join("large"))?;
        fs::remove_file(remover.join("large"))?;
        expect_room(&stack, &mounts[0])?;
        fs::remove_file(remover.join("next"))?;
        eventually(SOON, || Ok(bytes_below(&stack.bucket_dir(), "") < 4 << 20)).context("unsent data was uploaded")?;
    }
    Ok(())
}

/// Checks: SEMANTICS full-stores.
#[test]
fn a_journal_that_a_full_store_refuses_does_not_keep_its_machine_from_deleting() -> Result<()> {
    let (mut stack, _small, [a, b]) = small_store()?;
    overfill(&a.join("removed"))?;
    ensure!(stack.clients[0].kill());
    fs::remove_file(b.join("removed"))?;
    ensure!(mount_again(&mut stack)?.is_none(), "the data of a removed file is parked");
    eventually(SOON, || Ok(bytes_below(&stack.bucket_dir(), "") < 4 << 20)).context("the objects stay")?;

    let filler = fill(&stack.bucket_dir())?;
    let mut file = File::create(a.join("kept"))?;
    file.write_all(&vec![7; 8 * MIB])?;
    ensure!(nix::unistd::close(file) == Err(Errno::ENOSPC) && stack.clients[0].kill());
    mount_again(&mut stack)?.context("nothing is parked")?;
    let log = stack.clients[0].child.log_tail();
    ensure!(log.contains("the store is full"), "{log}");
    fs::remove_file(a.join("kept"))?;
    Ok(fs::remove_file(filler)?)
}

/// Checks: SEMANTICS full-stores.
#[test]
fn a_journal_that_a_full_store_has_parked_is_replayed_although_its_mount_renamed_the_file() -> Result<()> {
    let (mut stack, _small, [a, b]) = small_store()?;
    let mut file = write_durably(&a.join("draft"), 4 * MIB)?;
    let filler = fill(&stack.bucket_dir())?;
    file.write_all(&vec![7; 8 * MIB])?;
    let close_reader = || Ok::<_, std::io::Error>(nix::unistd::close(File::open(a.join("draft"))?));
    ensure!(close_reader()? == Ok(()), "a reader gets the error of a writer that is still open");
    ensure!(nix::unistd::close(file) == Err(Errno::ENOSPC));
    ensure!(close_reader()? == Ok(()), "a reader gets the writer's error");
    fs::rename(a.join("draft"), a.join("final"))?;
    eventually(SOON, || Ok(b.join("final").exists()))?;
    ensure!(stack.clients[0].kill());
    let parked = mount_again(&mut stack)?.context("nothing is parked")?;
    fs::remove_file(filler)?;
    run(&stack, &format!("journal replay {} work --yes", parked.display()))?;
    ensure!(fs::read(b.join("final"))? == vec![7; 12 * MIB], "the file is incomplete");
    Ok(())
}

/// A metanode with so much free space, and a mount of the volume `work`.
fn small_metanode(room: u64) -> Result<(Stack, Small, PathBuf)> {
    let mut stack = Stack::start(ONE_OF_EACH)?;
    let (mut small, dir) = (Small::default(), stack.dir.metanode_dir(0));
    stack.servers.metanodes[0].stop();
    small.replace_sized(&dir, bytes_below(&dir, "") + room)?;
    stack.servers.metanodes[0].start()?;
    stack.servers.metanodes[0].wait_http("/readyz")?;
    run(&stack, "volume create work --partitions 1")?;
    stack.mount_supervised("work", &["--no-protect"], &[])?;
    Ok((stack, small, dir))
}

fn needed_bytes(stack: &Stack) -> Result<u64> {
    let text = http_get(&stack.dir.metanode_addrs()[0], "/metrics")?;
    Ok(text.lines().find_map(|line| line.strip_prefix("fusefs_disk_needed_bytes ")).context("no gauge")?.parse()?)
}

/// Leaves so many bytes above the mark at which the metanode refuses to grow.
fn fill_to(stack: &Stack, dir: &Path, above: i64) -> Result<PathBuf> {
    eventually(SOON, || Ok(needed_bytes(stack)? > 0))?;
    let (filler, disk) = (dir.join("filler"), rustix::fs::statvfs(dir)?);
    let len = disk.f_bavail * disk.f_frsize - needed_bytes(stack)?.saturating_add_signed(above);
    rustix::fs::fallocate(File::create(&filler)?, rustix::fs::FallocateFlags::empty(), 0, len)?;
    Ok(filler)
}

/// Checks: SEMANTICS full-servers.
#[test]
fn a_journal_that_a_full_metanode_refuses_does_not_keep_its_machine_from_deleting() -> Result<()> {
    let (mut stack, _small, dir) = small_metanode(420 << 20)?;
    let a = stack.at(0).to_owned();
    ["log", "junk"].iter().try_for_each(|name| write_durably(&a.join(name), 10).map(drop))?;
    let filler = fill_to(&stack, &dir, -(16 << 20))?;
    eventually(SOON, || Ok(stack.status()?.contains(DISK_IS_FULL)))?;
    let mut log = File::options().append(true).open(a.join("log"))?;
    // A commit under a delegation is not refused.
    let mut len = 10;
    eventually(SOON, || {
        log.write_all(&[7; 100])?;
        len += 100;
        Ok(log.sync_all().is_err_and(|e| e.kind() == ErrorKind::StorageFull))
    })?;
    ensure!(stack.clients[0].kill());
    drop(log);
    let parked = mount_again(&mut stack)?.context("nothing is parked")?;
    let said = stack.clients[0].child.log_tail();
    ensure!(said.contains("a metanode's disk is full"), "{said}");
    fs::remove_file(a.join("junk"))?;

    fs::remove_file(filler)?;
    eventually(SOON, || Ok(!stack.status()?.contains(DISK_IS_FULL)))?;
    run(&stack, &format!("journal replay {} work --yes", parked.display()))?;
    ensure!(fs::read(a.join("log"))? == vec![7; len], "the parked append is lost");
    Ok(())
}

/// Checks: SEMANTICS full-servers.
#[test]
fn a_clone_waits_instead_of_filling_a_metanodes_disk() -> Result<()> {
    let (stack, _small, dir) = small_metanode(480 << 20)?;
    let a = stack.at(0);
    (0..600).try_for_each(|n| fs::write(a.join(n.to_string()), [n as u8; 16_000]))?;
    File::open(a)?.sync_all()?;
    run(&stack, "snapshot create work one")?;
    let filler = fill_to(&stack, &dir, 16 << 20)?;
    let refusal = run(&stack, "volume create copy --from one").err().context("the clone has taken the reserve")?;
    ensure!(refusal.to_string().contains("MiB are free for its data directory"), "{refusal}");
    write_durably(&a.join("beside"), 10).context("the other volume")?;
    fs::remove_file(filler)?;
    eventually(SOON, || Ok(run(&stack, "volume create copy --from one").is_ok()))
}
