//! What goes to the journal, and the room in it.

use super::{
    Replay, WriteContext,
    backlog::Backlog,
    file::{File, QueueGuard, Sending, Stamp, recording},
    segments::COPY_MAX,
};
use crate::{
    journal::{
        AT_END, AppendError, Baseline, Class, Fingerprint, Journal, OpOutcome, Record, RecordKind, RecordPlace,
        Recovered, ReplayStats, encode_commit, encode_set,
    },
    pace::until,
    sums::BlockSums,
};
use bytes::Bytes;
use fusefs_types::{FsError, Ino, Time, limits, ops::SetOnCommit};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};
use tokio::{sync::Notify, time::Instant};

/// Waits for room between two log lines.
const LOG_EVERY: u64 = 1024;
/// How long a journal whose disk failed is kept for the sake of write-behind operations. Writers wait meanwhile, and
/// what the partitions refuse is never released.
const WRITE_BEHIND_TIMEOUT: Duration = Duration::from_secs(10);

/// What becomes of a write before it is acknowledged. A journal goes from one to the next, and never back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum JournalMode {
    /// It is recorded.
    Recording,
    /// The disk failed: it waits until everything that was acknowledged before is committed.
    Draining,
    /// It is committed.
    Synchronous,
}

/// A [`JournalMode`] that threads share.
struct SharedMode(AtomicU8);

