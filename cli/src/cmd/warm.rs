//! `fusefs warm`: has the client of a mount fetch files into its disk cache. Their bytes go neither through the kernel
//! nor into the client's memory. The cache holds objects only, so the command waits for staged data to be packed, and
//! says how much stays on the metanodes.

use super::stats::{mount_at, unheard};
use crate::{
    args::WarmArgs,
    out::{self, plain},
    place,
    progress::{Progress, rate},
    show::{bytes, json},
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_mount_host::live::{self, FileRange, WARM_RANGES_MAX, Warmed};
use fusefs_types::limits;
use nix::poll::PollTimeout;
use serde_json::{Value, json as j};
use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError, mpsc},
    time::Duration,
};

/// Most files: 24 bytes for each are in memory.
const FILES_MAX: usize = 16 << 20;
/// Questions that the client works on at the same time.
const ASKED_AT_ONCE: usize = 8;
/// About so many bytes are in one question.
const QUESTION_BYTES: u64 = 32 << 20;
/// Files that were written in order have an object behind each multiple of it.
const OBJECT: u64 = limits::OBJECT_BYTES_MAX as u64;
/// Between two tries to reach the client that follows one that has ended, and how many there are: 60 s together.
const RETURN_MS: u8 = 100;
const RETURN_TRIES: u32 = 600;
/// How often all files are asked for, and how often the whole cache may be filled for that.
const ROUNDS_MAX: u32 = 16;
const FILLED_MAX: u64 = 2;
/// Pauses before staged data is asked for again, in milliseconds. Metanodes pack it after about half a minute.
const STAGED_PAUSES_MS: [u16; 10] = [1000, 2000, 4000, 8000, 8000, 5000, 5000, 5000, 10_000, 12_000];

/// A file to be fetched.
#[derive(Clone, Copy, Debug)]
struct FoundFile {
    ino: u64,
    bytes: u64,
    /// Without its holes.
    stored: u64,
}

impl FoundFile {
    /// How much of it is asked for at a time. Holes cost nothing, however long they are.
    fn step(&self) -> u64 {
        let parts = self.stored.div_ceil(QUESTION_BYTES).max(1);
        self.bytes.div_ceil(parts).next_multiple_of(OBJECT)
    }
}

/// Files to be fetched.
#[derive(Debug, Default)]
struct Found {
    files: Vec<FoundFile>,
    /// What they store.
    bytes: u64,
    /// Directories and files that this user cannot look at.
    closed: u64,
}

/// Executes the command.
pub fn run(a: &WarmArgs) -> Result<()> {
    let point = point_of(&a.paths)?;
    let room = ask(&point, Vec::new())?;
    let found = find(&a.paths)?;
    ensure!(
        found.bytes <= room.capacity,
        "{} in {} files do not fit into the disk cache of {}, which can hold {}: name fewer files, or mount with a \
         larger --cache-size",
        bytes(found.bytes),
        found.files.len(),
        point.display(),
        bytes(room.capacity)
    );
    let done = fetch_all(&point, &found, room.capacity)?;
    let (files, all) = (found.files.len() as u64, found.bytes);
    if a.output.json {
        json(&value(files, all, &done))?;
    } else {
        println!("{}", summary(files, all, &done));
    }
    ensure!(found.closed == 0, "{} files and directories could not be looked at", found.closed);
    ensure!(done.failed == 0, "{} parts of files could not be read; repeat the command to retry them", done.failed);
    Ok(())
}

/// For scripts.
pub(super) fn value(files: u64, bytes: u64, done: &Warmed) -> Value {
    j!({
        "files": files, "bytes": bytes, "fetched_bytes": done.fetched, "inline_bytes": done.inline,
        "staged_bytes": done.staged,
    })
}

/// For people.
fn summary(files: u64, all: u64, done: &Warmed) -> String {
    let left_out = [(done.inline, "that the metanodes keep inline"), (done.staged, "that are not in the store yet")];
    let left_out = left_out.iter().filter(|(amount, _)| *amount > 0);
    let left_out: Vec<String> = left_out.map(|(amount, why)| format!("{} {why}", bytes(*amount))).collect();
    let except = if left_out.is_empty() { String::new() } else { format!(", except {}", left_out.join(" and ")) };
    format!("{files} files with {} are in the disk cache{except}; {} were fetched", bytes(all), bytes(done.fetched))
}

/// The one mount that has all of these.
fn point_of(paths: &[PathBuf]) -> Result<PathBuf> {
    let mut points = paths.iter().map(|path| place::find(path).map(|place| (path, place.point)));
    let (first, point) = points.next().context("no path is given")??;
    for other in points {
        let (path, other) = other?;
        let (first, path) = (first.display(), path.display());
        ensure!(other == point, "{first} and {path} are in different mounts: name them one after the other");
    }
    Ok(point)
}

