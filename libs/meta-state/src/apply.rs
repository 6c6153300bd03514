//! Commands: the only way a partition changes. Deterministic, synchronous, total.

use crate::{
    Behaviour,
    command::{Applied, CommandOutcome, Cx, InternalReply, LogPos},
    delegate, fsck, gc, ops,
    partition::Partition,
    record::wire::fingerprint,
    session, txn,
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, RootDir, SessionId, Token,
    command::{Body, Command},
    envelope::Caller,
    ops::{FEATURE_LEVEL, FLOOR_LEVEL, Write, WriteReply},
    txn::{Internal, TxnPart, TxnStep},
};

/// Newest feature level this binary executes.
pub const LEVEL: u32 = FEATURE_LEVEL;

/// Lowest feature level of a group at which its leader may propose this command. Below it, a replica may run a binary
/// that does not know the command, and would stop. A command that comes with a later [`LEVEL`] has that level here.
pub fn level_of(body: &Body) -> u32 {
    match body {
        Body::Client(_, write) => write.level(),
        Body::Internal(internal) => level_of_internal(internal),
        Body::WriteBehind(_) => FLOOR_LEVEL,
    }
}

// A wildcard would give a new command the floor, and older replicas would stop at it during an upgrade.
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
fn level_of_internal(internal: &Internal) -> u32 {
    match internal {
        Internal::Txn(message) => match &message.step {
            TxnStep::Prepare(part) | TxnStep::Execute(part) | TxnStep::Commit(part) => level_of_part(part),
            TxnStep::Enlist(..) | TxnStep::Abort(_) => FLOOR_LEVEL,
        },
        Internal::TxnBegin { write, .. } => write.level(),
        Internal::TermStart
        | Internal::GiveRoot(_)
        | Internal::Attach { .. }
        | Internal::Fence { .. }
        | Internal::EndSession { .. }
        | Internal::TxnPrepared { .. }
        | Internal::TxnAncestry { .. }
        | Internal::TxnFinished { .. }
        | Internal::Pin { .. }
        | Internal::FreeOrphans { .. }
        | Internal::FreeUnheld { .. }
        | Internal::Rest { .. }
        | Internal::Acknowledge { .. }
        | Internal::ClearCovers { .. }
        | Internal::ObjectsDeleted { .. }
        | Internal::OutboxDone { .. }
        | Internal::GrantRange { .. }
        | Internal::Credit { .. }
        | Internal::SetLevel { .. }
        | Internal::CopiesEnded { .. }
        | Internal::Revoke { .. }
        | Internal::Quota(_)
        | Internal::SetTrash { .. }
        | Internal::AgeTrash { .. }
        | Internal::ShrinkTrash { .. }
        | Internal::BeginPack
        | Internal::Pack { .. }
        | Internal::Mend(_)
        | Internal::Digest { .. } => FLOOR_LEVEL,
    }
}

#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
fn level_of_part(part: &TxnPart) -> u32 {
    match part {
        TxnPart::Topology
        | TxnPart::Remove { .. }
        | TxnPart::Insert { .. }
        | TxnPart::MakeDirectory { .. }
        | TxnPart::AddLink { .. }
        | TxnPart::DropLink { .. }
        | TxnPart::RemoveDirectory { .. }
        | TxnPart::MakeFile { .. }
        | TxnPart::Supersede { .. }
        | TxnPart::Discard { .. }
        | TxnPart::Untrash { .. }
        | TxnPart::Exchange { .. }
        | TxnPart::Whiteout { .. }
        | TxnPart::Moved { .. } => FLOOR_LEVEL,
    }
}

impl Partition {
    /// Applies one command. Nothing outside `self` is read.
    pub fn apply(&mut self, at: LogPos, command: &Command) -> Applied {
        if command.level > LEVEL || self.meta.level > LEVEL {
            let outcome = CommandOutcome::UpgradeNeeded;
            let (blobs, freed, unlocked, advanced, changed) = Default::default();
            return Applied { stamp: self.meta.last, outcome, blobs, freed, unlocked, advanced, changed };
        }
        self.t.at(at.index);
        self.watch_changes();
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
            Body::WriteBehind(batch) => CommandOutcome::WriteBehind(self.write_behind(&mut cx, batch)),
        };
        debug_assert!(self.partial || self.acting == 0, "the next command would count as the delegate's");
        self.settle(&mut cx);
        self.largest = self.largest.max(crate::store::touched() - before);
        let (unlocked, advanced) = (cx.unlocked.into_iter().collect(), std::mem::take(&mut self.advanced));
        let changed = self.take_changes(&command.body);
        // Each write-behind operation of a batch had its own stamp.
        Applied { stamp: self.meta.last, outcome, blobs: cx.blobs, freed: cx.freed, unlocked, advanced, changed }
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
    /// Nothing of the session takes effect any more, not even a delayed attachment; its locks and directories stay.
    /// Conflict while one of its transactions still may. Errors: Stale.
    fn shut_out(&mut self, cx: &Cx, id: SessionId) -> FsResult<()> {
        let attached = session::apply(self, cx, &Internal::Attach { session: id, token: Token::FINAL });
        if txn::end_session(self, id) { attached.map(drop) } else { Err(FsError::Conflict) }
    }
    fn internal(&mut self, cx: &mut Cx, internal: &Internal) -> FsResult<InternalReply> {
        match internal {
            Internal::TermStart => {}
            Internal::CopiesEnded { inos, begun } => self.end_copies(inos, *begun),
            Internal::GrantRange { range, generation } => self.grant_range(*range, *generation)?,
            Internal::Credit { bytes, inodes } => self.meta.credit = (*bytes, *inodes),
            Internal::GiveRoot(to) => self.give_root(cx, *to)?,
            Internal::Mend(mend) => fsck::mend(self, cx, mend)?,
            Internal::Quota(step) => ops::quota::apply(self, cx, step)?,
            Internal::Revoke { delegation, term } => self.revoke(cx, *delegation, *term),
            // No more than this: a member of an earlier version executes this command, too, and stops at the next one.
            Internal::SetLevel { level } => self.meta.level = self.meta.level.max(*level),
            Internal::Digest { .. } => return Ok(InternalReply::Digest(self.digest())),
            Internal::EndSession { session, revoked } => self.end_session(cx, *session, *revoked)?,
            Internal::Fence { session, token: Token::FINAL } if self.has(Behaviour::FinalFences) => {
                self.shut_out(cx, *session)?
            }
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
