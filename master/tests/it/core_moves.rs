//! Replicas move to other metanodes: when one is lost, drained or removed, when a volume should have more or fewer of
//! them, and by hand.

use crate::{fake::*, group::FakeRaft};
use fusefs_cluster_state::{ClusterCommand, ClusterState, command::CreateVolume, record::Partition};
use fusefs_master::{
    MasterSettings, NodeSuccession,
    replication::log::{Leadership, Log, Solo},
};
use fusefs_types::{FsError, NodeId, PartitionId, ReplicaId, StoreId, cluster::*, ops::Envelope};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

const GRACE_S: u64 = 60;
/// Clusters so far: each has a store of its own.
static CLUSTERS: AtomicU64 = AtomicU64::new(0);

async fn seconds(n: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(n)).await;
}

/// Metanodes on these hosts, and a volume with so many partitions (0 = as usual).
async fn cluster(hosts: &[&str], partitions: u32) -> Rig {
    cluster_with(hosts, partitions, MasterSettings { heal_grace_ms: GRACE_S * 1000, ..quick_settings() }).await
}

/// Masters that make no replica anew by themselves.
fn passive() -> MasterSettings {
    MasterSettings { heal_grace_ms: 0, ..quick_settings() }
}

async fn cluster_with(hosts: &[&str], partitions: u32, settings: MasterSettings) -> Rig {
    let rig = Rig::start(hosts, settings, None).await;
    rig.nodes.0.lock().raft = FakeRaft { copy_beats: 4, ..FakeRaft::default() };
    rig.store(&format!("st{}", CLUSTERS.fetch_add(1, Ordering::Relaxed))).await;
    rig.ok(MasterCall::CreateVolume(VolumeSpec { partitions, ..spec("vol") })).await;
    seconds(2).await;
    rig
}

/// The metanodes of each partition.
fn places(s: &ClusterState) -> Vec<BTreeSet<u128>> {
    s.partitions().map(|p| p.members.iter().map(|(_, node)| node.0).collect()).collect()
}

fn addr(rig: &Rig, id: u128) -> String {
    rig.view(|s| s.node(NodeId(id)).unwrap().addr.clone())
}

fn down(rig: &Rig, id: u128, yes: bool) {
    rig.nodes.0.lock().nodes.values_mut().filter(|n| n.id == id).for_each(|n| n.down = yes);
}

/// A metanode with a replica of the first partition, and one without.
fn inside_and_outside(rig: &Rig) -> (u128, u128) {
    rig.view(|s| {
        let p = s.partitions().next().unwrap();
        let has = |id: NodeId| p.members.iter().any(|(_, node)| *node == id);
        (p.members[0].1.0, s.nodes().find(|n| !has(n.id)).unwrap().id.0)
    })
}

/// Nothing moves, and each group has the members that the masters know.
fn rests(rig: &Rig) -> bool {
    let fake = rig.nodes.0.lock();
    let same = |p: &Partition| {
        let (known, group): (BTreeSet<_>, _) = (p.members.iter().map(|(r, _)| *r).collect(), &fake.groups[&p.id]);
        let voters: Vec<BTreeSet<_>> = group.voters.iter().map(|v| v.iter().copied().collect()).collect();
        voters == [known] && group.learners.is_empty()
    };
    rig.view(|s| s.moves().count() == 0 && s.partitions().all(same))
}

/// Waits until all partitions have their replicas, and none on these metanodes.
async fn whole_without(rig: &Rig, replicas: usize, without: &[u128]) {
    let whole = |p: &BTreeSet<u128>| p.len() == replicas && without.iter().all(|id| !p.contains(id));
    rig.until("new replicas", |r| rests(r) && r.view(places).iter().all(whole)).await;
    assert!(!repeat_orders(rig), "a late order changed something");
}

fn replicas(fake: &Fake) -> Vec<Vec<ReplicaId>> {
    fake.nodes.values().map(|n| n.replicas.keys().copied().collect()).collect()
}

/// Delivers each command to make a replica or to change members once more. Returns whether that changed anything.
fn repeat_orders(rig: &Rig) -> bool {
    let mut fake = rig.nodes.0.lock();
    let before = (fake.groups.clone(), replicas(&fake));
    for (addr, call) in fake.sent.clone() {
        if !fake.nodes[&addr].down && !matches!(call, NodeCall::TransferLeader(..)) {
            let _ = fake.serve(&addr, call);
        }
    }
    before != (fake.groups.clone(), replicas(&fake))
}

