//! openraft's state machine around a [`Machine`].

use crate::{
    api::{Frozen, GroupSpec, HostError, LogPos, Machine, MakeMachine, ProposeError},
    checkpoint::{self, Tail, Written},
    disk::{Disk, blocking, full},
    hard_state::ReplicaKey,
    log::Log,
    raft::{LogEntry, LogId, SnapshotFile, SnapshotMeta, StorageError, StoredMembership, Types, Waiters},
    replay,
    retry::Retry,
    store::read_error,
};
use bytes::Bytes;
use fusefs_types::panics;
use fusefs_types::problems::Problems;
use openraft::{
    AnyError, EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, StorageIOError, storage::RaftStateMachine,
};
use parking_lot::{Mutex, RwLock};
use std::{
    any::Any,
    collections::VecDeque,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

/// Commands applied under one lock, about 2 ms.
const SLICE_COMMANDS: usize = 256;
/// With more entries to apply, readers get a view of the state before them.
const VIEW_ENTRIES: usize = 16;
/// After a slice that took longer they get one, too.
const SLOW: Duration = Duration::from_millis(1);

/// A view is given up when the commands have copied so many bytes: it would end up holding a second state.
const VIEW_COPIED_MAX: u64 = 1 << 20;

/// Entries of the log that a replica reads at once when it goes on alone.
const REST_BYTES: usize = 8 << 20;

/// Fault: a checkpoint cannot be written.
const CHECKPOINT: &str = "checkpoint";

type Senders<R> = Vec<oneshot::Sender<Result<R, ProposeError>>>;

/// The proposers of one batch. They get their replies exactly once; then `done` runs.
pub(crate) struct Proposers<R> {
    senders: Mutex<Option<Senders<R>>>,
    done: Box<dyn Fn() + Send + Sync>,
}

impl<R: Send + 'static> Proposers<R> {
    pub(crate) fn new(senders: Senders<R>, done: Box<dyn Fn() + Send + Sync>) -> Self {
        Proposers { senders: Mutex::new(Some(senders)), done }
    }

    /// Whether they still wait for their replies.
    pub(crate) fn waiting(&self) -> bool {
        self.senders.lock().is_some()
    }

    fn tell(&self, mut replies: impl Iterator<Item = Result<R, ProposeError>>) {
        let Some(senders) = self.senders.lock().take() else { return };
        for tx in senders {
            let _ = tx.send(replies.next().unwrap_or(Err(ProposeError::Unavailable)));
        }
        (self.done)();
    }
}

impl<R: Send + 'static> Waiters for Proposers<R> {
    fn fail(&self, error: ProposeError) {
        self.tell(std::iter::repeat_with(|| Err(error.clone())));
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

/// End of what is applied: term and index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AppliedTo {
    pub index: u64,
    pub term: u64,
    /// Something was applied at all (index 0 exists).
    pub any: bool,
}

/// State shared by openraft's worker, readers and the checkpoint driver.
pub(crate) struct Cell<M: Machine> {
    pub key: ReplicaKey,
    machine: RwLock<M>,
    /// The state before the commands that are being applied, when that takes long.
    view: Mutex<Option<Arc<M>>>,
    /// The last commands took long.
    slow: AtomicBool,
    make: MakeMachine<M>,
    spec: GroupSpec,
    pub applied: watch::Sender<AppliedTo>,
    last: Mutex<(Option<LogId>, StoredMembership)>,
    snapshot: Mutex<Option<(SnapshotMeta, SnapshotFile)>>,
    /// The end of the last checkpoint that was written. An attempt takes it, so one that fails is followed by a whole
    /// checkpoint (PROTOCOL 28).
    tail: Mutex<Option<Tail>>,
    /// About how many bytes of the newest checkpoint its later parts have replaced.
    replaced: AtomicU64,
    disk: Arc<dyn Disk>,
    log: Log,
    /// Why the machine stopped.
    pub stopped: watch::Sender<Option<String>>,
    problems: Problems,
    /// Checkpoints that failed, and when the next attempt is due.
    pub retry: Mutex<Retry>,
    /// Checkpoints that failed so far.
    pub failures: AtomicU64,
    /// Entries before this index are in the newest checkpoint that was begun. 0 = none was, or it failed.
    pub begun: AtomicU64,
    /// A checkpoint is being written.
    pub writing: AtomicBool,
    /// How long applying entries and writing checkpoints took, in nanoseconds.
    pub apply_ns: AtomicU64,
    pub checkpoint_ns: AtomicU64,
    /// [`Machine::transient_bytes`] after the last command.
    pub transient: AtomicU64,
    /// [`Machine::state_bytes`] after the last command; `u64::MAX` = unknown.
    pub present: AtomicU64,
    /// Bytes that checkpoints have written.
    pub checkpoint_written: AtomicU64,
}

