//! Degraded disks: slow, hung, full, damaged. About one seed in three has some, on top of all other faults.

use crate::sim::{
    env::{SimRng, pause_ms},
    volume::{NODES, PARTITIONS},
    world::World,
};
use fusefs_raft_host::{Disk, SimDisk, SimFault};
use fusefs_types::PartitionId;
use std::{sync::Arc, time::Duration};

/// A node must report a log that has waited so long for its disk.
const LONG: Duration = Duration::from_secs(2);
/// A disk with less free space is full.
const FULL: u64 = 64 << 10;
/// Time for a node to notice a fault, or its end.
const NOTICE_MS: u64 = 5_000;
/// Time for a replica to be rebuilt and to catch up.
const REBUILD_MS: u64 = 60_000;

/// The disks of a seed.
pub struct Disks {
    world: Arc<World>,
    rng: Arc<SimRng>,
    degraded: Vec<usize>,
}

impl Disks {
    /// Degrades some disks, or none.
    pub fn degrade(world: &Arc<World>, seed: u64) -> Disks {
        let rng = SimRng::new(seed ^ 0xd15c);
        let mut disks = Disks { world: world.clone(), rng, degraded: Vec::new() };
        if disks.rng.below(3) == 0 {
            let first = disks.rng.below(NODES as u64) as usize;
            let (name, fault, how_many) = match disks.rng.below(5) {
                0 => ("disks that hang", SimFault::Slow(u32::MAX), 1),
                1 => ("slow disks", SimFault::Slow(100), 1),
                2 => ("slow disks", SimFault::Slow(100), NODES),
                3 => ("full disks", SimFault::FullAfter(disks.rng.below(64 << 10)), 1),
                _ => ("full disks", SimFault::FullAfter(disks.rng.below(64 << 10)), NODES),
            };
            world.net.counts.add(name);
            disks.degraded = (0..how_many).map(|n| (first + n) % NODES).collect();
            disks.degraded.iter().filter_map(|n| world.disk(*n)).for_each(|disk| disk.fault(fault));
        }
        disks
    }

    /// A node must report that its disk is full, or that its log waits for the disk.
    async fn are_named(&self) -> Result<(), String> {
        let waits = |node: usize| {
            let live = self.world.net.nodes.live(node)?;
            let host = live.core.host();
            let hung = host.disk_health().waiting >= LONG;
            let full = self.world.disk(node).and_then(|d| d.free().ok().flatten()).is_some_and(|free| free < FULL);
            let told = live.core.problems().list().iter().any(|f| f.key == "disk" || f.key == "space");
            Some((hung || full) && !told)
        };
        let before: Vec<usize> = self.degraded.iter().copied().filter(|n| waits(*n) == Some(true)).collect();
        if before.is_empty() {
            return Ok(());
        }
        pause_ms(NOTICE_MS).await;
        match before.iter().find(|n| waits(**n) == Some(true)) {
            Some(node) => Err(format!("node {node} waits for its disk and does not report it")),
            None => Ok(()),
        }
    }

    /// Heals the disks, after everything else is healed. Sometimes it damages a record of a node, too.
    pub async fn heal(&self) -> Result<(), String> {
        self.are_named().await?;
        self.degraded.iter().filter_map(|n| self.world.disk(*n)).for_each(|disk| disk.heal());
        // Only if no replica is missing. Else a single one might be left that knows everything.
        if self.rng.below(4) == 0 && self.world.whole().len() == NODES {
            self.damage(self.rng.below(NODES as u64) as usize).await?;
        }
        if !self.degraded.is_empty() {
            pause_ms(NOTICE_MS).await;
        }
        for node in &self.degraded {
            let Some(live) = self.world.net.nodes.live(*node) else { continue };
            if let Some(fault) = live.core.problems().list().into_iter().find(|f| f.key == "disk" || f.key == "space") {
                return Err(format!("node {node}: its disk is well again, and it still reports {}", fault.text));
            }
        }
        Ok(())
    }

    /// Stops a node, flips a bit of its log and starts it again; its replicas must come back. The node stops in order:
    /// then its log has a mark behind the last batch. Without it, damage to that batch cannot be told from a write that
    /// was under way.
    async fn damage(&self, node: usize) -> Result<(), String> {
        if let Some(live) = self.world.net.nodes.live(node) {
            live.core.host().shutdown().await;
        }
        self.world.kill(node, None);
        let Some(disk) = self.world.disk(node) else { return Ok(()) };
        if flip_a_bit(&disk, &self.rng)? {
            self.world.net.counts.add("damaged records");
        }
        self.world.boot(node).await?;
        for _ in 0..REBUILD_MS / 50 {
            let Some(live) = self.world.net.nodes.live(node) else { return Ok(()) };
            let runs = |p| live.core.host().group(PartitionId(p)).is_some_and(|g| g.is_member());
            if (1..=PARTITIONS).all(runs) && live.core.host().failed_groups().is_empty() {
                return Ok(());
            }
            pause_ms(50).await;
        }
        Err(format!("node {node}: replicas with a damaged record do not come back"))
    }
}

/// Damages a record of the log on a disk; false = the file that it chose has none.
pub fn flip_a_bit(disk: &SimDisk, rng: &SimRng) -> Result<bool, String> {
    let text = |e: std::io::Error| e.to_string();
    let files = disk.list("log").map_err(text)?;
    let name = format!("log/{}", rng.pick(&files).ok_or("no log")?);
    let file = disk.open(&name).map_err(text)?;
    let mut data = vec![0; usize::try_from(file.len().map_err(text)?).unwrap_or(0)];
    file.read_at(0, &mut data).map_err(text)?;
    let used: Vec<u64> = (0u64..).zip(&data).filter(|(_, byte)| **byte != 0).map(|(at, _)| at).collect();
    Ok(rng.pick(&used).is_some_and(|at| disk.flip(&name, at, 1 << rng.below(8))))
}
