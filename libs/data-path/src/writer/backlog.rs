//! What is acknowledged and not committed, over all files: how much there may be, and what keeps it from going on.

use super::{
    Credits, WriteFailure, WriteStats,
    file::{Attempt, File, FileQueue},
};
use crate::pace::{self, until};
use fusefs_types::FsResult;
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};
use tokio::{
    sync::{Notify, futures::Notified},
    time::Instant,
};

/// The dirty data of a mount. Writers ask it whether they may add to it, and wait for it.
pub(super) struct Backlog {
    credits: Arc<dyn Credits>,
    /// Memory charged for dirty data.
    bytes: AtomicU64,
    bytes_max: u64,
    /// Memory or room in the journal is free, or nothing is worth waiting for.
    room: Notify,
    /// Files whose last attempt failed for good.
    failing: AtomicU64,
    last_failure: Mutex<Option<WriteFailure>>,
    /// The cluster has ended the session: nothing of it will ever be committed.
    fenced: AtomicBool,
    /// What became of dirty data so far.
    pub stats: WriteStats,
}

impl Backlog {
    /// Without dirty data. Writers wait when it takes more than `bytes_max` of memory.
    pub fn new(credits: Arc<dyn Credits>, bytes_max: u64) -> Backlog {
        Backlog {
            credits,
            bytes: AtomicU64::new(0),
            bytes_max,
            room: Notify::new(),
            failing: AtomicU64::new(0),
            last_failure: Mutex::default(),
            fenced: AtomicBool::new(false),
            stats: WriteStats::default(),
        }
    }

    /// Memory charged for dirty data.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Acquire)
    }

    /// Whether a write of this length must wait for memory.
    pub fn is_full(&self, len: u64) -> bool {
        let dirty = self.bytes();
        dirty > 0 && dirty + len > self.bytes_max
    }

    /// Charges memory, or gives it back.
    pub fn charge(&self, delta: i64) {
        if delta >= 0 {
            self.bytes.fetch_add(delta as u64, Ordering::AcqRel);
        } else {
            self.bytes.fetch_sub(delta.unsigned_abs(), Ordering::AcqRel);
            self.wake_writers();
        }
    }

    /// Takes space of the volume for bytes that are about to be acknowledged.
    pub fn take_space(&self, bytes: u64) -> FsResult<()> {
        self.credits.take(bytes)
    }

    /// The space of these bytes was used, or is not needed.
    pub fn settle_space(&self, bytes: u64) {
        self.credits.settle(bytes);
    }

    /// Waits until writers should try again. Counts from this call on, not from the first poll.
    pub fn room(&self) -> Notified<'_> {
        self.room.notified()
    }

    /// Lets writers that wait try again.
    pub fn wake_writers(&self) {
        self.room.notify_waiters();
    }

    /// Whether the cluster has ended the session.
    pub fn is_fenced(&self) -> bool {
        self.fenced.load(Ordering::Acquire)
    }

    /// Notes that the cluster has ended the session. True for the first time.
    pub fn fence(&self) -> bool {
        !self.fenced.swap(true, Ordering::AcqRel)
    }

    /// Whether the last attempt of some file failed for good.
    pub fn is_failing(&self) -> bool {
        self.failing.load(Ordering::Acquire) > 0
    }

    /// The error of the last attempt that has failed.
    pub fn last_failure(&self) -> Option<WriteFailure> {
        self.last_failure.lock().clone()
    }

    /// Forgets the failure of a file: it has made progress, or has nothing left that could fail.
    pub fn clear_failure(&self, st: &mut FileQueue) {
        if st.failure.take().is_some() {
            self.failing.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Records a verdict for waiting fsyncs and waits for the next try: for the back-off, or until a task wants it now.
    pub async fn after_failure(&self, file: &File, failure: WriteFailure, attempt: Attempt, tries: u32) {
        // Not every store says that it is full.
        let may_be_full = failure.is_no_space() || matches!(failure, WriteFailure::Store(_));
        let verdict = failure.verdict();
        *self.last_failure.lock() = Some(failure);
        self.stats.retries.fetch_add(1, Ordering::Relaxed);
        let kicked = file.kick.notified();
        let kicked_before = {
            let mut st = file.state.lock();
            if let Some(error) = verdict
                && st.failure.replace((error, attempt.number)).is_none()
            {
                self.failing.fetch_add(1, Ordering::AcqRel);
            }
            st.has_failed |= may_be_full;
            st.kicks != attempt.kicks
        };
        if may_be_full {
            file.wake.notify_one();
        }
        file.changed.notify_waiters();
        if kicked_before {
            return;
        }
        let wait = pace::PACE.backoff(tries, file.ino.0);
        until(Some(Instant::now() + wait), kicked).await;
    }
}
