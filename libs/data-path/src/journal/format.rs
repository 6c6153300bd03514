//! Bytes of the journal: headers and records, pure. The tables are in `docs/reference/FORMATS.md`.
//!
//! Every record's header CRC is seeded with the mount id, the number of its segment and its position, so that neither
//! remains of an earlier use of the file nor bytes that an application wrote can pass for a record.

use super::Fingerprint;
use bytes::Bytes;
use fusefs_types::{
    Extent, FsError, Hlc, Ino, ObjectId, SessionId, Source, Time,
    ids::{Incarnation, MountId},
    ops::{CommitFile, Piece, Replaced, SetOnCommit},
};

/// First bytes of the first file.
pub const MAGIC: [u8; 8] = *b"FUSEFSJ1";
/// The version that this program writes. It reads all up to this one, and refuses newer ones.
pub const VERSION: u16 = 4;
/// Version of the heads of segments.
const SEGMENT_VERSION: u32 = 1;
/// Records start here in every file.
pub const DATA_START: u64 = 4096;
/// Records start at multiples of this.
pub const ALIGN: u64 = 16;
/// Bytes of a record's header.
pub const RECORD_HEADER: usize = 80;
/// The journal's header goes to these places of the first file in turn.
pub const SLOTS: [u64; 2] = [0, 1024];
/// Place of a segment's header in its file.
pub const SEGMENT_AT: u64 = 2048;
/// Bytes of the journal's header.
pub const HEADER: usize = 128;
/// Bytes of a segment's header.
pub const SEGMENT_HEADER: usize = 64;

const RECORD_MAGIC: u32 = u32::from_le_bytes(*b"FJR1");
const SEGMENT_MAGIC: u32 = u32::from_le_bytes(*b"FJS1");
/// A record carries an mtime.
const FLAG_MTIME: u8 = 1;
/// Clear set-uid/set-gid at commit.
const FLAG_KILL_PRIV: u8 = 2;
/// Done: the partition applied nothing, so what the intent covers is still to be committed.
const FLAG_REFUSED: u8 = 4;
/// Write, Intent: the bytes go to the end of the file.
const FLAG_APPEND: u8 = 8;
/// Write: the mtime field is the time of a write(2), even without [`FLAG_MTIME`].
const FLAG_WRITTEN: u8 = 16;
/// Released, without a payload: [`RecordKind::Truncating`]. A client that does not know the flag releases nothing.
const FLAG_TRUNCATING: u8 = 32;

/// Whose a journal is, and how far it has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalHeader {
    /// Times that the header was written; the valid copy with the highest number counts.
    pub generation: u64,
    /// Boot id of the machine (`/proc/sys/kernel/random/boot_id`) when the mount's newest client began.
    pub boot: u128,
    /// Mount that it belongs to; seeds the checksums of segments and records.
    pub mount: MountId,
    /// Session at the cluster, 0 before there was one.
    pub session: SessionId,
    /// Attach generation of the session's token.
    pub attach: u64,
    /// Newest client process that used it, 0 = none yet.
    pub incarnation: Incarnation,
    /// Number of files.
    pub files: u32,
    /// Bytes of each file.
    pub file_bytes: u64,
    /// Oldest segment that may hold anything that is not settled.
    pub tail: u64,
    /// Records up to this number are void: a clean end or a disk error settled them all.
    pub void: u64,
    /// Volume of its data, see [`super::volume_mark()`]; 0 = written by a version that did not say.
    pub volume: u64,
}

