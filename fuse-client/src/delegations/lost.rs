//! Acknowledged operations that a partition has refused, and the errors that report them to applications.
//!
//! Their records stay in the journal, so each later client process finds them refused again. The journal therefore
//! notes each error that was reported.

use super::{
    Shared,
    delegation::PendingOp,
    records::{LossReport, decode_report, encode_report},
};
use bytes::Bytes;
use fusefs_types::{FsError, FsResult, Ino};
use parking_lot::Mutex;
use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// An error is noted so long after its call, when the kernel has it. If this process dies first, it is reported again.
const NOTE_AFTER: Duration = Duration::from_millis(100);

impl Shared {
    /// Notes in the journal which errors were just reported.
    pub(super) fn note_reports(self: &Arc<Self>) {
        let (reports, shared) = (std::mem::take(&mut self.lost.state.lock().unnoted), self.clone());
        if reports.is_empty() {
            return;
        }
        self.spawn(async move {
            sleep_until(Instant::now() + NOTE_AFTER).await;
            let Some(records) = &shared.records else { return };
            for (ino, report) in reports {
                let _ = records.append(ino, &encode_report(ino, report)); // without the note it is reported again
            }
        });
    }
}

/// Write-behind operations that are lost. The next fsync and the next change of each inode fail, once.
#[derive(Default)]
pub(super) struct LostInodes {
    some: AtomicBool,
    state: Mutex<Lost>,
}

#[derive(Default)]
struct Lost {
    /// Whose next fsync or close fails.
    unsynced: HashSet<Ino>,
    /// Whose next change fails.
    unchanged: HashSet<Ino>,
    /// Files that were never made: their bytes have no place to go, and stay in the journal.
    never_made: HashSet<Ino>,
    /// Of the operations. A mount that has lost some begins no delegation any more, so these do not grow.
    orders: HashSet<u64>,
    /// Errors that earlier client processes have reported.
    reported: HashSet<(Ino, LossReport)>,
    /// Those of this one that the journal lacks.
    unnoted: Vec<(Ino, LossReport)>,
}

impl LostInodes {
    /// Nothing is lost yet. `found`: the records of earlier client processes.
    pub(super) fn new(found: &[(u64, Bytes)]) -> LostInodes {
        let reported = found.iter().filter_map(|(_, payload)| decode_report(payload)).collect();
        LostInodes { some: AtomicBool::new(false), state: Mutex::new(Lost { reported, ..Lost::default() }) }
    }

    /// Whether anything was lost since this process began.
    pub(super) fn some(&self) -> bool {
        self.some.load(Ordering::Acquire)
    }

    /// These operations are lost.
    pub(super) fn add(&self, ops: &[PendingOp]) {
        if ops.is_empty() {
            return;
        }
        let s = &mut *self.state.lock();
        for op in ops {
            s.unsynced.extend(op.touched.iter().filter(|ino| !s.reported.contains(&(**ino, LossReport::Sync))));
            s.unchanged.extend(op.touched.iter().filter(|ino| !s.reported.contains(&(**ino, LossReport::Change))));
            s.orders.insert(op.order);
            s.never_made.extend(Some(op.op.makes).filter(|ino| *ino != Ino(0)));
        }
        self.some.store(true, Ordering::Release);
    }

    /// For the caller of the operation with this order number, which is not pending any more.
    pub(super) fn operation(&self, order: u64) -> FsResult<()> {
        let lost = self.some() && self.state.lock().orders.contains(&order);
        if lost { Err(FsError::DelegationLost) } else { Ok(()) }
    }

    /// For fsync and close.
    pub(super) fn settle(&self, ino: Ino) -> FsResult<()> {
        if !self.some() {
            return Ok(());
        }
        let mut s = self.state.lock();
        if !s.unsynced.remove(&ino) {
            return Ok(());
        }
        s.unnoted.push((ino, LossReport::Sync));
        Err(FsError::DelegationLost)
    }

    /// For a change of these inodes, perhaps with bytes.
    pub(super) fn change(&self, inos: &[Ino], writes_bytes: bool) -> FsResult<()> {
        if !self.some() {
            return Ok(());
        }
        let mut s = self.state.lock();
        if writes_bytes && inos.iter().any(|ino| s.never_made.contains(ino)) {
            return Err(FsError::Io); // "no such file" would drop the bytes
        }
        let lost: Vec<Ino> = inos.iter().copied().filter(|ino| s.unchanged.remove(ino)).collect();
        s.unnoted.extend(lost.iter().map(|ino| (*ino, LossReport::Change)));
        if lost.is_empty() { Ok(()) } else { Err(FsError::DelegationLost) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{
        Hlc,
        write_behind::{WriteBehindBody, WriteBehindOp},
    };

    /// A call waits for its partition when the journal has stalled.
    #[test]
    fn the_caller_of_a_lost_operation_hears_of_it_also_after_an_fsync_has() {
        let (lost, dir) = (LostInodes::default(), Ino(10));
        let op = WriteBehindOp {
            told: Hlc(1),
            makes: Ino(0),
            print: 0,
            found: Vec::new(),
            body: WriteBehindBody::Return(dir),
        };
        lost.add(&[PendingOp { sequence: 1, op, record: None, bytes: 0, since_ms: 0, order: 7, touched: vec![dir] }]);
        assert_eq!((lost.settle(dir), lost.settle(dir)), (Err(FsError::DelegationLost), Ok(())));
        assert_eq!((lost.operation(7), lost.operation(6)), (Err(FsError::DelegationLost), Ok(())));
    }
}
