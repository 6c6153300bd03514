//! Metanodes that are degraded but not dead while replicas move, and disks that do not belong where they are.

use crate::sim::{
    disks::flip_a_bit,
    env::{SimRng, Wrong, pause_ms},
    moves::cluster::{MoveCluster, NODES},
    nodes::Who,
};
use fusefs_raft_host::SimFault;
use std::{sync::Arc, time::Duration};

const S: i64 = 1_000_000_000;
/// How long a metanode may take to stop in order.
const STOP_MAX: Duration = Duration::from_secs(10);

/// Faults that last until [`cure`]. Each has happened at least once in the test's seeds.
pub const GRAY: [&str; 7] = [
    "wrong clocks under moves",
    "slow disks under moves",
    "hung disks under moves",
    "full disks under moves",
    "one-way cuts under moves",
    "metanodes that nobody reaches under moves",
    "metanodes whose answers are lost under moves",
];

/// Begins one of these faults at a machine.
pub fn sicken(cluster: &MoveCluster, rng: &SimRng, n: usize) {
    let kind = rng.below(GRAY.len() as u64) as usize;
    cluster.net.counts.add(GRAY[kind]);
    match kind {
        0 => {
            let wrong = [(S, 0), (-S, 0), (3_600 * S, 0), (-3_600 * S, 0), (0, 200)];
            let (by_ns, gains_ms) = rng.pick(&wrong).unwrap_or_default();
            cluster.clock(n).set(Wrong { by_ns, gains_ms });
        }
        1 => cluster.disk(n).fault(SimFault::Slow(100)),
        2 => cluster.disk(n).fault(SimFault::Slow(u32::MAX)),
        3 => cluster.disk(n).fault(SimFault::FullAfter(rng.below(32 << 10))),
        4 => {
            for to in (0..NODES).filter(|to| *to != n && rng.below(2) == 0) {
                cluster.raft.cut(cluster.id(n), cluster.id(to));
                cluster.net.cut(Who::Node(n), Who::Node(to));
            }
        }
        5 => {
            cluster.raft.block_inbound(cluster.id(n));
            cluster.net.block_inbound(Who::Node(n));
        }
        _ => {
            cluster.raft.mute(cluster.id(n));
            cluster.net.mute(Who::Node(n));
        }
    }
}

/// Ends all of them.
pub fn cure(cluster: &MoveCluster) {
    cluster.raft.heal();
    cluster.net.heal();
    for n in 0..NODES {
        cluster.clock(n).set(Wrong::default());
        cluster.disk(n).heal();
    }
}

/// Stops a metanode in order, flips a bit of its log and starts it again. No replica may be lost elsewhere: then a
/// single one might be left that knows everything.
pub async fn damage(cluster: &Arc<MoveCluster>, rng: &SimRng, n: usize) -> Result<(), String> {
    let Some(live) = cluster.net.nodes.live(n) else { return Ok(()) };
    cluster.disk(n).heal();
    let stopped = tokio::time::timeout(STOP_MAX, live.core.host().shutdown()).await;
    stopped.map_err(|_| format!("node {n} does not stop"))?;
    cluster.kill(n, None);
    if flip_a_bit(&cluster.disk(n), rng)? {
        cluster.net.counts.add("damaged records under moves");
    }
    cluster.boot(n).await
}

/// Waits until the masters have refused the metanode of a machine, and it has ended.
pub async fn is_refused(cluster: &MoveCluster, n: usize, within_ms: u64) -> Result<(), String> {
    const LOOK_MS: u64 = 100;
    for _ in 0..within_ms / LOOK_MS {
        if cluster.net.nodes.live(n).is_none() {
            return Ok(());
        }
        pause_ms(LOOK_MS).await;
    }
    Err(format!("node {n} has a disk that does not belong to the cluster, and serves on"))
}
