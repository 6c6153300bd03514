//! Locks of applications.

use super::common::{self, list, need};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, Ino, PartitionId, limits,
    lock::{
        HeldLock, LOCK_END, LockAsk, LockHolder, LockOp, LockOwner, LockSpace, LockTurn, MemoryUse, SetLock,
        WaitingCall,
    },
    ops::Read,
};

/// First and last byte: inside what a lock can name.
fn from_span(start: u64, end: u64) -> FsResult<(u64, u64)> {
    if start <= end && end <= LOCK_END { Ok((start, end)) } else { Err(FsError::Invalid) }
}

/// Owner to the wire.
pub fn owner(o: LockOwner) -> pb::LockOwner {
    let space = match o.space {
        LockSpace::Posix => pb::LockSpace::Posix,
        LockSpace::Flock => pb::LockSpace::Flock,
    };
    pb::LockOwner { space: space.into(), id: o.id }
}

/// Owner from the wire.
pub fn from_owner(o: Option<pb::LockOwner>) -> FsResult<LockOwner> {
    let o = need(o)?;
    let space = match pb::LockSpace::try_from(o.space) {
        Ok(pb::LockSpace::Posix) => LockSpace::Posix,
        Ok(pb::LockSpace::Flock) => LockSpace::Flock,
        Err(_) => return Err(FsError::Invalid),
    };
    Ok(LockOwner { space, id: o.id })
}

/// Request to the wire.
pub fn set_lock(x: &SetLock) -> pb::SetLock {
    let op = match x.op {
        LockOp::Read => pb::LockOp::Read,
        LockOp::Write => pb::LockOp::Write,
        LockOp::Unlock => pb::LockOp::Unlock,
    };
    let memory = match x.memory {
        MemoryUse::Unknown => pb::MemoryUse::Unknown,
        MemoryUse::Joins => pb::MemoryUse::Joins,
        MemoryUse::Stores => pb::MemoryUse::Stores,
    };
    pb::SetLock {
        ino: x.ino.0,
        owner: Some(owner(x.owner)),
        start: x.start,
        end: x.end,
        op: op.into(),
        pid: x.pid,
        wait: x.wait,
        memory: memory.into(),
    }
}

/// Request from the wire.
pub fn from_set_lock(x: pb::SetLock) -> FsResult<SetLock> {
    let op = match pb::LockOp::try_from(x.op) {
        Ok(pb::LockOp::Read) => LockOp::Read,
        Ok(pb::LockOp::Write) => LockOp::Write,
        Ok(pb::LockOp::Unlock) => LockOp::Unlock,
        Err(_) => return Err(FsError::Invalid),
    };
    let memory = match pb::MemoryUse::try_from(x.memory) {
        Ok(pb::MemoryUse::Unknown) => MemoryUse::Unknown,
        Ok(pb::MemoryUse::Joins) => MemoryUse::Joins,
        Ok(pb::MemoryUse::Stores) => MemoryUse::Stores,
        Err(_) => return Err(FsError::Invalid),
    };
    let (start, end) = from_span(x.start, x.end)?;
    Ok(SetLock { ino: Ino(x.ino), owner: from_owner(x.owner)?, start, end, op, pid: x.pid, wait: x.wait, memory })
}

/// Held lock to the wire.
pub fn held(l: &HeldLock) -> pb::HeldLock {
    pb::HeldLock {
        session: common::id128(l.session.0),
        owner: Some(owner(l.owner)),
        start: l.start,
        end: l.end,
        write: l.write,
        pid: l.pid,
    }
}

/// Held lock from the wire.
pub fn from_held(l: pb::HeldLock) -> FsResult<HeldLock> {
    let (start, end) = from_span(l.start, l.end)?;
    let session = common::session(l.session);
    Ok(HeldLock { session, owner: from_owner(l.owner)?, start, end, write: l.write, pid: l.pid })
}

/// The fields `wait`, `ticket` and `leaves` of a query.
pub fn ask(ask: LockAsk) -> (bool, Option<u64>, bool) {
    match ask {
        LockAsk::Once | LockAsk::Closes => (false, None, false),
        LockAsk::Waits { ticket } => (true, ticket, false),
        LockAsk::Leaves => (false, None, true),
    }
}

/// Query from the wire.
pub fn from_get_lock(g: pb::GetLock) -> FsResult<Read> {
    let (start, end) = from_span(g.start, g.end)?;
    let ask = match (g.wait, g.leaves) {
        (true, _) => LockAsk::Waits { ticket: g.ticket },
        (false, true) => LockAsk::Leaves,
        (false, false) if g.closes => LockAsk::Closes,
        (false, false) => LockAsk::Once,
    };
    let (ino, owner) = (Ino(g.ino), from_owner(g.owner)?);
    Ok(Read::GetLock { ino, owner, start, end, write: g.write, ask })
}

/// Turn to the wire.
pub fn turn(t: &LockTurn) -> pb::LockTurn {
    pb::LockTurn { ino: t.ino.0, owner: Some(owner(t.owner)) }
}

/// Turns from the wire.
pub fn from_turns(l: pb::LocksFreed) -> FsResult<Vec<LockTurn>> {
    let turn = |t: pb::LockTurn| Ok::<_, FsError>(LockTurn { ino: Ino(t.ino), owner: from_owner(t.owner)? });
    l.turns.into_iter().map(turn).collect()
}

fn holder(who: &LockHolder) -> pb::LockHolder {
    pb::LockHolder { session: common::id128(who.0.0), owner: Some(owner(who.1)) }
}

fn from_holder(who: pb::LockHolder) -> FsResult<LockHolder> {
    Ok((common::session(who.session), from_owner(who.owner)?))
}

/// Query for calls that wait, to the wire.
pub fn waits(owners: &[LockHolder]) -> pb::LockWaits {
    pb::LockWaits { owners: owners.iter().map(holder).collect() }
}

/// Owners from the wire.
pub fn from_holders(all: Vec<pb::LockHolder>) -> FsResult<Vec<LockHolder>> {
    list(all, limits::LOCK_WAITS_MAX, from_holder)
}

/// Calls that wait, to the wire.
pub fn waiting(calls: &[WaitingCall]) -> pb::WaitingCalls {
    let call = |c: &WaitingCall| pb::WaitingCall {
        partition: c.partition.0,
        ino: c.ino.0,
        waiter: Some(holder(&c.waiter)),
        first: c.first,
        shown: c.shown,
        given: c.given,
        behind: c.behind.iter().map(holder).collect(),
    };
    pb::WaitingCalls { calls: calls.iter().map(call).collect() }
}

/// Calls that wait, from the wire.
pub fn from_waiting(w: pb::WaitingCalls) -> FsResult<Vec<WaitingCall>> {
    list(w.calls, limits::LOCK_WAITS_MAX, |c| {
        let (partition, ino, waiter) = (PartitionId(c.partition), Ino(c.ino), from_holder(need(c.waiter)?)?);
        let behind = from_holders(c.behind)?;
        Ok(WaitingCall { partition, ino, waiter, first: c.first, shown: c.shown, given: c.given, behind })
    })
}
