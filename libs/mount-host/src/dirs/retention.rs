//! Parked journals hold data that is nowhere else, and up to 256 MiB of disk each by default. With `--keep-parked`, a
//! supervisor removes them after a number of days, and says so.
//!
//! Days are counted, not computed: a supervisor must see each of them. So a clock that jumps by years adds one day.

use super::{
    paths,
    places::{self, DAYS},
};
use fusefs_data_path::journal::inspect;
use std::{
    fs,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, SystemTime},
};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// Between two looks of one mount.
pub const LOOK_MS: u64 = 3_600_000;

/// Days that a journal has been parked.
pub fn days(dir: &Path) -> u32 {
    fs::read_to_string(dir.join(DAYS)).ok().and_then(|t| t.trim().parse().ok()).unwrap_or(0)
}

/// Runs [`look`] on a thread of its own: a directory may lie on a disk that does not respond.
pub fn look_aside(keep: u32) {
    static LOOKING: AtomicBool = AtomicBool::new(false);
    if LOOKING.swap(true, Ordering::AcqRel) {
        return;
    }
    let work = move || {
        look(keep);
        LOOKING.store(false, Ordering::Release);
    };
    if std::thread::Builder::new().name("parked".into()).spawn(work).is_err() {
        LOOKING.store(false, Ordering::Release); // the next hour will do
    }
}

/// Counts a day for every parked journal of this user, once a day, and removes those that have been parked for `keep`
/// days; 0 keeps them for ever.
fn look(keep: u32) {
    for dir in places::journals().into_iter().filter(|d| places::is_parked(d)) {
        if let Err(error) = count(&dir) {
            tracing::warn!(%error, dir = %dir.display(), "the days of a journal cannot be counted; it stays");
            continue;
        }
        let days = days(&dir);
        if keep > 0 && days >= keep {
            let Ok(Some(_claim)) = paths::lock(&dir) else { continue }; // a mount writes it to its volume
            let pending = places::open(&dir).ok().and_then(|files| inspect(&files).ok());
            let bytes = pending.map_or(0, |s| s.files.iter().map(|f| f.bytes).sum::<u64>());
            eprintln!(
                "fusefs: removing {}, which was parked {days} days ago with {bytes} bytes that are not in a volume \
                 (--keep-parked)",
                dir.display()
            );
            places::remove_journal(&dir);
        }
    }
}

/// Counts a day if the last one was counted a day ago. If that is in the future, the clock was wrong: the time is set
/// to now, and no day is counted.
fn count(dir: &Path) -> std::io::Result<()> {
    let file = dir.join(DAYS);
    let counted = match fs::metadata(&file).and_then(|m| m.modified()) {
        Ok(at) => at,
        Err(_) => return fs::write(&file, "0"),
    };
    match SystemTime::elapsed(&counted) {
        Ok(age) if age < DAY => Ok(()),
        Ok(_) => fs::write(&file, (days(dir) + 1).to_string()),
        Err(_) => fs::write(&file, days(dir).to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_counts_once_whatever_the_clock_says() {
        let dir = tempfile::tempdir().unwrap();
        let at = |age: i64| {
            let file = fs::File::options().write(true).open(dir.path().join(DAYS)).unwrap();
            let now = file.metadata().unwrap().modified().unwrap();
            let day = DAY.as_secs() as i64;
            let moved = if age < 0 { now + Duration::from_secs((-age * day) as u64) } else { now - DAY * age as u32 };
            file.set_modified(moved).unwrap();
        };
        count(dir.path()).unwrap();
        count(dir.path()).unwrap();
        assert_eq!(days(dir.path()), 0);
        at(1);
        count(dir.path()).unwrap();
        count(dir.path()).unwrap();
        assert_eq!(days(dir.path()), 1);
        // Ten years at once are one day, and the way back is none.
        for (age, want) in [(3650, 2), (-3650, 2)] {
            at(age);
            count(dir.path()).unwrap();
            count(dir.path()).unwrap();
            assert_eq!(days(dir.path()), want);
        }
    }
}
