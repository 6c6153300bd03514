//! Appending to the ring, and its space.
//!
//! Segments are used and freed strictly in order. That makes the rest simple: a record that settles others (Done,
//! Barrier, Lost) is always younger than they are, so it is never freed before them. When a slow inode pins a segment,
//! the client copies the live records to the end; copies keep their numbers, and order within an inode is by number.

use super::{
    Journal, JournalHeader, LOW_SEGMENTS, Record, RecordKind, Storage,
    format::{DATA_START, RECORD_HEADER, SEGMENT_AT, SegmentHeader, total},
};
use parking_lot::MutexGuard;
use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

/// Where a record lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordPlace {
    /// Segment.
    pub seq: u64,
    /// Byte in its file.
    pub at: u64,
    /// Bytes it takes.
    pub len: u64,
}

/// While writers or commits may wait for room, so many dead bytes are worth a copy of the oldest segment: this part of
/// a segment.
const WORTH_A_COPY: u64 = 8;
/// This part of a segment stays free of payloads, so that the live records of another one fit into it.
const COPY_SPARE: u64 = 24;

/// How deep into the reserve a record may go: so many free segments must stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// Bytes of an application.
    Data = 2,
    /// Without it nothing can be committed.
    Intent = 1,
    /// It settles others, or is a copy that makes room.
    Closing = 0,
}

/// Why nothing was appended.
#[derive(Debug)]
pub(crate) enum AppendError {
    /// No room for this class now.
    Full,
    /// The disk is slow, and the caller must not wait for it.
    Busy,
    /// The disk failed; nothing more can be appended.
    Broken(io::Error),
}

#[derive(Clone, Copy, Debug, Default)]
struct RingSegment {
    seq: u64,
    /// Bytes of records that are still needed.
    live: u64,
    /// Bytes used.
    end: u64,
}

pub(super) struct Ring {
    pub header: JournalHeader,
    /// By file.
    segments: Vec<RingSegment>,
    /// Files in use, oldest first; the last one takes records.
    order: VecDeque<usize>,
    free: VecDeque<usize>,
    /// Number of the newest record.
    lsn: u64,
    /// Intents of this process without a reply.
    unanswered: u64,
    /// See [`Journal::set_emptied`]; 0 = none.
    emptied: u64,
    /// Write-behind operations that are still needed, by the numbers of their records.
    pub write_behind: BTreeMap<u64, RecordPlace>,
    /// No appending: not recovered yet, or the disk failed.
    closed: bool,
}

