//! Mount tokens change while applications work, which see no error; other secrets do in `replay/secrets.rs`. And these
//! applications, for other tests, too.

use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::{
    csi::{
        driver::Driver,
        process::{Rig, Runtime},
    },
    replay::{
        nemesis::{pause, quantile},
        now_ns,
    },
    shell::sh,
    stack::eventually,
};
use fusefs_proto::csi::volume_capability::access_mode::Mode;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use parking_lot::Mutex;
use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};
use tokio::runtime::Runtime as Tokio;

/// Applications beside each other.
const APPLICATIONS: usize = 3;
/// Files that each of them uses again and again.
const FILES: u64 = 8;
/// Length of a file: the object store has its bytes.
const FILE_BYTES: usize = 300_000;
/// How often a credential changes.
const CHANGES: usize = 3;
/// Asks for so many rounds of the applications under each attack.
const P99_ROUNDS: &str = "FUSEFS_P99_ROUNDS";
/// Rounds under attack before peace has its turn.
const TURN_ROUNDS: usize = 150;
/// Between two rounds of an application whose cluster is attacked.
const ATTACKED_PAUSE: Duration = Duration::from_millis(30);
const SOON: Duration = Duration::from_secs(60);
const VOLUME: &str = "rotation";

/// Applications that work until they are stopped. The first error ends one of them.
#[derive(Default)]
pub(crate) struct Load {
    stop: AtomicBool,
    /// Between two rounds of an application.
    pause: Duration,
    /// Of each application.
    rounds: [AtomicU64; APPLICATIONS],
    /// What each round has taken in ms, while that is measured.
    times: Mutex<Option<Vec<f64>>>,
}

impl Load {
    /// Waits until each application has begun and ended a round.
    pub(crate) fn goes_on(&self) -> Result<()> {
        let rounds = || self.rounds.iter().map(|n| n.load(Ordering::Acquire));
        let from: Vec<u64> = rounds().collect();
        eventually(SOON, || Ok(rounds().zip(&from).all(|(now, from)| now > from + 1))).context("an application stands")
    }

    /// Prints the p99 of the applications' rounds while `attack` runs. Returns what its first run has returned.
    pub(crate) fn p99<T>(&self, name: &str, attack: impl FnMut() -> Result<T>) -> Result<T> {
        self.p99_with(name, || Ok(()), attack)
    }

    /// The same while what `stand` has made lives, such as open connections.
    ///
    /// With `FUSEFS_P99_ROUNDS=n` attack and peace take turns until each has n rounds, and their p99 are compared. A
    /// disk or a neighbour that is slow for a while then slows down both.
    pub(crate) fn p99_with<S, T>(
        &self,
        name: &str,
        mut stand: impl FnMut() -> Result<S>,
        mut attack: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let wanted: usize = std::env::var(P99_ROUNDS).ok().and_then(|n| n.parse().ok()).unwrap_or(0);
        let (mut attacked, mut idle, mut first) = (Vec::new(), Vec::new(), None);
        while first.is_none() || attacked.len() < wanted {
            let standing = stand().with_context(|| name.to_owned())?;
            let turn = self.timed(wanted.min(TURN_ROUNDS), || attack().map(|done| _ = first.get_or_insert(done)));
            attacked.extend(turn.with_context(|| name.to_owned())?);
            drop(standing);
            if wanted > 0 {
                idle.extend(self.timed(attacked.len().saturating_sub(idle.len()), || self.goes_on())?);
            }
        }
        let (rounds, p99) = (attacked.len(), quantile(attacked, 0.99));
        println!("{name}: p99 of {rounds} rounds of another mount {p99:.1} ms");
        if wanted > 0 {
            let idle = quantile(idle, 0.99);
            println!("{name}: {:.1} times the {idle:.1} ms without it", p99 / idle);
        }
        first.context("no attack")
    }

    /// Repeats `work` until there are so many rounds, and returns their times in ms.
    fn timed(&self, rounds: usize, mut work: impl FnMut() -> Result<()>) -> Result<Vec<f64>> {
        self.goes_on()?; // rounds that have begun before do not count
        *self.times.lock() = Some(Vec::new());
        work()?;
        while self.times.lock().as_ref().is_some_and(|times| times.len() < rounds) {
            work()?;
        }
        self.goes_on()?; // those that the work has held up do
        Ok(self.times.lock().take().unwrap_or_default())
    }

    /// Runs `attacks` while applications work in `dir` that leave most of the CPU free. With `FUSEFS_P99_ROUNDS` the
    /// attacker gets only the CPU that no other process wants: it stands for one on another machine.
    pub(crate) fn attacked(dir: &Path, attacks: impl FnOnce(&Load, &Tokio) -> Result<()>) -> Result<()> {
        Load::paced(ATTACKED_PAUSE, dir, |load| {
            load.goes_on()?;
            if std::env::var_os(P99_ROUNDS).is_some() {
                let thread = fs::read_link("/proc/thread-self")?;
                let thread = thread.file_name().and_then(|id| id.to_str()).context("no thread")?;
                sh(Path::new("/"), "chrt", &["--idle", "--pid", "0", thread])?;
            }
            attacks(load, &Tokio::new()?) // its threads get the priority of this one
        })
    }

