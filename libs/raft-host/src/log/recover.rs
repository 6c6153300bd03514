//! Reads the log back at start: cuts a torn tail, and finds out which replicas damage below the synced mark has hit.
//! When the host has noted which replicas it hit, [`super::Log::mend`] replaces what is damaged by a gap.

use super::{
    format::{self, Mark},
    salvage::{BLOCK, Repair, Salvage, Salvaged},
    segments::{self, LogSegment, SegmentOrigin, Segments},
    slots::{EntrySlot, GroupLog},
};
use crate::{
    api::HostError,
    disk::{Disk, DiskFile, insist, lost},
    hard_state::ReplicaKey,
    roster,
};
use bytes::Bytes;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
};

/// A disk that refuses more of them than this in one segment has no bad sectors: it is away, and its data may be whole.
const BAD_BLOCKS_MAX: usize = 64;

/// What a log holds.
#[derive(Default)]
pub(crate) struct Recovered {
    pub groups: BTreeMap<ReplicaKey, GroupLog>,
    pub segments: Segments,
    /// Writes that make the damage invisible to the next start.
    pub repairs: Vec<Repair>,
}

fn damaged(what: impl Into<String>) -> HostError {
    HostError::Damaged(what.into())
}

/// Everything the log holds, and where the next batch goes.
pub(crate) fn recover(disk: &dyn Disk, seed: u32, fresh: bool) -> Result<Recovered, HostError> {
    let head = match insist(|| segments::read_head(disk, seed)) {
        Err(e) if lost(&e) => listed(disk)?,
        other => other?,
    };
    let Some((first, last)) = head else {
        return if fresh { Ok(Recovered::default()) } else { Err(damaged("log/HEAD is missing")) };
    };
    remove_leftovers(disk, first, last)?;
    // A killed process may have left these in the page cache only; from here on they count as durable.
    disk.sync_dir("log")?;
    roster::remove_unfinished(disk)?;
    let hosted = roster::all(disk)?.iter().map(|s| ReplicaKey { group: s.group, replica: s.replica }).collect();
    let mut out = Recovered::default();
    let mut salvage = Salvage::new(seed, hosted);
    for number in first..=last {
        let name = segments::segment_name(number);
        let file = open(disk, &name)?;
        let (data, bad) = read(file.as_ref())?;
        let prev = out.segments.end.offset;
        if format::check_segment_header(seed, number, &data).is_err() {
            salvage.header(number, &data, prev);
        }
        // The next segment's header says where this one ended.
        let end = if number == last { None } else { ended(disk, seed, number + 1)? };
        if end.is_some_and(|end| end > data.len() as u64) {
            return Err(damaged(format!("{name} is too short")));
        }
        let stop = salvage
            .scan(number, &data, &bad, end)
            .map_err(|_| damaged(format!("{name}: unknown record: upgrade needed")))?;
        if number == last {
            file.sync()?;
        } else if end.is_none() {
            salvage.end_unknown(&data, stop);
        }
        salvage.close(&file, &data, if number == last { stop } else { data.len() as u64 });
        let segment =
            LogSegment { file, origin: SegmentOrigin::Found, capacity: data.len() as u64, live: 0, dead_lsn: 0 };
        out.segments.all.insert(number, segment);
        out.segments.end = Mark { segment: number, offset: stop };
    }
    out.segments.zeroed = out.segments.end.offset;
    let (found, hit, repairs) = salvage.done();
    out.repairs = repairs;
    out.groups = settle(found, &hit, &mut out.segments);
    Ok(out)
}

fn open(disk: &dyn Disk, name: &str) -> Result<Arc<dyn DiskFile>, HostError> {
    disk.open(name).map_err(|e| match e.kind() {
        io::ErrorKind::NotFound => damaged(format!("{name} is missing")),
        _ => HostError::Io(e),
    })
}

/// Where the segment before `number` ended, if the header of `number` can be read.
fn ended(disk: &dyn Disk, seed: u32, number: u64) -> Result<Option<u64>, HostError> {
    let mut header = vec![0; format::SEGMENT_HEADER as usize];
    let read = open(disk, &segments::segment_name(number))?.read_at(0, &mut header);
    Ok(read.ok().and_then(|()| format::check_segment_header(seed, number, &header).ok()))
}

