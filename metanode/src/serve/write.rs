//! The way of a client's mutation: owner, plan, one command or a transaction, reply.

use crate::{
    loads::data_in,
    node::Metanode,
    replica::{Replica, ReplicaCounters},
    staging::StagedLoad,
};
use bytes::Bytes;
use fusefs_meta_state::{
    Asked, InternalReply, Partition, WantedLock, WritePlan, ops::copy_queue::Uncopied, session::Admission,
};
use fusefs_types::{
    FsError, Hlc, Ino, SessionId,
    auth::Principal,
    cluster::Fill,
    lock::{LockOp, SetLock},
    ops::{Caller, Create, Envelope, NewNode, Refusal, RemoveXattr, Write, WriteReply},
    txn::{Internal, TxnId},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{sync::SemaphorePermit, time::Instant};

/// Longest time a request is worked on here, whatever its deadline.
const REQUEST_MAX: Duration = Duration::from_secs(10);
/// How long conflicts are retried here before the client receives one.
const CONFLICT_BUDGET: Duration = Duration::from_millis(500);

/// A create of a file while it is under way: the creator holds the new inode open without ever asking to open it.
struct CreateInFlight<'a>(Option<(&'a Replica, u64)>);

impl<'a> CreateInFlight<'a> {
    async fn of(
        replica: &'a Replica,
        envelope: &Envelope,
        session: SessionId,
        write: &Write,
    ) -> Result<CreateInFlight<'a>, Refusal> {
        if !write.creates_file() {
            return Ok(CreateInFlight(None));
        }
        let (number, stir) = {
            let mut open_files = replica.open_files.lock();
            open_files.creating(session, replica.shared.last(), envelope.order)
        };
        let mut create = CreateInFlight(Some((replica, number)));
        // The create itself ends what the log says about a resting session, but not a `Rest` that is still under way.
        if stir.is_some()
            && let Err(refusal) = replica.stir(session, stir).await
        {
            create.end(None, false);
            return Err(refusal);
        }
        Ok(create)
    }
    fn settle(&mut self, result: &Result<WriteReply, Refusal>) {
        let ino = match result {
            // Another partition keeps track of an inode that it has.
            Ok(WriteReply::Created { attr, .. }) => {
                Some(attr.ino).filter(|ino| self.0.is_some_and(|(replica, _)| replica.shared.owns((*ino).into())))
            }
            _ => None,
        };
        self.end(ino, matches!(result, Err(r) if r.error == FsError::Unavailable));
    }
    fn end(&mut self, ino: Option<Ino>, unknown: bool) {
        if let Some((replica, number)) = self.0.take() {
            replica.open_files.lock().created(number, ino, unknown);
        }
    }
}

impl Drop for CreateInFlight<'_> {
    fn drop(&mut self) {
        self.end(None, true);
    }
}

/// Deadline of a request.
pub(crate) fn deadline(envelope: &Envelope) -> Instant {
    let asked = Duration::from_millis(u64::from(envelope.deadline_ms));
    Instant::now() + if asked.is_zero() { REQUEST_MAX } else { asked.min(REQUEST_MAX) }
}

/// An attribute that no file has: `apply` refuses the namespace.
const NOWHERE: &[u8] = b"system.refused";

/// A change that never does anything: it takes the place of a refused one in the log.
fn nothing(instead_of: &Write) -> Write {
    Write::RemoveXattr(RemoveXattr { ino: instead_of.route().ino, name: Bytes::from_static(NOWHERE) })
}

/// Refuses a mutation for want of room, or because a replica of an earlier version would stop at it. Another copy of
/// the request may be on its way, to this leader or the next one: so the refusal is logged under the operation's id,
/// and the first copy in the log decides. A node without room keeps a little free for such entries. Conflict: the
/// mutation was executed, and a retry gets its reply.
async fn refuse(replica: &Replica, caller: &Caller, write: &Write, why: FsError) -> Refusal {
    match replica.client(caller.clone(), nothing(write), Hlc(0)).await {
        Err(r) if r.error == FsError::FingerprintMismatch => FsError::Conflict.into(),
        Err(r) if r.error.code() >= FsError::NotLeader.code() => r,
        _ => why.into(),
    }
}

