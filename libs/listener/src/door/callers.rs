//! Callers that do without HTTP (`fusefs_wire::calls`). They first say who they are, and only mounts and servers may go
//! on. All others are sent away: what strangers may ask is answered over HTTP.

use super::{
    DoorState, Guest,
    book::CredentialOwner,
    load::{RequestLoad, room},
    owner,
};
use crate::peer_auth::admits;
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_proto::{calls, common::v1 as pb, convert::common::from_envelope, raft::v1::Hello};
use fusefs_types::panics::Contained;
use fusefs_types::{FsError, limits};
use fusefs_wire::{
    WireStream,
    calls::{Answerer, Answering, Answers, CallRefusal, Message},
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

/// What a port answers without HTTP.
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
    fn accept(&self, hello: &Hello) -> Result<Box<dyn Answers<Load = ()>>, &'static str>;
}

/// Operations of mounts.
#[async_trait]
pub trait Operations: Send + Sync + 'static {
    /// Answers a request, whose kind is one of [`fusefs_proto::calls`]. Its own envelope says who may do what.
    async fn answer(&self, kind: u8, request: Bytes) -> Message;
}

/// The connections of such callers.
#[derive(Clone)]
pub(super) struct Callers {
    services: CallServices,
    tasks: TaskTracker,
    /// They take no more calls, and end when those under way have their answers.
    stop: CancellationToken,
    /// They end now.
    cut: CancellationToken,
}

