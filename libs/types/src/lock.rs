//! Advisory locks of applications: flock(2) and fcntl(2) POSIX locks (`docs/design/metadata.md`).

use crate::{Ino, PartitionId, ids::SessionId};

/// Largest offset a lock names (Linux' OFFSET_MAX): "to the end of the file, wherever that will be".
pub const LOCK_END: u64 = i64::MAX as u64;

/// Which of the two families; locks of different families never conflict, as in Linux.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum LockSpace {
    /// fcntl(2) byte ranges. Locks of open file descriptions (F_OFD_SETLK) are of this family with owners of their own.
    Posix = 0,
    /// flock(2): the whole file.
    Flock = 1,
}

/// Who holds a lock within its session: numbers that the client's kernel gives (per process, or per open file).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LockOwner {
    /// Family.
    pub space: LockSpace,
    /// The kernel's number.
    pub id: u64,
}

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockOp {
    /// Shared (F_RDLCK, LOCK_SH).
    Read,
    /// Exclusive (F_WRLCK, LOCK_EX).
    Write,
    /// None (F_UNLCK, LOCK_UN).
    Unlock,
}

/// What a [`SetLock`] says about the use of its file as shared memory (`docs/design/metadata.md`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemoryUse {
    /// Nothing.
    #[default]
    Unknown,
    /// The caller has found the file in use and asks for a shared lock, so it will not initialize the file.
    Joins,
    /// The session is about to write stores into a mapping back. The request changes no lock. Its reply is
    /// `LockBlocked` with a lock of the session to which the file belongs as shared memory, or else `Locked`.
    Stores,
}

/// Sets or removes a lock of one owner. Reply: [`crate::ops::WriteReply::Locked`] or
/// [`crate::ops::WriteReply::LockBlocked`] (an outcome, stored like any other; the next attempt is another mutation).
///
/// Repeating it is harmless: an owner never conflicts with itself. Errors: NotFound, Invalid (`start > end`, an end
/// beyond [`LOCK_END`], a flock that is not the whole file), NoLocks (too many locks, or the caller would wait for
/// another session's shared memory).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetLock {
    /// Inode.
    pub ino: Ino,
    /// Owner within the caller's session.
    pub owner: LockOwner,
    /// First byte.
    pub start: u64,
    /// Last byte, inclusive.
    pub end: u64,
    /// What to set in the range.
    pub op: LockOp,
    /// Process, as the client's kernel names it; only shown (F_GETLK).
    pub pid: u32,
    /// The caller waits: it has a place in the leader's queue, and is refused while earlier callers come first
    /// (`docs/design/metadata.md`). A flock that is being converted is dropped when the new one is not free, as
    /// in Linux; otherwise two owners that convert theirs would wait for each other for ever.
    pub wait: bool,
    /// Evidence that the file serves as shared memory.
    pub memory: MemoryUse,
}

/// Why a client asks which lock is in the way ([`crate::ops::Read::GetLock`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockAsk {
    /// F_GETLK: nothing waits.
    Once,
    /// A call waits. It has a place in the leader's queue for as long as it asks.
    Waits {
        /// Set for a call that can be refused with Deadlock, F_SETLKW: the ticket of the last reply that it got, 0 =
        /// this is its first request. So the leader knows that the call still waited when that reply arrived.
        ticket: Option<u64>,
    },
    /// The call has given up: its place is free.
    Leaves,
    /// A descriptor of the open file that owns these locks is being closed. If it is the last one, their release
    /// follows, and the leader lets calls wait a moment for that. Earlier versions take it for `Once`.
    Closes,
}

/// A waiting call may try again: its turn has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LockTurn {
    /// Inode.
    pub ino: Ino,
    /// Owner within the session.
    pub owner: LockOwner,
}

/// A lock that is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldLock {
    /// Session.
    pub session: SessionId,
    /// Owner within the session.
    pub owner: LockOwner,
    /// First byte.
    pub start: u64,
    /// Last byte, inclusive.
    pub end: u64,
    /// Exclusive.
    pub write: bool,
    /// Process as that client's kernel names it.
    pub pid: u32,
}

impl HeldLock {
    /// Whether its family, range and type exclude another owner's request.
    pub fn excludes(&self, x: &SetLock) -> bool {
        let overlaps = self.owner.space == x.owner.space && self.start <= x.end && self.end >= x.start;
        overlaps && (self.write || x.op == LockOp::Write)
    }
}

/// Who holds locks or waits for one: a session, and the owner within it.
pub type LockHolder = (SessionId, LockOwner);

/// A call that waits for a lock, as the leader of its partition knows it ([`crate::ops::Read::LockWaits`]). Only calls
/// that can be refused with Deadlock are reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitingCall {
    /// Partition of the inode.
    pub partition: PartitionId,
    /// Inode.
    pub ino: Ino,
    /// Who waits.
    pub waiter: LockHolder,
    /// Ticket of the first reply that the call got. No other call in the partition has the same.
    pub first: u64,
    /// Newest ticket that its client has shown: the call still waited when the reply with it arrived. 0 = none.
    pub shown: u64,
    /// Newest ticket that the leader has given, to whatever call.
    pub given: u64,
    /// Who has locks in its way, at most LOCK_WAITS_MAX.
    pub behind: Vec<LockHolder>,
}