impl JournalHeader {
    /// Packed form with its checksum.
    pub fn encode(&self) -> [u8; HEADER] {
        let mut out = [0; HEADER];
        let mut w = Writer(&mut out, 0);
        w.put(&MAGIC).put(&VERSION.to_le_bytes()).put(&[0; 6]).u64(self.generation);
        w.put(&self.boot.to_le_bytes()).put(&self.mount.0.to_le_bytes()).put(&self.session.0.to_le_bytes());
        w.u64(self.attach).u32(self.incarnation.0).u32(self.files).u64(self.file_bytes).u64(self.tail).u64(self.void);
        w.u64(self.volume);
        let crc = crc32c::crc32c(&out[..HEADER - 4]);
        out[HEADER - 4..].copy_from_slice(&crc.to_le_bytes());
        out
    }
    /// None = not a header, or damaged. `Err(version)` = another version.
    pub fn decode(bytes: &[u8]) -> Option<Result<JournalHeader, u16>> {
        let mut r = RecordReader(bytes.get(..HEADER)?);
        if r.take(8)? != MAGIC {
            return None;
        }
        let version = r.u16()?;
        if !(1..=VERSION).contains(&version) {
            return Some(Err(version));
        }
        if crc32c::crc32c(&bytes[..HEADER - 4]).to_le_bytes() != bytes[HEADER - 4..HEADER] {
            return None;
        }
        r.take(6)?;
        Some(Ok(JournalHeader {
            generation: r.u64()?,
            boot: r.u128()?,
            mount: MountId(r.u128()?),
            session: SessionId(r.u128()?),
            attach: r.u64()?,
            incarnation: Incarnation(r.u32()?),
            files: r.u32()?,
            file_bytes: r.u64()?,
            tail: r.u64()?,
            void: r.u64()?,
            volume: r.u64()?,
        }))
    }
}

/// Head of a segment, which is one use of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Number of the segment: 1, 2, 3, ... over all files.
    pub seq: u64,
    /// Its records have numbers from here on.
    pub first: u64,
    /// Where the records of the previous segment end, 0 without one.
    pub before: u64,
}

impl SegmentHeader {
    /// Packed form with its checksum.
    pub fn encode(&self, mount: MountId) -> [u8; SEGMENT_HEADER] {
        let mut out = [0; SEGMENT_HEADER];
        let mut w = Writer(&mut out, 0);
        w.u32(SEGMENT_MAGIC).u32(SEGMENT_VERSION).u64(self.seq).u64(self.first).u64(self.before);
        let crc = crc32c::crc32c_append(mount_seed(mount), &out[..SEGMENT_HEADER - 4]);
        out[SEGMENT_HEADER - 4..].copy_from_slice(&crc.to_le_bytes());
        out
    }
    /// None = the file was never used, or damage.
    pub fn decode(bytes: &[u8], mount: MountId) -> Option<SegmentHeader> {
        let body = bytes.get(..SEGMENT_HEADER - 4)?;
        let mut r = RecordReader(body);
        if r.u32()? != SEGMENT_MAGIC || r.u32()? != SEGMENT_VERSION {
            return None;
        }
        let crc = crc32c::crc32c_append(mount_seed(mount), body);
        if crc.to_le_bytes() != bytes.get(SEGMENT_HEADER - 4..SEGMENT_HEADER)? {
            return None;
        }
        Some(SegmentHeader { seq: r.u64()?, first: r.u64()?, before: r.u64()? })
    }
}

/// What a record says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// Bytes of a write(2), which are the payload.
    Write {
        /// File offset.
        offset: u64,
        /// Number of the kernel request, 0 without one.
        unique: u64,
        /// `trunc_seq` that the writer knew.
        trunc_seq: u64,
        /// Version of the inode that the writer knew, 0 = not known.
        known: Hlc,
        /// None after an explicit utimens.
        mtime: Option<Time>,
        /// The same time, also after a utimens. None for a mapped page, and in the journals of earlier releases.
        written: Option<Time>,
        /// Clear set-uid/set-gid.
        kill_priv: bool,
        /// The bytes go to the end of the file; `offset` is where the client took it to be.
        append: bool,
    },
    /// The client sends a truncation next. Older writes of the inode precede it, whatever their times say.
    Truncating,
    /// A truncation to `size` succeeded. Every older record of the inode is settled.
    Barrier { size: u64, trunc_seq: u64 },
    /// An explicit utimens follows: older records of the inode lose their mtime.
    ExplicitMtime,
    /// The client sends a commit next, which is the payload.
    Intent {
        /// Number of the commit.
        number: u64,
        /// Last record of the inode that it covers.
        covers: u64,
        /// Number of the kernel request that waits for it, 0 without one.
        unique: u64,
        /// Its bytes go to the end of the file.
        append: bool,
    },
    /// A commit has its reply. Unless it was refused, what it covers is settled.
    Done {
        /// As in its intent.
        number: u64,
        covers: u64,
        unique: u64,
        /// Version of the inode afterwards, or why the partition refused the commit.
        reply: Result<Hlc, FsError>,
    },
    /// The inode is gone: every older record of it is settled.
    Lost,
    /// Attributes that were set behind older writes of the inode, which are the payload.
    Attributes {
        /// Number of the kernel request.
        unique: u64,
    },
    /// A write-behind operation, which the client has acknowledged locally under a delegation. The operation is the
    /// payload. Only [`RecordKind::Released`] settles it.
    WriteBehind,
    /// The write-behind operations whose numbers are the payload are not needed any more.
    Released,
}

