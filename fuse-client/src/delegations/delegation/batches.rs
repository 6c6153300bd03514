//! Which batch a delegation sends next, and what the partition's reply changes.

use super::{
    BATCH_BYTES_MAX, DelegationState, GATHER_MS, HELD_MS, LOOK_MS, NextBatch, Now, Outcome, PendingOp, SentBatch,
    trust_from,
};
use fusefs_types::{
    SessionId, Token, limits,
    ops::Write,
    write_behind::{DelegationEnd, WriteBehindBatch, WriteBehindBody, WriteBehindOp, WriteBehindReply},
};

impl DelegationState {
    /// Another partition has refused a change with this order number or a higher one. A later removal may destroy the
    /// only copy of that data, so the delegation ends before it, and the rest is lost.
    pub(in crate::delegations) fn abandon_removals_after(&mut self, order: u64) {
        let all = self.pending.iter().chain(self.earlier.iter().flat_map(|(_, ops)| ops));
        let removals = all.filter(|op| op.order > order && op.removes()).map(|op| op.order);
        self.abandoned = removals.chain(self.abandoned).min();
        if self.abandoned.is_some() {
            self.end();
        }
    }

    fn is_abandoned(&self, op: &PendingOp) -> bool {
        self.abandoned.is_some_and(|first| op.order >= first)
    }

    /// When the oldest pending operation with file data was acknowledged.
    pub(in crate::delegations) fn oldest_commit_ms(&self) -> Option<u64> {
        let mut all = self.earlier.iter().flat_map(|(_, ops)| ops).chain(&self.pending);
        all.find(|op| matches!(op.write(), Some(Write::Commit(_) | Write::Append(_)))).map(|op| op.since_ms)
    }

    /// The next batch of this client. Everything up to the order number `urgent` is waited for. `waits`: whether a
    /// removal with this order number has to wait for other partitions.
    pub(in crate::delegations) fn next_batch(
        &mut self,
        (session, token): (SessionId, Token),
        (now, urgent): (Now, u64),
        waits: impl Fn(u64) -> bool,
    ) -> NextBatch {
        self.is_watched = false;
        let batch = |first, ops, ends| {
            let delegation = self.number;
            WriteBehindBatch { session, token, delegation, first, ops, ends }
        };
        let Some(front) = self.pending.front() else {
            let renewal_ms = self.heard_ms.saturating_add(limits::DELEGATION_RENEW_MS);
            let watch_ms = self.used_ms.saturating_add(GATHER_MS).min(renewal_ms);
            return match self.number {
                0 => NextBatch::Nothing,
                // This waits for no request: it may be for a directory of a delegate that waits for this one.
                _ if self.ending || self.renew => NextBatch::Due(batch(self.next, Vec::new(), self.ending)),
                _ if now.ms < watch_ms => {
                    self.is_watched = true;
                    NextBatch::At(watch_ms)
                }
                _ if self.dirs.is_empty() => NextBatch::At(now.ms.saturating_add(LOOK_MS)),
                _ if now.ms < renewal_ms => NextBatch::At(renewal_ms),
                _ => NextBatch::Due(batch(self.next, Vec::new(), false)),
            };
        };
        if self.is_abandoned(front) {
            return NextBatch::Due(batch(front.sequence, Vec::new(), true));
        }
        let due_ms = front.since_ms.saturating_add(GATHER_MS);
        let full = self.pending.len() >= limits::WRITE_BEHIND_OPS_MAX || self.bytes >= BATCH_BYTES_MAX;
        let waited_for = self.ending || self.renew || self.returns > 0 || front.order <= urgent;
        if !(full || waited_for || now.ms >= due_ms) {
            return NextBatch::At(due_ms);
        }
        let (first, front_order) = (front.sequence, front.order);
        let patient = self.held_ms.is_none_or(|since| now.ms < since.saturating_add(HELD_MS));
        let (ops, held) = self.gather(first, patient, waits);
        if ops.is_empty() {
            self.held_ms.get_or_insert(now.ms);
            return NextBatch::Held(front_order);
        }
        let ends = self.ending && ops.len() == self.pending.len();
        let batch = batch(first, ops, ends);
        if !held {
            self.held_ms = None;
        }
        NextBatch::Due(batch)
    }

