//! Delegations (`docs/design/delegations.md`): a mount that is alone in a directory acknowledges operations locally, in
//! place of its partition, and sends many of these write-behind operations in one command.
//!
//! [`Delegations`] is a [`Meta`] around the client's own one. The file system above it does not know who replies. The
//! client has a second value of a partition's state, the *shadow* ([`fusefs_meta_state::Shadow`]), with the directories
//! that are delegated to it. The same code executes an operation there, and later in the partition.
//!
//! | file | job |
//! |---|---|
//! | `changes`, `queries` | who serves a call: the shadow, or the partition after the pending operations |
//! | `grants` | how this mount gets a directory for itself, and learns the names in it |
//! | `delegation` | shadow and pending operations of one partition, as a value behind a lock |
//! | `sender` | a task for each partition: batches, renewals, recalls |
//! | `policy`, `burst` | when a directory is requested and returned |
//! | `successor`, `lost` | what earlier client processes have left; what a partition has refused |
//! | `records`, `stamps`, `opened`, `names` | the journal's records; times; open files; inodes that a call is about |
//!
//! # Locks
//!
//! The order is the turn of one delegation, then its state, then one of the small locks. No task has two states, or
//! waits with a lock. The turn serializes all that changes the shadow or takes a sequence number. A thread may wait for
//! the journal's disk with it, so others only try it, and wait in the runtime. Queries, batches and renewals need only
//! the state.

mod burst;
mod changes;
mod delegation;
mod grants;
#[cfg(target_os = "linux")]
mod leftovers;
mod lost;
mod names;
mod opened;
mod policy;
mod queries;
mod records;
mod sender;
mod stamps;
mod successor;

use crate::meta::{Forget, Meta, Partitions, SessionListener, Settle};
use async_trait::async_trait;
use delegation::{DelegationState, Now, PendingOp};
use fusefs_data_path::WriteBehindRecords;
use fusefs_meta_state::PartitionConfig;
use fusefs_types::{
    Clock, FsError, FsResult, Ino, KeyRange, PartitionId, RangeKey, SessionId, Token, VolumeId,
    cluster::VolumeSpace,
    ids::{OpId, Origin},
    lock::LockTurn,
    ops::{Read, ReadReply, Write, WriteReply},
    problems::Problems,
    stream::Recall,
};
use lost::LostInodes;
use opened::OpenedFiles;
use parking_lot::{Mutex, RwLock};
pub use policy::DelegationPace;
use policy::Policy;
use records::{NeededRecords, request_of};
use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use successor::EarlierRequests;
pub use successor::unproven;

#[cfg(target_os = "linux")]
pub(crate) use leftovers::{Leftovers, write_leftovers};
use tokio::{runtime::Handle, sync::Notify, time::Instant};
use tokio_util::sync::{CancellationToken, DropGuard};

/// A thread that waits longer than this for a turn waits for the journal's disk.
const QUICK: Duration = Duration::from_millis(2);
/// Then it tries again after this time.
const DISK_PAUSE: Duration = Duration::from_millis(10);

/// What [`Delegations`] are made of.
pub struct DelegationParts<R = WriteBehindRecords> {
    /// Metadata of the volume.
    pub meta: Arc<dyn Partitions>,
    /// The mount's journal. What earlier client processes have left in it is sent to the partitions first.
    /// An `Option` that is None: the mount has none, requests nothing, and returns what is recalled.
    pub records: R,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    /// The mount's session.
    pub session: SessionId,
    /// Its token, with the incarnation of this client process.
    pub token: Token,
    /// The volume.
    pub volume: VolumeId,
    /// Its key for the order of names.
    pub hash_key: [u8; 16],
    /// Files that an earlier client process has left open. It may have reported the last ones to no partition.
    pub open: Vec<Ino>,
    /// Whether this mount asks for directories. If not, it only ends what earlier processes have begun.
    pub asks: bool,
    /// Bytes of memory: two thirds for shadows, the idlest directories are returned beyond that; one third for pending
    /// operations, calls wait beyond that.
    pub memory: u64,
    /// Where lost operations are reported.
    pub problems: Option<Problems>,
}

/// Metadata of a mount that may reply in place of the partitions. It must be made inside a tokio runtime.
pub struct Delegations {
    shared: Arc<Shared>,
    /// Ends the tasks.
    _stop: DropGuard,
}

