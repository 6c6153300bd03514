//! The file system as the kernel sees it, without a kernel: files, directories, handles and caches over [`Meta`] and
//! [`DataPath`].
//!
//! Costs are given in RPCs to metadata partitions at each operation; "0" means served from memory. Attributes from
//! memory may lag behind other clients by [`VfsSettings::attr_validity`]. Names and own changes are seen at once.
//! Every method may be polled once on the thread that read the request and moved to a runtime if it has to wait.
//!
//! From the top down: `ops` has the operations. They use `locks`, `quota`, `access` and `lease_check`. `coherence`
//! keeps the kernel's caches right, as the state machines of `kernel_cache` decide. `cache` has the client's own
//! caches, and `handle` the open files.

mod access;
mod cache;
mod coherence;
mod gateways;
pub mod handle;
mod kernel_cache;
mod lease_check;
mod locks;
mod ops;
mod quota;
pub mod request;

pub use cache::AtimePolicy;
pub use coherence::KernelCaches;
#[cfg(target_os = "linux")]
pub(crate) use coherence::saved_directories;
pub use locks::{VfsLock, cycles as lock_cycles};
pub use ops::{KEEP_SIZE, PUNCH_HOLE, SEEK_DATA, SEEK_HOLE, ZERO_RANGE};
pub use request::{Change, DirItem, EntryReply, FsStat, Interrupt, LockFlags, Lookup, OpenReply, Request};

use crate::{
    Meta,
    meta::Settle,
    times::{StoreTimes, TimedStore},
};
use access::Permissions;
use cache::{CachedMetadata, Ghosts, InodeCache, MetaCache};
use coherence::{Coherence, NameTracker};
use fusefs_data_path::{DataParts, DataPath, DataSettings, Deadline, ObjectStore, Replay, Shutdown, writer::Unlimited};
use fusefs_types::{
    Attr, Clock, FsError, FsResult, Ino, Mode, Name, SessionId,
    ids::{Incarnation, MountId, OpId, Origin},
    limits,
    ops::{Read, ReadReply, Write, WriteReply},
    users::MountUsers,
};
use handle::{Creating, OpenTable};
use lease_check::LeaseCheck;
use parking_lot::Mutex;
use quota::Quotas;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// How long the end of a mount waits until the cluster has received the last access times.
const LAST_ATIMES: Duration = Duration::from_secs(2);
/// How long the end of a mount waits for its write-behind operations, at least.
const LAST_CHANGES: Duration = Duration::from_secs(2);

/// Inodes and names cached unless configured otherwise.
pub const CACHE_ENTRIES: usize = 1 << 20;

/// Knobs of one mount.
#[derive(Clone, Debug)]
pub struct VfsSettings {
    /// Kernel connection; names the mutations.
    pub mount: MountId,
    /// Inode that the mount shows as its root.
    pub root: Ino,
    /// Attributes may lag behind other clients this long.
    pub attr_validity: Duration,
    /// The kernel trusts no name, not even under a lease (PROTOCOL 57).
    pub exact_names: bool,
    /// Inodes cached at most.
    pub inodes: usize,
    /// Names cached at most.
    pub dentries: usize,
    /// Past the lease, operations fail with EIO after this long; None waits until the lease is renewed.
    pub soft: Option<Duration>,
    /// Refuse every change.
    pub read_only: bool,
    /// When reading changes access times. Never where every change is refused.
    pub atime: AtimePolicy,
    /// Reading directories changes none.
    pub nodiratime: bool,
    /// Applications see inode numbers below 2^32.
    pub inode32: bool,
    /// Whom the mount shows as owners, and whom it takes for another user.
    pub users: MountUsers,
    /// Each write is committed before it is acknowledged, as with O_SYNC.
    pub sync: bool,
    /// close(2) returns when the journal has the file's bytes. Others wait for them in its place: removals, and fsync
    /// of directories. Without a journal each close waits.
    pub quick_close: bool,
    /// An earlier process served this session: locks that it took are not known here yet.
    pub resumed: bool,
}

