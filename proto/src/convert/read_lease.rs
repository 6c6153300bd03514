//! Read leases. They travel beside a read and its reply, so that earlier versions ignore them.

use super::{
    common::{list, need},
    reads::{from_read_reply, read_reply},
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsResult, Ino, Time, limits,
    ops::{Read, ReadLeaseGrant, ReadReply},
    read_lease::{
        CHANGES_MAX, COVERED_MAX, ChangePosition, InodeChange, NarrowScope, ReadLeaseRequest, SIBLINGS_MAX, Sibling,
    },
};

/// The fields of a response for a full and for a narrow lease.
type GrantFields = (Option<pb::ReadLeaseGrant>, Option<pb::NarrowReadLeaseGrant>);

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
        accepts_narrow: request.accepts_narrow,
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
        accepts_narrow: request.accepts_narrow,
    }))
}

pub(super) fn grant_of(reply: &ReadReply) -> GrantFields {
    let ReadReply::Leased(_, grant) = reply else { return (None, None) };
    let change = |c: &InodeChange| pb::InodeChange { ino: c.ino.0, atime: c.atime.map(|time| time.0) };
    let common = Some(pb::ReadLeaseGrant {
        lease_ms: grant.lease_ms,
        position: Some(position(grant.position)),
        has_all_changes: grant.changes.is_some(),
        changes: grant.changes.iter().flatten().map(change).collect(),
        opened: grant.opened.iter().map(read_reply).collect(),
    });
    let Some(NarrowScope { table, covered }) = &grant.narrow else { return (common, None) };
    let covered = covered.iter().map(|ino| ino.0).collect();
    (None, Some(pb::NarrowReadLeaseGrant { grant: common, table: *table, covered }))
}

pub(super) fn with_grant(reply: ReadReply, fields: GrantFields) -> FsResult<ReadReply> {
    let (grant, narrow) = match fields {
        (None, None) => return Ok(reply),
        (Some(grant), None) => (grant, None),
        (_, Some(pb::NarrowReadLeaseGrant { grant, table, covered })) => {
            (need(grant)?, Some(NarrowScope { table, covered: list(covered, COVERED_MAX, |ino| Ok(Ino(ino)))? }))
        }
    };
    let change = |c: pb::InodeChange| Ok(InodeChange { ino: Ino(c.ino), atime: c.atime.map(Time) });
    let grant = ReadLeaseGrant {
        lease_ms: grant.lease_ms,
        position: from_position(grant.position)?,
        changes: grant.has_all_changes.then_some(list(grant.changes, CHANGES_MAX, change)?),
        opened: list(grant.opened, SIBLINGS_MAX, from_read_reply)?,
        narrow,
    };
    Ok(ReadReply::Leased(Box::new(reply), grant))
}
