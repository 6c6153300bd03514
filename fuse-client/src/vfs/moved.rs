//! Inodes that another mount has renamed while the kernel still has their old name.
//!
//! OPEN does not say by which name it came, so the kernel may trust only one name of a file with one link: it learns
//! the new name after the old one has expired. A call that has resolved the old name already would take the two for
//! hard links. A rename from one to the other succeeds without reaching the client, and two mounts both claim the same
//! job. So the lookup that finds the new name fails once with ESTALE, and Linux resolves all paths of the call again.
//!
//! A directory has one entry in the kernel, however old. Moving it to another parent takes the mount's rename lock,
//! and a lookup within a rename fails for want of that. So the old entry is dropped first.

use super::{
    DirItem, Request, Vfs,
    dir_entries::DirEntries,
    handover::{KERNEL_TICKS, VALIDITY_MAX},
    left, ns,
};
use fusefs_types::{Attr, FileKind, FsError, FsResult, Ino, Name, hooks::planted};
use futures::future::OptionFuture;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{runtime::Handle, sync::Semaphore, task::JoinHandle, time::timeout};

/// How long a lookup waits for an expiry before it fails. Its caller may hold the lock that the expiry needs; the
/// expiry is then first in line when the caller lets go.
const EXPIRY_HEAD_START: Duration = Duration::from_millis(10);
/// The same before the lookup of a directory succeeds.
const DROP_HEAD_START: Duration = Duration::from_millis(50);
/// How long the caller's retry waits for the rest, while it looks up the directories of its path and holds no lock.
const OVERDUE_WAIT: Duration = Duration::from_millis(500);
/// Notifications about names at a time: each may block a thread.
const NOTIFYING_MAX: usize = 8;

/// What it takes to remove old names from the kernel.
pub(super) struct MovedNames {
    pub(super) directories: DirEntries,
    notifying: Arc<Semaphore>,
    /// Notifications that have outlasted their head start, by the thread whose call they wait for.
    overdue: Mutex<HashMap<u32, JoinHandle<bool>>>,
    runtime: Handle,
}

impl MovedNames {
    /// For a mount that caches so many inodes. Must be called inside a tokio runtime.
    pub(super) fn new(inodes: usize) -> MovedNames {
        let notifying = Arc::new(Semaphore::new(NOTIFYING_MAX));
        MovedNames {
            directories: DirEntries::new(inodes),
            notifying,
            overdue: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    /// Runs a notification in a task of its own, which tells whether it got its turn.
    fn notify(&self, notification: impl Future<Output = ()> + Send + 'static) -> JoinHandle<bool> {
        let notifying = self.notifying.clone();
        self.runtime.spawn(async move {
            let Ok(_turn) = timeout(VALIDITY_MAX, notifying.acquire()).await else { return false };
            notification.await;
            true
        })
    }

    /// Waits a moment for a notification. The thread's next lookup of a directory waits for the rest.
    async fn give_head_start(&self, thread: u32, time: Duration, mut notified: JoinHandle<bool>) {
        if timeout(time, &mut notified).await.is_err() {
            let mut overdue = self.overdue.lock();
            overdue.retain(|_, notified| !notified.is_finished());
            overdue.insert(thread, notified);
        }
    }
}

impl Vfs {
    /// A lookup is about to give the kernel this name of an inode: takes the old one away first. 0 RPCs.
    pub(super) async fn retire_old_name(&self, rq: &Request, attr: &Attr, parent: Ino, name: &Name) -> FsResult<()> {
        if rq.by_handle {
            return Ok(());
        }
        if attr.kind == FileKind::Directory {
            self.drop_old_entry(rq, attr.ino, parent).await;
            return Ok(());
        }
        let Some((old, until)) = self.lost_name(attr, parent, name) else { return Ok(()) };
        if self.locks.kernel_now().is_none() {
            return Ok(());
        }
        let is_refused = !self.second_tries.has(rq.pid) && self.inodes.refuse_once(attr.ino);
        let expiry = self.expire_name(attr.ino, old);
        if is_refused {
            if let Some(expiry) = expiry {
                self.moved.give_head_start(rq.pid, EXPIRY_HEAD_START, expiry).await;
            }
            self.names.drop_name(parent, name); // it may be the older one of the two
            return Err(FsError::Stale);
        }
        let expired = async {
            if !matches!(OptionFuture::from(expiry).await, Some(Ok(true))) {
                std::future::pending::<()>().await;
            }
        };
        // Then the name has expired by itself.
        let _ = timeout(left(until, self.now()).min(VALIDITY_MAX) + KERNEL_TICKS, expired).await;
        Ok(())
    }

    /// An item of a listing without its attributes, if they would give the kernel a second name of a moved file.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))] // only the transport for Linux can leave them out
    pub(crate) fn withhold_if_moved(&self, dir: Ino, item: DirItem) -> DirItem {
        let lost = item.entry.and_then(|entry| self.lost_name(&entry.attr, dir, &Name::new(item.name.clone()).ok()?));
        let Some((old, _)) = lost else { return item };
        self.expire_name(item.ino, old);
        DirItem { entry: None, ..item }
    }

    /// Another name of a file with one link that the kernel may still trust, and until when. The caches forget it.
    fn lost_name(&self, attr: &Attr, parent: Ino, name: &Name) -> Option<((Ino, Name), u64)> {
        if attr.kind != FileKind::Regular || attr.nlink != 1 || self.settings.entry_validity.is_zero() {
            return None;
        }
        let now = self.now().saturating_sub(ns(KERNEL_TICKS));
        let (old, until) = self.inodes.other_name(attr.ino, (parent, name), now)?;
        self.names.drop_name(old.0, &old.1);
        self.expire(attr.ino); // it may have got another link
        Some((old, until))
    }

    /// Has the kernel look a file's old name up again; until then opens are checked against it. None: this mount
    /// cannot do that.
    pub(super) fn expire_name(&self, ino: Ino, old: (Ino, Name)) -> Option<JoinHandle<bool>> {
        let kernel = self.locks.kernel_now().filter(|kernel| kernel.expires_names())?;
        let (inodes, began) = (self.inodes.clone(), self.entry_until(self.now()));
        Some(self.moved.notify(async move {
            kernel.expire_name(old.0, old.1.clone()).await;
            inodes.forget_name(ino, &old, began);
        }))
    }

    /// Has the kernel drop its entry of a directory, if that is in another parent.
    async fn drop_old_entry(&self, rq: &Request, ino: Ino, parent: Ino) {
        let overdue = self.moved.overdue.lock().remove(&rq.pid);
        if let Some(notified) = overdue {
            let _ = timeout(OVERDUE_WAIT, notified).await; // it goes on by itself
        }
        let Some((dir, name)) = self.moved.directories.outside(ino, parent) else { return };
        self.names.drop_name(dir, &name);
        if let Some(kernel) = self.locks.kernel_now().filter(|_| !planted("keeps-moved-directories")) {
            let dropped = self.moved.notify(async move { kernel.drop_name(dir, name).await });
            self.moved.give_head_start(rq.pid, DROP_HEAD_START, dropped).await;
        }
    }
}
