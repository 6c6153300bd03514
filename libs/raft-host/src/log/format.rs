//! Bytes of the log: segment header, batch header, records. All integers little-endian, all CRCs seeded with the disk's
//! id, so that bytes of another disk or another place never pass.

use crate::{
    codec::{self, Bad, ByteReader, VERSION},
    hard_state::ReplicaKey,
    raft::LogEntry,
};
use bytes::{BufMut, Bytes};
use fusefs_types::{PartitionId, ReplicaId};

/// Bytes of a segment header.
pub(crate) const SEGMENT_HEADER: u64 = 64;
/// Bytes of a batch header.
pub(crate) const BATCH_HEADER: usize = 56;
/// Bytes before a record's body: length, crc, kind, version, group, replica.
pub(crate) const RECORD_HEADER: usize = 4 + 4 + 1 + 1 + 8 + 8;
const SEGMENT_MAGIC: u64 = u64::from_le_bytes(*b"FUSEFSL1");
const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"FBAT");

/// A place in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Mark {
    pub segment: u64,
    pub offset: u64,
}

impl Mark {
    /// So many bytes further.
    pub(crate) fn plus(self, bytes: usize) -> Mark {
        Mark { offset: self.offset + bytes as u64, ..self }
    }

    /// The place of the batch behind one of so many bytes that is here.
    pub(crate) fn behind(self, bytes: usize) -> Mark {
        Mark { offset: self.plus(bytes).offset.next_multiple_of(8), ..self }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum RecordKind {
    Entry = 1,
    State = 2,
    /// Removes entries from an index on.
    Truncate = 3,
    /// Fills the place of a damaged record; belongs to no replica.
    Gap = 4,
}

fn crc(seed: u32, parts: &[&[u8]]) -> u32 {
    parts.iter().fold(seed, |crc, part| crc32c::crc32c_append(crc, part))
}

/// CRC seed of a disk.
pub(crate) fn seed_of(disk: u128) -> u32 {
    crc32c::crc32c(&disk.to_le_bytes())
}

pub(crate) fn segment_header(seed: u32, segment: u64, prev_end: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(SEGMENT_HEADER as usize);
    out.put_u64_le(SEGMENT_MAGIC);
    out.put_u64_le(segment);
    out.put_u64_le(prev_end);
    out.put_u32_le(crc(seed, &[&out]));
    out.resize(SEGMENT_HEADER as usize, 0);
    out
}

/// Where the previous segment ended.
pub(crate) fn check_segment_header(seed: u32, segment: u64, bytes: &[u8]) -> Result<u64, Bad> {
    if bytes.len() < SEGMENT_HEADER as usize {
        return Err(Bad);
    }
    let mut r = ByteReader(Bytes::copy_from_slice(&bytes[..28]));
    let (magic, number, prev_end, sum) = (r.u64()?, r.u64()?, r.u64()?, r.u32()?);
    if magic != SEGMENT_MAGIC || number != segment || sum != crc(seed, &[&bytes[..24]]) {
        return Err(Bad);
    }
    Ok(prev_end)
}

/// Header of a batch at `at`; everything before `synced` was durable when this was written.
pub(crate) fn batch_header(seed: u32, at: Mark, synced: Mark, payload: &[u8]) -> [u8; BATCH_HEADER] {
    let mut out = Vec::with_capacity(BATCH_HEADER);
    out.put_u32_le(BATCH_MAGIC);
    out.put_u32_le(u32::from(VERSION));
    out.put_u64_le(at.segment);
    out.put_u64_le(at.offset);
    out.put_u64_le(synced.segment);
    out.put_u64_le(synced.offset);
    out.put_u32_le(u32::try_from(payload.len()).unwrap_or(u32::MAX));
    out.put_u32_le(crc(seed, &[payload]));
    out.put_u32_le(0);
    let sum = crc(seed, &[&out]);
    out.put_u32_le(sum);
    let mut fixed = [0; BATCH_HEADER];
    fixed.copy_from_slice(&out);
    fixed
}

/// A header that passed its own CRC.
pub(crate) struct BatchHead {
    pub len: u32,
    pub crc: u32,
}

pub(crate) fn check_batch_header(seed: u32, at: Mark, bytes: &[u8]) -> Option<BatchHead> {
    let head = bytes.get(..BATCH_HEADER)?;
    if head[..4] != BATCH_MAGIC.to_le_bytes() {
        return None;
    }
    let mut r = ByteReader(Bytes::copy_from_slice(head));
    let parse = |r: &mut ByteReader| -> Result<BatchHead, Bad> {
        let _magic = r.u32()?;
        if r.u32()? != u32::from(VERSION) || (Mark { segment: r.u64()?, offset: r.u64()? }) != at {
            return Err(Bad);
        }
        let _synced = (r.u64()?, r.u64()?);
        let (len, sum) = (r.u32()?, r.u32()?);
        let _reserved = r.u32()?;
        if r.u32()? != crc(seed, &[&head[..BATCH_HEADER - 4]]) {
            return Err(Bad);
        }
        Ok(BatchHead { len, crc: sum })
    };
    parse(&mut r).ok()
}

/// Whether these bytes begin with the header of a batch that has a right checksum, for whatever place.
pub(crate) fn is_batch_header(seed: u32, bytes: &[u8]) -> bool {
    let Some((head, sum)) = bytes.get(..BATCH_HEADER).map(|head| head.split_at(BATCH_HEADER - 4)) else { return false };
    head[..4] == BATCH_MAGIC.to_le_bytes() && sum == crc(seed, &[head]).to_le_bytes()
}

/// Does the payload match its header?
pub(crate) fn check_payload(seed: u32, head: &BatchHead, payload: &[u8]) -> bool {
    crc(seed, &[payload]) == head.crc
}

/// Appends one record without its checksum ([`seal`]); returns its length. `body` writes the body.
pub(crate) fn put_record(out: &mut Vec<u8>, kind: RecordKind, key: ReplicaKey, body: impl FnOnce(&mut Vec<u8>)) -> u32 {
    let start = out.len();
    let mut head = [0; RECORD_HEADER];
    (head[8], head[9]) = (kind as u8, VERSION);
    head[10..18].copy_from_slice(&key.group.0.to_le_bytes());
    head[18..].copy_from_slice(&key.replica.0.to_le_bytes());
    out.extend_from_slice(&head);
    body(out);
    let len = u32::try_from(out.len() - start).unwrap_or(u32::MAX);
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
    len
}

/// Gives one whole record of [`put_record`] its checksum.
pub(crate) fn seal(seed: u32, record: &mut [u8]) {
    let sum = crc(seed, &[&record[8..]]);
    record[4..8].copy_from_slice(&sum.to_le_bytes());
}

/// Whether these bytes begin with a whole record with a right checksum, of a known kind or not.
pub(crate) fn intact(seed: u32, bytes: &[u8]) -> bool {
    if bytes.len() < RECORD_HEADER || !(1..16).contains(&bytes[8]) {
        return false;
    }
    let word = |i: usize| u32::from_le_bytes([bytes[i], bytes[i + 1], bytes[i + 2], bytes[i + 3]]);
    let len = word(0) as usize;
    (RECORD_HEADER..=bytes.len()).contains(&len) && crc(seed, &[&bytes[8..len]]) == word(4)
}

/// The key in a record's header, whether the record is intact or not.
pub(crate) fn key_of(record: &[u8]) -> Option<ReplicaKey> {
    let mut r = ByteReader(Bytes::copy_from_slice(record.get(10..RECORD_HEADER)?));
    Some(ReplicaKey { group: PartitionId(r.u64().ok()?), replica: ReplicaId(r.u64().ok()?) })
}

/// Makes one [`RecordKind::Gap`] record out of at least [`RECORD_HEADER`] bytes.
pub(crate) fn fill_gap(seed: u32, place: &mut [u8]) {
    let mut record = Vec::with_capacity(place.len());
    let nobody = ReplicaKey { group: PartitionId(0), replica: ReplicaId(0) };
    put_record(&mut record, RecordKind::Gap, nobody, |out| out.resize(place.len().max(RECORD_HEADER), 0));
    seal(seed, &mut record);
    place.copy_from_slice(&record[..place.len()]);
}

/// One record out of a payload: kind, key, body; advances the reader.
pub(crate) fn get_record(seed: u32, payload: &mut Bytes) -> Result<(RecordKind, ReplicaKey, Bytes), Bad> {
    if payload.len() < RECORD_HEADER {
        return Err(Bad);
    }
    let mut r = ByteReader(payload.clone());
    let (len, sum) = (r.u32()? as usize, r.u32()?);
    if len < RECORD_HEADER || len > payload.len() {
        return Err(Bad);
    }
    let record = payload.split_to(len);
    if crc(seed, &[&record[8..]]) != sum {
        return Err(Bad);
    }
    let mut r = ByteReader(record.slice(8..));
    let kind = match r.u8()? {
        1 => RecordKind::Entry,
        2 => RecordKind::State,
        3 => RecordKind::Truncate,
        4 => RecordKind::Gap,
        _ => return Err(Bad),
    };
    r.version()?;
    let key = ReplicaKey { group: PartitionId(r.u64()?), replica: ReplicaId(r.u64()?) };
    Ok((kind, key, r.0))
}

/// Decodes the record of an entry as read back from a segment.
pub(crate) fn get_entry_record(seed: u32, key: ReplicaKey, mut bytes: Bytes) -> Result<LogEntry, Bad> {
    let (kind, found, body) = get_record(seed, &mut bytes)?;
    if kind != RecordKind::Entry || found != key {
        return Err(Bad);
    }
    let mut r = ByteReader(body);
    let entry = codec::get_entry(&mut r)?;
    r.end()?;
    Ok(entry)
}
