//! flock(2) and fcntl(2) locks across clients (`docs/design/metadata.md`, PROTOCOL 10-18, 38).
//!
//! The partition decides. The client waits for its turn, retries, and remembers which owners may hold a lock, so that a
//! close without locks costs nothing. Every attempt is a task of its own: it ends with a definite answer even when the
//! request that asked has gone, and then takes back a lock that it was granted. Attempts of one owner on one inode go
//! one after the other.

mod closing;
mod listener;
mod ranges;

use super::{
    Request, Vfs,
    handle::OpenTable,
    lock_handles::HandleOwners,
    lock_waits::{Bells, GivingUp, WaitProof, question, unless_interrupted},
    unexpected,
};
use crate::{Meta, meta::Settle};
use async_trait::async_trait;
use fusefs_data_path::{DataPath, Deadline};
use fusefs_types::{
    Attr, FsError, FsResult, Ino, Name, SessionId,
    lock::{HeldLock, LOCK_END, LockAsk, LockHolder, LockOp, LockOwner, LockSpace, SetLock},
    ops::{Read, ReadReply, Write, WriteReply},
};
pub(super) use listener::Listener;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashSet},
    num::NonZeroU64,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{oneshot, watch},
    time::Instant,
};

/// First and longest pause of a waiter between its own questions. The partition tells it when its turn has come; the
/// questions keep its place, and are for events that got lost.
const POLL_FIRST: Duration = Duration::from_millis(200);
const POLL_MOST: Duration = Duration::from_secs(1);
/// How long the client tries to tell that a call has given up. Later its place has lapsed.
const LEAVE: Duration = Duration::from_secs(3);
/// How long an interrupted request waits for the answer of an attempt that is on its way.
const INTERRUPT_GRACE: Duration = Duration::from_secs(1);
/// How long the first grants after a resume wait for [`Vfs::set_kernel_caches`]: the kernel's pages are older than this
/// process.
const KERNEL_WAIT: Duration = Duration::from_secs(1);
/// Pause before the client tries again to commit the data of a closed, locked file.
const RETRY: Duration = Duration::from_secs(1);
/// After a resume: inodes remembered at most whose locks the partition has listed. When full, all are forgotten and
/// asked about again.
const ASKED_MAX: usize = 1 << 16;

/// A lock as the kernel describes it (`fuse_file_lock` with its owner).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VfsLock {
    /// The kernel's number: of the process' file table for fcntl, of the open file for flock.
    pub owner: u64,
    /// First byte.
    pub start: u64,
    /// Last byte, inclusive; everything from `i64::MAX` on means "to the end".
    pub end: u64,
    /// Type.
    pub op: LockOp,
    /// Process in the kernel connection's pid namespace; 0 for a holder elsewhere.
    pub pid: u32,
}

/// The kernel's caches of this mount, as far as a lock must reach them.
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
    /// Ends the validity of a name, if that can be done. Waits for the directory's lock, which a request may hold.
    async fn expire_name(&self, _dir: Ino, _name: Name) {}
    /// Whether [`KernelCaches::expire_name`] has an effect.
    fn expires_names(&self) -> bool {
        false
    }
    /// Drops a name, and all that is cached or mounted below it. Waits for the directory's lock, too.
    async fn drop_name(&self, _dir: Ino, _name: Name) {}
}

/// One owner on one inode.
#[derive(Default)]
struct Owner {
    turn: tokio::sync::Mutex<()>,
    /// It holds a lock, or this is not certain.
    may_hold: AtomicBool,
    /// One of its locks is exclusive, or was.
    exclusive: AtomicBool,
    origin: Mutex<closing::LockOrigin>,
    /// The bytes that it may have locked. Incomplete after a resume, until [`Locks::learn`] has run.
    ranges: Mutex<ranges::LockedRanges>,
}

impl Owner {
    fn holds(&self) -> bool {
        self.may_hold.load(Ordering::Acquire)
    }
    fn set(&self, holds: bool) {
        self.may_hold.store(holds, Ordering::Release);
        if !holds {
            self.exclusive.store(false, Ordering::Release);
            *self.ranges.lock() = Default::default();
        }
    }
    fn set_exclusive(&self) {
        self.exclusive.store(true, Ordering::Release);
    }
}

