//! Small files neither fill a metanode's disk nor count twice. Mounts have their default options.
//!
//! Disks, logs and write rates are about a twentieth of real ones. `FUSEFS_VOLUME_MIB=100` is the full size of the
//! first test: 20 volumes on a disk of 1.5 GiB, with default settings.

use super::wanted;
use crate::{
    backup::{json, run, start_far},
    disks::{DISK_IS_FULL, Small, bytes_below},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    needs,
    replay::{
        mounted::metric,
        nemesis::pause,
        proxy::{GateMode, TcpGate},
    },
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use nix::sys::statvfs::statvfs;
use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    ops::Range,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

const MIB: u64 = 1 << 20;
const FILE: u64 = 12_000;
const FILES_PER_MIB: u64 = MIB / FILE;
const DISK: u64 = 80 * MIB;
const SMALL_LOG: &str = "log_segment_bytes = 2097152\ncheckpoint_bytes = 2097152\n";
/// After each MiB that is written to a small disk. A metanode measures its disk once a second.
const PACE: Duration = Duration::from_millis(250);
const LIMIT: Duration = Duration::from_secs(120);

fn content(file: u64, version: u64) -> Vec<u8> {
    format!("{file:>12}{version:>8}").repeat(FILE as usize / 20).into_bytes()
}

/// Overwrites in place, if the file exists.
fn write(dir: &Path, file: u64, version: u64) -> std::io::Result<()> {
    let mut opened = File::options().write(true).create(true).truncate(false).open(dir.join(file.to_string()))?;
    opened.write_all(&content(file, version))
}

fn write_all(dir: &Path, mut files: Range<u64>) -> Result<()> {
    files.try_for_each(|file| write(dir, file, 0).with_context(|| format!("writing file {file} in {dir:?}")))
}

fn write_mib(dir: &Path, mib: u64) -> Result<()> {
    write_all(dir, mib * FILES_PER_MIB..(mib + 1) * FILES_PER_MIB)
}

fn check(dir: &Path, files: impl IntoIterator<Item = (u64, u64)>) -> Result<()> {
    for (file, version) in files {
        let found = fs::read(dir.join(file.to_string())).with_context(|| format!("reading file {file} in {dir:?}"))?;
        ensure!(found == content(file, version), "file {file} in {dir:?} is not of version {version}");
    }
    Ok(())
}

fn mount(stack: &mut Stack, volume: &str) -> Result<PathBuf> {
    let client = stack.mount(volume, &[])?;
    Ok(stack.at(client).to_owned())
}

/// One master and one metanode, with the store behind a gate.
struct BudgetRig {
    /// Unmounted before the stack removes its directory.
    disks: Small,
    stack: Stack,
    gate: TcpGate,
}

impl BudgetRig {
    fn start(settings: &str) -> Result<BudgetRig> {
        needs::root("small file systems")?;
        let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
        let file = stack.tmp().join("metanode.toml");
        fs::write(&file, settings)?;
        let metanode = stack.servers.metanodes.remove(0).env("FUSEFS_CONFIG", &file.display().to_string());
        stack.servers.metanodes.push(metanode);
        let mut rig = BudgetRig { disks: Small::default(), stack, gate };
        // The log has no replica yet, but a first segment of the default size.
        rig.restart(|rig| Ok(fs::remove_dir_all(rig.stack.dir.metanode_dir(0).join("raft"))?))?;
        Ok(rig)
    }

    fn on_disk_of(bytes: u64, settings: &str) -> Result<BudgetRig> {
        let mut rig = BudgetRig::start(settings)?;
        rig.restart(|rig| rig.disks.replace_sized(&rig.stack.dir.metanode_dir(0), bytes))?;
        Ok(rig)
    }

    /// Kills the metanode, and starts it again.
    fn restart(&mut self, between: impl FnOnce(&mut BudgetRig) -> Result<()>) -> Result<()> {
        ensure!(self.stack.servers.metanodes[0].kill(), "the metanode had ended");
        between(self)?;
        self.stack.servers.metanodes[0].start()?;
        self.stack.servers.metanodes[0].wait_http("/readyz")
    }

    fn new_volume(&mut self, name: &str) -> Result<PathBuf> {
        run(&self.stack, &format!("volume create {name} --partitions 1"))?;
        mount(&mut self.stack, name)
    }

    /// Reads so many MiB of a volume through a new mount.
    fn check_volume(&mut self, name: &str, mib: u64) -> Result<()> {
        check(&mount(&mut self.stack, name)?, (0..mib * FILES_PER_MIB).map(|file| (file, 0)))
    }

    fn metric(&self, name: &str) -> Result<u64> {
        metric(&self.stack.dir.metanode_addrs()[0], name)
    }

    fn bytes(&self, ending: &str) -> u64 {
        bytes_below(&self.stack.dir.metanode_dir(0), ending)
    }

    /// Metadata and inline data of all replicas.
    fn state_bytes(&self) -> Result<u64> {
        let metadata = json(&self.stack, "node list")?[0]["state_bytes"].as_u64().context("no state_bytes")?;
        Ok(metadata + self.metric("fusefs_blob_bytes")?)
    }
}

#[test]
#[ignore = "full: fills a disk with small files"]
fn volumes_of_small_files_fit_a_disk_that_could_not_hold_them_inline() -> Result<()> {
    let full = wanted("FUSEFS_VOLUME_MIB")?;
    let (volumes, mib, disk, settings) = full.map_or((4, 10, DISK, SMALL_LOG), |mib| (20, mib, 1536 * MIB, ""));
    let mut rig = BudgetRig::on_disk_of(disk, settings)?;
    let names: Vec<String> = (0..volumes).map(|n| format!("v{n}")).collect();
    let dirs = names.iter().map(|name| rig.new_volume(name)).collect::<Result<Vec<_>>>()?;
    let mut most = 0;
    for (next, dir) in (0..mib).flat_map(|next| dirs.iter().map(move |dir| (next, dir))) {
        write_mib(dir, next)?;
        pause(if full.is_some() { Duration::ZERO } else { PACE });
        most = most.max(rig.bytes(""));
    }
    // The rest is packed when it is old enough.
    let inline = || rig.metric("fusefs_partition_inline_bytes");
    eventually(LIMIT, || Ok(inline()? <= disk / 8 * 5 / 4)).context("the budget is exceeded")?;
    println!(
        "{} MiB of disk at most, {} MiB inline, {} packs",
        most / MIB,
        inline()? / MIB,
        rig.metric("fusefs_packs_total")?
    );
    names.iter().try_for_each(|name| rig.check_volume(name, mib))
}

#[test]
#[ignore = "full: fills a disk with small files"]
fn packing_frees_a_disk_that_small_files_have_filled() -> Result<()> {
    const DATA_MIB: u64 = 20;
    /// What neither the blob store nor the checkpoints reclaim.
    const SLACK: u64 = 5 * MIB;
    // On the large disk everything stays inline, as it did without a budget.
    let mut rig = BudgetRig::start(SMALL_LOG)?;
    let dir = rig.new_volume("work")?;
    (0..DATA_MIB).try_for_each(|mib| write_mib(&dir, mib))?;
    eventually(LIMIT, || Ok(rig.metric("fusefs_partition_inline_bytes")? == DATA_MIB * FILES_PER_MIB * FILE))?;
    rig.gate.set(GateMode::Unavailable);
    rig.restart(|rig| {
        let bytes = rig.bytes("") + 4 * MIB;
        rig.disks.replace_sized(&rig.stack.dir.metanode_dir(0), bytes)
    })?;
    eventually(LIMIT, || Ok(rig.stack.status()?.contains(DISK_IS_FULL))).context("the disk is not full")?;

    rig.gate.set(GateMode::Open);
    eventually(LIMIT, || Ok(!rig.stack.status()?.contains(DISK_IS_FULL))).context("the disk stays full")?;
    eventually(LIMIT, || {
        let (files, state) = (rig.bytes(".blob") + rig.bytes(".ck"), rig.state_bytes()?);
        ensure!(state < DATA_MIB * MIB / 2 && files <= 3 * state + SLACK, "{files} bytes for a state of {state}");
        Ok(true)
    })?;
    File::create(dir.join("new"))?.sync_all()?;
    rig.restart(|_| Ok(()))?;
    rig.check_volume("work", DATA_MIB)
}

/// The state loses just under half of its bytes, which is the worst case for thresholds.
#[test]
#[ignore = "full: waits a minute for the checkpoint"]
fn two_minutes_after_packing_files_and_restart_are_within_three_times_the_state() -> Result<()> {
    const DATA_MIB: u64 = 60;
    const BUDGET: u64 = 43 * MIB;
    let mut rig = BudgetRig::start(SMALL_LOG)?;
    let dir = rig.new_volume("work")?;
    (0..DATA_MIB).try_for_each(|mib| write_mib(&dir, mib))?;
    let settings = format!("{SMALL_LOG}inline_bytes = {BUDGET}\n");
    rig.restart(|rig| Ok(fs::write(rig.stack.tmp().join("metanode.toml"), settings)?))?;
    let inline = || rig.metric("fusefs_partition_inline_bytes");
    eventually(LIMIT, || Ok((BUDGET / 2..=BUDGET / 4 * 3).contains(&inline()?))).context("nothing is packed")?;
    eventually(LIMIT, || {
        let (blobs, checkpoint, state) = (rig.bytes(".blob"), rig.bytes(".ck"), rig.state_bytes()?);
        // A start reads the checkpoint twice.
        let most = checkpoint + blobs.max(checkpoint);
        ensure!(most <= 3 * state, "{blobs} bytes of blobs and {checkpoint} of checkpoints for a state of {state}");
        Ok(true)
    })?;

    let (state, log) = (rig.state_bytes()?, rig.bytes(".seg"));
    rig.restart(|_| Ok(()))?;
    File::create(dir.join("new"))?.sync_all()?;
    let pid = rig.stack.servers.metanodes[0].pid().context("the metanode has ended")?;
    let io = fs::read_to_string(format!("/proc/{pid}/io"))?;
    let read: u64 = io.lines().find_map(|line| line.strip_prefix("rchar: ")).context("no rchar")?.parse()?;
    println!("a restart reads {read} bytes; the state has {state}, and the log's segments {log}");
    ensure!(read <= 3 * state + log);
    rig.check_volume("work", DATA_MIB)
}

#[test]
#[ignore = "full: twelve mounts read a tree"]
fn files_that_many_mounts_read_are_packed_within_the_budget() -> Result<()> {
    const DATA_MIB: u64 = 2;
    let mut rig = BudgetRig::start(&format!("inline_bytes = {}\nobject_grace_ms = 1000\n", 16 * MIB))?;
    let dir = rig.new_volume("work")?;
    (0..DATA_MIB).try_for_each(|mib| write_mib(&dir, mib))?;
    (0..3).try_for_each(|_| rig.check_volume("work", DATA_MIB))?;
    pause(Duration::from_secs(3)); // the files are old enough now
    ensure!(rig.metric("fusefs_packs_total")? == 0, "three readers are enough");
    (0..8).try_for_each(|_| rig.check_volume("work", DATA_MIB))?;
    eventually(LIMIT, || Ok(rig.metric("fusefs_partition_inline_bytes")? <= MIB)).context("they stay inline")?;
    rig.check_volume("work", DATA_MIB)
}

#[test]
#[ignore = "full: writes slowly until packing is behind"]
fn one_volume_cannot_fill_the_disk_while_the_store_is_down() -> Result<()> {
    const DATA_MIB: u64 = 20;
    let mut rig = BudgetRig::on_disk_of(DISK, SMALL_LOG)?;
    let (greedy, other) = (rig.new_volume("greedy")?, rig.new_volume("other")?);
    rig.gate.set(GateMode::Unavailable);
    thread::scope(|scope| {
        let writer =
            scope.spawn(|| (0..DATA_MIB).try_for_each(|mib| write_mib(&greedy, mib).map(|()| pause(2 * PACE))));
        let beside = || {
            eventually(LIMIT, || Ok(writer.is_finished() || rig.metric("fusefs_staging_refusals_total")? > 0))?;
            ensure!(!writer.is_finished(), "the writer was not held up");
            write_all(&other, 0..20)?;
            // A process that started now could inherit the writer's file, and wait for the store to close it.
            ensure!(rig.metric("fusefs_problems{key=\"space\"}")? == 0, "the disk is full");
            Ok(())
        };
        let outcome = beside();
        rig.gate.set(GateMode::Open);
        writer.join().expect("the writer panicked").and(outcome)
    })?;
    rig.check_volume("greedy", DATA_MIB)
}

#[test]
fn status_counts_the_disk_and_warns_before_it_is_full() -> Result<()> {
    const WARNING: &str = "MiB of disk left for new files";
    let rig = BudgetRig::on_disk_of(DISK, SMALL_LOG)?;
    eventually(LIMIT, || Ok(rig.stack.status()?.contains("have disk space for about")))?;
    let files_left = || json(&rig.stack, "status")?["files_left"].as_u64().context("no files_left");
    let before = files_left()?;
    ensure!(!rig.stack.status()?.contains(WARNING) && (10_000..DISK / 300).contains(&before), "{before} files");
    fs::write(rig.stack.dir.metanode_dir(0).join("filler"), vec![1; (DISK * 7 / 10) as usize])?;
    eventually(LIMIT, || Ok(rig.stack.status()?.contains(WARNING)))?;
    let status = rig.stack.status()?;
    ensure!(status.contains("no problems") && files_left()? < before / 3, "{status}");
    Ok(())
}

#[test]
fn a_volume_holds_its_capacity_in_small_files() -> Result<()> {
    fill_volume(20 * MIB)
}

#[test]
#[ignore = "full: writes 8,700 files"]
fn a_volume_of_100_mib_holds_90_mib_of_small_files() -> Result<()> {
    fill_volume(100 * MIB)
}

fn fill_volume(capacity: u64) -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    run(&stack, &format!("volume create claim --capacity {}MiB", capacity / MIB))?;
    let dir = mount(&mut stack, "claim")?;
    let refusal = (0..2 * capacity / FILE).find_map(|file| Some((file, write(&dir, file, 0).err()?)));
    let (files, error) = refusal.context("the capacity is not enforced")?;
    let written = files * FILE;
    ensure!(error.kind() == ErrorKind::StorageFull && written >= capacity / 10 * 9, "{error} after {written} bytes");
    println!("{written} bytes fit into {capacity}");
    // Below the capacity, `df` shows what is used.
    (files / 2..=files).for_each(|file| drop(fs::remove_file(dir.join(file.to_string()))));
    let (left, master) = (files / 2 * FILE, stack.dir.master_addrs().remove(0));
    eventually(LIMIT, || {
        let (df, listed) = (statvfs(&dir)?, json(&stack, "volume list")?[0]["usage"]["bytes"].as_u64());
        let (df, used) =
            ((df.blocks() - df.blocks_free()) * df.fragment_size(), metric(&master, "fusefs_volume_used_bytes")?);
        let figures = [df, used, listed.context("no bytes")?];
        ensure!(figures.iter().all(|bytes| bytes.abs_diff(left) < FILE), "{figures:?} instead of {left}");
        Ok(true)
    })
}

