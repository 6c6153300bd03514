//! flock(2) and fcntl(2) locks (`docs/design/metadata.md`).
//!
//! - Owner = (session, family, number of the client's kernel). Owners of different families never conflict; of the same
//!   family two locks conflict when they overlap, belong to different owners and one is exclusive.
//! - A lock that is in the way is an outcome ([`WriteReply::LockBlocked`]), not an error: it is stored, so that a late
//!   copy of a refused attempt is never granted.
//! - POSIX: setting a range replaces what the owner has in it, atomically: splits, merges, upgrades, downgrades.
//! - flock: the whole file. A conversion that must wait gives the old lock up first, as Linux does: otherwise two
//!   owners that both convert would wait for each other for ever. A conversion that does not wait keeps the old lock.
//! - Orphans can be locked, too; locks go with the inode and with the session. A lock does not change the inode.
//! - Errors: NotFound; Invalid: `start > end`, an end above LOCK_END, a flock of a part; NoLocks: the inode's table is
//!   full, or the caller would wait for another session's [shared memory](super::shared_memory), which may take days.

use super::shared_memory;
use crate::{
    Cx, Partition,
    codec::Put,
    record::{FileLock, FileLockKey},
};
use fusefs_types::{
    FsError, FsResult, Ino, SessionId, limits,
    lock::{HeldLock, LOCK_END, LockOp, LockOwner, LockSpace, MemoryUse, SetLock},
    ops::{SHARED_MEMORY_LEVEL, WriteReply},
};

/// First and last byte.
type Span = (u64, u64);

const SPACES: [LockSpace; 2] = [LockSpace::Posix, LockSpace::Flock];

fn check(owner: LockOwner, start: u64, end: u64) -> FsResult<()> {
    let whole = owner.space == LockSpace::Posix || (start, end) == (0, LOCK_END);
    if start <= end && end <= LOCK_END && whole { Ok(()) } else { Err(FsError::Invalid) }
}

impl Partition {
    /// Locks of one family on an inode, by owner and offset.
    fn locks_on(&self, ino: Ino, space: LockSpace) -> impl Iterator<Item = (FileLockKey, FileLock)> {
        let mut prefix = Vec::with_capacity(9);
        prefix.key64(ino.0).u8(space as u8);
        self.t.flocks.prefix(prefix)
    }
    /// All locks on an inode.
    pub(super) fn inode_locks(&self, ino: Ino) -> impl Iterator<Item = HeldLock> {
        SPACES.into_iter().flat_map(move |space| self.locks_on(ino, space)).map(|(k, l)| k.held(&l))
    }
    /// Locks of one session on an inode.
    pub(super) fn session_locks(&self, ino: Ino, session: SessionId) -> impl Iterator<Item = HeldLock> {
        let in_space = move |space: LockSpace| {
            let mut prefix = Vec::with_capacity(25);
            prefix.key64(ino.0).u8(space as u8).key128(session.0);
            self.t.flocks.prefix(prefix)
        };
        SPACES.into_iter().flat_map(in_space).map(|(k, l)| k.held(&l))
    }
    /// Locks of one owner on an inode, by offset.
    pub(crate) fn locks_of(
        &self,
        ino: Ino,
        session: SessionId,
        owner: LockOwner,
    ) -> impl Iterator<Item = (FileLockKey, FileLock)> {
        let mut prefix = Vec::with_capacity(33);
        prefix.key64(ino.0).u8(owner.space as u8).key128(session.0).key64(owner.id);
        self.t.flocks.prefix(prefix)
    }
    /// A lock that the owner would have to wait for.
    fn lock_in_the_way(
        &self,
        ino: Ino,
        session: SessionId,
        owner: LockOwner,
        span: Span,
        write: bool,
    ) -> Option<HeldLock> {
        self.all_in_the_way(ino, session, owner, span, write).next()
    }
    /// All of these.
    pub(crate) fn all_in_the_way(
        &self,
        ino: Ino,
        session: SessionId,
        owner: LockOwner,
        span: Span,
        write: bool,
    ) -> impl Iterator<Item = HeldLock> {
        let meets = move |(k, l): &(FileLockKey, FileLock)| {
            let other = (k.session, k.owner) != (session, owner.id);
            other && (write || l.write) && k.start <= span.1 && l.end >= span.0
        };
        self.locks_on(ino, owner.space).filter(meets).map(|(k, l)| k.held(&l))
    }
    /// Removes all locks on an inode.
    pub(crate) fn drop_inode_locks(&mut self, cx: &mut Cx, ino: Ino) {
        let mut prefix = Vec::with_capacity(8);
        prefix.key64(ino.0);
        let keys: Vec<FileLockKey> = self.t.flocks.prefix(prefix).map(|(k, _)| k).collect();
        self.drop_locks(cx, keys);
        if !self.t.shared_memory.is_empty() {
            self.t.shared_memory.remove(&ino);
        }
    }
    /// Removes these locks, and notes their inodes as unlocked.
    pub(crate) fn drop_locks(&mut self, cx: &mut Cx, keys: Vec<FileLockKey>) {
        for key in keys {
            self.t.flocks.remove(&key);
            self.settle_shared_memory(key.ino);
            cx.unlocked.insert(key.ino);
        }
    }
    /// Number of application locks held.
    pub fn file_locks(&self) -> u64 {
        self.t.flocks.len()
    }
}

