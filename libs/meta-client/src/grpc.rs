//! [`Transport`] over gRPC: one HTTP/2 connection per address, made on first use and again when it breaks. Operations
//! of a mount mostly have a connection of their own, without HTTP (`callers`).

use crate::{
    callers::{self, Callers},
    transport::{CallError, EventStream, MapStream, Transport},
};
use async_trait::async_trait;
use fusefs_proto::{
    convert::{
        master as master_convert, node as node_convert, ops, proved, stream as stream_convert, txn,
        write_behind as write_behind_convert,
    },
    framed,
    master::v1::{MasterResponse, master_client::MasterClient},
    metanode::v1::metanode_client::MetanodeClient,
};
use fusefs_types::{
    Cause, FsError, Ino, PartitionId, VolumeId,
    cluster::{CallKind, MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply},
    limits,
    ops::{Envelope, Read, ReadReply, Reply, Write, WriteReply},
    stream::ClientEvent,
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use fusefs_wire::{HttpGet, MissingCa, Networking, OtherToken, TlsFault, TlsFaultKind, http_get};
use futures::StreamExt;
use parking_lot::RwLock;
use prost::Message;
use std::{collections::BTreeMap, error::Error, time::Duration};
use tokio::{net::TcpStream, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint},
};

/// A server on the same network accepts within this time or not at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Upper bound of a health probe. Callers apply their own, shorter limit.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection that is silent for so long is probed.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// It is given up when the probe gets no reply for so long.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for the connection of relayed uploads, whose probes wait behind megabytes.
const UPLOADS_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Events queued towards a metanode.
const EVENTS_QUEUE: usize = 64;
/// Flow-control windows: a full message never waits for a window update.
const STREAM_WINDOW: u32 = limits::GRPC_MESSAGE_BYTES_MAX as u32;
const CONNECTION_WINDOW: u32 = 2 * STREAM_WINDOW;

/// At most so many addresses have a connection. A full pool starts over, which is rare: servers seldom move.
const POOL_MAX: usize = 1024;

/// The clients of one address.
#[derive(Clone)]
struct Clients {
    metanode: MetanodeClient<Channel>,
    master: MasterClient<Channel>,
    /// It has a connection of its own, which only the first upload opens, so that no operation waits behind them.
    uploads: MetanodeClient<Channel>,
}

/// The production transport. Cheap calls: no task of its own stands between caller and connection.
pub struct GrpcTransport {
    pool: RwLock<BTreeMap<String, Clients>>,
    /// None: gRPC carries everything.
    callers: Option<Callers>,
    networking: Networking,
    /// The masters' addresses, as a reply named them last.
    masters: RwLock<Vec<String>>,
}

impl Default for GrpcTransport {
    fn default() -> GrpcTransport {
        GrpcTransport::new()
    }
}

impl GrpcTransport {
    /// A transport without connections, which will be in plain text.
    pub fn new() -> GrpcTransport {
        GrpcTransport::over(Networking::default())
    }

    /// The same for a cluster that may speak TLS.
    pub fn over(networking: Networking) -> GrpcTransport {
        GrpcTransport { callers: Some(Callers::default()), ..GrpcTransport::of_server(networking) }
    }

    /// For a server, which passes on operations of many mounts: gRPC shows the credential of each one. A connection
    /// without HTTP belongs to the mount that its handshake named.
    pub fn of_server(networking: Networking) -> GrpcTransport {
        GrpcTransport { pool: RwLock::default(), callers: None, networking, masters: RwLock::default() }
    }

    /// Sends an operation without HTTP. None: gRPC is to carry it, and it surely was not executed yet.
    async fn ask<Q: Message, A: Message + Default>(
        &self,
        addr: &str,
        envelope: &Envelope,
        kind: u8,
        request: impl FnOnce() -> Q + Send,
    ) -> Option<Result<A, CallError>> {
        let caller = self.callers.as_ref()?.to(addr, envelope, &self.networking)?;
        let request = callers::message(kind, &request());
        match caller.call(request).await {
            Ok(reply) => Some(framed::read(reply).map_err(|_| CallError::lost("an answer that cannot be read"))),
            Err(fault) => callers::failed(fault).map(Err),
        }
    }

    /// Takes the addresses of the masters from a reply that names them.
    fn learn_masters(&self, reply: &MasterResponse) {
        let named = master_convert::masters_named(reply);
        if !named.is_empty() && *self.masters.read() != named {
            *self.masters.write() = named;
        }
    }

    fn clients(&self, addr: &str) -> Result<Clients, CallError> {
        if let Some(clients) = self.pool.read().get(addr) {
            return Ok(clients.clone());
        }
        let made = connect(addr, &self.networking)?;
        let mut pool = self.pool.write();
        if pool.len() >= POOL_MAX && !pool.contains_key(addr) {
            pool.clear(); // calls under way keep theirs
        }
        Ok(pool.entry(addr.to_owned()).or_insert(made).clone())
    }
}

