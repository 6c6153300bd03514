//! The certificate that a server issues for itself under the CA of the cluster token (PROTOCOL 109).
//!
//! At a rotation the previous CA signs the new one. The server presents these cross-certificates too, so clients that
//! trust only an earlier CA go on. They cannot be made again once that token is gone. So the server keeps them in its
//! data directory, and takes those that it has missed from the servers that it connects to.

use crate::{
    TlsFault,
    authority::{PUBLIC, write},
    bootstrap,
    files::{Identity, identity_of},
    token_ca::TokenCa,
};
use fusefs_types::auth::{ClusterToken, ClusterTokens};
use parking_lot::Mutex;
use std::{collections::BTreeSet, path::PathBuf, sync::Arc};
use tokio_rustls::rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;

/// In the data directory: the cross-certificates, one to a line in hex.
pub(crate) const CHAIN_FILE: &str = "tls-chain";
/// Rotations that a client may miss. webpki builds no path with more than six intermediates.
const CROSS_CERTIFICATES_MAX: usize = 5;

type Chain = Vec<CertificateDer<'static>>;

/// What a server presents while it has these tokens.
pub(crate) struct Issued {
    /// The newest comes first.
    pub(crate) cas: Vec<(ClusterToken, Arc<TokenCa>)>,
    /// The cross-certificates that it presents, and then others, which return to use when a rotation is undone.
    known: Chain,
    presented: usize,
    pub(crate) identity: Identity,
}

impl Issued {
    fn new(cas: Vec<(ClusterToken, Arc<TokenCa>)>, mut known: Chain) -> Result<Issued, TlsFault> {
        let (_, newest) = cas.first().ok_or_else(|| "there is no cluster token".to_owned())?;
        if let Some((_, previous)) = cas.get(1) {
            known.insert(0, previous.cross_sign(newest)?);
        }
        let (leaf, key) = newest.issue()?;
        let mut chain = vec![leaf];
        while chain.len() <= CROSS_CERTIFICATES_MAX
            && let Some(next) = known.iter().find(|next| continues(&chain, next))
        {
            chain.push(next.clone());
        }
        let (presented, mut seen) = (chain.len() - 1, BTreeSet::new());
        let distinct = chain.iter().skip(1).chain(&known).filter(|certificate| seen.insert(certificate.to_vec()));
        let known = distinct.take(2 * CROSS_CERTIFICATES_MAX).cloned().collect();
        let identity = identity_of(chain, key, newest.certificate.pem().as_bytes(), &[bootstrap::PROTOCOL])?;
        Ok(Issued { cas, known, presented, identity })
    }
}

/// Whether `next` certifies the last issuer of a chain, and leads to a CA that the chain does not have yet.
fn continues(chain: &[CertificateDer<'_>], next: &CertificateDer<'_>) -> bool {
    let Ok(next) = EndEntityCert::try_from(next) else { return false };
    let chain = Vec::from_iter(chain.iter().flat_map(EndEntityCert::try_from));
    chain.last().is_some_and(|last| last.issuer() == next.subject())
        && chain.iter().all(|earlier| earlier.issuer() != next.issuer())
}

/// See the module.
pub(crate) struct TokenIdentity {
    tokens: ClusterTokens,
    file: PathBuf,
    issued: Mutex<Arc<Issued>>,
    /// What the file has.
    saved: Mutex<Chain>,
}

impl TokenIdentity {
    pub(crate) fn open(tokens: ClusterTokens, file: PathBuf) -> Result<TokenIdentity, TlsFault> {
        let text = crate::read_config_text(&file).unwrap_or_default(); // other servers have it too
        let saved: Chain = text.lines().map_while(|line| hex::decode(line).ok()).map(Into::into).collect();
        let issued = Mutex::new(Arc::new(issue(tokens.all(), &saved)?));
        Ok(TokenIdentity { tokens, file, issued, saved: Mutex::new(saved) })
    }

    /// For the tokens that the server has now.
    pub(crate) fn get(&self) -> Arc<Issued> {
        let (mut issued, tokens) = (self.issued.lock(), self.tokens.all());
        if !issued.cas.iter().map(|(token, _)| token).eq(&tokens) {
            match issue(tokens, &issued.known) {
                Ok(next) => *issued = Arc::new(next),
                Err(error) => tracing::error!(%error, "the certificate of the previous cluster token stays"),
            }
        }
        issued.clone()
    }

    /// Takes the cross-certificates of an authenticated server, if it has the same newest token and knows more.
    pub(crate) fn learn_from(&self, presented: &[CertificateDer<'static>]) {
        let mut issued = self.issued.lock();
        let Some((leaf, cross)) = presented.split_first() else { return };
        if (issued.presented + 1..=CROSS_CERTIFICATES_MAX).contains(&cross.len())
            && issued.identity.has_issuer_of(leaf)
            && let Ok(next) = Issued::new(issued.cas.clone(), [cross, &issued.known].concat())
        {
            *issued = Arc::new(next);
        }
    }

    /// Writes the file if the cross-certificates have changed. Blocks.
    pub(crate) fn save(&self) -> Result<(), crate::AuthorityError> {
        let (issued, mut saved) = (self.get(), self.saved.lock());
        if issued.known != *saved {
            let text: String = issued.known.iter().map(|certificate| hex::encode(certificate) + "\n").collect();
            write(&self.file, &text, PUBLIC)?;
            saved.clone_from(&issued.known);
        }
        Ok(())
    }
}

fn issue(tokens: Vec<ClusterToken>, known: &[CertificateDer<'static>]) -> Result<Issued, TlsFault> {
    let with_ca = |token: ClusterToken| TokenCa::of(&token).map(|ca| (token, Arc::new(ca)));
    Issued::new(tokens.into_iter().map(with_ca).collect::<Result<_, _>>()?, known.to_vec())
}
