//! Segment files and the `HEAD` file that says which of them must exist.
//!
//! One dead segment is kept as the spare, and becomes the next one: its blocks are written already, so it needs no
//! zeroes ahead, and no sync in it changes file metadata. Its old batches stay behind the end of the log. None of them
//! counts, because the header of a batch has the number of its segment, and numbers are not used twice.

use super::format::{self, Mark};
use crate::disk::{Disk, DiskFile, full};
use bytes::BufMut;
use std::{collections::BTreeMap, io, sync::Arc};

/// Zeroes are written this far ahead, so that most syncs change no file metadata.
const ZERO_AHEAD: u64 = 1 << 20;
/// In a recycled segment they only fill the last page: the kernel would read a page of which a part is written.
const PAGE: u64 = 4096;
/// Name of the spare. A start removes it.
pub(crate) const SPARE: &str = "log/spare";
const HEAD: &str = "log/HEAD";
const HEAD_NEW: &str = "log/HEAD.new";
const HEAD_BYTES: usize = 20;

/// Where the file of a segment comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentOrigin {
    /// It was there at the start. It may have blocks that cannot be read, and is not used again.
    Found,
    New,
    Recycled,
}

pub(crate) struct LogSegment {
    pub file: Arc<dyn DiskFile>,
    pub origin: SegmentOrigin,
    pub capacity: u64,
    /// Bytes of live records.
    pub live: u64,
    /// The last record that made something here dead. Until it is durable a crash brings the dead back to life.
    pub dead_lsn: u64,
}

impl LogSegment {
    /// How far zeroes must reach behind a batch that ends at `end`; `None` = `zeroed` is far enough. They take the
    /// place of the next batch's header at least: a start sees by them that nothing is missing (`salvage.rs`).
    pub(crate) fn zero_target(&self, zeroed: u64, end: u64) -> Option<u64> {
        let least = (end.next_multiple_of(8) + format::BATCH_HEADER as u64).min(self.capacity);
        let ahead = if self.origin == SegmentOrigin::Recycled { least } else { end + ZERO_AHEAD };
        (zeroed < least).then(|| ahead.next_multiple_of(PAGE).min(self.capacity))
    }
}

/// All segments; the last one is written to.
#[derive(Default)]
pub(crate) struct Segments {
    pub all: BTreeMap<u64, LogSegment>,
    /// Where the next batch goes. Everything before it is durable.
    pub end: Mark,
    /// Zeroes were written up to here in the active segment.
    pub zeroed: u64,
    /// The file [`SPARE`].
    pub spare: Option<LogSegment>,
}

pub(crate) fn segment_name(number: u64) -> String {
    format!("log/{number:016x}.seg")
}

/// First and last segment that must exist, or `None` on a fresh disk.
pub(crate) fn read_head(disk: &dyn Disk, seed: u32) -> io::Result<Option<(u64, u64)>> {
    let file = match disk.open(HEAD) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let mut buf = [0; HEAD_BYTES];
    file.read_at(0, &mut buf)?;
    let word = |i: usize| buf[i..i + 8].iter().rev().fold(0, |n, b| (n << 8) | u64::from(*b));
    let sum = u32::from_le_bytes([buf[16], buf[17], buf[18], buf[19]]);
    if sum != crc32c::crc32c_append(seed, &buf[..16]) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "log/HEAD is damaged"));
    }
    Ok(Some((word(0), word(8))))
}

/// Makes `first..=last` the segments that must exist, durably.
pub(crate) fn write_head(disk: &dyn Disk, seed: u32, first: u64, last: u64) -> io::Result<()> {
    let mut buf = Vec::with_capacity(HEAD_BYTES);
    buf.put_u64_le(first);
    buf.put_u64_le(last);
    buf.put_u32_le(crc32c::crc32c_append(seed, &buf));
    let file = disk.create(HEAD_NEW)?;
    file.write_at(0, &buf)?;
    file.sync()?;
    disk.rename(HEAD_NEW, HEAD)?;
    disk.sync_dir("log")
}

impl Segments {
    pub(crate) fn count(&self) -> u64 {
        self.all.len() as u64
    }

    pub(crate) fn file(&self, number: u64) -> Option<Arc<dyn DiskFile>> {
        self.all.get(&number).map(|s| Arc::clone(&s.file))
    }

    pub(crate) fn first(&self) -> Option<u64> {
        self.all.keys().next().copied()
    }

    pub(crate) fn live(&mut self, number: u64, len: u64) {
        if let Some(segment) = self.all.get_mut(&number) {
            segment.live += len;
        }
    }

    /// `len` bytes in a segment are superseded by the record `lsn` or an earlier one.
    pub(crate) fn dead(&mut self, number: u64, len: u32, lsn: u64) {
        if let Some(segment) = self.all.get_mut(&number) {
            segment.live = segment.live.saturating_sub(u64::from(len));
            segment.dead_lsn = segment.dead_lsn.max(lsn);
        }
    }

    /// Takes dead segments away. Returns the last one if it can be the spare for segments of `capacity` bytes.
    pub(crate) fn forget(&mut self, gone: &[u64], capacity: u64) -> Option<LogSegment> {
        let mut last = None;
        for number in gone {
            last = self.all.remove(number);
        }
        // A reader that has looked an entry up before its purge may still have the file, and must find that entry.
        let is_free = |s: &LogSegment| Arc::strong_count(&s.file) == 1;
        last.filter(|s| {
            self.spare.is_none() && s.origin != SegmentOrigin::Found && s.capacity == capacity && is_free(s)
        })
    }

    /// Room in the active segment?
    pub(crate) fn fits(&self, len: u64) -> bool {
        self.all.get(&self.end.segment).is_some_and(|s| self.end.offset + len <= s.capacity)
    }
}

/// Makes the segment after `end` durable, of the spare or as a new file. Nothing is written to older ones, of which
/// `first` is the oldest.
pub(crate) fn create(
    disk: &dyn Disk,
    seed: u32,
    (first, end): (Option<u64>, Mark),
    capacity: u64,
    spare: Option<LogSegment>,
) -> io::Result<(u64, LogSegment)> {
    let number = end.segment + 1;
    let name = segment_name(number);
    let mut header = format::segment_header(seed, number, end.offset);
    let (made, origin, made_as) = match spare {
        Some(spare) => {
            header.resize(usize::try_from(PAGE.min(capacity)).unwrap_or(header.len()), 0);
            (Ok(spare.file), SegmentOrigin::Recycled, SPARE)
        }
        None => {
            (disk.create(&name).and_then(|file| file.allocate(capacity).map(|()| file)), SegmentOrigin::New, &name[..])
        }
    };
    let made = made.and_then(|file| {
        file.write_at(0, &header)?;
        file.sync()?;
        if origin == SegmentOrigin::Recycled {
            disk.rename(SPARE, &name)?;
        }
        disk.sync_dir("log")?;
        Ok(file)
    });
    let file = match made {
        // The file must not keep what a full disk gave it. `HEAD` does not name it yet.
        Err(e) if full(&e) => {
            disk.remove(made_as)?;
            return Err(e);
        }
        other => other?,
    };
    write_head(disk, seed, first.unwrap_or(number), number)?;
    Ok((number, LogSegment { file, origin, capacity, live: 0, dead_lsn: 0 }))
}
