//! Batching for a follower that commits do not need. Time is simulated.

use crate::cluster::{Cluster, pause, simulate};
use bytes::Bytes;
use fusefs_raft_host::{MemNetSettings, SimFault};
use std::time::Duration;
use tokio::time::Instant;

const HUNG: SimFault = SimFault::Slow(u32::MAX);

/// Three nodes without network delay, the leader first.
async fn near() -> (Cluster, [usize; 3]) {
    let c = Cluster::new(3, 8).await;
    let leader = c.leader(3000).await;
    c.net.set(MemNetSettings { delay_min: Duration::ZERO, delay_max: Duration::ZERO, ..MemNetSettings::default() });
    pause(100).await;
    (c, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// Commits commands one after the other. Returns how long the slowest took.
async fn commit(c: &Cluster, leader: usize, commands: u64) -> Duration {
    let mut slowest = Duration::ZERO;
    for n in 0..commands {
        let begun = Instant::now();
        c.group(leader).propose(Bytes::from(n.to_string())).await.unwrap();
        slowest = slowest.max(begun.elapsed());
    }
    slowest
}

#[test]
fn the_follower_that_no_commit_needs_syncs_batches_and_delays_nothing() {
    simulate(async {
        let (c, [leader, one, other]) = near().await;
        let alone = commit(&c, leader, 1).await;
        let syncs = || c.nodes[one].disk.syncs() + c.nodes[other].disk.syncs();
        let before = syncs();
        assert_eq!(commit(&c, leader, 400).await, alone);
        assert!(syncs() - before <= 600, "{} syncs", syncs() - before);
        pause(80).await;
        (0..3).for_each(|i| assert_eq!(c.texts(i).len(), 401, "replica {i}"));
    });
}

#[test]
fn any_hung_disk_delays_a_command_by_one_hold_at_most() {
    for (hung, commands) in (0..3).flat_map(|hung| (20..25).map(move |commands| (hung, commands))) {
        simulate(async move {
            let (c, nodes) = near().await;
            let usual = commit(&c, nodes[0], commands).await;
            c.nodes[nodes[hung]].disk.fault(HUNG);
            let first = commit(&c, nodes[0], 2).await;
            assert!(first <= 2 * usual + Duration::from_millis(3), "disk {hung}: {first:?}, usually {usual:?}");
            assert_eq!(commit(&c, nodes[0], 20).await, usual, "disk {hung}: no reply is surplus now");
        });
    }
}
