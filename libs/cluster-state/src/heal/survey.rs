//! What each partition lacks, and which metanodes could give it.

use super::facts::{HealFacts, NodeFacts, SILENT_MS};
use crate::{
    ClusterState,
    placement::{self, Candidate, Spot},
    record::{Move, MoveReason, Partition, Volume},
};
use fusefs_types::{
    NodeId, PartitionId, ReplicaId,
    cluster::{Duty, NodeRecord, VolumeState, percent},
};
use std::{
    cell::OnceCell,
    collections::{BTreeMap, BTreeSet},
};

/// A silent metanode whose address another one has cannot be reached there again. Its replicas are replaced after this
/// time, if not earlier.
const REPLACED_MS: u64 = 60_000;
/// A partition whose replicas have been away for so long does not go on soon.
const STOPPED_MS: u64 = 60_000;
/// A new replica fills the memory of its metanode up to so many tenths.
const MEMORY_TENTHS: u64 = 8;
/// Unless its leader says more, a state takes so many bytes of memory for each byte of its checkpoint.
const MEMORY_PER_BYTE: u64 = 2;

/// How long the masters wait for an unwell replica; None = for ever. `replaced`: its metanode is silent, and a living
/// one has the address.
pub fn patience_ms(grace_ms: u64, replaced: bool) -> Option<u64> {
    let max = if replaced { REPLACED_MS } else { u64::MAX };
    Some(grace_ms).filter(|ms| *ms > 0).map(|ms| ms.min(max))
}

/// A partition that should lose a replica, get one, or both.
pub(super) struct Need<'a> {
    pub partition: &'a Partition,
    /// Replicas that may still be lost before the partition stops.
    pub spare: usize,
    pub why: MoveReason,
    /// Replica that goes; 0 = no replica goes.
    pub old: ReplicaId,
    /// A new one comes.
    pub comes: bool,
    /// Operators are notified when it cannot begin. They are not if they have left the number of replicas to the
    /// masters, and run fewer metanodes.
    pub told: bool,
}

/// State and facts, with what follows from them for all partitions.
pub(super) struct Survey<'a> {
    pub state: &'a ClusterState,
    pub facts: &'a HealFacts,
    grace_ms: u64,
    /// Silent metanodes whose address a living one has.
    replaced: BTreeSet<NodeId>,
    /// Where old replicas are still to be destroyed.
    doomed: BTreeSet<(PartitionId, NodeId)>,
    /// Replicas on each metanode, with those that come.
    replicas: OnceCell<BTreeMap<NodeId, u32>>,
}