/// A whole file, and the numbers of the blocks that the disk does not give back: these read as zeroes.
fn read(file: &dyn DiskFile) -> Result<(Bytes, BTreeSet<usize>), HostError> {
    let mut data = vec![0; usize::try_from(file.len()?).map_err(|_| damaged("a segment is too large"))?];
    let mut bad = BTreeSet::new();
    if let Err(e) = file.read_at(0, &mut data) {
        tracing::error!("the log's disk does not give everything back: {e}");
        for (i, block) in data.chunks_mut(BLOCK).enumerate() {
            let Err(e) = insist(|| file.read_at((i * BLOCK) as u64, block)) else { continue };
            bad.insert(i);
            if bad.len() > BAD_BLOCKS_MAX || !lost(&e) {
                return Err(HostError::Io(e));
            }
            block.fill(0);
        }
    }
    Ok((data.into(), bad))
}

/// The segments that are there, when `HEAD` does not say which must be.
fn listed(disk: &dyn Disk) -> io::Result<Option<(u64, u64)>> {
    let numbers: Vec<u64> = disk.list("log")?.iter().filter_map(|name| number_of(name)).collect();
    tracing::error!("log/HEAD is damaged; taking the {} segments that are there", numbers.len());
    let Some(last) = numbers.iter().max().copied() else { return Ok(None) };
    let first = (0..=last).rev().take_while(|n| numbers.contains(n)).last();
    Ok(first.map(|first| (first, last)))
}

fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(".seg").and_then(|n| u64::from_str_radix(n, 16).ok())
}

/// Removes what is left of a first start that wrote no superblock.
pub(crate) fn wipe(disk: &dyn Disk) -> io::Result<()> {
    for name in disk.list("log")? {
        disk.remove(&format!("log/{name}"))?;
    }
    Ok(())
}

/// Files outside `first..=last` come from a crash between creating or removing a segment and writing `HEAD`.
fn remove_leftovers(disk: &dyn Disk, first: u64, last: u64) -> io::Result<()> {
    for name in disk.list("log")? {
        let Some(number) = number_of(&name) else { continue };
        if !(first..=last).contains(&number) {
            disk.remove(&format!("log/{name}"))?;
        }
    }
    disk.remove(segments::SPARE)
}

/// Turns what was found into the in-memory index. A replica that was `hit`, or that misses something, is damaged.
fn settle(
    found: BTreeMap<ReplicaKey, Salvaged>,
    hit: &BTreeSet<ReplicaKey>,
    segments: &mut Segments,
) -> BTreeMap<ReplicaKey, GroupLog> {
    let mut groups = BTreeMap::new();
    for (key, mut f) in found {
        let next = f.state.purged.map_or(0, |p| p.index + 1);
        let term = f.state.purged.map_or(0, |p| p.leader_id.term);
        let mut live = if f.state.tombstone { BTreeMap::new() } else { f.entries.split_off(&next) };
        // What was purged came from a later leader than these: they were never part of its log.
        live.retain(|_, (t, ..)| *t >= term);
        let mut group = GroupLog { state: f.state, state_at: f.state_at, ..GroupLog::default() };
        if let Some((segment, len)) = f.state_at {
            segments.live(segment, len.into());
        }
        group.first = live.keys().next().copied().unwrap_or(next);
        let whole = live.keys().copied().eq(group.first..group.first + live.len() as u64);
        let joins = group.state.purged.is_none() || group.first == next;
        group.damaged = !group.state.tombstone && (hit.contains(&key) || !whole || !joins);
        group.gap = !whole || !joins;
        for (term, at, len) in live.into_values().filter(|_| !group.gap) {
            segments.live(at.segment, len.into());
            group.appended_bytes += u64::from(len);
            group.slots.push_back(EntrySlot::found(term, at, len));
        }
        groups.insert(key, group);
    }
    groups
}
