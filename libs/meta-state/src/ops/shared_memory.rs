//! Files that programs use as shared memory, as SQLite does in WAL mode and LMDB for its lock table. Mappings are not
//! coherent between machines, so only one session at a time gets locks on such a file (`docs/design/metadata.md`).
//!
//! A *marker* is a lock on a single byte inside the file. It protects no data, and shows that the file is in use. A
//! session becomes the file's holder when
//!
//! - it stores into a mapping under a shared marker, or under a shared lock while it has no exclusive one;
//! - it downgrades an exclusive marker under which it has stored. LMDB's next stores follow without any system call, so
//!   they would show only after a second machine has entered;
//! - it [joins](MemoryUse::Joins) a file that has had a holder, and the users that it has found are gone.
//!
//! When the holder's last lock ends, the file passes to a session that has an earlier lock, or else is free.

use crate::{Partition, record::SharedMemory};
use fusefs_types::{
    Ino, SessionId,
    lock::{HeldLock, LockOp, MemoryUse, SetLock},
};

fn is_marker(lock: &HeldLock, size: u64) -> bool {
    lock.start == lock.end && lock.start < size
}

impl Partition {
    fn shared_memory(&self, ino: Ino) -> Option<SharedMemory> {
        if self.t.shared_memory.is_empty() { None } else { self.t.shared_memory.get(&ino) }
    }
    /// A lock of the session whose shared memory the file is.
    pub(crate) fn memory_holder(&self, ino: Ino) -> Option<HeldLock> {
        self.session_locks(ino, self.shared_memory(ino)?.holder?).next()
    }
    /// The same if that is another session than this one.
    pub(crate) fn foreign_memory_holder(&self, ino: Ino, session: SessionId) -> Option<HeldLock> {
        self.memory_holder(ino).filter(|lock| lock.session != session)
    }
    /// Locks on the file have changed: removes sessions without any from its record.
    pub(super) fn settle_shared_memory(&mut self, ino: Ino) {
        let Some(old) = self.shared_memory(ino) else { return };
        let has_locks = |session: &SessionId| self.session_locks(ino, *session).next().is_some();
        let successor = || self.inode_locks(ino).next().map(|lock| lock.session);
        let holder = old.holder.and_then(|holder| Some(holder).filter(has_locks).or_else(successor));
        let new = SharedMemory { holder, initializer: old.initializer.filter(has_locks), ..old };
        if new == SharedMemory::default() {
            self.t.shared_memory.remove(&ino);
        } else if new != old {
            self.t.shared_memory.put(&ino, &new);
        }
    }
    fn hold_memory(&mut self, ino: Ino, session: SessionId) {
        self.t.shared_memory.put(&ino, &SharedMemory { holder: Some(session), initializer: None, has_served: true });
    }
}

/// The session stores into a mapping of the file, under the locks that it has now.
pub(super) fn note_stores(p: &mut Partition, session: SessionId, ino: Ino, size: u64) {
    let record = p.shared_memory(ino).unwrap_or_default();
    if record.holder.is_some() {
        return;
    }
    let (exclusive, shared): (Vec<HeldLock>, Vec<HeldLock>) = p.session_locks(ino, session).partition(|l| l.write);
    if shared.iter().any(|lock| exclusive.is_empty() || is_marker(lock, size)) {
        p.hold_memory(ino, session);
    } else if exclusive.iter().any(|lock| is_marker(lock, size)) {
        p.t.shared_memory.put(&ino, &SharedMemory { initializer: Some(session), ..record });
    }
}

/// Gives the file a holder if this request, which no lock excludes, shows that it serves as shared memory.
pub(super) fn note_request(p: &mut Partition, session: SessionId, x: &SetLock, size: u64) {
    let Some(record) = p.shared_memory(x.ino).filter(|r| r.holder.is_none() && x.op == LockOp::Read) else { return };
    let is_downgraded =
        |lock: HeldLock| lock.owner == x.owner && lock.write && is_marker(&lock, size) && lock.excludes(x);
    if record.initializer == Some(session) && p.session_locks(x.ino, session).any(is_downgraded) {
        p.hold_memory(x.ino, session);
    } else if record.has_served && x.memory == MemoryUse::Joins {
        let first = p.inode_locks(x.ino).next().map_or(session, |lock| lock.session);
        p.hold_memory(x.ino, first);
    }
}

/// Contradictions: records without an inode, and sessions in them that have no lock.
pub(crate) fn fsck(p: &Partition, problems: &mut Vec<String>) {
    for (ino, record) in p.t.shared_memory.iter() {
        let mut sessions = record.holder.into_iter().chain(record.initializer);
        if !p.t.inodes.contains(&ino) || sessions.any(|session| p.session_locks(ino, session).next().is_none()) {
            problems.push(format!("inode {ino}: {record:?} without the inode or a lock"));
        }
    }
}
