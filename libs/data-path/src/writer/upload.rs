//! Batches become objects, in parallel.

use super::{
    CommitListener, WriteFailure,
    background::Background,
    backlog::Backlog,
    file::{File, Status},
    segments::Frozen,
    window::{LargeUpload, UploadWindow},
};
use crate::{
    layout,
    memory::{COPIES, Room},
    object::{ObjectBody, ObjectStore, PutMode, StoreError, sending::Sending},
    settings::DataSettings,
};
use fusefs_deadline::Headway;
use fusefs_types::{Ino, ObjectId, SessionId, ids::Incarnation};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};

/// Objects from this size on take their turns in the window. Smaller ones go beside them: an fsync waits for most.
const LARGE: u64 = 1 << 20;
/// This part of all uploads is left to small ones.
const SMALL_PART: usize = 4;
/// Data that takes so long to arrive, with the wait for its turn, has queued for a slow link.
const QUEUED: Duration = Duration::from_secs(2);

/// Stores objects, and knows what may lie in the store unreferenced.
pub(super) struct Uploader {
    store: Arc<dyn ObjectStore>,
    /// Gets what was stored, so that it is not fetched when it is read.
    listener: Arc<dyn CommitListener>,
    names: ObjectNames,
    mode: PutMode,
    /// Uploads at the same time.
    turns: Semaphore,
    /// Large ones among them.
    window: UploadWindow,
    /// Memory for bodies on their way.
    bodies: Arc<Room>,
    /// Objects that may lie in the store unreferenced.
    leftovers: AtomicU64,
    /// Steps while file data moves over a slow link. Quick uploads do not count: they would keep a close waiting whose
    /// partition is down.
    pub headway: Headway,
    backlog: Arc<Backlog>,
    background: Background,
}

/// Names for the objects of one client process.
pub(super) struct ObjectNames {
    session: SessionId,
    incarnation: Incarnation,
    counter: AtomicU64,
}

impl ObjectNames {
    /// No other process has both numbers.
    pub fn new(session: SessionId, incarnation: Incarnation) -> ObjectNames {
        ObjectNames { session, incarnation, counter: AtomicU64::new(1) }
    }

    fn next(&self) -> ObjectId {
        let counter = self.counter.fetch_add(1, Ordering::Relaxed);
        ObjectId { session: self.session, incarnation: self.incarnation, counter }
    }
}

impl Uploader {
    /// `bodies` is shared with the reader.
    pub fn new(
        store: Arc<dyn ObjectStore>,
        listener: Arc<dyn CommitListener>,
        names: ObjectNames,
        bodies: Arc<Room>,
        settings: &DataSettings,
        backlog: Arc<Backlog>,
        background: Background,
    ) -> Uploader {
        Uploader {
            store,
            listener,
            mode: if settings.conditional_put { PutMode::IfAbsent } else { PutMode::Any },
            turns: Semaphore::new(settings.uploads_max.max(1)),
            window: UploadWindow::new(settings.uploads_max - settings.uploads_max / SMALL_PART),
            bodies,
            // An earlier client process may have uploaded objects that no commit names.
            leftovers: AtomicU64::new(u64::from(names.incarnation.0 > 1)),
            headway: Headway::default(),
            names,
            backlog,
            background,
        }
    }

    /// Stores a closed batch, however often it takes. Gives up when a truncation takes the batch out (`cancelled`), and
    /// when the session has ended.
    pub async fn upload(self: &Arc<Self>, file: &File, seq: u64, data: &Frozen, cancelled: &AtomicBool) {
        let (mut tries, sending) = (0, Sending::new(&self.headway));
        loop {
            let (attempt, begun) = (file.state.lock().begin_attempt(), Instant::now());
            let stored = {
                let mut large = self.large_turn(data).await;
                // The semaphore is never closed; should it be, the upload goes on unbounded.
                let _turn = self.turns.acquire().await;
                if cancelled.load(Ordering::Acquire) || self.backlog.is_fenced() {
                    return;
                }
                let stored = self.put(file.ino, data, &sending).await;
                match (&mut large, &stored) {
                    (Some(large), Ok(_)) => large.stored(sending.has_crawled()),
                    (Some(large), Err(StoreError::TimedOut(_))) => large.overloads(),
                    _ => {}
                }
                stored
            };
            match stored {
                Ok(id) => {
                    self.arrived(begun);
                    self.uploaded(file, seq, id, cancelled);
                    return;
                }
                Err(StoreError::Exists) => continue, // the name is taken: the next counter
                Err(_) if cancelled.load(Ordering::Acquire) => return, // a truncation has taken the batch out
                Err(e) => {
                    tracing::warn!(ino = %file.ino, error = %e, "upload failed, the data stays in memory");
                    self.backlog.after_failure(file, WriteFailure::Store(e), attempt, tries).await;
                }
            }
            tries += 1;
        }
    }

