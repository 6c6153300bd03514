//! Drives the transactions that a partition coordinates, and sorts inodes into their trees (quotas): what to send is
//! derived from durable records, so that any leader continues where the last one died. Also takes delegations from
//! silent clients, when others wait for their directories.

use super::next_round;
use crate::{node::Metanode, replica::Replica};
use fusefs_meta_state::{Partition, Work, ops::quota::Stray};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, PartitionId, SessionId, Token,
    ops::{Read, ReadReply},
    problems::NOT_RETURNED,
    quota::QuotaStep,
    txn::{Internal, TxnId, TxnMessage, TxnStep},
};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Steps under way at once for one partition.
const IN_FLIGHT_MAX: usize = 256;
/// How often an inode is asked for at once that changes all the time, before the tick goes on with it.
const ENLIST_TRIES: usize = 32;
/// A chain of parents longer than this cannot come from real paths.
const ANCESTORS_MAX: usize = 1 << 16;

/// Name of one piece of work while it is under way.
type WorkName = (TxnId, u32, u8);

#[derive(Default)]
struct Flight(Mutex<BTreeSet<WorkName>>);

impl Flight {
    /// None: the step is under way, or too many others are.
    fn take(self: &Arc<Self>, step: WorkName) -> Option<Landing> {
        let mut all = self.0.lock();
        let free = all.len() < IN_FLIGHT_MAX && all.insert(step);
        free.then(|| Landing(self.clone(), step))
    }

    fn is_full(&self) -> bool {
        self.0.lock().len() >= IN_FLIGHT_MAX
    }
}

/// Frees its step's place in the flight when dropped, whatever became of the step.
struct Landing(Arc<Flight>, WorkName);

impl Drop for Landing {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// Name of work that belongs to no transaction: none has this coordinator.
fn alone(seq: u64) -> TxnId {
    TxnId { coordinator: PartitionId::MASTER, seq }
}

/// None: what other tasks do.
fn name(work: &Work) -> Option<WorkName> {
    Some(match work {
        Work::SendTxn(m) => {
            let kind = match m.step {
                TxnStep::Prepare(_) => 0,
                TxnStep::Execute(_) => 1,
                TxnStep::Commit(_) => 2,
                TxnStep::Abort(_) => 3,
                TxnStep::Enlist(..) => return None, // it is sent by `enlist`
            };
            (m.txn, m.part, kind)
        }
        Work::CheckAncestry { txn, .. } => (*txn, 0, 4),
        Work::Sort => (alone(0), 0, 5),
        Work::Enlist(stray) => (alone(stray.ino.0), 0, 6),
        Work::ClearCovers(_) | Work::DeleteObjects(_) | Work::Recall(_) => return None,
    })
}

/// Clients wait for its work, so it is no job: it never backs off.
pub(super) struct TxnDriver {
    node: Arc<Metanode>,
    replica: Arc<Replica>,
    flight: Arc<Flight>,
}

impl TxnDriver {
    pub(super) fn new(node: Arc<Metanode>, replica: Arc<Replica>) -> Arc<TxnDriver> {
        Arc::new(TxnDriver { node, replica, flight: Arc::default() })
    }