/// Has the client upload the bytes instead. It commits them under a new operation, so the refusal is logged: a late
/// copy of this request must not write them too. Only a synchronous append keeps its operation for the second try.
async fn refuse_staging(replica: &Replica, caller: &Caller, write: &Write) -> Refusal {
    ReplicaCounters::add(&replica.counters.staging_refusals);
    match write {
        Write::Append(x) if !x.acknowledged => FsError::UseObject.into(),
        _ => refuse(replica, caller, write, FsError::UseObject).await,
    }
}

/// The log has another mutation under the same operation: was that the refusal of this one?
async fn mismatch(replica: &Replica, caller: &Caller, write: &Write) -> Result<WriteReply, Refusal> {
    match (replica.client(caller.clone(), nothing(write), Hlc(0)).await, WantedLock::of(caller.session, write)) {
        (Err(r), _) if r.error.code() >= FsError::NotLeader.code() => Err(r),
        (_, Some(wanted)) => Ok(kept_back(&wanted)),
        // These are never refused for want of room. Since then the partition has learnt them.
        _ if matches!(write, Write::SetAttr(_) | Write::Untrash(_)) => Err(FsError::NotSupported.into()),
        _ if write.inline_bytes() > 0 => Err(FsError::UseObject.into()),
        _ => Err(FsError::NoSpace.into()),
    }
}

/// Every path begins at the root, so all other mounts would stand still while its delegate is silent.
fn asks_for_shared_root(replica: &Replica, caller: &Caller, write: &Write) -> bool {
    let is_refused = |p: &Partition| {
        p.reply_of(caller.session, caller.op).is_none() && p.attached().iter().any(|other| *other != caller.session)
    };
    matches!(write, Write::Delegate(x) if x.dir == Ino::ROOT)
        && replica.group.read(|m| m.partition().is_ok_and(is_refused))
}

/// A copy that shared imported data would be lost with the source's object. When refused, the client copies the bytes.
fn shares_imported_data(replica: &Replica, caller: &Caller, write: &Write) -> bool {
    let Write::CopyRange(x) = write else { return false };
    let is_refused = |p: &Partition| {
        p.usage().external_bytes > 0
            && p.reply_of(caller.session, caller.op).is_none()
            && matches!(p.uncopied(x.from, x.skip), Uncopied::Data(e, _) if e.offset < x.skip.saturating_add(x.len))
    };
    replica.group.read(|m| m.partition().is_ok_and(is_refused))
}

/// The reply to an attempt at a lock that earlier calls come before: as if a lock was in the way.
fn kept_back(wanted: &WantedLock) -> WriteReply {
    WriteReply::LockBlocked(wanted.as_held())
}

