//! The committer: takes everything queued, writes it as one batch, syncs once, wakes waiting callers, reclaims.

use super::{
    LogCore, LogShared, LogStopped,
    format::{self, Mark, RecordKind},
    segments,
};
use crate::{
    api::SYNC_ENDS,
    codec,
    disk::{DiskFile, full, lost, simulated_sync},
    hard_state::{self, ReplicaKey},
    raft::LogEntry,
};
use std::{io, ops::Deref, sync::Arc, time::Duration};
use tokio::{sync::oneshot, time::Instant};

/// Segments kept beside twice the live data before the oldest one is rewritten.
const SPARE_SEGMENTS: u64 = 2;
/// One batch has copies of this part of a segment, 1 MiB of the usual 64, for each segment that there is too many.
const SLICES: u64 = 64;
/// To read back a short entry takes as long as so many bytes.
const READ_BYTES: u64 = 1 << 10;
/// The time of one sync is averaged over about so many.
const SYNCS_AVERAGED: u32 = 8;
/// Room for the records of one batch at first. A few short commands fit.
const BATCH_ROOM: usize = 4 << 10;
/// The buffer of a batch is used again unless it has grown beyond this.
const BATCH_ROOM_KEPT: usize = 1 << 20;
/// A full disk is tried again this often.
const FULL_RETRY: Duration = Duration::from_millis(200);

/// A record that waits for the committer.
pub(crate) struct Queued {
    key: ReplicaKey,
    /// Entry index; `None` = state or truncation.
    index: Option<u64>,
    is_state: bool,
    /// Its slot has the expected place.
    is_placed: bool,
    /// Behind the beginning of the batch.
    offset: usize,
    len: u32,
    lsn: u64,
}

#[derive(Default)]
pub(crate) struct Pending {
    /// The batch as it is written, without its header, whose place is free. Empty: there is no record.
    buf: Vec<u8>,
    records: Vec<Queued>,
    /// Where the batch will be unless a segment is full by then. The slots of appended entries say so from the start:
    /// the committer would wait for the cache lines of each group to tell them.
    expected: Mark,
    /// Bytes of these entries that the expected segment does not count as live yet ([`LogCore::book`]).
    unbooked: u64,
}

impl Pending {
    pub(super) fn bytes(&self) -> usize {
        self.buf.len()
    }

    /// Where records are appended.
    fn room(&mut self) -> &mut Vec<u8> {
        if self.buf.is_empty() {
            self.buf.reserve(BATCH_ROOM);
            self.buf.resize(format::BATCH_HEADER, 0);
        }
        &mut self.buf
    }

    /// Queues an entry that is new in the log; returns its expected place and length.
    fn push_entry(&mut self, lsn: u64, key: ReplicaKey, entry: &LogEntry) -> (Mark, u32) {
        let batch = self.room();
        let offset = batch.len();
        let len = format::put_record(batch, RecordKind::Entry, key, |out| codec::put_entry(out, entry));
        let index = Some(entry.log_id.index);
        self.records.push(Queued { key, index, is_state: false, is_placed: true, offset, len, lsn });
        self.unbooked += u64::from(len);
        (self.expected.plus(offset), len)
    }

    /// Queues any other record, which gets the sequence number `lsn`.
    fn push(
        &mut self,
        lsn: u64,
        kind: RecordKind,
        key: ReplicaKey,
        index: Option<u64>,
        body: impl FnOnce(&mut Vec<u8>),
    ) {
        let batch = self.room();
        let offset = batch.len();
        let len = format::put_record(batch, kind, key, body);
        let is_state = kind == RecordKind::State;
        self.records.push(Queued { key, index, is_state, is_placed: false, offset, len, lsn });
    }

    /// Writes the whole batch at this place, and so many zeroes behind it.
    fn write(&mut self, seed: u32, file: &dyn DiskFile, at: Mark, zeroes: usize) -> io::Result<()> {
        for record in &self.records {
            format::seal(seed, &mut self.buf[record.offset..][..record.len as usize]);
        }
        let batch = self.room();
        let header = format::batch_header(seed, at, at, &batch[format::BATCH_HEADER..]);
        batch[..format::BATCH_HEADER].copy_from_slice(&header);
        let len = batch.len();
        batch.resize(len + zeroes, 0);
        let written = file.write_at(at.offset, batch);
        batch.truncate(len);
        written
    }

    fn emptied(mut self) -> Pending {
        self.buf.clear();
        self.records.clear();
        if self.buf.capacity() > BATCH_ROOM_KEPT { Pending::default() } else { self }
    }
}

