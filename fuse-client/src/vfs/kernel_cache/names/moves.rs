//! Inodes that a lookup finds under a new name, because another mount has moved them.
//!
//! If that happens between the two lookups of a rename, Linux takes the names for hard links and reports success (rule
//! 6), so two mounts would claim one job. The second lookup therefore fails with ESTALE, and Linux walks both paths
//! again. Where the caller's system call is unknown, so does any lookup that looks the same. For thread 0 this is
//! not exact: the refusal of one thread passes for that of all.
//!
//! The old dentry of a moved directory is dropped during the retry of a rename (rule 7). It is not dropped sooner,
//! because that detaches the mounts below it, and any other lookup moves the dentry by itself. That rename fails with
//! ESTALE if a process here uses the directory, and with `--no-keeper`, where the client cannot drop a dentry.

use super::{DirName, KernelNames, RETRY_TIMEOUT, STEP_TIMEOUT};
use crate::vfs::ns;
use fusefs_types::{Attr, FileKind, Ino, hooks::injected};
use tokio_util::sync::CancellationToken;

/// What the client expects of a thread whose system call is retried.
#[derive(Default)]
pub(super) struct ThreadRecord {
    /// When it was last refused. Its retry walks no name that was given before.
    refused: u64,
    /// The moved directory that it has last found, and when.
    moved: Option<(Detach, u64)>,
    /// When it last began to detach one.
    detached: u64,
}

/// The old dentry of a moved directory.
#[derive(Clone)]
pub(crate) struct Detach {
    pub ino: Ino,
    pub old: DirName,
    /// The notification was sent before.
    pub has_begun: bool,
    /// Set when it has ended.
    pub ended: CancellationToken,
}

/// A lookup that may be the second one of a rename.
pub(crate) struct Suspicion {
    pub source: DirName,
    /// The source may be another hard link.
    pub has_links: bool,
}

impl KernelNames {
    /// Whether a lookup that came at `began` may have found the source of its own rename.
    pub(crate) fn suspect(&self, thread: u32, attr: &Attr, found: &DirName, began: u64) -> Option<Suspicion> {
        let old = self.given.get(attr.ino).filter(|old| old.name != *found && !injected("moved-files-look-linked"))?;
        let refused = self.threads.peek(&thread).map_or(0, |record| record.refused);
        let is_walked = old.until > refused && began < old.until.saturating_add(ns(STEP_TIMEOUT));
        let is_directory = attr.kind == FileKind::Directory;
        // Between two parents, the kernel refuses a directory by itself.
        (is_walked && (!is_directory || old.name.0 == found.0))
            .then(|| Suspicion { source: old.name.clone(), has_links: !is_directory && attr.nlink > 1 })
    }

    /// That lookup gets ESTALE. If it is a revalidation, the one that follows has to be refused too (rule 4).
    pub(crate) fn refuse(&mut self, thread: u32, found: &DirName, now: u64) {
        if self.given.at(found).is_none() || injected("refuses-only-revalidations") {
            self.threads.get_or_insert_mut(thread, ThreadRecord::default).refused = now;
        }
        self.given.drop_dentry(found);
    }

    /// A thread has found a directory. If the kernel has it in another parent, this returns whether
    /// the thread has just detached another one.
    pub(crate) fn note_moved(&mut self, thread: u32, ino: Ino, parent: Ino, now: u64) -> Option<bool> {
        let old = self.given.outside(ino, parent).filter(|_| !injected("keeps-moved-directories"))?;
        self.given.drop_dentry(&old);
        let record = self.threads.get_or_insert_mut(thread, ThreadRecord::default);
        record.moved = Some((Detach { ino, old, has_begun: false, ended: CancellationToken::new() }, now));
        Some(record.detached > 0 && now < record.detached.saturating_add(ns(RETRY_TIMEOUT)))
    }

    /// The moved directory that a thread has found last, while its call may be retried.
    pub(crate) fn moved_directory(&self, thread: u32, now: u64) -> Option<Ino> {
        let (detach, found) = self.threads.peek(&thread)?.moved.as_ref()?;
        (now < found.saturating_add(ns(RETRY_TIMEOUT))).then_some(detach.ino)
    }

    /// What such a thread waits for in a lookup, unless it holds the lock that this needs (rule 5).
    pub(crate) fn detach(&mut self, thread: u32, ino: Ino, found: &DirName, now: u64) -> Option<Detach> {
        let record = self.threads.get_mut(&thread)?;
        record.moved.take_if(|(detach, _)| detach.ended.is_cancelled() || self.given.at(&detach.old).is_some());
        // The kernel revalidates a dentry that it has without a lock.
        let locked = (self.given.at(found) != Some(ino)).then_some(found.0);
        let (detach, _) = record.moved.as_mut().filter(|(detach, _)| Some(detach.old.0) != locked)?;
        record.detached = now;
        Some(Detach { has_begun: std::mem::replace(&mut detach.has_begun, true), ..detach.clone() })
    }
}
