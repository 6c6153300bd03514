//! What each secret opens: every call is tried with every credential. And the life of access tokens.

use crate::{
    core_auth::{attached, every_call},
    fake::*,
};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_cluster_state::{ClusterState, LEVEL};
use fusefs_master::NodeProofs;
use fusefs_types::{
    FsError,
    auth::{AccessRole, ClusterToken, SessionLimits, access_words},
    cluster::*,
    ops::Envelope,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// Holders that may make a call besides those of the cluster token: a = admin, o = operator, v = user of the volume,
/// r = reader of metrics, n = the node plugin, s = the session itself, m = mount token.
const TABLE: &[(&str, &str)] = &[
    ("register", ""),
    ("heartbeat", ""),
    ("info", "ao"),
    ("add_store", "a"),
    ("list_stores", "ao"),
    ("probe_store", "ao"),
    ("remove_store", "a"),
    ("set_default_store", "a"),
    ("set_store_sts", "a"),
    ("set_store_address", "a"),
    ("rekey_store", "a"),
    ("sources", "a"),
    ("source_access", "as"),
    ("create_volume", "a"),
    ("get_volume", "ao"),
    ("list_volumes", "aon"),
    ("expand_volume", "ao"),
    ("delete_volume", "a"),
    ("get_map", "aos"),
    ("open_session", "avm"),
    ("renew_session", "s"),
    ("attach_session", "a"),
    ("close_session", "s"),
    ("revoke_session", ""),
    ("end_session", "ao"),
    ("sessions_of", ""),
    ("list_sessions", "aon"),
    ("store_access", "as"),
    ("add_mounter", "n"),
    ("publish_volume", ""),
    ("unpublish_volume", ""),
    ("list_publications", "aon"),
    ("mount_token", "n"),
    ("own_faults", "ao"),
    ("drain_node", "ao"),
    ("remove_node", "ao"),
    ("list_partitions", "ao"),
    ("move_replica", "ao"),
    ("hand_over", "ao"),
    ("set_replicas", "ao"),
    ("list_masters", "aor"),
    ("change_masters", "a"),
    ("join_masters", ""),
    ("create_token", "a"),
    ("list_tokens", "a"),
    ("revoke_token", "a"),
    ("prove_node", ""),
    ("recover_partition", "a"),
    ("restart_replica", "ao"),
    ("set_trash", "a"),
    ("overview", "ao"),
    ("create_snapshot", "a"),
    ("delete_snapshot", "a"),
    ("list_backups", "ao"),
    ("set_backup", "a"),
    ("clone_volume", "a"),
    ("permit_deletion", ""),
    ("set_partitions", "a"),
    ("points", "a"),
    ("set_evict_after", "a"),
    ("report_blockers", ""),
    ("vouch", "avnm"),
    ("may_return", "avm"),
    ("confirm_dead", "avm"),
    ("require_tls", "a"),
    ("check_store", ""),
];

pub async fn cluster() -> Rig {
    let token = ClusterToken::new(b"a-token-of-this-cluster").unwrap();
    let rig = Rig::start(&["a"], quick_settings(), Some(token)).await;
    rig.until("the newest level", |r| r.view(ClusterState::level) == LEVEL).await;
    rig.store("st").await;
    rig.volume("vol").await;
    rig
}

pub fn access(role: AccessRole) -> AccessSpec {
    let (volume, node) = match role {
        AccessRole::Volume => ("vol", ""),
        AccessRole::Node => ("", "node-a"),
        _ => ("", ""),
    };
    let (note, volume, node) = ("jane".into(), volume.into(), node.into());
    AccessSpec { role, note, volume, read_only: false, node, life_s: 3600 }
}

pub async fn token(rig: &Rig, spec: AccessSpec) -> Bytes {
    match rig.ok(MasterCall::CreateToken(spec)).await {
        MasterReply::Token(token) => token,
        other => panic!("{other:?}"),
    }
}

pub async fn ask(rig: &Rig, credential: &Bytes, call: MasterCall) -> Result<MasterReply, FsError> {
    let envelope = Envelope { credential: credential.clone(), ..envelope(None) };
    rig.core.call(envelope, call, 0).await.map_err(|r| r.error)
}

/// Checks: PROTOCOL 50; SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn every_call_is_allowed_exactly_where_the_table_says() {
    for holder in ['c', 'a', 'o', 'v', 'r', 'n', 's', 'm'] {
        let rig = cluster().await;
        let mine = rig.session("vol", 1).await;
        let (generation, mount) = attached(&rig, "vol", "node-a", false).await;
        let credential = match holder {
            'a' => token(&rig, access(AccessRole::Admin)).await,
            'o' => token(&rig, access(AccessRole::Operator)).await,
            'v' => token(&rig, access(AccessRole::Volume)).await,
            'r' => token(&rig, access(AccessRole::Metrics)).await,
            'n' => token(&rig, access(AccessRole::Node)).await,
            's' => mine.secret.clone(),
            'm' => mount,
            _ => rig.token.as_ref().unwrap().credential(),
        };
        let mut envelope = Envelope { credential, ..envelope(None) };
        if holder == 's' {
            (envelope.session, envelope.volume, envelope.token) = (mine.session, mine.volume.id, mine.token);
        }
        let calls = every_call(mine.volume.id, mine.session);
        assert_eq!(calls.len(), TABLE.len());
        for mut call in calls {
            match &mut call {
                MasterCall::AddMounter(node) => *node = "node-a".into(),
                MasterCall::OpenSession(r) | MasterCall::MayReturn(r) | MasterCall::ConfirmDead(r, _)
                    if holder == 'm' =>
                {
                    r.token.attach = generation
                }
                MasterCall::Vouch(_, attach) => *attach = generation,
                _ => {}
            }
            let name = call.name();
            let (_, holders) = TABLE.iter().find(|(call, _)| *call == name).unwrap_or_else(|| panic!("{name}"));
            // No master checks proofs here.
            let wanted = holders.contains(holder) || (holder == 'c' && name != "prove_node");
            let reply = rig.core.call(envelope.clone(), call, 0).await;
            let refused = reply.as_ref().is_err_and(|r| r.error == FsError::Unauthenticated);
            assert_eq!(!refused, wanted, "{holder} {name}: {reply:?}");
        }
    }
}

