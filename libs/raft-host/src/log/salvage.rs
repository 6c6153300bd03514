//! Gets the intact records out of a damaged log.

use super::format::{self, BATCH_HEADER, Mark, RECORD_HEADER, RecordKind};
use crate::{
    codec::{self, Bad, ByteReader},
    disk::DiskFile,
    hard_state::{self, HardState, ReplicaKey},
};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

/// What cannot be read is skipped in pieces of this size.
pub(super) const BLOCK: usize = 4096;

/// What the intact records of one replica say.
#[derive(Default)]
pub(super) struct Salvaged {
    pub(super) state: HardState,
    pub(super) state_at: Option<(u64, u32)>,
    /// index -> term, place, record length.
    pub(super) entries: BTreeMap<u64, (u64, Mark, u32)>,
}

/// A write that replaces damage: whole blocks, because a disk that cannot read a block any more takes a new one.
pub(crate) struct Repair {
    file: Arc<dyn DiskFile>,
    offset: u64,
    bytes: Vec<u8>,
}

impl Repair {
    pub(crate) fn write(&self) -> io::Result<()> {
        self.file.write_at(self.offset, &self.bytes)?;
        self.file.sync()
    }
}

/// Collects records over all segments.
pub(super) struct Salvage {
    seed: u32,
    hosted: BTreeSet<ReplicaKey>,
    found: BTreeMap<ReplicaKey, Salvaged>,
    /// Replicas to which a damaged record seems to belong.
    hit: BTreeSet<ReplicaKey>,
    /// Something is damaged that may have belonged to any replica.
    unknown: bool,
    /// What replaces damage in the segment that is read: place and bytes.
    patches: Vec<(usize, Vec<u8>)>,
    repairs: Vec<Repair>,
}

impl Salvage {
    /// `hosted`: replicas that are known to be here, whatever the log says.
    pub(super) fn new(seed: u32, hosted: BTreeSet<ReplicaKey>) -> Salvage {
        Salvage {
            seed,
            hosted,
            found: BTreeMap::new(),
            hit: BTreeSet::new(),
            unknown: false,
            patches: Vec::new(),
            repairs: Vec::new(),
        }
    }

    /// All records, the replicas that may have lost some, and what to write.
    pub(super) fn done(mut self) -> (BTreeMap<ReplicaKey, Salvaged>, BTreeSet<ReplicaKey>, Vec<Repair>) {
        // A replica's number belongs to one group only: damage to the key itself names a pair that is not here.
        let known = |key: &ReplicaKey| self.found.contains_key(key) || self.hosted.contains(key);
        if self.unknown || !self.hit.iter().all(known) {
            self.hit = self.found.keys().chain(&self.hosted).copied().collect();
        }
        for key in &self.hit {
            self.found.entry(*key).or_default();
        }
        (self.found, self.hit, self.repairs)
    }

    /// A segment was read. From `stop` on the committer writes: repairs do not touch that.
    pub(super) fn close(&mut self, file: &Arc<dyn DiskFile>, data: &[u8], stop: u64) {
        let patches = std::mem::take(&mut self.patches);
        if patches.is_empty() {
            return;
        }
        let stop = usize::try_from(stop).unwrap_or(usize::MAX).min(data.len());
        let mut patched = data.to_vec();
        let mut blocks = BTreeSet::new();
        for (offset, bytes) in patches {
            patched[offset..offset + bytes.len()].copy_from_slice(&bytes);
            blocks.extend(offset / BLOCK..(offset + bytes.len()).div_ceil(BLOCK));
        }
        while let Some(first) = blocks.pop_first() {
            let mut next = first + 1;
            while blocks.remove(&next) {
                next += 1;
            }
            let (from, to) = (first * BLOCK, (next * BLOCK).min(stop));
            if from < to {
                let bytes = patched[from..to].to_vec();
                self.repairs.push(Repair { file: Arc::clone(file), offset: from as u64, bytes });
            }
        }
    }