impl VfsSettings {
    /// Defaults: attributes are valid for one second.
    pub fn new(mount: MountId, root: Ino) -> VfsSettings {
        VfsSettings {
            mount,
            root,
            attr_validity: Duration::from_secs(1),
            exact_names: false,
            inodes: CACHE_ENTRIES,
            dentries: CACHE_ENTRIES,
            soft: None,
            read_only: false,
            atime: AtimePolicy::default(),
            nodiratime: false,
            inode32: false,
            users: MountUsers::default(),
            sync: false,
            quick_close: false,
            resumed: false,
        }
    }
}

/// Counters of the caches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Inodes cached now.
    pub inodes: usize,
    /// Names cached now.
    pub dentries: usize,
    /// Inodes dropped for room.
    pub inodes_evicted: u64,
    /// Names dropped for room.
    pub dentries_evicted: u64,
    /// Queries served from memory.
    pub hits: u64,
    /// Queries that went to a partition.
    pub misses: u64,
    /// Inodes open now.
    pub open: usize,
}

/// What a [`Vfs`] is made of.
pub struct VfsParts {
    /// Knobs of the mount.
    pub settings: VfsSettings,
    /// Metadata of the volume.
    pub meta: Arc<dyn Meta>,
    /// Where file data goes.
    pub store: Arc<dyn ObjectStore>,
    /// Settings of the data path.
    pub data: DataSettings,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    /// Names the objects that are written, together with `incarnation`.
    pub session: SessionId,
    /// Number of this client process.
    pub incarnation: Incarnation,
    /// Open handles, e.g. those that an earlier process of this mount left.
    pub open: OpenTable,
    /// With a journal, acknowledged writes survive this process.
    pub journal: Option<Replay>,
}

/// One mount's file system.
pub struct Vfs {
    settings: VfsSettings,
    meta: Arc<dyn Meta>,
    data: Arc<DataPath>,
    clock: Arc<dyn Clock>,
    cache: Arc<MetaCache>,
    coherence: Arc<Coherence>,
    lease: LeaseCheck,
    access: Permissions,
    pub(crate) open: Arc<OpenTable>,
    listings: ops::Listings,
    ghosts: Arc<Ghosts>,
    locks: Arc<locks::Locks>,
    mapped: ops::MappedFiles,
    refused_moves: ops::RefusedMoves,
    gateways: gateways::Gateways,
    quotas: Quotas,
    /// Kept until everything that the kernel sends again has been read: any of it may be a create.
    resuming: Mutex<Option<Creating>>,
    corrections: tokio::task::JoinHandle<()>,
    /// Whether the kernel checks permissions by access control lists.
    acls: AtomicBool,
    /// Whether it marks every request that must clear set-id bits.
    has_privilege_flags: AtomicBool,
    telling: tokio::task::JoinHandle<()>,
    /// How long close(2) waits.
    close_timeout: Duration,
    /// Until this boot time in ns, the root's partition counts as unresponsive.
    root_silent_until: AtomicU64,
    store_times: Arc<StoreTimes>,
}

impl Drop for Vfs {
    fn drop(&mut self) {
        self.corrections.abort();
        self.telling.abort();
    }
}

/// Corrects what was reported to the cluster as open here and is not: while this mount makes a file whose inode is not
/// known yet, it replies "open" for every inode. If this process ends before it has corrected that, the cluster queries
/// its successor.
async fn correct(open: Arc<OpenTable>, meta: Arc<dyn Meta>) {
    loop {
        open.wait_mistaken().await;
        if !open.mistaken().is_empty() {
            meta.tell_closes();
        }
    }
}