/// Checks: SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn an_access_token_ends_when_it_is_revoked_or_its_time_is_over() {
    let rig = cluster().await;
    let [kept, taken] = [token(&rig, access(AccessRole::Operator)).await, token(&rig, access(AccessRole::Admin)).await];
    let short = token(&rig, AccessSpec { life_s: 5, ..access(AccessRole::Operator) }).await;
    for credential in [&kept, &taken, &short] {
        assert!(ask(&rig, credential, MasterCall::Info).await.is_ok());
    }
    let odd = AccessSpec { read_only: true, ..access(AccessRole::Operator) };
    assert_eq!(rig.refused(MasterCall::CreateToken(odd)).await.error, FsError::Invalid, "no restriction is dropped");
    let id = access_words(&taken).unwrap().id;
    assert_eq!(ask(&rig, &kept, MasterCall::RevokeToken(id)).await, Err(FsError::Unauthenticated));
    assert_eq!(ask(&rig, &taken, MasterCall::RevokeToken(id)).await, Ok(MasterReply::Ok), "also by its holder");
    assert_eq!(ask(&rig, &taken, MasterCall::Info).await, Err(FsError::Unauthenticated));
    sleep_until(Instant::now() + Duration::from_secs(6)).await;
    assert_eq!(ask(&rig, &short, MasterCall::Info).await, Err(FsError::Unauthenticated));

    // One that was made by other means is not in the table.
    let cluster = rig.token.clone().unwrap();
    let mut claim = access_words(&kept).unwrap();
    claim.id += 1;
    assert_eq!(ask(&rig, &cluster.access_token(&claim), MasterCall::Info).await, Err(FsError::Unauthenticated));

    let next = ClusterToken::new(b"the-next-token-of-it").unwrap();
    rig.core.tokens().learn(vec![next]);
    let MasterReply::Tokens(all) = rig.ok(MasterCall::ListTokens).await else { panic!("no tokens") };
    let mut troubles: Vec<&str> = all.iter().map(|t| t.trouble.as_str()).collect();
    troubles.sort_unstable();
    assert_eq!(troubles, ["expires with the next rotation of the cluster token", "revoked"]);
    assert!(all.iter().all(|t| t.note == "jane" && t.volume.is_empty()));
    let MasterReply::Info(info) = rig.ok(MasterCall::Info).await else { panic!("no info") };
    let announced = info.faults.iter().filter(|f| f.fault.is_notice() && f.fault.text.contains("next rotation"));
    assert_eq!(announced.map(|f| f.who.as_str()).collect::<Vec<_>>(), ["1 access token(s)"], "{:?}", info.faults);

    rig.core.tokens().learn(vec![ClusterToken::new(b"and-the-one-after-that").unwrap()]);
    let envelope = Envelope { credential: kept, ..envelope(None) };
    let refusal = rig.core.call(envelope, MasterCall::Info, 0).await.unwrap_err();
    assert!(refusal.message.contains("expired with a rotation"), "{}", refusal.message);
}

