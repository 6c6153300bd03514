//! A volume that gains its partitions while everything else happens.

use super::{Cluster, PARTS};

impl Cluster {
    /// The volume begins with one partition. The others enter its map at random ticks.
    pub fn begin_small(&mut self) {
        self.mapped = 1;
    }
    pub(super) fn grow(&mut self) {
        if self.mapped < PARTS && self.busy() && self.chance(3) {
            self.mapped += 1;
            let is_running = self.nodes.iter().any(|node| node.p.txn_counts() != (0, 0));
            self.count(if is_running { "partition gained during a transaction" } else { "partition gained" });
        }
    }
    /// Whether the partition that is gained last has an inode that a client has made.
    pub fn uses_last_partition(&self) -> bool {
        self.dirs.iter().chain(&self.files).any(|ino| self.owner((*ino).into()) == PARTS - 1)
    }
}
