//! Takes write-behind operations, which clients have acknowledged under a delegation (`docs/design/delegations.md`),
//! into the log. The partition counts the operations of a delegation. So a batch may come again, by another route or to
//! another leader.

use super::write::deadline;
use crate::{
    loads::work_in,
    node::Metanode,
    replica::{Replica, machine::PartitionMachine},
};
use fusefs_types::{
    FsError, Hlc, Ino, PartitionId, SessionId,
    auth::Principal,
    ops::{Envelope, NewNode, Refusal},
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindReply},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, timeout_at};

/// How long a batch waits here. Then its client learns how far it has come: a reply that came with the deadline would
/// be too late, each time, and the client would not know that its delegation lives.
const PATIENCE: Duration = Duration::from_millis(500);
/// Longest time without a look whether a transaction that an operation waits for has ended.
const LOCK_LOOK_EVERY: Duration = Duration::from_millis(20);

impl Metanode {
    /// Takes a batch. `opened`: the files that it makes, and those that the session has opened locally since the last
    /// one; the envelope has their order. Costs a commit, and more if operations wait for a transaction. A batch that
    /// only says that the delegate lives costs none.
    ///
    /// # Errors
    /// Unauthenticated, WrongCluster, Invalid (no session), ReadOnly, AccessDenied, Stale, Fenced, DelegationLost.
    /// NotSupported: this partition gives no delegations yet. All others say where or when to try again.
    pub async fn write_behind(
        self: &Arc<Self>,
        envelope: Envelope,
        partition: PartitionId,
        mut batch: WriteBehindBatch,
        opened: Vec<Ino>,
    ) -> Result<WriteBehindReply, Refusal> {
        let session = match self.admit(&envelope)? {
            Principal::Session(session, _) => session,
            Principal::Cluster => envelope.session,
        };
        if session.0 == 0 {
            return Err(FsError::Invalid.into());
        }
        let here = self.replica(partition).filter(|r| r.volume == envelope.volume);
        let replica = here.ok_or_else(|| self.wrong_range(envelope.volume))?;
        replica.lead()?;
        replica.check_fence(session)?;
        self.takeovers.check(replica.volume)?;
        self.may_have_changed(&envelope, &batch).await?;
        // What the sender has proved counts, not what the batch says.
        (batch.session, batch.token) = (session, envelope.token);
        count(&replica, &batch);
        let end = deadline(&envelope).min(Instant::now() + PATIENCE);
        let (delegation, mut attached) = (batch.delegation, false);
        let reply = loop {
            match self.take_batch(&replica, &envelope, &mut batch, &opened, end).await {
                Err(r) if r.error == FsError::NotAttached && !attached => {
                    attached = true;
                    self.attach(&replica, session, envelope.token).await?;
                }
                taken => break taken?,
            }
        };
        if reply.differs != 0 {
            let op = reply.differs;
            tracing::error!(%partition, %session, delegation, op, "this client has answered otherwise than we do");
        }
        if reply.over.is_some() || reply.watermark == u64::MAX {
            replica.delegation_over(delegation);
        }
        let tight = self.is_tight(&replica) || replica.recall_with_reply(delegation);
        let closed = self.spills(&replica, &NewNode::Directory);
        // The delegate sets its clock by this. The last command may be long ago.
        Ok(WriteBehindReply { tight, closed, stamp: replica.stamp(Hlc(0)).max(reply.stamp), ..reply })
    }