pub(super) fn set(p: &mut Partition, cx: &mut Cx, x: &SetLock) -> FsResult<WriteReply> {
    check(x.owner, x.start, x.end)?;
    let inode = p.inode(x.ino)?;
    let session = cx.caller.as_ref().ok_or(FsError::Invalid)?.session;
    let granted = WriteReply::Locked { attr: inode.attr(x.ino), quiet_ms: 0 };
    if x.memory == MemoryUse::Stores && p.level() >= SHARED_MEMORY_LEVEL {
        // The writes that have extended the file may not be committed yet.
        shared_memory::note_stores(p, session, x.ino, inode.size.max(x.end));
        return Ok(p.memory_holder(x.ino).map_or(granted, WriteReply::LockBlocked));
    }
    let write = match x.op {
        LockOp::Unlock => None,
        LockOp::Read => Some(false),
        LockOp::Write => Some(true),
    };
    if let Some(write) = write
        && let Some(holder) = p.lock_in_the_way(x.ino, session, x.owner, (x.start, x.end), write)
    {
        if x.wait && x.owner.space == LockSpace::Flock {
            let old = p.locks_of(x.ino, session, x.owner).map(|(k, _)| k).collect();
            p.drop_locks(cx, old);
        }
        return Ok(WriteReply::LockBlocked(holder));
    }
    shared_memory::note_request(p, session, x, inode.size);
    if let Some(holder) = write.and_then(|_| p.foreign_memory_holder(x.ino, session)) {
        return if x.wait { Err(FsError::NoLocks) } else { Ok(WriteReply::LockBlocked(holder)) };
    }
    let replaced = replace(p, cx, session, x, write);
    p.settle_shared_memory(x.ino);
    replaced.map(|()| granted)
}

/// The locks `before` with the range set to `write` (None: to nothing), in offset order, neighbours joined.
fn with_range(before: &[(FileLockKey, FileLock)], x: &SetLock, write: Option<bool>) -> Vec<(u64, FileLock)> {
    let mut out: Vec<(u64, FileLock)> = Vec::with_capacity(before.len() + 2);
    for (k, l) in before {
        if k.start < x.start {
            out.push((k.start, FileLock { end: l.end.min(x.start - 1), ..*l }));
        }
        if l.end > x.end {
            out.push((k.start.max(x.end + 1), *l));
        }
    }
    if let Some(write) = write {
        out.push((x.start, FileLock { end: x.end, write, pid: x.pid }));
    }
    out.sort_by_key(|(start, _)| *start);
    let mut joined: Vec<(u64, FileLock)> = Vec::with_capacity(out.len());
    for (start, lock) in out {
        match joined.last_mut() {
            // The joined lock shows the process that locked last.
            Some((_, last)) if last.write == lock.write && last.end + 1 == start => {
                let pid = if start == x.start { lock.pid } else { last.pid };
                *last = FileLock { end: lock.end, pid, ..*last };
            }
            _ => joined.push((start, lock)),
        }
    }
    joined
}