    /// File data that was ready at `begun` is in the store or in its partition. A small body fits into the socket's
    /// buffers, so only its arrival shows that a slow link moves.
    pub fn arrived(&self, begun: Instant) {
        if begun.elapsed() >= QUEUED {
            self.headway.step();
        }
    }

    /// Waits for the turn that only large objects need.
    async fn large_turn(&self, data: &Frozen) -> Option<LargeUpload<'_>> {
        if data.bytes < LARGE { None } else { Some(self.window.begin().await) }
    }

    /// As [`Uploader::put`], when it is this object's turn.
    pub async fn put_in_turn(&self, home: Ino, data: &Frozen) -> Result<ObjectId, StoreError> {
        let _large = self.large_turn(data).await;
        let _turn = self.turns.acquire().await;
        self.put(home, data, &Sending::new(&self.headway)).await
    }

    /// One object from one batch.
    async fn put(&self, home: Ino, data: &Frozen, sending: &Arc<Sending>) -> Result<ObjectId, StoreError> {
        let id = self.names.next();
        let _room = self.bodies.take(layout::encoded_len(data.bytes) * COPIES).await;
        let body = ObjectBody::new(layout::encode_parts(&id, home, data.bytes, data.pieces()));
        let (stored, twice) = sending.watch(self.store.put_parts(&id.key(), body.clone(), self.mode)).await;
        if twice || stored.is_err() {
            self.leave(1); // it may have arrived all the same, or arrive once more
        }
        stored?;
        if sending.has_crawled() {
            self.headway.step();
        }
        self.listener.stored(id, &body); // before the commit: then the bytes leave the overlay
        self.backlog.stats.puts.fetch_add(1, Ordering::Relaxed);
        self.backlog.stats.put_bytes.fetch_add(data.bytes, Ordering::Relaxed);
        Ok(id)
    }

    fn uploaded(self: &Arc<Self>, file: &File, seq: u64, id: ObjectId, cancelled: &AtomicBool) {
        let found = {
            let mut st = file.state.lock();
            // A batch that was taken out and came back has another upload now.
            let batch = st.sealed.iter_mut().find(|s| s.seq == seq && !cancelled.load(Ordering::Acquire));
            batch.map(|s| s.status = Status::Uploaded(id)).is_some()
        };
        if found {
            file.wake.notify_one();
        } else {
            self.discard(id); // cancelled meanwhile
        }
    }

    /// Deletes an object that was never committed, best effort.
    pub fn discard(self: &Arc<Self>, id: ObjectId) {
        let this = self.clone();
        self.background.spawn_last(async move {
            let key = [id.key()];
            let deleted = this.background.until_end(this.store.delete(&key)).await;
            if deleted.is_none_or(|r| r.is_err()) {
                this.leave(1);
            }
        });
    }

    /// Objects that may lie in the store without a reference and without a batch that waits for its commit.
    pub fn leftovers(&self) -> u64 {
        self.leftovers.load(Ordering::Acquire)
    }

    /// Leaves objects to the sweep: they may lie in the store unreferenced.
    pub fn leave(&self, objects: u64) {
        self.leftovers.fetch_add(objects, Ordering::Relaxed);
    }

    /// Objects that were left to the sweep have a reference now.
    pub fn keep(&self, objects: u64) {
        self.leftovers.fetch_sub(objects, Ordering::Relaxed);
    }
}
