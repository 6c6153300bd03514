//! One replica's state machine: the pure partition, its inline bytes, and what `apply` tells the rest of the node.

use super::{
    blob::{BlobRead, BlobStore, FrozenBlobs, Medium},
    fences::Fenced,
    lock_waiters::LockWaiters,
    marks::VolumeMarks,
    news::News,
};
use bytes::Bytes;
use fusefs_meta_state::{
    ChangeRing, CommandOutcome, Faults, InternalReply, Partition, PartitionConfig, Restoring, store::copied_bytes,
};
use fusefs_raft_host::{Changes, Frozen, GroupSpec, LogPos, Machine, Stop};
use fusefs_types::{
    Extent, FsError, FsResult, Hlc, KeyRange, PartitionId, RangeKey, SessionId, Source, VolumeId,
    command::{Body, Command},
    key::RangeSet,
    ops::{Read, ReadReply, WriteReply},
    txn::{Internal, TxnId},
};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};
use tokio::sync::{Notify, oneshot};

/// First byte of a whole state in a checkpoint, and of each list of changes behind it.
pub(super) const WHOLE: u8 = 1;
const CHANGES: u8 = 2;
/// Entries of clients that went away are dropped when there are this many.
const WAITERS_SWEEP: usize = 1024;

/// What a replica is born with, as kept in the label of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Label {
    format: u32,
    volume: u64,
    hash_key: [u8; 16],
    /// (start ino, start sub, end ino, end sub)
    ranges: Vec<(u64, u64, u64, u64)>,
}

impl Label {
    pub(crate) fn new(volume: VolumeId, ranges: &[KeyRange], hash_key: [u8; 16]) -> Label {
        let ranges = ranges.iter().map(|r| (r.start.ino.0, r.start.sub, r.end.ino.0, r.end.sub)).collect();
        Label { format: 1, volume: volume.0, hash_key, ranges }
    }
    pub(crate) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).map(Bytes::from).unwrap_or_default()
    }
    pub(crate) fn decode(bytes: &[u8]) -> Option<Label> {
        serde_json::from_slice(bytes).ok().filter(|l: &Label| l.format == 1)
    }
    pub(crate) fn volume(&self) -> VolumeId {
        VolumeId(self.volume)
    }
    /// False if two volumes have the same number.
    pub(crate) fn same_volume(&self, other: &Label) -> bool {
        self.volume != other.volume || self.hash_key == other.hash_key
    }
    fn config(&self, partition: PartitionId) -> PartitionConfig {
        let key = |ino, sub| RangeKey { ino: fusefs_types::Ino(ino), sub };
        let ranges = self.ranges.iter().map(|&(a, b, c, d)| KeyRange { start: key(a, b), end: key(c, d) }).collect();
        PartitionConfig { volume: self.volume(), partition, ranges, hash_key: self.hash_key }
    }
}

/// The part of a replica that is read without its lock: kept up to date by `apply` and `restore`.
#[derive(Default)]
pub(crate) struct ReplicaShared {
    /// Highest stamp applied.
    last: AtomicU64,
    /// Feature level of the group.
    level: AtomicU32,
    /// Staged bytes.
    staged: AtomicU64,
    /// The other inline bytes.
    unstaged: AtomicU64,
    /// Bytes of those that reads have been sent.
    unstaged_sent: AtomicU64,
    pub(crate) volume: Arc<VolumeMarks>,
    /// Ranges owned.
    ranges: RwLock<RangeSet>,
    /// Wakes the driver: transactions may have something to send.
    pub(crate) txn_wake: Notify,
    /// Transactions at which the driver has to look: their records have changed, or one of their steps has ended. It
    /// takes all whenever it is woken.
    pub(crate) txn_queue: Mutex<BTreeSet<u64>>,
    /// Clients of transactions that run, by transaction.
    waiters: Mutex<BTreeMap<TxnId, Vec<oneshot::Sender<FsResult<WriteReply>>>>>,
    /// Notified after every command that may have removed a transaction's lock.
    unlocked: Notify,
    /// Notified after every command that may have returned a delegated directory.
    returned: Notify,
    /// Sessions that wait for application locks.
    pub(crate) lock_waiters: LockWaiters,
    /// Sessions whose end the log may not have yet. Here, because they stay when the host starts the replica again.
    pub(crate) fenced: Fenced,
    /// For the holders of read leases. It may be ahead of the state that readers see.
    pub(super) changes: Mutex<ChangeRing>,
}

