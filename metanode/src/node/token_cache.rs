//! Access tokens at a metanode. Only the masters know which of them were revoked, so they are asked. Then this node
//! carries out what the holder asks for as if it were its own request.

use super::Metanode;
use fusefs_types::{
    FsError, FsResult, SessionId, Token,
    auth::{AccessClaim, AccessRole},
    cluster::{METRICS_FOR, MasterCall},
    ops::{Envelope, Refusal},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout};

/// How long the masters' confirmation of a token is valid. A check of a volume sends thousands of queries.
const CONFIRMATION_LASTS: Duration = Duration::from_secs(10);
/// Most tokens with such a confirmation. The one with the oldest confirmation makes room.
const TOKENS_MAX: usize = 256;
/// How long a reader of metrics waits for a newer confirmation, if there is an older one.
const READER_WAITS: Duration = Duration::from_secs(1);
const NS_PER_S: u64 = 1_000_000_000;

/// Access tokens that the masters accepted when they last replied, by id, and when they were asked.
#[derive(Default)]
pub(crate) struct TokenCache(Mutex<BTreeMap<u64, Instant>>);

impl TokenCache {
    /// The age of the masters' confirmation of a token.
    fn age(&self, token: u64) -> Option<Duration> {
        self.0.lock().get(&token).map(Instant::elapsed)
    }

    fn note(&self, token: u64, asked: Instant) {
        let mut all = self.0.lock();
        all.insert(token, asked);
        if all.len() > TOKENS_MAX
            && let Some((&oldest, _)) = all.iter().min_by_key(|(_, asked)| **asked)
        {
            all.remove(&oldest);
        }
    }

    fn forget(&self, token: u64) {
        self.0.lock().remove(&token);
    }
}

impl Metanode {
    /// The envelope in which this node carries out what the holder of an access token asks for, if one of these roles
    /// came. None: the sender has another credential, or another role.
    ///
    /// # Errors
    /// Unauthenticated: the masters do not accept the token (any more). Unavailable: none has replied, or the request
    /// is to go on to an unknown metanode.
    pub(crate) async fn vouch(&self, asker: &Envelope, roles: &[AccessRole]) -> Result<Option<Envelope>, Refusal> {
        // The end of a token is the masters' decision: clocks may differ.
        let claim = if roles.is_empty() { None } else { self.tokens.access_claim(&asker.credential, 0) };
        let Some(claim) = claim.filter(|claim| roles.contains(&claim.role)) else { return Ok(None) };
        // It goes on with the cluster token, which only metanodes may see.
        if !asker.relay.is_empty() && !self.is_metanode(&asker.relay) {
            return Err(FsError::Unavailable.into());
        }
        self.masters_take(asker, &claim).await?;
        let (credential, session, token) = (self.tokens.credential(), SessionId(0), Token::default());
        Ok(Some(Envelope { credential, session, token, ..asker.clone() }))
    }

    /// Lets the holder of an access token read the metrics. Monitoring is needed most while no master responds: then a
    /// token that they accepted in their last reply stays valid until it expires.
    ///
    /// # Errors
    /// Unauthenticated: it has another role, or the masters do not accept it. Unavailable: none has replied.
    pub async fn admit_reader(&self, asker: &Envelope) -> FsResult<()> {
        let claim = self.tokens.access_claim(&asker.credential, self.clock.wall_ns() / NS_PER_S);
        let claim = claim.filter(|claim| METRICS_FOR.contains(&claim.role)).ok_or(FsError::Unauthenticated)?;
        if self.token_cache.age(claim.id).is_none() {
            return self.masters_take(asker, &claim).await;
        }
        match timeout(READER_WAITS, self.masters_take(asker, &claim)).await {
            Ok(Err(FsError::Unauthenticated)) => Err(FsError::Unauthenticated),
            _ => Ok(()),
        }
    }

    /// Asks the masters whether they take an access token, unless they have just said so.
    async fn masters_take(&self, asker: &Envelope, claim: &AccessClaim) -> FsResult<()> {
        if self.token_cache.age(claim.id).is_some_and(|age| age < CONFIRMATION_LASTS) {
            return Ok(());
        }
        let asked = Instant::now();
        // All roles that get anything from a metanode may make this call.
        match self.pass_master(asker, MasterCall::ListMasters).await {
            Ok(_) => {
                self.token_cache.note(claim.id, asked);
                Ok(())
            }
            Err(refusal) if refusal.error == FsError::Unauthenticated => {
                self.token_cache.forget(claim.id);
                Err(refusal.error)
            }
            Err(_) => Err(FsError::Unavailable),
        }
    }
}