fn machine_error(e: impl std::error::Error + 'static + Send + Sync) -> StorageError {
    StorageIOError::write_state_machine(AnyError::new(&e)).into()
}

fn snapshot_error(e: &io::Error) -> StorageError {
    StorageIOError::write_snapshot(None, AnyError::new(e)).into()
}

impl<M: Machine> Cell<M> {
    /// Loads the newest checkpoint. Blocking.
    ///
    /// # Errors
    /// Damaged: no valid checkpoint although the log was purged.
    pub(crate) fn load(
        spec: GroupSpec,
        make: MakeMachine<M>,
        disk: Arc<dyn Disk>,
        log: Log,
        problems: Problems,
    ) -> Result<Arc<Cell<M>>, HostError> {
        let key = ReplicaKey { group: spec.group, replica: spec.replica };
        let (found, damage) = checkpoint::load(disk.as_ref(), key)?;
        let covered = found.as_ref().and_then(|(meta, _)| meta.last_log_id);
        if log.state(key).purged > covered {
            return Err(HostError::Damaged(format!(
                "group {}: no valid checkpoint for the purged log ({})",
                spec.group,
                damage.join("; ")
            )));
        }
        let mut machine = make(&spec);
        let mut last = (None, StoredMembership::default());
        if let Some((meta, file)) = &found {
            machine.restore(&mut checkpoint::state_of(file)?)?;
            last = (meta.last_log_id, meta.last_membership.clone());
        }
        let cell = Arc::new(Cell {
            key,
            machine: RwLock::new(machine),
            view: Mutex::default(),
            slow: AtomicBool::new(false),
            make,
            spec,
            applied: watch::Sender::new(AppliedTo::default()),
            last: Mutex::new(last.clone()),
            snapshot: Mutex::new(found),
            tail: Mutex::default(),
            replaced: AtomicU64::new(0),
            disk,
            log,
            stopped: watch::Sender::new(None),
            problems,
            retry: Mutex::default(),
            failures: AtomicU64::new(0),
            begun: AtomicU64::new(0),
            writing: AtomicBool::new(false),
            apply_ns: AtomicU64::new(0),
            checkpoint_ns: AtomicU64::new(0),
            transient: AtomicU64::new(0),
            present: AtomicU64::new(u64::MAX),
            checkpoint_written: AtomicU64::new(0),
        });
        cell.note_applied(last.0);
        Ok(cell)
    }

    fn note_applied(&self, last: Option<LogId>) {
        if let Some(id) = last {
            self.log.applied(self.key, id.index);
            self.applied.send_replace(AppliedTo { index: id.index, term: id.leader_id.term, any: true });
        }
    }

    fn stop(&self, why: &str) {
        tracing::error!("group {} stops: {why}", self.key.group);
        self.stopped.send_if_modified(|s| {
            let first = s.is_none();
            s.get_or_insert_with(|| why.to_owned());
            first
        });
    }

    /// The state as of now or, while commands are applied, as it was before them: no caller has a reply to them yet.
    pub(crate) fn read<T>(&self, f: impl FnOnce(&M) -> T) -> T {
        if let Some(machine) = self.machine.try_read() {
            return f(&machine);
        }
        let view = self.view.lock().clone();
        match view {
            Some(view) => f(&view),
            None => f(&self.machine.read()),
        }
    }

    /// Applies a batch in slices that release the lock in between: after a restart one batch is all that the log holds.
    fn apply_all(&self, entries: Vec<LogEntry>) -> Result<usize, StorageError> {
        let count = entries.len();
        let mut entries = VecDeque::from(entries);
        // A view makes the first change of each block dearer, so there is one only when readers would notice the wait.
        if entries.len() > VIEW_ENTRIES || self.slow.load(Ordering::Relaxed) {
            let view = self.machine.read().view();
            *self.view.lock() = view.map(Arc::new);
        }
        while !entries.is_empty() {
            replay::load_front(&self.log, self.key, &mut entries).map_err(|e| read_error(&e))?;
            self.apply_slice(&mut entries)?;
            fusefs_listener::progress();
        }
        Ok(count)
    }

