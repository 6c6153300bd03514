//! Moves that repair nothing. Replicas of a partition that are in one zone or on one host are taken apart, and
//! metanodes with clearly more than others give some away. There is one such move at a time, and only while all
//! replicas are well.
//!
//! These moves come to an end, and none goes back. Each one leaves the replicas of a partition less close together. Or
//! it leaves that as it is and brings two metanodes nearer to each other, without the lighter one becoming the heavier.

use super::survey::Survey;
use crate::{
    ClusterState,
    placement::{self, Spot},
    record::{Move, MoveReason, Partition},
};
use fusefs_types::{
    NodeId, ReplicaId,
    cluster::{TAKES_PERCENT, VolumeState},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// What a replica costs its metanode beside its state: heartbeats, a place in the log, background work. So metanodes
/// with many empty partitions count as full, too.
const REPLICA_BYTES: u64 = 64 << 20;
/// No replica moves for balance while metanodes differ by less than four empty replicas.
const GAP_BYTES: u64 = 4 * REPLICA_BYTES;
/// The same while they differ by less than a quarter of what they have on average.
const GAP_PART: u64 = 4;
/// Partitions in a look; the next look sees the next ones. The leading master serves no call meanwhile.
const LOOK_MAX: usize = 128;

/// Whether replicas of ready volumes move for another reason than to be spread.
pub fn repairs(state: &ClusterState) -> bool {
    let volume = |m: &Move| state.partition(m.partition).and_then(|p| state.volume(p.volume));
    let ready = |m: &&Move| volume(m).is_some_and(|v| v.state == VolumeState::Ready);
    state.moves().filter(ready).any(|m| !m.why.spreads())
}

/// Whether a move is to be given up while its new replica has no vote. It would only spread replicas, and others are
/// being repaired now, or its partition misses one of those that were to stay (`unwell`): then it needs the old one.
pub fn gives_way(state: &ClusterState, unwell: &BTreeMap<ReplicaId, u64>, m: &Move) -> bool {
    let misses = |p: &Partition| p.members.iter().any(|(id, _)| *id != m.old && unwell.contains_key(id));
    m.why.spreads() && (repairs(state) || state.partition(m.partition).is_some_and(misses))
}

/// A replica that is to move, its metanode and the next one.
#[derive(Clone, Copy)]
pub(super) struct Spread<'a> {
    pub partition: &'a Partition,
    pub old: ReplicaId,
    pub to: NodeId,
    pub why: MoveReason,
}

impl<'a> Survey<'a> {
    /// The next move that only spreads replicas. Those that needlessly share a zone or host move first.
    pub fn spread(&self) -> Option<Spread<'a>> {
        let rests = self.facts.calm && self.facts.unwell.is_empty() && self.running().is_empty();
        if !rests || self.state.is_partly_zoned() {
            return None;
        }
        let free = self.free_to_move();
        let mut parts = free.chunks(LOOK_MAX);
        let turn = self.facts.turn % parts.len().max(1);
        let part = parts.nth(turn)?;
        part.iter().find_map(|p| self.apart(p)).or_else(|| self.lighter(part))
    }

    /// The replica of a partition that is closest to the others, if it could be further away.
    fn apart(&self, p: &'a Partition) -> Option<Spread<'a>> {
        let now = self.crowding(p, None);
        if now == (0, 0) {
            return None;
        }
        let old = self.surplus(p)?;
        let to = self.target(p, old, &BTreeSet::new())?;
        let better = self.crowding(p, Some((old, to))) < now;
        better.then_some(Spread { partition: p, old, to, why: MoveReason::Apart })
    }

    /// How close together the replicas of a partition are, or would be if one of them was on another metanode.
    fn crowding(&self, p: &Partition, moved: Option<(ReplicaId, NodeId)>) -> (usize, usize) {
        let place = |(replica, node): &(ReplicaId, NodeId)| match moved {
            Some((old, to)) if old == *replica => self.spot(to),
            _ => self.spot(*node),
        };
        placement::crowding(&p.members.iter().map(place).collect::<Vec<Spot<'_>>>())
    }

    /// The largest replica that the heaviest metanode can give to the lightest one; if there is none, other pairs.
    fn lighter(&self, part: &[&'a Partition]) -> Option<Spread<'a>> {
        let loads = self.loads();
        let sum = loads.iter().fold(0u64, |sum, (bytes, _)| sum.saturating_add(*bytes));
        let gap = GAP_BYTES.max(sum / (loads.len() as u64).max(1) / GAP_PART);
        let load: BTreeMap<NodeId, u64> = loads.iter().map(|(bytes, id)| (*id, *bytes)).collect();
        let replicas = part.iter().flat_map(|p| p.members.iter().map(move |(old, from)| (*p, *old, *from)));
        let given = replicas.filter_map(|(p, old, from)| {
            let (more, bytes) = (*load.get(&from)?, self.bytes(p));
            let lighter = loads.iter().map(|(less, to)| (more.saturating_sub(*less), *to));
            let mut lighter = lighter.take_while(|(differ, _)| *differ > gap && differ / 2 >= bytes);
            let (differ, to) = lighter.find(|(_, to)| self.takes(p, old, *to))?;
            let spread = Spread { partition: p, old, to, why: MoveReason::Balance };
            Some(((more, differ, bytes, Reverse(p.id)), spread))
        });
        given.max_by_key(|(key, _)| *key).map(|(_, spread)| spread)
    }

    /// Whether a metanode can take a replica without getting short of memory, and without bringing those of its
    /// partition closer together.
    pub(super) fn takes(&self, p: &Partition, old: ReplicaId, to: NodeId) -> bool {
        let stays_light = |node| self.percent_with(node, self.memory(p)) < TAKES_PERCENT;
        let fits = self.state.node(to).is_some_and(|node| stays_light(node) && self.fits(p, node));
        fits && self.crowding(p, Some((old, to))) <= self.crowding(p, None)
    }

    /// What each metanode has that serves, the lightest first.
    fn loads(&self) -> Vec<(u64, NodeId)> {
        let serving = self.state.nodes().map(|n| n.id).filter(|id| self.serves(*id));
        let mut loads: BTreeMap<NodeId, u64> = serving.map(|id| (id, 0)).collect();
        let stays = |p: &&Partition| self.state.volume(p.volume).is_some_and(|v| v.state != VolumeState::Deleting);
        for p in self.state.partitions().filter(stays) {
            let bytes = self.bytes(p);
            for (_, node) in &p.members {
                if let Some(load) = loads.get_mut(node) {
                    *load = load.saturating_add(bytes);
                }
            }
        }
        let mut loads: Vec<(u64, NodeId)> = loads.into_iter().map(|(id, bytes)| (bytes, id)).collect();
        loads.sort_unstable();
        loads
    }

    /// What a replica of a partition weighs.
    fn bytes(&self, p: &Partition) -> u64 {
        self.facts.led.get(&p.id).map_or(0, |(bytes, _)| *bytes).saturating_add(REPLICA_BYTES)
    }
}
