//! Exports the file data that write-behind commits carry.

use fusefs_data_path::journal::Summary;
use fusefs_proto::convert::journaled;
use fusefs_types::{
    Ino,
    ops::{Piece, Write},
    write_behind::WriteBehindBody,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::OpenOptions,
    io,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

/// The pieces of one exported file, oldest first, each with the offset that it is relative to.
type PlacedPieces = Vec<(u64, Piece)>;

fn pieces_by_name(summary: &Summary) -> BTreeMap<String, PlacedPieces> {
    let rewritten: BTreeSet<Ino> = summary.files.iter().map(|file| file.ino).collect();
    let (mut files, mut ends) = (BTreeMap::<String, PlacedPieces>::new(), BTreeMap::<Ino, u64>::new());
    let mut add = |ino: Ino, suffix: &str, base: u64, pieces: Vec<Piece>| {
        for piece in pieces.into_iter().filter(|piece| matches!(piece, Piece::Inline { .. })) {
            files.entry(format!("ino-{}{suffix}", ino.0)).or_default().push((base, piece));
        }
    };
    for reply in summary.write_behind.iter().filter_map(|reply| journaled::decode(&reply.payload).ok()) {
        match reply.op.body {
            WriteBehindBody::Write(Write::Commit(commit)) => {
                for file in commit.files {
                    add(file.ino, if rewritten.contains(&file.ino) { ".earlier" } else { "" }, 0, file.pieces);
                }
            }
            WriteBehindBody::Write(Write::Append(append)) => {
                let end = ends.entry(append.ino).or_default();
                add(append.ino, ".appended", *end, append.pieces);
                *end = end.saturating_add(append.len);
            }
            _ => {}
        }
    }
    files
}

/// Writes that data beside the journal's other files. Returns the number of new files.
pub fn export(summary: &Summary, dir: &Path) -> io::Result<usize> {
    let files = pieces_by_name(summary);
    for (name, pieces) in &files {
        let out = OpenOptions::new().write(true).create_new(true).mode(0o600).open(dir.join(name))?;
        for (base, piece) in pieces {
            if let Piece::Inline { offset, bytes } = piece {
                out.write_all_at(bytes, base.saturating_add(*offset))?;
            }
        }
        out.sync_all()?;
    }
    Ok(files.len())
}
