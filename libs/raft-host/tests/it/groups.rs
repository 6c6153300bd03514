//! Groups on a simulated network and simulated disks.

use crate::cluster::{Cluster, pause, simulate};
use bytes::Bytes;
use fusefs_raft_host::{MemNetSettings, ProposeError};
use fusefs_types::{ReplicaId, limits};
use std::time::Duration;

/// Checks: PROTOCOL 24.
#[test]
fn a_single_voter_elects_itself_and_survives_a_restart() {
    simulate(async {
        let mut c = Cluster::new(1, 1).await;
        c.leader(2000).await;
        assert_eq!(c.write("a").await, 1);
        assert_eq!(c.write("b").await, 2);
        c.crash(0);
        c.start(0).await;
        c.leader(2000).await;
        c.group(0).read_barrier().await.unwrap();
        assert_eq!(c.texts(0), ["a", "b"]);
        assert_eq!(&c.group(0).spec().label[..], b"label");
    });
}

#[test]
fn three_nodes_replicate_and_batch() {
    simulate(async {
        let c = Cluster::new(3, 2).await;
        let l = c.leader(3000).await;
        let group = c.group(l);
        let many = (0..100).map(|n| {
            let group = group.clone();
            tokio::spawn(async move { group.propose(Bytes::from(format!("{n}"))).await })
        });
        for task in many.collect::<Vec<_>>() {
            task.await.unwrap().unwrap();
        }
        let stats = group.stats();
        assert_eq!(stats.proposals, 100);
        assert!(stats.entries < 20, "{stats:?}");
        pause(500).await;
        for i in 0..3 {
            assert_eq!(c.texts(i).len(), 100);
            assert_eq!(c.texts(i), c.texts(l));
        }
        let follower = c.group((l + 1) % 3);
        let refused = follower.propose(Bytes::from_static(b"x")).await;
        assert!(matches!(refused, Err(ProposeError::NotLeader(Some(m))) if m.replica == ReplicaId(l as u64 + 1)));
    });
}

/// News of a commit go along with the next command, and on their own when there is none.
/// Checks: PROTOCOL 25.
#[test]
fn a_command_is_one_message_to_each_follower() {
    simulate(async {
        const COMMANDS: u64 = 100;
        let c = Cluster::new(3, 6).await;
        let group = c.group(c.leader(3000).await);
        pause(1000).await;
        let before = c.net.delivered();
        for _ in 0..COMMANDS {
            group.propose(Bytes::from_static(b"x")).await.unwrap();
        }
        let messages = c.net.delivered() - before;
        // Besides them some heartbeats.
        assert!(messages <= 3 * COMMANDS, "{messages} messages for {COMMANDS} commands");
        pause(60).await;
        (0..3).for_each(|i| assert_eq!(c.texts(i).len() as u64, COMMANDS, "replica {i} was not told"));
    });
}

/// They lose no time by that: a follower that is near gets nothing before it has replied.
#[test]
fn commands_that_no_follower_can_take_yet_share_an_entry() {
    simulate(async {
        const COMMANDS: u64 = 100;
        let c = Cluster::new(3, 8).await;
        let group = c.group(c.leader(3000).await);
        let near = MemNetSettings { delay_min: Duration::ZERO, delay_max: Duration::ZERO, ..MemNetSettings::default() };
        c.net.set(near);
        let before = group.stats().entries;
        let write = |_| {
            let group = group.clone();
            tokio::spawn(async move {
                for _ in 0..COMMANDS {
                    group.propose(Bytes::from_static(b"x")).await.unwrap();
                }
            })
        };
        for writer in (0..3).map(write).collect::<Vec<_>>() {
            writer.await.unwrap();
        }
        let entries = group.stats().entries - before;
        // Two for three commands. Each would have one of its own if it left at once.
        assert!(entries * 100 <= 3 * COMMANDS * 85, "{entries} entries for {} commands", 3 * COMMANDS);
    });
}

