//! Placement as a pure function: which metanodes get the replicas of N partitions, and what the result survives.

use fusefs_types::{NodeId, cluster::NodeRecord, limits};
use std::collections::{BTreeMap, BTreeSet};

/// A metanode that may take replicas, with its present load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    /// Its address, for messages.
    pub addr: String,
    /// Replicas of one partition spread over these first; empty = not known, which counts as far from all others.
    pub zone: String,
    /// Failure domain inside of a zone: replicas spread over these next.
    pub host: String,
    /// Memory it may use; 0 = not known, which counts as plenty.
    pub memory: u64,
    /// Memory it uses.
    pub memory_used: u64,
    /// Replicas on it, including ones being created.
    pub replicas: u32,
    /// Leaders on it.
    pub leaders: u32,
}

impl Candidate {
    /// A metanode without its load.
    pub fn new(n: &NodeRecord, zone: &str) -> Candidate {
        Candidate {
            node: n.id,
            addr: n.addr.clone(),
            zone: zone.to_owned(),
            host: n.host.clone(),
            memory: n.memory,
            memory_used: 0,
            replicas: 0,
            leaders: 0,
        }
    }

    fn spot(&self) -> Spot<'_> {
        (&self.zone, &self.host)
    }
}

/// Where a replica is: zone and host.
pub type Spot<'a> = (&'a str, &'a str);

/// How many of these places are in the same zone, and how many on the same host. Without a name there is no zone.
pub fn shared<'a>(spot: Spot<'_>, others: impl Iterator<Item = Spot<'a>>) -> (usize, usize) {
    others.fold((0, 0), |(zones, hosts), (zone, host)| {
        (zones + usize::from(!zone.is_empty() && zone == spot.0), hosts + usize::from(host == spot.1))
    })
}

/// How close together the replicas of a partition are: pairs in one zone, and pairs on one host. Less is better, and
/// zones come first.
pub fn crowding(spots: &[Spot<'_>]) -> (usize, usize) {
    let pairs = spots.iter().enumerate().map(|(n, spot)| shared(*spot, spots.iter().take(n).copied()));
    pairs.fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1))
}

/// A plan: nodes per partition, the preferred leader first, and its redundancy in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Nodes of each partition's replicas.
    pub partitions: Vec<Vec<NodeId>>,
    /// What it survives.
    pub redundancy: String,
}

/// Why nothing can be placed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementError {
    /// No metanode is alive.
    NoNodes,
    /// More replicas were asked for than metanodes are alive: (asked, alive).
    TooFew(u32, u32),
}

impl std::fmt::Display for PlacementError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            PlacementError::NoNodes => f.write_str(
                "no metanode is alive; start one with `fusefs metanode` (`fusefs status` shows who has registered)",
            ),
            PlacementError::TooFew(asked, alive) => write!(
                f,
                "{asked} replicas were asked for, but only {alive} metanode(s) are alive; \
                 start more, or ask for {alive}"
            ),
        }
    }
}

/// Load of a node while the plan is being made.
struct Load<'a> {
    candidate: &'a Candidate,
    replicas: u32,
    leaders: u32,
}

impl Load<'_> {
    /// Sorts the better node first: memory in tenths (so that small differences do not overrule the counts), then
    /// counts, then the id, which makes the result a function of the input.
    fn key(&self) -> (u64, u32, u32, NodeId) {
        let c = self.candidate;
        let tenths = c.memory_used.saturating_mul(10).checked_div(c.memory).unwrap_or(0);
        (tenths, self.replicas, self.leaders, c.node)
    }
}

/// Places `partitions` x `replicas` (0 = defaults: 3, and as many replicas as there are nodes but at most 3) on the
/// candidates. Replicas of one partition never share a node. They share a zone or a host only when there are fewer of
/// these than replicas.
pub fn place(candidates: &[Candidate], partitions: u32, replicas: u32) -> Result<Placement, PlacementError> {
    let alive = u32::try_from(candidates.len()).unwrap_or(u32::MAX);
    let partitions = if partitions == 0 { limits::PARTITIONS_DEFAULT } else { partitions };
    let wanted = if replicas == 0 { limits::REPLICAS_DEFAULT.min(alive) } else { replicas };
    if alive == 0 {
        return Err(PlacementError::NoNodes);
    }
    if wanted > alive {
        return Err(PlacementError::TooFew(wanted, alive));
    }
    let mut loads: Vec<Load<'_>> =
        candidates.iter().map(|c| Load { candidate: c, replicas: c.replicas, leaders: c.leaders }).collect();
    let plan: Vec<Vec<NodeId>> = (0..partitions).map(|_| place_one(&mut loads, wanted)).collect();
    let redundancy = describe(candidates, &plan);
    Ok(Placement { partitions: plan, redundancy })
}

