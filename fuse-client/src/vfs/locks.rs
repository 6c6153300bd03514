//! flock(2) and fcntl(2) locks across clients (`docs/design/metadata.md`, PROTOCOL 10-18, 38).
//!
//! The partition decides. The client waits for its turn, retries, and remembers which owners may hold a lock, so that a
//! close without locks costs nothing. Every attempt is a task of its own: it ends with a definite reply even when the
//! request that began it has gone, and then takes back a lock that it was granted. Attempts of one owner on one inode
//! go one after the other.

mod calls;
mod closing;
pub mod cycles;
mod handles;
mod listener;
mod memory;
mod ranges;
mod waits;

pub(super) use listener::Listener;

use super::{coherence::Coherence, handle::OpenTable, lease_check::LeaseCheck, unexpected};
use crate::{Meta, meta::Settle};
use fusefs_data_path::DataPath;
use fusefs_types::{
    FsError, FsResult, Ino, SessionId,
    lock::{LOCK_END, LockHolder, LockOp, LockOwner, LockSpace, MemoryUse, SetLock},
    ops::{Read, ReadReply, Write, WriteReply},
    problems::Problems,
};
use handles::HandleOwners;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{runtime::Handle, sync::oneshot, time::Instant};
use waits::{Bells, GivingUp};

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
    /// Inodes with owners that have had stores into a mapping.
    stores: HashMap<Ino, memory::StoreReport>,
}

impl LockOwners {
    fn has_owner(&self, ino: Ino) -> bool {
        let mut behind = self.owners.range((ino, LockOwner { space: LockSpace::Posix, id: 0 })..);
        behind.next().is_some_and(|((first, _), _)| *first == ino)
    }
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
    bells: Bells,
    probes: memory::FailedProbes,
    notices: Option<Arc<memory::RefusalNotices>>,
    lease: LeaseCheck,
    coherence: Arc<Coherence>,
    resumed: bool,
}

fn all_of(ino: Ino, owner: LockOwner) -> SetLock {
    SetLock { ino, owner, start: 0, end: LOCK_END, op: LockOp::Unlock, pid: 0, wait: false, memory: MemoryUse::Unknown }
}

impl Locks {
    /// Must be called inside a tokio runtime.
    pub fn new(
        lease: LeaseCheck,
        coherence: Arc<Coherence>,
        open: Arc<OpenTable>,
        session: SessionId,
        patience: Duration,
        problems: Option<Problems>,
    ) -> Arc<Locks> {
        // An earlier process of this session may have left locks.
        let resumed = lease.cache.settings.resumed;
        let asked = resumed.then(HashSet::new);
        Arc::new(Locks {
            meta: lease.cache.meta.clone(),
            data: lease.cache.data.clone(),
            session,
            runtime: Handle::current(),
            patience,
            state: Mutex::new(LockOwners { asked, ..LockOwners::default() }),
            handles: Mutex::new(HandleOwners::new(open.clone())),
            open,
            bells: Bells::default(),
            probes: Default::default(),
            notices: problems.map(memory::RefusalNotices::new),
            lease,
            coherence,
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
            if s.has_owner(key.0) {
                return;
            }
            s.stores.remove(&key.0);
            if s.asked.as_ref().is_none_or(|asked| asked.contains(&key.0)) {
                self.open.note_lock(key.0, None);
            }
        }
    }

    /// The owner as partitions name it, if it may have a lock for which others wait.
    fn may_be_awaited(&self, owner: LockOwner) -> Option<LockHolder> {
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
        let (reply, receiver) = oneshot::channel();
        let key = (x.ino, x.owner);
        // The owner is in the table before the task runs: a close that comes now waits for its turn behind this
        // attempt.
        let (locks, owner) = (self.clone(), self.owner(key));
        self.runtime.spawn(async move {
            let turn = owner.turn.lock().await;
            // If the receiver has gone already, the lock is not asked for; an unlock is done all the same.
            if x.op == LockOp::Unlock || !reply.is_closed() {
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
                locks.expire_store_report(x.ino, fresh || !is_known);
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
                if reply.send(result).is_err() && granted && fresh {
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
        let (reply, receiver) = oneshot::channel();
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
            let _ = reply.send(result);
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
        self.expire_store_report(ino, false);
        if matches!(done, Ok(_) | Err(FsError::NotFound | FsError::Stale)) {
            owner.set(false);
        }
        done.map(drop)
    }

    /// PROTOCOL 38: the next owner of the lock must see what was written under it, and every change of names.
    async fn commit(&self, ino: Ino) -> FsResult<()> {
        self.data.fsync(ino).await?;
        let _ = self.meta.settle(None, Settle::Sync).await; // a loss is reported at the inodes that it concerns
        Ok(())
    }
}
