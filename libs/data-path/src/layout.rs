//! The object format (PROTOCOL 30; table in `docs/reference/FORMATS.md`). Pure: bytes in, bytes out.
//!
//! An object is a 64-byte header and frames of 64 KiB plain data (the last one may be shorter). Each frame has its
//! length and a CRC32C seeded by its frame id (object id, frame index) in front of its data, so a range read needs no
//! header and a swapped, shifted or cut body is detected.

use crate::sums::{BlockSums, append_block, crc_append};
use bytes::{BufMut, Bytes, BytesMut};
use fusefs_types::{Ino, ObjectId, SessionId, ids::Incarnation, limits};
use std::ops::Range;

/// First bytes of every object.
pub const MAGIC: [u8; 8] = *b"FUSEFSO1";
/// Format version of header and frames.
pub const VERSION: u16 = 1;
/// Bytes of the header.
pub const HEADER: u64 = limits::OBJECT_HEADER_BYTES as u64;
/// Plain bytes of a full frame.
pub const FRAME: u64 = limits::FRAME_BYTES as u64;
/// Bytes in front of a frame's data: CRC32C and length.
pub const FRAME_HEAD: u64 = 8;
/// Distance between frame starts.
pub const STRIDE: u64 = FRAME + FRAME_HEAD;

/// Why bytes are not what they should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// Too short.
    #[error("the object is cut")]
    Cut,
    /// Not an object of fusefs.
    #[error("not a fusefs object")]
    Magic,
    /// A newer format or codec.
    #[error("the object has an unknown version or codec; upgrade")]
    Unknown,
    /// A checksum or identity does not match.
    #[error("the object's bytes fail their checksum")]
    Checksum,
}

/// Decoded header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectHeader {
    pub id: ObjectId,
    /// Inode whose partition is the object's home.
    pub home: Ino,
    /// Plain bytes.
    pub plain_len: u64,
}

/// CRC seed of a frame.
fn seed(id: &ObjectId, frame: u32) -> u32 {
    let mut b = [0u8; 32];
    b[..16].copy_from_slice(&id.session.0.to_le_bytes());
    b[16..20].copy_from_slice(&id.incarnation.0.to_le_bytes());
    b[20..28].copy_from_slice(&id.counter.to_le_bytes());
    b[28..].copy_from_slice(&frame.to_le_bytes());
    crc32c::crc32c(&b)
}

/// CRC of what comes before a frame's data.
fn head_crc(id: &ObjectId, frame: u32, len: usize) -> u32 {
    crc32c::crc32c_append(seed(id, frame), &(len as u32).to_le_bytes())
}

fn frame_crc(id: &ObjectId, frame: u32, data: &[u8]) -> u32 {
    crc_append(head_crc(id, frame, data.len()), data)
}

/// Encoded bytes of an object with `plain` bytes.
pub fn encoded_len(plain: u64) -> u64 {
    HEADER + plain + plain.div_ceil(FRAME) * FRAME_HEAD
}

/// Encodes an object from its plain bytes, given in pieces. At most `limits::OBJECT_BYTES_MAX` plain bytes.
pub fn encode<'a>(id: &ObjectId, home: Ino, plain_len: u64, pieces: impl Iterator<Item = &'a [u8]>) -> Bytes {
    let unknown = BlockSums::default();
    encode_parts(id, home, plain_len, pieces.map(|piece| (piece, &unknown))).concat().into()
}

/// As [`encode`], in parts: the header, then each frame in memory of its own, so that it can outlive the others. Copies
/// each byte once, and reads it a second time only where its checksum is not known.
pub(crate) fn encode_parts<'a>(
    id: &ObjectId,
    home: Ino,
    plain_len: u64,
    pieces: impl Iterator<Item = (&'a [u8], &'a BlockSums)>,
) -> Vec<Bytes> {
    let mut header = BytesMut::with_capacity(HEADER as usize);
    put_header(&mut header, &ObjectHeader { id: *id, home, plain_len });
    let mut out = Vec::with_capacity(1 + plain_len.div_ceil(FRAME) as usize);
    out.push(header.freeze());
    let mut left = plain_len;
    let (mut frame, mut sum) = (Vec::new(), None);
    for (piece, sums) in pieces {
        let mut at = 0;
        while at < piece.len() {
            if frame.is_empty() {
                frame = Vec::with_capacity((FRAME_HEAD + left.min(FRAME)) as usize);
                frame.resize(FRAME_HEAD as usize, 0);
                sum = sums.at(at).filter(|_| piece.len() - at >= FRAME as usize);
            }
            let n = (STRIDE as usize - frame.len()).min(piece.len() - at);
            frame.extend_from_slice(&piece[at..at + n]);
            at += n;
            if frame.len() as u64 == STRIDE {
                left = left.saturating_sub(FRAME);
                out.push(seal(std::mem::take(&mut frame), id, out.len() as u32 - 1, sum));
            }
        }
    }
    if !frame.is_empty() {
        out.push(seal(frame, id, out.len() as u32 - 1, None));
    }
    out
}

