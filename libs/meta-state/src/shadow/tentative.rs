//! An operation that the shadow has executed and the client's journal does not have yet.
//!
//! It changes the shadow in place, because a clone would copy each block that it touches. No query sees it until it is
//! confirmed, and it can be taken back if the journal refuses it.

use super::{NamedFile, Shadow};
use crate::{
    Meta,
    record::{KeptInodes, Stored},
};
use fusefs_types::{
    FsResult, Ino, SessionId,
    ops::{Read, ReadReply, WriteReply},
    write_behind::WriteBehindOp,
};
use imbl::{OrdMap, OrdSet};
use std::borrow::Cow;

/// The result of [`Shadow::try_reply`]. The fields are those of [`super::ShadowReply`].
pub struct TentativeReply {
    /// The reply.
    pub result: FsResult<WriteReply>,
    /// None: nothing has changed, and there is nothing to confirm.
    pub op: Option<WriteBehindOp>,
    /// It is about a file that may have names elsewhere.
    pub is_linked: bool,
}

/// All that an operation may change outside the tables, as it was. The tables have undo logs.
#[derive(Clone)]
pub(super) struct Savepoint {
    meta: Meta,
    stored: Stored,
    kept: KeptInodes,
    outline: OrdSet<Ino>,
    pub named: OrdMap<Ino, NamedFile>,
    made: u64,
}

impl Shadow {
    /// The changes from here on are tentative.
    pub(super) fn begin(&mut self) {
        let p = &mut self.partition;
        p.t.start_undo();
        let (meta, outline, named) = (p.meta.clone(), self.outline.clone(), self.named.clone());
        self.savepoint = Some(Savepoint { meta, stored: p.stored, kept: p.kept, outline, named, made: self.made });
    }
    /// The journal has the tentative operation, so queries see it from now on. False: there is none.
    pub fn confirm(&mut self) -> bool {
        self.partition.t.discard_undo();
        self.savepoint.take().is_some()
    }
    /// Reverses the tentative operation, if there is one.
    pub fn take_back(&mut self) {
        let Some(Savepoint { meta, stored, kept, outline, named, made }) = self.savepoint.take() else { return };
        let p = &mut self.partition;
        p.t.undo();
        (p.meta, p.stored, p.kept) = (meta, stored, kept);
        (self.outline, self.named, self.made) = (outline, named, made);
    }
    /// The shadow without the tentative operation.
    pub(super) fn confirmed(&self) -> Cow<'_, Shadow> {
        let mut shadow = Cow::Borrowed(self);
        if self.savepoint.is_some() {
            shadow.to_mut().take_back();
        }
        shadow
    }
    /// Serves the most frequent queries without the cost of [`Shadow::confirmed`], if the tentative operation has no
    /// effect on them: attributes, and the lookup of an absent name that precedes each create.
    pub(super) fn read_unaffected(&self, session: SessionId, read: &Read) -> Option<Option<FsResult<ReadReply>>> {
        let (Read::GetAttr { ino } | Read::Lookup { parent: ino, .. }) = read else { return None };
        // Whatever changes a name changes the inode of its directory.
        if self.savepoint.is_none() || self.partition.t.inodes.has_undo(ino) {
            return None;
        }
        let reply = self.read_tables(session, read);
        (!matches!(reply, Some(Ok(ReadReply::Entry { entry: Some(_), .. })))).then_some(reply)
    }
}
