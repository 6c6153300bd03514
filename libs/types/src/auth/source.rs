//! Where a process has the credential from that it shows to servers.

use super::ClusterTokens;
use bytes::Bytes;
use std::{fmt, sync::Arc};

/// Reads a credential. The argument is one that servers refuse, or empty: then there may be another one by now.
type Read = dyn Fn(&[u8]) -> Bytes + Send + Sync;

/// A credential that is read anew for each use, because users and programs replace it. Clones share the source.
#[derive(Clone)]
pub struct CredentialSource(Arc<Read>);

impl CredentialSource {
    /// `read` gets a credential that servers refuse (empty = none) and returns what to show; the same one again when
    /// there is no other. It must be quick: it runs on asynchronous threads.
    pub fn new(read: impl Fn(&[u8]) -> Bytes + Send + Sync + 'static) -> CredentialSource {
        CredentialSource(Arc::new(read))
    }
    /// What to show now.
    pub fn present(&self) -> Bytes {
        (self.0)(&[])
    }
    /// What to show to servers that refuse `refused`. None = there is nothing else.
    pub fn instead_of(&self, refused: &[u8]) -> Option<Bytes> {
        Some((self.0)(refused)).filter(|other| other != refused)
    }
}

impl fmt::Debug for CredentialSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialSource(hidden)")
    }
}

/// One that never changes.
impl From<Bytes> for CredentialSource {
    fn from(credential: Bytes) -> CredentialSource {
        CredentialSource::new(move |_| credential.clone())
    }
}

/// A server's own token.
impl From<ClusterTokens> for CredentialSource {
    fn from(tokens: ClusterTokens) -> CredentialSource {
        CredentialSource::new(move |refused| tokens.instead_of(refused).unwrap_or_else(|| tokens.credential()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::ClusterToken;

    #[test]
    fn a_refused_credential_is_replaced_if_there_is_another_one() {
        let fixed = CredentialSource::from(Bytes::from_static(b"only"));
        assert_eq!((fixed.present(), fixed.instead_of(b"only")), (Bytes::from_static(b"only"), None));
        let [a, b] = [b"token-a-0123456789", b"token-b-0123456789"].map(|t| ClusterToken::new(t).unwrap());
        let tokens = ClusterTokens::from(Some(a.clone()));
        let own = CredentialSource::from(tokens.clone());
        assert_eq!((own.present(), own.instead_of(&a.credential())), (a.credential(), None));
        tokens.learn(vec![b.clone()]);
        assert_eq!((own.present(), own.instead_of(&b.credential())), (b.credential(), Some(a.credential())));
        assert!(!format!("{own:?}").contains("token-"));
    }
}
