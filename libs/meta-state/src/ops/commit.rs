//! Data of one or several files becomes visible.
//!
//! - Every file must be in this partition (WrongRange), exist (NotFound) and be regular (IsDirectory, Invalid). Limits:
//!   Invalid for too many items, FileTooBig past `FILE_SIZE_MAX`, TooBig for too many inline bytes, UseObject when the
//!   inline budget is used up. All files are checked before any is changed.
//! - Pieces lie on top of what was there, later ones on earlier ones; bytes written under an older `trunc_seq` are
//!   clipped to the smallest size since (PROTOCOL 36). An object of which nothing is left after that gets a record all
//!   the same, so that it is deleted.
//! - The size grows to the end of the pieces and to `grow_to`, never shrinks; holes do not grow it.
//! - mtime: the client's, but not above the command's stamp; None leaves it (explicit utimens, PROTOCOL 37). ctime:
//!   that of the write, too, but never backwards (an explicit utimens came later and has set it). Version: always.
//! - Attributes that the application has set after the bytes are applied last. They were already acknowledged, so flags
//!   that forbid them by now do not count. Mode, owner and group that another client has set later stay, and so does
//!   the mtime of what it has written later. ctime: when they were set, but never backwards. From feature level 6 on.
//! - No quota check: the client took the space when it acknowledged the write (PROTOCOL 35).

use super::setattr::{clip_to, kill_priv};
use crate::{Behaviour, BlobPart, BlobPut, Cx, Partition, record::Inode};
use fusefs_types::{
    Attr, Extent, FileKind, FsError, FsResult, Hlc, Ino, Source, Time, limits,
    ops::{Commit, CommitFile, Piece, SetOnCommit, WriteReply},
};

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &Commit) -> FsResult<WriteReply> {
    if x.files.is_empty() || x.files.len() > limits::COMMIT_ITEMS_MAX {
        return Err(FsError::Invalid);
    }
    for f in &x.files {
        check_file(p, f.ino)?;
        if f.grow_to > limits::FILE_SIZE_MAX {
            return Err(FsError::FileTooBig);
        }
    }
    check_pieces(p, cx, 0, x.files.iter().flat_map(|f| &f.pieces))?;
    let attrs = x.files.iter().map(|f| file(p, cx, f)).collect::<FsResult<_>>()?;
    Ok(WriteReply::Committed(attrs))
}

/// The inode, which must be a regular file of this partition that can take more covers (else Overloaded).
pub(super) fn check_file(p: &Partition, ino: Ino) -> FsResult<Inode> {
    let inode = p.inode(ino)?;
    match inode.kind {
        FileKind::Regular => p.may_cover(ino).map(|()| inode),
        FileKind::Directory => Err(FsError::IsDirectory),
        _ => Err(FsError::Invalid),
    }
}

/// Limits and references of all pieces of a command; `base` is added to their offsets.
pub(super) fn check_pieces<'a>(
    p: &Partition,
    cx: &Cx,
    base: u64,
    pieces: impl Iterator<Item = &'a Piece>,
) -> FsResult<()> {
    let (mut count, mut inline) = (0, 0);
    for piece in pieces {
        count += 1;
        let (offset, len) = match piece {
            Piece::Extent(e) => {
                p.may_refer(cx, e)?;
                (e.offset, e.len)
            }
            Piece::Inline { offset, bytes } => {
                inline += bytes.len();
                (*offset, bytes.len() as u64)
            }
            // A hole may end anywhere: behind the largest file there is nothing to remove.
            Piece::Hole { .. } => continue,
        };
        let end = base.checked_add(offset).and_then(|o| o.checked_add(len)).ok_or(FsError::FileTooBig)?;
        if end > limits::FILE_SIZE_MAX {
            return Err(FsError::FileTooBig);
        }
    }
    if count > limits::COMMIT_ITEMS_MAX {
        return Err(FsError::Invalid);
    }
    let most =
        if p.has(Behaviour::Staging) { limits::STAGED_COMMIT_BYTES_MAX } else { limits::INLINE_COMMIT_BYTES_MAX };
    if inline > most {
        return Err(FsError::TooBig);
    }
    // A write-behind operation is not refused for lack of room.
    if inline > 0 && p.acting == 0 && p.meta.inline_bytes + inline as u64 > limits::INLINE_BUDGET_BYTES {
        return Err(FsError::UseObject);
    }
    Ok(())
}

