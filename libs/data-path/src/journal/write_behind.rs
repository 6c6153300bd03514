//! Write-behind operations, which a client has acknowledged locally under a delegation (`docs/design/delegations.md`).
//! They are kept until their partitions have applied them and nothing can request their replies again.
//!
//! Their records are like those of writes: they are in the page cache before the application gets its reply, and are
//! copied to the end when they pin an old segment. Unlike writes they belong to no file's queue, and only their owner
//! knows when they are not needed any more. That is recorded, too, so that the next client process does not find them
//! again. It may still find some, from a moment before the end or from a time when room was short. They do no harm,
//! because each partition knows which operations it has applied.
//!
//! Their owner holds locks that threads need which read the kernel's requests. So nothing here waits for the disk but
//! the write itself, and that only until the journal knows that the disk is slow; releasing is left to the writer.

use super::{
    Journal, Record, RecordKind,
    disk::outside,
    format::encode_released,
    ring::{AppendError, Class, RecordPlace},
    scan::PendingWriteBehind,
};
use bytes::Bytes;
use fusefs_types::Ino;
use parking_lot::{Mutex, MutexGuard};
use std::{collections::HashSet, io, sync::Arc};
use tokio::sync::Notify;

/// Most operations that a record releases.
const RELEASED_MAX: usize = 1024;

/// Why an operation is not in the journal. It must not be acknowledged locally then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteBehindRefusal {
    /// There is no room now, or never for this one. The operation goes to its partition: a commit that waited here
    /// would wait for the room that only commits make.
    Full,
    /// The disk is slow. The caller gives its locks back, awaits [`WriteBehindRecords::disk_moves`] and tries again: so
    /// a thread that reads the kernel's requests goes on with the next one.
    Busy,
    /// The disk has failed, and the journal takes nothing more.
    Broken,
}

/// The write-behind operations in a mount's journal. [`WriteBehindRecords::of`] makes it.
pub struct WriteBehindRecords {
    journal: Arc<Journal>,
    /// Largest payload.
    payload_max: usize,
    recovered: Vec<(u64, Bytes)>,
}

impl WriteBehindRecords {
    /// Those of a journal that was read, with what it has of an earlier client process.
    pub(crate) fn new(journal: Arc<Journal>, found: Vec<(PendingWriteBehind, RecordPlace)>) -> WriteBehindRecords {
        let recovered = found.into_iter().map(|(reply, _)| (reply.number, reply.payload)).collect();
        WriteBehindRecords { payload_max: journal.payload_max(), journal, recovered }
    }

    /// Returns what earlier client processes have left: record number and payload, in the order in which the operations
    /// were acknowledged. Each stays in the journal until it is released. Partitions may have applied some of them. The
    /// second call returns nothing.
    pub fn recovered(&mut self) -> Vec<(u64, Bytes)> {
        std::mem::take(&mut self.recovered)
    }

    /// Records an operation on an inode, before the application gets its reply, and returns the number of the record.
    /// Later operations get higher ones: the caller keeps them apart with a lock of its own. SIGKILL does not lose what
    /// was recorded. A power loss may lose the end of the journal, where copies of older records may lie, too: what
    /// follows a gap in the sequence numbers of a delegation does not count then.
    pub fn append(&self, ino: Ino, payload: &[u8]) -> Result<u64, WriteBehindRefusal> {
        if payload.len() > self.payload_max {
            return Err(WriteBehindRefusal::Full);
        }
        if self.journal.refuses_reader() {
            return Err(WriteBehindRefusal::Busy);
        }
        let record = Record::new(ino, RecordKind::WriteBehind);
        let appended = self.journal.append_data(record, payload, crc32c::crc32c(payload), true);
        match appended {
            Ok((number, _)) => {
                self.journal.look_at_room();
                Ok(number)
            }
            Err(AppendError::Full) => {
                self.journal.want_room();
                Err(WriteBehindRefusal::Full)
            }
            Err(AppendError::Busy) => Err(WriteBehindRefusal::Busy),
            Err(AppendError::Broken(error)) => {
                // Only the first error is the disk's.
                if error.raw_os_error().is_some() {
                    tracing::warn!(%error, "the journal's disk failed: this client answers no operation by itself");
                }
                Err(WriteBehindRefusal::Broken)
            }
        }
    }