/// A frame of these plain bytes, as a store would have it.
pub(crate) fn framed(id: &ObjectId, number: u32, data: &[u8]) -> Bytes {
    seal([&[0; FRAME_HEAD as usize], data].concat(), id, number, None)
}

/// Writes the head of a frame. `sum` = CRC of its data, if that is a known whole block.
fn seal(mut frame: Vec<u8>, id: &ObjectId, number: u32, sum: Option<u32>) -> Bytes {
    let (head, data) = frame.split_at_mut(FRAME_HEAD as usize);
    let crc = match sum {
        Some(sum) => append_block(head_crc(id, number, data.len()), sum),
        None => frame_crc(id, number, data),
    };
    head[..4].copy_from_slice(&crc.to_le_bytes());
    head[4..].copy_from_slice(&(data.len() as u32).to_le_bytes());
    frame.into()
}

fn put_header(out: &mut BytesMut, h: &ObjectHeader) {
    let at = out.len();
    out.put_slice(&MAGIC);
    out.put_u16_le(VERSION);
    out.put_u8(0); // codec: plain
    out.put_u8(0); // key: none
    out.put_u128_le(h.id.session.0);
    out.put_u32_le(h.id.incarnation.0);
    out.put_u64_le(h.id.counter);
    out.put_u64_le(h.home.0);
    out.put_u64_le(h.plain_len);
    out.put_u32_le(FRAME as u32);
    let crc = crc32c::crc32c(&out[at..]);
    out.put_u32_le(crc);
}

/// Decodes a header from the first 64 bytes of an object.
pub fn decode_header(b: &[u8]) -> Result<ObjectHeader, FormatError> {
    let b = b.get(..HEADER as usize).ok_or(FormatError::Cut)?;
    if b[..8] != MAGIC {
        return Err(FormatError::Magic);
    }
    if u32_at(b, 60) != crc32c::crc32c(&b[..60]) {
        return Err(FormatError::Checksum);
    }
    if u16::from_le_bytes([b[8], b[9]]) != VERSION || b[10] != 0 || b[11] != 0 || u64::from(u32_at(b, 56)) != FRAME {
        return Err(FormatError::Unknown);
    }
    let mut session = [0; 16];
    session.copy_from_slice(&b[12..28]);
    Ok(ObjectHeader {
        id: ObjectId {
            session: SessionId(u128::from_le_bytes(session)),
            incarnation: Incarnation(u32_at(b, 28)),
            counter: u64_at(b, 32),
        },
        home: Ino(u64_at(b, 40)),
        plain_len: u64_at(b, 48),
    })
}

/// A frame that came back wrong, for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Its bytes in the object, as far as they came.
    pub bytes: Range<u64>,
    /// The checksum that the frame carries; 0 when not even that came.
    pub expected: u32,
    /// The checksum of what came.
    pub found: u32,
}

/// Finds the frame that makes [`decode_frames`] refuse the bytes of a range read.
pub fn damage(id: &ObjectId, frames: &Range<u32>, body: &Bytes) -> Damage {
    let bytes_of = |frame: u32| {
        let from = (frame - frames.start) as usize * STRIDE as usize;
        body.slice(from.min(body.len())..(from + STRIDE as usize).min(body.len()))
    };
    let is_bad = |frame: &u32| decode_frames(id, &(*frame..frame + 1), &bytes_of(*frame)).is_err();
    let frame = frames.clone().find(is_bad).unwrap_or(frames.start);
    let (came, from) = (bytes_of(frame), byte_range(&(frame..frame + 1)).start);
    let (expected, found) = match came.split_at_checked(FRAME_HEAD as usize) {
        Some((head, data)) => {
            let len = data.len().min(u32_at(head, 4) as usize);
            (u32_at(head, 0), frame_crc(id, frame, &data[..len]))
        }
        None => (0, frame_crc(id, frame, &[])),
    };
    Damage { bytes: from..from + came.len() as u64, expected, found }
}

fn u32_at(b: &[u8], at: usize) -> u32 {
    let mut x = [0; 4];
    x.copy_from_slice(&b[at..at + 4]);
    u32::from_le_bytes(x)
}

fn u64_at(b: &[u8], at: usize) -> u64 {
    let mut x = [0; 8];
    x.copy_from_slice(&b[at..at + 8]);
    u64::from_le_bytes(x)
}

/// Frames that hold the plain bytes `[skip, skip + len)`; `len` at least 1.
pub fn frames_of(skip: u64, len: u64) -> Range<u32> {
    let last = skip.saturating_add(len.max(1) - 1) / FRAME;
    (skip / FRAME).min(u64::from(u32::MAX) - 1) as u32..(last.min(u64::from(u32::MAX) - 1) + 1) as u32
}

/// Encoded bytes to read for a run of frames. The store cuts it at the end of the object.
pub fn byte_range(frames: &Range<u32>) -> Range<u64> {
    HEADER + u64::from(frames.start) * STRIDE..HEADER + u64::from(frames.end) * STRIDE
}

