//! Mutations, queries and their replies.

pub use super::reads::{from_child, from_read, from_read_reply, read, read_reply};
use super::{
    common::{self, list, need},
    data::{self, attr, from_attr, from_name, need_attr},
    delegation, external, lock, read_lease, trash,
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    Attr, FsError, FsResult, Hlc, Ino, PartitionId, Time, limits,
    ops::{
        Commit, CommitFile, Create, Envelope, Link, NewNode, QueueCopy, Read, ReadReply, ReadTime, RemoveXattr, Rename,
        RenameMode, Reply, ReplyHead, SetAtimes, SetAttr, SetXattr, Tmpfile, Unlink, Write, WriteReply, XattrMode,
    },
};

/// Fields of a response: head, reply, refusal.
type ResponseParts<T> = (Option<crate::common::v1::ReplyHead>, Result<T, crate::common::v1::Refusal>);

/// Reply head to the wire.
pub fn head(h: ReplyHead) -> crate::common::v1::ReplyHead {
    let ReplyHead { hlc, map_generation, lease_ms, level, time_ns } = h;
    crate::common::v1::ReplyHead { hlc: hlc.0, map_generation, lease_ms, level, time_ns }
}

/// Reply head from the wire.
pub fn from_head(h: Option<crate::common::v1::ReplyHead>) -> ReplyHead {
    h.map_or_else(ReplyHead::default, |h| ReplyHead {
        hlc: Hlc(h.hlc),
        map_generation: h.map_generation,
        lease_ms: h.lease_ms,
        level: h.level,
        time_ns: h.time_ns,
    })
}

/// Assembles a [`Reply`] from the fields of a response.
pub fn from_parts<A, B>((h, result): ResponseParts<A>, f: impl FnOnce(A) -> FsResult<B>) -> FsResult<Reply<B>> {
    let result = match result {
        Ok(reply) => Ok(f(reply)?),
        Err(refusal) => Err(common::from_refusal(refusal)),
    };
    Ok(Reply { head: from_head(h), result })
}

fn create(c: &Create) -> pb::Create {
    use pb::create::Node as N;
    let node = match &c.node {
        NewNode::File => N::File(pb::Empty {}),
        NewNode::External(x) => N::External(external::file(x)),
        NewNode::Directory => N::Directory(pb::Empty {}),
        NewNode::Symlink(target) => N::Symlink(target.clone()),
        NewNode::Special(kind, rdev) => N::Special(pb::Special { kind: data::kind(*kind), rdev: *rdev }),
    };
    pb::Create {
        parent: c.parent.0,
        name: c.name.bytes().clone(),
        node: Some(node),
        mode: u32::from(c.mode),
        uid: c.uid,
        gid: c.gid,
        exclusive: c.exclusive,
        masked: u32::from(c.masked),
    }
}

fn from_create(c: pb::Create) -> FsResult<Create> {
    use fusefs_types::FileKind as K;
    use pb::create::Node as N;
    let node = match c.node.ok_or(FsError::UpgradeNeeded)? {
        N::File(_) => NewNode::File,
        N::External(x) => NewNode::External(external::from_file(&x)?),
        N::Directory(_) => NewNode::Directory,
        N::Symlink(target) => NewNode::Symlink(data::from_target(target)?),
        N::Special(s) => match data::from_kind(s.kind)? {
            K::Regular | K::Directory | K::Symlink => return Err(FsError::Invalid),
            kind => NewNode::Special(kind, s.rdev),
        },
    };
    Ok(Create {
        parent: Ino(c.parent),
        name: from_name(c.name)?,
        node,
        mode: data::from_mode(c.mode)?,
        masked: data::from_mode(c.masked)?,
        uid: c.uid,
        gid: c.gid,
        exclusive: c.exclusive,
    })
}

fn rename(r: &Rename) -> pb::Rename {
    let mode = match r.mode {
        RenameMode::Replace => pb::RenameMode::Replace,
        RenameMode::NoReplace => pb::RenameMode::NoReplace,
        RenameMode::Exchange => pb::RenameMode::Exchange,
        RenameMode::Whiteout { .. } => pb::RenameMode::Whiteout,
    };
    let whiteout = match r.mode {
        RenameMode::Whiteout { uid, gid, no_replace } => Some(pb::RenameWhiteout { uid, gid, no_replace }),
        RenameMode::Replace | RenameMode::NoReplace | RenameMode::Exchange => None,
    };
    pb::Rename {
        parent: r.parent.0,
        name: r.name.bytes().clone(),
        new_parent: r.new_parent.0,
        new_name: r.new_name.bytes().clone(),
        mode: mode.into(),
        whiteout,
    }
}

