//! Opens that came by a name which the file has lost.
//!
//! OPEN names a file by number. The kernel got the number from a name, and trusts that name for its validity: by then
//! another mount may have replaced or removed the file, and what is written into it is lost. So the question to the
//! partition says by which name the kernel came, as far as that is known, and a file without any name opens only for a
//! process that surely means the file itself: /proc/self/fd/N of a file that is open here.
//!
//! Both look alike at first, and both are answered ESTALE. Linux then tries once more: a path is looked up again, name
//! by name, while a /proc link leads straight to the same OPEN. So the second OPEN of a thread that looked nothing up
//! since is by way of a /proc link. What the kernel opens for an ioctl it does not try again: the transport tells such
//! an OPEN by its flags.

use super::{Request, Vfs, handover::KERNEL_TICKS, lost_names::LostNames, ns, unexpected};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Hlc, Ino, Name,
    hooks::planted,
    ops::{Read, ReadReply},
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Threads remembered at most; when full, all are forgotten, and an open by way of /proc fails once more.
const STRAYS_MAX: usize = 4096;

/// Threads that were told to look again, and the file that they asked for.
#[derive(Default)]
pub(super) struct Strays {
    /// Spares lookups the lock while there are none.
    some: AtomicBool,
    threads: Mutex<HashMap<u32, Ino>>,
    pub(super) lost: LostNames,
    /// Names that this mount is unlinking or renaming. The kernel allows one such call in a directory.
    removing: Mutex<Vec<(Ino, Name)>>,
    removal_ended: Notify,
}

/// See [`Strays::removing`].
pub(super) struct OwnRemoval<'a>(&'a Strays, (Ino, Name));

impl Drop for OwnRemoval<'_> {
    fn drop(&mut self) {
        self.0.removing.lock().retain(|name| *name != self.1);
        self.0.removal_ended.notify_waiters();
    }
}

impl Strays {
    /// This mount is removing a name until the result is dropped.
    pub(super) fn removing(&self, dir: Ino, name: &Name) -> OwnRemoval<'_> {
        self.removing.lock().push((dir, name.clone()));
        OwnRemoval(self, (dir, name.clone()))
    }
    /// Waits until it is not removing this one.
    pub(super) async fn await_removal(&self, name: &(Ino, Name)) {
        loop {
            let ended = self.removal_ended.notified();
            if !self.removing.lock().contains(name) {
                return;
            }
            ended.await;
        }
    }
    fn add(&self, thread: u32, ino: Ino) {
        let mut threads = self.threads.lock();
        if threads.len() >= STRAYS_MAX {
            threads.clear();
        }
        threads.insert(thread, ino);
        self.some.store(true, Ordering::Release);
    }
    /// The thread looks a name up: it follows a path.
    pub(crate) fn looked_up(&self, thread: u32) {
        if self.some.load(Ordering::Acquire) {
            self.take(thread);
        }
    }
    fn has(&self, thread: u32, ino: Ino) -> bool {
        self.some.load(Ordering::Acquire) && self.threads.lock().get(&thread) == Some(&ino)
    }
    fn take(&self, thread: u32) -> Option<Ino> {
        let mut threads = self.threads.lock();
        let ino = threads.remove(&thread);
        self.some.store(!threads.is_empty(), Ordering::Release);
        ino
    }
}

impl Vfs {
    /// The name by which the kernel has come to a file that it opens, as far as that is known. Of several links,
    /// the one that it trusts. `is_first`: the call is known to be no retry.
    pub(super) async fn way_to(&self, rq: &Request, ino: Ino, is_first: bool) -> Option<(Ino, Name)> {
        let is_by_descriptor = rq.is_by_descriptor() && self.open.has_handle(ino);
        if rq.by_handle || is_by_descriptor {
            return None;
        }
        let (lost, now) = (&self.strays.lost, self.now());
        match self.inodes.name(ino) {
            // During the grace an open may have come by the lost name, and lookups of other names wait.
            Some(given) if lost.name(ino, now).as_ref() != Some(&given) && self.grace_left(ino).is_none() => {
                Some(given)
            }
            _ if self.strays.has(rq.pid, ino) => None,
            _ if is_first => lost.name(ino, now),
            _ => lost.way_of(rq.pid, ino, self.open.has_handle(ino), now).await,
        }
    }

    /// Opens an inode at its partition. NotFound unless it has this name. If another partition has the directory, a
    /// lookup goes there at the same time.
    pub(super) async fn open_named(
        &self,
        ino: Ino,
        write: bool,
        name: Option<&(Ino, Name)>,
        beyond: Option<Hlc>,
    ) -> FsResult<ReadReply> {
        let open = self.meta.read(Read::Open { ino, write, name: name.cloned(), beyond });
        // With exact names the kernel has looked the name up during this call.
        let reply = match name.filter(|(dir, _)| !self.settings.exact_names && !self.meta.shares_partition(*dir, ino)) {
            None => open.await,
            Some(name) => {
                let (reply, leads) = futures::join!(open, self.leads_to(name, ino));
                if leads? || planted("unchecked-names") { reply } else { Err(FsError::NotFound) }
            }
        };
        if matches!(reply, Err(FsError::NotFound))
            && let Some(name) = name
            && self.is_removed_here(ino, name).await
        {
            return self.meta.read(Read::Open { ino, write, name: None, beyond }).await;
        }
        reply
    }

