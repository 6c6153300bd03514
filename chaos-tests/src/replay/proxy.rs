//! A TCP gate in front of a server. It lets everything through, plays an overloaded S3 server, replies to some requests
//! itself, or holds back what clients send and releases it later, also when the client has died meanwhile.

use anyhow::Result;
use parking_lot::{Condvar, Mutex};
use std::{
    collections::BTreeSet,
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    time::Duration,
};

/// How long the server may execute what a dead client has sent, before its connection is cut.
const LATE_MAX: Duration = Duration::from_secs(60);

/// What the gate does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateMode {
    /// Everything goes through.
    Open,
    /// Connections of the open gate are cut; every HTTP request gets 503 SlowDown.
    Unavailable,
    /// What clients send waits here until the mode changes.
    Hold,
    /// Each 64 KiB that a client sends take this long.
    Slow(Duration),
    /// Each HTTP request reaches the server this much later.
    Late(Duration),
    /// Every second HTTP request gets 503 SlowDown, on connections that stay; the others go through.
    Half,
    /// The server executes everything. Its response is spoiled, unless the same request was sent before.
    Spoils(Spoil),
    /// A PUT whose head lacks this text is refused with this status and error code, as by a bucket's policy.
    Demands(&'static str, u16, &'static str),
}

/// What happens to a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spoil {
    /// The connection ends instead of delivering the response to a PUT.
    LostPut,
    /// The response to a GET has a flipped bit in its body.
    FlippedGet,
    /// The connection ends within the body of the response to a GET.
    CutGet,
}

impl Spoil {
    /// The method of the requests that it hits, and the offset in their responses. No head is so long.
    fn aim(self) -> (&'static str, usize) {
        if self == Spoil::LostPut { ("put ", 0) } else { ("get ", 2048) }
    }
}

/// What happens to the next response on a connection, and after how many more bytes.
type NextSpoil = Mutex<Option<(Spoil, usize)>>;

/// How far a connection is in its HTTP requests, which follow one another.
#[derive(Default)]
struct Requests {
    /// Bytes of a head that is not complete yet.
    head: Vec<u8>,
    /// Bytes of the body that are to come.
    body: usize,
}

impl Requests {
    /// Whether the next byte begins a request.
    fn is_between(&self) -> bool {
        self.head.is_empty() && self.body == 0
    }
    /// Takes note of bytes that the client has sent.
    fn pass(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let rest = self.body.min(bytes.len());
            (self.body, bytes) = (self.body - rest, &bytes[rest..]);
            let before = self.head.len();
            self.head.extend_from_slice(bytes);
            let Some(end) = self.head.windows(4).position(|w| w == END) else { return };
            self.body = length(&self.head[..end]);
            bytes = &bytes[end + END.len() - before..];
            self.head.clear();
        }
    }
    /// Reads the rest of a request that has begun.
    fn rest(&mut self, client: &mut impl Read, buf: &mut [u8]) -> std::io::Result<()> {
        while !self.is_between() {
            match client.read(buf)? {
                0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
                n => self.pass(&buf[..n]),
            }
        }
        Ok(())
    }
}

/// Ends the head of a request.
const END: &[u8] = b"\r\n\r\n";

/// Length of the body that follows a head.
fn length(head: &[u8]) -> usize {
    let text = String::from_utf8_lossy(head).to_ascii_lowercase();
    text.lines().find_map(|l| l.strip_prefix("content-length:")?.trim().parse().ok()).unwrap_or(0)
}

struct GateState {
    upstream: SocketAddr,
    mode: Mutex<GateMode>,
    changed: Condvar,
    ended: AtomicBool,
    refused: AtomicU64,
    held: AtomicU64,
    /// GETs and PUTs of file data that have reached the gate.
    data_requests: [AtomicU64; 2],
    /// Requests of any kind.
    requests: AtomicU64,
    replied_bytes: AtomicU64,
    /// Requests that came in [`GateMode::Half`].
    tossed: AtomicU64,
    /// What clients have sent, while that is recorded.
    tape: Mutex<Option<Vec<u8>>>,
    /// Requests that have had their spoiled response since the mode was set.
    spoiled: Mutex<BTreeSet<String>>,
    /// See [`LATE_MAX`].
    late_max: Duration,
    /// Both sockets of each connection, by the client's address.
    live: Mutex<Vec<(SocketAddr, TcpStream)>>,
}

