//! Sessions, fences, stored replies (`docs/design/metadata.md`).
//!
//! A restarted client waits for no partition to fence its predecessor, which the journal's lock has already excluded.

pub mod acks;
mod leave;

use crate::{
    Behaviour, Cx, InternalReply, Partition,
    record::{Leaving, ReplyKey, Session, StoredReply, reply::StoredOutcome},
};
use fusefs_types::{
    FsError, FsResult, Hlc, SessionId, Token,
    ids::{AckRange, OpId},
    limits,
    ops::{Caller, WriteReply},
    txn::Internal,
};

/// Whether a mutation was seen before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// No: execute it.
    Fresh,
    /// It was executed: this is its reply.
    Done(FsResult<WriteReply>),
    /// Transaction `seq` of this partition works on it.
    Running(u64),
}

/// Checks session, token, acknowledgements and stored replies of a mutation (PROTOCOL 10-18).
///
/// Errors: Stale (session ended), NotAttached and Fenced (older token) change nothing. TooOld (its reply was
/// acknowledged), FingerprintMismatch and Overloaded (reply table full) come later: as after a success, a newer token
/// is remembered and acknowledged replies are dropped.
pub fn check(p: &mut Partition, caller: &Caller, fingerprint: u64) -> FsResult<Admission> {
    let mut session = live(p, caller.session)?;
    if caller.token < session.token && !p.faults.no_fence {
        return Err(FsError::Fenced);
    }
    let before = session.clone();
    session.token = session.token.max(caller.token);
    let key = ReplyKey { session: caller.session, op: caller.op };
    acks::take(p, caller.session, &mut session, &caller.acks);
    if session != before {
        p.t.sessions.put(&caller.session, &session);
    }
    if p.faults.no_dedupe {
        return Ok(Admission::Fresh);
    }
    if let Some(reply) = p.t.replies.get(&key) {
        return match reply.outcome {
            _ if reply.fingerprint != fingerprint => Err(FsError::FingerprintMismatch),
            StoredOutcome::Done(result) => {
                p.repeated += 1;
                Ok(Admission::Done(result))
            }
            StoredOutcome::Running(seq) => Ok(Admission::Running(seq)),
        };
    }
    if acks::contains(&session.acked, &caller.op) {
        return Err(FsError::TooOld);
    }
    if session.replies as usize >= replies_max(p) {
        return Err(FsError::Overloaded);
    }
    Ok(Admission::Fresh)
}

/// Stored replies that a session may have now.
fn replies_max(p: &Partition) -> usize {
    let is_reached = |(bytes, _): &(u64, usize)| p.t.replies.bytes() >= *bytes && p.has(Behaviour::BoundedReplies);
    limits::REPLIES_BY_BYTES.into_iter().rfind(is_reached).map_or(limits::REPLIES_PER_SESSION_MAX, |(_, most)| most)
}

/// [`check`] for a command that runs here alone: a retry gets the stored reply; a transaction that works on the same
/// operation is Conflict (the retry must be planned again, as a transaction).
pub fn admit(p: &mut Partition, caller: &Caller, fingerprint: u64) -> FsResult<Option<FsResult<WriteReply>>> {
    match check(p, caller, fingerprint)? {
        Admission::Fresh => Ok(None),
        Admission::Done(result) => Ok(Some(result)),
        Admission::Running(_) => Err(FsError::Conflict),
    }
}

/// Whether an error is an outcome of the operation, to be stored, rather than a refusal to try it now.
pub fn is_outcome(error: FsError) -> bool {
    error.code() < 1000
}

/// Stores the reply of a mutation in the command that has its effect. Refusals are not stored.
pub fn remember(p: &mut Partition, caller: &Caller, fingerprint: u64, result: &FsResult<WriteReply>) {
    store(p, caller.session, caller.op, fingerprint, StoredOutcome::Done(result.clone()));
}

/// Notes that transaction `seq` works on the operation.
pub(crate) fn running(p: &mut Partition, caller: &Caller, fingerprint: u64, seq: u64) {
    store(p, caller.session, caller.op, fingerprint, StoredOutcome::Running(seq));
}

/// Replaces the note of [`running`] by the result; a refusal leaves nothing, so that a retry starts afresh.
pub(crate) fn finished(p: &mut Partition, session: SessionId, op: OpId, result: &FsResult<WriteReply>) {
    let Some(row) = p.t.replies.get(&ReplyKey { session, op }) else { return };
    store(p, session, op, row.fingerprint, StoredOutcome::Done(result.clone()));
}

fn store(p: &mut Partition, id: SessionId, op: OpId, fingerprint: u64, outcome: StoredOutcome) {
    let Ok(mut session) = live(p, id) else { return };
    let key = ReplyKey { session: id, op };
    let drop = matches!(&outcome, StoredOutcome::Done(Err(e)) if !is_outcome(*e))
        || (matches!(outcome, StoredOutcome::Done(_)) && acks::contains(&session.acked, &op));
    let before = session.replies;
    if drop {
        session.replies -= u32::from(p.t.replies.remove(&key));
    } else {
        session.replies += u32::from(p.t.replies.put(&key, &StoredReply { fingerprint, outcome }));
    }
    if session.replies != before {
        p.t.sessions.put(&id, &session);
    }
}

/// The session if it is attached and lives. Errors: Stale, NotAttached.
pub(crate) fn live(p: &Partition, id: SessionId) -> FsResult<Session> {
    match p.t.sessions.get(&id) {
        None => Err(FsError::NotAttached),
        Some(s) if s.ended.is_some() => Err(FsError::Stale),
        Some(s) => Ok(s),
    }
}

