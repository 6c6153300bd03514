//! What the plan begins, and the steps that need a second look, by example.

use crate::fixture::{VOLUME, cluster, cluster_as_asked, log, node};
use fusefs_cluster_state::{
    ClusterCommand, ClusterState,
    heal::{self, HealFacts, HealSettings, MoveFacts, NodeFacts, Plan, Step},
    record::{Move, MoveReason},
};
use fusefs_types::{
    NodeId, PartitionId, ReplicaId,
    cluster::{Duty, GroupMembers, Learner, Member, MemberChange, MembersAt, NodeRecord},
};
use std::collections::{BTreeMap, BTreeSet};

const GRACE_MS: u64 = 600_000;
const NOTHING: [(u64, u64, u128, MoveReason); 0] = [];
const WELL: NodeFacts = NodeFacts { silent_ms: 0, full: false, memory_used: 0, leaders: 0 };

/// All metanodes live, and all partitions have leaders.
fn well(s: &ClusterState) -> HealFacts {
    HealFacts {
        nodes: s.nodes().map(|n| (n.id, WELL)).collect(),
        unwell: BTreeMap::new(),
        led: s.partitions().map(|p| (p.id, (0, 1))).collect(),
        ..HealFacts::default()
    }
}

/// These metanodes have been silent for so long.
fn silent(s: &ClusterState, nodes: &[u128], silent_ms: u64) -> HealFacts {
    let mut facts = well(s);
    for id in nodes.iter().map(|id| NodeId(*id)) {
        facts.nodes.insert(id, NodeFacts { silent_ms, ..WELL });
        let replicas = s.partitions().flat_map(|p| p.members.iter()).filter(|(_, node)| *node == id);
        facts.unwell.extend(replicas.map(|(replica, _)| (*replica, silent_ms)));
    }
    facts
}

fn plan(s: &ClusterState, facts: &HealFacts, moves_max: u32) -> Plan {
    heal::plan(s, 9, facts, &HealSettings { grace_ms: GRACE_MS, moves_max })
}

/// What begins: partition, replica that goes, metanode of the new one, reason.
fn begins(s: &ClusterState, facts: &HealFacts) -> Vec<(u64, u64, u128, MoveReason)> {
    plan(s, facts, 4).start.iter().map(|m| (m.partition.0, m.old.0, m.to.0, m.why)).collect()
}

fn drain(s: &mut ClusterState, id: u128, duty: Duty) {
    log(s, ClusterCommand::SetDuty((NodeId(id), Some(duty))));
}

#[test]
fn a_lost_replica_is_made_anew_after_the_grace() {
    let s = cluster(5, 1, 3);
    assert_eq!(begins(&s, &silent(&s, &[1], GRACE_MS - 1)), NOTHING);
    assert_eq!(begins(&s, &silent(&s, &[1], GRACE_MS)), [(1, 1, 4, MoveReason::Lost)]);
    assert_eq!(begins(&s, &silent(&s, &[1, 2], GRACE_MS)), NOTHING, "without a majority no order could help");
    let mut unled = silent(&s, &[1], GRACE_MS);
    unled.led.clear();
    assert_eq!(begins(&s, &unled), NOTHING);
    let never = HealSettings { grace_ms: 0, moves_max: 4 };
    assert_eq!(heal::plan(&s, 9, &silent(&s, &[1], u64::MAX), &never), Plan::default());
}

#[test]
fn a_silent_metanode_that_was_removed_or_replaced_is_not_waited_for() {
    let mut s = cluster(5, 1, 3);
    drain(&mut s, 1, Duty::Leaving);
    assert_eq!(begins(&s, &silent(&s, &[1], 5_000)), [(1, 1, 4, MoveReason::Lost)]);
    let mut s = cluster(5, 1, 3);
    let again = NodeRecord { addr: node(1).addr, ..node(9) };
    log(&mut s, ClusterCommand::RegisterNode(again));
    assert_eq!(begins(&s, &silent(&s, &[1], 59_999)), NOTHING);
    assert_eq!(begins(&s, &silent(&s, &[1], 60_000)), [(1, 1, 4, MoveReason::Lost)]);
}

#[test]
fn nothing_moves_while_the_network_may_be_cut() {
    let mut s = cluster(6, 1, 3);
    let facts = silent(&s, &[1, 4, 5], GRACE_MS);
    let cut = plan(&s, &facts, 4);
    assert!(cut.start.is_empty() && cut.waits[&VOLUME].contains("network partition"), "{cut:?}");
    drain(&mut s, 4, Duty::Leaving);
    assert_eq!(begins(&s, &facts), [(1, 1, 6, MoveReason::Lost)], "it is known why that one is silent");
}

