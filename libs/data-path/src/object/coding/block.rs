//! The unit of coded objects: a payload, a byte that says how it is packed, and a seal or a checksum.

use super::{
    cipher::{Cipher, SEAL_BYTES},
    zstd::Zstd,
};
use crate::{
    StoreError,
    sums::{crc, crc_append},
};
use fusefs_types::cluster::SecretKey;

/// The packing of a payload that is not compressed. Any other value counts the padding behind a zstd frame.
pub(super) const RAW: u8 = u8::MAX;

/// Protects the blocks of one object.
pub(super) enum BlockCodec {
    Sealed(Cipher),
    /// With the checksum of label and name.
    Summed(u32),
}

impl BlockCodec {
    pub fn new(key: Option<&SecretKey>, label: &'static str, name: &str) -> Result<BlockCodec, StoreError> {
        match key {
            Some(key) => Cipher::new(key, label, name).map(BlockCodec::Sealed),
            None => Ok(BlockCodec::Summed(crc_append(crc(label.as_bytes()), name.as_bytes()))),
        }
    }

    /// Bytes that a block has besides its payload.
    pub fn overhead(is_sealed: bool) -> usize {
        1 + if is_sealed { SEAL_BYTES } else { size_of::<u32>() }
    }

    fn own_overhead(&self) -> usize {
        BlockCodec::overhead(matches!(self, BlockCodec::Sealed(_)))
    }

    /// `number` is the block's place in its object.
    pub fn encode(&self, number: u32, payload: &[u8], packing: u8) -> Result<Vec<u8>, StoreError> {
        let mut block = Vec::with_capacity(payload.len() + self.own_overhead());
        block.extend_from_slice(payload);
        block.push(packing);
        match self {
            BlockCodec::Sealed(cipher) => {
                let seal = cipher.encrypt(&number.to_le_bytes(), &mut block)?;
                block.extend(seal);
            }
            BlockCodec::Summed(seed) => block.extend(sum(*seed, number, &block)),
        }
        Ok(block)
    }

    /// Verifies a block, and only then unpacks it to at most `most` bytes. A raw one keeps its memory.
    pub fn decode(&self, number: u32, mut block: Vec<u8>, zstd: &mut Zstd, most: usize) -> Option<Vec<u8>> {
        let end = block.len().checked_sub(self.own_overhead())? + 1;
        let (body, trailer) = block.split_at_mut(end);
        match self {
            BlockCodec::Sealed(cipher) => cipher.decrypt(&number.to_le_bytes(), body, trailer)?,
            BlockCodec::Summed(seed) => (*trailer == sum(*seed, number, body)).then_some(())?,
        }
        block.truncate(end);
        match block.pop()? {
            RAW => Some(block),
            padding => zstd.decompress(&block[..block.len().checked_sub(padding.into())?], most),
        }
    }
}

fn sum(seed: u32, number: u32, body: &[u8]) -> [u8; 4] {
    crc_append(crc_append(seed, &number.to_le_bytes()), body).to_le_bytes()
}
