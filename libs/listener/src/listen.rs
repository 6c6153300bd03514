//! Connections of a server's one port.

use super::health;
use fusefs_wire::{Networking, Opening, WireStream};
use futures::{Stream, StreamExt};
use std::{
    io,
    os::fd::AsFd,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, mpsc},
    task::JoinSet,
    time::Instant,
};

/// Pause after an accept that failed: it fails again at once while the process has no file descriptor left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Such failures are logged this often.
const TELL: Duration = Duration::from_secs(10);

/// Connections on their way to the server.
const QUEUE: usize = 256;
/// Connections that may be silent at once. More wait at the kernel: so from half of them on, a silent one soon goes to
/// the server.
const SILENT_MAX: usize = 1024;
/// Connections that wait for the server. After a restart all mounts come at the same time.
const WAITING_MAX: usize = 16 << 10;
/// Connections that are in their TLS handshake at once. Others wait: unauthenticated clients can open many. After a
/// restart all mounts come at the same time.
const HANDSHAKES_MAX: usize = 1024;

/// Accepted connections, without end. A failed accept is waited out, never passed on: the port serves again when the
/// process has file descriptors again. A thread of its own accepts, and serves `GET /healthz` itself (see `health`): in
/// plain text even where `networking` takes only TLS. Dropping the stream closes the port, besides what `listener`
/// holds.
///
/// # Errors
/// No thread, or no file descriptor for it.
pub fn connections(listener: &TcpListener, networking: Networking) -> io::Result<Connections> {
    let own = std::net::TcpListener::from(listener.as_fd().try_clone_to_owned()?);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (tx, accepted) = mpsc::channel(QUEUE);
    let thread = std::thread::Builder::new().name("port".into()).spawn(move || {
        let local = tokio::task::LocalSet::new();
        local.block_on(&runtime, async move {
            match TcpListener::from_std(own) {
                Ok(own) => accept(own, tx).await,
                Err(e) => tracing::error!("the port cannot be served: {e}"),
            }
        });
    })?;
    let beat = tokio::spawn(async {
        loop {
            health::progress();
            tokio::time::sleep_until(Instant::now() + health::BEAT).await;
        }
    });
    Ok(Connections { accepted, begun: JoinSet::new(), networking, thread: Some(thread), beat })
}

/// A connection, and how it begins.
type Accepted = (std::net::TcpStream, Opening);

/// See [`connections`].
pub struct Connections {
    accepted: mpsc::Receiver<Accepted>,
    /// Connections whose handshake is under way.
    begun: JoinSet<Option<WireStream>>,
    networking: Networking,
    thread: Option<std::thread::JoinHandle<()>>,
    beat: tokio::task::JoinHandle<()>,
}

impl Connections {
    pub(crate) fn networking(&self) -> &Networking {
        &self.networking
    }
}

impl Stream for Connections {
    type Item = io::Result<WireStream>;
    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match self.begun.poll_join_next(cx) {
                Poll::Ready(Some(Ok(Some(stream)))) => return Poll::Ready(Some(Ok(stream))),
                Poll::Ready(Some(_)) => continue, // it was refused, or broke
                Poll::Pending if self.begun.len() >= HANDSHAKES_MAX => return Poll::Pending,
                Poll::Ready(None) | Poll::Pending => {}
            }
            let Some((stream, opening)) = std::task::ready!(self.accepted.poll_recv(cx)) else {
                return Poll::Ready(None);
            };
            let networking = self.networking.clone();
            self.begun.spawn(async move { networking.accept(TcpStream::from_std(stream).ok()?, opening).await });
        }
    }
}

