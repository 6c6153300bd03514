//! Operations that a client has answered by itself under a delegation ([`crate::delegate`]), as the partition hears of
//! them.
//!
//! - Each has a place in its delegation. The record of that has the highest place applied, the mark, which changes in
//!   the command that has the effect. So an operation counts once, however often it is sent. Behind a gap nothing does.
//! - The client has executed the same code at the same feature level. So what it has answered is not refused, least of
//!   all for want of room. If it is, everything behind it is lost, too: `mv new old` after a refused `cp old backup`
//!   would destroy the only copy.
//! - A revoked delegate may send what it had answered before. That counts like a new operation, as long as no other
//!   session has changed the directories, or a file that is to be removed.

use crate::{
    Cx, Partition, WritePlan, ops,
    record::{Delegation, Inode, wire::answer_print},
    session,
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino,
    answered::{AnsweredBatch, AnsweredBody, AnsweredOp, BatchAnswer, DelegationEnd},
    envelope::Caller,
    ids::OpId,
    limits::{DELEGATED_INOS, DELEGATED_INOS_MIN},
    ops::{DELEGATION_LEVEL, Write, WriteBehind},
};

/// With so many puts into the blob file a command ends: their names have 16 bits, and one more operation may bring
/// thousands.
const PUTS_MAX: usize = 1 << 15;