/// Requests `/healthz`: the server has a thread that serves only that, however busy it is.
async fn shows_itself(addr: &str) -> bool {
    // A name service that is away says nothing about the way to the server.
    let Ok(Ok(addresses)) = tokio::time::timeout(CONNECT_TIMEOUT, tokio::net::lookup_host(addr)).await else {
        return true;
    };
    let stream = match TcpStream::connect(&addresses.collect::<Vec<_>>()[..]).await {
        Ok(stream) => stream,
        // Nor does a fault of this machine, such as too many open files.
        Err(e) => return !nobody_there(&e),
    };
    let get = HttpGet { host: addr, path: "/healthz", bearer: None, body_bytes_max: 4096, time_max: HEALTH_TIMEOUT };
    http_get(stream, get).await.is_ok_and(|response| response.status() == 200)
}

fn connect(addr: &str, networking: &Networking) -> Result<Clients, CallError> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|e| CallError {
            error: FsError::Invalid,
            unsent: true,
            reason: format!("{addr:?}: {e}"),
            cause: None,
        })?
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    let channel = endpoint.connect_with_connector_lazy(networking.connector(CONNECT_TIMEOUT));
    let uploads = endpoint.keep_alive_timeout(UPLOADS_KEEPALIVE_TIMEOUT).keep_alive_while_idle(false);
    let uploads = uploads.connect_with_connector_lazy(networking.connector(CONNECT_TIMEOUT));
    let max = limits::GRPC_MESSAGE_BYTES_MAX;
    Ok(Clients {
        uploads: MetanodeClient::new(uploads).max_encoding_message_size(max),
        metanode: MetanodeClient::new(channel.clone()).max_decoding_message_size(max).max_encoding_message_size(max),
        master: MasterClient::new(channel).max_decoding_message_size(max).max_encoding_message_size(max),
    })
}

/// Innermost cause, which is what users understand ("Connection refused (os error 111)").
fn reason(status: &Status) -> String {
    let mut text = if status.message().is_empty() { status.code().to_string() } else { status.message().to_owned() };
    let mut source = status.source();
    while let Some(e) = source {
        text = e.to_string();
        source = e.source();
    }
    text
}

fn cause(status: &Status) -> Option<Cause> {
    if status.code() == Code::InvalidArgument && status.message() == fusefs_proto::convert::cause::UNKNOWN_REQUEST {
        return Some(Cause::UnknownRequest);
    }
    std::iter::successors(status.source(), |&error| error.source()).find_map(|error| match error.downcast_ref() {
        Some(TlsFault { kind: TlsFaultKind::Expired, .. }) => Some(Cause::ExpiredCertificate),
        Some(_) => Some(Cause::Certificate),
        None => (error.is::<MissingCa>() || error.is::<OtherToken>()).then_some(Cause::Certificate),
    })
}

/// Whether a connection failed because of the other side or the way there.
fn nobody_there(e: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable};
    matches!(e.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable)
}

/// True when the failure is one of making the connection.
fn unsent(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(e) = source {
        // hyper-util's connect errors carry no public type through tonic; their kinds do.
        if let Some(io) = e.downcast_ref::<std::io::Error>() {
            return nobody_there(io);
        }
        source = e.source();
    }
    false
}

/// A process that has never been able to verify a server has no reason to try again.
fn unverified(status: &Status) -> Option<MasterRefusal> {
    std::iter::successors(status.source(), |&error| error.source()).find_map(|error| {
        let cause = match (error.downcast_ref(), error.downcast_ref()) {
            (Some(MissingCa { is_new: false }), _) => Some(Cause::Certificate),
            (_, Some(OtherToken { is_new: false, .. })) => None,
            _ => return None,
        };
        Some(MasterRefusal { error: FsError::Unauthenticated, message: error.to_string(), leader: None, cause })
    })
}

fn failed(status: Status) -> CallError {
    let error = match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => FsError::Unauthenticated,
        Code::Unimplemented => FsError::UpgradeNeeded,
        Code::OutOfRange => FsError::TooBig,
        _ => FsError::Unavailable,
    };
    CallError { error, unsent: unsent(&status), reason: reason(&status), cause: cause(&status) }
}

/// The same for an operation. A metanode that has too much of this client under way is there, and leads as before.
fn op_failed(status: Status) -> CallError {
    let busy = status.code() == Code::ResourceExhausted;
    let lost = failed(status);
    if busy { CallError { error: FsError::Overloaded, ..lost } } else { lost }
}

fn undecodable(error: FsError) -> CallError {
    CallError { error, unsent: false, reason: format!("unusable answer: {error}"), cause: None }
}

#[async_trait]
impl Transport for GrpcTransport {
    async fn write(&self, addr: &str, envelope: Envelope, write: &Write) -> Result<Reply<WriteReply>, CallError> {
        let request = || ops::write_request(&envelope, write);
        if let Some(response) = self.ask(addr, &envelope, framed::WRITE, request).await {
            return ops::from_write_response(response?).map_err(undecodable);
        }
        let mut client = self.clients(addr)?.metanode;
        let reply = client.write(proved::request(&envelope, request())).await.map_err(op_failed)?;
        ops::from_write_response(reply.into_inner()).map_err(undecodable)
    }

