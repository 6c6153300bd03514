//! Sessions whose access token is revoked or expires, and the check that a journal's mount is dead.

use crate::{
    core_access::{access, ask, cluster, token},
    fake::*,
};
use bytes::Bytes;
use fusefs_cluster_state::{ClusterCommand, command::OpenSession};
use fusefs_master::replication::log::Log;
use fusefs_types::{
    FsError, MountId, SessionId,
    auth::{AccessRole, access_words},
    cluster::*,
    ops::Envelope,
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

async fn pause(seconds: u64) {
    sleep_until(Instant::now() + Duration::from_secs(seconds)).await;
}

async fn open(rig: &Rig, credential: &Bytes, request: SessionRequest) -> Result<SessionGrant, FsError> {
    match ask(rig, credential, MasterCall::OpenSession(request)).await? {
        MasterReply::Session(grant) => Ok(*grant),
        other => panic!("{other:?}"),
    }
}

fn resuming(grant: &SessionGrant, mount: u128) -> SessionRequest {
    SessionRequest { session: grant.session, token: grant.token, ..session_request("vol", mount) }
}

async fn with_secret(rig: &Rig, g: &SessionGrant, call: MasterCall) -> Result<MasterReply, FsError> {
    let (credential, session, volume, token) = (g.secret.clone(), g.session, g.volume.id, g.token);
    let envelope = Envelope { credential, session, volume, token, ..envelope(None) };
    rig.core.call(envelope, call, 0).await.map_err(|refusal| refusal.error)
}

async fn renew(rig: &Rig, grant: &SessionGrant) -> Result<MasterReply, FsError> {
    with_secret(rig, grant, MasterCall::RenewSession(grant.session, grant.token, Vec::new())).await
}

/// The sessions that the reply names, and whether each is suspended.
async fn revoke(rig: &Rig, credential: &Bytes) -> Vec<(SessionId, bool)> {
    match rig.ok(MasterCall::RevokeToken(access_words(credential).unwrap().id)).await {
        MasterReply::Sessions(all) => all.iter().map(|s| (s.session, s.is_suspended())).collect(),
        _ => Vec::new(),
    }
}

/// Checks: PROTOCOL 50; SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn a_suspended_session_gets_no_lease_and_no_keys_until_it_presents_a_valid_token() {
    let rig = cluster().await;
    let [taken, kept] = [token(&rig, access(AccessRole::Volume)).await, token(&rig, access(AccessRole::Volume)).await];
    let mine = open(&rig, &taken, session_request("vol", 1)).await.unwrap();
    let other = open(&rig, &kept, session_request("vol", 2)).await.unwrap();
    assert_eq!(revoke(&rig, &taken).await, [(mine.session, true)]);

    let (volume, denied) = (mine.volume.id, Err(FsError::Unauthenticated));
    assert_eq!(renew(&rig, &mine).await, denied);
    assert_eq!(with_secret(&rig, &mine, MasterCall::StoreAccess(volume)).await, denied);
    assert_eq!(with_secret(&rig, &mine, MasterCall::SourceAccess(volume, "lake".into())).await, denied);
    assert_eq!(with_secret(&rig, &mine, MasterCall::GetMap(volume)).await, Err(FsError::AccessDenied));
    assert_eq!(open(&rig, &taken, resuming(&mine, 1)).await, Err(FsError::Unauthenticated));
    assert_eq!(ask(&rig, &taken, MasterCall::Vouch(MountId(1), 0)).await, denied);
    assert!(renew(&rig, &other).await.is_ok());
    let beat = |suspended| MasterCall::Heartbeat(Heartbeat { suspended, ..heartbeats(&rig.nodes).remove(0) });
    assert_eq!(rig.ok(beat(suspension_digest([]))).await, MasterReply::Suspended(vec![mine.session]));

    assert_eq!(open(&rig, &kept, resuming(&mine, 1)).await.map(|grant| grant.session), Ok(mine.session));
    assert!(
        renew(&rig, &mine).await.is_ok() && with_secret(&rig, &mine, MasterCall::StoreAccess(volume)).await.is_ok()
    );
    assert_eq!(rig.ok(beat(suspension_digest([&mine.session]))).await, MasterReply::Suspended(Vec::new()));
}

