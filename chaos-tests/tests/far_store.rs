//! Default mounts on a store that is 25 ms away: what staging, packing, read-ahead and defragmenting cost in requests,
//! and that faults in the middle of them lose nothing.

mod backlog;
mod borrowing;
mod waste;

use crate::backup::{ensure_volume, run, start_far};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{
        Rng,
        mounted::{http_get, metric},
        proxy::{GateMode, TcpGate},
    },
    stack::{Stack, eventually},
    tree::{Manifest, manifest},
};
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(90);
const NEAR: GateMode = GateMode::Late(Duration::from_millis(25));
/// Long enough for a fault to hit a request that is under way.
const FAR: GateMode = GateMode::Late(Duration::from_millis(1500));
const PAGE: usize = 4096;

/// A volume with a mount, and what was written through it.
struct FarRig {
    stack: Stack,
    gate: TcpGate,
    tree: WrittenTree,
}

struct WrittenTree {
    root: PathBuf,
    rng: Rng,
    files: BTreeMap<String, Vec<u8>>,
}

impl WrittenTree {
    fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len.div_ceil(8)).flat_map(|_| self.rng.below(u64::MAX).to_le_bytes()).take(len).collect()
    }

    fn create(&mut self, name: String, len: usize) -> Result<()> {
        let bytes = self.bytes(len);
        let mut file = File::create(self.root.join(&name))?;
        file.write_all(&bytes)?;
        file.sync_all()?;
        self.files.insert(name, bytes);
        Ok(())
    }

    /// A new file of 60 to 160 KB.
    fn add_file(&mut self) -> Result<()> {
        let len = 60_000 + self.rng.below(100_000) as usize;
        self.create(format!("f{:04}", self.files.len()), len)
    }

    fn append(&mut self) -> Result<()> {
        let bytes = self.bytes(64 << 10);
        let mut log = File::options().append(true).create(true).open(self.root.join("log"))?;
        log.write_all(&bytes)?;
        log.sync_data()?;
        self.files.entry("log".into()).or_default().extend(bytes);
        Ok(())
    }

    /// Overwrites random pages of the file `pages`, with an fsync after each 8.
    fn scatter(&mut self, writes: usize) -> Result<()> {
        let file = File::options().write(true).open(self.root.join("pages"))?;
        for n in 1..=writes {
            let page = self.bytes(PAGE);
            let all = self.files.get_mut("pages").context("no such file")?;
            let at = self.rng.below((all.len() / PAGE) as u64) as usize * PAGE;
            file.write_all_at(&page, at as u64)?;
            all[at..at + PAGE].copy_from_slice(&page);
            if n % 8 == 0 {
                file.sync_all()?;
            }
        }
        Ok(())
    }

    fn compare(&self, root: &Path) -> Result<()> {
        for (name, want) in &self.files {
            ensure!(fs::read(root.join(name))? == *want, "{name} has wrong bytes");
        }
        Ok(())
    }
}

impl FarRig {
    /// `grace_ms`: the age at which staged bytes are packed, and files count as idle.
    fn start(metanodes: usize, grace_ms: &str) -> Result<FarRig> {
        FarRig::with_partitions(metanodes, grace_ms, 1)
    }

    fn with_partitions(metanodes: usize, grace_ms: &str, partitions: usize) -> Result<FarRig> {
        let env = [("FUSEFS_OBJECT_GRACE_MS", grace_ms), ("FUSEFS_BACKUP_MS", "0")];
        let (mut stack, gate) = start_far(Shape { masters: 1, metanodes }, &env)?;
        run(&stack, &format!("volume create work --partitions {partitions}"))?;
        let mount = stack.mount_supervised("work", &[], &[])?;
        let tree = WrittenTree { root: stack.at(mount).to_owned(), rng: Rng::new(40, 0), files: BTreeMap::new() };
        Ok(FarRig { stack, gate, tree })
    }

    /// Waits until no staged byte is left, and the store has had no request for three graces.
    fn settle(&self) -> Result<()> {
        eventually(SOON, || {
            let before = self.gate.data_requests();
            let is_busy = || Ok(self.gate.data_requests() != before || largest(&self.stack, STAGED) > 0);
            Ok(eventually(Duration::from_secs(3), is_busy).is_err())
        })
    }

