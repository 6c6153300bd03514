//! Removed names that a volume keeps.

use super::{
    common::{list, need},
    data::{self, from_name},
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsResult, Hlc, Ino, limits,
    ops::{Read, ReadReply, Untrash},
    trash::{RemovedId, RemovedName},
};

/// Id of a removed name to the wire.
pub fn id(id: RemovedId) -> pb::RemovedId {
    pb::RemovedId { ino: id.ino.0, removed: id.removed.0 }
}

/// Id of a removed name from the wire.
pub fn from_id(id: Option<pb::RemovedId>) -> FsResult<RemovedId> {
    let id = need(id)?;
    Ok(RemovedId { ino: Ino(id.ino), removed: Hlc(id.removed) })
}

/// Request to the wire.
pub fn untrash(x: &Untrash) -> pb::Untrash {
    let to = x.to.as_ref().map(|(dir, name)| pb::Lookup { parent: dir.0, name: name.bytes().clone(), lease: false });
    pb::Untrash { id: Some(id(x.id)), uid: x.uid, to }
}

/// Request from the wire.
pub fn from_untrash(x: pb::Untrash) -> FsResult<Untrash> {
    let name = |to: pb::Lookup| from_name(to.name).map(|name| (Ino(to.parent), name));
    Ok(Untrash { id: from_id(x.id)?, uid: x.uid, to: x.to.map(name).transpose()? })
}

/// Query from the wire; a limit above the largest is lowered to it.
pub fn from_list_trash(x: pb::ListTrash) -> FsResult<Read> {
    let RemovedId { ino, removed } = from_id(x.from)?;
    Ok(Read::ListTrash { ino, removed, uid: x.uid, limit: x.limit.min(limits::TRASH_NAMES_MAX as u32) })
}

/// Reply to the wire.
pub fn names(names: &[RemovedName], next: Option<RemovedId>) -> pb::RemovedNames {
    let name = |n: &RemovedName| pb::RemovedName {
        id: Some(id(n.id)),
        parent: n.parent.0,
        name: n.name.bytes().clone(),
        kind: data::kind(n.kind),
        uid: n.uid,
        size: n.size,
        left_ms: n.left_ms,
    };
    pb::RemovedNames { names: names.iter().map(name).collect(), next: next.map(id) }
}

fn from_removed(n: pb::RemovedName) -> FsResult<RemovedName> {
    Ok(RemovedName {
        id: from_id(n.id)?,
        parent: Ino(n.parent),
        name: from_name(n.name)?,
        kind: data::from_kind(n.kind)?,
        uid: n.uid,
        size: n.size,
        left_ms: n.left_ms,
    })
}

/// Reply from the wire.
pub fn from_names(x: pb::RemovedNames) -> FsResult<ReadReply> {
    let next = x.next.map(|next| from_id(Some(next))).transpose()?;
    Ok(ReadReply::Trash { names: list(x.names, limits::TRASH_NAMES_MAX, from_removed)?, next })
}
