//! Renames and removals by this mount.

use super::Coherence;
use crate::vfs::{
    Request,
    kernel_cache::{DirName, NameChange},
    request::caller::changes_names,
};
use fusefs_types::{FsError, FsResult, Ino, Name, hooks::planted, ops::Read};
use std::time::Duration;

/// See [`Coherence::removing`].
pub(crate) struct OwnRemoval<'a>(&'a Coherence, DirName);

impl Drop for OwnRemoval<'_> {
    fn drop(&mut self) {
        self.0.names.with(|names, _| names.end_removal(&self.1));
    }
}

impl Coherence {
    /// This mount is unlinking or renaming a name until the result is dropped.
    pub(crate) fn removing(&self, dir: Ino, name: &Name) -> OwnRemoval<'_> {
        self.names.with(|names, _| names.begin_removal((dir, name.clone())));
        OwnRemoval(self, (dir, name.clone()))
    }

    /// The partition has renamed an inode, and the second one had the new name. 0 RPCs.
    pub(crate) async fn renamed(
        &self,
        rq: &Request,
        inodes: (Ino, Option<Ino>),
        from: DirName,
        to: DirName,
        exchange: bool,
    ) {
        let (ino, kind) = (inodes.0, self.cache.inodes.newest(inodes.0).map(|attr| attr.kind));
        let (is_misplaced, directory) = self.names.with(|names, _| {
            (names.is_misplaced(ino, kind, &from), names.directories.at(from.0, &from.1).filter(|known| *known != ino))
        });
        if let Some(kernel) = self.channel.now().filter(|_| is_misplaced && !rq.by_handle) {
            if let Some(wrong) = directory {
                kernel.inval_attr(wrong).await; // so that a path through it sends a GETATTR
            }
            self.names.with(|names, now| names.misplace(rq.pid, directory, from.clone(), to.clone(), now));
        }
        self.names.with(|names, now| names.renamed(inodes, &from, &to, exchange, now));
    }

    /// Stale, once, if this thread's rename has put the inode under a wrong name.
    pub(crate) fn refuse_if_misplaced(&self, rq: &Request, ino: Ino) -> FsResult<()> {
        let is_open = || self.open.has_handle(ino) || self.ghosts.is_open(ino);
        let is_refused = self.names.with(|names, now| names.refuses_misplaced(rq.pid, ino, is_open, now));
        if is_refused { Err(FsError::Stale) } else { Ok(()) }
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
        let is_held = meta.is_delegated_elsewhere(ino) && !planted("recalls-under-the-rename-lock");
        if is_held && changes_names(rq).await == Some(NameChange::Rename) {
            // The rename meets any error again.
            let _ = meta.read(Read::ReadDir { ino, after: 0, limit: 1, plus: false }).await;
        }
    }
}
