//! HTTP/JSON for users and orchestrators: a façade over the same calls. Errors are `{"error": code, "message": text}`.
//!
//! `Authorization: Bearer <token>` is required where a cluster token is configured, except for `/healthz` and
//! `/readyz`, which say nothing but "ok" (orchestrators probe them). Browsers have a cookie instead (`ui`).

mod admin;
mod backups;
mod failure;
mod json;
mod page;
mod ui;

pub use json::token_json;

use crate::{NodeSuccession, core::Core};
use axum::{
    Json, Router,
    body::Bytes,
    extract::{Path, Query, Request, State},
    http::{HeaderMap, HeaderValue, StatusCode, header::AUTHORIZATION},
    routing::{delete, get, post},
};
use failure::{Failure, refused};
use fusefs_types::{
    FsError, PartitionId, SessionId, VolumeId,
    cluster::{ClusterInfo, MasterCall, MasterReply, PartitionStatus, point_call::PointCall},
    ops::Envelope,
};
use serde::Deserialize;
use serde_json::Value;
use std::{net::SocketAddr, sync::Arc};
use tonic::transport::server::TcpConnectInfo;

/// Largest request body.
const BODY_MAX: usize = 1 << 20;
/// Header in which [`note_sender`] puts the sender's address.
const FROM: &str = "fusefs-from";

/// The routes.
pub fn router(core: Arc<Core>) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/v1/cluster", get(cluster))
        .route("/v1/masters", get(masters))
        .route("/v1/masters/{master}", post(add_master).delete(remove_master))
        .route("/v1/masters/{master}/replace", post(replace_master))
        .route("/v1/stores", get(stores).post(add_store))
        .route("/v1/stores/{name}", delete(remove_store))
        .route("/v1/stores/{name}/default", post(set_default_store))
        .route("/v1/stores/{name}/probe", post(probe_store))
        .route("/v1/volumes", get(volumes).post(create_volume))
        .route("/v1/volumes/{name}", get(volume).delete(delete_volume))
        .route("/v1/volumes/{name}/expand", post(expand_volume))
        .route("/v1/volumes/{name}/map", get(volume_map))
        .route("/v1/volumes/{name}/partitions", get(partitions))
        .route("/v1/volumes/{name}/replicas", post(set_replicas))
        .route("/v1/partitions", get(all_partitions))
        .route("/v1/partitions/{id}", get(partition))
        .route("/v1/partitions/{id}/move", post(move_replica))
        .route("/v1/partitions/{id}/leader", post(transfer_leader))
        .route("/v1/partitions/{id}/restart", post(restart_replica))
        .route("/v1/partitions/{id}/recover", post(recover_partition))
        .route("/v1/nodes", get(nodes))
        .route("/v1/nodes/{node}", delete(remove_node))
        .route("/v1/nodes/{node}/replace", post(replace_node))
        .route("/v1/nodes/{node}/drain", post(drain_node))
        .route("/v1/nodes/{node}/undrain", post(undrain_node))
        .route("/v1/sessions", get(sessions))
        .route("/v1/sessions/{id}", delete(end_session))
        .merge(admin::routes())
        .merge(backups::routes())
        .merge(ui::routes())
        .layer(axum::extract::DefaultBodyLimit::max(BODY_MAX))
        .layer(axum::middleware::map_request(note_sender))
        .with_state(core)
}

type HttpReply = Result<Json<Value>, Failure>;

