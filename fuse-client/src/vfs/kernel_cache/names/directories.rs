//! Under which name the kernel has each directory. Unlike a validity, that lasts until the kernel learns otherwise.

use bytes::Bytes;
use fusefs_types::{Ino, Name};
use lru::LruCache;
use std::collections::HashMap;

/// Directories that are remembered, at most (about 200 bytes each, and the name),
const DIRECTORIES_MAX: usize = 1 << 15;
/// and one for so many cached inodes.
const INODES_PER_DIRECTORY: usize = 8;

/// Each is the inverse of the other.
struct EntryTables {
    /// With the end of the name's validity.
    names: LruCache<Ino, ((Ino, Name), u64)>,
    inodes: HashMap<(Ino, Name), Ino>,
}

impl EntryTables {
    fn remove(&mut self, name: &(Ino, Name)) -> Option<(Ino, u64)> {
        let ino = self.inodes.remove(name)?;
        self.names.pop(&ino).map(|(_, until)| (ino, until))
    }
}

/// See the module. Those that were looked up longest ago go first.
pub(crate) struct DirEntries {
    tables: EntryTables,
    most: usize,
}

impl DirEntries {
    /// For a mount that caches so many inodes.
    pub(crate) fn new(inodes: usize) -> DirEntries {
        let tables = EntryTables { names: LruCache::unbounded(), inodes: HashMap::new() };
        DirEntries { tables, most: DIRECTORIES_MAX.min(inodes / INODES_PER_DIRECTORY) }
    }

    /// The kernel gets this directory under this name, and trusts it until then.
    pub(crate) fn note(&mut self, ino: Ino, parent: Ino, name: &Name, until: u64) {
        let tables = &mut self.tables;
        if let Some((known, trusted)) = tables.names.get_mut(&ino)
            && (known.0, &known.1) == (parent, name)
        {
            *trusted = until.max(*trusted);
            return;
        }
        // A copy, so that it does not keep a whole page of a listing alive.
        let Ok(name) = Name::new(Bytes::copy_from_slice(name.bytes())) else { return };
        let entry = (parent, name);
        tables.remove(&entry);
        if let Some((old, _)) = tables.names.put(ino, (entry.clone(), until)) {
            tables.inodes.remove(&old);
        }
        tables.inodes.insert(entry, ino);
        if tables.names.len() > self.most
            && let Some((_, (oldest, _))) = tables.names.pop_lru()
        {
            tables.inodes.remove(&oldest);
        }
    }

    /// A rename on this mount has succeeded. The kernel moves its entries, whichever inodes the partition has moved.
    pub(crate) fn renamed(&mut self, from: &(Ino, Name), to: &(Ino, Name), is_exchange: bool) {
        let tables = &mut self.tables;
        let moves = [(tables.remove(from), to), (tables.remove(to).filter(|_| is_exchange), from)];
        for (ino, (parent, name)) in moves {
            ino.into_iter().for_each(|(ino, until)| self.note(ino, *parent, name, until));
        }
    }

    /// The directory that the kernel has under this name.
    pub(crate) fn at(&self, parent: Ino, name: &Name) -> Option<Ino> {
        self.tables.inodes.get(&(parent, name.clone())).copied()
    }

    /// The kernel's entry of a directory.
    pub(crate) fn of(&self, ino: Ino) -> Option<(Ino, Name)> {
        self.tables.names.peek(&ino).map(|(entry, _)| entry.clone())
    }

    /// This mount has removed the directory, so no path leads to it.
    pub(crate) fn distrust(&mut self, ino: Ino) {
        if let Some((_, until)) = self.tables.names.peek_mut(&ino) {
            *until = 0;
        }
    }

    /// The end of the validity of a directory's entry.
    pub(crate) fn trusted_until(&self, ino: Ino) -> Option<u64> {
        self.tables.names.peek(&ino).map(|(_, until)| *until).filter(|until| *until > 0)
    }

    /// The kernel's entry of a directory, if it is not in this parent.
    pub(crate) fn outside(&self, ino: Ino, parent: Ino) -> Option<(Ino, Name)> {
        self.tables.names.peek(&ino).filter(|((dir, _), _)| *dir != parent).map(|(entry, _)| entry.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_follows_renames_and_ends_when_another_directory_takes_it() {
        let (mut entries, name) = (DirEntries::new(2 * INODES_PER_DIRECTORY), Name::new("j").unwrap());
        let (first, second) = ((Ino(2), name.clone()), (Ino(3), name.clone()));
        entries.note(Ino(7), first.0, &name, 0);
        assert_eq!(entries.outside(Ino(7), first.0), None);
        entries.renamed(&first, &second, false);
        assert_eq!(entries.outside(Ino(7), first.0), Some(second.clone()));
        entries.note(Ino(8), second.0, &name, 0);
        assert_eq!(entries.outside(Ino(7), first.0), None);
        (10..20).for_each(|n| entries.note(Ino(n), Ino(n + 10), &name, 0));
        let tables = &entries.tables;
        assert_eq!((tables.names.len(), tables.inodes.len()), (2, 2));
    }
}
