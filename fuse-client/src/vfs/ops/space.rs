//! fallocate, lseek(SEEK_DATA / SEEK_HOLE), copy_file_range.

use super::{Request, Vfs, chattr::check_write, check_size, handle::Handle, unexpected};
use bytes::Bytes;
use fusefs_data_path::WriteContext;
use fusefs_types::{
    Extent, FsError, FsResult, Ino, Source,
    ops::{CopyRange, Piece, Read, ReadReply, Reserve, Write, WriteReply},
};

/// FALLOC_FL_KEEP_SIZE
pub const KEEP_SIZE: i32 = 0x01;
/// FALLOC_FL_PUNCH_HOLE
pub const PUNCH_HOLE: i32 = 0x02;
/// FALLOC_FL_ZERO_RANGE
pub const ZERO_RANGE: i32 = 0x10;

/// SEEK_DATA of lseek(2)
pub const SEEK_DATA: i32 = 3;
/// SEEK_HOLE of lseek(2)
pub const SEEK_HOLE: i32 = 4;

/// Bytes of one copy_file_range request; the kernel asks again for the rest.
const COPY_MAX: u64 = 1 << 30;
/// Operations of one request that share bytes.
const SHARES_MAX: u32 = 16;
/// Most bytes that each of them shares. It takes room for them before.
const SHARE_STEP: u64 = 64 << 20;
/// Bytes moved by one request where they cannot be shared.
const MOVED_MAX: u64 = 16 << 20;
/// Bytes of one step of that.
const MOVE_STEP: u64 = 1 << 20;

impl Vfs {
    /// fallocate(2): modes 0, KEEP_SIZE, PUNCH_HOLE and ZERO_RANGE; others are NotSupported. 1 RPC after the dirty
    /// bytes, 2 for PUNCH_HOLE and ZERO_RANGE.
    ///
    /// All but PUNCH_HOLE reserve the range: it counts for every limit from then on, and no write to it is refused for
    /// one. That touches no byte, not even those that another client writes at the same time.
    pub async fn fallocate(&self, rq: &Request, ino: Ino, fh: u64, offset: u64, len: u64, mode: i32) -> FsResult<()> {
        self.check_lease_for_change().await?;
        Handle::unpack(fh).filter(|h| h.writes()).ok_or(FsError::BadHandle)?;
        if len == 0 {
            return Err(FsError::Invalid);
        }
        let end = check_size(offset, len)?;
        let keep_size = mode & KEEP_SIZE != 0;
        let action = mode & !KEEP_SIZE;
        if !matches!((action, keep_size), (0, _) | (PUNCH_HOLE, true) | (ZERO_RANGE, _)) {
            return Err(FsError::NotSupported);
        }
        if action == PUNCH_HOLE {
            // The hole ends with the file, which another mount may have extended or truncated.
            self.cache.expire(ino);
        }
        let (attr, _) = self.cache.attr(ino).await?;
        check_write(rq, &attr, action != 0)?;
        self.drop_capability(self.strip(rq, attr).await?).await?;
        if action != PUNCH_HOLE {
            let _one = self.quotas.reserving.lock().await;
            self.quotas.take_range(rq, ino, (Some(offset), len), len).await?;
            self.reserve(rq, Reserve { ino, offset, len, keep_size }).await?;
        }
        let (attr, _) = self.cache.attr(ino).await?;
        let pieces = range_pieces(action, offset, end, attr.size, keep_size);
        let grow_to = if keep_size { 0 } else { end };
        if pieces.is_empty() && grow_to <= attr.size {
            return Ok(());
        }
        let cx = WriteContext {
            trunc_seq: attr.trunc_seq,
            unique: rq.unique,
            resent: rq.resent,
            change: attr.change,
            ..WriteContext::default()
        };
        let sent = self.cache.now();
        let attr = self.data.commit_pieces(ino, pieces, grow_to, cx).await?;
        self.cache.learn_own_attr(&attr, sent);
        if action == PUNCH_HOLE {
            self.quotas.cut();
        }
        Ok(())
    }