/// The words of a record's header that mean something else for each kind. Those that a kind does not use are 0.
#[derive(Default)]
struct KindWords {
    tag: u8,
    flags: u8,
    at: u64,
    unique: u64,
    trunc_seq: u64,
    mtime: u64,
    number: u64,
    refused: u32,
}

impl From<RecordKind> for KindWords {
    fn from(kind: RecordKind) -> KindWords {
        let flag = |on: bool, f: u8| if on { f } else { 0 };
        match kind {
            RecordKind::Write { offset, unique, trunc_seq, known, mtime, written, kill_priv, append } => KindWords {
                tag: 1,
                flags: flag(mtime.is_some(), FLAG_MTIME)
                    | flag(kill_priv, FLAG_KILL_PRIV)
                    | flag(append, FLAG_APPEND)
                    | flag(written.is_some(), FLAG_WRITTEN),
                at: offset,
                unique,
                trunc_seq,
                mtime: mtime.or(written).map_or(0, |t| t.0 as u64),
                number: known.0,
                refused: 0,
            },
            RecordKind::Barrier { size, trunc_seq } => {
                KindWords { tag: 2, at: size, trunc_seq, ..KindWords::default() }
            }
            RecordKind::ExplicitMtime => KindWords { tag: 3, ..KindWords::default() },
            RecordKind::Intent { number, covers, unique, append } => {
                let flags = flag(append, FLAG_APPEND);
                KindWords { tag: 4, flags, at: covers, unique, number, ..KindWords::default() }
            }
            RecordKind::Done { number, covers, unique, reply } => KindWords {
                tag: 5,
                flags: flag(reply.is_err(), FLAG_REFUSED),
                at: covers,
                unique,
                trunc_seq: reply.map_or(0, |change| change.0),
                mtime: 0,
                number,
                refused: reply.err().map_or(0, |e| u32::from(e.code())),
            },
            RecordKind::Lost => KindWords { tag: 6, ..KindWords::default() },
            RecordKind::Attributes { unique } => KindWords { tag: 7, unique, ..KindWords::default() },
            RecordKind::WriteBehind => KindWords { tag: 8, ..KindWords::default() },
            RecordKind::Released => KindWords { tag: 9, ..KindWords::default() },
            RecordKind::Truncating => KindWords { tag: 9, flags: FLAG_TRUNCATING, ..KindWords::default() },
        }
    }
}

impl KindWords {
    /// None = a kind that this version does not know.
    fn kind(&self) -> Option<RecordKind> {
        let &KindWords { flags, at, unique, trunc_seq, number, .. } = self;
        Some(match self.tag {
            1 => RecordKind::Write {
                offset: at,
                unique,
                trunc_seq,
                known: Hlc(number),
                mtime: (flags & FLAG_MTIME != 0).then_some(Time(self.mtime as i64)),
                written: (flags & FLAG_WRITTEN != 0).then_some(Time(self.mtime as i64)),
                kill_priv: flags & FLAG_KILL_PRIV != 0,
                append: flags & FLAG_APPEND != 0,
            },
            2 => RecordKind::Barrier { size: at, trunc_seq },
            3 => RecordKind::ExplicitMtime,
            4 => RecordKind::Intent { number, covers: at, unique, append: flags & FLAG_APPEND != 0 },
            5 => {
                let refused = flags & FLAG_REFUSED != 0;
                let reply = if refused { Err(FsError::from_code(self.refused as u16)) } else { Ok(Hlc(trunc_seq)) };
                RecordKind::Done { number, covers: at, unique, reply }
            }
            6 => RecordKind::Lost,
            7 => RecordKind::Attributes { unique },
            8 => RecordKind::WriteBehind,
            9 if flags & FLAG_TRUNCATING != 0 => RecordKind::Truncating,
            9 => RecordKind::Released,
            _ => return None,
        })
    }
}