    /// To be awaited after [`WriteBehindRefusal::Busy`], without locks. The first poll only moves the caller to the
    /// runtime; there this returns when the disk takes records again.
    pub async fn disk_moves(&self) {
        tokio::task::yield_now().await;
        self.journal.wait_for_disk();
    }

    /// Notes that these records are not needed any more: their operations are applied, and nothing can request their
    /// replies again. Unknown numbers are ignored. Never waits, so any locks may be held.
    pub fn release(&self, numbers: &[u64]) {
        if !numbers.is_empty() {
            self.journal.released.numbers.lock().extend_from_slice(numbers);
            self.journal.released.some.notify_one();
        }
    }

    /// How many records are not released, those of earlier client processes included. A journal with such must not be
    /// made void. May wait for the disk.
    pub fn left(&self) -> usize {
        self.journal.write_behind_left()
    }
}

/// Write-behind operations that are not needed any more, until the writer has the time to free their records.
#[derive(Debug, Default)]
pub(super) struct ReleasedWriteBehind {
    /// Numbers of the records. Locked for an instant only.
    numbers: Mutex<Vec<u64>>,
    some: Notify,
    /// Held while records are copied or freed: no copy follows the record that says that it is not needed.
    moving: Mutex<()>,
}

impl Journal {
    /// While this is held, the records of write-behind operations stay where they are.
    pub(super) fn hold_write_behind(&self) -> MutexGuard<'_, ()> {
        let moving = &self.released.moving;
        moving.try_lock().unwrap_or_else(|| outside(|| moving.lock()))
    }

    /// Waits until write-behind operations have been released.
    pub(crate) async fn write_behind_released(&self) {
        self.released.some.notified().await;
    }

    /// Frees the records of what was released, also when the disk has failed. Waits for the disk.
    pub(crate) fn settle_write_behind(&self) -> io::Result<()> {
        let _unmoved = self.hold_write_behind();
        let mut numbers = std::mem::take(&mut *self.released.numbers.lock());
        let mut places = Vec::with_capacity(numbers.len());
        {
            let mut ring = self.ring();
            numbers.retain(|number| {
                let place = ring.write_behind.remove(number);
                places.extend(place);
                place.is_some()
            });
        }
        let mut recorded = Ok(());
        for some in numbers.chunks(RELEASED_MAX) {
            let released = Record::new(Ino(0), RecordKind::Released);
            match self.append(Class::Data, released, &encode_released(some)) {
                Ok((_, place)) => places.push(place), // it pins no segment: older ones go first
                // The next client process finds them, and the partitions know that they are applied.
                Err(AppendError::Full | AppendError::Busy) => {}
                Err(AppendError::Broken(error)) => recorded = Err(error),
            }
        }
        self.release(&places);
        recorded
    }

    /// Copies the write-behind operations in a segment to the end.
    pub(crate) fn copy_write_behind(&self, seq: u64) -> Result<(), AppendError> {
        let _unmoved = self.hold_write_behind();
        let old: Vec<RecordPlace> =
            self.ring().write_behind.values().filter(|place| place.seq == seq).copied().collect();
        for place in old {
            self.copy(&place, |_| {})?;
            self.release(&[place]);
        }
        Ok(())
    }

    /// The number of write-behind operations that are still needed.
    pub(crate) fn write_behind_left(&self) -> usize {
        let _unmoved = self.hold_write_behind();
        let released: HashSet<u64> = self.released.numbers.lock().iter().copied().collect();
        self.ring().write_behind.keys().filter(|number| !released.contains(*number)).count()
    }
}