/// One batch on its way.
pub(crate) struct Work {
    batch: Pending,
    last_lsn: u64,
}

impl LogCore {
    /// Encodes one record into the next batch; returns its sequence number.
    pub(crate) fn record(
        &mut self,
        kind: RecordKind,
        key: ReplicaKey,
        index: Option<u64>,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> u64 {
        let lsn = self.next_lsn;
        self.next_lsn += 1;
        self.pending.push(lsn, kind, key, index, body);
        self.stats.appends += 1;
        lsn
    }

    /// Queues consecutive entries of a replica; returns the sequence number of the last one.
    pub(crate) fn append(
        &mut self,
        key: ReplicaKey,
        entries: impl Iterator<Item = LogEntry>,
    ) -> Result<u64, LogStopped> {
        let (mut lsn, mut entries) = (self.next_lsn, entries.peekable());
        let Some(first) = entries.peek().map(|entry| entry.log_id.index) else { return Ok(lsn) };
        let group = self.groups.entry(key).or_default();
        for entry in entries {
            if group.next_index().is_some_and(|next| next != entry.log_id.index) {
                return Err(LogStopped(format!("entry {} does not continue the log", entry.log_id)));
            }
            lsn = self.next_lsn;
            self.next_lsn += 1;
            let place = self.pending.push_entry(lsn, key, &entry);
            let size = codec::entry_bytes(&entry);
            self.stats.appends += 1;
            self.cached_bytes += size;
            group.push(entry, lsn, size, place);
        }
        group.forget_flushed(self.flushed_lsn);
        group.unflushed.push_back((lsn, first));
        Ok(lsn)
    }

    /// Queues the hard state of a replica.
    pub(crate) fn record_state(&mut self, key: ReplicaKey) -> u64 {
        let Some(group) = self.groups.get(&key) else { return 0 };
        let state = group.state.clone();
        let lsn = self.record(RecordKind::State, key, None, |out| hard_state::put_state(out, &state));
        if let Some(group) = self.groups.get_mut(&key) {
            group.state_lsn = lsn;
        }
        lsn
    }

    /// Counts the entries that were appended as live. That must come before any of them dies.
    pub(super) fn book(&mut self) {
        self.segments.live(self.pending.expected.segment, std::mem::take(&mut self.pending.unbooked));
    }

    fn take(&mut self) -> Option<Work> {
        if self.pending.records.is_empty() {
            return None;
        }
        self.book();
        self.busy = Some(Instant::now());
        let batch = std::mem::replace(&mut self.pending, std::mem::take(&mut self.unused));
        self.pending.expected = self.segments.end.behind(batch.bytes());
        Some(Work { batch, last_lsn: self.next_lsn - 1 })
    }

    /// Notes where the records of a durable batch are; returns the callers that may go on.
    fn finish(&mut self, work: Work, at: Mark) -> Vec<oneshot::Sender<()>> {
        for q in work.batch.records.iter().filter(|q| !q.is_placed || at != work.batch.expected) {
            self.place(q, at.plus(q.offset));
        }
        self.segments.end = at.behind(work.batch.bytes());
        self.flushed_lsn = work.last_lsn;
        let took = self.busy.take().map_or(Duration::ZERO, |since| since.elapsed());
        self.synced = Some(Instant::now());
        // A single long one, such as the end of a hang, makes no slow disk: the average is at most the longer of the
        // last two.
        let average = (self.sync * (SYNCS_AVERAGED - 1) + took) / SYNCS_AVERAGED;
        self.sync = average.min(took.max(self.last_sync));
        self.last_sync = took;
        self.stats.bytes += work.batch.bytes() as u64;
        self.stats.fsyncs += 1;
        self.stats.sync_time += took;
        for ((_, end), count) in SYNC_ENDS.iter().zip(&mut self.stats.syncs) {
            *count += u64::from(took <= *end);
        }
        self.stats.segments = self.segments.count();
        self.unused = work.batch.emptied();
        let mut due = Vec::with_capacity(self.waiters.len());
        due.extend(self.waiters.extract_if(.., |(lsn, _)| *lsn <= work.last_lsn).map(|(_, tx)| tx));
        due
    }

    fn place(&mut self, q: &Queued, at: Mark) {
        // If a newer record has superseded this one meanwhile, it is queued by now.
        let lsn = self.next_lsn - 1;
        let Some(group) = self.groups.get_mut(&q.key) else { return };
        let old = if q.is_state && group.state_lsn == q.lsn {
            group.state_at.replace((at.segment, q.len))
        } else if let Some(slot) = q.index.and_then(|i| group.slot_mut(i)).filter(|s| s.lsn == q.lsn) {
            slot.place(at, q.len).map(|(mark, len)| (mark.segment, len))
        } else {
            return self.segments.dead(at.segment, 0, lsn);
        };
        self.segments.live(at.segment, q.len.into());
        if let Some((segment, len)) = old {
            self.segments.dead(segment, len, lsn);
        }
    }

    /// Queues copies of what is still live in the oldest segment when the log is mostly dead (stragglers of idle
    /// groups must not pin disk space). One slice for each batch: all groups wait for this lock, and for that batch.
    fn rewrite_oldest(&mut self, seed: u32, segment_bytes: u64) {
        let live: u64 = self.segments.all.values().map(|s| s.live).sum();
        let enough = SPARE_SEGMENTS + 2 * live.div_ceil(segment_bytes.max(1));
        let Some(oldest) = self.segments.first() else { return };
        if self.segments.count() <= enough || oldest == self.segments.end.segment || self.closing {
            return;
        }
        let from = self.rewritten.take().filter(|(segment, ..)| *segment == oldest).map(|(_, key, index)| (key, index));
        let keys = self.groups.keys().copied().filter(|key| from.is_none_or(|(first, _)| *key >= first));
        // Slices grow while the log grows faster than they free it.
        let mut room = segment_bytes / SLICES * (self.segments.count() - enough).min(SLICES);
        for key in keys.collect::<Vec<ReplicaKey>>() {
            let first = from.filter(|(of, _)| *of == key).map_or(0, |(_, index)| index);
            if let Some(next) = self.rewrite(seed, (oldest, key, first), &mut room) {
                self.rewritten = Some((oldest, key, next));
                return;
            }
        }
    }

    /// Queues copies of what a replica has in a segment, from the index `first` on. Some: `room` is used up before this
    /// index.
    fn rewrite(&mut self, seed: u32, (segment, key, first): (u64, ReplicaKey, u64), room: &mut u64) -> Option<u64> {
        let group = self.groups.get(&key).filter(|g| !g.damaged)?;
        let state_here = group.state_at.is_some_and(|(at, _)| at == segment);
        let (mut entries, mut next) = (Vec::new(), None);
        let done = usize::try_from(first.saturating_sub(group.first)).unwrap_or(usize::MAX);
        for (i, slot) in group.slots.iter().enumerate().skip(done) {
            let Some((_, len)) = slot.at().filter(|(mark, _)| mark.segment == segment) else { continue };
            let index = group.first + i as u64;
            if *room == 0 {
                next = Some(index);
                break;
            }
            *room = room.saturating_sub(u64::from(len).max(READ_BYTES));
            entries.extend(group.collect(index, index + 1, usize::MAX, &self.segments));
        }
        let loaded: io::Result<Vec<_>> = entries.into_iter().map(|fetch| fetch.load(seed, key)).collect();
        if state_here {
            self.record_state(key);
        }
        let entries = match loaded {
            Ok(entries) => entries,
            Err(e) => {
                // The host rebuilds a damaged replica, and then nothing of it is live here. Other errors may pass.
                self.groups.entry(key).or_default().damaged |= lost(&e);
                return None;
            }
        };
        for entry in entries {
            let index = entry.log_id.index;
            let lsn = self.record(RecordKind::Entry, key, Some(index), |out| codec::put_entry(out, &entry));
            if let Some(slot) = self.groups.get_mut(&key).and_then(|g| g.slot_mut(index)) {
                slot.lsn = lsn;
            }
        }
        next
    }

    /// Oldest segments in which nothing is live, never the active one.
    fn reclaimable(&self) -> Vec<u64> {
        let (active, flushed) = (self.segments.end.segment, self.flushed_lsn);
        let gone = |n: u64, s: &segments::LogSegment| s.live == 0 && s.dead_lsn <= flushed && n != active;
        self.segments.all.iter().take_while(|(n, s)| gone(**n, s)).map(|(n, _)| *n).collect()
    }
}

impl LogShared {
    /// Writes one batch; returns where it is. [`LogShared::sync`] makes it durable.
    fn write(&self, work: &mut Work) -> io::Result<Mark> {
        let total = work.batch.room().len() as u64;
        if !self.inner.lock().segments.fits(total) {
            self.roll(total)?;
        }
        let (at, file, zeroed, zeroes) = {
            let mut inner = self.inner.lock();
            inner.segments.note_batch(total);
            let at = inner.segments.end;
            let Some(segment) = inner.segments.all.get(&at.segment) else {
                return Err(io::Error::other("no active segment"));
            };
            let zeroed = segment.zero_target(inner.segments.zeroed, at.offset + total, inner.segments.small_run);
            (at, Arc::clone(&segment.file), zeroed, zeroed.map_or(0, |target| target - (at.offset + total)))
        };
        work.batch.write(self.seed, file.as_ref(), at, usize::try_from(zeroes).unwrap_or(0))?;
        if let Some(zeroed) = zeroed {
            self.inner.lock().segments.zeroed = zeroed;
        }
        Ok(at)
    }