    /// Has the partition allocate the holes in a range: 1 RPC per `COMMIT_ITEMS_MAX` extents there. Does nothing while
    /// some metanode is too old for that.
    async fn reserve(&self, rq: &Request, mut left: Reserve) -> FsResult<()> {
        let _held = self.data.barrier(left.ino).await?;
        while left.len > 0 {
            let sent = self.sent(rq);
            match self.mutate(rq, Write::Reserve(left.clone())).await {
                Ok(WriteReply::Reserved { len, attr }) if (1..=left.len).contains(&len) => {
                    self.cache.learn_own_attr(&attr, sent);
                    (left.offset, left.len) = (left.offset + len, left.len - len);
                }
                Ok(_) => return Err(unexpected("reserve")),
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    /// lseek(2) with SEEK_DATA or SEEK_HOLE. Commits dirty bytes first, then 1 RPC per `EXTENTS_REPLY_MAX` extents.
    pub async fn lseek(&self, _rq: &Request, ino: Ino, offset: u64, whence: i32) -> FsResult<u64> {
        self.check_lease().await?;
        if whence != SEEK_DATA && whence != SEEK_HOLE {
            return Err(FsError::Invalid);
        }
        self.data.fsync(ino).await?;
        let mut at = offset;
        loop {
            let len = u64::MAX / 2 - at.min(u64::MAX / 2);
            let read = Read::Extents { ino, offset: at, len, data: false };
            let ReadReply::Extents { attr, extents, end, .. } = self.meta.read(read).await? else {
                return Err(unexpected("extents"));
            };
            if at >= attr.size {
                return if whence == SEEK_HOLE && at > offset { Ok(attr.size) } else { Err(FsError::NoSuchAddress) };
            }
            match seek_in(&extents, at, whence, end.min(attr.size)) {
                Some(found) => return Ok(found),
                None if end >= attr.size => {
                    return if whence == SEEK_HOLE { Ok(attr.size) } else { Err(FsError::NoSuchAddress) };
                }
                None if end <= at => return Err(unexpected("extents without progress")),
                None => at = end,
            }
        }
    }

    /// copy_file_range(2). In one partition both files share the bytes: 1 RPC for 64 MiB in up to `COMMIT_ITEMS_MAX`
    /// extents, after the dirty bytes of both, and no request to the store. Else the bytes are read and written here,
    /// which saves the way through the kernel. May copy less than asked.
    pub async fn copy_file_range(
        &self,
        rq: &Request,
        from: (Ino, u64),
        to: (Ino, u64, u64),
        len: u64,
    ) -> FsResult<u32> {
        let copied = self.copy_range(rq, from, to, len).await?;
        self.coherence.note_written(to.0, to.2, copied);
        Ok(copied)
    }

    async fn copy_range(&self, rq: &Request, from: (Ino, u64), to: (Ino, u64, u64), len: u64) -> FsResult<u32> {
        self.check_lease_for_change().await?;
        let (ino, fh, offset) = to;
        Handle::unpack(fh).filter(|h| !h.appends()).ok_or(FsError::BadHandle)?;
        let len = len.min(COPY_MAX);
        let (read_to, written_to) = (check_size(from.1, len)?, check_size(offset, len)?);
        if from.0 == ino && from.1 < written_to && offset < read_to {
            return Err(FsError::Invalid);
        }
        let (attr, _) = self.cache.attr(ino).await?;
        check_write(rq, &attr, true)?;
        if self.loses_set_id(rq, &attr) {
            // The kernel then copies with WRITE requests, which tell whether the caller may keep the bits.
            return Err(FsError::NotSupported);
        }
        self.drop_capability(attr).await?;
        let mut done = 0;
        for _ in 0..SHARES_MAX {
            let left = len - done;
            match self.share(rq, (from.0, from.1 + done), (ino, offset + done), left.min(SHARE_STEP)).await {
                Ok(shared) => {
                    done += shared;
                    if shared == 0 || done >= len {
                        break;
                    }
                }
                Err(_) if done > 0 => break,
                // Another partition has the source, it is imported, or there is room for a part at most.
                Err(
                    FsError::CrossDevice | FsError::Invalid | FsError::NotSupported | FsError::NoSpace | FsError::Quota,
                ) => {
                    done = self.move_bytes(rq, from, (ino, offset), len.min(MOVED_MAX)).await?;
                    break;
                }
                Err(e) => return Err(e),
            }
        }
        if done > 0 {
            self.cache.was_read(from.0, 0); // whatever the flags with which the source was opened
        }
        Ok(done as u32) // at most COPY_MAX
    }

    /// Makes a file have the same bytes as another one. Returns for how many that was done.
    async fn share(&self, rq: &Request, from: (Ino, u64), to: (Ino, u64), len: u64) -> FsResult<u64> {
        let (source, _) = self.cache.attr(from.0).await?;
        let copied = len.min(source.size.saturating_sub(from.1));
        self.quotas.take_range(rq, to.0, (Some(to.1), copied), copied.min(source.allocated)).await?;
        self.data.fsync(from.0).await?;
        let _held = self.data.barrier(to.0).await?;
        let sent = self.sent(rq);
        let copy = CopyRange { ino: to.0, offset: to.1, from: from.0, skip: from.1, len };
        match self.mutate(rq, Write::CopyRange(copy)).await? {
            WriteReply::Copied { len, attr } => {
                self.cache.learn_own_attr(&attr, sent);
                Ok(len)
            }
            _ => Err(unexpected("copyrange")),
        }
    }

    /// Copies by reading and writing.
    async fn move_bytes(&self, rq: &Request, from: (Ino, u64), to: (Ino, u64), len: u64) -> FsResult<u64> {
        let mut done = 0u64;
        while done < len {
            let want = (len - done).min(MOVE_STEP);
            let bytes: Bytes = self.data.read_placed(from.0, from.1 + done, want as usize, false).await?.join();
            if bytes.is_empty() {
                break;
            }
            let n = bytes.len() as u64;
            match self.quotas.take_range(rq, to.0, (Some(to.1 + done), n), n).await {
                Err(e) if done == 0 => return Err(e),
                Err(_) => break,
                Ok(()) => {}
            }
            let (attr, _) = self.cache.attr(to.0).await?;
            // One request, many writes: when it is sent again it starts over.
            let cx = self.write_context(&attr);
            match self.data.write(to.0, to.1 + done, bytes, cx).await {
                Err(e) if done == 0 => return Err(e),
                Err(_) => break,
                Ok(taken) => {
                    done += taken as u64;
                    if (taken as u64) < n {
                        break;
                    }
                }
            }
        }
        Ok(done)
    }
}

/// Pieces that punch or zero `[offset, end)`.
fn range_pieces(action: i32, offset: u64, end: u64, size: u64, keep_size: bool) -> Vec<Piece> {
    let end = if keep_size { end.min(size) } else { end };
    if offset >= end {
        return Vec::new();
    }
    let len = end - offset;
    match action {
        PUNCH_HOLE => vec![Piece::Hole { offset, len }],
        ZERO_RANGE => vec![Piece::Extent(Extent { offset, len, codec: 0, source: Source::Zero })],
        _ => Vec::new(),
    }
}

/// First data or hole at or behind `at` within the known part up to `end`; allocated zeroes count as a hole, as in
/// ext4.
fn seek_in(extents: &[Extent], at: u64, whence: i32, end: u64) -> Option<u64> {
    let mut data = extents.iter().filter(|e| e.source != Source::Zero && e.end() > at && e.offset < end);
    if whence == SEEK_DATA {
        return data.next().map(|e| e.offset.max(at));
    }
    let mut hole = at;
    for e in data {
        if e.offset > hole {
            return Some(hole);
        }
        hole = e.end();
    }
    (hole < end).then_some(hole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::ObjectId;

    fn data(offset: u64, len: u64) -> Extent {
        let source = Source::Object {
            id: ObjectId { session: Default::default(), incarnation: Default::default(), counter: 1 },
            home: Ino(2),
            skip: 0,
        };
        Extent { offset, len, codec: 0, source }
    }

    #[test]
    fn seeks_find_data_and_holes() {
        let zero = Extent { source: Source::Zero, ..data(20, 10) };
        let map = [data(0, 10), data(10, 5), zero, data(40, 10)];
        for (at, want_data, want_hole) in [
            (0, Some(0), Some(15)),
            (3, Some(3), Some(15)),
            (15, Some(40), Some(15)),
            (22, Some(40), Some(22)),
            (45, Some(45), None),
        ] {
            assert_eq!(seek_in(&map, at, SEEK_DATA, 50), want_data, "data from {at}");
            assert_eq!(seek_in(&map, at, SEEK_HOLE, 50), want_hole, "hole from {at}");
        }
    }

    #[test]
    fn punching_beyond_the_end_is_clipped() {
        assert_eq!(range_pieces(PUNCH_HOLE, 5, 20, 10, true), vec![Piece::Hole { offset: 5, len: 5 }]);
        assert!(range_pieces(PUNCH_HOLE, 10, 20, 10, true).is_empty());
        assert!(range_pieces(0, 0, 20, 10, false).is_empty());
    }
}