/// What calls and tasks share.
struct Shared {
    meta: Arc<dyn Partitions>,
    /// None: the journal has failed, and this client only returns what earlier ones held.
    records: Option<WriteBehindRecords>,
    clock: Arc<dyn Clock>,
    session: SessionId,
    token: Token,
    volume: VolumeId,
    hash_key: [u8; 16],
    problems: Option<Problems>,
    shadow_bytes_max: u64,
    pending_bytes_max: u64,
    idle_ms: u64,
    begun: Instant,
    runtime: Handle,
    stop: CancellationToken,
    slots: RwLock<BTreeMap<PartitionId, Arc<Slot>>>,
    /// Owners of inodes, by range.
    owners: RwLock<Vec<(KeyRange, PartitionId)>>,
    policy: Mutex<Policy>,
    needed: Mutex<NeededRecords>,
    opened: OpenedFiles,
    earlier: EarlierRequests,
    lost: LostInodes,
    forget: OnceLock<Forget>,
    /// Order number of the last write-behind operation, across all partitions.
    order: AtomicU64,
    /// Highest version that a reply of a partition had.
    seen: AtomicU64,
    load: Arc<PendingLoad>,
    /// Partitions that have yet to receive write-behind operations of earlier client processes.
    recovering: AtomicUsize,
    /// Something has changed for which calls may wait.
    changed: Notify,
}

/// What is pending, of all partitions.
#[derive(Default)]
struct PendingLoad {
    ops: AtomicUsize,
    bytes: AtomicUsize,
}

/// The delegation of one partition, shared by calls and its task.
struct Slot {
    partition: PartitionId,
    turn: Mutex<()>,
    state: Mutex<DelegationState>,
    load: Arc<PendingLoad>,
    /// The task has something to do.
    work: Notify,
    /// Everything up to this order number is to be sent at once.
    urgent: AtomicU64,
    /// [`DelegationState::oldest_maker`], for other partitions.
    oldest_maker: AtomicU64,
    memory: AtomicU64,
    /// Directories that others want.
    asked: Mutex<Vec<Recall>>,
    /// Changes under way at the partition, by inode of the shadow.
    under_way: Mutex<HashMap<Ino, u32>>,
    /// The outcome of such a change is not known, so the shadow may be wrong.
    in_doubt: AtomicBool,
}

impl Slot {
    fn new(partition: PartitionId, state: DelegationState, load: Arc<PendingLoad>) -> Slot {
        let (ops, bytes) = state.load();
        load.ops.fetch_add(ops, Ordering::Relaxed);
        load.bytes.fetch_add(bytes, Ordering::Relaxed);
        Slot {
            partition,
            oldest_maker: AtomicU64::new(state.oldest_maker()),
            turn: Mutex::default(),
            state: Mutex::new(state),
            load,
            work: Notify::new(),
            urgent: AtomicU64::new(0),
            memory: AtomicU64::new(0),
            asked: Mutex::default(),
            under_way: Mutex::default(),
            in_doubt: AtomicBool::new(false),
        }
    }

    /// Does something with the state, while no operation goes into the journal.
    async fn with<T>(&self, work: impl FnOnce(&mut DelegationState) -> T) -> T {
        self.in_turn(|| self.at_once(work)).await
    }

    /// Does something in this delegation's turn. A thread that reads the kernel's requests may make the first poll: it
    /// never waits for the journal's disk.
    async fn in_turn<T>(&self, work: impl FnOnce() -> T) -> T {
        loop {
            {
                let turn = self.turn.try_lock_for(QUICK);
                if turn.is_some() {
                    return work();
                }
            }
            tokio::time::sleep_until(Instant::now() + DISK_PAUSE).await;
        }
    }

    /// Does something with the state, also while an operation goes into the journal. It must take no place, and what it
    /// changes in the shadow may be undone.
    fn at_once<T>(&self, work: impl FnOnce(&mut DelegationState) -> T) -> T {
        let state = &mut *self.state.lock();
        let before = state.load();
        let done = work(state);
        let after = state.load();
        let count = |counter: &AtomicUsize, before: usize, after: usize| match after >= before {
            true => counter.fetch_add(after - before, Ordering::Relaxed),
            false => counter.fetch_sub(before - after, Ordering::Relaxed),
        };
        count(&self.load.ops, before.0, after.0);
        count(&self.load.bytes, before.1, after.1);
        self.oldest_maker.store(state.oldest_maker(), Ordering::Release);
        self.memory.store(state.memory(), Ordering::Relaxed);
        done
    }

