//! The leader's part in the refresh of an imported file: no session may have it open (PROTOCOL 107).

use crate::{node::Metanode, replica::Replica};
use fusefs_meta_state::{InternalReply, Judgement};
use fusefs_types::{
    FsError, FsResult, Hlc, hooks,
    ops::{Caller, Refusal, Supersede, Write},
    stream::ServerBody,
    txn::Internal,
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Pauses for the replies of sessions, in ms. Together they outlast the second within which a close is reported.
const PAUSES_MS: [u64; 6] = [5, 20, 75, 200, 400, 800];

impl Metanode {
    /// Begins the transaction. It has a task of its own, since the file stays withheld for as long as the command may
    /// reach the log, whatever becomes of the request.
    pub(super) async fn supersede(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        caller: Caller,
        x: Supersede,
    ) -> Result<InternalReply, Refusal> {
        let (ino, term) = (x.ino, self.withhold(replica, &x).await?);
        let (replica, write) = (replica.clone(), Write::Supersede(Supersede { term, ..x }));
        let task = self.tasks.spawn(async move {
            let begun = replica.internal(Internal::TxnBegin { caller, write, spill_to: None }, Hlc(0)).await;
            let mut is_in_doubt = matches!(&begun, Err(refusal) if refusal.error == FsError::Unavailable);
            while is_in_doubt && replica.lead().ok() == Some(term) && !replica.stop.is_cancelled() {
                sleep_until(Instant::now() + Duration::from_millis(100)).await;
                is_in_doubt = replica.internal(Internal::TermStart, Hlc(0)).await.is_err();
            }
            replica.open_files.lock().readmit(ino, term);
            begun
        });
        task.await.map_err(|_| FsError::Unavailable)?
    }

    /// Returns the term in which the file is withheld. Errors: InUse; Conflict while its directory is delegated, whose
    /// holder opens files without asking.
    async fn withhold(&self, replica: &Replica, x: &Supersede) -> Result<u64, Refusal> {
        let mut pauses = PAUSES_MS.into_iter();
        loop {
            let term = replica.lead()?;
            if hooks::injected("supersedes-open") {
                return Ok(term);
            }
            let Judgement { ask, list, .. } = match try_withhold(replica, x)? {
                Ok(term) => return Ok(term),
                Err(doubts) => doubts,
            };
            let Some(pause) = pauses.next().map(Duration::from_millis) else {
                // A dead mount never replies, and it counts as holding all files that it has kept or opened ahead.
                replica.note_blockers(ask.into_keys().chain(list.into_iter().map(|(session, _)| session)));
                return Err(FsError::InUse.into());
            };
            for (session, inos) in ask {
                self.events.send(session, ServerBody::HeldInodesQuery { group: replica.id, term, inos });
            }
            for (session, after) in list {
                self.events.send(session, ServerBody::OpenFilesAsked { group: replica.id, term, after });
            }
            sleep_until(Instant::now() + pause).await;
        }
    }
}

fn try_withhold(replica: &Replica, x: &Supersede) -> FsResult<Result<u64, Judgement>> {
    let mut open_files = replica.open_files.lock();
    replica.group.read(|m| {
        let p = m.partition()?;
        if p.delegated_dir(x.entry.parent).is_some() {
            Err(FsError::Conflict)
        } else {
            Ok(open_files.withhold(p, x.ino))
        }
    })
}
