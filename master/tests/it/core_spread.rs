//! Replicas and leaders that are well are spread: over zones from the beginning, and later when all is in order.

use crate::fake::*;
use fusefs_cluster_state::{
    ClusterState,
    record::{MoveReason, Partition},
};
use fusefs_master::MasterSettings;
use fusefs_types::{NodeId, ReplicaId, cluster::*};
use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::time::Instant;

const HOSTS: [&str; 5] = ["a", "b", "c", "d", "e"];
/// Clusters so far: each has a store of its own.
static CLUSTERS: AtomicU64 = AtomicU64::new(0);

async fn seconds(n: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(n)).await;
}

/// So many metanodes, and a volume with so many partitions.
async fn cluster(nodes: usize, partitions: u32, settings: MasterSettings) -> Rig {
    let rig = Rig::start(&HOSTS[..nodes], settings, None).await;
    rig.store(&format!("spread{}", CLUSTERS.fetch_add(1, Ordering::Relaxed))).await;
    rig.ok(MasterCall::CreateVolume(VolumeSpec { partitions, ..spec("vol") })).await;
    rig
}

fn give_zones(rig: &Rig, zones: &[&str]) {
    let mut fake = rig.nodes.0.lock();
    fake.nodes.values_mut().zip(zones).for_each(|(node, zone)| node.zone = (*zone).into());
}

/// Replicas on a metanode.
fn on(s: &ClusterState, id: u128) -> usize {
    s.partitions().filter(|p| p.members.iter().any(|(_, node)| *node == NodeId(id))).count()
}

#[tokio::test(start_paused = true)]
async fn replicas_are_spread_over_the_zones_that_metanodes_tell() {
    let rig = cluster(5, 3, quick_settings()).await;
    give_zones(&rig, &["z1", "z1", "z1", "z2", "z3"]);
    rig.until("zones", |r| r.view(ClusterState::is_zoned)).await;
    let in_zones = "3 replicas on 3 hosts in 3 zones: survives 1 node";
    assert_eq!(rig.volume("new").await.redundancy, in_zones);
    let MasterReply::Volume(older) = rig.ok(MasterCall::GetVolume("vol".into())).await else { panic!() };
    assert!(older.redundancy.contains(" zone"), "{}", older.redundancy);
    // The older volume follows when all has been in order for a while.
    let apart = |s: &ClusterState, p: &Partition| {
        let mut zones: Vec<&str> = p.members.iter().map(|(_, node)| s.zone(*node)).collect();
        zones.sort_unstable();
        zones == ["z1", "z2", "z3"]
    };
    rig.until("replicas in all zones", |r| r.view(|s| s.moves().count() == 0 && s.partitions().all(|p| apart(s, p))))
        .await;
    seconds(2).await;
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = n.id == 5);
    seconds(5).await;
    let MasterReply::Info(info) = rig.ok(MasterCall::Info).await else { panic!() };
    let seen: Vec<(&str, bool)> = info.nodes.iter().map(|n| (n.zone.as_str(), n.alive)).collect();
    assert_eq!(seen, [("z1", true), ("z1", true), ("z1", true), ("z2", true), ("z3", false)]);
    assert!(info.nodes.iter().all(|n| n.bytes == u64::from(n.replicas) << 20));
}

#[tokio::test(start_paused = true)]
async fn a_new_metanode_gets_replicas_when_all_has_been_in_order_for_long() {
    for (after_ms, gets) in [(300_000, true), (0, false)] {
        let settings = MasterSettings { balance_after_ms: after_ms, ..quick_settings() };
        let rig = cluster(3, 12, settings).await;
        rig.add_node("d", 4).await;
        seconds(280).await;
        assert_eq!(rig.view(|s| (on(s, 4), s.moves().count())), (0, 0));
        if gets {
            rig.until("its share", |r| r.view(|s| on(s, 4) >= 6)).await;
        } else {
            seconds(900).await;
            assert_eq!(rig.view(|s| on(s, 4)), 0);
        }
    }
}

/// Checks: SEMANTICS placement.
#[tokio::test(start_paused = true)]
async fn a_replica_that_is_well_stays_when_another_one_is_lost() {
    let rig = cluster(3, 12, MasterSettings { heal_grace_ms: 60_000, ..quick_settings() }).await;
    rig.nodes.0.lock().raft.copy_beats = 400;
    rig.add_node("d", 4).await;
    rig.until("a copy", |r| r.nodes.0.lock().groups.values().any(|g| !g.learners.is_empty())).await;
    let m = rig.view(|s| *s.moves().next().unwrap());
    let members = || rig.view(|s| s.partition(m.partition).unwrap().members.clone());
    let before = members();
    let (_, lost) = *before.iter().find(|(replica, _)| *replica != m.old).unwrap();
    rig.nodes.0.lock().nodes.values_mut().filter(|n| n.id == lost.0).for_each(|n| n.down = true);
    rig.until("the end of the move", |r| r.view(|s| s.moves().count() == 0)).await;
    assert_eq!(members(), before);
    seconds(100).await;
    let repairs = |s: &ClusterState| s.moves().any(|m| (m.why, m.to) == (MoveReason::Lost, NodeId(4)));
    assert!(rig.view(repairs), "its target is passed over");
}

/// How many partitions each metanode leads.
fn led(rig: &Rig) -> Vec<usize> {
    let fake = rig.nodes.0.lock();
    let leads = |p: &Partition, id: NodeId| p.members.contains(&(fake.groups[&p.id].leader, id));
    rig.view(|s| s.nodes().map(|n| s.partitions().filter(|p| leads(p, n.id)).count()).collect())
}

/// Checks: SEMANTICS placement.
#[tokio::test(start_paused = true)]
async fn leaders_are_spread_again_after_a_restart() {
    for balance_leaders in [true, false] {
        let rig = cluster(3, 9, MasterSettings { balance_leaders, ..quick_settings() }).await;
        // The others were restarted, one after the other.
        let second = |p: &Partition| p.members.iter().find(|(_, node)| *node == NodeId(2)).map(|(r, _)| (p.id, *r));
        let all: Vec<(_, ReplicaId)> = rig.view(|s| s.partitions().filter_map(second).collect());
        all.iter().for_each(|(p, replica)| rig.nodes.0.lock().groups.get_mut(p).unwrap().leader = *replica);
        seconds(40).await;
        // So quick a restart is no silence.
        let record = rig.view(|s| s.node(NodeId(3)).unwrap().clone());
        rig.ok(MasterCall::Register(record)).await;
        seconds(40).await;
        assert_eq!(led(&rig), [0, 9, 0], "the next one may be about to restart");
        seconds(60).await;
        assert_eq!(led(&rig), if balance_leaders { [3, 3, 3] } else { [0, 9, 0] });
        seconds(60).await;
        assert_eq!(rig.nodes.0.lock().sent.len(), if balance_leaders { 6 } else { 0 }, "and none goes back");
    }
}