/// Another master leads: what the last one remembered is gone.
fn next_term(log: &Solo) {
    let term = log.leadership().borrow().term + 1;
    log.set_leadership(Leadership { ready: true, term, ..Leadership::default() });
}

async fn info(rig: &Rig) -> ClusterInfo {
    match rig.ok(MasterCall::Info).await {
        MasterReply::Info(info) => info,
        other => panic!("{other:?}"),
    }
}

fn notices(info: &ClusterInfo) -> String {
    let lines = info.faults.iter().filter(|f| f.fault.is_notice()).map(|f| format!("{} {}\n", f.who, f.fault.text));
    lines.collect()
}

/// Checks: SEMANTICS server-failures.
#[tokio::test(start_paused = true)]
async fn a_lost_metanode_is_replaced_after_the_grace_and_not_before() {
    let rig = cluster(&["a", "b", "c", "d"], 0).await;
    let before = rig.view(places);
    down(&rig, 1, true);
    seconds(GRACE_S - 5).await;
    assert_eq!((rig.view(places), rig.nodes.0.lock().sent.len()), (before, 0));
    let told = info(&rig).await.problem_lines().join("\n");
    assert!(told.contains("rebuilt on other metanodes in") && told.contains("fusefs node remove a:7401"), "{told}");
    whole_without(&rig, 3, &[1]).await;
    let MasterReply::Volume(v) = rig.ok(MasterCall::GetVolume("vol".into())).await else { panic!() };
    assert_eq!((v.replicas, v.redundancy.as_str()), (3, "3 replicas on 3 hosts: survives 1 node"));
    // It comes back with its old replicas: nothing may serve them.
    down(&rig, 1, false);
    rig.until("old replicas are destroyed", |r| r.view(|s| s.doomed().count() == 0)).await;
    assert!(rig.nodes.0.lock().nodes["a:7401"].replicas.is_empty());
    seconds(2).await;
    assert_eq!(info(&rig).await.problem_lines(), Vec::<String>::new());
}

/// Checks: SEMANTICS server-failures.
#[tokio::test(start_paused = true)]
async fn a_metanode_that_returns_in_time_keeps_its_replicas() {
    let rig = cluster(&["a", "b", "c", "d"], 0).await;
    let before = rig.view(places);
    for _ in 0..3 {
        down(&rig, 1, true);
        seconds(GRACE_S - 10).await;
        down(&rig, 1, false);
        seconds(10).await;
    }
    assert_eq!((rig.view(places), rig.nodes.0.lock().sent.len()), (before, 0));
}

#[tokio::test(start_paused = true)]
async fn a_move_that_has_begun_goes_on_when_the_metanode_returns() {
    let rig = cluster(&["a", "b", "c", "d"], 1).await;
    let (lost, _) = inside_and_outside(&rig);
    rig.nodes.0.lock().raft.copy_beats = 40;
    down(&rig, lost, true);
    rig.until("a copy", |r| r.nodes.0.lock().groups.values().any(|g| !g.learners.is_empty())).await;
    down(&rig, lost, false);
    seconds(5).await;
    let moves = info(&rig).await.moves;
    let seen = &moves[0];
    assert_eq!((moves.len(), seen.why.as_str(), seen.from.clone()), (1, "lost", addr(&rig, lost)));
    assert!(seen.received > 0 && seen.expected == 40 << 20 && (1..20).contains(&seen.left_s), "{seen:?}");
    whole_without(&rig, 3, &[lost]).await;
    rig.until("the old replica is destroyed", |r| r.view(|s| s.doomed().count() == 0)).await;
}

#[tokio::test(start_paused = true)]
async fn another_target_is_chosen_when_the_first_one_dies_too() {
    let rig = cluster(&["a", "b", "c", "d", "e"], 1).await;
    let (lost, _) = inside_and_outside(&rig);
    rig.nodes.0.lock().raft.copy_beats = 400;
    down(&rig, lost, true);
    rig.until("a copy", |r| r.nodes.0.lock().groups.values().any(|g| !g.learners.is_empty())).await;
    let target = rig.view(|s| s.moves().next().unwrap().to.0);
    rig.nodes.0.lock().raft.copy_beats = 4;
    down(&rig, target, true);
    whole_without(&rig, 3, &[lost, target]).await;
    down(&rig, target, false);
    rig.until("the spare replica is destroyed", |r| r.view(|s| s.doomed().all(|(_, d)| d.node.0 == lost))).await;
}