fn from_rename(r: pb::Rename) -> FsResult<Rename> {
    let mode = match pb::RenameMode::try_from(r.mode) {
        Ok(pb::RenameMode::Replace) => RenameMode::Replace,
        Ok(pb::RenameMode::NoReplace) => RenameMode::NoReplace,
        Ok(pb::RenameMode::Exchange) => RenameMode::Exchange,
        Ok(pb::RenameMode::Whiteout) => {
            let w = need(r.whiteout)?;
            RenameMode::Whiteout { uid: w.uid, gid: w.gid, no_replace: w.no_replace }
        }
        Err(_) => return Err(FsError::Invalid),
    };
    Ok(Rename {
        parent: Ino(r.parent),
        name: from_name(r.name)?,
        new_parent: Ino(r.new_parent),
        new_name: from_name(r.new_name)?,
        mode,
    })
}

fn set_attr(s: &SetAttr) -> pb::SetAttr {
    pb::SetAttr {
        ino: s.ino.0,
        mode: s.mode.map(u32::from),
        uid: s.uid,
        gid: s.gid,
        size: s.size,
        atime: s.atime.map(data::set_time),
        mtime: s.mtime.map(data::set_time),
        ctime: s.ctime.map(|t| t.0),
        kill_priv: s.kill_priv,
        flags: s.flags,
    }
}

fn from_set_attr(s: pb::SetAttr) -> FsResult<SetAttr> {
    Ok(SetAttr {
        ino: Ino(s.ino),
        mode: s.mode.map(data::from_mode).transpose()?,
        uid: s.uid,
        gid: s.gid,
        size: s.size.map(data::from_size).transpose()?,
        atime: s.atime.map(data::from_set_time).transpose()?,
        mtime: s.mtime.map(data::from_set_time).transpose()?,
        ctime: s.ctime.map(Time),
        kill_priv: s.kill_priv,
        flags: s.flags,
    })
}

fn set_atimes(s: &SetAtimes) -> pb::SetAtimes {
    let time = |t: &ReadTime| pb::ReadTime { ino: t.ino.0, change: t.change.0, atime: t.atime.0 };
    pb::SetAtimes { times: s.times.iter().map(time).collect() }
}

fn from_set_atimes(s: pb::SetAtimes) -> FsResult<SetAtimes> {
    let time = |t: pb::ReadTime| Ok(ReadTime { ino: Ino(t.ino), change: Hlc(t.change), atime: Time(t.atime) });
    Ok(SetAtimes { times: list(s.times, limits::ATIMES_MAX, time)? })
}

fn commit_file(f: &CommitFile) -> pb::CommitFile {
    pb::CommitFile {
        ino: f.ino.0,
        trunc_seq: f.trunc_seq,
        pieces: f.pieces.iter().map(data::piece).chain(f.set.as_ref().map(data::set_piece)).collect(),
        mtime: f.mtime.map(|t| t.0),
        grow_to: f.grow_to,
        kill_priv: f.kill_priv,
    }
}

fn from_commit_file(mut f: pb::CommitFile) -> FsResult<CommitFile> {
    let set = data::take_set(&mut f.pieces)?;
    Ok(CommitFile {
        ino: Ino(f.ino),
        trunc_seq: f.trunc_seq,
        pieces: list(f.pieces, limits::COMMIT_ITEMS_MAX, data::from_piece)?,
        mtime: f.mtime.map(Time),
        grow_to: data::from_size(f.grow_to)?,
        kill_priv: f.kill_priv,
        set,
    })
}

fn from_commit(c: pb::Commit) -> FsResult<Commit> {
    let files = list(c.files, limits::COMMIT_ITEMS_MAX, from_commit_file)?;
    let pieces: usize = files.iter().map(|f| f.pieces.len()).sum();
    let inline: usize = files.iter().map(|f| data::inline_bytes(&f.pieces)).sum();
    if files.is_empty() || pieces > limits::COMMIT_ITEMS_MAX || inline > limits::STAGED_COMMIT_BYTES_MAX {
        return Err(FsError::Invalid);
    }
    Ok(Commit { files })
}

