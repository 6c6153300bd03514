//! Everything a mount needs for file data.

use crate::{
    Deadline,
    disk_cache::DiskCache,
    journal::{Journal, ReplayStats},
    memory::Room,
    metadata::FileMetadata,
    object::{ObjectStore, Reporting},
    reader::{Blocks, DataReader, FileBytes, FirstExtents, ReadStats, WarmedRange},
    settings::DataSettings,
    writer::{
        AppendPart, Credits, DirtyAttr, Overlay, Replay, Unlimited, WriteContext, WriteLog, WriteStats, WriterParts,
    },
};
use bytes::Bytes;
use fusefs_types::{
    Attr, Clock, FsError, FsResult, Ino, SessionId,
    ids::{Incarnation, OpId},
    ops::{Piece, SetOnCommit},
};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio_util::sync::DropGuard;

/// How long the end of a mount waits for frames on their way to the disk cache.
const LAST_FRAMES: Duration = Duration::from_secs(2);

/// What a [`DataPath`] is made of. [`DataParts::new`] gives what each one needs; the rest has defaults.
pub struct DataParts {
    /// Where objects go.
    pub store: Arc<dyn ObjectStore>,
    /// Metadata of the volume.
    pub metadata: Arc<dyn FileMetadata>,
    /// Stamps mtimes.
    pub clock: Arc<dyn Clock>,
    /// Names the objects, together with `incarnation`.
    pub session: SessionId,
    /// Number of this client process.
    pub incarnation: Incarnation,
    /// Sizes and times.
    pub settings: DataSettings,
    /// The session's space accounting. Default: [`Unlimited`].
    pub credits: Arc<dyn Credits>,
    /// Journal below it: acknowledged writes survive the death of the process. Default: none.
    pub journal: Option<Replay>,
}

impl DataParts {
    /// Parts with unlimited, accounted space and no journal.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        metadata: Arc<dyn FileMetadata>,
        clock: Arc<dyn Clock>,
        session: SessionId,
        incarnation: Incarnation,
    ) -> DataParts {
        let (settings, credits) = (DataSettings::default(), Arc::new(Unlimited::default()));
        DataParts { store, metadata, clock, session, incarnation, settings, credits, journal: None }
    }
}

/// File data of one mount: buffered ordered writes, cached verified reads. The crate's page tells how to use it.
pub struct DataPath {
    log: Arc<WriteLog>,
    /// Stops the log's work.
    _stop: DropGuard,
    reader: Arc<DataReader>,
    /// Faults of the store are reported for as long as this lives.
    _reporting: Option<Arc<Reporting>>,
}

/// What was left when the data path ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shutdown {
    /// Bytes (with bookkeeping) that could not be committed: they are lost, unless a journal has them.
    pub unflushed: u64,
    /// Objects that may lie in the store unreferenced; 0 needs no sweep.
    pub leftovers: u64,
    /// The cluster had ended the session, so dirty data was dropped: only the journal, if there is one, still has it.
    pub fenced: bool,
}

/// While it lives, the file's queue is empty and the file's writes wait, so its owner must not write to the file.
/// Dropping it lets them go on, and drops the file's cached extents.
pub struct Barrier {
    path: Arc<DataPath>,
    ino: Ino,
    size: u64,
}

impl Barrier {
    /// The truncation of [`DataPath::truncate_barrier`] succeeded; the file has this `trunc_seq` now. Call it before
    /// replying to the truncation: then the journal does not bring back what it clipped.
    pub fn truncated(&self, trunc_seq: u64) {
        self.path.log.truncated(self.ino, self.size, trunc_seq);
    }
}

impl Drop for Barrier {
    fn drop(&mut self) {
        self.path.reader.invalidate(self.ino);
        self.path.log.release(self.ino);
    }
}

/// Memory of a waiting write, see [`DataPath::charge_waiting`].
pub struct MemoryCharge {
    blocks: Arc<Blocks>,
    bytes: u64,
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.blocks.give_back(self.bytes);
    }
}

