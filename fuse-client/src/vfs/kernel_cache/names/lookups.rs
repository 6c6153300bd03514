//! Lookups and listings that find an inode under another name than the kernel has.
//!
//! The kernel learns the new name of a moved file after the old one has expired. A call that has already walked the old
//! name would take the two for hard links, and a rename between them would let two mounts claim one job (rule 6). So
//! the lookup that finds the new name fails once with ESTALE, and Linux walks all paths of the call again.
//!
//! The old dentry of a moved directory is dropped during the retry of a rename (rule 7). It is not dropped sooner,
//! because that detaches the mounts below it, and any other lookup moves the dentry by itself. That rename fails with
//! ESTALE if a process here uses the directory, or if the client does not know the old dentry, as after a restart. It
//! also fails if source and target have both moved, because Linux retries only once, and with `--no-keeper`, where
//! the client cannot drop a dentry.

use super::{
    CallOrigin, DirName, GRACE, InvalidationProgress, KERNEL_TICKS, KernelNames, NameChange, RETRY_TIMEOUT,
    WALK_TIMEOUT,
    threads::{OpenRetry, Prerequisite, RefusedRename},
};
use crate::vfs::ns;
use fusefs_types::{Attr, FileKind, Ino, Name, hooks::planted};

/// What a lookup does that has found a moved file.
pub(crate) enum MovedVerdict {
    /// Fail with ESTALE.
    Refuse,
    /// Reply without a validity: the caller holds the lock that the expiry of the old name needs.
    Untrusted,
    /// Reply when the old name has expired.
    AwaitExpiry,
}

impl KernelNames {
    /// A thread looks a name up, so it is walking a path. Returns whether that is the retry of an open.
    pub(crate) fn begin_lookup(&mut self, thread: u32, parent: Ino, name: &[u8], now: u64) -> bool {
        if thread == 0 {
            self.lost.looked_up(parent, name, now);
        }
        let Some(record) = self.threads.get(thread) else { return false };
        record.refused_file = None;
        record.misplaced.take_if(now, |entry| entry.expiry.as_ref().is_some_and(|expiry| expiry.ended.is_cancelled()));
        record.open_retry.get(now).is_some()
    }

    /// The lookup has found no such name. The second lookup of a retry (rule 4) may still find a new file.
    pub(crate) fn missed(&mut self, thread: u32, parent: Ino, name: &[u8], now: u64) {
        let is_last = |retry: &mut OpenRetry| {
            retry.held = None;
            std::mem::replace(&mut retry.has_missed, true)
        };
        if let Some(record) = self.threads.get(thread) {
            record.open_retry.take_if(now, is_last); // no OPEN follows
        }
        self.lost.missed(thread, parent, name, now);
    }

    /// The lookup replies with this inode.
    pub(crate) fn found(&mut self, thread: u32, ino: Ino, now: u64) {
        self.lost.found_by(thread, ino, now);
    }

    /// Makes this the trusted name of a file with several links. False: it is a surplus link.
    pub(crate) fn claim(&mut self, ino: Ino, name: (Ino, &Name), now: u64) -> bool {
        let (since, until) = (self.resolved_since(now).saturating_sub(ns(KERNEL_TICKS + GRACE)), self.valid_until(now));
        self.files.claim(ino, name, since, until) || planted("trusts-all-links")
    }

    /// A lookup of thread 0 has found a file, which may be the retry of a refused open.
    pub(crate) fn found_by_thread_0(&mut self, ino: Ino) {
        self.lost.found(ino);
    }

    /// The trusted name of a file that was found by another link, and the end of its validity, if that name is lost.
    pub(crate) fn lost_link(&mut self, ino: Ino, found: (Ino, &Name), now: u64) -> Option<(DirName, u64)> {
        let since = self.resolved_since(now).saturating_sub(ns(GRACE));
        let (old, until) = self.files.trusted_other(ino, found, since)?;
        (self.lost.name(ino, now).as_ref() == Some(&old)).then(|| (old, until.saturating_add(ns(GRACE))))
    }

    /// Another name of a file with one link that the kernel may still trust, and until when. It counts as lost.
    pub(crate) fn moved_from(&mut self, attr: &Attr, found: (Ino, &Name), now: u64) -> Option<(DirName, u64)> {
        if attr.kind != FileKind::Regular || attr.nlink != 1 || self.validity == 0 || planted("keeps-moved-files") {
            return None;
        }
        let since = self.resolved_since(now).saturating_sub(ns(KERNEL_TICKS));
        let (old, until) = self.files.trusted_other(attr.ino, found, since)?;
        self.lost.note(None, attr.ino, old.clone(), now);
        Some((old, until))
    }

