//! What clients have answered by themselves under a delegation (`docs/design/delegations.md`), on its way into the
//! log. The partition counts the operations of a delegation. So a batch may come again, by another way or to another
//! leader.

use super::write::deadline;
use crate::{
    loads::work_in,
    node::Metanode,
    replica::{Replica, machine::PartitionMachine},
};
use fusefs_meta_state::Partition;
use fusefs_types::{
    FsError, Hlc, Ino, PartitionId, SessionId,
    answered::{AnsweredBatch, BatchAnswer},
    auth::Principal,
    ids::{MountId, OpId, Origin},
    ops::{DELEGATION_LEVEL, Envelope, NewNode, Recall, Refusal, Write},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, timeout_at};

/// How long a batch waits here. Then its client hears how far it has come: an answer that came with the deadline would
/// be too late, each time, and the client would not know that its delegation lives.
const PATIENCE: Duration = Duration::from_millis(500);
/// Longest time without a look whether a delegation that this leader takes away has ended.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// The same for a transaction that an operation waits for.
const LOCK_LOOK_EVERY: Duration = Duration::from_millis(20);

impl Metanode {
    /// Takes a batch. `opened`: the files that it makes, and those that the session has opened by itself since the last
    /// one; the envelope has their order. Costs a commit, and more if operations wait for a transaction. A batch that
    /// only says that the delegate lives costs none.
    ///
    /// # Errors
    /// Unauthenticated, WrongCluster, Invalid (no session), ReadOnly, AccessDenied, Stale, Fenced, DelegationLost.
    /// NotSupported: this partition gives no delegations yet. All others say where or when to try again.
    pub async fn answered(
        self: &Arc<Self>,
        envelope: Envelope,
        partition: PartitionId,
        mut batch: AnsweredBatch,
        opened: Vec<Ino>,
    ) -> Result<BatchAnswer, Refusal> {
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
        let is_early = || replica.shared.level() < DELEGATION_LEVEL;
        if is_early() {
            // A deposed leader may not know the present level, and the client would give its operations up.
            replica.barrier().await?;
            if is_early() {
                return Err(FsError::NotSupported.into());
            }
        }
        self.may_have_changed(&envelope, &batch).await?;
        // What the sender has proved counts, not what the batch says.
        (batch.session, batch.token) = (session, envelope.token);
        count(&replica, &batch);
        let restored = self.restore_stranded(&replica, &envelope, &batch).await?;
        let end = deadline(&envelope).min(Instant::now() + PATIENCE);
        let (delegation, mut attached) = (batch.delegation, false);
        let mut answer = loop {
            match self.take_batch(&replica, &envelope, &mut batch, &opened, end).await {
                Err(r) if r.error == FsError::NotAttached && !attached => {
                    attached = true;
                    self.attach(&replica, session, envelope.token).await?;
                }
                taken => break taken?,
            }
        };
        if answer.differs != 0 {
            let place = answer.differs;
            tracing::error!(%partition, %session, delegation, place, "this client has answered otherwise than we do");
        }
        answer.conflicts = answer.conflicts.saturating_add(restored);
        if answer.conflicts != 0 {
            if replica.group.read(|m| m.partition().is_ok_and(|p| p.has_left_out(delegation))) {
                answer.differs = BatchAnswer::LEFT_OUT;
            }
            let conflicts = answer.conflicts;
            tracing::warn!(%partition, %session, conflicts, "late changes of a revoked delegate met those of others");
        }
        if answer.over.is_some() || answer.mark == u64::MAX {
            replica.delegation_over(delegation);
        }
        let tight = self.is_tight(&replica) || replica.ask_with_answer(delegation);
        let closed = self.spills(&replica, &NewNode::Directory);
        // The delegate sets its clock by this. The last command may be long ago.
        Ok(BatchAnswer { tight, closed, stamp: replica.stamp(Hlc(0)).max(answer.stamp), ..answer })
    }

    /// Gives names to the removed directories that a late batch needs and its partition cannot restore alone: in their
    /// last parents, or else in the root. Returns how many.
    async fn restore_stranded(
        self: &Arc<Self>,
        replica: &Replica,
        envelope: &Envelope,
        batch: &AnsweredBatch,
    ) -> Result<u32, Refusal> {
        let mut restored = 0;
        for recall in replica.group.read(|m| m.partition().map(|p| p.stranded_directories(batch)))? {
            let in_root = Recall { to: recall.to.clone().map(|(_, name)| (Ino::ROOT, name)), ..recall.clone() };
            for (step, recall) in (0..).zip([recall, in_root]) {
                // No client uses this mount ID, and a repeated batch gets the same operation.
                let mount = MountId(u128::from(batch.delegation) << 64 | u128::from(batch.first));
                let op = Some(OpId { mount, origin: Origin::Internal, number: recall.id.ino.0, step });
                let envelope = Envelope { op, relay: String::new(), ..envelope.clone() };
                match Box::pin(self.write_for(&envelope, &Write::Recall(recall))).await {
                    Ok(()) => {
                        restored += 1;
                        break;
                    }
                    Err(error) if error.is_retryable() => return Err(FsError::Conflict.into()),
                    Err(_) => {} // without any place, the merge refuses the operation
                }
            }
        }
        Ok(restored)
    }

