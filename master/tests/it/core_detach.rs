//! Detaching and deleting while metanodes are away, and mounts that a node makes anew.

use crate::fake::*;
use fusefs_types::{FsError, Incarnation, SessionId, Token, VolumeId, cluster::*};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

fn publish(node: &str, mode: AccessMode) -> MasterCall {
    let (volume, part, node) = ("vol".into(), String::new(), node.into());
    MasterCall::PublishVolume(PublishSpec { volume, part, node, mode, read_only: false })
}

/// A volume, two nodes that can mount it, one metanode.
async fn rig() -> Rig {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    for node in ["node-a", "node-b"] {
        rig.ok(MasterCall::AddMounter(node.into())).await;
    }
    rig
}

async fn attached(rig: &Rig, node: &str, mode: AccessMode) -> Token {
    let MasterReply::Published(p) = rig.ok(publish(node, mode)).await else { panic!("no publication") };
    Token { attach: p.generation, incarnation: Incarnation(1) }
}

async fn mounted(rig: &Rig, mount: u128, token: Token) -> SessionGrant {
    let request = SessionRequest { token, ..session_request("vol", mount) };
    let MasterReply::Session(grant) = rig.ok(MasterCall::OpenSession(request)).await else { panic!("no session") };
    *grant
}

fn metanodes_are_away(rig: &Rig, away: bool) {
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = away);
}

async fn detached(rig: &Rig, node: &str) {
    let begun = Instant::now();
    rig.ok(MasterCall::UnpublishVolume("vol".into(), String::new(), node.into())).await;
    assert!(begun.elapsed() < Duration::from_secs(10), "{:?}", begun.elapsed());
}

/// Checks: PROTOCOL 14; SEMANTICS detaching.
#[tokio::test(start_paused = true)]
async fn detaching_needs_no_metanode_and_the_next_node_waits_for_the_fence() {
    let (rig, mode) = (rig().await, AccessMode::SingleNodeWriter);
    let old = mounted(&rig, 1, attached(&rig, "node-a", mode).await).await;
    let p = old.map.partitions[0].id;
    rig.ok(MasterCall::AttachSession(old.session, p, old.token)).await;
    metanodes_are_away(&rig, true);
    detached(&rig, "node-a").await;
    let renewal = MasterCall::RenewSession(old.session, old.token, vec![]);
    assert_eq!(rig.refused(renewal).await.error, FsError::Stale, "the old node gets no lease");
    assert_eq!(rig.refused(publish("node-b", mode)).await.error, FsError::Conflict, "the partition does not know yet");
    assert_eq!(rig.refused(publish("node-a", mode)).await.error, FsError::Conflict);
    detached(&rig, "node-a").await; // asked again
    metanodes_are_away(&rig, false);
    rig.until("the fence", |r| r.view(|s| s.publications().count() == 0)).await;
    assert!(rig.nodes.0.lock().ended.contains(&(p, old.session)));
    attached(&rig, "node-b", mode).await;
}

#[tokio::test(start_paused = true)]
async fn the_next_writer_among_many_readers_waits_for_the_fence() {
    let (rig, mode) = (rig().await, AccessMode::MultiNodeSingleWriter);
    let old = mounted(&rig, 1, attached(&rig, "node-a", mode).await).await;
    rig.ok(MasterCall::AttachSession(old.session, old.map.partitions[0].id, old.token)).await;
    metanodes_are_away(&rig, true);
    detached(&rig, "node-a").await;
    assert_eq!(rig.refused(publish("node-b", mode)).await.error, FsError::Conflict);
    metanodes_are_away(&rig, false);
    rig.until("the fence", |r| r.view(|s| s.publications().count() == 0)).await;
    let MasterReply::Published(next) = rig.ok(publish("node-b", mode)).await else { panic!("no publication") };
    assert!(next.writer);
}

