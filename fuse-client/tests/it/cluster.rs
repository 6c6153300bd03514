//! A cluster of one partition in this process: what a metanode's leader does, without raft and network. It counts the
//! requests that it receives.

use crate::rng::Random;
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::{
    Replay, WriteBehindRecords,
    journal::{FILE_BYTES_MIN, FILES_MIN, Journal, JournalSettings, RecoveryMode, create_files},
    object::MemoryStore,
};
use fusefs_fuse_client::meta::{Meta, Partitions, SessionListener};
use fusefs_fuse_client::{
    Vfs, VfsSettings,
    delegations::{DelegationPace, DelegationParts, Delegations},
    vfs::{VfsParts, handle::OpenTable},
};
use fusefs_meta_state::{
    Asked, CommandOutcome, DelegatedDir, LockQueue, LockReleases, LogPos, NameChange, NameLeases, Partition,
    PartitionConfig, WantedLock, record::BlobKey, txn::Work,
};
use fusefs_types::{
    Clock, FsError, FsResult, Hlc, Ino, KeyRange, PartitionId, SessionId, Source, Token, VolumeId,
    cluster::{PartitionInfo, VolumeMap, VolumeSpace},
    command::{Body, Command},
    ids::{Incarnation, MountId, OpId, Origin},
    lock::LockTurn,
    ops::*,
    quota::{Amount, QuotaStep},
    stream::Recall,
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindReply},
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Longest that a test with paused time takes by that.
const TEST_MAX: std::time::Duration = std::time::Duration::from_secs(200);

/// Does what a test with paused time does. If that would wait for ever, it fails at once.
pub async fn ends<T>(test: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_MAX, test).await.expect("the test waits for what does not come")
}

/// A clock that tests push.
#[derive(Default)]
pub struct TestClock(AtomicU64, OnceLock<tokio::time::Instant>);

/// Wall time at boot: 2026.
const BOOT_WALL_NS: u64 = 1_790_000_000_000_000_000;
const VOLUME: VolumeId = VolumeId(1);
/// The only partition.
const PARTITION: PartitionId = PartitionId(1);
const HASH_KEY: [u8; 16] = *b"0123456789abcdef";
/// How long a lease on names holds.
pub const LEASE_MS: u64 = 300;
/// Pause of a call that a directory of another client is in the way of.
const RETURN_PAUSE: std::time::Duration = std::time::Duration::from_millis(1);

impl TestClock {
    pub fn advance_ms(&self, ms: u64) {
        self.0.fetch_add(ms * 1_000_000, Ordering::SeqCst);
    }
    /// From now on it also runs with the runtime's clock.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    pub fn follow_runtime(&self) {
        self.1.get_or_init(tokio::time::Instant::now);
    }
    fn followed_ns(&self) -> u64 {
        self.1.get().map_or(0, |since| since.elapsed().as_nanos() as u64)
    }
}

impl Clock for TestClock {
    fn wall_ns(&self) -> u64 {
        BOOT_WALL_NS + self.boot_ns()
    }
    fn boot_ns(&self) -> u64 {
        // Every look takes a microsecond, so that stamps differ.
        self.0.fetch_add(1000, Ordering::SeqCst) + self.followed_ns()
    }
}

struct State {
    p: Partition,
    index: u64,
    blobs: BTreeMap<BlobKey, Bytes>,
    queue: LockQueue,
    leases: NameLeases,
    releases: LockReleases,
    begun: tokio::time::Instant,
}

