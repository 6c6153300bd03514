//! Directories that another mount has removed while the kernel trusts their names.
//!
//! A lookup or a create in such a directory fails, although a new directory may have the name by now. The call would
//! fail anyway, so it gets ESTALE, and Linux walks its path again. A process whose working directory it is repeats the
//! same request, which then gets ENOENT. So each thread is refused only once for each directory (rule 3).

use super::{KernelNames, WALK_TIMEOUT};
use crate::vfs::ns;
use fusefs_types::{Ino, hooks::planted};

/// Directories for which one thread is refused within a validity.
const REFUSALS_MAX: usize = 64;

impl KernelNames {
    /// Whether a request gets ESTALE instead of ENOENT because its directory is gone.
    pub(crate) fn refuses_removed(&mut self, thread: u32, dir: Ino, now: u64) -> bool {
        !self.is_retrying(thread, now) && self.spend_retry(thread, dir, now) && !planted("trusts-removed-directories")
    }

    /// Notes that a thread's call in this directory gets ESTALE. Returns whether it is the first, and the kernel may
    /// have come by a cached name of the directory.
    pub(super) fn spend_retry(&mut self, thread: u32, dir: Ino, now: u64) -> bool {
        let until = self.directories.trusted_until(dir).map_or(0, |until| until.saturating_add(ns(WALK_TIMEOUT)));
        if now >= until || self.validity == 0 || !self.has_kernel {
            return false;
        }
        let Some(record) = self.threads.get_or_add(thread, now) else { return false };
        let refused = &mut record.refused_directories;
        refused.retain(|(_, until)| now < *until);
        let is_first = refused.len() < REFUSALS_MAX && refused.iter().all(|(known, _)| *known != dir);
        if is_first {
            refused.push((dir, until));
        }
        is_first
    }
}