impl Metanode {
    /// Executes a mutation exactly once. The refusal says whether and where to retry.
    pub async fn write(self: &Arc<Self>, envelope: Envelope, write: Write) -> Result<WriteReply, Refusal> {
        let session = match self.admit(&envelope)? {
            Principal::Session(session, _) => session,
            Principal::Cluster => envelope.session,
        };
        let op = envelope.op.filter(|_| session.0 != 0).ok_or(FsError::Invalid)?;
        let replica = self.owner(envelope.volume, write.route())?;
        replica.lead()?;
        replica.check_fence(session)?;
        // Read-only mounts go on, and may lock what they read.
        if !matches!(write, Write::SetLock(_)) {
            self.takeovers.check(replica.volume)?;
        }
        ReplicaCounters::add(&replica.counters.writes);
        replica.counters.written_bytes.fetch_add(data_in(&write), Ordering::Relaxed);
        let caller = Caller { session, token: envelope.token, op, acks: envelope.acks.clone() };
        replica.await_closing_before(session, &write).await;
        let (end, patience) = (deadline(&envelope), Instant::now() + CONFLICT_BUDGET);
        let mut attached = false;
        loop {
            let unlocked = replica.shared.unlocked();
            // Anew for every attempt: another term may have begun during an attach, with an empty table.
            let mut create = CreateInFlight::of(&replica, &envelope, session, &write).await?;
            replica.note_release(session, &write);
            let result = self.attempt(&replica, &envelope, &caller, &write, end).await;
            create.settle(&result);
            if let Write::SetLock(SetLock { ino, owner, start, end, op, .. }) = write
                && op != LockOp::Unlock
                && matches!(result, Ok(WriteReply::LockBlocked(_)) | Err(Refusal { error: FsError::NoLocks, .. }))
            {
                replica.note_refused(&WantedLock { ino, session, owner, start, end, write: op == LockOp::Write });
            }
            match result {
                Err(r) if r.error == FsError::NotAttached && !attached => {
                    attached = true;
                    self.attach(&replica, session, envelope.token).await?;
                }
                Err(r) if r.error == FsError::Conflict && Instant::now() < patience.min(end) => {
                    ReplicaCounters::add(&replica.counters.conflicts);
                    // Also the sender's own directories: its client returns them before it sends a change.
                    let asked = (Asked::Write(&write), SessionId(0));
                    if !self.wait_for_return(&replica, asked, patience.min(end)).await? {
                        // An unlock wakes all requests that wait for it; the jitter keeps them apart.
                        let _ = tokio::time::timeout(Duration::from_millis(5), unlocked).await;
                        self.jitter(2).await;
                    }
                }
                Ok(WriteReply::Locked { attr, .. }) => {
                    return Ok(WriteReply::Locked { attr, quiet_ms: replica.locks_quiet_ms(session, attr.ino) });
                }
                Ok(WriteReply::Delegated(given)) => return replica.grant(given),
                // This reply does not renew the delegation, so the leader need not note the contact.
                Ok(WriteReply::DelegatedEmpty(all)) => {
                    replica.counters.delegated.fetch_add(all.len() as u64, Ordering::Relaxed);
                    return Ok(WriteReply::DelegatedEmpty(all));
                }
                Err(r) if r.error == FsError::WrongRange => return Err(self.wrong_range(envelope.volume)),
                Err(r) if r.error == FsError::FingerprintMismatch => {
                    return mismatch(&replica, &caller, &write).await;
                }
                other => {
                    let Write::Create(x @ Create { node: NewNode::File, .. }) = &write else { return other };
                    return self.open_spilled(&replica, (&envelope, session), x, other).await;
                }
            }
        }
    }

    async fn attempt(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        envelope: &Envelope,
        caller: &Caller,
        write: &Write,
        end: Instant,
    ) -> Result<WriteReply, Refusal> {
        let is_unsafe = asks_for_shared_root(replica, caller, write) || shares_imported_data(replica, caller, write);
        if write.level() > replica.shared.level() || is_unsafe {
            return Err(refuse(replica, caller, write, FsError::NotSupported).await);
        }
        let (plan, running) = replica.group.read(|m| {
            let p = m.partition()?;
            Ok::<_, FsError>((p.plan(write), p.reply_of(caller.session, caller.op)))
        })?;
        if let Some(Admission::Running(seq)) = running {
            return self.await_reply(replica, caller, TxnId { coordinator: replica.id, seq }, end).await;
        }
        let wanted = WantedLock::of(caller.session, write);
        if running.is_none()
            && let Some(wanted) = &wanted
            && !replica.lock_queue(|queue, p, (_, now_ms)| queue.may_try(p, wanted, now_ms))?
        {
            // In the log, so that no late copy gets the lock for a call that has given up.
            let refusal = refuse(replica, caller, write, FsError::WouldBlock).await;
            return if refusal.error == FsError::WouldBlock { Ok(kept_back(wanted)) } else { Err(refusal) };
        }
        let _staged = if running.is_none() { self.staging_turn(replica, caller, write).await? } else { None };
        let spill_to = if running.is_none() { self.spill(replica, write, plan).await } else { None };
        if running.is_none()
            && let Err(error) = self.room.admit(write, self.advice.fill(replica.id), spill_to.is_some())
        {
            let room = error == FsError::NoSpace;
            return Err(if room { refuse(replica, caller, write, error).await } else { error.into() });
        }
        let delegates = matches!(write, Write::Delegate(_) | Write::DelegateEmpty(_));
        if running.is_none() && delegates && (replica.is_ahead() || self.is_tight(replica)) {
            // The delegate's time would drift from the partition's, and each of its local replies be wrong; or it would
            // bring more than there is room for. After this error it asks for no directory here for a while.
            return Err(refuse(replica, caller, write, FsError::NoSpace).await);
        }
        if spill_to.is_none() && plan != WritePlan::Transaction {
            let begun = Instant::now();
            let result = replica.client(caller.clone(), write.clone(), envelope.hlc).await;
            self.staging.committed(caller.session, begun);
            if matches!(&result, Err(r) if r.error == FsError::UseObject) {
                return Err(refuse_staging(replica, caller, write).await); // `apply` stores no refusal
            }
            wanted.iter().for_each(|wanted| replica.lock_tried(wanted, &result));
            result.iter().for_each(|reply| replica.candidates.lock().written(write, reply, replica.boot_ms()));
            return result;
        }
        ReplicaCounters::add(&replica.counters.transactions);
        let begin = Internal::TxnBegin { caller: caller.clone(), write: write.clone(), spill_to };
        let begun = {
            let _turn = replica.turns.take(caller.session, write.memory_bytes()).await?;
            match write {
                Write::Supersede(x) if running.is_none() => {
                    Box::pin(self.supersede(replica, caller.clone(), x.clone())).await?
                }
                _ => replica.internal(begin, envelope.hlc).await?,
            }
        };
        match begun {
            InternalReply::Reply { result, .. } => Ok(result?),
            InternalReply::Begun(txn) => self.await_reply(replica, caller, txn, end).await,
            _ => Err(FsError::Io.into()),
        }
    }

