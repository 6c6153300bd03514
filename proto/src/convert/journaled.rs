//! Write-behind operations in the journal of a client, which keeps them as bytes that it cannot read.

use super::{
    common::{self, need},
    ops, write_behind,
};
use crate::metanode::v1 as pb;
use fusefs_types::{FsError, FsResult, PartitionId, write_behind::JournaledOperation};
use prost::Message;

/// Payload of a record.
pub fn encode(a: &JournaledOperation) -> Vec<u8> {
    let message = pb::JournaledOperation {
        partition: a.partition.0,
        delegation: a.delegation,
        sequence: a.sequence,
        op_id: Some(common::op_id(a.op_id)),
        op: Some(write_behind::op(&a.op)),
        reply: a.reply.as_ref().map(ops::write_reply),
    };
    message.encode_to_vec()
}

/// Inverse of [`encode`]. Errors: [`FsError::Corrupt`] for bytes that are no message at all,
/// [`FsError::UpgradeNeeded`] for an operation that this program does not know, otherwise the limit that it breaks.
pub fn decode(payload: &[u8]) -> FsResult<JournaledOperation> {
    let a = pb::JournaledOperation::decode(payload).map_err(|_| FsError::Corrupt)?;
    Ok(JournaledOperation {
        partition: PartitionId(a.partition),
        delegation: a.delegation,
        sequence: a.sequence,
        op_id: common::from_op_id(need(a.op_id)?)?,
        op: write_behind::from_op(need(a.op)?)?,
        reply: a.reply.map(ops::from_write_reply).transpose()?,
    })
}
