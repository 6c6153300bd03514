//! Rates partitions by how full they are, chooses where new inodes go instead, and says which volumes need another
//! partition (`docs/design/growth.md`). Nothing of this is replicated.

use crate::{
    ClusterState,
    by_partition::ByPartition,
    placement::{self, Candidate},
    record::{Partition, Volume},
};
use fusefs_types::{
    NodeId, PartitionId, VolumeId,
    cluster::{Fill, RoomAdvice, SpillTarget, TAKES_PERCENT, VolumeState, percent},
    limits,
};
use std::collections::{BTreeMap, BTreeSet};

/// A partition is crowded from this part of its smallest member's memory on, but not below twice the size that closes
/// it.
const CROWDED_PART: u64 = 8;
/// A rating by size falls only this part below its mark.
const SLACK_PART: u64 = 10;
/// Targets that a metanode is sent for each volume.
const TARGETS_MAX: usize = 4;
/// Open partitions that a growing volume is to have.
const OPEN_MIN: usize = 2;
/// An idle partition counts as growing from this part of its smallest member's memory on. Otherwise every small volume
/// on a full metanode would gain partitions.
const LARGE_PART: u64 = 100;

/// What the leader of a partition has reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionLoad {
    /// Bytes of its state.
    pub memory: u64,
    /// Its feature level.
    pub level: u32,
    /// Clients have changed it, or tried to, within the last minutes.
    pub is_active: bool,
}

/// What the ratings are made from.
pub struct RoomFacts<'a> {
    /// Memory in use by each living metanode.
    pub used: BTreeMap<NodeId, u64>,
    /// None: the partition has no leader.
    pub load: &'a dyn Fn(PartitionId) -> Option<PartitionLoad>,
    /// Bytes of state from which a partition is closed.
    pub closed_bytes: u64,
}

/// A partition that is not open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rating {
    volume: VolumeId,
    by_size: Fill,
    /// By its size and by its metanodes.
    fill: Fill,
}

/// The ratings at one moment. What is not named is open.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ratings {
    nodes: BTreeMap<NodeId, Fill>,
    partitions: ByPartition<Rating>,
    targets: BTreeMap<VolumeId, Vec<SpillTarget>>,
    cramped: BTreeSet<VolumeId>,
}

impl Ratings {
    /// The ratings that follow these.
    #[must_use]
    pub fn next(&self, state: &ClusterState, facts: &RoomFacts<'_>) -> Ratings {
        let rate = |(id, used): (&NodeId, &u64)| {
            let before = self.nodes.get(id).copied().unwrap_or_default();
            Some((*id, before.after(*used, state.node(*id)?.memory))).filter(|(_, fill)| *fill != Fill::Open)
        };
        let mut next = Ratings { nodes: facts.used.iter().filter_map(rate).collect(), ..Ratings::default() };
        next.partitions.reserve(self.partitions.len());
        for v in state.volumes().filter(|v| v.state == VolumeState::Ready) {
            next.rate_volume(state, v, facts, self);
        }
        next
    }

    fn rate_volume(&mut self, state: &ClusterState, v: &Volume, facts: &RoomFacts<'_>, before: &Ratings) {
        let (mut takers, mut is_limited, mut grows) = (Vec::new(), false, false);
        for p in v.partitions.iter().filter_map(|id| state.partition(*id)) {
            let (load, was) = ((facts.load)(p.id), before.partitions.get(&p.id).map_or(Fill::Open, |r| r.by_size));
            let own = load.map_or(was, |load| by_size(state, p, load.memory, facts.closed_bytes, was));
            let members = p.members.iter().filter_map(|(_, node)| self.nodes.get(node));
            let fill = members.copied().fold(own, Fill::max);
            if fill != Fill::Open {
                self.partitions.insert(p.id, Rating { volume: v.id, by_size: own, fill });
                let is_large = |load: PartitionLoad| load.memory >= smallest(state, p) / LARGE_PART;
                (is_limited, grows) = (true, grows || load.is_some_and(|load| load.is_active || is_large(load)));
            }
            if let (Some(load), Some(range), true) = (load, p.ranges.last(), fill < Fill::Full) {
                takers.push((
                    load.memory,
                    SpillTarget { volume: v.id, partition: p.id, key: range.start, fill, level: load.level },
                ));
            }
        }
        if !is_limited {
            return;
        }
        // One without a leader is open all the same: an election is no reason for another partition.
        if grows && v.partitions.iter().filter(|p| !self.partitions.contains_key(p)).count() < OPEN_MIN {
            self.cramped.insert(v.id);
        }
        takers.sort_unstable_by_key(|(memory, target)| (target.fill, *memory, target.partition));
        let best = takers.first().map(|(_, target)| target.fill);
        let targets = takers.into_iter().map(|(_, target)| target).take_while(|target| Some(target.fill) == best);
        self.targets.insert(v.id, targets.take(TARGETS_MAX).collect());
    }

