//! Attaches sessions to partitions: when a session first changes something in one, or ahead of that.

use crate::{
    node::Metanode,
    replica::{Replica, ReplicaCounters},
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, SessionId, Token, VolumeId,
    cluster::{MasterCall, MasterReply},
    ops::Refusal,
    txn::Internal,
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// At most so many partitions of a node attach a new session ahead of need: each costs it and the masters a commit.
const ATTACH_AHEAD_MAX: usize = 16;
/// How long the first query of a session that is not known here waits for the masters to confirm the session.
pub(super) const MASTERS_PATIENCE: Duration = Duration::from_millis(500);

impl Metanode {
    /// Makes the partition accept a session: the masters record it first (PROTOCOL 11). One attach at a time per
    /// session; requests that waited for it find it done.
    pub(crate) async fn attach(&self, replica: &Replica, session: SessionId, token: Token) -> Result<(), Refusal> {
        let lock = replica.attach_lock(session);
        let _one = lock.lock().await;
        let known = || replica.group.read(|m| m.partition()?.session_token(session));
        match known() {
            Ok(_) => return Ok(()),
            Err(FsError::NotAttached) => {}
            Err(e) => return Err(e.into()),
        }
        ReplicaCounters::add(&replica.counters.attaches);
        let token = self.ask_attach(replica, session, token).await?;
        replica.internal(Internal::Attach { session, token }, Hlc(0)).await?;
        // Only a session that is alone keeps the root.
        self.recall(replica, |p| p.delegated_dir(Ino::ROOT).into_iter().collect()).map(drop)
    }

    /// Attaches a session before it reads here for the first time: the masters refuse it if it has ended, and will
    /// notify this partition of its end. While no master responds it reads unattached, because mounts go on without
    /// masters. Errors: Fenced.
    pub(crate) async fn attach_reader(
        &self,
        replica: &Replica,
        session: SessionId,
        token: Token,
    ) -> Result<(), Refusal> {
        if self.settings.injected.attaches_late || !self.sessions.asks_masters() {
            return Ok(());
        }
        match timeout(MASTERS_PATIENCE, self.attach(replica, session, token)).await {
            Ok(Ok(())) => {
                self.sessions.note_masters(true);
                replica.open_files.lock().attached(session);
                Ok(())
            }
            Ok(Err(r)) if matches!(r.error, FsError::Stale | FsError::Fenced) => {
                self.sessions.note_masters(true);
                Err(FsError::Fenced.into())
            }
            Ok(Err(r)) if r.error == FsError::NotLeader => Err(r),
            Ok(Err(_)) | Err(_) => {
                self.sessions.note_masters(false);
                Ok(())
            }
        }
    }

    pub(super) async fn ask_attach(&self, replica: &Replica, session: SessionId, token: Token) -> FsResult<Token> {
        match self.master(MasterCall::AttachSession(session, replica.id, token)).await {
            Ok(MasterReply::Attached(token)) => Ok(token),
            Ok(_) => Err(FsError::Io),
            // A master that cannot be asked now is no verdict on the session.
            Err(e) if e.error.is_retryable() => Err(FsError::Unavailable),
            Err(e) => Err(e.error),
        }
    }

    /// Attaches a session to the partitions that this node leads, before the session changes anything in them: that
    /// takes a master, and later there may be none. If it fails, the first change attaches the session.
    pub(crate) async fn attach_ahead(self: Arc<Self>, session: SessionId, token: Token, volume: VolumeId) {
        let mut stopping = self.stopping();
        let led = self.all().into_iter().filter(|r| r.volume == volume && r.lead().is_ok());
        let attaching = async {
            let _turn = self.sessions.attach_turn().await;
            for replica in led.take(ATTACH_AHEAD_MAX) {
                if let Err(refusal) = self.attach(&replica, session, token).await {
                    tracing::debug!(%session, partition = %replica.id, error = %refusal.error,
                        "not attached ahead of need");
                    return;
                }
                // The log will record that the session holds nothing: a client that dies young keeps no deleted file.
                replica.open_files.lock().attached(session);
            }
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|s| *s) => {}
            () = attaching => {}
        }
    }
}
