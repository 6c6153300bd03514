//! A partition as coordinator: begin, collect replies, decide, finish. A crash at any point loses nothing: the next
//! leader derives what to send from the records ([`Partition::txn_work`]).

use crate::{
    Behaviour, Cx, InternalReply, Partition, locks,
    ops::quota,
    record::{PartState, TxnRecord, TxnState, wire::fingerprint},
    session::{self, Admission},
    txn::{
        derive::{self, Derived},
        participant, reply,
    },
};
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, RangeKey, SessionId, limits,
    ops::{Caller, RenameMode, Write, WriteReply},
    txn::{PartReply, TxnId, TxnMessage, TxnPart, TxnStep},
};

/// Reply to the client when the transaction is decided and, if committed, applied everywhere.
type Final = Option<FsResult<WriteReply>>;

/// Begins (or finds) the transaction of a client's request. Err = refused, nothing stored.
pub(crate) fn begin(
    p: &mut Partition,
    cx: &mut Cx,
    caller: &Caller,
    write: &Write,
    spill_to: Option<RangeKey>,
) -> FsResult<InternalReply> {
    if !p.owns(write.route()) {
        return Err(FsError::WrongRange);
    }
    let print = fingerprint(write);
    match session::check(p, caller, print)? {
        Admission::Done(result) => return Ok(InternalReply::Reply { op: None, result }),
        Admission::Running(seq) => return Ok(InternalReply::Begun(TxnId { coordinator: p.id, seq })),
        Admission::Fresh => {}
    }
    if p.meta.next_txn - floor(p) >= limits::TXN_WINDOW_MAX {
        return Err(FsError::Overloaded);
    }
    if matches!(write, Write::Supersede(x) if x.term != cx.at.term) {
        return Err(FsError::Conflict); // another leader may have let sessions open the file
    }
    let parts = match derive::parts(p, write, spill_to) {
        Ok(Derived::Parts(parts)) => parts,
        Ok(Derived::Nothing(reply)) => return at_once(p, caller, print, Ok(reply)),
        Err(e) if session::is_outcome(e) => return at_once(p, caller, print, Err(e)),
        Err(e) => return Err(e),
    };
    let seq = p.meta.next_txn;
    p.meta.next_txn += 1;
    let record = TxnRecord {
        session: caller.session,
        token: caller.token,
        op: caller.op,
        write: write.clone(),
        spill_to,
        state: TxnState::Preparing,
        parts: parts.into_iter().map(|part| (part, PartState::Held)).collect(),
    };
    save(p, seq, &record);
    session::running(p, caller, print, seq);
    let txn = TxnId { coordinator: p.id, seq };
    match advance(p, cx, seq, record) {
        None => Ok(InternalReply::Begun(txn)),
        Some(Err(e)) if !session::is_outcome(e) => Err(e),
        Some(result) => Ok(InternalReply::Reply { op: Some(txn), result }),
    }
}

fn at_once(p: &mut Partition, caller: &Caller, print: u64, result: FsResult<WriteReply>) -> FsResult<InternalReply> {
    p.meta.operations += 1;
    session::remember(p, caller, print, &result);
    Ok(InternalReply::Reply { op: None, result })
}

/// Writes the record of a transaction, and has the leader look at it.
fn save(p: &mut Partition, seq: u64, r: &TxnRecord) {
    p.t.txns.put(&seq, r);
    p.advanced.push(seq);
}

/// Every transaction with a lower number is finished everywhere.
pub(crate) fn floor(p: &Partition) -> u64 {
    p.running_txns().next().unwrap_or(p.meta.next_txn)
}

/// Issues the requests that can be issued, and decides when all have a reply.
fn advance(p: &mut Partition, cx: &mut Cx, seq: u64, mut r: TxnRecord) -> Final {
    match ask(p, cx, seq, &mut r) {
        Ok(true) => {}
        Ok(false) => return abort(p, seq, r, None),
        Err(e) => return abort(p, seq, r, Some(e)),
    }
    let open = |state: &PartState| matches!(state, PartState::Held | PartState::Asked | PartState::Delegated);
    if r.parts.iter().any(|(_, state)| open(state)) {
        save(p, seq, &r);
        return None;
    }
    if !moved_directories(&r).is_empty() && !p.faults.no_ancestry {
        r.state = TxnState::Ancestry;
        save(p, seq, &r);
        return None;
    }
    commit(p, cx, seq, r)
}

/// Whether a directory gets another parent, or may get one: an exchange learns late what the other name has.
fn may_move_directory(r: &TxnRecord) -> bool {
    matches!(r.parts.first(), Some((TxnPart::Topology, _)))
}