    pub(super) fn roll(&self, need: u64) -> io::Result<()> {
        let capacity = self.segment_bytes.max(format::SEGMENT_HEADER + need).next_multiple_of(8);
        let (end, first, spare) = {
            let mut inner = self.inner.lock();
            let spare = inner.segments.spare.take_if(|spare| spare.capacity == capacity);
            (inner.segments.end, inner.segments.first(), spare)
        };
        let (number, segment) = segments::create(self.disk.as_ref(), self.seed, (first, end), capacity, spare)?;
        let mut inner = self.inner.lock();
        inner.stats.recycled += u64::from(segment.origin == segments::SegmentOrigin::Recycled);
        inner.segments.all.insert(number, segment);
        inner.segments.end = Mark { segment: number, offset: format::SEGMENT_HEADER };
        inner.segments.zeroed = format::SEGMENT_HEADER;
        Ok(())
    }

    fn sync(&self, at: Mark) -> io::Result<()> {
        let file = self.inner.lock().segments.file(at.segment);
        file.ok_or_else(|| io::Error::other("no active segment"))?.sync()
    }

    fn done(&self, work: Work, at: Mark) -> io::Result<()> {
        let (due, gone) = {
            let mut inner = self.inner.lock();
            let due = inner.finish(work, at);
            (due, inner.reclaimable())
        };
        for tx in due {
            let _ = tx.send(());
        }
        match self.reclaim(&gone) {
            // Tried again after the next batch.
            Err(e) if full(&e) => {}
            other => other?,
        }
        self.inner.lock().rewrite_oldest(self.seed, self.segment_bytes);
        Ok(())
    }

