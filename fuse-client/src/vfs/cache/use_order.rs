//! The order in which inodes are used after a lock handover, which predicts their order after the next one.
//!
//! A handover invalidates all cached attributes, and a web page then checks the same hundreds of files each time. The
//! order is only a hint: it adds inodes to an RPC that is due anyway, and never makes an attribute valid.

use fusefs_types::Ino;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};

/// Inodes that are remembered.
const INODES_MAX: usize = 4096;
/// Successors that are offered for one RPC. Some are valid already, or belong to other partitions.
const SUCCESSORS_MAX: usize = 512;
/// The order is recorded and used for so long after a handover. Afterwards a cache hit takes no lock for it.
const ACTIVE_NS: u64 = 10_000_000_000;

#[derive(Default)]
struct Sequence {
    inodes: BTreeMap<u64, Ino>,
    positions: HashMap<Ino, u64>,
    next: u64,
    /// The first position that was assigned after the last handover.
    handover: u64,
}

/// See the module. All times are CLOCK_BOOTTIME nanoseconds.
#[derive(Default)]
pub(super) struct UseOrder {
    sequence: Mutex<Sequence>,
    active_until: AtomicU64,
}

impl UseOrder {
    pub(super) fn note_handover(&self, now: u64) {
        let mut sequence = self.sequence.lock();
        sequence.handover = sequence.next;
        self.active_until.fetch_max(now.saturating_add(ACTIVE_NS), Ordering::Relaxed);
    }

    fn is_active(&self, now: u64) -> bool {
        now < self.active_until.load(Ordering::Relaxed)
    }

    /// The first use of an inode after a handover moves it to the end.
    pub(super) fn note_use(&self, ino: Ino, now: u64) {
        if !self.is_active(now) {
            return;
        }
        let Sequence { inodes, positions, next, handover } = &mut *self.sequence.lock();
        if positions.get(&ino).is_some_and(|position| *position >= *handover) {
            return;
        }
        if let Some(old) = positions.insert(ino, *next) {
            inodes.remove(&old);
        }
        inodes.insert(*next, ino);
        *next += 1;
        if inodes.len() > INODES_MAX
            && let Some((_, oldest)) = inodes.pop_first()
        {
            positions.remove(&oldest);
        }
    }

    /// The inodes that were used after this one the last time.
    pub(super) fn successors(&self, ino: Ino, now: u64) -> Vec<Ino> {
        if !self.is_active(now) {
            return Vec::new();
        }
        let sequence = self.sequence.lock();
        let Some(position) = sequence.positions.get(&ino) else { return Vec::new() };
        sequence.inodes.range(position + 1..).take(SUCCESSORS_MAX).map(|(_, ino)| *ino).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_handover(order: &UseOrder, used: impl IntoIterator<Item = u64>) {
        order.note_handover(0);
        used.into_iter().for_each(|ino| order.note_use(Ino(ino), 0));
    }

    #[test]
    fn only_the_first_use_after_a_handover_counts() {
        let order = UseOrder::default();
        after_handover(&order, [9, 4, 9, 7, 4]);
        assert_eq!(order.successors(Ino(9), 0), [Ino(4), Ino(7)]);
        after_handover(&order, [7, 9]);
        assert_eq!(order.successors(Ino(7), 0), [Ino(9)]);
        assert_eq!(order.successors(Ino(7), ACTIVE_NS), []);
    }

    #[test]
    fn the_oldest_inodes_are_forgotten() {
        let order = UseOrder::default();
        after_handover(&order, 0..=INODES_MAX as u64);
        assert_eq!((order.successors(Ino(0), 0).len(), order.successors(Ino(1), 0).len()), (0, SUCCESSORS_MAX));
        let sequence = order.sequence.lock();
        assert_eq!((sequence.inodes.len(), sequence.positions.len()), (INODES_MAX, INODES_MAX));
    }
}
