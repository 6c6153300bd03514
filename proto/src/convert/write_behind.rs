//! A client's write-behind operations under a delegation, and their partition's reply to them.

use super::{
    common::{self, from_inos, inos, list, need},
    delegation::{from_numbers, numbers},
    ops,
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, PartitionId, limits,
    ops::{Envelope, Reply},
    write_behind::{DelegationEnd, WriteBehindBatch, WriteBehindBody, WriteBehindOp, WriteBehindReply},
};

/// Operation to the wire.
pub fn op(o: &WriteBehindOp) -> pb::WriteBehindOp {
    use pb::write_behind_op::Body as B;
    let body = match &o.body {
        WriteBehindBody::Write(write) => B::Write(ops::write(write)),
        WriteBehindBody::Return(dir) => B::Returned(dir.0),
    };
    pb::WriteBehindOp { told: o.told.0, makes: o.makes.0, print: o.print, found: o.found.clone(), body: Some(body) }
}

/// Operation from the wire.
pub fn from_op(o: pb::WriteBehindOp) -> FsResult<WriteBehindOp> {
    use pb::write_behind_op::Body as B;
    let body = match o.body.ok_or(FsError::UpgradeNeeded)? {
        B::Write(write) => WriteBehindBody::Write(ops::from_write(Some(write))?),
        B::Returned(dir) => WriteBehindBody::Return(Ino(dir)),
    };
    let found = list(o.found, limits::WRITE_BEHIND_FOUND_MAX, Ok)?;
    Ok(WriteBehindOp { told: Hlc(o.told), makes: Ino(o.makes), print: o.print, found, body })
}

/// Batch to the wire.
pub fn batch(b: &WriteBehindBatch) -> pb::WriteBehindBatch {
    pb::WriteBehindBatch {
        session: Some(pb::SessionToken { session: common::id128(b.session.0), token: common::token(b.token) }),
        delegation: b.delegation,
        first: b.first,
        ops: b.ops.iter().map(op).collect(),
        ends: b.ends,
    }
}

/// Batch from the wire, with no more operations and pieces than one command may have.
pub fn from_batch(b: pb::WriteBehindBatch) -> FsResult<WriteBehindBatch> {
    let who = need(b.session)?;
    let ops = list(b.ops, limits::WRITE_BEHIND_OPS_MAX, from_op)?;
    if ops.iter().map(WriteBehindOp::pieces).sum::<usize>() > limits::WRITE_BEHIND_PIECES_MAX {
        return Err(FsError::Invalid);
    }
    Ok(WriteBehindBatch {
        session: common::session(who.session),
        token: common::from_token(who.token),
        delegation: b.delegation,
        first: b.first,
        ops,
        ends: b.ends,
    })
}

fn batch_reply(a: &WriteBehindReply) -> pb::WriteBehindReply {
    pb::WriteBehindReply {
        watermark: a.watermark,
        over: a.over.map_or(0, |end| end as u32),
        refused: a.refused.map_or(0, common::code),
        waits: a.waits,
        differs: a.differs,
        stamp: a.stamp.0,
        numbers: numbers(&a.numbers),
        tight: a.tight,
        closed: a.closed,
        conflicts: a.conflicts,
    }
}

fn from_batch_reply(a: pb::WriteBehindReply) -> FsResult<WriteBehindReply> {
    let end = |code: u32| u8::try_from(code).ok().and_then(DelegationEnd::from_code).ok_or(FsError::Invalid);
    Ok(WriteBehindReply {
        watermark: a.watermark,
        over: if a.over == 0 { None } else { Some(end(a.over)?) },
        refused: (a.refused != 0).then(|| common::from_code(a.refused)),
        waits: a.waits,
        differs: a.differs,
        stamp: Hlc(a.stamp),
        numbers: from_numbers(a.numbers)?,
        tight: a.tight,
        closed: a.closed,
        conflicts: a.conflicts,
    })
}

/// Batch RPC to the wire. `opened`: files that the session has opened by itself since the last one.
pub fn request(e: &Envelope, partition: PartitionId, b: &WriteBehindBatch, opened: &[Ino]) -> pb::WriteBehindRequest {
    pb::WriteBehindRequest {
        envelope: Some(common::envelope(e)),
        partition: partition.0,
        batch: Some(batch(b)),
        opened: inos(opened),
    }
}

/// Batch RPC from the wire.
pub fn from_request(r: pb::WriteBehindRequest) -> FsResult<(Envelope, PartitionId, WriteBehindBatch, Vec<Ino>)> {
    if r.opened.len() > limits::WRITE_BEHIND_OPENED_MAX {
        return Err(FsError::Invalid);
    }
    let (envelope, batch) = (common::from_envelope(r.envelope)?, from_batch(need(r.batch)?)?);
    Ok((envelope, PartitionId(r.partition), batch, from_inos(r.opened)))
}

/// Reply of a batch RPC to the wire.
pub fn response(r: &Reply<WriteBehindReply>) -> pb::WriteBehindResponse {
    use pb::write_behind_response::Result as R;
    let result = match &r.result {
        Ok(reply) => R::Reply(batch_reply(reply)),
        Err(refusal) => R::Refusal(common::refusal(refusal)),
    };
    pb::WriteBehindResponse { head: Some(ops::head(r.head)), result: Some(result) }
}

/// Reply of a batch RPC from the wire.
pub fn from_response(r: pb::WriteBehindResponse) -> FsResult<Reply<WriteBehindReply>> {
    use pb::write_behind_response::Result as R;
    let result = match need(r.result)? {
        R::Reply(reply) => Ok(reply),
        R::Refusal(refusal) => Err(refusal),
    };
    ops::from_parts((r.head, result), from_batch_reply)
}
