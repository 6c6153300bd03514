//! The way out of closed batches: objects side by side, commits of one file in write order.

use super::{
    CommitListener,
    WriteFailure::Metanode,
    background::Background,
    backlog::Backlog,
    file::{File, FileQueue, Sealed, Sending, Status, recording},
    files::Files,
    inlining::{Inlining, is_staged},
    journaled::Records,
    upload::Uploader,
};
use crate::{
    Deadline,
    journal::{Baseline, RecordKind},
    metadata::FileMetadata,
    pace,
};
use fusefs_types::{
    Attr, Extent, FsError, FsResult, Ino, ObjectId, Source, limits,
    ops::{CommitFile, Piece},
};
use std::sync::{Arc, atomic::Ordering};
use tokio::time::Instant;

enum CommitStep {
    Done,
    Wait,
    Send(Sending),
}

/// Brings closed batches into the cluster, in these steps: the object is stored, the intent recorded, the commit sent;
/// its reply is recorded when the batches leave their queue, then the partition may forget that reply, and the journal
/// the records of the writes.
pub(super) struct Committer {
    files: Arc<Files>,
    backlog: Arc<Backlog>,
    records: Arc<Records>,
    uploader: Arc<Uploader>,
    metadata: Arc<dyn FileMetadata>,
    listener: Arc<dyn CommitListener>,
    inlining: Inlining,
    background: Background,
}

impl Committer {
    /// `listener` is notified of each commit before the bytes leave their queue.
    pub fn new(
        files: Arc<Files>,
        backlog: Arc<Backlog>,
        records: Arc<Records>,
        uploader: Arc<Uploader>,
        metadata: Arc<dyn FileMetadata>,
        listener: Arc<dyn CommitListener>,
        inlining: Inlining,
        background: Background,
    ) -> Committer {
        Committer { files, backlog, records, uploader, metadata, listener, inlining, background }
    }

    /// Most bytes that go inline now.
    pub fn inline_max(&self) -> u64 {
        self.inlining.inline_max()
    }

    /// Whether so many bytes are staged now. Their intent would be a second copy in a journal that is short.
    pub fn stages(&self, bytes: u64) -> bool {
        self.inlining.stages(bytes) && !self.records.is_short()
    }

    /// Closes the open batch of a file. Returns its number; the caller has to start it.
    pub fn close(&self, st: &mut FileQueue) -> Option<u64> {
        self.close_inline_to(st, self.inline_max())
    }

    fn close_inline_to(&self, st: &mut FileQueue, inline_max: u64) -> Option<u64> {
        let (seq, delta) = st.seal(inline_max)?;
        self.backlog.charge(delta);
        Some(seq)
    }

    /// Closes the open batch of a file and starts its way out.
    pub fn seal(self: &Arc<Self>, file: &Arc<File>, st: &mut FileQueue) {
        let Some(bytes) = st.open.as_ref().map(|open| open.segments.bytes()) else { return };
        // The tail of a large write has to wait for the store in any case.
        let stages = self.stages(bytes) && st.sealed.iter().all(|s| s.status != Status::Uploading);
        if let Some(seq) = self.close_inline_to(st, if stages { bytes } else { self.inline_max() }) {
            self.start(file, st, seq);
        }
    }

    /// Starts the way out of a batch: its upload, if it needs one, and the committing task.
    pub fn start(self: &Arc<Self>, file: &Arc<File>, st: &mut FileQueue, seq: u64) {
        let batch = st.sealed.iter().rev().find(|s| s.seq == seq);
        if let Some(s) = batch.filter(|s| s.status == Status::Uploading) {
            let (uploader, files, file) = (self.uploader.clone(), self.files.clone(), file.clone());
            let (data, cancelled) = (s.data.clone(), s.cancelled.clone());
            self.background.spawn(async move {
                uploader.upload(&file, seq, &data, &cancelled).await;
                files.tidy(file); // after a truncation this may be the last task at the queue
            });
        }
        self.work(file, st);
    }

    /// Makes the committing task look at the queue.
    pub fn work(self: &Arc<Self>, file: &Arc<File>, st: &mut FileQueue) {
        if !st.worker {
            st.worker = true;
            let (this, file) = (self.clone(), file.clone());
            self.background.spawn(async move {
                this.commits(&file).await;
                this.files.tidy(file);
            });
        } else {
            file.wake.notify_one();
        }
    }

