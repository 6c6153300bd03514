//! Leadership transfers.

use crate::{
    cluster::{Cluster, GROUP, member, pause, simulate},
    support::Journal,
};
use bytes::Bytes;
use fusefs_raft_host::{Group, GroupSpec, Injected, MemNetSettings, ProposeError, Unfit};
use fusefs_types::{PartitionId, ReplicaId};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::Instant;

fn replica(i: usize) -> Option<ReplicaId> {
    Some(ReplicaId(i as u64 + 1))
}

fn ready(c: &Cluster) -> Option<usize> {
    c.up().into_iter().find(|i| c.group(*i).status().ready)
}

/// Whether a leader serves reads by itself; the first one may find that openraft's heartbeats are too rare for that.
async fn has_lease(c: &Cluster, i: usize) -> bool {
    for _ in 0..20 {
        if c.group(i).read_leased(|_| ()).is_some() {
            return true;
        }
        pause(10).await;
    }
    false
}

/// Transfers leadership, and returns the next leader and for how many milliseconds no replica was ready to lead.
async fn transfer_leader(c: &Cluster, from: usize, to: Option<ReplicaId>) -> (usize, u64) {
    let old = c.group(from);
    let mut task = tokio::spawn(async move { old.transfer_leader(to).await });
    let until = Instant::now() + Duration::from_secs(10);
    let mut without = 0;
    loop {
        pause(1).await;
        match ready(c) {
            Some(next) if task.is_finished() => {
                assert_eq!((&mut task).await.unwrap(), Ok(()), "seed {}: {:?}", c.seed, c.statuses());
                return (next, without);
            }
            Some(_) => {}
            None => without += 1,
        }
        assert!(Instant::now() < until, "seed {}: {:?}", c.seed, c.statuses());
    }
}

/// Checks: PROTOCOL 24; SEMANTICS server-failures.
#[test]
fn a_leader_that_transfers_leadership_is_missed_for_some_round_trips() {
    for (seed, voters) in (0..20).flat_map(|seed| [(seed, 2), (seed, 3)]) {
        simulate(async move {
            let c = Cluster::new(voters, seed).await;
            let l = c.leader(3000).await;
            assert_eq!(c.write("before").await, 1);
            let (next, without) = transfer_leader(&c, l, None).await;
            assert_ne!(next, l, "seed {seed}");
            // The disks of odd seeds take 8 ms for a sync, and several follow each other.
            let limit = if seed % 2 == 0 { 30 } else { 100 };
            assert!(without < limit, "seed {seed}, {voters} voters: no leader for {without} ms");
            assert_eq!(c.write("after").await, 2, "seed {seed}");
            // And back, to a chosen one. It has just been elected: it waits until it may vote.
            let (back, without) = transfer_leader(&c, next, replica(l)).await;
            assert!(back == l && without < limit, "seed {seed}, {voters} voters: {back} after {without} ms");
            assert_eq!(c.write("the end").await, 3, "seed {seed}");
            pause(5000).await;
            assert_eq!(ready(&c), Some(l), "seed {seed}: the leadership flaps");
            assert!(has_lease(&c, l).await, "seed {seed}: the new leader has no lease");
        });
    }
}

/// The leader and its successor are no majority of five: the others' promises run out first.
/// Checks: SEMANTICS server-failures.
#[test]
fn five_voters_are_handed_over_by_silence() {
    for seed in 0..10 {
        simulate(async move {
            let c = Cluster::new(5, seed).await;
            let l = c.leader(5000).await;
            c.write("before").await;
            let (next, without) = transfer_leader(&c, l, None).await;
            assert!(next != l && without < 2000, "seed {seed}: {next} after {without} ms");
            assert_eq!(c.write("after").await, 2, "seed {seed}");
        });
    }
}

