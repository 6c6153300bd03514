//! Connections that this process makes.

use crate::{
    CA_FILE, MissingCa, Networking, SERVER_NAME, TlsFault, TlsFaultKind, WireStream, bootstrap,
    files::{Trust, client},
    networking::PlainText,
    resolver::NameResolver,
    token_ca::TOKEN_SERVER_NAME,
    token_trust::Anchor,
};
use fusefs_types::auth::claim_of;
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use std::{
    io::{Error, ErrorKind},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{self, AlertDescription, ClientConfig, pki_types::ServerName},
};
use tonic::codegen::{Service, StdError, http::Uri};

/// How long a server may take to show its certificate. It may be busy.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);

/// Makes the connections of a [`tonic::transport::Endpoint`], whose address begins with `http://` in any case.
#[derive(Clone)]
pub struct Connector {
    networking: Networking,
    tcp: HttpConnector<NameResolver>,
}

impl Networking {
    /// For an endpoint. `patience`: limit of a TCP connect.
    #[must_use]
    pub fn connector(&self, patience: Duration) -> Connector {
        let mut tcp = HttpConnector::new_with_resolver(self.0.names.clone());
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(patience));
        Connector { networking: self.clone(), tcp }
    }

    /// A connection to `HOST:PORT`, for a request that is written by hand.
    ///
    /// # Errors
    /// As those of a [`Connector`].
    pub async fn connect(&self, to: &str, patience: Duration) -> Result<WireStream, Error> {
        let uri: Uri = format!("http://{to}").parse().map_err(Error::other)?;
        let stream = self.connector(patience).call(uri).await.map_err(Error::other)?;
        Ok(stream.into_inner())
    }

    /// Whether the server at `HOST:PORT` presents other programs a certificate that the CAs in `pem` do not cover.
    pub async fn presents_another(&self, to: &str, pem: &[u8], patience: Duration) -> bool {
        let (Ok(to), Ok(trust)) = (format!("http://{to}").parse(), client(pem)) else { return false };
        let mut dial = Dial { networking: self.clone(), tcp: self.connector(patience).tcp, to };
        matches!(dial.encrypt(trust.config, SERVER_NAME).await, Err(Unshaken::Untrusted(_)))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<WireStream>;
    type Error = StdError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, StdError>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let dial = Dial { networking: self.networking.clone(), tcp: self.tcp.clone(), to };
        Box::pin(async move { dial.run().await.map(TokioIo::new) })
    }
}

/// Why a TLS handshake has given no connection.
enum Unshaken {
    /// The server at this address replies as one that takes the handshake for a request.
    NoTls(SocketAddr, Error),
    /// It has not proved to be a server of this cluster.
    Untrusted(StdError),
    Failed(StdError),
}

/// The making of one connection, which may take several attempts.
struct Dial {
    networking: Networking,
    tcp: HttpConnector<NameResolver>,
    to: Uri,
}

impl Dial {
    async fn run(mut self) -> Result<WireStream, StdError> {
        let state = self.networking.0.clone();
        let known = state.clone();
        // Their sources may be slow: a disk, or another process that hands the certificates over.
        let read = move || (known.trusted.get(), known.by_token.anchors());
        let ((files, wrong), anchors) = tokio::task::spawn_blocking(read).await?;
        let anchors = anchors?;
        let shaken = match (&files, wrong) {
            (Some(trust), _) => self.by_files(trust, anchors).await,
            // The files were there from the start, and have never been of use.
            (None, Some(wrong)) if state.dials_plain == PlainText::Refused => return Err(wrong.into()),
            (None, _) if state.prefers_plain || anchors.is_empty() => {
                match self.checked_plain(!anchors.is_empty()).await {
                    Err(error) if error.is::<MissingCa>() && !anchors.is_empty() => self.by_token(anchors).await,
                    plain => return plain,
                }
            }
            (None, _) => self.by_token(anchors).await,
        };
        let plain_too = files.is_some_and(|trust| trust.plain_too);
        match shaken {
            Ok(tls) => Ok(WireStream::Tls(Box::new(tls.into()))),
            Err(Unshaken::NoTls(server, _)) if plain_too || state.allows(state.dials_plain, server) => {
                let stream = self.tcp().await?;
                self.plain(stream).await
            }
            Err(Unshaken::NoTls(_, error)) if error.kind() == ErrorKind::UnexpectedEof => Err(failed(&error)),
            Err(Unshaken::NoTls(..)) => Err(TlsFault::from(NO_TLS.to_owned()).into()),
            Err(Unshaken::Untrusted(error) | Unshaken::Failed(error)) => Err(error),
        }
    }

    async fn tcp(&mut self) -> Result<TcpStream, StdError> {
        Ok(self.tcp.call(self.to.clone()).await?.into_inner())
    }