/// Head of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub kind: RecordKind,
    /// Bytes of payload.
    pub len: u32,
    /// CRC32C of the payload.
    pub crc: u32,
    /// Number of the record; a copy of a record keeps it. 0 = the next one.
    pub lsn: u64,
    pub ino: Ino,
    /// Write, Done: of the version that the record names. ExplicitMtime: of the mtime that is about to be set.
    pub fingerprint: Fingerprint,
}

impl Record {
    /// A new record of an inode.
    pub fn new(ino: Ino, kind: RecordKind) -> Record {
        Record { kind, len: 0, crc: 0, lsn: 0, ino, fingerprint: Fingerprint::default() }
    }
    /// Bytes it takes in a segment.
    pub fn total(&self) -> u64 {
        total(self.len as usize)
    }
    /// Packed header for position `at` of segment `seq`.
    pub fn encode(&self, mount: MountId, seq: u64, at: u64) -> [u8; RECORD_HEADER] {
        let mut out = [0; RECORD_HEADER];
        let words = KindWords::from(self.kind);
        let mut w = Writer(&mut out, 0);
        w.u32(RECORD_MAGIC).put(&[words.tag, words.flags, 0, 0]).u32(self.len).u32(self.crc);
        w.u64(self.lsn).u64(self.ino.0).u64(words.at).u64(words.unique).u64(words.trunc_seq);
        w.u64(words.mtime).u64(words.number).u32(words.refused | self.fingerprint.0);
        let crc = seeded(mount, seq, at, &out[..RECORD_HEADER - 4]);
        out[RECORD_HEADER - 4..].copy_from_slice(&crc.to_le_bytes());
        out
    }
    /// Whether [`Record::decode`] is worth a try: this runs over megabytes at every start.
    pub fn may_start(bytes: &[u8]) -> bool {
        bytes.starts_with(&RECORD_MAGIC.to_le_bytes())
    }
    /// The record at position `at` of segment `seq`; None = nothing valid starts here.
    pub fn decode(bytes: &[u8], mount: MountId, seq: u64, at: u64) -> Option<Record> {
        let body = bytes.get(..RECORD_HEADER - 4)?;
        let mut r = RecordReader(body);
        if r.u32()? != RECORD_MAGIC {
            return None;
        }
        let crc = bytes.get(RECORD_HEADER - 4..RECORD_HEADER)?;
        if seeded(mount, seq, at, body).to_le_bytes() != crc {
            return None;
        }
        let (tag, flags) = (r.u8()?, r.u8()?);
        r.u16()?;
        let (len, crc, lsn, ino) = (r.u32()?, r.u32()?, r.u64()?, Ino(r.u64()?));
        let words = KindWords {
            tag,
            flags,
            at: r.u64()?,
            unique: r.u64()?,
            trunc_seq: r.u64()?,
            mtime: r.u64()?,
            number: r.u64()?,
            refused: r.u32()?,
        };
        let fingerprint = Fingerprint(if flags & FLAG_REFUSED == 0 { words.refused } else { 0 });
        Some(Record { kind: words.kind()?, len, crc, lsn, ino, fingerprint })
    }
}

/// Bytes that a record with this much payload takes.
pub fn total(payload: usize) -> u64 {
    ((RECORD_HEADER + payload) as u64).next_multiple_of(ALIGN)
}

