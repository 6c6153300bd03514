//! Admission control at a server's one port. A caller without a credential is unauthenticated: it may request what is
//! no secret, and costs the server a bounded amount of memory (PROTOCOL 50). Requests of our own processes show their
//! credential in their head, so that it is known before the body is read. Frequent requests come without HTTP
//! (`callers`): the first bytes of a connection show which kind it is.

mod book;
mod callers;
mod load;
mod origin;
mod panics;
mod stream;
mod tolerated;

pub use callers::{CallServices, Operations, Peers};

use crate::{CREDENTIAL_METADATA, Connections};
use book::{Book, CredentialOwner};
use bytes::Bytes;
use callers::Callers;
use fusefs_types::{
    auth::{ClusterTokens, PROOF_HEADER, Principal, read_proof},
    limits,
    ops::Envelope,
};
use fusefs_wire::{
    Networking, WireStream,
    framed::{Speech, speech},
};
use futures::{
    StreamExt,
    future::{BoxFuture, Either, FutureExt, ready},
};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use load::{Loads, RequestLoad};
use parking_lot::Mutex;
use std::{
    convert::Infallible,
    io,
    sync::{Arc, OnceLock},
    task::{Context, Poll},
    time::Duration,
};
use stream::{ConnectionInfo, ConnectionStream, UnauthenticatedPace};
use tokio::time::{Instant, sleep_until};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tolerated::{Tolerated, kind_of_owner, kind_of_path};
use tonic::{
    Status,
    body::Body,
    codegen::{
        Service,
        http::{HeaderMap, HeaderValue, Request, Response, header::AUTHORIZATION},
    },
    metadata::MetadataMap,
    service::Routes,
    transport::Server,
};

/// Bytes that a stream may bring before the receiver has read them, in both directions: more than an append has, which
/// must not wait for round trips.
pub const STREAM_WINDOW: u32 = 4 << 20;
/// The same for all streams of a connection.
pub const CONNECTION_WINDOW: u32 = 8 << 20;
/// A silent connection is probed this often.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// The time between two checks for unauthenticated clients that take too long (`book::PATIENCE_TICKS`).
const TICK: Duration = Duration::from_secs(1);
/// Requests and streams on a connection at a time. A metanode passes on the streams of many mounts.
const STREAMS_MAX: u32 = 16 << 10;
/// How the paths of our gRPC services begin.
const SERVICES: &str = "/fusefs.";
/// Bytes that a request may bring before it has shown a credential: the longest command.
const UNAUTHENTICATED_BYTES_MAX: usize = limits::COMMAND_BYTES_MAX + (64 << 10);

/// What all connections of a port share.
#[derive(Clone)]
pub struct Admission(Arc<AdmissionState>);

struct AdmissionState {
    tokens: ClusterTokens,
    book: Mutex<Book>,
    loads: Mutex<Loads>,
    pace: Mutex<UnauthenticatedPace>,
}

/// One connection.
struct Connection {
    admission: Arc<AdmissionState>,
    number: u64,
    known: OnceLock<CredentialOwner>,
    /// What the last request showed in its head, and who sent it.
    sender: Mutex<Option<(HeaderValue, CredentialOwner)>>,
    tolerated: Option<Tolerated>,
}

impl Connection {
    fn is_known(&self) -> bool {
        self.known.get().is_some() || self.admission.tokens.is_empty()
    }

    /// The sender of a request, if that takes room. Those of servers do not, and neither do users' over HTTP. On a
    /// metanode's connection the first request may be one that it passes on, so each request has its own sender.
    fn limited(&self, request: &Request<Body>) -> Option<CredentialOwner> {
        let first = self.known.get().copied().filter(|first| *first != CredentialOwner::Cluster)?;
        if !request.uri().path().starts_with(SERVICES) {
            return None;
        }
        let Some(proof) = request.headers().get(PROOF_HEADER) else { return Some(first) };
        let mut last = self.sender.lock();
        let same = last.as_ref().filter(|(shown, _)| shown == proof).map(|(_, sender)| *sender);
        let sender = same.unwrap_or_else(|| {
            let sender = shown(&self.admission.tokens, request.headers()).unwrap_or(first);
            *last = Some((proof.clone(), sender));
            sender
        });
        Some(sender).filter(|sender| *sender != CredentialOwner::Cluster)
    }