    async fn read(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        read: &Read,
    ) -> Result<Reply<ReadReply>, CallError> {
        let request = || ops::read_request(&envelope, partition, read);
        let is_upload = matches!(read, Read::Sign { asked } if asked.upload.is_some());
        if !is_upload && let Some(response) = self.ask(addr, &envelope, framed::READ, request).await {
            return ops::from_read_response(response?).map_err(undecodable);
        }
        let mut client =
            self.clients(addr).map(|clients| if is_upload { clients.uploads } else { clients.metanode })?;
        let reply = client.read(proved::request(&envelope, request())).await.map_err(op_failed)?;
        ops::from_read_response(reply.into_inner()).map_err(undecodable)
    }

    async fn write_behind(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> Result<Reply<WriteBehindReply>, CallError> {
        let request = || write_behind_convert::request(&envelope, partition, batch, opened);
        if let Some(response) = self.ask(addr, &envelope, framed::WRITE_BEHIND, request).await {
            return write_behind_convert::from_response(response?).map_err(undecodable);
        }
        let mut client = self.clients(addr)?.metanode;
        let reply = client.answered(proved::request(&envelope, request())).await.map_err(op_failed)?;
        write_behind_convert::from_response(reply.into_inner()).map_err(undecodable)
    }

    async fn node(&self, addr: &str, envelope: Envelope, call: &NodeCall) -> Result<Reply<NodeReply>, CallError> {
        let mut client = self.clients(addr)?.metanode;
        let request = proved::request(&envelope, node_convert::node_request(&envelope, call));
        let reply = client.node(request).await.map_err(failed)?;
        node_convert::from_node_response(reply.into_inner()).map_err(undecodable)
    }

    async fn peer(&self, addr: &str, envelope: Envelope, message: &TxnMessage) -> Result<Reply<PartReply>, CallError> {
        let mut client = self.clients(addr)?.metanode;
        let request = proved::request(&envelope, txn::peer_request(&envelope, message));
        let reply = client.peer(request).await.map_err(failed)?;
        txn::from_peer_response(reply.into_inner()).map_err(undecodable)
    }

    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        let mut client = self.clients(addr)?.master;
        let request = proved::request(&envelope, master_convert::request(&envelope, call, 0));
        let reply = match master_convert::ask(&mut client, request, call.is(CallKind::Long)).await {
            Ok(reply) => reply,
            Err(status) => return unverified(&status).map(Err).ok_or_else(|| failed(status)),
        };
        self.learn_masters(&reply);
        master_convert::from_response(reply).map_err(undecodable)
    }

    async fn pass_master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        let mut client = self.clients(addr)?.metanode;
        let request = proved::request(&envelope, master_convert::request(&envelope, call, 0));
        let parts = client.master(request).await.map_err(failed)?;
        let reply = master_convert::whole(parts.into_inner()).await.map_err(failed)?;
        self.learn_masters(&reply);
        master_convert::from_response(reply).map_err(undecodable)
    }

    fn masters(&self) -> Vec<String> {
        self.masters.read().clone()
    }

    async fn reaches(&self, addr: &str) -> bool {
        shows_itself(addr).await
    }

    async fn events(&self, addr: &str, envelope: Envelope) -> Result<EventStream, CallError> {
        let mut client = self.clients(addr)?.metanode;
        let (send, queue) = mpsc::channel::<ClientEvent>(EVENTS_QUEUE);
        let (passed, head) = (!envelope.relay.is_empty(), proved::request(&envelope, ()));
        let hello = ClientEvent { envelope: Some(envelope), ack: 0, body: fusefs_types::stream::ClientBody::Nothing };
        let first = futures::stream::once(std::future::ready(hello));
        let outgoing = first.chain(ReceiverStream::new(queue)).map(|e| stream_convert::client_event(&e));
        let outgoing = head.map(|()| outgoing);
        let opened = if passed { client.pass_stream(outgoing).await } else { client.stream(outgoing).await };
        let incoming = opened.map_err(failed)?.into_inner();
        let receive =
            incoming.map(|e| stream_convert::from_server_event(e.map_err(failed)?).map_err(undecodable)).boxed();
        Ok(EventStream { send, receive })
    }

    async fn watch_map(&self, addr: &str, envelope: Envelope, volume: VolumeId) -> Result<MapStream, CallError> {
        let mut client = self.clients(addr)?.master;
        let request = proved::request(&envelope, master_convert::watch_request(&envelope, volume));
        let incoming = client.watch_map(request).await.map_err(failed)?.into_inner();
        let items =
            incoming.map(|r| master_convert::from_watch_response(r.map_err(failed)?).map_err(undecodable)).boxed();
        Ok(items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn old_addresses_do_not_pile_up() {
        let transport = GrpcTransport::new();
        for n in 0..=POOL_MAX {
            transport.clients(&format!("moved-{n}:1")).map(drop).unwrap();
        }
        assert_eq!(transport.pool.read().len(), 1);
    }
}
