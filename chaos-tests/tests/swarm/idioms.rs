//! One program after another, each on another mount, on a few names.

use super::{
    calls::{Call, Data, Locking, Writing},
    choices::{Choices, Idiom, Setup, Size, Tally, pick},
    oracle::{Oracle, Seat, stem},
    run_log::RunLog,
    world::TREE,
};
use crate::mount::{page_cache::store_mapped, sizes::copied};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::replay::{Rng, now_ns};
use fusefs_types::limits::{INLINE_COMMIT_BYTES_MAX, STAGE_UP_TO_BYTES};
use std::{
    collections::VecDeque,
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{FileExt, PermissionsExt},
};

/// The first one may be paged.
pub const DIRS: [&str; 3] = ["a", "b", "c"];
pub const FILES: [&str; 3] = ["a/f", "a/g", "b/h"];
/// Calls that the history keeps, and how many of them a failure prints.
const HISTORY: (usize, usize) = (2000, 40);
/// A log that has outgrown this is rotated.
const LOG_BYTES_MAX: u64 = 4 << 20;
/// Logs that are rotated together.
const SHIPPED_LOGS: usize = 6;

pub fn draw_data(rng: &mut Rng, size: Size) -> Data {
    let (inline, staged) = (INLINE_COMMIT_BYTES_MAX as u64, STAGE_UP_TO_BYTES as u64);
    let len = match size {
        Size::Inline => rng.between(1, inline),
        Size::Staged => rng.between(inline + 1, staged),
        Size::Large if rng.chance(5) => rng.between(4 << 20, 5 << 20),
        Size::Large => rng.between(staged + 1, 2 * staged),
    };
    Data { id: rng.below(1 << 20), len: len as usize }
}

pub struct Player {
    pub oracle: Oracle,
    pub tally: Tally,
    rng: Rng,
    choices: Choices,
    seat: Seat,
    file: &'static str,
    /// Lines, each with the stem that it concerns.
    history: VecDeque<(char, String)>,
    log: RunLog,
    began: u64,
    /// A mount with `--close journal` that has closed files since this time, and has not fsynced a directory.
    deferred: Option<(Seat, u64)>,
}

impl Player {
    pub fn new(seed: u64, choices: Choices, oracle: Oracle, log: RunLog) -> Player {
        let (tally, seat, history) = Default::default();
        let (rng, began) = (Rng::new(seed, 1), now_ns());
        Player { oracle, tally, rng, choices, seat, file: FILES[0], history, log, began, deferred: None }
    }

    /// Adds a line to the history. Those of the stem `/` concern all files.
    pub fn record(&mut self, stem: char, line: &str) {
        if self.history.len() == HISTORY.0 {
            self.history.pop_front();
        }
        let line = format!("{:8.3} {line}", self.seconds());
        self.log.append(&line);
        self.history.push_back((stem, line));
    }

    /// Time since the first round.
    pub fn seconds(&self) -> f64 {
        (now_ns() - self.began) as f64 / 1e9
    }

    /// The last lines that concern this stem.
    pub fn history(&self, stem: char) -> String {
        let lines = self.history.iter().filter(|(of, _)| stem == '/' || [stem, '/'].contains(of));
        let lines: Vec<&str> = lines.map(|(_, line)| line.as_str()).collect();
        format!("after:\n{}", lines[lines.len().saturating_sub(HISTORY.1)..].join("\n"))
    }

    /// Makes and judges one call. True: it has succeeded.
    fn call(&mut self, path: &str, call: Call) -> Result<bool> {
        self.hand_over()?;
        self.oracle.expire();
        let defers = self.seat.closes_early && matches!(call, Call::Write(..));
        let has_succeeded = self.call_now(path, call)?;
        if defers && has_succeeded && self.rng.chance(50) {
            let look = if self.rng.chance(50) { Call::Read } else { Call::Stat };
            self.call(path, look)?;
        }
        Ok(has_succeeded)
    }

