//! A lock that comes from another mount shows all that its previous holder did (PROTOCOL 38).
//!
//! The client discards what it cached before the release. It cannot make the kernel do that for names: invalidating one
//! needs the directory's lock, and detaches mounts below it on older kernels. So the grant waits until the kernel's
//! names have expired, and the kernel gets no more to keep while locks go back and forth. Only the first one waits.

use super::{KernelCaches, Vfs, kernel_attrs::KernelAttrs, left, ns};
use fusefs_types::Ino;
use std::{
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// The kernel keeps no names for this long after a handover.
const UNCACHED: Duration = Duration::from_secs(30);
/// The kernel rounds a validity up to its timer ticks, which are up to 10 ms long.
pub(super) const KERNEL_TICKS: Duration = Duration::from_millis(25);
/// How long a handover waits for the kernel to apply a size that it got before locks began to pass.
const LANDING: Duration = Duration::from_millis(25);
/// A grant does not wait for names with a longer validity than this.
pub(super) const VALIDITY_MAX: Duration = Duration::from_secs(2);

/// Times are CLOCK_BOOTTIME nanoseconds.
#[derive(Default)]
pub(super) struct Handovers {
    /// Cached names that expire by this time were read before a release.
    names_void: AtomicU64,
    /// The same for attributes.
    attrs_void: AtomicU64,
    /// The kernel gets no name to keep before this time.
    uncached_until: AtomicU64,
    /// All names that the kernel keeps expire by this time.
    kernel_until: AtomicU64,
    /// Held while attributes are invalidated: a grant must not overtake a message on which it relies.
    revoking: tokio::sync::Mutex<()>,
}

impl Handovers {
    /// `kernel_until`: when the names expire that an earlier client process gave to the kernel.
    pub(super) fn new(kernel_until: u64) -> Handovers {
        Handovers { kernel_until: AtomicU64::new(kernel_until), ..Handovers::default() }
    }

    /// The time that a cached name must outlast to be used now.
    pub(super) fn name_horizon(&self, now: u64) -> u64 {
        now.max(self.names_void.load(SeqCst))
    }

    /// The same for attributes.
    pub(super) fn attr_horizon(&self, now: u64) -> u64 {
        now.max(self.attrs_void.load(SeqCst))
    }

    /// A lock has come from another mount, or is about to.
    pub(super) fn stop_kernel_caching(&self, now: u64) {
        self.uncached_until.fetch_max(now.saturating_add(ns(UNCACHED)), SeqCst);
    }

    fn is_uncached(&self, now: u64) -> bool {
        now < self.uncached_until.load(SeqCst)
    }

    /// How long the kernel may keep a name that is valid until then.
    pub(super) fn name_ttl(&self, until: u64, now: u64) -> Duration {
        if self.is_uncached(now) {
            return Duration::ZERO;
        }
        // A concurrent handover either waits for this name or is seen by the second check.
        self.kernel_until.fetch_max(until, SeqCst);
        if self.is_uncached(now) { Duration::ZERO } else { left(until, now) }
    }
}

impl Vfs {
    /// The kernel gets attributes that are valid until then. Returns how long it may keep them.
    pub(super) fn give_attr(&self, ino: Ino, until: u64) -> Duration {
        let (is_open, now) = (self.open.has_handle(ino), self.now());
        let give = |attrs: &mut KernelAttrs| {
            let is_withheld = is_open && attrs.settle(now) && self.handovers.is_uncached(now);
            if !is_withheld {
                attrs.keep(until);
            }
            !is_withheld
        };
        let is_kept = self.inodes.with_kernel_attrs(ino, give) != Some(false);
        // A concurrent handover either revokes them or is seen here.
        if is_kept && until > self.handovers.attr_horizon(now) { left(until, now) } else { Duration::ZERO }
    }

    /// A lookup brings new attributes, but an open file needs none.
    async fn revoke_attrs(&self, kernel: &dyn KernelCaches, locked: Ino) {
        let _turn = self.handovers.revoking.lock().await;
        let (mut others, now) = (self.open.inodes(), self.now());
        others.retain(|ino| *ino != locked);
        if others.iter().any(|ino| self.inodes.with_kernel_attrs(*ino, |x| x.may_be_landing(now)) == Some(true)) {
            sleep_until(Instant::now() + LANDING).await;
        }
        let expired = now.saturating_sub(ns(KERNEL_TICKS));
        for ino in others {
            if self.inodes.with_kernel_attrs(ino, |attrs| attrs.revoke(expired)) != Some(false) {
                kernel.inval_attr(ino).await;
            }
        }
    }

    /// A lock on `locked` was granted, and no other session had given up one there for `quiet`. Returns when no cache
    /// has anything from before that. 0 RPCs, and nothing at all if that is longer ago than the validities.
    pub(super) async fn take_over_lock(&self, locked: Ino, quiet: Duration) {
        let (handovers, settings) = (&self.handovers, &self.settings);
        if quiet >= settings.attr_validity.max(settings.entry_validity).saturating_add(KERNEL_TICKS) {
            return;
        }
        let now = self.now();
        let released = now.saturating_sub(ns(quiet));
        handovers.names_void.fetch_max(self.entry_until(released), SeqCst);
        handovers.attrs_void.fetch_max(self.attr_until(released), SeqCst);
        handovers.stop_kernel_caching(now);
        let Some(kernel) = self.locks.kernel().await else { return };
        self.revoke_attrs(&*kernel, locked).await;
        if settings.entry_validity <= VALIDITY_MAX {
            let expired = handovers.kernel_until.load(SeqCst).min(self.entry_until(released));
            let wait = left(expired.saturating_add(ns(KERNEL_TICKS)), self.now());
            if !wait.is_zero() {
                sleep_until(Instant::now() + wait).await;
            }
        }
    }
}
