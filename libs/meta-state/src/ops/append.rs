//! O_APPEND write: the partition assigns the offset, which is the size at that moment (PROTOCOL 38), so that appends of
//! several clients never overlap.
//!
//! - Errors as commit; pieces beyond `len` are Invalid, an end above `FILE_SIZE_MAX` is FileTooBig.
//! - NotPermitted for an immutable file, unless the write was already acknowledged: such bytes are never refused.
//! - Size grows by `len`; mtime, ctime, version = the command's stamp. If the write was already acknowledged, the times
//!   are those of a commit, which may clear set-uid and set-gid; and nothing is appended when the file was truncated to
//!   nothing since. All that applies from feature level 5 on: before, replicas may not know it.
//! - The file loses its capabilities, as with every write. The partition removes them, because the kernel does not
//!   where it bypasses its page cache.

use super::commit::{check_file, check_pieces, lay, written_at};
use super::{
    setattr::{clip_to, kill_priv},
    xattr,
};
use crate::{Behaviour, Cx, Partition};
use fusefs_types::{
    Extent, FsError, FsResult, Source, limits,
    ops::{Append, Piece, WriteReply},
};

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &Append) -> FsResult<WriteReply> {
    let mut inode = check_file(p, x.ino)?;
    if !x.acknowledged {
        inode.may_grow()?;
    }
    let base = inode.size;
    let end = base.checked_add(x.len).filter(|e| *e <= limits::FILE_SIZE_MAX).ok_or(FsError::FileTooBig)?;
    check_pieces(p, cx, base, x.pieces.iter())?;
    for piece in &x.pieces {
        let piece_end = match piece {
            Piece::Extent(e) => e.offset.checked_add(e.len),
            Piece::Inline { offset, bytes } => offset.checked_add(bytes.len() as u64),
            Piece::Hole { offset, len } => offset.checked_add(*len),
        };
        if piece_end.is_none_or(|e| e > x.len) {
            return Err(FsError::Invalid);
        }
    }
    let (acknowledged, stamp) = (x.acknowledged && p.has(Behaviour::AppendTimes), cx.stamp_after(inode.change));
    if acknowledged && clip_to(&inode, x.trunc_seq) == 0 {
        for piece in &x.pieces {
            if let Piece::Extent(Extent { source: Source::Object { id, home, .. }, .. }) = piece {
                p.note_object(cx, *id, *home); // nothing names it, so it is deleted
            }
        }
        return Ok(WriteReply::Appended { offset: base, attr: inode.attr(x.ino) });
    }
    for piece in &x.pieces {
        lay(p, cx, x.ino, &mut inode, piece, base, u64::MAX);
    }
    xattr::drop_capability(p, x.ino, &mut inode);
    inode.size = end;
    if acknowledged {
        inode.change = stamp;
        written_at(&mut inode, stamp, x.mtime);
        if x.kill_priv {
            kill_priv(&mut inode);
        }
    } else {
        inode.touch_data(stamp);
    }
    p.put_file(x.ino, &mut inode);
    Ok(WriteReply::Appended { offset: base, attr: inode.attr(x.ino) })
}