/// Directories that get another parent, and which. All parts are prepared.
pub(super) fn moved_directories(r: &TxnRecord) -> Vec<(Ino, Ino)> {
    if !may_move_directory(r) {
        return Vec::new();
    }
    let moved = r.parts.iter().filter_map(|(part, state)| match part {
        TxnPart::Moved { ino, parent } => Some((*ino, *parent, state.reply()?.attr?)),
        _ => None,
    });
    // Only an exchange may have locked the topology in vain. In all other cases replicas of earlier versions ask, too,
    // whatever a damaged inode says of its type.
    let exchange = matches!(&r.write, Write::Rename(x) if x.mode == RenameMode::Exchange);
    let moved = moved.filter(|(.., attr)| !exchange || attr.kind == FileKind::Directory);
    moved.map(|(ino, parent, _)| (ino, parent)).collect()
}

/// Prepares local parts, marks remote ones as asked. Ok(false): the request turned out to be a no-op.
fn ask(p: &mut Partition, cx: &mut Cx, seq: u64, r: &mut TxnRecord) -> FsResult<bool> {
    let txn = TxnId { coordinator: p.id, seq };
    if may_move_directory(r) {
        if r.parts[0].1 == PartState::Held {
            r.parts[0].1 = if p.owns(TxnPart::Topology.route()) {
                PartState::Local(participant::prepare(p, cx, txn, &TxnPart::Topology)?)
            } else {
                PartState::Asked
            };
        }
        if r.parts[0].1 == PartState::Asked {
            return Ok(true); // the topology before everything else (PROTOCOL 19)
        }
    }
    let (mut i, tree) = (0, quota::tree_of(p, &r.write));
    while i < r.parts.len() {
        let (todo, state) = &r.parts[i];
        if *state == PartState::Held && p.owns(todo.route()) {
            quota::stays(p, cx, todo, tree)?;
            if let (TxnPart::Remove { parent, name, .. }, Write::Rename(_)) = (todo, &r.write) {
                p.sort_leaving(cx, *parent, name)?;
            }
            let reply = participant::prepare(p, cx, txn, todo)?;
            r.parts[i].1 = PartState::Local(reply);
            if !found(p, r, i) {
                return Ok(false);
            }
        }
        i += 1;
    }
    let waiting = r.parts.iter().any(|(_, state)| matches!(state, PartState::Asked | PartState::Delegated));
    let mut held: Vec<usize> = (0..r.parts.len()).filter(|i| r.parts[*i].1 == PartState::Held).collect();
    if held.len() > 1 {
        held.retain(|i| !is_beside(p, r, *i));
    }
    let delegate = held.len() == 1 && !waiting && !may_move_directory(r);
    for (_, state) in &mut r.parts {
        if *state == PartState::Held {
            *state = if delegate { PartState::Delegated } else { PartState::Asked };
        }
    }
    Ok(true)
}

/// Whether part `i` only notes a ctime beside a participant that decides: nothing depends on it. It is executed at the
/// same time, so that a file moves in one round of messages wherever its inode is. A rename that fails may leave the
/// new ctime, and one may be missing when another transaction has the inode, which then notes its own.
fn is_beside(p: &Partition, r: &TxnRecord, i: usize) -> bool {
    let decides = |(part, state): &(TxnPart, PartState)| {
        matches!(part, TxnPart::Insert { .. }) && !matches!(state, PartState::Local(_))
    };
    let moved = matches!(r.parts[i].0, TxnPart::Moved { .. });
    moved && p.has(Behaviour::ParallelSteps) && !may_move_directory(r) && r.parts.iter().any(decides)
}

/// Part `i` has been prepared: an insert that found a dentry adds the part that takes the name from the old inode, an
/// exchange the one that moves it. False: it found the moved inode itself (rename between two names of one file does
/// nothing).
fn found(p: &Partition, r: &mut TxnRecord, i: usize) -> bool {
    let (
        part @ (TxnPart::Insert { parent, name, child, .. }
        | TxnPart::Exchange { parent, name, had: Ino(0), child, .. }),
        PartState::Ready(reply) | PartState::Local(reply),
    ) = &r.parts[i]
    else {
        return true;
    };
    let more = match (reply.existing, part, &r.write) {
        (Some((ino, _)), ..) if ino == *child => return false,
        (Some((ino, _)), TxnPart::Exchange { .. }, Write::Rename(x)) => TxnPart::Moved { ino, parent: x.parent },
        (Some((ino, kind)), ..) if !reply.done => participant::dropped(p, (*parent, name), ino, kind),
        _ => return true,
    };
    r.parts.push((more, PartState::Held));
    true
}

