//! Which partition's leader should transfer leadership, so that no metanode leads clearly more than others. After a
//! restart a metanode leads nothing, and what it led stays with the others. Zones and hosts come second: for them
//! leadership is transferred only where metanodes become no less even by it.

use super::{facts::HealFacts, survey::Survey};
use crate::{ClusterState, placement::Spot, record::Partition};
use fusefs_types::{NodeId, PartitionId, ReplicaId, VolumeId};
use std::{cmp::Reverse, collections::BTreeMap};

/// A metanode may lead one partition more than another one that has a replica of it.
const LEAD_GAP: u32 = 1;
/// And this part of what metanodes lead on average: with many partitions a few more are no burden.
const LEAD_PART: u32 = 8;

/// A leadership transfer that spreads leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderMove {
    pub partition: PartitionId,
    /// The replica that leads.
    pub from: ReplicaId,
    /// The one that should.
    pub to: ReplicaId,
}

/// How many partitions each metanode leads, in all and of each volume, and how many are led in each zone and host.
#[derive(Default)]
struct Led<'a> {
    all: BTreeMap<NodeId, u32>,
    of: BTreeMap<(VolumeId, NodeId), u32>,
    zones: BTreeMap<&'a str, u32>,
    hosts: BTreeMap<&'a str, u32>,
}

impl<'a> Led<'a> {
    fn new(survey: &Survey<'a>) -> Led<'a> {
        let mut led = Led::default();
        for p in survey.state.partitions() {
            if let Some((_, node)) = leader(survey.facts, p) {
                let (zone, host) = survey.spot(node);
                *led.all.entry(node).or_default() += 1;
                *led.of.entry((p.volume, node)).or_default() += 1;
                *led.zones.entry(zone).or_default() += 1;
                *led.hosts.entry(host).or_default() += 1;
            }
        }
        led
    }

    /// How many more one metanode leads than another one, in all and of a volume.
    fn more(&self, volume: VolumeId, one: NodeId, other: NodeId) -> (u32, u32) {
        (lead(&self.all, &one, &other), lead(&self.of, &(volume, one), &(volume, other)))
    }

    /// Whether a transfer brings two zones nearer to each other, or two hosts and no zones further apart.
    fn evens(&self, from: Spot<'a>, to: Spot<'a>, gap: u32) -> bool {
        let (zones, hosts) = (lead(&self.zones, &from.0, &to.0), lead(&self.hosts, &from.1, &to.1));
        zones > gap || (hosts > gap && (zones > 0 || from.0 == to.0))
    }
}

/// By how much one count is above another one; 0 = it is not.
fn lead<K: Ord>(counts: &BTreeMap<K, u32>, one: &K, other: &K) -> u32 {
    let count = |key| counts.get(key).copied().unwrap_or(0);
    count(one).saturating_sub(count(other))
}

/// The replica that leads a partition, and its metanode.
fn leader(facts: &HealFacts, p: &Partition) -> Option<(ReplicaId, NodeId)> {
    let leader = facts.leaders.get(&p.id)?;
    p.members.iter().find(|(replica, _)| replica == leader).copied()
}

/// The leadership transfer that helps most; None: leaders are spread well enough. Each one brings two metanodes nearer
/// to each other, or else two zones, or else two hosts, and makes none of those before less even. So it ends. The
/// leading master calls this when all replicas have been healthy for a while.
pub fn transfer_leader(state: &ClusterState, facts: &HealFacts) -> Option<LeaderMove> {
    let survey = Survey::new(state, facts, 0);
    let led = Led::new(&survey);
    let serving = state.nodes().filter(|n| survey.serves(n.id)).count() as u32;
    let gap = LEAD_GAP + led.all.values().sum::<u32>() / serving.max(1) / LEAD_PART;
    // A full metanode refuses growth to the clients of what it leads.
    let fit = |(replica, node): &&(ReplicaId, NodeId)| {
        let full = facts.nodes.get(node).is_none_or(|n| n.full);
        !full && !facts.unwell.contains_key(replica)
    };
    let free = survey.free_to_move().into_iter().filter(|p| !facts.leads_on.contains(&p.id));
    let moves = free.filter_map(|p| Some((p, leader(facts, p)?))).flat_map(|(p, (from, node))| {
        let others = p.members.iter().filter(fit).filter(move |(replica, _)| *replica != from);
        others.map(move |(to, other)| (p, LeaderMove { partition: p.id, from, to: *to }, node, *other))
    });
    // Zones are not known yet while only some metanodes have one.
    let placed = !state.is_partly_zoned();
    let helps = moves.filter_map(|(p, m, node, other)| {
        let more = led.more(p.volume, node, other);
        let evens = || placed && more.0 > 0 && led.evens(survey.spot(node), survey.spot(other), gap);
        (more.0 > gap || evens()).then_some((more, m))
    });
    helps.max_by_key(|(more, m)| (*more, Reverse((m.partition, m.to)))).map(|(_, m)| m)
}