    /// Commits what is ready, in order, until the queue is empty.
    async fn commits(self: &Arc<Self>, file: &Arc<File>) {
        let mut tries = 0;
        loop {
            if self.backlog.is_fenced() {
                self.drop_all(file);
                return;
            }
            if std::mem::take(&mut file.state.lock().has_failed) {
                self.drop_if_gone(file).await;
            }
            let step = next_step(file, &mut file.state.lock());
            match step {
                CommitStep::Done => return,
                CommitStep::Wait => file.wake.notified().await,
                CommitStep::Send(mut sending) => {
                    if !sending.resent {
                        Self::pass_earlier_truncations(file, &mut sending);
                        sending.number = self.metadata.begin_commit();
                        self.records.intent(file, &mut sending).await;
                    }
                    tries = self.send(file, &sending, tries).await;
                }
            }
        }
    }

    /// Drops the data of a file that its partition has freed. A commit would find that out, but none gets so far while
    /// the store or the metanode is full, and removing the file is how a user makes room.
    async fn drop_if_gone(&self, file: &File) {
        let found = self.attributes(file.ino).await;
        let mut st = file.state.lock();
        st.is_removed = found.is_ok_and(|attr| attr.nlink == 0);
        if found.err() != Some(FsError::NotFound) || !st.resend.is_empty() {
            return;
        }
        tracing::info!(ino = %file.ino, "the file is gone, its uncommitted data is dropped");
        (st, _) = recording(st, || self.records.close(file.ino, RecordKind::Lost));
        self.close(&mut st);
        st.lost += 1;
        self.backlog.clear_failure(&mut st);
        let batches = std::mem::take(&mut st.sealed);
        drop(st);
        self.drop_batches(file, batches);
    }

    /// Frees what batches take that have left their queue without a commit.
    pub fn drop_batches(&self, file: &File, batches: impl IntoIterator<Item = Sealed>) {
        for s in batches {
            s.cancelled.store(true, Ordering::Release);
            self.backlog.charge(-(s.data.cost() as i64));
            self.backlog.settle_space(s.data.bytes);
            self.records.release(&s.logged.places);
            if let Status::Uploaded(id) = s.status {
                self.uploader.discard(id);
            }
        }
        file.changed.notify_waiters();
    }

    /// Keeps the partition from clipping a commit for truncations that preceded its last write, but of which this
    /// client had not learned. A truncation at the same instant counts as later.
    fn pass_earlier_truncations(file: &File, s: &mut Sending) {
        let written = file.state.lock().sealed.iter().take(s.batches).filter_map(|batch| batch.written).max();
        let Some(written) = written.and_then(|time| u64::try_from(time.0).ok()) else { return };
        s.file.trunc_seq = s.file.trunc_seq.max(written.saturating_sub(1));
    }

    /// Sends one commit until there is a reply. Returns the failed tries in a row.
    async fn send(self: &Arc<Self>, file: &Arc<File>, s: &Sending, mut tries: u32) -> u32 {
        if s.resent {
            self.records.count_resent();
        }
        loop {
            let attempt = file.state.lock().begin_attempt();
            self.backlog.stats.commits.fetch_add(1, Ordering::Relaxed);
            let error = match self.commit_with_headway(s, s.resent || tries > 0).await {
                Ok(attr) => {
                    self.backlog.stats.inline_bytes.fetch_add(s.inline_bytes, Ordering::Relaxed);
                    self.finish(file, s, Some(&attr), None);
                    return 0;
                }
                Err(e) => e,
            };
            match error {
                FsError::Stale | FsError::Fenced => {
                    self.fence();
                    return tries;
                }
                FsError::NotFound => {
                    tracing::info!(ino = %file.ino, "the file is gone, its uncommitted data is dropped");
                    for id in objects(&s.file) {
                        self.uploader.discard(id);
                    }
                    self.finish(file, s, None, Some(FsError::NotFound));
                    return 0;
                }
                // An earlier client process recorded and acknowledged the reply, and the journal lost that record.
                FsError::TooOld if s.resent => {
                    tracing::warn!(ino = %file.ino, number = s.number, "an old commit was acknowledged long ago");
                    self.finish(file, s, None, None);
                    return 0;
                }
                FsError::UseObject if s.inline_bytes > 0 => {
                    self.refused(file, s, error);
                    self.inlining.refused(s.inline_bytes);
                    self.use_objects(file, s.batches);
                    return tries;
                }
                e if e.is_retryable() => self.backlog.after_failure(file, Metanode(e), attempt, tries).await,
                // The session is suspended. Waiters fail, and the same commit is sent again when it resumes.
                FsError::Unauthenticated => self.backlog.after_failure(file, Metanode(error), attempt, tries).await,
                // The server did not look at it: the partition may have applied it for the earlier client process.
                e if s.resent && is_unanswered(e) => {
                    tracing::warn!(ino = %file.ino, error = %e, "an old commit cannot be sent again, the data stays");
                    self.backlog.after_failure(file, Metanode(e), attempt, tries).await;
                }
                e if s.resent => {
                    tracing::info!(
                        ino = %file.ino,
                        error = %e,
                        "an old commit was not applied, its bytes are uploaded again"
                    );
                    self.refused(file, s, e);
                    self.leave(objects(&s.file), e);
                    self.restart(file, s.batches);
                    return tries;
                }
                e => {
                    tracing::warn!(ino = %file.ino, error = %e, "commit refused, the data stays in memory");
                    self.refused(file, s, e);
                    file.state.lock().sealed.iter_mut().take(s.batches).for_each(|s| s.committing = false);
                    self.backlog.after_failure(file, Metanode(e), attempt, tries).await;
                    return tries + 1; // refused = not applied: what is ready by then is a new commit
                }
            }
            tries += 1;
        }
    }