fn set_xattr(x: &SetXattr) -> pb::SetXattr {
    let mode = match x.mode {
        XattrMode::Any => pb::XattrMode::Any,
        XattrMode::Create => pb::XattrMode::Create,
        XattrMode::Replace => pb::XattrMode::Replace,
    };
    let (name, value) = (x.name.clone(), x.value.clone());
    pb::SetXattr { ino: x.ino.0, name, value, mode: mode.into(), kill_set_gid: x.kill_set_gid }
}

fn from_set_xattr(x: pb::SetXattr) -> FsResult<SetXattr> {
    let mode = match pb::XattrMode::try_from(x.mode) {
        Ok(pb::XattrMode::Any) => XattrMode::Any,
        Ok(pb::XattrMode::Create) => XattrMode::Create,
        Ok(pb::XattrMode::Replace) => XattrMode::Replace,
        Err(_) => return Err(FsError::Invalid),
    };
    Ok(SetXattr {
        ino: Ino(x.ino),
        name: data::from_xattr_name(x.name)?,
        value: data::from_xattr_value(x.value)?,
        mode,
        kill_set_gid: x.kill_set_gid,
    })
}

/// Mutation to the wire.
pub fn write(w: &Write) -> pb::WriteOp {
    use pb::write_op::Op;
    let op = match w {
        Write::Create(c) => Op::Create(create(c)),
        Write::Link(l) => Op::Link(pb::Link { ino: l.ino.0, parent: l.parent.0, name: l.name.bytes().clone() }),
        Write::Unlink(u) => {
            Op::Unlink(pb::Unlink { parent: u.parent.0, name: u.name.bytes().clone(), directory: u.directory })
        }
        Write::Rename(r) => Op::Rename(rename(r)),
        Write::SetAttr(s) => Op::SetAttr(set_attr(s)),
        Write::Commit(c) => Op::Commit(pb::Commit { files: c.files.iter().map(commit_file).collect() }),
        Write::Append(a) => Op::Append(data::append(a)),
        Write::SetXattr(x) => Op::SetXattr(set_xattr(x)),
        Write::RemoveXattr(x) => Op::RemoveXattr(pb::RemoveXattr { ino: x.ino.0, name: x.name.clone() }),
        Write::SetLock(x) => Op::SetLock(lock::set_lock(x)),
        Write::Tmpfile(x) => {
            let (mode, masked) = (x.mode.into(), x.masked.into());
            Op::Tmpfile(pb::Tmpfile { parent: x.parent.0, mode, uid: x.uid, gid: x.gid, masked })
        }
        Write::CopyRange(x) => Op::CopyRange(data::copy_range(x)),
        Write::Reserve(x) => Op::Reserve(data::reserve(x)),
        Write::Supersede(x) => Op::Supersede(external::supersede(x)),
        Write::QueueCopy(x) => Op::QueueCopy(pb::Inos { inos: super::common::inos(&x.inos) }),
        Write::Untrash(x) => Op::Untrash(trash::untrash(x)),
        Write::SetAtimes(x) => Op::SetAtimes(set_atimes(x)),
        Write::Delegate(x) => Op::Delegate(delegation::delegate(x)),
        Write::DelegateEmpty(x) => Op::DelegateEmpty(delegation::delegate_empty(x)),
    };
    pb::WriteOp { op: Some(op) }
}

