//! The journal's records of write-behind operations. A record is kept until the partition has applied the operation,
//! and nothing can ask for its reply again. Only this file knows what a record looks like.

use bytes::Bytes;
use fusefs_proto::convert::journaled;
use fusefs_types::{
    FsResult, Hlc, Ino, PartitionId,
    ids::{OpId, Origin},
    ops::WriteReply,
    write_behind::{JournaledOperation, LOSS_REPORTED, WriteBehindBody, WriteBehindOp},
};
use std::collections::{HashMap, HashSet};

/// Number of an operation without its step: a request is acknowledged with all of its steps.
pub(super) type RequestKey = (Origin, u64);

/// Request of an operation.
pub(super) fn request_of(op: OpId) -> RequestKey {
    (op.origin, op.number)
}

/// A write-behind operation of an earlier client process.
pub(super) struct EarlierOperation {
    /// Number of its record.
    pub record: u64,
    pub partition: PartitionId,
    pub delegation: u64,
    pub sequence: u64,
    pub id: OpId,
    pub op: WriteBehindOp,
    pub reply: Option<WriteReply>,
    /// Length of the record.
    pub bytes: usize,
}

/// Payload of the record of an operation: it has all that the next client process needs.
pub(super) fn encode(
    (partition, delegation, sequence): (PartitionId, u64, u64),
    op_id: OpId,
    op: &WriteBehindOp,
    reply: &WriteReply,
) -> Vec<u8> {
    let (op, reply) = (op.clone(), Some(reply.clone()));
    journaled::encode(&JournaledOperation { partition, delegation, sequence, op_id, op, reply })
}

/// Inverse of [`encode`]. Errors: the record is damaged, or of a later version.
pub(super) fn decode(record: u64, payload: &Bytes) -> FsResult<EarlierOperation> {
    let JournaledOperation { partition, delegation, sequence, op_id: id, op, reply } = journaled::decode(payload)?;
    Ok(EarlierOperation { record, partition, delegation, sequence, id, op, reply, bytes: payload.len() })
}

/// The call that has failed because operations on its inode are lost. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum LossReport {
    /// fsync or close.
    Sync = 1,
    /// A change.
    Change = 2,
}

/// Payload of the record which says that a loss was reported: see [`LOSS_REPORTED`].
pub(super) fn encode_report(ino: Ino, report: LossReport) -> Vec<u8> {
    let (print, body) = (report as u64, WriteBehindBody::Return(ino));
    let op = WriteBehindOp { told: Hlc(0), makes: Ino(0), print, found: Vec::new(), body };
    let (partition, op_id) = (PartitionId(0), OpId::default());
    journaled::encode(&JournaledOperation { partition, delegation: 0, sequence: LOSS_REPORTED, op_id, op, reply: None })
}

/// Inverse of [`encode_report`]. None: it is another record.
pub(super) fn decode_report(payload: &Bytes) -> Option<(Ino, LossReport)> {
    let op = journaled::decode(payload).ok().filter(|reply| reply.sequence == LOSS_REPORTED)?.op;
    let report = [LossReport::Sync, LossReport::Change].into_iter().find(|report| *report as u64 == op.print)?;
    if let WriteBehindBody::Return(ino) = op.body { Some((ino, report)) } else { None }
}

/// Records that are still needed.
#[derive(Default)]
pub(super) struct NeededRecords {
    /// Records of requests whose replies have not arrived yet, as far as known.
    unheard: HashMap<RequestKey, Vec<u64>>,
    /// Those that only one of the two reasons still keeps.
    half: HashSet<u64>,
}

impl NeededRecords {
    /// A new record.
    pub(super) fn add(&mut self, id: OpId, record: u64) {
        self.unheard.entry(request_of(id)).or_default().push(record);
    }

    /// Partitions have applied the operations of these records. Returns those that are not needed any more.
    pub(super) fn applied(&mut self, records: &[u64]) -> Vec<u64> {
        records.iter().copied().filter(|record| self.is_second(*record)).collect()
    }

    /// The reply to this request has arrived, or nothing can ask for it again. Returns the records that are not needed
    /// any more.
    pub(super) fn acknowledged(&mut self, request: RequestKey) -> Vec<u64> {
        let records = self.unheard.remove(&request).unwrap_or_default();
        self.applied(&records)
    }

    /// Each record comes here twice, once for each reason.
    fn is_second(&mut self, record: u64) -> bool {
        let known = self.half.remove(&record);
        if !known {
            self.half.insert(record);
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks: PROTOCOL 60.
    #[test]
    fn a_record_goes_when_its_operation_is_applied_and_acknowledged() {
        let id = |number, step| OpId { origin: Origin::Fuse, number, step, ..OpId::default() };
        let mut needed = NeededRecords::default();
        needed.add(id(4, 0), 10);
        needed.add(id(4, 1), 11);
        needed.add(id(6, 0), 12);
        assert!(needed.applied(&[10]).is_empty());
        assert_eq!(needed.acknowledged((Origin::Fuse, 4)), [10], "the other one is not applied");
        assert!(needed.acknowledged((Origin::Fuse, 4)).is_empty(), "once");
        assert!(needed.acknowledged((Origin::Journal, 6)).is_empty(), "another counter");
        assert_eq!(needed.applied(&[11, 12]), [11]);
        assert_eq!(needed.acknowledged((Origin::Fuse, 6)), [12]);
        assert!(needed.unheard.is_empty() && needed.half.is_empty());
    }
}
