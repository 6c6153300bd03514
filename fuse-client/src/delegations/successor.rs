//! What earlier client processes of this mount have answered by themselves, and what the kernel and the journal ask
//! again.
//!
//! The partitions hear of all of it before this process does anything else there: until then changes, commits, locks
//! and questions wait. An operation that comes again gets the answer that it had, whether the kernel has heard it or
//! not. All others that come again go to their partitions, which may have executed them.

use super::{
    delegation::PendingOp,
    records::{EarlierAnswer, RequestKey, decode, request_of},
};
use crate::meta::Meta;
use bytes::Bytes;
use fusefs_data_path::AnswerRecords;
use fusefs_types::{
    FsError, FsResult, Ino, PartitionId,
    answered::AnsweredBody,
    ids::OpId,
    ops::{Read, ReadReply, WriteReply},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    sync::atomic::{AtomicBool, Ordering},
};

/// Pending operations of earlier client processes by delegation, oldest first.
pub(super) type EarlierDelegations = VecDeque<(u64, VecDeque<PendingOp>)>;

/// Sorts what the journal has: by partition, delegation and place. What cannot be read leaves a gap, and the partition
/// takes nothing behind that, unless it has applied it already.
pub(super) fn sort(found: &[(u64, Bytes)]) -> (BTreeMap<PartitionId, EarlierDelegations>, EarlierRequests) {
    let mut sorted: BTreeMap<PartitionId, BTreeMap<(u64, u64), PendingOp>> = BTreeMap::new();
    let mut replies = HashMap::new();
    for (record, payload) in found {
        let answer = match decode(*record, payload) {
            Ok(answer) => answer,
            Err(error) => {
                tracing::error!(record, %error, "an answered operation in the journal cannot be read");
                continue;
            }
        };
        replies.extend(answer.reply.clone().map(|reply| (answer.id, Ok(reply))));
        let (partition, place) = (answer.partition, (answer.delegation, answer.place));
        sorted.entry(partition).or_default().insert(place, pending(answer));
    }
    let by_delegation = |ops: BTreeMap<(u64, u64), PendingOp>| {
        let mut all = EarlierDelegations::new();
        for ((delegation, _), op) in ops {
            match all.back_mut().filter(|(number, _)| *number == delegation) {
                Some((_, ops)) => ops.push_back(op),
                None => all.push_back((delegation, VecDeque::from([op]))),
            }
        }
        all
    };
    let sorted = sorted.into_iter().map(|(partition, ops)| (partition, by_delegation(ops))).collect();
    (sorted, EarlierRequests::new(replies))
}

/// For a journal whose session has ended, so that no partition takes its answered operations or knows their marks any
/// more: how many of them the volume may lack. A partition applies them in order. So it has all up to the last one that
/// has left a trace: the inode that it has made, or its time as the version of one. A few RPCs for each behind that.
pub async fn unproven(meta: &dyn Meta, mut records: AnswerRecords) -> usize {
    let found = records.recovered();
    let delegations: Vec<VecDeque<PendingOp>> = sort(&found).0.into_values().flatten().map(|(_, ops)| ops).collect();
    let mut count = found.len();
    for mut ops in delegations {
        while let Some(last) = ops.back()
            && !has_left_trace(meta, last).await
        {
            ops.pop_back();
        }
        count -= ops.len();
    }
    count
}

async fn has_left_trace(meta: &dyn Meta, pending: &PendingOp) -> bool {
    for &ino in &pending.touched {
        if let Ok(ReadReply::Attr(attr)) = meta.read(Read::GetAttr { ino }).await
            && (ino == pending.op.makes || attr.change == pending.op.told)
        {
            return true;
        }
    }
    false
}

fn pending(answer: EarlierAnswer) -> PendingOp {
    let EarlierAnswer { record, place, id, op, bytes, .. } = answer;
    let touched = match (&op.body, &answer.reply) {
        (AnsweredBody::Write(write), Some(reply)) => super::names::touched(write, reply),
        (AnsweredBody::Write(write), None) => super::names::directories(write),
        (AnsweredBody::Return(dir), _) => vec![*dir],
    };
    // Records of all partitions are numbered in the order of the answers.
    PendingOp { place, op, record: Some((id, record)), bytes, since_ms: 0, order: record, touched }
}

/// Requests of earlier client processes that may come again.
pub(super) struct EarlierRequests {
    /// Spares others the lock.
    some: AtomicBool,
    state: Mutex<ComingAgain>,
}

struct ComingAgain {
    /// Answers in the journal. An error: the partition has not taken the operation.
    replies: HashMap<OpId, FsResult<WriteReply>>,
    /// Requests that have come again, or surely will.
    again: HashSet<RequestKey>,
}

