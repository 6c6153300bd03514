//! The names that the kernel was given last, for the next client process. It must know the dentries of directories to
//! let a rename move them, and the recent names of files to recognize a rename's source.
//!
//! Two rings of records in the table of open handles (docs/reference/FORMATS.md). The check word of each of their slots
//! is zero, so the table takes them for free. Cost: one pwrite for each name.

use crate::vfs::{
    handle::{OpenTable, SLOT},
    kernel_cache::{GivenName, STEP_TIMEOUT},
    ns,
};
use bytes::{Buf, BufMut, Bytes};
use fusefs_types::{Ino, Name, hooks::injected};
use std::{fs::File, os::unix::fs::FileExt};

/// Slots of each ring: 512 KiB, or 5,461 names of up to 35 bytes.
const RING_SLOTS: usize = 1 << 14;
/// Bytes of a record in each slot.
const PAYLOAD: usize = 24;
/// Checksum, length of the name, sequence number, inode, directory, last use (0 = it is a directory).
const HEAD: usize = 4 + 1 + 4 * 8;

struct NameRecord {
    sequence: u64,
    ino: Ino,
    given: GivenName,
}

impl NameRecord {
    fn encode(&self) -> Vec<u8> {
        let (dir, name) = (self.given.name.0, self.given.name.1.bytes());
        let until = if self.given.is_directory { 0 } else { self.given.until };
        let mut record = Vec::with_capacity(HEAD + name.len());
        record.put_u32_le(0);
        record.put_u8(name.len() as u8); // NAME_MAX is 255
        [self.sequence, self.ino.0, dir.0, until].into_iter().for_each(|word| record.put_u64_le(word));
        record.put_slice(name);
        let sum = crc32c::crc32c(&record[4..]);
        record[..4].copy_from_slice(&sum.to_le_bytes());
        let mut slots = vec![0; record.len().div_ceil(PAYLOAD) * SLOT];
        for (slot, part) in slots.chunks_mut(SLOT).zip(record.chunks(PAYLOAD)) {
            slot[..part.len()].copy_from_slice(part);
        }
        slots
    }

    /// The record that begins with the first of these slots, and the bytes that it takes.
    fn decode(slots: &[u8]) -> Option<(NameRecord, usize)> {
        let first = slots.get(..SLOT).filter(|slot| **slot != [0; SLOT])?;
        let len = HEAD + usize::from(first[4]);
        let slots = slots.get(..len.div_ceil(PAYLOAD) * SLOT)?;
        let parts: Vec<&[u8]> = slots.chunks(SLOT).map(|slot| &slot[..PAYLOAD]).collect();
        let mut record = Bytes::from(parts.concat()).slice(..len);
        if record.get_u32_le() != crc32c::crc32c(&record) {
            return None;
        }
        record.advance(1);
        let [sequence, ino, dir, until] = [(); 4].map(|()| record.get_u64_le());
        let given = GivenName { name: (Ino(dir), Name::new(record).ok()?), is_directory: until == 0, until };
        Some((NameRecord { sequence, ino: Ino(ino), given }, slots.len()))
    }
}

struct NameRings {
    file: File,
    /// For files and for directories: the ring's offset in the file, and that of the next record in the ring.
    offsets: [(u64, usize); 2],
    sequence: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct NameLog {
    rings: Option<NameRings>,
}

impl NameLog {
    /// Also returns the names of an earlier process, oldest first. The calls that were using them go on `now`.
    pub(super) fn restore(open: &OpenTable, now: u64) -> (NameLog, Vec<(Ino, GivenName)>) {
        let Some((file, start)) = open.reserve(2 * RING_SLOTS as u32) else { return Default::default() };
        let mut records = read_records(&file).unwrap_or_default();
        records.sort_unstable_by_key(|(record, _)| record.sequence);
        let offsets = [false, true].map(|is_directory| {
            let start = start + u64::from(is_directory) * (RING_SLOTS * SLOT) as u64;
            let last = records.iter().rfind(|(record, _)| record.given.is_directory == is_directory);
            (start, last.map_or(0, |(_, end)| end.saturating_sub(start as usize)))
        });
        let sequence = records.last().map_or(0, |(record, _)| record.sequence);
        // A name is saved again only after one such period.
        let newest = records.iter().map(|(record, _)| record.given.until).max().unwrap_or(0);
        let is_needed = |given: &GivenName| given.is_directory || newest - given.until <= 2 * ns(STEP_TIMEOUT);
        records.retain(|(record, _)| is_needed(&record.given) && !injected("restarts-forget-names"));
        let inherited = records.into_iter().map(|(record, _)| (record.ino, GivenName { until: now, ..record.given }));
        (NameLog { rings: Some(NameRings { file, offsets, sequence }) }, inherited.collect())
    }

