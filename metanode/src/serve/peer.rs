//! Steps of other partitions' transactions.

use crate::{
    node::Metanode,
    replica::{Replica, ReplicaCounters},
};
use fusefs_meta_state::{Asked, InternalReply};
use fusefs_types::{
    FsError, Hlc, SessionId, Token,
    ops::{Envelope, Refusal},
    txn::{Internal, PartReply, TxnMessage, TxnStep},
};
use std::time::Duration;
use tokio::time::Instant;

/// How long a step that found a delegated directory waits for its return, before the transaction aborts and begins
/// anew. Without a pause it would do that all the time. Not for long: it keeps its locks meanwhile, and the operations
/// that come with the directory may have to wait for them.
const PART_PATIENCE: Duration = Duration::from_millis(100);

impl Metanode {
    /// Executes a step of another partition's transaction.
    pub async fn peer(&self, envelope: Envelope, message: TxnMessage) -> Result<PartReply, Refusal> {
        self.admit_cluster(&envelope)?;
        let replica = self.owner(envelope.volume, message.route())?;
        self.step(&replica, &message, envelope.hlc, envelope.token).await
    }

    pub(crate) async fn step(
        &self,
        replica: &Replica,
        message: &TxnMessage,
        seen: Hlc,
        token: Token,
    ) -> Result<PartReply, Refusal> {
        ReplicaCounters::add(&replica.counters.messages);
        if self.settings.injected.commits_need_room
            && matches!(message.step, TxnStep::Commit(_))
            && self.room.is_short()
        {
            return Err(FsError::NoSpace.into());
        }
        match replica.internal(Internal::Txn(message.clone()), seen).await {
            Ok(InternalReply::Part(reply)) => self.hold_spilled(replica, message, token, &reply).await.map(|()| reply),
            Ok(_) => Ok(PartReply::default()),
            Err(r) if r.error == FsError::WrongRange => Err(self.wrong_range(replica.volume)),
            Err(r) if r.error == FsError::Conflict => {
                self.recall_for(replica, &message.step).await;
                // The partition has recorded this reply, so a copy of the step gets it too.
                Err(r)
            }
            Err(r) => Err(r),
        }
    }

    /// Has delegated directories returned that are in the way of a step, and waits a little for that.
    async fn recall_for(&self, replica: &Replica, step: &TxnStep) {
        let asked = match step {
            TxnStep::Prepare(part) | TxnStep::Execute(part) => Asked::Part(part),
            TxnStep::Enlist(ino, _) => Asked::Directory(*ino),
            TxnStep::Commit(_) | TxnStep::Abort(_) => return,
        };
        // Returned or not, the step comes again.
        let _ = self.wait_for_return(replica, (asked, SessionId(0)), Instant::now() + PART_PATIENCE).await;
    }
}