    /// Compares all files through a new mount. Returns the GETs that this took.
    fn read_cold(&mut self) -> Result<u64> {
        let (mount, [before, _]) = (self.stack.mount_supervised("work", &[], &[])?, self.gate.data_requests());
        self.tree.compare(self.stack.at(mount))?;
        self.stack.clients[mount].stop()?;
        Ok(self.gate.data_requests()[0] - before)
    }

    /// Returns what the snapshot must contain.
    fn snapshot(&self, name: &str) -> Result<Manifest> {
        eventually(SOON, || run(&self.stack, &format!("snapshot create work {name} --now")).map(|_| true))?;
        self.tree.compare(&self.tree.root)?;
        manifest(&self.tree.root)
    }
}

const STAGED: &str = "fusefs_partition_staged_bytes";

/// A metric of the metanode at which it is largest.
fn largest(stack: &Stack, name: &str) -> u64 {
    stack.dir.metanode_addrs().iter().filter_map(|addr| metric(addr, name).ok()).max().unwrap_or(0)
}

/// Checks: SEMANTICS closed-files.
#[test]
fn four_hundred_files_wait_for_no_store_and_cost_few_requests() -> Result<()> {
    let mut rig = FarRig::start(1, "1000")?;
    rig.gate.set(GateMode::Hold);
    (0..400).try_for_each(|_| rig.tree.add_file())?;
    ensure!(rig.read_cold()? == 0 && rig.gate.data_requests() == [0, 0], "the store was asked");
    rig.gate.set(NEAR);
    rig.settle()?;
    let ([_, puts], gets) = (rig.gate.data_requests(), rig.read_cold()?);
    ensure!((1..=40).contains(&puts) && (1..=100).contains(&gets), "{puts} PUTs, {gets} GETs");
    run(&rig.stack, "fsck work --read-data").map(drop)
}

#[test]
#[ignore = "full: moves much data through a slow store"]
fn a_file_with_thousands_of_extents_is_read_with_few_requests_once_it_was_idle() -> Result<()> {
    let mut rig = FarRig::start(1, "1000")?;
    rig.tree.create("pages".into(), 32 << 20)?;
    rig.tree.scatter(4000)?;
    eventually(SOON, || Ok(largest(&rig.stack, "fusefs_defragmented_bytes_total") >= 32 << 20))?;
    rig.settle()?;
    let (gets, objects) = (rig.read_cold()?, rig.stack.objects()?.len());
    ensure!((1..=80).contains(&gets) && objects <= 16, "{gets} GETs, {objects} objects");
    run(&rig.stack, "fsck work --read-data").map(drop)
}

/// Checks: PROTOCOL 94.
#[test]
#[ignore = "full: moves much data through a slow store"]
fn a_volume_that_is_deleted_while_a_pack_is_uploaded_leaves_no_object() -> Result<()> {
    // The root's partition is emptied first, and goes on packing while the others are.
    let mut rig = FarRig::with_partitions(1, "1000", 4)?;
    for n in 0..16 {
        fs::create_dir(rig.tree.root.join(n.to_string()))?;
        rig.tree.create(format!("{n}/large"), 300_000)?;
    }
    rig.gate.set(FAR);
    let before = rig.gate.data_requests()[1];
    (0..300).try_for_each(|_| rig.tree.add_file())?;
    rig.stack.clients[0].stop()?;
    eventually(SOON, || Ok(rig.gate.data_requests()[1] > before))?;
    run(&rig.stack, "volume delete work --yes --purge")?;
    let has_replica = || Ok(http_get(&rig.stack.dir.metanode_addrs()[0], "/metrics")?.contains("partition=\""));
    eventually(SOON, || has_replica().map(|has: bool| !has))?;
    rig.settle()?;
    eventually(Duration::from_secs(20), || Ok(rig.stack.objects()?.is_empty()))
}