/// Mutation from the wire.
pub fn from_write(w: Option<pb::WriteOp>) -> FsResult<Write> {
    use pb::write_op::Op;
    Ok(match w.and_then(|w| w.op).ok_or(FsError::UpgradeNeeded)? {
        Op::Create(c) => Write::Create(from_create(c)?),
        Op::Link(l) => Write::Link(Link { ino: Ino(l.ino), parent: Ino(l.parent), name: from_name(l.name)? }),
        Op::Unlink(u) => {
            Write::Unlink(Unlink { parent: Ino(u.parent), name: from_name(u.name)?, directory: u.directory })
        }
        Op::Rename(r) => Write::Rename(from_rename(r)?),
        Op::SetAttr(s) => Write::SetAttr(from_set_attr(s)?),
        Op::Commit(c) => Write::Commit(from_commit(c)?),
        Op::Append(a) => Write::Append(data::from_append(a)?),
        Op::SetXattr(x) => Write::SetXattr(from_set_xattr(x)?),
        Op::RemoveXattr(x) => Write::RemoveXattr(RemoveXattr { ino: Ino(x.ino), name: data::from_xattr_name(x.name)? }),
        Op::SetLock(x) => Write::SetLock(lock::from_set_lock(x)?),
        Op::Tmpfile(x) => {
            let mode = u16::try_from(x.mode).map_err(|_| FsError::Invalid)?;
            let masked = data::from_mode(x.masked)?;
            Write::Tmpfile(Tmpfile { parent: Ino(x.parent), mode, masked, uid: x.uid, gid: x.gid })
        }
        Op::CopyRange(x) => Write::CopyRange(data::from_copy_range(x)?),
        Op::Reserve(x) => Write::Reserve(data::from_reserve(x)?),
        Op::Supersede(x) => Write::Supersede(external::from_supersede(x)?),
        Op::QueueCopy(x) => Write::QueueCopy(QueueCopy { inos: external::from_files(x.inos)? }),
        Op::Untrash(x) => Write::Untrash(trash::from_untrash(x)?),
        Op::SetAtimes(x) => Write::SetAtimes(from_set_atimes(x)?),
        Op::Delegate(x) => Write::Delegate(delegation::from_delegate(x)),
        Op::DelegateEmpty(x) => Write::DelegateEmpty(delegation::from_delegate_empty(x)?),
    })
}

/// Reply of a mutation to the wire.
pub fn write_reply(r: &WriteReply) -> pb::WriteReply {
    use pb::write_reply::Reply as R;
    let some = |a: &Attr| Some(attr(a));
    let reply = match r {
        WriteReply::Created { attr, existed, parent } => {
            R::Created(pb::Created { attr: some(attr), existed: *existed, parent: some(parent) })
        }
        WriteReply::Linked { attr, parent } => R::Linked(pb::Linked { attr: some(attr), parent: some(parent) }),
        WriteReply::Unlinked { ino, nlink, parent } => {
            R::Unlinked(pb::Unlinked { ino: ino.0, nlink: *nlink, parent: some(parent) })
        }
        WriteReply::Renamed { ino, replaced } => {
            R::Renamed(pb::Renamed { ino: ino.0, replaced: replaced.map(|i| i.0) })
        }
        WriteReply::WhitedOut { ino, replaced, whiteout } => {
            R::WhitedOut(pb::WhitedOut { ino: ino.0, replaced: replaced.map(|i| i.0), whiteout: whiteout.0 })
        }
        WriteReply::Attr(a) => R::Attr(attr(a)),
        WriteReply::Committed(attrs) => R::Committed(pb::Committed { attrs: attrs.iter().map(attr).collect() }),
        WriteReply::Appended { offset, attr } => R::Appended(pb::Appended { offset: *offset, attr: some(attr) }),
        WriteReply::Copied { len, attr } => R::Copied(pb::Copied { len: *len, attr: some(attr) }),
        WriteReply::Reserved { len, attr } => R::Reserved(pb::Reserved { len: *len, attr: some(attr) }),
        WriteReply::Locked { attr: a, .. } => R::Locked(attr(a)),
        WriteReply::LockBlocked(by) => R::LockBlocked(lock::held(by)),
        WriteReply::Delegated(x) => R::Delegated(delegation::delegated(x)),
        WriteReply::DelegatedEmpty(all) => R::DelegatedEmpty(delegation::delegated_empty(all)),
    };
    let locks_quiet_ms = if let WriteReply::Locked { quiet_ms, .. } = r { *quiet_ms } else { 0 };
    pb::WriteReply { reply: Some(reply), locks_quiet_ms }
}

