//! What is kept in memory about one replica's part of the log.

use super::{
    CACHE_BYTES_MAX, LogCore,
    format::{self, Mark},
    segments::Segments,
};
use crate::{
    codec,
    disk::DiskFile,
    hard_state::{HardState, ReplicaKey},
    raft::{LogEntry, LogId},
};
use bytes::Bytes;
use std::{collections::VecDeque, io, sync::Arc};

/// Room for so many slots is not given back.
const SLOTS_KEPT: usize = 1024;
/// A cache that is full loses this part of its bytes.
const EVICTED_PART: usize = 16;

/// One entry: 32 bytes, since a group keeps one for each entry that was not purged.
pub(crate) struct EntrySlot {
    pub term: u64,
    /// Sequence number of the record that holds it now.
    pub lsn: u64,
    /// Where that record is, or is expected until it is durable: segment and offset. Segment 0 = not known yet.
    segment: u32,
    offset: u32,
    /// Bytes of the record.
    len: u32,
    /// About how many bytes the entry takes.
    size: u32,
}

fn narrow(n: u64) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

impl EntrySlot {
    /// An entry that is queued.
    fn queued(term: u64, lsn: u64, size: usize) -> EntrySlot {
        EntrySlot { term, lsn, segment: 0, offset: 0, len: 0, size: narrow(size as u64) }
    }

    /// An entry found at start.
    pub(crate) fn found(term: u64, at: Mark, len: u32) -> EntrySlot {
        let mut slot = EntrySlot::queued(term, 0, len as usize);
        slot.place(at, len);
        slot
    }

    /// Segment, offset and length of the record. An entry that is not durable yet may get another place.
    pub(crate) fn at(&self) -> Option<(Mark, u32)> {
        let mark = Mark { segment: self.segment.into(), offset: self.offset.into() };
        (self.segment != 0).then_some((mark, self.len))
    }

    /// Notes where the record is now; returns where it was. Segments count from 1 and are smaller than 4 GiB.
    pub(crate) fn place(&mut self, at: Mark, len: u32) -> Option<(Mark, u32)> {
        let before = self.at();
        (self.segment, self.offset, self.len) = (narrow(at.segment), narrow(at.offset), len);
        before
    }
}

/// One replica. What an append changes comes first, in two cache lines.
#[derive(Default)]
#[repr(C, align(64))]
pub(crate) struct GroupLog {
    pub slots: VecDeque<EntrySlot>,
    /// The entries of the last slots.
    pub cache: VecDeque<LogEntry>,
    pub cached_bytes: usize,
    /// Index of `slots[0]`.
    pub first: u64,
    pub appended_bytes: u64,
    /// (sequence number, first index) of appends that may not be durable yet.
    pub unflushed: VecDeque<(u64, u64)>,
    pub state: HardState,
    /// Where the last state record is: segment and length.
    pub state_at: Option<(u64, u32)>,
    pub state_lsn: u64,
    /// A record of this replica cannot be read, or may be missing.
    pub damaged: bool,
    /// One is missing for certain: nothing of the entries is kept.
    pub gap: bool,
}

/// An entry in memory or on disk.
pub(crate) enum Fetch {
    Memory(LogEntry),
    File(Arc<dyn DiskFile>, u64, u32),
    Lost(u64),
}

impl Fetch {
    pub(crate) fn load(self, seed: u32, key: ReplicaKey) -> io::Result<LogEntry> {
        match self {
            Fetch::Memory(entry) => Ok(entry),
            Fetch::File(file, offset, len) => {
                let mut buf = vec![0; len as usize];
                file.read_at(offset, &mut buf)?;
                format::get_entry_record(seed, key, Bytes::from(buf))
                    .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "a log record is damaged"))
            }
            Fetch::Lost(index) => Err(io::Error::other(format!("entry {index} has no place"))),
        }
    }
}

impl GroupLog {
    /// Index that an append must have; `None` = any (empty log).
    pub(crate) fn next_index(&self) -> Option<u64> {
        if self.slots.is_empty() { None } else { Some(self.first + self.slots.len() as u64) }
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        let slot = self.slots.back()?;
        Some(codec::log_id(slot.term, self.first + self.slots.len() as u64 - 1))
    }

    pub(crate) fn slot_mut(&mut self, index: u64) -> Option<&mut EntrySlot> {
        let i = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.slots.get_mut(i)
    }

    /// An entry that is queued, with the place that its record is expected to get.
    pub(crate) fn push(&mut self, entry: LogEntry, lsn: u64, size: usize, (at, len): (Mark, u32)) {
        if self.slots.is_empty() {
            self.first = entry.log_id.index;
        }
        self.appended_bytes += size as u64;
        let mut slot = EntrySlot::queued(entry.log_id.leader_id.term, lsn, size);
        slot.place(at, len);
        self.slots.push_back(slot);
        self.cached_bytes += size;
        self.cache.push_back(entry);
    }

    pub(crate) fn forget_flushed(&mut self, flushed: u64) {
        while self.unflushed.front().is_some_and(|(lsn, _)| *lsn <= flushed) {
            self.unflushed.pop_front();
        }
    }

