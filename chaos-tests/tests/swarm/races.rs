//! Programs that run on all mounts at once, and check an invariant of their own.

use super::{
    calls::{Data, Writing, open_or_create, write},
    choices::Race,
    oracle::Seat,
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{replay::nemesis::pause, shell::sh};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{ErrorKind, Read},
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    time::Duration,
};

/// Jobs that wait in the queue, at most.
const QUEUED_MAX: u64 = 200;
/// Files that are scanned, and the pause between two new versions.
const SCANNED: u64 = 8;
const SCAN_PAUSE: Duration = Duration::from_millis(300);
/// Leaves some CPU to the others.
const BREATH: Duration = Duration::from_millis(10);

fn log_line(number: u64) -> String {
    format!("line {number:94}\n")
}

/// Checks that these bytes are the first lines of a log, and at least so many.
fn check_log(bytes: &[u8], least: u64) -> Result<()> {
    let lines: Vec<&[u8]> = bytes.chunks(log_line(0).len()).collect();
    ensure!(lines.len() as u64 >= least, "{} lines after {least} were appended", lines.len());
    for (number, line) in (1..).zip(lines) {
        ensure!(line == log_line(number).as_bytes(), "line {number} is {}", line.escape_ascii());
    }
    Ok(())
}

/// Writes for other mounts. With `--close journal`, the writer's mount must show the bytes at once, and the others
/// after an fsync of any directory.
fn publish(seat: &Seat, path: &Path, how: Writing, bytes: &[u8]) -> Result<()> {
    write(path, how, bytes, false)?;
    if seat.closes_early {
        ensure!(fs::read(path)?.ends_with(bytes), "{} lacks what was written before its close", path.display());
        crate::close_journal::commit_closed(&seat.root)?;
    }
    Ok(())
}

/// One race in a directory of its own.
pub struct Contest {
    pub race: Race,
    dir: String,
    /// The mount that produces.
    leader: usize,
    /// Bytes of each version of the replaced file.
    len: usize,
    /// Jobs made, versions saved, counts added or rows committed.
    made: AtomicU64,
    claimed: Mutex<BTreeSet<String>>,
}

impl Contest {
    pub fn new(race: Race, number: usize, leader: &Seat, len: usize) -> Result<Contest> {
        let (dir, (made, claimed)) = (format!("races/{number}"), Default::default());
        let contest = Contest { race, dir, leader: leader.number, len, made, claimed };
        fs::create_dir_all(contest.path(leader, "queue"))?;
        write(&contest.path(leader, "count"), Writing::Exclusive, b"0", true)?;
        write(&contest.path(leader, "log"), Writing::Exclusive, b"", true)?;
        write(&contest.path(leader, "lock"), Writing::Exclusive, b"", true)?;
        (0..contest.states()).try_for_each(|id| contest.save(leader, id))?;
        if race == Race::WalDatabase {
            sh(&contest.path(leader, ""), "sqlite3", &["db", "PRAGMA journal_mode = WAL", "CREATE TABLE t(n)"])?;
        }
        Ok(contest)
    }

    fn path(&self, seat: &Seat, name: &str) -> PathBuf {
        seat.root.with_file_name(&self.dir).join(name)
    }

    /// One mount's part, until `stop`.
    pub fn run(&self, seat: &Seat, stop: &AtomicBool) -> Result<()> {
        let leads = seat.number == self.leader;
        while !stop.load(SeqCst) {
            let next = self.made.load(SeqCst) + 1;
            match self.race {
                Race::Queue if leads && next <= self.claimed.lock().len() as u64 + QUEUED_MAX => {
                    File::create_new(self.path(seat, &format!("queue/{next}"))).context("making a job")?;
                    self.made.store(next, SeqCst);
                    continue;
                }
                Race::Queue if leads || seat.is_last_release => {} // its exact mode lets two mounts claim one job
                Race::Queue => self.claim_all(seat)?,
                Race::Replace if leads => self.save(seat, next).context("saving")?,
                Race::Scan if leads => self.save(seat, next).map(|()| pause(SCAN_PAUSE)).context("saving")?,
                Race::Scan => self.scan(seat).context("scanning")?,
                Race::Replace => self.load(seat).context("loading")?,
                Race::Follow if leads => self.log(seat, next).context("logging")?,
                Race::Follow if seat.is_last_release => {} // it shows zeroes
                Race::Follow => self.follow(seat).context("following")?,
                Race::Counter if seat.has_local_locks => {}
                Race::Counter => self.count(seat).context("counting")?,
                // The last release does not report its stores.
                Race::WalDatabase if seat.has_local_locks || seat.is_last_release => {}
                Race::WalDatabase => _ = self.insert_row(seat).context("inserting")?,
            }
            pause(BREATH);
        }
        Ok(())
    }

