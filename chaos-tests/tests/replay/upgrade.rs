//! The rolling upgrade from the last release, and its rollback, while applications use two mounts.

use super::{
    seed,
    world::{Expect, VOLUME, Wish, World},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{
        jobs::FCNTL,
        mounted::{Mounted, http_get, metric},
        nemesis::Mount,
        plan::WorkPlan,
        worker::{Locker, Workload},
    },
    stack::{Stack, eventually, last_release, program, scratch},
};
use fusefs_cluster_state::LEVEL as MASTER_LEVEL;
use fusefs_local_cluster::{Child, Shape, system::INJECTED_CLOCKS};
use fusefs_types::ops::FEATURE_LEVEL;
use nix::sys::signal::Signal;
use std::{fs, path::Path, thread, time::Duration};

/// Against hangs.
const SOON: Duration = Duration::from_secs(120);
/// The last release's feature level of masters.
const RELEASED_MASTER_LEVEL: u64 = 15;
/// The last release's feature level of partitions.
const RELEASED_LEVEL: u64 = 16;
const HOUR_MS: i64 = 3_600_000;

/// Servers and one mount go to this version and back, and then to this version again, whose levels rise. The other
/// mount stays with the last release. Checks: SEMANTICS earlier-releases.
pub fn a_rolling_upgrade_and_its_rollback_fail_no_call() -> Result<()> {
    let (old, new, clocks) = (last_release()?, program()?, scratch()?);
    let stack = start(&old, clocks.path())?;
    // Only a cluster with an old volume waits before it raises its levels.
    set_clocks(&stack, clocks.path(), -HOUR_MS)?;
    stack.fusefs(&["volume", "create", "old", "--partitions", "1"])?;
    set_clocks(&stack, clocks.path(), 0)?;
    let mut load = Load::start(stack, seed(501))?;
    load.upgrade(&new)?;
    let logs = || Vec::from_iter(load.world.stack.servers.masters.iter().map(Child::log_tail)).join("\n");
    let levels = load.levels()?;
    ensure!(levels == (RELEASED_MASTER_LEVEL, RELEASED_LEVEL), "a level has risen: {levels:?}\n{}", logs());
    load.switch_mount(&old)?;
    load.roll(|stack| &mut stack.servers.masters, &old)?;
    load.roll(|stack| &mut stack.servers.metanodes, &old)?;

    let masters = std::mem::take(&mut load.world.stack.servers.masters);
    load.world.stack.servers.masters = masters.into_iter().map(|m| m.env("FUSEFS_LEVEL_AFTER_MS", "1000")).collect();
    load.upgrade(&new)?;
    let newest = (MASTER_LEVEL.into(), FEATURE_LEVEL.into());
    eventually(SOON, || Ok(load.levels()? == newest)).with_context(|| format!("levels {:?}", load.levels()))?;
    load.progresses()?;
    let has_urls = |stack: &Stack| anyhow::Ok(stack.fusefs(&["volume", "show", VOLUME])?.contains("signed URLs"));
    ensure!(!has_urls(&load.world.stack)?, "the store has switched under a mount of the last release");
    let mut world = load.finish()?;
    world.mount.stop()?; // it was mounted again with the last release
    eventually(SOON, || has_urls(&world.stack)).context("the store does not switch to signed URLs")
}

/// The last release has held the partitions at level 1, so the first upgraded leader finds followers below the floor.
pub fn a_rolling_upgrade_of_partitions_whose_levels_lag_fails_no_call() -> Result<()> {
    let (old, new, clocks) = (last_release()?, program()?, scratch()?);
    let stack = start(&old, clocks.path())?;
    // The volume is from the future by the time that its partitions exist, so the cluster does not count as new.
    let signal = |signal| stack.servers.metanodes.iter().try_for_each(|node| node.signal(signal));
    signal(Signal::SIGSTOP)?;
    thread::scope(|scope| {
        let creation = scope.spawn(|| stack.fusefs(&["volume", "create", "old", "--partitions", "1"]));
        eventually(SOON, || Ok(stack.status()?.contains("volume old is being created")))?;
        set_clocks(&stack, clocks.path(), -HOUR_MS)?;
        signal(Signal::SIGCONT)?;
        creation.join().ok().context("the thread panicked")?
    })?;
    let mut load = Load::start(stack, seed(502))?;
    set_clocks(&load.world.stack, clocks.path(), 0)?; // now the volume with the load is the old one
    // A partition refuses this itself. What the masters refuse depends on the reports that they have received.
    let dir = load.world.mount.point.join(FCNTL).display().to_string();
    let early = load.world.stack.fusefs(&["quota", "set", &dir, "--inodes", "1000"]).err().context("no level lags")?;
    ensure!(format!("{early:#}").contains("have run this version for"), "{early:#}");
    load.upgrade(&new)?;
    ensure!(load.levels()? == (RELEASED_MASTER_LEVEL, RELEASED_LEVEL), "not at the floor: {:?}", load.levels());
    load.world.stack.fusefs(&["snapshot", "create", VOLUME, "upgraded", "--now"])?;
    load.switch_mount(&old)?;
    load.roll(|stack| &mut stack.servers.metanodes, &old)?;
    load.finish().map(drop)
}