impl Vfs {
    /// Starts the file system. Must be called inside a tokio runtime, whose workers do the background work. What an
    /// earlier process left in the journal is visible when this returns.
    pub fn new(parts: VfsParts) -> Vfs {
        let VfsParts { settings, meta, store, data, clock, session, incarnation, open, journal } = parts;
        let (inodes, open) = (Arc::new(InodeCache::new(settings.inodes)), Arc::new(open));
        let names = NameTracker::restore(&settings, &open, clock.clone());
        let directory_of = Box::new(names.directory_finder());
        let metadata =
            Arc::new(CachedMetadata::new(&settings, meta.clone(), inodes.clone(), clock.clone(), directory_of));
        let (close_timeout, uncommitted) = (data.close_timeout, Arc::new(Unlimited::default()));
        let problems = data.problems.clone();
        let (store, store_times) = TimedStore::over(store);
        let parts = DataParts::new(store, metadata, clock.clone(), session, incarnation);
        let data = DataPath::open(DataParts { settings: data, credits: uncommitted.clone(), journal, ..parts });
        let cache = Arc::new(MetaCache::new(settings.clone(), meta.clone(), data.clone(), clock.clone(), inodes));
        let ghosts = Arc::new(Ghosts::restore(cache.clone(), open.clone()));
        let coherence = Arc::new(Coherence::new(cache.clone(), open.clone(), ghosts.clone(), names));
        let (lease, access) = (LeaseCheck { cache: cache.clone() }, Permissions { cache: cache.clone() });
        let locks = locks::Locks::new(lease.clone(), coherence.clone(), open.clone(), session, close_timeout, problems);
        let listener =
            locks::Listener { open: open.clone(), locks: Arc::downgrade(&locks), data: Arc::downgrade(&data) };
        // This precedes the cluster's first query: a create that the kernel sends again may have made any inode.
        let resuming = settings.resumed.then(|| open.creating());
        meta.set_listener(Arc::new(listener));
        let corrections = tokio::spawn(correct(open.clone(), meta.clone()));
        let telling = tokio::spawn(cache.atimes.clone().keep_telling());
        Vfs {
            mapped: ops::MappedFiles::inherit(data.dirty_files(), &open),
            refused_moves: Default::default(),
            gateways: Default::default(),
            quotas: Quotas::new(access.clone(), lease.clone(), uncommitted),
            settings,
            meta,
            data,
            clock,
            cache,
            coherence,
            lease,
            access,
            open,
            listings: Default::default(),
            ghosts,
            locks,
            resuming: Mutex::new(resuming),
            corrections,
            acls: AtomicBool::new(true),
            has_privilege_flags: AtomicBool::new(false),
            telling,
            close_timeout,
            root_silent_until: AtomicU64::new(0),
            store_times,
        }
    }

    /// Only the data path of these parts, over a journal of an earlier boot: it writes what is in there to the volume.
    /// Also returns the inodes that have changed since, whose bytes stay in the journal ([`Replay::screen`]).
    pub async fn after_reboot(parts: VfsParts) -> (Arc<DataPath>, Vec<Ino>) {
        let VfsParts { settings, meta, store, data, clock, session, incarnation, mut journal, .. } = parts;
        let inodes = Arc::new(InodeCache::new(settings.inodes));
        let metadata = Arc::new(CachedMetadata::new(&settings, meta, inodes, clock.clone(), Box::new(|_| None)));
        let left = match &mut journal {
            Some(journal) => journal.screen(&*metadata).await,
            None => Vec::new(),
        };
        let parts = DataParts::new(store, metadata, clock, session, incarnation);
        (DataPath::open(DataParts { settings: data, journal, ..parts }), left)
    }

    /// The data path, for its counters and for the end of the mount.
    pub fn data(&self) -> &Arc<DataPath> {
        &self.data
    }

    /// How long the object store takes.
    pub fn store_times(&self) -> &StoreTimes {
        &self.store_times
    }

    /// A name of each of these inodes, as far as they are in memory: inode, directory, name. It is for users who watch
    /// the mount. 0 RPCs.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))] // only the transport for Linux tells who does what
    pub(crate) fn names_of(&self, inos: &BTreeSet<Ino>) -> Vec<(Ino, Ino, Name)> {
        self.cache.names.names_of(inos)
    }

    /// The settings.
    pub fn settings(&self) -> &VfsSettings {
        &self.settings
    }

