//! Reads and their replies.

use super::{
    common::{self, list},
    data::{self, attr, from_attr, from_name, need_attr},
    external, lock, quota, signing, trash,
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, Name, limits,
    lock::LockAsk,
    ops::{DirEntry, Read, ReadReply},
};

/// Query to the wire.
pub fn read(r: &Read) -> pb::ReadOp {
    use pb::read_op::Op;
    let op = match r {
        Read::Lookup { parent, name, lease } => {
            Op::Lookup(pb::Lookup { parent: parent.0, name: name.bytes().clone(), lease: *lease })
        }
        Read::LeaseEntries { ino, entries } => {
            Op::LeaseEntries(pb::LeaseEntries { ino: ino.0, entries: entries.iter().map(leased_entry).collect() })
        }
        Read::GetAttr { ino } => Op::GetAttr(pb::GetAttr { ino: ino.0, also: Vec::new() }),
        Read::GetAttrs { ino, also } => Op::GetAttr(pb::GetAttr { ino: ino.0, also: common::inos(also) }),
        Read::Open { ino, write, name, beyond } => {
            let name =
                name.as_ref().map(|(dir, n)| pb::Lookup { parent: dir.0, name: n.bytes().clone(), lease: false });
            Op::Open(pb::Open { ino: ino.0, write: *write, name, beyond: beyond.map(|version| version.0) })
        }
        Read::Close { inos, order } => Op::Close(pb::Close { inos: common::inos(inos), order: *order }),
        Read::ReadLink { ino } => Op::ReadLink(pb::ReadLink { ino: ino.0 }),
        Read::ReadDir { ino, after, limit, plus } => {
            Op::ReadDir(pb::ReadDir { ino: ino.0, after: *after, limit: *limit, plus: *plus })
        }
        Read::GetXattr { ino, name } => Op::GetXattr(pb::GetXattr { ino: ino.0, name: name.clone() }),
        Read::ListXattr { ino } => Op::ListXattr(pb::ListXattr { ino: ino.0 }),
        Read::Extents { ino, offset, len, data } => {
            Op::Extents(pb::GetExtents { ino: ino.0, offset: *offset, len: *len, no_data: !data })
        }
        Read::GetLock { ino, owner, start, end, write, ask } => {
            let (wait, ticket, leaves) = lock::ask(*ask);
            let (ino, owner, closes) = (ino.0, Some(lock::owner(*owner)), *ask == LockAsk::Closes);
            let (start, end, write) = (*start, *end, *write);
            Op::GetLock(pb::GetLock { ino, owner, start, end, write, wait, ticket, leaves, closes })
        }
        Read::ListLocks { ino } => Op::ListLocks(pb::ListLocks { ino: ino.0 }),
        Read::LockWaits { owners } => Op::LockWaits(lock::waits(owners)),
        Read::ListTrash { ino, removed, uid, limit } => {
            let from = pb::RemovedId { ino: ino.0, removed: removed.0 };
            Op::ListTrash(pb::ListTrash { from: Some(from), uid: *uid, limit: *limit })
        }
        Read::Pristine { ino } => Op::Pristine(ino.0),
        Read::Externals { ino, offset } => Op::Externals(pb::FileOffset { ino: ino.0, offset: *offset }),
        Read::StatFs => Op::StatFs(pb::Empty {}),
        Read::Quotas { project } => Op::Quotas(pb::Quotas { project: *project }),
        Read::Owners { owners } => Op::Owners(quota::owners(owners)),
        Read::Sign { asked } => Op::Sign(signing::sign(asked)),
        Read::Leased { read: plain, .. } => return read(plain), // the lease is a field of the request
    };
    pb::ReadOp { op: Some(op) }
}