#[derive(Deserialize)]
struct Wait {
    /// Milliseconds to wait; default 15000, at most 120000.
    #[serde(default)]
    deadline_ms: u32,
    /// DELETE of a volume: also with open sessions; of a session: also a living one; of a store: also if objects
    /// remain, or its backups may become unreadable. Recovery of a partition: although files may be lost.
    #[serde(default)]
    force: bool,
    /// DELETE of a volume: also its backups.
    #[serde(default)]
    purge: bool,
    /// Sessions, backups and snapshots: of this volume only.
    #[serde(default)]
    volume: String,
    /// Moves: the metanode that loses its replica, by address or id; default: the worst one.
    #[serde(default)]
    from: String,
    /// Moves and leaders: the metanode that gets the replica or leads then; default: the best one. Masters: the address
    /// of the new one; default: that of the old one.
    #[serde(default)]
    to: String,
    /// Restart and recovery: the metanode with the replica, by address or id; default for a recovery: the one with the
    /// longest log.
    #[serde(default)]
    on: String,
    /// Replicas that each partition should have.
    #[serde(default)]
    replicas: u32,
}

fn envelope(headers: &HeaderMap, wait: &Wait) -> Envelope {
    let bearer = headers.get(AUTHORIZATION).and_then(|v| v.to_str().ok()).and_then(|v| v.strip_prefix("Bearer "));
    Envelope {
        credential: bearer.map(|b| Bytes::copy_from_slice(b.trim().as_bytes())).unwrap_or_default(),
        deadline_ms: wait.deadline_ms,
        ..Envelope::default()
    }
}

async fn call(core: &Core, headers: &HeaderMap, wait: &Wait, call: MasterCall) -> Result<MasterReply, Failure> {
    Ok(core.call_from(sender(headers), envelope(headers, wait), call, 0).await?)
}

/// From where a request comes, as [`note_sender`] has noted it.
fn sender(headers: &HeaderMap) -> Option<SocketAddr> {
    headers.get(FROM)?.to_str().ok()?.parse().ok()
}

/// Notes for the audit log from where a request comes. What the sender says about that does not count.
async fn note_sender(mut request: Request) -> Request {
    let from = request.extensions().get::<TcpConnectInfo>().and_then(TcpConnectInfo::remote_addr);
    let from = from.and_then(|from| HeaderValue::try_from(from.to_string()).ok());
    request.headers_mut().remove(FROM);
    if let Some(from) = from {
        request.headers_mut().insert(FROM, from);
    }
    request
}

/// Refuses callers that may not see the cluster, also those with the token of a mount.
fn admit(core: &Core, headers: &HeaderMap, wait: &Wait) -> Result<(), Failure> {
    Ok(core.admit(&envelope(headers, wait), &MasterCall::Info)?)
}

/// Parses a body after authentication, so that unauthenticated clients learn nothing about the format either.
fn parse<T: serde::de::DeserializeOwned>(
    core: &Core,
    headers: &HeaderMap,
    wait: &Wait,
    body: &Bytes,
) -> Result<T, Failure> {
    admit(core, headers, wait)?;
    serde_json::from_slice(body).map_err(|e| refused(FsError::Invalid, format!("the request body: {e}")))
}

fn odd() -> Failure {
    refused(FsError::Io, "the master answered something else than was asked")
}

/// Whether the process answers. Without a token.
async fn healthz() -> &'static str {
    "ok\n"
}