    /// Counters.
    pub fn stats(&self) -> CacheStats {
        CacheStats {
            inodes: self.cache.inodes.len(),
            dentries: self.cache.names.len(),
            inodes_evicted: self.cache.inodes.evicted(),
            dentries_evicted: self.cache.names.evicted(),
            hits: self.cache.hits.load(Ordering::Relaxed),
            misses: self.cache.misses.load(Ordering::Relaxed),
            open: self.open.len(),
        }
    }

    /// A request was read from the kernel. To be called before anything is done for it and, while a resume is under
    /// way, before any thread reads the next one (PROTOCOL 16). 0 RPCs.
    pub fn register(&self, rq: &Request) {
        rq.set_registered();
        if rq.resent {
            rq.set_maker(self.open.creating());
        }
        let op = OpId { mount: self.settings.mount, origin: Origin::Fuse, number: rq.unique, step: 0 };
        self.meta.register(op, rq.resent);
    }

    /// A write was read from the kernel. Reads of its range that come later wait until its bytes are in the file, or
    /// until the request is dropped. To be called before anything is done for it. 0 RPCs.
    pub fn write_came(&self, rq: &Request, ino: Ino, offset: u64, len: u64, flags: i32) {
        // The cluster may know of a later end than the kernel.
        let end = if flags & libc::O_APPEND == 0 { offset.saturating_add(len) } else { u64::MAX };
        rq.set_under_way(self.coherence.write_came(ino, offset..end));
    }

    /// A read was taken from the kernel. Its request must be dropped after the reply. 0 RPCs.
    pub fn read_came(&self, rq: &Request, ino: Ino, offset: u64) {
        rq.set_under_way(self.coherence.read_came(ino, offset));
    }

    /// Lets the client invalidate the kernel's caches. Without this it drops only its own.
    pub fn set_kernel_caches(&self, caches: Arc<dyn KernelCaches>) {
        self.coherence.connect(caches);
    }

    /// The kernel can map direct handles (DIRECT_IO_ALLOW_MMAP), so shared files may be opened direct.
    pub fn allow_direct_mappings(&self) {
        self.coherence.allow_direct_mappings();
    }

    /// The directory that the kernel has under a name whose lookup has failed. 0 RPCs.
    #[cfg(target_os = "linux")]
    pub(crate) fn known_directory(&self, parent: Ino, name: Name) -> Option<Ino> {
        self.coherence.known_directory(&(parent, name))
    }

    /// Whether root asks, and counts as root here.
    pub(crate) fn is_privileged(&self, rq: &Request) -> bool {
        self.access.is_privileged(rq)
    }

    /// Whether a caller has one of the rights to an inode, as access(2) says it.
    pub(crate) async fn allows(&self, rq: &Request, attr: &Attr, right: Mode) -> FsResult<bool> {
        self.access.allows(rq, attr, right).await
    }

    /// Undoes [`Vfs::register`] for a request that issues no mutations under its own number and may take long: it must
    /// not hold back the acknowledgement of others (PROTOCOL 16).
    fn withdraw(&self, rq: &Request) {
        if rq.take_registered() {
            let op = OpId { mount: self.settings.mount, origin: Origin::Fuse, number: rq.unique, step: 0 };
            self.meta.acknowledge(op);
        }
    }

    /// Every request that an earlier process left without a reply has been registered.
    pub fn resumed(&self) {
        self.meta.resumed();
        self.resuming.lock().take();
    }

    /// The reply of this request reached the kernel: its stored replies may be dropped (PROTOCOL 16).
    pub fn replied(&self, rq: &Request) {
        if let Some(op) = rq.to_acknowledge(self.settings.mount) {
            self.meta.acknowledge(op);
        }
    }

    /// The kernel did not take the reply: no application has the handle that was made for the request, so it is
    /// dropped.
    pub fn unheard(&self, rq: &Request) {
        self.open.disown(rq.unique);
    }

