//! fallocate: the holes in a range become allocated zeroes. The partition finds the holes itself, so bytes that other
//! clients have committed since the caller looked are never touched.
//!
//! - A regular file that exists (NotFound, IsDirectory, Invalid) and is not immutable (NotPermitted). An end above
//!   `FILE_SIZE_MAX` is FileTooBig.
//! - A command passes at most `COMMIT_ITEMS_MAX` extents, and returns how far it has come.
//! - The size grows to that place. With `keep_size` it stays, and zeroes may lie behind the end of the file, until it
//!   grows over them or is truncated. mtime, ctime, version = the command's stamp.
//! - No quota check: the client took the space before (PROTOCOL 35). NoSpace only at [`ALLOCATED_BYTES_MAX`].
//! - It reserves only capacity and quota, because object stores cannot reserve and metadata grows with the writes.

use super::commit::check_file;
use crate::{Cx, Partition};
use fusefs_types::{
    Extent, FsError, FsResult, Ino, Source, limits,
    ops::{Reserve, WriteReply},
};

/// Bytes of a partition beyond which nothing is reserved. Zeroes cost their caller nothing, and the sum over all
/// partitions of a volume has to fit into 64 bits.
const ALLOCATED_BYTES_MAX: u64 = (1 << 63) / limits::PARTITIONS_MAX as u64;

pub(super) fn apply(p: &mut Partition, cx: &mut Cx, x: &Reserve) -> FsResult<WriteReply> {
    let mut inode = check_file(p, x.ino)?;
    inode.may_grow()?;
    let end = x.offset.checked_add(x.len).filter(|end| *end <= limits::FILE_SIZE_MAX).ok_or(FsError::FileTooBig)?;
    let (zeroes, reached) = holes(p, x.ino, x.offset, end);
    if zeroes.iter().map(|e| e.len).sum::<u64>() > ALLOCATED_BYTES_MAX.saturating_sub(p.meta.bytes) {
        return Err(FsError::NoSpace);
    }
    for e in zeroes {
        p.lay_extent(cx, x.ino, &mut inode, e);
    }
    if !x.keep_size {
        inode.size = inode.size.max(reached);
    }
    inode.touch_data(cx.stamp);
    p.put_file(x.ino, &mut inode);
    Ok(WriteReply::Reserved { len: reached - x.offset, attr: inode.attr(x.ino) })
}

/// Zeroes for the holes in `[from, to)`, and how far that goes: not farther than one command may.
fn holes(p: &Partition, ino: Ino, from: u64, to: u64) -> (Vec<Extent>, u64) {
    let zeroes = |offset, end: u64| Extent { offset, len: end - offset, codec: 0, source: Source::Zero };
    let (mut found, mut at) = (Vec::new(), from);
    for (passed, e) in p.extents_in(ino, from, to).enumerate() {
        if passed == limits::COMMIT_ITEMS_MAX {
            return (found, at);
        }
        found.extend((at < e.offset).then(|| zeroes(at, e.offset)));
        at = e.end().min(to);
    }
    found.extend((at < to).then(|| zeroes(at, to)));
    (found, to)
}