fn leader(stack: &Stack) -> Result<usize> {
    let leads =
        || stack.dir.metanode_addrs().iter().position(|a| metric(a, "fusefs_replica_leader").is_ok_and(|n| n > 0));
    eventually(SOON, || Ok(leads().is_some()))?;
    leads().context("the leader has just changed")
}

/// Injects a fault while files are staged, while a pack is uploaded, and while a file is defragmented. A snapshot is
/// taken before the last two.
fn nothing_is_lost(fault: impl Fn(&mut Stack) -> Result<()>) -> Result<()> {
    let mut rig = FarRig::start(3, "1000")?;
    rig.tree.create("pages".into(), 4 << 20)?;
    let (rounds, stop, FarRig { stack, tree, .. }) = (AtomicU64::new(0), AtomicBool::new(false), &mut rig);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !stop.load(SeqCst) {
                tree.add_file().and_then(|()| tree.append())?;
                rounds.fetch_add(1, SeqCst);
            }
            anyhow::Ok(())
        });
        let goes_on = |from: u64| eventually(SOON, || Ok(rounds.load(SeqCst) > from + 5 || writer.is_finished()));
        let stages = goes_on(0).and_then(|()| eventually(SOON, || Ok(largest(stack, STAGED) > 0)));
        let survived = stages.and_then(|()| fault(stack)).and_then(|()| goes_on(rounds.load(SeqCst)));
        stop.store(true, SeqCst);
        writer.join().expect("the writer").and(survived)
    })?;
    rig.settle()?;

    let mut snapshots = Vec::new();
    for (phase, kind) in [("packing", 1), ("defragmenting", 0)] {
        (0..5).try_for_each(|_| rig.tree.add_file())?;
        snapshots.push((phase, rig.snapshot(phase)?));
        rig.gate.set(FAR);
        let before = rig.gate.data_requests()[kind];
        rig.tree.scatter(if phase == "packing" { 16 } else { 400 })?;
        eventually(SOON, || Ok(rig.gate.data_requests()[kind] > before)).with_context(|| format!("no {phase}"))?;
        fault(&mut rig.stack)?;
        rig.gate.set(NEAR);
        rig.read_cold()?;
        rig.settle()?;
    }
    ensure!(largest(&rig.stack, "fusefs_defragmented_bytes_total") > 0, "the file was never defragmented");
    rig.read_cold()?;
    run(&rig.stack, "fsck work --read-data")?;
    snapshots.iter().try_for_each(|(name, want)| {
        run(&rig.stack, &format!("volume create of-{name} --from {name}"))?;
        ensure_volume(&mut rig.stack, &format!("of-{name}"), want)
    })
}

#[test]
#[ignore = "full: waits out faults beside a slow store"]
fn kills_of_the_client_lose_nothing() -> Result<()> {
    nothing_is_lost(|stack| Ok(kill(Pid::from_raw(stack.clients[0].client()? as i32), Signal::SIGKILL)?))
}

/// Checks: PROTOCOL 94; SEMANTICS closed-files.
#[test]
#[ignore = "full: waits out faults beside a slow store"]
fn kills_of_the_leader_lose_nothing() -> Result<()> {
    nothing_is_lost(|stack| {
        let node = leader(stack)?;
        ensure!(stack.servers.metanodes[node].kill(), "the leader had ended");
        stack.servers.metanodes[node].start()?;
        stack.servers.metanodes[node].wait_http("/readyz")
    })
}

#[test]
#[ignore = "full: waits out faults beside a slow store"]
fn kills_of_the_store_lose_nothing() -> Result<()> {
    nothing_is_lost(|stack| stack.s3.kill_and_restart(&stack.tmp().join("s3")))
}

/// The pause outlasts the upload of a pack and the grace of dead objects.
#[test]
#[ignore = "full: waits out faults beside a slow store"]
fn pauses_of_the_leader_lose_nothing() -> Result<()> {
    nothing_is_lost(|stack| {
        let paused = &stack.servers.metanodes[leader(stack)?];
        paused.signal(Signal::SIGSTOP)?;
        let _ = eventually(Duration::from_secs(12), || Ok(false));
        paused.signal(Signal::SIGCONT)
    })
}
