//! Transports in memory must not be kinder than the network, which refuses messages above the gRPC limit.

use crate::transport::{CallError, EventStream, MapStream, Transport};
use async_trait::async_trait;
use fusefs_proto::convert::{master, node, ops, stream, txn, write_behind};
use fusefs_types::{
    FsError, Ino, PartitionId, VolumeId,
    cluster::{MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply},
    limits,
    ops::{Envelope, Read, ReadReply, Reply, ReplyHead, Write, WriteReply},
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use futures::StreamExt;
use prost::Message;
use std::sync::Arc;

/// A transport for tests: refuses what [`crate::GrpcTransport`] would refuse, with the same error. Everything is
/// encoded once for that.
pub struct Strict<T: ?Sized>(pub Arc<T>);

/// Fails as gRPC does for a message above its limit.
fn fits(message: &impl Message) -> Result<(), CallError> {
    let bytes = message.encoded_len();
    if bytes <= limits::GRPC_MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let reason = format!("a message of {bytes} bytes is above the limit of {}", limits::GRPC_MESSAGE_BYTES_MAX);
    Err(CallError { error: FsError::TooBig, unsent: false, reason, cause: None })
}

/// The reply to a query, if it would pass the network.
///
/// # Errors
/// TooBig above the limit.
pub fn passes(reply: ReadReply) -> Result<ReadReply, FsError> {
    let reply = Reply { head: ReplyHead::default(), result: Ok(reply) };
    fits(&ops::read_response(&reply)).map_err(|e| e.error)?;
    reply.result.map_err(|r| r.error)
}

#[async_trait]
impl<T: Transport + ?Sized> Transport for Strict<T> {
    async fn write(&self, addr: &str, envelope: Envelope, write: &Write) -> Result<Reply<WriteReply>, CallError> {
        fits(&ops::write_request(&envelope, write))?;
        let reply = self.0.write(addr, envelope, write).await?;
        fits(&ops::write_response(&reply)).map(|()| reply)
    }

    async fn read(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        read: &Read,
    ) -> Result<Reply<ReadReply>, CallError> {
        fits(&ops::read_request(&envelope, partition, read))?;
        let reply = self.0.read(addr, envelope, partition, read).await?;
        fits(&ops::read_response(&reply)).map(|()| reply)
    }

    async fn write_behind(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> Result<Reply<WriteBehindReply>, CallError> {
        fits(&write_behind::request(&envelope, partition, batch, opened))?;
        let reply = self.0.write_behind(addr, envelope, partition, batch, opened).await?;
        fits(&write_behind::response(&reply)).map(|()| reply)
    }

    async fn node(&self, addr: &str, envelope: Envelope, call: &NodeCall) -> Result<Reply<NodeReply>, CallError> {
        fits(&node::node_request(&envelope, call))?;
        let reply = self.0.node(addr, envelope, call).await?;
        fits(&node::node_response(&reply)).map(|()| reply)
    }

    async fn peer(&self, addr: &str, envelope: Envelope, message: &TxnMessage) -> Result<Reply<PartReply>, CallError> {
        fits(&txn::peer_request(&envelope, message))?;
        let reply = self.0.peer(addr, envelope, message).await?;
        fits(&txn::peer_response(&reply)).map(|()| reply)
    }

    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        fits(&master::request(&envelope, call, 0))?;
        let reply = self.0.master(addr, envelope, call).await?;
        master::responses(&reply).iter().try_for_each(fits).map(|()| reply)
    }

    async fn pass_master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        fits(&master::request(&envelope, call, 0))?;
        let reply = self.0.pass_master(addr, envelope, call).await?;
        master::responses(&reply).iter().try_for_each(fits).map(|()| reply)
    }

    async fn reaches(&self, addr: &str) -> bool {
        self.0.reaches(addr).await
    }

    /// Events of the client are small; those of the server end the stream above the limit.
    async fn events(&self, addr: &str, envelope: Envelope) -> Result<EventStream, CallError> {
        let EventStream { send, receive } = self.0.events(addr, envelope).await?;
        let checked = receive.map(|event| event.and_then(|e| fits(&stream::server_event(&e)).map(|()| e)));
        Ok(EventStream { send, receive: checked.boxed() })
    }

    async fn watch_map(&self, addr: &str, envelope: Envelope, volume: VolumeId) -> Result<MapStream, CallError> {
        let maps = self.0.watch_map(addr, envelope, volume).await?;
        let checked = maps.map(|map| map.and_then(|m| fits(&master::watch_response(&m)).map(|()| m)));
        Ok(checked.boxed())
    }
}
