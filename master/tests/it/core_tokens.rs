//! The cluster gets another token while it works.

use crate::fake::*;
use bytes::Bytes;
use fusefs_types::{FsError, auth::ClusterToken, cluster::*, ops::Envelope};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

async fn heartbeats_later() {
    sleep_until(Instant::now() + Duration::from_secs(2)).await;
}

/// Whether `fusefs status` names the metanode as one that does not know the newest token.
async fn is_late(rig: &Rig, token: &ClusterToken) -> bool {
    let MasterReply::Info(info) = rig.core.call(envelope(Some(token)), MasterCall::Info, 0).await.unwrap() else {
        panic!("no info")
    };
    info.problem_lines().iter().any(|line| line.starts_with("metanode a:7401") && line.contains("newest cluster token"))
}

/// Checks: SEMANTICS rotation.
#[tokio::test(start_paused = true)]
async fn sessions_and_metanodes_outlive_changes_of_the_cluster_token() {
    let [a, b, c] = [b"the-token-number-a", b"the-token-number-b", b"the-token-number-c"]
        .map(|token| ClusterToken::new(token).unwrap());
    let rig = Rig::start(&["a"], quick_settings(), Some(a.clone())).await;
    rig.store("st").await;
    let v = rig.volume("vol").await;
    let mine = rig.session("vol", 1).await;
    // The secret that a renewal with `secret` brings; empty = it stays.
    let renew = async |secret: &Bytes| {
        let (credential, session) = (secret.clone(), mine.session);
        let own = Envelope { credential, session, volume: v.id, ..envelope(None) };
        match rig.core.call(own, MasterCall::RenewSession(session, mine.token, vec![]), 0).await {
            Ok(MasterReply::Lease(lease)) => Ok(lease.secret),
            Ok(other) => panic!("{other:?}"),
            Err(refusal) => Err(refusal.error),
        }
    };
    assert_eq!(renew(&mine.secret).await, Ok(Bytes::new()));

    // The metanode has not read the new token file yet.
    rig.nodes.0.lock().token = Some(a.clone());
    assert!(rig.core.tokens().learn(vec![b.clone()]));
    heartbeats_later().await;
    assert_eq!(renew(&mine.secret).await, Ok(Bytes::new()), "the metanode would refuse a newer one");
    assert!(is_late(&rig, &b).await);
    rig.volume("made-meanwhile").await;

    rig.nodes.0.lock().token = Some(b.clone());
    heartbeats_later().await;
    assert!(!is_late(&rig, &b).await);
    let second = renew(&mine.secret).await.unwrap();
    assert_eq!(second[..], b.session_secret(mine.session, v.id));
    assert_eq!(renew(&second).await, Ok(Bytes::new()));
    assert!(renew(&mine.secret).await.is_ok(), "the first one is good until the next change");

    assert!(rig.core.tokens().learn(vec![c]));
    assert_eq!(renew(&mine.secret).await, Err(FsError::Unauthenticated));
    assert_eq!(renew(&second).await, Ok(Bytes::new()));
}
