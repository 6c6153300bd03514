//! Whom a process trusts, what it presents, and when it allows plain text.

use crate::{
    AuthorityError, NameResolver, TlsFault, TlsFaultKind, Transition, WireStream, authority,
    files::{self, Followed, Identity, Trust},
    local_users::ServerUsers,
    plain::PlainCheck,
    read_config,
    token_identity::{CHAIN_FILE, TokenIdentity},
    token_trust::TokenTrust,
    transition::STAGE_FILE,
};
use fusefs_types::auth::{ClusterToken, ClusterTokens, CredentialSource, read_tokens};
use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
    sync::Arc,
};
use tonic::transport::server::Connected;

/// With whom a process may use plain text. It is decided at the start, so files that vanish never cause a fallback.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PlainText {
    Allowed,
    /// With this machine, and with others during the [`Transition`].
    Local,
    Refused,
}

impl PlainText {
    fn new(insecure: bool, has_files: bool) -> PlainText {
        match (insecure, has_files) {
            (true, _) => PlainText::Allowed,
            (false, false) => PlainText::Local,
            (false, true) => PlainText::Refused,
        }
    }
}

/// What a process knows about the networking of its cluster. Clones share it.
#[derive(Clone)]
pub struct Networking(pub(crate) Arc<State>);

pub(crate) struct State {
    pub(crate) trusted: Followed<Trust>,
    pub(crate) own: Followed<Identity>,
    pub(crate) by_token: TokenTrust,
    pub(crate) issued: Option<TokenIdentity>,
    /// The token's CA is trusted even beside a CA file.
    pub(crate) trusts_token: bool,
    /// Without a CA file, plain text is used with servers that prefer it too.
    pub(crate) prefers_plain: bool,
    /// For servers that speak no TLS.
    pub(crate) dials_plain: PlainText,
    pub(crate) takes_plain: PlainText,
    pub(crate) transition: Transition,
    pub(crate) names: NameResolver,
    /// None: the other side is known to speak plain text.
    pub(crate) check: Option<PlainCheck>,
    pub(crate) server_users: ServerUsers,
    /// This process has no token, so its port serves only its own user and root.
    pub(crate) is_private: bool,
    /// Its port is open to other machines, with `--insecure`.
    is_exposed: bool,
}

impl Default for State {
    fn default() -> State {
        State {
            trusted: Followed::nothing(),
            own: Followed::nothing(),
            by_token: TokenTrust::new(Vec::new),
            issued: None,
            trusts_token: true,
            prefers_plain: true,
            dials_plain: PlainText::Allowed,
            takes_plain: PlainText::Allowed,
            transition: Transition::default(),
            names: NameResolver::default(),
            check: None,
            server_users: ServerUsers::default(),
            is_private: false,
            is_exposed: false,
        }
    }
}

impl State {
    fn beside(token_file: Option<&Path>, insecure: bool) -> State {
        let check = Some(PlainCheck::default());
        let Some(file) = token_file.map(Path::to_owned) else {
            let server_users = if insecure { ServerUsers::Any } else { ServerUsers::default() };
            return State { check, server_users, is_private: true, ..State::default() };
        };
        let dir = file.parent().unwrap_or(Path::new("")).to_owned();
        let (trusted, own) = (files::trusted_in(dir.clone()), files::own_in(dir));
        let server_users = if insecure { ServerUsers::Any } else { ServerUsers::OfToken(file.clone()) };
        let tokens = move || read_config(&file).ok().and_then(|text| read_tokens(&text).ok()).unwrap_or_default();
        State {
            by_token: TokenTrust::new(move || tokens().iter().map(ClusterToken::credential).collect()),
            trusts_token: insecure || !trusted.is_there(),
            prefers_plain: insecure,
            dials_plain: PlainText::new(insecure, trusted.is_there()),
            takes_plain: PlainText::new(insecure, own.is_there()),
            trusted,
            own,
            check,
            server_users,
            ..State::default()
        }
    }

    pub(crate) fn allows(&self, rule: PlainText, peer: SocketAddr) -> bool {
        match rule {
            PlainText::Allowed => true,
            PlainText::Local => is_loopback(peer) || self.transition.is_open(),
            PlainText::Refused => false,
        }
    }
}

fn is_loopback(addr: SocketAddr) -> bool {
    addr.ip().to_canonical().is_loopback()
}

impl Default for Networking {
    /// Plain text, for ever.
    fn default() -> Networking {
        Networking(Arc::default())
    }
}

/// What decides about the networking of a master or metanode.
pub struct ServerPort<'a> {
    /// Where it listens.
    pub bound: SocketAddr,
    /// The file of `tokens`.
    pub token_file: Option<&'a Path>,
    /// The cluster tokens that it accepts.
    pub tokens: &'a ClusterTokens,
    /// The operator wants plain text.
    pub insecure: bool,
    /// Its data directory, which exists.
    pub data_dir: &'a Path,
    /// No server has run in that directory yet.
    pub is_new: bool,
}