fn mount_seed(mount: MountId) -> u32 {
    crc32c::crc32c(&mount.0.to_le_bytes())
}

fn seeded(mount: MountId, seq: u64, at: u64, body: &[u8]) -> u32 {
    let mut place = [0; 16];
    place[..8].copy_from_slice(&seq.to_le_bytes());
    place[8..].copy_from_slice(&at.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(mount_seed(mount), &place), body)
}

struct Writer<'a>(&'a mut [u8], usize);

impl Writer<'_> {
    fn put(&mut self, b: &[u8]) -> &mut Self {
        self.0[self.1..self.1 + b.len()].copy_from_slice(b);
        self.1 += b.len();
        self
    }
    fn u32(&mut self, v: u32) -> &mut Self {
        self.put(&v.to_le_bytes())
    }
    fn u64(&mut self, v: u64) -> &mut Self {
        self.put(&v.to_le_bytes())
    }
}

struct RecordReader<'a>(&'a [u8]);

impl<'a> RecordReader<'a> {
    fn take(&mut self, n: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(n)?;
        self.0 = rest;
        Some(head)
    }
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }
    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }
    fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }
    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }
    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }
    fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }
}

/// Payload of an intent: a commit with its inline bytes, so that it can be sent again byte for byte.
pub fn encode_commit(f: &CommitFile) -> Vec<u8> {
    let mut out = Vec::with_capacity(64 + f.pieces.len() * 72);
    out.extend(f.ino.0.to_le_bytes());
    out.extend(f.trunc_seq.to_le_bytes());
    out.push(u8::from(f.mtime.is_some()));
    out.extend(f.mtime.map_or(0, |t| t.0).to_le_bytes());
    out.extend(f.grow_to.to_le_bytes());
    out.push(u8::from(f.kill_priv));
    out.extend((f.pieces.len() as u32).to_le_bytes());
    for piece in &f.pieces {
        let (tag, offset, len) = match piece {
            Piece::Extent(e) => (0u8, e.offset, e.len),
            Piece::Inline { offset, bytes } => (1, *offset, bytes.len() as u64),
            Piece::Hole { offset, len } => (2, *offset, *len),
        };
        out.push(tag);
        out.extend(offset.to_le_bytes());
        out.extend(len.to_le_bytes());
        match piece {
            Piece::Extent(e) => {
                out.extend(e.codec.to_le_bytes());
                encode_source(&e.source, &mut out);
            }
            Piece::Inline { bytes, .. } => out.extend_from_slice(bytes),
            Piece::Hole { .. } => {}
        }
    }
    if let Some(set) = &f.set {
        out.extend(encode_set(set));
    }
    out
}

/// Payload of a record of attributes, and the end of an intent that has such.
pub fn encode_set(s: &SetOnCommit) -> Vec<u8> {
    let mut out = Vec::with_capacity(45);
    out.extend(s.told.0.to_le_bytes());
    let given = [s.mode.is_some(), s.uid.is_some(), s.gid.is_some(), s.atime.is_some(), s.mtime.is_some()];
    out.push(given.iter().enumerate().fold(0, |bits, (i, on)| bits | u8::from(*on) << i));
    let mode = s.mode.unwrap_or_default();
    out.extend(mode.from.to_le_bytes());
    out.extend(mode.to.to_le_bytes());
    for id in [s.uid, s.gid].map(Option::unwrap_or_default) {
        out.extend(id.from.to_le_bytes());
        out.extend(id.to.to_le_bytes());
    }
    out.extend(s.atime.unwrap_or_default().0.to_le_bytes());
    out.extend(s.mtime.unwrap_or_default().0.to_le_bytes());
    out
}