impl ReplicaShared {
    pub(crate) fn new(volume: Arc<VolumeMarks>) -> ReplicaShared {
        ReplicaShared { volume, ..ReplicaShared::default() }
    }
    pub(crate) fn owns(&self, key: RangeKey) -> bool {
        self.ranges.read().contains(key)
    }
    pub(crate) fn range_of(&self, key: RangeKey) -> Option<KeyRange> {
        self.ranges.read().iter().copied().find(|range| range.contains(key))
    }
    pub(crate) fn last(&self) -> Hlc {
        Hlc(self.last.load(Ordering::Acquire))
    }
    pub(crate) fn level(&self) -> u32 {
        self.level.load(Ordering::Acquire)
    }
    pub(crate) fn staged(&self) -> u64 {
        self.staged.load(Ordering::Relaxed)
    }
    pub(crate) fn unstaged(&self) -> u64 {
        self.unstaged.load(Ordering::Relaxed)
    }
    pub(crate) fn unstaged_sent(&self) -> u64 {
        self.unstaged_sent.load(Ordering::Relaxed)
    }
    fn note_sent(&self, extents: &[Extent]) {
        let unstaged = extents.iter().filter(|x| matches!(x.source, Source::Inline { .. }) && !x.source.is_staged());
        self.unstaged_sent.fetch_add(unstaged.map(|x| x.len).sum(), Ordering::Relaxed);
    }
    fn note_blobs(&self, blobs: &BlobStore) {
        self.staged.store(blobs.staged_bytes(), Ordering::Relaxed);
        self.unstaged.store(blobs.live_bytes().saturating_sub(blobs.staged_bytes()), Ordering::Relaxed);
    }
    /// The reply of a running transaction, when it comes.
    pub(crate) fn wait(&self, txn: TxnId) -> oneshot::Receiver<FsResult<WriteReply>> {
        let (tx, rx) = oneshot::channel();
        let mut waiters = self.waiters.lock();
        if waiters.len() >= WAITERS_SWEEP {
            waiters.retain(|_, list| list.iter().any(|w| !w.is_closed()));
        }
        let list = waiters.entry(txn).or_default();
        list.retain(|w| !w.is_closed());
        list.push(tx);
        rx
    }
    /// Resolves when a lock may have gone; create it before looking.
    pub(crate) fn unlocked(&self) -> tokio::sync::futures::Notified<'_> {
        self.unlocked.notified()
    }
    /// Resolves when a delegated directory may have been returned; create it before looking.
    pub(crate) fn returned(&self) -> tokio::sync::futures::Notified<'_> {
        self.returned.notified()
    }
    /// Wakes those that wait for that.
    fn tell_returned(&self) {
        self.returned.notify_waiters();
    }
    fn note_last(&self, partition: &Partition) {
        self.last.store(partition.last().0, Ordering::Release);
        self.volume.see(partition.last());
    }
    fn note_level(&self, partition: &Partition) {
        self.level.store(partition.level(), Ordering::Release);
        self.volume.level_changed();
    }
    fn sync(&self, partition: &Partition) {
        self.note_last(partition);
        self.note_level(partition);
        *self.ranges.write() = partition.ranges().clone();
    }
    fn after(&self, partition: &Partition, command: &Command) {
        self.note_last(partition);
        let Body::Internal(internal) = &command.body else { return };
        if matches!(internal, Internal::SetLevel { .. }) {
            self.note_level(partition);
        }
        if matches!(internal, Internal::GrantRange { .. }) {
            *self.ranges.write() = partition.ranges().clone();
        }
    }
    /// Tells waiting requests, transactions and sessions what was applied.
    fn tell(&self, news: News) {
        for (txn, result) in news.replies {
            for waiter in self.waiters.lock().remove(&txn).unwrap_or_default() {
                let _ = waiter.send(result.clone());
            }
        }
        if !news.advanced.is_empty() {
            self.txn_queue.lock().extend(news.advanced);
        }
        if news.internal || news.returned {
            self.txn_wake.notify_one();
        }
        if news.internal {
            self.unlocked.notify_waiters();
        }
        if news.returned {
            self.tell_returned();
        }
        if !news.unlocked.is_empty() {
            self.lock_waiters.unlocked(&news.unlocked);
        }
    }
}

/// State machine of one replica. `Clone` is O(1) in the state, and for reading only.
#[derive(Clone)]
pub struct PartitionMachine {
    state: Result<MachineState, Stop>,
    shared: Arc<ReplicaShared>,
    news: News,
    /// See [`Machine::copied_bytes`].
    copied: u64,
    /// The count of [`ReplicaShared::changes`] in this state.
    pub(super) change_count: u64,
}

