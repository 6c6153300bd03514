//! Mutations that do not wait in the queue: appends that wait for the partition instead, holes, allocations.

use super::{
    AppendPart, CommitListener, WriteContext, WriteLog, backlog::Backlog, files::Visit, segments::Segments,
    upload::Uploader,
};
use crate::{Deadline, metadata::FileMetadata, object::StoreError, pace};
use bytes::Bytes;
use fusefs_types::{
    Attr, Extent, FsError, FsResult, Ino, Source,
    ids::OpId,
    limits,
    ops::{Append, CommitFile, Piece},
};
use std::sync::Arc;

impl WriteLog {
    /// Buffers an append that [`WriteLog::try_write`] did not take, as soon as there is room. `end`: where the file
    /// ends at that moment, as far as the caller knows. False = it has to wait for its offset: call
    /// [`WriteLog::append`].
    pub async fn queue_append(
        &self,
        ino: Ino,
        end: impl Fn() -> u64,
        data: &Bytes,
        cx: WriteContext,
        part: AppendPart,
    ) -> FsResult<bool> {
        let deadline = self.io_deadline();
        self.records.leave_reader().await;
        loop {
            if let Some(done) = self.buffer(ino, end(), data, &cx, part, false) {
                return done.map(|()| true);
            }
            if self.goes_aside(ino, data.len(), &cx, part) {
                return Ok(false);
            }
            self.wait_room(ino, data.len() as u64, &deadline).await?;
        }
    }

    /// Writes at the end of the file as the partition sees it: atomic between clients, durable when it returns
    /// (PROTOCOL 38). Earlier buffered writes of the file are committed first. `op` is the operation of the kernel's
    /// request: when the kernel sends it again to another client process, the partition returns the stored reply.
    /// Returns the offset the bytes got.
    pub async fn append(&self, ino: Ino, data: Bytes, op: OpId) -> FsResult<(u64, Attr)> {
        self.fsync(ino).await?;
        let deadline = self.io_deadline();
        if self.backlog.is_fenced() {
            return Err(FsError::Stale);
        }
        let mut begun = self.appender.begin(self.files.visit(ino), ino, data.len() as u64)?;
        let len = data.len() as u64;
        let inline_max = if self.committer.stages(len) { len } else { self.committer.inline_max() };
        let done = self.appender.append(ino, &data, op, inline_max, &deadline).await;
        if matches!(done, Err(FsError::Stale | FsError::Fenced)) {
            self.fence();
        }
        if let Ok((offset, _)) = &done {
            self.files.note_appended(ino, *offset..offset.saturating_add(len));
        }
        begun.attr = done.as_ref().ok().map(|(_, attr)| *attr);
        done
    }

    /// Another client may have cut the file: what was appended here and is not committed must not lie behind a gap.
    /// `size`: of the file in the newest attributes. The caller has those of a commit before its bytes leave the queue.
    pub fn close_gap(&self, ino: Ino, size: impl FnOnce() -> u64) {
        let Some(file) = self.files.peek(ino) else { return };
        let behind = file.state.read().behind();
        if behind > 0
            && let Some(mut st) = file.state.lock_quickly()
        {
            st.close_gap(size());
        }
        self.files.tidy(file);
    }

    /// Whether an append must wait for its offset. Only the partition knows whether it has executed one that is sent
    /// again. When one is replied to after its commit (O_SYNC), the journal may have dropped its record before the
    /// reply: the kernel would send it again, and nothing would show that it is known. Where others append, too,
    /// readers here would see bytes that move when they are committed. And a crash must find an append in the journal
    /// whole, or not at all.
    pub(super) fn goes_aside(&self, ino: Ino, len: usize, cx: &WriteContext, part: AppendPart) -> bool {
        cx.resent
            || cx.sync
            || len > self.records.part_max()
            || self.records.is_synchronous()
            || (part == AppendPart::Whole && self.files.is_shared(ino))
    }

    /// Commits holes or allocated zeroes. The caller holds the file ([`WriteLog::hold`]), so that nothing is queued. A
    /// request that the kernel sent again, and that an earlier client process had begun, is not executed again. Waits
    /// for the reply as long as it takes: no later write may be committed before it is known.
    pub async fn commit_pieces(&self, ino: Ino, pieces: Vec<Piece>, grow_to: u64, cx: WriteContext) -> FsResult<Attr> {
        if let Some(outcome) = self.records.outcome_of(&cx) {
            outcome?;
            return self.committer.attributes(ino).await;
        }
        let file = CommitFile {
            ino,
            trunc_seq: cx.trunc_seq,
            pieces,
            mtime: Some(self.now()),
            grow_to,
            kill_priv: cx.kill_priv,
            set: None,
        };
        self.committer.commit_pieces(&self.files.get(ino), file, cx.unique).await
    }
}