#[derive(Default)]
struct LockOwners {
    owners: BTreeMap<(Ino, LockOwner), Arc<Owner>>,
    /// Some after a resume: the inodes whose locks are known again.
    asked: Option<HashSet<Ino>>,
}

/// What this mount knows of its locks.
pub(super) struct Locks {
    meta: Arc<dyn Meta>,
    data: Arc<DataPath>,
    session: SessionId,
    runtime: Handle,
    /// How long the end of an owner's locks may hold a close up.
    patience: Duration,
    state: Mutex<LockOwners>,
    /// Owners of fcntl locks by the handle that they locked through.
    handles: Mutex<HandleOwners>,
    open: Arc<OpenTable>,
    pub(super) bells: Bells,
    kernel: watch::Sender<Option<Arc<dyn KernelCaches>>>,
    resumed: bool,
}

fn all_of(ino: Ino, owner: LockOwner) -> SetLock {
    SetLock { ino, owner, start: 0, end: LOCK_END, op: LockOp::Unlock, pid: 0, wait: false }
}

impl Locks {
    /// Must be called inside a tokio runtime. `resumed`: an earlier process of this session may have left locks.
    pub fn new(
        (meta, data): (Arc<dyn Meta>, Arc<DataPath>),
        handles: HandleOwners,
        session: SessionId,
        patience: Duration,
        resumed: bool,
    ) -> Arc<Locks> {
        let asked = resumed.then(HashSet::new);
        Arc::new(Locks {
            meta,
            data,
            session,
            runtime: Handle::current(),
            patience,
            state: Mutex::new(LockOwners { asked, ..LockOwners::default() }),
            open: handles.open.clone(),
            handles: Mutex::new(handles),
            bells: Bells::default(),
            kernel: watch::Sender::new(None),
            resumed,
        })
    }

    fn owner(&self, key: (Ino, LockOwner)) -> Arc<Owner> {
        self.state.lock().owners.entry(key).or_default().clone()
    }

    /// Forgets an owner that holds nothing and has no other attempt under way.
    fn settle(&self, key: (Ino, LockOwner), owner: Arc<Owner>) {
        let mut s = self.state.lock();
        // The references of the table and of this call.
        if !owner.holds() && Arc::strong_count(&owner) == 2 {
            s.owners.remove(&key);
            let mut behind = s.owners.range((key.0, LockOwner { space: LockSpace::Posix, id: 0 })..);
            let is_last = behind.next().is_none_or(|((ino, _), _)| *ino != key.0);
            if is_last && s.asked.as_ref().is_none_or(|asked| asked.contains(&key.0)) {
                self.open.note_lock(key.0, None);
            }
        }
    }

    /// The owner as partitions name it, if it may have a lock for which others wait.
    pub(super) fn may_be_awaited(&self, owner: LockOwner) -> Option<LockHolder> {
        let s = self.state.lock();
        let holds = s.asked.is_some() || s.owners.iter().any(|((_, other), state)| *other == owner && state.holds());
        holds.then_some((self.session, owner))
    }

    /// A process closes the inode. None: it has no locks there.
    pub(super) fn closes(&self, ino: Ino, owner: u64) -> Option<GivingUp> {
        let owner = LockOwner { space: LockSpace::Posix, id: owner };
        (!self.surely_none(ino, owner)).then(|| self.bells.gives(owner))
    }

    /// Ends locks of an owner.
    async fn give_up(&self, x: SetLock) -> FsResult<WriteReply> {
        let giving = self.bells.gives(x.owner);
        let result = self.meta.write_internal(Write::SetLock(x)).await;
        if matches!(result, Err(e) if e.is_retryable()) {
            giving.in_doubt();
        }
        result
    }

    /// All owners in the table that hold or may hold a lock on the inode.
    fn all_owners(&self, ino: Ino) -> Vec<LockOwner> {
        let first = LockOwner { space: LockSpace::Posix, id: 0 };
        let s = self.state.lock();
        s.owners.range((ino, first)..).map(|(key, _)| *key).take_while(|k| k.0 == ino).map(|k| k.1).collect()
    }

    /// Whether everything that this session holds on the inode is in the table.
    fn known(&self, ino: Ino) -> bool {
        self.state.lock().asked.as_ref().is_none_or(|asked| asked.contains(&ino))
    }