    /// Notes whether the disk has room for the batch at hand.
    fn note_full(&self, is_full: bool) {
        let before = std::mem::replace(&mut self.inner.lock().full, is_full);
        match (before, is_full) {
            (false, true) => tracing::warn!("the disk of the log is full; waiting for space"),
            (true, false) => tracing::info!("the disk of the log has space again"),
            _ => {}
        }
    }

    /// Removes these segments. The last one becomes the spare if there is none.
    fn reclaim(&self, gone: &[u64]) -> io::Result<()> {
        let Some((last, older)) = gone.split_last() else { return Ok(()) };
        let active = self.inner.lock().segments.end.segment;
        segments::write_head(self.disk.as_ref(), self.seed, last + 1, active)?;
        for number in older {
            self.disk.remove(&segments::segment_name(*number))?;
        }
        // The files stay open until they are removed, so that another thread frees them.
        let (spare, _dead) = {
            let mut inner = self.inner.lock();
            let forgotten = inner.segments.forget(gone, self.segment_bytes.next_multiple_of(8));
            inner.stats.segments = inner.segments.count();
            forgotten
        };
        let name = segments::segment_name(*last);
        match spare.filter(|_| self.disk.rename(&name, segments::SPARE).is_ok()) {
            Some(spare) => self.inner.lock().segments.spare = Some(spare),
            None => self.disk.remove(&name)?,
        }
        self.disk.sync_dir("log")
    }

