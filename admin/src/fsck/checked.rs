//! Objects that an interrupted `fusefs fsck --read-data` has read: the next check goes on behind them. Each has its key
//! in a file of the user, so the order in which objects come and go does not matter.

use fusefs_types::{ObjectId, cluster::VolumeRecord};
use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, OpenOptions},
    io::Write,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// What was read longer ago is read again: disks decay.
const AGE_SECONDS_MAX: u64 = 7 * 24 * 3600;
/// Longest file: about 4 million objects. What follows is read again after an interruption.
const BYTES_MAX: u64 = 256 << 20;

/// The keys of one volume. Without a place for the file it forgets them.
#[derive(Debug, Default)]
pub struct Checked {
    /// By earlier checks.
    known: BTreeSet<ObjectId>,
    file: Option<(PathBuf, File)>,
    bytes: u64,
}

impl Checked {
    /// What earlier checks of a volume have read, unless everything is to be read again. `now`: in seconds.
    pub fn open(state: Option<&Path>, volume: &VolumeRecord, again: bool, now: u64) -> Checked {
        let name: String = volume.name.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').collect();
        let path = state.map(|dir| dir.join("fsck").join(format!("{}-{name}", volume.id.0)));
        path.and_then(|path| Checked::open_at(&path, again, now)).unwrap_or_default()
    }

    fn open_at(path: &Path, again: bool, now: u64) -> Option<Checked> {
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent()?).ok()?;
        let text = fs::read_to_string(path).unwrap_or_default();
        let (begun, keys) = text.split_once('\n').unwrap_or_default();
        // A beginning in the future is that of a clock that was wrong.
        let age = begun.parse().ok().and_then(|begun: u64| now.checked_sub(begun));
        let young = age.is_some_and(|age| age < AGE_SECONDS_MAX);
        let mut options = OpenOptions::new();
        options.create(true).mode(0o600);
        if young && !again {
            let file = options.append(true).open(path).ok()?;
            // The last line may be cut: the check was killed.
            let known = keys.lines().filter_map(ObjectId::parse).collect();
            return Some(Checked { known, file: Some((path.to_owned(), file)), bytes: text.len() as u64 });
        }
        let mut file = options.write(true).truncate(true).open(path).ok()?;
        writeln!(file, "{now}").ok()?;
        Some(Checked { known: BTreeSet::new(), file: Some((path.to_owned(), file)), bytes: 0 })
    }

    /// Whether an earlier check has found this object whole.
    pub fn has(&self, id: &ObjectId) -> bool {
        self.known.contains(id)
    }

    /// This object is whole.
    pub fn add(&mut self, id: &ObjectId) {
        let line = format!("\n{}", id.key());
        self.bytes += line.len() as u64;
        if let Some((_, file)) = self.file.as_mut().filter(|_| self.bytes < BYTES_MAX) {
            let _ = file.write_all(line.as_bytes()); // then the next check reads it again
        }
    }

    /// The check is complete: the next one begins with the first object.
    pub fn forget(self) {
        if let Some((path, _)) = self.file {
            let _ = fs::remove_file(path); // it grows too old in time
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Incarnation, SessionId};

    #[test]
    fn a_check_goes_on_behind_what_an_interrupted_one_has_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("fsck/1-home");
        let id = |counter| ObjectId { session: SessionId(7), incarnation: Incarnation(1), counter };
        let mut first = Checked::open_at(&path, false, 1000).unwrap();
        (1..=2).for_each(|n| first.add(&id(n)));
        drop(first);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(format!("\n{}", &id(3).key()[..20]).as_bytes()).unwrap(); // killed in the middle
        let known = |again, now| {
            let checked = Checked::open_at(&path, again, now).unwrap();
            [1, 2, 3].map(|n| checked.has(&id(n)))
        };
        assert_eq!(known(false, 2000), [true, true, false]);
        Checked::open_at(&path, false, 2000).unwrap().add(&id(3));
        assert_eq!(known(false, 2000), [true; 3], "behind the cut line");
        assert_eq!(known(false, 1000 + AGE_SECONDS_MAX), [false; 3], "too long ago");
        Checked::open_at(&path, false, 2000).unwrap().add(&id(1));
        assert_eq!(known(true, 2000), [false; 3], "--restart");
        Checked::open_at(&path, false, 2000).unwrap().add(&id(1));
        assert_eq!(known(false, 1000), [false; 3], "begun in the future");
        Checked::open_at(&path, false, 2000).unwrap().forget();
        assert!(!path.exists());
    }
}