    /// Takes the entries from `from` on.
    pub(crate) fn cut_from(&mut self, from: u64) -> Vec<EntrySlot> {
        let keep = usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX).min(self.slots.len());
        self.slots.split_off(keep).into()
    }

    /// Takes the entries that the hard state says are gone.
    pub(crate) fn cut_purged(&mut self) -> Vec<EntrySlot> {
        let n = if self.state.tombstone {
            self.slots.len()
        } else {
            let next = self.state.purged.map_or(0, |p| p.index + 1);
            // A purge above the end (a received checkpoint) leaves nothing: entries behind it came from older leaders.
            let term = self.state.purged.map_or(0, |p| p.leader_id.term);
            let older = self.slots.partition_point(|slot| slot.term < term);
            let below = usize::try_from(next.saturating_sub(self.first)).unwrap_or(usize::MAX);
            below.max(older).min(self.slots.len())
        };
        self.first += n as u64;
        self.slots.drain(..n).collect()
    }

    /// Gives back the memory of entries that are gone; returns how many bytes of the cache that were.
    fn trim(&mut self) -> usize {
        let place = |index: u64| self.cache.partition_point(|entry| entry.log_id.index < index);
        let (from, to) = (place(self.first), place(self.first + self.slots.len() as u64));
        let mut gone: usize = self.cache.drain(to..).map(|entry| codec::entry_bytes(&entry)).sum();
        gone += self.cache.drain(..from).map(|entry| codec::entry_bytes(&entry)).sum::<usize>();
        self.cached_bytes -= gone;
        shrink(&mut self.slots);
        shrink(&mut self.cache);
        gone
    }

    /// Once more than `most` bytes are in memory, forgets the oldest entries that are `applied` and in records up to
    /// `flushed`. Returns their bytes. Many go at once: each alone would wait for its cache lines.
    fn evict(&mut self, applied: u64, flushed: u64, most: usize) -> usize {
        if self.cached_bytes <= most {
            return 0;
        }
        let surplus = self.cached_bytes - (most - most / EVICTED_PART);
        let slots = self.slots.range(self.slots.len().saturating_sub(self.cache.len())..);
        let (mut count, mut bytes) = (0, 0);
        for (entry, slot) in self.cache.iter().zip(slots) {
            if bytes >= surplus || entry.log_id.index > applied || slot.lsn > flushed {
                break;
            }
            (count, bytes) = (count + 1, bytes + codec::entry_bytes(entry));
        }
        self.cache.drain(..count);
        self.cached_bytes -= bytes;
        shrink(&mut self.cache);
        bytes
    }

    pub(crate) fn collect(&self, lo: u64, hi: u64, max_bytes: usize, segments: &Segments) -> Vec<Fetch> {
        let lo = lo.max(self.first);
        let hi = hi.min(self.first + self.slots.len() as u64);
        let (mut out, mut bytes) = (Vec::new(), 0);
        for index in lo..hi {
            let slot = &self.slots[(index - self.first) as usize];
            bytes += slot.size as usize;
            if !out.is_empty() && bytes > max_bytes {
                break;
            }
            out.push(self.fetch(index, slot, segments));
        }
        out
    }

    fn fetch(&self, index: u64, slot: &EntrySlot, segments: &Segments) -> Fetch {
        let place = self.cache.front().and_then(|oldest| index.checked_sub(oldest.log_id.index));
        if let Some(entry) = place.and_then(|place| self.cache.get(usize::try_from(place).ok()?)) {
            return Fetch::Memory(entry.clone());
        }
        match slot.at().and_then(|(mark, len)| Some((segments.file(mark.segment)?, mark.offset, len))) {
            Some((file, offset, len)) => Fetch::File(file, offset, len),
            None => Fetch::Lost(index),
        }
    }

    pub(crate) fn bytes_behind(&self, index: u64) -> u64 {
        let covered = usize::try_from((index + 1).saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.slots.iter().skip(covered).map(|slot| u64::from(slot.size)).sum()
    }

    pub(crate) fn purge_point(&self, upto: u64, keep: u64) -> Option<u64> {
        let mut kept = 0;
        let end = upto.min((self.first + self.slots.len() as u64).checked_sub(1)?);
        for index in (self.first..=end).rev() {
            if kept >= keep {
                return Some(index);
            }
            kept += u64::from(self.slots[(index - self.first) as usize].size);
        }
        None
    }
}

impl LogCore {
    /// Removes slots that `cut` takes, with their accounting. Call after the record that removes them was queued.
    pub(crate) fn drop_slots(&mut self, key: ReplicaKey, cut: impl FnOnce(&mut GroupLog) -> Vec<EntrySlot>) {
        self.book();
        // The record that says so was queued just before.
        let lsn = self.next_lsn - 1;
        let Some(group) = self.groups.get_mut(&key) else { return };
        for (mark, len) in cut(group).iter().filter_map(EntrySlot::at) {
            self.segments.dead(mark.segment, len, lsn);
        }
        self.cached_bytes = self.cached_bytes.saturating_sub(group.trim());
    }

    /// A replica has applied its entries up to `index`: those beyond its part of the cache leave memory.
    pub(crate) fn evict(&mut self, key: ReplicaKey, index: u64) {
        let sharers = if self.cached_bytes > self.cache_limit { self.groups.len().max(1) } else { 1 };
        let Some(group) = self.groups.get_mut(&key) else { return };
        self.cached_bytes -= group.evict(index, self.flushed_lsn, CACHE_BYTES_MAX.min(self.cache_limit / sharers));
    }
}

fn shrink<T>(all: &mut VecDeque<T>) {
    if all.capacity() > 4 * all.len().max(SLOTS_KEPT) {
        all.shrink_to(2 * all.len());
    }
}