    /// Runs until the replica or the node stops. Woken by every internal command that is applied, it looks at the
    /// transactions that have changed. It looks at all when it begins to lead, and once in a tick for steps that could
    /// not be delivered.
    pub(super) async fn drive(self: Arc<Self>) {
        let mut stopping = self.node.stopping();
        let mut status = self.replica.group.watch();
        let tick = Duration::from_millis(self.node.settings.background_ms.max(10));
        let (mut told, mut undone) = (false, false);
        // Transactions that wait for a look. In which term all had one, and when they get the next.
        let (mut queue, mut looked, mut all_due) = (BTreeSet::new(), None, Instant::now());
        loop {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => return,
                () = self.replica.stop.cancelled() => break,
                () = self.replica.shared.txn_wake.notified() => {}
                changed = status.changed() => if changed.is_err() { break },
                () = sleep_until(all_due), if undone => {}
                () = next_round(&self.replica, tick), if !undone => {}
            }
            queue.extend(std::mem::take(&mut *self.replica.shared.txn_queue.lock()));
            let (leads, term) = (self.replica.leads(), status.borrow().term);
            if !leads {
                (queue, looked) = (BTreeSet::new(), None);
            } else if looked.replace(term) != Some(term) || all_due <= Instant::now() {
                self.replica.group.read(|m| queue.extend(m.partition().into_iter().flat_map(Partition::running_txns)));
                all_due = Instant::now() + tick;
            }
            undone = leads && self.launch(&mut queue);
            self.note_not_returned(self.replica.not_returned().filter(|_| self.replica.leads()), &mut told);
        }
        // This node no longer has the replica, and would not learn of the return.
        self.note_not_returned(None, &mut told);
    }

    /// Begins the steps of the oldest transactions in the `queue` while the flight has room, and the work that belongs
    /// to none. False: there is no work at all.
    fn launch(self: &Arc<Self>, queue: &mut BTreeSet<u64>) -> bool {
        while !self.flight.is_full()
            && let Some(seq) = queue.pop_first()
        {
            let steps = self.replica.group.read(|m| m.partition().map(|p| (p.steps_of(seq), p.last())));
            let (steps, seen) = steps.unwrap_or_default();
            for step in steps {
                if self.flight.is_full() {
                    queue.insert(seq);
                    break;
                }
                self.begin(step, seen);
            }
        }
        let rest = self.replica.group.read(|m| m.partition().map(|p| (p.sorting_work(), p.last(), p.txn_counts().0)));
        let (work, seen, running) = rest.unwrap_or_default();
        let found = running > 0 || !work.is_empty();
        for item in work {
            if let Work::Recall(wanted) = &item {
                // An error: this replica does not lead any more, and the next leader asks.
                let _ = self.node.recall(&self.replica, |p| {
                    wanted.iter().filter_map(|delegated| p.delegated_dir(delegated.dir)).collect()
                });
            }
            self.begin(item, seen);
        }
        found
    }