    /// Applies some entries under one exclusive lock; the proposers get their replies after it is released.
    fn apply_slice(&self, entries: &mut VecDeque<LogEntry>) -> Result<(), StorageError> {
        let begun = Instant::now();
        let mut tell: Vec<(Arc<dyn Waiters>, Vec<M::Reply>)> = Vec::new();
        let mut machine = self.machine.write();
        let (mut applied, mut membership) = self.last.lock().clone();
        let (mut commands, copied_max) = (0, machine.copied_bytes().saturating_add(VIEW_COPIED_MAX));
        while commands < SLICE_COMMANDS
            && machine.copied_bytes() <= copied_max
            && !entries.front().is_some_and(replay::is_deferred)
            && let Some(entry) = entries.pop_front()
        {
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Membership(m) => membership = StoredMembership::new(Some(entry.log_id), m),
                EntryPayload::Normal(batch) => {
                    let replies = self.apply_batch(&mut machine, entry.log_id, &batch.payloads, copied_max)?;
                    commands += replies.len();
                    tell.extend(batch.waiters.map(|w| (w, replies)));
                }
            }
            applied = Some(entry.log_id);
        }
        *self.last.lock() = (applied, membership);
        self.transient.store(machine.transient_bytes(), Ordering::Relaxed);
        self.present.store(machine.state_bytes().unwrap_or(u64::MAX), Ordering::Relaxed);
        let announce = machine.announce();
        // No view may be older than the replies that are sent below.
        let next = if entries.is_empty() { None } else { machine.view().map(Arc::new) };
        let old = std::mem::replace(&mut *self.view.lock(), next);
        drop(machine);
        let took = begun.elapsed();
        self.slow.store(took > SLOW, Ordering::Relaxed);
        self.apply_ns.fetch_add(took.as_nanos() as u64, Ordering::Relaxed);
        self.note_applied(applied);
        for (waiters, replies) in tell {
            reply::<M>(waiters.as_ref(), replies);
        }
        if let Some(announce) = announce {
            announce();
        }
        drop(old);
        Ok(())
    }

    /// Beyond `copied_max` readers lose their view and wait. A newer one would show a part of an entry.
    fn apply_batch(
        &self,
        machine: &mut M,
        id: LogId,
        payloads: &[Bytes],
        copied_max: u64,
    ) -> Result<Vec<M::Reply>, StorageError> {
        let mut replies = Vec::with_capacity(payloads.len());
        for (n, payload) in payloads.iter().enumerate() {
            let at = LogPos { term: id.leader_id.term, index: id.index, n: u32::try_from(n).unwrap_or(u32::MAX) };
            let apply = || {
                panics::if_injected("apply-panics");
                machine.apply(at, payload)
            };
            // Every replica would panic at this entry after each restart, and take its node's other groups along.
            match panics::contain(apply).unwrap_or_else(|panic| Err(crate::api::Stop(panic.to_string()))) {
                Ok(reply) => replies.push(reply),
                Err(stop) => {
                    self.stop(&stop.0);
                    return Err(machine_error(stop));
                }
            }
            if machine.copied_bytes() > copied_max {
                let view = self.view.lock().take();
                drop(view);
            }
        }
        Ok(replies)
    }

    /// The state after the whole log, and the end of that. What no quorum may have had counts, too: the group goes on
    /// with this replica alone. Blocking; nothing else applies entries here.
    pub(crate) fn after_all(&self) -> Result<(LogId, Box<dyn Frozen>), HostError> {
        let damaged = |what: String| HostError::Damaged(format!("group {}: {what}", self.key.group));
        loop {
            let next = self.last.lock().0.map_or(0, |id| id.index + 1);
            let mut entries = self.log.entries(self.key, next, u64::MAX, REST_BYTES)?;
            let Some(first) = entries.first().map(|e| e.log_id.index) else { break };
            if first != next {
                return Err(damaged(format!("its log has no entry {next}")));
            }
            for entry in &mut entries {
                if let EntryPayload::Normal(batch) = &mut entry.payload {
                    batch.waiters = None; // clients learn of it when the group goes on
                }
            }
            self.apply_all(entries).map_err(|e| damaged(e.to_string()))?;
        }
        let last = self.last.lock().0.ok_or_else(|| damaged("there is nothing in its log".to_owned()))?;
        let mut machine = self.machine.write();
        machine.skip_lost();
        Ok((last, machine.freeze()))
    }

    /// Bytes of the newest checkpoint.
    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        self.snapshot.lock().as_ref().map_or(0, |(_, file)| file.len)
    }

    /// Bytes of the state in it.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.checkpoint_bytes().saturating_sub(self.replaced.load(Ordering::Relaxed))
    }

    /// The next checkpoint is a new file. A copy of the last one never ends if the disk has damaged it.
    pub(crate) fn write_whole_next(&self) {
        *self.tail.lock() = None;
    }

    /// Index of the newest checkpoint.
    pub(crate) fn checkpointed(&self) -> Option<LogId> {
        self.snapshot.lock().as_ref().and_then(|(meta, _)| meta.last_log_id)
    }

    /// A checkpoint could not be written: the older one counts, the log behind it stays, and it is tried again.
    fn keep_checkpoint(&self, e: &io::Error) -> Snapshot<Types> {
        self.retry.lock().failed();
        self.begun.store(0, Ordering::Relaxed);
        self.failures.fetch_add(1, Ordering::Relaxed);
        let subject = format!("partition {}", self.key.group);
        tracing::warn!("{subject}: cannot write a checkpoint: {e}; trying again");
        let todo = if full(e) { "free space on the disk of its data directory" } else { "check the disk" };
        self.problems.set(CHECKPOINT, subject, format!("cannot write a checkpoint: {e}; {todo}"));
        let current = self.snapshot.lock().clone();
        let (meta, file) = current.unwrap_or_else(|| (SnapshotMeta::default(), SnapshotFile::none()));
        Snapshot { meta, snapshot: Box::new(file) }
    }

    fn install(&self, meta: &SnapshotMeta, file: SnapshotFile) -> io::Result<()> {
        if !self.last.lock().1.voter_ids().any(|id| id == self.key.replica.0) {
            // No client reads from a replica without a vote: two states need not fit into memory. Should this fail, the
            // replica stops, and the host starts it again from a checkpoint.
            let empty = (self.make)(&self.spec);
            let old = std::mem::replace(&mut *self.machine.write(), empty);
            drop(old);
        }
        let mut fresh = (self.make)(&self.spec);
        fresh.restore(&mut checkpoint::state_of(&file)?)?;
        let old = {
            let mut machine = self.machine.write();
            *self.last.lock() = (meta.last_log_id, meta.last_membership.clone());
            std::mem::replace(&mut *machine, fresh)
        };
        drop(old); // takes long when it is large: not under the lock
        *self.snapshot.lock() = Some((meta.clone(), file));
        self.replaced.store(0, Ordering::Relaxed);
        self.present.store(u64::MAX, Ordering::Relaxed);
        self.write_whole_next();
        self.note_applied(meta.last_log_id);
        Ok(())
    }
}

