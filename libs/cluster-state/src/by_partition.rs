//! A hash map with an entry for each partition of the cluster. Background work walks the partitions in the order of
//! their ids, and with an ordinary hash every step would miss the CPU's caches. Here neighbouring ids share a page.

use fusefs_types::PartitionId;
use std::{
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
};

/// A hash map with an entry for each partition. It has no random seed, so that simulations replay.
pub type ByPartition<V> = HashMap<PartitionId, V, BuildHasherDefault<RunHasher>>;

/// Ids of one run get adjacent buckets.
const RUN: u64 = 16;
/// 2^64 divided by the golden ratio.
const MIX: u64 = 0x9e37_79b9_7f4a_7c15;

/// The hasher of [`ByPartition`].
#[derive(Default)]
pub struct RunHasher(u64);

impl Hasher for RunHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |id, byte| id.rotate_left(8) ^ u64::from(*byte));
    }
    fn write_u64(&mut self, id: u64) {
        self.0 = id;
    }
    /// The table takes the bucket from the low bits, and tells the keys of adjacent buckets apart by the high ones.
    fn finish(&self) -> u64 {
        let run = (self.0 / RUN).wrapping_mul(MIX) >> 36;
        (self.0.wrapping_mul(MIX) >> 32 << 32) | (run * RUN + self.0 % RUN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::BTreeSet, hash::BuildHasher};

    #[test]
    fn neighbours_get_adjacent_buckets_and_runs_are_spread() {
        let bucket = |id: u64| BuildHasherDefault::<RunHasher>::default().hash_one(PartitionId(id)) % (1 << 17);
        assert!((160..175).all(|id| bucket(id + 1) == bucket(id) + 1));
        for stride in [1, 3, 1 << 10, 1 << 17] {
            let used: BTreeSet<u64> = (0..50_000).map(|n| bucket(n * stride)).collect();
            assert!(used.len() > 4_000, "{} buckets at a stride of {stride}", used.len());
        }
    }
}