/// A participant has replied to prepare or execute.
pub(crate) fn prepared(
    p: &mut Partition,
    cx: &mut Cx,
    seq: u64,
    n: u32,
    result: &FsResult<PartReply>,
) -> FsResult<InternalReply> {
    let Some(mut r) = p.t.txns.get(&seq) else { return Ok(InternalReply::Done) };
    let i = n as usize;
    let Some((_, asked)) = r.parts.get(i) else { return Err(FsError::Invalid) };
    let delegated = *asked == PartState::Delegated;
    if delegated && matches!(r.state, TxnState::Aborted(_)) {
        // It was executed beside the part that has refused.
        r.parts[i].1.close();
        keep_or_remove(p, seq, &r);
        return Ok(InternalReply::Done);
    }
    if r.state != TxnState::Preparing || !matches!(asked, PartState::Asked | PartState::Delegated) {
        return Ok(InternalReply::Done); // a repeated reply
    }
    match result {
        Ok(reply) => {
            let closed = reply.done && delegated;
            let reply = reply.clone();
            r.parts[i].1 = if closed { PartState::Closed(Some(reply)) } else { PartState::Ready(reply) };
            let go = closed || found(p, &mut r, i);
            let end = if go { advance(p, cx, seq, r) } else { abort(p, seq, r, None) };
            Ok(internal_reply(p, seq, end))
        }
        // An earlier version cannot read the step. It is still sent the end: a late copy may find it upgraded.
        Err(FsError::UpgradeNeeded) if !delegated => {
            let end = abort(p, seq, r, Some(FsError::Invalid));
            Ok(internal_reply(p, seq, end))
        }
        // Only what the participant has remembered counts as a reply.
        Err(e) if !session::is_outcome(*e) && *e != FsError::Conflict => Err(FsError::Invalid),
        Err(e) => {
            r.parts[i].1.close();
            let end = if is_beside(p, &r, i) { advance(p, cx, seq, r) } else { abort(p, seq, r, Some(*e)) };
            Ok(internal_reply(p, seq, end))
        }
    }
}

fn internal_reply(p: &Partition, seq: u64, end: Final) -> InternalReply {
    match end {
        None => InternalReply::Done,
        Some(result) => InternalReply::Reply { op: Some(TxnId { coordinator: p.id, seq }), result },
    }
}

/// The ancestry of a directory move was checked.
pub(crate) fn ancestry(p: &mut Partition, cx: &mut Cx, seq: u64, cycle: bool) -> InternalReply {
    let Some(r) = p.t.txns.get(&seq) else { return InternalReply::Done };
    if r.state != TxnState::Ancestry {
        return InternalReply::Done;
    }
    let end = if cycle { abort(p, seq, r, Some(FsError::Invalid)) } else { commit(p, cx, seq, r) };
    internal_reply(p, seq, end)
}

/// A participant finished commit or abort.
pub(crate) fn finished(p: &mut Partition, cx: &mut Cx, seq: u64, n: u32, reply: &PartReply) -> FsResult<InternalReply> {
    let Some(mut r) = p.t.txns.get(&seq) else { return Ok(InternalReply::Done) };
    let Some((_, part)) = r.parts.get_mut(n as usize) else { return Err(FsError::Invalid) };
    match r.state {
        TxnState::Committed if matches!(part, PartState::Ready(_)) => {
            *part = PartState::Closed(Some(reply.clone()));
            let end = close(p, cx, seq, r);
            Ok(internal_reply(p, seq, end))
        }
        TxnState::Aborted(_) if matches!(part, PartState::Asked | PartState::Ready(_)) => {
            part.close();
            keep_or_remove(p, seq, &r);
            Ok(InternalReply::Done)
        }
        _ => Ok(InternalReply::Done),
    }
}

fn keep_or_remove(p: &mut Partition, seq: u64, r: &TxnRecord) {
    if r.parts.iter().all(|(_, state)| state.is_closed()) {
        p.t.txns.remove(&seq);
    } else {
        save(p, seq, r);
    }
}

/// Decides for commit: applies local parts, leaves the others to messages.
fn commit(p: &mut Partition, cx: &mut Cx, seq: u64, mut r: TxnRecord) -> Final {
    r.state = TxnState::Committed;
    reply::complete(&mut r);
    let txn = TxnId { coordinator: p.id, seq };
    for (todo, state) in &mut r.parts {
        if *todo != TxnPart::Topology {
            commit_local(p, cx, txn, todo, state);
        }
    }
    close(p, cx, seq, r)
}

