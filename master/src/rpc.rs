//! gRPC around [`Core`]: conversions only.

use crate::{
    core::{Core, permit, refuse},
    settings::is_any,
};
use fusefs_proto::{
    convert::master as convert,
    master::v1::{
        MasterRequest, MasterResponse, WatchMapRequest, WatchMapResponse,
        master_server::{Master, MasterServer},
    },
};
use fusefs_types::{
    FsError, VolumeId,
    cluster::{MasterCall, MasterRefusal, VolumeMap},
    limits,
    ops::Envelope,
};
use prost::Message;
use std::{pin::Pin, sync::Arc, time::Duration};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};

/// How long a watch sleeps without news before it looks whether it still leads.
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// An unchanged map is sent again after this long, so that a client notices a dead connection.
const REPEAT: Duration = Duration::from_secs(10);

/// The service.
pub struct MasterRpc(pub Arc<Core>);

impl MasterRpc {
    /// As a tonic service.
    pub fn server(self) -> MasterServer<MasterRpc> {
        MasterServer::new(self)
            .max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
    }

    /// Adds the masters' addresses to a reply. Unauthenticated clients get none, and a master that waits knows none.
    fn named(&self, admitted: bool, reply: MasterResponse) -> MasterResponse {
        let status = self.0.leadership();
        if !admitted || status.waiting.is_some() || !(status.ready || status.leader.is_some()) {
            return reply;
        }
        // A single master may have no address for others: then each caller knows its own way.
        let dialled = |(addr, ..): (String, bool, bool)| Some(addr).filter(|addr| !is_any(addr));
        let masters: Vec<String> = self.0.masters().into_iter().filter_map(dialled).collect();
        convert::naming(reply, &masters)
    }
}

fn malformed(e: FsError) -> MasterRefusal {
    refuse(e, "the request is malformed or of a newer version")
}

/// A reply in one message. Lists that are longer go to callers that take them in parts ([`Master::call_long`]).
fn in_one(response: MasterResponse) -> MasterResponse {
    if response.encoded_len() <= limits::GRPC_MESSAGE_BYTES_MAX {
        return response;
    }
    let text = "the answer is too long for this version of `fusefs`; ask with the version that the masters have";
    convert::response(&Err(refuse(FsError::TooBig, text)))
}

#[tonic::async_trait]
impl Master for MasterRpc {
    async fn call(&self, request: Request<MasterRequest>) -> Result<Response<MasterResponse>, Status> {
        let from = request.remote_addr();
        let result = match convert::from_request(request.into_inner()) {
            Ok((envelope, call, forwarded)) => self.0.call_from(from, envelope, call, forwarded).await,
            Err(e) => Err(malformed(e)),
        };
        Ok(Response::new(in_one(self.named(result.is_ok(), convert::response(&result)))))
    }

    type CallLongStream = Pin<Box<dyn Stream<Item = Result<MasterResponse, Status>> + Send>>;

    async fn call_long(&self, request: Request<MasterRequest>) -> Result<Response<Self::CallLongStream>, Status> {
        let from = request.remote_addr();
        let result = match convert::from_request(request.into_inner()) {
            Ok((envelope, call, forwarded)) => self.0.call_from(from, envelope, call, forwarded).await,
            Err(e) => Err(malformed(e)),
        };
        let mut parts = convert::responses(&result);
        if let Some(first) = parts.first_mut() {
            *first = self.named(result.is_ok(), std::mem::take(first));
        }
        Ok(Response::new(Box::pin(tokio_stream::iter(parts.into_iter().map(Ok)))))
    }

    type WatchMapStream = Pin<Box<dyn Stream<Item = Result<WatchMapResponse, Status>> + Send>>;

    async fn watch_map(&self, request: Request<WatchMapRequest>) -> Result<Response<Self::WatchMapStream>, Status> {
        let (tx, rx) = mpsc::channel(4);
        let core = self.0.clone();
        match convert::from_watch_request(request.into_inner()) {
            Ok((envelope, volume)) => {
                tokio::spawn(async move {
                    // An error means that the client has gone.
                    let _ = watch(&core, &envelope, volume, &tx).await;
                });
            }
            Err(e) => {
                let _ = tx.try_send(Ok(convert::watch_response(&Err(malformed(e)))));
            }
        }
        Ok(Response::new(Box::pin(ReceiverStream::new(rx))))
    }
}

type Items = mpsc::Sender<Result<WatchMapResponse, Status>>;

/// Sends the map now and at every change, and ends with a refusal when this master leads no more or the volume is gone.
async fn watch(core: &Core, envelope: &Envelope, volume: VolumeId, tx: &Items) -> Result<(), ()> {
    let mut sent: Option<VolumeMap> = None;
    let mut sent_at = tokio::time::Instant::now();
    let mut changed = core.changed.subscribe();
    loop {
        changed.mark_unchanged();
        match current(core, envelope, volume) {
            Ok(map) if sent.as_ref() == Some(&map) && sent_at.elapsed() < REPEAT => {}
            Ok(map) => {
                tx.send(Ok(convert::watch_response(&Ok(map.clone())))).await.map_err(|_| ())?;
                sent = Some(map);
                sent_at = tokio::time::Instant::now();
            }
            Err(refusal) => {
                return tx.send(Ok(convert::watch_response(&Err(refusal)))).await.map_err(|_| ());
            }
        }
        if tx.is_closed() {
            return Err(());
        }
        let _ = timeout(LOOK_AGAIN, changed.changed()).await;
    }
}

fn current(core: &Core, envelope: &Envelope, volume: VolumeId) -> Result<VolumeMap, MasterRefusal> {
    let who = core.authenticate(envelope)?;
    core.check_cluster(envelope)?;
    permit(&who, &MasterCall::GetMap(volume))?;
    let status = core.leadership();
    if !status.ready {
        let message = "this master does not lead; watch at the leader".to_owned();
        return Err(MasterRefusal { error: FsError::NotLeader, message, leader: status.leader, cause: None });
    }
    core.check_lives(&who)?;
    core.map(volume).ok_or_else(|| refuse(FsError::NotFound, format!("no volume number {volume}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{
        PartitionId,
        cluster::{MasterReply, PartitionStatus},
    };

    #[test]
    fn a_list_that_is_too_long_for_one_message_is_refused_in_words() {
        let status =
            |id| PartitionStatus { id: PartitionId(id), volume: "v".repeat(400), ..PartitionStatus::default() };
        let reply = |partitions| {
            let all = MasterReply::Partitions((1..=partitions).map(status).collect());
            convert::from_response(in_one(convert::response(&Ok(all)))).unwrap()
        };
        assert!(matches!(reply(10), Ok(MasterReply::Partitions(all)) if all.len() == 10));
        let refusal = reply(25_000).unwrap_err();
        assert!(
            refusal.error == FsError::TooBig && refusal.message.contains("too long for this version"),
            "{refusal:?}"
        );
    }
}
