//! The name by which the kernel has last received each inode. It may be outdated, and vouches for nothing.

use super::{DirName, STEP_TIMEOUT, bounded};
use crate::vfs::ns;
use bytes::Bytes;
use fusefs_types::{Ino, Name};
use lru::LruCache;
use std::{
    collections::HashMap,
    hash::{BuildHasher, RandomState},
    time::Duration,
};

/// How often the name of a directory in use is saved again, before newer ones push it out of the log.
const DIRECTORY_RESAVE: Duration = Duration::from_secs(60);

/// One of those names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GivenName {
    pub name: DirName,
    pub is_directory: bool,
    /// The last time at which a path walk may have passed it. 0: it was only listed.
    pub until: u64,
}

/// The inodes whose names were given longest ago are evicted first.
pub(crate) struct GivenNames {
    /// With the time at which each is due to be saved.
    names: LruCache<Ino, (GivenName, u64)>,
    /// The inodes that the kernel has a dentry for, by the hash of its name.
    dentries: HashMap<u64, Ino>,
    hasher: RandomState,
    /// What the next client process must know.
    pub unsaved: Vec<(Ino, GivenName)>,
}

impl GivenNames {
    pub(super) fn new(capacity: usize) -> GivenNames {
        let (dentries, hasher, unsaved) = Default::default();
        GivenNames { names: bounded(capacity), dentries, hasher, unsaved }
    }

    pub(crate) fn get(&self, ino: Ino) -> Option<&GivenName> {
        self.names.peek(&ino).map(|(given, _)| given)
    }

    pub(crate) fn name(&self, ino: Ino) -> Option<DirName> {
        self.get(ino).map(|given| given.name.clone())
    }

    /// The inode of the kernel's dentry with this name.
    pub(crate) fn at(&self, name: &DirName) -> Option<Ino> {
        let ino = *self.dentries.get(&self.hasher.hash_one(name))?;
        (self.get(ino)?.name == *name).then_some(ino)
    }

    /// The kernel's dentry of a directory, if it is not in this parent.
    pub(crate) fn outside(&self, ino: Ino, parent: Ino) -> Option<DirName> {
        self.name(ino).filter(|name| name.0 != parent && self.at(name) == Some(ino))
    }

    /// The kernel gets an inode under a name.
    pub(crate) fn give(&mut self, ino: Ino, mut given: GivenName, now: u64) {
        let (hash, mut save_at) = (self.hasher.hash_one(&given.name), 0);
        match self.names.peek(&ino).filter(|(known, _)| known.name == given.name) {
            Some((known, due)) => {
                (given, save_at) = (GivenName { until: given.until.max(known.until), ..known.clone() }, *due)
            }
            // A copy, so that it does not keep a whole page of a listing alive.
            None => given.name.1 = Name::new(Bytes::copy_from_slice(given.name.1.bytes())).unwrap_or(given.name.1),
        }
        if now >= save_at && (given.is_directory || given.until > 0) {
            save_at = now.saturating_add(ns(if given.is_directory { DIRECTORY_RESAVE } else { STEP_TIMEOUT }));
            self.unsaved.push((ino, given.clone()));
        }
        if let Some((evicted, (old, _))) = self.names.push(ino, (given, save_at)) {
            self.drop_dentry_of(evicted, &old.name);
        }
        self.dentries.insert(hash, ino);
    }

    /// The kernel has no dentry with this name.
    pub(crate) fn drop_dentry(&mut self, name: &DirName) {
        self.dentries.remove(&self.hasher.hash_one(name));
    }

    fn drop_dentry_of(&mut self, ino: Ino, name: &DirName) {
        let hash = self.hasher.hash_one(name);
        if self.dentries.get(&hash) == Some(&ino) {
            self.dentries.remove(&hash);
        }
    }

    /// The kernel has dropped references to a file, probably its last ones.
    pub(crate) fn forgotten(&mut self, ino: Ino) {
        if let Some(name) = self.get(ino).filter(|given| !given.is_directory).map(|given| given.name.clone()) {
            self.drop_dentry_of(ino, &name);
        }
    }

    /// The call that has walked a file's name has ended. It held the directory's lock, so no rename is using the name.
    pub(crate) fn end_walk(&mut self, name: &DirName) {
        if let Some((given, _)) = self.at(name).and_then(|ino| self.names.peek_mut(&ino))
            && !given.is_directory
        {
            given.until = 0;
        }
    }

    /// Forgets the name of an inode, and returns it.
    pub(crate) fn take(&mut self, ino: Ino) -> Option<GivenName> {
        let (given, _) = self.names.pop(&ino)?;
        self.drop_dentry_of(ino, &given.name);
        Some(given)
    }

    /// Forgets the name of the inode that has this dentry, and returns both.
    pub(crate) fn take_at(&mut self, name: &DirName) -> Option<(Ino, GivenName)> {
        let ino = self.at(name)?;
        Some((ino, self.take(ino)?))
    }

    /// A rename on this mount has succeeded. The kernel moves its dentries, whichever inodes have moved (rule 6).
    pub(crate) fn renamed(&mut self, from: &DirName, to: &DirName, is_exchange: bool, now: u64) {
        let moves = [(self.take_at(from), to), (self.take_at(to).filter(|_| is_exchange), from)];
        for (moved, name) in moves {
            moved.into_iter().for_each(|(ino, given)| self.give(ino, GivenName { name: name.clone(), ..given }, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dentry_follows_renames_and_ends_when_another_inode_takes_it() {
        let (mut names, at) = (GivenNames::new(2), |dir| (Ino(dir), Name::new("j").unwrap()));
        let directory = |dir| GivenName { name: at(dir), is_directory: true, until: 0 };
        names.give(Ino(7), directory(2), 0);
        assert_eq!(names.outside(Ino(7), Ino(2)), None);
        names.renamed(&at(2), &at(3), false, 0);
        assert_eq!(names.outside(Ino(7), Ino(2)), Some(at(3)));
        names.give(Ino(8), directory(3), 0);
        assert_eq!(names.outside(Ino(7), Ino(2)), None);
        (10..20).for_each(|n| names.give(Ino(n), directory(n + 10), 0));
        assert_eq!((names.names.len(), names.dentries.len()), (2, 2));
    }
}
