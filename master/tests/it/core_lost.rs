//! Nodes and replicas that the masters do not know, and tombstones.

use crate::fake::*;
use fusefs_types::{FsError, NodeId, PartitionId, ReplicaId, cluster::*, ops::Envelope};
use std::time::Duration;
use tokio::time::Instant;

fn record(id: u128, addr: &str) -> NodeRecord {
    let host = addr.split(':').next().unwrap().into();
    NodeRecord {
        id: NodeId(id),
        addr: addr.into(),
        host,
        capacity: 0,
        memory: 1 << 30,
        feature_level: fusefs_types::ops::FLOOR_LEVEL,
    }
}

async fn seconds(n: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_secs(n)).await;
}

async fn problems(rig: &Rig) -> String {
    match rig.ok(MasterCall::Info).await {
        MasterReply::Info(i) => i.problem_lines().join("\n"),
        other => panic!("{other:?}"),
    }
}

/// Checks: SEMANTICS server-disks.
#[tokio::test(start_paused = true)]
async fn a_tombstone_stays_until_its_own_node_confirms_it() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    let v = rig.volume("vol").await;
    // The disk of node 1 is moved elsewhere; at its address there is a new node now.
    let mut old = FakeNode { id: 9, ..FakeNode::default() };
    std::mem::swap(&mut old, rig.nodes.0.lock().nodes.get_mut("a:7401").unwrap());
    rig.ok(MasterCall::Register(record(9, "a:7401"))).await;
    rig.ok(MasterCall::DeleteVolume("vol".into(), false)).await;
    rig.until("replicas doomed", |r| r.view(|s| s.volume(v.id).is_none())).await;
    seconds(2).await;
    let doomed = |r: &Rig| r.view(|s| s.doomed().map(|(_, d)| d.node.0).collect::<Vec<_>>());
    assert_eq!(doomed(&rig), vec![1; old.replicas.len()], "confirmed by somebody else");
    // It comes back at another address, with what it had.
    rig.nodes.0.lock().nodes.insert("a:7501".into(), old);
    rig.ok(MasterCall::Register(record(1, "a:7501"))).await;
    rig.until("doomed replicas destroyed", |r| doomed(r).is_empty()).await;
    assert!(rig.nodes.0.lock().nodes.values().all(|n| n.replicas.is_empty()));
}

/// Checks: PROTOCOL 1; SEMANTICS server-disks.
#[tokio::test(start_paused = true)]
async fn replicas_that_the_masters_do_not_know_are_kept_and_named_and_their_numbers_never_given_out() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    {
        let mut fake = rig.nodes.0.lock();
        let node = fake.nodes.get_mut("b:7402").unwrap();
        let mut spec = node.replicas.values().next().unwrap().clone();
        (spec.partition, spec.replica) = (PartitionId(500), ReplicaId(900));
        spec.members.iter_mut().for_each(|m| m.replica = ReplicaId(900));
        node.replicas.insert(spec.replica, spec);
    }
    seconds(5).await;
    let text = problems(&rig).await;
    assert!(
        text.contains("metanode b:7402 keeps 1 replicas") && text.contains("replica 900 of partition 500"),
        "{text}"
    );
    let other = rig.volume("other").await;
    let MasterReply::Map(map) = rig.ok(MasterCall::GetMap(other.id)).await else { panic!() };
    assert!(map.partitions.iter().all(|p| p.id.0 > 500 && p.members.iter().all(|m| m.replica.0 > 900)), "{map:?}");
    assert_eq!(rig.nodes.0.lock().destroyed, []);
    // A volume that is gone is no unknown one.
    rig.nodes.0.lock().nodes.get_mut("b:7402").unwrap().replicas.remove(&ReplicaId(900));
    rig.ok(MasterCall::DeleteVolume("other".into(), false)).await;
    rig.until("replicas destroyed", |r| r.view(|s| s.volume(other.id).is_none() && s.doomed().count() == 0)).await;
    seconds(1).await;
    assert_eq!(problems(&rig).await, "");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_a_member_and_is_not_known_is_refused_with_the_remedy() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    let cluster = rig.view(|s| s.cluster());
    let member = Envelope { cluster, ..envelope(None) };
    let call = |r| rig.core.call(member.clone(), MasterCall::Register(r), 0);
    assert!(call(record(1, "a:7401")).await.is_ok(), "a known one comes back");
    assert!(call(record(1, "a:7402")).await.is_ok(), "also at another address");
    let refusal = call(record(7, "x:7401")).await.unwrap_err();
    assert_eq!(refusal.error, FsError::WrongCluster);
    assert!(
        refusal.message.contains("older than the node") && refusal.message.contains("empty data dir"),
        "{refusal:?}"
    );
    assert_eq!(rig.view(|s| s.nodes().count()), 1);
    assert!(rig.call(MasterCall::Register(record(7, "x:7401"))).await.is_ok(), "a new one names no cluster yet");
}

