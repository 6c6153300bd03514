//! Exact names with real servers and mounts (`docs/design/delegations.md`).
//!
//! `FUSEFS_NAMES_SECONDS=3600` counts outdated names for an hour. `FUSEFS_SEED=n` repeats the choice of faults.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::{
    replay::{
        Rng,
        mounted::{Mounted, metric},
        nemesis::{self, Role},
        now_ns,
    },
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    time::Duration,
};

/// Mounts. The first one has `--exact-names`.
const MOUNTS: usize = 4;
/// A directory in which a change has waited gets no lease for long. So a writer begins a new one after so many files.
const IN_DIRECTORY: u64 = 4;
/// Pauses of writers, of readers, and between two faults. The test is about order, not about load.
const WRITE_PAUSE: Duration = Duration::from_millis(400);
const LOOK_PAUSE: Duration = Duration::from_millis(40);
const FAULT_PAUSE: Duration = Duration::from_secs(3);

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// File number `n` of a writer.
fn file(point: &Path, writer: usize, n: u64) -> PathBuf {
    point.join(format!("w{writer}/{}/{n}", n / IN_DIRECTORY))
}

/// What the threads share.
#[derive(Default)]
struct Board {
    /// Steps that each writer has ended. Step `n` makes file `n`, and removes file `n - 2`.
    steps: [AtomicU64; MOUNTS],
    over: AtomicBool,
}

impl Board {
    fn write(&self, point: &Path, writer: usize) -> Result<()> {
        for n in (0..).take_while(|_| !self.over.load(SeqCst)) {
            let new = file(point, writer, n);
            if n % IN_DIRECTORY == 0 {
                fs::create_dir_all(new.parent().context("a directory")?)?;
            }
            if n >= 2 && n % 2 == 0 {
                fs::rename(file(point, writer, n - 2), &new)?;
            } else {
                File::create_new(&new)?;
                n.checked_sub(2).map(|old| fs::remove_file(file(point, writer, old))).transpose()?;
            }
            self.steps[writer].store(n + 1, SeqCst);
            nemesis::pause(WRITE_PAUSE);
        }
        Ok(())
    }

    /// Returns how many names were judged, and how many of them were outdated.
    fn look(&self, point: &Path, reader: usize) -> Result<(u64, u64)> {
        let (mut judged, mut outdated) = (0, 0);
        for writer in (0..MOUNTS).cycle().filter(|w| *w != reader).take_while(|_| !self.over.load(SeqCst)) {
            nemesis::pause(LOOK_PAUSE);
            let ended = self.steps[writer].load(SeqCst);
            let Some(gone) = ended.checked_sub(3) else { continue };
            // All four, so that the caches have those that change next.
            let there = [0, 1, 2, 3].map(|n| file(point, writer, gone + n).try_exists());
            let there = there.into_iter().collect::<Result<Vec<bool>, _>>()?;
            let must_stay = self.steps[writer].load(SeqCst) == ended;
            judged += 1 + u64::from(must_stay);
            outdated += u64::from(there[0]) + u64::from(must_stay && !there[2]);
        }
        Ok((judged, outdated))
    }
}

fn total(stack: &Stack, name: &str) -> Result<u64> {
    stack.dir.metanode_addrs().iter().map(|addr| metric(addr, name)).sum()
}

/// Kills clients and transfers leadership, in turns, until each has happened, leases have held changes back, and the
/// time is over. Returns how often.
fn disturb(stack: &Stack, mounts: &[Mounted], board: &Board) -> Result<(u64, u64)> {
    let (seed, end) = (number("FUSEFS_SEED", 53), now_ns() + number("FUSEFS_NAMES_SECONDS", 10) * 1_000_000_000);
    println!("seed {seed}");
    let (mut rng, mut kills, mut hand_overs) = (Rng::new(seed, 1), 0, 0);
    eventually(Duration::from_secs(120), || {
        Ok(board.steps.iter().all(|n| n.load(SeqCst) > 12) && total(stack, "fusefs_lease_wait_ms_total")? > 0)
    })?;
    while now_ns() < end || hand_overs == 0 {
        ensure!(hand_overs > 0 || kills < 30, "no leader hands over");
        let mount = &mounts[rng.below(MOUNTS as u64) as usize];
        kills += nemesis::at_random(mount, &mut rng, 1, &[Role::Client], |_| Ok(()))?.len() as u64;
        let partition = (1 + rng.below(3)).to_string();
        hand_overs += u64::from(stack.fusefs(&["partition", "transfer-leader", &partition]).is_ok());
        nemesis::pause(FAULT_PAUSE);
    }
    Ok((kills, hand_overs))
}

/// Checks: SEMANTICS exact-names.
#[test]
fn no_mount_shows_a_name_as_it_was_before_another_one_changed_it() -> Result<()> {
    let stack = Stack::start(Shape { masters: 1, metanodes: 3 })?;
    stack.fusefs(&["volume", "create", "home"])?;
    let mut mounts = Vec::new();
    for n in 0..MOUNTS {
        let options = ["--no-protect", "--journal-mib", "32", "--exact-names"];
        let options = &options[..if n == 0 { 4 } else { 3 }];
        let mut mount = Mounted::new(&stack, "home", &format!("mnt{n}"), options, &[])?;
        mount.start()?;
        mounts.push(mount);
    }
    let (board, points) = (&Board::default(), mounts.iter().map(|m| m.point.clone()).collect::<Vec<_>>());
    let (faults, counts) = std::thread::scope(|s| -> Result<_> {
        let writers: Vec<_> = points.iter().enumerate().map(|(n, at)| s.spawn(move || board.write(at, n))).collect();
        let readers: Vec<_> = points.iter().enumerate().map(|(n, at)| s.spawn(move || board.look(at, n))).collect();
        let faults = disturb(&stack, &mounts, board);
        board.over.store(true, SeqCst);
        writers.into_iter().try_for_each(|w| w.join().map_err(|_| anyhow!("a writer panicked"))?)?;
        let counts = readers.into_iter().map(|r| r.join().map_err(|_| anyhow!("a reader panicked"))?);
        let counts = counts.collect::<Result<Vec<_>>>()?;
        Ok((faults?, counts))
    })?;
    let (leases, waited) = (total(&stack, "fusefs_name_leases_total")?, total(&stack, "fusefs_lease_wait_ms_total")?);
    let steps: u64 = board.steps.iter().map(|n| n.load(SeqCst)).sum();
    println!("{steps} steps, {leases} leases, {waited} ms of waits for them; (kills, hand-overs): {faults:?}");
    println!("(names judged, outdated) by mount: {counts:?}");
    ensure!(counts.iter().all(|(judged, outdated)| *judged > 0 && *outdated == 0), "outdated names: {counts:?}");
    Ok(())
}
