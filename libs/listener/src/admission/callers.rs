//! Callers that do without HTTP (`fusefs_wire::framed`). They first say who they are, and only mounts and servers may
//! go on. All others are refused: what unauthenticated clients may request is served over HTTP.

use super::{
    AdmissionState, Connection,
    book::CredentialOwner,
    load::{RequestLoad, room},
    owner,
    tolerated::{Tolerated, kind_of_owner},
};
use crate::peer_auth::admits;
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_proto::{common::v1 as pb, convert::common::from_envelope, framed, raft::v1::Hello};
use fusefs_types::panics::Contained;
use fusefs_types::{FsError, limits};
use fusefs_wire::{
    WireStream,
    framed::{CallHandler, CallRefusal, Message, PendingReply, Responder},
};
use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};
use tokio::sync::Semaphore;
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};
use tonic::transport::server::Connected;

/// Operations of a connection with much under way that begin before the runtime has done its other work. So those of
/// other mounts do not queue behind thousands of them.
const GREEDY_TURNS: usize = 8;

/// What a port serves without HTTP.
#[derive(Clone, Default)]
pub struct CallServices {
    /// Raft, once its host is open.
    pub peers: Arc<OnceLock<Box<dyn Peers>>>,
    /// Operations of mounts; None: not at this port.
    pub operations: Option<Arc<dyn Operations>>,
}

/// The handler of connections from other servers.
pub trait Peers: Send + Sync + 'static {
    /// Returns the handler for the calls of one server, which has already shown the cluster token.
    ///
    /// # Errors
    /// Why the server is refused; the text is sent to it.
    fn accept(&self, hello: &Hello) -> Result<Box<dyn CallHandler<Load = ()>>, &'static str>;
}

/// Operations of mounts.
#[async_trait]
pub trait Operations: Send + Sync + 'static {
    /// Replies to a request, whose kind is one of [`fusefs_proto::framed`]. Its own envelope says who may do what.
    async fn reply(&self, kind: u8, request: Bytes) -> Message;
}

/// The connections of such callers.
#[derive(Clone)]
pub(super) struct Callers {
    services: CallServices,
    tasks: TaskTracker,
    /// They take no more calls, and end when those under way have their replies.
    stop: CancellationToken,
    /// They end now.
    cut: CancellationToken,
}

/// Why a caller may not go on, and the same in words.
type Refused = (CallRefusal, &'static str);

impl Callers {
    /// All connections are closed when `cut` is cancelled.
    pub(super) fn new(services: CallServices, cut: CancellationToken) -> Callers {
        Callers { services, tasks: TaskTracker::new(), stop: CancellationToken::new(), cut }
    }

    /// Takes a connection behind its first bytes. `end`: what ends it while its caller is unauthenticated.
    pub(super) fn take(&self, stream: WireStream, connection: Arc<Connection>, end: CancellationToken) {
        let own = self.clone();
        let refused = connection.tolerated.as_ref().map(Tolerated::end).unwrap_or_default();
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = refused.cancelled() => {}
                () = own.cut.cancelled() => {}
                () = own.meet(stream, connection, end) => {}
            }
        });
    }

    /// Takes no more calls.
    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    /// Waits until all connections have ended.
    pub(super) async fn ended(&self) {
        self.stop();
        self.tasks.close();
        self.tasks.wait().await;
    }

    async fn meet(&self, stream: WireStream, connection: Arc<Connection>, end: CancellationToken) {
        let from = stream.connect_info().remote_addr();
        let met = tokio::select! {
            biased;
            () = end.cancelled(), if !connection.is_known() => return,
            () = self.stop.cancelled() => return,
            met = Responder::meet(stream) => met,
        };
        let Ok((responder, handshake)) = met else { return };
        match handshake.kind {
            framed::CLIENT => {
                let replies = self.client(&connection, handshake.payload);
                self.serve(responder, replies).await;
            }
            framed::PEER => {
                let replies = self.peer(&connection, handshake.payload, from);
                self.serve(responder, replies).await;
            }
            _ => responder.refuse(CallRefusal::Unknown, "this server does not know such connections").await,
        }
    }

    async fn serve<A: CallHandler>(&self, responder: Responder, replies: Result<A, Refused>) {
        match replies {
            Ok(replies) => responder.serve(replies, limits::GRPC_MESSAGE_BYTES_MAX, self.stop.cancelled()).await,
            Err((why, text)) => responder.refuse(why, text).await,
        }
    }

    /// The handler for a mount. The mount has shown a credential that is good now; each request shows its own.
    fn client(&self, connection: &Connection, handshake: Bytes) -> Result<ClientCalls, Refused> {
        let Some(operations) = self.services.operations.clone() else {
            return Err((CallRefusal::Unwanted, "this server has no operations for mounts"));
        };
        let envelope = framed::read::<pb::Envelope>(handshake).and_then(|envelope| from_envelope(Some(envelope)));
        let envelope = envelope.map_err(|_| (CallRefusal::Unreadable, "the handshake cannot be read"))?;
        let owner = owner(&connection.admission.tokens, &envelope)
            .filter(|owner| matches!(owner, CredentialOwner::Cluster | CredentialOwner::Session(_)))
            .ok_or((CallRefusal::Unauthenticated, FsError::Unauthenticated.text()))?;
        known(connection, owner)?;
        let owner = Some(owner).filter(|owner| *owner != CredentialOwner::Cluster);
        Ok(ClientCalls::new(connection.admission.clone(), owner, operations))
    }

    /// The handler for another server that speaks raft.
    fn peer(&self, connection: &Connection, handshake: Bytes, from: Option<SocketAddr>) -> Result<PeerCalls, Refused> {
        let hello = framed::read::<Hello>(handshake);
        let hello = hello.map_err(|_| (CallRefusal::Unreadable, "the handshake cannot be read"))?;
        if !admits(&connection.admission.tokens, &hello.credential, from) {
            return Err((CallRefusal::Unauthenticated, FsError::Unauthenticated.text()));
        }
        known(connection, CredentialOwner::Cluster)?;
        let peers = self.services.peers.get().ok_or((CallRefusal::Ending, "this node is starting"))?;
        peers.accept(&hello).map(PeerCalls).map_err(|why| (CallRefusal::Unwanted, why))
    }
}