    /// The disk failed or the log is closed: no caller gets an OK any more (PROTOCOL 28: no retry).
    pub(super) fn stop(&self, why: String) {
        let mut inner = self.inner.lock();
        if inner.stopped.is_none() {
            inner.stopped = Some(why.clone());
            self.failed.send_replace(Some(why));
        }
        inner.waiters.clear();
    }
}

pub(crate) fn start(shared: &Arc<LogShared>) -> Result<(), LogStopped> {
    let shared = Arc::clone(shared);
    match shared.disk.simulated() {
        Some(_) => {
            tokio::spawn(task(shared));
        }
        None => {
            std::thread::Builder::new()
                .name("raft-log".into())
                .spawn(move || thread(&shared))
                .map_err(|e| LogStopped(format!("cannot start the committer: {e}")))?;
        }
    }
    Ok(())
}

impl From<LogStopped> for crate::api::HostError {
    fn from(e: LogStopped) -> Self {
        crate::api::HostError::Stopped(e.0)
    }
}

/// What the committer does next.
enum Next {
    Batch(Work),
    /// The last one: a mark after the last batch. Later damage to that batch is then recognised as damage.
    Close(Work),
    Abort,
    Wait,
}

fn next(inner: &mut LogCore) -> Next {
    if inner.aborted {
        return Next::Abort;
    }
    match inner.take() {
        Some(work) => Next::Batch(work),
        // Its number is taken while nothing waits: what is appended from now on is not written, and must not count.
        None if inner.closing => Next::Close(Work { batch: Pending::default(), last_lsn: inner.next_lsn - 1 }),
        None => Next::Wait,
    }
}

fn thread(shared: &LogShared) {
    loop {
        let (mut work, closing) = {
            let mut inner = shared.inner.lock();
            loop {
                match next(&mut inner) {
                    Next::Batch(work) => break (work, false),
                    Next::Close(work) => break (work, true),
                    Next::Abort => return,
                    Next::Wait => shared.condvar.wait(&mut inner),
                }
            }
        };
        let at = loop {
            match shared.write(&mut work) {
                Err(e) if full(&e) && !shared.inner.lock().closing => {
                    shared.note_full(true);
                    let mut inner = shared.inner.lock();
                    shared.condvar.wait_for(&mut inner, FULL_RETRY);
                }
                other => break other,
            }
        };
        shared.note_full(false);
        let result = at.and_then(|at| shared.sync(at).and_then(|()| shared.done(work, at)));
        if let Err(e) = result {
            tracing::error!("log disk failed: {e}; every group on it stops");
            return shared.stop(format!("log disk: {e}"));
        }
        if closing {
            return shared.stop("the host is shut down".into());
        }
    }
}

async fn task(shared: Arc<LogShared>) {
    loop {
        let step = next(&mut shared.inner.lock());
        let (mut work, closing) = match step {
            Next::Batch(work) => (work, false),
            Next::Close(work) => (work, true),
            Next::Abort => return,
            Next::Wait => {
                shared.notify.notified().await;
                continue;
            }
        };
        let at = loop {
            match shared.write(&mut work) {
                Err(e) if full(&e) && !shared.inner.lock().closing => {
                    shared.note_full(true);
                    tokio::time::sleep_until(Instant::now() + FULL_RETRY).await;
                }
                other => break other,
            }
        };
        shared.note_full(false);
        simulated_sync(shared.disk.as_ref()).await;
        let result = at.and_then(|at| shared.sync(at).and_then(|()| shared.done(work, at)));
        if let Err(e) = result {
            return shared.stop(format!("log disk: {e}"));
        }
        if closing {
            return shared.stop("the host is shut down".into());
        }
    }
}

/// What all handles of a log share. It goes with the last of them, and then the committer, which has no handle, ends.
pub(crate) struct Users(pub(super) Arc<LogShared>);

impl Deref for Users {
    type Target = LogShared;
    fn deref(&self) -> &LogShared {
        &self.0
    }
}

impl Drop for Users {
    fn drop(&mut self) {
        self.inner.lock().closing = true;
        self.condvar.notify_one();
        self.notify.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{disk::SimDisk, log::Log};
    use fusefs_types::{PartitionId, ReplicaId};

    #[test]
    fn what_is_appended_behind_the_last_batch_never_counts_as_durable() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let log = Log::open(Arc::new(SimDisk::new(Duration::ZERO)), 1, 1 << 20, true).unwrap();
            let key = ReplicaKey { group: PartitionId(1), replica: ReplicaId(1) };
            let written = log.update(key, |s| s.joined = true).unwrap();
            log.flushed(written).await.unwrap();
            // The committer is a task here, and does nothing before the next await.
            let mut inner = log.shared.inner.lock();
            inner.closing = true;
            let Next::Close(last) = next(&mut inner) else { panic!("there is nothing to write") };
            let late = inner.record_state(key);
            let end = inner.segments.end;
            inner.finish(last, end);
            assert!((written..late).contains(&inner.flushed_lsn), "{written}, {late}: {}", inner.flushed_lsn);
        });
    }
}