impl Partition {
    /// How the delegation of a batch stands, before the batch is applied: all that a delegate hears that only says that
    /// it lives.
    ///
    /// # Errors
    /// NotSupported, NotAttached, Stale; Fenced: another client process has taken over; DelegationLost: the partition
    /// does not know the delegation, or another session has it.
    pub fn standing(&self, batch: &AnsweredBatch) -> FsResult<BatchAnswer> {
        if self.level() < DELEGATION_LEVEL {
            return Err(FsError::NotSupported);
        }
        let session = session::live(self, batch.session)?;
        if batch.token < session.token && !self.faults.no_fence {
            return Err(FsError::Fenced);
        }
        let stamp = self.meta.last;
        match self.t.delegations.get(&batch.delegation) {
            Some(Delegation { session: delegate, mark, over, numbers, .. }) if delegate == batch.session => {
                Ok(BatchAnswer { mark, over, numbers, stamp, ..BatchAnswer::default() })
            }
            // The session has had two others since, and none begins before all of the one before is applied.
            None if (1..session.delegation).contains(&batch.delegation) => {
                Ok(BatchAnswer { mark: u64::MAX, stamp, ..BatchAnswer::default() })
            }
            // Or another session has the delegation.
            _ => Err(FsError::DelegationLost),
        }
    }
    /// Applies a batch, from the first operation on that is not applied yet. Errors: those of [`Partition::standing`],
    /// and Invalid for a batch without a place.
    pub(crate) fn answered(&mut self, cx: &mut Cx, batch: &AnsweredBatch) -> FsResult<BatchAnswer> {
        let mut answer = self.standing(batch)?;
        let (session, token) = (batch.session, batch.token);
        session::fence(self, session, token);
        let Some(mut d) = self.t.delegations.get(&batch.delegation) else { return Ok(answer) };
        let is_closed = matches!(d.over, Some(DelegationEnd::GivenBack | DelegationEnd::Refused));
        let gap = batch.first > d.mark.saturating_add(1) && !self.faults.takes_gaps;
        if is_closed || gap {
            return Ok(answer);
        }
        if batch.first == 0 && !batch.ops.is_empty() {
            return Err(FsError::Invalid);
        }
        cx.caller = Some(Caller { session, token, op: OpId::default(), acks: Vec::new() });
        let level = self.level();
        self.meta.level = level.min(d.level);
        self.apply_answered(cx, batch, &mut d, &mut answer);
        self.meta.level = level;
        if batch.ends && !answer.waits && answer.refused.is_none() {
            d = d.ended(DelegationEnd::GivenBack);
        }
        let left: u64 = d.numbers.iter().map(|(next, end)| end - next).sum();
        if d.over.is_none() && left < DELEGATED_INOS_MIN {
            d.numbers.extend(self.set_aside(DELEGATED_INOS - left));
        }
        self.t.delegations.put(&batch.delegation, &d);
        if self.faults.forgets_mark {
            self.t.delegations.put(&batch.delegation, &Delegation { mark: answer.mark, ..d.clone() });
        }
        let Delegation { mark, over, numbers, .. } = d;
        Ok(BatchAnswer { mark, over, numbers, stamp: self.meta.last, ..answer })
    }
    /// Applies operations until one has to wait or is refused.
    fn apply_answered(&mut self, cx: &mut Cx, batch: &AnsweredBatch, d: &mut Delegation, answer: &mut BatchAnswer) {
        // Each may remove as much as if it came alone, like at the client. So the command ends when all together have.
        let (cuts, mut left) = (cx.cuts, cx.cuts);
        for (place, op) in (batch.first..).zip(&batch.ops) {
            if place <= d.mark {
                continue;
            }
            if left == 0 || cx.blobs.len() >= PUTS_MAX {
                answer.waits = true;
                return;
            }
            cx.cuts = cuts;
            let done = self.answered_op(cx, batch.delegation, d, op);
            left = left.saturating_sub(cuts.saturating_sub(cx.cuts));
            match done {
                Ok(same) if same || answer.differs != 0 => {}
                Ok(_) => answer.differs = place,
                Err(FsError::Conflict | FsError::Overloaded) => {
                    answer.waits = true;
                    return;
                }
                Err(_) if self.faults.past_refusals => {}
                Err(error) => {
                    answer.refused = Some(error);
                    *d = d.clone().ended(DelegationEnd::Refused);
                    return;
                }
            }
            d.mark = d.mark.max(place);
        }
    }
    /// Applies one operation. False: the application was told something else.
    fn answered_op(&mut self, cx: &mut Cx, number: u64, d: &mut Delegation, op: &AnsweredOp) -> FsResult<bool> {
        let write = match &op.body {
            AnsweredBody::Write(write) if write.write_behind() != WriteBehind::Refused => write,
            AnsweredBody::Write(_) => return Err(FsError::Invalid),
            AnsweredBody::Return(dir) => {
                self.take_back(*dir, number);
                return Ok(true);
            }
        };
        self.meta.last = Hlc(self.meta.last.0.saturating_add(1));
        let late = d.over.is_some();
        if late {
            self.spares_news(write, op.told)?;
        }
        (cx.now, cx.stamp) = (self.meta.last, op.told.min(self.meta.last));
        if self.faults.told_order {
            cx.now = cx.stamp;
        }
        // It gets the number that the application has seen, and no other.
        let is_new = |(next, end): &(u64, u64)| (*next..*end).contains(&op.makes.0);
        let range = d.numbers.iter().position(is_new);
        let own = match range {
            Some(_) => vec![(op.makes.0, op.makes.0 + 1)],
            None if op.makes == Ino(0) => Vec::new(),
            None => return Err(FsError::Invalid),
        };
        let free = std::mem::replace(&mut self.meta.free, own);
        self.acting = number;
        let result = ops::write(self, cx, write);
        // No client answers alone what other partitions have a part in. It would wait for ever.
        let elsewhere = result == Err(FsError::Conflict) && self.plan(write) == WritePlan::Transaction;
        self.acting = 0;
        self.meta.free = free;
        let reply = if elsewhere { Err(FsError::Invalid) } else { result }?;
        if let Some(range) = range {
            d.numbers[range].0 = op.makes.0 + 1;
            d.numbers.retain(|(next, end)| next < end);
        }
        self.meta.operations += 1;
        Ok(late || op.print == 0 || op.print == answer_print(&reply))
    }
    /// Whether an operation that a revoked delegate had answered at the time `told` takes nothing from others.
    /// DelegationLost: it would take the last name from a file that others have changed since. They have seen the file,
    /// and nothing else may have their bytes.
    fn spares_news(&self, write: &Write, told: Hlc) -> FsResult<()> {
        let gone = write.effect().unlinked_name().and_then(|(parent, name)| self.find(parent, name));
        // What the delegate has done to the file itself has an earlier time.
        let is_news = |file: &Inode| !file.is_dir() && file.nlink == 1 && file.change > told;
        let news = gone.and_then(|(_, entry)| self.t.inodes.get(&entry.ino)).filter(is_news);
        if news.is_some() && !self.faults.late_changes { Err(FsError::DelegationLost) } else { Ok(()) }
    }
    /// Its delegate returns a directory. It may have removed it since, or never have heard that it got it.
    fn take_back(&mut self, dir: Ino, number: u64) {
        let lent = self.t.inodes.get(&dir).filter(|inode| inode.delegation == number);
        if let Some(mut inode) = lent {
            inode.delegation = 0;
            self.put_inode(dir, &inode);
        }
    }
}
