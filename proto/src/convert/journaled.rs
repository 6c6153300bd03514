//! Answered operations in the journal of a client, which keeps them as bytes that it cannot read.

use super::{
    answered,
    common::{self, need},
    ops,
};
use crate::metanode::v1 as pb;
use fusefs_types::{FsError, FsResult, PartitionId, answered::JournaledAnswer};
use prost::Message;

/// Payload of a record.
pub fn encode(a: &JournaledAnswer) -> Vec<u8> {
    let message = pb::JournaledAnswer {
        partition: a.partition.0,
        delegation: a.delegation,
        place: a.place,
        op_id: Some(common::op_id(a.op_id)),
        op: Some(answered::op(&a.op)),
        reply: a.reply.as_ref().map(ops::write_reply),
    };
    message.encode_to_vec()
}

/// Inverse of [`encode`]. Errors: [`FsError::Corrupt`] for bytes that are no message at all,
/// [`FsError::UpgradeNeeded`] for an operation that this program does not know, otherwise the limit that it breaks.
pub fn decode(payload: &[u8]) -> FsResult<JournaledAnswer> {
    let a = pb::JournaledAnswer::decode(payload).map_err(|_| FsError::Corrupt)?;
    Ok(JournaledAnswer {
        partition: PartitionId(a.partition),
        delegation: a.delegation,
        place: a.place,
        op_id: common::from_op_id(need(a.op_id)?)?,
        op: answered::from_op(need(a.op)?)?,
        reply: a.reply.map(ops::from_write_reply).transpose()?,
    })
}
