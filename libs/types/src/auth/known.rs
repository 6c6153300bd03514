//! Cluster tokens while they are being changed. Servers read their token files again, but not all at the same moment.
//! So each of them takes the token before, too, until the next change, and shows it to servers that refuse the newest.
//! Trying both tokens is simpler than replicating token numbers.

use super::{AccessClaim, ClusterToken, MountClaim, Principal, authenticate};
use crate::{FsError, ops::Envelope};
use bytes::Bytes;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

/// Tokens that are good side by side: the newest, and the one before.
const KEPT: usize = 2;

/// The tokens in a token file: in its first line the cluster's, and in a second one the token before, for processes
/// that start while the tokens are being changed.
///
/// # Errors
/// Invalid: there are none or too many, or one is unusable ([`ClusterToken::new`]).
pub fn read_tokens(file: &[u8]) -> Result<Vec<ClusterToken>, FsError> {
    let lines = file.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty());
    let tokens = lines.map(ClusterToken::new).collect::<Result<Vec<_>, _>>()?;
    if (1..=KEPT).contains(&tokens.len()) { Ok(tokens) } else { Err(FsError::Invalid) }
}

/// What to show to a server that refuses `refused`: the newest token, or the one before when that was refused.
pub fn instead_of(tokens: &[ClusterToken], refused: &[u8]) -> Option<Bytes> {
    tokens.iter().find(|token| !token.matches(refused)).map(ClusterToken::credential)
}

/// The cluster tokens that this process takes by now; clones share them. Without any, each sender counts as
/// [`Principal::Cluster`]: such a server must refuse to listen beyond loopback.
#[derive(Clone, Default)]
pub struct ClusterTokens(Arc<RwLock<Vec<ClusterToken>>>);

impl From<Vec<ClusterToken>> for ClusterTokens {
    fn from(tokens: Vec<ClusterToken>) -> ClusterTokens {
        ClusterTokens(Arc::new(RwLock::new(tokens)))
    }
}

impl From<Option<ClusterToken>> for ClusterTokens {
    fn from(token: Option<ClusterToken>) -> ClusterTokens {
        token.into_iter().collect::<Vec<_>>().into()
    }
}

impl ClusterTokens {
    fn known(&self) -> RwLockReadGuard<'_, Vec<ClusterToken>> {
        // No code below can panic while it holds the lock halfway through a change.
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes what the token file says now ([`read_tokens`]). True when something has changed.
    pub fn learn(&self, file: Vec<ClusterToken>) -> bool {
        let mut known = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if file.is_empty() || (file.len() == 1 && file.first() == known.first()) {
            return false; // the one before stays good
        }
        let mut next = file;
        next.extend(known.first().cloned());
        next.dedup();
        next.truncate(KEPT);
        let changed = *known != next;
        *known = next;
        changed
    }

    /// Whether there is no token at all.
    pub fn is_empty(&self) -> bool {
        self.known().is_empty()
    }
    /// All tokens, the newest first.
    pub fn all(&self) -> Vec<ClusterToken> {
        self.known().clone()
    }
    /// The newest token.
    pub fn newest(&self) -> Option<ClusterToken> {
        self.known().first().cloned()
    }
    /// The token before it, if there was a change.
    pub fn before(&self) -> Option<ClusterToken> {
        self.known().get(1).cloned()
    }
    /// What this process shows to other servers; empty without a token.
    pub fn credential(&self) -> Bytes {
        self.newest().map(|token| token.credential()).unwrap_or_default()
    }
    /// What it shows to a server that refuses `refused`.
    pub fn instead_of(&self, refused: &[u8]) -> Option<Bytes> {
        instead_of(&self.known(), refused)
    }
    /// Names the newest token in messages.
    pub fn name(&self) -> String {
        self.newest().map_or_else(|| "no token".into(), |token| token.name())
    }