    /// Runs `changes` while the applications work in `dir`.
    pub(crate) fn under(dir: &Path, changes: impl FnOnce(&Load) -> Result<()>) -> Result<()> {
        Load::paced(Duration::ZERO, dir, changes)
    }

    /// The same with a pause after each round, for tests that take long.
    pub(crate) fn paced(pause: Duration, dir: &Path, changes: impl FnOnce(&Load) -> Result<()>) -> Result<()> {
        let load = Load { pause, ..Load::default() };
        std::thread::scope(|scope| {
            let rounds = load.rounds.iter().enumerate();
            let applications: Vec<_> = rounds
                .map(|(i, rounds)| {
                    let (dir, load) = (dir.join(format!("app{i}")), &load);
                    scope.spawn(move || work(&dir, load, rounds))
                })
                .collect();
            let changed = changes(&load);
            load.stop.store(true, Ordering::Release);
            for application in applications {
                let slowest = application.join().map_err(|_| anyhow!("a panic"))?.context("an application")?;
                println!("the slowest round took {slowest:?}");
            }
            changed
        })
    }
}

/// Writes a file with fsync and rename, and reads an older one, again and again. Returns the time of the slowest round.
fn work(dir: &Path, load: &Load, rounds: &AtomicU64) -> Result<Duration> {
    fs::create_dir_all(dir)?;
    let (mut slowest, mut round) = (0, 0u64);
    let name = |round: u64| dir.join(format!("f{}", round % FILES));
    while !load.stop.load(Ordering::Acquire) {
        let begin = now_ns();
        let fresh = dir.join("fresh");
        let mut file = File::create(&fresh)?;
        file.write_all(&content(round))?;
        file.sync_all().context("fsync")?;
        drop(file);
        fs::rename(&fresh, name(round))?;
        let older = round.saturating_sub(FILES - 1);
        ensure!(fs::read(name(older))? == content(older), "round {round}: the file of round {older} has other bytes");
        let took = now_ns() - begin;
        slowest = slowest.max(took);
        if let Some(times) = &mut *load.times.lock() {
            times.push(took as f64 / 1e6);
        }
        round = rounds.fetch_add(1, Ordering::AcqRel) + 1;
        pause(load.pause);
    }
    Ok(Duration::from_nanos(slowest))
}

pub(crate) fn content(round: u64) -> Vec<u8> {
    vec![round as u8; FILE_BYTES]
}

fn sigkill(pid: u32) -> Result<()> {
    Ok(kill(Pid::from_raw(pid as i32), Signal::SIGKILL)?)
}

/// Mount tokens are good for 20 s. A plugin that was started again adopts the mount, and renews a token that it has not
/// given out; none of the plugins lives as long as half a token.
fn mount_tokens_are_renewed(runtime: Runtime) -> Result<()> {
    const LIFE_S: &str = "20";
    const PLUGIN_LIVES: Duration = Duration::from_secs(8);
    fusefs_chaos_tests::needs::root("mount namespaces")?;
    let rig = Rig::start_with(1, runtime, &[("FUSEFS_MOUNT_TOKEN_S", LIFE_S)])?;
    let volume = rig.create(VOLUME, Mode::SingleNodeMultiWriter)?;
    let staged = rig.stage(&volume, 0)?;
    let worked = Load::under(&rig.nodes[0].namespace.path(&staged.staging), |load| {
        for _ in 0..CHANGES {
            pause(PLUGIN_LIVES);
            rig.kill_plugin(Some(0))?;
            rig.plugin_ready(Some(0))?;
            load.goes_on()?;
        }
        // The first token has expired. The successor of the client opens the session with the present one.
        let mut client = None;
        eventually(SOON, || {
            client = rig.whole(&staged).map(|holders| holders.client);
            Ok(client.is_some())
        })?;
        sigkill(client.context("no client")?)?;
        load.goes_on().context("the client was killed")
    });
    if worked.is_err() {
        rig.keep_logs();
    }
    worked.with_context(|| rig.nodes[0].plugin.log_tail())?;
    rig.unstage(&staged)?;
    rig.delete(&volume)
}

/// Checks: SEMANTICS rotation.
#[test]
#[ignore = "full: waits for tokens to expire"]
fn mount_tokens_are_renewed_by_plugins_that_start_mounts() -> Result<()> {
    mount_tokens_are_renewed(Runtime::Process)
}

/// Checks: SEMANTICS rotation.
#[test]
fn mount_tokens_are_renewed_by_plugins_that_hand_mounts_over() -> Result<()> {
    mount_tokens_are_renewed(Runtime::Mountd)
}

/// Removes what is in a directory.
pub(crate) fn clear(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()? {
        let path = entry.path();
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.with_context(|| path.display().to_string())?;
    }
    Ok(())
}