#[derive(Clone)]
struct MachineState {
    partition: Partition,
    blobs: BlobStore,
    /// Log index of the last command.
    index: u64,
    /// Log index and digest of the checkpoint that was loaded last.
    loaded: (u64, u64),
    /// Bugs injected by tests.
    faults: Faults,
}

impl PartitionMachine {
    /// The empty machine of a group; a bad label or blob directory makes it refuse its first command.
    pub(crate) fn new(
        spec: &GroupSpec,
        blobs: Medium,
        segment_bytes: u64,
        shared: Arc<ReplicaShared>,
    ) -> PartitionMachine {
        let state = MachineState::new(spec, blobs, segment_bytes);
        if let Ok(state) = &state {
            shared.sync(&state.partition);
        }
        let change_count = shared.changes.lock().push_unknown();
        PartitionMachine { state, shared, news: News::default(), copied: 0, change_count }
    }

    /// The empty machine of a group whose log is replayed without a metanode.
    pub fn in_memory(spec: &GroupSpec) -> PartitionMachine {
        let segment_bytes = crate::settings::default_blob_segment_bytes();
        PartitionMachine::new(spec, Medium::Memory, segment_bytes, Arc::default())
    }

    /// A machine that belongs to no group.
    pub(super) fn detached(partition: Partition, blobs: BlobStore, index: u64) -> PartitionMachine {
        let state = MachineState { partition, blobs, index, loaded: (0, 0), faults: Faults::default() };
        PartitionMachine { state: Ok(state), shared: Arc::default(), news: News::default(), copied: 0, change_count: 0 }
    }

    /// Applies a command to such a machine, with a stamp above `seen`.
    pub(crate) fn apply_detached(&mut self, internal: Internal, seen: Hlc) -> FsResult<InternalReply> {
        let state = self.state.as_ref().map_err(|_| FsError::Io)?;
        let command = Command { stamp: seen, level: state.partition.level(), body: Body::Internal(internal) };
        match self.apply(LogPos { term: 0, index: state.index.saturating_add(1), n: 0 }, &encode_command(&command)) {
            Ok(CommandOutcome::Internal(reply)) => reply,
            _ => Err(FsError::Io),
        }
    }

    /// Injects bugs, for tests of the tests.
    pub(crate) fn inject(mut self, faults: Faults) -> PartitionMachine {
        if let Ok(state) = &mut self.state {
            state.faults = faults;
            state.partition.inject(faults);
        }
        self
    }

    /// The partition. Err: the replica could not be set up.
    pub fn partition(&self) -> FsResult<&Partition> {
        self.state.as_ref().map(|s| &s.partition).map_err(|_| FsError::Io)
    }

    /// Where the bytes of an inline extent are; None for other extents, and when they are gone.
    pub(crate) fn inline_read(&self, extent: &Extent) -> Option<BlobRead> {
        let (Ok(state), Source::Inline { index, n, skip }) = (&self.state, extent.source) else { return None };
        state.blobs.find((index, n), skip, extent.len as u32)
    }

    /// Bytes of live blobs and number of segments.
    pub(crate) fn blob_usage(&self) -> (u64, usize) {
        self.state.as_ref().map_or((0, 0), |s| (s.blobs.live_bytes(), s.blobs.segments()))
    }

    /// Log index of the last command and the digest after it: replicas that name the same index must agree.
    pub fn digest(&self) -> FsResult<(u64, u64)> {
        let state = self.state.as_ref().map_err(|_| FsError::Io)?;
        Ok((state.index, short_digest(&state.partition)))
    }

    /// Freezes the state for an image. Also returns [`MachineState::loaded`].
    pub(super) fn capture(&self) -> FsResult<(FrozenMachine, (u64, u64))> {
        let state = self.state.as_ref().map_err(|_| FsError::Io)?;
        Ok((state.freeze(), state.loaded))
    }

    /// Serves a query; the bytes of inline extents are still to be read.
    pub(crate) fn read(&self, session: SessionId, read: &Read) -> FsResult<DeferredReadReply> {
        let state = self.state.as_ref().map_err(|_| FsError::Io)?;
        let reply = state.partition.read(session, read)?;
        let blobs = match (&reply, read) {
            (ReadReply::Extents { extents, .. }, Read::Extents { data: true, .. } | Read::Open { .. }) => {
                self.shared.note_sent(extents);
                state.inline(extents)?
            }
            _ => Vec::new(),
        };
        Ok(DeferredReadReply { reply, blobs })
    }
}

