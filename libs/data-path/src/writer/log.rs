//! What callers do with the write log: write, wait for commits, hold writes back.

use super::{
    AppendPart, DirtyAttr, Overlay, WriteContext, WriteLog,
    file::{File, FileQueue, Goal, Stamp, recording},
};
use crate::{
    Deadline,
    journal::{Baseline, Fingerprint, RecordKind, RecordPlace},
};
use bytes::Bytes;
use fusefs_types::{FsError, FsResult, Ino, Time, limits, ops::SetOnCommit};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// A full buffer waits this long for progress while some file fails for good, then the writer gets `Io`.
const FULL_AND_FAILING: Duration = Duration::from_secs(5);

impl WriteLog {
    /// Buffers a write if that needs no waiting; None = call [`WriteLog::write`], or for an append
    /// [`WriteLog::queue_append`].
    pub fn try_write(&self, ino: Ino, offset: u64, data: &Bytes, cx: WriteContext) -> Option<FsResult<()>> {
        match offset.checked_add(data.len() as u64) {
            Some(end) if end <= limits::FILE_SIZE_MAX => {}
            _ => return Some(Err(FsError::FileTooBig)),
        }
        if data.is_empty() {
            return Some(Ok(()));
        }
        if data.len() > self.records.part_max() || self.records.is_synchronous() || self.records.is_slow() {
            return None;
        }
        self.buffer(ino, offset, data, &cx, AppendPart::Whole, true)
    }

    /// Buffers a write; waits while the buffer is full or a barrier is held. Returns the bytes taken: fewer than there
    /// are when a later part of a long write failed.
    pub async fn write(&self, ino: Ino, mut offset: u64, mut data: Bytes, cx: WriteContext) -> FsResult<usize> {
        let (deadline, mut taken) = (self.io_deadline(), 0);
        if offset.checked_add(data.len() as u64).is_none_or(|end| end > limits::FILE_SIZE_MAX) {
            return Err(FsError::FileTooBig);
        }
        self.records.leave_reader().await;
        while !data.is_empty() {
            let part = data.split_to(data.len().min(self.records.part_max()));
            match self.buffer_in_time(ino, offset, &part, &cx, &deadline).await {
                Ok(()) => taken += part.len(),
                // The application learns how many bytes were taken: these will be committed.
                Err(_) if taken > 0 && !self.backlog.is_fenced() => break,
                Err(e) => return Err(e),
            }
            offset += part.len() as u64;
        }
        if self.records.is_synchronous() {
            self.drain_ino(ino, &deadline).await?;
        }
        Ok(taken)
    }

    /// Uncommitted bytes in `[offset, offset + len)`.
    pub fn overlay(&self, ino: Ino, offset: u64, len: u64) -> Overlay {
        match self.files.peek(ino) {
            Some(f) => f.state.read().overlay(offset, offset.saturating_add(len)),
            None => Overlay::default(),
        }
    }

    /// Attributes to overlay; None = clean.
    pub fn dirty_attr(&self, ino: Ino) -> Option<DirtyAttr> {
        self.files.peek(ino)?.state.read().dirty_attr()
    }

    /// The files that have uncommitted data.
    pub fn dirty_files(&self) -> Vec<Ino> {
        self.files.which(|queue| queue.dirty_attr().is_some())
    }

    /// Waits until everything written so far is committed. It waits out transient failures (at most `io_timeout`); a
    /// permanent one fails this and every later call until a retry succeeds.
    pub async fn fsync(&self, ino: Ino) -> FsResult<()> {
        self.drain_ino(ino, &self.io_deadline()).await
    }

    /// As [`WriteLog::fsync`], but waits at most `close_timeout`, then `Io`; the data stays and is retried.
    pub async fn flush(&self, ino: Ino) -> FsResult<()> {
        self.drain_ino(ino, &self.close_deadline()).await
    }