    /// Has everything up to this order number sent now.
    fn urge(&self, order: u64) {
        self.urgent.fetch_max(order, Ordering::AcqRel);
        self.work.notify_one();
    }
}

impl Delegations {
    /// Starts them. Calls wait until the partitions have the write-behind operations of earlier client processes.
    pub fn new(parts: DelegationParts<impl Into<Option<WriteBehindRecords>>>) -> Delegations {
        Delegations::with_pace(parts, DelegationPace::default())
    }

    /// The same at another pace.
    pub fn with_pace(
        parts: DelegationParts<impl Into<Option<WriteBehindRecords>>>,
        pace: DelegationPace,
    ) -> Delegations {
        let DelegationParts { meta, records, clock, session, token, volume, hash_key, open, asks, memory, problems } =
            parts;
        let mut records: Option<WriteBehindRecords> = records.into();
        let found = records.as_mut().map(WriteBehindRecords::recovered).unwrap_or_default();
        let asks = asks && records.is_some();
        let (left, earlier) = successor::sort(&found);
        let mut needed = NeededRecords::default();
        let ops = left.values().flatten().flat_map(|(_, ops)| ops);
        ops.filter_map(|op| op.record).for_each(|(id, record)| needed.add(id, record));
        let (load, stop) = (Arc::<PendingLoad>::default(), CancellationToken::new());
        let shared = Arc::new(Shared {
            meta,
            records,
            clock,
            session,
            token,
            volume,
            hash_key,
            problems,
            shadow_bytes_max: memory / 3 * 2,
            pending_bytes_max: memory / 3,
            idle_ms: pace.idle_ms,
            begun: Instant::now(),
            runtime: Handle::current(),
            stop: stop.clone(),
            slots: RwLock::default(),
            owners: RwLock::default(),
            policy: Mutex::new(Policy::new(asks, pace.burst)),
            needed: Mutex::new(needed),
            opened: OpenedFiles::default(),
            earlier,
            lost: LostInodes::new(&found),
            forget: OnceLock::new(),
            order: AtomicU64::new(found.iter().map(|(record, _)| *record).max().unwrap_or(0)),
            seen: AtomicU64::new(0),
            load,
            recovering: AtomicUsize::new(left.len()),
            changed: Notify::new(),
        });
        for ino in open {
            shared.partition_of(ino).into_iter().for_each(|partition| shared.opened.add(partition, ino));
        }
        for (partition, earlier) in left {
            let made = earlier.iter().flat_map(|(_, ops)| ops).filter_map(PendingOp::file);
            made.for_each(|ino| shared.opened.add(partition, ino)); // the kernel may ask for its handle again
            shared.add_slot(partition, DelegationState::recovering(earlier));
        }
        Delegations { shared, _stop: stop.drop_guard() }
    }
}

impl Shared {
    fn now(&self) -> Now {
        let ms = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        Now { ms, boot_ns: self.clock.boot_ns() }
    }

    fn next_order(&self) -> u64 {
        self.order.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Starts a task that ends with the mount.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let stop = self.stop.clone();
        drop(self.runtime.spawn(async move {
            tokio::select! { biased; () = stop.cancelled() => {}, () = work => {} }
        }));
    }

    /// The delegation of a partition, if this mount has or had one.
    fn known(&self, partition: PartitionId) -> Option<Arc<Slot>> {
        self.slots.read().get(&partition).cloned()
    }

    /// The same for the partition of an inode.
    fn known_of(&self, ino: Ino) -> Option<Arc<Slot>> {
        if self.slots.read().is_empty() { None } else { self.known(self.partition_of(ino)?) }
    }

    /// The delegation of a partition, perhaps with nothing in it.
    fn slot(self: &Arc<Self>, partition: PartitionId) -> Arc<Slot> {
        match self.known(partition) {
            Some(slot) => slot,
            None => self.add_slot(partition, DelegationState::default()),
        }
    }