/// A reply whose inline bytes are read after the state's lock is released.
pub(crate) struct DeferredReadReply {
    pub(crate) reply: ReadReply,
    /// By position in the reply's extents.
    blobs: Vec<(u32, BlobRead)>,
}

impl DeferredReadReply {
    /// Blobs still to be read.
    pub(crate) fn blobs(&self) -> usize {
        self.blobs.len()
    }

    /// The whole reply. Blocking, about 2 us per blob when the disk is not needed.
    pub(crate) fn load(mut self) -> FsResult<ReadReply> {
        if let ReadReply::Extents { inline, .. } = &mut self.reply {
            for (i, loaded) in BlobRead::load_all(self.blobs) {
                let bytes = loaded.map_err(|error| {
                    tracing::error!(%error, "inline bytes cannot be read");
                    if error.kind() == io::ErrorKind::InvalidData { FsError::Corrupt } else { FsError::Io }
                })?;
                inline.push((i, bytes.into()));
            }
            inline.sort_by_key(|(i, _)| *i);
        }
        Ok(self.reply)
    }
}

impl MachineState {
    fn new(spec: &GroupSpec, blobs: Medium, segment_bytes: u64) -> Result<MachineState, Stop> {
        let label = Label::decode(&spec.label)
            .ok_or_else(|| Stop("upgrade needed: this binary does not know the replica's label".into()))?;
        let partition = Partition::new(label.config(spec.group)).map_err(|e| Stop(format!("replica label: {e}")))?;
        let blobs = BlobStore::open(blobs, segment_bytes).map_err(|e| Stop(format!("blob directory: {e}")))?;
        Ok(MachineState { partition, blobs, index: 0, loaded: (0, 0), faults: Faults::default() })
    }

    fn freeze(&self) -> FrozenMachine {
        FrozenMachine { index: self.index, partition: self.partition.freeze(), blobs: self.blobs.freeze() }
    }

    fn inline(&self, extents: &[Extent]) -> FsResult<Vec<(u32, BlobRead)>> {
        let mut out = Vec::new();
        for (i, e) in extents.iter().enumerate() {
            let Source::Inline { index, n, skip } = e.source else { continue };
            let found = self.blobs.find((index, n), skip, e.len as u32).ok_or_else(|| {
                tracing::error!(index, n, "inline bytes are missing");
                FsError::Io
            })?;
            out.push((i as u32, found));
        }
        Ok(out)
    }
}

/// What applying a command returns.
pub type MachineReply = CommandOutcome;

impl Machine for PartitionMachine {
    type Reply = MachineReply;
    const PROMISES: bool = true; // for leases on names

    fn apply(&mut self, at: LogPos, payload: &Bytes) -> Result<CommandOutcome, Stop> {
        let state = self.state.as_mut().map_err(|e| e.clone())?;
        let command = decode_command(payload)?;
        let at = fusefs_meta_state::LogPos { term: at.term, index: at.index, n: at.n };
        let before = copied_bytes();
        let applied = state.partition.apply(at, &command);
        self.copied += copied_bytes().wrapping_sub(before);
        state.index = at.index;
        self.change_count = self.shared.changes.lock().push(&applied.changed);
        if applied.outcome == CommandOutcome::UpgradeNeeded {
            return Err(Stop(upgrade(at.index)));
        }
        for put in &applied.blobs {
            state.blobs.write(put).map_err(|e| Stop(format!("inline bytes cannot be written: {e}")))?;
        }
        let freed = applied.freed.iter().map(|freed| (freed.key.index, freed.key.n));
        state.blobs.reclaim(freed).map_err(|e| Stop(format!("inline bytes cannot be moved: {e}")))?;
        self.shared.note_blobs(&state.blobs);
        self.shared.after(&state.partition, &command);
        self.news.add(&command, &applied);
        Ok(applied.outcome)
    }

    fn view(&self) -> Option<PartitionMachine> {
        Some(self.clone())
    }

    fn copied_bytes(&self) -> u64 {
        self.copied
    }

    fn transient_bytes(&self) -> u64 {
        self.state.as_ref().map_or(0, |state| state.blobs.staged_bytes())
    }

    fn state_bytes(&self) -> Option<u64> {
        self.state.as_ref().ok().map(|state| state.partition.memory() + state.blobs.live_bytes())
    }