    /// A commit that carries file data counts as progress of the mount, like an upload.
    async fn commit_with_headway(&self, s: &Sending, again: bool) -> FsResult<Attr> {
        let begun = Instant::now();
        let attr = self.commit(s, again).await?;
        if s.inline_bytes > 0 {
            self.uploader.arrived(begun);
        }
        Ok(attr)
    }

    /// `again`: the partition may have applied it already, and return the reply that it gave then.
    async fn commit(&self, s: &Sending, again: bool) -> FsResult<Attr> {
        if s.append {
            return self.metadata.commit_appended(s.number, s.file.clone()).await;
        }
        // Others may have written the file since such a reply.
        let ([Piece::Inline { offset: 0, bytes }], false) = (&s.file.pieces[..], again) else {
            return self.metadata.commit(s.number, s.file.clone()).await;
        };
        let turn = self.listener.replacing(s.file.ino);
        let done = self.metadata.commit(s.number, s.file.clone()).await;
        // After a truncation that the commit did not know of, the partition may have dropped some of the bytes.
        let is_all = |attr: &&Attr| attr.size == bytes.len() as u64 && attr.trunc_seq <= s.file.trunc_seq;
        self.listener.replaced(s.file.ino, turn, done.as_ref().ok().filter(is_all).map(|attr| (attr, bytes)));
        done
    }

    /// Deletes the objects of a refused commit if the partition surely did not apply it; the sweep looks at others.
    fn leave(&self, ids: Vec<ObjectId>, refusal: FsError) {
        let applied_never = refusal == FsError::UseObject
            || (refusal.code() < FsError::NotLeader.code()
                && !matches!(refusal, FsError::Io | FsError::TimedOut | FsError::Interrupted));
        if applied_never {
            ids.into_iter().for_each(|id| self.uploader.discard(id));
        } else {
            self.uploader.leave(ids.len() as u64);
        }
    }

    /// A commit was refused: nothing was applied, its batches stay.
    fn refused(&self, file: &File, s: &Sending, error: FsError) {
        let recorded = self.records.reply(file.state.lock(), file.ino, s, Err(error)).1;
        if recorded {
            self.metadata.acknowledge(s.number);
        }
        self.records.note_outcome(s.unique, Err(error));
    }

