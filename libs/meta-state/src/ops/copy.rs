//! copy_file_range inside one partition: no byte moves, the file gets references to what another file has.
//!
//! - CrossDevice: the bytes cannot be shared, and the client copies them. The source is in another partition, or some
//!   of its inline bytes have too many references.
//! - Both must be regular files that exist (NotFound, IsDirectory, Invalid). Ranges of one file must not overlap:
//!   Invalid. An end above `FILE_SIZE_MAX` is FileTooBig.
//! - NotPermitted if the file is immutable or only grows: no application was told yet that the bytes are taken.
//! - Copied is what the source has in the range, up to `COMMIT_ITEMS_MAX` extents of it; holes stay holes. At the end
//!   of the source nothing is copied or changed.
//! - Objects and inline puts count the bytes that extents name. So what two files share lives as long as one of them
//!   has it, and background work that moves the bytes of one file leaves the other one as it is.
//! - Shared bytes count against the limits for every file that has them, because each must be able to overwrite them.
//! - The size grows to the end of what was copied; mtime, ctime, version = the command's stamp.

use super::commit::check_file;
use crate::{Cx, Partition, record::BlobKey};
use fusefs_types::{
    Extent, FileKind, FsError, FsResult, Source, limits,
    ops::{CopyRange, WriteReply},
};

/// References to an inline put, in bytes: with more it is not shared again. One command adds less than what is left up
/// to `u32::MAX`.
const INLINE_SHARED_MAX: u32 = 1 << 31;

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &CopyRange) -> FsResult<WriteReply> {
    if !p.owns(x.from) {
        return Err(FsError::CrossDevice);
    }
    let source = p.inode(x.from)?;
    match source.kind {
        FileKind::Regular => {}
        FileKind::Directory => return Err(FsError::IsDirectory),
        _ => return Err(FsError::Invalid),
    }
    let mut inode = check_file(p, x.ino)?;
    inode.may_change()?;
    let ends = (x.offset.checked_add(x.len), x.skip.checked_add(x.len));
    let (Some(end), Some(to)) = ends else { return Err(FsError::FileTooBig) };
    if end > limits::FILE_SIZE_MAX {
        return Err(FsError::FileTooBig);
    }
    if x.from == x.ino && x.offset < to && x.skip < end {
        return Err(FsError::Invalid);
    }
    let (extents, to) = shared(p, x, to.min(source.size))?;
    let len = to.saturating_sub(x.skip);
    if len > 0 {
        let end = x.offset + len;
        let is_external = extents.iter().any(|e| matches!(e.source, Source::External { .. }));
        p.cut_extents(cx, x.ino, &mut inode, x.offset, end);
        for e in extents {
            p.lay_extent(cx, x.ino, &mut inode, Extent { offset: e.offset - x.skip + x.offset, ..e });
        }
        p.join_small(cx, x.ino, &mut inode, (x.offset, end), false);
        inode.size = inode.size.max(end);
        inode.touch_data(cx.stamp);
        p.put_file(x.ino, &mut inode);
        if is_external {
            p.mark_copy(x.ino);
            p.queue_edited(cx, x.ino);
        }
    }
    Ok(WriteReply::Copied { len, attr: inode.attr(x.ino) })
}

/// What the source has up to `to`, and how far that goes: not farther than one command may.
fn shared(p: &Partition, x: &CopyRange, mut to: u64) -> FsResult<(Vec<Extent>, u64)> {
    let found = p.extents_in(x.from, x.skip, to).filter_map(|e| e.slice(x.skip, to));
    let mut extents: Vec<Extent> = found.take(limits::COMMIT_ITEMS_MAX + 1).collect();
    if extents.len() > limits::COMMIT_ITEMS_MAX
        && let Some(next) = extents.pop()
    {
        to = next.offset;
    }
    let crowded = |e: &Extent| match e.source {
        Source::Inline { index, n, .. } => {
            p.t.blobs.get(&BlobKey { index, n }).is_some_and(|blob| blob.live > INLINE_SHARED_MAX)
        }
        Source::Object { .. } | Source::External { .. } | Source::Zero => false,
    };
    if extents.iter().any(crowded) { Err(FsError::CrossDevice) } else { Ok((extents, to)) }
}
