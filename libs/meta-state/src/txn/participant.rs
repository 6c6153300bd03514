//! A partition as participant: prepare, execute, commit and abort of one part, each exactly once.

use crate::{
    Cx, Partition, locks,
    ops::{
        acl,
        create::{blank, whiteout},
        quota,
    },
    record::{Inode, Participant, ParticipantKey},
};
use bytes::Bytes;
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, Name, PartitionId,
    ops::NewNode,
    txn::{PartReply, TxnId, TxnMessage, TxnPart, TxnStep},
};

/// Executes a message. The part's row serves every repetition. Errors that are remembered: whatever prepare finds
/// wrong. Not remembered: WrongRange (send it to the new owner), TooOld (below the coordinator's floor).
pub(crate) fn step(p: &mut Partition, cx: &mut Cx, msg: &TxnMessage) -> FsResult<PartReply> {
    raise_floor(p, msg)?;
    let key = ParticipantKey { txn: msg.txn, part: msg.part };
    let row = if p.faults.no_dedupe { None } else { p.t.participants.get(&key) };
    match (&msg.step, row) {
        (TxnStep::Prepare(_) | TxnStep::Execute(_), Some(Participant::Prepared(_, r) | Participant::Done(r))) => Ok(r),
        (TxnStep::Prepare(_) | TxnStep::Execute(_), Some(Participant::Refused(e))) => Err(e),
        (TxnStep::Prepare(part), _) => {
            let stays = owned(p, part).and_then(|()| quota::stays(p, cx, part, msg.project));
            let result = stays.and_then(|()| prepare(p, cx, msg.txn, part));
            note(p, &key, part, result)
        }
        (TxnStep::Execute(part), _) => {
            owned(p, part)?;
            let result = quota::stays(p, cx, part, msg.project).and_then(|()| execute(p, cx, msg.txn, part));
            note(p, &key, part, result)
        }
        (TxnStep::Commit(part), Some(Participant::Prepared(_, prepared))) => {
            let reply = commit(p, cx, msg.txn, part, &prepared)?;
            p.t.participants.put(&key, &Participant::Done(reply.clone()));
            Ok(reply)
        }
        (TxnStep::Commit(_), Some(Participant::Done(r))) => Ok(r),
        (TxnStep::Commit(part), None) if p.faults.no_dedupe => commit(p, cx, msg.txn, part, &PartReply::default()),
        // A coordinator commits only what was prepared, and never aborts what was done: refuse rather than guess.
        (TxnStep::Commit(_), _) | (TxnStep::Abort(_), Some(Participant::Done(_))) => Err(FsError::Invalid),
        (TxnStep::Abort(_), row) => {
            if let Some(Participant::Prepared(part, _)) = row {
                locks::release(p, msg.txn, &part);
            }
            p.t.participants.put(&key, &Participant::Refused(FsError::Conflict));
            Ok(PartReply::default())
        }
        (TxnStep::Enlist(ino, change), _) => {
            quota::enlist(p, cx, *ino, *change, msg.project).map(|()| PartReply::default())
        }
    }
}

fn owned(p: &Partition, part: &TxnPart) -> FsResult<()> {
    if p.owns(part.route()) { Ok(()) } else { Err(FsError::WrongRange) }
}

/// Writes the row of a first prepare or execute.
fn note(p: &mut Partition, key: &ParticipantKey, part: &TxnPart, result: FsResult<PartReply>) -> FsResult<PartReply> {
    let row = match &result {
        Err(FsError::WrongRange) => return result,
        Ok(r) if r.done => Participant::Done(r.clone()),
        Ok(r) => Participant::Prepared(part.clone(), r.clone()),
        Err(e) => Participant::Refused(*e),
    };
    p.t.participants.put(key, &row);
    result
}

/// Row that keeps a coordinator's floor; transaction numbers start at 1.
fn floor_key(coordinator: PartitionId) -> ParticipantKey {
    ParticipantKey { txn: TxnId { coordinator, seq: 0 }, part: 0 }
}

