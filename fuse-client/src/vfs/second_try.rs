//! The second try of an open, whose first one came by a name that another mount has given to another file.
//!
//! After ESTALE Linux looks the name up and opens once more, and the application gets a second ESTALE. A file that
//! other mounts replace all the time may be gone again between these two requests. So the client opens the file at its
//! partition already during that lookup, which it can repeat, and holds it until the kernel's OPEN. The application
//! then gets the file that had the name at some moment of its call, as on a local file system.
//!
//! No OPEN may follow, and a later call of the thread must not get what was held for this one. So the kernel may not
//! keep the answer to such a lookup, and each further lookup has the partition check the name again.
//!
//! Cost: 1 RPC more for each lookup of a second try (Linux makes two), and a look
//! at one flag for other lookups and opens.

use super::{EntryAnswer, Lookup, Request, Vfs, handle::OpenTable};
use bytes::Bytes;
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, Name,
    ops::{Read, ReadReply},
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;

/// Second tries at a time. Further ones hold nothing, and may get ESTALE.
const SECOND_TRIES_MAX: usize = 4096;
/// No OPEN follows when the kernel refuses the access or the application is killed: the client lets go after so long.
const SECOND_TRY_MAX: Duration = Duration::from_secs(10);
/// Files under one name that a lookup tries to hold, one after the other.
const HOLDS_MAX: usize = 8;

/// A file that counts as open here, until this is dropped.
pub(super) struct HeldFile {
    open: Arc<OpenTable>,
    pub(super) ino: Ino,
}

impl HeldFile {
    fn new(open: &Arc<OpenTable>, ino: Ino) -> HeldFile {
        open.opening(ino);
        HeldFile { open: open.clone(), ino }
    }
}

impl Drop for HeldFile {
    fn drop(&mut self) {
        self.open.abandon(self.ino);
    }
}

/// From an ESTALE to the next OPEN of the thread.
pub(super) struct SecondTry {
    /// What its last lookup has found.
    held: Option<HeldFile>,
    /// Access mode of the first try.
    access: i32,
    /// A lookup has found no file.
    missed: bool,
    _expiry: AbortOnDropHandle<()>,
}

impl SecondTry {
    /// Whether an open with these flags is this second try, of the file that is held for it.
    pub(super) fn holds(&self, ino: Ino, flags: i32) -> bool {
        self.access == flags & libc::O_ACCMODE && self.held.as_ref().is_some_and(|held| held.ino == ino)
    }
}

/// Second tries by thread.
pub(super) struct SecondTries {
    /// Spares lookups and opens the lock while there are none.
    some: AtomicBool,
    threads: Mutex<HashMap<u32, SecondTry>>,
    runtime: Handle,
}

impl SecondTries {
    /// Must be called inside a tokio runtime.
    pub(super) fn new() -> Arc<SecondTries> {
        Arc::new(SecondTries { some: AtomicBool::new(false), threads: Mutex::default(), runtime: Handle::current() })
    }

    /// The client answers the first open of this thread with ESTALE.
    /// Threads that the kernel cannot number get no second try: one of them would take what is held for another.
    pub(super) fn begin(self: &Arc<Self>, rq: &Request, flags: i32) {
        let (thread, mut threads) = (rq.pid, self.threads.lock());
        if thread == 0 || rq.is_by_descriptor() || threads.len() >= SECOND_TRIES_MAX {
            return;
        }
        let tries = Arc::downgrade(self);
        let expiry = self.runtime.spawn(async move {
            sleep_until(Instant::now() + SECOND_TRY_MAX).await;
            drop(tries.upgrade().and_then(|tries| tries.end(thread)));
        });
        let access = flags & libc::O_ACCMODE;
        threads
            .insert(thread, SecondTry { held: None, access, missed: false, _expiry: AbortOnDropHandle::new(expiry) });
        self.some.store(true, Ordering::Release);
    }

