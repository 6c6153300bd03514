//! Inodes that another mount has renamed while the kernel still has their old name.
//!
//! OPEN does not say by which name it came, so the kernel may trust only one name of a file with one link: it learns
//! the new name after the old one has expired. A call that has resolved the old name already would take the two for
//! hard links. A rename from one to the other succeeds without reaching the client, and two mounts both claim the same
//! job. So the lookup that finds the new name fails once with ESTALE, and Linux resolves all paths of the call again.
//!
//! A directory has one entry in the kernel, however old. Moving it to another parent takes the mount's rename lock,
//! and a lookup within a rename fails for want of that. So the old entry is dropped during the retry. No sooner: that
//! detaches what is mounted below it, and any other lookup has moved it by then.

use super::{
    DirItem, EntryAnswer, Request, Vfs,
    caller::{NameChange, changes_names},
    dir_entries::DirEntries,
    handover::{KERNEL_TICKS, VALIDITY_MAX},
    left, ns,
};
use fusefs_types::{Attr, FileKind, FsError, FsResult, Ino, Name, hooks::planted};
use futures::future::OptionFuture;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    sync::Semaphore,
    task::JoinHandle,
    time::{Instant, sleep_until, timeout},
};

/// How long a lookup waits for an expiry before it fails. Its caller may hold the lock that the expiry needs; the
/// expiry is then first in line when the caller lets go.
const EXPIRY_HEAD_START: Duration = Duration::from_millis(5);
/// How long a retry waits for a notification, while it looks up the directories of its path and holds no lock.
const RETRY_WAIT: Duration = Duration::from_secs(1);
/// A lookup after so long is no retry.
const RETRY_WITHIN: Duration = Duration::from_secs(10);
/// Threads whose retries are expected, at most.
const RETRIES_MAX: usize = 1024;
/// Notifications about names at a time: each may block a thread.
const NOTIFYING_MAX: usize = 8;

/// What must happen before a thread's retry reaches the end of its path.
enum Overdue {
    Expiry(JoinHandle<bool>),
    /// The old entry of a directory is dropped.
    Entry(Name),
}

/// Linux repeats a call only once, so a rename whose source was refused must not be refused for its target, too.
struct RefusedRename {
    ino: Ino,
    /// The thread has looked that file up again, so it is in its retry.
    is_repeated: bool,
    /// Boot time in ns.
    until: u64,
}

/// What it takes to remove old names from the kernel.
pub(super) struct MovedNames {
    pub(super) directories: DirEntries,
    notifying: Arc<Semaphore>,
    /// By thread, with the directory whose lock it needs, and until when (boot time in ns).
    overdue: Mutex<HashMap<u32, (Overdue, Ino, u64)>>,
    /// Renames that were refused, by thread.
    refused: Mutex<HashMap<u32, RefusedRename>>,
    pub(super) runtime: Handle,
}

