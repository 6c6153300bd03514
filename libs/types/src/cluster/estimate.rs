//! How many more files fit into the memory and the disks of the metanodes.

use super::{ClusterInfo, Fill, NodeStatus, percent};
use crate::{
    limits,
    problems::{MEMORY, SPACE},
};

/// Memory that a file with one extent takes in each replica, at least.
const FILE_BYTES: u64 = 300;
/// Disk that a byte of state can take: one and a half in its checkpoint, and as much in the reserve for the next one.
const DISK_TIMES: u64 = 3;

impl NodeStatus {
    /// Bytes of disk that it may still take, within its `capacity`. None: it does not say.
    pub fn disk_room(&self) -> Option<u64> {
        let allowed = Some(self.record.capacity).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
        self.disk.map(|disk| disk.free.saturating_sub(disk.needed).min(allowed.saturating_sub(self.disk_used)))
    }
}

impl ClusterInfo {
    /// Metanodes that take replicas, and how many replicas a new file has.
    fn takers(&self) -> (Vec<&NodeStatus>, u64) {
        let nodes: Vec<&NodeStatus> = self.nodes.iter().filter(|n| n.alive && n.duty.is_none()).collect();
        let replicas = self.volumes.iter().map(|v| v.replicas).max().unwrap_or(limits::REPLICAS_DEFAULT);
        let replicas = u64::from(replicas).min(nodes.len() as u64).max(1);
        (nodes, replicas)
    }

    /// Whether a metanode reports that it lacks this resource. It stays full a little below the mark.
    fn lacks(&self, node: &NodeStatus, key: &str) -> bool {
        self.faults
            .iter()
            .any(|f| f.fault.key == key && f.reporter() == crate::problems::Reporter::Metanode(&node.record.addr))
    }

    /// Bytes of state that still fit into the memory of a metanode; None = it has no limit.
    fn room_in_memory(&self, node: &NodeStatus) -> Option<u64> {
        let most = node.record.memory / 100 * Fill::Full.percent();
        (most > 0).then(|| if self.lacks(node, MEMORY) { 0 } else { most.saturating_sub(node.memory_used) })
    }

    /// Bytes of state that still fit on its disk; None = unknown. Inline data does not count: it is packed when the
    /// disk runs low.
    fn room_on_disk(&self, node: &NodeStatus) -> Option<u64> {
        if self.lacks(node, SPACE) { Some(0) } else { Some(node.disk_room()? / DISK_TIMES) }
    }

    /// About how many more files like the present ones fit into memory and disk. None: there is no metanode, or one
    /// without a known limit.
    pub fn files_left(&self) -> Option<u64> {
        self.files_within(|node| self.room_in_memory(node).into_iter().chain(self.room_on_disk(node)).min())
    }

    /// The same if each metanode has `room` for so many bytes of state.
    fn files_within(&self, room: impl Fn(&NodeStatus) -> Option<u64>) -> Option<u64> {
        let (nodes, replicas) = self.takers();
        let free = nodes.iter().map(|node| room(node).map(u128::from));
        let mut free: Vec<u128> = free.collect::<Option<_>>().filter(|_| !nodes.is_empty())?;
        free.sort_unstable();
        // No metanode has two replicas of a file, so the room of the emptiest ones may not count in full.
        let without =
            |emptiest: u64| free.iter().rev().skip(emptiest as usize).sum::<u128>() / u128::from(replicas - emptiest);
        let bytes = (0..replicas).map(without).min()?;
        // Checkpoints also hold inline data, so they count only for servers that report nothing else.
        let state = |n: &NodeStatus| if n.state_bytes == 0 { n.bytes } else { n.state_bytes };
        let stored: u128 = self.nodes.iter().map(|n| u128::from(state(n))).sum();
        let inodes: u128 = self.volumes.iter().map(|v| u128::from(v.usage.inodes) * u128::from(v.replicas)).sum();
        // Nearly empty partitions say nothing about files.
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
        let by_memory = self.files_within(|node| self.room_in_memory(node));
        let scarce = if by_memory == Some(files) { "memory" } else { "disk space" };
        let files = files - files % 10_u64.pow(files.checked_ilog10().unwrap_or(0).saturating_sub(1));
        let amount = match files {
            1_000_000_000.. => format!("{} billion", files as f64 / 1e9),
            1_000_000.. => format!("{} million", files as f64 / 1e6),
            _ => files.to_string(),
        };
        Some(format!("The metanodes have {scarce} for about {amount} more files."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ClusterId, NodeId,
        cluster::{DiskSpace, NodeRecord},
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
            disk: None,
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
        let fault = Fault { key: MEMORY.into(), subject: String::new(), text: String::new(), for_ms: 0, job: None };
        info.faults.push(NodeFault { who: "metanode m:1".into(), fault });
        assert_eq!(info.files_left(), Some(0));
    }

    #[test]
    fn the_scarcer_of_memory_and_disk_counts() {
        let with_free = |free: u64| {
            let mut info = cluster(&[5, 5, 5]);
            info.nodes[0].disk = Some(DiskSpace { free, needed: 100_000_000 });
            info
        };
        let text = |info: ClusterInfo| info.room_text().unwrap();
        assert_eq!(text(with_free(50_000_000_000)), "The metanodes have memory for about 8 million more files.");
        assert_eq!(text(with_free(1_000_000_000)), "The metanodes have disk space for about 1 million more files.");
        assert_eq!(with_free(99_000_000).files_left(), Some(0));
        let mut limited = with_free(50_000_000_000);
        (limited.nodes[0].record.capacity, limited.nodes[0].disk_used) = (1_000_000_000, 100_000_000);
        assert_eq!(limited.files_left(), Some(1_000_000));
    }

    #[test]
    fn inline_data_in_checkpoints_takes_no_memory() {
        let mut info = cluster(&[5, 5, 5]);
        info.nodes.iter_mut().for_each(|node| (node.bytes, node.state_bytes) = (40_000_000, 1_000_000));
        assert_eq!(info.files_left(), Some(8_000_000));
    }
}