/// Checks: PROTOCOL 24, 25; SEMANTICS server-failures.
#[test]
fn leader_loss_heals_within_two_seconds() {
    for seed in 0..20 {
        simulate(async move {
            let mut c = Cluster::new(3, seed).await;
            let l = c.leader(3000).await;
            c.write("before").await;
            c.crash(l);
            let next = c.leader(2000).await;
            assert_ne!(next, l);
            assert_eq!(c.write("after").await, 2);
            c.start(l).await;
            pause(2000).await;
            assert_eq!(c.texts(l), ["before", "after"], "seed {seed}");
            let leader = c.group(next).status().leader.map(|m| m.replica);
            assert_eq!(
                leader,
                Some(ReplicaId(next as u64 + 1)),
                "seed {seed}: a returning node deposed a healthy leader"
            );
        });
    }
}

#[test]
fn a_lagging_follower_gets_a_snapshot_and_survives_a_restart() {
    simulate(async {
        let mut c = Cluster::empty(3, 5);
        c.checkpoint_bytes = 32 << 10;
        for i in 0..3 {
            c.start(i).await;
        }
        for i in 0..3 {
            c.create(i, 3).await;
        }
        let l = c.leader(3000).await;
        let lagging = (l + 1) % 3;
        let nodes: Vec<_> = c.nodes.iter().map(|n| n.id).collect();
        c.net.isolate(nodes[lagging], &nodes);
        for n in 0..300 {
            c.group(l).propose(Bytes::from(format!("{n} {}", "y".repeat(1000)))).await.unwrap();
        }
        c.group(l).checkpoint().await.unwrap();
        pause(3000).await;
        // The way back is lossy: chunks are requested again from where they broke.
        c.net.set(fusefs_raft_host::MemNetSettings { loss_ppm: 50_000, ..Default::default() });
        c.net.heal();
        for _ in 0..200 {
            if c.texts(lagging).len() == 300 {
                break;
            }
            pause(500).await;
        }
        assert!(c.texts(lagging) == c.texts(l), "{} of 300, {:?}", c.texts(lagging).len(), c.statuses());
        c.net.set(Default::default());
        c.crash(lagging);
        c.start(lagging).await;
        pause(3000).await;
        assert!(c.texts(lagging) == c.texts(l), "{} of 300, {:?}", c.texts(lagging).len(), c.statuses());
    });
}

/// Checks: PROTOCOL 29.
#[test]
fn a_restart_replays_only_the_log_after_the_checkpoint() {
    simulate(async {
        let mut c = Cluster::empty(1, 6);
        c.checkpoint_bytes = 16 << 10;
        c.start(0).await;
        c.create(0, 1).await;
        c.leader(2000).await;
        for n in 0..500 {
            c.group(0).propose(Bytes::from(format!("{n} {}", "z".repeat(500)))).await.unwrap();
            pause(5).await;
        }
        assert!(c.group(0).stats().checkpoints >= 3, "{:?}", c.group(0).stats());
        pause(2000).await;
        let log = c.host(0).log_stats();
        assert!(log.segments <= 4, "{log:?}");
        assert!(log.syncs.is_sorted() && log.syncs.last() == Some(&log.fsyncs) && !log.sync_time.is_zero(), "{log:?}");
        let before = c.texts(0);
        c.crash(0);
        c.start(0).await;
        c.leader(2000).await;
        assert_eq!(c.texts(0), before);
    });
}

/// Checks: PROTOCOL 29.
#[test]
fn a_damaged_checkpoint_refuses_to_serve() {
    simulate(async {
        let mut c = Cluster::empty(1, 7);
        c.checkpoint_bytes = 16 << 10;
        c.start(0).await;
        c.create(0, 1).await;
        c.leader(2000).await;
        for n in 0..100 {
            c.group(0).propose(Bytes::from(format!("{n} {}", "z".repeat(500)))).await.unwrap();
        }
        c.group(0).checkpoint().await.unwrap();
        pause(2000).await;
        c.crash(0);
        let disk = c.nodes[0].disk.clone();
        let name = fusefs_raft_host::Disk::list(&disk, "ckpt").unwrap().pop().unwrap();
        assert!(disk.flip(&format!("ckpt/{name}"), 3000, 4));
        c.start(0).await;
        assert!(c.host(0).groups().is_empty());
        assert_eq!(c.host(0).failed_groups().len(), 1, "the replica must say that it cannot serve");
    });
}