    /// The next segment does not say where this one ended, and its batches end at `stop`. Only zeroes follow the end.
    pub(super) fn end_unknown(&mut self, data: &[u8], stop: u64) {
        let rest = usize::try_from(stop).ok().and_then(|stop| data.get(stop..)).unwrap_or_default();
        self.unknown |= rest.iter().take(BATCH_HEADER).any(|byte| *byte != 0);
    }

    /// The header of a segment is damaged; the one before ended at `prev`.
    pub(super) fn header(&mut self, segment: u64, data: &[u8], prev: u64) {
        tracing::error!(segment, "the header of a log segment is damaged");
        let header = format::segment_header(self.seed, segment, prev);
        if data.len() >= header.len() {
            self.patches.push((0, header.to_vec()));
        }
    }

    /// Replays the batches of one segment, which reaches to `end` if that is known; returns where they end. `bad`:
    /// blocks that could not be read.
    pub(super) fn scan(
        &mut self,
        segment: u64,
        data: &Bytes,
        bad: &BTreeSet<usize>,
        end: Option<u64>,
    ) -> Result<u64, Bad> {
        let mut at = format::SEGMENT_HEADER;
        loop {
            if let Some(next) = self.batch(segment, data, at)? {
                at = next;
                continue;
            }
            // Batches are written one by one: if another one follows, the one here had been synced.
            let next = match next_batch(self.seed, segment, data, at) {
                Some(next) => next,
                None if end.is_some_and(|end| end > at) => end.unwrap_or(at),
                None if end.is_some() => return Ok(at), // the next segment says that nothing follows
                None => match self.unreadable(segment, data, bad, at) {
                    Some(next) => next,
                    None => return Ok(at),
                },
            };
            tracing::error!(segment, at, next, "the log is damaged below the synced mark");
            let mended = self.hole(segment, data, at as usize, next as usize)?;
            self.patches.push((at as usize, mended));
            at = next;
        }
    }

    /// A torn write can be read. If the last batch cannot, it had perhaps been synced: returns where the unreadable
    /// piece ends. The next batch goes behind it.
    fn unreadable(&self, segment: u64, data: &Bytes, bad: &BTreeSet<usize>, at: u64) -> Option<u64> {
        let start = usize::try_from(at).ok()?;
        if start + BATCH_HEADER > data.len() {
            return None; // no batch fits there
        }
        let head = format::check_batch_header(self.seed, Mark { segment, offset: at }, data.get(start..)?);
        let end = start + BATCH_HEADER + head.map_or(0, |head| head.len as usize);
        let mut last = bad.range(start / BLOCK..end.div_ceil(BLOCK)).next_back().copied()?;
        while bad.contains(&(last + 1)) {
            last += 1;
        }
        Some((end.max((last + 1) * BLOCK).next_multiple_of(8) as u64).min(data.len() as u64))
    }

    /// Replays the batch at `at`; returns where the next one begins, or `None` if this one is not whole.
    fn batch(&mut self, segment: u64, data: &Bytes, at: u64) -> Result<Option<u64>, Bad> {
        let start = usize::try_from(at).map_err(|_| Bad)?;
        let Some(bytes) = data.get(start..) else { return Ok(None) };
        let Some(head) = format::check_batch_header(self.seed, Mark { segment, offset: at }, bytes) else {
            return Ok(None);
        };
        let from = start + BATCH_HEADER;
        let to = from + head.len as usize;
        if !data.get(from..to).is_some_and(|payload| format::check_payload(self.seed, &head, payload)) {
            return Ok(None);
        }
        let mut at = from;
        while at < to {
            at = self.record(segment, data, at, to)?.ok_or(Bad)?;
        }
        Ok(Some((to as u64).next_multiple_of(8)))
    }

