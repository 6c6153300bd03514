//! Moves that relieve metanodes that are short of memory. They do not wait for calm, but give way to repairs. Their
//! targets stay so far below the mark that no replica comes back.

use super::{even::Spread, survey::Survey};
use crate::record::{MoveReason, Partition};
use fusefs_types::{
    NodeId, ReplicaId,
    cluster::{Fill, NodeRecord, TAKES_PERCENT},
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// A replica below this part of its metanode's memory is not worth a move.
const WORTH_PART: u64 = 100;
/// What a metanode needs for a replica in use besides its state, mostly for the log.
const WORKING_BYTES: u64 = 16 << 20;
/// The emptiest metanodes that are tried as targets.
const TARGETS_MAX: usize = 16;

impl<'a> Survey<'a> {
    /// The next moves, at most `most` with those that run. A metanode has a part in one at a time, because its
    /// heartbeats show the effect only afterwards.
    pub fn relief(&self, most: usize) -> Vec<Spread<'a>> {
        let mut nodes: Vec<&NodeRecord> = self.state.nodes().filter(|n| self.serves(n.id)).collect();
        nodes.sort_by_cached_key(|n| self.percent_with(n, 0));
        let (light, short) =
            nodes.split_at(nodes.partition_point(|n| self.percent_with(n, 0) < Fill::Closed.percent()));
        let may_move = self.facts.relieves && !self.state.is_partly_zoned();
        // The replicas of a metanode that is away may need the room.
        let is_away = |node: &NodeId| self.facts.nodes.contains_key(node) && !self.serves(*node);
        let may_need =
            |p: &Partition| p.members.iter().any(|(r, node)| self.facts.unwell.contains_key(r) && is_away(node));
        if !may_move || short.is_empty() || light.is_empty() || self.state.partitions().any(may_need) {
            return Vec::new();
        }
        let (running, mut replicas) = (self.running(), self.replicas_on(short));
        let members = |id| self.state.partition(id).into_iter().flat_map(|p| &p.members);
        let sources = running.iter().flat_map(|m| members(m.partition).filter(|(replica, _)| *replica == m.old));
        let mut busy: BTreeSet<NodeId> = sources.map(|(_, node)| *node).chain(running.iter().map(|m| m.to)).collect();
        busy.extend(self.state.doomed().map(|(_, doomed)| doomed.node));
        let mut moves: Vec<Spread<'a>> = Vec::new();
        for from in short.iter().rev() {
            if moves.len() + running.len() >= most {
                break;
            }
            let mut own = replicas.remove(&from.id).filter(|_| !busy.contains(&from.id)).unwrap_or_default();
            own.retain(|(p, _)| {
                self.memory(p) >= from.memory / WORTH_PART && moves.iter().all(|m| m.partition.id != p.id)
            });
            own.sort_by_key(|(p, _)| Reverse(self.memory(p)));
            let found = own.into_iter().find_map(|(partition, old)| {
                let mut targets = light.iter().filter(|to| !busy.contains(&to.id)).take(TARGETS_MAX);
                let has_room =
                    |to| self.percent_with(to, self.memory(partition).saturating_add(WORKING_BYTES)) < TAKES_PERCENT;
                let to = targets.find(|to| has_room(to) && self.takes(partition, old, to.id))?.id;
                Some(Spread { partition, old, to, why: MoveReason::Balance })
            });
            busy.extend(found.map(|m| m.to));
            moves.extend(found);
        }
        moves
    }

    /// The replicas on these metanodes whose partitions are well.
    fn replicas_on(&self, nodes: &[&NodeRecord]) -> BTreeMap<NodeId, Vec<(&'a Partition, ReplicaId)>> {
        let mut all: BTreeMap<NodeId, Vec<_>> = nodes.iter().map(|n| (n.id, Vec::new())).collect();
        let is_well = |p: &&Partition| p.members.iter().all(|(replica, _)| !self.facts.unwell.contains_key(replica));
        for p in self.free_to_move().into_iter().filter(is_well) {
            for (replica, node) in &p.members {
                all.entry(*node).and_modify(|own| own.push((p, *replica)));
            }
        }
        all
    }
}