impl Ring {
    pub fn new(header: JournalHeader) -> Ring {
        let segments = vec![RingSegment::default(); header.files as usize];
        let (order, free, write_behind) = (VecDeque::new(), VecDeque::new(), BTreeMap::new());
        Ring { header, segments, order, free, lsn: 0, unanswered: 0, emptied: 0, write_behind, closed: true }
    }
    pub fn last_lsn(&self) -> u64 {
        self.lsn
    }
    /// What a scan found: files in use with (seq, end), the number of the newest record.
    pub fn start(&mut self, used: &[(usize, u64, u64)], lsn: u64) {
        self.lsn = lsn;
        self.closed = false;
        self.order = used.iter().map(|u| u.0).collect();
        for (file, seq, end) in used {
            self.segments[*file] = RingSegment { seq: *seq, live: 0, end: *end };
        }
        self.free = (0..self.segments.len()).filter(|f| !self.order.contains(f)).collect();
    }
    fn segment(&mut self, seq: u64) -> Option<(usize, &mut RingSegment)> {
        let oldest = self.segments[*self.order.front()?].seq;
        let file = *self.order.get(usize::try_from(seq.checked_sub(oldest)?).ok()?)?;
        Some((file, &mut self.segments[file]))
    }
    /// A record is not needed any more.
    fn unpin(&mut self, place: &RecordPlace) {
        if let Some((_, segment)) = self.segment(place.seq) {
            segment.live = segment.live.saturating_sub(place.len);
        }
    }
    /// Forgets all write-behind operations, which are no longer needed.
    pub fn forget_write_behind(&mut self) {
        std::mem::take(&mut self.write_behind).values().for_each(|place| self.unpin(place));
    }
    /// The newest segment, if it takes `len` more bytes of this class. Application bytes stay out of a segment that was
    /// opened for an intent or a reply, and intents out of one that was opened for a copy: without room for these
    /// nothing would be freed. For the same reason the last intents leave room for the replies.
    fn newest(&self, class: Class, len: u64) -> Option<usize> {
        let last = class == Class::Intent && self.free.len() <= Class::Intent as usize;
        let replies = if last { (self.unanswered + 1) * total(0) } else { 0 };
        // A segment must fit into another one, in which replies arrive during the copy.
        let spare = if len > total(0) && !self.free.is_empty() { self.header.file_bytes / COPY_SPARE } else { 0 };
        let fits = self.free.len() >= self.reserve(class) && len + replies.max(spare) <= self.room();
        self.order.back().copied().filter(|_| fits)
    }
    /// Bytes that the newest segment still takes.
    fn room(&self) -> u64 {
        self.order.back().map_or(0, |f| self.header.file_bytes.saturating_sub(self.segments[*f].end))
    }
    /// Bytes of records that are not needed any more, in all used segments but the `but` newest ones.
    fn dead(&self, but: usize) -> u64 {
        let old = self.order.iter().rev().skip(but);
        old.map(|f| self.segments[*f].end.saturating_sub(DATA_START).saturating_sub(self.segments[*f].live)).sum()
    }
    /// Whether the oldest segment can be emptied by copies. Half a copy would free nothing, and use up the room for
    /// replies.
    fn can_empty(&self) -> bool {
        let Some(oldest) = self.order.front().map(|f| self.segments[*f]) else { return false };
        oldest.seq != self.emptied && (!self.free.is_empty() || oldest.live <= self.room())
    }
    /// Free segments that a record of this class must leave. Intents leave the last one to copies, if these are of use.
    fn reserve(&self, class: Class) -> usize {
        if class == Class::Intent && !self.order.is_empty() && !self.can_empty() { 0 } else { class as usize }
    }
    /// Largest payload of one record of an application: a segment holds a few of them.
    fn payload_max(&self) -> usize {
        let quarter = (self.header.file_bytes - DATA_START) / 4;
        usize::try_from(quarter).unwrap_or(usize::MAX).min(fusefs_types::limits::OBJECT_BYTES_MAX)
    }
    /// Counts the intents that wait for a reply. A copy does not count as a new intent.
    fn count_intent(&mut self, kind: &RecordKind) {
        match kind {
            RecordKind::Intent { .. } => self.unanswered += 1,
            // The reply may also be to an intent of an earlier client process.
            RecordKind::Done { .. } => self.unanswered = self.unanswered.saturating_sub(1),
            _ => {}
        }
    }
}

impl Journal {
    /// Appends a record; returns its number and place. Reserving the place and writing are one critical section, so
    /// that only the last record can be torn. A record with a number is a copy and keeps it.
    pub(crate) fn append(
        &self,
        class: Class,
        record: Record,
        payload: &[u8],
    ) -> Result<(u64, RecordPlace), AppendError> {
        self.append_to(|| Some(self.ring()), class, record, payload, crate::sums::crc(payload))
    }

    /// As [`Journal::append`] for bytes of an application, whose CRC32C is known. `quickly`: the thread reads the
    /// kernel's requests, so it gets Busy while another one waits for the disk.
    pub(crate) fn append_data(
        &self,
        record: Record,
        payload: &[u8],
        crc: u32,
        quickly: bool,
    ) -> Result<(u64, RecordPlace), AppendError> {
        let ring = || if quickly { self.ring_quickly() } else { Some(self.ring()) };
        self.append_to(ring, Class::Data, record, payload, crc)
    }

