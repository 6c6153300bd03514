//! A restore point in the middle of a run, and the volume that starts from it (PROTOCOL 87, 91).

use super::{Check, Cluster, PARTS, config};
use fusefs_meta_state::Partition;
use fusefs_types::{Hlc, PartitionId, VolumeId, backup::Rebirth};
use std::collections::VecDeque;

impl Cluster {
    /// Takes the states of all partitions after so many turns, and starts another cluster from them. With `skew`, as
    /// an injected bug, so many turns pass between two partitions.
    pub fn clone_after(&mut self, turns: u32, skew: u32) -> Check<Cluster> {
        let mut clone = Cluster::new(self.rng, self.weather, self.faults, vec![VecDeque::new()]);
        (0..turns).try_for_each(|_| self.tick(false))?;
        let renumbered = |i| (config(i).partition, PartitionId(100 + i as u64));
        for i in 0..PARTS {
            let rebirth = Rebirth {
                volume: VolumeId(2),
                partitions: (0..PARTS).map(renumbered).collect(),
                ranges: config(i).ranges,
                generation: 1,
                after: Hlc(0),
            };
            let mut image = Vec::new();
            self.nodes[i].p.write_to(&mut image).unwrap();
            let loaded = Partition::read_from(&mut &image[..]).unwrap();
            if loaded.txn_counts() != (0, 0) {
                clone.count("a transaction is in the point");
            }
            clone.nodes[i].log = self.nodes[i].log.clone();
            clone.nodes[i].p = loaded.cloned(&rebirth, self.nodes[i].log.len() as u64).map_err(|e| e.to_string())?;
            clone.nodes[i].term = self.nodes[i].term;
            (0..skew).try_for_each(|_| self.tick(false))?;
        }
        (clone.now, clone.sessions) = (self.now, self.sessions);
        (clone.files, clone.store) = (self.files.clone(), self.store.clone());
        clone.clients = vec![clone.client(VecDeque::new())];
        (0..PARTS).for_each(|i| clone.crash(i));
        Ok(clone)
    }

    /// A clone comes to rest as one sound tree, without a session, an orphan or a missing object.
    pub fn check_clone(&mut self) -> Check {
        self.settle()?;
        self.fsck()?;
        let names = self.tree()?.0.len() as u64;
        if self.inodes() != names {
            return Err(format!("{} inodes, {names} in the tree", self.inodes()));
        }
        if let Some(node) = self.nodes.iter().find(|node| !node.p.attached().is_empty()) {
            return Err(format!("sessions of the source remain: {:?}", node.p.attached()));
        }
        match self.referenced().difference(&self.store).next() {
            Some(id) => Err(format!("{id:?} is referenced and not in the store")),
            None => Ok(()),
        }
    }
}
