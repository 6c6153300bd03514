//! Finds a metanode that signs the session's requests to its buckets (PROTOCOL 108). It need not lead a partition.

use crate::{backoff::ATTEMPT, client::MetaClient, edges::patient, state::SessionState};
use fusefs_types::{
    FsError, FsResult, PartitionId,
    ops::{Read, ReadReply},
    signing::SignRequest,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// A refused secret is renewed at most so often.
const RENEW_AFTER: Duration = Duration::from_secs(1);

impl MetaClient {
    /// Asks each metanode of the volume at most once, beginning with the one that has signed last.
    ///
    /// Errors: AccessDenied and ReadOnly (the session may not do that), Stale (it has ended), Unauthenticated (it is
    /// suspended), Unavailable.
    pub async fn sign(&self, asked: SignRequest) -> FsResult<String> {
        let (state, read) = (&self.inner, Read::Sign { asked: Box::new(asked) });
        let mut asked = BTreeSet::new();
        while let Some(addr) = state.next_signer(&asked) {
            match state.ask_to_sign(&addr, &read).await {
                Ok(url) => return Ok(url),
                Err(error @ (FsError::AccessDenied | FsError::ReadOnly)) => return Err(error),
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
    /// Moves on from a signer that was asked in vain. The next request starts there, also if this one is given up.
    fn next_signer(&self, asked: &BTreeSet<Arc<str>>) -> Option<Arc<str>> {
        let mut signer = self.signer.lock();
        if signer.as_ref().is_none_or(|addr| asked.contains(addr)) {
            let routes = self.cache.routes();
            let members = routes.map.partitions.iter().flat_map(|partition| &partition.members);
            let others = members.map(|member| member.addr.as_str()).filter(|addr| !asked.contains(*addr));
            *signer = others.min_by_key(|addr| self.edges.is_cut(&self.transport, addr)).map(Arc::from);
        }
        signer.clone()
    }

    async fn ask_to_sign(&self, addr: &str, read: &Read) -> FsResult<String> {
        self.counters.add(read.name());
        let envelope = self.identity.envelope(self.cache.generation(), ATTEMPT);
        let call = self.transport.read(addr, envelope, PartitionId(0), read);
        let reply = patient(ATTEMPT, call, || self.edges.reaches(&*self.transport, addr)).await;
        match reply.map_err(|_| FsError::Unavailable)?.result.map_err(|refusal| refusal.error)? {
            ReadReply::SignedUrl(url) => Ok(url),
            _ => Err(FsError::Io),
        }
    }
}
