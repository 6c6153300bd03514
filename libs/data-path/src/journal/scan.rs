//! Reading a journal back: what is in it, and what of that is not settled.

use super::{
    Baseline, Fingerprint, Journal, JournalError, JournalHeader, Record, RecordKind, RecordPlace, RecoveryMode,
    Storage,
    format::{self, ALIGN, DATA_START, RECORD_HEADER, SEGMENT_AT, SEGMENT_HEADER, SegmentHeader},
    ring,
};
use bytes::Bytes;
use fusefs_types::{
    FsError, Hlc, Ino, Time,
    ops::{CommitFile, SetOnCommit},
};
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

/// Bytes read at once: many small records, and not much in vain where one large record follows another.
const WINDOW: usize = 32 << 10;
/// Writes whose request numbers are remembered, and so many changes of attributes: far more than the kernel can have on
/// its way.
const REQUESTS_MAX: usize = 64 << 10;

/// In the place of the offset of an append: the kernel may take the end of the file to be elsewhere.
pub(crate) const AT_END: u64 = u64::MAX;

/// What a replay brought back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplayStats {
    /// Records read.
    pub scanned: u64,
    /// Writes put back into the queues.
    pub writes: u64,
    /// Bytes of them.
    pub bytes: u64,
    /// Commits without a reply, which the client sends again.
    pub intents: u64,
    /// Inodes with uncommitted bytes.
    pub inodes: u64,
    /// Bytes of a torn record at the end: its write was never acknowledged.
    pub torn: u64,
    /// Records behind the first damage were left out ([`RecoveryMode::Prefix`]).
    pub cut: bool,
}

/// A write that is not settled.
#[derive(Clone, Debug)]
pub struct PendingWrite {
    /// Number of the record.
    pub lsn: u64,
    /// File offset.
    pub offset: u64,
    /// Bytes.
    pub bytes: Bytes,
    /// `trunc_seq` the writer knew.
    pub trunc_seq: u64,
    /// Its time; None after an explicit utimens.
    pub mtime: Option<Time>,
    /// Its time, unless it may be a mapped page.
    pub written: Option<Time>,
    /// Clear set-uid/set-gid.
    pub kill_priv: bool,
    /// The bytes go to the end of the file; `offset` is where the client took it to be.
    pub append: bool,
    pub(crate) place: RecordPlace,
}

/// Attributes that are not settled.
#[derive(Clone, Copy, Debug)]
pub struct PendingSet {
    /// Number of the record: they were set behind the writes with lower ones.
    pub lsn: u64,
    /// What was set.
    pub set: SetOnCommit,
    pub(crate) place: RecordPlace,
}

/// A write-behind operation: a client has acknowledged it locally, and its partition may not know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingWriteBehind {
    /// Number of the record: later operations have higher ones.
    pub number: u64,
    /// Inode that it is about.
    pub ino: Ino,
    /// `JournaledOperation` of `fusefs.metanode.v1`, which this crate does not read.
    pub payload: Bytes,
}

/// A commit whose reply is not known.
#[derive(Clone, Debug)]
pub struct Unfinished {
    /// Number of its operation (origin journal).
    pub number: u64,
    /// Last record of the inode that it covers.
    pub covers: u64,
    /// Kernel request that waits for it, 0 without one.
    pub unique: u64,
    /// Its bytes go to the end of the file.
    pub append: bool,
    /// The commit as it was sent, byte for byte.
    pub file: CommitFile,
    pub(crate) place: RecordPlace,
}

/// What one inode has pending, in order.
#[derive(Clone, Debug, Default)]
pub struct Pending {
    /// Commits to be sent again.
    pub intents: VecDeque<Unfinished>,
    /// Writes; those up to an intent's `covers` belong to it.
    pub writes: Vec<PendingWrite>,
    /// Attributes; those up to an intent's `covers` belong to it.
    pub sets: VecDeque<PendingSet>,
    /// A utimens came after the writes up to these numbers.
    pub mtime_marks: Vec<u64>,
    /// A truncation was sent after the writes up to this number; 0 = none.
    pub truncated_to: u64,
    /// Newest version of the inode that a writer had seen or a commit had made.
    pub known: Hlc,
    /// The file's fingerprint at that version.
    pub fingerprint: Fingerprint,
    /// The mtimes that the calls of `mtime_marks` were to set. They are unknown for "now".
    pub set_mtimes: Vec<Fingerprint>,
}