impl MovedNames {
    /// For a mount that caches so many inodes. Must be called inside a tokio runtime.
    pub(super) fn new(inodes: usize) -> MovedNames {
        let notifying = Arc::new(Semaphore::new(NOTIFYING_MAX));
        MovedNames {
            directories: DirEntries::new(inodes),
            notifying,
            overdue: Mutex::default(),
            refused: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    /// Runs a notification in a task of its own, which tells whether it got its turn.
    pub(super) fn notify(&self, notification: impl Future<Output = ()> + Send + 'static) -> JoinHandle<bool> {
        let notifying = self.notifying.clone();
        self.runtime.spawn(async move {
            let Ok(_turn) = timeout(VALIDITY_MAX, notifying.acquire()).await else { return false };
            notification.await;
            true
        })
    }

    fn refuse_rename(&self, thread: u32, ino: Ino, now: u64) {
        let mut refused = self.refused.lock();
        refused.retain(|_, rename| now < rename.until);
        if refused.len() < RETRIES_MAX {
            refused
                .insert(thread, RefusedRename { ino, is_repeated: false, until: now.saturating_add(ns(RETRY_WAIT)) });
        }
    }

    /// A thread has looked a file up. True: that is the target of a rename that it repeats.
    fn is_target_of_retry(&self, thread: u32, ino: Ino, now: u64) -> bool {
        let mut refused = self.refused.lock();
        let Some(rename) = refused.get_mut(&thread).filter(|rename| now < rename.until) else { return false };
        rename.is_repeated |= rename.ino == ino;
        rename.is_repeated && rename.ino != ino
    }

    /// The kernel has resolved both paths of this thread's rename.
    pub(super) fn resolved(&self, thread: u32) {
        self.refused.lock().remove(&thread);
    }

    fn expect_retry(&self, thread: u32, work: Overdue, dir: Ino, now: u64) {
        let mut overdue = self.overdue.lock();
        overdue.retain(|_, (_, _, until)| now < *until);
        if overdue.len() < RETRIES_MAX {
            overdue.insert(thread, (work, dir, now.saturating_add(ns(RETRY_WITHIN))));
        }
    }

    /// Not if it needs the lock of a directory that the caller has `locked`.
    fn take_overdue(&self, thread: u32, locked: Option<Ino>, now: u64) -> Option<(Overdue, Ino)> {
        let mut overdue = self.overdue.lock();
        overdue.get(&thread).filter(|(_, dir, _)| Some(*dir) != locked)?;
        overdue.remove(&thread).filter(|(_, _, until)| now < *until).map(|(work, dir, _)| (work, dir))
    }
}

impl Vfs {
    /// The answer of a lookup, after the kernel has given up the inode's old name. `until`: the end of the validity of
    /// the attributes and of the name. 0 RPCs.
    pub(super) async fn give_name(
        &self,
        rq: &Request,
        attr: Attr,
        (parent, name): (Ino, &Name),
        until: (u64, u64),
    ) -> FsResult<EntryAnswer> {
        self.show_growth_before_query(&attr).await;
        if attr.kind == FileKind::Directory && !rq.by_handle {
            self.prepare_retry(rq, attr.ino, parent, name).await;
        }
        let is_only_name = rq.by_handle || self.retire_old_name(rq, &attr, parent, name).await?;
        if is_only_name {
            self.outwait_grace(attr.ino).await;
        }
        self.told(&attr, is_only_name.then_some((parent, name)));
        let now = self.now();
        self.strays.lost.found_by(rq.pid, attr.ino, now);
        let entry_ttl = if is_only_name { self.handovers.name_ttl(until.1, now) } else { Duration::ZERO };
        Ok(EntryAnswer { attr, attr_ttl: self.give_attr(attr.ino, until.0), entry_ttl })
    }

    pub(super) async fn outwait_grace(&self, ino: Ino) {
        if let Some(grace) = self.grace_left(ino) {
            sleep_until(Instant::now() + grace).await;
        }
    }

    /// For how long opens by a name that the file has lost may still arrive.
    pub(super) fn grace_left(&self, ino: Ino) -> Option<Duration> {
        self.strays.lost.grace_left(ino, self.now()).filter(|_| self.locks.kernel_now().is_some())
    }

    /// Takes the old name of a moved file from the kernel. False: that has to wait for the end of the call.
    async fn retire_old_name(&self, rq: &Request, attr: &Attr, parent: Ino, name: &Name) -> FsResult<bool> {
        let is_retry = self.moved.is_target_of_retry(rq.pid, attr.ino, self.now());
        let lost = self.lost_name(attr, parent, name).filter(|_| self.locks.kernel_now().is_some());
        let Some((old, until)) = lost else { return Ok(true) };
        let (dir, call) = (old.0, changes_names(rq.thread).await);
        // An earlier process may have refused this lookup already, and only a rename depends on the refusal.
        let is_retry = is_retry || (rq.resent && rq.thread != 0 && call.is_none());
        let may_refuse = call != Some(NameChange::Other) && !is_retry && !self.second_tries.has(rq.pid);
        let expiry = self.expire_name(attr.ino, old, false);
        if may_refuse && self.inodes.refuse_once(attr.ino) {
            if let Some(mut expiry) = expiry
                && timeout(EXPIRY_HEAD_START, &mut expiry).await.is_err()
            {
                self.moved.expect_retry(rq.pid, Overdue::Expiry(expiry), dir, self.now());
            }
            if call == Some(NameChange::Rename) {
                self.moved.refuse_rename(rq.pid, attr.ino, self.now());
            }
            self.names.drop_name(parent, name); // it may be the older one of the two
            return Err(FsError::Stale);
        }
        if call.is_some() {
            return Ok(false);
        }
        self.await_expiry(expiry, until).await;
        Ok(true)
    }

    /// Waits until the kernel has given up a name that is valid until then.
    pub(super) async fn await_expiry(&self, expiry: Option<JoinHandle<bool>>, until: u64) {
        let expired = async {
            if !matches!(OptionFuture::from(expiry).await, Some(Ok(true))) {
                std::future::pending::<()>().await;
            }
        };
        // Then the name has expired by itself.
        let _ = timeout(left(until, self.now()).min(VALIDITY_MAX) + KERNEL_TICKS, expired).await;
    }

    /// An item of a listing without its attributes, if they would give the kernel a second name of a moved inode, or
    /// extend an open file over stale pages.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))] // only the transport for Linux can leave them out
    pub(crate) fn withhold_if_moved(&self, dir: Ino, item: DirItem) -> DirItem {
        // A listing does not tell whether the kernel could move its entry: another thread may hold the rename lock.
        let is_directory = item.kind == FileKind::Directory && !matches!(&item.name[..], b"." | b"..");
        if (is_directory && self.moved.directories.outside(item.ino, dir).is_some())
            || self.grace_left(item.ino).is_some()
            || item.entry.is_some_and(|entry| self.exposes_padding(&entry.attr))
        {
            return DirItem { entry: None, ..item };
        }
        let lost = item.entry.and_then(|entry| self.lost_name(&entry.attr, dir, &Name::new(item.name.clone()).ok()?));
        let Some((old, _)) = lost else { return item };
        self.expire_name(item.ino, old, false);
        DirItem { entry: None, ..item }
    }

    /// Another name of a file with one link that the kernel may still trust, and until when. The caches forget it.
    fn lost_name(&self, attr: &Attr, parent: Ino, name: &Name) -> Option<((Ino, Name), u64)> {
        if attr.kind != FileKind::Regular || attr.nlink != 1 || self.settings.entry_validity.is_zero() {
            return None;
        }
        let now = self.resolved_since().saturating_sub(ns(KERNEL_TICKS));
        let (old, until) = self.inodes.other_name(attr.ino, (parent, name), now)?;
        self.names.drop_name(old.0, &old.1);
        self.strays.lost.note(None, attr.ino, old.clone(), self.now());
        self.expire(attr.ino); // it may have got another link
        Some((old, until))
    }

    /// Has the kernel look a file's old name up again. Opens are checked against that name until then if `forgets`, and
    /// else until the kernel gets another one. None: this mount cannot do that.
    pub(super) fn expire_name(&self, ino: Ino, old: (Ino, Name), forgets: bool) -> Option<JoinHandle<bool>> {
        let kernel = self.locks.kernel_now().filter(|kernel| kernel.expires_names())?;
        let (inodes, began) = (self.inodes.clone(), self.entry_until(self.now()));
        Some(self.moved.notify(async move {
            kernel.expire_name(old.0, old.1.clone()).await;
            inodes.name_expired(ino, &old, began, forgets);
        }))
    }

    /// At the lookup of a directory: does what an earlier lookup of the thread has left, and notes if this one has
    /// found the directory in another parent than the kernel's.
    async fn prepare_retry(&self, rq: &Request, ino: Ino, parent: Ino, name: &Name) {
        // The kernel checks an entry that it has without a lock.
        let locked = (self.moved.directories.at(parent, name) != Some(ino)).then_some(parent);
        let notified = match self.moved.take_overdue(rq.pid, locked, self.now()) {
            Some((Overdue::Expiry(expiry), _)) => Some(expiry),
            Some((Overdue::Entry(name), dir)) if self.moved.directories.at(dir, &name).is_none() => {
                let kernel = self.locks.kernel_now().filter(|_| !planted("keeps-moved-directories"));
                kernel.map(|kernel| self.moved.notify(async move { kernel.drop_name(dir, name).await }))
            }
            _ => None,
        };
        if let Some(notified) = notified {
            let _ = timeout(RETRY_WAIT, notified).await; // it goes on by itself
        }
        if let Some((dir, name)) = self.moved.directories.outside(ino, parent) {
            self.names.drop_name(dir, &name);
            self.moved.expect_retry(rq.pid, Overdue::Entry(name), dir, self.now());
        }
    }
}
