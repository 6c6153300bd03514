//! A coded object of file data: a magic number, a block with the plain header, and a block for each plain frame.

use super::{
    SIZE_MODULUS,
    block::{BlockCodec, RAW},
    zstd::Zstd,
};
use crate::{
    StoreError,
    layout::{self, FRAME, HEADER, STRIDE},
    object::ObjectBody,
};
use bytes::Bytes;
use fusefs_types::{cluster::SecretKey, limits};
use std::ops::Range;

const MAGIC: &[u8; 8] = b"FUSEFSO2";
pub(super) const FRAMES_MAX: usize = limits::OBJECT_BYTES_MAX / limits::FRAME_BYTES;
/// After so many frames in a row that do not shrink, only every [`RETRY_EVERY`]th is tried.
const MISSES_MAX: usize = 4;
const RETRY_EVERY: usize = 8;

/// How the objects of one part of a store are coded.
#[derive(Clone)]
pub(super) struct DataFormat {
    pub key: Option<SecretKey>,
    pub is_compressed: bool,
}

/// The decoded beginning of an object.
pub(super) struct ObjectHead {
    /// The plain header.
    pub header: Bytes,
    /// Where each frame's block begins, and where the last one ends.
    offsets: Vec<u32>,
}

impl ObjectHead {
    /// Where those of the frames are that the object has.
    pub fn blocks(&self, frames: &Range<usize>) -> Vec<Range<u64>> {
        let pairs = self.offsets.windows(2).take(frames.end).skip(frames.start);
        pairs.map(|pair| pair[0].into()..pair[1].into()).collect()
    }
}

impl DataFormat {
    fn overhead(&self) -> u64 {
        BlockCodec::overhead(self.key.is_some()) as u64
    }

    /// Bytes of the block of a full frame that is not compressed.
    pub fn stride(&self) -> u64 {
        STRIDE + self.overhead()
    }

    /// Where a frame's block begins; with compression, at the latest.
    pub fn offset(&self, frame: usize) -> u64 {
        let table = if self.is_compressed { FRAMES_MAX * size_of::<u32>() } else { 0 };
        (MAGIC.len() + table) as u64 + HEADER + self.overhead() + frame as u64 * self.stride()
    }

    /// The plain size of an object with so many stored bytes. Of a compressed one only this is known: the largest
    /// size stands for a whole object, and 0 for a cut one.
    pub fn plain_size(&self, stored: u64) -> u64 {
        match stored.checked_sub(self.offset(0)) {
            Some(rest) if !self.is_compressed => {
                HEADER + rest / self.stride() * STRIDE + (rest % self.stride()).saturating_sub(self.overhead())
            }
            Some(_) if stored.is_multiple_of(SIZE_MODULUS) => layout::encoded_len(limits::OBJECT_BYTES_MAX as u64),
            _ => 0,
        }
    }

    pub fn encode(&self, name: &str, plain: &ObjectBody) -> Result<ObjectBody, StoreError> {
        let refused = || StoreError::Refused(format!("{name} is no object of file data"));
        let (header, frames) = split(plain).ok_or_else(refused)?;
        let (codec, mut zstd) = (BlockCodec::new(self.key.as_ref(), "frame", name)?, Zstd::default());
        let (mut parts, mut misses) = (vec![Bytes::new()], 0);
        for (n, frame) in frames.iter().enumerate() {
            let is_tried = self.is_compressed && (misses < MISSES_MAX || n % RETRY_EVERY == 0);
            let packed = is_tried.then(|| zstd.compress(frame)).flatten();
            misses = if packed.is_some() { 0 } else { misses + 1 };
            let (payload, packing) = packed.as_deref().map_or((&frame[..], RAW), |packed| (packed, 0));
            parts.push(codec.encode(n as u32, payload, packing)?.into());
        }
        let mut head = header.to_vec();
        if self.is_compressed {
            head.extend((1..=FRAMES_MAX).flat_map(|n| (parts.get(n).map_or(0, Bytes::len) as u32).to_le_bytes()));
            let len = self.offset(0) + parts.iter().map(|part| part.len() as u64).sum::<u64>();
            parts.push(vec![0; (len.next_multiple_of(SIZE_MODULUS) - len) as usize].into());
        }
        let head = BlockCodec::new(self.key.as_ref(), "header", name)?.encode(0, &head, RAW)?;
        parts[0] = [&MAGIC[..], &head].concat().into();
        Ok(ObjectBody::new(parts))
    }