    fn note_plain_text(&self, kind: &'static str) {
        self.tolerated.iter().for_each(|tolerated| tolerated.note(kind));
    }

    fn shows(&self, owner: CredentialOwner) {
        let mut book = self.admission.book.lock();
        if self.known.get().is_none() && book.know(self.number, owner) {
            let _ = self.known.set(owner); // set under the lock alone
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.admission.book.lock().leave(self.number, self.known.get().copied());
    }
}

/// An unauthenticated client's request, until its reply has been sent.
struct UnauthenticatedRequest {
    admission: Arc<AdmissionState>,
    number: u64,
}

impl Drop for UnauthenticatedRequest {
    fn drop(&mut self) {
        self.admission.book.lock().replied(self.number);
    }
}

/// Whose credential it is. A mount token or an access token may be over: then the masters refuse it, in words.
fn owner(tokens: &ClusterTokens, envelope: &Envelope) -> Option<CredentialOwner> {
    let credential = &envelope.credential;
    match tokens.authenticate(envelope) {
        Ok(Principal::Cluster) => return Some(CredentialOwner::Cluster),
        Ok(Principal::Session(session, _)) => return Some(CredentialOwner::Session(session)),
        Err(_) => {}
    }
    if let Some(claim) = tokens.mount_claim(credential, 0) {
        return Some(CredentialOwner::Mount(claim.volume, claim.generation));
    }
    tokens.access_claim(credential, 0)?;
    credential.last_chunk().copied().map(CredentialOwner::Access)
}

/// Who sends a request, by its head.
fn shown(tokens: &ClusterTokens, head: &HeaderMap) -> Option<CredentialOwner> {
    if let Some(envelope) = head.get(PROOF_HEADER).and_then(|text| read_proof(text.as_bytes())) {
        return owner(tokens, &envelope);
    }
    let bearer = head.get(AUTHORIZATION).and_then(|text| text.as_bytes().strip_prefix(b"Bearer "));
    let credential = match bearer {
        Some(token) => Bytes::copy_from_slice(token.trim_ascii()),
        None if head.contains_key(CREDENTIAL_METADATA) => {
            MetadataMap::from_headers(head.clone()).get_bin(CREDENTIAL_METADATA)?.to_bytes().ok()?
        }
        None => return None,
    };
    owner(tokens, &Envelope { credential, ..Envelope::default() })
}

impl Admission {
    /// For a server that takes these tokens. Without any, its port is on loopback, and all callers are known.
    #[must_use]
    pub fn new(tokens: ClusterTokens) -> Admission {
        Admission(Arc::new(AdmissionState {
            tokens,
            book: Mutex::default(),
            loads: Mutex::default(),
            pace: Mutex::default(),
        }))
    }

