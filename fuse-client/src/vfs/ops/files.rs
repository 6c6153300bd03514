//! open, release, read, write, flush, fsync.

use super::chattr::{check_open, check_write};
use super::handle::Handle;
use super::{OpenReply, Request, Vfs, check_size, lost_data::UntakenPages, unexpected};
use super::{cache::is_set_id, coherence::is_cached_append};
use crate::meta::{Settle, unless_suspended};
use bytes::Bytes;
use fusefs_data_path::{
    AppendPart, Deadline, DirtyAttr, ExtentMap, FileBytes, FirstExtents, WriteContext, journal::Fingerprint,
};
use fusefs_types::{
    Attr, FsError, FsResult, Ino, Mode,
    ids::OpId,
    limits::{INLINE_COMMIT_BYTES_MAX, STAGE_UP_TO_BYTES},
    ops::ReadReply,
    users::{READ, WRITE},
};

/// Rights that an open needs.
pub(super) fn rights(flags: i32) -> Mode {
    match flags & libc::O_ACCMODE {
        libc::O_RDONLY => READ,
        libc::O_WRONLY => WRITE,
        _ => READ | WRITE,
    }
}

/// Takes an open back unless it succeeded.
pub(super) struct Opening<'a> {
    vfs: &'a Vfs,
    ino: Ino,
    /// Number of the request, if an earlier process may have made a handle for it.
    resent: Option<u64>,
    keep: bool,
}

impl Opening<'_> {
    /// It succeeded.
    pub fn keep(mut self) {
        self.keep = true;
    }
}

impl Drop for Opening<'_> {
    fn drop(&mut self) {
        if !self.keep {
            if let Some(unique) = self.resent {
                self.vfs.open.disown(unique);
            }
            // If this open was reported to the cluster, it soon learns of its end.
            self.vfs.open.abandon(self.ino);
        }
    }
}

