//! Keeps the kernel's caches coherent with the cluster. The state machines of `kernel_cache` decide; this module gives
//! them the events, and does the waiting, the RPCs and the notifications that they ask for.

mod channel;
mod dir_locks;
mod direct;
mod handover;
mod lookups;
mod name_log;
mod opens;
mod pages;
mod renames;
mod tracker;

pub use channel::KernelCaches;
#[cfg(target_os = "linux")]
pub(crate) use name_log::saved_directories;
pub(crate) use opens::HeldFile;
pub(crate) use pages::is_cached_append;
pub(crate) use tracker::NameTracker;

use super::{
    cache::{Ghosts, MetaCache},
    handle::OpenTable,
    kernel_cache::{KernelPages, VALIDITY_MAX},
    ns,
    request::under_way::{WriteUnderWay, WritesUnderWay},
};
use channel::KernelChannel;
use fusefs_types::{Attr, FileKind, Ino, Name};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// Bounds each wait for something that may itself be waiting for the caller: a page, a directory's lock or a commit.
const CYCLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Directories above a file that are followed. Outdated entries may form a cycle.
const DEPTH_MAX: usize = 256;

/// See the module.
pub(crate) struct Coherence {
    cache: Arc<MetaCache>,
    open: Arc<OpenTable>,
    ghosts: Arc<Ghosts>,
    channel: Arc<KernelChannel>,
    names: Arc<NameTracker>,
    /// The validities that an earlier client process has given end by this time.
    inherited_until: u64,
    dir_locks: watch::Sender<dir_locks::DirLockUse>,
    /// Files that lookups keep open, and until when.
    held: Arc<Mutex<HashMap<Ino, Instant>>>,
    /// Writes whose bytes are not in their files yet.
    writes: Arc<WritesUnderWay>,
    /// The first bytes of the reads that have no reply yet.
    reads: Arc<WritesUnderWay>,
    /// Reads that fill pages and are waiting for one of `writes`.
    held_reads: Arc<WritesUnderWay>,
    read_held: Notify,
    /// Truncations that shorten a file and have not ended yet.
    truncations: Arc<WritesUnderWay>,
    /// The kernel can map direct handles.
    maps_direct: AtomicBool,
    revalidations: pages::RevalidationQueue,
}

impl Coherence {
    pub(crate) fn new(
        cache: Arc<MetaCache>,
        open: Arc<OpenTable>,
        ghosts: Arc<Ghosts>,
        names: Arc<NameTracker>,
    ) -> Coherence {
        let is_resumed = cache.settings.resumed;
        Coherence {
            inherited_until: if is_resumed { cache.now().saturating_add(ns(VALIDITY_MAX)) } else { 0 },
            cache,
            open,
            ghosts,
            channel: Arc::new(KernelChannel::new(is_resumed)),
            names,
            dir_locks: watch::Sender::default(),
            held: Arc::default(),
            writes: Arc::default(),
            reads: Arc::default(),
            held_reads: Arc::default(),
            read_held: Notify::new(),
            truncations: Arc::default(),
            maps_direct: AtomicBool::new(false),
            revalidations: Default::default(),
        }
    }

    /// The transport can send notifications from now on.
    pub(crate) fn connect(&self, kernel: Arc<dyn KernelCaches>) {
        self.channel.set(kernel);
    }

    /// The kernel can map direct handles.
    pub(crate) fn allow_direct_mappings(&self) {
        self.maps_direct.store(true, Ordering::Relaxed);
    }

    /// A write has come. Later reads of its range wait until the result is dropped.
    pub(crate) fn write_came(&self, ino: Ino, range: Range<u64>) -> WriteUnderWay {
        self.writes.enter(ino, range)
    }

    /// A read has come, and has no reply until the result is dropped.
    pub(crate) fn read_came(&self, ino: Ino, offset: u64) -> WriteUnderWay {
        self.reads.enter(ino, offset..offset.saturating_add(1))
    }

    /// Waits until the bytes of the writes that have come are in this file.
    pub(crate) async fn await_all_writes(&self, ino: Ino) {
        self.writes.landed(ino, 0..u64::MAX).await;
    }

    /// Invalidates the kernel's attributes of an inode.
    pub(crate) async fn invalidate_attr(&self, ino: Ino) {
        if let Some(kernel) = self.channel.get().await {
            kernel.inval_attr(ino).await;
        }
    }

    /// The kernel has dropped references to an inode, which were not the last ones if it is open.
    pub(crate) fn forgotten(&self, ino: Ino) {
        if !self.open.is_open(ino) {
            self.pages(ino, KernelPages::forgotten);
            self.names.with(|names, _| names.given.forgotten(ino));
        }
    }

    /// Gives the state machine of an inode's pages an event. None: the inode is not cached, so nothing is known.
    pub(crate) fn pages<T>(&self, ino: Ino, event: impl FnOnce(&mut KernelPages) -> T) -> Option<T> {
        self.cache.inodes.with_pages(ino, event)
    }

    /// A reply gives the kernel these attributes.
    pub(crate) fn replied(&self, attr: &Attr) {
        let is_open = || attr.kind == FileKind::Regular && self.open.has_handle(attr.ino);
        let keeps_stale_pages = self.pages(attr.ino, |pages| {
            pages.is_shared(is_open, self.cache.now()); // so that the period starts with the change
            pages.replied(attr)
        });
        if keeps_stale_pages == Some(true) && is_open() {
            self.channel.drop_pages_later(attr.ino);
        }
    }

    /// The name by which the kernel has last received a file.
    pub(crate) fn given_name(&self, ino: Ino) -> Option<(Ino, Name)> {
        self.names.with(|names, _| names.given.name(ino))
    }

    /// That name, and those of the directories above it, as far as they are known.
    pub(crate) fn given_names(&self, ino: Ino) -> Vec<(Ino, Name)> {
        self.names.with(|names, _| {
            std::iter::successors(names.given.name(ino), |entry| names.given.name(entry.0)).take(DEPTH_MAX).collect()
        })
    }

    /// The same as a path, for messages.
    pub(crate) fn known_path(&self, ino: Ino) -> String {
        let names = self.given_names(ino);
        names.iter().rev().map(|(_, name)| String::from_utf8_lossy(name.as_bytes())).collect::<Vec<_>>().join("/")
    }

    /// Forgets that name.
    pub(crate) fn forget_name(&self, ino: Ino) {
        self.names.with(|names, _| names.given.take(ino));
    }
}