/// Whether this master can answer calls: it leads, or knows the leader. Without a token.
async fn readyz(State(core): State<Arc<Core>>) -> (StatusCode, &'static str) {
    let status = core.leadership();
    // An orchestrator stops the next master when this one is ready. So a master that does not take part is not.
    let takes_part = status.stopped.is_none() && status.waiting.is_none();
    if takes_part && (status.ready || status.leader.is_some_and(|l| l != core.settings.address())) {
        (StatusCode::OK, "ready\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "no leader\n")
    }
}

/// Metrics of this master.
async fn metrics(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
) -> Result<String, Failure> {
    core.admit_metrics(&envelope(&headers, &wait)).await?;
    Ok(core.metrics())
}

async fn info(core: &Core, headers: &HeaderMap, wait: &Wait) -> Result<ClusterInfo, Failure> {
    match call(core, headers, wait, MasterCall::Info).await? {
        MasterReply::Info(info) => Ok(info),
        _ => Err(odd()),
    }
}

/// What `fusefs status` shows: masters, metanodes, volumes and problems.
async fn cluster(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    Ok(Json(json::cluster(&info(&core, &headers, &wait).await?)))
}

async fn of_masters(core: &Core, headers: &HeaderMap, wait: &Wait, ask: MasterCall) -> HttpReply {
    match call(core, headers, wait, ask).await? {
        MasterReply::Masters(all) => Ok(Json(all.iter().map(json::master).collect())),
        _ => Err(odd()),
    }
}

/// The masters: who votes, who leads, and how many log entries each one lacks.
async fn masters(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    of_masters(&core, &headers, &wait, MasterCall::ListMasters).await
}

/// Adds a master that was started to join, by its address.
async fn add_master(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(master): Path<String>,
) -> HttpReply {
    of_masters(&core, &headers, &wait, MasterCall::ChangeMasters(master, String::new())).await
}

/// Removes a master permanently, by address or id.
async fn remove_master(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(master): Path<String>,
) -> HttpReply {
    of_masters(&core, &headers, &wait, MasterCall::ChangeMasters(String::new(), master)).await
}

/// Replaces it with another master: the one at the address `to`, or a new one at the same address.
async fn replace_master(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(master): Path<String>,
) -> HttpReply {
    let to = if wait.to.is_empty() { master.clone() } else { wait.to.clone() };
    of_masters(&core, &headers, &wait, MasterCall::ChangeMasters(to, master)).await
}

/// All object stores.
async fn stores(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    match call(&core, &headers, &wait, MasterCall::ListStores).await? {
        MasterReply::Stores(stores, default) => {
            let one = |s| json::store_in_list(s, default);
            Ok(Json(stores.iter().map(one).collect()))
        }
        _ => Err(odd()),
    }
}

async fn one_store(core: &Core, headers: &HeaderMap, wait: &Wait, ask: MasterCall) -> HttpReply {
    match call(core, headers, wait, ask).await? {
        MasterReply::Store(store) => Ok(Json(json::store(&store))),
        _ => Err(odd()),
    }
}

/// Probes an object store and adds it. `kind` is `s3` or `dir`.
async fn add_store(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    body: Bytes,
) -> HttpReply {
    let store: json::NewStore = parse(&core, &headers, &wait, &body)?;
    one_store(&core, &headers, &wait, MasterCall::AddStore(store.record()?)).await
}

/// Probes it again.
async fn probe_store(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> HttpReply {
    one_store(&core, &headers, &wait, MasterCall::ProbeStore(name)).await
}

/// Unregisters a store that no volume or snapshot uses.
async fn remove_store(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> Result<StatusCode, Failure> {
    call(&core, &headers, &wait, MasterCall::RemoveStore(name, wait.force)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Makes it the store of new volumes that name none.
async fn set_default_store(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> HttpReply {
    one_store(&core, &headers, &wait, MasterCall::SetDefaultStore(name)).await
}

/// All ready volumes.
async fn volumes(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    match call(&core, &headers, &wait, MasterCall::ListVolumes).await? {
        MasterReply::Volumes(volumes) => Ok(Json(volumes.iter().map(json::volume).collect())),
        _ => Err(odd()),
    }
}

async fn one_volume(core: &Core, headers: &HeaderMap, wait: &Wait, ask: MasterCall) -> HttpReply {
    match call(core, headers, wait, ask).await? {
        MasterReply::Volume(volume) => Ok(Json(json::volume(&volume))),
        _ => Err(odd()),
    }
}

/// Creates a volume and waits until it is ready. `capacity` is in bytes.
async fn create_volume(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    body: Bytes,
) -> HttpReply {
    let new: json::NewVolume = parse(&core, &headers, &wait, &body)?;
    one_volume(&core, &headers, &wait, MasterCall::CreateVolume(new.spec()?)).await
}

/// One volume.
async fn volume(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> HttpReply {
    one_volume(&core, &headers, &wait, MasterCall::GetVolume(name)).await
}

/// Raises the limits. 0 removes a limit, and without `inodes` that limit stays.
async fn expand_volume(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
    body: Bytes,
) -> HttpReply {
    let size: json::Size = parse(&core, &headers, &wait, &body)?;
    let inodes = match size.inodes {
        Some(inodes) => inodes,
        None => match call(&core, &headers, &wait, MasterCall::GetVolume(name.clone())).await? {
            MasterReply::Volume(volume) => volume.inodes,
            _ => return Err(odd()),
        },
    };
    one_volume(&core, &headers, &wait, MasterCall::ExpandVolume(name, size.capacity, inodes)).await
}

/// Deletes a volume. If its backups are on, they stay for their retention, unless `purge` is set.
async fn delete_volume(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> Result<StatusCode, Failure> {
    let ask = match wait.purge {
        true => MasterCall::Points(PointCall::DeleteAndPurge(name, wait.force)),
        false => MasterCall::DeleteVolume(name, wait.force),
    };
    command(&core, &headers, &wait, ask).await
}

/// Its partitions: their inodes and replicas.
async fn volume_map(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> HttpReply {
    let MasterReply::Volume(v) = call(&core, &headers, &wait, MasterCall::GetVolume(name)).await? else {
        return Err(odd());
    };
    match call(&core, &headers, &wait, MasterCall::GetMap(v.id)).await? {
        MasterReply::Map(map) => Ok(Json(json::map(&map))),
        _ => Err(odd()),
    }
}

/// The state of its replicas, and their moves.
async fn partitions(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> HttpReply {
    let MasterReply::Volume(v) = call(&core, &headers, &wait, MasterCall::GetVolume(name)).await? else {
        return Err(odd());
    };
    Ok(Json(listed(&core, &headers, &wait, v.id).await?.iter().map(json::partition).collect()))
}

/// The partitions of a volume; 0 = of all.
async fn listed(core: &Core, headers: &HeaderMap, wait: &Wait, of: VolumeId) -> Result<Vec<PartitionStatus>, Failure> {
    match call(core, headers, wait, MasterCall::ListPartitions(of)).await? {
        MasterReply::Partitions(all) => Ok(all),
        _ => Err(odd()),
    }
}

/// The partitions of all volumes.
async fn all_partitions(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    Ok(Json(listed(&core, &headers, &wait, VolumeId(0)).await?.iter().map(json::partition).collect()))
}

/// One partition: each replica, and how far a move is.
async fn partition(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(id): Path<String>,
) -> HttpReply {
    let id = numbered(&core, &headers, &wait, &id)?;
    match listed(&core, &headers, &wait, VolumeId(0)).await?.iter().find(|p| p.id == id) {
        Some(found) => Ok(Json(json::partition(found))),
        None => Err(refused(FsError::NotFound, format!("no partition {id}"))),
    }
}

/// Makes a call whose reply carries no data.
async fn command(core: &Core, headers: &HeaderMap, wait: &Wait, ask: MasterCall) -> Result<StatusCode, Failure> {
    call(core, headers, wait, ask).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Sets `replicas` per partition. The masters make or remove them afterwards.
async fn set_replicas(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> Result<StatusCode, Failure> {
    command(&core, &headers, &wait, MasterCall::SetReplicas(name, wait.replicas)).await
}

/// The partition of a path. The caller proves who it is first, as in [`parse`].
fn numbered(core: &Core, headers: &HeaderMap, wait: &Wait, id: &str) -> Result<PartitionId, Failure> {
    admit(core, headers, wait)?;
    id.parse().map_err(|_| refused(FsError::Invalid, "a partition is named by its number"))
}

/// Begins to move a replica.
async fn move_replica(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(id): Path<String>,
) -> Result<StatusCode, Failure> {
    let partition = numbered(&core, &headers, &wait, &id)?;
    let ask = MasterCall::MoveReplica(partition, wait.from.clone(), wait.to.clone());
    command(&core, &headers, &wait, ask).await
}

/// Transfers its leadership.
async fn transfer_leader(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(id): Path<String>,
) -> Result<StatusCode, Failure> {
    let partition = numbered(&core, &headers, &wait, &id)?;
    command(&core, &headers, &wait, MasterCall::TransferLeader(partition, wait.to.clone())).await
}

/// Restarts a replica from its disk.
async fn restart_replica(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(id): Path<String>,
) -> Result<StatusCode, Failure> {
    let partition = numbered(&core, &headers, &wait, &id)?;
    command(&core, &headers, &wait, MasterCall::RestartReplica(partition, wait.on.clone())).await
}

/// Unsafe, and only with `force`: a partition that has permanently lost its majority continues with one replica.
async fn recover_partition(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(id): Path<String>,
) -> Result<StatusCode, Failure> {
    let partition = numbered(&core, &headers, &wait, &id)?;
    if !wait.force {
        return Err(refused(FsError::Invalid, "files may be lost: say force=true, or use `fusefs partition recover`"));
    }
    command(&core, &headers, &wait, MasterCall::RecoverPartition(partition, wait.on.clone())).await
}

/// All metanodes: whether they live, and what they carry.
async fn nodes(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    Ok(Json(info(&core, &headers, &wait).await?.nodes.iter().map(json::node).collect()))
}

/// Removes the unresponsive metanodes at this address, where a new one lives. The new one stays.
async fn replace_node(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(node): Path<String>,
) -> Result<StatusCode, Failure> {
    for old in NodeSuccession::at(&info(&core, &headers, &wait).await?.nodes, &node)?.old {
        call(&core, &headers, &wait, MasterCall::RemoveNode(old.to_string())).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Moves all replicas off a metanode, named by address or id.
async fn drain_node(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(node): Path<String>,
) -> Result<StatusCode, Failure> {
    command(&core, &headers, &wait, MasterCall::DrainNode(node, true)).await
}

/// Cancels a drain or a pending removal.
async fn undrain_node(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(node): Path<String>,
) -> Result<StatusCode, Failure> {
    command(&core, &headers, &wait, MasterCall::DrainNode(node, false)).await
}

/// Drains a metanode, and unregisters it when it has no replicas left. An unknown id counts as removed.
async fn remove_node(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(node): Path<String>,
) -> Result<StatusCode, Failure> {
    command(&core, &headers, &wait, MasterCall::RemoveNode(node)).await
}

/// Sessions of one volume, or of all.
async fn sessions(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    let asked = match wait.volume.as_str() {
        "" => call(&core, &headers, &wait, MasterCall::ListVolumes).await?,
        name => call(&core, &headers, &wait, MasterCall::GetVolume(name.to_owned())).await?,
    };
    let volumes = match asked {
        MasterReply::Volumes(all) => all,
        MasterReply::Volume(one) => vec![one],
        _ => return Err(odd()),
    };
    let mut all = Vec::new();
    for v in volumes {
        match call(&core, &headers, &wait, MasterCall::ListSessions(v.id)).await? {
            MasterReply::Sessions(found) => all.extend(found.iter().map(|s| json::session(s, &v.name))),
            _ => return Err(odd()),
        }
    }
    Ok(Json(Value::Array(all)))
}

/// Ends the session of a client that is gone permanently.
async fn end_session(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(id): Path<String>,
) -> Result<StatusCode, Failure> {
    admit(&core, &headers, &wait)?;
    let session: SessionId =
        id.parse().map_err(|_| refused(FsError::Invalid, "a session id is 32 hexadecimal digits"))?;
    call(&core, &headers, &wait, MasterCall::EndSession(session, wait.force)).await?;
    Ok(StatusCode::NO_CONTENT)
}
