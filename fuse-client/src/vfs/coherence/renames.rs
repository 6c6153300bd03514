//! Renames and removals by this mount.

use super::{Coherence, lookups::request_leases};
use crate::vfs::{Request, kernel_cache::DirName, left, request::caller::is_rename};
use fusefs_types::{Ino, hooks::injected, ops::Read};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// See [`Coherence::changing`].
pub(crate) struct OwnChange<'a>(&'a Coherence, DirName);

impl Drop for OwnChange<'_> {
    fn drop(&mut self) {
        self.0.names.with(|names, _| {
            names.given.end_walk(&self.1);
            names.leases.end(&self.1)
        });
    }
}

impl Coherence {
    /// This mount may remove or replace a name until the result is dropped, which ends the lease on it.
    pub(crate) fn changing(&self, name: DirName) -> OwnChange<'_> {
        OwnChange(self, name)
    }

    /// This mount has removed a name.
    pub(crate) fn removed(&self, name: &DirName) {
        self.names.with(|names, _| names.given.take_at(name));
    }

    /// This mount has renamed a name. The kernel's dentry keeps its validity when it moves, so the new name needs a
    /// lease before the reply: 1 RPC if a validity is left, or else a wait for its end.
    pub(crate) async fn renamed(&self, from: OwnChange<'_>, to: OwnChange<'_>, is_exchange: bool) {
        let (old, new) = (from.1.clone(), to.1.clone());
        drop((from, to));
        let ends = self.names.with(|names, now| {
            names.given.renamed(&old, &new, is_exchange, now);
            [names.leases.end(&old), names.leases.end(&new)]
        });
        self.cover(&new, ends[0]).await;
        if is_exchange {
            self.cover(&old, ends[1]).await;
        }
    }

    async fn cover(&self, name: &DirName, trusted_until: u64) {
        let until = trusted_until.max(self.inherited_until);
        let wait = left(until, self.cache.now());
        if wait.is_zero() || injected("moves-validities") {
            return;
        }
        let end = Instant::now() + wait;
        let request = self.names.with(|names, now| {
            let ino = names.given.at(name).filter(|_| trusted_until == until)?;
            names.leases.moved(name, ino, until, now)
        });
        if let Some(request) = request {
            let _ = timeout_at(end, request_leases(&*self.cache.meta, &self.names, request)).await;
        }
        if !self.names.with(|names, _| names.leases.covers(name, until)) {
            sleep_until(end).await;
        }
    }

    /// How long the kernel may keep the attributes of a GETATTR or LOOKUP that are valid for `ttl`.
    ///
    /// A rename that waits for a delegate must not hold the kernel's rename lock, which covers the whole mount. Linux
    /// checks the permission for both directories before it takes that lock. So it may not cache the attributes of a
    /// directory that another session holds, and the rename waits in [`Coherence::recall_before_rename`].
    pub(crate) fn query_ttl(&self, ino: Ino, ttl: Duration) -> Duration {
        if self.cache.meta.is_delegated_elsewhere(ino) { Duration::ZERO } else { ttl }
    }

    /// 1 RPC if the caller renames and another session holds the directory, which is then recalled.
    /// A rename still waits under the kernel's rename lock if it moves such a directory itself, or if the client
    /// cannot see its process, as in Kubernetes.
    pub(crate) async fn recall_before_rename(&self, rq: &Request, ino: Ino) {
        let meta = &self.cache.meta;
        let is_held = meta.is_delegated_elsewhere(ino) && !injected("recalls-under-the-rename-lock");
        if is_held && is_rename(rq).await == Some(true) {
            // The rename meets any error again.
            let _ = meta.read(Read::ReadDir { ino, after: 0, limit: 1, plus: false }).await;
        }
    }
}
