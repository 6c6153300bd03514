//! Which inodes and names a change is about, as far as its arguments and its reply show.

use fusefs_types::{
    Attr, Hlc, Ino, Name,
    ops::{Write, WriteBehind, WriteEffect, WriteReply},
};

/// Whether a client may acknowledge the change locally.
pub(super) fn may_be_written_behind(write: &Write) -> bool {
    write.write_behind() == WriteBehind::Used
}

/// Directories in which it changes names.
pub(super) fn directories(write: &Write) -> Vec<Ino> {
    write.effect().directories().collect()
}

/// Inodes that it names by their numbers, and that are not [`directories`].
pub(super) fn numbers(write: &Write) -> Vec<Ino> {
    write.inodes()
}

/// Whether it changes the inode itself that it names by number. No ordinary change does that to a delegated directory.
pub(super) fn changes_inode(write: &Write) -> bool {
    matches!(write.effect(), WriteEffect::ChangesInode(_))
}

/// Names whose inodes go or move with it, if they are directories.
pub(super) fn moved(write: &Write) -> Vec<(Ino, &Name)> {
    let effect = write.effect();
    let is_file = matches!(effect, WriteEffect::RemovesName(x) if !x.directory);
    if is_file { Vec::new() } else { effect.displaced_names().collect() }
}

/// Whether it removes or replaces a name. What a power cut leaves must not have that without what was made before.
pub(super) fn removes(write: &Write) -> bool {
    write.effect().displaced_names().next().is_some()
}

/// Whether later removals have to wait for it.
pub(super) fn makes(write: &Write) -> bool {
    !matches!(write.effect(), WriteEffect::RemovesName(_))
}

/// Whether it brings bytes for which close(2) waits.
pub(super) fn writes_bytes(write: &Write) -> bool {
    matches!(write.effect(), WriteEffect::Commits(_) | WriteEffect::Appends(_))
}

/// The latest time that applications were shown for the bytes and attributes that it brings; Hlc(0) = none.
pub(super) fn time_shown(write: &Write) -> Hlc {
    write.effect().time_shown()
}

/// Attributes of the directory in which it has changed a name, as far as its reply has them.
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