    /// Drains the queue and holds back later writes until [`WriteLog::release`]. `cancel_from`: a truncation to that
    /// size follows, so trailing batches that lie wholly beyond it are taken out instead: [`WriteLog::truncated`] drops
    /// them, without it [`WriteLog::release`] brings them back.
    pub async fn hold(&self, ino: Ino, cancel_from: Option<u64>) -> FsResult<()> {
        let deadline = self.io_deadline();
        let visit = self.files.visit(ino);
        let Some(file) = &visit.file else { return Err(FsError::Io) }; // a visit has its file until it is dropped
        self.avoid_busy(file);
        self.records.leave_reader().await;
        loop {
            let changed = file.changed.notified();
            {
                let mut st = file.state.lock();
                if !st.held {
                    st.held = true;
                    break;
                }
            }
            if deadline.wait(changed).await.is_none() {
                return Err(FsError::Io);
            }
        }
        let held = HoldGuard { log: self, ino, armed: true };
        if let Some(size) = cancel_from {
            self.park_beyond(file, size);
        }
        self.drain_to(file, &deadline, FileQueue::parked_from).await?;
        self.record_truncation(file);
        held.keep();
        Ok(())
    }

    /// Records that a truncation is about to clip the parked batches. A restarted client does not know its outcome, and
    /// would otherwise take these writes for later ones if this machine's clock is ahead.
    fn record_truncation(&self, file: &File) {
        let mut st = file.state.lock();
        let Some(last) = st.parked.iter().map(|s| s.logged.last).max() else { return };
        st.truncated_to = last;
        drop(recording(st, || self.records.close(file.ino, RecordKind::Truncating)));
    }

    /// Whether this client or an earlier one may have sent a truncation that clips uncommitted writes of the file.
    pub fn has_sent_truncation(&self, ino: Ino) -> bool {
        self.files.peek(ino).is_some_and(|file| file.state.read().truncated_to > 0)
    }

    /// The truncation that [`WriteLog::hold`] was for succeeded and gave this `trunc_seq`: what it clipped must not
    /// come back. Call it before [`WriteLog::release`], and before replying to the truncation.
    pub fn truncated(&self, ino: Ino, size: u64, trunc_seq: u64) {
        // A held file has a queue.
        self.drop_parked(&self.files.get(ino), RecordKind::Barrier { size, trunc_seq });
    }

    /// Ends a [`WriteLog::hold`].
    pub fn release(&self, ino: Ino) {
        if let Some(file) = self.files.peek(ino) {
            {
                let mut st = file.state.lock();
                st.held = false;
                for seq in st.unpark() {
                    self.committer.start(&file, &mut st, seq);
                }
            }
            file.changed.notify_waiters();
            self.files.tidy(file);
        }
    }

    /// Keeps the next [`WriteLog::set_explicit_mtime`] from starting the commit of a batch that would be staged. The
    /// batch is complete, and is committed by the file's close or after 0.1 s.
    pub fn defer_staging(&self, ino: Ino) {
        let Some(file) = self.files.peek(ino) else { return };
        if let Some(mut st) = file.state.lock_quickly()
            && let Some(open) = st.open.as_mut().filter(|o| !o.append && !o.is_deferred && o.set.is_none())
            && self.committer.stages(open.segments.bytes())
        {
            (open.is_deferred, open.since) = (true, Instant::now());
            self.aging.add_set(open.since, ino);
        }
        self.files.tidy(file);
    }

    /// An explicit utimens follows: bytes written so far are committed without an mtime. Returns when no commit that
    /// carries one is on its way. `to` is the new mtime, if the caller knows it.
    pub async fn set_explicit_mtime(&self, ino: Ino, to: Option<Time>) {
        let deadline = self.io_deadline();
        let Some(file) = self.files.peek(ino) else { return };
        self.avoid_busy(&file);
        self.records.leave_reader().await;
        let below = {
            let mut st = file.state.lock();
            if let Some(o) = &mut st.open {
                o.mtime = None;
                // Later writes stamp again; they must not lend their mtime to these bytes' batch, nor lose it.
                if !o.is_deferred {
                    self.committer.seal(&file, &mut st);
                }
            }
            let batches = st.sealed.iter().chain(&st.parked).map(|s| &s.logged);
            if batches.chain(st.open.iter().map(|o| &o.logged)).any(|logged| !logged.places.is_empty()) {
                let to = to.map(Fingerprint::of_mtime).unwrap_or_default();
                (st, _) = recording(st, || self.records.close_with(ino, RecordKind::ExplicitMtime, to));
            }
            let below = st.next_seq;
            st.drop_mtimes(below); // before the queue is unlocked: a copy of a record must not bring its mtime back
            below
        };
        loop {
            let changed = file.changed.notified();
            if !file.state.lock().drop_mtimes(below) || deadline.wait(changed).await.is_none() {
                break;
            }
        }
        self.files.tidy(file);
    }