impl Networking {
    /// By the token in a file, and by the files beside it. `insecure`: plain text is allowed, too.
    #[must_use]
    pub fn beside(token_file: Option<&Path>, insecure: bool) -> Networking {
        Networking(Arc::new(State::beside(token_file, insecure)))
    }

    /// The same for a mount's client, which keeps the proven CA in its runtime directory. So a restarted one resumes
    /// its session even if the token file has become useless.
    #[must_use]
    pub fn of_mount(token_file: Option<&Path>, insecure: bool, runtime: &Path) -> Networking {
        let state = State::beside(token_file, insecure);
        Networking(Arc::new(State { by_token: state.by_token.kept_in(runtime.join(crate::CA_FILE)), ..state }))
    }

    /// The same for a server.
    ///
    /// # Errors
    /// Its certificate file cannot be used.
    pub fn of_server(port: &ServerPort<'_>) -> Result<Networking, TlsFault> {
        let mut state = State::beside(port.token_file, port.insecure);
        if let (None, Some(wrong)) = state.own.get()
            && !port.insecure
            && wrong.kind != TlsFaultKind::NotValidYet
        {
            return Err(wrong);
        }
        if !port.tokens.is_empty() {
            let tokens = port.tokens.clone();
            state.issued = Some(TokenIdentity::open(tokens.clone(), port.data_dir.join(CHAIN_FILE))?);
            state.by_token = TokenTrust::new(move || tokens.all().iter().map(ClusterToken::credential).collect());
        }
        let is_public = !is_loopback(port.bound);
        let needs_none = !port.insecure && (port.is_new || state.takes_plain == PlainText::Refused);
        let applies = is_public && state.takes_plain == PlainText::Local;
        state.transition = Transition::open(port.data_dir.join(STAGE_FILE), needs_none, applies);
        state.is_exposed = is_public && port.insecure;
        Ok(Networking(Arc::new(state)))
    }

    /// For a client that is handed a token, and what [`crate::authorities`] returns. Both are read again for later
    /// connections. The latter says alone whether plain text is allowed: without any, the cluster wants it.
    #[must_use]
    pub fn trusting(
        token: CredentialSource,
        handed: impl Fn() -> Option<Vec<u8>> + Send + Sync + 'static,
    ) -> Networking {
        Networking(Arc::new(State {
            trusted: files::trusted_by(handed),
            by_token: TokenTrust::new(move || vec![token.present()]),
            dials_plain: PlainText::Refused,
            check: Some(PlainCheck::default()),
            ..State::default()
        }))
    }

    /// For a port that needs no credential, and whose process has no certificate of the cluster. It makes one that
    /// nothing vouches for, so that who only listens learns nothing. Plain text is taken, too.
    ///
    /// # Errors
    /// No certificate can be made.
    pub fn self_made() -> Result<Networking, AuthorityError> {
        Ok(Networking(Arc::new(State { own: files::own_made(authority::of_one_process()?), ..State::default() })))
    }

    /// The CA, in PEM, under which this process has last verified a server by its token.
    #[must_use]
    pub fn proven_authority(&self) -> Option<Vec<u8>> {
        self.0.by_token.proven()
    }

    /// How far this server has got from plain text.
    #[must_use]
    pub fn transition(&self) -> &Transition {
        &self.0.transition
    }

    /// Where an accepted connection comes from, if only the transition allows it.
    #[must_use]
    pub fn tolerated(&self, stream: &WireStream) -> Option<IpAddr> {
        let is_plain = matches!(stream, WireStream::Plain(_)) && self.0.transition.is_open();
        let from = stream.connect_info().remote_addr().filter(|from| is_plain && !is_loopback(*from))?;
        Some(from.ip().to_canonical())
    }

    /// Whether other machines may use plain text with this server because of `--insecure`.
    #[must_use]
    pub fn is_exposed(&self) -> bool {
        self.0.is_exposed
    }

    /// Brings a server's files in its data directory up to date. Blocks.
    ///
    /// # Errors
    /// One cannot be written. The next call tries again.
    pub fn save(&self) -> Result<(), AuthorityError> {
        self.0.issued.as_ref().map_or(Ok(()), TokenIdentity::save).and(self.0.transition.save())
    }

    /// What is wrong with this server's files, or will be soon.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let (own, wrong) = self.0.own.get();
        wrong.or_else(|| self.0.trusted.get().1).map(|wrong| wrong.text).or_else(|| own.and_then(|own| own.ends_soon()))
    }
}
