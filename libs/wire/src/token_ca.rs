//! The CA of a cluster token. Every holder of the token computes the same key and the same certificate.

use crate::{SERVER_NAME, TlsFault};
use fusefs_types::auth::ClusterToken;
use p256::ecdsa::{Signature, SigningKey, signature::Signer};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm, date_time_ymd,
};
use ring::{
    digest::{SHA256, digest},
    pbkdf2::{self, PBKDF2_HMAC_SHA256},
};
use std::num::NonZeroU32;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The name by which a client asks for the certificate of this CA, also from a server that has certificate files.
pub(crate) const TOKEN_SERVER_NAME: &str = "token.fusefs";
const SALT: &[u8] = b"fusefs token CA v1";
/// Generated tokens have at least this length. A shorter one may be a password.
const RANDOM_BYTES_MIN: usize = 32;

/// Anyone who reaches a port can test guesses of the token against its certificate. Making that slow is no gain for a
/// random token, and would delay every command.
fn iterations(token: &[u8]) -> NonZeroU32 {
    NonZeroU32::new(if token.len() < RANDOM_BYTES_MIN { 600_000 } else { 4096 }).unwrap_or(NonZeroU32::MAX)
}

/// ring can neither make a key from a seed nor sign deterministically.
struct CaKey {
    secret: SigningKey,
    public: Box<[u8]>,
}

impl PublicKeyData for CaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for CaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: Signature = self.secret.try_sign(message).map_err(|_| rcgen::Error::RemoteKeyError)?;
        Ok(signature.to_der().as_bytes().to_vec())
    }
}

/// See the module.
pub(crate) struct TokenCa {
    key: CaKey,
    params: CertificateParams,
    pub(crate) certificate: Certificate,
}

impl TokenCa {
    pub(crate) fn of(token: &ClusterToken) -> Result<TokenCa, TlsFault> {
        let (token, mut seed) = (token.credential(), [0; 32]);
        pbkdf2::derive(PBKDF2_HMAC_SHA256, iterations(&token), SALT, &token, &mut seed);
        seed[0] >>= 1; // below the order of the group
        let secret = SigningKey::from_slice(&seed).map_err(failed)?;
        let key = CaKey { public: secret.verifying_key().to_encoded_point(false).as_bytes().into(), secret };
        let fingerprint = hex::encode(&digest(&SHA256, &key.public).as_ref()[..8]);
        let mut params = timeless(&format!("fusefs CA {fingerprint}"), &[])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = params.self_signed(&key).map_err(failed)?;
        Ok(TokenCa { key, params, certificate })
    }

    /// A new certificate and key for a server.
    pub(crate) fn issue(&self) -> Result<(CertificateDer<'static>, PrivateKeyDer<'static>), TlsFault> {
        let mut server = timeless(SERVER_NAME, &[SERVER_NAME, TOKEN_SERVER_NAME])?;
        server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)?;
        Ok((self.sign(server, &key)?, PrivateKeyDer::Pkcs8(key.serialize_der().into())))
    }

    /// The certificate with which a client that trusts this CA accepts the servers of `next`.
    pub(crate) fn cross_sign(&self, next: &TokenCa) -> Result<CertificateDer<'static>, TlsFault> {
        self.sign(next.params.clone(), &next.key)
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        key: &impl PublicKeyData,
    ) -> Result<CertificateDer<'static>, TlsFault> {
        params.use_authority_key_identifier_extension = true;
        params.signed_by(key, &Issuer::from_params(&self.params, &self.key)).map(Into::into).map_err(failed)
    }
}

/// These certificates end with their token, so no clock can make them invalid.
fn timeless(name: &str, hosts: &[&str]) -> Result<CertificateParams, TlsFault> {
    let mut params = CertificateParams::new(Vec::from_iter(hosts.iter().map(ToString::to_string))).map_err(failed)?;
    (params.not_before, params.not_after) = (date_time_ymd(1970, 1, 1), date_time_ymd(9999, 12, 31));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    Ok(params)
}

fn failed(error: impl std::fmt::Display) -> TlsFault {
    format!("no certificate can be derived from the cluster token: {error}").into()
}
