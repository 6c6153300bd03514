//! A connection, encrypted or not.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf, split},
    net::TcpStream,
};
use tokio_rustls::TlsStream;
use tonic::transport::server::{Connected, TcpConnectInfo};

/// The half of a connection that is read.
pub(crate) type Reading = Box<dyn AsyncRead + Send + Unpin>;
/// The half that is written. Dropping it tells the other side, at the latest when the other half is dropped, too.
pub(crate) type Writing = Box<dyn AsyncWrite + Send + Unpin>;

/// A connection, encrypted or not.
#[derive(Debug)]
pub enum WireStream {
    /// Plain text.
    Plain(TcpStream),
    /// TLS.
    Tls(Box<TlsStream<TcpStream>>),
}

impl WireStream {
    fn tcp(&self) -> &TcpStream {
        match self {
            WireStream::Plain(tcp) => tcp,
            WireStream::Tls(tls) => tls.get_ref().0,
        }
    }

    /// Both directions, for two tasks. Only those of TLS wait for each other, for a moment.
    pub(crate) fn halves(self) -> (Reading, Writing) {
        match self {
            WireStream::Plain(tcp) => {
                let (from, to) = tcp.into_split();
                (Box::new(from), Box::new(to))
            }
            WireStream::Tls(tls) => {
                let (from, to) = split(tls);
                (Box::new(from), Box::new(to))
            }
        }
    }
}

impl Connected for WireStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.tcp().connect_info()
    }
}

impl AsyncRead for WireStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            WireStream::Plain(tcp) => Pin::new(tcp).poll_read(cx, buf),
            WireStream::Tls(tls) => Pin::new(tls).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for WireStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            WireStream::Plain(tcp) => Pin::new(tcp).poll_write(cx, bytes),
            WireStream::Tls(tls) => Pin::new(tls).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            WireStream::Plain(tcp) => Pin::new(tcp).poll_write_vectored(cx, parts),
            WireStream::Tls(tls) => Pin::new(tls).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            WireStream::Plain(tcp) => tcp.is_write_vectored(),
            WireStream::Tls(tls) => tls.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            WireStream::Plain(tcp) => Pin::new(tcp).poll_flush(cx),
            WireStream::Tls(tls) => Pin::new(tls).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            WireStream::Plain(tcp) => Pin::new(tcp).poll_shutdown(cx),
            WireStream::Tls(tls) => Pin::new(tls).poll_shutdown(cx),
        }
    }
}
