//! Directories that had names when this mount got them, and files that other mounts have made.
//!
//! Operations on a directory wait until all of its names are here. Before that the shadow does not know the directory:
//! rmdir must not take it for an empty one.

use super::{DelegationState, Now};
use bytes::Bytes;
use fusefs_types::{
    Attr, FileKind, Ino, Name, SessionId,
    attr::inode_flags::KEEP_NAMES,
    ops::{Delegated, DirEntry, Read, ReadReply},
};

/// Most names that the shadow forgets one by one, which blocks all calls in the partition. To return a directory with
/// more, the mount ends the delegation and drops the whole shadow.
const FORGOTTEN_NAMES_MAX: usize = 64 << 10;

impl DelegationState {
    /// The names of a directory that was given are being read.
    pub(super) fn begin_listing(&mut self, given: &Attr) {
        if !self.lists() {
            self.kept.clear();
        }
        if let Some(dir) = self.dirs.get_mut(&given.ino) {
            dir.listing = Some(given.entry_version());
        }
    }

    /// Whether names are being read.
    pub(super) fn lists(&self) -> bool {
        self.dirs.values().any(|dir| dir.listing.is_some())
    }

    /// Whether this listing goes on: the directory was not returned since it was given with this version.
    fn is_listing(&self, dir: Ino, version: u64) -> bool {
        let goes_on = self.dirs.get(&dir).is_some_and(|dir| !dir.returning && dir.listing == Some(version));
        goes_on && !self.ending
    }

    /// A change has waited for the names of this directory, so the time until now does not count as idle.
    pub(in crate::delegations) fn mark_used(&mut self, dir: Ino, now: Now) {
        self.used_ms = now.ms;
        self.dirs.entry(dir).and_modify(|dir| dir.used_ms = now.ms);
    }

    /// Whether the directory had too many names to be returned by itself.
    pub(super) fn is_large(&self, dir: Ino) -> bool {
        self.dirs.get(&dir).is_some_and(|dir| dir.listed > FORGOTTEN_NAMES_MAX)
    }

    /// Some of the names. False: no more are needed.
    pub(in crate::delegations) fn list(&mut self, (dir, version): (Ino, u64), entries: &[DirEntry]) -> bool {
        let goes_on = self.is_listing(dir, version);
        if let Some(shadow) = self.shadow.as_mut().filter(|_| goes_on) {
            shadow.list(dir, entries);
            self.kept.values().for_each(|attr| shadow.heed(attr)); // the page may be older
            self.dirs.entry(dir).and_modify(|dir| dir.listed += entries.len());
        }
        goes_on
    }

    /// All names are here, and the default access control list, empty = there is none. Returns false if the directory
    /// cannot be served locally.
    pub(in crate::delegations) fn listed(&mut self, given: &Delegated, default: &Bytes) -> bool {
        let goes_on = self.is_listing(given.attr.ino, given.attr.entry_version());
        let shadow = self.shadow.as_mut().filter(|_| goes_on);
        let is_known = shadow.is_some_and(|shadow| shadow.adopt(&given.attr, given.depth, default));
        if is_known && let Some(dir) = self.dirs.get_mut(&given.attr.ino) {
            dir.listing = None;
        }
        is_known
    }

    /// Returns a directory whose names could not all be read.
    pub(in crate::delegations) fn not_listed(
        &mut self,
        (dir, version): (Ino, u64),
        now: Now,
        order: impl FnMut() -> u64,
    ) {
        if self.is_listing(dir, version) {
            self.give_back(&[dir], now, order);
        }
    }

    /// Write-behind changes that were made in a directory, if this mount has it and is not returning it already.
    pub(in crate::delegations) fn write_behind_in(&self, dir: Ino) -> Option<u32> {
        self.dirs.get(&dir).filter(|dir| !dir.returning).map(|dir| dir.write_behind)
    }

    /// Directories in this one that this mount has for itself, whatever their names are.
    pub(in crate::delegations) fn below(&self, parent: Ino) -> Vec<Ino> {
        self.dirs.iter().filter(|(_, dir)| dir.parent == parent).map(|(ino, _)| *ino).collect()
    }

    /// The subdirectory that a name is for: `Some(None)` = the name is for something else or for nothing, None = the
    /// shadow does not know the directory.
    pub(in crate::delegations) fn subdirectory(
        &self,
        session: SessionId,
        parent: Ino,
        name: &Name,
    ) -> Option<Option<Ino>> {
        let read = Read::Lookup { parent, name: name.clone(), lease: false };
        match self.shadow.as_ref()?.read(session, &read)? {
            Ok(ReadReply::Entry { entry, .. }) => Some(entry.filter(is_directory).map(|(ino, _)| ino)),
            _ => None,
        }
    }

    /// The operation with this order number is about a file that may have names in other directories.
    pub(in crate::delegations) fn linked(&mut self, order: u64) {
        self.linked = order;
    }

    /// The order number that the partition must have reached to serve this query, 0 = it need not have received
    /// anything. Under another name, a query can find files whose attributes are about to change.
    pub(in crate::delegations) fn needed_for(&self, read: &Read) -> u64 {
        let by_name = matches!(read, Read::Lookup { .. } | Read::ReadDir { .. }) && !self.is_applied(self.linked);
        self.last_order_of(read.route().ino).max(if by_name { self.linked } else { 0 })
    }

    /// Whether the shadow knows something of an inode, perhaps only a name.
    pub(in crate::delegations) fn knows(&self, ino: Ino) -> bool {
        self.shadow.as_ref().is_some_and(|shadow| shadow.knows(ino))
    }

    /// A partition has reported these attributes: see [`fusefs_meta_state::Shadow::heed`].
    pub(in crate::delegations) fn heed(&mut self, attr: &Attr) {
        if let Some(shadow) = &mut self.shadow {
            shadow.heed(attr);
        }
        if attr.flags & KEEP_NAMES != 0 && self.lists() {
            self.kept.insert(attr.ino, *attr);
        }
    }
}

fn is_directory((_, kind): &(Ino, FileKind)) -> bool {
    *kind == FileKind::Directory
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks: PROTOCOL 68.
    #[test]
    fn a_large_directory_is_not_forgotten_name_by_name() {
        for (names, ends) in [(FORGOTTEN_NAMES_MAX, false), (FORGOTTEN_NAMES_MAX + 1, true)] {
            let mut state = DelegationState { number: 5, next: 1, ..DelegationState::default() };
            for dir in [10, 11] {
                state.born(Ino(dir), Ino::ROOT, Now::default());
            }
            state.dirs.entry(Ino(10)).and_modify(|dir| dir.listed = names);
            state.give_back(&[Ino(10)], Now::default(), || 1);
            assert_eq!((state.ending, state.returns), (ends, usize::from(!ends)), "{names} names");
        }
    }
}
