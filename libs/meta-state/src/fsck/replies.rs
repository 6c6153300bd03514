//! A partition's replies to the check of its volume. Each reply comes from one state, and is at most a page.
//! Metanodes keep no state between pages.

use crate::{
    Partition, locks,
    record::{DentryKey, Inode},
    txn::coordinator,
};
use fusefs_types::{
    FileKind, Ino, SessionId,
    check::{
        CheckMarks, CheckPage, CheckQuery, CheckReply, CheckedInode, CheckedName, CountedEntries, InodePlace, NamePlace,
    },
    limits::{CHECK_LOOKS_MAX, CHECK_NAME_BYTES_MAX, CHECK_ROWS_MAX},
};

impl Partition {
    /// Replies to a query of [`super::VolumeCheck`].
    pub fn check(&self, query: &CheckQuery) -> CheckReply {
        self.check_within(query, CHECK_LOOKS_MAX)
    }
    /// Replies to a query within `looks` looks at records, which must be at least 2.
    pub(super) fn check_within(&self, query: &CheckQuery, looks: u64) -> CheckReply {
        match query {
            CheckQuery::Marks => CheckReply::Marks(CheckMarks {
                ended: coordinator::floor(self),
                next: self.meta.next_txn,
                free: self.unused_numbers(),
                mended: self.meta.mended,
            }),
            CheckQuery::Inodes(from, only) if only.is_empty() => {
                CheckReply::Inodes(self.page_of_inodes(from, self.t.inodes.range(&from.ino), looks))
            }
            CheckQuery::Inodes(from, only) => {
                let wanted = only.iter().filter(|ino| **ino >= from.ino);
                let found = wanted.filter_map(|ino| Some((*ino, self.t.inodes.get(ino)?)));
                CheckReply::Inodes(self.page_of_inodes(from, found, looks))
            }
            CheckQuery::Names(from, only) => CheckReply::Names(self.page_of_names(*from, only, looks)),
            CheckQuery::Sessions(from) => CheckReply::Sessions(self.page_of_sessions(*from, looks)),
        }
    }
    /// Numbers that no inode has had yet, also those that only a delegate's new inodes get.
    fn unused_numbers(&self) -> Vec<(u64, u64)> {
        let delegated = self.t.delegations.iter().flat_map(|(_, d)| d.numbers);
        self.meta.free.iter().copied().chain(delegated).collect()
    }
    fn page_of_inodes(
        &self,
        from: &InodePlace,
        inodes: impl Iterator<Item = (Ino, Inode)>,
        looks: u64,
    ) -> CheckPage<CheckedInode, InodePlace> {
        let (mut rows, mut looked) = (Vec::new(), 0);
        for (ino, inode) in inodes {
            let mut place = if ino == from.ino { *from } else { ino.into() };
            if rows.len() >= CHECK_ROWS_MAX || looked >= looks {
                return CheckPage { rows, looked, next: Some(place) };
            }
            looked += 1;
            if inode.is_dir() {
                let before = place.counted.entries;
                let all = self.count_entries(&mut place, &inode, looks.saturating_sub(looked));
                looked += place.counted.entries - before;
                if !all {
                    return CheckPage { rows, looked, next: Some(place) };
                }
            }
            rows.push(self.checked_inode(ino, &inode, &place.counted));
        }
        CheckPage { rows, looked, next: None }
    }
    /// Counts at most `max` more entries of a directory. False: there are others.
    fn count_entries(&self, place: &mut InodePlace, dir: &Inode, max: u64) -> bool {
        let counted = &mut place.counted;
        if counted.next > 0 && counted.version != dir.trunc_seq {
            // It would never be counted if clients change it all the time. So its link count is believed.
            counted.subdirs = dir.nlink.saturating_sub(2);
            return true;
        }
        counted.version = dir.trunc_seq;
        let end = counted.entries.saturating_add(max);
        let first = DentryKey { parent: place.ino, cookie: counted.next };
        for (key, d) in self.t.dentries.range(&first).take_while(|(key, _)| key.parent == first.parent) {
            if counted.entries >= end {
                counted.next = key.cookie;
                return false;
            }
            counted.entries += 1;
            counted.subdirs = counted.subdirs.saturating_add(u32::from(d.kind == FileKind::Directory));
        }
        true
    }
    fn checked_inode(&self, ino: Ino, inode: &Inode, counted: &CountedEntries) -> CheckedInode {
        CheckedInode {
            ino,
            kind: inode.kind,
            links: inode.nlink,
            parent: inode.parent,
            size: if inode.is_dir() { counted.entries } else { inode.size },
            subdirs: counted.subdirs,
            change: inode.change,
            orphan: self.is_orphaned(ino),
            locked: locks::link_free(self, ino).is_err(),
        }
    }
    fn page_of_names(&self, from: NamePlace, only: &[Ino], looks: u64) -> CheckPage<CheckedName, NamePlace> {
        let first = DentryKey { parent: from.directory, cookie: from.cookie };
        let (mut rows, mut looked, mut bytes) = (Vec::new(), 0, 0);
        for (key, d) in self.t.dentries.range(&first) {
            let place = NamePlace { directory: key.parent, cookie: key.cookie };
            if rows.len() >= CHECK_ROWS_MAX || looked >= looks || bytes >= CHECK_NAME_BYTES_MAX {
                return CheckPage { rows, looked, next: Some(place) };
            }
            looked += 1;
            if only.is_empty() {
                rows.push(CheckedName { place, name: None, child: d.ino, kind: d.kind });
            } else if only.binary_search(&d.ino).is_ok() {
                bytes += d.name.as_bytes().len();
                rows.push(CheckedName { place, name: Some(d.name), child: d.ino, kind: d.kind });
            }
        }
        CheckPage { rows, looked, next: None }
    }
    fn page_of_sessions(&self, from: SessionId, looks: u64) -> CheckPage<SessionId, SessionId> {
        let (mut rows, mut looked) = (Vec::new(), 0);
        for (id, session) in self.t.sessions.range(&from) {
            if rows.len() >= CHECK_ROWS_MAX || looked >= looks {
                return CheckPage { rows, looked, next: Some(id) };
            }
            looked += 1;
            if session.ended.is_none() {
                rows.push(id);
            }
        }
        CheckPage { rows, looked, next: None }
    }
}
