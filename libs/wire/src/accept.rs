//! Connections that a server's port takes.

use crate::{
    Networking, WireStream, bootstrap,
    local_users::{OTHER_USER_HEADER, is_admitted},
    plain::PREFERENCE,
    token_ca::TOKEN_SERVER_NAME,
};
use std::{io, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{LazyConfigAcceptor, rustls::server::Acceptor};

/// How long a client may take for its part of the handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// First byte of a connection that begins with a TLS handshake. No HTTP request begins so.
const HANDSHAKE: u8 = 0x16;
/// Orchestrators check with this request whether a server is ready.
const PROBE: &[u8] = b"GET /readyz";
/// What a client reads that speaks plain text to a port that takes only TLS.
const REFUSAL: &[u8] = b"HTTP/1.1 426 Upgrade Required\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n\
    this port speaks TLS: use https, with the CA that `fusefs tls ca` prints and the server name fusefs\n";

async fn refuse(mut tcp: TcpStream, response: &[u8]) -> io::Result<()> {
    // What was sent is read, or closing would reset the connection before the reply is received.
    let _ = tcp.read(&mut [0; 4096]).await?;
    tcp.write_all(response).await?;
    tcp.shutdown().await
}

/// Returns the connection if it comes from this process' user or from root.
async fn of_own_user(tcp: TcpStream) -> Option<TcpStream> {
    let why = match is_admitted(&tcp).await {
        Ok(true) => return Some(tcp),
        Ok(false) => "this server has no token, so it serves only its own user and root".to_owned(),
        Err(error) => format!("this server has no token, and cannot identify its callers: {error}"),
    };
    let head = "HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\nconnection: close";
    let response = format!("{head}\r\n{OTHER_USER_HEADER}: 1\r\n\r\n{why}. Start it with --token-file\n");
    let _ = tokio::time::timeout(HANDSHAKE_MAX, refuse(tcp, response.as_bytes())).await; // the client may be gone
    None
}

/// How a connection begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// With a TLS handshake.
    Tls,
    /// With a query whose reply is no secret.
    Probe,
    /// With the query of a client that can speak both, whether this server prefers plain text.
    Preference,
    /// With another request.
    Plain,
    /// With silence.
    Silent,
}

impl Opening {
    /// The most bytes that are needed to decide.
    pub const BYTES: usize = PROBE.len();

    /// By the first bytes. None = there must be more of them.
    #[must_use]
    pub fn of(head: &[u8]) -> Option<Opening> {
        match head {
            [] => Some(Opening::Silent),
            [HANDSHAKE, ..] => Some(Opening::Tls),
            _ if head.starts_with(PROBE) => Some(Opening::Probe),
            _ if head.starts_with(PREFERENCE.as_bytes()) => Some(Opening::Preference),
            _ if PROBE.starts_with(head) || PREFERENCE.as_bytes().starts_with(head) => None,
            _ => Some(Opening::Plain),
        }
    }
}

impl Networking {
    /// Begins a connection that this server's port has got. None = it is refused, or broke.
    pub async fn accept(&self, tcp: TcpStream, opening: Opening) -> Option<WireStream> {
        let tcp = if self.0.is_private { of_own_user(tcp).await? } else { tcp };
        let takes_plain = self.0.allows(self.0.takes_plain, tcp.peer_addr().ok()?);
        let has_certificate = || self.0.issued.is_some() || self.0.own.get().0.is_some();
        let plain = match opening {
            Opening::Probe => true,
            // Without a certificate the reply to a handshake is an HTTP error, so the client sees that it is plain.
            Opening::Tls => takes_plain && !has_certificate(),
            Opening::Preference => takes_plain && (self.0.prefers_plain || !has_certificate()),
            Opening::Plain | Opening::Silent => takes_plain,
        };
        if plain {
            return Some(WireStream::Plain(tcp));
        }
        if matches!(opening, Opening::Plain | Opening::Preference) {
            let _ = tokio::time::timeout(HANDSHAKE_MAX, refuse(tcp, REFUSAL)).await; // the client may be gone
            return None;
        }
        let shaken = tokio::time::timeout(HANDSHAKE_MAX, self.shake_hands(tcp)).await.ok()?;
        shaken.inspect_err(|e| tracing::debug!("a connection ended in its TLS handshake: {e}")).ok()?
    }

    /// None: the client has only asked for the CA, or there is no usable certificate.
    async fn shake_hands(&self, tcp: TcpStream) -> io::Result<Option<WireStream>> {
        let hello = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
        let issued = self.0.issued.as_ref().map(|issued| issued.get());
        let wants_issued = issued.is_some() && hello.client_hello().server_name() == Some(TOKEN_SERVER_NAME);
        let own = self.0.own.get().0.filter(|_| !wants_issued);
        let Some(identity) = own.as_deref().or(issued.as_ref().map(|issued| &issued.identity)) else { return Ok(None) };
        let tls = hello.into_stream(identity.config.clone()).await?;
        match issued {
            Some(issued) if tls.get_ref().1.alpn_protocol() == Some(bootstrap::PROTOCOL) => {
                bootstrap::serve(tls, &issued.cas).await.map(|()| None)
            }
            _ => Ok(Some(WireStream::Tls(Box::new(tls.into())))),
        }
    }
}