impl EarlierRequests {
    fn new(replies: HashMap<OpId, FsResult<WriteReply>>) -> EarlierRequests {
        let some = AtomicBool::new(!replies.is_empty());
        EarlierRequests { some, state: Mutex::new(ComingAgain { replies, again: HashSet::new() }) }
    }

    fn some(&self) -> bool {
        self.some.load(Ordering::Acquire)
    }

    /// These requests come again.
    pub(super) fn expect(&self, requests: impl IntoIterator<Item = RequestKey>) {
        self.state.lock().again.extend(requests);
        self.some.store(true, Ordering::Release);
    }

    /// The answer that an operation had, if an earlier process has answered it by itself.
    pub(super) fn answer(&self, id: OpId) -> Option<FsResult<WriteReply>> {
        if self.some() { self.state.lock().replies.get(&id).cloned() } else { None }
    }

    /// Whether a partition may have executed this operation for an earlier process.
    pub(super) fn is_again(&self, id: OpId) -> bool {
        self.some() && self.state.lock().again.contains(&request_of(id))
    }

    /// These operations were never applied.
    pub(super) fn lost(&self, ids: impl Iterator<Item = OpId>) {
        if self.some() {
            let mut s = self.state.lock();
            for id in ids {
                if let Some(reply) = s.replies.get_mut(&id) {
                    *reply = Err(FsError::DelegationLost);
                }
            }
        }
    }

    /// Nothing more will come again. Returns the requests whose answers are not needed any more.
    pub(super) fn resumed(&self) -> Vec<RequestKey> {
        let mut s = self.state.lock();
        let ComingAgain { replies, again } = &mut *s;
        let all: HashSet<RequestKey> = replies.keys().map(|id| request_of(*id)).collect();
        replies.retain(|id, _| again.contains(&request_of(*id)));
        all.into_iter().filter(|request| !again.contains(request)).collect()
    }

    /// The answer of a request has arrived.
    pub(super) fn acknowledged(&self, request: RequestKey) {
        if self.some() {
            let mut s = self.state.lock();
            if s.again.remove(&request) {
                s.replies.retain(|id, _| request_of(*id) != request);
                self.some.store(!s.again.is_empty() || !s.replies.is_empty(), Ordering::Release);
            }
        }
    }
}

/// What was answered and is lost. The next fsync and the next change of each inode fail, once.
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
}

impl LostInodes {
    /// Whether anything was lost since this process began.
    pub(super) fn some(&self) -> bool {
        self.some.load(Ordering::Acquire)
    }

    /// These operations are lost.
    pub(super) fn add(&self, ops: &[PendingOp]) {
        if ops.is_empty() {
            return;
        }
        let mut s = self.state.lock();
        for op in ops {
            s.unsynced.extend(&op.touched);
            s.unchanged.extend(&op.touched);
            s.orders.insert(op.order);
            s.never_made.extend(Some(op.op.makes).filter(|ino| *ino != Ino(0)));
        }
        self.some.store(true, Ordering::Release);
    }

    /// For the caller of the operation with this order, which is not pending any more.
    pub(super) fn operation(&self, order: u64) -> FsResult<()> {
        let lost = self.some() && self.state.lock().orders.contains(&order);
        if lost { Err(FsError::DelegationLost) } else { Ok(()) }
    }

    /// For fsync and close.
    pub(super) fn settle(&self, ino: Ino) -> FsResult<()> {
        let lost = self.some() && self.state.lock().unsynced.remove(&ino);
        if lost { Err(FsError::DelegationLost) } else { Ok(()) }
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
        let lost = inos.iter().filter(|ino| s.unchanged.remove(*ino)).count();
        if lost > 0 { Err(FsError::DelegationLost) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{Hlc, answered::AnsweredOp};

    /// A call waits for its partition when the journal has stalled.
    #[test]
    fn the_caller_of_a_lost_operation_hears_of_it_also_after_an_fsync_has() {
        let (lost, dir) = (LostInodes::default(), Ino(10));
        let op = AnsweredOp { told: Hlc(1), makes: Ino(0), print: 0, body: AnsweredBody::Return(dir) };
        lost.add(&[PendingOp { place: 1, op, record: None, bytes: 0, since_ms: 0, order: 7, touched: vec![dir] }]);
        assert_eq!((lost.settle(dir), lost.settle(dir)), (Err(FsError::DelegationLost), Ok(())));
        assert_eq!((lost.operation(7), lost.operation(6)), (Err(FsError::DelegationLost), Ok(())));
    }
}
