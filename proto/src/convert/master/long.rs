//! Replies that may be longer than a message: lists, in parts. A part is a reply of its own with some of the items,
//! so that joining parts is what protobuf calls merging.

use super::response;
use crate::master::v1::{self as pb, master_client::MasterClient, master_response::Reply};
use fusefs_types::cluster::{MasterRefusal, MasterReply};
use prost::Message;
use tonic::{Request, Status, Streaming, transport::Channel};

/// Bytes of a part, besides its last item.
const PART_BYTES: usize = 1 << 20;

/// Cuts a list into pieces of about [`PART_BYTES`].
fn cut<T>(items: Vec<T>, size: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let (mut parts, mut bytes) = (Vec::new(), PART_BYTES);
    for item in items {
        if bytes >= PART_BYTES {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += size(&item) + 8; // tag and length
        if let Some(part) = parts.last_mut() {
            part.push(item);
        }
    }
    parts
}

fn split(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Stores(pb::Stores { stores, default_store }) => cut(stores, Message::encoded_len)
            .into_iter()
            .map(|stores| Reply::Stores(pb::Stores { stores, default_store }))
            .collect(),
        Reply::Volumes(x) => cut(x.volumes, Message::encoded_len)
            .into_iter()
            .map(|volumes| Reply::Volumes(pb::Volumes { volumes }))
            .collect(),
        Reply::Sessions(x) => cut(x.sessions, Message::encoded_len)
            .into_iter()
            .map(|sessions| Reply::Sessions(pb::Sessions { sessions }))
            .collect(),
        Reply::Publications(x) => cut(x.publications, Message::encoded_len)
            .into_iter()
            .map(|publications| Reply::Publications(pb::Publications { publications }))
            .collect(),
        Reply::Partitions(x) => cut(x.partitions, Message::encoded_len)
            .into_iter()
            .map(|partitions| Reply::Partitions(pb::Partitions { partitions }))
            .collect(),
        Reply::Backups(x) => cut(x.volumes, Message::encoded_len)
            .into_iter()
            .map(|volumes| Reply::Backups(pb::Backups { volumes }))
            .collect(),
        Reply::Info(mut i) => {
            let mut parts: Vec<pb::ClusterInfo> = Vec::new();
            let part = pb::ClusterInfo::default;
            let nodes = cut(std::mem::take(&mut i.nodes), Message::encoded_len);
            parts.extend(nodes.into_iter().map(|nodes| pb::ClusterInfo { nodes, ..part() }));
            let volumes = cut(std::mem::take(&mut i.volumes), Message::encoded_len);
            parts.extend(volumes.into_iter().map(|volumes| pb::ClusterInfo { volumes, ..part() }));
            let problems = cut(std::mem::take(&mut i.problems), String::len);
            parts.extend(problems.into_iter().map(|problems| pb::ClusterInfo { problems, ..part() }));
            let kinds = cut(std::mem::take(&mut i.problem_kinds), Message::encoded_len);
            parts.extend(kinds.into_iter().map(|problem_kinds| pb::ClusterInfo { problem_kinds, ..part() }));
            let faults = cut(std::mem::take(&mut i.faults), Message::encoded_len);
            parts.extend(faults.into_iter().map(|faults| pb::ClusterInfo { faults, ..part() }));
            let removals = cut(std::mem::take(&mut i.removals), Message::encoded_len);
            parts.extend(removals.into_iter().map(|removals| pb::ClusterInfo { removals, ..part() }));
            let moves = cut(std::mem::take(&mut i.moves), Message::encoded_len);
            parts.extend(moves.into_iter().map(|moves| pb::ClusterInfo { moves, ..part() }));
            std::iter::once(i).chain(parts).map(Reply::Info).collect()
        }
        other => vec![other],
    }
}

/// A reply to the wire, in parts that each fit into a message; at least one.
pub fn responses(result: &Result<MasterReply, MasterRefusal>) -> Vec<pb::MasterResponse> {
    let whole = response(result);
    if whole.encoded_len() <= PART_BYTES {
        return vec![whole];
    }
    let part = |reply| pb::MasterResponse { reply: Some(reply), ..Default::default() };
    whole.reply.map(split).unwrap_or_default().into_iter().map(part).collect()
}

/// Adds the next part of a reply.
///
/// # Errors
/// Never for what [`responses`] made.
pub fn join(all: &mut pb::MasterResponse, part: &pb::MasterResponse) -> Result<(), prost::DecodeError> {
    all.merge(&part.encode_to_vec()[..])
}

/// Sends a request to a master. A `long` reply (`CallKind::Long`) comes in parts.
///
/// # Errors
/// Those of gRPC.
pub async fn ask(
    client: &mut MasterClient<Channel>,
    request: Request<pb::MasterRequest>,
    long: bool,
) -> Result<pb::MasterResponse, Status> {
    if !long {
        return client.call(request).await.map(tonic::Response::into_inner);
    }
    whole(client.call_long(request).await?.into_inner()).await
}

/// Collects a reply that comes in parts.
///
/// # Errors
/// Those of gRPC.
pub async fn whole(mut parts: Streaming<pb::MasterResponse>) -> Result<pb::MasterResponse, Status> {
    let mut all = pb::MasterResponse::default();
    while let Some(part) = parts.message().await? {
        join(&mut all, &part).map_err(|e| Status::internal(e.to_string()))?;
    }
    Ok(all)
}