    /// Replays the record at `at`; returns where it ends, or `None` if it is damaged.
    fn record(&mut self, segment: u64, data: &Bytes, at: usize, to: usize) -> Result<Option<usize>, Bad> {
        let mut rest = data.slice(at..to);
        if !format::intact(self.seed, &rest) {
            return Ok(None);
        }
        let before = rest.len();
        let (kind, key, body) = format::get_record(self.seed, &mut rest)?;
        let len = before - rest.len();
        if kind != RecordKind::Gap {
            let mark = Mark { segment, offset: at as u64 };
            replay(self.found.entry(key).or_default(), kind, body, mark, u32::try_from(len).map_err(|_| Bad)?)?;
        }
        Ok(Some(at + len))
    }

    /// Replays what is intact between two batches; returns the bytes of one valid batch that replaces it.
    fn hole(&mut self, segment: u64, data: &Bytes, from: usize, to: usize) -> Result<Vec<u8>, Bad> {
        let start = (from + BATCH_HEADER).min(to);
        let mut mended = data[start..to].to_vec();
        let (mut at, mut all_intact) = (start, true);
        while to - at >= RECORD_HEADER {
            if let Some(next) = self.record(segment, data, at, to)? {
                at = next;
                continue;
            }
            all_intact = false;
            let next = self.blame(&data[at..to]).map_or(to, |len| at + len);
            format::fill_gap(self.seed, &mut mended[at - start..next - start]);
            at = next;
        }
        mended.truncate(at - start);
        let place = Mark { segment, offset: from as u64 };
        // Intact parts that make no batch: the disk has lost a write, and shows what a recycled file had before.
        let is_foreign = format::check_batch_header(self.seed, place, &data[from..]).is_none();
        self.unknown |= format::is_batch_header(self.seed, &data[from..]) && (is_foreign || all_intact);
        let mut batch = format::batch_header(self.seed, place, place, &mended).to_vec();
        batch.extend(mended);
        Ok(batch)
    }

    /// Notes to which replica the damaged record at the start of these bytes belonged; returns its length. `None`:
    /// nothing behind it can be found, so the bytes may have belonged to any replica. (A search for the next intact
    /// record would be no help: what users store may contain copies of records.)
    fn blame(&mut self, bytes: &[u8]) -> Option<usize> {
        let len = u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]) as usize;
        // Up to 7 bytes fill the place between two batches.
        let last = len <= bytes.len() && bytes.len() - len < 8;
        let known = len >= RECORD_HEADER && (last || bytes.get(len..).is_some_and(|b| format::intact(self.seed, b)));
        match format::key_of(bytes).filter(|_| known) {
            Some(key) => drop(self.hit.insert(key)),
            None => self.unknown = true,
        }
        known.then_some(len)
    }
}

/// Takes one intact record into account.
fn replay(found: &mut Salvaged, kind: RecordKind, body: Bytes, at: Mark, len: u32) -> Result<(), Bad> {
    match kind {
        RecordKind::Entry => {
            let id = codec::get_log_id(&mut ByteReader(body))?;
            found.entries.insert(id.index, (id.leader_id.term, at, len));
        }
        RecordKind::Truncate => {
            let from = ByteReader(body).u64()?;
            found.entries.split_off(&from);
        }
        RecordKind::State => {
            found.state = hard_state::get_state(body)?;
            found.state_at = Some((at.segment, len));
        }
        RecordKind::Gap => {}
    }
    Ok(())
}

/// Place of the next batch header behind `after`.
fn next_batch(seed: u32, segment: u64, data: &Bytes, after: u64) -> Option<u64> {
    let mut at = after + 8;
    while let Some(bytes) = usize::try_from(at).ok().and_then(|a| data.get(a..)).filter(|b| b.len() >= BATCH_HEADER) {
        if format::check_batch_header(seed, Mark { segment, offset: at }, bytes).is_some() {
            return Some(at);
        }
        at += 8;
    }
    None
}
