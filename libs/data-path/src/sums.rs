//! Checksums that are computed once and used twice: by the journal for a whole write, and by the object for each frame.
//!
//! A CRC is linear: that of two runs of bytes follows from those of both runs, without the bytes.

use crc_fast::{CrcAlgorithm, Digest};
use fusefs_types::limits;
use std::sync::{Arc, LazyLock};

/// Bytes of a block: a frame that consists of one whole block needs no other checksum.
const BLOCK: usize = limits::FRAME_BYTES;

/// What a CRC becomes when [`BLOCK`] zeroes follow, by its bytes.
static SHIFTED: LazyLock<[[u32; 256]; 4]> = LazyLock::new(|| {
    let bits: [u32; 32] = std::array::from_fn(|bit| crc32c::crc32c_combine(1 << bit, 0, BLOCK));
    let of = |byte: usize, value: usize| {
        (0..8_usize).filter(|bit| value >> bit & 1 == 1).fold(0, |sum, bit| sum ^ bits[8 * byte + bit])
    };
    std::array::from_fn(|byte| std::array::from_fn(|value| of(byte, value)))
});

/// CRC32C of file data. On long inputs `crc-fast` is several times as fast as `crc32c`.
pub(crate) fn crc(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// CRC32C of what `crc` stands for and these bytes behind it.
pub(crate) fn crc_append(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

/// CRC32C of what `crc` stands for and a whole block with the checksum `block` behind it.
pub(crate) fn append_block(crc: u32, block: u32) -> u32 {
    let bytes = crc.to_le_bytes();
    SHIFTED.iter().zip(bytes).fold(block, |sum, (table, byte)| sum ^ table[usize::from(byte)])
}

/// CRC32C of each whole block of a run of bytes, from its beginning on. May know fewer.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlockSums(Option<Arc<[u32]>>);

impl BlockSums {
    /// Of these bytes, and the CRC32C of all of them: one pass.
    pub fn of(bytes: &[u8]) -> (BlockSums, u32) {
        let (mut sums, mut all) = (Vec::with_capacity(bytes.len() / BLOCK), 0);
        for block in bytes.chunks(BLOCK) {
            if block.len() == BLOCK {
                let sum = crc(block);
                sums.push(sum);
                all = append_block(all, sum);
            } else {
                all = crc_append(all, block);
            }
        }
        (BlockSums(Some(sums.into())), all)
    }
    /// The checksum of the whole block that begins at byte `at`, if it is known.
    pub fn at(&self, at: usize) -> Option<u32> {
        let sums = self.0.as_ref().filter(|_| at.is_multiple_of(BLOCK))?;
        sums.get(at / BLOCK).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_and_its_blocks_have_the_checksums_of_their_bytes() {
        let bytes: Vec<u8> = (0..3 * BLOCK + 777).map(|i| (i * 31 + i / 251) as u8).collect();
        for len in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, bytes.len()] {
            let (sums, all) = BlockSums::of(&bytes[..len]);
            assert_eq!(all, crc32c::crc32c(&bytes[..len]));
            for at in (0..len).step_by(BLOCK) {
                let block = bytes[..len].get(at..at + BLOCK).map(crc32c::crc32c);
                assert_eq!(sums.at(at), block);
            }
            assert_eq!((sums.at(1), sums.at(4 * BLOCK)), (None, None));
        }
        let seed = 0xdead_beef;
        assert_eq!(crc_append(seed, &bytes), crc32c::crc32c_append(seed, &bytes));
        assert_eq!(append_block(seed, crc32c::crc32c(&bytes[..BLOCK])), crc32c::crc32c_append(seed, &bytes[..BLOCK]));
    }
}