pub struct Cluster {
    state: Mutex<State>,
    listener: Mutex<BTreeMap<SessionId, Arc<dyn SessionListener>>>,
    /// Sessions that are cut off: they cannot say what they hold.
    silent: Mutex<BTreeSet<SessionId>>,
    inbound_blocked: AtomicBool,
    /// Calls that were told that it is their turn.
    pub told: AtomicU64,
    pub clock: Arc<TestClock>,
    pub store: Arc<MemoryStore>,
    /// Where clients from now on note what is open, for their successors.
    pub handles: Mutex<Option<File>>,
    /// Directory with the journal of the next client, `None` = it has none.
    pub journal: Mutex<Option<PathBuf>>,
    /// Clients from now on ask for delegations, if they have a journal.
    pub delegating: AtomicBool,
    /// Their pace. At first the earliest delegation and the longest hold, so that a few calls show the rules.
    pub pace: Mutex<DelegationPace>,
    /// Their memory in bytes.
    pub delegation_memory: AtomicU64,
    /// The machine of the next client has lost its power since the journal was written.
    pub rebooted: AtomicBool,
    /// An injected bug: changes of names wait for no lease.
    pub ignores_leases: AtomicBool,
    /// With it, each request and each reply takes up to 2 ms.
    pub latency: Mutex<Option<Random>>,
}

/// The journal in a directory, as a client process begins with it. A new one is made where there is none.
pub fn open_journal(dir: &Path, mount: MountId, session: SessionId) -> Replay {
    open_journal_as(dir, mount, session, RecoveryMode::SameBoot)
}

fn open_journal_as(dir: &Path, mount: MountId, session: SessionId, mode: RecoveryMode) -> Replay {
    let files = match create_files(dir, FILES_MIN, FILE_BYTES_MIN) {
        Ok(files) => {
            Journal::format(&files, mount, 1).unwrap();
            files
        }
        Err(_) => {
            let open = |n| File::options().read(true).write(true).open(dir.join(format!("journal.{n}"))).unwrap();
            (0..FILES_MIN).map(open).collect()
        }
    };
    let journal = Journal::open(files).unwrap();
    journal.begin_incarnation(1).unwrap();
    Replay::read(JournalSettings { mode, ..JournalSettings::new(journal) }, session).unwrap()
}

impl Cluster {
    pub fn new() -> Arc<Cluster> {
        let p = Partition::new(PartitionConfig {
            volume: VOLUME,
            partition: PARTITION,
            ranges: vec![KeyRange::inos(1, 1 << 40)],
            hash_key: HASH_KEY,
        })
        .unwrap();
        let cluster = Arc::new(Cluster {
            state: Mutex::new(State {
                p,
                index: 0,
                blobs: BTreeMap::new(),
                queue: LockQueue::default(),
                leases: NameLeases::default(),
                releases: LockReleases::default(),
                begun: tokio::time::Instant::now(),
            }),
            listener: Mutex::default(),
            silent: Mutex::default(),
            inbound_blocked: AtomicBool::new(false),
            told: AtomicU64::new(0),
            clock: Arc::new(TestClock::default()),
            store: Arc::new(MemoryStore::default()),
            handles: Mutex::default(),
            journal: Mutex::default(),
            delegating: AtomicBool::default(),
            pace: Mutex::new(DelegationPace { burst: 0, idle_ms: 60_000 }),
            delegation_memory: AtomicU64::new(96 << 20),
            rebooted: AtomicBool::default(),
            ignores_leases: AtomicBool::default(),
            latency: Mutex::default(),
        });
        cluster.internal(Internal::SetLevel { level: fusefs_types::ops::FLOOR_LEVEL });
        cluster
    }

    /// A client with default validities (1 s).
    pub fn client(self: &Arc<Self>) -> Client {
        self.client_with(|_| {})
    }

    pub fn client_with(self: &Arc<Self>, change: impl FnOnce(&mut VfsSettings)) -> Client {
        let session = SessionId(100 + self.listener.lock().len() as u128);
        self.client_of(session, 1, change)
    }

    /// The process after `client` on the same mount.
    pub fn successor_with(self: &Arc<Self>, client: &Client, change: impl FnOnce(&mut VfsSettings)) -> Client {
        let before = &client.meta;
        let next = self.client_of(before.session, before.token.incarnation.0 + 1, change);
        next.unique.store(client.unique.load(Ordering::Relaxed), Ordering::Relaxed);
        next
    }

