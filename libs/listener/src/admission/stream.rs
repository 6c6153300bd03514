//! A connection that can be ended while its caller is unauthenticated, and is read slowly until then.

use super::{Admission, Connection, tolerated::Tolerated};
use bytes::{Buf, Bytes};
use fusefs_wire::WireStream;
use parking_lot::Mutex;
use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep_until},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::transport::server::{Connected, TcpConnectInfo};

/// Bytes that an unauthenticated client brings before other tasks have their turn. They take what has come, so that
/// little of it lies in memory unread.
pub(super) const TURN_BYTES: usize = 64 << 10;
/// The time from one turn of any unauthenticated client to the next: the server reads 64 MiB a second for all of them,
/// besides the first turn of each. That costs it little CPU.
const TURN_TIME: Duration = Duration::from_millis(1);
/// No unauthenticated client waits longer for its turn, so that the longest request of an earlier version's client ends
/// in time.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// When the next turn of an unauthenticated client is free.
#[derive(Default)]
pub(super) struct UnauthenticatedPace(Option<Instant>);

impl UnauthenticatedPace {
    /// When an unauthenticated client that has brought this many bytes may go on.
    pub(super) fn next_turn(&mut self, brought: usize, now: Instant) -> Instant {
        let at = self.0.map_or(now, |free| free.clamp(now, now + PAUSE_MAX));
        let turns = u32::try_from(brought / TURN_BYTES).unwrap_or(u32::MAX);
        self.0 = Some(at + TURN_TIME.saturating_mul(turns).min(PAUSE_MAX));
        at
    }
}

/// A connection that is read slowly, and can be ended, while its caller is unauthenticated.
pub(super) struct ConnectionStream {
    stream: WireStream,
    /// What was read from it already.
    begun: Bytes,
    connection: Arc<Connection>,
    end: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Ends it also if its caller is known.
    refused: Option<Pin<Box<WaitForCancellationFutureOwned>>>,
    /// Bytes since the last turn of other tasks.
    brought: usize,
    /// Until its next turn.
    pause: Option<Pin<Box<Sleep>>>,
}

/// What each request of a connection knows of it.
#[derive(Clone)]
pub(super) struct ConnectionInfo {
    pub(super) tcp: TcpConnectInfo,
    pub(super) connection: Arc<Connection>,
}

impl Admission {
    /// A new connection, and what ends it.
    pub(super) fn connection(&self, tolerated: Option<Tolerated>) -> (Arc<Connection>, CancellationToken) {
        let (number, end) = self.0.book.lock().enter();
        let (known, sender) = (OnceLock::new(), Mutex::default());
        (Arc::new(Connection { admission: self.0.clone(), number, known, sender, tolerated }), end)
    }
}

impl ConnectionStream {
    pub(super) fn new(
        stream: WireStream,
        begun: Bytes,
        (connection, end): (Arc<Connection>, CancellationToken),
    ) -> ConnectionStream {
        let refused = connection.tolerated.as_ref().map(|tolerated| Box::pin(tolerated.end().cancelled_owned()));
        ConnectionStream {
            stream,
            begun,
            connection,
            end: Box::pin(end.cancelled_owned()),
            refused,
            brought: 0,
            pause: None,
        }
    }

    /// Returns an error when this unauthenticated client has taken too long, or another one needs its place,
    /// or when plain text is no longer allowed.
    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let is_refused = self.refused.as_mut().is_some_and(|refused| refused.as_mut().poll(cx).is_ready());
        if is_refused || (!self.connection.is_known() && self.end.as_mut().poll(cx).is_ready()) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(())
    }

    /// Ready when the server may read more from an unauthenticated client.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.brought >= TURN_BYTES {
            let at = self.connection.admission.pace.lock().next_turn(std::mem::take(&mut self.brought), Instant::now());
            self.pause = Some(Box::pin(sleep_until(at)));
            cx.waker().wake_by_ref(); // what has come may show a credential: then nothing waits
            return Poll::Pending;
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        Poll::Ready(())
    }
}

impl Connected for ConnectionStream {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        ConnectionInfo { tcp: self.stream.connect_info(), connection: self.connection.clone() }
    }
}

impl AsyncRead for ConnectionStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let own = self.get_mut();
        own.check(cx)?;
        if own.begun.has_remaining() {
            let here = own.begun.len().min(buf.remaining());
            buf.put_slice(&own.begun.split_to(here));
            return Poll::Ready(Ok(()));
        }
        if !own.connection.is_known() {
            ready!(own.poll_turn(cx));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut own.stream).poll_read(cx, buf);
        own.brought = own.brought.saturating_add(buf.filled().len() - before);
        read
    }
}

impl AsyncWrite for ConnectionStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let own = self.get_mut();
        own.check(cx)?; // a caller that does not read its replies holds up reading, too
        Pin::new(&mut own.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let own = self.get_mut();
        own.check(cx)?;
        Pin::new(&mut own.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let own = self.get_mut();
        own.check(cx)?;
        Pin::new(&mut own.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