/// Commits a part if it was prepared here.
fn commit_local(p: &mut Partition, cx: &mut Cx, txn: TxnId, todo: &TxnPart, state: &mut PartState) {
    let PartState::Local(before) = state else { return };
    // It cannot fail: prepare validated it and its locks kept it valid. A damaged state is for fsck to report.
    let after = participant::commit(p, cx, txn, todo, before).unwrap_or_else(|_| before.clone());
    *state = PartState::Closed(Some(after));
}

/// Finishes a committed transaction when everything is applied. The topology goes last: the next move's ancestry check
/// must see this one's parent pointer.
fn close(p: &mut Partition, cx: &mut Cx, seq: u64, mut r: TxnRecord) -> Final {
    if r.parts.iter().skip(1).all(|(_, state)| state.is_closed())
        && let Some((TxnPart::Topology, state)) = r.parts.first_mut()
    {
        let txn = TxnId { coordinator: p.id, seq };
        commit_local(p, cx, txn, &TxnPart::Topology, state);
    }
    if r.parts.iter().any(|(_, state)| !state.is_closed()) {
        save(p, seq, &r);
        return None;
    }
    p.t.txns.remove(&seq);
    p.meta.transactions += 1;
    p.meta.operations += 1;
    let result = reply::build(&r);
    session::finished(p, r.session, r.op, &result);
    Some(result)
}

/// Decides for abort. `error` None = the request was a no-op and succeeds.
fn abort(p: &mut Partition, seq: u64, mut r: TxnRecord, error: Option<FsError>) -> Final {
    let txn = TxnId { coordinator: p.id, seq };
    r.state = TxnState::Aborted(error);
    for (todo, state) in &mut r.parts {
        match state {
            PartState::Local(_) => {
                locks::release(p, txn, todo);
                state.close();
            }
            PartState::Held => state.close(),
            PartState::Asked | PartState::Delegated | PartState::Ready(_) | PartState::Closed(_) => {}
        }
    }
    keep_or_remove(p, seq, &r);
    let result = match error {
        None => reply::no_op(&r),
        // The name may be another file's by now, and then no repetition would succeed.
        Some(FsError::Conflict) if matches!(r.write, Write::Supersede(_)) => Err(FsError::WouldBlock),
        Some(e) => Err(e),
    };
    session::finished(p, r.session, r.op, &result);
    Some(result)
}

/// Most transactions that a command aborts.
const ABORTS_MAX: usize = 256;

/// Aborts the undecided transactions of an ended session, ABORTS_MAX per command. False while there is one that
/// commits, that a participant may decide, or that must still be aborted.
pub(crate) fn end_session(p: &mut Partition, id: SessionId) -> bool {
    let mine: Vec<(u64, TxnRecord)> = p.t.txns.iter().filter(|(_, r)| r.session == id).collect();
    let (mut clear, mut aborted) = (true, 0);
    for (seq, r) in mine {
        let delegated = r.parts.iter().any(|(_, state)| *state == PartState::Delegated);
        match r.state {
            TxnState::Aborted(_) if !delegated => {}
            TxnState::Preparing | TxnState::Ancestry if !delegated && aborted < ABORTS_MAX => {
                aborted += 1;
                abort(p, seq, r, Some(FsError::Stale));
            }
            _ => clear = false,
        }
    }
    clear
}

/// Messages that the transaction needs now.
pub(crate) fn messages(p: &Partition, seq: u64, r: &TxnRecord, floor: u64, out: &mut Vec<TxnMessage>) {
    let txn = TxnId { coordinator: p.id, seq };
    let rest_closed = r.parts.iter().skip(1).all(|(_, state)| state.is_closed());
    for (n, (todo, state)) in r.parts.iter().enumerate() {
        let step = match (r.state, state) {
            (TxnState::Preparing, PartState::Asked) => TxnStep::Prepare(todo.clone()),
            (TxnState::Preparing | TxnState::Aborted(_), PartState::Delegated) => TxnStep::Execute(todo.clone()),
            (TxnState::Committed, PartState::Ready(_)) if *todo != TxnPart::Topology || rest_closed => {
                TxnStep::Commit(todo.clone())
            }
            (TxnState::Aborted(_), PartState::Asked | PartState::Ready(_)) => TxnStep::Abort(todo.route()),
            _ => continue,
        };
        let project = quota::tree_of(p, &r.write);
        out.push(TxnMessage { txn, part: n as u32, floor, session: r.session, project, step });
    }
}