    /// The client process `incarnation` of a session.
    pub fn client_of(
        self: &Arc<Self>,
        session: SessionId,
        incarnation: u32,
        change: impl FnOnce(&mut VfsSettings),
    ) -> Client {
        let incarnation = Incarnation(incarnation);
        let token = Token { attach: 0, incarnation };
        let meta = Arc::new(FakeMeta {
            cluster: self.clone(),
            session,
            token,
            counts: Mutex::default(),
            leased: AtomicBool::new(true),
            space: Mutex::default(),
            renewed: tokio::sync::Notify::new(),
            internal: AtomicU64::new((u64::from(incarnation.0) << 32) | 1),
            cut: AtomicBool::new(false),
            healed: tokio::sync::Notify::new(),
            journal: AtomicU64::new((u64::from(incarnation.0) << 32) | 1),
            replied: Mutex::default(),
            held: tokio::sync::watch::Sender::new(Hold::default()),
            lag: AtomicBool::new(false),
            copies_refused: Mutex::default(),
            answers_lost: AtomicU64::new(0),
            spoilt: AtomicBool::new(false),
            refuses: AtomicBool::new(false),
            calls_left: AtomicU64::new(u64::MAX),
        });
        self.internal(Internal::Attach { session, token });
        let mut settings = VfsSettings::new(MountId(session.0), Ino::ROOT);
        change(&mut settings);
        let data = fusefs_data_path::DataSettings::default();
        let (clock, store) = (self.clock.clone(), self.store.clone());
        let open = self.handles.lock().as_ref().map(|file| OpenTable::restore(file.try_clone().unwrap()).unwrap());
        let open = open.unwrap_or_default();
        let mode = if self.rebooted.load(Ordering::Relaxed) { RecoveryMode::Prefix } else { RecoveryMode::SameBoot };
        let mut journal = self.journal.lock().take().map(|dir| open_journal_as(&dir, settings.mount, session, mode));
        let delegating = journal.as_mut().filter(|_| self.delegating.load(Ordering::Relaxed));
        let replies: Arc<dyn Meta> = match delegating {
            Some(journal) => Arc::new(Delegations::with_pace(
                DelegationParts {
                    meta: meta.clone(),
                    records: WriteBehindRecords::of(journal),
                    clock: clock.clone(),
                    session,
                    token,
                    volume: VOLUME,
                    hash_key: HASH_KEY,
                    open: open.open_files(0).unwrap(),
                    asks: true,
                    memory: self.delegation_memory.load(Ordering::Relaxed),
                    problems: None,
                },
                *self.pace.lock(),
            )),
            None => meta.clone(),
        };
        let parts = VfsParts { settings, meta: replies, store, data, clock, session, incarnation, open, journal };
        Client { vfs: Arc::new(Vfs::new(parts)), meta, unique: AtomicU64::new(2) }
    }

    /// Applies a command, and tells the calls whose turn for a lock has come, as the event stream would.
    fn apply(&self, body: Body) -> CommandOutcome {
        if let Some(change) = NameChange::of(&body).filter(|_| !self.ignores_leases.load(Ordering::Relaxed)) {
            let mut state = self.state.lock();
            let now_ms = (self.clock.0.load(Ordering::SeqCst) + self.clock.followed_ns()) / 1_000_000;
            self.clock.advance_ms(state.leases.begin(&change, now_ms) - now_ms);
            state.leases.end(&change);
        }
        let (outcome, unlocked) = self.state.lock().apply(&self.clock, body);
        self.tell_turns(&unlocked);
        outcome
    }