    /// Whether the owner surely has no lock and no attempt under way.
    fn surely_none(&self, ino: Ino, owner: LockOwner) -> bool {
        self.known(ino) && !self.state.lock().owners.contains_key(&(ino, owner))
    }

    /// Whether the owner may have stored something into a mapping that the next owner of its lock must see.
    fn may_have_stored(&self, ino: Ino, owner: LockOwner) -> bool {
        let exclusive = |o: &Arc<Owner>| o.exclusive.load(Ordering::Acquire);
        !self.known(ino) || self.state.lock().owners.get(&(ino, owner)).is_some_and(exclusive)
    }

    /// After a resume: learns what this session holds on the inode. 1 RPC, once per inode.
    async fn learn(&self, ino: Ino) -> FsResult<()> {
        if self.known(ino) {
            return Ok(());
        }
        let held = match self.meta.read(Read::ListLocks { ino }).await {
            Ok(ReadReply::Locks(held)) => held,
            // No inode, no locks.
            Err(FsError::NotFound) => Vec::new(),
            Ok(_) => return Err(unexpected("listlocks")),
            Err(e) => return Err(e),
        };
        let mut s = self.state.lock();
        for lock in held.iter().filter(|l| l.session == self.session) {
            let owner = s.owners.entry((ino, lock.owner)).or_default();
            owner.set(true);
            owner.ranges.lock().add(lock.start, lock.end);
            if lock.write {
                owner.set_exclusive();
            }
        }
        if let Some(asked) = &mut s.asked {
            if asked.len() >= ASKED_MAX {
                asked.clear();
            }
            asked.insert(ino);
        }
        Ok(())
    }

    /// Makes one attempt and ends it even when the receiver is gone. A lock that is granted then is taken back.
    fn send(self: &Arc<Self>, x: SetLock) -> oneshot::Receiver<FsResult<WriteReply>> {
        let (answer, receiver) = oneshot::channel();
        let key = (x.ino, x.owner);
        // The owner is in the table before the task runs: a close that comes now waits for its turn behind this
        // attempt.
        let (locks, owner) = (self.clone(), self.owner(key));
        self.runtime.spawn(async move {
            let turn = owner.turn.lock().await;
            // If the receiver has gone already, the lock is not asked for; an unlock is done all the same.
            if x.op == LockOp::Unlock || !answer.is_closed() {
                let is_known = locks.known(x.ino);
                let fresh = is_known && !owner.holds();
                owner.set(owner.holds() || x.op != LockOp::Unlock);
                if x.op == LockOp::Write {
                    owner.set_exclusive();
                }
                let gives = x.op == LockOp::Unlock || (x.op == LockOp::Read && !fresh);
                let result = if gives {
                    locks.give_up(x.clone()).await
                } else {
                    locks.meta.write_internal(Write::SetLock(x.clone())).await
                };
                let holds_none = owner.ranges.lock().record(&x, &result);
                let lost = match &result {
                    Ok(WriteReply::LockBlocked(_)) => fresh || (x.wait && x.owner.space == LockSpace::Flock),
                    Ok(_) => ranges::whole(&x) || (is_known && holds_none),
                    // The partition has refused for good; with other errors the outcome is not known.
                    Err(e) => fresh && e.code() < 1000,
                };
                if lost {
                    owner.set(false);
                }
                let granted = matches!(result, Ok(WriteReply::Locked { .. })) && x.op != LockOp::Unlock;
                // An owner that had locks before keeps what it got until it closes: taking a range back could take
                // more than this attempt gave.
                if answer.send(result).is_err() && granted && fresh {
                    let undone = locks.give_up(all_of(x.ino, x.owner)).await;
                    owner.set(undone.is_err());
                }
            }
            drop(turn);
            locks.settle(key, owner);
        });
        receiver
    }

