//! Moves and leadership transfers that repair nothing: they spread replicas and leaders, end, and never go back.

use crate::fixture::{VOLUME, cluster, log, node};
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState,
    command::{FinishMove, StartMove},
    heal::{self, HealFacts, HealSettings, LeaderMove, NodeFacts},
    placement,
    record::{MoveReason, Partition},
};
use fusefs_types::{
    NodeId, PartitionId, ReplicaId,
    cluster::{Duty, NodeRecord},
};
use proptest::{collection::vec, prelude::*};
use std::collections::{BTreeMap, BTreeSet};

const MIB: u64 = 1 << 20;
const WELL: NodeFacts = NodeFacts { silent_ms: 0, full: false, memory_used: 0, leaders: 0 };

/// All has been well for long, and partitions are empty.
fn calm(s: &ClusterState) -> HealFacts {
    HealFacts {
        nodes: s.nodes().map(|n| (n.id, WELL)).collect(),
        led: s.partitions().map(|p| (p.id, (0, 1))).collect(),
        calm: true,
        ..HealFacts::default()
    }
}

/// Metanodes from 1 on with as much memory as they need, and a volume on the first ones.
fn roomy(nodes: u128, partitions: u32, replicas: u32) -> ClusterState {
    let mut s = cluster(nodes, partitions, replicas);
    log(&mut s, ClusterCommand::SetLevel(3));
    (1..=nodes).for_each(|id| add(&mut s, id));
    s
}

fn add(s: &mut ClusterState, id: u128) {
    log(s, ClusterCommand::RegisterNode(NodeRecord { memory: 0, ..node(id) }));
}

fn give_zone(s: &mut ClusterState, id: u128, zone: &str) {
    log(s, ClusterCommand::SetZone((NodeId(id), zone.into())));
}

fn next(s: &ClusterState, facts: &HealFacts) -> Option<StartMove> {
    let start = heal::plan(s, 9, facts, &HealSettings { grace_ms: 600_000, moves_max: 4 }).start;
    assert!(start.len() <= 1, "{start:?}");
    start.first().copied()
}

/// Makes the next move at once: partition, replica that went, metanode of the new one, reason.
fn step(s: &mut ClusterState, facts: &HealFacts) -> Option<(u64, u64, u128, MoveReason)> {
    let start = next(s, facts)?;
    let ClusterOutcome::Move(m) = log(s, ClusterCommand::StartMove(start)) else { panic!("no move") };
    assert_eq!(next(s, facts), None, "one at a time");
    let redundancy = heal::redundancy_after(s, &m);
    let finish = FinishMove { partition: m.partition, old: m.old, new: m.new, redundancy };
    log(s, ClusterCommand::FinishMove(finish));
    log(s, ClusterCommand::ReplicasDestroyed(vec![m.old]));
    Some((m.partition.0, m.old.0, m.to.0, m.why))
}

/// Replicas on each metanode.
fn counts(s: &ClusterState) -> Vec<usize> {
    let on = |n: &NodeRecord| s.partitions().filter(|p| p.members.iter().any(|(_, node)| *node == n.id)).count();
    s.nodes().map(on).collect()
}

#[test]
fn replicas_in_one_zone_are_taken_apart_once_all_metanodes_have_a_zone() {
    let mut s = roomy(5, 1, 3);
    for (id, zone) in (1..).zip(["a", "a", "b", "c"]) {
        give_zone(&mut s, id, zone);
    }
    let facts = calm(&s);
    assert_eq!(next(&s, &facts), None, "operators give them one after the other");
    give_zone(&mut s, 5, "c");
    assert_eq!(step(&mut s, &facts), Some((1, 2, 4, MoveReason::Apart)));
    assert_eq!(s.volume(VOLUME).unwrap().redundancy, "3 replicas on 3 hosts in 3 zones: survives 1 node");
    assert_eq!(next(&s, &facts), None);
}