#[test]
fn a_leader_without_a_successor_leads_on() {
    simulate(async {
        let c = Cluster::new(3, 1).await;
        let l = c.leader(3000).await;
        (0..3).filter(|i| *i != l).for_each(|i| c.host(i).unfit(Unfit::Asked, true));
        assert_eq!(c.group(l).transfer_leader(None).await, Err(ProposeError::Unavailable));
        assert_eq!(
            c.group(l).transfer_leader(Some(ReplicaId(99))).await,
            Err(ProposeError::Unavailable),
            "no such voter"
        );
        assert_eq!(c.write("x").await, 1);
        assert!(has_lease(&c, l).await, "the lease was given up for nothing");
        assert_eq!(ready(&c), Some(l));
        // To whom leads already, and from whom does not lead.
        assert_eq!(c.group(l).transfer_leader(replica(l)).await, Ok(()));
        assert_eq!(c.group((l + 1) % 3).transfer_leader(None).await, Ok(()));
        assert_eq!(ready(&c), Some(l));
    });
    simulate(async {
        let c = Cluster::new(1, 1).await;
        let l = c.leader(3000).await;
        assert_eq!(c.group(l).transfer_leader(None).await, Err(ProposeError::Unavailable), "a single voter");
        assert_eq!(c.write("x").await, 1);
    });
}

/// Writes one command through whatever replica takes it. A leadership transfer without faults leaves no outcome
/// unknown.
async fn write_once(groups: Vec<Group<Journal>>, text: String) {
    for turn in 0.. {
        match groups[turn % groups.len()].propose(Bytes::from(text.clone())).await {
            Ok(_) => return,
            Err(ProposeError::NotLeader(_)) => pause(1).await,
            Err(e) => panic!("{text}: {e}"),
        }
        assert!(turn < 10_000, "nobody takes {text}");
    }
}

/// Checks: SEMANTICS server-failures.
#[test]
fn commands_that_meet_a_transfer_are_executed_exactly_once() {
    for seed in 0..10 {
        simulate(async move {
            let c = Cluster::new(3, seed).await;
            let mut l = c.leader(3000).await;
            let groups: Vec<_> = (0..3).map(|i| c.group(i)).collect();
            let writers: Vec<_> = (0..8)
                .map(|w| {
                    let groups = groups.clone();
                    tokio::spawn(async move {
                        for n in 0..300 {
                            write_once(groups.clone(), format!("{w}.{n}")).await;
                        }
                    })
                })
                .collect();
            for _ in 0..3 {
                l = transfer_leader(&c, l, None).await.0;
            }
            for writer in writers {
                writer.await.unwrap();
            }
            pause(1000).await;
            let all = c.texts(l);
            assert_eq!(all.len(), 8 * 300, "seed {seed}");
            assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), 8 * 300, "seed {seed}: executed twice");
            (0..3).for_each(|i| assert!(c.texts(i) == all, "seed {seed}: replicas differ"));
        });
    }
}

/// The successor dies at any moment of the leadership transfer.
#[test]
fn a_successor_that_dies_costs_an_election() {
    for after in 0..30 {
        simulate(async move {
            let mut c = Cluster::new(3, after).await;
            let l = c.leader(3000).await;
            let next = (l + 1) % 3;
            c.write("before").await;
            pause(1000).await;
            let old = c.group(l);
            let task = tokio::spawn(async move { old.transfer_leader(replica(next)).await });
            pause(after).await;
            c.crash(next);
            c.leader(5000).await;
            c.write("after").await;
            let _ = task.await.unwrap(); // either may be true
            c.start(next).await;
            pause(3000).await;
            let all = c.texts(next);
            assert!(all[0] == "before" && all[1..].contains(&"after".to_owned()), "after {after} ms: {all:?}");
            assert_eq!(c.texts(l), all, "after {after} ms");
        });
    }
}