/// Why a caller may not go on, and the same in words.
type Refused = (CallRefusal, &'static str);

impl Callers {
    /// All connections are cut when `cut` is cancelled.
    pub(super) fn new(services: CallServices, cut: CancellationToken) -> Callers {
        Callers { services, tasks: TaskTracker::new(), stop: CancellationToken::new(), cut }
    }

    /// Takes a connection behind its first bytes. `end`: what ends it while its caller is a stranger.
    pub(super) fn take(&self, stream: WireStream, guest: Arc<Guest>, end: CancellationToken) {
        let own = self.clone();
        self.tasks.spawn(async move {
            tokio::select! {
                biased;
                () = own.cut.cancelled() => {}
                () = own.meet(stream, guest, end) => {}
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

    async fn meet(&self, stream: WireStream, guest: Arc<Guest>, end: CancellationToken) {
        let from = stream.connect_info().remote_addr();
        let met = tokio::select! {
            biased;
            () = end.cancelled(), if !guest.is_known() => return,
            () = self.stop.cancelled() => return,
            met = Answerer::meet(stream) => met,
        };
        let Ok((answerer, greeting)) = met else { return };
        match greeting.kind {
            calls::CLIENT => {
                let answers = self.client(&guest, greeting.payload);
                self.serve(answerer, answers).await;
            }
            calls::PEER => {
                let answers = self.peer(&guest, greeting.payload, from);
                self.serve(answerer, answers).await;
            }
            _ => answerer.refuse(CallRefusal::Unknown, "this server does not know such connections").await,
        }
    }

    async fn serve<A: Answers>(&self, answerer: Answerer, answers: Result<A, Refused>) {
        match answers {
            Ok(answers) => answerer.serve(answers, limits::GRPC_MESSAGE_BYTES_MAX, self.stop.cancelled()).await,
            Err((why, text)) => answerer.refuse(why, text).await,
        }
    }

    /// What answers a mount. It has shown a credential that is good now; each request shows its own.
    fn client(&self, guest: &Guest, greeting: Bytes) -> Result<ClientCalls, Refused> {
        let Some(operations) = self.services.operations.clone() else {
            return Err((CallRefusal::Unwanted, "this server has no operations for mounts"));
        };
        let envelope = calls::read::<pb::Envelope>(greeting).and_then(|envelope| from_envelope(Some(envelope)));
        let envelope = envelope.map_err(|_| (CallRefusal::Unreadable, "the handshake cannot be read"))?;
        let owner = owner(&guest.door.tokens, &envelope)
            .filter(|owner| matches!(owner, CredentialOwner::Cluster | CredentialOwner::Session(_)))
            .ok_or((CallRefusal::Stranger, FsError::Unauthenticated.text()))?;
        known(guest, owner)?;
        let owner = Some(owner).filter(|owner| *owner != CredentialOwner::Cluster);
        Ok(ClientCalls::new(guest.door.clone(), owner, operations))
    }

    /// What answers another server that speaks raft.
    fn peer(&self, guest: &Guest, greeting: Bytes, from: Option<SocketAddr>) -> Result<PeerCalls, Refused> {
        let hello = calls::read::<Hello>(greeting);
        let hello = hello.map_err(|_| (CallRefusal::Unreadable, "the handshake cannot be read"))?;
        if !admits(&guest.door.tokens, &hello.credential, from) {
            return Err((CallRefusal::Stranger, FsError::Unauthenticated.text()));
        }
        known(guest, CredentialOwner::Cluster)?;
        let peers = self.services.peers.get().ok_or((CallRefusal::Ending, "this node is starting"))?;
        peers.accept(&hello).map(PeerCalls).map_err(|why| (CallRefusal::Unwanted, why))
    }
}

/// Takes note of whose connection it is.
fn known(guest: &Guest, owner: CredentialOwner) -> Result<(), Refused> {
    guest.shows(owner);
    if guest.is_known() { Ok(()) } else { Err((CallRefusal::Busy, "there are too many connections")) }
}

/// Calls of another server.
struct PeerCalls(Box<dyn Answers<Load = ()>>);

impl Answers for PeerCalls {
    type Load = ();

    fn admit(&self, bytes: usize) -> Result<(), CallRefusal> {
        self.0.admit(bytes)
    }

    fn answer(&self, kind: u8, request: Bytes, (): ()) -> Answering<()> {
        self.0.answer(kind, request, ())
    }
}

/// Calls of a mount.
pub(super) struct ClientCalls {
    door: Arc<DoorState>,
    /// Whose share of memory they take. None = a server's, which has no limit.
    owner: Option<CredentialOwner>,
    operations: Arc<dyn Operations>,
    turns: Arc<Semaphore>,
}

impl ClientCalls {
    pub(super) fn new(door: Arc<DoorState>, owner: Option<CredentialOwner>, operations: Arc<dyn Operations>) -> Self {
        ClientCalls { door, owner, operations, turns: Arc::new(Semaphore::new(GREEDY_TURNS)) }
    }
}

impl Answers for ClientCalls {
    type Load = Option<Arc<RequestLoad>>;

    fn admit(&self, bytes: usize) -> Result<Self::Load, CallRefusal> {
        let Some(owner) = self.owner else { return Ok(None) };
        let load = RequestLoad::begin(&self.door, owner).filter(|load| load.take(room(bytes)));
        load.map(Some).ok_or(CallRefusal::Busy)
    }

    /// Each operation has a task of its own, as over HTTP: it may read a large directory or a cold disk, which holds up
    /// no other one. It ends with the connection.
    fn answer(&self, kind: u8, request: Bytes, load: Self::Load) -> Answering<Self::Load> {
        let operations = Arc::clone(&self.operations);
        let turns = load.as_ref().is_some_and(|load| load.is_greedy).then(|| self.turns.clone());
        Box::pin(async move {
            if let Some(turns) = turns {
                // The turn ends before the operation begins, which may wait for long. The semaphore is never closed.
                let _turn = turns.acquire().await;
                tokio::task::yield_now().await;
            }
            let answering = tokio::spawn(async move { Contained(operations.answer(kind, request)).await.ok() });
            let answer = AbortOnDropHandle::new(answering).await.ok().flatten();
            let answer = answer.unwrap_or_else(|| Message::refusal(CallRefusal::Failed));
            let fits = load.as_ref().is_none_or(|load| load.take(room(answer.length())));
            (if fits { answer } else { Message::refusal(CallRefusal::Busy) }, load)
        })
    }
}
