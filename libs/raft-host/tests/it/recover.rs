//! A group of three that has lost two replicas for good goes on with the third.

use crate::cluster::{Cluster, GROUP, pause, simulate};
use fusefs_raft_host::HostError;
use fusefs_types::{ReplicaId, cluster::LogEnd};
use std::time::Duration;
use tokio::time::Instant;

const NEW: ReplicaId = ReplicaId(20);
const COMMANDS: usize = 50;

/// Five nodes. The group was on the first three, and all of them had all commands when two died. Which one is left.
async fn two_lost(seed: u64) -> (Cluster, usize) {
    let mut c = Cluster::empty(5, seed);
    // Every other time the state is in the log alone.
    c.checkpoint_bytes = if seed % 4 < 2 { 1 << 10 } else { 1 << 20 };
    for i in 0..5 {
        c.start(i).await;
    }
    for i in 0..3 {
        c.create(i, 3).await;
    }
    for n in 0..COMMANDS {
        c.write(&format!("{n}")).await;
    }
    let left = seed as usize % 3;
    has(&c, left, COMMANDS).await;
    (0..3).filter(|i| *i != left).for_each(|i| c.crash(i));
    (c, left)
}

/// Waits until a node has executed so many commands.
async fn has(c: &Cluster, i: usize, commands: usize) {
    let until = Instant::now() + Duration::from_secs(10);
    while c.texts(i).len() < commands {
        assert!(Instant::now() < until, "seed {}: {:?}", c.seed, c.statuses());
        pause(50).await;
    }
}

async fn order(c: &Cluster, left: usize, end: LogEnd) -> Result<(), HostError> {
    c.host(left).recover_group(GROUP, ReplicaId(left as u64 + 1), NEW, end).await.map(drop)
}

/// Repeats the command as the masters do.
async fn recover(c: &Cluster, left: usize) {
    let until = Instant::now() + Duration::from_secs(30);
    while let Err(e) = order(c, left, c.group(left).log_end()).await {
        assert!(Instant::now() < until, "seed {}: {e}", c.seed);
        pause(100).await;
    }
}

/// Checks: PROTOCOL 71.
#[test]
fn one_of_three_goes_on_and_the_others_count_for_nothing_when_they_return() {
    for seed in 0..12 {
        simulate(async move {
            let (mut c, left) = two_lost(seed).await;
            recover(&c, left).await;
            recover(&c, left).await;
            c.write("alone").await;
            assert_eq!(c.texts(left).len(), COMMANDS + 1, "seed {seed}");
            let place = c.group(left).read(|j| j.entries.last().unwrap().0.index);
            assert!(place > 1 << 32, "seed {seed}: a place of a lost entry is given again");
            c.crash(left);
            c.start(left).await;
            let others: Vec<usize> = (0..3).filter(|i| *i != left).collect();
            // They are a majority of the members that they know.
            for i in &others {
                c.start(*i).await;
            }
            pause(5_000).await;
            let members: Vec<ReplicaId> = c.group(left).members().iter().map(|m| m.replica).collect();
            assert_eq!((members, c.texts(left).len()), (vec![NEW], COMMANDS + 1), "seed {seed}");
            for i in others {
                c.host(i).destroy_group(GROUP, ReplicaId(i as u64 + 1)).await.unwrap();
            }
            // Redundancy is made anew as always.
            c.replace(3, 21, &[NEW.0, 21]).await;
            c.replace(4, 22, &[NEW.0, 21, 22]).await;
            c.crash(left);
            c.write("without it").await;
            has(&c, 3, COMMANDS + 2).await;
        });
    }
}

/// Whenever the power goes, the node has the replica afterwards: the old one, or the new one.
#[test]
fn a_recovery_that_is_cut_short_loses_nothing() {
    for seed in 0..40 {
        simulate(async move {
            let (mut c, left) = two_lost(seed).await;
            pause(2_000).await; // the leader is missed
            let (host, end) = (c.host(left).clone(), c.group(left).log_end());
            let old = ReplicaId(left as u64 + 1);
            tokio::spawn(async move { host.recover_group(GROUP, old, NEW, end).await.map(drop) });
            pause(seed * 2).await;
            c.crash(left);
            c.start(left).await;
            recover(&c, left).await;
            c.write("alone").await;
            assert_eq!((c.texts(left).len(), c.group(left).spec().replica), (COMMANDS + 1, NEW), "seed {seed}");
        });
    }
}

/// A leader that has lost most of the voters calls the others for ever.
#[test]
fn a_follower_goes_on_although_its_lone_leader_lives() {
    simulate(async {
        let mut c = Cluster::new(5, 1).await;
        c.write("first").await;
        let leader = c.leader(3_000).await;
        let left = (leader + 1) % 5;
        has(&c, left, 1).await;
        (0..5).filter(|i| ![leader, left].contains(i)).for_each(|i| c.crash(i));
        recover(&c, left).await;
        assert_eq!((c.group(left).spec().replica, c.texts(left).len()), (NEW, 1));
    });
}

/// The masters remember the last leader that reported. They took it for the present one.
/// Checks: PROTOCOL 71.
#[test]
fn the_term_is_above_those_that_only_the_lost_replicas_knew() {
    simulate(async {
        let mut c = Cluster::new(3, 1).await;
        c.write("first").await;
        let left = (c.leader(3_000).await + 1) % 3;
        has(&c, left, 1).await;
        c.crash(left);
        for _ in 0..3 {
            let leader = c.leader(3_000).await;
            c.crash(leader);
            c.start(leader).await;
            c.write("more").await;
        }
        let leader = c.leader(3_000).await;
        let before = c.group(leader).status().term;
        (0..3).filter(|i| *i != left).for_each(|i| c.crash(i));
        c.start(left).await;
        recover(&c, left).await;
        c.write("alone").await;
        let now = c.group(left).status().term;
        assert!(now > before, "{now} is not above {before}");
    });
}

#[test]
fn a_group_that_goes_on_is_not_torn_apart() {
    simulate(async {
        let mut c = Cluster::new(3, 1).await;
        c.write("first").await;
        let end = c.group(0).log_end();
        assert!(matches!(order(&c, 0, end).await, Err(HostError::Invalid(why)) if why.contains("has a leader")));
        // This command comes late: the group went on after it was made.
        c.write("second").await;
        has(&c, 0, 2).await;
        c.crash(1);
        c.crash(2);
        pause(3_000).await;
        assert!(matches!(order(&c, 0, end).await, Err(HostError::Invalid(why)) if why.contains("has changed")));
        c.start(1).await;
        c.write("third").await;
    });
}
