//! Has the client of a mount fetch files into its disk cache. Their bytes go neither through the kernel
//! nor into the client's memory. The cache holds objects only, so the command waits for staged data to be packed, and
//! says how much stays on the metanodes.

use super::place::{self, mount_at, unheard};
use crate::{Observer, progress::rate};
use anyhow::{Context, Result, bail, ensure};
use fusefs_mount_host::live::{self, FileRange, WARM_RANGES_MAX, Warmed};
use fusefs_types::{limits, units::about as bytes};
use nix::poll::PollTimeout;
use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError, mpsc},
    time::Duration,
};

/// Most files: 24 bytes for each are in memory.
const FILES_MAX: usize = 16 << 20;
/// Queries that the client works on at the same time.
const ASKED_AT_ONCE: usize = 8;
/// One query covers about this many bytes.
const QUERY_BYTES: u64 = 32 << 20;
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
        let parts = self.stored.div_ceil(QUERY_BYTES).max(1);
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

/// What is in the cache now.
#[derive(Debug)]
pub struct WarmReport {
    /// Files that were found.
    pub files: u64,
    /// What they store.
    pub bytes: u64,
    /// Directories and files that this user cannot look at.
    pub closed: u64,
    /// What was fetched, and what was left out.
    pub done: Warmed,
}

/// Fetches all files below these paths, which must be in one mount.
pub fn warm(observer: &dyn Observer, paths: &[PathBuf]) -> Result<WarmReport> {
    let point = point_of(paths)?;
    let room = ask(&point, Vec::new())?;
    let found = find(observer, paths)?;
    ensure!(
        found.bytes <= room.capacity,
        "{} in {} files do not fit into the disk cache of {}, which can hold {}: name fewer files, or mount with a \
         larger --cache-size",
        bytes(found.bytes),
        found.files.len(),
        point.display(),
        bytes(room.capacity)
    );
    let done = fetch_all(observer, &point, &found, room.capacity)?;
    Ok(WarmReport { files: found.files.len() as u64, bytes: found.bytes, closed: found.closed, done })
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
            Ok(warmed) => bail!("the disk cache of {} takes nothing: {}", point.display(), warmed.trouble),
            Err(error) => error,
        };
        if ranges.is_empty() || tries == RETURN_TRIES {
            return Err(unheard(point, error));
        }
        tries += 1;
        let _ = nix::poll::poll(&mut [], PollTimeout::from(RETURN_MS)); // a pause: nothing tells that it is there
        mount_at(point)?; // unmounted
    }
}

/// Looks for all files below the paths. What is mounted there from elsewhere is left out.
fn find(observer: &dyn Observer, paths: &[PathBuf]) -> Result<Found> {
    let mut progress = observer.begin(("found", "files"), 0);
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
                progress.say(&format!("{}: {e}", path.display()));
                found.closed += 1;
            }
            Ok(()) => {}
        }
        ensure!(
            found.files.len() + waiting.len() <= FILES_MAX,
            "there are too many files; name directories one by one"
        );
        progress.tell(&|_| format!("{} files found", found.files.len()));
    }
    Ok(found)
}

/// What is asked at a time.
#[derive(Debug, Default)]
struct WarmQuery {
    ranges: Vec<FileRange>,
    bytes: u64,
    /// Files that end in it.
    files: usize,
}

/// Splits files into queries, in their order.
struct Queries<'a> {
    files: std::slice::Iter<'a, FoundFile>,
    /// A file that has begun, and where it goes on.
    rest: Option<(&'a FoundFile, u64)>,
}