/// Forgets what lies below the coordinator's floor. TooOld when the message itself does.
fn raise_floor(p: &mut Partition, msg: &TxnMessage) -> FsResult<()> {
    if p.faults.ignore_floor {
        // The injected bug: rows go at the floor, but messages below it are taken.
        forget(p, msg.txn.coordinator, msg.floor);
        return Ok(());
    }
    let key = floor_key(msg.txn.coordinator);
    let floor = match p.t.participants.get(&key) {
        Some(Participant::Floor(f)) => f,
        _ => 0,
    };
    if msg.floor > floor {
        forget(p, msg.txn.coordinator, msg.floor);
        p.t.participants.put(&key, &Participant::Floor(msg.floor));
    }
    if msg.txn.seq < floor.max(msg.floor) { Err(FsError::TooOld) } else { Ok(()) }
}

/// Drops finished rows below `floor`. A prepared one cannot be there; if it were, its locks must not be lost.
fn forget(p: &mut Partition, coordinator: PartitionId, floor: u64) {
    let from = ParticipantKey { txn: TxnId { coordinator, seq: 1 }, part: 0 };
    let rows: Vec<ParticipantKey> =
        p.t.participants
            .range(&from)
            .take_while(|(k, _)| k.txn.coordinator == coordinator && k.txn.seq < floor)
            .filter(|(_, row)| !matches!(row, Participant::Prepared(..)))
            .map(|(k, _)| k)
            .collect();
    for key in rows {
        p.t.participants.remove(&key);
    }
}

/// Locks and validates. After an Ok, [`commit`] cannot fail.
pub(crate) fn prepare(p: &mut Partition, cx: &mut Cx, txn: TxnId, part: &TxnPart) -> FsResult<PartReply> {
    if !p.faults.no_locks {
        locks::available(p, txn, part)?;
    }
    let reply = validate(p, cx, part)?;
    locks::take(p, txn, part);
    Ok(reply)
}

fn validate(p: &mut Partition, cx: &mut Cx, part: &TxnPart) -> FsResult<PartReply> {
    let mut reply = PartReply::default();
    match part {
        TxnPart::Topology => {}
        TxnPart::Remove { parent, name, child, .. } => _ = named_by(p, *parent, name, *child)?,
        TxnPart::Exchange { parent, name, had, .. } => {
            reply.existing = Some(named_by(p, *parent, name, *had)?);
            p.sort_leaving(cx, *parent, name)?;
        }
        TxnPart::Whiteout { parent, name, child, uid, gid, .. } => {
            named_by(p, *parent, name, *child)?;
            p.sort_leaving(cx, *parent, name)?;
            let inode = whiteout(cx, &p.dir(*parent)?, *uid, *gid);
            reply.attr = Some(inode.attr(p.alloc_ino()?));
        }
        TxnPart::Insert { parent, name, child, kind, replace } => {
            reply.existing = insertable(p, *parent, name, *child, *kind, *replace)?;
        }
        TxnPart::MakeDirectory { .. } | TxnPart::MakeFile { .. } => {
            let (inode, _) = new_inode(cx, part)?;
            // The number is taken now and lost if the transaction aborts; the inode appears with the commit.
            reply.attr = Some(inode.attr(p.alloc_ino()?));
        }
        TxnPart::Supersede { ino, by } => {
            let old = named(p, *ino)?;
            reply.attr = Some(old.attr(if by.is_some() { p.alloc_ino()? } else { *ino }));
        }
        TxnPart::AddLink { ino } => {
            let inode = p.inode(*ino)?;
            p.can_link(*ino, &inode)?;
            reply.attr = Some(inode.attr(*ino));
        }
        TxnPart::DropLink { ino } | TxnPart::Discard { ino, directory: false, .. } => {
            let inode = named(p, *ino)?;
            if inode.is_dir() {
                return Err(FsError::IsDirectory);
            }
            reply.attr = Some(inode.attr(*ino));
        }
        TxnPart::RemoveDirectory { ino } | TxnPart::Discard { ino, .. } => {
            let dir = p.dir(*ino)?;
            if *ino == Ino::ROOT {
                return Err(FsError::InUse);
            }
            dir.may_change()?;
            if !p.is_empty_dir(*ino) {
                return Err(FsError::NotEmpty);
            }
            reply.attr = Some(dir.attr(*ino));
        }
        TxnPart::Moved { ino, .. } => reply.attr = Some(named(p, *ino)?.attr(*ino)),
        TxnPart::Untrash { id, uid, .. } => reply.attr = Some(p.can_untrash(*id, *uid)?.attr(id.ino)),
    }
    Ok(reply)
}

