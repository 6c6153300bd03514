//! Operations that a client has answered under a delegation, and what their partition says to them.

use super::{
    common::{self, from_inos, inos, list, need},
    delegation::{from_numbers, numbers},
    ops,
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, PartitionId,
    answered::{AnsweredBatch, AnsweredBody, AnsweredOp, BatchAnswer, DelegationEnd},
    limits,
    ops::{Envelope, Reply},
};

/// Operation to the wire.
pub fn op(o: &AnsweredOp) -> pb::AnsweredOp {
    use pb::answered_op::Body as B;
    let body = match &o.body {
        AnsweredBody::Write(write) => B::Write(ops::write(write)),
        AnsweredBody::Return(dir) => B::Returned(dir.0),
    };
    pb::AnsweredOp { told: o.told.0, makes: o.makes.0, print: o.print, found: o.found.clone(), body: Some(body) }
}

/// Operation from the wire.
pub fn from_op(o: pb::AnsweredOp) -> FsResult<AnsweredOp> {
    use pb::answered_op::Body as B;
    let body = match o.body.ok_or(FsError::UpgradeNeeded)? {
        B::Write(write) => AnsweredBody::Write(ops::from_write(Some(write))?),
        B::Returned(dir) => AnsweredBody::Return(Ino(dir)),
    };
    let found = list(o.found, limits::ANSWERED_FOUND_MAX, Ok)?;
    Ok(AnsweredOp { told: Hlc(o.told), makes: Ino(o.makes), print: o.print, found, body })
}

/// Batch to the wire.
pub fn batch(b: &AnsweredBatch) -> pb::AnsweredBatch {
    pb::AnsweredBatch {
        session: Some(pb::SessionToken { session: common::id128(b.session.0), token: common::token(b.token) }),
        delegation: b.delegation,
        first: b.first,
        ops: b.ops.iter().map(op).collect(),
        ends: b.ends,
    }
}

/// Batch from the wire, with no more operations and pieces than one command may have.
pub fn from_batch(b: pb::AnsweredBatch) -> FsResult<AnsweredBatch> {
    let who = need(b.session)?;
    let ops = list(b.ops, limits::ANSWERED_OPS_MAX, from_op)?;
    if ops.iter().map(AnsweredOp::pieces).sum::<usize>() > limits::ANSWERED_PIECES_MAX {
        return Err(FsError::Invalid);
    }
    Ok(AnsweredBatch {
        session: common::session(who.session),
        token: common::from_token(who.token),
        delegation: b.delegation,
        first: b.first,
        ops,
        ends: b.ends,
    })
}

fn answer(a: &BatchAnswer) -> pb::BatchAnswer {
    pb::BatchAnswer {
        mark: a.mark,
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

fn from_answer(a: pb::BatchAnswer) -> FsResult<BatchAnswer> {
    let end = |code: u32| u8::try_from(code).ok().and_then(DelegationEnd::from_code).ok_or(FsError::Invalid);
    Ok(BatchAnswer {
        mark: a.mark,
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
pub fn request(e: &Envelope, partition: PartitionId, b: &AnsweredBatch, opened: &[Ino]) -> pb::AnsweredRequest {
    pb::AnsweredRequest {
        envelope: Some(common::envelope(e)),
        partition: partition.0,
        batch: Some(batch(b)),
        opened: inos(opened),
    }
}

/// Batch RPC from the wire.
pub fn from_request(r: pb::AnsweredRequest) -> FsResult<(Envelope, PartitionId, AnsweredBatch, Vec<Ino>)> {
    if r.opened.len() > limits::ANSWERED_OPENED_MAX {
        return Err(FsError::Invalid);
    }
    let (envelope, batch) = (common::from_envelope(r.envelope)?, from_batch(need(r.batch)?)?);
    Ok((envelope, PartitionId(r.partition), batch, from_inos(r.opened)))
}

/// Answer of a batch RPC to the wire.
pub fn response(r: &Reply<BatchAnswer>) -> pb::AnsweredResponse {
    use pb::answered_response::Result as R;
    let result = match &r.result {
        Ok(reply) => R::Answer(answer(reply)),
        Err(refusal) => R::Refusal(common::refusal(refusal)),
    };
    pb::AnsweredResponse { head: Some(ops::head(r.head)), result: Some(result) }
}

/// Answer of a batch RPC from the wire.
pub fn from_response(r: pb::AnsweredResponse) -> FsResult<Reply<BatchAnswer>> {
    use pb::answered_response::Result as R;
    let result = match need(r.result)? {
        R::Answer(reply) => Ok(reply),
        R::Refusal(refusal) => Err(refusal),
    };
    ops::from_parts((r.head, result), from_answer)
}