    /// The end of a mount: commits everything, waiting at most `patience`, and tells what was read. Returns what is
    /// left.
    pub async fn shutdown(&self, patience: Duration) -> Shutdown {
        let deadline = self.data.upload_deadline(patience);
        let mut end = deadline.count(self.data.shutdown(patience)).await;
        if !end.fenced {
            // If this fails, the access times stay as they were.
            let _ = tokio::time::timeout(LAST_ATIMES, self.cache.atimes.tell()).await;
            let deadline = Deadline::after(deadline.left().map(|left| left.max(LAST_CHANGES)));
            if deadline.wait(self.meta.settle(None, Settle::Sync)).await != Some(Ok(())) {
                end.unflushed = end.unflushed.max(1); // only the journal has them
            }
            // The session may outlive the mount, and other mounts would wait for its directories.
            let _ = tokio::time::timeout(LAST_CHANGES, self.meta.return_delegations()).await;
        }
        end
    }

    /// Commits everything that is dirty. A file that fails does not cut this short: sync(2) reports no error.
    pub async fn sync_all(&self) -> FsResult<()> {
        let data = self.data.sync_all().await;
        data.and(self.meta.settle(None, Settle::Sync).await)
    }

    /// Commits everything and returns the delegations, which do not wait for uploads. This process keeps serving, but
    /// asks for no more delegations.
    #[cfg(target_os = "linux")]
    pub(crate) async fn settle_for_successor(&self) -> FsResult<()> {
        tokio::join!(self.meta.return_delegations(), self.sync_all()).1
    }

    /// Waits until the partitions have applied the write-behind operations of this session's earlier client process.
    #[cfg(target_os = "linux")]
    pub(crate) async fn settle_names(&self) -> FsResult<()> {
        self.meta.settle(None, Settle::Sync).await
    }

    /// PROTOCOL 13: nothing is acknowledged or served from memory past the lease. 0 RPCs while it is valid.
    async fn check_lease(&self) -> FsResult<()> {
        self.lease.pass().await
    }

    /// As [`Vfs::check_lease`], for operations that change something.
    async fn check_lease_for_change(&self) -> FsResult<()> {
        if self.settings.read_only {
            return Err(FsError::ReadOnly);
        }
        self.check_lease().await
    }

    /// One mutation of a request.
    async fn mutate(&self, rq: &Request, write: Write) -> FsResult<WriteReply> {
        let op: OpId = rq.next_op(self.settings.mount);
        let directory = write.effect().directories().next();
        let _locked = directory.map(|_| self.coherence.locking_directories(rq.pid));
        let reply = self.meta.write(op, write).await?;
        if directory.is_some() && self.gateways.has(rq.thread) {
            self.meta.settle(directory, crate::meta::Settle::Sync).await?;
        }
        Ok(if rq.resent { self.renewed(reply).await } else { reply })
    }

    /// For a request that the kernel has sent again. An earlier process may have had it executed: then the reply is a
    /// stored one, and later operations of this mount may have changed the attributes in it. So this asks for them
    /// again: 1 RPC per inode.
    async fn renewed(&self, mut reply: WriteReply) -> WriteReply {
        for attr in reply.attrs_mut() {
            // An inode that is gone by now keeps the attributes of the reply.
            if let Ok(ReadReply::Attr(newer)) = self.meta.read(Read::GetAttr { ino: attr.ino }).await {
                *attr = newer;
            }
        }
        reply
    }

    /// Boot time in ns from which the validity of a mutation's reply counts: now, or 0 if an earlier process may have
    /// had it executed.
    fn sent(&self, rq: &Request) -> u64 {
        if rq.resent { 0 } else { self.cache.now() }
    }
}

/// Nanoseconds of a duration, saturating.
fn ns(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

/// What is left of a validity.
fn left(until: u64, now: u64) -> Duration {
    Duration::from_nanos(until.saturating_sub(now))
}

/// Range check of a write of `len` bytes at `offset`.
fn check_size(offset: u64, len: u64) -> FsResult<u64> {
    let end = offset.checked_add(len).ok_or(FsError::FileTooBig)?;
    if end > limits::FILE_SIZE_MAX { Err(FsError::FileTooBig) } else { Ok(end) }
}

/// A partition's reply does not match the request. That is a bug on one of the two sides, but never a panic.
fn unexpected(what: &str) -> FsError {
    tracing::error!(what, "a partition's reply does not fit the request");
    FsError::Io
}