    /// Has the log take the batch as far as possible until `end`. What is applied leaves the batch.
    async fn take_batch(
        &self,
        replica: &Replica,
        envelope: &Envelope,
        batch: &mut WriteBehindBatch,
        opened: &[Ino],
        end: Instant,
    ) -> Result<WriteBehindReply, Refusal> {
        let (mut differs, mut held_in) = (0, None);
        loop {
            let unlocked = replica.shared.unlocked();
            let term = replica.lead()?;
            // Before the log has the batch: it may remove what it opens, and the leader frees what no session holds.
            if held_in != Some(term) {
                hold(replica, batch.session, opened, envelope.order).await?;
                held_in = Some(term);
            }
            admit_batch(replica, batch)?;
            if batch.ops.is_empty() && !batch.ends {
                return renew(replica, batch).await;
            }
            let Some(reply) = replica.write_behind(batch.clone(), envelope.hlc, term).await? else { continue };
            if differs == 0 {
                differs = reply.differs;
            }
            if !reply.waits || Instant::now() >= end {
                return Ok(WriteBehindReply { differs, ..reply });
            }
            let next = reply.watermark.saturating_add(1);
            let applied = usize::try_from(next.saturating_sub(batch.first)).unwrap_or(usize::MAX);
            batch.ops.drain(..applied.min(batch.ops.len()));
            batch.first = next;
            // One command does not take all of a batch that removes much.
            if applied == 0 {
                // No turn is held meanwhile: the transaction may wait for other batches.
                let _ = timeout_at(end.min(Instant::now() + LOCK_LOOK_EVERY), unlocked).await;
                self.jitter(2).await;
            }
        }
    }
}

fn count(replica: &Replica, batch: &WriteBehindBatch) {
    let (changes, bytes) = work_in(batch);
    replica.counters.writes.fetch_add(changes, Ordering::Relaxed);
    replica.counters.batches.fetch_add(u64::from(changes > 0), Ordering::Relaxed);
    replica.counters.write_behind.fetch_add(changes, Ordering::Relaxed);
    replica.counters.written_bytes.fetch_add(bytes, Ordering::Relaxed);
}

/// Notes that the session has these files open.
async fn hold(replica: &Replica, session: SessionId, opened: &[Ino], order: u64) -> Result<(), Refusal> {
    if opened.is_empty() {
        return Ok(());
    }
    let mut stir = None;
    {
        let mut open_files = replica.open_files.lock();
        for ino in opened {
            match open_files.open(session, *ino, order) {
                Ok(opened) => stir = stir.max(opened.stir),
                // Withheld for a refresh, which the delegation will abort.
                Err(FsError::Conflict) => return Err(FsError::Overloaded.into()),
                // The file is being freed. So this is a copy of an old batch, and the session has closed the file.
                Err(_) => {}
            }
        }
    }
    replica.stir(session, stir).await
}

/// Notes that the delegate reaches this leader, and keeps outdated operations out of the log. Their session is evicted,
/// so that it loses all its locks with them. An outdated delegation without pending changes merely ends.
fn admit_batch(replica: &Replica, batch: &mut WriteBehindBatch) -> Result<(), Refusal> {
    let look = |m: &PartitionMachine| {
        m.partition().and_then(|p| Ok((p.standing(batch)?.watermark, p.is_outdated(batch.delegation, &batch.ops))))
    };
    // The log refuses what another session, or an earlier process of the client, sends.
    let Ok((watermark, is_outdated)) = replica.group.read(look) else { return Ok(()) };
    replica.heard(batch.delegation);
    if !is_outdated {
        return Ok(());
    }
    let applied = usize::try_from(watermark.saturating_add(1).saturating_sub(batch.first)).unwrap_or(usize::MAX);
    if batch.ops.iter().skip(applied).any(|op| matches!(op.body, WriteBehindBody::Write(_))) {
        replica.note_outdated(batch.session)?;
        return Err(FsError::Unavailable.into());
    }
    (batch.first, batch.ops, batch.ends) = (watermark.saturating_add(1), Vec::new(), true);
    Ok(())
}

/// Replies to a delegate that only reports that it is alive. Costs no commit.
async fn renew(replica: &Replica, batch: &WriteBehindBatch) -> Result<WriteBehindReply, Refusal> {
    let ask = |m: &PartitionMachine| m.partition()?.standing(batch);
    // A deposed leader must not reply: the present one may have given the directories to others.
    let reply = match replica.group.read_leased(ask) {
        Some(reply) => reply,
        None => {
            replica.barrier().await?;
            replica.group.read(ask)
        }
    };
    Ok(reply?)
}