/// Asks the client of a mount. One that has ended has a successor, which goes on.
fn ask(point: &Path, ranges: Vec<FileRange>) -> Result<Warmed> {
    let mut tries = 0;
    loop {
        let error = match live::warm(point, ranges.clone()) {
            Ok(warmed) if warmed.trouble.is_empty() => return Ok(warmed),
            Ok(warmed) => bail!("the disk cache of {} takes nothing: {}", point.display(), plain(&warmed.trouble)),
            Err(error) => error,
        };
        // The first question finds out whether the client knows this command.
        if ranges.is_empty() && error.kind() == io::ErrorKind::UnexpectedEof {
            bail!("the client of {} is of an earlier version, or busy; see: fusefs upgrade", point.display())
        }
        if ranges.is_empty() || tries == RETURN_TRIES {
            return Err(unheard(point, error));
        }
        tries += 1;
        let _ = nix::poll::poll(&mut [], PollTimeout::from(RETURN_MS)); // a pause: nothing tells that it is there
        mount_at(point)?; // unmounted
    }
}

/// Looks for all files below the paths. What is mounted there from elsewhere is left out.
fn find(paths: &[PathBuf]) -> Result<Found> {
    let mut progress = Progress::begin(("found", "files"), 0);
    let (mut found, mut waiting) = (Found::default(), paths.to_vec());
    let device = paths.first().and_then(|path| fs::symlink_metadata(path).ok()).map(|at| at.dev());
    while let Some(path) = waiting.pop() {
        let looked = fs::symlink_metadata(&path).and_then(|at| {
            if Some(at.dev()) != device {
                return Ok(());
            }
            if at.is_file() {
                let (bytes, stored) = (at.len(), at.len().min(at.blocks().saturating_mul(512)));
                found.files.push(FoundFile { ino: place::inode(&path, &at).0, bytes, stored });
                found.bytes = found.bytes.saturating_add(stored);
            } else if at.is_dir() {
                let below = fs::read_dir(&path)?.map(|entry| entry.map(|entry| entry.path()));
                waiting.extend(below.collect::<io::Result<Vec<_>>>()?);
            }
            Ok(())
        });
        match looked {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {} // removed meanwhile
            Err(e) => {
                progress.say(&out::one_line(&format!("{}: {e}", path.display())));
                found.closed += 1;
            }
            Ok(()) => {}
        }
        ensure!(
            found.files.len() + waiting.len() <= FILES_MAX,
            "there are too many files; name directories one by one"
        );
        progress.tell(|_| format!("{} files found", found.files.len()));
    }
    Ok(found)
}

/// What is asked at a time.
#[derive(Debug, Default)]
struct WarmQuestion {
    ranges: Vec<FileRange>,
    bytes: u64,
    /// Files that end in it.
    files: usize,
}

/// Cuts files into questions, in their order.
struct Questions<'a> {
    files: std::slice::Iter<'a, FoundFile>,
    /// A file that has begun, and where it goes on.
    rest: Option<(&'a FoundFile, u64)>,
}

impl Iterator for Questions<'_> {
    type Item = WarmQuestion;

    fn next(&mut self) -> Option<WarmQuestion> {
        let mut out = WarmQuestion::default();
        while out.ranges.len() < WARM_RANGES_MAX && out.bytes < QUESTION_BYTES {
            let next = self.rest.take().or_else(|| self.files.next().map(|file| (file, 0)));
            let Some((file, from)) = next else { break };
            let end = file.bytes.min(from.saturating_add(file.step()));
            out.ranges.push(FileRange { ino: file.ino, bytes: from..end });
            out.bytes = out.bytes.saturating_add(end - from);
            out.files += usize::from(end == file.bytes);
            self.rest = (end < file.bytes).then_some((file, end));
        }
        (!out.ranges.is_empty()).then_some(out)
    }
}

/// Has all files fetched. When something had to go for them, it may have been one that was there already: then they are
/// asked for again.
fn fetch_all(point: &Path, found: &Found, capacity: u64) -> Result<Warmed> {
    let evicted = || live::counts(point).ok().map(|counts| counts.disk_evicted);
    let mut all = Warmed::default();
    for _ in 0..ROUNDS_MAX {
        let before = evicted();
        let round = fetch_round(point, found)?;
        let fetched = round.fetched;
        all = Warmed { fetched: all.fetched + fetched, ..round };
        if fetched == 0 || (before.is_some() && before == evicted()) {
            return Ok(all);
        }
        if all.fetched > capacity.saturating_mul(FILLED_MAX) {
            break;
        }
    }
    bail!(
        "the disk cache of {} does not keep all of these files: name fewer, or mount with a larger --cache-size",
        point.display()
    )
}