    /// The owner closed: releases all its locks on the inode, after the inode's dirty data is committed. Resolves then,
    /// and goes on by itself if the receiver is dropped. Until then no other owner gets the lock, and another process
    /// to which the kernel gives the same owner number waits for its turn.
    fn release(self: &Arc<Self>, ino: Ino, key: LockOwner) -> oneshot::Receiver<FsResult<()>> {
        let (answer, receiver) = oneshot::channel();
        let (owner, weak, giving) = (self.owner((ino, key)), Arc::downgrade(self), self.bells.gives(key));
        self.runtime.spawn(async move {
            let turn = owner.turn.lock().await;
            let result = loop {
                // The file system itself may end meanwhile; its session does then, and the locks with it.
                let Some(locks) = weak.upgrade() else { return };
                match locks.release_now(ino, key, &owner).await {
                    Err(e) if e != FsError::Stale && e != FsError::NotFound => {
                        tracing::debug!(
                            %ino,
                            error = %e,
                            "locks of a closed file are kept until its data is committed"
                        );
                    }
                    other => break other,
                }
                drop(locks);
                tokio::time::sleep_until(Instant::now() + RETRY).await;
            };
            drop((giving, turn));
            if let Some(locks) = weak.upgrade() {
                locks.settle((ino, key), owner);
            }
            let _ = answer.send(result);
        });
        receiver
    }

    async fn release_now(&self, ino: Ino, key: LockOwner, owner: &Owner) -> FsResult<()> {
        self.learn(ino).await?;
        if !owner.holds() {
            return Ok(());
        }
        self.commit(ino).await?;
        let done = self.meta.write_internal(Write::SetLock(all_of(ino, key))).await;
        if matches!(done, Ok(_) | Err(FsError::NotFound | FsError::Stale)) {
            owner.set(false);
        }
        done.map(drop)
    }

    /// The way to the kernel's caches, if there is one.
    pub async fn kernel(&self) -> Option<Arc<dyn KernelCaches>> {
        let mut known = self.kernel.subscribe();
        if self.resumed {
            // The kernel sends requests again before the transport is set up completely.
            let _ = tokio::time::timeout(KERNEL_WAIT, known.wait_for(Option::is_some)).await;
        }
        let kernel = known.borrow();
        kernel.clone()
    }

    /// Has the kernel drop its pages of a file, in a task of its own: the kernel may be waiting for the answer that the
    /// caller is about to give (PROTOCOL 45).
    pub fn drop_pages(self: &Arc<Self>, ino: Ino) {
        let locks = self.clone();
        self.runtime.spawn(async move {
            if let Some(kernel) = locks.kernel().await {
                kernel.inval_inode(ino).await;
            }
        });
    }

    /// The way to the kernel's caches, if there is one yet.
    pub(super) fn kernel_now(&self) -> Option<Arc<dyn KernelCaches>> {
        self.kernel.borrow().clone()
    }

    /// PROTOCOL 38: the next owner of the lock must see what was written under it, and every change of names.
    async fn commit(&self, ino: Ino) -> FsResult<()> {
        self.data.fsync(ino).await?;
        let _ = self.meta.settle(None, Settle::Sync).await; // a loss is reported at the inodes that it concerns
        Ok(())
    }
}

fn space(flock: bool) -> LockSpace {
    if flock { LockSpace::Flock } else { LockSpace::Posix }
}

impl Vfs {
    /// Sets the way to the kernel's caches: when a lock shows that the kernel's pages are old, they are dropped.
    /// Without it only the client's own caches are.
    pub fn set_kernel_caches(&self, caches: Arc<dyn KernelCaches>) {
        self.locks.kernel.send_replace(Some(caches));
    }

    /// F_GETLK: a lock that would be in the way of `lock`, None if it would be granted. 1 RPC.
    pub async fn getlk(&self, rq: &Request, ino: Ino, _fh: u64, lock: VfsLock) -> FsResult<Option<VfsLock>> {
        let owner = LockOwner { space: space(rq.lock.flock), id: lock.owner };
        let (start, end) = (lock.start, lock.end.min(LOCK_END));
        unless_interrupted(rq, async {
            self.gate().await?;
            let read = Read::GetLock { ino, owner, start, end, write: lock.op == LockOp::Write, ask: LockAsk::Once };
            match self.meta.read(read).await? {
                ReadReply::Lock { held, .. } => Ok(held.map(|h| self.shown(&h))),
                _ => Err(unexpected("getlock")),
            }
        })
        .await
    }

