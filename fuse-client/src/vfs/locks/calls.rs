//! The lock requests of the kernel, and the locks that end with a close.

use super::{
    Locks, VfsLock,
    waits::{WaitProof, query, unless_interrupted},
};
use crate::vfs::{Request, unexpected};
use fusefs_data_path::Deadline;
use fusefs_types::{
    Attr, FsError, FsResult, Ino,
    lock::{HeldLock, LOCK_END, LockAsk, LockOp, LockOwner, LockSpace, MemoryUse, SetLock},
    ops::{Read, ReadReply, WriteReply},
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// First and longest pause of a waiter between its own queries. The partition notifies it when its turn has come; the
/// queries keep its place, and are for events that got lost.
const POLL_FIRST: Duration = Duration::from_millis(200);
const POLL_MOST: Duration = Duration::from_secs(1);
/// How long the client tries to report that a call has given up. Later its place has expired.
const LEAVE: Duration = Duration::from_secs(3);
/// How long an interrupted request waits for the reply to an attempt that is on its way.
const INTERRUPT_GRACE: Duration = Duration::from_secs(1);
/// How long a call waits for another mount's shared memory before it fails. A holder may stay for days, and LMDB's
/// readers would hang in `open`.
const MEMORY_PATIENCE: Duration = Duration::from_secs(3);

fn space(flock: bool) -> LockSpace {
    if flock { LockSpace::Flock } else { LockSpace::Posix }
}

impl Locks {
    /// See [`crate::Vfs::getlk`].
    pub(crate) async fn getlk(&self, rq: &Request, ino: Ino, lock: VfsLock) -> FsResult<Option<VfsLock>> {
        let owner = LockOwner { space: space(rq.lock.flock), id: lock.owner };
        let (start, end) = (lock.start, lock.end.min(LOCK_END));
        unless_interrupted(rq, async {
            self.lease.pass().await?;
            let read = Read::GetLock { ino, owner, start, end, write: lock.op == LockOp::Write, ask: LockAsk::Once };
            match self.meta.read(read).await? {
                ReadReply::Lock { held, .. } => {
                    if held.is_some() && lock.op == LockOp::Write {
                        self.probes.note(ino, owner, (start, end));
                    }
                    Ok(held.map(|h| self.shown(&h)))
                }
                _ => Err(unexpected("getlock")),
            }
        })
        .await
    }

    fn shown(&self, held: &HeldLock) -> VfsLock {
        // Another machine's process numbers mean something else here.
        let pid = if held.session == self.session { held.pid } else { 0 };
        let op = if held.write { LockOp::Write } else { LockOp::Read };
        VfsLock { owner: held.owner.id, start: held.start, end: held.end, op, pid }
    }

    /// See [`crate::Vfs::setlk`].
    pub(crate) async fn setlk(
        self: &Arc<Self>,
        rq: &Request,
        ino: Ino,
        fh: u64,
        lock: VfsLock,
        flock: bool,
        wait: bool,
    ) -> FsResult<()> {
        let owner = LockOwner { space: space(flock), id: lock.owner };
        let end = lock.end.min(LOCK_END);
        let x = SetLock {
            ino,
            owner,
            start: lock.start,
            end,
            op: lock.op,
            pid: lock.pid,
            wait,
            memory: MemoryUse::Unknown,
        };
        let x = SetLock { memory: self.first_memory_use(&x), ..x };
        if x.op == LockOp::Unlock && self.surely_none(ino, owner) {
            return Ok(());
        }
        if x.op != LockOp::Unlock && !flock {
            self.handles.lock().locks(ino, fh, lock.owner);
        }
        let giving = unless_interrupted(rq, async {
            self.lease.pass().await?;
            // Taking a first shared lock gives nothing up.
            let takes = x.op == LockOp::Write || (x.op == LockOp::Read && self.surely_none(ino, owner));
            let giving = (!takes).then(|| self.bells.gives(owner));
            if (!takes && self.may_have_stored(ino, owner)) || self.awaits_stores(ino) {
                self.coherence.write_mapped_back(ino).await;
            }
            if takes { Ok(None) } else { self.commit(ino).await.map(|()| giving) }
        })
        .await?;
        // A call that waits for a shared lock may wait for ever, and has to prove that.
        let giving = giving.filter(|_| x.op == LockOp::Unlock);
        let sent = self.lease.cache.now();
        let result = self.lock_loop(rq, x.clone()).await;
        drop(giving);
        if x.op == LockOp::Write && matches!(result, Err(FsError::WouldBlock)) {
            self.probes.note(ino, owner, (x.start, x.end));
        }
        if x.wait && matches!(result, Err(FsError::Interrupted | FsError::Deadlock)) {
            let (locks, read) = (self.clone(), query(&x, LockAsk::Leaves));
            self.runtime.spawn(async move {
                // A call that the kernel begins again keeps its place: signals that come often must not starve it.
                if !locks.bells.waits_again(ino, owner).await {
                    let _ = tokio::time::timeout(LEAVE, locks.meta.read(read)).await; // then its place expires
                }
            });
        }
        let (attr, quiet) = result?;
        if lock.op != LockOp::Unlock {
            self.open.note_lock(ino, Some(fh));
            self.note_origin(ino, owner, fh, lock.pid);
            self.notices.iter().for_each(|notices| notices.withdraw(ino));
            self.coherence.lock_granted(&attr, sent, quiet).await;
        }
        Ok(())
    }

    /// Attempts until the lock is granted, it is refused and the application does not want to wait, or an interrupt
    /// comes. Returns the inode, and for how long no other session has given up a lock on it.
    async fn lock_loop(self: &Arc<Self>, rq: &Request, mut x: SetLock) -> FsResult<(Attr, Duration)> {
        let waiting = self.bells.wait(x.ino, x.owner);
        let (mut pause, mut poll, mut proof) = (POLL_FIRST, false, WaitProof::new());
        let mut first_refusal = None;
        loop {
            let mut turn = std::pin::pin!(waiting.bell.turn.notified());
            // From here on no event is missed: the partition reports an unlock that follows its refusal after the
            // refusal.
            turn.as_mut().enable();
            if !poll || self.is_turn(rq, &x, &waiting.bell, &mut proof).await? {
                match self.lock_attempt(rq, &x).await {
                    Ok(WriteReply::Locked { attr, quiet_ms }) => {
                        return Ok((attr, Duration::from_millis(quiet_ms.into())));
                    }
                    Ok(WriteReply::LockBlocked(by)) if !x.wait => {
                        self.note_memory_refusal(&x, &by);
                        return Err(FsError::WouldBlock);
                    }
                    Ok(WriteReply::LockBlocked(_)) => {}
                    Ok(_) => return Err(unexpected("setlock")),
                    Err(FsError::NoLocks) if x.wait && x.op != LockOp::Unlock => {
                        if first_refusal.get_or_insert_with(Instant::now).elapsed() >= MEMORY_PATIENCE {
                            unless_interrupted(rq, self.find_memory_holder(&x)).await?;
                            return Err(FsError::NoLocks);
                        }
                    }
                    Err(error) => return Err(error),
                }
                x.memory = self.memory_use_after_refusal(&x);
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
            unless_interrupted(rq, self.lease.pass()).await?;
        }
    }

    /// Makes one attempt. After an interrupt it waits [`INTERRUPT_GRACE`] for the reply, which counts if it comes; else
    /// a lock that is granted later is taken back.
    async fn lock_attempt(self: &Arc<Self>, rq: &Request, x: &SetLock) -> FsResult<WriteReply> {
        let mut reply = self.send(x.clone());
        let result = tokio::select! {
            biased;
            result = &mut reply => result,
            () = rq.interrupt.wait() => match tokio::time::timeout(INTERRUPT_GRACE, reply).await {
                Ok(result) => result,
                Err(_) => return Err(FsError::Interrupted),
            },
        };
        // The task is gone only if the runtime is.
        result.unwrap_or(Err(FsError::Io))
    }

    /// FLUSH: a process closed a descriptor of the inode, so all its fcntl locks on it go, after the flush of the data.
    /// 0 RPCs unless it may hold some. Waits at most until the deadline of the close is over; then it
    /// goes on in the background. When the flush failed the locks stay until the data is committed, and the close does
    /// not wait for it.
    pub(crate) async fn unlock_after_flush(self: &Arc<Self>, rq: &Request, ino: Ino, close: &Deadline, flushed: bool) {
        let left = close.left().unwrap_or(self.patience);
        self.handles.lock().flushed(ino, rq.lock.owner);
        let owner = LockOwner { space: LockSpace::Posix, id: rq.lock.owner };
        self.release_locks(ino, owner, if flushed { left } else { Duration::ZERO }).await;
    }

    /// RELEASE: the open file is gone, and its own locks (F_OFD_SETLK) with it. `last`: the inode is not open here any
    /// more, so no lock of this mount on it may stay. After a resume this releases the locks of all its owners: clients
    /// of earlier versions did not note which of them had locked through which handle.
    pub(crate) async fn release_file_locks(self: &Arc<Self>, ino: Ino, fh: u64, last: bool) {
        if last {
            self.probes.forget(ino);
        }
        let mut ended: Vec<LockOwner> = Vec::new();
        let (own, noted) = self.handles.lock().released(ino, fh);
        ended.extend(own.into_iter().map(|id| LockOwner { space: LockSpace::Posix, id }));
        if last && self.resumed {
            ended.extend(self.all_owners(ino));
        }
        for owner in ended {
            self.release_locks(ino, owner, self.patience).await;
        }
        // Only now: the kernel sends RELEASE again to the successor of a client that is killed before this.
        self.open.forget_lockers(&noted);
    }

    /// See [`crate::Vfs::release_flock`].
    pub(crate) async fn release_flock(self: &Arc<Self>, ino: Ino, owner: u64) {
        let owner = LockOwner { space: LockSpace::Flock, id: owner };
        self.release_locks(ino, owner, self.patience).await;
    }

    async fn release_locks(self: &Arc<Self>, ino: Ino, owner: LockOwner, patience: Duration) {
        self.probes.take(ino, owner);
        if owner.id == 0 || self.surely_none(ino, owner) {
            return;
        }
        let done = self.release(ino, owner);
        if tokio::time::timeout(patience, done).await.is_err() {
            tracing::warn!(%ino, "locks of a closed file are not released yet; retrying in the background");
        }
    }

    /// See [`crate::Vfs::lock_owners`].
    pub(crate) fn lock_owners(&self) -> usize {
        self.state.lock().owners.len()
    }
}