    /// Sets attributes behind the uncommitted bytes of a small file: they take effect with the commit of these bytes,
    /// and are in the journal when this returns. `unique` is the number of the kernel's request. False = they have to
    /// go alone: there are no such bytes, or older ones come first, or the journal cannot take more now, or commits are
    /// refused (a disk is full).
    pub fn set_attributes(&self, ino: Ino, set: SetOnCommit, unique: u64) -> bool {
        if self.backlog.is_fenced() || self.backlog.is_failing() || self.records.is_slow() {
            return false;
        }
        let Some(file) = self.files.peek(ino) else { return false };
        let done = self.set_behind(&file, set, unique);
        self.files.tidy(file);
        done
    }

    fn set_behind(&self, file: &File, set: SetOnCommit, unique: u64) -> bool {
        let Some(st) = file.state.lock_quickly() else {
            self.records.beware();
            return false;
        };
        if !st.takes_set(self.committer.inline_max()) {
            return false;
        }
        let (mut st, record) = recording(st, || self.records.set(file.ino, &set, unique));
        let Some(record) = record else { return false };
        self.put_set(file.ino, &mut st, set, record);
        true
    }

    /// Commits the attributes that wait, with the bytes before them. To be called before others are set in another way:
    /// the commit would undo those.
    pub async fn commit_attributes(&self, ino: Ino) -> FsResult<()> {
        let Some(file) = self.files.peek(ino) else { return Ok(()) };
        let waits = file.state.read().has_set();
        let done = if waits {
            self.avoid_busy(&file);
            self.records.leave_reader().await;
            self.drain_to(&file, &self.io_deadline(), FileQueue::set_to).await
        } else {
            Ok(())
        };
        self.files.tidy(file);
        done
    }

    /// Whether an earlier client process has done what this request of the kernel asks for, and the journal says so.
    pub fn has_applied(&self, unique: u64) -> bool {
        let cx = WriteContext { unique, resent: true, ..WriteContext::default() };
        self.records.outcome_of(&cx).is_some_and(|outcome| outcome.is_ok())
    }

    /// Commits everything of every file; the first error wins.
    pub async fn sync_all(&self) -> FsResult<()> {
        let deadline = &self.io_deadline();
        self.records.leave_reader().await;
        let all = self.files.all().into_iter().map(|f| async move {
            let done = self.drain(&f, deadline).await;
            self.files.tidy(f);
            done
        });
        futures::future::join_all(all).await.into_iter().collect::<FsResult<()>>()?;
        // Queues that a fence emptied may have been forgotten since.
        if self.backlog.is_fenced() { Err(FsError::Stale) } else { Ok(()) }
    }
}

impl WriteLog {
    /// Buffers bytes that fit into one object. None = must wait, an append perhaps for its offset. `at_once`: the
    /// caller acknowledges them right afterwards. So if there is a journal, nothing is buffered without a record, even
    /// when its disk has failed.
    pub(super) fn buffer(
        &self,
        ino: Ino,
        offset: u64,
        data: &Bytes,
        cx: &WriteContext,
        part: AppendPart,
        at_once: bool,
    ) -> Option<FsResult<()>> {
        if self.backlog.is_fenced() {
            return Some(Err(FsError::Stale));
        }
        if self.records.has_write(offset, data, cx) {
            return Some(Ok(()));
        }
        if cx.append && self.goes_aside(ino, data.len(), cx, part) {
            return None;
        }
        let len = data.len() as u64;
        if self.is_full(len) {
            return None;
        }
        let file = self.files.get(ino);
        let done = self.buffer_into(&file, offset, data, cx, part, at_once);
        if !matches!(done, Some(Ok(()))) {
            self.files.tidy(file);
        }
        done
    }

