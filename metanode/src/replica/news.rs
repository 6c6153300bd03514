//! What applied commands mean for the requests and jobs that wait.

use fusefs_meta_state::{Applied, CommandOutcome, InternalReply};
use fusefs_types::{
    FsResult, Ino,
    command::{Body, Command},
    ops::{Write, WriteReply},
    txn::{Internal, TxnId},
    write_behind::WriteBehindBody,
};

/// News of applied commands for those that wait: told when readers can see the new state.
#[derive(Clone, Default)]
pub(super) struct News {
    /// Commands that are not a client's were applied: transactions go on, locks of theirs may be free.
    pub(super) internal: bool,
    /// Delegated directories may have been returned.
    pub(super) returned: bool,
    /// Transactions whose records have changed. Only internal commands do that.
    pub(super) advanced: Vec<u64>,
    /// Replies of finished transactions.
    pub(super) replies: Vec<(TxnId, FsResult<WriteReply>)>,
    /// Inodes on which an application's lock went.
    pub(super) unlocked: Vec<Ino>,
}

impl News {
    pub(super) fn add(&mut self, command: &Command, applied: &Applied) {
        self.internal |= matches!(command.body, Body::Internal(_));
        self.returned |= returns(&command.body, &applied.outcome);
        if let CommandOutcome::Internal(Ok(InternalReply::Reply { op: Some(txn), result })) = &applied.outcome {
            self.replies.push((*txn, result.clone()));
        }
        self.unlocked.extend(&applied.unlocked);
        self.advanced.extend(&applied.advanced);
    }
    pub(super) fn is_empty(&self) -> bool {
        !self.internal && !self.returned && self.unlocked.is_empty()
    }
}

/// Whether a command may have returned a delegated directory, or ended a delegation.
fn returns(body: &Body, outcome: &CommandOutcome) -> bool {
    match body {
        Body::WriteBehind(batch) => {
            let over = matches!(outcome, CommandOutcome::WriteBehind(Ok(reply)) if reply.over.is_some());
            over || batch.ends || batch.ops.iter().any(|op| matches!(op.body, WriteBehindBody::Return(_)))
        }
        // A session that begins a delegation ends the one before.
        Body::Client(_, write) => matches!(write, Write::Delegate(_)),
        Body::Internal(internal) => matches!(internal, Internal::Revoke { .. } | Internal::EndSession { .. }),
    }
}
