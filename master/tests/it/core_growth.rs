//! Volumes gain partitions, and full metanodes are relieved. Each metanode here has 1 GiB.

use crate::fake::*;
use fusefs_cluster_state::{
    ClusterCommand, ClusterState, GrowthBugs, LEVEL,
    command::growth::{GrowthCommand, PartitionReady},
    record::Partition,
};
use fusefs_master::replication::log::Log;
use fusefs_types::{FsError, NodeId, PartitionId, cluster::*, problems::LITTLE_ROOM};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

const MIB: u64 = 1 << 20;

async fn seconds(n: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(n)).await;
}

const NEWER: u32 = fusefs_types::ops::FLOOR_LEVEL + 1;

/// Registers metanodes that know a level above the floor.
async fn join(rig: &Rig, ids: std::ops::RangeInclusive<u128>) {
    for id in ids {
        rig.add_node(&format!("h{id}"), id).await;
        let record = rig.view(|s| s.node(NodeId(id)).cloned()).unwrap();
        rig.ok(MasterCall::Register(NodeRecord { feature_level: NEWER, ..record })).await;
    }
}

async fn cluster() -> Rig {
    let rig = Rig::start(&[], quick_settings(), None).await;
    join(&rig, 1..=3).await;
    rig.store("st").await;
    rig.volume("vol").await;
    rig.until("the level", |r| r.view(ClusterState::level) == LEVEL).await;
    rig
}

fn mapped(rig: &Rig) -> Vec<Partition> {
    rig.view(|s| s.live_volume("vol").unwrap().partitions.iter().map(|p| s.partition(*p).unwrap().clone()).collect())
}

fn pending(rig: &Rig) -> Option<Partition> {
    rig.view(|s| s.pending_partition(s.live_volume("vol")?.id).cloned())
}

fn load(rig: &Rig, mib: &[u64]) {
    let loads = mapped(rig).into_iter().zip(mib).map(|(p, mib)| (p.id, mib * MIB));
    rig.nodes.0.lock().memory.extend(loads);
}

/// What the first metanode receives.
async fn advice(rig: &Rig) -> RoomAdvice {
    let heartbeat = heartbeats(&rig.nodes).remove(0);
    match rig.ok(MasterCall::Heartbeat(heartbeat)).await {
        MasterReply::Advice(advice) => advice,
        other => panic!("{other:?}"),
    }
}

async fn info(rig: &Rig) -> ClusterInfo {
    let MasterReply::Info(info) = rig.ok(MasterCall::Info).await else { panic!() };
    info
}

/// Checks: PROTOCOL 95.
#[tokio::test(start_paused = true)]
async fn a_partition_enters_the_map_with_a_range_of_its_own_the_level_and_the_trash_retention() {
    let rig = cluster().await;
    rig.ok(MasterCall::SetTrash("vol".into(), 60)).await;
    assert_eq!(rig.refused(MasterCall::SetPartitions("vol".into(), 2)).await.error, FsError::Invalid);
    assert_eq!(rig.refused(MasterCall::SetPartitions("vol".into(), u32::MAX)).await.error, FsError::Invalid);
    assert_eq!(rig.refused(MasterCall::SetPartitions("none".into(), 5)).await.error, FsError::NotFound);
    rig.ok(MasterCall::SetPartitions("vol".into(), 6)).await;
    rig.until("six partitions", |r| {
        let all = mapped(r);
        let fake = r.nodes.0.lock();
        for p in &all {
            assert_eq!((fake.levels[&p.id], fake.trash[&p.id].0), (NEWER, 60_000), "partition {}", p.id);
        }
        all.len() == 6
    })
    .await;
    seconds(60).await;
    let starts: BTreeSet<_> = mapped(&rig).iter().map(|p| p.ranges[0].start).collect();
    assert_eq!((starts.len(), pending(&rig)), (6, None));
}