    /// As [`WriteLog::buffer`], for the queue of the file. The caller tidies it when it took nothing.
    fn buffer_into(
        &self,
        file: &Arc<File>,
        offset: u64,
        data: &Bytes,
        cx: &WriteContext,
        part: AppendPart,
        at_once: bool,
    ) -> Option<FsResult<()>> {
        let len = data.len() as u64;
        let locked = if at_once { file.state.lock_quickly() } else { Some(file.state.lock()) };
        let Some(mut st) = locked else {
            self.records.beware();
            return None;
        };
        if st.held {
            return None;
        }
        if let Err(e) = self.backlog.take_space(len) {
            return Some(Err(e));
        }
        let awaited = st.awaited_rest();
        let (is_rest, is_due) = (part == AppendPart::Rest, awaited.is_some_and(|rest| rest.is_due));
        let offset = match &st.open {
            Some(open) if is_rest && awaited.is_some() => open.segments.end(),
            _ if cx.append => offset.max(st.end()),
            _ => offset,
        };
        // Truncations wait for what this process appended, or drop it: the partition must not.
        let trunc_seq = if cx.append { u64::MAX } else { cx.trunc_seq };
        let batch = WriteContext { trunc_seq, ..*cx };
        if (is_due && !is_rest) || st.must_seal(offset, len + part.room(), &batch) {
            self.committer.seal(file, &mut st);
        }
        let newest = st.known.max(Baseline { version: cx.change, fingerprint: cx.fingerprint });
        let seen = WriteContext { change: newest.version, fingerprint: newest.fingerprint, ..*cx };
        let record = || self.records.write(file.ino, offset, data, &seen, self.now(), at_once);
        let (mut st, recorded) = recording(st, record);
        // An append that is repeated after a crash would be in the file twice.
        let needed = at_once || cx.append;
        let safe = |s: &Stamp| s.record.is_some() || self.records.journal().is_none() || !needed;
        let Some(stamp) = recorded.filter(safe) else {
            self.backlog.settle_space(len);
            return None;
        };
        self.put(file.ino, &mut st, offset, data, &batch, stamp);
        st.note_part(part);
        let is_full = st.open.as_ref().is_some_and(|o| o.segments.bytes() >= limits::OBJECT_BYTES_MAX as u64);
        if is_full || (is_rest && (is_due || self.files.is_shared(file.ino))) {
            self.committer.seal(file, &mut st);
        }
        if is_due {
            file.changed.notify_waiters();
        }
        Some(Ok(()))
    }

    /// Puts bytes into the open batch of a file. Their space was taken.
    pub(super) fn put(&self, ino: Ino, st: &mut FileQueue, offset: u64, data: &Bytes, cx: &WriteContext, stamp: Stamp) {
        let (overwritten, delta, opened) = st.put(offset, data, cx, stamp);
        self.backlog.charge(delta);
        if overwritten > 0 {
            self.backlog.settle_space(overwritten);
        }
        if let Some(since) = opened {
            self.aging.add(since, ino);
        }
    }

    /// Puts attributes behind the open batch of a file.
    pub(super) fn put_set(&self, ino: Ino, st: &mut FileQueue, set: SetOnCommit, record: (u64, RecordPlace)) {
        if let Some(since) = st.set(set, record) {
            self.aging.add_set(since, ino);
        }
    }

    /// Buffers bytes that fit into one object, as soon as there is room.
    async fn buffer_in_time(
        &self,
        ino: Ino,
        offset: u64,
        part: &Bytes,
        cx: &WriteContext,
        deadline: &Deadline,
    ) -> FsResult<()> {
        loop {
            if let Some(done) = self.buffer(ino, offset, part, cx, AppendPart::Whole, false) {
                return done;
            }
            self.wait_room(ino, part.len() as u64, deadline).await?;
        }
    }

    /// Waits for room or for a barrier to go.
    pub(super) async fn wait_room(&self, ino: Ino, len: u64, deadline: &Deadline) -> FsResult<()> {
        let patience = Deadline::after(FULL_AND_FAILING);
        let mut told = false;
        loop {
            let room = self.backlog.room();
            let visit = self.files.visit(ino);
            let Some(file) = &visit.file else { return Ok(()) }; // a visit has its file until it is dropped
            let changed = file.changed.notified();
            if self.backlog.is_fenced() {
                return Err(FsError::Stale);
            }
            let journal = self.records.is_full(len as usize);
            let full = journal || self.is_full(len);
            let held = file.state.read().held;
            if !full && !held {
                return Ok(());
            }
            if full {
                self.seal_aged(None);
            }
            if journal {
                self.records.want_room(!std::mem::replace(&mut told, true));
            }
            let failing = full && self.backlog.is_failing();
            if failing && patience.is_over() {
                let is_no_space = self.last_failure().is_some_and(|failure| failure.is_no_space());
                return Err(if is_no_space { FsError::NoSpace } else { FsError::Io });
            }
            let woken = async {
                tokio::select! { biased; () = room => {}, () = changed => {} }
            };
            let patiently =
                async { if failing { _ = patience.wait(woken).await } else { patience.count(woken).await } };
            if deadline.wait(patiently).await.is_none() {
                return Err(FsError::Io);
            }
        }
    }