    fn call_now(&mut self, path: &str, call: Call) -> Result<bool> {
        self.hand_over()?;
        let (began, syncs) = (now_ns(), self.rng.chance(20));
        let outcome = call.run(&self.seat.root, path, syncs);
        let (number, ms) = (self.seat.number, (now_ns() - began) / 1_000_000);
        if self.seat.closes_early && matches!(call, Call::Write(..)) && outcome.is_ok() {
            self.note_deferred_close(began);
        }
        self.tally.calls += 1;
        let concerns = if matches!(call, Call::List) { stem(self.file) } else { stem(path) };
        self.record(concerns, &format!("mount {number}: {path} {call:?} -> {outcome:?} in {ms} ms"));
        self.oracle.judge(&self.seat, (path, &call), began, &outcome).with_context(|| self.history(stem(path)))?;
        Ok(outcome.is_ok())
    }

    /// Counts a close only if the mount itself reports an uncommitted one. Races also close files there, so the tally
    /// proves that this program went on beside such a close.
    fn note_deferred_close(&mut self, began: u64) {
        self.deferred.get_or_insert_with(|| (self.seat.clone(), began));
        // A mount that is paused or restarting would hold up the program.
        if !self.oracle.is_disturbed && self.rng.chance(50) {
            let point = self.seat.root.ancestors().nth(TREE.split('/').count());
            let counts = point.and_then(|point| fusefs_mount_host::live::counts(point).ok());
            self.tally.note(Setup::CloseJournal, counts.is_some_and(|now| now.uncommitted_close_ms > 0).into());
        }
    }

    /// Before a call: files that another mount has closed must be committed first, and this mount's own need not be.
    fn hand_over(&mut self) -> Result<()> {
        match &self.deferred {
            Some((seat, since)) if seat.number == self.seat.number => self.oracle.prolong(*since),
            _ => self.commit_closed()?,
        }
        Ok(())
    }

    /// Lets all mounts see the files whose close did not wait.
    pub fn commit_closed(&mut self) -> Result<()> {
        let Some((seat, since)) = self.deferred.take() else { return Ok(()) };
        crate::close_journal::commit_closed(&seat.root).with_context(|| self.history('/'))?;
        self.oracle.prolong(since);
        self.record('/', &format!("mount {}: fsync of a directory", seat.number));
        Ok(())
    }

    fn write(&mut self, path: &str, how: Writing) -> Result<bool> {
        let size = pick(&mut self.rng, &Size::among(&self.choices));
        let data = draw_data(&mut self.rng, size);
        let is_written = self.call(path, Call::Write(how, data))?;
        self.tally.note(size, is_written.into());
        Ok(is_written)
    }

    fn rename(&mut self, from: &str, to: &str) -> Result<bool> {
        self.call(from, Call::Rename(to.to_owned()))
    }

    /// One idiom on one mount, while a program on any mount watches the file. Returns the first mount.
    pub fn step(&mut self, seats: &[Seat]) -> Result<usize> {
        let [actor, watcher] = [(); 2].map(|()| &seats[self.rng.below(seats.len() as u64) as usize]);
        if self.rng.chance(15) {
            self.file = pick(&mut self.rng, &FILES);
        }
        self.seat = watcher.clone();
        self.look()?;
        self.seat = actor.clone();
        if self.choices.contains(&Setup::Bursts.into()) && self.rng.chance(5) {
            self.burst()?;
        }
        let drawn = Idiom::among(&self.choices);
        let idiom = pick(&mut self.rng, &drawn);
        self.play_and_count(idiom)?;
        self.seat = watcher.clone();
        if self.rng.chance(40) {
            let mut watches = [Idiom::ListAndStat, Idiom::PollForName].into_iter().filter(|one| drawn.contains(one));
            watches.try_for_each(|idiom| self.play_and_count(idiom))?;
        }
        self.look().map(|()| actor.number)
    }

    /// One mount rotates several logs, and a collector on another one lists their directory and polls them. A round
    /// begins with this: later on, the directory changes too often to get a name lease.
    pub fn ship_logs(&mut self, seats: &[Seat]) -> Result<()> {
        if !self.choices.contains(&Idiom::ShipLogs.into()) {
            return Ok(());
        }
        let (first, distance) = (self.rng.below(3) as usize, 1 + self.rng.below(2) as usize);
        let (writer, collector) = (&seats[first], &seats[(first + distance) % 3]);
        let logs: Vec<String> = (0..SHIPPED_LOGS).map(|n| format!("{}/log{n}", DIRS[0])).collect();
        for rotates in [false, true] {
            self.seat = writer.clone();
            for log in &logs {
                if rotates {
                    self.rename(log, &format!("{log}.1"))?;
                }
                let line = Data { id: self.tally.calls, len: 80 };
                self.call(log, Call::Write(Writing::Appending, line))?;
            }
            self.seat = collector.clone();
            self.call(DIRS[0], Call::List)?;
            for log in &logs {
                let is_shipped = if rotates { self.poll(log)? } else { self.call(log, Call::Stat)? };
                self.tally.note(Idiom::ShipLogs, (rotates && is_shipped).into());
            }
        }
        Ok(())
    }

