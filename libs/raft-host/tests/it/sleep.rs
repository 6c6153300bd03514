//! Groups without work hibernate, and no client notices (PROTOCOL 25).

use crate::cluster::{Cluster, GROUP, pause, simulate};
use bytes::Bytes;
use fusefs_raft_host::MemNetSettings;
use fusefs_types::{NodeId, ReplicaId};
use std::time::Duration;
use tokio::time::Instant;

const ALL: [usize; 3] = [0, 1, 2];

/// Waits until the replicas on these nodes consider their group to be hibernating.
async fn sleeps(c: &Cluster, nodes: &[usize]) {
    let until = Instant::now() + Duration::from_secs(30);
    while !nodes.iter().all(|i| c.group(*i).is_hibernating()) {
        assert!(Instant::now() < until, "seed {}: it does not sleep: {:?}", c.seed, c.statuses());
        pause(10).await;
    }
}

/// A hibernating group, and its leader.
async fn sleeping(seed: u64) -> (Cluster, usize) {
    let c = Cluster::new(3, seed).await;
    let l = c.leader(3000).await;
    assert_eq!(c.write("before").await, 1);
    sleeps(&c, &ALL).await;
    (c, l)
}

#[test]
fn a_group_without_work_costs_only_the_heartbeats_of_its_nodes_and_keeps_its_leader() {
    simulate(async {
        let (c, l) = sleeping(1).await;
        let (term, before) = (c.group(l).status().term, c.net.delivered());
        pause(60_000).await;
        let messages = c.net.delivered() - before;
        assert!(messages <= 6 * 5 * 60 + 12, "{messages} messages in a minute");
        c.net.set(MemNetSettings { loss_ppm: 20_000, ..Default::default() });
        pause(300_000).await;
        assert_eq!((c.leader(0).await, c.group(l).status().term), (l, term), "lost messages changed the leader");
    });
}

#[test]
fn a_command_and_a_read_find_a_sleeping_group_as_quick_as_any() {
    simulate(async {
        let (c, l) = sleeping(2).await;
        let begun = Instant::now();
        assert_eq!(c.group(l).propose(Bytes::from_static(b"after")).await, Ok(2));
        assert!(begun.elapsed() < Duration::from_millis(10), "the command took {:?}", begun.elapsed());
        assert!(!c.group(l).is_hibernating());
        sleeps(&c, &ALL).await;
        let begun = Instant::now();
        c.group(l).read_barrier().await.unwrap();
        assert!(begun.elapsed() < Duration::from_millis(10), "the read took {:?}", begun.elapsed());
        assert_eq!(c.texts(l), ["before", "after"]);
    });
}

/// Checks: PROTOCOL 25.
#[test]
fn a_sleeping_group_replaces_a_dead_leader_within_two_seconds() {
    for seed in 0..20 {
        simulate(async move {
            let (mut c, l) = sleeping(seed).await;
            c.crash(l);
            let next = c.leader(2000).await;
            assert_eq!(c.write("after").await, 2, "seed {seed}");
            c.start(l).await;
            sleeps(&c, &ALL).await;
            assert_eq!((c.texts(l), c.leader(0).await), (vec!["before".to_owned(), "after".to_owned()], next));
        });
    }
}

/// The node replies to heartbeats all the time, or is back before its peers miss it.
/// Checks: PROTOCOL 25.
#[test]
fn a_sleeping_group_misses_a_leader_whose_node_lives() {
    for (seed, restarts) in (0..10).flat_map(|seed| [(seed, true), (seed, false)]) {
        simulate(async move {
            let (mut c, l) = sleeping(seed).await;
            if restarts {
                c.crash(l);
                c.start(l).await;
            } else {
                c.host(l).destroy_group(GROUP, ReplicaId(l as u64 + 1)).await.unwrap();
            }
            c.leader(3000).await;
            assert_eq!(c.write("after").await, 2, "seed {seed}");
        });
    }
}

/// Heartbeats grant no lease: the followers promise nothing in their replies.
/// Checks: PROTOCOL 25.
#[test]
fn a_sleeping_leader_answers_no_read_by_itself() {
    for seed in 0..10 {
        simulate(async move {
            let (c, l) = sleeping(seed).await;
            pause(500).await; // its last append before hibernation has given it a lease
            let (old, nodes) = (c.group(l), c.nodes.iter().map(|n| n.id).collect::<Vec<NodeId>>());
            c.net.isolate(nodes[l], &nodes);
            for ms in 0..3000 {
                assert!(old.read_leased(|_| ()).is_none(), "seed {seed}: it has a lease {ms} ms after the cut");
                pause(1).await;
            }
            assert_eq!(c.write("after").await, 2, "seed {seed}: the others have no leader");
            assert!(old.read_barrier().await.is_err());
        });
    }
}

/// Checks: PROTOCOL 25.
#[test]
fn a_group_sleeps_without_a_dead_member_and_wakes_when_it_is_back() {
    for seed in 0..10 {
        simulate(async move {
            let mut c = Cluster::new(3, seed).await;
            let l = c.leader(3000).await;
            let (away, other) = ((l + 1) % 3, (l + 2) % 3);
            c.crash(away);
            assert_eq!(c.write("missed").await, 1);
            sleeps(&c, &[l, other]).await;
            c.start(away).await;
            let until = Instant::now() + Duration::from_secs(2);
            while c.texts(away) != ["missed"] {
                assert!(Instant::now() < until, "seed {seed}: it does not catch up: {:?}", c.statuses());
                pause(10).await;
            }
            assert_eq!(c.leader(0).await, l, "seed {seed}");
            sleeps(&c, &ALL).await;
        });
    }
}

/// An orchestrator waits for that before it stops the next node.
#[test]
fn a_replica_that_comes_back_with_everything_counts_as_caught_up_while_its_group_sleeps() {
    simulate(async {
        let (mut c, l) = sleeping(4).await;
        let back = (l + 1) % 3;
        c.group(back).checkpoint().await.unwrap();
        sleeps(&c, &ALL).await;
        c.crash(back);
        c.start(back).await;
        assert!(!c.group(back).caught_up());
        pause(1000).await;
        assert!(c.group(l).is_hibernating(), "an append told it");
        assert!(c.group(back).caught_up());
    });
}

/// While its peers cannot reach it, a replica takes no leadership.
#[test]
fn a_replica_that_hibernates_while_it_is_unreachable_learns_that_it_is_reached_again() {
    simulate(async {
        let (c, l) = sleeping(6).await;
        let next = (l + 1) % 3;
        c.net.block_inbound(c.nodes[next].id);
        pause(5000).await;
        assert!(c.host(next).problems().list().iter().any(|fault| fault.key == "deaf"), "it was never deaf");
        c.net.heal();
        pause(5000).await;
        assert!(ALL.iter().all(|i| c.group(*i).is_hibernating()), "{:?}", c.statuses());
        assert_eq!(c.group(l).transfer_leader(Some(ReplicaId(next as u64 + 1))).await, Ok(()));
    });
}
