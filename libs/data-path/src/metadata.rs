//! What the data path needs from metadata; the client's vfs implements it over `meta-client`.

use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::{
    Attr, Extent, FsResult, Ino,
    ids::OpId,
    ops::{Append, CommitFile, Piece},
};

/// Extents overlapping a requested range (the parts of `ReadReply::Extents`).
#[derive(Clone, Debug)]
pub struct ExtentMap {
    /// Attributes at the same instant.
    pub attr: Attr,
    /// Extents in file order, sliced to the requested range. Holes are what no extent covers.
    pub extents: Vec<Extent>,
    /// Bytes of inline extents: (index into `extents`, bytes).
    pub inline: Vec<(u32, Bytes)>,
    /// The reply is complete up to this file offset.
    pub end: u64,
}

/// A regular file in a directory.
#[derive(Clone, Debug)]
pub struct ListedFile {
    /// Its name there.
    pub name: Bytes,
    /// Its inode.
    pub ino: Ino,
    /// Its size.
    pub size: u64,
}

/// Metadata calls of the data path.
///
/// `number` names a commit (`OpId { origin: Journal, number, step: 0 }`): the same number always comes with the same
/// content, so a call may be repeated after an unknown outcome, also by the next client process (from the journal). The
/// data path repeats a call with the same number after an error for which `FsError::is_retryable()` holds; any other
/// error is a definite reply (and a later try gets a new number).
///
/// Implementations should put the returned attributes into their cache before they return: right afterwards the dirty
/// overlay of these bytes disappears.
#[async_trait]
pub trait FileMetadata: Send + Sync + 'static {
    /// Gives the number of the next commit and notes it as outstanding, in one step: no higher number may be
    /// acknowledged before it is. Numbers of one session never repeat, whatever client process asks.
    fn begin_commit(&self) -> u64;
    /// Commits of an earlier client process that this one sends again: outstanding from now on. Called once, before the
    /// first [`FileMetadata::begin_commit`], and before anything is acknowledged.
    fn resume_commits(&self, unfinished: &[u64]);
    /// The client has recorded the reply to this commit: the partition may forget its stored reply. Not called for a
    /// commit whose reply could not be recorded, so that a partition's [`fusefs_types::FsError::TooOld`] always means
    /// "was executed".
    fn acknowledge(&self, number: u64);
    /// Commits data of one file. Returns the attributes afterwards.
    async fn commit(&self, number: u64, file: CommitFile) -> FsResult<Attr>;
    /// As [`FileMetadata::commit`] for bytes that go to the end of the file, wherever that is by now: see [`appended`].
    async fn commit_appended(&self, number: u64, file: CommitFile) -> FsResult<Attr>;
    /// Appends at an offset that the partition chooses, exactly once under `op`, which is the operation of the kernel's
    /// request. The same op may come with other pieces (inline, then an object; another object after a restart) but
    /// always with the same length. Returns that offset and the attributes afterwards.
    async fn append(&self, op: OpId, append: Append) -> FsResult<(u64, Attr)>;
    /// Extents overlapping `[offset, offset + len)`.
    async fn extents(&self, ino: Ino, offset: u64, len: u64) -> FsResult<ExtentMap>;
    /// The same extents without the bytes of inline ones.
    async fn locate(&self, ino: Ino, offset: u64, len: u64) -> FsResult<Vec<Extent>> {
        Ok(self.extents(ino, offset, len).await?.extents)
    }
    /// The directory through which the file was reached, if that is known; no RPC.
    fn directory_of(&self, _ino: Ino) -> Option<Ino> {
        None
    }
    /// The regular files among the first `most` names of a directory, in the order of its listing.
    async fn files_in(&self, _dir: Ino, _most: usize) -> FsResult<Vec<ListedFile>> {
        Ok(Vec::new())
    }
}

/// Appended bytes, as a partition takes them. The pieces of their commit lie one behind the other, and begin where the
/// client took the end of the file to be.
pub fn appended(file: CommitFile) -> Append {
    let base = file.pieces.first().map_or(0, |piece| match piece {
        Piece::Extent(e) => e.offset,
        Piece::Inline { offset, .. } | Piece::Hole { offset, .. } => *offset,
    });
    let mut end = 0;
    let pieces = file.pieces.into_iter().map(|piece| match piece {
        Piece::Extent(e) => {
            let offset = e.offset.saturating_sub(base);
            end = offset + e.len;
            Piece::Extent(Extent { offset, ..e })
        }
        Piece::Inline { offset, bytes } => {
            let offset = offset.saturating_sub(base);
            end = offset + bytes.len() as u64;
            Piece::Inline { offset, bytes }
        }
        hole @ Piece::Hole { .. } => hole, // nothing appends one
    });
    let pieces = pieces.collect();
    let CommitFile { ino, mtime, trunc_seq, kill_priv, .. } = file;
    Append { ino, pieces, len: end, acknowledged: true, mtime, trunc_seq, kill_priv }
}
