//! [`MetaClient`]: one session of one volume, as the mount calls it.

use crate::{
    acks::Acks,
    cluster_clock::ClusterClock,
    counters::RpcCounters,
    events::{self, SessionListener},
    lease::Lease,
    leased_reads::{LeasedReads, WithKeptFiles},
    maps::watch_map,
    master::{self, MasterClient},
    read_leases::ReadLeaseBug,
    reopen::Opener,
    retry::{Ask, OpReply, Route, WriteBehindCall},
    routes::Cache,
    sender::{SenderIdentity, Who},
    session,
    settings::MetaSettings,
    state::SessionState,
    task::Task,
    tell,
    transport::Transport,
    uplink::Uplink,
    waits::Waits,
};
use fusefs_proto::{convert::master as master_convert, master::v1 as pb};
use fusefs_types::{
    Clock, FsError, FsResult, Ino, PartitionId, Rng,
    cluster::{
        MasterCall, MasterRefusal, MasterReply, SessionGrant, SessionRequest, StoreCredentials, StoreRecord, VolumeMap,
        VolumeSpace,
    },
    ids::{OpId, Origin},
    limits,
    lock::WaitingCall,
    ops::{PartitionUsage, Read, ReadReply, Write, WriteReply},
    problems::Problems,
    quota::{FileOwner, Limited, OwnerQuota, TreeQuota},
    read_lease::ORDER_BITS,
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use parking_lot::Mutex;
use prost::Message;
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// Bit of a FUSE `unique` that marks a resent request.
const RESEND_BIT: u64 = 1 << 63;

/// A volume's space is asked for ahead of time at most this often.
pub const RECOUNT_EVERY: Duration = Duration::from_millis(250);

/// How long a count of the volume waits for a partition.
const COUNT_PATIENCE: Duration = Duration::from_secs(1);

/// How long a look at all calls that wait for locks waits for a partition. The call that looks must ask for its turn
/// again soon.
const WAITS_PATIENCE: Duration = Duration::from_millis(500);

/// Most counts that are kept for unreachable partitions. What has a quota comes and goes.
const COUNTS_MAX: usize = 64 << 10;

/// The outside world of a client.
#[derive(Clone)]
pub struct Components {
    /// Network.
    pub transport: Arc<dyn Transport>,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    /// Entropy (jitter).
    pub rng: Arc<dyn Rng>,
}

/// Metadata of one volume as one session sees it. Dropping it stops the background tasks; the session stays until
/// [`MetaClient::close`] or until the cluster ends it.
pub struct MetaClient {
    pub(crate) inner: Arc<SessionState>,
    leased: OnceLock<Arc<LeasedReads>>,
    tasks: Mutex<Vec<Task>>,
}

/// A client without a session.
struct NewClient {
    settings: MetaSettings,
    transport: Arc<dyn Transport>,
    rng: Arc<dyn Rng>,
    identity: Arc<SenderIdentity>,
    clock: Arc<ClusterClock>,
    master: MasterClient,
    lease: Lease,
    counters: Arc<RpcCounters>,
    problems: Problems,
}

impl NewClient {
    fn new(settings: MetaSettings, components: Components) -> NewClient {
        let Components { transport, clock, rng } = components;
        let (counters, identity) =
            (Arc::default(), Arc::new(SenderIdentity::new(settings.credential.present(), &*rng)));
        let (ours, others) = (settings.clone(), (transport.clone(), rng.clone(), identity.clone()));
        let problems = Problems::new(clock.clone());
        let master = MasterClient::with(ours, others.0, others.1, others.2, Arc::clone(&counters));
        let master = master.noting(problems.clone());
        let (lease, clock) = (Lease::new(clock.clone()), Arc::new(ClusterClock::new(clock, identity.clone())));
        NewClient { settings, transport, rng, identity, clock, master, lease, counters, problems }
    }
}

impl MetaClient {
    /// Opens (or resumes) a session, and keeps its lease from then on.
    ///
    /// Errors: those of the master for the request, else a sentence that names every master address and why it did not
    /// help, within `MetaSettings::master_timeout`.
    pub async fn connect(
        settings: MetaSettings,
        components: Components,
        request: SessionRequest,
    ) -> Result<Arc<MetaClient>, MasterRefusal> {
        let begun = NewClient::new(settings, components);
        let asked = begun.lease.now_ns();
        let grant = match begun.master.call(MasterCall::OpenSession(request.clone())).await? {
            MasterReply::Session(grant) => *grant,
            _ => return Err(master::refusal(FsError::Io, "the master answered with something else than a session")),
        };
        begun.lease.extend(asked, grant.lease_ms);
        Ok(MetaClient::start(begun, &request, grant, false))
    }

    /// Connects a process that takes a mount over while no master is reachable, with what its predecessor kept
    /// ([`MetaClient::keepsake`]). Nothing is served before a partition has confirmed that the session lives, and the
    /// masters learn of the takeover as soon as they can. None: this is no keepsake of the session.
    pub fn take_over(
        settings: MetaSettings,
        components: Components,
        request: SessionRequest,
        keepsake: &[u8],
    ) -> Option<Arc<MetaClient>> {
        let now_ns = components.clock.wall_ns();
        MetaClient::take_over_at(settings, components, request, keepsake, now_ns)
    }

    /// The same, with store keys that are valid at this time. 0 takes any: masters that respond can renew them.
    pub fn take_over_at(
        settings: MetaSettings,
        components: Components,
        request: SessionRequest,
        keepsake: &[u8],
        valid_at_ns: u64,
    ) -> Option<Arc<MetaClient>> {
        let kept = pb::SessionGrant::decode(keepsake).ok()?;
        let mut grant = SessionGrant { token: request.token, ..master_convert::from_session_grant(kept).ok()? };
        let until = grant.credentials.expires_ns;
        if grant.session != request.session || (until != 0 && until <= valid_at_ns) {
            return None;
        }
        // How full the volume was then says nothing now: nothing is refused until a master has counted.
        (grant.volume.capacity, grant.volume.inodes) = (0, 0);
        Some(MetaClient::start(NewClient::new(settings, components), &request, grant, true))
    }

    /// What a successor of this process needs to go on without masters. It holds secrets: for memory only.
    pub fn keepsake(&self) -> Vec<u8> {
        master_convert::session_grant(&self.inner.present_grant()).encode_to_vec()
    }
    /// Tells when the secrets in [`MetaClient::keepsake`] have changed.
    pub fn secrets(&self) -> watch::Receiver<()> {
        self.inner.secrets.subscribe()
    }
    /// The present keys of the volume's object store, from the masters. Those of the grant may have expired.
    pub async fn store_keys(&self) -> Result<StoreCredentials, MasterRefusal> {
        Ok(self.store_access().await?.1)
    }
    /// The same with the store's present record.
    pub async fn store_access(&self) -> Result<(StoreRecord, StoreCredentials), MasterRefusal> {
        self.inner.ask_keys().await
    }
    /// Whether this is the [`StoreRecord::upload_tag`] that the masters have said last.
    pub fn has_upload_tag(&self, tag: &str) -> bool {
        *self.inner.upload_tag.lock() == tag
    }

    /// `taken_over`: the masters have yet to learn that this process took the session over.
    fn start(begun: NewClient, request: &SessionRequest, grant: SessionGrant, taken_over: bool) -> Arc<MetaClient> {
        let NewClient { settings, transport, rng, identity, clock, master, lease, counters, problems } = begun;
        let (io_timeout, hold, credential) = (settings.io_timeout, settings.ack_hold, settings.credential.present());
        let opener = Opener::new(settings, request, &grant, identity.who().credential);
        let (mount, resuming) = (request.mount, request.session.0 != 0);
        identity.set(Who {
            cluster: grant.cluster,
            volume: grant.volume.id,
            session: grant.session,
            token: grant.token,
            credential: if grant.secret.is_empty() { credential } else { grant.secret.clone() },
        });
        let inner = Arc::new(SessionState {
            transport,
            rng,
            identity,
            clock,
            edges: master.edges.clone(),
            master,
            cache: Cache::default(),
            lease,
            uplink: Uplink::new(),
            waits: Waits::new(problems.clone()),
            problems,
            generations: watch::Sender::new(0),
            io_timeout,
            counters,
            mount,
            internal: AtomicU64::new((u64::from(grant.token.incarnation.0) << 32) | 1),
            acks: Mutex::new(Acks::new(mount, resuming, hold)),
            order: AtomicU64::new(u64::from(grant.token.incarnation.0) << ORDER_BITS),
            tell_now: Notify::new(),
            journal: AtomicU64::new((u64::from(grant.token.incarnation.0) << 32) | 1),
            refreshing: tokio::sync::Mutex::new(()),
            map_wanted: Notify::new(),
            space: Mutex::new(grant.volume.space()),
            counted: Mutex::default(),
            delegated_elsewhere: Mutex::default(),
            recounted_ns: AtomicU64::new(0),
            store_keys: Mutex::new(grant.credentials.clone()),
            store: Mutex::new(grant.store.clone()),
            upload_tag: Mutex::new(grant.store.upload_tag()),
            secrets: watch::Sender::new(()),
            signer: Mutex::default(),
            grant,
        });
        inner.put_map(inner.grant.map.clone());
        let keeper = Task::spawn(session::keep(inner.clone(), inner.grant.lease_ms, opener, taken_over));
        let watcher = Task::spawn(watch_map(inner.clone()));
        Arc::new(MetaClient { inner, leased: OnceLock::new(), tasks: Mutex::new(vec![keeper, watcher]) })
    }

    /// What the master granted: volume, store, credentials, root, credit.
    pub fn grant(&self) -> &SessionGrant {
        &self.inner.grant
    }
    /// Faults of this mount: what it waits for and which servers it cannot reach. Its other parts note theirs here.
    pub fn problems(&self) -> &Problems {
        &self.inner.problems
    }
    /// The cluster's time.
    pub fn clock(&self) -> &Arc<ClusterClock> {
        &self.inner.clock
    }
    /// By how much a timestamp that the partition of an inode has issued can exceed [`MetaClient::clock`]; no RPC.
    pub fn clock_uncertainty_ns(&self, ino: Ino) -> u64 {
        self.inner.cache.routes().owner(ino.into()).map_or(0, |partition| self.inner.clock.uncertainty_ns(partition.id))
    }
    /// RPCs sent so far.
    pub fn counters(&self) -> &RpcCounters {
        &self.inner.counters
    }
    /// The newest partition map.
    pub fn map(&self) -> VolumeMap {
        self.inner.cache.routes().map.clone()
    }

    /// Id of the mutation that a kernel request asks for.
    pub fn fuse_op(&self, unique: u64) -> OpId {
        OpId { mount: self.inner.mount, origin: Origin::Fuse, number: unique & !RESEND_BIT, step: 0 }
    }
    /// Id of the mutation of a journal record.
    pub fn journal_op(&self, lsn: u64) -> OpId {
        OpId { mount: self.inner.mount, origin: Origin::Journal, number: lsn, step: 0 }
    }
    /// Number of the next commit of this client process, noted as outstanding in the same step: acknowledgements of
    /// higher numbers never cover it. Numbers of one session never repeat: the incarnation is in their upper half.
    pub fn begin_commit(&self) -> u64 {
        let mut acks = self.inner.acks.lock();
        let number = self.inner.journal.fetch_add(1, Ordering::Relaxed);
        acks.begin(self.journal_op(number));
        number
    }
    /// Commits of an earlier client process that will be sent again: outstanding until [`MetaClient::acknowledge`].
    /// Call it before the first [`MetaClient::begin_commit`].
    pub fn resume_commits(&self, unfinished: &[u64]) {
        let mut acks = self.inner.acks.lock();
        for number in unfinished {
            acks.register(self.journal_op(*number), true);
        }
    }
    /// A fresh id for a mutation of our own.
    pub fn next_internal_op(&self) -> OpId {
        self.inner.next_internal_op()
    }

    /// One mutation, exactly once under `op`: retried with the same id until there is a result. Without `io_timeout` it
    /// waits for ever; with one, [`FsError::Unavailable`] means that the outcome is unknown and that the same call may
    /// be repeated. [`FsError::Stale`] when the session has ended. [`FsError::Unauthenticated`] while it is
    /// suspended; the outcome is unknown then, too.
    ///
    /// The caller calls [`MetaClient::acknowledge`] when the result has reached its own caller (FUSE), or when it is
    /// recorded (journal); for our own operations a final error needs no acknowledgement.
    pub async fn write(&self, op: OpId, write: Write) -> FsResult<WriteReply> {
        let result = self.write_under(op, &write).await;
        // The kernel waits for the reply to a request of its own, and the journal records replies before they are
        // acknowledged; a final error ends all others here.
        if op.origin == Origin::Internal && matches!(result, Err(e) if !e.is_retryable()) {
            self.acknowledge(op);
        }
        result
    }

    async fn write_under(&self, op: OpId, write: &Write) -> FsResult<WriteReply> {
        let inner = &self.inner;
        let id = inner.acks.lock().begin(op);
        let route = Route::Key(write.route());
        let mut result = self.mutate(route, Ask::Write(op, id, write)).await;
        if matches!(result, Err(FsError::TooOld)) && op.origin == Origin::Journal {
            // Numbers of the journal begin before higher ones can be acknowledged: it was executed and acknowledged.
            return Err(FsError::TooOld);
        }
        if matches!(result, Err(FsError::TooOld)) {
            // The number lay below an acknowledgement that was sent before this operation began. If an earlier process
            // of this mount had begun it, too, it was executed and replied to then, so it gets no second id.
            let fresh = inner.next_internal_op();
            if !inner.acks.lock().substitute(op, fresh) {
                tracing::warn!(?op, "an acknowledged operation was asked for again");
                return Err(FsError::TooOld);
            }
            result = self.mutate(route, Ask::Write(op, fresh, write)).await;
        }
        match result? {
            OpReply::Write(reply) => Ok(reply),
            OpReply::Read(_) | OpReply::WriteBehind(_) => Err(FsError::Io),
        }
    }

    /// A mutation of our own under a fresh id, acknowledged at once.
    pub async fn write_internal(&self, write: Write) -> FsResult<WriteReply> {
        let op = self.next_internal_op();
        let result = self.write(op, write).await;
        if result.is_ok() {
            self.acknowledge(op);
        }
        result
    }

    /// Sends write-behind operations of this client to a partition, and retries until it replies. The partition counts
    /// them, so a copy has no effect. 1 RPC. `opened`: the files that the batch makes, and others that were opened
    /// without an RPC since the last batch; the caller has collected them just now. The partition takes the token of
    /// this process, whatever the batch says.
    ///
    /// Errors: Stale (the session has ended), DelegationLost, NotSupported and the like are final. Unavailable only
    /// with `io_timeout`: the outcome is unknown, and the same batch may be sent again.
    pub async fn send_write_behind(
        &self,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> FsResult<WriteBehindReply> {
        let order = self.inner.next_order();
        let news = WriteBehindCall { batch, opened, order };
        match self.mutate(Route::Partition(partition), Ask::WriteBehind(&news)).await? {
            OpReply::WriteBehind(reply) => Ok(reply),
            OpReply::Write(_) | OpReply::Read(_) => Err(FsError::Io),
        }
    }

    /// The kernel sent this request (`resent`: to an earlier process of this mount, too). Its number is not
    /// acknowledged before [`MetaClient::acknowledge`].
    pub fn register(&self, op: OpId, resent: bool) {
        self.inner.acks.lock().register(op, resent);
    }

    /// A client that took over a mount has registered everything the kernel sent again, and its journal's commits:
    /// stored replies of older requests may be acknowledged from now on. Until then the client acknowledges nothing.
    pub fn resumed(&self) {
        self.inner.acks.lock().resumed();
    }

    /// The result of `op` reached its receiver (the kernel or the journal): its stored reply may go. Also for
    /// operations that failed; not for those whose outcome is unknown and that will be repeated.
    pub fn acknowledge(&self, op: OpId) {
        self.inner.acks.lock().done(op);
    }

    /// One linearizable query. [`Read::StatFs`], [`Read::Quotas`] and [`Read::Owners`] about a single user or group are
    /// sums over all partitions: one that does not reply within a second counts with what it reported last. A longer
    /// [`Read::ListTrash`] needs all of them. [`Read::LockWaits`] leaves out those that do not reply soon.
    pub async fn read(&self, read: Read) -> FsResult<ReadReply> {
        let mut reply = match read {
            Read::StatFs => return Ok(ReadReply::StatFs(self.statfs().await)),
            Read::Quotas { project } => {
                let replies = self.ask_all(&read, Limited::Tree(project)).await.into_iter();
                let trees = replies.filter_map(|a| if let ReadReply::Quotas(trees) = a { Some(trees) } else { None });
                return Ok(ReadReply::Quotas(TreeQuota::sum(trees.flatten())));
            }
            Read::Owners { ref owners } => match owners.first() {
                Some(owner) => return Ok(ReadReply::Owners(self.owned(&read, *owner).await)),
                None => self.inner.ask_owner(&read).await?,
            },
            Read::ListTrash { limit, .. } if limit > 1 => return self.list_trash(&read).await,
            Read::LockWaits { .. } => return Ok(ReadReply::LockWaits(self.lock_waits(&read).await)),
            _ => match self.leased.get().filter(|_| read.is_leasable() || matches!(read, Read::LeaseEntries { .. })) {
                Some(leased) => leased.read(&read).await?,
                None => self.inner.ask_owner(&read).await?,
            },
        };
        if let ReadReply::Entry { parent: dir, .. } | ReadReply::Entries { dir, .. } = &mut reply {
            self.inner.note_directory(dir);
        }
        reply.directories_mut().for_each(|dir| self.inner.note_directory(dir));
        Ok(reply)
    }

    /// From now on a busy reader requests read leases, and is served from a cache of so many bytes while they hold.
    /// Call it before the first mutation and before [`MetaClient::set_listener`]. The listener must know of an open
    /// before it is passed to [`MetaClient::read`].
    pub fn use_read_leases(&self, cache_bytes: u64) {
        self.leased.get_or_init(|| Arc::new(LeasedReads::new(self.inner.clone(), cache_bytes)));
    }

    /// Injects a bug, for tests of the tests.
    #[doc(hidden)]
    pub fn inject(&self, bug: Option<ReadLeaseBug>) {
        self.leased.get().into_iter().for_each(|leased| leased.state.lock().injected = bug);
    }

    async fn mutate(&self, route: Route, ask: Ask<'_>) -> FsResult<OpReply> {
        match self.leased.get() {
            Some(leased) => leased.mutate(route, ask).await,
            None => self.inner.run(route, ask).await,
        }
    }

    /// Whether another session held a directory's delegation when its attributes last came; no RPC.
    pub fn is_delegated_elsewhere(&self, dir: Ino) -> bool {
        self.inner.delegated_elsewhere.lock().contains(&dir)
    }

    /// Returns when the session has ended, or is fenced.
    pub async fn wait_ended(&self) {
        self.inner.lease.wait_ended().await;
    }

    /// Returns while the session is suspended, because its access token was revoked.
    pub async fn wait_suspended(&self) {
        self.inner.lease.wait_suspended().await;
    }

    /// Calls that wait for locks, in any partition. None if there is only one: its leader finds cycles by itself.
    async fn lock_waits(&self, read: &Read) -> Vec<WaitingCall> {
        let routes = self.inner.cache.routes();
        if routes.map.partitions.len() < 2 {
            return Vec::new();
        }
        let partitions = routes.map.partitions.iter();
        let asked = partitions.map(|p| tokio::time::timeout(WAITS_PATIENCE, self.inner.ask_partition(p.id, read)));
        let mut calls = Vec::new();
        for reply in futures::future::join_all(asked).await {
            // A partition that does not reply is unreachable, or of an earlier version.
            if let Ok(Ok(ReadReply::LockWaits(more))) = reply {
                calls.extend(more);
            }
        }
        calls
    }

    /// What a user or group has, all partitions together.
    async fn owned(&self, read: &Read, owner: FileOwner) -> Vec<OwnerQuota> {
        let replies = self.ask_all(read, Limited::Owner(owner)).await.into_iter();
        let parts = replies.filter_map(|a| if let ReadReply::Owners(parts) = a { Some(parts) } else { None });
        OwnerQuota::sum(parts.flatten())
    }

    /// Asks all partitions for the use of what has a limit.
    async fn ask_all(&self, read: &Read, of: Limited) -> Vec<ReadReply> {
        let routes = self.inner.cache.routes();
        let asked = routes
            .map
            .partitions
            .iter()
            .map(|p| tokio::time::timeout(COUNT_PATIENCE, self.inner.ask_partition(p.id, read)));
        let replies = futures::future::join_all(asked).await;
        let mut counted = self.inner.counted.lock();
        if counted.len() > COUNTS_MAX {
            counted.clear();
        }
        let mut known = Vec::new();
        for (p, reply) in routes.map.partitions.iter().zip(replies) {
            if let Ok(Ok(reply)) = reply {
                counted.insert((p.id, of), reply);
            }
            known.extend(counted.get(&(p.id, of)).cloned());
        }
        known
    }

    /// Counters summed over all partitions.
    async fn statfs(&self) -> PartitionUsage {
        let mut sum = PartitionUsage::default();
        for reply in self.ask_all(&Read::StatFs, Limited::Volume).await {
            let ReadReply::StatFs(u) = reply else { continue };
            sum.inodes = sum.inodes.saturating_add(u.inodes);
            sum.bytes = sum.bytes.saturating_add(u.bytes);
            sum.inline_bytes = sum.inline_bytes.saturating_add(u.inline_bytes);
            sum.transactions = sum.transactions.saturating_add(u.transactions);
            sum.operations = sum.operations.saturating_add(u.operations);
            sum.orphans = sum.orphans.saturating_add(u.orphans);
            sum.objects = sum.objects.saturating_add(u.objects);
            sum.stored_bytes = sum.stored_bytes.saturating_add(u.stored_bytes);
            sum.live_bytes = sum.live_bytes.saturating_add(u.live_bytes);
            sum.trash_inodes = sum.trash_inodes.saturating_add(u.trash_inodes);
            sum.trash_bytes = sum.trash_bytes.saturating_add(u.trash_bytes);
            sum.external_bytes = sum.external_bytes.saturating_add(u.external_bytes);
        }
        sum
    }

    /// Removed names of all partitions, as far as each of them has looked.
    async fn list_trash(&self, read: &Read) -> FsResult<ReadReply> {
        let routes = self.inner.cache.routes();
        let asked = routes.map.partitions.iter().map(|p| self.inner.run(Route::Partition(p.id), Ask::Read(read)));
        let (mut all, mut end) = (Vec::new(), None);
        for reply in futures::future::join_all(asked).await {
            let OpReply::Read(ReadReply::Trash { names, next }) = reply? else { return Err(FsError::Io) };
            all.extend(names);
            end = end.into_iter().chain(next).min();
        }
        all.retain(|name| end.is_none_or(|end| name.id < end));
        all.sort_by_key(|name| name.id);
        let next = all.get(limits::TRASH_NAMES_MAX).map(|name| name.id).or(end);
        all.truncate(limits::TRASH_NAMES_MAX);
        Ok(ReadReply::Trash { names: all, next })
    }

    /// Feature level that the partition of an inode surely has, 0 = not known; no RPC.
    pub fn level(&self, ino: Ino) -> u32 {
        self.inner.cache.level(ino.into())
    }
    /// Whether one partition is known to have both inodes; no RPC.
    pub fn shares_partition(&self, one: Ino, other: Ino) -> bool {
        let routes = self.inner.cache.routes();
        let owner = |ino: Ino| routes.owner(ino.into()).map(|partition| partition.id);
        owner(one).is_some_and(|id| owner(other) == Some(id))
    }
    /// The volume's space as of the last renewal of the lease; no RPC.
    pub fn space(&self) -> VolumeSpace {
        *self.inner.space.lock()
    }
    /// Renews the lease now to learn the volume's space. False: that was requested a moment ago ([`RECOUNT_EVERY`]).
    pub fn recount(&self) -> bool {
        self.inner.renew_now(RECOUNT_EVERY)
    }

    /// A call to the masters on behalf of this session.
    pub async fn master(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        self.inner.master.call(call).await
    }

    /// Whether the lease is valid now, by CLOCK_BOOTTIME (PROTOCOL 13).
    pub fn lease_valid(&self) -> bool {
        self.inner.lease.valid()
    }
    /// Waits until the lease is valid. [`FsError::Stale`] when the session has ended, [`FsError::Unauthenticated`]
    /// while it is suspended.
    pub async fn wait_lease(&self) -> FsResult<()> {
        self.inner.lease.wait().await
    }
    /// The cluster ended the session: nothing works any more.
    pub fn ended(&self) -> bool {
        self.inner.lease.ended()
    }

    /// Registers the listener that replies to open-file queries, and opens the event streams. Call it once, before the
    /// first open: without a reply, orphans wait.
    pub fn set_listener(&self, mut listener: Arc<dyn SessionListener>) {
        if let Some(reads) = self.leased.get() {
            self.tasks.lock().push(Task::spawn(reads.clone().follow_limits()));
            listener = Arc::new(WithKeptFiles { reads: reads.clone(), listener });
        }
        let manager = Task::spawn(events::manage(self.inner.clone(), listener.clone()));
        let teller = Task::spawn(tell::keep(self.inner.clone(), listener));
        self.tasks.lock().extend([manager, teller]);
    }
    /// Reports closes ([`SessionListener::closed`]) at once, not within a second: the cluster waits for one.
    pub fn tell_closes(&self) {
        self.inner.tell_now.notify_one();
    }

    /// Clean end: everything is flushed, `leftovers` objects may be unreferenced (0 skips the sweep). The client is of
    /// no use afterwards.
    pub async fn close(&self, leftovers: u64) -> Result<(), MasterRefusal> {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        drop(tasks);
        let who = self.inner.identity.who();
        let result = self.inner.master.call(MasterCall::CloseSession(who.session, who.token, leftovers)).await;
        self.inner.lease.end();
        result.map(drop)
    }
}
