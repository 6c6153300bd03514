//! Runs the state machine of the kernel's names.

use super::name_log::NameLog;
use crate::vfs::{
    VfsSettings,
    handle::OpenTable,
    kernel_cache::{GivenName, KernelNames},
};
use fusefs_types::{Clock, Ino};
use parking_lot::Mutex;
use std::sync::Arc;

/// The log has the parents of directories by the kernel's numbers, in which the mount's root is 1.
fn with_root(mut given: GivenName, from: Ino, to: Ino) -> GivenName {
    if given.is_directory && given.name.0 == from {
        given.name.0 = to;
    }
    given
}

/// Owns the [`KernelNames`] of a mount, and saves them for the next client process.
pub(crate) struct NameTracker {
    state: Mutex<(KernelNames, NameLog)>,
    clock: Arc<dyn Clock>,
    root: Ino,
}

impl NameTracker {
    /// Starts with the names that an earlier process has left in the table.
    pub(crate) fn restore(settings: &VfsSettings, open: &OpenTable, clock: Arc<dyn Clock>) -> Arc<NameTracker> {
        let (mut names, now) = (KernelNames::new(settings.inodes), clock.boot_ns());
        let (log, inherited) = NameLog::restore(open, now);
        for (ino, given) in inherited {
            names.given.give(ino, with_root(given, Ino::ROOT, settings.root), now);
            names.given.forgotten(ino); // the log does not say whether the kernel still has a file's dentry
        }
        names.given.unsaved.clear();
        Arc::new(NameTracker { state: Mutex::new((names, log)), clock, root: settings.root })
    }

    /// Gives the machine an event and the time. The event must not use the inode cache, whose locks come first.
    pub(super) fn with<T>(&self, event: impl FnOnce(&mut KernelNames, u64) -> T) -> T {
        let (names, log) = &mut *self.state.lock();
        let outcome = event(names, self.clock.boot_ns());
        names.given.unsaved.drain(..).for_each(|(ino, given)| log.note(ino, with_root(given, self.root, Ino::ROOT)));
        outcome
    }

    /// A function that finds the directory of a file's given name, and does not keep the mount alive.
    pub(crate) fn directory_finder(self: &Arc<Self>) -> impl Fn(Ino) -> Option<Ino> + Send + Sync + use<> {
        let tracker = Arc::downgrade(self);
        move |ino| tracker.upgrade()?.with(|names, _| names.given.get(ino).map(|given| given.name.0))
    }
}
