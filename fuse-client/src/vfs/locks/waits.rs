//! Calls of this mount that wait for locks: how they are woken, how they ask for their turn, and which of them wait for
//! a lock of their process.

use super::{
    Locks,
    cycles::{CycleSearch, LookingCall},
};
use crate::vfs::{Request, unexpected};
use fusefs_types::{
    FsError, FsResult, Ino, limits,
    lock::{LockAsk, LockHolder, LockOp, LockOwner, LockSpace, LockTurn, SetLock, WaitingCall},
    ops::{Read, ReadReply},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout},
};

/// How long after a signal a call may come back: the kernel begins most of them again (ERESTARTSYS).
const RESTART: Duration = Duration::from_millis(100);
/// Longest look for a cycle over several partitions. The call must query its turn again before its place expires.
const LOOK_MAX: Duration = Duration::from_millis(1500);

/// Wakes the calls of one owner that wait for locks on one inode.
#[derive(Default)]
pub(super) struct Bell {
    /// It is their turn: they try again.
    pub(super) turn: Notify,
    /// They may have missed their turn: they ask.
    pub(super) doubt: Notify,
    /// How often the owner has begun to give locks up, on whatever inode, since a call waits here.
    gave: AtomicU64,
}

/// All bells of a mount.
#[derive(Default)]
pub(super) struct Bells {
    all: Mutex<BTreeMap<(Ino, LockOwner), Arc<Bell>>>,
    giving: Arc<Mutex<GivingOwners>>,
}

/// Owners that are about to give locks up, with the number of their calls that do so.
type GivingOwners = BTreeMap<LockOwner, usize>;

/// A call that ends locks of an owner, on whatever inode. It may first have data committed, and that may take long.
/// Until it is dropped, calls of the owner prove nothing about their wait. Then they begin anew with that.
pub(crate) struct GivingUp {
    all: Arc<Mutex<GivingOwners>>,
    owner: Option<LockOwner>,
}

impl GivingUp {
    /// It has ended, and its locks may still go at any time.
    pub(super) fn in_doubt(mut self) {
        self.owner = None;
    }
}

impl Drop for GivingUp {
    fn drop(&mut self) {
        let Some(owner) = self.owner else { return };
        let mut all = self.all.lock();
        match all.get_mut(&owner) {
            Some(calls) if *calls > 1 => *calls -= 1,
            _ => _ = all.remove(&owner),
        }
    }
}

/// A call that waits, until this is dropped.
pub(super) struct LockWait<'a> {
    bells: &'a Bells,
    key: (Ino, LockOwner),
    pub(super) bell: Arc<Bell>,
}

impl Drop for LockWait<'_> {
    fn drop(&mut self) {
        let mut all = self.bells.all.lock();
        // Under the lock: of two calls that end together, the second one finds only the reference of the table.
        drop(std::mem::take(&mut self.bell));
        if all.get(&self.key).is_some_and(|bell| Arc::strong_count(bell) == 1) {
            all.remove(&self.key);
        }
    }
}

impl Bells {
    pub(crate) fn wait(&self, ino: Ino, owner: LockOwner) -> LockWait<'_> {
        let key = (ino, owner);
        LockWait { bells: self, key, bell: self.all.lock().entry(key).or_default().clone() }
    }
    pub(crate) fn ring(&self, turns: &[LockTurn]) {
        let all = self.all.lock();
        turns.iter().filter_map(|turn| all.get(&(turn.ino, turn.owner))).for_each(|bell| bell.turn.notify_waiters());
    }
    /// After a call was interrupted: whether the owner waits again a moment later.
    pub(crate) async fn waits_again(&self, ino: Ino, owner: LockOwner) -> bool {
        sleep_until(Instant::now() + RESTART).await;
        self.all.lock().contains_key(&(ino, owner))
    }
    /// The owner is about to give locks up, on whatever inode.
    pub(crate) fn gives(&self, owner: LockOwner) -> GivingUp {
        *self.giving.lock().entry(owner).or_default() += 1;
        let all = self.all.lock();
        let own = all.iter().filter(|((_, other), _)| *other == owner);
        own.for_each(|(_, bell)| _ = bell.gave.fetch_add(1, Ordering::AcqRel));
        GivingUp { all: self.giving.clone(), owner: Some(owner) }
    }
    /// Whether locks of the owner go by themselves: then a call that waits for one of them does not wait for ever,
    /// although the owner waits, too.
    fn gives_up(&self, owner: LockOwner) -> bool {
        self.giving.lock().contains_key(&owner)
    }
    /// Events were lost.
    pub(crate) fn doubt(&self) {
        self.all.lock().values().for_each(|bell| bell.doubt.notify_waiters());
    }
}

/// The operation, unless the application is interrupted first.
pub(super) async fn unless_interrupted<T>(rq: &Request, op: impl Future<Output = FsResult<T>>) -> FsResult<T> {
    tokio::select! {
        biased;
        result = op => result,
        () = rq.interrupt.wait() => Err(FsError::Interrupted),
    }
}

/// Which lock is in the way of this one, and why the client asks.
pub(super) fn query(x: &SetLock, ask: LockAsk) -> Read {
    let SetLock { ino, owner, start, end, .. } = *x;
    Read::GetLock { ino, owner, start, end, write: x.op == LockOp::Write, ask }
}

/// What a call can prove about its wait.
#[derive(Debug)]
pub(super) struct WaitProof {
    /// Ticket of the last reply, if the leader may end the wait with Deadlock.
    ticket: Option<u64>,
    /// [`Bell::gave`] at the last query.
    gave: u64,
    search: CycleSearch,
}

