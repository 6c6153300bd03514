//! Space of volumes: what they may use, what they use, and what is reported to clients about it.

use bytes::Bytes;

/// A renewed lease, and what the holder should know of its volume by now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// Length in ms.
    pub ms: u64,
    /// Generation of the volume's map.
    pub map_generation: u64,
    /// The volume's space; None from a master that does not say.
    pub space: Option<VolumeSpace>,
    /// The session's secret from now on, after a change of the cluster token. Empty = the one that it has.
    pub secret: Bytes,
    /// The masters have not recorded the session's credential. The client should open the session again.
    pub wants_token: bool,
    /// [`crate::cluster::StoreRecord::upload_tag`] of the volume's store; empty from a master that does not say.
    pub upload_tag: String,
    /// The client should fetch the store's record even if it has that tag, to confirm that it has followed.
    pub wants_store_access: bool,
}

/// Space of a volume as the masters last counted it, from the heartbeats of its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VolumeSpace {
    /// Bytes that it may have, 0 = unlimited.
    pub capacity: u64,
    /// Inodes that it may have, 0 = unlimited.
    pub inodes: u64,
    /// Bytes that it has.
    pub used: u64,
    /// Inodes that it has; 0 from a master that does not say.
    pub used_inodes: u64,
}

impl PartitionUsage {
    /// Bytes that count against a volume's capacity: each byte of a file once, wherever it is stored. Bytes that only
    /// the trash keeps do not count, because it gives them up when writes need the room.
    pub fn space(&self) -> u64 {
        self.bytes.saturating_sub(self.trash_bytes)
    }
    /// Inodes, without those that only the trash keeps.
    pub fn live_inodes(&self) -> u64 {
        self.inodes.saturating_sub(self.trash_inodes)
    }
}

/// Counters of one partition, kept by `apply`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct PartitionUsage {
    /// Inodes including orphans.
    pub inodes: u64,
    /// Bytes allocated by extents, and those of extended attributes.
    pub bytes: u64,
    /// Unpacked inline bytes.
    pub inline_bytes: u64,
    /// Cross-partition transactions coordinated so far.
    pub transactions: u64,
    /// Client operations applied so far.
    pub operations: u64,
    /// Orphans (nlink 0, still pinned or not yet freed).
    pub orphans: u64,
    /// Objects with a record.
    pub objects: u64,
    /// Bytes of these objects in the store, dead ones included until they are deleted.
    pub stored_bytes: u64,
    /// Bytes of these objects that belong to files. An object without such bytes is deleted.
    pub live_bytes: u64,
    /// Inodes that only the trash keeps, and those that it has given up and that are not freed yet.
    pub trash_inodes: u64,
    /// Bytes allocated by them.
    pub trash_bytes: u64,
    /// Bytes of files that only a source has.
    pub external_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_only_the_trash_keeps_takes_no_space() {
        let usage = PartitionUsage { bytes: 100, inline_bytes: 60, inodes: 9, ..PartitionUsage::default() };
        assert_eq!((usage.space(), usage.live_inodes()), (100, 9));
        let removed = PartitionUsage { trash_bytes: 60, trash_inodes: 8, ..usage };
        assert_eq!((removed.space(), removed.live_inodes()), (40, 1));
    }
}
