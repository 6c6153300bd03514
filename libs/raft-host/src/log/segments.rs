//! Segment files and the `HEAD` file that says which of them must exist.
//!
//! One dead segment is kept as the spare, and becomes the next one: its blocks are written already, so it needs no
//! zeroes ahead, and no sync in it changes file metadata. Its old batches stay behind the end of the log. None of them
//! counts, because the header of a batch has the number of its segment, and numbers are not used twice.

use super::format::{self, Mark};
use crate::disk::{Disk, DiskFile, full};
use bytes::BufMut;
use std::{collections::BTreeMap, io, sync::Arc};

/// Zeroes are written up to this far ahead, so that most syncs change no file metadata. All groups wait for them.
const ZERO_AHEAD: u64 = 128 << 10;
/// For a larger batch, writing its bytes twice costs more than the change of metadata.
const SMALL_BATCH: u64 = 32 << 10;
/// Zeroes fill the last page at least: the kernel would read a page of which a part is written.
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
    /// `small_run`: see [`Segments::small_run`].
    pub(crate) fn zero_target(&self, zeroed: u64, end: u64, small_run: u64) -> Option<u64> {
        let least = (end.next_multiple_of(8) + format::BATCH_HEADER as u64).min(self.capacity);
        let ahead = if self.origin == SegmentOrigin::Recycled { least } else { least + small_run };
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
    /// Bytes of the batches since the last large one, up to [`ZERO_AHEAD`]. As many more are expected to be small.
    pub small_run: u64,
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

    /// Takes dead segments away. Returns the last one if it can be the spare for segments of `capacity` bytes, and the
    /// others.
    pub(crate) fn forget(&mut self, gone: &[u64], capacity: u64) -> (Option<LogSegment>, Vec<LogSegment>) {
        let mut dead: Vec<LogSegment> = gone.iter().filter_map(|number| self.all.remove(number)).collect();
        // A reader that has looked an entry up before its purge may still have the file, and must find that entry.
        let is_free = |s: &LogSegment| Arc::strong_count(&s.file) == 1;
        let spare = dead.pop_if(|s| {
            self.spare.is_none() && s.origin != SegmentOrigin::Found && s.capacity == capacity && is_free(s)
        });
        (spare, dead)
    }

    /// A batch of `len` bytes is about to be written.
    pub(crate) fn note_batch(&mut self, len: u64) {
        self.small_run = if len > SMALL_BATCH { 0 } else { (self.small_run + len).min(ZERO_AHEAD) };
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

#[cfg(test)]
mod tests {
    use crate::{
        codec,
        disk::SimDisk,
        hard_state::ReplicaKey,
        log::Log,
        raft::{Batch, LogEntry},
    };
    use fusefs_types::{PartitionId, ReplicaId};
    use openraft::EntryPayload;
    use std::{sync::Arc, time::Duration};

    /// The zeroes that were written with each batch, for batches with so many bytes.
    async fn zeroes_written(sizes: impl Iterator<Item = usize>) -> Vec<u64> {
        let log = Log::open(Arc::new(SimDisk::new(Duration::ZERO)), 1, 16 << 20, true).unwrap();
        let key = ReplicaKey { group: PartitionId(1), replica: ReplicaId(1) };
        let mut written = Vec::new();
        for (size, index) in sizes.zip(0..) {
            let before = log.shared.inner.lock().segments.zeroed;
            let batch = Batch { payloads: [vec![1; size].into()].into(), ..Batch::default() };
            let entry = LogEntry { log_id: codec::log_id(1, index), payload: EntryPayload::Normal(batch) };
            log.flushed(log.append(key, [entry]).unwrap()).await.unwrap();
            let inner = log.shared.inner.lock();
            let super::Segments { zeroed, end, .. } = inner.segments;
            written.push(if zeroed > before { zeroed - end.offset } else { 0 });
        }
        written
    }

    #[tokio::test(start_paused = true)]
    async fn few_small_batches_write_zeroes_and_none_writes_many() {
        let written = zeroes_written(std::iter::repeat_n(1000, 2000)).await;
        assert!(written.iter().filter(|zeroes| **zeroes > 0).count() <= 25, "{written:?}");
        assert!(written.iter().all(|zeroes| *zeroes <= 136 << 10), "{written:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn staged_data_is_not_written_twice() {
        let transaction = [100, 100, 100, 70_000, 100, 60_000];
        let written = zeroes_written(transaction.into_iter().cycle().take(300)).await;
        assert!(written.iter().sum::<u64>() < 50 * 130_000 / 8, "{written:?}");
    }
}
