//! Commands: the only way a partition changes. Deterministic, synchronous, total.

use crate::{
    command::{Applied, CommandOutcome, Cx, InternalReply, LogPos},
    delegate, fsck, gc,
    ops::{
        self, acl::ACL_LEVEL, atimes::ATIMES_LEVEL, copy::COPY_LEVEL, rename::EXCHANGE_LEVEL, reserve::RESERVE_LEVEL,
    },
    partition::Partition,
    record::{quota::QUOTA_LEVEL, wire::fingerprint},
    session, txn,
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, RootDir, SessionId,
    check::Mend,
    command::{Body, Command},
    envelope::Caller,
    ops::{DELEGATE_EMPTY_LEVEL, DELEGATION_LEVEL, RenameMode, SET_ON_COMMIT_LEVEL, Write, WriteReply},
    quota::{OWNER_QUOTA_LEVEL, QuotaStep},
    trash::TRASH_LEVEL,
    txn::{Internal, TxnPart, TxnStep},
};

/// Newest feature level this binary executes.
pub const LEVEL: u32 = 9;

/// Lowest feature level of a group at which its leader may propose this command. Below it, a replica may run a binary
/// that does not know the command, and would stop. A command that comes with a later [`LEVEL`] has that level here.
pub fn level_of(body: &Body) -> u32 {
    match body {
        Body::Answered(_) | Body::Internal(Internal::Revoke { .. }) => DELEGATION_LEVEL,
        Body::Internal(Internal::Quota(QuotaStep::Owner { .. })) => OWNER_QUOTA_LEVEL,
        Body::Internal(Internal::Quota(_)) => QUOTA_LEVEL,
        Body::Internal(Internal::SetTrash { .. } | Internal::AgeTrash { .. } | Internal::ShrinkTrash { .. }) => {
            TRASH_LEVEL
        }
        Body::Internal(Internal::BeginPack | Internal::Pack { .. }) => 4,
        Body::Internal(Internal::Mend(Mend::FenceNames { .. })) => 3,
        Body::Internal(Internal::Mend(_)) => 2,
        Body::Internal(Internal::Txn(message)) => match &message.step {
            TxnStep::Enlist(..) => QUOTA_LEVEL,
            // An earlier version would pass over the number, and decide something else.
            TxnStep::Prepare(_) | TxnStep::Execute(_) if message.project != 0 => QUOTA_LEVEL,
            TxnStep::Prepare(part) | TxnStep::Execute(part) | TxnStep::Commit(part) => level_of_part(part),
            TxnStep::Abort(_) => 1,
        },
        Body::Client(_, write) | Body::Internal(Internal::TxnBegin { write, .. }) => level_of_write(write),
        Body::Internal(_) => 1,
    }
}

/// The same for a client's mutation. An exchange of names over partitions is not held back: below its level each
/// replica refuses it when it applies the command, whatever its version.
pub fn level_of_write(write: &Write) -> u32 {
    match write {
        Write::Recall(_) => TRASH_LEVEL,
        Write::Rename(x) if matches!(x.mode, RenameMode::Whiteout { .. }) => EXCHANGE_LEVEL,
        Write::SetAttr(x) if x.flags.is_some() => ACL_LEVEL,
        Write::Commit(x) if x.files.iter().any(|f| f.set.is_some()) => SET_ON_COMMIT_LEVEL,
        Write::SetAtimes(_) => ATIMES_LEVEL,
        Write::CopyRange(_) => COPY_LEVEL,
        Write::Reserve(_) => RESERVE_LEVEL,
        Write::Delegate(_) => DELEGATION_LEVEL,
        Write::DelegateEmpty(_) => DELEGATE_EMPTY_LEVEL,
        _ => 1,
    }
}

fn level_of_part(part: &TxnPart) -> u32 {
    match part {
        TxnPart::Discard { .. } | TxnPart::Recall { .. } => TRASH_LEVEL,
        TxnPart::Exchange { .. } | TxnPart::Whiteout { .. } => EXCHANGE_LEVEL,
        TxnPart::MakeDirectory { default_acl, .. } if !default_acl.is_empty() => ACL_LEVEL,
        _ => 1,
    }
}