/// What a name has, which must be `wanted` unless that is 0.
fn named_by(p: &Partition, parent: Ino, name: &Name, wanted: Ino) -> FsResult<(Ino, FileKind)> {
    let dir = p.dir(parent)?;
    match p.find(parent, name) {
        Some((_, d)) if d.ino == wanted || wanted.0 == 0 => dir.may_change().map(|()| (d.ino, d.kind)),
        // The name has changed since the coordinator looked (a directory move waits for the topology): it looks again.
        Some(_) => Err(FsError::Conflict),
        None => Err(FsError::NotFound),
    }
}

/// An inode that still has a name, which it may lose.
fn named(p: &Partition, ino: Ino) -> FsResult<Inode> {
    let inode = p.inode_to_change(ino)?;
    if inode.nlink == 0 { Err(FsError::NotFound) } else { inode.may_change().map(|()| inode) }
}

/// Whether `name` in `parent` may be given to `child`; what it names now.
fn insertable(
    p: &Partition,
    parent: Ino,
    name: &Name,
    child: Ino,
    kind: FileKind,
    replace: bool,
) -> FsResult<Option<(Ino, FileKind)>> {
    let parent_dir = p.dir(parent)?;
    let Some((_, old)) = p.find(parent, name) else {
        parent_dir.may_grow()?;
        p.free_cookie(parent, name)?;
        return Ok(None);
    };
    if !replace {
        return Err(FsError::Exists);
    }
    let (dir, old_dir) = (kind == FileKind::Directory, old.kind == FileKind::Directory);
    if old.ino != child && dir && !old_dir {
        return Err(FsError::NotDirectory);
    }
    if old.ino != child && !dir && old_dir {
        return Err(FsError::IsDirectory);
    }
    parent_dir.may_change()?;
    Ok(Some((old.ino, old.kind)))
}

/// Part that takes the name `x` from its inode. With a trash it says the name, too.
pub(crate) fn dropped(p: &Partition, (parent, name): (Ino, &Name), ino: Ino, kind: FileKind) -> TxnPart {
    let directory = kind == FileKind::Directory;
    if p.has_trash() {
        TxnPart::Discard { ino, parent, name: name.clone(), directory }
    } else if directory {
        TxnPart::RemoveDirectory { ino }
    } else {
        TxnPart::DropLink { ino }
    }
}

/// Prepares and commits in one. An insert that replaces an inode of this partition drops that inode's link, too. If
/// another partition has the inode, or it is the moved inode itself (nothing to do: the coordinator aborts), the part
/// is only prepared. So is an exchange, which needs both names.
fn execute(p: &mut Partition, cx: &mut Cx, txn: TxnId, part: &TxnPart) -> FsResult<PartReply> {
    let prepared = prepare(p, cx, txn, part)?;
    if matches!(part, TxnPart::Exchange { .. }) {
        return Ok(prepared);
    }
    if let (TxnPart::Insert { parent, name, child, .. }, Some((ino, kind))) = (part, prepared.existing) {
        if ino == *child || !p.owns(ino) {
            return Ok(prepared);
        }
        let also = dropped(p, (*parent, name), ino, kind);
        match prepare(p, cx, txn, &also) {
            Ok(r) => _ = commit(p, cx, txn, &also, &r)?,
            Err(e) => {
                locks::release(p, txn, part);
                return Err(e);
            }
        }
    }
    commit(p, cx, txn, part, &prepared)
}

