//! A follower that catches up over a slow link. Time is simulated.

use crate::{
    cluster::{Cluster, member, pause, simulate},
    support::Journal,
};
use bytes::Bytes;
use fusefs_raft_host::{Group, GroupSpec};
use fusefs_types::{PartitionId, ReplicaId};
use std::time::Duration;
use tokio::time::Instant;

const COMMAND: usize = 15_000;
const BEHIND: usize = 2;

fn replica(c: &Cluster, node: usize, group: u64) -> Group<Journal> {
    c.host(node).group(PartitionId(group)).unwrap()
}

/// Writes so many commands to each group while one node is down, then starts that node behind a slow link.
async fn catches_up(groups: u64, commands: usize, bits_per_s: u64) {
    let mut c = Cluster::empty(3, 8);
    c.checkpoint_bytes = u64::MAX / 4;
    for node in 0..3 {
        c.start(node).await;
    }
    for (group, node) in (1..=groups).flat_map(|group| (0..3).map(move |node| (group, node))) {
        let (replica, members) = (ReplicaId(node as u64 + 1), (0..3).map(member).collect());
        let spec = GroupSpec { group: PartitionId(group), replica, members, label: Bytes::new() };
        c.host(node).create_group(spec).await.unwrap();
    }
    pause(3000).await;
    c.crash(BEHIND);
    pause(3000).await;
    for group in 1..=groups {
        let leader = (0..BEHIND).map(|node| replica(&c, node, group)).find(|g| g.status().is_leader).unwrap();
        for _ in 0..commands {
            leader.propose(vec![7; COMMAND].into()).await.unwrap();
        }
    }

    c.net.narrow(c.nodes[BEHIND].id, bits_per_s / 8);
    c.start(BEHIND).await;
    let (bytes, before, begun) = (groups * (commands * COMMAND) as u64, c.net.sent_bytes(), Instant::now());
    let needed = Duration::from_millis(bytes * 8 * 1000 / bits_per_s);
    while (1..=groups).any(|group| replica(&c, BEHIND, group).read(|j| j.entries.len()) < commands) {
        assert!(begun.elapsed() < 2 * needed, "still behind, {} of {bytes} bytes sent", c.net.sent_bytes() - before);
        pause(50).await;
    }
    let sent = c.net.sent_bytes() - before;
    assert!(sent * 10 <= bytes * 13, "{sent} bytes were sent for {bytes}");
}

#[test]
fn one_group_catches_up_without_sending_entries_twice() {
    for bits_per_s in [40_000_000, 2_000_000] {
        simulate(catches_up(1, 490, bits_per_s));
    }
}

#[test]
fn many_groups_share_the_link() {
    for bits_per_s in [200_000_000, 2_000_000] {
        simulate(catches_up(12, 140, bits_per_s));
    }
}

#[test]
fn small_appends_wait_for_those_before_them() {
    simulate(catches_up(32, 2, 2_000_000));
}
