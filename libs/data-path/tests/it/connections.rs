//! Connections to an S3 server that have died silently. The sockets are real, so time is real, too.

use crate::{
    rig::{F, TestClock, body},
    stores::record,
};
use bytes::Bytes;
use fusefs_data_path::{
    DataParts, DataPath, DataSettings, ObjectStore, PutMode, StoreError, WriteContext,
    object::{Timeouts, open_root},
    testing::ModelMetadata,
};
use fusefs_types::{
    SessionId,
    cluster::{StoreCredentials, StoreKind},
    ids::Incarnation,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::{Instant, sleep_until},
};

const LONG: Duration = Duration::from_secs(60);
const SILENCE: Duration = Duration::from_secs(1);
const BODY: Bytes = Bytes::from_static(b"x");

/// Responds to each request with the same body.
#[derive(Default)]
struct Server {
    /// Bytes of the body besides the first one.
    more: AtomicU64,
    /// Connections so far.
    accepted: AtomicU64,
    /// The server has forgotten this many of the first ones: they stay open, and it never responds on them.
    forgotten: AtomicU64,
    /// How long a response takes.
    pause_ms: AtomicU64,
    requests: AtomicU64,
}

impl Server {
    async fn start(timeouts: Timeouts) -> (Arc<Server>, Arc<dyn ObjectStore>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
        let endpoint = format!("http://{}", listener.local_addr().expect("address"));
        let server = Arc::new(Server::default());
        let shared = server.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let number = shared.accepted.fetch_add(1, SeqCst);
                tokio::spawn(shared.clone().serve(socket, number));
            }
        });
        let mut r = record(StoreKind::S3, &endpoint);
        (r.bucket, r.path_style) = ("b".into(), true);
        let keys = StoreCredentials { access_key: "k".into(), secret_key: "s".into(), ..StoreCredentials::default() };
        (server, open_root(&r, &keys, timeouts).expect("open"))
    }

    async fn serve(self: Arc<Self>, mut socket: TcpStream, number: u64) {
        let (mut request, mut part) = (Vec::new(), [0; 4096]);
        while let Ok(n @ 1..) = socket.read(&mut part).await {
            request.extend_from_slice(&part[..n]);
            if !is_whole(&request) {
                continue;
            }
            request.clear();
            self.requests.fetch_add(1, SeqCst);
            if number < self.forgotten.load(SeqCst) {
                continue;
            }
            sleep_until(Instant::now() + Duration::from_millis(self.pause_ms.load(SeqCst))).await;
            // The client may have gone.
            let body = text(1 + self.more.load(SeqCst) as usize);
            let reply = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _ = socket.write_all(reply.as_bytes()).await;
        }
    }
}

/// The first bytes of what the server sends.
fn text(length: usize) -> String {
    "xabcdef".repeat(length.div_ceil(7))[..length].to_owned()
}

/// Whether the head of a request has come, and as many bytes behind it as it names.
fn is_whole(request: &[u8]) -> bool {
    let Some(head) = request.windows(4).position(|w| w == b"\r\n\r\n") else { return false };
    let text = String::from_utf8_lossy(&request[..head]).to_lowercase();
    let named = text.lines().find_map(|line| line.strip_prefix("content-length:"));
    request.len() >= head + 4 + named.map_or(0, |n| n.trim().parse().expect("a length"))
}

/// No request leaves its connection in a state in which the next one cannot use it.
#[tokio::test]
async fn many_requests_share_a_few_connections() {
    const AT_ONCE: usize = 8;
    let (server, store) = Server::start(Timeouts { connect: LONG, attempt: LONG, silence: LONG }).await;
    server.more.store((1 << 20) - 1, SeqCst);
    for _ in 0..20 {
        let reads = (0..AT_ONCE).map(|_| store.get("k", Some(0..1 << 20)));
        assert!(futures::future::join_all(reads).await.iter().all(|b| b.as_ref().is_ok_and(|b| b.len() == 1 << 20)));
        store.put("k", vec![0; 1 << 18].into(), PutMode::Any).await.expect("put");
    }
    assert_eq!(server.requests.load(SeqCst), 20 * (AT_ONCE as u64 + 1));
    // While a connection is on its way back, a request may open one more.
    let opened = server.accepted.load(SeqCst);
    assert!(opened <= 4 * AT_ONCE as u64, "{opened} connections");
}

