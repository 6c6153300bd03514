//! The byte ranges that an owner may have locked, so that the client notices when the last one is unlocked.

use fusefs_types::{
    FsResult,
    lock::{LOCK_END, LockOp, SetLock},
    ops::WriteReply,
};
use std::collections::BTreeMap;

/// Whether a request removes everything that its owner has on the inode.
pub(super) fn whole(x: &SetLock) -> bool {
    x.op == LockOp::Unlock && x.start == 0 && x.end == LOCK_END
}

/// Disjoint ranges, as first and last byte. Adjacent ones are merged, so the partition's limit on locks bounds them.
#[derive(Default)]
pub(super) struct LockedRanges(BTreeMap<u64, u64>);

impl LockedRanges {
    /// Records the outcome of a request, and returns whether no range is left. A lock in doubt counts as held.
    pub(super) fn record(&mut self, request: &SetLock, result: &FsResult<WriteReply>) -> bool {
        match (request.op, result) {
            (_, Ok(WriteReply::LockBlocked(_))) | (LockOp::Unlock, Err(_)) => {}
            (LockOp::Unlock, Ok(_)) => self.remove(request.start, request.end),
            (_, Err(error)) if error.code() < 1000 => {} // the partition has refused it
            _ => self.add(request.start, request.end),
        }
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, mut start: u64, mut end: u64) {
        while let Some((first, last)) = self.take_overlap(start.saturating_sub(1), end.saturating_add(1)) {
            (start, end) = (start.min(first), end.max(last));
        }
        self.0.insert(start, end);
    }

    fn remove(&mut self, start: u64, end: u64) {
        while let Some((first, last)) = self.take_overlap(start, end) {
            if first < start {
                self.0.insert(first, start - 1);
            }
            if last > end {
                self.0.insert(end + 1, last);
            }
        }
    }

    fn take_overlap(&mut self, start: u64, end: u64) -> Option<(u64, u64)> {
        let (&first, _) = self.0.range(..=end).next_back().filter(|(_, last)| **last >= start)?;
        self.0.remove_entry(&first)
    }
}
