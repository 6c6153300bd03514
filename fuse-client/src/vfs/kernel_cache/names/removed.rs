//! Directories that another mount has removed while the kernel trusts their names.
//!
//! A lookup or a create in such a directory fails, although a new directory may have the name by now. The call would
//! fail anyway, so it gets ESTALE, and Linux walks its path again. A process whose working directory it is repeats the
//! same request, which then gets ENOENT. So each thread is refused only once for each directory (rule 3).

use super::{DirName, InvalidationProgress, KernelNames, WALK_TIMEOUT};
use crate::vfs::ns;
use fusefs_types::{Ino, hooks::planted};

/// How many of a thread's latest refusals are remembered. Only the call under way depends on its record, but thread 0
/// stands for many callers.
const REFUSALS_MAX: usize = 64;

impl KernelNames {
    /// Whether a request gets ESTALE instead of ENOENT because its directory is gone.
    pub(crate) fn refuses_removed(&mut self, thread: u32, dir: Ino, now: u64) -> bool {
        !self.is_retrying(thread, now) && self.spend_retry(thread, dir, now) && !planted("trusts-removed-directories")
    }

    /// Until when requests can come by a cached name of a directory. None: that time is over.
    pub(crate) fn reachable_until(&self, dir: Ino, now: u64) -> Option<u64> {
        let until = self.directories.trusted_until(dir)?.saturating_add(ns(WALK_TIMEOUT));
        (now < until && self.validity != 0 && self.has_kernel).then_some(until)
    }

    /// Whether a path may have led through a cached symbolic link, which another mount may have switched.
    pub(crate) fn may_follow_stale_link(&self, now: u64) -> bool {
        self.links_trusted_until != 0 && now < self.links_trusted_until.saturating_add(ns(WALK_TIMEOUT))
    }

    /// Has the kernel look up the name of a directory that was replaced. None: the transport cannot do that.
    pub(crate) fn expire_replaced(&mut self, name: DirName) -> Option<InvalidationProgress> {
        if planted("retries-only-known-calls") { None } else { self.invalidate(name, false, None) }
    }

    /// Notes that a thread's call in this directory gets ESTALE. Returns whether it is the first, and the kernel may
    /// have come by a cached name of the directory.
    pub(super) fn spend_retry(&mut self, thread: u32, dir: Ino, now: u64) -> bool {
        let Some(until) = self.reachable_until(dir, now) else { return false };
        let Some(record) = self.threads.get_or_add(thread, now) else { return false };
        let refused = &mut record.refused_directories;
        refused.retain(|(_, until)| now < *until);
        let is_first = refused.iter().all(|(known, _)| *known != dir);
        if is_first {
            if refused.len() == REFUSALS_MAX {
                refused.remove(0);
            }
            refused.push((dir, until));
        }
        is_first
    }
}