impl DataPath {
    /// Starts the data path. Must be called inside a tokio runtime, whose workers do the background work; dropping the
    /// data path stops that. What an earlier client process left in the journal is visible when this returns, and on
    /// its way to the cluster.
    pub fn open(parts: DataParts) -> Arc<DataPath> {
        let DataParts { store, metadata, clock, session, incarnation, settings, credits, journal } = parts;
        let reporting = settings.problems.as_ref().and_then(|problems| store.report(problems)).map(Arc::new);
        let told = reporting.as_ref().map(Arc::downgrade).unwrap_or_default();
        let bodies = Arc::new(Room::new(settings.bodies_bytes));
        let reader = DataReader::new(store.clone(), told, metadata.clone(), settings.clone(), bodies.clone(), session);
        let listener = reader.clone();
        let parts =
            WriterParts { store, metadata, clock, session, incarnation, credits, listener, settings, bodies, journal };
        let (log, stop) = WriteLog::open(parts);
        Arc::new(DataPath { log, _stop: stop, reader, _reporting: reporting })
    }

    /// What came back from the journal at the start.
    pub fn replayed(&self) -> ReplayStats {
        self.log.replayed()
    }
    /// The journal below, for its counters and header.
    pub fn journal(&self) -> Option<&Arc<Journal>> {
        self.log.journal()
    }
    /// Buffers a write when that needs no waiting (no full buffer, no barrier); None = call [`DataPath::write`], or for
    /// an append [`DataPath::queue_append`]. Until they are committed, appended bytes are read where the caller took
    /// the end of the file to be, and then where the partition put them.
    pub fn try_write(&self, ino: Ino, offset: u64, data: &Bytes, cx: WriteContext) -> Option<FsResult<()>> {
        self.log.try_write(ino, offset, data, cx)
    }
    /// Buffers a write; it is committed by fsync, flush, or within 5 s. With a journal it survives the process once
    /// this returns; waits while the journal is full. Returns the bytes taken: fewer than there are when a later part
    /// failed.
    pub async fn write(&self, ino: Ino, offset: u64, data: Bytes, cx: WriteContext) -> FsResult<usize> {
        self.log.write(ino, offset, data, cx).await
    }
    /// Buffers an append that [`DataPath::try_write`] did not take, as soon as there is room. `end`: where the file
    /// ends at that moment, as far as the caller knows. False = it has to wait for its offset: call
    /// [`DataPath::append`].
    pub async fn queue_append(
        &self,
        ino: Ino,
        end: impl Fn() -> u64,
        data: &Bytes,
        cx: WriteContext,
    ) -> FsResult<bool> {
        self.queue_append_part(ino, end, data, cx, AppendPart::Whole).await
    }
    /// As [`DataPath::queue_append`], for what may be a part of the application's write. Both parts are committed
    /// together, unless the rest is very late or finds no room.
    pub async fn queue_append_part(
        &self,
        ino: Ino,
        end: impl Fn() -> u64,
        data: &Bytes,
        cx: WriteContext,
        part: AppendPart,
    ) -> FsResult<bool> {
        self.log.queue_append(ino, end, data, cx, part).await
    }
    /// Whether an [`AppendPart::Rest`] would join a first part.
    pub fn awaits_rest(&self, ino: Ino) -> bool {
        self.log.awaits_rest(ino)
    }
    /// No rest follows from this writer, with None from any: commits need not wait for one.
    pub fn write_ended(&self, ino: Ino, writer: Option<u64>) {
        self.log.write_ended(ino, writer);
    }
    /// O_APPEND that waits: the partition assigns the offset, which is returned with the attributes; durable when it
    /// returns. `op` is the operation of the kernel's request, the same when the kernel sends it again.
    pub async fn append(&self, ino: Ino, data: Bytes, op: OpId) -> FsResult<(u64, Attr)> {
        self.log.append(ino, data, op).await
    }
    /// Reads from memory only; None = call [`DataPath::read`].
    pub fn try_read(&self, ino: Ino, offset: u64, len: usize) -> Option<Bytes> {
        let over = self.log.overlay(ino, offset, len as u64);
        self.reader.try_read(ino, offset, len, &over).map(FileBytes::join)
    }
    /// As [`DataPath::read_parts`], in one piece of memory.
    pub async fn read(&self, ino: Ino, offset: u64, len: usize) -> FsResult<Bytes> {
        self.read_parts(ino, offset, len).await.map(FileBytes::join)
    }
    /// Reads; short at the end of the file. Uncommitted bytes are seen. 0 requests and 0 copies for what is in memory,
    /// which what this mount has written is, as far as the cache goes.
    pub async fn read_parts(&self, ino: Ino, offset: u64, len: usize) -> FsResult<FileBytes> {
        // The overlay first: bytes that leave it meanwhile are in every extent map fetched later.
        self.read_under(ino, offset, len, &self.log.overlay(ino, offset, len as u64)).await
    }
    /// As [`DataPath::read_parts`], but appends in the range are committed first, so that a follower sees each where
    /// it stays. If that fails, they are read where they are taken to be. `with_later`: so are those that arrive
    /// meanwhile, which a caller needs that must not be given less than the file has by then.
    pub async fn read_placed(&self, ino: Ino, offset: u64, len: usize, with_later: bool) -> FsResult<FileBytes> {
        let mut over = self.log.overlay(ino, offset, len as u64);
        if over.has_appends {
            let is_committed = self.log.flush(ino).await.is_ok(); // their writer gets any error
            let is_enough = is_committed && !with_later;
            over = if is_enough { Overlay::default() } else { self.log.overlay(ino, offset, len as u64) };
        }
        self.read_under(ino, offset, len, &over).await
    }
    async fn read_under(&self, ino: Ino, offset: u64, len: usize, over: &Overlay) -> FsResult<FileBytes> {
        match self.reader.try_read(ino, offset, len, over) {
            Some(b) => Ok(b),
            None => self.reader.read(ino, offset, len, over).await,
        }
    }
    /// To be taken before a file is opened for reading: the reply may bring the file's first extents.
    pub fn first_extents(&self, ino: Ino) -> FirstExtents {
        FirstExtents::new(self.reader.clone(), ino)
    }
    /// What attribute replies must overlay: size = max(size, this), mtime = this if given, its bytes as allocated. None
    /// = clean.
    pub fn dirty_attr(&self, ino: Ino) -> Option<DirtyAttr> {
        self.log.dirty_attr(ino)
    }
    /// Waits until everything written so far is in the store and committed.
    pub async fn fsync(&self, ino: Ino) -> FsResult<()> {
        self.log.fsync(ino).await
    }
    /// As fsync, for close: waits at most `close_timeout`, then `Io`; the data stays and is retried.
    pub async fn flush(&self, ino: Ino) -> FsResult<()> {
        self.log.flush(ino).await
    }
    /// As [`DataPath::flush`], but where a journal has the bytes, it begins to commit them and returns. Then
    /// [`DataPath::before_removal`] and [`DataPath::settle_closed`] have to wait for them. After a commit that has
    /// failed or came late it waits.
    pub async fn close(&self, ino: Ino) -> FsResult<()> {
        self.log.close(ino).await
    }
    /// The files that have uncommitted data.
    pub fn dirty_files(&self) -> Vec<Ino> {
        self.log.dirty_files()
    }
    /// Waits until everything is committed that was closed by [`DataPath::close`]. Errors as for fsync.
    pub async fn settle_closed(&self) -> FsResult<()> {
        self.log.settle_closed().await
    }
    /// To be called before names or bytes are removed: waits for the same, until nothing of it has moved for
    /// `close_timeout`. What is removed may be the original of a copy that was closed. `except`: a file that is removed
    /// itself, or cut. An error means that nothing may be removed now.
    pub async fn before_removal(&self, except: Option<Ino>) -> FsResult<()> {
        self.log.before_removal(except).await
    }
    /// To be called when an application has received such an error: the next removal does not wait for the same files.
    pub fn told(&self) {
        self.log.told();
    }
    /// Drains the file's queue; its writes wait until the guard is dropped.
    pub async fn barrier(self: &Arc<Self>, ino: Ino) -> FsResult<Barrier> {
        self.log.hold(ino, None).await?;
        Ok(Barrier { path: self.clone(), ino, size: u64::MAX })
    }
    /// As [`DataPath::barrier`] before a truncation to `size`: dirty data that lies wholly behind it need not be
    /// committed.
    pub async fn truncate_barrier(self: &Arc<Self>, ino: Ino, size: u64) -> FsResult<Barrier> {
        self.log.hold(ino, Some(size)).await?;
        Ok(Barrier { path: self.clone(), ino, size })
    }
    /// Whether this client or an earlier one may have sent a truncation that clips uncommitted writes of the file.
    pub fn has_sent_truncation(&self, ino: Ino) -> bool {
        self.log.has_sent_truncation(ino)
    }
    /// Punches holes ([`Piece::Hole`]) or allocates zeroes (a [`Piece::Extent`] of `Source::Zero`); `grow_to` =
    /// smallest size afterwards, 0 keeps the size. Takes the barrier itself.
    pub async fn commit_pieces(
        self: &Arc<Self>,
        ino: Ino,
        pieces: Vec<Piece>,
        grow_to: u64,
        cx: WriteContext,
    ) -> FsResult<Attr> {
        let deadline = self.log.io_deadline();
        let barrier = deadline.count(self.barrier(ino)).await?;
        let this = self.clone();
        // A caller that goes away (an interrupted request, its time is up) must not leave a commit of unknown outcome
        // behind: the next client would send it again, behind writes that came after it.
        let commit = tokio::spawn(async move {
            let done = this.log.commit_pieces(ino, pieces, grow_to, cx).await;
            drop(barrier);
            done
        });
        deadline.wait(commit).await.and_then(Result::ok).unwrap_or(Err(FsError::Io))
    }
    /// May precede [`DataPath::set_explicit_mtime_to`]: a commit of staged data then begins with the file's close, or
    /// after 0.1 s.
    pub fn defer_staging(&self, ino: Ino) {
        self.log.defer_staging(ino);
    }
    /// An explicit utimens follows: bytes written so far are committed without an mtime (PROTOCOL 37).
    pub async fn set_explicit_mtime(&self, ino: Ino) {
        self.log.set_explicit_mtime(ino, None).await;
    }
    /// As [`DataPath::set_explicit_mtime`] for a known time, which a replay then does not take for another client's.
    pub async fn set_explicit_mtime_to(&self, ino: Ino, mtime: fusefs_types::Time) {
        self.log.set_explicit_mtime(ino, Some(mtime)).await;
    }
    /// Sets attributes behind the uncommitted bytes of a small file: they are in the journal when this returns, and
    /// take effect with the commit of these bytes, which begins after 0.1 s. False = they have to go alone. Does not
    /// wait for room, cluster or store.
    pub fn set_attributes(&self, ino: Ino, set: SetOnCommit, unique: u64) -> bool {
        self.log.set_attributes(ino, set, unique)
    }
    /// To be called before attributes are set in another way: commits those that wait, which would undo the others.
    /// Costs nothing when there are none.
    pub async fn commit_attributes(&self, ino: Ino) -> FsResult<()> {
        self.log.commit_attributes(ino).await
    }
    /// Whether an earlier client process has done so for this request of the kernel, which comes again.
    pub fn has_applied(&self, unique: u64) -> bool {
        self.log.has_applied(unique)
    }
    /// Attributes that came from the cluster: a newer `change` makes the cached extents void.
    pub fn observe(&self, attr: &Attr) {
        self.reader.observe(attr);
    }
    /// To be called with attributes from the cluster, too: another client may have cut a file to which bytes were
    /// appended here. `size`: of the file in the newest attributes, those of all commits included.
    pub fn close_gap(&self, ino: Ino, size: impl FnOnce() -> u64) {
        self.log.close_gap(ino, size);
    }
    /// The cached extents of a file are void.
    pub fn invalidate(&self, ino: Ino) {
        self.reader.invalidate(ino);
    }
    /// The same for a caller that must not keep the data path alive.
    pub fn invalidator(&self) -> impl Fn(Ino) + Send + Sync + use<> {
        let reader = Arc::downgrade(&self.reader);
        move |ino| reader.upgrade().iter().for_each(|reader| reader.invalidate(ino))
    }
    /// Commits everything of every file.
    pub async fn sync_all(&self) -> FsResult<()> {
        self.log.sync_all().await
    }
    /// The cluster ended the session: dirty data is dropped, everything fails with `Stale`.
    pub fn fence(&self) {
        self.log.fence();
    }
    /// Ends when no upload has got further for so long.
    pub fn upload_deadline(&self, limit: Duration) -> Deadline {
        self.log.upload_deadline(limit)
    }
    /// Commits everything, unless no upload gets further for `patience`. Returns what is left. Drop the data path then.
    pub async fn shutdown(&self, patience: Duration) -> Shutdown {
        let _ = self.upload_deadline(patience).wait(self.log.sync_all()).await; // what is left is counted below
        if let Some(disk) = self.disk_cache() {
            let _ = tokio::time::timeout(LAST_FRAMES, disk.end()).await; // the next mount can do without them
        }
        Shutdown { unflushed: self.log.dirty_bytes(), leftovers: self.log.leftovers(), fenced: self.log.is_fenced() }
    }
    /// How long ago the oldest [`DataPath::close`] returned whose data is not committed yet. Files that came back from
    /// the journal count as closed at their last write.
    pub fn uncommitted_close_age(&self) -> Option<Duration> {
        self.log.uncommitted_close_age()
    }
    /// The error of the last upload or commit that has failed.
    pub fn last_failure(&self) -> Option<crate::WriteFailure> {
        self.log.last_failure()
    }
    /// Whether a file has uncommitted data for which it must be kept. One that was removed need not: when its data
    /// fails and its partition has freed it, the data is dropped.
    pub fn is_dirty_and_named(&self, ino: Ino) -> bool {
        self.log.is_dirty_and_named(ino)
    }
    /// Memory charged for uncommitted data.
    pub fn dirty_bytes(&self) -> u64 {
        self.log.dirty_bytes()
    }
    /// Charges a write that waits and is held in memory: the block cache gives way while the returned value lives.
    pub fn charge_waiting(&self, bytes: u64) -> MemoryCharge {
        self.reader.blocks().lend(bytes);
        MemoryCharge { blocks: self.reader.blocks().clone(), bytes }
    }
    /// Waits until there is memory for one more write that may have to wait: all of them together get as much as the
    /// block cache. False when there was none within `patience`. Blocks the thread.
    pub fn wait_for_memory(&self, bytes: u64, patience: Duration) -> bool {
        self.reader.blocks().wait_to_lend(bytes, patience)
    }
    /// Memory charged for cached file data.
    pub fn cached_bytes(&self) -> u64 {
        self.reader.blocks().cached_bytes()
    }
    /// The cache on a local disk, if there is one.
    pub fn disk_cache(&self) -> Option<&Arc<DiskCache>> {
        self.reader.blocks().disk()
    }
    /// Fetches a range of a file into that cache, past the memory.
    pub async fn warm(&self, ino: Ino, range: Range<u64>) -> FsResult<WarmedRange> {
        self.reader.warm(ino, range).await
    }
    /// Counters of the write path.
    pub fn write_stats(&self) -> &WriteStats {
        self.log.stats()
    }
    /// Counters of the read path.
    pub fn read_stats(&self) -> &ReadStats {
        self.reader.stats()
    }
}
