//! When the replicas of a disk write checkpoints, and how much log stays behind them.

use crate::{
    cluster::{Cluster, member, pause, simulate},
    support::Journal,
};
use bytes::Bytes;
use fusefs_raft_host::{Group, GroupSpec, SimFault};
use fusefs_types::{PartitionId, ReplicaId, cluster::MemberChange};
use std::time::Duration;
use tokio::time::Instant;

/// In real time, as the host measures how long commands take.
/// Checks: PROTOCOL 29.
#[tokio::test]
async fn groups_with_short_logs_write_checkpoints_while_a_restart_would_take_long() {
    const GROUPS: u64 = 12;
    let mut c = Cluster::empty(1, 2);
    c.replay = Duration::from_millis(50);
    c.start(0).await;
    let until = Instant::now() + Duration::from_secs(60);
    for n in 0..GROUPS {
        let (group, replica) = (PartitionId(n + 1), ReplicaId(1));
        let spec = GroupSpec { group, replica, members: vec![member(0)], label: Bytes::new() };
        c.host(0).create_group(spec).await.unwrap();
    }
    for group in c.host(0).groups() {
        group.watch().wait_for(|status| status.ready).await.unwrap();
        for _ in 0..6 {
            group.propose(Bytes::from_static(b"slow")).await.unwrap();
        }
    }
    // Each has commands for 30 ms, so one may keep them.
    while c.host(0).groups().iter().filter(|group| group.checkpoint_bytes() == 0).count() > 1 {
        assert!(Instant::now() < until, "the groups have no checkpoints");
        pause(20).await;
    }
    c.crash(0);
    c.start(0).await;
    assert_eq!(c.host(0).groups().len() as u64, GROUPS);
    for group in c.host(0).groups() {
        group.watch().wait_for(|status| status.ready).await.unwrap();
        assert_eq!(group.read(|journal| journal.entries.len()), 6);
    }
}

/// Bytes that a follower is sent which was away for so many commands of 1 KiB, and for a checkpoint behind them. Also
/// those of that checkpoint.
async fn catches_up(missed: usize) -> (u64, u64) {
    let mut c = Cluster::empty(3, 4);
    c.checkpoint_bytes = 256 << 10;
    for i in 0..3 {
        c.start(i).await;
    }
    for i in 0..3 {
        c.create(i, 3).await;
    }
    let l = c.leader(3000).await;
    let away = (l + 1) % 3;
    for n in 0..1000 + missed {
        if n == 1000 {
            pause(1000).await;
            c.crash(away);
        }
        c.group(l).propose(Bytes::from(vec![b'x'; 1 << 10])).await.unwrap();
    }
    c.group(l).checkpoint().await.unwrap();
    pause(5000).await;
    let before = c.net.sent_bytes();
    c.start(away).await;
    pause(5000).await;
    assert_eq!(c.texts(away).len(), 1000 + missed);
    assert!(c.host(l).log_entries_held() < 40, "the leader keeps {} entries", c.host(l).log_entries_held());
    (c.net.sent_bytes() - before, c.group(l).checkpoint_bytes())
}

/// Checks: PROTOCOL 29.
#[test]
fn a_follower_that_restarts_gets_the_log_that_it_has_missed_unless_that_is_long() {
    simulate(async {
        let (sent, state) = catches_up(150).await;
        assert!(sent < state / 2, "{sent} bytes were sent, and the state has {state}");
        let (sent, state) = catches_up(400).await;
        assert!(sent > state, "{sent} bytes were sent, and the state has {state}");
    });
}

/// Checks: PROTOCOL 29.
#[test]
fn a_checkpoint_waits_for_transient_bytes_only_while_the_disk_has_room_for_them() {
    const BYTES: u64 = 400 << 10;
    simulate(async {
        let mut c = Cluster::empty(1, 4);
        c.checkpoint_bytes = 256 << 10;
        c.start(0).await;
        c.create(0, 1).await;
        let group = c.group(c.leader(3000).await);
        for _ in 0..BYTES >> 10 {
            group.propose(Bytes::from(format!("{:1024}", "transient"))).await.unwrap();
        }
        let needed = c.host(0).room().await.unwrap().unwrap().needed;
        for (spare, is_written) in [(2 * BYTES, false), (BYTES / 2, true)] {
            c.nodes[0].disk.fault(SimFault::FullAfter(2 * needed + spare));
            c.host(0).room().await.unwrap();
            pause(6000).await;
            assert_eq!(group.checkpoint_bytes() > BYTES, is_written, "{spare} bytes to spare");
        }
    });
}

/// Bytes that a checkpoint writes after so many commands of 1 KiB.
async fn written_after(group: &Group<Journal>, commands: usize) -> u64 {
    for _ in 0..commands {
        group.propose(Bytes::from(vec![b'x'; 1 << 10])).await.unwrap();
    }
    let before = group.stats().checkpoint_written;
    group.checkpoint().await.unwrap();
    group.stats().checkpoint_written - before
}

/// The file that a follower is sent may be damaged, and only a whole checkpoint ends that.
#[test]
fn a_checkpoint_adds_its_changes_to_the_last_one_unless_that_was_copied() {
    const STATE: u64 = 200 << 10;
    simulate(async {
        let mut c = Cluster::empty(4, 4);
        for i in 0..4 {
            c.start(i).await;
        }
        for i in 0..3 {
            c.create(i, 3).await;
        }
        let group = c.group(c.leader(3000).await);
        assert!(written_after(&group, 200).await > STATE);
        assert!(written_after(&group, 2).await < STATE / 10);
        let (state, file) = (group.state_bytes(), group.checkpoint_bytes());
        assert!((STATE..file).contains(&state), "the masters hear of {state} bytes, and the file has {file}");
        c.change(MemberChange::AddLearner(c.join(3, 4).await)).await;
        pause(3000).await;
        assert_eq!(c.texts(3).len(), 202);
        assert!(written_after(&group, 2).await > STATE);
        assert!(written_after(&group, 2).await < STATE / 10);
    });
}
