//! How processes of one cluster reach each other: with TLS, under the token's CA or under files beside the token.
//! This crate makes and accepts connections, and makes certificates. What travels on them is not its business:
//! [`framed`] carries the requests and replies of others, and [`http_get`] is the HTTP client for probes and metrics.
//!
//! | file | who has it | what it is for |
//! |---|---|---|
//! | [`CA_FILE`] | all | whom to trust in the place of the token's CA |
//! | [`CERTIFICATE_FILE`], [`KEY_FILE`] | servers | what they show |
//! | [`CA_KEY_FILE`] | the machine that makes certificates | signs them |
//!
//! The names are those that cert-manager gives the entries of its Secrets. All files are read again when they change.

mod accept;
mod authority;
mod bootstrap;
mod config_file;
mod dial;
mod files;
pub mod framed;
mod http;
mod local_users;
mod losses;
mod networking;
mod plain;
mod resolver;
mod sockets;
mod stream;
mod token_ca;
mod token_identity;
mod token_trust;
mod transition;

pub use accept::Opening;
pub use authority::{AuthorityError, init, renew, replace_authority};
pub use config_file::{read_config, read_config_text};
pub use dial::Connector;
pub use files::{PLAIN_TOO, TlsFault, TlsFaultKind, tidy_pem};
pub use http::{HttpError, HttpGet, http_get};
pub use losses::Losses;
pub use networking::{Networking, ServerPort};
pub use plain::MissingCa;
pub use resolver::NameResolver;
pub use stream::WireStream;
pub use token_trust::OtherToken;
pub use transition::{PlainCaller, Transition};

use fusefs_types::auth::ClusterToken;
use std::path::Path;

/// Certificates of the authorities that this cluster trusts.
pub const CA_FILE: &str = "ca.crt";
/// Certificate of the servers.
pub const CERTIFICATE_FILE: &str = "tls.crt";
/// Its key.
pub const KEY_FILE: &str = "tls.key";
/// Key of the newest authority.
pub const CA_KEY_FILE: &str = "ca.key";
/// The name in each server's certificate. Addresses change; the authority says that it is a server of this cluster.
pub const SERVER_NAME: &str = "fusefs";

/// The certificates of the authorities beside a cluster token, for mounts that cannot read them there. `insecure`:
/// until they get others, they may talk plain text with servers that speak no TLS.
#[must_use]
pub fn authorities(token_file: Option<&Path>, insecure: bool) -> Option<Vec<u8>> {
    let pem = files::read(&token_file?.parent()?.join(CA_FILE))?;
    Some(if insecure { [files::PLAIN_TOO, &pem].concat() } else { pem })
}

/// The CA of a cluster token, in PEM.
///
/// # Errors
/// No certificate can be made.
pub fn token_authority(token: &ClusterToken) -> Result<String, TlsFault> {
    Ok(token_ca::TokenCa::of(token)?.certificate.pem())
}

/// Whether all certificates in a PEM text can be trusted, and are few enough to be handed to all mounts.
///
/// # Errors
/// What is wrong, in words.
pub fn check_authorities(pem: &[u8]) -> Result<(), String> {
    if pem.len() as u64 > files::FILE_BYTES_MAX {
        return Err(format!("it is longer than {} KiB; leave only those that are needed", files::FILE_BYTES_MAX >> 10));
    }
    files::roots(pem).map(drop)
}

/// The certificates in the file that `AWS_CA_BUNDLE` names.
///
/// # Errors
/// Why they cannot be used, in words.
pub fn aws_ca_bundle() -> Result<Option<String>, String> {
    let Some(file) = std::env::var_os("AWS_CA_BUNDLE").filter(|file| !file.is_empty()) else { return Ok(None) };
    let pem = read_config(&file).map(|pem| tidy_pem(&pem)).map_err(|e| e.to_string());
    let checked = pem.and_then(|pem| files::roots(&pem).map(|_| Some(String::from_utf8_lossy(&pem).into_owned())));
    checked.map_err(|why| format!("AWS_CA_BUNDLE is ignored: {}: {why}", file.display()))
}

#[cfg(test)]
mod tests;
