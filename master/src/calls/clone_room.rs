//! Refuses a volume that would start with more metadata than its metanodes have room for: their other volumes would
//! stop growing.

use crate::{
    core::{HaltResult, Leading, halt},
    memory::Memory,
};
use fusefs_cluster_state::{CloneOrigin, ClusterState};
use fusefs_types::{
    FsError, NodeId,
    cluster::{Fill, VolumeState},
};
use std::collections::BTreeMap;

/// Memory that each partition takes. Where a point has no record of that, its volume's present size stands in.
fn sizes(s: &ClusterState, memory: &Memory, origin: CloneOrigin) -> Option<Vec<u64>> {
    let volume = match origin {
        CloneOrigin::Next(volume) => volume,
        CloneOrigin::Point(family, point) => match s.point_memory(family, point) {
            Some(sizes) => return Some(sizes.clone()),
            None => s.family(family)?.branches.values().find(|b| b.points.contains_key(&point))?.volume,
        },
    };
    Some(s.volume(volume)?.partitions.iter().map(|p| memory.leaders.get(p).map_or(0, |l| l.memory)).collect())
}

/// The volumes that are being loaded, each with the nodes of its partitions.
fn loading(s: &ClusterState) -> impl Iterator<Item = (CloneOrigin, Vec<Vec<NodeId>>)> {
    s.volumes().filter(|v| v.state == VolumeState::Creating).filter_map(|v| {
        let (family, branch) = s.branch_of(v.id)?;
        let origin = match branch.awaits {
            Some((source, _)) => CloneOrigin::Next(family.branches.get(&source)?.volume),
            None => CloneOrigin::Point(family.id, branch.seed?),
        };
        let partitions = v.partitions.iter().filter_map(|p| s.partition(*p));
        Some((origin, partitions.map(|p| p.members.iter().map(|(_, node)| *node).collect()).collect()))
    })
}

impl Leading<'_> {
    /// No metanode of the placement may become as full as `limit`.
    pub(super) fn check_clone_room(
        &self,
        origin: CloneOrigin,
        placement: &[Vec<NodeId>],
        limit: Fill,
    ) -> HaltResult<()> {
        let (nodes, mut needs) = (self.candidates(), BTreeMap::<NodeId, u64>::new());
        let memory = self.memory.lock();
        self.view(|s| {
            for (origin, placement) in loading(s).chain([(origin, placement.to_vec())]) {
                for (size, nodes) in sizes(s, &memory, origin).into_iter().flatten().zip(placement) {
                    for node in nodes {
                        needs.entry(node).and_modify(|need| *need = need.saturating_add(size)).or_insert(size);
                    }
                }
            }
        });
        for node in nodes.iter().filter(|c| c.memory > 0 && placement.iter().any(|nodes| nodes.contains(&c.node))) {
            let room = (node.memory / 100 * limit.percent()).saturating_sub(node.memory_used);
            if let Some(need) = needs.get(&node.node).filter(|need| **need > room) {
                let text = format!(
                    "its metadata needs {} MiB on metanode {}, which has room for {} MiB; add metanodes, or read the \
                     files with `fusefs backup mount` or `fusefs backup export`",
                    need.div_ceil(1 << 20),
                    node.addr,
                    room >> 20
                );
                return halt(FsError::NoSpace, text);
            }
        }
        Ok(())
    }
}