impl<'a> Survey<'a> {
    pub fn new(state: &'a ClusterState, facts: &'a HealFacts, grace_ms: u64) -> Survey<'a> {
        let doomed = state.doomed.values().map(|d| (d.partition, d.node)).collect();
        let mut survey =
            Survey { state, facts, grace_ms, replaced: BTreeSet::new(), doomed, replicas: OnceCell::new() };
        let (away, living): (Vec<&NodeRecord>, Vec<&NodeRecord>) = state.nodes().partition(|n| survey.silent(n.id));
        let living: BTreeSet<&str> = living.iter().map(|n| n.addr.as_str()).collect();
        survey.replaced = away.iter().filter(|n| living.contains(n.addr.as_str())).map(|n| n.id).collect();
        survey
    }

    /// Counted only when a move needs a target.
    fn replicas(&self) -> &BTreeMap<NodeId, u32> {
        self.replicas.get_or_init(|| {
            let mut replicas: BTreeMap<NodeId, u32> = BTreeMap::new();
            let placed = self.state.partitions().flat_map(|p| p.members.iter().map(|(_, node)| *node));
            placed.chain(self.state.moves().map(|m| m.to)).for_each(|node| *replicas.entry(node).or_default() += 1);
            replicas
        })
    }

    fn heard(&self, node: NodeId) -> Option<&'a NodeFacts> {
        self.facts.nodes.get(&node).filter(|n| n.silent_ms <= SILENT_MS)
    }

    fn silent(&self, node: NodeId) -> bool {
        self.heard(node).is_none()
    }

    /// Whether so many metanodes are silent that the network is to blame rather than their disks.
    pub fn looks_cut(&self) -> bool {
        let expected = |n: &&NodeRecord| self.state.duty(n.id) != Some(Duty::Leaving) && !self.replaced.contains(&n.id);
        let (away, living): (Vec<_>, Vec<_>) = self.state.nodes().filter(expected).partition(|n| self.silent(n.id));
        !away.is_empty() && away.len() >= living.len()
    }

    /// Replicas that may still be lost before a partition stops. None: it has stopped, or has no leader, and no command
    /// could change its members.
    fn spare(&self, p: &Partition) -> Option<usize> {
        let well = p.members.iter().filter(|(replica, _)| !self.facts.unwell.contains_key(replica)).count();
        well.checked_sub(p.members.len() / 2 + 1).filter(|_| self.facts.led.contains_key(&p.id))
    }

    /// Moves that get on. A partition that has stopped keeps its move until its replicas are back, perhaps for ever,
    /// even if its volume is being deleted. Other moves do not wait for these.
    pub fn running(&self) -> Vec<&'a Move> {
        let (state, facts) = (self.state, self.facts);
        let ready = |p: &Partition| state.volume(p.volume).is_some_and(|v| v.state == VolumeState::Ready);
        let away = |(replica, _): &&(ReplicaId, NodeId)| facts.unwell.get(replica).is_some_and(|ms| *ms >= STOPPED_MS);
        // Not at once: each election would let one more move begin.
        let goes_on = |p: &Partition| p.members.iter().filter(away).count() * 2 < p.members.len();
        let runs = |m: &&Move| state.partition(m.partition).is_some_and(|p| ready(p) && goes_on(p));
        state.moves().filter(|m| !facts.foreign.contains(&m.partition)).filter(runs).collect()
    }

    /// Those of them that repairs wait for. A move that only spreads replicas [gives way](super::gives_way) instead.
    pub fn awaited(&self) -> Vec<&'a Move> {
        self.running().into_iter().filter(|m| !m.why.spreads()).collect()
    }

    /// Partitions of which nothing is to be repaired, and whose metanodes know all commands of moves.
    pub fn free_to_move(&self) -> Vec<&'a Partition> {
        let ready = self.state.volumes().filter(|v| v.state == VolumeState::Ready);
        let partitions = ready.flat_map(|v| &v.partitions).filter_map(|id| self.state.partition(*id));
        let rests = |p: &&Partition| {
            let sound = self.facts.led.contains_key(&p.id) && !self.facts.differ.contains(&p.id);
            sound && self.state.move_of(p.id).is_none() && p.members.iter().all(|(_, node)| self.serves(*node))
        };
        partitions.filter(rests).collect()
    }

    /// Whether a metanode lives, and is to keep what it has.
    pub fn serves(&self, node: NodeId) -> bool {
        self.heard(node).is_some() && self.state.duty(node).is_none()
    }

    /// What the partitions of a volume need. One that moves already or has stopped is left alone.
    pub fn needs(&self, v: &'a Volume) -> Vec<Need<'a>> {
        let wish = self.state.wish(v) as usize;
        let wished = self.state.is_wished(v);
        let partitions = v.partitions.iter().filter_map(|id| self.state.partition(*id));
        let still = |p: &&Partition| self.state.move_of(p.id).is_none();
        partitions.filter(still).filter_map(|p| self.need(p, wish, wished)).collect()
    }

    fn need(&self, p: &'a Partition, wish: usize, wished: bool) -> Option<Need<'a>> {
        let (of, spare) = (p.members.len(), self.spare(p)?);
        let well = p.members.iter().all(|(replica, _)| !self.facts.unwell.contains_key(replica));
        let (why, old) = if let Some(old) = self.lost(p).or_else(|| self.lone(p).filter(|_| well)) {
            (MoveReason::Lost, old)
        } else if let Some(old) = self.drained(p) {
            (MoveReason::Drain, old)
        } else if of < wish {
            (MoveReason::Raise, ReplicaId(0))
        } else if of > wish && well {
            (MoveReason::Lower, self.surplus(p)?)
        } else {
            return None;
        };
        // Of too many replicas, a lost one is the first to go.
        let comes = of <= wish;
        let need = Need { partition: p, spare, why, old, comes, told: wished || why != MoveReason::Raise };
        Some(need).filter(|_| comes || !self.facts.kept.contains(&p.id))
    }

    /// The replica that has been unwell for the longest time, of those for which the masters do not wait any more.
    fn lost(&self, p: &Partition) -> Option<ReplicaId> {
        let unwell = p.members.iter().filter_map(|(r, node)| Some((*self.facts.unwell.get(r)?, *r, *node)));
        unwell.filter(|(ms, _, node)| self.patience_ms(*node).is_some_and(|max| *ms >= max)).max().map(|(_, r, _)| r)
    }

    /// The one replica that differs from all others. Not while it leads: the new one would be a copy of it. It is
    /// replaced only while all members are healthy.
    fn lone(&self, p: &Partition) -> Option<ReplicaId> {
        let follows = |lone: &ReplicaId| self.facts.leaders.get(&p.id) != Some(lone);
        let is_member = |lone: &ReplicaId| p.members.iter().any(|(replica, _)| replica == lone);
        self.facts.lone.get(&p.id).copied().filter(follows).filter(is_member)
    }

    /// How long a replica on a metanode may be unwell; None = for ever.
    fn patience_ms(&self, node: NodeId) -> Option<u64> {
        if self.state.duty(node) == Some(Duty::Leaving) && self.silent(node) {
            return Some(0);
        }
        patience_ms(self.grace_ms, self.replaced.contains(&node))
    }

    /// A replica on a metanode that is to lose all; first one that is unwell.
    fn drained(&self, p: &Partition) -> Option<ReplicaId> {
        let drained = p.members.iter().filter(|(_, node)| self.state.duty(*node).is_some());
        drained.map(|(replica, _)| (self.facts.unwell.get(replica), *replica)).max().map(|(_, replica)| replica)
    }

    /// Zone and host of a metanode.
    pub fn spot(&self, node: NodeId) -> Spot<'a> {
        (self.state.zone(node), self.state.node(node).map_or("", |n| n.host.as_str()))
    }

    /// The replica that a partition misses least: one that shares its zone or host, then that of the fullest metanode.
    pub fn surplus(&self, p: &Partition) -> Option<ReplicaId> {
        let spots: Vec<Spot<'_>> = p.members.iter().map(|(_, node)| self.spot(*node)).collect();
        let there = |node: &NodeId| placement::shared(self.spot(*node), spots.iter().copied());
        let full = |node: &NodeId| {
            let memory = self.state.node(*node).map_or(0, |n| n.memory);
            let used = self.facts.nodes.get(node).map_or(0, |n| n.memory_used);
            (used.saturating_mul(10).checked_div(memory), self.replicas().get(node))
        };
        p.members.iter().max_by_key(|(replica, node)| (there(node), full(node), *replica)).map(|(replica, _)| *replica)
    }

    /// Whether a move could begin, now or when other moves are done; else why not.
    pub fn possible(&self, n: &Need<'_>) -> Result<(), String> {
        let p = n.partition;
        let lone = self.lone(p) == Some(n.old);
        if n.old != ReplicaId(0) && !lone && self.facts.differ.contains(&p.id) {
            return Err(format!(
                "the replicas of partition {} differ, so none is removed; when it is known which one is wrong, \
                 `fusefs partition move` does it",
                p.id
            ));
        }
        if !n.comes || self.state.nodes().any(|node| self.fits(p, node)) {
            return Ok(());
        }
        let what = match n.why {
            MoveReason::Lost if lone => "has a replica that differs from the others",
            MoveReason::Lost => "has lost a replica",
            MoveReason::Drain => "has a replica on a metanode that is drained",
            _ => "has fewer replicas than it should",
        };
        let id = p.id;
        Err(format!(
            "partition {id} {what}, and no other metanode can take a new one; start one with `fusefs metanode`"
        ))
    }

    /// Whether a metanode could take a new replica of a partition.
    pub fn fits(&self, p: &Partition, node: &NodeRecord) -> bool {
        let Some(facts) = self.heard(node.id).filter(|n| !n.full) else { return false };
        let Some((_, level)) = self.facts.led.get(&p.id) else { return false };
        let needed = facts.memory_used.saturating_add(self.memory(p));
        let room = node.memory == 0 || needed <= node.memory / 10 * MEMORY_TENTHS;
        let had = p.members.iter().any(|(_, n)| *n == node.id) || self.doomed.contains(&(p.id, node.id));
        room && !had && node.feature_level >= *level && self.state.duty(node.id).is_none()
    }

    /// Memory that a replica of a partition takes.
    pub fn memory(&self, p: &Partition) -> u64 {
        let guessed = || self.facts.led.get(&p.id).map_or(0, |(bytes, _)| bytes.saturating_mul(MEMORY_PER_BYTE));
        self.facts.memory.get(&p.id).copied().unwrap_or_else(guessed)
    }

    /// Percent of its memory that a metanode would use with so many bytes more.
    pub fn percent_with(&self, node: &NodeRecord, bytes: u64) -> u64 {
        percent(self.facts.nodes.get(&node.id).map_or(0, |n| n.memory_used).saturating_add(bytes), node.memory)
    }

    /// The best metanode for a new replica of a partition that loses `old`, except the busy ones.
    pub fn target(&self, p: &Partition, old: ReplicaId, busy: &BTreeSet<NodeId>) -> Option<NodeId> {
        let stay: Vec<NodeId> = p.members.iter().filter(|(r, _)| *r != old).map(|(_, node)| *node).collect();
        let free = |n: &&NodeRecord| stay.contains(&n.id) || (!busy.contains(&n.id) && self.fits(p, n));
        let candidates: Vec<Candidate> = self.state.nodes().filter(free).map(|n| self.candidate(n)).collect();
        placement::replacement(&candidates, &stay)
    }

    fn candidate(&self, n: &NodeRecord) -> Candidate {
        let facts = self.facts.nodes.get(&n.id).copied().unwrap_or_default();
        Candidate {
            memory_used: facts.memory_used,
            replicas: self.replicas().get(&n.id).copied().unwrap_or(0),
            leaders: facts.leaders,
            ..Candidate::new(n, self.spot(n.id).0)
        }
    }
}