    fn claim_all(&self, seat: &Seat) -> Result<()> {
        let mine = self.path(seat, &format!("of{}", seat.number));
        for entry in fs::read_dir(self.path(seat, "queue"))?.collect::<Result<Vec<_>, _>>()? {
            let (job, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
            let by_rename = name.ends_with(['0', '5']);
            match if by_rename { fs::rename(&job, &mine) } else { fs::remove_file(&job) } {
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                claim => {
                    claim.with_context(|| format!("claiming job {name}"))?;
                    ensure!(self.claimed.lock().insert(name.clone()), "job {name} was claimed twice");
                }
            }
        }
        Ok(())
    }

    fn version(&self, id: u64) -> Vec<u8> {
        [id.to_le_bytes().to_vec(), Data { id, len: self.len }.bytes()].concat()
    }

    /// Versions go to so many files in turn.
    fn states(&self) -> u64 {
        if self.race == Race::Scan { SCANNED } else { 1 }
    }

    fn state(&self, seat: &Seat, id: u64) -> PathBuf {
        self.path(seat, &format!("state{}", id % self.states()))
    }

    /// Reads enough for read leases and batched opens. The file that is replaced next stays open meanwhile.
    fn scan(&self, seat: &Seat) -> Result<()> {
        let oldest = self.made.load(SeqCst) + 1 - SCANNED;
        let (mut held, mut bytes) = (File::open(self.state(seat, oldest))?, Vec::new());
        ensure!(fs::read_dir(self.path(seat, ""))?.count() as u64 > SCANNED, "the listing is short");
        for age in 0..SCANNED {
            let least = self.made.load(SeqCst) - age;
            self.check(&fs::read(self.state(seat, least))?, least)?;
        }
        held.read_to_end(&mut bytes)?;
        self.check(&bytes, oldest)
    }

    fn save(&self, seat: &Seat, id: u64) -> Result<()> {
        write(&self.path(seat, "state.new"), Writing::Exclusive, &self.version(id), false)?;
        fs::rename(self.path(seat, "state.new"), self.state(seat, id))?;
        self.made.store(id, SeqCst);
        Ok(())
    }

    fn load(&self, seat: &Seat) -> Result<()> {
        let least = self.made.load(SeqCst);
        self.check(&fs::read(self.state(seat, least))?, least)
    }

    fn check(&self, bytes: &[u8], least: u64) -> Result<()> {
        let id = u64::from_le_bytes(*bytes.first_chunk().context("the file is empty")?);
        ensure!(bytes == self.version(id), "version {id} is damaged");
        ensure!(id >= least, "version {id} after {least} was saved");
        Ok(())
    }

    fn log(&self, seat: &Seat, number: u64) -> Result<()> {
        publish(seat, &self.path(seat, "log"), Writing::Appending, log_line(number).as_bytes())?;
        self.made.store(number, SeqCst);
        Ok(())
    }

    /// Follows the log for a while, and copies it meanwhile.
    fn follow(&self, seat: &Seat) -> Result<()> {
        let (path, copy) = (self.path(seat, "log"), tempfile::NamedTempFile::new()?);
        let (mut log, mut followed) = (File::open(&path)?, Vec::new());
        for _ in 0..5 {
            let least = self.made.load(SeqCst);
            fs::copy(&path, copy.path())?;
            check_log(&fs::read(copy.path())?, least).context("a copy")?;
            log.read_to_end(&mut followed)?;
            check_log(&followed, least)?;
            pause(BREATH);
        }
        Ok(())
    }

    fn count(&self, seat: &Seat) -> Result<()> {
        let (lock, path) = (open_or_create(&self.path(seat, "lock"))?, self.path(seat, "count"));
        lock.lock()?;
        let (text, right) = (fs::read_to_string(&path)?, self.made.fetch_add(1, SeqCst));
        ensure!(text == right.to_string(), "the count is {text:?}, not {right}");
        publish(seat, &path, Writing::Truncating, (right + 1).to_string().as_bytes())
    }

    /// Opens the database, commits a row and returns its number. None: another mount has kept the database meanwhile.
    fn insert_row(&self, seat: &Seat) -> Result<Option<u64>> {
        const REFUSALS: [i32; 2] = [5, 15]; // SQLITE_BUSY and SQLITE_PROTOCOL
        let least = self.made.load(SeqCst) + 1;
        let insert = ["db", "INSERT INTO t VALUES (1) RETURNING rowid"];
        let out = Command::new("sqlite3").args(insert).current_dir(self.path(seat, "")).output()?;
        if out.status.code().is_some_and(|code| REFUSALS.contains(&code)) {
            return Ok(None);
        }
        ensure!(out.status.success(), "{}: {}", out.status, String::from_utf8_lossy(&out.stderr));
        self.made.fetch_add(1, SeqCst);
        let row = String::from_utf8(out.stdout)?.trim().parse()?;
        ensure!(row >= least, "row {row} follows {} committed rows", least - 1);
        Ok(Some(row))
    }

    /// After all parts have ended. Returns how much was made.
    pub fn finish(&self, seat: &Seat) -> Result<u64> {
        let made = self.made.load(SeqCst);
        match self.race {
            Race::Queue => {
                self.claim_all(seat)?;
                let claimed = self.claimed.lock().len() as u64;
                ensure!(claimed == made, "{claimed} of {made} jobs have arrived");
            }
            Race::Replace => self.load(seat)?,
            Race::Scan => self.scan(seat)?,
            Race::Counter => self.count(seat)?,
            Race::Follow => self.follow(seat)?,
            Race::WalDatabase => {
                let row = self.insert_row(seat)?;
                ensure!(row == Some(made + 1), "row {row:?} follows {made} committed rows");
            }
        }
        Ok(made)
    }
}