    fn tell_turns(&self, inos: &[Ino]) {
        let turns: Vec<WantedLock> = {
            let mut state = self.state.lock();
            let (now_ms, State { p, queue, .. }) = (state.now_ms(), &mut *state);
            inos.iter().flat_map(|ino| queue.turns(p, *ino, now_ms)).collect()
        };
        for wanted in turns.iter().filter(|_| !self.inbound_blocked.load(Ordering::SeqCst)) {
            let holder = self.listener.lock().get(&wanted.session).cloned();
            let turn = LockTurn { ino: wanted.ino, owner: wanted.owner };
            holder.iter().for_each(|holder| holder.locks_freed(&[turn]));
            self.told.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Asks sessions for directories that are in the way of a request; false = there are none.
    fn recall(&self, in_the_way: impl FnOnce(&Partition) -> Vec<DelegatedDir>) -> bool {
        let delegated = in_the_way(&self.state.lock().p);
        for DelegatedDir { dir, delegation, session } in &delegated {
            let holder = self.listener.lock().get(session).cloned();
            let asked = Recall { group: PARTITION, delegation: *delegation, dirs: vec![*dir], all: false };
            holder.iter().for_each(|holder| holder.recalled(&asked));
        }
        !delegated.is_empty()
    }

    /// A new leader: it remembers no call that waits.
    pub fn forget_waiters(&self) {
        self.state.lock().queue = LockQueue::default();
    }

    pub fn internal(&self, internal: Internal) {
        self.apply(Body::Internal(internal));
    }

    /// The next client acknowledges changes of names locally. Its journal is in the returned directory.
    pub fn delegate(&self) -> tempfile::TempDir {
        self.raise();
        self.delegating.store(true, Ordering::Relaxed);
        let journal = tempfile::tempdir().unwrap();
        *self.journal.lock() = Some(journal.path().into());
        journal
    }

    /// The masters know that all metanodes are of this version.
    pub fn raise(&self) {
        self.internal(Internal::SetLevel { level: fusefs_meta_state::LEVEL });
        self.internal(Internal::Quota(QuotaStep::Sort { sorted: None }));
    }

    /// The partition had a leader whose clock is ahead: its stamps stay so until time has caught up.
    pub fn lead_ahead(&self, ms: u64) {
        let ahead = TestClock::default();
        ahead.advance_ms(self.clock.boot_ns() / 1_000_000 + ms);
        let level = fusefs_meta_state::LEVEL;
        self.state.lock().apply(&ahead, Body::Internal(Internal::SetLevel { level }));
    }

    /// Whether a session has this directory for itself.
    pub fn is_delegated(&self, dir: Ino) -> bool {
        self.state.lock().p.delegated_dir(dir).is_some()
    }

    /// The master ends a session.
    pub fn end(&self, session: SessionId) {
        self.internal(Internal::EndSession { session, revoked: true });
    }

    /// Gives a directory a quota, as `fusefs quota set` does, and does the leader's work for it.
    pub fn set_quota(&self, root_dir: Ino, limit: Amount) {
        let step = |step| self.internal(Internal::Quota(step));
        step(QuotaStep::Limit { root_dir, limit: Some(limit) });
        let known = self.state.lock().p.read(SessionId(0), &Read::Quotas { project: 0 });
        let Ok(ReadReply::Quotas(trees)) = known else { panic!("{known:?}") };
        let project = trees.iter().find(|tree| tree.root_dir == root_dir).unwrap().project;
        step(QuotaStep::RootDir { root_dir, project });
        while self.state.lock().p.txn_work().contains(&Work::Sort) {
            step(QuotaStep::Sort { sorted: None });
        }
    }

    /// All locks on an inode.
    pub fn locks(&self, ino: Ino) -> Vec<HeldLock> {
        match self.state.lock().p.read(SessionId(0), &Read::ListLocks { ino }) {
            Ok(ReadReply::Locks(all)) => all,
            other => panic!("{other:?}"),
        }
    }

    /// Loses all events from now on.
    pub fn lose_events(&self) {
        self.inbound_blocked.store(true, Ordering::SeqCst);
    }

    /// What the leader's background work does about orphans.
    fn settle(&self) {
        loop {
            let (work, orphans) = {
                let state = self.state.lock();
                (state.p.gc_work(), state.p.list_orphans(Ino(0), usize::MAX).0)
            };
            // All sessions are asked about each orphan, and again after the next call about one that is held.
            let listener: Vec<_> = self.listener.lock().values().cloned().collect();
            let all_answer = self.silent.lock().is_empty();
            let free: Vec<Ino> = orphans
                .iter()
                .map(|o| o.ino)
                .filter(|ino| all_answer && !listener.iter().any(|h| h.holds(*ino)))
                .collect();
            let mut progress = !free.is_empty();
            self.internal(Internal::FreeUnheld { inos: free, term: 1 });
            for w in work {
                let internal = match w {
                    Work::ClearCovers(inos) => Internal::ClearCovers { inos },
                    _ => continue,
                };
                progress = true;
                self.internal(internal);
            }
            if !progress {
                return;
            }
        }
    }

    pub fn usage(&self) -> PartitionUsage {
        self.state.lock().p.usage()
    }
}

impl State {
    fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }
    /// Whether a call may try to lock, as far as earlier ones are concerned.
    fn may_try(&mut self, wanted: &WantedLock) -> bool {
        let now_ms = self.now_ms();
        self.queue.may_try(&self.p, wanted, now_ms)
    }
    /// The query of a call that waits for a lock.
    fn ask_for_turn(&mut self, wanted: &WantedLock, ask: LockAsk) -> FsResult<ReadReply> {
        let LockAsk::Waits { ticket } = ask else {
            self.queue.leave(wanted);
            return Ok(ReadReply::Lock { held: None, ticket: 0 });
        };
        let look = (self.queue.enter(0), self.now_ms());
        let (held, ticket) = self.queue.ask(&self.p, wanted, ticket, look)?;
        Ok(ReadReply::Lock { held, ticket })
    }
    fn apply(&mut self, clock: &TestClock, body: Body) -> (CommandOutcome, Vec<Ino>) {
        self.index += 1;
        let command = Command { stamp: Hlc(clock.wall_ns()), level: 1, body };
        let done = self.p.apply(LogPos { term: 1, index: self.index, n: 0 }, &command);
        for put in done.blobs {
            let old = |key, skip: u32, len: u32| {
                Ok::<_, std::convert::Infallible>(self.blobs[&key].slice(skip as usize..(skip + len) as usize))
            };
            let Ok(bytes) = put.content(old);
            self.blobs.insert(put.key, bytes);
        }
        for gone in done.freed {
            self.blobs.remove(&gone.key);
        }
        (done.outcome, done.unlocked)
    }

    fn read(&self, session: SessionId, read: &Read) -> FsResult<ReadReply> {
        let mut reply = self.p.read(session, read)?;
        if let Read::Extents { data: true, .. } | Read::Open { .. } = read
            && let ReadReply::Extents { extents, inline, .. } = &mut reply
        {
            for (i, e) in extents.iter().enumerate() {
                if let Source::Inline { index, n, skip } = e.source {
                    let blob = &self.blobs[&BlobKey { index, n }];
                    inline.push((i as u32, blob.slice(skip as usize..skip as usize + e.len as usize)));
                }
            }
        }
        Ok(reply)
    }
}

pub struct FakeMeta {
    cluster: Arc<Cluster>,
    session: SessionId,
    token: Token,
    counts: Mutex<BTreeMap<&'static str, u64>>,
    leased: AtomicBool,
    pub space: Mutex<VolumeSpace>,
    renewed: tokio::sync::Notify,
    internal: AtomicU64,
    cut: AtomicBool,
    healed: tokio::sync::Notify,
    journal: AtomicU64,
    /// Numbers that may be forgotten.
    pub replied: Mutex<Vec<u64>>,
    held: tokio::sync::watch::Sender<Hold>,
    lag: AtomicBool,
    /// How its metanodes refuse copyrange and reserve, which some of them do not know.
    pub copies_refused: Mutex<Option<FsError>>,
    /// So many replies to batches will not arrive.
    pub answers_lost: AtomicU64,
    /// The first operation of the next batch is another one when it arrives, which the partition must refuse.
    pub spoilt: AtomicBool,
    /// Batches with operations are refused as they are.
    pub refuses: AtomicBool,
    /// This client's machine loses its power after so many calls.
    pub calls_left: AtomicU64,
}

/// Turns of the runtime that a call takes with [`FakeMeta::set_lag`].
const LAG: u32 = 20;

/// Where a cluster that does not respond is stuck.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// Queries wait.
    pub reads: bool,
    /// Mutations wait before they are executed.
    pub writes: bool,
    /// The same only for commits of file data.
    pub commits: bool,
    /// Mutations are executed, but their replies wait.
    pub replies: bool,
    /// The same for reads.
    pub read_replies: bool,
}

