//! The state of a replica as the stream of an image, and back. The first part of an image is a checkpoint's stream.
//! Later parts have the changes, without a list of the inline bytes that remain: the partition's records name those.

use super::{
    blob::BlobStore,
    machine::{FrozenMachine, PartitionMachine, WHOLE, read_index, short_digest},
};
use fusefs_meta_state::{LEVEL, Partition, Restoring};
use fusefs_raft_host::Frozen;
use fusefs_types::{
    FsResult, Hlc,
    backup::{PartitionImage, Rebirth},
    ops::PartitionUsage,
};
use std::io;

/// First byte of a later part.
const CHANGES: u8 = 3;

/// A frozen state that becomes an image.
pub(crate) struct Capture {
    pub(super) frozen: FrozenMachine,
    /// Log index and digest of the checkpoint that this replica has loaded last.
    pub(super) loaded: (u64, u64),
    /// Term of the leader.
    pub(super) term: u64,
}

impl Capture {
    pub(crate) fn stamp(&self) -> Hlc {
        self.frozen.partition.last()
    }

    pub(crate) fn usage(&self) -> PartitionUsage {
        self.frozen.partition.usage()
    }

    /// Its image, without the place in the store.
    pub(crate) fn image(&self) -> PartitionImage {
        let p = &self.frozen.partition;
        PartitionImage {
            partition: p.id(),
            stamp: p.last(),
            term: self.term,
            index: self.frozen.index,
            level: p.level(),
            digest: short_digest(p),
            content: p.content_digest(),
            ..PartitionImage::default()
        }
    }

    /// Whether this replica knows all changes since an image. A checkpoint does not tell what was removed before it.
    pub(crate) fn has_executed_since(&self, image: &PartitionImage) -> bool {
        let is_earlier = image.partition == self.frozen.partition.id() && image.index < self.frozen.index;
        is_earlier && (self.loaded.0 < image.index || self.loaded == (image.index, image.digest))
    }

    /// About the bytes of the changes after a log index, and of the whole state. Blocking.
    pub(crate) fn bytes(&self, since: u64) -> (u64, u64) {
        let (blobs, trees) = (self.frozen.blobs.image_bytes(since), self.frozen.partition.snapshot_bytes(since));
        (blobs.0 + trees.0, blobs.1 + trees.1)
    }

    /// Writes the changes after a log index, or the whole state. Blocking.
    pub(crate) fn write(&self, since: Option<u64>, out: &mut dyn io::Write) -> io::Result<()> {
        let Some(since) = since else { return self.frozen.write_to(out) };
        out.write_all(&[CHANGES])?;
        out.write_all(&self.frozen.index.to_le_bytes())?;
        self.frozen.blobs.write_from((since.saturating_add(1), 0), out)?;
        self.frozen.partition.write_changes(since, out)
    }
}

/// The state that an image has.
pub(crate) struct LoadedImage {
    index: u64,
    partition: Partition,
    blobs: BlobStore,
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl LoadedImage {
    /// Reads all parts, and compares the result with what the catalog says. Blocking.
    pub(crate) fn read(from: &mut dyn io::Read, mut blobs: BlobStore, image: &PartitionImage) -> io::Result<Self> {
        let mut index = read_index(from, WHOLE)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        if image.level > LEVEL {
            return Err(io::ErrorKind::Unsupported.into());
        }
        blobs.read_from(from)?;
        let mut partition = Restoring::read_from(from)?;
        while let Some(later) = read_index(from, CHANGES)? {
            index = later;
            blobs.read_from(from)?;
            partition = partition.read_changes(from)?;
        }
        let partition = partition.finish();
        if (index, short_digest(&partition)) != (image.index, image.digest) {
            return Err(invalid("it is not the state that the catalog names"));
        }
        if !blobs.keep_only(partition.blob_keys().map(|key| (key.index, key.n))) {
            return Err(invalid("it lacks the data of small files"));
        }
        Ok(LoadedImage { index, partition, blobs })
    }

    pub(crate) fn into_partition(self) -> Partition {
        self.partition
    }

    /// The state machine of a reader outside the cluster. Blocking.
    pub(crate) fn into_machine(self, rebirth: &Rebirth) -> FsResult<PartitionMachine> {
        let index = self.index.saturating_add(1);
        Ok(PartitionMachine::detached(self.partition.cloned(rebirth, index)?, self.blobs, index))
    }

    /// The first checkpoint of a replica that starts from this image, and its log index. Blocking.
    pub(crate) fn cloned(self, rebirth: &Rebirth) -> io::Result<(Box<dyn Frozen>, u64)> {
        let index = self.index.saturating_add(1);
        let partition = self.partition.cloned(rebirth, index).map_err(|_| invalid("it belongs to another volume"))?;
        Ok((Box::new(FrozenMachine { index, partition, blobs: self.blobs.freeze() }), index))
    }
}