#[tokio::test(start_paused = true)]
async fn another_target_is_chosen_when_the_first_one_has_no_room() {
    let rig = cluster(&["a", "b", "c", "d", "e"], 1).await;
    let (old, full) = inside_and_outside(&rig);
    rig.nodes.0.lock().nodes.values_mut().filter(|n| n.id == full).for_each(|n| n.full = true);
    rig.ok(MasterCall::DrainNode(addr(&rig, old), true)).await;
    whole_without(&rig, 3, &[old, full]).await;
    let joins = rig.nodes.0.lock().sent.iter().filter(|(_, c)| matches!(c, NodeCall::JoinReplica(_))).count();
    assert_eq!(joins, 2, "it was not asked again and again");
}

/// A master may die before it sends a command, and before it receives the reply.
/// Checks: PROTOCOL 71.
#[tokio::test(start_paused = true)]
async fn the_next_leading_master_goes_on_wherever_the_last_one_was() {
    for halves in [false, true] {
        for n in 1.. {
            let rig = cluster(&["a", "b", "c", "d"], 1).await;
            let (leader, _) = inside_and_outside(&rig);
            rig.nodes.0.lock().raft.halves = halves;
            let log = rig.log.clone();
            rig.nodes.0.lock().event = Some((n, Arc::new(move || next_term(&log))));
            rig.ok(MasterCall::DrainNode(addr(&rig, leader), true)).await;
            whole_without(&rig, 3, &[leader]).await;
            if rig.nodes.0.lock().event.is_some() {
                assert!(n > if halves { 10 } else { 8 }, "the move needed only {n} orders and answers");
                break;
            }
        }
    }
}

/// A master requests a learner, and is deposed. Its successor gives the move up, and then the command arrives. Returns
/// whether the group has a learner then, and what status says.
async fn deposed(injected: bool) -> (bool, String) {
    let rig = cluster(&["a", "b", "c", "d"], 1).await;
    let (old, target) = inside_and_outside(&rig);
    {
        let mut fake = rig.nodes.0.lock();
        (fake.holds_orders, fake.raft.late_commands) = (true, injected);
    }
    rig.ok(MasterCall::DrainNode(addr(&rig, old), true)).await;
    let changes = |call: &NodeCall| matches!(call, NodeCall::ChangeMembers(..));
    rig.until("the order", |r| r.nodes.0.lock().sent.iter().any(|(_, call)| changes(call))).await;
    down(&rig, target, true);
    next_term(&rig.log);
    let held = {
        let mut fake = rig.nodes.0.lock();
        fake.holds_orders = false;
        std::mem::take(&mut fake.sent)
    };
    rig.until("the end of the move", |r| r.view(|s| s.moves().count() == 0)).await;
    for (addr, call) in held.into_iter().filter(|(_, call)| changes(call)) {
        let _ = rig.nodes.0.lock().serve(&addr, call);
    }
    let learns = rig.nodes.0.lock().groups.values().any(|g| !g.learners.is_empty());
    seconds(20).await;
    (learns, info(&rig).await.problem_lines().join("\n"))
}

/// Checks: PROTOCOL 71.
#[tokio::test(start_paused = true)]
async fn orders_of_a_deposed_master_come_too_late() {
    let named = "its group has other members than the masters know";
    let (learns, told) = deposed(false).await;
    assert!(!learns && !told.contains(named), "{told}");
    let (learns, told) = deposed(true).await;
    assert!(learns && told.contains(named), "a planted bug was not noticed: {told}");
}

