//! How processes of one cluster reach each other: plain text, or TLS as soon as its files lie beside the cluster token.
//! This crate makes and accepts connections, and makes certificates. What travels on them is not its business:
//! [`framed`] carries the requests and replies of others, and [`http_get`] is the HTTP client for probes and metrics.
//!
//! | file | who has it | what it is for |
//! |---|---|---|
//! | [`CA_FILE`] | all | whom to trust: connections are TLS |
//! | [`CERTIFICATE_FILE`], [`KEY_FILE`] | servers | what they show |
//! | [`CA_KEY_FILE`] | the machine that makes certificates | signs them |
//!
//! The names are those that cert-manager gives the entries of its Secrets. All files are read again when they change.

mod accept;
mod authority;
mod config_file;
mod dial;
mod files;
pub mod framed;
mod http;
mod local_users;
mod losses;
mod plain;
mod resolver;
mod sockets;
mod stream;

pub use accept::Opening;
pub use authority::{AuthorityError, init, renew, replace_authority};
pub use config_file::{read_config, read_config_text};
pub use dial::Connector;
pub use files::{TlsFault, TlsFaultKind, tidy_pem};
pub use http::{HttpError, HttpGet, http_get};
pub use losses::Losses;
pub use plain::MissingCa;
pub use resolver::NameResolver;
pub use stream::WireStream;

use files::{Followed, Identity, Trust};
use local_users::ServerUsers;
use plain::PlainCheck;
use std::{net::SocketAddr, path::Path, sync::Arc};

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

/// What a process knows about the networking of its cluster. Clones share it.
#[derive(Clone)]
pub struct Networking(Arc<State>);

struct State {
    trusted: Followed<Trust>,
    own: Followed<Identity>,
    /// Servers that speak no TLS are talked to in plain text.
    dials_plain: bool,
    /// Besides TLS, the port takes plain text.
    takes_plain: bool,
    names: NameResolver,
    /// None: the other side is known to speak plain text.
    check: Option<PlainCheck>,
    server_users: ServerUsers,
    /// This process has no token, so its port serves only its own user and root.
    is_private: bool,
}

impl State {
    fn new(trusted: Followed<Trust>, own: Followed<Identity>, insecure: bool, check: Option<PlainCheck>) -> State {
        // A process that began in plain text goes on with it beside TLS: files come to one machine after the other.
        let (dials_plain, takes_plain) = (insecure || !trusted.is_there(), insecure || !own.is_there());
        let server_users = if insecure { ServerUsers::Any } else { ServerUsers::default() };
        let names = NameResolver::default();
        State { trusted, own, dials_plain, takes_plain, names, check, server_users, is_private: false }
    }
}

impl Default for Networking {
    /// Plain text, for ever.
    fn default() -> Networking {
        Networking(Arc::new(State::new(Followed::nothing(), Followed::nothing(), false, None)))
    }
}

impl Networking {
    /// By the files beside the cluster token. `insecure`: plain text is allowed, too.
    #[must_use]
    pub fn beside(token_file: Option<&Path>, insecure: bool) -> Networking {
        let check = Some(PlainCheck::default());
        let Some(file) = token_file else {
            let plain = State::new(Followed::nothing(), Followed::nothing(), insecure, check);
            return Networking(Arc::new(State { is_private: true, ..plain }));
        };
        let dir = file.parent().unwrap_or(Path::new("")).to_owned();
        let mut state = State::new(files::trusted_in(dir.clone()), files::own_in(dir), insecure, check);
        if !insecure {
            state.server_users = ServerUsers::OfToken(file.to_owned());
        }
        Networking(Arc::new(state))
    }

    /// The same for a server whose port is `bound` there.
    ///
    /// # Errors
    /// It would speak plain text off loopback, which is not wanted; the text has both remedies. Or its certificate
    /// is unusable, so that it could serve no connection.
    pub fn of_server(
        bound: SocketAddr,
        token_file: Option<&Path>,
        insecure: bool,
    ) -> Result<Networking, NetworkingError> {
        let networking = Networking::beside(token_file, insecure);
        if let (None, Some(wrong)) = networking.0.own.get()
            && !insecure
            && wrong.kind != TlsFaultKind::NotValidYet
        {
            return Err(NetworkingError::File(wrong));
        }
        if insecure || bound.ip().is_loopback() || !(networking.0.takes_plain || networking.0.dials_plain) {
            return Ok(networking);
        }
        Err(NetworkingError::PlainText(format!(
            "{bound} is not a loopback address, and in plain text tokens and keys can be read on the way. Put \
             {CA_FILE}, {CERTIFICATE_FILE} and {KEY_FILE} of `fusefs tls init` beside the cluster token, or say that \
             the network is safe (--insecure, FUSEFS_INSECURE=true, or insecure = true in the file of --config)"
        )))
    }

    /// For a client that is handed what [`authorities`] returns. It is asked again for later connections, and says
    /// alone whether plain text is allowed: without any, the cluster speaks no TLS.
    #[must_use]
    pub fn trusting(handed: impl Fn() -> Option<Vec<u8>> + Send + Sync + 'static) -> Networking {
        let (trusted, own) = (files::trusted_by(handed), Followed::nothing());
        let (names, check) = (NameResolver::default(), Some(PlainCheck::default()));
        let (server_users, is_private) = (ServerUsers::default(), false);
        Networking(Arc::new(State {
            trusted,
            own,
            dials_plain: false,
            takes_plain: true,
            names,
            check,
            server_users,
            is_private,
        }))
    }

    /// For a port whose process has no certificate of the cluster, and makes one that nothing vouches for: who only
    /// listens learns nothing. `insecure`: plain text is taken, too.
    ///
    /// # Errors
    /// No certificate can be made.
    pub fn self_made(insecure: bool) -> Result<Networking, AuthorityError> {
        let own = files::own_made(authority::of_one_process()?);
        let trusted = Followed::nothing();
        Ok(Networking(Arc::new(State {
            trusted,
            own,
            dials_plain: false,
            takes_plain: insecure,
            names: NameResolver::default(),
            check: None,
            server_users: ServerUsers::default(),
            is_private: false,
        })))
    }

    /// What is wrong with this server's files, or will be soon.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let (own, wrong) = self.0.own.get();
        wrong.or_else(|| self.0.trusted.get().1).map(|wrong| wrong.text).or_else(|| own.and_then(|own| own.ends_soon()))
    }
}

#[cfg(test)]
mod tests;

/// Why a server has no [`Networking`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkingError {
    /// A file cannot be used, which a renewal may correct.
    #[error(transparent)]
    File(TlsFault),
    /// It would speak plain text off loopback.
    #[error("{0}")]
    PlainText(String),
}
