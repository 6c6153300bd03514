//! How the holder of an access token or a mount token learns the CA (PROTOCOL 109).
//!
//! It opens a TLS connection without checking the certificate, and sends the token's claim. The server computes the
//! token from it. Each side then proves that it has the token, by a MAC of a secret of this connection, so a relay
//! with two connections cannot pass a proof on. The client goes first, so that strangers get nothing to test guesses
//! against.
//!
//! | from | bytes |
//! |---|---|
//! | client | its MAC, the claim's length as a big-endian u16, the claim |
//! | server | its MAC, which covers the CA too, and the CA in PEM; or nothing if it does not know the token |

use crate::{
    files::{FILE_BYTES_MAX, provider},
    token_ca::TokenCa,
};
use fusefs_types::auth::{ClusterToken, TOKEN_BYTES_MAX, hmac_sha256, same_bytes};
use std::{io, sync::Arc};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{
    client,
    rustls::{
        ClientConfig, ConnectionCommon, DigitallySignedStruct, Error, SignatureScheme,
        client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature},
        pki_types::{CertificateDer, ServerName, UnixTime},
        version::TLS13,
    },
    server,
};

/// The ALPN name of this exchange.
pub(crate) const PROTOCOL: &[u8] = b"fusefs-ca";

/// A secret that only the two ends of one TLS connection have (RFC 8446, 7.5).
struct Binding([u8; 32]);

impl Binding {
    fn of<Side>(connection: &ConnectionCommon<Side>) -> io::Result<Binding> {
        connection
            .export_keying_material([0; 32], b"EXPORTER-fusefs-ca-v1", None)
            .map(Binding)
            .map_err(io::Error::other)
    }

    fn client_proof(&self, token: &[u8]) -> [u8; 32] {
        hmac_sha256(token, &[&b"client"[..], &self.0].concat())
    }

    fn server_proof(&self, token: &[u8], ca: &[u8]) -> [u8; 32] {
        hmac_sha256(token, &[&b"server"[..], &self.0, ca].concat())
    }
}

/// For the connection of [`ask`].
pub(crate) fn unverified() -> Result<Arc<ClientConfig>, Error> {
    let verifier = Arc::new(AnyCertificate(provider().signature_verification_algorithms));
    let begun = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
    let mut config = begun.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth();
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(Arc::new(config))
}

/// Returns the CA in PEM. None: the server does not prove that it knows the token.
pub(crate) async fn ask(
    mut tls: client::TlsStream<TcpStream>,
    token: &[u8],
    claim: &str,
) -> io::Result<Option<Vec<u8>>> {
    let binding = Binding::of(tls.get_ref().1)?;
    let length = u16::try_from(claim.len()).map_err(io::Error::other)?;
    tls.write_all(&[&binding.client_proof(token)[..], &length.to_be_bytes(), claim.as_bytes()].concat()).await?;
    tls.flush().await?;
    let mut reply = Vec::new();
    tls.take(FILE_BYTES_MAX).read_to_end(&mut reply).await?;
    let proven =
        reply.split_first_chunk::<32>().filter(|(proof, ca)| same_bytes(*proof, &binding.server_proof(token, ca)));
    Ok(proven.map(|(_, ca)| ca.to_vec()))
}

/// The server's side. The client gets the CA of the cluster token that its token is derived from, which servers accept
/// on both sides of a rotation.
pub(crate) async fn serve(
    mut tls: server::TlsStream<TcpStream>,
    cas: &[(ClusterToken, Arc<TokenCa>)],
) -> io::Result<()> {
    let (binding, mut proof) = (Binding::of(tls.get_ref().1)?, [0; 32]);
    tls.read_exact(&mut proof).await?;
    let mut claim = vec![0; usize::from(tls.read_u16().await?).min(TOKEN_BYTES_MAX)];
    tls.read_exact(&mut claim).await?;
    let claim = String::from_utf8_lossy(&claim);
    let mut candidates = cas.iter().map(|(cluster, ca)| (cluster.token_with(&claim), ca));
    if let Some((token, ca)) = candidates.find(|(token, _)| same_bytes(&proof, &binding.client_proof(token))) {
        let ca = ca.certificate.pem();
        tls.write_all(&[&binding.server_proof(&token, ca.as_bytes())[..], ca.as_bytes()].concat()).await?;
    }
    tls.shutdown().await
}

#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("only TLS 1.3 is used".into()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