    /// The idioms in which one mount changes what another has open or cached.
    pub fn play_in_pairs(&mut self, seats: &[Seat]) -> Result<()> {
        // A restarted client does not know the names of directories, and a page fault must not wait for long.
        if self.oracle.is_disturbed {
            return Ok(());
        }
        // The third mount may run the last release, which gets these wrong.
        let (first, distance) = (self.rng.below(2) as usize, 1 + self.rng.below(2) as usize);
        let (user, changer) = (&seats[first], &seats[(first + distance) % 3]);
        if self.choices.contains(&Idiom::RemakeDirectory.into()) {
            self.remake_directory(user, changer)?;
            self.tally.note(Idiom::RemakeDirectory, 1);
        }
        if self.choices.contains(&Idiom::ShareLog.into()) {
            self.share_log(user, changer).with_context(|| self.history('s'))?;
            self.tally.note(Idiom::ShareLog, 1);
        }
        Ok(())
    }

    fn call_on(&mut self, seat: &Seat, path: &str, call: Call) -> Result<()> {
        self.seat = seat.clone();
        self.call_now(path, call)?;
        self.commit_closed()
    }

    fn remake_directory(&mut self, user: &Seat, changer: &Seat) -> Result<()> {
        let dir = &format!("c/remade{}", self.tally.calls);
        let (file, line) = (&format!("{dir}/new"), Data { id: self.tally.calls, len: 80 });
        for (seat, path, call) in [
            (changer, dir, Call::Mkdir),
            (user, dir, Call::List),
            (changer, dir, Call::Rmdir),
            (changer, dir, Call::Mkdir),
            (user, file, Call::Write(Writing::Truncating, line)),
            (user, file, Call::Unlink),
            (user, dir, Call::Rmdir),
        ] {
            self.call_on(seat, path, call)?;
        }
        Ok(())
    }

    /// One mount maps and copies a log that it keeps open, while another appends to it and truncates it.
    fn share_log(&mut self, user: &Seat, changer: &Seat) -> Result<()> {
        let (path, id) = (&format!("c/shared{}", self.tally.calls), self.tally.calls);
        let append = |len| Call::Write(Writing::Appending, Data { id, len });
        self.call_on(changer, path, append(100))?;
        let (local, copy) = (self.oracle.local.join(path), tempfile::NamedTempFile::new()?);
        let log = File::options().read(true).write(true).open(user.root.join(path))?;
        File::options().write(true).open(&local)?.write_all_at(b"!", 0)?;
        store_mapped(&log, 0, || {
            self.call_on(changer, path, append(100)).map_err(io::Error::other)?;
            log.set_permissions(Permissions::from_mode(0o644))?;
            log.sync_all() // munmap must not wait: see `write_mapped`
        })?;
        for change in [Call::Read, append(5000), Call::Truncate(1000), append(100)] {
            self.call_on(changer, path, change)?;
            self.call_on(user, path, Call::Read)?;
            ensure!(copied(&log, copy.path(), true)? == fs::read(&local)?, "a copy of {path} is wrong");
        }
        self.call_on(user, path, Call::Unlink)
    }

    /// Waits in vain for a marker beside the file, and reads the file.
    fn poll(&mut self, file: &str) -> Result<bool> {
        (0..2).try_for_each(|_| self.call(&format!("{file}.absent"), Call::Stat).map(drop))?;
        self.call(file, Call::Read)
    }

    fn look(&mut self) -> Result<()> {
        let path = format!("{}{}", self.file, pick(&mut self.rng, &["", "", "", "", ".1", ".2"]));
        let look = if self.rng.chance(50) { Call::Read } else { Call::Stat };
        self.call(&path, look).map(drop)
    }

    fn play_and_count(&mut self, idiom: Idiom) -> Result<()> {
        self.play(idiom).map(|is_done| self.tally.note(idiom, is_done.into()))
    }