/// Query from the wire; a readdir limit above the largest is lowered to it.
pub fn from_read(r: Option<pb::ReadOp>) -> FsResult<Read> {
    use pb::read_op::Op;
    Ok(match r.and_then(|r| r.op).ok_or(FsError::UpgradeNeeded)? {
        Op::Lookup(l) => Read::Lookup { parent: Ino(l.parent), name: from_name(l.name)?, lease: l.lease },
        Op::LeaseEntries(l) => Read::LeaseEntries {
            ino: Ino(l.ino),
            entries: list(l.entries, limits::LEASED_ENTRIES_PER_MOUNT, from_leased_entry)?,
        },
        Op::GetAttr(g) if g.also.is_empty() => Read::GetAttr { ino: Ino(g.ino) },
        Op::GetAttr(g) => {
            Read::GetAttrs { ino: Ino(g.ino), also: list(g.also, limits::GETATTR_ALSO_MAX, |ino| Ok(Ino(ino)))? }
        }
        Op::Open(o) => {
            let name = o.name.map(|n| Ok::<_, FsError>((Ino(n.parent), from_name(n.name)?))).transpose()?;
            Read::Open { ino: Ino(o.ino), write: o.write, name, beyond: o.beyond.map(Hlc) }
        }
        Op::Close(c) => Read::Close { inos: common::from_inos(c.inos), order: c.order },
        Op::ReadLink(l) => Read::ReadLink { ino: Ino(l.ino) },
        Op::ReadDir(d) => Read::ReadDir {
            ino: Ino(d.ino),
            after: d.after,
            limit: d.limit.min(limits::READDIR_ENTRIES_MAX as u32),
            plus: d.plus,
        },
        Op::GetXattr(x) => Read::GetXattr { ino: Ino(x.ino), name: data::from_xattr_name(x.name)? },
        Op::ListXattr(x) => Read::ListXattr { ino: Ino(x.ino) },
        Op::Extents(e) => Read::Extents { ino: Ino(e.ino), offset: e.offset, len: e.len, data: !e.no_data },
        Op::GetLock(g) => lock::from_get_lock(g)?,
        Op::ListLocks(l) => Read::ListLocks { ino: Ino(l.ino) },
        Op::LockWaits(w) => Read::LockWaits { owners: lock::from_holders(w.owners)? },
        Op::ListTrash(l) => trash::from_list_trash(l)?,
        Op::Pristine(ino) => Read::Pristine { ino: Ino(ino) },
        Op::Externals(at) => Read::Externals { ino: Ino(at.ino), offset: at.offset },
        Op::Sign(s) => Read::Sign { asked: Box::new(signing::from_sign(s)?) },
        Op::StatFs(_) => Read::StatFs,
        Op::Quotas(q) => Read::Quotas { project: q.project },
        Op::Owners(o) => Read::Owners { owners: quota::from_owners(o)? },
    })
}

fn leased_entry((parent, name, ino): &(Ino, Name, Ino)) -> pb::LeasedEntry {
    pb::LeasedEntry { parent: parent.0, name: name.bytes().clone(), ino: ino.0 }
}

fn from_leased_entry(e: pb::LeasedEntry) -> FsResult<(Ino, Name, Ino)> {
    Ok((Ino(e.parent), from_name(e.name)?, Ino(e.ino)))
}

fn dir_entry(e: &DirEntry) -> pb::DirEntry {
    pb::DirEntry {
        name: e.name.bytes().clone(),
        ino: e.ino.0,
        kind: data::kind(e.kind),
        cookie: e.cookie,
        attr: e.attr.as_ref().map(attr),
    }
}

fn from_dir_entry(e: pb::DirEntry) -> FsResult<DirEntry> {
    Ok(DirEntry {
        name: from_name(e.name)?,
        ino: Ino(e.ino),
        kind: data::from_kind(e.kind)?,
        cookie: e.cookie,
        attr: e.attr.map(from_attr).transpose()?,
    })
}

/// Reply of a query to the wire.
pub fn read_reply(r: &ReadReply) -> pb::ReadReply {
    use pb::read_reply::Reply as R;
    let reply = match r {
        ReadReply::Entry { entry, attr: a, parent, lease_ms } => R::Entry(pb::Entry {
            entry: entry.map(|(ino, kind)| pb::Child { ino: ino.0, kind: data::kind(kind) }),
            attr: a.as_ref().map(attr),
            parent: Some(attr(parent)),
            lease_ms: *lease_ms,
        }),
        ReadReply::EntryLeases { granted, lease_ms } => {
            R::EntryLeases(pb::EntryLeases { granted: granted.clone(), lease_ms: *lease_ms })
        }
        ReadReply::Attr(a) => R::Attr(attr(a)),
        ReadReply::Attrs { attr: a, others } => {
            R::Attrs(pb::Attrs { attr: Some(attr(a)), others: others.iter().map(attr).collect() })
        }
        ReadReply::Closed => R::Closed(pb::Empty {}),
        ReadReply::Target(t) => R::Target(t.clone()),
        ReadReply::Entries { entries, end, dir } => R::Entries(pb::Entries {
            entries: entries.iter().map(dir_entry).collect(),
            end: *end,
            dir: Some(attr(dir)),
        }),
        ReadReply::Xattr(v) => R::Xattr(v.clone()),
        ReadReply::XattrNames(names) => R::XattrNames(pb::XattrNames { names: names.clone() }),
        ReadReply::Extents { attr: a, extents, inline, end } => R::Extents(pb::Extents {
            attr: Some(attr(a)),
            extents: extents.iter().map(data::extent).collect(),
            inline: inline.iter().map(|(extent, b)| pb::InlineBytes { extent: *extent, bytes: b.clone() }).collect(),
            end: *end,
        }),
        ReadReply::Lock { held, ticket } => {
            R::Lock(pb::FoundLock { lock: held.as_ref().map(lock::held), ticket: *ticket })
        }
        ReadReply::Locks(all) => R::Locks(pb::HeldLocks { locks: all.iter().map(lock::held).collect() }),
        ReadReply::LockWaits(calls) => R::LockWaits(lock::waiting(calls)),
        ReadReply::Trash { names, next } => R::Trash(trash::names(names, *next)),
        ReadReply::Externals { uses, next } => R::Externals(external::uses(uses, *next)),
        ReadReply::StatFs(u) => R::StatFs(common::usage(u)),
        ReadReply::Quotas(all) => R::Quotas(quota::trees(all)),
        ReadReply::Owners(all) => R::Owners(quota::owner_quotas(all)),
        ReadReply::SignedUrl(url) => R::SignedUrl(url.clone()),
        ReadReply::Relayed(outcome) => R::Relayed(signing::relayed(outcome)),
        ReadReply::Leased(plain, _) => return read_reply(plain), // the lease is a field of the response
    };
    pb::ReadReply { reply: Some(reply) }
}