    /// Begins one piece of work unless it is under way, or too much else is.
    fn begin(self: &Arc<Self>, work: Work, seen: Hlc) {
        let Some(landing) = name(&work).and_then(|step| self.flight.take(step)) else { return };
        let (this, (txn, ..)) = (self.clone(), landing.1);
        tokio::spawn(async move {
            let mut stopping = this.node.stopping();
            tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => {}
                done = this.perform(work, seen) => {
                    drop(landing);
                    if done {
                        // The reply may have arrived while the step still counted as in flight.
                        let replica = &this.replica;
                        replica.shared.txn_queue.lock().extend((txn.coordinator == replica.id).then_some(txn.seq));
                        replica.shared.txn_wake.notify_one();
                    }
                }
            }
        });
    }

    /// Reports to operators a client that keeps a directory for which others wait ([`Replica::not_returned`]).
    /// `told`: it has been reported.
    fn note_not_returned(&self, kept: Option<(SessionId, Ino, u64)>, told: &mut bool) {
        if kept.is_none() && !*told {
            return;
        }
        *told = kept.is_some();
        let text = kept.map(|(session, dir, seconds)| {
            format!(
                "session {session} has not returned directory {dir} for {seconds} s, and others wait for it; restart \
                 its client, or, if its machine is gone, run `fusefs session end {session}`, which gives up the \
                 changes that it has not sent"
            )
        });
        self.node.problems.note(NOT_RETURNED, &format!("partition {}", self.replica.id), text);
    }

    /// Does one piece of work and logs its result; false = nothing came of it, the tick tries again.
    async fn perform(&self, work: Work, seen: Hlc) -> bool {
        let reply = match work {
            Work::SendTxn(message) => self.send(message, seen).await,
            Work::CheckAncestry { txn, moves } => match self.makes_cycle(&moves).await {
                Ok(cycle) => Some((Internal::TxnAncestry { txn, cycle }, Hlc(0))),
                Err(error) => {
                    tracing::debug!(?txn, %error, "ancestry not known yet");
                    None
                }
            },
            Work::Sort => Some((Internal::Quota(QuotaStep::Sort { sorted: None }), Hlc(0))),
            Work::Enlist(stray) => self.enlist(&stray, seen).await,
            Work::ClearCovers(_) | Work::DeleteObjects(_) | Work::Recall(_) => None,
        };
        let Some((internal, seen)) = reply else { return false };
        self.replica.internal(internal, seen).await.is_ok()
    }

    /// Sends a step. Returns the command that logs its reply, and the participant's stamp, which this command exceeds.
    async fn send(&self, message: TxnMessage, seen: Hlc) -> Option<(Internal, Hlc)> {
        let (txn, part) = (message.txn, message.part);
        let deciding = matches!(message.step, TxnStep::Prepare(_) | TxnStep::Execute(_));
        let token = self.replica.group.read(|m| m.partition()?.session_token(message.session)).unwrap_or_default();
        match self.node.deliver(self.replica.volume, seen, message, token).await {
            Ok((reply, at)) if deciding => Some((Internal::TxnPrepared { txn, part, result: Ok(reply) }, at)),
            Ok((reply, at)) => Some((Internal::TxnFinished { txn, part, reply }, at)),
            Err(e) if deciding && (e == FsError::Conflict || e.code() < 1000) => {
                Some((Internal::TxnPrepared { txn, part, result: Err(e) }, Hlc(0)))
            }
            // TooOld: it was finished before. Everything else is sent again.
            Err(error) => {
                tracing::debug!(?txn, part, %error, "step not taken");
                None
            }
        }
    }

    /// Has the partition of an inode sort an entry of this one. None: nothing came of it.
    async fn enlist(&self, stray: &Stray, seen: Hlc) -> Option<(Internal, Hlc)> {
        let sorted = Internal::Quota(stray.sorted());
        for _ in 0..ENLIST_TRIES {
            let change = match self.node.ask(self.replica.volume, &Read::GetAttr { ino: stray.ino }).await {
                Ok(ReadReply::Attr(attr)) => attr.change,
                Err(FsError::NotFound) => return Some((sorted, Hlc(0))),
                _ => return None,
            };
            // Only now: if the directory's tree changes from here on, the inode gets a new stamp, or is sorted again.
            self.replica.barrier().await.ok()?;
            if !self.replica.group.read(|m| m.partition().is_ok_and(|p| p.is_stray(stray))) {
                return None;
            }
            match self
                .node
                .deliver(self.replica.volume, seen, stray.message(self.replica.id, change), Token::default())
                .await
            {
                Ok((_, at)) => return Some((sorted, at)),
                Err(FsError::Conflict) => {} // it has changed since
                Err(_) => return None,
            }
        }
        None
    }

    /// Whether one of these directories would come below itself. The topology is locked: no other directory moves.
    async fn makes_cycle(&self, moves: &[(Ino, Ino)]) -> FsResult<bool> {
        for (moved, new_parent) in moves {
            if self.is_below(*moved, *new_parent).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether `dir` is `top` or below it, by linearizable reads up the chain of parents.
    async fn is_below(&self, top: Ino, dir: Ino) -> FsResult<bool> {
        let mut at = dir;
        for _ in 0..ANCESTORS_MAX {
            if at == top {
                return Ok(true);
            }
            if at == Ino::ROOT || at.0 == 0 {
                return Ok(false);
            }
            at = match self.node.parent_of(self.replica.volume, at).await {
                Ok(parent) => parent,
                // The new parent was removed meanwhile: its own part refuses the move.
                Err(FsError::NotFound) => return Ok(false),
                Err(e) => return Err(e),
            };
        }
        Err(FsError::Loop)
    }
}
