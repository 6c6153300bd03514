//! A lock that comes from another mount shows all that its previous holder did (PROTOCOL 38).
//!
//! The client discards what it cached before the release, and refreshes the kernel's attributes of open files. The
//! grant then waits until the kernel's names have expired. Only the first of a series of handovers has to wait.

use super::{Coherence, KernelCaches};
use crate::vfs::{kernel_cache::KERNEL_TICKS, left, ns};
use fusefs_types::{Attr, Ino};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How long a handover waits for the kernel to apply a size that it got before locks began to pass.
const LANDING: Duration = Duration::from_millis(25);

impl Coherence {
    /// The kernel gets attributes that are valid until then. Returns how long it may keep them.
    pub(crate) fn attr_ttl(&self, ino: Ino, until: u64) -> Duration {
        let (is_open, now) = (self.open.has_handle(ino), self.cache.now());
        let is_kept = self.pages(ino, |pages| {
            let is_withheld =
                is_open && pages.validity.settle(now) && self.names.with(|names, _| names.is_uncached(now));
            if !is_withheld {
                pages.validity.keep(until);
            }
            !is_withheld
        });
        // A concurrent handover either revokes them or is seen here.
        if is_kept != Some(false) && until > self.cache.attr_horizon(now) { left(until, now) } else { Duration::ZERO }
    }

    /// A lock that was requested at `sent` is granted with these attributes, and no other session had released one on
    /// the file for `quiet`. Returns when no cache has anything from before that release.
    pub(crate) async fn lock_granted(&self, attr: &Attr, sent: u64, quiet: Duration) {
        let settings = &self.cache.settings;
        if quiet < settings.attr_validity.max(settings.entry_validity).saturating_add(KERNEL_TICKS) {
            self.hand_over(attr.ino, self.cache.now().saturating_sub(ns(quiet))).await;
        }
        self.cache.learn_attr(attr, sent);
        self.before_lock(attr).await;
    }

    async fn hand_over(&self, locked: Ino, released: u64) {
        self.cache.void_before(released);
        self.names.with(|names, now| names.stop_caching(now));
        let Some(kernel) = self.channel.get().await else { return };
        self.revoke_attrs(&*kernel, locked).await;
        let wait = self.names.with(|names, now| names.handover_wait(released, now));
        if !wait.is_zero() {
            sleep_until(Instant::now() + wait).await;
        }
    }

    /// A lookup brings new attributes, but an open file needs none.
    async fn revoke_attrs(&self, kernel: &dyn KernelCaches, locked: Ino) {
        let _turn = self.handover.lock().await;
        let (mut others, now) = (self.open.inodes(), self.cache.now());
        others.retain(|ino| *ino != locked);
        if others.iter().any(|ino| self.pages(*ino, |pages| pages.validity.may_be_landing(now)) == Some(true)) {
            sleep_until(Instant::now() + LANDING).await;
        }
        let expired = now.saturating_sub(ns(KERNEL_TICKS));
        for ino in others {
            if self.pages(ino, |pages| pages.validity.revoke(expired)) != Some(false) {
                kernel.inval_attr(ino).await;
            }
        }
    }
}