/// Reply of a query from the wire.
pub fn from_read_reply(r: pb::ReadReply) -> FsResult<ReadReply> {
    use pb::read_reply::Reply as R;
    Ok(match r.reply.ok_or(FsError::UpgradeNeeded)? {
        R::Entry(e) => ReadReply::Entry {
            entry: e.entry.map(from_child).transpose()?,
            attr: e.attr.map(from_attr).transpose()?,
            parent: need_attr(e.parent)?,
            lease_ms: e.lease_ms,
        },
        R::EntryLeases(l) => ReadReply::EntryLeases {
            granted: list(l.granted, limits::LEASED_ENTRIES_PER_MOUNT, Ok)?,
            lease_ms: l.lease_ms,
        },
        R::Attr(a) => ReadReply::Attr(from_attr(a)?),
        R::Attrs(a) => {
            ReadReply::Attrs { attr: need_attr(a.attr)?, others: list(a.others, limits::GETATTR_ALSO_MAX, from_attr)? }
        }
        R::Closed(_) => ReadReply::Closed,
        R::Target(t) => ReadReply::Target(data::from_target(t)?),
        R::Entries(e) => ReadReply::Entries {
            entries: list(e.entries, limits::READDIR_ENTRIES_MAX, from_dir_entry)?,
            end: e.end,
            dir: need_attr(e.dir)?,
        },
        R::Xattr(v) => ReadReply::Xattr(data::from_xattr_value(v)?),
        R::XattrNames(x) => ReadReply::XattrNames(list(x.names, limits::XATTR_LIST_MAX, data::from_xattr_name)?),
        R::Extents(e) => from_extents(e)?,
        R::Lock(l) => ReadReply::Lock { held: l.lock.map(lock::from_held).transpose()?, ticket: l.ticket },
        R::Locks(l) => ReadReply::Locks(list(l.locks, 2 * limits::LOCKS_PER_INODE_MAX, lock::from_held)?),
        R::LockWaits(w) => ReadReply::LockWaits(lock::from_waiting(w)?),
        R::Trash(t) => trash::from_names(t)?,
        R::Externals(all) => external::from_uses(all)?,
        R::SignedUrl(url) => ReadReply::SignedUrl(url),
        R::Relayed(outcome) => ReadReply::Relayed(signing::from_relayed(outcome)),
        R::StatFs(u) => ReadReply::StatFs(common::from_usage(u)),
        R::Quotas(all) => ReadReply::Quotas(quota::from_trees(all)?),
        R::Owners(all) => ReadReply::Owners(quota::from_owner_quotas(all)?),
    })
}

/// Inode and type.
pub fn from_child(c: pb::Child) -> FsResult<(Ino, fusefs_types::FileKind)> {
    Ok((Ino(c.ino), data::from_kind(c.kind)?))
}

fn from_extents(e: pb::Extents) -> FsResult<ReadReply> {
    let extents = list(e.extents, limits::EXTENTS_REPLY_MAX, data::from_extent)?;
    let inline = list(e.inline, limits::EXTENTS_REPLY_MAX, |i| {
        if i.extent as usize >= extents.len() {
            return Err(FsError::Invalid);
        }
        Ok((i.extent, i.bytes))
    })?;
    Ok(ReadReply::Extents { attr: need_attr(e.attr)?, extents, inline, end: e.end })
}
