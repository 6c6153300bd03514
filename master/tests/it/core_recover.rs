//! A partition that has lost two of its three replicas for good goes on with the third, by order.

use crate::fake::*;
use fusefs_master::MasterSettings;
use fusefs_types::{FsError, NodeId, PartitionId, ReplicaId, VolumeId, cluster::*};
use std::time::Duration;
use tokio::time::Instant;

async fn seconds(n: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(n)).await;
}

fn down(rig: &Rig, id: u128, yes: bool) {
    rig.nodes.0.lock().nodes.values_mut().filter(|n| n.id == id).for_each(|n| n.down = yes);
}

fn members(rig: &Rig) -> Vec<u128> {
    rig.view(|s| s.partitions().next().unwrap().members.iter().map(|(_, node)| node.0).collect())
}

async fn partition(rig: &Rig) -> PartitionStatus {
    match rig.ok(MasterCall::ListPartitions(VolumeId(0))).await {
        MasterReply::Partitions(mut all) => all.remove(0),
        other => panic!("{other:?}"),
    }
}

/// Five metanodes, and one partition that has three replicas. The third one lags, and is all that is left.
async fn two_lost() -> (Rig, PartitionId, Vec<u128>) {
    let settings = MasterSettings { heal_grace_ms: 60_000, ..quick_settings() };
    let rig = Rig::start(&["a", "b", "c", "d", "e"], settings, None).await;
    rig.store("lost-two").await;
    rig.ok(MasterCall::CreateVolume(VolumeSpec { partitions: 1, ..spec("vol") })).await;
    let places = members(&rig);
    rig.nodes.0.lock().nodes.values_mut().filter(|n| n.id == places[2]).for_each(|n| n.behind = 7);
    seconds(2).await;
    [places[0], places[1]].iter().for_each(|id| down(&rig, *id, true));
    let id = rig.view(|s| s.partitions().next().unwrap().id);
    (rig, id, places)
}

#[tokio::test(start_paused = true)]
async fn one_replica_goes_on_and_redundancy_is_made_anew() {
    let (rig, id, places) = two_lost().await;
    seconds(5).await;
    let seen = partition(&rig).await;
    let logs: Vec<u64> = seen.members.iter().map(|m| m.log.index).collect();
    assert_eq!((seen.executed, logs), (100, vec![0, 0, 93]), "what may be lost is known");
    let recover = || MasterCall::RecoverPartition(id, String::new());
    rig.ok(recover()).await;
    rig.ok(recover()).await;
    rig.until("one replica", |r| members(r) == [places[2]] && r.view(|s| s.moves().count() == 0)).await;
    rig.ok(recover()).await;
    // Two of five metanodes are silent: that does not look like a network partition.
    rig.until("three replicas", |r| members(r).len() == 3 && r.view(|s| s.moves().count() == 0)).await;
    assert!(members(&rig).contains(&places[2]));
    // The lost disks come back.
    [places[0], places[1]].iter().for_each(|id| down(&rig, *id, false));
    rig.until("old replicas are destroyed", |r| r.view(|s| s.doomed().count() == 0)).await;
    assert_eq!(rig.refused(recover()).await.error, FsError::Conflict, "it needs none any more");
}

#[tokio::test(start_paused = true)]
async fn a_partition_whose_replicas_return_needs_no_recovery() {
    let (rig, id, places) = two_lost().await;
    seconds(5).await;
    let before = members(&rig);
    // Its metanode does not accept the command yet.
    rig.nodes.0.lock().destroyed.extend((1..50).map(ReplicaId));
    rig.ok(MasterCall::RecoverPartition(id, String::new())).await;
    seconds(5).await;
    assert_eq!(rig.view(|s| s.moves().count()), 1);
    down(&rig, places[0], false);
    rig.until("the end of the recovery", |r| r.view(|s| s.moves().count() == 0)).await;
    assert_eq!(members(&rig), before);
}

#[tokio::test(start_paused = true)]
async fn a_replica_is_started_anew_on_its_metanode() {
    let (rig, id, places) = two_lost().await;
    let addr = |id: u128| rig.view(|s| s.node(NodeId(id)).unwrap().addr.clone());
    let none = (1..=5).find(|n| !places.contains(n)).unwrap();
    rig.ok(MasterCall::RestartReplica(id, addr(places[2]))).await;
    assert_eq!(rig.nodes.0.lock().restarted, 1);
    for (partition, on) in [(id, addr(none)), (PartitionId(99), addr(places[2]))] {
        assert_eq!(rig.refused(MasterCall::RestartReplica(partition, on)).await.error, FsError::NotFound);
    }
}