impl SharedMode {
    fn get(&self) -> JournalMode {
        match self.0.load(Ordering::Acquire) {
            m if m == JournalMode::Recording as u8 => JournalMode::Recording,
            m if m == JournalMode::Draining as u8 => JournalMode::Draining,
            _ => JournalMode::Synchronous,
        }
    }
    /// False = another mode than `from` was set, and stays.
    fn change(&self, from: JournalMode, to: JournalMode) -> bool {
        self.0.compare_exchange(from as u8, to as u8, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}

/// The journal below a write log.
pub(super) struct Journaled {
    journal: Arc<Journal>,
    replayed: ReplayStats,
    payload_max: usize,
    mode: SharedMode,
    /// Writes that were in the journal at the start: (request, offset, bytes). Kept for good: a request that the kernel
    /// sent again may wait long before it gets here, and numbers never repeat in a connection.
    requests: HashSet<(u64, u64, u32)>,
    /// Requests of other kinds that were replied to.
    outcomes: Mutex<HashMap<u64, OpOutcome>>,
    /// The disk failed.
    broken: Notify,
}

impl Journaled {
    /// Also returns what has to come back into the queues.
    pub fn from_replay(replay: Replay) -> (Journaled, Recovered) {
        let Replay { journal, mut recovered, .. } = replay;
        let journaled = Journaled {
            payload_max: journal.payload_max(),
            journal,
            replayed: recovered.stats,
            mode: SharedMode(AtomicU8::new(JournalMode::Recording as u8)),
            requests: std::mem::take(&mut recovered.requests),
            outcomes: Mutex::new(std::mem::take(&mut recovered.outcomes)),
            broken: Notify::new(),
        };
        (journaled, recovered)
    }

    /// Records something that an application is told right afterwards. None = no room now, or the disk is slow or has
    /// failed.
    fn append(&self, record: Record, payload: &[u8], crc: u32, quickly: bool) -> Option<(u64, RecordPlace)> {
        match self.journal.append_data(record, payload, crc, quickly) {
            Ok(record) => {
                self.journal.look_at_room();
                Some(record)
            }
            Err(AppendError::Full | AppendError::Busy) => None,
            Err(AppendError::Broken(e)) => {
                self.degrade(&e);
                None
            }
        }
    }

    /// Whether records were copied. `stopped`: why some were not.
    fn has_copied(&self, stopped: Option<AppendError>) -> bool {
        if let Some(AppendError::Broken(e)) = &stopped {
            self.degrade(e);
        }
        stopped.is_none()
    }

    /// Leaves a journal whose disk failed: the log commits what was acknowledged, and then ends the journal
    /// ([`Records::end`]). From then on writes are synchronous; until then writers wait.
    fn degrade(&self, error: &std::io::Error) {
        if !self.mode.change(JournalMode::Recording, JournalMode::Draining) {
            return;
        }
        self.journal.stats().degraded.store(1, Ordering::Relaxed);
        tracing::warn!(
            %error,
            "the journal's disk failed: writes are committed before they are acknowledged from now on"
        );
        self.broken.notify_one();
    }
}

/// Records of a write log. Without a journal there are none.
pub(super) struct Records {
    journaled: Option<Journaled>,
    backlog: Arc<Backlog>,
}

impl Records {
    /// Writers that wait for room in the journal wait for `backlog`.
    pub fn new(journaled: Option<Journaled>, backlog: Arc<Backlog>) -> Records {
        Records { journaled, backlog }
    }

    /// The journal, None = acknowledged writes are in memory only.
    pub fn journal(&self) -> Option<&Arc<Journal>> {
        self.journaled.as_ref().map(|j| &j.journal)
    }

    /// What came back from the journal.
    pub fn replayed(&self) -> ReplayStats {
        self.journaled.as_ref().map(|j| j.replayed).unwrap_or_default()
    }

    /// Most bytes of one record of a write.
    pub fn part_max(&self) -> usize {
        let most = limits::OBJECT_BYTES_MAX;
        self.journaled.as_ref().map_or(most, |j| j.payload_max.min(most))
    }

    /// Whether the journal is running out of room.
    pub fn is_short(&self) -> bool {
        self.journaled.as_ref().is_some_and(|j| j.journal.is_short())
    }

    /// Whether this very write is in the journal of an earlier client process.
    pub fn has_write(&self, offset: u64, data: &Bytes, cx: &WriteContext) -> bool {
        let Some(j) = self.journaled.as_ref().filter(|_| cx.resent && cx.unique != 0) else { return false };
        let offset = if cx.append { AT_END } else { offset };
        let known = j.requests.contains(&(cx.unique, offset, data.len() as u32));
        if known {
            j.journal.stats().deduped.fetch_add(1, Ordering::Relaxed);
        }
        known
    }

    /// How an operation ended that an earlier client process did for the same kernel request.
    pub fn outcome_of(&self, cx: &WriteContext) -> Option<OpOutcome> {
        let j = self.journaled.as_ref().filter(|_| cx.resent && cx.unique != 0)?;
        j.outcomes.lock().get(&cx.unique).copied()
    }

    /// Notes how the operation of a kernel request ended.
    pub fn note_outcome(&self, unique: u64, outcome: OpOutcome) {
        if let Some(j) = self.journaled.as_ref().filter(|_| unique != 0) {
            j.outcomes.lock().insert(unique, outcome);
        }
    }

    /// Writes must be committed before they are acknowledged.
    pub fn is_synchronous(&self) -> bool {
        self.journaled.as_ref().is_some_and(|j| j.mode.get() != JournalMode::Recording)
    }

    /// Whether everything that is acknowledged now is in a journal.
    pub fn is_recording(&self) -> bool {
        self.journaled.as_ref().is_some_and(|j| j.mode.get() == JournalMode::Recording)
    }

    /// A write of this length must wait for the journal.
    pub fn is_full(&self, len: usize) -> bool {
        self.journaled.as_ref().is_some_and(|j| match j.mode.get() {
            JournalMode::Recording => !j.journal.has_room(len),
            JournalMode::Draining => true,
            JournalMode::Synchronous => false,
        })
    }

    /// Whether the disk was slow a moment ago: then a thread that reads the kernel's requests must not write.
    pub fn is_slow(&self) -> bool {
        self.journaled.as_ref().is_some_and(|j| j.journal.is_slow())
    }

    /// Notes that a thread had to wait for a queue, whose owner waits for the disk.
    pub fn beware(&self) {
        if let Some(j) = &self.journaled {
            j.journal.beware();
        }
    }

    /// To be awaited before work that may wait for the disk. A thread that reads the kernel's requests may make the
    /// first poll: while the disk may hang, the runtime makes the next one.
    pub async fn leave_reader(&self) {
        if self.journaled.as_ref().is_some_and(|j| j.journal.may_hang()) {
            tokio::task::yield_now().await;
        }
    }

    /// Notes that a writer waits for room in the journal; `first`: it has just begun to wait.
    pub fn want_room(&self, first: bool) {
        let Some(j) = &self.journaled else { return };
        j.journal.want_room();
        let waits = &j.journal.stats().full_waits;
        // One line for the first waiter and then now and then: with many writers there are many waits.
        if first && waits.fetch_add(1, Ordering::Relaxed).is_multiple_of(LOG_EVERY) {
            let (free, dirty) = (j.journal.free_segments(), self.backlog.bytes());
            tracing::warn!(free, dirty, "the journal is full: writers wait for commits");
        }
    }

    /// Records a write; called with the queue locked, so that the order of records is the order of the queue. None =
    /// no room now, or the disk is slow and the caller must not wait (`quickly`).
    pub fn write(
        &self,
        ino: Ino,
        offset: u64,
        data: &Bytes,
        cx: &WriteContext,
        mtime: Time,
        quickly: bool,
    ) -> Option<Stamp> {
        let written = Some(mtime).filter(|_| !cx.is_mapped);
        let stamp = Stamp { mtime: Some(mtime), written, record: None, sums: BlockSums::default() };
        let Some(j) = &self.journaled else { return Some(stamp) };
        match j.mode.get() {
            JournalMode::Recording => {}
            JournalMode::Draining => return None,
            JournalMode::Synchronous => return Some(stamp),
        }
        let &WriteContext { trunc_seq, kill_priv, unique, change: known, append, .. } = cx;
        let write =
            RecordKind::Write { offset, unique, trunc_seq, known, mtime: stamp.mtime, written, kill_priv, append };
        let record = Record { fingerprint: cx.fingerprint, ..Record::new(ino, write) };
        // Smaller writes are copied together, and their object has other blocks.
        let (sums, crc) = match data.len() > COPY_MAX {
            true => BlockSums::of(data),
            false => (BlockSums::default(), crate::sums::crc(data)),
        };
        let record = j.append(record, data, crc, quickly)?;
        Some(Stamp { record: Some(record), sums, ..stamp })
    }

    /// Records attributes that were set behind uncommitted bytes; called with the queue locked, as [`Records::write`].
    /// None = there is no journal that could have them now.
    pub fn set(&self, ino: Ino, set: &SetOnCommit, unique: u64) -> Option<(u64, RecordPlace)> {
        let j = self.journaled.as_ref().filter(|j| j.mode.get() == JournalMode::Recording)?;
        let payload = encode_set(set);
        j.append(Record::new(ino, RecordKind::Attributes { unique }), &payload, crc32c::crc32c(&payload), true)
    }

    /// Records that a commit is about to be sent. Waits for room. Records nothing when the disk has failed: replies are
    /// not recorded then, and the next client must not find two commits of a file without a reply.
    pub async fn intent(&self, file: &File, sending: &mut Sending) {
        let Some(j) = &self.journaled else { return };
        let payload = encode_commit(&sending.file);
        let Sending { number, covers, unique, append, .. } = *sending;
        let record = Record::new(file.ino, RecordKind::Intent { number, covers, unique, append });
        loop {
            let room = self.backlog.room();
            if j.mode.get() != JournalMode::Recording || self.backlog.is_fenced() {
                return;
            }
            let appended = {
                let append = || j.journal.append(Class::Intent, record, &payload);
                let (mut st, appended) = recording(file.state.lock(), append);
                if let Ok((lsn, place)) = &appended {
                    (sending.place, st.intent) = (Some(*place), Some(*place));
                    if sending.covers == 0 {
                        sending.covers = *lsn; // it covers no batch, and comes behind all older records
                    }
                }
                appended
            };
            match appended {
                Ok(_) => return,
                Err(AppendError::Full | AppendError::Busy) => {
                    j.journal.want_room();
                    room.await;
                }
                Err(AppendError::Broken(e)) => return j.degrade(&e),
            }
        }
    }

    /// Records the reply to a commit, with the queue locked and before its batches leave it: a copy of a record never
    /// follows what settled it. `reply`: the version of the inode afterwards. False = the client must not acknowledge
    /// it. The queue comes back locked.
    pub fn reply<'a>(
        &self,
        mut st: QueueGuard<'a>,
        ino: Ino,
        s: &Sending,
        reply: Result<Baseline, FsError>,
    ) -> (QueueGuard<'a>, bool) {
        st.known = st.known.max(reply.unwrap_or_default());
        let intent = st.intent.take();
        let (Some(j), Some(place)) = (&self.journaled, intent) else { return (st, s.place.is_none()) };
        if j.mode.get() == JournalMode::Synchronous {
            return (st, false); // what is in the journal is void; the stored reply goes with the session
        }
        let (number, covers, unique) = (s.number, s.covers, s.unique);
        let done = RecordKind::Done { number, covers, unique, reply: reply.map(|after| after.version) };
        recording(st, || {
            let recorded = self.close_with(ino, done, reply.unwrap_or_default().fingerprint)
                && (reply != Err(FsError::NotFound) || self.close(ino, RecordKind::Lost));
            if recorded {
                self.release(&[place]);
            }
            recorded
        })
    }

    /// Records something that settles older records. False = the disk failed.
    pub fn close(&self, ino: Ino, kind: RecordKind) -> bool {
        self.close_with(ino, kind, Fingerprint::default())
    }

    /// As [`Records::close`], for a record with a fingerprint.
    pub fn close_with(&self, ino: Ino, kind: RecordKind, fingerprint: Fingerprint) -> bool {
        let recording = |j: &&Journaled| j.mode.get() == JournalMode::Recording;
        let Some(j) = self.journaled.as_ref().filter(recording) else { return false };
        match j.journal.append_closing(Record { fingerprint, ..Record::new(ino, kind) }) {
            Ok(()) => true,
            Err(e) => {
                let e = match e {
                    AppendError::Broken(e) => e,
                    AppendError::Full | AppendError::Busy => {
                        j.journal.close(); // also for write-behind operations
                        std::io::Error::other("the reserve is used up")
                    }
                };
                j.degrade(&e);
                false
            }
        }
    }

    /// Notes that these records are not needed any more.
    pub fn release(&self, places: &[RecordPlace]) {
        let Some(j) = &self.journaled else { return };
        if j.journal.release(places) {
            self.backlog.wake_writers();
            j.journal.look_at_room();
        }
    }

    /// Frees the records of write-behind operations that are not needed any more, for as long as it is polled.
    pub async fn settle_write_behind(&self) {
        let Some(j) = &self.journaled else { return };
        loop {
            j.journal.write_behind_released().await;
            if let Err(error) = j.journal.settle_write_behind() {
                j.degrade(&error);
            }
            self.backlog.wake_writers();
            j.journal.look_at_room();
        }
    }

    /// Waits until the write-behind operations in the journal are not needed any more, but not for ever.
    pub async fn write_behind_settled(&self) {
        let Some(j) = &self.journaled else { return };
        let patience = Instant::now() + WRITE_BEHIND_TIMEOUT;
        loop {
            let room = self.backlog.room();
            let left = j.journal.write_behind_left();
            if left == 0 {
                return;
            }
            if until(Some(patience), room).await.is_none() {
                tracing::warn!(left, "operations that no partition has confirmed have no journal any more");
                return;
            }
        }
    }

    /// Counts a commit of an earlier client process that is sent again.
    pub fn count_resent(&self) {
        if let Some(j) = &self.journaled {
            j.journal.stats().resent.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until room in the journal is short.
    pub async fn short(&self) {
        let Some(j) = &self.journaled else { return std::future::pending().await };
        loop {
            j.journal.room_wanted().await;
            if j.journal.is_short() {
                return;
            }
        }
    }

    /// While room is short, copies what pins the oldest segment to the end, if that makes room.
    pub async fn copy_old(&self, files: &[Arc<File>]) {
        let Some(j) = &self.journaled else { return };
        let mut first = true;
        while j.mode.get() == JournalMode::Recording
            && j.journal.is_short()
            && let Some(seq) = j.journal.worth_copying()
        {
            let before = j.journal.free_segments();
            // Later segments may have records of files that are newer than `files`.
            if self.empty_segment(j, files, seq) && std::mem::take(&mut first) {
                j.journal.set_emptied(seq);
            }
            self.backlog.wake_writers();
            if j.journal.worth_copying() == Some(seq) || j.journal.free_segments() < before {
                break; // nothing gained now
            }
            tokio::task::yield_now().await;
        }
    }

    /// Copies the live records of a segment to the end. False = there was no room for all.
    fn empty_segment(&self, j: &Journaled, files: &[Arc<File>], seq: u64) -> bool {
        for file in files {
            let mut st = file.state.lock();
            let old = st.places().filter(|(p, _)| p.seq == seq).map(|(p, drop_mtime)| (*p, drop_mtime));
            let old: Vec<(RecordPlace, bool)> = old.collect();
            if old.is_empty() {
                continue;
            }
            let (version, truncated_to) = (st.known, st.truncated_to);
            let (mut st, (new, stopped)) = recording(st, || copy_records(&j.journal, &old, version, truncated_to));
            st.places().filter(|(p, _)| p.seq == seq).zip(new).for_each(|((place, _), new)| *place = new);
            drop(st);
            if !j.has_copied(stopped) {
                return false;
            }
        }
        j.has_copied(j.journal.copy_write_behind(seq).err())
    }

    /// Waits until the journal's disk has failed.
    pub async fn broken(&self) {
        match &self.journaled {
            Some(j) => j.broken.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Ends a journal whose disk failed, when what it has is committed: nothing of it comes back, and writes are
    /// synchronous from now on.
    pub fn end(&self) {
        let Some(j) = &self.journaled else { return };
        if let Err(error) = j.journal.make_void() {
            tracing::error!(
                %error,
                "the journal could not be made void: after a crash of this client it must be discarded"
            );
        }
        j.mode.change(JournalMode::Draining, JournalMode::Synchronous);
        self.backlog.wake_writers();
    }
}

/// Copies records to the end of the journal, without their mtimes where these were dropped. Returns the new places, and
/// why it stopped before the last record. A copy may outlive the record of a truncation, so writes up to `truncated_to`
/// lose the time that would let them pass it.
fn copy_records(
    journal: &Journal,
    old: &[(RecordPlace, bool)],
    version: Baseline,
    truncated_to: u64,
) -> (Vec<RecordPlace>, Option<AppendError>) {
    let mut new = Vec::with_capacity(old.len());
    for (place, drop_mtime) in old {
        let change = |r: &mut Record| {
            if let RecordKind::Write { mtime, known, written, .. } = &mut r.kind {
                *written = written.filter(|_| r.lsn > truncated_to);
                let newest = version.max(Baseline { version: *known, fingerprint: r.fingerprint });
                (*mtime, *known, r.fingerprint) = (mtime.filter(|_| !*drop_mtime), newest.version, newest.fingerprint);
            }
        };
        match journal.copy(place, change) {
            Ok(copy) => new.push(copy),
            Err(stopped) => return (new, Some(stopped)),
        }
        journal.release(&[*place]);
    }
    (new, None)
}