/// Checks: SEMANTICS placement.
#[test]
fn a_metanode_without_a_zone_brings_no_replicas_closer_together() {
    let mut s = roomy(3, 12, 3);
    (1..).zip(["a", "b", "c"]).for_each(|(id, zone)| give_zone(&mut s, id, zone));
    add(&mut s, 4);
    let facts = calm(&s);
    assert_eq!(next(&s, &facts), None, "it may be in any zone");
    give_zone(&mut s, 4, "a");
    assert_eq!(step(&mut s, &facts), Some((1, 1, 4, MoveReason::Balance)), "only what is in its zone");
    // What has to move anyway goes by the zones that are known.
    let mut s = roomy(5, 1, 3);
    (1..).zip(["a", "b", "c", "a"]).for_each(|(id, zone)| give_zone(&mut s, id, zone));
    let p = s.partitions().next().unwrap();
    assert_eq!(heal::target(&s, &calm(&s), p, ReplicaId(3)), Some(NodeId(5)), "not 4, which is beside 1");
}

#[test]
fn replicas_on_one_host_are_taken_apart() {
    let mut s = roomy(4, 1, 3);
    let facts = calm(&s);
    assert_eq!(next(&s, &facts), None);
    log(&mut s, ClusterCommand::RegisterNode(NodeRecord { host: "h1".into(), ..node(3) }));
    assert_eq!(step(&mut s, &facts), Some((1, 3, 4, MoveReason::Apart)));
    assert_eq!(next(&s, &facts), None);
}

/// Checks: SEMANTICS placement.
#[test]
fn nothing_is_spread_while_anything_else_is_to_be_done() {
    let mut s = roomy(5, 2, 3);
    log(&mut s, ClusterCommand::RegisterNode(NodeRecord { host: "h1".into(), ..node(3) }));
    let facts = calm(&s);
    assert!(next(&s, &facts).is_some());
    assert_eq!(next(&s, &HealFacts { calm: false, ..facts.clone() }), None);
    let unwell = BTreeMap::from([(ReplicaId(6), 1)]);
    assert_eq!(next(&s, &HealFacts { unwell, ..facts.clone() }), None);
    let differ = BTreeSet::from([PartitionId(1), PartitionId(2)]);
    assert_eq!(next(&s, &HealFacts { differ, ..facts.clone() }), None);
    let mut drained = s.clone();
    log(&mut drained, ClusterCommand::SetDuty((NodeId(2), Some(Duty::Drained))));
    let start = heal::plan(&drained, 9, &facts, &HealSettings { grace_ms: 600_000, moves_max: 4 }).start;
    assert!(!start.is_empty() && start.iter().all(|m| m.why == MoveReason::Drain), "{start:?}");
}

#[test]
fn a_move_that_only_spreads_replicas_gives_way_to_repairs() {
    let mut s = roomy(5, 2, 3);
    log(&mut s, ClusterCommand::RegisterNode(NodeRecord { host: "h1".into(), ..node(3) }));
    let facts = calm(&s);
    let start = next(&s, &facts).unwrap();
    let ClusterOutcome::Move(m) = log(&mut s, ClusterCommand::StartMove(start)) else { panic!("no move") };
    assert_eq!((m.partition, m.old, m.to), (PartitionId(1), ReplicaId(3), NodeId(5)));
    let gives_way = |s: &ClusterState, lost: u64| heal::gives_way(s, &BTreeMap::from([(ReplicaId(lost), 1)]), &m);
    assert!(!gives_way(&s, 3), "that one goes");
    assert!(gives_way(&s, 1), "the partition needs the replica that would go");
    log(&mut s, ClusterCommand::SetDuty((NodeId(2), Some(Duty::Drained))));
    // It has neither the only place nor its target for itself.
    let start = heal::plan(&s, 9, &facts, &HealSettings { grace_ms: 600_000, moves_max: 1 }).start;
    let begins: Vec<_> = start.iter().map(|m| (m.partition.0, m.old.0, m.to.0, m.why)).collect();
    assert_eq!(begins, [(2, 4, 5, MoveReason::Drain)]);
    assert!(!gives_way(&s, 3));
    log(&mut s, ClusterCommand::StartMove(start[0]));
    assert!(gives_way(&s, 3), "a repair may need its target");
}