/// Checks: SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn the_user_of_a_volume_mounts_that_volume_and_no_other() {
    let rig = cluster().await;
    rig.volume("other").await;
    let writer = token(&rig, access(AccessRole::Volume)).await;
    let reader = token(&rig, AccessSpec { read_only: true, ..access(AccessRole::Volume) }).await;
    let open = async |credential: &Bytes, volume: &str, mount, read_only| {
        let request = SessionRequest { read_only, ..session_request(volume, mount) };
        let response = ask(&rig, credential, MasterCall::OpenSession(request)).await;
        response.map(|reply| match reply {
            MasterReply::Session(grant) => SessionLimits::in_secret(&grant.secret).read_only,
            other => panic!("{other:?}"),
        })
    };
    let denied = Err(FsError::Unauthenticated);
    assert_eq!(open(&writer, "vol", 10, false).await, Ok(false));
    assert_eq!(open(&writer, "other", 11, false).await, denied);
    assert_eq!(open(&reader, "vol", 12, false).await, denied);
    assert_eq!(open(&reader, "vol", 12, true).await, Ok(true), "metanodes take no change of it");
    assert_eq!(open(&reader, "vol", 10, true).await, denied, "the session of a writer, whose secret writes");
    // Not under the right of a node, and not in place of its mount.
    let (generation, mount) = attached(&rig, "vol", "node-a", false).await;
    let mut request = session_request("vol", 13);
    request.token.attach = generation;
    assert!(ask(&rig, &mount, MasterCall::OpenSession(request.clone())).await.is_ok());
    assert_eq!(ask(&rig, &writer, MasterCall::OpenSession(request)).await, Err(FsError::Unauthenticated));
    assert_eq!(open(&writer, "vol", 13, false).await, denied);
    rig.ok(MasterCall::DeleteVolume("vol".into(), true)).await;
    assert_eq!(open(&writer, "vol", 14, false).await, Err(FsError::Fenced));
}

/// Knows one proof, and counts the requests.
#[derive(Default)]
struct OneProof(AtomicUsize);

#[async_trait]
impl NodeProofs for OneProof {
    async fn node_of(&self, proof: &str) -> Result<String, MasterRefusal> {
        self.0.fetch_add(1, Ordering::Relaxed);
        let refusal =
            || MasterRefusal { error: FsError::Unauthenticated, message: "no".into(), leader: None, cause: None };
        (proof == "proof-of-node-a").then(|| "node-a".to_owned()).ok_or_else(refusal)
    }
}

