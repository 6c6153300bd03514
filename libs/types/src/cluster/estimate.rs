//! How many more files fit into the memory of the metanodes.

use super::{ClusterInfo, Fill, NodeStatus, percent};
use crate::{limits, problems::MEMORY};

/// Memory that a file with one extent takes in each replica, at least.
const FILE_BYTES: u64 = 300;

impl ClusterInfo {
    /// Metanodes that take replicas, and how many replicas a new file has.
    fn takers(&self) -> (Vec<&NodeStatus>, u64) {
        let nodes: Vec<&NodeStatus> = self.nodes.iter().filter(|n| n.alive && n.duty.is_none()).collect();
        let replicas = self.volumes.iter().map(|v| v.replicas).max().unwrap_or(limits::REPLICAS_DEFAULT);
        let replicas = u64::from(replicas).min(nodes.len() as u64).max(1);
        (nodes, replicas)
    }

    /// Whether a metanode reports that it is full. It stays so a little below the mark ([`Fill::after`]).
    fn refuses_growth(&self, node: &NodeStatus) -> bool {
        self.faults.iter().any(|f| f.fault.key == MEMORY && f.who.strip_prefix("metanode ") == Some(&node.record.addr))
    }

    /// About how many more files like the present ones fit. None: there is no metanode, or one without a limit.
    pub fn files_left(&self) -> Option<u64> {
        let (nodes, replicas) = self.takers();
        let free = |n: &&NodeStatus| {
            let most = n.record.memory / 100 * Fill::Full.percent();
            let room = if self.refuses_growth(n) { 0 } else { most.saturating_sub(n.memory_used) };
            (most > 0).then_some(u128::from(room))
        };
        let mut free: Vec<u128> = nodes.iter().map(free).collect::<Option<_>>().filter(|_| !nodes.is_empty())?;
        free.sort_unstable();
        // No metanode has two replicas of a file, so the room of the emptiest ones may not count in full.
        let without =
            |emptiest: u64| free.iter().rev().skip(emptiest as usize).sum::<u128>() / u128::from(replicas - emptiest);
        let bytes = (0..replicas).map(without).min()?;
        let stored: u128 = self.nodes.iter().map(|n| u128::from(n.bytes)).sum();
        let inodes: u128 = self.volumes.iter().map(|v| u128::from(v.usage.inodes) * u128::from(v.replicas)).sum();
        // The checkpoints of nearly empty partitions say nothing about files.
        let each = (stored / inodes.max(10_000)).max(u128::from(FILE_BYTES));
        u64::try_from(bytes / each).ok()
    }

    /// The least percent of their memory that the metanodes of a new partition would all stay within.
    pub fn memory_percent(&self) -> u64 {
        let (nodes, replicas) = self.takers();
        let mut all: Vec<u64> = nodes.iter().map(|n| percent(n.memory_used, n.record.memory)).collect();
        all.sort_unstable();
        all.get(replicas as usize - 1).copied().unwrap_or(0)
    }

    /// [`ClusterInfo::files_left`] as a sentence, to two digits.
    pub fn room_text(&self) -> Option<String> {
        let files = self.files_left()?;
        let files = files - files % 10_u64.pow(files.checked_ilog10().unwrap_or(0).saturating_sub(1));
        let amount = match files {
            1_000_000_000.. => format!("{} billion", files as f64 / 1e9),
            1_000_000.. => format!("{} million", files as f64 / 1e6),
            _ => files.to_string(),
        };
        Some(format!("The metanodes have memory for about {amount} more files."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ClusterId, NodeId,
        cluster::NodeRecord,
        problems::{Fault, NodeFault},
    };

    /// Metanodes of 3 GB that use so many percent.
    fn cluster(used: &[u64]) -> ClusterInfo {
        let (addr, host, zone) = (String::new(), String::new(), String::new());
        let record = NodeRecord { id: NodeId(1), addr, host, capacity: 0, memory: 3_000_000_000, feature_level: 1 };
        let node = |percent: &u64| NodeStatus {
            record: record.clone(),
            alive: true,
            silent_ms: 0,
            replicas: 0,
            leaders: 0,
            memory_used: percent * 30_000_000,
            disk_used: 0,
            duty: None,
            zone: zone.clone(),
            bytes: 0,
            state_bytes: 0,
        };
        let (masters, volumes, problems, faults, removals, moves) = Default::default();
        let nodes = used.iter().map(node).collect();
        ClusterInfo { cluster: ClusterId(1), masters, nodes, volumes, problems, faults, removals, moves }
    }

    #[test]
    fn room_counts_only_where_all_replicas_fit() {
        let left = |used: &[u64]| (cluster(used).files_left(), cluster(used).memory_percent());
        assert_eq!(left(&[5, 5, 5]), (Some(8_000_000), 5));
        assert_eq!(left(&[85, 90, 85, 5, 5]), (Some(0), 85));
        assert_eq!(left(&[85, 75, 75, 5, 5]), (Some(2_000_000), 75));
        assert_eq!(left(&[5; 6]), (Some(16_000_000), 5));
        assert_eq!(left(&[]), (None, 0));
        let text = cluster(&[6, 6, 6, 6]).room_text().unwrap();
        assert_eq!(text, "The metanodes have memory for about 10 million more files.");
    }

    #[test]
    fn a_metanode_that_still_refuses_growth_has_no_room() {
        let mut info = cluster(&[84, 80, 77]);
        assert_eq!(info.files_left(), Some(100_000));
        info.nodes[0].record.addr = "m:1".into();
        let fault = Fault { key: MEMORY.into(), subject: String::new(), text: String::new(), for_ms: 0 };
        info.faults.push(NodeFault { who: "metanode m:1".into(), fault });
        assert_eq!(info.files_left(), Some(0));
    }
}