    fn add_slot(self: &Arc<Self>, partition: PartitionId, state: DelegationState) -> Arc<Slot> {
        let mut slots = self.slots.write();
        if let Some(slot) = slots.get(&partition) {
            return slot.clone(); // another thread was faster
        }
        let slot = Arc::new(Slot::new(partition, state, self.load.clone()));
        slots.insert(partition, slot.clone());
        self.spawn(self.clone().serve(slot.clone()));
        slot
    }

    /// All delegations.
    fn all(&self) -> Vec<Arc<Slot>> {
        self.slots.read().values().cloned().collect()
    }

    /// The owner of an inode. None: not in the newest map.
    fn partition_of(&self, ino: Ino) -> Option<PartitionId> {
        let key = RangeKey::from(ino);
        let owner = |owners: &[(KeyRange, PartitionId)]| {
            let at = owners.partition_point(|(range, _)| range.end <= key);
            owners.get(at).filter(|(range, _)| range.contains(key)).map(|(_, partition)| *partition)
        };
        let known = owner(&self.owners.read());
        if known.is_some() {
            return known;
        }
        let map = self.meta.map();
        let ranges = map.partitions.iter().flat_map(|p| p.ranges.iter().map(move |range| (*range, p.id)));
        let mut owners: Vec<(KeyRange, PartitionId)> = ranges.collect();
        owners.sort_unstable();
        let found = owner(&owners);
        *self.owners.write() = owners;
        found
    }

    /// What a shadow of a partition begins with.
    fn config(&self, partition: PartitionId) -> PartitionConfig {
        PartitionConfig { volume: self.volume, partition, ranges: Vec::new(), hash_key: self.hash_key }
    }

    /// Waits until a partition has applied everything up to this order number.
    async fn applied(&self, slot: &Slot, order: u64) {
        slot.urge(order);
        loop {
            let changed = self.changed.notified();
            if slot.at_once(|state| state.is_applied(order)) {
                return;
            }
            changed.await;
        }
    }

    async fn settle(self: &Arc<Self>, ino: Option<Ino>, why: Settle) -> FsResult<()> {
        if why == Settle::Cut {
            self.wait_for_makers().await;
            return Ok(());
        }
        let Some(ino) = ino else {
            let all = self.all();
            let settle = all.iter().map(|slot| async move {
                let order = slot.at_once(|state| state.last_order());
                self.applied(slot, order).await;
            });
            futures::future::join_all(settle).await;
            // What is lost is still in the journal, which must not be made void.
            return if self.lost.some() { Err(FsError::DelegationLost) } else { Ok(()) };
        };
        if let Some(slot) = self.known_of(ino) {
            let last = |state: &mut DelegationState| match why {
                Settle::Sync => state.last_order(),
                Settle::Close => state.last_bytes_of(ino),
                Settle::QuickClose | Settle::Cut => 0,
            };
            let order = slot.at_once(last);
            if order > 0 {
                self.applied(&slot, order).await;
            }
        }
        self.lost.settle(ino).inspect_err(|_| self.note_reports())
    }

    /// Nothing can ask for the reply to this request again.
    fn release(&self, request: records::RequestKey) {
        let done = self.needed.lock().acknowledged(request);
        self.release_records(&done);
    }

    fn release_records(&self, numbers: &[u64]) {
        if let Some(records) = &self.records {
            records.release(numbers);
        }
    }

    /// Ends all delegations behind what is pending, and asks for no more.
    async fn end_all(&self) {
        self.policy.lock().stop();
        for slot in self.all() {
            slot.with(DelegationState::end).await;
            slot.work.notify_one();
        }
    }
}