impl FakeMeta {
    /// RPCs by name since the last call.
    pub fn take_counts(&self) -> BTreeMap<&'static str, u64> {
        std::mem::take(&mut self.counts.lock())
    }
    pub fn set_leased(&self, leased: bool) {
        self.leased.store(leased, Ordering::SeqCst);
        self.renewed.notify_waiters();
    }
    /// Cuts this client off from the cluster, or heals that.
    pub fn cut(&self, cut: bool) {
        self.cut.store(cut, Ordering::SeqCst);
        let mut silent = self.cluster.silent.lock();
        if cut {
            silent.insert(self.session)
        } else {
            silent.remove(&self.session)
        };
        self.healed.notify_waiters();
    }
    async fn through(&self) {
        let less = |left: u64| left.checked_sub(1);
        if self.calls_left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, less).is_err() {
            std::future::pending::<()>().await;
        }
        loop {
            let healed = self.healed.notified();
            if !self.cut.load(Ordering::SeqCst) {
                return;
            }
            healed.await;
        }
    }
    pub fn hold(&self, hold: Hold) {
        self.held.send_replace(hold);
    }
    /// From now on every call takes a few turns of the runtime before and after its execution, like a network.
    pub fn set_lag(&self) {
        self.lag.store(true, Ordering::Relaxed);
    }
    async fn travel(&self) {
        let ms = self.cluster.latency.lock().as_mut().map_or(0, |rng| rng.below(3) as u64);
        if ms > 0 {
            tokio::time::sleep_until(tokio::time::Instant::now() + std::time::Duration::from_millis(ms)).await;
        }
    }
    async fn pass(&self, stuck: impl Fn(&Hold) -> bool) {
        self.travel().await;
        for _ in 0..if self.lag.load(Ordering::Relaxed) { LAG } else { 0 } {
            tokio::task::yield_now().await;
        }
        let mut held = self.held.subscribe();
        // An error means that this client is gone.
        let _ = held.wait_for(|h| !stuck(h)).await;
    }
    fn reply(&self, read: &Read) -> FsResult<ReadReply> {
        let mut state = self.cluster.state.lock();
        match *read {
            Read::GetLock { ino, owner, start, end, write, ask } if ask != LockAsk::Once => {
                state.ask_for_turn(&WantedLock { ino, session: self.session, owner, start, end, write }, ask)
            }
            Read::Lookup { parent, lease: true, .. } => {
                let now_ms = self.cluster.clock.boot_ns().div_ceil(1_000_000);
                let mut reply = state.read(self.session, read);
                if let Ok(ReadReply::Entry { lease_ms, .. }) = &mut reply
                    && state.leases.is_open(parent, now_ms)
                    && state.p.may_lease(self.session, parent)
                {
                    state.leases.grant(parent, self.session, now_ms + LEASE_MS);
                    *lease_ms = LEASE_MS as u32;
                }
                reply
            }
            Read::LeaseEntries { ref entries, .. } => {
                let now_ms = self.cluster.clock.boot_ns().div_ceil(1_000_000);
                let mut reply = state.read(self.session, read);
                if let Ok(ReadReply::EntryLeases { granted, lease_ms }) = &mut reply {
                    for ((dir, name, _), is_granted) in entries.iter().zip(granted) {
                        *is_granted &= state.leases.grant_entry((*dir, name), self.session, now_ms, now_ms + LEASE_MS);
                    }
                    *lease_ms = LEASE_MS as u32;
                }
                reply
            }
            _ => state.read(self.session, read),
        }
    }
    fn count(&self, name: &'static str) {
        *self.counts.lock().entry(name).or_insert(0) += 1;
    }
}

