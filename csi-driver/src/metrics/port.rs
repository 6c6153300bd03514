//! The port of the metrics. It speaks TLS too, with a certificate that the process makes for itself:
//! the key of the servers has no business on each node.

use axum::serve::Listener;
use fusefs_wire::{Networking, Opening, WireStream};
use std::{
    future::pending,
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    time::{Instant, Sleep, sleep_until, timeout},
};

/// Connections at a time; the next ones wait.
const CONNECTIONS_MAX: usize = 64;
/// A connection lives so long, whatever its caller does. Prometheus asks every 10, 15, 30 or 60 s: so it hardly ever
/// asks just when its connection ends.
const CONNECTION_MAX: Duration = Duration::from_secs(25);
/// How long a caller may take for its first byte.
const FIRST_BYTE_MAX: Duration = Duration::from_secs(5);
/// Pause when no connection can be taken: mostly for want of descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// A connection that has begun, and who made it.
type Begun = (Placed<WireStream>, SocketAddr);

/// A connection in one of the places, until it ends or its time is over.
pub(super) struct Placed<S> {
    stream: S,
    end: Pin<Box<Sleep>>,
    _place: OwnedSemaphorePermit,
}

impl<S> Placed<S> {
    fn new(stream: S, place: OwnedSemaphorePermit) -> Placed<S> {
        Placed { stream, end: Box::pin(sleep_until(Instant::now() + CONNECTION_MAX)), _place: place }
    }

    /// The stream, as long as it has time. Wakes the task when that is over.
    fn in_time(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut S>>
    where
        S: Unpin,
    {
        if self.end.as_mut().poll(cx).is_ready() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Placed<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.in_time(cx)?.poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Placed<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.in_time(cx)?.poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.in_time(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.in_time(cx)?.poll_shutdown(cx)
    }
}

/// A port that accepts connections the way its cluster's links do. Callers that are slow to begin hold up no others.
pub(super) struct MetricsPort {
    begun: mpsc::Receiver<Begun>,
    addr: SocketAddr,
}

impl MetricsPort {
    pub(super) fn new(listener: TcpListener, networking: Networking) -> io::Result<MetricsPort> {
        let addr = listener.local_addr()?;
        let (out, begun) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                () = out.closed() => {}
                () = take(&listener, &networking, &out) => {}
            }
        });
        Ok(MetricsPort { begun, addr })
    }
}

impl Listener for MetricsPort {
    type Io = Placed<WireStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> Begun {
        match self.begun.recv().await {
            Some(begun) => begun,
            None => pending().await, // only when the runtime ends
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }
}

async fn take(listener: &TcpListener, networking: &Networking, out: &mpsc::Sender<Begun>) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(place) = places.clone().acquire_owned().await {
        match listener.accept().await {
            Ok((tcp, from)) => {
                let (networking, out) = (networking.clone(), out.clone());
                tokio::spawn(async move {
                    if let Some(stream) = begin(tcp, &networking).await {
                        let _ = out.send((Placed::new(stream, place), from)).await; // the port may be closed by now
                    }
                });
            }
            Err(error) => {
                tracing::debug!(%error, "the port of the metrics takes no connection");
                sleep_until(Instant::now() + PAUSE).await;
            }
        }
    }
}

async fn begin(tcp: TcpStream, networking: &Networking) -> Option<WireStream> {
    let mut head = [0; Opening::BYTES];
    let read = timeout(FIRST_BYTE_MAX, tcp.peek(&mut head)).await.ok()?.ok()?;
    networking.accept(tcp, Opening::of(&head[..read]).unwrap_or(Opening::Plain)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_in_time_although_its_caller_goes_on() {
        let places = Arc::new(Semaphore::new(1));
        let (mut caller, stream) = duplex(1);
        let mut placed = Placed::new(stream, places.clone().try_acquire_owned().unwrap());
        let (begun, mut byte) = (Instant::now(), [0]);
        let why = loop {
            caller.write_all(b"x").await.unwrap();
            if let Err(e) = placed.read_exact(&mut byte).await {
                break e.kind();
            }
            sleep_until(Instant::now() + Duration::from_secs(1)).await;
            assert!(begun.elapsed() <= CONNECTION_MAX, "it goes on");
        };
        assert_eq!((why, begun.elapsed()), (io::ErrorKind::TimedOut, CONNECTION_MAX));
        assert_eq!(placed.write_all(b"late").await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        drop(placed);
        assert_eq!(places.available_permits(), 1);
    }

    #[tokio::test]
    async fn connections_keep_their_places_until_they_end() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut port = MetricsPort::new(listener, Networking::default()).unwrap();
        let addr = port.local_addr().unwrap();
        let call = async || {
            let mut caller = TcpStream::connect(addr).await.unwrap();
            caller.write_all(b"GET").await.unwrap();
            caller
        };
        let (mut callers, mut taken) = (Vec::new(), Vec::new());
        for _ in 0..CONNECTIONS_MAX {
            callers.push(call().await);
            taken.push(port.accept().await);
        }
        callers.push(call().await);
        assert!(timeout(Duration::from_millis(200), port.accept()).await.is_err(), "one more than there are places");
        taken.pop();
        assert!(timeout(Duration::from_secs(10), port.accept()).await.is_ok(), "a place is free");
    }
}