/// Checks: PROTOCOL 95.
#[tokio::test(start_paused = true)]
async fn a_partition_that_does_not_come_up_is_placed_anew_with_another_range() {
    let rig = cluster().await;
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.cut = true);
    rig.ok(MasterCall::SetPartitions("vol".into(), 4)).await;
    rig.until("the first attempt", |r| pending(r).is_some()).await;
    let first = pending(&rig).unwrap();
    let grant = rig.session("vol", 1).await;
    assert_eq!(grant.map.partitions.len(), 3);
    rig.until("the second attempt", |r| pending(r).is_some_and(|p| p.id != first.id)).await;
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.cut = false);
    rig.until("the partition", |r| mapped(r).len() == 4).await;
    let last = mapped(&rig).pop().unwrap();
    assert!(last.ranges[0].start > first.ranges[0].start, "{last:?} after {first:?}");
    // Commands of a deposed master.
    let late = |command| rig.log.propose(ClusterCommand::Growth(command));
    let generation = rig.view(|s| s.live_volume("vol").unwrap().generation);
    assert!(late(GrowthCommand::Ready(PartitionReady { partition: first.id, generation })).await.unwrap().is_err());
    late(GrowthCommand::Abandon(last.id)).await.unwrap().unwrap();
    assert_eq!(mapped(&rig).pop(), Some(last), "one in the map is never given up");
}

/// Adds two partitions, with a late command of a deposed master. The error names the rule that was broken.
async fn grown_with(bug: GrowthBugs) -> Result<(), &'static str> {
    let rig = cluster().await;
    rig.ok(MasterCall::SetTrash("vol".into(), 60)).await;
    seconds(30).await;
    rig.log.inject(bug);
    rig.ok(MasterCall::SetPartitions("vol".into(), 5)).await;
    rig.nodes.0.lock().refuses_trash = true;
    seconds(5).await;
    if mapped(&rig).iter().any(|p| !rig.nodes.0.lock().trash.contains_key(&p.id)) {
        return Err("in the map without the trash retention");
    }
    rig.nodes.0.lock().refuses_trash = false;
    rig.until("five partitions", |r| mapped(r).len() == 5).await;
    let all = mapped(&rig);
    if all.iter().map(|p| p.ranges[0].start).collect::<BTreeSet<_>>().len() < all.len() {
        return Err("a range has two owners");
    }
    rig.log.propose(ClusterCommand::Growth(GrowthCommand::Abandon(all[4].id))).await.unwrap().unwrap();
    rig.view(|s| s.partition(all[4].id).map(drop)).ok_or("a partition in the map was destroyed")
}

#[tokio::test(start_paused = true)]
async fn injected_bugs_of_growth_are_noticed() {
    assert_eq!(grown_with(GrowthBugs::None).await, Ok(()));
    assert_eq!(grown_with(GrowthBugs::SkipsTrash).await, Err("in the map without the trash retention"));
    assert_eq!(grown_with(GrowthBugs::RangeTwice).await, Err("a range has two owners"));
    assert_eq!(grown_with(GrowthBugs::AbandonsReady).await, Err("a partition in the map was destroyed"));
}

#[tokio::test(start_paused = true)]
async fn a_pending_partition_is_in_snapshots_misses_no_setting_and_goes_with_its_volume() {
    let rig = cluster().await;
    rig.nodes.0.lock().leaderless = true;
    rig.ok(MasterCall::SetPartitions("vol".into(), 5)).await;
    rig.until("the replicas", |r| r.nodes.0.lock().nodes.values().all(|n| n.replicas.len() == 4)).await;
    let state = rig.view(ClusterState::clone);
    let mut bytes = Vec::new();
    state.write_to(&mut bytes).unwrap();
    assert_eq!(ClusterState::read_from(&mut &bytes[..]).unwrap(), state);
    let ready = PartitionReady {
        partition: pending(&rig).unwrap().id,
        generation: state.live_volume("vol").unwrap().generation,
    };
    rig.log.propose(ClusterCommand::SetTrash((state.live_volume("vol").unwrap().id, 5))).await.unwrap().unwrap();
    let stale = rig.log.propose(ClusterCommand::Growth(GrowthCommand::Ready(ready))).await.unwrap();
    assert_eq!(stale.map_err(|r| r.error), Err(FsError::Conflict));
    rig.ok(MasterCall::DeleteVolume("vol".into(), true)).await;
    rig.until("no replica", |r| r.nodes.0.lock().nodes.values().all(|n| n.replicas.is_empty())).await;
    assert_eq!(rig.view(ClusterState::partition_count), 0);
}