impl Drop for Connections {
    fn drop(&mut self) {
        self.beat.abort();
        self.accepted.close();
        // The thread has nothing else to do; when it has ended, the port is free.
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn accept(listener: TcpListener, to: mpsc::Sender<Accepted>) {
    let listener = Arc::new(listener);
    let mut incoming = std::pin::pin!(accepted(move || {
        let listener = Arc::clone(&listener);
        async move {
            let (stream, _) = listener.accept().await?;
            // Small requests must not wait for more bytes; without it they are only slower.
            let _ = stream.set_nodelay(true);
            Ok(stream)
        }
    }));
    let (room, waiting) = (Arc::new(Semaphore::new(SILENT_MAX)), Arc::new(Semaphore::new(WAITING_MAX)));
    loop {
        let next = async {
            let place = Arc::clone(&room).acquire_owned().await;
            (incoming.next().await, place)
        };
        let (stream, place) = tokio::select! {
            biased;
            () = to.closed() => return,
            next = next => match next {
                (Some(Ok(stream)), Ok(place)) => (stream, place),
                _ => return,
            },
        };
        let (to, waiting) = (to.clone(), Arc::clone(&waiting));
        let crowded = room.available_permits() < SILENT_MAX / 2;
        let patience = if crowded { health::HURRY } else { health::PATIENCE };
        tokio::task::spawn_local(async move {
            let Some(opening) = health::opening(&stream, patience).await else {
                let _ = health::reply(stream).await;
                return;
            };
            drop(place); // a server that is busy must not keep `/healthz` waiting
            // Where unauthenticated clients come faster than they are examined, the last ones are refused.
            if let (Ok(stream), Ok(_waits)) = (stream.into_std(), waiting.try_acquire()) {
                let _ = to.send((stream, opening)).await;
            }
        });
    }
}

fn accepted<T, F, A>(accept: A) -> impl Stream<Item = io::Result<T>> + Send
where
    T: Send,
    F: Future<Output = io::Result<T>> + Send,
    A: Fn() -> F + Send,
{
    futures::stream::unfold((accept, None::<Instant>), |(accept, mut told)| async move {
        loop {
            let why = match accept().await {
                Ok(stream) => return Some((Ok(stream), (accept, told))),
                Err(e) => e,
            };
            if told.is_none_or(|at| at.elapsed() >= TELL) {
                tracing::warn!("connections cannot be accepted: {why}");
                told = Some(Instant::now());
            }
            tokio::time::sleep_until(Instant::now() + ACCEPT_PAUSE).await;
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// The runtime's only thread is blocked: the port's own thread serves `/healthz` all the same, and other
    /// connections wait for the server.
    /// Checks: SEMANTICS server-failures.
    #[tokio::test]
    async fn health_is_told_while_the_runtime_is_busy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let mut all = connections(&listener, Networking::default()).unwrap();
        let asked = std::thread::spawn(move || {
            use std::io::{Read, Write};
            let mut stream = std::net::TcpStream::connect(addr).unwrap();
            stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
            let mut text = String::new();
            stream.read_to_string(&mut text).unwrap();
            text
        });
        let text = asked.join().unwrap(); // blocks this runtime
        assert!(text.starts_with("HTTP/1.1 200 OK") && text.ends_with("\r\n\r\nok\n"), "{text}");

        let mut client = TcpStream::connect(addr).await.unwrap();
        client.write_all(b"GET /metrics").await.unwrap();
        let mut served = all.next().await.unwrap().unwrap();
        let mut head = [0; 12];
        served.read_exact(&mut head).await.unwrap();
        assert_eq!(&head, b"GET /metrics", "nothing was taken from it");
        drop((all, listener));
        TcpListener::bind(addr).await.expect("the port is free again");
    }

    /// Checks: SEMANTICS server-failures.
    #[tokio::test(start_paused = true)]
    async fn a_process_without_descriptors_waits_instead_of_spinning() {
        let (tries, begun) = (Arc::new(AtomicU32::new(0)), Instant::now());
        let count = Arc::clone(&tries);
        let mut all = std::pin::pin!(accepted(move || {
            count.fetch_add(1, Ordering::Relaxed);
            async move {
                let free = begun.elapsed() >= Duration::from_secs(2);
                if free { Ok(7) } else { Err(io::Error::from_raw_os_error(24)) } // EMFILE
            }
        }));
        let next = tokio::time::timeout(Duration::from_secs(10), all.next()).await;
        assert_eq!(next.expect("waits for ever").unwrap().unwrap(), 7);
        let tries = tries.load(Ordering::Relaxed);
        assert!((2..=41).contains(&tries), "{tries} accepts in two seconds");
    }
}
