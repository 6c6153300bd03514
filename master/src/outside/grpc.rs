//! [`Outside`] over gRPC: one cached channel per address.

use crate::outside::{Outside, Unreachable};
use async_trait::async_trait;
use fusefs_proto::{convert, master::v1::master_client::MasterClient, metanode::v1::metanode_client::MetanodeClient};
use fusefs_types::{
    cluster::{CallKind, MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply},
    limits,
    ops::{Envelope, Refusal},
};
use fusefs_wire::Networking;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    net::{TcpStream, lookup_host},
    time::{Instant, timeout},
};
use tonic::transport::{Channel, Endpoint};

/// Limit of a TCP connect.
const CONNECT: Duration = Duration::from_secs(1);
/// Limit of a probe whether a metanode accepts connections: longer than TCP takes to send a lost first packet again.
const SHOW: Duration = Duration::from_millis(1_500);
/// How long the result of a probe is valid, for all commands to the same metanode.
const COUNTS: Duration = Duration::from_secs(1);
/// What a call may take longer than the deadline it carries.
const MARGIN: Duration = Duration::from_millis(500);
/// At most so many channels, and ways to metanodes, are cached. A full cache starts over, which is rare: addresses come
/// from the cluster's own records.
const CHANNELS_MAX: usize = 4096;

/// Channels to masters and metanodes.
#[derive(Default)]
pub struct GrpcOutside {
    channels: Mutex<HashMap<String, Channel>>,
    links: Mutex<HashMap<String, Arc<MetanodeLink>>>,
    networking: Networking,
}

/// The link to one metanode.
#[derive(Default)]
struct MetanodeLink {
    /// The metanode accepted no connection at the last probe.
    cut: AtomicBool,
    /// When the last probe ended. Locked during a probe: commands that wait for it share its result.
    looked: tokio::sync::Mutex<Option<Instant>>,
}

impl MetanodeLink {
    async fn reaches(&self, addr: &str) -> bool {
        let mut looked = self.looked.lock().await;
        if is_old(*looked) {
            self.cut.store(!accepts(addr).await, Ordering::Relaxed);
            *looked = Some(Instant::now());
        }
        !self.cut.load(Ordering::Relaxed)
    }
}

fn is_old(looked: Option<Instant>) -> bool {
    looked.is_none_or(|at| at.elapsed() >= COUNTS)
}

/// Whether the metanode accepts a connection. What fails on this side, a name service or the number of open files, says
/// nothing about the way to it.
async fn accepts(addr: &str) -> bool {
    let Ok(Ok(addresses)) = timeout(CONNECT, lookup_host(addr)).await else { return true };
    let addresses: Vec<_> = addresses.collect();
    match timeout(SHOW, TcpStream::connect(&addresses[..])).await {
        Ok(Ok(_)) => true,
        Ok(Err(e)) => !matches!(e.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable),
        Err(_) => false,
    }
}

impl GrpcOutside {
    /// For a cluster that may speak TLS.
    #[must_use]
    pub fn over(networking: Networking) -> GrpcOutside {
        GrpcOutside { networking, ..GrpcOutside::default() }
    }

    fn channel(&self, addr: &str) -> Result<Channel, Unreachable> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(addr) {
            return Ok(channel.clone());
        }
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))
            .map_err(|_| Unreachable(format!("{addr:?} is not an address")))?
            .http2_keep_alive_interval(Duration::from_secs(5))
            .keep_alive_timeout(Duration::from_secs(5));
        let channel = endpoint.connect_with_connector_lazy(self.networking.connector(CONNECT));
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        channels.insert(addr.to_owned(), channel.clone());
        Ok(channel)
    }

    fn wire(&self, addr: &str) -> Arc<MetanodeLink> {
        let mut links = self.links.lock();
        if links.len() >= CHANNELS_MAX && !links.contains_key(addr) {
            links.clear();
        }
        links.entry(addr.to_owned()).or_default().clone()
    }
}

fn wait(envelope: &Envelope) -> Duration {
    Duration::from_millis(u64::from(envelope.deadline_ms.max(1))) + MARGIN
}

fn lost(addr: &str, status: &tonic::Status) -> Unreachable {
    Unreachable(format!("{addr}: {} {}", status.code(), status.message()))
}

#[async_trait]
impl Outside for GrpcOutside {
    async fn node(
        &self,
        addr: &str,
        envelope: Envelope,
        call: NodeCall,
    ) -> Result<Result<NodeReply, Refusal>, Unreachable> {
        let mut client =
            MetanodeClient::new(self.channel(addr)?).max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX);
        let mut request = convert::proved::request(&envelope, convert::node::node_request(&envelope, &call));
        request.set_timeout(wait(&envelope));
        let response = client.node(request).await.map_err(|s| lost(addr, &s))?.into_inner();
        match convert::node::from_node_response(response) {
            Ok(reply) => Ok(reply.result),
            Err(e) => Err(Unreachable(format!("{addr} answered nonsense: {e}"))),
        }
    }

    async fn reaches(&self, addr: &str) -> bool {
        self.wire(addr).reaches(addr).await
    }

    fn is_cut(&self, addr: &str) -> bool {
        let Some(wire) = self.links.lock().get(addr).cloned() else { return false };
        let cut = wire.cut.load(Ordering::Relaxed);
        if cut && wire.looked.try_lock().is_ok_and(|looked| is_old(*looked)) {
            let addr = addr.to_owned();
            tokio::spawn(async move { wire.reaches(&addr).await });
        }
        cut
    }

    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, Unreachable> {
        let mut client =
            MasterClient::new(self.channel(addr)?).max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX);
        let mut request = convert::proved::request(&envelope, convert::master::request(&envelope, &call, 1));
        request.set_timeout(wait(&envelope));
        let long = call.is(CallKind::Long);
        let reply = convert::master::ask(&mut client, request, long).await.map_err(|s| lost(addr, &s))?;
        convert::master::from_response(reply).map_err(|e| Unreachable(format!("{addr} answered nonsense: {e}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    #[tokio::test]
    async fn orders_that_wait_for_one_metanode_share_a_look() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let (addr, outside) = (listener.local_addr().unwrap().to_string(), GrpcOutside::default());
        let looks = join_all((0..10).map(|_| outside.reaches(&addr))).await;
        assert!(looks.into_iter().all(|reached| reached) && !outside.is_cut(&addr));
        listener.accept().unwrap();
        listener.set_nonblocking(true).unwrap();
        assert!(listener.accept().is_err(), "there was another connection");
    }

    #[tokio::test]
    async fn what_fails_on_this_side_is_no_cut_wire() {
        let outside = GrpcOutside::default();
        // Bound and never listened on: no other process gets the port while we try.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let refused = socket.local_addr().unwrap().to_string();
        assert!(!outside.reaches(&refused).await && outside.is_cut(&refused));
        // A link-local address without its interface: no packet leaves this machine.
        let local = "[fe80::1]:1";
        assert!(outside.reaches(local).await && !outside.is_cut(local));
    }
}
