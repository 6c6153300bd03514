//! Connections that this process makes.

use crate::{CA_FILE, Networking, TlsFault, TlsFaultKind, WireStream, files::server_name, resolver::NameResolver};
use hyper_util::{client::legacy::connect::HttpConnector, rt::TokioIo};
use std::{
    io::{Error, ErrorKind},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, rustls};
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
        let stream = dial(self.clone(), self.connector(patience).tcp, uri).await.map_err(Error::other)?;
        Ok(stream.into_inner())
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
        Box::pin(dial(self.networking.clone(), self.tcp.clone(), to))
    }
}

async fn dial(
    networking: Networking,
    mut tcp: HttpConnector<NameResolver>,
    to: Uri,
) -> Result<TokioIo<WireStream>, StdError> {
    let mut stream = tcp.call(to.clone()).await?.into_inner();
    let known = networking.clone();
    // Its source may be slow: a disk, or another process that hands the certificates over.
    let trust = match tokio::task::spawn_blocking(move || known.0.trusted.get()).await? {
        (Some(trust), _) => trust,
        // The files were there from the start, and have never been of use.
        (None, Some(wrong)) if !networking.0.dials_plain => return Err(wrong.into()),
        (None, _) => {
            if let Some(check) = networking.0.check.as_ref().filter(|check| check.is_due()) {
                check.run(stream).await?;
                stream = tcp.call(to).await?.into_inner();
            }
            return plain(&networking, stream).await;
        }
    };
    match encrypt(trust.config.clone(), stream).await {
        Ok(stream) => Ok(TokioIo::new(stream)),
        Err(e) if (networking.0.dials_plain || trust.plain_too) && speaks_no_tls(&e) => {
            plain(&networking, tcp.call(to).await?.into_inner()).await
        }
        Err(e) => Err(explained(&e)),
    }
}

async fn plain(networking: &Networking, stream: TcpStream) -> Result<TokioIo<WireStream>, StdError> {
    networking.0.server_users.check(&stream).await?;
    Ok(TokioIo::new(WireStream::Plain(stream)))
}

async fn encrypt(config: Arc<rustls::ClientConfig>, stream: TcpStream) -> Result<WireStream, Error> {
    let name = server_name().map_err(Error::other)?;
    let shaken = tokio::time::timeout(HANDSHAKE_MAX, TlsConnector::from(config).connect(name, stream)).await;
    let tls = shaken.map_err(|_| Error::new(ErrorKind::TimedOut, "the server does not show its certificate"))??;
    Ok(WireStream::Tls(Box::new(tls.into())))
}

fn reason(e: &Error) -> Option<&rustls::Error> {
    e.get_ref()?.downcast_ref()
}

/// Whether this is the response of a server that reads the beginning of TLS as a request.
fn speaks_no_tls(e: &Error) -> bool {
    matches!(reason(e), Some(rustls::Error::InvalidMessage(_))) || e.kind() == ErrorKind::UnexpectedEof
}

/// What users can do about it.
fn explained(e: &Error) -> StdError {
    match reason(e) {
        Some(rustls::Error::InvalidCertificate(why)) => {
            let text = format!("the server's certificate is not valid under {CA_FILE} beside the token file: {why}");
            TlsFault { kind: TlsFaultKind::of(why), text }.into()
        }
        Some(rustls::Error::InvalidMessage(_)) => TlsFault::from(format!(
            "the server speaks no TLS, and {CA_FILE} beside the cluster token asks for it; allow: --insecure"
        ))
        .into(),
        _ => Error::new(e.kind(), format!("TLS: {e}")).into(),
    }
}
