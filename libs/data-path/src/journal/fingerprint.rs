//! What a journal remembers of a file's committed contents, so that a replay can tell another client's write from a
//! rename or a chmod. Both raise the inode's version, and the writer may set the mtime back afterwards, as `cp -p` and
//! `rsync -t` do.
//!
//! Like the quick check of rsync, this compares size and mtime, so it misses a write in place that restores both. Each
//! gets 16 bits, which is the room that a record's header has: one changed value in 65,535 goes unnoticed.

use fusefs_types::{Attr, Hlc, Time};

/// Hashes of a file's size (high half) and mtime (low half). A half that is 0 is unknown, as in the journals of earlier
/// releases. The hash is part of the journal's format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fingerprint(pub(super) u32);

impl Fingerprint {
    /// `attr` must be as its partition has it, without uncommitted writes.
    pub fn of(attr: &Attr) -> Fingerprint {
        Fingerprint(hash(&[attr.size, attr.trunc_seq]) << 16 | Fingerprint::of_mtime(attr.mtime).0)
    }

    /// A fingerprint whose size is unknown.
    pub(crate) fn of_mtime(mtime: Time) -> Fingerprint {
        Fingerprint(hash(&[mtime.0 as u64]))
    }

    pub(crate) fn is_known(self) -> bool {
        self.0 != 0
    }

    /// Whether the size is known, and the file has since been resized or truncated.
    pub(crate) fn size_differs(self, attr: &Attr) -> bool {
        self.0 >> 16 != 0 && self.0 >> 16 != Fingerprint::of(attr).0 >> 16
    }

    pub(crate) fn has_mtime(self, mtime: Time) -> bool {
        self.0 & 0xffff == Fingerprint::of_mtime(mtime).0
    }
}

/// Returns a number from 1 to 65,535.
fn hash(words: &[u64]) -> u32 {
    words.iter().fold(0, |crc, word| crc32c::crc32c_append(crc, &word.to_le_bytes())) % 0xffff + 1
}

/// The version of a file that its pending writes are based on. The newer of two compares greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Baseline {
    pub version: Hlc,
    pub fingerprint: Fingerprint,
}

impl From<&Attr> for Baseline {
    fn from(attr: &Attr) -> Baseline {
        Baseline { version: attr.change, fingerprint: Fingerprint::of(attr) }
    }
}