#[test]
fn a_drained_metanode_loses_its_replicas_at_once() {
    let mut s = cluster(5, 1, 3);
    drain(&mut s, 2, Duty::Drained);
    assert_eq!(begins(&s, &well(&s)), [(1, 2, 4, MoveReason::Drain)]);
    drain(&mut s, 4, Duty::Drained);
    assert_eq!(begins(&s, &well(&s)), [(1, 2, 5, MoveReason::Drain)]);
    drain(&mut s, 5, Duty::Drained);
    let stays = plan(&s, &well(&s), 4);
    let why = "no other metanode can take a new one";
    assert!(stays.start.is_empty() && stays.waits.is_empty(), "its replicas are well: {stays:?}");
    assert!(stays.wishes[&VOLUME].contains(why), "{stays:?}");
}

#[test]
fn a_volume_gets_the_replicas_that_it_should_have() {
    let mut s = cluster(5, 1, 3);
    log(&mut s, ClusterCommand::SetReplicas((VOLUME, 4)));
    assert_eq!(begins(&s, &well(&s)), [(1, 0, 4, MoveReason::Raise)]);
    log(&mut s, ClusterCommand::SetReplicas((VOLUME, 2)));
    let mut facts = well(&s);
    facts.nodes.insert(NodeId(2), NodeFacts { memory_used: 900, ..WELL });
    assert_eq!(begins(&s, &facts), [(1, 2, 0, MoveReason::Lower)], "that of the fullest metanode");
    assert_eq!(begins(&s, &silent(&s, &[1], 5_000)), NOTHING, "which one goes is seen when all are well");
    assert_eq!(begins(&s, &silent(&s, &[1], GRACE_MS)), [(1, 1, 0, MoveReason::Lost)], "nothing comes for it");
}

#[test]
fn operators_are_told_only_of_replicas_that_were_asked_for() {
    let mut s = cluster_as_asked(2, 1, 2, 0);
    assert_eq!(plan(&s, &well(&s), 4), Plan::default(), "three is only the usual number");
    log(&mut s, ClusterCommand::SetReplicas((VOLUME, 3)));
    assert!(plan(&s, &well(&s), 4).wishes[&VOLUME].contains("fewer replicas than it should"));
}

#[test]
fn the_partition_that_would_stop_next_is_the_first() {
    let mut s = cluster(7, 2, 3);
    drain(&mut s, 1, Duty::Drained);
    let facts = silent(&s, &[4], GRACE_MS);
    let first = plan(&s, &facts, 1).start;
    assert_eq!(first.iter().map(|m| (m.partition.0, m.why)).collect::<Vec<_>>(), [(2, MoveReason::Lost)]);
    assert_eq!(plan(&s, &facts, 4).start.len(), 2);
}

#[test]
fn a_metanode_gets_one_replica_at_a_time() {
    let mut s = cluster(5, 10, 3);
    drain(&mut s, 1, Duty::Drained);
    let start = plan(&s, &well(&s), 9).start;
    let targets: BTreeSet<NodeId> = start.iter().map(|m| m.to).collect();
    assert!((2..=4).contains(&start.len()) && targets.len() == start.len(), "{start:?}");
    log(&mut s, ClusterCommand::StartMove(start[0]));
    let later = plan(&s, &well(&s), 9).start;
    assert!(later.iter().all(|m| m.to != start[0].to && m.partition != start[0].partition), "{later:?}");
    assert!(plan(&s, &well(&s), 1).start.is_empty());
}

/// Two of its metanodes die while the partition moves: nothing can end that move before one of them is back.
#[test]
fn a_partition_that_has_stopped_holds_up_no_other_move() {
    let mut s = cluster(7, 2, 3);
    drain(&mut s, 1, Duty::Drained);
    let begun = plan(&s, &well(&s), 1).start;
    log(&mut s, ClusterCommand::StartMove(begun[0]));
    let first = |facts: &HealFacts| plan(&s, facts, 1).start.first().map(|m| (m.partition.0, m.why));
    assert_eq!((begun[0].partition.0, first(&silent(&s, &[4], GRACE_MS))), (1, None), "one at a time");
    let stopped = silent(&s, &[1, 2], GRACE_MS);
    assert_eq!(first(&stopped), Some((2, MoveReason::Lost)));
    assert!(heal::running(&s, &stopped).is_empty());
}

