//! What the client expects of each thread whose system call spans several requests.

use super::{DirName, InvalidationProgress};
use fusefs_types::Ino;
use std::collections::HashMap;

/// Further threads get no record, so their calls may fail with ESTALE.
const THREADS_MAX: usize = 4096;

/// A value that counts only before a deadline.
pub(super) struct Expiring<T>(Option<(T, u64)>);

impl<T> Default for Expiring<T> {
    fn default() -> Expiring<T> {
        Expiring(None)
    }
}

impl<T> Expiring<T> {
    pub(crate) fn set(&mut self, value: T, until: u64) {
        self.0 = Some((value, until));
    }

    pub(crate) fn get(&mut self, now: u64) -> Option<&mut T> {
        self.0.take_if(|(_, until)| now >= *until);
        self.0.as_mut().map(|(value, _)| value)
    }

    pub(crate) fn take_if(&mut self, now: u64, is_wanted: impl FnOnce(&mut T) -> bool) -> Option<T> {
        self.get(now)?;
        self.0.take_if(|(value, _)| is_wanted(value)).map(|(value, _)| value)
    }

    pub(crate) fn take(&mut self, now: u64) -> Option<T> {
        self.take_if(now, |_| true)
    }
}

/// The retry of an open, from the ESTALE to the thread's next OPEN.
///
/// A file that other mounts keep replacing may be gone again between the retry's LOOKUP and its OPEN, and there is no
/// third try (rule 3). So the client opens the file at its partition during the lookup, which it can repeat, and holds
/// it. The application then gets a file that had the name at some moment of its call.
pub(crate) struct OpenRetry {
    /// The file that the last lookup has found, and a guard that keeps it open.
    pub(super) held: Option<(Ino, Box<dyn Send + Sync>)>,
    /// The access mode of the first try.
    pub(super) access: i32,
    /// A lookup has found no file.
    pub(super) has_missed: bool,
}

impl OpenRetry {
    /// Whether an open with these flags is this retry, of the file that is held for it.
    pub(crate) fn holds(&self, ino: Ino, flags: i32) -> bool {
        self.access == flags & libc::O_ACCMODE && self.held.as_ref().is_some_and(|(held, _)| *held == ino)
    }
}

/// A rename whose source was refused. Its retry must not be refused for the target, too (rule 3).
pub(super) struct RefusedRename {
    pub source: Ino,
    /// The thread has looked the source up again.
    pub is_repeated: bool,
}

/// What must happen before a retry reaches the end of its path.
pub(super) enum Prerequisite {
    Expiry(InvalidationProgress),
    /// The old dentry of a moved directory is dropped.
    Detach(DirName),
}

/// A rename after which the kernel has the wrong inode under the new name (rule 6).
pub(super) struct MisplacedEntry {
    /// The wrong inode, if it is a directory. A file is recognized by still having the name `from`.
    pub directory: Option<Ino>,
    pub from: DirName,
    pub until: u64,
    pub expiry: Option<InvalidationProgress>,
}

#[derive(Default)]
pub(super) struct ThreadRecord {
    /// The file that the thread was refused. It has looked nothing up since.
    pub refused_file: Option<Ino>,
    /// Directories in which it was refused, each with the end of that name's validity.
    pub refused_directories: Vec<(Ino, u64)>,
    pub open_retry: Expiring<OpenRetry>,
    pub refused_rename: Expiring<RefusedRename>,
    /// With the directory whose lock it needs.
    pub prerequisite: Expiring<(Prerequisite, Ino)>,
    pub misplaced: Expiring<MisplacedEntry>,
}

impl ThreadRecord {
    /// Drops what has expired, and returns whether anything is left.
    fn prune(&mut self, now: u64) -> bool {
        let parts = [
            self.refused_file.is_some(),
            self.refused_directories.iter().any(|(_, until)| now < *until),
            self.open_retry.get(now).is_some(),
            self.refused_rename.get(now).is_some(),
            self.prerequisite.get(now).is_some(),
            self.misplaced.get(now).is_some(),
        ];
        parts.contains(&true)
    }
}

#[derive(Default)]
pub(super) struct Threads(HashMap<u32, ThreadRecord>);

impl Threads {
    pub(crate) fn get(&mut self, thread: u32) -> Option<&mut ThreadRecord> {
        self.0.get_mut(&thread)
    }

    /// The record of a thread, which is made if there is room.
    pub(crate) fn get_or_add(&mut self, thread: u32, now: u64) -> Option<&mut ThreadRecord> {
        if self.0.len() >= THREADS_MAX && !self.0.contains_key(&thread) {
            // These have no deadline. Without one, an open through `/proc` fails once more.
            self.0.values_mut().for_each(|record| record.refused_file = None);
            self.expire(now);
            if self.0.len() >= THREADS_MAX {
                return None;
            }
        }
        Some(self.0.entry(thread).or_default())
    }

    /// Drops what has expired, which releases held files. Returns whether the retry of an open is still expected.
    pub(crate) fn expire(&mut self, now: u64) -> bool {
        self.0.retain(|_, record| record.prune(now));
        self.0.values_mut().any(|record| record.open_retry.get(now).is_some())
    }
}