    /// Has the log take the batch as far as possible until `end`. What is applied leaves the batch.
    async fn take_batch(
        &self,
        replica: &Replica,
        envelope: &Envelope,
        batch: &mut AnsweredBatch,
        opened: &[Ino],
        end: Instant,
    ) -> Result<BatchAnswer, Refusal> {
        let (mut differs, mut held_in) = (0, None);
        loop {
            let unlocked = replica.shared.unlocked();
            let term = replica.lead()?;
            // Before the log has the batch: it may remove what it opens, and the leader frees what no session holds.
            if held_in != Some(term) {
                hold(replica, batch.session, opened, envelope.order).await?;
                held_in = Some(term);
            }
            hear(replica, batch, end).await?;
            if batch.ops.is_empty() && !batch.ends {
                return renew(replica, batch).await;
            }
            let Some(answer) = replica.answered(batch.clone(), envelope.hlc, term).await? else { continue };
            if differs == 0 {
                differs = answer.differs;
            }
            if !answer.waits || Instant::now() >= end {
                return Ok(BatchAnswer { differs, ..answer });
            }
            let next = answer.mark.saturating_add(1);
            let applied = usize::try_from(next.saturating_sub(batch.first)).unwrap_or(usize::MAX);
            batch.ops.drain(..applied.min(batch.ops.len()));
            batch.first = next;
            // One command does not take all of a batch that removes much.
            if applied == 0 {
                self.recall_for(replica, batch)?;
                // No turn is held meanwhile: the transaction may wait for other batches.
                let _ = timeout_at(end.min(Instant::now() + LOCK_LOOK_EVERY), unlocked).await;
                self.jitter(2).await;
            }
        }
    }

    /// Recalls what other delegates have of the directories that the first operation needs. Only a late one meets any.
    fn recall_for(&self, replica: &Replica, batch: &AnsweredBatch) -> Result<(), Refusal> {
        let Some(op) = batch.ops.first() else { return Ok(()) };
        let in_the_way = |p: &Partition| {
            let mut lent = p.in_the_way_of_merge(op);
            lent.retain(|lent| lent.delegation != batch.delegation);
            lent
        };
        self.call_back(replica, in_the_way).map(drop)
    }
}

fn count(replica: &Replica, batch: &AnsweredBatch) {
    let (changes, bytes) = work_in(batch);
    replica.counters.writes.fetch_add(changes, Ordering::Relaxed);
    replica.counters.batches.fetch_add(u64::from(changes > 0), Ordering::Relaxed);
    replica.counters.answered.fetch_add(changes, Ordering::Relaxed);
    replica.counters.written_bytes.fetch_add(bytes, Ordering::Relaxed);
}

/// Notes that the session has these files open.
async fn hold(replica: &Replica, session: SessionId, opened: &[Ino], order: u64) -> Result<(), Refusal> {
    if opened.is_empty() {
        return Ok(());
    }
    let mut stir = None;
    {
        let mut holders = replica.holders.lock();
        for ino in opened {
            match holders.open(session, *ino, order) {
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

/// Notes that the delegate lives. If this leader takes the delegation away just now, the log has to say so first: an
/// earlier answer would let the delegate go on believing in its shadow.
async fn hear(replica: &Replica, batch: &AnsweredBatch, end: Instant) -> Result<(), Refusal> {
    // Another session, or an earlier process of the client, keeps no delegation alive. The log refuses what they send.
    if replica.group.read(|m| m.partition()?.standing(batch)).is_err() {
        return Ok(());
    }
    loop {
        let ended = replica.shared.returned();
        if replica.heard(batch.delegation)? {
            return Ok(());
        }
        let now = Instant::now();
        if now >= end {
            return Err(FsError::Unavailable.into());
        }
        replica.shared.txn_wake.notify_one(); // the last try may have failed
        let _ = timeout_at(end.min(now + LOOK_EVERY), ended).await;
    }
}

/// Answers a delegate that only says that it lives. Costs no commit.
async fn renew(replica: &Replica, batch: &AnsweredBatch) -> Result<BatchAnswer, Refusal> {
    let ask = |m: &PartitionMachine| m.partition()?.standing(batch);
    // A deposed leader must not answer: the present one may have given the directories to others.
    let answer = match replica.group.read_leased(ask) {
        Some(answer) => answer,
        None => {
            replica.barrier().await?;
            replica.group.read(ask)
        }
    };
    Ok(answer?)
}
