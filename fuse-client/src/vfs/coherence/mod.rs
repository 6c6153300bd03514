//! Keeps the kernel's caches coherent with the cluster. The state machines of `kernel_cache` decide; this module gives
//! them the events, and does the waiting, the RPCs and the notifications that they ask for.

mod channel;
mod direct;
mod handover;
mod lookups;
mod name_log;
mod opens;
mod pages;
mod removed;
mod renames;
mod tracker;

pub use channel::KernelCaches;
pub(crate) use opens::HeldFile;
pub(crate) use pages::is_cached_append;
pub(crate) use tracker::NameTracker;

use super::{
    cache::{Ghosts, MetaCache},
    handle::OpenTable,
    kernel_cache::KernelPages,
    request::under_way::WritesUnderWay,
};
use channel::KernelChannel;
use fusefs_types::{Attr, FileKind, Ino, Name};
use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::Notify;

/// Bounds each wait for something that may itself be waiting for the caller: a page, a directory's lock or a commit.
const CYCLE_TIMEOUT: Duration = Duration::from_secs(1);

/// See the module.
pub(crate) struct Coherence {
    cache: Arc<MetaCache>,
    open: Arc<OpenTable>,
    ghosts: Arc<Ghosts>,
    pub channel: Arc<KernelChannel>,
    pub names: Arc<NameTracker>,
    /// Writes whose bytes are not in their files yet.
    pub writes: Arc<WritesUnderWay>,
    /// The first bytes of the reads that have no reply yet.
    pub reads: Arc<WritesUnderWay>,
    /// Reads that fill pages and are waiting for one of `writes`.
    held_reads: Arc<WritesUnderWay>,
    read_held: Notify,
    /// Truncations that shorten a file and have not ended yet.
    truncations: Arc<WritesUnderWay>,
    /// The kernel can map direct handles.
    pub maps_direct: AtomicBool,
    revalidations: pages::RevalidationQueue,
}

impl Coherence {
    pub(crate) fn new(
        cache: Arc<MetaCache>,
        open: Arc<OpenTable>,
        ghosts: Arc<Ghosts>,
        names: Arc<NameTracker>,
    ) -> Coherence {
        Coherence {
            cache,
            open,
            ghosts,
            channel: names.channel.clone(),
            names,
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
        let can_invalidate = kernel.expires_names();
        self.channel.set(kernel);
        self.names.with(|names, _| names.connect(can_invalidate));
    }

    /// Gives the state machine of an inode's pages an event. None: the inode is not cached, so nothing is known.
    pub(crate) fn pages<T>(&self, ino: Ino, event: impl FnOnce(&mut KernelPages) -> T) -> Option<T> {
        self.cache.inodes.with_pages(ino, event)
    }

    /// A reply gives the kernel these attributes, and perhaps a name.
    pub(crate) fn replied(&self, attr: &Attr, name: Option<(Ino, &Name)>) {
        if let Some(name) = name {
            self.names.with(|names, now| names.give(attr, name, now));
            if attr.kind == FileKind::Directory && attr.nlink > 0 {
                self.ghosts.has_name(attr);
            }
        }
        let is_open = || attr.kind == FileKind::Regular && self.open.has_handle(attr.ino);
        let keeps_stale_pages = self.pages(attr.ino, |pages| {
            pages.is_shared(is_open, self.cache.now()); // so that the period starts with the change
            pages.replied(attr)
        });
        if keeps_stale_pages == Some(true) && is_open() {
            self.channel.drop_pages_later(attr.ino);
        }
    }

    /// How long the kernel may keep a name that is valid until then.
    pub(crate) fn name_ttl(&self, until: u64) -> Duration {
        self.names.with(|names, now| names.name_ttl(until, now))
    }

    /// The name by which the kernel has last received a file.
    pub(crate) fn given_name(&self, ino: Ino) -> Option<(Ino, Name)> {
        self.names.with(|names, _| names.files.name(ino))
    }

    /// Replaces or forgets that name.
    pub(crate) fn set_name(&self, ino: Ino, name: Option<(Ino, Name)>) {
        self.names.with(|names, _| names.files.set_name(ino, name));
    }
}