#[tokio::test(start_paused = true)]
async fn a_volume_keeps_two_open_partitions_and_closed_ones_are_told_of_them() {
    let rig = cluster().await;
    load(&rig, &[260, 10, 5]);
    seconds(30).await;
    let (ids, told): (Vec<PartitionId>, _) = (mapped(&rig).iter().map(|p| p.id).collect(), advice(&rig).await);
    assert_eq!((ids.len(), told.fills), (3, vec![(ids[0], Fill::Closed)]));
    assert_eq!(told.targets.iter().map(|t| t.partition).collect::<Vec<_>>(), [ids[2], ids[1]]);
    load(&rig, &[240, 260]);
    seconds(30).await;
    assert_eq!(mapped(&rig).len(), 4, "the first one is not a tenth below its mark");
}

#[tokio::test(start_paused = true)]
async fn a_full_cluster_adds_no_partition_and_recovers_when_metanodes_join() {
    let rig = cluster().await;
    load(&rig, &[880]);
    seconds(120).await;
    let (full, told) = (info(&rig).await, advice(&rig).await);
    assert_eq!((mapped(&rig).len(), full.files_left(), told.targets), (3, Some(0), vec![]));
    assert!(told.fills.len() == 3 && told.fills.iter().all(|(_, fill)| *fill == Fill::Full), "{:?}", told.fills);
    assert!(full.faults.iter().any(|f| f.fault.key == LITTLE_ROOM), "{:?}", full.faults);
    join(&rig, 4..=6).await;
    seconds(30).await;
    let (targets, all) = (advice(&rig).await.targets, mapped(&rig));
    assert!(targets.len() >= 2 && all.len() <= 5, "{targets:?} of {all:?}");
    for target in all.iter().filter(|p| targets.iter().any(|t| t.partition == p.id)) {
        assert!(target.members.iter().all(|(_, node)| node.0 > 3), "{target:?}");
    }
    let roomy = info(&rig).await;
    assert!(roomy.files_left() > Some(0) && roomy.faults.is_empty(), "{roomy:?}");
}

#[tokio::test(start_paused = true)]
async fn a_volume_without_a_usable_partition_takes_the_room_that_is_left() {
    let rig = cluster().await;
    load(&rig, &[880]);
    seconds(5).await;
    rig.nodes.0.lock().least_memory = 790 * MIB;
    join(&rig, 4..=6).await;
    seconds(120).await;
    let targets = advice(&rig).await.targets;
    assert_eq!((mapped(&rig).len(), targets.len(), targets[0].fill), (4, 1, Fill::Closed), "at 77 % there is one more");
}

#[tokio::test(start_paused = true)]
async fn replicas_leave_metanodes_that_are_short_of_memory_and_stay_away() {
    let rig = cluster().await;
    load(&rig, &[200, 300, 300]);
    seconds(10).await;
    join(&rig, 4..=5).await;
    let most = |r: &Rig| heartbeats(&r.nodes).iter().map(|h| percent(h.memory_used, 1 << 30)).max().unwrap();
    assert_eq!(most(&rig), 78);
    let begun = Instant::now();
    rig.until("relief", |r| most(r) < 65 && r.view(|s| s.moves().count() == 0)).await;
    assert!(begun.elapsed() < Duration::from_secs(60), "it waited for calm: {:?}", begun.elapsed());
    for _ in 0..100 {
        seconds(30).await;
        assert!(most(&rig) < 75);
    }
}