/// The third voter has received nothing from the old leader for long, so it elects the successor at once. At some
/// moment the link from the successor to the old leader breaks: that one does not learn that it was replaced, and the
/// successor had promised to elect no other replica. True: the old leader served a read without a command that was
/// acknowledged.
async fn reads_old_state(seed: u64, broken_after: u64, injected: Injected) -> bool {
    let mut c = Cluster::empty(3, seed);
    c.injected = injected;
    let way = Duration::from_millis(3);
    c.net.set(MemNetSettings { delay_min: way, delay_max: way, ..Default::default() });
    for i in 0..3 {
        c.start(i).await;
    }
    for i in 0..3 {
        c.create(i, 3).await;
    }
    let l = c.leader(5000).await;
    let (next, third) = ((l + 1) % 3, (l + 2) % 3);
    assert_eq!(c.write("before").await, 1);
    c.net.cut(c.nodes[l].id, c.nodes[third].id);
    c.net.cut(c.nodes[third].id, c.nodes[l].id);
    let old = c.group(l);
    for _ in 0..80 {
        let _ = old.read_leased(|_| ()); // a group that is read keeps its lease
        pause(10).await;
    }
    assert!(old.read_leased(|_| ()).is_some(), "seed {seed}: the successor's promise is enough for a lease");
    let handing = old.clone();
    tokio::spawn(async move { handing.transfer_leader(replica(next)).await });
    pause(broken_after).await;
    c.net.cut(c.nodes[next].id, c.nodes[l].id);
    let until = Instant::now() + Duration::from_millis(500);
    while Instant::now() < until {
        if c.group(next).status().ready && c.group(next).propose(Bytes::from_static(b"after")).await.is_ok() {
            return old.read_leased(|j| j.entries.len()).is_some_and(|seen| seen < 2);
        }
        let _ = old.read_leased(|_| ());
        pause(1).await;
    }
    false
}

/// Checks: PROTOCOL 26.
#[test]
fn no_read_is_old_wherever_the_wire_breaks_during_a_transfer() {
    let old_reads = |injected: Injected| {
        let mut found: Vec<(u64, u64)> = Vec::new();
        for (seed, after) in (0..2).flat_map(|seed| (0..40).map(move |after| (seed, after))) {
            simulate(async {
                if reads_old_state(seed, after, injected).await {
                    found.push((seed, after));
                }
            });
        }
        found
    };
    let found = old_reads(Injected::default());
    assert!(found.is_empty(), "(seed, broken after ms): {found:?}");
    let caught = old_reads(Injected { keeps_lease: true, ..Injected::default() });
    assert!(!caught.is_empty(), "a leader that keeps its lease was not noticed");
}

/// Checks: SEMANTICS server-failures.
#[test]
fn a_node_that_ends_leads_nothing_and_takes_nothing_back() {
    for seed in 0..5 {
        simulate(async move {
            let mut c = Cluster::new(3, seed).await;
            for (i, group) in (0..3).flat_map(|i| (100..140).map(move |g| (i, g))) {
                let mut members: Vec<_> = (0..3).map(member).collect();
                members.rotate_left(group % 3);
                let (group, label) = (PartitionId(group as u64), Bytes::new());
                let spec = GroupSpec { group, replica: ReplicaId(i as u64 + 1), members, label };
                c.host(i).create_group(spec).await.unwrap();
            }
            pause(3000).await;
            let leads = |c: &Cluster, i: usize| c.host(i).groups().iter().filter(|g| g.status().ready).count();
            let most = (0..3).max_by_key(|i| leads(&c, *i)).unwrap();
            assert!(leads(&c, most) > 10, "seed {seed}");
            let begun = Instant::now();
            c.host(most).transfer_leaders(Duration::from_secs(5)).await;
            let took = begun.elapsed();
            assert_eq!(leads(&c, most), 0, "seed {seed}");
            assert!(took < Duration::from_secs(2), "seed {seed}: {took:?}");
            pause(1000).await;
            assert_eq!((0..3).map(|i| leads(&c, i)).sum::<usize>(), 41, "seed {seed}");
            c.crash((most + 1) % 3);
            pause(2000).await;
            assert_eq!(leads(&c, most), 0, "seed {seed}: it took groups back although another node could lead them");
        });
    }
    // All end at once: none waits for the others.
    simulate(async {
        let c = Cluster::new(3, 1).await;
        let l = c.leader(3000).await;
        let begun = Instant::now();
        let limit = Duration::from_secs(5);
        tokio::join!(
            c.host(0).transfer_leaders(limit),
            c.host(1).transfer_leaders(limit),
            c.host(2).transfer_leaders(limit)
        );
        assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
        assert_eq!(c.host(l).group(GROUP).unwrap().status().stopped, None);
    });
}