/// How an operation that the kernel may ask for again ended.
pub type OpOutcome = Result<(), FsError>;

/// Everything that a new client process must know.
#[derive(Debug, Default)]
pub struct Recovered {
    /// By inode.
    pub pending: BTreeMap<Ino, Pending>,
    /// Write-behind operations, in order.
    pub(crate) write_behind: Vec<(PendingWriteBehind, RecordPlace)>,
    /// Writes in the journal, settled or not: (request, offset or [`AT_END`], bytes).
    pub requests: HashSet<(u64, u64, u32)>,
    /// Requests of other kinds that were replied to, or are not to be executed again.
    pub outcomes: HashMap<u64, OpOutcome>,
    /// Counters.
    pub stats: ReplayStats,
}

/// A record and where it lies.
#[derive(Clone, Copy, Debug)]
pub(super) struct FoundRecord {
    pub record: Record,
    pub file: usize,
    pub place: RecordPlace,
}

/// All records in the order they were written.
#[derive(Debug, Default)]
pub(super) struct Scan {
    pub found: Vec<FoundRecord>,
    /// Files in use: (file, segment, end of its records).
    pub used: Vec<(usize, u64, u64)>,
    pub lsn: u64,
    pub torn: u64,
    pub cut: bool,
}

impl Scan {
    /// Leaves out everything from this byte of a segment on.
    fn cut_at(&mut self, seq: u64, at: u64) {
        self.found.retain(|f| (f.place.seq, f.place.at) < (seq, at));
        self.used.retain(|u| u.1 <= seq);
        if let Some(newest) = self.used.last_mut() {
            newest.2 = at;
        }
        self.cut = true;
    }
}

/// Reads a file piece by piece.
struct Window<'a> {
    file: &'a dyn Storage,
    start: u64,
    bytes: Vec<u8>,
}

impl Window<'_> {
    /// `len` bytes at `at`; fewer at the end of the file.
    fn get(&mut self, at: u64, len: usize) -> std::io::Result<&[u8]> {
        if at < self.start || at + len as u64 > self.start + self.bytes.len() as u64 {
            self.bytes.resize(WINDOW.max(len), 0);
            let n = self.file.read_at(&mut self.bytes, at)?;
            self.bytes.truncate(n);
            self.start = at;
        }
        let from = (at - self.start) as usize;
        Ok(&self.bytes[from..self.bytes.len().min(from + len)])
    }
}

/// Reads all records from the journal's tail on. Errors: Corrupt, Io.
pub(super) fn scan(files: &[&dyn Storage], header: &JournalHeader, mode: RecoveryMode) -> Result<Scan, JournalError> {
    let mut heads: Vec<(SegmentHeader, usize)> = Vec::new();
    for (i, file) in files.iter().enumerate() {
        let mut bytes = [0; SEGMENT_HEADER];
        file.read_at(&mut bytes, SEGMENT_AT)?;
        heads.extend(SegmentHeader::decode(&bytes, header.mount).filter(|h| h.seq >= header.tail).map(|h| (h, i)));
    }
    heads.sort_by_key(|(h, _)| h.seq);
    let next = heads.last().map_or(header.tail, |(h, _)| h.seq + 1);
    if mode == RecoveryMode::SameBoot && headless(files, header, next)? {
        let what = "a segment's head is damaged";
        return Err(JournalError::Corrupt { segment: next, at: SEGMENT_AT, what });
    }
    let mut out = Scan { lsn: header.void, ..Scan::default() };
    for (i, (head, file)) in heads.iter().enumerate() {
        let corrupt = |at, what| JournalError::Corrupt { segment: header.tail + i as u64, at, what };
        let whole = match heads.get(i + 1) {
            _ if head.seq != header.tail + i as u64 => Err(corrupt(SEGMENT_AT, "a segment is missing")),
            Some((next, _)) => segment(files[*file], *file, header, head, Some(next.before), &mut out),
            None => segment(files[*file], *file, header, head, None, &mut out),
        };
        match whole {
            Ok(()) => {}
            Err(JournalError::Corrupt { .. }) if mode == RecoveryMode::Prefix => {
                out.cut = true;
                break;
            }
            Err(e) => return Err(e),
        }
        out.lsn = out.lsn.max(head.first.saturating_sub(1));
    }
    if !out.cut {
        drop_torn(files, &mut out)?;
    }
    Ok(out)
}

