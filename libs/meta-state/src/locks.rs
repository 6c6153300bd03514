//! Locks that running transactions hold; a local operation that meets one returns Conflict.

use crate::{
    Partition,
    record::{Lock, LockKey, PartState, TxnState},
};
use fusefs_types::{FsError, FsResult, Ino, Name, ops::Write, txn::TxnId, txn::TxnPart};

fn free(p: &Partition, key: LockKey) -> FsResult<()> {
    if p.t.locks.contains(&key) { Err(FsError::Conflict) } else { Ok(()) }
}

/// Conflict when a transaction holds the name.
pub fn name_free(p: &Partition, parent: Ino, name: &Name) -> FsResult<()> {
    if p.t.locks.is_empty() { Ok(()) } else { free(p, LockKey::Name(parent, name.clone())) }
}

/// Conflict when a transaction is removing the directory: entries must not be inserted.
pub fn entries_shared(p: &Partition, dir: Ino) -> FsResult<()> {
    if p.t.locks.is_empty() {
        return Ok(());
    }
    match p.t.locks.get(&LockKey::Entries(dir)) {
        Some(lock) if lock.exclusive.is_some() => Err(FsError::Conflict),
        _ => Ok(()),
    }
}

/// Conflict when a transaction inserts into or removes from the directory: it must not be removed.
pub fn entries_exclusive(p: &Partition, dir: Ino) -> FsResult<()> {
    if p.t.locks.is_empty() { Ok(()) } else { free(p, LockKey::Entries(dir)) }
}

/// Conflict when a transaction changes the link count or parent of the inode.
pub fn link_free(p: &Partition, ino: Ino) -> FsResult<()> {
    if p.t.locks.is_empty() { Ok(()) } else { free(p, LockKey::Link(ino)) }
}

/// Whether a refresh is about to free the file. It must be neither opened nor changed meanwhile.
pub fn is_superseded(p: &Partition, ino: Ino) -> bool {
    let holder = || p.t.locks.get(&LockKey::Link(ino))?.exclusive.filter(|txn| txn.coordinator == p.id);
    may_supersede(p)
        && holder().and_then(|txn| p.t.txns.get(&txn.seq)).is_some_and(|r| matches!(r.write, Write::Supersede(_)))
}

/// Whether that may hold for any file.
pub fn may_supersede(p: &Partition) -> bool {
    !p.t.locks.is_empty()
}

/// Conflict when a directory move holds the topology.
pub fn topology_free(p: &Partition) -> FsResult<()> {
    free(p, LockKey::Topology)
}

/// Whether a linearizable read of the name must wait (reply Conflict, retry shortly): a transaction holds it and may
/// have been decided elsewhere (PROTOCOL 20).
pub fn blocked_name(p: &Partition, parent: Ino, name: &Name) -> bool {
    blocked(p, &LockKey::Name(parent, name.clone()))
}

/// The same for the attributes of an inode (link count, parent).
pub fn blocked_ino(p: &Partition, ino: Ino) -> bool {
    blocked(p, &LockKey::Link(ino))
}

fn blocked(p: &Partition, key: &LockKey) -> bool {
    if p.t.locks.is_empty() || p.faults.no_block {
        return false;
    }
    let Some(lock) = p.t.locks.get(key) else { return false };
    lock.exclusive.iter().chain(&lock.shared).any(|txn| txn.coordinator != p.id || hidden(p, txn.seq))
}

/// Whether readers must not see what the transaction has locked here: it may have been decided by a participant.
fn hidden(p: &Partition, seq: u64) -> bool {
    p.t.txns.get(&seq).is_none_or(|r| {
        !matches!(r.state, TxnState::Preparing | TxnState::Ancestry)
            || r.parts.iter().any(|(_, state)| *state == PartState::Delegated)
    })
}

/// How a part locks a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LockMode {
    Shared,
    Exclusive,
}

/// What a part locks where it is executed.
fn keys(part: &TxnPart) -> Vec<(LockKey, LockMode)> {
    match part {
        TxnPart::Topology => vec![(LockKey::Topology, LockMode::Exclusive)],
        TxnPart::Remove { parent, name, .. }
        | TxnPart::Insert { parent, name, .. }
        | TxnPart::Exchange { parent, name, .. }
        | TxnPart::Whiteout { parent, name, .. } => {
            vec![
                (LockKey::Name(*parent, name.clone()), LockMode::Exclusive),
                (LockKey::Entries(*parent), LockMode::Shared),
            ]
        }
        TxnPart::MakeDirectory { .. } | TxnPart::MakeFile { .. } => vec![],
        TxnPart::AddLink { ino }
        | TxnPart::DropLink { ino }
        | TxnPart::Supersede { ino, .. }
        | TxnPart::Moved { ino, .. } => {
            vec![(LockKey::Link(*ino), LockMode::Exclusive)]
        }
        TxnPart::Discard { ino, directory: false, .. } => vec![(LockKey::Link(*ino), LockMode::Exclusive)],
        TxnPart::Untrash { id, .. } => vec![(LockKey::Link(id.ino), LockMode::Exclusive)],
        TxnPart::RemoveDirectory { ino } | TxnPart::Discard { ino, .. } => {
            vec![(LockKey::Entries(*ino), LockMode::Exclusive), (LockKey::Link(*ino), LockMode::Exclusive)]
        }
    }
}

/// Conflict when another transaction holds what the part needs.
pub(crate) fn available(p: &Partition, txn: TxnId, part: &TxnPart) -> FsResult<()> {
    for (key, mode) in keys(part) {
        let Some(lock) = p.t.locks.get(&key) else { continue };
        let others = |held: &TxnId| *held != txn;
        if lock.exclusive.is_some_and(|h| others(&h)) || (mode == LockMode::Exclusive && lock.shared.iter().any(others))
        {
            return Err(FsError::Conflict);
        }
    }
    Ok(())
}

/// Takes the part's locks, which [`available`] has found free.
pub(crate) fn take(p: &mut Partition, txn: TxnId, part: &TxnPart) {
    for (key, mode) in keys(part) {
        let mut lock = p.t.locks.get(&key).unwrap_or_default();
        match mode {
            LockMode::Shared => lock.shared.push(txn),
            LockMode::Exclusive => lock.exclusive = Some(txn),
        }
        p.t.locks.put(&key, &lock);
    }
}

/// Gives the part's locks back.
pub(crate) fn release(p: &mut Partition, txn: TxnId, part: &TxnPart) {
    for (key, mode) in keys(part) {
        let Some(mut lock) = p.t.locks.get(&key) else { continue };
        match mode {
            LockMode::Shared => {
                if let Some(i) = lock.shared.iter().position(|t| *t == txn) {
                    lock.shared.remove(i);
                }
            }
            LockMode::Exclusive if lock.exclusive == Some(txn) => lock.exclusive = None,
            LockMode::Exclusive => {}
        }
        if lock == Lock::default() {
            p.t.locks.remove(&key);
        } else {
            p.t.locks.put(&key, &lock);
        }
    }
}
