//! The names of files that the kernel was given last, for the next client process. The kernel trusts them across a
//! restart, and an open by one of them must still be checked. An open by a name that the ring has dropped, or that a
//! client of release 9895f1cd or earlier gave out, is not checked.
//!
//! A ring of records in the table of open handles (docs/reference/FORMATS.md). The check word of each of their slots is
//! zero, so the table takes them for free. Cost: one pwrite for each name.

use crate::vfs::{
    handle::{OpenTable, SLOT},
    kernel_cache::GivenName,
};
use bytes::{Buf, BufMut, Bytes};
use fusefs_types::{Ino, Name, hooks::planted};
use std::{collections::HashMap, fs::File, os::unix::fs::FileExt};

/// Slots of the ring: 512 KiB, or 5,461 names of up to 35 bytes.
const RING_SLOTS: usize = 1 << 14;
/// Bytes of a record in each slot.
const PAYLOAD: usize = 24;
/// Checksum, length of the name, sequence number, inode, directory, end of the validity.
const HEAD: usize = 4 + 1 + 4 * 8;

struct NameRecord {
    sequence: u64,
    ino: Ino,
    given: GivenName,
}

impl NameRecord {
    fn encode(&self) -> Vec<u8> {
        let (dir, name) = self.given.0.as_ref().map_or((0, &[][..]), |(dir, name)| (dir.0, &name.bytes()[..]));
        let mut record = Vec::with_capacity(HEAD + name.len());
        record.put_u32_le(0);
        record.put_u8(name.len() as u8); // NAME_MAX is 255
        [self.sequence, self.ino.0, dir, self.given.1].into_iter().for_each(|word| record.put_u64_le(word));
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
        let name = if record.is_empty() { None } else { Some((Ino(dir), Name::new(record).ok()?)) };
        Some((NameRecord { sequence, ino: Ino(ino), given: (name, until) }, slots.len()))
    }
}

struct NameRing {
    file: File,
    /// Its offset in the file.
    start: u64,
    /// Offset of the next record in the ring.
    next: usize,
    sequence: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct NameLog {
    ring: Option<NameRing>,
}

impl NameLog {
    /// Also returns the names that an earlier process gave within `validity_ns` of its last one.
    pub(super) fn restore(open: &OpenTable, validity_ns: u64) -> (NameLog, HashMap<Ino, GivenName>) {
        let Some((file, start)) = open.reserve(RING_SLOTS as u32) else { return Default::default() };
        let mut records = read_records(&file).unwrap_or_default();
        records.sort_unstable_by_key(|(record, _)| record.sequence);
        let (sequence, end) = records.last().map_or((0, 0), |(record, end)| (record.sequence, *end));
        let oldest = records.iter().map(|(record, _)| record.given.1).max().unwrap_or(0).saturating_sub(validity_ns);
        let mut inherited: HashMap<_, _> = records.into_iter().map(|(record, _)| (record.ino, record.given)).collect();
        inherited.retain(|_, (name, until)| name.is_some() && *until >= oldest && !planted("restarts-forget-names"));
        let ring = NameRing { file, start, next: end.saturating_sub(start as usize), sequence };
        (NameLog { ring: Some(ring) }, inherited)
    }

    /// The kernel knows the file by this name from now on.
    pub(super) fn note(&mut self, ino: Ino, given: GivenName) {
        let Some(ring) = &mut self.ring else { return };
        ring.sequence = ring.sequence.wrapping_add(1);
        let slots = NameRecord { sequence: ring.sequence, ino, given }.encode();
        if ring.next + slots.len() > RING_SLOTS * SLOT {
            ring.next = 0;
        }
        if let Err(error) = ring.file.write_all_at(&slots, ring.start + ring.next as u64) {
            tracing::debug!(%ino, %error, "a restarted client will not know the name of a file");
        }
        ring.next += slots.len();
    }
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
        let given = |n: u64| (Some((Ino(2), Name::new("x".repeat(1 + n as usize % 255)).unwrap())), n);
        // A client of an earlier version has its handles where the ring would be.
        table().opened(Ino(1), libc::O_RDWR, 2, false);
        let first = table();
        let (mut log, _) = NameLog::restore(&first, 300);
        first.opened(Ino(3), libc::O_RDWR, 4, false);
        (10..=10_000).for_each(|n| log.note(Ino(n), given(n)));
        NameLog::restore(&table(), 300).0.note(Ino(10_000), (None, 10_000));
        let third = table();
        let (_, inherited) = NameLog::restore(&third, 300);
        assert_eq!(inherited, (9_700..10_000).map(|n| (Ino(n), given(n))).collect());
        assert!(third.len() == 2 && third.has_handle(Ino(1)) && third.has_handle(Ino(3)));
        assert!(file.metadata().unwrap().len() as usize <= (RING_SLOTS + 4) * SLOT);
    }
}