#[tokio::test(start_paused = true)]
async fn a_drained_metanode_gets_no_replicas_and_a_removed_one_is_forgotten() {
    let rig = cluster(&["a", "b", "c", "d", "e"], 0).await;
    for _ in 0..2 {
        rig.ok(MasterCall::DrainNode("a:7401".into(), true)).await;
    }
    whole_without(&rig, 3, &[1]).await;
    rig.until("old replicas are destroyed", |r| r.view(|s| s.doomed().count() == 0)).await;
    rig.volume("other").await;
    whole_without(&rig, 3, &[1]).await;
    assert_eq!(info(&rig).await.nodes[0].duty, Some(Duty::Drained));

    let id = NodeId(2).to_string();
    rig.ok(MasterCall::RemoveNode(id.clone())).await;
    rig.until("the end of a metanode", |r| r.view(|s| s.node(NodeId(2)).is_none())).await;
    assert!(rig.nodes.0.lock().nodes["b:7402"].replicas.is_empty(), "it destroys what it has first");
    whole_without(&rig, 3, &[1, 2]).await;
    rig.ok(MasterCall::RemoveNode(id)).await;
    let misspelt = rig.refused(MasterCall::RemoveNode("b:7042".into())).await;
    assert_eq!(misspelt.error, FsError::NotFound, "after a success its disk would be erased");
    let record = NodeRecord {
        id: NodeId(2),
        addr: "b:7402".into(),
        host: String::new(),
        capacity: 0,
        memory: 0,
        feature_level: fusefs_types::ops::FLOOR_LEVEL,
    };
    let known = Envelope { cluster: rig.view(|s| s.cluster()), ..envelope(None) };
    let refusal = rig.core.call(known, MasterCall::Register(record), 0).await.unwrap_err();
    assert!(refusal.error == FsError::WrongCluster && refusal.message.contains("was removed"), "{refusal:?}");
    assert_eq!(info(&rig).await.problem_lines(), Vec::<String>::new());

    rig.ok(MasterCall::DrainNode("a:7401".into(), false)).await;
    assert_eq!(info(&rig).await.nodes[0].duty, None);
}