/// Checks: SEMANTICS network-failures.
#[tokio::test(start_paused = true)]
async fn heartbeats_are_answered_with_the_addresses_that_changed() {
    let rig = Rig::start(&["a", "b"], quick_settings(), None).await;
    let beat = |addresses| {
        let h = Heartbeat {
            node: NodeId(1),
            memory_used: 0,
            disk_used: 0,
            disk: None,
            replicas: vec![],
            faults: vec![],
            addresses,
            sessions: vec![],
            orders: 3,
            zone: String::new(),
            suspended: 0,
            takes_plain_text: None,
        };
        rig.ok(MasterCall::Heartbeat(h))
    };
    assert_eq!(beat(0).await, MasterReply::Ok, "a node of the first version is told nothing");
    let MasterReply::Addresses(nodes, digest) = beat(1).await else { panic!("nothing told") };
    assert_eq!(nodes, [(NodeId(1), "a:7401".to_owned()), (NodeId(2), "b:7402".to_owned())]);
    assert_eq!(beat(digest).await, MasterReply::Ok);
    rig.ok(MasterCall::Register(record(2, "b:7999"))).await;
    let MasterReply::Addresses(nodes, next) = beat(digest).await else { panic!("a move is not told") };
    assert_eq!((nodes[1].1.as_str(), beat(next).await), ("b:7999", MasterReply::Ok));
}

/// A metanode that responds proves nothing about its replicas.
#[tokio::test(start_paused = true)]
async fn replicas_that_are_missing_or_stuck_on_living_metanodes_are_named() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    let v = rig.volume("vol").await;
    let redundancy = async || match rig.ok(MasterCall::GetVolume("vol".into())).await {
        MasterReply::Volume(v) => v.redundancy,
        other => panic!("{other:?}"),
    };
    let change = |f: &dyn Fn(&mut FakeNode)| f(rig.nodes.0.lock().nodes.get_mut("c:7403").unwrap());
    assert_eq!(problems(&rig).await, "", "a moment after it is ready not all have listed their replicas");
    seconds(20).await;
    assert_eq!((problems(&rig).await, redundancy().await), (String::new(), v.redundancy.clone()));

    change(&|n| n.behind = 70);
    seconds(5).await;
    assert_eq!(problems(&rig).await, "", "it may catch up");
    seconds(10).await;
    let text = problems(&rig).await;
    assert!(text.contains("has 2 of 3 replicas: replica") && text.contains("is 70 log entries behind"), "{text}");
    assert_eq!(redundancy().await, "2 of 3 replicas up: survives NO further node");
    change(&|n| n.behind = 0);
    seconds(2).await;
    assert_eq!(problems(&rig).await, "");

    let lost = std::cell::RefCell::new(Default::default());
    change(&|n| *lost.borrow_mut() = std::mem::take(&mut n.replicas));
    seconds(2).await;
    let text = problems(&rig).await;
    assert!(text.contains("on metanode c:7403 is not there any more"), "{text}");
    change(&|n| n.replicas = lost.take());
    seconds(2).await;
    assert_eq!((problems(&rig).await, redundancy().await), (String::new(), v.redundancy));
}

