//! Applies write-behind operations, which a client has acknowledged locally under a delegation ([`crate::delegate`]).
//!
//! - Each has a sequence number in its delegation. The delegation's record has the highest one applied, the watermark,
//!   which changes in the command that has the effect. So an operation counts once, however often it is sent. Nothing
//!   after a gap counts.
//! - The client has executed the same code at the same feature level. So an operation is not refused, least of all for
//!   lack of room. If it is, everything after it is lost, too: `mv new old` after a refused `cp old backup` would
//!   destroy the only copy.
//! - Old logs have batches of revoked delegates, which `crate::history::merge` applies. In still older ones they count
//!   only as long as no other session has changed the directories, or a file that is to be removed.

use crate::{
    Behaviour, Cx, Partition, WritePlan,
    history::merge::Merged,
    ops,
    record::{Delegation, wire::reply_hash},
    session,
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino,
    envelope::Caller,
    ids::OpId,
    limits::{DELEGATED_INOS, DELEGATED_INOS_MIN},
    ops::{Write, WriteBehind, WriteReply},
    write_behind::{DelegationEnd, WriteBehindBatch, WriteBehindBody, WriteBehindOp, WriteBehindReply},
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
    /// The state of a batch's delegation before the batch is applied. This is the whole reply to a delegate that only
    /// reports that it is alive.
    ///
    /// # Errors
    /// NotAttached, Stale; Fenced: another client process has taken over; DelegationLost: the partition
    /// does not know the delegation, or another session has it.
    pub fn standing(&self, batch: &WriteBehindBatch) -> FsResult<WriteBehindReply> {
        let session = session::live(self, batch.session)?;
        if batch.token < session.token && !self.faults.no_fence {
            return Err(FsError::Fenced);
        }
        let stamp = self.meta.last;
        match self.t.delegations.get(&batch.delegation) {
            Some(Delegation { session: delegate, watermark, over, numbers, late, .. }) if delegate == batch.session => {
                Ok(WriteBehindReply {
                    watermark,
                    over,
                    numbers,
                    stamp,
                    conflicts: late.conflicts,
                    ..WriteBehindReply::default()
                })
            }
            // The session has had two others since, and none begins before all of the one before is applied.
            None if (1..session.delegation).contains(&batch.delegation) => {
                Ok(WriteBehindReply { watermark: u64::MAX, stamp, ..WriteBehindReply::default() })
            }
            // Or another session has the delegation.
            _ => Err(FsError::DelegationLost),
        }
    }
    /// Whether these operations of a delegation may rely on a state that this partition does not have, so that the
    /// leader must not propose them: it was recovered from an older state, an earlier release has revoked the
    /// delegation, or an earlier client says that another partition has refused what came before.
    pub fn is_outdated(&self, delegation: u64, ops: &[WriteBehindOp]) -> bool {
        self.t.delegations.get(&delegation).is_some_and(|d| match d.over {
            None => d.late.revoked != Hlc(0) || ops.iter().any(WriteBehindOp::spares),
            Some(end) => end == DelegationEnd::Revoked,
        })
    }
    /// Applies a batch, from the first operation on that is not applied yet. Errors: those of [`Partition::standing`],
    /// and Invalid for a batch without a place.
    pub(crate) fn write_behind(&mut self, cx: &mut Cx, batch: &WriteBehindBatch) -> FsResult<WriteBehindReply> {
        let mut reply = self.standing(batch)?;
        let (session, token) = (batch.session, batch.token);
        session::fence(self, session, token);
        let Some(mut d) = self.t.delegations.get(&batch.delegation) else { return Ok(reply) };
        let is_closed = matches!(d.over, Some(DelegationEnd::GivenBack | DelegationEnd::Refused));
        let gap = batch.first > d.watermark.saturating_add(1) && !self.faults.takes_gaps;
        if is_closed || gap {
            return Ok(reply);
        }
        if batch.first == 0 && !batch.ops.is_empty() {
            return Err(FsError::Invalid);
        }
        cx.caller = Some(Caller { session, token, op: OpId::default(), acks: Vec::new() });
        let level = self.level();
        self.meta.level = level.min(d.level);
        if self.has(Behaviour::SparingMerges) && d.over.is_none() && batch.ops.iter().any(WriteBehindOp::spares) {
            d = d.ended(DelegationEnd::Revoked); // the shadow has removed what stays
            d.late.revoked = cx.now;
        }
        let merges = level >= Behaviour::Merges.level() && d.over.is_some() && !self.faults.late_changes;
        self.apply_write_behind(cx, (batch, merges), &mut d, &mut reply);
        self.meta.level = level;
        if batch.ends && !reply.waits && reply.refused.is_none() {
            d = d.ended(DelegationEnd::GivenBack);
        }
        let left: u64 = d.numbers.iter().map(|(next, end)| end - next).sum();
        if d.over.is_none() && left < DELEGATED_INOS_MIN {
            d.numbers.extend(self.set_aside(DELEGATED_INOS - left));
        }
        self.t.delegations.put(&batch.delegation, &d);
        if self.faults.forgets_watermark {
            self.t.delegations.put(&batch.delegation, &Delegation { watermark: reply.watermark, ..d.clone() });
        }
        let Delegation { watermark, over, numbers, late, .. } = d;
        Ok(WriteBehindReply { watermark, over, numbers, stamp: self.meta.last, conflicts: late.conflicts, ..reply })
    }
    /// Applies or merges operations until one has to wait or is refused.
    fn apply_write_behind(
        &mut self,
        cx: &mut Cx,
        (batch, merges): (&WriteBehindBatch, bool),
        d: &mut Delegation,
        reply: &mut WriteBehindReply,
    ) {
        // Each may remove as much as if it came alone, like at the client. So the command ends when all together have.
        let (cuts, mut left) = (cx.cuts, cx.cuts);
        for (sequence, op) in (batch.first..).zip(&batch.ops) {
            if sequence <= d.watermark {
                continue;
            }
            if left == 0 || cx.blobs.len() >= PUTS_MAX {
                reply.waits = true;
                return;
            }
            cx.cuts = cuts;
            let done = self.write_behind_op(cx, (batch.delegation, merges), d, op);
            left = left.saturating_sub(cuts.saturating_sub(cx.cuts));
            match done {
                Ok(Applied::Differs) if reply.differs == 0 => reply.differs = sequence,
                Ok(Applied::AsTold | Applied::Differs) => {}
                Ok(Applied::Conflict) => d.late.conflicts = d.late.conflicts.saturating_add(1),
                Err(FsError::Conflict | FsError::Overloaded) => {
                    reply.waits = true;
                    return;
                }
                Err(_) if self.faults.past_refusals => {}
                Err(error) => {
                    reply.refused = Some(error);
                    *d = d.clone().ended(DelegationEnd::Refused);
                    return;
                }
            }
            d.watermark = d.watermark.max(sequence);
        }
    }
    /// Applies one operation.
    fn write_behind_op(
        &mut self,
        cx: &mut Cx,
        (number, merges): (u64, bool),
        d: &mut Delegation,
        op: &WriteBehindOp,
    ) -> FsResult<Applied> {
        let write = match &op.body {
            WriteBehindBody::Write(write) if write.write_behind() != WriteBehind::Refused => write,
            WriteBehindBody::Write(_) => return Err(FsError::Invalid),
            WriteBehindBody::Return(dir) => {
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
        d.late.spares |= op.spares() && self.has(Behaviour::SparingMerges);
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
    fn execute_whole(&mut self, cx: &mut Cx, op: &WriteBehindOp, write: &Write, late: bool) -> FsResult<Applied> {
        if late {
            self.spares_news(write, op.told)?;
        }
        let reply = self.execute_write_behind(cx, write)?;
        let same = late || op.print == 0 || op.print == reply_hash(&reply);
        Ok(if same { Applied::AsTold } else { Applied::Differs })
    }
    /// Executes a mutation for the delegation that acts.
    pub(crate) fn execute_write_behind(&mut self, cx: &mut Cx, write: &Write) -> FsResult<WriteReply> {
        let result = ops::write(self, cx, write);
        // No client acknowledges locally what other partitions have a part in. It would wait for ever.
        let elsewhere = result == Err(FsError::Conflict) && self.plan(write) == WritePlan::Transaction;
        if elsewhere { Err(FsError::Invalid) } else { result }
    }
    /// Whether an operation that a revoked delegate had acknowledged at the time `told` takes nothing from others.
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
    /// Its delegate returns a directory. It may have removed it since, or never have learned that it got it.
    fn take_back(&mut self, dir: Ino, number: u64) {
        let delegated = self.t.inodes.get(&dir).filter(|inode| inode.delegation == number);
        if let Some(mut inode) = delegated {
            inode.delegation = 0;
            self.put_inode(dir, &inode);
        }
    }
}