    /// `stored` begins with the object's first byte.
    pub fn decode_head(&self, name: &str, stored: &[u8]) -> Result<ObjectHead, StoreError> {
        let codec = BlockCodec::new(self.key.as_ref(), "header", name)?;
        let block = stored.get(..self.offset(0) as usize).and_then(|head| head.strip_prefix(MAGIC));
        let head = block.and_then(|block| codec.decode(0, block.to_vec(), &mut Zstd::default(), 0));
        head.and_then(|head| self.parse_head(&head)).ok_or(StoreError::Damaged)
    }

    fn parse_head(&self, head: &[u8]) -> Option<ObjectHead> {
        let (header, table) = head.split_at_checked(HEADER as usize)?;
        let plain = Some(layout::decode_header(header).ok()?.plain_len);
        let plain = plain.filter(|len| *len <= limits::OBJECT_BYTES_MAX as u64)?;
        let mut offsets = vec![self.offset(0) as u32];
        for n in 0..plain.div_ceil(FRAME) {
            let raw = (self.stride() - FRAME + (plain - n * FRAME).min(FRAME)) as u32;
            let len = table.as_chunks().0.get(n as usize).map_or(raw, |len| u32::from_le_bytes(*len));
            offsets.push(offsets.last()? + Some(len).filter(|len| (1..=raw).contains(len))?);
        }
        offsets.shrink_to_fit();
        Some(ObjectHead { header: Bytes::copy_from_slice(header), offsets })
    }

    /// The plain frames from `first` on.
    pub fn decode_frames(&self, name: &str, first: usize, blocks: Vec<Bytes>) -> Result<Vec<Bytes>, StoreError> {
        let (codec, mut zstd) = (BlockCodec::new(self.key.as_ref(), "frame", name)?, Zstd::default());
        // Caches charge a frame by its length, so it must not keep the memory of a whole response.
        let own = |block: Bytes| if self.is_compressed { block.to_vec() } else { block.into() };
        let decode = |(n, block)| codec.decode(n, own(block), &mut zstd, STRIDE as usize).map(Bytes::from);
        (first as u32..).zip(blocks).map(decode).collect::<Option<_>>().ok_or(StoreError::Damaged)
    }

    /// A whole object, of which every byte is checked.
    pub fn decode(&self, name: &str, stored: &Bytes) -> Result<Bytes, StoreError> {
        let head = self.decode_head(name, stored)?;
        let end = head.offsets.last().map_or(0, |end| *end as usize);
        let padded = if self.is_compressed { end.next_multiple_of(SIZE_MODULUS as usize) } else { end };
        if stored.len() != padded || stored[end..].iter().any(|byte| *byte != 0) {
            return Err(StoreError::Damaged);
        }
        let frames = self.decode_frames(name, 0, cut(stored, 0, &head.blocks(&(0..FRAMES_MAX)))?)?;
        Ok(ObjectBody::new([head.header].into_iter().chain(frames).collect()).join())
    }
}

/// Blocks out of the bytes of an object from `start` on.
pub(super) fn cut(stored: &Bytes, start: u64, blocks: &[Range<u64>]) -> Result<Vec<Bytes>, StoreError> {
    let one = |block: &Range<u64>| stored.get((block.start - start) as usize..(block.end - start) as usize);
    blocks.iter().map(|block| one(block).map(|bytes| stored.slice_ref(bytes)).ok_or(StoreError::Damaged)).collect()
}

/// Header and frames of a plain object. None: it could not be read back.
fn split(plain: &ObjectBody) -> Option<(Bytes, Vec<Bytes>)> {
    let are_frames = |parts: &[Bytes]| {
        parts.iter().rev().skip(1).all(|part| part.len() as u64 == STRIDE)
            && parts.last().is_none_or(|last| last.len() as u64 <= STRIDE)
    };
    let (header, frames) = match plain.parts() {
        [header, frames @ ..] if header.len() as u64 == HEADER && are_frames(frames) => {
            (header.clone(), frames.to_vec())
        }
        _ => {
            let all = plain.join();
            let (header, frames) = all.split_at_checked(HEADER as usize)?;
            (all.slice_ref(header), frames.chunks(STRIDE as usize).map(|frame| all.slice_ref(frame)).collect())
        }
    };
    let len = layout::decode_header(&header).ok()?.plain_len;
    (len <= limits::OBJECT_BYTES_MAX as u64 && layout::encoded_len(len) == plain.len()).then_some((header, frames))
}
