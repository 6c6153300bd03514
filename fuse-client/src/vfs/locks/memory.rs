//! Files that serve as shared memory (`docs/design/metadata.md`). The partition decides which these are, and gives
//! their locks to one session at a time. The client supplies the evidence, and reports refusals to the masters.
//!
//! Stores are reported before their writeback is accepted. So no other mount sees them before the file is taken, and a
//! restarted client needs no state: the kernel sends the write again.

use super::{Locks, all_of, waits::query};
use fusefs_types::{
    FsResult, Ino, SessionId,
    lock::{HeldLock, LOCK_END, LockAsk, LockOp, LockOwner, LockSpace, MemoryUse, SetLock},
    ops::{ReadReply, SHARED_MEMORY_LEVEL, Write, WriteReply},
    problems::{Problems, SHARED_MEMORY},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep_until},
};

/// How long `status` shows a refusal.
const NOTICE: Duration = Duration::from_secs(60);
/// The kernel gives this number to no owner.
const NO_OWNER: LockOwner = LockOwner { space: LockSpace::Posix, id: 0 };

/// The reply to the report of stores under this mount's present locks on a file: whether the file is shared memory.
pub(super) type StoreReport = Arc<OnceCell<bool>>;

/// The range in which each owner's last call has found an exclusive lock unavailable. SQLite and LMDB find out in this
/// way that another process has initialized the file. Entries end with the next call, or when the file is closed.
#[derive(Default)]
pub(super) struct FailedProbes(Mutex<BTreeMap<(Ino, LockOwner), (u64, u64)>>);

impl FailedProbes {
    pub(super) fn note(&self, ino: Ino, owner: LockOwner, range: (u64, u64)) {
        self.0.lock().insert((ino, owner), range);
    }

    pub(super) fn take(&self, ino: Ino, owner: LockOwner) -> Option<(u64, u64)> {
        self.0.lock().remove(&(ino, owner))
    }

    /// The file is not open here any more.
    pub(super) fn forget(&self, ino: Ino) {
        let mut all = self.0.lock();
        while let Some((&key, _)) = all.range((ino, NO_OWNER)..).next().filter(|(key, _)| key.0 == ino) {
            all.remove(&key);
        }
    }
}

/// The notices about refused locks: for each holder, the last file and when its notice expires.
pub(super) struct RefusalNotices {
    problems: Problems,
    shown: Mutex<HashMap<SessionId, (Ino, Instant)>>,
}

impl RefusalNotices {
    pub(super) fn new(problems: Problems) -> Arc<RefusalNotices> {
        Arc::new(RefusalNotices { problems, shown: Mutex::default() })
    }

    fn show(self: &Arc<Self>, holder: SessionId, ino: Ino, text: String) {
        let mut shown = self.shown.lock();
        self.problems.set(SHARED_MEMORY, holder.to_string(), text);
        if shown.insert(holder, (ino, Instant::now() + NOTICE)).is_none() {
            tokio::spawn(self.clone().expire(holder));
        }
    }

    async fn expire(self: Arc<Self>, holder: SessionId) {
        while let Some(end) = self.remove_if_expired(holder) {
            sleep_until(end).await;
        }
    }

    /// Returns the end of a notice that stays.
    fn remove_if_expired(&self, holder: SessionId) -> Option<Instant> {
        let mut shown = self.shown.lock();
        let end = shown.get(&holder).map(|(_, end)| *end).filter(|end| Instant::now() < *end);
        if end.is_none() {
            shown.remove(&holder);
            self.problems.clear(SHARED_MEMORY, &holder.to_string());
        }
        end
    }

    /// A lock on the file was granted.
    pub(super) fn withdraw(&self, ino: Ino) {
        for (holder, _) in self.shown.lock().iter().filter(|(_, (refused, _))| *refused == ino) {
            self.problems.clear(SHARED_MEMORY, &holder.to_string());
        }
    }
}

impl Locks {
    /// Must precede the writeback of a mapping up to `end`. 0 RPCs unless this mount has locks on the file. Then 1 for
    /// each change of those locks, until the file is known to be shared memory.
    pub(in crate::vfs) async fn report_stores(&self, ino: Ino, end: u64) {
        // Errors are final here, and must not cost the pages. The write finds an ended session by itself.
        if self.learn(ino).await.is_err() || (1..SHARED_MEMORY_LEVEL).contains(&self.meta.level(ino)) {
            return;
        }
        let report = {
            let mut state = self.state.lock();
            if !state.has_owner(ino) {
                return;
            }
            state.stores.entry(ino).or_default().clone()
        };
        let request =
            Write::SetLock(SetLock { end: end.min(LOCK_END), memory: MemoryUse::Stores, ..all_of(ino, NO_OWNER) });
        let send =
            || async { self.meta.write_internal(request).await.map(|r| matches!(r, WriteReply::LockBlocked(_))) };
        let _ = report.get_or_try_init(send).await;
    }

    /// This mount's locks on the file have changed. `may_be_first`: it may have had none in between.
    pub(super) fn expire_store_report(&self, ino: Ino, may_be_first: bool) {
        if let Some(report) = self.state.lock().stores.get_mut(&ino).filter(|r| may_be_first || r.get() != Some(&true))
        {
            *report = StoreReport::default();
        }
    }

    /// Whether the file has had stores under this mount's locks, and further ones could make it shared memory.
    pub(super) fn awaits_stores(&self, ino: Ino) -> bool {
        self.state.lock().stores.get(&ino).is_some_and(|report| report.get() != Some(&true))
    }

    /// What a request says at its first attempt.
    pub(super) fn first_memory_use(&self, x: &SetLock) -> MemoryUse {
        let has_probed = self.probes.take(x.ino, x.owner) == Some((x.start, x.end));
        // An earlier client process may have seen the probe. Its handles all count as flushed.
        let may_have_probed = has_probed || (self.resumed && self.open.may_be_only_mapped(x.ino));
        if may_have_probed { self.memory_use_after_refusal(x) } else { MemoryUse::Unknown }
    }

    /// What a request says once its owner has found the file in use.
    pub(super) fn memory_use_after_refusal(&self, x: &SetLock) -> MemoryUse {
        if x.op == LockOp::Read && self.open.may_be_mapped(x.ino) { MemoryUse::Joins } else { MemoryUse::Unknown }
    }

    /// A request was refused with this lock. If it does not exclude the request, the file is its session's shared
    /// memory, and `status` says so.
    pub(super) fn note_memory_refusal(&self, x: &SetLock, by: &HeldLock) {
        if let Some(notices) = self.notices.as_ref().filter(|_| by.session != self.session && !by.excludes(x)) {
            let path = self.coherence.known_path(x.ino);
            let text = format!("cannot lock the shared memory in inode {}, {path:?}", x.ino);
            notices.show(by.session, x.ino, text);
        }
    }

    /// The same for a call that has got NoLocks, which names no lock. 1 RPC.
    pub(super) async fn find_memory_holder(&self, x: &SetLock) -> FsResult<()> {
        if let ReadReply::Lock { held: Some(by), .. } = self.meta.read(query(x, LockAsk::Once)).await? {
            self.note_memory_refusal(x, &by);
        }
        Ok(())
    }
}