    /// Takes the second try of a thread, if it has one.
    pub(super) fn end(&self, thread: u32) -> Option<SecondTry> {
        if !self.some.load(Ordering::Acquire) {
            return None;
        }
        let mut threads = self.threads.lock();
        let ended = threads.remove(&thread);
        self.some.store(!threads.is_empty(), Ordering::Release);
        ended
    }

    pub(super) fn has(&self, thread: u32) -> bool {
        self.some.load(Ordering::Acquire) && self.threads.lock().contains_key(&thread)
    }

    /// A lookup has found no file. After the first of Linux's two, the other may still find a new one.
    fn miss(&self, thread: u32) {
        let is_last = |second: &mut SecondTry| {
            second.held = None;
            std::mem::replace(&mut second.missed, true)
        };
        if self.has(thread) && self.threads.lock().get_mut(&thread).is_some_and(is_last) {
            drop(self.end(thread)); // no OPEN follows
        }
    }

    fn hold(&self, thread: u32, file: HeldFile) {
        if let Some(second) = self.threads.lock().get_mut(&thread) {
            second.held = Some(file);
        }
    }
}

impl Vfs {
    /// Has the directory's leader find and open what has a name now: no round trip of this client lies between the
    /// two. 1 RPC. None: the name is absent, or the leader cannot do that.
    pub(super) async fn open_entry(
        &self,
        rq: &Request,
        parent: Ino,
        name: &Name,
    ) -> FsResult<Option<(EntryAnswer, HeldFile)>> {
        let (unknown, sent) = (self.open.creating(), self.now());
        self.miss();
        let open = Read::Open { ino: parent, write: false, name: Some((parent, name.clone())), beyond: None };
        let attr = match self.meta.read(open).await {
            Ok(ReadReply::Attr(attr)) => attr,
            Ok(_) | Err(FsError::NotFound) => return Ok(None),
            Err(e) => return Err(e),
        };
        let file = HeldFile::new(&self.open, attr.ino);
        drop(unknown);
        let entry =
            self.give_fresh_name(rq, self.learn_attr(&attr, sent), (parent, name), (self.attr_until(sent), 0)).await?;
        Ok(Some((entry, file)))
    }

    /// Looks a name up, and holds its file if the thread is in its second try.
    pub(super) async fn lookup_and_hold(&self, rq: &Request, parent: Ino, name: Bytes) -> FsResult<Lookup> {
        for _ in 0..HOLDS_MAX {
            let found = self.lookup_here(rq, parent, name.clone()).await?;
            let Lookup::Found(mut entry) = found else {
                self.second_tries.miss(rq.pid);
                self.strays.lost.missed(rq.pid, parent, &name, self.now());
                return Ok(found);
            };
            let ino = entry.attr.ino;
            if entry.attr.kind != FileKind::Regular || !self.second_tries.has(rq.pid) {
                return Ok(Lookup::Found(entry));
            }
            let (file, name, sent) = (HeldFile::new(&self.open, ino), Name::new(name.clone())?, self.now());
            self.miss();
            match self.open_named(ino, false, Some(&(parent, name.clone())), None).await {
                Ok(ReadReply::Attr(attr)) if attr.nlink > 0 => self.second_tries.hold(rq.pid, file),
                Ok(_) | Err(FsError::NotFound) => {
                    self.names.drop_name(parent, &name);
                    self.expire(ino);
                    let Some((entry, file)) = self.open_entry(rq, parent, &name).await? else { continue };
                    self.second_tries.hold(rq.pid, file);
                    return Ok(Lookup::Found(entry));
                }
                Err(_) => drop(self.second_tries.end(rq.pid)), // the OPEN meets the same error
            }
            let waited = Duration::from_nanos(self.now().saturating_sub(sent));
            entry.attr_ttl = entry.attr_ttl.saturating_sub(waited);
            entry.entry_ttl = Duration::ZERO;
            return Ok(Lookup::Found(entry));
        }
        self.lookup_here(rq, parent, name).await
    }
}