    /// A thread has found this inode. Returns whether it is the target of a rename that the thread is retrying.
    pub(crate) fn is_target_of_retry(&mut self, thread: u32, ino: Ino, now: u64) -> bool {
        let Some(rename) = self.threads.get(thread).and_then(|record| record.refused_rename.get(now)) else {
            return false;
        };
        rename.is_repeated |= rename.source == ino;
        rename.is_repeated && rename.source != ino
    }

    /// Decides about a lookup that has found a moved file. `is_retry`: its system call was refused already.
    pub(crate) fn judge_moved(
        &mut self,
        caller: CallOrigin,
        call: Option<NameChange>,
        is_retry: bool,
        ino: Ino,
        now: u64,
    ) -> MovedVerdict {
        let may_refuse = call != Some(NameChange::Other) && !is_retry && !self.is_retrying(caller.thread, now);
        if !may_refuse || planted("moved-files-look-linked") || !self.files.refuse_once(ino) {
            return if call.is_some() { MovedVerdict::Untrusted } else { MovedVerdict::AwaitExpiry };
        }
        if call == Some(NameChange::Rename)
            && let Some(record) = self.threads.get_or_add(caller.thread, now)
        {
            let rename = RefusedRename { source: ino, is_repeated: false };
            record.refused_rename.set(rename, now.saturating_add(ns(WALK_TIMEOUT)));
        }
        MovedVerdict::Refuse
    }

    /// The expiry of a name in `dir` had not ended when the thread was refused, so its retry must wait for that.
    pub(crate) fn retry_after(&mut self, thread: u32, expiry: InvalidationProgress, dir: Ino, now: u64) {
        self.require(thread, Prerequisite::Expiry(expiry), dir, now);
    }

    /// A thread has found a directory. Returns what its retry must wait for, if it holds no lock that this needs.
    pub(crate) fn take_prerequisite(
        &mut self,
        thread: u32,
        ino: Ino,
        found: (Ino, &Name),
        now: u64,
    ) -> Option<InvalidationProgress> {
        let record = self.threads.get(thread)?;
        // The kernel revalidates a dentry that it has without a lock.
        let locked = (self.directories.at(found.0, found.1) != Some(ino)).then_some(found.0);
        match record.prerequisite.take_if(now, |(_, dir)| Some(*dir) != locked)?.0 {
            Prerequisite::Expiry(expiry) => Some(expiry),
            Prerequisite::Detach(old) => {
                let dir = old.0;
                if self.directories.at(dir, &old.1).is_some() || planted("keeps-moved-directories") {
                    return None;
                }
                let detach = self.invalidate(old, true, None)?;
                // This may be a second lookup of the first try (rule 4), whose rename blocks the detach until it fails.
                self.retry_after(thread, detach.clone(), dir, now);
                Some(detach)
            }
        }
    }

    /// The kernel's name of a directory that a thread has found in another parent. Its retry, if any, drops that name.
    pub(crate) fn directory_moved_from(&mut self, thread: u32, ino: Ino, parent: Ino, now: u64) -> Option<DirName> {
        let old = self.directories.outside(ino, parent)?;
        self.require(thread, Prerequisite::Detach(old.clone()), old.0, now);
        Some(old)
    }

    fn require(&mut self, thread: u32, prerequisite: Prerequisite, dir: Ino, now: u64) {
        if let Some(record) = self.threads.get_or_add(thread, now) {
            record.prerequisite.set((prerequisite, dir), now.saturating_add(ns(RETRY_TIMEOUT)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn the_retry_of_a_rename_waits_for_a_detach_that_its_first_try_has_blocked() {
        let (thread, old_parent, new_parent, moved) = (1, Ino(2), Ino(3), Ino(4));
        let (mut names, name) = (KernelNames::new(Duration::from_secs(1), 1000), Name::new("job").unwrap());
        names.connect(true);
        names.directories.note(moved, old_parent, &name, 0);
        assert!(names.directory_moved_from(thread, moved, new_parent, 0).is_some());
        names.directories.note(moved, new_parent, &name, 0);
        let second_lookup = names.take_prerequisite(thread, moved, (new_parent, &name), 0).unwrap();
        let retry = names.take_prerequisite(thread, new_parent, (Ino::ROOT, &name), 0).expect("the retry goes ahead");
        second_lookup.ended.cancel();
        assert!(retry.ended.is_cancelled());
        assert!(names.take_prerequisite(thread, old_parent, (Ino::ROOT, &name), 0).is_none());
    }
}