/// Checkpoints and images that hold only changes are encoded apart from whole ones, so both kinds are written.
pub fn the_last_release_reads_what_a_metanode_stores_before_the_levels_rise() -> Result<()> {
    let (old, new) = (last_release()?, program()?);
    let mut stack = Stack::start_program(&old, Shape { masters: 1, metanodes: 3 }, &[("FUSEFS_BACKUP_MS", "0")])?;
    stack.fusefs(&["volume", "create", VOLUME, "--partitions", "1", "--replicas", "3"])?;
    let mount = stack.mount(VOLUME, &[])?;
    let (settings, addr) = (stack.tmp().join("metanode.toml"), stack.dir.metanode_addrs().remove(0));
    fs::write(&settings, "checkpoint_bytes = 65536")?;
    let settings = settings.display().to_string();
    let mut two = Vec::from_iter(stack.servers.metanodes.drain(..2).map(|node| node.env("FUSEFS_CONFIG", &settings)));
    let mut restart = |program: &Path| {
        two.iter_mut().try_for_each(|metanode| {
            metanode.stop().context("the metanode did not run")?;
            metanode.set_program(program);
            metanode.start()?;
            metanode.wait_http("/readyz")
        })
    };
    restart(&new)?;
    // The third keeps the level down, and must not lead, since the leader writes the images.
    stack.servers.metanodes[0].stop().context("the metanode did not run")?;
    let (mut files, checkpoints) = (0, || metric(&addr, "fusefs_raft_checkpoints_total"));
    for round in 1..=3 {
        eventually(SOON, || {
            for _ in 0..10 {
                fs::write(stack.at(mount).join(files.to_string()), [7; 2000])?;
                files += 1;
            }
            Ok(checkpoints()? >= round)
        })?;
        stack.fusefs(&["snapshot", "create", VOLUME, &format!("round{round}"), "--now"])?;
    }
    stack.servers.metanodes[0].start()?;
    stack.servers.metanodes[0].wait_http("/readyz")?;
    restart(&old)?;
    eventually(SOON, || stack.fusefs(&["status"]).map(|_| true))?;
    stack.fusefs(&["backup", "verify"])?;
    let other = stack.mount(VOLUME, &[])?;
    for n in 0..files {
        ensure!(fs::read(stack.at(other).join(n.to_string()))? == [7; 2000], "file {n} has changed");
    }
    Ok(())
}

fn start(release: &Path, clocks: &Path) -> Result<Stack> {
    let env = [(INJECTED_CLOCKS, clocks.to_str().context("a path in UTF-8")?)];
    Stack::start_program(release, Shape { masters: 3, metanodes: 3 }, &env)
}

/// Makes the clocks of the running masters wrong by `ms`.
fn set_clocks(stack: &Stack, clocks: &Path, ms: i64) -> Result<()> {
    let mut pids = stack.servers.masters.iter().filter_map(Child::pid);
    Ok(pids.try_for_each(|pid| fs::write(clocks.join(pid.to_string()), ms.to_string()))?)
}

/// A workload on each of two mounts, and processes on both that add to one counter under a lock.
struct Load {
    workloads: Vec<(Workload, WorkPlan)>,
    lockers: Vec<Locker>,
    other: Mounted,
    world: World,
}

impl Load {
    fn start(stack: Stack, seed: u64) -> Result<Load> {
        println!("seed {seed}");
        let world = World::on(stack, None, &Wish::default())?;
        let mut other = Mounted::new(&world.stack, VOLUME, "other", &["--no-protect", "--journal-mib", "64"], &[])?;
        other.start()?;
        fs::create_dir(world.mount.point.join(FCNTL))?;
        fs::write(world.mount.point.join(FCNTL).join("counter"), [0; 16])?;
        let (mut workloads, mut lockers) = (Vec::new(), Vec::new());
        for (n, point) in [&world.mount.point, &other.point].into_iter().enumerate() {
            let (dir, out) = (point.join(format!("work{n}")), world.stack.tmp().join(format!("work{n}.out")));
            fs::create_dir(&dir)?;
            let mut plan = WorkPlan::new(&dir, &out, seed + n as u64);
            (plan.pace, plan.lockers) = (Duration::from_millis(200), 1); // the servers need CPU time to catch up
            let shared = WorkPlan { out: out.with_extension("shared"), pace: plan.pace / 4, ..plan.clone() };
            lockers.push(Locker::start(&shared, &point.join(FCNTL), n as u64)?);
            workloads.push((Workload::start(&plan)?, plan));
        }
        Ok(Load { workloads, lockers, other, world })
    }