/// The effect of a prepared part; gives its locks back. Fails only if the state is damaged.
pub(crate) fn commit(
    p: &mut Partition,
    cx: &mut Cx,
    txn: TxnId,
    part: &TxnPart,
    prepared: &PartReply,
) -> FsResult<PartReply> {
    let attr = match part {
        TxnPart::Topology => None,
        TxnPart::Remove { parent, name, kind, .. } => {
            if let Some((key, _)) = p.find(*parent, name) {
                p.t.dentries.remove(&key);
            }
            Some(p.touch_dir(cx, *parent, -i32::from(*kind == FileKind::Directory))?)
        }
        TxnPart::Insert { parent, name, child, kind, .. } | TxnPart::Exchange { parent, name, child, kind, .. } => {
            let old = p.find(*parent, name);
            let old_dir = old.as_ref().is_some_and(|(_, d)| d.kind == FileKind::Directory);
            let key = match old {
                Some((key, _)) => key,
                None => p.free_cookie(*parent, name)?,
            };
            p.add_name(key, name, *child, *kind);
            let links = i32::from(*kind == FileKind::Directory) - i32::from(old_dir);
            Some(p.touch_dir(cx, *parent, links)?)
        }
        TxnPart::Whiteout { parent, name, kind, uid, gid, .. } => {
            let ino = prepared.attr.ok_or(FsError::Corrupt)?.ino;
            let (key, _) = p.find(*parent, name).ok_or(FsError::Corrupt)?;
            let inode = whiteout(cx, &p.any_dir(*parent)?, *uid, *gid);
            p.put_inode(ino, &inode);
            p.add_name(key, name, ino, inode.kind);
            p.touch_dir(cx, *parent, -i32::from(*kind == FileKind::Directory))?;
            Some(inode.attr(ino))
        }
        TxnPart::MakeDirectory { .. } | TxnPart::MakeFile { .. } => Some(make_inode(p, cx, part, prepared)?),
        TxnPart::Supersede { ino, by } => {
            Some(super::supersede::commit(p, cx, *ino, prepared.attr.map(|new| new.ino).zip(by.as_deref()))?)
        }
        TxnPart::AddLink { ino } => Some(p.add_link(cx, *ino)?),
        TxnPart::DropLink { ino } | TxnPart::RemoveDirectory { ino } => Some(p.drop_link(cx, *ino, None)?),
        TxnPart::Discard { ino, parent, name, .. } => Some(p.drop_link(cx, *ino, Some((*parent, name)))?),
        TxnPart::Untrash { id, parent, .. } => Some(p.untrash(cx, *id, *parent)?),
        TxnPart::Moved { ino, parent } => Some(p.moved(cx, *ino, *parent)?),
    };
    locks::release(p, txn, part);
    Ok(PartReply { done: true, existing: prepared.existing, attr })
}

/// The inode of a part that makes one, and the default access control list of its directory.
fn new_inode<'a>(cx: &Cx, part: &'a TxnPart) -> FsResult<(Inode, &'a Bytes)> {
    let (mut inode, project, default_acl) = match part {
        TxnPart::MakeDirectory { parent, mode, uid, gid, depth, project, default_acl, .. } => {
            let mut dir = Inode::new(FileKind::Directory, *mode, *uid, *gid, cx.stamp);
            (dir.parent, dir.depth) = (*parent, *depth);
            (dir, project, default_acl)
        }
        TxnPart::MakeFile { node, mode, uid, gid, project, default_acl, .. } if *node != NewNode::Directory => {
            (blank(cx, node, *mode, (*uid, *gid))?, project, default_acl)
        }
        _ => return Err(FsError::Corrupt),
    };
    inode.project = *project;
    acl::inherit(default_acl, &mut inode, 0)?;
    Ok((inode, default_acl))
}

fn make_inode(p: &mut Partition, cx: &mut Cx, part: &TxnPart, prepared: &PartReply) -> FsResult<fusefs_types::Attr> {
    let ((mut inode, default_acl), ino) = (new_inode(cx, part)?, prepared.attr.ok_or(FsError::Corrupt)?.ino);
    p.put_inode(ino, &inode);
    acl::store_inherited(p, default_acl, ino, &inode);
    if let TxnPart::MakeFile { node: NewNode::External(file), .. } = part {
        p.fill_external(cx, ino, &mut inode, file);
    }
    Ok(inode.attr(ino))
}