/// Gives the owner its new set of locks; notes the inode as unlocked when another owner may have been waiting for what
/// this one lost.
fn replace(p: &mut Partition, cx: &mut Cx, session: SessionId, x: &SetLock, write: Option<bool>) -> FsResult<()> {
    // Those that the range meets or touches; the others stay as they are.
    let touches = |(k, l): &(FileLockKey, FileLock)| k.start <= x.end + 1 && l.end + 1 >= x.start;
    let before: Vec<_> = p.locks_of(x.ino, session, x.owner).filter(touches).collect();
    let after = with_range(&before, x, write);
    if after.len() > before.len() {
        let held = p.locks_on(x.ino, x.owner.space).count();
        if held + after.len() - before.len() > limits::LOCKS_PER_INODE_MAX {
            return Err(FsError::NoLocks);
        }
    }
    let lost = before.iter().any(|(k, l)| k.start <= x.end && l.end >= x.start && (write.is_none() || l.write));
    if lost && write != Some(true) {
        cx.unlocked.insert(x.ino);
    }
    for (key, _) in &before {
        p.t.flocks.remove(key);
    }
    for (start, lock) in after {
        let key = FileLockKey { ino: x.ino, space: x.owner.space, session, owner: x.owner.id, start };
        p.t.flocks.put(&key, &lock);
    }
    Ok(())
}

/// F_GETLK.
pub(super) fn get(
    p: &Partition,
    session: SessionId,
    ino: Ino,
    owner: LockOwner,
    span: Span,
    write: bool,
) -> FsResult<Option<HeldLock>> {
    check(owner, span.0, span.1)?;
    p.inode(ino)?;
    Ok(p.lock_in_the_way(ino, session, owner, span, write).or_else(|| p.foreign_memory_holder(ino, session)))
}

/// All locks on an inode.
pub(super) fn list(p: &Partition, ino: Ino) -> FsResult<Vec<HeldLock>> {
    p.inode(ino)?;
    Ok(p.inode_locks(ino).collect())
}

/// Contradictions: locks without an inode or a session, overlaps of one owner, conflicts between owners.
pub(crate) fn fsck(p: &Partition, problems: &mut Vec<String>) {
    let mut on_inode: Vec<(FileLockKey, FileLock)> = Vec::new();
    for (key, lock) in p.t.flocks.iter() {
        let say = |what: &str| format!("inode {}: lock of session {} {what}", key.ino, key.session);
        if !p.t.inodes.contains(&key.ino) {
            problems.push(say("without an inode"));
        }
        if p.t.sessions.get(&key.session).is_none_or(|s| s.ended.is_some()) && !p.is_leaving(key.session) {
            problems.push(say("that is not attached"));
        }
        if check(key.owner(), key.start, lock.end).is_err() {
            problems.push(say("with an impossible range"));
        }
        on_inode.retain(|(k, _)| (k.ino, k.space) == (key.ino, key.space));
        let meets = |(k, l): &&(FileLockKey, FileLock)| {
            let own = (k.session, k.owner) == (key.session, key.owner);
            (own || l.write || lock.write) && k.start <= lock.end && l.end >= key.start
        };
        if on_inode.iter().any(|x| meets(&x)) {
            problems.push(say("that overlaps another one"));
        }
        on_inode.push((key, lock));
    }
}