#[async_trait]
impl Meta for Delegations {
    async fn write(&self, op: OpId, write: Write) -> FsResult<WriteReply> {
        self.shared.change(Some(op), write).await
    }
    async fn write_internal(&self, write: Write) -> FsResult<WriteReply> {
        self.shared.change(None, write).await
    }
    async fn read(&self, read: Read) -> FsResult<ReadReply> {
        self.shared.query(read).await
    }
    async fn settle(&self, ino: Option<Ino>, why: Settle) -> FsResult<()> {
        crate::meta::unless_suspended(self, self.shared.settle(ino, why)).await
    }
    fn hurry(&self, ino: Ino) {
        if let Some(slot) = self.shared.known_of(ino)
            && let order @ 1.. = slot.at_once(|state| state.last_order_of(ino))
        {
            slot.urge(order);
        }
    }
    fn pending_commit_age(&self) -> Option<Duration> {
        let oldest = self.shared.all().into_iter().filter_map(|slot| slot.at_once(|s| s.oldest_commit_ms())).min()?;
        Some(Duration::from_millis(self.shared.now().ms.saturating_sub(oldest)))
    }
    async fn return_delegations(&self) {
        self.shared.end_all().await;
        for slot in self.shared.all() {
            loop {
                let changed = self.shared.changed.notified();
                if slot.with(|state| state.is_over()).await {
                    break;
                }
                changed.await;
            }
        }
    }
    async fn would_write_behind(&self, ino: Ino) -> bool {
        self.shared.would_write_behind(ino)
    }
    fn tell_closes(&self) {
        self.shared.meta.tell_closes();
    }
    fn space(&self) -> VolumeSpace {
        self.shared.meta.space()
    }
    fn recount(&self) -> bool {
        self.shared.meta.recount()
    }
    fn level(&self, ino: Ino) -> u32 {
        self.shared.meta.level(ino)
    }
    fn clock_uncertainty_ns(&self, ino: Ino) -> u64 {
        self.shared.meta.clock_uncertainty_ns(ino)
    }
    fn is_delegated_elsewhere(&self, dir: Ino) -> bool {
        self.shared.meta.is_delegated_elsewhere(dir)
    }
    fn shares_partition(&self, one: Ino, other: Ino) -> bool {
        self.shared.meta.shares_partition(one, other)
    }
    fn lease_valid(&self) -> bool {
        self.shared.meta.lease_valid()
    }
    async fn wait_lease(&self) -> FsResult<()> {
        self.shared.meta.wait_lease().await
    }
    async fn wait_suspended(&self) {
        self.shared.meta.wait_suspended().await;
    }
    fn acknowledge(&self, op: OpId) {
        self.shared.release(request_of(op));
        self.shared.earlier.acknowledged(request_of(op));
        self.shared.meta.acknowledge(op);
    }
    fn register(&self, op: OpId, resent: bool) {
        if resent {
            self.shared.earlier.expect([request_of(op)]);
        }
        self.shared.meta.register(op, resent);
    }
    fn resumed(&self) {
        self.shared.earlier.resumed().into_iter().for_each(|request| self.shared.release(request));
        self.shared.meta.resumed();
    }
    fn begin_commit(&self) -> u64 {
        self.shared.meta.begin_commit()
    }
    fn resume_commits(&self, unfinished: &[u64]) {
        self.shared.earlier.expect(unfinished.iter().map(|number| (Origin::Journal, *number)));
        self.shared.meta.resume_commits(unfinished);
    }
    fn set_listener(&self, listener: Arc<dyn SessionListener>) {
        let shared = Arc::downgrade(&self.shared);
        self.shared.meta.set_listener(Arc::new(Listener { listener, shared }));
    }
    fn on_loss(&self, forget: Forget) {
        let _ = self.shared.forget.set(forget); // only the first one counts
    }
}

/// Passes queries and events of the cluster on to the file system, except those about delegations.
struct Listener {
    listener: Arc<dyn SessionListener>,
    /// Weak: the metadata client has this, and the delegations have the metadata client.
    shared: Weak<Shared>,
}

impl SessionListener for Listener {
    fn holds(&self, ino: Ino) -> bool {
        self.listener.holds(ino)
    }
    fn open_files(&self, after: u64) -> Result<Vec<Ino>, u64> {
        self.listener.open_files(after)
    }
    fn closed(&self) -> Vec<Ino> {
        match self.shared.upgrade() {
            Some(shared) => shared.opened.closed(&*self.listener),
            None => self.listener.closed(),
        }
    }
    fn released(&self, inos: &[Ino]) {
        self.listener.released(inos);
    }
    fn broken(&self, addr: &str) {
        self.listener.broken(addr);
    }
    fn locks_freed(&self, turns: &[LockTurn]) {
        self.listener.locks_freed(turns);
    }
    fn recalled(&self, asked: &Recall) {
        if let Some(shared) = self.shared.upgrade() {
            shared.recalled(asked);
        }
    }
}