#[tokio::test(start_paused = true)]
async fn a_silent_metanode_that_is_removed_is_not_waited_for() {
    let rig = cluster(&["a", "b", "c", "d"], 0).await;
    down(&rig, 1, true);
    seconds(5).await;
    let begin = Instant::now();
    rig.ok(MasterCall::RemoveNode("a:7401".into())).await;
    rig.until("its end", |r| r.view(|s| s.node(NodeId(1)).is_none())).await;
    assert!(begin.elapsed() < Duration::from_secs(GRACE_S / 2), "{:?}", begin.elapsed());
    whole_without(&rig, 3, &[1]).await;
    assert_eq!(info(&rig).await.problem_lines(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_metanode_that_is_needed_is_not_removed() {
    let rig = cluster(&["a", "b", "c"], 0).await;
    let refusal = rig.refused(MasterCall::RemoveNode("a:7401".into())).await;
    assert!(refusal.error == FsError::InUse && refusal.message.contains("start one first"), "{refusal:?}");
    let refusal = rig.refused(MasterCall::DrainNode("x:1".into(), true)).await;
    assert!(refusal.error == FsError::NotFound && refusal.message.contains("fusefs node list"), "{refusal:?}");

    let rig = cluster(&["a"], 0).await;
    rig.add_node("b", 2).await;
    down(&rig, 1, true);
    seconds(5).await;
    let refusal = rig.refused(MasterCall::RemoveNode("a:7401".into())).await;
    assert!(refusal.error == FsError::InUse && refusal.message.contains("the only replica"), "{refusal:?}");
    let told = info(&rig).await.problem_lines().join("\n");
    assert!(told.contains("3 of their partitions have lost their majority: bring it back"), "{told}");
    assert_eq!(rig.view(|s| s.duty(NodeId(1))), None);
}

#[tokio::test(start_paused = true)]
async fn a_volume_gets_more_replicas_with_more_metanodes_and_fewer_when_asked() {
    let rig = cluster(&["a"], 0).await;
    assert_eq!(info(&rig).await.problem_lines(), Vec::<String>::new(), "one metanode alone is no fault");
    rig.add_node("b", 2).await;
    rig.add_node("c", 3).await;
    whole_without(&rig, 3, &[]).await;
    let volume = async || match rig.ok(MasterCall::GetVolume("vol".into())).await {
        MasterReply::Volume(v) => (v.replicas, v.redundancy),
        other => panic!("{other:?}"),
    };
    assert_eq!(volume().await, (3, "3 replicas on 3 hosts: survives 1 node".into()));

    rig.ok(MasterCall::SetReplicas("vol".into(), 1)).await;
    whole_without(&rig, 1, &[]).await;
    let (replicas, redundancy) = volume().await;
    assert!(replicas == 1 && redundancy.starts_with("1 replica: NO redundancy"), "{redundancy}");
    rig.until("old replicas are destroyed", |r| r.view(|s| s.doomed().count() == 0)).await;
    assert_eq!(rig.refused(MasterCall::SetReplicas("vol".into(), 0)).await.error, FsError::Invalid);
    assert_eq!(rig.refused(MasterCall::SetReplicas("none".into(), 1)).await.error, FsError::NotFound);
}

#[tokio::test(start_paused = true)]
async fn a_wish_that_cannot_be_met_is_no_problem() {
    let rig = cluster(&["a", "b", "c"], 1).await;
    rig.ok(MasterCall::DrainNode("a:7401".into(), true)).await;
    seconds(5).await;
    let seen = info(&rig).await;
    assert_eq!(seen.problem_lines(), Vec::<String>::new(), "the next server may be restarted");
    let told = notices(&seen);
    assert!(told.starts_with("volume vol cannot have what was asked for: partition 1 has a replica on"), "{told}");
    rig.add_node("d", 4).await;
    whole_without(&rig, 3, &[1]).await;
    assert_eq!(notices(&info(&rig).await), "");
}

/// The others do not reach each other, which heartbeats do not report.
#[tokio::test(start_paused = true)]
async fn a_replica_that_is_needed_stays_and_the_masters_do_not_insist() {
    let rig = cluster(&["a", "b", "c"], 1).await;
    let unheard = rig.view(|s| s.partitions().next().unwrap().members[1].0);
    rig.nodes.0.lock().unheard.insert(unheard);
    rig.ok(MasterCall::SetReplicas("vol".into(), 2)).await;
    seconds(60).await;
    let settles = |(_, call): &&(String, NodeCall)| matches!(call, NodeCall::ChangeMembers(_, _, MemberChange::Settle));
    let tries = rig.nodes.0.lock().sent.iter().filter(settles).count();
    assert!(tries == 1 && rests(&rig) && rig.view(places)[0].len() == 3, "{tries} tries");
    rig.nodes.0.lock().unheard.clear();
    whole_without(&rig, 2, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn replicas_that_differ_are_not_taken_from_a_drained_metanode() {
    let rig = cluster(&["a", "b", "c", "d"], 3).await;
    let (old, _) = inside_and_outside(&rig);
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.differs = true); // no two agree
    seconds(20).await;
    // The next leading master has to find out again.
    next_term(&rig.log);
    rig.ok(MasterCall::DrainNode(addr(&rig, old), true)).await;
    seconds(20).await;
    let told = notices(&info(&rig).await);
    assert!(rig.nodes.0.lock().sent.is_empty() && told.contains("so none is removed"), "{told}");
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.differs = false);
    whole_without(&rig, 3, &[old]).await;
}

/// Checks: PROTOCOL 8.
#[tokio::test(start_paused = true)]
async fn a_replica_that_differs_from_all_others_is_made_anew_and_its_data_is_kept_for_a_day() {
    let rig = cluster(&["a", "b", "c", "d", "e"], 1).await;
    let differs = |id: u128| rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.differs = n.id == id);
    let (leader, _) = inside_and_outside(&rig);
    let before = rig.view(places).remove(0);
    differs(leader);
    whole_without(&rig, 3, &[leader]).await;
    let first = rig.nodes.0.lock().sent.first().cloned();
    assert!(matches!(first, Some((_, NodeCall::TransferLeader(..)))), "the new one would be a copy of it: {first:?}");
    seconds(20).await;
    let told = info(&rig).await.problem_lines().join("\n");
    let copy = format!("was rebuilt: report this, and copy the data directory of metanode {}", addr(&rig, leader));
    assert!(told.contains(&copy) && !told.contains("has another state"), "{told}");
    assert!(rig.core.metrics().lines().any(|line| line == "fusefs_partitions_differing 1"));

    // Each copy may be spoilt by the same fault.
    let after = rig.view(places).remove(0);
    let second = *after.difference(&before).next().unwrap();
    differs(second);
    let (id, members) = rig.view(|s| s.partitions().next().map(|p| (p.id, p.members.clone())).unwrap());
    let spoilt = members.iter().find(|(_, node)| node.0 == second).unwrap().0;
    rig.nodes.0.lock().groups.get_mut(&id).unwrap().leader = spoilt;
    seconds(GRACE_S * 2).await;
    assert_ne!(rig.nodes.0.lock().groups[&id].leader, spoilt, "it stays, but does not lead");
    let told = info(&rig).await.problem_lines().join("\n");
    assert!(told.contains("To rebuild it: `fusefs partition move") && told.contains(&copy), "{told}");
    assert_eq!((rig.view(places).remove(0), rig.nodes.0.lock().destroyed.len()), (after, 0));

    differs(0);
    // Heartbeats of a whole day would take too long. Metanodes count as silent for a moment afterwards.
    tokio::time::advance(Duration::from_secs(24 * 3600)).await;
    rig.until("the old replica is destroyed", |r| r.view(|s| s.doomed().count() == 0)).await;
    seconds(20).await;
    assert_eq!(info(&rig).await.problem_lines(), Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_differs_is_not_forgotten_while_its_metanode_is_away() {
    let rig = cluster(&["a", "b", "c"], 1).await;
    rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.differs = n.id == 1);
    for away in [false, true] {
        down(&rig, 1, away);
        seconds(20).await;
        let told = info(&rig).await.problem_lines().join("\n");
        assert!(told.contains("has another state"), "{away}: {told}");
    }
}

/// The leading master first looks at the replicas while all metanodes are away, or only the one with another state.
#[tokio::test(start_paused = true)]
async fn replicas_that_were_away_are_compared_before_one_is_taken_away() {
    for all in [true, false] {
        let rig = cluster_with(&["a", "b", "c"], 8, passive()).await;
        rig.add_node("d", 4).await;
        rig.nodes.0.lock().nodes.values_mut().for_each(|n| (n.differs, n.down) = (n.id == 1, all || n.id == 1));
        next_term(&rig.log);
        // Each partition has its turn, and no replica is made anew yet.
        seconds(GRACE_S - 15).await;
        rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.down = false);
        seconds(1).await;
        rig.ok(MasterCall::DrainNode("b:7402".into(), true)).await;
        seconds(20).await;
        let told = notices(&info(&rig).await);
        assert!(rig.nodes.0.lock().sent.is_empty() && told.contains("so none is removed"), "{all}: {told}");
        rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.differs = false);
        whole_without(&rig, 3, &[2]).await;
    }
}

/// An operator replaces the file with the keys, or the leading master has never had it.
#[tokio::test(start_paused = true)]
async fn a_replica_is_made_anew_while_the_leading_master_lacks_the_keys_of_the_store() {
    let dir = tempfile::tempdir().unwrap();
    let keys = dir.path().join("main.toml");
    std::fs::write(&keys, "access_key = 'AK'\nsecret_key = 'SK'\n").unwrap();
    let settings = MasterSettings { credentials_dir: Some(dir.path().to_owned()), ..quick_settings() };
    let rig = Rig::start(&["a", "b", "c", "d"], settings, None).await;
    seconds(2).await;
    // No probe could reach this store, so the volume does not come by a call.
    let (id, kind) = (StoreId(1), StoreKind::S3);
    let store = StoreRecord { id, kind, bucket: "b".into(), credential: "main".into(), ..memory_store("st") };
    let create = CreateVolume {
        spec: VolumeSpec { store: "st".into(), partitions: 1, replicas: 3, ..spec("vol") },
        placement: vec![[1, 2, 3].map(NodeId).to_vec()],
        redundancy: String::new(),
        hash_key: [0; 16],
        at_ns: 1,
    };
    for command in [ClusterCommand::ReserveStore, ClusterCommand::AddStore(store), ClusterCommand::CreateVolume(create)]
    {
        rig.log.propose(command).await.unwrap().unwrap();
    }
    rig.until("the volume", |r| r.view(|s| s.volumes().all(|v| v.state == VolumeState::Ready))).await;
    std::fs::remove_file(&keys).unwrap();
    rig.ok(MasterCall::DrainNode("a:7401".into(), true)).await;
    whole_without(&rig, 3, &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn nothing_moves_while_half_of_the_metanodes_are_silent() {
    let rig = cluster(&["a", "b", "c", "d"], 1).await;
    let (one, other) = inside_and_outside(&rig);
    down(&rig, one, true);
    down(&rig, other, true);
    seconds(GRACE_S * 3).await;
    assert_eq!(rig.nodes.0.lock().sent.len(), 0);
    let told = info(&rig).await.problem_lines().join("\n");
    assert!(told.contains("half of the metanodes"), "{told}");
    down(&rig, other, false);
    whole_without(&rig, 3, &[one]).await;
}

/// Its disk was lost, and it began anew under the same address: the old one cannot be reached there any more.
#[tokio::test(start_paused = true)]
async fn a_new_metanode_at_the_old_address_ends_the_wait_for_the_old_one() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let begin = Instant::now();
    rig.nodes.0.lock().nodes.insert("a:7401".into(), FakeNode { id: 9, ..FakeNode::default() });
    let record = rig.view(|s| NodeRecord { id: NodeId(9), ..s.node(NodeId(1)).unwrap().clone() });
    rig.ok(MasterCall::Register(record)).await;
    let succession = async || NodeSuccession::at(&info(&rig).await.nodes, "a:7401").map_err(|refusal| refusal.error);
    assert_eq!(succession().await, Err(FsError::Unavailable), "both seem to live");
    seconds(10).await;
    assert_eq!(succession().await, Ok(NodeSuccession { new: NodeId(9), old: vec![NodeId(1)] }));
    let told = info(&rig).await.problem_lines().join("\n");
    let left = told.split_once("a new metanode has its address; they will be rebuilt in ").expect(&told).1;
    let left = left.split_once(" s, or at once after `fusefs node replace a:7401`").expect(&told).0;
    seconds(left.parse::<u64>().unwrap() - 1).await;
    assert!(rig.nodes.0.lock().sent.is_empty(), "earlier than status has said: {told}");
    seconds(4).await;
    assert!(!rig.nodes.0.lock().sent.is_empty(), "later than status has said: {told}");
    whole_without(&rig, 3, &[1]).await;
    assert!(begin.elapsed() < Duration::from_secs(120), "{:?}", begin.elapsed());
    // The address means the dead one where a metanode is to be removed, and else the living one.
    rig.ok(MasterCall::DrainNode("a:7401".into(), false)).await;
    rig.ok(MasterCall::RemoveNode("a:7401".into())).await;
    rig.until("the end of the old one", |r| r.view(|s| s.node(NodeId(1)).is_none())).await;
    assert_eq!(rig.view(|s| s.duty(NodeId(9))), None);
    assert_eq!(succession().await, Ok(NodeSuccession { new: NodeId(9), old: vec![] }), "a repetition finds nothing");
    down(&rig, 9, true);
    seconds(5).await;
    assert_eq!(succession().await, Err(FsError::Conflict), "no metanode takes its place");
}

#[tokio::test(start_paused = true)]
async fn an_operator_moves_replicas_and_leaders() {
    let rig = cluster(&["a", "b", "c", "d", "e"], 1).await;
    let (from, to) = inside_and_outside(&rig);
    let id: PartitionId = rig.view(|s| s.partitions().next().unwrap().id);
    let moves = |from: u128, to: u128| MasterCall::MoveReplica(id, addr(&rig, from), addr(&rig, to));
    for _ in 0..2 {
        rig.ok(moves(from, to)).await;
    }
    let third = (1..=5).find(|n| *n != to && !rig.view(places)[0].contains(n)).unwrap();
    assert_eq!(rig.refused(moves(from, third)).await.error, FsError::Conflict);
    whole_without(&rig, 3, &[from]).await;
    assert!(rig.view(places)[0].contains(&to));
    rig.ok(moves(from, to)).await;
    seconds(5).await;
    assert!(rests(&rig), "the answer of the first call may have been lost: nothing moves again");

    let partition = async || match rig.ok(MasterCall::ListPartitions(fusefs_types::VolumeId(0))).await {
        MasterReply::Partitions(mut all) => all.remove(0),
        other => panic!("{other:?}"),
    };
    let leader = async || partition().await.members.into_iter().find(|m| m.leads).unwrap().addr;
    for member in partition().await.members {
        rig.ok(MasterCall::TransferLeader(id, member.addr.clone())).await;
        seconds(1).await;
        assert_eq!(leader().await, member.addr);
    }
    let last = leader().await;
    rig.ok(MasterCall::TransferLeader(id, String::new())).await;
    seconds(1).await;
    assert_ne!(leader().await, last);
    assert_eq!(rig.refused(MasterCall::TransferLeader(id, addr(&rig, from))).await.error, FsError::NotFound);
    // Without names the masters choose both.
    rig.ok(MasterCall::MoveReplica(id, String::new(), String::new())).await;
    whole_without(&rig, 3, &[]).await;
    assert_eq!(
        rig.refused(MasterCall::MoveReplica(PartitionId(99), "".into(), "".into())).await.error,
        FsError::NotFound
    );
}