    /// Whether a partition has no room for what delegates would bring, or puts new files elsewhere, which they cannot.
    pub(super) fn is_tight(&self, replica: &Replica) -> bool {
        self.is_short(replica)
            || replica.is_inline_full()
            || self.is_over_budget(replica)
            || self.spills(replica, &NewNode::File)
    }

    /// Whether more inline data of this partition would endanger the disk that all volumes share.
    fn is_over_budget(&self, replica: &Replica) -> bool {
        let limits = self.packing.limits();
        limits.is_overloaded && replica.shared.unstaged() > limits.level
    }

    /// Whether this node, or another one with a replica of the partition, refuses growth.
    fn is_short(&self, replica: &Replica) -> bool {
        self.room.is_short() || self.fill(replica) >= Fill::Full
    }

    /// Admits or refuses the inline data of a mutation. Only staged data needs a turn. Staging is also refused while a
    /// metanode is short of memory or disk; the client then uploads the data.
    async fn staging_turn(
        &self,
        replica: &Replica,
        caller: &Caller,
        write: &Write,
    ) -> Result<Option<SemaphorePermit<'_>>, Refusal> {
        if !write.is_staged() {
            let is_refused = write.inline_bytes() > 0 && self.is_over_budget(replica);
            return if is_refused { Err(refuse_staging(replica, caller, write).await) } else { Ok(None) };
        }
        let inline = replica.group.read(|m| m.partition().map(|p| p.usage().inline_bytes))?;
        let load = StagedLoad { staged: replica.shared.staged(), inline };
        if !self.is_short(replica)
            && !self.packing.limits().is_overloaded
            && self.staging.is_bearable(caller.session)
            && let Some(turn) = self.staging.admit(write.inline_bytes(), load).await
        {
            return Ok(Some(turn));
        }
        Err(refuse_staging(replica, caller, write).await)
    }

    /// Waits for the end of a running transaction.
    async fn await_reply(
        &self,
        replica: &Replica,
        caller: &Caller,
        txn: TxnId,
        end: Instant,
    ) -> Result<WriteReply, Refusal> {
        let reply = replica.shared.wait(txn);
        // It may have ended before we began to wait.
        let state = replica.group.read(|m| Ok::<_, FsError>(m.partition()?.reply_of(caller.session, caller.op)))?;
        match state {
            Some(Admission::Done(result)) => return Ok(result?),
            Some(_) => {}
            None => return Err(FsError::Conflict.into()),
        }
        match tokio::time::timeout_at(end, reply).await {
            Ok(Ok(result)) => Ok(result?),
            Ok(Err(_)) | Err(_) => Err(FsError::Unavailable.into()),
        }
    }
}
