//! The blobs of a store as a stream of bytes, for checkpoints and images.

use super::{BlobKey, BlobPlace, BlobStore, HEADER, SegmentSlot, parse_header, read_place};
use std::{collections::BTreeMap, io};

/// The first two fields of a [`HEADER`].
const KEY_BYTES: usize = 12;

impl BlobStore {
    /// A view that later puts and frees do not change; O(1) in the number of blobs.
    pub fn freeze(&self) -> FrozenBlobs {
        FrozenBlobs { index: self.index.clone(), slots: self.slots.clone() }
    }

    /// Adds the blobs of a stream written by [`FrozenBlobs::write_to`].
    pub fn read_from(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        for _ in 0..u64::from_le_bytes(count) {
            let mut header = [0; HEADER as usize];
            from.read_exact(&mut header)?;
            let (key, len) = parse_header(&header);
            if len as usize > fusefs_types::limits::COMMAND_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "blob longer than any command"));
            }
            let mut rest = vec![0; len as usize + 4];
            from.read_exact(&mut rest)?;
            let (bytes, crc) = rest.split_at(len as usize);
            if crc != crc32c::crc32c(bytes).to_le_bytes() {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "blob checksum"));
            }
            self.put(key, bytes)?;
        }
        Ok(())
    }

    /// Takes a stream written by [`FrozenBlobs::write_changes`].
    pub fn read_changes(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let (mut count, mut header) = ([0; 8], [0; HEADER as usize]);
        from.read_exact(&mut count)?;
        let (mut keys, mut gone) = (self.index.keys().copied().peekable(), Vec::new());
        for _ in 0..u64::from_le_bytes(count) {
            from.read_exact(&mut header[..KEY_BYTES])?;
            let (left, _) = parse_header(&header);
            gone.extend(std::iter::from_fn(|| keys.next_if(|key| *key < left)));
            if keys.next() != Some(left) {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a blob of an earlier part is missing"));
            }
        }
        gone.extend(keys);
        gone.into_iter().for_each(|key| self.free(key));
        self.read_from(from)
    }
}

/// Frozen view of a store.
pub struct FrozenBlobs {
    index: imbl::OrdMap<BlobKey, BlobPlace>,
    slots: BTreeMap<u64, SegmentSlot>,
}

impl FrozenBlobs {
    /// Count u64, then per blob: index u64, n u32, len u32, bytes, CRC32C. Little endian.
    pub fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        self.write_from((0, 0), out)
    }

    /// What commands behind the log index `since` have changed; a put has the index of its command. Count u64, then
    /// per older blob that is left: index u64, n u32. Then the newer ones, as in [`FrozenBlobs::write_to`].
    pub fn write_changes(&self, since: u64, out: &mut dyn io::Write) -> io::Result<()> {
        let newer = (since + 1, 0);
        out.write_all(&(self.index.range(..newer).count() as u64).to_le_bytes())?;
        for (key, _) in self.index.range(..newer) {
            out.write_all(&key.0.to_le_bytes())?;
            out.write_all(&key.1.to_le_bytes())?;
        }
        self.write_from(newer, out)
    }

    /// About how many bytes [`FrozenBlobs::write_changes`] writes, and how many [`FrozenBlobs::write_to`] does.
    pub fn snapshot_bytes(&self, since: u64) -> (u64, u64) {
        self.index.iter().fold((0, 0), |(changed, all), (key, place)| {
            let bytes = HEADER + u64::from(place.len) + 4;
            (changed + if key.0 > since { bytes } else { KEY_BYTES as u64 }, all + bytes)
        })
    }

    /// As [`FrozenBlobs::snapshot_bytes`], for changes that do not list the older blobs.
    pub(in crate::replica) fn image_bytes(&self, since: u64) -> (u64, u64) {
        let (changed, all) = self.snapshot_bytes(since);
        (changed - (KEY_BYTES * self.index.range(..=(since, u32::MAX)).count()) as u64, all)
    }

    pub(in crate::replica) fn write_from(&self, first: BlobKey, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&(self.index.range(first..).count() as u64).to_le_bytes())?;
        for (key, place) in self.index.range(first..) {
            let slot = self.slots.get(&place.segment).ok_or(io::ErrorKind::NotFound)?;
            let bytes = read_place(&slot.segment, place)?;
            out.write_all(&key.0.to_le_bytes())?;
            out.write_all(&key.1.to_le_bytes())?;
            out.write_all(&place.len.to_le_bytes())?;
            out.write_all(&bytes)?;
            out.write_all(&place.crc.to_le_bytes())?;
        }
        Ok(())
    }
}