fn reply<M: Machine>(waiters: &dyn Waiters, replies: Vec<M::Reply>) {
    if let Some(proposers) = waiters.as_any().downcast_ref::<Proposers<M::Reply>>() {
        proposers.tell(replies.into_iter().map(Ok));
    }
}

/// Handle that openraft owns.
pub(crate) struct Sm<M: Machine>(pub Arc<Cell<M>>);

impl<M: Machine> RaftStateMachine<Types> for Sm<M> {
    type SnapshotBuilder = Builder<M>;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok(self.0.last.lock().clone())
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let count = self.0.apply_all(entries.into_iter().collect())?;
        Ok(vec![(); count])
    }

    /// Freezes the state here, between two applies; writing happens in [`Builder::build_snapshot`] on a thread.
    async fn get_snapshot_builder(&mut self) -> Builder<M> {
        let machine = self.0.machine.read();
        let (last_log_id, last_membership) = self.0.last.lock().clone();
        let (term, index) = last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.index));
        let snapshot_id = format!("{term:x}-{index:x}-{:x}", self.0.key.replica.0);
        let meta = SnapshotMeta { last_log_id, last_membership, snapshot_id };
        self.0.begun.store(last_log_id.map_or(0, |id| id.index + 1), Ordering::Relaxed);
        self.0.writing.store(true, Ordering::Relaxed);
        // A state that was installed meanwhile does not know what has changed since this replica's own checkpoint.
        let tail = self.0.tail.lock().take();
        let tail = tail.filter(|tail| self.0.snapshot.lock().as_ref().is_some_and(|(_, file)| tail.ends(file)));
        Builder { cell: Arc::clone(&self.0), meta, frozen: Mutex::new(Some(machine.freeze())), tail }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<SnapshotFile>, StorageError> {
        let (disk, name) = (Arc::clone(&self.0.disk), checkpoint::receive_name(self.0.key));
        let made = blocking(&self.0.disk, move || disk.create(&name)).await.and_then(|r| r);
        made.map(|file| Box::new(SnapshotFile { file, len: 0 })).map_err(|e| snapshot_error(&e))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Box<SnapshotFile>) -> Result<(), StorageError> {
        let (cell, meta) = (Arc::clone(&self.0), meta.clone());
        let disk = Arc::clone(&self.0.disk);
        let done = blocking(&disk, move || cell.install(&meta, *snapshot)).await.and_then(|r| r);
        done.map_err(|e| {
            self.0.stop(&format!("cannot install a snapshot: {e}"));
            snapshot_error(&e)
        })
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        self.0.write_whole_next(); // openraft asks in order to copy it
        let current = self.0.snapshot.lock().clone();
        Ok(current.map(|(meta, file)| Snapshot { meta, snapshot: Box::new(file) }))
    }
}