    /// Decides who sent `envelope`, as [`authenticate`] with each of the tokens.
    ///
    /// # Errors
    /// Unauthenticated.
    pub fn authenticate(&self, envelope: &Envelope) -> Result<Principal, FsError> {
        let known = self.known();
        if known.is_empty() {
            return Ok(Principal::Cluster);
        }
        let sender = known.iter().find_map(|token| authenticate(Some(token), envelope).ok());
        sender.ok_or(FsError::Unauthenticated)
    }
    /// Whether `credential` is one of the tokens, or there is none.
    pub fn admit(&self, credential: &[u8]) -> bool {
        let known = self.known();
        known.is_empty() || known.iter().any(|token| token.matches(credential))
    }
    /// What `credential` claims, if it is a mount token that was made with one of the tokens and has not expired.
    pub fn mount_claim(&self, credential: &[u8], now_s: u64) -> Option<MountClaim> {
        self.known().iter().find_map(|token| token.mount_claim(credential, now_s).ok())
    }
    /// What `credential` claims, if it is an access token that was made with one of the tokens and has not expired.
    pub fn access_claim(&self, credential: &[u8], now_s: u64) -> Option<AccessClaim> {
        self.known().iter().find_map(|token| token.access_claim(credential, now_s).ok())
    }
    /// The access token that a browser's cookie stands for, if it was made with one of the tokens and has not expired.
    pub fn behind_cookie(&self, cookie: &[u8], now_s: u64) -> Option<Bytes> {
        self.known().iter().find_map(|token| token.behind_cookie(cookie, now_s).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SessionId, VolumeId};

    fn token(text: &str) -> ClusterToken {
        ClusterToken::new(text.as_bytes()).unwrap()
    }

    #[test]
    fn a_file_has_the_token_and_perhaps_the_one_before() {
        let (a, b) = (token("token-a-0123456789"), token("token-b-0123456789"));
        assert_eq!(read_tokens(b"token-a-0123456789\n"), Ok(vec![a.clone()]));
        assert_eq!(read_tokens(b"token-a-0123456789\r\n"), Ok(vec![a.clone()]));
        assert_eq!(read_tokens(b"\ntoken-b-0123456789 \r\ntoken-a-0123456789"), Ok(vec![b, a]));
        let three = b"token-a-0123456789\ntoken-b-0123456789\ntoken-c-0123456789\n";
        for bad in [&b""[..], b"\n", b"short", b"token-a-0123456789\nshort", three] {
            assert_eq!(read_tokens(bad), Err(FsError::Invalid), "{bad:?}");
        }
    }

    /// Checks: PROTOCOL 50; SEMANTICS rotation.
    #[test]
    fn the_token_before_stays_good_until_the_next_change() {
        let [a, b, c] = ["token-a-0123456789", "token-b-0123456789", "token-c-0123456789"].map(token);
        let tokens = ClusterTokens::from(Some(a.clone()));
        let shared = tokens.clone();
        let (session, volume) = (SessionId(7), VolumeId(3));
        let by = |token: &ClusterToken| {
            let credential = Bytes::copy_from_slice(&token.session_secret(session, volume));
            shared.authenticate(&Envelope { credential, session, volume, ..Envelope::default() }).is_ok()
        };
        let good = || [&a, &b, &c].map(|t| shared.admit(&t.credential()) && by(t));
        assert_eq!(good(), [true, false, false]);
        assert!(!tokens.learn(vec![a.clone()]) && !tokens.learn(vec![]));
        assert!(tokens.learn(vec![b.clone()]));
        assert_eq!(good(), [true, true, false]);
        assert!(!tokens.learn(vec![b.clone()]), "the file is the same");
        assert_eq!((good(), shared.name()), ([true, true, false], b.name()));
        assert_eq!(shared.instead_of(&b.credential()), Some(a.credential()));
        assert_eq!(shared.instead_of(&a.credential()), Some(b.credential()));
        assert!(tokens.learn(vec![c.clone()]));
        assert_eq!(good(), [false, true, true]);
        assert!(tokens.learn(vec![c.clone(), a.clone()]), "the file names the one before itself");
        assert_eq!(good(), [true, false, true]);
    }

    #[test]
    fn without_a_token_each_sender_is_trusted() {
        let none = ClusterTokens::default();
        assert_eq!(none.authenticate(&Envelope::default()), Ok(Principal::Cluster));
        assert!(none.admit(b"") && none.is_empty() && none.instead_of(b"").is_none());
        assert_eq!((none.credential(), none.name()), (Bytes::new(), "no token".into()));
    }
}
