//! Whether the volumes of a restore fit into the memory of the metanodes. Catalogs do not say how much they take, so
//! only the command, which loads their images, can tell.

use fusefs_types::{
    cluster::{Fill, NodeStatus},
    limits::REPLICAS_DEFAULT,
    units,
};
use std::cmp::Reverse;

/// The memory that each metanode has left. Empty if all are down, which the masters report.
pub(super) struct MetanodeRoom(Vec<u64>);

impl MetanodeRoom {
    pub fn of(nodes: &[NodeStatus]) -> MetanodeRoom {
        let room = |node: &NodeStatus| match node.record.memory {
            0 => u64::MAX,
            // A volume may have been full.
            limit => (limit / 100 * Fill::Overfull.percent()).saturating_sub(node.memory_used),
        };
        MetanodeRoom(nodes.iter().filter(|node| node.alive && node.duty.is_none()).map(room).collect())
    }

    /// Takes the room for partitions of these sizes, each on the emptiest metanodes. An error takes none.
    /// 0 replicas stand for the default.
    pub fn reserve(&mut self, mut partitions: Vec<u64>, replicas: u32) -> Result<(), String> {
        let replicas = if replicas == 0 { REPLICAS_DEFAULT } else { replicas };
        let mut left = self.0.clone();
        partitions.sort_unstable_by_key(|size| Reverse(*size));
        for size in &partitions {
            left.sort_unstable_by_key(|room| Reverse(*room));
            for room in left.iter_mut().take(replicas as usize) {
                *room = room.checked_sub(*size).ok_or_else(|| {
                    format!(
                        "its metadata needs {} of memory for each of {} replica(s), which the metanodes lack; add \
                         metanodes or raise their `memory` and repeat, or use `fusefs backup export`",
                        units::about(partitions.iter().sum()),
                        self.0.len().min(replicas as usize)
                    )
                })?;
            }
        }
        self.0 = left;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_replica_needs_its_own_metanode_and_a_refused_volume_takes_no_room() {
        let mut room = MetanodeRoom(vec![100, 40, 40]);
        assert!(room.reserve(vec![50], 2).is_err() && room.reserve(vec![50], 0).is_err());
        assert!(room.reserve(vec![30, 30, 30], 2).is_err());
        assert_eq!(room.reserve(vec![30, 40], 2), Ok(()));
        assert!(room.reserve(vec![31], 1).is_err());
        assert_eq!(MetanodeRoom(vec![10]).reserve(vec![10], 3), Ok(()), "the masters add the other replicas later");
    }
}
