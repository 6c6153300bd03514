//! The write-behind commits of a session that has ended. They carry their bytes, so another session can send them as
//! ordinary commits. Changes of names cannot be repeated like that.

use super::successor::unproven_operations;
use crate::meta::Meta;
use fusefs_data_path::{Replay, WriteBehindRecords};
use fusefs_types::{
    FsResult, Hlc, Ino,
    ops::{Piece, Read, ReadReply, Write, WriteReply},
    write_behind::WriteBehindBody,
};
use std::collections::{BTreeMap, BTreeSet};

/// What became of the write-behind operations of a journal.
#[derive(Default)]
pub(crate) struct Leftovers {
    /// The volume may lack some that are no commits. Nothing was sent then.
    pub has_names: bool,
    /// Files whose commits stay in the journal, because others have changed them since.
    pub changed: Vec<Ino>,
    /// Bytes that were written.
    pub bytes: u64,
}

/// A commit with its record, and the version that its caller received.
struct LeftCommit {
    record: Option<u64>,
    told: Hlc,
    write: Write,
}

/// The file of a commit that refers to no object: those of an ended session are swept.
fn file_of(write: &Write) -> Option<Ino> {
    let (ino, pieces) = match write {
        Write::Commit(commit) if commit.files.len() == 1 => (commit.files[0].ino, &commit.files[0].pieces),
        Write::Append(append) => (append.ino, &append.pieces),
        _ => return None,
    };
    pieces.iter().all(|piece| !matches!(piece, Piece::Extent(_))).then_some(ino)
}

/// Writes the commits that the volume lacks to those files that are unchanged since. To be called before the
/// journal's other writes are screened, which may be based on these commits.
pub(crate) async fn write_leftovers(meta: &dyn Meta, journal: &mut Replay) -> Leftovers {
    let mut records = WriteBehindRecords::of(journal);
    let found = records.recovered();
    let (unreadable, ops) = unproven_operations(meta, &found).await;
    let mut left = Leftovers { has_names: unreadable > 0, ..Leftovers::default() };
    let mut files = BTreeMap::<Ino, Vec<LeftCommit>>::new();
    for pending in ops {
        let WriteBehindBody::Write(write) = pending.op.body else { continue }; // delegations end with their session
        let (record, told) = (pending.record.map(|(_, record)| record), pending.op.told);
        match file_of(&write) {
            Some(ino) => files.entry(ino).or_default().push(LeftCommit { record, told, write }),
            None => left.has_names = true,
        }
    }
    if left.has_names {
        return left;
    }
    // The others are applied, and the commits below would erase the traces that prove it.
    let mut done: BTreeSet<u64> = found.iter().map(|(record, _)| *record).collect();
    for (ino, commits) in files {
        match write_file(meta, ino, &commits).await {
            Ok(Some((told, version))) => {
                journal.rebase(ino, told, version);
                left.bytes += commits.iter().map(|commit| commit.write.inline_bytes() as u64).sum::<u64>();
            }
            outcome => {
                tracing::warn!(%ino, ?outcome, "write-behind commits stay in the journal");
                done.retain(|record| commits.iter().all(|commit| commit.record != Some(*record)));
                left.changed.push(ino);
            }
        }
    }
    records.release(&Vec::from_iter(done));
    left
}

/// Returns the version that the last commit was to give the file, and the one that it has given it. None: the file has
/// changed since the first was acknowledged.
async fn write_file(meta: &dyn Meta, ino: Ino, commits: &[LeftCommit]) -> FsResult<Option<(Hlc, Hlc)>> {
    let ReadReply::Attr(attr) = meta.read(Read::GetAttr { ino }).await? else { return Ok(None) };
    if commits.iter().any(|commit| attr.change >= commit.told) {
        return Ok(None);
    }
    let mut versions = None;
    for commit in commits {
        let version = match meta.write_internal(commit.write.clone()).await? {
            WriteReply::Committed(attrs) => attrs.first().map(|attr| attr.change),
            WriteReply::Appended { attr, .. } => Some(attr.change),
            _ => None,
        };
        versions = version.map(|version| (commit.told, version));
    }
    Ok(versions)
}