#[test]
fn a_large_cluster_is_looked_at_in_parts() {
    let mut s = roomy(3, 300, 3);
    add(&mut s, 4);
    let first = |turn| next(&s, &HealFacts { turn, ..calm(&s) }).map(|m| m.partition.0);
    assert_eq!([0, 1, 2, 3].map(first), [Some(1), Some(129), Some(257), Some(1)]);
}

#[test]
fn a_new_metanode_gets_replicas_until_the_others_have_little_more() {
    let mut s = roomy(3, 12, 3);
    assert_eq!(next(&s, &calm(&s)), None);
    add(&mut s, 4);
    let facts = calm(&s);
    let moves: Vec<_> = std::iter::from_fn(|| step(&mut s, &facts)).collect();
    assert!(moves.iter().all(|(_, _, to, why)| (*to, *why) == (4, MoveReason::Balance)), "{moves:?}");
    assert_eq!(counts(&s), [10, 10, 10, 6]);
}

#[test]
fn a_replica_that_would_only_turn_the_scales_stays() {
    let mut s = roomy(2, 4, 1);
    let mut facts = calm(&s);
    facts.led.insert(PartitionId(1), (9000 * MIB, 1));
    // Metanode 1 has partitions 1 and 3.
    assert_eq!(step(&mut s, &facts).map(|m| (m.0, m.2)), Some((3, 2)), "the small one goes");
    assert_eq!(next(&s, &facts), None);
}

/// How close together the replicas of all partitions are.
fn together(s: &ClusterState) -> (usize, usize) {
    let spot = |(_, id): &(ReplicaId, NodeId)| (s.zone(*id), s.node(*id).unwrap().host.as_str());
    let pairs = s.partitions().map(|p| placement::crowding(&p.members.iter().map(spot).collect::<Vec<_>>()));
    pairs.fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1))
}

/// Leaders, each the first replica on the metanodes that were not restarted last.
fn leaders(s: &ClusterState, away: &[u128]) -> BTreeMap<PartitionId, ReplicaId> {
    let stays = |(_, node): &&(ReplicaId, NodeId)| !away.contains(&node.0);
    let leads = |p: &Partition| p.members.iter().find(stays).or(p.members.first()).map(|(replica, _)| (p.id, *replica));
    s.partitions().filter_map(leads).collect()
}

/// How many partitions each metanode leads.
fn led(s: &ClusterState, facts: &HealFacts) -> Vec<usize> {
    let leads = |id: NodeId| s.partitions().filter(|p| p.members.contains(&(facts.leaders[&p.id], id))).count();
    s.nodes().map(|n| leads(n.id)).collect()
}

/// Leaders transfer leadership until all is even. Returns how many did.
fn spread_leaders(s: &ClusterState, facts: &mut HealFacts) -> usize {
    let mut seen = BTreeSet::new();
    for n in 0.. {
        let Some(LeaderMove { partition, from, to }) = heal::transfer_leader(s, facts) else { return n };
        assert!(seen.insert(facts.leaders.clone()), "for ever: {partition} from {from} to {to}");
        assert_eq!(facts.leaders.insert(partition, to), Some(from));
    }
    unreachable!()
}

#[test]
fn leaders_return_to_a_metanode_that_was_restarted() {
    let s = roomy(3, 9, 3);
    let mut facts = HealFacts { leaders: leaders(&s, &[3]), ..calm(&s) };
    assert_eq!(led(&s, &facts)[2], 0);
    assert_eq!((spread_leaders(&s, &mut facts), led(&s, &facts)), (3, vec![3, 3, 3]));
}

