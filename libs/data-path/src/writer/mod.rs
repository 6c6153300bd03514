//! Buffered writes (PROTOCOL 36-40).
//!
//! Callers have the [`WriteLog`] (`log`). Each value below it has one job, and knows only those further down:
//!
//! | value | owns |
//! |---|---|
//! | `Committer` (`commit`) | the way out of closed batches, and the commits that are on their way |
//! | `Inlining` (`inlining`) | how many bytes go inline or are staged, instead of being uploaded |
//! | `Appender` (`append`) | appends that wait for the partition, and in no queue |
//! | `Uploader` (`upload`) | the object store, the names of objects, the count of those that may have no reference |
//! | `UploadWindow` (`window`) | how many large objects are on their way |
//! | `Records` (`journaled`) | the journal, if there is one |
//! | `Backlog` (`backlog`) | memory and space of all dirty bytes, and whether they can still be committed |
//! | `Files` (`files`, `file`, `segments`) | a queue for each file: its open batch, closed batches, and a barrier |
//! | `Aging` (`aging`) | when open batches are due |
//! | `Background` (`background`) | tasks, which end with the log |
//!
//! `replay` and `reboot` bring back what an earlier client process left in its journal. `closed` is for mounts where
//! close(2) does not wait: other calls do it later. `split` joins appends that the kernel has sent in two parts.
//!
//! # Locks
//!
//! First the table of `Files`, then the queue of one file, then one of the others at a time: `Aging`, the journal's
//! ring, the delegated space, the pause of inline bytes, the files to which others append. No task locks two queues, or
//! holds a lock across an await. Writes, replies and truncations are recorded while their queue is locked: so records
//! are in its order, and no copy of a record follows the one that settled it. Other threads may look at the queue
//! meanwhile (`file::recording`), because the journal's disk may hang.
//!
//! # Costs
//!
//! | call | local syncs | copies of the bytes | requests to store and partition |
//! |---|---|---|---|
//! | write, append | 0 | 1, or 0 above 64 KiB; with a journal 1 more | 0 |
//! | append with O_SYNC, or while others append, too | 0 | as fsync | as fsync |
//! | fsync, up to 256 KiB dirty | 0 | with a journal 2, for the intent | 1 commit |
//! | fsync, more | 0 | 1, into frames: sent, then cached | 1 PUT for up to 4 MiB, 1 commit for all stored by then |
//! | close | 0 | as fsync | as fsync, which it is with a time limit |
//! | close that does not wait | 0 | as fsync | the same, in the background |
//! | attributes behind up to 16 KiB | 0 | 0 | 0: they go with the commit of these bytes |
//!
//! The CRC of a write above 64 KiB is computed once, for the journal, and the frames that it fills have it from there.
//! Where a store wants signed payloads (`object/s3_body.rs`), an upload costs 1 copy more and a SHA-256. Otherwise it
//! costs a CRC of the whole body on plain HTTP, and nothing more over TLS.
//!
//! A clean file costs nothing. What fsync promises is synced by the object store and by a quorum of metanodes.

mod aging;
mod api;
mod append;
mod background;
mod backlog;
mod closed;
mod commit;
mod failure;
mod file;
mod files;
mod inlining;
mod journaled;
mod log;
mod reboot;
mod replay;
mod segments;
mod split;
mod upload;
mod window;

pub use api::{AppendPart, CommitListener, Credits, DirtyAttr, Overlay, Unlimited, WriteContext, WriteStats};
pub use failure::WriteFailure;
pub use replay::Replay;

use crate::{
    Deadline,
    journal::{Journal, ReplayStats},
    memory::Room,
    metadata::FileMetadata,
    object::ObjectStore,
    pace,
    settings::DataSettings,
};
use aging::Aging;
use append::Appender;
use background::Background;
use backlog::Backlog;
use commit::Committer;
use files::Files;
use fusefs_types::{Clock, Ino, SessionId, Time, ids::Incarnation};
use inlining::Inlining;
use journaled::{Journaled, Records};
use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use upload::{ObjectNames, Uploader};

/// What a [`WriteLog`] is made of.
pub(crate) struct WriterParts {
    /// Where objects go.
    pub store: Arc<dyn ObjectStore>,
    /// Where commits go.
    pub metadata: Arc<dyn FileMetadata>,
    /// Stamps mtimes.
    pub clock: Arc<dyn Clock>,
    /// Names the objects, together with `incarnation`.
    pub session: SessionId,
    pub incarnation: Incarnation,
    /// Space accounting.
    pub credits: Arc<dyn Credits>,
    /// The reader, which is notified of objects and commits.
    pub listener: Arc<dyn CommitListener>,
    pub settings: DataSettings,
    /// For bodies on their way, shared with the reader.
    pub bodies: Arc<Room>,
    /// Where records go before writes are acknowledged; None = memory only.
    pub journal: Option<Replay>,
}

/// Acknowledged but uncommitted writes of one mount. One queue per inode; commits go in write order per inode, so that
/// after any crash a file is a prefix of its history. It is bounded, and lost when the process dies, unless a
/// [`journal`](crate::journal) lies below it.
pub(crate) struct WriteLog {
    files: Arc<Files>,
    backlog: Arc<Backlog>,
    records: Arc<Records>,
    uploader: Arc<Uploader>,
    committer: Arc<Committer>,
    appender: Appender,
    aging: Aging,
    clock: Arc<dyn Clock>,
    io_timeout: Option<Duration>,
    close_timeout: Duration,
    /// Some close(2) did not wait for its commits.
    closes_early: AtomicBool,
    /// What was closed so could not be committed in time: now each close waits, until all of that is committed.
    late: AtomicBool,
}