    /// The steps of `docs/upgrading.md`.
    fn upgrade(&mut self, program: &Path) -> Result<()> {
        self.roll(|stack| &mut stack.servers.metanodes, program)?;
        self.roll(|stack| &mut stack.servers.masters, program)?;
        self.world.stack.set_program(program);
        self.switch_mount(program)
    }

    /// Restarts these servers one at a time. Both mounts make progress with each mixture of versions.
    fn roll(&mut self, servers: fn(&mut Stack) -> &mut Vec<Child>, program: &Path) -> Result<()> {
        for n in 0..3 {
            let server = &mut servers(&mut self.world.stack)[n];
            let status = server.stop().context("the server did not run")?;
            ensure!(status.success(), "{} ended with {status}: {}", server.name(), server.log_tail());
            server.set_program(program);
            server.start()?;
            server.wait_http("/readyz")?;
            ensure_runs(server.pid(), program)?;
            eventually(SOON, || self.world.stack.fusefs(&["status"]).map(|_| true))?;
            self.progresses()?;
        }
        Ok(())
    }

    fn switch_mount(&self, program: &Path) -> Result<()> {
        let (point, binary) = (self.world.mount.point.display().to_string(), program.display().to_string());
        self.world.explain(self.world.stack.fusefs(&["upgrade", &point, "--binary", &binary]))?;
        ensure_runs(self.world.mount.serving(), program).context("the client")?;
        self.progresses()
    }

    /// Waits until the workloads of both mounts have sent more RPCs.
    fn progresses(&self) -> Result<()> {
        let rpcs = || anyhow::Ok([self.world.mount.counters()?.rpcs, self.other.counters()?.rpcs]);
        let mut before = [0; 2];
        eventually(SOON, || rpcs().map(|now| before = now).map(|()| true))?;
        eventually(SOON, || Ok(rpcs()?.iter().zip(before).all(|(now, then)| *now >= then + 50))).context("the load")
    }

    /// The feature level of the masters, and the lowest of the replicas. The metanodes must run this version.
    fn levels(&self) -> Result<(u64, u64)> {
        let lowest = |addrs: Vec<String>, name: &str| -> Result<u64> {
            let pages = addrs.iter().map(|addr| http_get(addr, "/metrics")).collect::<Result<String>>()?;
            let samples = pages.lines().filter(|line| line.starts_with(name));
            samples.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).min().with_context(|| format!("no {name}"))
        };
        let dir = &self.world.stack.dir;
        Ok((lowest(dir.master_addrs(), "fusefs_master_level")?, lowest(dir.metanode_addrs(), "fusefs_replica_level")?))
    }

    fn finish(mut self) -> Result<World> {
        let mut increments = 0;
        for locker in self.lockers {
            let (report, made) = locker.end(SOON)?;
            ensure!(report.bad() == 0 && made > 0, "after {made} increments: {}", report.problems_text());
            increments += made;
        }
        let counter = fs::read(self.other.point.join(FCNTL).join("counter")).context("reading the counter")?;
        ensure!(counter.starts_with(&increments.to_le_bytes()), "{increments} increments gave {counter:?}");
        let [(first, first_plan), (second, second_plan)]: [_; 2] =
            self.workloads.try_into().ok().context("two workloads")?;
        let report = second.stop()?;
        ensure!(report.bad() == 0 && report.finished, "the older mount: {}", report.problems_text());
        self.world.judge(first, &first_plan, &[], Expect::NOTHING, None).context("the upgraded mount")?;
        self.other.stop()?;
        self.world.compare(&second_plan, &self.world.mount.point.join("work1")).context("the older mount's files")?;
        self.world.stack.fusefs(&["fsck", VOLUME, "--read-data"])?;
        // The masters compare the digests of replicas, and `status` fails if they differ.
        eventually(SOON, || self.world.stack.fusefs(&["status"]).map(|_| true))?;
        Ok(self.world)
    }
}

fn ensure_runs(pid: Option<u32>, program: &Path) -> Result<()> {
    let link = format!("/proc/{}/exe", pid.context("the process does not run")?);
    let running = fs::read_link(&link).context(link)?;
    ensure!(running == program.canonicalize()?, "{} runs, not {}", running.display(), program.display());
    Ok(())
}