/// Reply of a mutation from the wire.
pub fn from_write_reply(r: pb::WriteReply) -> FsResult<WriteReply> {
    use pb::write_reply::Reply as R;
    Ok(match r.reply.ok_or(FsError::UpgradeNeeded)? {
        R::Created(c) => {
            WriteReply::Created { attr: need_attr(c.attr)?, existed: c.existed, parent: need_attr(c.parent)? }
        }
        R::Linked(l) => WriteReply::Linked { attr: need_attr(l.attr)?, parent: need_attr(l.parent)? },
        R::Unlinked(u) => WriteReply::Unlinked { ino: Ino(u.ino), nlink: u.nlink, parent: need_attr(u.parent)? },
        R::Renamed(r) => WriteReply::Renamed { ino: Ino(r.ino), replaced: r.replaced.map(Ino) },
        R::WhitedOut(w) => {
            WriteReply::WhitedOut { ino: Ino(w.ino), replaced: w.replaced.map(Ino), whiteout: Ino(w.whiteout) }
        }
        R::Attr(a) => WriteReply::Attr(from_attr(a)?),
        R::Committed(c) => WriteReply::Committed(list(c.attrs, limits::COMMIT_ITEMS_MAX, from_attr)?),
        R::Appended(a) => WriteReply::Appended { offset: a.offset, attr: need_attr(a.attr)? },
        R::Copied(c) => WriteReply::Copied { len: c.len, attr: need_attr(c.attr)? },
        R::Reserved(r) => WriteReply::Reserved { len: r.len, attr: need_attr(r.attr)? },
        R::Locked(a) => WriteReply::Locked { attr: from_attr(a)?, quiet_ms: r.locks_quiet_ms },
        R::LockBlocked(by) => WriteReply::LockBlocked(lock::from_held(by)?),
        R::Delegated(x) => WriteReply::Delegated(delegation::from_delegated(x)?),
        R::DelegatedEmpty(x) => WriteReply::DelegatedEmpty(delegation::from_delegated_empty(x)?),
    })
}

/// Mutation RPC to the wire.
pub fn write_request(e: &Envelope, w: &Write) -> pb::WriteRequest {
    pb::WriteRequest { envelope: Some(common::envelope(e)), op: Some(write(w)) }
}

/// Mutation RPC from the wire.
pub fn from_write_request(r: pb::WriteRequest) -> FsResult<(Envelope, Write)> {
    Ok((common::from_envelope(r.envelope)?, from_write(r.op)?))
}

/// Reply of a mutation RPC to the wire.
pub fn write_response(r: &Reply<WriteReply>) -> pb::WriteResponse {
    use pb::write_response::Result as R;
    let result = match &r.result {
        Ok(reply) => R::Reply(write_reply(reply)),
        Err(refusal) => R::Refusal(common::refusal(refusal)),
    };
    pb::WriteResponse { head: Some(head(r.head)), result: Some(result) }
}

/// Reply of a mutation RPC from the wire.
pub fn from_write_response(r: pb::WriteResponse) -> FsResult<Reply<WriteReply>> {
    use pb::write_response::Result as R;
    let result = match need(r.result)? {
        R::Reply(reply) => Ok(reply),
        R::Refusal(refusal) => Err(refusal),
    };
    from_parts((r.head, result), from_write_reply)
}

/// Read RPC to the wire. `partition` 0 = the owner of the query's key.
pub fn read_request(e: &Envelope, partition: PartitionId, r: &Read) -> pb::ReadRequest {
    pb::ReadRequest {
        envelope: Some(common::envelope(e)),
        op: Some(read(r)),
        partition: partition.0,
        lease: read_lease::request_of(r),
    }
}

/// Read RPC from the wire.
pub fn from_read_request(r: pb::ReadRequest) -> FsResult<(Envelope, PartitionId, Read)> {
    Ok((
        common::from_envelope(r.envelope)?,
        PartitionId(r.partition),
        read_lease::with_request(from_read(r.op)?, r.lease)?,
    ))
}

/// Reply of a read RPC to the wire.
pub fn read_response(r: &Reply<ReadReply>) -> pb::ReadResponse {
    use pb::read_response::Result as R;
    let result = match &r.result {
        Ok(reply) => R::Reply(read_reply(reply)),
        Err(refusal) => R::Refusal(common::refusal(refusal)),
    };
    let (lease, narrow_lease) = r.result.as_ref().map_or((None, None), read_lease::grant_of);
    pb::ReadResponse { head: Some(head(r.head)), result: Some(result), lease, narrow_lease }
}

/// Reply of a read RPC from the wire.
pub fn from_read_response(r: pb::ReadResponse) -> FsResult<Reply<ReadReply>> {
    use pb::read_response::Result as R;
    let result = match need(r.result)? {
        R::Reply(reply) => Ok(reply),
        R::Refusal(refusal) => Err(refusal),
    };
    from_parts((r.head, result), |reply| read_lease::with_grant(from_read_reply(reply)?, (r.lease, r.narrow_lease)))
}