impl Partition {
    /// Applies one command. Nothing outside `self` is read.
    pub fn apply(&mut self, at: LogPos, command: &Command) -> Applied {
        if command.level > LEVEL || self.meta.level > LEVEL {
            let outcome = CommandOutcome::UpgradeNeeded;
            let (blobs, freed, unlocked, advanced) = Default::default();
            return Applied { stamp: self.meta.last, outcome, blobs, freed, unlocked, advanced };
        }
        self.t.at(at.index);
        if self.meta.last == Hlc(0) {
            self.date_root(command.stamp);
        }
        let before = crate::store::touched();
        let stamp = Hlc(command.stamp.0.max(self.meta.last.0.saturating_add(1)));
        self.meta.last = stamp;
        let mut cx = Cx::new(stamp, at);
        cx.cuts = self.faults.cut_batch.unwrap_or(cx.cuts);
        let outcome = match &command.body {
            Body::Client(caller, write) => CommandOutcome::Client(self.client(&mut cx, caller, write)),
            Body::Internal(internal) => CommandOutcome::Internal(self.internal(&mut cx, internal)),
            Body::Answered(batch) => CommandOutcome::Answered(self.answered(&mut cx, batch)),
        };
        debug_assert!(self.partial || self.acting == 0, "the next command would count as the delegate's");
        self.settle(&mut cx);
        self.largest = self.largest.max(crate::store::touched() - before);
        let (unlocked, advanced) = (cx.unlocked.into_iter().collect(), std::mem::take(&mut self.advanced));
        // Each answered operation of a batch had one of its own.
        Applied { stamp: self.meta.last, outcome, blobs: cx.blobs, freed: cx.freed, unlocked, advanced }
    }
    /// The root is born with the first command: a partition has no clock of its own.
    fn date_root(&mut self, stamp: Hlc) {
        if let Some(mut root) = self.t.inodes.get(&Ino::ROOT) {
            (root.atime, root.btime) = (stamp.into(), stamp.into());
            root.touch_data(stamp);
            self.t.inodes.put(&Ino::ROOT, &root);
        }
    }
    /// Gives the root to its owner, if it is still as it was made: root's, 0755 and empty.
    fn give_root(&mut self, cx: &Cx, to: RootDir) -> FsResult<()> {
        let mut root = self.inode_to_change(Ino::ROOT)?;
        let born = RootDir { uid: root.uid, gid: root.gid, mode: root.mode } == RootDir::default();
        if born && self.is_empty_dir(Ino::ROOT) {
            root.touch(cx.stamp);
            (root.uid, root.gid, root.mode) = (to.uid, to.gid, to.mode & 0o7777);
            self.put_inode(Ino::ROOT, &root);
        }
        Ok(())
    }
    fn client(&mut self, cx: &mut Cx, caller: &Caller, write: &Write) -> FsResult<WriteReply> {
        if !self.owns(write.route()) {
            return Err(FsError::WrongRange);
        }
        let print = fingerprint(write);
        if let Some(stored) = session::admit(self, caller, print)? {
            return delegate::repeated(self, stored);
        }
        cx.caller = Some(caller.clone());
        let result = ops::write(self, cx, write);
        if !matches!(result, Err(e) if e.is_retryable()) {
            self.meta.operations += 1;
            session::remember(self, caller, print, &result);
        }
        result
    }
    /// Conflict until no transaction of the session can have an effect any more, and nothing of it is left here.
    fn end_session(&mut self, cx: &mut Cx, id: SessionId, revoked: bool) -> FsResult<()> {
        let clear = session::end(self, cx, id, revoked);
        if txn::end_session(self, id) && clear { Ok(()) } else { Err(FsError::Conflict) }
    }
    fn internal(&mut self, cx: &mut Cx, internal: &Internal) -> FsResult<InternalReply> {
        match internal {
            Internal::TermStart => {}
            Internal::GrantRange { range, generation } => self.grant_range(*range, *generation)?,
            Internal::Credit { bytes, inodes } => self.meta.credit = (*bytes, *inodes),
            Internal::GiveRoot(to) => self.give_root(cx, *to)?,
            Internal::Mend(mend) => fsck::mend(self, cx, mend)?,
            Internal::Quota(step) => ops::quota::apply(self, cx, step)?,
            Internal::Revoke { delegation, term } => delegate::revoke(self, cx, *delegation, *term)?,
            // No more than this: a member of an earlier version executes this command, too, and stops at the next one.
            Internal::SetLevel { level } => self.meta.level = self.meta.level.max(*level),
            Internal::Digest { .. } => return Ok(InternalReply::Digest(self.digest())),
            Internal::EndSession { session, revoked } => self.end_session(cx, *session, *revoked)?,
            Internal::Attach { .. } | Internal::Fence { .. } | Internal::Acknowledge { .. } => {
                return session::apply(self, cx, internal);
            }
            Internal::TxnBegin { .. }
            | Internal::TxnPrepared { .. }
            | Internal::TxnAncestry { .. }
            | Internal::TxnFinished { .. }
            | Internal::Txn(_)
            | Internal::OutboxDone { .. } => return txn::apply(self, cx, internal),
            Internal::Pin { .. }
            | Internal::FreeOrphans { .. }
            | Internal::FreeUnheld { .. }
            | Internal::Rest { .. }
            | Internal::ClearCovers { .. }
            | Internal::BeginPack
            | Internal::Pack { .. }
            | Internal::SetTrash { .. }
            | Internal::AgeTrash { .. }
            | Internal::ShrinkTrash { .. }
            | Internal::ObjectsDeleted { .. } => {
                return gc::apply(self, cx, internal);
            }
        }
        Ok(InternalReply::Done)
    }
}
