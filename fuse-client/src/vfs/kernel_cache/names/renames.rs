//! Renames and removals by this mount.
//!
//! If another mount has given the source name to another inode, the partition moves that inode, but the kernel moves
//! the one that it knows (rule 6). The misplaced dentry can expire only after the rename has returned (rule 5). Until
//! then the caller's next GETATTR of the wrong inode gets ESTALE, and Linux walks its path again.

use super::{DirName, KernelNames, Latch, threads::MisplacedEntry};
use fusefs_types::{FileKind, Ino, hooks::planted};

impl KernelNames {
    /// This mount starts to unlink or rename a name.
    pub(crate) fn begin_removal(&mut self, name: DirName) {
        self.removals.push((name, Latch::new()));
    }

    /// That request has its reply, or was cancelled.
    pub(crate) fn end_removal(&mut self, name: &DirName) {
        self.removals.extract_if(.., |(removed, _)| removed == name).for_each(|(_, ended)| ended.cancel());
    }

    /// The end of such a request, if there is one for this name.
    pub(crate) fn pending_removal(&self, name: &DirName) -> Option<Latch> {
        self.removals.iter().find(|(removed, _)| removed == name).map(|(_, ended)| ended.clone())
    }

    /// The kernel has walked both paths of this thread's rename.
    pub(crate) fn begin_rename(&mut self, thread: u32, now: u64) {
        if let Some(record) = self.threads.get(thread) {
            record.refused_rename.take(now);
        }
    }

    /// Whether the kernel will move another inode than `ino`, which the partition has renamed.
    pub(crate) fn is_misplaced(&self, ino: Ino, kind: Option<FileKind>, from: &DirName) -> bool {
        let is_right = match kind {
            Some(FileKind::Directory) => self.directories.at(from.0, &from.1).is_none_or(|known| known == ino),
            Some(FileKind::Regular) | None => self.files.name(ino).as_ref() == Some(from),
            Some(_) => true, // the names of other kinds are not tracked
        };
        !is_right && self.validity != 0 && !planted("keeps-misplaced-names")
    }

    /// Expires the dentry that a thread's rename misplaces. `directory`: the wrong inode, if it is one.
    pub(crate) fn misplace(&mut self, thread: u32, directory: Option<Ino>, from: DirName, to: DirName, now: u64) {
        let (expiry, until) = (self.invalidate(to, false, None), self.valid_until(now));
        if let Some(record) = self.threads.get_or_add(thread, now) {
            record.misplaced.set(MisplacedEntry { directory, from, until, expiry }, until);
        }
    }

    /// Whether a GETATTR gets ESTALE, once, because this thread's rename has misplaced the inode. An open inode is not
    /// refused: the request may come from a descriptor, and would not be repeated (rule 3).
    pub(crate) fn refuses_misplaced(
        &mut self,
        thread: u32,
        ino: Ino,
        is_open: impl FnOnce() -> bool,
        now: u64,
    ) -> bool {
        let Some(record) = self.threads.get(thread) else { return false };
        let is_wrong = |entry: &mut MisplacedEntry| {
            (entry.directory == Some(ino) || self.files.was_named_before(ino, &entry.from, entry.until)) && !is_open()
        };
        record.open_retry.get(now).is_none() && record.misplaced.take_if(now, is_wrong).is_some()
    }

    /// This mount has renamed `ino`, and `other` had the new name.
    pub(crate) fn renamed(
        &mut self,
        (ino, other): (Ino, Option<Ino>),
        from: &DirName,
        to: &DirName,
        exchange: bool,
        now: u64,
    ) {
        self.directories.renamed(from, to, exchange);
        // The kernel may have moved the dentry of another inode, and still trust an older name of this one.
        let mut rename = |ino: Ino, old: &DirName, new: Option<&DirName>| {
            let is_trusted = self.files.trusted_other(ino, (old.0, &old.1), now).is_some();
            if !self.files.replace(ino, (old.0, &old.1), new) && !is_trusted {
                self.files.set_name(ino, new.cloned());
            }
        };
        rename(ino, from, Some(to));
        if let Some(other) = other {
            rename(other, to, exchange.then_some(from));
        }
    }
}
