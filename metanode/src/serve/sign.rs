//! Signs a mount's requests to its store and its sources (PROTOCOL 108).

use super::attach::MASTERS_PATIENCE;
use crate::node::Metanode;
use fusefs_types::{
    FsError, FsResult, SessionId,
    ops::{Envelope, ReadReply},
    signing::{SignRequest, StoreMethod},
};
use tokio::time::timeout;

impl Metanode {
    /// Errors: ReadOnly, AccessDenied, Fenced, Exists; NotSupported if an upload must be relayed; Unavailable and
    /// WrongRange if another metanode may sign.
    pub(super) async fn sign(
        &self,
        envelope: &Envelope,
        session: SessionId,
        asked: &SignRequest,
    ) -> FsResult<ReadReply> {
        let reads = asked.request.method.reads();
        if !reads && (self.limits(envelope).read_only || !asked.source.is_empty()) {
            return Err(FsError::ReadOnly);
        }
        self.check_session(envelope, session, reads).await?;
        let bucket = self.bucket_for(envelope.volume, asked).await?;
        if !asked.request.stays_below(&bucket.root) {
            return Err(FsError::AccessDenied);
        }
        let (presigner, request) = (&bucket.presigner, &asked.request);
        match (request.method, asked.upload.clone()) {
            (StoreMethod::Put, Some(upload)) => {
                presigner.upload(&request.key, upload).await.map(ReadReply::Relayed).ok_or(FsError::Exists)
            }
            (StoreMethod::Put, None) if !bucket.signs_uploads() => Err(FsError::NotSupported),
            (_, None) => presigner.sign(request).await.map(ReadReply::SignedUrl).map_err(|_| FsError::AccessDenied),
            (_, Some(_)) => Err(FsError::AccessDenied),
        }
    }

    /// A session's secret outlives the session, so a replica here or the masters must know that it lives. While no
    /// master responds, an unknown session may read, as it may read metadata.
    async fn check_session(&self, envelope: &Envelope, session: SessionId, reads: bool) -> FsResult<()> {
        let replicas = Vec::from_iter(self.all().into_iter().filter(|replica| replica.volume == envelope.volume));
        let first = replicas.first().ok_or(FsError::WrongRange)?;
        for replica in &replicas {
            replica.check_fence(session).map_err(|_| FsError::Fenced)?;
            let known = replica.group.read(|m| m.partition()?.may_read(session, envelope.token));
            if matches!(known, Ok(()) | Err(FsError::Fenced)) {
                return known;
            }
        }
        if self.sessions.asks_masters() {
            let reply = timeout(MASTERS_PATIENCE, self.ask_attach(first, session, envelope.token)).await;
            let reply = reply.unwrap_or(Err(FsError::Unavailable));
            self.sessions.note_masters(reply != Err(FsError::Unavailable));
            match reply {
                Ok(_) => return Ok(()),
                Err(FsError::Stale | FsError::Fenced) => return Err(FsError::Fenced),
                Err(_) => {}
            }
        }
        if reads { Ok(()) } else { Err(FsError::Unavailable) }
    }
}