impl WriteLog {
    /// Starts the log; must be called inside a tokio runtime, whose workers do the uploads and commits. Dropping the
    /// guard stops them. What the journal has pending is back in the queues when this returns, and on its way.
    pub fn open(parts: WriterParts) -> (Arc<WriteLog>, DropGuard) {
        let WriterParts { store, metadata, clock, session, incarnation, credits, listener, settings, bodies, journal } =
            parts;
        let (journaled, recovered) = journal.map(Journaled::from_replay).unzip();
        let (files, background) = (Arc::new(Files::default()), Background::new());
        let backlog = Arc::new(Backlog::new(credits, settings.dirty_bytes_max));
        let records = Arc::new(Records::new(journaled, backlog.clone()));
        let names = ObjectNames::new(session, incarnation);
        let uploader = Arc::new(Uploader::new(
            store,
            listener.clone(),
            names,
            bodies,
            &settings,
            backlog.clone(),
            background.clone(),
        ));
        let appender = Appender::new(metadata.clone(), listener.clone(), uploader.clone(), backlog.clone());
        let committer = Arc::new(Committer::new(
            files.clone(),
            backlog.clone(),
            records.clone(),
            uploader.clone(),
            metadata,
            listener,
            Inlining::new(&settings, records.part_max()),
            background.clone(),
        ));
        let log = Arc::new(WriteLog {
            files,
            backlog,
            records,
            uploader,
            committer,
            appender,
            aging: Aging::new(settings.dirty_age),
            clock,
            io_timeout: settings.io_timeout,
            close_timeout: settings.close_timeout,
            closes_early: AtomicBool::new(false),
            late: AtomicBool::new(false),
        });
        if let Some(recovered) = recovered {
            log.replay(recovered);
            background.spawn(log.clone().keep_room());
            background.spawn(log.clone().leave_journal());
            background.spawn(log.clone().settle_write_behind());
        }
        background.spawn(log.clone().seal_in_time());
        (log, background.guard())
    }

    /// What came back from the journal.
    pub fn replayed(&self) -> ReplayStats {
        self.records.replayed()
    }
    /// The journal below.
    pub fn journal(&self) -> Option<&Arc<Journal>> {
        self.records.journal()
    }
    /// When an operation that begins now must have come to its end.
    pub fn io_deadline(&self) -> Deadline {
        Deadline::after(self.io_timeout)
    }
    /// The same for close(2), and for what waits in the place of closes.
    fn close_deadline(&self) -> Deadline {
        let in_all = self.io_timeout.unwrap_or(Duration::MAX);
        Deadline::since_step_within(self.close_timeout, &self.uploader.headway, in_all)
    }
    /// Ends when no upload has got further over a slow link for so long.
    pub fn upload_deadline(&self, limit: Duration) -> Deadline {
        Deadline::since_step(limit, &self.uploader.headway)
    }
    /// Counters.
    pub fn stats(&self) -> &WriteStats {
        &self.backlog.stats
    }
    /// Memory charged for uncommitted data, in bytes.
    pub fn dirty_bytes(&self) -> u64 {
        self.backlog.bytes()
    }
    /// The error of the last upload or commit that has failed.
    pub fn last_failure(&self) -> Option<WriteFailure> {
        self.backlog.last_failure()
    }
    /// Whether a file has uncommitted data, and is not known to have lost its last name.
    pub fn is_dirty_and_named(&self, ino: Ino) -> bool {
        self.files.peek(ino).is_some_and(|file| {
            let st = file.state.read();
            !st.is_removed && st.dirty_attr().is_some()
        })
    }
    /// The cluster has ended the session, and the log has dropped its dirty data.
    pub fn is_fenced(&self) -> bool {
        self.backlog.is_fenced()
    }
    /// Objects of this session that may lie in the store without a reference; 0 needs no sweep.
    pub fn leftovers(&self) -> u64 {
        self.uploader.leftovers() + self.files.uncommitted_objects()
    }
    /// To be called when the cluster has ended the session: everything fails with `Stale` from now on, and dirty data
    /// is dropped.
    pub fn fence(&self) {
        self.committer.fence();
    }

    fn now(&self) -> Time {
        Time(i64::try_from(self.clock.wall_ns()).unwrap_or(i64::MAX))
    }

    /// Closes batches when they are old enough.
    async fn seal_in_time(self: Arc<Self>) {
        loop {
            self.seal_aged(Some(Instant::now()));
            pace::until(self.aging.next(), self.aging.added()).await;
        }
    }

    /// Makes room in the journal while it is short: commits everything, and copies what pins the oldest segment.
    async fn keep_room(self: Arc<Self>) {
        loop {
            self.records.short().await;
            self.seal_aged(None);
            let files = self.files.all();
            self.records.copy_old(&files).await;
            files.into_iter().for_each(|file| self.files.tidy(file)); // some may be clean by now
        }
    }

    /// Frees the journal's records of write-behind operations when their partitions know them.
    async fn settle_write_behind(self: Arc<Self>) {
        self.records.settle_write_behind().await;
    }

    /// When the journal's disk has failed, commits what was acknowledged, and makes the journal void.
    async fn leave_journal(self: Arc<Self>) {
        self.records.broken().await;
        self.backlog.wake_writers(); // commits that wait for room in the journal go on without it
        let (files, never) = (self.files.all(), Deadline::never());
        let drained = futures::future::join_all(files.iter().map(|f| self.drain(f, &never))).await;
        if self.backlog.is_fenced() {
            return; // what is in the journal stays there, for `fusefs journal`
        }
        let left = drained.iter().filter(|d| d.is_err()).count();
        if left > 0 {
            tracing::warn!(files = left, "files that cannot be committed have no journal any more");
        }
        self.records.write_behind_settled().await;
        self.records.end();
        for file in files {
            file.changed.notify_waiters();
            self.files.tidy(file);
        }
    }
}
