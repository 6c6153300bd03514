//! The channel for notifications to the kernel.

use async_trait::async_trait;
use fusefs_types::{Ino, Name};
use std::{num::NonZeroU64, sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    sync::{Semaphore, watch},
    time::timeout,
};

/// How long the requests that a restarted client inherits wait for the channel. They arrive before it is set up.
const SETUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Concurrent notifications about names. Each may block a thread.
const NAME_DROPS_MAX: usize = 8;

/// The kernel's caches of this mount, as far as notifications reach them.
#[async_trait]
pub trait KernelCaches: Send + Sync + 'static {
    /// Drops pages and attributes of an inode (FUSE_NOTIFY_INVAL_INODE, whole file). Resolves when the kernel has done
    /// it: the lock is granted to the application only then. The caller holds no lock of any kind (PROTOCOL 45).
    async fn inval_inode(&self, ino: Ino);
    /// As [`KernelCaches::inval_inode`] for the attributes only; takes no lock that a request may wait for.
    async fn inval_attr(&self, ino: Ino);
    /// As [`KernelCaches::inval_inode`] for the pages in a range.
    async fn inval_pages(&self, _ino: Ino, _range: std::ops::Range<u64>) {}
    /// Raises the size that the kernel has of a file, if it has a smaller one. Waits for the lock of the last page.
    async fn raise_size(&self, _ino: Ino, _size: NonZeroU64) {}
    /// Drops a name, and all that is cached or mounted below it. Waits for the directory's lock, which a request may
    /// hold.
    async fn drop_name(&self, _dir: Ino, _name: Name) {}
}

/// Holds the [`KernelCaches`] once the transport has them. Some transports never do.
pub(crate) struct KernelChannel {
    kernel: watch::Sender<Option<Arc<dyn KernelCaches>>>,
    is_resumed: bool,
    name_drops: Semaphore,
    pub(super) runtime: Handle,
}

impl KernelChannel {
    /// Must be called inside a tokio runtime.
    pub(super) fn new(is_resumed: bool) -> KernelChannel {
        let name_drops = Semaphore::new(NAME_DROPS_MAX);
        KernelChannel { kernel: watch::Sender::new(None), is_resumed, name_drops, runtime: Handle::current() }
    }

    pub(super) fn set(&self, kernel: Arc<dyn KernelCaches>) {
        self.kernel.send_replace(Some(kernel));
    }

    /// The kernel's caches, if the transport can reach them yet.
    pub(super) fn now(&self) -> Option<Arc<dyn KernelCaches>> {
        self.kernel.borrow().clone()
    }

    /// The kernel's caches, if the transport can reach them at all.
    pub(super) async fn get(&self) -> Option<Arc<dyn KernelCaches>> {
        if self.is_resumed {
            let mut known = self.kernel.subscribe();
            let _ = timeout(SETUP_TIMEOUT, known.wait_for(Option::is_some)).await;
        }
        self.now()
    }

    /// [`KernelCaches::drop_name`], unless too many are blocked already.
    pub(super) async fn drop_name(&self, dir: Ino, name: Name) {
        if let (Some(kernel), Ok(_turn)) = (self.get().await, self.name_drops.try_acquire()) {
            kernel.drop_name(dir, name).await;
        }
    }

    /// Drops the pages of a file in a task of its own, since the kernel may be waiting for the caller (PROTOCOL 45).
    pub(super) fn drop_pages_later(self: &Arc<Self>, ino: Ino) {
        let channel = self.clone();
        self.runtime.spawn(async move {
            if let Some(kernel) = channel.get().await {
                kernel.inval_inode(ino).await;
            }
        });
    }
}