    /// Serves connections until `stop` resolves, and then until they have ended. `routes` are for HTTP.
    ///
    /// # Errors
    /// Those of the transport.
    pub async fn serve(
        self,
        connections: Connections,
        routes: Routes,
        services: CallServices,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<(), tonic::transport::Error> {
        let service = Guarded(panics::Containing(routes.prepare()));
        let cut = CancellationToken::new();
        let callers = Callers::new(services, cut.clone());
        let _cut = cut.drop_guard(); // this future may be dropped
        let _ticking = AbortOnDropHandle::new(tokio::spawn(self.clone().tick()));
        let all = callers.clone();
        // A silent one keeps no other waiting.
        let networking = connections.networking().clone();
        let hear = move |stream| self.clone().hear(stream, networking.clone(), all.clone());
        let guests = connections.map(hear).buffer_unordered(usize::MAX);
        let stop = async {
            stop.await;
            callers.stop();
        };
        let served = Server::builder()
            .accept_http1(true)
            .http2_keepalive_interval(Some(KEEPALIVE))
            // Not windows that grow: on a connection that was quiet they stay at 64 KiB for half a minute.
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(STREAMS_MAX)
            .serve_with_incoming_shutdown(service, guests.filter_map(ready), stop)
            .await;
        callers.ended().await;
        served
    }

    /// Ends the connections of unauthenticated clients that take too long. Never returns.
    async fn tick(self) {
        loop {
            sleep_until(Instant::now() + TICK).await;
            self.0.book.lock().tick();
        }
    }

    /// Waits for the first bytes of a connection. None: it is not a connection for HTTP.
    async fn hear(
        self,
        stream: io::Result<WireStream>,
        networking: Networking,
        callers: Callers,
    ) -> Option<io::Result<ConnectionStream>> {
        let mut stream = match stream {
            Ok(stream) => stream,
            Err(e) => return Some(Err(e)),
        };
        let (connection, end) = self.connection(Tolerated::of(&networking, &stream));
        let first = tokio::select! {
            biased;
            () = end.cancelled(), if !connection.is_known() => return None,
            first = speech(&mut stream) => first,
        };
        match first {
            Ok(Speech::Other(begun)) => Some(Ok(ConnectionStream::new(stream, begun, (connection, end)))),
            Ok(Speech::Calls) => {
                callers.take(stream, connection, end);
                None
            }
            Err(_) => None,
        }
    }
}

/// The routes of a server, behind its admission control.
#[derive(Clone)]
struct Guarded<S>(S);

impl<S> Service<Request<Body>> for Guarded<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(ConnectionInfo { tcp, connection }) = request.extensions_mut().remove::<ConnectionInfo>() else {
            return Either::Left(self.0.call(request));
        };
        if let Some(refusal) = origin::refusal(&request, connection.admission.tokens.is_empty()) {
            return Either::Right(ready(Ok(refusal)).boxed());
        }
        request.extensions_mut().insert(tcp); // tonic looks for it there
        let plain_kind = connection.tolerated.as_ref().and_then(|_| kind_of_path(request.uri().path()));
        if !connection.is_known()
            && let Some(owner) = shown(&connection.admission.tokens, request.headers())
        {
            connection.shows(owner);
            connection.note_plain_text(plain_kind.unwrap_or(kind_of_owner(owner)));
        }
        if connection.is_known() {
            let Some(caller) = connection.limited(&request) else { return Either::Left(self.0.call(request)) };
            let Some(load) = RequestLoad::begin(&connection.admission, caller) else {
                return Either::Right(ready(Ok(load::refusal().into_http())).boxed());
            };
            let reply = self.0.call(request.map(|body| load.clone().request(body)));
            return Either::Right(reply.map(|reply| reply.map(|reply| load.reply(reply))).boxed());
        }
        let asked = UnauthenticatedRequest {
            admission: connection.admission.clone(),
            number: connection.admission.book.lock().ask(connection.number),
        };
        let reply = self.0.call(request.map(|body| bounded(body, connection.clone())));
        let held = move |reply: Response<Body>| {
            if let Some(kind) = plain_kind.filter(|_| reply.status().is_success()) {
                connection.note_plain_text(kind);
            }
            reply.map(|body| until_sent(body, asked))
        };
        Either::Right(reply.map(|reply| reply.map(held)).boxed())
    }
}

/// A body that ends with an error when it gets long and its sender is still unauthenticated.
fn bounded(body: Body, connection: Arc<Connection>) -> Body {
    let mut read = 0;
    Body::new(StreamBody::new(BodyStream::new(body).map(move |frame| {
        let frame = frame?;
        read += frame.data_ref().map_or(0, Bytes::len);
        if read > UNAUTHENTICATED_BYTES_MAX && !connection.is_known() {
            return Err(Status::unavailable("the request is too long for one that shows no credential in its head"));
        }
        Ok(frame)
    })))
}

/// A body that counts as the reply to a request until it is dropped.
fn until_sent(body: Body, asked: UnauthenticatedRequest) -> Body {
    Body::new(body.map_frame(move |frame| {
        let _ = &asked;
        frame
    }))
}

#[cfg(test)]
mod tests;