    /// Closes the open batches that are due `now`; all of them with None.
    pub(super) fn seal_aged(&self, now: Option<Instant>) {
        while let Some((since, ino)) = self.aging.take(now) {
            let Some(file) = self.files.peek(ino) else { continue };
            let mut st = file.state.lock();
            if st.open.as_ref().is_some_and(|o| o.since == since) {
                match now.and_then(|_| st.seal_after_rest()) {
                    Some(until) => self.aging.insert(until, since, ino),
                    None => self.committer.seal(&file, &mut st),
                }
            }
        }
    }

    /// Closes the open batch, asks for retries now and waits until all of it is committed.
    pub(super) async fn drain(&self, file: &Arc<File>, deadline: &Deadline) -> FsResult<()> {
        self.drain_to(file, deadline, |st| st.next_seq).await
    }

    /// As [`WriteLog::drain`] for the batches below a number.
    async fn drain_to(&self, file: &Arc<File>, deadline: &Deadline, target: fn(&FileQueue) -> u64) -> FsResult<()> {
        self.seal_whole(file).await;
        let goal = {
            let mut st = file.state.lock();
            let done_to = target(&st);
            st.aim(done_to)
        };
        self.reach(file, &goal, deadline).await
    }

    /// Waits until the queue of a file is as far as that.
    pub(super) async fn reach(&self, file: &File, goal: &Goal, deadline: &Deadline) -> FsResult<()> {
        file.kick.notify_waiters();
        loop {
            let changed = file.changed.notified();
            {
                let st = file.state.read();
                if self.backlog.is_fenced() {
                    return Err(FsError::Stale);
                }
                if st.lost > goal.lost {
                    return Err(FsError::NotFound);
                }
                if st.done_to() >= goal.done_to {
                    return Ok(());
                }
                if let Some((error, attempt)) = st.failure
                    && attempt > goal.attempts
                {
                    return Err(error);
                }
            }
            if deadline.wait(changed).await.is_none() {
                return Err(FsError::Io);
            }
        }
    }

    /// Another thread may wait for the disk with this file's queue locked: the caller then goes on elsewhere than on a
    /// thread that reads the kernel's requests.
    pub(super) fn avoid_busy(&self, file: &File) {
        if file.state.lock_quickly().is_none() {
            self.records.beware();
        }
    }

    async fn drain_ino(&self, ino: Ino, deadline: &Deadline) -> FsResult<()> {
        let Some(file) = self.files.peek(ino) else {
            return if self.backlog.is_fenced() { Err(FsError::Stale) } else { Ok(()) };
        };
        self.avoid_busy(&file);
        self.records.leave_reader().await;
        let done = self.drain(&file, deadline).await;
        self.files.tidy(file);
        done
    }

    /// Takes the batches out of the queue that a truncation to `size` will clip wholly.
    fn park_beyond(&self, file: &File, size: u64) {
        {
            let mut st = file.state.lock();
            self.backlog.charge(st.park(size, self.committer.inline_max()));
            if st.sealed.is_empty() {
                self.backlog.clear_failure(&mut st);
            }
        }
        file.changed.notify_waiters();
        file.wake.notify_one();
    }

    /// Drops the batches that were taken out: the truncation that `barrier` records has clipped them.
    fn drop_parked(&self, file: &File, barrier: RecordKind) {
        let parked = {
            let (mut st, _) = recording(file.state.lock(), || self.records.close(file.ino, barrier));
            std::mem::take(&mut st.parked)
        };
        self.committer.drop_batches(file, parked);
    }
}

/// Ends a hold whose draining failed or was given up.
struct HoldGuard<'a> {
    log: &'a WriteLog,
    ino: Ino,
    armed: bool,
}

impl HoldGuard<'_> {
    fn keep(mut self) {
        self.armed = false;
    }
}

impl Drop for HoldGuard<'_> {
    fn drop(&mut self) {
        if self.armed {
            self.log.release(self.ino);
        }
    }
}
