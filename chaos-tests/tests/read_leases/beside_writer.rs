//! Narrow read leases on real mounts with default options, while another mount appends to an unrelated log.

use super::{READS, SOON};
use crate::{
    backup::{run, start_far},
    delegations::{judge, total},
};
use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::{
    replay::nemesis::pause,
    shell::sh,
    stack::{MountedClient, Stack, eventually},
};
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

const FILES: u64 = 2000;
const DIRS: u64 = 20;
const LOG_EVERY: Duration = Duration::from_secs(2);
const NARROW: &str = "fusefs_narrow_read_leases_total";
const BYPASSES: &str = "fusefs_read_lease_bypasses_total";
const WAITS: &str = "fusefs_read_lease_waits_total";

fn path(root: &Path, n: u64) -> PathBuf {
    root.join(format!("tree/d{}/f{n}", n % DIRS))
}

/// A cluster with a tree, a mount that reads it, and a mount that writes.
struct SharedVolume {
    stack: Stack,
    reader: usize,
    here: PathBuf,
    there: PathBuf,
}

impl SharedVolume {
    /// Reads all files, and returns the read RPCs for each.
    fn scan(&self) -> Result<f64> {
        let before = total(&self.stack, READS)?;
        let found = sh(&self.here, "grep", &["-rc", "0", "tree"])?;
        ensure!(found.lines().count() as u64 == FILES, "{found}");
        Ok((total(&self.stack, READS)? - before) as f64 / FILES as f64)
    }

    /// Scans until nearly all calls are served under narrow leases. Returns the RPCs for each file of the last scan.
    fn scan_under_narrow_leases(&self, most: f64) -> Result<f64> {
        let mut rpcs = f64::MAX;
        let is_cheap = eventually(SOON, || {
            let before = total(&self.stack, NARROW)?;
            rpcs = self.scan()?;
            Ok(rpcs <= most && total(&self.stack, NARROW)? > before)
        });
        is_cheap.with_context(|| format!("{rpcs} RPCs a file for a repeated scan")).map(|()| rpcs)
    }

    /// Overwrites a cached file on the other mount between a fault and its end. The reader must see that at once.
    fn overwrite_amid(&mut self, n: u64, faults: [&dyn Fn(&mut Stack) -> Result<()>; 2]) -> Result<()> {
        self.scan_under_narrow_leases(0.05)?;
        faults[0](&mut self.stack)?;
        let written = fs::write(path(&self.there, n), "new");
        faults[1](&mut self.stack)?;
        written?;
        ensure!(fs::read(path(&self.here, n))? == b"new", "file {n} is outdated");
        Ok(())
    }

    fn leader(&self) -> Result<usize> {
        crate::delegations::leader(&self.stack, &self.there)
    }
}

fn beside_a_writer(metanodes: usize, test: impl FnOnce(&mut SharedVolume) -> Result<()>) -> Result<()> {
    let (mut stack, _gate) = start_far(Shape { masters: 1, metanodes }, &[])?;
    run(&stack, "volume create home --partitions 1")?;
    let maker = stack.mount_supervised("home", &[], &[])?;
    for n in 0..FILES {
        fs::create_dir_all(path(stack.at(maker), n).parent().context("no directory")?)?;
    }
    (0..FILES).try_for_each(|n| fs::write(path(stack.at(maker), n), format!("{n:04}").repeat(500)))?;
    fs::write(stack.at(maker).join("log"), "")?;
    stack.clients[maker].stop()?;
    let (reader, writer) = (stack.mount_supervised("home", &[], &[])?, stack.mount_supervised("home", &[], &[])?);
    let (here, there) = (stack.at(reader).to_owned(), stack.at(writer).to_owned());
    let mut volume = SharedVolume { stack, reader, here, there: there.clone() };
    let (stop, stopped) = mpsc::channel::<()>();
    // A program appends: a metanode that the test starts must not inherit a descriptor of the log.
    let logger = std::thread::spawn(move || {
        while stopped.recv_timeout(LOG_EVERY) == Err(RecvTimeoutError::Timeout) {
            sh(Path::new("/"), "sh", &["-ec", &format!("echo line >>{}/log", there.display())])?;
        }
        anyhow::Ok(())
    });
    // What has changed in the last 10 s is not covered.
    pause(Duration::from_secs(10));
    let tested = test(&mut volume);
    drop(stop);
    tested.and(logger.join().map_err(|_| anyhow!("the writer has panicked"))?)?;
    judge(&volume.stack)
}

/// Checks: PROTOCOL 99; SEMANTICS read-leases.
#[test]
fn a_scan_beside_a_writer_needs_few_rpcs_and_delays_only_changes_of_what_it_has_read() -> Result<()> {
    beside_a_writer(1, |volume| {
        let first = volume.scan()?;
        ensure!(first <= 0.12, "{first} RPCs a file for the first scan");
        let again = volume.scan_under_narrow_leases(0.02)?;
        println!("{first} RPCs a file for the first scan, and {again} for a repeated one");
        let SharedVolume { stack, here, there, .. } = &*volume;
        eventually(SOON, || volume.scan().and_then(|_| Ok(total(stack, BYPASSES)? > 0)))?;
        ensure!(total(stack, WAITS)? == 0, "the writer has waited");

        // The log changes too often to be covered, so its readers delay nothing.
        for _ in 0..3 {
            fs::write(there.join("log"), "")?;
            sh(there, "sh", &["-ec", "echo mark >>log"])?;
            ensure!(fs::read_to_string(here.join("log"))?.contains("mark"), "the log is outdated");
        }
        volume.scan_under_narrow_leases(0.05)?;
        ensure!(total(stack, WAITS)? == 0, "the writer has waited for a reader of its log");
        fs::write(path(there, 1), "new")?;
        ensure!(fs::read(path(here, 1))? == b"new");
        fs::rename(path(there, 2), path(there, 3))?;
        ensure!(fs::read(path(here, 3))?.starts_with(b"0002") && File::open(path(here, 2)).is_err());
        Ok(())
    })
}

/// Checks: SEMANTICS read-leases.
#[test]
#[ignore = "full: waits for leases to resume after each of four faults"]
fn a_reader_beside_a_writer_sees_changes_after_pauses_and_kills_of_itself_and_the_leader() -> Result<()> {
    beside_a_writer(3, |volume| {
        let reader = volume.reader;
        let processes = volume.stack.clients[reader].serving()?;
        let signal = |signal| MountedClient::signal(&processes, signal);
        volume.overwrite_amid(1, [&|_| signal(Signal::SIGSTOP), &|_| signal(Signal::SIGCONT)])?;

        let leader = volume.leader()?;
        let signal = |stack: &Stack, signal| stack.servers.metanodes[leader].signal(signal);
        volume.overwrite_amid(2, [&|stack| signal(stack, Signal::SIGSTOP), &|stack| signal(stack, Signal::SIGCONT)])?;

        volume.scan_under_narrow_leases(0.05)?;
        let leader = volume.leader()?;
        let kill_leader = |stack: &mut Stack| stack.servers.metanodes[leader].kill().then_some(()).context("no leader");
        let restart = |stack: &mut Stack| {
            stack.servers.metanodes[leader].start()?;
            stack.servers.metanodes[leader].wait_http("/readyz")
        };
        volume.overwrite_amid(3, [&kill_leader, &restart])?;

        let client = Pid::from_raw(volume.stack.clients[reader].client()?.try_into()?);
        volume.overwrite_amid(4, [&|_| Ok(kill(client, Signal::SIGKILL)?), &|_| Ok(())])?;
        volume.scan_under_narrow_leases(0.05).map(drop)
    })
}
