//! Runs the state machine of the kernel's names.

use super::{channel::KernelChannel, name_log::NameLog};
use crate::vfs::{
    VfsSettings,
    handle::OpenTable,
    kernel_cache::{Action, Invalidation, KERNEL_TICKS, KernelNames, TICK, VALIDITY_MAX},
    ns,
};
use fusefs_types::{Clock, Ino};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until, timeout},
};

/// Concurrent invalidations of names. Each may block a thread.
const INVALIDATIONS_MAX: usize = 8;

/// Owns the [`KernelNames`] of a mount, and carries out their actions.
pub(crate) struct NameTracker {
    state: Mutex<(KernelNames, NameLog)>,
    pub(super) channel: Arc<KernelChannel>,
    clock: Arc<dyn Clock>,
    invalidations: Semaphore,
}

impl NameTracker {
    /// Starts with the names that an earlier process has left in the table. Must be called inside a tokio runtime.
    pub(crate) fn restore(settings: &VfsSettings, open: &OpenTable, clock: Arc<dyn Clock>) -> Arc<NameTracker> {
        let (log, inherited) = NameLog::restore(open, ns(settings.entry_validity.saturating_add(KERNEL_TICKS)));
        let mut names = KernelNames::new(settings.entry_validity, settings.inodes);
        names.inherit(inherited, settings.resumed.then(|| clock.boot_ns()));
        Arc::new(NameTracker {
            state: Mutex::new((names, log)),
            channel: Arc::new(KernelChannel::new(settings.resumed)),
            clock,
            invalidations: Semaphore::new(INVALIDATIONS_MAX),
        })
    }

    /// Gives the machine an event and the time. The event must not use the inode cache, whose locks come first.
    pub(crate) fn with<T>(self: &Arc<Self>, event: impl FnOnce(&mut KernelNames, u64) -> T) -> T {
        let mut state = self.state.lock();
        let (names, log) = &mut *state;
        let outcome = event(names, self.clock.boot_ns());
        while let Some(action) = names.next_action() {
            self.perform(action, log);
        }
        outcome
    }

    /// A function that finds the directory of a file's given name, and does not keep the mount alive.
    pub(crate) fn directory_finder(self: &Arc<Self>) -> impl Fn(Ino) -> Option<Ino> + Send + Sync + use<> {
        let tracker = Arc::downgrade(self);
        move |ino| tracker.upgrade()?.with(|names, _| names.files.name(ino)).map(|(dir, _)| dir)
    }

    fn perform(self: &Arc<Self>, action: Action, log: &mut NameLog) {
        let runtime = &self.channel.runtime;
        match action {
            Action::Persist(ino, given) => log.note(ino, given),
            Action::Invalidate(invalidation) => drop(runtime.spawn(self.clone().invalidate(invalidation))),
            Action::StartTicks => drop(runtime.spawn(keep_ticking(Arc::downgrade(self)))),
        }
    }

    async fn invalidate(self: Arc<Self>, invalidation: Invalidation) {
        let turn = timeout(VALIDITY_MAX, self.invalidations.acquire()).await;
        let (kernel, (dir, name)) = (self.channel.now().filter(|_| turn.is_ok()), invalidation.name.clone());
        match &kernel {
            Some(kernel) if invalidation.detaches => kernel.drop_name(dir, name).await,
            Some(kernel) => kernel.expire_name(dir, name).await,
            None => {}
        }
        self.with(|names, _| names.invalidated(invalidation, kernel.is_some()));
    }
}

async fn keep_ticking(tracker: Weak<NameTracker>) {
    loop {
        sleep_until(Instant::now() + TICK).await;
        if !tracker.upgrade().is_some_and(|tracker| tracker.with(|names, now| names.tick(now))) {
            return;
        }
    }
}
