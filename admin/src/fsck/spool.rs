//! Groups object IDs by the prefix of their keys. What exceeds the memory goes into a temporary file without a name.

use crate::Observer;
use bytes::{Buf, BufMut};
use fusefs_types::{Incarnation, ObjectId, PartitionId, SessionId};
use std::{fs::File, io, os::unix::fs::FileExt, sync::Arc};

/// Session, incarnation, counter, kind of sighting, partition, size.
const ENTRY_BYTES: usize = 16 + 4 + 8 + 1 + 8 + 4;

/// What a partition's record says of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectUse {
    pub partition: PartitionId,
    /// The size that it must at least have in the store.
    pub least: u32,
}

/// Where an object was seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// In the store, with this size.
    Listed(u32),
    /// In a partition of the volume.
    Used(ObjectUse),
    /// In another volume.
    UsedElsewhere,
}

/// The entries with one prefix, oldest first.
#[derive(Default)]
struct PrefixEntries {
    /// Offsets and lengths in the file.
    spilled: Vec<(u64, usize)>,
    buffer: Vec<u8>,
    count: usize,
}

/// See the module.
pub struct Spool {
    prefixes: Vec<PrefixEntries>,
    /// Entries in memory, and how many may be.
    buffered: usize,
    most: usize,
    /// The file and its length.
    file: Option<(File, u64)>,
    observer: Arc<dyn Observer>,
}

impl Spool {
    /// Keeps `most` entries in memory.
    pub fn new(most: usize, observer: Arc<dyn Observer>) -> Spool {
        Spool {
            prefixes: (0..=u8::MAX).map(|_| PrefixEntries::default()).collect(),
            buffered: 0,
            most,
            file: None,
            observer,
        }
    }

    pub fn push(&mut self, id: ObjectId, sighting: Sighting) {
        let (kind, partition, size) = match sighting {
            Sighting::Listed(size) => (0, 0, size),
            Sighting::Used(ObjectUse { partition, least }) => (1, partition.0, least),
            Sighting::UsedElsewhere => (2, 0, 0),
        };
        let entries = &mut self.prefixes[usize::from(id.shard())];
        entries.buffer.put_u128(id.session.0);
        entries.buffer.put_u32(id.incarnation.0);
        entries.buffer.put_u64(id.counter);
        entries.buffer.put_u8(kind);
        entries.buffer.put_u64(partition);
        entries.buffer.put_u32(size);
        entries.count += 1;
        self.buffered += 1;
        if self.buffered > self.most
            && let Err(error) = self.spill()
        {
            // A container may have no writable directory.
            self.observer.notice(&format!(
                "cannot write a temporary file ({error}), so the check needs more memory; TMPDIR names its place"
            ));
            self.most = usize::MAX;
        }
    }

    fn spill(&mut self) -> io::Result<()> {
        let opened = self.file.take().map_or_else(|| tempfile::tempfile().map(|file| (file, 0)), Ok)?;
        let (file, end) = self.file.insert(opened);
        for entries in self.prefixes.iter_mut().filter(|entries| !entries.buffer.is_empty()) {
            file.write_all_at(&entries.buffer, *end)?;
            entries.spilled.push((*end, entries.buffer.len()));
            *end += entries.buffer.len() as u64;
            entries.buffer.clear();
        }
        self.buffered = 0;
        Ok(())
    }

    /// Number of entries with this prefix.
    pub fn count(&self, prefix: u8) -> usize {
        self.prefixes[usize::from(prefix)].count
    }

    /// Removes the entries with this prefix, and passes them to `each` in the order in which they came.
    pub fn take(&mut self, prefix: u8, mut each: impl FnMut(ObjectId, Sighting)) -> io::Result<()> {
        let entries = std::mem::take(&mut self.prefixes[usize::from(prefix)]);
        if let Some((file, _)) = &self.file {
            for (offset, len) in entries.spilled {
                let mut bytes = vec![0; len];
                file.read_exact_at(&mut bytes, offset)?;
                decode(&bytes, &mut each);
            }
        }
        decode(&entries.buffer, &mut each);
        Ok(())
    }
}

fn decode(bytes: &[u8], each: &mut impl FnMut(ObjectId, Sighting)) {
    let mut rest = bytes;
    while rest.len() >= ENTRY_BYTES {
        let (session, incarnation) = (SessionId(rest.get_u128()), Incarnation(rest.get_u32()));
        let id = ObjectId { session, incarnation, counter: rest.get_u64() };
        let sighting = match (rest.get_u8(), rest.get_u64(), rest.get_u32()) {
            (0, _, size) => Sighting::Listed(size),
            (1, partition, least) => Sighting::Used(ObjectUse { partition: PartitionId(partition), least }),
            _ => Sighting::UsedElsewhere,
        };
        each(id, sighting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_return_by_prefix_in_their_order_from_memory_and_from_the_file() {
        let entry = |n: u64| {
            let id = ObjectId { session: SessionId(u128::MAX - 7), incarnation: Incarnation(3), counter: n / 3 };
            let used = ObjectUse { partition: PartitionId(n), least: n as u32 + 1 };
            (id, [Sighting::Listed(n as u32), Sighting::Used(used), Sighting::UsedElsewhere][n as usize % 3])
        };
        for most in [100, usize::MAX] {
            let mut spool = Spool::new(most, Arc::new(crate::progress::Unobserved));
            (0..3000).map(entry).for_each(|(id, sighting)| spool.push(id, sighting));
            assert!(spool.buffered <= most && spool.file.is_some() == (most == 100));
            for prefix in 0..=u8::MAX {
                let (count, mut found) = (spool.count(prefix), Vec::new());
                spool.take(prefix, |id, sighting| found.push((id, sighting))).unwrap();
                assert_eq!(found, Vec::from_iter((0..3000).map(entry).filter(|(id, _)| id.shard() == prefix)));
                assert_eq!(found.len(), count);
            }
        }
    }
}