    fn append_to<'a>(
        &'a self,
        ring: impl FnOnce() -> Option<MutexGuard<'a, Ring>>,
        class: Class,
        mut record: Record,
        payload: &[u8],
        crc: u32,
    ) -> Result<(u64, RecordPlace), AppendError> {
        record.len = payload.len() as u32;
        record.crc = crc;
        let len = record.total();
        let mut ring = ring().ok_or(AppendError::Busy)?;
        if ring.closed {
            return Err(AppendError::Broken(io::Error::other("the journal takes no records")));
        }
        let file = match self.place(&mut ring, class, len) {
            Ok(file) => file,
            Err(AppendError::Broken(e)) => {
                ring.closed = true;
                return Err(AppendError::Broken(e));
            }
            full => return full.map(|_| (0, RecordPlace { seq: 0, at: 0, len: 0 })),
        };
        let copied = record.lsn != 0;
        if !copied {
            record.lsn = ring.lsn + 1;
        }
        if let RecordKind::Intent { covers, .. } = &mut record.kind
            && *covers == 0
        {
            *covers = record.lsn; // itself, so that the reply to a later commit settles it, too
        }
        let RingSegment { seq, end: at, .. } = ring.segments[file];
        let head = record.encode(ring.header.mount, seq, at);
        if let Err(e) = self.write(file, &[&head, payload], at) {
            ring.closed = true;
            return Err(AppendError::Broken(e));
        }
        ring.lsn = ring.lsn.max(record.lsn);
        ring.segments[file].end += len;
        ring.segments[file].live += len;
        if !copied {
            ring.count_intent(&record.kind);
        }
        let place = RecordPlace { seq, at, len };
        if record.kind == RecordKind::WriteBehind {
            ring.write_behind.insert(record.lsn, place); // a copy takes the place of the original
        }
        Self::count(&self.stats.records, 1);
        Self::count(&self.stats.bytes, len);
        Ok((record.lsn, place))
    }

    /// As [`Journal::append`] for a record that only settles older ones: their segments go first, so it need not pin
    /// its own.
    pub(crate) fn append_closing(&self, record: Record) -> Result<(), AppendError> {
        let (_, place) = self.append(Class::Closing, record, &[])?;
        self.release(&[place]);
        Ok(())
    }

    /// The file that takes `len` more bytes.
    fn place(&self, ring: &mut Ring, class: Class, len: u64) -> Result<usize, AppendError> {
        let room = ring.header.file_bytes;
        if len > room - DATA_START {
            return Err(AppendError::Broken(io::Error::other("a record larger than a segment")));
        }
        if let Some(file) = ring.newest(class, len) {
            return Ok(file);
        }
        if ring.free.len() <= ring.reserve(class) {
            return Err(AppendError::Full);
        }
        let Some(&next) = ring.free.front() else { return Err(AppendError::Full) };
        let current = ring.order.back().copied();
        let before = current.map_or(0, |f| ring.segments[f].end);
        let seq = current.map_or(ring.header.tail, |f| ring.segments[f].seq + 1);
        let header = SegmentHeader { seq, first: ring.lsn + 1, before };
        self.write(next, &[&header.encode(ring.header.mount)], SEGMENT_AT).map_err(AppendError::Broken)?;
        ring.free.pop_front();
        ring.order.push_back(next);
        ring.segments[next] = RingSegment { seq, live: 0, end: DATA_START };
        Ok(next)
    }

    /// Notes that these records are not needed any more. Returns true when that freed a segment.
    pub(crate) fn release(&self, places: &[RecordPlace]) -> bool {
        if places.is_empty() {
            return false;
        }
        let mut ring = self.ring();
        places.iter().for_each(|place| ring.unpin(place));
        self.free_settled(&mut ring)
    }

    /// Counts a record that the scan found as needed.
    pub(super) fn retain(&self, place: &RecordPlace) {
        if let Some((_, segment)) = self.ring().segment(place.seq) {
            segment.live += place.len;
        }
    }

    /// Counts a write-behind operation that the scan found to be needed.
    pub(super) fn retain_write_behind(&self, number: u64, place: RecordPlace) {
        self.retain(&place);
        self.ring().write_behind.insert(number, place);
    }

    /// Frees old segments without live records.
    fn free_settled(&self, ring: &mut Ring) -> bool {
        let mut n = 0;
        while n + 1 < ring.order.len() && ring.segments[ring.order[n]].live == 0 {
            n += 1;
        }
        if n == 0 {
            return false;
        }
        let tail = ring.segments[ring.order[n]].seq;
        if !ring.closed && self.put_header(ring, |h| h.tail = tail).is_err() {
            return false; // the next append meets the broken disk
        }
        for _ in 0..n {
            if let Some(file) = ring.order.pop_front() {
                ring.free.push_back(file);
                Self::count(&self.stats.freed, 1);
            }
        }
        true
    }

    /// Frees what a scan found to be settled.
    pub(super) fn free_now(&self) {
        self.free_settled(&mut self.ring());
    }

    /// Whether a record of an application with this payload fits now.
    pub(crate) fn has_room(&self, payload: usize) -> bool {
        let ring = self.ring();
        let len = total(payload);
        ring.closed || ring.newest(Class::Data, len).is_some() || ring.free.len() > Class::Data as usize
    }
    /// Largest payload of one record of an application.
    pub(crate) fn payload_max(&self) -> usize {
        self.ring().payload_max()
    }
    /// Free segments; 0 while another thread waits for the disk. Threads that read the kernel's requests ask, too.
    pub(crate) fn free_segments(&self) -> usize {
        self.ring_quickly().map_or(0, |ring| ring.free.len())
    }
    /// Whether room is so short that commits have to hurry.
    pub(crate) fn is_short(&self) -> bool {
        self.free_segments() < LOW_SEGMENTS
    }
    /// Asks the writer to make room, if it is short.
    pub(crate) fn look_at_room(&self) {
        if self.is_short() {
            self.want_room();
        }
    }
    /// Asks the writer to make room.
    pub(crate) fn want_room(&self) {
        self.short.notify_one();
    }
    /// Waits until a thread has asked for room.
    pub(crate) async fn room_wanted(&self) {
        self.short.notified().await;
    }
    /// Takes no more records: the writer leaves the journal.
    pub(crate) fn close(&self) {
        self.ring().closed = true;
    }
    /// The oldest segment, if copying its live records to the end makes room: then all old segments together hold at
    /// least a segment of dead bytes. Fewer are enough, and those of the newest segment count, when writers or commits
    /// may wait for room. The commits that had room may be done then and have freed no segment, because their files are
    /// spread over all of them: nothing else would make any.
    pub(crate) fn worth_copying(&self) -> Option<u64> {
        let ring = self.ring();
        let oldest = ring.segments[*ring.order.front()?];
        let segment = ring.header.file_bytes - DATA_START;
        let full =
            ring.free.len() <= Class::Data as usize && ring.newest(Class::Data, total(ring.payload_max())).is_none();
        // While commits go on, they free the oldest segment without a copy.
        let intent = total(
            ring.payload_max()
                .clamp(2 * fusefs_types::limits::INLINE_COMMIT_BYTES_MAX, fusefs_types::limits::COMMAND_BYTES_MAX),
        );
        let starved = ring.free.len() <= Class::Intent as usize && ring.newest(Class::Intent, intent).is_none();
        let full = full && (starved || 2 * oldest.live <= segment);
        let worth = ring.dead(1) >= segment || (full && ring.dead(0) >= segment / WORTH_A_COPY);
        (worth && ring.can_empty() && ring.order.len() > 1 && !ring.closed).then_some(oldest.seq)
    }
    /// Notes that every record of a segment was copied that belongs to a file's queue. Others stay: after a reboot the
    /// bytes of files that have changed since.
    pub(crate) fn set_emptied(&self, seq: u64) {
        self.ring().emptied = seq;
    }
    /// Copies a live record to the end; `change` may alter its head. Returns its new place.
    pub(crate) fn copy(
        &self,
        place: &RecordPlace,
        change: impl FnOnce(&mut Record),
    ) -> Result<RecordPlace, AppendError> {
        let read = || -> io::Result<(Record, Vec<u8>)> {
            let mut ring = self.ring();
            let mount = ring.header.mount;
            let Some((file, _)) = ring.segment(place.seq) else { return Err(io::Error::other("no such segment")) };
            drop(ring);
            let (record, payload) = read_record(&*self.files[file], place)?;
            let record = Record::decode(&record, mount, place.seq, place.at);
            let record = record.ok_or_else(|| io::Error::other("a live record is damaged"))?;
            Ok((record, payload))
        };
        let (mut record, mut payload) = read().map_err(AppendError::Broken)?;
        payload.truncate(record.len as usize);
        if crc32c::crc32c(&payload) != record.crc {
            return Err(AppendError::Broken(io::Error::other("the payload of a live record is damaged")));
        }
        change(&mut record);
        let (_, new) = self.append(Class::Closing, record, &payload)?;
        Self::count(&self.stats.copied, 1);
        Ok(new)
    }
}

