//! Routes for access tokens, and for the settings of stores and volumes.

use super::{
    HttpReply, Wait, admit, call, command,
    failure::{Failure, refused},
    json, odd, one_store, parse,
};
use crate::core::Core;
use axum::{
    Json, Router,
    body::Bytes,
    extract::{Path, Query, State},
    http::{HeaderMap, StatusCode},
    routing::{delete, get, post},
};
use fusefs_types::{
    FsError,
    auth::{AccessRole, access_words},
    cluster::{AccessSpec, MasterCall, MasterReply, StoreRecord, StoreSts},
    limits::ACCESS_TOKEN_S_MAX,
};
use std::sync::Arc;

pub(super) fn routes() -> Router<Arc<Core>> {
    Router::new()
        .route("/v1/tokens", get(tokens).post(create_token))
        .route("/v1/tokens/{id}", delete(revoke_token))
        .route("/v1/stores/{name}/address", post(set_address))
        .route("/v1/stores/{name}/rekey", post(rekey))
        .route("/v1/stores/{name}/keys", post(set_keys).delete(unset_keys))
        .route("/v1/volumes/{name}/trash", post(set_trash))
        .route("/v1/volumes/{name}/evict-after", post(set_evict_after))
        .route("/v1/volumes/{name}/partitions", post(set_partitions))
}

/// The access tokens, as in `fusefs token list --json`.
async fn tokens(State(core): State<Arc<Core>>, headers: HeaderMap, Query(wait): Query<Wait>) -> HttpReply {
    let MasterReply::Tokens(all) = call(&core, &headers, &wait, MasterCall::ListTokens).await? else {
        return Err(odd());
    };
    Ok(Json(all.iter().map(json::token_json).collect()))
}

/// Creates one that is valid for `life_s` seconds. Only this response has its `secret`.
async fn create_token(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    body: Bytes,
) -> HttpReply {
    let new: json::NewToken = parse(&core, &headers, &wait, &body)?;
    let json::NewToken { name: note, role, volume, read_only, node, life_s } = new;
    let roles = || format!("role must be one of {}", AccessRole::ALL.map(AccessRole::name).join(", "));
    let role = AccessRole::from_name(&role).ok_or_else(|| refused(FsError::Invalid, roles()))?;
    if !(1..=ACCESS_TOKEN_S_MAX).contains(&life_s) {
        return Err(refused(FsError::Invalid, format!("life_s must be from 1 to {ACCESS_TOKEN_S_MAX}")));
    }
    let ask = MasterCall::CreateToken(AccessSpec { role, note, volume, read_only, node, life_s });
    let MasterReply::Token(secret) = call(&core, &headers, &wait, ask).await? else { return Err(odd()) };
    let claim = access_words(&secret).ok_or_else(odd)?;
    Ok(Json(serde_json::json!({
        "token": format!("{:016x}", claim.id), "secret": String::from_utf8_lossy(&secret), "role": role.name(),
        "expires_s": claim.expires_s,
    })))
}

/// Revokes one and suspends its mounts. Status 409 names the mounts that may continue with it.
async fn revoke_token(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(id): Path<String>,
) -> Result<StatusCode, Failure> {
    admit(&core, &headers, &wait)?;
    let id = u64::from_str_radix(&id, 16).map_err(|_| refused(FsError::Invalid, "an ID is 16 hexadecimal digits"))?;
    revoked(&call(&core, &headers, &wait, MasterCall::RevokeToken(id)).await?)
}

/// A revocation is complete only if each session that the token may have opened is suspended.
fn revoked(reply: &MasterReply) -> Result<StatusCode, Failure> {
    let MasterReply::Sessions(sessions) = reply else { return Ok(StatusCode::NO_CONTENT) };
    let unknown = Vec::from_iter(sessions.iter().filter(|s| !s.is_suspended()).map(|s| s.session.to_string()));
    if unknown.is_empty() {
        return Ok(StatusCode::NO_CONTENT);
    }
    let text = "the token is revoked, but these sessions continue, because their token is unknown";
    Err(refused(FsError::Conflict, format!("{text}: {}", unknown.join(", "))))
}

/// Corrects where a store is reached, as `fusefs store set-address` does.
async fn set_address(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
    body: Bytes,
) -> HttpReply {
    let new: json::NewAddress = parse(&core, &headers, &wait, &body)?;
    let MasterReply::Stores(all, _) = call(&core, &headers, &wait, MasterCall::ListStores).await? else {
        return Err(odd());
    };
    let old = all.into_iter().find(|store| store.name == name);
    let old = old.ok_or_else(|| refused(FsError::NotFound, "there is no store of this name"))?;
    let record = StoreRecord { endpoint: new.endpoint, path_style: new.path_style.unwrap_or(old.path_style), ..old };
    one_store(&core, &headers, &wait, MasterCall::SetStoreAddress(record)).await
}

/// Changes its master key to the one that `key` names.
async fn rekey(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
    body: Bytes,
) -> HttpReply {
    let new: json::NewKey = parse(&core, &headers, &wait, &body)?;
    one_store(&core, &headers, &wait, MasterCall::RekeyStore(name, new.key)).await
}

/// Gives its mounts per-volume credentials from an STS, by default the store's own, or else signed URLs.
async fn set_keys(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
    body: Bytes,
) -> HttpReply {
    let new: json::NewSts = parse(&core, &headers, &wait, &body)?;
    let sts = StoreSts { endpoint: new.endpoint, role: new.role };
    one_store(&core, &headers, &wait, MasterCall::SetStoreSts(name, Some(sts))).await
}

/// Gives them the credentials of the whole store.
async fn unset_keys(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
) -> HttpReply {
    one_store(&core, &headers, &wait, MasterCall::SetStoreSts(name, None)).await
}

/// Sets the trash retention. 0 turns the trash off, and empties it.
async fn set_trash(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let new: json::NewDuration = parse(&core, &headers, &wait, &body)?;
    command(&core, &headers, &wait, MasterCall::SetTrash(name, new.seconds)).await
}

/// Sets when a silent mount that blocks others is evicted; 0 = never.
async fn set_evict_after(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let new: json::NewDuration = parse(&core, &headers, &wait, &body)?;
    command(&core, &headers, &wait, MasterCall::SetEvictAfter(name, new.seconds)).await
}

/// Sets how many partitions the volume has at least.
async fn set_partitions(
    State(core): State<Arc<Core>>,
    headers: HeaderMap,
    Query(wait): Query<Wait>,
    Path(name): Path<String>,
    body: Bytes,
) -> Result<StatusCode, Failure> {
    let new: json::NewPartitions = parse(&core, &headers, &wait, &body)?;
    command(&core, &headers, &wait, MasterCall::SetPartitions(name, new.partitions)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::response::IntoResponse;
    use fusefs_types::{
        SessionId, VolumeId,
        cluster::{SessionAccess, SessionStatus},
    };

    fn session(access: Option<SessionAccess>) -> SessionStatus {
        let (session, volume, (token, client, attached)) = (SessionId(7), VolumeId(1), Default::default());
        SessionStatus { session, volume, token, client, leased: true, silent_ms: 0, attached, ending: false, access }
    }

    #[test]
    fn a_revocation_that_leaves_a_session_running_is_no_success() {
        let status = |sessions| revoked(&MasterReply::Sessions(sessions)).into_response().status();
        let suspended = || session(Some(SessionAccess { suspended: true, ..SessionAccess::default() }));
        assert_eq!(status(vec![suspended()]), StatusCode::NO_CONTENT);
        assert_eq!(status(vec![suspended(), session(None)]), StatusCode::CONFLICT);
    }
}
