//! The hash by which a journal names its volume. It is part of the format.

use fusefs_types::{ClusterId, VolumeId};

/// Names a volume of a cluster in a journal's header: FNV-1a over both ids, little-endian, never 0. The sessions tell
/// two volumes with the same mark apart.
pub fn volume_mark(cluster: ClusterId, volume: VolumeId) -> u64 {
    let bytes = cluster.0.to_le_bytes().into_iter().chain(volume.0.to_le_bytes());
    bytes.fold(0xcbf2_9ce4_8422_2325_u64, |h, b| (h ^ u64::from(b)).wrapping_mul(0x100_0000_01b3)).max(1)
}
