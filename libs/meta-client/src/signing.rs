//! Finds a metanode that signs the session's requests to its buckets (PROTOCOL 108). It need not lead a partition.

use crate::{backoff::ATTEMPT, client::MetaClient, edges::patient, state::SessionState, transport::CallError};
use fusefs_types::{
    FsError, FsResult, PartitionId,
    ops::{Read, ReadReply},
    signing::{RelayOutcome, SignRequest},
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// A refused secret is renewed at most so often.
const RENEW_AFTER: Duration = Duration::from_secs(1);
/// A relayed upload may cross a slow link. Its connection notices a dead metanode much earlier.
const UPLOAD_MAX: Duration = Duration::from_secs(600);

impl MetaClient {
    /// None: this upload gets no URL, and needs [`MetaClient::relay`].
    ///
    /// Errors: AccessDenied and ReadOnly (the session may not do that), Stale (it has ended), Unauthenticated (it is
    /// suspended), Unavailable.
    pub async fn sign(&self, asked: SignRequest) -> FsResult<Option<String>> {
        match self.ask_signers(asked).await {
            Ok(ReadReply::SignedUrl(url)) => Ok(Some(url)),
            Ok(_) => Err(FsError::Unavailable),
            Err(FsError::NotSupported) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Has a metanode make the upload of a request. Errors: those of [`MetaClient::sign`], and Exists.
    pub async fn relay(&self, asked: SignRequest) -> FsResult<RelayOutcome> {
        let ReadReply::Relayed(outcome) = self.ask_signers(asked).await? else { return Err(FsError::Unavailable) };
        Ok(outcome)
    }

    /// Asks each metanode of the volume at most once, beginning with the one that has replied last. An upload whose
    /// reply is lost may have been made, so its caller decides about another attempt.
    async fn ask_signers(&self, asked: SignRequest) -> FsResult<ReadReply> {
        let is_upload = asked.upload.is_some();
        let (state, read) = (&self.inner, Read::Sign { asked: Box::new(asked) });
        let mut asked = BTreeSet::new();
        while let Some(addr) = state.next_signer(&asked) {
            let reply = match state.ask_to_sign(&addr, &read, is_upload).await {
                Err(lost) if is_upload && !lost.unsent => {
                    state.next_signer(&BTreeSet::from([addr]));
                    break;
                }
                reply => reply.unwrap_or(Err(FsError::Unavailable)),
            };
            match reply {
                Ok(reply) => return Ok(reply),
                Err(error @ (FsError::AccessDenied | FsError::ReadOnly | FsError::NotSupported | FsError::Exists)) => {
                    return Err(error);
                }
                Err(FsError::Fenced) => {
                    state.lease.end();
                    return Err(FsError::Stale);
                }
                Err(error @ FsError::Unauthenticated) if state.lease.is_suspended() => return Err(error),
                Err(FsError::Unauthenticated) => _ = state.renew_now(RENEW_AFTER),
                Err(_) => {}
            }
            asked.insert(addr);
        }
        state.map_wanted.notify_one();
        Err(FsError::Unavailable)
    }
}

impl SessionState {
    fn signers(&self) -> BTreeSet<String> {
        let routes = self.cache.routes();
        routes.map.partitions.iter().flat_map(|partition| &partition.members).map(|m| m.addr.clone()).collect()
    }

    /// Moves on from a signer that was asked in vain. The next request starts there, also if this one is given up.
    fn next_signer(&self, asked: &BTreeSet<Arc<str>>) -> Option<Arc<str>> {
        let mut signer = self.signer.lock();
        if signer.as_ref().is_none_or(|addr| asked.contains(addr)) {
            // Sessions spread over the metanodes, which may have to carry their uploads.
            let others = Vec::from_iter(self.signers().into_iter().filter(|addr| !asked.contains(addr.as_str())));
            let first = (self.identity.who().session.0 % others.len().max(1) as u128) as usize;
            let in_turn = others.iter().cycle().skip(first).take(others.len());
            *signer =
                in_turn.min_by_key(|addr| self.edges.is_cut(&self.transport, addr)).map(|addr| addr.as_str().into());
        }
        signer.clone()
    }

    async fn ask_to_sign(&self, addr: &str, read: &Read, is_upload: bool) -> Result<FsResult<ReadReply>, CallError> {
        self.counters.add(read.name());
        let envelope = self.identity.envelope(self.cache.generation(), ATTEMPT);
        let call = self.transport.read(addr, envelope, PartitionId(0), read);
        let reaches = async |addr: &str| self.edges.reaches(&*self.transport, addr).await;
        let reply = if is_upload {
            // On a slow link all probes wait behind the uploads, so a failed one counts only beside one that succeeds.
            let others = self.signers().into_iter().filter(|other| other != addr);
            let other = others.min_by_key(|other| self.edges.is_cut(&self.transport, other));
            let is_best = || async { reaches(addr).await || !reaches(other.as_deref().unwrap_or(addr)).await };
            patient(UPLOAD_MAX, call, is_best).await
        } else {
            patient(ATTEMPT, call, || reaches(addr)).await
        };
        Ok(reply?.result.map_err(|refusal| refusal.error))
    }
}