#[test]
fn leaders_are_spread_over_zones_and_hosts_where_metanodes_stay_as_even() {
    // The first two metanodes lead one partition each, and the third one has a replica of both.
    let spread = |place: &dyn Fn(&mut ClusterState)| {
        let mut s = roomy(3, 2, 3);
        place(&mut s);
        let mut facts = HealFacts { leaders: leaders(&s, &[3]), ..calm(&s) };
        spread_leaders(&s, &mut facts);
        led(&s, &facts)
    };
    let zones = |s: &mut ClusterState, all: &[&str]| (1..).zip(all).for_each(|(id, zone)| give_zone(s, id, zone));
    let one_host = |s: &mut ClusterState| {
        log(s, ClusterCommand::RegisterNode(NodeRecord { host: "h1".into(), ..node(2) }));
    };
    assert_eq!(spread(&|_| {}), [1, 1, 0]);
    assert_eq!(spread(&|s| zones(s, &["a", "a", "b"])), [0, 1, 1]);
    assert_eq!(spread(&|s| zones(s, &["a", "a"])), [1, 1, 0], "the third one may be in any zone");
    assert_eq!(spread(&one_host), [0, 1, 1]);
    // A zone with one metanode does not lead as much as one with two.
    let mut s = roomy(3, 9, 3);
    zones(&mut s, &["a", "a", "b"]);
    let mut facts = HealFacts { leaders: leaders(&s, &[3]), ..calm(&s) };
    spread_leaders(&s, &mut facts);
    assert_eq!(led(&s, &facts), [3, 3, 3]);
}

/// Checks: SEMANTICS placement.
#[test]
fn no_leader_transfers_leadership_to_an_unfit_metanode() {
    let mut s = roomy(3, 9, 3);
    let facts = HealFacts { leaders: leaders(&s, &[3]), ..calm(&s) };
    assert!(heal::transfer_leader(&s, &facts).is_some());
    for unfit in [NodeFacts { silent_ms: 5_000, ..WELL }, NodeFacts { full: true, ..WELL }] {
        let mut facts = facts.clone();
        facts.nodes.insert(NodeId(3), unfit);
        let to = heal::transfer_leader(&s, &facts).map(|m| m.to);
        let there = |r: ReplicaId| s.partitions().any(|p| p.members.contains(&(r, NodeId(3))));
        assert!(!to.is_some_and(there), "{unfit:?}: {to:?}");
    }
    let leads_on = s.partitions().map(|p| p.id).collect();
    assert_eq!(heal::transfer_leader(&s, &HealFacts { leads_on, ..facts.clone() }), None);
    log(&mut s, ClusterCommand::SetDuty((NodeId(3), Some(Duty::Drained))));
    assert_eq!(heal::transfer_leader(&s, &facts), None);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    /// Checks: SEMANTICS placement.
    #[test]
    fn spreading_comes_to_an_end_and_never_goes_back(
        places in vec((0..4u8, 0..6u8), 3..8), sizes in vec(0..4096u64, 1..20), replicas in 1..4u32, away in 1..4u128
    ) {
        let mut s = roomy(places.len() as u128, sizes.len() as u32, replicas);
        for ((zone, host), id) in places.iter().zip(1u128..) {
            let host = format!("host{host}");
            log(&mut s, ClusterCommand::RegisterNode(NodeRecord { host, memory: 0, ..node(id) }));
            give_zone(&mut s, id, &format!("zone{zone}"));
        }
        let mut facts = calm(&s);
        facts.led = (1..).zip(&sizes).map(|(p, mib)| (PartitionId(p), (mib * MIB, 1))).collect();
        let (mut moves, mut before) = (0, together(&s));
        while step(&mut s, &facts).is_some() {
            let now = together(&s);
            moves += 1;
            prop_assert!(now <= before, "{before:?} was better than {now:?}");
            prop_assert!(moves <= sizes.len() * replicas as usize, "for ever");
            before = now;
        }
        facts.leaders = leaders(&s, &[away]);
        spread_leaders(&s, &mut facts);
    }
}
