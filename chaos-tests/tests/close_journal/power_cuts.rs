//! Power cuts of a real mount. All its processes are killed, pages of its journal fall back to what they were earlier,
//! and the header gets another boot ID. The next mount then replays the journal as after a reboot.

use super::{OPTIONS, SOON, commit_closed, write_and_close};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    remount::Remounts,
    replay::{Rng, nemesis::pause, proxy::GateMode},
    stack::eventually,
};
use fusefs_data_path::journal::Journal;
use fusefs_mount_host::dirs::places;
use std::{
    fs::{self, File},
    io::{ErrorKind, Read},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

const PAGE: usize = 4096;
/// Inline, staged, and in objects. The last one is the size of every fourth file.
const SIZES: [usize; 4] = [100, 9_000, 120_000, 400_000];
/// Files of a round, at most.
const FILES: u64 = 24;
/// One file in so many is also copied from an original, which is then removed.
const COPY_EVERY: u64 = 3;
/// After a reboot, a mount waits until its earlier session has been silent for a lease.
const SHORT_LEASE: &[(&str, &str)] = &[("FUSEFS_LEASE_MS", "3000")];
const SLOW_STORE: GateMode = GateMode::Late(Duration::from_millis(30));

/// Which of the journal's pages that were written since an earlier moment have not reached the disk.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Loss {
    None,
    All,
    Scattered,
    Tail,
}

fn content(number: u64) -> Vec<u8> {
    Rng::new(number, 0).bytes(SIZES[number as usize % SIZES.len()])
}

fn read_journal(state: &Path) -> Result<Vec<Vec<u8>>> {
    let read = |mut file: File| {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    places::open(state)?.into_iter().map(read).collect()
}

/// Returns the number of pages that were lost.
fn cut_power(state: &Path, earlier: &[Vec<u8>], loss: Loss, rng: &mut Rng) -> Result<usize> {
    let (files, now, mut dirty) = (places::open(state)?, read_journal(state)?, Vec::new());
    for (file, (old, new)) in files.iter().zip(earlier.iter().zip(&now)) {
        let pages = old.chunks(PAGE).zip(new.chunks(PAGE)).enumerate().filter(|(_, (old, new))| old != new);
        dirty.extend(pages.map(|(number, (old, _))| (file, (number * PAGE) as u64, old)));
    }
    ensure!(!dirty.is_empty(), "nothing was written to the journal");
    let one = rng.below(dirty.len() as u64) as usize;
    let mut lost = 0;
    for (number, (file, at, old)) in dirty.into_iter().enumerate() {
        let is_lost = match loss {
            Loss::None => false,
            Loss::All => true,
            Loss::Scattered => number == one || rng.chance(2),
            Loss::Tail => number >= one,
        };
        if is_lost {
            file.write_all_at(old, at)?;
            lost += 1;
        }
    }
    let journal = Journal::open(files)?;
    journal.begin_incarnation(!journal.header().boot)?;
    Ok(lost)
}

/// The directory of one round, and what its program was told.
struct Round {
    dir: PathBuf,
    /// Files below this number were closed.
    closed: u64,
    /// Files below this number were closed before an fsync of a directory.
    synced: u64,
}

impl Round {
    fn new(dir: PathBuf) -> Result<Round> {
        ["new", "originals", "copies"].iter().try_for_each(|name| fs::create_dir_all(dir.join(name)))?;
        let round = Round { dir, closed: 0, synced: 0 };
        for number in Round::copied() {
            write_and_close(&round.path("originals", number), &content(number))?;
        }
        commit_closed(&round.dir)?;
        Ok(round)
    }

    fn copied() -> impl Iterator<Item = u64> {
        (0..=FILES).step_by(COPY_EVERY as usize)
    }

    fn path(&self, kind: &str, number: u64) -> PathBuf {
        self.dir.join(kind).join(number.to_string())
    }

    fn write_next(&mut self) -> Result<()> {
        write_and_close(&self.path("new", self.closed), &content(self.closed))?;
        self.closed += 1;
        Ok(())
    }

    fn copy_and_remove(&self, number: u64) -> Result<()> {
        write_and_close(&self.path("copies", number), &content(number))?;
        Ok(fs::remove_file(self.path("originals", number))?)
    }

    fn work(&mut self, files: u64, rng: &mut Rng) -> Result<()> {
        for _ in 0..files {
            if self.closed.is_multiple_of(COPY_EVERY) {
                self.copy_and_remove(self.closed)?;
            }
            self.write_next()?;
            if rng.chance(10) {
                commit_closed(&self.dir)?;
                self.synced = self.closed;
            }
        }
        Ok(())
    }

    /// Checks that a file is missing or a prefix of what was written. Returns whether it is whole.
    fn is_whole(&self, kind: &str, number: u64) -> Result<bool> {
        let (path, want) = (self.path(kind, number), content(number));
        match fs::read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(false),
            have => {
                let have = have.with_context(|| format!("reading {}", path.display()))?;
                ensure!(want.starts_with(&have), "the {} bytes of {} are no prefix", have.len(), path.display());
                Ok(have.len() == want.len())
            }
        }
    }

    /// Returns how many closed files are not whole.
    fn check(&self) -> Result<u64> {
        for number in Round::copied() {
            let is_kept = self.is_whole("originals", number)? | self.is_whole("copies", number)?;
            ensure!(is_kept, "copy {number} is lost together with its original");
        }
        let mut lost = 0;
        for number in 0..self.closed {
            let is_whole = self.is_whole("new", number)?;
            ensure!(is_whole || number >= self.synced, "file {number} is lost after an fsync");
            lost += u64::from(!is_whole);
        }
        Ok(lost)
    }
}