/// Appends bytes with the partition's help: they wait in no queue, and are in no journal.
pub(super) struct Appender {
    metadata: Arc<dyn FileMetadata>,
    listener: Arc<dyn CommitListener>,
    uploader: Arc<Uploader>,
    backlog: Arc<Backlog>,
}

/// An append that took its space. Its caller may drop it at any moment (an interrupt, a time limit), and what has to
/// follow is done all the same.
struct BegunAppend<'a> {
    appender: &'a Appender,
    visit: Visit<'a>,
    ino: Ino,
    bytes: u64,
    /// After the append. None = it failed or was dropped, and its outcome may be unknown.
    attr: Option<Attr>,
}

impl Drop for BegunAppend<'_> {
    fn drop(&mut self) {
        self.appender.backlog.settle_space(self.bytes);
        self.appender.listener.committed(self.ino, self.attr.as_ref());
        if let Some(file) = &self.visit.file {
            file.state.lock().end_aside(self.attr.map(|a| a.size));
        }
    }
}

impl Appender {
    /// `listener` is notified of each append when it has ended.
    pub fn new(
        metadata: Arc<dyn FileMetadata>,
        listener: Arc<dyn CommitListener>,
        uploader: Arc<Uploader>,
        backlog: Arc<Backlog>,
    ) -> Appender {
        Appender { metadata, listener, uploader, backlog }
    }

    /// Takes the space for an append to the file that `visit` has.
    fn begin<'a>(&'a self, visit: Visit<'a>, ino: Ino, bytes: u64) -> FsResult<BegunAppend<'a>> {
        self.backlog.take_space(bytes)?;
        if let Some(file) = &visit.file {
            file.state.lock().begin_aside();
        }
        Ok(BegunAppend { appender: self, visit, ino, bytes, attr: None })
    }

    async fn append(
        &self,
        ino: Ino,
        data: &Bytes,
        op: OpId,
        inline_max: u64,
        deadline: &Deadline,
    ) -> FsResult<(u64, Attr)> {
        let len = data.len() as u64;
        // Both shapes go under one operation, so a repetition may choose the other one.
        if len <= inline_max {
            let pieces = vec![Piece::Inline { offset: 0, bytes: data.clone() }];
            let append = Append::new(ino, pieces, len);
            match pace::meta(deadline, || self.metadata.append(op, append.clone())).await {
                Err(FsError::UseObject) => {}
                done => return done,
            }
        }
        let mut parts = Vec::new();
        let mut rest = data.clone();
        while !rest.is_empty() {
            parts.push(rest.split_to(rest.len().min(limits::OBJECT_BYTES_MAX)));
        }
        // Counted before the first upload, because the caller may drop this future at any moment.
        let objects = parts.len() as u64;
        self.uploader.leave(objects);
        let uploads = parts.into_iter().map(|p| self.store(ino, p, deadline));
        let mut pieces = Vec::new();
        let mut offset = 0;
        for done in futures::future::join_all(uploads).await {
            let (source, len) = done?;
            pieces.push(Piece::Extent(Extent { offset, len, codec: 0, source }));
            offset += len;
        }
        let append = Append::new(ino, pieces, len);
        let done = pace::meta(deadline, || self.metadata.append(op, append.clone())).await;
        if done.is_ok() {
            self.uploader.keep(objects);
        }
        done
    }

    /// Stores one object of an append. A permanent failure is the append's result: nothing was acknowledged.
    async fn store(&self, home: Ino, data: Bytes, deadline: &Deadline) -> FsResult<(Source, u64)> {
        let len = data.len() as u64;
        let mut segments = Segments::default();
        segments.write(0, &data);
        let frozen = segments.freeze();
        loop {
            match pace::store(deadline, || self.uploader.put_in_turn(home, &frozen)).await {
                Ok(id) => return Ok((Source::Object { id, home, skip: 0 }, len)),
                Err(StoreError::Exists) => continue,
                Err(e) => {
                    tracing::warn!(ino = %home, error = %e, "append failed");
                    return Err(super::WriteFailure::Store(e).verdict().unwrap_or(FsError::Io));
                }
            }
        }
    }
}