impl WaitProof {
    pub(crate) fn new() -> WaitProof {
        WaitProof { ticket: None, gave: 0, search: CycleSearch::new(Instant::now()) }
    }
}

impl Locks {
    /// Sends a query instead of an attempt: the partition logs nothing for waiters that only look. It also informs a
    /// new leader that this call waits. Deadlock: the call waits for itself, in this partition or over several.
    pub(super) async fn is_turn(
        &self,
        rq: &Request,
        x: &SetLock,
        bell: &Bell,
        proof: &mut WaitProof,
    ) -> FsResult<bool> {
        let gave = bell.gave.load(Ordering::Acquire);
        let may_end = x.owner.space == LockSpace::Posix
            && !self.bells.gives_up(x.owner)
            && (proof.ticket.is_some() || waits_for_process_lock(rq.thread));
        // With 0 the proof begins anew: what the owner has given up since, the others may have had meanwhile.
        let shown = proof.ticket.filter(|_| proof.gave == gave).unwrap_or(0);
        proof.gave = gave;
        let read = query(x, LockAsk::Waits { ticket: may_end.then_some(shown) });
        let ReadReply::Lock { held, ticket } = unless_interrupted(rq, self.meta.read(read)).await? else {
            return Err(unexpected("getlock"));
        };
        proof.ticket = may_end.then_some(ticket);
        if held.is_none() {
            return Ok(true);
        }
        if may_end
            && shown > 0
            && proof.search.is_due(Instant::now())
            && let Some(waiter) = self.may_be_awaited(x.owner)
        {
            let look = async { Ok(timeout(LOOK_MAX, self.waits_behind(waiter)).await.unwrap_or_default()) };
            let calls = unless_interrupted(rq, look).await?;
            if proof.search.look(Instant::now(), LookingCall { ino: x.ino, waiter, shown }, &calls) {
                return Err(FsError::Deadlock);
            }
        }
        Ok(false)
    }

    /// Calls of an owner, and of all for whom it waits, directly or not, until one of them waits for it. 1 RPC per
    /// partition and step.
    async fn waits_behind(&self, owner: LockHolder) -> Vec<WaitingCall> {
        let (mut known, mut due, mut calls) = (BTreeSet::from([owner]), vec![owner], Vec::new());
        while !due.is_empty() {
            let Ok(ReadReply::LockWaits(found)) = self.meta.read(Read::LockWaits { owners: due }).await else { break };
            due = Vec::new();
            if !found.iter().any(|call| call.behind.contains(&owner)) {
                for next in found.iter().flat_map(|call| &call.behind) {
                    if known.len() < limits::LOCK_WAITS_MAX && known.insert(*next) {
                        due.push(*next);
                    }
                }
            }
            calls.extend(found);
        }
        calls
    }
}

/// Whether a thread is in fcntl(F_SETLKW): only then does it wait for a lock of its process. The kernel does not tell
/// that from a wait for a lock of an open file (F_OFD_SETLKW), which must not end with EDEADLK. False also when /proc
/// does not say it.
#[cfg(target_os = "linux")]
pub(super) fn waits_for_process_lock(thread: u32) -> bool {
    // Number of the system call, then its arguments in hex; one word while the thread has not gone to sleep yet.
    let Ok(text) = std::fs::read_to_string(format!("/proc/{thread}/syscall")) else { return false };
    let mut words = text.split_whitespace();
    let call = words.next().and_then(|number| number.parse::<libc::c_long>().ok());
    let command = words.nth(1).and_then(|arg| u64::from_str_radix(arg.trim_start_matches("0x"), 16).ok());
    thread != 0 && call == Some(libc::SYS_fcntl) && command == u64::try_from(libc::F_SETLKW).ok()
}

/// Elsewhere locks hold within one mount only, and the system finds deadlocks.
#[cfg(not(target_os = "linux"))]
pub(super) fn waits_for_process_lock(_thread: u32) -> bool {
    false
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use nix::fcntl::{FcntlArg, fcntl};
    use std::sync::mpsc;

    /// Checks: PROTOCOL 52.
    #[test]
    fn only_a_wait_for_a_lock_of_a_process_is_one() {
        let whole = libc::flock { l_type: libc::F_WRLCK as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        let file = tempfile::NamedTempFile::new().unwrap();
        fcntl(file.as_file(), FcntlArg::F_OFD_SETLK(&whole)).unwrap();
        let (tell, told) = mpsc::channel();
        for (of_process, command) in [(true, libc::F_SETLKW), (false, libc::F_OFD_SETLKW)] {
            let (other, tell) = (file.reopen().unwrap(), tell.clone());
            // It waits until the test has ended.
            std::thread::spawn(move || {
                let thread = std::fs::read_link("/proc/thread-self").unwrap();
                tell.send(thread.file_name().unwrap().to_str().unwrap().parse::<u32>().unwrap()).unwrap();
                let arg =
                    if command == libc::F_SETLKW { FcntlArg::F_SETLKW(&whole) } else { FcntlArg::F_OFD_SETLKW(&whole) };
                let _ = fcntl(&other, arg);
            });
            let thread = told.recv().unwrap();
            let waits = || {
                std::fs::read_to_string(format!("/proc/{thread}/syscall")).unwrap().contains(&format!(" {command:#x} "))
            };
            while !waits() {
                std::thread::yield_now();
            }
            assert_eq!(waits_for_process_lock(thread), of_process);
        }
        assert!(!waits_for_process_lock(0) && !waits_for_process_lock(std::process::id()));
    }
}