/// Inverse of [`encode_set`]. None = damage.
pub fn decode_set(payload: &[u8]) -> Option<SetOnCommit> {
    let mut r = RecordReader(payload);
    let (told, given) = (Time(r.u64()? as i64), r.u8()?);
    let mode = Replaced { from: r.u16()?, to: r.u16()? };
    let (uid, gid) = (Replaced { from: r.u32()?, to: r.u32()? }, Replaced { from: r.u32()?, to: r.u32()? });
    let (atime, mtime) = (Time(r.u64()? as i64), Time(r.u64()? as i64));
    let is = |bit: u8| given >> bit & 1 == 1;
    r.0.is_empty().then_some(SetOnCommit {
        told,
        mode: is(0).then_some(mode),
        uid: is(1).then_some(uid),
        gid: is(2).then_some(gid),
        atime: is(3).then_some(atime),
        mtime: is(4).then_some(mtime),
    })
}

/// Payload of a record of released operations: the numbers of their records.
pub(super) fn encode_released(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

/// Inverse of [`encode_released`].
pub(super) fn decode_released(payload: &[u8]) -> Vec<u64> {
    let mut r = RecordReader(payload);
    std::iter::from_fn(|| r.u64()).collect()
}

fn encode_source(source: &Source, out: &mut Vec<u8>) {
    match source {
        Source::Object { id, home, skip } => {
            out.push(1);
            out.extend(id.session.0.to_le_bytes());
            out.extend(id.incarnation.0.to_le_bytes());
            out.extend(id.counter.to_le_bytes());
            out.extend(home.0.to_le_bytes());
            out.extend(skip.to_le_bytes());
        }
        Source::Inline { index, n, skip } => {
            out.push(2);
            out.extend(index.to_le_bytes());
            out.extend(n.to_le_bytes());
            out.extend(skip.to_le_bytes());
        }
        Source::Zero => out.push(3),
        Source::External { .. } => out.push(0), // no commit has one, and no reader takes this tag
    }
}

/// Inverse of [`encode_commit`]; inline bytes share the payload's memory. None = damage.
pub fn decode_commit(payload: &Bytes) -> Option<CommitFile> {
    let mut r = RecordReader(payload);
    let (ino, trunc_seq) = (Ino(r.u64()?), r.u64()?);
    let (has_mtime, mtime) = (r.u8()? != 0, Time(r.u64()? as i64));
    let (grow_to, kill_priv, count) = (r.u64()?, r.u8()? != 0, r.u32()?);
    let mut pieces = Vec::new();
    for _ in 0..count {
        let (tag, offset, len) = (r.u8()?, r.u64()?, r.u64()?);
        pieces.push(match tag {
            0 => Piece::Extent(Extent { offset, len, codec: r.u16()?, source: decode_source(&mut r)? }),
            1 => Piece::Inline { offset, bytes: payload.slice_ref(r.take(usize::try_from(len).ok()?)?) },
            2 => Piece::Hole { offset, len },
            _ => return None,
        });
    }
    let mtime = has_mtime.then_some(mtime);
    let set = if r.0.is_empty() { None } else { Some(decode_set(r.0)?) };
    Some(CommitFile { ino, trunc_seq, pieces, mtime, grow_to, kill_priv, set })
}

fn decode_source(r: &mut RecordReader<'_>) -> Option<Source> {
    Some(match r.u8()? {
        1 => {
            let (session, incarnation, counter) = (SessionId(r.u128()?), Incarnation(r.u32()?), r.u64()?);
            Source::Object { id: ObjectId { session, incarnation, counter }, home: Ino(r.u64()?), skip: r.u64()? }
        }
        2 => Source::Inline { index: r.u64()?, n: r.u32()?, skip: r.u32()? },
        3 => Source::Zero,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are the format: a change here is a new version. A record ends with the checksum of the rest.
    #[test]
    fn golden_records() {
        let (known, mtime) = (Hlc(9), Some(Time(-1)));
        let (number, covers, unique) = (11, 6, 8);
        let write = |append| RecordKind::Write {
            offset: 4096,
            unique,
            trunc_seq: 2,
            known,
            mtime,
            written: None,
            kill_priv: true,
            append,
        };
        let intent = |append| RecordKind::Intent { number, covers, unique, append };
        let refused = Err(FsError::NoSpace);
        for (kind, len, crc, sum) in [
            (write(false), 5, 0x1122_3344, 0xabef_f94c),
            (write(true), 5, 0x1122_3344, 0x7848_cb04),
            (RecordKind::Barrier { size: 100, trunc_seq: 3 }, 0, 0, 0x661d_b1e5),
            (RecordKind::ExplicitMtime, 0, 0, 0x6faf_3227),
            (intent(false), 0, 0, 0xc0e6_8186),
            (intent(true), 0, 0, 0x1341_b3ce),
            (RecordKind::Done { number, covers, unique, reply: Ok(Hlc(12)) }, 0, 0, 0x784a_06b7),
            (RecordKind::Done { number, covers, unique, reply: refused }, 0, 0, 0xf4e4_491c),
            (RecordKind::Lost, 0, 0, 0xb132_4ae9),
            (RecordKind::Attributes { unique }, 45, 0x1122_3344, 0x731e_962d),
            (RecordKind::WriteBehind, 5, 0x1122_3344, 0xe305_ff34),
            (RecordKind::Released, 16, 0x1122_3344, 0x72d5_cc34),
        ] {
            let record = Record { len, crc, lsn: 7, ..Record::new(Ino(42), kind) };
            let bytes = record.encode(MountId(0xabcd), 3, 4096);
            assert_eq!(bytes[RECORD_HEADER - 4..], u32::to_le_bytes(sum), "{kind:?}: {bytes:x?}");
            assert_eq!(Record::decode(&bytes, MountId(0xabcd), 3, 4096), Some(record));
            assert_eq!(Record::decode(&bytes, MountId(0xabcd), 3, 4112), None, "elsewhere");
        }
    }

    /// These bytes are the format, too.
    #[test]
    fn golden_attributes() {
        let all = SetOnCommit {
            told: Time(1),
            mode: Some(Replaced { from: 0o600, to: 0o644 }),
            uid: Some(Replaced { from: 0, to: 2 }),
            gid: Some(Replaced { from: 3, to: 4 }),
            atime: Some(Time(-1)),
            mtime: Some(Time(5)),
        };
        let bytes = [
            &[1, 0, 0, 0, 0, 0, 0, 0, 0b1_1111, 0x80, 1, 0xa4, 1][..],
            &[0, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0],
            &[0xff; 8],
            &[5, 0, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        assert_eq!(encode_set(&all), bytes);
        let some = SetOnCommit { told: Time(6), gid: Some(Replaced::default()), ..SetOnCommit::default() };
        for set in [all, some, SetOnCommit::default()] {
            let bytes = encode_set(&set);
            assert_eq!(decode_set(&bytes), Some(set));
            assert_eq!((decode_set(&bytes[1..]), decode_set(&[&bytes[..], &[0]].concat())), (None, None), "damage");
            let pieces = vec![Piece::Hole { offset: 1, len: 2 }];
            let file =
                CommitFile { ino: Ino(2), trunc_seq: 0, pieces, mtime: None, grow_to: 3, kill_priv: false, set: None };
            let with = CommitFile { set: Some(set), ..file.clone() };
            for file in [file, with] {
                assert_eq!(decode_commit(&encode_commit(&file).into()), Some(file));
            }
        }
    }

    #[test]
    fn headers_of_earlier_versions_are_read_and_newer_ones_are_refused() {
        let header = JournalHeader { generation: 3, files: 8, ..JournalHeader::default() };
        for version in 1..=4 {
            let mut bytes = header.encode();
            bytes[8] = version;
            let crc = crc32c::crc32c(&bytes[..HEADER - 4]);
            bytes[HEADER - 4..].copy_from_slice(&crc.to_le_bytes());
            assert_eq!(JournalHeader::decode(&bytes), Some(Ok(header)));
        }
        let mut newer = JournalHeader::default().encode();
        newer[8] = 5;
        assert_eq!(JournalHeader::decode(&newer), Some(Err(5)));
    }

    /// These bytes are the format, too.
    #[test]
    fn golden_released_operations() {
        let bytes = [1, 2, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(encode_released(&[0x201, 9]), bytes);
        assert_eq!(decode_released(&bytes), [0x201, 9]);
    }
}
