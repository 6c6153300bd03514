//! The task of a partition: it sends write-behind operations, reports that the mount is alive, and returns directories.
//!
//! One batch is on its way. The next one leaves when a call waits for it, when it is full, or after 20 ms. To send a
//! batch again is harmless, because the partition counts the operations.

use super::{
    QUICK, Shared, Slot,
    delegation::{DelegationState, HELD_MS, NextBatch, Outcome, PendingOp, SentBatch},
};
use fusefs_data_path::Deadline;
use fusefs_types::{
    FsError, Ino, PartitionId,
    problems::OPERATIONS_WAIT,
    stream::Recall,
    write_behind::{DelegationEnd, WriteBehindBody},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// Pause after a reply that helps neither of the two sides.
const AGAIN: Duration = Duration::from_secs(1);
/// A partition will not take what it has refused for so long: fsync must end, and users must learn of it.
const REFUSED_MAX: Duration = Duration::from_secs(30);
/// An operation that a transaction is in the way of for so long is a fault of the mount.
const STUCK_MS: u64 = 5_000;
/// Pause of the task while it does not get its turn.
const STALL_LOOK_MS: u64 = 10;
/// Queries for directories that wait for one task, at most. Their leader repeats them.
const ASKED_MAX: usize = 1024;
/// Key of the fault: operations that applications were told are lost. The subject is the partition.
const OPERATIONS_LOST: &str = "operations-lost";

impl Shared {
    /// The task.
    pub(super) async fn serve(self: Arc<Self>, slot: Arc<Slot>) {
        loop {
            let (work, changed) = (slot.work.notified(), self.changed.notified());
            match self.next_batch(&slot) {
                Ok(sent) => self.deliver(&slot, sent).await,
                Err(NextBatch::Held(order)) => {
                    let others = self.all().into_iter().filter(|other| other.partition != slot.partition);
                    others.filter(|other| other.makes_before(order)).for_each(|other| other.urge(order));
                    let _ = timeout(Duration::from_millis(HELD_MS), changed).await; // then it goes without them
                }
                Err(NextBatch::At(ms)) => {
                    let _ = timeout_at(self.begun + Duration::from_millis(ms), work).await; // it is time in both cases
                }
                Err(_) => work.await,
            }
        }
    }

    /// What is to be sent now. An error: nothing is.
    fn next_batch(&self, slot: &Slot) -> Result<SentBatch, NextBatch> {
        // Without the turn the journal's disk stalls. Batches and renewals go on, returns and the end wait.
        let turn = slot.turn.try_lock_for(QUICK);
        let asked = if turn.is_some() { std::mem::take(&mut *slot.asked.lock()) } else { Vec::new() };
        let now = self.now();
        for dir in asked.iter().flat_map(|asked| &asked.dirs) {
            self.policy.lock().recalled(*dir, now.ms);
        }
        let memory: u64 = self.all().iter().map(|slot| slot.memory.load(Ordering::Relaxed)).sum();
        let others = self.all();
        let waits = |order| others.iter().any(|o| o.partition != slot.partition && o.makes_before(order));
        slot.at_once(|state| {
            if turn.is_some() {
                asked.iter().for_each(|asked| state.recalled(asked, now, || self.next_order()));
                if slot.in_doubt.swap(false, Ordering::AcqRel) {
                    state.end();
                }
                state.rest(self.idle_ms, now, || self.next_order());
                let crowded = memory > self.shadow_bytes_max;
                for dir in state.tidy(crowded, now, || self.next_order()).into_iter().filter(|_| crowded) {
                    self.policy.lock().refused(dir, now.ms); // or the next change would read all its names again
                }
            }
            let urgent = slot.urgent.load(Ordering::Acquire);
            match state.next_batch((self.session, self.token), (now, urgent), waits) {
                NextBatch::Due(batch) if turn.is_none() && batch.ends && batch.ops.is_empty() => {
                    Err(NextBatch::At(now.ms + STALL_LOOK_MS))
                }
                NextBatch::At(_) | NextBatch::Nothing if turn.is_none() => Err(NextBatch::At(now.ms + STALL_LOOK_MS)),
                NextBatch::Due(mut batch) => {
                    batch.ends &= turn.is_some();
                    let (opened, more) = self.opened.take(slot.partition);
                    if more {
                        // The leader must know all open files before it receives a removal or a return.
                        batch.ops.clear();
                        batch.ends = false;
                    }
                    state.sent(now);
                    Ok(SentBatch { batch, opened, at: now })
                }
                other => Err(other),
            }
        })
    }

    /// Sends a batch until there is a reply. If the partition goes on refusing it, the delegation ends without it: then
    /// no late copy of the batch can count, and what is not applied is surely lost.
    async fn deliver(&self, slot: &Slot, mut sent: SentBatch) {
        let (mut refused, mut gives_up): (Option<Deadline>, bool) = (None, false);
        let outcome = loop {
            sent.at = self.now(); // a reply shows that the leader has had contact with this mount since then
            let sending = self.meta.send_write_behind(slot.partition, &sent.batch, &sent.opened);
            let error = match refused.as_ref().unwrap_or(&Deadline::never()).count(sending).await {
                Ok(reply) => {
                    if reply.over == Some(DelegationEnd::Refused) {
                        // This comes before the reply releases their removals.
                        let order = slot.oldest_maker.load(Ordering::Acquire);
                        for other in self.all().iter().filter(|other| other.partition != slot.partition) {
                            other.at_once(|state| state.abandon_removals_after(order));
                        }
                    }
                    let now = self.now();
                    break self.settled(slot, |state| state.replied(&sent, &reply, now));
                }
                Err(error) => error,
            };
            let is_over = matches!(error, FsError::DelegationLost | FsError::Stale | FsError::Fenced);
            // Unavailable is no refusal: the partition may have taken them.
            let patience = refused.get_or_insert_with(|| Deadline::after(REFUSED_MAX));
            let lasts = error != FsError::Unavailable && patience.is_over();
            if is_over || (lasts && gives_up) {
                tracing::debug!(partition = %slot.partition, %error, "the delegation is over");
                break self.settled(slot, |state| Outcome { lost: state.lose(), ..Outcome::default() });
            }
            tracing::warn!(partition = %slot.partition, %error, "answered operations are sent again");
            if error == FsError::Unavailable {
                refused = None;
            } else if lasts {
                self.policy.lock().stop();
                slot.with(DelegationState::end).await;
                sent.batch.ops.clear();
                sent.batch.ends = true;
                (refused, gives_up) = (None, true);
            }
            sleep_until(Instant::now() + AGAIN).await;
        };
        self.opened.told(&sent.opened);
        self.conclude(slot.partition, outcome);
    }

    /// Applies a reply to the state. Notes what is lost before any call can see that nothing is pending any more, and
    /// when earlier client processes have nothing left.
    fn settled(&self, slot: &Slot, change: impl FnOnce(&mut DelegationState) -> Outcome) -> Outcome {
        let (outcome, recovered) = slot.at_once(|state| {
            let before = state.is_recovering();
            let outcome = change(state);
            self.lost.add(&outcome.lost);
            self.earlier.lost(outcome.lost.iter().filter_map(|op| op.record).map(|(id, _)| id));
            (outcome, before && !state.is_recovering())
        });
        if recovered {
            self.recovering.fetch_sub(1, Ordering::AcqRel);
        }
        outcome
    }

    fn conclude(&self, partition: PartitionId, outcome: Outcome) {
        let Outcome { applied, lost, differs, tight, closed, stuck_ms } = outcome;
        let done = self.needed.lock().applied(&applied);
        self.release_records(&done);
        if !differs.is_empty() {
            tracing::error!(%partition, "the partition has other results than this client has told applications");
            self.forget(&differs);
        }
        if !lost.is_empty() {
            self.lose(partition, &lost);
        }
        if closed {
            self.policy.lock().closed(partition, self.now().ms);
        }
        if tight {
            self.policy.lock().pause(partition, self.now().ms);
        }
        if let Some(problems) = &self.problems {
            let text = "operations wait for a cross-partition transaction; start the metanodes that are down";
            let subject = format!("changes in partition {partition}");
            problems.note(OPERATIONS_WAIT, &subject, (stuck_ms >= STUCK_MS).then(|| text.into()));
        }
        self.changed.notify_waiters();
    }

    /// These operations will never be applied. Their records stay in the journal, which is put aside at the end of the
    /// mount. The partition must remember for the next client process that it has refused them, and it does so until
    /// this session has begun two more delegations. So this process begins none.
    fn lose(&self, partition: PartitionId, ops: &[PendingOp]) {
        let first = ops.first().map(|op| match &op.op.body {
            WriteBehindBody::Write(write) => format!("{} at inode {}", write.name(), write.route().ino),
            WriteBehindBody::Return(dir) => format!("return of {dir}"),
        });
        let (count, first) = (ops.len(), first.unwrap_or_default());
        tracing::error!(%partition, count, %first, "changes that were answered are lost; the journal keeps them");
        if let Some(problems) = &self.problems {
            let text = format!(
                "{count} changes of names or files are lost, the first was {first}; when the mount has ended, \
                 fusefs journal list shows them"
            );
            problems.set(OPERATIONS_LOST, format!("partition {partition}"), text);
        }
        self.policy.lock().stop();
        let touched: Vec<Ino> = ops.iter().flat_map(|op| op.touched.iter().copied()).collect();
        self.forget(&touched);
    }

    fn forget(&self, inos: &[Ino]) {
        if let Some(forget) = self.forget.get() {
            forget(inos);
        }
    }

    /// Other sessions wait for directories of this one. Never waits.
    pub(super) fn recalled(self: &Arc<Self>, asked: &Recall) {
        let slot = self.slot(asked.group);
        {
            let mut all = slot.asked.lock();
            if all.len() < ASKED_MAX {
                all.push(asked.clone());
            }
        }
        slot.work.notify_one();
    }
}