/// The line of a volume never promises what a problem denies.
#[tokio::test(start_paused = true)]
async fn a_volume_and_its_problems_say_the_same() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let info = async || match rig.ok(MasterCall::Info).await {
        MasterReply::Info(i) => (i.volumes[0].redundancy.clone(), i.problem_lines().join("\n")),
        other => panic!("{other:?}"),
    };
    seconds(20).await;
    assert_eq!(info().await, ("3 replicas on 3 hosts: survives 1 node".into(), String::new()));

    rig.nodes.0.lock().leaderless = true;
    seconds(2).await;
    let (volume, problems) = info().await;
    assert!(volume.contains("have no leader") && problems.contains("has no leader"), "{volume}: {problems}");
    let counted = |line: &str| assert!(rig.core.metrics().lines().any(|l| l == line), "{line}");
    ["fusefs_partitions_degraded 0", "fusefs_partitions_stopped 3"].into_iter().for_each(counted);
    rig.nodes.0.lock().leaderless = false;

    rig.nodes.0.lock().nodes.get_mut("c:7403").unwrap().down = true;
    for _ in 0..50 {
        tokio::time::sleep_until(Instant::now() + Duration::from_millis(100)).await;
        let (volume, problems) = info().await;
        assert_eq!(volume.contains("2 of 3 replicas"), problems.contains("2 of 3 replicas"), "{volume}: {problems}");
    }
    assert_eq!(info().await.0, "2 of 3 replicas up: survives NO further node");
    ["fusefs_partitions_degraded 3", "fusefs_partitions_stopped 0"].into_iter().for_each(counted);
    let MasterReply::Volume(v) = rig.ok(MasterCall::GetVolume("vol".into())).await else { panic!() };
    assert_eq!((v.replicas, v.missing), (3, 1));
}

#[tokio::test(start_paused = true)]
async fn deleted_files_that_wait_are_named_when_they_are_many_or_old() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    for (orphans, named) in
        [((30, 9_000_000), false), ((200, 60_000), false), ((200, 4_000_000), true), ((20_000, 1), true)]
    {
        rig.nodes.0.lock().nodes.values_mut().for_each(|n| n.orphans = orphans);
        seconds(2).await;
        let text = problems(&rig).await;
        assert_eq!(text.contains("deleted files wait"), named, "{orphans:?}: {text}");
    }
}

/// Checks: PROTOCOL 8.
#[tokio::test(start_paused = true)]
async fn replicas_that_differ_are_named() {
    let rig = Rig::start(&["a", "b", "c"], quick_settings(), None).await;
    rig.store("st").await;
    rig.volume("vol").await;
    let differs = |yes| rig.nodes.0.lock().nodes.get_mut("b:7402").unwrap().differs = yes;
    seconds(60).await;
    assert_eq!(problems(&rig).await, "");
    differs(true);
    seconds(60).await;
    let text = problems(&rig).await;
    assert!(text.contains("(b:7402) has another state than the 2 others at log entry 100"), "{text}");
    let MasterReply::Volume(v) = rig.ok(MasterCall::GetVolume("vol".into())).await else { panic!() };
    assert!(v.redundancy.contains("replicas that differ") && v.missing == 0, "{}", v.redundancy);
    // The two others agree at an entry which it does not name.
    let behind = |entries| rig.nodes.0.lock().nodes.get_mut("b:7402").unwrap().behind = entries;
    behind(1);
    seconds(60).await;
    assert!(problems(&rig).await.contains("has another state"), "the alarm has ended without a reason");
    behind(0);
    differs(false);
    seconds(60).await;
    assert_eq!(problems(&rig).await, "");
    rig.nodes.0.lock().nodes.get_mut("b:7402").unwrap().cut = true;
    differs(true);
    seconds(60).await;
    assert!(problems(&rig).await.contains("(b:7402) has another state"), "another metanode relays the request");
}