/// Checks: SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn an_expired_token_serves_only_its_mounts_and_can_be_revoked() {
    let rig = cluster().await;
    let short = token(&rig, AccessSpec { life_s: 5, ..access(AccessRole::Volume) }).await;
    let first = open(&rig, &short, session_request("vol", 1)).await.unwrap();
    let foreign = rig.session("vol", 2).await;
    pause(10).await;
    let denied = Err(FsError::Unauthenticated);
    assert_eq!(open(&rig, &short, session_request("vol", 3)).await, denied);
    assert_eq!(open(&rig, &short, resuming(&foreign, 1)).await, denied);
    assert!(renew(&rig, &first).await.is_ok() && open(&rig, &short, resuming(&first, 1)).await.is_ok());
    assert_eq!(ask(&rig, &short, MasterCall::Vouch(MountId(1), 0)).await, Ok(MasterReply::Ok));

    rig.until("its expiry", |rig| rig.view(|s| s.session(first.session).is_none())).await;
    assert_eq!(ask(&rig, &short, MasterCall::MayReturn(resuming(&first, 0))).await, Ok(MasterReply::Ok));
    assert_eq!(open(&rig, &short, session_request("vol", 3)).await, denied);
    let second = open(&rig, &short, session_request("vol", 1)).await.unwrap();

    let MasterReply::Tokens(listed) = rig.ok(MasterCall::ListTokens).await else { panic!("no tokens") };
    assert!(listed[0].trouble.starts_with("expired"), "{listed:?}");
    assert_eq!(revoke(&rig, &short).await, [(second.session, true)]);
    assert_eq!(open(&rig, &short, resuming(&second, 1)).await, denied);
}

#[tokio::test(start_paused = true)]
async fn a_session_from_before_the_upgrade_is_asked_for_its_token_and_named_until_then() {
    let rig = cluster().await;
    let [taken, kept] = [token(&rig, access(AccessRole::Volume)).await, token(&rig, access(AccessRole::Volume)).await];
    let SessionRequest { volume, mount, token, client, read_only, .. } = session_request("vol", 1);
    let session = SessionId(77);
    let old = OpenSession { volume, session, resume: false, mount, token, client, read_only, at_ns: 1 };
    rig.log.propose(ClusterCommand::OpenSession(old)).await.unwrap().unwrap();
    let wants_token = async || {
        let token = rig.view(|s| s.session(session).unwrap().token);
        let reply = rig.ok(MasterCall::RenewSession(session, token, Vec::new())).await;
        matches!(reply, MasterReply::Lease(lease) if lease.wants_token)
    };
    assert!(wants_token().await);
    assert_eq!(revoke(&rig, &taken).await, [(session, false)]);
    open(&rig, &kept, SessionRequest { session, ..session_request("vol", 1) }).await.unwrap();
    assert!(!wants_token().await);
    assert_eq!(revoke(&rig, &taken).await, []);
}

/// Checks: PROTOCOL 40.
#[tokio::test(start_paused = true)]
async fn a_mount_is_dead_after_a_lease_without_renewal_or_vouching() {
    let rig = cluster().await;
    let grant = rig.session("vol", 1).await;
    let confirm = async |watched_ms| {
        rig.call(MasterCall::ConfirmDead(resuming(&grant, 1), watched_ms)).await.map(drop).map_err(|r| r.error)
    };
    pause(5).await;
    assert_eq!(confirm(4_000).await, Err(FsError::Conflict), "it may have renewed just before a reboot");
    renew(&rig, &grant).await.unwrap();
    assert_eq!(confirm(4_000).await, Err(FsError::InUse));
    pause(15).await;
    rig.ok(MasterCall::Vouch(MountId(1), 0)).await;
    pause(10).await;
    assert_eq!((confirm(0).await, confirm(11_000).await), (Err(FsError::Conflict), Err(FsError::InUse)));
    pause(11).await;
    assert_eq!(confirm(0).await, Ok(()));
}
