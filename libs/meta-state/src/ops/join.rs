//! Small writes coalesce: what a chunk of a file has in many inline puts becomes one
//! (`docs/design/metadata.md`).
//!
//! A chunk is JOIN_CHUNK bytes of a file, aligned; an extent belongs to the chunk of its first byte. When a command
//! writes inline bytes or a hole into a chunk with more than JOIN_AFTER extents, those between two objects become one:
//! the metanode copies the bytes within the blob file, and gaps become zeroes. An append that fills its chunk joins
//! earlier. So a file has at most JOIN_AFTER extents and one more per chunk, besides those in objects, however small
//! the writes were, at a few copies of each byte. Staged bytes count as objects here: they soon are.

use crate::{
    BlobPart, BlobPut, Cx, Partition,
    record::{BlobKey, Inode},
};
use fusefs_types::{Extent, Ino, Source, limits};

/// Bytes of a file that end up in one put.
const JOIN_CHUNK: u64 = limits::INLINE_COMMIT_BYTES_MAX as u64;
/// Extents of a chunk before they are joined: each byte is copied about once per so many writes.
const JOIN_AFTER: usize = 8;
/// The same when an append fills the chunk: nothing comes after that would join the rest.
const JOIN_FULL: usize = 1;
/// Extents looked at and joined in one command. Only files of older versions have more in a chunk.
const JOIN_MAX: usize = 64;

impl Partition {
    /// Joins small extents in the chunks at both ends of `range`, which the command has written or cut. `grown`: it
    /// made the file longer.
    pub(super) fn join_small(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode, range: (u64, u64), grown: bool) {
        let (first, last) = (range.0 - range.0 % JOIN_CHUNK, range.1 - range.1 % JOIN_CHUNK);
        self.join_chunk(cx, ino, inode, first, grown && last > first);
        if last > first {
            self.join_chunk(cx, ino, inode, last, false);
        }
    }

    /// `full`: an append has filled the chunk.
    fn join_chunk(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode, chunk: u64, full: bool) {
        // The leader cuts what lies below covers soon; the next write looks again.
        if self.t.covered.contains(&ino) {
            return;
        }
        let end = chunk.saturating_add(JOIN_CHUNK);
        let here: Vec<Extent> = self.stored_in(ino, chunk, end).filter(|e| e.offset >= chunk).take(JOIN_MAX).collect();
        if here.len() <= if full { JOIN_FULL } else { JOIN_AFTER } {
            return;
        }
        let fixed = |e: &Extent| match e.source {
            Source::Object { .. } | Source::External { .. } => true,
            Source::Zero => e.end() > end,
            Source::Inline { .. } => BlobKey::is_staged(e.source),
        };
        for run in here.split(fixed) {
            let inline = run.iter().any(|e| matches!(e.source, Source::Inline { .. }));
            if run.len() > 1 && inline && run.len() < cx.cuts {
                self.join(cx, ino, inode, run);
            }
        }
    }

    /// Makes one put of a run of inline and zero extents.
    fn join(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode, run: &[Extent]) {
        let (Some(first), Some(last)) = (run.first(), run.last()) else { return };
        let mut parts = Vec::with_capacity(run.len());
        let mut at = first.offset;
        for e in run {
            if e.offset > at {
                parts.push(BlobPart::Zeroes((e.offset - at) as u32));
            }
            parts.push(match e.source {
                Source::Inline { index, n, skip } => BlobPart::Old(BlobKey { index, n }, skip, e.len as u32),
                _ => BlobPart::Zeroes(e.len as u32),
            });
            at = e.end();
        }
        let len = last.end() - first.offset;
        let source = self.put_blob(cx, len as u32, false, |key| BlobPut { key, parts });
        self.lay_extent(cx, ino, inode, Extent { offset: first.offset, len, codec: 0, source });
    }

    /// Names and counts a new put.
    pub(super) fn put_blob(
        &mut self,
        cx: &mut Cx,
        len: u32,
        staged: bool,
        put: impl FnOnce(BlobKey) -> BlobPut,
    ) -> Source {
        let mark = if staged { BlobKey::STAGED } else { 0 };
        let key = BlobKey { index: cx.at.index, n: mark | cx.at.n << 16 | cx.blobs.len() as u32 };
        self.new_blob(cx, key, len);
        cx.blobs.push(put(key));
        Source::Inline { index: key.index, n: key.n, skip: 0 }
    }
}