#[async_trait]
impl Meta for FakeMeta {
    async fn write(&self, op: OpId, write: Write) -> FsResult<WriteReply> {
        self.count(write.name());
        let is_commit = matches!(write, Write::Commit(_));
        self.pass(|h| h.writes || (h.commits && is_commit)).await;
        let caller = Caller { session: self.session, token: self.token, op, acks: vec![] };
        self.through().await;
        let refused = *self.copies_refused.lock();
        if let (Some(error), Write::CopyRange(_) | Write::Reserve(_)) = (refused, &write) {
            return Err(error);
        }
        let wanted = WantedLock::of(self.session, &write);
        if let Some(wanted) = &wanted
            && !self.cluster.state.lock().may_try(wanted)
        {
            return Ok(WriteReply::LockBlocked(wanted.as_held()));
        }
        let now_ms = || self.cluster.clock.boot_ns() / 1_000_000;
        if let Write::SetLock(x) = &write
            && x.op != LockOp::Write
        {
            self.cluster.state.lock().releases.note(x.ino, self.session, now_ms());
        }
        let mut outcome = loop {
            let outcome = self.cluster.apply(Body::Client(caller.clone(), write.clone()));
            let waits = matches!(outcome, CommandOutcome::Client(Err(FsError::Conflict)))
                && self.cluster.recall(|p| p.in_the_way(Asked::Write(&write)));
            if !waits {
                break outcome;
            }
            tokio::time::sleep_until(tokio::time::Instant::now() + RETURN_PAUSE).await;
        };
        if let Some(wanted) = &wanted
            && !matches!(outcome, CommandOutcome::Client(Ok(WriteReply::LockBlocked(_))))
        {
            self.cluster.state.lock().queue.leave(wanted);
        }
        if let CommandOutcome::Client(Ok(WriteReply::Locked { attr, quiet_ms })) = &mut outcome {
            *quiet_ms = self.cluster.state.lock().releases.quiet_ms(attr.ino, self.session, now_ms());
        }
        self.cluster.settle();
        self.pass(|h| h.replies).await;
        match outcome {
            CommandOutcome::Client(result) => result,
            other => panic!("{other:?}"),
        }
    }
    async fn write_internal(&self, write: Write) -> FsResult<WriteReply> {
        let number = self.internal.fetch_add(1, Ordering::SeqCst);
        self.write(OpId { mount: MountId(self.session.0), origin: Origin::Internal, number, step: 0 }, write).await
    }
    async fn read(&self, read: Read) -> FsResult<ReadReply> {
        self.count(read.name());
        self.through().await;
        self.pass(|h| h.reads).await;
        let is_own = |delegated: &DelegatedDir| delegated.session == self.session;
        let in_the_way = |p: &Partition| p.in_the_way(Asked::Read(&read)).into_iter().filter(|l| !is_own(l)).collect();
        while self.cluster.recall(in_the_way) {
            tokio::time::sleep_until(tokio::time::Instant::now() + RETURN_PAUSE).await;
        }
        let reply = self.reply(&read);
        if let Read::GetLock { ino, ask: LockAsk::Leaves, .. } = read {
            self.cluster.tell_turns(&[ino]);
        }
        self.cluster.settle();
        self.travel().await;
        let _ = self.held.subscribe().wait_for(|h| !h.read_replies).await; // an error means that this client is gone
        fusefs_meta_client::passes(reply?)
    }
    fn tell_closes(&self) {
        self.count("close");
        self.cluster.settle();
    }
    fn space(&self) -> VolumeSpace {
        *self.space.lock()
    }
    fn recount(&self) -> bool {
        self.count("recount");
        true
    }
    fn level(&self, _ino: Ino) -> u32 {
        self.cluster.state.lock().p.level()
    }
    fn is_delegated_elsewhere(&self, dir: Ino) -> bool {
        self.cluster.state.lock().p.delegated_dir(dir).is_some_and(|delegated| delegated.session != self.session)
    }
    fn lease_valid(&self) -> bool {
        self.leased.load(Ordering::SeqCst)
    }
    async fn wait_lease(&self) -> FsResult<()> {
        loop {
            let renewed = self.renewed.notified();
            if self.lease_valid() {
                return Ok(());
            }
            renewed.await;
        }
    }
    fn acknowledge(&self, op: OpId) {
        self.replied.lock().push(op.number);
    }
    fn begin_commit(&self) -> u64 {
        self.journal.fetch_add(1, Ordering::Relaxed)
    }
    fn resume_commits(&self, _unfinished: &[u64]) {}
    fn set_listener(&self, listener: Arc<dyn SessionListener>) {
        self.cluster.listener.lock().insert(self.session, listener.clone());
        self.cluster.silent.lock().remove(&self.session);
        self.cluster.settle();
    }
}

