//! Routes for backups, snapshots and clones.

use super::{
    HttpReply, Wait, call, command,
    failure::{Failure, refused},
    json, odd, one_volume, parse,
};
use crate::{catalogs, core::Core};
use axum::{
    Json, Router,
    body::Bytes,
    extract::{Path, Query, State},
    http::{HeaderMap, StatusCode},
    routing::{delete, get, post},
};
use fusefs_types::{
    FsError,
    backup::{FROM_LABEL, VolumeBackups},
    cluster::{
        MasterCall, MasterReply,
        point_call::{PointCall, Undeletion},
    },
};
use std::sync::Arc;

pub(super) fn routes() -> Router<Arc<Core>> {
    Router::new()
        .route("/v1/backups", get(backups))
        .route("/v1/volumes/{name}/backup", post(set_backup))
        .route("/v1/volumes/{name}/undelete", post(undelete))
        .route("/v1/volumes/{name}/purge", post(purge))
        .route("/v1/snapshots", get(snapshots).post(create_snapshot))
        .route("/v1/snapshots/{name}", delete(delete_snapshot))
        .route("/v1/clones/{source}", post(clone_volume))
}

async fn volumes(
    core: &Core,
    headers: &HeaderMap,
    wait: &Wait,
    ask: MasterCall,
) -> Result<Vec<VolumeBackups>, Failure> {
    match call(core, headers, wait, ask).await? {
        MasterReply::Backups(all) => Ok(all),
        _ => Err(odd()),
    }
}

/// The restore points of all volumes. It is an error if the one that the query names neither exists nor has left any.
async fn listed(core: &Core, headers: &HeaderMap, wait: &Wait) -> Result<Vec<VolumeBackups>, Failure> {
    let (all, name) = (volumes(core, headers, wait, MasterCall::ListBackups).await?, &wait.volume);
    if !name.is_empty() && !all.iter().any(|v| v.name == *name || v.points.iter().any(|p| p.volume == *name)) {
        call(core, headers, wait, MasterCall::GetVolume(name.clone())).await?;
    }
    Ok(all)
}

/// The restore points of living and deleted volumes, as in `fusefs backup list --json`.
async fn backups(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    let all = listed(&core, &headers, &wait).await?;
    Ok(Json(
        all.iter().filter(|v| wait.volume.is_empty() || v.name == wait.volume).map(catalogs::backups_json).collect(),
    ))
}

/// Sets the backup interval (0 = off) and the retention, in seconds.
async fn set_backup(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let schedule: json::NewSchedule = parse(&core, &headers, &wait, &body)?;
    command(&core, &headers, &wait, MasterCall::SetBackup(name, schedule.backup_s, schedule.backup_keep_s)).await
}

/// Brings a deleted volume back, under `name` if that is given, and waits until it is ready.
async fn undelete(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(volume): Path<String>,
    body: Bytes,
) -> HttpReply {
    let body = if body.is_empty() { Bytes::from_static(b"{}") } else { body };
    let wish: json::NewUndeletion = parse(&core, &headers, &wait, &body)?;
    let family = wish.family.map(|id| id.parse()).transpose();
    let family = family.map_err(|_| refused(FsError::Invalid, "a family is 16 hexadecimal digits"))?;
    let wish = Undeletion { name: wish.name.unwrap_or_else(|| volume.clone()), volume, family, point: wish.point };
    one_volume(&core, &headers, &wait, MasterCall::Points(PointCall::Undelete(wish))).await
}

/// Drops the backups of all deleted volumes of this name.
async fn purge(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> Result<StatusCode, Failure> {
    command(&core, &headers, &wait, MasterCall::Points(PointCall::Purge(name))).await
}

/// The snapshots, as in `fusefs snapshot list --json`.
async fn snapshots(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    let rows = catalogs::snapshot_rows(&listed(&core, &headers, &wait).await?);
    Ok(Json(
        rows.iter().filter(|row| wait.volume.is_empty() || row.volume == wait.volume).map(|row| row.value()).collect(),
    ))
}

/// Takes a snapshot, or returns the one of this name. If `replaces` is its `point`, it is replaced.
async fn create_snapshot(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    body: Bytes,
) -> HttpReply {
    let new: json::NewSnapshot = parse(&core, &headers, &wait, &body)?;
    let ask = match new.replaces {
        Some(old) => MasterCall::Points(PointCall::ReplaceSnapshot(new.volume, new.name.clone(), new.now, old)),
        None => MasterCall::CreateSnapshot(new.volume, new.name.clone(), new.now),
    };
    let rows = catalogs::snapshot_rows(&volumes(&core, &headers, &wait, ask).await?);
    rows.iter().find(|row| row.name == new.name).map(|row| Json(row.value())).ok_or_else(odd)
}

/// Deletes a snapshot.
async fn delete_snapshot(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> Result<StatusCode, Failure> {
    command(&core, &headers, &wait, MasterCall::DeleteSnapshot(name)).await
}

/// Creates a volume from a snapshot, a volume or `VOLUME@POINT`, and waits until it is ready. `partitions` is ignored.
async fn clone_volume(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(source): Path<String>,
    body: Bytes,
) -> HttpReply {
    let new: json::NewVolume = parse(&core, &headers, &wait, &body)?;
    let mut spec = new.spec()?;
    spec.labels.retain(|(key, _)| key != FROM_LABEL);
    spec.labels.push((FROM_LABEL.to_owned(), source));
    one_volume(&core, &headers, &wait, MasterCall::CloneVolume(spec)).await
}