impl Iterator for Queries<'_> {
    type Item = WarmQuery;

    fn next(&mut self) -> Option<WarmQuery> {
        let mut out = WarmQuery::default();
        while out.ranges.len() < WARM_RANGES_MAX && out.bytes < QUERY_BYTES {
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
fn fetch_all(observer: &dyn Observer, point: &Path, found: &Found, capacity: u64) -> Result<Warmed> {
    let evicted = || live::counts(point).ok().map(|counts| counts.disk_evicted);
    let mut all = Warmed::default();
    for _ in 0..ROUNDS_MAX {
        let before = evicted();
        let round = fetch_round(observer, point, found)?;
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
fn fetch_round(observer: &dyn Observer, point: &Path, found: &Found) -> Result<Warmed> {
    let total = found.files.iter().fold(0_u64, |sum, file| sum.saturating_add(file.bytes));
    let (mut progress, mut done, mut files) = (observer.begin(("fetched", "files"), 0), 0_u64, 0);
    let (mut sum, mut waiting) = (Warmed::default(), Vec::new());
    let mut queries: Box<dyn Iterator<Item = WarmQuery> + Send + '_> =
        Box::new(Queries { files: found.files.iter(), rest: None });
    for pause in STAGED_PAUSES_MS.into_iter().map(Some).chain([None]) {
        ask_all(point, queries, |query, warmed| {
            sum.fetched += warmed.fetched;
            if warmed.staged > 0 && pause.is_some() {
                waiting.push(query);
                return;
            }
            sum.failed += warmed.failed;
            sum.staged += warmed.staged;
            sum.inline += warmed.inline;
            (done, files) = (done.saturating_add(query.bytes), files + query.files);
            progress.tell(&|elapsed| line((files, found.files.len()), (done, total), elapsed));
        })?;
        let Some(pause) = pause.filter(|_| !waiting.is_empty()) else { break };
        progress.tell(&|_| "waiting for the metanodes to move new files into the store".into());
        let _ = nix::poll::poll(&mut [], PollTimeout::from(pause)); // nothing announces a pack
        queries = Box::new(std::mem::take(&mut waiting).into_iter());
    }
    Ok(sum)
}

/// Sends several queries at a time, and passes each to `replied` with its reply.
fn ask_all(
    point: &Path,
    queries: impl Iterator<Item = WarmQuery> + Send,
    mut replied: impl FnMut(WarmQuery, Warmed),
) -> Result<()> {
    let queries = Mutex::new(queries);
    let next = || queries.lock().unwrap_or_else(PoisonError::into_inner).next();
    let (told, replies) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..ASKED_AT_ONCE {
            let (told, next) = (told.clone(), &next);
            scope.spawn(move || {
                while let Some(query) = next() {
                    let reply = ask(point, query.ranges.clone());
                    if told.send((query, reply)).is_err() {
                        return; // another query has failed
                    }
                }
            });
        }
        drop(told);
        for (query, reply) in replies {
            replied(query, reply?);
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
        files.extend([file(900, 1000 * MIB), file(901, QUERY_BYTES), file(902, QUERY_BYTES + 1), file(903, 0)]);
        files.push(FoundFile { stored: 40 * MIB, ..file(904, i64::MAX as u64) });
        let all: Vec<WarmQuery> = Queries { files: files.iter(), rest: None }.collect();
        assert!(all.len() < 100 && all.iter().all(|query| query.ranges.len() <= WARM_RANGES_MAX));
        assert_eq!(all.iter().map(|query| query.files).sum::<usize>(), files.len());
        for file in files {
            let ranges = all.iter().flat_map(|query| &query.ranges).filter(|range| range.ino == file.ino);
            let end = ranges.fold(0_u64, |end, range| {
                assert!(range.bytes.start == end && end.is_multiple_of(OBJECT));
                range.bytes.end
            });
            assert_eq!(end, file.bytes, "{file:?}");
        }
        assert!(Queries { files: [].iter(), rest: None }.next().is_none());
    }

    #[test]
    fn the_line_says_files_bytes_rate_and_time_left() {
        let text = line((10, 40), (50 * MIB, 200 * MIB), Duration::from_secs(5));
        assert_eq!(text, "10 of 40 files, 50.0 MiB of 200.0 MiB (25 %), 10.0 MiB/s, 15 s left");
        assert_eq!(line((0, 0), (0, 0), Duration::ZERO), "0 of 0 files, 0 B of 0 B (0 %)");
    }

    #[test]
    fn what_is_in_no_volume_is_refused_by_name() {
        let refused = point_of(&["/proc/self".into()]).unwrap_err();
        assert_eq!(refused.to_string(), "/proc/self is not in a volume of fusefs");
    }
}