#[async_trait]
impl Partitions for FakeMeta {
    fn map(&self) -> VolumeMap {
        let ranges = self.cluster.state.lock().p.ranges().iter().copied().collect();
        let partition = PartitionInfo { id: PARTITION, volume: VOLUME, ranges, members: Vec::new(), leader: None };
        VolumeMap { volume: VOLUME, generation: 1, partitions: vec![partition] }
    }
    async fn send_write_behind(
        &self,
        _partition: PartitionId,
        batch: &WriteBehindBatch,
        _opened: &[Ino],
    ) -> FsResult<WriteBehindReply> {
        self.count("answered");
        self.pass(|h| h.writes).await;
        self.through().await;
        if self.refuses.load(Ordering::SeqCst) && !batch.ops.is_empty() {
            return Err(FsError::AccessDenied);
        }
        let mut batch = batch.clone();
        if let Some(first) = batch.ops.first_mut().filter(|_| self.spoilt.swap(false, Ordering::SeqCst)) {
            let name = fusefs_types::Name::new("never made").unwrap();
            first.body = WriteBehindBody::Write(Write::Unlink(Unlink { parent: Ino::ROOT, name, directory: false }));
        }
        let outcome = self.cluster.apply(Body::WriteBehind(batch));
        self.cluster.settle();
        self.pass(|h| h.replies).await;
        let CommandOutcome::WriteBehind(reply) = outcome else { panic!("{outcome:?}") };
        if let Ok(reply) = &reply {
            assert_eq!(reply.differs, 0, "the partition has another result than the application was told");
        }
        let lost = |left: u64| left.checked_sub(1);
        match self.answers_lost.fetch_update(Ordering::SeqCst, Ordering::SeqCst, lost) {
            Ok(_) => Err(FsError::Unavailable),
            Err(_) => reply,
        }
    }
}

/// One mount without a kernel.
pub struct Client {
    pub vfs: Arc<Vfs>,
    pub meta: Arc<FakeMeta>,
    unique: AtomicU64,
}

impl Client {
    pub fn rq(&self) -> fusefs_fuse_client::vfs::Request {
        fusefs_fuse_client::vfs::Request::new(self.unique.fetch_add(2, Ordering::Relaxed), 0, 0)
    }
    pub fn session(&self) -> SessionId {
        self.meta.session
    }
    /// RPCs since the last call, all kinds together.
    pub fn rpcs(&self) -> u64 {
        self.meta.take_counts().values().sum()
    }
}

pub const NOT_FOUND: FsError = FsError::NotFound;