    /// The kernel knows the inode by this name from now on.
    pub(super) fn note(&mut self, ino: Ino, given: GivenName) {
        let Some(NameRings { file, offsets, sequence }) = &mut self.rings else { return };
        let (start, next) = &mut offsets[usize::from(given.is_directory)];
        *sequence = sequence.wrapping_add(1);
        let slots = NameRecord { sequence: *sequence, ino, given }.encode();
        if *next + slots.len() > RING_SLOTS * SLOT {
            *next = 0;
        }
        if let Err(error) = file.write_all_at(&slots, *start + *next as u64) {
            tracing::debug!(%ino, %error, "a restarted client will not know the name of an inode");
        }
        *next += slots.len();
    }
}

/// The directories that the kernel was given, by its number of the parent and the name.
#[cfg(target_os = "linux")]
pub(crate) fn saved_directories(open: &OpenTable) -> std::collections::HashMap<(Ino, Name), Ino> {
    let mut all = NameLog::restore(open, 0).1;
    let mut seen = std::collections::HashSet::new();
    all.reverse();
    all.retain(|(ino, given)| given.is_directory && seen.insert(*ino));
    all.into_iter().rev().map(|(ino, given)| (given.name, ino)).collect()
}

/// All records in the table, each with the offset of its end. An earlier process may have had its ring elsewhere.
fn read_records(file: &File) -> std::io::Result<Vec<(NameRecord, usize)>> {
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    file.read_exact_at(&mut bytes, 0)?;
    let (mut records, mut at) = (Vec::new(), 0);
    while let Some(slots) = bytes.get(at..) {
        let found = NameRecord::decode(slots);
        at += found.as_ref().map_or(SLOT, |(_, len)| *len);
        records.extend(found.map(|(record, _)| (record, at)));
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_processes_know_the_last_names_and_all_handles() {
        let file = tempfile::tempfile().unwrap();
        let table = || OpenTable::restore(file.try_clone().unwrap()).unwrap();
        let given = |n: u64, until| {
            let name = (Ino(2), Name::new("x".repeat(1 + n as usize % 255)).unwrap());
            GivenName { name, is_directory: n == 10, until }
        };
        // A client of an earlier version has its handles where the rings would be.
        table().opened(Ino(1), libc::O_RDWR, 2, false);
        let first = table();
        let (mut log, _) = NameLog::restore(&first, 0);
        first.opened(Ino(3), libc::O_RDWR, 4, false);
        let step = 2 * ns(STEP_TIMEOUT) / 100;
        (10..10_000).for_each(|n| log.note(Ino(n), given(n, n * step)));
        NameLog::restore(&table(), 0).0.note(Ino(10_000), given(10_000, 10_000 * step));
        let third = table();
        let (_, inherited) = NameLog::restore(&third, 7);
        assert_eq!(inherited, Vec::from_iter([10].into_iter().chain(9_900..=10_000).map(|n| (Ino(n), given(n, 7)))));
        assert!(third.len() == 2 && third.has_handle(Ino(1)) && third.has_handle(Ino(3)));
        assert!(file.metadata().unwrap().len() as usize <= (2 * RING_SLOTS + 4) * SLOT);
    }
}
