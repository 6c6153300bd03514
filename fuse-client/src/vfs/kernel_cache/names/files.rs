//! The one name of each file that the kernel may trust.

use super::{DirName, GivenName, is_same};
use fusefs_types::{Attr, Ino, Name};
use lru::LruCache;
use std::{collections::VecDeque, num::NonZeroUsize};

#[derive(Default)]
struct FileName {
    name: Option<DirName>,
    /// The end of its validity. 0 once the kernel has given it up.
    until: u64,
    /// The kernel has used other links of the file, which it does not trust.
    has_surplus_links: bool,
    /// The trusted name that this mount has last removed from such a file.
    removed: Option<Box<DirName>>,
    /// A lookup has failed because the file has lost `name`.
    was_refused: bool,
}

/// The files whose names were given longest ago are evicted first.
pub(crate) struct FileNames {
    files: LruCache<Ino, FileName>,
    /// Changes that the next client process must know.
    pub(super) changes: VecDeque<(Ino, GivenName)>,
}

impl FileNames {
    pub(super) fn new(capacity: usize) -> FileNames {
        // Unlike `LruCache::new`, this allocates nothing in advance.
        let mut files = LruCache::unbounded();
        files.resize(NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN));
        FileNames { files, changes: VecDeque::new() }
    }

    /// The name by which the kernel has last received a file.
    pub(crate) fn name(&self, ino: Ino) -> Option<DirName> {
        self.files.peek(&ino)?.name.clone()
    }

    /// Replaces or forgets that name, without changing its validity.
    pub(crate) fn set_name(&mut self, ino: Ino, name: Option<DirName>) {
        if name.is_some() || self.files.contains(&ino) {
            self.files.get_or_insert_mut(ino, FileName::default).name = name;
            self.persist(ino);
        }
    }

    /// Whether a claim has failed since the file last had a single link.
    pub(crate) fn has_surplus_links(&self, ino: Ino) -> bool {
        self.files.peek(&ino).is_some_and(|file| file.has_surplus_links)
    }

    /// Whether this is the trusted name that this mount has last removed from such a file.
    pub(crate) fn was_removed(&self, ino: Ino, name: &DirName) -> bool {
        self.files.peek(&ino).is_some_and(|file| file.removed.as_deref() == Some(name))
    }

    /// This mount has renamed or removed a name of a file. Returns whether it was the trusted one.
    pub(crate) fn replace(&mut self, ino: Ino, old: (Ino, &Name), new: Option<&DirName>) -> bool {
        let Some(file) = self.files.peek_mut(&ino) else { return false };
        let Some(removed) = file.name.take_if(|name| is_same(name, old)) else { return false };
        file.name = new.cloned();
        file.removed = file.has_surplus_links.then(|| Box::new(removed));
        self.persist(ino);
        true
    }

    pub(super) fn inherit(&mut self, ino: Ino, (name, until): GivenName) {
        self.files.put(ino, FileName { name, until, ..FileName::default() });
    }

    pub(super) fn give(&mut self, attr: &Attr, name: DirName, until: u64) {
        let file = self.files.get_or_insert_mut(attr.ino, FileName::default);
        file.removed.take_if(|removed| **removed == name);
        (file.name, file.until, file.was_refused) = (Some(name), until, false);
        file.has_surplus_links &= attr.nlink > 1;
        self.persist(attr.ino);
    }

    /// Makes this the trusted name until `until`, unless the kernel trusts another one at `now`.
    pub(super) fn claim(&mut self, ino: Ino, new: (Ino, &Name), now: u64, until: u64) -> bool {
        let file = self.files.get_or_insert_mut(ino, FileName::default);
        if now < file.until && file.name.as_ref().is_some_and(|name| !is_same(name, new)) {
            file.has_surplus_links = true;
            return false;
        }
        file.removed.take_if(|removed| is_same(removed, new));
        (file.name, file.until) = (Some((new.0, new.1.clone())), until);
        true
    }

    /// The name that the kernel may trust at `now`, and the end of its validity.
    pub(super) fn trusted(&self, ino: Ino, now: u64) -> Option<(&DirName, u64)> {
        let file = self.files.peek(&ino).filter(|file| now < file.until)?;
        Some((file.name.as_ref()?, file.until))
    }

    /// The trusted name and the end of its validity, if it differs from `found`.
    pub(super) fn trusted_other(&self, ino: Ino, found: (Ino, &Name), now: u64) -> Option<(DirName, u64)> {
        self.trusted(ino, now).filter(|(name, _)| !is_same(name, found)).map(|(name, until)| (name.clone(), until))
    }

    /// Whether the file has this name, with a validity that ends before `until`.
    pub(super) fn was_named_before(&self, ino: Ino, name: &DirName, until: u64) -> bool {
        self.files.peek(&ino).is_some_and(|file| file.name.as_ref() == Some(name) && file.until < until)
    }

    /// Returns true the first time after a name was given.
    pub(super) fn refuse_once(&mut self, ino: Ino) -> bool {
        self.files.peek_mut(&ino).is_some_and(|file| !std::mem::replace(&mut file.was_refused, true))
    }

    /// The kernel no longer trusts this name, unless it was given again with a validity beyond `until`.
    pub(super) fn expired(&mut self, ino: Ino, name: &DirName, until: u64, forgets: bool) {
        if let Some(file) = self.files.peek_mut(&ino)
            && file.until <= until
            && file.name.as_ref() == Some(name)
        {
            file.name.take_if(|_| forgets);
            file.until = 0;
            self.persist(ino);
        }
    }

    /// Counts the name as trusted until then, unless the kernel has given it up. False: the file has another one.
    pub(super) fn prolong(&mut self, ino: Ino, name: &DirName, until: u64) -> bool {
        let Some(file) = self.files.peek_mut(&ino) else { return true };
        if file.until != 0 {
            file.until = file.until.max(until);
        }
        file.name.as_ref().is_none_or(|given| given == name)
    }

    fn persist(&mut self, ino: Ino) {
        self.changes.extend(self.files.peek(&ino).map(|file| (ino, (file.name.clone(), file.until))));
    }
}