    fn shown(&self, held: &HeldLock) -> VfsLock {
        // Another machine's process numbers mean something else here.
        let pid = if held.session == self.locks.session { held.pid } else { 0 };
        let op = if held.write { LockOp::Write } else { LockOp::Read };
        VfsLock { owner: held.owner.id, start: held.start, end: held.end, op, pid }
    }

    /// flock(2), F_SETLK (`wait`: F_SETLKW): sets, converts or removes. 1 RPC when granted at once; removing what is
    /// not held 0.
    ///
    /// Removing and downgrading commit the inode's dirty data first, stores into mappings included. When the file
    /// changed since this mount last looked, its cached attributes, extents and kernel pages are dropped before the
    /// lock is granted (PROTOCOL 38). Errors: WouldBlock (without `wait`), Interrupted (nothing was granted), Deadlock,
    /// NoLocks, Stale, those of fsync.
    pub async fn setlk(&self, rq: &Request, ino: Ino, fh: u64, lock: VfsLock, flock: bool, wait: bool) -> FsResult<()> {
        self.data.write_ended(ino, Some(fh));
        self.withdraw(rq);
        let owner = LockOwner { space: space(flock), id: lock.owner };
        let end = lock.end.min(LOCK_END);
        let x = SetLock { ino, owner, start: lock.start, end, op: lock.op, pid: lock.pid, wait };
        if x.op == LockOp::Unlock && self.locks.surely_none(ino, owner) {
            return Ok(());
        }
        if x.op != LockOp::Unlock && !flock {
            self.locks.handles.lock().locks(ino, fh, lock.owner);
        }
        let giving = unless_interrupted(rq, async {
            self.gate().await?;
            // Taking a first shared lock gives nothing up.
            if x.op == LockOp::Write || (x.op == LockOp::Read && self.locks.surely_none(ino, owner)) {
                return Ok(None);
            }
            let giving = self.locks.bells.gives(owner);
            if self.locks.may_have_stored(ino, owner) {
                self.write_mapped_back(ino).await;
            }
            self.locks.commit(ino).await.map(|()| Some(giving))
        })
        .await?;
        // A call that waits for a shared lock may wait for ever, and has to prove that.
        let giving = giving.filter(|_| x.op == LockOp::Unlock);
        let sent = self.now();
        let result = self.lock_loop(rq, &x).await;
        drop(giving);
        if x.wait && matches!(result, Err(FsError::Interrupted | FsError::Deadlock)) {
            let (locks, read) = (self.locks.clone(), question(&x, LockAsk::Leaves));
            self.locks.runtime.spawn(async move {
                // A call that the kernel begins again keeps its place: signals that come often must not starve it.
                if !locks.bells.waits_again(ino, owner).await {
                    let _ = tokio::time::timeout(LEAVE, locks.meta.read(read)).await; // then its place lapses
                }
            });
        }
        let (attr, quiet) = result?;
        if lock.op != LockOp::Unlock {
            self.open.note_lock(ino, Some(fh));
            self.locks.note_origin(ino, owner, fh, lock.pid);
            self.take_over_lock(ino, quiet).await;
            self.granted(&attr, sent).await;
        }
        Ok(())
    }

    /// Attempts until the lock is granted, it is refused and the application does not want to wait, or an interrupt
    /// comes. Returns the inode, and for how long no other session has given up a lock on it.
    async fn lock_loop(&self, rq: &Request, x: &SetLock) -> FsResult<(Attr, Duration)> {
        let waiting = self.locks.bells.wait(x.ino, x.owner);
        let (mut pause, mut poll, mut proof) = (POLL_FIRST, false, WaitProof::new());
        loop {
            let mut turn = std::pin::pin!(waiting.bell.turn.notified());
            // From here on no event is missed: the partition tells of an unlock that follows its refusal after the
            // refusal.
            turn.as_mut().enable();
            if !poll || self.is_turn(rq, x, &waiting.bell, &mut proof).await? {
                match self.lock_attempt(rq, x).await? {
                    WriteReply::Locked { attr, quiet_ms } => return Ok((attr, Duration::from_millis(quiet_ms.into()))),
                    WriteReply::LockBlocked(_) if !x.wait => return Err(FsError::WouldBlock),
                    // The kernel's names can expire during the wait.
                    WriteReply::LockBlocked(by) if by.session != self.locks.session => {
                        self.handovers.stop_kernel_caching(self.now())
                    }
                    WriteReply::LockBlocked(_) => {}
                    _ => return Err(unexpected("setlock")),
                }
            }
            tokio::select! {
                biased;
                () = rq.interrupt.wait() => return Err(FsError::Interrupted),
                () = turn => (pause, poll) = (POLL_FIRST, false),
                () = waiting.bell.doubt.notified() => (pause, poll) = (POLL_FIRST, true),
                () = tokio::time::sleep_until(Instant::now() + pause) => {
                    (pause, poll) = ((pause * 2).min(POLL_MOST), true);
                }
            }
            unless_interrupted(rq, self.gate()).await?;
        }
    }

