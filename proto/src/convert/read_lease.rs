//! Read leases. They travel beside a read and its reply, so that earlier versions ignore them.

use super::{
    common::{list, need},
    reads::{from_read_reply, read_reply},
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsResult, Ino, Time, limits,
    ops::{Read, ReadLeaseGrant, ReadReply},
    read_lease::{CHANGES_MAX, ChangePosition, InodeChange, ReadLeaseRequest, SIBLINGS_MAX, Sibling},
};

fn position(ChangePosition { epoch, count }: ChangePosition) -> pb::ChangePosition {
    pb::ChangePosition { epoch, count }
}

fn from_position(position: Option<pb::ChangePosition>) -> FsResult<ChangePosition> {
    need(position).map(|pb::ChangePosition { epoch, count }| ChangePosition { epoch, count })
}

pub(super) fn request_of(read: &Read) -> Option<pb::ReadLeaseRequest> {
    let Read::Leased { request, .. } = read else { return None };
    let sibling = |s: &Sibling| pb::Sibling { ino: s.ino.0, with_extents: s.with_extents };
    Some(pb::ReadLeaseRequest {
        since: Some(position(request.since)),
        siblings: request.siblings.iter().map(sibling).collect(),
        sibling_bytes: request.sibling_bytes,
    })
}

/// A later version may ask with other reads too. Those get no lease.
pub(super) fn with_request(read: Read, request: Option<pb::ReadLeaseRequest>) -> FsResult<Read> {
    let Some(request) = request.filter(|_| read.is_leasable()) else { return Ok(read) };
    let sibling = |s: pb::Sibling| Ok(Sibling { ino: Ino(s.ino), with_extents: s.with_extents });
    Ok(read.with_lease(ReadLeaseRequest {
        since: from_position(request.since)?,
        siblings: list(request.siblings, SIBLINGS_MAX, sibling)?,
        sibling_bytes: request.sibling_bytes.min(limits::INLINE_REPLY_BYTES_MAX),
    }))
}

pub(super) fn grant_of(reply: &ReadReply) -> Option<pb::ReadLeaseGrant> {
    let ReadReply::Leased(_, grant) = reply else { return None };
    let change = |c: &InodeChange| pb::InodeChange { ino: c.ino.0, atime: c.atime.map(|time| time.0) };
    Some(pb::ReadLeaseGrant {
        lease_ms: grant.lease_ms,
        position: Some(position(grant.position)),
        has_all_changes: grant.changes.is_some(),
        changes: grant.changes.iter().flatten().map(change).collect(),
        opened: grant.opened.iter().map(read_reply).collect(),
    })
}

pub(super) fn with_grant(reply: ReadReply, grant: Option<pb::ReadLeaseGrant>) -> FsResult<ReadReply> {
    let Some(grant) = grant else { return Ok(reply) };
    let change = |c: pb::InodeChange| Ok(InodeChange { ino: Ino(c.ino), atime: c.atime.map(Time) });
    let grant = ReadLeaseGrant {
        lease_ms: grant.lease_ms,
        position: from_position(grant.position)?,
        changes: grant.has_all_changes.then_some(list(grant.changes, CHANGES_MAX, change)?),
        opened: list(grant.opened, SIBLINGS_MAX, from_read_reply)?,
    };
    Ok(ReadReply::Leased(Box::new(reply), grant))
}