/// A running gate; its connections are cut when it is dropped.
pub struct TcpGate {
    /// Where it listens.
    pub addr: SocketAddr,
    state: Arc<GateState>,
}

impl Drop for TcpGate {
    fn drop(&mut self) {
        self.state.ended.store(true, Ordering::SeqCst);
        self.set(GateMode::Unavailable);
        let _ = TcpStream::connect(self.addr); // wakes the listener
    }
}

impl TcpGate {
    /// In front of `upstream` (`host:port`), on any port of loopback.
    pub fn start(upstream: &str) -> Result<TcpGate> {
        TcpGate::with(upstream, LATE_MAX)
    }
    fn with(upstream: &str, late_max: Duration) -> Result<TcpGate> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let addr = listener.local_addr()?;
        let state = Arc::new(GateState {
            upstream: upstream.parse()?,
            mode: Mutex::new(GateMode::Open),
            changed: Condvar::new(),
            ended: AtomicBool::new(false),
            refused: AtomicU64::new(0),
            held: AtomicU64::new(0),
            data_requests: Default::default(),
            requests: AtomicU64::new(0),
            replied_bytes: AtomicU64::new(0),
            tossed: AtomicU64::new(0),
            spoiled: Mutex::default(),
            tape: Mutex::default(),
            late_max,
            live: Mutex::default(),
        });
        let shared = state.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if shared.ended.load(Ordering::SeqCst) {
                    return;
                }
                let shared = shared.clone();
                // An error is a connection that ended.
                std::thread::spawn(move || drop(shared.serve(client)));
            }
        });
        Ok(TcpGate { addr, state })
    }
    /// Changes the mode at once.
    pub fn set(&self, mode: GateMode) {
        *self.state.mode.lock() = mode;
        self.state.spoiled.lock().clear();
        if mode == GateMode::Unavailable {
            for (_, socket) in self.state.live.lock().drain(..) {
                let _ = socket.shutdown(Shutdown::Both); // it may be closed
            }
        }
        self.state.changed.notify_all();
    }
    /// The number of 503 responses and spoiled ones so far.
    pub fn refused(&self) -> u64 {
        self.state.refused.load(Ordering::SeqCst)
    }
    /// GETs and PUTs of file data so far, counted before any delay.
    pub fn data_requests(&self) -> [u64; 2] {
        self.state.data_requests.each_ref().map(|count| count.load(Ordering::SeqCst))
    }
    /// What clients have sent since the last call, which starts the recording.
    pub fn record(&self) -> Vec<u8> {
        self.state.tape.lock().replace(Vec::new()).unwrap_or_default()
    }
    /// Requests of any kind so far.
    pub fn requests(&self) -> u64 {
        self.state.requests.load(Ordering::SeqCst)
    }
    /// Bytes that the server has sent so far.
    pub fn replied_bytes(&self) -> u64 {
        self.state.replied_bytes.load(Ordering::SeqCst)
    }
    /// Pieces and requests held back so far.
    pub fn held(&self) -> u64 {
        self.state.held.load(Ordering::SeqCst)
    }
}

