//! What is known of the names in one version of a directory. Pure.

use bytes::Bytes;
use fusefs_types::{FileKind, Ino, Name, limits, ops::DirEntry};
use std::collections::BTreeMap;

/// Cookies of names are above this.
const AFTER_DOTS: u64 = 2;
/// Memory of a directory, and of a name without its bytes.
const DIRECTORY_BYTES: u64 = 896;
const NAME_BYTES: u64 = 224;

/// What a name leads to. None: it is absent.
type Child = Option<(Ino, FileKind)>;

/// How applications have used a directory.
#[derive(Clone, Copy, Default)]
pub(super) struct DirectoryUse {
    /// Lookups and opens that went to the leader.
    pub misses: u32,
    /// What its listing has cost, less what that has saved.
    pub listing_debt: u64,
    /// Cost of the files that were opened, and of those that are open ahead and unused.
    pub opened: u64,
    pub unused: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct CachedDirectory {
    /// With the position in `listing`, if the name is there.
    names: BTreeMap<Name, (Child, Option<u32>)>,
    /// The first entries by cookie, without a gap.
    listing: Vec<(u64, Name, Ino, FileKind)>,
    is_complete: bool,
    name_bytes: u64,
}

/// A name in a reply or request shares that buffer, and would keep all of it alive.
fn unshared(name: &Name) -> Name {
    Name::new(Bytes::copy_from_slice(name.as_bytes())).unwrap_or_else(|_| name.clone())
}

impl CachedDirectory {
    pub fn bytes(&self) -> u64 {
        DIRECTORY_BYTES + self.name_bytes
    }

    pub fn is_listed(&self) -> bool {
        self.is_complete || !self.listing.is_empty()
    }

    fn insert(&mut self, name: Name, child: Child, position: Option<u32>) {
        let bytes = NAME_BYTES + name.as_bytes().len() as u64;
        if self.names.insert(name, (child, position)).is_none() {
            self.name_bytes += bytes;
        }
    }

    pub fn learn_name(&mut self, name: &Name, child: Child) {
        if self.find(name).is_none() {
            self.insert(unshared(name), child, None);
        }
    }

    /// Takes a page that adjoins or overlaps the known ones.
    pub fn learn_page(&mut self, after: u64, entries: &[DirEntry], is_last: bool) {
        let known = self.listing.last().map_or(AFTER_DOTS, |(cookie, ..)| *cookie);
        if after > known {
            return;
        }
        for entry in entries.iter().filter(|entry| entry.cookie > known) {
            let name = unshared(&entry.name);
            self.insert(name.clone(), Some((entry.ino, entry.kind)), u32::try_from(self.listing.len()).ok());
            self.listing.push((entry.cookie, name, entry.ino, entry.kind));
        }
        self.is_complete |= is_last;
    }

    /// None: it is not known whether the name exists.
    pub fn find(&self, name: &Name) -> Option<Child> {
        self.names.get(name).map(|(child, _)| *child).or(self.is_complete.then_some(None))
    }

    /// A page without attributes, and whether it is the last.
    pub fn page(&self, after: u64, limit: u32) -> Option<(Vec<DirEntry>, bool)> {
        let limit = (limit as usize).clamp(1, limits::READDIR_ENTRIES_MAX);
        let rest = &self.listing[self.listing.partition_point(|(cookie, ..)| *cookie <= after)..];
        let entries = rest.iter().take(limit).cloned();
        let entries = entries.map(|(cookie, name, ino, kind)| DirEntry { name, ino, kind, cookie, attr: None });
        (self.is_complete || rest.len() >= limit).then(|| (entries.collect(), self.is_complete && rest.len() <= limit))
    }

    /// The inodes that follow a name in the listing, and then those before it. None: the name is not listed.
    pub fn around(&self, name: &Name) -> Option<impl Iterator<Item = Ino>> {
        let (before, rest) = self.listing.split_at_checked(self.names.get(name)?.1? as usize)?;
        Some(rest.iter().skip(1).chain(before).map(|(_, _, ino, _)| *ino))
    }
}
