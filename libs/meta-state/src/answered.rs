//! Operations that a client has answered by itself under a delegation ([`crate::delegate`]), as the partition hears of
//! them.
//!
//! - Each has a place in its delegation. The record of that has the highest place applied, the mark, which changes in
//!   the command that has the effect. So an operation counts once, however often it is sent. Behind a gap nothing does.
//! - The client has executed the same code at the same feature level. So what it has answered is not refused, least of
//!   all for want of room. If it is, everything behind it is lost, too: `mv new old` after a refused `cp old backup`
//!   would destroy the only copy.
//! - A revoked delegate may send what it had answered before, and `crate::merge` applies that. Below [`MERGE_LEVEL`] it
//!   counts only as long as no other session has changed the directories, or a file that is to be removed.

use crate::{
    Cx, Partition, WritePlan,
    merge::Merged,
    ops,
    record::{Delegation, wire::answer_print},
    session,
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino,
    answered::{AnsweredBatch, AnsweredBody, AnsweredOp, BatchAnswer, DelegationEnd},
    envelope::Caller,
    ids::OpId,
    limits::{DELEGATED_INOS, DELEGATED_INOS_MIN},
    ops::{DELEGATION_LEVEL, EVICTION_LEVEL, MERGE_LEVEL, Write, WriteBehind, WriteReply},
};

/// With so many puts into the blob file a command ends: their names have 16 bits, and one more operation may bring
/// thousands.
const PUTS_MAX: usize = 1 << 15;

/// What became of an operation.
enum Applied {
    /// What the application was told.
    AsTold,
    /// Something else, although the delegation lives.
    Differs,
    /// It came late, and met a change of another session.
    Conflict,
}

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
            Some(Delegation { session: delegate, mark, over, numbers, late, .. }) if delegate == batch.session => {
                Ok(BatchAnswer { mark, over, numbers, stamp, conflicts: late.conflicts, ..BatchAnswer::default() })
            }
            // The session has had two others since, and none begins before all of the one before is applied.
            None if (1..session.delegation).contains(&batch.delegation) => {
                Ok(BatchAnswer { mark: u64::MAX, stamp, ..BatchAnswer::default() })
            }
            // Or another session has the delegation.
            _ => Err(FsError::DelegationLost),
        }
    }
    /// Whether the merge of a delegation has left out a name or data.
    pub fn has_left_out(&self, delegation: u64) -> bool {
        self.t.delegations.get(&delegation).is_some_and(|d| d.late.spares)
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
        if self.level() >= EVICTION_LEVEL && d.over.is_none() && batch.ops.iter().any(AnsweredOp::spares) {
            d = d.ended(DelegationEnd::Revoked); // the shadow has removed what stays
            d.late.revoked = cx.now;
        }
        let merges = level >= MERGE_LEVEL && d.over.is_some() && !self.faults.late_changes;
        self.apply_answered(cx, (batch, merges), &mut d, &mut answer);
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
        let Delegation { mark, over, numbers, late, .. } = d;
        Ok(BatchAnswer { mark, over, numbers, stamp: self.meta.last, conflicts: late.conflicts, ..answer })
    }
    /// Applies or merges operations until one has to wait or is refused.
    fn apply_answered(
        &mut self,
        cx: &mut Cx,
        (batch, merges): (&AnsweredBatch, bool),
        d: &mut Delegation,
        answer: &mut BatchAnswer,
    ) {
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
            let done = self.answered_op(cx, (batch.delegation, merges), d, op);
            left = left.saturating_sub(cuts.saturating_sub(cx.cuts));
            match done {
                Ok(Applied::Differs) if answer.differs == 0 => answer.differs = place,
                Ok(Applied::AsTold | Applied::Differs) => {}
                Ok(Applied::Conflict) => d.late.conflicts = d.late.conflicts.saturating_add(1),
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
    /// Applies one operation.
    fn answered_op(
        &mut self,
        cx: &mut Cx,
        (number, merges): (u64, bool),
        d: &mut Delegation,
        op: &AnsweredOp,
    ) -> FsResult<Applied> {
        let write = match &op.body {
            AnsweredBody::Write(write) if write.write_behind() != WriteBehind::Refused => write,
            AnsweredBody::Write(_) => return Err(FsError::Invalid),
            AnsweredBody::Return(dir) => {
                self.take_back(*dir, number);
                return Ok(Applied::AsTold);
            }
        };
        self.meta.last = Hlc(self.meta.last.0.saturating_add(1));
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
        (self.acting, self.merging) = (number, merges);
        d.late.spares |= op.spares() && self.level() >= EVICTION_LEVEL;
        let merged = if merges { self.merge(cx, op, write, d.late.spares) } else { None };
        d.late.spares |= merged == Some(Ok(Merged::Missing));
        self.merging = false;
        let result = match merged {
            Some(merged) => merged.map(|how| if how == Merged::Whole { Applied::AsTold } else { Applied::Conflict }),
            None if d.late.spares && write.effect().unlinked_name().is_some() => Err(FsError::DelegationLost),
            None => self.execute_whole(cx, op, write, d.over.is_some()),
        };
        self.acting = 0;
        self.meta.free = free;
        let applied = result?;
        if let Some(range) = range {
            d.numbers[range].0 = op.makes.0 + 1;
            d.numbers.retain(|(next, end)| next < end);
        }
        self.meta.operations += 1;
        Ok(applied)
    }
    /// Executes an operation as the client has, or not at all. `late`: its delegation is revoked.
    fn execute_whole(&mut self, cx: &mut Cx, op: &AnsweredOp, write: &Write, late: bool) -> FsResult<Applied> {
        if late {
            self.spares_news(write, op.told)?;
        }
        let reply = self.execute_answered(cx, write)?;
        let same = late || op.print == 0 || op.print == answer_print(&reply);
        Ok(if same { Applied::AsTold } else { Applied::Differs })
    }
    /// Executes a mutation for the delegation that acts.
    pub(crate) fn execute_answered(&mut self, cx: &mut Cx, write: &Write) -> FsResult<WriteReply> {
        let result = ops::write(self, cx, write);
        // No client answers alone what other partitions have a part in. It would wait for ever.
        let elsewhere = result == Err(FsError::Conflict) && self.plan(write) == WritePlan::Transaction;
        if elsewhere { Err(FsError::Invalid) } else { result }
    }
    /// Whether an operation that a revoked delegate had answered at the time `told` takes nothing from others.
    /// DelegationLost: it would take the last name from a file that others have changed since. They have seen the file,
    /// and nothing else may have their bytes.
    fn spares_news(&self, write: &Write, told: Hlc) -> FsResult<()> {
        let gone = write.effect().unlinked_name().and_then(|(parent, name)| self.find(parent, name));
        let is_news = gone.is_some_and(|(_, entry)| self.is_news(entry.ino, told));
        if is_news && !self.faults.late_changes { Err(FsError::DelegationLost) } else { Ok(()) }
    }
    /// Whether this is a file with one name that others have changed since the time `told`.
    pub(crate) fn is_news(&self, ino: Ino, told: Hlc) -> bool {
        // What the delegate has done to the file itself has an earlier time.
        self.t.inodes.get(&ino).is_some_and(|file| !file.is_dir() && file.nlink == 1 && file.change > told)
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
