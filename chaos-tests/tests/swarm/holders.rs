//! A mount holds a file lock, a `mkdir` lock and an `O_EXCL` file that another one wants, and pauses or dies.

use super::{
    choices::pick,
    world::{SOON, SwarmWorld},
};
use crate::{
    delegations::burst,
    eviction::{Application, TAKE_LOCK, is_stale, signal_all},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{replay::Rng, stack::eventually};
use fusefs_mount_host::dirs::places::parked_in;
use nix::sys::signal::Signal;
use std::{fs, thread, time::Duration};

/// What becomes of the holder. The volume evicts after 30 s, and spares a living machine for 60 s.
#[derive(Clone, Copy, Debug)]
struct Interruption {
    /// Its keeper runs on.
    is_vouched: bool,
    /// None = until it is evicted.
    seconds: Option<u64>,
    dies: bool,
}

const INTERRUPTIONS: [Interruption; 5] = [
    Interruption { is_vouched: false, seconds: Some(22), dies: false },
    Interruption { is_vouched: false, seconds: None, dies: false },
    Interruption { is_vouched: false, seconds: None, dies: true },
    Interruption { is_vouched: true, seconds: Some(42), dies: false },
    Interruption { is_vouched: true, seconds: None, dies: false },
];
/// Deep enough for a delegation that survives `mkdir`.
const DIR: &str = "contest/a/b";
/// The statement that takes each lock made of a name, and the file that it guards.
const NAME_LOCKS: [(&str, &str); 2] =
    [("mkdir('by-mkdir')", "under-mkdir"), ("made = open('by-create', O_CREAT | O_EXCL)", "under-create")];

/// The statement with which the owner of a lock commits its letter.
fn commit(file: &str, letter: char) -> String {
    format!("f = open('{file}', O_WRONLY | O_APPEND); write(f, b'{letter}'); fsync(f); close(f)")
}

/// Takes what it can of the locks made of names, and commits under each. Returns how many.
fn contend(mut rival: Application) -> Result<usize> {
    let mut won = 0;
    rival.does(&format!("chdir('{DIR}')"))?;
    for (take, file) in NAME_LOCKS {
        match rival.tries(take)?.as_str() {
            "ok" => won += rival.does(&commit(file, 'b')).map(|()| 1)?,
            error => ensure!(error == "EEXIST", "{take}: {error}"),
        }
    }
    Ok(won)
}

impl SwarmWorld {
    /// Two mounts never both commit under one lock, no conflict name appears, and nothing fsynced is lost. A pause
    /// below the timeout loses nothing at all.
    pub fn interrupt_holder(&mut self, seat: usize, rng: &mut Rng) -> Result<()> {
        self.interrupt(seat, pick(rng, &INTERRUPTIONS))
    }

    fn interrupt(&mut self, seat: usize, how: Interruption) -> Result<()> {
        self.compare()?;
        self.run("volume set work --evict-after 30s")?;
        let parked = parked_in(&self.stack.state_dir(self.first_client + seat));
        self.contest(seat, how).with_context(|| format!("{how:?}"))?;
        let mut now_parked = parked_in(&self.stack.state_dir(self.first_client + seat)).into_iter();
        now_parked.try_for_each(|dir| if parked.contains(&dir) { Ok(()) } else { fs::remove_dir_all(dir) })?;
        self.run("volume set work --evict-after 60s")?;
        self.compare().map(drop)
    }

    fn contest(&mut self, seat: usize, how: Interruption) -> Result<()> {
        let client = self.first_client + seat;
        let [here, there] = [client, self.first_client + 2].map(|client| self.stack.at(client).join("top"));
        let [mut holder, mut standby, rival] =
            [Application::start(&here)?, Application::start(&there)?, Application::start(&there)?];
        holder.does(&format!("{TAKE_LOCK}; fsync(lock); makedirs('{DIR}'); chdir('{DIR}')"))?;
        standby.does("lock = open('lock', O_RDWR)")?;
        let all = self.stack.clients[client].serving()?;
        let down = [all.client, all.supervisor, all.keeper.filter(|_| !how.is_vouched)];
        burst(&here.join(DIR))?;
        holder.does(&format!(
            "[mknod(name) for name in ('synced', 'under-mkdir', 'under-create')]; {}",
            commit("synced", 's')
        ))?;
        // It stops its own client, before that has sent the locks.
        let (take, pid) = (NAME_LOCKS.map(|(take, _)| take).join("; "), all.client.context("no client")?);
        holder.does(&format!("{take}; kill({pid}, {})", Signal::SIGSTOP as i32))?;
        signal_all(&down, Signal::SIGSTOP)?;
        let rival = thread::spawn(move || contend(rival));
        let limit = how.seconds.map_or(2 * SOON, Duration::from_secs);
        let is_evicted = eventually(limit, || Ok(standby.tries("flock(lock, LOCK_EX | LOCK_NB)")? == "ok")).is_ok();
        if how.dies {
            ensure!(self.stack.clients[client].kill());
        } else {
            signal_all(&down, Signal::SIGCONT)?;
        }
        ensure!(is_evicted == how.seconds.is_none(), "evicted: {is_evicted}");
        let won = rival.join().ok().context("a panic")??;
        ensure!(
            (holder.tries("pwrite(lock, b'a', 0); ftruncate(lock, 0); fsync(lock)")? == "ok") != is_evicted,
            "the holder of the lock"
        );
        holder.tries("close(lock)")?;
        // It believes in its locks, and commits as soon as its mount lets it.
        let has_committed = eventually(Duration::from_secs(if how.dies { 0 } else { 10 }), || {
            NAME_LOCKS.iter().try_for_each(|(_, file)| holder.does(&commit(file, 'a'))).map(|()| true)
        });
        ensure!(is_evicted || (has_committed.is_ok() && won == 0), "the pause has cost it a lock");
        drop(holder);
        self.seats[seat].was_restarted |= is_evicted;
        if how.dies || is_stale(&here) {
            self.stack.clients[client].kill();
            self.stack.clients[client].start()?;
        }
        standby.does("close(lock)")?;
        let dir = there.join(DIR);
        for (_, file) in NAME_LOCKS {
            let owners = fs::read_to_string(dir.join(file))?;
            ensure!(!(owners.contains('a') && owners.contains('b')), "both mounts have committed {file}");
        }
        ensure!(fs::read(dir.join("synced"))? == b"s", "fsynced data is lost");
        let mut names = fs::read_dir(&dir)?.flatten().map(|entry| entry.file_name());
        ensure!(!names.any(|name| name.to_string_lossy().contains("conflict")), "a conflict name has appeared");
        println!("  {how:?}: the rival has won {won} locks made of names");
        Ok(fs::remove_dir_all(there.join("contest"))?)
    }
}

/// A seed draws only one.
#[test]
#[ignore = "full: waits out each timeout"]
fn no_interruption_of_a_holder_lets_two_mounts_commit_under_one_lock() -> Result<()> {
    let network = fusefs_chaos_tests::wires::Network::enter()?.context("a network of its own needs root")?;
    let mut world = SwarmWorld::start(network, &Default::default())?;
    INTERRUPTIONS.into_iter().try_for_each(|how| world.interrupt(0, how))?;
    world.end()
}