    /// One attempt. After an interrupt it waits [`INTERRUPT_GRACE`] for the answer, which counts if it comes; else a
    /// lock that is granted later is taken back.
    async fn lock_attempt(&self, rq: &Request, x: &SetLock) -> FsResult<WriteReply> {
        let mut answer = self.locks.send(x.clone());
        let result = tokio::select! {
            biased;
            result = &mut answer => result,
            () = rq.interrupt.wait() => match tokio::time::timeout(INTERRUPT_GRACE, answer).await {
                Ok(result) => result,
                Err(_) => return Err(FsError::Interrupted),
            },
        };
        // The task is gone only if the runtime is.
        result.unwrap_or(Err(FsError::Io))
    }

    /// Drops what is cached of another version than the one under the lock.
    async fn granted(&self, attr: &Attr, sent: u64) {
        self.learn_attr(attr, sent);
        self.show_under_lock(attr).await;
    }

    /// FLUSH: a process closed a descriptor of the inode, so all its fcntl locks on it go, after the flush of the data.
    /// 0 RPCs unless it may hold some. Waits at most until the deadline of the close is over; then it
    /// goes on in the background. When the flush failed the locks stay until the data is committed, and the close does
    /// not wait for it.
    pub(super) async fn unlock_after_flush(&self, rq: &Request, ino: Ino, close: &Deadline, flushed: bool) {
        let left = close.left().unwrap_or(self.locks.patience);
        self.locks.handles.lock().flushed(ino, rq.lock.owner);
        let owner = LockOwner { space: LockSpace::Posix, id: rq.lock.owner };
        self.release_locks(ino, owner, if flushed { left } else { Duration::ZERO }).await;
    }

    /// RELEASE: the open file is gone, and its own locks (F_OFD_SETLK) with it. `last`: the inode is not open here any
    /// more, so no lock of this mount on it may stay. After a resume this releases the locks of all its owners: clients
    /// of earlier versions did not note which of them had locked through which handle.
    pub(super) async fn release_file_locks(&self, ino: Ino, fh: u64, last: bool) {
        let mut ended: Vec<LockOwner> = Vec::new();
        let (own, noted) = self.locks.handles.lock().released(ino, fh);
        ended.extend(own.into_iter().map(|id| LockOwner { space: LockSpace::Posix, id }));
        if last && self.locks.resumed {
            ended.extend(self.locks.all_owners(ino));
        }
        for owner in ended {
            self.release_locks(ino, owner, self.locks.patience).await;
        }
        // Only now: the kernel sends RELEASE again to the successor of a client that is killed before this.
        self.open.forget_lockers(&noted);
    }

    /// RELEASE with FUSE_RELEASE_FLOCK_UNLOCK: the last descriptor of an open file is gone, and its flock with it.
    pub async fn release_flock(&self, _rq: &Request, ino: Ino, owner: u64) {
        let owner = LockOwner { space: LockSpace::Flock, id: owner };
        self.release_locks(ino, owner, self.locks.patience).await;
    }

    async fn release_locks(&self, ino: Ino, owner: LockOwner, patience: Duration) {
        if owner.id == 0 || self.locks.surely_none(ino, owner) {
            return;
        }
        let done = self.locks.release(ino, owner);
        if tokio::time::timeout(patience, done).await.is_err() {
            tracing::warn!(%ino, "locks of a closed file are not released yet; retrying in the background");
        }
    }

    /// Number of owners that hold or may hold locks here, each inode counted by itself.
    pub fn lock_owners(&self) -> usize {
        self.locks.state.lock().owners.len()
    }
}