/// Asks for each file, and again for those with staged data until it is packed or the pauses are used up.
fn fetch_round(point: &Path, found: &Found) -> Result<Warmed> {
    let total = found.files.iter().fold(0_u64, |sum, file| sum.saturating_add(file.bytes));
    let (mut progress, mut done, mut files) = (Progress::begin(("fetched", "files"), 0), 0_u64, 0);
    let (mut sum, mut waiting) = (Warmed::default(), Vec::new());
    let mut questions: Box<dyn Iterator<Item = WarmQuestion> + Send + '_> =
        Box::new(Questions { files: found.files.iter(), rest: None });
    for pause in STAGED_PAUSES_MS.into_iter().map(Some).chain([None]) {
        ask_all(point, questions, |question, warmed| {
            sum.fetched += warmed.fetched;
            if warmed.staged > 0 && pause.is_some() {
                waiting.push(question);
                return;
            }
            sum.failed += warmed.failed;
            sum.staged += warmed.staged;
            sum.inline += warmed.inline;
            (done, files) = (done.saturating_add(question.bytes), files + question.files);
            progress.tell(|elapsed| line((files, found.files.len()), (done, total), elapsed));
        })?;
        let Some(pause) = pause.filter(|_| !waiting.is_empty()) else { break };
        progress.tell(|_| "waiting for the metanodes to move new files into the store".into());
        let _ = nix::poll::poll(&mut [], PollTimeout::from(pause)); // nothing announces a pack
        questions = Box::new(std::mem::take(&mut waiting).into_iter());
    }
    Ok(sum)
}

/// Asks some questions at a time, and passes each to `answered` with its answer.
fn ask_all(
    point: &Path,
    questions: impl Iterator<Item = WarmQuestion> + Send,
    mut answered: impl FnMut(WarmQuestion, Warmed),
) -> Result<()> {
    let questions = Mutex::new(questions);
    let next = || questions.lock().unwrap_or_else(PoisonError::into_inner).next();
    let (told, answers) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..ASKED_AT_ONCE {
            let (told, next) = (told.clone(), &next);
            scope.spawn(move || {
                while let Some(question) = next() {
                    let answer = ask(point, question.ranges.clone());
                    if told.send((question, answer)).is_err() {
                        return; // another question has failed
                    }
                }
            });
        }
        drop(told);
        for (question, answer) in answers {
            answered(question, answer?);
        }
        Ok(())
    })
}

/// How far it is.
fn line((files, all): (usize, usize), (done, total): (u64, u64), elapsed: Duration) -> String {
    let percent = u128::from(done) * 100 / u128::from(total.max(1));
    let mut text = format!("{files} of {all} files, {} of {} ({percent} %)", bytes(done), bytes(total));
    if let Some((speed, left)) = rate(done, total.saturating_sub(done), elapsed) {
        text += &format!(", {}/s, {left} left", bytes(speed as u64));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn every_byte_is_asked_for_once_and_objects_are_not_cut() {
        let file = |ino, bytes| FoundFile { ino, bytes, stored: bytes };
        let mut files: Vec<FoundFile> = (0..200).map(|n| file(n, n * 1000)).collect();
        files.extend([file(900, 1000 * MIB), file(901, QUESTION_BYTES), file(902, QUESTION_BYTES + 1), file(903, 0)]);
        files.push(FoundFile { stored: 40 * MIB, ..file(904, i64::MAX as u64) });
        let all: Vec<WarmQuestion> = Questions { files: files.iter(), rest: None }.collect();
        assert!(all.len() < 100 && all.iter().all(|question| question.ranges.len() <= WARM_RANGES_MAX));
        assert_eq!(all.iter().map(|question| question.files).sum::<usize>(), files.len());
        for file in files {
            let ranges = all.iter().flat_map(|question| &question.ranges).filter(|range| range.ino == file.ino);
            let end = ranges.fold(0_u64, |end, range| {
                assert!(range.bytes.start == end && end.is_multiple_of(OBJECT));
                range.bytes.end
            });
            assert_eq!(end, file.bytes, "{file:?}");
        }
        assert!(Questions { files: [].iter(), rest: None }.next().is_none());
    }

    #[test]
    fn the_line_says_files_bytes_rate_and_time_left() {
        let text = line((10, 40), (50 * MIB, 200 * MIB), Duration::from_secs(5));
        assert_eq!(text, "10 of 40 files, 50.0 MiB of 200.0 MiB (25 %), 10.0 MiB/s, 15 s left");
        assert_eq!(line((0, 0), (0, 0), Duration::ZERO), "0 of 0 files, 0 B of 0 B (0 %)");
    }

    #[test]
    fn the_summary_names_what_was_left_out() {
        let all = Warmed { fetched: MIB, ..Warmed::default() };
        assert_eq!(summary(7, 9 * MIB, &all), "7 files with 9.0 MiB are in the disk cache; 1.0 MiB were fetched");
        assert_eq!(
            summary(7, 9 * MIB, &Warmed { inline: 2 * MIB, staged: 3 * MIB, ..all }),
            "7 files with 9.0 MiB are in the disk cache, except 2.0 MiB that the metanodes keep inline and 3.0 MiB \
             that are not in the store yet; 1.0 MiB were fetched"
        );
    }

    #[test]
    fn what_is_in_no_volume_is_refused_by_name() {
        let refused = point_of(&["/proc/self".into()]).unwrap_err();
        assert_eq!(refused.to_string(), "/proc/self is not in a volume of fusefs");
    }
}