#[test]
fn replicas_that_differ_are_all_kept_until_an_operator_decides() {
    let mut s = cluster(5, 1, 3);
    let differ = BTreeSet::from([PartitionId(1)]);
    let lost = HealFacts { differ: differ.clone(), ..silent(&s, &[1], GRACE_MS) };
    let lost = plan(&s, &lost, 4);
    assert!(lost.start.is_empty() && lost.waits[&VOLUME].contains("differ"), "{lost:?}");
    drain(&mut s, 1, Duty::Drained);
    let drained = plan(&s, &HealFacts { differ, ..well(&s) }, 4);
    assert!(drained.start.is_empty() && drained.wishes[&VOLUME].contains("fusefs partition move"), "{drained:?}");
}

#[test]
fn a_replica_that_differs_from_all_others_is_made_anew_while_these_are_well_and_one_of_them_leads() {
    let (mut s, p) = (cluster(5, 1, 3), PartitionId(1));
    let lone = |facts: HealFacts, leader| HealFacts {
        differ: BTreeSet::from([p]),
        lone: BTreeMap::from([(p, ReplicaId(2))]),
        leaders: BTreeMap::from([(p, ReplicaId(leader))]),
        ..facts
    };
    assert_eq!(begins(&s, &lone(well(&s), 1)), [(1, 2, 4, MoveReason::Lost)]);
    assert_eq!(begins(&s, &lone(well(&s), 2)), NOTHING, "the new one would be a copy of it");
    for silent_ms in [5_000, GRACE_MS] {
        assert_eq!(begins(&s, &lone(silent(&s, &[3], silent_ms), 1)), NOTHING, "it is one against one now");
    }
    drain(&mut s, 3, Duty::Drained);
    assert_eq!(begins(&s, &lone(well(&s), 1)), [(1, 2, 4, MoveReason::Lost)], "before a good one goes");
    let s = cluster(3, 1, 3);
    let waits = plan(&s, &lone(well(&s), 1), 4).waits;
    assert!(waits[&VOLUME].contains("differs from the others, and no other metanode"), "{waits:?}");
}

#[test]
fn a_partition_that_could_not_do_with_fewer_replicas_keeps_them_for_a_while() {
    let mut s = cluster(5, 1, 3);
    log(&mut s, ClusterCommand::SetReplicas((VOLUME, 2)));
    assert_eq!(begins(&s, &well(&s)).len(), 1);
    let kept = HealFacts { kept: BTreeSet::from([PartitionId(1)]), ..well(&s) };
    assert_eq!(begins(&s, &kept), NOTHING);
    log(&mut s, ClusterCommand::SetReplicas((VOLUME, 4)));
    assert_eq!(begins(&s, &kept).len(), 1, "it may get more");
}

#[test]
fn a_target_lives_and_has_room_and_knows_all_that_it_needs() {
    let mut s = cluster(5, 1, 3);
    drain(&mut s, 1, Duty::Drained);
    let target = |facts: &HealFacts| begins(&s, facts).first().map(|m| m.2);
    assert_eq!(target(&well(&s)), Some(4));
    for unfit in [
        NodeFacts { silent_ms: 5_000, ..WELL },
        NodeFacts { full: true, ..WELL },
        NodeFacts { memory_used: 700, ..WELL },
    ] {
        let mut facts = well(&s);
        facts.led.insert(PartitionId(1), (100, 1));
        facts.nodes.insert(NodeId(4), unfit);
        assert_eq!(target(&facts), Some(5), "{unfit:?}");
    }
    let mut newer = well(&s);
    newer.led.insert(PartitionId(1), (0, 2));
    assert_eq!(target(&newer), None, "no binary knows the partition's level");
}

