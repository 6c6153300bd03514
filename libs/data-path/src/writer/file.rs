//! Queue of one inode.

use super::{
    DirtyAttr, Overlay, WriteContext,
    segments::{Frozen, Segments},
};
use crate::{
    journal::{Baseline, QUICK, RecordPlace, outside},
    sums::BlockSums,
};
use bytes::Bytes;
use fusefs_types::{
    FsError, Ino, ObjectId, Time, limits,
    ops::{CommitFile, SetOnCommit},
};
use parking_lot::{RwLock, RwLockReadGuard, RwLockUpgradableReadGuard, RwLockWriteGuard};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::{sync::Notify, time::Instant};

/// Most contiguous runs of one batch: each is a piece of its commit.
pub(super) const RUNS_MAX: usize = limits::COMMIT_ITEMS_MAX;

/// Where a closed batch stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// Its object is being uploaded (or waits for that).
    Uploading,
    /// Commits its bytes inline.
    Inline,
    /// Its object is in the store.
    Uploaded(ObjectId),
}

/// Closed batch: one object or one inline commit.
pub(super) struct Sealed {
    pub seq: u64,
    pub data: Arc<Frozen>,
    pub trunc_seq: u64,
    pub mtime: Option<Time>,
    /// The latest time that its last write may have had by the partition's clock. It survives a utimens. None for
    /// mapped pages, which have their own batches.
    pub written: Option<Time>,
    pub kill_priv: bool,
    /// Its bytes go to the end of the file, and are where the client takes that to be.
    pub append: bool,
    /// Attributes that were set behind its bytes.
    pub set: Option<SetOnCommit>,
    pub status: Status,
    /// A commit that names it is on its way.
    pub committing: bool,
    pub cancelled: Arc<AtomicBool>,
    pub logged: Logged,
}

/// Journal records of a batch; empty without a journal.
#[derive(Default)]
pub(super) struct Logged {
    pub places: Vec<RecordPlace>,
    /// Number of the newest one.
    pub last: u64,
}

/// One commit on its way.
pub(super) struct Sending {
    pub number: u64,
    /// Batches at the head of the queue that it commits.
    pub batches: usize,
    pub file: CommitFile,
    pub inline_bytes: u64,
    /// Newest journal record that it covers.
    pub covers: u64,
    /// Kernel request that waits for it, 0 without one.
    pub unique: u64,
    /// Its bytes go to the end of the file.
    pub append: bool,
    /// An earlier client process sent it first.
    pub resent: bool,
    /// Its intent in the journal.
    pub place: Option<RecordPlace>,
}

/// Batch that still takes writes.
pub(super) struct OpenBatch {
    pub segments: Segments,
    pub trunc_seq: u64,
    pub mtime: Option<Time>,
    pub written: Option<Time>,
    pub kill_priv: bool,
    pub append: bool,
    /// Attributes that were set behind its bytes: it takes no further ones.
    pub set: Option<SetOnCommit>,
    /// It takes no further bytes either, and waits for the close that usually follows a utimens.
    pub is_deferred: bool,
    /// When it was opened or deferred, or got its first attributes.
    pub since: Instant,
    pub logged: Logged,
    pub rest: Option<AwaitedRest>,
}

/// An open batch ends with what may be the first part of an append.
#[derive(Clone, Copy)]
pub(super) struct AwaitedRest {
    pub writer: u64,
    pub until: Instant,
    /// A task wants the batch closed.
    pub is_due: bool,
}

impl OpenBatch {
    fn new(trunc_seq: u64, append: bool) -> OpenBatch {
        OpenBatch {
            segments: Segments::default(),
            trunc_seq,
            mtime: None,
            written: None,
            kill_priv: false,
            append,
            set: None,
            is_deferred: false,
            since: Instant::now(),
            logged: Logged::default(),
            rest: None,
        }
    }
}

/// When a write happened, and its record in the journal.
pub(super) struct Stamp {
    pub mtime: Option<Time>,
    /// None for a mapped page.
    pub written: Option<Time>,
    pub record: Option<(u64, RecordPlace)>,
    /// Checksums that were computed for the record.
    pub sums: BlockSums,
}

/// A try to store or to commit something of a file.
#[derive(Clone, Copy)]
pub(super) struct Attempt {
    pub number: u64,
    /// [`FileQueue::kicks`] when it began.
    pub kicks: u64,
}