/// Checks: SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn a_node_gets_a_token_for_its_proof_and_sees_only_what_is_published_there() {
    let rig = cluster().await;
    rig.volume("other").await;
    let (generation, _) = attached(&rig, "vol", "node-a", false).await;
    attached(&rig, "other", "node-b", false).await;
    rig.core.prove_nodes_by(Arc::<OneProof>::default());
    let prove = async |proof: &str| ask(&rig, &Bytes::new(), MasterCall::ProveNode(proof.into())).await;
    assert_eq!(prove("proof-of-node-b").await, Err(FsError::Unauthenticated));
    let Ok(MasterReply::Token(node)) = prove("proof-of-node-a").await else { panic!("no token") };

    let mount = |node: &str| MasterCall::MountToken("vol".into(), node.into(), generation);
    assert!(ask(&rig, &node, mount("node-a")).await.is_ok());
    assert_eq!(ask(&rig, &node, mount("node-b")).await, Err(FsError::Unauthenticated));
    assert_eq!(ask(&rig, &node, MasterCall::AddMounter("node-b".into())).await, Err(FsError::Unauthenticated));
    let Ok(MasterReply::Publications(rights)) =
        ask(&rig, &node, MasterCall::ListPublications(fusefs_types::VolumeId(0))).await
    else {
        panic!("no publications")
    };
    assert_eq!(rights.iter().map(|p| p.node.as_str()).collect::<Vec<_>>(), ["node-a"]);
    let Ok(MasterReply::Volumes(volumes)) = ask(&rig, &node, MasterCall::ListVolumes).await else {
        panic!("no volumes")
    };
    assert_eq!(volumes.iter().map(|v| v.name.as_str()).collect::<Vec<_>>(), ["vol"]);
    let mut own = session_request("vol", 20);
    own.token.attach = generation;
    rig.ok(MasterCall::OpenSession(own)).await;
    rig.session("vol", 21).await;
    let Ok(MasterReply::Sessions(sessions)) = ask(&rig, &node, MasterCall::ListSessions(volumes[0].id)).await else {
        panic!("no sessions")
    };
    assert_eq!(sessions.iter().map(|s| s.token.attach).collect::<Vec<_>>(), [generation]);
    rig.volume("left").await;
    let MasterReply::Volume(left) = rig.ok(MasterCall::GetVolume("left".into())).await else { panic!("no volume") };
    assert!(ask(&rig, &node, MasterCall::ListPublications(left.id)).await.is_ok());
    rig.ok(MasterCall::DeleteVolume("left".into(), false)).await;
    assert_eq!(ask(&rig, &node, MasterCall::ListPublications(left.id)).await, Err(FsError::NotFound));
    rig.ok(MasterCall::ListPublications(left.id)).await;
    sleep_until(Instant::now() + Duration::from_secs(3601)).await;
    assert_eq!(ask(&rig, &node, mount("node-a")).await, Err(FsError::Unauthenticated));
}

#[tokio::test(start_paused = true)]
async fn unauthenticated_callers_do_not_have_the_api_server_asked_all_the_time() {
    let rig = cluster().await;
    let proofs = Arc::<OneProof>::default();
    rig.core.prove_nodes_by(proofs.clone());
    let prove = async |from: &str, proof: &str| {
        let call = MasterCall::ProveNode(proof.into());
        let reply = rig.core.call_from(Some(from.parse().unwrap()), Envelope::default(), call, 0).await;
        reply.map(drop).map_err(|r| r.error)
    };
    for n in 0..100 {
        assert!(prove("10.0.0.1:1000", &format!("guess {n}")).await.is_err());
    }
    let asked = proofs.0.load(Ordering::Relaxed);
    assert!(asked < 20, "{asked} questions");
    assert_eq!(prove("10.0.0.1:1001", "proof-of-node-a").await, Err(FsError::Overloaded));
    assert_eq!(prove("10.0.0.2:1000", "proof-of-node-a").await, Ok(()), "others are not held up");
    sleep_until(Instant::now() + Duration::from_secs(61)).await;
    assert_eq!(prove("10.0.0.1:1002", "proof-of-node-a").await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_expiry_is_announced_two_weeks_ahead() {
    let rig = cluster().await;
    let announced = async || {
        let MasterReply::Info(info) = rig.ok(MasterCall::Info).await else { panic!("no info") };
        assert_eq!(info.problem_lines(), [""; 0], "scripts wait for a cluster without problems");
        let notices = info.faults.iter().filter(|f| f.who == "token jane").count();
        (notices, rig.core.metrics().contains("fusefs_problems{key=\"credential\"} 1"))
    };
    let lasting = token(&rig, AccessSpec { life_s: 14 * 86_400 + 5, ..access(AccessRole::Operator) }).await;
    assert_eq!(announced().await, (0, false));
    token(&rig, AccessSpec { life_s: 3600, ..access(AccessRole::Operator) }).await;
    assert_eq!(announced().await, (1, false), "a short life was intended");
    sleep_until(Instant::now() + Duration::from_secs(6)).await;
    assert_eq!(announced().await, (2, true));
    rig.ok(MasterCall::RevokeToken(access_words(&lasting).unwrap().id)).await;
    assert_eq!(announced().await, (1, false));
}