fn file(p: &mut Partition, cx: &mut Cx, f: &CommitFile) -> FsResult<Attr> {
    let mut inode = p.inode(f.ino)?;
    let (mtime, stamp) = (inode.mtime, cx.stamp_after(inode.change));
    let limit = if p.faults.no_clip { u64::MAX } else { clip_to(&inode, f.trunc_seq) };
    for piece in &f.pieces {
        lay(p, cx, f.ino, &mut inode, piece, 0, limit);
    }
    inode.size = inode.size.max(f.grow_to.min(limit));
    inode.change = stamp;
    written_at(&mut inode, stamp, f.mtime);
    if f.kill_priv {
        kill_priv(&mut inode);
    }
    if let Some(set) = &f.set {
        set_behind(&mut inode, stamp, set, mtime);
    }
    p.put_file(f.ino, &mut inode);
    Ok(inode.attr(f.ino))
}

/// Attributes that were set before the command `now`, behind its bytes. `mtime`: of the file before these bytes.
fn set_behind(inode: &mut Inode, now: Hlc, set: &SetOnCommit, mtime: Time) {
    let newer = inode.ctime > set.told;
    inode.mode = set.mode.map_or(inode.mode, |mode| mode.over(inode.mode, newer) & 0o7777);
    inode.uid = set.uid.map_or(inode.uid, |uid| uid.over(inode.uid, newer));
    inode.gid = set.gid.map_or(inode.gid, |gid| gid.over(inode.gid, newer));
    inode.atime = set.atime.unwrap_or(inode.atime);
    // Another client has written to the file since: with an older time `make` would take it for unchanged. A time in
    // the future was set, not written.
    let written = mtime > set.told && mtime <= Time::from(now);
    inode.mtime = set.mtime.map_or(inode.mtime, |explicit| if written { mtime } else { explicit });
    inode.ctime = inode.ctime.max(set.told.min(Time::from(now)));
}

/// Times of a file whose write was acknowledged before the command `now`. None: they were set since.
pub(super) fn written_at(inode: &mut Inode, now: Hlc, mtime: Option<Time>) {
    if let Some(mtime) = mtime {
        inode.mtime = mtime.min(Time::from(now));
        inode.ctime = inode.ctime.max(inode.mtime);
    }
}

/// Lays one checked piece, shifted by `base` and clipped to `limit`; size and allocation of `inode` follow.
pub(super) fn lay(p: &mut Partition, cx: &mut Cx, ino: Ino, inode: &mut Inode, piece: &Piece, base: u64, limit: u64) {
    let extent = match piece {
        Piece::Hole { offset, len } => {
            let from = base.saturating_add(*offset);
            let to = from.saturating_add(*len).min(limit);
            p.cut_extents(cx, ino, inode, from, to);
            p.join_small(cx, ino, inode, (from, to), false);
            return;
        }
        Piece::Extent(e) => Extent { offset: e.offset + base, ..*e }.slice(0, limit),
        Piece::Inline { offset, bytes } => {
            let whole = Extent {
                offset: offset + base,
                len: bytes.len() as u64,
                codec: 0,
                source: Source::Inline { index: 0, n: 0, skip: 0 },
            };
            whole.slice(0, limit).map(|e| Extent { source: put_inline(p, cx, bytes, e.len), ..e })
        }
    };
    match (extent, piece) {
        (Some(e), _) => {
            p.lay_extent(cx, ino, inode, e);
            if matches!(piece, Piece::Inline { .. }) && !cx.stages {
                p.join_small(cx, ino, inode, (e.offset, e.end()), e.end() > inode.size);
            }
            inode.size = inode.size.max(e.end());
        }
        (None, Piece::Extent(Extent { source: Source::Object { id, home, .. }, .. })) => p.note_object(cx, *id, *home),
        _ => {}
    }
}

/// Puts the first `len` bytes into the blob file.
fn put_inline(p: &mut Partition, cx: &mut Cx, bytes: &bytes::Bytes, len: u64) -> Source {
    let bytes = bytes.slice(..(len as usize).min(bytes.len()));
    p.put_blob(cx, bytes.len() as u32, cx.stages, |key| BlobPut { key, parts: vec![BlobPart::New(bytes)] })
}