/// Head and payload (with padding) of a record.
pub(super) fn read_record(file: &dyn Storage, place: &RecordPlace) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let mut head = vec![0; place.len as usize];
    let n = file.read_at(&mut head, place.at)?;
    if n < head.len() {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
    }
    let payload = head.split_off(RECORD_HEADER.min(head.len()));
    Ok((head, payload))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::{FILE_BYTES_MIN, FILES_MIN, RecoveryMode, create_files};
    use fusefs_types::{Hlc, Ino, ids::MountId};

    /// A segment of the smallest journal holds four of them.
    static PAYLOAD: [u8; 30_000] = [7; 30_000];

    fn smallest_journal() -> (tempfile::TempDir, Journal) {
        let dir = tempfile::tempdir().unwrap();
        let files = create_files(dir.path(), FILES_MIN, FILE_BYTES_MIN).unwrap();
        Journal::format(&files, MountId(1), 1).unwrap();
        let journal = Journal::open(files).unwrap();
        journal.recover(RecoveryMode::SameBoot, false).unwrap();
        (dir, journal)
    }

    /// Appends records until there is no room for this class.
    fn fill(journal: &Journal, class: Class) -> Vec<RecordPlace> {
        let record = Record::new(Ino(1), RecordKind::ExplicitMtime);
        std::iter::from_fn(|| journal.append(class, record, &PAYLOAD).ok()).map(|(_, place)| place).collect()
    }

    #[test]
    fn application_bytes_stay_out_of_a_segment_that_was_opened_for_an_intent() {
        let (_dir, journal) = smallest_journal();
        let written = fill(&journal, Class::Data);
        assert_eq!((written.len(), journal.free_segments()), (8, 2));
        journal.append(Class::Intent, Record::new(Ino(1), RecordKind::ExplicitMtime), &PAYLOAD).unwrap();
        assert_eq!(journal.free_segments(), 1);
        assert!(!journal.has_room(1) && fill(&journal, Class::Data).is_empty());
        assert!(journal.release(&written[..4]), "the oldest segment is free");
        assert!(journal.has_room(1));
        assert_eq!(fill(&journal, Class::Data).len(), 3, "beside the intent");
    }

    /// The commits that had room are done, and have freed no segment. No other record would free one.
    #[test]
    fn commits_that_wait_for_room_get_it_from_a_half_dead_segment() {
        let (_dir, journal) = smallest_journal();
        let written = fill(&journal, Class::Data);
        let intents = fill(&journal, Class::Intent);
        assert_eq!((intents.len(), journal.free_segments()), (4, 1));
        assert!(!journal.release(&intents));
        assert!(!journal.release(&[written[0], written[1], written[4], written[5]]));
        assert_eq!(journal.worth_copying(), Some(written[0].seq));
        for place in &written[2..4] {
            journal.copy(place, |_| {}).unwrap();
            journal.release(&[*place]);
        }
        assert_eq!(fill(&journal, Class::Intent).len(), 2);
    }

    /// Otherwise replies would take the segment that copies need, and then commits would wait for ever.
    #[test]
    fn intents_leave_room_for_their_answers() {
        let (_dir, journal) = smallest_journal();
        fill(&journal, Class::Data);
        let intent = |number| Record::new(Ino(1), RecordKind::Intent { number, covers: 0, unique: 0, append: false });
        let sent = (1..).take_while(|n| journal.append(Class::Intent, intent(*n), &[]).is_ok()).count() as u64;
        assert!(sent > 100, "{sent}");
        for number in 1..=sent {
            let done = RecordKind::Done { number, covers: 0, unique: 0, reply: Ok(Hlc(1)) };
            journal.append_closing(Record::new(Ino(1), done)).unwrap();
        }
        assert_eq!(journal.free_segments(), 1);
    }

    #[test]
    fn intents_get_the_last_segment_when_copies_are_of_no_use() {
        let (_dir, journal) = smallest_journal();
        let written = fill(&journal, Class::Data);
        let intents = fill(&journal, Class::Intent);
        journal.release(&intents);
        assert_eq!((journal.worth_copying(), journal.free_segments()), (Some(written[0].seq), 1));
        journal.set_emptied(written[0].seq);
        assert_eq!((journal.worth_copying(), fill(&journal, Class::Intent).len()), (None, 4));
    }
}
