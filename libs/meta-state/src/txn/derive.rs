//! From a client's request to the parts of its transaction.

use crate::{
    Partition, locks,
    ops::{acl, create::inherit, rename::may_span},
    record::Dentry,
    txn::participant::dropped,
};
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, Name, RangeKey,
    ops::{Create, Link, NewNode, Rename, RenameMode, Unlink, Untrash, Write, WriteReply},
    txn::TxnPart,
};

/// What a request needs.
pub(crate) enum Derived {
    /// Nothing to do: the reply.
    Nothing(WriteReply),
    /// These parts; Topology, if any, is the first.
    Parts(Vec<TxnPart>),
}

/// Errors are those of the operation as far as the coordinator can see; Conflict when a name is locked; Invalid for a
/// request that never spans partitions.
pub(crate) fn parts(p: &Partition, write: &Write, spill_to: Option<RangeKey>) -> FsResult<Derived> {
    match write {
        Write::Create(x) => create(p, x, spill_to),
        Write::Link(x) => Ok(Derived::Parts(link(x))),
        Write::Untrash(x) => untrash(x),
        Write::Unlink(x) => unlink(p, x),
        Write::Rename(x) => rename(p, x),
        Write::Supersede(x) => super::supersede::parts(p, x).map(Derived::Parts),
        _ => Err(FsError::Invalid),
    }
}

fn create(p: &Partition, x: &Create, spill_to: Option<RangeKey>) -> FsResult<Derived> {
    let near = spill_to.ok_or(FsError::Invalid)?;
    let parent = p.dir(x.parent)?;
    let is_directory = x.node == NewNode::Directory;
    let default_acl = acl::default_of(p, x.parent, &parent);
    let masked = if default_acl.is_empty() { 0 } else { x.masked & 0o777 };
    let (mode, gid) = inherit(&parent, is_directory, x.mode | masked, x.gid);
    let (uid, project, depth) = (x.uid, parent.project, parent.depth.saturating_add(1));
    // A type other than directory comes with the reply of the other part.
    let (kind, make) = if is_directory {
        (
            FileKind::Directory,
            TxnPart::MakeDirectory { near, parent: x.parent, mode, uid, gid, depth, project, default_acl },
        )
    } else {
        (FileKind::Regular, TxnPart::MakeFile { near, node: x.node.clone(), mode, uid, gid, project, default_acl })
    };
    let insert = TxnPart::Insert { parent: x.parent, name: x.name.clone(), child: Ino(0), kind, replace: false };
    Ok(Derived::Parts(vec![insert, make]))
}

fn link(x: &Link) -> Vec<TxnPart> {
    vec![
        // The type comes with AddLink's reply, before the commit; it is never a directory.
        TxnPart::Insert {
            parent: x.parent,
            name: x.name.clone(),
            child: x.ino,
            kind: FileKind::Regular,
            replace: false,
        },
        TxnPart::AddLink { ino: x.ino },
    ]
}

fn untrash(x: &Untrash) -> FsResult<Derived> {
    let Some((parent, name)) = x.to.clone() else { return Err(FsError::Invalid) };
    let (child, kind) = (x.id.ino, FileKind::Regular); // the type comes as with a link
    Ok(Derived::Parts(vec![
        TxnPart::Insert { parent, name, child, kind, replace: false },
        TxnPart::Untrash { id: x.id, uid: x.uid, parent },
    ]))
}

/// Dentry of a name in a directory of this partition.
fn entry(p: &Partition, parent: Ino, name: &Name) -> FsResult<Dentry> {
    p.dir(parent)?;
    locks::name_free(p, parent, name)?;
    p.find(parent, name).map(|(_, d)| d).ok_or(FsError::NotFound)
}

fn remove(parent: Ino, name: &Name, d: &Dentry) -> TxnPart {
    TxnPart::Remove { parent, name: name.clone(), child: d.ino, kind: d.kind }
}

fn unlink(p: &Partition, x: &Unlink) -> FsResult<Derived> {
    let d = entry(p, x.parent, &x.name)?;
    match (d.kind == FileKind::Directory, x.directory) {
        (true, false) => return Err(FsError::IsDirectory),
        (false, true) => return Err(FsError::NotDirectory),
        _ => {}
    }
    let last = dropped(p, (x.parent, &x.name), d.ino, d.kind);
    Ok(Derived::Parts(vec![remove(x.parent, &x.name, &d), last]))
}

fn rename(p: &Partition, x: &Rename) -> FsResult<Derived> {
    if !may_span(p, x.mode) {
        return Err(FsError::Invalid);
    }
    let d = entry(p, x.parent, &x.name)?;
    if x.parent == x.new_parent && x.name == x.new_name {
        if x.mode.keeps_target() {
            return Err(FsError::Exists);
        }
        return Ok(Derived::Nothing(WriteReply::Renamed { ino: d.ino, replaced: None }));
    }
    if d.ino == x.new_parent {
        return Err(FsError::Invalid);
    }
    let directory = d.kind == FileKind::Directory || brings_directory(p, x)?;
    let (parent, name, child, kind) = (x.new_parent, x.new_name.clone(), d.ino, d.kind);
    let mut parts = Vec::with_capacity(6);
    if directory && x.parent != x.new_parent {
        parts.push(TxnPart::Topology);
    }
    parts.push(match x.mode {
        RenameMode::Replace | RenameMode::NoReplace => remove(x.parent, &x.name, &d),
        RenameMode::Whiteout { uid, gid, .. } => {
            TxnPart::Whiteout { parent: x.parent, name: x.name.clone(), child, kind, uid, gid }
        }
        // What the name gets, and its type, come with the reply of the other part.
        RenameMode::Exchange => {
            TxnPart::Exchange { parent: x.parent, name: x.name.clone(), had: child, child: Ino(0), kind }
        }
    });
    parts.push(if x.mode == RenameMode::Exchange {
        TxnPart::Exchange { parent, name, had: Ino(0), child, kind }
    } else {
        TxnPart::Insert { parent, name, child, kind, replace: !x.mode.keeps_target() }
    });
    parts.push(TxnPart::Moved { ino: child, parent });
    Ok(Derived::Parts(parts))
}

/// Whether an exchange may bring a directory to the source's name. It may while only another partition knows the
/// target: then the topology is locked in vain if both are files.
fn brings_directory(p: &Partition, x: &Rename) -> FsResult<bool> {
    if x.mode != RenameMode::Exchange {
        return Ok(false);
    }
    if !p.owns(x.new_parent) {
        return Ok(true);
    }
    Ok(entry(p, x.new_parent, &x.new_name)?.kind == FileKind::Directory)
}