    /// Also ends the sessions that are refused here: the lost commands may have ended them, the masters may have
    /// forgotten them since, and other replicas begin with this state.
    fn skip_lost(&mut self) {
        let Ok(state) = &mut self.state else { return };
        state.partition.skip_lost();
        let (level, at) = (state.partition.level(), LogPos { term: 0, index: state.index, n: 0 });
        for session in self.shared.fenced.sessions() {
            let body = Body::Internal(Internal::EndSession { session, revoked: true });
            let end = encode_command(&Command { stamp: Hlc(0), level, body });
            // What it leaves behind goes in several commands.
            while self.apply(at, &end).is_ok() && self.partition().is_ok_and(|p| p.is_leaving(session)) {}
        }
    }

    fn announce(&mut self) -> Option<Box<dyn FnOnce() + Send>> {
        if self.news.is_empty() {
            return None;
        }
        let (news, shared) = (std::mem::take(&mut self.news), self.shared.clone());
        Some(Box::new(move || shared.tell(news)))
    }

    fn freeze(&self) -> Box<dyn Frozen> {
        match &self.state {
            Ok(s) => Box::new(s.freeze()),
            Err(stop) => Box::new(FrozenFailure(stop.0.clone())),
        }
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let state = self.state.as_mut().map_err(|e| io::Error::other(e.0.clone()))?;
        state.index = read_index(from, WHOLE)?.ok_or(io::ErrorKind::UnexpectedEof)?;
        state.blobs.clear();
        state.blobs.read_from(from)?;
        let mut partition = Restoring::read_from(from)?;
        while let Some(index) = read_index(from, CHANGES)? {
            state.index = index;
            state.blobs.read_changes(from)?;
            partition = partition.read_changes(from)?;
        }
        state.partition = partition.finish();
        self.change_count = self.shared.changes.lock().push_unknown();
        state.loaded = (state.index, short_digest(&state.partition));
        state.partition.inject(state.faults);
        self.shared.note_blobs(&state.blobs);
        self.shared.sync(&state.partition);
        self.shared.txn_wake.notify_one();
        Ok(())
    }
}

pub(super) fn short_digest(partition: &Partition) -> u64 {
    let digest = partition.digest();
    digest as u64 ^ (digest >> 64) as u64
}

/// The log index with which a part of this `kind` begins. None: the stream has ended.
pub(super) fn read_index(from: &mut dyn io::Read, kind: u8) -> io::Result<Option<u64>> {
    let (mut found, mut index) = ([0], [0; 8]);
    if from.read(&mut found)? == 0 {
        return Ok(None);
    }
    if found != [kind] {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "upgrade needed: unknown snapshot version"));
    }
    from.read_exact(&mut index)?;
    Ok(Some(u64::from_le_bytes(index)))
}

fn upgrade(index: u64) -> String {
    format!("upgrade needed: this binary does not know the command at log index {index}")
}

/// Log payload of a command.
pub(crate) fn encode_command(command: &Command) -> Bytes {
    let bytes = fusefs_proto::convert::txn::encode_command(command);
    // A command that cannot be read back would stop every replica, again and again.
    debug_assert_eq!(fusefs_proto::convert::txn::decode_command(bytes.clone()).as_ref(), Ok(command));
    bytes
}

fn decode_command(payload: &Bytes) -> Result<Command, Stop> {
    fusefs_proto::convert::txn::decode_command(payload.clone())
        .map_err(|e| Stop(format!("upgrade needed: this binary cannot decode a logged command ({e})")))
}

pub(super) struct FrozenMachine {
    pub index: u64,
    pub partition: Partition,
    pub blobs: FrozenBlobs,
}

impl Frozen for FrozenMachine {
    /// [`WHOLE`], log index of the last command u64, blobs, partition.
    fn write_to(&self, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&[WHOLE])?;
        out.write_all(&self.index.to_le_bytes())?;
        self.blobs.write_to(out)?;
        self.partition.write_to(out)
    }

    fn changes(&self) -> Option<&dyn Changes> {
        Some(self)
    }
}

impl Changes for FrozenMachine {
    fn bytes(&self, since: u64) -> (u64, u64) {
        let (blobs, trees) = (self.blobs.snapshot_bytes(since), self.partition.snapshot_bytes(since));
        (blobs.0 + trees.0, blobs.1 + trees.1)
    }

    /// [`CHANGES`], log index of the last command u64, changes of blobs and partition.
    fn write_changes(&self, since: u64, out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&[CHANGES])?;
        out.write_all(&self.index.to_le_bytes())?;
        self.blobs.write_changes(since, out)?;
        self.partition.write_changes(since, out)
    }
}

struct FrozenFailure(String);

impl Frozen for FrozenFailure {
    fn write_to(&self, _: &mut dyn io::Write) -> io::Result<()> {
        Err(io::Error::other(self.0.clone()))
    }
}
