//! What a leader must do. Derived from durable records: any leader of any term derives the same, and everything is
//! idempotent.

use crate::{Partition, delegate::DelegatedDir, ops::quota::Stray};
use fusefs_types::{
    Hlc, Ino, ObjectId,
    txn::{TxnId, TxnMessage},
};

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Send to the owner of `route()` as `Internal::Txn`. Propose the reply to Prepare and Execute here as
    /// `TxnPrepared` if it is Ok, an errno-like error (code below 1000) or Conflict; the reply to Commit and Abort as
    /// `TxnFinished` if it is Ok. On everything else (WrongRange, NotLeader, Unavailable ...) send again later; TooOld
    /// needs nothing.
    SendTxn(TxnMessage),
    /// For each move walk from the new parent up to the root by GetAttr (`parent`); propose `TxnAncestry`, with `cycle`
    /// if a walk has met its moved directory. Compare before reading: the moved directory itself is locked.
    CheckAncestry {
        /// Transaction.
        txn: TxnId,
        /// Directories that move, and the new parent of each. An exchange may move two.
        moves: Vec<(Ino, Ino)>,
    },
    /// Propose `Quota(Sort)`.
    Sort,
    /// Ask for the attributes of the inode. If [`Partition::is_stray`] still holds, as a linearizable read of this
    /// partition says afterwards, send [`Stray::message`] to the inode's owner, and when it replies Ok, propose
    /// [`Stray::sorted`]. An inode that is gone needs no message.
    Enlist(Stray),
    /// Propose `ClearCovers`.
    ClearCovers(Vec<Ino>),
    /// Delete the bodies of the objects that died longer ago than the grace, then propose `ObjectsDeleted`. In order of
    /// death, at most `gc::DELETE_BATCH`.
    DeleteObjects(Vec<(ObjectId, Hlc)>),
    /// Ask the delegates to return these directories: other work waits for that.
    Recall(Vec<DelegatedDir>),
}

impl Partition {
    /// Everything a leader must do now. After a transaction command only [`Partition::txn_work`] can have changed.
    pub fn work(&self) -> Vec<Work> {
        let mut out = self.txn_work();
        out.extend(self.gc_work());
        out
    }
}