/// Takes note of whose connection it is.
fn known(connection: &Connection, owner: CredentialOwner) -> Result<(), Refused> {
    connection.shows(owner);
    connection.note_plain_text(kind_of_owner(owner));
    if connection.is_known() { Ok(()) } else { Err((CallRefusal::Busy, "there are too many connections")) }
}

/// Calls of another server.
struct PeerCalls(Box<dyn CallHandler<Load = ()>>);

impl CallHandler for PeerCalls {
    type Load = ();

    fn admit(&self, bytes: usize) -> Result<(), CallRefusal> {
        self.0.admit(bytes)
    }

    fn reply(&self, kind: u8, request: Bytes, (): ()) -> PendingReply<()> {
        self.0.reply(kind, request, ())
    }
}

/// Calls of a mount.
pub(super) struct ClientCalls {
    admission: Arc<AdmissionState>,
    /// Whose share of memory they take. None = a server's, which has no limit.
    owner: Option<CredentialOwner>,
    operations: Arc<dyn Operations>,
    turns: Arc<Semaphore>,
}

impl ClientCalls {
    pub(super) fn new(
        admission: Arc<AdmissionState>,
        owner: Option<CredentialOwner>,
        operations: Arc<dyn Operations>,
    ) -> Self {
        ClientCalls { admission, owner, operations, turns: Arc::new(Semaphore::new(GREEDY_TURNS)) }
    }
}

impl CallHandler for ClientCalls {
    type Load = Option<Arc<RequestLoad>>;

    fn admit(&self, bytes: usize) -> Result<Self::Load, CallRefusal> {
        let Some(owner) = self.owner else { return Ok(None) };
        let load = RequestLoad::begin(&self.admission, owner).filter(|load| load.take(room(bytes)));
        load.map(Some).ok_or(CallRefusal::Busy)
    }

    /// Each operation has a task of its own, as over HTTP: it may read a large directory or a cold disk, which holds up
    /// no other one. It ends with the connection.
    fn reply(&self, kind: u8, request: Bytes, load: Self::Load) -> PendingReply<Self::Load> {
        let operations = Arc::clone(&self.operations);
        let turns = load.as_ref().is_some_and(|load| load.is_greedy).then(|| self.turns.clone());
        Box::pin(async move {
            if let Some(turns) = turns {
                // The turn ends before the operation begins, which may wait for long. The semaphore is never closed.
                let _turn = turns.acquire().await;
                tokio::task::yield_now().await;
            }
            let replying = tokio::spawn(async move { Contained(operations.reply(kind, request)).await.ok() });
            let reply = AbortOnDropHandle::new(replying).await.ok().flatten();
            let reply = reply.unwrap_or_else(|| Message::refusal(CallRefusal::Failed));
            let fits = load.as_ref().is_none_or(|load| load.take(room(reply.length())));
            (if fits { reply } else { Message::refusal(CallRefusal::Busy) }, load)
        })
    }
}