    /// Enough changes in a row for a delegation: beside the file, or in a new directory from which it is then replaced.
    fn burst(&mut self) -> Result<()> {
        let (own, is_new) = (format!("{}.dir{}", self.file, self.tally.calls), self.rng.chance(50));
        let path = if is_new && self.call(&own, Call::Mkdir)? { format!("{own}/new") } else { own.clone() };
        for _ in 0..20 {
            self.call(&path, Call::Mkdir)?;
            self.call(&path, Call::Rmdir)?;
        }
        if path != own && self.write(&path, Writing::Exclusive)? && self.rename(&path, self.file)? {
            self.call(&own, Call::Rmdir)?;
        }
        Ok(())
    }

    /// True: the idiom had its effect.
    fn play(&mut self, idiom: Idiom) -> Result<bool> {
        let (file, own) = (self.file, &format!("{}.of{}", self.file, self.seat.number));
        let (kept, older) = (&format!("{file}.1"), &format!("{file}.2"));
        Ok(match idiom {
            Idiom::SaveByRename => self.write(own, Writing::Truncating)? && self.rename(own, file)?,
            Idiom::Mapping => {
                let new = &format!("{file}.new{}", self.tally.calls);
                self.write(new, Writing::Mapped)? && self.rename(new, file)?
            }
            Idiom::KeepOldCopy => {
                let to = pick(&mut self.rng, &[kept, older, own]);
                self.rename(file, to)? & (self.rng.chance(25) || self.write(file, Writing::Truncating)?)
            }
            Idiom::RotateLog => {
                let is_long = fs::metadata(self.oracle.local.join(file)).is_ok_and(|log| log.len() > LOG_BYTES_MAX);
                let is_rotated =
                    (is_long || self.rng.chance(40)) && (self.rename(kept, older)? | self.rename(file, kept)?);
                self.write(file, Writing::Appending)? && is_rotated
            }
            Idiom::Overwrite => match self.rng.below(5) {
                0 => self.call(file, Call::Truncate(1000))?,
                1 => self.call(file, Call::Unlink)?,
                2 => self.write(file, Writing::InPlace)?,
                _ => self.write(file, Writing::Truncating)?,
            },
            Idiom::HardLink => {
                let link = format!("c/{}.link", stem(file));
                self.call(&link, Call::Read)?;
                self.call(&link, Call::Unlink)?;
                self.call(file, Call::Link(link))?
            }
            Idiom::ClaimJob => {
                let mine = &format!("c/queued.of{}", self.seat.number);
                let is_claimed = self.rename("b/queued", mine)? && self.call(mine, Call::Read)?;
                self.call(mine, Call::Unlink)?;
                self.write("b/queued", Writing::Exclusive)?;
                is_claimed
            }
            Idiom::MoveDirectory => self.move_directory()?,
            Idiom::LockFile => {
                let how = pick(&mut self.rng, &[Locking::Flock, Locking::OpenFile, Locking::Process]);
                _ = self.write("c/pid", Writing::Exclusive)? || self.call("c/pid", Call::Unlink)?;
                self.call("c/lock", Call::TryLock(how))?
            }
            Idiom::ListAndStat => self.call(&file[..1], Call::List)?,
            Idiom::PollForName => self.poll(file)?,
            Idiom::ShipLogs | Idiom::ShareLog | Idiom::RemakeDirectory => false, // once in a round
        })
    }

    fn move_directory(&mut self) -> Result<bool> {
        let places: Vec<String> = DIRS.iter().flat_map(|dir| (0..3).map(move |n| format!("{dir}/j{n}"))).collect();
        let to = &places[self.rng.below(places.len() as u64) as usize];
        let Some(from) = places.iter().find(|place| self.oracle.exists(place)) else {
            return self.call(to, Call::Mkdir).map(|_| false);
        };
        // A restarted client does not know where the kernel has the directory.
        if self.seat.was_restarted && !self.call(from, Call::Stat)? {
            return Ok(false);
        }
        if !self.rename(from, to)? {
            return Ok(false);
        }
        let inner = &format!("{to}/inner");
        self.call(inner, Call::Read)?;
        if self.rng.chance(15) {
            self.call(inner, Call::Unlink)?;
            self.call(to, Call::Rmdir)?;
        } else {
            self.write(inner, Writing::Truncating)?;
        }
        Ok(true)
    }
}
