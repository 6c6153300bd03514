//! The write-behind operations of earlier client processes of this mount, and the requests that the kernel and the
//! journal repeat.
//!
//! The partitions receive all of these operations before this process does anything else there: until then changes,
//! commits, locks and queries wait. One that is repeated gets the reply that it had, whether the kernel has received it
//! or not. All other repeated operations go to their partitions, which may have executed them.

use super::{
    delegation::PendingOp,
    records::{EarlierOperation, RequestKey, decode, request_of},
};
use crate::meta::Meta;
use bytes::Bytes;
use fusefs_data_path::WriteBehindRecords;
use fusefs_types::{
    FsError, FsResult, PartitionId,
    ids::OpId,
    ops::{Read, ReadReply, WriteReply},
    write_behind::{LOSS_REPORTED, WriteBehindBody},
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
        let earlier = match decode(*record, payload) {
            Ok(earlier) if earlier.sequence == LOSS_REPORTED => continue,
            Ok(earlier) => earlier,
            Err(error) => {
                tracing::error!(record, %error, "an answered operation in the journal cannot be read");
                continue;
            }
        };
        replies.extend(earlier.reply.clone().map(|reply| (earlier.id, Ok(reply))));
        let (partition, sequence) = (earlier.partition, (earlier.delegation, earlier.sequence));
        sorted.entry(partition).or_default().insert(sequence, pending(earlier));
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

/// Counts the write-behind operations of a journal that the volume may lack. The journal's session has ended, so no
/// partition takes them or knows their watermarks any more.
pub async fn unproven(meta: &dyn Meta, mut records: WriteBehindRecords) -> usize {
    let (unreadable, ops) = unproven_operations(meta, &records.recovered()).await;
    unreadable + ops.len()
}

/// The number of records that cannot be read, and the operations that the volume may lack, in the order in which they
/// were acknowledged. A partition applies them in order. So it has all up to the last one that has left a trace: the
/// inode that it has made, or its time as the version of one. Each one after that costs a few RPCs.
pub(super) async fn unproven_operations(meta: &dyn Meta, found: &[(u64, Bytes)]) -> (usize, Vec<PendingOp>) {
    let delegations: Vec<VecDeque<PendingOp>> = sort(found).0.into_values().flatten().map(|(_, ops)| ops).collect();
    let mut lacking = Vec::new();
    for mut ops in delegations {
        while let Some(last) = ops.pop_back()
            && !has_left_trace(meta, &last).await
        {
            lacking.push(last);
        }
    }
    lacking.sort_by_key(|op| op.order);
    (found.iter().filter(|(record, payload)| decode(*record, payload).is_err()).count(), lacking)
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

fn pending(earlier: EarlierOperation) -> PendingOp {
    let EarlierOperation { record, sequence, id, op, bytes, .. } = earlier;
    let touched = match (&op.body, &earlier.reply) {
        (WriteBehindBody::Write(write), Some(reply)) => super::names::touched(write, reply),
        (WriteBehindBody::Write(write), None) => super::names::directories(write),
        (WriteBehindBody::Return(dir), _) => vec![*dir],
    };
    // Records of all partitions are numbered in the order of acknowledgement.
    PendingOp { sequence, op, record: Some((id, record)), bytes, since_ms: 0, order: record, touched }
}

/// Requests of earlier client processes that may come again.
pub(super) struct EarlierRequests {
    /// Spares others the lock.
    some: AtomicBool,
    state: Mutex<ComingAgain>,
}

struct ComingAgain {
    /// Replies in the journal. An error means that the partition has not taken the operation.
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

    /// The reply that an operation had, if an earlier process has acknowledged it locally.
    pub(super) fn reply(&self, id: OpId) -> Option<FsResult<WriteReply>> {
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

    /// Nothing more will be repeated. Returns the requests whose replies are not needed any more.
    pub(super) fn resumed(&self) -> Vec<RequestKey> {
        let mut s = self.state.lock();
        let ComingAgain { replies, again } = &mut *s;
        let all: HashSet<RequestKey> = replies.keys().map(|id| request_of(*id)).collect();
        replies.retain(|id, _| again.contains(&request_of(*id)));
        all.into_iter().filter(|request| !again.contains(request)).collect()
    }

    /// The reply to a request has arrived.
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