    /// The batches of a commit are committed, or their inode is gone (`lost`).
    fn finish(&self, file: &File, s: &Sending, attr: Option<&Attr>, lost: Option<FsError>) {
        self.listener.committed(file.ino, attr);
        self.records.note_outcome(s.unique, lost.map_or(Ok(()), Err));
        let (mut cost, mut bytes, mut places) = (0, 0, Vec::new());
        let recorded = {
            let reply = lost.map_or(Ok(attr.map(Baseline::from).unwrap_or_default()), Err);
            let (mut st, recorded) = self.records.reply(file.state.lock(), file.ino, s, reply);
            st.lost += u64::from(lost.is_some());
            // A fence empties the queue, also while a commit is on its way.
            let batches = if self.backlog.is_fenced() { 0 } else { s.batches };
            for s in st.sealed.drain(..batches) {
                cost += s.data.cost() as i64;
                bytes += s.data.bytes;
                places.extend(s.logged.places);
            }
            if let Some(attr) = attr.filter(|a| s.append && a.size != s.file.grow_to) {
                st.place_appends(attr.size);
                if !st.went_aside() {
                    self.files.note_shared(file.ino);
                }
            }
            if let Some(attr) = attr.filter(|_| s.append) {
                self.files.note_appended(file.ino, attr.size.saturating_sub(bytes)..attr.size);
            }
            self.backlog.clear_failure(&mut st);
            recorded
        };
        if recorded {
            self.metadata.acknowledge(s.number);
        }
        self.records.release(&places);
        self.backlog.charge(-cost);
        self.backlog.settle_space(bytes);
        file.changed.notify_waiters();
    }

    /// The partition has no inline budget: uploads those of the first `n` batches that were to go inline, and all that
    /// were to be staged.
    fn use_objects(self: &Arc<Self>, file: &Arc<File>, n: usize) {
        let mut st = file.state.lock();
        let mut again = Vec::new();
        for (_, s) in st.sealed.iter_mut().enumerate().filter(|(i, s)| *i < n || is_staged(s.data.bytes)) {
            s.committing = false;
            if s.status == Status::Inline {
                s.status = Status::Uploading;
                again.push(s.seq);
            }
        }
        for seq in again {
            self.start(file, &mut st, seq);
        }
    }

    /// The partition refused a commit of an earlier client process, so it applied nothing of it: the bytes go their way
    /// as if the commit had never been sent. (A partition refuses objects of an earlier incarnation that it does not
    /// know, PROTOCOL 33: they are uploaded again.)
    fn restart(self: &Arc<Self>, file: &Arc<File>, batches: usize) {
        let inline_max = self.inline_max();
        let mut st = file.state.lock();
        let mut again = Vec::new();
        for s in st.sealed.iter_mut().take(batches) {
            s.committing = false;
            s.status = if s.data.bytes <= inline_max { Status::Inline } else { Status::Uploading };
            again.push(s.seq);
        }
        st.sealed.retain(|s| s.committing || s.data.bytes > 0 || s.set.is_some());
        for seq in again {
            self.start(file, &mut st, seq);
        }
        drop(st);
        file.changed.notify_waiters();
    }

    /// Commits of an earlier client process that are sent again. To be called before any other commit begins.
    pub fn resume(&self, unfinished: &[u64]) {
        self.metadata.resume_commits(unfinished);
    }

    /// Attributes of a file, for an operation that an earlier client process has done. Waits as long as it takes.
    pub async fn attributes(&self, ino: Ino) -> FsResult<Attr> {
        pace::meta(&Deadline::never(), || self.metadata.extents(ino, 0, 0)).await.map(|map| map.attr)
    }

    /// Commits pieces that waited in no queue. The caller holds the file, so that nothing else of it is on its way.
    /// Waits for the reply as long as it takes: no later write may be committed before it is known. `unique` is the
    /// number of the kernel's request.
    pub async fn commit_pieces(&self, queue: &File, file: CommitFile, unique: u64) -> FsResult<Attr> {
        let mut sending = Sending {
            number: self.metadata.begin_commit(),
            batches: 0,
            file,
            inline_bytes: 0,
            covers: 0,
            unique,
            append: false,
            resent: false,
            place: None,
        };
        self.records.intent(queue, &mut sending).await;
        let done = pace::meta(&Deadline::never(), || self.metadata.commit(sending.number, sending.file.clone())).await;
        self.listener.committed(queue.ino, done.as_ref().ok());
        self.replied(queue, &sending, done.as_ref().map(Baseline::from).map_err(|e| *e));
        done
    }

    /// Records the reply to [`Committer::commit_pieces`].
    fn replied(&self, queue: &File, sending: &Sending, reply: Result<Baseline, FsError>) {
        if reply == Err(FsError::Stale) {
            return; // the journal stays as it is, for `fusefs journal`
        }
        let recorded = self.records.reply(queue.state.lock(), queue.ino, sending, reply).1;
        // `Io` may mean that the outcome is not known: the partition keeps its stored reply.
        if recorded && reply != Err(FsError::Io) {
            self.metadata.acknowledge(sending.number);
        }
    }