    /// The rating of a partition.
    pub fn fill(&self, partition: PartitionId) -> Fill {
        self.partitions.get(&partition).map_or(Fill::Open, |r| r.fill)
    }

    /// Whether a volume grows, and has too few open partitions for that.
    pub fn is_cramped(&self, volume: VolumeId) -> bool {
        self.cramped.contains(&volume)
    }

    /// Percent of their memory below which metanodes take a volume's next partition. When the volume has no good one
    /// left, any room will do that gives the new one a better rating than the others have.
    pub fn takes_percent(&self, v: &Volume) -> u64 {
        match v.partitions.iter().map(|p| self.fill(*p)).min().unwrap_or_default() {
            Fill::Open | Fill::Closed => TAKES_PERCENT,
            Fill::Crowded => Fill::Closed.percent(),
            Fill::Full | Fill::Sealed | Fill::Overfull => Fill::Crowded.percent(),
        }
    }

    /// The advice that is sent to a metanode with replicas of these partitions.
    pub fn advice(&self, state: &ClusterState, partitions: impl Iterator<Item = PartitionId>) -> RoomAdvice {
        let (mut advice, mut volumes) = (RoomAdvice::default(), Vec::new());
        for id in partitions.take_while(|_| !self.targets.is_empty()) {
            let rating = self.partitions.get(&id);
            advice.fills.extend(rating.map(|r| (id, r.fill)));
            volumes.extend(rating.map(|r| r.volume).or_else(|| state.partition(id).map(|p| p.volume)));
        }
        volumes.sort_unstable();
        volumes.dedup();
        advice.targets.extend(volumes.iter().filter_map(|volume| self.targets.get(volume)).flatten());
        advice
    }
}

/// Memory of the smallest metanode of a partition; `u64::MAX` if none has a limit.
fn smallest(state: &ClusterState, p: &Partition) -> u64 {
    let limits = p.members.iter().filter_map(|(_, node)| state.node(*node)).map(|node| node.memory);
    limits.filter(|memory| *memory > 0).min().unwrap_or(u64::MAX)
}

fn by_size(state: &ClusterState, p: &Partition, memory: u64, closed_bytes: u64, was: Fill) -> Fill {
    let is_reached = |fill: Fill, mark: u64| memory >= mark - if was >= fill { mark / SLACK_PART } else { 0 };
    if !is_reached(Fill::Closed, closed_bytes) {
        return Fill::Open;
    }
    let is_crowded = is_reached(Fill::Crowded, closed_bytes.saturating_mul(2))
        && is_reached(Fill::Crowded, smallest(state, p) / CROWDED_PART);
    if is_crowded { Fill::Crowded } else { Fill::Closed }
}

/// The metanodes of a volume's next partition, all `below` so many percent. The error says why it can have none now.
pub fn place_next(state: &ClusterState, v: &Volume, living: &[Candidate], below: u64) -> Result<Vec<NodeId>, String> {
    if v.partitions.len() >= limits::PARTITIONS_MAX as usize {
        return Err(format!("a volume has at most {} partitions", limits::PARTITIONS_MAX));
    }
    // The volume's level may rise at any moment to what all its metanodes know.
    let known = |node: NodeId| state.node(node).map_or(0, |node| node.feature_level);
    let members = v.partitions.iter().filter_map(|id| state.partition(*id)).flat_map(|p| &p.members);
    let level = members.map(|(_, node)| known(*node)).min().unwrap_or(0);
    let has_room = |c: &&Candidate| {
        let is_light = percent(c.memory_used, c.memory) < below;
        is_light && (c.replicas as usize) < limits::REPLICAS_PER_NODE_MAX && known(c.node) >= level
    };
    let free: Vec<Candidate> = living.iter().filter(has_room).cloned().collect();
    // As many as the others have; more if they are being raised, and there is room for that.
    let (least, wish) = (v.replicas.min(state.wish(v)).max(1), state.wish(v));
    let placed = placement::place(&free, 1, wish.min(free.len() as u32).max(least)).ok();
    placed
        .and_then(|mut placed| placed.partitions.pop())
        .ok_or_else(|| format!("another partition needs {least} metanodes below {below} % of their memory; start more"))
}
