//! Which inodes and names a change is about, as far as its words and its answer say.

use fusefs_types::{
    Attr, Hlc, Ino, Name,
    ops::{Piece, Write, WriteReply},
};

/// Whether a client may answer it alone. The others need what only a partition knows. An object is never alone: a
/// partition refuses those of an earlier client process that it does not know (PROTOCOL 33).
pub(super) fn may_be_answered(write: &Write) -> bool {
    let is_inline = |piece: &Piece| matches!(piece, Piece::Inline { .. });
    match write {
        Write::Create(_)
        | Write::Link(_)
        | Write::Unlink(_)
        | Write::Rename(_)
        | Write::SetXattr(_)
        | Write::RemoveXattr(_) => true,
        Write::SetAttr(x) => x.size.is_none() && x.flags.is_none(),
        Write::Commit(x) => x.files.iter().flat_map(|f| &f.pieces).all(is_inline),
        Write::Append(x) => x.pieces.iter().all(is_inline),
        Write::SetLock(_)
        | Write::Tmpfile(_)
        | Write::Recall(_)
        | Write::SetAtimes(_)
        | Write::CopyRange(_)
        | Write::Reserve(_)
        | Write::Delegate(_)
        | Write::DelegateEmpty(_) => false,
    }
}

/// Directories in which it changes names.
pub(super) fn directories(write: &Write) -> Vec<Ino> {
    match write {
        Write::Create(x) => vec![x.parent],
        Write::Link(x) => vec![x.parent],
        Write::Unlink(x) => vec![x.parent],
        Write::Rename(x) if x.parent == x.new_parent => vec![x.parent],
        Write::Rename(x) => vec![x.parent, x.new_parent],
        Write::Recall(x) => x.to.iter().map(|(dir, _)| *dir).collect(),
        _ => Vec::new(),
    }
}

/// Inodes that it names by their numbers, and that are not [`directories`].
pub(super) fn numbers(write: &Write) -> Vec<Ino> {
    match write {
        Write::Link(x) => vec![x.ino],
        Write::SetAttr(x) => vec![x.ino],
        Write::Commit(x) => x.files.iter().map(|f| f.ino).collect(),
        Write::Append(x) => vec![x.ino],
        Write::SetXattr(x) => vec![x.ino],
        Write::RemoveXattr(x) => vec![x.ino],
        Write::SetLock(x) => vec![x.ino],
        Write::Tmpfile(x) => vec![x.parent],
        Write::CopyRange(x) => vec![x.ino, x.from],
        Write::Reserve(x) => vec![x.ino],
        Write::SetAtimes(x) => x.times.iter().map(|time| time.ino).collect(),
        Write::Recall(x) => vec![x.id.ino],
        Write::Create(_) | Write::Unlink(_) | Write::Rename(_) | Write::Delegate(_) | Write::DelegateEmpty(_) => {
            Vec::new()
        }
    }
}

/// Whether it changes the inode itself that it names by number. No ordinary change does that to a delegated directory.
pub(super) fn changes_inode(write: &Write) -> bool {
    matches!(write, Write::SetAttr(_) | Write::SetXattr(_) | Write::RemoveXattr(_))
}

/// Names whose inodes go or move with it, if they are directories.
pub(super) fn moved(write: &Write) -> Vec<(Ino, &Name)> {
    match write {
        Write::Unlink(x) if x.directory => vec![(x.parent, &x.name)],
        Write::Rename(x) => vec![(x.parent, &x.name), (x.new_parent, &x.new_name)],
        _ => Vec::new(),
    }
}

/// Whether it removes or replaces a name. What a power cut leaves must not have that without what was made before.
pub(super) fn removes(write: &Write) -> bool {
    matches!(write, Write::Unlink(_) | Write::Rename(_))
}

/// Whether later removals have to wait for it.
pub(super) fn makes(write: &Write) -> bool {
    !matches!(write, Write::Unlink(_))
}

/// Whether it brings bytes for which close(2) waits.
pub(super) fn writes_bytes(write: &Write) -> bool {
    matches!(write, Write::Commit(_) | Write::Append(_))
}

/// The latest time that applications were shown for the bytes and attributes that it brings; Hlc(0) = none.
pub(super) fn time_shown(write: &Write) -> Hlc {
    let latest = match write {
        Write::Commit(x) => x.files.iter().flat_map(|f| [f.mtime, f.set.map(|set| set.told)]).flatten().max(),
        Write::Append(x) => x.mtime,
        _ => None,
    };
    Hlc(latest.and_then(|time| u64::try_from(time.0).ok()).unwrap_or(0))
}

/// Attributes of the directory in which it has changed a name, as far as its answer has them.
pub(super) fn directory_after(reply: &WriteReply) -> Option<&Attr> {
    match reply {
        WriteReply::Created { parent, .. }
        | WriteReply::Linked { parent, .. }
        | WriteReply::Unlinked { parent, .. } => Some(parent),
        _ => None,
    }
}

/// All inodes that are not as they were.
pub(super) fn touched(write: &Write, reply: &WriteReply) -> Vec<Ino> {
    let mut all = directories(write);
    all.extend(numbers(write));
    match reply {
        WriteReply::Created { attr, .. } => all.push(attr.ino),
        WriteReply::Unlinked { ino, .. } => all.push(*ino),
        WriteReply::Renamed { ino, replaced } => all.extend([Some(*ino), *replaced].into_iter().flatten()),
        WriteReply::WhitedOut { ino, replaced, whiteout } => {
            all.extend([Some(*ino), *replaced, Some(*whiteout)].into_iter().flatten());
        }
        _ => {}
    }
    all
}
