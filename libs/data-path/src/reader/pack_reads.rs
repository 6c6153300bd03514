//! Decides when a whole pack is fetched: its files were written together, and are often read together, whatever
//! directories they are in. Pure.

use fusefs_types::credit::Credit;
use fusefs_types::{Ino, ObjectId, limits};
use lru::LruCache;
use std::num::NonZeroUsize;

/// Packs whose last miss is remembered.
const PACKS: NonZeroUsize = NonZeroUsize::new(64).expect("not zero");
const PACK_BYTES: u64 = limits::OBJECT_BYTES_MAX as u64;

/// The reads of one mount from packs.
pub(super) struct PackReads {
    /// The file that missed last in each.
    missed: LruCache<ObjectId, Ino>,
    credit: Credit,
}

impl Default for PackReads {
    fn default() -> PackReads {
        PackReads { missed: LruCache::new(PACKS), credit: Credit::default() }
    }
}

impl PackReads {
    /// Takes note of a read of so many bytes. True: the whole pack is to be fetched, since a second file misses in it.
    pub fn on_read(&mut self, pack: ObjectId, ino: Ino, bytes: u64, missed: bool) -> bool {
        self.credit.record(0, bytes);
        let is_due =
            missed && self.missed.put(pack, ino).is_some_and(|other| other != ino) && self.credit.covers(PACK_BYTES);
        if is_due {
            self.missed.pop(&pack);
            self.credit.record(PACK_BYTES, 0);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::credit::{CREDIT_FIRST, EARNED};
    use fusefs_types::{Incarnation, SessionId};

    #[test]
    fn random_reads_fetch_at_most_twice_their_bytes_ahead() {
        let pack = |counter| ObjectId { session: SessionId(1 << 127), incarnation: Incarnation(1), counter };
        let mut reads = PackReads::default();
        assert!((0..100).all(|_| !reads.on_read(pack(0), Ino(1), 0, true)), "one file has its own read-ahead");
        let whole = (0..10_000).filter(|n| reads.on_read(pack(n % 50), Ino(*n), 4096, true)).count() as u64;
        assert_eq!(whole, (CREDIT_FIRST + EARNED * 10_000 * 4096) / PACK_BYTES);
    }
}
