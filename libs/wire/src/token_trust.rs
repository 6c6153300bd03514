//! The CAs that a process trusts because of its token (PROTOCOL 109).

use crate::{
    CA_FILE, TlsFault,
    authority::{PUBLIC, write},
    files::{self, Trust, client},
    token_ca::TokenCa,
};
use bytes::Bytes;
use fusefs_types::auth::{ClusterToken, claim_of, describe, is_service_account_token};
use parking_lot::Mutex;
use std::{fmt, path::PathBuf, sync::Arc};

/// A server has not proved that it knows this process' token, so nothing was sent to it.
#[derive(Debug, thiserror::Error)]
pub struct OtherToken {
    pub(crate) server: String,
    pub(crate) name: String,
    pub(crate) is_derived: bool,
    /// Servers have proved it earlier, so this may pass.
    pub is_new: bool,
}

impl fmt::Display for OtherToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let remedy = match self.is_derived {
            true => "it is of another cluster, or has expired with a rotation of the cluster token",
            false => "use the token file of this cluster (--token-file)",
        };
        let OtherToken { server, name, .. } = self;
        write!(f, "{server} does not know {name}, so it was not sent: {remedy}. ")?;
        write!(f, "A server of b7cace5d with TLS needs its {CA_FILE} beside the token file")
    }
}

/// A token, and the CA that belongs to it. That of a derived token is unknown until a server has proved it.
#[derive(Clone)]
pub(crate) struct Anchor {
    pub(crate) token: Bytes,
    pub(crate) trust: Option<Arc<Trust>>,
}

impl Anchor {
    fn pem(&self) -> Option<&[u8]> {
        Some(&self.trust.as_ref()?.pem)
    }
}

/// See the module.
pub(crate) struct TokenTrust {
    /// The tokens that the process has now, the newest first.
    read: Box<dyn Fn() -> Vec<Bytes> + Send + Sync>,
    anchors: Mutex<Vec<Anchor>>,
    /// The CA of the last connection. It stays until another one has worked, because a token file may be ahead of the
    /// servers, mistyped or missing, and a mount then goes on with its session's secret.
    proven: Mutex<Option<Anchor>>,
    /// Where that CA is kept for a successor of this process.
    kept_in: Option<PathBuf>,
}

impl TokenTrust {
    pub(crate) fn new(read: impl Fn() -> Vec<Bytes> + Send + Sync + 'static) -> TokenTrust {
        TokenTrust { read: Box::new(read), anchors: Mutex::default(), proven: Mutex::default(), kept_in: None }
    }

    /// Starts with the proven CA of its predecessor.
    pub(crate) fn kept_in(self, file: PathBuf) -> TokenTrust {
        let trust = files::read(&file).and_then(|pem| client(&pem).ok());
        let proven = trust.map(|trust| Anchor { token: Bytes::new(), trust: Some(Arc::new(trust)) });
        TokenTrust { proven: Mutex::new(proven), kept_in: Some(file), ..self }
    }

    /// What a connection tries, in order. Blocks.
    pub(crate) fn anchors(&self) -> Result<Vec<Anchor>, TlsFault> {
        let tokens = (self.read)().into_iter().filter(|token| !is_service_account_token(token));
        let mut known = self.anchors.lock();
        let mut now = Vec::new();
        for token in tokens {
            match (known.iter().find(|anchor| anchor.token == token), ClusterToken::new(&token)) {
                (Some(anchor), _) => now.push(anchor.clone()),
                _ if claim_of(&token).is_some() => now.push(Anchor { token, trust: None }),
                (None, Ok(cluster)) => {
                    let trust = client(TokenCa::of(&cluster)?.certificate.pem().as_bytes())?;
                    now.push(Anchor { token, trust: Some(Arc::new(trust)) });
                }
                (None, Err(_)) => {}
            }
        }
        known.clone_from(&now);
        now.extend(self.proven.lock().clone().filter(|proven| known.iter().all(|a| a.token != proven.token)));
        Ok(now)
    }

    /// A server has presented a certificate of this anchor's CA.
    pub(crate) fn note_proven(&self, anchor: Anchor) {
        if let Some(known) = self.anchors.lock().iter_mut().find(|known| known.token == anchor.token) {
            known.trust.clone_from(&anchor.trust);
        }
        let mut proven = self.proven.lock();
        if let Some((file, pem)) = self.kept_in.as_ref().zip(anchor.pem())
            && proven.as_ref().and_then(Anchor::pem) != Some(pem)
            && let Err(error) = write(file, &String::from_utf8_lossy(pem), PUBLIC)
        {
            tracing::warn!(%error, "a restarted client of this mount will need a valid token file");
        }
        *proven = Some(anchor);
    }

    /// The CA of the last connection, in PEM.
    pub(crate) fn proven(&self) -> Option<Vec<u8>> {
        self.proven.lock().as_ref()?.pem().map(<[u8]>::to_vec)
    }

    pub(crate) fn refusal(&self, server: String, token: &[u8]) -> OtherToken {
        let is_new = self.proven.lock().is_some();
        OtherToken { server, name: describe(token), is_derived: claim_of(token).is_some(), is_new }
    }
}