/// Whether some file holds a record of segment `seq`, which no valid head names.
fn headless(files: &[&dyn Storage], header: &JournalHeader, seq: u64) -> std::io::Result<bool> {
    for file in files {
        let mut bytes = [0; RECORD_HEADER];
        let n = file.read_at(&mut bytes, DATA_START)?;
        if Record::decode(&bytes[..n], header.mount, seq, DATA_START).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Records of one segment. `end`: where they must end, None for the newest segment.
fn segment(
    storage: &dyn Storage,
    file: usize,
    header: &JournalHeader,
    head: &SegmentHeader,
    end: Option<u64>,
    out: &mut Scan,
) -> Result<(), JournalError> {
    let mut window = Window { file: storage, start: 0, bytes: Vec::new() };
    let mut at = DATA_START;
    out.used.push((file, head.seq, at));
    let corrupt = |at, what| JournalError::Corrupt { segment: head.seq, at, what };
    loop {
        if end.is_some_and(|e| at >= e) {
            return if end == Some(at) { Ok(()) } else { Err(corrupt(at, "a record crosses the end of the segment")) };
        }
        let bytes = window.get(at, RECORD_HEADER)?;
        let record = Record::decode(bytes, header.mount, head.seq, at);
        let fits = record.filter(|r| at + r.total() <= header.file_bytes);
        let Some(record) = fits else {
            if end.is_some() {
                return Err(corrupt(at, "not a record"));
            }
            if follows(storage, header, head.seq, at)? {
                return Err(corrupt(at, "not a record, but records follow"));
            }
            return Ok(());
        };
        let place = RecordPlace { seq: head.seq, at, len: record.total() };
        out.found.push(FoundRecord { record, file, place });
        out.lsn = out.lsn.max(record.lsn);
        at += place.len;
        if let Some(used) = out.used.last_mut() {
            used.2 = at;
        }
    }
}

/// Whether a valid record starts somewhere behind `at`, at most one record's length away.
fn follows(storage: &dyn Storage, header: &JournalHeader, seq: u64, at: u64) -> std::io::Result<bool> {
    let longest = format::total(fusefs_types::limits::OBJECT_BYTES_MAX) as usize + RECORD_HEADER;
    let mut bytes = vec![0; longest.min((header.file_bytes - at) as usize)];
    let n = storage.read_at(&mut bytes, at)?;
    let places = (ALIGN as usize..n).step_by(ALIGN as usize);
    Ok(places
        .filter(|i| Record::may_start(&bytes[*i..n]))
        .any(|i| Record::decode(&bytes[i..n], header.mount, seq, at + i as u64).is_some()))
}

/// The last record counts only with all of its payload.
fn drop_torn(files: &[&dyn Storage], out: &mut Scan) -> Result<(), JournalError> {
    let Some(last) = out.found.last() else { return Ok(()) };
    // Only if it is the very end: a segment may have been opened behind it.
    let newest = out.used.last().is_some_and(|u| u.1 == last.place.seq);
    if newest && payload(files, last)?.is_none() {
        out.torn = last.place.len;
        if let Some(used) = out.used.last_mut() {
            used.2 = last.place.at;
        }
        out.found.pop();
    }
    Ok(())
}

/// Payload of a record; None if its checksum is wrong.
pub(super) fn payload(files: &[&dyn Storage], found: &FoundRecord) -> Result<Option<Bytes>, JournalError> {
    if found.record.len == 0 {
        return Ok(Some(Bytes::new()));
    }
    let (_, mut payload) = ring::read_record(files[found.file], &found.place)?;
    payload.truncate(found.record.len as usize);
    Ok((crc32c::crc32c(&payload) == found.record.crc).then(|| Bytes::from(payload)))
}

/// Sorts records into what is settled and what is not. `inject`: see [`Journal::recover`].
pub(super) fn settle(
    files: &[&dyn Storage],
    header: &JournalHeader,
    scan: &Scan,
    inject: bool,
) -> Result<Recovered, JournalError> {
    let mut settled: HashMap<Ino, u64> = HashMap::new();
    let mut known: HashMap<Ino, Baseline> = HashMap::new();
    let (mut finished, mut released): (HashSet<u64>, HashSet<u64>) = Default::default();
    let mut out = Recovered::default();
    for found in &scan.found {
        let r = &found.record;
        // Up to which record the inode is settled by this one, and the version of the inode that it names.
        let (to, version) = match r.kind {
            RecordKind::Write { known, .. } => (0, known),
            RecordKind::Barrier { .. } if inject => (0, Hlc(0)),
            RecordKind::Barrier { .. } | RecordKind::Lost => (r.lsn, Hlc(0)),
            RecordKind::Done { number, covers, unique, reply } => {
                finished.insert(number);
                if unique != 0 {
                    out.outcomes.insert(unique, reply.map(|_| ()));
                }
                reply.map_or((0, Hlc(0)), |change| (covers, change))
            }
            RecordKind::Released => {
                // Damage costs nothing: a partition knows which operations it has applied.
                released.extend(payload(files, found)?.iter().flat_map(|numbers| format::decode_released(numbers)));
                (0, Hlc(0))
            }
            RecordKind::ExplicitMtime | RecordKind::Truncating | RecordKind::WriteBehind => (0, Hlc(0)),
            RecordKind::Attributes { .. } | RecordKind::Intent { .. } => (0, Hlc(0)),
        };
        let so_far = settled.entry(r.ino).or_default();
        *so_far = (*so_far).max(to);
        let so_far = known.entry(r.ino).or_default();
        *so_far = (*so_far).max(Baseline { version, fingerprint: r.fingerprint });
    }
    // By number: a copy replaces what it was made of.
    let mut live: BTreeMap<u64, &FoundRecord> = BTreeMap::new();
    for found in &scan.found {
        let r = &found.record;
        let done = settled.get(&r.ino).copied().unwrap_or(0).max(header.void);
        let keep = match r.kind {
            RecordKind::Write { .. } | RecordKind::Attributes { .. } => r.lsn > done,
            RecordKind::ExplicitMtime | RecordKind::Truncating => r.lsn > done,
            // What it covers is settled by now, perhaps by a commit of another session.
            RecordKind::Intent { covers, .. } if covers > 0 && covers <= done => false,
            RecordKind::Intent { number, .. } => r.lsn > header.void && !finished.contains(&number),
            // What became of the inode does not matter: its partition wants to know of every operation.
            RecordKind::WriteBehind => r.lsn > header.void && !released.contains(&r.lsn),
            RecordKind::Barrier { .. } | RecordKind::Done { .. } | RecordKind::Lost | RecordKind::Released => false,
        };
        if keep {
            live.insert(r.lsn, found);
        }
    }
    for found in live.values() {
        load(files, found, inject, &mut out)?;
    }
    remember_requests(scan, header.void, &mut out);
    for (ino, pending) in &mut out.pending {
        let newest = known.get(ino).filter(|newest| newest.version != Hlc(0)).copied().unwrap_or_default();
        (pending.known, pending.fingerprint) = (newest.version, newest.fingerprint);
    }
    out.pending.retain(|_, p| !p.writes.is_empty() || !p.sets.is_empty() || !p.intents.is_empty());
    out.stats.inodes = out.pending.len() as u64;
    (out.stats.scanned, out.stats.torn, out.stats.cut) = (scan.found.len() as u64, scan.torn, scan.cut);
    Ok(out)
}

/// One record that is not settled.
fn load(files: &[&dyn Storage], found: &FoundRecord, inject: bool, out: &mut Recovered) -> Result<(), JournalError> {
    let (r, place) = (&found.record, found.place);
    let damaged = |what| JournalError::Corrupt { segment: place.seq, at: place.at, what };
    let body = payload(files, found)?.ok_or_else(|| damaged("payload with a wrong checksum"))?;
    let pending = out.pending.entry(r.ino).or_default();
    match r.kind {
        RecordKind::Write { offset, trunc_seq, mtime, written, kill_priv, append, .. } => {
            out.stats.writes += 1;
            out.stats.bytes += body.len() as u64;
            let trunc_seq = if inject { u64::MAX } else { trunc_seq };
            let (lsn, bytes) = (r.lsn, body);
            let write = PendingWrite { lsn, offset, bytes, trunc_seq, mtime, written, kill_priv, append, place };
            pending.writes.push(write);
        }
        RecordKind::ExplicitMtime => {
            pending.writes.iter_mut().for_each(|w| w.mtime = None);
            pending.mtime_marks.push(r.lsn);
            pending.set_mtimes.push(r.fingerprint);
        }
        RecordKind::Truncating => {
            pending.writes.iter_mut().for_each(|w| w.written = None);
            pending.truncated_to = pending.writes.last().map_or(0, |w| w.lsn);
        }
        RecordKind::Intent { number, covers, unique, append } => {
            let file = format::decode_commit(&body).ok_or_else(|| damaged("a commit that cannot be read"))?;
            out.stats.intents += 1;
            pending.intents.push_back(Unfinished { number, covers, unique, append, file, place });
        }
        RecordKind::Attributes { .. } => {
            let set = format::decode_set(&body).ok_or_else(|| damaged("attributes that cannot be read"))?;
            pending.sets.push_back(PendingSet { lsn: r.lsn, set, place });
        }
        RecordKind::WriteBehind => {
            out.write_behind.push((PendingWriteBehind { number: r.lsn, ino: r.ino, payload: body }, place));
        }
        // They settle others.
        RecordKind::Barrier { .. } | RecordKind::Done { .. } | RecordKind::Lost | RecordKind::Released => {}
    }
    Ok(())
}

/// Void records count as never written: the kernel repeats only requests with no reply, so the bytes may be nowhere
/// else.
fn remember_requests(scan: &Scan, void: u64, out: &mut Recovered) {
    let key = |found: &FoundRecord| match found.record {
        Record { kind: RecordKind::Write { offset, unique, append, .. }, len, lsn, .. }
            if unique != 0 && lsn > void =>
        {
            Some((unique, if append { AT_END } else { offset }, len))
        }
        _ => None,
    };
    out.requests.extend(scan.found.iter().rev().filter_map(key).take(REQUESTS_MAX));
    let set = |found: &FoundRecord| -> Option<(u64, OpOutcome)> {
        let RecordKind::Attributes { unique } = found.record.kind else { return None };
        (unique != 0 && found.record.lsn > void).then_some((unique, Ok(())))
    };
    out.outcomes.extend(scan.found.iter().rev().filter_map(set).take(REQUESTS_MAX));
}

impl Journal {
    /// Reads everything that is not settled and gets ready to append behind it. Call it once, after
    /// [`Journal::begin_incarnation`].
    ///
    /// `inject` is for tests of tests only: barriers and `trunc_seq` are ignored, so that truncated bytes come back.
    ///
    /// Errors: Corrupt (then the mount must not serve anything), Io.
    pub fn recover(&self, mode: RecoveryMode, inject: bool) -> Result<Recovered, JournalError> {
        let files: Vec<&dyn Storage> = self.files.iter().map(|f| &**f).collect();
        let header = self.header();
        let mut scan = scan(&files, &header, mode)?;
        let recovered = loop {
            match settle(&files, &header, &scan, inject) {
                // The page with a record's head has reached the disk before the crash, and that with its payload not.
                Err(JournalError::Corrupt { segment, at, .. }) if mode == RecoveryMode::Prefix => {
                    scan.cut_at(segment, at);
                }
                settled => break settled?,
            }
        };
        if scan.cut {
            self.forget_beyond(&scan)?;
        }
        self.ring().start(&scan.used, scan.lsn);
        for pending in recovered.pending.values() {
            let places = pending.writes.iter().map(|w| &w.place).chain(pending.sets.iter().map(|s| &s.place));
            places.chain(pending.intents.iter().map(|i| &i.place)).for_each(|p| self.retain(p));
        }
        recovered.write_behind.iter().for_each(|(op, place)| self.retain_write_behind(op.number, *place));
        self.free_now();
        Ok(recovered)
    }

    /// Wipes what lies behind the damage: the heads of the later segments, and the rest of the one that takes the next
    /// records. A later scan would go on with old records there as soon as new ones end where an old one begins.
    fn forget_beyond(&self, scan: &Scan) -> Result<(), JournalError> {
        let unused = (0..self.files.len()).filter(|f| scan.used.iter().all(|u| u.0 != *f));
        for file in unused {
            self.files[file].write_at(&[&[0; SEGMENT_HEADER]], SEGMENT_AT)?;
        }
        let size = self.header().file_bytes;
        if let Some((file, _, end)) = scan.used.last().copied() {
            for at in (end..size).step_by(WINDOW) {
                let len = (size - at).min(WINDOW as u64) as usize;
                self.files[file].write_at(&[&[0; WINDOW][..len]], at)?;
            }
        }
        Ok(())
    }
}