/// What a file has to commit, in order.
#[derive(Default)]
pub(super) struct FileQueue {
    pub open: Option<OpenBatch>,
    pub sealed: VecDeque<Sealed>,
    pub next_seq: u64,
    /// A barrier holds back writes.
    pub held: bool,
    /// Last batches of the queue, taken out because a truncation is about to clip them. They are dropped when it
    /// succeeds and come back when it does not.
    pub parked: Vec<Sealed>,
    /// A truncation was sent after the records up to this number, which it clips; 0 = none.
    pub truncated_to: u64,
    /// Attempts started; a failure has the number of its attempt, so that an fsync waits for a fresh verdict.
    pub attempts: u64,
    pub failure: Option<(FsError, u64)>,
    /// An upload has failed, or a commit lacked space, since the last check whether the file still exists.
    pub has_failed: bool,
    /// That check has found the file without a name.
    pub is_removed: bool,
    /// Times that data was dropped because the inode is gone.
    pub lost: u64,
    /// Times that a task wanted retries at once.
    pub kicks: u64,
    /// The committing task runs.
    pub worker: bool,
    /// Commits of an earlier client process, to be sent before anything else; their batches are first in the queue.
    pub resend: VecDeque<Sending>,
    /// Intent of the commit on its way.
    pub intent: Option<RecordPlace>,
    /// Version of the inode after the last commit. Later records and copies name it, because the segment with the
    /// commit's own record may be freed before they are.
    pub known: Baseline,
    /// Appends of this client that wait for the partition, and in no queue.
    pub aside: u32,
    /// Batches below this number may lie behind one that did.
    pub aside_to: u64,
    /// Batches below this number were written before a close(2) that did not wait for them.
    pub closed_to: u64,
    /// The values that `closed_to` has had, and since when. Committed ones are dropped by the next close.
    closes: VecDeque<(u64, Time)>,
    /// An application has learned that those below this number cannot be committed now.
    pub told_to: u64,
    /// Those below this number have kept a removal or an fsync of a directory waiting in vain.
    pub late_to: u64,
}

/// What a task waits for at a queue.
pub(super) struct Goal {
    /// Every batch below this number is committed, or was dropped.
    pub done_to: u64,
    /// [`FileQueue::attempts`] before: the outcome of an earlier one does not count.
    pub attempts: u64,
    /// [`FileQueue::lost`] before.
    pub lost: u64,
}

/// Locks the queue of a file. Records go to the journal while their queue is locked, and the journal's disk may hang:
/// only threads that change the queue wait for it.
#[derive(Default)]
pub(super) struct QueueLock(RwLock<FileQueue>);

/// A queue that may be changed.
pub(super) type QueueGuard<'a> = RwLockWriteGuard<'a, FileQueue>;

impl QueueLock {
    /// The queue, to change it. A long wait for it does not hold up the runtime.
    pub fn lock(&self) -> QueueGuard<'_> {
        self.lock_quickly().unwrap_or_else(|| outside(|| self.0.write()))
    }
    /// The queue, to change it, unless another thread waits for the disk.
    pub fn lock_quickly(&self) -> Option<QueueGuard<'_>> {
        self.0.try_write_for(QUICK)
    }
    /// The queue, to look at it. Does not wait for the disk.
    pub fn read(&self) -> RwLockReadGuard<'_, FileQueue> {
        self.0.read()
    }
}

/// Records something in the journal. The queue stays locked and as it is, but other threads may look at it meanwhile.
pub(super) fn recording<T>(st: QueueGuard<'_>, record: impl FnOnce() -> T) -> (QueueGuard<'_>, T) {
    let st = RwLockWriteGuard::downgrade_to_upgradable(st);
    let done = record();
    (RwLockUpgradableReadGuard::upgrade(st), done)
}

/// A file with uncommitted bytes.
pub(super) struct File {
    pub ino: Ino,
    pub state: QueueLock,
    /// Wakes the committing task.
    pub wake: Notify,
    /// Something changed: progress, failure, barrier gone.
    pub changed: Notify,
    /// Retries wanted.
    pub kick: Notify,
}

impl File {
    pub fn new(ino: Ino) -> Arc<File> {
        Arc::new(File {
            ino,
            state: QueueLock::default(),
            wake: Notify::new(),
            changed: Notify::new(),
            kick: Notify::new(),
        })
    }
}

