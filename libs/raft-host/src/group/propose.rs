//! Batching of proposals in front of raft: while a batch is on its way, new commands wait and share the next entry. It
//! leaves when a follower can take it, or when it is full.

use super::{Group, GroupShared};
use crate::{
    api::{Machine, ProposeError},
    machine::Proposers,
    net::traffic::APPENDS_IN_FLIGHT,
    raft::{Batch, Waiters, WriteResult, forwarded},
};
use bytes::Bytes;
use fusefs_types::limits;
use futures::FutureExt;
use openraft::{ServerState, error::ClientWriteError};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{Arc, Weak, atomic::Ordering},
    task::{Context, Poll, Wake, Waker},
};
use tokio::{sync::oneshot, task::coop::unconstrained};

/// Entries of one group on their way at once: one that is being committed and applied, and one behind it. While
/// followers are near, more would only make batches smaller.
const BATCHES_IN_FLIGHT: usize = 2;
/// With pipelines: one for each append, and one that is being applied.
const PIPELINED_IN_FLIGHT: usize = APPENDS_IN_FLIGHT + 1;

type ProposeSender<R> = oneshot::Sender<Result<R, ProposeError>>;

/// Commands that wait for their turn.
pub(crate) struct Queue<R> {
    waiting: VecDeque<(Bytes, ProposeSender<R>)>,
    /// Bytes of these commands.
    bytes: usize,
    pub(super) in_flight: usize,
    /// The leader is transferring leadership, so waiting commands are not sent.
    pub(super) held: bool,
    /// Batches sent whose proposers may still wait.
    sent: Vec<Weak<Proposers<R>>>,
}

impl<R> Default for Queue<R> {
    fn default() -> Self {
        Queue { waiting: VecDeque::new(), bytes: 0, in_flight: 0, held: false, sent: Vec::new() }
    }
}

impl<M: Machine> Group<M> {
    /// Replicates one command and returns what the machine replied.
    ///
    /// # Errors
    /// See [`ProposeError`]: NotLeader, Busy and TooLarge mean surely not executed; else the outcome is unknown.
    pub async fn propose(&self, payload: Bytes) -> Result<M::Reply, ProposeError> {
        if payload.len() > limits::COMMAND_BYTES_MAX {
            return Err(ProposeError::TooLarge);
        }
        self.0.check_leader()?;
        self.0.wake();
        let (tx, rx) = oneshot::channel();
        {
            let mut queue = self.0.queue.lock();
            if queue.waiting.len() >= limits::PROPOSAL_QUEUE_MAX {
                return Err(ProposeError::Busy);
            }
            queue.bytes += payload.len();
            queue.waiting.push_back((payload, tx));
        }
        self.0.counters.proposals.fetch_add(1, Ordering::Relaxed);
        self.0.dispatch();
        match tokio::time::timeout(self.0.settings.timers.propose, rx).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) | Err(_) => Err(self.0.stopped().map_or(ProposeError::Unavailable, ProposeError::Stopped)),
        }
    }

    /// Whether all that was proposed here is applied, or belongs to a leadership that has ended. That includes commands
    /// whose callers have given up.
    pub fn is_settled(&self) -> bool {
        let queue = self.0.queue.lock();
        queue.waiting.is_empty() && queue.in_flight == 0
    }
}

impl<M: Machine> GroupShared<M> {
    /// Does this replica lead, as far as it can know without asking the others?
    pub(crate) fn check_leader(&self) -> Result<(), ProposeError> {
        if let Some(why) = self.stopped() {
            return Err(ProposeError::Stopped(why));
        }
        let leader = {
            let metrics = self.metrics.borrow();
            let other = metrics.current_leader.filter(|id| *id != self.key.replica.0);
            if metrics.state == ServerState::Leader {
                None
            } else {
                Some(other.and_then(|id| self.member(id, &metrics)))
            }
        };
        match leader {
            Some(leader) => Err(ProposeError::NotLeader(leader)),
            None if self.links.silent() || !self.quorum_fresh() => Err(ProposeError::NotLeader(None)),
            None => Ok(()),
        }
    }

    /// Whether a batch may leave now. Each one that is on its way calls [`Self::dispatch`] in the end, so nothing waits
    /// for ever.
    fn may_leave(&self, queue: &Queue<M::Reply>) -> bool {
        let full = queue.waiting.len() >= limits::PROPOSAL_BATCH_MAX || queue.bytes >= limits::PROPOSAL_BATCH_BYTES_MAX;
        match queue.in_flight {
            0 => true,
            n if n < BATCHES_IN_FLIGHT => full || self.links.has_room(),
            n => n < PIPELINED_IN_FLIGHT && self.links.has_room_far_away(),
        }
    }