/// The metanode that leads the only partition.
fn leader(stack: &Stack) -> Option<usize> {
    stack.dir.metanode_addrs().iter().position(|addr| metric(addr, "fusefs_replica_leader").is_ok_and(|is| is == 1))
}

/// Kills the leader when it has just made a pack, and starts it again.
fn kill_packing_leader(stack: &mut Stack) -> Result<()> {
    let addrs = stack.dir.metanode_addrs();
    let packs = |node: usize| metric(&addrs[node], "fusefs_packs_total");
    let (before, mut victim) = ((0..addrs.len()).map(packs).collect::<Result<Vec<_>>>()?, None);
    eventually(LIMIT, || {
        victim = leader(stack).filter(|node| packs(*node).is_ok_and(|now| now > before[*node]));
        Ok(victim.is_some())
    })
    .context("nothing is packed")?;
    let metanode = &mut stack.servers.metanodes[victim.context("no leader")?];
    ensure!(metanode.kill(), "the leader had ended");
    metanode.start()?;
    metanode.wait_http("/readyz")
}

#[test]
#[ignore = "full: three failovers, and a clone of each snapshot"]
fn readers_overwriters_and_snapshots_see_every_byte_while_packing_leaders_are_killed() -> Result<()> {
    const ROUNDS: u64 = 3;
    const NEW: u64 = 3 * FILES_PER_MIB;
    let env = [("FUSEFS_INLINE_BYTES", "1048576"), ("FUSEFS_BACKUP_MS", "0")];
    let (mut stack, _gate) = start_far(Shape { masters: 1, metanodes: 3 }, &env)?;
    run(&stack, "volume create work --partitions 1")?;
    let (writing, reading) = (mount(&mut stack, "work")?, mount(&mut stack, "work")?);
    // The version of each file, after each round.
    let mut history: Vec<Vec<(u64, u64)>> = Vec::new();
    for round in 0..ROUNDS {
        let before = history.last().cloned().unwrap_or_default();
        let (overwritten, kept): (Vec<_>, Vec<_>) = before.into_iter().partition(|(file, _)| file % ROUNDS == round);
        let files = overwritten.iter().map(|(file, _)| *file).chain(round * NEW..(round + 1) * NEW);
        let written: Vec<(u64, u64)> = files.map(|file| (file, round)).collect();
        thread::scope(|scope| {
            let writer =
                scope.spawn(|| written.iter().try_for_each(|(file, version)| write(&writing, *file, *version)));
            let reader = scope.spawn(|| check(&reading, kept.iter().copied()));
            kill_packing_leader(&mut stack)?;
            writer.join().expect("the writer panicked")?;
            reader.join().expect("the reader panicked")
        })?;
        check(&reading, written.iter().copied())?;
        run(&stack, &format!("snapshot create work round{round} --now"))?;
        history.push([kept, written].concat());
    }
    for (round, files) in history.into_iter().enumerate() {
        run(&stack, &format!("volume create clone{round} --from round{round}"))?;
        check(&mount(&mut stack, &format!("clone{round}"))?, files)?;
    }
    run(&stack, "fsck work --read-data").map(drop)
}