/// Executes a session command but [`end`].
pub fn apply(p: &mut Partition, cx: &Cx, internal: &Internal) -> FsResult<InternalReply> {
    match internal {
        Internal::Attach { session, token } => attach(p, cx.now, *session, *token)?,
        Internal::Fence { session, token } => fence(p, *session, *token),
        Internal::Acknowledge { session, token, acks } => acknowledge(p, *session, *token, acks)?,
        _ => return Err(FsError::Invalid),
    }
    Ok(InternalReply::Done)
}

/// Errors: Stale (ended before; the master recorded the attachment too late), Fenced.
fn attach(p: &mut Partition, now: Hlc, id: SessionId, token: Token) -> FsResult<()> {
    let mut session = match live(p, id) {
        Err(FsError::NotAttached) => Session { since: now, ..Session::default() },
        other => other?,
    };
    if token < session.token {
        return Err(FsError::Fenced);
    }
    session.token = token;
    p.t.sessions.put(&id, &session);
    Ok(())
}

/// A session that is not here needs no fence: it must attach first, and then the masters refuse an older token.
pub(crate) fn fence(p: &mut Partition, id: SessionId, token: Token) {
    if let Ok(session) = live(p, id)
        && session.token < token
    {
        p.t.sessions.put(&id, &Session { token, ..session });
    }
}

/// Conflict while more of these replies are stored than one command drops. Errors: Stale, NotAttached, Fenced.
fn acknowledge(p: &mut Partition, id: SessionId, token: Token, acks: &[AckRange]) -> FsResult<()> {
    let mut session = live(p, id)?;
    if token < session.token {
        return Err(FsError::Fenced);
    }
    let before = session.clone();
    let more = acks::take(p, id, &mut session, acks);
    if session != before {
        p.t.sessions.put(&id, &session);
    }
    if more { Err(FsError::Conflict) } else { Ok(()) }
}

/// Ends a session. False while something of it is left here; its transactions are left to `txn::end_session`.
pub(crate) fn end(p: &mut Partition, cx: &mut Cx, id: SessionId, revoked: bool) -> bool {
    let mut session = p.t.sessions.get(&id).unwrap_or_default();
    if session.ended.is_none() {
        session.ended = Some((cx.now, revoked));
        session.acked.clear();
        end_delegations(p, &mut session);
        p.t.sessions.put(&id, &session);
        p.t.leaving.put(&id, &Leaving::default());
        p.t.resting.remove(&id);
        forget_oldest(p);
    }
    leave::go_on(p, cx, id)
}

/// Without a record the directories of a delegation are free.
fn end_delegations(p: &mut Partition, session: &mut Session) {
    let newest = std::mem::take(&mut session.delegation);
    if let Some(d) = p.t.delegations.get(&newest) {
        p.t.delegations.remove(&d.before);
        p.t.delegations.remove(&newest);
    }
}

/// Keeps the newest ENDED_SESSIONS_MAX tombstones, or a few more: all are looked at once per CUT_BATCH ends.
fn forget_oldest(p: &mut Partition) {
    if p.t.sessions.len() <= (limits::ENDED_SESSIONS_MAX + limits::CUT_BATCH) as u64 {
        return;
    }
    let ended = p.t.sessions.iter().filter_map(|(id, s)| s.ended.map(|(at, _)| (at, id)));
    let mut ended: Vec<(Hlc, SessionId)> = ended.filter(|(_, id)| !p.is_leaving(*id)).collect();
    let surplus = ended.len().saturating_sub(limits::ENDED_SESSIONS_MAX).min(limits::CUT_BATCH);
    ended.sort_unstable();
    for (_, id) in &ended[..surplus] {
        p.t.sessions.remove(id);
    }
}

impl Partition {
    /// Sessions that are attached and not ended, in order of their ids.
    pub fn attached(&self) -> Vec<SessionId> {
        self.t.sessions.iter().filter(|(_, s)| s.ended.is_none()).map(|(id, _)| id).collect()
    }
    /// Stored replies of all sessions.
    pub fn replies(&self) -> u64 {
        self.t.replies.len()
    }
    /// The session's token, with which `apply` compares that of a mutation. Errors, with which it refuses all
    /// mutations: Stale, NotAttached.
    pub fn session_token(&self, id: SessionId) -> FsResult<Token> {
        live(self, id).map(|s| s.token)
    }
    /// Whether the session may read here: not after its end, and not with a token that is older than the one known
    /// here. Servers and administrators read without a session (0). Errors: Fenced; NotAttached: ask the masters.
    pub fn may_read(&self, id: SessionId, token: Token) -> FsResult<()> {
        match self.t.sessions.get(&id) {
            _ if id.0 == 0 => Ok(()),
            None => Err(FsError::NotAttached),
            Some(s) if s.ended.is_some() || token < s.token => Err(FsError::Fenced),
            Some(_) => Ok(()),
        }
    }
    /// State of an operation: None = never received (or acknowledged).
    pub fn reply_of(&self, session: SessionId, op: OpId) -> Option<Admission> {
        Some(match self.t.replies.get(&ReplyKey { session, op })?.outcome {
            StoredOutcome::Done(result) => Admission::Done(result),
            StoredOutcome::Running(seq) => Admission::Running(seq),
        })
    }
}