/// Checks: PROTOCOL 28.
#[test]
fn a_failed_disk_stops_the_groups_on_it_and_the_others_go_on() {
    simulate(async {
        let c = Cluster::new(3, 8).await;
        let l = c.leader(3000).await;
        c.write("a").await;
        c.nodes[l].disk.fault(fusefs_raft_host::SimFault::SyncFails);
        let lost = c.group(l).propose(Bytes::from_static(b"b")).await;
        assert!(matches!(lost, Err(ProposeError::Stopped(_) | ProposeError::Unavailable)), "{lost:?}");
        pause(2500).await;
        assert!(c.group(l).status().stopped.is_some());
        assert!(c.host(l).disk_failure().is_some());
        let next = c.leader(2000).await;
        assert_ne!(next, l);
        c.write("c").await;
        c.group(next).read_barrier().await.unwrap();
        assert_eq!(c.texts(next).last().unwrap(), "c");
    });
}

/// Checks: PROTOCOL 4.
#[test]
fn a_machine_that_stops_stops_its_replica() {
    simulate(async {
        let c = Cluster::new(1, 9).await;
        c.leader(2000).await;
        let reply = c.group(0).propose(Bytes::from_static(b"stop")).await;
        assert!(matches!(reply, Err(ProposeError::Stopped(_) | ProposeError::Unavailable)), "{reply:?}");
        pause(100).await;
        assert_eq!(c.group(0).status().stopped.as_deref(), Some("asked to"));
        assert!(matches!(c.group(0).propose(Bytes::new()).await, Err(ProposeError::Stopped(_))));
    });
}

/// Checks: PROTOCOL 26.
#[test]
fn a_leader_without_quorum_says_so_and_reads_share_rounds() {
    simulate(async {
        let c = Cluster::new(3, 10).await;
        let l = c.leader(3000).await;
        let group = c.group(l);
        let reads: Vec<_> = (0..50)
            .map(|_| {
                let group = group.clone();
                tokio::spawn(async move { group.read_barrier().await })
            })
            .collect();
        for read in reads {
            read.await.unwrap().unwrap();
        }
        let stats = group.stats();
        assert!(stats.reads == 50 && stats.read_rounds < 10, "{stats:?}");
        let nodes: Vec<_> = c.nodes.iter().map(|n| n.id).collect();
        c.net.isolate(nodes[l], &nodes);
        assert!(group.read_barrier().await.is_err());
        pause(3000).await;
        assert_eq!(group.propose(Bytes::from_static(b"x")).await, Err(ProposeError::NotLeader(None)));
    });
}

#[test]
fn reads_that_wait_for_a_round_are_limited() {
    simulate(async {
        let c = Cluster::new(3, 11).await;
        let group = c.group(c.leader(3000).await);
        let read = |_| {
            let group = group.clone();
            tokio::spawn(async move { group.read_barrier().await })
        };
        // All of them are there before the first round can begin.
        let reads: Vec<_> = (0..limits::READ_QUEUE_MAX + 5).map(read).collect();
        let mut refused = 0;
        for read in reads {
            match read.await.unwrap() {
                Err(ProposeError::Busy) => refused += 1,
                other => other.unwrap(),
            }
        }
        assert_eq!(refused, 5);
        group.read_barrier().await.unwrap();
    });
}

/// The first read may find no lease; from then on heartbeats keep it, without a write.
/// Checks: PROTOCOL 25, 26.
#[test]
fn a_group_that_is_read_keeps_its_lease_without_writes() {
    simulate(async {
        let c = Cluster::new(3, 4).await;
        let l = c.leader(3000).await;
        c.write("x").await;
        pause(10_000).await;
        let group = c.group(l);
        let _ = group.read_leased(|_| ());
        pause(100).await;
        for n in 0..2000 {
            assert!(group.read_leased(|_| ()).is_some(), "read {n} found no lease");
            pause(7).await;
        }
        // No client reads any more, so the leader lets the lease end, and then the group hibernates: 30 heartbeats a
        // second between the nodes remain.
        pause(6_000).await;
        let quiet = c.net.delivered();
        pause(20_000).await;
        let per_s = (c.net.delivered() - quiet) / 20;
        assert!(per_s <= 31, "an idle group costs {per_s} messages a second");
    });
}