/// Plain bytes of each frame of an object that [`encode_parts`] has just made: what came from a store has to be
/// verified. Nothing is copied.
pub(crate) fn plain_frames(parts: &[Bytes]) -> impl Iterator<Item = Bytes> {
    parts.iter().skip(1).map(|frame| frame.slice((FRAME_HEAD as usize).min(frame.len())..))
}

/// As [`decode_frames`], for a range read in parts of [`STRIDE`] bytes. Each frame shares the memory of its part.
pub(crate) fn decode_parts(id: &ObjectId, frames: &Range<u32>, parts: &[Bytes]) -> Result<Vec<Bytes>, FormatError> {
    let is_cut_wrong = parts.iter().rev().skip(1).any(|part| part.len() as u64 != STRIDE);
    if is_cut_wrong || parts.len() > frames.len() {
        return Err(FormatError::Checksum);
    }
    let decode = |(frame, part)| decode_frames(id, &(frame..frame + 1), part)?.pop().ok_or(FormatError::Cut);
    frames.clone().zip(parts).map(decode).collect()
}

/// Splits and verifies the bytes of a range read of `frames`. The result may hold fewer frames when the object ends
/// before; each is full except possibly the object's last. Slices share the body, nothing is copied.
pub fn decode_frames(id: &ObjectId, frames: &Range<u32>, body: &Bytes) -> Result<Vec<Bytes>, FormatError> {
    let mut out = Vec::with_capacity(frames.len().min(body.len() / FRAME_HEAD as usize));
    let mut at = 0usize;
    for frame in frames.clone() {
        if at == body.len() {
            break;
        }
        let head = body.get(at..at + FRAME_HEAD as usize).ok_or(FormatError::Cut)?;
        let len = u32_at(head, 4) as usize;
        if len == 0 || len > FRAME as usize {
            return Err(FormatError::Checksum);
        }
        let from = at + FRAME_HEAD as usize;
        let data = body.get(from..from + len).ok_or(FormatError::Cut)?;
        if u32_at(head, 0) != frame_crc(id, frame, data) {
            return Err(FormatError::Checksum);
        }
        out.push(body.slice(from..from + len));
        at = from + len;
        if len < FRAME as usize && at != body.len() {
            return Err(FormatError::Checksum); // only the last frame is short
        }
    }
    if at == body.len() { Ok(out) } else { Err(FormatError::Checksum) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whole blocks, a piece that was cut behind its first block, and pieces across the borders of frames.
    #[test]
    fn known_checksums_change_no_byte_of_an_object() {
        let id = ObjectId { session: SessionId(5), incarnation: Incarnation(2), counter: 7 };
        let plain: Vec<u8> = (0..9 * FRAME as usize / 2).map(|i| (i * 7 + i / 300) as u8).collect();
        let (sums, _) = BlockSums::of(&plain);
        let unknown = BlockSums::default();
        let block = FRAME as usize;
        for (first, skipped) in [(plain.len(), 0), (2 * block, 0), (block + 100, 0), (block, 1), (3 * block, 5)] {
            let pieces = [(&plain[..first], &sums), (&plain[skipped..], &sums)];
            let len = (plain.len() + first - skipped) as u64;
            // What begins elsewhere has other blocks.
            let pieces = pieces.map(|(piece, sums)| (piece, if skipped > 0 { &unknown } else { sums }));
            let parts = encode_parts(&id, Ino(3), len, pieces.into_iter());
            let whole = encode(&id, Ino(3), len, pieces.iter().map(|(piece, _)| *piece));
            assert!(parts.concat() == whole, "cut at {first}, {skipped} skipped");
            let frames = decode_frames(&id, &frames_of(0, len), &whole.slice(HEADER as usize..)).expect("verified");
            assert!(plain_frames(&parts).eq(frames));
        }
    }

    #[test]
    fn a_body_in_parts_is_taken_and_refused_as_it_is_in_one_piece() {
        let id = ObjectId { session: SessionId(5), incarnation: Incarnation(2), counter: 7 };
        let plain: Vec<u8> = (0..5 * FRAME as usize / 2).map(|i| (i * 7 + i / 300) as u8).collect();
        let whole = encode(&id, Ino(3), plain.len() as u64, [&plain[..]].into_iter()).slice(HEADER as usize..);
        let stride = STRIDE as usize;
        let cut = [0, 3, stride, stride + 9, whole.len() - 1, whole.len()].map(|len| whole.slice(..len));
        let flipped = [0, 4, 100, stride + 6, whole.len() - 1].map(|at| {
            let mut bytes = whole.to_vec();
            bytes[at] ^= 1;
            Bytes::from(bytes)
        });
        let mut taken = 0;
        for body in cut.into_iter().chain(flipped) {
            let parts: Vec<Bytes> = body.chunks(stride).map(Bytes::copy_from_slice).collect();
            for frames in [0..2, 0..3, 0..9, 1..4] {
                let decoded = decode_parts(&id, &frames, &parts).ok();
                assert!(decoded == decode_frames(&id, &frames, &body).ok(), "{} bytes as {frames:?}", body.len());
                taken += usize::from(decoded.is_some_and(|frames| !frames.is_empty()));
            }
        }
        assert_eq!(taken, 5, "the first frame in three runs, and the whole object in two");
    }
}