/// Writes one checkpoint.
pub(crate) struct Builder<M: Machine> {
    cell: Arc<Cell<M>>,
    meta: SnapshotMeta,
    // The mutex only makes it Sync.
    frozen: Mutex<Option<Box<dyn Frozen>>>,
    tail: Option<Tail>,
}

impl<M: Machine> Drop for Builder<M> {
    fn drop(&mut self) {
        self.cell.writing.store(false, Ordering::Relaxed);
    }
}

impl<M: Machine> RaftSnapshotBuilder<Types> for Builder<M> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let Some(frozen) = self.frozen.get_mut().take() else {
            return Err(snapshot_error(&io::Error::other("a builder is used once")));
        };
        let (disk, key, meta) = (Arc::clone(&self.cell.disk), self.cell.key, self.meta.clone());
        let (begun, tail) = (Instant::now(), self.tail.take());
        let write = move || checkpoint::write(disk.as_ref(), key, &meta, frozen.as_ref(), tail);
        let written = blocking(&self.cell.disk, write).await.and_then(|r| r);
        self.cell.checkpoint_ns.fetch_add(begun.elapsed().as_nanos() as u64, Ordering::Relaxed);
        let Written { file, tail, bytes, replaced } = match written {
            Ok(written) => written,
            // Something that the state needs is damaged here: the last checkpoint and the log have it.
            Err(e) if e.kind() == io::ErrorKind::InvalidData => {
                self.cell.stop(&format!("cannot write a checkpoint: {e}"));
                return Err(snapshot_error(&e));
            }
            Err(e) => return Ok(self.cell.keep_checkpoint(&e)),
        };
        self.cell.checkpoint_written.fetch_add(bytes, Ordering::Relaxed);
        if self.cell.log.state(key).tombstone {
            // Destroyed meanwhile, perhaps before this file had its name.
            checkpoint::remove_all(self.cell.disk.as_ref(), key).map_err(|e| snapshot_error(&e))?;
        }
        self.cell.problems.clear(CHECKPOINT, &format!("partition {}", key.group));
        let meta = self.meta.clone();
        let mut current = self.cell.snapshot.lock();
        if current.as_ref().is_none_or(|(old, _)| old.last_log_id <= meta.last_log_id) {
            *current = Some((meta.clone(), file.clone()));
            *self.cell.tail.lock() = tail;
            self.cell.replaced.store(replaced, Ordering::Relaxed);
        }
        Ok(Snapshot { meta, snapshot: Box::new(file) })
    }
}