/// Checks: SEMANTICS detaching.
#[tokio::test(start_paused = true)]
async fn a_detached_volume_is_deleted_while_metanodes_are_away() {
    let rig = rig().await;
    let old = mounted(&rig, 1, attached(&rig, "node-a", AccessMode::MultiNodeMultiWriter).await).await;
    rig.ok(MasterCall::AttachSession(old.session, old.map.partitions[0].id, old.token)).await;
    metanodes_are_away(&rig, true);
    let delete = MasterCall::DeleteVolume("vol".into(), false);
    assert_eq!(rig.refused(delete.clone()).await.error, FsError::InUse);
    detached(&rig, "node-a").await;
    rig.ok(delete).await;
    let MasterReply::Publications(left) = rig.ok(MasterCall::ListPublications(VolumeId(0))).await else { panic!() };
    assert!(left.iter().all(|p| p.ending), "{left:?}");
    metanodes_are_away(&rig, false);
    rig.until("the deletion", |r| r.view(|s| s.volumes().count() == 0)).await;
}

#[tokio::test(start_paused = true)]
async fn no_node_has_a_volume_that_is_deleted_by_force() {
    let rig = rig().await;
    let old = mounted(&rig, 1, attached(&rig, "node-a", AccessMode::MultiNodeMultiWriter).await).await;
    rig.ok(MasterCall::AttachSession(old.session, old.map.partitions[0].id, old.token)).await;
    metanodes_are_away(&rig, true);
    rig.ok(MasterCall::DeleteVolume("vol".into(), true)).await;
    let MasterReply::Publications(left) = rig.ok(MasterCall::ListPublications(VolumeId(0))).await else { panic!() };
    assert_eq!(left.iter().map(|p| p.ending).collect::<Vec<_>>(), [true]);
    let MasterReply::Info(info) = rig.ok(MasterCall::Info).await else { panic!() };
    let removals: Vec<_> = info.removals.iter().map(|r| (r.name.as_str(), r.removed)).collect();
    assert_eq!(removals, [("vol", 0)], "people see how far the deletion is");
}

/// A power cut: the node's session is silent, and the mount that the node makes anew gets another one.
/// Checks: PROTOCOL 12.
#[tokio::test(start_paused = true)]
async fn a_mount_that_is_made_anew_ends_the_silent_sessions_before_it() {
    let (rig, mode) = (rig().await, AccessMode::MultiNodeMultiWriter);
    let (a, b) = (attached(&rig, "node-a", mode).await, attached(&rig, "node-b", mode).await);
    let before = mounted(&rig, 1, a).await;
    let others = [mounted(&rig, 2, b).await.session, rig.session("vol", 3).await.session];
    let pass = |s| sleep_until(Instant::now() + Duration::from_secs(s));
    pass(1).await;
    let now = mounted(&rig, 4, a).await;
    let open = || rig.view(|s| s.sessions().filter(|x| x.ending.is_none()).map(|x| x.id).collect::<Vec<SessionId>>());
    // Its journal is being written to the volume: that client renews the lease.
    for _ in 0..5 {
        pass(5).await;
        for g in [&before, &now] {
            rig.ok(MasterCall::RenewSession(g.session, g.token, vec![])).await;
        }
    }
    assert_eq!(open().len(), 4);
    for _ in 0..5 {
        pass(5).await;
        rig.ok(MasterCall::RenewSession(now.session, now.token, vec![])).await;
    }
    let open = open();
    assert!(!open.contains(&before.session), "it ends within the time of a lease");
    assert!(open.contains(&now.session) && others.iter().all(|s| open.contains(s)), "silence alone ends no session");
}

/// Its journal lies in another directory: the new mount finds it only when it has a session of its own.
/// Checks: PROTOCOL 12.
#[tokio::test(start_paused = true)]
async fn a_mount_that_is_made_anew_may_first_take_over_the_session_before_it() {
    let rig = rig().await;
    let token = attached(&rig, "node-a", AccessMode::MultiNodeMultiWriter).await;
    let before = mounted(&rig, 1, token).await;
    let pass = |s| sleep_until(Instant::now() + Duration::from_secs(s));
    pass(30).await;
    mounted(&rig, 2, token).await;
    pass(5).await;
    let next = Token { incarnation: Incarnation(2), ..token };
    let again = SessionRequest { session: before.session, token: next, ..session_request("vol", 1) };
    rig.ok(MasterCall::OpenSession(again)).await;
}