    /// Whether the inode has this name now. 1 RPC.
    pub(super) async fn leads_to(&self, (parent, name): &(Ino, Name), ino: Ino) -> FsResult<bool> {
        match self.meta.read(Read::Lookup { parent: *parent, name: name.clone(), lease: false }).await {
            Ok(ReadReply::Entry { entry, .. }) => Ok(entry.is_some_and(|(found, _)| found == ino)),
            Ok(_) => Err(unexpected("lookup")),
            Err(FsError::NotFound) => Ok(false),
            Err(e) => Err(e),
        }
    }

    /// For other calls than open: Stale if the kernel came by a name that the file has lost. 1 RPC.
    pub(super) async fn check_name_of(&self, rq: &Request, ino: Ino, is_first: bool) -> FsResult<()> {
        self.check_way(rq, ino, self.way_to(rq, ino, is_first).await).await
    }

    /// [`Vfs::check_name_of`] for truncate(2). Truncations queue for the inode's lock in the kernel, so one may come by
    /// a lost name long after the grace.
    pub(super) async fn check_truncation(&self, rq: &Request, ino: Ino) -> FsResult<()> {
        let lost = self.strays.lost.name_for(rq.pid, ino, self.now());
        let is_by_path = !rq.by_handle && !rq.is_by_descriptor() && !self.strays.has(rq.pid, ino);
        self.check_way(rq, ino, lost.filter(|_| is_by_path)).await?;
        self.check_name_of(rq, ino, false).await
    }

    async fn check_way(&self, rq: &Request, ino: Ino, way: Option<(Ino, Name)>) -> FsResult<()> {
        match way.filter(|_| !rq.resent && !self.settings.exact_names) {
            Some(name) if !self.leads_to(&name, ino).await? && !self.is_removed_here(ino, &name).await => {
                self.stray(rq, ino, Some(name));
                Err(FsError::Stale)
            }
            _ => Ok(()),
        }
    }

    /// [`Vfs::check_name_of`] for the source of a link. Its retry is known by the `target`, and is not checked: it has
    /// resolved its path again or comes by way of /proc, and there is no third try.
    pub(super) async fn check_link(&self, rq: &Request, ino: Ino, target: (Ino, Name)) -> FsResult<()> {
        let link = (rq.pid, target);
        let is_unnamed = self.inodes.newest(ino).is_some_and(|attr| attr.kind != FileKind::Regular);
        // Thread 0 stands for many. The retry of a path would have found another file, or another name of this one.
        let may_be_other =
            rq.pid == 0 && !self.open.has_handle(ino) && self.strays.lost.name(ino, self.now()).is_some();
        if (!may_be_other && self.strays.lost.take_link(&link, self.now())) || is_unnamed {
            return Ok(());
        }
        self.check_name_of(rq, ino, true).await.inspect_err(|_| self.strays.lost.expect_link(ino, link))
    }

    /// The answer to GETATTR. While the kernel trusts a name of a file that another mount has replaced, it must not
    /// learn that the file has no link: it would fail a link of that name by itself.
    pub(super) fn keep_linked(&self, attr: Attr, ttl: Duration) -> (Attr, Duration) {
        let now = self.now().saturating_sub(ns(KERNEL_TICKS));
        let trusted = (attr.nlink == 0).then(|| self.inodes.trusted_name(attr.ino, now)).flatten();
        let Some(name) = trusted.filter(|_| self.locks.kernel_now().is_some()) else { return (attr, ttl) };
        if self.open.is_open(attr.ino) {
            self.expire_name(attr.ino, name, false); // fstat must tell the truth
            return (attr, ttl);
        }
        (Attr { nlink: 1, ..attr }, Duration::ZERO)
    }

    /// What an open found, unless it came by a name that leads elsewhere by now.
    pub(super) fn arrived(
        &self,
        rq: &Request,
        attr: FsResult<Attr>,
        ino: Ino,
        name: Option<(Ino, Name)>,
    ) -> FsResult<Attr> {
        match attr {
            Ok(attr) if attr.nlink > 0 || attr.kind != FileKind::Regular || self.means_the_file(rq, ino) => Ok(attr),
            Ok(_) | Err(FsError::NotFound) => {
                self.stray(rq, ino, name);
                Err(FsError::Stale)
            }
            Err(e) => Err(e),
        }
    }

    /// Whether a file without a name is opened by way of a descriptor of this mount. Processes that the kernel cannot
    /// number are believed.
    fn means_the_file(&self, rq: &Request, ino: Ino) -> bool {
        self.open.has_handle(ino) && (rq.is_by_descriptor() || rq.pid == 0 || self.strays.take(rq.pid) == Some(ino))
    }

    /// Forgets the name, which would only lead the kernel's second lookup back here, and remembers the thread.
    fn stray(&self, rq: &Request, ino: Ino, name: Option<(Ino, Name)>) {
        if let Some((parent, name)) = &name {
            self.names.drop_name(*parent, name);
            self.strays.lost.note(Some(rq.pid), ino, (*parent, name.clone()), self.now());
        }
        // Other threads may come by that name until the kernel has given it up.
        let is_named = name.is_some();
        let is_expiring = name.and_then(|name| self.expire_name(ino, name, true)).is_some();
        if !is_expiring {
            self.inodes.set_name(ino, None);
        }
        self.expire(ino);
        if rq.pid != 0 && (is_named || self.open.has_handle(ino)) {
            self.strays.add(rq.pid, ino);
        }
    }
}