impl Vfs {
    /// Notes an open under way, before the cluster is asked or as soon as the inode is known.
    pub(super) fn opening(&self, rq: &Request, ino: Ino) -> Opening<'_> {
        self.open.opening(ino);
        Opening { vfs: self, ino, resent: rq.resent.then_some(rq.unique), keep: false }
    }

    /// Opens a file. 1 round trip: close-to-open consistency needs the attributes as of now. The kernel keeps its pages
    /// only if the file has not changed since they were read, and its attributes only if they are of this version.
    /// [`FsError::Stale`] when the file was freed since its lookup: the kernel looks the name up again. An open for
    /// reading brings the first extents with up to 256 KiB inline, unless they are known: reading a small file is 0
    /// RPCs then.
    pub async fn open(&self, rq: &Request, ino: Ino, flags: i32) -> FsResult<OpenReply> {
        let write = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if write {
            self.check_lease_for_change().await?;
        } else {
            self.check_lease().await?;
            self.refused_moves.check_open(rq, ino)?;
        }
        let opening = self.opening(rq, ino);
        self.cache.miss();
        let sent = self.cache.now();
        let mut first = (rights(flags) & READ != 0).then(|| self.data.first_extents(ino));
        let beyond = first.as_ref().map(FirstExtents::known);
        let reply = match self.coherence.open_inode(ino, write, beyond).await {
            Ok(ReadReply::Attr(attr)) => Ok(attr),
            Ok(ReadReply::Extents { attr, extents, inline, end }) => {
                if let Some(first) = first.take() {
                    first.arrived(ExtentMap { attr, extents, inline, end });
                }
                Ok(attr)
            }
            Ok(_) => Err(unexpected("open")),
            Err(e) => Err(e),
        };
        drop(first); // what is learnt below voids only replies that are still on their way
        let attr = reply.map_err(|e| self.by_number(ino, e))?;
        let shown = self.cache.learn_attr(&attr, sent);
        // An NFS client checks when the application opens the file, which may be long before this.
        if !rq.by_handle {
            self.access.permit(rq, ino, rights(flags)).await?;
        }
        check_open(&attr, flags)?;
        let is_shown = || self.coherence.pages(ino, |pages| pages.has_shown(attr.change)) == Some(true);
        if is_set_id(&attr) && is_shown() && !self.open.has_handle(ino) {
            self.cache.inodes.accept_set_id(ino);
        }
        let unseen = rights(flags) & READ != 0 && self.cache.atimes.must_see(&shown, flags);
        let keep_cache = self.coherence.before_open(&attr, !unseen).await;
        let opened = self.opened(rq, &attr, flags, keep_cache, true);
        opening.keep();
        Ok(opened)
    }

    /// The last reference to a handle is gone. 0 RPCs unless its locks must be released: the client tells the cluster
    /// of last closes once a second, all together, and sooner only if the cluster asked who holds the inode. Bytes
    /// written through a mapping after the last close are committed now.
    ///
    /// A release that the kernel sends again may have ended its handle in an earlier process that did not report it to
    /// the cluster. Then it is reported now, if the inode is not open here any more.
    pub async fn release(&self, rq: &Request, ino: Ino, fh: u64) {
        if Handle::unpack(fh).is_none() {
            return;
        }
        let closed = self.open.end(ino, fh);
        self.locks.release_file_locks(ino, fh, closed.last).await;
        self.release_mapped(ino).await;
        if rq.resent && !self.open.is_open(ino) {
            self.open.not_open(ino);
            self.tell_closed(ino);
        } else if closed.awaited {
            self.tell_closed(ino);
        }
    }

    /// An orphan is not open here any more, and the cluster waits for a report of that.
    pub(super) fn tell_closed(&self, ino: Ino) {
        self.cache.expire(ino);
        self.meta.tell_closes();
    }

    /// As [`Vfs::read_parts`], in one piece of memory.
    pub async fn read(&self, rq: &Request, ino: Ino, fh: u64, offset: u64, len: u32) -> FsResult<Bytes> {
        self.read_parts(rq, ino, fh, offset, len).await.map(FileBytes::join)
    }

    /// Reads at most `len` bytes. 0 metadata RPCs while attributes are valid and the extents are known; 0 requests to
    /// the store and 0 copies for what this mount has written or read before, as far as its cache goes. Waits for
    /// writes to this range that came before, if the kernel keeps the reply. Commits the appends that it reaches.
    pub async fn read_parts(&self, rq: &Request, ino: Ino, fh: u64, offset: u64, len: u32) -> FsResult<FileBytes> {
        self.check_lease().await?;
        let handle = Handle::unpack(fh).ok_or(FsError::BadHandle)?;
        // Bounds how long a reader may go on with an old extent map.
        let (mut attr, _) = self.cache.attr(ino).await?;
        // As late as possible: after a restart of the client the kernel may send the older write behind this read.
        let is_cached = !handle.is_direct() || rq.fills_pages();
        let asked = offset..offset.saturating_add(len.into());
        if is_cached && self.coherence.await_writes(ino, asked.clone(), attr.size).await {
            self.check_lease().await?;
            (attr, _) = self.cache.attr(ino).await?;
        }
        let read = || unless_suspended(&*self.meta, self.data.read_placed(ino, offset, len as usize, is_cached));
        let mut bytes = read().await?;
        if (bytes.len() as u64) < attr.size.saturating_sub(offset).min(len.into()) {
            // The extents were older than the attributes. The kernel would show zeroes up to the size that it knows.
            self.data.invalidate(ino);
            bytes = read().await?;
        }
        let is_padded = bytes.len() < len as usize && is_cached && rq.is_under_way();
        if is_padded && self.coherence.delay_short_read(ino, offset, bytes.is_empty(), attr.size).await {
            bytes = read().await?; // a write may have landed there
        }
        self.coherence.note_read(rq, ino, asked, &bytes);
        self.cache.atimes.read(&attr, handle.flags);
        Ok(bytes)
    }

    /// Writes into the buffer of the data path. 0 RPCs (1 per attribute validity); O_SYNC and O_DSYNC commit first.
    /// O_APPEND is the same, and the partition assigns the offset when the bytes are committed (PROTOCOL 38): 1 RPC for
    /// each with O_SYNC, and while other mounts append to the file, too. Returns the bytes taken: all, unless a long
    /// write failed in the middle.
    pub async fn write(&self, rq: &Request, ino: Ino, fh: u64, offset: u64, data: Bytes, flags: i32) -> FsResult<u32> {
        let mut pages = UntakenPages { open: &self.open, of: rq.is_mapped().then_some(ino) };
        if rq.is_mapped() {
            self.locks.report_stores(ino, offset.saturating_add(data.len() as u64)).await;
        }
        let written = self.take_write(rq, (ino, fh), offset, data, flags).await;
        self.coherence.note_written(ino, offset, written.unwrap_or(0));
        // A full volume is left to `msync`, as on a local disk.
        let is_loss =
            |error: &FsError| matches!(error.errno(), libc::ESTALE | libc::EIO | libc::ETIMEDOUT | libc::EACCES);
        pages.of.take_if(|_| !written.as_ref().is_err_and(is_loss));
        written
    }

    async fn take_write(&self, rq: &Request, file: (Ino, u64), offset: u64, data: Bytes, flags: i32) -> FsResult<u32> {
        let (ino, fh) = file;
        self.check_lease_for_change().await?;
        let handle = Handle::unpack(fh).ok_or(FsError::BadHandle)?;
        let len = u32::try_from(data.len()).map_err(|_| FsError::Invalid)?;
        if len == 0 {
            return Ok(0);
        }
        self.quotas
            .take_range(rq, ino, ((flags & libc::O_APPEND == 0).then_some(offset), len.into()), len.into())
            .await?;
        // What the write is relative to must not be older than the validity: a commit is clipped by truncations that
        // it did not know of.
        let (mut attr, _) = self.cache.attr(ino).await?;
        let cached = is_cached_append(rq, fh, flags).then(|| offset..offset.saturating_add(len.into()));
        let extends = flags & libc::O_APPEND != 0 || offset.saturating_add(len.into()) > attr.size;
        let has_waited = match &cached {
            Some(written) => self.coherence.drop_misplaced(ino, written, attr.size).await,
            None if extends && handle.is_direct() && !rq.is_mapped() && !rq.by_handle => {
                self.coherence.drop_padding(rq, ino, offset, attr.size).await
            }
            None => false,
        };
        if has_waited {
            self.check_lease_for_change().await?;
            (attr, _) = self.cache.attr(ino).await?;
        }
        check_write(rq, &attr, false)?;
        let append = (flags & libc::O_APPEND != 0).then(|| rq.next_op(self.settings.mount));
        // The journal needs the version behind these changes, or a replay would take them for another client's.
        let mut attr = self.strip(rq, attr).await?;
        let part = cached.as_ref().map_or(AppendPart::Whole, |written| self.coherence.append_part(ino, fh, written));
        let data = self.coherence.bytes_to_store(rq, &attr, offset, data);
        let offset = if append.is_some() { attr.size } else { offset };
        check_size(offset, u64::from(len))?;
        // A partition drops capabilities when it appends. Stores into a mapping keep them, as on a local disk.
        if append.is_none() && !rq.is_mapped() {
            attr = self.drop_capability(attr).await?;
        }
        // Linux follows the last part of a cached write with an fsync.
        let sync = self.settings.sync || (flags & (libc::O_SYNC | libc::O_DSYNC) != 0 && part == AppendPart::Whole);
        let cx = self.request_context(rq, &attr, append.is_some(), sync);
        let is_plain = part == AppendPart::Whole && !rq.is_mapped();
        let at_once = if is_plain { self.data.try_write(ino, offset, &data, cx) } else { None };
        let taken = match (at_once, append) {
            (Some(done), _) => done.map(|()| len)?,
            (None, Some(op)) => self.append(rq, ino, (data, part), cx, (offset, op)).await.map(|()| len)?,
            (None, None) if rq.is_mapped() => self.write_pages(ino, offset, data, cx).await?.unwrap_or(len),
            (None, None) => self.data.write(ino, offset, data, cx).await? as u32, // at most `len`
        };
        rq.landed();
        // The file needs an upload, so its create can be replicated meanwhile. A smaller file is complete too soon for
        // that: its attributes would need a second batch before the commit.
        if (offset..offset + u64::from(len)).contains(&(STAGE_UP_TO_BYTES as u64)) {
            self.meta.hurry(ino);
        }
        if sync {
            self.data.fsync(ino).await?;
            self.meta.settle(Some(ino), Settle::Sync).await?;
        } else if rq.is_mapped() {
            self.after_mapped_write(ino).await;
        }
        Ok(taken)
    }

    /// Writes the changed parts of a mapping's pages. Returns how far it came if it failed in the middle of one.
    async fn write_pages(&self, ino: Ino, offset: u64, pages: Bytes, cx: WriteContext) -> FsResult<Option<u32>> {
        for (at, part) in self.coherence.changed_parts(ino, offset, pages) {
            let taken = match self.data.try_write(ino, at, &part, cx) {
                Some(done) => done.map(|()| part.len())?,
                None => self.data.write(ino, at, part.clone(), cx).await?,
            };
            if taken < part.len() {
                return Ok(Some((at - offset) as u32 + taken as u32));
            }
        }
        Ok(None)
    }

    /// An append that has to wait, for room or for its offset. `at`: where the file ended a moment ago.
    async fn append(
        &self,
        rq: &Request,
        ino: Ino,
        (data, part): (Bytes, AppendPart),
        cx: WriteContext,
        (at, op): (u64, OpId),
    ) -> FsResult<()> {
        let end = || self.cache.inodes.newest(ino).map_or(at, |attr| attr.size);
        if self.data.queue_append_part(ino, end, &data, cx, part).await? {
            return Ok(());
        }
        let (_, after) = self.data.append(ino, data, op).await?;
        // Another client may have set the bits since the attributes were read.
        self.strip(rq, after).await?;
        if rq.resent {
            // The reply may be a stored one.
            self.cache.expire(ino);
            self.data.invalidate(ino);
        }
        Ok(())
    }

    /// close(2) of one descriptor. 0 RPCs when clean; else commits, at most for the close timeout, then EIO with the
    /// data kept (PROTOCOL 39). After a fence a file that looks clean may have lost its data, so the data path is asked
    /// always: [`FsError::Stale`] then. With [`quick_close`](crate::VfsSettings::quick_close) the commits go on in the
    /// background, unless the process may have locks here: their next owner must find what it has written.
    /// Then the fcntl locks of the closing process on the inode go (`rq.lock.owner`).
    pub async fn flush(&self, rq: &Request, ino: Ino) -> FsResult<()> {
        let deadline = self.data.upload_deadline(self.close_timeout);
        let giving = self.locks.closes(ino, rq.lock.owner);
        let quick = self.settings.quick_close && giving.is_none();
        let flushed = self.close_bytes(ino, quick, &deadline).await;
        self.locks.unlock_after_flush(rq, ino, &deadline, flushed.is_ok()).await;
        drop(giving);
        flushed
    }

    /// Follows [`Vfs::flush`] where the transport knows the handle. The descriptor may have been its last one.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))] // only the transport for Linux has locks
    pub(crate) async fn descriptor_closed(&self, rq: &Request, ino: Ino, fh: u64) {
        self.open.flushed(ino, fh);
        self.locks.announce_close(ino, fh, rq.thread).await;
    }

    /// What close(2) does for the bytes of a file. `quick`: it waits for no partition.
    async fn close_bytes(&self, ino: Ino, quick: bool, deadline: &Deadline) -> FsResult<()> {
        if quick && !self.takes_over(ino).await {
            deadline.count(self.data.close(ino)).await?;
        } else {
            deadline.count(self.data.flush(ino)).await?;
        }
        let settled = self.meta.settle(Some(ino), if quick { Settle::QuickClose } else { Settle::Close });
        deadline.wait(settled).await.unwrap_or(Err(FsError::Io))
    }

    /// The context of a write to this version of a file. `shown` includes uncommitted writes, so it has no fingerprint.
    pub(super) fn write_context(&self, shown: &Attr) -> WriteContext {
        let committed = self.cache.inodes.newest(shown.ino).filter(|attr| attr.change == shown.change);
        let fingerprint = committed.as_ref().map(Fingerprint::of).unwrap_or_default();
        let (Attr { trunc_seq, change, .. }, clock_uncertainty_ns) =
            (*shown, self.meta.clock_uncertainty_ns(shown.ino));
        WriteContext { trunc_seq, change, fingerprint, clock_uncertainty_ns, ..WriteContext::default() }
    }

    /// The same for a write that is one whole request.
    fn request_context(&self, rq: &Request, shown: &Attr, append: bool, sync: bool) -> WriteContext {
        WriteContext {
            kill_priv: append && rq.kills_privileges(),
            unique: rq.unique,
            resent: rq.resent,
            append,
            sync,
            is_mapped: rq.is_mapped(),
            ..self.write_context(shown)
        }
    }

    /// With `--close journal`, how long ago the oldest file was closed whose data no partition has yet.
    pub fn uncommitted_close_age(&self) -> Option<std::time::Duration> {
        if !self.settings.quick_close {
            return None;
        }
        self.data.uncommitted_close_age().max(self.meta.pending_commit_age())
    }

    /// Whether this mount acknowledges the commit of a file's bytes locally. That is worth a moment: another mount that
    /// requests the file from then on gets it with its bytes.
    async fn takes_over(&self, ino: Ino) -> bool {
        let goes_inline = |dirty: DirtyAttr| dirty.bytes <= INLINE_COMMIT_BYTES_MAX as u64;
        self.data.dirty_attr(ino).is_some_and(goes_inline) && self.meta.would_write_behind(ino).await
    }

    /// To be awaited before a name is removed, replaced or added, where no close(2) has waited: a power cut must not
    /// take the copy when the original is gone, and a name that stands for a finished file has to lead to one.
    /// `except`: a file that is removed or truncated. An error is reported once.
    pub(super) async fn before_removal(&self, rq: &Request, except: impl FnOnce() -> Option<Ino>) -> FsResult<()> {
        if !self.settings.quick_close {
            return Ok(());
        }
        let done = self.data.before_removal(except()).await;
        // A program that was interrupted may be gone. Then the next one that removes something has to get the error.
        if done.is_err() && !rq.interrupt.raised() {
            self.data.told();
        }
        done
    }

    /// Like `before_removal`, before a file gets this size, if that may cut something. A removal is ordered after this
    /// mount's write-behind operations, copies of small files among them. A truncation has to wait for them here.
    pub(super) async fn before_cut(&self, rq: &Request, ino: Ino, size: u64) -> FsResult<()> {
        if !self.settings.quick_close {
            return Ok(());
        }
        let committed = self.cache.inodes.newest(ino).map_or(u64::MAX, |attr| attr.size);
        let dirty = self.data.dirty_attr(ino).map_or(0, |dirty| dirty.size);
        if committed.max(dirty) <= size {
            return Ok(());
        }
        self.before_removal(rq, || Some(ino)).await?;
        self.meta.settle(Some(ino), Settle::Cut).await
    }

    /// fsync(2), fdatasync(2): commits. Does not wait for the bytes of other files, which may take long.
    pub async fn fsync(&self, _rq: &Request, ino: Ino) -> FsResult<()> {
        self.check_lease().await?;
        self.data.write_ended(ino, None); // the kernel has the inode's lock
        self.data.fsync(ino).await?;
        self.meta.settle(Some(ino), Settle::Sync).await
    }
}
