//! Requests in a directory that another mount has removed. They get Stale if a new walk of their path may succeed.

use super::Coherence;
use crate::vfs::{
    Request,
    kernel_cache::{DirName, GRACE},
    request::caller::retries_lookups,
    unexpected,
};
use fusefs_types::{
    FsError, FsResult, Ino, Name,
    hooks::planted,
    ops::{Read, ReadReply},
};
use tokio::time::timeout;

/// How many removed directories above each other are followed to their replacements.
const REMOVED_DEPTH_MAX: usize = 32;

impl Coherence {
    /// The error of a create whose directory is gone.
    pub(crate) fn directory_gone(&self, rq: &Request, dir: Ino) -> FsError {
        if rq.by_handle || !self.names.with(|names, now| names.refuses_removed(rq.pid, dir, now)) {
            return FsError::NotFound;
        }
        self.cache.void_paths();
        FsError::Stale
    }

    /// The error of a link or a rename into this directory that has failed with NotFound. At most 1 RPC.
    pub(crate) async fn source_or_directory_gone(&self, rq: &Request, dir: Ino) -> FsError {
        if !self.may_come_by_name(rq, dir) || planted("retries-only-creates") {
            return FsError::NotFound;
        }
        self.cache.expire(dir);
        match self.cache.attr(dir).await.map(|(attr, _)| attr.nlink) {
            Ok(0) | Err(FsError::NotFound) => self.directory_gone(rq, dir),
            _ => FsError::NotFound,
        }
    }

    /// The error of a lookup whose directory is gone.
    ///
    /// Linux does not repeat `mkdir` and its like if the lookup of their new name fails. They must go on to their
    /// create, which is refused instead. In another PID namespace the caller's system call is unknown, so a lookup is
    /// refused only if its path leads to something by now, and such a call would fail anyway.
    pub(crate) async fn lookup_failed(&self, rq: &Request, dir: Ino, name: &Name) -> FsError {
        let is_refused = self.may_come_by_name(rq, dir)
            && match retries_lookups(rq).await {
                Some(retries) => retries,
                None => self.expire_if_replaced(dir, name).await,
            };
        if is_refused { self.directory_gone(rq, dir) } else { FsError::NotFound }
    }

    /// Fails the listing of a removed directory if its caller may have meant another one, which has replaced it or to
    /// which a link leads by now. OPENDIR costs no RPC, so this is the first request to find out, and Linux does not
    /// repeat it. An empty listing would make `rsync --delete` empty its target.
    pub(crate) async fn check_removed_listing(&self, rq: &Request, dir: Ino) -> FsResult<()> {
        if !self.may_come_by_name(rq, dir) {
            return Ok(());
        }
        let replaced = self.first_replaced_name(dir).await;
        if replaced.is_none() && !self.names.with(|names, now| names.may_follow_stale_link(now)) {
            return Ok(());
        }
        self.cache.void_paths();
        if let Some(replaced) = replaced {
            self.expire_path(replaced).await;
        }
        Err(FsError::Stale)
    }

    /// The first name on the kernel's path to a directory that leads to something else by now. 1 RPC for each name.
    async fn first_replaced_name(&self, dir: Ino) -> Option<DirName> {
        let name_of = |ino: Ino| Some((self.names.with(|names, _| names.directories.of(ino))?, ino));
        let upward = std::iter::successors(name_of(dir), |((parent, _), _)| name_of(*parent));
        let path: Vec<(DirName, Ino)> = upward.take(REMOVED_DEPTH_MAX).collect();
        for ((parent, name), cached) in path.into_iter().rev() {
            if self.find(parent, &name).await.ok()?? != cached {
                return Some((parent, name));
            }
        }
        None
    }

    fn may_come_by_name(&self, rq: &Request, dir: Ino) -> bool {
        !rq.by_handle && self.names.with(|names, now| names.reachable_until(dir, now)).is_some()
    }

    /// Takes the old path from the kernel if the new one has this name. `mkdir -p` follows its failure with a `stat`,
    /// which gets no second refusal.
    async fn expire_if_replaced(&self, dir: Ino, name: &Name) -> bool {
        let Some(replaced) = self.find_replacement(dir, name).await else { return false };
        self.expire_path(replaced).await
    }

    /// Returns whether the transport can make the kernel look this name up again.
    async fn expire_path(&self, replaced: DirName) -> bool {
        let Some(expiry) = self.names.with(|names, _| names.expire_replaced(replaced)) else { return false };
        let _ = timeout(GRACE, expiry.ended.cancelled()).await; // a rename may hold the lock that this needs
        true
    }

    /// The kernel's name of the highest removed directory on the path to `last` in `removed`, if that path exists
    /// again. 2 RPCs for each removed directory.
    async fn find_replacement(&self, mut removed: Ino, last: &Name) -> Option<DirName> {
        let mut below = vec![last.clone()];
        while below.len() <= REMOVED_DEPTH_MAX {
            let (parent, name) = self.names.with(|names, _| names.directories.of(removed))?;
            match self.find(parent, &name).await {
                Err(FsError::NotFound) => {
                    below.push(name);
                    removed = parent;
                }
                found => {
                    let mut ino = found.ok()??;
                    for name in below.iter().rev() {
                        ino = self.find(ino, name).await.ok()??;
                    }
                    return Some((parent, name));
                }
            }
        }
        None
    }

    /// The inode that has a name now. NotFound: the directory is gone.
    async fn find(&self, parent: Ino, name: &Name) -> FsResult<Option<Ino>> {
        match self.cache.meta.read(Read::Lookup { parent, name: name.clone(), lease: false }).await? {
            ReadReply::Entry { entry, .. } => Ok(entry.map(|(ino, _)| ino)),
            _ => Err(unexpected("lookup")),
        }
    }
}
