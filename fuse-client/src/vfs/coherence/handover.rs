//! A lock that comes from another mount shows all that its previous holder did (PROTOCOL 38).
//!
//! The client discards what it cached before the release. Open files are not looked up again, so it fetches their
//! attributes and refreshes the kernel for those that have changed, as an open does. It must not invalidate the others:
//! the kernel would discard a size that is in flight.
//!
//! The root, open directories and those with a trusted name are not looked up either, so their attributes are
//! invalidated. Those of a working directory are not, because the kernel does not report it.

use super::{CYCLE_TIMEOUT, Coherence, KernelCaches};
use crate::vfs::{cache::fetch_attrs, kernel_cache::KERNEL_TICKS, left, ns};
use fusefs_data_path::Deadline;
use fusefs_types::{Attr, Ino, hooks::injected};
use std::time::Duration;

impl Coherence {
    /// How long the kernel may keep attributes that are valid until then.
    pub(crate) fn attr_ttl(&self, until: u64) -> Duration {
        let now = self.cache.now();
        if until > self.cache.attr_horizon(now) { left(until, now) } else { Duration::ZERO }
    }

    /// A lock that was requested at `sent` is granted with these attributes, and no other session had released one on
    /// the file for `quiet`. Returns when no cache has anything from before that release.
    pub(crate) async fn lock_granted(&self, attr: &Attr, sent: u64, quiet: Duration) {
        if quiet < self.cache.settings.attr_validity.saturating_add(KERNEL_TICKS) {
            self.hand_over(attr.ino, self.cache.now().saturating_sub(ns(quiet))).await;
        }
        self.cache.learn_attr(attr, sent);
        self.before_lock(attr).await;
    }

    async fn hand_over(&self, locked: Ino, released: u64) {
        self.cache.void_before(released);
        let Some(kernel) = self.channel.get().await else { return };
        self.revalidate_open_files(&*kernel, locked).await;
        let trusted = self.names.with(|names, now| names.leases.trusted(now));
        for dir in self.ghosts.open_directories().into_iter().chain(trusted).chain([self.cache.settings.root]) {
            kernel.inval_attr(dir).await;
        }
    }

    /// 1 RPC per 64 open files, apart from the locked one.
    async fn revalidate_open_files(&self, kernel: &dyn KernelCaches, locked: Ino) {
        let (cache, mut files) = (&*self.cache, self.open.inodes());
        files.retain(|ino| *ino != locked && !injected("handovers-keep-sizes"));
        let (sent, deadline) = (cache.now(), Deadline::after(Some(CYCLE_TIMEOUT)));
        let expired = files.iter().copied().filter(|ino| cache.known_attr(*ino, sent).is_none()).collect();
        let fetched = fetch_attrs(&*cache.meta, expired, &deadline).await;
        let mut current = Vec::with_capacity(files.len());
        for ino in files {
            current.push(match fetched.get(&ino) {
                Some(attr) => Ok(cache.learn_attr(attr, sent)),
                None => deadline.wait(cache.attr(ino)).await.and_then(Result::ok).map(|(attr, _)| attr).ok_or(ino),
            });
        }
        for file in current {
            match file {
                Ok(attr) => self.revalidate(&attr).await,
                // Its partition is slow or down. That may delay the next use of this file, but not the lock.
                Err(ino) => kernel.inval_attr(ino).await,
            }
        }
    }
}