impl FileQueue {
    pub fn is_clean(&self) -> bool {
        self.open.is_none()
            && self.sealed.is_empty()
            && self.parked.is_empty()
            && !self.held
            && !self.worker
            && self.intent.is_none()
    }
    /// Every batch below this number is committed, or was dropped.
    pub fn done_to(&self) -> u64 {
        self.sealed.front().map_or(self.parked_from(), |s| s.seq)
    }
    /// Number behind the last batch for which a close(2) should have waited and did not, 0 = all are committed.
    pub fn left_to(&self) -> u64 {
        if self.done_to() < self.closed_to { self.closed_to } else { 0 }
    }
    /// Notes that a close(2) at this time did not wait for the batches below a number.
    pub fn note_close(&mut self, below: u64, at: Time) {
        let done_to = self.done_to();
        while self.closes.pop_front_if(|(below, _)| *below <= done_to).is_some() {}
        if below > self.closed_to.max(done_to) {
            self.closes.push_back((below, at));
        }
        self.closed_to = below;
    }
    /// The time of the oldest close(2) whose data is not committed yet.
    pub fn oldest_close(&self) -> Option<Time> {
        self.closes.iter().find(|(below, _)| *below > self.done_to()).map(|(_, at)| *at)
    }
    /// Whether something is still not committed for which a task has waited in vain.
    pub fn is_late(&self) -> bool {
        self.done_to() < self.late_to
    }
    /// Uploads and commits that are left for the batches below a number.
    pub fn steps_to(&self, seq: u64) -> u64 {
        let steps = |s: &Sealed| 1 + u64::from(s.status == Status::Uploading);
        self.sealed.iter().filter(|s| s.seq < seq).map(steps).sum()
    }
    /// Begins to wait for the batches below a number: wants retries at once.
    pub fn aim(&mut self, done_to: u64) -> Goal {
        self.kicks += 1;
        Goal { done_to, attempts: self.attempts, lost: self.lost }
    }
    /// Number of the first batch that was taken out, or of the next new one.
    pub fn parked_from(&self) -> u64 {
        self.parked.first().map_or(self.next_seq, |s| s.seq)
    }
    /// Whether the open batch must be closed before these bytes. Appended bytes lie one behind the other in theirs.
    pub fn must_seal(&mut self, offset: u64, len: u64, cx: &WriteContext) -> bool {
        self.open.as_mut().is_some_and(|o| {
            o.trunc_seq != cx.trunc_seq
                || o.written.is_none() != cx.is_mapped
                || o.append != cx.append
                || o.set.is_some()
                || o.is_deferred
                || (o.append && o.segments.end() != offset)
                || o.segments.bytes() + len > limits::OBJECT_BYTES_MAX as u64
                || o.segments.is_ragged(RUNS_MAX)
        })
    }
    /// Buffers bytes. Returns (bytes overwritten in memory, change of the memory charge, whether a batch was opened).
    pub fn put(&mut self, offset: u64, data: &Bytes, cx: &WriteContext, by: Stamp) -> (u64, i64, Option<Instant>) {
        let mut opened = None;
        let open = self.open.get_or_insert_with(|| {
            let batch = OpenBatch::new(cx.trunc_seq, cx.append);
            opened = Some(batch.since);
            batch
        });
        let (bytes, cost) = (open.segments.bytes(), open.segments.cost());
        open.segments.write_summed(offset, data, by.sums);
        open.mtime = by.mtime;
        let latest = by.written.map(|time| Time(time.0.saturating_add_unsigned(cx.clock_uncertainty_ns)));
        open.written = open.written.max(latest);
        open.kill_priv |= cx.kill_priv;
        if let Some((lsn, place)) = by.record {
            open.logged.places.push(place);
            open.logged.last = lsn;
        }
        let overwritten = bytes + data.len() as u64 - open.segments.bytes();
        (overwritten, open.segments.cost() as i64 - cost as i64, opened)
    }
    /// Whether attributes that are set now may wait for the open batch. It has to be next, and needs no upload: so the
    /// partition receives them as soon as if they went alone.
    pub fn takes_set(&self, inline_max: u64) -> bool {
        let fits = |o: &OpenBatch| !o.append && o.segments.bytes() <= inline_max;
        let next = !self.held && self.sealed.is_empty() && self.parked.is_empty();
        next && self.open.as_ref().is_some_and(fits)
    }
    /// Puts attributes behind the open batch. Returns its new time if they are the first ones.
    pub fn set(&mut self, set: SetOnCommit, (lsn, place): (u64, RecordPlace)) -> Option<Instant> {
        // What a journal brings back has a batch, too. Should it have none, the attributes are committed alone.
        let open = self.open.get_or_insert_with(|| OpenBatch::new(0, false));
        open.logged.places.push(place);
        open.logged.last = lsn;
        if let Some(before) = &mut open.set {
            *before = before.then(set);
            return None;
        }
        (open.set, open.since) = (Some(set), Instant::now());
        Some(open.since)
    }
    /// Closes the open batch. Returns the new batch's number and the change of the memory charge.
    pub fn seal(&mut self, inline_max: u64) -> Option<(u64, i64)> {
        let open = self.open.take()?;
        let cost = open.segments.cost() as i64;
        let data = open.segments.freeze();
        let delta = data.cost() as i64 - cost;
        let seq = self.next_seq;
        self.next_seq += 1;
        let status = if data.bytes <= inline_max { Status::Inline } else { Status::Uploading };
        self.sealed.push_back(Sealed {
            seq,
            data: Arc::new(data),
            trunc_seq: open.trunc_seq,
            mtime: open.mtime,
            written: open.written,
            kill_priv: open.kill_priv,
            append: open.append,
            set: open.set,
            status,
            committing: false,
            cancelled: Arc::default(),
            logged: open.logged,
        });
        Some((seq, delta))
    }
    /// Takes out trailing batches that lie wholly at or behind `size` and are not being committed. (Appended bytes may
    /// come to lie elsewhere: only a truncation to nothing surely clips them. Attributes are never clipped.) Returns
    /// the change of the memory charge.
    pub fn park(&mut self, size: u64, inline_max: u64) -> i64 {
        let clips = |start: u64, append: bool, set: &Option<SetOnCommit>| {
            start >= size && (size == 0 || !append) && set.is_none()
        };
        if self.open.as_ref().is_some_and(|o| !clips(o.segments.start(), o.append, &o.set)) {
            return 0;
        }
        let delta = self.seal(inline_max).map_or(0, |(_, delta)| delta);
        let clipped = |s: &mut Sealed| !s.committing && clips(s.data.start(), s.append, &s.set);
        while let Some(s) = self.sealed.pop_back_if(clipped) {
            s.cancelled.store(true, Ordering::Release);
            self.parked.insert(0, s);
        }
        delta
    }
    /// Puts the batches back that were taken out. Returns their numbers; the caller has to start them again.
    pub fn unpark(&mut self) -> Vec<u64> {
        let back = std::mem::take(&mut self.parked);
        let numbers = back.iter().map(|s| s.seq).collect();
        self.sealed.extend(back.into_iter().map(|s| Sealed { cancelled: Arc::default(), ..s }));
        numbers
    }
    pub fn overlay(&self, from: u64, to: u64) -> Overlay {
        let mut pieces = Vec::new();
        for s in &self.sealed {
            s.data.overlay(from, to, &mut pieces);
        }
        if let Some(o) = &self.open {
            o.segments.overlay(from, to, &mut pieces);
        }
        let sealed = self.sealed.iter().map(|s| (s.append, s.data.start(), s.data.end()));
        let open = self.open.iter().map(|o| (o.append, o.segments.start(), o.segments.end()));
        let (mut end, mut has_appends) = (0, false);
        for (append, _, batch_end) in sealed.chain(open).filter(|(append, start, _)| !append || *start < to) {
            (end, has_appends) = (end.max(batch_end), has_appends || append);
        }
        Overlay { pieces, end, behind: self.behind(), has_appends }
    }
    /// Where the file is taken to end for what was appended and comes next. 0 = something else comes next.
    pub fn behind(&self) -> u64 {
        match (self.sealed.front(), &self.open) {
            (Some(s), _) if s.append => s.data.start(),
            (None, Some(o)) if o.append => o.segments.start(),
            _ => 0,
        }
    }
    /// Begins an append that waits in no queue.
    pub fn begin_aside(&mut self) {
        self.aside += 1;
    }
    /// Ends it. `size`: of the file afterwards, if it was done.
    pub fn end_aside(&mut self, size: Option<u64>) {
        self.aside -= 1;
        self.aside_to = self.next_seq + 1; // the open batch will have the next number
        // An earlier reply may come later.
        if let Some(size) = size.filter(|size| *size > self.behind() && !self.is_committing()) {
            self.place_appends(size);
        }
    }
    /// The file has this size: if it is smaller than it was taken to be, what was appended comes behind that.
    pub fn close_gap(&mut self, size: u64) {
        if size < self.behind() && !self.is_committing() {
            self.place_appends(size);
        }
    }
    /// Whether a commit is in flight: only its reply shows where the file ends.
    fn is_committing(&self) -> bool {
        self.sealed.iter().any(|s| s.committing)
    }
    /// Whether such an append may have moved the batches that were just committed: then that is no sign of others.
    pub fn went_aside(&self) -> bool {
        self.aside > 0 || self.done_to() <= self.aside_to
    }
    /// The file has this size, and what was appended and is not committed yet comes behind that.
    pub fn place_appends(&mut self, size: u64) {
        let mut end = size;
        for s in &mut self.sealed {
            if s.append && s.data.start() != end {
                s.data = Arc::new(s.data.moved_to(end));
            }
            end = end.max(s.data.end());
        }
        if let Some(o) = self.open.as_mut().filter(|o| o.append) {
            o.segments.move_to(end);
        }
    }
    pub fn end(&self) -> u64 {
        let open = self.open.as_ref().map_or(0, |o| o.segments.end());
        self.sealed.iter().map(|s| s.data.end()).max().unwrap_or(0).max(open)
    }
    pub fn dirty_attr(&self) -> Option<DirtyAttr> {
        let mtime = match (&self.open, self.sealed.back()) {
            (Some(o), _) => o.mtime,
            (None, Some(s)) => s.mtime,
            (None, None) => return None,
        };
        let set = self.waiting_set();
        let mut dirty = DirtyAttr { size: self.end(), mtime, bytes: 0, kill_priv: false, appends: false, set };
        let open = self.open.iter().map(|o| (o.segments.bytes(), o.kill_priv, o.append));
        let sealed = self.sealed.iter().map(|s| (s.data.bytes, s.kill_priv, s.append));
        for (bytes, kill_priv, append) in open.chain(sealed) {
            dirty.bytes += bytes;
            dirty.kill_priv |= kill_priv;
            dirty.appends |= append;
        }
        Some(dirty)
    }
    /// Attributes that wait for a commit. A later write has a later mtime.
    fn waiting_set(&self) -> Option<SetOnCommit> {
        let sealed = self.sealed.iter().map(|s| (s.mtime, s.set));
        let open = self.open.iter().map(|o| (o.mtime, o.set));
        sealed.chain(open).fold(None, |all: Option<SetOnCommit>, (mtime, set)| {
            let before = all.map(|all| SetOnCommit { mtime: all.mtime.filter(|_| mtime.is_none()), ..all });
            match (before, set) {
                (Some(before), Some(set)) => Some(before.then(set)),
                (before, set) => set.or(before),
            }
        })
    }
    /// Whether attributes wait for a commit.
    pub fn has_set(&self) -> bool {
        self.open.as_ref().is_some_and(|o| o.set.is_some()) || self.set_to() > 0
    }
    /// Number behind the last closed batch with attributes, 0 = there is none.
    pub fn set_to(&self) -> u64 {
        self.sealed.iter().rev().find(|s| s.set.is_some()).map_or(0, |s| s.seq + 1)
    }
    /// Drops the mtimes of batches below this number, unless their commit is on its way. Returns true when one of those
    /// has an mtime.
    pub fn drop_mtimes(&mut self, below: u64) -> bool {
        let mut busy = false;
        for s in self.sealed.iter_mut().chain(&mut self.parked).filter(|s| s.seq < below) {
            if s.committing {
                busy |= s.mtime.is_some();
            } else {
                s.mtime = None;
            }
        }
        busy
    }
    /// Every record that this queue needs, and whether the mtime of its batch was dropped.
    pub fn places(&mut self) -> impl Iterator<Item = (&mut RecordPlace, bool)> {
        let open = self.open.iter_mut().flat_map(|o| {
            let dropped = o.mtime.is_none();
            o.logged.places.iter_mut().map(move |p| (p, dropped))
        });
        let sealed = self.sealed.iter_mut().chain(&mut self.parked).flat_map(|s| {
            let dropped = s.mtime.is_none();
            s.logged.places.iter_mut().map(move |p| (p, dropped))
        });
        let intents = self.resend.iter_mut().filter_map(|s| s.place.as_mut()).chain(self.intent.as_mut());
        open.chain(sealed).chain(intents.map(|p| (p, false)))
    }
    /// Starts an attempt.
    pub fn begin_attempt(&mut self) -> Attempt {
        self.attempts += 1;
        Attempt { number: self.attempts, kicks: self.kicks }
    }
}