    /// Sends batches while there is something to send and room on the way.
    pub(crate) fn dispatch(self: &Arc<Self>) {
        loop {
            let (payloads, senders) = {
                let mut queue = self.queue.lock();
                if queue.held || queue.waiting.is_empty() || !self.may_leave(&queue) {
                    return;
                }
                let taken = take(&mut queue);
                if taken.0.is_empty() {
                    return;
                }
                queue.in_flight += 1;
                self.links.traffic.expect();
                taken
            };
            self.counters.entries.fetch_add(1, Ordering::Relaxed);
            let weak = Arc::downgrade(self);
            let done = Box::new(move || batch_done(&weak));
            let waiters = Arc::new(Proposers::new(senders, done));
            {
                let mut queue = self.queue.lock();
                queue.sent.retain(|old| old.upgrade().is_some_and(|p| p.waiting()));
                queue.sent.push(Arc::downgrade(&waiters));
            }
            let batch = Batch {
                payloads: payloads.into(),
                waiters: Some(Arc::clone(&waiters) as Arc<dyn Waiters>),
                deferred: None,
            };
            // Only queues in RaftCore's channel.
            match self.raft.client_write_ff(batch).now_or_never() {
                Some(Ok(reply)) => Arc::new(BatchReply { raft: Mutex::new(Some(reply)), waiters }).look(),
                _ => waiters.fail(ProposeError::Unavailable),
            }
        }
    }

    /// Tells the proposers of all batches on their way that the outcome is unknown. openraft forgets proposals of an
    /// earlier leadership that come back inside a snapshot; without this their batches would stay in flight for ever.
    pub(crate) fn fail_sent(&self) {
        let sent = std::mem::take(&mut self.queue.lock().sent);
        for waiters in sent.iter().filter_map(Weak::upgrade) {
            waiters.fail(ProposeError::Unavailable);
        }
    }

    /// Fails all commands that wait in the queue.
    pub(crate) fn fail_queue(&self, error: &ProposeError) {
        let waiting = {
            let mut queue = self.queue.lock();
            queue.bytes = 0;
            std::mem::take(&mut queue.waiting)
        };
        for (_, tx) in waiting {
            let _ = tx.send(Err(error.clone()));
        }
    }
}

/// Raft's reply to a batch. RaftCore notifies the proposers itself, as the waker of the channel: a task for each batch
/// would take RaftCore's turn on the runtime.
struct BatchReply<R> {
    raft: Mutex<Option<oneshot::Receiver<WriteResult>>>,
    waiters: Arc<Proposers<R>>,
}

impl<R: Send + 'static> BatchReply<R> {
    /// Tells the proposers that raft did not take their commands, or lost them. `apply` has told them of a success.
    fn look(self: &Arc<Self>) {
        let waker = Waker::from(Arc::clone(self));
        let mut raft = self.raft.lock();
        let Some(reply) = raft.as_mut() else { return };
        // Unconstrained: for a task that has used up its budget, tokio calls the waker at once, which needs this lock.
        let reply = unconstrained(reply).poll_unpin(&mut Context::from_waker(&waker));
        let Poll::Ready(reply) = reply else { return };
        *raft = None;
        drop(raft);
        self.waiters.fail(match reply {
            Ok(Err(ClientWriteError::ForwardToLeader(to))) => forwarded(to),
            _ => ProposeError::Unavailable,
        });
    }
}

impl<R: Send + 'static> Wake for BatchReply<R> {
    fn wake(self: Arc<Self>) {
        self.look();
    }
}

fn batch_done<M: Machine>(weak: &Weak<GroupShared<M>>) {
    if let Some(inner) = weak.upgrade() {
        let mut queue = inner.queue.lock();
        queue.in_flight = queue.in_flight.saturating_sub(1);
        drop(queue);
        inner.transfer.replied();
        inner.dispatch();
    }
}

fn take<R>(queue: &mut Queue<R>) -> (Vec<Bytes>, Vec<ProposeSender<R>>) {
    let (mut payloads, mut senders, mut bytes) = (Vec::new(), Vec::new(), 0);
    while let Some((payload, _)) = queue.waiting.front() {
        let full = payloads.len() >= limits::PROPOSAL_BATCH_MAX
            || (!payloads.is_empty() && bytes + payload.len() > limits::PROPOSAL_BATCH_BYTES_MAX);
        if full {
            break;
        }
        if let Some((payload, tx)) = queue.waiting.pop_front() {
            queue.bytes -= payload.len();
            if tx.is_closed() {
                continue; // the caller gave up before it was sent
            }
            bytes += payload.len();
            payloads.push(payload);
            senders.push(tx);
        }
    }
    (payloads, senders)
}