impl GateState {
    fn mode(&self) -> GateMode {
        *self.mode.lock()
    }
    fn serve(self: Arc<GateState>, client: TcpStream) -> std::io::Result<()> {
        client.set_nodelay(true)?;
        if self.mode() == GateMode::Unavailable {
            return self.refuse(client);
        }
        let server = TcpStream::connect(self.upstream)?;
        server.set_nodelay(true)?;
        let from = client.peer_addr()?;
        let both = [(from, client.try_clone()?), (from, server.try_clone()?)];
        self.live.lock().extend(both);
        if self.mode() == GateMode::Unavailable {
            // Set meanwhile, perhaps before this connection could be cut: the server would keep it all the time.
            self.live.lock().retain(|(of, _)| *of != from);
            return Ok(());
        }
        let (mut from_server, mut to_client) = (server.try_clone()?, client.try_clone()?);
        let (rest, (ended, end)) = (server.try_clone()?, mpsc::channel::<()>());
        let next = Arc::new(NextSpoil::default());
        let (gate, told) = (self.clone(), next.clone());
        let replies = std::thread::spawn(move || {
            let _ = gate.reply(&mut from_server, &mut to_client, &told); // ends with either side
            let _ = to_client.shutdown(Shutdown::Write);
            drop(ended);
        });
        let result = self.forward(client, server, &next);
        // The server may still execute what a dead client has sent, and would give up if it saw the end of the
        // connection. When it has nothing to reply to, it would wait for the next request for ever.
        if result.is_err() && end.recv_timeout(self.late_max) == Err(RecvTimeoutError::Timeout) {
            let _ = rest.shutdown(Shutdown::Both);
        }
        let _ = replies.join();
        self.live.lock().retain(|(of, _)| *of != from);
        result
    }
    /// Copies the server's responses to the client.
    fn reply(&self, server: &mut TcpStream, client: &mut TcpStream, next: &NextSpoil) -> std::io::Result<()> {
        let mut buf = vec![0; 64 << 10];
        loop {
            let n = server.read(&mut buf)?;
            if n == 0 {
                return Ok(());
            }
            self.replied_bytes.fetch_add(n as u64, Ordering::SeqCst);
            let mut next = next.lock();
            let passes = if buf[..n].starts_with(b"HTTP/1.1 100") { 0 } else { n };
            let hit = next.take_if(|(_, at)| *at < passes);
            *next = next.map(|(how, at)| (how, at - passes));
            drop(next);
            if let Some((how, at)) = hit {
                self.refused.fetch_add(1, Ordering::SeqCst);
                if how != Spoil::FlippedGet {
                    client.write_all(&buf[..at])?;
                    return client.shutdown(Shutdown::Both);
                }
                buf[at] ^= 0x10;
            }
            client.write_all(&buf[..n])?;
        }
    }
    /// Counts the request that begins with these bytes, if its key is that of an object with file data.
    fn count(&self, begin: &[u8]) {
        let text = String::from_utf8_lossy(&begin[..begin.len().min(512)]);
        let mut words = text.split([' ', '?']);
        let kind = words.next().and_then(|method| ["GET", "PUT"].iter().position(|known| *known == method));
        let path = words.next().unwrap_or_default();
        let key = path.rmatch_indices('/').nth(1).map_or("", |(at, _)| &path[at + 1..]);
        if let Some(kind) = kind.filter(|_| fusefs_types::ObjectId::parse(key).is_some()) {
            self.data_requests[kind].fetch_add(1, Ordering::SeqCst);
        }
    }
    /// What happens to the response to the request that begins with these bytes.
    fn spoil(&self, mode: GateMode, begin: &[u8]) -> Option<(Spoil, usize)> {
        let GateMode::Spoils(how) = mode else { return None };
        let ((method, at), text) = (how.aim(), String::from_utf8_lossy(begin).to_ascii_lowercase());
        let head = text.lines().take_while(|line| !line.is_empty());
        let asked: String = head.filter(|line| line.starts_with(method) || line.starts_with("range:")).collect();
        (asked.starts_with(method) && self.spoiled.lock().insert(asked)).then_some((how, at))
    }
    fn forward(&self, mut client: TcpStream, mut server: TcpStream, next: &NextSpoil) -> std::io::Result<()> {
        let (mut buf, mut requests) = (vec![0; 64 << 10], Requests::default());
        loop {
            let n = client.read(&mut buf)?;
            let begins = n > 0 && requests.is_between();
            requests.pass(&buf[..n]);
            self.tape.lock().iter_mut().for_each(|tape| tape.extend_from_slice(&buf[..n]));
            if begins {
                self.requests.fetch_add(1, Ordering::SeqCst);
                self.count(&buf[..n]);
            }
            let mut mode = self.mode.lock();
            if *mode == GateMode::Hold && n > 0 {
                self.held.fetch_add(1, Ordering::SeqCst);
                while *mode == GateMode::Hold {
                    self.changed.wait(&mut mode);
                }
            }
            let now = *mode;
            if let GateMode::Slow(pause) = now {
                self.changed.wait_for(&mut mode, pause);
            }
            if let GateMode::Late(pause) = now
                && begins
            {
                self.held.fetch_add(1, Ordering::SeqCst);
                self.changed.wait_for(&mut mode, pause);
            }
            drop(mode);
            if n == 0 {
                return server.shutdown(Shutdown::Write);
            }
            if now == GateMode::Half && begins && self.tossed.fetch_add(1, Ordering::SeqCst).is_multiple_of(2) {
                requests.rest(&mut client, &mut buf)?;
                self.slow_down(&mut client)?;
                continue;
            }
            if let GateMode::Demands(text, status, code) = now
                && begins
                && buf.starts_with(b"PUT ")
                && !String::from_utf8_lossy(&buf[..n]).contains(text)
            {
                requests.rest(&mut client, &mut buf)?;
                self.refused.fetch_add(1, Ordering::SeqCst);
                let body = format!("<Error><Code>{code}</Code></Error>");
                write!(client, "HTTP/1.1 {status} Refused\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
                continue;
            }
            if begins {
                *next.lock() = self.spoil(now, &buf[..n]);
            }
            server.write_all(&buf[..n])?;
        }
    }
    /// Plays an HTTP server that is always overloaded.
    fn refuse(&self, mut client: TcpStream) -> std::io::Result<()> {
        let (mut pending, mut buf) = (Vec::new(), vec![0; 64 << 10]);
        loop {
            let head = loop {
                if let Some(end) = pending.windows(4).position(|w| w == END) {
                    break pending.drain(..end + END.len()).collect::<Vec<u8>>();
                }
                match client.read(&mut buf)? {
                    0 => return Ok(()),
                    n => pending.extend_from_slice(&buf[..n]),
                }
            };
            let waits = String::from_utf8_lossy(&head).to_ascii_lowercase().contains("expect: 100-continue");
            let body = if waits { 0 } else { length(&head) };
            while pending.len() < body {
                match client.read(&mut buf)? {
                    0 => return Ok(()),
                    n => pending.extend_from_slice(&buf[..n]),
                }
            }
            pending.drain(..body);
            if self.mode() != GateMode::Unavailable || self.ended.load(Ordering::SeqCst) {
                return Ok(()); // the next try gets a connection to the server
            }
            self.slow_down(&mut client)?;
        }
    }
    /// Responds to a request with 503.
    fn slow_down(&self, client: &mut TcpStream) -> std::io::Result<()> {
        const BODY: &str =
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?><Error><Code>SlowDown</Code><Message>injected</Message></Error>";
        self.refused.fetch_add(1, Ordering::SeqCst);
        let reply = format!(
            "HTTP/1.1 503 Slow Down\r\nContent-Type: application/xml\r\nContent-Length: {}\r\n\r\n{BODY}",
            BODY.len()
        );
        client.write_all(reply.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only a failure takes this long.
    const NEVER: Duration = Duration::from_secs(20);

    /// The server's end of a connection through a new gate. The client has sent a request and reset the connection: it
    /// has closed it without reading what had arrived.
    fn after_a_reset(late_max: Duration) -> (TcpGate, TcpStream) {
        let upstream = TcpListener::bind("127.0.0.1:0").unwrap();
        let gate = TcpGate::with(&upstream.local_addr().unwrap().to_string(), late_max).unwrap();
        let mut client = TcpStream::connect(gate.addr).unwrap();
        client.write_all(b"request").unwrap();
        let (mut server, _) = upstream.accept().unwrap();
        server.read_exact(&mut [0; 7]).unwrap();
        server.write_all(b"?").unwrap();
        client.peek(&mut [0]).unwrap();
        (gate, server)
    }

    #[test]
    fn a_reset_connection_ends_at_the_server_too() {
        let (_gate, mut server) = after_a_reset(Duration::from_millis(1));
        server.set_read_timeout(Some(NEVER)).unwrap();
        assert_eq!(server.read(&mut [0]).unwrap(), 0);
    }

    #[test]
    fn the_server_may_finish_what_a_dead_client_has_sent() {
        let (_gate, mut server) = after_a_reset(LATE_MAX);
        server.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        assert!(server.read(&mut [0]).is_err(), "the server sees the end of the connection while it works");
        server.write_all(b"done").unwrap();
        server.set_read_timeout(Some(NEVER)).unwrap();
        assert_eq!(server.read(&mut [0]).unwrap(), 0, "its answer ends it");
    }

    #[test]
    fn requests_are_told_apart_however_they_are_cut() {
        let all = b"PUT /a HTTP/1.1\r\ncontent-length: 6\r\n\r\nab\r\n\r\nGET /b HTTP/1.1\r\n\r\n\
                    PUT /c HTTP/1.1\r\nContent-Length: 1\r\n\r\nx";
        for size in 1..all.len() {
            let (mut requests, mut rest) = (Requests::default(), &all[..]);
            for (length, between) in [(43, false), (1, true), (18, false), (1, true), (38, false), (1, true)] {
                let (part, others) = rest.split_at(length);
                part.chunks(size).for_each(|piece| requests.pass(piece));
                assert_eq!(requests.is_between(), between, "pieces of {size}, {} bytes left", others.len());
                rest = others;
            }
            assert!(rest.is_empty());
        }
    }
}