#[test]
fn a_manual_move_gets_the_same_target_and_says_what_the_volume_survives_then() {
    let mut s = cluster(5, 2, 3);
    let p = s.partition(PartitionId(1)).unwrap().clone();
    assert_eq!(heal::target(&s, &well(&s), &p, ReplicaId(1)), Some(NodeId(5)), "metanode 4 has another replica");
    let m = |old, to| Move {
        partition: p.id,
        old: ReplicaId(old),
        new: ReplicaId(9),
        to: NodeId(to),
        why: MoveReason::Asked,
        since_ns: 0,
    };
    assert_eq!(heal::redundancy_after(&s, &m(1, 5)), "3 replicas on 3 hosts: survives 1 node");
    log(&mut s, ClusterCommand::RegisterNode(NodeRecord { host: "h2".into(), ..node(5) }));
    let shared = "3 replicas on 2 hosts: survives 1 node, but NOT the loss of every host";
    assert_eq!(heal::redundancy_after(&s, &m(1, 5)), shared);
    let fewer = "2 replicas on 2 hosts: keeps the data of 1 lost node, but stops until it is back";
    assert_eq!(heal::redundancy_after(&s, &m(1, 0)), fewer, "the partition with the fewest counts");
}

fn ids(ids: &[u64]) -> Vec<ReplicaId> {
    ids.iter().map(|id| ReplicaId(*id)).collect()
}

/// The next step of a move from replica `old` to `new`, in a group whose replicas 1 to 3 the masters know.
fn next(old: u64, new: u64, voters: &[&[u64]], learners: &[u64], heard: &[u64], given_up: bool) -> Step {
    let to = NodeId(u128::from(new));
    let m = Move {
        partition: PartitionId(1),
        old: ReplicaId(old),
        new: ReplicaId(new),
        to,
        why: MoveReason::Lost,
        since_ns: 0,
    };
    let now = GroupMembers {
        at: MembersAt { term: 1, index: 1 },
        settled: true,
        voters: voters.iter().map(|v| ids(v)).collect(),
        learners: learners.iter().map(|id| Learner { replica: ReplicaId(*id), behind: 0 }).collect(),
        leader: ReplicaId(2),
        heard: ids(heard),
    };
    let facts = MoveFacts {
        joined: true,
        given_up: given_up.then(|| "away".to_owned()),
        handed: 0,
        target: (new != 0).then(|| Member { replica: ReplicaId(new), node: to, addr: "h".into() }),
    };
    heal::step(&m, &ids(&[1, 2, 3]), &now, &facts)
}

#[test]
fn steps_follow_from_the_members() {
    let voters = |v: &[u64]| Step::Change(MemberChange::Voters(ids(v)));
    let all: &[u64] = &[1, 2, 3, 4];
    assert_eq!(next(1, 4, &[&[1, 2, 3]], &[4], all, false), voters(&[2, 3, 4]));
    assert_eq!(next(1, 4, &[&[1, 2, 3], &[2, 3, 4]], &[], all, true), voters(&[2, 3, 4]), "a joint change goes on");
    assert_eq!(next(1, 4, &[&[2, 3, 4]], &[], all, true), Step::Finish, "its new replica votes already");
    assert_eq!(next(1, 4, &[&[2, 3, 4]], &[7], all, false), Step::Change(MemberChange::Settle));
    assert_eq!(next(1, 4, &[&[1, 2, 3]], &[4], all, true), Step::Abandon("away".into()));
    assert_eq!(next(2, 4, &[&[1, 2, 3]], &[4], all, false), Step::TransferLeader(ReplicaId(0)), "the leader is to go");
    assert_eq!(next(1, 4, &[&[1, 2, 7]], &[], all, false), Step::Foreign);
    assert!(matches!(next(1, 4, &[&[1, 2, 3]], &[4], &[2], false), Step::Wait(_)), "an old leader may say so");
    // 1 goes, no replica comes, and 3 is away: 2 alone would be no majority.
    assert!(matches!(next(1, 0, &[&[1, 2, 3]], &[], &[1, 2], false), Step::Abandon(_)));
}

#[test]
fn a_move_is_forgotten_only_when_earlier_orders_are_too_late() {
    let asked = MembersAt { term: 2, index: 5 };
    let now = |term, index| GroupMembers {
        at: MembersAt { term, index },
        settled: true,
        voters: vec![ids(&[1, 2])],
        ..GroupMembers::default()
    };
    let settled = |now: &GroupMembers| heal::settled(asked, &ids(&[2, 1]), now);
    assert!(settled(&now(2, 6)) && settled(&now(3, 4)));
    assert!(!settled(&now(2, 5)) && !settled(&now(1, 9)));
    assert!(!settled(&GroupMembers { settled: false, ..now(2, 6) }));
    assert!(!settled(&GroupMembers { voters: vec![ids(&[1, 2, 3])], ..now(2, 6) }));
    let learners = vec![Learner { replica: ReplicaId(3), behind: 0 }];
    assert!(!settled(&GroupMembers { learners, ..now(2, 6) }));
}
