//! When sessions last gave up locks, as a partition's leader remembers it in its term (PROTOCOL 38). Pure: time comes
//! in as milliseconds of a clock that never goes back.
//!
//! A client that gets a lock must not use what it cached before the previous holder let go. This table tells it that no
//! other session has done so lately, which spares a mount that locks alone all invalidation. What the table does not
//! know counts as a recent release.

use fusefs_types::{Ino, SessionId};
use std::collections::BTreeMap;

/// Inodes that are remembered. When the table is full, the older half goes.
const INODES_MAX: usize = 1 << 14;

/// The releases on one inode.
#[derive(Clone, Copy, Debug, Default)]
struct Releases {
    /// The last one.
    last: (SessionId, u64),
    /// The last one by any other session than that.
    others_ms: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub struct LockReleases {
    term: u64,
    /// Releases until this time may be missing.
    unknown_ms: u64,
    inodes: BTreeMap<Ino, Releases>,
}

impl LockReleases {
    /// Enters a term. Other leaders may have seen any release until now.
    pub fn enter(&mut self, term: u64, now_ms: impl FnOnce() -> u64) {
        if self.term != term {
            *self = LockReleases { term, unknown_ms: now_ms(), inodes: BTreeMap::new() };
        }
    }

    /// The session is about to release or downgrade a lock.
    pub fn note(&mut self, ino: Ino, session: SessionId, now_ms: u64) {
        if self.inodes.len() >= INODES_MAX {
            let mut times: Vec<u64> = self.inodes.values().map(|releases| releases.last.1).collect();
            let median = *times.select_nth_unstable(INODES_MAX / 2).1;
            self.inodes.retain(|_, releases| releases.last.1 > median);
            self.unknown_ms = self.unknown_ms.max(median);
        }
        let releases = self.inodes.entry(ino).or_default();
        if releases.last.0 != session {
            releases.others_ms = releases.last.1;
        }
        releases.last = (session, now_ms);
    }

    /// For how long no other session than this one has given up a lock on the inode, at least.
    pub fn quiet_ms(&self, ino: Ino, session: SessionId, now_ms: u64) -> u32 {
        let by_others = |r: &Releases| if r.last.0 == session { r.others_ms } else { r.last.1 };
        let since_ms = self.inodes.get(&ino).map_or(0, by_others).max(self.unknown_ms);
        // Times are rounded down, so their difference may be up to 1 ms too long.
        u32::try_from(now_ms.saturating_sub(since_ms).saturating_sub(1)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);

    #[test]
    fn only_releases_of_others_and_a_new_term_end_the_quiet() {
        let mut table = LockReleases::default();
        table.enter(1, || 100);
        table.note(Ino(5), A, 200);
        assert_eq!([A, B].map(|session| table.quiet_ms(Ino(5), session, 1_001)), [900, 800]);
        table.note(Ino(5), B, 300);
        table.note(Ino(5), B, 400);
        assert_eq!([A, B].map(|session| table.quiet_ms(Ino(5), session, 1_001)), [600, 800]);
        table.enter(1, || 900);
        assert_eq!(table.quiet_ms(Ino(6), A, 1_001), 900, "another inode, the same term");
        table.enter(2, || 900);
        assert_eq!(table.quiet_ms(Ino(6), A, 1_001), 100);
    }

    #[test]
    fn a_full_table_never_overstates_the_quiet() {
        let (mut table, end) = (LockReleases::default(), 3 * INODES_MAX as u64);
        (1..end).for_each(|n| table.note(Ino(n), A, n));
        assert!(table.inodes.len() <= INODES_MAX);
        assert!((1..end).all(|n| u64::from(table.quiet_ms(Ino(n), B, end)) < end - n));
        assert!(table.quiet_ms(Ino(end), A, end) as usize >= INODES_MAX / 4, "the newer half is still known");
    }
}