    /// For a process that does not try TLS first.
    async fn checked_plain(&mut self, has_choice: bool) -> Result<WireStream, StdError> {
        let (state, mut stream) = (self.networking.0.clone(), self.tcp().await?);
        if !state.prefers_plain && !state.allows(state.dials_plain, stream.peer_addr()?) {
            return Err(MissingCa { is_new: true }.into());
        }
        if let Some(check) = state.check.as_ref().filter(|check| check.is_due()) {
            check.run(stream, has_choice).await?;
            stream = self.tcp().await?;
        }
        self.plain(stream).await
    }

    async fn plain(&self, stream: TcpStream) -> Result<WireStream, StdError> {
        self.networking.0.server_users.check(&stream).await?;
        Ok(WireStream::Plain(stream))
    }

    /// Files come to one machine after the other. So the server may have some that `trust` does not cover, if that is
    /// the token's CA, or it may have none yet.
    async fn by_files(&mut self, trust: &Trust, anchors: Vec<Anchor>) -> Result<TlsStream<TcpStream>, Unshaken> {
        let refusal = match self.encrypt(trust.config.clone(), SERVER_NAME).await {
            Err(refusal @ Unshaken::Untrusted(_)) => refusal,
            shaken => return shaken,
        };
        match self.encrypt(trust.config.clone(), TOKEN_SERVER_NAME).await {
            Err(_) if self.networking.0.trusts_token => self.by_token(anchors).await,
            shaken => shaken,
        }
        .map_err(|_| refusal)
    }

    async fn by_token(&mut self, anchors: Vec<Anchor>) -> Result<TlsStream<TcpStream>, Unshaken> {
        let state = self.networking.0.clone();
        let first = anchors.first().map(|anchor| anchor.token.clone()).unwrap_or_default();
        for Anchor { token, trust } in anchors {
            let trust = if trust.is_some() { trust } else { self.bootstrap(&token).await? };
            let Some(trust) = trust else { continue };
            let tls = match self.encrypt(trust.config.clone(), TOKEN_SERVER_NAME).await {
                Err(Unshaken::Untrusted(_)) => continue,
                shaken => shaken?,
            };
            state.by_token.note_proven(Anchor { token, trust: Some(trust) });
            if let Some(issued) = &state.issued {
                issued.learn_from(tls.get_ref().1.peer_certificates().unwrap_or_default());
            }
            return Ok(tls);
        }
        let server = self.to.authority().map(ToString::to_string).unwrap_or_default();
        Err(Unshaken::Untrusted(state.by_token.refusal(server, &first).into()))
    }

    /// None: the server does not prove that it knows the token.
    async fn bootstrap(&mut self, token: &[u8]) -> Result<Option<Arc<Trust>>, Unshaken> {
        let config = bootstrap::unverified().map_err(|e| Unshaken::Failed(e.into()))?;
        let tls = match self.encrypt(config, TOKEN_SERVER_NAME).await {
            Err(Unshaken::Untrusted(_)) => return Ok(None),
            shaken => shaken?,
        };
        let asked = timeout(HANDSHAKE_MAX, bootstrap::ask(tls, token, claim_of(token).unwrap_or_default())).await;
        let ca = asked.unwrap_or_else(|_| Err(late())).map_err(|e| Unshaken::Failed(failed(&e)))?;
        ca.map(|pem| client(&pem).map(Arc::new)).transpose().map_err(|e| Unshaken::Failed(e.into()))
    }

    async fn encrypt(
        &mut self,
        config: Arc<ClientConfig>,
        name: &'static str,
    ) -> Result<TlsStream<TcpStream>, Unshaken> {
        let name = ServerName::try_from(name).map_err(|e| Unshaken::Failed(e.into()))?;
        let stream = self.tcp().await.map_err(Unshaken::Failed)?;
        let server = stream.peer_addr().map_err(|e| Unshaken::Failed(e.into()))?;
        let shaken = timeout(HANDSHAKE_MAX, TlsConnector::from(config).connect(name, stream)).await;
        shaken.unwrap_or_else(|_| Err(late())).map_err(|error| classify(server, error))
    }
}

const NO_TLS: &str = "the server speaks no TLS, so no token was sent: upgrade it, or allow plain text with --insecure";

fn late() -> Error {
    Error::new(ErrorKind::TimedOut, "the server does not show its certificate")
}

fn failed(error: &Error) -> StdError {
    Error::new(error.kind(), format!("TLS: {error}")).into()
}

fn classify(server: SocketAddr, error: Error) -> Unshaken {
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(why)) => {
            let text = format!("the server's certificate is not valid under {CA_FILE} beside the token file: {why}");
            Unshaken::Untrusted(TlsFault { kind: TlsFaultKind::of(why), text }.into())
        }
        Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
            Unshaken::Untrusted(error.into())
        }
        Some(rustls::Error::InvalidMessage(_)) => Unshaken::NoTls(server, error),
        _ if error.kind() == ErrorKind::UnexpectedEof => Unshaken::NoTls(server, error),
        _ => Unshaken::Failed(failed(&error)),
    }
}