/// This server responds to each GET with the whole object.
#[tokio::test]
async fn a_store_that_ignores_ranges_gives_what_was_asked_for() {
    let (server, store) = Server::start(Timeouts { connect: LONG, attempt: LONG, silence: LONG }).await;
    server.more.store(999, SeqCst);
    for (range, length) in [(0..10, 10), (100..600, 500), (990..2_000, 10), (1_000..2_000, 0)] {
        let wanted = text(1_000)[range.start as usize..][..length].to_owned();
        assert_eq!(store.get("k", Some(range.clone())).await.expect("get"), wanted, "{range:?}");
        assert_eq!(store.get_parts("k", range.clone(), 64).await.expect("get").join(), wanted, "{range:?}");
    }
}

/// Only the first request meets a dead connection; its retry, and all others, get new ones.
async fn one_request_pays(timeouts: Timeouts, age: Duration) {
    let (server, store) = Server::start(timeouts).await;
    let first = futures::future::join_all((0..4).map(|_| store.get("k", None))).await;
    assert!(first.iter().all(|b| *b == Ok(BODY)), "{first:?}");
    sleep_until(Instant::now() + age).await;
    let mut met = false;
    for _ in 0..20 {
        server.forgotten.store(server.accepted.load(SeqCst), SeqCst);
        // A connection that was not idle yet is not met: a new one is opened, which the next round declares dead, too.
        if let Err(e) = store.get("k", None).await {
            assert!(matches!(e, StoreError::TimedOut(_)), "{e}");
            met = true;
            break;
        }
    }
    assert!(met, "no connection is ever used again");
    assert_eq!(store.get("k", None).await, Ok(BODY), "over a new connection");
}

#[tokio::test]
async fn after_a_timeout_no_old_connection_is_used() {
    let attempt = Duration::from_secs(3);
    one_request_pays(Timeouts { connect: attempt, attempt, silence: LONG }, Duration::ZERO).await;
}

#[tokio::test]
async fn a_read_on_a_dead_connection_does_not_wait_for_its_timeout() {
    let begin = Instant::now();
    one_request_pays(Timeouts { connect: LONG, attempt: LONG, silence: SILENCE }, 2 * SILENCE).await;
    assert!(begin.elapsed() < LONG / 2, "{:?}", begin.elapsed());
}

#[tokio::test]
async fn a_write_on_a_dead_connection_does_not_wait_for_its_timeout() {
    let (server, store) = Server::start(Timeouts { connect: LONG, attempt: LONG, silence: SILENCE }).await;
    let mut met = false;
    for _ in 0..20 {
        let begin = Instant::now();
        assert_eq!(store.put("k", BODY, PutMode::Any).await, Ok(()));
        assert!(begin.elapsed() < LONG / 2, "{:?}", begin.elapsed());
        met |= begin.elapsed() >= SILENCE;
        if met {
            break;
        }
        server.forgotten.store(server.accepted.load(SeqCst), SeqCst);
    }
    assert!(met, "no connection is ever used again");
}

/// The store may execute the copy that it has not responded to when the file and its object are gone.
#[tokio::test]
async fn a_write_that_was_sent_twice_is_left_to_the_sweep() {
    let (server, store) = Server::start(Timeouts { connect: LONG, attempt: LONG, silence: SILENCE }).await;
    let (metadata, clock) = (ModelMetadata::new(1), Arc::new(TestClock::default()));
    metadata.create(F);
    let parts = DataParts::new(store, metadata, clock, SessionId(1), Incarnation(1));
    let path = DataPath::open(DataParts { settings: DataSettings { staged_bytes: 0, ..parts.settings }, ..parts });
    let mut leftovers = 0;
    for _ in 0..20 {
        path.write(F, 0, body(50_000, 1).into(), WriteContext::default()).await.expect("write");
        path.fsync(F).await.expect("fsync");
        leftovers = path.shutdown(Duration::ZERO).await.leftovers;
        if leftovers > 0 {
            break;
        }
        server.forgotten.store(server.accepted.load(SeqCst), SeqCst);
    }
    assert!(leftovers > 0, "no sweep");
    assert_eq!(path.write_stats().retries.load(SeqCst), 0, "no write failed");
}

/// Each response takes longer than an old connection may be silent.
#[tokio::test]
async fn a_slow_store_is_waited_for() {
    let (server, store) = Server::start(Timeouts { connect: LONG, attempt: LONG, silence: SILENCE }).await;
    sleep_until(Instant::now() + 2 * SILENCE).await;
    server.pause_ms.store(1_500, SeqCst);
    let done = store.get("k", None).await;
    assert!(matches!(done, Err(StoreError::TimedOut(_))), "it may be the connection: {done:?}");
    for _ in 0..2 {
        assert_eq!(store.get("k", None).await, Ok(BODY), "it is the store");
    }
    assert_eq!(server.requests.load(SeqCst), 3);
}
