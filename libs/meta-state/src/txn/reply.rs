//! Combines the replies of a transaction's parts.

use crate::record::TxnRecord;
use fusefs_types::{
    Attr, FsError, FsResult, Ino,
    ops::{RenameMode, Write, WriteReply},
    txn::{PartReply, TxnPart},
};

fn part_reply(r: &TxnRecord, wanted: impl Fn(&TxnPart) -> bool) -> Option<&PartReply> {
    r.parts.iter().find(|(part, _)| wanted(part)).and_then(|(_, state)| state.reply())
}

fn attr(r: &TxnRecord, wanted: impl Fn(&TxnPart) -> bool) -> FsResult<Attr> {
    part_reply(r, wanted).and_then(|reply| reply.attr).ok_or(FsError::Io)
}

fn is_maker(part: &TxnPart) -> bool {
    matches!(part, TxnPart::MakeDirectory { .. } | TxnPart::MakeFile { .. } | TxnPart::Supersede { .. })
}

/// At the decision: the insert learns the number of a new inode and the type of an inode that it names, and the
/// source's part of an exchange what the other name has.
pub(crate) fn complete(r: &mut TxnRecord) {
    let known = attr(r, |part| is_maker(part) || matches!(part, TxnPart::AddLink { .. } | TxnPart::Untrash { .. }));
    let other = part_reply(r, |part| matches!(part, TxnPart::Exchange { had: Ino(0), .. })).and_then(|r| r.existing);
    for (part, _) in &mut r.parts {
        match (part, known, other) {
            (TxnPart::Insert { child, kind, .. } | TxnPart::Exchange { child, kind, .. }, Ok(attr), _) => {
                (*child, *kind) = (attr.ino, attr.kind)
            }
            (TxnPart::Exchange { had, child, kind, .. }, _, Some(other)) if had.0 != 0 => (*child, *kind) = other,
            _ => {}
        }
    }
}

/// The part of a rename that gives the new name its inode.
fn is_target(part: &TxnPart) -> bool {
    matches!(part, TxnPart::Insert { .. } | TxnPart::Exchange { had: Ino(0), .. })
}

/// Reply of a committed transaction. Io only if a part's reply is missing (a damaged record).
pub(crate) fn build(r: &TxnRecord) -> FsResult<WriteReply> {
    let insert = |part: &TxnPart| matches!(part, TxnPart::Insert { .. });
    let remove = |part: &TxnPart| matches!(part, TxnPart::Remove { .. });
    match &r.write {
        Write::Create(_) => {
            Ok(WriteReply::Created { attr: attr(r, is_maker)?, existed: false, parent: attr(r, insert)? })
        }
        Write::Link(_) | Write::Untrash(_) => Ok(WriteReply::Linked {
            attr: attr(r, |part| matches!(part, TxnPart::AddLink { .. } | TxnPart::Untrash { .. }))?,
            parent: attr(r, insert)?,
        }),
        Write::Supersede(_) => attr(r, is_maker).map(WriteReply::Attr),
        Write::Unlink(_) => {
            let dropped = |part: &TxnPart| {
                matches!(part, TxnPart::DropLink { .. } | TxnPart::RemoveDirectory { .. } | TxnPart::Discard { .. })
            };
            let gone = attr(r, dropped)?;
            Ok(WriteReply::Unlinked { ino: gone.ino, nlink: gone.nlink, parent: attr(r, remove)? })
        }
        Write::Rename(x) => {
            let replaced = part_reply(r, is_target).and_then(|reply| reply.existing).map(|(ino, _)| ino);
            let ino = moved(r)?;
            if !matches!(x.mode, RenameMode::Whiteout { .. }) {
                return Ok(WriteReply::Renamed { ino, replaced });
            }
            let whiteout = attr(r, |part| matches!(part, TxnPart::Whiteout { .. }))?.ino;
            Ok(WriteReply::WhitedOut { ino, replaced, whiteout })
        }
        _ => Err(FsError::Io),
    }
}

/// Reply of a rename between two names of one inode.
pub(crate) fn no_op(r: &TxnRecord) -> FsResult<WriteReply> {
    Ok(WriteReply::Renamed { ino: moved(r)?, replaced: None })
}

/// What the source's name had: its part comes before that of the target.
fn moved(r: &TxnRecord) -> FsResult<Ino> {
    r.parts
        .iter()
        .find_map(|(part, _)| match part {
            TxnPart::Remove { child, .. } | TxnPart::Whiteout { child, .. } => Some(*child),
            TxnPart::Exchange { had, .. } => Some(*had),
            _ => None,
        })
        .ok_or(FsError::Io)
}