fn place_one(loads: &mut [Load<'_>], replicas: u32) -> Vec<NodeId> {
    let mut chosen: Vec<usize> = Vec::new();
    for _ in 0..replicas {
        let beside: Vec<Spot<'_>> = chosen.iter().map(|i| loads[*i].candidate.spot()).collect();
        let free = (0..loads.len()).filter(|i| !chosen.contains(i));
        let together = |i: usize| shared(loads[i].candidate.spot(), beside.iter().copied());
        let best = free.min_by_key(|i| (together(*i), loads[*i].key()));
        let Some(best) = best else { break };
        loads[best].replicas += 1;
        chosen.push(best);
    }
    // The first member is the preferred leader: the one that leads least.
    chosen.sort_by_key(|i| (loads[*i].leaders, loads[*i].key()));
    if let Some(first) = chosen.first() {
        loads[*first].leaders += 1;
    }
    chosen.iter().map(|i| loads[*i].candidate.node).collect()
}

/// The best metanode for one more replica beside these. It is not one of them; their zones and hosts count if they are
/// among the candidates, too.
pub fn replacement(candidates: &[Candidate], beside: &[NodeId]) -> Option<NodeId> {
    let (taken, free): (Vec<&Candidate>, Vec<&Candidate>) = candidates.iter().partition(|c| beside.contains(&c.node));
    let beside = |c: &Candidate| shared(c.spot(), taken.iter().map(|t| t.spot()));
    let load = |c: &Candidate| Load { candidate: c, replicas: c.replicas, leaders: c.leaders }.key();
    free.into_iter().min_by_key(|c| (beside(c), load(c))).map(|c| c.node)
}

/// What a plan survives, in words that a person can act on. Partitions with fewer replicas than others are the measure.
pub fn describe(candidates: &[Candidate], plan: &[Vec<NodeId>]) -> String {
    // They are usually in the order of their IDs, and this runs for each of thousands of volumes.
    let by_id = |node: &NodeId| {
        let found = candidates.binary_search_by_key(node, |c| c.node).ok().and_then(|at| candidates.get(at));
        found.or_else(|| candidates.iter().find(|c| c.node == *node))
    };
    let placed = |nodes: &Vec<NodeId>| nodes.iter().filter_map(by_id).map(|c| c.spot()).collect();
    let spots: Vec<Vec<Spot<'_>>> = plan.iter().map(placed).collect();
    let replicas = plan.iter().map(Vec::len).min().unwrap_or(0);
    if replicas <= 1 {
        let nodes: BTreeSet<&NodeId> = plan.iter().filter(|nodes| nodes.len() == replicas).flatten().collect();
        let names: Vec<&str> = nodes.iter().filter_map(|n| by_id(n)).map(|c| c.addr.as_str()).take(3).collect();
        let any = if nodes.len() > 1 { "any of " } else { "" };
        let more = if nodes.len() > 3 { ", ..." } else { "" };
        return format!("1 replica: NO redundancy, losing {any}node {}{more} loses data", names.join(", "));
    }
    let (zones, hosts) = (Places::new(&spots, |spot| spot.0), Places::new(&spots, |spot| spot.1));
    let zoned = spots.iter().flatten().all(|(zone, _)| !zone.is_empty());
    let in_zones = if zoned { format!(" in {}", counted(zones.fewest, "zone")) } else { String::new() };
    let on = format!("{replicas} replicas on {}{in_zones}", counted(hosts.fewest, "host"));
    let survives = (replicas - 1) / 2;
    let nodes = match survives {
        0 => "keeps the data of 1 lost node, but stops until it is back".to_owned(),
        n => format!("survives {}", counted(n, "node")),
    };
    let worst = [("host", hosts, true), ("zone", zones, zoned)];
    let worst = worst.into_iter().find(|(_, places, counts)| *counts && survives > 0 && places.needed);
    match worst {
        Some((what, Places { fewest: 1, .. }, _)) => format!("{on}: {nodes}, but NOT the loss of the {what}"),
        Some((what, ..)) => format!("{on}: {nodes}, but NOT the loss of every {what}"),
        None => format!("{on}: {nodes}"),
    }
}

fn counted(n: usize, what: &str) -> String {
    format!("{n} {what}{}", if n == 1 { "" } else { "s" })
}

/// The hosts, or zones, of all partitions.
struct Places {
    /// How many the replicas of a partition are on, at least.
    fewest: usize,
    /// One of them has more replicas of a partition than may be lost.
    needed: bool,
}

impl Places {
    fn new<'a>(spots: &[Vec<Spot<'a>>], name: impl Fn(&Spot<'a>) -> &'a str) -> Places {
        let mut places = Places { fewest: usize::MAX, needed: false };
        for replicas in spots {
            let mut at: BTreeMap<&str, usize> = BTreeMap::new();
            replicas.iter().for_each(|spot| *at.entry(name(spot)).or_default() += 1);
            places.fewest = places.fewest.min(at.len());
            places.needed |= at.values().any(|n| replicas.len() - n <= replicas.len() / 2);
        }
        places
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u128, host: &str) -> Candidate {
        Candidate {
            node: NodeId(id),
            addr: format!("{host}:{}", 7000 + id),
            zone: String::new(),
            host: host.into(),
            memory: 1000,
            memory_used: 0,
            replicas: 0,
            leaders: 0,
        }
    }

    fn words(hosts: &[&str], replicas: u32) -> String {
        let nodes: Vec<_> = hosts.iter().zip(1..).map(|(h, i)| node(i, h)).collect();
        place(&nodes, 0, replicas).map_or_else(|e| e.to_string(), |p| p.redundancy)
    }

    #[test]
    fn says_what_is_survived() {
        let table: &[(&[&str], u32, &str)] = &[
            (&["a", "b", "c"], 0, "3 replicas on 3 hosts: survives 1 node"),
            (&["a", "b", "c", "d", "e"], 5, "5 replicas on 5 hosts: survives 2 nodes"),
            (&["a"], 0, "1 replica: NO redundancy, losing node a:7001 loses data"),
            (&["a", "b"], 1, "1 replica: NO redundancy, losing any of node a:7001, b:7002 loses data"),
            (&["a", "b"], 0, "2 replicas on 2 hosts: keeps the data of 1 lost node, but stops until it is back"),
            (&["a", "a", "a"], 0, "3 replicas on 1 host: survives 1 node, but NOT the loss of the host"),
            (&["a", "a", "b"], 3, "3 replicas on 2 hosts: survives 1 node, but NOT the loss of every host"),
        ];
        for (hosts, replicas, want) in table {
            assert_eq!(words(hosts, *replicas), *want);
        }
        assert!(words(&[], 0).contains("no metanode is alive"));
        assert!(words(&["a", "b"], 3).contains("only 2 metanode(s) are alive"));
    }

    fn in_zones(zones: &[&str]) -> Vec<Candidate> {
        let named = zones.iter().zip(1..);
        named.map(|(zone, i)| Candidate { zone: (*zone).into(), ..node(i, &format!("h{i}")) }).collect()
    }

    /// Checks: SEMANTICS placement.
    #[test]
    fn spreads_over_zones_first_and_says_what_a_lost_zone_costs() {
        let table: &[(&[&str], u32, &str)] = &[
            (&["a", "a", "a", "b", "c"], 3, "3 replicas on 3 hosts in 3 zones: survives 1 node"),
            (&["a", "a", "b"], 3, "3 replicas on 3 hosts in 2 zones: survives 1 node, but NOT the loss of every zone"),
            (&["a", "b", ""], 3, "3 replicas on 3 hosts: survives 1 node"),
            (&["a", "a", "a"], 3, "3 replicas on 3 hosts in 1 zone: survives 1 node, but NOT the loss of the zone"),
            (&["a", "a", "a", "b", "b", "c"], 5, "5 replicas on 5 hosts in 3 zones: survives 2 nodes"),
        ];
        for (zones, replicas, want) in table {
            assert_eq!(place(&in_zones(zones), 4, *replicas).unwrap().redundancy, *want);
        }
        // A full metanode in another zone is better than an empty one in the same.
        let mut nodes = in_zones(&["a", "a", "b"]);
        nodes[2].memory_used = 900;
        assert_eq!(replacement(&nodes, &[NodeId(1)]), Some(NodeId(3)));
    }

    #[test]
    fn replicas_are_closer_together_in_one_zone_than_on_one_host() {
        let spots = [("a", "h1"), ("a", "h2"), ("b", "h3"), ("b", "h3")];
        assert_eq!((crowding(&spots), crowding(&spots[1..3])), ((2, 1), (0, 0)));
        assert!(crowding(&[("a", "h1"), ("a", "h2")]) > crowding(&[("a", "h1"), ("b", "h1")]));
    }

    #[test]
    fn spreads_over_hosts_and_then_by_load() {
        let mut nodes = vec![node(1, "a"), node(2, "a"), node(3, "b"), node(4, "c"), node(5, "c")];
        nodes[3].memory_used = 900;
        for p in place(&nodes, 6, 3).unwrap().partitions {
            let hosts: BTreeSet<_> = p.iter().map(|n| &nodes[n.0 as usize - 1].host).collect();
            assert_eq!(hosts.len(), 3, "{p:?}");
            assert!(!p.contains(&NodeId(4)), "the full node 4 was taken although 5 has room: {p:?}");
        }
    }

    #[test]
    fn one_more_replica_goes_to_another_host_and_then_by_load() {
        let mut nodes = vec![node(1, "a"), node(2, "b"), node(3, "b"), node(4, "c"), node(5, "d")];
        nodes[3].replicas = 2;
        let beside = [NodeId(1), NodeId(2)];
        assert_eq!(replacement(&nodes, &beside), Some(NodeId(5)));
        assert_eq!(replacement(&nodes[..4], &beside), Some(NodeId(4)));
        assert_eq!(replacement(&nodes[..3], &beside), Some(NodeId(3)));
        assert_eq!(replacement(&nodes[..2], &beside), None);
    }

    #[test]
    fn leaders_and_replicas_are_even() {
        let nodes: Vec<_> = (1..=5).map(|i| node(i, &format!("h{i}"))).collect();
        let plan = place(&nodes, 10, 3).unwrap().partitions;
        for n in &nodes {
            assert_eq!(plan.iter().filter(|p| p.contains(&n.node)).count(), 6);
            // The first choice is greedy, so preferred leaders are only nearly even.
            assert!((1..=3).contains(&plan.iter().filter(|p| p[0] == n.node).count()));
        }
    }
}