    /// Operations for one command, and whether one in them would have to wait for other partitions.
    fn gather(&self, first: u64, patient: bool, waits: impl Fn(u64) -> bool) -> (Vec<WriteBehindOp>, bool) {
        let (mut ops, mut held, mut bytes, mut pieces) = (Vec::new(), false, 0, 0);
        for (sequence, op) in (first..).zip(self.pending.iter().take_while(|op| !self.is_abandoned(op))) {
            (bytes, pieces) = (bytes + op.bytes, pieces + op.op.pieces());
            let full = bytes > BATCH_BYTES_MAX || pieces > limits::WRITE_BEHIND_PIECES_MAX;
            if op.sequence != sequence || ops.len() == limits::WRITE_BEHIND_OPS_MAX || (full && !ops.is_empty()) {
                break;
            }
            if op.removes() && waits(op.order) {
                held = true;
                if patient {
                    break;
                }
            }
            ops.push(op.op.clone());
        }
        (ops, held)
    }

    /// A batch goes out.
    pub(in crate::delegations) fn sent(&mut self, now: Now) {
        (self.sent_ms, self.renew) = (Some(now.ms), false);
    }

    /// Handles the partition's reply to a batch.
    pub(in crate::delegations) fn replied(&mut self, sent: &SentBatch, reply: &WriteBehindReply, now: Now) -> Outcome {
        let mut out = Outcome { tight: reply.tight, closed: reply.closed, ..Outcome::default() };
        (self.sent_ms, self.heard_ms) = (None, self.heard_ms.max(sent.at.ms));
        if reply.over.is_none() {
            self.trusted_ns = self.trusted_ns.max(trust_from(sent.at));
        }
        self.clock.heard(reply.stamp, now.boot_ns);
        if reply.differs != 0 {
            let wrong = self.pending.iter().filter(|op| op.sequence >= reply.differs);
            out.differs = wrong.flat_map(|op| op.touched.iter().copied()).collect();
        }
        let before = self.pending.len();
        while self.pending.front().is_some_and(|op| op.sequence <= reply.watermark)
            && let Some(op) = self.pending.pop_front()
        {
            out.applied.extend(op.record.map(|(_, record)| record));
            self.leave(&op);
        }
        let is_stuck = reply.waits && self.pending.len() == before;
        self.stuck_ms = self.stuck_ms.or(Some(sent.at.ms)).filter(|_| is_stuck);
        out.stuck_ms = self.stuck_ms.map_or(0, |since| now.ms.saturating_sub(since));
        let gap = self.pending.front().is_some_and(|op| op.sequence != reply.watermark.saturating_add(1));
        let closed = matches!(reply.over, Some(DelegationEnd::GivenBack | DelegationEnd::Refused));
        if gap || closed || reply.watermark == u64::MAX {
            out.lost = self.lose();
        } else if reply.over.is_some() || reply.differs != 0 || reply.tight {
            self.end();
        } else if let Some(shadow) = &mut self.shadow {
            shadow.numbers(&reply.numbers);
        }
        out
    }

    /// An operation is applied.
    fn leave(&mut self, op: &PendingOp) {
        self.bytes = self.bytes.saturating_sub(op.bytes);
        if self.makers.front() == Some(&op.order) {
            self.makers.pop_front();
        }
        for ino in &op.touched {
            if self.touched.get(ino).is_some_and(|last| last.any == op.order) {
                self.touched.remove(ino);
            }
        }
        if let WriteBehindBody::Return(dir) = op.op.body {
            self.returns = self.returns.saturating_sub(1);
            self.dirs.remove(&dir);
        }
    }

    /// The delegation is over, and the partition takes nothing more. Returns the operations that are lost with it.
    pub(in crate::delegations) fn lose(&mut self) -> Vec<PendingOp> {
        self.sent_ms = None;
        let lost = std::mem::take(&mut self.pending);
        self.restart();
        lost.into_iter().filter(|op| op.record.is_some()).collect()
    }
}
