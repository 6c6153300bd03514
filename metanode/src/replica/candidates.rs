//! Files that may need packing or defragmenting, as the leader has seen them go by. These are hints in memory: they
//! spare a scan of all extents, and a lost one only delays the work.

use fusefs_meta_state::gc::fragments;
use fusefs_types::{
    Ino,
    ops::{ReadReply, Write, WriteReply},
};
use std::collections::{BTreeMap, BTreeSet};

/// Files of each kind that a partition remembers.
const FILES_MAX: usize = 16 << 10;
/// A smaller file is read with few requests, however it was written.
const FRAGMENTED_BYTES_MIN: u64 = 256 << 10;

/// The hints of one replica.
#[derive(Default)]
pub(crate) struct Candidates {
    /// Files that may have staged bytes.
    staged: BTreeSet<Ino>,
    /// Files that may be fragmented, and when each changed last (ms since boot).
    changed: BTreeMap<Ino, u64>,
}

impl Candidates {
    /// Takes note of an applied mutation.
    pub(crate) fn written(&mut self, write: &Write, reply: &WriteReply, now_ms: u64) {
        let files = match reply {
            WriteReply::Committed(files) => &files[..],
            WriteReply::Appended { attr, .. } => std::slice::from_ref(attr),
            _ => &[],
        };
        for attr in files.iter().filter(|attr| attr.size >= FRAGMENTED_BYTES_MIN) {
            self.note_changed(attr.ino, now_ms);
        }
        // A copy shares the staged bytes of its source.
        if write.is_staged() || matches!(write, Write::CopyRange(_)) {
            self.note_staged(write.inodes());
        }
    }

    /// Takes note of extents that a client has asked for. This finds files that were written under another leader.
    pub(crate) fn read(&mut self, reply: &ReadReply, now_ms: u64) {
        if let ReadReply::Extents { attr, extents, .. } = reply
            && extents.len() > fragments::OBJECTS_MAX
            && attr.size >= FRAGMENTED_BYTES_MIN
            && !self.changed.contains_key(&attr.ino)
        {
            self.note_changed(attr.ino, now_ms);
        }
    }

    pub(crate) fn note_staged(&mut self, inos: impl IntoIterator<Item = Ino>) {
        for ino in inos {
            if self.staged.len() < FILES_MAX {
                self.staged.insert(ino);
            }
        }
    }

    pub(crate) fn note_changed(&mut self, ino: Ino, now_ms: u64) {
        if self.changed.len() < FILES_MAX || self.changed.contains_key(&ino) {
            self.changed.insert(ino, now_ms);
        }
    }

    /// Extents of a file are about to move, so it is judged after that.
    pub(crate) fn postpone(&mut self, ino: Ino, now_ms: u64) {
        self.changed.entry(ino).and_modify(|changed_ms| *changed_ms = now_ms);
    }

    pub(crate) fn has_changed(&self, ino: Ino) -> bool {
        self.changed.contains_key(&ino)
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    pub(crate) fn take_staged(&mut self) -> BTreeSet<Ino> {
        std::mem::take(&mut self.staged)
    }

    /// Takes out the files that have not changed since then. While `is_staging`, those with staged bytes stay.
    pub(crate) fn take_idle(&mut self, since_ms: u64, is_staging: bool) -> Vec<Ino> {
        let is_idle = |ino: &Ino, changed_ms: u64| changed_ms <= since_ms && !(is_staging && self.staged.contains(ino));
        self.changed.extract_if(.., |ino, changed_ms| is_idle(ino, *changed_ms)).map(|(ino, _)| ino).collect()
    }
}