    /// Ends everything: the cluster has ended the session.
    pub fn fence(&self) {
        if self.backlog.fence() {
            match self.records.journal() {
                None => tracing::error!("the session was ended by the cluster; uncommitted data is lost"),
                Some(_) => {
                    tracing::error!("the session was ended by the cluster; uncommitted data stays in the journal")
                }
            }
        }
        for file in self.files.all() {
            self.drop_all(&file);
            file.kick.notify_waiters();
            file.wake.notify_one();
        }
        self.backlog.wake_writers();
    }

    fn drop_all(&self, file: &File) {
        let cost = {
            let mut st = file.state.lock();
            let open = st.open.take().map_or(0, |o| o.segments.cost());
            let parked = std::mem::take(&mut st.parked);
            let sealed: u64 = st.sealed.drain(..).chain(parked).map(|s| s.data.cost()).sum();
            self.backlog.clear_failure(&mut st);
            (st.worker, st.intent) = (false, None);
            st.resend.clear();
            open + sealed
        };
        self.backlog.charge(-(cost as i64));
        file.changed.notify_waiters();
    }
}

/// Errors of a server that did not look at the operation.
fn is_unanswered(error: FsError) -> bool {
    matches!(error, FsError::Unauthenticated | FsError::UpgradeNeeded | FsError::ClockSkew | FsError::WrongCluster)
}

fn objects(file: &CommitFile) -> Vec<ObjectId> {
    let mut ids: Vec<ObjectId> = Vec::new();
    for p in &file.pieces {
        if let Piece::Extent(Extent { source: Source::Object { id, .. }, .. }) = p
            && ids.last() != Some(id)
        {
            ids.push(*id);
        }
    }
    ids
}

/// The next commit: one of an earlier client process, or the ready batches at the head of the queue.
fn next_step(file: &File, st: &mut FileQueue) -> CommitStep {
    if let Some(sending) = st.resend.pop_front() {
        st.intent = sending.place;
        return CommitStep::Send(sending);
    }
    let Some(head) = st.sealed.front() else {
        st.worker = false;
        return CommitStep::Done;
    };
    let mut commit = CommitFile {
        ino: file.ino,
        trunc_seq: head.trunc_seq,
        pieces: Vec::new(),
        mtime: None,
        grow_to: 0,
        kill_priv: false,
        set: None,
    };
    let (append, is_mapped) = (head.append, head.written.is_none());
    let (mut batches, mut inline_bytes, mut covers) = (0, 0, 0);
    for s in &mut st.sealed {
        let inline = s.status == Status::Inline;
        let bytes = if inline { s.data.bytes } else { 0 };
        let runs = s.data.runs();
        if s.status == Status::Uploading
            || s.trunc_seq != commit.trunc_seq
            || s.written.is_none() != is_mapped
            || s.append != append
            || commit.set.is_some() // what was written later comes behind these
            || (batches > 0 && append && s.data.start() != commit.grow_to)
            || (batches > 0 && commit.pieces.len() + runs.len() > limits::COMMIT_ITEMS_MAX)
            || (batches > 0 && inline_bytes + bytes > limits::INLINE_COMMIT_BYTES_MAX as u64)
        {
            break;
        }
        let mut skip = 0;
        for (offset, len, segments) in runs {
            commit.pieces.push(match s.status {
                Status::Uploaded(id) => {
                    let source = Source::Object { id, home: file.ino, skip };
                    Piece::Extent(Extent { offset, len, codec: 0, source })
                }
                _ => Piece::Inline { offset, bytes: s.data.join(segments) },
            });
            skip += len;
        }
        s.committing = true;
        commit.mtime = s.mtime;
        commit.grow_to = commit.grow_to.max(s.data.end());
        commit.kill_priv |= s.kill_priv;
        commit.set = s.set;
        inline_bytes += bytes;
        covers = s.logged.last;
        batches += 1;
    }
    if batches == 0 {
        return CommitStep::Wait;
    }
    let (number, unique, resent, place) = (0, 0, false, None); // the number comes with the intent
    CommitStep::Send(Sending { number, batches, file: commit, inline_bytes, covers, unique, append, resent, place })
}