/// `stalls`: the store stops responding before the cut, so that closed files surely are only in the journal.
fn one_cut(all: &mut Remounts, name: &str, (loss, stalls): (Loss, bool), rng: &mut Rng) -> Result<()> {
    let (state, mut round) = (all.stack.state_dir(0), Round::new(all.stack.at(0).join(name))?);
    let lock = File::create(round.dir.join("lock"))?;
    lock.lock()?;
    all.gate.set(SLOW_STORE);
    round.work(rng.below(FILES / 3), rng)?;
    let earlier = read_journal(&state)?;
    round.work(rng.between(1, FILES / 2), rng)?;
    if stalls {
        all.gate.set(GateMode::Hold);
    }
    SIZES.iter().try_for_each(|_| round.write_next())?;
    let removal = std::thread::scope(|scope| {
        let last = scope.spawn(|| round.copy_and_remove(FILES));
        pause(Duration::from_millis(rng.below(60)));
        ensure!(all.stack.clients[0].kill(), "the mount had ended");
        Ok(last.join().is_ok_and(|removed| removed.is_ok()))
    })?;
    ensure!(!(stalls && removal), "a removal did not wait for closed files");
    drop(lock);
    all.gate.set(GateMode::Open);
    let pages = cut_power(&state, &earlier, loss, rng)?;

    all.stack.clients[0].start()?;
    all.stack.clients[0].serving()?;
    let (lost, parked) = (round.check()?, places::parked_in(&state));
    println!("{name}: {loss:?}, {pages} pages and {lost} of {} files lost, {} parked", round.closed, parked.len());
    ensure!(loss != Loss::None || (lost == 0 && parked.is_empty()), "a complete journal was not replayed");
    ensure!(loss != Loss::All || !stalls || lost > 0, "the cut has lost no closed file");
    let lock = File::open(round.dir.join("lock"))?;
    eventually(SOON, || Ok(lock.try_lock().is_ok())).context("the session from before the cut keeps its lock")?;
    Ok(parked.iter().try_for_each(fs::remove_dir_all)?)
}

fn cuts(count: usize) -> Result<()> {
    let seed = std::env::var("FUSEFS_POWER_SEED").map_or(Ok(1), |text| text.parse()).context("FUSEFS_POWER_SEED")?;
    println!("FUSEFS_POWER_SEED={seed}");
    let (mut all, mut rng) = (Remounts::start_with(&["work"], SHORT_LEASE)?, Rng::new(seed, count as u64));
    all.stack.mount("work", &OPTIONS)?;
    for (number, loss) in (0..count).zip([Loss::None, Loss::All, Loss::Scattered, Loss::Tail].into_iter().cycle()) {
        let (name, stalls) = (format!("cut{number}"), number < 2 || rng.chance(50));
        one_cut(&mut all, &name, (loss, stalls), &mut rng).context(name)?;
    }
    eventually(SOON, || all.stack.fusefs(&["fsck", "work", "--read-data"]).map(|_| true))
}

/// Checks: PROTOCOL 40, 63; SEMANTICS deferred-close, removals-after-close.
#[test]
fn a_power_cut_leaves_prefixes_and_never_takes_a_copy_with_its_original() -> Result<()> {
    cuts(4)
}

#[test]
#[ignore = "full: sixty power cuts"]
fn many_power_cuts_leave_prefixes() -> Result<()> {
    cuts(60)
}

/// The journal has lost the records of a commit, so it takes its own write for another client's.
#[test]
fn a_journal_that_is_parked_after_a_power_cut_frees_its_locks() -> Result<()> {
    let mut all = Remounts::start_with(&["work"], SHORT_LEASE)?;
    all.stack.mount("work", &OPTIONS)?;
    let (state, path) = (all.stack.state_dir(0), all.stack.at(0).join("file"));
    let lock = File::create(all.stack.at(0).join("lock"))?;
    lock.lock()?;
    all.gate.set(GateMode::Hold);
    write_and_close(&path, &content(3))?;
    let earlier = read_journal(&state)?;
    all.gate.set(GateMode::Open);
    commit_closed(all.stack.at(0))?;
    ensure!(all.stack.clients[0].kill(), "the mount had ended");
    drop(lock);
    cut_power(&state, &earlier, Loss::All, &mut Rng::new(1, 0))?;
    all.stack.clients[0].start()?;
    all.stack.clients[0].serving()?;
    ensure!(fs::read(&path)? == content(3) && places::parked_in(&state).len() == 1, "nothing is parked");
    let lock = File::open(all.stack.at(0).join("lock"))?;
    eventually(SOON / 3, || Ok(lock.try_lock().is_ok())).context("the session from before the cut keeps its lock")
}
